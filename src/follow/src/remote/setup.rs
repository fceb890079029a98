//! Begins and ends a copy. Both can be interrupted, and run again.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use tokio::time::{Instant, sleep, timeout};
use watertable_core::catalog::FOLLOWER_TAG;
use watertable_sdk::{
    Fault,
    table::{Definition, Description, Tag},
};

use super::{
    Destination, Source, api, definitions,
    source::OwnTable,
    table::{POLL, Table},
};
use crate::{Error, Origin, RELEASE_TIMEOUT, machine::ListedShard};

/// On a copy: the attribute of the time to live that it gets when it is promoted, instead of the source's. Empty: none.
pub const EXPIRY_TAG: &str = "watertable:expiry";
/// On a table that was promoted: the name of its source's table, and as many of the source's addresses as fit.
pub const SOURCE_TAG: &str = "watertable:source";
const TAG_CHARACTERS_MAX: usize = 256;
/// How often the shards are listed at the beginning, while a closed one has no child.
const LISTINGS_MAX: u32 = 60;
/// How long a promotion is given to end once it has deleted the progress.
const PROMOTION_TIMEOUT: Duration = Duration::from_secs(10);

/// A copy that can be followed.
pub struct Begun {
    /// What it follows.
    pub origin: Origin,
    /// If this process has begun it: an iterator for each shard, from before the scan.
    pub iterators: BTreeMap<String, String>,
    /// Whether an empty table was taken for it just now.
    pub is_adopted: bool,
}

/// Whether a tag can have this text. Source: Amazon DynamoDB Developer Guide, "Tagging restrictions".
fn fits_tag(text: &str) -> bool {
    text.chars().count() <= TAG_CHARACTERS_MAX
        && text.chars().all(|it| it.is_alphanumeric() || " +-=._:/@".contains(it))
}

impl Origin {
    /// One of a copy that is yet to begin. `segments`: how many parts of the table are scanned at once.
    pub fn wanted(
        endpoints: Vec<String>,
        streams_endpoint: Option<String>,
        table: String,
        segments: u32,
    ) -> Self {
        Self { endpoints, streams_endpoint, table, segments, ..Self::default() }
    }
}

impl Destination {
    fn refusal(&self, why: &str) -> Error {
        Error::Refused(format!("table {} {why}", self.name))
    }

    async fn described_copy(&self) -> Result<Option<(Description, BTreeMap<String, String>)>, Error> {
        let Some(table) = self.copy().describe().await? else { return Ok(None) };
        let tags = self.copy().tags(&table.arn).await?;
        Ok(Some((table, tags)))
    }

    /// Finds the copy, or begins one.
    pub async fn open(&self, source: &Source, wanted: Origin) -> Result<Begun, Error> {
        let name = &wanted.table;
        let table = source
            .describe(name)
            .await?
            .ok_or_else(|| Error::Refused(format!("the source has no table {name}")))?;
        let (found, origin) = (self.described_copy().await?, self.origin().await?);
        let is_adopted = found.as_ref().is_some_and(|(_, tags)| !tags.contains_key(FOLLOWER_TAG));
        match (&found, origin) {
            (Some((copy, tags)), origin) if is_adopted => {
                self.check_adoption(copy, tags, &table).await?;
                if origin.is_some() {
                    self.progress_table().delete().await?;
                }
            }
            (Some(_), Some(origin)) if origin.table != *name => {
                return Err(self.refusal(&format!("is a copy of {}", origin.table)));
            }
            (Some(_), Some(origin)) => return Ok(Begun { origin, iterators: BTreeMap::new(), is_adopted }),
            (Some(_), None) if self.progress_table().describe().await?.is_none() => {
                return Err(self.refusal(&format!(
                    "has lost its progress. If its promotion was interrupted, run `watertable follow promote {}`; for a new copy, delete it",
                    self.name
                )));
            }
            (None, Some(_)) => self.progress_table().delete().await?, // it is that of a copy which was deleted
            (Some(_) | None, None) => {}
        }
        let view = table.definition.view_type();
        let Some(stream_arn) = table
            .latest_stream_arn
            .clone()
            .filter(|_| matches!(view, Some("NEW_IMAGE" | "NEW_AND_OLD_IMAGES")))
        else {
            return Err(Error::Refused(format!(
                "table {name} needs a stream with NEW_IMAGE or NEW_AND_OLD_IMAGES: turn one on"
            )));
        };
        self.create_tables(&table).await?;
        let (origin, iterators) = begin(source, &table, Origin { stream_arn, ..wanted }).await?;
        if self.store_origin(&origin).await? {
            return Ok(Begun { origin, iterators, is_adopted });
        }
        let origin = self.origin().await?.ok_or(Error::ProgressDeleted)?;
        Ok(Begun { origin, iterators: BTreeMap::new(), is_adopted })
    }

    async fn check_adoption(
        &self,
        copy: &Description,
        tags: &BTreeMap<String, String>,
        source: &Description,
    ) -> Result<(), Error> {
        let why = if copy.id.is_some() && copy.id == source.id {
            "it is the source itself"
        } else if tags.contains_key(SOURCE_TAG) {
            "it has been promoted"
        } else if !copy.definition.has_key_of(&source.definition) {
            "it has another key"
        } else if !self.copy().is_empty(&copy.definition.key_names()).await? {
            "it has items"
        } else {
            return Ok(());
        };
        Err(self.refusal(&format!(
            "exists, and is no copy, nor can it become one: {why}. Delete it, or give --as NAME"
        )))
    }

    /// Makes the table of progress and a copy that is empty, read-only, and without a time to live.
    async fn create_tables(&self, source: &Description) -> Result<(), Error> {
        let progress = self.progress_table();
        progress.create(&definitions::of_progress()).await?;
        let tag = Tag { key: FOLLOWER_TAG.to_owned(), value: progress.name.to_owned() };
        let definition = Definition { tags: vec![tag], ..definitions::of_copy(&source.definition) };
        let copy = self.copy();
        let arn = match copy.create(&definition).await {
            Ok(created) => created.arn,
            Err(fault) if fault.is("ValidationException") => {
                let advice =
                    "Create it empty, with the source's key and the indexes that you need, and follow again";
                return Err(self.refusal(&format!("cannot be made like its source: {fault}. {advice}")));
            }
            Err(fault) => return Err(fault.into()),
        };
        copy.tag(&arn, FOLLOWER_TAG, progress.name).await?;
        // Somebody may have written to it until now. So may a follower that has begun meanwhile.
        if !copy.is_empty(&source.definition.key_names()).await? && self.origin().await?.is_none() {
            copy.untag(&arn, &[FOLLOWER_TAG]).await?;
            progress.delete().await?;
            return Err(self.refusal("exists, and is no copy: it has items. Delete it, or give --as NAME"));
        }
        if let Some(attribute) = copy.expiry().await? {
            copy.tag(&arn, EXPIRY_TAG, &attribute).await?;
            copy.set_expiry(&attribute, false).await?;
        }
        Ok(())
    }

    /// Whether it is a read-only copy. Errors: there is no such table.
    pub async fn is_copy(&self) -> Result<bool, Error> {
        let (_, tags) = self
            .described_copy()
            .await?
            .ok_or_else(|| Error::Refused(format!("there is no table {}", self.name)))?;
        Ok(tags.contains_key(FOLLOWER_TAG))
    }

    /// Whether it has a table of progress that is not being deleted.
    pub async fn has_progress_table(&self) -> Result<bool, Error> {
        Ok(self.progress_table().describe().await?.is_some_and(|table| table.status != "DELETING"))
    }

    /// What it follows; `None`: there is no such copy, whatever progress an earlier one has left.
    pub async fn followed_origin(&self) -> Result<Option<Origin>, Error> {
        let is_copy = self.described_copy().await?.is_some_and(|(_, tags)| tags.contains_key(FOLLOWER_TAG));
        if is_copy { self.origin().await } else { Ok(None) }
    }

    /// What a table that is no copy is compared with: the source that it was promoted from, or else a table of its name. The
    /// addresses are absent if they are not known.
    pub async fn former_origin(&self) -> Result<Origin, Error> {
        let (table, tags) = self
            .described_copy()
            .await?
            .ok_or_else(|| Error::Refused(format!("there is no table {}", self.name)))?;
        let mut words =
            tags.get(SOURCE_TAG).into_iter().flat_map(|tag| tag.split_whitespace()).map(str::to_owned);
        let name = words.next().unwrap_or_else(|| self.name.clone());
        Ok(Origin {
            table: name,
            endpoints: words.collect(),
            key: table.definition.key_names(),
            items: table.item_count,
            ..Origin::default()
        })
    }

    /// Waits a while until a copy whose progress is deleted takes writes. Returns whether it does.
    pub async fn becomes_promoted(&self) -> Result<bool, Error> {
        let deadline = Instant::now() + PROMOTION_TIMEOUT;
        while self.is_copy().await? {
            if Instant::now() > deadline {
                return Ok(false);
            }
            sleep(POLL).await;
        }
        self.check_copy().await.map(|()| true)
    }

    /// Makes a copy an ordinary table. `origin`: absent if its progress is deleted. `of_source`: the attribute of the source's
    /// time to live. Returns that of the table.
    pub async fn release(
        &self,
        origin: Option<&Origin>,
        of_source: Option<String>,
    ) -> Result<Option<String>, Error> {
        let late =
            || Error::Unavailable(format!("table {} may not be promoted yet: run this again", self.name));
        let ended = timeout(RELEASE_TIMEOUT, self.end_following(origin, of_source)).await;
        let (arn, expiry) = ended.map_err(|_| late())??;
        let copy = self.copy();
        let present = copy.expiry().await?;
        if let Some(attribute) = expiry.as_ref().filter(|_| present.is_none()) {
            copy.set_expiry(attribute, true).await?;
        }
        copy.untag(&arn, &[FOLLOWER_TAG, EXPIRY_TAG]).await?;
        Ok(present.or(expiry))
    }

    /// Deletes the progress, without which no follower can write. Returns the copy's ARN, and the time to live that it is to get.
    async fn end_following(
        &self,
        origin: Option<&Origin>,
        of_source: Option<String>,
    ) -> Result<(String, Option<String>), Error> {
        let (table, mut tags) = self.described_copy().await?.ok_or_else(|| self.refusal("is deleted"))?;
        let expiry = tags.remove(EXPIRY_TAG).or(of_source).filter(|attribute| !attribute.is_empty());
        let with_address = |text: String, address: &String| {
            Some(format!("{text} {address}")).filter(|it| fits_tag(it)).unwrap_or(text)
        };
        let source = origin.map(|origin| origin.endpoints.iter().fold(origin.table.clone(), with_address));
        // These tags keep what a promotion that is interrupted needs to know when it is run again.
        for (key, value) in [(SOURCE_TAG, &source), (EXPIRY_TAG, &expiry)] {
            let Some(value) = value else { continue };
            match self.copy().tag(&table.arn, key, value).await {
                Ok(()) | Err(Fault::Refused { .. }) => {}
                Err(fault) => return Err(fault.into()),
            }
        }
        self.progress_table().delete().await?;
        Ok((table.arn, expiry))
    }
}

/// Notes where the stream is, before anything is scanned. Also returns an iterator for each shard.
async fn begin(
    source: &Source,
    table: &Description,
    mut origin: Origin,
) -> Result<(Origin, BTreeMap<String, String>), Error> {
    origin.expiry = Table { client: &source.tables, name: &origin.table }.expiry().await?;
    let own = source.own_table(&origin.table, &table.arn).await?.unwrap_or(OwnTable::OF_DYNAMODB);
    origin.retention_ms = own.retention_ms;
    origin.timeline = own.timeline;
    origin.key = table.definition.key_names();
    origin.items = table.item_count;
    let leaves = find_leaves(source, &origin.stream_arn).await?;
    origin.began_ms = source.streams.now_ms();
    let mut iterators = BTreeMap::new();
    for ListedShard { id, .. } in leaves {
        let request = api::GetShardIterator {
            stream_arn: &origin.stream_arn,
            shard_id: &id,
            shard_iterator_type: "LATEST",
            sequence_number: None,
        };
        let iterator = source.streams.call(&request).await?.shard_iterator;
        let start = source.position(&origin, &iterator).await?;
        origin.starts.extend(start.map(|start| (id.clone(), start)));
        iterators.insert(id.clone(), iterator);
        origin.leaves.push(id);
    }
    if origin.starts.len() < origin.leaves.len() {
        origin.starts.clear();
    }
    Ok((origin, iterators))
}

/// The shards without children. While one of them is closed, a child is missing from the list, and might be taken for a
/// descendant of nothing.
async fn find_leaves(source: &Source, stream_arn: &str) -> Result<Vec<ListedShard>, Error> {
    let mut listings = 0;
    loop {
        let mut shards = Vec::new();
        let mut after = None;
        let status = loop {
            let request = api::DescribeStream { stream_arn, exclusive_start_shard_id: after.as_deref() };
            let page = source.streams.call(&request).await?.stream_description;
            shards.extend(page.shards.into_iter().map(api::Shard::listed));
            after = page.last_evaluated_shard_id;
            if after.is_none() {
                break page.stream_status;
            }
            sleep(POLL).await;
        };
        let parents: BTreeSet<String> = shards.iter().filter_map(|shard| shard.parent.clone()).collect();
        shards.retain(|shard| !parents.contains(&shard.id));
        listings += 1;
        if status != "ENABLING" && (listings >= LISTINGS_MAX || shards.iter().all(|shard| !shard.is_closed)) {
            return Ok(shards);
        }
        sleep(POLL).await;
    }
}
