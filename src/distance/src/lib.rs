//! Compares two vectors with the processor's vector instructions.
//!
//! A vector is *packed*: its components are 32-bit floats, little-endian, at any alignment.
//!
//! This is a package of its own, so that every profile can optimize it for speed. The compiler vectorizes the loops once for each
//! instruction set, and the best set is chosen at run time. The order of the additions is the same in all of them, so every
//! processor computes the same bits. Nodes can therefore compare each other's results.

use multiversion::multiversion;

/// The number of independent sums. They fill four registers of AVX2, which hides the latency of an addition.
const LANES: usize = 32;

/// The dot product of two packed vectors of the same length.
pub fn dot_product(left: &[u8], right: &[u8]) -> f64 {
    let sum = dot_product_32(left, right);
    // Products can be too large or too small for 32 bits.
    if sum.is_normal() { sum.into() } else { sum_64(left, right, |left, right| left * right) }
}

/// The Euclidean distance between two packed vectors of the same length.
pub fn euclidean(left: &[u8], right: &[u8]) -> f64 {
    let squared = squared_distance_32(left, right);
    // Squares can be too large or too small for 32 bits.
    if squared.is_normal() {
        return squared.sqrt().into();
    }
    sum_64(left, right, |left, right| (left - right) * (left - right)).sqrt()
}

#[multiversion(targets("x86_64+avx2"))]
fn dot_product_32(left: &[u8], right: &[u8]) -> f32 {
    sum_32(left, right, |left, right| left * right)
}

#[multiversion(targets("x86_64+avx2"))]
fn squared_distance_32(left: &[u8], right: &[u8]) -> f32 {
    sum_32(left, right, |left, right| (left - right) * (left - right))
}

/// Always inlined, so that it is compiled with the instruction set of its caller.
#[inline(always)]
fn sum_32(left: &[u8], right: &[u8], term: impl Fn(f32, f32) -> f32) -> f32 {
    assert_eq!(left.len(), right.len(), "only vectors of the same length are compared");
    let (left_blocks, left_rest) = components(left).as_chunks::<LANES>();
    let (right_blocks, right_rest) = components(right).as_chunks::<LANES>();
    let mut sums = [0.0; LANES];
    for (left, right) in left_blocks.iter().zip(right_blocks) {
        for lane in 0..LANES {
            sums[lane] += term(f32::from_le_bytes(left[lane]), f32::from_le_bytes(right[lane]));
        }
    }
    let mut total: f32 = sums.iter().sum();
    for (left, right) in left_rest.iter().zip(right_rest) {
        total += term(f32::from_le_bytes(*left), f32::from_le_bytes(*right));
    }
    total
}

/// The slow form of [`sum_32`], which cannot overflow.
fn sum_64(left: &[u8], right: &[u8], term: fn(f64, f64) -> f64) -> f64 {
    let widen = |component: &[u8; 4]| f64::from(f32::from_le_bytes(*component));
    let pairs = components(left).iter().zip(components(right));
    pairs.map(|(left, right)| term(widen(left), widen(right))).sum()
}

#[inline(always)]
fn components(packed: &[u8]) -> &[[u8; 4]] {
    packed.as_chunks().0
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pack(components: impl IntoIterator<Item = f32>) -> Vec<u8> {
        components.into_iter().flat_map(f32::to_le_bytes).collect()
    }

    #[test]
    fn every_length_gives_the_portable_result_and_nearly_the_exact_one() {
        for length in [1, 3, 31, 32, 33, 100, 768, 4096] {
            let left = pack((0..length).map(|at| (at as f32 * 0.37).sin()));
            let right = pack((0..length).map(|at| (at as f32 * 0.11).cos()));
            let portable = sum_32(&left, &right, |left, right| left * right);
            assert_eq!(dot_product(&left, &right), f64::from(portable));
            let exact = sum_64(&left, &right, |left, right| left * right);
            assert!((dot_product(&left, &right) - exact).abs() < 1e-4, "{length}");
            let exact = sum_64(&left, &right, |left, right| (left - right).powi(2)).sqrt();
            assert!((euclidean(&left, &right) - exact).abs() < 1e-4, "{length}");
        }
    }

    #[test]
    fn extreme_components_neither_overflow_nor_vanish() {
        let huge = pack([f32::MAX, f32::MAX]);
        assert_eq!(dot_product(&huge, &pack([f32::MAX, -f32::MAX])), 0.0);
        assert_eq!(euclidean(&huge, &pack([f32::MAX, -f32::MAX])), 2.0 * f64::from(f32::MAX));
        assert_eq!(dot_product(&pack([1e-30]), &pack([1e-30])), f64::from(1e-30_f32).powi(2));
        assert_eq!(euclidean(&pack([1e-30]), &pack([0.0])), f64::from(1e-30_f32));
    }
}
