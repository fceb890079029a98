// Makes an earlier version of an item the present one, unless what that changes was changed meanwhile.

import { call, nodeMillis } from "./cluster.js";
import { openForm } from "./dialog.js";
import { button, dataTable, el, tell } from "./dom.js";
import { changeOf, expectShown } from "./merge.js";
import { compare, keyText, line } from "./value.js";

/** @typedef {import("./find.js").Item} Item */

/**
 * @param {string} TableName
 * @param {Item} Key
 * @param {Item} version
 * @param {{changes: number}} [transaction] That of the record.
 */
async function restore(TableName, Key, version, transaction) {
    const { Item: now } = await call("GetItem", { TableName, Key, ConsistentRead: true });
    const [names, title] = [Object.keys(Key), `Item ${keyText(Key)}`];
    const change =
        now &&
        changeOf(
            now,
            version,
            names.map((name) => ({ name })),
        );
    if (now && !change) {
        return tell(`${title} is this version already`);
    }
    const differences = compare(now, version).filter((row) => row.change !== "same");
    const rows = differences.map((row) => ({
        cells: [row.path, ...[row.old, row.new].map((value) => (value ? line(value) : "–"))],
    }));
    const heads = ["Attribute", ...["Now", "Afterwards"].map((text) => ({ text, class: "prose" }))];
    const run = async () => {
        const written = now
            ? call("UpdateItem", { TableName, Key, ...change })
            : call("PutItem", { TableName, Item: version, Expected: expectShown({}, names) });
        await written.catch((error) => {
            const isChanged = error.name === "ConditionalCheckFailedException";
            throw isChanged
                ? new Error("Somebody has changed the item meanwhile. Nothing is saved: cancel, and look again.")
                : error;
        });
        tell(`${title} is restored`, "ok");
        // An editor of the item would show what it was.
        for (const dialog of document.querySelectorAll("dialog")) {
            dialog.close();
        }
    };
    const { timeToLive } = (await call("Tables.DescribeTable", { tableName: TableName })).table;
    const hasExpired = timeToLive?.enabled && 1000 * Number(version[timeToLive.attributeName]?.N) < nodeMillis();
    const notes = [
        transaction &&
            transaction.changes > 1 &&
            el(
                "p.caution",
                `This record is one of ${transaction.changes} changes of a transaction. The others stay as they are.`,
            ),
        hasExpired && el("p.caution", "The time to live of this version has passed, so it expires again."),
        el("p.hint", "This overwrites all later changes of this item, including changes made by transactions."),
        el("p.hint", "Other items are not changed."),
    ];
    openForm(`Restore item ${keyText(Key)}`, [dataTable("Differences", heads, rows), notes], {
        submit: "Restore",
        run,
    });
}

/**
 * The buttons for the versions that a record shows.
 * @param {string} tableName
 * @param {{keys: Item, oldImage?: Item, newImage?: Item, transaction?: {changes: number}}} record
 */
export const restoreButtons = (tableName, { keys, oldImage, newImage, transaction }) =>
    el(
        "div.actions",
        oldImage &&
            button("Restore the version before", () => restore(tableName, keys, oldImage, transaction), "small"),
        newImage && button("Restore this version", () => restore(tableName, keys, newImage, transaction), "small"),
    );
