// Searches a stream at the nodes, and shows how far that has come.

import { call, nodeMillis, state } from "./cluster.js";
import { input } from "./dialog.js";
import { button, el, plural, problem, update } from "./dom.js";
import { typed } from "./value.js";

/**
 * @typedef {Record<string, Record<string, unknown>>} Item In DynamoDB's JSON.
 * @typedef {{fromMs: number, toMs?: number, key?: object, filters?: string[], text?: string,
 *     byLogTime?: boolean}} Selection
 * @typedef {{atMs: number, inserts: number, modifies: number, removes: number}} Counts
 * @typedef {{streamArn: string, selection: Selection, limit?: number, intervalMs?: number, pageToken?: string}} Search
 * @typedef {{records: {shardId: string, record: object}[], counts: Counts[], nextPageToken?: string, scanned: number,
 *     progress: number, completeFromMs: number}} Page
 */

/**
 * The node's time now.
 * @returns {number}
 */
export const presentMs = () => nodeMillis() + Date.now() - (state.samples.at(-1)?.at ?? Date.now());

/**
 * A key as gRPC's messages have it.
 * @param {Item} key
 */
export function keyMessage(key) {
    const entries = Object.entries(key).map(([name, value]) => [
        name,
        { [typed(value)[0].toLowerCase()]: typed(value)[1] },
    ]);
    return { attributes: Object.fromEntries(entries) };
}

/**
 * An input for a local time, whose value is milliseconds since 1970.
 * @param {string} id
 */
export function timeInput(id, properties = {}) {
    /** @type {HTMLInputElement} */
    const element = input(id, { type: "datetime-local", step: "0.001", max: "9999-12-31T00:00", ...properties });
    /** @type {{text: string, ms?: number}} */
    let shown = { text: "" };
    return {
        element,
        /** @param {number | undefined} ms */
        set(ms) {
            element.value = ms
                ? new Date(ms - new Date(ms).getTimezoneOffset() * 60_000).toISOString().slice(0, -1)
                : "";
            shown = { text: element.value, ms };
        },
        // An hour comes twice when summer time ends, so the text of a time that was set is not read back.
        get: () => (element.value === shown.text ? shown.ms : new Date(element.value).getTime() || undefined),
    };
}

/**
 * Searches, the newest records first, until the end or the search's limit. `status` shows the progress, and why it has paused.
 * Returns the last page, or nothing after the signal or if the search is invalid.
 * @param {Search} search
 * @param {Element} status
 * @param {AbortSignal} signal
 * @param {(page: Page) => void} onPage
 * @returns {Promise<Page | undefined>}
 */
export async function runSearch(search, status, signal, onPage) {
    let { limit, pageToken } = search;
    // The console shows each record with its own time, so that time selects, also where a clock has made it wrong.
    const selection = { ...search.selection, byLogTime: true };
    let [scanned, isStopped] = [0, false];
    const stop = () => {
        isStopped = true;
    };
    /** @param {Element} why */
    const pause = (why) => new Promise((resume) => status.replaceChildren(why, button("Continue", resume, "small")));
    status.replaceChildren();
    while (!signal.aborted) {
        /** @type {Page | Error} */
        const page = await call(
            "Streams.SearchRecords",
            { ...search, selection, newestFirst: true, limit, pageToken },
            signal,
        ).catch((error) => error);
        if (signal.aborted) {
            break;
        }
        if (page instanceof Error && page.name === "ValidationException") {
            // A chart stands beside a list with the same mistake, which names it.
            status.replaceChildren(search.intervalMs ? "Nothing was counted." : problem(page));
            break;
        }
        if (page instanceof Error) {
            await pause(problem(page));
            status.replaceChildren();
            continue;
        }
        onPage(page);
        [pageToken, scanned] = [page.nextPageToken, scanned + page.scanned];
        limit &&= limit - page.records.length;
        if (!pageToken || limit === 0) {
            status.replaceChildren();
            return page;
        }
        if (isStopped) {
            await pause(
                el("span.caution", `Stopped after ${plural(scanned, "record")}. Older ones were not searched.`),
            );
            isStopped = false;
        }
        const bar = el("progress", { value: page.progress, "aria-label": "Searched" });
        update(
            status,
            bar,
            el("span.muted", `${plural(scanned, "record")} searched`),
            button("Stop", stop, "small", { "data-key": "stop" }),
        );
    }
}
