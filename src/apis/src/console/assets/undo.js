// Undoes selected changes: shows the node's plan, and then what has become of the items.

import { callLines } from "./cluster.js";
import { checkbox, field, input, openForm } from "./dialog.js";
import { badge, count, el, moment, plural, problem, tell, update } from "./dom.js";
import { summary } from "./stream.js";
import { itemFrom, keyText } from "./value.js";

/**
 * @typedef {{attributes: object}} Message An item of gRPC's messages.
 * @typedef {{attributes: string[], overwrittenAttributes: string[], resolvable: boolean}} Conflict
 * @typedef {{key: Message, outcome: string, before?: Message, after?: Message, conflict?: Conflict}} UndoItem
 * @typedef {{phase: string, progress: number, toMs: number, changes: number, counts: {outcome: string, items: number}[],
 *     items: UndoItem[], effects: Record<string, number>, resolvableConflicts: number}} Report
 */

/** How many items of each outcome are listed. */
const LISTED_MAX = 100;
const RESTORED = "UNDO_OUTCOME_RESTORED";
const UNCHANGED = "UNDO_OUTCOME_UNCHANGED";
const CONFLICT = "UNDO_OUTCOME_CONFLICT";
/** @type {Record<string, [string, string, string]>} */
const OUTCOMES = {
    [RESTORED]: ["put back", "ok", ""],
    [UNCHANGED]: ["unchanged", "", "Already as before the selected changes."],
    [CONFLICT]: ["conflict", "warn", "Left alone: a later change is not selected."],
    UNDO_OUTCOME_EXPIRED: ["expired", "warn", "Left alone: the time to live has passed, so it would be deleted again."],
    UNDO_OUTCOME_PARTIAL_TRANSACTION: ["partial", "warn", "Left alone: only part of a transaction would be undone."],
    UNDO_OUTCOME_LARGE_GROUP: [
        "large group",
        "warn",
        "Left alone: transactions link too many items to put back atomically.",
    ],
    UNDO_OUTCOME_REFUSED: ["refused", "bad", "Left alone: the earlier version does not fit an index or a table limit."],
};
const EFFECTS = {
    deleted: "by deleting items that did not exist before the selected changes",
    recreated: "by recreating items that the selected changes deleted",
    byAttribute: "by attribute: their later changes of other attributes are kept",
    changedRepeatedly: "by undoing several changes of the same item: check that all of those changes were bad",
};
/** @type {Record<string, string>} */
const PHASES = {
    PHASE_READING: "Reading the stream…",
    PHASE_PLANNING: "Planning…",
    PHASE_WRITING: "Putting items back… Cancel stops that.",
};

/** @param {Report} report @param {(outcome: string) => boolean} counts */
const itemsOf = (report, counts) => report.counts.reduce((sum, it) => sum + (counts(it.outcome) ? it.items : 0), 0);

/** @param {Report} report */
const effects = (report) =>
    Object.entries(EFFECTS).map(
        ([name, how]) => report.effects[name] > 0 && el("p.caution", `${count(report.effects[name])} of these ${how}`),
    );

/** @param {Partial<import("./find.js").Selection>} selection */
function criteria({ key, filters, text }) {
    const given = Object.entries({
        key: key && keyText(itemFrom(/** @type {Message} */ (key))),
        pattern: filters,
        text,
    });
    return given.map(([name, value]) => value && el("p.muted", `Only with the ${name} `, el("span.mono", value)));
}

/** @param {UndoItem} item */
function example({ key, before, after, conflict }) {
    const keys = itemFrom(key);
    if (conflict) {
        return el("div.summary", el("strong", keyText(keys)), ` gets back only ${conflict.attributes.join(", ")}`);
    }
    const change = before
        ? summary({ keys, oldImage: after && itemFrom(after), newImage: itemFrom(before) })
        : "is deleted";
    return el("div.summary", el("strong", keyText(keys)), " ", change);
}

/** Why an item is left alone as a conflict. @param {Conflict} [conflict] */
function causeOf(conflict) {
    if (conflict?.resolvable) {
        return `can get back only ${conflict.attributes.join(", ")}`;
    }
    if (conflict?.overwrittenAttributes.length) {
        return `another change has also altered ${conflict.overwrittenAttributes.join(", ")}`;
    }
    return conflict?.attributes.length
        ? "cannot be put back by attribute either"
        : "was created, deleted or changed by another write";
}

/** @param {Report} report @param {UndoItem[]} listed */
function conflicts({ resolvableConflicts }, listed) {
    const advice = `${count(resolvableConflicts)} of these can be resolved by putting back single attributes`;
    return [
        resolvableConflicts > 0 && el("p.caution", advice),
        listed.map((item) => el("div.summary", el("strong", keyText(itemFrom(item.key))), " ", causeOf(item.conflict))),
    ];
}

/** @param {Report} report @param {boolean} isPlan */
function outcomes(report, isPlan) {
    return report.counts.map(({ outcome, items }) => {
        const [name, kind, meaning] = OUTCOMES[outcome];
        const listed = report.items.filter((item) => item.outcome === outcome);
        const more =
            items > listed.length &&
            ` and ${count(items - listed.length)} more, which the command watertable undo lists`;
        const keys =
            listed.length > 0 && el("p.mono", listed.map(({ key }) => keyText(itemFrom(key))).join(", "), more);
        const label = badge(isPlan && outcome === RESTORED ? "to put back" : name, kind);
        return el(
            "div.outcome",
            el("p", label, " ", el("strong", plural(items, "item")), " ", el("span.muted", meaning)),
            outcome === RESTORED && [effects(report), el("p.muted", "For example:"), listed.map(example)],
            outcome === CONFLICT && [conflicts(report, listed), more && el("p.muted", more)],
            ![RESTORED, CONFLICT, UNCHANGED].includes(outcome) && keys,
        );
    });
}

/**
 * Shows the progress of a call. Returns its last report, with the first items of all reports.
 * @param {AsyncIterable<Report>} reports
 * @param {Element} area
 * @returns {Promise<Report>}
 */
async function follow(reports, area) {
    /** @type {Record<string, UndoItem[]>} */
    const listed = {};
    for await (const report of reports) {
        for (const item of report.items) {
            listed[item.outcome] = [...(listed[item.outcome] ?? []), item].slice(0, LISTED_MAX);
        }
        if (report.phase === "PHASE_COMPLETE") {
            return { ...report, items: Object.values(listed).flat() };
        }
        update(
            area,
            el("p.muted", PHASES[report.phase]),
            el("progress", { value: report.progress, "aria-label": "Progress" }),
        );
    }
    throw new Error("The node has ended the call.");
}

/**
 * @param {string} streamArn
 * @param {string} tableName
 * @param {Partial<import("./find.js").Selection>} selected
 * @param {(range: {fromMs?: number, toMs?: number}) => void} onBegin Hears of the range that is being undone.
 */
export function openUndo(streamArn, tableName, selected, onBegin) {
    const [area, selection] = [el("div.undo"), { ...selected }];
    const byAttribute = checkbox("undo-by-attribute", "Put back single attributes of items that have later changes");
    /** @type {HTMLInputElement} */
    const kept = input("undo-kept", { disabled: true });
    const keptField = field(
        "Attributes that keep their present values",
        kept,
        "Name the attributes that every write sets, such as updatedAt. Separate the names with commas.",
    );
    const partial = checkbox("undo-partial", "Also undo parts of transactions");
    const expired = checkbox("undo-expired", "Also put back items that expire again");
    const reverting = checkbox("undo-reverting", "Also take back the writes of an earlier undo (--revert-undo)");
    let running = new AbortController();
    /** @param {string} operation */
    const begin = (operation) => {
        running.abort();
        running = new AbortController();
        kept.disabled = !byAttribute.box.checked;
        const keptNames = kept.value
            .split(",")
            .map((name) => name.trim())
            .filter(Boolean);
        const request = {
            streamArn,
            selection,
            byAttribute: byAttribute.box.checked,
            keptAttributes: kept.disabled ? [] : keptNames,
            partialTransactions: partial.box.checked,
            expired: expired.box.checked,
            revertUndo: reverting.box.checked,
        };
        return follow(callLines(`Streams.${operation}`, request, running.signal), area);
    };
    /** @param {Report} report */
    const showPlan = (report) => {
        selection.toMs = report.toMs; // what comes while the plan is read is not undone
        const restored = itemsOf(report, (outcome) => outcome === RESTORED);
        const items = itemsOf(report, () => true);
        const what = `${plural(report.changes, "change")} of ${plural(items, "item")}, from `;
        update(
            area,
            el("p", what, moment(selection.fromMs, true), " to ", moment(report.toMs, true), "."),
            criteria(selection),
            outcomes(report, true),
        );
        Object.assign(action, { disabled: restored === 0, textContent: `Put back ${plural(restored, "item")}` });
    };
    const plan = () => {
        action.disabled = true;
        begin("PlanUndo").then(showPlan, (error) => error.name === "AbortError" || update(area, problem(error)));
    };
    const run = async () => {
        options.hidden = true;
        onBegin(selection);
        const report = await begin("Undo").catch((error) => {
            if (!dialog.open) {
                tell("The undo is stopped, and may have put some items back. Undo the same range to finish it.", "bad");
            }
            update(area);
            action.textContent = "Continue";
            throw new Error(`The undo has not finished, and may have put some items back: ${error.message}`);
        });
        const left = itemsOf(report, (outcome) => outcome !== RESTORED && outcome !== UNCHANGED);
        const verdict =
            left > 0 ? `Not everything is undone: ${plural(left, "item")} left alone.` : "The changes are undone.";
        update(
            area,
            el("div.notice", { class: left > 0 ? "warn" : "ok", role: "status" }, verdict),
            outcomes(report, false),
        );
        action.hidden = true;
        action.previousSibling.textContent = "Done";
        return false;
    };
    const note = el(
        "p.hint",
        "The undo overwrites or deletes the items to put back, and keeps all other items. ",
        "Triggers and consumers get its writes as new changes. A second undo can take those writes back.",
    );
    const choices = [byAttribute.element, keptField, partial.element, expired.element, reverting.element];
    const options = el("div", { onchange: plan }, ...choices, note);
    const { dialog, action } = openForm(`Undo changes of ${tableName}`, [area, options], {
        submit: "Put back",
        wide: true,
        mayClose: () => !(options.hidden && action.disabled),
        run,
    });
    dialog.addEventListener("close", () => running.abort());
    plan();
}
