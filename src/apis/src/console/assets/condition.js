// The condition of a vector search: as fields for the index's search schema, and as members of the request.

import { input, select } from "./dialog.js";
import { el } from "./dom.js";
import { keyFrom } from "./indexes.js";
import { keyValue } from "./search.js";

/**
 * @typedef {import("./vectors.js").KeyAttribute} KeyAttribute
 * @typedef {{attribute: KeyAttribute, operator: string, operands: string[]}} Comparison With the operands as typed.
 */

const OPERATORS = [
    ["", "any"],
    ["=", "="],
    ["<>", "≠"],
    ["attribute_exists", "exists"],
    ["attribute_not_exists", "is missing"],
];
const NUMBER_OPERATORS = [...OPERATORS, ["<", "<"], ["<=", "≤"], [">", ">"], [">=", "≥"], ["BETWEEN", "between"]];

/** @param {string} operator */
const isFunction = (operator) => operator.startsWith("attribute_");

/** @param {KeyAttribute} attribute */
function partitionField(attribute) {
    const value = input("nearest-hash", { required: true });
    return {
        value,
        element: el("div.toolbar", el("label", { for: value.id }, attribute.name, el("span.muted", " =")), value),
        comparison: () => ({ attribute, operator: "=", operands: [value.value] }),
    };
}

/** @param {KeyAttribute} attribute */
function filterField(attribute) {
    const { name, type } = attribute;
    const from = input(null, { "aria-label": `Value of ${name}`, hidden: true });
    const to = input(null, { "aria-label": `Upper value of ${name}`, hidden: true });
    const onchange = () => {
        from.hidden = operator.value === "" || isFunction(operator.value);
        to.hidden = operator.value !== "BETWEEN";
    };
    const choices = type === "N" ? NUMBER_OPERATORS : OPERATORS;
    const operator = select(null, choices, undefined, { "aria-label": `Condition on ${name}`, onchange });
    const operands = () => [from, to].filter(({ hidden }) => !hidden).map(({ value }) => value);
    return {
        element: el("div.toolbar", name, operator, from, to),
        comparison: () => ({ attribute, operator: operator.value, operands: operands() }),
    };
}

/**
 * The members of SearchVectors that require all these comparisons. Throws if an operand is not of its attribute's type.
 * @param {Comparison[]} comparisons
 */
function requestMembers(comparisons) {
    /** @type {Record<string, string>} */
    const names = {};
    /** @type {Record<string, object>} */
    const values = {};
    const terms = comparisons.map(({ attribute, operator, operands }, i) => {
        const path = `#n${i}`;
        names[path] = attribute.name;
        const placeholders = operands.map((text, j) => {
            const placeholder = `:v${i}_${j}`;
            values[placeholder] = keyValue(attribute, text);
            return placeholder;
        });
        return isFunction(operator) ? `${operator}(${path})` : `${path} ${operator} ${placeholders.join(" AND ")}`;
    });
    // The node refuses an empty expression, and empty maps.
    return {
        SearchConditionExpression: terms.join(" AND ") || undefined,
        ExpressionAttributeNames: terms.length > 0 ? names : undefined,
        ExpressionAttributeValues: Object.keys(values).length > 0 ? values : undefined,
    };
}

/**
 * A field for each attribute of the search schema. `value` gives the condition as members of SearchVectors.
 * @param {import("./vectors.js").VectorIndex} index
 */
export function conditionFields({ partitionKey, filters }) {
    const partition = partitionKey && partitionField(keyFrom(partitionKey));
    const filterFields = filters.map((filter) => filterField(keyFrom(filter)));
    const fields = partition ? [partition, ...filterFields] : filterFields;
    return {
        elements: fields.map(({ element }) => element),
        partitionInput: partition?.value,
        value() {
            const comparisons = fields.map(({ comparison }) => comparison());
            return requestMembers(comparisons.filter(({ operator }) => operator !== ""));
        },
    };
}
