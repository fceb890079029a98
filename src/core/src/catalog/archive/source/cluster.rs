//! Chooses the cluster that a restore takes its tables from.
//!
//! This cluster is chosen if it has such a table in use, unless another cluster may be its lost predecessor. A new cluster that
//! has applied its template has all the names, but none of the items.

use std::collections::{BTreeMap, BTreeSet};

use super::{Candidate, NoSource, SourceQuery, cluster_of, refused, time};
use crate::{
    catalog::{
        Catalog,
        archive::{ArchiveFault, Restore, Task},
    },
    model::{id::TableId, limits::ARCHIVE_RETENTION_MS},
    stream::CLOCK_OFFSET_MS_MAX,
};

/// A cluster that has archived nothing for this long may be lost.
const SILENCE_MS: u64 = 5 * 60 * 1000;
/// A restore has taken a table's last state if its moment is at most this long before the end of the window. The tables of one
/// restore share a moment, and their windows end at slightly different times.
const LAST_STATE_MS: u64 = 60 * 1000;

type Candidates<'a> = [&'a Candidate<'a>];

impl Candidate<'_> {
    fn created_ms(&self) -> u64 {
        self.history.definition.created_ms
    }
}

impl Catalog {
    pub(super) fn choose_cluster<'a>(
        &'a self,
        query: &SourceQuery,
        all: &'a [Candidate],
    ) -> Result<&'a str, NoSource> {
        // A window that ends before the moment still counts: it may be that of the lost cluster, which a rehearsal has outlived.
        let existed = |candidate: &&Candidate| {
            query.time_ms.is_none_or(|ms| candidate.created_ms() <= ms || candidate.has(ms))
        };
        let mut fitting: Vec<&Candidate> = all.iter().filter(existed).collect();
        if fitting.is_empty() {
            fitting = all.iter().collect();
        }
        let (own, others): (Vec<&Candidate>, Vec<&Candidate>) =
            fitting.iter().partition(|candidate| candidate.cluster() == self.own_cluster());
        let is_taken = |candidate: &&Candidate| self.table(candidate.name()).is_some();
        // No restore can make these tables of this cluster again under their names.
        let is_own_excluded = query.keeps_names && own.iter().all(is_taken);
        if let Some(cluster) = self.begun_restore(&others).filter(|_| is_own_excluded) {
            return Ok(cluster);
        }
        if !own.is_empty() && self.is_own_beyond_doubt(query, &own, &others) {
            return Ok(self.own_cluster());
        }
        if is_own_excluded && !others.is_empty() && !others.iter().any(is_taken) {
            return self.only_cluster(query, &others);
        }
        self.only_cluster(query, &fitting)
    }

    fn own_cluster(&self) -> &str {
        self.cluster_id.split('.').next().unwrap_or_default()
    }

    /// The restore that has made one of this cluster's tables from another cluster's, or is making it; with that cluster.
    fn restore_from_elsewhere(&self, table: TableId) -> Option<(&Restore, &str)> {
        let jobs = self.archive.jobs.values().filter(|job| job.failure().is_none());
        let mut restores = jobs.filter_map(|job| match &job.task {
            Task::Restore(restore) => Some(restore),
            Task::Export(_) | Task::Import(_) => None,
        });
        let restore = restores.find(|restore| restore.target.definition.table == table)?;
        let of_backup = || Some(&self.archive.backups.get(&restore.backup?)?.folder);
        let of_history = self.archive.histories.get(&restore.cut.history).map(|history| &history.folder);
        let cluster = cluster_of(of_history.or_else(of_backup)?);
        (cluster != self.own_cluster()).then_some((restore, cluster))
    }

    /// The cluster from which an earlier run of the same command has restored one of these tables.
    fn begun_restore<'a>(&self, others: &Candidates<'a>) -> Option<&'a str> {
        let is_restored = |candidate: &&&Candidate| {
            let restore =
                self.table(candidate.name()).and_then(|table| self.restore_from_elsewhere(table.id));
            restore.is_some_and(|(restore, _)| restore.cut.history == candidate.id)
        };
        others.iter().find(is_restored).map(|candidate| candidate.cluster())
    }

    fn is_own_beyond_doubt(&self, query: &SourceQuery, own: &Candidates, others: &Candidates) -> bool {
        // A rehearsal creates its tables after their originals.
        let is_copy = |other: &Candidate| {
            own.iter()
                .any(|original| original.name() == other.name() && original.created_ms() < other.created_ms())
        };
        let mut originals = others.iter().filter(|other| !is_copy(other));
        if !own.iter().any(|candidate| candidate.is_live) {
            return originals.all(|other| own.iter().any(|candidate| self.continues(candidate, other)));
        }
        !originals.any(|other| self.may_be_lost_source(query, own, other))
    }

    /// Whether one of this cluster's tables was restored from the last state of its name in all other clusters.
    fn continues(&self, own: &Candidate, other: &Candidate) -> bool {
        let Some((restore, _)) = self.restore_from_elsewhere(own.history.definition.table) else {
            return false;
        };
        let restored_ms = restore.time_ms().unwrap_or(0);
        own.name() == other.name()
            && other.end_ms().is_none_or(|end_ms| end_ms <= restored_ms + LAST_STATE_MS)
    }

    /// Whether the operator may want another cluster's table, although this cluster has tables in use.
    fn may_be_lost_source(&self, query: &SourceQuery, own: &Candidates, other: &Candidate) -> bool {
        let Some(end_ms) = other.end_ms().filter(|_| !other.is_deleted()) else { return false };
        let namesakes: Vec<&Candidate> =
            own.iter().copied().filter(|candidate| candidate.name() == other.name()).collect();
        let compared = if namesakes.is_empty() { own } else { &namesakes[..] };
        // Whoever has restored these tables has made the choice.
        if compared
            .iter()
            .any(|candidate| self.restore_from_elsewhere(candidate.history.definition.table).is_some())
        {
            return false;
        }
        let first_ms = compared.iter().map(|candidate| candidate.created_ms()).min().unwrap_or(0);
        // A predecessor is older.
        if first_ms <= other.created_ms() {
            return false;
        }
        let is_empty = compared.iter().all(|candidate| self.archive.size(candidate.id).0.items == 0);
        let has_stopped = end_ms < first_ms + CLOCK_OFFSET_MS_MAX || end_ms + SILENCE_MS < query.now_ms;
        let is_recent = query.now_ms < end_ms + ARCHIVE_RETENTION_MS;
        is_empty || (has_stopped && is_recent)
    }

    /// The cluster of some candidates. Errors: there are none, or several.
    fn only_cluster<'a>(&self, query: &SourceQuery, fitting: &Candidates<'a>) -> Result<&'a str, NoSource> {
        let clusters: BTreeSet<&str> = fitting.iter().map(|candidate| candidate.cluster()).collect();
        let successor =
            clusters.iter().find(|cluster| query.prefers_successor && is_successor(cluster, fitting));
        if let Some(cluster) = successor {
            return Ok(cluster);
        }
        match (clusters.first(), clusters.len(), query.tables.first()) {
            (Some(only), 1, _) => Ok(only),
            (None, ..) if query.from.is_some() => Err(refused(
                ArchiveFault::TableNotFound,
                "--from names no cluster and no folder with such a table: see `watertable backup list`"
                    .to_owned(),
            )),
            (None, _, Some(table)) => Err(NoSource::Refused(ArchiveFault::no_table(table))),
            (None, _, None) => Err(refused(
                ArchiveFault::TableNotFound,
                "the archive has no table with point-in-time recovery: is it the right one? `watertable backup list` shows its backups, which `restore --backup` takes".to_owned(),
            )),
            (Some(_), ..) => {
                let listed: Vec<String> =
                    clusters.iter().map(|cluster| self.describe_cluster(cluster, fitting)).collect();
                let message = format!(
                    "Several clusters have such tables. Pick one on the command line: {}",
                    listed.join("; ")
                );
                Err(refused(ArchiveFault::RecoveryUnavailable, message))
            }
        }
    }

    fn describe_cluster(&self, cluster: &str, candidates: &Candidates) -> String {
        let of_cluster = || candidates.iter().filter(|candidate| candidate.cluster() == cluster);
        // The candidates are sorted by age, so the last history of each name stays.
        let sizes = of_cluster().map(|candidate| (candidate.name(), self.archive.size(candidate.id).0.items));
        let sizes: BTreeMap<_, u64> = sizes.collect();
        let (count, items) = (sizes.len(), sizes.values().sum::<u64>());
        let created =
            of_cluster().map(|candidate| candidate.created_ms()).min().map(time).unwrap_or_default();
        let end = of_cluster()
            .filter_map(|candidate| candidate.end_ms())
            .max()
            .map_or("no moment".to_owned(), time);
        let own = if cluster == self.own_cluster() { " (this one)" } else { "" };
        format!(
            "--from {cluster}{own} has {count} with about {items} items, first created at {created}, up to {end}"
        )
    }
}

/// Whether a cluster has created its tables only after all other clusters had ended.
fn is_successor(cluster: &str, candidates: &Candidates) -> bool {
    let (of_cluster, others): (Vec<&Candidate>, Vec<&Candidate>) =
        candidates.iter().partition(|candidate| candidate.cluster() == cluster);
    let first_ms = of_cluster.iter().map(|candidate| candidate.created_ms()).min().unwrap_or(0);
    others.iter().all(|other| other.end_ms().unwrap_or(other.created_ms()) <= first_ms)
}
