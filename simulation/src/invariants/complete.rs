//! Once the faults are over, the cluster shows every committed record that is not trimmed, and no other, in shards with the
//! right parents and bounds.

use super::judge;
use crate::{
    history::{History, Listing, ShardStory, StreamStory, show},
    verdict::{Marks, Violation},
};

/// Judges a run.
pub fn check(history: &History, marks: &mut Marks) -> Result<(), Violation> {
    judge("complete", marks, |judged| {
        for stream in history.tables.iter().flat_map(|table| &table.streams) {
            for listing in history.listings.iter().filter(|listing| listing.arn == stream.arn) {
                *judged += listing.shards.iter().map(|shard| 1 + shard.records.len() as u64).sum::<u64>();
                compare(history, stream, listing)
                    .map_err(|why| format!("{} in the end: {why}", stream.arn))?;
            }
        }
        Ok(())
    })
}

fn compare(history: &History, stream: &StreamStory, listing: &Listing) -> Result<(), String> {
    if let Some(stray) = listing.shards.iter().find(|it| stream.shards.iter().all(|real| real.id != it.id)) {
        return Err(format!("it lists shard {}, which it never had", stray.id));
    }
    for real in &stream.shards {
        let listed = listing.shards.iter().find(|listed| listed.id == real.id);
        let shown = listed.map_or(&[][..], |listed| &listed.records);
        let Some(left_out) = real.records.strip_suffix(shown) else {
            let unshown = real.records.iter().rfind(|record| !shown.contains(record));
            let lacks = unshown.map_or_else(|| "none".to_owned(), show::record);
            return Err(format!("shard {} shows other records than its newest; it lacks {lacks}", real.id));
        };
        if let Some(record) = left_out.iter().find(|record| !history.is_trimmed(record, listing.read)) {
            return Err(format!("shard {} lacks {}, which is not trimmed", real.id, show::record(record)));
        }
        // Of a shard that is trimmed, the catalog may never have learned the bounds.
        if let Some(listed) = listed.filter(|listed| !shown.is_empty() && !has_bounds_of(listed, real)) {
            let bounds =
                |it: &ShardStory| format!("{} to {:?} after {:?}", it.starting, it.ending, it.parent);
            return Err(format!(
                "shard {} is listed as {}, but is {}",
                real.id,
                bounds(listed),
                bounds(real)
            ));
        }
    }
    Ok(())
}

/// A shard may have rolled over since it was listed.
fn has_bounds_of(listed: &ShardStory, real: &ShardStory) -> bool {
    listed.parent == real.parent
        && listed.starting == real.starting
        && (listed.ending.is_none() || listed.ending == real.ending)
}

#[cfg(test)]
mod tests {
    use super::super::sample::{BOTH, fails, history, item, passes, sequence};
    use super::*;

    const NAME: &str = "complete";

    fn listed(change: impl FnOnce(&mut ShardStory)) -> History {
        let mut history = history(BOTH);
        history.versions(&[Some(item(1)), Some(item(2)), Some(item(3))]);
        let mut shard = history.shard().clone();
        change(&mut shard);
        history.listings.push(Listing { arn: "a0".to_owned(), read: 100, shards: vec![shard] });
        history
    }

    #[test]
    fn only_trimmed_records_may_be_missing() {
        passes(check, NAME, &listed(|_| {}));
        let mut history = listed(|shard| drop(shard.records.remove(0)));
        fails(check, NAME, &history, "which is not trimmed");
        history.trim(0, 100);
        passes(check, NAME, &history);
        history.listings[0].shards.clear();
        fails(check, NAME, &history, "which is not trimmed");
        fails(check, NAME, &listed(|shard| drop(shard.records.remove(1))), "other records than its newest");
    }

    #[test]
    fn wrong_shards_are_reported() {
        fails(check, NAME, &listed(|shard| shard.id.push('x')), "which it never had");
        fails(check, NAME, &listed(|shard| shard.parent = Some("s9".to_owned())), "is listed as");
        fails(check, NAME, &listed(|shard| shard.ending = Some(sequence(99))), "is listed as");
    }
}
