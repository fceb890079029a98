//! The steps from what a cluster has to what a template asks for.
//!
//! A setting that the template does not mention stays as it is. Triggers have two tags: whose they are, and a digest of what
//! they were last given. So one that somebody has paused stays paused until the template changes it.

use serde_json::{Value, json};
use xxhash_rust::xxh3::xxh3_64;

use crate::{
    cli::Error,
    sdk::{self, Sdk, encode, list, text},
    template::{Fault, Table, Trigger, Wanted},
};

const MAPPINGS: &str = "/2015-03-31/event-source-mappings";
const OWNER_TAG: &str = "watertable:resource";
const DIGEST_TAG: &str = "watertable:digest";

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
    /// With its tags.
    Create(&'a Trigger, Value),
    Update(&'a Trigger, Value, Mapping),
    Delete(Mapping),
}

/// A trigger that a template has made.
#[derive(Clone)]
struct Mapping {
    path: String,
    tags_path: String,
    stream: Value,
    tags: Value,
}

impl Step<'_> {
    pub(super) async fn execute(&self, sdk: &Sdk) -> Result<(), sdk::Fault> {
        let request = |trigger: &Trigger| {
            let mut request = trigger.settings.clone();
            request["FunctionName"] = trigger.function.as_str().into();
            request
        };
        match &self.action {
            Action::Table(table, operation, request) => {
                sdk.call(operation, request.clone()).await?;
                sdk.active(&table.name, true).await?;
            }
            Action::Create(trigger, tags) => {
                let mut request = request(trigger);
                request["EventSourceArn"] =
                    sdk.active(&trigger.table, false).await?["LatestStreamArn"].take();
                (request["StartingPosition"], request["Tags"]) = (trigger.start.clone(), tags.clone());
                sdk.lambda("POST", MAPPINGS, Some(&request)).await?;
            }
            Action::Update(trigger, tags, mapping) => {
                sdk.lambda("PUT", &mapping.path, Some(&request(trigger))).await?;
                sdk.lambda("POST", &mapping.tags_path, Some(&json!({ "Tags": tags }))).await?;
            }
            Action::Delete(mapping) => drop(sdk.lambda("DELETE", &mapping.path, None).await?),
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
            Action::Create(trigger, _) | Action::Update(trigger, ..) => (&trigger.id, trigger.line),
            Action::Delete(_) => return Stop::Call(fault),
        };
        Stop::Template(Fault { line, message: format!("{id}: {message}") })
    }
}

/// Makes the plan. It only reads.
pub(super) async fn make<'a>(sdk: &Sdk, wanted: &'a Wanted, stack: &str) -> Result<Vec<Step<'a>>, Stop> {
    let (mut steps, mut last, mut renewed) = (Vec::new(), Vec::new(), Vec::new());
    for table in &wanted.tables {
        let (mut changes, found) = (Changes { table, steps: &mut steps }, sdk.table(&table.name).await?);
        match &found {
            None => changes.push("create table", "CreateTable", table.create.clone()),
            Some(_) => {
                let found = sdk.active(&table.name, false).await?;
                changes.check(&found)?;
                changes.of_settings(&found, &sdk.tags(&found).await?);
                changes.of_indexes(&found);
                renewed.extend(changes.of_stream(&found).then_some(&*table.name));
            }
        }
        changes.of_expiry(sdk, found.is_some()).await?;
        // A cluster without an archive refuses this, which should not hold up the rest.
        Changes { table, steps: &mut last }.of_recovery(sdk, found.is_some()).await?;
    }
    steps.extend(of_triggers(sdk, wanted, stack, &renewed).await?);
    steps.extend(last);
    Ok(steps)
}

struct Changes<'a, 'b> {
    table: &'a Table,
    steps: &'b mut Vec<Step<'a>>,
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

/// Whether a description has all that is wanted.
fn has(found: &Value, wanted: &Value) -> bool {
    wanted.as_object().map_or(wanted.is_null() || found == wanted, |members| {
        members.iter().all(|(name, it)| has(&found[name], it))
    })
}

impl Changes<'_, '_> {
    fn push(&mut self, what: &str, operation: &'static str, mut request: Value) {
        request["TableName"] = self.table.name.as_str().into();
        self.steps.push(Step {
            text: format!("{what} {}", self.table.name),
            action: Action::Table(self.table, operation, request),
        });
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

    fn of_settings(&mut self, found: &Value, tags: &[Value]) {
        let wanted = &self.table.create;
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
        if !list(&wanted["Tags"]).iter().all(|tag| tags.contains(tag)) {
            self.push(
                "tag",
                "TagResource",
                json!({ "ResourceArn": found["TableArn"], "Tags": wanted["Tags"] }),
            );
        }
    }

    fn of_indexes(&mut self, found: &Value) {
        let (wanted, indexes) = (&self.table.create, "GlobalSecondaryIndexes");
        let lacks = |table: &Value, other: Value| {
            list(&table[indexes]).iter().all(|index| shape(table, index) != other)
        };
        for index in list(&found[indexes]).iter().filter(|index| lacks(wanted, shape(found, index))) {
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
    }

    /// Returns whether the table gets a new stream.
    fn of_stream(&mut self, found: &Value) -> bool {
        let (wanted, found) = (&self.table.create["StreamSpecification"], &found["StreamSpecification"]);
        if has(found, wanted) {
            return false;
        }
        if found["StreamEnabled"] == true {
            self.push(
                "turn off the stream of",
                "UpdateTable",
                json!({ "StreamSpecification": { "StreamEnabled": false } }),
            );
        }
        self.push("turn on the stream of", "UpdateTable", json!({ "StreamSpecification": wanted }));
        true
    }

    async fn describe(&self, sdk: &Sdk, operation: &str, exists: bool) -> Result<Value, sdk::Fault> {
        if exists {
            sdk.call(operation, json!({ "TableName": self.table.name })).await
        } else {
            Ok(Value::Null)
        }
    }

    async fn of_expiry(&mut self, sdk: &Sdk, exists: bool) -> Result<(), sdk::Fault> {
        let Some(wanted) = &self.table.expiry else { return Ok(()) };
        let found =
            self.describe(sdk, "DescribeTimeToLive", exists).await?["TimeToLiveDescription"]["AttributeName"]
                .take();
        let is_same = wanted["Enabled"] == true && !found.is_null() && found == wanted["AttributeName"];
        if !is_same && !found.is_null() {
            let request = json!({ "TimeToLiveSpecification": { "Enabled": false, "AttributeName": found } });
            self.push("turn off time to live of", "UpdateTimeToLive", request);
        }
        if !is_same && wanted["Enabled"] != false {
            self.push(
                "turn on time to live of",
                "UpdateTimeToLive",
                json!({ "TimeToLiveSpecification": wanted }),
            );
        }
        Ok(())
    }

    async fn of_recovery(&mut self, sdk: &Sdk, exists: bool) -> Result<(), sdk::Fault> {
        let Some(wanted) = &self.table.recovery else { return Ok(()) };
        let described = self.describe(sdk, "DescribeContinuousBackups", exists).await?;
        let found = &described["ContinuousBackupsDescription"]["PointInTimeRecoveryDescription"];
        let (was_on, is_on) =
            (found["PointInTimeRecoveryStatus"] == "ENABLED", wanted["PointInTimeRecoveryEnabled"] == true);
        if was_on != is_on || is_on && !has(&found["RecoveryPeriodInDays"], &wanted["RecoveryPeriodInDays"]) {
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

/// The triggers of these tables that templates have made.
async fn mappings(sdk: &Sdk, is_of_interest: impl Fn(&str) -> bool) -> Result<Vec<Mapping>, sdk::Fault> {
    let (mut all, mut path) = (Vec::new(), MAPPINGS.to_owned());
    loop {
        let page = sdk.lambda("GET", &path, None).await?;
        for mapping in list(&page["EventSourceMappings"]) {
            if text(&mapping["EventSourceArn"]).split('/').nth(1).is_some_and(&is_of_interest) {
                let (id, stream) = (text(&mapping["UUID"]), mapping["EventSourceArn"].clone());
                let tags_path =
                    format!("/2017-03-31/tags/{}", encode(text(&mapping["EventSourceMappingArn"]), ""));
                let tags = sdk.lambda("GET", &tags_path, None).await?["Tags"].take();
                all.push(Mapping { path: format!("{MAPPINGS}/{id}"), tags_path, stream, tags });
            }
        }
        let Some(marker) = page["NextMarker"].as_str() else { return Ok(all) };
        path = format!("{MAPPINGS}?Marker={}", encode(marker, ""));
    }
}

/// The stream that a trigger reads; null: it is yet to be made.
async fn stream_of(sdk: &Sdk, wanted: &Wanted, trigger: &Trigger, renewed: &[&str]) -> Result<Value, Stop> {
    let Trigger { id, table, function, line, .. } = trigger;
    let fault = |message: String| Stop::Template(Fault { line: *line, message: format!("{id}: {message}") });
    if !function.contains("://") {
        match sdk.lambda("GET", &format!("{MAPPINGS}?FunctionName={}", encode(function, "")), None).await {
            Err(refusal) if refusal.is("InvalidParameterValueException") => {
                return Err(fault(format!(
                    "function {function} has no address: give --function {function}=URL, or --function-endpoint"
                )));
            }
            listed => drop(listed?),
        }
    }
    let mut found = sdk.table(table).await?.unwrap_or_default();
    let is_wanted =
        wanted.tables.iter().any(|it| it.name == *table && it.create.get("StreamSpecification").is_some());
    if !is_wanted && found["StreamSpecification"]["StreamEnabled"] != true {
        return Err(fault(format!("table {table} does not exist, or has no stream")));
    }
    Ok(found
        .get_mut("LatestStreamArn")
        .filter(|_| !renewed.contains(&&**table))
        .map(Value::take)
        .unwrap_or_default())
}

async fn of_triggers<'a>(
    sdk: &Sdk,
    wanted: &'a Wanted,
    stack: &str,
    renewed: &[&str],
) -> Result<Vec<Step<'a>>, Stop> {
    let is_own = |table: &str| wanted.tables.iter().any(|it| it.name == table);
    let mut found =
        mappings(sdk, |table| is_own(table) || wanted.triggers.iter().any(|it| it.table == table)).await?;
    let (mut steps, mut deletions) = (Vec::new(), Vec::new());
    for trigger in &wanted.triggers {
        let (stream, owner) =
            (stream_of(sdk, wanted, trigger, renewed).await?, format!("{stack}/{}", trigger.id));
        let digest = xxh3_64(json!([trigger.function, trigger.settings]).to_string().as_bytes());
        let tags = json!({ OWNER_TAG: owner, DIGEST_TAG: format!("{digest:016x}") });
        let (current, former): (Vec<_>, _) =
            found.extract_if(.., |it| it.tags[OWNER_TAG] == owner).partition(|it| it.stream == stream);
        deletions.extend(former);
        let (verb, action) = match current.into_iter().next() {
            Some(mapping) if has(&mapping.tags, &tags) => continue,
            Some(mapping) => ("change", Action::Update(trigger, tags, mapping)),
            None => ("create", Action::Create(trigger, tags)),
        };
        steps.push(Step { text: format!("{verb} trigger {} of {}", trigger.id, trigger.table), action });
    }
    let is_removed = |it: &Mapping| {
        text(&it.tags[OWNER_TAG]).starts_with(&format!("{stack}/"))
            && text(&it.stream).split('/').nth(1).is_some_and(is_own)
    };
    deletions.extend(found.into_iter().filter(is_removed));
    let deletions = deletions.into_iter().map(|mapping| {
        let id = text(&mapping.tags[OWNER_TAG]).rsplit('/').next().unwrap_or_default();
        Step { text: format!("delete the former trigger {id}"), action: Action::Delete(mapping) }
    });
    Ok(deletions.chain(steps).collect())
}
