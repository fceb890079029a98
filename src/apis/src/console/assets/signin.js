// The page that asks for an access key.

import { state } from "./cluster.js";
import { field, input } from "./dialog.js";
import { el, problem } from "./dom.js";

/** The form. `onKey` hears of `{id, secret}`. */
export function signInPage({ root, onKey }) {
    const id = input("sign-in-id", { required: true, autocomplete: "username", value: state.key?.id });
    const secret = input("sign-in-secret", { required: true, type: "password", autocomplete: "current-password" });
    // `watertable key create --quiet` prints ID:SECRET.
    id.addEventListener("input", () => {
        const [, before, after] = /^([^:]*):(.*)/.exec(id.value) ?? [];
        if (before) {
            [id.value, secret.value] = [before, after];
            secret.focus();
        }
    });
    const onsubmit = (event) => {
        event.preventDefault();
        onKey({ id: id.value.trim(), secret: secret.value.trim() });
    };
    const why = /^The request signature|security token/.test(state.signIn) ? "This access key or its secret is wrong." : state.signIn;
    root.append(el("form.card.sign-in", { onsubmit },
        el("img", { src: "logo.svg", alt: "", width: 48, height: 48 }),
        el("div", el("h1", "Sign in to Watertable"), el("p.muted", location.host)),
        state.key && problem(new Error(why)),
        field("Access key id", id), field("Secret", secret, "Forgotten when you leave or reload this page."),
        el("button.primary", { type: "submit" }, "Sign in"),
        el("p.hint", "No key yet? An operator makes one with ", el("code", "watertable key create"), ".")));
    (state.key ? secret : id).focus();
}
