//! Builds B-trees by insertion, which compiles to less code than `collect`.

/// An alternative to [`Iterator::collect`] for a `BTreeMap` or `BTreeSet` that is small or short-lived.
///
/// `collect` sorts the elements first. The compiler makes a copy of that sort for each call that builds a map, and for each type
/// of element of a set. Keep `collect` on the paths of requests, and for large trees that live long: it fills their nodes.
pub trait CollectTree: Iterator + Sized {
    /// Inserts the elements into an empty tree. If a map gets a key twice, the later value stays, as with `collect`.
    fn collect_tree<T>(self) -> T
    where
        T: Default + Extend<Self::Item> + IntoIterator<Item = Self::Item>,
    {
        let mut tree = T::default();
        tree.extend(self);
        tree
    }
}

impl<I: Iterator> CollectTree for I {}
