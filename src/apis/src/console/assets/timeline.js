// A table's window of point-in-time recovery as a line, on which one picks a moment and restores it.

import { call } from "./cluster.js";
import { checkbox, field, input, openForm } from "./dialog.js";
import { el, moment, tell } from "./dom.js";

/**
 * @typedef {{windowId: string, tableName: string, earliestMs: number, latestMs: number, items: number, ready: boolean,
 *     deleted: boolean, interrupted: boolean, own: boolean, folder: string, flaw?: string}} RecoveryWindow
 * @typedef {{targetTableName: string, withSettings: boolean}} Target
 */

/**
 * Where a time is in a window, as a length for CSS.
 * @param {RecoveryWindow} window
 * @param {number} ms
 */
export const placeIn = ({ earliestMs, latestMs }, ms) =>
    `${(100 * (ms - earliestMs)) / Math.max(1, latestMs - earliestMs)}%`;

/**
 * The value of an input for a local time.
 * @param {number} ms
 */
const localText = (ms) => new Date(ms - new Date(ms).getTimezoneOffset() * 60_000).toISOString().slice(0, -1);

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
    const settings = checkbox("restore-settings", "With its settings", false, "Stream, expiry, tags, policies.");
    const all = [fields, field("New table", target, "No other table is changed."), settings.element];
    openForm(title, all, {
        submit: "Restore",
        wide: true,
        run: async () => {
            await begin({ targetTableName: target.value, withSettings: settings.box.checked });
            tell(`Table ${target.value} is being restored`, "ok");
            onDone();
        },
    });
}

/**
 * @param {RecoveryWindow} window
 * @param {() => void} onDone
 */
export function restoreMoment(window, onDone) {
    const { tableName: sourceTableName, windowId, earliestMs, latestMs } = window;
    const slider = el("input", { type: "range", id: "restore-line", min: earliestMs, max: latestMs });
    const typed = input("restore-time", { type: "datetime-local", step: "0.001", required: true });
    let timeMs = latestMs;
    slider.value = timeMs;
    typed.value = localText(timeMs);
    slider.addEventListener("input", () => {
        timeMs = Number(slider.value);
        typed.value = localText(timeMs);
    });
    typed.addEventListener("input", () => {
        timeMs = new Date(typed.value).getTime();
        slider.value = timeMs;
    });
    const fields = [
        field("Time line", slider),
        el("div.timeline-ends", moment(earliestMs), moment(latestMs)),
        field("Moment", typed, "In your time zone. Tables restored to one moment have whole transactions."),
    ];
    /** @param {Target} target */
    const begin = (target) =>
        call("Backups.RestoreTableToPointInTime", { sourceTableName, windowId, timeMs, ...target });
    openRestore(`Restore ${sourceTableName} to a moment`, sourceTableName, fields, begin, onDone);
}
