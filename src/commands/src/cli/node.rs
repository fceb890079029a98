//! The commands that run a node or act on its data directory, and what they share.

pub(super) mod archive;
pub(super) mod founding;
pub(super) mod recover;
pub(super) mod serve;
mod testing;

pub(super) use watertable_daemon::{logging, proxy, signals};
