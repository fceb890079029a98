//! PartiQL in the DynamoDB protocol: converts requests for `operations::statements`, and results to JSON.

use watertable_core::model::{SharedValue, codec, id::CallId};
use watertable_engine::{
    guard::Guarded,
    operations::{
        statements::{self, StatementRequest},
        transactions::Options,
    },
};

use super::{
    items::{self, Response, flag, owned, respond, return_capacity, small, word},
    requests::{BatchExecuteStatement, ExecuteStatement, ExecuteTransaction},
    shape::{Shaped, constraints::PreparedStatementParameters, given},
};
use crate::aws::error::Fault;

fn parameters(given: Option<Shaped<PreparedStatementParameters>>) -> Result<Vec<SharedValue>, Fault> {
    let values = given.map(|list| list.0.0).unwrap_or_default().into_iter();
    Ok(values.map(|value| value.0).collect::<Result<_, _>>()?)
}

pub(super) async fn execute(caller: &Guarded, request: ExecuteStatement, call: Option<CallId>) -> Response {
    let statement = StatementRequest {
        statement: given(request.statement).0.0,
        parameters: parameters(request.parameters)?,
        consistent: flag(request.consistent),
        limit: small(&request.limit),
        next: owned(request.next),
        return_capacity: return_capacity(word(&request.return_capacity)),
        shows_rejected: word(&request.shows_rejected) == "ALL_OLD",
        call,
    };
    let result = statements::execute(caller, statement).await?;
    respond(|object| {
        object.items("Items", &result.items)?;
        if let Some(next) = &result.next {
            object.text("NextToken", next);
        }
        if let Some(key) = &result.last_key {
            object.item("LastEvaluatedKey", &codec::encoded(key))?;
        }
        items::one_consumed(result.consumed.as_ref(), object)
    })
}

/// A batch's code for an error, from the name of the exception.
fn code(name: &str) -> &str {
    match name {
        "ValidationException" => "ValidationError",
        "ThrottlingException" => "ThrottlingError",
        "InternalServerError" => name,
        other => other.trim_end_matches("Exception"),
    }
}

pub(super) async fn execute_batch(
    caller: &Guarded,
    request: BatchExecuteStatement,
    call: Option<(CallId, u32)>,
) -> Response {
    let return_capacity = return_capacity(word(&request.return_capacity));
    let requests = given(request.statements).0.0.into_iter().enumerate().map(|(at, member)| {
        Ok(StatementRequest {
            statement: given(member.statement).0.0,
            parameters: parameters(member.parameters)?,
            consistent: flag(member.consistent),
            return_capacity,
            shows_rejected: word(&member.shows_rejected) == "ALL_OLD",
            call: call.map(|(call, _)| call.of_key(&at.to_be_bytes())),
            ..StatementRequest::default()
        })
    });
    let is_repeat = call.is_some_and(|(_, attempt)| attempt > 1);
    let result = statements::batch(caller, requests.collect::<Result<_, Fault>>()?, is_repeat).await?;
    let consumed = result.iter().filter_map(|(_, result)| result.as_ref().ok()?.consumed.clone());
    let consumed = items::summed(consumed.collect());
    respond(|object| {
        object.objects("Responses", result, |object, (table, result)| {
            let mut has_run = true;
            match result {
                Ok(result) => {
                    if let Some(item) = result.items.first() {
                        object.item("Item", item)?;
                    }
                }
                Err(error) => {
                    let fault = Fault::from(error);
                    let exception = fault.exception();
                    has_run = !matches!(exception.name, "ValidationException" | "ResourceNotFoundException");
                    object.object("Error", |object| {
                        object.text("Code", code(exception.name));
                        object.text("Message", exception.message.as_deref().unwrap_or_default());
                        exception.item.map_or(Ok(()), |item| object.item("Item", item))
                    })?;
                }
            }
            if let (true, Some(table)) = (has_run, table) {
                object.text("TableName", &table);
            }
            Ok(())
        })?;
        items::all_consumed(&consumed, object)
    })
}

pub(super) async fn execute_transaction(
    caller: &Guarded,
    request: ExecuteTransaction,
    call: Option<(CallId, u32)>,
) -> Response {
    let all = given(request.statements).0.0.into_iter().map(|member| {
        Ok(StatementRequest {
            statement: given(member.statement).0.0,
            parameters: parameters(member.parameters)?,
            shows_rejected: word(&member.shows_rejected) == "ALL_OLD",
            ..StatementRequest::default()
        })
    });
    let options = Options {
        token: owned(request.token),
        return_capacity: return_capacity(word(&request.return_capacity)),
        call,
        ..Options::default()
    };
    let all = all.collect::<Result<Vec<_>, Fault>>()?;
    let (found, consumed) = statements::transact(caller, all, options).await?;
    respond(|object| {
        object.objects("Responses", &found, |object, item| match item {
            Some(item) => object.item("Item", item),
            None => Ok(()),
        })?;
        items::all_consumed(&consumed, object)
    })
}
