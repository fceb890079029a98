//! The actors: users of the cluster in a run.

mod archivist;
mod auditor;
mod bank;
mod bookkeeper;
pub mod crowd;
mod disaster;
mod dynamodb;
mod function;
mod indexer;
mod inspector;
mod iterators;
mod judge;
mod laggard;
mod many;
mod member;
mod operator;
mod prober;
mod progress;
mod reader;
mod resumer;
mod retainer;
mod sdk;
mod session;
mod sessions;
pub mod stage;
mod subscriber;
mod switcher;
mod visitor;
mod writer;

use std::time::Duration;

use watertable_client::StreamViewType;

use crate::{
    actors::stage::{Shared, Stage},
    entropy::Random,
    plan::{Actor, Role, View},
};

pub use judge::judge;
pub use operator::operate;

pub use switcher::create_tables;

/// Everything an actor needs.
struct Cast {
    shared: Shared,
    /// Its number in the plan. The history identifies clients and readers by it.
    number: u32,
    table: usize,
    random: Random,
    seed: u64,
}

impl Cast {
    /// For work beside an actor's own, which notes nothing under a number or a table.
    fn aside(shared: &Shared, seed: u64, purpose: &str) -> Self {
        Self { shared: shared.clone(), number: u32::MAX, table: 0, random: Random::new(seed, purpose), seed }
    }

    /// Whether the actor should go on.
    fn goes_on(&self) -> bool {
        self.shared.stage() == Stage::Acting
    }

    /// Sleeps for a random time of up to `most_ms`. Ends early, within two minutes, once the actor should stop.
    async fn pause(&mut self, most_ms: u64) {
        const PIECE: Duration = Duration::from_secs(60);
        let mut left = Duration::from_micros(self.random.between(0, most_ms * 1_000));
        while left > PIECE && self.goes_on() {
            tokio::time::sleep(PIECE).await;
            left -= PIECE;
        }
        tokio::time::sleep(left.min(PIECE)).await;
    }

    /// Like [`pause`](Self::pause) while there are faults. After them, it pauses as a reader that polls for the last records.
    async fn pause_or_poll(&mut self, most_ms: u64) {
        const POLL: Duration = Duration::from_millis(300);
        if self.goes_on() {
            self.pause(most_ms).await;
        } else {
            tokio::time::sleep(self.shared.plan().scaled(POLL)).await;
        }
    }

    /// Pauses as a program that was stopped: mostly for a moment, sometimes for nearly `most_ms`.
    async fn stay_away(&mut self, most_ms: u64) {
        let most_ms = most_ms / *self.random.pick(&[1, 4, 16, 256]);
        self.pause(most_ms).await;
    }
}

/// Runs an actor until the faults are over. Those that follow streams go on until the run is over.
pub async fn play(shared: Shared, number: usize, actor: Actor) {
    let active = shared.active();
    shared.reached(Stage::Acting).await;
    let cast = Cast {
        shared: shared.clone(),
        number: number as u32,
        table: actor.table,
        random: Random::new(actor.seed, "actor"),
        seed: actor.seed,
    };
    match actor.role {
        Role::Writer { pace_ms, operations, pad_bytes, habit } => {
            writer::write(cast, pace_ms, operations, pad_bytes, habit).await;
        }
        Role::Burster { pace_ms } => writer::write_in_bursts(cast, pace_ms).await,
        Role::Reader { pace_ms } => reader::read(cast, active, pace_ms).await,
        Role::Subscriber { pace_ms, stays } => {
            subscriber::follow(cast, active, subscriber::Habits { pace_ms, stays }).await;
        }
        Role::Resumer { pace_ms, absence_ms } => resumer::follow(cast, active, pace_ms, absence_ms).await,
        Role::Laggard { pace_ms } => laggard::lag(cast, pace_ms).await,
        Role::Function(plan) => {
            drop(active);
            function::serve(cast, plan).await;
        }
        Role::Member { consumer, credit, pace_ms, absence_ms } => {
            drop(active);
            member::consume(cast, consumer, member::Habits { credit, pace_ms, absence_ms }).await;
        }
        Role::Sdk { pace_ms, operations, timeout_ms, attempts, habit } => {
            sdk::shop(cast, sdk::Habits { pace_ms, operations, timeout_ms, attempts, habit }).await;
        }
        Role::Sessions { partitions, pace_ms } => sessions::keep(cast, partitions, pace_ms).await,
        Role::Bank { partitions, pace_ms, unnamed_percent, is_audited } => {
            bank::keep(cast, partitions, pace_ms, unnamed_percent, is_audited).await
        }
        Role::Archivist(habits) => archivist::keep(cast, habits).await,
        Role::Curator { partitions } => archivist::curate(cast, partitions).await,
        Role::Historian { partitions, survivor, consumes } => {
            disaster::historian::watch(cast, partitions, survivor, consumes).await
        }
        Role::Heir { partitions } => disaster::heir::inherit(cast, partitions).await,
        Role::Prober { pace_ms } => prober::probe(cast, pace_ms).await,
        Role::Visitor { pace_ms } => visitor::visit(cast, pace_ms).await,
        Role::Switcher { pace_ms } => switcher::switch(cast, pace_ms).await,
        Role::Retainer { after_ms, retention_ms } => {
            retainer::change_retention(cast, after_ms, retention_ms).await
        }
        Role::Indexer { batches, pace_ms } => indexer::change_indexes(cast, batches, pace_ms).await,
        Role::Creator { pace_ms } => switcher::create_and_delete(cast, pace_ms).await,
    }
}

/// Converts a view to the client's view type.
fn view_type(view: View) -> StreamViewType {
    match view {
        View::KeysOnly => StreamViewType::KeysOnly,
        View::NewImage => StreamViewType::NewImage,
        View::OldImage => StreamViewType::OldImage,
        View::NewAndOldImages => StreamViewType::NewAndOldImages,
    }
}
