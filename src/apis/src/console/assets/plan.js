// The planner's plan: which replicas move and which partitions split, why, and what is held up.

import { call, poll } from "./cluster.js";
import { badge, bytes, dataTable, duration, el, empty, facts, link, pageHead, plural, problem, update } from "./dom.js";

/**
 * @typedef {{groupId: number, tableName: string, reason: string, state: string}} Task
 * @typedef {{nodeId: number, replicas: number, cause: string, inMs: number}} Obstacle
 * @typedef {{steps: (Task & {from: number[], to: number[], bytes: number})[], splits: (Task & {children: number})[],
 *     obstacles: Obstacle[], deletions: number, paused: boolean, automaticSplits: boolean}} Plan
 */

const EVERY_MILLIS = 2000;

/** @param {number[]} ids */
const nodes = (ids) => ids.map((id, i) => [i > 0 && ", ", link(`#/nodes/${id}`, `node ${id}`)]);

/** @param {Obstacle} obstacle */
function notice({ nodeId, replicas, cause, inMs }) {
    const why = {
        not_lost_yet: `They are rebuilt elsewhere in ${duration(inMs)}, unless it comes back.`,
        never_lost: "Nodes that are down are not replaced by themselves in this cluster.",
        no_spare_node: "No other node can take them.",
        no_majority: "Their partitions have no majority.",
    }[cause];
    return el(
        "div.notice.warn",
        `${plural(replicas, "replica")} on `,
        nodes([nodeId]),
        ` cannot move now. ${why ?? cause}`,
    );
}

/**
 * @template {Task} T
 * @param {string} title
 * @param {T[]} tasks
 * @param {string[]} heads
 * @param {(task: T) => unknown[]} cellsOf
 */
function card(title, tasks, heads, cellsOf) {
    const rows = tasks.map((task) => ({
        cells: [task.tableName, task.groupId, ...cellsOf(task), task.reason, badge(task.state)],
    }));
    return (
        tasks.length > 0 &&
        el("section.card", el("h2", title), dataTable(title, ["Table", "Partition", ...heads, "Reason", "State"], rows))
    );
}

/** @param {{root: Element, signal: AbortSignal}} page */
export function planPage({ root, signal }) {
    const area = el("div", el("p.muted", "Asking the node…"));
    const draw = async () => {
        /** @type {Plan} */
        const { steps, splits, obstacles, deletions, paused, automaticSplits } = await call(
            "Cluster.GetPlan",
            {},
            signal,
        );
        update(
            area,
            facts(
                ["Planner", paused ? badge("paused", "warn") : badge("on", "ok")],
                ["Automatic splits", automaticSplits ? badge("on", "ok") : badge("off")],
                deletions > 0 && ["Being deleted after a move", plural(deletions, "replica")],
            ),
            obstacles.map(notice),
            card("Moves", steps, ["From", "To", "To copy"], (step) => [
                nodes(step.from),
                nodes(step.to),
                bytes(step.bytes),
            ]),
            card("Splits", splits, ["Into"], (split) => [plural(split.children, "partition")]),
            steps.length + splits.length === 0 &&
                empty(
                    "Nothing moves or splits",
                    "The planner balances the nodes, replaces lost ones, and splits large or busy partitions.",
                ),
        );
    };
    root.append(pageHead("Plan"), area);
    poll(signal, EVERY_MILLIS, draw, (error = undefined) => update(area, problem(error)));
}
