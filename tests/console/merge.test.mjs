// What becomes of an item that two have changed at once.

import assert from "node:assert/strict";
import { test } from "node:test";

import { changeOf, merge } from "../../src/apis/src/console/assets/merge.js";

const KEYS = [{ name: "id", type: "S", role: "HASH" }];
const s = (text) => ({ S: text });
const n = (text) => ({ N: text });
const m = (members) => ({ M: members });

test("a change says what is changed, and what that has to be before", () => {
    const shown = { id: s("1"), "a.b": n("1"), gone: { SS: ["x", "y"] }, same: { NS: ["1", "2"] }, __proto: s("p") };
    const fresh = { id: s("1"), "a.b": s("1"), "#new": { B: "AA==" }, same: { NS: ["2.0", "1e0"] }, __proto: s("p") };
    assert.deepEqual(changeOf(shown, fresh, KEYS), {
        AttributeUpdates: {
            "a.b": { Action: "PUT", Value: s("1") }, gone: { Action: "DELETE" }, "#new": { Action: "PUT", Value: { B: "AA==" } },
        },
        Expected: {
            id: { Value: s("1") }, "a.b": { Value: n("1") }, gone: { Value: { SS: ["x", "y"] } }, "#new": { Exists: false },
        },
    });
    assert.equal(changeOf(shown, { ...shown, same: { NS: ["2", "1"] } }, KEYS), null);
});

test("numbers are equal by their value, to the last of 38 digits", () => {
    const digits = "12345678901234567890123456789012345678";
    const isChanged = (one, other) => changeOf({ id: s("1"), n: n(one) }, { id: s("1"), n: n(other) }, KEYS) !== null;
    for (const [one, other] of [["1.5", "1.50"], ["100", "1e2"], ["0", "-0.0"], ["0.001", "1E-3"], [digits, `${digits}.0`]]) {
        assert.ok(!isChanged(one, other), `${one} and ${other}`);
    }
    for (const [one, other] of [["1", "-1"], ["1", "10"], ["0.1", "0.01"], [digits, digits.replace(/8$/, "9")]]) {
        assert.ok(isChanged(one, other), `${one} and ${other}`);
    }
});

test("what only one has changed is taken, also inside of maps", () => {
    const shown = { id: s("1"), at: m({ city: s("Bern"), zip: n("1") }), tags: { SS: ["a"] }, old: s("x") };
    const mine = { id: s("1"), at: m({ city: s("Rome"), zip: n("1") }), tags: { SS: ["a"] } };
    const now = { id: s("1"), at: m({ city: s("Bern"), zip: n("2"), lot: n("3") }), tags: { SS: ["a", "b"] }, old: s("x") };
    assert.deepEqual(merge(shown, mine, now), {
        item: { id: s("1"), at: m({ city: s("Rome"), zip: n("2"), lot: n("3") }), tags: { SS: ["a", "b"] } },
        clashes: [],
    });
});

test("what both have changed is a clash, unless they have changed it to the same", () => {
    const shown = { id: s("1"), at: m({ city: s("Bern") }), n: n("1"), both: n("1"), gone: n("1") };
    const mine = { id: s("1"), at: m({ city: s("Rome") }), n: s("1"), both: n("2") };
    const now = { id: s("1"), at: m({ city: s("Oslo") }), n: n("2"), both: n("2.0"), gone: n("7") };
    const { item, clashes } = merge(shown, mine, now);
    assert.deepEqual(item, { ...mine, both: n("2.0") });
    assert.deepEqual(clashes, [
        { path: "at.city", shown: s("Bern"), now: s("Oslo"), mine: s("Rome") },
        { path: "n", shown: n("1"), now: n("2"), mine: s("1") },
        { path: "gone", shown: n("1"), now: n("7"), mine: undefined },
    ]);
    assert.deepEqual(merge(shown, mine, now, true).item, now);
});
