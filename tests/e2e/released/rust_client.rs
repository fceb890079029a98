//! A program that uses every function of the Rust client as released from 0.2 to 0.5. Only add to it: if it has to be edited to
//! compile, so do the programs of users.
//!
//! It relies on what the documentation promises, and on no more:
//! - Hand-written input structs are full literals, so a new field breaks them.
//! - Generated messages end with `..Default::default()`, because protos grow.
//! - Results are only read, and matches on them and on errors have a wildcard, because they grow, too.

#![allow(
    clippy::needless_update,
    unreachable_patterns,
    reason = "for fields and variants that are added later"
)]

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::TryStreamExt;
use prost::Message;
use tonic::Code;
use watertable::client::{
    AccessKey, AccessKeyChange, AccessKeySecret, Answer, AuditEvent, Authorities, BatchGet, BatchWrite,
    Client, ClusterStatus, Consumed, ConsumedBatch, ConsumedCapacity, Consumer, ConsumerMember,
    ConsumerPhase, ConsumerShard, ConsumerStart, Consumption, Credentials, Delivery, Error, EventName,
    Executed, Expression, FailedRecord, Got, Index, IndexKind, IndexStatus, Invitation, Kind, Method,
    NewAccessKey, NewTable, NewTrigger, OpenConsumer, Options, Page, Partition, Prepared, Query, ReadOptions,
    Record, RecordsPage, Redriven, ReturnConsumedCapacity, ReturnValues, Scan, Select, SequenceNumber, Shard,
    Start, StartingPosition, Statement, Stream, StreamName, StreamStatus, StreamViewType, Subscription,
    Table, TableIndex, TableStatus, Transaction, Trigger, TriggerChange, TriggerFilters, TriggerSettings,
    TriggerShard, WriteOptions, Written,
};
use watertable::client::{
    Backup, BackupRestore, BackupStatus, ClusterPlan, MomentRestore, RecoveryWindow, Restore, RestoreStatus,
};
use watertable::client::{
    BackupList, PlannedTable, RecordSelection, RestorePlan, RestoreQuery, RetentionChange, Search,
    SearchPage, Undo, UndoItem, UndoOutcome, UndoPhase, UndoReport, UndoRequest, UnplannedTable, WindowList,
};
use watertable::client::{
    ConsumerDelivery, HandlerError, OnError, ProcessError, Processor, SearchResult, TableVectorIndex,
    UndoConflict, VectorIndex, VectorSearch, Writer,
};
use watertable::model::id::{GroupId, NodeId};
use watertable::model::vector::DistanceFunction;
use watertable::model::{
    AttributeName, AttributeValue, HashRange, Item, KeyAttribute, KeySchema, KeyType, Projected, TableName,
};
use watertable::rpc::{TcpConnector, wire::v1};

use super::function::Function;
use crate::support::cluster::{Cluster, PATIENCE, until};

type Outcome<T = ()> = Result<T, Box<dyn std::error::Error + Send + Sync>>;

/// Does not compile unless the structs have these public fields, with these types.
macro_rules! assert_fields {
    ($($name:ty { $($field:ident: $kind:ty),* $(,)? })*) => {
        $(const _: fn(&$name) = |value| { $(let _: &$kind = &value.$field;)* };)*
    };
}

assert_fields! {
    Answer { code: Code, reason: String, message: String, item: Option<Item> }
    ConsumedBatch {
        shard_id: String, records: Vec<Record>, copied: Vec<Item>, copy_end: bool, shard_end: bool, gap: bool,
        at_risk: bool, position: Option<String>,
    }
    Executed { items: Vec<Item>, next: Option<String> }
    Got { item: Option<Item>, capacity: Option<ConsumedCapacity> }
    Page { items: Vec<Item>, count: u32, scanned: u32, next: Option<Item>, capacity: Option<ConsumedCapacity> }
    Partition {
        group: GroupId, range: HashRange, replicas: Vec<NodeId>, leader: Option<NodeId>,
        leader_address: Option<String>,
    }
    Prepared { method: Method, body: Bytes }
    Record {
        event_id: String, event_name: EventName, sequence_number: SequenceNumber, created_ms: u64, keys: Item,
        new_image: Option<Item>, old_image: Option<Item>, size_bytes: u64, is_expiry: bool,
        transaction: Option<(String, u32)>,
    }
    RecordsPage { records: Vec<Record>, next: Option<String> }
    Shard { id: String, starting: SequenceNumber, ending: Option<SequenceNumber>, parent: Option<String> }
    Stream {
        arn: String, label: String, status: StreamStatus, view_type: StreamViewType, created_ms: u64,
        table: TableName, key: KeySchema, shards: Vec<Shard>,
    }
    StreamName { arn: String, table: TableName, label: String }
    Table {
        name: TableName, id: String, arn: String, status: TableStatus, key: KeySchema, created_ms: u64,
        stream: Option<StreamViewType>, latest_stream_arn: Option<String>, latest_stream_label: Option<String>,
        indexes: Vec<TableIndex>, time_to_live: Option<AttributeName>, partitions: Vec<Partition>,
        retention_ms: u64,
    }
    TableIndex {
        index: Index, status: IndexStatus, copied_percent: Option<u32>, items: Option<u64>, bytes: Option<u64>,
    }
    Written { attributes: Option<Item>, capacity: Option<ConsumedCapacity> }
    // The test of the protos pins all fields of generated messages.
    Consumer { members: Vec<ConsumerMember>, shards: Vec<ConsumerShard> }
    Trigger { shards: Vec<TriggerShard>, settings: Option<TriggerSettings> }
}

/// Programs move clients, results and errors between tasks.
const _: fn() = || {
    fn shareable<T: Clone + Send + Sync + 'static>() {}
    fn movable<T: Send + 'static>() {}
    shareable::<(Client, Error, Options, Table, Record, ConsumedBatch, Page, Prepared)>();
    movable::<(Consumption, Subscription, Transaction)>();
};

#[rustfmt::skip]
const _: &[Method] = &[
    Method::PUT_ITEM, Method::GET_ITEM, Method::UPDATE_ITEM, Method::DELETE_ITEM, Method::BATCH_WRITE_ITEM,
    Method::BATCH_GET_ITEM, Method::QUERY, Method::SCAN, Method::BUNDLE, Method::TRANSACT_WRITE_ITEMS,
    Method::TRANSACT_GET_ITEMS, Method::EXECUTE_STATEMENT, Method::EXECUTE_TRANSACTION, Method::CREATE_ACCESS_KEY,
    Method::LIST_ACCESS_KEYS, Method::UPDATE_ACCESS_KEY, Method::ROTATE_ACCESS_KEY, Method::DELETE_ACCESS_KEY,
    Method::CREATE_TABLE, Method::DESCRIBE_TABLE, Method::LIST_TABLES, Method::UPDATE_TABLE, Method::CREATE_INDEX,
    Method::DELETE_INDEX, Method::DELETE_TABLE, Method::LIST_STREAMS, Method::DESCRIBE_STREAM,
    Method::GET_SHARD_ITERATOR, Method::GET_RECORDS, Method::DISCARD_STREAM, Method::SUBSCRIBE, Method::CONSUME,
    Method::GET_CONSUMER, Method::LIST_CONSUMERS, Method::DELETE_CONSUMER, Method::CREATE_TRIGGER,
    Method::GET_TRIGGER, Method::LIST_TRIGGERS, Method::UPDATE_TRIGGER, Method::DELETE_TRIGGER,
    Method::REWIND_TRIGGER, Method::LIST_FAILURES, Method::REDRIVE_TRIGGER, Method::TEST_TRIGGER,
    Method::GET_CLUSTER_STATUS, Method::REMOVE_NODE, Method::CREATE_INVITATION, Method::ROTATE_SECRET,
    Method::LIST_AUDIT_EVENTS,
];

#[tokio::test]
async fn a_program_written_for_0_2_compiles_and_runs() -> Outcome {
    let cluster = Cluster::start(1).await;
    let address = cluster.nodes[0].address.clone();
    let client = Client::connect(vec![address.clone()], options(None))?;
    let table = create_table(&client).await?;
    let (name, stream) = (&table.name, table.latest_stream_arn.as_deref().ok_or("no stream")?);
    single_items(&client, name).await?;
    prepared_calls(&client, &table).await?;
    batches_and_transactions(&client, name).await?;
    pages(&client, name).await?;
    statements(&client).await?;
    let records = shard_iterators(&client, stream).await?;
    subscriptions(&client, stream, &records).await?;
    consumers(&client, name, &records).await?;
    triggers(&client, name).await?;
    alter_and_delete_table(&client, name, stream).await?;
    administration(&client, &address).await
}

fn options(credentials: Option<Credentials>) -> Options {
    Options {
        channels_per_node: 1,
        bundles: true,
        deadline: PATIENCE,
        connect_timeout: PATIENCE,
        fails_fast: false,
        credentials,
        cluster_secret: None,
        authorities: None::<Authorities>,
        seed: Some(1),
    }
}

fn attribute(name: &str) -> AttributeName {
    name.parse().expect("a name")
}

fn number(value: u64) -> AttributeValue {
    AttributeValue::N(value.into())
}

fn key(at: u64) -> Item {
    [(attribute("id"), AttributeValue::S("a".into())), (attribute("at"), number(at))].into_iter().collect()
}

fn order(at: u64, total: u64) -> Item {
    key(at).into_iter().chain([(attribute("total"), number(total))]).collect()
}

async fn create_table(client: &Client) -> Outcome<Table> {
    let total = KeyAttribute { name: attribute("total"), kind: KeyType::N };
    let new = NewTable {
        name: "orders".parse()?,
        key: KeySchema {
            partition: KeyAttribute { name: attribute("id"), kind: KeyType::S },
            sort: Some(KeyAttribute { name: attribute("at"), kind: KeyType::N }),
        },
        indexes: vec![Index::local("by-total".parse()?, total)],
        stream: Some(StreamViewType::NewAndOldImages),
        partitions: 1,
        retention_ms: 3_600_000,
    };
    assert_eq!(client.create_table(&new).await?.key, new.key);
    let table = client.wait_active(&new.name, PATIENCE).await?;
    assert_eq!((table.status, table.retention_ms), (TableStatus::Active, new.retention_ms));
    assert_eq!(client.describe_table(&new.name).await?.id, table.id);
    assert_eq!(client.list_tables().await?, [new.name]);
    Ok(table)
}

async fn single_items(client: &Client, table: &TableName) -> Outcome {
    let if_new = WriteOptions {
        condition: Some(Expression::not_exists(&attribute("id"))),
        return_values: ReturnValues::Unspecified,
        show_rejected: true,
        capacity: ReturnConsumedCapacity::Total,
    };
    assert!(client.put_item(table, &order(1, 10), if_new.clone()).await?.capacity.is_some());
    let error = client.put_item(table, &order(1, 11), if_new).await.expect_err("the item exists");
    assert!(error.is_condition_failed() && !error.is_not_found() && !error.is_acknowledgement_refused());
    assert_eq!((error.item(), error.code()), (Some(&order(1, 10)), Code::FailedPrecondition));
    assert_eq!((error.reason(), error.message()), (&*error.answer().reason, &*error.answer().message));
    let kind = match &error {
        Error::Invalid(_) => Kind::Invalid,
        Error::Rejected(_) => Kind::Rejected,
        Error::Unavailable(_) => Kind::Unavailable,
        Error::Unknown(_) => Kind::Unknown,
        Error::Fatal(_) => Kind::Fatal,
        _ => return Err(error.into()),
    };
    assert_eq!((kind, kind.name()), (error.kind(), "rejected"));

    let add = Expression {
        text: "ADD #total :more".to_owned(),
        names: BTreeMap::from([("#total".to_owned(), "total".to_owned())]),
        values: BTreeMap::from([(":more".to_owned(), number(5))]),
    };
    assert_eq!(Expression::new("ADD #total :more").name("#total", "total").value(":more", number(5)), add);
    let returning = |return_values| WriteOptions { return_values, ..WriteOptions::default() };
    let updated = client.update_item(table, &key(1), Some(add), returning(ReturnValues::AllNew)).await?;
    assert_eq!(updated.attributes, client.get_item(table, &key(1), true).await?);
    let keys_only = ReadOptions {
        consistent: true,
        projection: Some(Expression::attributes(&[attribute("id"), attribute("at")])),
        capacity: ReturnConsumedCapacity::Indexes,
    };
    assert_eq!(client.get_item_with(table, &key(1), keys_only).await?.item, Some(key(1)));
    let deleted = client.delete_item(table, &key(1), returning(ReturnValues::AllOld)).await?;
    assert_eq!(deleted.attributes, Some(order(1, 15)));
    Ok(())
}

async fn prepared_calls(client: &Client, table: &Table) -> Outcome {
    let (name, hash) = (&table.name, table.key.key_of_key(&key(2))?.hash());
    let put = Prepared::put(name, &order(2, 20), WriteOptions::default())?;
    let update = Prepared::update(name, &key(2), None, WriteOptions::default())?;
    for call in [put, update] {
        client.send_prepared(call.method, name, hash, call.body).await?;
    }
    let get = Prepared::get(name, &key(2), ReadOptions { consistent: true, ..ReadOptions::default() })?;
    let response: Bytes = client.send_prepared_anywhere(get.method, get.body).await?;
    assert!(v1::GetItemResponse::decode(response)?.item.is_some());
    assert_eq!(Prepared::delete(name, &key(2), WriteOptions::default())?.method, Method::DELETE_ITEM);
    let part = Prepared::batch_part(&BatchWrite::Delete(name.clone(), key(2)));
    client.send_prepared_anywhere(part.method, part.body).await?;
    assert_eq!(client.get_item(name, &key(2), true).await?, None);
    Ok(())
}

/// Leaves the orders 1 to 3, with the totals 30, 20 and 10.
async fn batches_and_transactions(client: &Client, table: &TableName) -> Outcome {
    let puts = [order(2, 0), order(3, 10), order(4, 0)].map(|item| BatchWrite::Put(table.clone(), item));
    client.batch_write(&puts).await?;
    let get =
        BatchGet { table: table.clone(), keys: vec![key(3), key(9)], consistent: true, projection: None };
    assert_eq!(client.batch_get(&[get]).await?, [(table.clone(), order(3, 10))]);

    let total: Item = [(attribute("total"), number(20))].into_iter().collect();
    let assign = Expression::assign(&total, &[attribute("absent")]).ok_or("nothing to assign")?;
    let transaction: Transaction = client.transaction().token("once").put(table, &order(1, 30), None);
    let transaction = transaction.update(table, &key(2), assign, None).delete(table, &key(4), None);
    transaction.check(table, &key(3), Expression::exists(&attribute("id"))).commit().await?;
    let keys = [(table.clone(), key(2)), (table.clone(), key(4))];
    assert_eq!(client.transact_get(&keys).await?, [Some(order(2, 20)), None]);
    Ok(())
}

async fn pages(client: &Client, table: &TableName) -> Outcome {
    let query = Query {
        key: Expression::partition(&attribute("id"), AttributeValue::S("a".into())),
        index: Some("by-total".parse()?),
        filter: None,
        projection: None,
        reverse: false,
        limit: Some(2),
        start: None,
        consistent: true,
        select: Select::AllAttributes,
        capacity: ReturnConsumedCapacity::Unspecified,
    };
    let page = client.query(table, query.clone()).await?;
    assert_eq!((page.items, page.next.is_some()), (vec![order(3, 10), order(2, 20)], true));
    let all: Vec<Page> = client.query_all(table, query).try_collect().await?;
    assert_eq!(all.iter().map(|page| page.count).sum::<u32>(), 3);

    let scan = Scan {
        index: None,
        filter: Some(Expression::new("#total > :min").name("#total", "total").value(":min", number(10))),
        projection: None,
        segment: Some((0, 1)),
        limit: None,
        start: Some(key(1)),
        consistent: true,
        select: Select::Count,
        capacity: ReturnConsumedCapacity::Unspecified,
    };
    let page = client.scan(table, scan).await?;
    assert_eq!((page.count, page.scanned), (1, 2));
    let all: Vec<Page> = client.scan_all(table, Scan::default()).try_collect().await?;
    assert_eq!(all.into_iter().flat_map(|page| page.items).count(), 3);
    Ok(())
}

async fn statements(client: &Client) -> Outcome {
    let text = r#"SELECT * FROM orders WHERE id = 'a' AND "at" = ?"#;
    let select = Statement {
        text: text.to_owned(),
        parameters: vec![number(1)],
        consistent: true,
        limit: None,
        next: None,
    };
    assert_eq!(client.execute(&select).await?.items, [order(1, 30)]);
    assert_eq!(client.execute_together(&[Statement::new(text).with(number(2))]).await?, [Some(order(2, 20))]);
    Ok(())
}

/// Returns all records of the stream.
async fn shard_iterators(client: &Client, arn: &str) -> Outcome<Vec<Record>> {
    let stream = client.describe_stream(arn).await?;
    assert_eq!(client.list_streams(Some(&stream.table)).await?[0].arn, arn);
    let iterator = async |start: Start| client.shard_iterator(arn, &stream.shards[0].id, &start).await;
    let records = client.get_records(&iterator(Start::TrimHorizon).await?, 1000).await?.records;
    let events: Vec<EventName> = records.iter().map(|record| record.event_name).collect();
    assert_eq!(events[..3], [EventName::Insert, EventName::Modify, EventName::Remove]);
    let first = SequenceNumber::new(records[0].sequence_number.as_str());
    assert!(first < records[1].sequence_number && first.to_string() == first.as_str());
    let starts = [Start::AtTimestamp(0), Start::At(first.clone()), Start::After(first), Start::Latest];
    for (start, skipped) in starts.into_iter().zip([0, 0, 1, records.len()]) {
        let page: v1::GetRecordsResponse =
            client.get_records_undecoded(&iterator(start).await?, 1000).await?;
        assert_eq!(page.records.len(), records.len() - skipped);
    }
    Ok(records)
}

async fn subscriptions(client: &Client, arn: &str, records: &[Record]) -> Outcome {
    let mut subscription = client.subscribe(arn, Start::TrimHorizon, BTreeMap::new()).await?;
    let (shard, first): (Arc<str>, Record) = subscription.next().await?.ok_or("it has ended")?;
    assert_eq!(first, records[0]);
    let mut positions: BTreeMap<String, SequenceNumber> = subscription.positions();
    assert!(positions.insert(shard.to_string(), first.sequence_number).is_some());

    let (mut resumed, mut rest) = (client.subscribe(arn, Start::TrimHorizon, positions).await?, Vec::new());
    while !resumed.caught_up() {
        match resumed.next_delivery().await?.ok_or("it has ended")? {
            Delivery::Records(_, records) => rest.extend(records),
            Delivery::Idle(id) | Delivery::ShardEnd(id) => assert_eq!(id, shard),
            _ => {}
        }
    }
    assert_eq!(rest, records[1..]);
    let mut undecoded = client.subscribe(arn, Start::TrimHorizon, BTreeMap::new()).await?;
    let response: v1::SubscribeResponse = undecoded.next_undecoded().await?.ok_or("it has ended")?;
    assert_eq!(response.shard_id, *shard);
    Ok(())
}

async fn next_batch(consumption: &mut Consumption) -> Outcome<ConsumedBatch> {
    loop {
        match consumption.next().await?.ok_or("it has ended")? {
            Consumed::Batch(batch) if !batch.records.is_empty() => return Ok(batch),
            Consumed::Opened { member_id: _, created, .. } => assert!(created),
            Consumed::Assigned(shard) | Consumed::Revoked(shard) => assert!(shard.starts_with("shardId-")),
            _ => {}
        }
    }
}

async fn consumers(client: &Client, table: &TableName, records: &[Record]) -> Outcome {
    let open = OpenConsumer {
        table_name: table.to_string(),
        name: "shipping".to_owned(),
        start: ConsumerStart::TrimHorizon.into(),
        credit: 1,
        transactions: true,
        ..Default::default()
    };
    let mut consumption = client.consume(open).await?;
    let first = next_batch(&mut consumption).await?;
    consumption.acknowledge(&first).await;
    let second = next_batch(&mut consumption).await?;
    client.transaction().acknowledge(&second).put(table, &order(5, 50), None).commit().await?;
    consumption.committed(&second).await;
    consumption.close().await;
    assert!(records.starts_with(&[first.records, second.records].concat()));
    assert_eq!(client.consumer(table, "shipping").await?.shards[0].phase(), ConsumerPhase::Stream);
    assert_eq!(client.list_consumers(Some(table)).await?.len(), 1);
    client.delete_consumer(table, "shipping").await?;
    Ok(())
}

async fn triggers(client: &Client, table: &TableName) -> Outcome {
    let function = Function::start().await;
    let failures = |name| KeyAttribute { name: attribute(name), kind: KeyType::S };
    let key_schema = KeySchema { partition: failures("TriggerId"), sort: Some(failures("FailureId")) };
    let name: TableName = "failures".parse()?;
    let new =
        NewTable { name, key: key_schema, indexes: vec![], stream: None, partitions: 1, retention_ms: 0 };
    client.wait_active(&client.create_table(&new).await?.name, PATIENCE).await?;
    let pattern = r#"{"dynamodb": {"Keys": {"at": {"N": ["6"]}}}}"#.to_owned();
    let settings = TriggerSettings {
        maximum_retry_attempts: Some(0),
        filters: Some(TriggerFilters { patterns: vec![pattern], ..Default::default() }),
        on_failure: Some("table:failures".to_owned()),
        ..Default::default()
    };
    let new = NewTrigger {
        table_name: table.to_string(),
        target: format!("http://{}/", function.address),
        starting_position: StartingPosition::Latest.into(),
        settings: Some(settings),
        enabled: Some(false),
        ..Default::default()
    };
    let id = client.create_trigger(&new).await?.trigger_id;
    assert_eq!(client.test_trigger(&id).await?, None::<String>);
    let poisoned = key(6).into_iter().chain([(attribute("poison"), AttributeValue::Null)]).collect();
    client.put_item(table, &poisoned, WriteOptions::default()).await?;
    client.rewind_trigger(&id, StartingPosition::AtTimestamp, Some(1)).await?;
    client
        .update_trigger(&TriggerChange { trigger_id: id.clone(), enabled: Some(true), ..Default::default() })
        .await?;
    assert!(client.trigger(&id).await?.enabled && client.list_triggers(Some(table)).await?.len() == 1);

    until("the record being given up", async || {
        let page: (Vec<FailedRecord>, Option<String>) = client.list_failures(&id, 10, None).await.ok()?;
        page.0.into_iter().next()
    })
    .await;
    function.repair();
    let redriven: Redriven = client.redrive_trigger(&id, 10, None).await?;
    assert_eq!((redriven.redriven, function.records("/").len()), (1, 1));
    client.delete_trigger(&id).await?;
    Ok(())
}

async fn alter_and_delete_table(client: &Client, table: &TableName, stream: &str) -> Outcome {
    let total = KeyAttribute { name: attribute("total"), kind: KeyType::N };
    let index = Index {
        name: "totals".parse()?,
        kind: IndexKind::Global,
        partition: vec![total.clone()],
        sort: Vec::new(),
        projected: Projected::All,
    };
    assert_eq!(Index::global(index.name.clone(), KeySchema { partition: total, sort: None }), index);
    client.create_index(table, &index).await?;
    let described = client.wait_index(table, &index.name, PATIENCE).await?;
    assert_eq!(described.index(&index.name).map(|it| it.status), Some(IndexStatus::Active));
    assert_eq!(client.describe_indexes(table).await?.len(), 2);
    client.delete_index(table, &index.name).await?;
    client.wait_active(table, PATIENCE).await?;

    let expires = attribute("expires");
    assert_eq!(client.update_time_to_live(table, Some(&expires)).await?.time_to_live, Some(expires));
    client.wait_active(table, PATIENCE).await?;
    client.update_stream(table, None).await?;
    assert_eq!(client.wait_active(table, PATIENCE).await?.stream, None);
    client.discard_stream(stream).await?;
    client.delete_table(table).await?;
    client.wait_deleted(table, PATIENCE).await?;
    assert!(client.describe_table(table).await.is_err_and(|error| error.is_not_found()));
    Ok(())
}

async fn administration(anonymous: &Client, address: &str) -> Outcome {
    let named = |name: &str| NewAccessKey { name: Some(name.to_owned()), ..Default::default() };
    let secret: AccessKeySecret = anonymous.create_access_key(named("admin")).await?;
    let credentials: Credentials =
        format!("{}:{}", secret.access_key_id, secret.secret_access_key).parse()?;
    assert_eq!(credentials.reveal(), (&*secret.access_key_id, &*secret.secret_access_key));
    assert_eq!(credentials.sign("/", address, 0).0, "19700101T000000Z");
    let client =
        Client::connect_over(Arc::new(TcpConnector), vec![address.to_owned()], options(Some(credentials)))?;
    assert_eq!(client.addresses(), [address]);

    let other = client.create_access_key(named("other")).await?.access_key_id;
    let policy =
        r#"{"Version": "2012-10-17", "Statement": [{"Effect": "Deny", "Action": "*", "Resource": "*"}]}"#;
    for change in [AccessKeyChange::Policy(policy.to_owned()), AccessKeyChange::Disabled(true)] {
        client.update_access_key(&other, change).await?;
    }
    assert_eq!(client.rotate_access_key(&other, Duration::ZERO).await?.access_key_id, other);
    let keys: Vec<AccessKey> = client.list_access_keys().await?;
    assert_eq!(keys.iter().filter(|key| key.disabled).count(), 1);
    client.delete_access_key(&other).await?;
    let is_deletion = |event: &AuditEvent| event.operation == "DeleteAccessKey";
    until("the audit event", async || client.audit_events().await.ok()?.into_iter().find(is_deletion)).await;

    let status: ClusterStatus = client.cluster_status().await?;
    assert_eq!(client.cluster_status_of(address).await?.cluster_id, status.cluster_id);
    assert!(client.remove_node(status.node_id).await.is_err(), "the only node");
    // These need a cluster with TLS, so they are only compiled.
    let _ = async || -> Outcome<Invitation> {
        client.rotate_secret().await?;
        Ok(client.create_invitation(PATIENCE).await?)
    };
    let _: fn() -> Authorities = Authorities::of_machine;
    assert!(Authorities::from_pem(b"no certificate").is_none());
    Ok(())
}

// What 0.3 has added.

assert_fields! {
    Table { splits_pending: u32 }
}

#[rustfmt::skip]
const _: &[Method] = &[
    Method::SPLIT_TABLE, Method::GET_PLAN, Method::UPDATE_PLANNER, Method::RECOVER_PARTITION, Method::CREATE_BACKUP,
    Method::DESCRIBE_BACKUP, Method::LIST_BACKUPS, Method::DELETE_BACKUP, Method::UPDATE_CONTINUOUS_BACKUPS,
    Method::LIST_RECOVERY_WINDOWS, Method::RESTORE_TABLE_FROM_BACKUP, Method::RESTORE_TABLE_TO_POINT_IN_TIME,
    Method::DESCRIBE_RESTORE, Method::LIST_RESTORES, Method::CANCEL_RESTORE, Method::RESET_ARCHIVE,
];

#[tokio::test]
async fn a_program_written_for_0_3_compiles_and_runs() -> Outcome {
    let cluster = Cluster::start(1).await;
    let client = Client::connect(vec![cluster.nodes[0].address.clone()], options(None))?;
    let table = create_table(&client).await?.name;
    client.put_item(&table, &order(1, 10), WriteOptions::default()).await?;
    splits_and_plans(&client, &table).await?;
    backups(&client, &table).await
}

async fn splits_and_plans(client: &Client, table: &TableName) -> Outcome {
    assert_eq!(client.split_table(table, Some(2)).await?, 2_u32);
    let is_split = |table: &Table| table.splits_pending == 0 && table.partitions.len() == 2;
    let split = until("the split", async || client.describe_table(table).await.ok().filter(is_split)).await;
    let recovery: Result<v1::RecoverPartitionResponse, Error> =
        client.recover_partition(split.partitions[0].group.0, false).await;
    assert!(recovery.is_err(), "it has its majority");

    client.set_planner_paused(true).await?;
    client.set_automatic_splits(false).await?;
    let plan: ClusterPlan = client.cluster_plan().await?;
    assert!(plan.paused && !plan.automatic_splits);
    Ok(())
}

async fn backups(client: &Client, table: &TableName) -> Outcome {
    let window: Option<RecoveryWindow> =
        client.set_recovery(table, Some(Duration::from_secs(86_400))).await?;
    assert_eq!(window.map(|window| window.period_ms), Some(86_400_000));
    let is_ready = |window: &RecoveryWindow| window.ready;
    until("the window", async || client.recovery_windows(Some(table)).await.ok()?.into_iter().find(is_ready))
        .await;
    let arn = client.create_backup(table, "first").await?.backup_arn;
    let is_available = |backup: &Backup| backup.status() == BackupStatus::Available;
    let backup =
        until("the backup", async || client.describe_backup(&arn).await.ok().filter(is_available)).await;
    assert_eq!(client.list_backups(Some(table)).await?, [backup]);

    let from_backup =
        BackupRestore { backup_arn: arn.clone(), target_table_name: "then".to_owned(), ..Default::default() };
    let from_moment = MomentRestore {
        source_table_name: table.to_string(),
        target_table_name: "now".to_owned(),
        ..Default::default()
    };
    for restore in [client.restore_backup(&from_backup).await?, client.restore_moment(&from_moment).await?] {
        let target: TableName = restore.target_table_name.parse()?;
        let is_complete = |restore: &Restore| restore.status() == RestoreStatus::Completed;
        until("the restore", async || client.describe_restore(&target).await.ok().filter(is_complete)).await;
        client.wait_active(&target, PATIENCE).await?;
        assert_eq!(client.get_item(&target, &key(1), true).await?, Some(order(1, 10)));
    }
    assert_eq!(client.list_restores().await?.len(), 2);
    assert!(client.cancel_restore(table).await.is_err(), "it is not being restored");
    assert_eq!(client.delete_backup(&arn).await?.backup_name, "first");
    assert_eq!(client.set_recovery(table, None).await?, None);
    Ok(client.reset_archive().await?)
}

// What 0.4 has added.

assert_fields! {
    ConsumedBatch { resolved_ms: Option<u64> }
    Record { committed_ms: u64 }
    RestorePlan { tables: Vec<PlannedTable>, left_out: Vec<UnplannedTable> }
    SearchPage {
        records: Vec<(String, Record)>, counts: Vec<v1::RecordCounts>, next: Option<String>, progress: f32,
        complete_from_ms: u64, complete_to_ms: Option<u64>,
    }
    UndoItem { key: Item, outcome: UndoOutcome, before: Option<Item>, after: Option<Item> }
    UndoReport {
        phase: UndoPhase, progress: f32, to_ms: u64, changes: u64, counts: BTreeMap<UndoOutcome, u64>,
        effects: v1::UndoEffects, items: Vec<UndoItem>,
    }
}

#[rustfmt::skip]
const _: &[Method] = &[
    Method::CANCEL_JOBS, Method::PLAN_RESTORE, Method::REWIND_CONSUMER, Method::SEARCH_RECORDS, Method::PLAN_UNDO,
    Method::UNDO,
];

const _: fn(&mut Consumption, v1::consume_request::Request) = |consumption, request| {
    let _: &dyn Future<Output = ()> = &consumption.send(request);
};

#[tokio::test]
async fn a_program_written_for_0_4_compiles_and_runs() -> Outcome {
    let cluster = Cluster::start(1).await;
    let address = &cluster.nodes[0].address;
    let client = Client::connect(vec![address.clone()], options(None))?;
    assert!(client.addresses().contains(address));
    assert!(!client.cluster_id_of(address).await?.is_empty());
    let table = create_table(&client).await?;
    let stream = table.latest_stream_arn.as_deref().ok_or("no stream")?;
    let change: RetentionChange =
        client.update_retention(&table.name, Duration::from_secs(7_200), false).await?;
    assert_eq!(change.previous_retention_ms, table.retention_ms);
    assert_eq!(client.describe_table(&table.name).await?.retention_ms, 7_200_000);
    client.put_item(&table.name, &order(1, 10), WriteOptions::default()).await?;
    let record = first_resolved_record(&client, stream).await?;
    search_and_undo(&client, stream, &record).await?;
    assert_eq!(client.get_item(&table.name, &key(1), true).await?, None);
    let rewound: Result<Consumer, Error> = client
        .rewind_consumer(&table.name, "absent", ConsumerStart::AtTimestamp, Some(record.created_ms))
        .await;
    assert!(rewound.is_err_and(|error| error.is_not_found()));
    restore_plans(&client, &table.name).await
}

async fn first_resolved_record(client: &Client, arn: &str) -> Outcome<Record> {
    let interval = Duration::from_millis(50);
    let mut subscription =
        client.subscribe_resolved(arn, Start::TrimHorizon, BTreeMap::new(), interval).await?;
    let (_, record) = subscription.next().await?.ok_or("it has ended")?;
    let deadline = tokio::time::Instant::now() + PATIENCE;
    while subscription.resolved_ms() < Some(record.committed_ms) {
        tokio::time::timeout_at(deadline, subscription.next_delivery()).await??.ok_or("it has ended")?;
    }
    Ok(record)
}

async fn search_and_undo(client: &Client, arn: &str, record: &Record) -> Outcome {
    let selection = Some(RecordSelection { from_ms: record.committed_ms, ..Default::default() });
    let mut search =
        Search { stream_arn: arn.to_owned(), selection: selection.clone(), ..Default::default() };
    let mut found = Vec::new();
    loop {
        let page = client.search_records(&search).await?;
        found.extend(page.records.into_iter().map(|(_, record)| record.new_image));
        search.page_token = page.next;
        if search.page_token.is_none() {
            break;
        }
    }
    assert_eq!(found, [Some(order(1, 10))]);

    let request = UndoRequest { stream_arn: arn.to_owned(), selection, ..Default::default() };
    assert_eq!(last_report(client.plan_undo(&request).await?).await?.changes, 1);
    assert_eq!(last_report(client.undo(&request).await?).await?.counts[&UndoOutcome::Restored], 1);
    Ok(())
}

async fn last_report(mut undo: Undo) -> Outcome<UndoReport> {
    loop {
        let report = undo.report().await?;
        if report.phase == UndoPhase::Complete {
            return Ok(report);
        }
    }
}

async fn restore_plans(client: &Client, table: &TableName) -> Outcome {
    client.set_recovery(table, Some(Duration::from_secs(86_400))).await?;
    let is_ready = |list: &WindowList| list.windows.iter().any(|window| window.ready);
    until("the window", async || client.window_list(Some(table)).await.ok().filter(is_ready)).await;
    let query = RestoreQuery { table_names: vec![table.to_string()], ..Default::default() };
    assert_eq!(client.plan_restore(&query).await?.tables.len(), 1);
    assert_eq!(client.backup_list(Some(table)).await?, BackupList::default());
    let cancelled: Result<Vec<String>, Error> = client.cancel_jobs(table, None::<&str>).await;
    assert!(cancelled.is_err_and(|error| error.is_not_found()));
    Ok(())
}

// What 0.5 has added.

assert_fields! {
    ConsumedBatch { recovered: bool, attempt: u32 }
    Record { writer: Option<Writer> }
    SearchResult { item: Item, score: f64 }
    Table { vector_indexes: Vec<TableVectorIndex>, records_writers: bool }
    TableVectorIndex {
        index: VectorIndex, status: IndexStatus, copied_percent: Option<u32>, items: Option<u64>, bytes: Option<u64>,
    }
    UndoConflict { current: Option<Item>, attributes: Vec<String>, overwritten_attributes: Vec<String>, resolvable: bool }
    UndoItem { conflict: Option<UndoConflict> }
    UndoReport { resolvable_conflicts: u64 }
    VectorIndex {
        name: TableName, attribute: AttributeName, dimensions: u32, function: DistanceFunction,
        partition: Option<KeyAttribute>, filters: Vec<KeyAttribute>, projected: Projected,
    }
    VectorSearch {
        index: TableName, vector: Vec<f32>, top_k: u32, condition: Option<Expression>, projection: Option<Expression>,
    }
}

#[rustfmt::skip]
const _: &[Method] = &[
    Method::SEARCH_VECTORS, Method::RESTORE_ACCESS_KEYS, Method::REPORT_SINK, Method::START_SCRUB, Method::GET_SCRUBS,
];

const _: &[DistanceFunction] =
    &[DistanceFunction::Cosine, DistanceFunction::Euclidean, DistanceFunction::DotProduct];
const _: &[OnError] = &[OnError::Retry, OnError::Skip, OnError::Stop];
const _: &[ConsumerDelivery] = &[ConsumerDelivery::Pull, ConsumerDelivery::Sequential];
const _: fn(&Error) -> bool = Error::lacks_records;
const _: fn(&ProcessError) -> bool =
    |error| matches!(error, ProcessError::Client(_) | ProcessError::Gap | ProcessError::Handler(_));

const _: fn(&Client, &TableName) = |client, table| {
    let _: &dyn Future<Output = Result<(), Error>> =
        &client.report_sink(table, "sink", v1::SinkReport::default());
    let _: &dyn Future<Output = Result<Option<u64>, Error>> = &client.count_sink_retries(table, "sink", None);
    let _: &dyn Future<Output = Result<v1::RestoreAccessKeysResponse, Error>> =
        &client.restore_access_keys("cluster");
    let _: &dyn Future<Output = Result<v1::StartScrubResponse, Error>> = &client.start_scrub();
    let _: &dyn Future<Output = Result<Vec<v1::NodeScrubs>, Error>> = &client.scrubs();
};

#[tokio::test]
async fn a_program_written_for_0_5_compiles_and_runs() -> Outcome {
    let cluster = Cluster::start(1).await;
    let client = Client::connect(vec![cluster.nodes[0].address.clone()], options(None))?;
    let table = create_table(&client).await?.name;
    assert!(client.record_writers(&table, true).await?.records_writers);
    client.put_item(&table, &order(1, 10), WriteOptions::default()).await?;
    process_after_a_failure(&client, &table).await?;
    vector_search(&client).await
}

async fn process_after_a_failure(client: &Client, table: &TableName) -> Outcome {
    let open = OpenConsumer {
        table_name: table.to_string(),
        name: "mailing".to_owned(),
        start: ConsumerStart::TrimHorizon.into(),
        ..Default::default()
    };
    let done = Arc::new(tokio::sync::Notify::new());
    let stop = done.clone().notified_owned();
    let processor: Processor =
        client.process(open).workers(2).skip_gaps().on_error(|_, _| OnError::Retry).stop_on(stop);
    let mut attempts = Vec::new();
    let handler = |batch: Arc<ConsumedBatch>| {
        attempts.push(batch.attempt);
        let done = done.clone();
        async move {
            if batch.attempt == 1 {
                return Err(HandlerError::from("not yet"));
            }
            done.notify_one();
            Ok(())
        }
    };
    processor.run(handler).await?;
    assert_eq!(attempts, [1, 2]);
    Ok(())
}

async fn vector_search(client: &Client) -> Outcome {
    let new = NewTable {
        name: "notes".parse()?,
        key: KeySchema { partition: KeyAttribute { name: attribute("id"), kind: KeyType::S }, sort: None },
        indexes: Vec::new(),
        stream: None,
        partitions: 1,
        retention_ms: 3_600_000,
    };
    let near = VectorIndex::new("near".parse()?, attribute("vector"), 2);
    client.create_table_with_vector_indexes(&new, std::slice::from_ref(&near)).await?;
    client.wait_active(&new.name, PATIENCE).await?;
    let vector = AttributeValue::L(vec![number(3), number(0)]);
    let item: Item = key(1).into_iter().chain([(attribute("vector"), vector)]).collect();
    client.put_item(&new.name, &item, WriteOptions::default()).await?;
    let results = client.search_vectors(&new.name, VectorSearch::new(near.name.clone(), [1.0, 0.0])).await?;
    assert_eq!((&results[0].item, results[0].score), (&key(1), 0.0));
    let measured = client.measure_table(&new.name).await?;
    assert_eq!(measured.vector_index(&near.name).map(|known| &known.index), Some(&near));

    let mut far = VectorIndex::new("far".parse()?, attribute("vector"), 2);
    far.function = DistanceFunction::Euclidean;
    assert_eq!(client.create_vector_index(&new.name, &far).await?.vector_indexes.len(), 2);
    Ok(())
}
