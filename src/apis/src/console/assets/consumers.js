// The consumers: who takes part in each, how far it has come, and whether it is about to lose records.

import { backlogText, lossNotice } from "./backlog.js";
import { call, poll } from "./cluster.js";
import { confirmByName } from "./dialog.js";
import {
    badge, button, commandLine, dataTable, duration, el, empty, facts, lag, link, moment, pageHead, plural, problem,
    count, partitionOf, tell, update,
} from "./dom.js";
import { openRewind } from "./rewind.js";

const EVERY_MILLIS = 2000;
const PHASES = { PHASE_COPY: ["copying the table", "warn"], PHASE_STREAM: ["following", "ok"], PHASE_DONE: ["done", ""] };

const none = () => empty("There is no consumer yet",
    "A consumer is a group of programs that share the records of a table's stream. The cluster stores their progress, "
    + "and they can start with a copy of the table.",
    el("p.muted", "Join one from a terminal, or by gRPC (watertable.v1.Consumers):"),
    commandLine("consumer read airports search-index --from snapshot"));

function shardRow(shard, consumer) {
    const member = consumer.members.find(({ memberId }) => memberId === shard.memberId);
    const [phase, kind] = member || shard.phase === "PHASE_DONE" ? PHASES[shard.phase] : ["waiting", ""];
    return {
        key: `${shard.streamArn} ${shard.shardId}`,
        cells: [
            el("span", { title: shard.shardId }, partitionOf(shard.shardId)), badge(phase, kind),
            member ? `${memberName(member)} on node ${member.nodeId}` : "nobody",
            lag(shard.lagMillis), recordsBehind([shard]),
            el("span.mono", shard.sequenceNumber ?? "–"),
        ],
    };
}

function recordsBehind(shards) {
    const sum = shards.reduce((total, { lagRecords }) => total + lagRecords, 0);
    const isEstimate = shards.some((shard) => shard.lagRecordsEstimated);
    return Number.isNaN(sum) ? "unknown" : isEstimate ? `about ${count(Number(sum.toPrecision(2)))}` : count(sum);
}

const memberName = ({ memberId }) => `…${String(memberId).slice(-5)}`;

function consumerCard(consumer, refresh) {
    const { name, tableName: table } = consumer;
    const backlog = async () => {
        const { consumers } = await call("Consumers.ListConsumers", { tableName: table, countRecords: true });
        const now = consumers.find((other) => other.name === name) ?? consumer;
        return backlogText([...now.shards, ...now.laterShards]);
    };
    const dismiss = async () => {
        await call("Consumers.UpdateConsumer", { tableName: table, name, dismissLoss: true });
        refresh();
    };
    const remove = async () => confirmByName(`Delete consumer ${name}`, name,
        `${await backlog()} This deletes the consumer and its position, and disconnects its members. The table and its stream are kept. `
            + "This cannot be undone: a new consumer of the same name does not continue from this position.",
        "Delete the consumer", async () => {
            await call("Consumers.DeleteConsumer", { tableName: table, name });
            tell(`Consumer ${name} is deleted`);
            refresh();
        });
    const rewind = async () => openRewind(`Rewind consumer ${name}`, async (place, timestampMillis) => {
        await call("Consumers.RewindConsumer", { tableName: table, name, start: `CONSUMER_START_${place}`, timestampMillis });
        tell(`Consumer ${name} is moved`, "ok");
        refresh();
    }, { backlog: await backlog() });
    const shards = [...consumer.shards, ...consumer.laterShards];
    const heads = ["Partition", "Phase", "Read by", "Lag", "Records behind", "Acknowledged before"];
    return el("section.card", { "data-key": `${table}/${name}` },
        el("div.card-head", el("h2", name), el("span.grow"), button("Rewind", rewind, "small"), button("Delete", remove, "small quiet")),
        lossNotice(consumer, dismiss),
        consumer.atRisk && el("div.notice.bad", { role: "alert" },
            consumer.gap ? "It has lost records: they were trimmed before it acknowledged them."
                : `It lags by more than half of the stream's retention. Its unread records are kept for ${duration(consumer.backlogMillis)}.`),
        facts(["Table", link(`#/tables/${table}`, table)], ["Started", consumer.start.replace("CONSUMER_START_", "")],
            ["Created", moment(consumer.createdMillis)],
            ["Members", consumer.members.length === 0 ? badge("nobody reads", "warn") : plural(consumer.members.length, "member")],
            ["Lag", shards.every(({ lagMillis }) => lagMillis !== undefined) ? lag(consumer.lagMillis) : "unknown"],
            ["Records behind", recordsBehind(shards)]),
        dataTable(`Progress of ${name}`, heads, shards.map((shard) => shardRow(shard, consumer))));
}

export function consumersPage({ root, signal }) {
    const area = el("div", el("p.muted", "Asking the node…"));
    root.append(pageHead("Consumers"), area);
    const refresh = poll(signal, EVERY_MILLIS, async () => {
        const { consumers } = await call("Consumers.ListConsumers", { countRecords: true }, signal);
        update(area, consumers.length === 0 ? none() : consumers.map((consumer) => consumerCard(consumer, () => refresh())));
    }, (error) => update(area, problem(error)));
}
