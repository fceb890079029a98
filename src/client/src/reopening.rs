//! What long-lived calls have in common: if one breaks, it is opened again at another node, until no node has answered
//! for longer than the client's deadline.

use std::sync::Arc;

use tokio::time::Instant;

use super::Client;
use super::error::Error;
use super::method::Intent;
use super::pool::Node;
use super::retry::{self, Decision, Failure};

/// Decides where and when to open a long-lived call again.
pub(super) struct Reopening {
    pub client: Client,
    avoid: Option<Arc<Node>>,
    /// Attempts since the last message.
    attempts: u32,
    /// When the last message arrived; before the first one, when the call began.
    heard: Instant,
}

impl Reopening {
    pub(super) fn new(client: &Client) -> Self {
        Self { client: client.clone(), avoid: None, attempts: 0, heard: Instant::now() }
    }

    /// The node to open the call at.
    pub(super) fn node(&self) -> Arc<Node> {
        self.client.shared.pool.any(self.avoid.as_ref())
    }

    /// Whether the call broke and no message has arrived since.
    pub(super) fn is_broken(&self) -> bool {
        self.attempts > 0
    }

    /// Notes that a message arrived.
    pub(super) fn heard_from(&mut self, node: &Arc<Node>) {
        self.client.shared.pool.has_answered(node);
        self.attempts = 0;
        self.heard = Instant::now();
    }

    /// The call could not be opened at this node. Pauses before the next attempt. Errors: the failure, if it is final.
    pub(super) async fn refused(&mut self, node: Arc<Node>, failure: Failure) -> Result<(), Error> {
        if failure.is_silence() {
            self.client.shared.pool.was_silent(&node);
        }
        self.broke(node, failure).await
    }

    /// The call was open at this node and broke. Pauses before the next attempt. Errors: the failure, if it is final.
    pub(super) async fn broke(&mut self, node: Arc<Node>, failure: Failure) -> Result<(), Error> {
        self.avoid = Some(node);
        let decision = retry::decide(Intent::Read, failure.sent, failure.answer.code);
        let over = self.heard.elapsed() > self.client.shared.options.deadline && self.attempts > 0;
        if decision == Decision::Tell || over {
            self.heard = Instant::now();
            self.attempts = 0;
            return Err(failure.into_error(Intent::Read));
        }
        let chance = retry::chance(&self.client.shared.jitter);
        tokio::time::sleep(retry::pause(self.attempts, chance, failure.after)).await;
        self.attempts += 1;
        Ok(())
    }
}
