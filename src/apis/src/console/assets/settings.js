// What else belongs to a table: its ARN, tags, protection and retention, whether it records writers, a split, and its recent changes.

import { Chart } from "./chart.js";
import { call } from "./cluster.js";
import { confirm, field, input, openForm } from "./dialog.js";
import { button, copyable, duration, el, plural, tell } from "./dom.js";
import { presentMs } from "./find.js";
import { changeRetention } from "./retention.js";

/**
 * @typedef {{TableName: string, TableArn: string, DeletionProtectionEnabled?: boolean}} Table
 * @typedef {{Key: string, Value: string}} Tag
 */

/**
 * @param {string} ResourceArn
 * @param {AbortSignal} signal
 */
export async function tagsOf(ResourceArn, signal) {
    /** @type {Tag[]} */
    const tags = [];
    for (let request = {}; request;) {
        const { Tags, NextToken } = await call("ListTagsOfResource", { ResourceArn, ...request }, signal);
        tags.push(...Tags);
        request = NextToken && { NextToken };
    }
    return tags;
}

/** @param {Table} table @param {() => void} refresh */
function addTag({ TableName, TableArn: ResourceArn }, refresh) {
    const [key, value] = [input("tag-key", { required: true, autofocus: true }), input("tag-value")];
    const run = () =>
        call("TagResource", { ResourceArn, Tags: [{ Key: key.value, Value: value.value }] }).then(refresh);
    openForm(`Tag ${TableName}`, [field("Key", key, "A tag with the same key is replaced."), field("Value", value)], {
        submit: "Save",
        run,
    });
}

/** @param {Table} table @param {Tag} tag @param {() => void} refresh */
function tagChip({ TableArn: ResourceArn }, { Key, Value }, refresh) {
    const run = () => call("UntagResource", { ResourceArn, TagKeys: [Key] }).then(refresh);
    const text = `This removes the tag ${Key} = ${Value} from the table. You can add the tag again later.`;
    const remove = () => confirm("Remove a tag", text, "Remove the tag", run);
    return el(
        "span.chip",
        { "data-key": Key },
        `${Key} = ${Value} `,
        button("×", remove, "link", { "aria-label": `Remove tag ${Key}` }),
    );
}

/** @param {string} tableName @param {number} present @param {() => void} refresh */
function split(tableName, present, refresh) {
    const wanted = input("split-count", { type: "number", min: present + 1, value: 2 * present, required: true });
    const hint =
        "The table stays in use. Readers of its stream must look for new shards. Partitions cannot be joined again.";
    const run = async () => {
        const { partitions } = await call("Tables.SplitTable", { tableName, partitions: Number(wanted.value) });
        tell(`Table ${tableName} is being split into ${partitions} partitions`, "ok");
        refresh();
    };
    openForm(`Split ${tableName}`, field("Partitions afterwards", wanted, hint), { submit: "Split", run });
}

/**
 * @param {Table} table
 * @param {Tag[] | Error} tags
 * @param {{retentionMs: number, partitions: unknown[], recordWriters: boolean}} described
 * @param {() => void} refresh
 */
export function settingsCard(table, tags, { retentionMs, partitions: { length }, recordWriters }, refresh) {
    const { TableName, DeletionProtectionEnabled: isProtected } = table;
    const protect = () => call("UpdateTable", { TableName, DeletionProtectionEnabled: !isProtected }).then(refresh);
    const switchWriters = () =>
        call("Tables.UpdateTable", { tableName: TableName, recordWriters: !recordWriters }).then(refresh);
    /** @type {(name: string, value: unknown, text: string, run: () => unknown) => Element} */
    const row = (name, value, text, run) =>
        el(
            "div.setting",
            { "data-key": `${name} ${value}` },
            el("span.muted", name),
            el("span", value),
            button(text, run, "small"),
        );
    const chips =
        tags instanceof Error
            ? tags.message
            : tags.length > 0
              ? tags.map((tag) => tagChip(table, tag, refresh))
              : "none";
    return el(
        "section.card",
        el("h2", "Settings"),
        copyable(table.TableArn, "Copy the ARN"),
        row("Tags", chips, "Add a tag…", () => addTag(table, refresh)),
        row("Deletion protection", isProtected ? "on" : "off", isProtected ? "Allow deletion" : "Protect", protect),
        row("Retention", duration(retentionMs), "Change…", () => changeRetention(TableName, retentionMs, refresh)),
        recordWriters
            ? row("Writers", "each record names its access key and trace", "Stop recording writers", switchWriters)
            : row("Writers", "not recorded", "Record writers", switchWriters),
        row("Split into", plural(length, "partition"), "Split…", () => split(TableName, length, refresh)),
    );
}

/**
 * The changes of the last hour, counted whenever the card is opened. A range leads to its records.
 * @param {() => string} streamArn
 * @param {AbortSignal} signal
 */
export function activityCard(streamArn, signal) {
    const chart = new Chart(({ fromMs, toMs }) => {
        location.hash = `#/streams/${encodeURIComponent(streamArn())}?hour&from=${fromMs}&to=${toMs}`;
    });
    let counting = new AbortController();
    const card = el(
        "details.card",
        { hidden: true },
        el("summary", el("h2", "Activity"), el("span.muted", " in the last hour")),
        chart.element,
    );
    card.addEventListener("toggle", () => {
        counting.abort();
        counting = new AbortController();
        if (card.open) {
            chart.load(streamArn(), { fromMs: presentMs() - 3_600_000 }, AbortSignal.any([signal, counting.signal]));
        }
    });
    return card;
}
