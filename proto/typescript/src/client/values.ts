// Items as objects. No number loses a digit.

import type { AttributeValue, Item as Message } from "../watertable/v1/items.js";

/** A number with a fraction that a `number` cannot hold. `+` throws on it, because it would join strings. */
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

    /** The nearest `number`, which has fewer digits. */
    toNumber(): number {
        return Number(this.text);
    }

    [Symbol.toPrimitive](hint: string): string | number {
        if (hint === "string") return this.text;
        if (hint === "number") return this.toNumber();
        throw new TypeError(`${this.text} is a Decimal, because a number cannot hold it: use toNumber() or toString()`);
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

/** What is written as an item: also an interface or a class, which `Item` does not accept. Values are checked at run time. */
export type Attributes = object;

/** What a table of `T` accepts as an item. */
export type Input<T> = string extends keyof T ? Attributes : T;

/** The key attributes of a `T`. */
export type Key<T> = string extends keyof T ? Item : Partial<T>;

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

export function encodeValue(value: Value | Float32Array | Float64Array): AttributeValue {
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
    if (value instanceof Float32Array || value instanceof Float64Array) return encodeValue(Array.from(value));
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

export function encode(item: unknown): Message {
    if (Object.prototype.toString.call(item) !== "[object Object]")
        throw new TypeError(
            `an item or a key is an object with its attributes, not ${Array.isArray(item) ? "an array" : String(item)}`,
        );
    const attributes: Message["attributes"] = {};
    for (const [name, value] of Object.entries(item as Item)) {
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
