//! Gives each part of the replica its own random number generator.

use rand_chacha::ChaCha12Rng;
use rand_chacha::rand_core::{RngCore, SeedableRng};

/// A new generator whose seed comes from `entropy`.
pub(crate) fn fork_entropy(entropy: &mut ChaCha12Rng) -> ChaCha12Rng {
    let mut seed = [0; 32];
    entropy.fill_bytes(&mut seed);
    ChaCha12Rng::from_seed(seed)
}
