// What a trigger or a consumer has not read yet, and what it has lost.

import { button, count, duration, el, moment, plural } from "./dom.js";

/**
 * @typedef {object} ShardLag
 * @property {number} [lagMillis]
 * @property {number} [lagRecords]
 * @property {boolean} [lagRecordsEstimated]
 */

/**
 * A sentence that names a reader's unread records; empty if it is certain that there are none.
 * @param {ShardLag[]} shards
 */
export function backlogText(shards) {
    const oldestMillis = Math.max(
        0,
        ...shards.map(({ lagMillis, lagRecords }) => (lagRecords === 0 ? 0 : (lagMillis ?? 0))),
    );
    if (oldestMillis === 0) {
        const isKnown = shards.every(({ lagMillis }) => lagMillis !== undefined);
        return isKnown ? "" : "It may have unread records: a shard did not respond.";
    }
    const records = shards.reduce((sum, { lagRecords }) => sum + (lagRecords ?? 0), 0);
    const isExact = shards.every((shard) => shard.lagRecords !== undefined && !shard.lagRecordsEstimated);
    const amount = isExact ? plural(records, "unread record") : `about ${count(records)} unread records`;
    return `It has ${amount}, up to ${duration(oldestMillis)} old.`;
}

/**
 * The notice that stays until the user dismisses a loss; `null`: there is none.
 * @param {{lostMillis?: number, droppedMillis?: number, droppedRecords?: number, recoveredMillis?: number}} reader
 * @param {() => Promise<void>} dismiss
 */
export function lossNotice({ lostMillis, droppedMillis, droppedRecords = 0, recoveredMillis }, dismiss) {
    if ((lostMillis ?? droppedMillis ?? recoveredMillis) === undefined) {
        return null;
    }
    const dropped = `${plural(droppedRecords, "record")} given up and kept nowhere, the last at `;
    return el(
        "div.notice.bad",
        { role: "alert", "data-key": "loss" },
        lostMillis &&
            el("p", "It has lost records: at ", moment(lostMillis), " they were trimmed before it read them."),
        droppedMillis && el("p", dropped, moment(droppedMillis), "."),
        recoveredMillis &&
            el("p", "It may have delivered changes that were lost in the recovery of ", moment(recoveredMillis), "."),
        button("Dismiss the loss", dismiss, "small"),
    );
}
