//! The layout of the store: its keys and values. An *item key* is here what `partition` calls a stored key.
//!
//! | first byte | rest of the key      | value                                                        |
//! |------------|----------------------|--------------------------------------------------------------|
//! | `h`        | nothing              | the ranges of the holes, as for `x`. Since format 17         |
//! | `h`        | `~`                  | a separator, see below                                       |
//! | `i`        | item key             | stored item                                                  |
//! | `j`        | nothing              | a separator                                                  |
//! | `s`        | group id, u64 BE     | the group's state                                            |
//! | `x`        | group id, u64 BE     | ranges being emptied, see below                              |
//! | `z`        | nothing              | bytes of removed items that may still take space, u64 BE     |
//!
//! The first byte is on disk, so a value, once used, keeps its meaning for ever. An `x` exists from the beginning of an
//! import or a removal to its end. If a store has one when it is opened, its ranges are emptied. Each of them is the
//! length of `from` (u32 BE), `from`, and one of: `0`: no upper end; `1` and `to`, which ends the value; `2`, the length
//! of `to` (u32 BE) and `to`.
//!
//! A store does not open without its holes, states and marks. So a damaged block of items must not cost those, too. A *separator* is
//! an entry as large as a block, which makes the engine begin a new block after it. Nothing reads a separator.

use std::ops::Bound;

use bytes::{BufMut, Bytes, BytesMut};
use watertable_core::model::id::GroupId;

use super::hidden::KeyRange;

const ITEM: u8 = b'i';
const STATE: u8 = b's';
const EMPTYING: u8 = b'x';
/// The stored key of the count of garbage. Versions that do not know it never look there.
pub(super) const GARBAGE: &[u8] = b"z";
/// The stored key of the holes.
pub(super) const HOLES: &[u8] = b"h";
/// The states, the marks and the count of garbage have this stored key or a higher one.
pub(super) const FIRST_AFTER_ITEMS: &[u8] = &[STATE];

const SEPARATOR_BEFORE_ITEMS: &[u8] = b"h~";
const SEPARATOR_AFTER_ITEMS: &[u8] = b"j";
/// With its key, this fills a block of 4 KiB. A larger value would go to a blob file of fjall.
static SEPARATOR_VALUE: [u8; 4095] = [0; 4095];
/// No item key is as high as this, because each begins with the numbers of a space and a table. The separator's key would be a
/// simpler bound. But fjall would then also read the block after the separator, and damage to the states would look like damage
/// to the last items.
static ABOVE_ITEM_KEYS: [u8; 256] = [0xff; 256];

const NO_END: u8 = 0;
/// Written by versions with one range for each group.
const LAST_END: u8 = 1;
const END: u8 = 2;

/// The entry that keeps the holes out of the first block of items.
pub(super) fn separator_before_items() -> (Bytes, Option<Bytes>) {
    (Bytes::from_static(SEPARATOR_BEFORE_ITEMS), Some(Bytes::from_static(&SEPARATOR_VALUE)))
}

/// The entry that keeps states and marks out of the last block of items.
pub(super) fn separator_after_items() -> (Bytes, Option<Bytes>) {
    (Bytes::from_static(SEPARATOR_AFTER_ITEMS), Some(Bytes::from_static(&SEPARATOR_VALUE)))
}

/// The stored key of an item.
pub(super) fn item(key: &[u8]) -> Bytes {
    let mut stored = BytesMut::with_capacity(1 + key.len());
    stored.put_u8(ITEM);
    stored.put_slice(key);
    stored.freeze()
}

/// The item key in a stored key; `None` if it is the key of something else.
pub(super) fn parse_item(stored: &[u8]) -> Option<&[u8]> {
    match stored.split_first() {
        Some((&ITEM, key)) => Some(key),
        Some(_) | None => None,
    }
}

/// The stored bounds of a range of item keys. They never reach beyond the items.
pub(super) fn item_bounds(from: Bound<&[u8]>, to: Bound<&[u8]>) -> (Bound<Bytes>, Bound<Bytes>) {
    let from = match from {
        Bound::Included(key) => Bound::Included(item(key)),
        Bound::Excluded(key) => Bound::Excluded(item(key)),
        Bound::Unbounded => Bound::Included(Bytes::from_static(&[ITEM])),
    };
    let to = match to {
        Bound::Included(key) => Bound::Included(item(key)),
        Bound::Excluded(key) => Bound::Excluded(item(key)),
        Bound::Unbounded => Bound::Excluded(item(&ABOVE_ITEM_KEYS)),
    };
    (from, to)
}

/// The range of stored keys that a range of item keys has. It never reaches beyond the items.
pub(super) fn item_range(range: &KeyRange) -> KeyRange {
    let end = range.to.as_deref().unwrap_or(&ABOVE_ITEM_KEYS);
    KeyRange { from: item(&range.from), to: Some(item(end)) }
}

/// The stored key of a group's state.
pub(super) fn state(group: GroupId) -> Bytes {
    of_group(STATE, group)
}

/// The stored key of a group's mark (`x`), which says that its range is being emptied.
pub(super) fn emptying(group: GroupId) -> Bytes {
    of_group(EMPTYING, group)
}

fn of_group(kind: u8, group: GroupId) -> Bytes {
    let mut stored = BytesMut::with_capacity(9);
    stored.put_u8(kind);
    stored.put_u64(group.0);
    stored.freeze()
}

/// The group in the stored key of a state or a mark; `None` if it is the key of something else.
pub(super) fn parse_group(stored: &[u8]) -> Option<GroupId> {
    match stored.split_first() {
        Some((&(STATE | EMPTYING), group)) => Some(GroupId(u64::from_be_bytes(group.try_into().ok()?))),
        Some(_) | None => None,
    }
}

/// The bounds of all states.
pub(super) fn all_states() -> (Bound<Bytes>, Bound<Bytes>) {
    all_of(STATE)
}

/// The bounds of all marks.
pub(super) fn all_emptying() -> (Bound<Bytes>, Bound<Bytes>) {
    all_of(EMPTYING)
}

fn all_of(kind: u8) -> (Bound<Bytes>, Bound<Bytes>) {
    (Bound::Included(Bytes::copy_from_slice(&[kind])), Bound::Excluded(Bytes::copy_from_slice(&[kind + 1])))
}

/// The value of a mark: the ranges of item keys being emptied.
pub(super) fn encode_ranges(ranges: &[KeyRange]) -> Bytes {
    let mut value = BytesMut::new();
    let put = |value: &mut BytesMut, key: &[u8]| {
        value.put_u32(u32::try_from(key.len()).expect("an item key is far shorter than 4 GiB"));
        value.put_slice(key);
    };
    for range in ranges {
        put(&mut value, &range.from);
        match &range.to {
            None => value.put_u8(NO_END),
            Some(to) => {
                value.put_u8(END);
                put(&mut value, to);
            }
        }
    }
    value.freeze()
}

/// The ranges in the value of a mark.
pub(super) fn decode_ranges(mut value: &[u8]) -> Option<Vec<KeyRange>> {
    fn take<'a>(value: &mut &'a [u8]) -> Option<&'a [u8]> {
        let (length, rest) = value.split_first_chunk::<4>()?;
        let (key, rest) = rest.split_at_checked(usize::try_from(u32::from_be_bytes(*length)).ok()?)?;
        *value = rest;
        Some(key)
    }
    let mut ranges = Vec::new();
    while !value.is_empty() {
        let from = take(&mut value)?;
        let (kind, rest) = value.split_first()?;
        value = rest;
        let to = match *kind {
            NO_END => None,
            LAST_END => Some(std::mem::take(&mut value)),
            END => Some(take(&mut value)?),
            _ => return None,
        };
        ranges.push(KeyRange { from: Bytes::copy_from_slice(from), to: to.map(Bytes::copy_from_slice) });
    }
    Some(ranges)
}

#[cfg(test)]
mod tests {
    use std::ops::RangeBounds;

    use proptest::prelude::*;

    use super::*;

    fn key() -> impl Strategy<Value = Vec<u8>> {
        proptest::collection::vec(any::<u8>(), 0..12)
    }

    proptest! {
        #[test]
        fn items_round_trip_and_keep_their_order(a in key(), b in key()) {
            let stored = item(&a);
            prop_assert_eq!(parse_item(&stored), Some(&a[..]));
            prop_assert_eq!(a.cmp(&b), item(&a).cmp(&item(&b)));
        }

        #[test]
        fn groups_round_trip_and_keep_their_order(a: u64, b: u64) {
            prop_assert_eq!(parse_group(&state(GroupId(a))), Some(GroupId(a)));
            prop_assert_eq!(parse_group(&emptying(GroupId(a))), Some(GroupId(a)));
            prop_assert_eq!(a.cmp(&b), state(GroupId(a)).cmp(&state(GroupId(b))));
        }

        #[test]
        fn ranges_round_trip(ranges in proptest::collection::vec((key(), proptest::option::of(key())), 0..4)) {
            let range = |(from, to): (Vec<u8>, Option<Vec<u8>>)| KeyRange { from: from.into(), to: to.map(Bytes::from) };
            let ranges: Vec<KeyRange> = ranges.into_iter().map(range).collect();
            prop_assert_eq!(decode_ranges(&encode_ranges(&ranges)), Some(ranges));
        }

        #[test]
        fn decoding_never_panics(value in key()) {
            decode_ranges(&value);
        }

        #[test]
        fn kinds_do_not_mix(a in key(), group: u64) {
            let items = item_bounds(Bound::Unbounded, Bound::Unbounded);
            prop_assert!(items.contains(&item(&a)));
            prop_assert!(!items.contains(&state(GroupId(group))) && !items.contains(&emptying(GroupId(group))));
            prop_assert!(all_states().contains(&state(GroupId(group))));
            prop_assert!(!all_states().contains(&item(&a)) && !all_states().contains(&emptying(GroupId(group))));
            prop_assert!(all_emptying().contains(&emptying(GroupId(group))));
            prop_assert!(HOLES < SEPARATOR_BEFORE_ITEMS && SEPARATOR_BEFORE_ITEMS < &item(&a)[..]);
            prop_assert!(!items.contains(&separator_after_items().0) && SEPARATOR_AFTER_ITEMS < &state(GroupId(group))[..]);
            prop_assert!(parse_item(&state(GroupId(group))).is_none());
            prop_assert_eq!(parse_group(&item(&a)), None);
        }
    }

    #[test]
    fn marks_of_older_versions_have_one_range() {
        let range = |from: &'static [u8], to| KeyRange { from: Bytes::from_static(from), to };
        assert_eq!(
            decode_ranges(b"\0\0\0\x01a\x01m"),
            Some(vec![range(b"a", Some(Bytes::from_static(b"m")))])
        );
        assert_eq!(decode_ranges(b"\0\0\0\0\0"), Some(vec![range(b"", None)]));
    }
}
