//! Runs a machine against real services: the loop that makes its requests.

mod api;
mod definitions;
mod destination;
mod setup;
mod source;
mod table;

use std::time::Duration;

use futures::{StreamExt, future::LocalBoxFuture, stream::FuturesUnordered};
use tokio::time::{Instant, MissedTickBehavior, interval};
use watertable_sdk::Fault;

use self::table::Table;
pub use self::{
    destination::Destination,
    setup::{Begun, EXPIRY_TAG, SOURCE_TAG},
    source::{Outlook, Source},
};
use crate::{
    Compared, Comparison, Error, Follower, Origin, Promotion, Proof, Side,
    machine::{Commit, Failure, Machine, Now, Poll, Request, Response},
    progress::Entry,
};

/// How often a machine is polled while no response comes.
const TICK: Duration = Duration::from_millis(50);

impl From<Fault> for Failure {
    fn from(fault: Fault) -> Self {
        Error::from(fault).into()
    }
}

impl From<Error> for Failure {
    fn from(error: Error) -> Self {
        if let Error::Unavailable(why) = error { Self::Transient(why) } else { Self::Fatal(error) }
    }
}

/// A copy and its source.
pub struct Remote {
    /// The source.
    pub source: Source,
    /// Where the copy is.
    pub destination: Destination,
    /// What it follows.
    pub origin: Origin,
}

impl Remote {
    /// The table that a comparison should scan only once.
    pub fn billed(&self) -> Side {
        if self.destination.client.is_aws() && !self.source.tables.is_aws() {
            Side::Copy
        } else {
            Side::Source
        }
    }

    /// What the source's table has besides items, and the copy lacks, in words. Empty if either table is deleted.
    pub async fn left_out(&self) -> Result<Vec<String>, Error> {
        let source = self.table(Side::Source).describe().await?;
        let copy = self.table(Side::Copy).describe().await?;
        let Some((source, copy)) = source.zip(copy) else { return Ok(Vec::new()) };
        Ok(definitions::left_out(&source.definition, &copy.definition))
    }

    /// Follows until that cannot go on. `watch` sees the follower several times a second.
    pub fn follow<'a>(
        &'a self,
        follower: Follower,
        watch: &'a mut dyn FnMut(&Follower),
    ) -> LocalBoxFuture<'a, Error> {
        Box::pin(async move {
            let Err(error) = self.run(follower, watch).await;
            error
        })
    }

    /// Compares the tables.
    pub fn compare<'a>(
        &'a self,
        comparison: Comparison,
        watch: &'a mut dyn FnMut(&Comparison),
    ) -> LocalBoxFuture<'a, Result<Compared, Error>> {
        Box::pin(self.run(comparison, watch))
    }

    /// Proves that the copy is complete, and stops its followers. [`Destination::release`] must follow at once.
    pub fn prove<'a>(
        &'a self,
        promotion: Promotion,
        watch: &'a mut dyn FnMut(&Promotion),
    ) -> LocalBoxFuture<'a, Result<Proof, Error>> {
        Box::pin(self.run(promotion, watch))
    }

    /// The public methods box this future, so that the loop is compiled in this package, and not in the caller's.
    async fn run<M: Machine>(&self, mut machine: M, watch: &mut dyn FnMut(&M)) -> Result<M::Output, Error> {
        let began = Instant::now();
        let now = || Now {
            monotonic_ms: began.elapsed().as_millis() as u64,
            source_ms: self.source.streams.now_ms(),
            destination_ms: self.destination.client.now_ms(),
        };
        let mut running = FuturesUnordered::new();
        let mut ticks = interval(TICK);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            match machine.poll(now()) {
                Poll::Done(result) => return result,
                Poll::Send(requests) => running.extend(
                    requests.into_iter().map(async |(ticket, request)| (ticket, self.execute(request).await)),
                ),
            }
            tokio::select! {
                Some((ticket, response)) = running.next() => machine.on_response(ticket, response, now()),
                _ = ticks.tick() => watch(&machine),
            }
        }
    }

    fn table(&self, side: Side) -> Table<'_> {
        match side {
            Side::Source => Table { client: &self.source.tables, name: &self.origin.table },
            Side::Copy => self.destination.copy(),
        }
    }

    async fn execute(&self, request: Request) -> Result<Response, Failure> {
        let Self { source, destination, origin } = self;
        if matches!(request, Request::GetLease | Request::Commit(Commit { entry: Entry::Lease(_), .. })) {
            destination.check_copy().await?;
        }
        Ok(match request {
            Request::DescribeSource => Response::Source(source.state(origin).await?),
            Request::ListShards { after } => source.list(&origin.stream_arn, after.as_deref()).await?,
            Request::GetIterator { shard, after } => {
                Response::Iterator(source.iterator(origin, &shard, after.as_deref()).await?)
            }
            Request::GetRecords { iterator } => Response::Records(source.records(origin, &iterator).await?),
            Request::Scan { side, segment, segments, after, limit } => {
                let (rows, last) =
                    self.table(side).scan(&origin.key, segment, segments, after.as_ref(), limit).await?;
                Response::Rows { rows, last }
            }
            Request::GetItems { side, keys } => {
                Response::Rows { rows: self.table(side).get(&origin.key, keys).await?, last: None }
            }
            Request::GetLease => Response::Entries(Vec::from_iter(destination.lease().await?)),
            Request::GetProgress => Response::Entries(destination.progress().await?),
            Request::GetSpooled { shard, batch } => destination.spooled(&shard, batch, &origin.key).await?,
            Request::Commit(commit) => destination.commit(commit).await.map(|()| Response::Done)?,
            Request::Forget { shard } => destination.forget(&shard).await.map(|()| Response::Done)?,
        })
    }
}
