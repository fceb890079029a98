// Items as rows: values shown by their type, cells that flash when they change, and are edited where they are.

import { call } from "./cluster.js";
import { input } from "./dialog.js";
import { button, dataTable, el, plural, tell, tellError, update } from "./dom.js";
import { openItem } from "./item.js";
import { changeOf, memberOf } from "./merge.js";
import { brief, idOf, isEqual, isVector, keyOf, keyText, line, parseItem, typed } from "./value.js";

/** Most attributes that a table of items shows unless they are chosen. */
export const COLUMNS_MAX = 12;
/** Most members of a set, list or map that a cell shows. The item's dialog has all. */
const MEMBERS_MAX = 12;
const TYPE_NAMES = {
    S: "string", N: "number", B: "binary", BOOL: "boolean", NULL: "null", L: "list", M: "map", SS: "set", NS: "set", BS: "set",
};

/** The names of all attributes: the keys, then those that most items have. */
export function namesOf(items, keys) {
    const counts = new Map();
    items.flatMap(Object.keys).forEach((name) => counts.set(name, (counts.get(name) ?? 0) + 1));
    const rest = [...counts.keys()].sort().sort((one, other) => counts.get(other) - counts.get(one));
    return [...new Set([...keys.map(({ name }) => name), ...rest])];
}

/** A value. Numbers get room for `decimals`, so that their points are aligned. */
export function valueView(value, decimals = 0) {
    const [type, content] = value ? typed(value) : [];
    const some = (members, show) => [members.slice(0, MEMBERS_MAX).map(show), members.length > MEMBERS_MAX && "…"];
    switch (type) {
        case undefined:
            return "";
        case "S":
            return content === "" ? el("span.literal", "empty") : brief(value, 60);
        case "N": {
            const missing = Math.max(0, decimals - (content.split(".")[1]?.length ?? 0));
            return el("span.number", { "data-room": missing > 0 && (content.includes(".") ? "" : ".") + "0".repeat(missing) }, content);
        }
        case "SS":
        case "NS":
        case "BS":
            return some(content, (member) => el("span.chip", brief({ [type[0]]: member }, 30)));
        case "L":
        case "M": {
            const members = Object.entries(content);
            // The first numbers of an embedding say less than its length does.
            const preview = members.length > MEMBERS_MAX && isVector(value) ? plural(members.length, "number")
                : brief({ S: members.slice(0, 4).map(([, member]) => brief(member, 28)).join(", ") || line(value) }, 28);
            return el("details.fold", el("summary", { title: plural(members.length, "member") }, preview),
                some(members, ([name, member]) => el("div", el("span.muted", `${name}: `), valueView(member))));
        }
        default:
            return el("span.literal", brief(value));
    }
}

/** How the values of a column are laid out. */
function layoutOf(items, name) {
    const values = items.map((item) => memberOf(item, name)).filter(Boolean);
    const isNumeric = values.length > 0 && values.every((value) => "N" in value);
    const decimals = isNumeric ? Math.min(8, Math.max(...values.map(({ N }) => N.split(".")[1]?.length ?? 0))) : 0;
    const types = new Set(values.map((value) => typed(value)[0]));
    return { name, isNumeric, decimals, type: types.size > 1 ? "mixed" : TYPE_NAMES[[...types][0]] };
}

function flash(cell, colour) {
    if (!matchMedia("(prefers-reduced-motion: reduce)").matches) {
        cell.animate([{ backgroundColor: `var(${colour})`, offset: 0 }], { duration: 1800, easing: "ease-in" });
    }
}

/** What a text means in the place of a value. A string stays one. Otherwise it is JSON, and no text is no attribute. */
function edited(before, text) {
    if (before && "S" in before) {
        return { S: text };
    }
    try {
        return text.trim() === "" ? undefined : parseItem(`{"value": ${text}}`, "plain").value;
    } catch (error) {
        if (before) {
            throw new Error(`${error.message.replace(/^Line.*?: /, "")}. Text needs quotation marks here.`);
        }
        return { S: text };
    }
}

/** Saves one attribute, unless somebody else has changed it. */
async function saveCell({ name: tableName, keys }, item, name, value) {
    const { [name]: _, ...rest } = item;
    const change = changeOf(item, value ? { ...rest, [name]: value } : rest, keys);
    try {
        await (change && call("UpdateItem", { TableName: tableName, Key: keyOf(item, keys), ...change }));
    } catch (error) {
        throw error.name === "ConditionalCheckFailedException"
            ? new Error(`Somebody else has changed ${name} meanwhile. Nothing is saved; Escape shows their value.`) : error;
    }
}

/** The grid of a table. `draw` takes `{items, columns, sort, isDescending}`, and whether differences are news. */
export function createGrid(table, { onSort, onSelect, onChange }) {
    const { keys } = table;
    const selected = new Set();
    let view = { items: [], columns: [] };
    let drawn = { items: new Map(), columns: [] };
    let editor = null; // while there is one, the rows stand still
    const choose = (ids, isChosen) => {
        ids.forEach((id) => (isChosen ? selected.add(id) : selected.delete(id)));
        draw(view);
        onSelect();
    };
    const box = (label, ids) =>
        el("input", { type: "checkbox", "aria-label": label, onchange: ({ target }) => choose(ids(), target.checked) });
    const close = () => {
        editor = null;
        draw(view, true);
    };
    const edit = ({ target }) => {
        const cell = target.closest("td");
        const name = drawn.columns[cell?.cellIndex - 1];
        if (editor || !name || target.closest("summary") || keys.some((key) => key.name === name)) {
            return;
        }
        const item = drawn.items.get(cell.parentNode.dataset.key);
        const before = memberOf(item, name);
        const text = before ? before.S ?? line(before) : "";
        if (/[\r\n]/.test(text)) {
            openItem(table, keyOf(item, keys), onChange).catch(tellError); // a field of one line would lose the others
            return;
        }
        const save = async () => {
            editor.readOnly = true;
            try {
                await saveCell(table, item, name, edited(before, editor.value));
                await onChange();
            } finally {
                editor.readOnly = false;
            }
            close();
        };
        const onkeydown = ({ key, isComposing }) =>
            isComposing || editor.readOnly || (key === "Enter" ? save().catch(tellError) : key === "Escape" && close());
        const onblur = () => setTimeout(() => editor?.value === text && !editor.readOnly && editor !== document.activeElement && close());
        editor = input(null, { class: "editor", "aria-label": `New value of ${name}`, value: text, onkeydown, onblur });
        cell.append(editor);
        editor.select();
    };
    const element = el("div.grid", { ondblclick: edit });

    function draw(next, isNews = false) {
        view = next;
        if (editor) {
            if (!isNews && editor.value !== editor.defaultValue) {
                tell("First save your edit with Enter, or discard it with Escape");
                editor.focus();
            }
            return;
        }
        const before = drawn.items;
        drawn = { items: new Map(view.items.map((item) => [idOf(item, keys), item])), columns: view.columns };
        [...selected].filter((id) => !drawn.items.has(id)).forEach((id) => selected.delete(id));
        const layouts = view.columns.map((name) => layoutOf(view.items, name));
        const heads = layouts.map(({ name, isNumeric, type }) => ({
            text: button(name, () => onSort(name), "sort", { "data-key": name }), class: isNumeric ? "num" : "",
            "data-type": type, "aria-sort": name === view.sort && (view.isDescending ? "descending" : "ascending"),
        }));
        const rows = [...drawn.items].map(([id, item]) => ({
            key: id,
            cells: [box(`Select ${keyText(keyOf(item, keys))}`, () => [id]), ...layouts.map(({ name, decimals }) =>
                (name === keys[0].name ? button(brief(item[name], 60), () => openItem(table, keyOf(item, keys), onChange), "link")
                    : valueView(memberOf(item, name), decimals)))],
        }));
        update(element, rows.length > 0 && dataTable("Items", [{ text: box("Select all", () => [...drawn.items.keys()]) }, ...heads], rows));
        for (const row of element.querySelectorAll("tr")) {
            const id = row.dataset.key;
            row.querySelector("input").checked = id ? selected.has(id) : selected.size === rows.length;
            const [old, item] = [before.get(id), drawn.items.get(id)];
            const hasChanged = (name) => name && !isEqual(memberOf(old, name), memberOf(item, name));
            // Most rows keep their object, and comparing long vectors takes time.
            if (isNews && item && item !== old && !isEqual(old && { M: old }, { M: item })) {
                [...row.cells].forEach((cell, i) => flash(cell, !old || hasChanged(view.columns[i - 1]) ? "--flash" : "--tint"));
                flash(row, old ? "--tint" : "--flash"); // the spare room behind the cells
            }
        }
    }
    return { element, draw, selection: () => [...selected].map((id) => drawn.items.get(id)) };
}
