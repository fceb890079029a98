// Orders, and a consumer that keeps each customer's total exactly once.
//
//   npx tsx orders.ts 127.0.0.1:8000 place
//   npx tsx orders.ts 127.0.0.1:8000 count

import { randomInt, randomUUID } from "node:crypto";
import { type Batch, Client, Transaction } from "watertable/client";

interface Order {
    id: string;
    customer: string;
    cents: number;
}

async function place(client: Client): Promise<void> {
    if (!(await client.listTables()).includes("orders")) {
        await client.createTable("totals", { key: "customer:S" });
        await client.createTable("orders", { key: "id:S", stream: "NEW_IMAGE" });
    }
    for (let placed = 0; placed < 100; placed++) {
        const order: Order = { id: randomUUID(), customer: ["ada", "bo"][randomInt(2)], cents: randomInt(1, 1000) };
        await client.table<Order>("orders").put(order);
    }
}

/** The transaction is committed together with the batch's acknowledgement. */
function addUp(batch: Batch<Order>): Transaction {
    const spent = new Map<string, number>();
    for (const { customer, cents } of batch.changes.flatMap((change) => change.new ?? [])) {
        spent.set(customer, (spent.get(customer) ?? 0) + cents);
    }
    const transaction = new Transaction();
    for (const [customer, cents] of spent) {
        transaction.update("totals", { customer }, "ADD spent :cents", { values: { ":cents": cents } });
    }
    return transaction;
}

async function count(client: Client): Promise<void> {
    const stop = new AbortController();
    process.once("SIGINT", () => stop.abort());
    await client.table<Order>("orders").process("totals", addUp, {
        workers: 4,
        transactions: true,
        // A transaction has at most 100 actions, so a batch must be smaller.
        credit: 50,
        filters: [{ eventName: ["INSERT"] }],
        signal: stop.signal,
    });
}

const client = new Client(process.argv[2]);
const run = process.argv[3] === "place" ? place : count;
run(client).finally(() => client.close());
