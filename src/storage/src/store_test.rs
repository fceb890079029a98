//! Tests random histories on every engine against a model made of maps.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::Arc;

use bytes::Bytes;
use proptest::prelude::*;
use watertable_core::{model::id::GroupId, partition::Batch};

use super::{
    Engine, ItemsView,
    contract::{Subject, all, read, span},
};

/// The number of groups. Each owns the keys that begin with its number.
const GROUPS: u8 = 3;

#[derive(Clone, Debug)]
enum Step {
    Commit { group: u8, writes: Vec<(u8, Option<u16>)> },
    Import { group: u8, chunks: Vec<Vec<(u8, u16)>>, finished: bool },
    Remove { group: u8 },
    Range { from: Bound<(u8, u8)>, to: Bound<(u8, u8)>, reverse: bool },
    OpenView,
    CheckView { nth: usize },
    Flush,
    Reopen,
    Crash,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Model {
    items: BTreeMap<Bytes, Bytes>,
    states: BTreeMap<GroupId, Bytes>,
}

fn key(group: u8, n: u8) -> Bytes {
    Bytes::copy_from_slice(&[group, n])
}

fn value(n: u16) -> Bytes {
    Bytes::from(vec![n as u8; usize::from(n)])
}

impl Model {
    fn forget(&mut self, group: u8) {
        self.states.remove(&GroupId(group.into()));
        self.items.retain(|key, _| key[0] != group);
    }

    fn check(&self, view: &dyn ItemsView) -> Result<(), TestCaseError> {
        let expected: Vec<(Bytes, Bytes)> = self.items.clone().into_iter().collect();
        prop_assert_eq!(all(view), expected);
        for n in 0..20 {
            let key = key(n % GROUPS, n);
            prop_assert_eq!(view.get(&key).unwrap(), self.items.get(&key).cloned());
        }
        prop_assert_eq!(view.groups().unwrap(), self.states.keys().copied().collect::<Vec<_>>());
        for group in (0..GROUPS).map(|group| GroupId(group.into())) {
            prop_assert_eq!(view.state(group).unwrap(), self.states.get(&group).cloned());
        }
        Ok(())
    }

    fn range(&self, from: Bound<(u8, u8)>, to: Bound<(u8, u8)>, reverse: bool) -> Vec<(Bytes, Bytes)> {
        let inside = |found: &Bytes| {
            let after = match from {
                Bound::Included((group, n)) => *found >= key(group, n),
                Bound::Excluded((group, n)) => *found > key(group, n),
                Bound::Unbounded => true,
            };
            let before = match to {
                Bound::Included((group, n)) => *found <= key(group, n),
                Bound::Excluded((group, n)) => *found < key(group, n),
                Bound::Unbounded => true,
            };
            after && before
        };
        let mut found: Vec<_> = self.items.clone().into_iter().filter(|(key, _)| inside(key)).collect();
        if reverse {
            found.reverse();
        }
        found
    }
}

fn bound() -> impl Strategy<Value = Bound<(u8, u8)>> {
    let at = (0..GROUPS, 0..20_u8);
    prop_oneof![at.clone().prop_map(Bound::Included), at.prop_map(Bound::Excluded), Just(Bound::Unbounded)]
}

fn step() -> impl Strategy<Value = Step> {
    let writes = proptest::collection::vec((0..20_u8, proptest::option::weighted(0.7, 0..600_u16)), 0..12);
    let chunks = proptest::collection::vec(proptest::collection::vec((0..20_u8, 0..600_u16), 0..8), 0..3);
    prop_oneof![
        8 => (0..GROUPS, writes).prop_map(|(group, writes)| Step::Commit { group, writes }),
        2 => (0..GROUPS, chunks, any::<bool>())
            .prop_map(|(group, chunks, finished)| Step::Import { group, chunks, finished }),
        1 => (0..GROUPS).prop_map(|group| Step::Remove { group }),
        6 => (bound(), bound(), any::<bool>()).prop_map(|(from, to, reverse)| Step::Range { from, to, reverse }),
        3 => Just(Step::OpenView),
        3 => (0..4_usize).prop_map(|nth| Step::CheckView { nth }),
        1 => Just(Step::Flush),
        1 => Just(Step::Reopen),
        1 => Just(Step::Crash),
    ]
}

/// An engine under test, and its expected contents.
struct Run {
    subject: Subject,
    engine: Engine,
    model: Model,
    flushed: Model,
    views: Vec<(Arc<dyn ItemsView>, Model)>,
    states: u32,
}

impl Run {
    fn new(engine: Engine) -> Self {
        let (model, flushed, views) = (Model::default(), Model::default(), Vec::new());
        Self { subject: Subject::new(engine), engine, model, flushed, views, states: 0 }
    }

    fn next_state(&mut self) -> Bytes {
        self.states += 1;
        Bytes::from(self.states.to_string())
    }

    fn import(
        &mut self,
        group: u8,
        chunks: Vec<Vec<(u8, u16)>>,
        finished: bool,
    ) -> Result<(), TestCaseError> {
        let items = self.subject.items.clone();
        let id = GroupId(group.into());
        items.import_begin(id, &[span(&[group], Some(&[group + 1]))]).unwrap();
        self.model.forget(group);
        let chunks: Vec<Vec<_>> = chunks
            .into_iter()
            .map(|chunk| chunk.into_iter().map(|(n, v)| (key(group, n), value(v))).collect())
            .collect();
        for chunk in &chunks {
            items.import_chunk(id, chunk).unwrap();
        }
        self.model.check(&*items.view().unwrap())?;
        if finished {
            let state = self.next_state();
            items.import_finish(id, state.clone()).unwrap();
            self.model.items.extend(chunks.into_iter().flatten());
            self.model.states.insert(id, state);
        } else {
            items.flush().unwrap();
            drop(items);
            self.views.clear();
            self.subject.reopen();
        }
        self.flushed = self.model.clone();
        Ok(())
    }

    fn take(&mut self, step: Step) -> Result<(), TestCaseError> {
        let items = self.subject.items.clone();
        match step {
            Step::Commit { group, writes } => {
                let writes: Vec<_> = writes.into_iter().map(|(n, v)| (key(group, n), v.map(value))).collect();
                for (key, value) in writes.clone() {
                    match value {
                        Some(value) => self.model.items.insert(key, value),
                        None => self.model.items.remove(&key),
                    };
                }
                let (group, state) = (GroupId(group.into()), self.next_state());
                self.model.states.insert(group, state.clone());
                items.commit(Batch { group, state, writes }).unwrap();
            }
            Step::Import { group, chunks, finished } => {
                drop(items);
                self.import(group, chunks, finished)?;
            }
            Step::Remove { group } => {
                items.remove(GroupId(group.into()), &[span(&[group], Some(&[group + 1]))]).unwrap();
                self.model.forget(group);
            }
            Step::Range { from, to, reverse } => {
                let expected = self.model.range(from, to, reverse);
                let (from, to) = (from.map(|(group, n)| [group, n]), to.map(|(group, n)| [group, n]));
                let (from, to) = (from.as_ref().map(|key| &key[..]), to.as_ref().map(|key| &key[..]));
                prop_assert_eq!(read(&*items, from, to, reverse), expected);
            }
            Step::OpenView if self.views.len() < 4 => {
                self.views.push((items.view().unwrap(), self.model.clone()))
            }
            Step::OpenView => {
                self.views.remove(0);
            }
            Step::CheckView { nth } => {
                if let Some((view, model)) = self.views.get(nth) {
                    model.check(&**view)?;
                }
            }
            Step::Flush => {
                items.flush().unwrap();
                self.flushed = self.model.clone();
            }
            Step::Reopen => {
                drop(items);
                self.views.clear();
                self.subject.reopen();
            }
            Step::Crash => {
                drop(items);
                if self.engine == Engine::Memory {
                    self.model = self.flushed.clone();
                } else {
                    // A copy of the files has at least what was flushed, so flush everything.
                    self.subject.items.flush().unwrap();
                }
                self.views.clear();
                self.subject.crash();
                self.model.check(&*self.subject.items.view().unwrap())?;
            }
        }
        Ok(())
    }
}

fn history(engine: Engine, cases: u32, steps: usize) {
    let config = ProptestConfig { cases, failure_persistence: None, ..ProptestConfig::default() };
    proptest!(config, |(steps in proptest::collection::vec(step(), 1..steps))| {
        let mut run = Run::new(engine);
        for step in steps {
            run.take(step)?;
        }
        run.model.check(&*run.subject.items.view().unwrap())?;
        for (view, model) in &run.views {
            model.check(&**view)?;
        }
    });
}

#[test]
fn removals_that_were_only_begun_are_finished_after_a_crash() {
    let memory = super::MemoryItems::new();
    let items = memory.items();
    for group in 0..GROUPS {
        let writes = vec![(key(group, 0), Some(value(1000)))];
        items.commit(Batch { group: GroupId(group.into()), state: value(1), writes }).unwrap();
    }
    for group in [0, 2] {
        items.remove_begin(GroupId(group.into()), &[(key(group, 0), Some(key(group + 1, 0)))]).unwrap();
    }
    items.flush().unwrap();
    assert!(items.size_bytes() > 3000);
    memory.crash();
    assert!(items.size_bytes() < 2000);
    assert_eq!(all(&*items.view().unwrap()), [(key(1, 0), value(1000))]);
}

#[test]
fn a_removal_that_ends_late_leaves_the_items_of_a_later_import() {
    let memory = super::MemoryItems::new();
    let items = memory.items();
    let parent = GroupId(1);
    let child = GroupId(2);
    items.remove_begin(parent, &[(key(0, 0), Some(key(2, 0)))]).unwrap();

    items.import_begin(child, &[(key(1, 0), Some(key(2, 0)))]).unwrap();
    items.import_chunk(child, &[(key(1, 5), value(3))]).unwrap();
    items.import_finish(child, value(1)).unwrap();
    items.remove_finish(&[parent], &|| true).unwrap();

    assert_eq!(all(&*items.view().unwrap()), [(key(1, 5), value(3))]);
}

#[test]
fn a_removal_that_is_under_way_leaves_the_items_of_an_overlapping_import() {
    let subject = Subject::new(Engine::Fjall);
    let items = &*subject.items;
    let (parent, child) = (GroupId(1), GroupId(2));
    items
        .commit(Batch { group: parent, state: value(1), writes: vec![(key(0, 0), Some(value(1)))] })
        .unwrap();
    items.remove_begin(parent, &[(key(0, 0), Some(key(2, 0)))]).unwrap();

    let (begin, begun) = std::sync::mpsc::sync_channel(1);
    let (end, ended) = std::sync::mpsc::sync_channel(1);
    std::thread::scope(|scope| {
        scope.spawn(move || {
            begun.recv().unwrap();
            items.import_begin(child, &[(key(1, 0), Some(key(2, 0)))]).unwrap();
            items.import_chunk(child, &[(key(1, 5), value(3))]).unwrap();
            items.import_finish(child, value(1)).unwrap();
            end.send(()).unwrap();
        });
        // The removal asks this between its writes. The import must not be able to use that pause.
        let pause = || {
            let _ = begin.try_send(());
            let _ = ended.recv_timeout(std::time::Duration::from_millis(500));
            true
        };
        items.remove_finish(&[parent], &pause).unwrap();
    });
    assert_eq!(all(&*items.view().unwrap()), [(key(1, 5), value(3))]);
}

#[test]
fn memory_does_what_a_map_does() {
    history(Engine::Memory, 300, 60);
}

#[test]
fn fjall_does_what_a_map_does() {
    history(Engine::Fjall, 24, 60);
}

#[test]
fn sled_does_what_a_map_does() {
    history(Engine::Sled, 24, 60);
}

#[test]
fn redb_agrees_with_a_map() {
    history(Engine::Redb, 24, 60);
}
