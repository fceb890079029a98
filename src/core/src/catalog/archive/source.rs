//! Chooses what a restore brings back: from which cluster, which history of each table, and as of which moment.
//!
//! Invariants:
//! - The newest state is taken only where it is beyond doubt. Otherwise the refusal lists the candidates, each with the flag
//!   that picks it.
//! - The names of the new tables never make the choice between two sources (`cluster`).
//! - All tables come from one cluster, and from one moment, so transactions are whole. A deleted table stays as it was at its end.
//! - No table is dropped in silence: it is a source, left out (which fails the restore), or passed over with a reason.

mod cluster;

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::RangeInclusive,
};

use super::{Archive, ArchiveFault, End, History, RecordId};
use crate::{
    catalog::{Catalog, Refusal},
    model::{
        TableName,
        id::{GroupId, HistoryId},
    },
    stream::{CLOCK_OFFSET_MS_MAX, label_of},
};

/// What is to be restored.
#[derive(Clone, Debug, Default)]
pub struct SourceQuery {
    /// Empty: all that have point-in-time recovery.
    pub tables: BTreeSet<TableName>,
    /// Absent: the latest.
    pub time_ms: Option<u64>,
    /// A cluster's id, or one of its folders.
    pub from: Option<String>,
    /// The history of the only table. It is taken even if it has flaws.
    pub window: Option<HistoryId>,
    /// Whether the new tables get the same names. A restore of this kind that has begun then goes on.
    pub keeps_names: bool,
    /// Whether a cluster that was created after all others had ended is beyond doubt.
    pub prefers_successor: bool,
    /// The folders whose manifest of tables cannot be read, and why. The empty name stands for all.
    pub unreadable: BTreeMap<String, String>,
    pub now_ms: u64,
}

/// What a restore brings back.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Sources {
    pub cluster: String,
    pub is_own: bool,
    pub tables: Vec<Source>,
    /// Tables that existed then, and cannot be restored; with the reasons.
    pub left_out: Vec<(TableName, String)>,
    /// Tables that the archive has, but not of that moment.
    pub passed_over: Vec<(TableName, String)>,
}

/// One table of a restore.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Source {
    pub table: TableName,
    pub history: HistoryId,
    /// Absent: the present, which its partitions must tell.
    pub time_ms: Option<u64>,
}

/// Why nothing is restored.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum NoSource {
    /// A manifest that cannot be read may have something newer.
    Unreadable(Refusal),
    Refused(Refusal),
}

/// A history with point-in-time recovery.
struct Candidate<'a> {
    id: HistoryId,
    history: &'a History,
    /// Absent if its first bases are incomplete for good.
    window: Option<RangeInclusive<u64>>,
    /// Whether it is that of a table in use here.
    is_live: bool,
    /// Higher for a later folder.
    rank: u64,
    /// For each partition, the last index that it has archived, and the first of which it has a base.
    indexes: BTreeMap<GroupId, (u64, Option<u64>)>,
}

enum Verdict {
    Restore(HistoryId, Option<u64>),
    LeaveOut(ArchiveFault, String),
    PassOver(ArchiveFault, String),
}

/// The cluster that has written a folder. A cluster that was recovered is still the same.
pub fn cluster_of(folder: &str) -> &str {
    let id = folder.rsplit_once('-').map_or(folder, |(id, _)| id);
    id.split('.').next().unwrap_or(id)
}

/// Whether `from` is the name of a folder, or the id of its cluster. The id may have the suffix of a recovery.
fn is_named(folder: &str, from: &str) -> bool {
    from == folder || from == cluster_of(folder) || folder.rsplit_once('-').is_some_and(|(id, _)| id == from)
}

/// The newest of some folders that `from` names.
pub fn newest_folder<'a>(archive: &Archive, folders: &'a [String], from: &str) -> Option<&'a String> {
    let named = folders.iter().filter(|folder| is_named(folder, from));
    named.max_by_key(|folder| rank_of(archive, folder))
}

/// Whether a name is that of a cluster's folder.
pub fn is_folder(name: &str) -> bool {
    let cluster = cluster_of(name);
    cluster.len() == 16 && cluster.len() < name.len() && cluster.bytes().all(|byte| byte.is_ascii_hexdigit())
}

/// A cluster's later folders have higher numbers. The one in use here is its present, whatever a copy of it has begun.
fn rank_of(archive: &Archive, folder: &str) -> u64 {
    let number = folder.rsplit('-').next().and_then(|number| number.parse().ok()).unwrap_or(0);
    if folder == archive.folder { u64::MAX } else { number }
}

fn time(ms: u64) -> String {
    format!("{}Z", label_of(ms))
}

fn refused(fault: ArchiveFault, message: String) -> NoSource {
    NoSource::Refused(fault.with(message))
}

impl Candidate<'_> {
    fn name(&self) -> &TableName {
        &self.history.definition.name
    }

    fn cluster(&self) -> &str {
        cluster_of(&self.history.folder)
    }

    fn is_deleted(&self) -> bool {
        matches!(self.history.end, Some(End::Deleting | End::Deleted))
    }

    fn end_ms(&self) -> Option<u64> {
        self.window.as_ref().map(|window| *window.end())
    }

    fn has(&self, time_ms: u64) -> bool {
        self.window.as_ref().is_some_and(|window| window.contains(&time_ms))
    }

    /// Whether it went on after a later folder had begun: a copy of the cluster ran beside it.
    fn outlasts(&self, later: &Self) -> bool {
        let begun_ms = later.window.as_ref().map(|window| *window.start() + CLOCK_OFFSET_MS_MAX);
        self.history.folder != later.history.folder && begun_ms.is_some() && self.end_ms() > begun_ms
    }

    /// Whether a later folder went on from before its end: the cluster was started from an old copy of its data.
    fn is_undone_by(&self, later: &Self) -> bool {
        let id_of = |it: &Self| it.history.folder.rsplit_once('-').map(|(id, _)| id.to_owned());
        let is_behind = |(group, (_, first)): (&GroupId, &(u64, Option<u64>))| {
            first.zip(self.indexes.get(group)).is_some_and(|(first, (last, _))| first < *last)
        };
        self.rank < later.rank && id_of(self) == id_of(later) && later.indexes.iter().any(is_behind)
    }

    /// What it has, and the flag that picks it.
    fn offer(&self) -> Option<String> {
        let (first, last) = self.window.clone()?.into_inner();
        Some(format!(
            "--from {} has {} from {} to {}",
            self.history.folder,
            self.name(),
            time(first),
            time(last)
        ))
    }
}

fn offers<'a>(candidates: impl IntoIterator<Item = &'a Candidate<'a>>) -> String {
    const OFFERS_MAX: usize = 8;
    let mut offers: Vec<String> = candidates.into_iter().filter_map(Candidate::offer).collect();
    offers.drain(..offers.len().saturating_sub(OFFERS_MAX));
    offers.iter().map(|offer| format!("; {offer}")).collect()
}

impl Catalog {
    /// Chooses the sources of a restore.
    pub fn choose_sources(&self, query: &SourceQuery) -> Result<Sources, NoSource> {
        let all = self.candidates(query);
        self.check_present_tables(query, &all)?;
        let sources = self.choose_cluster(query, &all).and_then(|cluster| {
            let of_cluster: Vec<&Candidate> = all.iter().filter(|it| it.cluster() == cluster).collect();
            let mut sources = self.choose_tables(query, cluster, &of_cluster)?;
            let mut named: BTreeSet<&TableName> =
                of_cluster.iter().map(|candidate| candidate.name()).collect();
            for other in all.iter().rev().filter(|it| !it.is_deleted() && named.insert(it.name())) {
                let why = format!("only another cluster has it{}", offers([other]));
                sources.passed_over.push((other.name().clone(), why));
            }
            Ok(sources)
        });
        let is_in_own_folder =
            |it: &Source| self.archive.histories[&it.history].folder == self.archive.folder;
        // A new cluster's empty tables may stand in for the lost ones, of which only the unreadable manifest knows.
        let has_items = |source: &Source| self.archive.size(source.history).0.items > 0;
        let is_in_use_here = |sources: &Sources| {
            sources.tables.iter().all(is_in_own_folder) && sources.tables.iter().any(has_items)
        };
        let is_certain =
            query.window.is_some() || (!query.keeps_names && sources.as_ref().is_ok_and(is_in_use_here));
        let matters = |folder: &&String| {
            folder.is_empty() || query.from.as_ref().is_none_or(|from| is_named(folder, from))
        };
        match query.unreadable.iter().find(|(folder, _)| matters(folder)).filter(|_| !is_certain) {
            Some((_, why)) => Err(NoSource::Unreadable(ArchiveFault::RecoveryUnavailable.with(format!(
                "A part of the archive cannot be read, and may have a later state: {why}{}",
                offers(&all)
            )))),
            None => sources,
        }
    }

    /// The histories that a query may mean, the oldest first.
    fn candidates(&self, query: &SourceQuery) -> Vec<Candidate<'_>> {
        let archive = &self.archive;
        let meant = archive.histories.iter().filter(|(id, history)| {
            history.recovery.is_some()
                && (query.tables.is_empty() || query.tables.contains(&history.definition.name))
                && query.from.as_ref().is_none_or(|from| is_named(&history.folder, from))
                && query.window.is_none_or(|window| window == **id)
        });
        // A plan may come from a node whose clock is ahead.
        let present_ms = query.now_ms + query.window.map_or(0, |_| CLOCK_OFFSET_MS_MAX);
        let mut candidates: Vec<_> = meant
            .map(|(id, history)| {
                let is_live = archive.open_history(*id).is_some_and(|it| it.end.is_none());
                let mut window = archive.window(*id, query.now_ms);
                if let Some(times) = window.as_mut().filter(|_| archive.open_history(*id).is_some()) {
                    // A job waits for the archive.
                    *times = *times.start()..=present_ms.max(*times.end()).max(archive.newest_stamp_ms(*id));
                }
                let indexes = history.members.keys().filter_map(|group| {
                    let progress = archive.progress.get(&(*id, *group))?;
                    Some((*group, (progress.log.chunked, progress.bases.first().map(|base| base.start))))
                });
                let rank = rank_of(archive, &history.folder);
                Candidate { id: *id, history, window, is_live, rank, indexes: indexes.collect() }
            })
            .collect();
        // A deleted table whose period has passed is about to be forgotten.
        candidates.retain(|it| {
            it.window.is_some() || it.history.end != Some(End::Deleted) || archive.restorable(it.id).is_none()
        });
        candidates.sort_by_key(|it| (it.rank, it.history.began_ms));
        candidates
    }

    /// A name means the table that has it here, if that existed at the moment.
    fn check_present_tables(&self, query: &SourceQuery, all: &[Candidate]) -> Result<(), NoSource> {
        if query.keeps_names || query.from.is_some() || query.window.is_some() {
            return Ok(());
        }
        for name in query.tables.iter().filter(|name| self.table(name).is_some()) {
            let table = self.archivable(name).map_err(NoSource::Refused)?;
            let is_earlier = |ms| ms < table.created_ms && all.iter().any(|it| it.name() == name);
            if table.archiving.recovery.is_none() && !query.time_ms.is_some_and(is_earlier) {
                let former = offers(all.iter().filter(|it| it.name() == name));
                let message = format!("Point in time recovery is not enabled for table '{name}'{former}");
                return Err(refused(ArchiveFault::RecoveryUnavailable, message));
            }
        }
        Ok(())
    }

    fn choose_tables(
        &self,
        query: &SourceQuery,
        cluster: &str,
        candidates: &[&Candidate],
    ) -> Result<Sources, NoSource> {
        let mut by_name: BTreeMap<&TableName, Vec<&Candidate>> =
            query.tables.iter().map(|name| (name, Vec::new())).collect();
        candidates.iter().for_each(|it| by_name.entry(it.name()).or_default().push(it));
        let latest = Latest::of(self, query, &by_name);
        let is_own = self.cluster_id.split('.').next() == Some(cluster);
        let (tables, left_out, passed_over) = Default::default();
        let mut sources = Sources { cluster: cluster.to_owned(), is_own, tables, left_out, passed_over };
        let mut refusal = None;
        for (name, histories) in by_name {
            let verdict = match (histories.last(), query.time_ms) {
                (None, _) => {
                    Verdict::LeaveOut(ArchiveFault::TableNotFound, format!("Table not found: {name}"))
                }
                (Some(_), Some(time_ms)) => self.at_time(query, &histories, time_ms),
                (Some(newest), None) => self.at_latest(query, &histories, newest, &latest),
            };
            let (list, fault, why) = match verdict {
                Verdict::Restore(history, time_ms) => {
                    sources.tables.push(Source { table: name.clone(), history, time_ms });
                    continue;
                }
                Verdict::LeaveOut(fault, why) => (&mut sources.left_out, fault, why),
                Verdict::PassOver(fault, why) => (&mut sources.passed_over, fault, why),
            };
            let is_only = query.tables.len() == 1;
            refusal.get_or_insert(refused(
                fault,
                if is_only { why.clone() } else { format!("table {name}: {why}") },
            ));
            list.push((name.clone(), why));
        }
        match refusal.filter(|_| !query.tables.is_empty() || sources.tables.is_empty()) {
            Some(refusal) => Err(refusal),
            None => Ok(sources),
        }
    }

    fn at_time(&self, query: &SourceQuery, histories: &[&Candidate], time_ms: u64) -> Verdict {
        let having: Vec<&Candidate> = histories.iter().copied().filter(|it| it.has(time_ms)).collect();
        if let Some(newest) = having.last() {
            return two_pasts(&having, newest).unwrap_or_else(|| self.if_intact(query, newest, time_ms));
        }
        let Some(newest) = histories.iter().rev().find_map(|it| it.window.as_ref()) else {
            return Verdict::LeaveOut(ArchiveFault::RecoveryUnavailable, INCOMPLETE.to_owned());
        };
        let [asked, earliest, latest] = [time_ms, *newest.start(), *newest.end()].map(time);
        let mut why = format!(
            "RestoreDateTime '{asked}' must be within EarliestRestorableDateTime '{earliest}' and \
             LatestRestorableDateTime '{latest}'"
        );
        // AWS's message knows only one window. Alone, it would suggest that the others are gone.
        if histories.iter().filter(|candidate| candidate.window.is_some()).count() > 1 {
            why.push_str(", or within an earlier recovery window that `watertable backup list` shows");
        }
        let created = histories.iter().rfind(|it| it.history.definition.created_ms <= time_ms);
        if created.is_some_and(|it| !(it.is_deleted() && it.end_ms().is_some_and(|ms| ms < time_ms))) {
            Verdict::LeaveOut(ArchiveFault::InvalidRestoreTime, why)
        } else {
            Verdict::PassOver(
                ArchiveFault::InvalidRestoreTime,
                format!("{why}: the table did not exist then"),
            )
        }
    }

    fn at_latest(
        &self,
        query: &SourceQuery,
        histories: &[&Candidate],
        newest: &Candidate,
        latest: &Latest,
    ) -> Verdict {
        let unavailable = ArchiveFault::RecoveryUnavailable;
        let with_offers = |why: &str| format!("{why}{}", offers(histories.iter().copied()));
        if let Some(doubt) = two_pasts(histories, newest) {
            return doubt;
        }
        if newest.is_deleted() && latest.has_current && query.tables.is_empty() {
            return match latest.time_ms.filter(|ms| newest.has(*ms)) {
                Some(time_ms) => self.if_intact(query, newest, time_ms),
                None => Verdict::PassOver(unavailable, "it is deleted: restore it by its name".to_owned()),
            };
        }
        let is_picked = query.window.is_some();
        let is_chosen = is_picked || query.from.as_ref() == Some(&newest.history.folder);
        if let Some(id) = self.backup_of_successor(newest).filter(|_| !is_chosen) {
            let why = format!("a later table of that name has only backups; --backup {id} is the newest");
            return Verdict::LeaveOut(unavailable, with_offers(&why));
        }
        if !newest.is_live && histories.iter().any(|older| older.is_undone_by(newest)) {
            let why = "the cluster was started from an old copy of its data, and has had two pasts";
            return Verdict::LeaveOut(unavailable, with_offers(why));
        }
        if !newest.is_deleted() && !is_picked && newest.rank < latest.rank {
            let why = with_offers("its latest state is not in the archive");
            // After its period, a later folder would have forgotten its deletion.
            let period_ms = newest.history.recovery.map_or(0, |recovery| recovery.period_ms);
            let is_recent = newest.end_ms().is_some_and(|ms| query.now_ms < ms + period_ms);
            return if is_recent {
                Verdict::LeaveOut(unavailable, why)
            } else {
                Verdict::PassOver(unavailable, why)
            };
        }
        let is_given_up = newest.history.end == Some(End::Interrupted) && !is_picked && query.from.is_none();
        let Some(end_ms) = newest.end_ms().filter(|_| !is_given_up) else {
            return Verdict::LeaveOut(unavailable, with_offers(INCOMPLETE));
        };
        match latest.time_ms.map_or(end_ms, |ms| ms.min(end_ms)) {
            _ if newest.is_live && self.archive.is_healing(newest.id) => {
                self.if_intact(query, newest, end_ms)
            }
            _ if newest.is_live => Verdict::Restore(newest.id, None),
            time_ms if newest.has(time_ms) => self.if_intact(query, newest, time_ms),
            time_ms => match self.at_time(query, histories, time_ms) {
                Verdict::PassOver(fault, why) => Verdict::LeaveOut(fault, why),
                verdict @ (Verdict::Restore(..) | Verdict::LeaveOut(..)) => verdict,
            },
        }
    }

    /// The newest backup of a table that took a candidate's name in its cluster.
    fn backup_of_successor(&self, candidate: &Candidate) -> Option<RecordId> {
        let later = self.archive.backups.iter().filter(|(_, backup)| {
            backup.failure.is_none()
                && backup.definition.name == *candidate.name()
                && cluster_of(&backup.folder) == candidate.cluster()
                && backup.definition.created_ms > candidate.history.definition.created_ms
        });
        later.map(|(id, _)| *id).max().filter(|_| !candidate.is_live)
    }

    fn if_intact(&self, query: &SourceQuery, candidate: &Candidate, time_ms: u64) -> Verdict {
        let landmark = candidate.history.landmark_at(time_ms);
        if let Some(landmark) = landmark.filter(|it| it.until_ms < time_ms) {
            let why = format!(
                "a clock had run ahead, so only some moments are known: --time {}",
                time(landmark.time_ms)
            );
            return Verdict::LeaveOut(ArchiveFault::InvalidRestoreTime, why);
        }
        let stamp_ms = landmark.map_or(time_ms, |it| it.stamp_ms);
        let loss = self.archive.loss(candidate.id).filter(|loss| loss.times_ms.contains(&stamp_ms));
        let Some(loss) = loss.filter(|_| query.window.is_none()) else {
            return Verdict::Restore(candidate.id, Some(time_ms));
        };
        let nearest = [loss.times_ms.start().checked_sub(1), loss.times_ms.end().checked_add(1)];
        let intact = nearest.into_iter().flatten().filter(|ms| candidate.has(*ms));
        let offers: String = intact.map(|ms| format!("; --time {} is intact", time(ms))).collect();
        let why = format!("{} cannot be restored, as {}{offers}", time(time_ms), loss.cause);
        Verdict::LeaveOut(ArchiveFault::InvalidRestoreTime, why)
    }
}

const INCOMPLETE: &str = "its copy in the archive was not completed";

/// The latest moment that the tables of a query share.
struct Latest {
    /// That of the cluster's newest folder.
    rank: u64,
    /// Whether a table there is not deleted.
    has_current: bool,
    /// Absent: the present, or each table's end.
    time_ms: Option<u64>,
}

impl Latest {
    fn of(catalog: &Catalog, query: &SourceQuery, by_name: &BTreeMap<&TableName, Vec<&Candidate>>) -> Self {
        let newest: Vec<&Candidate> = by_name.values().filter_map(|it| it.last().copied()).collect();
        let archive = &catalog.archive;
        // A folder counts even if it lacks these tables.
        let folders =
            archive.histories.values().map(|it| &it.folder).chain([&archive.folder]).filter(|folder| {
                newest.first().is_some_and(|it| it.cluster() == cluster_of(folder))
                    && query.from.as_ref().is_none_or(|from| is_named(folder, from))
            });
        let rank = folders.map(|folder| rank_of(archive, folder)).max().unwrap_or(0);
        let is_current = |it: &&&Candidate| it.history.end.is_none() && it.rank == rank;
        let current = || newest.iter().filter(is_current);
        let time_ms = current().filter(|it| !it.is_live).filter_map(|it| it.end_ms()).min();
        Self { rank, has_current: current().next().is_some(), time_ms }
    }
}

fn two_pasts(histories: &[&Candidate], newest: &Candidate) -> Option<Verdict> {
    (!newest.is_live && histories.iter().any(|older| older.outlasts(newest))).then(|| {
        let why = format!("copies of the cluster have run side by side{}", offers(histories.iter().copied()));
        Verdict::LeaveOut(ArchiveFault::RecoveryUnavailable, why)
    })
}

#[cfg(test)]
#[path = "source_test.rs"]
mod tests;
