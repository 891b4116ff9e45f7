//! Mutes: their limits, their expiry under wrong clocks, and restores. The store restarts after
//! each entry.

use tribune_state::backup::{BackupCommand, RestoreScope};
use tribune_state::cluster_settings::{
    MUTE_ID_BYTES_MAX, MUTE_REASON_BYTES_MAX, MUTES_MAX, MuteError, MuteScope, MuteSet,
    SystemCommand,
};
use tribune_state::command::may_write;
use tribune_state::level::{LEVEL_ADOPTED_DELETIONS, LEVEL_OUTCOMES, LEVEL_WARNING_MUTES};
use tribune_state::{Command, Entry, Index, LogIndex, Outcome, Refusal, Source, Stamp, Store};

use crate::support::restored;

const HOUR_MS: u64 = 3_600_000;
const YEAR_MS: u64 = 365 * 24 * HOUR_MS;
const START_MS: u64 = 1_800_000_000_000;
const WEB: &str = "service-failing/web";

/// A store, and the clock of its leader.
struct Cluster {
    store: Store,
    wall_ms: u64,
}

impl Cluster {
    fn new() -> Cluster {
        let mut cluster = Cluster {
            store: Store::default(),
            wall_ms: START_MS,
        };
        cluster.run(Command::System(SystemCommand::Level(LEVEL_WARNING_MUTES)));
        cluster
    }

    fn run(&mut self, command: Command) -> Outcome {
        let at = LogIndex(self.store.at().0 + 1);
        let stamp = Stamp {
            wall_ms: self.wall_ms,
            source: Source::Client([10, 0, 0, 1].into()),
            ..Stamp::default()
        };
        let outcome = self.store.apply(&Entry { at, stamp, command }).outcome;
        self.store = restored(&self.store);
        outcome
    }

    /// Lets time pass, and writes an entry.
    fn wait(&mut self, time_ms: u64) {
        self.wall_ms += time_ms;
        self.run(Command::System(SystemCommand::Barrier));
    }

    /// The leader's clock jumps, or a server with another clock starts to lead.
    fn set_clock(&mut self, wall_ms: u64) {
        self.store.skip(LogIndex(self.store.at().0 + 1));
        self.wall_ms = wall_ms;
        self.wait(0);
    }

    fn muted_ids(&self) -> Vec<String> {
        let view = self.store.view();
        let mutes = view.mutes(self.wall_ms);
        mutes.map(|mute| mute.row.id.clone()).collect()
    }
}

fn mute(id: &str, reason: &str, duration_ms: u64) -> Command {
    Command::System(SystemCommand::Mute(Box::new(MuteSet {
        id: id.to_owned(),
        reason: reason.to_owned(),
        duration_ms,
    })))
}

fn unmute(id: &str) -> Command {
    Command::System(SystemCommand::Unmute(id.to_owned()))
}

fn refusal(error: MuteError) -> Outcome {
    Outcome::Refused(Refusal::Invalid(error.to_string()))
}

#[test]
fn a_mute_records_its_author_and_is_replaced_or_ended() {
    let mut cluster = Cluster::new();
    assert_eq!(cluster.run(mute(WEB, "first", HOUR_MS)), Outcome::Done);
    assert_eq!(cluster.run(mute(WEB, "second", 2 * HOUR_MS)), Outcome::Done);

    let view = cluster.store.view();
    let mutes: Vec<_> = view.mutes(START_MS).map(|mute| &mute.row).collect();
    assert_eq!(mutes.len(), 1);
    assert_eq!(mutes[0].reason, "second");
    assert_eq!(mutes[0].author.to_string(), "10.0.0.1");
    assert_eq!(mutes[0].since_ms, START_MS);
    assert_eq!(mutes[0].until_ms, START_MS + 2 * HOUR_MS);

    assert_eq!(cluster.run(unmute(WEB)), Outcome::Flag(true));
    assert_eq!(cluster.run(unmute(WEB)), Outcome::Flag(false));
    assert!(cluster.muted_ids().is_empty());
}

#[test]
fn a_mute_ends_on_its_date_even_if_nothing_is_written() {
    let mut cluster = Cluster::new();
    cluster.run(mute(WEB, "known", HOUR_MS));
    let view = cluster.store.view();
    assert_eq!(view.mutes(START_MS + HOUR_MS - 1).count(), 1);
    assert_eq!(view.mutes(START_MS + HOUR_MS).count(), 0);
}

#[test]
fn a_clock_that_is_ahead_for_a_while_does_not_remove_a_mute() {
    let mut cluster = Cluster::new();
    cluster.run(mute(WEB, "known", HOUR_MS));
    cluster.set_clock(START_MS + YEAR_MS);
    cluster.run(mute("node-lost", "known", 1000));
    cluster.wait(1000);
    assert!(cluster.muted_ids().is_empty());

    cluster.set_clock(START_MS + 1000);
    assert_eq!(cluster.muted_ids(), [WEB]);
}

#[test]
fn a_mute_that_a_wrong_clock_has_dated_lasts_no_longer_than_its_duration() {
    let mut cluster = Cluster::new();
    cluster.set_clock(START_MS + YEAR_MS);
    cluster.run(mute(WEB, "known", HOUR_MS));
    cluster.set_clock(START_MS);
    cluster.wait(HOUR_MS - 1);
    assert_eq!(cluster.muted_ids(), [WEB]);
    cluster.wait(1);
    assert!(cluster.muted_ids().is_empty());
    assert_eq!(cluster.run(unmute(WEB)), Outcome::Flag(false));
}

#[test]
fn a_mute_outside_the_limits_is_refused() {
    let long_id = "a".repeat(MUTE_ID_BYTES_MAX + 1);
    let long_reason = "a".repeat(MUTE_REASON_BYTES_MAX + 1);
    let mut cluster = Cluster::new();
    for (command, error) in [
        (mute("", "known", HOUR_MS), MuteError::Id),
        (mute(&long_id, "known", HOUR_MS), MuteError::Id),
        (mute(WEB, " ", HOUR_MS), MuteError::MissingReason),
        (mute(WEB, &long_reason, HOUR_MS), MuteError::Reason),
        (mute(WEB, "two\nlines", HOUR_MS), MuteError::Reason),
        (mute(WEB, "known", 999), MuteError::Duration),
        (mute(WEB, "known", 720 * HOUR_MS + 1), MuteError::Duration),
    ] {
        assert_eq!(cluster.run(command), refusal(error));
    }
    assert!(cluster.muted_ids().is_empty());
}

#[test]
fn only_mutes_in_force_count_towards_the_limit() {
    let mut cluster = Cluster::new();
    for number in 0..MUTES_MAX {
        let command = mute(&format!("node-lost/{number}"), "known", HOUR_MS);
        assert_eq!(cluster.run(command), Outcome::Done);
    }
    let one_more = mute(WEB, "known", HOUR_MS);
    assert_eq!(cluster.run(one_more.clone()), refusal(MuteError::TooMany));
    let renewal = mute("node-lost/0", "still known", 3 * HOUR_MS);
    assert_eq!(cluster.run(renewal), Outcome::Done);

    // The cluster was down for two hours, which do not count as running time.
    cluster.set_clock(START_MS + 2 * HOUR_MS);
    assert_eq!(cluster.run(one_more), Outcome::Done);
    assert_eq!(cluster.muted_ids(), ["node-lost/0", WEB]);
}

#[test]
fn a_mute_is_in_no_backup_and_outlasts_a_restore() {
    let mut cluster = Cluster::new();
    let rows_before = cluster.store.view().backup_rows().count();
    cluster.run(mute(WEB, "known", HOUR_MS));
    assert_eq!(cluster.store.view().backup_rows().count(), rows_before);

    let finish = BackupCommand::Finish {
        id: 1,
        bytes: 0,
        scope: RestoreScope::All(Index(70)),
    };
    assert_eq!(cluster.run(Command::Backup(finish)), Outcome::Done);
    assert_eq!(cluster.muted_ids(), [WEB]);
}

#[test]
fn mutes_wait_until_all_servers_support_them() {
    for command in [mute(WEB, "known", HOUR_MS), unmute(WEB)] {
        let too_early = may_write(LEVEL_ADOPTED_DELETIONS, &command);
        assert!(matches!(too_early, Err(Refusal::Level { .. })));
        assert_eq!(may_write(LEVEL_OUTCOMES, &command), Ok(()));
    }
}

#[test]
fn a_mute_of_warnings_needs_its_own_level_and_keeps_its_scope_until_it_is_replaced() {
    let command = Command::System(SystemCommand::MuteWarning(Box::new(MuteSet {
        id: WEB.to_owned(),
        reason: "known".to_owned(),
        duration_ms: HOUR_MS,
    })));
    let too_early = may_write(LEVEL_OUTCOMES, &command);
    assert!(matches!(too_early, Err(Refusal::Level { .. })));

    let mut cluster = Cluster::new();
    for (command, expected) in [
        (command, MuteScope::Warnings),
        (mute(WEB, "known", HOUR_MS), MuteScope::All),
    ] {
        assert_eq!(cluster.run(command), Outcome::Done);
        let view = cluster.store.view();
        let scopes: Vec<_> = view.mutes(START_MS).map(|mute| mute.scope).collect();
        assert_eq!(scopes, [expected]);
    }
}
