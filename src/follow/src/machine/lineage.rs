//! Lists the shards of the stream, and decides which of them are to be read.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use watertable_core::backoff::Backoff;

use super::{ListedShard, Now, Request, Slot};

/// The pause between two calls. All readers of a stream of DynamoDB share ten a second.
const PAUSE_MS: u64 = 250;
/// The pause between two listings. While children are awaited, it grows from the one above to this.
const INTERVAL_MS: u64 = 10_000;

/// All shards of a stream.
#[derive(Default)]
pub(super) struct Listed {
    pub shards: BTreeMap<String, ListedShard>,
    /// Whether the stream was off before the first page, so that it gets no further shards.
    pub is_disabled: bool,
    /// When the first page was asked for, by the source's clock.
    pub asked_ms: u64,
}

/// Reads all pages of the list, and then describes the table, which shows whether another stream has followed.
#[derive(Default)]
pub(super) struct Listing {
    pub slot: Slot,
    /// What the pages have had so far, and the shard to go on after.
    partial: Option<(Listed, Option<String>)>,
    next_ms: u64,
    pause: Duration,
}

impl Listing {
    pub(super) fn poll(&mut self, now: Now) -> Option<Request> {
        let request = match &self.partial {
            _ if !self.slot.is_ready(now) => return None,
            None if now.monotonic_ms < self.next_ms => return None,
            None => Request::ListShards { after: None },
            Some((_, None)) => Request::DescribeSource,
            Some((_, after)) => Request::ListShards { after: after.clone() },
        };
        if self.partial.is_none() {
            self.next_ms = u64::MAX;
        }
        Some(self.slot.send(request, now))
    }

    /// Has the shards listed soon, because one has ended or a listing has failed.
    pub(super) fn hurry(&mut self) {
        self.next_ms = 0;
        self.pause = Duration::ZERO;
    }

    pub(super) fn on_page(
        &mut self,
        shards: Vec<ListedShard>,
        is_disabled: bool,
        last: Option<String>,
        sent: Now,
    ) {
        let (listed, after) = self.partial.get_or_insert_with(|| {
            (Listed { is_disabled, asked_ms: sent.source_ms, ..Listed::default() }, None)
        });
        listed.shards.extend(shards.into_iter().map(|shard| (shard.id.clone(), shard)));
        self.slot.due_ms = if last.is_some() { sent.monotonic_ms + PAUSE_MS } else { 0 };
        *after = last;
    }

    pub(super) fn on_described(&mut self, now: Now) -> Listed {
        self.slot.due_ms = now.monotonic_ms + PAUSE_MS;
        self.partial.take().expect("the table is described after its shards").0
    }

    /// Sets the time of the next listing.
    pub(super) fn schedule(&mut self, awaits_children: bool, now: Now) {
        let backoff = Backoff::from_millis(PAUSE_MS, INTERVAL_MS);
        self.pause = if awaits_children { backoff.after(self.pause) } else { backoff.longest };
        self.next_ms = self.next_ms.min(now.monotonic_ms + self.pause.as_millis() as u64);
    }
}

/// What a listing has that is new.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Found {
    /// The shards to be read, parents first.
    pub shards: Vec<String>,
    /// Those whose ancestors cannot be traced: one is listed late, or is trimmed. It is unknown what must be applied before them.
    pub orphans: Vec<String>,
}

/// `known`: the shards that are being read, with their parents. `leaves`: those that the copy began with.
pub(super) fn find_new(
    listed: &BTreeMap<String, ListedShard>,
    known: &BTreeMap<&str, Option<&str>>,
    leaves: &[String],
) -> Found {
    let parent_of = |id: &str| known.get(id).copied().flatten().or_else(|| listed.get(id)?.parent.as_deref());
    // An ancestor that is not known is older than the scan, or was done and is forgotten.
    let mut ancestors = BTreeSet::new();
    for id in leaves.iter().map(String::as_str).chain(known.keys().copied()) {
        let mut next = parent_of(id);
        while let Some(parent) = next.filter(|parent| ancestors.insert(*parent)) {
            next = parent_of(parent);
        }
    }
    let mut waiting: Vec<&ListedShard> =
        listed.values().filter(|it| !known.contains_key(&*it.id) && !ancestors.contains(&*it.id)).collect();
    let mut found = Vec::new();
    let mut added = BTreeSet::new();
    loop {
        let is_traced = |parent: &str| {
            known.contains_key(parent)
                || added.contains(parent)
                || (ancestors.contains(parent) && listed.contains_key(parent))
        };
        let next: Vec<_> = waiting
            .extract_if(.., |it| leaves.contains(&it.id) || it.parent.as_deref().is_none_or(is_traced))
            .collect();
        if next.is_empty() {
            return Found { shards: found, orphans: waiting.iter().map(|it| it.id.clone()).collect() };
        }
        added.extend(next.iter().map(|it| it.id.as_str()));
        found.extend(next.iter().map(|it| it.id.clone()));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A shard is named by the letters of its ancestors and its own. The copy has begun with `ab`.
    fn found(listed: &str, known: &str) -> [String; 2] {
        fn parent(id: &str) -> Option<&str> {
            Some(&id[..id.len() - 1]).filter(|parent| !parent.is_empty())
        }
        let shard = |id: &str| {
            (
                id.to_owned(),
                ListedShard { id: id.to_owned(), parent: parent(id).map(str::to_owned), is_closed: false },
            )
        };
        let known = known.split_whitespace().map(|id| (id, parent(id))).collect();
        let Found { shards, orphans } =
            find_new(&listed.split(' ').map(shard).collect(), &known, &["ab".to_owned()]);
        [shards.join(" "), orphans.join(" ")]
    }

    #[test]
    fn a_shard_is_read_once_its_ancestors_are_traced() {
        assert_eq!(found("a ab abc abcd", ""), ["ab abc abcd", ""]);
        assert_eq!(found("a ab ax", "ab"), ["ax", ""], "a sibling is listed late");
        assert_eq!(found("a ab abcd abcde", "ab"), ["", "abcd abcde"], "their parent is listed late");
        assert_eq!(found("abcd", ""), ["", "abcd"], "all before it is trimmed");
        assert_eq!(found("ab abc", "abc"), ["", ""], "it was forgotten when a listing lacked it");
    }
}
