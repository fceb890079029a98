// The gRPC client of Watertable. The generated messages and definitions of all calls are in `watertable/v1/*`.

import { createHash, createHmac, randomUUID } from "node:crypto";
import { PassThrough } from "node:stream";
import { setTimeout as sleep } from "node:timers/promises";
import * as grpc from "nice-grpc";

import { Binding } from "./binding.js";
import { UNSENT } from "./client/retry.js";
import { withoutTls, withTls } from "./tls.js";
import { ConsumersDefinition } from "./watertable/v1/consumers.js";
import { type Item, ItemsDefinition } from "./watertable/v1/items.js";
import { type Record as Change, ShardIteratorType, StreamsDefinition } from "./watertable/v1/streams.js";
import { TablesDefinition } from "./watertable/v1/tables.js";

export type { Change };
/** An item or a key: `{ id: { s: "a" }, price: { n: "1.5" } }`. */
export type Attributes = Item["attributes"];

const [ATTEMPT_MILLIS, PATIENCE_MILLIS, PAUSE_MILLIS] = [5000, 30_000, 200];
const CREDIT = 1000;
const READ = { mayWrite: false };
const { UNAVAILABLE, ABORTED, CANCELLED, DEADLINE_EXCEEDED, RESOURCE_EXHAUSTED } = grpc.Status;
const OPTIONS = {
  "grpc.keepalive_time_ms": 5000, "grpc.keepalive_timeout_ms": 5000, "grpc.max_reconnect_backoff_ms": 1000,
  "grpc.max_receive_message_length": 32 << 20,
};

const isPassing = (error: unknown) => (error instanceof grpc.ClientError
  ? [UNAVAILABLE, ABORTED, CANCELLED, DEADLINE_EXCEEDED, RESOURCE_EXHAUSTED].includes(error.code)
  : ["AbortError", "TimeoutError"].includes((error as Error).name));

/** A consumer has missed changes: they were trimmed, or the stream was off. Or a recovery may have lost some. */
export class Gap extends Error {}

/** Signs calls with AWS's Signature Version 4. */
const signer = (address: string, accessKey: string): grpc.ClientMiddleware => (call, options) => {
  const [id, secret] = accessKey.split(/:(.*)/);
  const date = new Date().toISOString().replace(/[-:]|\.\d+/g, "");
  const scope = `${date.slice(0, 8)}/any/watertable/aws4_request`;
  const canonical = `POST\n${call.method.path}\n\nhost:${address}\nx-amz-date:${date}\n\nhost;x-amz-date\nUNSIGNED-PAYLOAD`;
  const texts = [...scope.split("/"), `AWS4-HMAC-SHA256\n${date}\n${scope}\n${createHash("sha256").update(canonical).digest("hex")}`];
  const digest = texts.reduce<Buffer>((key, text) => createHmac("sha256", key).update(text).digest(), Buffer.from(`AWS4${secret}`));
  const signed = `AWS4-HMAC-SHA256 Credential=${id}/${scope}, SignedHeaders=host;x-amz-date, Signature=${digest.toString("hex")}`;
  const metadata = grpc.Metadata(options.metadata).set("x-amz-date", date).set("authorization", signed);
  return call.next(call.request, { ...options, metadata });
};

export class Cluster {
  #nodes;
  #turn = 0;

  /** The nodes at these addresses, "host:port". `accessKey` is "ID:SECRET". With `ca`, in PEM, it uses TLS. */
  constructor(addresses = ["127.0.0.1:8000"], { accessKey, ca }: { accessKey?: string; ca?: Buffer } = {}) {
    const connect = (address: string) => {
      const { credentials, options } = ca ? withTls(address, ca) : withoutTls();
      return grpc.createChannel(address, credentials, { ...OPTIONS, ...options });
    };
    const binding = new Binding(addresses);
    const bound = (address: string) => grpc.createClientFactory().use(binding.middleware(address));
    this.#nodes = addresses.map((address) => ({
      channel: connect(address),
      factory: accessKey ? bound(address).use(signer(address, accessKey)) : bound(address),
    }));
  }

  /** A client of any service. It calls the node in use. */
  client<Service extends grpc.CompatServiceDefinition>(service: Service): grpc.Client<Service> {
    const { factory, channel } = this.#nodes[this.#turn % this.#nodes.length];
    return factory.create(service, channel);
  }

  table(name: string): Table {
    return new Table(this, name);
  }

  close(): void {
    this.#nodes.forEach(({ channel }) => channel.close());
  }

  /** Yields `answers()`. After a passing error it starts them again at the next node. */
  async *follow<T>(answers: () => AsyncIterable<T> | Iterable<Promise<T>>, { mayWrite = true } = {}): AsyncGenerator<T> {
    for (let deadline, isSent = false; ; await sleep(PAUSE_MILLIS)) {
      const turn = this.#turn;
      try {
        for await (const answer of answers()) {
          deadline = undefined;
          yield answer;
        }
        return;
      } catch (cause) {
        if (!isPassing(cause)) throw cause;
        isSent ||= !(cause instanceof grpc.ClientError && UNSENT.test(cause.details));
        deadline ??= performance.now() + PATIENCE_MILLIS;
        if (performance.now() > deadline) throw new Error(`no node answers${mayWrite && isSent ? "; a write may have happened" : ""}`, { cause });
        this.#turn = turn + 1;
      }
    }
  }

  /** Makes a call, at one node after another. A write of items counts once. */
  async call<T>(attempt: (options: grpc.CallOptions) => Promise<T>, { mayWrite = true } = {}): Promise<T> {
    let [key, attempts] = [randomUUID(), 0];
    const metadata = () => grpc.Metadata({ "idempotency-key": key, attempt: String(++attempts) });
    return (await this.follow(() => [attempt({ metadata: metadata(), signal: AbortSignal.timeout(ATTEMPT_MILLIS) })], { mayWrite }).next()).value;
  }
}

/** A table. Its calls go on at another node when one is lost, and fail after 30 s without any. */
export class Table {
  constructor(private cluster: Cluster, readonly name: string) {}

  async put(attributes: Attributes): Promise<void> {
    const { cluster, name: tableName } = this;
    await cluster.call((options) => cluster.client(ItemsDefinition).putItem({ tableName, item: { attributes } }, options));
  }

  /** A strongly consistent read. */
  async get(attributes: Attributes): Promise<Attributes | undefined> {
    const request = { tableName: this.name, key: { attributes }, consistentRead: true };
    return (await this.cluster.call((options) => this.cluster.client(ItemsDefinition).getItem(request, options), READ)).item?.attributes;
  }

  /** Each change once, in order per key, from the oldest kept or from a time, until the stream is turned off. */
  async *changes(since?: Date): AsyncGenerator<Change> {
    const { cluster, name: tableName } = this;
    const { table } = await cluster.call((options) => cluster.client(TablesDefinition).describeTable({ tableName }, options), READ);
    if (!table?.latestStreamArn) throw new Error(`table ${tableName} has no stream`);
    const seen = new Map<string, string>();
    const subscribe = () => cluster.client(StreamsDefinition).subscribe({
      streamArn: table.latestStreamArn,
      start: since ? ShardIteratorType.SHARD_ITERATOR_TYPE_AT_TIMESTAMP : ShardIteratorType.SHARD_ITERATOR_TYPE_TRIM_HORIZON,
      timestampMs: since && BigInt(since.getTime()),
      resume: [...seen].map(([shardId, sequenceNumber]) => ({ shardId, sequenceNumber })),
    });
    for await (const { shardId, records, starts, superseded } of cluster.follow(subscribe, READ)) {
      for (const start of starts) seen.set(start.shardId, seen.get(start.shardId) ?? start.sequenceNumber);
      for (const finished of superseded) seen.delete(finished);
      for (const record of records) {
        seen.set(shardId, record.sequenceNumber);
        yield record;
      }
    }
  }

  /** This program's share of the changes, at least once. A batch is acknowledged when the loop has finished it. */
  async *consume(name: string, { skipGaps = false } = {}): AsyncGenerator<Change> {
    const { cluster, name: tableName } = this;
    async function* takePart() {
      const requests = new PassThrough({ objectMode: true });
      requests.write({ open: { tableName, name, credit: CREDIT } });
      try {
        for await (const { batch } of cluster.client(ConsumersDefinition).consume(requests)) {
          if (batch?.copied.length) throw new Error(`consumer ${name} is copying the table: read it with ConsumersDefinition`);
          if (batch?.gap && !skipGaps) throw new Gap(`consumer ${name} has missed changes; skipGaps goes on`);
          if (batch?.recovered && !skipGaps) throw new Gap(`a recovery may have lost changes that consumer ${name} had got; skipGaps goes on`);
          yield batch?.records ?? [];
          if (batch && (batch.records.length > 0 || batch.gap || batch.recovered || batch.copyEnd)) {
            requests.write({ acknowledge: { shardId: batch.shardId, batch: batch.batch } });
            requests.write({ credit: batch.records.length });
          }
        }
      } finally {
        requests.end();
      }
    }
    for await (const records of cluster.follow(takePart, READ)) yield* records;
  }
}
