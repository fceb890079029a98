//! The catalog's leader grants the turns of triggers that have a limit of calls at once (`delivery::Turns`).

use std::{
    sync::{Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use tokio::{
    sync::Notify,
    time::{Instant, timeout_at},
};
use watertable_core::{
    delivery::{CallLimit, CallPhase, TurnRequest, Turns},
    model::format,
};

use super::{
    attempts::{RETRY, millis},
    request::{Done, Operation},
};
use crate::node::{Error, Node};

/// How long the leader holds back its answer while there is no turn.
const POLL: Duration = Duration::from_millis(500);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);

/// The turns that this node grants.
#[derive(Default)]
pub(crate) struct Granter {
    /// Absent while it does not lead the catalog.
    granting: Mutex<Option<Granting>>,
    ended: Notify,
}

struct Granting {
    term: u64,
    since: Instant,
    turns: Turns,
}

impl Granter {
    fn lock(&self) -> MutexGuard<'_, Option<Granting>> {
        self.granting.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn term(&self) -> Option<u64> {
        self.lock().as_ref().map(|granting| granting.term)
    }

    fn update(&self, term: u64, request: &TurnRequest) -> Result<bool, Error> {
        let mut granting = self.lock();
        let granting = granting.as_mut().filter(|it| it.term == term).ok_or_else(Error::no_leader)?;
        Ok(granting.turns.update(request, millis(granting.since.elapsed())))
    }
}

impl Node {
    /// Tells the catalog's leader how far a call is. Returns whether the call has a turn; if not, only after a while.
    /// Version 0.2 grants no turns: while it is in the cluster, every call has one.
    pub(crate) async fn request_turn(&self, request: TurnRequest) -> Result<bool, Error> {
        if self.catalog().format < format::TURNS {
            return Ok(true);
        }
        match self.on_catalog_leader(Operation::Turn(request), Instant::now() + REQUEST_TIMEOUT).await? {
            Done::Turn(has_turn) => Ok(has_turn),
            _ => Err(Error::Internal),
        }
    }

    /// Answers [`request_turn`](Self::request_turn), as the catalog's leader in a term.
    pub(crate) async fn turn_here(&self, term: u64, request: &TurnRequest) -> Result<bool, Error> {
        let granter = &self.shared.granter;
        if request.phase != CallPhase::Waiting {
            let has_turn = granter.update(term, request);
            if request.phase == CallPhase::Ended {
                granter.ended.notify_waiters();
            }
            return has_turn;
        }
        if !self.shared.catalog_group.read_barrier().await {
            return Err(Error::no_leader());
        }
        let deadline = Instant::now() + POLL;
        loop {
            let ended = granter.ended.notified();
            if granter.update(term, request)? {
                return Ok(true);
            }
            if timeout_at(deadline, ended).await.is_err() {
                return Ok(false);
            }
        }
    }

    /// Begins to grant turns whenever this node becomes the catalog's leader. Runs until the node stops.
    pub(crate) async fn grant_turns(self) {
        let (granter, group) = (&self.shared.granter, &self.shared.catalog_group);
        let mut leadership = group.leadership();
        loop {
            let led = leadership.led_term();
            if led != granter.term() {
                *granter.lock() = None;
                if let Some(term) = led {
                    // Then the catalog here has every trigger that an earlier leader knew.
                    if group.read_index().await.is_none() {
                        tokio::time::sleep(RETRY).await;
                        continue;
                    }
                    let turns = self.inherited_turns();
                    *granter.lock() = Some(Granting { term, since: Instant::now(), turns });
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
