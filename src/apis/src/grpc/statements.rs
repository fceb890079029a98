//! `watertable.v1.Statements`: converts between proto and model.
//!
//! Deliberately absent: a batch of independent statements. One gRPC connection carries many calls at once.

use watertable_core::model::id::CallId;
use watertable_engine::{
    guard::Guarded,
    node::Error,
    operations::{
        statements::{self, StatementRequest},
        transactions::Options,
    },
};
use watertable_wire::rpc::{
    item::{Item, shared_from_wire},
    wire::v1::{self, statements_server},
};

use super::{
    items::{all_consumed_out, call_attempt, call_id, capacity_in, consumed_out, items_out},
    services::unary_service,
    transactions::{check_count, reasons_out, token_in},
};

fn statement_in(statement: v1::Statement) -> Result<StatementRequest, Error> {
    let parameters = statement.parameters.iter().map(shared_from_wire).collect::<Result<_, _>>()?;
    Ok(StatementRequest { statement: statement.text, parameters, ..StatementRequest::default() })
}

async fn execute(
    caller: &Guarded,
    call: Option<CallId>,
    request: v1::ExecuteStatementRequest,
) -> Result<v1::ExecuteStatementResponse, Error> {
    let statement = statement_in(request.statement.unwrap_or_default())?;
    let statement = StatementRequest {
        consistent: request.consistent_read,
        limit: request.limit,
        next: request.next_token,
        return_capacity: capacity_in(request.return_consumed_capacity)?,
        call,
        ..statement
    };
    let result = statements::execute(caller, statement).await?;
    Ok(v1::ExecuteStatementResponse {
        items: items_out(result.items),
        next_token: result.next,
        consumed_capacity: result.consumed.map(consumed_out),
    })
}

async fn execute_transaction(
    caller: &Guarded,
    call: Option<(CallId, u32)>,
    request: v1::ExecuteTransactionRequest,
) -> Result<v1::ExecuteTransactionResponse, Error> {
    check_count(request.statements.len())?;
    let all = request.statements.into_iter().map(statement_in);
    let options = Options {
        token: token_in(request.client_request_token)?,
        return_capacity: capacity_in(request.return_consumed_capacity)?,
        call,
        ..Options::default()
    };
    let mut response = v1::ExecuteTransactionResponse::default();
    match statements::transact(caller, all.collect::<Result<_, Error>>()?, options).await {
        Ok((found, consumed)) => {
            let found = found.into_iter().map(|item| item.map(Item::from_encoded));
            response.results = found.map(|item| v1::TransactGetResult { item }).collect();
            response.consumed_capacity = all_consumed_out(consumed);
        }
        Err(error) => response.cancellation_reasons = reasons_out(error)?,
    }
    Ok(response)
}

unary_service! {
    statements_server::Statements:
    execute_statement(ExecuteStatementRequest) -> ExecuteStatementResponse = execute, with call_id;
    execute_transaction(ExecuteTransactionRequest) -> ExecuteTransactionResponse = execute_transaction, with call_attempt;
}
