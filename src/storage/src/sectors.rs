//! Puts restored sectors back into a file of a store.
//!
//! A restoration first writes in place, which needs no free space. Most disks replace a bad sector when it is written. If the sector
//! stays bad, the caller copies the file.

use std::{fs::OpenOptions, io, os::unix::fs::FileExt, path::Path};

/// Writes sectors at their offsets, durably. Fails if the disk does not return them afterwards.
pub(super) fn write_in_place(path: &Path, sectors: &[(u64, &[u8])]) -> io::Result<()> {
    let file = OpenOptions::new().read(true).write(true).open(path)?;
    for (offset, sector) in sectors {
        file.write_all_at(sector, *offset)?;
    }
    file.sync_data()?;

    // The system's cache has the right bytes in any case.
    watertable_platform::drop_cached_pages(&file);
    for (offset, sector) in sectors {
        let mut found = vec![0; sector.len()];
        file.read_exact_at(&mut found, *offset)?;
        if found != *sector {
            return Err(io::Error::other("the disk does not keep a restored sector"));
        }
    }
    Ok(())
}

/// Fails with `StorageFull` if the copy of a file needs more bytes than are free.
pub(super) fn check_room_for_copy(needed_bytes: u64, free_bytes: u64) -> io::Result<()> {
    if needed_bytes <= free_bytes {
        return Ok(());
    }
    let needed_mib = needed_bytes.div_ceil(1024 * 1024);
    let text = format!("a sector stays bad, and copying its file needs {needed_mib} MiB of free disk space");
    Err(io::Error::new(io::ErrorKind::StorageFull, text))
}

/// Whether a restoration may succeed once the disk has more free space.
pub(super) fn is_lack_of_room(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)
}
