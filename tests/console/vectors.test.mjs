// Vector indexes: listed, added, searched and deleted. Items that hold long vectors.

import assert from "node:assert/strict";
import { once } from "node:events";
import { mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { test } from "node:test";

import { call, createTable, linesOf, startProgram, until, useStage } from "./harness.mjs";

const stage = useStage(1);
const MARKUP = '<img src="x" onerror="throw 1">';

const ask = (operation, input) => call(stage.cluster.origins[0], operation, input);
const openTable = (name) => stage.browser.open(`${stage.cluster.origins[0]}/console/#/tables/${name}`);
const rows = (page, name) => page.getByRole("region", { name, exact: true }).getByRole("row");
const press = (parent, name) => parent.getByRole("button", { name, exact: true }).click();
const searchForm = (page) => page.getByRole("search", { name: "Vector search" });
const vector = (numbers) => ({ L: numbers.map((number) => ({ N: `${number}` })) });
const element = (AttributeName, SearchSchemaElementType) => ({ AttributeName, SearchSchemaElementType });

const vectorIndex = (IndexName, members = {}) => ({
    IndexName,
    VectorAttribute: { AttributeName: "taste" },
    Dimensions: 2,
    DistanceFunction: "EUCLIDEAN",
    Projection: { ProjectionType: "ALL" },
    ...members,
});

/** Creates a table with the key `id`. `types` has the other attributes to define. */
async function createWith(TableName, { indexes, items, types = {}, ...members }) {
    const definitions = Object.entries({ id: "S", ...types });
    await ask("CreateTable", {
        TableName,
        KeySchema: [{ AttributeName: "id", KeyType: "HASH" }],
        AttributeDefinitions: definitions.map(([AttributeName, AttributeType]) => ({ AttributeName, AttributeType })),
        BillingMode: "PAY_PER_REQUEST",
        VectorIndexes: indexes,
        ...members,
    });
    await until("the table being active", async () => {
        const { Table } = await ask("DescribeTable", { TableName });
        return Table.TableStatus === "ACTIVE";
    });
    await Promise.all(items.map((Item) => ask("PutItem", { TableName, Item })));
}

const DRINKS = [
    { id: { S: "tea" }, shop: { S: "north" }, year: { N: "2019" }, kind: { S: "hot" }, taste: vector([0, 0]) },
    { id: { S: "coffee" }, shop: { S: "north" }, year: { N: "2024" }, kind: { S: "hot" }, taste: vector([3, 4]) },
    { id: { S: "juice" }, shop: { S: "north" }, year: { N: "2026" }, taste: vector([6, 8]) },
    { id: { S: "milk" }, shop: { S: "south" }, year: { N: "2026" }, kind: { S: "cold" }, taste: vector([0, 1]) },
    { id: { S: "water" }, shop: { S: "south" } },
];

/** A table with the index `by-taste` over all drinks, and `by-shop` with a search schema. */
function createDrinks(name, members = {}) {
    const SearchSchema = [element("shop", "HASH"), element("year", "INLINE_FILTER"), element("kind", "INLINE_FILTER")];
    return createWith(name, {
        indexes: [vectorIndex("by-taste"), vectorIndex("by-shop", { SearchSchema })],
        types: { shop: "S", year: "N", kind: "S" },
        items: DRINKS,
        ...members,
    });
}

/** Creates an access key whose policy has these statements. */
async function createKey(Statement) {
    const folder = mkdtempSync(join(tmpdir(), "watertable-policy-"));
    const file = join(folder, "policy.json");
    writeFileSync(file, JSON.stringify({ Version: "2012-10-17", Statement }));
    const flags = ["--policy", file, "--endpoint", stage.cluster.origins[0], "--output", "json"];
    const program = startProgram(["key", "create", "reader", ...flags], "pipe");
    const lines = linesOf(program);
    const [[status]] = await Promise.all([once(program, "close"), once(program.stdout, "close")]);
    rmSync(folder, { recursive: true });
    assert.equal(status, 0);
    return JSON.parse(lines.join("\n"));
}

/** Waits until the results are these, each as its key and its score. */
async function untilResults(page, expected) {
    let shown = [];
    const isExpected = async () => {
        const texts = await rows(page, "Nearest items").allInnerTexts();
        shown = texts.slice(1).map((text) => text.trim().split(/\s+/).slice(0, 2).join(" "));
        return shown.join() === expected.join();
    };
    // The assertion says more about a failure than the timeout does.
    await until("the results", isExpected).catch(() => assert.deepEqual(shown, expected));
}

test("a vector index is added to a table in use, listed, and deleted", async () => {
    await createTable(stage.cluster.origins[0], "added");
    await Promise.all(DRINKS.map((Item) => ask("PutItem", { TableName: "added", Item })));
    const page = await openTable("added");
    await press(page, "Add vector index");
    assert.equal(await searchForm(page).count(), 0);
    const dialog = page.getByRole("dialog");
    await dialog.getByLabel("Name of the index").fill("by-shop");
    await dialog.getByLabel("Vector attribute").fill("taste");
    await dialog.getByLabel("Dimensions").fill("2");
    await dialog.getByLabel("Distance function").selectOption("dot product");
    await dialog.getByLabel("Partition key", { exact: true }).fill("shop");
    await press(dialog, "Add a filter attribute");
    await dialog.getByLabel("Filter attribute 1", { exact: true }).fill("shop");
    await dialog.getByLabel("Type of the filter attribute 1").selectOption("N");
    await press(dialog, "Add a filter attribute"); // an empty one is left out
    await dialog.getByLabel("Contains").selectOption("INCLUDE");
    await dialog.getByLabel("Attributes", { exact: true }).fill("kind");
    await press(dialog, "Add vector index");
    await dialog.getByRole("alert").getByText("shop").waitFor();
    await dialog.getByLabel("Filter attribute 1", { exact: true }).fill("year");
    await stage.browser.picture(page, "add-vector-index");
    await press(dialog, "Add vector index");

    const row = rows(page, "Vector indexes").filter({ hasText: "by-shop" });
    const listed = /^by-shop taste 2 dot product shop string year number keys, kind active 4 \d+ bytes Delete$/;
    await until("the index being listed", async () => listed.test((await row.innerText()).replace(/\s+/g, " ").trim()));
    await searchForm(page).waitFor();

    await press(row, "Delete index by-shop");
    await dialog.getByText("Searches of this index will fail").waitFor();
    await press(dialog, "Delete the index");
    await row.waitFor({ state: "detached" });
    await searchForm(page).waitFor({ state: "detached" });
    const { Table } = await ask("DescribeTable", { TableName: "added" });
    assert.deepEqual(Table.VectorIndexes ?? [], []);
});

test("an index shows its backfill, and is offered for searches only after it", async () => {
    await createDrinks("backfill");
    const page = await openTable("backfill");
    // A real backfill of a few items ends before the page can see it.
    await page.route(`${stage.cluster.origins[0]}/`, async (route) => {
        if (route.request().headers()["x-amz-target"] !== "watertable.v1.Tables.DescribeTable") {
            return route.fallback();
        }
        const json = await ask("Tables.DescribeTable", route.request().postDataJSON());
        Object.assign(json.table.vectorIndexes[1], { status: "INDEX_STATUS_CREATING", copiedPercent: 25 });
        return route.fulfill({ json });
    });
    const form = searchForm(page);
    const offered = () => form.getByLabel("Index").getByRole("option").allInnerTexts();
    await rows(page, "Vector indexes").filter({ hasText: "creating 25 % of the items copied" }).waitFor();
    assert.deepEqual(await offered(), ["by-taste"]);
    await form.getByLabel("Vector", { exact: true }).fill("[1, 2]");
    await page.unrouteAll({ behavior: "wait" });
    await until("both being offered", async () => (await offered()).length === 2);
    assert.equal(await form.getByLabel("Vector", { exact: true }).inputValue(), "[1, 2]");
});

test("a pasted vector finds the nearest items, within top K and the condition", async () => {
    await createDrinks("drinks");
    const page = await openTable("drinks");
    const form = searchForm(page);
    await form.getByLabel("Vector", { exact: true }).fill("[0,\n 0e-3]");
    await press(form, "Search");
    await untilResults(page, ["tea 0", "milk 1", "coffee 5", "juice 10"]);
    await form.getByLabel("Top K").fill("2");
    await press(form, "Search");
    await untilResults(page, ["tea 0", "milk 1"]);

    await form.getByLabel("Index").selectOption("by-shop");
    await untilResults(page, []);
    await form.getByLabel("shop").fill("north");
    await press(form, "Search");
    await untilResults(page, ["tea 0", "coffee 5"]);
    await form.getByLabel("Condition on year").selectOption("between");
    await form.getByLabel("Value of year", { exact: true }).fill("2020");
    await form.getByLabel("Upper value of year").fill("2030");
    await press(form, "Search");
    await untilResults(page, ["coffee 5", "juice 10"]);
    await stage.browser.picture(page, "vector-search", { fullPage: true });

    const onKind = form.getByLabel("Condition on kind");
    assert.deepEqual(await onKind.getByRole("option").allInnerTexts(), ["any", "=", "≠", "exists", "is missing"]);
    await onKind.selectOption("is missing");
    await press(form, "Search");
    await untilResults(page, ["juice 10"]);
    await page.setViewportSize({ width: 380, height: 800 });
    await stage.browser.picture(page, "vector-search-narrow", { fullPage: true });
    await onKind.selectOption("=");
    await form.getByLabel("Value of kind", { exact: true }).fill("cold");
    await press(form, "Search");
    await page.getByText("No item of the index matches").waitFor();
});

test("a search says what is wrong with its vector, in place of the last results", async () => {
    await createDrinks("mistakes");
    const page = await openTable("mistakes");
    const form = searchForm(page);
    const search = async (text) => {
        await form.getByLabel("Vector", { exact: true }).fill(text);
        await press(form, "Search");
    };
    await search("[0, 0]");
    await rows(page, "Nearest items").first().waitFor();
    const mistakes = {
        "[1 2]": "column 4: Expected a comma",
        '{"a": 1}': "A vector is a JSON list of numbers",
        '[1, "2"]': "column 5: A number is expected",
        "[1, 2, 3]": "The vector has 3 numbers, but by-taste needs 2",
        "[1e60, 2]": /32-bit|range/,
    };
    for (const [text, message] of Object.entries(mistakes)) {
        await search(text);
        await page.getByRole("alert").filter({ hasText: message }).waitFor();
        assert.equal(await rows(page, "Nearest items").count(), 0);
    }
});

test("an item finds similar ones, by its vector and within its partition key", async () => {
    await createDrinks("similar");
    const page = await openTable("similar");
    const form = searchForm(page);
    const dialog = page.getByRole("dialog");
    await form.waitFor();
    await press(rows(page, "Items"), "water");
    await dialog.getByRole("button", { name: "Duplicate" }).waitFor();
    assert.equal(await dialog.getByRole("button", { name: "Find similar" }).count(), 0);
    await press(dialog, "Cancel");

    await press(rows(page, "Items"), "tea");
    await press(dialog, "Find similar");
    await untilResults(page, ["tea 0", "milk 1", "coffee 5", "juice 10"]);
    await form.getByLabel("Index").selectOption("by-shop");
    await press(rows(page, "Items"), "juice");
    await press(dialog, "Find similar");
    await untilResults(page, ["juice 0", "coffee 5", "tea 10"]);
    assert.equal(await form.getByLabel("Vector", { exact: true }).inputValue(), "[6, 8]");
    assert.equal(await form.getByLabel("shop").inputValue(), "north");

    await press(rows(page, "Nearest items"), "coffee");
    await dialog.getByLabel("Item", { exact: true }).fill('{"id": "coffee"}');
    assert.ok(await dialog.getByRole("button", { name: "Find similar" }).isDisabled(), "it would discard the edit");
    await press(dialog, "Save");
    await untilResults(page, ["juice 0", "tea 10"]);
});

test("a vector index is not offered for Query or Scan", async () => {
    const global = {
        IndexName: "by-kind",
        KeySchema: [{ AttributeName: "kind", KeyType: "HASH" }],
        Projection: { ProjectionType: "ALL" },
    };
    await createDrinks("sources", { GlobalSecondaryIndexes: [global] });
    const page = await openTable("sources?index=by-taste");
    await rows(page, "Vector indexes").filter({ hasText: "by-taste" }).waitFor();
    await page.getByText("5 items", { exact: true }).waitFor();
    const sources = page.getByLabel("Table or index to read").getByRole("option");
    assert.deepEqual(await sources.allInnerTexts(), ["Table", "by-kind"]);
});

test("a vector of 768 numbers takes one short cell, and few lines of its item", async () => {
    const embedding = (seed) => vector(Array.from({ length: 768 }, (_, i) => Math.sin(seed * (i + 1)).toFixed(8)));
    const items = [1, 2, 3].map((n) => ({ id: { S: `page-${n}` }, taste: embedding(n), title: { S: `Title ${n}` } }));
    const indexes = [vectorIndex("by-taste", { Dimensions: 768, DistanceFunction: "COSINE" })];
    await createWith("wide", { indexes, items });
    const page = await openTable("wide");
    const row = rows(page, "Items").filter({ hasText: "page-1" });
    await row.getByText("768 numbers").waitFor();
    assert.ok((await row.boundingBox()).height < 50);
    const grid = page.getByRole("region", { name: "Items", exact: true });
    assert.ok(await grid.evaluate(({ scrollWidth, clientWidth }) => scrollWidth <= clientWidth));

    await press(row, "page-1");
    const dialog = page.getByRole("dialog");
    const text = await dialog.getByLabel("Item", { exact: true }).inputValue();
    assert.ok(text.split("\n").length < 200);
    const numbers = items[0].taste.L.map(({ N }) => Number(N));
    assert.deepEqual(JSON.parse(text).taste, numbers);
    await stage.browser.picture(page, "item-with-a-vector");
    await press(dialog, "Find similar");
    await rows(page, "Nearest items").nth(1).getByText("Title 1").waitFor();
    await stage.browser.picture(page, "similar-items");
});

test("names and values that look like markup stay text", async () => {
    const name = `${MARKUP}.v`;
    const index = vectorIndex("marked", {
        VectorAttribute: { AttributeName: name },
        SearchSchema: [element(MARKUP, "HASH")],
    });
    const item = { id: { S: MARKUP }, [MARKUP]: { S: MARKUP }, [name]: vector([1, 2]) };
    await createWith("markup", { indexes: [index], types: { [MARKUP]: "S" }, items: [item] });
    const page = await openTable("markup");
    await rows(page, "Vector indexes").getByText(name).waitFor();
    await press(rows(page, "Items").nth(1), MARKUP);
    await press(page, "Find similar");
    await rows(page, "Nearest items").getByRole("button", { name: MARKUP }).waitFor();
    assert.equal(await searchForm(page).getByLabel(MARKUP).inputValue(), MARKUP);
    assert.equal(await page.locator("img").count(), 0);
});

// Last, because from its first key on the cluster refuses the other tests' calls.
test("a key searches the index that it may, is told what it may not do, and stays signed in", async () => {
    await createDrinks("guarded");
    const key = await createKey([
        { Effect: "Allow", Action: ["dynamodb:DescribeTable", "dynamodb:Scan"], Resource: "*" },
        { Effect: "Allow", Action: "dynamodb:SearchVectors", Resource: "arn:aws:dynamodb:*:*:table/*/index/by-taste" },
    ]);
    const page = await openTable("guarded");
    await page.getByLabel("Access key id").fill(key.accessKeyId);
    await page.getByLabel("Secret").fill(key.secretAccessKey);
    await press(page, "Sign in");
    const form = searchForm(page);
    await form.getByLabel("Vector", { exact: true }).fill("[0, 0]");
    await press(form, "Search");
    await untilResults(page, ["tea 0", "milk 1", "coffee 5", "juice 10"]);
    await form.getByLabel("Index").selectOption("by-shop");
    await form.getByLabel("shop").fill("north");
    await press(form, "Search");
    await page.getByRole("alert").filter({ hasText: "dynamodb:SearchVectors" }).waitFor();

    const dialog = page.getByRole("dialog");
    const refusal = dialog.getByRole("alert").getByText("dynamodb:UpdateTable");
    await press(page, "Delete index by-taste");
    await press(dialog, "Delete the index");
    await refusal.waitFor();
    await press(dialog, "Cancel");
    await press(page, "Add vector index");
    await dialog.getByLabel("Name of the index").fill("another");
    await dialog.getByLabel("Vector attribute").fill("smell");
    await dialog.getByLabel("Dimensions").fill("3");
    await press(dialog, "Add vector index");
    await refusal.waitFor();
    assert.equal(await page.getByText("Sign in to Watertable").count(), 0);
});
