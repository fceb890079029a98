//! OpenSearch: an index for each table, written by the bulk API with external versions.
//!
//! | bits of a version | |
//! |---|---|
//! | 10 | the number of the copy, so that its end can delete what only earlier ones had |
//! | 42 | the index in the partition's log, which a split continues |
//! | 11 | the place in that entry; the largest for a copied item |

mod api;

use std::{
    cell::{Cell, RefCell},
    fmt::Write,
    pin::pin,
};

use async_trait::async_trait;
use futures::TryStreamExt;
use http::Method;
use serde_json::{Value, json};
use watertable_core::{
    model::limits::{ENTRY_CHANGES_MAX, TRANSACTION_ITEMS_MAX},
    stream::Cursor,
};

pub(super) use self::api::Api;
use self::api::{cause, failure, incomplete};
use super::{Context, Destination, Refusal, Written};
use crate::{
    Error,
    change::{Change, Key},
    definition::Table,
    lease::Leases,
    progress::Progress,
    sentinels::SENTINELS_MAX,
};

const PROGRESS_INDEX: &str = "watertable-sinks";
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

pub(super) struct OpenSearch<'a> {
    tables: &'a [Table],
    leases: Leases<'a, Api>,
    witnesses: RefCell<Vec<u64>>,
    /// The most bytes in a bulk request. It falls when one is refused as too large.
    bulk_bytes_max: Cell<usize>,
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
        Ok(Self {
            tables: context.tables,
            leases: Leases::new(api, context),
            witnesses: RefCell::default(),
            bulk_bytes_max: Cell::new(usize::MAX),
        })
    }

    /// Writes changes, each with a version of this type.
    async fn bulk<'c>(
        &self,
        progress: &Progress,
        changes: Vec<(&'c Change, u64)>,
        version_type: &str,
    ) -> Result<Bulk<'c>, Error> {
        // One such id would fail the whole request.
        let (sent, too_long): (Vec<_>, Vec<_>) =
            changes.into_iter().partition(|(change, _)| id_of(&change.key).len() <= ID_BYTES_MAX);
        let mut bulk = Bulk::default();
        for (change, _) in too_long.into_iter().filter(|(change, _)| change.body.is_some()) {
            bulk.refusals.push(Refusal {
                change,
                cause: format!("the id of a document has at most {ID_BYTES_MAX} bytes"),
            });
        }
        let lines: Vec<String> =
            sent.iter().map(|(change, version)| bulk_lines(change, *version, version_type)).collect();
        let api = &self.leases.store;
        let alias = alias(&api.index(&progress.table));
        let path = format!("{alias}/_bulk?require_alias=true&filter_path=items.*.status,items.*.error");
        let mut next = 0;
        while next < sent.len() {
            let part = next..next + count_fitting(&lines[next..], self.bulk_bytes_max.get());
            let body = lines[part.clone()].concat();
            let bytes = body.len();
            self.leases.ensure_held().await?;
            match api.post_unless_too_large(&path, body).await? {
                Some(answer) => bulk.add(&sent[part.clone()], &answer)?,
                None if part.len() > 1 => {
                    self.bulk_bytes_max.set(bytes / 2);
                    continue;
                }
                None => {
                    let cause =
                        format!("OpenSearch, or a proxy before it, takes no request of {bytes} bytes");
                    match sent[next] {
                        (change, _) if change.body.is_some() => bulk.refusals.push(Refusal { change, cause }),
                        _ => return Err(Error::Unavailable(cause)),
                    }
                }
            }
            next = part.end;
        }
        Ok(bulk)
    }
}

fn action(change: &Change) -> &'static str {
    if change.body.is_some() { "index" } else { "delete" }
}

fn bulk_lines(change: &Change, version: u64, version_type: &str) -> String {
    let target = json!({ "_id": id_of(&change.key), "version": version, "version_type": version_type });
    let mut lines = format!("{}\n", json!({ action(change): target }));
    change.body.iter().for_each(|item| _ = writeln!(lines, "{item}"));
    lines
}

/// How many of the first texts fit into so many bytes, but at least one.
fn count_fitting(texts: &[String], bytes_max: usize) -> usize {
    let mut bytes = 0;
    let fitting = texts.iter().take_while(|text| {
        bytes += text.len();
        bytes <= bytes_max
    });
    fitting.count().max(1)
}

impl<'a> Bulk<'a> {
    /// Adds what the answer to one request says.
    fn add(&mut self, sent: &[(&'a Change, u64)], answer: &Value) -> Result<(), Error> {
        let results =
            answer["items"].as_array().filter(|all| all.len() == sent.len()).ok_or_else(incomplete)?;
        for (&(change, _), result) in sent.iter().zip(results) {
            let result = &result[action(change)];
            let status = result["status"].as_u64().ok_or_else(incomplete)?;
            let Some(error) = result.get("error") else { continue };
            let refusal = Refusal { change, cause: cause(error) };
            match failure(status, error) {
                _ if error["type"] == "version_conflict_engine_exception" => self.conflicts.push(refusal),
                Error::Stopped(_) if status == 400 && change.body.is_some() => self.refusals.push(refusal),
                error => return Err(error),
            }
        }
        Ok(())
    }
}

/// The changes of a bulk request that were not written.
#[derive(Default)]
struct Bulk<'a> {
    refusals: Vec<Refusal<'a>>,
    /// Those whose version is too low.
    conflicts: Vec<Refusal<'a>>,
}

/// The version that the error of a conflict names. No API shows the version of a deleted document.
fn current_version(conflict: &str) -> Option<u64> {
    let (_, rest) = conflict.rsplit_once("current version [")?;
    rest.split_once(']')?.0.parse().ok()
}

/// Writes go through it, so that they cannot make the index again after somebody has deleted it.
fn alias(index: &str) -> String {
    format!("{index}-watertable-sink")
}

#[async_trait(?Send)]
impl Destination for OpenSearch<'_> {
    async fn load(&self, table: usize) -> Result<Option<Progress>, Error> {
        let Some(progress) = self.leases.load(table).await? else { return Ok(None) };
        let is_dropped = self.leases.store.owner(&progress.table).await?.is_none();
        Ok(Some(if is_dropped { progress.reset(&progress.table) } else { progress }))
    }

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
                Some(owner) if owner.is_string() && !all[at].is_begun() => {
                    return Err(Error::Stopped(format!(
                        "a sink has made the index {name} for another table, or {PROGRESS_INDEX} has lost its progress. In the second case, \
                         restore the progress, or delete \
                         the index for a new copy"
                    )));
                }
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

    fn check_copy(&self, _: usize, before: &Progress) -> Result<(), Error> {
        let why = || format!("table {} was copied {COPIES_MAX} times: delete its index", before.table.name);
        if before.copy < COPIES_MAX { Ok(()) } else { Err(Error::Stopped(why())) }
    }

    async fn begin_copy(&self, table: usize, before: &Progress) -> Result<bool, Error> {
        if !before.is_begun() {
            self.leases.store.set_default_mappings(&self.tables[table]).await?;
        }
        Ok(false)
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
    ) -> Result<Written<'a>, Error> {
        let versioned =
            changes.iter().map(|change| (change, version(progress.copy, change.version))).collect();
        // After a conflict, the index has this version or a newer one.
        let Bulk { refusals, .. } = self.bulk(progress, versioned, "external").await?;
        Ok(refusals.into())
    }

    /// A document must get the version that the index has for it: a higher one could keep the item's next change out.
    async fn rewrite<'a>(
        &self,
        _: usize,
        progress: &Progress,
        changes: &'a [Change],
    ) -> Result<Written<'a>, Error> {
        let lowest =
            changes.iter().map(|change| (change, version(progress.copy, Cursor::default()))).collect();
        let Bulk { mut refusals, conflicts } = self.bulk(progress, lowest, "external_gte").await?;
        let mut versioned = Vec::new();
        for conflict in conflicts {
            match current_version(&conflict.cause) {
                Some(version) => versioned.push((conflict.change, version)),
                None => refusals.push(conflict),
            }
        }
        let second = self.bulk(progress, versioned, "external_gte").await?;
        refusals.extend(second.refusals.into_iter().chain(second.conflicts));
        Ok(refusals.into())
    }

    async fn existing(&self, table: usize, keys: &[Key]) -> Result<Vec<Key>, Error> {
        let found = self.leases.store.documents(&self.tables[table], keys, false).await?;
        Ok(found.iter().map(|document| key_of(&self.tables[table], document)).collect())
    }

    async fn some_keys(&self, table: usize) -> Result<Vec<Key>, Error> {
        let api = &self.leases.store;
        let table = &self.tables[table];
        api.refresh(table).await?;
        let first =
            json!({ "size": SENTINELS_MAX, "_source": false, "sort": ["_doc"], "track_total_hits": false });
        let answer = api.call(Method::POST, &format!("{}/_search", api.index(table)), first).await?;
        Ok(answer["hits"]["hits"]
            .as_array()
            .ok_or_else(incomplete)?
            .iter()
            .map(|hit| key_of(table, hit))
            .collect())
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
