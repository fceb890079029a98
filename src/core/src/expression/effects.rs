//! Computes what an update does to a stored item, and writes the new item. Nothing is decoded but the scalars of sums.
//!
//! All right-hand sides and list indexes refer to the item before the update. So the effects are computed first, and then
//! the item is copied in one pass, with the effects in their places.

use std::collections::BTreeSet;

use crate::model::limits::{COMPARED_NESTING_MAX, ITEM_BYTES_MAX, ITEM_ENCODED_BYTES_MAX, NESTING_MAX};
use crate::model::lookup::{self, Elements, Entries, Stored};
use crate::model::{AttributeValue, Builder, Corrupt, KeyType, Number};

use super::ast::{Path, SetOperand, SetValue, Step, Update};
use super::comparison::Scalar;
use super::path::Key;
use super::subject::{Subject, ValueRef};
use super::update::Refused;

/// Deeper than a value can come to lie in an updated item, before that is checked.
pub(super) const LEVELS_MAX: usize = NESTING_MAX + COMPARED_NESTING_MAX + 1;

/// Why there is no new item.
pub(super) enum Failure {
    Refused(Refused),
    Corrupt(Corrupt),
}

impl From<Refused> for Failure {
    fn from(refused: Refused) -> Self {
        Self::Refused(refused)
    }
}

impl From<Corrupt> for Failure {
    fn from(corrupt: Corrupt) -> Self {
        Self::Corrupt(corrupt)
    }
}

struct Effect<'a> {
    path: &'a Path,
    /// The new value, in its stored form. `None` removes one that exists.
    value: Option<Vec<u8>>,
}

/// The effects of an update, relative to the item before it.
#[derive(Default)]
pub(super) struct Effects<'a> {
    all: Vec<Effect<'a>>,
    /// The total size of the new values.
    size: usize,
    /// Their total length.
    encoded_bytes: usize,
}

impl<'a> Effects<'a> {
    /// The effects of an update on `old`, or on a new item with this key.
    pub(crate) fn of(update: &'a Update, key: &[u8], old: Option<&[u8]>) -> Result<Self, Failure> {
        let mut effects = Self::default();
        let subject = old.map_or(Subject::Nothing, Subject::Encoded);
        for (path, value) in &update.set {
            // A new item already has its key.
            effects.put(path, |out| evaluate(value, Subject::Encoded(old.unwrap_or(key)), out))?;
        }
        for (path, value) in &update.add {
            effects.put(path, |out| add(subject.resolve(path)?, value.into(), out))?;
        }
        let Some(old) = old else { return Ok(effects) };
        for (path, members) in &update.delete {
            let Some(set) = existing(old, path)? else { continue };
            let (kind, rest) = subtract(set, members.into())?;
            if rest.is_empty() {
                effects.all.push(Effect { path, value: None }); // sets are never empty
                continue;
            }
            effects.put(path, |out| {
                out.set(kind, |out| rest.into_iter().for_each(|member| out.member(member)));
                Ok(())
            })?;
        }
        for path in &update.remove {
            if existing(old, path)?.is_some() {
                effects.all.push(Effect { path, value: None });
            }
        }
        Ok(effects)
    }

    /// Adds a value. Rejects the update as soon as the values together are too large for an item: otherwise an
    /// expression of 4 KB could copy a large attribute some hundred times.
    fn put(
        &mut self,
        path: &'a Path,
        write: impl FnOnce(&mut Builder) -> Result<(), Failure>,
    ) -> Result<(), Failure> {
        let mut builder = Builder::default();
        write(&mut builder)?;
        let value = builder.into_bytes().map_err(|_| Refused::TooLarge)?;
        self.size += lookup::value_size(&value, LEVELS_MAX)?;
        self.encoded_bytes += value.len();
        if self.size > ITEM_BYTES_MAX || self.encoded_bytes > ITEM_ENCODED_BYTES_MAX {
            return Err(Refused::TooLarge.into());
        }
        self.all.push(Effect { path, value: Some(value) });
        Ok(())
    }

    /// The stored item with the effects.
    pub(crate) fn apply(mut self, item: &[u8]) -> Result<Vec<u8>, Failure> {
        self.all.sort_unstable_by(|left, right| left.path.order(right.path));
        let mut out = Builder::default();
        copy_map(Entries::of_item(item), &self.all, 0, &mut out)?;
        Ok(out.into_bytes().map_err(|_| Refused::TooLarge)?)
    }
}

/// Groups sorted effects by their key at this depth, which all have.
fn groups<'e, 'a>(
    effects: &'e [Effect<'a>],
    depth: usize,
) -> impl Iterator<Item = (Key<'a>, &'e [Effect<'a>])> {
    let groups = effects.chunk_by(move |left, right| left.path.key(depth) == right.path.key(depth));
    groups.filter_map(move |group| Some((group[0].path.key(depth)?, group)))
}

/// Whether effects with one key at this depth remove the value there.
fn removes(group: &[Effect<'_>], depth: usize) -> bool {
    group[0].value.is_none() && group[0].path.key(depth + 1).is_none()
}

fn copy_map(
    entries: Entries<'_>,
    effects: &[Effect<'_>],
    depth: usize,
    out: &mut Builder,
) -> Result<(), Failure> {
    let mut entries = entries.peekable();
    for (key, group) in groups(effects, depth) {
        let Key::Name(name) = key else { return Err(Refused::PathInvalid.into()) };
        let name = name.as_str();
        let mut old = None;
        while let Some(entry) =
            entries.next_if(|entry| entry.is_err() || entry.is_ok_and(|it| it.name <= name.as_bytes()))
        {
            let entry = entry?;
            if entry.name == name.as_bytes() { old = Some(entry.value) } else { out.encoded(entry.whole) }
        }
        if !removes(group, depth) {
            out.entry(name, |out| copy_value(old, group, depth + 1, out))?;
        }
    }
    for entry in entries {
        out.encoded(entry?.whole);
    }
    Ok(())
}

/// Values past the end are appended, in the order of their indexes.
fn copy_list(
    list: Elements<'_>,
    effects: &[Effect<'_>],
    depth: usize,
    out: &mut Builder,
) -> Result<(), Failure> {
    let mut groups = groups(effects, depth).peekable();
    for (index, element) in (0..).zip(list) {
        let element = element?;
        match groups.next_if(|(key, _)| *key == Key::Index(index)) {
            None => out.element(|out| out.encoded(element)),
            Some((_, group)) if removes(group, depth) => {}
            Some((_, group)) => out.element(|out| copy_value(Some(element), group, depth + 1, out))?,
        }
    }
    groups.try_for_each(|(key, group)| match key {
        Key::Index(_) => out.element(|out| copy_value(None, group, depth + 1, out)),
        Key::Name(_) => Err(Refused::PathInvalid.into()),
    })
}

/// Writes the value at the place that the effects have in common. Recursion is as deep as their paths are long.
fn copy_value(
    old: Option<&[u8]>,
    effects: &[Effect<'_>],
    depth: usize,
    out: &mut Builder,
) -> Result<(), Failure> {
    if let (None, Some(value)) = (effects[0].path.key(depth), &effects[0].value) {
        out.encoded(value);
        return Ok(());
    }
    match old.map(Stored::read).transpose()? {
        Some(Stored::M(entries)) => out.map(|out| copy_map(entries, effects, depth, out)),
        Some(Stored::L(list)) => out.list(|out| copy_list(list, effects, depth, out)),
        Some(_) | None => Err(Refused::PathInvalid.into()),
    }
}

/// The value at the path. Errors: `PathInvalid` if there is no map or list that could contain its last step.
fn existing<'a>(item: &'a [u8], path: &Path) -> Result<Option<ValueRef<'a>>, Failure> {
    let found = Subject::Encoded(item).resolve(path)?;
    let (None, Some((last, way))) = (found, path.steps.split_last()) else { return Ok(found) };
    let parent = Subject::Encoded(item).resolve(&Path { name: path.name.clone(), steps: way.to_vec() })?;
    match (parent.map(container).transpose()?.flatten(), last) {
        (Some(Stored::M(_)), Step::Member(_)) | (Some(Stored::L(_)), Step::Index(_)) => Ok(None),
        _ => Err(Refused::PathInvalid.into()),
    }
}

/// Reads a value that may be a map, a list or a set. Those are in their stored form, in items as in requests.
fn container(value: ValueRef<'_>) -> Result<Option<Stored<'_>>, Corrupt> {
    match value {
        ValueRef::Stored(bytes) => Stored::read(bytes).map(Some),
        ValueRef::Built(_) => Ok(None),
    }
}

fn number(value: ValueRef<'_>) -> Result<Number, Failure> {
    if let Some(Scalar::N(number)) = Scalar::of(value)? {
        Ok(number)
    } else {
        Err(Refused::OperandType.into())
    }
}

fn set(value: ValueRef<'_>) -> Result<(KeyType, Elements<'_>), Failure> {
    match container(value)? {
        Some(Stored::Ss(members)) => Ok((KeyType::S, members)),
        Some(Stored::Ns(members)) => Ok((KeyType::N, members)),
        Some(Stored::Bs(members)) => Ok((KeyType::B, members)),
        Some(_) | None => Err(Refused::OperandType.into()),
    }
}

fn write(value: ValueRef<'_>, out: &mut Builder) {
    match value {
        ValueRef::Built(value) => out.value(value),
        ValueRef::Stored(bytes) => out.encoded(bytes),
    }
}

fn evaluate(value: &SetValue, old: Subject<'_>, out: &mut Builder) -> Result<(), Failure> {
    let number = |operand| match resolve(operand, old)?[..] {
        [value] => number(value),
        _ => Err(Refused::OperandType.into()),
    };
    let result = match value {
        SetValue::Operand(operand) => {
            let parts = resolve(operand, old)?;
            let [value] = parts[..] else { return join(&parts, out) };
            write(value, out);
            return Ok(());
        }
        SetValue::Plus(left, right) => number(left)?.checked_add(&number(right)?),
        SetValue::Minus(left, right) => number(left)?.checked_sub(&number(right)?),
    };
    out.number(Ok(result.map_err(Refused::from)?));
    Ok(())
}

/// The value of an operand, or all the values that it appends to each other. Recursion is as deep as the expression, which
/// binding bounds.
fn resolve<'a>(operand: &'a SetOperand, old: Subject<'a>) -> Result<Vec<ValueRef<'a>>, Failure> {
    Ok(match operand {
        SetOperand::Path(path) => vec![old.resolve(path)?.ok_or(Refused::AttributeMissing)?],
        SetOperand::Value(value) => vec![value.into()],
        SetOperand::IfNotExists(path, otherwise) => match old.resolve(path)? {
            Some(value) => vec![value],
            None => resolve(otherwise, old)?,
        },
        SetOperand::ListAppend(first, second) => [resolve(first, old)?, resolve(second, old)?].concat(),
    })
}

/// Writes one list with the elements of all.
fn join(lists: &[ValueRef<'_>], out: &mut Builder) -> Result<(), Failure> {
    out.list(|out| {
        for list in lists {
            let Some(Stored::L(elements)) = container(*list)? else {
                return Err(Refused::OperandType.into());
            };
            out.encoded(elements.rest());
        }
        Ok(())
    })
}

/// Writes the result of `ADD`: the sum of numbers, the union of sets, in legacy updates the joined lists; the value itself
/// if the attribute is missing.
fn add(old: Option<ValueRef<'_>>, value: ValueRef<'_>, out: &mut Builder) -> Result<(), Failure> {
    let is_list = matches!(container(value)?, Some(Stored::L(_)));
    match (old, value) {
        (None, _) => write(value, out),
        (Some(old), ValueRef::Built(AttributeValue::N(more))) => {
            out.number(Ok(number(old)?.checked_add(more).map_err(Refused::from)?));
        }
        (Some(old), _) if is_list => join(&[old, value], out)?,
        (Some(old), _) => {
            let (kind, rest) = subtract(old, value)?;
            let (_, members) = set(value)?;
            out.set(kind, |out| {
                out.encoded(members.rest());
                rest.into_iter().for_each(|member| out.member(member));
            });
        }
    }
    Ok(())
}

/// The type of a set, and its members that another one does not have. Equal members have equal bytes.
fn subtract<'a>(from: ValueRef<'a>, members: ValueRef<'_>) -> Result<(KeyType, BTreeSet<&'a [u8]>), Failure> {
    let ((kind, from), (other_kind, members)) = (set(from)?, set(members)?);
    if kind != other_kind {
        return Err(Refused::OperandType.into());
    }
    let mut rest: BTreeSet<&[u8]> = from.collect::<Result<_, _>>()?;
    for member in members {
        rest.remove(member?);
    }
    Ok((kind, rest))
}
