// When the items of a table expire: shows it, and turns it on and off.

import { call } from "./cluster.js";
import { confirm, field, input, openForm } from "./dialog.js";
import { button, el, tell } from "./dom.js";

function turnOn(tableName, onDone) {
    const attribute = input("expiry-attribute", { required: true, maxlength: 255, placeholder: "expires", autofocus: true });
    openForm(`Let items of ${tableName} expire`, [
        el("p", "Each item is deleted within seconds of the expiry time in this attribute. This includes existing items "
            + "whose time has already passed, unless that was more than five years ago. Items without the attribute are "
            + "kept. The stream records the deletions. Turning expiry off does not bring deleted items back."),
        field("Attribute with the time", attribute, "A number: seconds since 1970."),
    ], {
        submit: "Turn on expiry",
        run: async () => {
            await call("Tables.UpdateTable", { tableName, timeToLive: { enabled: true, attributeName: attribute.value } });
            tell(`Items of ${tableName} expire`, "ok");
            onDone();
        },
    });
}

function turnOff(tableName, onDone) {
    confirm(`Keep the items of ${tableName}`, "Items will no longer be deleted at their expiry time. Items that were "
        + "already deleted do not come back. You can turn expiry on again later.",
        "Turn off expiry", async () => {
            await call("Tables.UpdateTable", { tableName, timeToLive: { enabled: false } });
            tell(`Items of ${tableName} no longer expire`);
            onDone();
        });
}

/** Whether the items of a table expire, with the button that changes it. `timeToLive`: as DescribeTable of gRPC has it. */
export function expiryPanel(tableName, timeToLive, onDone) {
    const isOn = Boolean(timeToLive?.enabled);
    return el("section.switch-panel", { class: isOn ? "on" : "", "data-key": `expiry-${isOn}` },
        el("div.grow", el("strong", isOn ? "Items expire" : "Items do not expire"), el("span.muted", isOn
            ? [" They are deleted at the time in their attribute ", el("span.mono", timeToLive.attributeName), "."]
            : " They can be deleted by themselves, at a time that each of them contains.")),
        isOn ? button("Turn off expiry", () => turnOff(tableName, onDone))
            : button("Let items expire", () => turnOn(tableName, onDone)));
}
