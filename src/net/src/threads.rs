//! Keeps the tasks of each Raft group on one thread.
//!
//! An entry passes through about a dozen tasks of its group. On a runtime with several workers, most of these steps wake another
//! worker, which costs more than the step. So a node with several threads has a few runtimes of one worker each. A group's tasks run
//! on one of them, and so do the links that carry its messages. Requests of clients stay on the shared runtime.

use std::{
    future::poll_fn,
    io,
    sync::Arc,
    task::{Context, Poll},
    time::Duration,
};

use tokio::{
    runtime::{Builder, EnterGuard, Runtime},
    task::JoinSet,
};
use watertable_core::model::id::GroupId;
use xxhash_rust::xxh3::xxh3_64;

/// Each thread has a link to every other node, so more threads would take too many connections in a large cluster.
const THREADS_MAX: usize = 8;

/// How long an idle thread for blocking work stays. The idle threads get new work round-robin. With a long keep-alive, a light
/// load would therefore keep every thread that a burst has started, and each thread keeps the memory that it has once used.
pub const BLOCKING_KEEP_ALIVE: Duration = Duration::from_millis(100);

/// The threads for the groups of a node. By default there are none, and all tasks run on the caller's runtime. Cheap to clone.
#[derive(Clone, Default)]
pub struct GroupThreads(Arc<Runtimes>);

#[derive(Default)]
struct Runtimes(Vec<Runtime>);

impl Drop for Runtimes {
    /// A runtime that is simply dropped waits for its threads, which is not allowed within a task.
    fn drop(&mut self) {
        self.0.drain(..).for_each(Runtime::shutdown_background);
    }
}

impl GroupThreads {
    /// Starts the threads for a node whose shared runtime has so many workers. A single worker needs none: it wakes no other.
    pub fn start(workers: usize) -> io::Result<Self> {
        let count = if workers > 1 { workers.min(THREADS_MAX) } else { 0 };
        let mut runtimes = Runtimes::default();
        for number in 0..count {
            // Only the multi-threaded kind of runtime goes on while a task waits for the disk.
            let mut runtime = Builder::new_multi_thread();
            runtime
                .worker_threads(1)
                .thread_name(format!("groups-{number}"))
                .thread_keep_alive(BLOCKING_KEEP_ALIVE);
            runtimes.0.push(runtime.enable_all().build()?);
        }
        Ok(Self(Arc::new(runtimes)))
    }

    /// The number of threads. Without any, the caller's runtime counts as one.
    pub fn count(&self) -> usize {
        self.0.0.len().max(1)
    }

    /// The number of a group's thread. It is the same on all nodes that have as many threads.
    pub fn thread_of(&self, group: GroupId) -> usize {
        thread_of(group, self.count())
    }

    /// While the result exists, new tasks are spawned on a thread. The number may be that of another node's thread.
    #[must_use]
    pub fn enter(&self, thread: usize) -> Option<EnterGuard<'_>> {
        self.0.0.get(thread % self.count()).map(Runtime::enter)
    }

    /// Runs `work` [in a task](in_task) on a thread. Tasks that `work` spawns stay there.
    pub fn run<F>(&self, thread: usize, work: F) -> impl Future<Output = F::Output> + Send + use<F>
    where
        F: Future<Output: Send> + Send + 'static,
    {
        let _entered = self.enter(thread);
        in_task(work)
    }
}

/// A node often leads every third group, or every fifth. The remainder of the id itself could put all of those on one thread.
fn thread_of(group: GroupId, threads: usize) -> usize {
    (xxh3_64(&group.0.to_le_bytes()) % threads as u64) as usize
}

/// Lets the tasks run first that are ready on this thread. Unlike `yield_now`, it does not ask the system for new events, so a task
/// that is alone goes on at once. On a runtime with several workers it wakes another one, so it is for the tasks of groups.
pub async fn after_ready_tasks() {
    let mut has_waited = false;
    let wait_once = |cx: &mut Context<'_>| {
        if std::mem::replace(&mut has_waited, true) {
            return Poll::Ready(());
        }
        cx.waker().wake_by_ref();
        Poll::Pending
    };
    poll_fn(wait_once).await;
}

/// Runs `work` in a task of its own, which begins at once. Dropping the future cancels the work.
///
/// # Panics
/// If `work` does.
pub fn in_task<F>(work: F) -> impl Future<Output = F::Output> + Send + use<F>
where
    F: Future<Output: Send> + Send + 'static,
{
    let mut task = JoinSet::new();
    task.spawn(work);
    async move {
        match task.join_next().await.expect("the set has one task") {
            Ok(result) => result,
            Err(error) if error.is_panic() => std::panic::resume_unwind(error.into_panic()),
            // The runtime is shutting down, and the caller's task ends with it.
            Err(_) => std::future::pending().await,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The name of the thread on which a task runs that a group's task has spawned.
    async fn thread_name(threads: &GroupThreads, group: u64) -> Option<String> {
        let spawning = async {
            let mut tasks = JoinSet::new();
            tasks.spawn(async { std::thread::current().name().map(str::to_owned) });
            tasks.join_all().await.remove(0)
        };
        threads.run(threads.thread_of(GroupId(group)), spawning).await
    }

    #[tokio::test]
    async fn the_tasks_of_a_group_stay_on_its_thread() {
        let threads = GroupThreads::start(3).unwrap();
        for group in 0..6 {
            let name = format!("groups-{}", threads.thread_of(GroupId(group)));
            assert_eq!(thread_name(&threads, group).await, Some(name));
        }
    }

    #[test]
    fn the_groups_that_one_node_leads_use_all_threads() {
        for (nodes, threads) in [(3, 3), (3, 6), (4, 2), (4, 8), (5, 5), (7, 7)] {
            let led = (1..=64).map(|number| GroupId(number * nodes));
            let used: std::collections::BTreeSet<usize> =
                led.map(|group| thread_of(group, threads)).collect();
            assert_eq!(used.len(), threads, "{nodes} nodes");
        }
    }

    #[tokio::test]
    async fn a_node_with_one_worker_keeps_its_groups_there() {
        let threads = GroupThreads::start(1).unwrap();
        assert_eq!(thread_name(&threads, 5).await.as_deref(), std::thread::current().name());
    }
}
