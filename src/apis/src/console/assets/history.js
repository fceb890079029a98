// The history of one item, change by change, from the streams of its table.
//
// A shard can only be searched forwards. So it is searched in spans of time that reach further and further back, until there
// is enough to look at.

import { call, describeStream, listStreams, nodeMillis, poll } from "./cluster.js";
import { button, el, problem, update } from "./dom.js";
import { keyMessage } from "./find.js";
import { recordLine } from "./stream.js";
import { recordFrom } from "./tail.js";

const EVERY_MILLIS = 1500;
const SHOWN = 30;
const KEPT_MAX = 5000;
/** A change may become readable this long after its time. */
const LATE_MILLIS = 10_000;

/** Yields the changes of an item within a time, page by page. */
async function* search(stream, key, sinceMs, beforeMs, signal) {
    const shard = { viewType: stream.StreamViewType, tableName: stream.TableName };
    let after;
    do {
        const page = await call("Streams.ListItemChanges", {
            streamArn: stream.StreamArn, key: keyMessage(key), sinceMs, beforeMs, exclusiveStartSequenceNumber: after,
        }, signal);
        yield page.records.map((record) => ({ record: recordFrom(record), shard }));
        after = page.lastEvaluatedSequenceNumber;
    } while (after);
}

const newestFirst = ({ record: one }, { record: other }) =>
    other.createdMs - one.createdMs || (one.sequenceNumber < other.sequenceNumber ? 1 : -1);

/** The history of the item with this key. It is kept up to date until the signal. */
export function historyOf(table, key, signal) {
    const [list, foot] = [el("div.records"), el("div.toolbar", el("span.muted", "Searching…"))];
    let entries = [];
    let wanted = SHOWN;
    let streams = [];
    let [oldestMs, newestMs] = [undefined, undefined]; // what lies between has been searched
    const isComplete = () => streams.every((stream) => stream.CreationRequestDateTime * 1000 - LATE_MILLIS >= oldestMs);
    const draw = () => {
        // Lines that stay are not touched, so what is open in them stays open.
        const lines = entries.slice(0, wanted).map((entry) => (entry.element ??= recordLine(entry)));
        lines.forEach((line, i) => list.children[i] === line || list.insertBefore(line, list.children[i] ?? null));
        [...list.children].slice(lines.length).forEach((line) => line.open || line.remove());
        const end = streams.length === 0 ? "Turn on the table's stream to record the changes of its items."
            : `No ${entries.length > 0 ? "earlier " : ""}changes are recorded. A stream keeps them for its retention, by default 24 hours.`;
        update(foot, entries.length > wanted ? button("Earlier changes", () => { wanted += SHOWN; draw(); again(); }, "small")
            : el("span.muted", entries.length === KEPT_MAX ? "No more are shown here." : isComplete() ? end : "Searching…"));
    };
    const add = async (sinceMs, beforeMs) => {
        for (const stream of streams) {
            for await (const found of search(stream, key, Math.max(0, sinceMs), beforeMs, signal)) {
                const all = new Map([...found, ...entries].map((entry) => [entry.record.eventId, entry]));
                entries = [...all.values()].sort(newestFirst).slice(0, KEPT_MAX);
            }
        }
    };
    const again = poll(signal, EVERY_MILLIS, async () => {
        // A deleted table of the same name may have left streams.
        streams = await Promise.all((await listStreams(signal, table.name))
            .filter(({ StreamLabel }) => Date.parse(`${StreamLabel}Z`) >= Math.floor(table.createdMs))
            .map(({ StreamArn }) => streams.find((known) => known.StreamArn === StreamArn) ?? describeStream(StreamArn, signal)));
        const nowMs = nodeMillis();
        oldestMs ??= nowMs - LATE_MILLIS;
        await add((newestMs ?? nowMs) - LATE_MILLIS);
        newestMs = nowMs;
        for (draw(); entries.length <= wanted && !isComplete(); draw()) {
            const sinceMs = oldestMs - 2 * (nowMs - oldestMs);
            await add(sinceMs, oldestMs);
            oldestMs = sinceMs;
        }
    }, (error) => update(foot, problem(error)));
    return el("section.history", { "aria-label": "History" }, el("h3", "History"), list, foot);
}
