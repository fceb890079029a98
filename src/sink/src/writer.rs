//! Executes the buffer's steps, and decides what becomes of changes that the destination refuses.

use std::collections::{BTreeMap, HashMap};

use tokio::{sync::watch, time::Instant};
use watertable_client::Client;

use crate::{
    Error, Options, Phase, Status,
    buffer::{Checkpoint, Step},
    change::{Change, Key},
    definition::Progress,
    destination::{Destination, Refusal},
    failures,
};

/// Bytes of changes in one write.
const WRITE_BYTES: usize = 2 << 20;
/// The most refused items that may wait for a later change.
const REFUSED_MAX: usize = 5000;
/// A destination's error may quote a whole item.
const CAUSE_BYTES_MAX: usize = 500;

pub(crate) struct Writer<'a> {
    pub client: &'a Client,
    pub options: &'a Options,
    pub status: &'a watch::Sender<Status>,
    pub destination: &'a dyn Destination,
    pub progress: Vec<Progress>,
    /// Items that a mirror has refused, by table and key. They stop the sink only if they are still so when it has caught up:
    /// otherwise correcting an item would not help. Nothing is committed meanwhile.
    pub refused: BTreeMap<(usize, Key), Error>,
}

impl Writer<'_> {
    /// Returns whether it has committed.
    pub(crate) async fn execute(&mut self, step: Step) -> Result<bool, Error> {
        for (table, mut changes) in step.changes.into_iter().enumerate() {
            let count = changes.len() as u64;
            let copied = changes.iter().filter(|change| change.time_ms.is_none()).count() as u64;
            if self.options.address.kind.is_mirror() {
                keep_last_of_each_key(&mut changes);
            }
            let mut rest = &changes[..];
            while !rest.is_empty() {
                let before =
                    rest.iter().scan(0, |sum, change| Some(std::mem::replace(sum, *sum + change.bytes())));
                let (first, later) = rest.split_at(before.take_while(|bytes| *bytes < WRITE_BYTES).count());
                self.write(table, first).await?;
                rest = later;
            }
            self.status.send_modify(|status| {
                status.tables[table].copied += copied;
                status.tables[table].changes += count - copied;
            });
        }
        if let Some(error) = self.refused.values().next().filter(|_| step.is_caught_up) {
            return Err(error.clone());
        }
        let commit = step.commit.filter(|_| self.refused.is_empty());
        if let Some(checkpoints) = &commit {
            self.commit(checkpoints, step.is_caught_up).await?;
        }
        self.note_activity(false);
        Ok(commit.is_some())
    }

    fn note_activity(&self, is_writing: bool) {
        self.status.send_modify(|status| status.writing_since = is_writing.then(Instant::now));
    }

    async fn write(&mut self, table: usize, changes: &[Change]) -> Result<(), Error> {
        self.note_activity(true);
        let progress = &self.progress[table];
        let is_mirror = self.options.address.kind.is_mirror();
        if !self.refused.is_empty() {
            changes.iter().for_each(|change| _ = self.refused.remove(&(table, change.key.clone())));
        }
        let mut outdated = Vec::new();
        for mut refusal in self.destination.write(table, progress, changes).await? {
            refusal.cause.truncate(refusal.cause.floor_char_boundary(CAUSE_BYTES_MAX));
            let change = refusal.change;
            if let Some(failure_table) = &self.options.failure_table {
                failures::store(self.client, failure_table, progress, &refusal).await?;
                self.status.send_modify(|status| status.tables[table].refused += 1);
                outdated.extend(
                    (is_mirror && change.body.is_some()).then(|| Change { body: None, ..change.clone() }),
                );
            } else if is_mirror && change.time_ms.is_some() && self.refused.len() < REFUSED_MAX {
                self.refused.insert((table, change.key.clone()), self.stop_for(table, &refusal));
            } else {
                return Err(self.stop_for(table, &refusal));
            }
        }
        // An earlier version would pass for the present one. If even its deletion is refused, the failure table names the key.
        self.destination.write(table, progress, &outdated).await.map(drop)
    }

    fn stop_for(&self, table: usize, Refusal { change, cause }: &Refusal<'_>) -> Error {
        let Options { address, .. } = self.options;
        let table = &self.progress[table].table;
        let cure = match address.kind.is_mirror() {
            true if self.refused.len() >= REFUSED_MAX => {
                "Thousands are refused: correct them and give --copy-again"
            }
            true => "Correct the item and start again",
            false => "Raise the limit and start again",
        };
        Error::Stopped(format!(
            "{address} refuses the item {} of table {}: {cause}. {cure}, or give --on-failure table:NAME",
            change.key.show(&table.key),
            table.name
        ))
    }

    async fn commit(&mut self, checkpoints: &[Checkpoint], is_caught_up: bool) -> Result<(), Error> {
        self.note_activity(true);
        for (table, (progress, checkpoint)) in self.progress.iter_mut().zip(checkpoints).enumerate() {
            if progress.resolved_ms.is_none() && checkpoint.resolved_ms.is_some() {
                self.destination.end_copy(table, progress).await?;
            }
            progress.position = Some(checkpoint.position.clone());
            progress.resolved_ms = checkpoint.resolved_ms;
        }
        self.destination.commit(&self.progress).await?;
        self.status.send_modify(|status| {
            status
                .tables
                .iter_mut()
                .zip(checkpoints)
                .for_each(|(table, it)| table.resolved_millis = it.resolved_ms);
            if is_caught_up {
                status.phase = Phase::Following;
                status.problem = None;
            }
        });
        Ok(())
    }
}

fn keep_last_of_each_key(changes: &mut Vec<Change>) {
    if changes.iter().all(|change| change.time_ms.is_none()) {
        return;
    }
    let last: HashMap<&Key, usize> = changes.iter().map(|change| &change.key).zip(0..).collect();
    let is_last: Vec<bool> = changes.iter().enumerate().map(|(at, change)| last[&change.key] == at).collect();
    let mut is_last = is_last.into_iter();
    changes.retain(|_| is_last.next() == Some(true));
}
