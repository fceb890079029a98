//! The steps for triggers.
//!
//! Besides its template, a trigger has two tags: its stack and id there, and a digest of what it was last given. So one that
//! somebody has paused stays paused until the template changes it.
//!
//! A trigger that gets another id or another stream is changed in place, not deleted and created. So it keeps its position, and its
//! function gets all that was still due.

use serde_json::{Value, json};
use watertable_core::{
    catalog::{FOLLOWER_TAG, NAME_TAG},
    delivery::shown_address,
};
use watertable_follow::SOURCE_TAG;
use watertable_sdk::{self as sdk, encode, table::Description};
use watertable_template::{Fault, Table, Trigger, Wanted};
use xxhash_rust::xxh3::xxh3_64;

use super::{Action, Options, Plan, Step, Stop, Succession};
use crate::cli::apply::{
    Triggers,
    cluster::{Cluster, list, text},
    owner::{self, Ownership, TEMPLATE_TAG},
};

pub(super) const MAPPINGS: &str = "/2015-03-31/event-source-mappings";
const RESOURCE_TAG: &str = "watertable:resource";
const DIGEST_TAG: &str = "watertable:digest";
/// Names the [`extensions`] that the template has set.
const EXTENSIONS_TAG: &str = "watertable:extensions";

/// Our own parameters of a mapping, with the values that it has without them.
fn extensions() -> [(&'static str, Value); 3] {
    [
        ("WatertableConcurrency", 0.into()),
        ("WatertablePipe", false.into()),
        ("WatertableTimeoutInSeconds", 900.into()),
    ]
}

/// A trigger that exists.
#[derive(Clone)]
pub(super) struct Mapping {
    pub path: String,
    pub tags_path: String,
    pub stream: Value,
    /// Its function's address or ARN.
    function: String,
    is_table_deleted: bool,
    /// Whether the trigger goes on with later streams of its table.
    follows_new_streams: bool,
    tags: Value,
}

impl Mapping {
    fn table(&self) -> &str {
        text(&self.stream).split('/').nth(1).unwrap_or_default()
    }

    /// Its id in its template, or else its own.
    fn id(&self) -> &str {
        self.tags[RESOURCE_TAG].as_str().unwrap_or(&self.path).rsplit('/').next().unwrap_or_default()
    }

    pub(super) fn uuid(&self) -> &str {
        self.path.rsplit('/').next().unwrap_or_default()
    }

    /// The extensions that its template has set, each with its usual value.
    pub(super) fn own_extensions(&self) -> impl Iterator<Item = (&'static str, Value)> {
        extensions().into_iter().filter(|(name, _)| text(&self.tags[EXTENSIONS_TAG]).contains(name))
    }

    fn calls(&self, function: &str) -> bool {
        self.function == shown_address(function) || self.function.ends_with(&format!(":function:{function}"))
    }

    /// Whether the template may change it into another trigger of its table.
    fn is_replaceable(&self, options: &Options) -> bool {
        let is_own =
            self.ownership(options) == Ownership::Own || (options.adopts && self.is_in_doubt(options));
        is_own && !self.is_table_deleted
    }

    fn has_tags(&self, tags: &Value) -> bool {
        tags.as_object().into_iter().flatten().all(|(key, value)| self.tags[key] == *value)
    }

    fn ownership(&self, options: &Options) -> Ownership {
        options.owner.ownership(self.tags[TEMPLATE_TAG].as_str())
    }

    fn whose(&self, options: &Options) -> String {
        let whose = owner::describe(self.ownership(options), self.tags[TEMPLATE_TAG].as_str());
        format!("trigger {} of {} {whose}", self.id(), self.table())
    }

    /// Whether it may be the template's own, though that is not recorded.
    fn is_in_doubt(&self, options: &Options) -> bool {
        [Ownership::Unrecorded, Ownership::Namesake].contains(&self.ownership(options))
            && text(&self.tags[RESOURCE_TAG])
                .strip_prefix(&options.stack)
                .is_some_and(|rest| rest.starts_with('/'))
    }
}

/// All triggers, as far as the caller may see them.
async fn mappings(cluster: &Cluster) -> Result<Vec<Mapping>, sdk::Fault> {
    let mut all = Vec::new();
    let mut path = MAPPINGS.to_owned();
    loop {
        let page = cluster.lambda("GET", &path, None).await?;
        for mapping in list(&page["EventSourceMappings"]) {
            let tags_path =
                format!("/2017-03-31/tags/{}", encode(text(&mapping["EventSourceMappingArn"]), ""));
            let tags = match cluster.lambda("GET", &tags_path, None).await {
                Err(fault) if fault.is_not_found() || fault.is("AccessDeniedException") => continue,
                tags => tags?["Tags"].take(),
            };
            let path = format!("{MAPPINGS}/{}", text(&mapping["UUID"]));
            let stream = mapping["EventSourceArn"].clone();
            let follows_new_streams = mapping["WatertableFollowsNewStreams"] == true;
            let function = text(&mapping["FunctionArn"]).to_owned();
            let is_table_deleted = mapping["WatertableTableDeleted"] == true;
            all.push(Mapping {
                path,
                tags_path,
                stream,
                function,
                is_table_deleted,
                follows_new_streams,
                tags,
            });
        }
        let Some(marker) = page["NextMarker"].as_str() else { return Ok(all) };
        path = format!("{MAPPINGS}?Marker={}", encode(marker, ""));
    }
}

/// Errors: a table's stream is to be replaced under a trigger that the template will not make anew. `found`: the table as it is.
pub(super) async fn check_readers(
    cluster: &Cluster,
    table: &Table,
    found: &Description,
    options: &Options,
    warnings: &mut Vec<Fault>,
) -> Result<(), Stop> {
    if found.definition.view_type().is_none() {
        return Ok(());
    }
    let is_renewed = |it: &Mapping| {
        let is_own = it.ownership(options) == Ownership::Own || (options.adopts && it.is_in_doubt(options));
        is_own && options.triggers != Triggers::None
    };
    let is_reader = |mapping: &&Mapping| mapping.stream.as_str() == found.latest_stream_arn.as_deref();
    let line = table.line_of("StreamSpecification");
    for mapping in mappings(cluster).await?.iter().filter(is_reader).filter(|mapping| !is_renewed(mapping)) {
        if mapping.follows_new_streams {
            continue;
        }
        let advice = if options.adopts { "" } else { ". Delete it first, or give --adopt" };
        let message = format!(
            "{}: with a new stream, trigger {} of {} gets no more records{advice}",
            table.id,
            mapping.id(),
            table.name
        );
        let fault = Fault { line, message };
        if !options.adopts {
            return Err(Stop::Template(fault));
        }
        warnings.push(fault);
    }
    Ok(())
}

/// The stream that a trigger reads; null: it is yet to be made.
async fn stream_of(
    cluster: &Cluster,
    wanted: &Wanted,
    trigger: &Trigger,
    renewed: &[&str],
) -> Result<Value, Stop> {
    let Trigger { id, table, function, line, .. } = trigger;
    let fault = |message: String| Stop::Template(Fault { line: *line, message: format!("{id}: {message}") });
    if !function.contains("://") {
        match cluster.lambda("GET", &format!("{MAPPINGS}?FunctionName={}", encode(function, "")), None).await
        {
            Err(refusal) if refusal.is("InvalidParameterValueException") => {
                return Err(fault(format!(
                    "function {function} has no address: give --function {function}=URL, or --function-endpoint"
                )));
            }
            listed => drop(listed?),
        }
    }
    let found = cluster.table(table).await?.unwrap_or_default();
    let is_wanted =
        wanted.tables.iter().any(|it| it.name == *table && it.create.get("StreamSpecification").is_some());
    if !is_wanted && found.definition.view_type().is_none() {
        return Err(fault(format!("table {table} does not exist, or has no stream")));
    }
    Ok(found.latest_stream_arn.filter(|_| !renewed.contains(&&**table)).into())
}

/// Where a new trigger starts. The stream of a table that was copied here has all its items as new.
async fn start_of(
    cluster: &Cluster,
    trigger: &Trigger,
    options: &Options,
    warnings: &mut Vec<Fault>,
) -> Result<Value, Stop> {
    let start = if options.triggers == Triggers::Latest { "LATEST".into() } else { trigger.start.clone() };
    let Some(table) = cluster.table(&trigger.table).await? else { return Ok(start) };
    let tags = match cluster.tags(&table).await {
        Err(sdk::Fault::Refused { .. }) => return Ok(start), // they only decide a warning
        tags => tags?,
    };
    let Trigger { id, table, line, .. } = trigger;
    let items = if start == "LATEST" { "" } else { ", and each copied item as an INSERT" };
    let message = if tags.contains_key(FOLLOWER_TAG) {
        format!(
            "{id}: {table} is a copy, so its function gets the changes of the source{items}. --triggers none leaves it out"
        )
    } else if tags.contains_key(SOURCE_TAG) && start != "LATEST" {
        format!(
            "{id}: {table} was a copy, so its function may get old items as INSERT. --triggers latest skips them"
        )
    } else {
        return Ok(start);
    };
    warnings.push(Fault { line: *line, message });
    Ok(start)
}

/// The name for a trigger: its id, or that after its table if another has it. `None`: it has a name, or both are taken.
fn free_name(all: &[Mapping], trigger: &Trigger) -> Option<String> {
    let is_same = |mapping: &Mapping| mapping.id() == trigger.id && mapping.table() == trigger.table;
    if all.iter().any(|mapping| is_same(mapping) && mapping.tags[NAME_TAG].is_string()) {
        return None;
    }
    let names = [trigger.id.clone(), format!("{}-{}", trigger.table, trigger.id)];
    names.into_iter().find(|name| all.iter().all(|mapping| mapping.tags[NAME_TAG] != **name))
}

/// Takes the trigger that stands for a wanted one out of those that were found. `tags`: those that it should have.
fn take_match(
    found: &mut Vec<Mapping>,
    trigger: &Trigger,
    stream: &Value,
    tags: &Value,
    options: &Options,
) -> Option<Mapping> {
    let rank = |mapping: &Mapping| {
        let is_same = mapping.tags[DIGEST_TAG] == tags[DIGEST_TAG];
        match mapping.ownership(options) {
            _ if mapping.stream != *stream || mapping.id() != trigger.id => None,
            Ownership::Own => Some(0),
            _ if is_same => Some(1),
            _ if options.adopts
                || (mapping.is_in_doubt(options) && mapping.ownership(options) == Ownership::Unrecorded) =>
            {
                Some(2)
            }
            _ => None,
        }
    };
    let (_, at) = found.iter().enumerate().filter_map(|(at, mapping)| Some((rank(mapping)?, at))).min()?;
    Some(found.remove(at))
}

pub(super) async fn add_steps<'a>(
    cluster: &Cluster,
    wanted: &'a Wanted,
    options: &Options,
    renewed: &[&str],
    plan: &mut Plan<'a>,
) -> Result<(), Stop> {
    let all = mappings(cluster).await?;
    let mut found = all.clone();
    let mut steps = Vec::new();
    let mut new = Vec::new();
    for trigger in &wanted.triggers {
        let stream = stream_of(cluster, wanted, trigger, renewed).await?;
        let digest = xxh3_64(json!([trigger.function, trigger.settings]).to_string().as_bytes());
        let resource = format!("{}/{}", options.stack, trigger.id);
        let mut tags = json!({ RESOURCE_TAG: resource, DIGEST_TAG: format!("{digest:016x}"), TEMPLATE_TAG: options.owner.0 });
        let set = extensions()
            .map(|(name, _)| name)
            .into_iter()
            .filter(|name| trigger.settings.get(name).is_some());
        tags[EXTENSIONS_TAG] = set.collect::<Vec<_>>().join(" ").into();
        if let Some(name) = free_name(&all, trigger) {
            tags[NAME_TAG] = name.into();
        }
        let (verb, action) = match take_match(&mut found, trigger, &stream, &tags, options) {
            Some(mapping) if mapping.has_tags(&tags) => continue,
            Some(mapping) if mapping.tags[DIGEST_TAG] != tags[DIGEST_TAG] => {
                if !options.adopts && mapping.ownership(options) == Ownership::Unrecorded {
                    let message = format!(
                        "{}, and is changed. --adopt makes it this template's own",
                        mapping.whose(options)
                    );
                    plan.warnings.push(Fault { line: trigger.line, message });
                    tags[TEMPLATE_TAG] = "".into();
                }
                ("change", Action::Update(trigger, tags, mapping))
            }
            Some(mapping) if !options.adopts && mapping.ownership(options) == Ownership::Unrecorded => {
                continue;
            }
            Some(mapping) if options.adopts || mapping.ownership(options) == Ownership::Own => {
                ("record the template of", Action::RecordTrigger(tags, mapping))
            }
            Some(mapping) => {
                let message = format!(
                    "{}, and is shared with it. If it is this template's own, give --adopt",
                    mapping.whose(options)
                );
                plan.warnings.push(Fault { line: trigger.line, message });
                continue;
            }
            None => {
                // Beside a trigger that is this one in truth, a second would deliver each record twice.
                if let Some(other) = found
                    .iter()
                    .find(|it| it.stream == stream && it.id() == trigger.id && it.is_in_doubt(options))
                {
                    let advice =
                        "If it is this template's own, give --adopt; for a trigger of its own, give --stack";
                    let message =
                        format!("{}, so this one does not change it. {advice}", other.whose(options));
                    return Err(Stop::Template(Fault { line: trigger.line, message }));
                }
                let start = start_of(cluster, trigger, options, &mut plan.warnings).await?;
                new.push(NewTrigger { trigger, tags, start, predecessor: None });
                continue;
            }
        };
        steps.push(Step { text: format!("{verb} trigger {} of {}", trigger.id, trigger.table), action });
    }
    find_predecessors(&mut new, &mut found, options);
    add_deletions(found, wanted, options, plan);
    plan.steps.extend(steps);
    plan.steps.extend(new.into_iter().map(NewTrigger::into_step));
    Ok(())
}

/// A trigger of the template that does not exist under its id on its stream.
struct NewTrigger<'a> {
    trigger: &'a Trigger,
    tags: Value,
    start: Value,
    /// The trigger that it replaces.
    predecessor: Option<Mapping>,
}

impl<'a> NewTrigger<'a> {
    fn into_step(self) -> Step<'a> {
        let Self { trigger, tags, start, predecessor } = self;
        let Trigger { id, table, function, .. } = trigger;
        let Some(mapping) = predecessor else {
            return Step {
                text: format!("create trigger {id} of {table}"),
                action: Action::Create(trigger, tags, start),
            };
        };
        // Another function under another id may be a new one, which the template wants to get all records.
        let rewinds = start == "TRIM_HORIZON" && mapping.id() != id && !mapping.calls(function);
        let text = match mapping.id() {
            former if rewinds => {
                format!("replace trigger {former} of {table} by {id}, which gets all records again")
            }
            former if former == id => {
                format!("move trigger {id} of {table} to the new stream, after the rest of the old one")
            }
            former => format!("replace trigger {former} of {table} by {id}, which gets what was still due"),
        };
        Step { text, action: Action::Replace(trigger, tags, Succession { mapping, rewinds }) }
    }
}

/// Pairs new triggers with those that the template no longer has: by their ids, then by their functions, and at last if they are
/// the only ones of their table.
fn find_predecessors(new: &mut [NewTrigger<'_>], found: &mut Vec<Mapping>, options: &Options) {
    let is_candidate = |mapping: &Mapping, trigger: &Trigger| {
        mapping.table() == trigger.table && mapping.is_replaceable(options)
    };
    let rules: [fn(&Mapping, &Trigger) -> bool; 2] =
        [|mapping, trigger| mapping.id() == trigger.id, |mapping, trigger| mapping.calls(&trigger.function)];
    for is_same in rules {
        for new in new.iter_mut().filter(|new| new.predecessor.is_none()) {
            let at = found
                .iter()
                .position(|mapping| is_candidate(mapping, new.trigger) && is_same(mapping, new.trigger));
            new.predecessor = at.map(|at| found.remove(at));
        }
    }
    for at in 0..new.len() {
        let trigger = new[at].trigger;
        let rivals = new
            .iter()
            .filter(|other| other.predecessor.is_none() && other.trigger.table == trigger.table)
            .count();
        let candidates: Vec<usize> =
            (0..found.len()).filter(|at| is_candidate(&found[*at], trigger)).collect();
        if let ([only], 1, None) = (&candidates[..], rivals, &new[at].predecessor) {
            new[at].predecessor = Some(found.remove(*only));
        }
    }
}

/// `found`: the triggers that the template does not have.
fn add_deletions(found: Vec<Mapping>, wanted: &Wanted, options: &Options, plan: &mut Plan<'_>) {
    let is_named = |table: &str| {
        wanted.tables.iter().any(|it| it.name == table) || wanted.triggers.iter().any(|it| it.table == table)
    };
    for mapping in found {
        let is_own = mapping.ownership(options) == Ownership::Own;
        let is_in_doubt = mapping.is_in_doubt(options) && is_named(mapping.table());
        let message = if is_own && !options.owner.is_stack() && !is_named(mapping.table()) {
            let id = mapping.id();
            let table = mapping.table();
            format!(
                "trigger {id} of {table} is not deleted: this file has made it, but maybe for another stage. Give each stage a --stack"
            )
        } else if is_own || (is_in_doubt && options.adopts) {
            let text = format!("delete the former trigger {}", mapping.id());
            plan.steps.push(Step { text, action: Action::Delete(mapping) });
            continue;
        } else if is_in_doubt {
            format!("{}, so it is not deleted. --adopt deletes it", mapping.whose(options))
        } else {
            continue;
        };
        plan.warnings.push(Fault { line: 1, message });
    }
}
