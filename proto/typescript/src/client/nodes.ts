// Chooses a node for each call, signs it, and repeats it.

import { randomUUID } from "node:crypto";
import { setTimeout as sleep } from "node:timers/promises";
import * as grpc from "@grpc/grpc-js";

import { Binding, HEADER } from "../binding.js";
import { signature, signingDate } from "../signing.js";
import { type Security, withoutTls, withTls } from "../tls.js";
import type { Item } from "../watertable/v1/items.js";
import { DescribeTableRequest, DescribeTableResponse } from "../watertable/v1/tables.js";
import { Addresses } from "./addresses.js";
import { Unknown } from "./errors.js";
import type { Traced } from "./records.js";
import { Failure, type Intent, pauseMillis } from "./retry.js";
import { Routes } from "./routing.js";

export interface ClientOptions {
    /** "ID:SECRET". */
    accessKey?: string;
    /** Use TLS, and trust these authorities, in PEM. An address with "https://" uses those of the machine. */
    ca?: Buffer | string;
    /** How long a call is repeated: up to 150,000, by default 30,000. */
    timeoutMillis?: number;
}

/** A generated message. */
interface Codec<Message, Partial> {
    encode(message: Message): { finish(): Uint8Array };
    decode(bytes: Uint8Array): Message;
    fromPartial(partial: Partial): Message;
}

export interface Method<Request, Partial, Response> {
    name: string;
    requestType: Codec<Request, Partial>;
    responseType: { decode(bytes: Uint8Array): Response };
}

/** What a call may have besides its request. */
export interface CallOptions extends Traced {
    /** The table and the key whose leader should get the call. */
    item?: [string, Item];
    signal?: AbortSignal;
}

const NODES_HEADER = "watertable-nodes";
const HEALTH_CHECK = "/grpc.health.v1.Health/Check";
/** A traceparent often comes from a stranger's request. gRPC would fail the write for other characters, or a huge value. */
const SENDABLE_TRACEPARENT = /^[!-~]{1,512}$/;
const ATTEMPT_MILLIS = 5000;
/** A node remembers an idempotency key for three minutes. */
const TIMEOUT_MILLIS_MAX = 150_000;
const ROUTES_MILLIS = 10_000;
/** How long a leader has to show that it can be reached from here, and how long it is avoided otherwise. */
const [PROBE_MILLIS, AVOIDED_MILLIS] = [1000, 30_000];
const OPTIONS = {
    // A frozen node is left within 10 seconds.
    "grpc.keepalive_time_ms": 5000,
    "grpc.keepalive_timeout_ms": 5000,
    // Otherwise a new client would inherit the connection of another, and with it that client's node.
    "grpc.use_local_subchannel_pool": 1,
    "grpc.initial_reconnect_backoff_ms": 100,
    "grpc.max_reconnect_backoff_ms": 1000,
    "grpc.max_receive_message_length": 32 << 20,
    "grpc.enable_retries": 0,
    "grpc.enable_channelz": 0,
};

const same = (bytes: Buffer): Buffer => bytes;

export function serialize<Message, Partial>(codec: Codec<Message, Partial>, message: Partial): Buffer {
    const bytes = codec.encode(codec.fromPartial(message)).finish();
    return Buffer.from(bytes.buffer, bytes.byteOffset, bytes.byteLength);
}

function traceMetadata(traceparent: string | undefined): [string, string][] {
    const isSendable = typeof traceparent === "string" && SENDABLE_TRACEPARENT.test(traceparent);
    return isSendable ? [["traceparent", traceparent]] : [];
}

function abortError(signal: AbortSignal, isInDoubt: boolean): unknown {
    return isInDoubt ? new Unknown("the write was aborted, and may have happened") : signal.reason;
}

export class Nodes {
    readonly timeoutMillis: number;
    readonly #addresses: Addresses;
    readonly #accessKey: string | undefined;
    readonly #securityFor: (address: string) => Security;
    readonly #binding: Binding;
    readonly #clients = new Map<string, grpc.Client>();
    readonly #routes = new Map<string, { expires: number; routes?: Routes }>();
    readonly #reached = new Set<string>();
    readonly #avoidedUntil = new Map<string, number>();
    /** The signatures of one second, by address and path. */
    #signed = { second: 0, date: "", signatures: new Map<string, string>() };
    /** Each stops a loop that needs the connections until it has ended. */
    readonly #holders = new Set<() => void>();
    #hasConnected = false;
    #isClosed = false;

    constructor(urls: string[], { accessKey, ca, timeoutMillis = 30_000 }: ClientOptions) {
        if (urls.length === 0 || !(timeoutMillis > 0 && timeoutMillis <= TIMEOUT_MILLIS_MAX)) {
            throw new RangeError(`give an address, and a timeout of up to ${TIMEOUT_MILLIS_MAX} ms`);
        }
        if (accessKey && !accessKey.includes(":")) throw new TypeError("an access key is ID:SECRET");
        const isSecure = ca || urls.some((url) => url.startsWith("https://"));
        const authorities = ca ? Buffer.from(ca) : null;
        this.#securityFor = isSecure ? (address) => withTls(address, authorities) : withoutTls;
        this.#addresses = new Addresses(urls.map((url) => url.trim().replace(/^\w+:\/\/|\/$/g, "")));
        this.#accessKey = accessKey;
        this.#binding = new Binding(this.#addresses.seeds);
        this.timeoutMillis = timeoutMillis;
    }

    /** The address of the node in use. */
    async choose(): Promise<string> {
        const addresses = this.#addresses;
        // Any cluster may listen at an address that the former cluster has named.
        const onlySeeds = this.#binding.hasLeft;
        if (addresses.current && (!onlySeeds || addresses.seeds.includes(addresses.current))) return addresses.current;
        const next = addresses.rotate(onlySeeds);
        // A write to an address that is out of reach would time out, and so become unknown.
        const isUsable = addresses.seeds.includes(next) || (await this.#answers(next));
        addresses.current = isUsable ? next : addresses.rotate(true);
        return addresses.current;
    }

    /** Has the next call choose another node, if this is the one in use. */
    leave(address: string): void {
        if (address === this.#addresses.current) this.#addresses.current = undefined;
    }

    async #answers(address: string): Promise<boolean> {
        return !((await this.#attempt(address, HEALTH_CHECK, Buffer.alloc(0), PROBE_MILLIS)) instanceof Failure);
    }

    close(): void {
        this.#isClosed = true;
        for (const stop of this.#holders) stop();
        if (this.#holders.size > 0) return;
        for (const client of this.#clients.values()) client.close();
    }

    hold(stop: () => void): void {
        if (this.#isClosed) throw new Error("the client is closed");
        this.#holders.add(stop);
    }

    release(stop: () => void): void {
        this.#holders.delete(stop);
        if (this.#isClosed) this.close();
    }

    /** The library waits for ever for a frozen node's first bytes. Behind a load balancer, a new connection may do better. */
    #abandonIfConnecting(address: string): void {
        const client = this.#clients.get(address);
        if (client?.getChannel().getConnectivityState(false) !== grpc.connectivityState.CONNECTING) return;
        this.#clients.delete(address);
        client.close();
    }

    #client(address: string): grpc.Client {
        if (this.#isClosed && this.#holders.size === 0) throw new Error("the client is closed");
        const known = this.#clients.get(address);
        if (known) return known;
        const { credentials, options } = this.#securityFor(address);
        const client = new grpc.Client(address, credentials, { ...OPTIONS, ...options });
        this.#clients.set(address, client);
        return client;
    }

    #metadata(address: string, path: string): grpc.Metadata {
        const metadata = new grpc.Metadata();
        if (this.#binding.cluster) metadata.set(HEADER, this.#binding.cluster);
        if (this.#addresses.isDiscoveryDue) metadata.set(NODES_HEADER, "?");
        if (!this.#accessKey) return metadata;
        const second = Math.floor(Date.now() / 1000);
        if (second !== this.#signed.second) {
            const date = signingDate(new Date(second * 1000));
            this.#signed = { second, date, signatures: new Map() };
        }
        const { date, signatures } = this.#signed;
        const signed = signatures.get(address + path) ?? signature(this.#accessKey, address, path, date);
        signatures.set(address + path, signed);
        metadata.set("x-amz-date", date);
        metadata.set("authorization", signed);
        return metadata;
    }

    open(address: string, method: string): grpc.ClientDuplexStream<Buffer, Buffer> {
        const path = `/watertable.v1.${method}`;
        return this.#client(address).makeBidiStreamRequest(path, same, same, this.#metadata(address, path));
    }

    /** Takes note of an answer, or of a call's end. Returns what is wrong with it. */
    judge(address: string, header: grpc.Metadata | undefined, end?: grpc.StatusObject): Failure | undefined {
        let failure = end && end.code !== grpc.status.OK ? Failure.of(end) : undefined;
        const cluster = header?.get(HEADER)[0] ?? end?.metadata.get(HEADER)[0];
        if (cluster && !this.#binding.admits(address, String(cluster))) {
            const code = failure?.code === grpc.status.UNAVAILABLE ? failure.code : grpc.status.ABORTED;
            failure = new Failure(code, `${address} belongs to another cluster`, "OtherCluster");
        }
        this.#hasConnected ||= !failure?.isUnsent;
        if (!failure) {
            this.#reached.add(address);
            const named = this.#addresses.isDiscoveryDue && header?.get(NODES_HEADER).join(",");
            if (named) this.#addresses.discover(named.split(","));
        } else if (!failure.isRejection && !failure.isBusy) {
            this.#reached.delete(address);
            this.leave(address);
            if (failure.code === grpc.status.DEADLINE_EXCEEDED) this.#abandonIfConnecting(address);
        }
        return failure;
    }

    /** Waits before the next attempt. Returns false if there is to be none. */
    async pause(attempt: number, deadline: number): Promise<boolean> {
        const millis = pauseMillis(attempt);
        const findsNobody = !this.#hasConnected && attempt >= this.#addresses.seeds.length + 5;
        if (findsNobody || performance.now() + millis >= deadline) return false;
        await sleep(millis);
        return true;
    }

    /** Runs a step until it returns no error. That is thrown if the time is over. */
    async repeat(step: () => Promise<Error | undefined>, timeoutMillis = this.timeoutMillis): Promise<void> {
        const deadline = performance.now() + timeoutMillis;
        for (let attempt = 1; ; attempt++) {
            const error = await step();
            if (!error) return;
            if (!(await this.pause(attempt, deadline))) throw error;
        }
    }

    #attemptMillis(intent: Intent): number {
        // A write that is cut short would become unknown.
        if (intent === "write") return this.timeoutMillis;
        const millis = Math.min(ATTEMPT_MILLIS, this.timeoutMillis);
        // A search that is cut short starts over. The other half of the time is left for another node.
        if (intent === "search") return Math.max(millis, this.timeoutMillis / 2);
        return millis;
    }

    #attempt(
        address: string,
        path: string,
        request: Buffer,
        millis: number,
        more: [string, string][] = [],
        signal?: AbortSignal,
    ): Promise<Buffer | Failure> {
        const metadata = this.#metadata(address, path);
        for (const [name, value] of more) metadata.set(name, value);
        return new Promise((resolve) => {
            let header: grpc.Metadata | undefined;
            const cancel = (): void => call.cancel();
            const onEnd = (error: grpc.ServiceError | null, answer?: Buffer): void => {
                signal?.removeEventListener("abort", cancel);
                // A call that its program has cancelled says nothing about the node.
                if (error && signal?.aborted) resolve(Failure.of(error));
                else resolve(this.judge(address, header, error ?? undefined) ?? answer ?? Buffer.alloc(0));
            };
            const call = this.#client(address).makeUnaryRequest(
                path,
                same,
                same,
                request,
                metadata,
                { deadline: Date.now() + millis },
                onEnd,
            );
            signal?.addEventListener("abort", cancel);
            call.on("metadata", (received: grpc.Metadata) => {
                header = received;
            });
        });
    }

    /** The leader of an item if that is known and answers, and otherwise the node in use. */
    async #leader(tableName: string, item: Item): Promise<string> {
        const describe = (address: string): Promise<Buffer | Failure> =>
            this.#attempt(
                address,
                "/watertable.v1.Tables/DescribeTable",
                serialize(DescribeTableRequest, { tableName }),
                PROBE_MILLIS,
            );
        const known = this.#routes.get(tableName) ?? { expires: 0 };
        if (known.expires < performance.now()) {
            known.expires = performance.now() + ROUTES_MILLIS;
            this.#routes.set(tableName, known);
            const answer = await describe(await this.choose());
            const table = answer instanceof Failure ? undefined : DescribeTableResponse.decode(answer).table;
            if (table) known.routes = await Routes.of(table);
        }
        const leader = this.#binding.hasLeft ? undefined : known.routes?.leaderOf(item);
        if (leader && !this.#reached.has(leader) && (this.#avoidedUntil.get(leader) ?? 0) < performance.now()) {
            this.#avoidedUntil.set(leader, performance.now() + AVOIDED_MILLIS);
            if (!((await describe(leader)) instanceof Failure)) this.#avoidedUntil.delete(leader);
        }
        return leader && this.#reached.has(leader) ? leader : this.choose();
    }

    async call<Request, Partial, Response>(
        service: string,
        method: Method<Request, Partial, Response>,
        request: NoInfer<Partial>,
        intent: Intent,
        { item, signal, traceparent }: CallOptions = {},
    ): Promise<Response> {
        const path = `/watertable.v1.${service}/${method.name}`;
        const bytes = serialize(method.requestType, request);
        const deadline = performance.now() + this.timeoutMillis;
        const millis = this.#attemptMillis(intent);
        const trace = traceMetadata(traceparent);
        let key = intent === "once" ? randomUUID() : "";
        let isInDoubt = false;
        for (let attempt = 1; ; attempt++) {
            const address = item && attempt === 1 ? await this.#leader(...item) : await this.choose();
            if (signal?.aborted) throw abortError(signal, isInDoubt);
            const once: [string, string][] = key
                ? [
                      ["idempotency-key", key],
                      ["attempt", String(attempt)],
                  ]
                : [];
            const answer = await this.#attempt(address, path, bytes, millis, [...once, ...trace], signal);
            if (!(answer instanceof Failure)) return method.responseType.decode(answer);
            isInDoubt ||= (intent === "write" || intent === "once") && answer.mayHaveHappened;
            if (signal?.aborted) throw abortError(signal, isInDoubt);
            if (item && !answer.isRejection && !answer.isBusy) this.#routes.delete(item[0]);
            const isConflict = answer.isBusy && answer.isRejection && !isInDoubt;
            // The leader remembers a conflict as the response to this key.
            if (isConflict && key) key = randomUUID();
            if (!(isConflict || answer.isRepeated(intent)) || !(await this.pause(attempt, deadline)))
                throw answer.error(isInDoubt);
        }
    }
}
