//! Writes to an archivist's tables. Each write sets `w` to a number of its own, and all `n` add up to 0.

use std::time::Duration;

use serde_json::{Value, json};

use super::source;
use crate::{
    actors::{
        dynamodb::{Answer, Sdk},
        stage::{Shared, Stage, now},
    },
    entropy::Random,
    plan::Archivist,
};

/// How many of them each table has.
const ACCOUNTS: u64 = 4;
const NOTES: u64 = 12;

pub(super) struct Clerk {
    shared: Shared,
    random: Random,
    habits: Archivist,
    sdk: Sdk,
}

fn sdk(shared: &Shared, seed: u64) -> Sdk {
    let (nodes, random) = (shared.plan().nodes, Random::new(seed, "sdk"));
    Sdk { nodes, random, timeout: Duration::from_secs(1), attempts: 2, connection: None }
}

fn account(number: u64) -> Value {
    json!({"id": {"S": format!("account-{number}")}})
}

/// Whether no transaction is under way in a table.
pub(super) async fn are_unlocked(shared: &Shared, table: usize) -> bool {
    let gets = (0..ACCOUNTS)
        .map(|number| json!({"Get": {"TableName": source(table).as_str(), "Key": account(number)}}));
    let body = json!({"TransactItems": gets.collect::<Vec<_>>()});
    matches!(sdk(shared, now()).call("TransactGetItems", &body).await.0, Answer::Done(_))
}

impl Clerk {
    pub(super) fn new(shared: Shared, mut random: Random, habits: Archivist) -> Self {
        Self { sdk: sdk(&shared, random.next()), shared, random, habits }
    }

    pub(super) async fn work(mut self) {
        while self.shared.stage() == Stage::Acting {
            let w = self.shared.number();
            let (operation, body) = if self.random.percent(60) { self.transfer(w) } else { self.note(w) };
            match self.sdk.call(operation, &body).await.0 {
                Answer::Done(_) => {
                    self.shared.history(|history| history.archived.acknowledged.insert(w, now()));
                }
                Answer::Unknown => self.shared.note_lingering(),
                Answer::Failed | Answer::Refused(_) => {}
            }
            tokio::time::sleep(Duration::from_micros(self.random.between(0, self.habits.pace_ms * 1_000)))
                .await;
        }
    }

    fn transfer(&mut self, w: u64) -> (&'static str, Value) {
        let (from, amount) = (self.random.below(2 * ACCOUNTS), self.random.between(1, 9).cast_signed());
        let to = (from + self.random.between(1, 2 * ACCOUNTS - 1)) % (2 * ACCOUNTS);
        let actions = [(from, -amount), (to, amount)].map(|(number, amount)| {
            json!({"Update": {
                "TableName": source((number / ACCOUNTS) as usize).as_str(), "Key": account(number % ACCOUNTS),
                "UpdateExpression": "ADD n :n SET w = :w",
                "ExpressionAttributeValues": {":n": {"N": amount.to_string()}, ":w": {"N": w.to_string()}},
            }})
        });
        (
            "TransactWriteItems",
            json!({"TransactItems": actions, "ClientRequestToken": format!("archivist-{w}")}),
        )
    }

    /// Puts or deletes a note. A put that is repeated happens once, so its `w` has one time.
    fn note(&mut self, w: u64) -> (&'static str, Value) {
        let (table, id) = (
            source(self.random.below(2) as usize),
            json!({"S": format!("note-{}", self.random.below(NOTES))}),
        );
        if self.random.percent(30) {
            return ("DeleteItem", json!({"TableName": table.as_str(), "Key": {"id": id}}));
        }
        let pad = self.random.text(self.habits.pad_bytes / 2, self.habits.pad_bytes);
        let item = json!({"id": id, "n": {"N": "0"}, "w": {"N": w.to_string()}, "pad": {"S": pad}});
        ("PutItem", json!({"TableName": table.as_str(), "Item": item}))
    }
}
