//! Items on disk: a cache of the log, with ordered reads, atomic batches and consistent views. The code is synchronous.
//! Its only threads write, merge and free tables. What may wait for the disk for long is done `aside`, so that it does not hold
//! up the other tasks of a runtime. It knows neither Raft nor the contents of items.
//!
//! # What holds
//! - *A batch is atomic.* One write stores the items and the group's state. Readers never see a part of it, and a crash
//!   never leaves one. So the state, which says how far the log is applied, always matches the items.
//! - *Commit does not sync, flush does.* After a crash the store holds a prefix of the commits, with at least
//!   everything flushed. The log replays the rest, which is safe because images are idempotent. Hence the rule for
//!   callers: trim only what is flushed. A store that was quarantined, or whose files are damaged, may be older: a group whose
//!   state is missing or below its log's floor must be imported.
//! - *A view shows one moment.* It sees the items and states of all groups as of one point between two commits. Do not
//!   keep it for long: it delays the freeing of obsolete tables, and sled keeps notes of what is overwritten. When these exceed
//!   256 MiB, the view expires (`Error::ViewExpired`).
//! - *Nobody sees an unfinished import or removal*: its range reads as empty. A mark on disk (`keys`) and hiding the
//!   range from readers (`store`) ensure that. `Items::import_begin` says exactly what a crash leaves.
//! - *Nothing is silently emptied.* A damaged item store is renamed, logged and reported (`Opened`), then an empty one
//!   is opened. A locked store, or one of another engine, is refused. A damaged catalog store is always refused.
//! - *Damage stays where it is.* A read that meets damage fails, and all other items can still be read. A store that is open is
//!   repaired while it is in use (`repair`).
//! - *A full disk harms nothing.* A round or a merge that finds no room is tried again, and reads go on. The node refuses
//!   writes meanwhile (`Items::trouble`), and earlier if the next merge might not fit (`Items::reserve_bytes`).
//! - *Space comes back.* Removals count what they delete, on disk, until `Items::reclaim` has returned it to the file
//!   system.
//! - *Old values go.* `Items::purge` rewrites the files, so that they keep nothing that was deleted or overwritten.
//! - *One process.* We lock the directory ourselves, in the same way for all engines.
//!
//! # The parts
//! `items` is the interface. `store` implements it once, on `disk`, which every engine gives: `fjall` and `redb` (with
//! `rounds` and `recent` before them), `sled`, and `memory` (for tests and for nodes without a disk). `simulated` puts
//! `rounds`, without its thread, above tables in memory that have faults. `keys` defines the layout of keys, `open` that of the directory. `catalog` is the control
//! plane's small store. `store::vector_cache` keeps what vector searches read. `contract` and `store_test` test that all engines behave the same.
//!
//! What an engine needs beyond its library is in its folder. That of `fjall` keeps its work from holding up clients:
//! `merger` runs merges, `levels` reads tables without fjall's lock, `writeback` writes new tables to the disk in small steps
//! with pauses, and `reaper` frees obsolete ones in small steps.
//!
//! # The engine: fjall
//! fjall is the default: it writes much faster than sled, takes less disk, stays fast when the data outgrow the cache,
//! and has views of its own (figures: `docs/performance.md`). The log makes commits durable, so fjall's journal and
//! memtable would only cost CPU time, and hold no items: commits collect in our own memory and become tables (`rounds`).
//! The price: up to 128 MiB of memory under heavy writes, and after a crash the log replays what was in memory. sled stays
//! for the catalog (small, read-mostly, one file) and for the data directories that already use it.
//!
//! # With encryption: redb
//! fjall has no place to encrypt its blocks. Its fork `coordinode-lsm-tree` has, but that is a tree without fjall's
//! workers and snapshots, which we would have to write, and its format changes: four major versions in 2026, one with an
//! offline conversion. redb takes any `StorageBackend`, so the encryption is a page of code (`redb::sealed`), and losses of power
//! can be tested through the same seam (`redb_test`). The price: a B+ tree writes a page for each scattered item.
//!
//! Deliberately absent: secondary indexes, expiry, counters of items, a keyspace for each table or group (its
//! write buffers would cost memory by the thousand, and a split would move data).

#![cfg_attr(not(test), warn(unreachable_pub))]

mod aside;
mod batch;
mod catalog;
mod directory;
mod disk;
mod engine;
mod error;
mod fjall;
mod hidden;
mod holes;
mod items;
mod keys;
mod memory;
mod open;
mod recent;
mod redb;
mod repair;
mod replaceable;
mod rounds;
mod scratch;
mod sectors;
mod simulated;
mod sled;
mod space;
mod stitched;
mod store;
mod successors;
mod watch;

#[cfg(test)]
mod blobs_test;
#[cfg(test)]
mod contract;
#[cfg(test)]
mod open_test;
#[cfg(test)]
mod purge_test;
#[cfg(test)]
mod repair_test;
#[cfg(test)]
mod space_test;
#[cfg(test)]
mod store_test;

pub use aside::aside;
pub use catalog::CatalogStore;
pub use engine::Engine;
pub use error::Error;
pub use holes::next_key;
pub use items::{Items, ItemsView, Reclaimed, Trouble};
pub use memory::MemoryItems;
pub use open::{Opened, keep_condemned, open};
pub use repair::{FileId, ItemPage, Repair, Salvaged, VerifiedFile};
pub use scratch::SpillingScratch;
pub use simulated::{ItemsFault, ItemsImage, SimulatedItems};
