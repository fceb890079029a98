// One trigger: what it does, how far it has come, what went wrong, and the records that were given up.

import { backlogText, lossNotice } from "./backlog.js";
import { call, isFailing, poll } from "./cluster.js";
import { confirm } from "./dialog.js";
import {
    badge, button, count, dataTable, duration, el, facts, lag, link, moment, pageHead, plural, problem, rate, partitionOf,
    update,
} from "./dom.js";
import { failuresCard } from "./failures.js";
import { toNumbers, write } from "./json.js";
import { openRewind } from "./rewind.js";
import { changeTrigger, copyProgress, lagBadge, resultBadge, stateBadge, TABLE_DESTINATION, testTrigger } from "./triggers.js";

const EVERY_MILLIS = 1500;
const none = (value) => (value === -1 ? "no limit" : count(value));

/** Where records go that are given up: a table that can be looked into, or an address. */
function destination(text) {
    if (text === "none") {
        return "nowhere: they are dropped";
    }
    const table = text.startsWith(TABLE_DESTINATION) && text.slice(TABLE_DESTINATION.length);
    return table ? ["table ", link(`#/tables/${table}`, table)] : el("span.mono", text);
}

function settingsFacts(trigger) {
    const { settings, headerNames, createdMillis: created, tableName: table, streamArn: arn } = trigger;
    return facts(
        // A table of the same name may exist, but it is not this trigger's.
        ["Table", trigger.tableDeleted ? `${table} (deleted)` : link(`#/tables/${table}`, table)],
        arn && ["Only the stream", el("span.mono", arn.split("/").at(-1))],
        ["Created", moment(created)], ["Batch size", count(settings.batchSize)],
        ["Unread records are kept", duration(trigger.backlogMillis)],
        ["Batching window", duration(settings.maximumBatchingWindowMillis)],
        ["Retries", none(settings.maximumRetryAttempts)],
        settings.maximumRetryAttempts !== -1 && ["Outage", el("span",
            { title: "A webhook may be down so long before its failures count as attempts" }, duration(settings.outageMillis))],
        ["Record age", settings.maximumRecordAgeSeconds === -1 ? "no limit"
            : duration(settings.maximumRecordAgeSeconds * 1000)],
        ["Calls per shard", el("span", { title: "At the same time; each key stays in order" }, settings.parallelizationFactor)],
        ["Calls at once", none(settings.maximumConcurrency)],
        settings.bisectBatchOnFunctionError && ["Failed batches", "are halved"],
        settings.reportBatchItemFailures && ["Answers", "say which records failed"],
        settings.tumblingWindowSeconds > 0 && ["Tumbling window", duration(settings.tumblingWindowSeconds * 1000)],
        settings.plainRecords && ["Records", "in plain JSON"],
        headerNames.length > 0 && ["Headers", headerNames.join(", ")],
        trigger.hasClientCertificate && ["Client certificate", "is set"],
        settings.onFailure && ["Records given up go to", destination(settings.onFailure)],
        settings.filters.patterns.length > 0 && ["Filters", el("pre", settings.filters.patterns.join("\n"))]);
}

/** What it is doing about a batch that was not taken. */
function trying({ attempts, lastError: error, lagMillis: behind }, trigger) {
    if (attempts > 0) {
        return badge(`${plural(attempts, "attempt")} failed, trying again`, "bad");
    }
    return error && behind > 0 && isFailing(trigger) ? badge("trying again", "warn") : "–";
}

function shardRow(shard, trigger) {
    return {
        key: shard.shardId,
        cells: [
            el("span", { title: shard.shardId }, partitionOf(shard.shardId)),
            shard.done ? badge("done") : shard.nodeId ? `node ${shard.nodeId}` : "–",
            shard.copying ? [badge("copying", "warn"), ` ${plural(shard.copiedItems ?? 0, "item")} so far`] : lag(shard.lagMillis),
            trying(shard, trigger),
            shard.lastError ? [shard.lastError, " ", el("span.muted", moment(shard.lastErrorMillis))] : "–",
        ],
    };
}

const shardsCard = (trigger) => el("section.card", el("h2", "Progress"), dataTable("Progress", [
    "Partition", "Delivered by", { text: "Lag", title: "Age of the oldest record that is not delivered" }, "Trying",
    { text: "Last error", class: "prose" },
], trigger.shards.map((shard) => shardRow(shard, trigger))));

/** JSON over several lines. Other text, and JSON that is cut off, stays as it is. */
function pretty(text) {
    try {
        return write(toNumbers(text));
    } catch {
        return text || "(empty)";
    }
}

function callLine({ atMillis, tookMicros, records, payload, status, answer, error }) {
    const body = (title, text) => el("div", el("h3", title), el("pre.example", { tabindex: "0" }, pretty(text)));
    return el("details.record", { "data-key": `${atMillis} ${tookMicros}` },
        el("summary", badge(status ?? "none", error ? "bad" : "ok"), el("span.when", moment(atMillis)),
            el("span", `${plural(records, "record")} in ${rate(tookMicros / 1000)} ms`), el("span.summary.muted", error ?? answer)),
        el("div.record-body.halves", body("Payload", payload), body("Answer", answer)));
}

const callsCard = (calls) => el("section.card", el("h2", "Last calls"),
    calls.length > 0 ? el("div", calls.map(callLine)) : el("p.muted", "None since the nodes started."));

const backlogOf = async (triggerId) => backlogText((await call("Triggers.GetTrigger", { triggerId, countRecords: true })).shards);

const rewind = async (triggerId, onDone) => openRewind("Rewind the trigger", async (place, startingTimestampMillis) => {
    await call("Triggers.RewindTrigger", { triggerId, startingPosition: `STARTING_POSITION_${place}`, startingTimestampMillis });
    onDone();
}, { offersSnapshot: true, backlog: await backlogOf(triggerId) });

const deletedTableNotice = ({ tableName }) => el("div.notice.bad", { role: "alert", "data-key": "table-deleted" },
    `The table of this trigger is deleted. The trigger gets no new changes, also not from a new table named ${tableName}. `,
    "Create a new trigger for such a table.");

export function triggerPage({ root, signal, parts: [id] }) {
    const [head, calls, shards, failures] = [0, 1, 2, 3].map(() => el("div"));
    root.append(head, calls, shards, failures);
    const text = "This deletes the trigger with its settings and its position, so its function is no longer called. "
        + "The table, its stream and the table of failed records are kept. Only a new trigger with the same name or function, "
        + "and the same table of failed records, can deliver these records again. "
        + "This cannot be undone. To stop deliveries and keep the position, pause the trigger instead.";
    const remove = async () => confirm("Delete the trigger", `${await backlogOf(id)} ${text}`, "Delete the trigger", async () => {
        await call("Triggers.DeleteTrigger", { triggerId: id });
        location.hash = "#/triggers";
    });
    const toggle = async (enabled) => {
        await call("Triggers.UpdateTrigger", { triggerId: id, enabled });
        refresh();
    };
    const dismiss = async () => {
        await call("Triggers.DismissTriggerLoss", { triggerId: id });
        refresh();
    };
    const drawFailures = failuresCard(id, signal, () => refresh());
    const draw = (trigger) => {
        const isOn = trigger.enabled;
        const copy = copyProgress(trigger);
        update(head, pageHead(trigger.name || el("span.mono", trigger.target),
            [trigger.name && el("p.mono.muted", trigger.target),
                facts(["State", stateBadge(trigger)], ["Lag", lagBadge(trigger)], copy && ["Snapshot", copy],
                    ["Last result", resultBadge(trigger)]),
                settingsFacts(trigger)],
            [button(isOn ? "Pause" : "Resume", () => toggle(!isOn), isOn ? "" : "primary", { "data-key": `toggle-${isOn}` }),
                button("Test", () => testTrigger(id), "", { "data-key": "test", title: "Calls the function without records" }),
                button("Change", () => changeTrigger(trigger, refresh), "", { "data-key": `change-${trigger.updatedMillis}` }),
                button("Rewind", () => rewind(id, refresh), "", { "data-key": "rewind" }),
                button("Delete", remove, "quiet", { "data-key": "delete" })]),
        trigger.tableDeleted && deletedTableNotice(trigger), lossNotice(trigger, dismiss));
        update(shards, shardsCard(trigger));
    };
    const refresh = poll(signal, EVERY_MILLIS, async () => {
        const trigger = await call("Triggers.GetTrigger", { triggerId: id }, signal);
        draw(trigger);
        const last = await call("Triggers.ListTriggerCalls", { triggerId: id }, signal);
        if (!calls.querySelector("details[open]")) { // what somebody reads stays
            update(calls, callsCard(last.calls));
        }
        update(failures, trigger.settings.onFailure.startsWith(TABLE_DESTINATION) ? await drawFailures() : null);
    }, (error) => update(failures, problem(error)));
}
