//! AES-256-GCM, with a random nonce for each record.

use std::sync::Arc;

use ring::aead::{AES_256_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};

const TAG_BYTES: usize = 16;

/// Encrypts records with one key.
#[derive(Clone)]
pub struct Sealer {
    key: Arc<LessSafeKey>,
    random: Arc<dyn Fn() -> u64 + Send + Sync>,
}

impl Sealer {
    /// By how many bytes a sealed record is longer.
    pub const OVERHEAD_BYTES: usize = TAG_BYTES + NONCE_LEN;

    pub(super) fn new(key: &[u8; 32], random: Arc<dyn Fn() -> u64 + Send + Sync>) -> Self {
        let key = UnboundKey::new(&AES_256_GCM, key).expect("a key of 32 bytes");
        Self { key: Arc::new(LessSafeKey::new(key)), random }
    }

    /// Encrypts `record` in place; returns what must follow it. It can be opened only with the same `context`.
    #[must_use]
    pub fn seal(&self, context: &[u8], record: &mut [u8]) -> [u8; Self::OVERHEAD_BYTES] {
        let mut nonce = [0; NONCE_LEN];
        nonce[..8].copy_from_slice(&(self.random)().to_le_bytes());
        nonce[8..].copy_from_slice(&(self.random)().to_le_bytes()[..4]);
        let tag = self.key.seal_in_place_separate_tag(
            Nonce::assume_unique_for_key(nonce),
            Aad::from(context),
            record,
        );
        let mut end = [0; Self::OVERHEAD_BYTES];
        end[..TAG_BYTES].copy_from_slice(tag.expect("records are far smaller than 64 GiB").as_ref());
        end[TAG_BYTES..].copy_from_slice(&nonce);
        end
    }

    /// A sealed copy of a record.
    pub(crate) fn sealed(&self, context: &[u8], record: &[u8]) -> Vec<u8> {
        let mut sealed = Vec::with_capacity(record.len() + Self::OVERHEAD_BYTES);
        sealed.extend_from_slice(record);
        let end = self.seal(context, &mut sealed);
        sealed.extend_from_slice(&end);
        sealed
    }

    /// A decrypted copy of a record; see [`open`](Self::open).
    pub fn opened(&self, context: &[u8], sealed: &[u8]) -> Option<Vec<u8>> {
        let mut record = sealed.to_vec();
        let length = self.open(context, &mut record)?;
        record.truncate(length);
        Some(record)
    }

    /// Decrypts a record, with what follows it, in place. Returns its length; `None` if it was changed or belongs
    /// elsewhere.
    pub fn open(&self, context: &[u8], sealed: &mut [u8]) -> Option<usize> {
        let (record, nonce) = sealed.split_last_chunk_mut::<NONCE_LEN>()?;
        let nonce = Nonce::assume_unique_for_key(*nonce);
        self.key.open_in_place(nonce, Aad::from(context), record).ok().map(|opened| opened.len())
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicU64, Ordering};

    use super::*;

    #[test]
    fn a_changed_record_does_not_open() {
        let next = AtomicU64::new(0);
        let sealer = Sealer::new(&[7; 32], Arc::new(move || next.fetch_add(1, Ordering::Relaxed)));
        let seal = |text: &[u8]| sealer.sealed(b"here", text);
        let sealed = seal(b"a record");
        assert_ne!(sealed, seal(b"a record"), "each has its own nonce");
        let mut opened = sealed.clone();
        assert_eq!(sealer.open(b"here", &mut opened), Some(8));
        assert_eq!(opened[..8], *b"a record");
        assert_eq!(sealer.open(b"there", &mut sealed.clone()), None);
        for at in 0..sealed.len() {
            let mut changed = sealed.clone();
            changed[at] ^= 1;
            assert_eq!(sealer.open(b"here", &mut changed), None, "byte {at}");
            assert_eq!(sealer.open(b"here", &mut sealed[..at].to_vec()), None, "{at} bytes");
        }
    }
}
