//! Tests of how rounds push back on commits.

use std::sync::mpsc;

use super::*;

/// Tables that store no round until the test lets them.
struct Held {
    begun: mpsc::SyncSender<()>,
    released: Mutex<mpsc::Receiver<()>>,
    is_full: bool,
}

impl Tables for Held {
    type View = ();

    fn store(&self, _: &Runs, _: &dyn Fn() -> Urgency) -> Result<(), Error> {
        let _ = self.begun.try_send(());
        let _ = self.released.lock().recv();
        let full = Error::Io { doing: "write", source: std::io::ErrorKind::StorageFull.into() };
        if self.is_full { Err(full) } else { Ok(()) }
    }

    fn drop_range(&self, _: Bounds) -> Result<bool, Error> {
        Ok(true)
    }

    fn reclaim(&self, bytes: u64) -> Result<Reclaimed, Error> {
        Ok(Reclaimed::Done(bytes))
    }

    fn reserve_bytes(&self, _: usize) -> u64 {
        0
    }

    fn trouble(&self) -> Option<Trouble> {
        None
    }

    fn view(&self) {}

    fn size_bytes(&self) -> u64 {
        0
    }
}

impl TablesView for () {
    fn get(&self, _: &[u8]) -> Result<Option<Bytes>, Error> {
        Ok(None)
    }

    fn range(&self, _: &Runs, _: Bounds, _: bool, _: &mut Visit<'_>) -> Result<(), Error> {
        Ok(())
    }
}

#[test]
fn a_store_whose_round_hangs_is_behind_and_still_takes_marks() {
    let folder = tempfile::tempdir().unwrap();
    let (begun, has_begun) = mpsc::sync_channel(1);
    let (release, released) = mpsc::sync_channel(0);
    let lock = DirectoryLock::take(folder.path()).unwrap();
    let tables = Held { begun, released: released.into(), is_full: false };
    // In this order, so that a failed assertion ends the round before the store waits for it.
    let (rounds, release) = (Rounds::new(tables, lock.into()).unwrap(), release);
    let writes = |key: u8, bytes| Writes::from([(vec![key].into(), Some(vec![0; bytes].into()))]);
    rounds.write(writes(0, COLLECTED_BYTES)).unwrap();
    has_begun.recv().unwrap();
    rounds.write_at_once(writes(1, COLLECTED_BYTES)).unwrap();
    assert!(!rounds.is_behind());
    rounds.write_at_once(writes(2, 2 * COLLECTED_BYTES)).unwrap();
    assert!(rounds.is_behind());
    drop(release);
    rounds.flush().unwrap();
    assert!(!rounds.is_behind());
}

#[test]
fn a_failed_round_ends_all_flushes_that_wait() {
    const CALLERS: u64 = 30;
    let folder = tempfile::tempdir().unwrap();
    let tables =
        Held { begun: mpsc::sync_channel(1).0, released: mpsc::sync_channel(0).1.into(), is_full: true };
    let rounds = Rounds::new(tables, DirectoryLock::take(folder.path()).unwrap().into()).unwrap();
    rounds.write(Writes::from([("key".into(), None)])).unwrap();
    std::thread::scope(|scope| {
        for _ in 0..CALLERS {
            scope.spawn(|| assert!(rounds.flush().is_err()));
        }
    });
    assert!(rounds.shared.progress().begun < CALLERS);
}

#[test]
fn a_load_is_slowed_down_so_that_its_room_lasts() {
    let bytes = COLLECTED_BYTES / 256;
    let mut waiting = COLLECTED_BYTES;
    let mut passed = Duration::ZERO;
    while passed < DELAY_MAX {
        waiting += bytes;
        assert!(delay(bytes, waiting) < DELAY_MAX / 50, "no commit stands still");
        passed += delay(bytes, waiting);
    }
    assert!(delay(bytes / 256, waiting) < DELAY_MAX / 10_000, "small commits hardly wait");
    assert_eq!(delay(1, 2 * COLLECTED_BYTES), Duration::MAX);
}
