// An incident: a bad deployment is found and undone, and then a node dies.

import assert from "node:assert/strict";
import { once } from "node:events";
import { readFileSync } from "node:fs";
import { test } from "node:test";

import { call, createTable, linesOf, startFunction, startProgram, until, useStage } from "./harness.mjs";

const ITEMS = 10_000;
const LOOKS = [
    [1280, "light"],
    ...(process.env.ALL_LOOKS
        ? [
              [1280, "dark"],
              [390, "light"],
          ]
        : []),
    [390, "dark"],
];
const stage = useStage(3, { archive: true });
const ask = (operation, input) => call(stage.cluster.origins[0], operation, input);
const open = (place, options) => stage.browser.open(`${stage.cluster.origins[0]}/console/#/${place}`, options);
const press = (page, name) => page.getByRole("button", { name, exact: true }).last().click();
const product = (id, price) => ({ id: { S: `p${id}` }, price: { N: `${price}` } });
const put = (TableName, id, price) => ask("PutItem", { TableName, Item: product(id, price) });
const describe = async (TableName) => (await ask("DescribeTable", { TableName })).Table;
const streamPlace = async (name) => `streams/${encodeURIComponent((await describe(name)).LatestStreamArn)}`;

async function run(...words) {
    const program = startProgram([...words, "--endpoint", stage.cluster.origins[0]], "pipe");
    const lines = linesOf(program);
    assert.equal((await once(program, "close"))[0], 0);
    return lines;
}

async function fill(table, count, price) {
    const batch = async (first) => {
        let RequestItems = {
            [table]: Array.from({ length: 25 }, (_, i) => ({ PutRequest: { Item: product(first + i, price) } })),
        };
        while (RequestItems[table]) {
            RequestItems = (await ask("BatchWriteItem", { RequestItems })).UnprocessedItems;
        }
    };
    for (let first = 0; first < count; first += 200) {
        await Promise.all(Array.from({ length: 8 }, (_, i) => batch(first + 25 * i)));
    }
}

/** How many items have each price. */
async function prices(TableName) {
    const counts = {};
    for (let request = {}; request;) {
        const { Items, LastEvaluatedKey: last } = await ask("Scan", { TableName, ConsistentRead: true, ...request });
        for (const { price } of Items) {
            counts[price.N] = (counts[price.N] ?? 0) + 1;
        }
        request = last && { ExclusiveStartKey: last };
    }
    return counts;
}

test("10,000 overwritten items are found in the chart and put back, but for one that was corrected", async () => {
    await createTable(stage.cluster.origins[0], "products");
    await fill("products", ITEMS, 12);
    await fill("products", ITEMS, 0);
    await put("products", 7, 3);
    const page = await open(`${await streamPlace("products")}?all`);
    await page.getByText("insert 10,000", { exact: true }).waitFor();
    await page.getByText("modify 10,001", { exact: true }).waitFor();
    const peak = await page
        .locator(".chart rect.modify")
        .evaluateAll((bars) => Math.min(...bars.map((bar) => bar.getBoundingClientRect().x)));
    const { x, y, width } = await page.getByRole("img", { name: "Changes over time" }).boundingBox();
    await page.mouse.move(peak - 20, y + 40);
    await page.mouse.down();
    await page.mouse.move(x + width + 5, y + 40);
    await page.mouse.up();
    await page.getByText("500 records on this page").waitFor();
    await stage.browser.picture(page, "undo-range");
    await page.getByLabel("Pattern").fill('{"dynamodb.NewImage.price.N":["0"]}');
    await page.getByLabel("Pattern").press("Enter");
    await page.getByText("modify 10,000", { exact: true }).waitFor();
    await press(page, "Undo these changes…");
    await page.locator(".outcome", { hasText: "conflict" }).getByText("p7", { exact: true }).waitFor();
    await stage.browser.picture(page, "undo-plan");
    assert.deepEqual(await prices("products"), { 0: ITEMS - 1, 3: 1 });
    // The first attempt hangs on its way, and is cancelled.
    const holdUndo = (route) => route.request().headers()["x-amz-target"].endsWith(".Undo") || route.fallback();
    await page.route(`${stage.cluster.origins[0]}/`, holdUndo);
    await press(page, "Put back 9,999 items");
    await page.keyboard.press("Escape");
    await press(page, "Cancel");
    await page.getByText("The undo is stopped").waitFor();
    await page.unrouteAll();
    await press(page, "Undo these changes…");
    await press(page, "Put back 9,999 items");
    await page.getByText("Not everything is undone: 1 item left alone.").waitFor({ timeout: 120_000 });
    assert.deepEqual(await prices("products"), { 12: ITEMS - 1, 3: 1 });
});

test("a search pages through all records, finds the oldest, and restores its version", async () => {
    await createTable(stage.cluster.origins[0], "shelf");
    await put("shelf", "needle", 5);
    await ask("DeleteItem", { TableName: "shelf", Key: { id: { S: "pneedle" } } });
    await fill("shelf", 1200, 1);
    const page = await open(`${await streamPlace("shelf")}?all&to=${Date.now()}`);
    const seen = [];
    for (const count of [500, 500, 202]) {
        const keys = () => page.locator(".record-key").allTextContents();
        await until("the next page", () => keys().then((all) => all.length === count && !seen.includes(all[0])));
        seen.push(...(await keys()));
        await (count === 500 && press(page, "Older records"));
    }
    assert.equal(new Set(seen).size, 1201);
    await press(page, "Clear the range");
    await page.getByLabel("Filter records").fill("size");
    await page.getByText("No record matches").waitFor();
    await page.getByLabel("Filter records").fill("NEEDLE");
    await page.getByText("2 records", { exact: true }).waitFor();
    await page.locator(".record", { hasText: "insert" }).click();
    await press(page, "Restore this version");
    await press(page, "Restore");
    await page.getByText("3 records", { exact: true }).waitFor();
    assert.deepEqual(await prices("shelf"), { 1: 1200, 5: 1 });
});

test("a long search can be stopped, says so, and continues", async () => {
    const page = await open("audit");
    let isSlow = true;
    await page.route(`${stage.cluster.origins[0]}/`, (route) => {
        const input = route.request().postDataJSON();
        return route.fallback(isSlow && input.newestFirst && input.limit ? { postData: { ...input, limit: 1 } } : {});
    });
    await page.goto(`${stage.cluster.origins[0]}/console/#/${await streamPlace("shelf")}?all`);
    await page.locator(".card > .progress").getByRole("button", { name: "Stop" }).dispatchEvent("click");
    await page.getByText("Older ones were not searched.").waitFor();
    isSlow = false;
    await press(page, "Continue");
    await page.getByText("The newest 500 records").waitFor();
});

test("a table is tagged, protected, backed up, exported whole and split on its page", async () => {
    const page = await open("tables/shelf");
    await page.getByText((await describe("shelf")).TableArn, { exact: true }).waitFor();
    await press(page, "Add a tag…");
    await page.getByRole("dialog").getByLabel("Key").fill("team");
    await press(page, "Save");
    await page.getByText("team =").waitFor();
    await press(page, "Protect");
    await until("the protection", async () => (await describe("shelf")).DeletionProtectionEnabled);
    for (const name of ["Turn on recovery", "Turn on", "Back up now", "Back up"]) {
        await press(page, name);
    }
    await page.getByText("available", { exact: true }).waitFor();
    await press(page, "Export");
    const [download] = await Promise.all([page.waitForEvent("download"), press(page, "Download")]);
    assert.equal(
        readFileSync(await download.path(), "utf8")
            .trim()
            .split("\n").length,
        1201,
    );
    await press(page, "Split…");
    await page.getByLabel("Partitions afterwards").fill("5");
    await press(page, "Split");
    await page.getByRole("heading", { name: "5 partitions" }).waitFor();
    const names = await page.locator("[data-key=partitions] td:last-child").allTextContents();
    await page.getByRole("link", { name: "Watch", exact: true }).click();
    await page.getByRole("heading", { name: "6 shards" }).click();
    await page
        .getByRole("row", { name: /closed/ })
        .locator("time")
        .waitFor();
    await Promise.all(names.map((name) => page.getByText(name, { exact: true }).waitFor()));
});

test("a consumer is rewound, and its lag is counted in records", async () => {
    await run("consumer", "read", "shelf", "index", "--from", "latest", "--until-idle");
    const page = await open("consumers");
    await page.getByText("nobody reads").waitFor();
    assert.equal(await page.getByText("following").count(), 0);
    await press(page, "Rewind");
    await page.getByRole("dialog").getByRole("button", { name: "Rewind" }).click();
    await page.locator(".facts").getByText("1,203").waitFor();
    assert.equal((await run("consumer", "read", "shelf", "index", "--until-idle")).length, 1203);
});

test("no list says OK while a record that was given up waits", async () => {
    const target = await startFunction();
    await run("table", "create", "failures", "--key", "TriggerId:S", "--sort", "FailureId:S");
    const settings = { maximumRetryAttempts: 0, outageMillis: 0, onFailure: "table:failures", plainRecords: true };
    const { triggerId } = await ask("Triggers.CreateTrigger", {
        tableName: "shelf",
        name: "mailer",
        target: target.url,
        settings,
    });
    const trigger = () => ask("Triggers.GetTrigger", { triggerId });
    target.state.status = 500;
    await put("shelf", "oison", 1);
    await until("it being given up", async () => (await trigger()).hasFailures);
    target.state.status = 200;
    await put("shelf", "oison", 2);
    await until("a delivery", async () => (await trigger()).lastResult === "OK");
    assert.match(`${await run("trigger", "list")}`, /records given up wait/);
    assert.match(`${await run("trigger", "failures", "mailer")}`, /"id":"poison"/);
    const page = await open("triggers");
    await page.getByText("records given up wait").waitFor();
    await page.getByRole("link", { name: "mailer" }).click();
    await page.getByText("poison", { exact: true }).waitFor();
});

test("a dead node is one banner, keeps its past, and every page fits and says so", async () => {
    const { nodes } = await ask("Cluster.GetClusterStatus", {});
    const { nodeId } = nodes.find(({ address }) => stage.cluster.origins[2].endsWith(address));
    const past = async () => (await ask("Cluster.GetLoadHistory", { spanMs: 600_000, nodeId })).samples;
    await call(stage.cluster.origins[2], "PutItem", { TableName: "shelf", Item: product("last", 1) });
    const sample = await until("a sample", async () => (await past()).find(({ writeP99Ms }) => writeP99Ms > 0));
    assert.ok(sample.memoryBytes > 0 && sample.diskFreeBytes > 0 && sample.cpuCores >= 0);
    stage.cluster.kill(2);
    const page = await open("");
    await page
        .locator(".notice", { hasText: /^Node \d .* does not answer.*if one more node fails.*the catalog/ })
        .waitFor();
    await until("one banner", async () => (await page.locator(".notice:not([data-key])").count()) === 1);
    assert.doesNotMatch(await page.locator("main").innerText(), /`|docs\//);
    assert.ok((await past()).some(({ atMs }) => atMs === sample.atMs));

    const [{ triggerId }] = (await ask("Triggers.ListTriggers", {})).triggers;
    const places = {
        overview: ["", ".plot-title"],
        node: ["nodes/1", ".plot-line[d^=M]"],
        "dead node": [`nodes/${nodeId}`, ".facts .badge.bad"],
        plan: ["plan", ".notice.warn"],
        table: ["tables/shelf", ".page:has(.setting):has(.timeline) .placement ol .dead"],
        stream: [`${await streamPlace("shelf")}?all&text=needle`, ".page:has([data-key=shards]) .record"],
        trigger: [`triggers/${triggerId}`, "[data-key=redrive]"],
        ...Object.fromEntries(
            ["tables", "streams", "triggers", "consumers", "backups", "audit"].map((name) => [name, [name, "td"]]),
        ),
    };
    for (const [name, [place, selector]] of Object.entries(places)) {
        await page.goto("about:blank");
        await page.goto(`${stage.cluster.origins[0]}/console/#/${place}`);
        await page.getByText("2/3 up").waitFor();
        await page.locator(selector).first().waitFor({ state: "attached" });
        await page.locator("details.card > summary").evaluateAll((cards) => cards.map((card) => card.click()));
        for (const [width, colorScheme] of LOOKS) {
            await page.setViewportSize({ width, height: 820 });
            await page.emulateMedia({ colorScheme, reducedMotion: "reduce" });
            await stage.browser.picture(page, `down ${name} ${width} ${colorScheme}`, { fullPage: true });
        }
        const scrolled = await page
            .locator("nav, .card > .scroll")
            .evaluateAll((all) => all.filter((it) => it.scrollWidth > it.clientWidth).length);
        assert.equal(scrolled, 0, `${name} needs no sideways scrolling`);
    }
});
