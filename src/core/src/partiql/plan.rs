//! Finds the queries that a `SELECT` stands for, and the order of their items.
//!
//! A condition on keys may have alternatives (`IN`, `OR`), each of which is a query. What the key condition of a query
//! cannot say is left to its filter. Without a value for the partition key, the only way is a scan.

use std::cmp::Ordering;

use super::{
    ast::{Condition, Operand, Path, Select, Step},
    keys::{check_key, is_attribute, is_equality, parts},
    span::{Span, compare},
    text::Text,
};
use crate::expression::ast::Comparator;
use crate::model::{AttributeValue, KeyAttribute, SharedValue};

/// Most queries of a statement. Source: Amazon DynamoDB Developer Guide, "PartiQL select statements", of values for `IN`.
const BRANCHES_MAX: usize = 50;
const TOO_MANY: &str = "Too many decomposed read operations for a given query.";
const OVERLAPPING: &str = "Overlapping conditions with range keys are not supported in where clause";
const ORDER_WITHOUT_WHERE: &str = "Must have WHERE clause in the statement when using ORDER BY clause.";
const ORDER_WITHOUT_KEY: &str =
    "Must have at least one non-optional hash key condition in WHERE clause when using ORDER BY clause.";
const ORDER_OF_SEVERAL: &str =
    "Must have hash key in ORDER BY clause when more than one hash key condition specified in WHERE clause.";

/// The partition key and the sort key of what is read.
pub(super) type Keys<'a> = (&'a KeyAttribute, Option<&'a KeyAttribute>);

/// What a `SELECT` reads.
#[derive(Debug)]
pub struct Plan {
    /// The queries in the order of their items, or one scan.
    pub branches: Vec<Branch>,
    /// Whether each gives its items in ascending order.
    pub forward: bool,
    /// Whether the condition names the partition key outside of any `OR`.
    pub is_keyed: bool,
}

/// A query, or a scan.
#[derive(Clone, Debug, PartialEq)]
pub struct Branch {
    /// The condition on the key; absent: it is a scan.
    pub key: Option<String>,
    /// The rest of the condition.
    pub filter: Option<String>,
    /// The placeholders of both.
    pub text: Text,
    partition: Option<SharedValue>,
    /// The sort keys that it reads.
    span: Span,
    /// Whether its key condition says all that the statement says of the sort key.
    is_plain: bool,
}

/// Plans a `SELECT`. Errors: DynamoDB's text.
pub fn plan(select: &Select, keys: Keys<'_>) -> Result<Plan, String> {
    let condition = parts(select.condition.clone());
    let (by_partition, by_sort) = order(select, keys)?;
    refuse_negated(&condition, keys)?;
    let Some(mut branches) = queries(&condition, keys)? else {
        if !select.order.is_empty() {
            return Err(ORDER_WITHOUT_KEY.to_owned());
        }
        return Ok(Plan { branches: vec![Branch::new(&[], &condition)], forward: true, is_keyed: false });
    };
    if !select.order.is_empty() {
        let has_several = branches.iter().any(|branch| branch.partition != branches[0].partition);
        if by_partition.is_none() && has_several {
            return Err(ORDER_OF_SEVERAL.to_owned());
        }
        let turned =
            |order: Ordering, by: Option<bool>| if by == Some(true) { order.reverse() } else { order };
        branches.sort_by(|a, b| {
            let partitions = a.partition.as_ref().zip(b.partition.as_ref());
            let partitions = partitions.map_or(Ordering::Equal, |(a, b)| compare(a, b));
            let lowest = a.span.order(&b.span);
            turned(partitions, by_partition).then(turned(lowest, by_sort))
        });
    }
    let is_keyed = condition.iter().any(|part| {
        matches!(part, Condition::In(left, _) | Condition::Compare(left, ..) if is_attribute(left, keys.0.name.as_str()))
    });
    Ok(Plan { branches, forward: by_sort != Some(true), is_keyed })
}

/// Refuses a negated condition on the sort key beside alternatives of keys, as DynamoDB does.
fn refuse_negated(condition: &[Condition], keys: Keys<'_>) -> Result<(), String> {
    let Some(sort) = keys.1.map(|sort| sort.name.as_str()) else { return Ok(()) };
    let has = |wanted: &dyn Fn(&Condition) -> bool| condition.iter().any(wanted);
    if has(&|part| is_equality(part, keys.0.name.as_str()))
        && has(&|part| matches!(part, Condition::Or(_)) && choices(part, keys).is_some())
        && has(&|part| matches!(part, Condition::Not(inner) if is_sort_condition(inner, sort)))
    {
        return Err(format!(
            "Filter Expression can only contain non-primary key attributes: Primary key attribute: {sort}"
        ));
    }
    Ok(())
}

/// Whether the items are ordered by the partition key and by the sort key, and whether that is descending.
fn order(select: &Select, (partition, sort): Keys<'_>) -> Result<(Option<bool>, Option<bool>), String> {
    if !select.order.is_empty() && select.condition.is_none() {
        return Err(ORDER_WITHOUT_WHERE.to_owned());
    }
    let (mut by_partition, mut by_sort) = (None, None);
    for (Path(steps), is_descending) in &select.order {
        match &steps[..] {
            [Step::Name(name)] if name == partition.name.as_str() => by_partition = Some(*is_descending),
            [Step::Name(name)] if sort.is_some_and(|sort| name == sort.name.as_str()) => {
                by_sort = Some(*is_descending);
            }
            [Step::Name(name), ..] => {
                return Err(format!(
                    "Variable reference {name} in ORDER BY clause must be part of the primary key"
                ));
            }
            _ => return Err("ORDER BY only supports key attributes".to_owned()),
        }
    }
    Ok((by_partition, by_sort))
}

impl Branch {
    fn new(key: &[Condition], filter: &[Condition]) -> Self {
        let mut text = Text::default();
        let mut joined = |parts: &[Condition]| {
            let parts = parts.iter().map(|part| text.condition(part)).collect::<Vec<_>>();
            (!parts.is_empty()).then(|| parts.join(" AND "))
        };
        let (key, filter) = (joined(key), joined(filter));
        Self { key, filter, text, partition: None, span: Span::ALL, is_plain: true }
    }

    /// The query for a condition; `None`: it has no value for the partition key.
    fn query(mut rest: Vec<Condition>, (partition, sort): Keys<'_>) -> Option<Self> {
        let at = rest.iter().position(|part| is_equality(part, partition.name.as_str()))?;
        let Condition::Compare(left, comparison, Operand::Value(value)) = rest.remove(at) else {
            return None;
        };
        let mut key = vec![Condition::Compare(left, comparison, Operand::Value(value.clone()))];
        let sort = sort.map(|sort| sort.name.as_str());
        let on_sort = rest.iter().filter(|part| sort.is_some_and(|sort| mentions(part, sort))).count();
        key.extend(sort.and_then(|sort| take_range(&mut rest, sort)));
        let (span, is_plain) = (key.get(1).map_or(Span::ALL, Span::of), on_sort < key.len());
        Some(Self { partition: Some(value), span, is_plain, ..Self::new(&key, &rest) })
    }

    /// Whether this query of a table finds nothing behind the item with this sort key; `None`: the table has no sort key.
    pub fn ends_at(&self, sort: Option<&AttributeValue>, forward: bool) -> bool {
        self.key.is_some() && sort == self.span.last(forward)
    }

    /// Whether both may find the same item.
    fn meets(&self, other: &Self) -> bool {
        self.partition == other.partition && self.span.meets(&other.span)
    }
}

/// The queries for a condition; `None`: it needs a scan.
fn queries(condition: &[Condition], keys: Keys<'_>) -> Result<Option<Vec<Branch>>, String> {
    if !condition.iter().any(|part| names_partition(part, keys.0.name.as_str())) {
        return Ok(None);
    }
    if condition.iter().map(|part| count(part, keys)).fold(1, usize::saturating_mul) > BRANCHES_MAX {
        return Err(TOO_MANY.to_owned());
    }
    let queries = alternatives(condition.to_vec(), keys).into_iter().map(|each| Branch::query(each, keys));
    let Some(queries) = queries.collect::<Option<Vec<_>>>() else { return Ok(None) };
    let (partition, sort) = keys;
    let mut kept: Vec<Branch> = Vec::with_capacity(queries.len());
    for query in queries {
        query.partition.iter().try_for_each(|value| check_key(partition, value.outline()))?;
        sort.map_or(Ok(()), |sort| query.span.ends().try_for_each(|value| check_key(sort, value.outline())))?;
        if !kept.contains(&query) {
            kept.push(query);
        }
    }
    if !kept.iter().enumerate().any(|(at, query)| kept[..at].iter().any(|other| other.meets(query))) {
        return Ok(Some(kept));
    }
    // DynamoDB compares ranges only if all are plain: otherwise it scans.
    if sort.is_some() && kept.iter().all(|query| query.is_plain) {
        return Err(OVERLAPPING.to_owned());
    }
    Ok(Some(whole_partitions(kept, condition, partition)))
}

/// One query for each partition key of these, with the whole condition as its filter. So each item is found once.
fn whole_partitions(queries: Vec<Branch>, condition: &[Condition], key: &KeyAttribute) -> Vec<Branch> {
    let mut whole: Vec<Branch> = Vec::new();
    for value in queries.into_iter().filter_map(|query| query.partition) {
        if whole.iter().all(|known| known.partition.as_ref() != Some(&value)) {
            let path = Operand::Path(Path(vec![Step::Name(key.name.to_string())]));
            let key = Condition::Compare(path, Comparator::Equal, Operand::Value(value.clone()));
            whole.push(Branch { partition: Some(value), ..Branch::new(&[key], condition) });
        }
    }
    whole
}

/// Whether each alternative of a condition has a value for the partition key.
fn names_partition(condition: &Condition, name: &str) -> bool {
    match condition {
        Condition::And(all) => all.iter().any(|part| names_partition(part, name)),
        Condition::Or(all) => all.iter().all(|part| names_partition(part, name)),
        Condition::In(left, list) => {
            is_attribute(left, name) && list.iter().all(|value| matches!(value, Operand::Value(_)))
        }
        _ => is_equality(condition, name),
    }
}

/// Whether a condition reads an attribute.
fn mentions(condition: &Condition, name: &str) -> bool {
    let mut text = Text::default();
    text.condition(condition);
    text.names.values().any(|known| known == name)
}

/// How many [`alternatives`] a condition has.
fn count(condition: &Condition, keys: Keys<'_>) -> usize {
    match (condition, choices(condition, keys)) {
        (Condition::And(all), _) => all.iter().map(|part| count(part, keys)).fold(1, usize::saturating_mul),
        (Condition::Or(all), Some(_)) => {
            all.iter().map(|part| count(part, keys)).fold(0, usize::saturating_add)
        }
        (_, choices) => choices.unwrap_or(1),
    }
}

/// The alternatives of a condition, as far as they differ in keys.
fn alternatives(condition: Vec<Condition>, keys: Keys<'_>) -> Vec<Vec<Condition>> {
    let find = |keys| condition.iter().position(|part| choices(part, keys).is_some());
    // Those of the partition key first, so that the queries of one partition key follow each other.
    let choice = find((keys.0, None)).or_else(|| find(keys));
    let mut rest = condition;
    let chosen: Vec<Condition> = match choice.map(|at| rest.remove(at)) {
        None => return vec![rest],
        Some(Condition::In(left, list)) => {
            let equals = |value| Condition::Compare(left.clone(), Comparator::Equal, value);
            list.into_iter().map(equals).collect()
        }
        Some(Condition::Or(all)) => all,
        Some(other) => vec![other],
    };
    if let [only] = &chosen[..] {
        rest.insert(0, only.clone());
        return alternatives(rest, keys);
    }
    let each = chosen.into_iter().map(|one| [parts(Some(one)), rest.clone()].concat());
    each.flat_map(|condition| alternatives(condition, keys)).collect()
}

/// How many alternatives a condition has; `None`: they do not differ in keys.
fn choices(condition: &Condition, keys: Keys<'_>) -> Option<usize> {
    let (partition, sort) = (keys.0.name.as_str(), keys.1.map(|sort| sort.name.as_str()));
    let is_about_keys = |part: &Condition| {
        is_equality(part, partition)
            || sort.is_some_and(|sort| is_sort_condition(part, sort))
            || choices(part, keys).is_some()
    };
    let has_keys = |one: &Condition| match one {
        Condition::And(all) => all.iter().any(is_about_keys),
        _ => is_about_keys(one),
    };
    match condition {
        Condition::In(left, list) => {
            let is_key = is_attribute(left, partition) || sort.is_some_and(|sort| is_attribute(left, sort));
            let are_values = list.iter().all(|value| matches!(value, Operand::Value(_)));
            (is_key && are_values).then_some(list.len())
        }
        Condition::Or(all) => all.iter().all(has_keys).then_some(all.len()),
        _ => None,
    }
}

/// Whether a condition can be part of a key condition on the sort key.
fn is_sort_condition(condition: &Condition, name: &str) -> bool {
    let is_value = |operand: &Operand| matches!(operand, Operand::Value(_));
    match condition {
        Condition::Compare(left, comparison, right) => {
            *comparison != Comparator::NotEqual && is_attribute(left, name) && is_value(right)
        }
        Condition::Between(left, low, high) => is_attribute(left, name) && is_value(low) && is_value(high),
        Condition::Call("begins_with", operands) => {
            is_attribute(&operands[0], name) && is_value(&operands[1])
        }
        _ => false,
    }
}

/// Takes the condition on the sort key that leaves out most items.
fn take_range(rest: &mut Vec<Condition>, sort: &str) -> Option<Condition> {
    let find = |wanted: fn(&Condition) -> bool| {
        rest.iter().position(|part| is_sort_condition(part, sort) && wanted(part))
    };
    let exact = find(|part| matches!(part, Condition::Compare(_, Comparator::Equal, _)));
    let closed = find(|part| matches!(part, Condition::Between(..) | Condition::Call(..)));
    let low = find(|part| {
        matches!(part, Condition::Compare(_, Comparator::Greater | Comparator::GreaterOrEqual, _))
    });
    let high =
        find(|part| matches!(part, Condition::Compare(_, Comparator::Less | Comparator::LessOrEqual, _)));
    if let (None, None, Some(low), Some(high)) = (exact, closed, low, high)
        && let Condition::Compare(path, over, Operand::Value(first)) = rest[low].clone()
        && let Condition::Compare(_, under, Operand::Value(last)) = rest[high].clone()
        && first.type_name() == last.type_name()
        && compare(&first, &last).is_le()
    {
        // A query includes both ends. If one is excluded, the filter leaves it out.
        let mut said = Vec::new();
        said.extend((over == Comparator::GreaterOrEqual).then_some(low));
        said.extend((under == Comparator::LessOrEqual).then_some(high));
        let mut at = 0..;
        rest.retain(|_| !at.next().is_some_and(|at| said.contains(&at)));
        return Some(Condition::Between(path, Operand::Value(first), Operand::Value(last)));
    }
    exact.or(closed).or(low).or(high).map(|at| rest.remove(at))
}

#[cfg(test)]
#[path = "plan_test.rs"]
mod tests;
