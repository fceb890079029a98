// A table's window of point-in-time recovery as a line, on which one picks a moment and restores it.

import { Chart } from "./chart.js";
import { call } from "./cluster.js";
import { checkbox, field, input, openForm } from "./dialog.js";
import { button, el, moment, tell, update } from "./dom.js";
import { presentMs, timeInput } from "./find.js";

/**
 * @typedef {{windowId: string, tableName: string, earliestMs: number, latestMs: number, items: number, ready: boolean,
 *     deleted: boolean, interrupted: boolean, own: boolean, folder: string, flaw?: string}} RecoveryWindow
 * @typedef {{targetTableName: string, withSettings: boolean, withTriggers: boolean,
 *     failureTableSuffix: string}} Target
 * @typedef {{backupName: string, tableName: string, createdMs: number}} Backup
 */

/** @param {RecoveryWindow} window */
const isCurrent = ({ own, deleted, interrupted }) => own && !deleted && !interrupted;

/**
 * A table that is in use can be restored up to the present, though the archive is a little behind.
 * @param {RecoveryWindow} window
 */
export const untilPresent = (window) =>
    isCurrent(window) ? { ...window, latestMs: Math.max(window.latestMs, presentMs()) } : window;

/**
 * A mark for each backup within a window.
 * @param {RecoveryWindow} window
 * @param {Backup[]} backups
 */
export const backupMarks = ({ tableName, earliestMs, latestMs }, backups) =>
    backups
        .filter((it) => it.tableName === tableName && earliestMs <= it.createdMs && it.createdMs <= latestMs)
        .map((it) =>
            el("i", {
                title: `Backup ${it.backupName}`,
                vars: { "--at": `${(100 * (it.createdMs - earliestMs)) / Math.max(1, latestMs - earliestMs)}%` },
            }),
        );

/** The choice of what a restore brings besides the items. */
function extrasFields() {
    const settings = checkbox("restore-settings", "With its settings", false, "Stream, expiry, tags, policies.");
    const triggers = checkbox(
        "restore-triggers",
        "With its triggers and consumers",
        false,
        "The triggers are paused. Once resumed, they deliver what was still due.",
    );
    const suffix = input("restore-failure-suffix", { placeholder: "_restored", pattern: "[\\w.\\-]*" });
    const suffixField = field(
        "Suffix for the tables of failures",
        suffix,
        "Empty: the restored triggers keep their tables of failures. These tables are not restored with this one: " +
            "restore or create any that is missing before you resume its trigger.",
    );
    const choose = () => {
        const withTriggers = triggers.box.checked;
        // Triggers need the stream, which is one of the settings.
        settings.box.checked ||= withTriggers;
        settings.box.disabled = withTriggers;
        suffixField.hidden = !withTriggers;
        suffix.disabled = !withTriggers;
    };
    triggers.box.addEventListener("change", choose);
    choose();
    return {
        elements: [settings.element, triggers.element, suffixField],
        read: () => ({
            withSettings: settings.box.checked,
            withTriggers: triggers.box.checked,
            failureTableSuffix: triggers.box.checked ? suffix.value : "",
        }),
    };
}

/**
 * Asks for the name of a new table, and begins to restore into it.
 * @param {string} title
 * @param {string} source
 * @param {Element[]} fields
 * @param {(target: Target) => Promise<unknown>} begin
 * @param {() => void} onDone
 */
export function openRestore(title, source, fields, begin, onDone) {
    const target = input("restore-target", { required: true, value: `${source}_restored`, maxlength: 255 });
    const extras = extrasFields();
    const all = [fields, field("New table", target, "No other table is changed."), extras.elements];
    return openForm(title, all, {
        submit: "Restore",
        wide: true,
        run: async () => {
            await begin({ targetTableName: target.value, ...extras.read() });
            tell(`Table ${target.value} is being restored`, "ok");
            onDone();
        },
    });
}

/**
 * The stream that has the changes of a window, if the table is in use and its stream is on.
 * @param {RecoveryWindow} window
 * @returns {Promise<string | undefined>}
 */
async function streamOf(window) {
    const table =
        isCurrent(window) && (await call("DescribeTable", { TableName: window.tableName }).catch(() => ({}))).Table;
    return table?.StreamSpecification?.StreamEnabled ? table.LatestStreamArn : undefined;
}

/**
 * @param {RecoveryWindow} window
 * @param {Backup[]} backups
 * @param {() => void} onDone
 */
export async function restoreMoment(window, backups, onDone) {
    const { tableName: sourceTableName, windowId } = window;
    const [streamArn, whole] = [await streamOf(window), { fromMs: window.earliestMs, toMs: window.latestMs }];
    const slider = el("input", {
        type: "range",
        id: "restore-line",
        "aria-label": "Time line",
        oninput: () => choose(Number(slider.value)),
    });
    const typed = timeInput("restore-time", { required: true, oninput: () => point(typed.get() ?? 0) });
    const [marks, zoomOut] = [el("div.timeline"), button("Show the whole window", () => show(whole), "small")];
    const chart = new Chart(({ fromMs, toMs }) => {
        const beforeMs = Math.max(whole.fromMs, fromMs - 1);
        show({ fromMs: beforeMs, toMs });
        choose(beforeMs);
    });
    let counting = new AbortController();
    /** @param {number} ms */
    function point(ms) {
        slider.value = ms;
        chart.mark({ fromMs: ms, toMs: ms });
    }
    /** @param {number} ms */
    function choose(ms) {
        typed.set(ms);
        point(ms);
    }
    /** @param {import("./chart.js").Range} range */
    function show(range) {
        Object.assign(slider, { min: range.fromMs, max: range.toMs });
        update(marks, backupMarks({ ...window, earliestMs: range.fromMs, latestMs: range.toMs }, backups));
        zoomOut.hidden = range === whole;
        counting.abort();
        counting = new AbortController();
        streamArn && chart.load(streamArn, range, counting.signal);
    }
    const bare = [
        el("p.hint", "The changes of a table are drawn here while its stream is on."),
        el("div.timeline-ends", moment(whole.fromMs), moment(whole.toMs)),
    ];
    const fields = [
        el("div.field", streamArn ? chart.element : bare, marks, slider, el("div", zoomOut)),
        field("Moment", typed.element, "In your time zone. Tables restored to one moment have whole transactions."),
    ];
    /** @param {Target} target */
    const begin = async (target) => {
        const [timeMs, { earliestMs, latestMs }] = [typed.get() ?? 0, untilPresent(window)];
        if (timeMs < earliestMs || timeMs > latestMs) {
            throw new Error(
                `Choose a moment from ${moment(earliestMs).textContent} to ${moment(latestMs).textContent}.`,
            );
        }
        await call("Backups.RestoreTableToPointInTime", { sourceTableName, windowId, timeMs, ...target });
    };
    const { dialog } = openRestore(`Restore ${sourceTableName} to a moment`, sourceTableName, fields, begin, onDone);
    dialog.addEventListener("close", () => counting.abort());
    show(whole);
    choose(whole.toMs);
}
