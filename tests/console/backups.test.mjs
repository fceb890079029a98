// Backups, and the time line of point-in-time recovery.

import assert from "node:assert/strict";
import { test } from "node:test";

import { call, createTable, until, useStage } from "./harness.mjs";

const stage = useStage(1);

async function idsOf(origin, TableName) {
    const isActive = async () => (await call(origin, "DescribeTable", { TableName })).Table.TableStatus === "ACTIVE";
    await until(`${TableName} is restored`, isActive);
    return (await call(origin, "Scan", { TableName })).Items.map(({ id }) => id.S).sort();
}

test("a backup and a moment on the time line are restored", async () => {
    const [origin] = stage.cluster.origins;
    const put = (id) => call(origin, "PutItem", { TableName: "kept", Item: { id: { S: id } } });
    await createTable(origin, "kept");
    await put("before");
    const page = await stage.browser.open(`${origin}/console/#/backups`);
    const dialog = page.getByRole("dialog");
    const submit = async (name) => {
        await dialog.getByRole("button", { name, exact: true }).click();
        await dialog.waitFor({ state: "detached" });
    };
    await page.getByText("Nothing can be restored yet").waitFor();
    await page.getByRole("button", { name: "Turn on recovery" }).click();
    await dialog.getByLabel("Table").selectOption("kept");
    await submit("Turn on");
    await put("after");
    await page.getByRole("button", { name: "Back up a table" }).click();
    await dialog.getByLabel("Table").selectOption("kept");
    await submit("Back up");

    await page.getByRole("button", { name: "Restore", exact: true }).click();
    await submit("Restore");
    assert.deepEqual(await idsOf(origin, "kept_restored"), ["after", "before"]);

    await page.getByRole("button", { name: "Pick a moment" }).click();
    await dialog.getByText("insert 1", { exact: true }).waitFor();
    assert.ok((await dialog.locator(".timeline i").evaluate((mark) => mark.offsetLeft)) > 0);
    await dialog.getByLabel("Moment").fill("2101-01-01T00:00");
    await dialog.getByRole("button", { name: "Restore", exact: true }).click();
    await dialog.getByText("Choose a moment from").waitFor();
    await dialog.getByLabel("Time line").press("Home");
    await dialog.getByLabel("New table").fill("earliest");
    await stage.browser.picture(page, "time line");
    await submit("Restore");
    assert.deepEqual(await idsOf(origin, "earliest"), ["before"]);
    await page.getByRole("row", { name: /earliest.*complete/ }).waitFor();
    await stage.browser.picture(page, "backups");
});
