//! Compares a copy with its source, in bounded memory, while both may change.

use std::{cell::RefCell, collections::BTreeMap, time::Duration};

use futures::future::try_join_all;
use serde_json::{Value, json, value::RawValue};
use tokio::time::{Instant, sleep};
use watertable_core::model::Item;
use watertable_terminal::json::Form;

use super::{
    POLL, State, Stop,
    scan::{self, Page, key_of},
};
use crate::sdk::{Sdk, list, parse};

const KEYS_PER_CALL: usize = 100;
/// The comparison ends early once this many items differ.
const DIFFERENCES_MAX: usize = 10_000;
/// How long the copy may take to catch up with an item.
const SETTLING: Duration = Duration::from_secs(5);

/// A client, and the name of its table.
type Side<'a> = (&'a Sdk, &'a str);

/// The result of a comparison.
#[derive(Default)]
pub(crate) struct Comparison {
    /// The items of the source, and of the copy.
    pub items: [u64; 2],
    /// By their keys: `missing`, `extra` or `different`.
    pub differences: BTreeMap<String, &'static str>,
    pub is_cut_short: bool,
}

/// An item in which the order of sets and the form of numbers do not matter.
fn normal(json: &str) -> Result<Item, Stop> {
    Form::of(true).parse(json).map_err(|error| Stop::Fatal(error.to_string()))
}

fn name_of(key: &Value) -> Result<String, Stop> {
    Ok(Form::of(true).write(&normal(&key.to_string())?).to_string())
}

/// The items with these keys, by their keys.
async fn get(
    (sdk, table): Side<'_>,
    keys: Vec<Value>,
    names: &[String],
) -> Result<BTreeMap<String, Item>, Stop> {
    let (mut request, mut items) =
        (json!({ table: { "Keys": keys, "ConsistentRead": true } }), BTreeMap::new());
    loop {
        let mut answer = sdk.call("BatchGetItem", json!({ "RequestItems": request })).await?;
        for item in list(&answer["Responses"][table]) {
            items.insert(
                name_of(&names.iter().map(|name| (name, item[name].clone())).collect())?,
                normal(&item.to_string())?,
            );
        }
        request = answer["UnprocessedKeys"].take();
        if request.get(table).is_none() {
            return Ok(items);
        }
        sleep(POLL).await;
    }
}

/// `tell` hears how many items have been read.
pub(crate) async fn compare(
    sides: [Side<'_>; 2],
    state: &State,
    tell: impl Fn(u64),
) -> Result<Comparison, Stop> {
    let result = RefCell::new(Comparison::default());
    let check = async |side: usize, items: &[&RawValue]| {
        let keys = items.iter().map(|item| key_of(item, &state.key)).collect::<Result<Vec<_>, _>>()?;
        let others = get(sides[1 - side], keys.clone(), &state.key).await?;
        let mut result = result.borrow_mut();
        for (key, item) in keys.iter().zip(items) {
            let name = name_of(key)?;
            if others.get(&name) != Some(&normal(item.get())?) {
                result.differences.insert(name, "different");
            }
        }
        result.items[side] += items.len() as u64;
        result.is_cut_short = result.differences.len() >= DIFFERENCES_MAX;
        tell(result.items.iter().sum());
        Ok::<_, Stop>(())
    };
    let segment = async |side: usize, number| {
        let ((sdk, table), mut after) = (sides[side], None);
        while !result.borrow().is_cut_short {
            let answer = sdk
                .call_raw("Scan", scan::request(table, (number, state.segments), after.as_ref()).to_string())
                .await?;
            let Page { items, last_evaluated_key } = parse(&answer)?;
            for items in items.chunks(KEYS_PER_CALL) {
                check(side, items).await?;
            }
            let Some(last) = last_evaluated_key else { break };
            after = Some(last);
        }
        Ok::<_, Stop>(())
    };
    for side in 0..2 {
        try_join_all((0..state.segments).map(|number| segment(side, number))).await?;
    }
    let mut result = result.take();
    let deadline = Instant::now() + SETTLING;
    while !result.differences.is_empty() && Instant::now() < deadline {
        result.differences = recheck(sides, &state.key, result.differences.into_keys().collect()).await?;
    }
    Ok(result)
}

/// Those of the items that still differ, after a moment for the copy to follow.
async fn recheck(
    sides: [Side<'_>; 2],
    key: &[String],
    names: Vec<String>,
) -> Result<BTreeMap<String, &'static str>, Stop> {
    let mut differences = BTreeMap::new();
    sleep(POLL).await;
    for names in names.chunks(KEYS_PER_CALL) {
        let keys = names.iter().map(|name| parse(name.as_bytes())).collect::<Result<Vec<Value>, _>>()?;
        let (source, copy) = tokio::try_join!(get(sides[0], keys.clone(), key), get(sides[1], keys, key))?;
        for name in names {
            let how = match (source.get(name), copy.get(name)) {
                (one, other) if one == other => continue,
                (_, None) => "missing",
                (None, _) => "extra",
                (Some(_), Some(_)) => "different",
            };
            differences.insert(name.clone(), how);
        }
    }
    Ok(differences)
}
