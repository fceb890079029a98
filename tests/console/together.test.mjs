// Several people and programs at once: nobody undoes what another has done, and what has just happened is seen.

import assert from "node:assert/strict";
import { test } from "node:test";

import { call, createTable, startFunction, until, useStage } from "./harness.mjs";

const stage = useStage(1);
const DIGITS = "12345678901234567890123456789012345678";

const ask = (operation, input) => call(stage.cluster.origins[0], operation, input);
const put = (table, item) => ask("PutItem", { TableName: table, Item: item });
const get = async (table, id) =>
    (await ask("GetItem", { TableName: table, Key: { id: { S: id } }, ConsistentRead: true })).Item;

const openPage = (hash) => stage.browser.open(`${stage.cluster.origins[0]}/console/#/${hash}`);
const text = (page) => page.getByLabel("Item", { exact: true });
const press = (page, name) => page.getByRole("dialog").getByRole("button", { name, exact: true }).click();
const closed = (page) => page.getByRole("dialog").waitFor({ state: "detached" });

async function edit(page, from, to) {
    const before = await text(page).inputValue();
    assert.ok(before.includes(from), `${from} is in ${before}`);
    await text(page).fill(before.replace(from, to));
}

/** Opens the form of an item. */
async function openItem(table, id) {
    const page = await openPage(`tables/${table}`);
    await page.getByRole("button", { name: id, exact: true }).click();
    await text(page).waitFor();
    return page;
}

test("two people change one item, and what each has changed is there", async () => {
    await createTable(stage.cluster.origins[0], "shared");
    const item = {
        id: { S: "1" }, "a.b": { N: "1" }, "#n": { N: DIGITS }, ":v": { B: "3q0=" }, constructor: { S: "c" }, size: { S: "s" },
        sets: { M: { numbers: { NS: ["1", "2"] }, texts: { SS: ["a"] }, binaries: { BS: ["AA=="] } } },
        at: { M: { city: { S: "Bern" }, zip: { N: "3000" }, "odd.name": { L: [{ NULL: true }, { BOOL: false }] } } },
    };
    await put("shared", item);
    const [one, other] = [await openItem("shared", "1"), await openItem("shared", "1")];
    await edit(one, '"a.b": 1', '"a.b": "1"');
    await edit(one, '"Bern"', '"Rome"');
    await edit(other, "3000", "184");
    await edit(other, '"constructor": "c"', '"new name": [1]');
    await press(one, "Save");
    await closed(one);
    await press(other, "Save");
    await closed(other);
    const { constructor: _, ...rest } = item;
    assert.deepEqual(await get("shared", "1"), {
        ...rest, "a.b": { S: "1" }, "new name": { L: [{ N: "1" }] },
        at: { M: { ...item.at.M, city: { S: "Rome" }, zip: { N: "184" } } },
    });
});

test("whoever changes what another has changed meanwhile is asked", async () => {
    await put("shared", { id: { S: "2" }, price: { N: "1" }, name: { S: "a" } });
    const [one, other] = [await openItem("shared", "2"), await openItem("shared", "2")];
    await edit(one, '"price": 1', '"price": 5');
    await press(one, "Save");
    await closed(one);
    await edit(other, '"price": 1', '"price": 7');
    await edit(other, '"a"', '"b"');
    await press(other, "Save");
    await other.getByRole("row", { name: "price 1 5 7" }).waitFor();
    assert.equal((await get("shared", "2")).price.N, "5", "nothing is saved yet");
    await stage.browser.picture(other, "item-changed-meanwhile");
    await press(other, "take what is there now");
    assert.match(await text(other).inputValue(), /"price": 5/);
    await press(other, "Save");
    await closed(other);
    assert.deepEqual(await get("shared", "2"), { id: { S: "2" }, price: { N: "5" }, name: { S: "b" } });

    const third = await openItem("shared", "2");
    await put("shared", { id: { S: "2" }, price: { N: "6" }, more: { S: "m" } });
    await edit(third, '"price": 5', '"price": 8');
    await press(third, "Save");
    await third.getByRole("row", { name: "price 5 6 8" }).waitFor();
    await press(third, "Save mine");
    await closed(third);
    assert.deepEqual(await get("shared", "2"), { id: { S: "2" }, price: { N: "8" }, more: { S: "m" } });
});

test("what another has changed is not deleted unseen, and what another has deleted does not come back unseen", async () => {
    await put("shared", { id: { S: "3" }, price: { N: "1" } });
    const [one, other] = [await openItem("shared", "3"), await openItem("shared", "3")];
    await put("shared", { id: { S: "3" }, price: { N: "1" }, note: { S: "keep" } });
    await press(one, "Delete…");
    await press(one, "Delete the item");
    await one.getByRole("row", { name: 'note not there "keep"' }).waitFor();
    assert.ok(await get("shared", "3"));
    await stage.browser.picture(one, "item-not-deleted");
    await press(one, "Delete it as it is now");
    await closed(one);
    assert.equal(await get("shared", "3"), undefined);
    await edit(other, '"price": 1', '"price": 2');
    await press(other, "Save");
    await other.getByText("Somebody has deleted this item").waitFor();
    assert.equal(await get("shared", "3"), undefined);
    await press(other, "Make it again");
    await closed(other);
    assert.deepEqual(await get("shared", "3"), { id: { S: "3" }, price: { N: "2" } });

    // What is added between the last look and the deletion can be put back.
    const third = await openItem("shared", "3");
    await third.route("**/", async (route) => {
        if (route.request().headers()["x-amz-target"]?.endsWith(".DeleteItem")) {
            await put("shared", { id: { S: "3" }, price: { N: "2" }, late: { BOOL: true } });
        }
        await route.continue();
    });
    await press(third, "Delete…");
    await press(third, "Delete the item");
    await third.getByRole("row", { name: "late not there true" }).waitFor();
    await press(third, "Put it back");
    await closed(third);
    assert.deepEqual(await get("shared", "3"), { id: { S: "3" }, price: { N: "2" }, late: { BOOL: true } });
});

test("a new item takes no other one's place", async () => {
    // Keys that look alike where they are cut.
    const [id, alike] = ["x".repeat(70), `${"x".repeat(69)}y`];
    await put("shared", { id: { S: id }, price: { N: "1" } });
    await put("shared", { id: { S: alike }, price: { N: "2" } });
    const page = await openPage("tables/shared");
    await page.locator("#find-hash").fill(id);
    await page.getByRole("button", { name: "Find" }).click();
    await page.getByText("1 item", { exact: true }).waitFor();
    await page.getByRole("button", { name: /^xxx/ }).click();
    await edit(page, id, alike);
    await press(page, "Save");
    await page.getByText("An item with this key is there already").waitFor();
    await page.getByRole("row", { name: "price 2 1" }).waitFor();
    assert.equal((await get("shared", alike)).price.N, "2");
    await stage.browser.picture(page, "item-there-already");
    await press(page, "put yours into that item");
    await press(page, "take what is there now");
    await edit(page, '"price": 2', '"price": 3');
    await press(page, "Save");
    await closed(page);
    assert.deepEqual([(await get("shared", alike)).price.N, (await get("shared", id)).price.N], ["3", "1"]);
});

test("settings of a trigger that others change stay as they have them", async () => {
    const target = await startFunction();
    const { triggerId } = await ask("Triggers.CreateTrigger", { tableName: "shared", target: target.url });
    const page = await openPage(`triggers/${triggerId}`);
    await page.getByRole("button", { name: "Change" }).click();
    await ask("Triggers.UpdateTrigger", { triggerId, settings: { batchSize: 7, timeoutMillis: 5000 } });
    await page.getByLabel("Batching window, ms").fill("50");
    await page.getByLabel("A call may take, ms").fill("6000");
    await press(page, "Save");
    await page.getByText("Now timeoutMillis is 5000.").waitFor();
    await press(page, "Save");
    await closed(page);
    const { settings } = await ask("Triggers.GetTrigger", { triggerId });
    assert.deepEqual([settings.batchSize, settings.maximumBatchingWindowMillis, settings.timeoutMillis], [7, 50, 6000]);
    await ask("Triggers.DeleteTrigger", { triggerId });
    target.stop();
});

test("the newest changes are seen first, however many came before, and what is opened stays open", async () => {
    await createTable(stage.cluster.origins[0], "busy");
    const { partitions } = await ask("Tables.DescribePartitions", { tableName: "busy" });
    assert.ok(partitions.length > 1, "there are several partitions");
    const load = async (from) => ask("BatchWriteItem", { RequestItems: { busy: Array.from({ length: 25 }, (_, i) =>
        ({ PutRequest: { Item: { id: { S: `old-${from + i}` } } } })) } });
    for (let from = 0; from < 3000; from += 250) {
        await Promise.all(Array.from({ length: 10 }, (_, i) => load(from + i * 25)));
    }
    for (let i = 1; i <= 8; i += 1) {
        await put("busy", { id: { S: `new-${i}` }, i: { N: `${i}` } });
    }
    const page = await openPage("tables/busy");
    await page.getByRole("link", { name: "Watch", exact: true }).click();
    const newest = Array.from({ length: 8 }, (_, i) => `new-${8 - i}`);
    const keys = () => page.locator(".record-key").evaluateAll((all) => all.slice(0, 8).map(({ textContent }) => textContent));
    await until("the newest eight, in order", async () => (await keys()).join() === newest.join());
    await page.getByText("The newest 500 records").waitFor();
    assert.deepEqual(await keys(), newest, "also once everything is read");
    await stage.browser.picture(page, "stream-newest");

    const opened = page.locator(".record", { has: page.getByText("new-5", { exact: true }) });
    await opened.locator("summary").click();
    await opened.getByText("Sequence number").waitFor();
    const described = () => page.waitForRequest((request) => request.headers()["x-amz-target"]?.endsWith(".DescribeStream"));
    await described(); // every three seconds, whereupon the page is drawn anew
    await described();
    for (let from = 3000; from < 3600; from += 25) {
        await load(from);
    }
    await until("as many newer records", async () => (await keys()).every((key) => key.startsWith("old-3")));
    await page.getByText("new-4", { exact: true }).waitFor({ state: "detached" });
    assert.ok(await opened.getByText("Sequence number").isVisible(), "it is open still, though others as old are gone");
});
