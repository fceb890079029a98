// The loop of `Table.process`.
//
// The node keeps the order (CONSUMER_DELIVERY_SEQUENTIAL): it sends one batch for each free worker, never two of one
// shard, and repeats a batch that is given back. This loop only runs the handlers, and tells the node how they have ended.

import type { ConsumedBatch } from "../watertable/v1/consumers.js";
import { Batch } from "./consumer.js";
import { Cancelled, Unavailable } from "./errors.js";
import type { Call } from "./link.js";
import { type ConsumerOptions, type Member, send } from "./member.js";
import type { Nodes } from "./nodes.js";
import { commitAcknowledging, Transaction } from "./transaction.js";
import { watchCopied, whyUnfinished } from "./unfinished.js";
import type { Item } from "./values.js";

/** It may be async. With `transactions`, it returns a `Transaction`, or nothing if there is nothing to write. */
export type Handler<T = Item> = (batch: Batch<T>) => unknown;

/** "skip" acknowledges the batch. "stop" has `process` throw the error. By default, the batch is retried. */
export type Decision = "retry" | "skip" | "stop" | undefined;

export interface ProcessOptions<T = Item> extends ConsumerOptions {
    /** The most changes in a batch; by default 1,000, and 99 with `transactions`. */
    credit?: number;
    /** How many batches are handled at the same time, each of another shard; by default 1. */
    workers?: number;
    /** Returns once all changes are acknowledged, by any member. If an `AbortSignal.timeout` comes first, throws its error. */
    untilIdle?: boolean;
    /** Decides about a batch whose handler has failed. */
    // biome-ignore lint/suspicious/noConfusingVoidType: a callback that only logs has no return statement
    onError?: (error: unknown, batch: Batch<T>) => Decision | void | Promise<Decision | void>;
    /** Once it is aborted or the client is closed, running handlers finish, and `process` returns. */
    signal?: AbortSignal;
}

/** A mistake in the program that no retry can repair. */
class MisuseError extends TypeError {}

export class Processor<T> {
    readonly #workers: number;
    readonly #running = new Set<Promise<void>>();
    readonly #ending = new AbortController();
    /** What has ended the loop. */
    readonly #errors: unknown[] = [];
    #hasJoined = false;
    #hasCaughtUp = false;

    constructor(
        private readonly nodes: Nodes,
        private readonly member: Member,
        private readonly handler: Handler<T>,
        private readonly options: ProcessOptions<T>,
    ) {
        this.#workers = options.workers ?? 1;
        if (typeof handler !== "function") throw new TypeError("a handler is a function that takes a batch");
        if (!Number.isInteger(this.#workers) || this.#workers < 1) throw new RangeError("workers must be at least 1");
        if (options.positions && this.#workers > 1)
            throw new RangeError("positions need 1 worker, because a position covers all shards");
    }

    async run(): Promise<void> {
        const stop = (): void => this.#ending.abort();
        const { signal } = this.options;
        if (signal?.aborted) return this.#checkTimeLimit();
        this.nodes.hold(stop);
        signal?.addEventListener("abort", stop);
        await this.#dispatch().catch((error) => this.#fail(error));
        stop();
        await Promise.all(this.#running);
        await this.member.close();
        signal?.removeEventListener("abort", stop);
        this.nodes.release(stop);
        if (this.#errors.length > 0) throw this.#errors[0];
        this.#checkTimeLimit();
    }

    /** A job whose time is over must not look as if it had caught up. */
    #checkTimeLimit(): void {
        const { signal, untilIdle } = this.options;
        if (untilIdle && !this.#hasCaughtUp && signal?.reason?.name === "TimeoutError") throw signal.reason;
    }

    #fail(error: unknown): void {
        this.#errors.push(error);
        this.#ending.abort();
    }

    async #dispatch(): Promise<void> {
        const ending = this.#ending.signal;
        while (!ending.aborted) {
            const response = await this.member
                .read(ending)
                .catch((error) => (ending.aborted ? undefined : this.#onOutage(error)));
            if (response === "retry") continue;
            const { call } = this.member;
            if (!response || !call || ending.aborted) return;
            const gap = response.batch && this.member.gapError(response.batch);
            if (gap) throw gap;
            this.#hasCaughtUp = response.batch?.idle ?? false;
            if (this.#hasCaughtUp) return;
            if (response.opened) await this.#onOpened(call);
            if (response.batch) this.#start(response.batch, call);
        }
    }

    #onOutage(error: unknown): "retry" {
        const { isInterrupted, open } = this.member;
        if (!(error instanceof Unavailable) || open.untilIdle || isInterrupted || !this.#hasJoined) throw error;
        console.warn(`consumer ${open.name}: the cluster is unavailable; retrying: ${error.message}`);
        return "retry";
    }

    async #onOpened(call: Call): Promise<void> {
        this.#hasJoined = true;
        // Handlers of an earlier call may still be running, and the node could send their shards again.
        await Promise.all(this.#running);
        send(call, { pull: this.#workers });
    }

    #start(message: ConsumedBatch, call: Call): void {
        const work = this.#workOn(message, call)
            .catch((error) => this.#fail(error))
            .then(() => {
                this.#running.delete(work);
                if (!this.#ending.signal.aborted) send(call, { pull: 1 });
            });
        this.#running.add(work);
    }

    async #workOn(message: ConsumedBatch, call: Call): Promise<void> {
        const batch = new Batch<T>(message);
        const id = { shardId: message.shardId, batch: message.batch };
        const outcome = await this.#handle(batch).catch((error) => this.#onFailure(error, batch));
        if (outcome === "refused") {
            // An earlier attempt has committed, or the shard has another owner. The next call starts where the log says.
            console.warn(`consumer ${this.member.open.name}: an acknowledgement was refused; joining again`);
            call.finish();
        } else if (!batch.resolved) {
            const committed = outcome === "committed";
            send(call, outcome === "retry" ? { retry: id } : { acknowledge: { ...id, committed } });
        }
    }

    async #handle(batch: Batch<T>): Promise<"handled" | "committed" | "refused"> {
        const hasUnreadItems = watchCopied(batch);
        const result = await this.handler(batch);
        const why = whyUnfinished(result);
        if (why) throw new MisuseError(why);
        if (hasUnreadItems())
            throw new MisuseError("the handler has not read `batch.copied`, which has the items of the snapshot");
        const transaction = this.#transactionIn(result);
        if (!transaction) return "handled";
        try {
            await commitAcknowledging(this.nodes, transaction, batch);
            return "committed";
        } catch (error) {
            if (error instanceof Cancelled && error.isDuplicate) return "refused";
            throw error;
        }
    }

    #transactionIn(result: unknown): Transaction | undefined {
        const { transactions } = this.options;
        if (result instanceof Transaction && !transactions)
            throw new MisuseError("a handler may return a Transaction only with `transactions: true`");
        if (result instanceof Transaction) return result;
        if (transactions && result !== undefined && result !== null)
            throw new MisuseError("with `transactions: true`, a handler returns a Transaction or nothing");
        return undefined;
    }

    async #onFailure(error: unknown, batch: Batch<T>): Promise<"retry" | "skip"> {
        if (error instanceof MisuseError) throw error;
        const { name } = this.member.open;
        const shard = batch.shardId || "resolved times";
        console.error("consumer %s: attempt %d at a batch of %s has failed:", name, batch.attempt, shard, error);
        // The stop itself may have made the handler fail, so its batch must not be skipped. It comes again.
        if (this.#ending.signal.aborted) return "retry";
        const decision = (await this.options.onError?.(error, batch)) ?? "retry";
        if (decision === "retry" || decision === "skip") return decision;
        if (decision === "stop") throw error;
        throw new TypeError(`onError returns "retry", "skip" or "stop", not ${decision}`, { cause: error });
    }
}
