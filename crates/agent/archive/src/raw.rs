//! Converts between an archive and its bare `state.bin`, without decoding the rows. A Consul server
//! keeps its snapshots on disk in that bare form.

use std::io::{self, Read, Write};

use crate::{ArchiveWriter, Meta, container};

/// Writes an archive whose `state.bin` is read from `state`.
///
/// # Errors
/// If `state` does not have `meta.size` bytes, or reading or writing fails.
pub fn pack<W: Write>(meta: &Meta, state: &mut dyn Read, out: W) -> io::Result<W> {
    let mut writer = ArchiveWriter::new(out, meta)?;
    io::copy(state, &mut writer)?;
    writer.finish()
}

/// Verifies an archive, and copies its `state.bin` to `out`.
///
/// # Errors
/// If the archive is incomplete or damaged, or reading or writing fails.
pub fn unpack(archive: &mut dyn Read, out: &mut dyn Write) -> io::Result<Meta> {
    container::read(archive, &mut |state| io::copy(state, out).map(drop))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unpacking_returns_what_was_packed() {
        let meta = Meta {
            id: "2-9-1".to_owned(),
            size: 5,
            index: 9,
            term: 2,
            version: 1,
        };
        let archive = pack(&meta, &mut &b"state"[..], Vec::new()).unwrap();
        let mut state = Vec::new();
        assert_eq!(unpack(&mut &archive[..], &mut state).unwrap(), meta);
        assert_eq!(state, b"state");
        assert!(pack(&meta, &mut &b"cut"[..], Vec::new()).is_err());
    }
}
