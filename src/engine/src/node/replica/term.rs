//! The term in which a replica leads and serves requests, and the schema changes that its log still needs.

use std::time::Duration;

use tokio::time::Instant;
use watertable_core::{
    catalog::{Stream, Table},
    model::{HashRange, StreamViewType},
    partition::Control,
    stream::EraId,
};
use watertable_raft::{PartitionState, ProposeError};

/// Delay before a refused schema change is proposed again. A leader refuses everything while it transfers its
/// leadership.
const RETRY_DELAY: Duration = Duration::from_millis(50);

/// Whether a partition has logged all indexes of its table. Until then nothing is written: the indexes would miss it.
pub(crate) fn has_logged_indexes(table: &Table, published: &PartitionState) -> bool {
    table.index_revision <= published.indexing.indexes.revision
}

/// Whether a stream that the catalog lacks was lost in a recovery. A catalog that is only behind knows of nothing later.
fn is_stream_lost(table: &Table, stream_ms: u64) -> bool {
    table.deleted_ms.is_some() || table.streams.last().is_some_and(|it| it.stream_ms > stream_ms)
}

/// The next entry that opens or closes a shard. Each stream that `has_shard` selects gets one, even if it has ended: the catalog
/// may list a shard that this log has lost in a recovery, and readers must find its end.
pub(super) fn shard_change(
    table: &Table,
    published: &PartitionState,
    has_shard: impl Fn(&Stream) -> bool,
) -> Option<Control> {
    if let Some(open) = published.open_shard() {
        let stream = table.streams.iter().find(|stream| stream.stream_ms == open.stream_ms);
        let has_ended =
            stream.map_or_else(|| is_stream_lost(table, open.stream_ms), |it| it.ended_ms.is_some());
        let may_close = published.locks == 0 || !table.is_draining();
        return (has_ended && may_close).then_some(Control::CloseShard { stream_ms: open.stream_ms });
    }
    let next = table.streams.iter().find(|it| it.stream_ms > published.newest_stream_ms && has_shard(it))?;
    Some(Control::OpenShard { stream_ms: next.stream_ms, view_type: next.view_type })
}

/// The leader's state for one term. It does no IO: the replica's loop passes in what it observes.
///
/// A term that has ended is never served again: it is unknown whether what was evaluated in it is in the log.
#[derive(Debug, Default)]
pub(crate) struct Term {
    served: Option<u64>,
    /// The newest term that has ended.
    ended: u64,
    /// The view type of the stream that is open once everything proposed is applied.
    pub view_type: Option<StreamViewType>,
    /// The timestamp of the newest proposed entry, ms since 1970.
    now_ms: u64,
    /// Whether a schema change is in flight.
    is_schema_change_pending: bool,
    /// When a refused schema change may be proposed again.
    retry_at: Option<Instant>,
    /// The last era that this run of the replica has proposed. It outlasts a term: while no other leader has begun an era, this log
    /// has all entries of this one.
    era: Option<EraId>,
}

impl Term {
    /// The term being served.
    pub(crate) fn served(&self) -> Option<u64> {
        self.served
    }

    /// Whether the served term is over, given the term that this replica leads.
    pub(crate) fn is_over(&self, led_term: Option<u64>) -> bool {
        self.served.is_some() && self.served != led_term
    }

    /// Ends the served term, if there is one, and returns it.
    pub(crate) fn end(&mut self) -> Option<u64> {
        let ended = self.served.take()?;
        self.ended = self.ended.max(ended);
        Some(ended)
    }

    /// Begins to serve the term that this replica leads, once its first entry is applied: everything from earlier terms
    /// is applied, too. Returns the term if it begins now.
    pub(crate) fn begin(&mut self, led_term: Option<u64>, published: &PartitionState) -> Option<u64> {
        let term = led_term.filter(|term| self.served.is_none() && *term > self.ended)?;
        published.applied.filter(|applied| applied.term == term)?;
        self.served = Some(term);
        self.now_ms = published.now_ms;
        self.view_type = published.open_shard().map(|shard| shard.view_type);
        self.is_schema_change_pending = false;
        Some(term)
    }

    /// Whether the served term continues after an entry has failed. It does if the entry is certainly not in the log and
    /// this replica still leads, as when its lease had expired.
    pub(crate) fn continues_after(&self, error: ProposeError, led_term: Option<u64>) -> bool {
        let may_be_logged = match error {
            ProposeError::Refused | ProposeError::LeaseExpired => false,
            ProposeError::Unknown => true,
        };
        !may_be_logged && self.served.is_some() && !self.is_over(led_term)
    }

    /// Rolls back to the applied state after an entry was refused.
    pub(crate) fn on_refused(&mut self, is_schema_change: bool, published: &PartitionState, now: Instant) {
        if is_schema_change {
            self.is_schema_change_pending = false;
            self.put_off_schema_change(now);
        }
        self.view_type = published.open_shard().map(|shard| shard.view_type);
    }

    /// The timestamp of the next entry: never less than that of the entry before.
    pub(crate) fn stamp(&mut self, now_ms: u64) -> u64 {
        self.now_ms = self.now_ms.max(now_ms);
        self.now_ms
    }

    /// The timestamp of the newest entry.
    pub(crate) fn now_ms(&self) -> u64 {
        self.now_ms
    }

    /// The next schema change: an entry that brings the partition's indexes or shards in line with the catalog. It
    /// counts as in flight from now on.
    pub(crate) fn next_schema_change(
        &mut self,
        table: &Table,
        range: HashRange,
        published: &PartitionState,
    ) -> Option<Control> {
        let indexes = (!has_logged_indexes(table, published)).then(|| table.known_indexes(range.first));
        let streams = || shard_change(table, published, |_| true);
        self.begin_schema_change(indexes.map(Control::Indexes).or_else(streams)?)
    }

    /// Whether the leader must begin an era before it logs anything else. A log needs none if it has no shards, or gets no more
    /// records for certain.
    pub(crate) fn needs_era(&self, published: &PartitionState) -> bool {
        let may_get_records = published.open_shard().is_some()
            || (!published.shards.is_empty() && published.sealed.is_none() && published.deleted_in.is_none());
        may_get_records && self.era != Some(published.eras.current())
    }

    /// The entry that begins the leader's era, if it may be proposed now. It counts as a schema change.
    pub(crate) fn begin_era(&mut self, published: &PartitionState, now_ms: u64) -> Option<Control> {
        let id = published.eras.current().next(now_ms);
        let entry = self.begin_schema_change(Control::Era(id))?;
        self.era = Some(id);
        Some(entry)
    }

    /// Returns the entry if it may be proposed now, and then counts it as in flight.
    pub(crate) fn begin_schema_change(&mut self, entry: Control) -> Option<Control> {
        if self.is_schema_change_pending || self.retry_at.is_some() {
            return None;
        }
        self.is_schema_change_pending = true;
        Some(entry)
    }

    /// Allows no schema change until a short delay is over.
    pub(crate) fn put_off_schema_change(&mut self, now: Instant) {
        self.retry_at = Some(now + RETRY_DELAY);
    }

    pub(crate) fn on_schema_change_applied(&mut self) {
        self.is_schema_change_pending = false;
    }

    /// When to retry a refused schema change.
    pub(crate) fn retry_at(&self) -> Option<Instant> {
        self.retry_at
    }

    pub(crate) fn on_retry_due(&mut self) {
        self.retry_at = None;
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;
    use watertable_core::{
        catalog::Options,
        model::{
            AttributeName, KeyAttribute, KeySchema, KeyType, TableName,
            id::{GroupId, HistoryId, Position, TableId},
        },
        partition::ShardState,
    };

    const GROUP: GroupId = GroupId(7);

    fn published(term: u64, index: u64, shards: Vec<ShardState>) -> PartitionState {
        let applied = Some(Position { term, index });
        PartitionState { applied, shards, now_ms: 1000, ..PartitionState::default() }
    }

    fn shard(stream_ms: u64) -> ShardState {
        let view_type = StreamViewType::NewImage;
        ShardState {
            stream_ms,
            view_type,
            opened: 3,
            closed: None,
            closed_ms: None,
            rollovers: Vec::new(),
            since_ms: None,
        }
    }

    fn table(streams: &[(u64, Option<u64>)]) -> Table {
        let stream = |&(stream_ms, ended_ms): &(u64, Option<u64>)| Stream {
            stream_ms,
            view_type: StreamViewType::NewImage,
            ended_ms,
            shards: BTreeMap::new(),
            skipped: Default::default(),
            retired: BTreeMap::new(),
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
            parents: Default::default(),
            archiving: Default::default(),
            recoveries: 0,
            forks: Vec::new(),
            backlog: Default::default(),
            vector_indexes: Default::default(),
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
    fn an_ended_term_is_not_served_again() {
        let mut term = serving();
        assert!(!term.is_over(Some(5)));
        assert!(term.is_over(None) && term.is_over(Some(6)));
        assert_eq!(term.end(), Some(5));
        assert_eq!(term.begin(Some(5), &published(5, 12, vec![])), None);
        assert_eq!(term.begin(Some(6), &published(6, 13, vec![])), Some(6));
    }

    #[test]
    fn a_refused_entry_does_not_end_the_term() {
        let term = serving();
        assert!(term.continues_after(ProposeError::Refused, Some(5)));
        assert!(term.continues_after(ProposeError::LeaseExpired, Some(5)));
        assert!(!term.continues_after(ProposeError::Unknown, Some(5)), "the entry may be in the log");
        assert!(!term.continues_after(ProposeError::Refused, None), "it no longer leads");
    }

    #[test]
    fn a_leader_writes_only_in_an_era_that_it_has_begun_itself() {
        let mut state = published(5, 9, vec![shard(10)]);
        let mut term = serving();
        assert!(!term.needs_era(&published(5, 9, vec![])), "the log has no records");
        assert!(term.needs_era(&state));
        let Some(Control::Era(id)) = term.begin_era(&state, 1000) else { panic!("nothing is in flight") };
        assert!(term.needs_era(&state), "the entry may be refused");
        state.eras.begin(id, 10);
        assert!(!term.needs_era(&state));
        assert!(serving().needs_era(&state), "the replica was restarted, perhaps on an old copy");
    }

    #[test]
    fn timestamps_never_decrease() {
        let mut term = serving();
        assert_eq!(term.stamp(900), 1000, "the leader before had a faster clock");
        assert_eq!([term.stamp(1100), term.stamp(1050)], [1100, 1100]);
    }

    #[test]
    fn the_shard_of_a_deleted_table_with_a_history_waits_for_its_locks() {
        let closes = |history: Option<HistoryId>, locks| {
            let mut table = Table { deleted_ms: Some(20), ..table(&[(10, Some(20))]) };
            table.archiving.history = history;
            let state = PartitionState { locks, ..published(5, 9, vec![shard(10)]) };
            serving().next_schema_change(&table, HashRange::FULL, &state).is_some()
        };
        let history = Some(HistoryId(1));
        assert_eq!([closes(history, 1), closes(history, 0), closes(None, 1)], [false, true, true]);
    }

    #[test]
    fn shards_follow_the_streams_of_the_table() {
        let open = |stream_ms| Control::OpenShard { stream_ms, view_type: StreamViewType::NewImage };
        let due = |streams: &[_], state: &PartitionState| {
            serving().next_schema_change(&table(streams), HashRange::FULL, state)
        };
        assert_eq!(due(&[(10, None)], &published(5, 9, vec![])), Some(open(10)));
        assert_eq!(due(&[(10, None)], &published(5, 9, vec![shard(10)])), None);
        let closes = Some(Control::CloseShard { stream_ms: 10 });
        assert_eq!(due(&[(10, Some(20)), (30, None)], &published(5, 9, vec![shard(10)])), closes);
        let trimmed = PartitionState { newest_stream_ms: 10, ..published(5, 9, vec![]) };
        assert_eq!(due(&[(10, Some(20))], &trimmed), None, "it had its shard here, which is trimmed");
        let unlisted = PartitionState { newest_stream_ms: 10, ..published(5, 9, vec![shard(10)]) };
        assert_eq!(due(&[], &unlisted), None, "the catalog may be behind");
        assert_eq!(due(&[(30, None)], &unlisted), closes, "the catalog has lost it");
    }

    #[test]
    fn a_refused_schema_change_is_retried_after_a_delay() {
        let (state, table) = (published(5, 9, vec![]), table(&[(10, None)]));
        let (mut term, now) = (serving(), Instant::now());
        assert!(term.next_schema_change(&table, HashRange::FULL, &state).is_some());
        assert_eq!(term.next_schema_change(&table, HashRange::FULL, &state), None, "it is in flight");
        term.on_refused(true, &state, now);
        assert_eq!(term.next_schema_change(&table, HashRange::FULL, &state), None, "it waits");
        assert_eq!(term.retry_at(), Some(now + RETRY_DELAY));
        term.on_retry_due();
        assert!(term.next_schema_change(&table, HashRange::FULL, &state).is_some());
    }
}
