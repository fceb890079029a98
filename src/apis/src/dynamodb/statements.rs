//! PartiQL in the DynamoDB protocol: converts requests for `operations::statements`, and results to JSON.

use watertable_core::model::{SharedValue, codec, id::CallId};
use watertable_engine::{
    guard::Guarded,
    operations::{
        statements::{self, Ask},
        transactions::Options,
    },
};

use super::{
    error::Fault,
    items::{self, Answer, answer, counting, flag, owned, small, word},
    requests::{BatchExecuteStatement, ExecuteStatement, ExecuteTransaction},
    shape::{Shaped, constraints::PreparedStatementParameters, given},
};

fn parameters(given: Option<Shaped<PreparedStatementParameters>>) -> Result<Vec<SharedValue>, Fault> {
    let values = given.map(|list| list.0.0).unwrap_or_default().into_iter();
    Ok(values.map(|value| value.0).collect::<Result<_, _>>()?)
}

pub(super) async fn execute(node: &Guarded, request: ExecuteStatement, call: Option<CallId>) -> Answer {
    let ask = Ask {
        statement: given(request.statement).0.0,
        parameters: parameters(request.parameters)?,
        consistent: flag(request.consistent),
        limit: small(&request.limit),
        next: owned(request.next),
        counting: counting(word(&request.counting)),
        shows_rejected: word(&request.shows_rejected) == "ALL_OLD",
        call,
    };
    let done = statements::execute(node, ask).await?;
    answer(|object| {
        object.items("Items", &done.items)?;
        if let Some(next) = &done.next {
            object.text("NextToken", next);
        }
        if let Some(key) = &done.last_key {
            object.item("LastEvaluatedKey", &codec::encoded(key))?;
        }
        items::one_consumed(done.consumed.as_ref(), object)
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
    node: &Guarded,
    request: BatchExecuteStatement,
    call: Option<CallId>,
) -> Answer {
    let counting = counting(word(&request.counting));
    let asks = given(request.statements).0.0.into_iter().enumerate().map(|(at, member)| {
        Ok(Ask {
            statement: given(member.statement).0.0,
            parameters: parameters(member.parameters)?,
            consistent: flag(member.consistent),
            counting,
            shows_rejected: word(&member.shows_rejected) == "ALL_OLD",
            call: call.map(|call| call.of_key(&at.to_be_bytes())),
            ..Ask::default()
        })
    });
    let done = statements::batch(node, asks.collect::<Result<_, Fault>>()?).await?;
    let consumed = done.iter().filter_map(|(_, done)| done.as_ref().ok()?.consumed.clone());
    let consumed = items::summed(consumed.collect());
    answer(|object| {
        object.objects("Responses", done, |object, (table, done)| {
            let mut has_run = true;
            match done {
                Ok(done) => {
                    if let Some(item) = done.items.first() {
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

pub(super) async fn execute_together(
    node: &Guarded,
    request: ExecuteTransaction,
    call: Option<(CallId, u32)>,
) -> Answer {
    let all = given(request.statements).0.0.into_iter().map(|member| {
        let shows_rejected = word(&member.shows_rejected) == "ALL_OLD";
        Ok((given(member.statement).0.0, parameters(member.parameters)?, shows_rejected))
    });
    let options = Options {
        token: owned(request.token),
        counting: counting(word(&request.counting)),
        shows_collections: false,
        call,
        ..Options::default()
    };
    let all = all.collect::<Result<Vec<_>, Fault>>()?;
    let (found, consumed) = statements::transact(node, all, options).await?;
    answer(|object| {
        object.objects("Responses", &found, |object, item| match item {
            Some(item) => object.item("Item", item),
            None => Ok(()),
        })?;
        items::all_consumed(&consumed, object)
    })
}
