// The overview's card of the scrubs.

import assert from "node:assert/strict";
import { once } from "node:events";
import { test } from "node:test";

import { createTable, startProgram, until, useStage } from "./harness.mjs";

const stage = useStage(3);
const card = (page) => page.getByRole("region", { name: "Scrubs" });
const rowOf = (page, node) => card(page).getByRole("row", { name: `node ${node}` });

/** Opens the overview. `respond` handles its calls of GetScrubs. */
async function openWith(respond) {
    const [origin] = stage.cluster.origins;
    const page = await stage.browser.open("about:blank");
    await page.route(`${origin}/`, (route) => {
        const isForScrubs = route.request().headers()["x-amz-target"]?.endsWith("GetScrubs");
        return isForScrubs ? respond(route) : route.fallback();
    });
    await page.goto(`${origin}/console/`);
    return page;
}

test("the last pass of each node appears once it has ended", async () => {
    const [origin] = stage.cluster.origins;
    await createTable(origin, "scrubbed");
    const page = await stage.browser.open(`${origin}/console/`);
    await until("no node having a pass", async () => (await card(page).getByText("none yet").count()) === 3);

    const [code] = await once(startProgram(["cluster", "scrub", "--endpoint", origin]), "exit");
    assert.equal(code, 0);
    await until("all passes being shown", async () => (await card(page).getByText("no damage").count()) === 3);
    assert.equal(await card(page).locator("[data-label='Last pass ended'] time").count(), 3);
    assert.equal(await card(page).locator("[data-label='Next pass'] time").count(), 3);
    const partitions = await card(page).locator("[data-label=Partitions]").allTextContents();
    assert.equal(
        partitions.reduce((sum, text) => sum + Number(text), 0),
        4,
    );
    await stage.browser.picture(page, "scrubs", { fullPage: true });
});

test("each fault of a pass is named, and so is a pass that is under way", async () => {
    // tests/storage finds real faults. Here, one of each kind is put into the real response.
    const page = await openWith(async (route) => {
        const { nodes } = await (await route.fetch()).json();
        Object.assign(nodes[0].last, { damagedFiles: 2, badReplicas: [{ groupId: 7, nodeId: 3 }] });
        Object.assign(nodes[1].last, { undecidedGroups: [8], uncheckedGroups: [9] });
        nodes[1].running = { ...nodes[1].last, readBytes: 3 << 20, finishedPartitions: 1, partitions: 2 };
        nodes[2].dueMs = undefined;
        return route.fulfill({ json: { nodes } });
    });
    await rowOf(page, 1).getByText("2 damaged files").waitFor();
    await rowOf(page, 1).getByText("Partition 7 on node 3 was wrong or unreadable.").waitFor();
    await rowOf(page, 2).getByText("No majority agrees in partition 8.").waitFor();
    await rowOf(page, 2).getByText("A replica of partition 9 was left out.").waitFor();
    await rowOf(page, 2).getByText("3 MiB read, 1 of 2 partitions").waitFor();
    await card(page).getByText("only on request").waitFor();
    assert.equal(await card(page).getByText("no damage").count(), 1);
    await stage.browser.picture(page, "scrubs, faults", { fullPage: true });
    await page.setViewportSize({ width: 390, height: 800 });
    await stage.browser.picture(page, "scrubs, phone", { fullPage: true });
});

test("a refusal is shown as text, in the place of the passes", async () => {
    const message = "<b>bold</b> may not do that";
    const page = await openWith((route) => route.fulfill({ status: 400, json: { __type: "Refused", message } }));
    await page.getByRole("alert").getByText(message).waitFor();
    assert.equal(await page.getByRole("alert").locator("b").count(), 0);
});

test("a node that does not answer is not shown as intact", async () => {
    stage.cluster.kill(2);
    const page = await stage.browser.open(`${stage.cluster.origins[0]}/console/`);
    await card(page).getByText("unknown").waitFor();
    assert.equal(await card(page).getByText("no damage").count(), 2);
});
