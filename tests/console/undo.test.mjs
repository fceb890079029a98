// The undo's dialog says what becomes of each conflict, and puts back single attributes.

import assert from "node:assert/strict";
import { test } from "node:test";

import { call, createTable, until, useStage } from "./harness.mjs";

const stage = useStage(1);
const TableName = "products";

const ask = (operation, input) => call(stage.cluster.origins[0], operation, input);
const press = (page, name) => page.getByRole("button", { name, exact: true }).last().click();
const put = (id, price, stock) =>
    ask("PutItem", { TableName, Item: { id: { S: id }, price: { N: `${price}` }, stock: { N: `${stock}` } } });

/** A time after all writes so far, and before all later ones. */
async function mark() {
    const beganMs = Date.now();
    await until("the clock moving", () => Date.now() > beganMs + 10);
    return beganMs + 5;
}

/** The price and the stock of each item. */
async function contents() {
    const { Items } = await ask("Scan", { TableName, ConsistentRead: true });
    return Object.fromEntries(Items.map(({ id, price, stock }) => [id.S, [Number(price.N), Number(stock.N)]]));
}

test("the plan explains each conflict, and the option puts back the prices of items that were sold since", async () => {
    await createTable(stage.cluster.origins[0], TableName);
    const ids = ["quiet", "sold", "corrected", "deleted"];
    await Promise.all(ids.map((id) => put(id, 12, 100)));
    const fromMs = await mark();
    await Promise.all(ids.map((id) => put(id, 0, 100)));
    const toMs = await mark();
    await put("sold", 0, 99);
    await put("corrected", 3, 100);
    await ask("DeleteItem", { TableName, Key: { id: { S: "deleted" } } });

    const { Table } = await ask("DescribeTable", { TableName });
    const place = `streams/${encodeURIComponent(Table.LatestStreamArn)}?all&from=${fromMs}&to=${toMs}`;
    const page = await stage.browser.open(`${stage.cluster.origins[0]}/console/#/${place}`);
    const dialog = page.getByRole("dialog");
    const shows = (text) => dialog.getByText(text).waitFor();
    await press(page, "Undo these changes…");
    await shows("1 of these can be resolved by putting back single attributes");
    await shows("sold can get back only price");
    await shows("corrected another change has also altered price");
    await shows("deleted was created, deleted or changed by another write");
    await dialog.getByRole("button", { name: "Put back 1 item", exact: true }).waitFor();
    await stage.browser.picture(page, "undo-conflicts");

    await dialog.getByLabel("Put back single attributes of items that have later changes").check();
    await shows("sold gets back only price");
    assert.equal(await dialog.getByText("can be resolved").count(), 0);
    assert.deepEqual(await contents(), { quiet: [0, 100], sold: [0, 99], corrected: [3, 100] });

    const kept = dialog.getByLabel("Attributes that keep their present values");
    await kept.fill("updatedAt, price");
    await kept.blur();
    await dialog.getByRole("button", { name: "Put back 1 item", exact: true }).waitFor();
    await kept.fill("");
    await kept.blur();

    await press(page, "Put back 2 items");
    await shows("Not everything is undone: 2 items left alone.");
    await shows("1 of these by attribute");
    await shows("corrected another change has also altered price");
    await stage.browser.picture(page, "undo-by-attribute");
    assert.deepEqual(await contents(), { quiet: [12, 100], sold: [12, 99], corrected: [3, 100] });
});

test("an undo is taken back only on purpose", async () => {
    const fromMs = await mark();
    await put("quiet", 1, 100);
    const damagedMs = await mark();
    const { Table } = await ask("DescribeTable", { TableName });
    const openUndo = async (from, to) => {
        const place = `streams/${encodeURIComponent(Table.LatestStreamArn)}?all&from=${from}&to=${to}`;
        const page = await stage.browser.open(`${stage.cluster.origins[0]}/console/#/${place}`);
        await press(page, "Undo these changes…");
        return page;
    };
    const first = await openUndo(fromMs, damagedMs);
    await press(first, "Put back 1 item");
    await first.getByText("The changes are undone.").waitFor();
    assert.deepEqual((await contents()).quiet, [12, 100]);

    const second = await openUndo(damagedMs, await mark());
    await second.getByText("the range has a write of an earlier undo").waitFor();
    assert.ok(await second.getByRole("button", { name: "Put back", exact: true }).isDisabled());
    await second.getByLabel("Also take back the writes of an earlier undo").check();
    await press(second, "Put back 1 item");
    await second.getByText("The changes are undone.").waitFor();
    assert.deepEqual((await contents()).quiet, [1, 100]);
});
