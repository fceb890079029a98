// Batches, and the consumer that hands them to a program's own loop.

import type { ConsumedBatch, ConsumeResponse } from "../watertable/v1/consumers.js";
import { type Call, limited, type NextOptions, Turns } from "./link.js";
import { type Member, send } from "./member.js";
import { type Change, changeOf } from "./records.js";
import { decode, type Item } from "./values.js";

const sizeOf = (batch: ConsumedBatch): number => batch.records.length + batch.copied.length;

/** One call of a consumer, and the credit that its unacknowledged batches hold. */
class PulledCall {
    #isPulling = false;
    /** By shard and number. */
    readonly #held = new Map<string, Map<bigint, number>>();

    constructor(readonly call: Call) {}

    pull(): void {
        if (!this.#isPulling) send(this.call, { pull: 1 });
        this.#isPulling = true;
    }

    onBatch(batch: ConsumedBatch): void {
        this.#isPulling = false;
        if (sizeOf(batch) === 0) return;
        const held = this.#held.get(batch.shardId) ?? new Map<bigint, number>();
        this.#held.set(batch.shardId, held.set(batch.batch, sizeOf(batch)));
    }

    acknowledge(shardId: string, batch: bigint, committed: boolean): void {
        send(this.call, { acknowledge: { shardId, batch, committed } });
        this.release(shardId, batch);
    }

    /** Gives back the credit of a shard's batches up to this one, or of all. */
    release(shardId: string, upTo?: bigint): void {
        const held = this.#held.get(shardId) ?? new Map<bigint, number>();
        let credit = 0;
        for (const [number, size] of held) {
            if (upTo !== undefined && number > upTo) break;
            credit += size;
            held.delete(number);
        }
        if (held.size === 0) this.#held.delete(shardId);
        if (credit > 0) send(this.call, { credit });
    }
}

/** Changes of one shard, or items of a snapshot. */
export class Batch<T = Item> {
    readonly changes: Change<T>[];
    readonly copied: T[];
    /** Whether changes before it were missed, or are known to be lost in a recovery. Only with `skipGaps`. */
    readonly hasGap: boolean;
    /** Whether a recovery before it may have lost changes that the consumer had got. Only with `skipGaps`. */
    readonly wasRecovered: boolean;
    /** Where the consumer is after it. Only with `positions`. */
    readonly position: string | undefined;
    /** Each change that is `committed` up to this time has been handed out here, or is acknowledged. */
    readonly resolved: Date | undefined;
    /** Empty for a resolved time. */
    readonly shardId: string;
    /** How often `process` has handed these changes to this program, from 1. */
    readonly attempt: number;
    /** @internal */
    readonly token: string | undefined;
    #onSettled: ((committed: boolean) => void) | undefined;

    /** @internal */
    constructor(message: ConsumedBatch, onSettled?: (committed: boolean) => void) {
        this.changes = message.records.map((record) => changeOf<T>(record));
        this.copied = message.copied.map((item) => decode(item) as T);
        this.hasGap = message.gap;
        this.wasRecovered = message.recovered;
        this.position = message.position;
        this.shardId = message.shardId;
        this.attempt = message.attempt || 1;
        this.token = message.acknowledgement;
        this.resolved = message.resolved && new Date(Number(message.resolved.timeMillis));
        this.#onSettled = this.resolved ? undefined : onSettled;
    }

    /** Acknowledges it, and all earlier batches of its shard. In a handler of `process`, this does nothing. */
    acknowledge(): void {
        this.settle(false);
    }

    /** @internal */
    settle(committed: boolean): void {
        this.#onSettled?.(committed);
        this.#onSettled = undefined;
    }
}

/**
 * This program's share of a consumer, in batches, until its table is deleted. Leaving its loop closes it.
 *
 * An acknowledgement covers all earlier batches of its shard, also one that the program has failed to process.
 */
export class Consumer<T = Item> implements AsyncIterableIterator<Batch<T>> {
    readonly #member: Member;
    readonly #turns = new Turns();
    #pulled: PulledCall | undefined;
    /** Batches of the current call that are not handed out yet. */
    #arrived: ConsumedBatch[] = [];

    private constructor(member: Member) {
        this.#member = member;
    }

    /** @internal */
    static async join<T>(member: Member): Promise<Consumer<T>> {
        const consumer = new Consumer<T>(member);
        const response = await member.read();
        if (response) consumer.#onMessage(response);
        return consumer;
    }

    #onMessage({ opened, batch, revoked }: ConsumeResponse): void {
        const { call } = this.#member;
        if (opened && call) {
            this.#pulled = new PulledCall(call);
            this.#arrived = [];
        } else if (batch) {
            this.#pulled?.onBatch(batch);
            this.#arrived.push(batch);
        } else if (revoked) {
            // Resolved times count on the batches that are dropped.
            this.#arrived = this.#arrived.filter(({ shardId, resolved }) => shardId !== revoked.shardId && !resolved);
            this.#pulled?.release(revoked.shardId);
        }
    }

    async #nextMessage(limit?: AbortSignal): Promise<ConsumedBatch | undefined> {
        for (;;) {
            const { call, isOver } = this.#member;
            const isCurrent = !isOver && call !== undefined && call === this.#pulled?.call;
            // The shards of a call that has ended are not this member's any more.
            if (!isCurrent) this.#arrived = [];
            // What has arrived is read first, because a revocation may wait behind a batch.
            if (isCurrent && !call.hasArrival) {
                if (this.#arrived.length > 0) return this.#arrived.shift();
                this.#pulled?.pull();
            }
            const response = await this.#member.read(limit);
            if (!response) return undefined;
            this.#onMessage(response);
        }
    }

    async #next(limit?: AbortSignal): Promise<IteratorResult<Batch<T>, undefined>> {
        for (;;) {
            const message = await this.#nextMessage(limit);
            if (!message) return { done: true, value: undefined };
            const gap = this.#member.gapError(message);
            if (gap) {
                this.#member.cancel();
                throw gap;
            }
            if (sizeOf(message) > 0 || message.gap || message.recovered || message.copyEnd || message.resolved) {
                const pulled = this.#pulled;
                const { shardId, batch } = message;
                return { value: new Batch<T>(message, (committed) => pulled?.acknowledge(shardId, batch, committed)) };
            }
        }
    }

    next(options: NextOptions = {}): Promise<IteratorResult<Batch<T>, undefined>> {
        return this.#turns.take(() => limited(options, (limit) => this.#next(limit)));
    }

    /** Leaves the consumer, once its node has the acknowledgements. If that is lost, batches may come again. */
    close(): Promise<void> {
        return this.#member.close();
    }

    async return(): Promise<IteratorResult<Batch<T>, undefined>> {
        await this.close();
        return { done: true, value: undefined };
    }

    [Symbol.asyncIterator](): this {
        return this;
    }
}
