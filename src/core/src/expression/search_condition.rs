//! The condition of a vector search: a filter with fewer forms, on the attributes of an index's search schema.
//!
//! Faults are found in DynamoDB's order: first the form of the expression, then the rules for the partition key, then the attributes
//! from left to right. Source: Amazon DynamoDB Developer Guide, "Filter expression reference for vector search".

use super::ast::{Comparator, Condition, Operand, Path};
use crate::model::{AttributeName, AttributeValue, KeyAttribute, KeyType, SharedValue, vector::VectorSchema};

/// Why a vector search cannot have a condition. `Display` is the message for the client.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SearchFault {
    /// The expression has a form that only other conditions may have.
    #[error("Invalid SearchConditionExpression: {0}")]
    Form(&'static str),
    /// The index has a partition key, and there is no condition.
    #[error("SearchConditionExpression must be provided when SearchSchema has a HASH key")]
    Missing,
    /// The condition does not name the partition key.
    #[error("SearchConditionExpression must have all HASH attributes in configured SearchSchema")]
    NoPartitionKey,
    /// The condition does not limit the partition key to exactly one value.
    #[error(
        "SearchConditionExpression must use = on the HASH attribute, not inside OR or NOT; HASH attribute: {0}"
    )]
    PartitionKey(AttributeName),
    /// The attribute is not in the search schema.
    #[error(
        "SearchConditionExpression must not contain any attributes that is not in SearchSchema. Invalid attribute: {0}"
    )]
    Unknown(AttributeName),
    /// The operator needs a number. The other members are the attribute and its type.
    #[error(
        "SearchConditionExpression allows this operator only on Number (N) attributes; operator: {0}, attribute: {1}, attribute type: {2}"
    )]
    NotANumber(&'static str, AttributeName, &'static str),
    /// A value for the attribute has the first type, and the search schema has the second.
    #[error(
        "Type of '{0}' attribute in SearchConditionExpression ({1}) does not match type in search schema ({2})"
    )]
    Type(AttributeName, &'static str, &'static str),
}

/// The checked condition of a search.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SearchCondition {
    /// The value of the index's partition key, if the index has one.
    pub partition_key: Option<AttributeValue>,
    /// The whole condition, to be evaluated on the attributes of an entry.
    pub filter: Option<Condition>,
}

/// One comparison or function in a condition.
struct Test<'a> {
    name: &'a AttributeName,
    operator: &'static str,
    values: Vec<&'a SharedValue>,
    /// Whether only `AND` joins it to the whole condition.
    is_required: bool,
}

impl SearchCondition {
    /// Checks a bound condition against an index.
    pub fn of(condition: Option<Condition>, schema: &VectorSchema) -> Result<Self, SearchFault> {
        let mut tests = Vec::new();
        if let Some(condition) = &condition {
            collect_tests(condition, true, &mut tests)?;
        }
        let partition_key = schema.partition.as_ref().map(|key| partition_value(&tests, key)).transpose()?;
        tests.iter().try_for_each(|test| check_attribute(test, schema))?;
        Ok(Self { partition_key, filter: condition })
    }
}

/// Lists the tests of a condition from left to right. The parser bounds the depth of the recursion.
fn collect_tests<'a>(
    condition: &'a Condition,
    is_required: bool,
    tests: &mut Vec<Test<'a>>,
) -> Result<(), SearchFault> {
    let (path, operator, operands) = match condition {
        Condition::And(parts) => {
            return parts.iter().try_for_each(|part| collect_tests(part, is_required, tests));
        }
        Condition::Or(parts) => return parts.iter().try_for_each(|part| collect_tests(part, false, tests)),
        Condition::Not(part) => return collect_tests(part, false, tests),
        Condition::Compare(left, comparator, right) => (path_of(left)?, symbol(*comparator), vec![right]),
        Condition::Between(left, low, high) => (path_of(left)?, "BETWEEN", vec![low, high]),
        Condition::In(left, choices) => (path_of(left)?, "IN", choices.iter().collect()),
        Condition::Exists(path) => (path, "attribute_exists", Vec::new()),
        Condition::NotExists(path) => (path, "attribute_not_exists", Vec::new()),
        Condition::Type(..) | Condition::BeginsWith(..) | Condition::Contains(..) | Condition::Is(_) => {
            return Err(OTHER_FUNCTION);
        }
    };
    if !path.steps.is_empty() {
        return Err(SearchFault::Form("Only top-level attributes are allowed, not nested paths"));
    }
    let values = operands.into_iter().map(value_of).collect::<Result<_, _>>()?;
    tests.push(Test { name: &path.name, operator, values, is_required });
    Ok(())
}

const OTHER_FUNCTION: SearchFault =
    SearchFault::Form("The only functions allowed are attribute_exists and attribute_not_exists");
const WRONG_SIDE: SearchFault =
    SearchFault::Form("A comparison must have an attribute on its left side and values on its right side");

fn path_of(operand: &Operand) -> Result<&Path, SearchFault> {
    match operand {
        Operand::Path(path) => Ok(path),
        Operand::Value(_) => Err(WRONG_SIDE),
        Operand::Size(_) => Err(OTHER_FUNCTION),
    }
}

fn value_of(operand: &Operand) -> Result<&SharedValue, SearchFault> {
    match operand {
        Operand::Value(value) => Ok(value),
        Operand::Path(_) => Err(WRONG_SIDE),
        Operand::Size(_) => Err(OTHER_FUNCTION),
    }
}

fn symbol(comparator: Comparator) -> &'static str {
    match comparator {
        Comparator::Equal => "=",
        Comparator::NotEqual => "<>",
        Comparator::Less => "<",
        Comparator::LessOrEqual => "<=",
        Comparator::Greater => ">",
        Comparator::GreaterOrEqual => ">=",
    }
}

fn partition_value(tests: &[Test<'_>], key: &KeyAttribute) -> Result<AttributeValue, SearchFault> {
    let of_key: Vec<&Test<'_>> = tests.iter().filter(|test| *test.name == key.name).collect();
    match of_key[..] {
        [] if tests.is_empty() => Err(SearchFault::Missing),
        [] => Err(SearchFault::NoPartitionKey),
        [test] if test.operator == "=" && test.is_required => Ok(test.values[0].outline().clone()),
        _ => Err(SearchFault::PartitionKey(key.name.clone())),
    }
}

fn check_attribute(test: &Test<'_>, schema: &VectorSchema) -> Result<(), SearchFault> {
    let name = || test.name.clone();
    let attribute = schema.search_attributes().find(|attribute| attribute.name == *test.name);
    let kind = attribute.ok_or_else(|| SearchFault::Unknown(name()))?.kind;
    let is_range = matches!(test.operator, "<" | "<=" | ">" | ">=" | "BETWEEN");
    if is_range && kind != KeyType::N {
        return Err(SearchFault::NotANumber(test.operator, name(), kind.type_name()));
    }
    match test.values.iter().find(|value| value.type_name() != kind.type_name()) {
        Some(value) => Err(SearchFault::Type(name(), value.type_name(), kind.type_name())),
        None => Ok(()),
    }
}
