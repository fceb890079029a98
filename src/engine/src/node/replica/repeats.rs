//! Answers repeated writes: the client got no answer, or a node between it and the leader lost the connection.
//!
//! A write that changed something is found by its call id among the applied changes, on whichever replica leads now,
//! and is answered again from its change in the log. A write that was rejected or changed nothing is in no log. The
//! leader that answered it remembers the answer while it leads: a late attempt must not change anything after the
//! client has got that answer.

use std::collections::{HashMap, VecDeque};

use bytes::Bytes;
use watertable_core::{
    model::id::{CallId, GroupId},
    partition::{
        Answer, Calls, Change, Write, answer_again,
        entry::{Body, Entry},
    },
    stream::CLOCK_OFFSET_MS_MAX,
};

use crate::{log::Log, node::Error, raft::KnownCalls};

/// How many answers without a change are remembered.
const ANSWERS_MAX: usize = 1024;
/// How many bytes of items are remembered with them.
const ITEMS_BYTES_MAX: usize = 4 * 1024 * 1024;

pub(crate) type Told = Result<Answer, Error>;

/// See the top of this file.
pub(crate) struct Repeats {
    group: GroupId,
    log: Log,
    done: KnownCalls,
    answers: HashMap<CallId, Told>,
    order: VecDeque<CallId>,
    /// Bytes of the items in `answers`.
    items_bytes: usize,
}

impl Repeats {
    pub fn new(group: GroupId, log: Log, done: KnownCalls) -> Self {
        Self { group, log, done, answers: HashMap::new(), order: VecDeque::new(), items_bytes: 0 }
    }

    /// The earlier answer to this write, if there is one; `now_ms`: by the clock that stamps entries.
    /// [`Error::Unknown`] if the write may have been done so long ago that its call is forgotten.
    pub fn find(&self, write: &Write, now_ms: u64) -> Option<Told> {
        let call = write.call?;
        if let Some(told) = self.answers.get(&call.id) {
            return Some(told.clone());
        }
        let calls: &Calls = &self.done.lock();
        if let Some(place) = calls.find(call.id) {
            return self.answer_at(place, call.id, write).transpose();
        }
        // The attempt may have been stamped by a slow clock.
        let tried = now_ms.saturating_sub(call.tried_ms + CLOCK_OFFSET_MS_MAX);
        (call.tried_ms > 0 && tried < calls.knows_since()).then_some(Err(Error::Unknown))
    }

    /// The answer from the logged change at this place, if the change belongs to this write.
    fn answer_at(
        &self,
        (index, ordinal): (u64, u32),
        id: CallId,
        write: &Write,
    ) -> Result<Option<Answer>, Error> {
        let read = self.log.read(self.group, index, index + 1, usize::MAX);
        let Some((_, entry)) = read.ok().and_then(|entries| entries.into_iter().next()) else {
            // The entry is trimmed or cannot be read: the write was done, but its answer is lost.
            let tells_nothing = write.returns == Default::default() && !write.measures;
            return if tells_nothing { Ok(Some(Answer::default())) } else { Err(Error::Unknown) };
        };
        let corrupt = |error| Error::internal("an entry does not decode", &error);
        let Body::Changes(mut changes) = Entry::decode(entry).map_err(corrupt)?.body else { return Ok(None) };
        let change: Option<Change> = changes.nth(ordinal as usize).transpose().map_err(corrupt)?;
        let change = change.filter(|change| change.call == Some(id) && change.key == write.key);
        change.map(|change| answer_again(write, &change).map_err(corrupt)).transpose()
    }

    /// Remembers the answer to a write that left no change in the log.
    pub fn note(&mut self, id: CallId, told: &Told) {
        if !matches!(told, Ok(_) | Err(Error::ConditionFailed { .. } | Error::Invalid(_))) {
            return;
        }
        self.items_bytes += item_bytes(told);
        match self.answers.insert(id, copied(told)) {
            Some(known) => self.items_bytes -= item_bytes(&known),
            None => self.order.push_back(id),
        }
        while self.order.len() > ANSWERS_MAX || self.items_bytes > ITEMS_BYTES_MAX {
            let Some(oldest) = self.order.pop_front() else { return };
            self.items_bytes -= self.answers.remove(&oldest).map_or(0, |told| item_bytes(&told));
        }
    }

    /// Forgets all answers when a term ends.
    pub fn clear(&mut self) {
        self.answers.clear();
        self.order.clear();
        self.items_bytes = 0;
    }
}

/// An answer with a copy of its item, which is a part of a much larger entry or block.
fn copied(told: &Told) -> Told {
    let copy = |item: &Option<Bytes>| item.as_deref().map(Bytes::copy_from_slice);
    match told {
        Ok(answer) => Ok(Answer { image: copy(&answer.image), ..answer.clone() }),
        Err(Error::ConditionFailed { item }) => Err(Error::ConditionFailed { item: copy(item) }),
        Err(error) => Err(error.clone()),
    }
}

/// Bytes of the item in an answer.
fn item_bytes(told: &Told) -> usize {
    let item = match told {
        Ok(answer) => answer.image.as_ref(),
        Err(Error::ConditionFailed { item }) => item.as_ref(),
        Err(_) => None,
    };
    item.map_or(0, |item| item.len())
}
