// A streaming call that goes on at another node when it breaks.

import * as grpc from "@grpc/grpc-js";

import type { Nodes } from "./nodes.js";
import { Failure } from "./retry.js";

export const ENDED = new Failure(grpc.status.UNAVAILABLE, "the node has ended the call", "");
/** Each call's first message comes at once, so a node that sends none is frozen. */
const FIRST_MESSAGE_MILLIS = 10_000;

/** Limits one read. A read that ends so has lost nothing, and the reader can go on. */
export interface NextOptions {
    /** After this time, the read throws an error whose name is "TimeoutError". */
    timeoutMillis?: number;
    /** Once this is aborted, the read throws its reason. */
    signal?: AbortSignal;
}

/** Runs a read with one signal for both limits. */
export async function limited<T>(
    { timeoutMillis, signal }: NextOptions,
    read: (limit?: AbortSignal) => Promise<T>,
): Promise<T> {
    signal?.throwIfAborted();
    if (timeoutMillis === undefined) return read(signal);
    const limit = new AbortController();
    const onAbort = (): void => limit.abort(signal?.reason);
    const onTimeout = (): void =>
        limit.abort(Object.assign(new Error("nothing has come in time"), { name: "TimeoutError" }));
    const timer = setTimeout(onTimeout, timeoutMillis);
    signal?.addEventListener("abort", onAbort);
    try {
        return await read(limit.signal);
    } finally {
        clearTimeout(timer);
        signal?.removeEventListener("abort", onAbort);
    }
}

/** Runs reads one after another, so that concurrent calls of `next` each get a value of their own. */
export class Turns {
    #last: Promise<unknown> = Promise.resolve();

    take<T>(read: () => Promise<T>): Promise<T> {
        const result = this.#last.then(read);
        this.#last = result.catch(() => undefined); // the caller gets the error
        return result;
    }
}

/** One call at one node. It owns the reads of its stream, so a wait can end without losing a message. */
export class Call {
    readonly address: string;
    header: grpc.Metadata | undefined;
    /** Resolves once the call has ended. */
    readonly ended: Promise<void>;
    readonly #stream: grpc.ClientDuplexStream<Buffer, Buffer>;
    readonly #messages: Buffer[] = [];
    #status: grpc.StatusObject | undefined;
    #onEnded: () => void = () => {};
    #onArrival: () => void = () => {};
    readonly #firstMessageTimer: NodeJS.Timeout;

    /** `readsAhead`: for a call whose client asks for each message. Otherwise gRPC's flow control holds the node back. */
    constructor(address: string, stream: grpc.ClientDuplexStream<Buffer, Buffer>, readsAhead: boolean) {
        this.address = address;
        this.#stream = stream;
        this.ended = new Promise((resolve) => {
            this.#onEnded = resolve;
        });
        const onSilence = (): void => this.#abort(grpc.status.DEADLINE_EXCEEDED, "the node has not answered");
        this.#firstMessageTimer = setTimeout(onSilence, FIRST_MESSAGE_MILLIS);
        stream.on("error", () => {}); // the status says the same
        stream.on("metadata", (header: grpc.Metadata) => {
            this.header = header;
        });
        stream.on("data", (message: Buffer) => {
            clearTimeout(this.#firstMessageTimer);
            if (!readsAhead) stream.pause();
            this.#messages.push(message);
            this.#onArrival();
        });
        // The status can come while the stream still holds messages.
        const status = new Promise<grpc.StatusObject>((resolve) => stream.on("status", resolve));
        stream.on("end", () => void status.then((end) => this.#end(end)));
    }

    #end(status: grpc.StatusObject): void {
        clearTimeout(this.#firstMessageTimer);
        this.#status ??= status;
        this.#onArrival();
        this.#onEnded();
    }

    #abort(code: grpc.status, details: string): void {
        this.#end({ code, details, metadata: new grpc.Metadata() });
        this.#stream.cancel();
        this.#stream.destroy();
    }

    /** Whether `receive` would return at once. */
    get hasArrival(): boolean {
        return this.#messages.length > 0 || this.#status !== undefined;
    }

    /** The next message, or how the call has ended. */
    async receive(limit?: AbortSignal): Promise<Buffer | grpc.StatusObject> {
        for (;;) {
            const arrival = this.#messages.shift() ?? this.#status;
            this.#stream.resume();
            if (arrival) return arrival;
            limit?.throwIfAborted();
            await new Promise<void>((resolve) => {
                this.#onArrival = resolve;
                limit?.addEventListener("abort", this.#onArrival);
            });
            limit?.removeEventListener("abort", this.#onArrival);
        }
    }

    /** Does nothing once the client's side has ended. */
    send(request: Buffer): void {
        if (this.#stream.writable) this.#stream.write(request);
    }

    /** Ends the client's side. */
    finish(): void {
        if (this.#stream.writable) this.#stream.end();
    }

    cancel(): void {
        this.#abort(grpc.status.CANCELLED, "the call was cancelled");
    }
}

export class Link {
    call: Call | undefined;
    #failures = 0;
    #deadline = 0;

    constructor(
        private readonly nodes: Nodes,
        private readonly method: string,
        private readonly readsAhead: boolean,
    ) {}

    async open(request: Buffer): Promise<Call> {
        const address = await this.nodes.choose();
        this.call = new Call(address, this.nodes.open(address, this.method), this.readsAhead);
        this.call.send(request);
        return this.call;
    }

    async receive(limit?: AbortSignal): Promise<Buffer | Failure> {
        const { call } = this;
        if (!call) return ENDED;
        const arrival = await call.receive(limit);
        if (call !== this.call) return ENDED;
        const isMessage = Buffer.isBuffer(arrival);
        const failure = this.nodes.judge(call.address, call.header, isMessage ? undefined : arrival);
        if (failure || !isMessage) {
            this.cancel();
            return failure ?? ENDED;
        }
        this.#failures = 0;
        return arrival;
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
        call?.cancel();
    }
}
