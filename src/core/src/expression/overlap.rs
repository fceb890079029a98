//! Checks that the paths of one expression neither overlap nor conflict: no path may contain another, and no two paths
//! may treat the same value as a map and as a list. Source: Amazon DynamoDB Developer Guide, "Update expressions"; that
//! the rules also apply to projections is observed.

use std::fmt::Write as _;

use super::ast::{Path, Step};
use super::error::Fault;
use super::path::Key;

/// Errors: `PathsOverlap` for the first path that overlaps with an earlier one; if there is none, `PathsConflict` for
/// the first path that conflicts with an earlier one.
///
/// Takes O(n log n) comparisons, as there may be two thousand paths. Each path is compared only with its neighbours among
/// the earlier paths in sorted order. That is enough: as long as the earlier paths do not overlap, any path that
/// overlaps with the new one is its neighbour. The same holds for a path that conflicts, because indexes sort before
/// names.
pub(super) fn check_apart(paths: &[&Path]) -> Result<(), Fault> {
    let mut before: Vec<&Path> = Vec::with_capacity(paths.len());
    let mut conflict = None;
    for (index, path) in paths.iter().enumerate() {
        let at = before.partition_point(|earlier| earlier.order(path).is_lt());
        for neighbour in before[..at].last().into_iter().chain(before.get(at)) {
            match relation(neighbour, path) {
                Relation::Overlap => return Err(first_pair(paths, index, Relation::Overlap)),
                Relation::Conflict => conflict = conflict.or(Some(index)),
                Relation::Apart => {}
            }
        }
        before.insert(at, path);
    }
    match conflict {
        Some(index) => Err(first_pair(paths, index, Relation::Conflict)),
        None => Ok(()),
    }
}

/// The error for the path at `index` and the first earlier path that has the relation `wanted` with it.
fn first_pair(paths: &[&Path], index: usize, wanted: Relation) -> Fault {
    let path = paths[index];
    let first = paths[..index].iter().find(|other| relation(other, path) == wanted);
    let one = path_list(first.expect("a neighbour of it is one"));
    let two = path_list(path);
    match wanted {
        Relation::Conflict => Fault::PathsConflict { one, two },
        Relation::Overlap | Relation::Apart => Fault::PathsOverlap { one, two },
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Relation {
    Apart,
    Overlap,
    Conflict,
}

fn relation(one: &Path, two: &Path) -> Relation {
    for depth in 0.. {
        match (one.key(depth), two.key(depth)) {
            (None, _) | (_, None) => return Relation::Overlap,
            (Some(one), Some(two)) if one == two => {}
            (Some(Key::Index(_)), Some(Key::Name(_))) => return Relation::Conflict,
            (Some(Key::Name(_)), Some(Key::Index(_))) => return Relation::Conflict,
            (Some(_), Some(_)) => return Relation::Apart,
        }
    }
    unreachable!("paths end")
}

/// A path as it appears in error messages: `[a, b, [0]]`.
pub(super) fn path_list(path: &Path) -> String {
    let mut text = format!("[{}", path.name);
    for step in &path.steps {
        match step {
            Step::Member(name) => write!(text, ", {name}"),
            Step::Index(index) => write!(text, ", [{index}]"),
        }
        .expect("a string takes all");
    }
    text.push(']');
    text
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;
    use crate::model::AttributeName;

    fn path() -> impl Strategy<Value = Path> {
        let name = "[ab]".prop_map(|text| AttributeName::parse(&text).expect("a name"));
        let step = prop_oneof![name.clone().prop_map(Step::Member), (0..2u32).prop_map(Step::Index)];
        (name, vec(step, 0..4)).prop_map(|(name, steps)| Path { name, steps })
    }

    /// Compares each path with every earlier one.
    fn pairs(paths: &[Path]) -> Result<(), Fault> {
        for wanted in [Relation::Overlap, Relation::Conflict] {
            for (index, path) in paths.iter().enumerate() {
                if paths[..index].iter().any(|other| relation(other, path) == wanted) {
                    return Err(first_pair(&paths.iter().collect::<Vec<_>>(), index, wanted));
                }
            }
        }
        Ok(())
    }

    proptest! {
        #[test]
        fn looking_at_neighbours_is_enough(paths in vec(path(), 0..8)) {
            prop_assert_eq!(check_apart(&paths.iter().collect::<Vec<_>>()), pairs(&paths));
        }
    }
}
