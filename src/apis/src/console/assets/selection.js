// The form that selects records by time, key, pattern and text. The page's address keeps what it says.

import { field, input, segmented } from "./dialog.js";
import { el, setQuery } from "./dom.js";
import { keyMessage, presentMs, timeInput } from "./find.js";
import { parseItem } from "./value.js";

/** @typedef {import("./find.js").Selection} Selection */

/** @type {[string, string, number][]} */
const SPANS = [
    ["RECENT", "Last 5 minutes", 300_000],
    ["HOUR", "Last hour", 3_600_000],
    ["ALL", "All records", Infinity],
];
const EVENTS = ["INSERT", "MODIFY", "REMOVE"];
const TYPING_MILLIS = 300;

/** @param {string} text @param {string} example */
function readKey(text, example) {
    try {
        return keyMessage(parseItem(text, "plain"));
    } catch (error) {
        throw new Error(`The key is JSON, like ${example}. ${/** @type {Error} */ (error).message}`);
    }
}

/**
 * @param {URLSearchParams} query
 * @param {string} keyName The table's partition key.
 * @param {() => void} onRange Only the range has changed.
 * @param {(isNewSpan: boolean) => void} onChange
 */
export function selectionForm(query, keyName, onRange, onChange) {
    let [span] = SPANS.find(([name]) => query.has(name.toLowerCase())) ?? SPANS[0];
    /** @type {ReturnType<typeof setTimeout> | undefined} */
    let timer;
    const oninput = () => {
        clearTimeout(timer);
        timer = setTimeout(() => onChange(false), TYPING_MILLIS);
    };
    const onchange = () => onChange(false);
    const text = input("record-filter", {
        type: "search",
        placeholder: "Any text, or insert, modify, remove",
        "aria-label": "Filter records",
        "data-filter": true,
        value: query.get("text"),
        oninput,
    });
    const key = input("record-key", {
        placeholder: JSON.stringify({ [keyName]: "…" }),
        value: query.get("key"),
        onchange,
    });
    const pattern = input("record-pattern", {
        placeholder: '{"changed":["price"]}',
        value: query.get("pattern"),
        onchange,
    });
    const [from, to] = ["from", "to"].map((end) => timeInput(`record-${end}`, { onchange: onRange }));
    /** @param {Partial<Selection>} range */
    const setRange = ({ fromMs, toMs }) => {
        from.set(fromMs);
        to.set(toMs);
    };
    setRange({ fromMs: Number(query.get("from")) || undefined, toMs: Number(query.get("to")) || undefined });
    const spans = segmented("start", "Show", SPANS, span, (/** @type {string} */ chosen) => {
        span = chosen;
        setRange({});
        onChange(true);
    });
    return {
        tools: [spans, text],
        fields: el(
            "div.fields.selection",
            field("From", from.element),
            field("To", to.element),
            field("Key", key),
            field("Pattern", pattern),
        ),
        setRange,
        range: () => ({ fromMs: from.get(), toMs: to.get() }),
        spanStartMs: () => Math.max(0, presentMs() - (SPANS.find(([name]) => name === span)?.[2] ?? 0)),
        showAll: () => spans.querySelector("input[value=ALL]").click(),
        /**
         * What is asked for apart from the time. Throws if that cannot be read.
         * @returns {Omit<Selection, "fromMs">}
         */
        criteria() {
            const kept = { from: from.get(), to: to.get(), text: text.value, key: key.value, pattern: pattern.value };
            const given = new URLSearchParams(Object.entries(kept).filter(([, value]) => value));
            setQuery([span !== "RECENT" && span.toLowerCase(), `${given}`].filter(Boolean).join("&"));
            const [wanted, written] = [text.value.trim(), pattern.value.trim()];
            const event = EVENTS.find((name) => name === wanted.toUpperCase());
            if (event && written.includes('"eventName"')) {
                throw new Error("Both the text and the pattern name an event: keep one of them.");
            }
            const filter = event ? JSON.stringify({ ...JSON.parse(written || "{}"), eventName: [event] }) : written;
            return {
                ...(key.value.trim() && { key: readKey(key.value, key.placeholder) }),
                ...(filter && { filters: [filter] }),
                ...(wanted && !event && { text: wanted }),
            };
        },
    };
}
