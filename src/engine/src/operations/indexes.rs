//! Definitions of secondary indexes: checks them in DynamoDB's order and words, whatever protocol they come in.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use futures::future::join_all;
use tokio::time::timeout;
use watertable_core::{
    catalog::{GLOBAL_INDEXES_MAX, IndexCapacity, NewIndex, Table, Throughput},
    model::{
        AttributeName, IndexSchema, KeyAttribute, KeySchema, KeyType, Projected, TableName, id::GroupId,
    },
    partition::{IndexLocation, IndexSize, LOCAL_INDEXES_MAX, table_and_hash},
};

use super::{
    invalid,
    tables::{check_key_name, index_sizes},
};
use crate::{guard::Guarded, node::Error};

/// Most attributes in a partition key or a sort key of a global index.
const KEY_ATTRIBUTES_MAX: usize = 4;
/// Most names in the projections of all indexes of a table.
const PROJECTED_NAMES_MAX: usize = 100;
/// How long a description waits for the sizes of indexes.
const STATS_TIMEOUT: Duration = Duration::from_secs(1);

/// The types of key attributes, by name.
pub type Definitions = BTreeMap<String, KeyType>;
/// The attributes of a key, each with whether it is part of the partition key (`HASH`).
pub type Elements = Vec<(String, bool)>;

/// An index as requested.
pub struct IndexSpec {
    pub name: String,
    pub keys: Elements,
    pub projection: ProjectionSpec,
    /// Its provisioned throughput and other capacities, or what is wrong with them: reported only if the rest is right.
    pub throughput: Result<(Option<Throughput>, IndexCapacity), Error>,
    pub is_local: bool,
}

/// A projection as requested: `ProjectionType` and `NonKeyAttributes`.
pub struct ProjectionSpec {
    pub kind: Option<String>,
    pub names: Option<Vec<String>>,
}

pub fn invalid_parameter(message: &str) -> Error {
    invalid(format!("One or more parameter values were invalid: {message}"))
}

/// The types of these key attributes. Errors: one has two types.
pub fn defined<'a>(keys: impl IntoIterator<Item = &'a KeyAttribute>) -> Result<Definitions, Error> {
    let mut defined = Definitions::new();
    for KeyAttribute { name, kind } in keys {
        let before = defined.insert(name.to_string(), *kind);
        if let Some(other) = before.filter(|other| other != kind) {
            let (kind, other) = (kind.type_name(), other.type_name());
            return Err(invalid_parameter(&format!(
                "the key attribute {name} has two types: {other} and {kind}"
            )));
        }
    }
    Ok(defined)
}

/// Checks the indexes of a new table, local ones first. All their key attributes are `defined`.
pub fn check_all(
    specs: Vec<IndexSpec>,
    table: &KeySchema,
    defined: &Definitions,
) -> Result<Vec<NewIndex>, Error> {
    let count = |is_local| specs.iter().filter(|index| index.is_local == is_local).count();
    let (locals, globals) = (count(true), count(false));
    let mut indexes = Vec::new();
    for (at, index) in specs.into_iter().enumerate() {
        indexes.push(check_index(index, table, defined)?);
        if at + 1 == locals && locals > usize::from(LOCAL_INDEXES_MAX) {
            return Err(invalid_parameter(&format!(
                "Number of LocalSecondaryIndexes exceeds per-table limit of {LOCAL_INDEXES_MAX}"
            )));
        }
    }
    if globals > GLOBAL_INDEXES_MAX {
        return Err(invalid_parameter(&format!(
            "GlobalSecondaryIndex count exceeds the per-table limit of {GLOBAL_INDEXES_MAX}"
        )));
    }
    let mut names = BTreeSet::new();
    if let Some(duplicate) = indexes.iter().find(|index| !names.insert(index.name.as_str())) {
        return Err(invalid_parameter(&format!("Duplicate index name: {}", duplicate.name)));
    }
    check_projected(indexes.iter().map(|index| &index.schema.projected))?;
    Ok(indexes)
}

/// Checks an index to be added to a table. All its key attributes are `defined`.
pub fn check_added(spec: IndexSpec, table: &Table, mut defined: Definitions) -> Result<NewIndex, Error> {
    // An attribute that is already used keeps its type, whatever the request says.
    defined.extend(table.key_attributes().map(|key| (key.name.to_string(), key.kind)));
    let index = check_index(spec, &table.key_schema, &defined)?;
    let known = table.indexes.values().map(|index| &index.schema.projected);
    check_projected(known.chain([&index.schema.projected]))?;
    Ok(index)
}

fn check_projected<'a>(all: impl Iterator<Item = &'a Projected>) -> Result<(), Error> {
    let count =
        |projected: &Projected| if let Projected::Include(names) = projected { names.len() } else { 0 };
    match all.map(count).sum() {
        0..=PROJECTED_NAMES_MAX => Ok(()),
        count => Err(invalid_parameter(&format!(
            "Number of projected attributes in all indexes exceeds limit of {PROJECTED_NAMES_MAX}, number of projected \
             attributes:{count}"
        ))),
    }
}

pub(super) fn check_index_name(name: &str) -> Result<(), Error> {
    if TableName::parse(name).is_ok() {
        return Ok(());
    }
    Err(invalid_parameter(&format!(
        "the name of an index has 3 to 255 characters of a-z A-Z 0-9 _ . -: {name}"
    )))
}

/// Checks one index of a table.
fn check_index(index: IndexSpec, table: &KeySchema, defined: &Definitions) -> Result<NewIndex, Error> {
    let IndexSpec { name, keys, projection, throughput, is_local } = index;
    check_index_name(&name)?;
    if !keys.first().is_some_and(|(_, is_hash)| *is_hash) {
        return Err(invalid("Invalid KeySchema: The first KeySchemaElement is not a HASH key type"));
    }
    let names: BTreeSet<&str> = keys.iter().map(|(name, _)| name.as_str()).collect();
    if names.len() < keys.len() {
        return Err(invalid(if matches!(keys[..], [_, (_, false)]) {
            "Both the Hash Key and the Range Key element in the KeySchema have the same name"
        } else {
            "The KeySchema contains multiple key attributes with the same name"
        }));
    }
    if is_local {
        check_local(&name, &keys, table)?;
    } else {
        check_global(&keys)?;
    }
    let part = |is_hash: bool| {
        let of_role = keys.iter().filter(|(_, role)| *role == is_hash);
        let key = |(name, _): &(String, bool)| -> Result<KeyAttribute, Error> {
            check_key_name(name)?;
            Ok(KeyAttribute { name: AttributeName::parse(name)?, kind: defined[name.as_str()] })
        };
        of_role.map(key).collect::<Result<Vec<_>, _>>()
    };
    let schema = IndexSchema {
        table: table.clone(),
        partition: part(true)?,
        sort: part(false)?,
        projected: projected(projection)?,
    };
    let (throughput, capacity) = throughput?;
    Ok(NewIndex { name, schema, is_local, throughput, capacity })
}

fn check_local(name: &str, keys: &Elements, table: &KeySchema) -> Result<(), Error> {
    if table.sort.is_none() {
        return Err(invalid_parameter(
            "Table KeySchema does not have a range key, which is required when specifying a LocalSecondaryIndex",
        ));
    }
    match &keys[..] {
        [_, (_, true)] => {
            Err(invalid("Invalid KeySchema: The second KeySchemaElement is not a RANGE key type"))
        }
        [(hash, _), _] if *hash != table.partition.name.as_str() => Err(invalid_parameter(&format!(
            "Index KeySchema does not have the same leading hash key as table KeySchema for index: {name}. index hash key: \
             {hash}, table hash key: {}",
            table.partition.name
        ))),
        [_, _] => Ok(()),
        _ => Err(invalid_parameter(&format!("Index KeySchema does not have a range key for index: {name}"))),
    }
}

fn check_global(keys: &Elements) -> Result<(), Error> {
    if keys.windows(2).any(|pair| matches!(pair, [(_, false), (_, true)])) {
        return Err(invalid_parameter(
            "All HASH key attributes must precede RANGE key attributes in the KeySchema",
        ));
    }
    for (role, is_hash) in [("HASH", true), ("RANGE", false)] {
        if keys.iter().filter(|(_, role)| *role == is_hash).count() > KEY_ATTRIBUTES_MAX {
            return Err(invalid_parameter(&format!(
                "The KeySchema exceeds the maximum allowed number of {role} key attributes"
            )));
        }
    }
    Ok(())
}

pub(super) fn projected(ProjectionSpec { kind, names }: ProjectionSpec) -> Result<Projected, Error> {
    let Some(kind) = kind else { return Err(invalid_parameter("Unknown ProjectionType: null")) };
    match (kind.as_str(), names) {
        ("INCLUDE", None) => {
            Err(invalid_parameter("ProjectionType is INCLUDE, but NonKeyAttributes is not specified"))
        }
        ("INCLUDE", Some(names)) => {
            let mut included = BTreeSet::new();
            for name in names {
                if !included.insert(AttributeName::parse(&name)?) {
                    return Err(invalid_parameter(&format!("Duplicate element in NonKeyAttributes: {name}")));
                }
            }
            Ok(Projected::Include(included))
        }
        (_, Some(_)) => {
            Err(invalid_parameter(&format!("ProjectionType is {kind}, but NonKeyAttributes is specified")))
        }
        ("ALL", None) => Ok(Projected::All),
        (_, None) => Ok(Projected::KeysOnly),
    }
}

/// What is known of an index at the moment.
#[derive(Clone, Copy, Debug, Default)]
pub struct IndexStats {
    /// Its size; `None`: unknown.
    pub size: Option<IndexSize>,
    /// How much of the older items is copied, in percent; `None`: unknown.
    pub copied_percent: Option<u32>,
}

/// Measures the indexes of a table, by name. Values that take too long to get are left out.
pub async fn measure(caller: &Guarded, table: &Table) -> BTreeMap<String, IndexStats> {
    let sizes = timeout(STATS_TIMEOUT, index_sizes(caller, table));
    let copied = table.indexes.iter().map(|(name, index)| async move {
        let IndexLocation::Global(place) = index.location else { return None };
        if index.missing.is_empty() {
            return None;
        }
        let target = *caller.node().catalog().tables.get(&place)?.partitions.first()?;
        let parts = table.partitions.iter().map(|source| async move {
            if index.missing.contains(source) {
                backfill_progress(caller, target, *source).await
            } else {
                Some(1.0)
            }
        });
        let parts = timeout(STATS_TIMEOUT, join_all(parts)).await.ok()?;
        let sum = parts.iter().copied().sum::<Option<f64>>()?;
        Some((name.clone(), (sum / parts.len() as f64 * 100.0) as u32))
    });
    let (sizes, copied) = futures::join!(sizes, join_all(copied));
    let sizes = sizes.ok().and_then(Result::ok).unwrap_or_default();
    let mut copied: BTreeMap<String, u32> = copied.into_iter().flatten().collect();
    for (name, known) in table.vector_indexes.iter().filter(|(_, known)| !known.missing.is_empty()) {
        let finished = table.partitions.len().saturating_sub(known.missing.len());
        copied.insert(name.clone(), (100 * finished / table.partitions.len()) as u32);
    }
    let stats = |name: &String| IndexStats {
        size: sizes.get(name).copied(),
        copied_percent: copied.get(name).copied(),
    };
    let names = table.indexes.keys().chain(table.vector_indexes.keys());
    names.map(|name| (name.clone(), stats(name))).collect()
}

/// Which part of a partition's older items is in an index, as one partition of that knows it: 0 to 1. Items are copied in
/// the order of their hashes, which are spread evenly.
async fn backfill_progress(caller: &Guarded, target: GroupId, source: GroupId) -> Option<f64> {
    let Some(followed) = caller.node().followed(target, source).await.ok()? else { return Some(0.0) };
    if followed.is_backfilled {
        return Some(1.0);
    }
    let Some(last) = followed.copied else { return Some(0.0) };
    let (_, hash) = table_and_hash(&last)?;
    let range = caller.node().catalog().partitions.get(&source)?.range;
    Some(hash.saturating_sub(range.first) as f64 / (range.last - range.first).max(1) as f64)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key(text: &str, kind: KeyType) -> KeyAttribute {
        KeyAttribute { name: AttributeName::parse(text).expect("a name"), kind }
    }

    fn spec(name: &str, keys: &[(&str, bool)], is_local: bool) -> IndexSpec {
        let keys = keys.iter().map(|(name, is_hash)| ((*name).to_owned(), *is_hash)).collect();
        let projection = ProjectionSpec { kind: Some("ALL".to_owned()), names: None };
        IndexSpec { name: name.to_owned(), keys, projection, throughput: Ok(Default::default()), is_local }
    }

    #[test]
    fn definitions_are_refused_with_a_reason() {
        let table = KeySchema { partition: key("id", KeyType::S), sort: Some(key("at", KeyType::N)) };
        let defined = defined([&table.partition, &key("at", KeyType::N), &key("city", KeyType::S)]);
        let defined = defined.expect("each has one type");
        let refusal = |specs: Vec<IndexSpec>| match check_all(specs, &table, &defined) {
            Err(Error::Invalid(message)) => message,
            other => panic!("not refused: {other:?}"),
        };
        let by_city = || spec("by-city", &[("city", true), ("at", false)], false);
        assert_eq!(check_all(vec![by_city()], &table, &defined).expect("a good index").len(), 1);
        for (specs, message) in [
            (vec![by_city(), by_city()], "Duplicate index name: by-city"),
            (vec![spec("a", &[("city", true)], false)], "the name of an index has 3 to 255"),
            (vec![spec("by-city", &[], false)], "The first KeySchemaElement is not a HASH"),
            (vec![spec("by-city", &[("id", true)], true)], "does not have a range key for index"),
            (vec![spec("by-city", &[("city", true), ("at", false)], true)], "the same leading hash key"),
            (vec![spec("by-city", &[("city", true), ("city", false)], false)], "have the same name"),
        ] {
            let found = refusal(specs);
            assert!(found.contains(message), "{found}");
        }
        let duplicate =
            super::defined([&key("id", KeyType::S), &key("id", KeyType::N)]).expect_err("two types");
        assert!(duplicate.to_string().contains("two types: S and N"), "{duplicate}");
    }
}
