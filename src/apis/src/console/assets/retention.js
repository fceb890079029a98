// How long the records of a table are kept: changes it, and says beforehand what a shorter time trims.

import { call } from "./cluster.js";
import { field, input, openForm } from "./dialog.js";
import { duration, el, moment, tell } from "./dom.js";

/**
 * @typedef {object} RetentionChange
 * @property {number} [trimmedFromMs]
 * @property {number} [trimmedUntilMs]
 * @property {string[]} consumers
 * @property {string[]} triggerIds
 * @property {boolean} complete
 */

const HOUR_MS = 3600000;

/**
 * @param {string} tableName
 * @param {number} retentionMs
 * @param {boolean} dryRun
 * @returns {Promise<RetentionChange>}
 */
async function update(tableName, retentionMs, dryRun) {
    const { retentionChange } = await call("Tables.UpdateTable", { tableName, retention: { retentionMs, dryRun } });
    return retentionChange;
}

/** @param {RetentionChange} change */
function losses({ trimmedFromMs: from, trimmedUntilMs: until, consumers, triggerIds, complete }) {
    return [
        from !== undefined && el("p", "This trims the records from ", moment(from), " to ", moment(until), "."),
        consumers.map((name) =>
            el("p", `Consumer ${name} has not read some of these records, and may never get them.`),
        ),
        triggerIds.map((id) => el("p", `Trigger ${id} has not delivered some of these records, and may never do so.`)),
        !complete && el("p", "Some shards did not respond, so records not listed here may be trimmed."),
        el("p", "Trimmed records are permanently deleted: raising the retention again does not bring them back."),
        el("p", "The table's items and newer records are kept."),
    ];
}

/**
 * @param {string} tableName
 * @param {number} presentMs
 * @param {() => void} onDone
 */
export function changeRetention(tableName, presentMs, onDone) {
    const hours = input("retention-hours", {
        type: "number",
        step: "any",
        min: 0,
        max: 35 * 24,
        required: true,
        autofocus: true,
    });
    hours.value = `${presentMs / HOUR_MS}`;
    /** @param {number} retentionMs */
    const apply = async (retentionMs) => {
        await update(tableName, retentionMs, false);
        tell(`The records of ${tableName} are kept for ${duration(retentionMs)}`, "ok");
        onDone();
    };
    openForm(
        `The retention of ${tableName}`,
        [
            field(
                "Hours for which records are kept",
                hours,
                "Up to 35 days. What is older than a day is read from the archive.",
            ),
        ],
        {
            submit: "Change retention",
            run: async () => {
                const retentionMs = Math.round(Number(hours.value) * HOUR_MS);
                const preview = await update(tableName, retentionMs, true);
                if (preview.trimmedFromMs === undefined && preview.complete) {
                    await apply(retentionMs);
                } else {
                    openForm(`Trim records of ${tableName}`, losses(preview), {
                        submit: "Trim records",
                        kind: "danger",
                        run: () => apply(retentionMs),
                    });
                }
            },
        },
    );
}
