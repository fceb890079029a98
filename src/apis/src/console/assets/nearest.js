// Searches a vector index for the items that are nearest to a pasted vector, or to the vector of an item.

import { call } from "./cluster.js";
import { conditionFields } from "./condition.js";
import { field, input, select } from "./dialog.js";
import { announce, button, count, dataTable, el, plural, problem } from "./dom.js";
import { COLUMNS_MAX, namesOf, valueView } from "./grid.js";
import { keyFrom } from "./indexes.js";
import { openItem } from "./item.js";
import { errorAt, parse } from "./json.js";
import { memberOf } from "./merge.js";
import { brief, isVector, keyOf, line } from "./value.js";

/**
 * @typedef {import("./vectors.js").VectorIndex} VectorIndex
 * @typedef {import("./find.js").Item} Item
 * @typedef {{Item: Item, Score: number}} Result
 * @typedef {{name: string, keys: {name: string}[]}} Table
 */

const TOP_K_DEFAULT = 10;
const TOP_K_MAX = 100;
/** Scores come from 32-bit floats, so further digits are noise. */
const SCORE_DIGITS = 6;

/**
 * Reads a JSON list of numbers as a `SearchVector`. Throws an error that says what is wrong with it.
 * @param {string} text
 * @param {VectorIndex} index
 */
function parseVector(text, { indexName, dimensions }) {
    /** @type {{kind: string, items?: {kind: string, at: number, text: string}[]}} */
    const { items } = parse(text);
    if (!items) {
        throw new Error("A vector is a JSON list of numbers, like [0.1, -0.2]");
    }
    const other = items.find(({ kind }) => kind !== "number");
    if (other) {
        throw errorAt(text, other.at, "A number is expected");
    }
    if (items.length !== dimensions) {
        throw new Error(
            `The vector has ${plural(items.length, "number")}, but ${indexName} needs ${count(dimensions)}`,
        );
    }
    return items.map((number) => ({ N: number.text }));
}

/**
 * The item's value of the index's partition key, as it would be typed. Absent if it has none of the right type.
 * @param {Item} item
 * @param {VectorIndex} index
 * @returns {string | undefined}
 */
function partitionText(item, { partitionKey }) {
    return partitionKey && memberOf(item, partitionKey.name)?.[keyFrom(partitionKey).type];
}

/**
 * Whether the item has all that a search of this index needs.
 * @param {Item} item
 * @param {VectorIndex} index
 */
function isIndexed(item, index) {
    const vector = memberOf(item, index.vectorAttribute);
    const hasVector = isVector(vector) && vector.L.length === index.dimensions;
    return hasVector && (!index.partitionKey || Boolean(partitionText(item, index)));
}

/**
 * @param {Table} table
 * @param {VectorIndex} index
 * @param {Result[]} results
 * @param {() => void} onChange Called when one of the items is changed in its dialog.
 */
function resultsView(table, index, results, onChange) {
    if (results.length === 0) {
        return el("p.muted", "No item of the index matches.");
    }
    const items = results.map(({ Item }) => Item);
    const names = namesOf(items, table.keys).slice(0, COLUMNS_MAX);
    const keyNames = names.slice(0, table.keys.length);
    const otherNames = names.slice(table.keys.length);
    const rows = results.map(({ Item: item, Score: score }) => {
        const open = () => openItem(table, keyOf(item, table.keys), onChange);
        const keyCells = keyNames.map((name) => button(brief(item[name], 60), open, "link"));
        const otherCells = otherNames.map((name) => valueView(memberOf(item, name)));
        const rounded = Number(Number(score).toPrecision(SCORE_DIGITS));
        return { cells: [...keyCells, el("strong", `${rounded}`), ...otherCells] };
    });
    const heads = [...keyNames, { text: "Score", class: "num" }, ...otherNames];
    const nearer = index.distanceFunction === "DISTANCE_FUNCTION_DOT_PRODUCT" ? "higher" : "lower";
    const note = `${plural(rows.length, "result")}. A ${nearer} score is nearer.`;
    return [dataTable("Nearest items", heads, rows), el("p.hint", note)];
}

/** The card that searches a table's vector indexes. It is shown while the table has an active one. */
export class VectorSearch {
    element = el("div");
    /** @type {VectorIndex[]} */
    #indexes = [];
    /** @type {{index: VectorIndex, condition: ReturnType<typeof conditionFields>} | undefined} */
    #chosen;
    #running = new AbortController();
    #table;
    #signal;
    #onWrite;

    #choice = select("nearest-index", [], undefined, { onchange: () => this.#choose(this.#choice.value) });
    #topK = input("nearest-top", { type: "number", required: true, min: 1, max: TOP_K_MAX, value: TOP_K_DEFAULT });
    #vector = el("textarea.mono", { id: "nearest-vector", rows: 2, required: true, spellcheck: "false" });
    #conditionArea = el("div.toolbar");
    #resultsArea = el("div");
    #card;

    /**
     * @param {Table} table
     * @param {AbortSignal} signal
     * @param {() => void} onWrite Called when an item is changed from the results.
     */
    constructor(table, signal, onWrite) {
        this.#table = table;
        this.#signal = signal;
        this.#onWrite = onWrite;
        /** @param {Event} event */
        const onsubmit = (event) => {
            event.preventDefault();
            this.#search();
        };
        const form = el(
            "form.search",
            { role: "search", "aria-label": "Vector search", onsubmit },
            el("div.toolbar", el("label", { for: this.#choice.id }, "Index"), this.#choice),
            field("Vector", this.#vector, 'A JSON list of numbers. Or open an item, and choose "Find similar".'),
            this.#conditionArea,
            el(
                "div.toolbar",
                el("label", { for: this.#topK.id }, "Top K"),
                this.#topK,
                el("button.primary", { type: "submit" }, "Search"),
            ),
        );
        this.#card = el("section.card.nearest", el("h2", "Vector search"), form, this.#resultsArea);
    }

    /**
     * Takes the indexes that can be searched. What is typed stays, unless its index is gone.
     * @param {VectorIndex[]} indexes
     */
    offer(indexes) {
        if (JSON.stringify(indexes) === JSON.stringify(this.#indexes)) {
            return;
        }
        this.#indexes = indexes;
        if (indexes.length === 0) {
            this.#card.remove();
            return;
        }
        this.#choice.replaceChildren(...indexes.map(({ indexName }) => el("option", indexName)));
        this.#choose(this.#chosen?.index.indexName);
        if (!this.#card.isConnected) {
            this.element.append(this.#card);
        }
    }

    /**
     * The index in which to find items like this one: the chosen one if it has the item, otherwise the first that has.
     * @param {Item} item
     */
    indexFor(item) {
        const fitting = this.#indexes.filter((index) => isIndexed(item, index));
        return fitting.find(({ indexName }) => indexName === this.#choice.value) ?? fitting.at(0);
    }

    /**
     * Searches with the vector and the partition key of an item.
     * @param {Item} item
     */
    async findSimilar(item) {
        const index = this.indexFor(item);
        if (!index) {
            throw new Error("No vector index has this item any more.");
        }
        const { partitionInput } = this.#choose(index.indexName);
        this.#vector.value = line(item[index.vectorAttribute]);
        if (partitionInput) {
            partitionInput.value = partitionText(item, index);
        }
        this.#choice.focus();
        await this.#search();
        this.#card.scrollIntoView();
    }

    /**
     * Chooses the index of this name, or else the first. Returns the fields of its condition.
     * @param {string | undefined} name
     */
    #choose(name) {
        const index = this.#indexes.find(({ indexName }) => indexName === name) ?? this.#indexes[0];
        this.#choice.value = index.indexName;
        // By its definition, because a name may have gone to another index since the last look.
        if (!this.#chosen || JSON.stringify(index) !== JSON.stringify(this.#chosen.index)) {
            this.#chosen = { index, condition: conditionFields(index) };
            this.#running.abort();
            this.#vector.placeholder = `${plural(index.dimensions, "number")}, as in ${index.vectorAttribute}`;
            this.#conditionArea.replaceChildren(...this.#chosen.condition.elements);
            this.#resultsArea.replaceChildren();
        }
        return this.#chosen.condition;
    }

    async #search() {
        if (!this.#chosen) {
            return;
        }
        const { index, condition } = this.#chosen;
        // A slow response must not replace that of a later search.
        this.#running.abort();
        this.#running = new AbortController();
        const signal = AbortSignal.any([this.#signal, this.#running.signal]);
        /** @param {unknown} content */
        const show = (content) => signal.aborted || this.#resultsArea.replaceChildren(el("div.field", content));
        const onChange = () => {
            this.#onWrite();
            this.#search();
        };
        show(el("p.muted", "Searching…"));
        try {
            const request = {
                TableName: this.#table.name,
                IndexName: index.indexName,
                SearchVector: parseVector(this.#vector.value, index),
                TopK: this.#topK.valueAsNumber,
                ...condition.value(),
            };
            const { SearchResults: results } = await call("SearchVectors", request, signal);
            show(resultsView(this.#table, index, results, onChange));
            announce(plural(results.length, "result"));
        } catch (error) {
            show(problem(error));
        }
    }
}
