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
    partition::IndexLocation,
};

use super::{
    capacity::ConsumedCapacity,
    invalid,
    parameters::{self, Parameters},
    query::{self, PageOptions, Rules},
    statements::{StatementOutput, StatementRequest, placeholders},
    target::Target,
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
    super::source::refuse_vector_index(target, index, "Scan")?;
    let index = target.table().indexes.get(index);
    let index = index.ok_or_else(|| invalid("The table does not have the specified index"))?;
    match (&index.schema.partition[..], &index.schema.sort[..]) {
        ([_], [] | [_]) if consistent && matches!(index.location, IndexLocation::Global(_)) => {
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
pub(super) async fn read(
    caller: &Guarded,
    select: Select,
    request: &StatementRequest,
    digest: u64,
) -> Result<StatementOutput, Error> {
    let target =
        Target::find_for_index(caller, Verb::Query, &select.source.table, select.source.index.as_deref())
            .await?;
    let plan =
        plan(&select, keys_of(&target, &select.source, request.consistent)?).map_err(Error::Invalid)?;
    check_overlaps(caller, &select.columns)?;
    let (branches, mut bytes) = (&plan.branches, 0);
    let (mut at, mut start) = match &request.next {
        Some(token) => position(token, digest)?,
        None => (0, None),
    };
    let mut remaining = request.limit.map_or(usize::MAX, |limit| limit as usize);
    let mut output = StatementOutput::default();
    while at < branches.len() {
        let page = read_page(caller, &select, &plan, &branches[at], start.take(), request, remaining).await?;
        remaining = remaining.saturating_sub(page.scanned);
        for item in &page.items {
            output.items.push(project(item, &select.columns)?);
        }
        add(&mut output.consumed, page.consumed);
        bytes += page.bytes;
        // In an index, several items may have the same key.
        let is_end = |key: &Item| {
            let sort = target.schema().sort.as_ref().and_then(|sort| key.get(sort.name.as_str()));
            select.source.index.is_none() && branches[at].ends_at(sort, plan.forward)
        };
        start = page.last_key.clone().filter(|key| !is_end(key));
        at += usize::from(start.is_none());
        if start.is_some() || ((remaining == 0 || bytes >= PAGE_BYTES_MAX) && at < branches.len()) {
            let start_bytes = start.as_ref().map(codec::encoded);
            let position = format::encode(&(digest, at as u64, start_bytes));
            output.next = Some(BASE64.encode(position));
            output.last_key = page.last_key;
            break;
        }
    }
    Ok(output)
}

/// Refuses columns of which one contains another.
pub(super) fn check_overlaps(caller: &Guarded, columns: &[Path]) -> Result<(), Error> {
    let mut text = Text::default();
    let paths = columns.iter().map(|column| text.path(column)).collect::<Vec<_>>().join(", ");
    let given = Parameters { projection: (!paths.is_empty()).then_some(paths), ..placeholders(text) };
    parameters::parse(given.given(), caller).map(drop)
}

/// Where a token continues: the branch, and the key after which it resumes.
fn position(token: &str, digest: u64) -> Result<(usize, Option<Item>), Error> {
    let bytes = BASE64.decode(token).map_err(|_| invalid("Invalid NextToken"))?;
    let (token_digest, at, start): (u64, u64, Option<Bytes>) =
        format::decode(&bytes).map_err(|_| invalid("Invalid NextToken"))?;
    if token_digest != digest {
        return Err(invalid("NextToken does not match request"));
    }
    let start = start.map(|start| codec::decode_item(&start)).transpose();
    Ok((usize::try_from(at).unwrap_or(usize::MAX), start.map_err(|_| invalid("Invalid NextToken"))?))
}

async fn read_page(
    caller: &Guarded,
    select: &Select,
    plan: &Plan,
    branch: &Branch,
    start: Option<Item>,
    request: &StatementRequest,
    remaining: usize,
) -> Result<query::PageOutput, Error> {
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
    let page = PageOptions {
        parameters: parameters.given(),
        index: select.source.index.clone(),
        limit: (remaining < usize::MAX).then(|| u32::try_from(remaining).unwrap_or(u32::MAX)),
        start,
        consistent: request.consistent,
        return_capacity: request.return_capacity,
        rules: if plan.is_keyed { Rules::Statement } else { Rules::Alternative },
        ..PageOptions::default()
    };
    match branch.key {
        Some(_) => query::query(caller, &select.source.table, plan.forward, page).await,
        None => query::scan(caller, &select.source.table, None, None, page).await,
    }
}

fn add(sum: &mut Option<ConsumedCapacity>, more: Option<ConsumedCapacity>) {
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
pub(crate) fn project(item: &Bytes, columns: &[Path]) -> Result<Bytes, Error> {
    if columns.is_empty() {
        return Ok(item.clone());
    }
    let mut builder = Builder::default();
    for path in columns {
        let value =
            find(item, path).map_err(|error| Error::internal("a stored item does not decode", &error))?;
        if let Some(value) = value {
            builder.entry(&path.last_part(), |builder| builder.encoded(value));
        }
    }
    Ok(builder.into_item()?.bytes().clone())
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
