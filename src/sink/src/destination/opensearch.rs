//! OpenSearch: an index for each table, written by the bulk API with external versions.
//!
//! | bits of a version | |
//! |---|---|
//! | 10 | the number of the copy, so that its end can delete what only earlier ones had |
//! | 42 | the index in the partition's log, which a split continues |
//! | 11 | the place in that entry; the largest for a copied item |

use std::{cell::RefCell, collections::BTreeMap, fmt::Write, pin::pin, sync::Arc, time::Duration};

use async_trait::async_trait;
use base64::{Engine, engine::general_purpose::STANDARD};
use futures::{
    Stream, StreamExt, TryStreamExt,
    stream::{self, LocalBoxStream},
};
use http::{Method, Request};
use serde_json::{Value, json};
use watertable_core::{
    model::limits::{ENTRY_CHANGES_MAX, TRANSACTION_ITEMS_MAX},
    stream::Cursor,
};
use watertable_net::http_client::HttpClient;
use watertable_wire::rpc::{SecureConnector, TcpConnector};
use xxhash_rust::xxh3::xxh3_64;

use super::{Context, Destination, Mirror, Refusal};
use crate::{
    Address, Error,
    change::{Change, Key},
    definition::{Progress, Table},
    lease::{Lease, Leases, RENEWAL_MAX, Store},
};

const PROGRESS_INDEX: &str = "watertable-sinks";
const TIMEOUT: Duration = Duration::from_secs(60);
const ANSWER_BYTES_MAX: usize = 256 << 20;
const ID_BYTES_MAX: usize = 512;
const COPIES_MAX: u32 = (1 << 10) - 1;
const ORDINAL_MAX: u32 = (1 << 11) - 1;
const _: () = assert!(ENTRY_CHANGES_MAX + TRANSACTION_ITEMS_MAX < ORDINAL_MAX as usize);

fn version(copy: u32, at: Cursor) -> u64 {
    assert!(at.index < 1 << 42, "no log is that long");
    u64::from(copy) << 53 | at.index << 11 | u64::from(at.ordinal.min(ORDINAL_MAX))
}

/// The partition key, or `PARTITION|SORT` with escapes in the first part.
fn id_of(Key(values): &Key) -> String {
    match &values[..] {
        [partition, sort] => format!("{}|{sort}", partition.replace('%', "%25").replace('|', "%7C")),
        whole => whole.concat(),
    }
}

fn key_of(table: &Table, document: &Value) -> Key {
    let id = document["_id"].as_str().unwrap_or_default();
    let parts = id.split_once('|').filter(|_| table.key.sort.is_some());
    let key = parts.map(|(partition, sort)| {
        Key(vec![partition.replace("%7C", "|").replace("%25", "%"), sort.to_owned()])
    });
    key.filter(|key| id_of(key) == id).unwrap_or_else(|| Key(vec![id.to_owned()]))
}

fn cause(error: &Value) -> String {
    let reasons = [error, &error["reason"], &error["caused_by"]["reason"]];
    reasons.into_iter().filter_map(Value::as_str).collect::<Vec<_>>().join(": ")
}

fn failure(status: u64, error: &Value) -> Error {
    let text = format!("OpenSearch answers {status}: {}", cause(error));
    let is_blocked =
        ["cluster_block_exception", "index_closed_exception"].iter().any(|kind| error["type"] == *kind);
    if is_blocked || matches!(status, 404 | 408 | 429 | 500..) {
        Error::Unavailable(text)
    } else {
        Error::Stopped(text)
    }
}

fn incomplete() -> Error {
    Error::Unavailable("OpenSearch's answer is incomplete".to_owned())
}

pub(super) struct Api {
    http: HttpClient,
    address: Address,
}

impl Api {
    pub(super) fn new(address: &Address) -> Result<Self, Error> {
        address.allow_parameters(&[])?;
        let is_name = address
            .path
            .bytes()
            .all(|it| it.is_ascii_lowercase() || it.is_ascii_digit() || b"_-.".contains(&it));
        if !is_name || address.hosts.contains(',') {
            let why = "the URL has one host, and a prefix for indexes of small letters, digits and _-.";
            return Err(Error::Invalid(why.to_owned()));
        }
        if address.ca.is_some() && !address.is_secure {
            return Err(Error::Invalid("--to-ca needs opensearch+https://".to_owned()));
        }
        let secure = SecureConnector::new(Arc::new(TcpConnector), address.authorities()?, "http/1.1");
        let http = HttpClient::with_tls(Arc::new(TcpConnector), Arc::new(move || secure.clone()));
        Ok(Self { http, address: address.clone() })
    }

    fn index(&self, table: &Table) -> String {
        format!("{}{}", self.address.path, table.name).to_ascii_lowercase()
    }

    /// Returns the status and the body.
    async fn send(&self, method: Method, path: &str, body: String) -> Result<(u16, Value), Error> {
        let address @ Address { is_secure, hosts, user, password, .. } = &self.address;
        let url = format!("http{}://{hosts}/{path}", if *is_secure { "s" } else { "" });
        let mut request =
            Request::builder().method(method).uri(url).header("content-type", "application/json");
        if let Some(user) = user {
            let login = STANDARD.encode(format!("{user}:{}", password.as_deref().unwrap_or_default()));
            request = request.header("authorization", format!("Basic {login}"));
        }
        let request =
            request.body(body.into()).map_err(|error| Error::Invalid(format!("{address}: {error}")))?;
        let answer = tokio::time::timeout(TIMEOUT, self.http.exchange(request, ANSWER_BYTES_MAX)).await;
        let answer = answer.map_err(|_| Error::Unavailable(format!("{address} does not answer")))?;
        let answer = answer.map_err(|error| Error::Unavailable(format!("{address} {error}")))?;
        let text =
            |_| json!({ "error": String::from_utf8_lossy(&answer.body[..answer.body.len().min(200)]) });
        Ok((answer.status, serde_json::from_slice(&answer.body).unwrap_or_else(text)))
    }

    /// `None`: the answer has the status `absent`.
    async fn try_call(
        &self,
        method: Method,
        path: &str,
        body: String,
        absent: u16,
    ) -> Result<Option<Value>, Error> {
        match self.send(method, path, body).await? {
            (200..300, answer) if answer.get("error").is_none() => Ok(Some(answer)),
            (status, _) if status == absent => Ok(None),
            // Another process has just made it.
            (_, answer) if answer["error"]["type"] == "resource_already_exists_exception" => {
                Err(Error::replaced())
            }
            (status, answer) => Err(failure(status.into(), &answer["error"])),
        }
    }

    async fn call(&self, method: Method, path: &str, body: impl ToString) -> Result<Value, Error> {
        self.try_call(method, path, body.to_string(), 0).await?.ok_or_else(incomplete)
    }

    async fn get(&self, path: &str) -> Result<Option<Value>, Error> {
        self.try_call(Method::GET, path, String::new(), 404).await
    }

    /// The id of the progress that a table's index was made for; `None`: there is no index.
    async fn owner(&self, table: &Table) -> Result<Option<Value>, Error> {
        let index = self.index(table);
        Ok(self
            .get(&format!("{index}/_mapping"))
            .await?
            .map(|it| it[&index]["mappings"]["_meta"]["watertable"].clone()))
    }

    /// The [`Progress::witness`]: it changes when the index is restored from a snapshot.
    async fn witness(&self, table: &Table) -> Result<u64, Error> {
        let index = self.index(table);
        let answer = self.call(Method::GET, &format!("{index}/_settings"), "").await?;
        let settings = &answer[&index]["settings"]["index"];
        Ok(xxh3_64(json!([settings["uuid"], settings["history"]["uuid"]]).to_string().as_bytes()))
    }

    async fn create(&self, table: &Table, owner: &str) -> Result<(), Error> {
        let name = self.index(table);
        let alias = alias(&name);
        // A deletion with a version makes an index of the name that it is sent to, whatever `require_alias` says.
        if self.get(&format!("{alias}/_count")).await?.is_some_and(|stray| stray["count"] == 0) {
            self.call(Method::DELETE, &alias, "").await?;
        }
        let index = json!({
            "aliases": { alias: {} },
            "mappings": { "_meta": { "watertable": owner } },
            // For so long, the version of a deleted document still keeps older ones out.
            "settings": { "gc_deletes": "1h" },
        });
        self.call(Method::PUT, &name, index).await.map(drop)
    }

    /// Has searches show what is written.
    async fn refresh(&self, table: &Table) -> Result<(), Error> {
        let answer = self.call(Method::POST, &format!("{}/_refresh", self.index(table)), "").await?;
        if answer["_shards"]["failed"] == 0 { Ok(()) } else { Err(incomplete()) }
    }

    /// The ids and versions of all documents, in pages.
    fn scroll(&self, table: &Table) -> impl Stream<Item = Result<Vec<Value>, Error>> {
        stream::try_unfold(Value::Null, move |id| async move {
            let mut page = if id.is_null() {
                self.refresh(table).await?;
                let all = json!({ "size": 2000, "_source": false, "version": true, "sort": ["_doc"] });
                self.call(Method::POST, &format!("{}/_search?scroll=5m", self.index(table)), all).await?
            } else {
                self.call(Method::POST, "_search/scroll", json!({ "scroll": "5m", "scroll_id": id })).await?
            };
            let is_whole =
                page["timed_out"] == false && page["_shards"]["successful"] == page["_shards"]["total"];
            let hits = page["hits"]["hits"].as_array().filter(|_| is_whole).ok_or_else(incomplete)?.clone();
            let id = page["_scroll_id"].take();
            if hits.is_empty() {
                let _ = self.call(Method::DELETE, "_search/scroll", json!({ "scroll_id": id })).await; // or it expires
                return Ok(None);
            }
            Ok(Some((hits, id)))
        })
    }

    fn revision(answer: &Value) -> Result<(u64, u64), Error> {
        answer["_seq_no"].as_u64().zip(answer["_primary_term"].as_u64()).ok_or_else(incomplete)
    }
}

impl Store for Api {
    /// A sequence number and a primary term.
    type Revision = (u64, u64);

    async fn load(&self, table: &Table) -> Result<Option<((u64, u64), Lease)>, Error> {
        let Some(answer) = self.get(&format!("{PROGRESS_INDEX}/_doc/{}", self.index(table))).await? else {
            return Ok(None);
        };
        let lease = serde_json::from_value(answer["_source"].clone());
        let lease: Lease = lease.map_err(|error| Error::Stopped(format!("{PROGRESS_INDEX}: {error}")))?;
        let other = Progress::decode(&lease.progress)?.table.name;
        if other != table.name {
            return Err(Error::Stopped(format!("index {} is that of table {other}", self.index(table))));
        }
        Ok(Some((Self::revision(&answer)?, lease)))
    }

    async fn save(
        &self,
        table: &Table,
        over: Option<(u64, u64)>,
        lease: &Lease,
    ) -> Result<(u64, u64), Error> {
        let condition = over.map(|(number, term)| format!("if_seq_no={number}&if_primary_term={term}"));
        let path = format!(
            "{PROGRESS_INDEX}/_doc/{}?{}",
            self.index(table),
            condition.as_deref().unwrap_or("op_type=create")
        );
        Self::revision(
            &self
                .try_call(Method::PUT, &path, json!(lease).to_string(), 409)
                .await?
                .ok_or_else(Error::replaced)?,
        )
    }
}

#[async_trait(?Send)]
impl Mirror for Api {
    async fn progress(&self, table: &Table) -> Result<Option<Progress>, Error> {
        let progress =
            self.load(table).await?.map(|(_, lease)| Progress::decode(&lease.progress)).transpose()?;
        let owner = self.owner(table).await?.unwrap_or_default();
        Ok(progress.filter(|progress| owner == progress.id))
    }

    async fn has_sink(&self, table: &Table) -> Result<bool, Error> {
        let before = self.load(table).await?.map(|(revision, _)| revision);
        tokio::time::sleep(RENEWAL_MAX).await;
        Ok(self.load(table).await?.map(|(revision, _)| revision) != before)
    }

    fn keys<'a>(&'a self, table: &'a Table) -> LocalBoxStream<'a, Result<Vec<Key>, Error>> {
        self.scroll(table).map_ok(|hits| hits.iter().map(|hit| key_of(table, hit)).collect()).boxed_local()
    }

    async fn items(&self, table: &Table, keys: &[Key]) -> Result<BTreeMap<Key, String>, Error> {
        let ids = json!({ "ids": Vec::from_iter(keys.iter().map(id_of)) });
        let answer = self.call(Method::POST, &format!("{}/_mget", self.index(table)), ids).await?;
        let documents = answer["docs"].as_array().filter(|all| all.iter().all(|it| it["found"].is_boolean()));
        let found = documents.ok_or_else(incomplete)?.iter().filter(|it| it["found"] == true);
        Ok(found.map(|it| (key_of(table, it), it["_source"].to_string())).collect())
    }
}

pub(super) struct OpenSearch<'a> {
    tables: &'a [Table],
    leases: Leases<'a, Api>,
    witnesses: RefCell<Vec<u64>>,
}

impl<'a> OpenSearch<'a> {
    pub(super) fn new(context: Context<'a>) -> Result<Self, Error> {
        let api = Api::new(&context.options.address)?;
        let mut indexes = vec![PROGRESS_INDEX.to_owned()];
        for index in context.tables.iter().map(|table| api.index(table)) {
            // With such a beginning, a name stands for an API, or for other indexes.
            if index.starts_with(['_', '-', '.']) || indexes.contains(&index) {
                return Err(Error::Invalid(format!(
                    "the name of the index {index} is taken or invalid: give its table a sink with another /PREFIX"
                )));
            }
            indexes.push(index);
        }
        Ok(Self { tables: context.tables, leases: Leases::new(api, context), witnesses: RefCell::default() })
    }
}

/// Writes go through it, so that they cannot make the index again after somebody has deleted it.
fn alias(index: &str) -> String {
    format!("{index}-watertable-sink")
}

#[async_trait(?Send)]
impl Destination for OpenSearch<'_> {
    async fn acquire(&self) -> Result<Option<Vec<Progress>>, Error> {
        let api = &self.leases.store;
        if api.get(PROGRESS_INDEX).await?.is_none() {
            let index =
                json!({ "settings": { "auto_expand_replicas": "0-2" }, "mappings": { "dynamic": false } });
            api.call(Method::PUT, PROGRESS_INDEX, index).await?;
        }
        let Some(mut all) = self.leases.acquire().await? else { return Ok(None) };
        for (at, table) in self.tables.iter().enumerate() {
            let name = api.index(table);
            match api.owner(table).await? {
                Some(owner) if owner == all[at].id => {}
                Some(_) => {
                    return Err(Error::Stopped(format!(
                        "index {name} exists, and this sink has not made it: delete it, or end the URL in a /PREFIX"
                    )));
                }
                None => {
                    all[at] = all[at].reset(table);
                    self.leases.commit(&all).await?;
                    api.create(table, &all[at].id).await?;
                }
            }
            let witness = api.witness(table).await?;
            if std::mem::replace(&mut all[at].witness, witness) != witness {
                all[at].position = None;
                all[at].resolved_ms = None;
            }
            self.witnesses.borrow_mut().push(witness);
        }
        Ok(Some(all))
    }

    async fn keep_alive(&self) -> Result<(), Error> {
        self.leases.renew().await?;
        for (at, table) in self.tables.iter().enumerate() {
            let witness = self.leases.store.witness(table).await?;
            if witness != self.witnesses.borrow()[at] {
                return Err(Error::Unavailable(format!("the index of table {} was replaced", table.name)));
            }
        }
        Ok(())
    }

    async fn begin_copy(&self, _: usize, before: &Progress) -> Result<(), Error> {
        let why = || format!("table {} was copied {COPIES_MAX} times: delete its index", before.table.name);
        if before.copy < COPIES_MAX { Ok(()) } else { Err(Error::Stopped(why())) }
    }

    async fn end_copy(&self, table: usize, progress: &Progress) -> Result<(), Error> {
        let first = Cursor::default();
        let mut pages = pin!(self.leases.store.scroll(&progress.table));
        while progress.copy > 1
            && let Some(hits) = pages.try_next().await?
        {
            let gone =
                hits.iter().filter(|hit| hit["_version"].as_u64() < Some(version(progress.copy, first)));
            let delete = |hit| Change {
                key: key_of(&progress.table, hit),
                body: None,
                time_ms: None,
                version: first,
                event_id: 0,
            };
            self.write(table, progress, &Vec::from_iter(gone.map(delete))).await?;
        }
        Ok(())
    }

    async fn write<'a>(
        &self,
        _: usize,
        progress: &Progress,
        changes: &'a [Change],
    ) -> Result<Vec<Refusal<'a>>, Error> {
        // One such id would fail the whole request.
        let (sent, too_long): (Vec<_>, Vec<_>) =
            changes.iter().partition(|it| id_of(&it.key).len() <= ID_BYTES_MAX);
        let refusal = |change| Refusal {
            change,
            cause: format!("the id of a document has at most {ID_BYTES_MAX} bytes"),
        };
        let mut refusals: Vec<_> = too_long.into_iter().filter(|it| it.body.is_some()).map(refusal).collect();
        if sent.is_empty() {
            return Ok(refusals);
        }
        let api = &self.leases.store;
        let action = |change: &Change| if change.body.is_some() { "index" } else { "delete" };
        let mut lines = String::new();
        for change in &sent {
            let version = version(progress.copy, change.version);
            let target = json!({ "_id": id_of(&change.key), "version": version, "version_type": "external" });
            let _ = writeln!(lines, "{}", json!({ action(change): target }));
            change.body.iter().for_each(|item| _ = writeln!(lines, "{item}"));
        }
        self.leases.ensure_held().await?;
        let alias = alias(&api.index(&progress.table));
        let path = format!("{alias}/_bulk?require_alias=true&filter_path=items.*.status,items.*.error");
        let answer = api.call(Method::POST, &path, lines).await?;
        let results =
            answer["items"].as_array().filter(|all| all.len() == sent.len()).ok_or_else(incomplete)?;
        for (change, result) in sent.into_iter().zip(results) {
            let result = &result[action(change)];
            let status = result["status"].as_u64().ok_or_else(incomplete)?;
            // After a conflict, the index has this version or a newer one.
            let Some(error) =
                result.get("error").filter(|it| it["type"] != "version_conflict_engine_exception")
            else {
                continue;
            };
            match failure(status, error) {
                Error::Stopped(_) if status == 400 && change.body.is_some() => {
                    refusals.push(Refusal { change, cause: cause(error) })
                }
                error => return Err(error),
            }
        }
        Ok(refusals)
    }

    async fn commit(&self, progress: &[Progress]) -> Result<(), Error> {
        self.leases.commit(progress).await
    }

    async fn close(&self) -> Result<(), Error> {
        self.leases.release().await?;
        for table in self.tables {
            self.leases.store.refresh(table).await?;
        }
        Ok(())
    }
}
