// The calls to one table.

import { ConsumersDefinition } from "../watertable/v1/consumers.js";
import {
    ItemsDefinition,
    KeysOfTable,
    type Item as Message,
    ReturnValues,
    type ScanRequest,
    type ScanResponse,
    type WriteRequest,
} from "../watertable/v1/items.js";
import { TablesDefinition, type UpdateTableRequest } from "../watertable/v1/tables.js";
import { Rejected, Unavailable, Unknown, WatertableError } from "./errors.js";
import type { Nodes } from "./nodes.js";
import { Changes, Consumer, type ConsumerOptions } from "./readers.js";
import {
    type Expressions,
    expressions,
    type Index,
    indexMessage,
    streamSpecification,
    type TableInfo,
    tableInfo,
    type View,
} from "./records.js";
import { decode, encode, type Item } from "./values.js";

const [items, tables] = [ItemsDefinition.methods, TablesDefinition.methods];
const [WRITES_MAX, READS_MAX] = [25, 100];

export interface ReadOptions {
    projection?: string;
    names?: Record<string, string>;
    /** By default true, except for an index. */
    consistent?: boolean;
}

interface PageOptions extends ReadOptions {
    values?: Item;
    filter?: string;
    index?: string;
    /** The key of an item after which to begin. */
    after?: Item;
    pageSize?: number;
}

export interface QueryOptions extends PageOptions {
    descending?: boolean;
}

export interface ScanOptions extends PageOptions {
    /** Its number from 0, and how many there are. */
    segment?: [number, number];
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

async function* pages(
    after: Item | undefined,
    read: (start: Message | undefined) => Promise<ScanResponse>,
): AsyncGenerator<Item> {
    let start = after && encode(after);
    do {
        const page = await read(start);
        yield* page.items.map(decode);
        start = page.lastEvaluatedKey;
    } while (start);
}

export class Table {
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

    /** The index can be read once the table's items are copied. */
    async createIndex(index: Index): Promise<void> {
        await this.#nodes.call(
            "Tables",
            tables.createIndex,
            { tableName: this.name, index: indexMessage(index) },
            "write",
        );
    }

    async deleteIndex(indexName: string): Promise<void> {
        await this.#nodes.call("Tables", tables.deleteIndex, { tableName: this.name, indexName }, "write");
    }

    async put(item: Item, options: Expressions = {}): Promise<void> {
        const request = { tableName: this.name, item: encode(item), ...expressions(options) };
        await this.#nodes.call("Items", items.putItem, request, "once", [this.name, request.item]);
    }

    /** Returns the item as it is then. */
    async update(key: Item, updateExpression: string, options: Expressions = {}): Promise<Item> {
        const returnValues = ReturnValues.RETURN_VALUES_ALL_NEW;
        const request = {
            tableName: this.name,
            key: encode(key),
            updateExpression,
            returnValues,
            ...expressions(options),
        };
        const { attributes } = await this.#nodes.call("Items", items.updateItem, request, "once", [
            this.name,
            request.key,
        ]);
        return attributes ? decode(attributes) : {};
    }

    /** Returns the item that was there. */
    async delete(key: Item, options: Expressions = {}): Promise<Item | undefined> {
        const returnValues = ReturnValues.RETURN_VALUES_ALL_OLD;
        const request = { tableName: this.name, key: encode(key), returnValues, ...expressions(options) };
        const { attributes } = await this.#nodes.call("Items", items.deleteItem, request, "once", [
            this.name,
            request.key,
        ]);
        return attributes && decode(attributes);
    }

    #reading({
        projection,
        names,
        values,
        filter,
        index,
        pageSize,
        consistent = !index,
    }: PageOptions): Partial<ScanRequest> {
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

    async get(key: Item, options: ReadOptions = {}): Promise<Item | undefined> {
        const request = { ...this.#reading(options), key: encode(key) };
        const { item } = await this.#nodes.call("Items", items.getItem, request, "read", [this.name, request.key]);
        return item && decode(item);
    }

    /** All items that match, read page by page. */
    query(keyConditionExpression: string, options: QueryOptions): AsyncGenerator<Item> {
        const request = { ...this.#reading(options), keyConditionExpression, scanIndexForward: !options.descending };
        return pages(options.after, (exclusiveStartKey) =>
            this.#nodes.call("Items", items.query, { ...request, exclusiveStartKey }, "read"),
        );
    }

    /** All items that match, read page by page. */
    scan(options: ScanOptions = {}): AsyncGenerator<Item> {
        const request = {
            ...this.#reading(options),
            segment: options.segment?.[0],
            totalSegments: options.segment?.[1],
        };
        return pages(options.after, (exclusiveStartKey) =>
            this.#nodes.call("Items", items.scan, { ...request, exclusiveStartKey }, "read"),
        );
    }

    /** Writes any number of different items. It is no transaction: Unknown says that some may be written. */
    async batchWrite(batch: { put?: Iterable<Item>; delete?: Iterable<Item> }): Promise<void> {
        function* all(tableName: string): Generator<WriteRequest> {
            for (const item of batch.put ?? []) yield { tableName, put: encode(item) };
            for (const key of batch.delete ?? []) yield { tableName, delete: encode(key) };
        }
        let hasWritten = false;
        try {
            for (let requests of chunks(all(this.name), WRITES_MAX)) {
                await this.#nodes.repeat(async () => {
                    const { unprocessed } = await this.#nodes.call("Items", items.batchWriteItem, { requests }, "once");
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
    async batchGet(keys: Iterable<Item>, options: ReadOptions = {}): Promise<Item[]> {
        const found: Item[] = [];
        for (const chunk of chunks(keys, READS_MAX)) {
            let requests = [KeysOfTable.create({ ...this.#reading(options), keys: chunk.map(encode) })];
            await this.#nodes.repeat(async () => {
                const { responses, unprocessed } = await this.#nodes.call(
                    "Items",
                    items.batchGetItem,
                    { requests },
                    "read",
                );
                found.push(...responses.flatMap((table) => table.items.map(decode)));
                requests = unprocessed;
                return requests.length > 0 ? new Unavailable("keys stay unprocessed") : undefined;
            });
        }
        return found;
    }

    /** Follows the stream from `start`, by default "oldest", or else from a `Changes.position` that was saved. */
    async changes(
        options: { start?: "oldest" | "latest" | Date; position?: string; resolvedMillis?: number } = {},
    ): Promise<Changes> {
        if (typeof options !== "object" || options instanceof Date)
            throw new TypeError("give { start } or { position }");
        const { start = "oldest", position, resolvedMillis = 0 } = options;
        if (position) return Changes.resume(this.#nodes, this.name, position, resolvedMillis);
        const { streamArn } = await this.describe();
        if (!streamArn) throw new Rejected(`table ${this.name} has no stream`);
        return Changes.begin(this.#nodes, streamArn, start, resolvedMillis);
    }

    /** Joins a consumer. */
    consume(name: string, options: ConsumerOptions = {}): Promise<Consumer> {
        return Consumer.join(this.#nodes, this.name, name, options);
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
