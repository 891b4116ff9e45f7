//! What a wrong clock does to rows that are removed by age. The store restarts after each entry.

use tribune_state::acl::{AclCommand, AclKind, AclRow, Details, TokenDetails};
use tribune_state::age_clock::has_removable_tokens;
use tribune_state::backup::{BackupCommand, RestoreScope};
use tribune_state::cluster_settings::SystemCommand;
use tribune_state::history::{HistoryCommand, KeyOrPrefix, Limits};
use tribune_state::level::{LEVEL_ADDRESSES, LEVEL_EXPIRY, Level};
use tribune_state::push::{Edit, PushCommand};
use tribune_state::{Command, Entry, Index, LogIndex, Outcome, Permissions, Stamp, Store, query};

use crate::support::cluster::set;
use crate::support::restored;

const HOUR_MS: i64 = 3_600_000;
const DAY_MS: i64 = 24 * HOUR_MS;
const YEAR_MS: i64 = 365 * DAY_MS;
const SECRET: &str = "00000000-0000-4000-8000-00000000000f";

/// A store, and the clock of its leader.
struct Cluster {
    store: Store,
    wall_ms: u64,
}

impl Cluster {
    fn at_level(level: Level) -> Cluster {
        let mut cluster = Cluster {
            store: Store::default(),
            wall_ms: 1_800_000_000_000,
        };
        cluster.run(Command::System(SystemCommand::Level(level)));
        cluster
    }

    fn run(&mut self, command: Command) -> Outcome {
        let at = LogIndex(self.store.at().0 + 1);
        let stamp = Stamp {
            wall_ms: self.wall_ms,
            ..Stamp::default()
        };
        let outcome = self.store.apply(&Entry { at, stamp, command }).outcome;
        self.store = restored(&self.store);
        outcome
    }

    /// Lets time pass, and writes an entry.
    fn wait(&mut self, time_ms: i64) {
        self.wall_ms = self.wall_ms.strict_add_signed(time_ms);
        self.run(Command::System(SystemCommand::Barrier));
    }

    /// The leader's clock jumps, or a server with another clock starts to lead.
    fn jump(&mut self, by_ms: i64) {
        self.store.skip(LogIndex(self.store.at().0 + 1));
        self.wait(by_ms);
    }

    fn set(&mut self, key: &str, value: &str) -> Index {
        self.wait(2000);
        self.run(Command::Kv(set(key, value)));
        self.store.view().index()
    }

    /// True if the history can tell what all keys were at an index.
    fn remembers(&self, index: Index) -> bool {
        let typed = query::kv_at(KeyOrPrefix::prefix(""), index);
        let body = self.store.view().body(&typed.query, &Permissions::All);
        (typed.rows)(&body).unwrap().is_ok()
    }

    /// Creates a token that lasts for an hour. All tokens have the same secret.
    fn create_token(&mut self, number: u128) -> Outcome {
        let ttl_ns = HOUR_MS * 1_000_000;
        let token = TokenDetails {
            secret: SECRET.into(),
            ttl_ns,
            ..TokenDetails::default()
        };
        let accessor = uuid::Uuid::from_u128(number << 100).to_string();
        let row = AclRow::new(&accessor, Details::Token(token));
        self.run(Command::Acl(AclCommand::Create(Box::new(row))))
    }

    fn tokens_after_removal(&mut self) -> usize {
        self.run(Command::Acl(AclCommand::RemoveExpired));
        self.store.view().acl().list(AclKind::Token).count()
    }
}

#[test]
fn the_history_ages_only_while_the_cluster_runs() {
    for error_ms in [YEAR_MS, -YEAR_MS] {
        let mut cluster = Cluster::at_level(LEVEL_EXPIRY);
        let before = cluster.set("a", "1");
        cluster.set("a", "2");
        cluster.jump(error_ms);
        let during = cluster.set("a", "3");
        cluster.set("a", "4");
        cluster.wait(DAY_MS);
        cluster.jump(-error_ms);
        cluster.wait(88 * DAY_MS);
        assert!(
            cluster.remembers(before) && cluster.remembers(during),
            "{error_ms}"
        );
        cluster.wait(3 * DAY_MS);
        assert!(
            !cluster.remembers(before) && !cluster.remembers(during),
            "{error_ms}"
        );
    }
}

#[test]
fn below_the_level_dates_decide_as_on_earlier_servers() {
    let mut cluster = Cluster::at_level(LEVEL_ADDRESSES);
    let index = cluster.set("a", "1");
    cluster.set("a", "2");
    cluster.jump(YEAR_MS);
    assert!(!cluster.remembers(index));
}

#[test]
fn a_full_history_drops_the_earliest_change_whatever_its_date() {
    for error_ms in [YEAR_MS, -YEAR_MS] {
        let mut cluster = Cluster::at_level(LEVEL_ADDRESSES);
        let limits = Limits {
            bytes: 4000,
            ..Limits::default()
        };
        cluster.run(Command::History(HistoryCommand::Limit(
            "".into(),
            Some(limits),
        )));
        let value = |digit: &str| digit.repeat(1000);
        let first = cluster.set("a", &value("1"));
        cluster.set("a", &value("2"));
        cluster.run(Command::System(SystemCommand::Level(LEVEL_EXPIRY)));
        cluster.set("a", &value("3"));
        cluster.jump(error_ms);
        let recent = cluster.set("b", &value("1"));
        cluster.set("b", &value("2"));
        cluster.set("b", &value("3"));
        assert!(
            cluster.remembers(recent) && !cluster.remembers(first),
            "{error_ms}"
        );
    }
}

#[test]
fn a_restored_history_ages_from_the_restore() {
    let mut saved = Cluster::at_level(LEVEL_EXPIRY);
    let index = saved.set("a", "1");
    let last = saved.set("a", "2");
    let mut rows = Vec::new();
    saved
        .store
        .view()
        .backup_rows()
        .for_each(|row| row.put(&mut rows));

    let mut cluster = Cluster::at_level(LEVEL_EXPIRY);
    (0..10).for_each(|_| cluster.wait(YEAR_MS));
    let bytes = rows.len() as u64;
    cluster.run(Command::Backup(BackupCommand::Part {
        id: 1,
        offset: 0,
        bytes: rows.into(),
    }));
    cluster.run(Command::Backup(BackupCommand::Finish {
        id: 1,
        bytes,
        scope: RestoreScope::All(last),
    }));
    cluster.wait(89 * DAY_MS);
    assert!(cluster.remembers(index));
    cluster.wait(2 * DAY_MS);
    assert!(!cluster.remembers(index));
}

#[test]
fn an_expired_token_is_removed_only_after_its_lifetime_has_run() {
    let mut cluster = Cluster::at_level(LEVEL_EXPIRY);
    cluster.create_token(1);
    cluster.jump(YEAR_MS);
    let view = cluster.store.view();
    assert!(
        view.acl()
            .token(&SECRET.into())
            .unwrap()
            .has_expired(cluster.wall_ms)
    );
    assert!(!has_removable_tokens(&view, cluster.wall_ms));
    assert!(has_removable_tokens(
        &view,
        cluster.wall_ms.strict_add_signed(HOUR_MS)
    ));
    cluster.wait(HOUR_MS - 1000);
    assert_eq!(cluster.tokens_after_removal(), 1);
    cluster.wait(1000);
    assert_eq!(cluster.tokens_after_removal(), 0);
}

#[test]
fn a_new_token_may_use_the_secret_of_an_expired_one() {
    let mut cluster = Cluster::at_level(LEVEL_EXPIRY);
    cluster.create_token(1);
    assert!(matches!(cluster.create_token(2), Outcome::Refused(_)));
    cluster.jump(DAY_MS);
    assert!(matches!(cluster.create_token(2), Outcome::Acl(_)));
    assert_eq!(cluster.tokens_after_removal(), 1);
}

#[test]
fn the_parts_of_a_push_are_dropped_after_a_pause_but_not_after_a_jump() {
    let part = |offset| {
        let mut source = Cluster::at_level(LEVEL_EXPIRY);
        source.set("a", "1");
        let row = source.store.view().kv().get(&"a".into()).unwrap().clone();
        let edits = vec![Edit {
            row,
            is_delete: false,
            expected: None,
        }];
        Command::Push(PushCommand::Part {
            id: 1,
            prefix: "".into(),
            offset,
            edits,
        })
    };
    let mut cluster = Cluster::at_level(LEVEL_EXPIRY);
    cluster.run(part(0));
    cluster.jump(YEAR_MS);
    assert!(matches!(cluster.run(part(1)), Outcome::Written { .. }));
    cluster.wait(61_000);
    assert!(matches!(cluster.run(part(2)), Outcome::Refused(_)));
}
