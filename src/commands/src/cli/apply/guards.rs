//! Before any step of a plan is done, finds those that the nodes would refuse, and asks for consent to those that cannot be undone.

use watertable_core::model::{AttributeName, TableName};
use watertable_engine::node::refusal_of_encryption;
use watertable_template::Fault;
use watertable_terminal::{
    backlog::{Backlog, NARROWED, narrows},
    consent::require_consent,
};

use super::{
    Event, Mode,
    plan::{Risk, Step},
};
use crate::cli::{Error, Global, expiry};

/// The refusal that a step would get because it asks for encryption. The rehearsal cannot find that, since its node is in memory.
pub(super) async fn missing_encryption(global: &Global, steps: &[Step<'_>]) -> Result<Option<Fault>, Error> {
    let Some(step) = steps.iter().find(|step| step.asks_for_encryption()) else { return Ok(None) };
    let status = match global.client()?.cluster_status().await {
        // A key may be allowed to make tables, and not to see the nodes. The node refuses the step in any case.
        Err(error) if error.reason() == "AccessDeniedException" => return Ok(None),
        status => status?,
    };
    let unencrypted = status.health.unwrap_or_default().unencrypted_node_ids;
    Ok(unencrypted.first().and_then(|node| step.locate(&refusal_of_encryption(*node))))
}

/// Errors: the user does not agree. If nobody can be asked, such steps are removed.
pub(super) async fn check(
    global: &Global,
    mode: Mode,
    steps: &mut Vec<Step<'_>>,
    tell: &mut impl FnMut(Event<'_>),
) -> Result<(), Error> {
    let mut losses = Vec::new();
    for step in std::mem::take(steps) {
        let loss = loss_of(global, &step).await?;
        match (loss, mode) {
            (None, _) => {}
            (Some(loss), Mode::Ask) => losses.push(loss),
            (Some(loss), Mode::DryRun | Mode::Agreed) => tell(Event::Warning(&loss.replace('\n', " "))),
            (Some(loss), Mode::Unattended) => {
                let loss = loss.replace('\n', " ");
                tell(Event::Warning(&format!(
                    "did not {}. {loss} Run `watertable apply` to agree.",
                    step.text
                )));
                // A change of the attribute has two steps, and the first alone would leave the table without a time to live.
                if let Some(table) = step.expiring_table() {
                    steps.retain(|earlier| earlier.expiring_table() != Some(table));
                }
                continue;
            }
        }
        steps.push(step);
    }
    if losses.is_empty() { Ok(()) } else { require_consent(&losses.join("\n")) }
}

async fn loss_of(global: &Global, step: &Step<'_>) -> Result<Option<String>, Error> {
    if let Some((id, patterns)) = step.affected_trigger() {
        return skipped_records(global, id, patterns).await;
    }
    match step.risk() {
        None => Ok(None),
        Some(Risk::Loss(loss)) => Ok(Some(loss)),
        Some(Risk::Expiry(table, attribute)) => expired_items(global, table, attribute).await,
    }
}

/// `patterns`: the filter that the trigger gets; `None`: it is deleted.
async fn skipped_records(
    global: &Global,
    id: &str,
    patterns: Option<Vec<String>>,
) -> Result<Option<String>, Error> {
    let trigger = match global.client()?.trigger_with_counts(id).await {
        Err(error) if error.is_not_found() => return Ok(None),
        trigger => trigger?,
    };
    let effect = match patterns {
        None => "The template no longer has this trigger. If it is deleted, its function never gets them.",
        Some(patterns) if narrows(&patterns, &trigger) => NARROWED,
        Some(_) => return Ok(None),
    };
    let backlog = Backlog::of_trigger(&trigger);
    Ok((!backlog.is_empty()).then(|| format!("{backlog} {effect}")))
}

async fn expired_items(global: &Global, table: &str, attribute: &str) -> Result<Option<String>, Error> {
    // The rehearsal has refused invalid names.
    let (Ok(table), Ok(attribute)) = (TableName::parse(table), AttributeName::parse(attribute)) else {
        return Ok(None);
    };
    let client = global.client()?;
    match client.describe_table(&table).await {
        // The plan creates it.
        Err(error) if error.is_not_found() => Ok(None),
        _ => expiry::loss(&client, &table, &attribute).await,
    }
}
