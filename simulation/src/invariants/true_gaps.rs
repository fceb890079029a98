//! No reader is told of a gap that there is not. A false gap is no harmless warning: it makes a sink copy its table again.
//!
//! - An iterator is refused only if a record after its position is trimmed, in its shard or a descendant.
//! - A function or a consumer is told of a gap in a shard only if a record of that shard was trimmed before the receiver's stored
//!   position had passed it. Such a record may have been delivered already: delivery is at least once.
//! - A consumer is also told of a gap where a later stream begins, because changes between two streams have no records.
//!   If that stream disappears before a batch has told of this, the consumer's description does.
//!
//! `resumed` judges the gaps of programs that follow whole streams.

use watertable_client::{Record, SequenceNumber};

use super::{chain, judge};
use crate::{
    history::{
        Began, Found, Glance, History, Loss, Micros, Notice, Place, Reading, Receiver, ShardName, ShardStory,
        StreamStory, show,
    },
    verdict::{Marks, Violation},
};

/// Judges a run.
pub fn check(history: &History, marks: &mut Marks) -> Result<(), Violation> {
    judge("true_gaps", marks, |judged| {
        for reading in &history.readings {
            let Some(refused) = reading.refused else { continue };
            *judged += 1;
            if !has_lost_a_record(history, reading, refused) {
                let Reading { reader, shard, began, .. } = reading;
                let refused = show::time(refused);
                return Err(format!(
                    "reader {reader} of {shard}, from {began:?}, was refused at {refused}, but lost nothing"
                ));
            }
        }
        for glance in &history.glances {
            let (Place::After(number), Found::Gone) = (&glance.place, &glance.found) else { continue };
            *judged += 1;
            if !is_rightly_refused(history, glance, number) {
                return Err(format!("{glance:?} was refused, but no later record is trimmed"));
            }
        }
        for receiver in &history.receivers {
            *judged += receiver.losses.len() as u64;
            if let Some(loss) = receiver.losses.iter().find(|loss| !is_true(history, receiver, loss)) {
                let told = show::time(loss.told);
                return Err(format!(
                    "{} was told at {told} of a gap, but lost nothing: {loss:?}",
                    receiver.name
                ));
            }
        }
        Ok(())
    })
}

/// Whether a record is trimmed that `is_later` than a position in a shard, or that is in a descendant of the shard.
fn has_trimmed_successor(
    history: &History,
    (stream, shard): (&StreamStory, &ShardStory),
    at: Micros,
    is_later: impl Fn(&Record) -> bool,
) -> bool {
    let descends =
        |other: &&ShardStory| chain::ancestors(stream, other).iter().any(|older| older.id == shard.id);
    let in_descendants = stream.shards.iter().filter(descends).flat_map(|other| &other.records);
    let mut later = shard.records.iter().filter(|record| is_later(record)).chain(in_descendants);
    later.any(|record| history.is_trimmed(record, at))
}

fn has_lost_a_record(history: &History, reading: &Reading, refused: Micros) -> bool {
    let Some(place) = history.find_shard(&reading.arn, &reading.shard) else { return false };
    has_trimmed_successor(history, place, refused, |record| match (reading.records.last(), &reading.began) {
        (Some((_, last)), _) => record.sequence_number > last.sequence_number,
        (None, Began::At(number)) => record.sequence_number >= *number,
        (None, Began::After(number)) => record.sequence_number > *number,
        (None, Began::Latest(asked, _)) => history.lifetime(record).committed >= *asked,
        (None, Began::Horizon | Began::Timestamp(..)) => true,
    })
}

fn is_rightly_refused(history: &History, glance: &Glance, number: &SequenceNumber) -> bool {
    let Some((stream, shard)) = history.find_shard(&glance.arn, &glance.shard) else { return false };
    history.may_be_gone(stream, glance.answered)
        || has_trimmed_successor(history, (stream, shard), glance.answered, |record| {
            record.sequence_number > *number
        })
}

fn is_true(history: &History, receiver: &Receiver, loss: &Loss) -> bool {
    let streams = &history.tables[receiver.table].streams;
    let mut shards = streams.iter().flat_map(|stream| stream.shards.iter().map(move |shard| (stream, shard)));
    let has_lost = shards.any(|(stream, shard)| {
        let is_meant = match &loss.notice {
            Notice::Batch(name) | Notice::Described(name) => name.names(stream, shard),
            Notice::Logged(partition) => *partition == shard.partition(),
            Notice::Unnamed => true,
        };
        is_meant
            && shard.records.iter().any(|record| is_lost(history, receiver, (stream, shard), record, loss))
    });
    has_lost
        || matches!(&loss.notice, Notice::Batch(name) if begins_later_stream(streams, receiver, name, loss))
        || (matches!(loss.notice, Notice::Unnamed) && misses_later_stream(history, receiver, loss))
}

/// Whether a record was trimmed while the receiver's stored position may have been before it.
fn is_lost(
    history: &History,
    receiver: &Receiver,
    place: (&StreamStory, &ShardStory),
    record: &Record,
    loss: &Loss,
) -> bool {
    let trimmed = history.lifetime(record).removed;
    let requested = receiver.created.map_or(0, |(requested, _)| requested);
    // A loss that the receiver had passed before this call began is no reason for another notice.
    (requested..=loss.told).contains(&trimmed)
        && !was_passed(receiver, place, record, trimmed.max(loss.asked))
}

/// Whether a description has shown before a time that the receiver's stored position is past a record.
fn was_passed(
    receiver: &Receiver,
    (stream, shard): (&StreamStory, &ShardStory),
    record: &Record,
    before: Micros,
) -> bool {
    receiver.positions.iter().any(|position| {
        position.shown < before
            && position.shard.names(stream, shard)
            && position.before.as_ref().is_none_or(|number| record.sequence_number < *number)
    })
}

/// Whether a batch may be the first that a consumer acknowledges in a stream that follows another.
fn begins_later_stream(streams: &[StreamStory], receiver: &Receiver, name: &ShardName, loss: &Loss) -> bool {
    let Some(stream) = streams.iter().skip(1).find(|stream| stream.arn == name.arn) else { return false };
    let Some(first) = stream.shards.iter().find(|shard| name.names(stream, shard)) else { return false };
    let is_begun =
        first.records.first().is_some_and(|record| was_passed(receiver, (stream, first), record, loss.asked));
    first.parent.is_none() && !is_begun
}

/// Whether a stream that follows another may have disappeared before a consumer had begun all its first shards.
fn misses_later_stream(history: &History, receiver: &Receiver, loss: &Loss) -> bool {
    let later = history.tables[receiver.table].streams.iter().skip(1);
    later.filter(|stream| history.may_be_gone(stream, loss.told)).any(|stream| {
        let is_begun = |shard: &ShardStory| {
            let mut shown = receiver.positions.iter().filter(|position| position.shown < loss.asked);
            shown.any(|position| position.shard.names(stream, shard) && position.before.is_none())
                || shard
                    .records
                    .first()
                    .is_some_and(|first| was_passed(receiver, (stream, shard), first, loss.asked))
        };
        stream.shards.iter().any(|shard| shard.parent.is_none() && !is_begun(shard))
    })
}

#[cfg(test)]
mod tests {
    use super::super::sample::{BOTH, fails, history, item, passes, sequence, stream};
    use super::*;
    use crate::history::StoredPosition;

    const NAME: &str = "true_gaps";

    /// Records 10 and 20, of which the first is trimmed at 50.
    fn trimmed() -> History {
        let mut history = history(BOTH);
        history.versions(&[Some(item(1)), Some(item(2))]);
        history.trim(0, 50);
        history
    }

    fn name(arn: &str, partition: u64) -> ShardName {
        ShardName { arn: arn.to_owned(), partition }
    }

    fn told(notice: Notice, asked: Micros, told: Micros) -> History {
        let mut history = trimmed();
        history
            .receivers
            .push(Receiver { losses: vec![Loss { asked, told, notice }], ..Receiver::default() });
        history
    }

    #[test]
    fn an_iterator_is_refused_only_if_a_later_record_is_trimmed() {
        let refused = |began, seen| {
            let mut history = trimmed();
            history.reading(began, 0, seen).refused = Some(60);
            history
        };
        passes(check, NAME, &refused(Began::At(sequence(10)), 0));
        fails(check, NAME, &refused(Began::After(sequence(10)), 0), "but lost nothing");
        fails(check, NAME, &refused(Began::Horizon, 1), "but lost nothing");
    }

    #[test]
    fn turning_a_stream_off_excuses_no_refusal_before_its_last_record_is_trimmed() {
        let mut history = trimmed();
        history.tables[0].streams[0].off = (30, 31);
        let arn = "a0".to_owned();
        let shard = "s0".to_owned();
        let place = Place::After(sequence(10));
        history.glances.push(Glance { arn, shard, place, asked: 60, answered: 61, found: Found::Gone });
        fails(check, NAME, &history, "no later record is trimmed");
        history.trim(1, 55);
        passes(check, NAME, &history);
    }

    #[test]
    fn a_gap_needs_a_trimmed_record_in_its_own_shard() {
        for notice in [
            Notice::Batch(name("a0", 0)),
            Notice::Described(name("a0", 0)),
            Notice::Logged(0),
            Notice::Unnamed,
        ] {
            passes(check, NAME, &told(notice.clone(), 0, 50));
            fails(check, NAME, &told(notice, 0, 49), "but lost nothing");
        }
        for notice in [Notice::Batch(name("a0", 1)), Notice::Logged(1)] {
            fails(check, NAME, &told(notice, 0, 60), "but lost nothing");
        }
    }

    #[test]
    fn a_record_that_the_stored_position_had_passed_is_not_lost() {
        let passed_at = |shown, asked| {
            let mut history = told(Notice::Batch(name("a0", 0)), asked, 90);
            let position = StoredPosition { shown, shard: name("a0", 0), before: Some(sequence(20)) };
            history.receivers[0].positions.push(position);
            history
        };
        fails(check, NAME, &passed_at(40, 0), "but lost nothing");
        passes(check, NAME, &passed_at(60, 0));
        fails(check, NAME, &passed_at(60, 70), "but lost nothing");
    }

    #[test]
    fn only_a_batch_tells_that_the_stream_was_off() {
        let in_second_stream = |notice: fn(ShardName) -> Notice| {
            let mut history = told(notice(name("a1", 0)), 0, 10);
            history.tables[0].streams.push(StreamStory { arn: "a1".to_owned(), ..stream(BOTH) });
            history
        };
        passes(check, NAME, &in_second_stream(Notice::Batch));
        fails(check, NAME, &in_second_stream(Notice::Described), "but lost nothing");
    }

    #[test]
    fn a_description_tells_of_a_later_stream_that_has_gone_unbegun() {
        let mut history = told(Notice::Unnamed, 20, 21);
        history.tables[0].streams.push(StreamStory { arn: "a1".to_owned(), ..stream(BOTH) });
        fails(check, NAME, &history, "but lost nothing");
        history.tables[0].streams[1].off = (10, 11);
        passes(check, NAME, &history);
        history.receivers[0].positions.push(StoredPosition { shown: 15, shard: name("a1", 0), before: None });
        fails(check, NAME, &history, "but lost nothing");
    }
}
