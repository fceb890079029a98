//! Pins the name and shape of every request and response.

use serde_json::json;
use watertable_core::{
    catalog::MemberCommand,
    expression::ast::Projection,
    model::id::{NodeId, TransactionId, TriggerId},
    partition::{IndexFeedOrigin, KeyRange, PageLimits, ReaderId, Select, Write},
    stream::Start,
};

use super::*;

/// The requests as other versions define them. Never change a variant.
#[derive(Serialize)]
enum WireRequest {
    Write(Vec<Write>),
    Step(TransactionStep),
    Together(Vec<Bytes>),
    Unchanged { keys: Vec<Bytes>, since: u64 },
    OldestLock,
    Get { keys: Vec<Bytes>, projection: Option<Projection>, consistent: bool },
    Read { range: KeyRange, reverse: bool, limits: PageLimits, select: Select, consistent: bool },
    Locate { stream_ms: u64, start: Start },
    Records(RecordsRequest),
    Copy { behind: Option<Bytes>, items_max: usize, at_least: u64 },
    Count,
    LocalIndexSizes,
    Keep(Vec<(ReaderId, Option<Checkpoint>)>),
    Progress(ReaderId),
    Feed(IndexFeedBatch),
    Followed(GroupId),
    Command(Command),
    CatalogIndex,
    Vitals,
    Condition,
    Inventory,
    Load(u64),
    FunctionCalls(TriggerId),
    Turn(TurnRequest),
}

/// The responses as other versions define them. Never change a variant.
#[derive(Serialize)]
enum WireResponse {
    Write(Vec<Result<ItemWriteOutput, Error>>),
    Step(StepResult),
    Together(Option<(Vec<Option<Bytes>>, u64)>),
    Unchanged(bool),
    OldestLock(Option<u64>),
    Get(Vec<Option<ProjectedItem>>),
    Page(Page),
    Locate(Cursor),
    Records(ChangePage),
    Copied { index: u64, items: Vec<(Bytes, Bytes)>, is_last: bool },
    Count(u64, u64),
    LocalIndexSizes(BTreeMap<u8, IndexSize>),
    Kept,
    Progress(Option<Checkpoint>),
    Followed(Option<IndexFeedPosition>),
    Command(Outcome, u64),
    CatalogIndex(u64),
    Vitals(Vitals),
    Condition(Box<NodeReport>),
    Inventory(Inventory),
    Load(Vec<LoadSample>),
    FunctionCalls(Vec<FunctionCall>),
    Turn(bool),
}

use self::{WireRequest as In, WireResponse as Out};

/// Checks that `request` is encoded as `expected`, and that both messages survive being decoded and encoded again.
#[track_caller]
fn check<R: Request>(request: R, expected: WireRequest, response: WireResponse) {
    let expected = encode(&expected);
    assert_eq!(encode::<AnyRequest>(&request.into()), expected);
    assert_eq!(encode(&AnyRequest::from_message(&expected).unwrap()), expected);
    let response = encode(&Ok::<_, Error>(response));
    assert_eq!(R::encode_response(R::decode_response(&response).unwrap().unwrap()), response);
}

fn keys() -> Vec<Bytes> {
    vec![Bytes::from_static(b"key")]
}

#[test]
fn item_requests_keep_their_encoding() {
    let results = vec![Ok(ItemWriteOutput::default()), Err(Error::Conflict)];
    check(WriteItems(Vec::new()), In::Write(Vec::new()), Out::Write(results));
    check(
        GetItems { keys: keys(), projection: None, consistent: true },
        In::Get { keys: keys(), projection: None, consistent: true },
        Out::Get(vec![None, Some(ProjectedItem::default())]),
    );
    let range = || (std::ops::Bound::Included(Bytes::new()), std::ops::Bound::Unbounded);
    let limits = PageLimits { items_max: 1, bytes_max: 2 };
    check(
        ItemPageRequest {
            range: range(),
            reverse: true,
            limits,
            select: Select::default(),
            consistent: false,
        },
        In::Read { range: range(), reverse: true, limits, select: Select::default(), consistent: false },
        Out::Page(Page::default()),
    );
    check(CountItems, In::Count, Out::Count(1, 2));
    check(GetLocalIndexSizes, In::LocalIndexSizes, Out::LocalIndexSizes([(1, IndexSize::default())].into()));
}

#[test]
fn transaction_requests_keep_their_encoding() {
    let step = TransactionStep::Finish {
        attempt: TransactionId(1),
        keys: keys(),
        changes: Some(2),
        committed_ms: None,
    };
    check(step.clone(), In::Step(step), Out::Step(StepResult::Aborted));
    check(GetAtomically(keys()), In::Together(keys()), Out::Together(Some((vec![None], 1))));
    check(
        CheckUnchanged { keys: keys(), since: 1 },
        In::Unchanged { keys: keys(), since: 1 },
        Out::Unchanged(true),
    );
    check(GetOldestLock, In::OldestLock, Out::OldestLock(Some(1)));
}

#[test]
fn requests_of_log_readers_keep_their_encoding() {
    let (group, stream_ms, start) = (GroupId(1), 2, Start::Latest);
    check(
        Locate { stream_ms, start, sees_backlog: false },
        In::Locate { stream_ms, start },
        Out::Locate(Cursor::default()),
    );
    let records = RecordsRequest {
        last_index: None,
        timeline: None,
        due: None,
        sees_backlog: false,
        mark: None,
        wakes_at_any_entry: false,
        group,
        stream_ms,
        cursor: None,
        records_max: 3,
        bytes_max: 4,
        wait_ms: 5,
        consistent: true,
        opened: None,
    };
    check(records, In::Records(records), Out::Records(ChangePage::END));
    check(
        CopyRequest { after: None, items_max: 1, min_index: 2 },
        In::Copy { behind: None, items_max: 1, at_least: 2 },
        Out::Copied { index: 3, items: Vec::new(), is_last: true },
    );
    let reader = ReaderId { id: 1, stream_ms };
    check(SaveCheckpoints(vec![(reader, None)]), In::Keep(vec![(reader, None)]), Out::Kept);
    check(GetCheckpoint(reader), In::Progress(reader), Out::Progress(None));
    let origin = IndexFeedOrigin { source: group, position: IndexFeedPosition::default() };
    let feed = IndexFeedBatch { origin, after: None, entries: Vec::new() };
    check(feed.clone(), In::Feed(feed), Out::Followed(Some(IndexFeedPosition::default())));
    check(GetIndexPosition { source: group }, In::Followed(group), Out::Followed(None));
}

#[test]
fn catalog_requests_keep_their_encoding() {
    let command = Command::Member(MemberCommand::Leave { node: NodeId(1) });
    check(command.clone(), In::Command(command), Out::Command(Outcome::Node(NodeId(1)), 2));
    check(GetCatalogIndex, In::CatalogIndex, Out::CatalogIndex(1));
    let turn =
        json!({ "limit": { "queue": "q", "calls_max": 1, "grace_ms": 2 }, "call": 3, "phase": "Waiting" });
    let turn: TurnRequest = serde_json::from_value(turn).unwrap();
    check(turn.clone(), In::Turn(turn), Out::Turn(true));
}

#[test]
fn node_requests_keep_their_encoding() {
    check(GetVitals, In::Vitals, Out::Vitals(Vitals::default()));
    check(GetCondition, In::Condition, Out::Condition(Box::default()));
    let inventory = Inventory {
        version: "0.2.0".to_owned(),
        log_bytes: (1, 2),
        replicas: Vec::new(),
        unstarted: Vec::new(),
    };
    check(GetInventory, In::Inventory, Out::Inventory(inventory));
    check(GetLoad { since_ms: 1 }, In::Load(1), Out::Load(Vec::new()));
    check(GetFunctionCalls(TriggerId(1)), In::FunctionCalls(TriggerId(1)), Out::FunctionCalls(Vec::new()));
}

#[test]
fn an_error_is_a_response_to_any_request() {
    let error = encode_error(Error::Overloaded);
    assert_eq!(error, encode(&Err::<WireResponse, _>(Error::Overloaded)));
    assert_eq!(CountItems::decode_response(&error), Ok(Err(Error::Overloaded)));
}

#[test]
fn the_response_to_another_request_does_not_decode() {
    assert!(CheckUnchanged::decode_response(&TurnRequest::encode_response(true)).is_err());
}
