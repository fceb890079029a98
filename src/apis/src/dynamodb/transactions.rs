//! Transactions in the DynamoDB protocol: converts requests for `operations::transactions`, and results to JSON.

use watertable_core::model::{id::CallId, lookup};
use watertable_engine::{
    guard::{Guarded, Verb},
    node::Error,
    operations::{
        items::admit,
        parameters::{self, Parameters},
        transactions::{self, Action, ActionKind, Options},
    },
};

use super::{
    items::{self, Response, names, owned, respond, return_capacity, text, values, word},
    requests::{Get, TransactGetItem, TransactGetItems, TransactWriteItem, TransactWriteItems},
    shape::given,
};
use crate::aws::error::Fault;

const NO_ACTION: &str = "1 validation error detected: Value '' at 'transactItems' failed to satisfy constraint: \
                         TransactWriteRequest should contain Delete or Put or Update or ConditionCheck";
const SEVERAL_ACTIONS: &str = "TransactItems can only contain one of Check, Put, Update or Delete";

/// Reads an action. `$kind`: what to do with its item or key; `$condition` and `$update`: its expressions.
macro_rules! action {
    ($caller:ident, $action:ident, $kind:expr, $condition:expr, $update:expr) => {{
        let parameters = Parameters {
            condition: $condition,
            update: $update,
            names: names($action.names),
            values: values($action.values)?,
            ..Parameters::default()
        };
        parameters.check_nesting()?;
        let parameters = without_unneeded_placeholders(parameters);
        Ok(Action {
            table: given($action.table_name).0.0,
            kind: $kind,
            parsed: parameters::parse(parameters.given(), $caller)?,
            shows_rejected: word(&$action.shows_rejected) == "ALL_OLD",
        })
    }};
}

/// Unlike an operation on one item, an action of a transaction may have placeholders without any expression.
fn without_unneeded_placeholders(parameters: Parameters) -> Parameters {
    let has_expression =
        [&parameters.condition, &parameters.update, &parameters.projection].iter().any(|text| text.is_some());
    if has_expression { parameters } else { Parameters { names: None, values: None, ..parameters } }
}

/// Checks that the caller may use the tables of these actions.
async fn admit_all(caller: &Guarded, actions: &[TransactWriteItem]) -> Result<(), Error> {
    for action in actions {
        let tables = [
            (Verb::Check, action.check.as_ref().map(|it| &it.table_name)),
            (Verb::Put, action.put.as_ref().map(|it| &it.table_name)),
            (Verb::Delete, action.delete.as_ref().map(|it| &it.table_name)),
            (Verb::Update, action.update.as_ref().map(|it| &it.table_name)),
        ];
        for (verb, table) in tables {
            if let Some(table) = table {
                admit(caller, verb, word(table), None).await?;
            }
        }
    }
    Ok(())
}

fn action(caller: &Guarded, request: TransactWriteItem) -> Result<Action, Fault> {
    match (request.check, request.put, request.delete, request.update) {
        (Some(check), None, None, None) => {
            let key = given(check.key).key()?;
            action!(caller, check, ActionKind::Check(key), text(check.condition), None)
        }
        (None, Some(put), None, None) => {
            let item = given(put.item).0?;
            item.validate().map_err(Error::from)?; // before the faults of later actions
            action!(caller, put, ActionKind::Put(item), text(put.condition), None)
        }
        (None, None, Some(delete), None) => {
            let key = given(delete.key).key()?;
            action!(caller, delete, ActionKind::Delete(key), text(delete.condition), None)
        }
        (None, None, None, Some(update)) => {
            let key = given(update.key).key()?;
            action!(caller, update, ActionKind::Update(key), text(update.condition), text(update.update))
        }
        (None, None, None, None) => Err(Fault::Plain(NO_ACTION.to_owned())),
        _ => Err(Fault::Plain(SEVERAL_ACTIONS.to_owned())),
    }
}

pub(super) async fn write(
    caller: &Guarded,
    request: TransactWriteItems,
    call: Option<(CallId, u32)>,
) -> Response {
    let actions = given(request.items).0.0;
    admit_all(caller, &actions).await?;
    let actions = actions.into_iter().map(|item| action(caller, item));
    let actions = actions.collect::<Result<Vec<_>, _>>()?;
    let options = Options {
        token: owned(request.token),
        return_capacity: return_capacity(word(&request.return_capacity)),
        shows_collections: word(&request.metrics) == "SIZE",
        call,
        ..Options::default()
    };
    let written = transactions::write(caller, actions, options).await?;
    respond(|object| {
        items::all_consumed(&written.consumed, object)?;
        items::collections_out(&written.collections, object)
    })
}

fn get_of(caller: &Guarded, request: TransactGetItem) -> Result<transactions::Get, Fault> {
    let Get { key, table_name, projection, names: given_names } = given(request.get);
    let parameters =
        Parameters { projection: text(projection), names: names(given_names), ..Parameters::default() };
    let parsed = parameters::parse(without_unneeded_placeholders(parameters).given(), caller)?;
    Ok(transactions::Get { table: given(table_name).0.0, key: given(key).key()?, parsed })
}

pub(super) async fn get(caller: &Guarded, request: TransactGetItems) -> Response {
    let gets = given(request.items).0.0;
    for get in &gets {
        admit(caller, Verb::Get, word(&given(get.get.as_ref()).table_name), None).await?;
    }
    let gets = gets.into_iter().map(|item| get_of(caller, item));
    let gets = gets.collect::<Result<Vec<_>, _>>()?;
    let output = transactions::get(caller, gets, return_capacity(word(&request.return_capacity))).await?;
    respond(|object| {
        object.objects("Responses", &output.items, |object, item| match item {
            // An item of which the projection leaves nothing is not shown.
            Some(item) if lookup::item_size(item)? > 0 => object.item("Item", item),
            Some(_) | None => Ok(()),
        })?;
        items::all_consumed(&output.consumed, object)
    })
}
