// Asks where a trigger or a consumer is to continue.

import { field, openForm, select } from "./dialog.js";
import { el } from "./dom.js";
import { presentMs, timeInput } from "./find.js";

const PLACES = [
    ["TRIM_HORIZON", "The oldest records kept"],
    ["AT_TIMESTAMP", "The records since a time"],
    ["LATEST", "After the newest record"],
];
const SNAPSHOT = ["SNAPSHOT", "The items that the table has, then all later changes"];

/**
 * @param {string} title
 * @param {(place: string, ms?: number) => Promise<unknown>} rewind
 * @param {{offersSnapshot?: boolean, backlog?: string}} options Only a trigger can be moved to a snapshot. `backlog` names the
 *     unread records.
 */
export function openRewind(title, rewind, { offersSnapshot = false, backlog = "" } = {}) {
    const place = select("rewind-to", offersSnapshot ? [...PLACES, SNAPSHOT] : PLACES);
    const time = timeInput("rewind-time", { required: true });
    const timeField = field("Since", time.element, "In your time zone. Records that are trimmed do not come again.");
    const choose = () => {
        timeField.hidden = time.element.disabled = place.value !== "AT_TIMESTAMP";
    };
    time.set(presentMs() - 300_000);
    place.addEventListener("change", choose);
    choose();
    const fields = [
        field("Continue with", place),
        timeField,
        backlog && el("p.caution", backlog),
        el("p.muted", "Moving back delivers records a second time. Moving forward skips records."),
        el("p.muted", "No record is deleted: you can move back again while the stream still has the records."),
    ];
    openForm(title, fields, {
        submit: "Rewind",
        run: () => rewind(place.value, timeField.hidden ? undefined : time.get()),
    });
}
