//! The table of all requests between nodes, and their encoding.
//!
//! A request travels as a variant of [`AnyRequest`], and its response as a `Result` around a variant of its own. The
//! variants' names and shapes are the wire format, which nodes of older versions use too.

use std::collections::BTreeMap;

use bytes::Bytes;
use futures::future::BoxFuture;
use serde::{Deserialize, Serialize};
use watertable_core::{
    catalog::{Command, Outcome},
    delivery::TurnRequest,
    health::NodeReport,
    model::{
        format::Unreadable,
        id::{GroupId, NodeId, Position},
    },
    partition::{
        CallsPage, Checkpoint, IndexFeedBatch, IndexFeedPosition, IndexSize, ItemWriteOutput, NeighborPage,
        Page, ProjectedItem, StepResult, TransactionStep,
    },
    planner::Plan,
    stream::{Coverage, Cursor, Rollover},
};
use watertable_objects as objects;

use super::{
    broadcast, catalog,
    damaged_reads::{GetReadIndex, WaitForIndex},
    partition,
    request::*,
    vectors::SearchPage,
};
use crate::{
    node::{
        Error, GetCoverage, Node,
        archive::{
            partitions::{Fill, LogDue, Mark},
            remote::{self, ObjectRequest, ObjectResponse},
        },
        handle::Inventory,
        repair::{
            WakeGroups,
            entries::{self, GetEntries},
            overlap::GetReadableItems,
            refill::{self, GetStoredItems, StoredItems},
        },
        scrub::{
            StartScrub,
            digests::{AskForDigests, DigestState, Distrust, GetDigest},
        },
        shards::index_reads::IndexIsRead,
        shards::search::{Bounds, GetBounds},
    },
    telemetry::{FunctionCall, LoadSample},
};

/// A request that can be sent to another node. Implemented by the table below.
pub(crate) trait Request: Clone + Send + Sync + Into<AnyRequest> + 'static {
    type Response: Send;

    fn encode_response(response: Self::Response) -> Bytes;

    /// The response to a different request does not decode.
    fn decode_response(bytes: &[u8]) -> Result<ResultOf<Self>, Unreadable>;
}

/// The response to a request, or why there is none.
pub(crate) type ResultOf<R> = Result<<R as Request>::Response, Error>;

/// Takes rows of `Variant(RequestType) -> Variant(ResponseType)`, grouped by the module that executes them. A variant
/// whose value is marked `#[serde(skip)]` is encoded as its bare name.
macro_rules! requests {
    ($($addressee:ident {
        $($name:ident($(#[$attribute:meta])? $request:ty)
            -> $response_name:ident($(#[$response_attribute:meta])? $response:ty),)*
    })*) => {
        /// A request as it travels between nodes.
        #[derive(Clone, Debug, Serialize, Deserialize)]
        pub(crate) enum AnyRequest {
            $($($name($(#[$attribute])? $request),)*)*
        }

        impl AnyRequest {
            /// Executes the request on this node, and encodes its response.
            pub(crate) fn execute(self, node: &Node, group: GroupId) -> BoxFuture<'_, Result<Bytes, Error>> {
                match self {
                    $($(Self::$name(request) => Box::pin(async move {
                        $addressee::execute(node, group, request).await.map(<$request>::encode_response)
                    }),)*)*
                }
            }
        }

        $($(const _: () = {
            #[derive(Serialize, Deserialize)]
            enum Tagged {
                $response_name($(#[$response_attribute])? $response),
            }

            impl From<$request> for AnyRequest {
                fn from(request: $request) -> Self {
                    Self::$name(request)
                }
            }

            impl Request for $request {
                type Response = $response;

                fn encode_response(response: $response) -> Bytes {
                    encode(&Ok::<_, Error>(Tagged::$response_name(response)))
                }

                fn decode_response(bytes: &[u8]) -> Result<ResultOf<Self>, Unreadable> {
                    let result: Result<Tagged, Error> = decode(bytes)?;
                    Ok(result.map(|Tagged::$response_name(response)| response))
                }
            }
        };)*)*
    };
}

requests! {
    partition {
        Write(WriteItems) -> Write(Vec<Result<ItemWriteOutput, Error>>),
        Get(GetItems) -> Get(Vec<Option<ProjectedItem>>),
        Read(ItemPageRequest) -> Page(Page),
        Count(#[serde(skip)] CountItems) -> Count((u64, u64)),
        LocalIndexSizes(#[serde(skip)] GetLocalIndexSizes) -> LocalIndexSizes(BTreeMap<u8, IndexSize>),
        Locate(Locate) -> Locate(Cursor),
        Records(RecordsRequest) -> Records(ChangePage),
        Copy(CopyRequest) -> Copied(CopyPage),
        Keep(SaveCheckpoints) -> Kept(#[serde(skip)] ()),
        Progress(GetCheckpoint) -> Progress(Option<Checkpoint>),
        Feed(IndexFeedBatch) -> Followed(Option<IndexFeedPosition>),
        Followed(GetIndexPosition) -> Followed(Option<IndexFeedPosition>),
        // Since format 5:
        Step(TransactionStep) -> Step(StepResult),
        Together(GetAtomically) -> Together(Option<(Vec<Option<Bytes>>, u64)>),
        Unchanged(CheckUnchanged) -> Unchanged(bool),
        OldestLock(#[serde(skip)] GetOldestLock) -> OldestLock(Option<u64>),
        // Since format 10:
        SealedCheckpoint(GetSealedCheckpoint) -> Progress(Option<Checkpoint>),
        RecentCalls(#[serde(skip)] GetRecentCalls) -> RecentCalls(CallsPage),
        // Since format 11:
        Mark(Mark) -> Mark(u64),
        Fill(Fill) -> Filled(#[serde(skip)] ()),
        // Older versions reject these:
        TrimOffloaded(#[serde(skip)] TrimOffloaded) -> Trimmed(#[serde(skip)] ()),
        Leader(#[serde(skip)] GetLeader) -> Leader(Option<(NodeId, u64)>),
        // Since format 14:
        Coverage(GetCoverage) -> Coverage(Option<Coverage>),
        // Since format 15:
        Bounds(GetBounds) -> Bounds(Bounds),
        // Since format 17:
        LogDue(LogDue) -> Filled(#[serde(skip)] ()),
        StoredItems(GetStoredItems) -> StoredItems(StoredItems),
        ReadableItems(GetReadableItems) -> ReadableItems(refill::Page),
        AskForDigests(AskForDigests) -> Mark(u64),
        Digest(GetDigest) -> Digest(DigestState),
        Distrust(Distrust) -> Filled(#[serde(skip)] ()),
        SearchVectors(SearchPage) -> Neighbors(NeighborPage),
        // Since format 18:
        CallsPage(GetCallsPage) -> RecentCalls(CallsPage),
        ReadIndex(#[serde(skip)] GetReadIndex) -> Mark(u64),
        WaitForIndex(WaitForIndex) -> Filled(#[serde(skip)] ()),
        FenceTransactions(#[serde(skip)] FenceTransactions) -> Unchanged(bool),
    }
    remote {
        Object(ObjectRequest) -> Object(Result<ObjectResponse, objects::Error>),
    }
    entries {
        // Since format 17:
        Entries(GetEntries) -> Entries(Vec<(Position, Bytes)>),
    }
    catalog {
        Command(Command) -> Command((Outcome, u64)),
        CatalogIndex(#[serde(skip)] GetCatalogIndex) -> CatalogIndex(u64),
        // Since format 8:
        Turn(TurnRequest) -> Turn(bool),
        // Since format 9:
        Plan(#[serde(skip)] GetPlan) -> Plan(Plan),
    }
    broadcast {
        Vitals(#[serde(skip)] GetVitals) -> Vitals(Vitals),
        Condition(#[serde(skip)] GetCondition) -> Condition(NodeReport),
        Inventory(#[serde(skip)] GetInventory) -> Inventory(Inventory),
        // Older versions reject these:
        Load(GetLoad) -> Load(Vec<LoadSample>),
        FunctionCalls(GetFunctionCalls) -> FunctionCalls(Vec<FunctionCall>),
        Usage(GetUsage) -> Usage(UsageReport),
        Durable(GetDurable) -> Durable(Vec<GroupId>),
        WakeGroups(WakeGroups) -> Filled(#[serde(skip)] ()),
        IndexIsRead(IndexIsRead) -> Filled(#[serde(skip)] ()),
        StartScrub(#[serde(skip)] StartScrub) -> Mark(u64),
        Rollovers(GetRollovers) -> Rollovers(BTreeMap<GroupId, Vec<Rollover>>),
    }
}

impl AnyRequest {
    /// Whether it may change items.
    pub(crate) fn is_write(&self) -> bool {
        matches!(self, Self::Write(_) | Self::Step(_))
    }

    /// Whether it is a client's read that sees every acknowledged write.
    pub(crate) fn is_consistent_read(&self) -> bool {
        match self {
            Self::Get(GetItems { consistent, .. })
            | Self::Read(ItemPageRequest { consistent, .. })
            | Self::SearchVectors(SearchPage { consistent, .. }) => *consistent,
            _ => false,
        }
    }

    /// Whether its response holds about one large item at most, so that it can share a stream with other calls.
    pub(crate) fn is_small(&self) -> bool {
        match self {
            Self::Write(WriteItems(writes)) => writes.len() == 1,
            Self::Step(step) => step.writes().iter().filter(|write| write.may_return_item()).count() <= 1,
            Self::Get(GetItems { keys, .. }) => keys.len() == 1,
            Self::Read(page) => page.is_short(),
            Self::Leader(_) | Self::ReadIndex(_) | Self::WaitForIndex(_) => true,
            _ => false,
        }
    }
}

/// Encodes the failure of any request.
pub(super) fn encode_error(error: Error) -> Bytes {
    encode(&Err::<(), _>(error))
}

#[cfg(test)]
#[path = "wire_test.rs"]
mod tests;
