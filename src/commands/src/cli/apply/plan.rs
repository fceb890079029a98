//! The steps from what a cluster has to what a template asks for.
//!
//! A setting that the template does not mention stays as it is. A template deletes only what it is recorded to have made, and
//! changes nothing that another one has (`owner`).

mod tables;
mod triggers;

use serde_json::{Value, json};
use watertable_sdk as sdk;
use watertable_template::{Fault, Table, Trigger, Wanted};

use self::{
    tables::Found,
    triggers::{MAPPINGS, Mapping},
};
use super::{
    Triggers,
    cluster::Cluster,
    owner::{Owner, POLICY_TAG},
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

/// What a step may destroy, besides unread records.
pub(super) enum Risk<'a> {
    /// It removes a protection or a history; in a sentence.
    Loss(String),
    /// It turns on the time to live of a table, with this attribute.
    Expiry(&'a str, &'a str),
}

enum Action<'a> {
    Table(&'a Table, &'static str, Value),
    /// The same, with what cannot be undone about it.
    Destroy(&'a Table, &'static str, Value, String),
    TagTable(&'a Table, Value),
    /// Sets the tags that say whose a table is.
    RecordTable(&'a Table, Value),
    /// With its tags, and where it starts.
    Create(&'a Trigger, Value, Value),
    Update(&'a Trigger, Value, Mapping),
    Replace(&'a Trigger, Value, Succession),
    RecordTrigger(Value, Mapping),
    Delete(Mapping),
}

/// How a trigger that exists becomes another one of the template.
struct Succession {
    mapping: Mapping,
    /// Whether it goes back to the oldest record.
    rewinds: bool,
}

impl Step<'_> {
    /// Whether it only records whose something is. Such a step is not shown, and may be refused.
    pub(super) fn is_record(&self) -> bool {
        matches!(self.action, Action::RecordTable(..) | Action::RecordTrigger(..))
    }

    pub(super) fn risk(&self) -> Option<Risk<'_>> {
        match &self.action {
            Action::Destroy(.., loss) => Some(Risk::Loss(loss.clone())),
            Action::Table(table, "UpdateTimeToLive", request) => {
                let specification = &request["TimeToLiveSpecification"];
                let attribute =
                    specification["AttributeName"].as_str().filter(|_| specification["Enabled"] != false)?;
                Some(Risk::Expiry(&table.name, attribute))
            }
            _ => None,
        }
    }

    /// Whether it gives a table the setting that only encrypted nodes accept.
    pub(super) fn asks_for_encryption(&self) -> bool {
        match &self.action {
            Action::Table(_, _, request) | Action::Destroy(_, _, request, _) => {
                request["SSESpecification"]["Enabled"] == true
            }
            _ => false,
        }
    }

    /// The table whose time to live it turns off or on.
    pub(super) fn expiring_table(&self) -> Option<&str> {
        match &self.action {
            Action::Table(table, "UpdateTimeToLive", _) => Some(&table.name),
            _ => None,
        }
    }

    /// The id of the trigger that it deletes or changes, and the patterns that this has afterwards; `None` for a deletion.
    pub(super) fn affected_trigger(&self) -> Option<(&str, Option<Vec<String>>)> {
        match &self.action {
            Action::Delete(mapping) => Some((mapping.uuid(), None)),
            Action::Update(trigger, _, mapping) | Action::Replace(trigger, _, Succession { mapping, .. }) => {
                let filters = trigger.settings["FilterCriteria"]["Filters"].as_array().into_iter().flatten();
                let patterns = filters.filter_map(|filter| Some(filter["Pattern"].as_str()?.to_owned()));
                Some((mapping.uuid(), Some(patterns.collect())))
            }
            _ => None,
        }
    }

    pub(super) async fn execute(&self, cluster: &Cluster) -> Result<(), sdk::Fault> {
        let request = |trigger: &Trigger| {
            let mut request = trigger.settings.clone();
            request["FunctionName"] = trigger.function.as_str().into();
            request
        };
        // A limit that the template has set goes when the template no longer has it. One that somebody else has set stays.
        let update = |trigger: &Trigger, mapping: &Mapping| {
            let mut request = request(trigger);
            for (name, usual) in mapping.own_extensions() {
                request.as_object_mut().expect("it is a map").entry(name).or_insert(usual);
            }
            request
        };
        match &self.action {
            Action::Table(table, operation, request) | Action::Destroy(table, operation, request, _) => {
                cluster.call(operation, request.clone()).await?;
                cluster.active(&table.name, true).await?;
            }
            Action::TagTable(table, tags) | Action::RecordTable(table, tags) => {
                let arn = cluster.active(&table.name, false).await?.arn;
                cluster.call("TagResource", json!({ "ResourceArn": arn, "Tags": tags })).await?;
            }
            Action::RecordTrigger(tags, mapping) => {
                drop(cluster.lambda("POST", &mapping.tags_path, Some(&json!({ "Tags": tags }))).await?)
            }
            Action::Create(trigger, tags, start) => {
                let mut request = request(trigger);
                request["EventSourceArn"] =
                    cluster.active(&trigger.table, false).await?.latest_stream_arn.into();
                (request["StartingPosition"], request["Tags"]) = (start.clone(), tags.clone());
                cluster.lambda("POST", MAPPINGS, Some(&request)).await?;
            }
            Action::Update(trigger, tags, mapping) => {
                cluster.lambda("PUT", &mapping.path, Some(&update(trigger, mapping))).await?;
                cluster.lambda("POST", &mapping.tags_path, Some(&json!({ "Tags": tags }))).await?;
            }
            Action::Replace(trigger, tags, Succession { mapping, rewinds }) => {
                let mut request = update(trigger, mapping);
                let stream: Value = cluster.active(&trigger.table, false).await?.latest_stream_arn.into();
                if stream != mapping.stream {
                    request["WatertableNextStreamArn"] = stream;
                }
                if *rewinds {
                    request["WatertableRewind"] = true.into();
                }
                cluster.lambda("PUT", &mapping.path, Some(&request)).await?;
                cluster.lambda("POST", &mapping.tags_path, Some(&json!({ "Tags": tags }))).await?;
            }
            Action::Delete(mapping) => drop(cluster.lambda("DELETE", &mapping.path, None).await?),
        }
        Ok(())
    }

    /// Says where in the template a refusal comes from.
    pub(super) fn stop(&self, fault: sdk::Fault) -> Stop {
        let sdk::Fault::Refused { message, .. } = &fault else { return Stop::Call(fault) };
        self.locate(message).map_or_else(|| Stop::Call(fault), Stop::Template)
    }

    /// A refusal with its place in the template; `None`: this step has no such place.
    pub(super) fn locate(&self, message: &str) -> Option<Fault> {
        let (id, line) = match &self.action {
            Action::Table(table, operation, _) | Action::Destroy(table, operation, ..) => (
                &table.id,
                table.line_of(&format!(
                    "{} {message}",
                    operation.replace("TimeToLive", "TimeToLiveSpecification")
                )),
            ),
            Action::Create(trigger, ..) | Action::Update(trigger, ..) | Action::Replace(trigger, ..) => {
                (&trigger.id, trigger.line)
            }
            Action::Delete(_)
            | Action::TagTable(..)
            | Action::RecordTable(..)
            | Action::RecordTrigger(..) => return None,
        };
        Some(Fault { line, message: format!("{id}: {message}") })
    }
}

/// Makes the plan. It only reads.
pub(super) async fn make<'a>(
    cluster: &Cluster,
    wanted: &'a Wanted,
    options: &Options,
) -> Result<Plan<'a>, Stop> {
    let mut plan = Plan::default();
    let mut last = Vec::new();
    let mut renewed = Vec::new();
    for table in &wanted.tables {
        let found = find(cluster, table).await?;
        let changes = tables::plan(table, found.as_ref(), options).map_err(Stop::Template)?;
        plan.warnings.extend(changes.warnings);
        if let Some(found) = found.filter(|_| changes.has_new_stream) {
            renewed.push(&*table.name);
            triggers::check_readers(cluster, table, &found.description, options, &mut plan.warnings).await?;
        }
        plan.steps.extend(changes.steps);
        last.extend(changes.last_steps);
    }
    if options.triggers != Triggers::None {
        triggers::add_steps(cluster, wanted, options, &renewed, &mut plan).await?;
    }
    plan.steps.extend(last);
    Ok(plan)
}

/// Reads what the cluster has of a table. A setting that the template does not mention is not read, because that takes a right of its own.
async fn find(cluster: &Cluster, table: &Table) -> Result<Option<Found>, sdk::Fault> {
    let name = &table.name;
    if cluster.table(name).await?.is_none() {
        return Ok(None);
    }
    let description = cluster.active(name, false).await?;
    let tags = cluster.tags(&description).await?;
    let expiry = if table.expiry.is_some() { cluster.expiry(name).await? } else { None };
    let recovery_days = if table.recovery.is_some() { cluster.recovery_days(name).await? } else { None };
    let manages_policy = table.policy.is_some() || tags.contains_key(POLICY_TAG);
    let policy = if manages_policy { cluster.policy(&description).await? } else { None };
    Ok(Some(Found { description, tags, expiry, recovery_days, policy }))
}
