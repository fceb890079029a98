// What the client takes and returns, and its conversion to messages.

import type { AttributeValue } from "../watertable/v1/items.js";
import { type Record as ChangeMessage, EventName } from "../watertable/v1/streams.js";
import * as tables from "../watertable/v1/tables.js";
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

export function expressions({ condition, values, names }: Expressions): ExpressionMembers {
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

export function streamSpecification(view: View | null): tables.StreamSpecification {
    return { enabled: view !== null, viewType: tables.StreamViewType[`STREAM_VIEW_TYPE_${view ?? "UNSPECIFIED"}`] };
}

export function indexMessage({ name, key, sort, include, local }: Index): tables.Index {
    const some = include?.length ? "INCLUDE" : "KEYS_ONLY";
    return {
        indexName: name,
        kind: local ? tables.IndexKind.INDEX_KIND_LOCAL : tables.IndexKind.INDEX_KIND_GLOBAL,
        partitionKey: [keyAttribute(key)],
        sortKey: sort ? [keyAttribute(sort)] : [],
        projectionType: tables.ProjectionType[`PROJECTION_TYPE_${include ? some : "ALL"}`],
        nonKeyAttributes: include ?? [],
    };
}

export function tableInfo(table: tables.TableDescription = tables.TableDescription.create()): TableInfo {
    const text = (key?: tables.KeyAttribute): string | undefined =>
        key && `${key.name}:${tables.ScalarType[key.type].at(-1)}`;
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
        committed: new Date(Number(record.committedMs || record.createdMs)),
        isExpiry: record.isExpiry,
        transactionId: record.transaction?.id,
        writer: record.writer,
    };
}
