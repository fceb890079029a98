//! Limits the requests of clients that a node works on at once, and shares that limit fairly between tables.
//!
//! Beyond some hundreds, more requests in flight bring no more throughput: they only fill queues in which a request can
//! no longer be refused, and ends as unknown. So the others wait here, where nothing has happened yet, and where waiting
//! costs no processor. They are refused as throttled once they have waited too long.
//!
//! A *lane* is the reads or the writes of one partition. A lane may take what is free, and always its share: tables have
//! equal shares, which their lanes divide. So neither a greedy client nor a partition without a leader makes others wait.

use std::collections::{BTreeMap, VecDeque, btree_map::Entry};

use parking_lot::{Mutex, MutexGuard};
use tokio::{
    sync::oneshot,
    time::{Instant, timeout_at},
};
use watertable_core::model::id::{GroupId, TableId};

use super::Error;

/// The share of a lane, however many there are.
const SHARE_MIN: usize = 8;
/// A request counts once more for every so many bytes. Forwarded requests share a connection with Raft and the pings.
const PLACE_BYTES: usize = 8 * 1024;

/// What a request does. Reads have lanes of their own, so that they wait for no disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Access {
    Read,
    Write,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Lane {
    pub table: TableId,
    pub group: GroupId,
    pub access: Access,
}

/// The requests in flight on a node, and those that wait.
pub(super) struct InFlightLimit(Mutex<State>);

struct State {
    limit: usize,
    total: usize,
    /// Only those with requests in flight.
    lanes: BTreeMap<(GroupId, Access), Queue>,
    /// How many of those each table has.
    tables: BTreeMap<TableId, usize>,
}

#[derive(Default)]
struct Queue {
    in_flight: usize,
    /// Each with the places that it needs.
    waiting: VecDeque<(oneshot::Sender<()>, usize)>,
}

/// A request's place in flight, or in the queue for that.
pub(crate) struct Permit<'a> {
    limit: &'a InFlightLimit,
    lane: Lane,
    places: usize,
    /// Present while it waits.
    grant: Option<oneshot::Receiver<()>>,
}

impl InFlightLimit {
    pub(super) fn new(limit: usize) -> Self {
        Self(Mutex::new(State { limit, total: 0, lanes: BTreeMap::new(), tables: BTreeMap::new() }))
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock()
    }

    /// Waits until a request may begin. Errors: `Overloaded` if it may not by the time that `deadline` returns.
    pub(super) async fn acquire(
        &self,
        lane: Lane,
        bytes: usize,
        deadline: fn() -> Instant,
    ) -> Result<Permit<'_>, Error> {
        let places = 1 + bytes / PLACE_BYTES;
        let grant = self.state().enter(lane, places);
        let mut permit = Permit { limit: self, lane, places, grant };
        if let Some(grant) = &mut permit.grant {
            let granted = Box::pin(timeout_at(deadline(), grant)).await;
            granted.ok().and_then(Result::ok).ok_or(Error::Overloaded)?;
            permit.grant = None;
        }
        Ok(permit)
    }
}

impl Drop for Permit<'_> {
    fn drop(&mut self) {
        if let Some(grant) = &mut self.grant {
            grant.close();
            if grant.try_recv().is_err() {
                return;
            }
        }
        self.limit.state().leave(self.lane, self.places);
    }
}

impl State {
    /// Returns what a request must wait for, if it must.
    fn enter(&mut self, lane: Lane, places: usize) -> Option<oneshot::Receiver<()>> {
        let share = self.share(lane.table);
        let queue = self.lanes.entry((lane.group, lane.access)).or_insert_with(|| {
            *self.tables.entry(lane.table).or_default() += 1;
            Queue::default()
        });
        while queue.waiting.pop_front_if(|(waiting, _)| waiting.is_closed()).is_some() {}
        if queue.waiting.is_empty() && (self.total < self.limit || queue.in_flight < share) {
            queue.in_flight += places;
            self.total += places;
            return None;
        }
        let (sender, grant) = oneshot::channel();
        queue.waiting.push_back((sender, places));
        Some(grant)
    }

    /// Ends a request, and lets those of its lane begin that may now.
    fn leave(&mut self, lane: Lane, places: usize) {
        let share = self.share(lane.table);
        let Some(queue) = self.lanes.get_mut(&(lane.group, lane.access)) else { return };
        queue.in_flight -= places;
        self.total -= places;
        while (self.total < self.limit || queue.in_flight < share)
            && let Some((next, places)) = queue.waiting.pop_front()
        {
            if next.send(()).is_ok() {
                queue.in_flight += places;
                self.total += places;
            }
        }
        if queue.in_flight == 0 {
            self.lanes.remove(&(lane.group, lane.access));
            if let Entry::Occupied(mut lanes) = self.tables.entry(lane.table) {
                *lanes.get_mut() -= 1;
                if *lanes.get() == 0 {
                    lanes.remove();
                }
            }
        }
    }

    /// The share of each lane of a table.
    fn share(&self, table: TableId) -> usize {
        let lanes = self.tables.get(&table).copied().unwrap_or(1);
        (self.limit / self.tables.len().max(1) / lanes).max(SHARE_MIN)
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use futures::future::{join, join_all};
    use tokio::time::sleep;

    use super::*;

    const LIMIT: usize = 4 * SHARE_MIN;
    const STEP: Duration = Duration::from_millis(100);

    /// A lane of table `group / 10`.
    fn lane(group: u64) -> Lane {
        Lane { table: TableId(group / 10), group: GroupId(group), access: Access::Write }
    }

    /// Makes requests of one step each. Returns how many began in each step, and how many were refused.
    async fn run(limit: &InFlightLimit, group: u64, requests: usize) -> (Vec<usize>, usize) {
        let began = Instant::now();
        let request = async |_| {
            let _permit = limit.acquire(lane(group), 0, || Instant::now() + STEP * 5 / 2).await.ok()?;
            let step = began.elapsed().as_millis() / STEP.as_millis();
            sleep(STEP).await;
            Some(step)
        };
        let steps = join_all((0..requests).map(request)).await;
        let count = |step| steps.iter().filter(|it| **it == step).count();
        ((0..3).map(Some).map(count).collect(), count(None))
    }

    #[tokio::test(start_paused = true)]
    async fn requests_beyond_the_limit_wait_and_are_refused_when_that_takes_too_long() {
        let limit = InFlightLimit::new(LIMIT);
        assert_eq!(run(&limit, 1, 3 * LIMIT + 5).await, (vec![LIMIT; 3], 5));
        let state = limit.state();
        assert_eq!((state.total, state.lanes.len(), state.tables.len()), (0, 0, 0));
    }

    #[tokio::test(start_paused = true)]
    async fn a_greedy_lane_delays_no_other_and_tables_share_equally() {
        let limit = InFlightLimit::new(LIMIT);
        let (_, modest) = join(run(&limit, 1, 9 * LIMIT), run(&limit, 2, 3)).await;
        assert_eq!(modest, (vec![3, 0, 0], 0));
        let greedy = join_all([1, 2, 11].map(|group| run(&limit, group, 9 * LIMIT))).await;
        let at_last: Vec<usize> = greedy.iter().map(|(steps, _)| steps[2]).collect();
        assert_eq!(at_last, [LIMIT / 4, LIMIT / 4, LIMIT / 2]);
    }

    #[tokio::test(start_paused = true)]
    async fn a_large_request_takes_the_places_of_many() {
        let limit = InFlightLimit::new(LIMIT);
        let acquire = || limit.acquire(lane(1), LIMIT * PLACE_BYTES, || Instant::now() + STEP);
        let first = acquire().await.expect("nothing else is in flight");
        let (second, ()) = join(acquire(), async { drop(first) }).await;
        assert!(second.is_ok() && acquire().await.is_err());
        drop(second);
        assert_eq!(limit.state().total, 0);
    }

    #[tokio::test(start_paused = true)]
    async fn a_request_that_is_given_up_as_its_turn_comes_frees_its_place() {
        let limit = InFlightLimit::new(SHARE_MIN);
        let acquire = || Box::pin(limit.acquire(lane(1), 0, || Instant::now() + STEP));
        let running = join_all((0..SHARE_MIN).map(|_| acquire())).await;
        let mut waiting = acquire();
        assert!(futures::poll!(&mut waiting).is_pending());
        drop(running);
        assert_eq!(limit.state().total, 1);
        drop(waiting);
        assert_eq!(limit.state().total, 0);
    }
}
