//! Searches of streams, and undoing what they select.

use std::collections::BTreeMap;

use bytes::Bytes;
use prost::Message;
use tonic::{Status, Streaming};
use watertable_core::model::Item;
use watertable_wire::rpc::wire::v1;
pub use watertable_wire::rpc::wire::v1::{
    RecordSelection, SearchRecordsRequest as Search, UndoOutcome, UndoRequest,
    undo_response::Phase as UndoPhase,
};

use super::{
    Client, Error, Method, Record,
    call::Target,
    items::decode,
    reopening::Reopening,
    retry::{self, Decision, Failure},
};

/// A page of a search.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct SearchPage {
    /// The records, each with the id of its shard. May be empty even if more follow.
    pub records: Vec<(String, Record)>,
    /// The counts, if the search has an interval.
    pub counts: Vec<v1::RecordCounts>,
    /// The `page_token` of the next page; `None`: the search is finished.
    pub next: Option<String>,
    /// About how much of the search is done, from 0 to 1.
    pub progress: f32,
    /// Changes before this time may be missing, milliseconds since 1970.
    pub complete_from_ms: u64,
    /// If the stream has ended: when.
    pub complete_to_ms: Option<u64>,
}

/// How far an undo has come.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct UndoReport {
    /// What it is doing. The last report has `Complete`.
    pub phase: UndoPhase,
    /// About how much of the phase is done, from 0 to 1.
    pub progress: f32,
    /// The end of the range, milliseconds since 1970.
    pub to_ms: u64,
    /// The selected changes so far.
    pub changes: u64,
    /// How many items have each outcome so far.
    pub counts: BTreeMap<UndoOutcome, u64>,
    /// Some kinds of those that are put back.
    pub effects: v1::UndoEffects,
    /// How many of the conflicts an undo by attribute would resolve.
    pub resolvable_conflicts: u64,
    /// Further items: all that are left alone or had a conflict, and a few others that are put back.
    pub items: Vec<UndoItem>,
}

/// An item of an undo.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct UndoItem {
    /// Its key.
    pub key: Item,
    /// What becomes of it.
    pub outcome: UndoOutcome,
    /// If it is put back or has a conflict, and existed: the item before the selected changes.
    pub before: Option<Item>,
    /// If it is put back or has a conflict, exists, and the stream shows new images: the item after them.
    pub after: Option<Item>,
    /// Present if a change that is not selected has followed a selected one.
    pub conflict: Option<UndoConflict>,
}

/// An item that cannot be put back as a whole.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct UndoConflict {
    /// If the item exists, and the stream shows new images: the item as the undo has found it.
    pub current: Option<Item>,
    /// The attributes that the selected changes altered. Empty if the item was created or deleted meanwhile.
    pub attributes: Vec<String>,
    /// Those of the attributes that another change has altered, too.
    pub overwritten_attributes: Vec<String>,
    /// Whether an undo by attribute resolves the conflict.
    pub resolvable: bool,
}

impl UndoConflict {
    fn from_wire(conflict: &v1::UndoConflict) -> Result<Self, Error> {
        Ok(Self {
            current: conflict.current.as_ref().map(decode).transpose()?,
            attributes: conflict.attributes.clone(),
            overwritten_attributes: conflict.overwritten_attributes.clone(),
            resolvable: conflict.resolvable,
        })
    }
}

/// An undo or its plan. Dropping it stops the undo.
pub struct Undo {
    method: Method,
    responses: Streaming<Bytes>,
}

impl Client {
    /// Reads a page of a search.
    pub async fn search_records(&self, search: &Search) -> Result<SearchPage, Error> {
        let page: v1::SearchRecordsResponse = self.call(Method::SEARCH_RECORDS, Target::Any, search).await?;
        let found =
            |it: v1::FoundRecord| Ok((it.shard_id, Record::from_wire(it.record.unwrap_or_default())?));
        Ok(SearchPage {
            records: page.records.into_iter().map(found).collect::<Result<_, Error>>()?,
            counts: page.counts,
            next: page.next_page_token,
            progress: page.progress,
            complete_from_ms: page.complete_from_ms,
            complete_to_ms: page.complete_to_ms,
        })
    }

    /// Begins to find out what an undo would do.
    pub async fn plan_undo(&self, request: &UndoRequest) -> Result<Undo, Error> {
        self.open_undo(Method::PLAN_UNDO, request).await
    }

    /// Begins an undo.
    pub async fn undo(&self, request: &UndoRequest) -> Result<Undo, Error> {
        self.open_undo(Method::UNDO, request).await
    }

    async fn open_undo(&self, method: Method, request: &UndoRequest) -> Result<Undo, Error> {
        let mut reopening = Reopening::new(self);
        loop {
            let node = reopening.node();
            match self.open(&node, method, tokio_stream::once(request.encode_to_vec().into())).await {
                Ok(responses) => return Ok(Undo { method, responses }),
                Err(failure)
                    if retry::decide(method.intent, failure.sent, failure.answer.code) == Decision::Tell =>
                {
                    return Err(failure.into_error(method.intent));
                }
                Err(failure) => reopening.refused(node, failure).await?,
            }
        }
    }
}

impl Undo {
    /// The next report, until one is complete. After a report of the phase `Writing`, some items may have been put back,
    /// whatever the error.
    pub async fn report(&mut self) -> Result<UndoReport, Error> {
        let message = self.responses.message().await;
        let message = message.and_then(|it| it.ok_or_else(|| Status::aborted("the node has ended the undo")));
        let message = message.map_err(|status| Failure::from(status).into_error(self.method.intent))?;
        let response = v1::UndoResponse::decode(message).map_err(Error::malformed)?;
        let item = |item: &v1::UndoItem| {
            Ok(UndoItem {
                key: decode(item.key.as_ref().ok_or_else(|| Error::malformed("an item without a key"))?)?,
                outcome: item.outcome(),
                before: item.before.as_ref().map(decode).transpose()?,
                after: item.after.as_ref().map(decode).transpose()?,
                conflict: item.conflict.as_ref().map(UndoConflict::from_wire).transpose()?,
            })
        };
        Ok(UndoReport {
            phase: response.phase(),
            progress: response.progress,
            to_ms: response.to_ms,
            changes: response.changes,
            resolvable_conflicts: response.resolvable_conflicts,
            effects: response.effects.unwrap_or_default(),
            counts: response.counts.iter().map(|count| (count.outcome(), count.items)).collect(),
            items: response.items.iter().map(item).collect::<Result<_, Error>>()?,
        })
    }
}
