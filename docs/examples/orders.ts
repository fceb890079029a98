// Orders, and a consumer that keeps each customer's total exactly once.
//
//   npx tsx orders.ts 127.0.0.1:8000 place
//   npx tsx orders.ts 127.0.0.1:8000 count

import { randomInt, randomUUID } from "node:crypto";
import { Cancelled, Client, Transaction } from "watertable/client";

type Order = { id: string; customer: string; cents: number };

async function place(client: Client): Promise<void> {
    if (!(await client.listTables()).includes("orders")) {
        await client.createTable("totals", { key: "customer:S" });
        await client.createTable("orders", { key: "id:S", stream: "NEW_IMAGE" });
    }
    for (let placed = 0; placed < 100; placed++) {
        const order: Order = { id: randomUUID(), customer: ["ada", "bo"][randomInt(2)], cents: randomInt(1, 1000) };
        await client.table("orders").put(order);
    }
}

async function count(client: Client): Promise<void> {
    // A transaction has at most 100 actions, so a batch must be smaller.
    const options = { transactions: true, credit: 50, filters: [{ eventName: ["INSERT"] }] };
    for await (const batch of await client.table("orders").consume("totals", options)) {
        const spent = new Map<string, number>();
        for (const { customer, cents } of batch.changes.map((change) => change.new as Order)) {
            spent.set(customer, (spent.get(customer) ?? 0) + cents);
        }
        const transaction = new Transaction().acknowledge(batch);
        for (const [customer, cents] of spent) {
            transaction.update("totals", { customer }, "ADD spent :cents", { values: { ":cents": cents } });
        }
        try {
            await client.commit(transaction);
            console.log(`counted ${batch.changes.length} orders`);
        } catch (error) {
            if (!(error instanceof Cancelled && error.isDuplicate)) throw error;
        }
    }
}

const client = new Client(process.argv[2]);
await (process.argv[3] === "place" ? place : count)(client);
client.close();
