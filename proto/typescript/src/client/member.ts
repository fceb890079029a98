// A program's membership in a consumer, for `consume` and `process` alike.

import { status } from "@grpc/grpc-js";

import {
    type ConsumedBatch,
    ConsumeRequest,
    ConsumeResponse,
    ConsumerStart,
    OpenConsumer,
} from "../watertable/v1/consumers.js";
import { Gap, Unavailable } from "./errors.js";
import { type Call, ENDED, Link } from "./link.js";
import { type Nodes, serialize } from "./nodes.js";
import { Failure } from "./retry.js";

export interface ConsumerOptions {
    /** It counts only for a new consumer; by default "oldest". */
    start?: "oldest" | "latest" | "snapshot" | Date;
    /** A `Batch.position`. It also moves a consumer that has no members, or, with `positions`, replaces them. */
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

export function send(call: Call, request: ConsumeRequest): void {
    call.send(serialize(ConsumeRequest, request));
}

/** It joins again at another node when its call breaks. */
export class Member {
    readonly open: OpenConsumer;
    isOver = false;
    isInterrupted = false;
    readonly #nodes: Nodes;
    readonly #link: Link;
    readonly #skipsGaps: boolean;
    #start: Partial<OpenConsumer>;
    #hasJoined = false;
    #wasEnded = false;

    constructor(nodes: Nodes, request: Partial<OpenConsumer>, options: ConsumerOptions) {
        if (typeof options !== "object" || options instanceof Date)
            throw new TypeError('the options of a consumer are an object, such as { start: "latest" }');
        this.open = OpenConsumer.create({
            ...request,
            credit: options.credit ?? request.credit ?? 1000,
            filters: options.filters?.map((filter) => (typeof filter === "string" ? filter : JSON.stringify(filter))),
            transactions: options.transactions,
            positions: options.positions,
            resolvedIntervalMillis: options.resolvedMillis,
            projectionExpression: options.projection,
            expressionAttributeNames: options.names,
        });
        this.#nodes = nodes;
        this.#link = new Link(nodes, "Consumers/Consume", true);
        this.#skipsGaps = options.skipGaps ?? false;
        this.#start = startOf(options);
    }

    /** The current call. */
    get call(): Call | undefined {
        return this.#link.call;
    }

    /** The next message, or undefined at the end. */
    async read(limit?: AbortSignal): Promise<ConsumeResponse | undefined> {
        while (!this.isOver) {
            this.#checkNotInterrupted();
            if (!this.#link.call) {
                await this.#link.open(serialize(ConsumeRequest, { open: { ...this.open, ...this.#start } }));
                if (this.isOver) this.#link.cancel(); // it was closed meanwhile
            }
            const answer = await this.#link.receive(limit);
            if (!(answer instanceof Failure)) return this.#onMessage(ConsumeResponse.decode(answer));
            // A node that stops may end the call as if all were read. The next call shows whether the table is gone.
            this.isOver ||= this.#wasEnded && answer.code === status.NOT_FOUND;
            this.#wasEnded ||= answer === ENDED;
            if (!this.isOver) await this.#link.recover(answer);
        }
        return undefined;
    }

    #onMessage(response: ConsumeResponse): ConsumeResponse {
        if (response.opened) {
            // The cluster's position may be older than the one that the program has saved.
            this.isInterrupted = this.#hasJoined && this.open.positions;
            this.#checkNotInterrupted();
            this.#hasJoined = true;
            this.#wasEnded = false;
            // The consumer exists now, and a later call must not move it.
            this.#start = {};
        }
        return response;
    }

    #checkNotInterrupted(): void {
        if (!this.isInterrupted) return;
        this.#link.cancel();
        throw new Unavailable("the consumer was interrupted: join it again at the position that is saved");
    }

    gapError(batch: ConsumedBatch): Gap | undefined {
        if (!(batch.gap || batch.recovered) || this.#skipsGaps) return undefined;
        const what = "has missed changes, or a recovery has lost changes that it may have got";
        return new Gap(`consumer ${this.open.name} ${what}; skipGaps goes on`);
    }

    /** Leaves at once. The next read joins again. */
    cancel(): void {
        this.#link.cancel();
    }

    /** Leaves, once the node has the acknowledgements. */
    async close(): Promise<void> {
        this.isOver = true;
        const { call } = this.#link;
        if (!call) return;
        call.finish();
        const timer = setTimeout(() => call.cancel(), this.#nodes.timeoutMillis);
        await call.ended;
        clearTimeout(timer);
        this.#link.cancel();
    }
}
