// Items as objects. No number loses a digit.

import type { AttributeValue, Item as Message } from "../watertable/v1/items.js";

/** A number with a fraction that a `number` cannot hold. */
export class Decimal {
    readonly text: string;

    constructor(text: string) {
        this.text = text;
    }

    toString(): string {
        return this.text;
    }

    toJSON(): string {
        return this.text;
    }
}

/** A number is read as `number` if that has all its digits, and otherwise as `bigint` or `Decimal`. */
export type Value =
    | string
    | number
    | bigint
    | Decimal
    | boolean
    | null
    | Uint8Array
    | Value[]
    | Item
    | Set<string>
    | Set<number | bigint | Decimal>
    | Set<Uint8Array>;

/** An item or a key. Members that are undefined are left out. */
export interface Item {
    [name: string]: Value | undefined;
}

/** A number's digits without zeros at either end, and the exponent of the first. */
export function digitsOf(text: string): { digits: string; exponent: number } {
    const [, integer = "", fraction = "", power = "0"] = /^[-+]?(\d*)\.?(\d*)(?:e(.+))?$/i.exec(text) ?? [];
    const significant = (integer + fraction).replace(/^0+/, "");
    const exponent = significant ? significant.length - fraction.length - 1 + Number(power) : 0;
    return { digits: significant.replace(/0+$/, ""), exponent };
}

function decodeNumber(text: string): number | bigint | Decimal {
    const number = Number(text);
    if (text.length < 16 && Math.abs(number) <= Number.MAX_SAFE_INTEGER) return number;
    const { digits, exponent } = digitsOf(text);
    if (digits.length > exponent + 1) return digitsOf(String(number)).digits === digits ? number : new Decimal(text);
    return Number.isSafeInteger(number) ? number : BigInt((number < 0 ? "-" : "") + digits.padEnd(exponent + 1, "0"));
}

export function encodeValue(value: Value): AttributeValue {
    if (typeof value === "string") {
        if (/\p{Surrogate}/u.test(value)) throw new TypeError("a string has half of a surrogate pair");
        return { s: value };
    }
    if (typeof value === "number" && Math.abs(value) > Number.MAX_SAFE_INTEGER) {
        throw new RangeError(`${value} may have lost digits: give a bigint or a Decimal`);
    }
    if (typeof value === "number" || typeof value === "bigint" || value instanceof Decimal) return { n: String(value) };
    if (typeof value === "boolean") return { bool: value };
    if (value === null) return { null: true };
    if (value instanceof Uint8Array) return { b: value };
    if (Array.isArray(value)) return { l: { elements: value.map(encodeValue) } };
    if (value instanceof Set) {
        const members = [...value].map(encodeValue);
        const [s, n, b] = [
            members.flatMap((it) => it.s ?? []),
            members.flatMap((it) => it.n ?? []),
            members.flatMap((it) => it.b ?? []),
        ];
        if (s.length === members.length) return { ss: { members: s } };
        if (n.length === members.length) return { ns: { members: n } };
        if (b.length === members.length) return { bs: { members: b } };
        throw new TypeError("a set has only strings, only numbers or only bytes");
    }
    // A Date or a Map would become an empty map.
    if (Object.prototype.toString.call(value) !== "[object Object]")
        throw new TypeError(`${String(value)} is no attribute value`);
    return { m: { entries: encode(value).attributes } };
}

export function encode(item: Item): Message {
    const attributes: Message["attributes"] = {};
    for (const [name, value] of Object.entries(item)) {
        if (name === "__proto__") throw new TypeError("an attribute cannot be named __proto__ in this client");
        if (value !== undefined) attributes[name] = encodeValue(value);
    }
    return { attributes };
}

function decodeValue(value: AttributeValue): Value {
    if (value.n !== undefined) return decodeNumber(value.n);
    if (value.m) return decode({ attributes: value.m.entries });
    if (value.l) return value.l.elements.map(decodeValue);
    if (value.ss) return new Set(value.ss.members);
    if (value.ns) return new Set(value.ns.members.map(decodeNumber));
    if (value.bs) return new Set(value.bs.members);
    return value.s ?? value.b ?? value.bool ?? null;
}

export function decode({ attributes }: Message): Item {
    const item: Item = {};
    for (const [name, value] of Object.entries(attributes)) item[name] = decodeValue(value);
    return item;
}
