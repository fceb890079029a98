//! Whether a pattern matches an event.

use super::operator::Test;
use super::pattern::{Filter, Node, Object};
use super::subject::{Place, Scalar, Subject};
use crate::model::Corrupt;
use crate::model::lookup::Entries;

/// The result for a part of a pattern. Below lists it matters why a part matches: if only because something is
/// absent, that must be absent from all elements, or from the one element where the rest was found.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Found {
    /// It does not match.
    No,
    /// It matches, but only because something is absent.
    Absent,
    /// It matches something that is present.
    Present,
}

impl Found {
    fn and(self, other: Self) -> Self {
        match (self, other) {
            (Self::No, _) | (_, Self::No) => Self::No,
            (Self::Present, _) | (_, Self::Present) => Self::Present,
            (Self::Absent, Self::Absent) => Self::Absent,
        }
    }
}

impl Filter {
    /// Whether the record is to be delivered. Errors: `Corrupt` if the patterns name something that is damaged.
    pub fn matches(&self, subject: &Subject<'_>) -> Result<bool, Corrupt> {
        for pattern in &self.patterns {
            if object(subject, pattern, &Place::Event)? != Found::No {
                return Ok(true);
            }
        }
        Ok(self.patterns.is_empty())
    }
}

fn object<'a>(subject: &Subject<'a>, wanted: &Object, place: &Place<'a>) -> Result<Found, Corrupt> {
    let mut found = match place {
        Place::List(elements) => {
            let elements = elements.clone().map(|element| element.map(Place::Value));
            return among(elements, |place| object(subject, wanted, place));
        }
        Place::Several(places) if places.iter().any(is_list) => {
            let (lists, others): (Vec<_>, Vec<_>) = places.iter().cloned().partition(is_list);
            let places = lists.into_iter().chain([Place::Several(others)]);
            return among(places.map(Ok), |place| object(subject, wanted, place));
        }
        Place::Item(entries) => item(subject, wanted, entries.clone())?,
        Place::Nothing
        | Place::One(_)
        | Place::Set(..)
        | Place::Event
        | Place::Change
        | Place::Writer
        | Place::Identity(_)
        | Place::Value(_)
        | Place::Dotted { .. }
        | Place::Several(_) => {
            let mut found = Found::Absent;
            for field in &wanted.fields {
                found = found.and(node(subject, &field.node, &subject.child(place, &field.name)?)?);
                if found == Found::No {
                    break;
                }
            }
            found
        }
    };
    for attributes in &wanted.changed {
        if found == Found::No {
            break;
        }
        let mut changed = false;
        for attribute in attributes {
            changed = changed || subject.changed(attribute.as_str())?;
        }
        found = if changed { Found::Present } else { Found::No };
    }
    for choice in &wanted.choices {
        if found == Found::No {
            break;
        }
        found = found.and(one_of(choice, |branch| object(subject, branch, place))?);
    }
    Ok(found)
}

/// Matches fields with the entries of an item or a map in a single walk, because both are sorted by name.
fn item<'a>(subject: &Subject<'a>, wanted: &Object, mut entries: Entries<'a>) -> Result<Found, Corrupt> {
    let mut found = Found::Absent;
    for field in &wanted.fields {
        let value = Place::of_attributes(&mut entries, &field.name)?;
        found = found.and(node(subject, &field.node, &value)?);
        if found == Found::No {
            break;
        }
    }
    Ok(found)
}

fn is_list(place: &Place<'_>) -> bool {
    matches!(place, Place::List(_))
}

/// Matches if one place has everything that is wanted, or if only absence is wanted and no place violates it.
fn among<'a>(
    places: impl Iterator<Item = Result<Place<'a>, Corrupt>>,
    find: impl Fn(&Place<'a>) -> Result<Found, Corrupt>,
) -> Result<Found, Corrupt> {
    let mut found = find(&Place::Nothing)?;
    for place in places {
        match find(&place?)? {
            Found::Present => return Ok(Found::Present),
            Found::Absent => {}
            Found::No => found = Found::No,
        }
    }
    Ok(found)
}

fn node<'a>(subject: &Subject<'a>, wanted: &Node, place: &Place<'a>) -> Result<Found, Corrupt> {
    match wanted {
        Node::Object(wanted) => object(subject, wanted, place),
        Node::Leaf(tests) => leaf(tests, place),
    }
}

/// Matches a leaf with a single value, or with any value of an array. Elsewhere only a test for absence can match.
fn leaf(tests: &[Test], place: &Place<'_>) -> Result<Found, Corrupt> {
    let test = |scalar: &Scalar<'_>| {
        one_of(tests, |test| Ok(if test.holds(scalar)? { Found::Present } else { Found::No }))
    };
    match place {
        Place::One(scalar) => test(scalar),
        Place::Set(read, members) => one_of(members.clone(), |member| test(&read(member?)?)),
        Place::Several(places) => among(places.iter().cloned().map(Ok), |place| leaf(tests, place)),
        Place::Nothing
        | Place::List(_)
        | Place::Event
        | Place::Change
        | Place::Writer
        | Place::Identity(_)
        | Place::Item(_)
        | Place::Dotted { .. }
        | Place::Value(_) => Ok(if tests.contains(&Test::Exists(false)) { Found::Absent } else { Found::No }),
    }
}

fn one_of<T>(
    alternatives: impl IntoIterator<Item = T>,
    mut find: impl FnMut(T) -> Result<Found, Corrupt>,
) -> Result<Found, Corrupt> {
    let mut found = Found::No;
    for alternative in alternatives {
        match find(alternative)? {
            Found::Present => return Ok(Found::Present),
            Found::Absent => found = Found::Absent,
            Found::No => {}
        }
    }
    Ok(found)
}

#[cfg(test)]
#[path = "matching_test.rs"]
mod tests;
