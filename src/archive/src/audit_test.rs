use bytes::Bytes;
use watertable_core::catalog::archive::Base;
use watertable_encryption::{ArchiveKey, MasterKey};
use watertable_runtime::Environment;

use super::*;
use crate::{Keys, wrapped};

const BASE: Base = Base { start: 0, attempt: 0, pages: 2, from_ms: 0, undo_until: 0, log_bytes: 0 };

fn key(byte: u8) -> ArchiveKey {
    MasterKey([byte; 32]).into()
}

fn keys(current: u8, former: &[u8]) -> Keys {
    Keys { current: Some(key(current)), former: former.iter().map(|byte| Some(key(*byte))).collect() }
}

fn place() -> Place {
    Place::new("f", HistoryId(1), GroupId(1))
}

fn chunk(index: u64) -> String {
    place().chunk(ChunkName { first: index, last: index, stamp_ms: index, covered_ms: index })
}

/// A base and the chunks up to 37 have key 1, and the chunks up to 100 key 2.
async fn sample() -> Store {
    let raw = watertable_objects::in_memory();
    let pages = (0..BASE.pages).map(|page| (1, place().page(&BASE, page)));
    for (byte, path) in pages.chain((1..=100).map(|index| (1 + u8::from(index > 37), chunk(index)))) {
        wrapped(raw.clone(), keys(byte, &[]), &Environment::in_memory())
            .put(&path, Bytes::new())
            .await
            .unwrap();
    }
    raw
}

async fn audit(raw: &Store, keys: Keys, reads_all: bool) -> Vec<(Part, FlawKind)> {
    let holding = Holding { bases: [((0, 0), BASE)].into(), spans: [(0, 100)].into() };
    let holdings = Holdings { folder: "f".to_owned(), partitions: [(GroupId(1), holding)].into() };
    let store = wrapped(raw.clone(), keys.clone(), &Environment::in_memory());
    let auditor =
        Auditor { store: &store, keys: Some(&KeyReader::new(raw.clone(), &keys)), reads: &|_| reads_all };
    let flaws = auditor.audit(HistoryId(1), &holdings).await.unwrap();
    flaws.into_iter().map(|flaw| (flaw.part, flaw.kind)).collect()
}

#[tokio::test]
async fn the_objects_of_another_key_are_found() {
    let raw = sample().await;
    let with = |kind: FlawKind| {
        [(Part::Base(0), kind.clone()), (Part::Log { first: 1, last: 37, intact_ms: 0 }, kind)]
    };
    assert_eq!(audit(&raw, keys(2, &[1]), false).await, with(FlawKind::FormerKey(key(1).id())));
    assert_eq!(audit(&raw, keys(2, &[]), false).await, with(FlawKind::UnknownKey(key(1).id())));
}

#[tokio::test]
async fn what_is_missing_is_found_at_once_and_damage_by_reading() {
    let raw = sample().await;
    raw.delete(vec![chunk(50), place().page(&BASE, 1)]).await.unwrap();
    let mut content = raw.get(&chunk(61), None).await.unwrap().to_vec();
    *content.last_mut().unwrap() ^= 1;
    raw.put(&chunk(61), content.into()).await.unwrap();
    let fatal = async |reads_all| {
        let flaws = audit(&raw, keys(2, &[1]), reads_all).await.into_iter();
        flaws
            .filter(|(_, kind)| !matches!(kind, FlawKind::FormerKey(_)))
            .map(|(part, _)| part)
            .collect::<Vec<_>>()
    };
    let at = |index| Part::Log { first: index, last: index, intact_ms: index - 1 };
    assert_eq!(fatal(false).await, [Part::Base(0), at(50)]);
    assert_eq!(fatal(true).await, [Part::Base(0), at(50), at(61)]);
}
