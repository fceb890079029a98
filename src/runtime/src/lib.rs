//! What a node needs to run: the outside world, its tasks, its identity and its time.
//!
//! - [`Environment`] is everything a node uses of the outside world: clocks, random numbers, files, stores, the network,
//!   threads. There is one for production; the simulator has its own.
//! - What a node stores is encrypted if its operator gives it a master key (`master_key`, `kms`, `data_key`).
//! - A new node gets its identity from the cluster that it joins (`join`, `identity`).
//! - The node's time is not that of the machine's clock, which may jump (`clock`, `time`).
//! - Every task has a name and an owner, which notices when one of them panics (`tasks`).

#![cfg_attr(not(test), warn(unreachable_pub))]

mod clock;
mod data_key;
mod environment;
mod identity;
mod join;
mod key_files;
mod kms;
mod master_key;
mod memory;
mod movable;
mod pulse;
mod readiness;
mod tasks;
mod time;
mod waits;

pub use clock::Clock;
pub(crate) use data_key::Envelope;
pub use data_key::{DataKeyError, MasterKeys, encryption_of};
pub use environment::{Environment, Listening, Milliseconds, Stores, Work};
pub use identity::{Identity, is_damaged_file, nonce, read as read_json, write as write_json, write_bytes};
pub use join::{JoinError, Joining};
pub use key_files::KeyFiles;
pub use master_key::{KeySource, KeySourceError};
pub use memory::{MemoryBudget, Pools};
pub use pulse::Pulse;
pub use readiness::Readiness;
pub use tasks::Tasks;
pub use time::Other;
pub use waits::{finished, reached};
