//! `watertable.v1.Statements`: converts between proto and model.
//!
//! Deliberately absent: a batch of independent statements. One gRPC connection carries many calls at once.

use tonic::Request;
use watertable_core::model::{SharedValue, id::CallId};
use watertable_engine::{
    node::Error,
    operations::{
        statements::{self, Ask},
        transactions::Options,
    },
};
use watertable_wire::rpc::{
    item::{Item, shared_from_wire},
    wire::v1::{self, statements_server},
};

use super::{
    face::{Face, Reply, Services, reply},
    items::{all_consumed_out, called, called_again, consumed_out, counting_in, items_out},
    transactions::{check_count, reasons_out, token_in},
};

fn statement_in(statement: v1::Statement) -> Result<(String, Vec<SharedValue>), Error> {
    let parameters = statement.parameters.iter().map(shared_from_wire).collect::<Result<_, _>>()?;
    Ok((statement.text, parameters))
}

impl Face {
    async fn execute(
        &self,
        (request, call): (v1::ExecuteStatementRequest, Option<CallId>),
    ) -> Result<v1::ExecuteStatementResponse, Error> {
        let (statement, parameters) = statement_in(request.statement.unwrap_or_default())?;
        let ask = Ask {
            statement,
            parameters,
            consistent: request.consistent_read,
            limit: request.limit,
            next: request.next_token,
            counting: counting_in(request.return_consumed_capacity)?,
            call,
            ..Ask::default()
        };
        let done = statements::execute(&self.node, ask).await?;
        Ok(v1::ExecuteStatementResponse {
            items: items_out(done.items),
            next_token: done.next,
            consumed_capacity: done.consumed.map(consumed_out),
        })
    }

    async fn execute_together(
        &self,
        (request, call): (v1::ExecuteTransactionRequest, Option<(CallId, u32)>),
    ) -> Result<v1::ExecuteTransactionResponse, Error> {
        check_count(request.statements.len())?;
        let all = request.statements.into_iter().map(|statement| {
            let (text, parameters) = statement_in(statement)?;
            Ok((text, parameters, false))
        });
        let options = Options {
            token: token_in(request.client_request_token)?,
            counting: counting_in(request.return_consumed_capacity)?,
            call,
            ..Options::default()
        };
        let mut response = v1::ExecuteTransactionResponse::default();
        match statements::transact(&self.node, all.collect::<Result<_, Error>>()?, options).await {
            Ok((found, consumed)) => {
                let found = found.into_iter().map(|item| item.map(Item::from_encoded));
                response.results = found.map(|item| v1::TransactGetResult { item }).collect();
                response.consumed_capacity = all_consumed_out(consumed);
            }
            Err(error) => response.cancellation_reasons = reasons_out(error)?,
        }
        Ok(response)
    }
}

#[tonic::async_trait]
impl statements_server::Statements for Services {
    async fn execute_statement(
        &self,
        request: Request<v1::ExecuteStatementRequest>,
    ) -> Reply<v1::ExecuteStatementResponse> {
        reply(Face::of(&request)?.execute(called(request)).await)
    }

    async fn execute_transaction(
        &self,
        request: Request<v1::ExecuteTransactionRequest>,
    ) -> Reply<v1::ExecuteTransactionResponse> {
        reply(Face::of(&request)?.execute_together(called_again(request)).await)
    }
}
