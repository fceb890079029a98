// Secondary indexes: created with a table, added to it, read and deleted. Items that expire. PartiQL on a table.

import assert from "node:assert/strict";
import { test } from "node:test";

import { call, until, useStage } from "./harness.mjs";

const stage = useStage(1);
const ask = (operation, input) => call(stage.cluster.origins[0], operation, input);
const openPage = (hash) => stage.browser.open(`${stage.cluster.origins[0]}/console/#/${hash}`);
const rows = (page, name) => page.getByRole("region", { name, exact: true }).getByRole("row");

test("a table is made with indexes, and its items are found through them", async () => {
    const page = await openPage("tables");
    await page.getByRole("button", { name: "Create table" }).first().click();
    const dialog = page.getByRole("dialog");
    await dialog.getByLabel("Name", { exact: true }).fill("orders");
    await dialog.getByLabel("Partition key", { exact: true }).fill("id");
    await dialog.getByLabel("Sort key (optional)", { exact: true }).fill("at");
    await dialog.getByLabel("Type of the sort key (optional)").selectOption("N");
    const index = async (number) => {
        await dialog.getByRole("button", { name: "Add an index" }).click();
        return dialog.getByRole("group", { name: `Index ${number}` });
    };
    const global = await index(1);
    await global.getByLabel("Name of the index").fill("by-customer");
    await global.getByLabel("Partition key", { exact: true }).fill("customer");
    await global.getByLabel("Sort key", { exact: true }).fill("total");
    await global.getByLabel("Type of the sort key").selectOption("N");
    const local = await index(2);
    await local.getByLabel("Name of the index").fill("by-total");
    await local.getByLabel("Kind").selectOption("LOCAL");
    assert.equal(await local.getByLabel("Partition key", { exact: true }).isVisible(), false);
    await local.getByLabel("Sort key", { exact: true }).fill("total");
    await local.getByLabel("Type of the sort key").selectOption("N");
    await local.getByLabel("Contains").selectOption("KEYS_ONLY");
    await index(3);
    await dialog.getByRole("button", { name: "Remove index 3" }).click();
    await stage.browser.picture(page, "create-table-with-indexes");
    await dialog.getByRole("button", { name: "Create table" }).click();
    await page.getByRole("link", { name: "orders", exact: true }).click();
    await rows(page, "Indexes").filter({ hasText: "by-total" }).getByText("local").waitFor();
    await rows(page, "Indexes").filter({ hasText: "by-customer" }).getByText("active").waitFor();

    for (let at = 1; at <= 60; at += 1) {
        const customer = { S: at % 20 === 0 ? "Bob" : "Ada" };
        const item = { id: { S: "a" }, at: { N: `${at}` }, total: { N: `${100 - at}` }, customer, more: { S: "m" } };
        await ask("PutItem", { TableName: "orders", Item: item });
    }
    const source = page.getByLabel("Table or index to read");
    await source.selectOption("by-customer");
    await page.getByText("50 items on this page").waitFor();
    await page.getByRole("button", { name: "Next" }).click();
    await page.getByText("10 items", { exact: true }).waitFor();
    await page.locator("#find-hash").fill("Bob");
    await page.getByLabel("Condition on the sort key").selectOption("<");
    await page.getByLabel("Sort key", { exact: true }).fill("80");
    await page.getByRole("button", { name: "Find" }).click();
    await page.getByText("2 items", { exact: true }).waitFor();
    assert.match(await rows(page, "Items").nth(1).innerText(), /^\sBob\s+40\s+a\s+60\s+m\s$/);
    await stage.browser.picture(page, "items-of-an-index");
    await rows(page, "Items").nth(1).getByRole("button", { name: "a", exact: true }).click();
    await page.getByRole("dialog").getByRole("heading", { name: /^Item / }).waitFor();
    await page.keyboard.press("Escape");
    await source.selectOption("by-total");
    await page.getByText("50 items on this page").waitFor();
    assert.match(await rows(page, "Items").nth(1).innerText(), /^\sa\s+40\s+60\s$/);
});

test("an index is added to a table in use, and deleted", async () => {
    const page = await openPage("tables/orders");
    await page.getByRole("button", { name: "Add index" }).click();
    const dialog = page.getByRole("dialog");
    await dialog.getByLabel("Name of the index").fill("by-total");
    await dialog.getByLabel("Partition key", { exact: true }).fill("more");
    await dialog.getByLabel("Contains").selectOption("INCLUDE");
    await dialog.getByLabel("Attributes").fill("total, customer");
    await dialog.getByRole("button", { name: "Add index" }).click();
    await dialog.getByRole("alert").getByText("already exists").waitFor();
    await dialog.getByLabel("Name of the index").fill("by-more");
    await stage.browser.picture(page, "add-index");
    await dialog.getByRole("button", { name: "Add index" }).click();
    const added = rows(page, "Indexes").filter({ hasText: "by-more" });
    await added.getByText("keys, customer, total").waitFor();
    await added.getByText("active").waitFor();
    await until("its entries being counted", async () => /\s60\s/.test(await added.innerText()));
    await stage.browser.picture(page, "indexes");
    const source = page.getByLabel("Table or index to read");
    await source.selectOption("by-more");
    await page.getByText("50 items on this page").waitFor();
    await added.getByRole("button", { name: "Delete index by-more" }).click();
    await page.getByRole("button", { name: "Delete the index" }).click();
    await added.waitFor({ state: "detached" });
    await until("the table being shown again", async () => await source.inputValue() === "");
});

test("items expire once that is turned on, and no longer after", async () => {
    const now = Math.floor(Date.now() / 1000);
    const put = (id, at) =>
        ask("PutItem", { TableName: "orders", Item: { id: { S: id }, at: { N: "1" }, until: { N: `${at}` } } });
    const isThere = async (id) =>
        Boolean((await ask("GetItem", { TableName: "orders", Key: { id: { S: id }, at: { N: "1" } } })).Item);
    await put("early", now - 100);
    await put("late", now + 10_000);
    const page = await openPage("tables/orders");
    await page.getByRole("button", { name: "Let items expire" }).click();
    const dialog = page.getByRole("dialog");
    await dialog.getByLabel("Attribute with the time").fill("until");
    await stage.browser.picture(page, "expiry");
    await dialog.getByRole("button", { name: "Turn on expiry" }).click();
    await page.getByText("They are deleted at the time in their attribute until").waitFor();
    await until("the item expires", async () => !await isThere("early"));
    assert.ok(await isThere("late"));
    await page.getByRole("button", { name: "Turn off expiry" }).click();
    await dialog.getByRole("button", { name: "Turn off expiry" }).click();
    await page.getByText("Items do not expire").waitFor();
});

test("statements read and write, and say what is wrong with them", async () => {
    const page = await openPage("tables/orders");
    await page.getByText("PartiQL", { exact: true }).click();
    const [text, run] = [page.getByLabel("PartiQL statement"), page.getByRole("button", { name: "Run" })];
    await text.fill("SELECT id, at, total FROM orders WHERE id = 'a' AND at = 7;");
    await run.click();
    await rows(page, "Result").nth(1).waitFor();
    assert.match(await rows(page, "Result").nth(1).innerText(), /^a\s+7\s+93$/);
    await stage.browser.picture(page, "statement");
    await text.fill("UPDATE orders SET total = 0 WHERE id = 'a' AND at = 7");
    await text.press("Control+Enter");
    await page.getByText("Done: no items.").waitFor();
    const { Item: item } = await ask("GetItem", { TableName: "orders", Key: { id: { S: "a" }, at: { N: "7" } } });
    assert.equal(item.total.N, "0");
    await text.fill("SELECT FROM orders");
    await run.click();
    await page.getByRole("alert").filter({ hasText: "Statement" }).waitFor();
});
