//! A table's settings besides its key and its streams: what DynamoDB's users set on a table and expect to read back.
//!
//! Throughput is stored and shown, not enforced: requests are rejected when a node is overloaded, not when they
//! exceed what was provisioned.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::{Refusal, ResourcePolicy};

/// Most tags of one table. Source: Amazon DynamoDB Developer Guide, "Tagging restrictions in DynamoDB".
pub const TAGS_MAX: usize = 50;

/// A table with this tag is a read-only copy. The value names the table of its follower's progress: only transactions that
/// begin with that one can write to the copy.
pub const FOLLOWER_TAG: &str = "watertable:follower";

/// No throughput asks for more partitions than this: tests often provision absurd amounts.
const PARTITIONS_WANTED_MAX: u64 = 64;

/// The options of a table.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Options {
    /// How it would be billed.
    pub billing: Billing,
    /// When it last became on-demand, ms since 1970; absent if it never was.
    pub on_demand_ms: Option<u64>,
    /// When throughput was last raised, ms since 1970.
    pub increased_ms: Option<u64>,
    /// When it was last lowered, ms since 1970.
    pub decreased_ms: Option<u64>,
    /// How often it was lowered on the day (UTC) of `decreased_ms`.
    pub decreases: u64,
    /// Its class, if one was chosen.
    pub class: Option<TableClass>,
    /// Whether it cannot be deleted.
    pub deletion_protected: bool,
    /// The most throughput that clients should use in on-demand mode.
    pub on_demand_throughput: Option<Maximum>,
    /// The throughput it should support at any moment.
    pub warm_throughput: Option<Throughput>,
    /// Its tags.
    pub tags: BTreeMap<String, String>,
    /// Its encryption, if it was ever chosen.
    #[serde(default)]
    pub encryption: Option<Encryption>,
    /// Its resource policy (under `None`), and those of its streams (under their times).
    #[serde(default)]
    pub policies: BTreeMap<Option<u64>, ResourcePolicy>,
    /// Whether its records say who made each change. Since format 17.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub records_writers: bool,
    /// Whether any replica serves its default reads, however far behind that replica is. Since format 18.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_local_reads: bool,
}

/// The encryption that a table asks for. A node with a master key encrypts all tables, whatever they ask for; `health` reports
/// nodes without one.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Encryption {
    /// As the service does by itself.
    #[serde(rename = "Own")]
    ServiceOwned,
    /// With a key of AWS KMS.
    Kms {
        /// The key, if the client named one.
        key: Option<String>,
    },
}

/// How a table would be billed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Billing {
    /// By request.
    #[default]
    OnDemand,
    /// By provisioned throughput.
    Provisioned(Throughput),
}

/// Capacity units per second.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Throughput {
    /// Read units.
    pub read: u64,
    /// Write units.
    pub write: u64,
}

/// Most request units per second; -1: no limit.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Maximum {
    /// Read request units.
    pub read: Option<i64>,
    /// Write request units.
    pub write: Option<i64>,
}

/// A table's class.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum TableClass {
    /// `STANDARD`
    Standard,
    /// `STANDARD_INFREQUENT_ACCESS`
    StandardInfrequentAccess,
}

/// A change of a table's options; what is absent stays.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct OptionsChange {
    /// See [`Options::billing`].
    pub billing: Option<Billing>,
    /// See [`Options::class`].
    pub class: Option<TableClass>,
    /// See [`Options::deletion_protected`].
    pub deletion_protected: Option<bool>,
    /// See [`Options::on_demand_throughput`].
    pub on_demand_throughput: Option<Maximum>,
    /// See [`Options::warm_throughput`].
    pub warm_throughput: Option<Throughput>,
    /// See [`Options::encryption`].
    #[serde(default)]
    pub encryption: Option<Encryption>,
    /// See [`Options::records_writers`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub records_writers: Option<bool>,
    /// See [`Options::has_local_reads`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub has_local_reads: Option<bool>,
}

impl Billing {
    /// The provisioned throughput, if there is one.
    pub fn provisioned(self) -> Option<Throughput> {
        if let Self::Provisioned(throughput) = self { Some(throughput) } else { None }
    }
}

impl Throughput {
    /// Rejects a request for the throughput that there is. `what`: the table or the index.
    pub(super) fn unchanged(self, what: &str) -> Refusal {
        let Self { read, write } = self;
        Refusal::Invalid(format!(
            "The provisioned throughput for {what} will not change. The requested value equals the current value. Current \
             ReadCapacityUnits provisioned for {what}: {read}. Requested ReadCapacityUnits: {read}. Current \
             WriteCapacityUnits provisioned for {what}: {write}. Requested WriteCapacityUnits: {write}. Refer to the Amazon \
             DynamoDB Developer Guide for current limits and how to request higher limits."
        ))
    }
}

impl Maximum {
    /// This maximum after a change: an absent member stays, -1 removes it. `None` if nothing is left.
    pub(super) fn changed(self, change: Self) -> Option<Self> {
        let merged =
            |current: Option<i64>, requested: Option<i64>| requested.or(current).filter(|units| *units >= 0);
        let changed = Self { read: merged(self.read, change.read), write: merged(self.write, change.write) };
        (changed != Self::default()).then_some(changed)
    }
}

impl Options {
    /// The options after a change. Errors: it provisions the same throughput again.
    pub(super) fn changed(&self, change: OptionsChange, now_ms: u64) -> Result<Self, Refusal> {
        let mut changed = self.clone();
        if let Some(billing) = change.billing {
            if let (Billing::Provisioned(current), Billing::Provisioned(requested)) = (self.billing, billing)
            {
                if current == requested {
                    return Err(requested.unchanged("the table"));
                }
                if requested.read > current.read || requested.write > current.write {
                    changed.increased_ms = Some(now_ms);
                }
                if requested.read < current.read || requested.write < current.write {
                    changed.decreases = self.decreases_on(now_ms) + 1;
                    changed.decreased_ms = Some(now_ms);
                }
            }
            if billing == Billing::OnDemand && self.billing != Billing::OnDemand {
                changed.on_demand_ms = Some(now_ms);
            }
            changed.billing = billing;
        }
        changed.class = change.class.or(changed.class);
        changed.deletion_protected = change.deletion_protected.unwrap_or(changed.deletion_protected);
        if let Some(change) = change.on_demand_throughput {
            changed.on_demand_throughput = changed.on_demand_throughput.unwrap_or_default().changed(change);
        }
        changed.encryption = change.encryption.or(changed.encryption);
        changed.warm_throughput = change.warm_throughput.or(changed.warm_throughput);
        changed.records_writers = change.records_writers.unwrap_or(changed.records_writers);
        changed.has_local_reads = change.has_local_reads.unwrap_or(changed.has_local_reads);
        Ok(changed)
    }

    /// How many partitions its provisioned or warm throughput asks for. One serves what 10 of DynamoDB's do, each of which
    /// has 3,000 read and 1,000 write units.
    pub fn partitions_wanted(&self) -> u32 {
        let wanted = |it: Throughput| it.read.div_ceil(30_000).max(it.write.div_ceil(10_000));
        let most = self.billing.provisioned().into_iter().chain(self.warm_throughput).map(wanted).max();
        most.unwrap_or(1).clamp(1, PARTITIONS_WANTED_MAX) as u32
    }

    /// How often throughput was lowered on the day (UTC) of a time, ms since 1970.
    pub fn decreases_on(&self, now_ms: u64) -> u64 {
        const DAY_MS: u64 = 86_400_000;
        let is_today = self.decreased_ms.is_some_and(|ms| ms / DAY_MS == now_ms / DAY_MS);
        if is_today { self.decreases } else { 0 }
    }

    /// Checks the number of tags.
    pub(super) fn check(&self) -> Result<(), Refusal> {
        if self.tags.len() > TAGS_MAX {
            return Err(Refusal::Invalid(
                "One or more parameter values were invalid: Number of Tags exceed the current limit for the provided \
                 ResourceArn"
                    .to_owned(),
            ));
        }
        Ok(())
    }
}
