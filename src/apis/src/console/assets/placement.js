// Where a table's partitions are: one line of the range of hashes for each node, with the replicas that it holds.

import { isDown, nodeLabel, state } from "./cluster.js";
import { bytes, el, link, plural, rate } from "./dom.js";

/**
 * @typedef {object} Description A `PartitionDescription`. Large integers arrive as text.
 * @property {{groupId: number, firstHash: number | string, lastHash: number | string, leader: number, replicas: number[]}} partition
 * @property {number} itemBytes
 * @property {number} logBytes
 * @property {number} load
 * @property {number[]} incoming
 * @property {number[]} outgoing
 */

const ROLES = {
    leader: "Leader",
    follower: "Follower",
    incoming: "Being copied",
    outgoing: "Moving away",
    dead: "No answer",
};

/**
 * What a node's replica is to a partition; `undefined` if it has none.
 * @param {Description} description
 * @param {number} node
 * @returns {keyof typeof ROLES | undefined}
 */
function roleOf({ partition, incoming, outgoing }, node) {
    if (isDown(node) && [...partition.replicas, ...outgoing].includes(node)) {
        return "dead";
    }
    if (incoming.includes(node)) {
        return "incoming";
    }
    if (outgoing.includes(node)) {
        return "outgoing";
    }
    if (!partition.replicas.includes(node)) {
        return undefined;
    }
    return partition.leader === node ? "leader" : "follower";
}

/**
 * A hash as a percentage of all hashes.
 * @param {number | string} hash
 */
const percent = (hash) => (Number(hash) / 2 ** 64) * 100;

/**
 * @param {Description} description
 * @param {keyof typeof ROLES} role
 */
function replica({ partition, itemBytes, logBytes, load }, role) {
    const [from, to] = [percent(partition.firstHash), percent(partition.lastHash)];
    const [size, requests] = [bytes(itemBytes + logBytes), role === "leader" ? `, ${rate(load)} requests/s` : ""];
    const usage = role === "dead" ? "no answer" : [size, el("span.wide-only", requests)];
    const title = `Partition ${partition.groupId}: ${ROLES[role].toLowerCase()}; ${size}${requests}`;
    return el(
        "li",
        { class: role, title, vars: { "--from": `${from}%`, "--width": `${to - from}%` } },
        el("div", usage),
    );
}

/**
 * @param {Description[]} descriptions
 * @param {number} node
 */
function line(descriptions, node) {
    const held = descriptions.flatMap((description) => {
        const role = roleOf(description, node);
        return role ? [{ description, role }] : [];
    });
    const size = held.reduce((sum, { description }) => sum + description.itemBytes + description.logBytes, 0);
    const led = held.filter(({ description }) => description.partition.leader === node);
    const load = led.reduce((sum, { description }) => sum + description.load, 0);
    const { text, title } = nodeLabel(node);
    return el(
        "div.placement-line",
        { "data-key": `node-${node}` },
        el("strong", { title }, link(`#/nodes/${node}`, text)),
        el(
            "ol",
            { "aria-label": `Replicas on ${text}` },
            held.map(({ description, role }) => replica(description, role)),
        ),
        el(
            "span.muted",
            `${plural(held.length, "replica")}, ${isDown(node) ? "no answer" : `${bytes(size)}, leads ${rate(load)} requests/s`}`,
        ),
    );
}

/**
 * The map of a table's partitions over all nodes, with its legend.
 * @param {Description[]} descriptions
 */
export function placementMap(descriptions) {
    const { cluster } = /** @type {{cluster: {nodes: {nodeId: number}[]} | null}} */ (state);
    const holders = descriptions.flatMap(({ partition, outgoing }) => [...partition.replicas, ...outgoing]);
    const nodes = new Set([...(cluster?.nodes ?? []).map(({ nodeId }) => nodeId), ...holders]);
    return el(
        "div.placement",
        [...nodes].sort((one, other) => one - other).map((node) => line(descriptions, node)),
        el(
            "ul.placement-legend",
            Object.entries(ROLES).map(([role, name]) => el("li", el("i", { class: role }), name)),
        ),
    );
}
