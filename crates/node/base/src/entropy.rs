//! Entropy from the operating system: the only source of randomness in a node.

pub fn random_u64() -> u64 {
    u64::from_le_bytes(random_bytes())
}

/// Returns a random (version 4) UUID.
pub fn random_uuid() -> uuid::Uuid {
    uuid::Builder::from_random_bytes(random_bytes()).into_uuid()
}

/// Returns random bytes from the operating system, for example to seed a generator.
pub fn random_bytes<const N: usize>() -> [u8; N] {
    let mut bytes = [0; N];
    tribune_os::entropy::fill(&mut bytes);
    bytes
}
