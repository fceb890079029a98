// Which items are asked for: as a form, as the address of the page, and as a request of Query or Scan.

import { input, select } from "./dialog.js";
import { button, el } from "./dom.js";
import { keyFrom } from "./indexes.js";
import { isBase64, numberFault } from "./value.js";

const COMPARISONS = [["=", "="], ["<", "<"], ["<=", "≤"], [">", ">"], [">=", "≥"], ["begins_with", "begins with"]];
const CONDITIONS = [["", "any"], ...COMPARISONS, ["between", "between"]];
const FILTERS = [
    ...COMPARISONS, ["<>", "≠"], ["contains", "contains"], ["attribute_exists", "exists"], ["attribute_not_exists", "is missing"],
];
const takesValue = (operator) => !operator.startsWith("attribute_");
const oneOf = (choices, text) => (choices.find(([value]) => value === text) ?? choices[0])[0];

/** What the query of an address asks for. `after` is the key before the page, as JSON. */
export function askedIn(query) {
    const text = (name) => query.get(name) ?? "";
    return {
        index: text("index"), hashes: query.getAll("key"), operator: oneOf(CONDITIONS, text("op")), from: text("from"),
        to: text("to"), sort: text("sort"), isDescending: query.has("descending"), columns: query.getAll("column"),
        after: text("after"),
        filters: query.getAll("where").map((name, i) =>
            ({ name, operator: oneOf(FILTERS, query.getAll("is")[i]), text: query.getAll("value")[i] ?? "" })),
    };
}

/** The other way. */
export function queryOf({ index, hashes, operator, from, to, sort, isDescending, columns, after, filters }) {
    const single = { index, op: operator, from, to, sort, descending: isDescending, after };
    return new URLSearchParams([
        ...hashes.map((text) => ["key", text]), ...Object.entries(single).filter(([, value]) => value),
        ...filters.flatMap((filter) => [["where", filter.name], ["is", filter.operator], ["value", filter.text]]),
        ...columns.map((name) => ["column", name]),
    ]);
}

/** An attribute value of a key, from what was typed. */
export function keyValue({ name, type }, text) {
    if (type === "N") {
        const fault = numberFault(text.trim());
        if (fault) {
            throw new Error(`${name}: ${fault}`);
        }
        return { N: text.trim() };
    }
    if (type === "B" && !isBase64(text)) {
        throw new Error(`${name}: base64 text is expected`);
    }
    return { [type]: text };
}

/** An index as something to read from: its name, its partition key, the first attribute of its sort key, and all keys. */
export function sourceOf({ index }, tableKeys) {
    const [hashes, ranges] = [index.partitionKey, index.sortKey].map((keys) => keys.map(keyFrom));
    const own = [...hashes, ...ranges];
    const others = tableKeys.filter(({ name }) => own.every((key) => key.name !== name));
    return { index: index.indexName, hashes, range: ranges[0], keys: [...own, ...others] };
}

/** The values that a text may mean: 7 equals a number or a string, but is less only than numbers; "7" is a string. */
function meanings({ operator, text }) {
    if (/^".*"$/.test(text)) {
        return [{ S: text.slice(1, -1) }];
    }
    const isOrdered = /^[<>]=?$/.test(operator);
    const word = new Map([["true", { BOOL: true }], ["false", { BOOL: false }], ["null", { NULL: true }]]).get(text);
    const other = numberFault(text) ? !isOrdered && word : { N: text };
    return other && operator !== "begins_with" ? [other, ...(isOrdered ? [] : [{ S: text }])] : [{ S: text }];
}

/** Whether the node returns the items in the order asked for. */
export const isSortedByNode = ({ range }, { sort, hashes }) => !sort || (hashes.length > 0 && sort === range?.name);

/** The operation and the request that read what is asked for. */
export function requestOf(tableName, source, asked) {
    const [names, values] = [{}, {}];
    const placeholder = (all, prefix, content) => {
        const name = prefix + Object.keys(all).length;
        all[name] = content;
        return name;
    };
    const test = (path, operator, ...operands) => {
        const words = operands.map((value) => placeholder(values, ":v", value));
        return /_|contains/.test(operator) ? `${operator}(${[path, ...words].join(", ")})`
            : `${path} ${operator.toUpperCase()} ${words.join(" AND ")}`;
    };
    const ofKey = (key, operator, ...texts) =>
        test(placeholder(names, "#n", key.name), operator, ...texts.map((text) => keyValue(key, text)));
    const isQuery = asked.hashes.length > 0;
    const conditions = isQuery ? source.hashes.map((key, i) => ofKey(key, "=", asked.hashes[i] ?? "")) : [];
    const filters = asked.filters.map((filter) => {
        const path = placeholder(names, "#n", filter.name);
        const tests = takesValue(filter.operator) ? meanings(filter).map((value) => test(path, filter.operator, value))
            : [test(path, filter.operator)];
        return tests.length > 1 ? `(${tests.join(filter.operator === "<>" ? " AND " : " OR ")})` : tests[0];
    });
    if (source.range && asked.operator) {
        const texts = asked.operator === "between" ? [asked.from, asked.to] : [asked.from];
        (isQuery ? conditions : filters).push(ofKey(source.range, asked.operator, ...texts));
    }
    const unlessEmpty = (all) => (Object.keys(all).length > 0 ? all : undefined);
    return [isQuery ? "Query" : "Scan", {
        TableName: tableName, IndexName: source.index || undefined,
        KeyConditionExpression: conditions.join(" AND ") || undefined, FilterExpression: filters.join(" AND ") || undefined,
        ExpressionAttributeNames: unlessEmpty(names), ExpressionAttributeValues: unlessEmpty(values),
        ScanIndexForward: isQuery && asked.isDescending && isSortedByNode(source, asked) ? false : undefined,
    }];
}

function filterRow({ name, operator, text }, onRemove) {
    const value = input(null, { "aria-label": "Value of the filter", placeholder: 'text, 7 or "7"', value: text, hidden: !takesValue(operator) });
    const onchange = ({ target }) => { value.hidden = !takesValue(target.value); };
    const row = el("div.toolbar.filter",
        input(null, { "aria-label": "Filter by", placeholder: "attribute", value: name, list: "attribute-names" }),
        select(null, FILTERS, operator, { "aria-label": "Comparison", onchange }), value,
        button("×", () => { row.remove(); onRemove(); }, "quiet", { "aria-label": "Remove the filter" }));
    return row;
}

/** The form. `onAsk` hears of what has changed. */
export function searchForm(sources, { hashes, range }, asked, onAsk) {
    const source = select("find-source", sources.map(({ index }) => [index, index || "Table"]), asked.index, {
        "aria-label": "Table or index to read",
        onchange: () => onAsk({ ...askedIn(new URLSearchParams()), index: source.value }),
    });
    const hashInputs = hashes.map((_, i) => input(i === 0 ? "find-hash" : `find-hash-${i}`,
        { placeholder: "all items", "data-filter": i === 0, value: asked.hashes[i] }));
    const from = input("find-range", { "aria-label": "Sort key", value: asked.from });
    const to = input("find-range-to", { "aria-label": "Up to", value: asked.to });
    const reveal = () => {
        from.hidden = operator.value === "";
        to.hidden = operator.value !== "between";
    };
    const operator = select("find-operator", CONDITIONS, asked.operator,
        { "aria-label": "Condition on the sort key", onchange: reveal });
    reveal();
    const ask = (event) => {
        event?.preventDefault();
        const filters = [...form.querySelectorAll(".filter")].map(({ children: [name, comparison, text] }) =>
            ({ name: name.value, operator: comparison.value, text: text.value }));
        const texts = hashInputs.map(({ value }) => value);
        onAsk({
            hashes: texts.some(Boolean) ? texts : [], operator: operator.value, from: from.value, to: to.value,
            filters: filters.filter(({ name }) => name),
        });
    };
    const addFilter = () => form.appendChild(filterRow({ name: "", operator: "=", text: "" }, ask)).firstChild.focus();
    const form = el("form.search", { onsubmit: ask, role: "search" },
        el("div.toolbar", sources.length > 1 && source,
            hashes.map(({ name }, i) => [el("label", { for: hashInputs[i].id }, name, el("span.muted", " =")), hashInputs[i]]),
            range && [el("label", { for: "find-operator" }, range.name), operator, from, to],
            el("button", { type: "submit" }, "Find"), button("+ Filter", addFilter, "quiet")),
        asked.filters.map((filter) => filterRow(filter, ask)));
    return form;
}
