//! The calls that concern one table, of the source or of the destination.

use std::{collections::BTreeMap, time::Duration};

use serde_json::value::RawValue;
use tokio::time::sleep;
use watertable_sdk::{
    Client, Fault,
    table::{Definition, Description, Tag},
};

use super::api;
use crate::{Key, item::Row};

/// The pause between two looks at what waits.
pub(super) const POLL: Duration = Duration::from_millis(250);

#[derive(Clone, Copy)]
pub(super) struct Table<'a> {
    pub client: &'a Client,
    pub name: &'a str,
}

pub(super) fn rows(items: Vec<Box<RawValue>>, key: &[String]) -> Result<Vec<Row>, Fault> {
    let rows: Result<_, _> = items.into_iter().map(|item| Row::new(item, key)).collect();
    rows.map_err(|error| Fault::Refused {
        name: "InvalidResponse".to_owned(),
        message: error.to_string(),
        body: Default::default(),
    })
}

impl Table<'_> {
    /// `None`: there is no such table.
    pub(super) async fn describe(self) -> Result<Option<Description>, Fault> {
        match self.client.call(&api::DescribeTable { table_name: self.name }).await {
            Err(fault) if fault.is_not_found() => Ok(None),
            described => Ok(Some(described?.table)),
        }
    }

    /// Creates it, unless another process or an earlier attempt has, and waits until it is active.
    pub(super) async fn create(self, definition: &Definition) -> Result<Description, Fault> {
        match self.client.call(&api::CreateTable { table_name: self.name, definition }).await {
            Err(fault) if fault.is("ResourceInUseException") => {}
            created => drop(created?),
        }
        loop {
            let table = self.client.call(&api::DescribeTable { table_name: self.name }).await?.table;
            if table.status == "ACTIVE" {
                return Ok(table);
            }
            sleep(POLL / 5).await;
        }
    }

    /// Deletes it, and waits until it is gone.
    pub(super) async fn delete(self) -> Result<(), Fault> {
        match self.client.call(&api::DeleteTable { table_name: self.name }).await {
            Err(fault) if fault.is_not_found() || fault.is("ResourceInUseException") => {}
            deleted => drop(deleted?),
        }
        while self.describe().await?.is_some() {
            sleep(POLL).await;
        }
        Ok(())
    }

    /// The attribute of its time to live, if that is on.
    pub(super) async fn expiry(self) -> Result<Option<String>, Fault> {
        let described = self
            .client
            .call(&api::DescribeTimeToLive { table_name: self.name })
            .await?
            .time_to_live_description;
        Ok(described
            .attribute_name
            .filter(|_| ["ENABLED", "ENABLING"].contains(&&*described.time_to_live_status)))
    }

    pub(super) async fn set_expiry(self, attribute_name: &str, enabled: bool) -> Result<(), Fault> {
        let time_to_live_specification = api::ExpirySpecification { enabled, attribute_name };
        self.client
            .call(&api::UpdateTimeToLive { table_name: self.name, time_to_live_specification })
            .await
            .map(drop)
    }

    pub(super) async fn tags(self, resource_arn: &str) -> Result<BTreeMap<String, String>, Fault> {
        let mut tags = BTreeMap::new();
        let mut request = api::ListTagsOfResource { resource_arn, next_token: None };
        loop {
            let page = self.client.call(&request).await?;
            tags.extend(page.tags.into_iter().map(|tag| (tag.key, tag.value)));
            request.next_token = page.next_token;
            if request.next_token.is_none() {
                return Ok(tags);
            }
        }
    }

    pub(super) async fn tag(self, resource_arn: &str, key: &str, value: &str) -> Result<(), Fault> {
        let tags = &[Tag { key: key.to_owned(), value: value.to_owned() }];
        self.client.call(&api::TagResource { resource_arn, tags }).await.map(drop)
    }

    pub(super) async fn untag(self, resource_arn: &str, tag_keys: &[&str]) -> Result<(), Fault> {
        self.client.call(&api::UntagResource { resource_arn, tag_keys }).await.map(drop)
    }

    /// A page of a consistent scan, and the key to go on after. `key`: the names of the key attributes.
    pub(super) async fn scan(
        self,
        key: &[String],
        segment: u32,
        total_segments: u32,
        exclusive_start_key: Option<&Key>,
        limit: Option<u32>,
    ) -> Result<(Vec<Row>, Option<Key>), Fault> {
        let request = api::Scan {
            table_name: self.name,
            consistent_read: true,
            segment,
            total_segments,
            exclusive_start_key,
            limit,
        };
        let page = self.client.call(&request).await?;
        Ok((rows(page.items, key)?, page.last_evaluated_key))
    }

    pub(super) async fn is_empty(self, key: &[String]) -> Result<bool, Fault> {
        let mut after = None;
        loop {
            match self.scan(key, 0, 1, after.as_ref(), Some(1)).await? {
                (rows, Some(last)) if rows.is_empty() => after = Some(last),
                (rows, _) => return Ok(rows.is_empty()),
            }
        }
    }

    /// The items that exist of these, by a consistent read.
    pub(super) async fn get(self, key: &[String], mut keys: Vec<Key>) -> Result<Vec<Row>, Fault> {
        let mut found = Vec::new();
        loop {
            let request_items = [(self.name, api::Keys { keys, consistent_read: true })].into();
            let mut batch = self.client.call(&api::BatchGetItem { request_items }).await?;
            found.extend(rows(batch.responses.remove(self.name).unwrap_or_default(), key)?);
            match batch.unprocessed_keys.remove(self.name).filter(|rest| !rest.keys.is_empty()) {
                Some(rest) => keys = rest.keys,
                None => return Ok(found),
            }
            sleep(POLL).await;
        }
    }
}
