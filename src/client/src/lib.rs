//! The Rust client: sends each call to the leader of its partition, and repeats only what is safe to repeat.
//!
//! ```no_run
//! # mod watertable { pub use {watertable_client as client, watertable_core::model}; }
//! # async fn example() -> Result<(), Box<dyn std::error::Error>> {
//! use watertable::client::{Client, Options, WriteOptions};
//! use watertable::model::{AttributeName, AttributeValue, Item, TableName};
//!
//! let client = Client::connect(vec!["http://127.0.0.1:8000".into()], Options::default())?;
//! let item: Item = [(AttributeName::parse("iata")?, AttributeValue::S("TXL".into()))].into_iter().collect();
//! client.put_item(&TableName::parse("airports")?, &item, WriteOptions::default()).await?;
//! # Ok(())
//! # }
//! ```
//!
//! Guarantees:
//! - **No write happens twice.** A call is repeated only if it reads, if it certainly did not happen, or if its key
//!   lets the cluster recognize it (`retry`). A write whose answer stays lost is `Error::Unknown`; the caller decides.
//! - **The partition map is a hint, never an authority** (`map`). A wrong hint costs one hop, as every node forwards
//!   calls. If a key cannot be computed here, the call goes to any node, and the cluster decides whether it is valid.
//! - **Only the cluster parses expressions** (`expression`). The client sends text and placeholders. A query whose
//!   partition key cannot be found in the text goes to any node.
//! - **Two clusters are never taken for one** (`binding`). Endpoints of another cluster are skipped like dead ones.
//! - **Every call ends.** One deadline covers all attempts of a call, and is sent to the node. Waiting for a table ends
//!   after the time the caller gives. Only a subscription has no deadline; keep-alive detects that its node is gone.
//! - **No record is missed.** Reading resumes after the last record handed out, or acknowledged in case of a consumer.
//!
//! Compatibility: a program that compiles with one release compiles with later ones, if it allows for growth.
//! - Hand-written structs that you fill in, such as [`Options`], [`NewTable`] and [`Query`], get no new fields.
//! - Generated messages, such as [`NewTrigger`], may get new fields: end their literals with `..Default::default()`.
//! - Results and error enums, also those of `model`, may grow: read fields by name, and match with a wildcard arm.
//!
//! Costs: a map is renewed after `MAP_LIFE`, and at once when a leader does not answer, by one call at a time. A node
//! that accepts no connections is skipped for a while (`pool`). A request is encoded once for all attempts. Calls
//! on items of one table that go to the same node at the same moment travel together (`bundles`).
//!
//! Deliberately absent: splitting of large batches, caches of items.

#![cfg_attr(not(test), warn(unreachable_pub))]

mod access;
mod backups;
mod binding;
mod bundles;
mod call;
mod consumer_call;
mod consumers;
mod credit;
mod error;
mod expression;
mod indexes;
mod items;
mod map;
mod method;
mod options;
mod pool;
mod prepared;
mod process;
mod query;
mod record;
mod reopening;
mod requests;
mod retry;
mod search;
mod statements;
mod streams;
mod subscribe;
mod table;
mod tables;
mod transactions;
mod triggers;
mod vectors;

use std::collections::BTreeMap;
use std::sync::{
    Arc,
    atomic::{AtomicBool, AtomicU64},
};

pub use access::*;
pub use backups::{
    Backup, BackupList, BackupRestore, BackupStatus, MomentRestore, PlannedTable, RecoveryWindow, Restore,
    RestorePlan, RestoreQuery, RestoreStatus, UnplannedTable, WindowList,
};
pub use consumers::{
    Consumed, ConsumedBatch, Consumer, ConsumerDelivery, ConsumerMember, ConsumerPhase, ConsumerShard,
    ConsumerStart, Consumption, OpenConsumer,
};
pub use error::{Answer, Error, Kind};
pub use expression::Expression;
pub use indexes::{Index, TableIndex};
pub use items::{BatchGet, BatchWrite, Got, ReadOptions, WriteOptions, Written};
pub use method::Method;
pub use options::Options;
pub use prepared::Prepared;
pub use process::{HandlerError, HandlerOutput, OnError, ProcessError, Processor};
pub use query::{Page, Query, Scan};
pub use record::{Record, SequenceNumber};
pub use search::{
    RecordSelection, Search, SearchPage, Undo, UndoConflict, UndoItem, UndoOutcome, UndoPhase, UndoReport,
    UndoRequest,
};
pub use statements::{Executed, Statement};
pub use streams::{RecordsPage, Shard, Start, Stream, StreamName};
pub use subscribe::{Delivery, Subscription};
pub use table::{NewTable, Partition, Table};
pub use tonic::Code;
pub use transactions::Transaction;
pub use triggers::*;
pub use vectors::{SearchResult, TableVectorIndex, VectorIndex, VectorSearch};

pub use watertable_core::access::Credentials;
pub use watertable_wire::rpc::Authorities;
pub use watertable_wire::rpc::wire::v1::{
    ConsumedCapacity, EventName, GetClusterStatusResponse as ClusterStatus, GetPlanResponse as ClusterPlan,
    IndexKind, IndexStatus, RetentionChange, ReturnConsumedCapacity, ReturnValues, Select, StreamStatus,
    StreamViewType, TableStatus, Writer,
};

use parking_lot::RwLock;
use pool::Pool;
use watertable_core::model::TableName;
use watertable_wire::rpc::{Connector, TcpConnector};

/// A connection to a cluster. Cheap to clone; clones share everything.
#[derive(Clone)]
pub struct Client {
    shared: Arc<Shared>,
}

struct Shared {
    options: Options,
    pool: Pool,
    maps: RwLock<BTreeMap<TableName, Arc<call::Map>>>,
    /// Held while asking for a map, so that only one of many concurrent calls asks.
    refresh: tokio::sync::Mutex<()>,
    /// When a map was last denied: a key need not be allowed to describe its tables.
    denied: RwLock<BTreeMap<TableName, tokio::time::Instant>>,
    jitter: AtomicU64,
    /// Whether a node has ever accepted a connection.
    has_connected: AtomicBool,
    keys: retry::Keys,
}

impl Client {
    /// Creates a client of the cluster with these nodes, each `http[s]://host:port` or `host:port`. One is enough: the
    /// client learns the others. Connects on first use. Must be called within a tokio runtime. Errors: `Invalid`.
    pub fn connect(endpoints: Vec<String>, options: Options) -> Result<Self, Error> {
        Self::connect_over(Arc::new(TcpConnector), endpoints, options)
    }

    /// Like `connect`, over another network than TCP.
    pub fn connect_over(
        connector: Arc<dyn Connector>,
        endpoints: Vec<String>,
        options: Options,
    ) -> Result<Self, Error> {
        let pool = Pool::new(&endpoints, &options, connector)?;
        let jitter = AtomicU64::new(options.seed.unwrap_or_else(retry::entropy));
        let (maps, denied, refresh, keys) = Default::default();
        Ok(Self {
            shared: Arc::new(Shared {
                options,
                pool,
                maps,
                denied,
                refresh,
                jitter,
                keys,
                has_connected: false.into(),
            }),
        })
    }

    /// Keeps the client from asking the cluster for its nodes: for tests of what one node does.
    #[doc(hidden)]
    pub fn without_discovery(self) -> Self {
        self.shared.pool.never_discover();
        self
    }

    /// The addresses of all known nodes, those given to `connect` first.
    pub fn addresses(&self) -> Vec<String> {
        self.shared.pool.addresses()
    }
}
