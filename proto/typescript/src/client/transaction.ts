// Transactions.

import { type CancellationReason, TransactionsDefinition, TransactWrite } from "../watertable/v1/transactions.js";
import type { Batch } from "./consumer.js";
import { Cancelled, Unavailable } from "./errors.js";
import type { Nodes } from "./nodes.js";
import { type Expressions, expressions, type Traced } from "./records.js";
import { type Attributes, decode, encode, type Item } from "./values.js";

const { transactWriteItems, transactGetItems } = TransactionsDefinition.methods;

/** Up to 100 writes and acknowledgements, of which `Client.commit` does all or none. */
export class Transaction {
    /** @internal */
    readonly writes: TransactWrite[] = [];
    /** @internal */
    readonly batches: Pick<Batch, "token" | "settle">[] = [];
    /** @internal */
    readonly traceparent: string | undefined;

    constructor({ traceparent }: Traced = {}) {
        this.traceparent = traceparent;
    }

    #add(tableName: string, options: Expressions, action: Partial<TransactWrite>): this {
        this.writes.push(TransactWrite.create({ tableName, ...expressions(options), ...action }));
        return this;
    }

    put(table: string, item: Attributes, options: Expressions = {}): this {
        return this.#add(table, options, { put: encode(item) });
    }

    update(table: string, key: Attributes, expression: string, options: Expressions = {}): this {
        return this.#add(table, options, { update: encode(key), updateExpression: expression });
    }

    delete(table: string, key: Attributes, options: Expressions = {}): this {
        return this.#add(table, options, { delete: encode(key) });
    }

    check(table: string, key: Attributes, condition: string, options: Omit<Expressions, "condition"> = {}): this {
        return this.#add(table, { ...options, condition }, { check: encode(key) });
    }

    /** With this, the batch's changes count exactly once. Its consumer needs `transactions: true`. */
    acknowledge<T>(batch: Batch<T>): this {
        if (batch.changes.length + batch.copied.length > 0 && !batch.token) {
            throw new TypeError("a transaction acknowledges only changes, of a consumer with `transactions: true`");
        }
        this.batches.push(batch);
        return this;
    }
}

/** Throws, unless the transaction has succeeded or has only met others. Then it returns the error. */
function conflictOf(reasons: CancellationReason[]): Unavailable | undefined {
    const causes = reasons.filter((it) => it.code !== "None");
    const message = `the transaction is cancelled: ${causes.map((it) => it.message || it.code).join("; ")}`;
    if (causes.some((it) => it.code !== "TransactionConflict"))
        throw new Cancelled(
            message,
            reasons.map((it) => it.code),
        );
    return reasons.length > 0 ? new Unavailable(message, "TransactionConflictException") : undefined;
}

/** Commits a handler's transaction together with its batch. The handler's object stays as it is. */
export function commitAcknowledging<T>(nodes: Nodes, transaction: Transaction, batch: Batch<T>): Promise<void> {
    const whole = new Transaction({ traceparent: transaction.traceparent });
    whole.writes.push(...transaction.writes);
    whole.batches.push(...transaction.batches.filter((other) => other !== batch));
    return commit(nodes, whole.acknowledge(batch));
}

export async function commit(nodes: Nodes, transaction: Transaction): Promise<void> {
    const { writes, batches, traceparent } = transaction;
    const request = { writes, acknowledgements: batches.flatMap((batch) => batch.token ?? []) };
    if (writes.length + request.acknowledgements.length > 0) {
        await nodes.repeat(async () => {
            const { cancellationReasons } = await nodes.call("Transactions", transactWriteItems, request, "once", {
                traceparent,
            });
            for (const [at, batch] of batches.filter((it) => it.token).entries()) {
                if (cancellationReasons[writes.length + at]?.code === "AcknowledgementRefused") batch.settle(true);
            }
            return conflictOf(cancellationReasons);
        });
    }
    for (const batch of batches) batch.settle(batch.token !== undefined);
}

export async function read(nodes: Nodes, keys: [string, Attributes][]): Promise<(Item | undefined)[]> {
    const gets = keys.map(([tableName, key]) => ({ tableName, key: encode(key) }));
    let items: (Item | undefined)[] = [];
    await nodes.repeat(async () => {
        const { results, cancellationReasons } = await nodes.call("Transactions", transactGetItems, { gets }, "read");
        items = results.map(({ item }) => item && decode(item));
        return conflictOf(cancellationReasons);
    });
    return items;
}
