//! The consumers of a session.

use std::time::Duration;

use futures::{FutureExt, future::select_all};
use tokio::time::Instant;
use watertable_client::{Client, Code, ConsumerStart, Consumption, OpenConsumer, RecordSelection, Search};
use watertable_core::{
    model::{StreamViewType, TableName},
    stream::label_of,
};
use watertable_wire::rpc::wire::v1::{self, consume_request::Request, consume_response::Response};

use crate::{
    Address, Error, Kind, Selection, Start, change::Converter, definition::Table, progress::Progress,
};

/// How often each table resolves a time while changes come.
pub(crate) const RESOLVED_INTERVAL: Duration = Duration::from_millis(200);
/// The tables count as idle once none has had a change for this long.
pub(crate) const QUIET: Duration = Duration::from_secs(3);
/// Records on their way. Their bytes are limited by the connection's window.
const CREDIT: u32 = 4000;

/// Finds a table. The converter is absent while its stream lacks what the destination needs.
pub(crate) async fn describe(
    client: &Client,
    kind: Kind,
    name: &TableName,
    selection: &Selection,
) -> Result<(Table, Option<Converter>), Error> {
    let described = client.describe_table(name).await?;
    let table = Table { name: name.clone(), key: described.key, selection: selection.clone() };
    let view_type = match described.stream.unwrap_or_default() {
        v1::StreamViewType::NewImage => StreamViewType::NewImage,
        v1::StreamViewType::NewAndOldImages => StreamViewType::NewAndOldImages,
        v1::StreamViewType::OldImage if !kind.is_mirror() => StreamViewType::OldImage,
        v1::StreamViewType::KeysOnly if !kind.is_mirror() => StreamViewType::KeysOnly,
        _ => return Ok((table, None)),
    };
    let converter = Converter::new(kind, &table, view_type)?;
    Ok((table, Some(converter)))
}

/// Errors: the table's stream lacks changes from a time on. A consumer that starts there would skip them without a gap.
async fn check_reach(client: &Client, table: &TableName, time_ms: u64) -> Result<(), Error> {
    let stream_arn = client.describe_table(table).await?.latest_stream_arn.unwrap_or_default();
    let selection = RecordSelection {
        from_ms: time_ms,
        to_ms: Some(time_ms),
        by_log_time: true,
        ..RecordSelection::default()
    };
    let search = Search { stream_arn, selection: Some(selection), limit: 1, ..Search::default() };
    let complete_from_ms = client.search_records(&search).await?.complete_from_ms;
    if complete_from_ms <= time_ms {
        return Ok(());
    }
    Err(Error::Invalid(format!(
        "the stream of table {table} has all changes only from {}Z on. Give that time, or --from trim-horizon for the changes \
         that it has, or no --from for the table's current items",
        label_of(complete_from_ms)
    )))
}

/// The error for progress that does not fit the table.
pub(crate) fn diverged(table: &TableName) -> Error {
    Error::Stopped(format!(
        "the destination was filled from a different table named {table}: a table of another cluster, or this table before \
         it was deleted or recovered, or its disks were restored. The destination may have the only copy of some items, so save those first. Then \
         start the sink with --copy-again, which copies the table again and deletes a mirror's other items"
    ))
}

/// The consumers of all tables.
pub(crate) struct Consumers {
    /// With their tables. They take turns to be first.
    members: Vec<(usize, Consumption)>,
    /// The latest time that any table has resolved.
    latest: v1::ResolvedTime,
    /// How often the tables resolve a time now.
    interval: Duration,
    /// How often they do while they are idle. Each resolved time costs an idle partition an entry in its log.
    idle_interval: Duration,
    last_change: Instant,
}

impl Consumers {
    pub(crate) fn new(idle_interval: Duration) -> Self {
        Self {
            members: Vec::new(),
            latest: v1::ResolvedTime::default(),
            interval: RESOLVED_INTERVAL,
            idle_interval,
            last_change: Instant::now(),
        }
    }

    pub(crate) fn interval(&self) -> Duration {
        self.interval
    }

    /// Has all tables resolve their times often while any of them changes, and seldom otherwise.
    pub(crate) async fn adapt_interval(&mut self, batch: &v1::ConsumedBatch) {
        if !batch.records.is_empty() || !batch.copied.is_empty() {
            self.last_change = Instant::now();
        }
        let interval =
            if self.last_change.elapsed() < QUIET { RESOLVED_INTERVAL } else { self.idle_interval };
        if std::mem::replace(&mut self.interval, interval) != interval {
            for (_, member) in &mut self.members {
                member.send(Request::ResolvedIntervalMillis(interval.as_millis() as u32)).await;
            }
        }
    }

    /// Joins the consumer of the next table, at the saved position if there is no `start`. Returns its position and its timeline.
    pub(crate) async fn join(
        &mut self,
        client: &Client,
        address: &Address,
        progress: &Progress,
        start: Option<Start>,
    ) -> Result<(String, String), Error> {
        let resumes = start.is_none();
        if let Some(Start::Time(time_ms)) = start {
            check_reach(client, &progress.table.name, time_ms).await?;
        }
        let (start, timestamp_millis) = match start {
            None => (ConsumerStart::Position, None),
            Some(Start::Snapshot) => (ConsumerStart::Snapshot, None),
            Some(Start::Latest) => (ConsumerStart::Latest, None),
            Some(Start::TrimHorizon) => (ConsumerStart::TrimHorizon, None),
            Some(Start::Time(time_ms)) => (ConsumerStart::AtTimestamp, Some(time_ms)),
        };
        let open = OpenConsumer {
            table_name: progress.table.name.to_string(),
            name: address.consumer(&progress.id),
            start: start.into(),
            timestamp_millis,
            position: progress.position.clone().filter(|_| resumes),
            credit: CREDIT,
            positions: true,
            resolved_interval_millis: RESOLVED_INTERVAL.as_millis() as u32,
            exclusive: true,
            ..OpenConsumer::default()
        };
        let mut member = match client.consume(open).await {
            Err(error) if resumes && error.code() == Code::InvalidArgument => {
                return Err(Error::Stopped(format!(
                    "{} ({})",
                    diverged(&progress.table.name),
                    error.message()
                )));
            }
            // A gap is reported in a batch. So this error means that the table's log has gone back behind the position.
            Err(error) if resumes && error.reason() == "TrimmedDataAccessException" => {
                return Err(diverged(&progress.table.name));
            }
            member => member?,
        };
        let opened = match member.next_undecoded().await? {
            Some(Response::Opened(opened)) => {
                if !opened.accepts_intervals {
                    self.idle_interval = RESOLVED_INTERVAL;
                }
                opened.position.zip(opened.timeline)
            }
            _ => None,
        };
        self.members.push((self.members.len(), member));
        opened.ok_or_else(|| Error::Stopped("a sink needs nodes of this version of Watertable".to_owned()))
    }

    /// The next batch of any table. It may be cancelled.
    pub(crate) async fn next(&mut self) -> Result<(usize, v1::ConsumedBatch), Error> {
        loop {
            self.members.rotate_left(1);
            let reads = self
                .members
                .iter_mut()
                .map(|(table, it)| Box::pin(it.next_undecoded().map(|it| (*table, it))));
            match select_all(reads).await.0 {
                (table, Ok(Some(Response::Batch(batch)))) => return Ok((table, batch)),
                // The next session finds out whether the table is gone, or only the consumer.
                (_, Err(error)) if error.is_not_found() => return Err(Error::Unavailable(error.to_string())),
                (_, response) => _ = response?,
            }
        }
    }

    /// Asks for more. That commits nothing: the next session starts at the position in the destination.
    pub(crate) async fn acknowledge(&mut self, table: usize, batch: &v1::ConsumedBatch) {
        let Some((_, member)) = self.members.iter_mut().find(|(of, _)| *of == table) else { return };
        match &batch.resolved {
            Some(time) if time.time_millis >= self.latest.time_millis => self.latest = time.clone(),
            Some(_) => member.send(Request::Advance(self.latest.token.clone())).await,
            None => {
                let done = v1::Acknowledge {
                    shard_id: batch.shard_id.clone(),
                    batch: batch.batch,
                    committed: false,
                };
                member.send(Request::Acknowledge(done)).await;
                member.send(Request::Credit((batch.records.len() + batch.copied.len()) as u32)).await;
            }
        }
    }
}
