//! After an upgrade, the log may still have entries in an older format. They are converted in
//! memory at the start, so that the rest of the replica knows only one format.
//!
//! The files keep the old entries until a snapshot replaces them, so each start does this again.
//! Other servers only receive the converted entries.

use tribune_state::codec::{DataFormat, decode_entry, is_since_format_2};
use tribune_state::format1::upgrade_entry;
use tribune_storage::LogEntry;

use crate::consensus::entry::KIND_COMMAND;
use crate::fatal::Fatal;

/// Converts the log entries that are in data format 1 to format 2. `snapshot` is the format of the
/// snapshot that precedes `entries`, if there is one.
///
/// An entry does not say which format it has, so this function looks for the point where the server
/// was upgraded. The command `PutServer` exists only in format 2, and an upgraded server writes it
/// in the Raft term that begins when the server starts. So the entries of all terms before the
/// first `PutServer` are taken to be in format 1.
///
/// # Errors
/// Fails if an entry is in neither format.
pub(crate) fn upgrade(snapshot: Option<DataFormat>, entries: &mut [LogEntry]) -> Result<(), Fatal> {
    if snapshot == Some(DataFormat::Two) {
        return Ok(());
    }
    let mut commands: Vec<&mut LogEntry> = entries
        .iter_mut()
        .filter(|entry| entry.kind == KIND_COMMAND)
        .collect();
    let first_new_entry = commands.iter().find(|entry| is_since_format_2(&entry.data));
    let first_new_term = first_new_entry.map_or(u64::MAX, |entry| entry.term);
    commands.retain(|entry| entry.term < first_new_term);

    // Only data format 2 has the command `PutServer`, and an upgraded server writes it in its first
    // Raft term. `commands` holds the entries from the terms before that, so they are normally in
    // format 1 and must be converted.
    //
    // But a freshly installed server writes format 2 from the start, and may also have logged
    // entries in a term before its first `PutServer`. Converting those would fail or corrupt them.
    // So do nothing if the log has no snapshot in the old format, and all the entries already
    // decode as format 2.
    let is_fresh_install = snapshot.is_none()
        && commands
            .iter()
            .all(|entry| decode_entry(&entry.data).is_ok());
    if is_fresh_install {
        return Ok(());
    }
    for entry in commands {
        entry.data = upgrade_entry(&entry.data).map_err(|error| Fatal::Entry {
            index: entry.index,
            why: error.to_string(),
        })?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use tribune_state::cluster_settings::{ServerRow, SystemCommand};
    use tribune_state::codec::encode_entry;
    use tribune_state::{Command, Stamp};

    use super::*;

    /// The log of a server of format 1.
    const OLD: &str = include_str!("../../../state/src/format1/testdata/entries.txt");

    fn entries(term: u64, data: impl Iterator<Item = Bytes>) -> Vec<LogEntry> {
        data.map(|data| LogEntry {
            index: 1,
            term,
            kind: KIND_COMMAND,
            data,
        })
        .collect()
    }

    fn old(term: u64) -> Vec<LogEntry> {
        let byte = |digits: &[u8]| {
            u8::from_str_radix(std::str::from_utf8(digits).expect("ASCII"), 16).expect("digits")
        };
        let data = OLD
            .lines()
            .map(|line| line.as_bytes().chunks(2).map(byte).collect());
        entries(term, data)
    }

    /// What a server of format 2 writes in a term, with its own row or without.
    fn new(term: u64, with_row: bool) -> Vec<LogEntry> {
        let mut commands = vec![SystemCommand::Barrier, SystemCommand::RemoveServer(7)];
        commands.extend(with_row.then(|| SystemCommand::PutServer(ServerRow::default().into())));
        let encode = |command| encode_entry(&Stamp::default(), &Command::System(command));
        entries(term, commands.into_iter().map(encode))
    }

    #[test]
    fn only_the_terms_before_the_first_server_of_format_2_are_converted() {
        let number = old(1).len();
        for (snapshot, log, converted) in [
            (None, vec![old(1), old(2)], 2 * number),
            (None, vec![old(1), new(2, true), new(3, false)], number),
            (
                Some(DataFormat::One),
                vec![old(4), new(5, true), new(6, true)],
                number,
            ),
            (Some(DataFormat::One), vec![new(5, true)], 0),
            (None, vec![new(1, true), new(2, false)], 0),
            (None, vec![new(1, false)], 0),
            (Some(DataFormat::Two), vec![new(7, false)], 0),
        ] {
            let mut log = log.concat();
            let before = log.clone();
            upgrade(snapshot, &mut log).expect("converted");
            assert_eq!(
                log[converted..],
                before[converted..],
                "format 2 stays as it is"
            );
            for entry in &log {
                decode_entry(&entry.data).expect("today's format");
            }
        }
    }

    #[test]
    fn an_entry_of_neither_format_is_an_error_with_a_way_out() {
        let mut log = old(1);
        log[3].data = Bytes::from_static(b"\x01damaged");
        let error = upgrade(None, &mut log).expect_err("refused").to_string();
        assert!(
            error.contains("restore the data directory from a copy"),
            "{error}"
        );
    }
}
