// Follows all shards of a stream: reads each page by page, and hands on what it reads.

import { call, describeStream, nodeMillis } from "./cluster.js";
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
/** Following begins so much before the present, so that it overlaps a search that begins with it. */
const OVERLAP_MILLIS = 1000;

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

async function followShard(arn, shard, sinceMillis, signal, { onRecords, onError, onGap }, idleMillis) {
    let place = sinceMillis === null ? HORIZON : { ShardIteratorType: "AT_TIMESTAMP", Timestamp: sinceMillis / 1000 };
    let iterator = null;
    while (!signal.aborted) {
        await seen(signal);
        try {
            if (!iterator) {
                place = onGap ? LATEST : place;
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
            } else if (error.name === "ValidationException" && place.Timestamp) {
                place = LATEST; // this clock is ahead of the node's
            } else if (error.name !== "ExpiredIteratorException") {
                onError(error);
                await pause(RETRY_MILLIS, signal);
            }
            iterator = null;
        }
    }
}

/**
 * Follows a stream from now until the signal. `onStream` hears of its description,
 * `onRecords` of records with their shard, some of them twice, `onError` of what went wrong. Shards that come later are read
 * from their beginnings.
 *
 * A listener with `onGap` wants only the present: it begins after the newest record, skips what it cannot keep up with, and
 * is told so each time.
 */
export async function followStream(arn, signal, listener) {
    const followed = new Set();
    while (!signal.aborted) {
        await seen(signal);
        try {
            const stream = await describeStream(arn, signal);
            const nowMillis = nodeMillis();
            listener.onStream(stream);
            const isFirst = followed.size === 0;
            for (const shard of stream.Shards.filter(({ ShardId }) => !followed.has(ShardId))) {
                followed.add(shard.ShardId);
                followShard(arn, { ...shard, viewType: stream.StreamViewType }, isFirst ? nowMillis - OVERLAP_MILLIS : null, signal, listener,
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
