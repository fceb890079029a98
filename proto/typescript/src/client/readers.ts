// Subscriptions and consumers. Both go on at another node when their call breaks.

import * as grpc from "@grpc/grpc-js";

import {
    type ConsumedBatch,
    ConsumeRequest,
    ConsumeResponse,
    ConsumerStart,
    OpenConsumer,
} from "../watertable/v1/consumers.js";
import { ShardIteratorType, SubscribeRequest, SubscribeResponse } from "../watertable/v1/streams.js";
import { TablesDefinition } from "../watertable/v1/tables.js";
import { Gap, Rejected, Unavailable } from "./errors.js";
import { type Nodes, serialize } from "./nodes.js";
import { type Change, changeOf } from "./records.js";
import { Failure } from "./retry.js";
import { decode, type Item } from "./values.js";

type Stream = grpc.ClientDuplexStream<Buffer, Buffer>;

/** How far the clocks may differ if "latest" must be resumed by its time. */
const MARGIN_MILLIS = 2000;
const ENDED = new Failure(grpc.status.UNAVAILABLE, "the node has ended the call", "");

/** A streaming call. */
class Link {
    call?: {
        stream: Stream;
        address: string;
        header?: grpc.Metadata;
        messages: AsyncIterator<Buffer>;
        end: Promise<grpc.StatusObject>;
    };
    #failures = 0;
    #deadline = 0;

    constructor(
        private readonly nodes: Nodes,
        private readonly method: string,
    ) {}

    open(request: Buffer): Stream {
        const { address } = this.nodes;
        const stream = this.nodes.open(address, this.method);
        const end = new Promise<grpc.StatusObject>((resolve) => stream.on("status", resolve));
        const call: Link["call"] = { stream, address, messages: stream[Symbol.asyncIterator](), end };
        stream.on("error", () => {}); // the status says the same
        stream.on("metadata", (header: grpc.Metadata) => {
            call.header = header;
        });
        stream.write(request);
        this.call = call;
        return stream;
    }

    async receive(): Promise<Buffer | Failure> {
        const { call } = this;
        if (!call) return ENDED;
        const next = await call.messages.next().catch(() => undefined);
        const message = next && !next.done ? next.value : undefined;
        if (call !== this.call) return ENDED;
        const failure = this.nodes.judge(call.address, call.header, message ? undefined : await call.end);
        if (failure || !message) {
            this.cancel();
            return failure ?? ENDED;
        }
        this.#failures = 0;
        return message;
    }

    /** Waits until the call may be opened again, or throws the failure. */
    async recover(failure: Failure): Promise<void> {
        if (++this.#failures === 1) this.#deadline = performance.now() + this.nodes.timeoutMillis;
        if (failure.isRejection || !(await this.nodes.pause(this.#failures, this.#deadline))) {
            this.#failures = 0;
            throw failure.error(false);
        }
    }

    cancel(): void {
        const { call } = this;
        this.call = undefined;
        call?.stream.cancel();
        call?.stream.destroy();
    }
}

/** Each change once, in order for each key, until the stream is turned off. Leaving its loop closes it. */
export class Changes implements AsyncIterableIterator<Change> {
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
        this.#link = new Link(nodes, "Streams/Subscribe");
        this.#shards = new Map(Object.entries(shards));
    }

    /** @internal */
    static async begin(
        nodes: Nodes,
        arn: string,
        start: "oldest" | "latest" | Date,
        resolvedMillis: number,
    ): Promise<Changes> {
        const since =
            typeof start === "object" ? start.getTime() : { oldest: null, latest: Date.now() - MARGIN_MILLIS }[start];
        if (since === undefined) throw new TypeError(`changes start at "oldest", "latest" or a Date, not at ${start}`);
        const changes = new Changes(nodes, arn, since, {}, resolvedMillis, start === "latest");
        await changes.#read();
        return changes;
    }

    /** @internal */
    static async resume(nodes: Nodes, table: string, position: string, resolvedMillis: number): Promise<Changes> {
        const saved = position.startsWith("{") ? JSON.parse(position) : {};
        if (typeof saved.stream !== "string" || !saved.shards) throw new TypeError("this is no position of changes");
        if (saved.stream.split("/")[1] !== table) throw new Rejected(`this is no position of table ${table}`);
        const changes = new Changes(nodes, saved.stream, saved.sinceMs ?? null, saved.shards, resolvedMillis);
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

    async #read(): Promise<void> {
        while (!this.#isOver) {
            if (!this.#link.call) {
                this.#link.open(this.#request()).end();
                this.#isNew = true;
            }
            const answer = await this.#link.receive();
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

    async next(): Promise<IteratorResult<Change, undefined>> {
        let event = await this.#next();
        while (event instanceof Date) event = await this.#next();
        return event ? { value: event } : { done: true, value: undefined };
    }

    /** The changes, and a resolved time every `resolvedMillis`: no later change is `committed` at or before it. */
    events(): AsyncIterable<Change | Date> {
        const next = async (): Promise<IteratorResult<Change | Date>> => {
            const value = await this.#next();
            return value ? { value } : { done: true, value };
        };
        return { [Symbol.asyncIterator]: () => ({ next, return: () => this.return() }) };
    }

    async #next(): Promise<Change | Date | undefined> {
        while (this.#handedOut === this.#page.records.length) {
            for (const finished of this.#page.superseded) this.#shards.delete(finished);
            if (this.#isOver) return undefined;
            await this.#read();
            if (this.#page.resolvedMs && !this.#isOver) return new Date(Number(this.#page.resolvedMs));
        }
        const record = this.#page.records[this.#handedOut++];
        this.#shards.set(this.#page.shardId, record.sequenceNumber);
        return changeOf(record);
    }

    close(): void {
        this.#isOver = true;
        this.#link.cancel();
    }

    async return(): Promise<IteratorResult<Change, undefined>> {
        this.close();
        return { done: true, value: undefined };
    }

    [Symbol.asyncIterator](): this {
        return this;
    }
}

/** Changes of one shard, or items of a snapshot. It is delivered again unless it is acknowledged. */
export class Batch {
    readonly changes: Change[];
    readonly copied: Item[];
    /** Whether changes before it were missed. Only with `skipGaps`. */
    readonly hasGap: boolean;
    /** Where the consumer is after it. Only with `positions`. */
    readonly position: string | undefined;
    /** Each change that is `committed` up to this time has been handed out here, or is acknowledged. */
    readonly resolved: Date | undefined;
    /** @internal */
    readonly token: string | undefined;
    readonly #id: { shardId: string; batch: bigint };
    #stream: Stream | undefined;

    /** @internal */
    constructor(message: ConsumedBatch, stream: Stream) {
        this.changes = message.records.map(changeOf);
        this.copied = message.copied.map(decode);
        this.hasGap = message.gap;
        this.position = message.position;
        this.token = message.acknowledgement;
        this.#id = { shardId: message.shardId, batch: message.batch };
        this.resolved = message.resolved && new Date(Number(message.resolved.timeMillis));
        this.#stream = this.resolved ? undefined : stream;
    }

    /** Acknowledges it, and all earlier batches of its shard. */
    acknowledge(): void {
        this.settle(false);
    }

    /** @internal */
    settle(committed: boolean): void {
        const stream = this.#stream;
        this.#stream = undefined;
        if (!stream?.writable) return;
        stream.write(serialize(ConsumeRequest, { acknowledge: { ...this.#id, committed } }));
        const credit = this.changes.length + this.copied.length;
        if (credit > 0) stream.write(serialize(ConsumeRequest, { credit }));
    }
}

export interface ConsumerOptions {
    /** It counts only for a new consumer; by default "oldest". */
    start?: "oldest" | "latest" | "snapshot" | Date;
    /** A `Batch.position`. It also moves a consumer that has no members. */
    position?: string;
    /** Patterns, as for triggers. Changes that match none count as acknowledged. */
    filters?: (string | object)[];
    projection?: string;
    names?: Record<string, string>;
    /** The most changes that are handed out and not acknowledged, and so the most in a batch; by default 1,000. */
    credit?: number;
    /** Whether transactions acknowledge the batches. */
    transactions?: boolean;
    positions?: boolean;
    skipGaps?: boolean;
    /** How often a batch has a `resolved` time, and no changes. */
    resolvedMillis?: number;
}

function startOf({ start = "oldest", position }: ConsumerOptions): Partial<OpenConsumer> {
    if (position?.startsWith("{"))
        throw new TypeError("this is a position of changes; a consumer takes that of a batch");
    if (position) return { start: ConsumerStart.CONSUMER_START_POSITION, position };
    if (typeof start === "object")
        return { start: ConsumerStart.CONSUMER_START_AT_TIMESTAMP, timestampMillis: BigInt(start.getTime()) };
    const name = ({ oldest: "TRIM_HORIZON", latest: "LATEST", snapshot: "SNAPSHOT" } as const)[start];
    if (!name) throw new TypeError(`a consumer starts at "oldest", "latest", "snapshot" or a Date, not at ${start}`);
    return { start: ConsumerStart[`CONSUMER_START_${name}`] };
}

/** This program's share of a consumer, in batches, until its table is deleted. Leaving its loop closes it. */
export class Consumer implements AsyncIterableIterator<Batch> {
    readonly #link: Link;
    #wasEnded = false;
    #isInterrupted = false;
    #isOver = false;

    private constructor(
        private readonly nodes: Nodes,
        private readonly open: OpenConsumer,
        private start: Partial<OpenConsumer>,
        private readonly skipsGaps: boolean,
    ) {
        this.#link = new Link(nodes, "Consumers/Consume");
    }

    /** @internal */
    static async join(nodes: Nodes, tableName: string, name: string, options: ConsumerOptions): Promise<Consumer> {
        const { projection, names, credit = 1000, transactions, positions, skipGaps = false } = options;
        const filters = options.filters?.map((it) => (typeof it === "string" ? it : JSON.stringify(it)));
        const open = OpenConsumer.create({
            tableName,
            name,
            credit,
            filters,
            transactions,
            positions,
            resolvedIntervalMillis: options.resolvedMillis,
            projectionExpression: projection,
            expressionAttributeNames: names,
        });
        const consumer = new Consumer(nodes, open, startOf(options), skipGaps);
        await consumer.#read();
        return consumer;
    }

    async #read(): Promise<ConsumeResponse | undefined> {
        while (!this.#isOver) {
            if (!this.#link.call) this.#link.open(serialize(ConsumeRequest, { open: { ...this.open, ...this.start } }));
            const answer = await this.#link.receive();
            if (!(answer instanceof Failure)) {
                // The consumer exists now, and a later call must not move it.
                this.start = {};
                this.#wasEnded = false;
                return ConsumeResponse.decode(answer);
            }
            // A node that stops may end the call as if all were read. The next call shows whether the table is gone.
            this.#isOver ||= this.#wasEnded && answer.code === grpc.status.NOT_FOUND;
            this.#wasEnded ||= answer === ENDED;
            if (!this.#isOver) await this.#link.recover(answer);
        }
        return undefined;
    }

    async next(): Promise<IteratorResult<Batch, undefined>> {
        for (let response = await this.#read(); response && !this.#isOver; response = await this.#read()) {
            const { batch, opened } = response;
            this.#isInterrupted ||= this.open.positions && opened !== undefined;
            if (this.#isInterrupted) {
                this.#link.cancel();
                throw new Unavailable("the consumer was interrupted: join it again at the position that is saved");
            }
            if (batch?.gap && !this.skipsGaps) {
                this.#link.cancel();
                throw new Gap(`consumer ${this.open.name} has missed changes; skipGaps goes on`);
            }
            const isNews =
                batch &&
                (batch.records.length + batch.copied.length > 0 || batch.gap || batch.copyEnd || batch.resolved);
            if (isNews && this.#link.call) return { value: new Batch(batch, this.#link.call.stream) };
        }
        return { done: true, value: undefined };
    }

    /** Leaves the consumer, once its node has the acknowledgements. If that is lost, batches may come again. */
    async close(): Promise<void> {
        this.#isOver = true;
        this.#link.call?.stream.end();
        const timer = setTimeout(() => this.#link.cancel(), this.nodes.timeoutMillis);
        while (this.#link.call) await this.#link.receive();
        clearTimeout(timer);
    }

    async return(): Promise<IteratorResult<Batch, undefined>> {
        await this.close();
        return { done: true, value: undefined };
    }

    [Symbol.asyncIterator](): this {
        return this;
    }
}
