//! The progress of a follower, in a table of the destination: `COPY.follow`.
//!
//! | `kind` | `id` | `value` |
//! |---|---|---|
//! | `state` | `state` | what is followed, in JSON |
//! | `lease` | `lease` | the last report |
//! | `segment`, `shard` | its number or id | its progress |
//! | `spool SHARD BATCH` | the number of a piece | writes that wait, as deflated JSON |
//!
//! An item's `version` rises with each change.

use std::io::{Read, Write};

use base64::{Engine, engine::general_purpose::STANDARD};
use flate2::{Compression, read::DeflateDecoder, write::DeflateEncoder};
use serde::{Serialize, de::DeserializeOwned};
use serde_json::{Value, json};

use super::Stop;
use crate::sdk::{Fault, Sdk, list, text};

/// A batch ends once it has this much JSON. With its spooled form, it is within a transaction's 4 MB.
const BATCH_BYTES: usize = 1 << 20;
const PIECE_BYTES: usize = 350_000;
/// A transaction has 100 actions: the progress, the writes, and the pieces that they come from.
const WRITES_MAX: usize = 90;

/// A value with its version; 0: it is not stored.
#[derive(Debug)]
pub(crate) struct Stored<T> {
    kind: &'static str,
    pub id: String,
    pub version: u64,
    pub value: T,
}

/// Actions of a transaction, in JSON.
#[derive(Default)]
pub(super) struct Batch {
    pub actions: Vec<String>,
    bytes: usize,
}

impl Batch {
    pub(super) fn is_full(&self) -> bool {
        self.actions.len() == WRITES_MAX || self.bytes >= BATCH_BYTES
    }

    /// Puts an item, or deletes by a key. Names of tables need no escapes.
    pub(super) fn push(&mut self, table: &str, is_put: bool, item: &str) {
        let (action, member) = if is_put { ("Put", "Item") } else { ("Delete", "Key") };
        self.actions.push(format!(r#"{{"{action}":{{"TableName":"{table}","{member}":{item}}}}}"#));
        self.bytes += item.len();
    }
}

pub(crate) struct Ledger {
    /// The destination.
    pub sdk: Sdk,
    pub copy: String,
    pub table: String,
}

fn key(kind: &str, id: &str) -> Value {
    json!({ "kind": { "S": kind }, "id": { "S": id } })
}

impl Ledger {
    pub(crate) fn new(sdk: Sdk, copy: &str) -> Self {
        Self { sdk, copy: copy.to_owned(), table: format!("{copy}.follow") }
    }

    async fn stop(&self, fault: Fault) -> Stop {
        match &fault {
            Fault::Refused { message, .. } if fault.is("TransactionCanceledException") => match message {
                _ if message.contains("ConditionalCheckFailed") => Stop::Overtaken,
                _ if message.contains("ValidationError") => {
                    Stop::Fatal(format!("the copy refuses an item: {message}"))
                }
                _ => Stop::Passing(message.clone()),
            },
            _ if fault.is_not_found() => match self.sdk.table(&self.copy).await {
                Ok(Some(_)) => Stop::Promoted,
                Ok(None) => Stop::Fatal(format!("table {} is deleted", self.copy)),
                Err(fault) => fault.into(),
            },
            _ => fault.into(),
        }
    }

    async fn call(&self, operation: &str, mut request: Value) -> Result<Value, Stop> {
        request["TableName"] = self.table.as_str().into();
        match self.sdk.call(operation, request).await {
            Ok(answer) => Ok(answer),
            Err(fault) => Err(self.stop(fault).await),
        }
    }

    fn decode<T: DeserializeOwned>(&self, kind: &'static str, item: &Value) -> Result<Stored<T>, Stop> {
        let (version, value) =
            (text(&item["version"]["N"]).parse().ok(), serde_json::from_str(text(&item["value"]["S"])).ok());
        let (version, value) = version.zip(value).ok_or_else(|| self.damaged())?;
        Ok(Stored { kind, id: text(&item["id"]["S"]).to_owned(), version, value })
    }

    fn damaged(&self) -> Stop {
        Stop::Fatal(format!("table {} has an item that no follower has written", self.table))
    }

    pub(crate) async fn get<T: DeserializeOwned + Default>(
        &self,
        kind: &'static str,
        id: &str,
    ) -> Result<Stored<T>, Stop> {
        let answer = self.call("GetItem", json!({ "Key": key(kind, id), "ConsistentRead": true })).await?;
        let absent = || Ok(Stored { kind, id: id.to_owned(), version: 0, value: T::default() });
        answer.get("Item").map_or_else(absent, |item| self.decode(kind, item))
    }

    async fn query(&self, kind: &str) -> Result<Vec<Value>, Stop> {
        let mut request = json!({
            "KeyConditionExpression": "kind = :kind", "ExpressionAttributeValues": { ":kind": { "S": kind } }, "ConsistentRead": true,
        });
        let mut items = Vec::new();
        loop {
            let page = self.call("Query", request.clone()).await?;
            items.extend_from_slice(list(&page["Items"]));
            let Some(last) = page.get("LastEvaluatedKey") else { return Ok(items) };
            request["ExclusiveStartKey"] = last.clone();
        }
    }

    pub(super) async fn all<T: DeserializeOwned>(&self, kind: &'static str) -> Result<Vec<Stored<T>>, Stop> {
        self.query(kind).await?.iter().map(|item| self.decode(kind, item)).collect()
    }

    pub(super) async fn forget(&self, kind: &str, id: &str) -> Result<(), Stop> {
        self.call("DeleteItem", json!({ "Key": key(kind, id) })).await.map(drop)
    }

    /// Stores a value together with other actions, unless it has changed since it was read.
    pub(super) async fn commit<T: Serialize>(
        &self,
        stored: &mut Stored<T>,
        value: T,
        actions: &[String],
    ) -> Result<(), Stop> {
        let mut item = key(stored.kind, &stored.id);
        (item["version"], item["value"]) =
            (json!({ "N": (stored.version + 1).to_string() }), json!({ "S": json!(value).to_string() }));
        let put = match stored.version {
            0 => {
                json!({ "TableName": self.table, "Item": item, "ConditionExpression": "attribute_not_exists(kind)" })
            }
            version => json!({
                "TableName": self.table, "Item": item, "ConditionExpression": "version = :version",
                "ExpressionAttributeValues": { ":version": { "N": version.to_string() } },
            }),
        };
        // The progress comes first: that is what lets the transaction write to a read-only copy.
        let mut request =
            format!(r#"{{"ClientRequestToken":"{}","TransactItems":[{{"Put":{put}}}"#, self.sdk.token());
        actions.iter().for_each(|action| request.extend([",", action]));
        if let Err(fault) = self.sdk.call_raw("TransactWriteItems", request + "]}").await {
            return Err(self.stop(fault).await);
        }
        (stored.version, stored.value) = (stored.version + 1, value);
        Ok(())
    }

    /// The actions that store writes for later.
    pub(super) fn spool(&self, shard: &str, number: u64, writes: &[String]) -> Result<Vec<String>, Stop> {
        let mut encoder = DeflateEncoder::new(Vec::new(), Compression::fast());
        let deflated =
            encoder.write_all(json!(writes).to_string().as_bytes()).and_then(|()| encoder.finish());
        let deflated = deflated.map_err(|error| Stop::Fatal(error.to_string()))?;
        let put = |(at, piece): (usize, &[u8])| {
            let mut item = key(&format!("spool {shard} {number}"), &format!("{at:02}"));
            item["value"] = json!({ "B": STANDARD.encode(piece) });
            json!({ "Put": { "TableName": self.table, "Item": item } }).to_string()
        };
        Ok(deflated.chunks(PIECE_BYTES).enumerate().map(put).collect())
    }

    /// The writes that were stored, and the actions that delete them.
    pub(super) async fn unspool(&self, shard: &str, number: u64) -> Result<Vec<String>, Stop> {
        let kind = format!("spool {shard} {number}");
        let (pieces, mut deflated, mut json) = (self.query(&kind).await?, Vec::new(), Vec::new());
        pieces.iter().for_each(|piece| drop(STANDARD.decode_vec(text(&piece["value"]["B"]), &mut deflated)));
        let inflated = DeflateDecoder::new(&deflated[..]).read_to_end(&mut json).ok();
        // Another process has applied them, or the transaction that stores them has not reached all its partitions.
        let incomplete = || Stop::Passing(format!("batch {number} is not in the spool"));
        let mut actions: Vec<String> =
            inflated.and_then(|_| serde_json::from_slice(&json).ok()).ok_or_else(incomplete)?;
        let delete = |piece: &Value| json!({ "Delete": { "TableName": self.table, "Key": key(&kind, text(&piece["id"]["S"])) } });
        actions.extend(pieces.iter().map(|piece| delete(piece).to_string()));
        Ok(actions)
    }
}
