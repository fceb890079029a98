//! The commands that run a node or act on its data directory, and what they share.

pub(super) mod archive;
pub(super) mod founding;
pub(super) mod logging;
pub(super) mod proxy;
pub(super) mod recover;
pub(super) mod serve;
pub(super) mod signals;
mod testing;
