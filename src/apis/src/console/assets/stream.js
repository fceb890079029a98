// One stream, live: its records as they arrive, what each changed, its shards and what is left of their retention.

import { call, describeStream, poll } from "./cluster.js";
import { input, segmented } from "./dialog.js";
import {
    announce, badge, button, count, el, facts, link, moment, pageHead, plural, problem,
    shardName, update,
} from "./dom.js";
import { shardsCard } from "./lineage.js";
import { manageStream, stateOf, VIEW_TYPES } from "./streamswitch.js";
import { followStream } from "./tail.js";
import { brief, compare, keyText, line } from "./value.js";

const KEPT_MAX = 500;
const DRAW_MILLIS = 120;
/** How old records may be that are shown first: whoever has just changed something finds it. */
const RECENT_MILLIS = 300_000;
const EVENT_KINDS = { INSERT: "ok", MODIFY: "warn", REMOVE: "bad" };

/** What a record is searched in. */
const textOf = (record) => JSON.stringify(record).toLowerCase();

/** What a person wants to know of a change, on one line. */
function summary({ keys, newImage: fresh, oldImage: old }) {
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
    const { eventName } = record;
    const body = el("div.record-body");
    const onToggle = ({ target }) => {
        if (target.open && body.childElementCount === 0) {
            body.append(facts(
                ["Sequence number", el("span.mono", record.sequenceNumber)],
                ["Event id", el("span.mono", record.eventId)],
                shard.ShardId && ["Shard", el("span.mono", { title: shard.ShardId }, shardName(shard.ShardId))],
                ["Size", `${count(record.sizeBytes)} bytes`],
                record.transaction && ["Transaction", el("span", el("span.mono", record.transaction.id),
                    `, ${plural(record.transaction.changes, "change")}`)]), images(record, shard.viewType));
        }
    };
    return el("details.record", { ontoggle: onToggle },
        el("summary", badge(eventName.toLowerCase(), EVENT_KINDS[eventName]),
            el("span.when", moment(record.createdMs)),
            el("strong.record-key", keyText(record.keys)), el("span.summary", summary(record))), body);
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

/** What has arrived, newest first, as far as it is kept. */
function createTail(area, filter, earlier) {
    let records = [];
    let waiting = [];
    let isPaused = false;
    let isOn = true;
    let timer = 0;
    const head = el("div.toolbar");
    const list = el("div.records");
    area.append(head, list);
    const draw = () => {
        timer = 0;
        const wanted = filter.value.trim().toLowerCase();
        const shown = records.filter(({ record }) => wanted === "" || textOf(record).includes(wanted));
        if (records.length === 0) {
            update(list, el("div.empty", { "data-key": `empty-${isOn}` },
                el("h2", isOn ? "Waiting for changes" : "The stream is off"),
                el("p", isOn ? "Change an item of the table, here or by any program, and its record appears."
                    : "Its records stay readable until their retention ends."),
                earlier()));
        } else {
            arrange(list, shown.map((entry) => (entry.element ??= recordLine(entry))));
        }
        update(head, records.length > 0 && el("span.muted",
            records.length < KEPT_MAX ? plural(records.length, "record") : `The newest ${count(KEPT_MAX)} records`,
            wanted && `, ${count(shown.length)} match`),
        el("span.grow"), waiting.length > 0 && el("span", `${count(waiting.length)} more wait`));
    };
    const plan = () => { timer ||= setTimeout(draw, DRAW_MILLIS); };
    filter.addEventListener("input", plan);
    draw();
    return {
        add(page, shard) {
            const entries = page.map((record) => ({ record, shard }));
            if (isPaused) {
                const shown = new Set(records.map(({ record }) => record.eventId));
                waiting = newest(waiting, entries.filter(({ record }) => !shown.has(record.eventId)));
            } else {
                records = newest(records, entries);
                announce(`${plural(page.length, "record")} arrived`);
            }
            plan();
        },
        pause(next) {
            isPaused = next;
            if (!isPaused) {
                records = newest(records, waiting);
                waiting = [];
            }
            plan();
        },
        turn(next) {
            isOn = next;
            plan();
        },
        clear() {
            [records, waiting] = [[], []];
            plan();
        },
    };
}

export function streamPage({ root, signal, query, parts: [arn] }) {
    const begin = query.has("all") ? "ALL" : "RECENT";
    const table = arn.split(":table/").at(-1).split("/")[0];
    const [head, shards, area] = [0, 1, 2].map(() => el("div"));
    const filter = input("record-filter", {
        type: "search", placeholder: "Filter: any text", "aria-label": "Filter records", "data-filter": true,
    });
    const all = () => root.querySelector("input[value=ALL]");
    const tail = createTail(area, filter, () => all()?.checked === false
        && button("Show earlier records", () => all().click(), "", { "data-key": "earlier" }));
    let following = new AbortController();
    const failed = el("div");
    const follow = (from) => {
        following.abort();
        following = new AbortController();
        const until = AbortSignal.any([signal, following.signal]);
        tail.clear();
        followStream(arn, from === "ALL" ? Infinity : RECENT_MILLIS, until, {
            onStream: drawHead,
            onRecords: (page, shard) => { update(failed); tail.add(page, shard); },
            onError: (error) => update(failed, problem(error)),
        });
    };
    const pauses = el("input", { type: "checkbox", id: "paused", onchange: ({ target }) => tail.pause(target.checked) });
    root.append(head, el("section.card", el("div.toolbar",
        segmented("start", "Show", [["RECENT", "Last 5 minutes"], ["ALL", "All records"]], begin, follow),
        filter, el("label.check", pauses, " Pause"), el("span.grow"),
        button("Clear view", () => tail.clear(), "small quiet", { title: "The stream keeps its records" })), failed, area), shards);
    function drawHead(stream) {
        const isOn = stream.StreamStatus === "ENABLED";
        const view = VIEW_TYPES[stream.StreamViewType];
        tail.turn(isOn);
        update(head, pageHead([link(`#/tables/${table}`, table), " stream"], facts(
            ["State", stateOf(stream)],
            ["Records show", el("span", { title: view.text }, view.title)],
            ["Since", moment(stream.CreationRequestDateTime * 1000)]),
        [isOn && link(`#/triggers?new=${encodeURIComponent(table)}`, "Create trigger", { class: "button" }),
            button("Manage stream", () => manageStream(table, () => {}), "", { "data-key": "manage" })]));
    }
    poll(signal, 5000, async () => {
        const described = await call("Tables.DescribePartitions", { tableName: table }, signal);
        update(shards, shardsCard((await describeStream(arn, signal)).Shards, described, Date.now()));
    });
    follow(begin);
}
