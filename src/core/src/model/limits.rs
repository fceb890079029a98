//! All limits of the product, in one place; const assertions check that they fit together.
//!
//! DynamoDB's limits are marked so. Sources: Amazon DynamoDB Developer Guide, "Quotas in Amazon DynamoDB", and the API
//! reference of the operation. The others are ours, and their comments say what they protect. Sizes are in bytes unless
//! the name says otherwise. None of these is configurable: a limit becomes a setting only when an operator has proved the
//! need.

/// The largest clock offset between nodes at which logs are still trimmed, milliseconds. Ours: it protects the retention.
pub const CLOCK_OFFSET_MS_MAX: u64 = 10_000;

/// Largest item: names plus values, counted as by `Item::size`. DynamoDB's (400 KB).
pub const ITEM_BYTES_MAX: usize = 409_600;

/// Largest partition key value, in bytes of UTF-8 text or of raw binary. DynamoDB's.
pub const PARTITION_KEY_BYTES_MAX: usize = 2048;

/// Largest sort key value, counted like the partition key. DynamoDB's.
pub const SORT_KEY_BYTES_MAX: usize = 1024;

/// Shortest table or index name, in characters. DynamoDB's.
pub const TABLE_NAME_LEN_MIN: usize = 3;

/// Longest table or index name, in characters (all ASCII, so also bytes). DynamoDB's.
pub const TABLE_NAME_LEN_MAX: usize = 255;

/// Longest attribute name, in UTF-8 bytes. DynamoDB's.
pub const ATTRIBUTE_NAME_BYTES_MAX: usize = 65_535;

/// Longest name of a key attribute, also of a TTL attribute and in `NonKeyAttributes`, in UTF-8 bytes. DynamoDB's.
pub const KEY_NAME_BYTES_MAX: usize = 255;

/// Deepest nesting of an attribute's value. The value itself is level 1, its members are level 2, and so on. Scalars
/// and sets count as a level, so 31 maps around a string are allowed and 32 are not. DynamoDB's.
pub const NESTING_MAX: usize = 32;

/// Deepest nesting of a value that is only compared, not stored. Ours; DynamoDB reads about as many levels.
pub const COMPARED_NESTING_MAX: usize = 60;

/// Most significant decimal digits of a number. DynamoDB's.
pub const NUMBER_DIGITS_MAX: usize = 38;

/// Largest decimal exponent of a number's leading digit: 9.99..E+125. DynamoDB's.
pub const NUMBER_MAGNITUDE_MAX: i16 = 125;

/// Smallest decimal exponent of a number's leading digit: 1E-130. DynamoDB's.
pub const NUMBER_MAGNITUDE_MIN: i16 = -130;

/// Most put and delete requests in one BatchWriteItem. DynamoDB's.
pub const BATCH_WRITE_ITEMS_MAX: usize = 25;

/// Most keys in one BatchGetItem. DynamoDB's.
pub const BATCH_GET_ITEMS_MAX: usize = 100;

/// Most calls in one bundle of the gRPC API. Ours.
pub const BUNDLE_CALLS_MAX: usize = 64;

/// Most bytes of the request of a call in a bundle. Ours: a larger one would hold up the others, and gain little.
pub const BUNDLED_REQUEST_BYTES_MAX: usize = 16 * 1024;

/// Most bytes of the responses to one bundle. Ours; as many as BatchGetItem returns.
pub const BUNDLE_ANSWER_BYTES_MAX: usize = 16 * MIB;

/// Most actions in one transaction. DynamoDB's.
pub const TRANSACTION_ITEMS_MAX: usize = 100;

/// Largest items of one transaction together, counted as by `Item::size`. DynamoDB's (4 MB).
pub const TRANSACTION_BYTES_MAX: usize = 4 * MIB;

/// Largest request body, and largest answer of BatchGetItem. DynamoDB's.
pub const REQUEST_BYTES_MAX: usize = 16 * MIB;

/// Most bytes of the items and values of one request, as stored. Ours: only numbers with long runs of zeros take more
/// than in the request.
pub const REQUEST_ENCODED_BYTES_MAX: usize = 24 * MIB;

/// A page of Query, Scan or GetRecords ends once the items or records evaluated exceed this size. DynamoDB's.
pub const PAGE_BYTES_MAX: usize = MIB;

/// A page of items also ends once the items it returns exceed this size as encoded (see `ITEM_ENCODED_BYTES_MAX`: an
/// encoded number may be much longer than its size). Ours: an answer must fit an rpc.
pub const PAGE_ENCODED_BYTES_MAX: usize = 8 * MIB;

/// Most records in one GetRecords page. DynamoDB's.
pub const RECORDS_PER_PAGE_MAX: usize = 1000;

/// Lifetime of a shard iterator, in milliseconds: 15 minutes. DynamoDB's.
pub const ITERATOR_LIFE_MS: u64 = 15 * 60 * 1000;

/// How long a record stays readable after its write, in milliseconds: 24 hours. DynamoDB's.
pub const RETENTION_MS: u64 = 24 * 60 * 60 * 1000;
/// How far point-in-time recovery, and a stream in the archive, can reach back. Source: Amazon DynamoDB Developer Guide,
/// "Point-in-time backups for DynamoDB".
pub const ARCHIVE_RETENTION_MS: u64 = 35 * RETENTION_MS;

/// Records are deleted at most this long after their retention ended, in milliseconds: 4 hours. Ours.
pub const TRIM_DELAY_MS_MAX: u64 = 4 * 60 * 60 * 1000;

/// Most changes in one log entry. Ours: bounds the latency of a batch, and the range of a record's ordinal.
pub const ENTRY_CHANGES_MAX: usize = 512;

/// A log entry takes no more changes once it exceeds this, so it is at most this plus one change. Ours.
pub const ENTRY_BYTES_MAX: usize = MIB;

/// Largest changes of a transaction in one partition, with their old images. Ours: they are one entry.
pub const TRANSACTION_ENTRY_BYTES_MAX: usize = 10 * MIB;

/// Size of one log segment file. Ours.
pub const SEGMENT_BYTES: usize = 64 * MIB;

/// Largest message between nodes. Ours: bounds what a receiver must buffer.
pub const RPC_BYTES_MAX: usize = 16 * MIB;

/// Largest item as stored (see `codec`). Its own limit, because the stored form can be much larger than `Item::size`:
/// tags and lengths take at most 6 times the size of a small value (a set of one empty string in a list: 6 bytes for
/// 1), but a number takes up to 132 bytes for a size of 2. So an item within `ITEM_BYTES_MAX` is still rejected as too
/// large if it is near that limit and consists mostly of numbers with long runs of zeros. Ours: two images must fit an
/// rpc.
pub const ITEM_ENCODED_BYTES_MAX: usize = 16 * ITEM_BYTES_MAX;

/// Largest item key (see `key`): the partition hash, an escaped partition key (every byte may double) with its
/// terminator, and a sort key.
pub const ITEM_KEY_BYTES_MAX: usize = 8 + 2 * PARTITION_KEY_BYTES_MAX + 2 + SORT_KEY_BYTES_MAX;

/// Largest change in a log entry: its key, two images, and up to 64 bytes of kinds, lengths and positions.
pub const CHANGE_BYTES_MAX: usize = ITEM_KEY_BYTES_MAX + 2 * ITEM_ENCODED_BYTES_MAX + 64;

/// Largest payload of a log entry, without the log's own frame.
pub const ENTRY_ENCODED_BYTES_MAX: usize = ENTRY_BYTES_MAX + CHANGE_BYTES_MAX;

const MIB: usize = 1 << 20;

/// Space around a payload for the log's frame or the envelope of an rpc.
const ENVELOPE_BYTES: usize = 64 * 1024;

/// How long a partition remembers a call, so that a retry counts once, ms. Our own limit.
pub const CALL_RETENTION_MS: u64 = 180_000;

const _: () =
    assert!(ENTRY_ENCODED_BYTES_MAX + ENVELOPE_BYTES <= SEGMENT_BYTES, "the largest entry fits a segment");
const _: () =
    assert!(ENTRY_ENCODED_BYTES_MAX + ENVELOPE_BYTES <= RPC_BYTES_MAX, "the largest entry fits an rpc");
const _: () = assert!(2 * ENTRY_ENCODED_BYTES_MAX <= SEGMENT_BYTES, "a segment is not wasted on one entry");
const _: () = assert!(ITEM_BYTES_MAX <= PAGE_BYTES_MAX, "a page holds any item");
const _: () = assert!(ITEM_ENCODED_BYTES_MAX <= ENTRY_ENCODED_BYTES_MAX, "an entry holds any item");
const _: () = assert!(
    PAGE_ENCODED_BYTES_MAX + ITEM_ENCODED_BYTES_MAX + ENVELOPE_BYTES <= RPC_BYTES_MAX,
    "the largest page fits an rpc"
);
const _: () = assert!(REQUEST_BYTES_MAX <= RPC_BYTES_MAX, "a request can be forwarded as it came");
const _: () = assert!(BATCH_WRITE_ITEMS_MAX <= ENTRY_CHANGES_MAX, "a batch can be one entry");
const _: () = assert!(TRANSACTION_ITEMS_MAX <= ENTRY_CHANGES_MAX, "a transaction can be one entry");
const _: () = assert!(
    TRANSACTION_ENTRY_BYTES_MAX + 2 * TRANSACTION_ITEMS_MAX * ITEM_KEY_BYTES_MAX <= CHANGE_BYTES_MAX,
    "a transaction takes no more than the largest change, with the keys of its locks"
);
const _: () = assert!(SORT_KEY_BYTES_MAX <= PARTITION_KEY_BYTES_MAX, "the partition key is the longer one");
const _: () = assert!(KEY_NAME_BYTES_MAX <= ATTRIBUTE_NAME_BYTES_MAX, "a key's name is a name");
const _: () = assert!(ITERATOR_LIFE_MS < RETENTION_MS, "an iterator does not outlive what it points at");
const _: () = assert!(
    NUMBER_MAGNITUDE_MAX as i32 - NUMBER_MAGNITUDE_MIN as i32 == 255,
    "a number's magnitude fills exactly one byte of a key"
);
const _: () = assert!(10u128.checked_pow(NUMBER_DIGITS_MAX as u32).is_some(), "a coefficient fits a u128");
