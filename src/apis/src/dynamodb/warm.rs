//! Warm throughput of tables and global indexes. It limits nothing here, but programs see DynamoDB's rules: it begins at
//! what the table or index can take anyway, and never falls.

use watertable_core::catalog::{Options, Throughput};
use watertable_engine::node::Error;

use super::{json::Long, requests::WarmThroughput, shape::violations::invalid_parameter};

/// Of a new on-demand table. Source: Amazon DynamoDB Developer Guide, "Understanding DynamoDB warm throughput".
const ON_DEMAND: Throughput = Throughput { read: 12_000, write: 4_000 };
const BELOW_ON_DEMAND: &str = "initial throughput for OnDemand. See: \
    https://docs.aws.amazon.com/amazondynamodb/latest/developerguide/on-demand-capacity-mode.html#on-demand-capacity-mode-initial";
const BELOW_CURRENT: &str = "current WarmThroughput, decreasing WarmThroughput is not supported";

/// The warm throughput that a table or an index has: what was asked for, and at least what is provisioned.
pub(super) fn current(requested: Option<Throughput>, provisioned: Option<Throughput>) -> Throughput {
    match (requested, provisioned) {
        (Some(requested), Some(least)) => {
            Throughput { read: requested.read.max(least.read), write: requested.write.max(least.write) }
        }
        (requested, provisioned) => requested.or(provisioned).unwrap_or(ON_DEMAND),
    }
}

/// Checks the warm throughput of a new table or index. `subject`: `table`, or `index` and its name.
pub(super) fn initial(
    requested: &WarmThroughput,
    provisioned: Option<Throughput>,
    subject: &str,
) -> Result<Throughput, Error> {
    let least = match provisioned {
        Some(_) => {
            ["ReadCapacityUnits of ProvisionedThroughput", "WriteCapacityUnits of ProvisionedThroughput"]
        }
        None => [BELOW_ON_DEMAND; 2],
    };
    at_least(requested, current(None, provisioned), least, subject)
}

/// Checks a change of the warm throughput of a table with these options.
pub(super) fn of_table(requested: &WarmThroughput, options: &Options) -> Result<Throughput, Error> {
    raised(requested, current(options.warm_throughput, options.billing.provisioned()), "table")
}

/// Checks a change of warm throughput.
pub(super) fn raised(
    requested: &WarmThroughput,
    current: Throughput,
    subject: &str,
) -> Result<Throughput, Error> {
    at_least(requested, current, [BELOW_CURRENT; 2], subject)
}

/// What is not asked for is `least`. `names`: what messages call its units for reads and for writes.
fn at_least(
    requested: &WarmThroughput,
    least: Throughput,
    names: [&str; 2],
    subject: &str,
) -> Result<Throughput, Error> {
    let units = |requested: &Option<Long>, least: u64, member: &str, name: &str| {
        let units = requested.as_ref().map_or(Some(least), |units| u64::try_from(units.0).ok());
        units.filter(|units| *units >= least).ok_or_else(|| {
            invalid_parameter(&format!(
                "Requested {member} for WarmThroughput for {subject} is lower than {name}"
            ))
        })
    };
    Ok(Throughput {
        read: units(&requested.read, least.read, "ReadUnitsPerSecond", names[0])?,
        write: units(&requested.write, least.write, "WriteUnitsPerSecond", names[1])?,
    })
}
