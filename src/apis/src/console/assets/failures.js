// The records in a trigger's failure table: they are listed, delivered again, or dismissed.

import { call } from "./cluster.js";
import { confirm, openForm } from "./dialog.js";
import { badge, button, count, dataTable, el, moment, plural, tell } from "./dom.js";
import { keyText } from "./value.js";

/**
 * @typedef {object} Failure
 * @property {string} failureId
 * @property {string} record
 * @property {string} failedAt
 * @property {string} condition
 * @property {number} attempts
 * @property {string} error
 */

const PAGE = 100;
const HEADS = [
    "Record",
    "Given up",
    "Why",
    { text: "Calls", class: "num" },
    { text: "Error", class: "prose" },
    "Actions",
];
const ORDER_WARNING =
    "The function may already have got newer changes of these items. Each record is marked as redriven. " +
    "If the function keeps a copy of the table, rewind the trigger to a snapshot instead.";

/**
 * Asks for consent, and then redrives page by page. Closing the dialog stops after the present page.
 * @param {string} triggerId
 * @param {string[]} failureIds None: all records.
 * @param {() => void} onDone
 */
function openRedrive(triggerId, failureIds, onDone) {
    const progress = el("p", { role: "status" });
    const run = async () => {
        let [delivered, failed, error] = [0, 0, ""];
        /** @type {string | undefined} */
        let exclusiveStartFailureId;
        do {
            progress.textContent = `Calling the function. ${plural(delivered, "record")} delivered so far.`;
            const request = { triggerId, failureIds, limit: PAGE, exclusiveStartFailureId };
            const page = await call("Triggers.RedriveTrigger", request);
            delivered += page.redriven;
            failed += page.failed;
            error ||= page.error ?? "";
            exclusiveStartFailureId = page.lastFailureId;
        } while (exclusiveStartFailureId !== undefined && progress.isConnected);
        const rest = error ? `, ${count(failed)} failed again: ${error}` : "";
        tell(`${plural(delivered, "record")} delivered${rest}`, error ? "bad" : "ok");
        onDone();
    };
    const title = failureIds.length === 0 ? "Deliver all failed records again" : "Deliver the record again";
    openForm(title, [el("p", ORDER_WARNING), progress], { submit: "Deliver", run });
}

/**
 * @param {string} triggerId
 * @param {string} failureId
 * @param {() => void} onDone
 */
function openDismissal(triggerId, failureId, onDone) {
    const text =
        "This deletes the record from the table of failures, so the function never gets it. It cannot be undone.";
    confirm("Dismiss the record", text, "Dismiss the record", async () => {
        await call("Triggers.DismissFailures", { triggerId, failureIds: [failureId] });
        onDone();
    });
}

/**
 * @param {string} triggerId
 * @param {Failure} failure
 * @param {() => void} onDone
 */
function failureRow(triggerId, failure, onDone) {
    const { failureId } = failure;
    const record = JSON.parse(failure.record);
    const { eventName, dynamodb, keys } = record;
    const key = dynamodb ? keyText(dynamodb.Keys) : Object.values(keys).join(" · ");
    const summary = el("summary", badge(eventName.toLowerCase()), " ", el("strong", key));
    return {
        key: failureId,
        cells: [
            el("details", summary, el("pre", JSON.stringify(record, null, 2))),
            moment(Date.parse(failure.failedAt)),
            failure.condition,
            failure.attempts,
            failure.error || "–",
            [
                button("Deliver", () => openRedrive(triggerId, [failureId], onDone), "small"),
                button("Dismiss", () => openDismissal(triggerId, failureId, onDone), "small quiet"),
            ],
        ],
    };
}

/**
 * Returns a function that draws the card anew, with the page of records that the user has turned to.
 * @param {string} triggerId
 * @param {AbortSignal} signal
 * @param {() => void} refresh
 * @returns {() => Promise<Element>}
 */
export function failuresCard(triggerId, signal, refresh) {
    /** @type {string | undefined} */
    let exclusiveStartFailureId;
    /**
     * @param {string} text
     * @param {string | undefined} after
     */
    const turnTo = (text, after) => {
        const turn = () => {
            exclusiveStartFailureId = after;
            refresh();
        };
        return button(text, turn, "small", { "data-key": `page-${after}` });
    };
    return async () => {
        const request = { triggerId, limit: PAGE, exclusiveStartFailureId };
        /** @type {{failures: Failure[], lastFailureId?: string}} */
        const { failures, lastFailureId } = await call("Triggers.ListFailures", request, signal);
        const isLater = request.exclusiveStartFailureId !== undefined;
        const amount = lastFailureId ? `${count(failures.length)} records or more` : plural(failures.length, "record");
        const redriveAll = () => openRedrive(triggerId, [], refresh);
        const head = el(
            "div.card-head",
            el("h2", isLater ? "Further records given up" : `${amount} given up`),
            el("span.grow"),
            isLater && turnTo("First page", undefined),
            lastFailureId && turnTo("Next page", lastFailureId),
            failures.length > 0 && button("Deliver again", redriveAll, "primary small", { "data-key": "redrive" }),
        );
        if (failures.length === 0) {
            return el("section.card", head, el("p.muted", isLater ? "There are no more." : "Nothing was given up."));
        }
        const rows = failures.map((failure) => failureRow(triggerId, failure, refresh));
        return el("section.card", head, dataTable("Records that were given up", HEADS, rows));
    };
}
