//! The safe way to consume: a handler gets each batch until it succeeds.
//!
//! The node keeps the order (`CONSUMER_DELIVERY_SEQUENTIAL`): it sends one batch for each free worker, never two of one shard,
//! and repeats a batch that is given back. This loop only runs the handlers, and tells the node how they have ended.

use std::sync::Arc;

use futures::{FutureExt, StreamExt, future::BoxFuture, stream::FuturesUnordered};
use watertable_wire::rpc::wire::v1::{consume_request::Request, consume_response::Response};

use super::{Client, ConsumedBatch, ConsumerDelivery, Consumption, Error, Kind, OpenConsumer, Transaction};

/// The most records in a batch, unless the program says otherwise.
const BATCH_RECORDS: u32 = 1000;
/// The same with transactions, which have at most 100 actions: one for each record, and the acknowledgement.
const TRANSACTION_BATCH_RECORDS: u32 = 99;

/// Any error of a handler.
pub type HandlerError = Box<dyn std::error::Error + Send + Sync>;

/// What a handler returns: `()`, a [`Transaction`], or an `Option` of one.
pub trait HandlerOutput {
    /// The transaction to commit together with the acknowledgement of the batch.
    fn into_transaction(self) -> Option<Transaction>;
}

impl HandlerOutput for () {
    fn into_transaction(self) -> Option<Transaction> {
        None
    }
}

impl HandlerOutput for Transaction {
    fn into_transaction(self) -> Option<Transaction> {
        Some(self)
    }
}

impl HandlerOutput for Option<Transaction> {
    fn into_transaction(self) -> Option<Transaction> {
        self
    }
}

/// What to do with a batch whose handler has failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OnError {
    /// Hand out the same records again after a pause.
    Retry,
    /// Acknowledge the batch. Its records do not come again.
    Skip,
    /// End with the handler's error. The batch is not acknowledged.
    Stop,
}

/// Why [`Processor::run`] has ended early.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ProcessError {
    /// The consumer could not be joined or read.
    #[error(transparent)]
    Client(#[from] Error),
    /// The consumer has missed changes: they were trimmed, or the stream was off. Or a recovery may have lost changes that it
    /// had got.
    #[error("the consumer has missed changes, or a recovery may have lost some; `skip_gaps` goes on")]
    Gap,
    /// A handler has failed, and `on_error` has decided to stop.
    #[error("the handler has failed: {0}")]
    Handler(#[source] HandlerError),
}

type ErrorCallback = Box<dyn FnMut(&HandlerError, &ConsumedBatch) -> OnError + Send>;

/// A member of a consumer that calls a handler with each batch. Begins with [`Client::process`].
#[must_use = "nothing happens before `run`"]
pub struct Processor {
    client: Client,
    open: OpenConsumer,
    workers: usize,
    skips_gaps: bool,
    on_error: ErrorCallback,
    stop: BoxFuture<'static, ()>,
}

impl Client {
    /// Prepares to process this program's share of a consumer. `open.credit` is the most records in a batch; 0: 1,000, and 99
    /// with `open.transactions`.
    ///
    /// ```no_run
    /// # mod watertable { pub use watertable_client as client; }
    /// # async fn example(client: watertable::client::Client) -> Result<(), Box<dyn std::error::Error>> {
    /// use watertable::client::OpenConsumer;
    ///
    /// let open = OpenConsumer { table_name: "users".into(), name: "mailer".into(), ..Default::default() };
    /// let handler = |batch: std::sync::Arc<watertable::client::ConsumedBatch>| async move {
    ///     println!("{} changes", batch.records.len());
    ///     Ok(())
    /// };
    /// client.process(open).workers(4).run(handler).await?;
    /// # Ok(())
    /// # }
    /// ```
    pub fn process(&self, mut open: OpenConsumer) -> Processor {
        open.set_delivery(ConsumerDelivery::Sequential);
        if open.credit == 0 {
            open.credit = if open.transactions { TRANSACTION_BATCH_RECORDS } else { BATCH_RECORDS };
        }
        Processor {
            client: self.clone(),
            open,
            workers: 1,
            skips_gaps: false,
            on_error: Box::new(|_, _| OnError::Retry),
            stop: std::future::pending().boxed(),
        }
    }
}

/// How the work on a batch has ended.
enum Outcome {
    Handled,
    /// A transaction has acknowledged the batch.
    Committed,
    /// The stored position is not the one before the batch: an earlier attempt has committed, or the shard has another owner.
    Refused,
    Failed(HandlerError),
    /// No retry can help.
    Invalid(Error),
}

impl Processor {
    /// How many batches are handled at the same time, each of another shard; by default 1. All run in the task of `run`.
    pub fn workers(self, workers: usize) -> Self {
        Self { workers, ..self }
    }

    /// Passes a gap to the handler as [`ConsumedBatch::gap`], instead of ending with [`ProcessError::Gap`].
    pub fn skip_gaps(self) -> Self {
        Self { skips_gaps: true, ..self }
    }

    /// Decides about a batch whose handler has failed. By default, it is retried for ever.
    pub fn on_error(
        self,
        decide: impl FnMut(&HandlerError, &ConsumedBatch) -> OnError + Send + 'static,
    ) -> Self {
        Self { on_error: Box::new(decide), ..self }
    }

    /// Stops when a future is ready, such as `tokio::signal::ctrl_c()`. Running handlers are finished and acknowledged.
    pub fn stop_on(self, signal: impl Future + Send + 'static) -> Self {
        Self { stop: signal.map(drop).boxed(), ..self }
    }

    /// Calls the handler until the processor is stopped, the table is deleted and read, or, with `open.until_idle`, the consumer
    /// has caught up.
    ///
    /// `Ok` acknowledges the batch. With `open.transactions`, the handler returns a transaction, which is committed together with
    /// the acknowledgement. After an error, which is logged with `tracing`, the same records come again after a growing pause.
    /// Later records of that shard wait meanwhile.
    ///
    /// A handler that panics ends the loop with that panic, and its batch comes again.
    ///
    /// Dropping the future drops the running handlers, and their batches come again. Once it has joined, the processor waits out
    /// any outage, unless it has `open.until_idle`. With `open.positions`, an interruption ends it as `Unavailable`.
    pub async fn run<F, O>(
        mut self,
        mut handler: impl FnMut(Arc<ConsumedBatch>) -> F,
    ) -> Result<(), ProcessError>
    where
        F: Future<Output = Result<O, HandlerError>>,
        O: HandlerOutput,
    {
        self.check()?;
        let consumption = tokio::select! {
            biased;
            () = &mut self.stop => return Ok(()),
            joined = self.client.consume(self.open.clone()) => joined?,
        };
        let mut member = Member::new(consumption);
        let mut running = FuturesUnordered::new();
        let mut end = loop {
            member.pull(self.workers, running.len()).await;
            let step = tokio::select! {
                biased;
                () = &mut self.stop => break Ok(()),
                Some((batch, outcome)) = running.next() => {
                    // The stop may have come while the handler ran.
                    if (&mut self.stop).now_or_never().is_some() {
                        break self.settle_last(&mut member, batch, outcome).await;
                    }
                    self.settle(&mut member, batch, outcome).await
                }
                message = member.consumption.next_undecoded(), if running.len() < self.workers => {
                    match self.on_message(&mut member, message) {
                        Ok(Step::Handle(batch)) => {
                            running.push(finish(handler(batch.clone()), batch, self.open.transactions));
                            Ok(())
                        }
                        Ok(Step::Wait) => Ok(()),
                        Ok(Step::End) => break Ok(()),
                        Err(error) => Err(error),
                    }
                }
            };
            if step.is_err() {
                break step;
            }
        };
        while let Some((batch, outcome)) = running.next().await {
            let settled = self.settle_last(&mut member, batch, outcome).await;
            end = end.and(settled);
        }
        member.consumption.close().await;
        end
    }

    fn check(&self) -> Result<(), Error> {
        if self.workers == 0 {
            return Err(Error::local(Kind::Invalid, "a processor needs at least 1 worker"));
        }
        if self.open.positions && self.workers > 1 {
            return Err(Error::local(Kind::Invalid, "positions need 1 worker: a position covers all shards"));
        }
        if self.open.exclusive {
            return Err(Error::local(
                Kind::Invalid,
                "a processor cannot be exclusive: use positions, or `consume`",
            ));
        }
        Ok(())
    }

    fn on_message(
        &self,
        member: &mut Member,
        message: Result<Option<Response>, Error>,
    ) -> Result<Step, ProcessError> {
        match message {
            Ok(Some(Response::Opened(_))) => self.on_opened(member),
            Ok(Some(Response::Assigned(_) | Response::Revoked(_))) => Ok(Step::Wait),
            Ok(Some(Response::Batch(batch))) if (batch.gap || batch.recovered) && !self.skips_gaps => {
                Err(ProcessError::Gap)
            }
            Ok(Some(Response::Batch(batch))) if batch.idle => Ok(Step::End),
            Ok(Some(Response::Batch(batch))) => {
                member.pulls = member.pulls.saturating_sub(1);
                Ok(Step::Handle(Arc::new(member.consumption.decode(batch)?)))
            }
            Ok(None) => Ok(Step::End),
            Err(error) => self.on_outage(member, error),
        }
    }

    fn on_opened(&self, member: &mut Member) -> Result<Step, ProcessError> {
        // The cluster's position may be older than the one that the program has saved.
        if self.open.positions && member.joined_call.is_some() {
            let why = "the consumer was interrupted: join it again at the position that is saved";
            return Err(Error::local(Kind::Unavailable, why).into());
        }
        member.on_joined();
        Ok(Step::Wait)
    }

    fn on_outage(&self, member: &Member, error: Error) -> Result<Step, ProcessError> {
        if error.kind() != Kind::Unavailable || self.open.until_idle || member.joined_call.is_none() {
            return Err(error.into());
        }
        tracing::warn!(consumer = self.open.name, %error, "the cluster is unavailable; retrying");
        Ok(Step::Wait)
    }

    /// Like `settle`, for a handler that has ended during a stop. The stop itself may have made it fail, so its batch must not be
    /// skipped. It comes again.
    async fn settle_last(
        &mut self,
        member: &mut Member,
        batch: Arc<ConsumedBatch>,
        outcome: Outcome,
    ) -> Result<(), ProcessError> {
        if let Outcome::Failed(error) = &outcome {
            tracing::warn!(consumer = self.open.name, shard = batch.shard_id, %error, "a handler has failed during the stop");
            return Ok(());
        }
        self.settle(member, batch, outcome).await
    }

    /// Tells the node how the work on a batch has ended.
    async fn settle(
        &mut self,
        member: &mut Member,
        batch: Arc<ConsumedBatch>,
        outcome: Outcome,
    ) -> Result<(), ProcessError> {
        let consumer = self.open.name.as_str();
        let consumption = &mut member.consumption;
        match outcome {
            Outcome::Handled => consumption.acknowledge(&batch).await,
            Outcome::Committed => consumption.committed(&batch).await,
            Outcome::Refused => {
                tracing::warn!(
                    consumer,
                    shard = batch.shard_id,
                    "an acknowledgement was refused; joining again"
                );
                consumption.leave().await;
            }
            Outcome::Invalid(error) => return Err(error.into()),
            Outcome::Failed(error) => {
                let decision = (self.on_error)(&error, &batch);
                tracing::error!(consumer, shard = batch.shard_id, attempt = batch.attempt, ?decision, %error, "a handler has failed");
                match decision {
                    OnError::Retry => consumption.retry(&batch).await,
                    OnError::Skip => consumption.acknowledge(&batch).await,
                    OnError::Stop => return Err(ProcessError::Handler(error)),
                }
            }
        }
        Ok(())
    }
}

/// What a message of the node asks of the loop.
enum Step {
    Handle(Arc<ConsumedBatch>),
    Wait,
    End,
}

/// The membership, and how many batches it has asked for.
struct Member {
    consumption: Consumption,
    /// The number of the last call on which the node has confirmed the membership.
    joined_call: Option<u64>,
    /// Pulls of the current call that are not answered yet.
    pulls: usize,
    /// Whether handlers of an earlier call may still be running. The node could send their shards again, so nothing is pulled.
    awaits_handlers: bool,
}

impl Member {
    fn new(consumption: Consumption) -> Self {
        Self { consumption, joined_call: None, pulls: 0, awaits_handlers: false }
    }

    fn on_joined(&mut self) {
        self.joined_call = self.consumption.call_number();
        self.pulls = 0;
        self.awaits_handlers = true;
    }

    /// Asks for one batch for each free worker.
    async fn pull(&mut self, workers: usize, running: usize) {
        self.awaits_handlers &= running > 0;
        let free = workers.saturating_sub(running + self.pulls);
        let is_joined = self.joined_call.is_some() && self.joined_call == self.consumption.call_number();
        if is_joined && !self.awaits_handlers && free > 0 {
            self.pulls += free;
            self.consumption.send(Request::Pull(u32::try_from(free).unwrap_or(u32::MAX))).await;
        }
    }
}

/// Waits for a handler, and commits the transaction that it returns.
async fn finish<O: HandlerOutput>(
    handling: impl Future<Output = Result<O, HandlerError>>,
    batch: Arc<ConsumedBatch>,
    has_transactions: bool,
) -> (Arc<ConsumedBatch>, Outcome) {
    let outcome = match handling.await.map(O::into_transaction) {
        Err(error) => Outcome::Failed(error),
        Ok(None) => Outcome::Handled,
        Ok(Some(_)) if !has_transactions => Outcome::Invalid(Error::local(
            Kind::Invalid,
            "a handler may return a transaction only with `transactions`",
        )),
        Ok(Some(transaction)) => match transaction.acknowledge(&batch).commit().await {
            Ok(()) => Outcome::Committed,
            Err(error) if error.is_acknowledgement_refused() => Outcome::Refused,
            Err(error) => Outcome::Failed(error.into()),
        },
    };
    (batch, outcome)
}
