// The client of Watertable.

export type { Changes } from "./changes.js";
export { Client, type NewTable } from "./client.js";
export type { Batch, Consumer } from "./consumer.js";
export {
    Cancelled,
    ConditionFailed,
    Gap,
    NotFound,
    Rejected,
    Unavailable,
    Unknown,
    WatertableError,
} from "./errors.js";
export type { NextOptions } from "./link.js";
export type { ConsumerOptions } from "./member.js";
export type { ClientOptions } from "./nodes.js";
export type { Page, PageRequest } from "./pages.js";
export type { Decision, Handler, ProcessOptions } from "./process.js";
export type {
    Change,
    Distance,
    Expressions,
    Index,
    SearchResult,
    TableInfo,
    Traced,
    VectorIndex,
    VectorIndexInfo,
    View,
    Writer,
} from "./records.js";
export type {
    QueryOptions,
    ReadOptions,
    ScanOptions,
    SearchOptions,
    Table,
    WaitOptions,
    WriteOptions,
} from "./table.js";
export { Transaction } from "./transaction.js";
export { Decimal, type Item, type Value } from "./values.js";
