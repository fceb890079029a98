//! Restores damaged blocks of the store's file from their spare copies, before redb opens the file.
//!
//! The copies may be of an earlier commit: a crash may have come before their update, and release 0.5 does not update them.
//! redb's header names the commit, so the header tells whether the copies can be used.

use std::{
    fs::{self, File},
    io,
    ops::Range,
    os::unix::fs::{FileExt, MetadataExt},
};

use bytes::Bytes;

use super::{
    BLOCK_BYTES, Blocks, load, read_block,
    rehearsal::{Depth, rehearse},
};
use crate::{
    Error,
    directory::Temporary,
    error::Damage,
    redb::{FRESH, Settings, TIGHT_FREE_BYTES_MIN, WHOLE, sealed},
    sectors::{check_room_for_copy, is_lack_of_room, write_in_place},
};

/// The part of redb's header that describes its last two commits. Each commit rewrites one half, with a checksum of 16 bytes.
const COMMIT_SLOTS: Range<usize> = 64..320;
/// Two different checksums differ in more bytes than this.
const DAMAGED_BYTES_MAX: usize = 7;

/// Restores what the spare copies allow. If that fails, the caller meets the damage when it opens the store.
///
/// Returns an error only if the store needs more free space to open again. Such a store must not be quarantined.
pub(in crate::redb) fn restore(settings: &Settings) -> io::Result<()> {
    let Ok(Some(spare)) = load(&settings.directory) else { return Ok(()) };
    let Err(error) = restore_from(settings, spare) else { return Ok(()) };
    if is_lack_of_room(&error) && does_damage_stop_a_start(settings) {
        return Err(error);
    }
    tracing::warn!(%error, "could not restore the item store from its spare blocks");
    Ok(())
}

fn restore_from(settings: &Settings, spare: Blocks) -> io::Result<()> {
    let path = settings.directory.join(WHOLE);
    let file = File::open(&path)?;
    let header = read_unless_lost(&file, sealed::HEADER_OFFSET)?;
    let spare_header = spare.get(&sealed::HEADER_OFFSET);
    let is_of_last_commit =
        header.zip(spare_header).is_some_and(|(header, spare)| is_same_commit(&header, spare));

    let mut restored = differing_blocks(&file, spare)?;
    if !is_of_last_commit {
        // A block that a later commit has written must stay. Its outdated copy could make an earlier commit look complete.
        restored.retain(|offset, _| *offset <= sealed::HEADER_OFFSET || is_blank(&file, *offset));
        if !is_header_lost(settings, &restored) {
            return Ok(());
        }
    }
    if restored.is_empty() {
        return Ok(());
    }
    // A round that a crash has cut off changes the seals of free pages. Taking that back does no harm, but it is no sign of damage.
    let has_only_seals = restored.keys().all(|offset| sealed::is_block_of_seals(*offset));
    let is_damage_certain = !has_only_seals || does_damage_stop_a_start(settings);

    let sectors: Vec<(u64, &[u8])> = restored.iter().map(|(offset, block)| (*offset, &block[..])).collect();
    if write_in_place(&path, &sectors).is_err() {
        write_new_file(settings, &file, &restored)?;
    }
    if is_damage_certain {
        let offsets: Vec<&u64> = restored.keys().collect();
        tracing::warn!(file = %path.display(), ?offsets, "restored a sector of the item store; check the disk");
    }
    Ok(())
}

/// Whether two headers describe the same commits, apart from a little damage.
fn is_same_commit(header: &[u8], spare_header: &[u8]) -> bool {
    let differing_bytes = COMMIT_SLOTS.filter(|at| header[*at] != spare_header[*at]).count();
    differing_bytes <= DAMAGED_BYTES_MAX
}

/// Whether a block is unreadable or all zeros. No commit writes such a block.
pub(super) fn is_blank(file: &File, offset: u64) -> bool {
    read_unless_lost(file, offset).is_ok_and(|block| block.is_none_or(|block| is_all_zeros(&block)))
}

fn is_all_zeros(block: &[u8]) -> bool {
    block.iter().all(|byte| *byte == 0)
}

/// Whether the store opens only with the spare header, and then has every page of that header's commit.
fn is_header_lost(settings: &Settings, restored: &Blocks) -> bool {
    if !does_damage_stop_a_start(settings) {
        return false;
    }
    tracing::warn!("the item store does not open; reading all of it to check its spare header");
    rehearse(settings, restored.clone(), Depth::WholeStore).is_ok()
}

fn does_damage_stop_a_start(settings: &Settings) -> bool {
    matches!(rehearse(settings, Blocks::new(), Depth::Start), Err(Error::Corrupt { .. }))
}

/// The spare blocks that the file does not have.
pub(super) fn differing_blocks(file: &File, spare: Blocks) -> io::Result<Blocks> {
    let length = file.metadata()?.len();
    let mut differing = Blocks::new();
    for (offset, block) in spare {
        // redb shortens its file just after a commit. A block behind the end is not in use.
        if offset < length && read_unless_lost(file, offset)?.as_ref() != Some(&block) {
            differing.insert(offset, block);
        }
    }
    Ok(differing)
}

/// `None`: the block lies in a bad sector.
fn read_unless_lost(file: &File, offset: u64) -> io::Result<Option<Bytes>> {
    match read_block(file, offset) {
        Ok(block) => Ok(Some(block)),
        Err(error) if Damage::explains_read(&error) => Ok(None),
        Err(error) => Err(error),
    }
}

/// Replaces the store's file with a restored copy. Other bad sectors become zeros. These do not decrypt, so the damage stays known.
fn write_new_file(settings: &Settings, file: &File, restored: &Blocks) -> io::Result<()> {
    let metadata = file.metadata()?;
    let length = metadata.len();
    let used_bytes = metadata.blocks() * 512;
    // In a running node, the log needs room meanwhile.
    check_room_for_copy(used_bytes + TIGHT_FREE_BYTES_MIN, settings.free_bytes.get())?;
    tracing::warn!(
        bytes = used_bytes,
        "a sector of the item store stays bad; copying the store to a new file"
    );
    let fresh = Temporary(settings.directory.join(FRESH));
    let copy = File::create(&fresh.0)?;
    copy.set_len(length)?;
    for offset in (0..length).step_by(BLOCK_BYTES) {
        let block = match restored.get(&offset) {
            Some(block) => Some(block.clone()),
            None => read_unless_lost(file, offset)?,
        };
        // Blocks of zeros are left out, so that the file stays sparse.
        if let Some(block) = block.filter(|block| !is_all_zeros(block)) {
            copy.write_all_at(&block, offset)?;
        }
    }
    copy.sync_all()?;
    fs::rename(&fresh.0, settings.directory.join(WHOLE))?;
    File::open(&settings.directory)?.sync_all()
}
