//! The term in which a replica leads and serves: when it begins and ends, and which entry the table's streams need
//! next. The replica's loop says what it sees; here are the decisions.
//!
//! A term that was lost is never served again: what was evaluated in it may be missing from the log, or be there.

use std::{ops::Not, time::Duration};

use tokio::time::Instant;
use watertable_core::{
    catalog::Table,
    model::{HashRange, StreamViewType, id::GroupId},
    partition::Control,
};

use super::handle::may_be_logged;
use crate::raft::{ProposeError, Published};

/// Pause before a refused entry that opens or closes a shard is proposed again. A leader that hands over its leadership
/// refuses everything until that is done.
const SHARD_RETRY: Duration = Duration::from_millis(50);

/// Whether a partition's log knows all indexes of its table. Until then nothing is written: the indexes would miss it.
pub(crate) fn knows_indexes(table: &Table, published: &Published) -> bool {
    table.index_revision <= published.indexing.indexes.revision
}

/// See the top of this file.
#[derive(Debug, Default)]
pub(crate) struct Term {
    served: Option<u64>,
    /// The newest term that was lost.
    lost: u64,
    /// The view type of the stream that is open once everything proposed is applied.
    pub view_type: Option<StreamViewType>,
    /// The timestamp of the newest proposed entry, ms since 1970.
    now_ms: u64,
    /// Whether an entry that opens or closes a shard is in flight.
    shard_pending: bool,
    /// When a refused entry that opens or closes a shard may be proposed again.
    shard_retry: Option<Instant>,
}

impl Term {
    /// The term being served.
    pub fn served(&self) -> Option<u64> {
        self.served
    }

    /// Whether the served term is over. `led`: the term that this replica leads.
    pub fn is_over(&self, led: Option<u64>) -> bool {
        self.served.is_some() && self.served != led
    }

    /// Ends the served term, if there is one, and returns it.
    pub fn lose(&mut self) -> Option<u64> {
        let lost = self.served.take()?;
        self.lost = self.lost.max(lost);
        Some(lost)
    }

    /// Begins to serve the term that this replica leads, once its first entry is applied: everything from earlier terms
    /// is applied, too. Returns the term if it begins now.
    pub fn begin(&mut self, led: Option<u64>, published: &Published) -> Option<u64> {
        let term = led.filter(|term| self.served.is_none() && *term > self.lost)?;
        published.applied.filter(|applied| applied.term == term)?;
        self.served = Some(term);
        self.now_ms = published.now_ms;
        self.view_type = published.open_shard().map(|shard| shard.view_type);
        self.shard_pending = false;
        Some(term)
    }

    /// Judges an entry of the served term that was not applied; returns whether the term goes on. A leader whose lease
    /// has run out refuses an entry before it reaches the log, but may still lead. `is_last`: no other entry is in
    /// flight. What was evaluated on top of the entry is to be discarded either way.
    pub fn survives(
        &mut self,
        error: &ProposeError,
        (led, is_last): (Option<u64>, bool),
        is_shard: bool,
        (published, now): (&Published, Instant),
    ) -> bool {
        if may_be_logged(error) || !is_last || self.served.is_none() || self.is_over(led) {
            return false;
        }
        if is_shard {
            self.shard_pending = false;
            self.shard_retry = Some(now + SHARD_RETRY);
        }
        self.view_type = published.open_shard().map(|shard| shard.view_type);
        true
    }

    /// The timestamp of the next entry: never less than that of the entry before.
    pub fn stamp(&mut self, now_ms: u64) -> u64 {
        self.now_ms = self.now_ms.max(now_ms);
        self.now_ms
    }

    /// The timestamp of the newest entry.
    pub fn now_ms(&self) -> u64 {
        self.now_ms
    }

    /// The next entry needed to make the indexes and the shards in the log match the catalog. It counts as in flight from
    /// now on.
    pub fn shard_entry(
        &mut self,
        table: &Table,
        (group, range): (GroupId, HashRange),
        published: &Published,
    ) -> Option<Control> {
        if self.shard_pending || self.shard_retry.is_some() {
            return None;
        }
        let indexes =
            knows_indexes(table, published).not().then(|| Control::Indexes(table.known_indexes(range.first)));
        let streams = || {
            table.streams.iter().find_map(|stream| {
                let stream_ms = stream.stream_ms;
                match published.shard(stream_ms) {
                    Some(shard) if shard.closed.is_none() && stream.ended_ms.is_some() => {
                        Some(Control::CloseShard { stream_ms })
                    }
                    None if !stream.shards.contains_key(&group) && stream_ms > published.newest_stream_ms => {
                        Some(Control::OpenShard { stream_ms, view_type: stream.view_type })
                    }
                    Some(_) | None => None,
                }
            })
        };
        let due = indexes.or_else(streams);
        self.shard_pending = due.is_some();
        due
    }

    /// An entry that opens or closes a shard was applied.
    pub fn shard_applied(&mut self) {
        self.shard_pending = false;
    }

    /// When to look for a shard entry again, after one was refused.
    pub fn shard_retry(&self) -> Option<Instant> {
        self.shard_retry
    }

    /// That moment has come.
    pub fn retry_shard(&mut self) {
        self.shard_retry = None;
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;
    use watertable_core::{
        catalog::{Options, Stream},
        model::{
            AttributeName, KeyAttribute, KeySchema, KeyType, TableName,
            id::{Position, TableId},
        },
        partition::ShardState,
    };

    const GROUP: GroupId = GroupId(7);
    const HERE: (GroupId, HashRange) = (GROUP, HashRange::FULL);

    fn published(term: u64, index: u64, shards: Vec<ShardState>) -> Published {
        let applied = Some(Position { term, index });
        Published { applied, shards, now_ms: 1000, ..Published::default() }
    }

    fn shard(stream_ms: u64) -> ShardState {
        let view_type = StreamViewType::NewImage;
        ShardState { stream_ms, view_type, opened: 3, closed: None, closed_ms: None }
    }

    fn table(streams: &[(u64, Option<u64>)]) -> Table {
        let stream = |&(stream_ms, ended_ms): &(u64, Option<u64>)| Stream {
            stream_ms,
            view_type: StreamViewType::NewImage,
            ended_ms,
            shards: BTreeMap::new(),
        };
        let name = AttributeName::parse("id").expect("valid");
        Table {
            id: TableId(1),
            name: TableName::parse("orders").expect("valid"),
            key_schema: KeySchema { partition: KeyAttribute { name, kind: KeyType::S }, sort: None },
            created_ms: 1,
            retention_ms: 1000,
            partitions: vec![GROUP],
            streams: streams.iter().map(stream).collect(),
            deleted_ms: None,
            options: Options::default(),
            indexes: BTreeMap::new(),
            index_revision: 0,
            expiry: None,
            index_of: None,
        }
    }

    fn serving() -> Term {
        let mut term = Term::default();
        assert_eq!(term.begin(Some(5), &published(5, 9, vec![shard(10)])), Some(5));
        term
    }

    #[test]
    fn a_term_is_served_once_its_first_entry_is_applied() {
        let mut term = Term::default();
        assert_eq!(term.begin(Some(5), &published(4, 8, vec![])), None, "entries of term 4 may be missing");
        assert_eq!(term.begin(None, &published(5, 9, vec![])), None, "another node leads");
        assert_eq!(term.begin(Some(5), &published(5, 9, vec![])), Some(5));
        assert_eq!(term.begin(Some(5), &published(5, 9, vec![])), None, "it has begun");
    }

    #[test]
    fn a_lost_term_is_not_served_again() {
        let mut term = serving();
        assert!(!term.is_over(Some(5)));
        assert!(term.is_over(None) && term.is_over(Some(6)));
        assert_eq!(term.lose(), Some(5));
        assert_eq!(term.begin(Some(5), &published(5, 12, vec![])), None);
        assert_eq!(term.begin(Some(6), &published(6, 13, vec![])), Some(6));
    }

    #[test]
    fn a_refused_entry_does_not_end_the_term() {
        let (now, state) = (Instant::now(), published(5, 9, vec![]));
        let survives = |error, sight| serving().survives(&error, sight, false, (&state, now));
        assert!(survives(ProposeError::Refused, (Some(5), true)));
        assert!(!survives(ProposeError::Unknown, (Some(5), true)), "the entry may be in the log");
        assert!(!survives(ProposeError::Refused, (None, true)), "it no longer leads");
        assert!(
            !survives(ProposeError::Refused, (Some(5), false)),
            "other entries were evaluated on top of it"
        );
    }

    #[test]
    fn timestamps_never_fall() {
        let mut term = serving();
        assert_eq!(term.stamp(900), 1000, "the leader before had a faster clock");
        assert_eq!([term.stamp(1100), term.stamp(1050)], [1100, 1100]);
    }

    #[test]
    fn shards_follow_the_streams_of_the_table() {
        let open = |stream_ms| Control::OpenShard { stream_ms, view_type: StreamViewType::NewImage };
        let due = |streams: &[_], state: &Published| serving().shard_entry(&table(streams), HERE, state);
        assert_eq!(due(&[(10, None)], &published(5, 9, vec![])), Some(open(10)));
        assert_eq!(due(&[(10, None)], &published(5, 9, vec![shard(10)])), None);
        let closes = Some(Control::CloseShard { stream_ms: 10 });
        assert_eq!(due(&[(10, Some(20)), (30, None)], &published(5, 9, vec![shard(10)])), closes);
        let trimmed = Published { newest_stream_ms: 10, ..published(5, 9, vec![]) };
        assert_eq!(due(&[(10, Some(20))], &trimmed), None, "it had its shard here, which is trimmed");
    }

    #[test]
    fn a_refused_shard_entry_is_proposed_again_after_a_pause() {
        let (state, table) = (published(5, 9, vec![]), table(&[(10, None)]));
        let (mut term, now) = (serving(), Instant::now());
        assert!(term.shard_entry(&table, HERE, &state).is_some());
        assert_eq!(term.shard_entry(&table, HERE, &state), None, "it is in flight");
        assert!(term.survives(&ProposeError::Refused, (Some(5), true), true, (&state, now)));
        assert_eq!(term.shard_entry(&table, HERE, &state), None, "it waits");
        assert_eq!(term.shard_retry(), Some(now + SHARD_RETRY));
        term.retry_shard();
        assert!(term.shard_entry(&table, HERE, &state).is_some());
    }
}
