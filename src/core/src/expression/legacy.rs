//! Translates the legacy parameters, which expressions replaced, into the same `ast` as expressions.
//!
//! Source: Amazon DynamoDB Developer Guide, "Legacy conditional parameters". Attribute names are literal: a dot is part
//! of the name, and members of maps and lists cannot be addressed. The error messages are DynamoDB's. Of several
//! errors, the first in the order of attribute names is returned, because requests may have the attributes in any
//! order.

use std::cmp::Ordering;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use crate::model::{AttributeName, AttributeValue, KeySchema, KeyType, SharedValue};

use super::ast::{
    Comparator, Condition, KeyCondition, Operand, Path, Projection, SetOperand, SetValue, SortCondition,
    Update,
};
use super::comparison::order;

/// The entry of `Expected` for one attribute.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Expected {
    /// `Exists`
    pub exists: Option<bool>,
    /// `Value`
    pub value: Option<SharedValue>,
    /// `ComparisonOperator`
    pub operator: Option<String>,
    /// `AttributeValueList`
    pub list: Option<Vec<SharedValue>>,
}

/// The entry of `QueryFilter`, `ScanFilter` or `KeyConditions` for one attribute.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Filter {
    /// `ComparisonOperator`
    pub operator: Option<String>,
    /// `AttributeValueList`
    pub list: Option<Vec<SharedValue>>,
}

/// The entry of `AttributeUpdates` for one attribute.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AttributeUpdate {
    /// `Action`
    pub action: Option<String>,
    /// `Value`
    pub value: Option<SharedValue>,
}

/// An invalid legacy parameter. Kind: *invalid*. `Display` is DynamoDB's message.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Invalid {
    /// Legacy parameters together with expressions.
    #[error(
        "Can not use both expression and non-expression parameters in the same request: Non-expression parameters: {{{legacy}}} Expression parameters: {{{expressions}}}"
    )]
    Mixed {
        /// The legacy parameters of the request, joined with `, `.
        legacy: String,
        /// The expressions of the request, joined with `, `.
        expressions: String,
    },
    /// An unknown word as an action.
    #[error(
        "1 validation error detected: Value '{word}' at '{at}' failed to satisfy constraint: Member must satisfy enum value set: [{known}]"
    )]
    UnknownWord {
        /// The word as sent.
        word: String,
        /// The parameter, as DynamoDB names it.
        at: String,
        /// The allowed words.
        known: &'static str,
    },
    /// A condition without an operator.
    #[error(
        "1 validation error detected: Value null at '{at}' failed to satisfy constraint: Member must not be null"
    )]
    OperatorMissing {
        /// Where the operator is missing, as DynamoDB names it.
        at: String,
    },
    /// `AttributesToGet` without names.
    #[error(
        "1 validation error detected: Value '[]' at 'attributesToGet' failed to satisfy constraint: Member must have length greater than or equal to 1"
    )]
    NoAttributes,
    /// An invalid parameter value, with the reason.
    #[error("One or more parameter values were invalid: {0}")]
    Value(String),
    /// A range whose lower bound is above its upper bound.
    #[error(
        "The BETWEEN condition was provided a range where the lower bound is greater than the upper bound"
    )]
    RangeReversed,
    /// A `ConditionalOperator` other than `AND` and `OR`.
    #[error(
        "Value '{0}' at 'conditionalOperator' failed to satisfy constraint: Member must satisfy enum value set: [AND, OR]"
    )]
    UnknownCombination(String),
    /// `ConditionalOperator` without conditions.
    #[error("ConditionalOperator cannot be used without Filter or Expected")]
    NothingToCombine,
    /// `ConditionalOperator` with only one condition.
    #[error("ConditionalOperator can only be used when Filter or Expected has two or more elements")]
    OneToCombine,
    /// A `QueryFilter` on a key attribute, which belongs in `KeyConditions`.
    #[error("QueryFilter can only contain non-primary key attributes: Primary key attribute: {name}")]
    KeyFiltered {
        /// The key attribute.
        name: String,
    },
    /// No key condition, or more than two.
    #[error("Conditions can be of length 1 or 2 only")]
    KeyConditionCount,
    /// A condition on an attribute that is not in the key.
    #[error("Query condition missed key schema element: {name}")]
    KeyMissed {
        /// The key attribute without a condition.
        name: String,
    },
    /// An operator that key conditions do not allow.
    #[error("Attempted conditional constraint is not an indexable operation")]
    NotIndexable,
    /// A condition other than equality on the partition key.
    #[error("Query key condition not supported")]
    KeyConditionUnsupported,
}

fn value_error<T>(why: impl fmt::Display) -> Result<T, Invalid> {
    Err(Invalid::Value(why.to_string()))
}

/// Rejects a request that has both legacy parameters and expressions. Takes the names of the parameters present, in
/// DynamoDB's order. `KeyConditions` may be combined with expressions other than `KeyConditionExpression`; the caller
/// then leaves it out. Errors: `Mixed`.
pub fn refuse_mixed(legacy: &[&str], expressions: &[&str]) -> Result<(), Invalid> {
    if legacy.is_empty() || expressions.is_empty() {
        return Ok(());
    }
    Err(Invalid::Mixed { legacy: legacy.join(", "), expressions: expressions.join(", ") })
}

/// The operators of `ComparisonOperator`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Operator {
    Compare(Comparator),
    NotNull,
    Null,
    Contains,
    NotContains,
    BeginsWith,
    In,
    Between,
}

impl Operator {
    fn parse(word: &str) -> Result<Self, Invalid> {
        Ok(match word {
            "EQ" => Self::Compare(Comparator::Equal),
            "NE" => Self::Compare(Comparator::NotEqual),
            "LE" => Self::Compare(Comparator::LessOrEqual),
            "LT" => Self::Compare(Comparator::Less),
            "GE" => Self::Compare(Comparator::GreaterOrEqual),
            "GT" => Self::Compare(Comparator::Greater),
            "NOT_NULL" => Self::NotNull,
            "NULL" => Self::Null,
            "CONTAINS" => Self::Contains,
            "NOT_CONTAINS" => Self::NotContains,
            "BEGINS_WITH" => Self::BeginsWith,
            "IN" => Self::In,
            "BETWEEN" => Self::Between,
            _ => return value_error("Invalid comparison operator"),
        })
    }

    fn takes_count(self, count: usize) -> bool {
        match self {
            Self::NotNull | Self::Null => count == 0,
            Self::Compare(_) | Self::Contains | Self::NotContains | Self::BeginsWith => count == 1,
            Self::In => count >= 1,
            Self::Between => count == 2,
        }
    }

    fn takes_type(self, value: &SharedValue) -> bool {
        use AttributeValue::{B, N, S};
        match self {
            Self::Compare(Comparator::Equal | Comparator::NotEqual) | Self::NotNull | Self::Null => true,
            Self::BeginsWith => matches!(value.outline(), S(_) | B(_)),
            Self::Compare(_) | Self::Contains | Self::NotContains | Self::In | Self::Between => {
                matches!(value.outline(), S(_) | N(_) | B(_))
            }
        }
    }

    /// Checks the arguments in DynamoDB's order: their number, that all have the same type, that the operator allows
    /// this type, and that a range is not reversed.
    fn check(self, word: &str, arguments: &[SharedValue]) -> Result<(), Invalid> {
        if !self.takes_count(arguments.len()) {
            return value_error(format!("Invalid number of argument(s) for the {word} ComparisonOperator"));
        }
        let Some(first) = arguments.first() else { return Ok(()) };
        if arguments.iter().any(|argument| argument.type_name() != first.type_name()) {
            return value_error("AttributeValues inside AttributeValueList must be of same type");
        }
        if !self.takes_type(first) {
            let type_name = first.type_name();
            return value_error(format!(
                "ComparisonOperator {word} is not valid for {type_name} AttributeValue type"
            ));
        }
        match (self, arguments) {
            (Self::Between, [low, high]) if order(low, high).is_some_and(Ordering::is_gt) => {
                Err(Invalid::RangeReversed)
            }
            _ => Ok(()),
        }
    }

    /// The condition on an attribute; the arguments must be checked.
    fn condition(self, name: &AttributeName, arguments: Vec<SharedValue>) -> Condition {
        let path = || attribute(name);
        let operand = Operand::Path(path());
        let mut arguments = arguments.into_iter().map(Operand::Value);
        let mut argument = || arguments.next().expect("the number of arguments was checked");
        match self {
            Self::Compare(comparator) => Condition::Compare(operand, comparator, argument()),
            Self::NotNull => Condition::Exists(path()),
            Self::Null => Condition::NotExists(path()),
            Self::Contains => Condition::Contains(operand, argument()),
            // Unlike a plain negation, this is false if the attribute is missing.
            Self::NotContains => Condition::And(vec![
                Condition::Exists(path()),
                Condition::Not(Box::new(Condition::Contains(operand, argument()))),
            ]),
            Self::BeginsWith => Condition::BeginsWith(operand, argument()),
            Self::In => Condition::In(operand, arguments.collect()),
            Self::Between => Condition::Between(operand, argument(), argument()),
        }
    }
}

fn attribute(name: &AttributeName) -> Path {
    Path { name: name.clone(), steps: Vec::new() }
}

/// Translates `Expected` and `ConditionalOperator`. `None` if there is no condition: `Expected` may be empty or absent.
/// Errors: `Invalid`.
pub fn expected(
    expected: BTreeMap<AttributeName, Expected>,
    conditional_operator: Option<&str>,
) -> Result<Option<Condition>, Invalid> {
    let combine = combination(conditional_operator, expected.len())?;
    let conditions = expected.into_iter().map(|(name, expected)| expected_attribute(&name, expected));
    Ok(combined(combine, conditions.collect::<Result<_, _>>()?))
}

fn expected_attribute(name: &AttributeName, expected: Expected) -> Result<Condition, Invalid> {
    let Expected { exists, value, operator, list } = expected;
    let parsed = match &operator {
        Some(word) => Some((Operator::parse(word)?, word)),
        None => None,
    };
    if value.is_some() && list.is_some() {
        return value_error(format!(
            "Value and AttributeValueList cannot be used together for Attribute: {name}"
        ));
    }
    let Some((operator, word)) = parsed else {
        if list.is_some() {
            return value_error(format!(
                "AttributeValueList can only be used with a ComparisonOperator for Attribute: {name}"
            ));
        }
        return expected_value(name, exists, value);
    };
    if exists.is_some() {
        return value_error(format!(
            "Exists and ComparisonOperator cannot be used together for Attribute: {name}"
        ));
    }
    let nothing = value.is_none() && list.is_none();
    if nothing && !operator.takes_count(0) {
        return value_error(format!(
            "Value or AttributeValueList must be used with ComparisonOperator: {word} for Attribute: {name}"
        ));
    }
    let arguments = list.unwrap_or_else(|| value.into_iter().collect());
    operator.check(word, &arguments)?;
    Ok(operator.condition(name, arguments))
}

fn expected_value(
    name: &AttributeName,
    exists: Option<bool>,
    value: Option<SharedValue>,
) -> Result<Condition, Invalid> {
    match (exists, value) {
        (None | Some(true), Some(value)) => {
            Ok(Operator::Compare(Comparator::Equal).condition(name, vec![value]))
        }
        (Some(false), None) => Ok(Operator::Null.condition(name, Vec::new())),
        (Some(false), Some(_)) => {
            value_error(format!("Value cannot be used when Exists is false for Attribute: {name}"))
        }
        (None | Some(true), None) => {
            let exists = if exists.is_some() { "true" } else { "null" };
            value_error(format!("Value must be provided when Exists is {exists} for Attribute: {name}"))
        }
    }
}

/// Translates `QueryFilter` and `ConditionalOperator`, like `scan_filter`; see also [`check_query_filter`]. Errors:
/// `Invalid`.
pub fn query_filter(
    filter: BTreeMap<AttributeName, Filter>,
    conditional_operator: Option<&str>,
) -> Result<Option<Condition>, Invalid> {
    self::filter("queryFilter", filter, conditional_operator)
}

/// Rejects a `QueryFilter` on the key attributes of the table or index queried. Errors: `KeyFiltered`.
pub fn check_query_filter(filter: &Condition, schema: &KeySchema) -> Result<(), Invalid> {
    let filtered = filter.attributes();
    let named = schema.names().find(|name| filtered.contains(name));
    named.map_or(Ok(()), |name| Err(Invalid::KeyFiltered { name: name.to_string() }))
}

/// Translates `ScanFilter` and `ConditionalOperator`. `None` if there is no condition: the filter may be empty or
/// absent. Errors: `Invalid`.
pub fn scan_filter(
    filter: BTreeMap<AttributeName, Filter>,
    conditional_operator: Option<&str>,
) -> Result<Option<Condition>, Invalid> {
    self::filter("scanFilter", filter, conditional_operator)
}

fn filter(
    parameter: &str,
    filter: BTreeMap<AttributeName, Filter>,
    conditional_operator: Option<&str>,
) -> Result<Option<Condition>, Invalid> {
    let combine = combination(conditional_operator, filter.len())?;
    let conditions = filter.into_iter().map(|(name, filter)| {
        let (operator, arguments) = filter.checked(parameter, &name)?;
        Ok(operator.condition(&name, arguments))
    });
    Ok(combined(combine, conditions.collect::<Result<_, _>>()?))
}

impl Filter {
    fn checked(self, parameter: &str, name: &AttributeName) -> Result<(Operator, Vec<SharedValue>), Invalid> {
        let Some(word) = &self.operator else {
            let at = format!("{parameter}.{name}.member.comparisonOperator");
            return Err(Invalid::OperatorMissing { at });
        };
        let operator = Operator::parse(word)?;
        let arguments = self.list.unwrap_or_default();
        operator.check(word, &arguments)?;
        Ok((operator, arguments))
    }
}

type Combine = fn(Vec<Condition>) -> Condition;

fn combination(conditional_operator: Option<&str>, count: usize) -> Result<Combine, Invalid> {
    match (conditional_operator, count) {
        (None, _) => Ok(Condition::And),
        (Some(_), 0) => Err(Invalid::NothingToCombine),
        (Some(_), 1) => Err(Invalid::OneToCombine),
        (Some("AND"), _) => Ok(Condition::And),
        (Some("OR"), _) => Ok(Condition::Or),
        (Some(word), _) => Err(Invalid::UnknownCombination(word.to_owned())),
    }
}

fn combined(combine: Combine, mut conditions: Vec<Condition>) -> Option<Condition> {
    if conditions.len() > 1 { Some(combine(conditions)) } else { conditions.pop() }
}

/// `KeyConditions` whose table is not known yet.
#[derive(Debug)]
pub struct KeyConditions(BTreeMap<AttributeName, (Operator, Vec<SharedValue>)>);

impl KeyConditions {
    /// Checks the operators and their arguments. Errors: `Invalid`.
    pub fn of(conditions: BTreeMap<AttributeName, Filter>) -> Result<Self, Invalid> {
        let checked = conditions.into_iter().map(|(name, condition)| {
            let checked = condition.checked("keyConditions", &name)?;
            Ok((name, checked))
        });
        checked.collect::<Result<_, Invalid>>().map(Self)
    }

    /// The same as a key condition expression. Errors: `NotIndexable`.
    pub fn condition(self) -> Result<Condition, Invalid> {
        let each = self.0.into_iter().map(|(name, (operator, arguments))| match operator {
            Operator::Compare(Comparator::NotEqual) => Err(Invalid::NotIndexable),
            Operator::Compare(_) | Operator::BeginsWith | Operator::Between => {
                Ok(operator.condition(&name, arguments))
            }
            Operator::NotNull
            | Operator::Null
            | Operator::Contains
            | Operator::NotContains
            | Operator::In => Err(Invalid::NotIndexable),
        });
        each.collect::<Result<_, _>>().map(Condition::And)
    }
}

/// Translates `KeyConditions` for a query on a table or index with this schema. Whether the values are valid keys is
/// checked later. Errors: `Invalid`.
pub fn key_conditions(
    KeyConditions(mut conditions): KeyConditions,
    schema: &KeySchema,
) -> Result<KeyCondition, Invalid> {
    let count = conditions.len();
    if !(1..=2).contains(&count) {
        return Err(Invalid::KeyConditionCount);
    }
    if schema.sort.is_none() && count > 1 {
        return Err(Invalid::KeyConditionUnsupported);
    }
    let missed = |name: &AttributeName| Invalid::KeyMissed { name: name.to_string() };
    let name = &schema.partition.name;
    let (operator, arguments) = conditions.remove(name).ok_or_else(|| missed(name))?;
    let condition = key_condition(operator, arguments, schema.partition.kind)?;
    let SortCondition::Equal(partition) = condition else { return Err(Invalid::KeyConditionUnsupported) };
    let sort = match &schema.sort {
        Some(key) if count > 1 => {
            let (operator, arguments) = conditions.remove(&key.name).ok_or_else(|| missed(&key.name))?;
            Some(key_condition(operator, arguments, key.kind)?)
        }
        _ => None,
    };
    Ok(KeyCondition { partition, sort })
}

fn key_condition(
    operator: Operator,
    arguments: Vec<SharedValue>,
    kind: KeyType,
) -> Result<SortCondition, Invalid> {
    let fits = arguments.iter().all(|argument| argument.type_name() == kind.type_name());
    let mut arguments = arguments.iter().map(|argument| argument.outline().clone());
    let mut argument = || arguments.next().expect("the number of arguments was checked");
    let condition = match operator {
        Operator::Compare(Comparator::Equal) => SortCondition::Equal(argument()),
        Operator::Compare(Comparator::Less) => SortCondition::Less(argument()),
        Operator::Compare(Comparator::LessOrEqual) => SortCondition::LessOrEqual(argument()),
        Operator::Compare(Comparator::Greater) => SortCondition::Greater(argument()),
        Operator::Compare(Comparator::GreaterOrEqual) => SortCondition::GreaterOrEqual(argument()),
        Operator::BeginsWith => SortCondition::BeginsWith(argument()),
        Operator::Between => SortCondition::Between(argument(), argument()),
        Operator::Compare(Comparator::NotEqual)
        | Operator::NotNull
        | Operator::Null
        | Operator::Contains
        | Operator::NotContains
        | Operator::In => return Err(Invalid::NotIndexable),
    };
    if !fits {
        return value_error("Condition parameter type does not match schema type");
    }
    Ok(condition)
}

/// Translates `AttributeUpdates`. If it is empty, the update has no actions, and creates an item with only the key.
/// Errors: `Invalid`.
pub fn attribute_updates(updates: BTreeMap<AttributeName, AttributeUpdate>) -> Result<Update, Invalid> {
    use AttributeValue::{Bs, L, N, Ns, Ss};
    let mut update = Update::default();
    for (name, AttributeUpdate { action, value }) in updates {
        let path = attribute(&name);
        match (action.as_deref().unwrap_or("PUT"), value) {
            ("PUT", Some(value)) => {
                update.set.push((path, SetValue::Operand(SetOperand::Value(value))));
            }
            ("ADD", Some(value)) if matches!(value.outline(), N(_) | Ss(_) | Ns(_) | Bs(_) | L(_)) => {
                update.add.push((path, value));
            }
            ("DELETE", Some(value)) if matches!(value.outline(), Ss(_) | Ns(_) | Bs(_)) => {
                update.delete.push((path, value));
            }
            ("DELETE", None) => update.remove.push(path),
            ("PUT" | "ADD", None) => {
                return value_error("Only DELETE action is allowed when no attribute value is specified");
            }
            ("ADD", Some(value)) => {
                let type_name = value.type_name();
                return value_error(format!("ADD action is not supported for the type {type_name}"));
            }
            ("DELETE", Some(value)) => {
                let type_name = value.type_name();
                return value_error(format!(
                    "DELETE action with value is not supported for the type {type_name}"
                ));
            }
            (word, _) => {
                let at = format!("attributeUpdates.{name}.member.action");
                return Err(Invalid::UnknownWord { word: word.to_owned(), at, known: "ADD, PUT, DELETE" });
            }
        }
    }
    Ok(update)
}

/// Translates `AttributesToGet`. Errors: `NoAttributes`, and `Value` for a duplicate name.
pub fn attributes_to_get(names: &[AttributeName]) -> Result<Projection, Invalid> {
    if names.is_empty() {
        return Err(Invalid::NoAttributes);
    }
    let mut seen = BTreeSet::new();
    if let Some(name) = names.iter().find(|name| !seen.insert(*name)) {
        return value_error(format!("Duplicate value in attribute name: {name}"));
    }
    Ok(Projection { paths: seen.into_iter().map(attribute).collect() })
}
