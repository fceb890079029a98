//! What a sink saves in the destination, and what a session concludes from that.

use serde::{Deserialize, Serialize};
use watertable_core::model::TableName;

use crate::{Error, change::Key, definition::Table, suspects::SavedSuspects};

/// The form in which progress is saved. Earlier forms lack only members that have defaults.
const VERSION: u32 = 2;

/// How far a destination has a table. It is saved there as JSON, so its names stay.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Progress {
    version: u32,
    /// Random. It names the consumer.
    pub id: String,
    pub table: Table,
    /// How many copies were begun.
    pub copy: u32,
    /// See `ConsumerOpened.timeline`.
    pub timeline: String,
    /// The destination has all changes before it, and perhaps later ones. Absent: a copy is due.
    pub position: Option<String>,
    /// It has all changes up to this time, ms since 1970. Absent: the copy is not complete.
    pub resolved_ms: Option<u64>,
    /// What shows that a destination without transactions still has all this: see its file.
    pub witness: u64,
    /// In NATS: the stream that has stored the last message.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stream: Option<String>,
    /// How many tables the sink has, if there are several.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tables: Option<usize>,
    /// The copy that is due, if a session has decided on one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub due: Option<DueCopy>,
    /// Some keys that a mirror has: see `sentinels`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub sentinels: Vec<Key>,
    /// Hashes of the keys that were refused since the last item was accepted: see `refusals`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub refused: Vec<u64>,
    /// Present while the destination counts as broken.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub suspects: Option<SavedSuspects>,
    /// Whether `sentinels` is kept up to date. Version 0.4 does not do that.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_sentinels: bool,
    /// The failure table of the process that has saved this.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub failure_table: Option<TableName>,
    /// Whether a change has gone to a failure table since the copy began.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_failures: bool,
    /// Rises with each commit that has items of a failure table: see `lost_rows`.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub retry_count: u64,
    /// Whether the cluster has stored that count, too.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_count_in_cluster: bool,
}

#[expect(clippy::trivially_copy_pass_by_ref, reason = "serde passes a reference")]
fn is_zero(count: &u64) -> bool {
    *count == 0
}

/// A new copy of which the mirror shows nothing yet.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct DueCopy {
    /// The table and the options of that copy.
    pub table: Table,
    pub timeline: String,
    /// Why it is due, for people.
    pub cause: String,
}

impl Progress {
    pub(crate) fn new(table: &Table) -> Self {
        Self {
            version: VERSION,
            id: random_id(),
            table: table.clone(),
            copy: 0,
            timeline: String::new(),
            position: None,
            resolved_ms: None,
            witness: 0,
            stream: None,
            tables: None,
            due: None,
            sentinels: Vec::new(),
            refused: Vec::new(),
            suspects: None,
            has_sentinels: false,
            failure_table: None,
            has_failures: false,
            retry_count: 0,
            is_count_in_cluster: false,
        }
    }

    /// The progress in a mirror that is made anew, and is empty.
    pub(crate) fn reset(&self, table: &Table) -> Self {
        if table.target_name() != self.table.target_name() {
            // The mirror of the former name stays, and must not pass for that of this progress.
            return Self::new(table);
        }
        Self { id: self.id.clone(), ..Self::new(table) }
    }

    /// Whether a session has begun to fill the destination.
    pub(crate) fn is_begun(&self) -> bool {
        self.copy > 0
    }

    /// The table with the options that the sink must have to go on.
    pub(crate) fn expected_table(&self) -> &Table {
        self.due.as_ref().map_or(&self.table, |due| &due.table)
    }

    /// The timeline that the table must have for the sink to go on.
    pub(crate) fn expected_timeline(&self) -> &str {
        self.due.as_ref().map_or(&self.timeline, |due| &due.timeline)
    }

    /// Errors: a sink of this table, with its options, cannot go on from here.
    pub(crate) fn check_options(&self, table: &Table) -> Result<(), Error> {
        let earlier = &self.expected_table().selection;
        if !self.is_begun() || table.selection.continues(earlier) {
            return Ok(());
        }
        Err(Error::Invalid(format!(
            "the sink of table {} was begun with other options ({}): give the same options, or give --copy-again to \
             discard the saved progress and copy the table again",
            table.name,
            earlier.flags(&table.name)
        )))
    }

    /// Notes that a new copy is due. The mirror keeps its rows until that copy has ended.
    pub(crate) fn demand_copy(&mut self, copy: DueCopy) {
        self.position = None;
        self.due = Some(copy);
    }

    /// The progress at the beginning of the next copy.
    pub(crate) fn next_copy(&self, table: &Table, position: String, timeline: String) -> Self {
        Self {
            id: self.id.clone(),
            copy: self.copy + 1,
            timeline,
            position: Some(position),
            witness: self.witness,
            retry_count: self.retry_count,
            ..Self::new(table)
        }
    }

    pub(crate) fn encode(&self) -> String {
        serde_json::to_string(&Self { version: VERSION, ..self.clone() }).expect("plain values serialize")
    }

    pub(crate) fn decode(text: &str) -> Result<Self, Error> {
        let why = match serde_json::from_str::<Self>(text) {
            Ok(progress) if progress.version <= VERSION => return Ok(progress),
            Ok(_) => "a newer version of Watertable wrote it".to_owned(),
            Err(error) => error.to_string(),
        };
        Err(Error::Stopped(format!("the progress in the destination cannot be read: {why}")))
    }
}

/// Compares two looks of a standby at the progress of its tables.
///
/// Errors: the active sink has more tables than the standby has. After a takeover, the other tables would get no changes.
/// Only a progress that has moved proves that. One that stands still may be of a sink that the user is replacing on purpose.
pub(crate) fn check_tables_of_standby(before: &[Progress], now: &[Progress]) -> Result<(), Error> {
    for (earlier, progress) in before.iter().zip(now) {
        let has_moved = earlier.id == progress.id && earlier.resolved_ms != progress.resolved_ms;
        // NATS and OpenSearch save one table after another, so a new count may not have reached all tables yet.
        let is_settled = earlier.tables == progress.tables;
        let Some(count) = progress.tables.filter(|_| has_moved && is_settled) else { continue };
        let own_count = now.iter().filter(|other| other.tables == Some(count)).count();
        if own_count < count {
            return Err(Error::Invalid(format!(
                "the active sink of table {} has {count} tables, and this command lacks some of them. Give a standby the same \
                 tables. To go on with fewer tables, stop the active sink first",
                progress.table.name
            )));
        }
    }
    Ok(())
}

#[expect(clippy::disallowed_methods, reason = "sinks run outside the simulator")]
pub(crate) fn random_id() -> String {
    format!("{:012x}", rand::random::<u64>() >> 16)
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    pub(crate) const SAVED: &str = r#"{"version":1,"id":"a","table":{"name":"orders","key":{"partition":{"name":"id","kind":"S"},"sort":null},"selection":{"filters":["{}"],"columns":[{"name":"n","kind":"bigint"}],"format":"Plain"}},"copy":2,"timeline":"t","position":"p","resolved_ms":5,"witness":7}"#;

    #[test]
    fn saved_progress_stays_readable() {
        assert_eq!(Progress::decode(SAVED).unwrap().encode(), SAVED.replacen('1', "2", 1));
        assert!(Progress::decode(&SAVED.replacen('1', "3", 1)).is_err());
    }

    #[test]
    fn a_standby_needs_all_tables_of_a_sink_that_is_seen_to_commit() {
        let earlier = Progress { tables: Some(2), ..Progress::decode(SAVED).unwrap() };
        let later = Progress { resolved_ms: Some(6), ..earlier.clone() };
        let before = [earlier.clone(), earlier];
        let now = [later.clone(), later];
        assert!(check_tables_of_standby(&before, &now).is_ok());
        assert!(check_tables_of_standby(&before[..1], &before[..1]).is_ok());
        assert!(check_tables_of_standby(&before[..1], &now[..1]).is_err());
    }

    #[test]
    fn a_due_copy_brings_its_options_and_keeps_older_versions_from_ignoring_them() {
        let mut progress = Progress::decode(SAVED).unwrap();
        let earlier = progress.table.clone();
        let mut table = earlier.clone();
        table.selection.omitted.insert(watertable_core::model::AttributeName::parse("email").unwrap());
        assert!(progress.check_options(&table).is_err());

        progress.demand_copy(DueCopy {
            table: table.clone(),
            timeline: "u".to_owned(),
            cause: String::new(),
        });
        let progress = Progress::decode(&progress.encode()).unwrap();
        assert!(progress.check_options(&table).is_ok() && progress.check_options(&earlier).is_err());
        assert_eq!((progress.version, progress.expected_timeline(), &progress.position), (2, "u", &None));
    }
}
