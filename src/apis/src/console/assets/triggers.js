// The triggers, and the form that makes and changes one.

import { call, hasLoss, isFailing, listTables, poll, settled } from "./cluster.js";
import { checkbox, field, input, openForm, select } from "./dialog.js";
import {
    badge, button, commandLine, dataTable, el, empty, lag, link, pageHead, plural, problem, tell, tellError, update,
} from "./dom.js";

const EVERY_MILLIS = 2000;
/** What the name of a table begins with where records go that are given up. */
export const TABLE_DESTINATION = "table:";
const GIVEN_UP = [
    ["implied", "Are kept in the default table of failures"], ["table", "Are kept in another table"],
    ["address", "Are sent to an address"], ["none", "Are dropped"],
];
/** What the name of the default table of failures ends with. The node creates it, with the policy of the trigger's table. */
const IMPLIED_SUFFIX = "-trigger-failures";
const FAILURES_KEY = [["TriggerId", "HASH"], ["FailureId", "RANGE"]];
const STARTS = [
    ["LATEST", "New changes only"],
    ["TRIM_HORIZON", "All changes that are recorded, the oldest first"],
    ["SNAPSHOT", "The items that the table has, then all later changes"],
];
/** The node replaces the tokens in an address by this text and a fingerprint. */
const HIDDEN_PART = "~hidden~";

/** How far behind the shard is that is behind most. */
const lagOf = (trigger) => Math.max(0, ...trigger.shards.map(({ lagMillis }) => lagMillis ?? 0));

/**
 * How far the copy of the table's items has come; `null` if the trigger did not begin with a snapshot.
 * @param {{shards: {copying: boolean, copiedItems?: number}[]}} trigger
 */
export function copyProgress({ shards }) {
    const copies = shards.filter(({ copying, copiedItems }) => copying || copiedItems !== undefined);
    if (copies.length === 0) {
        return null;
    }
    const items = plural(copies.reduce((sum, { copiedItems }) => sum + (copiedItems ?? 0), 0), "item");
    const left = copies.filter(({ copying }) => copying).length;
    return left === 0 ? `complete, ${items} copied` : `${items} copied so far, ${plural(left, "partition")} left`;
}

/**
 * The lag of a trigger. During a copy the lag is no measure of the work that remains, so the copy is shown instead.
 * @param {{shards: {copying: boolean, copiedItems?: number, lagMillis?: number}[]}} trigger
 */
export function lagBadge(trigger) {
    const isCopying = trigger.shards.some(({ copying }) => copying);
    return isCopying ? badge("copying", "warn", copyProgress(trigger)) : lag(lagOf(trigger));
}

/** Whether it delivers. All shards being done with, no stream of its table is on. */
export function stateBadge({ enabled, shards, tableDeleted }) {
    if (tableDeleted) {
        return [badge("table is deleted", "bad"), !enabled && badge("paused", "warn")];
    }
    if (!enabled) {
        return badge("paused", "warn");
    }
    return shards.length > 0 && shards.every(({ done }) => done) ? badge("stream is off", "warn") : badge("on", "ok");
}

/** What came of its last calls. */
export function resultBadge(trigger) {
    const { lastResult: result } = trigger;
    if (isFailing(trigger)) {
        return el("span.badge.bad", { title: result }, result.replace(/^PROBLEM: /, "").slice(0, 80));
    }
    if (hasLoss(trigger)) {
        return badge("has lost records", "bad");
    }
    if (trigger.hasFailures !== false) {
        return badge(trigger.hasFailures ? "records given up wait" : "its failures cannot be read", "warn");
    }
    return el("span.muted", result === "No records processed" ? "nothing delivered" : result.slice(0, 60));
}

const none = (create) => empty("There is no trigger yet",
    "A trigger calls a function, by HTTP, with each batch of changes of a table: any web address, or a Lambda container.",
    el("p", button("Create a trigger", create, "primary")), el("p.muted", "Or from a terminal:"),
    commandLine("trigger create airports http://localhost:8080/hook"));

/**
 * What to know before editing an address that the node shows only in part.
 * @param {string} address
 */
const hiddenPartHint = (address) => address.includes(HIDDEN_PART)
    && " Its tokens are hidden, and are kept if you leave the address as it is. To change it, type the whole address.";

/** Where records go that are given up: into a table, to an address, or nowhere. */
function onFailureFields(chosen = "") {
    const isTable = chosen.startsWith(TABLE_DESTINATION);
    const kind = select("on-failure", GIVEN_UP, isTable ? "table" : { "": "implied", none: "none" }[chosen] ?? "address");
    const table = input("on-failure-table", {
        required: true, value: isTable ? chosen.slice(TABLE_DESTINATION.length) : "failures",
    });
    const address = input("on-failure-address", {
        required: true, type: "url", value: kind.value === "address" ? chosen : "", placeholder: "http://localhost:8080/failures",
    });
    const places = {
        table: [table, field("Table of failures", table, "It is created if it does not exist.")],
        address: [address, field("Address", address, ["It receives them by POST, with the error.", hiddenPartHint(chosen)])],
    };
    const choose = () => Object.entries(places).forEach(([name, [box, element]]) => {
        element.hidden = kind.value !== name;
        box.disabled = element.hidden; // so that the form does not want it
    });
    kind.addEventListener("change", choose);
    choose();
    return {
        elements: [field("Records that are given up", kind), Object.values(places).map(([, element]) => element)],
        read: () => ({ implied: "", none: "none", table: TABLE_DESTINATION + table.value.trim(), address: address.value.trim() })[kind.value],
    };
}

/** Makes the table where records are kept that are given up, if it is not there. */
async function makeFailuresTable(source, { onFailure: destination }) {
    if (!destination.startsWith(TABLE_DESTINATION) || destination === TABLE_DESTINATION + source + IMPLIED_SUFFIX) {
        return;
    }
    const name = destination.slice(TABLE_DESTINATION.length);
    try {
        await call("DescribeTable", { TableName: name });
    } catch (error) {
        if (error.name !== "ResourceNotFoundException") {
            throw error;
        }
        await call("CreateTable", {
            TableName: name,
            KeySchema: FAILURES_KEY.map(([AttributeName, KeyType]) => ({ AttributeName, KeyType })),
            AttributeDefinitions: FAILURES_KEY.map(([AttributeName]) => ({ AttributeName, AttributeType: "S" })),
            BillingMode: "PAY_PER_REQUEST",
        });
        await settled(name);
    }
}

/**
 * The node never returns a client certificate, so an empty field keeps the present one.
 * @param {boolean} hasCertificate
 */
function certificateFields(hasCertificate) {
    const pem = el("textarea.mono", { id: "client-certificate", rows: 2, spellcheck: "false", autocomplete: "off" });
    const remove = checkbox("remove-certificate", "Remove the client certificate");
    remove.box.addEventListener("change", () => { pem.disabled = remove.box.checked; });
    const hint = "PEM with the certificate, its chain and its private key. It is never shown. Empty: no change.";
    return {
        elements: [field("Client certificate", pem, hint), hasCertificate && remove.element],
        read() {
            if (remove.box.checked) {
                return { clientCertificate: "" };
            }
            return pem.value.trim() ? { clientCertificate: pem.value } : {};
        },
    };
}

/** What a form says of the settings that all triggers have. */
function settingsFields(settings = {}, hasCertificate = false) {
    const number = (id, name, fallback, hint, properties = {}) => {
        const box = input(id, { type: "number", value: settings[name] ?? fallback, required: true, ...properties });
        return { element: field(hint[0], box, hint[1]), name, read: () => Number(box.value) };
    };
    const numbers = [
        number("batch-size", "batchSize", 100, ["Batch size", "maximum records per call"], { min: 1, max: 10_000 }),
        number("window", "maximumBatchingWindowMillis", 0, ["Batching window, ms", "longest wait for more records"],
            { min: 0, max: 300_000 }),
        number("retries", "maximumRetryAttempts", -1, ["Retries", "−1: until records are too old"], { min: -1, max: 10_000 }),
        number("outage", "outageMillis", 300_000, ["Outage, ms", "a webhook may be down so long before failures count"],
            { min: 0, max: 86_400_000 }),
        number("record-age", "maximumRecordAgeSeconds", -1, ["Record age, s", "older ones are given up; −1: no limit"],
            { min: -1, max: 604_800 }),
        number("parallel", "parallelizationFactor", 1, ["Calls per shard", "each key stays in order"],
            { min: 1, max: 10 }),
        number("concurrency", "maximumConcurrency", 0, ["Calls at once", "over all shards; −1: no limit; 0: the default"],
            { min: -1, max: 1000 }),
        number("tumbling", "tumblingWindowSeconds", 0, ["Tumbling window, s", "its calls pass on a state; 0: no window"],
            { min: 0, max: 900 }),
        number("timeout", "timeoutMillis", 60_000, ["A call may take, ms", "then it has failed"], { min: 1, max: 900_000 }),
    ];
    const bisect = checkbox("bisect", "Try failed batches again in halves", settings.bisectBatchOnFunctionError,
        "a record that fails does not hold up the others");
    const report = checkbox("report", "The answer says which records failed", settings.reportBatchItemFailures,
        "any answer but a list of batchItemFailures then fails the batch");
    const filters = el("textarea.mono", { id: "filters", rows: 3, spellcheck: "false" });
    filters.value = (settings.filters?.patterns ?? []).join("\n");
    const secret = input("secret", { type: "password", autocomplete: "new-password", maxlength: 256 });
    const onFailure = onFailureFields(settings.onFailure);
    const certificate = certificateFields(hasCertificate);
    return {
        elements: [
            el("div.fields", numbers.map(({ element }) => element)), bisect.element, report.element,
            field("Filters, one a line", filters, 'Patterns like {"eventName": ["INSERT"]}; empty: all records.'),
            onFailure.elements, field("Secret", secret, "It signs the calls, and is never shown. Empty: no change."),
            certificate.elements,
        ],
        read: () => ({
            ...Object.fromEntries(numbers.map(({ name, read }) => [name, read()])),
            bisectBatchOnFunctionError: bisect.box.checked,
            reportBatchItemFailures: report.box.checked,
            filters: { patterns: filters.value.split("\n").map((text) => text.trim()).filter(Boolean) },
            onFailure: onFailure.read(),
            ...secret.value && { secret: secret.value },
            ...certificate.read(),
        }),
    };
}

const targetField = (target = "") => input("target", {
    required: true, type: "url", value: target, placeholder: "http://localhost:8080/hook",
});
const TARGET_HINT = "A webhook, or Lambda's Invoke API: …/2015-03-31/functions/NAME/invocations";

async function createTrigger(chosen, onDone) {
    const tables = await listTables();
    const table = select("trigger-table", tables.map((name) => [name, name]), chosen, { autofocus: !chosen });
    const target = targetField();
    const name = input("trigger-name", { placeholder: "mailer" });
    const start = select("trigger-start", STARTS);
    const settings = settingsFields();
    openForm("Create a trigger", [
        field("Table", table, "Its stream has to be on."), field("URL to call", target, TARGET_HINT), field("Begin with", start),
        field("Name (optional)", name),
        el("details", el("summary", "More settings"), settings.elements),
    ], {
        submit: "Create trigger",
        wide: true,
        run: async () => {
            const values = settings.read();
            await makeFailuresTable(table.value, values);
            const { triggerId } = await call("Triggers.CreateTrigger", {
                tableName: table.value, target: target.value, settings: values, name: name.value.trim(),
                startingPosition: `STARTING_POSITION_${start.value}`,
            });
            onDone();
            testTrigger(triggerId, "The trigger is created").catch(tellError);
        },
    });
}

/** Tries whether the function of a trigger is there, and says so. */
export async function testTrigger(id, done = "Tried") {
    const { error } = await call("Triggers.TestTrigger", { triggerId: id });
    tell(error ? `${done}, but a call without records went wrong: ${error}` : `${done}: the function answers`, error ? "bad" : "ok");
}

const isSame = (one, other) => JSON.stringify(one) === JSON.stringify(other);

/** The form that changes a trigger. It says only what is changed in it, so that what others change meanwhile stays. */
export function changeTrigger(trigger, onDone) {
    const target = targetField(trigger.target);
    const settings = settingsFields(trigger.settings, trigger.hasClientCertificate);
    let shown = { target: trigger.target, ...trigger.settings };
    const targetHint = hiddenPartHint(trigger.target) || TARGET_HINT;
    openForm("Change the trigger", [field("URL to call", target, targetHint), settings.elements], {
        submit: "Save",
        wide: true,
        run: async () => {
            const values = { target: target.value, ...settings.read() };
            const changes = Object.entries(values).filter(([name, value]) => !isSame(value, shown[name]));
            const { triggerId } = trigger;
            const now = await call("Triggers.GetTrigger", { triggerId });
            const there = { target: now.target, ...now.settings };
            const clashes = changes.filter(([name, value]) => !isSame(there[name], shown[name]) && !isSame(there[name], value));
            if (clashes.length > 0) {
                shown = { ...shown, ...Object.fromEntries(clashes.map(([name]) => [name, there[name]])) };
                throw new Error("Somebody else has changed the same settings since you opened this. Now "
                    + `${clashes.map(([name]) => `${name} is ${JSON.stringify(there[name])}`).join(", ")}. `
                    + "Nothing is saved yet: save again to use your values.");
            }
            if (changes.length > 0) {
                await makeFailuresTable(trigger.tableName, values);
                const { target: changed, ...rest } = Object.fromEntries(changes);
                await call("Triggers.UpdateTrigger", { triggerId, target: changed, settings: rest });
            }
            onDone();
        },
    });
}

function row(trigger) {
    const href = `#/triggers/${trigger.triggerId}`;
    return {
        key: trigger.triggerId,
        cells: [
            [link(href, trigger.name || trigger.target, { class: "strong" }), trigger.name && el("div.mono.muted", trigger.target)],
            link(`#/tables/${trigger.tableName}`, trigger.tableName),
            stateBadge(trigger), lagBadge(trigger), resultBadge(trigger),
        ],
    };
}

export function triggersPage({ root, signal, query }) {
    const create = () => createTrigger(query.get("new"), () => refresh());
    const area = el("div", el("p.muted", "Asking the node…"));
    root.append(pageHead("Triggers", null, button("Create trigger", create, "primary", { "data-new": true })), area);
    const heads = ["Function", "Table", "State", "Lag", "Last result"];
    const refresh = poll(signal, EVERY_MILLIS, async () => {
        const { triggers } = await call("Triggers.ListTriggers", {}, signal);
        update(area, triggers.length === 0 ? none(create)
            : el("section.card", dataTable("Triggers", heads, triggers.map(row))));
    }, (error) => update(area, problem(error)));
    if (query.has("new")) {
        create().catch(tellError);
    }
}
