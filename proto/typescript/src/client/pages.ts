// Pages of queries and scans, and their cursors.

import { Item as Message, type ScanResponse } from "../watertable/v1/items.js";
import { Rejected } from "./errors.js";
import { serialize } from "./nodes.js";
import { decode, type Item } from "./values.js";

export interface PageRequest {
    /** The most items to read. */
    limit?: number;
    /** That of the page before. */
    cursor?: string | null;
}

/** With a filter, it may have fewer items than its limit, or none, although more pages follow. */
export interface Page<T = Item> {
    items: T[];
    /** Continues after this page; undefined: this is the last. It is safe in a URL. It encodes a key, and does not hide it. */
    cursor: string | undefined;
}

export type ReadPage = (start: Message | undefined) => Promise<ScanResponse>;

export async function* allItems<T>(after: Message | undefined, read: ReadPage): AsyncGenerator<T> {
    let start = after;
    do {
        const page = await read(start);
        yield* page.items.map((item) => decode(item) as T);
        start = page.lastEvaluatedKey;
    } while (start);
}

export async function onePage<T>(cursor: string | null | undefined, read: ReadPage): Promise<Page<T>> {
    const { items, lastEvaluatedKey } = await read(cursor ? keyOfCursor(cursor) : undefined);
    return {
        items: items.map((item) => decode(item) as T),
        cursor: lastEvaluatedKey && serialize(Message, lastEvaluatedKey).toString("base64url"),
    };
}

function keyOfCursor(cursor: string): Message {
    try {
        const key = Message.decode(Buffer.from(cursor, "base64url"));
        if (Object.keys(key.attributes).length > 0) return key;
    } catch {
        // The error below says it better.
    }
    throw new Rejected("the cursor is not valid: pass that of the previous page unchanged", "ValidationException");
}
