//! The options of a table in the DynamoDB protocol: billing, throughput, class, stream and encryption, as requests give
//! them and as descriptions show them.

use watertable_core::{
    catalog::{Billing, Encryption, Maximum, Options, TableClass, Throughput},
    model::{Corrupt, StreamViewType, json::Object},
};
use watertable_engine::node::Error;

use super::{
    json::{Boolean, Long},
    requests::{OnDemandThroughput, ProvisionedThroughput, SSESpecification, StreamSpecification},
    shape::{
        given, optional_word,
        violations::{invalid, invalid_parameter},
    },
};

/// Maximum capacity units of a table. Source: DynamoDB's message for larger numbers.
const UNITS_MAX: i64 = 1_000_000_000_000;

pub(super) fn throughput(throughput: ProvisionedThroughput) -> Result<Throughput, Error> {
    let units = |units: Long, name: &str| match units.0 {
        units if units > UNITS_MAX => {
            Err(invalid(format!("Given value {units} for {name} is out of bounds")))
        }
        units => Ok(u64::try_from(units).unwrap_or(0)),
    };
    Ok(Throughput {
        read: units(given(throughput.read).0, "ReadCapacityUnits")?,
        write: units(given(throughput.write).0, "WriteCapacityUnits")?,
    })
}

/// The billing mode that a new table asks for; provisioned by default.
pub(super) fn billing(
    mode: Option<&str>,
    provisioned: Option<ProvisionedThroughput>,
) -> Result<Billing, Error> {
    match (mode, provisioned) {
        (Some("PAY_PER_REQUEST"), None) => Ok(Billing::OnDemand),
        (Some("PAY_PER_REQUEST"), Some(_)) => Err(invalid_parameter(
            "Neither ReadCapacityUnits nor WriteCapacityUnits can be specified when BillingMode is PAY_PER_REQUEST",
        )),
        (_, Some(provisioned)) => Ok(Billing::Provisioned(throughput(provisioned)?)),
        (_, None) => Err(invalid_parameter(
            "ReadCapacityUnits and WriteCapacityUnits must both be specified when BillingMode is PROVISIONED",
        )),
    }
}

/// The billing mode that a changed table asks for; `None` if it stays as it is.
pub(super) fn new_billing(
    is: Billing,
    mode: Option<&str>,
    provisioned: Option<ProvisionedThroughput>,
) -> Result<Option<Billing>, Error> {
    match (is, mode, &provisioned) {
        (_, None, None) | (Billing::Provisioned(_), Some("PROVISIONED"), None) => Ok(None),
        (_, Some("PAY_PER_REQUEST"), Some(_)) => Err(invalid_parameter(
            "ProvisionedThroughput cannot be specified when BillingMode is PAY_PER_REQUEST",
        )),
        (Billing::OnDemand, None, Some(_)) => billing(Some("PAY_PER_REQUEST"), provisioned).map(Some),
        (Billing::OnDemand | Billing::Provisioned(_), _, _) => billing(mode, provisioned).map(Some),
    }
}

/// The stream that a request asks for; `None`: no stream. `is_new`: whether the table is new.
pub(super) fn stream(
    specification: StreamSpecification,
    is_new: bool,
) -> Result<Option<StreamViewType>, Error> {
    let view_type = optional_word(&specification.view_type).and_then(StreamViewType::parse);
    match (given(specification.enabled).0, view_type) {
        (true, Some(view_type)) => Ok(Some(view_type)),
        (false, None) => Ok(None),
        (true, None) => Err(invalid_parameter("If stream is being enabled then UpdateViewType is required")),
        (false, Some(_)) if is_new => Err(invalid_parameter(
            "Table is being created with a stream disabled, UpdateViewType should not be specified",
        )),
        (false, Some(_)) => {
            Err(invalid_parameter("If stream is being disabled, then UpdateViewType must not be specified"))
        }
    }
}

pub(super) fn class(word: Option<&str>) -> Option<TableClass> {
    word.map(|word| match word {
        "STANDARD" => TableClass::Standard,
        _ => TableClass::StandardInfrequentAccess,
    })
}

/// The maximum throughput that a request asks for; an empty one counts as absent.
pub(super) fn maximum(throughput: Option<OnDemandThroughput>) -> Option<Maximum> {
    let throughput = throughput?;
    let units = |units: Option<Long>| units.map(|units| units.0);
    let maximum = Maximum { read: units(throughput.read), write: units(throughput.write) };
    (maximum != Maximum::default()).then_some(maximum)
}

/// Errors: a table that is provisioned is given a maximum for requests on demand. The text is ours.
pub(super) fn check_maximum_fits(maximum: Option<Maximum>, billing: Billing) -> Result<(), Error> {
    let is_limit = |it: Maximum| [it.read, it.write].into_iter().flatten().any(|units| units > 0);
    if billing != Billing::OnDemand && maximum.is_some_and(is_limit) {
        return Err(invalid_parameter(
            "OnDemandThroughput cannot be specified when BillingMode is PROVISIONED",
        ));
    }
    Ok(())
}

/// Checks the maximum throughput of a new table. The text is ours.
pub(super) fn check_maximum(maximum: Maximum) -> Result<Maximum, Error> {
    match [maximum.read, maximum.write].into_iter().flatten().find(|units| *units < 1) {
        Some(units) => Err(invalid_parameter(&format!("OnDemandThroughput must be at least 1, not {units}"))),
        None => Ok(maximum),
    }
}

/// The encryption that a request asks for. The texts are ours.
pub(super) fn encryption(specification: SSESpecification) -> Result<Encryption, Error> {
    let SSESpecification { enabled, kind, key } = specification;
    match (enabled.is_some_and(|Boolean(enabled)| enabled), kind.as_ref().map(|kind| kind.0.as_str())) {
        (true, None | Some("KMS")) => Ok(Encryption::Kms { key: key.map(|key| key.0) }),
        (true, Some(other)) => {
            Err(invalid_parameter(&format!("SSEType {other} is not supported, only KMS is")))
        }
        (false, None) if key.is_none() => Ok(Encryption::ServiceOwned),
        (false, _) => {
            Err(invalid_parameter("SSEType and KMSMasterKeyId can only be specified when SSE is enabled"))
        }
    }
}

/// The changes of one UpdateTable request, which allows few of them together.
pub(super) struct Changes {
    pub encryption: bool,
    pub class: bool,
    pub deletion_protection: bool,
    pub warm_throughput: bool,
    pub on_demand_throughput: bool,
    /// `BillingMode`
    pub billing: bool,
    /// Provisioned throughput of the table, or the switch to it.
    pub throughput: bool,
    /// Capacities of indexes.
    pub index_capacity: bool,
    pub stream: bool,
    /// Creation or deletion of an index.
    pub indexes: bool,
}

impl Changes {
    /// How many there are. Capacities of the table and its indexes are one.
    pub(crate) fn count(&self) -> usize {
        let capacity = self.billing || self.throughput || self.index_capacity;
        let alone = [self.encryption, self.class, self.deletion_protection, self.warm_throughput];
        let others = [self.on_demand_throughput, capacity, self.stream, self.indexes];
        alone.into_iter().chain(others).filter(|is_made| *is_made).count()
    }

    /// Checks that the changes may be made together. Source: answers of AWS, recorded in October 2026.
    pub(crate) fn check(&self) -> Result<(), Error> {
        let alone = [
            (self.encryption, "Server-Side Encryption modification"),
            (self.class, "TableClass modification"),
            (self.deletion_protection, "DeletionProtection modification"),
            (self.warm_throughput, "WarmThroughput"),
        ];
        let count = self.count();
        if count == 0 {
            return Err(invalid(
                "At least one of ProvisionedThroughput, BillingMode, UpdateStreamEnabled, GlobalSecondaryIndexUpdates, \
                 SSESpecification, ReplicaUpdates, MultiAccountReplicaReady, ReplicaTransitRoleArn, \
                 MultiRegionConsistency, DeletionProtectionEnabled, OnDemandThroughput, WarmThroughput or TableClass is \
                 required",
            ));
        }
        if let Some((_, what)) = alone.iter().find(|(is_made, _)| *is_made && count > 1) {
            return Err(invalid_parameter(&format!("{what} must be the only operation in the request")));
        }
        let why = if self.on_demand_throughput
            && (self.throughput || self.index_capacity || self.stream || self.indexes)
        {
            "OnDemandThroughput can only be combined with BillingMode in an UpdateTable request"
        } else if self.stream && (self.throughput || self.index_capacity) {
            "You cannot modify stream status while updating table IOPS"
        } else if self.indexes && self.throughput {
            "You cannot create or delete index while updating table IOPS"
        } else if self.indexes && self.stream {
            "You cannot create or delete index while changing stream status"
        } else {
            return Ok(());
        };
        Err(invalid_parameter(why))
    }
}

// ---- responses

pub(super) fn units_out(object: &mut Object<'_>, throughput: Throughput, names: [&str; 2]) {
    object.unsigned(names[0], throughput.read);
    object.unsigned(names[1], throughput.write);
}

/// Describes provisioned throughput without its history.
pub(super) fn provisioned_out(object: &mut Object<'_>, booked: Option<Throughput>) -> Result<(), Corrupt> {
    object.object("ProvisionedThroughput", |object| {
        object.unsigned("NumberOfDecreasesToday", 0);
        units_out(object, booked.unwrap_or_default(), ["ReadCapacityUnits", "WriteCapacityUnits"]);
        Ok(())
    })
}

pub(super) fn billing_out(object: &mut Object<'_>, options: &Options) -> Result<(), Corrupt> {
    let Some(ms) = options.on_demand_ms else { return Ok(()) };
    let mode = if options.billing == Billing::OnDemand { "PAY_PER_REQUEST" } else { "PROVISIONED" };
    object.object("BillingModeSummary", |object| {
        object.text("BillingMode", mode);
        object.time("LastUpdateToPayPerRequestDateTime", ms);
        Ok(())
    })
}

pub(super) fn options_out(object: &mut Object<'_>, options: &Options, now_ms: u64) -> Result<(), Corrupt> {
    let booked = options.billing.provisioned().unwrap_or_default();
    object.object("ProvisionedThroughput", |object| {
        options.increased_ms.inspect(|ms| object.time("LastIncreaseDateTime", *ms));
        options.decreased_ms.inspect(|ms| object.time("LastDecreaseDateTime", *ms));
        object.unsigned("NumberOfDecreasesToday", options.decreases_on(now_ms));
        units_out(object, booked, ["ReadCapacityUnits", "WriteCapacityUnits"]);
        Ok(())
    })?;
    billing_out(object, options)?;
    if let Some(class) = options.class {
        let name = match class {
            TableClass::Standard => "STANDARD",
            TableClass::StandardInfrequentAccess => "STANDARD_INFREQUENT_ACCESS",
        };
        object.object("TableClassSummary", |object| {
            object.text("TableClass", name);
            Ok(())
        })?;
    }
    object.boolean("DeletionProtectionEnabled", options.deletion_protected);
    encryption_out(object, options)?;
    table_maximum_out(object, options)?;
    capacity_out(object, None, options.warm_throughput, options.billing.provisioned())
}

/// Unlike that of an index, the maximum of a table lacks the members that have no limit.
pub(super) fn table_maximum_out(object: &mut Object<'_>, options: &Options) -> Result<(), Corrupt> {
    let maximum = options.on_demand_throughput.filter(|_| options.billing == Billing::OnDemand);
    let Some(Maximum { read, write }) = maximum else { return Ok(()) };
    object.object("OnDemandThroughput", |object| {
        read.inspect(|units| object.integer("MaxReadRequestUnits", *units));
        write.inspect(|units| object.integer("MaxWriteRequestUnits", *units));
        Ok(())
    })
}

pub(super) fn encryption_out(object: &mut Object<'_>, options: &Options) -> Result<(), Corrupt> {
    let Some(Encryption::Kms { key }) = &options.encryption else { return Ok(()) };
    object.object("SSEDescription", |object| {
        object.text("Status", "ENABLED");
        object.text("SSEType", "KMS");
        if let Some(key) = key {
            object.text("KMSMasterKeyArn", key);
        }
        Ok(())
    })
}

pub(super) fn maximum_out(object: &mut Object<'_>, on_demand: Option<Maximum>) -> Result<(), Corrupt> {
    let Some(Maximum { read, write }) = on_demand else { return Ok(()) };
    object.object("OnDemandThroughput", |object| {
        let units = [("MaxReadRequestUnits", read), ("MaxWriteRequestUnits", write)];
        units.iter().for_each(|(name, units)| object.integer(name, units.unwrap_or(-1)));
        Ok(())
    })
}

/// Describes the other capacities of a table or an index. `provisioned`: its provisioned throughput, if it has one.
pub(super) fn capacity_out(
    object: &mut Object<'_>,
    on_demand: Option<Maximum>,
    warm: Option<Throughput>,
    provisioned: Option<Throughput>,
) -> Result<(), Corrupt> {
    maximum_out(object, on_demand)?;
    let warm = super::warm::current(warm, provisioned);
    object.object("WarmThroughput", |object| {
        units_out(object, warm, ["ReadUnitsPerSecond", "WriteUnitsPerSecond"]);
        object.text("Status", "ACTIVE");
        Ok(())
    })
}
