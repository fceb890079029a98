// What the client takes and returns, and its conversion to messages.

import type { AttributeValue } from "../watertable/v1/items.js";
import { type Record as ChangeMessage, EventName } from "../watertable/v1/streams.js";
import * as tables from "../watertable/v1/tables.js";
import { Rejected } from "./errors.js";
import { type Attributes, decode, encode, type Item, type Key } from "./values.js";

export type View = "KEYS_ONLY" | "NEW_IMAGE" | "OLD_IMAGE" | "NEW_AND_OLD_IMAGES";

/** Expressions are DynamoDB's, with `values` for ":name" and `names` for "#name". */
export interface Expressions {
    condition?: string;
    values?: Attributes;
    names?: Record<string, string>;
}

export interface Traced {
    /**
     * The W3C traceparent of a write. A table that records writers keeps it in `Change.writer`. An invalid one is
     * ignored, as the standard asks.
     */
    traceparent?: string;
}

export interface Index {
    name: string;
    /** Such as "city:S". */
    key: string;
    sort?: string;
    /** What it has besides keys; by default all. */
    include?: string[];
    local?: boolean;
}

export type Distance = "COSINE" | "EUCLIDEAN" | "DOT_PRODUCT";

/** Finds the items whose `attribute`, a list of `dimensions` numbers, is nearest to a given vector. */
export interface VectorIndex {
    name: string;
    attribute: string;
    /** 1 to 4,096. */
    dimensions: number;
    /** By default "COSINE". */
    distance?: Distance;
    /** A partition key, such as "tenant:S". Each search must then name one value of it, and finds only items with that. */
    key?: string;
    /** The attributes on which a search may have other conditions, such as "year:N". */
    filters?: string[];
    /** What a search can return besides the attributes above and the table's key; by default all. */
    include?: string[];
}

export interface VectorIndexInfo {
    index: VectorIndex;
    /** "CREATING", or "ACTIVE" once it can be searched. */
    status: string;
}

export interface SearchResult<T = Item> {
    item: T;
    /** By the index's distance function. Lower is nearer, except with "DOT_PRODUCT". */
    score: number;
}

export interface TableInfo {
    name: string;
    status: string;
    key: string;
    sort?: string;
    /** The view type, while the stream is on. */
    stream?: string;
    streamArn?: string;
    timeToLive?: string;
    indexes: string[];
    partitions: number;
    /** Whether its changes name their writer. */
    recordWriters?: boolean;
    /** In the order of their creation. They are not in `indexes`. `describe` always sets this. */
    vectorIndexes?: VectorIndexInfo[];
}

/** Who made a change. */
export interface Writer {
    /** The name of the access key, or its id if it has no name. Other writers are in parentheses, such as "(expiry)". */
    name: string;
    /** The W3C traceparent of the request, if it had a valid one. */
    traceparent?: string;
}

export interface Change<T = Item> {
    event: "INSERT" | "MODIFY" | "REMOVE";
    key: Key<T>;
    new?: T;
    old?: T;
    /** The same each time that the change is read. */
    id: string;
    sequenceNumber: string;
    time: Date;
    /** When it counts: the same for all changes of a transaction. Resolved times refer to this. */
    committed: Date;
    isExpiry: boolean;
    transactionId?: string;
    /** Absent unless the table recorded writers at the time. */
    writer?: Writer;
}

interface ExpressionMembers {
    conditionExpression?: string;
    expressionAttributeValues?: Record<string, AttributeValue>;
    expressionAttributeNames?: Record<string, string>;
}

/** Plain JavaScript gets no warning of an unknown option, and a write without its condition would overwrite the item. */
export function refuseAwsOptions(options: object): void {
    for (const [name, value] of Object.entries(options)) {
        // Options whose absence changes no result stay allowed, because programs that pass them work.
        const changesResult = /expression|^indexName$|^exclusiveStartKey$/i.test(name) && value !== undefined;
        const reversesOrder = /^scanIndexForward$/i.test(name) && value === false;
        if (changesResult || reversesOrder) {
            const known = "condition, filter, projection, index, after, descending, names or values";
            throw new TypeError(`${name} is no option here: use ${known}`);
        }
    }
}

export function expressions(options: Expressions): ExpressionMembers {
    refuseAwsOptions(options);
    const { condition, values, names } = options;
    return {
        conditionExpression: condition,
        expressionAttributeValues: values && encode(values).attributes,
        expressionAttributeNames: names,
    };
}

export function keyAttribute(text: string): tables.KeyAttribute {
    const [, name, type] = /^(.+):([SNB])$/s.exec(text) ?? [];
    if (!name) throw new TypeError(`a key is NAME:S, NAME:N or NAME:B, not ${text}`);
    return { name, type: tables.ScalarType[`SCALAR_TYPE_${type as "S" | "N" | "B"}`] };
}

function keyText(key: tables.KeyAttribute): string {
    return `${key.name}:${tables.ScalarType[key.type].at(-1)}`;
}

function projectionType(include: string[] | undefined): tables.ProjectionType {
    const some = include?.length ? "INCLUDE" : "KEYS_ONLY";
    return tables.ProjectionType[`PROJECTION_TYPE_${include ? some : "ALL"}`];
}

/** A number for a field of 32 bits. The node checks its actual limits. */
export function unsigned(name: string, number: number): number {
    if (!Number.isInteger(number) || number < 0 || number >= 2 ** 32) {
        throw new Rejected(`${name} is out of range, or no integer: ${number}`, "ValidationException");
    }
    return number;
}

export function streamSpecification(view: View | null): tables.StreamSpecification {
    return { enabled: view !== null, viewType: tables.StreamViewType[`STREAM_VIEW_TYPE_${view ?? "UNSPECIFIED"}`] };
}

export function indexMessage({ name, key, sort, include, local }: Index): tables.Index {
    return {
        indexName: name,
        kind: local ? tables.IndexKind.INDEX_KIND_LOCAL : tables.IndexKind.INDEX_KIND_GLOBAL,
        partitionKey: [keyAttribute(key)],
        sortKey: sort ? [keyAttribute(sort)] : [],
        projectionType: projectionType(include),
        nonKeyAttributes: include ?? [],
    };
}

export function vectorIndexMessage(index: VectorIndex): tables.VectorIndex {
    const distanceFunction = tables.DistanceFunction[`DISTANCE_FUNCTION_${index.distance ?? "COSINE"}`];
    // The node would take a misspelled one for the default.
    if (!distanceFunction) {
        const message = `a distance is COSINE, EUCLIDEAN or DOT_PRODUCT, not ${index.distance}`;
        throw new Rejected(message, "ValidationException");
    }
    return {
        indexName: index.name,
        vectorAttribute: index.attribute,
        dimensions: unsigned("dimensions", index.dimensions),
        distanceFunction,
        partitionKey: index.key ? keyAttribute(index.key) : undefined,
        filters: index.filters?.map(keyAttribute) ?? [],
        projectionType: projectionType(index.include),
        nonKeyAttributes: index.include ?? [],
    };
}

function vectorIndexInfo(described: tables.VectorIndexDescription): VectorIndexInfo {
    const index = described.index ?? tables.VectorIndex.create();
    const includesAll = index.projectionType === tables.ProjectionType.PROJECTION_TYPE_ALL;
    return {
        index: {
            name: index.indexName,
            attribute: index.vectorAttribute,
            dimensions: index.dimensions,
            distance: tables.DistanceFunction[index.distanceFunction].replace("DISTANCE_FUNCTION_", "") as Distance,
            key: index.partitionKey && keyText(index.partitionKey),
            filters: index.filters.map(keyText),
            include: includesAll ? undefined : index.nonKeyAttributes,
        },
        status: tables.IndexStatus[described.status].replace("INDEX_STATUS_", ""),
    };
}

export function tableInfo(table: tables.TableDescription = tables.TableDescription.create()): TableInfo {
    const text = (key?: tables.KeyAttribute): string | undefined => key && keyText(key);
    return {
        name: table.tableName,
        status: tables.TableStatus[table.status].replace("TABLE_STATUS_", ""),
        key: text(table.keySchema?.partitionKey) ?? "",
        sort: text(table.keySchema?.sortKey),
        stream: table.stream?.enabled
            ? tables.StreamViewType[table.stream.viewType].replace("STREAM_VIEW_TYPE_", "")
            : undefined,
        streamArn: table.latestStreamArn,
        timeToLive: table.timeToLive?.enabled ? table.timeToLive.attributeName : undefined,
        indexes: table.indexes.map((it) => it.index?.indexName ?? ""),
        partitions: table.partitions.length,
        recordWriters: table.recordWriters,
        vectorIndexes: table.vectorIndexes.map(vectorIndexInfo),
    };
}

export function changeOf<T>(record: ChangeMessage): Change<T> {
    return {
        event: EventName[record.eventName].replace("EVENT_NAME_", "") as Change["event"],
        key: (record.keys ? decode(record.keys) : {}) as Key<T>,
        new: record.newImage && (decode(record.newImage) as T),
        old: record.oldImage && (decode(record.oldImage) as T),
        id: record.eventId,
        sequenceNumber: record.sequenceNumber,
        time: new Date(Number(record.createdMs)),
        committed: new Date(Number(record.committedMs)),
        isExpiry: record.isExpiry,
        transactionId: record.transaction?.id,
        writer: record.writer,
    };
}
