//! What audits have found in the store, and what follows from it.
//!
//! Invariants:
//! - Only flaws are stored. What they spoil is worked out from them, so a new base heals a history without another audit.
//! - A flaw deletes nothing, and the next audit may withdraw it: an object or a key may come back.
//! - A backup is in no manifest, and so not available, until an audit has found its objects.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    ops::RangeInclusive,
};

use serde::{Deserialize, Serialize};

use super::{Archive, Backup, Base, Cut, Recipe, RecordId, Span};
use crate::{
    catalog::Catalog,
    model::id::{GroupId, HistoryId},
};

/// How often a backup is begun before it fails.
const ATTEMPTS_MAX: u8 = 4;
/// Beyond so many flaws in the log of a partition, the later ones count as one.
const LOG_FLAWS_MAX: usize = 16;

/// Something that is wrong with objects of a partition.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Flaw {
    pub group: GroupId,
    pub part: Part,
    /// The first object that has it.
    pub path: String,
    pub kind: FlawKind,
}

/// Some objects of a partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Part {
    /// Pages of the base that has this start.
    Base(u64),
    /// The chunks with these entries. The chunk before them covers `intact_ms`.
    Log { first: u64, last: u64, intact_ms: u64 },
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum FlawKind {
    Missing,
    Damaged(String),
    /// They need the key with this id, and the nodes lack it. 0 stands for no encryption.
    UnknownKey(u64),
    /// They can be read, but only with this former key.
    FormerKey(u64),
}

/// The objects of a partition that something needs.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Holding {
    /// By start and attempt.
    pub bases: BTreeMap<(u64, u64), Base>,
    /// Each after one index, up to another.
    pub spans: BTreeSet<(u64, u64)>,
}

/// The objects of a history that something needs.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Holdings {
    pub folder: String,
    pub partitions: BTreeMap<GroupId, Holding>,
}

/// Times of a history that cannot be restored, though some between them may.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Loss<'a> {
    /// They end with `u64::MAX` until there are new bases.
    pub times_ms: RangeInclusive<u64>,
    pub cause: &'a Flaw,
}

/// The times for which a partition of the present is restored from one base, and the logs that follow that.
struct Chain {
    base: Base,
    spans: Vec<Span>,
    until_ms: u64,
}

impl Flaw {
    /// Whether its objects cannot be read.
    pub fn is_fatal(&self) -> bool {
        !matches!(self.kind, FlawKind::FormerKey(_))
    }

    /// The key that its objects need, if that is the flaw.
    pub fn key(&self) -> Option<u64> {
        match self.kind {
            FlawKind::UnknownKey(key) | FlawKind::FormerKey(key) => Some(key),
            FlawKind::Missing | FlawKind::Damaged(_) => None,
        }
    }

    /// The first time that it spoils of a base and the logs after it; `None`: they do not have its objects.
    fn spoils_from_ms(&self, base: &Base, spans: &[Span]) -> Option<u64> {
        let span = spans.iter().find(|span| span.group == self.group)?;
        let is_of_base = span.group == spans[0].group;
        match self.part {
            Part::Base(start) => (is_of_base && start == base.start).then_some(base.from_ms),
            Part::Log { first, last, .. } if last <= span.after || first > span.last => None,
            Part::Log { first, intact_ms, .. } => {
                let has_intact = first > span.after + 1 && !(is_of_base && first <= base.undo_until);
                Some(if has_intact { base.from_ms.max(intact_ms.saturating_add(1)) } else { base.from_ms })
            }
        }
    }

    /// Whether a recipe has its objects.
    pub fn is_in(&self, recipe: &Recipe) -> bool {
        recipe.pieces.iter().any(|piece| self.spoils_from_ms(&piece.base, &piece.spans).is_some())
    }
}

impl fmt::Display for Flaw {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "the object {} ", self.path)?;
        match &self.kind {
            FlawKind::Missing => write!(f, "is missing"),
            FlawKind::Damaged(why) => write!(f, "is damaged: {why}"),
            FlawKind::UnknownKey(0) => {
                write!(f, "is not encrypted: to trust it, add --former-archive-key none")
            }
            FlawKind::UnknownKey(key) => {
                write!(f, "needs the key {key:016x}: add it as --former-archive-key")
            }
            FlawKind::FormerKey(key) => write!(f, "needs the former key {key:016x}"),
        }
    }
}

/// Keeps the number of flaws bounded. What is joined spoils no less than its parts did.
pub fn bounded(mut flaws: Vec<Flaw>) -> Vec<Flaw> {
    let start = |flaw: &Flaw| match flaw.part {
        Part::Base(start) => (flaw.group, false, start),
        Part::Log { first, .. } => (flaw.group, true, first),
    };
    flaws.sort_by_key(start);
    flaws.dedup();
    let mut kept: Vec<Flaw> = Vec::new();
    for flaw in flaws {
        let is_alike = |it: &&mut Flaw| {
            it.group == flaw.group && it.key() == flaw.key() && matches!(it.part, Part::Log { .. })
        };
        let mut alike: Vec<&mut Flaw> = kept.iter_mut().filter(is_alike).collect();
        let is_full = alike.len() >= LOG_FLAWS_MAX;
        match (alike.pop().map(|newest| &mut newest.part), flaw.part) {
            (Some(Part::Log { last, .. }), Part::Log { last: later, .. }) if is_full => {
                *last = later.max(*last)
            }
            _ => kept.push(flaw),
        }
    }
    kept
}

impl Holdings {
    /// The objects of a recipe.
    pub fn of(recipe: &Recipe) -> Self {
        let mut holdings = Self::default();
        holdings.add(recipe);
        holdings
    }

    fn add(&mut self, recipe: &Recipe) {
        self.folder.clone_from(&recipe.folder);
        for piece in &recipe.pieces {
            let holding = self.partitions.entry(piece.spans[0].group).or_default();
            holding.bases.insert((piece.base.start, piece.base.attempt), piece.base);
            for span in piece.spans.iter().filter(|span| span.after < span.last) {
                self.partitions.entry(span.group).or_default().spans.insert((span.after, span.last));
            }
        }
    }
}

impl Archive {
    /// The objects that windows, streams and backups need, in those histories of which `is_wanted`.
    pub fn holdings(&self, is_wanted: impl Fn(HistoryId) -> bool) -> BTreeMap<HistoryId, Holdings> {
        let mut all: BTreeMap<HistoryId, Holdings> = BTreeMap::new();
        for (id, history) in self.histories.iter().filter(|(id, _)| is_wanted(**id)) {
            let holdings = all.entry(*id).or_default();
            holdings.folder.clone_from(&history.folder);
            for group in history.members.keys().copied() {
                let Some(progress) = self.progress.get(&(*id, group)) else { continue };
                let after = self.kept_after(*id, group).unwrap_or(0).max(progress.log.start);
                let bases = progress.bases.iter().map(|base| ((base.start, base.attempt), *base)).collect();
                let spans = (after < progress.log.chunked).then_some((after, progress.log.chunked));
                holdings.partitions.insert(group, Holding { bases, spans: spans.into_iter().collect() });
            }
        }
        let recipes = self.backups.values().filter_map(|backup| backup.cut.recipe.as_ref());
        for recipe in recipes.filter(|recipe| is_wanted(recipe.history)) {
            all.entry(recipe.history).or_default().add(recipe);
        }
        all
    }

    /// The histories that have objects, or had flaws.
    pub fn audited_histories(&self) -> BTreeSet<HistoryId> {
        let of_backups = self.backups.values().filter_map(|it| Some(it.cut.recipe.as_ref()?.history));
        self.histories.keys().chain(self.flaws.keys()).copied().chain(of_backups).collect()
    }

    pub fn flaws_of(&self, id: HistoryId) -> &[Flaw] {
        self.flaws.get(&id).map_or(&[], Vec::as_slice)
    }

    /// The flaws in the objects of a backup.
    pub fn flaws_of_backup<'a>(&'a self, backup: &'a Backup) -> impl Iterator<Item = &'a Flaw> {
        let is_in = |flaw: &&Flaw| backup.cut.recipe.as_ref().is_some_and(|recipe| flaw.is_in(recipe));
        self.flaws_of(backup.cut.history).iter().filter(is_in)
    }

    /// The chains of a partition of the present, the oldest first.
    fn chains(&self, id: HistoryId, leaf: GroupId) -> Vec<Chain> {
        let lineage = self.histories.get(&id).into_iter().flat_map(|history| history.lineage(leaf));
        let (mut chains, mut later, mut until_ms) = (Vec::new(), Vec::new(), u64::MAX);
        for (group, progress) in lineage.filter_map(|group| Some((group, self.progress.get(&(id, group))?))) {
            let span = |after| Span { group, after, last: progress.log.chunked };
            for base in progress.bases.iter().rev() {
                let spans = std::iter::once(span(base.start)).chain(later.iter().copied()).collect();
                chains.push(Chain { base: *base, spans, until_ms });
                until_ms = until_ms.min(base.from_ms.saturating_sub(1));
            }
            later.push(span(progress.log.start));
        }
        chains.reverse();
        chains
    }

    /// The times of a history that need objects with those flaws of which `counts`.
    pub fn spoiled(&self, id: HistoryId, counts: impl Fn(&Flaw) -> bool) -> Option<Loss<'_>> {
        let flaws: Vec<&Flaw> = self.flaws_of(id).iter().filter(|flaw| counts(flaw)).collect();
        let history = self.histories.get(&id).filter(|_| !flaws.is_empty())?;
        let chains = history.leaves().flat_map(|leaf| self.chains(id, leaf));
        let losses = chains.flat_map(|Chain { base, spans, until_ms }| {
            let loss = |cause: &&'_ Flaw| cause.spoils_from_ms(&base, &spans).filter(|ms| *ms <= until_ms);
            flaws
                .iter()
                .filter_map(|it| Some(Loss { times_ms: loss(it)?..=until_ms, cause: it }))
                .collect::<Vec<_>>()
        });
        losses.reduce(|one, other| {
            let first_ms = *one.times_ms.start().min(other.times_ms.start());
            let last_ms = *one.times_ms.end().max(other.times_ms.end());
            Loss { times_ms: first_ms..=last_ms, cause: one.cause }
        })
    }

    /// The times of a history that cannot be restored.
    pub fn loss(&self, id: HistoryId) -> Option<Loss<'_>> {
        self.spoiled(id, Flaw::is_fatal)
    }

    /// Whether the present of a history cannot be restored until there are new bases.
    pub fn is_healing(&self, id: HistoryId) -> bool {
        self.loss(id).is_some_and(|loss| *loss.times_ms.end() == u64::MAX)
    }

    /// Whether a partition's newest chain has a flaw that a new base would not have. `key`: what it would be written with.
    pub fn needs_new_base(&self, id: HistoryId, group: GroupId, key: u64) -> bool {
        let flaws = self.flaws_of(id);
        let is_final = || self.progress.get(&(id, group)).is_none_or(|progress| progress.log.is_final);
        !flaws.is_empty()
            && !is_final()
            && self.chains(id, group).last().is_some_and(|Chain { base, spans, .. }| {
                flaws.iter().any(|flaw| flaw.key() != Some(key) && flaw.spoils_from_ms(base, spans).is_some())
            })
    }

    pub(super) fn set_flaws(&mut self, id: HistoryId, flaws: Vec<Flaw>) {
        if flaws.is_empty() {
            self.flaws.remove(&id);
        } else {
            self.flaws.insert(id, bounded(flaws));
        }
    }
}

impl Catalog {
    /// Makes a backup available, or begins it again if it has a fatal flaw.
    pub(super) fn note_checked(&mut self, id: RecordId, attempt: u8, flaws: Vec<Flaw>) {
        let is_it = |backup: &&Backup| backup.is_unchecked && backup.attempt == attempt;
        let Some(mut backup) = self.archive.backups.get(&id).filter(is_it).cloned() else { return };
        let fatal = flaws.iter().find(|flaw| flaw.is_fatal()).map(ToString::to_string);
        let history = backup.cut.history;
        self.archive.set_flaws(history, [self.archive.flaws_of(history), &flaws].concat());
        backup.is_unchecked = false;
        if let Some(why) = fatal {
            self.archive.release(backup.cut.recipe.take().as_ref());
            backup.attempt += 1;
            let table = self.tables.get(&backup.definition.table).filter(|table| table.deleted_ms.is_none());
            let table = table.map(|table| table.id).filter(|_| backup.attempt < ATTEMPTS_MAX);
            match table.and_then(|table| self.history_of(table)) {
                Some(history) => {
                    self.archive.histories.get_mut(&history).map(|it| it.waiting.insert(id));
                    backup.cut = Cut { history, time_ms: None, since_ms: None, recipe: None };
                }
                None => backup.failure = Some(why),
            }
        }
        self.archive.backups.insert(id, backup);
    }
}
