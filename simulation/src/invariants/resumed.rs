//! A program that follows a whole stream, stops, and resumes from what it has saved, gets every later record of each key in
//! order, or is told of the gap. It is told of none that there is not.
//!
//! A record is *due* to the reader in two cases:
//! - It follows one that the reader got: in the same shard, or in a descendant.
//! - It follows the reader's start. The meaning of a start is fixed when a shard is first read, so a record that was
//!   trimmed by then is not due; nor, for LATEST, one that was committed by then.
//!
//! When all shards say that they have no more records, the reader has all that are due and were committed before it subscribed.
//!
//! An iterator is refused only if a later record is trimmed, in its shard or a descendant. It does not get its shard's end if such
//! a record is gone with a shard that is no longer listed: nothing that the reader does next could fail. A stream that was turned
//! off is no exception to any of this.

use std::collections::{BTreeMap, BTreeSet};

use watertable_client::SequenceNumber;

use super::{
    chain::{self, Version},
    judge,
};
use crate::{
    history::{Began, History, Key, Micros, Position, Session, SessionEvent, StreamStory, show},
    verdict::{Marks, Violation},
};

/// Judges a run.
pub fn check(history: &History, marks: &mut Marks) -> Result<(), Violation> {
    judge("resumed", marks, |judged| {
        for (number, table) in history.tables.iter().enumerate() {
            for stream in &table.streams {
                let chains = chain::of(history, number, stream);
                for session in history.sessions.iter().filter(|session| session.arn == stream.arn) {
                    *judged += session.events.len() as u64;
                    let mut reader = Reader::new(history, stream, &chains, session);
                    for (at, event) in &session.events {
                        reader.on_event(*at, event).map_err(|why| {
                            let Session { reader, arn, began, .. } = session;
                            format!("reader {reader} of {arn}, from {began:?}, at {}: {why}", show::time(*at))
                        })?;
                    }
                }
            }
        }
        Ok(())
    })
}

/// Describes what the reader of a session still waits for at a time; `None`: it has all that is due, or its session has ended
/// with a gap. A session that [`check`] refuses waits for nothing.
pub fn awaited(history: &History, session: &Session, now: Micros) -> Option<String> {
    let mut streams = history
        .tables
        .iter()
        .enumerate()
        .flat_map(|(number, table)| table.streams.iter().map(move |stream| (number, stream)));
    let (number, stream) = streams.find(|(_, stream)| stream.arn == session.arn)?;
    let chains = chain::of(history, number, stream);
    let mut reader = Reader::new(history, stream, &chains, session);
    // By when the meaning of its start was fixed. Iterators say nothing about that; `None`: its subscription has not either.
    let mut fixed = Some(now);
    for (_, event) in &session.events {
        match event {
            SessionEvent::Record(key, number) => reader.on_record(*key, number).ok()?,
            SessionEvent::Subscribed => fixed = None,
            SessionEvent::CaughtUp { fixed: at, .. } => fixed = Some(*at),
            SessionEvent::Ended(..) => {}
            SessionEvent::Gap
            | SessionEvent::Refused(_)
            | SessionEvent::Missing
            | SessionEvent::Orphaned(_) => return None,
        }
    }
    let who = format!("reader {} of {}, from {:?},", session.reader, session.arn, session.began);
    let Some(fixed) = fixed else { return Some(format!("{who} has not said that it has caught up")) };
    let missed = reader.lacking().find(|version| reader.is_due(version, fixed))?;
    Some(format!("{who} has not got {}", tell(missed)))
}

/// What the reader of a session has got so far.
struct Reader<'a> {
    history: &'a History,
    stream: &'a StreamStory,
    chains: &'a BTreeMap<Key, Vec<Version<'a>>>,
    session: &'a Session,
    got: BTreeSet<(Key, &'a SequenceNumber)>,
    /// The index of the last record of each key, in its chain.
    last: BTreeMap<Key, usize>,
    /// The first record from each shard.
    first: BTreeMap<&'a str, &'a SequenceNumber>,
}

impl<'a> Reader<'a> {
    fn new(
        history: &'a History,
        stream: &'a StreamStory,
        chains: &'a BTreeMap<Key, Vec<Version<'a>>>,
        session: &'a Session,
    ) -> Self {
        Self {
            history,
            stream,
            chains,
            session,
            got: BTreeSet::new(),
            last: BTreeMap::new(),
            first: BTreeMap::new(),
        }
    }

    fn on_event(&mut self, at: Micros, event: &SessionEvent) -> Result<(), String> {
        match event {
            SessionEvent::Record(key, number) => self.on_record(*key, number),
            SessionEvent::CaughtUp { asked, fixed } => {
                let is_due = |version: &&Version| self.is_due(version, *fixed);
                let was_there = |it: &&Version| self.history.lifetime(it.record).committed < *asked;
                match self.lacking().filter(was_there).find(is_due) {
                    Some(missed) => Err(format!("it has caught up without {}", tell(missed))),
                    None => Ok(()),
                }
            }
            // `given_out` judges whether a stream may be missing.
            SessionEvent::Subscribed | SessionEvent::Missing => Ok(()),
            SessionEvent::Gap => {
                let asked = self.session.asked.saturating_sub(1);
                let is_lost = |version: &Version| {
                    self.is_due(version, asked) && self.history.is_trimmed(version.record, at)
                };
                let is_right = self.lacking().any(is_lost);
                is_right.then_some(()).ok_or_else(|| "it was told of a gap, but has lost nothing".to_owned())
            }
            SessionEvent::Refused(position) => {
                let is_right =
                    self.later_than(position).any(|version| self.history.is_trimmed(version.record, at));
                is_right
                    .then_some(())
                    .ok_or_else(|| format!("{position:?} was refused, but has lost nothing"))
            }
            SessionEvent::Orphaned(parent) => {
                let mut records = self
                    .stream
                    .shards
                    .iter()
                    .filter(|shard| shard.id == *parent)
                    .flat_map(|shard| &shard.records);
                match records.find(|record| !self.history.is_trimmed(record, at)) {
                    Some(kept) => {
                        Err(format!("shard {parent} is not listed, but has {}", show::record(kept)))
                    }
                    None => Ok(()),
                }
            }
            SessionEvent::Ended(position, listed) => {
                // A shard may also be missing from a list because it is too new.
                let shards = self.stream.shards.iter().filter(|it| listed.contains(&it.id));
                let ancestors = shards.flat_map(|it| chain::ancestors(self.stream, it)).map(|it| &it.id);
                let gone: BTreeSet<&String> = ancestors.filter(|id| !listed.contains(*id)).collect();
                match self.later_than(position).find(|it| gone.contains(&it.shard.id)) {
                    Some(missed) => Err(format!("{position:?} has ended without {}", tell(missed))),
                    None => Ok(()),
                }
            }
        }
    }

    /// The records after a position, in its shard and the descendants.
    fn later_than(&self, Position { shard, after }: &Position) -> impl Iterator<Item = &Version<'a>> {
        self.chains.values().flatten().filter(move |version| match version.shard.id == *shard {
            true => version.record.sequence_number > *after,
            false => chain::ancestors(self.stream, version.shard).iter().any(|it| it.id == *shard),
        })
    }

    fn on_record(&mut self, key: Key, number: &SequenceNumber) -> Result<(), String> {
        let chain = self.chains.get(&key).map_or(&[][..], Vec::as_slice);
        let place = chain.iter().position(|version| version.record.sequence_number == *number);
        let place = place.ok_or_else(|| format!("it got record {number}, which was never committed"))?;
        let version = &chain[place];
        let skipped = match self.last.insert(key, place) {
            Some(last) if last >= place => {
                return Err(format!("it got {} after {}", tell(version), tell(&chain[last])));
            }
            Some(last) => chain[last + 1..place].first(),
            None => chain[..place].last().filter(|before| self.follows_a_record(before)),
        };
        if let Some(skipped) = skipped {
            return Err(format!("it got {} without {}", tell(version), tell(skipped)));
        }
        self.got.insert((key, &version.record.sequence_number));
        self.first.entry(&version.shard.id).or_insert(&version.record.sequence_number);
        Ok(())
    }

    /// The records that it has not got.
    fn lacking(&self) -> impl Iterator<Item = &Version<'a>> {
        self.chains.iter().flat_map(|(key, chain)| {
            chain.iter().filter(|version| !self.got.contains(&(*key, &version.record.sequence_number)))
        })
    }

    /// `fixed`: by when the meaning of the reader's start was fixed.
    fn is_due(&self, version: &Version, fixed: Micros) -> bool {
        self.follows_a_record(version) || self.follows_the_start(version, fixed)
    }

    fn follows_a_record(&self, version: &Version) -> bool {
        self.first
            .get(version.shard.id.as_str())
            .is_some_and(|first| **first < version.record.sequence_number)
            || chain::ancestors(self.stream, version.shard)
                .iter()
                .any(|it| self.first.contains_key(it.id.as_str()))
    }

    fn follows_the_start(&self, version: &Version, fixed: Micros) -> bool {
        let is_kept = !self.history.is_trimmed(version.record, fixed);
        match self.session.began {
            Began::Horizon => is_kept,
            Began::Timestamp(ms, _) => is_kept && version.record.created_ms >= ms,
            Began::Latest(..) => self.history.lifetime(version.record).committed > fixed,
            Began::At(_) | Began::After(_) => unreachable!("a whole stream has no such start"),
        }
    }
}

fn tell(version: &Version) -> String {
    format!("{} of shard {}", show::record(version.record), version.shard.id)
}

#[cfg(test)]
mod tests {
    use super::super::sample::{BOTH, KEY, fails, history, item, passes, sequence};
    use super::*;
    use crate::history::{Lifetime, NEVER, ShardStory};

    const NAME: &str = "resumed";
    const LATEST: Began = Began::Latest(0, 0);

    fn got(number: u64) -> SessionEvent {
        SessionEvent::Record(KEY, sequence(number))
    }

    fn caught_up(fixed: Micros) -> SessionEvent {
        SessionEvent::CaughtUp { asked: 100, fixed }
    }

    /// Records 10 and 20 in a shard, and 30 in its child, each committed at its number. The events are at 200.
    fn session(began: Began, events: Vec<SessionEvent>) -> History {
        let mut history = history(BOTH);
        history.versions(&[1, 2, 3].map(|number| Some(item(number))));
        for committed in [10, 20, 30] {
            history
                .lifetimes
                .insert(format!("e{committed}"), Lifetime { committed, trimmed: NEVER, removed: NEVER });
        }
        let records = history.records().split_off(2);
        let child = ShardStory {
            id: "s1".to_owned(),
            parent: Some("s0".to_owned()),
            records,
            ..history.shard().clone()
        };
        history.tables[0].streams[0].shards.push(child);
        let events = events.into_iter().map(|event| (200, event)).collect();
        history.sessions.push(Session {
            reader: 0,
            arn: "a0".to_owned(),
            began,
            asked: 5,
            events,
            lasts: false,
        });
        history
    }

    #[test]
    fn all_that_follows_the_start_passes() {
        passes(check, NAME, &session(Began::Horizon, vec![got(10), got(20), got(30), caught_up(5)]));
        passes(check, NAME, &session(Began::Timestamp(20, 0), vec![got(20), got(30), caught_up(5)]));
        passes(check, NAME, &session(LATEST, vec![got(30), caught_up(20)]));
        fails(check, NAME, &session(LATEST, vec![got(30), caught_up(19)]), "caught up without");
    }

    #[test]
    fn a_position_continues_into_descendants() {
        fails(check, NAME, &session(LATEST, vec![got(20), caught_up(150)]), "caught up without");
    }

    #[test]
    fn holes_and_doubles_are_reported_though_the_records_are_trimmed() {
        let mut hole = session(Began::Horizon, vec![got(10), got(30)]);
        (0..2).for_each(|index| hole.trim(index, 50));
        fails(check, NAME, &hole, "without record 000000000000000000020");
        fails(check, NAME, &session(Began::Horizon, vec![got(10), got(10)]), "after record");
    }

    fn after(number: u64) -> Position {
        Position { shard: "s0".to_owned(), after: sequence(number) }
    }

    #[test]
    fn an_iterator_is_refused_only_for_a_later_record() {
        let mut history = session(Began::Horizon, vec![got(10), got(20), SessionEvent::Refused(after(20))]);
        (0..2).for_each(|index| history.trim(index, 50));
        fails(check, NAME, &history, "has lost nothing");
        history.lifetimes.insert("e30".to_owned(), Lifetime { committed: 30, trimmed: 50, removed: 50 });
        passes(check, NAME, &history);
    }

    #[test]
    fn an_iterator_does_not_end_before_records_that_are_gone_with_their_shard() {
        let ended = |number, listed: &str| {
            let mut history =
                session(Began::Horizon, vec![SessionEvent::Ended(after(number), [listed.to_owned()].into())]);
            let grandchild = ShardStory {
                id: "s2".to_owned(),
                parent: Some("s1".to_owned()),
                records: Vec::new(),
                ..history.shard().clone()
            };
            history.tables[0].streams[0].shards.push(grandchild);
            history
        };
        passes(check, NAME, &ended(20, "s1"));
        fails(check, NAME, &ended(10, "s1"), "ended without record 000000000000000000020");
        fails(check, NAME, &ended(20, "s2"), "ended without record 000000000000000000030");
    }

    #[test]
    fn a_gap_needs_a_lost_record() {
        let mut history = session(Began::Horizon, vec![got(10), SessionEvent::Gap]);
        history.trim(0, 50);
        fails(check, NAME, &history, "has lost nothing");
        history.tables[0].streams[0].off = (40, 41);
        fails(check, NAME, &history, "has lost nothing");
        history.trim(1, 50);
        passes(check, NAME, &history);
    }
}
