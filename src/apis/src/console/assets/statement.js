// PartiQL statements on a table, and what they return.

import { call } from "./cluster.js";
import { button, dataTable, el, plural, problem, update } from "./dom.js";
import { namesOf, valueView } from "./grid.js";
import { memberOf } from "./merge.js";

const PAGE = 50;

/** A name as statements have it. */
const quoted = (name) => (/^[A-Za-z_][A-Za-z0-9_]*$/.test(name) ? name : `"${name}"`);

/** Executes statements. `onWrite` is called after one that may have changed items. */
export function statementCard({ name, keys, signal, onWrite }) {
    const text = el("textarea.mono", {
        id: "statement", rows: 3, spellcheck: "false", "aria-label": "PartiQL statement",
    });
    text.value = `SELECT * FROM ${quoted(name)} WHERE ${quoted(keys[0].name)} = ${keys[0].type === "N" ? "1" : "''"}`;
    const area = el("div");
    const draw = ({ Items: items, NextToken: next }, statement, before) => {
        const columns = namesOf(items, keys.filter((key) => items.some((item) => Object.hasOwn(item, key.name))));
        const rows = items.map((item) => ({
            key: JSON.stringify(item),
            cells: columns.map((column) => valueView(memberOf(item, column))),
        }));
        update(area, items.length === 0 ? el("p.muted", next ? "Nothing on this page." : "Done: no items.")
            : dataTable("Result", columns, rows),
        el("div.toolbar", { "data-key": next ?? "end" },
            items.length > 0 && el("span.muted", plural(before + items.length, "item"), next ? " so far" : ""),
            el("span.grow"), next && button("Next", () => run(statement, next, before + items.length), "small")));
    };
    const run = async (statement, next, before = 0) => {
        try {
            const request = { Statement: statement, Limit: PAGE, NextToken: next };
            draw(await call("ExecuteStatement", request, signal), statement, before);
            if (!/^\s*select/i.test(statement)) {
                onWrite();
            }
        } catch (error) {
            if (error.name !== "Aborted") {
                update(area, problem(error));
            }
        }
    };
    const start = () => run(text.value.trim().replace(/;$/, ""));
    text.addEventListener("keydown", (event) => {
        if (event.key === "Enter" && (event.ctrlKey || event.metaKey)) {
            event.preventDefault();
            start();
        }
    });
    return el("details.card", { "data-key": "statement" }, el("summary", el("h2", "PartiQL")), text,
        el("div.toolbar", button("Run", start, "small primary", { title: "Ctrl + Enter" })), area);
}
