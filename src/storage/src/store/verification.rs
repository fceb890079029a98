//! Reads a salvage's copy once more before it replaces the old files.
//!
//! A copy may wait for days on a disk that is known to be bad. The old files may then have the only good copy of an item that the
//! copy can no longer read.

use std::ops::{Bound, ControlFlow};

use bytes::Bytes;

use crate::{Error, FileId, batch::SCALE, disk::Disk, error::catch_damage};

/// How much one step reads of an engine without checksums of whole files, about.
const STEP_BYTES: usize = 1024 * 1024 / SCALE;

/// What is still to be read.
pub(super) enum Verification {
    /// The files after this one. `None`: all files.
    Files(Option<FileId>),
    /// The stored keys from this bound on, with their values.
    Keys(Bound<Bytes>),
    Done,
}

impl Verification {
    /// Returns how many bytes were read, or `None` if nothing is left to read. Errors: the copy is damaged.
    pub(super) fn step(&mut self, copy: &dyn Disk) -> Result<Option<usize>, Error> {
        match self {
            Self::Files(after) => {
                let Some(file) = copy.verify_file(*after)? else {
                    // Only an engine without checksums of whole files needs to have its keys read.
                    *self = if after.is_some() { Self::Done } else { Self::Keys(Bound::Unbounded) };
                    return self.step(copy);
                };
                *after = Some(file.id);
                Ok(Some(file.bytes as usize))
            }
            Self::Keys(from) => {
                let mut bytes = 0;
                let mut rest = Self::Done;
                catch_damage("verify the new files", || {
                    copy.view().range((from.clone(), Bound::Unbounded), false, &mut |key, value| {
                        bytes += key.len() + value.len();
                        if bytes < STEP_BYTES {
                            return ControlFlow::Continue(());
                        }
                        rest = Self::Keys(Bound::Excluded(Bytes::copy_from_slice(key)));
                        ControlFlow::Break(())
                    })
                })?;
                *self = rest;
                Ok(Some(bytes))
            }
            Self::Done => Ok(None),
        }
    }
}
