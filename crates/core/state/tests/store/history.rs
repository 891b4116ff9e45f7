//! The limits of the history, undo, backups and permissions. The store restarts after each entry.

use tribune_state::acl::{self, Access};
use tribune_state::backup::{BackupCommand, RestoreScope};
use tribune_state::cluster_settings::SystemCommand;
use tribune_state::history::{HistoryCommand, KeyOrPrefix, Limits, PreviousState, Version};
use tribune_state::kv::KvCommand;
use tribune_state::level::LEVEL_HISTORY;
use tribune_state::{Command, Index, Outcome, Query, Refusal, query};

use crate::support::cluster::{Cluster, permissions, set, text};

fn limit(cluster: &mut Cluster, prefix: &str, limits: Limits) -> Outcome {
    cluster.run(Command::History(HistoryCommand::Limit(
        prefix.into(),
        Some(limits),
    )))
}

/// The keys of a prefix at an index, or the refusal.
fn at(cluster: &Cluster, prefix: &str, index: Index) -> String {
    let found = cluster.read(query::kv_at(KeyOrPrefix::prefix(prefix), index));
    found.map_or_else(|why| why, |rows| text(&rows))
}

fn versions(cluster: &Cluster, prefix: &str) -> Vec<Version> {
    cluster.read(query::kv_versions(
        KeyOrPrefix::prefix(prefix),
        Index(u64::MAX),
        100,
        true,
    ))
}

/// The values that the history knows, the newest first.
fn values(cluster: &Cluster, prefix: &str) -> String {
    let values = versions(cluster, prefix)
        .into_iter()
        .filter_map(|version| match version.value {
            PreviousState::Row(row) => Some(String::from_utf8_lossy(row.value()).into_owned()),
            PreviousState::Absent | PreviousState::Purged => None,
        });
    Vec::from_iter(values).join(" ")
}

fn undo(prefix: &str, index: Option<Index>, cas: Option<Index>) -> Command {
    Command::History(HistoryCommand::Undo {
        target: KeyOrPrefix::prefix(prefix),
        index,
        cas,
    })
}

#[test]
fn the_history_begins_with_its_level_and_names_author_and_reason() {
    let mut cluster = Cluster::default();
    let [first, second] = ["1", "2"].map(|value| cluster.set("a", value));
    assert_eq!(at(&cluster, "a", second), "the history of \"a\" is off");
    cluster.run(Command::System(SystemCommand::Level(LEVEL_HISTORY)));
    cluster.set("a", "3");
    assert!(at(&cluster, "a", first).contains("only to index 2"));
    assert_eq!(
        (at(&cluster, "a", second), values(&cluster, "a")),
        ("a=2".into(), "3 2".into())
    );
    let (_, by) = versions(&cluster, "a")[0].made.clone().unwrap();
    assert_eq!(
        (by.author.to_string(), &*by.reason),
        ("10.0.0.1".into(), "entry 4")
    );
}

#[test]
fn a_key_keeps_its_last_changes() {
    let mut cluster = Cluster::new();
    limit(
        &mut cluster,
        "a",
        Limits {
            changes: 2,
            ..Limits::default()
        },
    );
    let indexes = ["1", "2", "3", "4"].map(|value| cluster.set("a", value));
    assert_eq!(
        (values(&cluster, "a"), at(&cluster, "a", indexes[1])),
        ("4 3 2".into(), "a=2".into())
    );
    assert!(at(&cluster, "a", indexes[0]).contains("has left the history"));
    let too_many = limit(
        &mut cluster,
        "a",
        Limits {
            changes: 1001,
            ..Limits::default()
        },
    );
    assert!(matches!(too_many, Outcome::Refused(Refusal::Invalid(_))));
}

#[test]
fn a_deleted_key_that_has_aged_out_is_not_taken_for_absent() {
    let mut cluster = Cluster::new();
    limit(
        &mut cluster,
        "a",
        Limits {
            age_ms: 2000,
            ..Limits::default()
        },
    );
    let index = cluster.set("a", "1");
    cluster.run(Command::Kv(KvCommand::Delete("a".into())));
    for expected in [
        "a=1",
        "a=1",
        "the history of \"a\" reaches back only to index 4",
    ] {
        cluster.set("b", "1");
        assert_eq!(at(&cluster, "a", index), expected);
    }
}

#[test]
fn the_bytes_of_a_prefix_and_of_all_keys_drop_the_oldest_changes() {
    for (prefix, keeps_other) in [("a", true), ("", false)] {
        let mut cluster = Cluster::new();
        limit(&mut cluster, "a", Limits::default());
        limit(&mut cluster, "b", Limits::default());
        limit(
            &mut cluster,
            prefix,
            Limits {
                bytes: 3000,
                ..Limits::default()
            },
        );
        let [other, _] = ["1", "2"].map(|value| cluster.set("b", value));
        let indexes = ["1", "2", "3", "4", "5"].map(|it| cluster.set("a", &it.repeat(1000)));
        let rules = cluster.read(query::history_rules());
        assert!(
            rules
                .iter()
                .all(|(rule, bytes)| *bytes <= rule.limits.bytes),
            "{rules:?}"
        );
        assert!(at(&cluster, "a", indexes[2]).starts_with("a=3"));
        assert!(at(&cluster, "a", indexes[1]).contains("has left the history"));
        assert_eq!(at(&cluster, "b", other) == "b=1", keeps_other);
    }
}

#[test]
fn quick_changes_do_not_push_out_the_value_before_them() {
    let mut cluster = Cluster::new();
    let before = cluster.set("a", "calm");
    cluster.set("a", "first");
    cluster.pause_ms = 999;
    let indexes: Vec<_> = (1..=30)
        .map(|value| cluster.set("a", &value.to_string()))
        .collect();
    assert_eq!(values(&cluster, "a"), "30 29 28 27 26 25 calm");
    assert_eq!(at(&cluster, "a", before), "a=calm");
    assert!(at(&cluster, "a", indexes[10]).contains("has left the history"));
}

#[test]
fn a_prefix_without_history_keeps_nothing_and_has_a_gap_afterwards() {
    let mut cluster = Cluster::new();
    cluster.set("a", "1");
    limit(
        &mut cluster,
        "a",
        Limits {
            changes: 0,
            ..Limits::default()
        },
    );
    let [index, _] = ["2", "3"].map(|value| cluster.set("a", value));
    assert!(
        cluster
            .read(query::history_rules())
            .iter()
            .all(|(_, bytes)| *bytes == 0)
    );
    assert_eq!(at(&cluster, "a", index), "the history of \"a\" is off");
    cluster.run(Command::History(HistoryCommand::Limit("a".into(), None)));
    assert!(at(&cluster, "", index).contains("only to index 6"));
}

#[test]
fn a_purge_forgets_old_values_and_keeps_their_authors() {
    let mut cluster = Cluster::new();
    let [index, _] = ["secret", "2"].map(|value| cluster.set("a", value));
    cluster.run(Command::History(HistoryCommand::Purge(KeyOrPrefix::key(
        "a",
    ))));
    assert_eq!(
        at(&cluster, "a", index),
        "the old values of \"a\" were purged"
    );
    assert!(matches!(
        cluster.run(undo("a", None, None)),
        Outcome::Refused(_)
    ));
    assert_eq!(
        versions(&cluster, "a")
            .iter()
            .filter(|it| it.made.is_some())
            .count(),
        2
    );
    let mut bytes = Vec::new();
    cluster
        .store
        .view()
        .records()
        .for_each(|record| record.put(&mut bytes));
    assert!(!String::from_utf8_lossy(&bytes).contains("secret"));
}

#[test]
fn an_undo_with_cas_loses_nothing_newer() {
    let mut cluster = Cluster::new();
    let [_, index, _, seen] = ["a/1", "a/2", "b", "a/3"].map(|key| cluster.set(key, "1"));
    cluster.run(Command::Kv(KvCommand::Delete("a/1".into())));
    cluster.run(Command::System(SystemCommand::ReapOldest {
        through: Index(99),
        most: 9,
    }));
    let refused = cluster.run(undo("a/", Some(index), Some(seen)));
    assert_eq!(
        refused,
        Outcome::Refused(Refusal::Conflict("\"a/\" has changed at index 6".into()))
    );
    let done = cluster.run(undo("a/", Some(index), Some(Index(6))));
    assert_eq!(
        done,
        Outcome::Written {
            index: Index(9),
            keys: 2
        }
    );
    assert_eq!(cluster.keys(), "a/1=1 a/2=1 b=1");
    cluster.run(undo("a/", None, None));
    assert_eq!(cluster.keys(), "a/2=1 a/3=1 b=1");
}

#[test]
fn a_busy_prefix_without_history_does_not_refuse_an_undo() {
    let mut cluster = Cluster::new();
    limit(
        &mut cluster,
        "a/busy/",
        Limits {
            changes: 0,
            ..Limits::default()
        },
    );
    let [_, last, _] =
        [("a/1", "1"), ("a/1", "2"), ("a/busy/1", "1")].map(|it| cluster.set(it.0, it.1));
    cluster.run(undo("a/", None, Some(last)));
    assert_eq!(cluster.keys(), "a/1=1 a/busy/1=1");
}

#[test]
fn a_page_of_versions_goes_on_past_newer_keys() {
    let mut cluster = Cluster::new();
    limit(
        &mut cluster,
        "a/new",
        Limits {
            changes: 1,
            ..Limits::default()
        },
    );
    let [old, new, _] =
        [("a/old", "1"), ("a/new", "1"), ("a/new", "2")].map(|it| cluster.set(it.0, it.1));
    let page = cluster.read(query::kv_versions(KeyOrPrefix::prefix("a/"), new, 1, true));
    assert_eq!(
        Vec::from_iter(page.iter().map(|version| version.index)),
        [old]
    );
}

#[test]
fn a_backup_has_the_history_and_its_limits() {
    let mut saved = Cluster::new();
    let mut cluster = Cluster::new();
    let mut all = Vec::new();
    limit(
        &mut saved,
        "a",
        Limits {
            changes: 2,
            ..Limits::default()
        },
    );
    let [first, last] = ["1", "2"].map(|value| saved.set("a", value));
    saved
        .store
        .view()
        .backup_rows()
        .for_each(|row| row.put(&mut all));
    assert_eq!(saved.store.view().backup_bytes(true), all.len() as u64);
    let replaced = ["3", "4", "5", "lost"].map(|value| cluster.set("a", value))[3];
    let bytes = all.len() as u64;
    let scope = RestoreScope::All(last);
    cluster.run(Command::Backup(BackupCommand::Part {
        id: 1,
        offset: 0,
        bytes: all.into(),
    }));
    cluster.run(Command::Backup(BackupCommand::Finish {
        id: 1,
        bytes,
        scope,
    }));
    assert_eq!(
        cluster.read(query::history_rules()),
        saved.read(query::history_rules())
    );
    assert_eq!(values(&cluster, "a"), "2 1");
    assert!(at(&cluster, "a", replaced).starts_with("a restore at index"));
    cluster.run(undo("a", Some(first), None));
    assert_eq!(
        (cluster.keys(), values(&cluster, "a")),
        ("a=1".into(), "1 2 1".into())
    );
}

#[test]
fn the_past_of_a_key_needs_the_rights_of_the_key() {
    let mut cluster = Cluster::new();
    let index = cluster.set("a/secret", "hidden");
    let [_, last] = ["a/secret", "a/1"].map(|key| cluster.set(key, "1"));
    cluster.run(Command::History(HistoryCommand::Purge(
        KeyOrPrefix::prefix("a/"),
    )));
    cluster.permissions = permissions(&[("a/", Access::Write), ("a/secret", Access::Deny)]);
    assert_eq!(
        (at(&cluster, "a/", last), values(&cluster, "a/")),
        ("a/1=1".into(), "1".into())
    );
    assert_eq!(
        at(&cluster, "a/", index),
        "",
        "a gap would reveal the hidden key"
    );
    let diff = cluster
        .read(query::kv_diff(
            KeyOrPrefix::prefix("a/"),
            Some(Index(1)),
            None,
        ))
        .unwrap();
    assert_eq!(
        Vec::from_iter(diff.iter().map(|it| it.key.to_string())),
        ["a/1"]
    );
    let may_ask =
        |query: Query| acl::may_ask(&Default::default(), &cluster.permissions, &query).is_ok();
    for (key, is_allowed) in [("a/1", true), ("a/secret", false)] {
        assert_eq!(
            may_ask(query::kv_at(KeyOrPrefix::key(key), last).query),
            is_allowed
        );
        assert_eq!(may_ask(query::kv_dry_run(set(key, "2")).query), is_allowed);
        let purge = Command::History(HistoryCommand::Purge(KeyOrPrefix::key(key)));
        assert_eq!(cluster.may_write(purge), is_allowed);
    }
    assert!(!may_ask(query::history_rules().query));
    assert!(cluster.may_write(undo("a/1", None, None)));
    assert!(!cluster.may_write(undo("a/", None, None)));
    assert!(!cluster.may_write(Command::History(HistoryCommand::Limit("a/1".into(), None))));
}
