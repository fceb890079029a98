// What can be restored: the windows of point-in-time recovery and the backups; and the restores.

import { call, listTables, poll } from "./cluster.js";
import { confirmByName, field, input, openForm, select } from "./dialog.js";
import {
    badge,
    button,
    bytes,
    count,
    dataTable,
    el,
    empty,
    link,
    moment,
    pageHead,
    problem,
    prose,
    tell,
    update,
} from "./dom.js";
import { backupMarks, openRestore, restoreMoment, untilPresent } from "./timeline.js";

/**
 * @typedef {import("./timeline.js").RecoveryWindow} RecoveryWindow
 * @typedef {{backupArn: string, backupName: string, tableName: string, status: string, failure?: string,
 *     createdMs: number, expiresMs?: number, items: number, itemsLeft: number, bytes: number, own: boolean,
 *     folder: string}} Backup
 * @typedef {{targetTableName: string, sourceTableName: string, timeMs: number, startedMs: number, items: number,
 *     itemsExpected: number, failure?: string, triggers: string[], consumers: string[], notes: string[],
 *     status: "RESTORE_STATUS_COMPLETED" | "RESTORE_STATUS_FAILED" | "RESTORE_STATUS_IN_PROGRESS"}} Restore
 */

const EVERY_MILLIS = 2000;
const RESTORES_SHOWN = 10;

/**
 * A list of the tables. Who may not list them types the name.
 * @param {string} [only]
 */
async function tableInput(only) {
    /** @type {string[] | undefined} */
    const names = only ? [only] : await listTables().catch(() => undefined);
    const properties = { required: true, autofocus: true };
    return names
        ? select(
              "backup-table",
              names.map((name) => [name, name]),
              undefined,
              properties,
          )
        : input("backup-table", properties);
}

/** @param {unknown[]} buttons */
const actions = (...buttons) => el("div.actions", buttons);
/** @param {Backup | RecoveryWindow} record */
const origin = ({ own, folder }) => !own && badge("other cluster", "", folder);

/** @param {() => void} refresh @param {string} [only] */
async function backUp(refresh, only) {
    const [table, name] = [await tableInput(only), input("backup-name", { placeholder: "that of the table" })];
    openForm("Back up a table", [field("Table", table), field("Name of the backup", name)], {
        submit: "Back up",
        run: async () => {
            await call("Backups.CreateBackup", { tableName: table.value, backupName: name.value || table.value });
            refresh();
        },
    });
}

/** @param {() => void} refresh @param {string} [only] */
async function turnOn(refresh, only) {
    const [table, days] = [
        await tableInput(only),
        input("recovery-days", { type: "number", min: 1, max: 35, value: 35 }),
    ];
    openForm("Point-in-time recovery", [field("Table", table), field("Days to keep", days)], {
        submit: "Turn on",
        run: async () => {
            const periodMs = Number(days.value) * 24 * 60 * 60 * 1000;
            await call("Backups.UpdateContinuousBackups", { tableName: table.value, enabled: true, periodMs });
            refresh();
        },
    });
}

/**
 * @param {RecoveryWindow} window
 * @param {Backup[]} backups
 * @param {() => void} refresh
 */
function windowRow(window, backups, refresh) {
    const { tableName, earliestMs, latestMs } = window;
    const text =
        "This deletes the history that point-in-time recovery has recorded. The table and its backups are kept. " +
        "This cannot be undone: if you turn recovery on again, the table can be restored only to times from then on.";
    const turnOff = () =>
        confirmByName(`Turn off recovery of ${tableName}`, tableName, text, "Turn off", async () => {
            await call("Backups.UpdateContinuousBackups", { tableName, enabled: false });
            refresh();
        });
    const notes = [
        origin(window),
        window.deleted && badge("deleted"),
        window.interrupted && badge("interrupted", "warn", window.flaw),
        !window.ready && badge("being copied", "warn"),
    ];
    const isCurrent = window.own && !window.deleted && !window.interrupted;
    const cells = [
        [tableName, " ", notes],
        [
            el("div.timeline", backupMarks(window, backups)),
            el("div.timeline-ends", moment(earliestMs), isCurrent ? "now" : moment(latestMs)),
        ],
        count(window.items),
        actions(
            // The button outlives this row's data, so it asks for the window again.
            button(
                "Pick a moment",
                async () => restoreMoment(untilPresent(await current(window)), await listBackups(tableName), refresh),
                "small",
            ),
            isCurrent && button("Turn off", turnOff, "small quiet"),
        ),
    ];
    return { key: `${window.windowId} ${isCurrent} ${Boolean(window.flaw)}`, cells };
}

/** @param {RecoveryWindow} window */
async function current(window) {
    /** @type {{windows: RecoveryWindow[]}} */
    const { windows } = await call("Backups.ListRecoveryWindows", { tableName: window.tableName });
    return windows.find(({ windowId, flaw }) => windowId === window.windowId && !flaw === !window.flaw) ?? window;
}

/**
 * @param {Backup} backup
 * @param {() => void} refresh
 */
function backupRow(backup, refresh) {
    const { backupArn, backupName: name, tableName } = backup;
    /** @param {import("./timeline.js").Target} target */
    const begin = (target) => call("Backups.RestoreTableFromBackup", { backupArn, ...target });
    const restore = () => openRestore(`Restore ${name}`, tableName, [], begin, refresh);
    const text = backup.expiresMs
        ? `This deletes the backup and the point-in-time recovery window of the deleted table ${tableName}. ` +
          "Afterwards the table can be restored only from another backup, if it has one. This cannot be undone."
        : `This deletes the backup. Table ${tableName} and its other backups are not affected. This cannot be undone.`;
    const remove = () =>
        confirmByName(`Delete backup ${name}`, name, text, "Delete the backup", async () => {
            await call("Backups.DeleteBackup", { backupArn });
            tell(`Backup ${name} is deleted`);
            refresh();
        });
    const isAvailable = backup.status === "BACKUP_STATUS_AVAILABLE";
    const state = backup.failure
        ? [badge("failed", "bad"), ` ${backup.failure}`]
        : isAvailable
          ? badge("available", "ok")
          : el("progress", { max: backup.items || 1, value: backup.items - backup.itemsLeft, "aria-label": "Copied" });
    const buttons = actions(
        isAvailable && button("Restore", restore, "small"),
        backup.own && button("Delete", remove, "small quiet"),
    );
    const cells = [
        [name, " ", origin(backup)],
        tableName,
        moment(backup.createdMs),
        bytes(backup.bytes),
        state,
        buttons,
    ];
    return { key: `${backupArn} ${backup.status}`, cells };
}

/**
 * The triggers and consumers that a restore has brought, and what it has left behind.
 * @param {Restore} restore
 */
const restoredReaders = ({ triggers, consumers, notes }) => [
    triggers.map((name) => el("div", "trigger ", link("#/triggers", name))),
    consumers.map((name) => el("div", "consumer ", link("#/consumers", name))),
    notes.map((note) => el("p.caution", note)),
];

/**
 * @param {Restore} restore
 * @param {() => void} refresh
 */
function restoreRow(restore, refresh) {
    const { targetTableName, items, itemsExpected } = restore;
    const cancel = async () => {
        await call("Backups.CancelRestore", { targetTableName });
        refresh();
    };
    const state = {
        RESTORE_STATUS_COMPLETED: () => badge("complete", "ok"),
        RESTORE_STATUS_FAILED: () => [badge("failed", "bad"), ` ${restore.failure}`],
        RESTORE_STATUS_IN_PROGRESS: () =>
            actions(
                el("progress", { max: itemsExpected || 1, value: items, "aria-label": "Restored" }),
                button("Cancel", cancel, "small quiet"),
            ),
    }[restore.status]();
    const target = link(`#/tables/${targetTableName}`, targetTableName);
    const cells = [
        target,
        restore.sourceTableName,
        moment(restore.timeMs),
        count(items),
        state,
        restoredReaders(restore),
    ];
    return { key: `${targetTableName} ${restore.startedMs}`, cells };
}

/**
 * @param {string} title
 * @param {(string | {text: string, class: string})[]} heads
 * @param {object[]} rows
 */
const card = (title, heads, rows) =>
    rows.length > 0 &&
    el("section.card", { "data-key": title }, el("div.card-head", el("h2", title)), dataTable(title, heads, rows));

/** @param {string} [tableName] @param {AbortSignal} [signal] */
async function listBackups(tableName, signal) {
    const all = [];
    for (let request = {}; request;) {
        const { backups, lastEvaluatedBackupArn: last } = await call(
            "Backups.ListBackups",
            { tableName, ...request },
            signal,
        );
        all.push(...backups);
        request = last && { exclusiveStartBackupArn: last };
    }
    return all.reverse();
}

/**
 * What can be restored of one table or of all, kept up to date; and the buttons that add to it.
 * @param {string | undefined} tableName
 * @param {AbortSignal} signal
 */
function watch(tableName, signal) {
    const area = el("div.backups", el("p.muted", "Asking the node…"));
    const draw = async () => {
        /** @type {[{windows: RecoveryWindow[], unreadable: string[], refusal?: string}, Backup[], {restores: Restore[]}]} */
        const [{ windows, unreadable, refusal }, backups, { restores }] = await Promise.all([
            call("Backups.ListRecoveryWindows", { tableName }, signal),
            listBackups(tableName, signal),
            call("Backups.ListRestores", {}, signal),
        ]);
        for (const one of buttons) {
            one.disabled = Boolean(refusal);
        }
        const about = "A backup has a table as it was then. Point-in-time recovery has every moment of up to 35 days.";
        const none = tableName
            ? el("p.muted", "It has no backup, and no point-in-time recovery.")
            : empty("Nothing can be restored yet", about);
        const shown = restores.filter((it) => !tableName || it.sourceTableName === tableName).slice(0, RESTORES_SHOWN);
        update(
            area,
            refusal && el("p.caution", "This cluster cannot make backups: ", prose(refusal)),
            unreadable.length > 0 && problem(new Error(`Tables of other clusters may be missing: ${unreadable[0]}`)),
            windows.length + backups.length === 0 && none,
            card(
                "Point-in-time recovery",
                ["Table", "Can be restored", "Items", ""],
                windows.map((window) => windowRow(untilPresent(window), backups, refresh)),
            ),
            card(
                "Backups",
                ["Name", "Table", "Created", "Size", "Status", ""],
                backups.map((backup) => backupRow(backup, refresh)),
            ),
            card(
                "Restores",
                ["New table", "From", "Moment", "Items", "Status", { text: "Notes", class: "prose" }],
                shown.map((restore) => restoreRow(restore, refresh)),
            ),
        );
    };
    /** @param {Error} [error] */
    const onError = (error) =>
        update(area, tableName ? el("p.muted", `They cannot be listed: ${error?.message}`) : problem(error));
    const refresh = poll(signal, EVERY_MILLIS, draw, onError);
    const buttons = [
        button("Turn on recovery", () => turnOn(refresh, tableName), tableName && "small"),
        button(
            tableName ? "Back up now" : "Back up a table",
            () => backUp(refresh, tableName),
            tableName ? "small" : "primary",
            { "data-new": !tableName },
        ),
    ];
    return { area, buttons };
}

/** @param {string} tableName @param {AbortSignal} signal */
export function tableBackups(tableName, signal) {
    const { area, buttons } = watch(tableName, signal);
    return el("section.card", el("div.card-head", el("h2.grow", "Backups"), buttons), area);
}

/** @param {{root: Element, signal: AbortSignal}} page */
export function backupsPage({ root, signal }) {
    const { area, buttons } = watch(undefined, signal);
    root.append(pageHead("Backups", [], buttons), area);
}
