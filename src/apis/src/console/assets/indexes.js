// The secondary indexes of a table: how they are, the form that defines one, and adding and deleting them.

import { call } from "./cluster.js";
import { confirm, field, input, openForm, select } from "./dialog.js";
import { badge, button, bytes, count, dataTable, el, tell } from "./dom.js";

/** What names of tables and indexes look like. */
export const NAME = "[a-zA-Z0-9_.\\-]{3,255}";
const KEY_TYPES = [["S", "string"], ["N", "number"], ["B", "binary"]];
export const TYPE_NAMES = Object.fromEntries(KEY_TYPES);
const KINDS = [["GLOBAL", "Global: any key"], ["LOCAL", "Local: another sort key"]];
const CONTENTS = [["ALL", "Whole items"], ["KEYS_ONLY", "Only keys"], ["INCLUDE", "Keys and these attributes"]];

/** A key attribute of gRPC's messages: `{name, type}` with DynamoDB's type. */
export const keyFrom = ({ name, type }) => ({ name, type: type.replace("SCALAR_TYPE_", "") });

export const keyChip = ({ name, type }, title) =>
    el("span.key", { title }, name, el("span.muted", ` ${TYPE_NAMES[type]}`));

/**
 * The fields of a key attribute. `value` gives it as gRPC's messages have it; null if it is empty.
 * @param {*} hint
 */
export function keyFields(id, label, hint = null, properties = {}) {
    const name = input(id, { maxlength: 255, ...properties });
    const type = select(`${id}-type`, KEY_TYPES, "S", { "aria-label": `Type of the ${label.toLowerCase()}` });
    return {
        name,
        element: el("div.pair", field(label, name, hint), field("Type", type)),
        value: () => (name.value === "" ? null : { name: name.value, type: `SCALAR_TYPE_${type.value}` }),
    };
}

/** The fields that say which attributes an index contains. `value` gives these members of the index. */
export function projectionFields(id) {
    const contents = select(`${id}-contents`, CONTENTS, "ALL");
    const attributes = input(`${id}-attributes`, { placeholder: "total, status" });
    const attributesField = field("Attributes", attributes, "Separated by commas.");
    const change = () => {
        attributesField.hidden = contents.value !== "INCLUDE";
        attributes.required = !attributesField.hidden;
    };
    contents.addEventListener("change", change);
    change();
    return {
        elements: [field("Contains", contents), attributesField],
        value: () => ({
            projectionType: `PROJECTION_TYPE_${contents.value}`,
            nonKeyAttributes: contents.value === "INCLUDE"
                ? attributes.value.split(",").map((part) => part.trim()).filter(Boolean) : [],
        }),
    };
}

/** The fields that define an index. `value` gives it as gRPC's messages have it. */
function indexFields(id, mayBeLocal) {
    const name = input(`${id}-name`, { required: true, pattern: NAME, placeholder: "by-customer", autofocus: true });
    const kind = select(`${id}-kind`, KINDS, "GLOBAL");
    const partition = keyFields(`${id}-hash`, "Partition key", null, { required: true, placeholder: "customer" });
    const sort = keyFields(`${id}-range`, "Sort key", null, { placeholder: "none" });
    const projection = projectionFields(id);
    const change = () => {
        const isLocal = kind.value === "LOCAL";
        partition.element.hidden = isLocal;
        partition.name.required = !isLocal;
        sort.name.required = isLocal;
    };
    kind.addEventListener("change", change);
    change();
    return {
        elements: [
            field("Name of the index", name), mayBeLocal && field("Kind", kind), partition.element, sort.element,
            projection.elements,
        ],
        value: () => ({
            indexName: name.value,
            kind: `INDEX_KIND_${kind.value}`,
            partitionKey: kind.value === "LOCAL" ? [] : [partition.value()],
            sortKey: [sort.value()].filter(Boolean),
            ...projection.value(),
        }),
    };
}

/** The indexes of a table to be created: none at first. `value` gives them. */
export function newIndexes() {
    const list = el("div.indexes");
    const all = new Map();
    let last = 0;
    const add = () => {
        last += 1;
        const { elements, value } = indexFields(`index-${last}`, true);
        const remove = () => {
            all.delete(fieldset);
            fieldset.remove();
        };
        const fieldset = el("fieldset.index", el("legend", `Index ${last}`), elements,
            el("div", button("Remove", remove, "small quiet", { "aria-label": `Remove index ${last}` })));
        all.set(fieldset, value);
        list.append(fieldset);
        fieldset.querySelector("input").focus();
    };
    return {
        element: el("div", list, button("Add an index", add, "small"),
            el("span.hint", " It finds items by other attributes than the key.")),
        value: () => [...all.values()].map((value) => value()),
    };
}

function addIndex(tableName, onDone) {
    const { elements, value } = indexFields("index", false);
    openForm(`Add an index to ${tableName}`, [
        el("p", "It finds items by other attributes than the key of the table. The items that are there are copied first; "
            + "the table is used as before meanwhile."),
        elements,
    ], {
        submit: "Add index",
        run: async () => {
            const index = value();
            await call("Tables.CreateIndex", { tableName, index });
            tell(`Index ${index.indexName} is being created`, "ok");
            onDone();
        },
    });
}

function deleteIndex(tableName, indexName, reads, onDone) {
    confirm(`Delete index ${indexName}`, `${reads} of this index will fail. The items of ${tableName} are kept. `
        + "To get the index back, add it again: it is then rebuilt from the items.",
        "Delete the index", async () => {
            await call("Tables.DeleteIndex", { tableName, indexName });
            tell(`Index ${indexName} is deleted`);
            onDone();
        });
}

/** The button that deletes an index after asking. `reads` names the requests that will fail without the index. */
export const deleteIndexButton = (tableName, indexName, reads, onDone) =>
    el("div.actions", button("Delete", () => deleteIndex(tableName, indexName, reads, onDone), "small quiet",
        { "aria-label": `Delete index ${indexName}` }));

export function contentsOf({ projectionType, nonKeyAttributes }) {
    const texts = {
        PROJECTION_TYPE_ALL: "whole items", PROJECTION_TYPE_KEYS_ONLY: "keys",
        PROJECTION_TYPE_INCLUDE: ["keys", ...nonKeyAttributes].join(", "),
    };
    return texts[projectionType];
}

export function statusOf({ status, copiedPercent }) {
    if (status === "INDEX_STATUS_ACTIVE") {
        return badge("active", "ok");
    }
    return [badge("creating", "warn"), copiedPercent == null ? null : ` ${copiedPercent} % of the items copied`];
}

function indexRow(tableName, described, onDone) {
    const { index, itemCount, sizeBytes } = described;
    const { indexName: name, partitionKey, sortKey } = index;
    const isGlobal = index.kind === "INDEX_KIND_GLOBAL";
    const chips = (keys, title) => keys.map((key) => keyChip(keyFrom(key), title));
    return {
        key: `index-${name}`,
        cells: [
            el("strong", name), isGlobal ? "global" : "local",
            [chips(partitionKey, "Partition key"), chips(sortKey, "Sort key")], contentsOf(index), statusOf(described),
            count(itemCount), bytes(sizeBytes),
            isGlobal && deleteIndexButton(tableName, name, "Queries and scans", onDone),
        ],
    };
}

/** The indexes of a table, as DescribeTable of gRPC has them. */
export function indexesCard(tableName, indexes, onDone) {
    const heads = [
        "Name", { text: "Kind", title: "A local index changes together with the item; a global one follows at once" }, "Key",
        "Contains", "Status", { text: "Entries", class: "num" }, { text: "Size", class: "num" }, "",
    ];
    return el("section.card", el("div.card-head", el("h2", "Indexes"), el("span.grow"),
        button("Add index", () => addIndex(tableName, onDone), "small")),
    indexes.length === 0 ? el("p.muted", "None: queries use the key of the table only.")
        : dataTable("Indexes", heads, indexes.map((described) => indexRow(tableName, described, onDone))));
}
