// The shards of a stream as a family tree.

import { badge, dataTable, duration, el, moment, plural, shardName } from "./dom.js";

/**
 * @typedef {object} Shard As DescribeStream lists it.
 * @property {string} ShardId
 * @property {string} [ParentShardId]
 * @property {{EndingSequenceNumber?: string}} SequenceNumberRange
 */

/**
 * @typedef {object} Partitions A `DescribePartitionsResponse`. It lacks the partitions that were split.
 * @property {number} retentionMs
 * @property {{partition: {groupId: number, leader: number}, shards: {shardId: string, oldestMs?: number}[]}[]} partitions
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
 * The shards of a stream, with their partitions and for how long their oldest records are kept.
 * @param {Shard[]} shards
 * @param {Partitions} described
 * @param {number} now
 */
export function shardsCard(shards, { partitions, retentionMs }, now) {
    const places = new Map(
        partitions.flatMap(({ partition, shards }) => shards.map((shard) => [shard.shardId, { partition, ...shard }])),
    );
    const rows = family(shards).map(({ shard, lines }) => {
        const { partition, oldestMs } = places.get(shard.ShardId) ?? {};
        const isOpen = shard.SequenceNumberRange.EndingSequenceNumber === undefined;
        return {
            key: shard.ShardId,
            cells: [
                [el("span.mono.lineage", { "aria-hidden": "true" }, lines), named(shard.ShardId)],
                badge(isOpen ? "open" : "closed", isOpen ? "ok" : ""),
                shard.ParentShardId ? named(shard.ParentShardId) : "–",
                partition?.groupId ?? "split",
                partition?.leader ? `node ${partition.leader}` : "–",
                oldestMs ? moment(oldestMs) : "–",
                oldestMs ? meter(Math.max(0, retentionMs - (now - oldestMs)), retentionMs) : "–",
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
