//! All randomness of a run comes from its seed.
//!
//! Decision: in this program, a generator of our own replaces the C library's `getrandom`. So everything that asks the
//! operating system for randomness gets numbers from the seed, also in dependencies we do not know of: the hash maps of
//! the standard library, every version of `rand`, tokio's `select!`, openraft's election timeouts, temporary names.
//! This saves a wrapper around openraft's runtime and a build of everything with `tokio_unstable`; `meta` proves that
//! it suffices. The time is replaced in the same way (`clock_gettime`): h2, for example, forgets streams it has reset
//! by the clock of the machine.

use std::{
    ffi::{c_int, c_uint, c_void},
    sync::atomic::{AtomicU64, Ordering},
};

static STATE: AtomicU64 = AtomicU64::new(0);

/// Seeds the randomness of this process. The hash maps of a thread use the seed only if the thread starts after this.
pub fn seed(seed: u64) {
    STATE.store(mix(seed), Ordering::Relaxed);
}

const STEP: u64 = 0x9e37_79b9_7f4a_7c15;

/// The finalizer of splitmix64 (Steele, Lea, Flood 2014).
fn mix(mut bits: u64) -> u64 {
    bits = (bits ^ (bits >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    bits = (bits ^ (bits >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    bits ^ (bits >> 31)
}

/// Fills `length` bytes at `buffer`.
///
/// # Safety
/// As of the C library's function: `buffer` is writable for `length` bytes.
#[expect(unsafe_code, reason = "this is the C library's interface")]
#[unsafe(no_mangle)]
unsafe extern "C" fn getrandom(buffer: *mut c_void, length: usize, _flags: c_uint) -> isize {
    // SAFETY: the caller guarantees it.
    let bytes = unsafe { std::slice::from_raw_parts_mut(buffer.cast::<u8>(), length) };
    for chunk in bytes.chunks_mut(8) {
        let next = mix(STATE.fetch_add(STEP, Ordering::Relaxed).wrapping_add(STEP));
        chunk.copy_from_slice(&next.to_le_bytes()[..chunk.len()]);
    }
    length.cast_signed()
}

/// Like `getrandom`. Always returns 0.
///
/// # Safety
/// As of the C library's function: `buffer` is writable for `length` bytes.
#[expect(unsafe_code, reason = "this is the C library's interface")]
#[unsafe(no_mangle)]
unsafe extern "C" fn getentropy(buffer: *mut c_void, length: usize) -> c_int {
    // SAFETY: the caller guarantees it.
    unsafe { getrandom(buffer, length, 0) };
    0
}

static TIME_NS: AtomicU64 = AtomicU64::new(0);

/// Sets the time of this process, nanoseconds since 1970.
pub fn set_time_ns(time_ns: u64) {
    TIME_NS.store(time_ns, Ordering::Relaxed);
}

/// Returns the simulated time, once it is set. Clocks that measure processor time return that of the machine.
///
/// # Safety
/// As of the C library's function: `answer` is writable.
#[expect(unsafe_code, reason = "this is the C library's interface")]
#[unsafe(no_mangle)]
unsafe extern "C" fn clock_gettime(clock: libc::clockid_t, answer: *mut libc::timespec) -> c_int {
    let time_ns = TIME_NS.load(Ordering::Relaxed);
    if ![libc::CLOCK_REALTIME, libc::CLOCK_MONOTONIC].contains(&clock) || time_ns == 0 {
        // SAFETY: these are the caller's own arguments.
        return unsafe { libc::syscall(libc::SYS_clock_gettime, clock, answer) as c_int };
    }
    let (seconds, nanoseconds) = (time_ns / 1_000_000_000, time_ns % 1_000_000_000);
    // SAFETY: the caller guarantees that it is writable.
    unsafe { *answer = libc::timespec { tv_sec: seconds.cast_signed(), tv_nsec: nanoseconds.cast_signed() } };
    0
}

/// Pseudorandom numbers that depend only on their seed (splitmix64).
#[derive(Clone, Debug)]
pub struct Random(u64);

impl Random {
    /// A generator for a seed. Each purpose gets different numbers.
    pub fn new(seed: u64, purpose: &str) -> Self {
        Self(mix(seed ^ xxhash_rust::xxh3::xxh3_64(purpose.as_bytes())))
    }

    /// The next number.
    pub fn next(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(STEP);
        mix(self.0)
    }

    /// A number below `bound`, which must not be 0.
    pub fn below(&mut self, bound: u64) -> u64 {
        self.next() % bound
    }

    /// A number from `least` to `most`, both included.
    pub fn between(&mut self, least: u64, most: u64) -> u64 {
        least + self.below(most - least + 1)
    }

    /// True with a chance of so many percent.
    pub fn percent(&mut self, chance: u64) -> bool {
        self.below(100) < chance
    }

    /// Text of `least` to `most` bytes. Only one in four compresses: the others fill sectors, segments and disks.
    pub fn text(&mut self, least: u64, most: u64) -> String {
        const ONES: u64 = u64::from_le_bytes([1; 8]);
        let length = self.between(least, most) as usize;
        let mut noise = Self(mix(self.0));
        let mut text = vec![b'a'; length];
        if !noise.percent(25) {
            for word in text.as_chunks_mut().0 {
                *word = ((noise.next() & (ONES * 15)) + ONES * u64::from(b'a')).to_le_bytes();
            }
        }
        String::from_utf8(text).expect("they are letters")
    }

    /// A random one of several.
    pub fn pick<'a, T>(&mut self, several: &'a [T]) -> &'a T {
        &several[self.below(several.len() as u64) as usize]
    }
}

#[cfg(test)]
mod tests {
    use std::collections::HashMap;

    use watertable_core::partition::entry::compress;

    use super::*;

    #[test]
    fn most_texts_keep_their_size_in_the_log() {
        let mut random = Random::new(1, "texts");
        let texts = (0..100).map(|_| random.text(20_000, 20_000));
        let kept = texts.filter(|text| compress(text.clone().into()).len() == text.len()).count();
        assert!((60..90).contains(&kept), "{kept}");
    }

    #[test]
    fn a_seed_decides_the_order_of_hash_maps() {
        let order = |number| {
            seed(number);
            let list = || (0..64).map(|key| (key, ())).collect::<HashMap<u64, ()>>().into_keys().collect();
            let listing = std::thread::Builder::new().spawn(list).expect("a thread starts");
            let order: Vec<u64> = listing.join().expect("it lists the keys");
            order
        };
        let first = order(1);
        assert_eq!(first, order(1));
        assert_ne!(first, order(2));
    }
}
