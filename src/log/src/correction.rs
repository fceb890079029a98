//! Finds the one wrong byte of a frame, or of another part of a segment, by that part's checksum.
//!
//! A start needs the header of every frame in a lane's last segment, but not the entries. A corrected frame is used only for
//! its header, or for a payload of a few bytes. Entries are fetched from other replicas (`repair`), because heavier damage
//! to a large frame can look like one wrong byte in its entries.

use super::frame::{self, FRAME_HEADER_BYTES};

/// The polynomial of crc32c, with its bits reversed.
const POLYNOMIAL: u32 = 0x82F6_3B78;
/// Where a frame has its checksum. The frame's length comes before.
const CHECKSUM_AT: usize = 4;
/// Where the bytes begin that the checksum covers.
const COVERED_AT: usize = 8;

/// Corrects the frame at the start of `bytes`, if exactly one of its bytes is wrong. Otherwise changes nothing, and returns `false`.
pub(super) fn correct_one_byte(bytes: &mut [u8], seed: u32) -> bool {
    if bytes.len() < FRAME_HEADER_BYTES {
        return false;
    }
    let located = locate(bytes, seed);
    // The checksum does not cover the length, so every other value of each of its bytes is tried.
    let in_length = (0..CHECKSUM_AT).flat_map(|at| (1..=u8::MAX).map(move |bits| (at, bits)));
    for (at, wrong_bits) in located.into_iter().chain(in_length) {
        bytes[at] ^= wrong_bits;
        if frame::decode(bytes, seed).is_some() {
            return true;
        }
        bytes[at] ^= wrong_bits;
    }
    false
}

/// Corrects bytes whose checksum is kept elsewhere, if one wrong byte explains a mismatch. Returns whether the checksum matches now.
pub(super) fn correct_covered(covered: &mut [u8], seed: u32, checksum: u32) -> bool {
    let difference = crc32c::crc32c_append(seed, covered) ^ checksum;
    if difference == 0 {
        return true;
    }
    let Some((at, wrong_bits)) = wrong_covered_byte(difference, covered.len()) else { return false };
    covered[at] ^= wrong_bits;
    true
}

/// Corrects a segment's header or trailer, which ends with its own checksum. Returns whether it has changed a byte.
pub(super) fn correct_record(record: &mut [u8]) -> bool {
    let Some((covered, checksum)) = record.split_last_chunk_mut() else { return false };
    let difference = crc32c::crc32c(covered) ^ u32::from_le_bytes(*checksum);
    if difference == 0 {
        return false;
    }
    if let Some((at, wrong_bits)) = wrong_checksum_byte(difference) {
        checksum[at] ^= wrong_bits;
        return true;
    }
    correct_covered(covered, 0, u32::from_le_bytes(*checksum))
}

/// The place of a byte after the length, and the bits of that byte, that would explain why the checksum does not match.
fn locate(bytes: &[u8], seed: u32) -> Option<(usize, u8)> {
    let length = u32::from_le_bytes(*bytes.first_chunk()?) as usize;
    let stored = u32::from_le_bytes(*bytes[CHECKSUM_AT..].first_chunk()?);
    let covered = bytes.get(COVERED_AT..length)?;
    let difference = crc32c::crc32c_append(seed, covered) ^ stored;
    if let Some((at, wrong_bits)) = wrong_checksum_byte(difference) {
        return Some((CHECKSUM_AT + at, wrong_bits));
    }
    let (at, wrong_bits) = wrong_covered_byte(difference, covered.len())?;
    Some((COVERED_AT + at, wrong_bits))
}

/// The place and the wrong bits of a byte of the stored checksum, if only that byte differs from the computed checksum.
fn wrong_checksum_byte(difference: u32) -> Option<(usize, u8)> {
    let mut wrong = difference.to_le_bytes().into_iter().enumerate().filter(|(_, bits)| *bits != 0);
    let first = wrong.next()?;
    wrong.next().is_none().then_some(first)
}

/// The place and the wrong bits of the one covered byte that would make the checksums differ by `difference`.
fn wrong_covered_byte(mut difference: u32, covered_bytes: usize) -> Option<(usize, u8)> {
    // A checksum is linear: the difference is the wrong bits, advanced by one step for each byte from there to the end.
    for at in (0..covered_bytes).rev() {
        difference = step_back(difference);
        if let Ok(wrong_bits) = u8::try_from(difference) {
            return Some((at, wrong_bits));
        }
    }
    None
}

/// The state that crc32c had before it took in a byte of zeros.
fn step_back(mut state: u32) -> u32 {
    for _ in 0..u8::BITS {
        let has_added_polynomial = state >> 31 == 1;
        state = if has_added_polynomial { (state ^ POLYNOMIAL) << 1 | 1 } else { state << 1 };
    }
    state
}

#[cfg(test)]
mod tests {
    use watertable_core::model::id::GroupId;

    use super::*;
    use crate::frame::{Head, Kind};

    const SEED: u32 = 7;

    /// A frame, and its length without the padding.
    fn intact() -> (Vec<u8>, usize) {
        let head = Head {
            number: 9,
            group: GroupId(3),
            index: 0,
            term: 0,
            life: 1,
            batch: 64,
            count: 0,
            kind: Kind::Vote,
        };
        let mut bytes = Vec::new();
        let length = frame::encode(&mut bytes, SEED, &head, b"a payload of some length");
        (bytes, length as usize)
    }

    #[test]
    fn any_one_wrong_byte_is_corrected() {
        let (intact, length) = intact();
        for at in 0..length {
            for wrong_bits in [0x01, 0x80, 0x5a, 0xff] {
                let mut bytes = intact.clone();
                bytes[at] ^= wrong_bits;
                assert!(correct_one_byte(&mut bytes, SEED), "{wrong_bits:#x} at {at}");
                assert_eq!(bytes, intact, "{wrong_bits:#x} at {at}");
            }
        }
    }

    #[test]
    fn two_wrong_bytes_are_left_as_they_are() {
        let (intact, length) = intact();
        for at in 1..length {
            let mut damaged = intact.clone();
            damaged[at / 2] ^= 0x10;
            damaged[at] ^= 0x01;
            let mut bytes = damaged.clone();
            assert!(!correct_one_byte(&mut bytes, SEED), "at {at}");
            assert_eq!(bytes, damaged);
        }
    }
}
