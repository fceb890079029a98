// Everything at once while nodes die: items are written, a function is called, a consumer is read by a program, and a
// person watches, on three nodes of which each is killed once.

import assert from "node:assert/strict";
import { after, test } from "node:test";

import { call, linesOf, startFunction, startProgram, until, useStage } from "./harness.mjs";

const KEYS = 5;
/** A page keeps 500 records. At their old end, records of one millisecond have no order, so a key may have fewer than 100. */
const KEPT_PER_KEY = 90;
const stage = useStage(3);
let member;
let target;

after(() => {
    member?.kill("SIGKILL");
    target?.stop();
});

/** Calls the nodes one after the other until one does it. */
async function callAny(operation, input) {
    for (let at = 0; ; at += 1) {
        try {
            return await call(stage.cluster.origins[at % 3], operation, input);
        } catch (error) {
            if (at === 100) {
                throw error;
            }
            await new Promise((done) => { setTimeout(done, 50); });
        }
    }
}

/** Writes 0, 1, 2, ... to each key: before, during and after each event; `written` of each are acknowledged. */
function createWriter(table) {
    const writer = { written: 0 };
    const put = (key) => callAny("PutItem", {
        TableName: table,
        // The same again, where it is not known whether it happened, changes nothing.
        Item: { id: { S: `key-${key}` }, n: { N: `${writer.written}` } },
    });
    const moreWrites = () => {
        const next = writer.written + 1;
        return until("what is written then", () => writer.written > next);
    };
    writer.around = async (event) => {
        let isOver = false;
        const write = async () => {
            while (!isOver) {
                await Promise.all(Array.from({ length: KEYS }, (_, key) => put(key)));
                writer.written += 1;
            }
        };
        await Promise.all([write(), moreWrites().then(event).then(moreWrites).finally(() => { isOver = true; })]);
    };
    return writer;
}

/** Waits until a page lists every change that it has room for. Nothing may be written meanwhile: that would push them out. */
async function showsNewest(page, written) {
    const numbers = [...Array(written).keys()].slice(-KEPT_PER_KEY);
    const wanted = numbers.flatMap((number) => Array.from({ length: KEYS }, (_, key) => `key-${key} n ${number}`));
    await until(`${page.url()} showing the changes ${numbers[0]} to ${written - 1}`, async () => {
        const shown = await page.locator(".record").evaluateAll((records) => records.map((record) =>
            [".record-key", ".change"].map((part) => record.querySelector(part).textContent).join(" ")));
        return wanted.every((change) => shown.includes(change));
    });
}

/** Of each key, the numbers that came, in order. */
function byKey(changes) {
    const numbers = new Map();
    for (const [key, number] of changes) {
        numbers.set(key, [...(numbers.get(key) ?? []), Number(number)]);
    }
    return numbers;
}

/** Each key's numbers are all there, and none came before one that was written before it; some may come again. */
function assertWhole(what, numbers, count) {
    assert.equal(numbers.size, KEYS, what);
    for (const [key, came] of numbers) {
        let next = 0;
        for (const number of came) {
            assert.ok(number <= next, `${what}: ${key}: ${number} came before ${next}`);
            next = Math.max(next, number + 1);
        }
        assert.equal(next, count, `${what}: ${key}`);
    }
}

const delivered = (target) => byKey(target.calls.flatMap(({ Records }) => Records)
    .map(({ dynamodb: { NewImage } }) => [NewImage.id.S, NewImage.n.N]));
const consumed = (lines) => byKey(lines.map((line) => JSON.parse(line))
    .map(({ newImage }) => [newImage.id.S, newImage.n.N]));
const isWhole = (numbers, count) => numbers.size === KEYS && [...numbers.values()].every((came) => came.includes(count - 1));

test("a function, a consumer and a person see every change, whichever node dies", async () => {
    target = await startFunction();
    await callAny("CreateTable", {
        TableName: "orders",
        KeySchema: [{ AttributeName: "id", KeyType: "HASH" }],
        AttributeDefinitions: [{ AttributeName: "id", AttributeType: "S" }],
        BillingMode: "PAY_PER_REQUEST",
        StreamSpecification: { StreamEnabled: true, StreamViewType: "NEW_IMAGE" },
    });
    await until("the table being there", async () =>
        (await callAny("DescribeTable", { TableName: "orders" })).Table.TableStatus === "ACTIVE");
    await callAny("Triggers.CreateTrigger",
        { tableName: "orders", target: target.url, startingPosition: "STARTING_POSITION_TRIM_HORIZON" });
    const endpoints = stage.cluster.origins.join(",");
    member = startProgram(["consumer", "read", "orders", "audit", "--output", "json", "--dynamodb-json",
        "--endpoint", endpoints], "pipe");
    const lines = linesOf(member);
    const pages = await Promise.all(stage.cluster.origins.map((origin) => stage.browser.open(`${origin}/console/#/tables/orders`)));
    await Promise.all(pages.map((page) => page.getByRole("link", { name: "Watch", exact: true }).click()));
    await Promise.all(pages.map((page) => page.getByText("Waiting for changes").waitFor()));
    const writer = createWriter("orders");
    for (const [victim, page] of pages.entries()) {
        const notice = page.getByText("The node has not answered since");
        await writer.around(() => {
            stage.cluster.kill(victim);
            return notice.waitFor();
        });
        const others = pages.filter((other) => other !== page);
        await Promise.all(others.map((other) => showsNewest(other, writer.written)));
        await stage.browser.picture(others[0], `watched-while-node-${victim + 1}-is-dead`);
        await writer.around(() => {
            stage.cluster.restart(victim);
            return notice.waitFor({ state: "detached" });
        });
        await Promise.all(pages.map((each) => showsNewest(each, writer.written)));
    }
    await until("everything being delivered", () => isWhole(delivered(target), writer.written));
    await until("everything being consumed", () => isWhole(consumed(lines), writer.written));
    assertWhole("the function", delivered(target), writer.written);
    assertWhole("the consumer", consumed(lines), writer.written);
    const [page] = pages;
    await page.goto(`${stage.cluster.origins[0]}/console/#/triggers`);
    await page.getByRole("link", { name: target.url }).waitFor();
    await stage.browser.picture(page, "trigger-after-deaths");
    await page.goto(`${stage.cluster.origins[0]}/console/#/consumers`);
    await page.getByText("1 member").waitFor();
    await stage.browser.picture(page, "consumer-after-deaths");
    process.stdout.write(`${KEYS * writer.written} changes, ${target.calls.length} calls of the function\n`);
});
