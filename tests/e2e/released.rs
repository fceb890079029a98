//! What was released keeps working: its data directories, its commands and APIs, and programs that use its Rust client.
//!
//! The expected values are in `golden`. The released programs wrote them, through [`recorder`]; never edit them.
//!
//! | in `golden` | what | test |
//! |---|---|---|
//! | `VERSION/NAME.tar.gz`, `.json` | the directories of killed nodes, and what the release answered before | [`directories`] |
//! | `VERSION/backups.tar.gz` | an archive that the release wrote | [`backups`] |
//! | `VERSION/surface/` | since 0.5: flags, configuration keys, metrics, routes, protos, the JSON of commands | [`surface`] |
//! | `format-N.tar.gz`, `.json` | a directory for each stored format, including those between releases | [`formats`] |
//! | `backups-N.tar` | an archive with backups, in each version of its format | [`backups`] |

mod answers;
mod archive;
mod backups;
mod compare;
mod deployment;
mod directories;
mod formats;
mod function;
mod golden;
mod populate;
mod recorder;
mod resume;
mod rust_client;
mod rust_model;
pub mod shim;
mod since_0_5;
mod surface;
