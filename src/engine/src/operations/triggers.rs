//! Operations on triggers.

use std::{collections::BTreeMap, time::Duration};

use futures::future::join_all;
use tokio::time::timeout;
use watertable_core::{
    access::ItemAccess,
    catalog::{Catalog, NAME_TAG, SettingsChange, ShardKey, StartingPosition, Table, Trigger, Trouble},
    delivery::{Destination, Settings, has_hidden_parts, origin_of, shown_address},
    model::{
        TableName,
        id::{NodeId, TableId, TriggerId},
    },
    stream::{Cursor, SequenceNumber, ShardId, Start, StreamArn},
};

use super::{
    consumers::{COUNTS_AT_ONCE, authorize_copy},
    tables,
};
use crate::{
    feeds::{FailedRecord, LOST, Lag, RedrivePage, RedriveResult, TriggerDefinition},
    guard::{Guarded, Verb},
    node::Error,
    telemetry::FunctionCall,
};

const NAME_LEN_MAX: usize = 64;
/// Records in a page of failures: by default, and at most.
const FAILURES_DEFAULT: u32 = 100;
const FAILURES_MAX: u32 = 1000;
/// How long a description waits for the table of failures.
const FAILURES_TIMEOUT: Duration = Duration::from_secs(2);

/// Finds a trigger on which the caller may do the operation. A trigger has no rights of its own, so the caller also needs
/// those that it uses.
pub async fn find(caller: &Guarded, text: &str) -> Result<Trigger, Error> {
    let missing = || Error::NotFound(format!("The resource you requested does not exist: trigger {text}"));
    let id = TriggerId::parse(text).ok_or_else(missing)?;
    caller.authorize_trigger(id)?;
    let trigger = caller.feeds().trigger(id).await?;
    authorize_source(caller, &trigger)?;
    Ok(trigger)
}

/// Authorizes reading the records that feed a trigger.
pub(crate) fn authorize_source(caller: &Guarded, trigger: &Trigger) -> Result<(), Error> {
    caller.authorize_records(
        &caller.node().catalog().tables.get(&trigger.table).ok_or_else(Error::no_table)?.name,
    )
}

/// Authorizes reading all items of a trigger's table.
fn authorize_items(caller: &Guarded, trigger: &Trigger) -> Result<(), Error> {
    let stream = source(&caller.node().catalog(), trigger).ok_or_else(Error::no_table)?;
    authorize_copy(caller, &stream.table)
}

/// Authorizes seeing what a trigger has sent to its function. If that includes copied items, the stream's rights are not enough.
fn authorize_payloads(caller: &Guarded, trigger: &Trigger) -> Result<(), Error> {
    let has_copied = trigger.start == StartingPosition::Snapshot
        || trigger.shards.values().any(|shard| shard.copied_items.is_some());
    if has_copied { authorize_items(caller, trigger) } else { Ok(()) }
}

/// Authorizes writing to the table that keeps what a trigger gives up. Its partition key is the trigger's id.
/// The implied table belongs to the source table, so whoever may have a trigger there may use it.
pub(super) fn authorize_destination(
    caller: &Guarded,
    source: &TableName,
    settings: &Settings,
) -> Result<(), Error> {
    let Some(Destination::Table(table)) = &settings.on_failure else { return Ok(()) };
    if *table == Trigger::implied_failure_table(source) {
        return Ok(());
    }
    let put = || Some(ItemAccess { leading_keys: vec![String::new()], ..ItemAccess::default() });
    caller.authorize_items(Verb::Put, table, None, &put)
}

/// Errors: `Invalid` if an address was copied from a description, which hides its tokens.
fn check_complete(target: Option<&String>, settings: &Settings) -> Result<(), Error> {
    let destination = match &settings.on_failure {
        Some(Destination::Url(url)) => Some(url),
        Some(Destination::Table(_)) | None => None,
    };
    match target.into_iter().chain(destination).find(|url| has_hidden_parts(url)) {
        Some(url) => Err(Error::Invalid(format!(
            "a part of this address is hidden: give the whole address, not {url}"
        ))),
        None => Ok(()),
    }
}

/// Creates a trigger.
pub async fn start(caller: &Guarded, new: TriggerDefinition) -> Result<Trigger, Error> {
    caller.authorize_records(&new.table)?;
    if new.start == StartingPosition::Snapshot {
        authorize_copy(caller, &new.table)?;
    }
    authorize_destination(caller, &new.table, &new.settings)?;
    check_complete(Some(&new.target), &new.settings)?;
    let trigger = caller.feeds().create_trigger(new).await?;
    caller.set_audit_resource(format!("trigger/{}", trigger.id));
    Ok(trigger)
}

/// Which of a trigger's credentials an update has given anew.
#[derive(Clone, Copy, Debug, Default)]
pub struct GivenCredentials {
    pub headers: bool,
    pub client_certificate: bool,
}

/// Errors: a trigger that is moved to another host would take credentials along that the caller has not given. A key that may
/// only update the trigger could otherwise use them at a server of its choice.
fn check_move(settings: &Settings, given: GivenCredentials) -> Result<(), Error> {
    let problem = if !settings.headers.is_empty() && !given.headers {
        "the trigger has headers: for another host, give them again, or remove them"
    } else if settings.client_certificate.is_some() && !given.client_certificate {
        "the trigger has a client certificate: for another host, give it again, or remove it"
    } else {
        return Ok(());
    };
    Err(Error::Invalid(problem.to_owned()))
}

/// Changes a trigger that was [found](find). `target`: the address of its function, and the name.
pub async fn change(
    caller: &Guarded,
    trigger: Trigger,
    target: Option<(String, Option<String>)>,
    mut to: Settings,
    credentials: GivenCredentials,
    enabled: Option<bool>,
) -> Result<Trigger, Error> {
    let stream = source(&caller.node().catalog(), &trigger).ok_or_else(Error::no_table)?;
    authorize_destination(caller, &stream.table, &to)?;
    // A client may send back the addresses as it was shown them.
    let is_shown = |given: &str, present: &str| has_hidden_parts(given) && given == shown_address(present);
    let target = target.filter(|(given, _)| !is_shown(given, &trigger.target));
    if let (Some(Destination::Url(given)), Some(Destination::Url(present))) =
        (&mut to.on_failure, &trigger.settings.on_failure)
        && is_shown(given, present)
    {
        given.clone_from(present);
    }
    check_complete(target.as_ref().map(|(url, _)| url), &to)?;
    let stays_incomplete = target.is_none()
        && (has_hidden_parts(&trigger.target)
            || (trigger.lacks_secrets && to.has_secrets_of(&trigger.settings)));
    if enabled == Some(true) && stays_incomplete {
        return Err(Error::Invalid(
            "this trigger was restored without its secrets: give its whole address, its headers, its signing secret or its client \
             certificate with `watertable trigger update` first"
                .to_owned(),
        ));
    }
    let is_moved = target.as_ref().is_some_and(|(url, _)| origin_of(url) != origin_of(&trigger.target));
    if is_moved {
        check_move(&to, credentials)?;
    }
    // Items that are still to be copied would go to the new address.
    if (target.is_some() || to.on_failure != trigger.settings.on_failure)
        && trigger.has_items_to_copy()
        && caller.feeds().with_progress(trigger.clone()).await.has_items_to_copy()
    {
        authorize_items(caller, &trigger)?;
    }
    let change = (to != trigger.settings).then_some(SettingsChange { from: trigger.settings, to });
    caller.feeds().update_trigger(trigger.id, target, change, enabled).await
}

/// A trigger and its current progress.
pub struct TriggerDescription {
    pub trigger: Trigger,
    pub table_name: String,
    pub is_table_deleted: bool,
    /// The stream that feeds it, if it is only this one.
    pub only: Option<StreamArn>,
    pub last_result: String,
    /// Where its discarded records go; `None`: they are dropped.
    pub destination: Option<Destination>,
    /// How long its unread records are kept, ms.
    pub backlog_ms: u64,
    /// Whether records wait in its table of failures; `None`: that cannot be read.
    pub has_failures: Option<bool>,
    pub shards: Vec<TriggerShardDescription>,
}

/// The progress of a trigger in a shard.
pub struct TriggerShardDescription {
    pub id: ShardId,
    pub node: Option<NodeId>,
    /// Everything before it is delivered or given up; `None`: nothing is.
    pub number: Option<SequenceNumber>,
    pub trouble: Option<Trouble>,
    pub lag: Lag,
    /// After [`count_records`]: how many are not delivered, and whether that is an estimate.
    pub lag_records: Option<(u64, bool)>,
    pub is_done: bool,
    /// Whether items are still to be copied.
    pub is_copying: bool,
    /// How many items were copied; `None`: the shard did not begin with a copy.
    pub copied_items: Option<u64>,
}

/// The latest result of a trigger, in Lambda's words.
pub(crate) fn last_result(catalog: &Catalog, trigger: &Trigger) -> String {
    match trigger.trouble() {
        Some(trouble) => format!("PROBLEM: {}", trouble.error),
        None if trigger.lost_ms.is_some() && trigger.lost_ms >= trigger.delivered_ms() => {
            format!("PROBLEM: {LOST}")
        }
        None if catalog.has_lost_table(trigger) => {
            "PROBLEM: the table is deleted, so there are no new records".to_owned()
        }
        None if trigger.delivered_ms().is_some() => "OK".to_owned(),
        None => "No records processed".to_owned(),
    }
}

/// The same for a trigger that has not got records that are trimmed.
fn result_with_gap(trigger: &Trigger) -> String {
    match trigger.trouble().filter(|trouble| trouble.error != LOST) {
        Some(trouble) => format!("PROBLEM: {}; and {LOST}", trouble.error),
        None => format!("PROBLEM: {LOST}"),
    }
}

/// The first stream that feeds a trigger, or the last one of an event source mapping.
pub(crate) fn source(catalog: &Catalog, trigger: &Trigger) -> Option<StreamArn> {
    let table = catalog.tables.get(&trigger.table)?;
    Some(StreamArn {
        table: table.name.clone(),
        stream_ms: trigger.streams.last_ms().unwrap_or(trigger.streams.first_ms()),
    })
}

/// Describes a trigger that comes from a current copy of the catalog.
async fn describe(caller: &Guarded, trigger: Trigger) -> TriggerDescription {
    describe_as_known(caller, trigger, false).await
}

/// Describes a trigger that comes from this node's copy of the catalog, which may be old.
async fn describe_listed(caller: &Guarded, trigger: &Trigger) -> TriggerDescription {
    let described = describe(caller, trigger.clone()).await;
    if !described.shards.iter().any(|shard| shard.lag.has_gap) {
        return described;
    }
    // An old copy of the catalog can show a gap in a shard that the trigger has finished since.
    match caller.feeds().trigger(trigger.id).await {
        Ok(current) => describe(caller, current).await,
        Err(_) => describe_as_known(caller, trigger.clone(), true).await,
    }
}

/// If `is_outdated`, a shard that seems to have a gap is shown with an unknown lag instead.
async fn describe_as_known(caller: &Guarded, trigger: Trigger, is_outdated: bool) -> TriggerDescription {
    let (trigger, outdated) = caller.feeds().load_progress(trigger).await;
    let catalog = caller.node().catalog();
    let arn = source(&catalog, &trigger);
    let table = catalog.tables.get(&trigger.table);
    let shards =
        table.into_iter().flat_map(|table| trigger.streams.shards(table).map(move |shard| (table, shard)));
    let shards = join_all(shards.map(async |(table, shard)| {
        let mut described = describe_shard(caller, &catalog, table, &trigger, shard).await;
        described.lag = described.lag.unless_outdated(is_outdated || outdated.contains(&shard));
        described
    }));
    let shards = shards.await;
    let has_gap = shards.iter().any(|shard| shard.lag.has_gap);
    let destination = table.and_then(|table| trigger.destination(&table.name));
    let keeps_failures = matches!(destination, Some(Destination::Table(_)));
    TriggerDescription {
        table_name: arn.as_ref().map(|arn| arn.table.to_string()).unwrap_or_default(),
        is_table_deleted: catalog.has_lost_table(&trigger),
        only: arn.filter(|_| trigger.is_mapping()),
        destination,
        backlog_ms: table.map_or(0, |table| trigger.backlog_ms(table)),
        last_result: if has_gap { result_with_gap(&trigger) } else { last_result(&catalog, &trigger) },
        has_failures: if keeps_failures { has_failures(caller, &trigger).await } else { Some(false) },
        shards,
        trigger,
    }
}

async fn has_failures(caller: &Guarded, trigger: &Trigger) -> Option<bool> {
    let listed = timeout(FAILURES_TIMEOUT, caller.feeds().failures(trigger.id, None, 1)).await;
    listed.ok()?.ok().map(|(failures, _)| !failures.is_empty())
}

async fn describe_shard(
    caller: &Guarded,
    catalog: &Catalog,
    table: &Table,
    trigger: &Trigger,
    shard: ShardKey,
) -> TriggerShardDescription {
    let progress = trigger.progress_in(table, shard);
    let lag = Lag::of_trigger(caller.node(), table, shard, &progress, trigger.due).await;
    let is_at_horizon =
        trigger.start == StartingPosition::TrimHorizon && progress.epoch == 0 && progress.node.is_none();
    let next = progress.cursor().filter(|_| trigger.shards.contains_key(&shard) && !is_at_horizon);
    TriggerShardDescription {
        id: shard.id(),
        node: progress.node,
        number: next.map(|at| catalog.numbering(shard.stream_ms, shard.group).of_cursor(at)),
        is_copying: progress.is_copying(),
        copied_items: progress.copied_items,
        trouble: progress.trouble,
        lag,
        lag_records: None,
        is_done: progress.is_done,
    }
}

/// The tags of a new trigger with this name; empty: without one.
pub fn tags_of_name(name: String) -> Result<BTreeMap<String, String>, Error> {
    if name.len() > NAME_LEN_MAX
        || !name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"_.-".contains(&byte))
    {
        return Err(Error::Invalid(format!(
            "the name of a trigger has 1 to {NAME_LEN_MAX} letters, digits and _.-"
        )));
    }
    Ok((!name.is_empty()).then(|| (NAME_TAG.to_owned(), name)).into_iter().collect())
}

/// The last calls of a trigger's function, newest first.
pub async fn calls(caller: &Guarded, text: &str) -> Result<Vec<FunctionCall>, Error> {
    let trigger = find(caller, text).await?;
    authorize_payloads(caller, &trigger)?;
    Ok(caller.node().function_calls(trigger.id).await)
}

pub async fn create(caller: &Guarded, new: TriggerDefinition) -> Result<TriggerDescription, Error> {
    let mut namesakes = Vec::new();
    if let Some(name) = new.tags.get(NAME_TAG) {
        caller.node().catch_up().await?;
        let catalog = caller.node().catalog();
        for other in catalog.triggers.values().filter(|other| other.name() == Some(name)) {
            // A trigger whose table is deleted gives its name to its successor, which reads a table of the same name.
            let is_same_table = source(&catalog, other).is_some_and(|stream| stream.table == new.table);
            if !(is_same_table && catalog.has_lost_table(other)) {
                return Err(Error::Invalid(format!("there is a trigger named {name} already")));
            }
            namesakes.push(other.id);
        }
    }
    let trigger = start(caller, new).await?;
    for id in namesakes {
        // The new trigger exists by now, so the call has succeeded even if the old one keeps the name.
        if let Err(error) = caller.feeds().tag_trigger(id, [(NAME_TAG.to_owned(), None)].into()).await {
            tracing::warn!(%error, trigger = %id, "could not take the name from a trigger whose table is deleted");
        }
    }
    Ok(describe(caller, trigger).await)
}

/// Changes a trigger. `settings` makes its new settings from the present ones.
pub async fn update(
    caller: &Guarded,
    text: &str,
    target: Option<String>,
    enabled: Option<bool>,
    credentials: GivenCredentials,
    settings: impl FnOnce(Settings) -> Result<Settings, Error> + Send,
) -> Result<TriggerDescription, Error> {
    let trigger = find(caller, text).await?;
    let to = settings(trigger.settings.clone())?;
    let trigger =
        change(caller, trigger, target.map(|target| (target, None)), to, credentials, enabled).await?;
    Ok(describe(caller, trigger).await)
}

pub async fn get(caller: &Guarded, text: &str) -> Result<TriggerDescription, Error> {
    let trigger = find(caller, text).await?;
    Ok(describe(caller, trigger).await)
}

/// Adds the lags in records. They include the records that the filters leave out.
pub async fn count_records(caller: &Guarded, described: &mut TriggerDescription) {
    let Some(stream) = source(&caller.node().catalog(), &described.trigger) else { return };
    let (node, trigger) = (caller.node(), &described.trigger);
    let due = trigger.due;
    // A rewind can lead to records from before the trigger began. Those were never due to it.
    let is_rewound = trigger.shards.values().any(|progress| progress.rewinds() > 0);
    let began_ms = (is_rewound && trigger.start == StartingPosition::Latest && due.is_none())
        .then_some(trigger.created_ms);
    let count_unread = async |shard: &TriggerShardDescription| {
        let stream = StreamArn { stream_ms: shard.id.created_ms, ..stream.clone() };
        let mut cursor = shard.number.filter(|_| !shard.lag.has_gap).map(Cursor::at);
        if let Some(began_ms) = began_ms {
            cursor = cursor
                .max(Some(node.locate_in_backlog(shard.id.into(), Start::Timestamp(began_ms)).await.ok()?));
        }
        Lag::count(node, &stream, shard.id.into(), cursor, due).await
    };
    let count = async |shard: &mut TriggerShardDescription| {
        shard.lag_records = match shard.lag.age_ms {
            Some(1..) => count_unread(shard).await,
            age_ms => age_ms.map(|_| (0, false)),
        };
    };
    for some in described.shards.chunks_mut(COUNTS_AT_ONCE) {
        join_all(some.iter_mut().map(&count)).await;
    }
}

/// The triggers of a table, in the order of their creation; of all tables if `table` is empty.
pub async fn list(caller: &Guarded, table: &str) -> Result<Vec<TriggerDescription>, Error> {
    let table = if table.is_empty() { None } else { Some(tables::parse_name(table)?) };
    caller.node().ensure_catalog_synced().await?;
    let catalog = caller.node().catalog();
    let is_listed = |trigger: &&Trigger| match &table {
        None => true,
        Some(name) => catalog.tables.get(&trigger.table).is_some_and(|table| table.name == *name),
    };
    let mut triggers: Vec<&Trigger> = catalog
        .triggers
        .values()
        .filter(is_listed)
        .filter(|trigger| authorize_source(caller, trigger).is_ok())
        .collect();
    triggers.sort_by_key(|trigger| (trigger.created_ms, trigger.id));
    Ok(join_all(triggers.into_iter().map(|trigger| describe_listed(caller, trigger))).await)
}

/// All triggers of a table, whatever the caller may see. For checks of safety, which must not depend on rights.
pub(super) async fn of_table(caller: &Guarded, table: TableId) -> Vec<TriggerDescription> {
    let catalog = caller.node().catalog();
    let mut triggers: Vec<&Trigger> =
        catalog.triggers.values().filter(|trigger| trigger.table == table).collect();
    triggers.sort_by_key(|trigger| (trigger.created_ms, trigger.id));
    join_all(triggers.into_iter().map(|trigger| describe_listed(caller, trigger))).await
}

pub async fn delete(caller: &Guarded, text: &str) -> Result<(), Error> {
    caller.feeds().delete_trigger(find(caller, text).await?.id).await
}

pub async fn rewind(
    caller: &Guarded,
    text: &str,
    start: StartingPosition,
) -> Result<TriggerDescription, Error> {
    let trigger = find(caller, text).await?;
    if start == StartingPosition::Snapshot {
        authorize_items(caller, &trigger)?;
    }
    let id = trigger.id;
    // The rewind ends a gap, but the loss is to stay visible.
    if describe(caller, trigger).await.shards.iter().any(|shard| shard.lag.has_gap) {
        caller.feeds().note_trigger_loss(id).await?;
    }
    let trigger = caller.feeds().rewind_trigger(id, start).await?;
    Ok(describe(caller, trigger).await)
}

/// Forgets that a trigger has lost or dropped records.
pub async fn dismiss_loss(caller: &Guarded, text: &str) -> Result<TriggerDescription, Error> {
    // The trigger of a deleted table goes with its loss.
    let trigger = find(caller, text).await?;
    let id = trigger.id;
    let described =
        describe(caller, Trigger { lost_ms: None, dropped: None, recovered_ms: None, ..trigger }).await;
    caller.feeds().dismiss_trigger_loss(id).await?;
    Ok(described)
}

fn page_size(limit: u32) -> Result<usize, Error> {
    match limit {
        0 => Ok(FAILURES_DEFAULT as usize),
        1..=FAILURES_MAX => Ok(limit as usize),
        _ => Err(Error::Invalid(format!("Limit must be from 1 to {FAILURES_MAX}, not {limit}"))),
    }
}

pub async fn failures(
    caller: &Guarded,
    text: &str,
    limit: u32,
    after: Option<&str>,
) -> Result<(Vec<FailedRecord>, bool), Error> {
    let trigger = find(caller, text).await?;
    let (records, has_more) = caller.feeds().failures(trigger.id, after, page_size(limit)?).await?;
    if records.iter().any(FailedRecord::is_copy) {
        authorize_items(caller, &trigger)?;
    }
    Ok((records, has_more))
}

/// Errors: `Invalid` if too many records are named at once, or an id is empty.
fn check_selection(ids: &[String]) -> Result<(), Error> {
    if ids.len() > FAILURES_MAX as usize || ids.iter().any(String::is_empty) {
        return Err(Error::Invalid(format!("failure_ids has at most {FAILURES_MAX} ids, and no empty one")));
    }
    Ok(())
}

/// Delivers a page of failed records again: of those with these ids, or of all.
pub async fn redrive(
    caller: &Guarded,
    text: &str,
    ids: Vec<String>,
    limit: u32,
    after: Option<String>,
) -> Result<RedriveResult, Error> {
    let trigger = find(caller, text).await?;
    authorize_payloads(caller, &trigger)?;
    check_selection(&ids)?;
    caller.feeds().redrive_trigger(trigger.id, RedrivePage { ids, after, limit: page_size(limit)? }).await
}

/// Deletes failed records without delivering them.
pub async fn dismiss_failures(caller: &Guarded, text: &str, ids: Vec<String>) -> Result<(), Error> {
    let trigger = find(caller, text).await?;
    check_selection(&ids)?;
    caller.feeds().dismiss_failures(trigger.id, ids).await
}

pub async fn test(caller: &Guarded, text: &str) -> Result<Option<String>, Error> {
    caller.feeds().test_trigger(find(caller, text).await?.id).await
}
