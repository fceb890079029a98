// What two people change of one item at once: what a change consists of, the condition that nobody else has changed the same,
// and what becomes of both changes if somebody has.

import { isEqual, typed } from "./value.js";

export const memberOf = (map, name) => (Object.hasOwn(map, name) ? map[name] : undefined);
const namesOf = (...maps) => [...new Set(maps.flatMap(Object.keys))];
const isMap = (value) => value !== undefined && typed(value)[0] === "M";

/**
 * The condition that attributes are as they were shown. It is no expression: those hold 4 KB, and an item may have a
 * thousand attributes.
 */
export const expectShown = (shown, names) => Object.fromEntries(names.map((name) =>
    [name, Object.hasOwn(shown, name) ? { Value: shown[name] } : { Exists: false }]));

/** What UpdateItem is asked for to make an item of what was shown; null if they are equal. Both have the same key. */
export function changeOf(shown, fresh, keys) {
    const names = namesOf(shown, fresh).filter((name) => !isEqual(memberOf(shown, name), memberOf(fresh, name)));
    const updates = names.map((name) =>
        [name, Object.hasOwn(fresh, name) ? { Action: "PUT", Value: fresh[name] } : { Action: "DELETE" }]);
    return names.length === 0 ? null : {
        AttributeUpdates: Object.fromEntries(updates),
        Expected: expectShown(shown, [...keys.map(({ name }) => name), ...names]),
    };
}

/**
 * Makes the change from `shown` to `mine` on what the item is now. Maps are merged member by member. What both have changed,
 * each otherwise, is a clash, `{path, shown, now, mine}`: there mine is taken, or theirs.
 */
export function merge(shown, mine, now, isTheirs = false) {
    const clashes = [];
    const merged = (path, was, ours, theirs) => {
        if (isEqual(ours, was) || isEqual(ours, theirs)) {
            return theirs;
        }
        if (isEqual(theirs, was)) {
            return ours;
        }
        if (isMap(ours) && isMap(theirs)) {
            return { M: members(`${path}.`, isMap(was) ? was.M : {}, ours.M, theirs.M) };
        }
        clashes.push({ path, shown: was, now: theirs, mine: ours });
        return isTheirs ? theirs : ours;
    };
    const members = (before, ...maps) => Object.fromEntries(namesOf(...maps.slice(1))
        .map((name) => [name, merged(before + name, ...maps.map((map) => memberOf(map, name)))])
        .filter(([, value]) => value !== undefined));
    return { item: members("", shown, mine, now), clashes };
}
