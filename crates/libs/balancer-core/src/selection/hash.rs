//! Hashes and pseudo-random numbers for selecting instances. The caller supplies every seed.

/// Computes a hash that is the same on all balancers, so that they agree on the instance for a key.
/// The algorithm is FNV-1a, followed by a step that mixes the bits.
pub fn hash_of(bytes: &[u8], seed: u64) -> u64 {
    let mut hash = 0xcbf2_9ce4_8422_2325 ^ seed;
    for byte in bytes {
        hash = (hash ^ u64::from(*byte)).wrapping_mul(0x0000_0100_0000_01b3);
    }
    next(&mut hash)
}

/// Maps a random number or a hash to the index of one of the weights, with a probability in
/// proportion to that weight. Returns `None` if all weights are zero.
pub fn by_weight<I: Iterator<Item = u64>>(random: u64, weights: impl Fn() -> I) -> Option<usize> {
    let point = random.checked_rem(weights().sum())?;
    let mut end = 0;
    for (index, weight) in weights().enumerate() {
        end += weight;
        if point < end {
            return Some(index);
        }
    }
    None
}

/// Advances a SplitMix64 generator, and returns its next pseudo-random number.
pub(super) fn next(state: &mut u64) -> u64 {
    *state = state.wrapping_add(GOLDEN_RATIO);
    let mut mixed = *state;
    mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    mixed ^ (mixed >> 31)
}

/// 2^64 divided by the golden ratio.
pub(super) const GOLDEN_RATIO: u64 = 0x9e37_79b9_7f4a_7c15;
