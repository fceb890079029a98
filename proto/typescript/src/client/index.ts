// The client of Watertable.

export { Client, type NewTable } from "./client.js";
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
export type { ClientOptions } from "./nodes.js";
export type { Batch, Changes, Consumer, ConsumerOptions } from "./readers.js";
export type { Change, Expressions, Index, TableInfo, View } from "./records.js";
export type { QueryOptions, ReadOptions, ScanOptions, Table } from "./table.js";
export { Transaction } from "./transaction.js";
export { Decimal, type Item, type Value } from "./values.js";
