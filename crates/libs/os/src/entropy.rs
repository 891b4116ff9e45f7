//! Random bytes from the kernel, good enough for keys.

/// Fills `bytes` with random data. Retries after any failure, because there is no other source.
#[cfg(linux_forms)]
#[inline]
pub fn fill(mut bytes: &mut [u8]) {
    use rustix::rand::{GetRandomFlags, getrandom};

    while !bytes.is_empty() {
        if let Ok(count) = getrandom(&mut *bytes, GetRandomFlags::empty()) {
            bytes = bytes.get_mut(count..).unwrap_or_default();
        }
    }
}

/// Fills `bytes` with random data. Retries after any failure, because there is no other source.
#[cfg(not(linux_forms))]
pub fn fill(bytes: &mut [u8]) {
    while getrandom::fill(bytes).is_err() {}
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    /// One call of getentropy(2) returns at most 256 bytes.
    #[test]
    fn a_long_buffer_is_random_to_its_end() {
        let mut bytes = [0; 1024];
        fill(&mut bytes);
        let blocks: BTreeSet<&[u8]> = bytes.chunks(16).collect();
        assert_eq!(blocks.len(), 64);
    }
}
