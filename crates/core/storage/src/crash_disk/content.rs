//! The bytes of a simulated file. Zeroes at its end take no memory, because the log reserves
//! megabytes that it never writes.

/// The bytes of a file.
#[derive(Clone, Debug, Default)]
pub(super) struct Content {
    /// The first bytes of the file. All later bytes are zero.
    prefix: Vec<u8>,
    /// The length of the file. It can exceed the number of bytes stored in `prefix`, and the
    /// remaining bytes then read as zeroes.
    len: usize,
}

impl Content {
    pub fn len(&self) -> usize {
        self.len
    }

    /// Reads `len` bytes at `offset`, or fewer if the file ends earlier.
    pub fn read(&self, offset: usize, len: usize) -> Vec<u8> {
        let end = offset.saturating_add(len).min(self.len);
        let stored = self.prefix.get(offset..end.min(self.prefix.len()));
        let mut bytes = stored.unwrap_or_default().to_vec();
        pad_with_zeroes(&mut bytes, end.saturating_sub(offset));
        bytes
    }

    /// Writes `bytes` at `offset`, and extends the file if necessary.
    pub fn write(&mut self, offset: usize, bytes: &[u8]) {
        let end = offset + bytes.len();
        self.len = self.len.max(end);
        pad_with_zeroes(&mut self.prefix, end);
        if let Some(target) = self.prefix.get_mut(offset..end) {
            target.copy_from_slice(bytes);
        }
    }

    /// Truncates the file, or extends it with zeroes.
    pub fn resize(&mut self, len: usize) {
        self.prefix.truncate(len);
        self.len = len;
    }
}

/// Extends `bytes` with zeroes to at least `len_min`. This avoids `Vec::resize`, which writes one
/// byte at a time in a debug build.
fn pad_with_zeroes(bytes: &mut Vec<u8>, len_min: usize) {
    bytes.extend_from_slice(&vec![0; len_min.saturating_sub(bytes.len())]);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bytes_that_were_truncated_or_never_written_read_as_zeroes() {
        let mut content = Content::default();
        content.write(1, &[1, 2, 3]);
        assert_eq!(content.read(0, usize::MAX), [0, 1, 2, 3]);
        content.resize(3);
        content.resize(6);
        assert_eq!(content.read(2, 10), [2, 0, 0, 0]);
        assert_eq!(content.read(4, 1), [0]);
        assert!(content.read(7, 1).is_empty());
        content.write(4, &[9]);
        assert_eq!(content.read(0, usize::MAX), [0, 1, 2, 0, 9, 0]);
    }
}
