//! The encrypted store on a disk that loses power, or rots.

use ::redb::BackendError;
use parking_lot::Mutex;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::*;
use crate::{contract::encryption, recent::Recent};

const KEYS: u8 = 60;
const SECTOR: usize = 512;

/// A file that keeps, for each sync, what a loss of power during it could have left.
#[derive(Clone, Debug, Default)]
struct Disk(Arc<Mutex<Contents>>);

#[derive(Debug, Default)]
struct Contents {
    written: Vec<u8>,
    synced: Vec<u8>,
    crashed: Vec<Vec<u8>>,
}

impl StorageBackend for Disk {
    fn len(&self) -> Result<u64, BackendError> {
        Ok(self.0.lock().written.len() as u64)
    }

    fn set_len(&self, length: u64) -> Result<(), BackendError> {
        self.0.lock().written.resize(length as usize, 0);
        Ok(())
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> Result<(), BackendError> {
        out.copy_from_slice(&self.0.lock().written[offset as usize..][..out.len()]);
        Ok(())
    }

    fn write(&self, offset: u64, data: &[u8]) -> Result<(), BackendError> {
        self.0.lock().written[offset as usize..][..data.len()].copy_from_slice(data);
        Ok(())
    }

    fn sync_data(&self) -> Result<(), BackendError> {
        let Contents { written, synced, crashed } = &mut *self.0.lock();
        synced.resize(written.len(), 0);
        for half in [0, 1] {
            let seed = crashed.len() as u64 / 2;
            let has_landed = |at: usize| xxh3_64_with_seed(&at.to_le_bytes(), seed) % 2 == half;
            let sectors = written.chunks(SECTOR).zip(synced.chunks(SECTOR)).enumerate();
            crashed.push(
                sectors
                    .map(|(at, (new, old))| if has_landed(at) { new } else { old })
                    .collect::<Vec<_>>()
                    .concat(),
            );
        }
        synced.clone_from(written);
        Ok(())
    }
}

impl Disk {
    fn with(bytes: Vec<u8>) -> Self {
        Self(Arc::new(Mutex::new(Contents { written: bytes.clone(), synced: bytes, crashed: Vec::new() })))
    }

    fn open(&self) -> Result<Redb, Error> {
        let (directory, free_bytes) = (PathBuf::new(), FreeBytes(Arc::new(|| 0)));
        let settings = Settings {
            directory,
            cache_bytes: 1 << 20,
            encryption: encryption(),
            store: "test",
            free_bytes,
            has_failed_read: Arc::default(),
            spare: None,
        };
        let database = settings.database(settings.sealed(self.clone()));
        database.and_then(|database| Redb::over(database, settings)).map_err(failed("open"))
    }

    fn crashed(&self) -> Vec<Self> {
        std::mem::take(&mut self.0.lock().crashed).into_iter().map(Self::with).collect()
    }
}

fn value(key: u8, round: u8) -> Option<Bytes> {
    (round > 0).then(|| vec![round; 1 + usize::from(key) * 100].into())
}

fn write(store: &Redb, round: u8) {
    let mut recent = Recent::default();
    recent.add((0..KEYS).map(|key| (vec![key].into(), value(key, round))).collect());
    store.insert(&recent.leave()).unwrap();
}

/// The round whose values a disk has, all of them.
fn round_on(disk: &Disk) -> Result<u8, Error> {
    let store = disk.open()?;
    let round = store.view().get(&[0])?.map_or(0, |value| value[0]);
    for key in 0..KEYS {
        assert_eq!(store.view().get(&[key])?, value(key, round));
    }
    Ok(round)
}

#[test]
#[ignore = "slow"]
fn a_loss_of_power_leaves_the_last_round_or_the_new_one() {
    let disk = Disk::default();
    let store = disk.open().unwrap();
    disk.crashed(); // a file that is being made has another name
    for round in 1..=3 {
        write(&store, round);
        let mut found = std::collections::BTreeSet::new();
        for crashed in disk.crashed() {
            let left = round_on(&crashed).unwrap();
            found.insert(left);
            // Again, while it recovers or closes.
            crashed.crashed().iter().for_each(|again| assert_eq!(round_on(again).unwrap(), left));
        }
        assert_eq!(found, [round - 1, round].into());
    }
}

#[test]
fn a_loss_of_power_while_the_file_is_compacted_in_place_loses_nothing() {
    let disk = Disk::default();
    let store = disk.open().unwrap();
    for round in [1, 2] {
        let view = store.view(); // keeps the old pages, so the new ones lie behind them
        write(&store, round);
        assert_eq!(store.reclaim(u64::MAX).unwrap(), Reclaimed::Later, "not while a view is open");
        drop(view);
    }
    let before = disk.len().unwrap();
    disk.crashed();
    assert_eq!(store.reclaim(u64::MAX).unwrap(), Reclaimed::Done(u64::MAX));
    assert!(disk.len().unwrap() < before);
    assert_eq!(store.view().get(&[7]).unwrap(), value(7, 2));
    for crashed in disk.crashed() {
        assert_eq!(round_on(&crashed).unwrap(), 2);
    }
}

#[test]
fn pages_keep_their_seals_when_their_extents_leave_memory_or_the_file() {
    const PAGE: u64 = 4096;
    let disk = Disk::default();
    let file = Sealed::new(disk.clone(), encryption(), "test");
    // One in each of more extents than memory holds.
    let pages = || (1..100u8).map(|number| (u64::from(number) * 128 * PAGE, [number; PAGE as usize]));
    file.set_len(100 * 128 * PAGE).unwrap();
    pages().for_each(|(offset, page)| file.write(offset, &page).unwrap());
    file.set_len(90 * 128 * PAGE).unwrap();
    file.close().unwrap();
    for file in [file, Sealed::new(disk, encryption(), "test")] {
        assert_eq!(file.len().unwrap(), 90 * 128 * PAGE);
        for (offset, page) in pages().take(89) {
            let mut read = [0; PAGE as usize];
            file.read(offset, &mut read).unwrap();
            assert_eq!(read, page);
        }
    }
}

#[test]
fn a_changed_bit_is_noticed_or_harmless() {
    let disk = Disk::default();
    write(&disk.open().unwrap(), 1);
    let sound = disk.0.lock().written.clone();
    let mut noticed = 0;
    for at in (700..sound.len()).step_by(4096).filter(|at| sound[*at] != 0) {
        let mut rotten = sound.clone();
        rotten[at] ^= 1;
        match round_on(&Disk::with(rotten)) {
            Err(Error::Corrupt { .. }) => noticed += 1,
            other => assert_eq!(other.unwrap(), 1),
        }
    }
    assert!(noticed > 30, "{noticed}");
}
