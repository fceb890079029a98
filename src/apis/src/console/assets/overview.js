// The overview: whether the cluster is well, what it does now and did in the last hours, its nodes, and their scrubs.

import { call, hasLoss, isFailing, listen, poll, state } from "./cluster.js";
import {
    badge, button, bytes, commandLine, count, dataTable, duration, el, empty, facts, link, pageHead, plural, problem, rate,
    prose, tellError, update,
} from "./dom.js";

/** Followers are a few entries behind at any moment of load; this many is worth a look. */
const LAG_ENTRIES_MAX = 10_000;

/** What a person should know: `[kind, text, what to do, what follows]`. Nodes that are down come first, with all that they cause. */
function findings(cluster, sample) {
    const kinds = { CRITICAL: "bad", WARNING: "warn" };
    const all = [
        ...cluster.health.findings.filter(({ severity }) => severity in kinds),
        sample?.unavailable > 0 && { severity: "CRITICAL", consequence: true, text: "Some writes are refused at the moment." },
        sample?.unknown > 0 && {
            severity: "CRITICAL", consequence: true, text: "The outcome of some writes is unknown: their leader was lost before it answered.",
        },
    ].filter(Boolean);
    const causes = all.filter(({ downNodeId }) => downNodeId);
    const effects = all.filter(({ consequence }) => consequence && causes.length > 0);
    const found = all.filter((finding) => !causes.includes(finding) && !effects.includes(finding))
        .map(({ severity, text, advice }) => [kinds[severity], prose(text), advice]);
    if (causes.length > 0) {
        const worst = effects.find(({ severity }) => severity === "CRITICAL");
        found.unshift([worst ? "bad" : "warn", causes.map(({ downNodeId, text }) => [link(`#/nodes/${downNodeId}`, text, { class: "strong" }), " "]),
            worst?.advice ?? causes.map(({ advice }) => advice).join(" "), effects.map(({ text }) => el("div", text))]);
    }
    if (sample?.lag > LAG_ENTRIES_MAX) {
        found.push(["warn", `${count(sample.lag)} log entries are not readable in streams yet.`]);
    }
    return found;
}

/** Readers that have lost records. They stay here until somebody dismisses the loss. */
const losses = () => [
    ...state.triggers.filter(hasLoss).map(({ triggerId, name, target, tableName }) =>
        [`A trigger of ${tableName} has lost records: `, link(`#/triggers/${triggerId}`, name || target)]),
    ...state.consumers.filter(hasLoss).map(({ name, tableName }) =>
        [`A consumer of ${tableName} has lost records: `, link("#/consumers", name)]),
].map((text) => ["bad", text]);

function health(cluster, sample) {
    const found = [...findings(cluster, sample), ...losses()];
    if (found.length === 0) {
        const nodes = cluster.nodes.length;
        return el("p.status.ok", nodes === 1 ? "Healthy: the node answers." : `Healthy: all ${nodes} nodes answer.`);
    }
    return found.map(([kind, text, advice, effects]) =>
        el("div.notice", { class: kind }, text, effects, advice ? el("div.muted", prose(advice)) : null));
}

/** What is wrong with a trigger: in a few words, and in a sentence. */
function triggerTrouble(trigger) {
    if (!isFailing(trigger)) {
        return { brief: "has given up records", detail: "They wait to be delivered again." };
    }
    if (trigger.tableDeleted) {
        return { brief: "has lost its table", detail: "It gets no changes, also not from a new table of the same name." };
    }
    return { brief: "is failing", detail: trigger.lastResult.replace(/^PROBLEM: /, "") };
}

/** Triggers that fail: the cluster is well, but somebody waits for changes. */
const failures = () => state.triggers.filter((trigger) => isFailing(trigger) || trigger.hasFailures).map((trigger) =>
    el("div.notice.warn", { "data-key": trigger.triggerId },
        `A trigger of ${trigger.tableName} ${triggerTrouble(trigger).brief}: `,
        link(`#/triggers/${trigger.triggerId}`, trigger.name || trigger.target),
        `. ${triggerTrouble(trigger).detail}`));

function nodeRow(node, cluster, sample) {
    const rates = sample?.nodes.get(node.nodeId);
    const counters = node.counters ?? {};
    const roles = [
        node.nodeId === cluster.catalogLeader && badge("catalog", "", "This node leads the catalog"),
        node.nodeId === cluster.nodeId && badge("this", "", "This console is served by this node"),
    ];
    return {
        key: `node-${node.nodeId}`,
        cells: [
            [link(`#/nodes/${node.nodeId}`, `node ${node.nodeId}`, { class: "strong" }), " ", roles], el("span.mono", node.address), node.zone || "–",
            node.alive ? badge("alive", "ok") : badge("no answer", "bad"),
            [count(node.leads), el("span.muted", ` of ${count(node.replicas)}`)],
            rate(rates?.writes), rate(rates?.reads), count(counters.streamLagEntries),
            bytes(counters.logDiskBytes), bytes(counters.itemsDiskBytes),
            Math.abs(node.clockOffsetMs) < 1000 ? `${node.clockOffsetMs} ms` : duration(node.clockOffsetMs),
        ],
    };
}

function nodeTable(cluster, sample) {
    const heads = [
        "Node", "Address", "Zone", "State",
        { text: "Leads", class: "num", title: "Partitions this node leads, of those it has a replica of" },
        { text: "Writes/s", class: "num" }, { text: "Reads/s", class: "num" },
        { text: "Stream lag", class: "num", title: "Log entries that are not readable in streams yet" },
        { text: "Log on disk", class: "num" },
        { text: "Items on disk", class: "num" },
        { text: "Clock", class: "num", title: "How far its clock is from that of the node that was asked" },
    ];
    return dataTable("Nodes", heads, cluster.nodes.map((node) => nodeRow(node, cluster, sample)));
}

const loadExample = async () => (await import("./example.js")).loadExample();

const firstSteps = () => empty("There is no table yet",
    "A table holds items; turn its stream on, and every change of an item can be watched and delivered.",
    el("div.actions", button("Load example data", loadExample, "primary"), link("#/tables?new", "Create a table", { class: "button" })),
    el("p.muted", "Or from a terminal:"),
    commandLine("table create airports --key iata:S --stream NEW_AND_OLD_IMAGES"));

export function overviewPage({ root, signal }) {
    // Their places are empty until what draws them has been read.
    const plots = el("div", el("div.card-head.spans"), el("div.plots", [0, 1, 2, 3].map(() => el("figure.plot"))));
    let plotting = null;
    let scrubbing = null;
    const [head, status, steps, nodes, scrubs] = [0, 1, 2, 3, 4].map(() => el("div"));
    root.append(head, status, steps, plots, nodes, scrubs);
    const draw = () => {
        const { cluster, clusterError } = state;
        const details = cluster ? facts(
            ["Cluster", el("span.mono", cluster.clusterId)],
            ["Version", cluster.version],
            ["Nodes", `${cluster.nodes.filter(({ alive }) => alive).length} of ${plural(cluster.nodes.length, "node")}`],
            ["Catalog leader", cluster.catalogLeader === 0 ? "none known" : `node ${cluster.catalogLeader}`]) : null;
        update(head, pageHead("Overview", details, link("/metrics", "Metrics for Prometheus", { target: "_blank" })));
        if (!cluster) {
            update(status, clusterError ? problem(clusterError) : el("p.muted", "Asking the node…"));
            return;
        }
        const sample = state.samples.at(-1);
        update(status, clusterError && clusterError.name !== "NoAnswer" ? problem(clusterError) : null,
            health(cluster, sample), failures());
        plotting ??= import("./plot.js").then(({ showLoad }) => signal.aborted || showLoad(plots, signal)).catch(tellError);
        update(nodes, el("section.card", el("h2", "Nodes"), nodeTable(cluster, sample)));
        scrubbing ??= import("./scrubs.js").then(({ showScrubs }) => showScrubs(scrubs, signal)).catch(tellError);
    };
    listen(signal, draw);
    draw();
    poll(signal, 10_000, async () => {
        const { TableNames } = await call("ListTables", { Limit: 1 }, signal);
        update(steps, TableNames.length === 0 ? firstSteps() : null);
    });
}
