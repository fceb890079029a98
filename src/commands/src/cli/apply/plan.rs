//! The steps from what a cluster has to what a template asks for.
//!
//! A setting that the template does not mention stays as it is. A template deletes only what it is recorded to have made, and
//! changes nothing that another one has (`owner`).

mod triggers;

use serde_json::{Value, json};
use watertable_core::catalog::FOLLOWER_TAG;
use watertable_follow::EXPIRY_TAG;
use watertable_sdk as sdk;
use watertable_template::{Fault, Table, Trigger, Wanted};

use self::triggers::{MAPPINGS, Mapping};
use super::{
    Triggers,
    cluster::{Cluster, list, text},
    owner::{self, INDEXES_TAG, Owner, Ownership, TEMPLATE_TAG},
};
use crate::cli::Error;

/// How a template is applied.
#[derive(Clone)]
pub(super) struct Options {
    pub owner: Owner,
    /// `AWS::StackName`.
    pub stack: String,
    /// Whether what it names becomes its own.
    pub adopts: bool,
    pub triggers: Triggers,
}

#[derive(Default)]
pub(super) struct Plan<'a> {
    pub steps: Vec<Step<'a>>,
    pub warnings: Vec<Fault>,
}

pub(super) enum Stop {
    Template(Fault),
    Call(sdk::Fault),
    Other(Error),
}

impl From<sdk::Fault> for Stop {
    fn from(fault: sdk::Fault) -> Self {
        Self::Call(fault)
    }
}

pub(super) struct Step<'a> {
    /// What it does, as an imperative.
    pub text: String,
    action: Action<'a>,
}

enum Action<'a> {
    Table(&'a Table, &'static str, Value),
    TagTable(&'a Table, Value),
    /// Sets the tags that say whose a table is.
    RecordTable(&'a Table, Value),
    /// With its tags, and where it starts.
    Create(&'a Trigger, Value, Value),
    Update(&'a Trigger, Value, Mapping),
    RecordTrigger(Value, Mapping),
    Delete(Mapping),
}

impl Step<'_> {
    /// Whether it only records whose something is. Such a step is not shown, and may be refused.
    pub(super) fn is_record(&self) -> bool {
        matches!(self.action, Action::RecordTable(..) | Action::RecordTrigger(..))
    }

    pub(super) async fn execute(&self, cluster: &Cluster) -> Result<(), sdk::Fault> {
        let request = |trigger: &Trigger| {
            let mut request = trigger.settings.clone();
            request["FunctionName"] = trigger.function.as_str().into();
            request
        };
        match &self.action {
            Action::Table(table, operation, request) => {
                cluster.call(operation, request.clone()).await?;
                cluster.active(&table.name, true).await?;
            }
            Action::TagTable(table, tags) | Action::RecordTable(table, tags) => {
                let arn = cluster.active(&table.name, false).await?["TableArn"].take();
                cluster.call("TagResource", json!({ "ResourceArn": arn, "Tags": tags })).await?;
            }
            Action::RecordTrigger(tags, mapping) => {
                drop(cluster.lambda("POST", &mapping.tags_path, Some(&json!({ "Tags": tags }))).await?)
            }
            Action::Create(trigger, tags, start) => {
                let mut request = request(trigger);
                request["EventSourceArn"] =
                    cluster.active(&trigger.table, false).await?["LatestStreamArn"].take();
                (request["StartingPosition"], request["Tags"]) = (start.clone(), tags.clone());
                cluster.lambda("POST", MAPPINGS, Some(&request)).await?;
            }
            Action::Update(trigger, tags, mapping) => {
                cluster.lambda("PUT", &mapping.path, Some(&request(trigger))).await?;
                cluster.lambda("POST", &mapping.tags_path, Some(&json!({ "Tags": tags }))).await?;
            }
            Action::Delete(mapping) => drop(cluster.lambda("DELETE", &mapping.path, None).await?),
        }
        Ok(())
    }

    /// Says where in the template a refusal comes from.
    pub(super) fn stop(&self, fault: sdk::Fault) -> Stop {
        let sdk::Fault::Refused { message, .. } = &fault else { return Stop::Call(fault) };
        let (id, line) = match &self.action {
            Action::Table(table, operation, _) => (
                &table.id,
                table.line_of(&format!(
                    "{} {message}",
                    operation.replace("TimeToLive", "TimeToLiveSpecification")
                )),
            ),
            Action::Create(trigger, ..) | Action::Update(trigger, ..) => (&trigger.id, trigger.line),
            Action::Delete(_)
            | Action::TagTable(..)
            | Action::RecordTable(..)
            | Action::RecordTrigger(..) => return Stop::Call(fault),
        };
        Stop::Template(Fault { line, message: format!("{id}: {message}") })
    }
}

/// Makes the plan. It only reads.
pub(super) async fn make<'a>(
    cluster: &Cluster,
    wanted: &'a Wanted,
    options: &Options,
) -> Result<Plan<'a>, Stop> {
    let mut plan = Plan::default();
    // A cluster without an archive refuses point-in-time recovery, which should not hold up the rest.
    let mut last = Vec::new();
    let mut renewed = Vec::new();
    for table in &wanted.tables {
        let found = match cluster.table(&table.name).await? {
            Some(_) => Some(cluster.active(&table.name, false).await?),
            None => None,
        };
        let tags = match &found {
            Some(found) => cluster.tags(found).await?,
            None => json!({}),
        };
        let is_own = found.is_none() || options.adopts;
        let ownership =
            if is_own { Ownership::Own } else { options.owner.ownership(tags[TEMPLATE_TAG].as_str()) };
        let mut changes = Changes { table, tags, ownership, options, plan: Plan::default() };
        match &found {
            None => changes.push("create table", "CreateTable", table.create.clone()),
            Some(found) => {
                changes.check(found)?;
                changes.of_settings(found)?;
                changes.of_indexes(found)?;
                if changes.of_stream(found)? {
                    renewed.push(&*table.name);
                    triggers::check_readers(cluster, table, found, options, &mut changes.plan.warnings)
                        .await?;
                }
            }
        }
        changes.of_expiry(cluster, found.is_some()).await?;
        let count = changes.plan.steps.len();
        changes.of_recovery(cluster, found.is_some()).await?;
        changes.check_owner()?;
        last.extend(changes.plan.steps.split_off(count));
        changes.record(found.as_ref());
        plan.steps.extend(changes.plan.steps);
        plan.warnings.extend(changes.plan.warnings);
    }
    if options.triggers != Triggers::None {
        triggers::add_steps(cluster, wanted, options, &renewed, &mut plan).await?;
    }
    plan.steps.extend(last);
    Ok(plan)
}

/// Plans the changes of one table.
struct Changes<'a, 'b> {
    table: &'a Table,
    /// Those that it has.
    tags: Value,
    ownership: Ownership,
    options: &'b Options,
    plan: Plan<'a>,
}

/// The keys of a table or an index, with their types, and what the index projects.
fn shape(table: &Value, keyed: &Value) -> Value {
    let kind = |key: &Value| {
        list(&table["AttributeDefinitions"])
            .iter()
            .find(|it| it["AttributeName"] == key["AttributeName"])
            .cloned()
    };
    let mut projected: Vec<&str> = list(&keyed["Projection"]["NonKeyAttributes"]).iter().map(text).collect();
    projected.sort_unstable();
    let keys: Vec<_> = list(&keyed["KeySchema"]).iter().map(|key| (kind(key), &key["KeyType"])).collect();
    json!([keyed["IndexName"], keys, keyed["Projection"]["ProjectionType"], projected])
}

fn index_hash(index: &Value) -> String {
    owner::short_hash(text(&index["IndexName"]).as_bytes())
}

/// Whether a description has all that is wanted.
fn has(found: &Value, wanted: &Value) -> bool {
    wanted.as_object().map_or(wanted.is_null() || found == wanted, |members| {
        members.iter().all(|(name, it)| has(&found[name], it))
    })
}

impl Changes<'_, '_> {
    fn push(&mut self, what: &str, operation: &'static str, mut request: Value) {
        request["TableName"] = self.table.name.as_str().into();
        self.plan.steps.push(Step {
            text: format!("{what} {}", self.table.name),
            action: Action::Table(self.table, operation, request),
        });
    }

    fn fault(&self, property: &str, message: String) -> Fault {
        Fault { line: self.table.line_of(property), message: format!("{}: {message}", self.table.id) }
    }

    /// A sentence that says whose the table is.
    fn whose(&self) -> String {
        format!(
            "table {} {}",
            self.table.name,
            owner::describe(self.ownership, self.tags[TEMPLATE_TAG].as_str())
        )
    }

    /// Errors: the table may not be its own, so the template may not do what loses data.
    fn check_loss(&self, property: &str, what: &str) -> Result<(), Stop> {
        if self.ownership == Ownership::Own {
            return Ok(());
        }
        let message =
            format!("{}, so this one does not {what}. If the table is its own, give --adopt", self.whose());
        Err(Stop::Template(self.fault(property, message)))
    }

    fn check_owner(&mut self) -> Result<(), Stop> {
        let advice = "If it is this template's own, give --adopt; for a table of its own, give --stack or another TableName";
        match (self.ownership, self.plan.steps.first()) {
            (Ownership::Foreign, Some(step)) => Err(Stop::Template(
                self.fault("", format!("{}, so this one does not {}. {advice}", self.whose(), step.text)),
            )),
            (Ownership::Foreign | Ownership::Namesake, _) => {
                self.plan
                    .warnings
                    .push(self.fault("", format!("{}, and is shared with it. {advice}", self.whose())));
                Ok(())
            }
            (Ownership::Own | Ownership::Unrecorded, _) => Ok(()),
        }
    }

    /// Errors: the table may be that of another template of this name, which this one must not weaken.
    fn check_namesake(&self, property: &str, what: &str) -> Result<(), Stop> {
        if self.ownership == Ownership::Namesake { self.check_loss(property, what) } else { Ok(()) }
    }

    fn has_made(&self, index: &Value) -> bool {
        let is_recorded = text(&self.tags[INDEXES_TAG]).split(' ').any(|hash| hash == index_hash(index));
        self.options.adopts || (self.ownership == Ownership::Own && is_recorded)
    }

    /// Claims only what it makes or adopts.
    fn record(&mut self, found: Option<&Value>) {
        let present = found.map_or(&[][..], |found| list(&found["GlobalSecondaryIndexes"]));
        let is_own = |index: &&Value| {
            self.has_made(index) || present.iter().all(|it| it["IndexName"] != index["IndexName"])
        };
        let indexes: Vec<String> = list(&self.table.create["GlobalSecondaryIndexes"])
            .iter()
            .filter(is_own)
            .map(index_hash)
            .collect();
        let tags = [(TEMPLATE_TAG, self.options.owner.0.clone()), (INDEXES_TAG, indexes.join(" "))];
        let changed = tags.iter().filter(|(key, value)| text(&self.tags[key]) != value);
        let changed: Vec<Value> = changed.map(|(key, value)| json!({ "Key": key, "Value": value })).collect();
        if self.ownership == Ownership::Own && !changed.is_empty() {
            let text = format!("record the template of {}", self.table.name);
            self.plan.steps.push(Step { text, action: Action::RecordTable(self.table, changed.into()) });
        }
    }

    fn check(&self, found: &Value) -> Result<(), Stop> {
        let (Table { create, id, name, .. }, local) = (self.table, "LocalSecondaryIndexes");
        let shapes = |table: &Value| {
            list(&table[local])
                .iter()
                .map(|it| shape(table, it).to_string())
                .collect::<std::collections::BTreeSet<_>>()
        };
        let differs = [
            ("KeySchema", shape(create, create) != shape(found, found)),
            (local, shapes(create) != shapes(found)),
        ];
        let Some((property, _)) = differs.iter().find(|(_, differs)| *differs) else { return Ok(()) };
        let message = format!(
            "{id}: table {name} differs in its {property}, and is never replaced: delete it, or give this one another name"
        );
        Err(Stop::Template(Fault { line: self.table.line_of(property), message }))
    }

    fn of_settings(&mut self, found: &Value) -> Result<(), Stop> {
        let wanted = &self.table.create;
        if found["DeletionProtectionEnabled"] == true && wanted["DeletionProtectionEnabled"] == false {
            self.check_namesake("DeletionProtectionEnabled", "turn off its protection")?;
        }
        let mode = |mode: &Value| mode.as_str().unwrap_or("PROVISIONED").to_owned();
        let (throughput, indexes) = ("ProvisionedThroughput", "GlobalSecondaryIndexes");
        let is_switch = mode(&wanted["BillingMode"]) != mode(&found["BillingModeSummary"]["BillingMode"]);
        let changed = list(&wanted[indexes]).iter().filter(|index| {
            let kept = list(&found[indexes]).iter().find(|it| it["IndexName"] == index["IndexName"]);
            kept.is_some_and(|kept| !has(&kept[throughput], &index[throughput]))
        });
        let updates: Vec<_> = changed
            .map(|it| json!({ "Update": { "IndexName": it["IndexName"], throughput: it[throughput] } }))
            .collect();
        let is_changed = !has(&found[throughput], &wanted[throughput]);
        if is_switch || is_changed || !updates.is_empty() {
            let request = json!({
                "BillingMode": is_switch.then(|| mode(&wanted["BillingMode"])), throughput: is_changed.then_some(&wanted[throughput]),
                "GlobalSecondaryIndexUpdates": (!updates.is_empty()).then_some(updates),
            });
            self.push("change the billing of", "UpdateTable", request);
        }
        let class = found["TableClassSummary"].get("TableClass").cloned().unwrap_or("STANDARD".into());
        let others = ["DeletionProtectionEnabled", "OnDemandThroughput", "WarmThroughput"]
            .map(|name| (name, &found[name]));
        for (name, _) in
            others.into_iter().chain([("TableClass", &class)]).filter(|(name, it)| !has(it, &wanted[name]))
        {
            self.push(&format!("change {name} of"), "UpdateTable", json!({ name: wanted[name] }));
        }
        if wanted.get("SSESpecification").is_some() && found.get("SSEDescription").is_none() {
            self.push(
                "change SSESpecification of",
                "UpdateTable",
                json!({ "SSESpecification": wanted["SSESpecification"] }),
            );
        }
        if !list(&wanted["Tags"]).iter().all(|tag| self.tags[text(&tag["Key"])] == tag["Value"]) {
            self.push(
                "tag",
                "TagResource",
                json!({ "ResourceArn": found["TableArn"], "Tags": wanted["Tags"] }),
            );
        }
        Ok(())
    }

    fn of_indexes(&mut self, found: &Value) -> Result<(), Stop> {
        let (wanted, indexes) = (&self.table.create, "GlobalSecondaryIndexes");
        let lacks = |table: &Value, other: Value| {
            list(&table[indexes]).iter().all(|index| shape(table, index) != other)
        };
        for index in list(&found[indexes]).iter().filter(|index| lacks(wanted, shape(found, index))) {
            let name = text(&index["IndexName"]);
            let is_replaced = list(&wanted[indexes]).iter().any(|it| it["IndexName"] == name);
            if !self.has_made(index) {
                let whose = if self.ownership == Ownership::Own {
                    "this template has not made it".to_owned()
                } else {
                    self.whose()
                };
                let fault =
                    self.fault(indexes, format!("index {name} is not deleted: {whose}. --adopt deletes it"));
                if is_replaced {
                    return Err(Stop::Template(fault));
                }
                self.plan.warnings.push(fault);
                continue;
            }
            let request =
                json!({ "GlobalSecondaryIndexUpdates": [{ "Delete": { "IndexName": index["IndexName"] } }] });
            self.push(&format!("delete index {} of", text(&index["IndexName"])), "UpdateTable", request);
        }
        for index in list(&wanted[indexes]).iter().filter(|index| lacks(found, shape(wanted, index))) {
            let is_key = |it: &&Value| {
                list(&index["KeySchema"]).iter().any(|key| key["AttributeName"] == it["AttributeName"])
            };
            let types: Vec<&Value> = list(&wanted["AttributeDefinitions"]).iter().filter(is_key).collect();
            let request = json!({ "AttributeDefinitions": types, "GlobalSecondaryIndexUpdates": [{ "Create": index }] });
            self.push(&format!("create index {} of", text(&index["IndexName"])), "UpdateTable", request);
        }
        Ok(())
    }

    /// Returns whether the table gets a new stream.
    fn of_stream(&mut self, found: &Value) -> Result<bool, Stop> {
        let (wanted, found) = (&self.table.create["StreamSpecification"], &found["StreamSpecification"]);
        if has(found, wanted) {
            return Ok(false);
        }
        if found["StreamEnabled"] == true {
            self.check_loss("StreamSpecification", "replace its stream")?;
            self.push(
                "turn off the stream of",
                "UpdateTable",
                json!({ "StreamSpecification": { "StreamEnabled": false } }),
            );
        }
        self.push("turn on the stream of", "UpdateTable", json!({ "StreamSpecification": wanted }));
        Ok(true)
    }

    async fn describe(&self, cluster: &Cluster, operation: &str, exists: bool) -> Result<Value, sdk::Fault> {
        if exists {
            cluster.call(operation, json!({ "TableName": self.table.name })).await
        } else {
            Ok(Value::Null)
        }
    }

    async fn of_expiry(&mut self, cluster: &Cluster, exists: bool) -> Result<(), Stop> {
        let Some(wanted) = &self.table.expiry else { return Ok(()) };
        let found =
            self.describe(cluster, "DescribeTimeToLive", exists).await?["TimeToLiveDescription"]["AttributeName"]
                .take();
        // The source of a copy deletes its items when they expire, and may still renew them.
        let is_copy = self.tags[FOLLOWER_TAG].is_string();
        let is_same =
            wanted["Enabled"] == true && !found.is_null() && found == wanted["AttributeName"] && !is_copy;
        if !is_same && !found.is_null() {
            self.check_namesake("TimeToLiveSpecification", "turn off its time to live")?;
            let request = json!({ "TimeToLiveSpecification": { "Enabled": false, "AttributeName": found } });
            self.push("turn off time to live of", "UpdateTimeToLive", request);
        }
        if is_copy {
            let attribute = if wanted["Enabled"] == false { "" } else { text(&wanted["AttributeName"]) };
            if self.tags[EXPIRY_TAG] != attribute {
                let tags = json!([{ "Key": EXPIRY_TAG, "Value": attribute }]);
                let text = format!("set time to live for after the promotion of {}", self.table.name);
                self.plan.steps.push(Step { text, action: Action::TagTable(self.table, tags) });
            }
        } else if !is_same && wanted["Enabled"] != false {
            self.check_namesake("TimeToLiveSpecification", "let its items expire")?;
            self.push(
                "turn on time to live of",
                "UpdateTimeToLive",
                json!({ "TimeToLiveSpecification": wanted }),
            );
        }
        Ok(())
    }

    async fn of_recovery(&mut self, cluster: &Cluster, exists: bool) -> Result<(), Stop> {
        let Some(wanted) = &self.table.recovery else { return Ok(()) };
        let described = self.describe(cluster, "DescribeContinuousBackups", exists).await?;
        let found = &described["ContinuousBackupsDescription"]["PointInTimeRecoveryDescription"];
        let (was_on, is_on) =
            (found["PointInTimeRecoveryStatus"] == "ENABLED", wanted["PointInTimeRecoveryEnabled"] == true);
        if was_on != is_on || is_on && !has(&found["RecoveryPeriodInDays"], &wanted["RecoveryPeriodInDays"]) {
            if !is_on {
                self.check_loss("PointInTimeRecoverySpecification", "turn off its point-in-time recovery")?;
            } else if was_on {
                self.check_namesake("PointInTimeRecoverySpecification", "change its recovery period")?;
            }
            let what = if is_on {
                "turn on point-in-time recovery of"
            } else {
                "turn off point-in-time recovery of"
            };
            self.push(what, "UpdateContinuousBackups", json!({ "PointInTimeRecoverySpecification": wanted }));
        }
        Ok(())
    }
}
