// Items from a file and into one. A file is checked completely before anything is written.

import { call } from "./cluster.js";
import { field, openForm, select } from "./dialog.js";
import { count, dataTable, el, plural, tell } from "./dom.js";
import { namesOf, valueView } from "./grid.js";
import { errorAt, parse } from "./json.js";
import { memberOf } from "./merge.js";
import { idOf, itemAt, keyFault, line, numberFault } from "./value.js";

const FILE_BYTES_MAX = 50 * 2 ** 20;
const BATCH = 25;
const TRIES = 8;
const ADVICE = "The command `watertable load` takes more formats, and any size.";

/** Does the requests of BatchWriteItem. `goesOn` hears how many are done, and may return false to stop. */
export async function writeAll(tableName, requests, goesOn = () => true) {
    for (let done = 0; done < requests.length && goesOn(done); done += BATCH) {
        let rest = requests.slice(done, done + BATCH);
        for (let tries = 0; rest; tries += 1) {
            if (tries === TRIES) {
                throw new Error(`The cluster is too busy: ${count(done)} of ${count(requests.length)} are done.`);
            }
            await (tries > 0 && new Promise((wake) => { setTimeout(wake, 25 * 2 ** tries); }));
            rest = memberOf((await call("BatchWriteItem", { RequestItems: { [tableName]: rest } })).UnprocessedItems, tableName);
        }
    }
}

/** The items of a JSON text, `{at, item}`: in lines, in an array, or wrapped as AWS's tools do. */
function fromJson(text, table) {
    const unwrap = (node) => {
        const member = (name) => node.members?.find((one) => one.name === name)?.node;
        const inner = !member(table.keys[0].name) && ["Items", "Item", "PutRequest", table.name].map(member).find(Boolean);
        return node.items?.flatMap(unwrap) ?? (inner ? unwrap(inner) : [node]);
    };
    const formOf = ({ members }) => (members?.every(({ node }) => node.kind === "object") ? "typed" : "untyped");
    return parse(text, true).flatMap(unwrap).map((node) => ({ at: node.at, item: itemAt(text, node, formOf(node)) }));
}

/** The rows of CSV: `{at, fields}`. Source: RFC 4180. */
function rowsOf(text) {
    const delimiter = /^(?:"[^"]*"|[^",;\t\n])*([,;\t])/.exec(text)?.[1] ?? ",";
    const pattern = new RegExp(`(?:"([^"]*(?:""[^"]*)*)"|(?!")([^${delimiter}\\r\\n]*))(${delimiter}|[\\r\\n]+|$)`, "y");
    const rows = [];
    for (let end = ""; pattern.lastIndex < text.length || end === delimiter;) {
        const at = pattern.lastIndex;
        const found = pattern.exec(text);
        if (!found) {
            throw errorAt(text, at, "A quotation mark is not closed");
        }
        if (end !== delimiter) {
            rows.push({ at, fields: [] });
        }
        rows.at(-1).fields.push(found[1]?.replaceAll('""', '"') ?? found[2]);
        end = found[3];
    }
    return rows;
}

/** The items of CSV. Keys have the types that the table gives them; those of other columns are guessed. */
function fromCsv(text, table) {
    const [{ fields: header }, ...rows] = rowsOf(text);
    const names = header.map((name) => name.trim());
    if (names.includes("") || new Set(names).size < names.length) {
        throw errorAt(text, 0, "Each column needs a name of its own");
    }
    const types = names.map((name, i) => {
        const all = (fits) => rows.every(({ fields }) => !fields[i] || fits(fields[i]));
        return table.types.get(name) ?? (all((one) => !numberFault(one) && !/^0\d|^\d+e\d/i.test(one)) ? "N"
            : all((one) => /^(true|false)$/i.test(one)) ? "BOOL" : "S");
    });
    return rows.map(({ at, fields }) => {
        const fault = fields.length !== names.length ? `The header has ${names.length} fields, and this row ${fields.length}`
            : fields.map((one, i) => one && types[i] === "N" && numberFault(one)).find(Boolean);
        if (fault) {
            throw errorAt(text, at, fault);
        }
        const members = fields.map((one, i) => one && [names[i], { [types[i]]: types[i] === "BOOL" ? /^t/i.test(one) : one }]);
        return { at, item: Object.fromEntries(members.filter(Boolean)) };
    });
}

async function textOf(file) {
    const [first, second] = new Uint8Array(await file.slice(0, 2).arrayBuffer());
    const bytes = first === 0x1f && second === 0x8b ? file.stream().pipeThrough(new DecompressionStream("gzip")) : file.stream();
    const reader = bytes.pipeThrough(new TextDecoderStream("utf-8", { fatal: true })).getReader();
    let text = "";
    for (let piece = await reader.read(); !piece.done; piece = await reader.read()) {
        text += piece.value;
        if (text.length > FILE_BYTES_MAX) {
            throw new Error("It has more than 50 MiB");
        }
    }
    return text;
}

/** The items of a file. Of two with the same key, the later one counts. */
async function itemsOf(table, file) {
    const text = await textOf(file);
    const items = new Map();
    for (const { at, item } of /^\s*([{[]|$)/.test(text) ? fromJson(text, table) : fromCsv(text, table)) {
        const fault = keyFault(item, table.keys);
        if (fault) {
            throw errorAt(text, at, fault);
        }
        items.set(idOf(item, table.keys), item);
    }
    return [...items.values()];
}

/** Shows what a file contains, and imports it if the person agrees. */
export async function importFile(table, file, onDone) {
    const items = await itemsOf(table, file).catch((error) => { throw new Error(`${file.name}: ${error.message}. ${ADVICE}`); });
    const [what, first] = [plural(items.length, "item"), items.slice(0, 5)];
    const names = namesOf(first, table.keys);
    const progress = el("progress", { max: items.length, hidden: true, "aria-label": "Imported" });
    const run = async () => {
        progress.hidden = false;
        const goesOn = (done) => { progress.value = done; return dialog.open; };
        await writeAll(table.name, items.map((Item) => ({ PutRequest: { Item } })), goesOn).finally(onDone);
        tell(dialog.open ? `${what} imported` : "The import is stopped. What it has written stays.");
    };
    const { dialog } = openForm(`Import ${file.name}`, [
        dataTable("The first items", names, first.map((item) => ({ cells: names.map((name) => valueView(memberOf(item, name))) }))),
        el("p.muted", "They replace items that have the same key."), progress,
    ], { submit: `Import ${what}`, run, wide: true });
}

const csvLine = (fields) => fields.map((text) => (/[",;\t\r\n]/.test(text) ? `"${text.replaceAll('"', '""')}"` : text)).join();
/** Spreadsheets run a cell that begins like a formula, unless an apostrophe comes first. */
const csvText = (text) => (/^[\t\r\n]|^[\s\0]*[=+\-@＝＋－＠]/.test(text) ? `'${text}` : text);
const csvField = (value) => (!value ? "" : value.N ? line(value) : csvText(value.S ?? value.B ?? line(value)));
/** Without it, Excel does not read a file as UTF-8. */
const BYTE_ORDER_MARK = "\ufeff";

/** Saves the items that are shown. */
export function exportItems(tableName, items, columns, isOfIndex) {
    const formats = {
        json: ["DynamoDB JSON: all attributes, with their types", () => items.map((Item) => JSON.stringify({ Item }))],
        csv: ["CSV: the columns shown",
            () => [columns.map(csvText), ...items.map((item) => columns.map((name) => csvField(memberOf(item, name))))].map(csvLine)],
    };
    const format = select("export-format", Object.entries(formats).map(([ending, [text]]) => [ending, text]));
    const run = () => {
        const lines = formats[format.value][1]().map((text) => `${text}\n`);
        const href = URL.createObjectURL(new Blob([format.value === "csv" ? BYTE_ORDER_MARK : "", ...lines]));
        el("a", { href, download: `${tableName}.${format.value}` }).click();
        URL.revokeObjectURL(href);
    };
    openForm(`Export ${plural(items.length, "item")}`, [
        field("Format", format, `For the whole table: watertable export --table ${tableName}`),
        isOfIndex && el("p.caution", "These are entries of an index. They may lack attributes of their items."),
    ], { submit: "Download", run });
}
