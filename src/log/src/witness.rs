//! Tells a log that has lost its end from one whose last write was cut off by a crash.
//!
//! In a segment, both look the same. So a small file, the *witness*, says where the last write of each lane lies that is known
//! to be synced, and in which state that write has left its groups. The witness is rewritten a moment after the log, and is not
//! synced. It may therefore be old, or torn and ignored, but it never claims too much.
//!
//! | A start finds that a lane ends | The log has lost |
//! |---|---|
//! | At or after the end of the witnessed write | Nothing that is known to have been synced |
//! | Within the witnessed write | Entries and votes that the witness names. They are kept in the file `lost` |
//! | Before the witnessed write | An unknown amount: see [`Log::unknown_loss`] |
//!
//! Both files begin with a crc32c of what follows (4 bytes), and the length of their contents (4 bytes). `lost` continues
//! like a checkpoint (`segment`). `witness` continues with this for each lane, little-endian:
//!
//! | bytes | field |
//! |------:|-------|
//! | 8 | the segment's sequence; 0: nothing is witnessed |
//! | 8, 8 | where the write begins and ends |
//! | 4 | length of what follows |
//! |   | the write's groups, like a checkpoint |

use std::{collections::BTreeMap, io, ops::Range, path::Path, sync::OnceLock};

use bytes::{Buf, BufMut, Bytes};
use parking_lot::Mutex;
use watertable_core::model::id::{GroupId, Position};

use super::{
    error::Error,
    files::Files,
    frame::narrow,
    group::Hard,
    handle::{Log, Shared},
    recover::Recovered,
    segment::{Lane, decode_checkpoint, encode_checkpoint, file_name, lane_dir},
};

const WITNESS_FILE: &str = "witness";
const LOST_FILE: &str = "lost";
const FRESH_LOST_FILE: &str = "lost.new";

/// A write to a lane that was synced.
#[derive(Clone, Debug, Default)]
pub(super) struct SyncedWrite {
    pub sequence: u64,
    pub bytes: Range<u64>,
    /// The groups that it has changed, as they were afterwards.
    pub groups: BTreeMap<GroupId, Hard>,
}

/// See above.
#[derive(Default)]
pub(super) struct Witness {
    state: Mutex<State>,
    /// Held while the files are written.
    writing: Mutex<()>,
    unknown_loss: OnceLock<Error>,
}

#[derive(Default)]
struct State {
    writes: [SyncedWrite; 2],
    /// Whether the witness file is older than `writes`.
    is_due: bool,
    /// The states that groups had before the log lost its end, until they are that far again.
    lost: BTreeMap<GroupId, Hard>,
}

impl Witness {
    /// Compares a recovered log with its witness. What is lost is stored durably, before a write can destroy the evidence.
    pub(crate) fn open(files: &dyn Files, dir: &Path, recovered: &Recovered) -> Result<Self, Error> {
        let stored = read_checked(files, &dir.join(LOST_FILE)).and_then(|bytes| decode_checkpoint(&bytes));
        let stored = stored.unwrap_or_default();
        let mut state = State { lost: stored.clone(), ..State::default() };
        let mut unknown_loss = recovered.cut.clone();
        let witnessed =
            read_checked(files, &dir.join(WITNESS_FILE)).and_then(decode_writes).unwrap_or_default();
        for (lane, write) in Lane::ALL.into_iter().zip(witnessed) {
            let (sequence, end) = recovered.ends[lane as usize];
            state.writes[lane as usize] = SyncedWrite { sequence, bytes: end..end, groups: BTreeMap::new() };
            if (sequence, end) == (write.sequence, write.bytes.end) {
                // This stays the lane's last write for as long as the lane is idle.
                state.writes[lane as usize] = write;
                continue;
            }
            if (sequence, end) > (write.sequence, write.bytes.end) {
                continue;
            }
            let file = lane_dir(dir, lane).join(file_name(write.sequence));
            if (sequence, end) < (write.sequence, write.bytes.start) {
                let what = "the log has lost its end, with writes that were synced";
                unknown_loss = Some(Error::Corrupt { file, offset: end, group: None, what });
                continue;
            }
            let bytes = write.bytes.end - end;
            tracing::warn!(file = %file.display(), offset = end, bytes, "the last write to the log was synced, but is damaged or missing");
            for (group, was) in write.groups {
                let is = recovered.groups.get(&group).map(|durable| durable.hard.clone()).unwrap_or_default();
                let last = was.last.max(state.lost.get(&group).and_then(|earlier| earlier.last));
                if is.last < was.last || is.vote != was.vote {
                    state.lost.insert(group, Hard { last, ..was });
                }
            }
        }
        if state.lost != stored {
            store_lost(files, dir, &state.lost).map_err(Error::io("write", dir.join(LOST_FILE)))?;
        }
        let unknown_loss = unknown_loss.map_or_else(OnceLock::new, OnceLock::from);
        Ok(Self { state: Mutex::new(state), writing: Mutex::default(), unknown_loss })
    }

    /// Notes a write that was just synced.
    pub(crate) fn note(&self, lane: Lane, write: SyncedWrite) {
        let mut state = self.state.lock();
        state.writes[lane as usize] = write;
        state.is_due = true;
    }

    /// Where the synced frames of a lane's last segment end. `None`: no write to that segment is known.
    pub(crate) fn synced_end(&self, lane: Lane, sequence: u64) -> Option<u64> {
        let write = &self.state.lock().writes[lane as usize];
        (write.sequence == sequence).then_some(write.bytes.end)
    }

    /// Writes the witness, if the log was written since the last time.
    pub(crate) fn store(&self, shared: &Shared) -> io::Result<()> {
        let _writing = self.writing.lock();
        let mut state = self.state.lock();
        if !std::mem::take(&mut state.is_due) {
            return Ok(());
        }
        let bytes = with_checksum(&encode_writes(&state.writes));
        drop(state);
        let path = shared.dir.join(WITNESS_FILE);
        let file = shared.files.open(&path).or_else(|_| shared.files.create(&path))?;
        file.write_at(0, &bytes)
    }
}

impl Log {
    /// Whether the log was written since [`store_witness`](Self::store_witness) was last called. Never reads the disk.
    pub fn is_witness_due(&self) -> bool {
        self.0.shared.witness.state.lock().is_due
    }

    /// Records how far the log is synced. Call it a few times a second: a loss of later writes passes for a crash. Blocks.
    pub fn store_witness(&self) -> io::Result<()> {
        self.0.shared.witness.store(&self.0.shared)
    }

    /// The error that describes a loss of synced writes whose contents are unknown. The log is as it was at some earlier time,
    /// so its groups may have forgotten votes and entries. The next write makes the log forget this loss.
    pub fn unknown_loss(&self) -> Option<Error> {
        self.0.shared.witness.unknown_loss.get().cloned()
    }

    /// Makes [`unknown_loss`](Self::unknown_loss) report a loss. For a caller that knows that an earlier process may have written
    /// to the log after such a loss.
    pub fn assume_unknown_loss(&self) {
        let Shared { witness, dir, .. } = &*self.0.shared;
        let what = "the log may have lost its end before an earlier process wrote to it";
        witness.unknown_loss.get_or_init(|| Error::Corrupt {
            file: dir.clone(),
            offset: 0,
            group: None,
            what,
        });
    }

    /// The last position that a group had before the log lost its end, while the group is not that far again.
    pub fn lost_end(&self, group: GroupId) -> Option<Position> {
        let lost = self.0.shared.witness.state.lock().lost.get(&group)?.last;
        lost.filter(|_| self.state(group).and_then(|state| state.last) < lost)
    }

    /// The groups that were changed by a lost write, each with the vote that it had then.
    pub fn lost_votes(&self) -> Vec<(GroupId, Option<Bytes>)> {
        let state = self.0.shared.witness.state.lock();
        state.lost.iter().map(|(group, hard)| (*group, hard.vote.clone())).collect()
    }

    /// Forgets the lost writes of groups whose votes and entries are durable again, or that are gone. Blocks.
    pub fn forget_losses(&self, groups: &[GroupId]) -> io::Result<()> {
        let Shared { witness, files, dir, .. } = &*self.0.shared;
        let _writing = witness.writing.lock();
        let mut lost = witness.state.lock().lost.clone();
        lost.retain(|group, _| !groups.contains(group));
        store_lost(&**files, dir, &lost)?;
        witness.state.lock().lost = lost;
        Ok(())
    }
}

/// The states in which witnessed writes had left their groups, if the lanes now end within those writes.
pub(super) fn states_after_lost_writes(
    files: &dyn Files,
    dir: &Path,
    ends: [(u64, u64); 2],
) -> BTreeMap<GroupId, Hard> {
    let writes = read_checked(files, &dir.join(WITNESS_FILE)).and_then(decode_writes).unwrap_or_default();
    let is_lost = |(write, (sequence, end)): &(SyncedWrite, (u64, u64))| {
        write.sequence == *sequence && write.bytes.contains(end)
    };
    writes.into_iter().zip(ends).filter(is_lost).flat_map(|(write, _)| write.groups).collect()
}

fn store_lost(files: &dyn Files, dir: &Path, lost: &BTreeMap<GroupId, Hard>) -> io::Result<()> {
    let fresh = dir.join(FRESH_LOST_FILE);
    let file = files.open(&fresh).or_else(|_| files.create(&fresh))?;
    file.write_at(0, &with_checksum(&encode_groups(lost)))?;
    file.sync_data()?;
    files.rename(&fresh, &dir.join(LOST_FILE))?;
    files.sync_dir(dir)
}

fn encode_groups(groups: &BTreeMap<GroupId, Hard>) -> Vec<u8> {
    encode_checkpoint(groups.iter().map(|(group, hard)| (*group, hard)))
}

fn encode_writes(writes: &[SyncedWrite; 2]) -> Vec<u8> {
    let mut bytes = Vec::new();
    for write in writes {
        let groups = encode_groups(&write.groups);
        bytes.put_u64_le(write.sequence);
        bytes.put_u64_le(write.bytes.start);
        bytes.put_u64_le(write.bytes.end);
        bytes.put_u32_le(narrow(groups.len()));
        bytes.put_slice(&groups);
    }
    bytes
}

fn decode_writes(mut bytes: Bytes) -> Option<[SyncedWrite; 2]> {
    let mut next = || {
        let sequence = bytes.try_get_u64_le().ok()?;
        let start = bytes.try_get_u64_le().ok()?;
        let end = bytes.try_get_u64_le().ok()?;
        let length = bytes.try_get_u32_le().ok()? as usize;
        let groups = decode_checkpoint(bytes.get(..length)?)?;
        bytes.advance(length);
        Some(SyncedWrite { sequence, bytes: start..end, groups })
    };
    Some([next()?, next()?])
}

fn with_checksum(contents: &[u8]) -> Vec<u8> {
    let rest = [&narrow(contents.len()).to_le_bytes(), contents].concat();
    [&crc32c::crc32c(&rest).to_le_bytes(), rest.as_slice()].concat()
}

/// `None`: the file is missing, torn or unreadable.
fn read_checked(files: &dyn Files, path: &Path) -> Option<Bytes> {
    let file = files.open(path).ok()?;
    let mut bytes = vec![0; usize::try_from(file.length().ok()?).ok()?];
    file.read_at(0, &mut bytes).ok()?;
    let (checksum, rest) = bytes.split_first_chunk()?;
    let (length, contents) = rest.split_first_chunk()?;
    let contents = contents.get(..u32::from_le_bytes(*length) as usize)?;
    let is_intact = crc32c::crc32c(&rest[..length.len() + contents.len()]) == u32::from_le_bytes(*checksum);
    is_intact.then(|| Bytes::copy_from_slice(contents))
}
