// Follows all shards of a stream: reads each page by page, and hands on what it reads, the newest records first.

import { call, describeStream, state } from "./cluster.js";
import { itemFrom } from "./value.js";

const HORIZON = { ShardIteratorType: "TRIM_HORIZON" };
const LATEST = { ShardIteratorType: "LATEST" };
const IDLE_MILLIS = 250;
const IDLE_MILLIS_PER_SHARD = 25;
const SHARDS_MILLIS = 3000;
const RETRY_MILLIS = 2000;
const PAGE = 500;
/** A page ends at 1 MiB, too: with fewer bytes it is all there is, unless its last record was a large one. */
const PAGE_BYTES = 200_000;
/** How far back enough records are looked for, one after the other. */
const SPANS_MILLIS = [2000, 20_000, 200_000, 2_000_000, 20_000_000];

const pause = (millis, signal) => new Promise((done) => {
    const timer = setTimeout(done, millis);
    signal.addEventListener("abort", () => { clearTimeout(timer); done(); }, { once: true });
});

/** Nothing is asked for while nobody looks. */
async function seen(signal) {
    while (document.hidden && !signal.aborted) {
        await pause(IDLE_MILLIS, signal);
    }
}

const isFull = (records) => records.length === PAGE || records.reduce((sum, { sizeBytes }) => sum + sizeBytes, 0) >= PAGE_BYTES;

const iteratorAt = async (arn, { ShardId }, place, signal) =>
    (await call("GetShardIterator", { StreamArn: arn, ShardId, ...place }, signal)).ShardIterator;

/** A record of gRPC's messages, with items in DynamoDB's JSON. */
export const recordFrom = (record) => ({
    ...record,
    eventName: record.eventName.replace("EVENT_NAME_", ""),
    keys: itemFrom(record.keys),
    newImage: record.newImage && itemFrom(record.newImage),
    oldImage: record.oldImage && itemFrom(record.oldImage),
});

/** The records at an iterator, and the next iterator. */
async function recordsAt(shardIterator, signal) {
    const page = await call("Streams.GetRecords", { shardIterator, limit: PAGE }, signal);
    return { records: page.records.map(recordFrom), next: page.nextShardIterator };
}

/**
 * Where to begin with a shard: as late as a page of records is behind it, but at most so long ago. What is found on the way is
 * handed on at once, so that the newest records are seen however many there are before them; it is read again later.
 */
async function beginning(arn, shard, spanMillis, signal, onRecords) {
    const now = state.cluster?.nowMs ?? (await call("Cluster.GetClusterStatus", {}, signal)).nowMs;
    const at = (millis) => ({ ShardIteratorType: "AT_TIMESTAMP", Timestamp: (now - millis) / 1000 });
    for (const millis of SPANS_MILLIS.filter((span) => span < spanMillis)) {
        const iterator = await iteratorAt(arn, shard, at(millis), signal);
        const { records } = await recordsAt(iterator, signal);
        if (isFull(records)) {
            return at(millis);
        }
        if (records.length > 0) {
            onRecords(records, shard);
        }
    }
    return spanMillis === Infinity ? HORIZON : at(spanMillis);
}

async function followShard(arn, shard, spanMillis, signal, { onRecords, onError, onGap }, idleMillis) {
    let place = spanMillis === null ? HORIZON : null;
    let iterator = null;
    while (!signal.aborted) {
        await seen(signal);
        try {
            if (!iterator) {
                place = onGap ? LATEST : place ?? await beginning(arn, shard, spanMillis, signal, onRecords);
                iterator = await iteratorAt(arn, shard, place, signal);
                onGap?.();
            }
            const { records, next } = await recordsAt(iterator, signal);
            iterator = next;
            if (records.length > 0) {
                const { sequenceNumber } = records.at(-1);
                place = { ShardIteratorType: "AFTER_SEQUENCE_NUMBER", SequenceNumber: sequenceNumber };
                onRecords(records, shard);
            }
            if (!iterator) {
                return;
            }
            if (onGap && isFull(records)) {
                iterator = null;
            }
            if (records.length === 0 || onGap) {
                await pause(idleMillis, signal);
            }
        } catch (error) {
            if (signal.aborted) {
                return;
            }
            if (error.name === "TrimmedDataAccessException") {
                place = HORIZON;
            } else if (error.name !== "ExpiredIteratorException") {
                onError(error);
                await pause(RETRY_MILLIS, signal);
            }
            iterator = null;
        }
    }
}

/**
 * Follows a stream until the signal, with the newest records of at most so long ago. `onStream` hears of its description,
 * `onRecords` of records with their shard, some of them twice, `onError` of what went wrong. Shards that come later are read
 * from their beginnings.
 *
 * A listener with `onGap` wants only the present: it begins after the newest record, skips what it cannot keep up with, and
 * is told so each time.
 */
export async function followStream(arn, spanMillis, signal, listener) {
    const followed = new Set();
    while (!signal.aborted) {
        await seen(signal);
        try {
            const stream = await describeStream(arn, signal);
            listener.onStream(stream);
            const isFirst = followed.size === 0;
            for (const shard of stream.Shards.filter(({ ShardId }) => !followed.has(ShardId))) {
                followed.add(shard.ShardId);
                followShard(arn, { ...shard, viewType: stream.StreamViewType }, isFirst ? spanMillis : null, signal, listener,
                    Math.max(IDLE_MILLIS, stream.Shards.length * IDLE_MILLIS_PER_SHARD));
            }
        } catch (error) {
            if (!signal.aborted) {
                listener.onError(error);
            }
        }
        await pause(SHARDS_MILLIS, signal);
    }
}
