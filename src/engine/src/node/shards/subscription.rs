//! Where a subscription begins in each shard: `catalog::ShardTree` decides, and the replicas say what only they know.

use std::collections::{BTreeMap, BTreeSet};

use futures::{StreamExt, TryStreamExt, stream};
use watertable_core::{
    catalog::{Catalog, Gap, Positions, ShardKey, ShardSpan, ShardTree},
    model::id::GroupId,
    stream::{Cursor, Mark, SequenceNumber, ShardId, Start, StreamArn},
};

use super::{
    LOOKUPS_MAX, ShardRef, StreamRef,
    timeline::{ReadTimeline, mark_of_number},
};
use crate::node::{Error, Node, routing::request::RecordsRequest};

/// A shard that a subscription is to read.
#[derive(Clone, Copy, Debug)]
pub struct NextShard {
    /// Its id.
    pub id: ShardId,
    /// Where to start, and the number after which a client would resume there; `None`: at the trim horizon.
    pub start: Option<(Cursor, SequenceNumber)>,
    /// The last entry that the client may have seen.
    pub mark: Option<Mark>,
    /// Whether the client has a position in a descendant. Then it is no gap if the shard is trimmed.
    pub is_passed: bool,
}

/// The beginning of a subscription.
pub struct SubscriptionStart {
    /// The client's positions, and those that its start stands for.
    pub positions: Positions,
    /// Their marks.
    pub marks: PositionMarks,
    /// The positions that its start stands for and the starts in the roots, as a client would resume there.
    pub placed: Vec<(ShardId, SequenceNumber)>,
    /// The shards of the client's positions that are trimmed, and that the roots continue.
    pub trimmed: Vec<ShardId>,
    /// The shards to read first.
    pub roots: Vec<NextShard>,
    /// The timeline in which the positions were checked.
    pub timeline: ReadTimeline,
}

/// The marks of a subscription's positions, by their partitions and cursors.
pub type PositionMarks = BTreeMap<(GroupId, Cursor), Mark>;

impl From<Gap> for Error {
    fn from(_: Gap) -> Self {
        Self::Trimmed
    }
}

impl Node {
    /// Finds where a subscription begins. `start` counts for the shards of which `resume` says nothing. Errors: `Trimmed` if
    /// records after one of the positions are gone.
    pub(crate) async fn start_subscription(
        &self,
        arn: &StreamArn,
        start: Start,
        resume: &BTreeMap<ShardId, SequenceNumber>,
    ) -> Result<SubscriptionStart, Error> {
        self.learn_of(arn, &resume.keys().copied().collect::<Vec<_>>()).await?;
        let mut resolved = self.look_up(|catalog| self.find_stream(catalog, arn)).await?;
        self.ensure_reaches_a_replica(resolved.table)?;
        if !resolved.known(resume).is_ok_and(|known| known.len() == resume.len()) {
            self.catch_up().await?; // another node may have shown these shards, or numbers from after a recovery
            resolved = self.find_stream(&self.catalog(), arn)?;
        }
        let mut marks = self.check_resumed(&resolved, resume).await?;
        let mut positions = resolved.known(resume)?;
        let timeline = ReadTimeline::of(resolved.table());
        if positions.len() < resume.len() && !timeline.timeline().is_first() {
            // Such a shard began in the history that a recovery has lost.
            return Err(Error::LostPosition);
        }
        let named: BTreeSet<ShardId> = positions.keys().copied().collect();
        let tree = resolved.catalog.shard_tree(resolved.stream()?);
        tree.check_ends(&positions)?;
        let unplaced = match start {
            Start::Latest => tree.unplaced(&positions, u64::MAX),
            Start::Timestamp(ms) => tree.unplaced(&positions, ms),
            Start::TrimHorizon | Start::At(_) | Start::After(_) => Vec::new(),
        };
        // A client that began at `LATEST` reconnects with a time of its own clock, which may be ahead. That time does not
        // matter if the client's positions cover all shards.
        let is_needed = resume.is_empty() || !unplaced.is_empty();
        if is_needed && matches!(start, Start::Timestamp(ms) if ms > self.now_ms()) {
            return Err(Error::Invalid("Timestamp must not be in the future".to_owned()));
        }
        let newest: BTreeMap<_, _> = unplaced.iter().map(|span| (span.id.group, *span)).collect();
        let starts = stream::iter(newest.into_values()).map(|span| async move {
            let cursor = self.locate_start(arn, span, start).await?;
            // The catalog knows the era of a shard's end, and a split partition need not be woken for it.
            let shard = ShardKey { stream_ms: arn.stream_ms, group: span.id.group };
            let mark = if span.end() == Some(cursor) { None } else { self.mark_at(shard, cursor).await? };
            Ok::<_, Error>((span.id.group, cursor, mark))
        });
        let starts: Vec<_> = starts.buffer_unordered(LOOKUPS_MAX).try_collect().await?;
        marks.extend(starts.iter().filter_map(|(group, cursor, mark)| Some(((*group, *cursor), (*mark)?))));
        tree.place(
            &mut positions,
            &unplaced,
            &starts.iter().map(|(group, cursor, _)| (*group, *cursor)).collect(),
        );
        let placed = positions.iter().filter(|(id, _)| !named.contains(id));
        let mut placed: Vec<_> = placed
            .map(|(id, cursor)| (*id, number_before(&resolved.catalog, arn, *id, *cursor, &marks)))
            .collect();
        let roots = self.enter_shards(&resolved.catalog, &tree, arn, &positions, &marks, None).await?;
        let unplaced_roots = roots.iter().filter(|root| !positions.contains_key(&root.id));
        placed.extend(unplaced_roots.filter_map(|root| Some((root.id, root.start?.1))));
        let is_continued = |id: &ShardId| roots.iter().any(|root| tree.is_ancestor(*id, root.id));
        let trimmed = named.into_iter().filter(is_continued).collect();
        Ok(SubscriptionStart { positions, marks, placed, trimmed, roots, timeline })
    }

    /// The marks of a client's positions. Errors: `LostPosition` if the stream has lost one of them.
    async fn check_resumed(
        &self,
        resolved: &StreamRef,
        resume: &BTreeMap<ShardId, SequenceNumber>,
    ) -> Result<PositionMarks, Error> {
        let mut marks = PositionMarks::new();
        for (id, number) in resume {
            if number.has_era() && resolved.never_had(*id)? {
                return Err(Error::LostPosition);
            }
            let mark = mark_of_number(&resolved.catalog, resolved.stream_ms, id.group, *number)?;
            marks.extend(mark.map(|mark| ((id.group, Cursor::after(*number)), mark)));
        }
        let checks = stream::iter(marks.clone()).map(|((group, _), mark)| async move {
            // A shard that is out of reach must not hold up the others. Its first read tells the same.
            if !self.has_live_quorum(group) {
                return Ok(());
            }
            self.ensure_kept(resolved.table, ShardKey { stream_ms: resolved.stream_ms, group }, Some(mark))
                .await
        });
        checks.buffer_unordered(LOOKUPS_MAX).try_collect::<()>().await?;
        Ok(marks)
    }

    /// The shards that a subscription reads after one that has ended, with its last cursor there; `None` while this node's
    /// catalog does not know of the end. Errors: `Trimmed` if records between them are gone.
    pub(crate) async fn next_shards(
        &self,
        arn: &StreamArn,
        positions: &Positions,
        marks: &PositionMarks,
        ended: ShardId,
        cursor: Option<Cursor>,
    ) -> Result<Option<Vec<NextShard>>, Error> {
        let resolved = self.find_stream(&self.catalog(), arn)?;
        let span = resolved.span(ShardRef::Listed(ended)).ok();
        if span.is_some_and(|span| span.closed.is_none()) {
            if !self.has_catalog_majority() {
                self.learn_rollovers(arn).await;
            }
            return Ok(None);
        }
        let stream = resolved.stream()?;
        let tree = resolved.catalog.shard_subtree(stream, ended.group);
        if tree.successors(ended).is_empty() && (span.is_none() || stream.ended_ms.is_none()) {
            return Err(Error::Trimmed); // its partition was lost
        }
        let mut positions = positions.clone();
        let end = span.and_then(|span| span.end()).unwrap_or_default();
        positions.extend(cursor.map(|cursor| (ended, cursor.max(end))));
        self.enter_shards(&resolved.catalog, &tree, arn, &positions, marks, Some(ended)).await.map(Some)
    }

    /// Checks that an iterator which is at the end of a shard has missed nothing in the children of its partition. Errors:
    /// `Trimmed` if records are gone between the cursor and the shards that are listed.
    pub(crate) async fn check_descendants(
        &self,
        arn: &StreamArn,
        ended: ShardId,
        cursor: Cursor,
    ) -> Result<(), Error> {
        let resolved = self.find_stream(&self.catalog(), arn)?;
        let stream = resolved.stream()?;
        // A child is never trimmed before its parent.
        let is_trimmed_parent =
            stream.shards.get(&ended.group).is_none_or(|it| it.trimmed && resolved.is_split(ended.group));
        // That is no position: the reader has asked for the end.
        if !is_trimmed_parent || cursor == Cursor::END {
            return Ok(());
        }
        let (tree, positions) =
            (resolved.catalog.shard_subtree(stream, ended.group), [(ended, cursor)].into());
        tree.check_ends(&positions)?;
        self.enter_shards(&resolved.catalog, &tree, arn, &positions, &PositionMarks::new(), Some(ended))
            .await
            .map(drop)
    }

    /// Where a start lies in the partition of a shard, which is the partition's newest.
    async fn locate_start(&self, arn: &StreamArn, span: ShardSpan, start: Start) -> Result<Cursor, Error> {
        match (start, span.end()) {
            (Start::Latest, Some(end)) => Ok(end),
            (_, end) => match self.locate_on_leader(span.id.group, arn.stream_ms, start).await {
                Err(Error::Trimmed) => {
                    end.ok_or_else(|| Error::unavailable("the catalog of this node is out of date"))
                }
                cursor => cursor,
            },
        }
    }

    /// Where to start in the successors of a shard, or else in the roots. A start in a root that is trimmed is an error now,
    /// not only when it is read.
    async fn enter_shards(
        &self,
        catalog: &Catalog,
        tree: &ShardTree<'_>,
        arn: &StreamArn,
        positions: &Positions,
        marks: &PositionMarks,
        after: Option<ShardId>,
    ) -> Result<Vec<NextShard>, Error> {
        let spans = after.map_or_else(|| tree.roots(), |ended| tree.successors(ended));
        let shards = stream::iter(spans).map(|span| async move {
            let is_passed = tree.has_descendant(positions, span.id);
            let Some(cursor) = tree.resume(positions, &span)? else {
                return Ok(NextShard { id: span.id, start: None, mark: None, is_passed });
            };
            // A replica that lags has not trimmed the part before the shard yet, and would skip the rest of it.
            let is_before = cursor < span.beginning();
            // A root that is out of reach must not hold up the others. Its first read tells the same.
            let is_root = after.is_none() && self.reaches_a_replica(span.id.group);
            if is_before || (is_root && !is_passed && span.end().is_none_or(|end| cursor < end)) {
                let request = ShardRef::Listed(span.id).request(span, arn.stream_ms, Some(cursor));
                self.send(span.id.group, RecordsRequest { consistent: is_before, ..request }).await?;
            }
            let cursor = cursor.max(span.beginning());
            let number = number_before(catalog, arn, span.id, cursor, marks);
            let mark = marks.get(&(span.id.group, cursor)).copied();
            Ok::<_, Error>(NextShard { id: span.id, start: Some((cursor, number)), mark, is_passed })
        });
        shards.buffered(LOOKUPS_MAX).try_collect().await
    }
}

impl StreamRef {
    /// Whether a shard began after the stream did, but in a history that this catalog has lost.
    fn never_had(&self, id: ShardId) -> Result<bool, Error> {
        let is_foreign = self.catalog.partitions.get(&id.group).is_some_and(|it| it.table != self.table);
        let is_unknown =
            id.group.0 > self.catalog.last_group || self.catalog.shard_tree(self.stream()?).is_too_new(id);
        Ok(id.created_ms > self.stream_ms && (is_foreign || is_unknown))
    }

    /// The positions in those shards that this catalog may know. Errors: `Invalid` if one lies outside its shard.
    fn known(&self, resume: &BTreeMap<ShardId, SequenceNumber>) -> Result<Positions, Error> {
        let stream = self.stream()?;
        let tree = self.catalog.shard_tree(stream);
        let mut positions = Positions::new();
        for (id, number) in
            resume.iter().filter(|(id, _)| id.group.0 <= self.catalog.last_group && !tree.is_too_new(**id))
        {
            mark_of_number(&self.catalog, self.stream_ms, id.group, *number)?;
            let closed = stream.shards.get(&id.group).and_then(|shard| shard.closed);
            if closed.is_some_and(|closed| number.index > closed) {
                return Err(Error::Invalid(format!(
                    "Invalid SequenceNumber: {number} lies outside the shard"
                )));
            }
            positions.insert(*id, Cursor::after(*number));
        }
        Ok(positions)
    }
}

/// A cursor without a mark is a bound of a shard, whose era the catalog knows.
fn number_before(
    catalog: &Catalog,
    arn: &StreamArn,
    shard: ShardId,
    cursor: Cursor,
    marks: &PositionMarks,
) -> SequenceNumber {
    catalog.numbering(arn.stream_ms, shard.group).before(cursor, marks.get(&(shard.group, cursor)).copied())
}
