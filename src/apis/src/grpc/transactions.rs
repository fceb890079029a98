//! `watertable.v1.Transactions`: converts between proto and model.

use tonic::Request;
use watertable_core::{
    model::{id::CallId, limits::TRANSACTION_ITEMS_MAX},
    partition::{Reason, Rejected},
};
use watertable_engine::{
    guard::Verb,
    node::{Error, cancellation_code},
    operations::{
        items::admit,
        parameters::{self, Parameters},
        transactions::{self, Act, Action, Options},
    },
};
use watertable_wire::rpc::{
    item::Item,
    wire::v1::{self, transactions_server},
};

use super::{
    face::{Face, Reply, Services, reply},
    items::{
        Items, all_consumed_out, called_again, counting_in, given, key_in, shows_rejected_in, values_in,
    },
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

/// The reasons as part of the answer; any other error stays one.
pub(super) fn reasons_out(error: Error) -> Result<Vec<v1::CancellationReason>, Error> {
    let Error::Cancelled(reasons) = error else { return Err(error) };
    let reasons = reasons.into_iter().map(|reason| {
        let code = cancellation_code(reason.as_ref()).to_owned();
        let message = reason.as_ref().map(ToString::to_string).unwrap_or_default();
        let item = match reason {
            Some(Reason::Rejected(Rejected::Condition { item })) => item.map(Item::from_encoded),
            Some(
                Reason::Rejected(_)
                | Reason::Conflict
                | Reason::InProgress
                | Reason::Duplicate
                | Reason::NoTable
                | Reason::NotOwned,
            )
            | None => None,
        };
        v1::CancellationReason { code, message, item }
    });
    Ok(reasons.collect())
}

impl Face {
    async fn action(&self, write: v1::TransactWrite, items: &mut Items) -> Result<Action, Error> {
        use v1::transact_write::Action as Asked;
        let (verb, act) = match write.action {
            Some(Asked::Put(item)) => (Verb::Put, Act::Put(items.read(&item)?)),
            Some(Asked::Update(key)) => (Verb::Update, Act::Update(key.encoded()?.key())),
            Some(Asked::Delete(key)) => (Verb::Delete, Act::Delete(key.encoded()?.key())),
            Some(Asked::Check(key)) => (Verb::Check, Act::Check(key.encoded()?.key())),
            None => return Err(Error::Invalid("an action of the transaction does nothing".to_owned())),
        };
        admit(&self.node, verb, &write.table_name, None).await?;
        if matches!(act, Act::Check(_)) && write.condition_expression.is_none() {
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
            act,
            parsed: parameters::parse(parameters.given(), &self.node)?,
            shows_rejected: shows_rejected_in(write.return_values_on_condition_check_failure)?,
        })
    }

    async fn write_together(
        &self,
        (request, call): (v1::TransactWriteItemsRequest, Option<(CallId, u32)>),
    ) -> Result<v1::TransactWriteItemsResponse, Error> {
        check_count(request.writes.len() + request.acknowledgements.len())?;
        let token = token_in(request.client_request_token)?;
        let acknowledgements = request.acknowledgements.iter();
        let acknowledgements = acknowledgements.map(|text| self.node.acknowledge_in_transaction(text));
        let acknowledgements = acknowledgements.collect::<Result<_, _>>()?;
        let counting = counting_in(request.return_consumed_capacity)?;
        let (mut actions, mut items) = (Vec::with_capacity(request.writes.len()), Items::default());
        for write in request.writes {
            actions.push(self.action(write, &mut items).await?);
        }
        let options = Options { token, counting, call, acknowledgements, ..Options::default() };
        let mut response = v1::TransactWriteItemsResponse::default();
        match transactions::write(&self.node, actions, options).await {
            Ok(written) => response.consumed_capacity = all_consumed_out(written.consumed),
            Err(error) => response.cancellation_reasons = reasons_out(error)?,
        }
        Ok(response)
    }

    async fn read_together(
        &self,
        request: v1::TransactGetItemsRequest,
    ) -> Result<v1::TransactGetItemsResponse, Error> {
        check_count(request.gets.len())?;
        let counting = counting_in(request.return_consumed_capacity)?;
        for get in &request.gets {
            admit(&self.node, Verb::Get, &get.table_name, None).await?;
        }
        let gets = request.gets.into_iter().map(|get| {
            let parameters = Parameters {
                projection: get.projection_expression,
                names: given(get.expression_attribute_names),
                ..Parameters::default()
            };
            let parsed = parameters::parse(parameters.given(), &self.node)?;
            Ok(transactions::Get { table: get.table_name, key: key_in(get.key)?, parsed })
        });
        let gets = gets.collect::<Result<Vec<_>, Error>>()?;
        let mut response = v1::TransactGetItemsResponse::default();
        match transactions::get(&self.node, gets, counting).await {
            Ok(got) => {
                let found = got.items.into_iter().map(|item| item.map(Item::from_encoded));
                response.results = found.map(|item| v1::TransactGetResult { item }).collect();
                response.consumed_capacity = all_consumed_out(got.consumed);
            }
            Err(error) => response.cancellation_reasons = reasons_out(error)?,
        }
        Ok(response)
    }
}

#[tonic::async_trait]
impl transactions_server::Transactions for Services {
    async fn transact_write_items(
        &self,
        request: Request<v1::TransactWriteItemsRequest>,
    ) -> Reply<v1::TransactWriteItemsResponse> {
        reply(Face::of(&request)?.write_together(called_again(request)).await)
    }

    async fn transact_get_items(
        &self,
        request: Request<v1::TransactGetItemsRequest>,
    ) -> Reply<v1::TransactGetItemsResponse> {
        reply(Face::of(&request)?.read_together(request.into_inner()).await)
    }
}
