//! A client that uses one of AWS's SDKs. It has counters and items of its own, which no other client writes, so that
//! every write to them is known. It also writes and reads shared items.

use std::time::Duration;

use serde_json::{Value, json};

use super::{Cast, writer::number};
use crate::{
    actors::{
        dynamodb::{Answer, CANCELLED, Sdk, item_in, item_out, value_out},
        stage::{now, table_name},
    },
    entropy::Random,
    history::{Call, Change, Key, SDK_IDS, WriteOutcome, name},
    plan::Habit,
};

/// Partition keys that each of them owns.
const OWN: u64 = 3;

/// The settings of the client, from the plan.
#[derive(Clone, Copy)]
pub struct Habits {
    pub pace_ms: u64,
    pub operations: u64,
    pub timeout_ms: u64,
    pub attempts: u32,
    pub habit: Habit,
}

/// Makes random calls.
pub async fn shop(mut cast: Cast, habits: Habits) {
    let mut sdk = Sdk {
        nodes: cast.shared.plan().nodes,
        random: Random::new(cast.random.next(), "sdk"),
        timeout: Duration::from_millis(habits.timeout_ms),
        attempts: habits.attempts,
        connection: None,
    };
    for _ in 0..habits.operations {
        if !cast.goes_on() {
            return;
        }
        let own = Key {
            table: cast.table,
            id: SDK_IDS + u64::from(cast.number) * OWN + cast.random.below(OWN),
            at: 0,
        };
        let ids = cast.shared.plan().tables[cast.table].ids;
        let shared = Key { id: cast.random.below(ids.min(2)), ..own };
        let writes = matches!(habits.habit, Habit::Changes | Habit::Transacts) && !cast.shared.is_lull();
        let draw = if writes { cast.random.below(100) } else { 99 };
        // The other item of a transaction. It comes first, so its partition decides.
        let with = (habits.habit == Habit::Transacts && cast.random.percent(50))
            .then(|| Key { id: SDK_IDS - cast.random.between(1, 100), ..own });
        match draw {
            _ if habits.habit == Habit::Touches => touch(&cast, &mut sdk, shared).await,
            0..20 => write(&cast, &mut sdk, (own, with), Change::Add(1)).await,
            20..30 => {
                let pad = Change::Set(String::new());
                write(&cast, &mut sdk, (own, with), pad).await;
            }
            30..60 => write(&cast, &mut sdk, (shared, with), Change::Set(String::new())).await,
            60..65 => read(&mut cast, &mut sdk, (own, with)).await,
            _ => read(&mut cast, &mut sdk, (shared, with)).await,
        }
        cast.pause(habits.pace_ms).await;
    }
}

fn sorted(cast: &Cast) -> bool {
    cast.shared.plan().tables[cast.table].sorted
}

/// The members of a request that name an item.
fn addressed(cast: &Cast, key: Key) -> Value {
    json!({"TableName": table_name(key.table).to_string(), "Key": item_out(&key.item(sorted(cast)))})
}

/// Sends an update without changes that returns the item.
async fn touch(cast: &Cast, sdk: &mut Sdk, key: Key) {
    let (operation, begun, mut body) = (cast.shared.number(), now(), addressed(cast, key));
    body["ReturnValues"] = "ALL_NEW".into();
    let (answer, _) = sdk.call("UpdateItem", &body).await;
    note(cast, operation, key, begun, Change::Touch, answer);
}

async fn write(cast: &Cast, sdk: &mut Sdk, (key, with): (Key, Option<Key>), change: Change) {
    let operation = cast.shared.number();
    let mut body = addressed(cast, key);
    body["ExpressionAttributeValues"] = json!({":w": value_out(&number(operation))});
    let (expression, value) = match &change {
        Change::Add(amount) => ("SET w = :w ADD n :v", value_out(&number(amount))),
        Change::Set(pad) => ("SET w = :w, #pad = :v", json!({"S": pad})),
        Change::Put(_) | Change::Touch | Change::Delete => unreachable!("such a client only updates"),
    };
    body["UpdateExpression"] = expression.into();
    body["ExpressionAttributeValues"][":v"] = value;
    if expression.contains("#pad") {
        body["ExpressionAttributeNames"] = json!({"#pad": "pad"});
    }
    let begun = now();
    let (answer, tries) = match with {
        None => sdk.call("UpdateItem", &body).await,
        Some(other) => {
            let mut check = addressed(cast, other);
            check["ConditionExpression"] = "attribute_not_exists(id)".into();
            let actions = json!([{"ConditionCheck": check}, {"Update": body}]);
            let body = json!({"TransactItems": actions, "ClientRequestToken": operation.to_string()});
            sdk.call("TransactWriteItems", &body).await
        }
    };
    cast.shared.history(|history| history.tried_again += u64::from(tries > 1));
    note(cast, operation, key, begun, change, answer);
}

fn note(cast: &Cast, operation: u64, key: Key, begun: u64, change: Change, answer: Answer) {
    let outcome = outcome_of(answer);
    if outcome == WriteOutcome::Unknown {
        cast.shared.note_lingering();
    }
    cast.shared.note(operation, cast.number, key, begun, Call::Write { change, condition: None, outcome });
}

fn outcome_of(answer: Answer) -> WriteOutcome {
    match answer {
        Answer::Done(answer) => {
            WriteOutcome::Done { before: None, after: answer.get("Attributes").map(item_in) }
        }
        Answer::Failed => WriteOutcome::Failed,
        Answer::Unknown => WriteOutcome::Unknown,
        Answer::Refused(why) if why.starts_with(CANCELLED) => WriteOutcome::Failed,
        Answer::Refused(why) => panic!("a good write was refused: {why}"),
    }
}

/// Reads an item, strongly or eventually consistent.
async fn read(cast: &mut Cast, sdk: &mut Sdk, (key, with): (Key, Option<Key>)) {
    let consistent = cast.random.percent(60) || with.is_some();
    let operation = cast.shared.number();
    let (begun, mut body) = (now(), addressed(cast, key));
    let (answer, _) = match with {
        None => {
            body["ConsistentRead"] = consistent.into();
            sdk.call("GetItem", &body).await
        }
        Some(other) => {
            let gets = json!([{"Get": addressed(cast, other)}, {"Get": body}]);
            sdk.call("TransactGetItems", &json!({"TransactItems": gets})).await
        }
    };
    let found = match answer {
        Answer::Done(answer) => Some(found(answer.pointer("/Responses/1").unwrap_or(&answer))),
        Answer::Failed | Answer::Unknown => None,
        Answer::Refused(why) if why.starts_with(CANCELLED) => None,
        Answer::Refused(why) => panic!("a good read was refused: {why}"),
    };
    let call = Call::Read { consistent, found };
    cast.shared.note(operation, cast.number, key, begun, call);
}

fn found(answer: &Value) -> Option<watertable_core::model::Item> {
    answer.get("Item").map(|item| item_in(item).expect("items of a run have strings and numbers"))
}

/// Puts an item with a new key. Retries until the write succeeds or is rejected, or `next` returns no node. Returns
/// whether it has succeeded.
pub(super) async fn put_somewhere(
    cast: &mut Cast,
    key: Key,
    timeout: Duration,
    mut next: impl AsyncFnMut(u32) -> Option<usize>,
) -> bool {
    let operation = cast.shared.number();
    let mut item = key.item(sorted(cast));
    item.insert(name("w"), number(operation));
    let random = Random::new(cast.random.next(), "sdk");
    let nodes = cast.shared.plan().nodes;
    let mut sdk = Sdk { nodes, random, timeout, attempts: u32::MAX, connection: None };
    let body = json!({"TableName": table_name(key.table).to_string(), "Item": item_out(&item)});
    let (begun, mut call) = (now(), sdk.begin("PutItem", &body));
    let (mut answer, mut tries) = (Answer::Failed, 0);
    while !matches!(answer, Answer::Done(_) | Answer::Refused(_)) {
        let Some(node) = next(tries).await else { break };
        tries += 1;
        sdk.connection = None;
        answer = sdk.attempt(&mut call, node).await;
    }
    let is_done = matches!(answer, Answer::Done(_));
    note(cast, operation, key, begun, Change::Put(item), answer);
    is_done
}
