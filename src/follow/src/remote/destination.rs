//! The progress of a copy, in a table beside it: `COPY.follow`.
//!
//! | `kind` | `id` | `value` |
//! |---|---|---|
//! | `state` | `state` | the [`Origin`], in JSON |
//! | `lease` | `lease` | the last [`Report`] |
//! | `segment`, `shard` | its number or id | its progress |
//! | `spool SHARD BATCH` | the number of a piece | writes that wait: a deflated list of their actions, each as a text of JSON |
//!
//! An item's `version` rises with each change.

use std::io::Read;

use base64::{Engine, engine::general_purpose::STANDARD};
use flate2::{
    Compression,
    read::{DeflateDecoder, DeflateEncoder},
};
use std::sync::OnceLock;

use serde::{Deserialize, Serialize, de::DeserializeOwned};
use serde_json::value::{RawValue, to_raw_value};
use watertable_sdk::{Client, Fault, parse, table::Description};

use super::{
    api::{self, Action, Scalar},
    table::Table,
};
use crate::{
    Error, Origin, Report,
    item::{Row, Write},
    machine::{Commit, Failure, Response, Target},
    progress::Entry,
};

const PIECE_BYTES: usize = 350_000;

/// Where a copy is.
pub struct Destination {
    pub(super) client: Client,
    /// The name of the copy.
    pub name: String,
    progress_name: String,
    /// That of the copy, when it was first checked.
    table_id: OnceLock<Option<String>>,
}

/// An item of the table of progress, or its key.
#[derive(Serialize, Deserialize)]
struct Stored {
    kind: Scalar,
    id: Scalar,
    #[serde(skip_serializing_if = "Option::is_none")]
    version: Option<Scalar>,
    #[serde(skip_serializing_if = "Option::is_none")]
    value: Option<Scalar>,
}

impl Stored {
    fn key(kind: &str, id: &str) -> Self {
        Self { kind: Scalar::S(kind.to_owned()), id: Scalar::S(id.to_owned()), version: None, value: None }
    }

    fn decode<T: DeserializeOwned>(&self) -> Option<(T, u64)> {
        serde_json::from_str(self.value.as_ref()?.text()).ok().zip(self.version.as_ref()?.text().parse().ok())
    }
}

fn raw(value: &impl Serialize) -> Box<RawValue> {
    to_raw_value(value).expect("all keys of maps are texts")
}

fn spool_kind(shard: &str, batch: u64) -> String {
    format!("spool {shard} {batch}")
}

fn put(table_name: &str, item: Box<RawValue>) -> api::Put {
    api::Put {
        table_name: table_name.to_owned(),
        item,
        condition_expression: None,
        expression_attribute_values: None,
    }
}

impl Destination {
    /// `name`: that of the copy.
    pub fn new(client: Client, name: &str) -> Self {
        Self {
            client,
            name: name.to_owned(),
            progress_name: format!("{name}.follow"),
            table_id: OnceLock::new(),
        }
    }

    /// The time by its clock, ms since 1970.
    pub fn now_ms(&self) -> u64 {
        self.client.now_ms()
    }

    pub(super) fn copy(&self) -> Table<'_> {
        Table { client: &self.client, name: &self.name }
    }

    pub(super) fn progress_table(&self) -> Table<'_> {
        Table { client: &self.client, name: &self.progress_name }
    }

    /// The table of progress is deleted when the copy is promoted.
    async fn explain(&self, fault: Fault) -> Error {
        if !fault.is_not_found() {
            return fault.into();
        }
        self.check_copy().await.err().unwrap_or(Error::ProgressDeleted)
    }

    /// Errors: the copy is deleted, even if another table has its name now.
    pub(super) async fn check_copy(&self) -> Result<(), Error> {
        let is_same = |table: Description| *self.table_id.get_or_init(|| table.id.clone()) == table.id;
        let is_there = self.copy().describe().await?.is_some_and(is_same);
        if is_there { Ok(()) } else { Err(Error::Refused(format!("table {} is deleted", self.name))) }
    }

    /// Whether the progress fails to show that no record was missed, as that of version 0.3 does.
    pub async fn may_have_gap(&self) -> Result<bool, Error> {
        Ok(self
            .progress()
            .await?
            .iter()
            .any(|(entry, _)| matches!(entry, Entry::Shard(_, it) if !it.is_whole)))
    }

    fn damaged(&self) -> Error {
        Error::Refused(format!("table {} has an item that no follower has written", self.progress_name))
    }

    async fn query(&self, kind: &str) -> Result<Vec<Stored>, Error> {
        let mut request = api::Query {
            table_name: &self.progress_name,
            consistent_read: true,
            key_condition_expression: "kind = :kind",
            expression_attribute_values: [(":kind", Scalar::S(kind.to_owned()))].into(),
            exclusive_start_key: None,
        };
        let mut items = Vec::new();
        loop {
            let page = match self.client.call(&request).await {
                Ok(page) => page,
                Err(fault) => return Err(self.explain(fault).await),
            };
            for item in page.items {
                items.push(serde_json::from_str(item.get()).map_err(|_| self.damaged())?);
            }
            request.exclusive_start_key = page.last_evaluated_key;
            if request.exclusive_start_key.is_none() {
                return Ok(items);
            }
        }
    }

    /// The only item of a kind, with its version.
    async fn single<T: DeserializeOwned>(&self, kind: &str) -> Result<Option<(T, u64)>, Error> {
        self.query(kind).await?.first().map(|item| item.decode().ok_or_else(|| self.damaged())).transpose()
    }

    /// What the copy follows; `None`: it has no progress.
    pub async fn origin(&self) -> Result<Option<Origin>, Error> {
        if self
            .progress_table()
            .describe()
            .await?
            .is_none_or(|table| ["CREATING", "DELETING"].contains(&&*table.status))
        {
            return Ok(None);
        }
        Ok(self.single("state").await?.map(|(origin, _)| origin))
    }

    /// The last report of a follower.
    pub async fn report(&self) -> Result<Report, Error> {
        Ok(self.single("lease").await?.map(|(report, _)| report).unwrap_or_default())
    }

    pub(super) async fn lease(&self) -> Result<Option<(Entry, u64)>, Error> {
        Ok(self.single("lease").await?.map(|(report, version)| (Entry::Lease(report), version)))
    }

    pub(super) async fn progress(&self) -> Result<Vec<(Entry, u64)>, Error> {
        let segment = |item: &Stored| {
            let (progress, version) = item.decode()?;
            Some((Entry::Segment(item.id.text().parse().ok()?, progress), version))
        };
        let shard = |item: &Stored| {
            item.decode()
                .map(|(progress, version)| (Entry::Shard(item.id.text().to_owned(), progress), version))
        };
        let (segments, shards) = tokio::try_join!(self.query("segment"), self.query("shard"))?;
        segments
            .iter()
            .map(segment)
            .chain(shards.iter().map(shard))
            .collect::<Option<_>>()
            .ok_or_else(|| self.damaged())
    }

    pub(super) async fn forget(&self, shard: &str) -> Result<(), Error> {
        match self
            .client
            .call(&api::DeleteItem {
                table_name: &self.progress_name,
                key: raw(&Stored::key("shard", shard)),
            })
            .await
        {
            Ok(_) => Ok(()),
            Err(fault) if fault.is("TransactionConflictException") => {
                Err(Error::Unavailable(fault.to_string()))
            }
            Err(fault) => Err(self.explain(fault).await),
        }
    }

    /// `key`: the names of the key attributes.
    pub(super) async fn spooled(&self, shard: &str, batch: u64, key: &[String]) -> Result<Response, Failure> {
        let pieces = self.query(&spool_kind(shard, batch)).await?;
        let decode = || {
            let mut deflated = Vec::new();
            for piece in &pieces {
                STANDARD.decode_vec(piece.value.as_ref()?.text(), &mut deflated).ok()?;
            }
            let actions: Vec<String> =
                serde_json::from_reader(std::io::BufReader::new(DeflateDecoder::new(&deflated[..]))).ok()?;
            let write = |action: &String| match serde_json::from_str(action).ok()? {
                Action::Put(put) => Row::new(put.item, key).ok().map(Write::Put),
                Action::Delete(delete) => serde_json::from_str(delete.key.get()).ok().map(Write::Delete),
            };
            actions.iter().map(write).collect()
        };
        if let Some(writes) = decode() {
            return Ok(Response::Spooled { writes, pieces: pieces.len() });
        }
        // Another process has applied it, or the transaction that stores it has not reached all its partitions.
        let is_applied = |(entry, _): &(Entry, u64)| matches!(entry, Entry::Shard(id, progress) if id == shard && progress.unspooled > batch);
        match self.progress().await?.iter().any(is_applied) {
            true => Err(Failure::Conflict),
            false => Err(Failure::Transient(format!("batch {batch} is not in the spool"))),
        }
    }

    /// Stores what the copy follows, unless another process has.
    pub(super) async fn store_origin(&self, origin: &Origin) -> Result<bool, Error> {
        match self.transact(Stored::key("state", "state"), raw(origin), 0, Vec::new(), &[]).await {
            Ok(()) => Ok(true),
            Err(Failure::Fatal(error)) => Err(error),
            Err(Failure::Transient(why)) => Err(Error::Unavailable(why)),
            Err(_) => Ok(false),
        }
    }

    pub(super) async fn commit(
        &self,
        Commit { entry, version, writes, target }: Commit,
    ) -> Result<(), Failure> {
        let (key, value) = match &entry {
            Entry::Lease(report) => (Stored::key("lease", "lease"), raw(report)),
            Entry::Segment(number, progress) => (Stored::key("segment", &number.to_string()), raw(progress)),
            Entry::Shard(id, progress) => (Stored::key("shard", id), raw(progress)),
        };
        let action = |write: &Write| match write {
            Write::Put(row) => Action::Put(put(&self.name, row.item.clone())),
            Write::Delete(key) => {
                Action::Delete(api::Delete { table_name: self.name.clone(), key: raw(key) })
            }
        };
        let mut actions: Vec<Action> = writes.iter().map(action).collect();
        let piece =
            |batch, number: usize| Stored::key(&spool_kind(key.id.text(), batch), &format!("{number:02}"));
        match target {
            Target::Copy => {}
            Target::Spool { batch } => {
                let texts: Vec<String> = actions.iter().map(|action| raw(action).get().to_owned()).collect();
                let mut deflated = Vec::new();
                let encoded = DeflateEncoder::new(raw(&texts).get().as_bytes(), Compression::fast())
                    .read_to_end(&mut deflated);
                encoded.expect("it is in memory");
                let item = |(number, bytes)| Stored {
                    value: Some(Scalar::B(STANDARD.encode(bytes))),
                    ..piece(batch, number)
                };
                actions = deflated
                    .chunks(PIECE_BYTES)
                    .enumerate()
                    .map(|it| Action::Put(put(&self.progress_name, raw(&item(it)))))
                    .collect();
            }
            Target::CopyFromSpool { batch, pieces } => actions.extend((0..pieces).map(|number| {
                Action::Delete(api::Delete {
                    table_name: self.progress_name.clone(),
                    key: raw(&piece(batch, number)),
                })
            })),
        }
        self.transact(key, value, version, actions, &writes).await
    }

    /// Stores a value together with other actions, unless its version has changed. `writes`: what the first actions do.
    async fn transact(
        &self,
        key: Stored,
        value: Box<RawValue>,
        version: u64,
        mut actions: Vec<Action>,
        writes: &[Write],
    ) -> Result<(), Failure> {
        let item = Stored {
            version: Some(Scalar::N((version + 1).to_string())),
            value: Some(Scalar::S(value.get().to_owned())),
            ..key
        };
        let condition = if version == 0 { "attribute_not_exists(kind)" } else { "version = :version" };
        let first = api::Put {
            condition_expression: Some(condition.to_owned()),
            expression_attribute_values: (version > 0)
                .then(|| [(":version".to_owned(), Scalar::N(version.to_string()))].into()),
            ..put(&self.progress_name, raw(&item))
        };
        // The progress comes first: that is what lets the transaction write to a read-only copy.
        actions.insert(0, Action::Put(first));
        let request =
            api::TransactWriteItems { client_request_token: self.client.token(), transact_items: &actions };
        match self.client.call(&request).await {
            Ok(_) => Ok(()),
            Err(Fault::Refused { name, message, body }) if name == "TransactionCanceledException" => {
                Err(parse(&body)
                    .ok()
                    .and_then(|cancellation| failure_of(cancellation, writes))
                    .unwrap_or(Failure::Transient(message)))
            }
            Err(fault) => Err(self.explain(fault).await.into()),
        }
    }
}

/// `None`: the transaction may succeed when it is repeated.
fn failure_of(cancellation: api::Cancellation, writes: &[Write]) -> Option<Failure> {
    cancellation.cancellation_reasons.into_iter().enumerate().find_map(|(at, reason)| {
        match reason.code.as_deref()? {
            "ConditionalCheckFailed" => Some(Failure::Conflict),
            "ValidationError" | "ItemCollectionSizeLimitExceeded" => {
                let key = at
                    .checked_sub(1)
                    .and_then(|at| writes.get(at))
                    .map_or_else(|| "of the progress".to_owned(), |write| write.key().to_string());
                Some(Failure::Fatal(Error::Refused(format!(
                    "the copy refuses the item {key}: {}",
                    reason.message.unwrap_or_default()
                ))))
            }
            _ => None,
        }
    })
}
