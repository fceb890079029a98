// The records of a stream: those that a search finds, and those that come while the range has no end.

import { Chart } from "./chart.js";
import { poll } from "./cluster.js";
import { button, el, moment, problem, update } from "./dom.js";
import { presentMs, runSearch } from "./find.js";
import { selectionForm } from "./selection.js";
import { createTail, KEPT_MAX } from "./stream.js";
import { recordFrom } from "./tail.js";
import { openUndo } from "./undo.js";

/**
 * @typedef {import("./find.js").Selection} Selection
 * @typedef {{StreamArn: string, TableName: string, StreamViewType: string, StreamStatus: string,
 *     CreationRequestDateTime: number, KeySchema: {AttributeName: string}[]}} Stream
 */

const EVERY_MILLIS = 1000;

/** A search that is begun anew whenever the selection changes, and that then keeps up with the records that come. */
class LiveSearch {
    #running = new AbortController();
    /** The time of the oldest record that has come since the last search. */
    newsMs = Infinity;

    /** @param {AbortSignal} signal */
    restart(signal) {
        this.#running.abort();
        [this.#running, this.newsMs] = [new AbortController(), Infinity];
        return AbortSignal.any([signal, this.#running.signal]);
    }

    /**
     * @param {AbortSignal} signal
     * @param {(sinceMs: number) => Promise<unknown>} search
     */
    keepUp(signal, search) {
        poll(signal, EVERY_MILLIS, async () => {
            const sinceMs = this.newsMs;
            this.newsMs = Infinity;
            await (sinceMs < Infinity && search(sinceMs));
        });
    }
}

/**
 * @param {Stream} stream
 * @param {URLSearchParams} query
 * @param {AbortSignal} signal
 */
export function createExplorer(stream, query, signal) {
    const { StreamArn: streamArn, StreamViewType: viewType, TableName: tableName } = stream;
    const [status, actions, foot, area] = [el("div.toolbar.progress"), el("div.toolbar"), el("div.toolbar"), el("div")];
    const [listing, counting] = [new LiveSearch(), new LiveSearch()];
    const form = selectionForm(query, stream.KeySchema[0].AttributeName, () => list(), refresh);
    const chart = new Chart(pick);
    const tail = createTail(area, { nothing, isNewest: () => last && isLive(), onDraw: drawFoot });
    /** @type {Selection | undefined} Absent while the form cannot be read. */
    let selection;
    /** @type {import("./find.js").Page | undefined} The last page, once the list is complete. */
    let last;
    /** @type {Partial<Selection>} */
    let zoom = form.range().toMs ? form.range() : {};
    let [isOn, isFiltered] = [true, false];

    const isLive = () => selection !== undefined && selection.toMs === undefined;
    /** @type {(text: string, run: () => unknown, kind?: string) => Element} */
    const action = (text, run, kind = "") => button(text, run, `small ${kind}`, { "data-key": text });

    function nothing() {
        const [title, text] =
            isFiltered || !isLive()
                ? [
                      "No record matches",
                      `All that the stream has in this range was searched.${isOn ? "" : " It is off, and lacks later changes."}`,
                  ]
                : isOn
                  ? [
                        "Waiting for changes",
                        "Change an item of the table, here or by any program, and its record appears.",
                    ]
                  : ["The stream is off", "Its records stay readable until their retention ends."];
        const earlier = form.spanStartMs() > 0 && action("Show earlier records", form.showAll);
        return last
            ? el("div.empty", { "data-key": title }, el("h2", title), el("p", text), earlier)
            : el("p.muted", "Nothing found so far.");
    }

    function drawFoot() {
        const older = () => (isLive() ? pick({ ...form.range(), toMs: tail.oldestMs() }) : list(last?.nextPageToken));
        const hasOlder = last?.nextPageToken || (isLive() && tail.isFull());
        const lacks = last && selection && last.completeFromMs > selection.fromMs;
        const note =
            lacks && el("span.hint", "The stream has all changes only since ", moment(last?.completeFromMs), ".");
        update(foot, hasOlder ? action("Older records", older) : note);
    }

    function drawActions() {
        const { fromMs, toMs } = form.range();
        chart.mark(fromMs || toMs ? { fromMs: fromMs ?? 0, toMs: toMs ?? Infinity } : undefined);
        const undo = () => openUndo(streamArn, tableName, { ...form.criteria(), ...form.range() }, pick);
        /** @param {Partial<Selection>} range */
        const zoomTo = (range) => {
            zoom = range;
            form.setRange(range);
            refresh(false);
        };
        update(
            actions,
            fromMs && isOn && action("Undo these changes…", undo, "primary"),
            fromMs && action("Zoom in", () => zoomTo(form.range())),
            (fromMs || toMs) && action("Clear the range", () => zoomTo({})),
        );
    }

    /** @param {Partial<Selection>} range */
    function pick(range) {
        form.setRange(range);
        list();
    }

    /** @param {import("./find.js").Page} page */
    const entriesOf = (page) =>
        page.records.map(({ record, shardId }) => ({
            record: recordFrom(record),
            shard: { ShardId: shardId, viewType, tableName },
        }));

    /** @param {string} [pageToken] */
    async function list(pageToken) {
        const until = listing.restart(signal);
        last = undefined;
        tail.clear();
        drawActions();
        try {
            const [criteria, { fromMs, toMs }] = [form.criteria(), form.range()];
            isFiltered = Object.keys(criteria).length > 0;
            selection = (pageToken && selection) || {
                ...criteria,
                fromMs: fromMs ?? (toMs ? 0 : form.spanStartMs()),
                toMs,
            };
        } catch (error) {
            selection = undefined;
            return status.replaceChildren(problem(error));
        }
        const search = { streamArn, selection, limit: KEPT_MAX };
        const page = await runSearch({ ...search, pageToken }, status, until, (page) => tail.show(entriesOf(page)));
        last = page ?? last;
        if (page && isLive() && isFiltered) {
            listing.keepUp(until, (sinceMs) => {
                const news = { ...search.selection, fromMs: Math.max(sinceMs, search.selection.fromMs) };
                return runSearch({ ...search, selection: news }, status, until, (page) => tail.add(entriesOf(page)));
            });
        }
    }

    async function count() {
        const until = counting.restart(signal);
        if (!selection) {
            return;
        }
        const asked = { ...selection, toMs: zoom.toMs };
        let fromMs = zoom.fromMs ?? Math.max(form.spanStartMs(), Math.floor(stream.CreationRequestDateTime * 1000));
        if (!zoom.fromMs && form.spanStartMs() === 0) {
            const probe = { streamArn, selection: { fromMs: 0, toMs: 0 } };
            fromMs = Math.max(fromMs, (await runSearch(probe, chart.status, until, () => {}))?.completeFromMs ?? 0);
        }
        await (until.aborted || chart.load(streamArn, { ...asked, fromMs: Math.min(fromMs, presentMs()) }, until));
        if (zoom.toMs === undefined) {
            counting.keepUp(until, async (sinceMs) => (chart.isOutgrown ? count() : chart.extend(sinceMs, until)));
        }
    }

    /** @param {boolean} isNewSpan */
    function refresh(isNewSpan) {
        if (!signal.aborted) {
            zoom = isNewSpan ? {} : zoom;
            list();
            count();
        }
    }

    const pauses = el("input", { type: "checkbox", id: "paused", onchange: () => tail.pause(pauses.checked) });
    const clear = button("Clear view", () => tail.clear(), "small quiet", { title: "The stream keeps its records" });
    const tools = el("div.toolbar", form.tools, el("label.check", pauses, " Pause"), el("span.grow"), clear);
    refresh(false);
    return {
        element: el("section.card", tools, chart.element, form.fields, actions, status, area, foot),
        /** @param {Stream} described */
        describe({ StreamStatus }) {
            isOn = StreamStatus === "ENABLED";
            tail.show([]);
        },
        /**
         * Takes records that have just come.
         * @param {{committedMs: number}[]} records
         * @param {object} shard
         */
        add(records, shard) {
            for (const search of [listing, counting]) {
                search.newsMs = Math.min(search.newsMs, ...records.map(({ committedMs }) => committedMs));
            }
            if (isLive() && !isFiltered) {
                const wanted = records.filter(({ committedMs }) => committedMs >= (selection?.fromMs ?? 0));
                tail.add(wanted.map((record) => ({ record, shard: { ...shard, tableName } })));
            }
        },
    };
}
