//! The steps from a table as it is to the table of a template. It does no IO.

use std::collections::BTreeMap;

use serde_json::{Value, json};
use watertable_core::catalog::FOLLOWER_TAG;
use watertable_follow::EXPIRY_TAG;
use watertable_sdk::table::{Capacities, Definition, Description, Index, ON_DEMAND, Units};
use watertable_template::{Fault, Table, denials};

use super::{Action, Options, Step};
use crate::cli::apply::owner::{self, INDEXES_TAG, Ownership, POLICY_TAG, TEMPLATE_TAG};

const GLOBAL_INDEXES: &str = "GlobalSecondaryIndexes";
const VECTOR_INDEXES: &str = "VectorIndexes";
const PROTECTION: &str = "DeletionProtectionEnabled";
const EXPIRY: &str = "TimeToLiveSpecification";
const RECOVERY: &str = "PointInTimeRecoverySpecification";

/// What the cluster has of a table.
#[derive(Default)]
pub(super) struct Found {
    pub description: Description,
    pub tags: BTreeMap<String, String>,
    /// The attribute of its time to live.
    pub expiry: Option<String>,
    /// The period of its point-in-time recovery.
    pub recovery_days: Option<u64>,
    /// Its resource policy.
    pub policy: Option<Value>,
}

/// The changes of one table.
#[derive(Default)]
pub(super) struct Changes<'a> {
    pub steps: Vec<Step<'a>>,
    /// The steps for point-in-time recovery. A cluster without an archive refuses those, which should not hold up other tables.
    pub last_steps: Vec<Step<'a>>,
    pub warnings: Vec<Fault>,
    /// Whether an existing table gets a new stream.
    pub has_new_stream: bool,
}

/// `found`: absent if the table does not exist.
pub(super) fn plan<'a>(
    table: &'a Table,
    found: Option<&Found>,
    options: &Options,
) -> Result<Changes<'a>, Fault> {
    let wanted = match serde_json::from_str::<Definition>(&table.create.to_string()) {
        Ok(wanted) => wanted,
        // The node says better what is wrong with a request to create a table.
        Err(_) if found.is_none() => Definition::default(),
        Err(error) => return Err(Fault { line: table.line, message: format!("{}: {error}", table.id) }),
    };
    let ownership = match found {
        Some(found) if !options.adopts => options.owner.ownership(found.tag(TEMPLATE_TAG)),
        _ => Ownership::Own,
    };
    let nothing = Found::default();
    let mut planner = Planner {
        table,
        wanted: &wanted,
        found: found.unwrap_or(&nothing),
        ownership,
        options,
        changes: Changes::default(),
    };
    if found.is_some() {
        planner.check_keys()?;
        planner.check_kept_indexes()?;
        planner.change_policy()?;
        // A change of the billing mode needs the throughput of each index that exists at that moment.
        planner.delete_indexes()?;
        planner.change_billing();
        planner.change_capacities();
        planner.change_settings()?;
        planner.create_indexes();
        planner.change_stream()?;
    } else {
        let mut request = table.create.clone();
        if let Some(policy) = &table.policy {
            request["ResourcePolicy"] = policy.to_string().into();
        }
        planner.push("create table", "CreateTable", request);
    }
    planner.change_expiry()?;
    planner.change_recovery()?;
    planner.check_owner()?;
    planner.record_owner();
    Ok(planner.changes)
}

impl Found {
    fn tag(&self, key: &str) -> Option<&str> {
        self.tags.get(key).map(String::as_str)
    }
}

struct Planner<'a, 'b> {
    table: &'a Table,
    wanted: &'b Definition,
    /// Empty if the table does not exist.
    found: &'b Found,
    ownership: Ownership,
    options: &'b Options,
    changes: Changes<'a>,
}

fn index_hash(name: &str) -> String {
    owner::short_hash(name.as_bytes())
}

fn policy_hash(policy: &Value) -> String {
    owner::short_hash(policy.to_string().as_bytes())
}

/// The wanted capacities that differ from the present ones.
fn changed(wanted: &Capacities, present: &Capacities) -> Capacities {
    let if_changed = |wanted: &Option<Units>, present: &Option<Units>| {
        wanted.clone().filter(|wanted| wanted.differ_from(present.as_ref()))
    };
    Capacities {
        provisioned_throughput: if_changed(&wanted.provisioned_throughput, &present.provisioned_throughput),
        on_demand_throughput: if_changed(&wanted.on_demand_throughput, &present.on_demand_throughput),
        warm_throughput: if_changed(&wanted.warm_throughput, &present.warm_throughput),
    }
}

impl<'a, 'b> Planner<'a, 'b> {
    fn present(&self) -> &'b Definition {
        &self.found.description.definition
    }

    fn step(&self, what: &str, operation: &'static str, mut request: Value) -> Step<'a> {
        request["TableName"] = self.table.name.as_str().into();
        Step {
            text: format!("{what} {}", self.table.name),
            action: Action::Table(self.table, operation, request),
        }
    }

    fn push(&mut self, what: &str, operation: &'static str, request: Value) {
        let step = self.step(what, operation, request);
        self.changes.steps.push(step);
    }

    /// A step that needs consent. `loss`: what it takes from the table, as the end of a sentence.
    fn destructive_step(
        &self,
        what: &str,
        operation: &'static str,
        mut request: Value,
        loss: &str,
    ) -> Step<'a> {
        let name = &self.table.name;
        request["TableName"] = name.as_str().into();
        let loss = format!("With this template, table {name} {loss}.");
        Step { text: format!("{what} {name}"), action: Action::Destroy(self.table, operation, request, loss) }
    }

    /// Adds a step that changes one member of the table.
    fn change(&mut self, member: &str, value: impl serde::Serialize) {
        self.push(&format!("change {member} of"), "UpdateTable", json!({ member: value }));
    }

    fn fault(&self, property: &str, message: &str) -> Fault {
        Fault { line: self.table.line_of(property), message: format!("{}: {message}", self.table.id) }
    }

    /// A sentence that says whose the table is.
    fn whose(&self) -> String {
        format!("table {} {}", self.table.name, owner::describe(self.ownership, self.found.tag(TEMPLATE_TAG)))
    }

    /// Errors: the table may not be the template's own, so the template may not do what loses data.
    fn check_loss(&self, property: &str, what: &str) -> Result<(), Fault> {
        if self.ownership == Ownership::Own {
            return Ok(());
        }
        let message =
            format!("{}, so this one does not {what}. If the table is its own, give --adopt", self.whose());
        Err(self.fault(property, &message))
    }

    /// Errors: the table may be that of another template of this name, which this one must not weaken.
    fn check_namesake(&self, property: &str, what: &str) -> Result<(), Fault> {
        if self.ownership == Ownership::Namesake { self.check_loss(property, what) } else { Ok(()) }
    }

    /// Errors: the plan changes the table of another template.
    fn check_owner(&mut self) -> Result<(), Fault> {
        let advice = "If it is this template's own, give --adopt; for a table of its own, give --stack or another TableName";
        match (self.ownership, self.changes.steps.first().or(self.changes.last_steps.first())) {
            (Ownership::Foreign, Some(step)) => {
                return Err(self
                    .fault("", &format!("{}, so this one does not {}. {advice}", self.whose(), step.text)));
            }
            (Ownership::Foreign | Ownership::Namesake, _) => {
                let warning = self.fault("", &format!("{}, and is shared with it. {advice}", self.whose()));
                self.changes.warnings.push(warning);
            }
            (Ownership::Own | Ownership::Unrecorded, _) => {}
        }
        Ok(())
    }

    fn has_made_index(&self, name: &str) -> bool {
        let mut recorded = self.found.tag(INDEXES_TAG).unwrap_or_default().split(' ');
        self.options.adopts
            || (self.ownership == Ownership::Own && recorded.any(|hash| hash == index_hash(name)))
    }

    /// Claims only what the template makes or adopts.
    fn record_owner(&mut self) {
        let is_new = |name: &str| !self.present().has_index_named(name);
        let names = self.wanted.global_secondary_indexes.iter().map(|index| index.index_name.as_str());
        let names = names.chain(self.wanted.vector_indexes.iter().map(|index| index.index_name.as_str()));
        let own: Vec<String> =
            names.filter(|name| is_new(name) || self.has_made_index(name)).map(index_hash).collect();
        let mut tags = vec![(TEMPLATE_TAG, self.options.owner.0.clone()), (INDEXES_TAG, own.join(" "))];
        tags.extend(self.table.policy.as_ref().map(|policy| (POLICY_TAG, policy_hash(policy))));
        let changed = tags.iter().filter(|(key, value)| self.found.tag(key).unwrap_or_default() != value);
        let changed: Vec<Value> = changed.map(|(key, value)| json!({ "Key": key, "Value": value })).collect();
        if self.ownership == Ownership::Own && !changed.is_empty() {
            let text = format!("record the template of {}", self.table.name);
            self.changes.steps.push(Step { text, action: Action::RecordTable(self.table, changed.into()) });
        }
    }

    /// Errors: only a new table could have the wanted key or local indexes.
    fn check_keys(&self) -> Result<(), Fault> {
        let (wanted, present) = (self.wanted, self.present());
        let includes = |one: &Definition, other: &Definition| {
            let has = |index: &Index| {
                one.local_secondary_indexes.iter().any(|own| one.shape_of(own) == other.shape_of(index))
            };
            other.local_secondary_indexes.iter().all(has)
        };
        let property = if !wanted.has_key_of(present) {
            "KeySchema"
        } else if !includes(wanted, present) || !includes(present, wanted) {
            "LocalSecondaryIndexes"
        } else {
            return Ok(());
        };
        let name = &self.table.name;
        let advice = "delete it, or give this one another name";
        Err(self.fault(
            property,
            &format!("table {name} differs in its {property}, and is never replaced: {advice}"),
        ))
    }

    /// Errors: the table keeps an index that the template lacks, and the node would refuse the template's indexes beside it.
    fn check_kept_indexes(&self) -> Result<(), Fault> {
        let (wanted, present) = (self.wanted, self.present());
        let is_kept = |name: &str| !wanted.has_index_named(name) && !self.has_made_index(name);
        let has_other_type =
            |name: &&String| wanted.type_of(name).is_some_and(|kind| Some(kind) != present.type_of(name));
        let conflict = |index: &str, attribute: &str, what: &str| {
            let message = format!(
                "index {index} has the attribute {attribute} with {what}, and this template has not made that index. --adopt deletes it"
            );
            Err(self.fault("AttributeDefinitions", &message))
        };
        for kept in present.global_secondary_indexes.iter().filter(|index| is_kept(&index.index_name)) {
            if let Some(attribute) = kept.attribute_names().find(has_other_type) {
                return conflict(&kept.index_name, attribute, "another type");
            }
        }
        for kept in present.vector_indexes.iter().filter(|index| is_kept(&index.index_name)) {
            if let Some(attribute) = kept.attribute_names().find(has_other_type) {
                return conflict(&kept.index_name, attribute, "another type");
            }
            if wanted.billing() != ON_DEMAND {
                let name = &kept.index_name;
                let message = format!(
                    "index {name} needs the billing mode {ON_DEMAND}, and this template has not made that index. --adopt deletes it"
                );
                return Err(self.fault("BillingMode", &message));
            }
            let mut beside =
                wanted.vector_indexes.iter().filter(|index| index.vector_attribute == kept.vector_attribute);
            if beside.any(|index| index.dimensions != kept.dimensions) {
                return conflict(&kept.index_name, &kept.vector_attribute.attribute_name, "other dimensions");
            }
        }
        Ok(())
    }

    fn delete_indexes(&mut self) -> Result<(), Fault> {
        let (wanted, present) = (self.wanted, self.present());
        for index in &present.global_secondary_indexes {
            if wanted.index_like(present, index).is_none() {
                self.delete_index(&index.index_name, GLOBAL_INDEXES, "GlobalSecondaryIndexUpdates")?;
            }
        }
        for index in &present.vector_indexes {
            if !wanted.has_vector_index_like(present, index) {
                self.delete_index(&index.index_name, VECTOR_INDEXES, "VectorIndexUpdates")?;
            }
        }
        Ok(())
    }

    /// `property`: lists this kind of index in a template. `member`: changes this kind of index in a request.
    fn delete_index(&mut self, name: &str, property: &str, member: &str) -> Result<(), Fault> {
        if self.has_made_index(name) {
            if let Some((unknown, line)) = self.table.unknown.first() {
                let message = format!(
                    "{}: index {name} would be deleted, but the unknown property {unknown} may be meant to define it. \
                     Correct or remove the property, or delete the index with `table index delete`",
                    self.table.id
                );
                return Err(Fault { line: *line, message });
            }
            let request = json!({ member: [{ "Delete": { "IndexName": name } }] });
            self.push(&format!("delete index {name} of"), "UpdateTable", request);
            return Ok(());
        }
        let whose = match self.ownership {
            Ownership::Own => "this template has not made it".to_owned(),
            _ => self.whose(),
        };
        let fault =
            self.fault(property, &format!("index {name} is not deleted: {whose}. --adopt deletes it"));
        let is_replaced = self.wanted.has_index_named(name);
        if is_replaced {
            return Err(fault);
        }
        self.changes.warnings.push(fault);
        Ok(())
    }

    fn create_indexes(&mut self) {
        let (wanted, present) = (self.wanted, self.present());
        for index in
            wanted.global_secondary_indexes.iter().filter(|index| present.index_like(wanted, index).is_none())
        {
            let request = json!({
                "AttributeDefinitions": wanted.definitions_of(index.attribute_names()),
                "GlobalSecondaryIndexUpdates": [{ "Create": index }],
            });
            self.push(&format!("create index {} of", index.index_name), "UpdateTable", request);
        }
        for index in
            wanted.vector_indexes.iter().filter(|index| !present.has_vector_index_like(wanted, index))
        {
            let request = json!({
                "AttributeDefinitions": wanted.definitions_of(index.attribute_names()),
                "VectorIndexUpdates": [{ "Create": index }],
            });
            self.push(&format!("create index {} of", index.index_name), "UpdateTable", request);
        }
    }

    /// The names of the global indexes that stay, each with its capacities that change.
    fn changed_indexes(&self) -> impl Iterator<Item = (&'b str, Capacities)> + use<'b> {
        let (wanted, present) = (self.wanted, self.present());
        wanted.global_secondary_indexes.iter().filter_map(move |index| {
            let kept = present.index_like(wanted, index)?;
            Some((index.index_name.as_str(), changed(&index.capacities, &kept.capacities)))
        })
    }

    /// The billing mode and all provisioned throughput must change in one request.
    fn change_billing(&mut self) {
        let mut request = json!({});
        if self.wanted.billing() != self.present().billing() {
            request["BillingMode"] = self.wanted.billing().into();
        }
        if let Some(units) =
            changed(&self.wanted.capacities, &self.present().capacities).provisioned_throughput
        {
            request["ProvisionedThroughput"] = json!(units);
        }
        let update = |(name, capacities): (&str, Capacities)| {
            Some(
                json!({ "Update": { "IndexName": name, "ProvisionedThroughput": capacities.provisioned_throughput? } }),
            )
        };
        let updates: Vec<Value> = self.changed_indexes().filter_map(update).collect();
        if !updates.is_empty() {
            request["GlobalSecondaryIndexUpdates"] = updates.into();
        }
        if request != json!({}) {
            self.push("change the billing of", "UpdateTable", request);
        }
    }

    fn change_capacities(&mut self) {
        let others = |capacities: Capacities| {
            let members = [
                ("OnDemandThroughput", capacities.on_demand_throughput),
                ("WarmThroughput", capacities.warm_throughput),
            ];
            members.into_iter().filter_map(|(member, units)| Some((member, units?)))
        };
        for (member, units) in others(changed(&self.wanted.capacities, &self.present().capacities)) {
            self.change(member, units);
        }
        for (name, capacities) in self.changed_indexes() {
            for (member, units) in others(capacities) {
                let request = json!({ "GlobalSecondaryIndexUpdates": [{ "Update": { "IndexName": name, member: units } }] });
                self.push(&format!("change {member} of index {name} of"), "UpdateTable", request);
            }
        }
    }

    fn change_settings(&mut self) -> Result<(), Fault> {
        let (wanted, present) = (self.wanted, self.present());
        let is_protected = present.deletion_protection_enabled == Some(true);
        match wanted.deletion_protection_enabled {
            Some(true) if !is_protected => self.change(PROTECTION, true),
            Some(false) if is_protected => {
                self.check_namesake(PROTECTION, "turn off its protection")?;
                let (what, request) = (format!("change {PROTECTION} of"), json!({ PROTECTION: false }));
                let step =
                    self.destructive_step(&what, "UpdateTable", request, "loses its deletion protection");
                self.changes.steps.push(step);
            }
            Some(_) | None => {}
        }
        if wanted.table_class.is_some() && wanted.class() != present.class() {
            self.change("TableClass", wanted.class());
        }
        if let Some(encryption) = &wanted.encryption {
            let present_key = present.encryption.as_ref().and_then(|present| present.key.as_ref());
            let has_other_key = encryption.key.is_some() && encryption.key.as_ref() != present_key;
            if encryption.enabled != present.encryption.is_some() || has_other_key {
                self.change("SSESpecification", encryption);
            }
        }
        if wanted.tags.iter().any(|tag| self.found.tag(&tag.key) != Some(&tag.value)) {
            self.push(
                "tag",
                "TagResource",
                json!({ "ResourceArn": self.found.description.arn, "Tags": wanted.tags }),
            );
        }
        Ok(())
    }

    /// Whether the table's policy is the one that this template has set.
    fn has_made_policy(&self) -> bool {
        let present = self.found.policy.as_ref().map(policy_hash);
        self.ownership == Ownership::Own && present.as_deref() == self.found.tag(POLICY_TAG)
    }

    /// A policy that the template no longer has is deleted, or else the rights that it gives would stay.
    fn change_policy(&mut self) -> Result<(), Fault> {
        let wanted = self.table.policy.as_ref();
        if wanted == self.found.policy.as_ref() || (wanted.is_none() && !self.has_made_policy()) {
            return Ok(());
        }
        if self.found.policy.is_some() {
            self.check_namesake("ResourcePolicy", "replace its policy")?;
        }
        let mut request = json!({ "ResourceArn": self.found.description.arn });
        let (what, operation) = match wanted {
            Some(policy) => {
                request["Policy"] = policy.to_string().into();
                ("set the policy of", "PutResourcePolicy")
            }
            None => ("delete the policy of", "DeleteResourcePolicy"),
        };
        let kept = wanted.map(denials).unwrap_or_default();
        let loses_denial = self.found.policy.iter().flat_map(denials).any(|denial| !kept.contains(&denial));
        let step = if loses_denial {
            self.destructive_step(
                what,
                operation,
                request,
                "loses a Deny of its policy, so keys may get more rights",
            )
        } else {
            self.step(what, operation, request)
        };
        self.changes.steps.push(step);
        Ok(())
    }

    fn change_stream(&mut self) -> Result<(), Fault> {
        let present = self.present().view_type();
        if self.wanted.view_type().is_none_or(|wanted| Some(wanted) == present) {
            return Ok(());
        }
        let mut request = json!({ "StreamSpecification": self.wanted.stream_specification });
        if present.is_some() {
            self.check_loss("StreamSpecification", "replace its stream")?;
            // Turning the stream off and on would leave the changes in between without records.
            request["WatertableReplacesStream"] = true.into();
            self.push("replace the stream of", "UpdateTable", request);
        } else {
            self.push("turn on the stream of", "UpdateTable", request);
        }
        self.changes.has_new_stream = true;
        Ok(())
    }

    fn change_expiry(&mut self) -> Result<(), Fault> {
        let Some(specification) = &self.table.expiry else { return Ok(()) };
        let is_wanted = specification["Enabled"] != false;
        let attribute = specification["AttributeName"].as_str().unwrap_or_default();
        // The source of a copy deletes its items when they expire, and may still renew them.
        let is_copy = self.found.tag(FOLLOWER_TAG).is_some();
        if is_wanted && !is_copy && self.found.expiry.as_deref() == Some(attribute) {
            return Ok(());
        }
        if let Some(present) = &self.found.expiry {
            self.check_namesake(EXPIRY, "turn off its time to live")?;
            let request = json!({ EXPIRY: { "Enabled": false, "AttributeName": present } });
            self.push("turn off time to live of", "UpdateTimeToLive", request);
        }
        let later = if is_wanted { attribute } else { "" };
        if is_copy && self.found.tag(EXPIRY_TAG) != Some(later) {
            let tags = json!([{ "Key": EXPIRY_TAG, "Value": later }]);
            let text = format!("set time to live for after the promotion of {}", self.table.name);
            self.changes.steps.push(Step { text, action: Action::TagTable(self.table, tags) });
        }
        if !is_copy && is_wanted {
            self.check_namesake(EXPIRY, "let its items expire")?;
            self.push("turn on time to live of", "UpdateTimeToLive", json!({ EXPIRY: specification }));
        }
        Ok(())
    }

    fn change_recovery(&mut self) -> Result<(), Fault> {
        let Some(specification) = &self.table.recovery else { return Ok(()) };
        let is_wanted = specification["PointInTimeRecoveryEnabled"] == true;
        let days = &specification["RecoveryPeriodInDays"];
        let (what, loss) = match (self.found.recovery_days, is_wanted) {
            (None, false) => return Ok(()),
            (Some(present), true) if days.is_null() || *days == present => return Ok(()),
            (None, true) => ("turn on", None),
            (Some(present), true) => {
                self.check_namesake(RECOVERY, "change its recovery period")?;
                let shorter = days.as_u64().filter(|days| *days < present);
                (
                    "turn on",
                    shorter.map(|days| format!("loses its history from more than {days} days ago, for good")),
                )
            }
            (Some(_), false) => {
                self.check_loss(RECOVERY, "turn off its point-in-time recovery")?;
                (
                    "turn off",
                    Some("loses its point-in-time recovery, and all its history for good".to_owned()),
                )
            }
        };
        let (what, request) =
            (format!("{what} point-in-time recovery of"), json!({ RECOVERY: specification }));
        let step = match loss {
            Some(loss) => self.destructive_step(&what, "UpdateContinuousBackups", request, &loss),
            None => self.step(&what, "UpdateContinuousBackups", request),
        };
        self.changes.last_steps.push(step);
        Ok(())
    }
}

#[cfg(test)]
#[path = "tables_test.rs"]
mod tests;
