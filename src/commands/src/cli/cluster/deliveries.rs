//! What `cluster status` says of triggers, consumers and sinks. Their troubles are no fault of the nodes, so they are not part of the
//! cluster's health.

use futures::{StreamExt, stream};
use watertable_client::{Client, Consumer, Error, Trigger};
use watertable_core::model::TableName;
use watertable_wire::rpc::wire::v1::{Finding, Severity};

use super::sinks::{self, Sink};
use crate::cli::{failure_tables, time};

/// How many triggers are asked for their dead letters, or their tables, at once.
const AT_ONCE: usize = 16;
/// A state, and its advice.
const UNKNOWN_LAG: (&str, &str) =
    ("may be at risk: its lag is not known at the moment", "Ask again in a moment.");

/// The state of all that reads the streams.
#[derive(Default)]
pub(super) struct Deliveries {
    /// Blocked triggers and sinks, dead letters and consumers at risk, and what could not be checked.
    pub findings: Vec<Finding>,
    pub sinks: Vec<Sink>,
}

pub(super) async fn check(client: &Client, now_ms: u64) -> Deliveries {
    let (triggers, consumers) = tokio::join!(of_triggers(client), sinks::list_consumers(client));
    let sinks = sinks::among(consumers.as_deref().unwrap_or_default(), now_ms);
    let consumers = consumers.map(|consumers| {
        consumers.iter().flat_map(|it| [consumer_loss(it), of_consumer(it)]).flatten().collect()
    });
    let or_unchecked =
        |what, found: Result<_, Error>| found.unwrap_or_else(|error| vec![unchecked(what, &error)]);
    let findings =
        [or_unchecked("Triggers", triggers), or_unchecked("Consumers", consumers), sinks::findings(&sinks)];
    Deliveries { findings: findings.concat(), sinks }
}

/// A key that may only watch the nodes is no reason for a warning.
fn unchecked(what: &str, error: &Error) -> Finding {
    let severity = if error.reason() == "AccessDeniedException" { Severity::Note } else { Severity::Warning };
    Finding {
        severity: severity.into(),
        text: format!("{what} were not checked: {error}"),
        ..Finding::default()
    }
}

async fn of_triggers(client: &Client) -> Result<Vec<Finding>, Error> {
    let triggers = client.list_triggers(None).await?;
    let dead_letters = stream::iter(&triggers).map(|trigger| dead_letters(client, trigger)).buffered(AT_ONCE);
    let dead_letters: Vec<_> = dead_letters.collect().await;
    let states = stream::iter(&triggers).map(|trigger| async move {
        match of_trigger(trigger) {
            None if !trigger.table_deleted => of_its_stream(client, trigger).await,
            found => found,
        }
    });
    let states: Vec<_> = states.buffered(AT_ONCE).collect().await;
    let orphans = triggers.iter().map(|trigger| orphaned(trigger, &triggers));
    let of_each =
        orphans.chain(states).chain(triggers.iter().map(trigger_loss)).chain(dead_letters).flatten();
    let abandoned = match failure_tables::abandoned(client, &triggers).await {
        Ok(tables) => tables.iter().map(abandoned_records).collect(),
        Err(error) => vec![unchecked("Failure tables without a trigger", &error)],
    };
    Ok(of_each.chain(abandoned).collect())
}

fn abandoned_records(table: &TableName) -> Finding {
    warning(
        format!("Table {table} has failed records of a trigger that is gone."),
        format!(
            "A new trigger with the same table, the same name or function, and `--on-failure table:{table}` can redrive them. \
             `watertable table delete {table}` drops them."
        ),
    )
}

/// A trigger whose table is deleted.
fn orphaned(trigger: &Trigger, all: &[Trigger]) -> Option<Finding> {
    if !trigger.table_deleted {
        return None;
    }
    let name = name_of(trigger);
    let table = &trigger.table_name;
    let is_successor = |other: &&Trigger| {
        !other.table_deleted && other.table_name == *table && other.target == trigger.target
    };
    let remedy = match all.iter().find(is_successor) {
        Some(successor) => {
            format!("Trigger {} calls the same function for the new table.", name_of(successor))
        }
        None => "Create the trigger again, or restore the table with --with-triggers.".to_owned(),
    };
    Some(warning(
        format!(
            "Trigger {name} gets no changes: its table {table} was deleted, and a new table of that name does not feed it."
        ),
        format!("{remedy} `watertable trigger delete {name}` ends this warning."),
    ))
}

/// A paused trigger for which changes wait. A restore leaves its triggers in this state.
fn paused(trigger: &Trigger) -> Option<Finding> {
    let has_backlog = trigger.shards.iter().any(|shard| shard.lag_millis > Some(0));
    let name = name_of(trigger);
    (!trigger.enabled && has_backlog).then(|| Finding {
        severity: Severity::Note.into(),
        ..warning(
            format!("Trigger {name} of table {} is paused, and changes wait for it.", trigger.table_name),
            format!("`watertable trigger resume {name}` delivers them."),
        )
    })
}

async fn of_its_stream(client: &Client, trigger: &Trigger) -> Option<Finding> {
    match client.describe_table(&TableName::parse(&trigger.table_name).ok()?).await {
        Ok(table) => risk(trigger, table.retention_ms, table.stream.is_some()).or_else(|| paused(trigger)),
        Err(error) if error.reason() == "ResourceNotFoundException" => None,
        Err(error) => Some(unchecked(&format!("The records of trigger {}", name_of(trigger)), &error)),
    }
}

/// A trigger that does not fail can still miss changes: if it is paused or slow, or if there is no stream.
fn risk(trigger: &Trigger, retention_ms: u64, has_stream: bool) -> Option<Finding> {
    let lag_ms = trigger.shards.iter().filter_map(|shard| shard.lag_millis).max().unwrap_or(0);
    let at_risk = at_risk(lag_ms, trigger.backlog_millis);
    let (state, advice) = match (lag_ms > retention_ms / 2, trigger.enabled && !has_stream) {
        (true, _) => (&*at_risk, "Resume it, or speed it up."),
        (false, true) => ("gets no changes: the stream is off", "Turn the stream on, or delete the trigger."),
        _ if trigger.shards.iter().any(|shard| !shard.done && shard.lag_millis.is_none()) => UNKNOWN_LAG,
        _ => return None,
    };
    Some(warning(
        format!("Trigger {} of table {} {state}.", name_of(trigger), trigger.table_name),
        advice.to_owned(),
    ))
}

/// The state of a reader that is far behind. `backlog_ms`: how long its unread records are kept.
fn at_risk(lag_ms: u64, backlog_ms: u64) -> String {
    let lag = time::short_duration(lag_ms);
    let kept = time::format_ms(backlog_ms);
    format!("is at risk: it is {lag} behind, and its unread records are kept for {kept}")
}

fn of_trigger(trigger: &Trigger) -> Option<Finding> {
    let (name, shards) = (name_of(trigger), || trigger.shards.iter());
    let has_failed = trigger.enabled && shards().any(|shard| shard.last_error.is_some());
    let has_work = shards().any(|shard| !shard.done) || !trigger.table_deleted;
    let problem = trigger.last_result.strip_prefix("PROBLEM: ").filter(|_| has_failed && has_work)?;
    let mut advice = format!("See `watertable trigger logs {name}`.");
    let state = if shards().any(|it| !it.done && it.lag_millis != Some(0)) {
        advice += &format!(" Its unread records are kept for {}.", time::format_ms(trigger.backlog_millis));
        format!("is blocked: {problem}")
    } else if destination(trigger).starts_with("http") {
        format!("has given up its last records, and has sent them to its destination: {problem}")
    } else {
        return None; // `dead_letters` and `trigger_loss` tell of discarded records
    };
    Some(warning(format!("Trigger {name} of table {} {state}", trigger.table_name), advice))
}

/// A loss stays in the status until the user dismisses it, however well the trigger works by then.
fn trigger_loss(trigger: &Trigger) -> Option<Finding> {
    let is_trimmed = trigger.lost_millis.is_some() || trigger.shards.iter().any(|shard| shard.gap);
    let trimmed = is_trimmed.then(|| "has lost records: they were trimmed".to_owned());
    let dropped = trigger.dropped_millis.map(|last_ms| {
        let count = trigger.dropped_records;
        let last = time::format_rfc3339(last_ms);
        format!("has given up records, and keeps them nowhere: {count}, the last at {last}")
    });
    let recovered = trigger.recovered_millis.map(|at_ms| {
        format!(
            "may have delivered changes that were lost in the recovery of {}",
            time::format_rfc3339(at_ms)
        )
    });
    let losses: Vec<String> = trimmed.into_iter().chain(dropped).chain(recovered).collect();
    let name = name_of(trigger);
    (!losses.is_empty()).then(|| {
        warning(
            format!("Trigger {name} of table {} {}.", trigger.table_name, losses.join("; and it ")),
            format!(
                "`watertable trigger rewind {name} --to snapshot` sends it all items again. `watertable trigger dismiss {name}` ends this warning."
            ),
        )
    })
}

/// Where discarded records go; empty or "none": nowhere.
fn destination(trigger: &Trigger) -> &str {
    trigger.settings.as_ref().map_or("", |settings| settings.on_failure())
}

async fn dead_letters(client: &Client, trigger: &Trigger) -> Option<Finding> {
    destination(trigger).strip_prefix("table:")?;
    let (name, table) = (name_of(trigger), &trigger.table_name);
    match client.list_failures(&trigger.trigger_id, 1, None).await {
        Ok((failures, _)) => (!failures.is_empty()).then(|| {
            warning(
                format!("Trigger {name} of table {table} has given up records, which wait in its table of failures."),
                format!("`watertable trigger failures {name}` lists them, `trigger redrive` delivers them again, and `trigger dismiss --record` deletes one."),
            )
        }),
        Err(error) => Some(unchecked(&format!("The failures of trigger {name}"), &error)),
    }
}

fn name_of(trigger: &Trigger) -> &str {
    if trigger.name.is_empty() { &trigger.trigger_id } else { &trigger.name }
}

fn consumer_loss(consumer: &Consumer) -> Option<Finding> {
    let Consumer { name, table_name: table, .. } = consumer;
    let first = if consumer.gap {
        "Start its members, or delete it if it is no longer needed. After that, "
    } else {
        ""
    };
    (consumer.gap || consumer.lost_millis.is_some()).then(|| {
        warning(
            format!("Consumer {name} of table {table} has lost records: they were trimmed."),
            format!("{first}`watertable consumer dismiss {table} {name}` ends this warning."),
        )
    })
}

fn of_consumer(consumer: &Consumer) -> Option<Finding> {
    let mut shards = consumer.shards.iter().chain(&consumer.later_shards);
    let at_risk = at_risk(consumer.lag_millis, consumer.backlog_millis);
    let (state, advice) = if consumer.gap {
        return None;
    } else if consumer.at_risk {
        (&*at_risk, "Start its members, or delete it if it is no longer needed.")
    } else {
        shards.find(|shard| shard.lag_millis.is_none())?;
        UNKNOWN_LAG
    };
    Some(warning(
        format!("Consumer {} of table {} {state}.", consumer.name, consumer.table_name),
        advice.to_owned(),
    ))
}

fn warning(text: String, advice: String) -> Finding {
    Finding { severity: Severity::Warning.into(), text, advice, ..Finding::default() }
}

#[cfg(test)]
mod tests {
    use watertable_wire::rpc::wire::v1::TriggerShard;

    use super::*;

    #[test]
    fn a_trigger_is_blocked_while_records_wait_behind_a_problem() {
        let text = |enabled, last_result: &str, lag_millis| {
            let shards = vec![TriggerShard {
                lag_millis,
                last_error: Some("refused".into()),
                ..TriggerShard::default()
            }];
            let (name, table_name, last_result) = ("mailer".into(), "orders".into(), last_result.into());
            of_trigger(&Trigger { name, table_name, enabled, last_result, shards, ..Trigger::default() })
                .map(|it| it.text)
        };
        let blocked = Some("Trigger mailer of table orders is blocked: refused".to_owned());
        assert_eq!(text(true, "PROBLEM: refused", Some(900)), blocked);
        assert_eq!(text(true, "PROBLEM: refused", None), blocked);
        assert_eq!(text(false, "PROBLEM: refused", Some(900)), None, "it is paused");
        assert_eq!(text(true, "OK", Some(900)), None);
    }

    #[test]
    fn a_loss_is_shown_however_old_it_is_and_however_well_the_trigger_works() {
        let working = Trigger { enabled: true, last_result: "OK".into(), ..Trigger::default() };
        assert_eq!(trigger_loss(&working), None);
        let lost = trigger_loss(&Trigger { lost_millis: Some(1), ..working.clone() });
        assert!(lost.is_some_and(|it| it.text.contains("has lost records")));
        let dropped = trigger_loss(&Trigger { dropped_millis: Some(1), dropped_records: 7, ..working });
        assert!(dropped.is_some_and(|it| it.text.contains("keeps them nowhere: 7")));
    }

    #[test]
    fn a_trigger_is_at_risk_after_half_the_retention_and_useless_without_a_stream() {
        let says = |enabled, lag_ms, has_stream, words| {
            let shards = vec![TriggerShard { lag_millis: Some(lag_ms), ..TriggerShard::default() }];
            risk(&Trigger { enabled, shards, ..Trigger::default() }, 1000, has_stream)
                .map(|it| it.text.contains(words))
        };
        assert_eq!(says(false, 501, true, "is at risk"), Some(true));
        assert_eq!(says(true, 0, false, "the stream is off"), Some(true));
        assert_eq!([says(true, 500, true, ""), says(false, 0, false, "")], [None, None]);
        let unmeasured = Trigger { shards: vec![TriggerShard::default()], ..Trigger::default() };
        assert!(risk(&unmeasured, 1000, true).is_some_and(|it| it.text.contains("may be at risk")));
    }
}
