//! Evaluates the waiting writes and steps of transactions into one log entry.

use std::{sync::atomic::Ordering, time::Duration};

use tokio::time::Instant;
use watertable_core::{
    model::{StreamViewType, format, limits::ENTRY_CHANGES_MAX},
    partition::{
        CancelReason, Change, Checkpoints, CollectionResize, DecisionKeys, Evaluation, Indexes, SideEffects,
        StepContext, StepResult, TransactionStep, Write, entry, evaluate, evaluate_step, lock_of,
    },
};

use super::{
    ReplicaLoop,
    dedup::{EntryCache, WriteResult},
    handle::{PendingResponse, ReplicaRequest},
};
use crate::node::{Error, archive::partitions::lacks_first_base, error::ItemsError};

/// The longest that the loop evaluates writes without yielding: other tasks must run, heartbeats among them.
const EVALUATION_MAX: Duration = Duration::from_millis(5);

impl ReplicaLoop {
    /// Evaluates the waiting writes into one entry, and proposes it.
    pub(super) async fn propose_writes(&mut self, term: u64, bytes_max: usize) {
        // An entry has one stamp for all its steps.
        let carried_ms = self.backlog.iter().filter_map(ReplicaRequest::stamp_ms_min).max();
        self.term.stamp(carried_ms.unwrap_or(0));
        let mut encoder = self.new_encoder(term);
        let mut responses = Vec::with_capacity(self.backlog.len());
        let wants_old = self.wants_old();
        let is_deleted = self.is_table_deleted();
        // Nothing is in flight, so these are the indexes and the readers at this entry.
        let (indexes, mut has_locks) = {
            let published = self.state.borrow();
            (published.indexing.indexes.clone(), published.locks > 0)
        };
        let mut readers = self.readers.borrow().clone();
        let start = Instant::now();
        let has_space =
            |encoder: &entry::Encoder| encoder.len() < ENTRY_CHANGES_MAX && encoder.bytes() < bytes_max;
        while has_space(&encoder) && start.elapsed() < EVALUATION_MAX {
            match self.backlog.pop_front_if(|request| request.is_write()) {
                Some(request @ ReplicaRequest::Write(.., arrival))
                    if self.entry_times.is_too_late(arrival, start) =>
                {
                    self.shed(request, &mut EntryCache::default());
                }
                Some(ReplicaRequest::Write(write, reply, _)) if !reply.is_closed() => {
                    let call = write.call.map(|call| call.id);
                    let len_before = encoder.len();
                    let result = match self.previous_response(&write, &responses) {
                        Some(result) => result,
                        // Its shard may be closed and its history ended, so the change would be in neither.
                        None if is_deleted => Err(Error::no_table()),
                        None if has_locks && self.is_locked(&write.key) => Err(Error::Conflict),
                        None => self.evaluate(&write, wants_old, &indexes, &mut encoder),
                    };
                    responses.push(PendingResponse::Write {
                        reply,
                        result,
                        call,
                        is_logged: encoder.len() > len_before,
                    });
                }
                Some(ReplicaRequest::Step(step, reply, _)) if !reply.is_closed() => {
                    let step_context = StepContext {
                        first_hash: self.range.first,
                        decision_keys: self.decision_keys(),
                        now_ms: self.term.now_ms(),
                        // A node that has started with its clock far ahead must still find the decisions of a moment ago.
                        clock_ms: self.context.clock.certain_ms(),
                        wants_old,
                        has_locks,
                        indexes: &indexes,
                        readers: &readers.clone(),
                    };
                    let result = self.execute_step(&step, step_context, &mut encoder, &mut readers);
                    has_locks |= matches!(*step, TransactionStep::Prepare { .. });
                    responses.push(PendingResponse::Step(reply, result));
                }
                Some(_) => {} // cancelled: executing it now might undo what the client has written since
                None => break,
            }
        }
        self.context.metrics.record_entry(encoder.len(), encoder.bytes());
        if encoder.is_empty() {
            return self.respond_without_entry(responses);
        }
        self.propose(term, encoder.finish(), responses, Vec::new(), false).await;
    }

    /// Begins an entry of changes. Only changes that become records need a salt.
    pub(in crate::node) fn new_encoder(&mut self, term: u64) -> entry::Encoder {
        let has_stream = self.term.view_type.is_some();
        entry::Encoder::new(term, self.next_timestamp()).with_salt(has_stream.then_some(self.salt))
    }

    /// Evaluates a write; its change, if any, is added to the entry.
    pub(in crate::node) fn evaluate(
        &mut self,
        write: &Write,
        wants_old: bool,
        indexes: &Indexes,
        encoder: &mut entry::Encoder,
    ) -> WriteResult {
        match evaluate(&self.overlay.over(&*self.context.items), write, wants_old, indexes) {
            Ok(Evaluation::Changed { change, output }) => {
                let resized = self.measure_collection(&change, indexes)?;
                if resized.as_ref().is_some_and(CollectionResize::is_too_large) {
                    return Err(Error::CollectionFull);
                }
                self.record_resize(resized, encoder);
                encoder.push(&change);
                self.overlay.insert(change.key, change.stored);
                Ok(output)
            }
            Ok(Evaluation::Unchanged { output }) => Ok(output),
            Ok(Evaluation::Rejected(rejected)) => Err(rejected.into()),
            Err(error) => Err(self.on_unreadable(error)),
        }
    }

    /// Returns the error for a write whose item cannot be read. A retry may find another leader.
    fn on_unreadable(&self, error: impl ItemsError) -> Error {
        self.note_damage(Error::unreadable_items(error))
    }

    /// If the error is damage, asks for a handover of the leadership, and returns an error that is retried.
    fn note_damage(&self, error: Error) -> Error {
        if error == Error::Damaged {
            self.has_failed_on_damage.store(true, Ordering::Release);
            self.group.wake(); // sleeping groups are checked only rarely
        }
        error.or_unavailable()
    }

    /// Evaluates a step of a transaction, and adds its changes to the entry.
    fn execute_step(
        &mut self,
        step: &TransactionStep,
        step_context: StepContext<'_>,
        encoder: &mut entry::Encoder,
        readers: &mut Checkpoints,
    ) -> Result<StepResult, Error> {
        // To let it wait could deadlock: it may hold locks in another partition that is being drained.
        if let TransactionStep::Prepare { writes, .. } = step
            && (self.is_draining.load(Ordering::Acquire) || self.is_fenced() || self.is_table_deleted())
        {
            return Ok(StepResult::Rejected(vec![Some(CancelReason::Conflict); writes.len()]));
        }
        let effect = evaluate_step(&self.overlay.over(&*self.context.items), step, step_context);
        let effect = effect.map_err(|error| self.on_unreadable(error))?;
        // The archive may have all of this log already, but would get the parts in other partitions. A repeated commit has
        // no effect, and gets its response.
        if let TransactionStep::Commit { writes, others, .. } = step
            && !(effect.changes.is_empty() && effect.side_effects.writes.is_empty())
            && ((!others.is_empty() && self.is_fenced()) || self.is_table_deleted())
        {
            return Ok(StepResult::Rejected(vec![Some(CancelReason::Conflict); writes.len()]));
        }
        for (key, value) in &effect.side_effects.writes {
            self.overlay.insert(key.clone(), value.clone());
        }
        for change in &effect.changes {
            self.overlay.insert(change.key.clone(), change.stored.clone());
        }
        for (reader, checkpoint) in &effect.side_effects.readers {
            readers.store(*reader, Some(checkpoint.clone()));
        }
        encoder.push_step(&effect.changes, effect.side_effects);
        for change in &effect.changes {
            // The step is in the entry by now, so an error is only logged.
            let resized = self.measure_collection(change, step_context.indexes).unwrap_or(None);
            self.record_resize(resized, encoder);
        }
        Ok(effect.result)
    }

    /// What a change does to the size of its item collection.
    fn measure_collection(
        &self,
        change: &Change,
        indexes: &Indexes,
    ) -> Result<Option<CollectionResize>, Error> {
        let resized = CollectionResize::measure(change, indexes, &self.overlay.over(&*self.context.items));
        resized.map_err(|error| self.on_unreadable(error))
    }

    /// Adds the new size of an item collection to the entry.
    fn record_resize(&mut self, resized: Option<CollectionResize>, encoder: &mut entry::Encoder) {
        let Some((key, size)) = resized.map(CollectionResize::into_write) else { return };
        self.overlay.insert(key.clone(), size.clone());
        encoder.push_step(&[], SideEffects { writes: vec![(key, size)], ..SideEffects::default() });
    }

    /// Whether a transaction has locked an item.
    fn is_locked(&self, key: &[u8]) -> bool {
        // A read error surfaces when the write is evaluated.
        lock_of(&self.overlay.over(&*self.context.items), key).is_ok_and(|lock| lock.is_some())
    }

    /// If the write is a retry, its earlier response: from this entry or from a recent one.
    fn previous_response(&self, write: &Write, responses: &[PendingResponse]) -> Option<WriteResult> {
        let call = write.call?;
        let in_this_entry = responses.iter().find_map(|response| match response {
            PendingResponse::Write { call: id, result, .. } if *id == Some(call.id) => Some(result.clone()),
            PendingResponse::Write { .. } | PendingResponse::Step(..) => None,
        });
        let response = in_this_entry.or_else(|| self.dedup.find(write, self.term.now_ms()))?;
        Some(response.map_err(|error| self.note_damage(error)))
    }

    /// Whether the stream or the archive needs old images.
    fn wants_old(&self) -> bool {
        let catalog = self.context.catalog.borrow();
        self.term.view_type.is_some_and(StreamViewType::shows_old)
            || lacks_first_base(&catalog, self.table, self.group.id(), &self.state.borrow())
    }

    fn decision_keys(&self) -> DecisionKeys {
        if self.format >= format::SPLITS { DecisionKeys::ByItem } else { DecisionKeys::Mixed }
    }
}
