// Finds the partition of a key. docs/grpc-clients.md describes the hash.

import { createXXHash3 } from "hash-wasm";

import type { AttributeValue, Item } from "../watertable/v1/items.js";
import type { Partition, TableDescription } from "../watertable/v1/tables.js";
import { digitsOf } from "./values.js";

type Hasher = Awaited<ReturnType<typeof createXXHash3>>;

const EXPONENT_MIN = -130;
let hasher: Promise<Hasher> | undefined;

function ordered(text: string): Uint8Array {
    const { digits, exponent } = digitsOf(text);
    const pairs = digits.match(/..?/g);
    if (!pairs) return Uint8Array.of(1);
    const bytes = pairs.map((pair, at) => 2 * Number(pair.padEnd(2, "0")) + Number(at + 1 < pairs.length));
    const flip = text.startsWith("-") ? 0xff : 0;
    return Uint8Array.of(flip ? 0 : 2, ...[exponent - EXPONENT_MIN, ...bytes].map((byte) => byte ^ flip));
}

function encoded(value: AttributeValue | undefined): Uint8Array {
    if (value?.n !== undefined) return ordered(value.n);
    const text = Buffer.from(value?.b ?? Buffer.from(value?.s ?? "")).toString("latin1");
    return Buffer.from(`${text.replaceAll("\0", "\0\xff")}\0\x01`, "latin1");
}

/** The leaders of a table's partitions. */
export class Routes {
    private constructor(
        private readonly key: string,
        private readonly partitions: Partition[],
        private readonly hasher: Hasher,
    ) {}

    static async of(table: TableDescription): Promise<Routes> {
        hasher ??= createXXHash3();
        return new Routes(table.keySchema?.partitionKey?.name ?? "", table.partitions, await hasher);
    }

    leaderOf(item: Item): string | undefined {
        if (this.partitions.length === 1) return this.partitions[0].leaderAddress;
        const hash = BigInt(`0x${this.hasher.init().update(encoded(item.attributes[this.key])).digest()}`);
        return this.partitions.find((it) => it.firstHash <= hash && hash <= it.lastHash)?.leaderAddress;
    }
}
