//! Snapshot files are read as they were written, or rejected. Writing or copying one never damages
//! another.

use proptest::prelude::*;

use super::*;
use crate::crash_disk::{CrashDisk, Fault, TestRng};

fn meta(index: u64) -> SnapshotMeta {
    SnapshotMeta {
        index,
        term: 3,
        extra: b"voters".to_vec(),
    }
}

fn chunks() -> Vec<Vec<u8>> {
    vec![b"one".to_vec(), Vec::new(), vec![7; 5000]]
}

fn only_file(disk: &dyn Disk) -> String {
    list(disk).unwrap().remove(0).file
}

/// Copies a snapshot from the disk of a leader to this one.
pub(crate) fn download(
    disk: &mut CrashDisk,
    meta: &SnapshotMeta,
    chunks: impl IntoIterator<Item = Vec<u8>>,
) -> Result<(), SnapshotError> {
    let mut leader = CrashDisk::default();
    let file_bytes = write(&mut leader, meta, chunks).unwrap();
    let mut copy = SnapshotDownload::new(meta.index, meta.term, file_bytes)?;
    while copy.offset() < file_bytes {
        let offset = copy.offset();
        let part = read_part(&leader, meta.index, meta.term, offset, 250).unwrap();
        assert_eq!(part.file_bytes, file_bytes);
        if let Err(error) = copy.put(disk, offset, &part.bytes) {
            copy.cancel(disk)?;
            return Err(error);
        }
    }
    let (found, _) = copy.finish(disk)?;
    assert_eq!(&found, meta);
    Ok(())
}

/// The file with `change` applied to its bytes.
fn changed(change: impl FnOnce(&mut Vec<u8>)) -> Result<SnapshotMeta, SnapshotError> {
    let mut disk = CrashDisk::default();
    write(&mut disk, &meta(9), chunks()).unwrap();
    let file = only_file(&disk);
    let mut bytes = disk.read(&file, 0, usize::MAX).unwrap();
    change(&mut bytes);
    disk.truncate(&file, 0).unwrap();
    disk.write(&file, 0, &bytes).unwrap();
    verify(&disk, &file)
}

#[test]
fn the_two_newest_are_kept() {
    let mut disk = CrashDisk::default();
    for index in [5, 1_000_000, 70] {
        write(&mut disk, &meta(index), chunks()).unwrap();
    }
    let kept: Vec<u64> = list(&disk)
        .unwrap()
        .iter()
        .map(|found| found.index)
        .collect();
    assert_eq!(kept, [1_000_000, 70]);
}

#[test]
fn every_changed_byte_and_every_cut_is_found() {
    assert_eq!(changed(|_| {}), Ok(meta(9)));
    let mut len = 0;
    changed(|bytes| len = bytes.len()).unwrap();
    for at in (0..len).filter(|at| *at < 120 || len - *at < 60 || at % 97 == 0) {
        changed(|bytes| bytes[at] ^= 0x40).unwrap_err();
        changed(|bytes| bytes.truncate(at)).unwrap_err();
    }
    changed(|bytes| bytes.push(0)).unwrap_err();
}

#[test]
fn a_snapshot_under_the_name_of_another_is_refused() {
    let mut disk = CrashDisk::default();
    write(&mut disk, &meta(9), chunks()).unwrap();
    disk.rename(&only_file(&disk), &file_name(10, 3)).unwrap();
    let refused = verify(&disk, &only_file(&disk));
    assert!(
        matches!(refused, Err(SnapshotError::Corrupt { offset: 0, .. })),
        "{refused:?}"
    );
}

#[test]
fn a_newer_format_is_reported() {
    let refused = changed(|bytes| bytes[8] = 2);
    assert!(
        matches!(refused, Err(SnapshotError::NewerVersion { found: 2, .. })),
        "{refused:?}"
    );
}

#[test]
fn chunks_and_extras_above_their_limits_are_refused_and_leave_nothing() {
    let mut disk = CrashDisk::default();
    let long = write(&mut disk, &meta(1), [vec![0; CHUNK_BYTES_MAX + 1]]).unwrap_err();
    assert_eq!(
        long.to_string(),
        "a snapshot's chunk of 16777217 bytes exceeds the limit of 16777216"
    );
    let extra = SnapshotMeta {
        extra: vec![0; EXTRA_BYTES_MAX + 1],
        ..meta(1)
    };
    write(&mut disk, &extra, []).unwrap_err();
    assert!(disk.list().unwrap().is_empty());
}

#[test]
fn a_full_disk_leaves_the_older_snapshots() {
    let mut disk = CrashDisk::default();
    write(&mut disk, &meta(1), chunks()).unwrap();
    disk.set_capacity(Some(disk.used_bytes() + 100));
    let full = write(&mut disk, &meta(2), chunks());
    assert_eq!(full, Err(SnapshotError::Disk(DiskError::Full)));
    assert_eq!(disk.list().unwrap().len(), 1);
    verify(&disk, &only_file(&disk)).unwrap();
}

#[test]
fn a_power_loss_at_any_call_leaves_only_complete_snapshots() {
    for calls in 0..12 {
        for seed in 0..20 {
            let mut disk = CrashDisk::default();
            for index in [1, 2] {
                write(&mut disk, &meta(index), chunks()).unwrap();
            }
            disk.set_fault(Some(Fault::PowerLoss { calls }));
            let written = write(&mut disk, &meta(3), chunks()).is_ok();
            let after = disk.after_power_loss(&mut TestRng::new(seed));
            let found = list(&after).unwrap();
            for snapshot in &found {
                assert_eq!(verify(&after, &snapshot.file), Ok(meta(snapshot.index)));
            }
            assert!(found.len() >= 2, "{calls} {seed}: {found:?}");
            assert!(found[0].index == 3 || !written);
        }
    }
}

#[test]
fn a_part_of_a_removed_snapshot_is_reported() {
    let mut disk = CrashDisk::default();
    write(&mut disk, &meta(9), chunks()).unwrap();
    let part = read_part(&disk, 9, 3, 1 << 40, 10).unwrap();
    assert_eq!(
        part,
        SnapshotPart {
            file_bytes: disk.used_bytes(),
            bytes: Vec::new()
        }
    );
    let missing = read_part(&disk, 9, 2, 0, 10).unwrap_err();
    assert_eq!(
        missing.to_string(),
        "there is no snapshot at index 9 and term 2 any more"
    );
}

#[test]
fn only_the_next_part_within_the_announced_length_is_written() {
    let mut disk = CrashDisk::default();
    let long = SnapshotDownload::new(9, 3, DOWNLOAD_BYTES_MAX + 1).unwrap_err();
    assert!(
        matches!(long, SnapshotError::TooLong { what: "file", .. }),
        "{long}"
    );
    let mut copy = SnapshotDownload::new(9, 3, 10).unwrap();
    copy.put(&mut disk, 0, b"123456").unwrap();
    for (offset, bytes) in [(0, "123456"), (7, "89"), (6, ""), (6, "78901")] {
        let refused = copy.put(&mut disk, offset, bytes.as_bytes());
        let expected = SnapshotError::WrongPart {
            offset,
            bytes: bytes.len(),
            expected: 6,
        };
        assert_eq!(refused, Err(expected));
    }
    assert_eq!((copy.offset(), disk.used_bytes()), (6, 6));
    copy.cancel(&mut disk).unwrap();
    assert!(disk.list().unwrap().is_empty());
}

#[test]
fn a_copy_of_another_snapshot_is_refused() {
    let mut leader = CrashDisk::default();
    let file_bytes = write(&mut leader, &meta(9), chunks()).unwrap();
    let part = read_part(&leader, 9, 3, 0, usize::MAX).unwrap();
    for (index, term) in [(8, 3), (9, 4)] {
        let mut disk = CrashDisk::default();
        let mut copy = SnapshotDownload::new(index, term, file_bytes).unwrap();
        copy.put(&mut disk, 0, &part.bytes).unwrap();
        let refused = copy.finish(&mut disk);
        assert!(
            matches!(refused, Err(SnapshotError::Corrupt { offset: 0, .. })),
            "{refused:?}"
        );
        assert!(disk.list().unwrap().is_empty());
    }
}

/// What happens to the parts of a copy on their way.
#[derive(Debug, Clone)]
enum PartFault {
    Flip {
        part: prop::sample::Index,
        bit: prop::sample::Index,
    },
    Cut {
        part: prop::sample::Index,
        at: prop::sample::Index,
    },
    Lose {
        part: prop::sample::Index,
    },
    Repeat {
        part: prop::sample::Index,
    },
    /// Two parts arrive in another order, with their own offsets or with exchanged ones.
    Swap {
        parts: [prop::sample::Index; 2],
        exchanges_offsets: bool,
    },
}

fn part_faults() -> impl Strategy<Value = Vec<PartFault>> {
    let index = any::<prop::sample::Index>;
    let fault = prop_oneof![
        (index(), index()).prop_map(|(part, bit)| PartFault::Flip { part, bit }),
        (index(), index()).prop_map(|(part, at)| PartFault::Cut { part, at }),
        index().prop_map(|part| PartFault::Lose { part }),
        index().prop_map(|part| PartFault::Repeat { part }),
        ([index(), index()], any::<bool>()).prop_map(|(parts, exchanges_offsets)| {
            PartFault::Swap {
                parts,
                exchanges_offsets,
            }
        }),
    ];
    prop::collection::vec(fault, 0..4)
}

fn apply(fault: &PartFault, parts: &mut Vec<(u64, Vec<u8>)>) {
    match fault {
        _ if parts.is_empty() => {}
        PartFault::Flip { part, bit } => {
            let bytes = &mut part.get_mut(parts).1;
            if !bytes.is_empty() {
                let bit = bit.index(bytes.len() * 8);
                bytes[bit / 8] ^= 1 << (bit % 8);
            }
        }
        PartFault::Cut { part, at } => {
            let bytes = &mut part.get_mut(parts).1;
            bytes.truncate(at.index(bytes.len() + 1));
        }
        PartFault::Lose { part } => drop(parts.remove(part.index(parts.len()))),
        PartFault::Repeat { part } => parts.push(part.get(parts).clone()),
        PartFault::Swap {
            parts: [a, b],
            exchanges_offsets,
        } => {
            let a = a.index(parts.len());
            let b = b.index(parts.len());
            parts.swap(a, b);
            if *exchanges_offsets {
                (parts[a].0, parts[b].0) = (parts[b].0, parts[a].0);
            }
        }
    }
}

proptest! {
    #[test]
    fn damaged_or_reordered_parts_never_replace_a_snapshot(
        part_bytes in 500usize..6000,
        faults in part_faults(),
    ) {
        let mut leader = CrashDisk::default();
        let file_bytes = write(&mut leader, &meta(9), chunks()).unwrap();
        let file = only_file(&leader);
        let sent = leader.read(&file, 0, usize::MAX).unwrap();
        let numbered = sent.chunks(part_bytes).enumerate();
        let mut parts: Vec<(u64, Vec<u8>)> =
            numbered.map(|(at, part)| ((at * part_bytes) as u64, part.to_vec())).collect();
        faults.iter().for_each(|fault| apply(fault, &mut parts));

        let mut disk = CrashDisk::default();
        write(&mut disk, &meta(9), [vec![5; 10]]).unwrap();
        let before = disk.read(&file, 0, usize::MAX).unwrap();
        let mut copy = SnapshotDownload::new(9, 3, file_bytes).unwrap();
        let mut arrived = Vec::new();
        for (offset, bytes) in &parts {
            if copy.put(&mut disk, *offset, bytes).is_ok() {
                arrived.extend_from_slice(bytes);
            }
        }
        let is_complete = arrived == sent;
        prop_assert_eq!(copy.finish(&mut disk).is_ok(), is_complete);
        prop_assert_eq!(disk.list().unwrap(), [file.as_str()]);
        let after = disk.read(&file, 0, usize::MAX).unwrap();
        prop_assert_eq!(after, if is_complete { sent } else { before });
    }

    #[test]
    fn a_snapshot_is_read_as_it_was_written(
        index: u64,
        term: u64,
        extra in prop::collection::vec(any::<u8>(), 0..50),
        chunks in prop::collection::vec(prop::collection::vec(any::<u8>(), 0..300), 0..12),
    ) {
        let mut disk = CrashDisk::default();
        let meta = SnapshotMeta { index, term, extra };
        let bytes = write(&mut disk, &meta, chunks.clone()).unwrap();
        let file = only_file(&disk);
        prop_assert_eq!(bytes, disk.len(&file).unwrap());
        let (found, mut reader) = open(&disk, &file).unwrap();
        prop_assert_eq!(found, meta);
        let read: Vec<_> = std::iter::from_fn(|| reader.next_chunk(&disk).unwrap()).collect();
        prop_assert_eq!(read, chunks);
    }

    #[test]
    fn any_bytes_are_refused(
        has_valid_header: bool,
        bytes in prop::collection::vec(any::<u8>(), 0..400),
        kind in 0u8..4,
    ) {
        let mut disk = CrashDisk::default();
        let file = file_name(9, 3);
        let header = has_valid_header.then(|| encode_head(&meta(9)).unwrap());
        let mut content = header.unwrap_or_default();
        content.push(kind);
        content.extend_from_slice(&bytes);
        disk.create(&file, 0).unwrap();
        disk.write(&file, 0, &content).unwrap();
        prop_assert!(verify(&disk, &file).is_err());
    }
}
