// Audit events: who has lately changed tables, keys, triggers or membership, or tried to.

import { call, poll } from "./cluster.js";
import { badge, dataTable, el, empty, moment, pageHead, problem, update } from "./dom.js";

const EVERY_MILLIS = 2000;
const HEADS = ["When", "Who", "Operation", { text: "Resource", class: "prose" }, "Outcome", "From"];
const KINDS = { done: "ok", denied: "bad", rejected: "", unknown: "warn" };

const row = ({ atMs, user, source, operation, resource, outcome }, place) => ({
    key: `${place}`,
    cells: [moment(atMs), user, operation, resource || "–", badge(outcome, KINDS[outcome]), source],
});

export function auditPage({ root, signal }) {
    const area = el("div", el("p.muted", "Asking the node…"));
    root.append(pageHead("Audit"), area);
    poll(signal, EVERY_MILLIS, async () => {
        const { events } = await call("Cluster.ListAuditEvents", {}, signal);
        update(area, events.length === 0
            ? empty("Nothing was changed yet", "Changes of tables, keys, triggers and membership appear here.")
            : el("section.card", dataTable("Audit events", HEADS, events.map(row))));
    }, (error) => update(area, problem(error)));
}
