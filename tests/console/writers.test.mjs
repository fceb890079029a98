// Who made a change: the table's switch, and the pages that show records.

import assert from "node:assert/strict";
import { test } from "node:test";

import { call, createTable, useStage } from "./harness.mjs";

const TRACEPARENT = "00-0123456789abcdef0011223344556677-00aabbccddeeff01-01";

const stage = useStage(1);

const ask = (operation, input, headers) => call(stage.cluster.origins[0], operation, input, headers);
const open = (place) => stage.browser.open(`${stage.cluster.origins[0]}/console/#/${place}`);
const put = (TableName, id) => ask("PutItem", { TableName, Item: { id: { S: id } } }, { traceparent: TRACEPARENT });

/** Opens a record, and returns its facts by their names. */
async function factsOf(record) {
    await record.locator("summary").click();
    await record.getByText("Event id").waitFor();
    const names = await record.locator("dt").allTextContents();
    const values = await record.locator("dd").allTextContents();
    return Object.fromEntries(names.map((name, i) => [name, values[i]]));
}

async function assertShowsWriter(record, name) {
    await record.getByText(`by ${name}`, { exact: true }).waitFor();
    const facts = await factsOf(record);
    assert.equal(facts.Writer, name);
    assert.equal(facts.Traceparent, TRACEPARENT);
}

test("writers are recorded while the switch is on, and shown live, in a search and in an item's history", async () => {
    await createTable(stage.cluster.origins[0], "users");
    const { Table } = await ask("DescribeTable", { TableName: "users" });
    const streamPlace = `streams/${encodeURIComponent(Table.LatestStreamArn)}`;
    const live = await open(streamPlace);
    await live.getByText("Waiting for changes").waitFor();
    const table = await open("tables/users");

    await put("users", "before");
    await table.getByRole("button", { name: "Record writers" }).click();
    await table.getByRole("button", { name: "Stop recording writers" }).waitFor();
    await put("users", "during");
    await table.getByRole("button", { name: "Stop recording writers" }).click();
    await table.getByRole("button", { name: "Record writers" }).waitFor();
    await put("users", "after");

    await assertShowsWriter(live.locator(".record", { hasText: "during" }), "(local)");
    for (const id of ["before", "after"]) {
        const facts = await factsOf(live.locator(".record", { has: live.getByText(id, { exact: true }) }));
        assert.equal(facts.Writer, undefined, id);
    }
    await stage.browser.picture(live, "writer");

    const pattern = JSON.stringify({ writer: { name: ["(local)"] } });
    const search = await open(`${streamPlace}?${new URLSearchParams({ pattern })}`);
    await search.getByText("1 record", { exact: true }).waitFor();
    await assertShowsWriter(search.locator(".record", { hasText: "during" }), "(local)");

    await table.getByRole("button", { name: /during/ }).click();
    await assertShowsWriter(table.locator(".history .record"), "(local)");
    await stage.browser.picture(table, "writer-in-history");
});
