// The shards of a stream as a family tree.

import { call, forEach, nodeMillis } from "./cluster.js";
import { badge, dataTable, duration, el, moment, partitionOf, plural, shardName } from "./dom.js";

/**
 * @typedef {object} Shard As DescribeStream lists it.
 * @property {string} ShardId
 * @property {string} [ParentShardId]
 * @property {{EndingSequenceNumber?: string}} SequenceNumberRange
 */

/**
 * @typedef {object} Partitions A `DescribePartitionsResponse`. It lacks the partitions that were split.
 * @property {number} retentionMs
 * @property {{partition: {groupId: number, leader: number}}[]} partitions
 */

/**
 * The shards, each below its parent, with the lines that lead to it. Only splits indent: a shard may roll over many times.
 * @param {Shard[]} shards
 * @returns {{shard: Shard, lines: string}[]}
 */
function family(shards) {
    /** @type {Map<string | undefined, Shard[]>} */
    const children = new Map(shards.map(({ ShardId }) => [ShardId, []]));
    /** @type {Shard[]} */
    const roots = [];
    for (const shard of shards) {
        (children.get(shard.ParentShardId) ?? roots).push(shard);
    }
    const rows = [];
    const waiting = roots.reverse().map((shard) => ({ shard, lines: "", indent: "" }));
    for (let row = waiting.pop(); row; row = waiting.pop()) {
        rows.push(row);
        const own = children.get(row.shard.ShardId) ?? [];
        for (const [i, shard] of [...own].reverse().entries()) {
            const [branch, below] = own.length === 1 ? ["↳ ", ""] : i === 0 ? ["└─ ", "   "] : ["├─ ", "│  "];
            waiting.push({ shard, lines: row.indent + branch, indent: row.indent + below });
        }
    }
    return rows;
}

/** @param {string} id */
const named = (id) => el("span.mono", { title: id }, shardName(id));

/** @param {number} leftMs @param {number} retentionMs */
function meter(leftMs, retentionMs) {
    const bar = el("meter", { min: 0, max: 1, value: leftMs / retentionMs, "aria-label": "Retention left" });
    return el("span.meter-cell", bar, ` ${duration(leftMs)}`);
}

/**
 * When the oldest record of each shard was written; 0: it has none. Shards that do not respond are left out.
 * @param {string} StreamArn
 * @param {Shard[]} shards
 * @param {AbortSignal} signal
 */
export async function oldestRecords(StreamArn, shards, signal) {
    /** @type {Map<string, number>} */
    const oldest = new Map();
    /** @param {Shard} shard */
    const read = async ({ ShardId }) => {
        const start = await call("GetShardIterator", { StreamArn, ShardId, ShardIteratorType: "TRIM_HORIZON" }, signal);
        const { records } = await call("Streams.GetRecords", { shardIterator: start.ShardIterator, limit: 1 }, signal);
        oldest.set(ShardId, records[0]?.createdMs ?? 0);
    };
    await forEach(shards, (/** @type {Shard} */ shard) => read(shard).catch(() => {}));
    return oldest;
}

/**
 * The shards of a stream, with their partitions and for how long their oldest records are kept.
 * @param {Shard[]} shards
 * @param {Partitions} described
 * @param {Map<string, number>} oldest
 */
export function shardsCard(shards, { partitions, retentionMs }, oldest) {
    const leaders = new Map(partitions.map(({ partition }) => [partition.groupId, partition.leader]));
    const rows = family(shards).map(({ shard, lines }) => {
        const [leader, oldestMs] = [leaders.get(partitionOf(shard.ShardId)), oldest.get(shard.ShardId)];
        const isOpen = shard.SequenceNumberRange.EndingSequenceNumber === undefined;
        return {
            key: shard.ShardId,
            cells: [
                [el("span.mono.lineage", { "aria-hidden": "true" }, lines), named(shard.ShardId)],
                badge(isOpen ? "open" : "closed", isOpen ? "ok" : ""),
                shard.ParentShardId ? named(shard.ParentShardId) : "–",
                partitionOf(shard.ShardId),
                leader ? `node ${leader}` : "–",
                oldestMs ? moment(oldestMs) : oldestMs === 0 ? "none" : "unknown",
                oldestMs ? meter(Math.max(0, retentionMs - (nodeMillis() - oldestMs)), retentionMs) : "–",
            ],
        };
    });
    const heads = [
        "Shard",
        "State",
        "Parent",
        { text: "Partition", class: "num" },
        "Leader",
        "Oldest record",
        { text: "Kept for", title: "How long its oldest record is still kept" },
    ];
    const about = ` each continues its parent; records are kept for ${duration(retentionMs)}`;
    return el(
        "details.card",
        { "data-key": "shards" },
        el("summary", el("h2", plural(rows.length, "shard")), el("span.muted", about)),
        dataTable("Shards", heads, rows),
    );
}
