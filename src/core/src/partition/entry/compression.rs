//! Compressed entries, since format 16. The leader compresses an entry once; it is sent and logged like that.
//!
//! | bytes | field | |
//! |---|---|---|
//! | 17 | header | that of the entry, but of kind 10 |
//! | 1 | kind | the entry's own |
//! | 4 | length | of the whole entry, little-endian |
//! | rest | body | one LZ4 block |

use bytes::Bytes;
use lz4_flex::block;

use super::{HEADER, KIND_COMPRESSED};
use crate::model::{Corrupt, limits::RPC_BYTES_MAX};

const BLOCK_START: usize = HEADER + 5;
/// A shorter entry would gain a few bytes at most.
const ENTRY_BYTES_MIN: usize = 128;

/// Compresses an entry, unless that saves less than an eighth: every replica and reader pays for undoing it.
pub fn compress(entry: Bytes) -> Bytes {
    if !(ENTRY_BYTES_MIN..=RPC_BYTES_MAX).contains(&entry.len()) {
        return entry;
    }
    assert!(!is_compressed(&entry), "an entry is compressed only once");
    let body = block::compress(&entry[HEADER..]);
    if BLOCK_START + body.len() > entry.len() - entry.len() / 8 {
        return entry;
    }
    let length = u32::try_from(entry.len()).expect("the length was checked");
    [&[KIND_COMPRESSED], &entry[1..HEADER], &entry[..1], &length.to_le_bytes(), &body].concat().into()
}

/// The entry as it was before [`compress`].
pub fn decompress(entry: Bytes) -> Result<Bytes, Corrupt> {
    if !is_compressed(&entry) {
        return Ok(entry);
    }
    let corrupt = || Corrupt { what: "an entry that does not decompress", offset: 0 };
    let mut plain = vec![0; stated_len(&entry).ok_or_else(corrupt)?];
    let (header, body) = plain.split_at_mut(HEADER);
    header.copy_from_slice(&entry[..HEADER]);
    header[0] = entry[HEADER];
    match block::decompress_into(&entry[BLOCK_START..], body) {
        Ok(length) if length == body.len() => Ok(plain.into()),
        _ => Err(corrupt()),
    }
}

/// Whether an entry is compressed.
pub fn is_compressed(entry: &[u8]) -> bool {
    entry.first() == Some(&KIND_COMPRESSED)
}

/// The memory that an entry takes once it is decoded. Limits count this, which may be 250 times its length.
pub fn uncompressed_len(entry: &[u8]) -> usize {
    stated_len(entry).unwrap_or(entry.len())
}

fn stated_len(entry: &[u8]) -> Option<usize> {
    let length = u32::from_le_bytes(*entry.get(HEADER + 1..)?.first_chunk()?) as usize;
    (is_compressed(entry) && (entry.len()..=RPC_BYTES_MAX).contains(&length)).then_some(length)
}

#[cfg(test)]
mod tests {
    use xxhash_rust::xxh3::xxh3_64;

    use super::*;
    use crate::partition::entry::{Change, Encoder, Entry, time_of};

    /// An entry that stores 1,000 random bytes.
    fn entry(has_equal_old_image: bool) -> Bytes {
        let image: Bytes = (0..125).flat_map(|number| xxh3_64(&[number]).to_le_bytes()).collect();
        let mut encoder = Encoder::new(3, 9);
        encoder.push(&Change {
            key: "key".into(),
            growth: 0,
            version_before: Some(1),
            call: None,
            old: has_equal_old_image.then(|| image.clone()),
            stored: Some(image),
            is_expiry: false,
            writer: None,
        });
        encoder.finish()
    }

    #[test]
    fn an_update_shrinks_and_reads_as_before() {
        let plain = entry(true);
        let compressed = compress(plain.clone());
        assert!(compressed.len() < 1100, "{}", compressed.len());
        assert_eq!(time_of(&compressed), Some(9));
        assert_eq!(uncompressed_len(&compressed), plain.len());
        assert_eq!(Entry::decode(compressed).unwrap(), Entry::decode(plain).unwrap());
    }

    #[test]
    fn random_bytes_stay_as_they_are() {
        assert_eq!(compress(entry(false)), entry(false));
    }

    #[test]
    fn a_wrong_length_is_an_error() {
        let whole = compress(entry(true));
        assert!((1..whole.len()).all(|length| decompress(whole.slice(..length)).is_err()));
        let right = entry(true).len() as u32;
        for length in [0, right - 1, right + 1, u32::MAX] {
            let wrong = [&whole[..=HEADER], &length.to_le_bytes(), &whole[BLOCK_START..]].concat();
            assert!(decompress(wrong.into()).is_err(), "{length}");
        }
    }
}
