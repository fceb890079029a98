// Ctrl+K: one field that leads to pages, tables, items and actions.

import { call, forEach, listTables, state } from "./cluster.js";
import { input, openDialog } from "./dialog.js";
import { el, tellError } from "./dom.js";
import { loadExample } from "./example.js";
import { askedIn, requestOf } from "./search.js";
import { keysOf } from "./tables.js";

const SHOWN_MAX = 10;
/** In how many tables a text is tried as a partition key, once typing pauses. */
const TABLES_MAX = 20;
const PAUSE_MILLIS = 200;

const goTo = (hash) => () => { location.hash = hash; };

/** A choice, if the table has items with this partition key. */
async function itemsWith(text, tableName, signal) {
    const query = new URLSearchParams({ key: text });
    const { Table: table } = await call("DescribeTable", { TableName: tableName }, signal);
    const [operation, request] = requestOf(tableName, { hashes: keysOf(table).slice(0, 1) }, askedIn(query));
    const { Count: found } = await call(operation, { ...request, Limit: 1 }, signal);
    return found > 0 && { kind: "item", text: `${text} in ${tableName}`, run: goTo(`#/tables/${tableName}?${query}`) };
}

export function openPalette(pages) {
    const onPage = [...document.querySelectorAll(":is(.page-head, .card-head, .switch-panel) :is(button, .button), [data-key=theme]")];
    const actions = new Map([
        ["Create table", goTo("#/tables?new")], ["Create trigger", goTo("#/triggers?new")], ["Load example data", loadExample],
        ...onPage.map((element) => [element.textContent, () => element.click()]),
    ]);
    const fixed = [
        ...pages.map(({ path, title }) => ({ kind: "page", text: title, run: goTo(`#/${path}`) })),
        ...[...actions].map(([text, run]) => ({ kind: "action", text, run })),
        ...state.triggers.map((one) => ({ kind: "trigger", text: one.name || one.target, run: goTo(`#/triggers/${one.triggerId}`) })),
    ];
    let [tables, items, shown, at, typing] = [[], [], [], 0, new AbortController()];
    const list = el("ul", { id: "choices", role: "listbox", "aria-label": "Choices" });
    const none = el("p.muted", "Nothing found. Items are found by their whole partition key.");
    const choose = (choice) => {
        dialog.close();
        Promise.resolve().then(choice.run).catch(tellError);
    };
    const draw = () => {
        const words = field.value.toLowerCase().split(" ");
        const all = [...tables.map((text) => ({ kind: "table", text, run: goTo(`#/tables/${text}`) })), ...fixed];
        shown = [...all.filter(({ text }) => words.every((word) => text.toLowerCase().includes(word))).slice(0, SHOWN_MAX), ...items];
        list.replaceChildren(...shown.map((choice, i) =>
            el("li", { id: `choice-${i}`, role: "option", "aria-selected": String(i === at), onclick: () => choose(choice) },
                el("span", choice.text), el("span.muted", choice.kind))));
        none.hidden = shown.length > 0;
        field.setAttribute("aria-activedescendant", shown.length > 0 ? `choice-${at}` : "");
    };
    const oninput = async () => {
        typing.abort();
        [items, at, typing] = [[], 0, new AbortController()];
        const [{ signal }, text] = [typing, field.value.trim()];
        draw();
        await new Promise((wake) => { setTimeout(wake, PAUSE_MILLIS); });
        const open = tables.filter((name) => location.hash.split("?")[0] === `#/tables/${name}`);
        const searched = text ? [...new Set([...open, ...tables])].slice(0, TABLES_MAX) : [];
        // A text that is no key of a table, or a table that may not be read, gives no choice.
        const found = await forEach(searched, (name) => itemsWith(text, name, signal).catch(() => null));
        if (!signal.aborted) {
            items = found.filter(Boolean);
            draw();
        }
    };
    const onkeydown = (event) => {
        const step = { ArrowDown: 1, ArrowUp: -1, Enter: 0 }[event.key];
        if (step !== undefined && shown.length > 0) {
            event.preventDefault();
            at = (at + step + shown.length) % shown.length;
            (step === 0 ? choose : draw)(shown[at]);
        }
    };
    const field = input("palette", {
        role: "combobox", "aria-label": "Search", "aria-controls": "choices", "aria-expanded": "true", autofocus: true,
        placeholder: "A table, the key of an item, an action", oninput, onkeydown,
    });
    const dialog = openDialog("Go to", el("div.body", field, list, none));
    dialog.classList.add("palette");
    draw();
    listTables().then((names) => { tables = names; return oninput(); }).catch(tellError);
}
