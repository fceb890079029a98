//! Projections: the parts of an item that the given paths select.
//!
//! Source: Amazon DynamoDB Developer Guide, "Using projection expressions". Paths that the item does not have are
//! silently left out, and so are maps and lists that would be empty because of this. Selected elements of one list
//! become a shorter list, ordered by index.

use bytes::Bytes;

use crate::model::lookup::{Elements, Entries, Stored};
use crate::model::{Builder, Corrupt};

use super::ast::{Path, Projection};
use super::path::Key;

impl Projection {
    /// The selected parts of a stored item, in stored form. They are copied without decoding or checking them. Errors:
    /// `Corrupt` if the bytes that lead to them do not decode.
    pub fn project_encoded(&self, item: &[u8]) -> Result<Bytes, Corrupt> {
        project(item, self.paths.iter().collect())
    }
}

/// The parts of a stored item that the paths select; no two paths may overlap or conflict.
pub(super) fn project(item: &[u8], mut paths: Vec<&Path>) -> Result<Bytes, Corrupt> {
    paths.sort_unstable_by(|left, right| left.order(right));
    let mut shown = Builder::default();
    members(Entries::of_item(item), &paths, 0, &mut shown)?;
    shown.into_bytes().map(Bytes::from).map_err(|_| Corrupt { what: "an item beyond the limits", offset: 0 })
}

/// Writes the parts of a value that the paths select; returns whether there are any. The paths are sorted and have the same
/// first `depth` keys. Recursion is as deep as the paths are long.
fn part(value: &[u8], paths: &[&Path], depth: usize, shown: &mut Builder) -> Result<bool, Corrupt> {
    if paths[0].key(depth).is_none() {
        shown.encoded(value);
        return Ok(true);
    }
    match Stored::read(value)? {
        Stored::M(whole) => shown.map(|shown| members(whole, paths, depth, shown)),
        Stored::L(whole) => shown.list(|shown| elements(whole, paths, depth, shown)),
        Stored::S(_) | Stored::N(_) | Stored::B(_) | Stored::Bool(_) | Stored::Null => Ok(false),
        Stored::Ss(_) | Stored::Ns(_) | Stored::Bs(_) => Ok(false),
    }
}

/// Groups the sorted paths by their key at this depth.
fn groups<'a, 'p>(paths: &'a [&'p Path], depth: usize) -> impl Iterator<Item = (Key<'p>, &'a [&'p Path])> {
    let groups = paths.chunk_by(move |left, right| left.key(depth) == right.key(depth));
    groups.filter_map(move |group| Some((group[0].key(depth)?, group)))
}

fn members(whole: Entries<'_>, paths: &[&Path], depth: usize, shown: &mut Builder) -> Result<bool, Corrupt> {
    let names = groups(paths, depth).filter_map(|(key, group)| match key {
        Key::Name(name) => Some((name.as_str(), group)),
        Key::Index(_) => None,
    });
    let (mut names, start) = (names.peekable(), shown.position());
    for entry in whole {
        let entry = entry?;
        while names.next_if(|(name, _)| name.as_bytes() < entry.name).is_some() {}
        if names.peek().is_none() {
            break;
        }
        let Some((name, group)) = names.next_if(|(name, _)| name.as_bytes() == entry.name) else { continue };
        let before = shown.position();
        if group[0].key(depth + 1).is_none() {
            shown.encoded(entry.whole);
        } else if !shown.entry(name, |shown| part(entry.value, group, depth + 1, shown))? {
            shown.discard(before, shown.position());
        }
    }
    Ok(shown.position() > start)
}

fn elements(
    whole: Elements<'_>,
    paths: &[&Path],
    depth: usize,
    shown: &mut Builder,
) -> Result<bool, Corrupt> {
    let indexes = groups(paths, depth).filter(|(key, _)| matches!(key, Key::Index(_)));
    let (mut indexes, start) = (indexes.peekable(), shown.position());
    for (place, value) in (0..).zip(whole) {
        let value = value?;
        if indexes.peek().is_none() {
            break;
        }
        let before = shown.position();
        if let Some((_, group)) = indexes.next_if(|(key, _)| *key == Key::Index(place))
            && !shown.element(|shown| part(value, group, depth + 1, shown))?
        {
            shown.discard(before, shown.position());
        }
    }
    Ok(shown.position() > start)
}

#[cfg(test)]
impl Projection {
    /// The selected parts of the subject, decoded; empty if there is no item.
    pub(crate) fn project(&self, subject: super::Subject<'_>) -> Result<crate::model::Item, Corrupt> {
        use crate::model::codec;
        match subject {
            super::Subject::Nothing => Ok(Default::default()),
            super::Subject::Item(item) => codec::decode_item(&self.project_encoded(&codec::encoded(item))?),
            super::Subject::Encoded(item) => codec::decode_item(&self.project_encoded(item)?),
        }
    }
}
