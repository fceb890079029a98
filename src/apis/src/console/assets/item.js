// One item: made, changed and deleted, without undoing what others do to it meanwhile. It is read when it is opened; what is
// saved are the differences, on the condition that what they change is as it was. Otherwise the person decides.

import { call } from "./cluster.js";
import { field, openForm, segmented } from "./dialog.js";
import { button, el, problem, tell } from "./dom.js";
import { historyOf } from "./history.js";
import { changeOf, expectShown, merge } from "./merge.js";
import { compare, isEqual, keyFault, keyOf, keyText, line, parseItem, writeItem } from "./value.js";

/** How often a change is made anew on what others have changed beside it before the person is asked. */
const TRIES = 10;

const isSame = (one, other) => isEqual({ M: one }, { M: other });

/** Writes on a condition. Gives `{now}`, the item on which the condition failed, if there is one; else `{answer}`. */
async function write(operation, request) {
    try {
        return { answer: await call(operation, { ...request, ReturnValuesOnConditionCheckFailure: "ALL_OLD" }) };
    } catch (error) {
        if (error.name !== "ConditionalCheckFailedException") {
            throw error;
        }
        return { now: error.item };
    }
}

/** Asks PutItem for an item that is not there yet. */
const putNew = ({ name, keys }, item) => ({ TableName: name, Item: item, Expected: expectShown({}, [keys[0].name]) });

const read = async (tableName, key) =>
    (await call("GetItem", { TableName: tableName, Key: key, ConsistentRead: true })).Item;

/** Says what is in the way: a text, the values side by side, and what can be done. */
function obstacle(text, heads, rows, ...more) {
    const cell = (value) => el("td", value ? line(value) : el("span.muted", "not there"));
    return el("div.notice.warn", el("p", text), rows.length > 0 && el("div.scroll", el("table.images",
        el("thead", el("tr", ["Attribute", ...heads].map((head) => el("th", { scope: "col" }, head)))),
        el("tbody", rows.map(([path, ...values]) => el("tr", el("th", { scope: "row" }, path), values.map(cell)))))), more);
}

/** The form that changes an item, or makes one like `model` if none is shown. `table` is `{name, keys, createdMs, vectorSearch?}`. */
function editItem(table, opened, onDone, model = null) {
    const { name: tableName, keys } = table;
    let shown = opened; // what the text was made from, and the item has to be still
    let form = "plain";
    const example = Object.fromEntries(keys.map(({ name, type }) => [name, { [type]: type === "N" ? "1" : "" }]));
    const text = el("textarea.mono", { id: "item-text", spellcheck: "false", autofocus: true });
    text.value = writeItem({ ...example, ...shown ?? model }, form); // the key first
    text.rows = Math.min(16, Math.max(8, text.value.split("\n").length + 1));
    const turn = (next) => {
        try {
            text.value = writeItem(parseItem(text.value, form), next);
            form = next;
        } catch (error) {
            message.replaceChildren(problem(error));
            dialog.querySelector(`input[value=${form}]`).checked = true;
        }
    };
    const titleOf = (item) => `Item ${keyText(keyOf(item, keys))}`;
    const ask = (submit, notice) => {
        message.replaceChildren(notice);
        message.scrollIntoView({ block: "nearest" });
        action.textContent = submit;
        return false;
    };
    /** Puts what somebody wants on what the item is now into the text; what both have changed is shown. */
    const mergeInto = (before, mine, now, title, heads, row) => {
        const { item, clashes } = merge(before, mine, now);
        shown = now;
        text.value = writeItem(item, form);
        const takeTheirs = () => {
            text.value = writeItem(merge(before, parseItem(text.value, form), now, true).item, form);
            message.replaceChildren();
            action.textContent = "Save";
        };
        return clashes.length === 0 ? item : ask("Save mine", obstacle(title, heads, clashes.map(row),
            el("p", "The text contains your values. Save them over the current ones, edit them first, or ",
                button("take what is there now", takeTheirs, "link"), ".")));
    };
    const make = async (fresh) => {
        const { answer, now } = await write("PutItem", putNew(table, fresh));
        // If it is the same already, an earlier try has made it whose answer was lost.
        if (answer || isSame(now, fresh)) {
            return true;
        }
        const change = () => {
            const mine = { ...parseItem(text.value, form), ...keyOf(now, keys) };
            message.replaceChildren();
            action.textContent = "Save";
            dialog.querySelector("h2").textContent = titleOf(now);
            mergeInto({}, mine, now, "These attributes of the item differ from yours.", ["Now", "Yours"],
                ({ path, now: theirs, mine }) => [path, theirs, mine]);
        };
        const rows = compare(now, fresh).filter(({ change: kind }) => kind !== "same");
        return ask(action.textContent, obstacle("An item with this key is there already, so nothing is saved.",
            ["There", "Yours"], rows.map(({ path, old: theirs, new: mine }) => [path, theirs, mine]),
            el("p", "Give yours another key, or ", button("put yours into that item", change, "link"), ".")));
    };
    const save = async (wanted) => {
        let fresh = wanted;
        for (let tries = 0; tries < TRIES; tries += 1) {
            const change = changeOf(shown, fresh, keys);
            if (!change) {
                return true;
            }
            const { answer, now } = await write("UpdateItem", { TableName: tableName, Key: keyOf(shown, keys), ...change });
            if (answer) {
                return true;
            }
            if (!now) {
                shown = null;
                return ask("Make it again",
                    obstacle("Somebody has deleted this item since you opened it. Nothing is saved.", [], []));
            }
            fresh = mergeInto(shown, fresh, now,
                "Somebody else has changed the same attributes since you opened the item. Nothing is saved yet.",
                ["When you opened it", "Now", "Yours"], ({ path, shown: was, now: theirs, mine }) => [path, was, theirs, mine]);
            if (!fresh) {
                return false;
            }
        }
        throw new Error("Others change this item all the time: nothing is saved yet. Save again.");
    };
    const run = async () => {
        const fresh = parseItem(text.value, form);
        const fault = keyFault(fresh, keys);
        if (fault) {
            throw new Error(fault);
        }
        const isNew = !shown || !isSame(keyOf(shown, keys), keyOf(fresh, keys));
        const isDone = await (isNew ? make(fresh) : save(fresh));
        if (isDone) {
            tell(`${titleOf(fresh)} is ${isNew ? "made" : "saved"}`, "ok");
            onDone();
        }
        return isDone;
    };
    const remove = shown && button("Delete…", () => {
        dialog.close();
        deleteItem(table, shown ?? opened, onDone);
    }, "danger");
    const duplicate = shown && button("Duplicate", () => {
        const { name } = keys.at(-1);
        const item = parseItem(text.value, form);
        dialog.close();
        editItem(table, null, onDone, { ...item, [name]: opened[name].S ? { S: `${opened[name].S}-copy` } : example[name] });
    });
    const similar = opened && table.vectorSearch?.indexFor(opened) && button("Find similar", () => {
        dialog.close();
        return table.vectorSearch.findSimilar(opened);
    });
    if (similar) {
        text.addEventListener("input", () => { similar.disabled = true; }); // closing would discard what was typed
    }
    const { dialog, message, action } = openForm(shown ? titleOf(shown) : "New item", [
        segmented("item-form", "Form", [["plain", "Plain JSON"], ["typed", "DynamoDB JSON"]], form, turn),
        field("Item", text, shown ? `As it was when you opened it. Another ${keys.map(({ name }) => name).join(" or ")} creates a new item; this one stays.`
            : "Sets and binaries keep their type: {\"SS\": [\"a\"]}."),
    ], { submit: shown ? "Save" : "Make the item", run, wide: true, extra: [remove, duplicate, similar] });
    if (opened) {
        const closed = new AbortController();
        dialog.addEventListener("close", () => closed.abort());
        dialog.classList.add("with-history");
        dialog.append(historyOf(table, keyOf(opened, keys), closed.signal));
    }
}

/** Asks, then deletes an item, if it still is what was shown. */
function deleteItem(table, opened, onDone) {
    const { name: tableName, keys } = table;
    const key = keyOf(opened, keys);
    let shown = opened;
    const ask = (submit, text, heads, now, ...more) => {
        const rows = compare(shown, now).filter(({ change }) => change !== "same");
        message.replaceChildren(obstacle(text, heads, rows.map(({ path, old, new: fresh }) => [path, old, fresh]), more));
        action.textContent = submit;
        return false;
    };
    const putBack = async (item) => {
        const { answer } = await write("PutItem", putNew(table, item));
        dialog.close();
        tell(`Item ${keyText(key)} ${answer ? "is restored" : "exists already: somebody has created it again"}`);
        onDone();
    };
    const run = async () => {
        const now = await read(tableName, key);
        const { answer, now: changed } = now && isSame(now, shown)
            ? await write("DeleteItem", {
                TableName: tableName, Key: key, ReturnValues: "ALL_OLD", Expected: expectShown(shown, Object.keys(shown)),
            }) : { now };
        if (changed) {
            ask("Delete it as it is now", "Somebody has changed this item since you opened it. It is not deleted.",
                ["When you opened it", "Now"], changed);
            shown = changed;
            return false;
        }
        onDone();
        // No condition can name what was added since it was read.
        if (answer && !isSame(answer.Attributes, shown)) {
            return ask("Leave it deleted", "Somebody changed this item just before it was deleted.",
                ["When you opened it", "When it was deleted"], answer.Attributes,
                el("p", button("Put it back", () => putBack(answer.Attributes))));
        }
        tell(`Item ${keyText(key)} ${answer ? "is deleted" : "was deleted already"}`);
        return true;
    };
    const { dialog, message, action } = openForm("Delete an item", el("p", `This deletes the item ${keyText(key)}. `
        + "You can get it back only from a stream with old images, a backup or point-in-time recovery."),
        { submit: "Delete the item", kind: "danger", run });
}

/** Opens the form that makes an item. */
export const newItem = (table, onDone) => editItem(table, null, onDone);

/** Reads an item and opens the form that changes it. */
export async function openItem(table, key, onDone) {
    const item = await read(table.name, key);
    if (item) {
        editItem(table, item, onDone);
    } else {
        tell(`Item ${keyText(key)} was deleted meanwhile`);
        onDone();
    }
}
