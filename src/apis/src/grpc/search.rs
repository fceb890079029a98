//! Searches of streams, and undoing what they select.

use std::num::NonZeroU64;

use futures::{StreamExt, stream::BoxStream};
use tokio_stream::wrappers::ReceiverStream;
use tonic::Status;
use watertable_core::{search::Order, undo::Outcome};
use watertable_engine::{
    guard::Guarded,
    node::Error,
    operations::{
        search::{self, Counts, Selection},
        undo::{self, Phase, Report},
    },
};
use watertable_wire::rpc::{item::Item, wire::v1};

use super::{error::ending_status, items::key_in, streams::record_out};

pub(super) type Reports = BoxStream<'static, Result<v1::UndoResponse, Status>>;

fn selection_in(selection: Option<v1::RecordSelection>) -> Result<Selection, Error> {
    let v1::RecordSelection { from_ms, to_ms, key, filters, text, by_log_time } =
        selection.unwrap_or_default();
    let key = key.map(|key| key_in(Some(key))).transpose()?;
    Ok(Selection { from_ms, to_ms, key, filters, text, by_log_time })
}

pub(super) async fn page(
    caller: &Guarded,
    request: v1::SearchRecordsRequest,
) -> Result<v1::SearchRecordsResponse, Error> {
    let request = search::Request {
        stream_arn: request.stream_arn,
        selection: selection_in(request.selection)?,
        order: if request.newest_first { Order::NewestFirst } else { Order::OldestFirst },
        limit: request.limit,
        interval_ms: NonZeroU64::new(request.interval_ms),
        token: request.page_token,
    };
    let page = search::page(caller, request).await?;
    let records = page.records.into_iter();
    let counts = |(at_ms, Counts { inserts, modifies, removes })| v1::RecordCounts {
        at_ms,
        inserts,
        modifies,
        removes,
    };
    Ok(v1::SearchRecordsResponse {
        records: records
            .map(|(shard, it)| v1::FoundRecord { shard_id: shard.to_string(), record: Some(record_out(it)) })
            .collect(),
        counts: page.counts.into_iter().map(counts).collect(),
        next_page_token: page.next,
        scanned: page.scanned,
        progress: page.progress,
        complete_from_ms: page.complete_from_ms,
        complete_to_ms: page.complete_to_ms,
    })
}

pub(super) async fn undo(caller: &Guarded, request: v1::UndoRequest, writes: bool) -> Result<Reports, Error> {
    let request = undo::Request {
        stream_arn: request.stream_arn,
        selection: selection_in(request.selection)?,
        allows_partial: request.partial_transactions,
        allows_expired: request.expired,
        reverts_undos: request.revert_undo,
        by_attribute: request.by_attribute,
        kept_attributes: request.kept_attributes.into_iter().collect(),
        writes,
    };
    let reports = ReceiverStream::new(undo::begin(caller, request).await?);
    Ok(reports.map(|report| report.map(report_out).map_err(|error| ending_status(&error))).boxed())
}

fn report_out(report: Report) -> v1::UndoResponse {
    let Report { phase, progress, to_ms, changes, counts, effects, resolvable, items } = report;
    let undo::Effects { deleted, recreated, changed_repeatedly, by_attribute } = effects;
    let phase = match phase {
        Phase::Reading => v1::undo_response::Phase::Reading,
        Phase::Planning => v1::undo_response::Phase::Planning,
        Phase::Writing => v1::undo_response::Phase::Writing,
        Phase::Complete => v1::undo_response::Phase::Complete,
    };
    let counts = counts
        .into_iter()
        .map(|(outcome, items)| v1::UndoCount { outcome: outcome_out(outcome).into(), items });
    let items = items.into_iter().map(|item| v1::UndoItem {
        key: Some(Item::from_encoded(item.key)),
        outcome: outcome_out(item.outcome).into(),
        before: item.before.map(Item::from_encoded),
        after: item.after.map(Item::from_encoded),
        conflict: item.conflict.map(|conflict| v1::UndoConflict {
            current: conflict.current.map(Item::from_encoded),
            attributes: conflict.attributes,
            overwritten_attributes: conflict.overwritten,
            resolvable: conflict.is_resolvable,
        }),
    });
    v1::UndoResponse {
        phase: phase.into(),
        progress,
        to_ms,
        changes,
        counts: counts.collect(),
        items: items.collect(),
        resolvable_conflicts: resolvable,
        effects: Some(v1::UndoEffects { deleted, recreated, changed_repeatedly, by_attribute }),
    }
}

fn outcome_out(outcome: Outcome) -> v1::UndoOutcome {
    match outcome {
        Outcome::Restored => v1::UndoOutcome::Restored,
        Outcome::Unchanged => v1::UndoOutcome::Unchanged,
        Outcome::Conflict => v1::UndoOutcome::Conflict,
        Outcome::Expired => v1::UndoOutcome::Expired,
        Outcome::PartialTransaction => v1::UndoOutcome::PartialTransaction,
        Outcome::LargeGroup => v1::UndoOutcome::LargeGroup,
        Outcome::Refused => v1::UndoOutcome::Refused,
    }
}
