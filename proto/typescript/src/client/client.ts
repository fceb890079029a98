// The calls that concern no single table.

import { type ListTablesResponse, TablesDefinition } from "../watertable/v1/tables.js";
import { type ClientOptions, Nodes } from "./nodes.js";
import {
    type Index,
    indexMessage,
    keyAttribute,
    streamSpecification,
    type VectorIndex,
    type View,
    vectorIndexMessage,
} from "./records.js";
import { Table } from "./table.js";
import { commit, read, type Transaction } from "./transaction.js";
import type { Attributes, Item } from "./values.js";

const tables = TablesDefinition.methods;

export interface NewTable {
    /** Such as "id:S". */
    key: string;
    sort?: string;
    stream?: View;
    indexes?: Index[];
    partitions?: number;
    retentionMillis?: number;
    /** Whether its changes name their writer. */
    recordWriters?: boolean;
    vectorIndexes?: VectorIndex[];
}

/** A cluster. A call is repeated until its timeout, and a write counts once. */
export class Client {
    readonly #nodes: Nodes;

    /**
     * `addresses`: those of some nodes, as "host:port" or URLs. One is enough: the client learns the others.
     * The default is 127.0.0.1:8000, or in a test the node of `useNode`.
     */
    constructor(
        addresses: string | string[] = process.env.WATERTABLE_TEST_ENDPOINT ?? "127.0.0.1:8000",
        options: ClientOptions = {},
    ) {
        this.#nodes = new Nodes(typeof addresses === "string" ? addresses.split(",") : addresses, options);
    }

    /** Makes no call. `T` is the type of the table's items; nothing checks that at run time. */
    table<T = Item>(name: string): Table<T> {
        return new Table<T>(this.#nodes, name);
    }

    /** Returns when it can be used. */
    async createTable<T = Item>(
        tableName: string,
        { key, sort, stream, indexes, partitions, retentionMillis = 0, recordWriters, vectorIndexes }: NewTable,
    ): Promise<Table<T>> {
        const request = {
            tableName,
            keySchema: { partitionKey: keyAttribute(key), sortKey: sort ? keyAttribute(sort) : undefined },
            stream: stream && streamSpecification(stream),
            indexes: indexes?.map(indexMessage),
            partitions,
            retentionMs: BigInt(retentionMillis),
            recordWriters,
            vectorIndexes: vectorIndexes?.map(vectorIndexMessage),
        };
        await this.#nodes.call("Tables", tables.createTable, request, "write");
        const table = this.table<T>(tableName);
        await table.awaitActive();
        return table;
    }

    async deleteTable(tableName: string): Promise<void> {
        await this.#nodes.call("Tables", tables.deleteTable, { tableName }, "write");
    }

    async listTables(): Promise<string[]> {
        const names: string[] = [];
        let exclusiveStartTableName: string | undefined;
        do {
            const page: ListTablesResponse = await this.#nodes.call(
                "Tables",
                tables.listTables,
                { exclusiveStartTableName },
                "read",
            );
            names.push(...page.tableNames);
            exclusiveStartTableName = page.lastEvaluatedTableName;
        } while (exclusiveStartTableName);
        return names;
    }

    /** Throws Cancelled if a condition fails, or an acknowledgement is refused. */
    commit(transaction: Transaction): Promise<void> {
        return commit(this.#nodes, transaction);
    }

    /** Reads up to 100 items as of one moment, each by its table and its key. */
    transactGet(keys: [string, Attributes][]): Promise<(Item | undefined)[]> {
        return read(this.#nodes, keys);
    }

    /** Loops of `process` first finish their running handlers. */
    close(): void {
        this.#nodes.close();
    }
}
