//! The first copy: a consistent scan in segments.

use std::{collections::BTreeMap, time::Duration};

use futures::future::try_join_all;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json, value::RawValue};
use tokio::time::{Instant, sleep_until};

use super::{Follower, Stop, ledger::Batch};
use crate::sdk::parse;

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
struct Progress {
    /// The key of the last item.
    after: Option<Value>,
    items: u64,
    is_done: bool,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct Page<'a> {
    #[serde(borrow)]
    pub items: Vec<&'a RawValue>,
    pub last_evaluated_key: Option<Value>,
}

/// The key of an item.
pub(super) fn key_of(item: &RawValue, names: &[String]) -> Result<Value, Stop> {
    let attributes: BTreeMap<String, &RawValue> = parse(item.get().as_bytes())?;
    let value = |name| attributes.get(name).map_or(Ok(Value::Null), |value| parse(value.get().as_bytes()));
    names.iter().map(|name| Ok((name.clone(), value(name)?))).collect()
}

/// The request for a page of a segment.
pub(super) fn request(table: &str, (segment, segments): (u32, u32), after: Option<&Value>) -> Value {
    let mut request =
        json!({ "TableName": table, "ConsistentRead": true, "Segment": segment, "TotalSegments": segments });
    after.inspect(|key| request["ExclusiveStartKey"] = (*key).clone());
    request
}

impl Follower<'_> {
    pub(super) async fn copy(&self) -> Result<(), Stop> {
        let segment = async |number| {
            self.insist(&format!("segment {number}"), async || self.copy_segment(number).await).await
        };
        try_join_all((0..self.state.segments).map(segment)).await?;
        self.copied_ms.set(self.copied_ms.get().or(Some(self.source.streams.now_ms())));
        Ok(())
    }

    async fn copy_segment(&self, number: u32) -> Result<(), Stop> {
        let mut stored = self.ledger.get::<Progress>("segment", &number.to_string()).await?;
        self.items.borrow_mut().insert(number, stored.value.items);
        while !stored.value.is_done {
            let mut request =
                request(&self.state.table, (number, self.state.segments), stored.value.after.as_ref());
            if let Some(rate) = self.rate {
                let (limit, at) =
                    (rate.get().div_ceil(self.state.segments), self.scan_at.get().max(Instant::now()));
                self.scan_at.set(at + Duration::from_secs(limit.into()) / rate.get());
                request["Limit"] = limit.into();
                sleep_until(at).await;
            }
            let _permit = self.pages.acquire().await;
            let answer = self.source.tables.call_raw("Scan", request.to_string()).await?;
            let (Page { items, last_evaluated_key }, mut batch) = (parse(&answer)?, Batch::default());
            for (count, item) in (1..).zip(&items) {
                batch.push(&self.ledger.copy, true, item.get());
                if batch.is_full() && count < items.len() {
                    let (after, items) = (
                        Some(key_of(item, &self.state.key)?),
                        stored.value.items + batch.actions.len() as u64,
                    );
                    self.ledger
                        .commit(
                            &mut stored,
                            Progress { after, items, is_done: false },
                            &std::mem::take(&mut batch).actions,
                        )
                        .await?;
                }
            }
            let (is_done, items) =
                (last_evaluated_key.is_none(), stored.value.items + batch.actions.len() as u64);
            self.ledger
                .commit(&mut stored, Progress { after: last_evaluated_key, items, is_done }, &batch.actions)
                .await?;
            self.items.borrow_mut().insert(number, items);
            self.succeed(&format!("segment {number}"));
        }
        Ok(())
    }
}
