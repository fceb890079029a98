//! A bank in a table of its own: clerks move money between accounts by transactions, all at once, and leave a receipt for
//! each transfer. There are also two doctors, of whom one must always be on call: each leaves only if the other is there.
//! Bookkeepers count the receipts from the stream.

use std::{collections::BTreeSet, time::Duration};

use serde_json::{Value, json};
use watertable_client::{Client, Kind, NewTable, StreamViewType};
use watertable_core::model::{KeyAttribute, KeySchema, KeyType, TableName};

use super::{
    Cast,
    auditor::Auditors,
    bookkeeper::{Bookkeeper, counted},
};
use crate::{
    actors::{
        dynamodb::{Answer, CANCELLED, Call, Sdk},
        stage::{Shared, now},
    },
    entropy::Random,
    history::{ACCOUNTS, OPENING, Settled, Statement, Transfer, name},
};

const CLERKS: u32 = 3;
const BOOKKEEPERS: u32 = 2;
const DOCTORS: [&str; 2] = ["doctor-0", "doctor-1"];
/// What the clerks of a bank do, in percent: transfers, a doctor leaves, both return. The rest are looks at all items.
const MIXES: [[u64; 3]; 4] = [[50, 15, 5], [40, 20, 20], [10, 45, 15], [25, 0, 0]];
/// The pause before something is tried again.
const AGAIN: Duration = Duration::from_millis(50);
/// How long locks may stay once all faults are over.
const LATE: Duration = Duration::from_secs(30);
/// How long a consumer's member keeps its shards if a fault has broken its connection silently. See `docs/consumers.md`.
const VANISHED_MEMBER: Duration = Duration::from_secs(40);
/// How long an attempt may take then. Many must fit into that time, because some go to a node that is lost for good.
const CLOSING_ATTEMPT: Duration = Duration::from_secs(1);
/// How long nodes may work on a transaction then that its client has given up.
const LINGERING: Duration = Duration::from_secs(5);

struct Clerk {
    shared: Shared,
    bank: u32,
    table: String,
    sdk: Sdk,
    random: Random,
    /// The first attempt of an earlier call, which is still on its way.
    held: Option<Call>,
}

/// Keeps a bank.
pub async fn keep(mut cast: Cast, partitions: u32, pace_ms: u64, unnamed_percent: u64, is_audited: bool) {
    let table = format!("bank-{}", cast.number);
    let ledger = format!("ledger-{}", cast.number);
    let view_type = if is_audited { StreamViewType::NewImage } else { StreamViewType::KeysOnly };
    create(&cast, &table, partitions, Some(view_type)).await;
    create(&cast, &ledger, 1, None).await;
    let [table_name, ledger] = [&table, &ledger].map(|name| TableName::parse(name).expect("a good name"));
    let bookkeepers: Vec<_> = (0..BOOKKEEPERS)
        .map(|_| {
            let seed = cast.random.next();
            let bookkeeper = Bookkeeper {
                shared: cast.shared.clone(),
                client: cast.shared.client(seed),
                bank: cast.number,
                table: table_name.clone(),
                ledger: ledger.clone(),
                random: Random::new(seed, "bookkeeper"),
            };
            bookkeeper.count()
        })
        .collect();
    let client = cast.shared.client(cast.seed);
    let auditors = Auditors::new(cast.shared.clone(), table_name);
    let auditing = auditors.read(cast.seed);
    let time_limit = cast.shared.plan().scaled(LATE);
    let banking = async {
        open_and_close(cast, &table, (pace_ms, unnamed_percent), (&client, &ledger)).await;
        if is_audited {
            auditors.finish(time_limit).await;
        }
    };
    tokio::select! {
        () = banking => {}
        () = auditing, if is_audited => unreachable!("auditors read for ever"),
        _ = futures::future::join_all(bookkeepers) => unreachable!("bookkeepers count for ever"),
    }
}

/// Lets the clerks work.
async fn open_and_close(
    mut cast: Cast,
    table: &str,
    (pace_ms, unnamed_percent): (u64, u64),
    books: (&Client, &TableName),
) {
    let mut clerks: Vec<Clerk> = (0..=CLERKS).map(|_| Clerk::new(&mut cast, table)).collect();
    let mut first = clerks.pop().expect("there are some");
    first.open().await;
    let (mut working, mix) = (Vec::new(), *cast.random.pick(&MIXES));
    for mut clerk in clerks {
        working.push(async move { clerk.work(pace_ms, mix, unnamed_percent).await });
    }
    futures::future::join_all(working).await;
    first.close(books).await;
}

/// Creates the table, however long that takes.
async fn create(cast: &Cast, table: &str, partitions: u32, stream: Option<StreamViewType>) {
    let client = cast.shared.client(cast.seed);
    let table = NewTable {
        name: TableName::parse(table).expect("a good name"),
        key: KeySchema { partition: KeyAttribute { name: name("id"), kind: KeyType::S }, sort: None },
        indexes: Vec::new(),
        stream,
        partitions,
        retention_ms: 0,
    };
    while let Err(error) = client.create_table(&table).await {
        if error.kind() == Kind::Rejected {
            return; // an earlier attempt has created it
        }
        tokio::time::sleep(AGAIN).await;
    }
}

fn account(number: u64) -> String {
    format!("account-{number}")
}

/// The number in an attribute of an item.
fn number_of(item: &Value, attribute: &str) -> i64 {
    item[attribute]["N"].as_str().and_then(|text| text.parse().ok()).expect("it has this number")
}

impl Clerk {
    fn new(cast: &mut Cast, table: &str) -> Self {
        let sdk = Sdk {
            nodes: cast.shared.plan().nodes,
            random: Random::new(cast.random.next(), "sdk"),
            timeout: Duration::from_millis(*cast.random.pick(&[300, 1_000, 4_000, 12_000])),
            attempts: cast.random.between(1, 4) as u32,
            connection: None,
        };
        let random = Random::new(cast.random.next(), "clerk");
        Self {
            shared: cast.shared.clone(),
            bank: cast.number,
            table: table.to_owned(),
            sdk,
            random,
            held: None,
        }
    }

    fn add(&self, id: &str, amount: i64) -> Value {
        json!({"Update": {
            "TableName": self.table, "Key": {"id": {"S": id}}, "UpdateExpression": "ADD n :n",
            "ExpressionAttributeValues": {":n": {"N": amount.to_string()}},
        }})
    }

    fn put(&self, id: &str, n: i64) -> Value {
        json!({"Put": {"TableName": self.table, "Item": {"id": {"S": id}, "n": {"N": n.to_string()}}}})
    }

    /// Does writes together.
    async fn transact(&mut self, actions: Vec<Value>) -> Settled {
        let call = self.begin(&actions);
        self.complete(call).await
    }

    fn begin(&mut self, actions: &[Value]) -> Call {
        let token = format!("{:032x}", u128::from(self.random.next()));
        let body = json!({"TransactItems": actions, "ClientRequestToken": token});
        self.sdk.begin("TransactWriteItems", &body)
    }

    async fn complete(&mut self, call: Call) -> Settled {
        match self.sdk.complete(call).await.0 {
            Answer::Done(_) => Settled::Done,
            Answer::Failed => Settled::Not,
            Answer::Unknown => {
                self.shared.note_lingering();
                Settled::Perhaps
            }
            Answer::Refused(why) if why.starts_with(CANCELLED) => Settled::Not,
            Answer::Refused(why) => panic!("a good transaction was refused: {why}"),
        }
    }

    /// Fills the accounts, and calls both doctors.
    async fn open(&mut self) {
        let accounts = (0..ACCOUNTS).map(|number| self.put(&account(number), OPENING));
        let all = accounts.chain(DOCTORS.map(|doctor| self.put(doctor, 1))).collect::<Vec<_>>();
        while self.transact(all.clone()).await != Settled::Done {
            tokio::time::sleep(AGAIN).await;
        }
    }

    async fn work(&mut self, pace_ms: u64, [transfers, leaves, returns]: [u64; 3], unnamed_percent: u64) {
        const OPERATIONS: u64 = 150;
        for _ in 0..OPERATIONS {
            if self.shared.stage() != crate::actors::stage::Stage::Acting {
                return;
            }
            let draw = if self.shared.is_lull() { 99 } else { self.random.below(100) };
            match draw {
                _ if draw < transfers => self.transfer(unnamed_percent).await,
                _ if draw < transfers + leaves => self.leave().await,
                _ if draw < transfers + leaves + returns => {
                    let both = DOCTORS.map(|doctor| self.put(doctor, 1)).to_vec();
                    self.transact(both).await;
                    if let Some(mut held) = self.held.take() {
                        self.sdk.attempt(&mut held, 0).await;
                        self.shared.note_lingering();
                    }
                }
                _ => self.look().await,
            }
            let pause = Duration::from_micros(self.random.between(0, pace_ms * 1_000));
            tokio::time::sleep(pause).await;
        }
    }

    /// Moves money.
    async fn transfer(&mut self, unnamed_percent: u64) {
        let from = self.random.below(ACCOUNTS);
        let to = (from + self.random.between(1, ACCOUNTS - 1)) % ACCOUNTS;
        let (number, amount) = (self.shared.number(), self.random.between(1, 9).cast_signed());
        let mut actions = vec![
            self.add(&account(from), -amount),
            self.add(&account(to), amount),
            self.put(&format!("receipt-{number}"), amount),
        ];
        let first = self.random.below(3) as usize;
        actions.swap(0, first);
        let is_held_up = self.held.is_none() && self.random.percent(20);
        if is_held_up {
            // So the repeated attempt is often cancelled, and the first would not be when it arrives.
            actions.push(self.on_call(0));
        }
        let mut call = self.begin(&actions);
        if is_held_up {
            self.held = Some(call.hold_up());
        } else if number % 100 < unnamed_percent {
            call = self.sdk.begin("TransactWriteItems", &json!({"TransactItems": actions})).unnamed();
        }
        let settled = self.complete(call).await;
        let transfer = Transfer { bank: self.bank, number, from, to, amount, settled };
        tracing::debug!(?transfer, "a transfer");
        self.shared.history(|history| history.transfers.push(transfer));
    }

    /// One doctor leaves, if the other is on call.
    async fn leave(&mut self) {
        let leaves = self.random.below(2) as usize;
        let actions = vec![self.put(DOCTORS[leaves], 0), self.on_call(1 - leaves)];
        self.transact(actions).await;
    }

    fn on_call(&self, doctor: usize) -> Value {
        json!({"ConditionCheck": {
            "TableName": self.table, "Key": {"id": {"S": DOCTORS[doctor]}}, "ConditionExpression": "n = :one",
            "ExpressionAttributeValues": {":one": {"N": "1"}},
        }})
    }

    /// Reads all accounts and doctors together.
    async fn look(&mut self) {
        let ids = (0..ACCOUNTS).map(account).chain(DOCTORS.map(str::to_owned));
        let gets = ids.map(|id| json!({"Get": {"TableName": self.table, "Key": {"id": {"S": id}}}}));
        let body = json!({"TransactItems": gets.collect::<Vec<_>>()});
        let Answer::Done(answer) = self.sdk.call("TransactGetItems", &body).await.0 else { return };
        let all = answer["Responses"].as_array().expect("it has answers").iter();
        let all: Vec<i64> = all.map(|answer| number_of(&answer["Item"], "n")).collect();
        let (accounts, doctors) = all.split_at(ACCOUNTS as usize);
        self.note(Statement {
            bank: self.bank,
            answered: now(),
            accounts: accounts.to_vec(),
            on_call: doctors.iter().sum(),
            receipts: None,
            counted: None,
        });
    }

    fn note(&self, statement: Statement) {
        tracing::debug!(?statement, "a look at all accounts");
        self.shared.history(|history| history.statements.push(statement));
    }

    /// Waits until the items of transfers with an unknown result are not locked: a scan would show them as they were before.
    async fn until_finished(&mut self, time_limit: Duration) {
        let ids: BTreeSet<String> = self.shared.history(|history| {
            let open =
                history.transfers.iter().filter(|it| it.bank == self.bank && it.settled == Settled::Perhaps);
            open.flat_map(|it| [format!("receipt-{}", it.number), account(it.from), account(it.to)]).collect()
        });
        for id in ids {
            let body =
                json!({"TransactItems": [{"Get": {"TableName": self.table, "Key": {"id": {"S": id}}}}]});
            self.insist(("TransactGetItems", &body), id, (now(), time_limit)).await;
        }
    }

    /// Repeats a call about an item until it succeeds, or the item counts as stuck.
    async fn insist(
        &mut self,
        (operation, body): (&'static str, &Value),
        id: String,
        (since, time_limit): (u64, Duration),
    ) {
        while !matches!(self.sdk.call(operation, body).await.0, Answer::Done(_)) {
            if Duration::from_micros(now() - since) > time_limit {
                return self.shared.history(|history| history.stuck.push(id));
            }
            tokio::time::sleep(AGAIN).await;
        }
    }

    /// Once all faults are over: waits until no item is locked, and reads everything.
    async fn close(&mut self, (client, ledger): (&Client, &TableName)) {
        self.sdk.timeout = CLOSING_ATTEMPT;
        let ended = now();
        let time_limit = self.shared.plan().scaled(LATE);
        for id in (0..ACCOUNTS).map(account).chain(DOCTORS.map(str::to_owned)) {
            let body = json!({
                "TableName": self.table, "Key": {"id": {"S": id}}, "UpdateExpression": "SET closed = :one",
                "ExpressionAttributeValues": {":one": {"N": "1"}},
            });
            self.insist(("UpdateItem", &body), id, (ended, time_limit)).await;
        }
        // Nodes may still work on a transaction that its client has given up.
        tokio::time::sleep(self.shared.plan().scaled(LINGERING)).await;
        self.until_finished(time_limit).await;
        let (mut accounts, mut on_call, mut receipts) = (vec![0; ACCOUNTS as usize], 0, BTreeSet::new());
        let mut start = Value::Null;
        loop {
            let mut body = json!({"TableName": self.table, "ConsistentRead": true});
            if !start.is_null() {
                body["ExclusiveStartKey"] = start.clone();
            }
            let Answer::Done(page) = self.sdk.call("Scan", &body).await.0 else {
                tokio::time::sleep(AGAIN).await;
                continue;
            };
            for item in page["Items"].as_array().expect("a page has items") {
                let id = item["id"]["S"].as_str().expect("items have an id");
                let (kind, number) = id.split_once('-').expect("ids have a number");
                let number: u64 = number.parse().expect("it is one");
                match kind {
                    "account" => accounts[number as usize] = number_of(item, "n"),
                    "receipt" => drop(receipts.insert(number)),
                    _ => on_call += number_of(item, "n"),
                }
            }
            start = page["LastEvaluatedKey"].clone();
            if start.is_null() {
                break;
            }
        }
        // The bookkeepers need a while for the last ones.
        let ended = now();
        let has_missed = || self.shared.history(|history| history.uncounted.contains(&self.bank));
        let is_over = || {
            // After a gap, the count is not judged. Otherwise a vanished member must have lost its shards first.
            let limit = if has_missed() { time_limit } else { time_limit.max(VANISHED_MEMBER) };
            Duration::from_micros(now() - ended) >= limit
        };
        let mut in_books = counted(client, ledger).await;
        while in_books != Some(receipts.len() as u64) && !is_over() {
            tokio::time::sleep(AGAIN).await;
            in_books = counted(client, ledger).await.or(in_books);
        }
        let (bank, answered) = (self.bank, now());
        let receipts = Some(receipts);
        let counted = in_books.filter(|_| !has_missed());
        self.note(Statement { bank, answered, accounts, on_call, receipts, counted });
    }
}
