//! The secondary indexes of a run's tables. Their keys are attributes that writes change all the time: items enter an
//! index, move in it, and leave it.

use serde::{Deserialize, Serialize};

use super::{Actor, Plan, Role, TablePlan};
use crate::entropy::Random;

/// The attribute that an index sorts a table's items by. An item without it is not in the index.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Attribute {
    /// The counter: few values. A put removes it, and an addition brings it back.
    N,
    /// The number of the last write: each write moves the entry.
    W,
}

/// What the entries of an index hold besides keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Held {
    Nothing,
    /// The number of the last write.
    W,
    Everything,
}

/// A secondary index.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct IndexPlan {
    /// Whether it is a local index.
    pub is_local: bool,
    /// The sort key of a local index, the partition key of a global one.
    pub by: Attribute,
    /// What its entries hold.
    pub held: Held,
}

/// With larger items, an item and its entry in a local index could exceed the limit together.
const PAD_BYTES_MAX: u64 = 100_000;

/// Batches per partition that together have more items than a node copies at once, 256.
pub(super) const BATCHES: u32 = 50;

impl IndexPlan {
    /// Any global index.
    pub fn global(random: &mut Random) -> Self {
        Self::any(random, false)
    }

    fn any(random: &mut Random, is_local: bool) -> Self {
        let held = *random.pick(&[Held::Nothing, Held::W, Held::Everything, Held::Everything]);
        Self { is_local, by: *random.pick(&[Attribute::N, Attribute::N, Attribute::W]), held }
    }
}

impl Plan {
    /// Gives indexes to some tables of most runs, and to some of these tables an actor that adds and deletes indexes.
    /// This has random numbers of its own, so it does not change the rest of the plan.
    pub(super) fn with_indexes(mut self) -> Self {
        let mut random = Random::new(self.seed, "indexes");
        if random.percent(40) {
            return self;
        }
        for number in 0..self.tables.len() {
            if random.percent(40) {
                continue;
            }
            let is_large = |actor: &Actor| {
                let pad_bytes = if let Role::Writer { pad_bytes, .. } = actor.role { pad_bytes } else { 0 };
                actor.table == number && pad_bytes > PAD_BYTES_MAX
            };
            let is_large = self.actors.iter().any(is_large);
            self.tables[number].add_indexes(&mut random, is_large);
            if random.percent(50) {
                let batches = if random.percent(50) { BATCHES * self.tables[number].partitions } else { 0 };
                let role = Role::Indexer { batches, pace_ms: random.between(200, 5_000) };
                self.actors.push(Actor { seed: random.next(), table: number, role });
            }
        }
        self
    }
}

impl TablePlan {
    fn add_indexes(&mut self, random: &mut Random, has_large_items: bool) {
        if self.sorted {
            let mut local = IndexPlan::any(random, true);
            if has_large_items {
                local.held = Held::W;
            }
            self.indexes.push(local);
        }
        for _ in 0..random.between(u64::from(!self.sorted), 2) {
            self.indexes.push(IndexPlan::global(random));
        }
    }
}
