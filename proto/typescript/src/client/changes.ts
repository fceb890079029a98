// Subscriptions.

import { ShardIteratorType, SubscribeRequest, SubscribeResponse } from "../watertable/v1/streams.js";
import { TablesDefinition } from "../watertable/v1/tables.js";
import { Gap, Rejected } from "./errors.js";
import { ENDED, Link, limited, type NextOptions, Turns } from "./link.js";
import { type Nodes, serialize } from "./nodes.js";
import { type Change, changeOf } from "./records.js";
import { Failure } from "./retry.js";
import type { Item } from "./values.js";

/** How far the clocks may differ if "latest" must be resumed by its time. */
const MARGIN_MILLIS = 2000;

/** Each change once, in order for each key, until the stream is turned off. Leaving its loop closes it. */
export class Changes<T = Item> implements AsyncIterableIterator<Change<T>> {
    readonly #turns = new Turns();
    readonly #link: Link;
    readonly #shards: Map<string, string>;
    #page = SubscribeResponse.create();
    #handedOut = 0;
    #unended = new Set<string>();
    #isNew = false;
    #isOver = false;

    private constructor(
        private readonly nodes: Nodes,
        private readonly arn: string,
        private readonly sinceMillis: number | null,
        shards: Record<string, string>,
        private readonly resolvedMillis: number,
        private isLatest = false,
    ) {
        this.#link = new Link(nodes, "Streams/Subscribe", false);
        this.#shards = new Map(Object.entries(shards));
    }

    /** @internal */
    static async begin<T>(
        nodes: Nodes,
        arn: string,
        start: "oldest" | "latest" | Date,
        resolvedMillis: number,
    ): Promise<Changes<T>> {
        const since =
            typeof start === "object" ? start.getTime() : { oldest: null, latest: Date.now() - MARGIN_MILLIS }[start];
        if (since === undefined) throw new TypeError(`changes start at "oldest", "latest" or a Date, not at ${start}`);
        const changes = new Changes<T>(nodes, arn, since, {}, resolvedMillis, start === "latest");
        await changes.#read();
        return changes;
    }

    /** @internal */
    static async resume<T>(nodes: Nodes, table: string, position: string, resolvedMillis: number): Promise<Changes<T>> {
        const saved = position.startsWith("{") ? JSON.parse(position) : {};
        if (typeof saved.stream !== "string" || !saved.shards) throw new TypeError("this is no position of changes");
        if (saved.stream.split("/")[1] !== table) throw new Rejected(`this is no position of table ${table}`);
        const changes = new Changes<T>(nodes, saved.stream, saved.sinceMs ?? null, saved.shards, resolvedMillis);
        await changes.#read();
        return changes;
    }

    /** The place after the last change that was handed out. `Table.changes` resumes there. */
    get position(): string {
        return JSON.stringify({
            stream: this.arn,
            sinceMs: this.sinceMillis,
            shards: Object.fromEntries(this.#shards),
        });
    }

    #request(): Buffer {
        const since = this.isLatest ? null : this.sinceMillis;
        const start = this.isLatest ? "LATEST" : since === null ? "TRIM_HORIZON" : "AT_TIMESTAMP";
        return serialize(SubscribeRequest, {
            streamArn: this.arn,
            resolvedIntervalMs: this.resolvedMillis,
            start: ShardIteratorType[`SHARD_ITERATOR_TYPE_${start}`],
            timestampMs: since === null ? undefined : BigInt(since),
            resume: [...this.#shards].map(([shardId, sequenceNumber]) => ({ shardId, sequenceNumber })),
        });
    }

    async #read(limit?: AbortSignal): Promise<void> {
        while (!this.#isOver) {
            if (!this.#link.call) {
                const call = await this.#link.open(this.#request());
                call.finish();
                this.#isNew = true;
                if (this.#isOver) this.#link.cancel(); // it was closed meanwhile
            }
            const answer = await this.#link.receive(limit);
            if (!(answer instanceof Failure)) return this.#note(SubscribeResponse.decode(answer));
            // A node that stops may end the call as if all were read.
            if (!this.#isOver && answer === ENDED && (this.#isNew || this.#unended.size === 0)) await this.#end();
            if (!this.#isOver) await this.#link.recover(answer);
        }
    }

    async #end(): Promise<void> {
        const [, tableName] = this.arn.split("/");
        const answer = await this.nodes
            .call("Tables", TablesDefinition.methods.describeTable, { tableName }, "read")
            .catch((error) => {
                // The table is deleted, or this key may only read its stream.
                if (!(error instanceof Rejected)) throw error;
            });
        if ((answer?.table?.latestStreamArn ?? this.arn) !== this.arn)
            throw new Gap(`this stream has ended, and table ${tableName} has another one by now`);
        this.#isOver = true;
    }

    #note(page: SubscribeResponse): void {
        this.isLatest = this.#isNew = false;
        this.#page = page;
        this.#handedOut = 0;
        for (const { shardId, sequenceNumber } of page.starts)
            this.#shards.set(shardId, this.#shards.get(shardId) ?? sequenceNumber);
        if (page.rootShardIds.length > 0) this.#unended = new Set(page.rootShardIds);
        if (page.shardId) this.#unended[page.shardEnd ? "delete" : "add"](page.shardId);
    }

    next(options: NextOptions = {}): Promise<IteratorResult<Change<T>, undefined>> {
        const read = async (limit?: AbortSignal): Promise<IteratorResult<Change<T>, undefined>> => {
            let event = await this.#next(limit);
            while (event instanceof Date) event = await this.#next(limit);
            return event ? { value: event } : { done: true, value: undefined };
        };
        return this.#turns.take(() => limited(options, read));
    }

    /** The changes, and a resolved time every `resolvedMillis`: no later change is `committed` at or before it. */
    events(): AsyncIterable<Change<T> | Date> {
        const next = async (): Promise<IteratorResult<Change<T> | Date>> => {
            const value = await this.#turns.take(() => this.#next());
            return value ? { value } : { done: true, value };
        };
        return { [Symbol.asyncIterator]: () => ({ next, return: () => this.return() }) };
    }

    async #next(limit?: AbortSignal): Promise<Change<T> | Date | undefined> {
        while (this.#handedOut === this.#page.records.length) {
            for (const finished of this.#page.superseded) this.#shards.delete(finished);
            if (this.#isOver) return undefined;
            await this.#read(limit);
            if (this.#page.resolvedMs && !this.#isOver) return new Date(Number(this.#page.resolvedMs));
        }
        const record = this.#page.records[this.#handedOut++];
        this.#shards.set(this.#page.shardId, record.sequenceNumber);
        return changeOf<T>(record);
    }

    close(): void {
        this.#isOver = true;
        this.#link.cancel();
    }

    async return(): Promise<IteratorResult<Change<T>, undefined>> {
        this.close();
        return { done: true, value: undefined };
    }

    [Symbol.asyncIterator](): this {
        return this;
    }
}
