// Recognizes a handler of `process` that has returned before its work is done. Its batch must not be acknowledged.

import type { Batch } from "./consumer.js";

function hasMethod(value: unknown, name: string): boolean {
    return typeof value === "object" && value !== null && typeof Reflect.get(value, name) === "function";
}

/** What shows that a handler which has returned `result` has not done its work, if anything does. */
export function whyUnfinished(result: unknown): string | undefined {
    const isIterable =
        typeof result === "object" && result !== null && (Symbol.iterator in result || Symbol.asyncIterator in result);
    if (isIterable && hasMethod(result, "next") && Symbol.toStringTag in result)
        return "a handler must not return a generator or an iterator, whose work would never be done";
    if (Array.isArray(result) && result.some((part) => hasMethod(part, "then")))
        return "a handler must wait for its promises, for example with Promise.all, and not return a list of them";
    return undefined;
}

/** Returns a function which tells whether the batch has items of a snapshot that nothing has looked at since this call. */
export function watchCopied<T>(batch: Batch<T>): () => boolean {
    const items = batch.copied;
    let isUnread = items.length > 0;
    const get = (): T[] => {
        isUnread = false;
        return items;
    };
    if (isUnread) Object.defineProperty(batch, "copied", { get, enumerable: true, configurable: true });
    return () => isUnread;
}
