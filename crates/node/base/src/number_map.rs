//! A hash map for integer keys on the paths of requests.
//!
//! The standard hasher takes about 200 instructions for each key, and a `BTreeMap` needs three
//! times the machine code. Each map has a random seed, because a peer may choose the keys.

use std::collections::HashMap;
use std::hash::{BuildHasher, Hasher, RandomState};

/// Create it with `NumberMap::default()`. The order of its entries is random.
pub type NumberMap<K, V> = HashMap<K, V, NumberSeed>;

/// The seed of one [`NumberMap`].
#[derive(Clone, Copy, Debug)]
pub struct NumberSeed(u64);

impl Default for NumberSeed {
    fn default() -> NumberSeed {
        // This needs no system call.
        NumberSeed(RandomState::new().hash_one(0_u64))
    }
}

impl BuildHasher for NumberSeed {
    type Hasher = NumberHasher;

    #[inline]
    fn build_hasher(&self) -> NumberHasher {
        NumberHasher(self.0)
    }
}

#[derive(Debug)]
pub struct NumberHasher(u64);

impl Hasher for NumberHasher {
    fn write(&mut self, bytes: &[u8]) {
        for byte in bytes {
            self.write_u64(u64::from(*byte));
        }
    }

    #[inline]
    fn write_u64(&mut self, number: u64) {
        self.0 = mix(mix(self.0 ^ number));
    }

    #[inline]
    fn finish(&self) -> u64 {
        self.0
    }
}

/// The product carries each bit upwards, and the shift brings the upper half back down.
#[inline]
fn mix(value: u64) -> u64 {
    let product = value.wrapping_mul(MULTIPLIER);
    product ^ (product >> 32)
}

/// 2^64 divided by the golden ratio. It is odd, so different numbers have different products.
const MULTIPLIER: u64 = 0x9E37_79B9_7F4A_7C15;

#[cfg(test)]
mod tests {
    use std::collections::HashSet;

    use super::*;

    #[test]
    fn numbers_spread_over_the_buckets_whichever_of_their_bits_differ() {
        for shift in [0, 16, 32, 54] {
            let bucket = |number: u64| NumberSeed(1).hash_one(number << shift) % 1024;
            let used: HashSet<u64> = (0..1024).map(bucket).collect();
            // Random choices would use about 650 buckets.
            assert!(used.len() > 512, "{} buckets for a shift of {shift}", used.len());
        }
    }
}
