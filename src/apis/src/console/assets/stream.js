// One stream, live: its records as they arrive, what each changed, its shards and what is left of their retention.

import { call, describeStream, poll } from "./cluster.js";
import {
    announce, badge, button, count, el, facts, link, moment, pageHead, plural, problem,
    shardName, update,
} from "./dom.js";
import { presentMs } from "./find.js";
import { oldestRecords, shardsCard } from "./lineage.js";
import { manageStream, stateOf, VIEW_TYPES } from "./streamswitch.js";
import { followStream } from "./tail.js";
import { brief, compare, keyText, line } from "./value.js";
import { restoreButtons } from "./version.js";

export const KEPT_MAX = 500;
const DRAW_MILLIS = 120;
const EVENT_KINDS = { INSERT: "ok", MODIFY: "warn", REMOVE: "bad" };

/** What a person wants to know of a change, on one line. */
export function summary({ keys, newImage: fresh, oldImage: old }) {
    if (fresh && old) {
        const rows = compare(old, fresh).filter(({ change }) => change !== "same");
        return rows.slice(0, 6).map(({ path, old: before, new: after }) => el("span.change",
            el("span.muted", `${path.split(" ∋ ")[0]} `), before && el("del", brief(before, 30)), before && after && " → ",
            after && el("ins", brief(after, 30))));
    }
    const attributes = Object.entries(fresh ?? old ?? {}).filter(([name]) => !Object.hasOwn(keys, name));
    return attributes.slice(0, 6).map(([name, value]) => el("span.change", el("span.muted", `${name} `), brief(value, 30)));
}

/** Both images, side by side, with what differs marked. */
function images({ newImage: fresh, oldImage: old }, viewType) {
    const show = VIEW_TYPES[viewType].images;
    if (show.length === 0) {
        return el("p.muted", "This stream shows keys only.");
    }
    const cell = (value, change, side) => el("td", { class: value ? `${change} ${side}` : "" }, value ? line(value) : "");
    const isBoth = show.length === 2;
    const rows = compare(old, fresh).map((row) => el("tr", { class: row.change },
        el("th", { scope: "row" }, row.path),
        show.includes("OldImage") && cell(row.old, isBoth ? row.change : "", "old"),
        show.includes("NewImage") && cell(row.new, isBoth ? row.change : "", "new")));
    return el("div.scroll", el("table.images",
        el("thead", el("tr", el("th", "Attribute"), show.includes("OldImage") && el("th", "Old image"),
            show.includes("NewImage") && el("th", "New image"))),
        el("tbody", rows)));
}

/** A record: a line that opens. It is made once, so that what was opened stays open whatever comes. */
export function recordLine({ record, shard }) {
    const { eventName, writer } = record;
    const body = el("div.record-body");
    const onToggle = ({ target }) => {
        if (target.open && body.childElementCount === 0) {
            body.append(facts(
                ["Sequence number", el("span.mono", record.sequenceNumber)],
                ["Event id", el("span.mono", record.eventId)],
                shard.ShardId && ["Shard", el("span.mono", { title: shard.ShardId }, shardName(shard.ShardId))],
                ["Size", `${count(record.sizeBytes)} bytes`],
                writer && ["Writer", writer.name],
                writer?.traceparent && ["Traceparent", el("span.mono", writer.traceparent)],
                record.transaction && ["Transaction", el("span", el("span.mono", record.transaction.id),
                    `, ${plural(record.transaction.changes, "change")}`)]), images(record, shard.viewType),
            restoreButtons(shard.tableName, record));
        }
    };
    return el("details.record", { ontoggle: onToggle },
        el("summary", badge(eventName.toLowerCase(), EVENT_KINDS[eventName]),
            el("span.when", moment(record.committedMs, true)),
            el("strong.record-key", keyText(record.keys)),
            el("span.summary", writer && el("span.change.muted", `by ${writer.name}`), summary(record))), body);
}

/** Makes these the children of an element, and leaves those alone that stay: what is open in them, selected or focused. */
function arrange(parent, children) {
    const wanted = new Set(children);
    [...parent.childNodes].filter((child) => !wanted.has(child)).forEach((child) => child.remove());
    let place = parent.firstChild;
    for (const child of children) {
        if (child === place) {
            place = place.nextSibling;
        } else {
            parent.insertBefore(child, place);
        }
    }
}

/** The newest first. Of changes in one millisecond only those of one shard have an order. */
function byTime({ record: one, shard: { ShardId: place } }, { record: other, shard: { ShardId: otherPlace } }) {
    const isLater = () => BigInt(one.sequenceNumber) > BigInt(other.sequenceNumber);
    return other.createdMs - one.createdMs || place.localeCompare(otherPlace) || (isLater() ? -1 : 1);
}

/** The newest of what is kept and of what has come, whatever their shards; and what is open. Records may come twice. */
function newest(kept, fresh) {
    const all = new Map([...fresh, ...kept].map((entry) => [entry.record.eventId, entry]));
    return [...all.values()].sort(byTime).filter(({ element }, i) => i < KEPT_MAX || element?.open);
}

/** What was found or has arrived, newest first, as far as it is kept. `nothing` makes what is shown in its absence. */
export function createTail(area, { nothing, isNewest, onDraw }) {
    let records = [];
    let waiting = [];
    let [seenMillis, pausedMillis] = [0, Infinity]; // records after the pause wait
    let timer = 0;
    const head = el("div.toolbar");
    const list = el("div.records");
    area.append(head, list);
    const draw = () => {
        timer = 0;
        if (records.length === 0) {
            update(list, nothing());
        } else {
            arrange(list, records.map((entry) => (entry.element ??= recordLine(entry))));
        }
        update(head, records.length > 0 && el("span.muted",
            records.length < KEPT_MAX ? plural(records.length, "record") : isNewest() ? `The newest ${KEPT_MAX} records` : `${KEPT_MAX} records on this page`),
            el("span.grow"), waiting.length > 0 && el("span", `${count(waiting.length)} more wait`));
        onDraw();
    };
    const plan = () => { timer ||= setTimeout(draw, DRAW_MILLIS); };
    const show = (entries) => {
        const waits = ({ record }) => record.createdMs > pausedMillis;
        waiting = newest(waiting, entries.filter(waits));
        records = newest(records, entries.filter((entry) => !waits(entry)));
        seenMillis = Math.max(seenMillis, records[0]?.record.createdMs ?? 0);
        plan();
    };
    return {
        show,
        add(entries) {
            show(entries);
            if (entries.length > 0 && waiting.length === 0) {
                announce(`${plural(entries.length, "record")} arrived`);
            }
        },
        pause(isPaused) {
            pausedMillis = isPaused ? Math.max(seenMillis, presentMs()) : Infinity;
            show(waiting.splice(0));
        },
        clear() {
            [records, waiting] = [[], []];
            plan();
        },
        isFull: () => records.length >= KEPT_MAX,
        oldestMs: () => records.slice(0, KEPT_MAX).at(-1)?.record.createdMs,
    };
}

/** `createExplorer` makes the part that shows the records. */
export function streamPage({ root, signal, query, parts: [arn] }, createExplorer) {
    const table = arn.split(":table/").at(-1).split("/")[0];
    const [head, shards, failed] = [0, 1, 2].map(() => el("div"));
    let explorer = null;
    root.append(head, shards, failed);
    function onStream(stream) {
        const isOn = stream.StreamStatus === "ENABLED";
        const view = VIEW_TYPES[stream.StreamViewType];
        if (!explorer && stream.StreamStatus !== "ENABLING") {
            explorer = createExplorer(stream, query, signal);
            root.append(explorer.element);
        }
        explorer?.describe(stream);
        update(head, pageHead([link(`#/tables/${table}`, table), " stream"], facts(
            ["State", stateOf(stream)],
            ["Records show", el("span", { title: view.text }, view.title)],
            ["Since", moment(stream.CreationRequestDateTime * 1000)]),
        [isOn && link(`#/triggers?new=${encodeURIComponent(table)}`, "Create trigger", { class: "button" }),
            button("Manage stream", () => manageStream(table, () => {}), "", { "data-key": "manage" })]));
    }
    const refresh = poll(signal, 5000, async () => {
        const described = await call("Tables.DescribePartitions", { tableName: table }, signal);
        const { Shards } = await describeStream(arn, signal);
        const oldest = await oldestRecords(arn, shards.querySelector("details[open]") ? Shards : [], signal);
        update(shards, shardsCard(Shards, described, oldest));
    });
    shards.addEventListener("toggle", refresh, true);
    followStream(arn, signal, {
        onStream,
        onRecords: (page, shard) => { update(failed); explorer?.add(page, shard); },
        onError: (error) => update(failed, error.name !== "NoAnswer" && problem(error)),
    });
}
