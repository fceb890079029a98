// The vector indexes of a table: how they are, and adding and deleting them.

import { call } from "./cluster.js";
import { field, input, openForm, select } from "./dialog.js";
import { button, bytes, count, dataTable, el, tell } from "./dom.js";
import {
    contentsOf,
    deleteIndexButton,
    keyChip,
    keyFields,
    keyFrom,
    NAME,
    projectionFields,
    statusOf,
} from "./indexes.js";

/**
 * As gRPC's messages have them.
 * @typedef {{name: string, type: string}} KeyAttribute
 * @typedef {{indexName: string, vectorAttribute: string, dimensions: number, distanceFunction: string,
 *     partitionKey?: KeyAttribute, filters: KeyAttribute[], projectionType: string,
 *     nonKeyAttributes: string[]}} VectorIndex
 * @typedef {{index: VectorIndex, status: string, copiedPercent: number | undefined, itemCount?: number,
 *     sizeBytes?: number}} Description
 */

const DIMENSIONS_MAX = 4096;
const FILTERS_MAX = 18;

/** @type {Record<string, string>} */
const DISTANCE_NAMES = {
    DISTANCE_FUNCTION_COSINE: "cosine",
    DISTANCE_FUNCTION_EUCLIDEAN: "Euclidean",
    DISTANCE_FUNCTION_DOT_PRODUCT: "dot product",
};

/** The filter attributes of a new index: none at first. `value` gives those that have a name. */
function filterFields() {
    /** @type {ReturnType<typeof keyFields>[]} */
    const filters = [];
    const list = el("div.field");
    const add = () => {
        const number = filters.length + 1;
        const filter = keyFields(`vector-filter-${number}`, `Filter attribute ${number}`);
        filters.push(filter);
        list.append(filter.element);
        filter.name.focus();
        addButton.disabled = filters.length === FILTERS_MAX;
    };
    const addButton = button("Add a filter attribute", add, "small");
    return {
        element: el("div.field", list, el("div", addButton, el("span.hint", " Searches can have conditions on it."))),
        value: () => filters.map((filter) => filter.value()).filter(Boolean),
    };
}

/**
 * @param {string} tableName
 * @param {() => void} onDone
 */
function addVectorIndex(tableName, onDone) {
    const name = input("vector-name", { required: true, pattern: NAME, placeholder: "by-text", autofocus: true });
    const attribute = input("vector-attribute", { required: true, maxlength: 255, placeholder: "embedding" });
    const dimensions = input("vector-dimensions", { type: "number", required: true, min: 1, max: DIMENSIONS_MAX });
    const distance = select("vector-distance", Object.entries(DISTANCE_NAMES));
    const partition = keyFields("vector-hash", "Partition key", "If given, each search is limited to one value of it.");
    const filters = filterFields();
    const projection = projectionFields("vector");
    const fields = [
        el(
            "p",
            "It finds the items whose vectors are nearest to a given one. The items that are there are copied first. " +
                "Writes with a vector of another length are then refused.",
        ),
        field("Name of the index", name),
        el("div.pair", field("Vector attribute", attribute), field("Dimensions", dimensions)),
        field("Distance function", distance),
        partition.element,
        filters.element,
        projection.elements,
    ];
    const run = async () => {
        const vectorIndex = {
            indexName: name.value,
            vectorAttribute: attribute.value,
            dimensions: dimensions.valueAsNumber,
            distanceFunction: distance.value,
            partitionKey: partition.value() ?? undefined,
            filters: filters.value(),
            ...projection.value(),
        };
        await call("Tables.CreateIndex", { tableName, vectorIndex });
        tell(`Index ${vectorIndex.indexName} is being created`, "ok");
        onDone();
    };
    openForm(`Add a vector index to ${tableName}`, fields, { submit: "Add vector index", run });
}

/** @param {VectorIndex} index */
function searchSchemaOf({ partitionKey, filters }) {
    const partitionChip = partitionKey && el("strong", keyChip(keyFrom(partitionKey), "Partition key"));
    const filterChips = filters.map((filter) => keyChip(keyFrom(filter), "Filter attribute"));
    const chips = [partitionChip, ...filterChips].filter(Boolean);
    // The spaces let a long schema wrap.
    return chips.length === 0 ? "–" : chips.map((chip) => [chip, " "]);
}

/**
 * @param {string} tableName
 * @param {Description} description
 * @param {() => void} onDone
 */
function vectorIndexRow(tableName, description, onDone) {
    const { index, itemCount, sizeBytes } = description;
    return {
        key: `index-${index.indexName}`,
        cells: [
            el("strong", index.indexName),
            index.vectorAttribute,
            count(index.dimensions),
            DISTANCE_NAMES[index.distanceFunction],
            searchSchemaOf(index),
            contentsOf(index),
            statusOf(description),
            count(itemCount),
            bytes(sizeBytes),
            deleteIndexButton(tableName, index.indexName, "Searches", onDone),
        ],
    };
}

/**
 * @param {string} tableName
 * @param {Description[]} descriptions
 * @param {() => void} onDone Called when an index is added or deleted.
 */
export function vectorIndexesCard(tableName, descriptions, onDone) {
    const heads = [
        "Name",
        "Attribute",
        { text: "Dimensions", class: "num" },
        "Distance",
        { text: "Search schema", class: "prose", title: "The partition key in bold, then the filter attributes" },
        "Contains",
        "Status",
        { text: "Entries", class: "num" },
        { text: "Size", class: "num" },
        "",
    ];
    const rows = descriptions.map((description) => vectorIndexRow(tableName, description, onDone));
    const add = button("Add vector index", () => addVectorIndex(tableName, onDone), "small");
    return el(
        "section.card",
        el("div.card-head", el("h2", "Vector indexes"), el("span.grow"), add),
        rows.length === 0
            ? el("p.muted", "None. A vector index finds similar items by their embeddings.")
            : dataTable("Vector indexes", heads, rows),
    );
}
