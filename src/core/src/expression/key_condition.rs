//! Key conditions of queries, and the checks that filters and updates leave key attributes alone.
//!
//! A key condition is parsed and bound like any other condition; here it is reduced to what a query can look up by key.
//! Source: Amazon DynamoDB Developer Guide, "Key condition expressions for the Query operation"; the order of the
//! checks is observed.

use std::collections::BTreeSet;

use crate::model::{AttributeName, AttributeValue, IndexSchema, KeyAttribute, KeySchema, SharedValue};

use super::ast::{
    Comparator, Condition, IndexCondition, KeyCondition, Operand, Path, SetOperand, SortCondition, Update,
};
use super::error::{Error, KeyConditionFault};
use super::syntax::Function;

impl KeyCondition {
    /// Checks a bound condition as far as that is possible without the schema. Errors: an operator, function, path or
    /// pair of operands that key conditions do not allow, or a second condition on an attribute, in the order of the
    /// text.
    pub fn check(condition: &Condition) -> Result<(), KeyConditionFault> {
        take_terms(condition.clone(), &mut Vec::new())
    }

    /// Converts a bound condition to a condition on the keys of a table or an index. Errors, first that applies: those
    /// of `check`; more conditions than key attributes; a key attribute without a condition; a condition that its key
    /// attribute does not allow; a value whose type is not the schema's.
    ///
    /// `KeySchema` checks later whether the values are valid keys (not empty, not too long).
    pub fn of(condition: Condition, schema: &KeySchema) -> Result<Self, KeyConditionFault> {
        let mut terms = Vec::new();
        take_terms(condition, &mut terms)?;
        let (conditions, keys) = (terms.len(), schema.names().count());
        if conditions > keys {
            return Err(KeyConditionFault::Count { conditions, keys });
        }
        let partition = take_term(&mut terms, &schema.partition)?;
        let sort = match &schema.sort {
            Some(sort) if !terms.is_empty() => Some((take_term(&mut terms, sort)?, sort)),
            Some(_) | None => None,
        };
        let SortCondition::Equal(partition) = partition else { return Err(KeyConditionFault::Unsupported) };
        check_type(&schema.partition, &partition)?;
        let Some((sort, attribute)) = sort else { return Ok(Self { partition, sort: None }) };
        values(&sort).into_iter().flatten().try_for_each(|value| check_type(attribute, value))?;
        Ok(Self { partition, sort: Some(sort) })
    }
}

impl IndexCondition {
    /// Converts a bound condition to a condition on the keys of an index that has several attributes in its partition key or
    /// its sort key. Errors: as [`KeyCondition::of`]; an attribute of the partition key without `=`; a condition on an
    /// attribute of the sort key, although one before it has no `=`.
    ///
    /// Source: Amazon DynamoDB Developer Guide, "Multi-attribute keys pattern".
    pub fn of(condition: Condition, schema: &IndexSchema) -> Result<Self, KeyConditionFault> {
        let mut terms = Vec::new();
        take_terms(condition, &mut terms)?;
        let keys = schema.partition.len() + schema.sort.len();
        if terms.len() > keys {
            return Err(KeyConditionFault::Count { conditions: terms.len(), keys });
        }
        let mut found = Self { equal: Vec::new(), last: None };
        for attribute in &schema.partition {
            match take_term(&mut terms, attribute) {
                Ok(SortCondition::Equal(value)) => found.equal.push(value),
                Ok(_) | Err(_) => {
                    return Err(KeyConditionFault::PartitionWithoutEqual {
                        name: attribute.name.to_string(),
                    });
                }
            }
        }
        let mut without_equal = Vec::new();
        for attribute in &schema.sort {
            let Ok(condition) = take_term(&mut terms, attribute) else {
                without_equal.push(attribute.name.as_str());
                continue;
            };
            if !without_equal.is_empty() {
                return Err(KeyConditionFault::SortWithoutEqual {
                    names: without_equal.join(", "),
                    because_of: attribute.name.to_string(),
                });
            }
            if let SortCondition::Equal(value) = condition {
                found.equal.push(value);
            } else {
                found.last = Some(condition);
                without_equal.push(attribute.name.as_str());
            }
        }
        if let Some(term) = terms.first() {
            return Err(KeyConditionFault::Missing { name: term.name.to_string() });
        }
        let mut keys = schema.partition.iter().chain(&schema.sort);
        found.equal.iter().zip(&mut keys).try_for_each(|(value, attribute)| check_type(attribute, value))?;
        if let (Some(last), Some(attribute)) = (&found.last, keys.next()) {
            values(last).into_iter().flatten().try_for_each(|value| check_type(attribute, value))?;
        }
        Ok(found)
    }
}

impl From<KeyCondition> for IndexCondition {
    /// A condition on one partition key attribute, and at most one sort key attribute.
    fn from(KeyCondition { partition, sort }: KeyCondition) -> Self {
        match sort {
            Some(SortCondition::Equal(value)) => Self { equal: vec![partition, value], last: None },
            last => Self { equal: vec![partition], last },
        }
    }
}

/// One attribute and its condition.
struct Term {
    name: AttributeName,
    condition: SortCondition<SharedValue>,
}

/// Collects the conditions joined by `AND`. Recursion is as deep as the condition, which the parser bounds.
fn take_terms(condition: Condition, terms: &mut Vec<Term>) -> Result<(), KeyConditionFault> {
    let operator = |operator| Err(KeyConditionFault::Operator { operator });
    let term = match condition {
        Condition::And(parts) => return parts.into_iter().try_for_each(|part| take_terms(part, terms)),
        Condition::Or(_) => return operator("OR"),
        Condition::Not(_) => return operator("NOT"),
        Condition::Is(_) => return operator("IS"),
        Condition::In(..) => return operator("IN"),
        Condition::Compare(_, Comparator::NotEqual, _) => return operator("<>"),
        Condition::Exists(_) => return operator(Function::AttributeExists.name()),
        Condition::NotExists(_) => return operator(Function::AttributeNotExists.name()),
        Condition::Type(..) => return operator(Function::AttributeType.name()),
        Condition::Contains(..) => return operator(Function::Contains.name()),
        Condition::Compare(left, comparator, right) => comparison(left, comparator, right)?,
        Condition::Between(operand, low, high) => {
            let operands = Operands::with_attribute_first("BETWEEN", [operand, low, high])?;
            let (name, [low, high]) = operands.split()?;
            Term { name, condition: SortCondition::Between(low, high) }
        }
        Condition::BeginsWith(operand, prefix) => {
            let operands = Operands::with_attribute_first(Function::BeginsWith.name(), [operand, prefix])?;
            let (name, [prefix]) = operands.split()?;
            Term { name, condition: SortCondition::BeginsWith(prefix) }
        }
    };
    if terms.iter().any(|known| known.name == term.name) {
        return Err(KeyConditionFault::Repeated);
    }
    terms.push(term);
    Ok(())
}

fn comparison(left: Operand, comparator: Comparator, right: Operand) -> Result<Term, KeyConditionFault> {
    let comparator = if matches!(left, Operand::Path(_)) { comparator } else { comparator.exchanged() };
    let (name, [value]) = Operands::of([left, right])?.split()?;
    let condition = match comparator {
        Comparator::Less => SortCondition::Less(value),
        Comparator::LessOrEqual => SortCondition::LessOrEqual(value),
        Comparator::Greater => SortCondition::Greater(value),
        Comparator::GreaterOrEqual => SortCondition::GreaterOrEqual(value),
        // `<>` was rejected before.
        Comparator::Equal | Comparator::NotEqual => SortCondition::Equal(value),
    };
    Ok(Term { name, condition })
}

/// The operands of a condition: at most one attribute, and the values.
struct Operands {
    name: Option<AttributeName>,
    values: Vec<SharedValue>,
}

impl Operands {
    fn with_attribute_first<const N: usize>(
        operator: &'static str,
        operands: [Operand; N],
    ) -> Result<Self, KeyConditionFault> {
        match operands.first() {
            Some(Operand::Path(_)) => Self::of(operands),
            Some(Operand::Value(_) | Operand::Size(_)) | None => {
                Err(KeyConditionFault::FirstOperand { operator })
            }
        }
    }

    fn of<const N: usize>(operands: [Operand; N]) -> Result<Self, KeyConditionFault> {
        let mut taken = Self { name: None, values: Vec::with_capacity(N) };
        for operand in operands {
            match operand {
                Operand::Value(value) => taken.values.push(value),
                Operand::Size(_) => return Err(KeyConditionFault::NestedOperation),
                Operand::Path(_) if taken.name.is_some() => return Err(KeyConditionFault::SeveralAttributes),
                Operand::Path(path) if !path.steps.is_empty() => {
                    return Err(KeyConditionFault::NestedAttribute);
                }
                Operand::Path(path) => taken.name = Some(path.name),
            }
        }
        Ok(taken)
    }

    /// The attribute, and the values in the order of the text.
    fn split<const N: usize>(self) -> Result<(AttributeName, [SharedValue; N]), KeyConditionFault> {
        let name = self.name.ok_or(KeyConditionFault::NoAttribute)?;
        let values = self.values.try_into();
        Ok((name, values.unwrap_or_else(|_| unreachable!("what is not the attribute is a value"))))
    }
}

fn take_term(terms: &mut Vec<Term>, attribute: &KeyAttribute) -> Result<SortCondition, KeyConditionFault> {
    let index = terms.iter().position(|term| term.name == attribute.name);
    let index = index.ok_or_else(|| KeyConditionFault::Missing { name: attribute.name.to_string() })?;
    let key = |value: SharedValue| value.outline().clone();
    Ok(match terms.remove(index).condition {
        SortCondition::Equal(value) => SortCondition::Equal(key(value)),
        SortCondition::Less(value) => SortCondition::Less(key(value)),
        SortCondition::LessOrEqual(value) => SortCondition::LessOrEqual(key(value)),
        SortCondition::Greater(value) => SortCondition::Greater(key(value)),
        SortCondition::GreaterOrEqual(value) => SortCondition::GreaterOrEqual(key(value)),
        SortCondition::Between(low, high) => SortCondition::Between(key(low), key(high)),
        SortCondition::BeginsWith(value) => SortCondition::BeginsWith(key(value)),
    })
}

fn values(condition: &SortCondition) -> [Option<&AttributeValue>; 2] {
    match condition {
        SortCondition::Equal(value) | SortCondition::BeginsWith(value) => [Some(value), None],
        SortCondition::Less(value) | SortCondition::LessOrEqual(value) => [Some(value), None],
        SortCondition::Greater(value) | SortCondition::GreaterOrEqual(value) => [Some(value), None],
        SortCondition::Between(low, high) => [Some(low), Some(high)],
    }
}

fn check_type(attribute: &KeyAttribute, value: &AttributeValue) -> Result<(), KeyConditionFault> {
    if value.type_name() == attribute.kind.type_name() { Ok(()) } else { Err(KeyConditionFault::Type) }
}

impl Condition {
    /// The top-level attributes that the condition reads.
    pub(crate) fn attributes(&self) -> BTreeSet<&AttributeName> {
        self.paths().into_iter().map(|path| &path.name).collect()
    }

    /// The paths that the condition reads, in the order of the text.
    pub fn paths(&self) -> Vec<&Path> {
        let mut paths = Vec::new();
        self.collect_paths(&mut paths);
        paths
    }

    /// Checks that the condition may filter a query: it must not read the key attributes of the table or index, which
    /// belong in the key condition. The filter of a scan may read them. Errors: `FilterOnKey`.
    pub fn check_filter(&self, schema: &KeySchema) -> Result<(), Error> {
        let looked_at = self.attributes();
        match schema.names().find(|name| looked_at.contains(name)) {
            Some(name) => Err(Error::FilterOnKey { name: name.to_string() }),
            None => Ok(()),
        }
    }

    fn collect_paths<'a>(&'a self, paths: &mut Vec<&'a Path>) {
        match self {
            Self::And(parts) | Self::Or(parts) => parts.iter().for_each(|part| part.collect_paths(paths)),
            Self::Not(part) => part.collect_paths(paths),
            Self::Is(_) => {}
            Self::Compare(left, _, right) | Self::BeginsWith(left, right) | Self::Contains(left, right) => {
                paths.extend([left, right].into_iter().filter_map(path));
            }
            Self::Between(operand, low, high) => {
                paths.extend([operand, low, high].into_iter().filter_map(path));
            }
            Self::In(operand, candidates) => {
                paths.extend(std::iter::once(operand).chain(candidates).filter_map(path));
            }
            Self::Exists(path) | Self::NotExists(path) => paths.push(path),
            Self::Type(operand, _) => paths.extend(path(operand)),
        }
    }
}

fn path(operand: &Operand) -> Option<&Path> {
    match operand {
        Operand::Path(path) => Some(path),
        Operand::Value(_) => None,
        Operand::Size(operand) => path(operand),
    }
}

/// Checks that no path leads into a key attribute, whose values have no parts. Errors: `PathIntoKey`.
pub fn check_key_paths<'a>(paths: impl Iterator<Item = &'a Path>, schema: &KeySchema) -> Result<(), Error> {
    let into = paths.filter(|path| !path.steps.is_empty()).find(|path| schema.is_key(path.name.as_str()));
    into.map_or(Ok(()), |path| Err(Error::PathIntoKey { name: path.name.to_string() }))
}

impl Update {
    /// The paths that the update writes to or removes.
    pub(crate) fn targets(&self) -> impl Iterator<Item = &Path> {
        let set = self.set.iter().map(|(path, _)| path);
        let sets_and_numbers = self.add.iter().chain(&self.delete).map(|(path, _)| path);
        set.chain(&self.remove).chain(sets_and_numbers)
    }

    /// The paths that the update reads or writes.
    pub fn paths(&self) -> impl Iterator<Item = &Path> {
        let operands = self.set.iter().flat_map(|(_, value)| value.operands());
        self.targets().chain(operands.flat_map(SetOperand::paths))
    }

    /// Checks that the update does not change a key attribute. Errors: `UpdateOfKey`.
    pub fn check_targets(&self, schema: &KeySchema) -> Result<(), Error> {
        match schema.names().find(|name| self.targets().any(|path| path.name == **name)) {
            Some(name) => Err(Error::UpdateOfKey { name: name.to_string() }),
            None => Ok(()),
        }
    }
}
