// Restores that bring triggers and consumers, and what a restore says about those that it leaves behind.

import assert from "node:assert/strict";
import { once } from "node:events";
import { test } from "node:test";

import { call, createTable, startFunction, startProgram, until, useStage } from "./harness.mjs";

const stage = useStage(1);

const ask = (operation, input) => call(stage.cluster.origins[0], operation, input);

const createFailureTable = (TableName) =>
    ask("CreateTable", {
        TableName,
        KeySchema: [
            { AttributeName: "TriggerId", KeyType: "HASH" },
            { AttributeName: "FailureId", KeyType: "RANGE" },
        ],
        AttributeDefinitions: ["TriggerId", "FailureId"].map((name) => ({ AttributeName: name, AttributeType: "S" })),
        BillingMode: "PAY_PER_REQUEST",
    });

test("a restore brings triggers and consumers if that is chosen, and otherwise names them", async () => {
    const [origin] = stage.cluster.origins;
    const target = await startFunction();
    await createTable(origin, "users");
    await createFailureTable("failures");
    const settings = { onFailure: "table:failures" };
    await ask("Triggers.CreateTrigger", { tableName: "users", name: "mailer", target: target.url, settings });
    const member = startProgram(["consumer", "read", "users", "mirror", "--until-idle", "--endpoint", origin]);
    assert.deepEqual(await once(member, "close"), [0, null]);
    await ask("PutItem", { TableName: "users", Item: { id: { S: "ada" } } });
    await ask("Backups.UpdateContinuousBackups", { tableName: "users", enabled: true });
    await ask("Backups.CreateBackup", { tableName: "users", backupName: "nightly" });
    await until("the archive having the readers", async () => {
        const plan = await ask("Backups.PlanRestore", { tableNames: ["users"] }).catch(() => null);
        return plan?.tables[0].triggers.length === 1 && plan.tables[0].consumers.length === 1;
    });
    const page = await stage.browser.open(`${origin}/console/#/backups`);
    const dialog = page.getByRole("dialog");
    /** Submits the form, and returns the row of the completed restore. */
    const restoreInto = async (name) => {
        await dialog.getByLabel("New table").fill(name);
        await dialog.getByRole("button", { name: "Restore", exact: true }).click();
        await dialog.waitFor({ state: "detached" });
        const row = page.getByRole("row", { name: new RegExp(`^${name} .*complete`) });
        await row.waitFor();
        return row;
    };
    const triggersOf = async (tableName) => {
        const { triggers } = await ask("Triggers.ListTriggers", { tableName });
        return triggers.map(({ enabled, settings }) => ({ enabled, onFailure: settings.onFailure }));
    };

    await page.getByRole("button", { name: "Restore", exact: true }).click();
    assert.equal(await dialog.getByLabel("Suffix for the tables of failures").isVisible(), false);
    const bare = await restoreInto("bare");
    await bare.locator(".caution", { hasText: /mailer.*not restored|not restored.*mailer/ }).waitFor();
    assert.deepEqual(await triggersOf("bare"), []);

    await page.getByRole("button", { name: "Restore", exact: true }).click();
    await dialog.getByLabel("With its triggers and consumers").check();
    assert.ok(await dialog.getByLabel("With its settings").isChecked());
    await dialog.getByLabel("Suffix for the tables of failures").fill("_drill");
    await stage.browser.picture(page, "restore with triggers");
    const drill = await restoreInto("drill");
    await drill.getByRole("link", { name: "mailer-restored" }).waitFor();
    await drill.getByRole("link", { name: "mirror" }).waitFor();
    await drill.getByText("trigger mailer is restored as mailer-restored").waitFor();
    assert.deepEqual(await triggersOf("drill"), [{ enabled: false, onFailure: "table:failures_drill" }]);

    await page
        .getByRole("row", { name: /^users / })
        .getByRole("button", { name: "Pick a moment" })
        .click();
    await dialog.getByLabel("With its triggers and consumers").check();
    const moment = await restoreInto("moment");
    await moment.getByRole("link", { name: "mirror" }).waitFor();
    assert.deepEqual(await triggersOf("moment"), [{ enabled: false, onFailure: "table:failures" }]);
    await stage.browser.picture(page, "restored triggers");
    target.stop();
});
