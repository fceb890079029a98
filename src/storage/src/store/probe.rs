//! Finds where the items can be read again after a damaged block.
//!
//! The engines do not tell which keys a damaged block had. So keys are taken as large numbers, and reads are tried at growing
//! distances. The last failed and the first successful try are then brought closer by bisection.

use std::ops::{Bound, ControlFlow};

use bytes::Bytes;

use super::Store;
use crate::{
    Error,
    batch::Bounds,
    disk::{Layer, VisitKey},
    error::catch_damage,
    keys,
};

/// How many bytes of a key are taken as its number: at least, and at most.
const WIDTH_MIN: usize = 48;
const WIDTH_MAX: usize = 128;
/// Within this many first bytes of a key, the distances only double. These bytes hold the table and the first byte of the hash. A
/// longer step could lead from one table's damaged block to another table's, past all readable items in between.
const FINE_BYTES: usize = 9;
/// The steps of the bisection. The caller finds the exact end by reading backward.
const BISECTIONS: usize = 24;

/// A store's engine, read as if it were one layer. Each read takes a new view, because a view of redb is useless after a failed read.
pub(super) struct WholeEngine<'a>(pub &'a Store);

impl Layer for WholeEngine<'_> {
    fn keys(&self, bounds: Bounds, reverse: bool, visit: &mut VisitKey<'_>) -> Result<(), Error> {
        self.0.disk.view().range(bounds, reverse, &mut |key, _| visit(key))
    }
}

/// The first item key from `from` on at which a layer can be read. `None`: reads fail up to the end of all keys.
pub(super) fn end_of_damage(layer: &dyn Layer, from: &Bytes) -> Result<Option<Bytes>, Error> {
    if is_readable(layer, from)? {
        return Ok(Some(from.clone()));
    }
    let mut end = find_readable(from, |key| is_readable(layer, key))?;
    // Reading backward finds the items between the damage and that key.
    let before = end.as_deref().map_or(Bound::Unbounded, Bound::Excluded);
    let bounds = keys::item_bounds(Bound::Excluded(from), before);
    let read = catch_damage("read items", || {
        layer.keys(bounds, true, &mut |key| {
            end = keys::parse_item(key).map(Bytes::copy_from_slice);
            ControlFlow::Continue(())
        })
    });
    // Whatever has ended that read, the items before its last one count as damaged.
    drop(read);
    assert!(end.as_ref().is_none_or(|end| end > from), "the damage is not empty");
    Ok(end)
}

/// Whether the first item from a key on can be read.
fn is_readable(layer: &dyn Layer, from: &[u8]) -> Result<bool, Error> {
    /// With redb, the failed read of a client makes the reads beside it fail, too.
    const TRIES: u32 = 8;
    let bounds = keys::item_bounds(Bound::Included(from), Bound::Unbounded);
    let mut tries = 1;
    loop {
        let read = || layer.keys(bounds.clone(), false, &mut |_| ControlFlow::Break(()));
        match catch_damage("read items", read) {
            Ok(()) => return Ok(true),
            Err(Error::Corrupt { .. }) => return Ok(false),
            Err(error) if tries == TRIES => return Err(error),
            Err(_) => tries += 1,
        }
    }
}

/// A key that is greater than `from`, and at which a read succeeds. Reads fail shortly before it. `None`: they fail up to the
/// end of all keys.
fn find_readable<E>(
    from: &[u8],
    mut is_readable: impl FnMut(&[u8]) -> Result<bool, E>,
) -> Result<Option<Bytes>, E> {
    let width = (from.len() + 8).clamp(WIDTH_MIN, WIDTH_MAX);
    let mut unreadable = from.to_vec();
    unreadable.resize(width, 0);
    let mut readable = None;
    let mut bit = 0;
    while let Some(candidate) = add_power_of_two(&unreadable, bit) {
        if is_readable(&candidate)? {
            readable = Some(candidate);
            break;
        }
        unreadable = candidate;
        bit += if bit < 8 * (width - FINE_BYTES) { 8 } else { 1 };
    }
    for bit in (0..bit).rev().take(BISECTIONS) {
        let Some(candidate) = add_power_of_two(&unreadable, bit) else { continue };
        if is_readable(&candidate)? {
            readable = Some(candidate);
        } else {
            unreadable = candidate;
        }
    }
    Ok(readable.map(Bytes::from))
}

/// Adds 2 to the power of `bit` to a big-endian number. `None`: the sum does not fit.
fn add_power_of_two(number: &[u8], bit: usize) -> Option<Vec<u8>> {
    let mut sum = number.to_vec();
    let mut carry = 1_u8 << (bit % 8);
    for byte in sum.iter_mut().rev().skip(bit / 8) {
        let (added, overflows) = byte.overflowing_add(carry);
        *byte = added;
        if !overflows {
            return Some(sum);
        }
        carry = 1;
    }
    None
}

#[cfg(test)]
mod tests {
    use std::convert::Infallible;

    use super::*;

    /// Reads fail up to `last_bad`. Returns the result and the number of tries.
    fn probe(from: &[u8], last_bad: &[u8]) -> (Option<Bytes>, usize) {
        let mut tries = 0;
        let Ok(found) = find_readable(from, |key| {
            tries += 1;
            Ok::<_, Infallible>(key > last_bad)
        });
        (found, tries)
    }

    #[test]
    fn the_end_of_the_damage_is_found_closely_in_few_tries() {
        let (found, tries) = probe(b"table-1/item-100", b"table-1/item-240");
        let found = found.unwrap();
        assert!(
            &found[..] > b"table-1/item-240".as_slice() && &found[..] < b"table-1/item-242".as_slice(),
            "{found:?}"
        );
        assert!(tries <= WIDTH_MIN + BISECTIONS, "{tries}");
    }

    #[test]
    fn the_search_does_not_step_over_the_rest_of_a_table_into_damage_of_the_next() {
        let key = |table: u64, hash: u8| [&table.to_be_bytes()[..], &[hash]].concat();
        let is_damaged =
            |tried: &[u8]| (1..=2).any(|table| (key(table, 100)..key(table, 110)).contains(&tried.to_vec()));
        let Ok(found) = find_readable(&key(1, 100), |tried| Ok::<_, Infallible>(!is_damaged(tried)));
        assert!(found.unwrap().starts_with(&key(1, 110)));
    }

    #[test]
    fn damage_may_reach_from_the_first_key_to_the_last() {
        assert!(probe(b"", b"a").0.is_some_and(|found| found[0] == b'a'));
        assert_eq!(probe(b"", &[0xff; WIDTH_MAX]).0, None);
    }
}
