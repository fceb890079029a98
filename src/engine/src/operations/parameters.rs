//! Turns the expressions of a request, or the legacy parameters that preceded them, into what partitions evaluate.
//!
//! One place for all operations, because the rules are about parameters together: which exclude each other, and that
//! every placeholder is used by one of them. The order of the checks is DynamoDB's: mixing first, then each expression,
//! then unused placeholders.

use std::collections::BTreeMap;

use watertable_core::{
    expression::{
        self, Kind, MapFault, Placeholders,
        ast::{Condition, IndexCondition, KeyCondition, Projection, Update},
        check_key_paths,
        legacy::{self, AttributeUpdate, Expected, Filter, KeyConditions},
        sharing::{Leaf, Leaves},
    },
    model::{self, AttributeName, IndexSchema, KeySchema, SharedValue, limits::NESTING_MAX},
};

use super::invalid;
use crate::{guard::Guarded, node::Error};

/// The parameters of a request. Those that its operation does not have are absent.
#[derive(Debug, Default, PartialEq)]
pub struct Parameters {
    pub names: Option<BTreeMap<String, String>>,
    pub values: Option<BTreeMap<String, SharedValue>>,
    pub condition: Option<String>,
    pub update: Option<String>,
    pub key_condition: Option<String>,
    pub filter: Option<String>,
    pub projection: Option<String>,
    pub search_condition: Option<String>,
    pub expected: Option<BTreeMap<AttributeName, Expected>>,
    pub attribute_updates: Option<BTreeMap<AttributeName, AttributeUpdate>>,
    pub key_conditions: Option<BTreeMap<AttributeName, Filter>>,
    pub query_filter: Option<BTreeMap<AttributeName, Filter>>,
    pub scan_filter: Option<BTreeMap<AttributeName, Filter>>,
    pub attributes_to_get: Option<Vec<String>>,
    pub conditional_operator: Option<String>,
}

/// The expressions of a request, checked against its table.
#[derive(Debug, Default)]
pub(super) struct Expressions {
    pub condition: Option<Condition>,
    pub update: Option<Update>,
    /// Whether the update came from `AttributeUpdates`.
    pub is_legacy_update: bool,
    pub key_condition: Option<KeyCondition>,
    pub filter: Option<Condition>,
    pub projection: Option<Projection>,
    /// The parameter the projection came from.
    pub projected_by: &'static str,
}

impl Leaves for Expressions {
    fn visit(&mut self, visit: &mut dyn FnMut(Leaf<'_>)) {
        self.condition.visit(visit);
        self.update.iter_mut().for_each(|update| update.visit(visit));
        self.filter.visit(visit);
        self.projection.visit(visit);
    }
}

/// The parameters, parsed without the table: an invalid request is rejected as such even if its table does not exist.
#[derive(Debug, Default)]
pub struct ParsedParameters {
    expressions: Expressions,
    key_condition: Option<Condition>,
    key_conditions: Option<KeyConditions>,
    /// Whether the filter came from `QueryFilter`.
    has_query_filter: bool,
    /// The size of the values for placeholders.
    pub value_bytes: usize,
}

/// Parses parameters and fills in their placeholders. Errors: `Invalid`.
pub fn parse(given: Option<Box<Parameters>>, caller: &Guarded) -> Result<ParsedParameters, Error> {
    given.map_or_else(|| Ok(ParsedParameters::default()), |given| given.parse(caller))
}

/// Parses the parameters that one request has for several tables: either all have expressions, or none has. Errors:
/// `Invalid`.
pub(super) fn parse_all(
    given: impl Iterator<Item = Option<Box<Parameters>>>,
    caller: &Guarded,
) -> Result<Vec<ParsedParameters>, Error> {
    let given: Vec<_> = given.collect();
    let any = |has: fn(&Parameters) -> bool| given.iter().flatten().any(|given| has(given));
    if any(|given| given.attributes_to_get.is_some()) && any(|given| given.projection.is_some()) {
        legacy::refuse_mixed(&["AttributesToGet"], &["ProjectionExpression"])?;
    }
    given.into_iter().map(|given| parse(given, caller)).collect()
}

impl ParsedParameters {
    /// Whether there is a key condition, as an expression or in legacy parameters.
    pub(crate) fn has_key_condition(&self) -> bool {
        self.key_condition.is_some() || self.key_conditions.is_some()
    }

    /// The key condition as a condition like any other.
    pub(super) fn key_filter(&self) -> Option<Condition> {
        self.key_condition.clone()
    }

    /// The parameter that the projection came from, if there is one.
    pub(crate) fn projected_by(&self) -> Option<&'static str> {
        self.expressions.projection.as_ref().map(|_| self.expressions.projected_by)
    }

    /// The projection, if there is one.
    pub fn projection(self) -> Option<Projection> {
        self.expressions.projection
    }

    /// The condition and the projection of a vector search.
    pub(super) fn of_search(self) -> (Option<Condition>, Option<Projection>) {
        (self.expressions.filter, self.expressions.projection)
    }

    /// Applies the parameters to an index. Errors: `Invalid`.
    pub(super) fn bind_to_index(
        self,
        schema: &IndexSchema,
    ) -> Result<(Expressions, Option<IndexCondition>), Error> {
        if let ([partition], [] | [_]) = (&schema.partition[..], &schema.sort[..]) {
            let keys = KeySchema { partition: partition.clone(), sort: schema.sort.first().cloned() };
            let mut expressions = self.bind(&keys)?;
            let condition = expressions.key_condition.take().map(IndexCondition::from);
            return Ok((expressions, condition));
        }
        if let (true, Some(filter)) = (self.has_query_filter, &self.expressions.filter) {
            for key in schema.partition.iter().chain(&schema.sort) {
                legacy::check_query_filter(filter, &KeySchema { partition: key.clone(), sort: None })?;
            }
        }
        let legacy = self.key_conditions.map(KeyConditions::condition).transpose()?;
        let condition = legacy.or(self.key_condition).map(|condition| IndexCondition::of(condition, schema));
        let condition = condition.transpose().map_err(|fault| invalid(fault.to_string()))?;
        Ok((self.expressions, condition))
    }

    /// Applies the parameters to a table with this key. Errors: `Invalid`.
    pub(super) fn bind(self, schema: &KeySchema) -> Result<Expressions, Error> {
        let mut expressions = self.expressions;
        let key_condition =
            self.key_condition.map(|condition| KeyCondition::of(condition, schema)).transpose();
        expressions.key_condition = key_condition.map_err(|fault| invalid(fault.to_string()))?;
        if let Some(conditions) = self.key_conditions {
            expressions.key_condition = Some(legacy::key_conditions(conditions, schema)?);
        }
        if let (true, Some(filter)) = (self.has_query_filter, &expressions.filter) {
            legacy::check_query_filter(filter, schema)?;
        }
        for condition in [&expressions.condition, &expressions.filter].into_iter().flatten() {
            check_key_paths(condition.paths().into_iter(), schema)?;
        }
        check_key_paths(expressions.update.iter().flat_map(Update::paths), schema)?;
        check_key_paths(expressions.projection.iter().flat_map(|projection| &projection.paths), schema)?;
        if let Some(update) = &expressions.update {
            update.check_targets(schema)?;
        }
        Ok(expressions)
    }
}

impl Parameters {
    /// The parameters, or `None` if there are none: most writes have none and need not carry them along.
    pub fn given(self) -> Option<Box<Self>> {
        (self != Self::default()).then(|| Box::new(self))
    }

    /// Checks how deep the values nest, as DynamoDB does in transactions, even if it only compares them. Errors: `Invalid`.
    pub fn check_nesting(&self) -> Result<(), Error> {
        let too_deep = |(_, value): &(&String, &SharedValue)| !value.nests_within(NESTING_MAX + 1);
        let Some((key, _)) = self.values.iter().flatten().find(too_deep) else { return Ok(()) };
        let fault = MapFault::Value { key: key.clone(), source: model::Error::NestingTooDeep };
        Err(expression::Error::Map { map: expression::Map::Values, fault }.into())
    }

    fn parse(mut self, caller: &Guarded) -> Result<ParsedParameters, Error> {
        self.refuse_mixed()?;
        let mut parsed = self.parse_expressions(caller)?;
        self.parse_legacy(&mut parsed)?;
        Ok(parsed)
    }

    fn refuse_mixed(&self) -> Result<(), Error> {
        let expressions = [
            ("ProjectionExpression", self.projection.is_some()),
            ("FilterExpression", self.filter.is_some()),
            ("UpdateExpression", self.update.is_some()),
            ("ConditionExpression", self.condition.is_some()),
            ("KeyConditionExpression", self.key_condition.is_some()),
        ];
        // `KeyConditions` excludes only `KeyConditionExpression`, not other expressions.
        let key_conditions = self.key_conditions.is_some() && self.key_condition.is_some();
        let legacy = [
            ("AttributesToGet", self.attributes_to_get.is_some()),
            ("AttributeUpdates", self.attribute_updates.is_some()),
            ("Expected", self.expected.is_some()),
            ("QueryFilter", self.query_filter.is_some()),
            ("ScanFilter", self.scan_filter.is_some()),
            ("ConditionalOperator", self.conditional_operator.is_some()),
            ("KeyConditions", key_conditions),
        ];
        let given = |names: &[(&'static str, bool)]| -> Vec<&'static str> {
            names.iter().filter(|(_, given)| *given).map(|(name, _)| *name).collect()
        };
        Ok(legacy::refuse_mixed(&given(&legacy), &given(&expressions))?)
    }

    fn parse_expressions(&mut self, caller: &Guarded) -> Result<ParsedParameters, Error> {
        let value_bytes = self.values.iter().flatten().map(|(_, value)| value.size()).sum();
        let mut placeholders = Placeholders::of_request(self.names.take(), self.values.take())?;
        let parse = |kind, text: &Option<String>| {
            let text = text.as_ref();
            text.map(|text| caller.node().expressions().parse(kind, text)).transpose()
        };
        let condition = parse(Kind::Condition, &self.condition)?;
        let update = parse(Kind::Update, &self.update)?;
        let filter = match self.search_condition {
            Some(_) => parse(Kind::SearchCondition, &self.search_condition)?,
            None => parse(Kind::Filter, &self.filter)?,
        };
        let key_condition = parse(Kind::KeyCondition, &self.key_condition)?;
        let projection = parse(Kind::Projection, &self.projection)?;
        let update = update.map(|parsed| placeholders.update(&parsed)).transpose()?;
        let condition = condition.map(|parsed| placeholders.condition(&parsed)).transpose()?;
        let filter = filter.map(|parsed| placeholders.condition(&parsed)).transpose()?;
        let key_condition = key_condition.map(|parsed| placeholders.condition(&parsed)).transpose()?;
        let projection = projection.map(|parsed| placeholders.projection(&parsed)).transpose()?;
        placeholders.finish()?;
        let checked = key_condition.as_ref().map_or(Ok(()), KeyCondition::check);
        checked.map_err(|fault| invalid(fault.to_string()))?;
        update.as_ref().map_or(Ok(()), Update::check_nesting)?;
        let expressions = Expressions {
            condition,
            update,
            filter,
            projection,
            projected_by: "ProjectionExpression",
            ..Expressions::default()
        };
        Ok(ParsedParameters { expressions, key_condition, value_bytes, ..ParsedParameters::default() })
    }

    fn parse_legacy(self, parsed: &mut ParsedParameters) -> Result<(), Error> {
        let expressions = &mut parsed.expressions;
        if let Some(names) = self.attributes_to_get {
            let names = names.iter().map(|name| AttributeName::parse(name)).collect::<Result<Vec<_>, _>>()?;
            expressions.projection = Some(legacy::attributes_to_get(&names)?);
            expressions.projected_by = "AttributesToGet";
        }
        let operator = self.conditional_operator.as_deref();
        if let Some(filter) = self.query_filter {
            expressions.filter = legacy::query_filter(filter, operator)?;
            parsed.has_query_filter = true;
        } else if let Some(filter) = self.scan_filter {
            expressions.filter = legacy::scan_filter(filter, operator)?;
        } else if self.expected.is_some() || operator.is_some() {
            // This also rejects an operator that has nothing to combine.
            expressions.condition = legacy::expected(self.expected.unwrap_or_default(), operator)?;
        }
        if let Some(updates) = self.attribute_updates {
            let update = legacy::attribute_updates(updates)?;
            update.check_nesting()?;
            (expressions.update, expressions.is_legacy_update) = (Some(update), true);
        }
        parsed.key_conditions = self.key_conditions.map(KeyConditions::of).transpose()?;
        Ok(())
    }
}
