//! One budget for the records that all triggers of a node hold in memory.
//!
//! A delivery reserves memory before it reads, and gives it back as records leave. The memory comes from up to four pools at
//! once, so that the triggers which work are not starved by the others:
//! - the node's, which is the whole budget;
//! - the trigger's, which is half of it;
//! - a quarter that all deliveries with a failing function share;
//! - seven eighths that all deliveries with a backlog share. Calls that hang cannot give their memory back, so the last eighth is
//!   left to the deliveries that have caught up.
//!
//! A pool is *tight* while a delivery has waited for it for a while. Those who hold some of it then shed the records that they
//! do not need at the moment.
//!
//! Deliveries that each hold a part of a batch could wait for each other for ever. So one of them at a time may *overdraw*: it
//! reads the rest of its batch without a reservation.

use std::{
    collections::BTreeMap,
    sync::{
        Arc, Weak,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};

use parking_lot::Mutex;
use tokio::sync::{OwnedMutexGuard, OwnedSemaphorePermit, Semaphore, watch};
use watertable_core::model::id::TriggerId;

/// What a read of a full page takes: the entries of the log, their events, and the body of a call with these.
const READ_BYTES: usize = 6 << 20;
/// How long a delivery waits for a pool before that is tight.
const PATIENCE: Duration = Duration::from_millis(100);

/// The memory of a node's triggers.
pub(crate) struct Budget {
    node: Arc<Pool>,
    failing: Arc<Pool>,
    backlogs: Arc<Pool>,
    triggers: Mutex<BTreeMap<TriggerId, Weak<Pool>>>,
    overdraft: Arc<tokio::sync::Mutex<()>>,
    /// Signals that some pool has become tight.
    pressure: watch::Sender<()>,
}

struct Pool {
    bytes: usize,
    free: Arc<Semaphore>,
    /// How many deliveries have waited for longer than [`PATIENCE`].
    waiting: AtomicUsize,
    pressure: watch::Sender<()>,
}

/// Makes a pool tight, until it is dropped.
struct Waiting<'a>(&'a Pool);

/// Memory that a delivery may use. It is given back when this is dropped.
#[derive(Default)]
pub(crate) struct Reservation {
    failing: Option<OwnedSemaphorePermit>,
    trigger: Option<OwnedSemaphorePermit>,
    backlogs: Option<OwnedSemaphorePermit>,
    node: Option<OwnedSemaphorePermit>,
    overdraft: Option<OwnedMutexGuard<()>>,
}

/// The memory of one delivery.
pub(crate) struct Account {
    budget: Arc<Budget>,
    trigger: Arc<Pool>,
    held: Reservation,
}

impl Budget {
    pub(crate) fn new(bytes: usize) -> Self {
        let pressure = watch::Sender::new(());
        Self {
            node: Pool::new(bytes, &pressure),
            failing: Pool::new(bytes / 4, &pressure),
            backlogs: Pool::new(bytes - bytes / 8, &pressure),
            triggers: Mutex::default(),
            overdraft: Arc::default(),
            pressure,
        }
    }

    /// An empty account for a delivery of a trigger.
    pub(crate) fn account(self: &Arc<Self>, id: TriggerId) -> Account {
        let mut triggers = self.triggers.lock();
        let trigger = triggers.get(&id).and_then(Weak::upgrade).unwrap_or_else(|| {
            let pool = Pool::new(self.node.bytes / 2, &self.pressure);
            triggers.retain(|_, pool| pool.strong_count() > 0);
            triggers.insert(id, Arc::downgrade(&pool));
            pool
        });
        Account { budget: self.clone(), trigger, held: Reservation::default() }
    }

    /// Whether a delivery has been waiting for the node's memory.
    pub(crate) fn is_exhausted(&self) -> bool {
        self.node.is_tight() || self.backlogs.is_tight()
    }

    /// Changes when [`is_exhausted`](Self::is_exhausted) may have become true.
    pub(crate) fn watch_pressure(&self) -> watch::Receiver<()> {
        self.pressure.subscribe()
    }

    /// How many bytes are reserved.
    pub(crate) fn reserved_bytes(&self) -> usize {
        self.node.bytes - self.node.free.available_permits()
    }
}

impl Pool {
    fn new(bytes: usize, pressure: &watch::Sender<()>) -> Arc<Self> {
        let free = Arc::new(Semaphore::new(bytes));
        Arc::new(Self { bytes, free, waiting: AtomicUsize::new(0), pressure: pressure.clone() })
    }

    fn is_tight(&self) -> bool {
        self.waiting.load(Ordering::Acquire) > 0
    }

    fn try_take(&self, bytes: usize) -> Option<OwnedSemaphorePermit> {
        self.free.clone().try_acquire_many_owned(u32::try_from(bytes).ok()?).ok()
    }

    async fn take(&self, bytes: usize) -> OwnedSemaphorePermit {
        assert!(bytes <= self.bytes, "nobody waits for more than there is");
        let bytes = u32::try_from(bytes).expect("a read is far smaller than 4 GiB");
        let mut taking = std::pin::pin!(self.free.clone().acquire_many_owned(bytes));
        let taken = match tokio::time::timeout(PATIENCE, &mut taking).await {
            Ok(taken) => taken,
            Err(_) => {
                let _waiting = Waiting::new(self);
                taking.await
            }
        };
        taken.expect("a pool is never closed")
    }
}

impl<'a> Waiting<'a> {
    fn new(pool: &'a Pool) -> Self {
        if pool.waiting.fetch_add(1, Ordering::AcqRel) == 0 {
            pool.pressure.send_replace(());
        }
        Self(pool)
    }
}

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        self.0.waiting.fetch_sub(1, Ordering::AcqRel);
    }
}

impl Reservation {
    fn permits(&mut self) -> [&mut Option<OwnedSemaphorePermit>; 4] {
        [&mut self.failing, &mut self.trigger, &mut self.backlogs, &mut self.node]
    }

    fn bytes(&self) -> usize {
        self.node.as_ref().map_or(0, OwnedSemaphorePermit::num_permits)
    }
}

impl Account {
    /// Whether another delivery waits for memory that this one would give back by shedding.
    pub(crate) fn is_tight(&self) -> bool {
        let holds_failing = self.held.failing.as_ref().is_some_and(|permit| permit.num_permits() > 0);
        let is_failing_pool_tight =
            (holds_failing || self.held.overdraft.is_some()) && self.budget.failing.is_tight();
        self.budget.is_exhausted() || self.trigger.is_tight() || is_failing_pool_tight
    }

    /// Changes when [`is_tight`](Self::is_tight) may have become true.
    pub(crate) fn watch_pressure(&self) -> watch::Receiver<()> {
        self.budget.watch_pressure()
    }

    /// Whether the delivery holds any memory.
    pub(crate) fn is_in_use(&self) -> bool {
        self.held.bytes() > 0 || self.held.overdraft.is_some()
    }

    /// Waits for the memory to read a page. `may_overdraw`: the delivery holds a part of a batch, and the page has more of it.
    pub(crate) fn reserve_read(
        &self,
        is_failing: bool,
        may_overdraw: bool,
    ) -> impl Future<Output = Reservation> + use<> {
        let budget = self.budget.clone();
        let trigger = self.trigger.clone();
        let is_overdrawing = self.held.overdraft.is_some();
        async move {
            if may_overdraw && is_overdrawing {
                return Reservation::default();
            }
            let bytes = READ_BYTES.min(budget.failing.bytes);
            // All take the pools in this order, so no two wait for each other.
            let reserve = async {
                let failing = if is_failing { Some(budget.failing.take(bytes).await) } else { None };
                let trigger = Some(trigger.take(bytes).await);
                let backlogs = Some(budget.backlogs.take(bytes).await);
                let node = Some(budget.node.take(bytes).await);
                Reservation { failing, trigger, backlogs, node, overdraft: None }
            };
            tokio::select! {
                biased;
                reservation = reserve => reservation,
                guard = budget.overdraft.clone().lock_owned(), if may_overdraw => {
                    Reservation { overdraft: Some(guard), ..Reservation::default() }
                }
            }
        }
    }

    /// Reserves memory if it is free now. Returns whether it was.
    pub(crate) fn try_reserve(&mut self, bytes: usize, is_failing: bool) -> bool {
        let reserve = || {
            Some(Reservation {
                failing: if is_failing { Some(self.budget.failing.try_take(bytes)?) } else { None },
                trigger: Some(self.trigger.try_take(bytes)?),
                backlogs: None,
                node: Some(self.budget.node.try_take(bytes)?),
                overdraft: None,
            })
        };
        reserve().map(|reservation| self.add(reservation)).is_some()
    }

    pub(crate) fn add(&mut self, mut reservation: Reservation) {
        for (held, more) in self.held.permits().into_iter().zip(reservation.permits()) {
            match (held.as_mut(), more.take()) {
                (Some(held), Some(more)) => held.merge(more),
                (None, more) => *held = more,
                (Some(_), None) => {}
            }
        }
        self.held.overdraft = self.held.overdraft.take().or(reservation.overdraft);
    }

    /// Gives back what the delivery does not use.
    pub(crate) fn settle(&mut self, used_bytes: usize) {
        for permit in self.held.permits().into_iter().flatten() {
            let unused = permit.num_permits().saturating_sub(used_bytes);
            drop(permit.split(unused));
        }
        if used_bytes <= self.held.bytes() {
            self.held.overdraft = None;
        }
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    const MIB: usize = 1 << 20;

    fn budget() -> Arc<Budget> {
        Arc::new(Budget::new(32 * MIB))
    }

    #[test]
    fn neither_one_trigger_nor_all_failing_ones_take_the_whole_budget() {
        let budget = budget();
        let mut accounts = [1, 2, 3, 4].map(|id| budget.account(TriggerId(id)));
        assert!(accounts[0].try_reserve(16 * MIB, false));
        assert!(!budget.account(TriggerId(1)).try_reserve(1, false));
        assert!(accounts[1].try_reserve(8 * MIB, true));
        assert!(!accounts[2].try_reserve(1, true));
        assert!(accounts[2].try_reserve(8 * MIB, false));
        assert!(!accounts[3].try_reserve(1, false));
        accounts[0].settle(MIB);
        assert_eq!(budget.reserved_bytes(), 17 * MIB);
        drop(accounts);
        assert_eq!(budget.reserved_bytes(), 0);
    }

    #[tokio::test(start_paused = true)]
    async fn a_delivery_that_waits_presses_only_those_who_hold_its_pool() {
        let budget = budget();
        let [mut holder, waiter, mut healthy] = [1, 2, 3].map(|id| budget.account(TriggerId(id)));
        assert!(holder.try_reserve(8 * MIB, true) && healthy.try_reserve(MIB, false));
        let mut pressure = holder.watch_pressure();
        let mut waiting = std::pin::pin!(waiter.reserve_read(true, false));
        tokio::select! {
            _ = &mut waiting => panic!("the pool has no room"),
            changed = pressure.changed() => changed.expect("the budget exists"),
        }
        assert_eq!((holder.is_tight(), healthy.is_tight()), (true, false));
        holder.settle(0);
        assert_eq!(waiting.await.bytes(), READ_BYTES);
        assert!(!holder.is_tight());
    }

    #[tokio::test(start_paused = true)]
    async fn backlogs_leave_memory_for_a_delivery_that_has_caught_up() {
        let budget = budget();
        let mut accounts = [1, 2, 3, 4, 5].map(|id| budget.account(TriggerId(id)));
        for account in &mut accounts[..4] {
            let reservation = account.reserve_read(false, false).await;
            account.add(reservation);
        }
        let mut waiting = std::pin::pin!(accounts[4].reserve_read(false, false));
        assert!(waiting.as_mut().now_or_never().is_none());
        assert!(budget.account(TriggerId(6)).try_reserve(MIB, false));
    }

    #[tokio::test(start_paused = true)]
    async fn one_delivery_at_a_time_overdraws_to_complete_its_batch() {
        let budget = budget();
        let [mut first, mut second] = [1, 2].map(|id| budget.account(TriggerId(id)));
        assert!(first.try_reserve(4 * MIB, true) && second.try_reserve(4 * MIB, true));
        let overdraft = first.reserve_read(true, true).await;
        first.add(overdraft);
        first.settle(5 * MIB);
        assert!(second.reserve_read(true, true).now_or_never().is_none());
        first.settle(4 * MIB);
        assert!(second.reserve_read(true, true).now_or_never().is_some());
    }
}
