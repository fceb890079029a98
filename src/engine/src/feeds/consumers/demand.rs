//! How much a member's program wants to be sent.

/// When a member is sent batches. `ConsumerDelivery` in `consumers.proto` has the rules.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Delivery {
    /// As soon as there are records, up to the credit.
    Push,
    /// One batch for each pull, up to the credit.
    Pull,
    /// One batch for each pull, and only from shards whose last batch is acknowledged.
    Sequential,
}

/// The credit and the pulls that a program has given, and that are not used yet.
#[derive(Debug)]
pub(super) struct Demand {
    delivery: Delivery,
    /// The most records in the next batch.
    credit: u64,
    /// The most that `credit` has ever been.
    credit_peak: u64,
    pulls: u64,
}

impl Demand {
    pub(super) fn new(delivery: Delivery, credit: u32) -> Self {
        Self { delivery, credit: credit.into(), credit_peak: credit.into(), pulls: 0 }
    }

    pub(super) fn add_credit(&mut self, records: u32) {
        // The credit of a sequential member is the size of its batches, and is never used up.
        if self.delivery != Delivery::Sequential {
            self.credit = self.credit.saturating_add(records.into());
            self.credit_peak = self.credit_peak.max(self.credit);
        }
    }

    pub(super) fn add_pulls(&mut self, batches: u32) {
        self.pulls = self.pulls.saturating_add(batches.into());
    }

    /// Whether a batch may be sent now. It may have [`credit`](Self::credit) records.
    pub(super) fn wants_batch(&self) -> bool {
        self.delivery == Delivery::Push || self.pulls > 0
    }

    /// Whether a batch with records may be sent now.
    pub(super) fn wants_records(&self) -> bool {
        self.wants_batch() && self.credit > 0
    }

    pub(super) fn credit(&self) -> u64 {
        self.credit
    }

    /// How many records of each shard to read before they are sent. For a program that pulls, a full batch is read while it
    /// still works on the last one.
    pub(super) fn read_ahead(&self) -> u64 {
        if self.delivery == Delivery::Push { self.credit } else { self.credit_peak }
    }

    pub(super) fn on_sent(&mut self, records: usize) {
        assert!(self.wants_batch(), "a batch was sent that the program has not pulled");
        assert!(records as u64 <= self.credit, "a batch has more records than the program accepts");
        if self.delivery != Delivery::Push {
            self.pulls -= 1;
        }
        if self.delivery != Delivery::Sequential {
            self.credit -= records as u64;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Whether a batch is wanted, its size, and how far to read ahead, after one batch of 4 records from a credit of 10.
    fn after_one_batch(delivery: Delivery) -> (bool, u64, u64) {
        let mut demand = Demand::new(delivery, 10);
        demand.add_pulls(1);
        demand.on_sent(4);
        demand.add_credit(1);
        (demand.wants_batch(), demand.credit(), demand.read_ahead())
    }

    #[test]
    fn a_batch_uses_credit_or_a_pull_or_both() {
        assert_eq!(after_one_batch(Delivery::Push), (true, 7, 7));
        assert_eq!(after_one_batch(Delivery::Pull), (false, 7, 10));
        assert_eq!(after_one_batch(Delivery::Sequential), (false, 10, 10));
    }
}
