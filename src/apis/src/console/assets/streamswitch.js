// Turns the stream of a table on and off, and says what each choice means before it is made.

import { call, isFailing, settled, state } from "./cluster.js";
import { openForm, openDialog } from "./dialog.js";
import { badge, button, commandLine, copyable, duration, el, facts, link, moment, tell } from "./dom.js";
import { changeRetention } from "./retention.js";

/** What records show, by view type: in a word, in half a sentence, and which images. */
export const VIEW_TYPES = {
    NEW_AND_OLD_IMAGES: {
        title: "New and old image",
        text: "the item before and after each change, so that differences show",
        images: ["OldImage", "NewImage"],
    },
    NEW_IMAGE: { title: "New image", text: "the item as it is after each change", images: ["NewImage"] },
    OLD_IMAGE: { title: "Old image", text: "the item as it was before each change", images: ["OldImage"] },
    KEYS_ONLY: { title: "Keys only", text: "the key of the changed item, but not its contents", images: [] },
};
/** What a stream is doing, in the words of this console. */
const STATES = { ENABLED: ["on", "ok"], ENABLING: ["turning on", "warn"], DISABLING: ["turning off", "warn"], DISABLED: ["off"] };

/** The page of a stream; of one that is off, nothing recent is to be seen. */
export const streamPlace = (arn, isOn) => `#/streams/${encodeURIComponent(arn)}${isOn ? "" : "?all"}`;

export const stateOf = ({ StreamStatus: status }) => badge(...STATES[status]);

const EXAMPLES = { S: '"a"', N: "7", B: '"3q0="' };

/** What a record would show of a change of `price` from 1 to 2, with the table's own key. */
function example(type, table) {
    const keys = table.KeySchema.map(({ AttributeName: name }) => {
        const { AttributeType } = table.AttributeDefinitions.find(({ AttributeName }) => AttributeName === name);
        return `"${name}": ${EXAMPLES[AttributeType]}`;
    }).join(", ");
    const images = { OldImage: `{${keys}, "price": 1}`, NewImage: `{${keys}, "price": 2}` };
    const lines = [`Keys      {${keys}}`, ...VIEW_TYPES[type].images.map((name) => `${name}  ${images[name]}`)];
    return el("pre.example", lines.join("\n"));
}

function viewChoice(type, table, isChosen) {
    const { title, text } = VIEW_TYPES[type];
    return el("label.choice",
        el("input", { type: "radio", name: "view", value: type, checked: isChosen }),
        el("div", el("strong", title), el("span.muted.mono", ` ${type}`), el("p", `Shows ${text}${isChosen ? "; the usual choice" : ""}.`), example(type, table)));
}

/** A table that is still being made, or changed by another, is waited for. */
async function change(name, specification) {
    await settled(name);
    await call("UpdateTable", { TableName: name, StreamSpecification: specification });
    return settled(name);
}

/** Opens what fits the state of the stream. `onDone` is called after a change. */
export async function manageStream(name, onDone) {
    const { Table: table } = await call("DescribeTable", { TableName: name });
    if (table.StreamSpecification?.StreamEnabled) {
        showOn(table, onDone);
    } else {
        turnOn(table, onDone);
    }
}

function turnOn(table, onDone) {
    const name = table.TableName;
    const again = table.LatestStreamArn && el("p",
        "This makes a new stream. The one before stays readable until its retention ends.");
    const { dialog, form } = openForm(`Turn on the stream of ${name}`, [
        el("p", "From then on every change of an item becomes a record, in order per item. Programs read them, triggers "
            + "deliver them, and you can watch them here. What should a record show when, for example, ",
        el("span.mono", "price"), " changes from 1 to 2?"),
        again,
        el("fieldset.choices", el("legend.hidden", "What records show"),
            Object.keys(VIEW_TYPES).map((type, i) => viewChoice(type, table, i === 0))),
    ], {
        submit: "Turn on stream",
        wide: true,
        run: async () => {
            const type = form.querySelector("input:checked").value;
            const changed = await change(name, { StreamEnabled: true, StreamViewType: type });
            onDone();
            dialog.close();
            tell(`The stream of ${name} is on`, "ok");
            showOn(changed, onDone);
        },
    });
}

function showOn(table, onDone) {
    const { TableName: name, LatestStreamArn: arn, LatestStreamLabel: label } = table;
    const { title, text } = VIEW_TYPES[table.StreamSpecification.StreamViewType];
    const leave = () => dialog.close();
    const off = button("Turn off…", async () => {
        const [readers, { retentionMs: kept }] =
            await Promise.all([readersOf(name), call("Tables.DescribePartitions", { tableName: name })]);
        leave();
        turnOff(name, readers, kept, onDone);
    }, "danger");
    const retention = button("Retention…", async () => {
        const { retentionMs: kept } = await call("Tables.DescribePartitions", { tableName: name });
        leave();
        changeRetention(name, kept, onDone);
    });
    const dialog = openDialog(`The stream of ${name}`, el("div.body",
        facts(
            ["State", badge("on", "ok")],
            ["Records show", el("span", { title: table.StreamSpecification.StreamViewType }, `${title}: ${text}`)],
            ["Since", moment(Date.parse(`${label}Z`))]),
        el("p", "Its name for programs (ARN):"), copyable(arn),
        el("p", "Follow it from a terminal:"), commandLine(`stream tail ${name}`),
        el("p", "Have a function called for its records: ",
            link(`#/triggers?new=${encodeURIComponent(name)}`, "create a trigger"), ", or from a terminal:"),
        commandLine(`trigger create ${name} http://localhost:8080/hook`),
        el("p.muted", "What records show cannot be changed while a stream is on: turn it off, then on again. "
            + "That makes a new stream with a new ARN."),
        el("footer", off, retention, el("span.grow"), button("Close", leave),
            link(streamPlace(arn, true), "Watch", { class: "button primary", onclick: leave }))),
    { wide: true });
}

const triggerLink = (trigger) =>
    [link(`#/triggers/${trigger.triggerId}`, trigger.name || trigger.target), isFailing(trigger) && [" ", badge("failing", "bad", trigger.lastResult)]];

/** Who gets the changes of a table: links to its triggers and consumers. */
async function readersOf(name) {
    const lists = ["Triggers.ListTriggers", "Consumers.ListConsumers"];
    const [{ triggers }, { consumers }] = await Promise.all(lists.map((list) => call(list, { tableName: name })));
    return [
        ...triggers.filter(({ tableDeleted }) => !tableDeleted).map((trigger) =>
            ["trigger ", triggerLink(trigger), trigger.streamArn && " (ends with this stream)"]),
        ...consumers.map(({ name: consumer }) => ["consumer ", link("#/consumers", consumer)]),
    ];
}

function turnOff(name, readers, kept, onDone) {
    openForm(`Turn off the stream of ${name}`, [
        el("ul",
            el("li", "Later changes are not recorded, and cannot be undone from the stream. The table's items are kept."),
            el("li", `Existing records stay readable for ${duration(kept)}, then the stream is deleted.`),
            readers.length === 0 ? el("li", "No trigger or consumer reads this stream now.")
                : el("li", "These readers get the existing records, and then nothing until the stream is on again:",
                    el("ul", readers.map((reader) => el("li", reader)))),
            el("li", "Turning the stream on again starts a new stream with a new ARN, which lacks the changes made in between.")),
    ], {
        submit: "Turn off stream",
        kind: "danger",
        run: async () => {
            await change(name, { StreamEnabled: false });
            tell(`The stream of ${name} is off`);
            onDone();
        },
    });
}

/** The state of a table's stream, with the button that changes it. */
export function streamPanel(table, onDone) {
    const name = table.TableName;
    const type = table.StreamSpecification?.StreamViewType;
    const isOn = Boolean(table.StreamSpecification?.StreamEnabled);
    const earlier = table.LatestStreamArn;
    // The trigger of a deleted table of the same name gets nothing from this one.
    const triggers = state.triggers.filter(({ tableName, tableDeleted }) => tableName === name && !tableDeleted);
    return el("section.switch-panel", { class: isOn ? "on" : "", "data-key": `stream-${isOn}` },
        el("div.grow", el("strong", isOn ? "Stream is on" : "Stream is off"), el("span.muted", isOn
            ? ` Every change is recorded: ${VIEW_TYPES[type].text}.`
            : " Changes are not recorded. Turn it on to watch them, and to have functions called for them."),
        triggers.length > 0 && el("div", el("span.muted", isOn ? "Delivered to " : "While it is off, nothing new goes to "),
            triggers.map((trigger, i) => [i > 0 && ", ", triggerLink(trigger)]))),
        earlier && link(streamPlace(earlier, isOn), isOn ? "Watch" : "Earlier records",
            { class: "button" }),
        button(isOn ? "Manage stream" : "Turn on stream", () => manageStream(name, onDone), isOn ? "" : "primary"));
}
