// Items from a file and into one. A file is checked completely before anything is written.

import { call } from "./cluster.js";
import { checkbox, field, input, openForm, select } from "./dialog.js";
import { count, dataTable, el, plural, problem, tell } from "./dom.js";
import { namesOf, valueView } from "./grid.js";
import { memberOf } from "./merge.js";
import { idOf, line, TYPE_NAMES } from "./value.js";

const FILE_BYTES_MAX = 50 * 2 ** 20;
/** As much as fits a request in base64. */
const UPLOAD_BYTES_MAX = 11 * 2 ** 20;
const BATCH = 25;
const TRIES = 8;
const ADVICE = "The command `watertable load` takes folders, and files of any size.";
const TYPES = [["S", "string"], ["N", "number"], ["BOOL", "boolean"], ["B", "binary, in base64"], ["JSON", "JSON"], ["TYPED", "typed JSON or string"]];
const TEXT_SETTINGS = [["Delimiter", "; or tab"], ["Decimal", "point or comma"], ["Encoding", "windows-1250"], ["Sheet", "its name"], ["Missing", "n/a"]];
const FLAG_SETTINGS = [
    ["NoQuotes", "Quotation marks are ordinary characters (--no-quotes)"],
    ["KeepSpaces", "Keep spaces around values (--keep-spaces)"],
    ["LastWins", "Of several rows with the same key, keep the last one (--last-wins)"],
    ["Partial", "Import a file that seems to be only a part (--partial)"],
    ["MixedTypes", "Allow other types than in the table's items (--mixed-types)"],
];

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

/** The file in base64. One that is too large for a request is compressed. */
async function contentOf(file) {
    const isLarge = file.size > UPLOAD_BYTES_MAX && file.size <= FILE_BYTES_MAX;
    const blob = isLarge ? await new Response(file.stream().pipeThrough(new CompressionStream("gzip"))).blob() : file;
    if (blob.size > UPLOAD_BYTES_MAX) {
        throw new Error(`${file.name} is too large. ${ADVICE}`);
    }
    const reader = new FileReader();
    await new Promise((onload, fail) => Object.assign(reader, { onload, onerror: () => fail(reader.error) }).readAsDataURL(blob));
    return reader.result.split("base64,").slice(1).at(-1) ?? "";
}

/** The requests of a page. A batch may have a key only once, and of two the later one counts. */
function distinct(requests, table) {
    const idOfRequest = (request) => idOf(request.PutRequest?.Item ?? request.DeleteRequest.Key, table.keys);
    return [...new Map(requests.map((request) => [idOfRequest(request), request])).values()];
}

/** What the node has made of a file: its columns, what it has assumed, and the first items. */
function previewOf(table, page, types, onChange) {
    const first = page.Requests.filter((request) => request.PutRequest).slice(0, 5).map((request) => request.PutRequest.Item);
    const names = namesOf(first, table.keys);
    const typeOf = ({ Name, Type }, i) => (table.types.has(Name) ? TYPE_NAMES[Type] : select(`import-type-${i}`, TYPES, Type, {
        "aria-label": `Type of ${Name}`, onchange: ({ target }) => { types.set(Name, target.value); onChange(); },
    }));
    const replaced = `${page.ReplacedIsEstimate ? "About " : ""}${count(page.Replaced)} of ${plural(page.Items, "row")}`;
    return [
        page.Columns.length > 0 && dataTable("The columns", ["Column", "Type", "Why"],
            page.Columns.map((column, i) => ({ cells: [column.Name, typeOf(column, i), column.Reason] }))),
        page.Notices.map((notice) => el("p.muted", notice)),
        dataTable("The first items", names, first.map((item) => ({ cells: names.map((name) => valueView(memberOf(item, name))) }))),
        page.Replaced > 0 && el("p.caution", `${replaced} replace an earlier one with the same key.`),
        page.Deletions > 0 && el("p.caution", `The file also deletes ${plural(page.Deletions, "item")}.`),
        el("p.muted", "An imported item overwrites the table's item with the same key. You can get an overwritten item "
            + "back only from a stream with old images, a backup or point-in-time recovery."),
    ];
}

/** Shows what a file contains, and imports it if the person agrees. The node reads it, as `watertable load` would. */
export async function importFile(table, file, onDone) {
    const [Content, types] = [await contentOf(file), new Map()];
    const texts = TEXT_SETTINGS.map(([name, example]) => [name, input(`import-${name}`, { placeholder: example })]);
    const boxes = FLAG_SETTINGS.map(([name, label]) => [name, checkbox(`import-${name}`, label)]);
    const settings = () => Object.fromEntries([
        ...texts.filter(([, { value }]) => value).map(([name, { value }]) => [name, name === "Missing" ? [value] : value]),
        ...boxes.map(([name, { box }]) => [name, box.checked]), ["Types", [...types].map((pair) => pair.join(":"))],
    ]);
    const read = (chosen, Start) => call("ReadFile", { TableName: table.name, FileName: file.name, Content, Start, ...chosen });
    const [preview, progress] = [el("div"), el("progress", { hidden: true, "aria-label": "Imported" })];
    let shown;
    const show = async () => {
        const own = shown = { chosen: settings() };
        action.disabled = true;
        own.page = await read(own.chosen).catch((error) => { own.error = error; });
        if (own === shown) {
            const { page, error } = own;
            preview.replaceChildren(el("div", page ? previewOf(table, page, types, show) : [problem(error), el("p.muted", ADVICE)]));
            details.open ||= !page;
            // A type that does not fit must not stay chosen while its list is gone.
            page || types.clear();
            Object.assign(action, { disabled: !page, textContent: page ? `Import ${plural(page.Items - page.Replaced, "item")}` : "Import" });
        }
    };
    const run = async () => {
        let { page } = shown;
        const chosen = { ...shown.chosen, TextColumns: page.TextColumns };
        const what = plural(page.Items - page.Replaced, "item");
        Object.assign(progress, { hidden: false, max: page.Items + page.Deletions });
        try {
            for (let start = 0; page && dialog.open; start = page.Next, page = start && await read(chosen, start)) {
                await writeAll(table.name, distinct(page.Requests, table), (done) => { progress.value = start + done; return dialog.open; });
            }
        } finally {
            onDone();
        }
        tell(dialog.open ? `${what} imported` : "The import is stopped. What it has written stays.");
    };
    const details = el("details", { onchange: show }, el("summary", "How the file is read"),
        texts.map(([name, box]) => field(name, box, `--${name.toLowerCase()}`)), boxes.map(([, { element }]) => element));
    const { dialog, action } = openForm(`Import ${file.name}`, [preview, details, progress], { submit: "Import", run, wide: true });
    await show();
}

const csvLine = (fields) => fields.map((text) => (/[",;|\t\r\n]|^\s|\s$/.test(text) ? `"${text.replaceAll('"', '""')}"` : text)).join();
/** Spreadsheets run a cell that begins like a formula, unless an apostrophe comes first. */
const csvText = (text) => (/^[\t\r\n]|^[\s\0]*[=+\-@＝＋－＠]/.test(text) ? `'${text}` : text);
const csvField = (value) => (!value ? "" : value.N ? line(value) : csvText(value.S ?? value.B ?? line(value)));
/** Without it, Excel does not read a file as UTF-8. */
const BYTE_ORDER_MARK = "\ufeff";

/** Reads all pages of a query or a scan, and makes a line of each item. `goesOn` hears how many are done. */
async function linesOfAll([operation, request], lineOf, goesOn) {
    const lines = [];
    let [last, length] = [undefined, 0];
    do {
        const page = await call(operation, { ...request, ExclusiveStartKey: last, ConsistentRead: !request.IndexName });
        for (const text of page.Items.map(lineOf)) {
            lines.push(text);
            length += text.length;
        }
        if (length > FILE_BYTES_MAX) {
            throw new Error("That is too much for a browser, so nothing is saved. The command `watertable export` takes any size.");
        }
        last = page.LastEvaluatedKey;
    } while (last && goesOn(lines.length));
    return lines;
}

/** Saves the items that are shown, or all that `whole` finds: an operation with its request, if there are other pages. */
export function exportItems(tableName, items, columns, isOfIndex, whole) {
    const formats = {
        json: ["DynamoDB JSON: all attributes, with their types", "", (Item) => JSON.stringify({ Item })],
        csv: ["CSV: the columns shown", `${BYTE_ORDER_MARK}${csvLine(columns.map(csvText))}\n`,
            (item) => csvLine(columns.map((name) => csvField(memberOf(item, name))))],
    };
    const format = select("export-format", Object.entries(formats).map(([ending, [text]]) => [ending, text]));
    const all = checkbox("export-all", "All pages", Boolean(whole), `otherwise the ${plural(items.length, "item")} shown, in their order`);
    const progress = el("p.muted", { role: "status" });
    const run = async () => {
        const [ending, [, head, lineOf]] = [format.value, formats[format.value]];
        const goesOn = (done) => { progress.textContent = `${plural(done, "item")} so far`; return dialog.open; };
        const lines = all.box.checked ? await linesOfAll(whole, lineOf, goesOn) : items.map(lineOf);
        if (dialog.open) {
            const href = URL.createObjectURL(new Blob([head, ...lines.map((text) => `${text}\n`)]));
            el("a", { href, download: `${tableName}.${ending}` }).click();
            URL.revokeObjectURL(href);
        }
    };
    const { dialog } = openForm(whole ? "Export items" : `Export ${plural(items.length, "item")}`, [
        field("Format", format, `For a large table: watertable export --table ${tableName}`), whole && all.element,
        isOfIndex && el("p.caution", "These are entries of an index. They may lack attributes of their items."), progress,
    ], { submit: "Download", run });
}
