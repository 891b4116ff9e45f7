//! A log with every command, and the snapshot after it, as a server of format 1 wrote them.

use tribune_state::codec::{CodecError, DataFormat, decode_entry};
use tribune_state::format1::upgrade_entry;
use tribune_state::{Entry, LogIndex, Restore, SnapshotRecord, Store};

use crate::support::hex_lines;

const ENTRIES: &str = include_str!("../../../src/format1/testdata/entries.txt");
const SNAPSHOT: &str = include_str!("../../../src/format1/testdata/snapshot.txt");

fn bytes(hex: &str) -> Vec<u8> {
    let digits = hex.trim().as_bytes().chunks(2);
    let byte = |digits| u8::from_str_radix(std::str::from_utf8(digits).unwrap(), 16).unwrap();
    digits.map(byte).collect()
}

fn applied() -> Store {
    let mut store = Store::default();
    for (at, line) in (1..).zip(ENTRIES.lines()) {
        let (stamp, command) = decode_entry(&upgrade_entry(&bytes(line)).unwrap()).unwrap();
        store.apply(&Entry {
            at: LogIndex(at),
            stamp,
            command,
        });
    }
    store
}

fn restored() -> Store {
    let mut restore = Restore::new(DataFormat::One);
    restore.load(&bytes(SNAPSHOT)).unwrap();
    restore.finish().unwrap()
}

/// All records but the header, as they are read back from their bytes.
fn rows(store: &Store) -> Vec<SnapshotRecord> {
    let read_back = |record: SnapshotRecord| {
        let mut bytes = Vec::new();
        record.put(&mut bytes);
        let (_mark, encoded) = bytes.split_first().unwrap();
        postcard::from_bytes::<SnapshotRecord>(encoded).unwrap()
    };
    store.view().records().skip(1).map(read_back).collect()
}

#[test]
fn the_log_and_the_snapshot_have_the_same_state() {
    assert_eq!(rows(&applied()), rows(&restored()));
    insta::assert_debug_snapshot!(rows(&restored()));
}

/// The chain hash of each server covers the converted bytes, so they must never change.
#[test]
fn the_converted_bytes_stay_the_same() {
    let converted = ENTRIES
        .lines()
        .map(|line| upgrade_entry(&bytes(line)).unwrap());
    let lines: String = converted.map(|entry| hex_lines(&entry)).collect();
    insta::assert_snapshot!(lines);
}

#[test]
fn an_entry_with_more_or_fewer_bytes_is_refused() {
    for line in ENTRIES.lines() {
        let mut entry = bytes(line);
        entry.push(0);
        assert_eq!(upgrade_entry(&entry), Err(CodecError::Bytes));
        entry.truncate(entry.len() - 2);
        assert_eq!(upgrade_entry(&entry), Err(CodecError::Bytes));
    }
}
