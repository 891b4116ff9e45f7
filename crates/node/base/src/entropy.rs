//! Entropy from the operating system: the only source of randomness in a node.

use rustix::rand::{GetRandomFlags, getrandom};

/// A random number.
pub fn random_u64() -> u64 {
    u64::from_le_bytes(random_bytes())
}

/// A random (version 4) UUID.
pub fn random_uuid() -> uuid::Uuid {
    uuid::Builder::from_random_bytes(random_bytes()).into_uuid()
}

/// Random bytes, such as a seed.
pub fn random_bytes<const N: usize>() -> [u8; N] {
    let mut bytes = [0; N];
    let mut rest = bytes.as_mut_slice();
    while !rest.is_empty() {
        // Try again after any failure: there is no other source.
        if let Ok(count) = getrandom(&mut *rest, GetRandomFlags::empty()) {
            rest = rest.get_mut(count..).unwrap_or_default();
        }
    }
    bytes
}
