//! The catalog's leader grants the turns of triggers that limit their concurrent calls (`delivery::Turns`).

use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use tokio::{
    sync::Notify,
    time::{Instant, timeout_at},
};
use watertable_core::delivery::{CallLimit, CallPhase, TurnRequest, Turns};

use super::{
    attempts::{RETRY_DELAY, millis},
    catalog::{CatalogRequest, no_catalog_leader},
};
use crate::node::{Error, Node};

/// How long the leader delays its response while there is no turn.
const LONG_POLL: Duration = Duration::from_millis(500);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);

/// The turns that this node grants.
#[derive(Default)]
pub(crate) struct TurnGranter {
    /// Absent while it does not lead the catalog.
    state: Mutex<Option<TermState>>,
    call_ended: Notify,
}

struct TermState {
    term: u64,
    since: Instant,
    turns: Turns,
}

impl TurnGranter {
    fn lock(&self) -> MutexGuard<'_, Option<TermState>> {
        self.state.lock()
    }

    fn term(&self) -> Option<u64> {
        self.lock().as_ref().map(|state| state.term)
    }

    fn update(&self, term: u64, request: &TurnRequest) -> Result<bool, Error> {
        let mut state = self.lock();
        let state = state.as_mut().filter(|state| state.term == term).ok_or_else(no_catalog_leader)?;
        Ok(state.turns.update(request, millis(state.since.elapsed())))
    }
}

/// Responds with whether the call has a turn.
impl CatalogRequest for TurnRequest {
    async fn handle(self, node: &Node, term: u64) -> Result<bool, Error> {
        let granter = &node.shared.granter;
        if self.phase != CallPhase::Waiting {
            let has_turn = granter.update(term, &self);
            if self.phase == CallPhase::Ended {
                granter.call_ended.notify_waiters();
            }
            return has_turn;
        }
        if !node.shared.catalog_group.read_barrier().await {
            return Err(no_catalog_leader());
        }
        let deadline = Instant::now() + LONG_POLL;
        loop {
            let ended = granter.call_ended.notified();
            if granter.update(term, &self)? {
                return Ok(true);
            }
            if timeout_at(deadline, ended).await.is_err() {
                return Ok(false);
            }
        }
    }
}

impl Node {
    /// Tells the catalog's leader which phase a call is in. Returns whether the call has a turn; if not, only after a while.
    pub(crate) async fn request_turn(&self, request: TurnRequest) -> Result<bool, Error> {
        self.send_to_catalog(request, REQUEST_TIMEOUT).await
    }

    /// Begins to grant turns whenever this node becomes the catalog's leader. Runs until the node stops.
    pub(crate) async fn grant_turns(self) {
        let (granter, group) = (&self.shared.granter, &self.shared.catalog_group);
        let mut leadership = group.leadership();
        loop {
            let led_term = leadership.led_term();
            if led_term != granter.term() {
                *granter.lock() = None;
                if let Some(term) = led_term {
                    // After this, the local catalog has every trigger that an earlier leader knew.
                    if group.read_index().await.is_none() {
                        tokio::time::sleep(RETRY_DELAY).await;
                        continue;
                    }
                    let turns = self.inherited_turns();
                    *granter.lock() = Some(TermState { term, since: Instant::now(), turns });
                }
            }
            if !leadership.changed().await {
                return;
            }
        }
    }

    /// The turns at the beginning of a term: unknown for all triggers that may have calls running.
    fn inherited_turns(&self) -> Turns {
        let (catalog, now_ms, mut turns) = (self.catalog(), self.now_ms(), Turns::default());
        for trigger in catalog.triggers.values() {
            let Some(limit) = CallLimit::of(trigger.id, &trigger.target, &trigger.settings) else { continue };
            if trigger.enabled || now_ms < trigger.updated_ms + trigger.settings.timeout_ms + limit.lease_ms()
            {
                turns.inherit(&limit, 0);
            }
        }
        turns
    }
}
