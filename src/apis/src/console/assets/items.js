// The items of a table: found by key or read page by page, and kept up to date by the table's stream.
//
// A record with a new image replaces its row at once. Whatever may change which items belong on the page makes the browser
// read that again, at most once a second.

import { call } from "./cluster.js";
import { checkbox, confirm, openForm } from "./dialog.js";
import { button, count, el, plural, problem, setQuery, tell, tellError, update } from "./dom.js";
import { COLUMNS_MAX, createGrid, namesOf } from "./grid.js";
import { newItem } from "./item.js";
import { memberOf } from "./merge.js";
import { askedIn, isSortedByNode, queryOf, requestOf, searchForm, sourceOf } from "./search.js";
import { showSnippets } from "./snippets.js";
import { manageStream } from "./streamswitch.js";
import { followStream } from "./tail.js";
import { exportItems, importFile, writeAll } from "./transfer.js";
import { idOf, keyOf, order } from "./value.js";

const PAGE = 50;
/** Most items that the browser sorts itself, and most requests for one page. */
const SORTED_MAX = 5000;
const REQUESTS_MAX = 10;
const AGAIN_MILLIS = 1000;
const DRAW_MILLIS = 100;

/** Reads a page: its `items`, where the `next` begins, and a `note` on what it lacks. */
async function readPage(tableName, source, asked, signal) {
    const [operation, request] = requestOf(tableName, source, asked);
    const sortsHere = !isSortedByNode(source, asked);
    const wanted = sortsHere ? SORTED_MAX : PAGE;
    const items = [];
    let [last, searched] = [asked.after && !sortsHere ? JSON.parse(asked.after) : undefined, 0];
    for (let i = 0; i === 0 || (last && items.length < wanted && i < REQUESTS_MAX); i += 1) {
        const page = await call(operation, {
            ...request, ExclusiveStartKey: last, ConsistentRead: !source.index,
            Limit: request.FilterExpression ? Math.min(wanted * 4 ** i, 20_000) : wanted - items.length,
        }, signal);
        items.push(...page.Items);
        [last, searched] = [page.LastEvaluatedKey, searched + page.ScannedCount];
    }
    if (sortsHere) {
        const from = Number(asked.after) || 0;
        items.sort((one, other) => order(memberOf(one, asked.sort), memberOf(other, asked.sort), asked.isDescending));
        return {
            items: items.slice(from, from + PAGE), next: items.length > from + PAGE && String(from + PAGE),
            note: last && `Only the first ${count(items.length)} items are sorted. An index sorts all.`,
        };
    }
    return {
        items: items.slice(0, PAGE), next: JSON.stringify(items.length > PAGE ? keyOf(items[PAGE - 1], source.keys) : last),
        note: last && items.length < PAGE && `${count(searched)} items were searched. Next searches on.`,
    };
}

function chooseColumns(names, shown, onChoice) {
    const boxes = names.map((name, i) => checkbox(`column-${i}`, name, shown.includes(name)));
    openForm("Columns", el("div.fields", boxes.map(({ element }) => element)),
        { submit: "Show these", run: () => onChoice(names.filter((_, i) => boxes[i].box.checked)) });
}

/** Lets an element take files that are dropped on it. */
function takeFiles(element, onFile) {
    for (const type of ["dragover", "dragleave", "drop"]) {
        element.addEventListener(type, (event) => {
            if (event.dataTransfer.types.includes("Files")) {
                event.preventDefault();
                element.classList.toggle("dropping", type === "dragover");
                if (type === "drop") {
                    onFile(event.dataTransfer.files[0]);
                }
            }
        });
    }
}

/** The browser of a table's items. `offer` names the indexes that can be read, too, and `follow` the stream. */
export function itemsBrowser(table, query, signal, onChange) {
    const { name, keys } = table;
    const [search, live, foot] = [el("div"), el("span"), el("div", el("p.muted", "Reading…"))];
    const known = el("datalist", { id: "attribute-names" });
    let sources = [];
    let asked = askedIn(query);
    let earlier = []; // where the pages before this one begin
    let page = { items: [] };
    let names = []; // of the attributes seen, in an order that stays while items change
    let reading = null; // while a page is read: the records that have come since
    let following = { arn: null, stop: new AbortController() };
    let [drawTimer, readTimer, readMillis] = [0, 0, 0];

    const source = () => sources.find(({ index }) => index === asked.index);
    const keyNames = () => source().keys.map((key) => key.name);
    const columns = () => (asked.columns.length > 0 ? [...new Set([...keyNames(), ...asked.columns])] : names.slice(0, COLUMNS_MAX));
    const changed = () => {
        onChange();
        return read(true);
    };
    const onSort = (sort) => ask(sort !== asked.sort ? { sort, isDescending: false }
        : { sort: asked.isDescending ? "" : sort, isDescending: !asked.isDescending });
    const grid = createGrid(table, { onSort, onSelect: drawFoot, onChange: changed });

    function deleteSelected() {
        const chosen = grid.selection().map((item) => ({ DeleteRequest: { Key: keyOf(item, keys) } }));
        const what = plural(chosen.length, "item");
        const text = `This deletes ${what}, including any changes made since you selected them. You can get a deleted item `
            + "back only from a stream with old images, a backup or point-in-time recovery.";
        confirm("Delete items", text, `Delete ${what}`, async () => {
            await writeAll(name, chosen).finally(changed);
            tell(`${what} deleted`);
        });
    }

    function drawFoot() {
        const { items, next, note } = page;
        const chosen = grid.selection().length;
        const action = (text, run, kind = "") => button(text, run, `small ${kind}`, { "data-key": text });
        update(foot, el("div.toolbar",
            el("span.muted", items.length === 0 ? "No items here." : plural(items.length, "item") + (next ? " on this page" : "")),
            chosen > 0 && action(`Delete ${chosen} selected…`, deleteSelected, "danger"),
            el("span.grow"),
            note ? el("span.caution", note) : el("span.hint.wide-only", "Double-click a value to edit it. Drop a file to import it."),
            asked.after && action(earlier.length > 0 ? "Previous" : "First page", () => ask({ after: earlier.at(-1) ?? "" }, earlier.slice(0, -1))),
            next && action("Next", () => ask({ after: page.next }, [...earlier, asked.after]))));
    }

    function draw(isNews) {
        names = [...new Set([...(isNews || page.items.length === 0 ? names : []), ...namesOf(page.items, source().keys)])];
        update(known, names.map((value) => el("option", { value })));
        grid.draw({ ...asked, items: page.items, columns: columns() }, isNews);
        drawFoot();
    }

    async function read(isNews) {
        const [mine, began] = [[], performance.now()];
        reading = mine;
        const found = await readPage(name, source(), asked, signal).catch((error) => ({ error }));
        if (reading !== mine || signal.aborted) {
            return;
        }
        [reading, readMillis] = [null, performance.now() - began];
        if (found.error) {
            if (isNews) {
                readSoon();
            } else {
                page = { items: [] };
                draw(false);
            }
            update(foot, problem(found.error));
            return;
        }
        page = found;
        apply(mine);
        draw(isNews);
    }

    function readSoon() {
        readTimer ||= setTimeout(() => {
            readTimer = 0;
            return reading ? readSoon() : read(true);
        }, Math.max(AGAIN_MILLIS, 5 * readMillis));
    }

    /** Changes the page by records. Returns whether a row is affected. */
    function apply(records) {
        const rows = new Map(page.items.map((item) => [idOf(item, keys), item]));
        const dependsOnValues = asked.index || asked.sort || asked.filters.length > 0;
        let isAffected = false;
        for (const { eventName, keys: key, newImage } of records) {
            const id = idOf(key, keys);
            if (rows.has(id) && newImage && !asked.index) {
                rows.set(id, newImage);
                isAffected = true;
            }
            if (dependsOnValues || eventName === "INSERT" || (rows.has(id) && !newImage)) {
                readSoon();
            }
        }
        page.items = [...rows.values()];
        return isAffected;
    }

    function onRecords(records) {
        reading?.push(...records);
        if (apply(records)) {
            drawTimer ||= setTimeout(() => { drawTimer = 0; draw(true); }, DRAW_MILLIS);
        }
    }

    const drawSearch = () => search.replaceChildren(searchForm(sources, source(), asked, ask));

    function ask(changes, pages = []) {
        [asked, earlier] = [{ ...asked, after: "", ...changes }, pages];
        setQuery(queryOf(asked));
        if ("index" in changes) {
            drawSearch();
        }
        return read(false);
    }

    function offer(indexes) {
        const fresh = [{ index: "", hashes: [keys[0]], range: keys[1], keys }, ...indexes.map((index) => sourceOf(index, keys))];
        if (JSON.stringify(fresh) !== JSON.stringify(sources)) { // otherwise what is being typed stays
            sources = fresh;
            ask(source() ? asked : askedIn(new URLSearchParams()), earlier);
        }
    }

    function follow(arn) {
        if (arn === following.arn) {
            return;
        }
        following.stop.abort();
        following = { arn, stop: new AbortController() };
        const say = (text, kind, title) => update(live, el("span.status", { class: kind, title }, text));
        if (arn) {
            followStream(arn, AbortSignal.any([signal, following.stop.signal]), {
                onRecords, onGap: readSoon, onError: (error) => say("not live", "warn", error.message),
                onStream: () => say("live", "live", "Rows change as items change"),
            });
        } else {
            update(live, button("Make it live…", () => manageStream(name, onChange), "small quiet"));
        }
    }

    const onFile = (file) => importFile(table, file, changed).catch(tellError);
    const picker = el("input", { type: "file", hidden: true, onchange: () => { onFile(picker.files[0]); picker.value = ""; } });
    const tools = {
        Refresh: () => read(true),
        Columns: () => chooseColumns(names.filter((one) => !keyNames().includes(one)), columns(),
            (chosen) => ask({ columns: chosen.length > 0 ? chosen : keyNames(), after: asked.after }, earlier)),
        Code: () => showSnippets(...requestOf(name, source(), asked), isSortedByNode(source(), asked)),
        Import: () => picker.click(),
        Export: () => exportItems(name, page.items, columns(), Boolean(asked.index),
            (page.next || asked.after) && requestOf(name, source(), asked)),
    };
    const element = el("section.card.items",
        el("div.card-head", el("h2", "Items"), live, el("span.grow"),
            el("div.tools", Object.entries(tools).map(([text, run]) => button(text, run, "small quiet"))),
            button("New item", () => newItem(table, changed), "small primary", { "data-new": true })),
        search, grid.element, foot, known, picker);
    takeFiles(element, onFile);
    return { element, offer, follow, refresh: () => read(true) };
}
