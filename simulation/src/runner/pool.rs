//! Runs several jobs at once on a few threads, and reports their results to the calling thread.

use std::{num::NonZeroUsize, sync::mpsc::sync_channel, thread};

use parking_lot::Mutex;

/// The number of cores.
pub fn cores() -> usize {
    thread::available_parallelism().map_or(1, NonZeroUsize::get)
}

/// Runs `work` on each job that `next` returns until it returns `None`, up to `jobs` at once. Calls `ended` on this
/// thread, in the order in which the jobs end. Each worker waits for this call, so results do not pile up. After an
/// error no further job is started.
pub fn each<J: Send, R: Send, E: Send>(
    jobs: usize,
    next: impl FnMut() -> Option<J> + Send,
    work: impl Fn(J) -> Result<R, E> + Sync,
    mut ended: impl FnMut(R),
) -> Result<(), E> {
    let next = Mutex::new(next);
    let (send, results) = sync_channel(0);
    thread::scope(|scope| {
        for _ in 0..jobs.max(1) {
            let (next, work, send) = (&next, &work, send.clone());
            scope.spawn(move || {
                loop {
                    let job = next.lock()();
                    let Some(job) = job else { return };
                    // After an error nothing receives results.
                    if send.send(work(job)).is_err() {
                        return;
                    }
                }
            });
        }
        drop(send);
        // The loop owns the receiver, so an error or a panic of `ended` releases the threads.
        for result in results {
            ended(result?);
        }
        Ok(())
    })
}

#[cfg(test)]
mod tests {
    use std::sync::{
        Barrier,
        atomic::{AtomicUsize, Ordering},
    };

    use super::*;

    #[test]
    fn everything_is_done_once_and_as_many_at_a_time_as_asked_for() {
        let mut numbers = 0..40u64;
        let (running, most) = (AtomicUsize::new(0), AtomicUsize::new(0));
        // Passes only if four are at work at once.
        let barrier = Barrier::new(4);
        let mut done = Vec::new();
        let work = |number| {
            most.fetch_max(running.fetch_add(1, Ordering::SeqCst) + 1, Ordering::SeqCst);
            barrier.wait();
            running.fetch_sub(1, Ordering::SeqCst);
            Ok::<u64, ()>(number)
        };
        assert_eq!(each(4, || numbers.next(), work, |number| done.push(number)), Ok(()));
        done.sort_unstable();
        assert_eq!(done, (0..40).collect::<Vec<_>>());
        assert_eq!(most.into_inner(), 4);
    }

    #[test]
    fn no_job_at_all_is_an_end() {
        assert_eq!(each(3, || None::<u64>, Ok::<u64, ()>, |_| panic!("there was none")), Ok(()));
    }

    #[test]
    fn after_an_error_nothing_more_is_begun() {
        let begun = AtomicUsize::new(0);
        let mut numbers = 0..1_000_000u64;
        let work = |number| {
            begun.fetch_add(1, Ordering::SeqCst);
            if number == 3 { Err("no process") } else { Ok(number) }
        };
        let mut done = Vec::new();
        assert_eq!(each(1, || numbers.next(), work, |number| done.push(number)), Err("no process"));
        assert_eq!(done, [0, 1, 2]);
        assert!(begun.into_inner() <= 5, "each thread may begin one more before it learns of the error");
    }
}
