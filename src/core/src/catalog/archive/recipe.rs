//! For which times a history can be restored, and from which objects.

use std::{collections::BTreeMap, ops::RangeInclusive};

use serde::{Deserialize, Serialize};

use super::{Archive, Base, Failure, Progress, RecordId, Size};
use crate::{
    catalog::Catalog,
    model::{
        HashRange, format,
        id::{GroupId, HistoryId},
    },
};

/// A table at one moment.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Cut {
    pub history: HistoryId,
    /// The moment; absent until the partitions have been asked for it.
    pub time_ms: Option<u64>,
    /// An earlier moment that the recipe must serve, too.
    pub since_ms: Option<u64>,
    /// Absent until the archive has all that is needed.
    pub recipe: Option<Recipe>,
}

/// The objects that make up a table.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Recipe {
    pub folder: String,
    pub history: HistoryId,
    pub pieces: Vec<Piece>,
    /// About how large the table is.
    pub size: Size,
}

/// A base, and the logs that follow it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Piece {
    pub base: Base,
    /// The partitions that it stands for. Items outside their ranges are in other pieces.
    pub ranges: Vec<HashRange>,
    /// The log of the base's own partition, then those of its descendants, parents first.
    pub spans: Vec<Span>,
}

/// The chunks of a log that have the entries `after + 1..=last`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Span {
    pub group: GroupId,
    pub after: u64,
    pub last: u64,
}

/// Which objects of a partition are needed.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Needed {
    /// Those with entries at these indexes.
    pub entries: Vec<RangeInclusive<u64>>,
    /// By start and attempt.
    pub bases: Vec<(u64, u64)>,
    /// Bases that start here or later may be in the making.
    pub bases_from: Option<u64>,
}

impl Archive {
    /// The times at which a partition of the present can be restored.
    fn restorable_in(&self, id: HistoryId, leaf: GroupId) -> Option<RangeInclusive<u64>> {
        let lineage: Vec<GroupId> = self.histories.get(&id)?.lineage(leaf).collect();
        let mut progress = lineage.iter().rev().map(|group| self.progress.get(&(id, *group)));
        let root = progress.next()??;
        let first = root.bases.first().filter(|base| base.undo_until <= root.log.scanned)?;
        let mut newest = root.log;
        for child in progress {
            let Some(child) = child.filter(|_| newest.is_final) else { break };
            newest = child.log;
        }
        Some(first.from_ms..=newest.covered_ms)
    }

    /// The times for which the archive has all of a table; `None`: there are none yet.
    pub fn restorable(&self, id: HistoryId) -> Option<RangeInclusive<u64>> {
        let (mut first, mut last, mut newest_ms) = (0, u64::MAX, 0);
        for leaf in self.histories.get(&id)?.leaves() {
            let range = self.restorable_in(id, leaf)?;
            (first, last) = (first.max(*range.start()), last.min(*range.end()));
            newest_ms =
                newest_ms.max(self.progress.get(&(id, leaf)).map_or(*range.end(), |it| it.log.stamp_ms));
        }
        // The partitions of a deleted table cover all times to come.
        Some(first..=if last == u64::MAX { newest_ms } else { last }).filter(|range| !range.is_empty())
    }

    /// The times to which users can restore a history; `None`: it has no point-in-time recovery. While its first bases are
    /// copied, that is the moment at which it began.
    pub fn window(&self, id: HistoryId, now_ms: u64) -> Option<RangeInclusive<u64>> {
        let history = self.histories.get(&id)?;
        let (recovery, is_own) = (history.recovery?, history.folder == self.folder);
        let oldest_ms = if is_own { now_ms.saturating_sub(recovery.period_ms) } else { 0 };
        let (first, last) = self.restorable(id).map_or((history.began_ms, 0), RangeInclusive::into_inner);
        // The clock that has set `since_ms` may have been ahead of a deleted table's last stamp.
        let since_ms = if history.end == Some(super::End::Deleted) {
            recovery.since_ms.min(last)
        } else {
            recovery.since_ms
        };
        let first = first.max(since_ms).max(oldest_ms);
        let is_growing = is_own && history.is_open();
        Some(first..=if is_growing { last.max(first) } else { last }).filter(|window| !window.is_empty())
    }

    /// The parts of a window that have no known flaw: up to two, the later one first.
    pub fn intact_windows(&self, id: HistoryId, now_ms: u64) -> Vec<RangeInclusive<u64>> {
        let Some((first, last)) = self.window(id, now_ms).map(RangeInclusive::into_inner) else {
            return Vec::new();
        };
        let Some(loss) = self.loss(id) else { return vec![RangeInclusive::new(first, last)] };
        let after = loss.times_ms.end().checked_add(1).map(|ms| ms.max(first)..=last);
        let before = loss.times_ms.start().checked_sub(1).map(|ms| first..=ms.min(last));
        after.into_iter().chain(before).filter(|times| !times.is_empty()).collect()
    }

    /// About how large a table is, and how many of its items the first bases still lack.
    pub fn size(&self, id: HistoryId) -> (Size, u64) {
        let leaves = self.histories.get(&id).into_iter().flat_map(super::History::leaves);
        let progress: Vec<&Progress> = leaves.filter_map(|leaf| self.progress.get(&(id, leaf))).collect();
        let copying = progress.iter().filter(|it| it.log.is_root && it.bases.is_empty());
        let lacking = copying.map(|it| it.log.size.items.saturating_sub(it.copied)).sum();
        (progress.iter().map(|it| it.log.size).sum(), lacking)
    }

    /// How far the logs of an open history are behind, ms.
    pub fn lag_ms(&self, id: HistoryId, now_ms: u64) -> u64 {
        let Some(history) = self.open_history(id) else { return 0 };
        let covered = history.members.iter().filter_map(|(group, member)| {
            let log = |group| Some(self.progress.get(&(id, group))?.log);
            match log(*group) {
                Some(log) => (!log.is_final).then_some(log.covered_ms),
                None => {
                    Some(member.parent.and_then(log).map_or(history.began_ms, |parent| parent.covered_ms))
                }
            }
        });
        covered.min().map_or(0, |covered_ms| now_ms.saturating_sub(history.time_of_stamp(covered_ms, now_ms)))
    }

    /// The recipe for the times from `first_ms` to `last_ms`; `None`: the archive does not have them.
    pub fn recipe(&self, id: HistoryId, first_ms: u64, last_ms: u64) -> Option<Recipe> {
        self.restorable(id).filter(|range| range.contains(&first_ms) && range.contains(&last_ms))?;
        let history = self.histories.get(&id)?;
        let progress = |group| self.progress.get(&(id, group));
        let mut pieces: BTreeMap<GroupId, Piece> = BTreeMap::new();
        for leaf in history.leaves() {
            let usable =
                |group| Some((group, *progress(group)?.bases.iter().rfind(|it| it.from_ms <= first_ms)?));
            let (root, base) = history.lineage(leaf).find_map(usable)?;
            let span = Span { group: root, after: base.start, last: progress(root)?.log.chunked };
            let piece = pieces.entry(root).or_insert(Piece { base, ranges: Vec::new(), spans: vec![span] });
            piece.ranges.push(history.members[&leaf].range);
            for group in history.lineage(leaf).take_while(|group| *group != root) {
                piece.spans.extend(progress(group).map(|it| Span {
                    group,
                    after: it.log.start,
                    last: it.log.chunked,
                }));
            }
        }
        for piece in pieces.values_mut() {
            piece.spans.sort_by_key(|span| span.group); // children have higher numbers
            piece.spans.dedup();
        }
        let (size, _) = self.size(id);
        Some(Recipe {
            folder: history.folder.clone(),
            history: id,
            pieces: pieces.into_values().collect(),
            size,
        })
    }

    /// The cut of a backup or a job.
    pub fn cut(&self, id: RecordId) -> Option<&Cut> {
        self.backups.get(&id).map(|backup| &backup.cut).or_else(|| self.jobs.get(&id)?.task.cut())
    }

    /// The latest time that a backup, a job or a landmark waits for.
    pub fn wanted_ms(&self, id: HistoryId) -> Option<u64> {
        let history = self.histories.get(&id)?;
        let of_cuts = history.waiting.iter().filter_map(|id| self.cut(*id)?.time_ms);
        of_cuts.chain(history.landmarks.last().map(|landmark| landmark.stamp_ms)).max()
    }

    /// The time that the logs must cover before a window has its first moment; `None`: there is no point-in-time recovery.
    pub fn opening_ms(&self, id: HistoryId) -> Option<u64> {
        let history = self.histories.get(&id)?;
        let since_ms = history.recovery?.since_ms;
        let roots = history.members.iter().filter(|(_, member)| member.parent.is_none());
        let bases = roots.filter_map(|(group, _)| self.progress.get(&(id, *group))?.bases.first());
        Some(bases.map(|base| base.from_ms).fold(since_ms, u64::max))
    }

    /// The index after which a history keeps the entries of a partition.
    pub fn kept_after(&self, id: HistoryId, group: GroupId) -> Option<u64> {
        let has_parent = self.histories.get(&id)?.members.get(&group)?.parent.is_some();
        let progress = self.progress.get(&(id, group)).filter(|_| !has_parent);
        // A history that continues a stream has chunks from before its first base.
        let start = |it: &Progress| {
            it.bases.first().map(|base| if base.undo_until > 0 { it.log.start } else { base.start })
        };
        Some(progress.and_then(start).unwrap_or(0))
    }

    /// Which objects of a partition are needed, now or later.
    pub fn needed(&self, id: HistoryId, group: GroupId) -> Needed {
        let mut needed = Needed::default();
        if let Some(after) = self.kept_after(id, group) {
            let bases = self.progress.get(&(id, group)).map_or(&[][..], |Progress { bases, .. }| bases);
            needed.entries.push(after + 1..=u64::MAX);
            needed.bases.extend(bases.iter().map(|base| (base.start, base.attempt)));
            needed.bases_from = Some(bases.last().map_or(0, |base| base.start + 1));
        }
        let cuts =
            self.backups.values().map(|it| &it.cut).chain(self.jobs.values().filter_map(|it| it.task.cut()));
        let recipes = cuts.filter(|cut| cut.history == id).filter_map(|cut| cut.recipe.as_ref());
        for piece in recipes.flat_map(|recipe| &recipe.pieces) {
            let spans = piece.spans.iter().filter(|span| span.group == group && span.after < span.last);
            needed.entries.extend(spans.map(|span| span.after + 1..=span.last));
            needed
                .bases
                .extend((piece.spans[0].group == group).then_some((piece.base.start, piece.base.attempt)));
        }
        needed
    }
}

impl Catalog {
    /// Gives their recipes to the backups and jobs that wait for a history. `ended`: why it gets no further.
    pub(super) fn complete_cuts(&mut self, id: HistoryId, ended: Option<&str>) {
        let Some(history) = self.archive.histories.get(&id).filter(|it| !it.waiting.is_empty()) else {
            return;
        };
        let restorable = self.archive.restorable(id);
        let last_ms =
            restorable.as_ref().map(|it| *it.end()).filter(|_| history.end == Some(super::End::Deleted));
        for record in history.waiting.clone() {
            let Some(mut cut) = self.archive.cut(record).cloned() else { continue };
            // A deleted table stays as it was at its end.
            cut.time_ms = last_ms.map(|last_ms| cut.time_ms.unwrap_or(last_ms).min(last_ms)).or(cut.time_ms);
            cut.recipe = cut.time_ms.and_then(|ms| self.archive.recipe(id, cut.since_ms.unwrap_or(ms), ms));
            let is_too_early = restorable.as_ref().zip(cut.time_ms).is_some_and(|(it, ms)| ms <= *it.end());
            let failure = ended.or(is_too_early.then_some("the archive begins after that moment"));
            if cut.recipe.is_none() && failure.is_none() {
                continue;
            }
            self.archive.histories.get_mut(&id).map(|history| history.waiting.remove(&record));
            let failure = failure.filter(|_| cut.recipe.is_none());
            if let Some(backup) = self.archive.backups.get_mut(&record) {
                backup.is_unchecked = cut.recipe.is_some() && self.format >= format::AUDITS;
                (backup.cut, backup.failure) = (cut, failure.map(str::to_owned));
            } else if let Some(why) = failure {
                self.end_job(record, Some(Failure::internal(why)), self.last_ms);
            } else if let Some(known) = self.archive.jobs.get_mut(&record).and_then(|job| job.task.cut_mut())
            {
                *known = cut;
            }
        }
    }
}
