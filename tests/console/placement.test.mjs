// The map of a table's partitions over the nodes, and the family tree of its shards.

import assert from "node:assert/strict";
import { test } from "node:test";

import { call, createTable, startProgram, until, useStage } from "./harness.mjs";

const stage = useStage(4);

test("each node has a line with its replicas, their sizes and who leads", async () => {
    const [origin] = stage.cluster.origins;
    await createTable(origin, "placed");
    await call(origin, "PutItem", { TableName: "placed", Item: { id: { S: "a" }, text: { S: "x".repeat(50_000) } } });
    const page = await stage.browser.open(`${origin}/console/#/tables/placed`);
    await page.getByRole("heading", { name: "4 partitions" }).click();
    const count = (selector) => page.locator(`.placement ol ${selector}`).count();
    await until("all replicas", async () => (await count(".leader")) === 4 && (await count(".follower")) === 8);
    for (const node of [1, 2, 3, 4]) {
        assert.equal(
            await page
                .getByRole("list", { name: `Replicas on node ${node}` })
                .locator("li")
                .count(),
            3,
        );
    }
    const sizes = await page.locator(".placement ol li").allTextContents();
    assert.equal(sizes.filter((size) => /^\d{2,3}(\.\d+)? KiB/.test(size)).length, 3, `${sizes}`);
    await stage.browser.picture(page, "placement");
});

test("a move shows on both of its nodes", async () => {
    const page = await stage.browser.open("about:blank");
    await page.route(`${stage.cluster.origins[0]}/`, async (route) => {
        if (!route.request().headers()["x-amz-target"]?.endsWith("DescribePartitions")) {
            return route.fallback();
        }
        // A move of a small partition is over before the page asks, so one is put into the real answer.
        const text = await (await route.fetch()).text();
        const [, first, others] = text.match(/"replicas":\[(\d),(\d,\d)\]/);
        const absent = [1, 2, 3, 4].find((node) => !`${first},${others}`.includes(node));
        const moving = `"incoming":[${others.at(-1)}],"outgoing":[${absent}]`;
        return route.fulfill({ body: text.replace('"incoming":[],"outgoing":[]', moving) });
    });
    await page.goto(`${stage.cluster.origins[0]}/console/#/tables/placed`);
    await page.getByRole("heading", { name: "4 partitions" }).click();
    await page.getByTitle(/being copied/).waitFor();
    await page.getByTitle(/moving away/).waitFor();
    assert.equal(await page.getByText("moving", { exact: true }).count(), 1);
    await stage.browser.picture(page, "placement, moving");
});

test("the shards of a split table are drawn below their parents", async () => {
    const [origin] = stage.cluster.origins;
    await createTable(origin, "family");
    const { Table } = await call(origin, "DescribeTable", { TableName: "family" });
    const page = await stage.browser.open(`${origin}/console/#/streams/${encodeURIComponent(Table.LatestStreamArn)}`);
    await page.getByRole("heading", { name: "4 shards" }).click();
    startProgram(["table", "split", "family", "--partitions", "5", "--endpoint", origin]);
    await page.getByRole("heading", { name: "6 shards" }).waitFor();
    const column = (number) => page.locator(`[data-key=shards] td:nth-child(${number})`).allTextContents();
    const [names, states, parents] = await Promise.all([1, 2, 3].map(column));
    const at = states.indexOf("closed");
    assert.deepEqual(parents.slice(at, at + 3), ["–", names[at], names[at]]);
    assert.deepEqual([names[at + 1][0], names[at + 2][0]], ["├", "└"]);
    await stage.browser.picture(page, "lineage");
});
