//! The key/value table compared with a naive model, and its surprising rules.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use proptest::prelude::*;

use super::*;
use crate::acl::RowFilter;
use crate::ids::{Index, Key};
use crate::store::{Tables, Writer};

fn set(key: &str, value: &str) -> KvSet {
    KvSet {
        key: Key::from(key),
        value: Bytes::copy_from_slice(value.as_bytes()),
        flags: 0,
    }
}

fn apply(kv: &mut KvTables, command: &KvCommand, index: u64) -> crate::Outcome {
    let mut tables = Tables {
        kv: std::mem::take(kv),
        ..Tables::default()
    };
    let mut writer = Writer::new(&mut tables, Index(index));
    let outcome = write::apply(&mut writer, command);
    *kv = tables.kv;
    outcome
}

#[test]
fn a_prefix_index_moves_when_a_key_below_it_is_deleted() {
    let mut kv = KvTables::default();
    apply(&mut kv, &KvCommand::Set(set("w/a", "1")), 5);
    apply(&mut kv, &KvCommand::Set(set("w/b", "1")), 6);
    apply(&mut kv, &KvCommand::Delete(Key::from("w/b")), 7);
    let (index, _) = answer_all(&kv, &KvQuery::List(Key::from("w/")));
    assert_eq!(index, Index(7));
    kv.reap(Index(7), u32::MAX);
    let (index, _) = answer_all(&kv, &KvQuery::List(Key::from("w/")));
    assert_eq!(index, Index(7), "reaping raises the floor");
}

/// Source: Consul's behaviour, as recorded in transcripts/random/kv1, random/kv2.
#[test]
fn an_empty_prefix_has_the_index_of_its_own_deletions_or_else_of_the_table() {
    let mut kv = KvTables::default();
    let index = |kv: &KvTables, prefix: &str| answer_all(kv, &KvQuery::List(prefix.into())).0;
    apply(&mut kv, &KvCommand::Set(set("a/x", "1")), 5);
    apply(&mut kv, &KvCommand::Set(set("b", "1")), 6);
    assert_eq!(index(&kv, "none"), Index(6), "nothing was ever there");
    apply(&mut kv, &KvCommand::DeleteTree(Key::from("a")), 7);
    apply(&mut kv, &KvCommand::Set(set("c", "1")), 8);
    assert_eq!(index(&kv, "a"), Index(7), "the tree itself was deleted");
    assert_eq!(index(&kv, "a/"), Index(8), "a larger tree was deleted");
    apply(&mut kv, &KvCommand::Set(set("a/y", "1")), 9);
    apply(&mut kv, &KvCommand::DeleteTree(Key::default()), 10);
    assert_eq!(index(&kv, "a"), Index(10), "who waits for a/y must be told");
}

#[test]
fn an_identical_write_changes_nothing() {
    let mut kv = KvTables::default();
    apply(&mut kv, &KvCommand::Set(set("a", "1")), 5);
    apply(&mut kv, &KvCommand::Set(set("a", "1")), 6);
    assert_eq!(
        kv.get(&Key::from("a")).map(|row| row.modify_index),
        Some(Index(5))
    );
    assert_eq!(kv.index, Index(5));
}

#[test]
fn cas_zero_creates_only_if_absent() {
    let mut kv = KvTables::default();
    let create = KvCommand::Cas(set("a", "1"), Index(0));
    assert_eq!(apply(&mut kv, &create, 5), crate::Outcome::Flag(true));
    assert_eq!(apply(&mut kv, &create, 6), crate::Outcome::Flag(false));
}

#[test]
fn an_unknown_session_releases_no_lock_and_is_no_error() {
    let mut kv = KvTables::default();
    let gone = "11111111-2222-3333-4444-555555555555".to_string();
    let unlock = KvCommand::Unlock(set("a", "1"), gone.clone());
    assert_eq!(apply(&mut kv, &unlock, 5), crate::Outcome::Flag(false));
    let lock = KvCommand::Lock(set("a", "1"), gone);
    assert!(matches!(
        apply(&mut kv, &lock, 6),
        crate::Outcome::Refused(_)
    ));
}

#[test]
fn names_are_cut_after_the_first_separator_beyond_the_prefix() {
    let mut kv = KvTables::default();
    for (n, key) in ["web/a/b", "web/a/c", "web/host"].iter().enumerate() {
        apply(&mut kv, &KvCommand::Set(set(key, "1")), n as u64 + 1);
    }
    let query = KvQuery::Keys {
        prefix: Key::from("web/"),
        separator: b"/".to_vec(),
    };
    let (_, KvBody::Keys(keys)) = answer_all(&kv, &query) else {
        panic!("names were asked for")
    };
    assert_eq!(keys, vec![Key::from("web/a/"), Key::from("web/host")]);
}

#[test]
fn the_names_at_the_top_take_two_visits_for_each_folder() {
    let mut kv = KvTables::default();
    for n in 0..500 {
        apply(
            &mut kv,
            &KvCommand::Set(set(&format!("{}/{n}", n % 5), "1")),
            n + 1,
        );
    }
    let visits = Cell::new(0);
    let names = kv.top_names(|key| {
        visits.set(visits.get() + 1);
        &key[..2]
    });
    assert_eq!(names, ["0/", "1/", "2/", "3/", "4/"].map(Key::from));
    assert_eq!(visits.get(), 10);
}

fn short_name(bytes_max: usize) -> impl Strategy<Value = Vec<u8>> {
    prop::collection::vec(
        prop::sample::select(vec![0, b'/', b'0', 0xff]),
        0..=bytes_max,
    )
}

proptest! {
    #[test]
    fn jumping_over_folders_gives_the_names_of_a_scan(
        keys in prop::collection::vec(short_name(4), 0..80),
        separator in short_name(2),
    ) {
        let mut kv = KvTables::default();
        for (index, key) in (1..).zip(keys) {
            let set = KvSet { key: Key(key.into()), ..set("", "1") };
            apply(&mut kv, &KvCommand::Set(set), index);
        }
        let prefix = Key::default();
        let expected = (list_index(&kv, &prefix), names(kv.under(&prefix), &prefix, &separator));
        let (index, body) = answer_all(&kv, &KvQuery::Keys { prefix, separator });
        let KvBody::Keys(keys) = body else { panic!("names were asked for") };
        prop_assert_eq!((index, keys), expected);
    }
}

#[test]
fn replaced_and_deleted_rows_are_freed() {
    let mut kv = KvTables::default();
    for n in 0..1000 {
        apply(&mut kv, &KvCommand::Set(set(&n.to_string(), "old")), 1);
    }
    let old: Vec<_> = kv.under(&Key::default()).map(Arc::downgrade).collect();
    for n in 0..1000 {
        let set = set(&n.to_string(), "new");
        let command = if n % 3 == 0 {
            KvCommand::Delete(set.key)
        } else {
            KvCommand::Set(set)
        };
        apply(&mut kv, &command, 2);
    }
    assert_eq!(old.iter().filter(|row| row.strong_count() > 0).count(), 0);
}

#[derive(Clone, Debug)]
enum Op {
    Set(u8, u8),
    Cas(u8, u8, bool),
    Delete(u8),
    Tree(u8),
}

fn ops() -> impl Strategy<Value = Vec<Op>> {
    let op = prop_oneof![
        (0..20u8, any::<u8>()).prop_map(|(k, v)| Op::Set(k, v)),
        (0..20u8, any::<u8>(), any::<bool>()).prop_map(|(k, v, fresh)| Op::Cas(k, v, fresh)),
        (0..20u8).prop_map(Op::Delete),
        (0..4u8).prop_map(Op::Tree),
    ];
    proptest::collection::vec(op, 0..60)
}

fn name(k: u8) -> String {
    format!("{}/{}", k % 4, k)
}

proptest! {
    #[test]
    fn the_table_agrees_with_a_plain_map(ops in ops()) {
        let mut kv = KvTables::default();
        let mut model: BTreeMap<String, (String, u64)> = BTreeMap::new();
        for (n, op) in ops.into_iter().enumerate() {
            let index = n as u64 + 1;
            match op {
                Op::Set(k, v) => {
                    apply(&mut kv, &KvCommand::Set(set(&name(k), &v.to_string())), index);
                    let entry = model.entry(name(k)).or_insert((v.to_string(), index));
                    if entry.0 != v.to_string() {
                        *entry = (v.to_string(), index);
                    }
                }
                Op::Cas(k, v, fresh) => {
                    let expected =
                        if fresh { model.get(&name(k)).map_or(0, |row| row.1) } else { 999 };
                    let command = KvCommand::Cas(set(&name(k), &v.to_string()), Index(expected));
                    let outcome = apply(&mut kv, &command, index);
                    prop_assert_eq!(outcome, crate::Outcome::Flag(fresh));
                    if fresh {
                        let entry = model.entry(name(k)).or_insert((v.to_string(), index));
                        if entry.0 != v.to_string() {
                            *entry = (v.to_string(), index);
                        }
                    }
                }
                Op::Delete(k) => {
                    apply(&mut kv, &KvCommand::Delete(Key::from(name(k).as_str())), index);
                    model.remove(&name(k));
                }
                Op::Tree(k) => {
                    let prefix = format!("{k}/");
                    apply(&mut kv, &KvCommand::DeleteTree(Key::from(prefix.as_str())), index);
                    model.retain(|key, _| !key.starts_with(&prefix));
                }
            }
            let (_, KvBody::Rows(rows)) = answer_all(&kv, &KvQuery::List(Key::default())) else {
                panic!("rows were asked for")
            };
            let rows: Vec<(String, String, u64)> = rows
                .iter()
                .map(|row| {
                    (
                        String::from_utf8_lossy(row.key()).into_owned(),
                        String::from_utf8_lossy(row.value()).into_owned(),
                        row.modify_index.0,
                    )
                })
                .collect();
            let expected: Vec<(String, String, u64)> =
                model.iter().map(|(k, v)| (k.clone(), v.0.clone(), v.1)).collect();
            prop_assert_eq!(rows, expected);
        }
    }
}

#[test]
fn reaping_removes_the_oldest_tombstones_up_to_its_limit() {
    let mut kv = KvTables::default();
    for (key, index) in [("c", 3), ("a", 5), ("b", 4), ("d", 9)] {
        kv.add_tombstone(
            Key::from(key),
            Tombstone {
                index: Index(index),
                tree_bytes: None,
            },
        );
    }
    kv.add_tombstone(
        Key::from("a"),
        Tombstone {
            index: Index(6),
            tree_bytes: None,
        },
    );
    kv.reap(Index(8), 2);
    assert_eq!(kv.floor, Index(4));
    assert_eq!(kv.oldest_tombstone(), Some((Index(6), &Key::from("a"))));
    kv.reap(Index(8), 2);
    assert_eq!((kv.floor, kv.tombstones().count()), (Index(6), 1));
}

fn answer_all(kv: &KvTables, query: &KvQuery) -> (Index, KvBody) {
    super::answer(kv, query, &RowFilter::new(&crate::Permissions::All))
}
