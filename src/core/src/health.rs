//! The health of a cluster, and the sentences that describe its problems.
//!
//! A pure function of the catalog, of which nodes are alive, and of what they report about their replicas. The command
//! line, gRPC, `/health`, the console and the log all show its findings.

mod archive;
mod assess;
mod audit;
mod damage;
mod findings;
mod indexes;
mod rebuild;
mod report;
mod scrub;
mod zones;

pub use assess::assess;
pub use audit::unrestorable;
pub use indexes::indexes_to_rebuild;
pub use rebuild::can_rebuild;
pub use report::{
    ArchiveReport, ClusterView, Finding, GroupHealth, Health, NodeReport, RepairReport, ReplicaReport,
    Severity, ZoneHealth,
};
pub use scrub::{ScrubPass, ScrubReport, dissenters};
