//! `watertable.v1.Transactions`: converts between proto and model.

use watertable_core::{
    model::{id::CallId, limits::TRANSACTION_ITEMS_MAX},
    partition::{CancelReason, WriteRejection},
};
use watertable_engine::{
    guard::{Guarded, Verb},
    node::{Error, cancellation_code},
    operations::{
        items::admit,
        parameters::{self, Parameters},
        transactions::{self, Action, ActionKind, Options},
    },
};
use watertable_wire::rpc::{
    item::Item,
    wire::v1::{self, transactions_server},
};

use super::{
    items::{
        Items, all_consumed_out, call_attempt, capacity_in, given, key_in, shows_rejected_in, values_in,
    },
    services::unary_service,
};

const TOKEN_LEN_MAX: usize = 36;

pub(super) fn token_in(token: Option<String>) -> Result<Option<String>, Error> {
    if token.as_ref().is_some_and(|token| token.is_empty() || token.chars().count() > TOKEN_LEN_MAX) {
        return Err(Error::Invalid(format!("client_request_token has 1 to {TOKEN_LEN_MAX} characters")));
    }
    Ok(token)
}

pub(super) fn check_count(count: usize) -> Result<(), Error> {
    match count {
        1..=TRANSACTION_ITEMS_MAX => Ok(()),
        _ => Err(Error::Invalid(format!(
            "a transaction has 1 to {TRANSACTION_ITEMS_MAX} actions, not {count}"
        ))),
    }
}

/// The reasons as part of the response; any other error stays one.
pub(super) fn reasons_out(error: Error) -> Result<Vec<v1::CancellationReason>, Error> {
    let Error::Cancelled(reasons) = error else { return Err(error) };
    let reasons = reasons.into_iter().map(|reason| {
        let code = cancellation_code(reason.as_ref()).to_owned();
        let message = reason.as_ref().map(ToString::to_string).unwrap_or_default();
        let mut out = v1::CancellationReason { code, message, item: None };
        if let Some(CancelReason::Rejected(WriteRejection::Condition { item })) = reason {
            out.item = item.map(Item::from_encoded);
        }
        out
    });
    Ok(reasons.collect())
}

async fn action(caller: &Guarded, write: v1::TransactWrite, items: &mut Items) -> Result<Action, Error> {
    use v1::transact_write::Action as WireAction;
    let (verb, kind) = match write.action {
        Some(WireAction::Put(item)) => (Verb::Put, ActionKind::Put(items.read(&item)?)),
        Some(WireAction::Update(key)) => (Verb::Update, ActionKind::Update(key.encoded()?.key())),
        Some(WireAction::Delete(key)) => (Verb::Delete, ActionKind::Delete(key.encoded()?.key())),
        Some(WireAction::Check(key)) => (Verb::Check, ActionKind::Check(key.encoded()?.key())),
        None => return Err(Error::Invalid("an action of the transaction does nothing".to_owned())),
    };
    admit(caller, verb, &write.table_name, None).await?;
    if matches!(kind, ActionKind::Check(_)) && write.condition_expression.is_none() {
        return Err(Error::Invalid("a check needs a condition_expression".to_owned()));
    }
    let parameters = Parameters {
        condition: write.condition_expression,
        update: write.update_expression,
        names: given(write.expression_attribute_names),
        values: values_in(write.expression_attribute_values)?,
        ..Parameters::default()
    };
    Ok(Action {
        table: write.table_name,
        kind,
        parsed: parameters::parse(parameters.given(), caller)?,
        shows_rejected: shows_rejected_in(write.return_values_on_condition_check_failure)?,
    })
}

async fn transact_write(
    caller: &Guarded,
    call: Option<(CallId, u32)>,
    request: v1::TransactWriteItemsRequest,
) -> Result<v1::TransactWriteItemsResponse, Error> {
    check_count(request.writes.len() + request.acknowledgements.len())?;
    let token = token_in(request.client_request_token)?;
    let mut acknowledgements = Vec::with_capacity(request.acknowledgements.len());
    for text in &request.acknowledgements {
        acknowledgements.push(transactions::acknowledgement(caller, text).await?);
    }
    let return_capacity = capacity_in(request.return_consumed_capacity)?;
    let (mut actions, mut items) = (Vec::with_capacity(request.writes.len()), Items::default());
    for write in request.writes {
        actions.push(action(caller, write, &mut items).await?);
    }
    let options = Options { token, return_capacity, call, acknowledgements, ..Options::default() };
    let mut response = v1::TransactWriteItemsResponse::default();
    match transactions::write(caller, actions, options).await {
        Ok(written) => response.consumed_capacity = all_consumed_out(written.consumed),
        Err(error) => response.cancellation_reasons = reasons_out(error)?,
    }
    Ok(response)
}

async fn transact_get(
    caller: &Guarded,
    request: v1::TransactGetItemsRequest,
) -> Result<v1::TransactGetItemsResponse, Error> {
    check_count(request.gets.len())?;
    let return_capacity = capacity_in(request.return_consumed_capacity)?;
    for get in &request.gets {
        admit(caller, Verb::Get, &get.table_name, None).await?;
    }
    let gets = request.gets.into_iter().map(|get| {
        let parameters = Parameters {
            projection: get.projection_expression,
            names: given(get.expression_attribute_names),
            ..Parameters::default()
        };
        let parsed = parameters::parse(parameters.given(), caller)?;
        Ok(transactions::Get { table: get.table_name, key: key_in(get.key)?, parsed })
    });
    let gets = gets.collect::<Result<Vec<_>, Error>>()?;
    let mut response = v1::TransactGetItemsResponse::default();
    match transactions::get(caller, gets, return_capacity).await {
        Ok(output) => {
            let found = output.items.into_iter().map(|item| item.map(Item::from_encoded));
            response.results = found.map(|item| v1::TransactGetResult { item }).collect();
            response.consumed_capacity = all_consumed_out(output.consumed);
        }
        Err(error) => response.cancellation_reasons = reasons_out(error)?,
    }
    Ok(response)
}

unary_service! {
    transactions_server::Transactions:
    transact_write_items(TransactWriteItemsRequest) -> TransactWriteItemsResponse = transact_write, with call_attempt;
    transact_get_items(TransactGetItemsRequest) -> TransactGetItemsResponse = transact_get;
}
