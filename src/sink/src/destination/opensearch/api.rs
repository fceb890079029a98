//! The calls of OpenSearch's API, apart from the bulk writes.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use async_trait::async_trait;
use base64::{Engine, engine::general_purpose::STANDARD};
use futures::{
    Stream, StreamExt, TryStreamExt,
    stream::{self, LocalBoxStream},
};
use http::{Method, Request};
use serde_json::{Value, json};
use watertable_net::http_client::HttpClient;
use watertable_wire::rpc::{SecureConnector, TcpConnector};
use xxhash_rust::xxh3::xxh3_64;

use super::{PROGRESS_INDEX, alias, id_of, key_of};
use crate::{
    Address, Error,
    change::Key,
    definition::Table,
    destination::Mirror,
    lease::{Lease, RENEWAL_MAX, Store},
    progress::Progress,
};

const TIMEOUT: Duration = Duration::from_secs(60);
const ANSWER_BYTES_MAX: usize = 256 << 20;

pub(super) fn cause(error: &Value) -> String {
    let reasons = [error, &error["reason"], &error["caused_by"]["reason"]];
    reasons.into_iter().filter_map(Value::as_str).collect::<Vec<_>>().join(": ")
}

pub(super) fn failure(status: u64, error: &Value) -> Error {
    let text = format!("OpenSearch answers {status}: {}", cause(error));
    let is_blocked =
        ["cluster_block_exception", "index_closed_exception"].iter().any(|kind| error["type"] == *kind);
    if is_blocked || matches!(status, 404 | 408 | 429 | 500..) {
        Error::Unavailable(text)
    } else if matches!(status, 401 | 403) {
        Error::Denied(text)
    } else {
        Error::Stopped(text)
    }
}

/// Whether an answer is in the words of OpenSearch. A proxy says 404 while the server behind it is away.
fn is_own_answer(answer: &Value) -> bool {
    answer["found"] == false
        || answer["error"]["type"].as_str().is_some_and(|kind| kind.ends_with("_exception"))
}

pub(super) fn incomplete() -> Error {
    Error::Unavailable("OpenSearch's answer is incomplete".to_owned())
}

pub(crate) struct Api {
    http: HttpClient,
    address: Address,
}

impl Api {
    pub(crate) fn new(address: &Address) -> Result<Self, Error> {
        address.allow_parameters(&["tls"])?;
        address.require_tls_for_secret(address.password.is_some())?;
        let is_name = address
            .path
            .bytes()
            .all(|byte| byte.is_ascii_lowercase() || byte.is_ascii_digit() || b"_-.".contains(&byte));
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

    pub(super) fn index(&self, table: &Table) -> String {
        format!("{}{}", self.address.path, table.target_name()).to_ascii_lowercase()
    }

    /// The id of a table's progress. It does not change if the table is given another name.
    fn progress_id(&self, table: &Table) -> String {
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
            (status, answer) if status == absent && is_own_answer(&answer) => Ok(None),
            // Another process has just made it.
            (_, answer) if answer["error"]["type"] == "resource_already_exists_exception" => {
                Err(Error::replaced())
            }
            (status, answer) => Err(failure(status.into(), &answer["error"])),
        }
    }

    pub(super) async fn call(&self, method: Method, path: &str, body: impl ToString) -> Result<Value, Error> {
        self.try_call(method, path, body.to_string(), 0).await?.ok_or_else(incomplete)
    }

    /// `None`: the body is too large for the server, or for a proxy before it.
    pub(super) async fn post_unless_too_large(
        &self,
        path: &str,
        body: String,
    ) -> Result<Option<Value>, Error> {
        match self.send(Method::POST, path, body).await? {
            (200..300, answer) if answer.get("error").is_none() => Ok(Some(answer)),
            (413, _) => Ok(None),
            (status, answer) => Err(failure(status.into(), &answer["error"])),
        }
    }

    pub(super) async fn get(&self, path: &str) -> Result<Option<Value>, Error> {
        self.try_call(Method::GET, path, String::new(), 404).await
    }

    /// The id of the progress that a table's index was made for; `None`: there is no index.
    pub(super) async fn owner(&self, table: &Table) -> Result<Option<Value>, Error> {
        let index = self.index(table);
        Ok(self
            .get(&format!("{index}/_mapping"))
            .await?
            .map(|answer| answer[&index]["mappings"]["_meta"]["watertable"].clone()))
    }

    /// The [`Progress::witness`]: it changes when the index is restored from a snapshot.
    pub(super) async fn witness(&self, table: &Table) -> Result<u64, Error> {
        let index = self.index(table);
        let answer = self.call(Method::GET, &format!("{index}/_settings"), "").await?;
        let settings = &answer[&index]["settings"]["index"];
        Ok(xxh3_64(json!([settings["uuid"], settings["history"]["uuid"]]).to_string().as_bytes()))
    }

    pub(super) async fn create(&self, table: &Table, owner: &str) -> Result<(), Error> {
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

    /// Has a new index map all numbers as `double`, and take no text for a date, where the user's templates do not decide. By default,
    /// the first value of a field decides: after a 30, sums and searches would take 12.5 for 12.
    pub(super) async fn set_default_mappings(&self, table: &Table) -> Result<(), Error> {
        let index = self.index(table);
        let path = format!("{index}/_mapping");
        let mut mappings = self.call(Method::GET, &path, "").await?[&index]["mappings"].take();
        let mut templates = mappings["dynamic_templates"].as_array().cloned().unwrap_or_default();
        for kind in ["long", "double"] {
            let name = format!("watertable_{kind}");
            if templates.iter().all(|template| template.get(&name).is_none()) {
                templates
                    .push(json!({ name: { "match_mapping_type": kind, "mapping": { "type": "double" } } }));
            }
        }
        let wants_dates =
            mappings["date_detection"] == true || mappings.get("dynamic_date_formats").is_some();
        let defaults = json!({ "dynamic_templates": templates, "date_detection": wants_dates, "_meta": mappings["_meta"].take() });
        self.call(Method::PUT, &path, defaults).await.map(drop)
    }

    /// Has searches show what is written.
    pub(super) async fn refresh(&self, table: &Table) -> Result<(), Error> {
        let answer = self.call(Method::POST, &format!("{}/_refresh", self.index(table)), "").await?;
        if answer["_shards"]["failed"] == 0 { Ok(()) } else { Err(incomplete()) }
    }

    /// The ids and versions of all documents, in pages.
    pub(super) fn scroll(&self, table: &Table) -> impl Stream<Item = Result<Vec<Value>, Error>> {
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

    /// Those of these documents that exist, as of now, whether the index is refreshed or not.
    pub(super) async fn documents(
        &self,
        table: &Table,
        keys: &[Key],
        with_source: bool,
    ) -> Result<Vec<Value>, Error> {
        let ids = json!({ "ids": Vec::from_iter(keys.iter().map(id_of)) });
        let path = format!("{}/_mget?_source={with_source}", self.index(table));
        let Value::Array(mut documents) = self.call(Method::POST, &path, ids).await?["docs"].take() else {
            return Err(incomplete());
        };
        if !documents.iter().all(|document| document["found"].is_boolean()) {
            return Err(incomplete());
        }
        documents.retain(|document| document["found"] == true);
        Ok(documents)
    }

    fn revision(answer: &Value) -> Result<(u64, u64), Error> {
        answer["_seq_no"].as_u64().zip(answer["_primary_term"].as_u64()).ok_or_else(incomplete)
    }
}

impl Store for Api {
    /// A sequence number and a primary term.
    type Revision = (u64, u64);

    async fn load(&self, table: &Table) -> Result<Option<((u64, u64), Lease)>, Error> {
        let Some(answer) = self.get(&format!("{PROGRESS_INDEX}/_doc/{}", self.progress_id(table))).await?
        else {
            return Ok(None);
        };
        let lease = serde_json::from_value(answer["_source"].clone());
        let lease: Lease = lease.map_err(|error| Error::Stopped(format!("{PROGRESS_INDEX}: {error}")))?;
        let other = Progress::decode(&lease.progress)?.table.name;
        if other != table.name {
            return Err(Error::Stopped(format!(
                "index {} is that of table {other}",
                self.progress_id(table)
            )));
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
            self.progress_id(table),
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
        let Some((_, lease)) = self.load(table).await? else { return Ok(None) };
        let progress = Progress::decode(&lease.progress)?;
        let owner = self.owner(&progress.table).await?.unwrap_or_default();
        Ok((owner == progress.id).then_some(progress))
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
        let found = self.documents(table, keys, true).await?;
        Ok(found.iter().map(|document| (key_of(table, document), document["_source"].to_string())).collect())
    }
}
