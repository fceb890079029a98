// What a person does with the console, in a real browser, against real nodes.

import assert from "node:assert/strict";
import { test } from "node:test";

import { call, createTable as makeTable, startFunction, startProgram, until, useStage } from "./harness.mjs";

const VIEWS = ["New and old image", "New image", "Old image", "Keys only"];
const stage = useStage(3);
const place = (hash = "") => `${stage.cluster.origins[0]}/console/${hash}`;

const createTable = (name) => makeTable(stage.cluster.origins[0], name);
const put = (table, item) => call(stage.cluster.origins[1], "PutItem", { TableName: table, Item: item });

test("the first page is small, quick and says how the cluster is", async () => {
    const page = await stage.browser.open(place());
    await page.getByText("Healthy: all 3 nodes answer.").waitFor();
    assert.equal(await page.getByRole("region", { name: "Nodes" }).getByRole("row").count(), 4);
    await until("all pages being read", () =>
        page.evaluate(() => performance.getEntriesByType("resource").some(({ name }) => name.endsWith("/value.js"))));
    const { bytes, files, millis } = await page.evaluate(() => {
        const [shown] = performance.getEntriesByType("navigation");
        const files = performance.getEntriesByType("resource").filter(({ name }) => name.includes("/console/"));
        const bytes = [shown, ...files].reduce((sum, { encodedBodySize }) => sum + encodedBodySize, 0);
        const first = files.filter(({ startTime }) => startTime < shown.domContentLoadedEventEnd);
        return { bytes, files: first.length + 1, millis: shown.loadEventEnd };
    });
    process.stdout.write(`first page: ${files} files, there after ${millis.toFixed(0)} ms; ${bytes} bytes with all pages\n`);
    assert.ok(bytes > 10_000 && bytes < 150 * 1024, `${bytes} bytes`);
    assert.ok(files <= 10, `${files} files are read before the first page is there: each takes a browser some 4 ms`);
    await stage.browser.picture(page, "overview-empty");
});

test("a table is made, its stream turned on with each view type, watched, and turned off", async () => {
    const page = await stage.browser.open(place());
    await page.getByRole("link", { name: "Tables" }).click();
    await page.getByRole("button", { name: "Create table" }).first().click();
    await page.getByLabel("Name", { exact: true }).fill("airports");
    await page.getByLabel("Partition key", { exact: true }).fill("iata");
    await page.getByLabel("Turn its stream on at once").uncheck();
    await stage.browser.picture(page, "create-table");
    await page.getByRole("dialog").getByRole("button", { name: "Create table" }).click();
    await page.getByRole("link", { name: "airports", exact: true }).click();
    await page.getByText("Stream is off").waitFor();
    for (const view of VIEWS) {
        await page.getByRole("button", { name: "Turn on stream" }).click();
        await page.getByRole("radio", { name: new RegExp(`^${view}`) }).first().check();
        await (view === VIEWS[0] && stage.browser.picture(page, "turn-on"));
        await page.getByRole("dialog").getByRole("button", { name: "Turn on stream" }).click();
        await page.getByRole("dialog").getByRole("link", { name: "Watch" }).click();
        await page.getByText("Waiting for changes").waitFor();
        await page.getByText(view, { exact: true }).waitFor();
        await page.getByRole("button", { name: "Manage stream" }).waitFor();
        const name = `Tegel <b>${view}</b>`;
        await put("airports", { iata: { S: "TXL" }, name: { S: name }, n: { N: `${Date.now()}` } });
        const record = page.locator(".record");
        assert.match(await record.innerText(), /TXL/);
        if (view === "New image") {
            await record.getByText("Tegel <b>").waitFor(); // shown as it is written, not as markup
        }
        await record.locator("summary").click();
        await record.getByText("Sequence number").waitFor();
        await (view === VIEWS[0] && stage.browser.picture(page, "stream"));
        await page.getByRole("button", { name: "Manage stream" }).click();
        await page.getByRole("button", { name: "Turn off…" }).click();
        await page.getByRole("button", { name: "Turn off stream" }).click();
        await page.getByText("The stream of airports is off").first().waitFor();
        await page.goto(place("#/tables/airports"));
        await page.getByText("Stream is off").waitFor();
        await page.getByRole("link", { name: "Earlier records" }).click();
        await until("what was recorded being shown", async () => await page.locator(".record").count() > 0);
        await page.goto(place("#/tables/airports"));
    }
    await page.getByRole("button", { name: "Delete table" }).click();
    await page.getByRole("dialog").getByRole("textbox").fill("airports");
    await page.getByRole("button", { name: "Delete the table" }).click();
    await page.getByText("There is no table yet").waitFor();
});

test("changes show side by side, a filter finds them, and a pause keeps them", async () => {
    await createTable("orders");
    const page = await stage.browser.open(place());
    await page.goto(place("#/tables/orders"));
    await page.getByRole("link", { name: "Watch", exact: true }).click();
    await page.getByText("All records").click();
    await put("orders", { id: { S: "1" }, price: { N: "1" }, gone: { S: "x" } });
    await put("orders", { id: { S: "1" }, price: { N: "12345678901234567890123456789012345678" } });
    await put("orders", { id: { S: "2" }, price: { N: "3" } });
    const records = page.locator(".record");
    await until("three records", async () => await records.count() === 3);
    const modified = records.filter({ hasText: "modify" });
    await modified.locator("summary").click();
    await modified.locator("td.changed.old", { hasText: "1" }).waitFor();
    await modified.locator("td.changed.new", { hasText: "12345678901234567890123456789012345678" }).waitFor();
    await modified.locator("td.removed.old", { hasText: "x" }).waitFor();
    await stage.browser.picture(page, "stream-difference");
    await page.keyboard.press("Escape");
    await page.getByLabel("Filter records").fill("insert");
    await until("two records", async () => await records.count() === 2);
    await page.getByLabel("Filter records").fill("");
    await page.getByLabel("Pause").check();
    await put("orders", { id: { S: "3" }, price: { N: "4" } });
    await page.getByText("1 more wait").waitFor();
    await page.getByLabel("Pause").uncheck();
    await until("four records", async () => await records.count() === 4);
    await page.getByRole("heading", { name: /shards?$/ }).click();
    await page.getByText("Oldest record").waitFor();
});

test("items are found, made, changed and deleted", async () => {
    const page = await stage.browser.open(place());
    await page.goto(place("#/tables/orders"));
    await page.getByRole("button", { name: "New item" }).click();
    await page.getByLabel("Item", { exact: true }).fill('{"id": "7", "price": 1, "tags": {"SS": ["a", "b"]}, "price": 2}');
    await page.getByRole("button", { name: "Make the item" }).click();
    await page.getByRole("alert").getByText(/Line 1/).waitFor();
    await page.getByLabel("Item", { exact: true }).fill('{"id": "7", "price": 1.50, "tags": {"SS": ["a", "b"]}}');
    await page.getByText("DynamoDB JSON").click();
    assert.match(await page.getByLabel("Item", { exact: true }).inputValue(), /"N": "1.50"/);
    await page.getByRole("button", { name: "Make the item" }).click();
    await page.getByRole("button", { name: "7", exact: true }).waitFor();
    await page.getByRole("textbox", { name: /^id/ }).or(page.locator("#find-hash")).first().fill("7");
    await page.getByRole("button", { name: "Find" }).click();
    await page.getByText("1 item", { exact: true }).waitFor();
    await stage.browser.picture(page, "items");
    await page.getByRole("button", { name: "7", exact: true }).click();
    await stage.browser.picture(page, "item-editor");
    await page.getByRole("dialog").getByRole("button", { name: "Delete…" }).click();
    await page.getByRole("button", { name: "Delete the item" }).click();
    await page.getByText("No items here.").waitFor();
});

test("a trigger is made, fails, is seen to fail, and what it gave up is delivered again", async () => {
    const target = await startFunction();
    target.state.status = 500;
    await createTable("jobs");
    const page = await stage.browser.open(place());
    await page.goto(place("#/tables/jobs"));
    await page.getByRole("link", { name: "Watch", exact: true }).click();
    await page.getByRole("link", { name: "Create trigger" }).click();
    assert.equal(await page.getByLabel("Table", { exact: true }).inputValue(), "jobs");
    await page.getByLabel("URL to call").fill(target.url);
    await page.getByLabel("Begin with").selectOption("TRIM_HORIZON");
    await page.getByText("More settings").click();
    await page.getByLabel("Retries").fill("0");
    await page.getByLabel("Outage, ms").fill("0");
    await page.getByLabel("Records that are given up").selectOption("table");
    assert.equal(await page.getByLabel("Table of failures").inputValue(), "failures"); // which is made
    await stage.browser.picture(page, "create-trigger");
    await page.getByRole("dialog").getByRole("button", { name: "Create trigger" }).click();
    await page.getByText("The trigger is created, but a call without records went wrong: status 500").waitFor();
    await page.getByRole("link", { name: target.url }).click();
    await put("jobs", { id: { S: "job-1" } });
    await page.getByRole("heading", { name: "1 record given up" }).waitFor();
    await page.getByText("status 500: {}").first().waitFor();
    await page.getByRole("link", { name: "Triggers 1 failing" }).waitFor(); // wherever one looks
    const lastCall = page.locator(".record", { hasText: "1 record in" });
    await lastCall.locator("summary").click();
    await lastCall.getByText('"job-1"').waitFor();
    await stage.browser.picture(page, "trigger-failed");
    target.state.status = 200;
    await page.getByRole("button", { name: "Deliver again" }).click();
    await page.getByRole("dialog").getByRole("button", { name: "Deliver", exact: true }).click();
    await page.getByText("Nothing was given up.").waitFor();
    const nothingFails = page.getByRole("link", { name: "Triggers", exact: true });
    await nothingFails.waitFor();
    await page.getByRole("button", { name: "Test", exact: true }).click();
    await page.getByText("Tried: the function answers").waitFor();
    assert.equal(target.calls.at(-2).Records[0].dynamodb.Keys.id.S, "job-1");
    await page.getByRole("button", { name: "Pause" }).click();
    await page.getByRole("button", { name: "Resume" }).click();
    await page.getByRole("button", { name: "Pause" }).waitFor();
    const trigger = page.url();
    await page.goto(place("#/tables/jobs"));
    await page.getByRole("button", { name: "Manage stream" }).click();
    await page.getByRole("button", { name: "Turn off…" }).click();
    await page.getByText("These readers get the existing records").waitFor();
    await stage.browser.picture(page, "turn-off");
    await page.getByRole("dialog").getByRole("link", { name: target.url }).click();
    await page.getByRole("heading", { name: target.url }).waitFor();
    assert.equal(page.url(), trigger);
    target.state.status = 500;
    await put("jobs", { id: { S: "job-2" } });
    await page.getByRole("link", { name: "Triggers 1 failing" }).waitFor();
    await call(stage.cluster.origins[0], "UpdateTable", { TableName: "jobs", StreamSpecification: { StreamEnabled: false } });
    await nothingFails.waitFor(); // nothing of the stream will ever be delivered
    await page.getByText("stream is off").waitFor();
    await page.getByRole("button", { name: "Delete", exact: true }).click();
    await page.getByRole("button", { name: "Delete the trigger" }).click();
    await page.getByText("There is no trigger yet").waitFor();
    target.stop();
});

test("a consumer is seen to copy, to follow and to be read by nobody, and is deleted", async () => {
    const page = await stage.browser.open(place("#/consumers"));
    await page.getByText("There is no consumer yet").waitFor();
    const member = startProgram(["consumer", "read", "orders", "mirror", "--from", "snapshot", "--endpoint", stage.cluster.origins[1]]);
    await page.getByRole("heading", { name: "mirror" }).waitFor();
    await page.getByText("1 member").waitFor();
    await until("all shards being followed", async () => await page.getByText("following").count() === 4);
    await stage.browser.picture(page, "consumer");
    member.kill("SIGKILL");
    await page.getByText("nobody reads").waitFor();
    await page.getByRole("button", { name: "Delete" }).click();
    await page.getByRole("dialog").getByRole("textbox").fill("mirror");
    await page.getByRole("button", { name: "Delete the consumer" }).click();
    await page.getByText("There is no consumer yet").waitFor();
});

test("a lost node is said to be lost, and is there again by itself", async () => {
    const page = await stage.browser.open(`${stage.cluster.origins[2]}/console/`);
    await page.getByText("Healthy").waitFor();
    stage.cluster.kill(2);
    await page.getByText("The node has not answered since").waitFor();
    await stage.browser.picture(page, "lost");
    stage.cluster.restart(2);
    await page.getByText("The node has not answered since").waitFor({ state: "detached" });
    await page.getByText("Healthy: all 3 nodes answer.").waitFor();
});

test("a cluster that cannot write says so", async () => {
    const page = await stage.browser.open(`${stage.cluster.origins[0]}/console/`);
    await page.getByText("Healthy").waitFor();
    [1, 2].forEach((node) => stage.cluster.kill(node));
    await page.getByText("nothing can be read or written").first().waitFor();
    await stage.browser.picture(page, "no-majority");
    [1, 2].forEach((node) => stage.cluster.restart(node));
    await page.getByText("Healthy: all 3 nodes answer.").waitFor();
});

test("it can be used by keys, on a phone, in the dark", async () => {
    const page = await stage.browser.open(place(), { colorScheme: "dark" });
    await page.getByText("Healthy").waitFor();
    await page.keyboard.press("?");
    await page.getByRole("dialog", { name: "Keys" }).waitFor();
    // As fast as one can type, the dialog being closed but not gone.
    await Promise.all(["Escape", "g", "t"].map((key) => page.keyboard.press(key)));
    await page.getByRole("heading", { name: "Tables", exact: true }).waitFor();
    for (const [key, title] of [["t", "Tables"], ["s", "Streams"], ["r", "Triggers"], ["c", "Consumers"], ["o", "Overview"]]) {
        await page.keyboard.press("g");
        await page.keyboard.press(key);
        await page.getByRole("heading", { name: title, exact: true }).waitFor();
        await stage.browser.picture(page, `dark-${title.toLowerCase()}`);
    }
    await page.keyboard.press("g");
    await page.keyboard.press("t");
    await page.getByRole("heading", { name: "Tables", exact: true }).waitFor();
    await page.keyboard.press("/");
    assert.equal(await page.evaluate(() => document.activeElement.id), "table-filter");
    const phone = await stage.browser.open(place("#/tables/orders"), { viewport: { width: 390, height: 800 } });
    await phone.getByText("Stream is on").waitFor();
    const overflow = await phone.evaluate(() => document.documentElement.scrollWidth - document.documentElement.clientWidth);
    assert.ok(overflow <= 0, `${overflow} px wider than the phone`);
    await stage.browser.picture(phone, "phone-table");
});

test("a retention is changed, and a shorter one says first what it trims", async () => {
    await createTable("kept");
    await put("kept", { id: { S: "old" } });
    const page = await stage.browser.open(place("#/tables/kept"));
    const change = async (hours) => {
        await page.getByRole("button", { name: "Manage stream" }).click();
        await page.getByRole("button", { name: "Retention…" }).click();
        await page.getByLabel("Hours for which records are kept").fill(hours);
        await page.getByRole("button", { name: "Change retention" }).click();
    };
    await change("2");
    await page.getByText("The records of kept are kept for 2").first().waitFor();
    const preview = { tableName: "kept", retention: { retentionMs: 1000, dryRun: true } };
    await until("the record being a second old", () => page.evaluate(async (request) => {
        const { call: callNode } = await import("./cluster.js");
        return (await callNode("Tables.UpdateTable", request)).retentionChange.trimmedFromMs;
    }, preview));
    await change(`${1 / 3600}`);
    await page.getByText("This trims the records from").waitFor();
    await page.getByRole("button", { name: "Trim records" }).click();
    await page.getByText("The records of kept are kept for 1").first().waitFor();
});
