// The scrubs on the overview: when each node last verified its data, and what it found.

import { call, nodeMillis, poll } from "./cluster.js";
import { badge, bytes, commandLine, count, dataTable, el, link, moment, plural, problem, update } from "./dom.js";

/**
 * @typedef {object} Pass A `ScrubPass`.
 * @property {number} endedMs
 * @property {number} readBytes
 * @property {number} partitions
 * @property {number} finishedPartitions
 * @property {number} damagedFiles
 * @property {{groupId: number, nodeId: number}[]} badReplicas
 * @property {number[]} undecidedGroups
 * @property {number[]} uncheckedGroups
 */

/** @typedef {{nodeId: number, answered: boolean, dueMs?: number, last?: Pass, running?: Pass}} NodeScrubs */

const EVERY_MILLIS = 5000;
const HEADS = [
    "Node",
    "Last pass ended",
    "Found",
    { text: "Files read", class: "num" },
    { text: "Partitions", class: "num", title: "The partitions whose replicas this node was to compare" },
    "Next pass",
];

/**
 * One line for each fault, and for each partition that the pass could not judge.
 * @param {Pass} pass
 */
function findings({ damagedFiles, badReplicas, undecidedGroups, uncheckedGroups }) {
    const lines = [
        ...undecidedGroups.map((group) => [
            badge("replicas differ", "bad"),
            ` No majority agrees in partition ${group}.`,
        ]),
        ...(damagedFiles > 0 ? [[badge(plural(damagedFiles, "damaged file"), "warn")]] : []),
        ...badReplicas.map(({ groupId, nodeId }) => [
            badge("bad replica", "warn"),
            ` Partition ${groupId} on node ${nodeId} was wrong or unreadable.`,
        ]),
        ...uncheckedGroups.map((group) => [
            badge("not compared", "warn"),
            ` A replica of partition ${group} was left out.`,
        ]),
    ];
    return lines.length > 0 ? lines.map((line) => el("div", line)) : badge("no damage", "ok");
}

/** @param {NodeScrubs} scrubs */
function nextPass({ answered, dueMs, running }) {
    if (!answered) {
        return "–";
    }
    if (running) {
        const partitions = `${count(running.finishedPartitions)} of ${plural(running.partitions, "partition")}`;
        return [badge("under way"), ` ${bytes(running.readBytes)} read, ${partitions}`];
    }
    if (!dueMs) {
        return "only on request";
    }
    return dueMs <= nodeMillis() ? "due now" : moment(dueMs);
}

/** @param {NodeScrubs} scrubs */
function row(scrubs) {
    const { nodeId, answered, last } = scrubs;
    const withoutPass = answered ? "none yet" : badge("unknown", "warn", "The node does not answer");
    return {
        key: `scrub-${nodeId}`,
        cells: [
            link(`#/nodes/${nodeId}`, `node ${nodeId}`, { class: "strong" }),
            last ? moment(last.endedMs) : withoutPass,
            last ? findings(last) : "–",
            bytes(last?.readBytes),
            count(last?.partitions),
            nextPass(scrubs),
        ],
    };
}

/**
 * Keeps the card of the scrubs in `area` up to date, until the signal.
 * @param {Element} area
 * @param {AbortSignal} signal
 */
export function showScrubs(area, signal) {
    /** @param {unknown[]} content */
    const show = (...content) => update(area, el("section.card", el("h2", "Scrubs"), content));
    const draw = async () => {
        /** @type {{nodes: NodeScrubs[]}} */
        const { nodes } = await call("Cluster.GetScrubs", {}, signal);
        show(
            dataTable("Scrubs", HEADS, nodes.map(row)),
            el(
                "p.muted",
                "A scrub verifies each node's files, and compares the replicas of partitions. To run one now:",
            ),
            commandLine("cluster scrub"),
        );
    };
    // The whole console already says when its node does not answer.
    poll(signal, EVERY_MILLIS, draw, (/** @type {Error | undefined} */ error = undefined) => {
        if (error?.name !== "NoAnswer") {
            show(problem(error));
        }
    });
}
