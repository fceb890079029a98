// Triggers that start from a snapshot, lose their table, or have settings that the node does not show.

import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { test } from "node:test";

import { call, createTable, startFunction, until, useStage } from "./harness.mjs";

const stage = useStage(1);

const ask = (operation, input) => call(stage.cluster.origins[0], operation, input);
const open = (place) => stage.browser.open(`${stage.cluster.origins[0]}/console/#/${place}`);

async function submit(page, name) {
    const dialog = page.getByRole("dialog");
    await dialog.getByRole("button", { name, exact: true }).click();
    await dialog.waitFor({ state: "detached" });
}

/** A self-signed certificate and its private key, in PEM. */
function newCertificate() {
    const key = ["-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes", "-keyout", "-"];
    return execFileSync("openssl", ["req", "-x509", "-subj", "/CN=trigger", ...key], {
        encoding: "utf8",
        stdio: "pipe",
    });
}

test("a trigger starts from a snapshot, shows the progress of its copy, and is rewound to a new snapshot", async () => {
    const ids = ["a", "b", "c", "d", "e"];
    const target = await startFunction();
    const copiedIds = () =>
        target.calls
            .flatMap(({ Records }) => Records)
            .filter(({ copied }) => copied)
            .map(({ dynamodb }) => dynamodb.Keys.id.S)
            .sort();
    await createTable(stage.cluster.origins[0], "users");
    for (const id of ids) {
        await ask("PutItem", { TableName: "users", Item: { id: { S: id } } });
    }

    // The copy cannot end while the function fails.
    target.state.status = 500;
    const page = await open("triggers?new=users");
    await page.getByLabel("URL to call").fill(target.url);
    await page.getByLabel("Begin with").selectOption("SNAPSHOT");
    await submit(page, "Create trigger");
    await page.getByRole("row", { name: /users.*copying/ }).waitFor();
    await page.getByRole("link", { name: target.url }).click();
    await page.getByText(/^0 items copied so far, \d partitions? left$/).waitFor();
    await stage.browser.picture(page, "trigger-copying");

    target.state.status = 200;
    await page.getByText("complete, 5 items copied").waitFor();
    assert.deepEqual([...new Set(copiedIds())], ids);
    assert.equal(await page.getByText("copying").count(), 0);

    target.calls.length = 0;
    await page.getByRole("button", { name: "Rewind" }).click();
    await page.getByLabel("Continue with").selectOption("SNAPSHOT");
    await submit(page, "Rewind");
    await until("a second copy", () => copiedIds().length >= ids.length);
    assert.deepEqual(copiedIds(), ids);
    target.stop();
});

test("a trigger whose table is deleted is marked, and is not taken for a trigger of a new table", async () => {
    const target = await startFunction();
    await createTable(stage.cluster.origins[0], "orders");
    await ask("Triggers.CreateTrigger", { tableName: "orders", name: "orphan", target: target.url });
    await ask("DeleteTable", { TableName: "orders" });
    await until("the table being gone", async () => !(await ask("ListTables", {})).TableNames.includes("orders"));
    await createTable(stage.cluster.origins[0], "orders");
    await ask("Triggers.CreateTrigger", { tableName: "orders", name: "successor", target: target.url });

    const page = await open("triggers");
    await page
        .getByRole("row", { name: /orphan/ })
        .getByText("table is deleted", { exact: true })
        .waitFor();
    assert.doesNotMatch(await page.getByRole("row", { name: /successor/ }).innerText(), /deleted/);
    await page.getByRole("link", { name: "orphan" }).click();
    await page.getByText("The table of this trigger is deleted.").waitFor();
    await stage.browser.picture(page, "trigger-without-table");

    const table = await open("tables/orders");
    await table.getByText("Delivered to successor").waitFor();
    assert.equal(await table.getByRole("link", { name: "orphan" }).count(), 0);

    const overview = await open("");
    await overview.getByText("A trigger of orders has lost its table: orphan").waitFor();
    target.stop();
});

test("a change keeps the outage, the client certificate and the hidden tokens, which can also be changed", async () => {
    const target = await startFunction();
    await createTable(stage.cluster.origins[0], "payments");
    const { triggerId, settings } = await ask("Triggers.CreateTrigger", {
        tableName: "payments",
        target: `${target.url}?code=opensesame`,
        settings: {
            maximumRetryAttempts: 3,
            outageMillis: 12_345,
            clientCertificate: newCertificate(),
            onFailure: `${target.url}?code=failures-token`,
        },
    });
    const describe = () => ask("Triggers.GetTrigger", { triggerId });
    const page = await open(`triggers/${triggerId}`);
    /** Opens the form on the trigger as it is now. */
    const change = async () => {
        await page.reload();
        await page.getByRole("button", { name: "Change" }).click();
    };

    await change();
    assert.match(await page.getByLabel("URL to call").inputValue(), /\?code=~hidden~/);
    assert.doesNotMatch(await page.content(), /opensesame|failures-token|PRIVATE KEY/);
    await page.getByLabel("Batch size").fill("7");
    await stage.browser.picture(page, "change-trigger");
    await submit(page, "Save");
    const changed = await describe();
    assert.deepEqual(changed.settings, { ...settings, batchSize: 7 });
    assert.equal(changed.settings.outageMillis, 12_345);
    assert.equal(changed.hasClientCertificate, true);
    await ask("Triggers.TestTrigger", { triggerId });
    assert.equal(target.paths.at(-1), "/hook?code=opensesame");

    await change();
    await page.getByLabel("URL to call").fill(changed.target.replace("/hook", "/moved"));
    await page.getByRole("button", { name: "Save" }).click();
    await page.getByText("a part of this address is hidden").waitFor();
    await page.getByLabel("URL to call").fill(`${target.url}?code=newsesame`);
    await page.getByLabel("Outage, ms").fill("0");
    await page.getByLabel("Remove the client certificate").check();
    await submit(page, "Save");
    const cleared = await describe();
    assert.equal(cleared.settings.outageMillis, 0);
    assert.equal(cleared.hasClientCertificate, false);
    await ask("Triggers.TestTrigger", { triggerId });
    assert.equal(target.paths.at(-1), "/hook?code=newsesame");

    await change();
    await page.getByLabel("Client certificate", { exact: true }).fill(newCertificate());
    await submit(page, "Save");
    await page.getByText("is set", { exact: true }).waitFor();
    assert.equal((await describe()).hasClientCertificate, true);
    target.stop();
});

/** Creates a table with so many items, and a trigger that gets them all and never retries. */
async function failingTrigger(tableName, target, itemCount, settings = {}) {
    await createTable(stage.cluster.origins[0], tableName);
    for (let id = 0; id < itemCount; id += 1) {
        await ask("PutItem", { TableName: tableName, Item: { id: { S: `item-${id}` } } });
    }
    const { triggerId } = await ask("Triggers.CreateTrigger", {
        tableName,
        target: target.url,
        startingPosition: "STARTING_POSITION_TRIM_HORIZON",
        settings: { maximumRetryAttempts: 0, outageMillis: 0, ...settings },
    });
    return triggerId;
}

test("one redrive covers all failed records, passes a bad one, and waits for a slow function", async () => {
    const target = await startFunction();
    target.state.status = 500;
    const triggerId = await failingTrigger("mails", target, 130);
    const waiting = async () => (await ask("Triggers.ListFailures", { triggerId, limit: 1000 })).failures.length;
    await until("all records being given up", async () => (await waiting()) === 130);
    const page = await open(`triggers/${triggerId}`);
    await page.getByRole("button", { name: "Next page" }).click();
    await until("the second page", async () => (await page.getByRole("button", { name: "Dismiss" }).count()) === 30);
    await page.getByRole("button", { name: "First page" }).click();

    Object.assign(target.state, { status: 200, rejects: (body) => body.includes('"item-7"') });
    target.calls.length = 0;
    await page.getByRole("button", { name: "Deliver again" }).click();
    await page.getByText("may already have got newer changes").waitFor();
    await page.getByRole("dialog").getByRole("button", { name: "Deliver", exact: true }).dblclick();
    await page.getByText("129 records delivered, 1 failed again").waitFor();
    const accepted = target.calls.filter((event) => !JSON.stringify(event).includes('"item-7"'));
    const marks = accepted.flatMap(({ Records }) => Records).map(({ redriven }) => redriven);
    assert.deepEqual(marks, Array(129).fill(true));

    Object.assign(target.state, { rejects: undefined, delayMillis: 11_000 });
    await page.getByRole("heading", { name: "1 record given up" }).waitFor();
    await page.getByRole("button", { name: "Deliver", exact: true }).click();
    await page.getByRole("dialog").getByRole("button", { name: "Deliver", exact: true }).click();
    await page.getByText("1 record delivered", { exact: true }).waitFor({ timeout: 30_000 });
    assert.equal(await waiting(), 0);
    target.stop();
});

test("dropped records are shown everywhere until the loss is dismissed", async () => {
    const target = await startFunction();
    target.state.rejects = (body) => body.includes('"item-1"');
    const triggerId = await failingTrigger("letters", target, 3, { onFailure: "none" });
    const page = await open("");
    await page.getByText("A trigger of letters has lost records").waitFor();
    assert.equal(await page.getByText("Healthy").count(), 0);
    await page.goto(`${stage.cluster.origins[0]}/console/#/triggers/${triggerId}`);
    await page.getByText("1 record given up and kept nowhere").waitFor();
    await page.getByRole("button", { name: "Dismiss the loss" }).click();
    await page.getByText("kept nowhere").waitFor({ state: "detached" });
    assert.equal((await ask("Triggers.GetTrigger", { triggerId })).droppedRecords, 0);
    target.stop();
});

test("the dialog that deletes a trigger names its unread records", async () => {
    const target = await startFunction();
    target.state.status = 503;
    const page = await open(`triggers/${await failingTrigger("parcels", target, 3)}`);
    await page.getByRole("button", { name: "Delete", exact: true }).click();
    await page.getByText("It has 3 unread records").waitFor();
    target.stop();
});
