// The first minutes: example data, rows that follow their items, and all that can be done with them.

import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { test } from "node:test";
import { isDeepStrictEqual } from "node:util";

import { call, createTable, until, useStage } from "./harness.mjs";

const stage = useStage(3);
const PHONE = { viewport: { width: 390, height: 800 } };

const ask = (operation, input) => call(stage.cluster.origins[1], operation, { TableName: "teas", ...input });
const put = (id, price, more = {}) => ask("PutItem", { Item: { id: { S: id }, price: { N: price }, ...more } });
const get = async (id) => (await ask("GetItem", { Key: { id: { S: id } }, ConsistentRead: true })).Item;
const open = (hash, options) => stage.browser.open(`${stage.cluster.origins[0]}/console/#/${hash}`, options);
const press = (page, name) => page.getByRole("button", { name, exact: true }).click();
const cell = (page, name) => page.getByRole("cell", { name, exact: true });
const shows = (page, ...ids) =>
    until(`the rows ${ids}`, async () => isDeepStrictEqual(await page.locator(".grid .link").allTextContents(), ids));
const flashes = (page) => until("a flash", () => page.locator(".grid").evaluate((grid) =>
    grid.getAnimations({ subtree: true }).some(({ effect }) => effect.target.nodeName === "TD")));

test("example data moves by itself", async () => {
    const page = await stage.browser.open(stage.cluster.origins[0]);
    await press(page, "Load example data");
    await flashes(page);
    await stage.browser.picture(page, "example");
    for (const [name, options] of [["dark", { colorScheme: "dark" }], ["phone", PHONE]]) {
        const other = await open("tables/example-orders?sort=id", options);
        await flashes(other);
        await stage.browser.picture(other, `example-${name}`);
        await other.locator(".grid .scroll").evaluate((grid) => { grid.scrollLeft = 300; });
        const key = await other.getByRole("button", { name: "order-1001" }).boundingBox();
        assert.ok(key.x > 0 && key.height < 30, "the key stays in sight, on one line");
        await press(other, "order-1001");
        await other.locator(".history").getByText("insert").waitFor();
        await stage.browser.picture(other, `history-${name}`);
    }
});

test("rows and histories follow what others write", async () => {
    await createTable(stage.cluster.origins[0], "teas");
    await put("assam", "9.5");
    const page = await open("tables/teas");
    await cell(page, "9.5").waitFor();
    await put("gone", "77");
    await cell(page, "77").waitFor();
    await ask("DeleteItem", { Key: { id: { S: "gone" } } });
    await shows(page, "assam");
    await page.route("**/", (route) => route.request().headers()["x-amz-target"]?.endsWith(".Scan") || route.continue());
    await put("assam", "11");
    await cell(page, "11").waitFor(); // from the stream: no scan is answered
    await press(page, "assam");
    await page.getByText("No earlier changes are recorded").waitFor();
    await put("assam", "10");
    await until("three changes, the newest first", async () => isDeepStrictEqual(
        await page.locator(".history .summary").allTextContents(), ["price 11 → 10", "price 9.5 → 11", "price 9.5"]));
    await stage.browser.picture(page, "history");
});

test("filters, order and columns are in the address, and become code", async () => {
    await put("chai", "9.75", { size: { S: "it's big" } });
    await put("sencha", "100");
    const page = await open("tables/teas");
    await press(page, "price");
    await shows(page, "chai", "assam", "sencha");
    await press(page, "price");
    await press(page, "+ Filter");
    await page.getByLabel("Filter by").fill("price");
    await page.getByLabel("Comparison").selectOption("<");
    await page.getByLabel("Value of the filter").fill("50");
    await press(page, "Find");
    await press(page, "Columns");
    await page.getByLabel("size").uncheck();
    await press(page, "Show these");
    await page.reload();
    await shows(page, "assam", "chai");
    assert.deepEqual(await page.locator(".grid .sort").allTextContents(), ["id", "price"]);
    await press(page, "Code");
    await page.getByText('FilterExpression="#n0 < :v0"').waitFor();
    await stage.browser.picture(page, "code");
    await page.keyboard.press("Escape");
    await press(page, "Export");
    await page.getByLabel("Format").selectOption("csv");
    const [file] = await Promise.all([page.waitForEvent("download"), press(page, "Download")]);
    assert.equal(readFileSync(await file.path(), "utf8"), "\ufeffid,price\nassam,10\nchai,9.75\n");
});

test("no text in a CSV file starts a formula, and JSON stays exact", async () => {
    await createTable(stage.cluster.origins[0], "formulas");
    const Item = { id: { S: "=1+1" }, "@name": { S: " -2,ä" }, number: { N: "-3" }, tab: { S: "\t+4" } };
    await ask("PutItem", { TableName: "formulas", Item });
    const page = await open("tables/formulas?sort=id");
    await shows(page, "=1+1");
    const exported = async (format) => {
        await press(page, "Export");
        await page.getByLabel("Format").selectOption(format);
        const [file] = await Promise.all([page.waitForEvent("download"), press(page, "Download")]);
        return readFileSync(await file.path(), "utf8");
    };
    assert.equal(await exported("csv"), `\ufeffid,'@name,number,tab\n'=1+1,"' -2,ä",-3,"'\t+4"\n`);
    assert.deepEqual(JSON.parse(await exported("json")), { Item });
});

test("items are edited in place, duplicated, imported and deleted together", async () => {
    const page = await open("tables/teas?sort=id");
    const editor = page.getByLabel("New value of price");
    await cell(page, "100").dblclick();
    await editor.fill("101");
    await put("sencha", "99");
    await editor.press("Enter");
    await page.getByText("Somebody else has changed price").waitFor();
    await editor.press("Escape");
    await cell(page, "99").dblclick();
    await editor.fill("98");
    await editor.press("Enter");
    await editor.waitFor({ state: "detached" });
    await press(page, "sencha");
    await press(page, "Duplicate");
    await press(page, "Make the item");
    await shows(page, "assam", "chai", "sencha", "sencha-copy");
    assert.deepEqual((await get("sencha-copy")).price, { N: "98" });
    for (const text of ['id;price;zip;note\r\n7;1.5;01067;"a;""b"""\r\n', '{"Items": [{"id": {"S": "8"}}]}']) {
        const dataTransfer = await page.evaluateHandle((content) => {
            const dragged = new DataTransfer();
            dragged.items.add(new File([content], "teas"));
            return dragged;
        }, text);
        await page.locator(".items").dispatchEvent("drop", { dataTransfer });
        await press(page, "Import 1 item");
        await page.getByRole("dialog").waitFor({ state: "detached" });
    }
    assert.deepEqual(await get("7"), { id: { S: "7" }, price: { N: "1.5" }, zip: { S: "01067" }, note: { S: 'a;"b"' } });
    const ambiguous = Buffer.from("id;count;code;note\n7;12.000;1;Zo\u00eb\n7;12.000;2;Zo\u00eb\n", "latin1");
    await page.locator("input[type=file]").setInputFiles({ name: "teas.csv", mimeType: "text/csv", buffer: ambiguous });
    await page.getByText("this is not UTF-8").waitFor();
    await page.getByLabel("Encoding").fill("windows-1252");
    await page.getByLabel("Encoding").blur();
    await page.getByText("12000 with --decimal comma").waitFor();
    await page.getByLabel("Decimal").fill("comma");
    await page.getByLabel("Decimal").blur();
    await page.getByText("line 2 has the same key").waitFor();
    await page.getByLabel("keep the last one").check();
    await page.getByText("1 of 2 rows replace an earlier one").waitFor();
    await page.getByLabel("Type of code").selectOption("S");
    await cell(page, "as given").waitFor();
    await press(page, "Import 1 item");
    await page.getByRole("dialog").waitFor({ state: "detached" });
    assert.deepEqual(await get("7"), { id: { S: "7" }, count: { N: "12000" }, code: { S: "2" }, note: { S: "Zo\u00eb" } });
    await page.getByLabel("Select all").check();
    await page.getByLabel("Select chai").uncheck();
    await press(page, "Delete 5 selected…");
    await press(page, "Delete 5 items");
    await shows(page, "chai");
});

test("Ctrl+K leads to items and actions; Escape keeps what is typed, and a reload opens nothing", async () => {
    const page = await open("");
    const go = async (text, choice) => {
        await page.keyboard.press("Control+k");
        await page.getByRole("combobox", { name: "Search" }).fill(text);
        await page.getByRole("option", { name: choice, selected: true }).waitFor();
        await stage.browser.picture(page, "palette");
        await page.keyboard.press("Enter");
    };
    await go("order-1003", "order-1003 in example-orders");
    await shows(page, "order-1003");
    await go("create", "Create table");
    await page.getByLabel("Name", { exact: true }).fill("precious");
    for (let i = 0; i < 3; i += 1) {
        await page.keyboard.press("Escape");
    }
    await page.getByText("What you typed is not saved").waitFor();
    await page.reload();
    await page.getByRole("link", { name: "teas", exact: true }).waitFor();
    assert.equal(await page.getByRole("dialog").count(), 0);
});

test("plots show what happened before the page was opened", async () => {
    for (const [name, options] of [["overview", {}], ["overview-phone", PHONE]]) {
        const page = await open("", options);
        await page.getByRole("img", { name: /^Writes: now .*, highest (?!0 )/ }).waitFor();
        await stage.browser.picture(page, name);
    }
});
