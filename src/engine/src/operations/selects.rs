//! `SELECT`: each becomes a query, several of them, or a scan. `partiql::plan` says which.

use base64::{Engine, engine::general_purpose::STANDARD as BASE64};
use bytes::Bytes;
use watertable_core::{
    model::{
        Builder, Corrupt, Item, KeyAttribute, codec, format,
        limits::PAGE_BYTES_MAX,
        lookup::{Entries, Stored},
    },
    partiql::{Branch, Path, Plan, Select, Source, Step, Text, plan},
    partition::Place,
};

use super::{
    items::Target,
    parameters::{self, Consumed, Parameters},
    query::{self, PageAsk, Rules},
    statements::{Answer, Ask, invalid, placeholders},
};
use crate::{
    guard::{Guarded, Verb},
    node::Error,
};

/// The partition key and the sort key of a source.
fn keys_of<'a>(
    target: &'a Target,
    source: &Source,
    consistent: bool,
) -> Result<(&'a KeyAttribute, Option<&'a KeyAttribute>), Error> {
    let Some(index) = &source.index else {
        let schema = target.schema();
        return Ok((&schema.partition, schema.sort.as_ref()));
    };
    let index = target.table().indexes.get(index);
    let index = index.ok_or_else(|| invalid("The table does not have the specified index"))?;
    match (&index.schema.partition[..], &index.schema.sort[..]) {
        ([_], [] | [_]) if consistent && matches!(index.place, Place::Global(_)) => {
            Err(invalid("Strongly consistent read is not supported on Global Secondary Indexes"))
        }
        ([partition], []) => Ok((partition, None)),
        ([partition], [sort]) => Ok((partition, Some(sort))),
        _ => Err(invalid(
            "PartiQL statements cannot be executed on tables with multi-attribute HASH keys or multi-attribute RANGE keys.",
        )),
    }
}

/// Executes a `SELECT`; `digest` identifies it in its `NextToken`.
pub(super) async fn read(node: &Guarded, select: Select, ask: &Ask, digest: u64) -> Result<Answer, Error> {
    let target =
        Target::find_for_index(node, Verb::Query, &select.source.table, select.source.index.as_deref())
            .await?;
    let plan = plan(&select, keys_of(&target, &select.source, ask.consistent)?).map_err(Error::Invalid)?;
    refuse_overlaps(node, &select.columns)?;
    let (branches, mut bytes) = (&plan.branches, 0);
    let (mut at, mut start) = match &ask.next {
        Some(token) => position(token, digest)?,
        None => (0, None),
    };
    let mut left = ask.limit.map_or(usize::MAX, |limit| limit as usize);
    let mut answer = Answer::default();
    while at < branches.len() {
        let page = page(node, &select, (&plan, &branches[at]), start.take(), (ask, left)).await?;
        left = left.saturating_sub(page.scanned);
        for item in &page.items {
            answer.items.push(shown(item, &select.columns)?);
        }
        add(&mut answer.consumed, page.consumed);
        bytes += page.bytes;
        // In an index, several items may have the same key.
        let is_end = |key: &Item| {
            let sort = target.schema().sort.as_ref().and_then(|sort| key.get(sort.name.as_str()));
            select.source.index.is_none() && branches[at].ends_at(sort, plan.forward)
        };
        start = page.last_key.clone().filter(|key| !is_end(key));
        at += usize::from(start.is_none());
        if start.is_some() || ((left == 0 || bytes >= PAGE_BYTES_MAX) && at < branches.len()) {
            let start_bytes = start.as_ref().map(codec::encoded);
            let position = format::encode(&(digest, at as u64, start_bytes));
            answer.next = Some(BASE64.encode(position));
            answer.last_key = page.last_key;
            break;
        }
    }
    Ok(answer)
}

/// Refuses columns of which one contains another.
pub(super) fn refuse_overlaps(node: &Guarded, columns: &[Path]) -> Result<(), Error> {
    let mut text = Text::default();
    let paths = columns.iter().map(|column| text.path(column)).collect::<Vec<_>>().join(", ");
    let given = Parameters { projection: (!paths.is_empty()).then_some(paths), ..placeholders(text) };
    parameters::parse(given.given(), node).map(drop)
}

/// Where a token continues: the branch, and the key behind which it goes on.
fn position(token: &str, digest: u64) -> Result<(usize, Option<Item>), Error> {
    let bytes = BASE64.decode(token).map_err(|_| invalid("Invalid NextToken"))?;
    let (of, at, start): (u64, u64, Option<Bytes>) =
        format::decode(&bytes).map_err(|_| invalid("Invalid NextToken"))?;
    if of != digest {
        return Err(invalid("NextToken does not match request"));
    }
    let start = start.map(|start| codec::decode_item(&start)).transpose();
    Ok((usize::try_from(at).unwrap_or(usize::MAX), start.map_err(|_| invalid("Invalid NextToken"))?))
}

async fn page(
    node: &Guarded,
    select: &Select,
    (plan, branch): (&Plan, &Branch),
    start: Option<Item>,
    (ask, left): (&Ask, usize),
) -> Result<query::Answer, Error> {
    let mut names = branch.text.names.clone();
    let mut columns: Vec<&str> = select.columns.iter().filter_map(first_name).collect();
    columns.sort_unstable();
    columns.dedup();
    let projection = columns.iter().enumerate().map(|(at, name)| {
        let key = format!("#c{at}");
        names.insert(key.clone(), (*name).to_owned());
        key
    });
    let projection = projection.collect::<Vec<_>>().join(", ");
    let parameters = Parameters {
        key_condition: branch.key.clone(),
        filter: branch.filter.clone(),
        projection: (!projection.is_empty()).then_some(projection),
        names: (!names.is_empty()).then_some(names),
        values: (!branch.text.values.is_empty()).then(|| branch.text.values.clone()),
        ..Parameters::default()
    };
    let page = PageAsk {
        parameters: parameters.given(),
        index: select.source.index.clone(),
        limit: (left < usize::MAX).then(|| u32::try_from(left).unwrap_or(u32::MAX)),
        start,
        consistent: ask.consistent,
        counting: ask.counting,
        rules: if plan.is_keyed { Rules::Statement } else { Rules::Alternative },
        ..PageAsk::default()
    };
    match branch.key {
        Some(_) => query::query(node, &select.source.table, plan.forward, page).await,
        None => query::scan(node, &select.source.table, (None, None), page).await,
    }
}

fn add(sum: &mut Option<Consumed>, more: Option<Consumed>) {
    match (sum.as_mut(), more) {
        (Some(sum), Some(more)) => sum.add(more),
        (None, more) => *sum = more,
        (Some(_), None) => {}
    }
}

fn first_name(Path(steps): &Path) -> Option<&str> {
    steps.iter().find_map(|step| if let Step::Name(name) = step { Some(name.as_str()) } else { None })
}

/// The selected parts of an encoded item: each under the last part of its path.
pub fn shown(item: &Bytes, columns: &[Path]) -> Result<Bytes, Error> {
    if columns.is_empty() {
        return Ok(item.clone());
    }
    let mut shown = Builder::default();
    for path in columns {
        let value =
            find(item, path).map_err(|error| Error::internal("a stored item does not decode", &error))?;
        if let Some(value) = value {
            shown.entry(&path.last_part(), |shown| shown.encoded(value));
        }
    }
    Ok(shown.into_item()?.bytes().clone())
}

/// The value at a path in an encoded item.
fn find<'a>(item: &'a [u8], Path(steps): &Path) -> Result<Option<&'a [u8]>, Corrupt> {
    let (mut within, mut found) = (Stored::M(Entries::of_item(item)), None);
    for step in steps {
        found = match (step, within) {
            (Step::Name(name), Stored::M(entries)) => entries.find(name)?,
            (Step::Index(index), Stored::L(mut list)) => {
                usize::try_from(*index).ok().and_then(|index| list.nth(index)).transpose()?
            }
            _ => None,
        };
        let Some(value) = found else { break };
        within = Stored::read(value)?;
    }
    Ok(found)
}
