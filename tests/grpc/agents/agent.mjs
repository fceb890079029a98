// The agent of TypeScript's client; see conftest.py.

import { readFileSync, writeFileSync } from "node:fs";
import { createInterface } from "node:readline";
import { setTimeout as sleep } from "node:timers/promises";
import { Client, Decimal, Transaction, WatertableError } from "watertable/client";

const mapValues = (object, convert) =>
    object && Object.fromEntries(Object.entries(object).map(([name, value]) => [name, convert(value)]));
const natives = (item) => mapValues(item, native);
const shown = (item) => mapValues(item, typed) ?? null;

function native(value) {
    const [[kind, content]] = Object.entries(value);
    if (kind === "N")
        return /^-?\d+$/.test(content)
            ? BigInt(content)
            : String(Number(content)) === content
              ? Number(content)
              : new Decimal(content);
    if (kind === "B") return Buffer.from(content, "base64");
    if (kind === "M") return natives(content);
    if (kind === "L") return content.map(native);
    if (kind.length === 2) return new Set(content.map((member) => native({ [kind[0]]: member })));
    return kind === "NULL" ? null : content;
}

function typed(value) {
    if (value === null) return { NULL: true };
    if (typeof value === "string") return { S: value };
    if (typeof value === "boolean") return { BOOL: value };
    if (typeof value === "number")
        return { N: value.toLocaleString("en", { useGrouping: false, maximumSignificantDigits: 21 }) };
    if (typeof value === "bigint" || value instanceof Decimal) return { N: String(value) };
    if (value instanceof Uint8Array) return { B: Buffer.from(value).toString("base64") };
    if (Array.isArray(value)) return { L: value.map(typed) };
    if (!(value instanceof Set)) return { M: shown(value) };
    const [[kind, member]] = Object.entries(typed(...value));
    return { [`${kind}S`]: [member] };
}

async function all(items) {
    const found = [];
    for await (const item of items) found.push(shown(item));
    return found;
}

async function read(table, { call, name, start, position, filter, count, acknowledge, positions }) {
    const options = { start: typeof start === "number" ? new Date(start) : start, position };
    const own = { filters: filter && [filter], credit: Math.max(1, Math.min(count, 100)), positions };
    const reader = await (call === "changes" ? table.changes(options) : table.consume(name, { ...options, ...own }));
    const items = [];
    let last;
    for await (const event of count > 0 ? reader : []) {
        items.push(...(event.changes ? [...event.copied, ...event.changes.map((it) => it.new)] : [event.new]));
        last = event.position;
        if (acknowledge) event.acknowledge();
        if (items.length >= count) break;
    }
    await reader.close();
    return { items: items.map(shown), position: reader.position ?? last };
}

async function resolved(table) {
    const [followed, consumed] = [[], []];
    for await (const event of (await table.changes({ resolvedMillis: 50 })).events()) {
        followed.push(event.committed ?? event);
        if (event instanceof Date) break;
    }
    for await (const batch of await table.consume("times", { resolvedMillis: 50 })) {
        consumed.push(...(batch.resolved ? [batch.resolved] : batch.changes.map((it) => it.committed)));
        batch.acknowledge();
        if (batch.resolved) break;
    }
    return [followed.map(Number), consumed.map(Number)];
}

/** See test_writers.py. */
async function writers(table, count) {
    const followed = [];
    for await (const change of await table.changes()) {
        if (followed.push(change) === count) break;
    }
    const consumed = [];
    await table.process("writers", (batch) => void consumed.push(...batch.changes), { untilIdle: true });
    return [followed, consumed].map((read) => read.map(({ writer }) => writer && [writer.name, writer.traceparent]));
}

const numbersIn = (batch) => batch.changes.map((change) => change.new.n);

/** See test_process.py. */
async function processAll(table, call) {
    const calls = [];
    const stop = new AbortController();
    const poison = new Error("poison");
    async function handler(batch) {
        const numbers = numbersIn(batch);
        const noted = { shard: batch.shardId, attempt: batch.attempt, numbers, gap: batch.hasGap, begun: Date.now() };
        noted.recovered = batch.wasRecovered;
        await sleep(calls.push(noted) === 1 ? call.first_millis : call.millis);
        noted.ended = Date.now();
        if (numbers.includes(call.stop_at)) stop.abort();
        if (numbers.includes(call.poison) && batch.attempt <= call.failures) throw poison;
        if (!call.transactions) return undefined;
        const transaction = new Transaction({ traceparent: call.traceparent });
        return transaction.update(call.totals, { id: "total" }, "ADD n :n", { values: { ":n": numbers.length } });
    }
    const { workers, credit, transactions, until_idle: untilIdle, skip_gaps: skipGaps } = call;
    const options = { workers, credit, transactions, untilIdle, skipGaps, signal: stop.signal };
    try {
        await table.process(call.name, handler, { ...options, onError: () => call.on_error });
        return { calls, failed: false };
    } catch (error) {
        if (error !== poison) throw error;
        return { calls, failed: true };
    }
}

/** See test_own_loop.py. */
async function ownLoop(table, call) {
    const consumer = await table.consume(call.name, { credit: call.credit });
    const batches = [];
    let timeouts = 0;
    let unacknowledged = 0;
    while (batches.flat().length < call.count) {
        const next = await consumer.next({ timeoutMillis: 20 }).catch((error) => {
            if (error.name !== "TimeoutError") throw error;
        });
        if (!next) {
            timeouts++;
            if (call.timeout_file) writeFileSync(call.timeout_file, "");
            await sleep(call.absence_millis);
            continue;
        }
        if (next.done) break;
        batches.push(numbersIn(next.value));
        await sleep(call.millis);
        unacknowledged += next.value.changes.length;
        if (unacknowledged >= call.acknowledge_every) {
            next.value.acknowledge();
            unacknowledged = 0;
        }
    }
    await consumer.close();
    return { batches, timeouts };
}

async function page(table, { expression, values, page_size: limit, cursor }) {
    const found = await (expression
        ? table.queryPage(expression, { values: natives(values), limit, cursor })
        : table.scanPage({ limit, cursor }));
    return { items: found.items.map(shown), cursor: found.cursor ?? "" };
}

/** See test_vectors.py. Null stands for the default. */
const vectorIndex = (definition) => mapValues(definition, (value) => value ?? undefined);

async function vectorIndexes(table) {
    const info = await table.describe();
    return info.vectorIndexes.map(({ index, status }) => ({ ...mapValues(index, (value) => value ?? null), status }));
}

async function search(table, { index, vector, top_k: topK, condition, values, names, projection }) {
    // Both kinds of array get their share of the tests.
    const query = topK === undefined ? Float32Array.from(vector) : vector;
    const options = { topK, condition, values: natives(values), names, projection };
    const results = await table.searchVectors(index, query, options);
    return results.map(({ item, score }) => ({ item: shown(item), score }));
}

const [accessKey, ca, addresses, seconds] = process.argv.slice(2);
const client = new Client(addresses, { accessKey, ca: ca && readFileSync(ca), timeoutMillis: seconds * 1000 });

async function answer(call) {
    const { table: name, key, expression, page_size: pageSize, record_writers: recordWriters, traceparent } = call;
    const table = client.table(name);
    const options = { condition: call.condition, values: natives(call.values), traceparent };
    const calls = {
        create: async () => {
            const stream = call.stream && "NEW_IMAGE";
            const vectorIndexes = call.vector_indexes?.map(vectorIndex);
            await client.createTable(name, { ...call, recordWriters, stream, vectorIndexes });
        },
        page: () => page(table, call),
        process: () => processAll(table, call),
        own_loop: () => ownLoop(table, call),
        resolved: () => resolved(table),
        list: () => client.listTables(),
        describe: () => table.describe().then(({ partitions, stream }) => ({ partitions, stream: Boolean(stream) })),
        drop: () => client.deleteTable(name),
        stream_off: () => table.setStream(null),
        set_record_writers: () => table.setRecordWriters(recordWriters),
        records_writers: () => table.describe().then((info) => info.recordWriters),
        writers: () => writers(table, call.count),
        create_vector_index: () => table.createVectorIndex(vectorIndex(call.vector_index)),
        wait_index: () => table.waitIndex(call.index, { timeoutMillis: call.millis }),
        delete_index: () => table.deleteIndex(call.index),
        vector_indexes: () => vectorIndexes(table),
        put_vector: () => table.put({ id: call.name, taste: Float32Array.from(call.vector) }),
        search: () => search(table, call),
        put: () => table.put(natives(call.item), options),
        get: () => table.get(natives(key)).then(shown),
        update: () => table.update(natives(key), expression, options).then(shown),
        delete: () => table.delete(natives(key), options).then(shown),
        query: () => all(table.query(expression, { values: options.values, descending: true, pageSize })),
        scan: () => all(table.scan({ pageSize })),
        batch_write: () =>
            table.batchWrite({ put: call.put.map(natives), delete: call.delete.map(natives) }, { traceparent }),
        batch_get: () => table.batchGet(call.keys.map(natives)).then(all),
        commit: () =>
            client.commit(
                call.put.reduce((it, item) => it.put(name, natives(item), options), new Transaction({ traceparent })),
            ),
        transact_get: () => client.transactGet(call.keys.map((it) => [name, natives(it)])).then(all),
    };
    return calls[call.call]?.() ?? read(table, call);
}

for await (const line of createInterface({ input: process.stdin })) {
    try {
        console.log(JSON.stringify({ ok: await answer(JSON.parse(line)) }));
    } catch (error) {
        if (!(error instanceof WatertableError)) throw error;
        console.log(JSON.stringify({ error: error.name, message: error.message }));
    }
}
