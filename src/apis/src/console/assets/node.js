// One node: its state, and its latency, errors and resources over time.

import { call, listen, nodeMillis, poll, state } from "./cluster.js";
import { segmented } from "./dialog.js";
import { badge, bytes, el, facts, pageHead, plural, problem, rate, update } from "./dom.js";
import { createPlot, SPANS } from "./plot.js";

/**
 * @typedef {{nodeId: number, address: string, zone: string, alive: boolean, leads: number, replicas: number,
 *     counters?: {logDiskBytes: number, itemsDiskBytes: number}}} NodeStatus
 */

const EVERY_MILLIS = 5000;
/** A node takes a sample every 10 seconds. One that is older than this is not its present. */
const STALE_MILLIS = 15_000;
/** @type {[string, string, string, (value: number | null) => string][]} */
const PLOTS = [
    ["writes", "Writes", "per second", rate],
    ["reads", "Reads", "per second", rate],
    ["writeP99Ms", "Write latency", "ms, p99", rate],
    ["readP99Ms", "Read latency", "ms, p99", rate],
    ["failedWrites", "Write errors", "per second", rate],
    ["throttled", "Throttled requests", "per second", rate],
    ["cpuCores", "CPU", "% of a core", (cores) => rate(cores && 100 * cores)],
    ["memoryBytes", "Memory", "", bytes],
    ["diskFreeBytes", "Free disk", "", bytes],
];

/** @param {NodeStatus} node */
const describe = (node) =>
    facts(
        ["State", node.alive ? badge("alive", "ok") : badge("no answer", "bad")],
        ["Address", el("span.mono", node.address)],
        ["Zone", node.zone || "–"],
        ["Leads", `${node.leads} of ${plural(node.replicas, "partition")}`],
        ["Log on disk", bytes(node.counters?.logDiskBytes)],
        ["Items on disk", bytes(node.counters?.itemsDiskBytes)],
    );

/** @param {{root: Element, signal: AbortSignal, parts: string[]}} page */
export function nodePage({ root, signal, parts: [id] }) {
    const [head, failed] = [el("div"), el("div")];
    const plots = PLOTS.map(([name, title, unit, format]) => ({ name, ...createPlot(title, unit, format) }));
    let spanMs = Number(SPANS[0][0]);
    const status = () =>
        /** @type {NodeStatus[] | undefined} */ (state.cluster?.nodes)?.find(({ nodeId }) => `${nodeId}` === id);
    const drawHead = () => {
        const node = status();
        update(
            head,
            pageHead(`Node ${id}`, node && describe(node)),
            state.cluster && !node && problem(new Error(`The cluster has no node ${id}.`)),
        );
    };
    const draw = async () => {
        /** @type {{samples: Record<string, number>[]}} */
        const { samples } = await call("Cluster.GetLoadHistory", { spanMs, nodeId: Number(id) || 0 }, signal);
        const newestMs = samples.at(-1)?.atMs ?? 0;
        const nowMs = Math.max(nodeMillis(), newestMs);
        if (status()?.alive === false || nowMs - newestMs > STALE_MILLIS) {
            samples.push({ atMs: nowMs });
        }
        for (const plot of plots) {
            const points = samples.map((sample) => ({ at: sample.atMs, value: sample[plot.name] ?? null }));
            plot.draw(points, nowMs, Math.max(30_000, nowMs - samples[0].atMs), "");
        }
        update(failed);
    };
    const refresh = poll(signal, EVERY_MILLIS, draw, (error = undefined) => update(failed, problem(error)));
    const spans = segmented("span", "Time shown", SPANS, spanMs, (/** @type {number} */ chosen) => {
        spanMs = chosen;
        refresh();
    });
    root.append(
        head,
        failed,
        el(
            "div",
            el("div.card-head", el("h2.grow", "Load"), spans),
            el(
                "div.plots",
                plots.map((plot) => plot.element),
            ),
        ),
    );
    listen(signal, drawHead);
    drawHead();
}
