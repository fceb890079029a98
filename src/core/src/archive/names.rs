//! The names of objects, and what can be told from them.

use std::fmt;

use crate::{
    catalog::archive::{Base, ManifestKind, Needed, Part, Span},
    model::id::{GroupId, HistoryId},
};

/// The object that marks a folder.
pub fn marker_path(folder: &str) -> String {
    format!("{folder}/cluster")
}

/// The folder of a cluster's manifests.
pub fn manifests_path(folder: &str, kind: ManifestKind) -> String {
    match kind {
        ManifestKind::Tables => format!("{folder}/tables"),
        ManifestKind::Backups => format!("{folder}/backups"),
    }
}

/// The folder of the manifests with a cluster's triggers, consumers and access keys.
pub fn service_path(folder: &str) -> String {
    format!("{folder}/service")
}

/// The folders of all manifests of a cluster, in the order in which they are written. The service comes first, so that it is never
/// older than the tables.
pub fn manifest_paths(folder: &str) -> [String; 3] {
    let [tables, backups] = ManifestKind::ALL.map(|kind| manifests_path(folder, kind));
    [service_path(folder), tables, backups]
}

/// The folder with the objects of one partition in one history.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Place(String);

impl Place {
    /// The place of a partition.
    pub fn new(folder: &str, history: HistoryId, group: GroupId) -> Self {
        Self(format!("{folder}/{:016x}/{group}", history.0))
    }

    /// The folder itself.
    pub fn root(&self) -> &str {
        &self.0
    }

    /// The folder of the chunks.
    pub fn log(&self) -> String {
        format!("{}/log", self.0)
    }

    /// The path of a chunk.
    pub fn chunk(&self, name: ChunkName) -> String {
        format!("{}/log/{name}", self.0)
    }

    /// The chunks with entries from `index` on are listed after this path.
    pub fn chunks_from(&self, index: u64) -> String {
        format!("{}/log/{index:016}", self.0)
    }

    /// The pattern for the path of a chunk that ends with this entry. Its first entry is unknown to a reader that begins within it.
    pub fn missing_chunk(&self, last: u64) -> String {
        format!("{}/log/{last:016}-*", self.0)
    }

    /// The folder of the pages.
    pub fn bases(&self) -> String {
        format!("{}/base", self.0)
    }

    /// The path of a page of a base.
    pub fn page(&self, base: &Base, page: u64) -> String {
        format!("{}/base/{}-{:016x}-{page}", self.0, base.start, base.attempt)
    }
}

/// What the name of a chunk says.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ChunkName {
    /// The index of its last entry, which has changes or checkpoints.
    pub last: u64,
    /// It has all changes from this index on.
    pub first: u64,
    /// The stamp of its last entry.
    pub stamp_ms: u64,
    /// No later entry has a change that counts at this time or before.
    pub covered_ms: u64,
}

impl ChunkName {
    /// Parses the end of a path.
    pub fn parse(path: &str) -> Option<Self> {
        let numbers: Option<Vec<u64>> =
            path.rsplit('/').next()?.split('-').map(|it| it.parse().ok()).collect();
        let [last, first, stamp_ms, covered_ms] = numbers?[..] else { return None };
        Some(Self { last, first, stamp_ms, covered_ms })
    }
}

impl fmt::Display for ChunkName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016}-{}-{}-{}", self.last, self.first, self.stamp_ms, self.covered_ms)
    }
}

/// Chooses chunks that continue each other, each with the index after which it is needed. They end with the span, or with
/// the first of which `is_enough`. `listed`: in the order of their names. Errors: the first and last entry that none has.
pub fn chain(
    listed: &[ChunkName],
    span: Span,
    is_enough: impl Fn(&ChunkName) -> bool,
) -> Result<Vec<(u64, ChunkName)>, (u64, u64)> {
    let (mut chain, mut after, mut rest) = (Vec::new(), span.after, listed);
    while after < span.last {
        rest = &rest[rest.partition_point(|chunk| chunk.last <= after)..];
        let Some(next) = rest.iter().find(|chunk| chunk.first <= after + 1) else {
            let resumed = rest.iter().map(|chunk| chunk.first - 1).min();
            return Err((after + 1, resumed.unwrap_or(span.last)));
        };
        chain.push((after, *next));
        after = if is_enough(next) { span.last } else { next.last };
    }
    Ok(chain)
}

/// The entries after one index, up to another, that no chunk has. `listed`: in the order of their names.
pub fn holes(listed: &[ChunkName], (after, last): (u64, u64)) -> Vec<Part> {
    let mut span = Span { group: GroupId(0), after, last };
    let mut holes = Vec::new();
    while let Err((first, last)) = chain(listed, span, |_| false) {
        holes.push(log_part(listed, first, last.min(span.last)));
        span.after = last;
    }
    holes
}

/// Some entries of a log whose chunks are these.
pub fn log_part(listed: &[ChunkName], first: u64, last: u64) -> Part {
    let before = listed[..listed.partition_point(|chunk| chunk.last < first)].last();
    Part::Log { first, last, intact_ms: before.map_or(0, |chunk| chunk.covered_ms) }
}

/// Whether an object in a partition's folder can be deleted. One with an unknown name is left alone.
pub fn is_garbage(path: &str, needed: &Needed) -> bool {
    let mut parts = path.rsplit('/');
    match (parts.next(), parts.next()) {
        (Some(name), Some("log")) => ChunkName::parse(name).is_some_and(|chunk| {
            !needed.entries.iter().any(|it| chunk.first <= *it.end() && *it.start() <= chunk.last)
        }),
        (Some(name), Some("base")) => {
            let mut numbers = name.split('-');
            let start = numbers.next().and_then(|start| start.parse().ok());
            let base = start.zip(numbers.next().and_then(|attempt| u64::from_str_radix(attempt, 16).ok()));
            base.is_some_and(|base| {
                !needed.bases.contains(&base) && needed.bases_from.is_none_or(|it| base.0 < it)
            })
        }
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn chunk((first, last): (u64, u64)) -> ChunkName {
        ChunkName { last, first, stamp_ms: 10 * last, covered_ms: 10 * last - 1 }
    }

    #[test]
    fn overlapping_chunks_form_a_chain_and_a_gap_is_named() {
        let chained = |listed: &[(u64, u64)], covered_ms| {
            let listed: Vec<_> = listed.iter().copied().map(chunk).collect();
            let span = Span { group: GroupId(1), after: 3, last: 20 };
            let chain = chain(&listed, span, |chunk| chunk.covered_ms >= covered_ms)?;
            Ok(chain.into_iter().map(|(after, chunk)| (after, chunk.last)).collect::<Vec<_>>())
        };
        assert_eq!(chained(&[(1, 2), (3, 8), (3, 12), (13, 20)], 999), Ok(vec![(3, 8), (8, 12), (12, 20)]));
        assert_eq!(chained(&[(3, 8), (13, 20)], 999), Err((9, 12)));
        assert_eq!(chained(&[(3, 8), (9, 12)], 999), Err((13, 20)));
        assert_eq!(chained(&[(3, 8), (13, 20)], 79), Ok(vec![(3, 8)]), "the gap is after that time");
    }

    #[test]
    fn every_hole_is_found() {
        let listed = [(3, 8), (13, 20), (25, 30)].map(chunk);
        let hole = |first, last, intact_ms| Part::Log { first, last, intact_ms };
        assert_eq!(
            holes(&listed, (1, 33)),
            [hole(2, 2, 0), hole(9, 12, 79), hole(21, 24, 199), hole(31, 33, 299)]
        );
        assert_eq!(holes(&listed, (14, 22)), [hole(21, 22, 199)]);
        assert_eq!(holes(&listed, (12, 20)), []);
    }

    #[test]
    #[expect(clippy::single_range_in_vec_init, reason = "the lists are lists of ranges")]
    fn only_what_nothing_needs_is_garbage() {
        let place = Place::new("f", HistoryId(1), GroupId(2));
        let needed = Needed { entries: vec![9..=12], bases: vec![(8, 0xab)], bases_from: Some(30) };
        let chunks =
            [(3, 8), (3, 9), (12, 20), (13, 20)].map(|it| is_garbage(&place.chunk(chunk(it)), &needed));
        assert_eq!(chunks, [true, false, false, true]);
        let pages = [(8, 0xab), (8, 0xac), (29, 1), (30, 1)].map(|(start, attempt)| {
            let base = Base { start, attempt, pages: 1, from_ms: 0, undo_until: 0, log_bytes: 0 };
            is_garbage(&place.page(&base, 0), &needed)
        });
        assert_eq!(pages, [false, true, true, false]);
        assert!(!is_garbage("f/1/2/log/notes.txt", &Needed::default()));
    }
}
