// The calls to one table.

import { ConsumerDelivery, ConsumersDefinition } from "../watertable/v1/consumers.js";
import {
    ItemsDefinition,
    KeysOfTable,
    type Item as Message,
    ReturnValues,
    type ScanRequest,
    type WriteRequest,
} from "../watertable/v1/items.js";
import { IndexStatus, TablesDefinition, type UpdateTableRequest } from "../watertable/v1/tables.js";
import { Changes } from "./changes.js";
import { Consumer } from "./consumer.js";
import { NotFound, Rejected, Unavailable, Unknown, WatertableError } from "./errors.js";
import { type ConsumerOptions, Member } from "./member.js";
import type { CallOptions, Nodes } from "./nodes.js";
import { allItems, onePage, type Page, type PageRequest, type ReadPage } from "./pages.js";
import { type Handler, type ProcessOptions, Processor } from "./process.js";
import {
    type Expressions,
    expressions,
    type Index,
    indexMessage,
    refuseAwsOptions,
    type SearchResult,
    streamSpecification,
    type TableInfo,
    type Traced,
    tableInfo,
    unsigned,
    type VectorIndex,
    type View,
    vectorIndexMessage,
} from "./records.js";
import { type Attributes, decode, encode, type Input, type Item, type Key } from "./values.js";

const [items, tables] = [ItemsDefinition.methods, TablesDefinition.methods];
const [WRITES_MAX, READS_MAX] = [25, 100];
const DEFAULT_TOP_K = 10;

export interface WriteOptions extends Expressions, Traced {
    /** Cancels the call. It then throws the signal's reason, or `Unknown` if the write may have happened. */
    signal?: AbortSignal;
}

export interface ReadOptions {
    /** Cancels the call, which then throws the signal's reason. */
    signal?: AbortSignal;
    projection?: string;
    names?: Record<string, string>;
    /** By default true, except for an index. */
    consistent?: boolean;
}

interface PageOptions extends ReadOptions {
    values?: Attributes;
    filter?: string;
    index?: string;
    /** The key of an item after which to begin. */
    after?: Attributes;
    pageSize?: number;
}

export interface QueryOptions extends PageOptions {
    descending?: boolean;
}

export interface ScanOptions extends PageOptions {
    /** Its number from 0, and how many there are. */
    segment?: [number, number];
}

/** Its `condition` is on the index's `key` and `filters`. An index with a `key` needs one. */
export interface SearchOptions extends Expressions {
    /** How many items to find: 1 to 100; by default 10. */
    topK?: number;
    /** By default all that the index has, except the vector. */
    projection?: string;
    /** Cancels the call, which then throws the signal's reason. */
    signal?: AbortSignal;
}

export interface WaitOptions {
    /** Then the call throws `Unavailable`. By default there is no limit, because the time grows with the table. */
    timeoutMillis?: number;
    /** Cancels the call, which then throws the signal's reason. */
    signal?: AbortSignal;
}

function* chunks<T>(values: Iterable<T>, size: number): Generator<T[]> {
    let chunk: T[] = [];
    for (const value of values) {
        if (chunk.push(value) < size) continue;
        yield chunk;
        chunk = [];
    }
    if (chunk.length > 0) yield chunk;
}

/** What a table of `T` accepts as a key. */
type KeyInput<T> = string extends keyof T ? Attributes : Key<T>;

/** Closes a reader once a signal is aborted, which ends its loop. */
function closedBy<Reader extends { close(): unknown }>(signal: AbortSignal | undefined, reader: Reader): Reader {
    if (signal?.aborted) reader.close();
    signal?.addEventListener("abort", () => reader.close(), { once: true });
    return reader;
}

export class Table<T = Item> {
    readonly name: string;
    readonly #nodes: Nodes;

    /** @internal */
    constructor(nodes: Nodes, name: string) {
        this.name = name;
        this.#nodes = nodes;
    }

    async describe(): Promise<TableInfo> {
        return tableInfo(
            (await this.#nodes.call("Tables", tables.describeTable, { tableName: this.name }, "read")).table,
        );
    }

    /** @internal */
    async awaitActive(): Promise<void> {
        await this.#nodes.repeat(async () => {
            const { status } = await this.describe().catch((error: Error) => {
                throw new Unknown(`table ${this.name} is changed, but may not be active: ${error.message}`);
            });
            return status === "ACTIVE" ? undefined : new Unknown(`table ${this.name} is still ${status}`);
        });
    }

    async #change(change: Partial<UpdateTableRequest>): Promise<void> {
        await this.#nodes.call("Tables", tables.updateTable, { tableName: this.name, ...change }, "write");
        await this.awaitActive();
    }

    /** Turns the stream on, or off with null. */
    async setStream(view: View | null): Promise<void> {
        await this.#change({ stream: streamSpecification(view) });
    }

    /** Lets items expire at the time in this attribute, in seconds since 1970. null turns that off. */
    async setTimeToLive(attribute: string | null): Promise<void> {
        await this.#change({ timeToLive: { enabled: attribute !== null, attributeName: attribute ?? "" } });
    }

    /** Whether later changes name their writer. */
    async setRecordWriters(enabled: boolean): Promise<void> {
        await this.#change({ recordWriters: enabled });
    }

    /** The index can be read once the table's items are copied. */
    async createIndex(index: Index): Promise<void> {
        await this.#nodes.call(
            "Tables",
            tables.createIndex,
            { tableName: this.name, index: indexMessage(index) },
            "write",
        );
    }

    /** The index can be searched once `waitIndex` returns. */
    async createVectorIndex(index: VectorIndex): Promise<void> {
        const request = { tableName: this.name, vectorIndex: vectorIndexMessage(index) };
        await this.#nodes.call("Tables", tables.createIndex, request, "write");
    }

    /** Waits until an index or a vector index can be read. */
    async waitIndex(indexName: string, { timeoutMillis = Infinity, signal }: WaitOptions = {}): Promise<void> {
        const request = { tableName: this.name };
        await this.#nodes.repeat(async () => {
            const { table } = await this.#nodes.call("Tables", tables.describeTable, request, "read", { signal });
            const indexes = table ? [...table.indexes, ...table.vectorIndexes] : [];
            const found = indexes.find((known) => known.index?.indexName === indexName);
            if (!found) throw new NotFound(`table ${this.name} has no index ${indexName}`);
            if (found.status === IndexStatus.INDEX_STATUS_ACTIVE) return undefined;
            return new Unavailable(`index ${indexName} of table ${this.name} is still being created`);
        }, timeoutMillis);
    }

    /** Deletes a global index or a vector index. */
    async deleteIndex(indexName: string): Promise<void> {
        await this.#nodes.call("Tables", tables.deleteIndex, { tableName: this.name, indexName }, "write");
    }

    async put(item: Input<T>, options: WriteOptions = {}): Promise<void> {
        const request = { tableName: this.name, item: encode(item), ...expressions(options) };
        await this.#nodes.call("Items", items.putItem, request, "once", this.#routed(request.item, options));
    }

    /** Returns the item as it is then. */
    async update(key: KeyInput<T>, updateExpression: string, options: WriteOptions = {}): Promise<T> {
        const returnValues = ReturnValues.RETURN_VALUES_ALL_NEW;
        const request = {
            tableName: this.name,
            key: encode(key),
            updateExpression,
            returnValues,
            ...expressions(options),
        };
        const routed = this.#routed(request.key, options);
        const { attributes } = await this.#nodes.call("Items", items.updateItem, request, "once", routed);
        return (attributes ? decode(attributes) : {}) as T;
    }

    /** Returns the item that was there. */
    async delete(key: KeyInput<T>, options: WriteOptions = {}): Promise<T | undefined> {
        const returnValues = ReturnValues.RETURN_VALUES_ALL_OLD;
        const request = { tableName: this.name, key: encode(key), returnValues, ...expressions(options) };
        const routed = this.#routed(request.key, options);
        const { attributes } = await this.#nodes.call("Items", items.deleteItem, request, "once", routed);
        return attributes && (decode(attributes) as T);
    }

    #routed(key: Message, { signal, traceparent }: Omit<CallOptions, "item">): CallOptions {
        return { item: [this.name, key], signal, traceparent };
    }

    #reading(options: PageOptions): Partial<ScanRequest> {
        refuseAwsOptions(options);
        const { projection, names, values, filter, index, pageSize, consistent = !index } = options;
        return {
            tableName: this.name,
            ...expressions({ names, values }),
            projectionExpression: projection,
            filterExpression: filter,
            indexName: index,
            limit: pageSize,
            consistentRead: consistent,
        };
    }

    async get(key: KeyInput<T>, options: ReadOptions = {}): Promise<T | undefined> {
        const request = { ...this.#reading(options), key: encode(key) };
        const routed = this.#routed(request.key, options);
        const { item } = await this.#nodes.call("Items", items.getItem, request, "read", routed);
        return item && (decode(item) as T);
    }

    #querying(keyConditionExpression: string, options: QueryOptions): ReadPage {
        const request = { ...this.#reading(options), keyConditionExpression, scanIndexForward: !options.descending };
        const { signal } = options;
        return (exclusiveStartKey) =>
            this.#nodes.call("Items", items.query, { ...request, exclusiveStartKey }, "read", { signal });
    }

    #scanning(options: ScanOptions): ReadPage {
        const [segment, totalSegments] = options.segment ?? [];
        const request = { ...this.#reading(options), segment, totalSegments };
        const { signal } = options;
        return (exclusiveStartKey) =>
            this.#nodes.call("Items", items.scan, { ...request, exclusiveStartKey }, "read", { signal });
    }

    /** All items that match, read page by page. */
    query(keyConditionExpression: string, options: QueryOptions): AsyncGenerator<T> {
        return allItems(options.after && encode(options.after), this.#querying(keyConditionExpression, options));
    }

    /** All items that match, read page by page. */
    scan(options: ScanOptions = {}): AsyncGenerator<T> {
        return allItems(options.after && encode(options.after), this.#scanning(options));
    }

    /** One page of `query`, and a cursor for the next. */
    async queryPage(
        keyConditionExpression: string,
        options: Omit<QueryOptions, "after" | "pageSize"> & PageRequest,
    ): Promise<Page<T>> {
        return onePage(options.cursor, this.#querying(keyConditionExpression, { ...options, pageSize: options.limit }));
    }

    /** One page of `scan`, and a cursor for the next. */
    async scanPage(options: Omit<ScanOptions, "after" | "pageSize"> & PageRequest = {}): Promise<Page<T>> {
        return onePage(options.cursor, this.#scanning({ ...options, pageSize: options.limit }));
    }

    /** The items of a vector index that are nearest to a vector, nearest first. */
    async searchVectors(
        indexName: string,
        vector: readonly number[] | Float32Array | Float64Array,
        options: SearchOptions = {},
    ): Promise<SearchResult<T>[]> {
        refuseAwsOptions(options);
        const { topK = DEFAULT_TOP_K, condition, values, names, projection, signal } = options;
        const request = {
            tableName: this.name,
            indexName,
            searchVector: Array.from(vector),
            topK: unsigned("topK", topK),
            ...expressions({ values, names }),
            searchConditionExpression: condition,
            projectionExpression: projection,
        };
        const { searchResults } = await this.#nodes.call("Items", items.searchVectors, request, "search", { signal });
        return searchResults.map(({ item, score }) => ({ item: (item ? decode(item) : {}) as T, score }));
    }

    /** Writes any number of different items. It is no transaction: Unknown says that some may be written. */
    async batchWrite(
        batch: { put?: Iterable<Input<T>>; delete?: Iterable<KeyInput<T>> },
        { traceparent }: Traced = {},
    ): Promise<void> {
        if (Symbol.iterator in batch) throw new TypeError("give { put: items } or { delete: keys }");
        function* all(tableName: string): Generator<WriteRequest> {
            for (const item of batch.put ?? []) yield { tableName, put: encode(item) };
            for (const key of batch.delete ?? []) yield { tableName, delete: encode(key) };
        }
        let hasWritten = false;
        try {
            for (let requests of chunks(all(this.name), WRITES_MAX)) {
                await this.#nodes.repeat(async () => {
                    const { unprocessed } = await this.#nodes.call(
                        "Items",
                        items.batchWriteItem,
                        { requests },
                        "once",
                        { traceparent },
                    );
                    hasWritten ||= unprocessed.length < requests.length;
                    requests = unprocessed;
                    return requests.length > 0 ? new Unavailable("writes stay unprocessed") : undefined;
                });
            }
        } catch (error) {
            if (!hasWritten || !(error instanceof WatertableError)) throw error;
            throw new Unknown(`only a part of the batch is written: ${error.message}`, error.reason);
        }
    }

    /** The items that exist, of any number of different keys, in no order. */
    async batchGet(keys: Iterable<KeyInput<T>>, options: ReadOptions = {}): Promise<T[]> {
        const found: T[] = [];
        for (const chunk of chunks(keys, READS_MAX)) {
            let requests = [KeysOfTable.create({ ...this.#reading(options), keys: chunk.map(encode) })];
            await this.#nodes.repeat(async () => {
                const { responses, unprocessed } = await this.#nodes.call(
                    "Items",
                    items.batchGetItem,
                    { requests },
                    "read",
                    { signal: options.signal },
                );
                found.push(...responses.flatMap((table) => table.items.map((item) => decode(item) as T)));
                requests = unprocessed;
                return requests.length > 0 ? new Unavailable("keys stay unprocessed") : undefined;
            });
        }
        return found;
    }

    /**
     * Follows the stream from `start`, by default "oldest", or else from a `Changes.position` that was saved.
     * Aborting `signal` ends its loop.
     */
    async changes(
        options: {
            start?: "oldest" | "latest" | Date;
            position?: string;
            resolvedMillis?: number;
            signal?: AbortSignal;
        } = {},
    ): Promise<Changes<T>> {
        if (typeof options !== "object" || options instanceof Date)
            throw new TypeError("give { start } or { position }");
        const { start = "oldest", position, resolvedMillis = 0, signal } = options;
        if (position)
            return closedBy(signal, await Changes.resume<T>(this.#nodes, this.name, position, resolvedMillis));
        const { streamArn } = await this.describe();
        if (!streamArn) throw new Rejected(`table ${this.name} has no stream`);
        return closedBy(signal, await Changes.begin<T>(this.#nodes, streamArn, start, resolvedMillis));
    }

    /**
     * Joins a consumer, and calls the handler with this program's share of its changes.
     *
     * A handler that returns acknowledges its batch. If it throws, the error is logged, and it gets the same changes
     * again after a growing pause. Later changes of that shard wait meanwhile. A gap or a recovery throws `Gap`, unless
     * `skipGaps` is set.
     */
    async process(name: string, handler: Handler<T>, options: ProcessOptions<T> = {}): Promise<void> {
        const delivery = ConsumerDelivery.CONSUMER_DELIVERY_SEQUENTIAL;
        // A transaction has at most 100 actions: one for each change, and the acknowledgement.
        const credit = options.transactions ? 99 : undefined;
        const request = { tableName: this.name, name, delivery, credit, untilIdle: options.untilIdle };
        await new Processor(this.#nodes, new Member(this.#nodes, request, options), handler, options).run();
    }

    /**
     * Joins a consumer, for a program with a loop of its own. `process` is safer: it retries what has failed.
     * Aborting `signal` ends the loop.
     */
    async consume(name: string, options: ConsumerOptions & { signal?: AbortSignal } = {}): Promise<Consumer<T>> {
        const request = { tableName: this.name, name, delivery: ConsumerDelivery.CONSUMER_DELIVERY_PULL };
        return closedBy(options.signal, await Consumer.join<T>(new Member(this.#nodes, request, options)));
    }

    async deleteConsumer(name: string): Promise<void> {
        await this.#nodes.call(
            "Consumers",
            ConsumersDefinition.methods.deleteConsumer,
            { tableName: this.name, name },
            "write",
        );
    }
}
