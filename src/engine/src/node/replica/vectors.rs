//! Logs the steps that fill a new vector index with older items, or clear a deleted one.

use tokio::sync::oneshot;
use watertable_core::partition::{Control, next_vector_step};

use super::{
    ReplicaLoop,
    handle::{ControlReply, Replica, ReplicaRequest},
};
use crate::node::Error;

impl Replica {
    /// Logs the next step. Returns once the step is applied.
    pub(crate) async fn take_vector_step(&self) -> Result<(), Error> {
        let (reply, response) = oneshot::channel();
        self.enqueue(ReplicaRequest::VectorStep(reply)).await?;
        response.await.map_err(|_| Error::Unknown)?.map(drop)
    }
}

impl ReplicaLoop {
    /// No entry is in flight, so the items cannot change before the step is applied.
    pub(super) async fn propose_vector_step(&mut self, term: u64, reply: ControlReply) {
        let indexing = self.state.borrow().indexing.clone();
        let error = match next_vector_step(&*self.context.items, &indexing, self.table, self.range) {
            Ok(Some(step)) => {
                return self.propose_control(term, Control::Vectors(step), vec![reply], false).await;
            }
            Ok(None) => Error::unavailable("the vector indexes need no more steps"),
            Err(error) => Error::unreadable_items(error),
        };
        // The caller may have given up.
        let _ = reply.send(Err(error));
    }
}
