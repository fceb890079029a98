//! Access control for all APIs: who the caller is, what it may do, and a record of what it did.
//!
//! ```text
//! request ─signature─► Principal ─Guard::admit─► Guarded ─► operations ─authorize─► policies (`access`)
//!                                                   └─ when the last copy is dropped ─► audit event (`audit`)
//! ```
//!
//! - Operations take a [`Guarded`] caller, and only [`Guard::admit`] makes one. It does not expose the node outside this
//!   package, so no API can bypass the guard.
//! - Each operation has a rule (`rules`). Unless that says that the operation authorizes its own resources, the caller
//!   needs the action on `*`, or on all that it lists, before anything is decoded. So a new operation is closed until it is opened.
//! - Permissions are read from the catalog at each check. A stream of records ends when its key loses the right.
//! - A caller without the right does not learn whether a table exists, or what its key is.
//! - An audited operation is logged even if its client hangs up: its outcome is then *unknown*.
//!
//! A node uses its own copy of the catalog. One that is cut off accepts a deleted key until it learns of the deletion.

mod audit;
mod guarded;
mod principal;
mod rules;

pub use guarded::{Guard, Guarded};
pub use principal::Principal;
pub use rules::Verb;
