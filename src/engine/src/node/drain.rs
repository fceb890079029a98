//! The calls of functions that a node finishes before it stops. A function does not end with its caller, so another node's call would
//! overlap with it.
//!
//! When the drain begins, each delivery finishes its calls, and ends. That may take one of them minutes, which must not hold up the
//! others. So these are started again, as *late* ones, and go on until the last early one has ended.

use tokio::sync::watch;

/// Cheap to clone.
#[derive(Clone, Default)]
pub(crate) struct Drain(watch::Sender<State>);

#[derive(Default)]
struct State {
    has_begun: bool,
    /// How many holds there are from before that, and from afterwards.
    early: usize,
    late: usize,
}

/// The node does not stop until it is dropped.
pub(crate) struct Hold {
    drain: Drain,
    /// It hears of changes only once the drain has begun.
    state: watch::Receiver<State>,
    is_late: bool,
}

impl Drain {
    /// Begins the drain, and returns when no call is under way.
    pub(super) async fn finish(&self) {
        self.0.send_modify(|state| state.has_begun = true);
        let _ = self.0.subscribe().wait_for(|state| state.early + state.late == 0).await; // the sender is right here
    }

    /// Whether a delivery may be started.
    pub(crate) fn is_open(&self) -> bool {
        let state = self.0.borrow();
        !state.has_begun || state.early > 0
    }

    pub(crate) fn hold(&self) -> Hold {
        let mut is_late = false;
        self.0.send_if_modified(|state| {
            is_late = state.has_begun;
            *state.count_of(is_late) += 1;
            false
        });
        Hold { drain: self.clone(), state: self.0.subscribe(), is_late }
    }
}

impl State {
    fn count_of(&mut self, is_late: bool) -> &mut usize {
        if is_late { &mut self.late } else { &mut self.early }
    }
}

impl Hold {
    /// Whether its owner must begin no further call.
    pub(crate) fn must_end(&self) -> bool {
        let state = self.state.borrow();
        state.has_begun && !(self.is_late && state.early > 0)
    }

    /// Waits until that may have changed. Cancel safe.
    pub(crate) async fn changed(&mut self) {
        let _ = self.state.changed().await; // the sender is right here
    }
}

impl Drop for Hold {
    fn drop(&mut self) {
        self.drain.0.send_if_modified(|state| {
            *state.count_of(self.is_late) -= 1;
            state.has_begun
        });
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    #[tokio::test]
    async fn late_deliveries_go_on_until_the_last_early_one_has_ended() {
        let drain = Drain::default();
        let early = drain.hold();
        assert!(!early.must_end());
        let mut finished = Box::pin(drain.finish());
        assert_eq!(finished.as_mut().now_or_never(), None);
        let late = drain.hold();
        assert_eq!((early.must_end(), late.must_end(), drain.is_open()), (true, false, true));
        drop(early);
        assert_eq!((late.must_end(), drain.is_open(), finished.as_mut().now_or_never()), (true, false, None));
        drop(late);
        assert_eq!(finished.now_or_never(), Some(()));
    }
}
