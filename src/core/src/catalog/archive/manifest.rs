//! Manifests: the records of a cluster as they are stored in its folder, so that the archive can be read without it.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::{Archive, Backup, History, Progress, RecordId};
use crate::model::id::{GroupId, HistoryId};

/// Histories change all the time and backups seldom, so each kind has manifests of its own.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum ManifestKind {
    Tables,
    Backups,
}

impl ManifestKind {
    pub const ALL: [Self; 2] = [Self::Tables, Self::Backups];
}

/// The records of one kind.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Manifest {
    pub records: Vec<Record>,
}

/// A record, or that it is gone.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Record {
    History(HistoryId, Box<History>, BTreeMap<GroupId, Progress>),
    Backup(RecordId, Box<Backup>),
    NoHistory(HistoryId),
    NoBackup(RecordId),
}

impl Archive {
    fn history_record(&self, id: HistoryId) -> Option<Record> {
        let history = History { waiting: BTreeSet::new(), ..self.histories.get(&id)?.clone() };
        let progress =
            history.members.keys().filter_map(|it| Some((*it, self.progress.get(&(id, *it))?.clone())));
        let progress = progress.collect();
        Some(Record::History(id, history.into(), progress))
    }

    /// What can be restored from a folder.
    pub fn manifest(&self, folder: &str, kind: ManifestKind) -> Manifest {
        let records = match kind {
            ManifestKind::Tables => {
                let listed =
                    self.histories.iter().filter(|(_, it)| it.folder == folder && it.recovery.is_some());
                listed.filter_map(|(id, _)| self.history_record(*id)).collect()
            }
            ManifestKind::Backups => {
                let listed = self.backups.iter().filter(|(_, it)| it.folder == folder && it.is_complete());
                listed
                    .map(|(id, it)| Record::Backup(*id, Backup { is_stored: true, ..it.clone() }.into()))
                    .collect()
            }
        };
        Manifest { records }
    }

    /// The histories in this cluster's folder whose tables have point-in-time recovery, and can be restored.
    pub fn ready_windows(&self) -> BTreeSet<HistoryId> {
        let own = self.histories.iter().filter(|(_, it)| it.folder == self.folder && it.recovery.is_some());
        // A history that a stream has begun may be restorable only up to a time before its window.
        let is_ready = |id: &HistoryId| self.restorable(*id).map(|it| *it.end()) >= self.opening_ms(*id);
        own.map(|(id, _)| *id).filter(is_ready).collect()
    }

    /// The other clusters' folders that it has records of.
    pub fn other_folders(&self) -> BTreeSet<&str> {
        let folders =
            self.histories.values().map(|it| &it.folder).chain(self.backups.values().map(|it| &it.folder));
        folders.filter(|folder| **folder != self.folder).map(String::as_str).collect()
    }

    /// What must be [adopted](Self::adopt) so that its records of a folder are those of a manifest.
    pub fn differences(&self, folder: &str, kind: ManifestKind, manifest: Manifest) -> Vec<Record> {
        let removal = |record: &Record| match record {
            Record::History(id, ..) | Record::NoHistory(id) => (Some(*id), None),
            Record::Backup(id, _) | Record::NoBackup(id) => (None, Some(*id)),
        };
        let mut known: BTreeMap<_, _> = self
            .manifest(folder, kind)
            .records
            .into_iter()
            .map(|record| (removal(&record), record))
            .collect();
        let mut records = manifest.records;
        records.retain(|record| known.remove(&removal(record)).as_ref() != Some(record));
        let gone = known
            .into_keys()
            .filter_map(|(history, backup)| history.map(Record::NoHistory).or(backup.map(Record::NoBackup)));
        records.extend(gone);
        records
    }

    /// Stores a record of another cluster. This cluster's own are never changed that way.
    pub fn adopt(&mut self, record: Record) {
        let (known, given) = match &record {
            Record::History(id, history, _) => {
                (self.histories.get(id).map(|it| &it.folder), Some(&history.folder))
            }
            Record::NoHistory(id) => (self.histories.get(id).map(|it| &it.folder), None),
            Record::Backup(id, backup) => (self.backups.get(id).map(|it| &it.folder), Some(&backup.folder)),
            Record::NoBackup(id) => (self.backups.get(id).map(|it| &it.folder), None),
        };
        if [known, given].contains(&Some(&self.folder)) {
            return;
        }
        match record {
            Record::History(id, history, progress) => {
                self.remove_history(id);
                self.histories.insert(id, *history);
                progress
                    .into_iter()
                    .for_each(|(group, progress)| self.progress.insert((id, group), progress));
            }
            Record::NoHistory(id) => self.remove_history(id),
            Record::Backup(id, backup) => self.backups.insert(id, *backup),
            Record::NoBackup(id) => drop(self.backups.remove(&id)),
        }
    }
}
