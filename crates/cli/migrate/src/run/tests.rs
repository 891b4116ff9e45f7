//! The decisions of a move: a table, and a model of both clusters in which the command is killed.

use proptest::prelude::*;
use tribune_api::operator::mode::{Mode, ModeReport};

use super::decision::{
    Facts, Halt, Lead, Progress, RaftState, Saved, Stage, Step, Wait, check_undo, next,
};
use crate::servers::Liveness;

fn names(letters: &str) -> Vec<String> {
    letters.chars().map(String::from).collect()
}

/// `a` leads. In `servers`, each of a, b, c... is `+` running, `-` stopped or `?` unknown.
fn facts(servers: &str, voters: &str) -> Facts {
    let liveness = |sign| match sign {
        '+' => Liveness::Running,
        '-' => Liveness::Stopped,
        _ => Liveness::Unknown,
    };
    let raft = RaftState {
        server: "a".to_owned(),
        is_leader: true,
        term: 2,
        last_log_term: 2,
        last_log_index: 21,
        commit_index: 20,
        is_applied: true,
        voters: names(voters),
    };
    Facts {
        servers: names("abcde")
            .into_iter()
            .zip(servers.chars().map(liveness))
            .collect(),
        raft: servers.starts_with('+').then_some(raft),
        restored_index: Some(21),
        is_snapshot_trusted: true,
        has_tribune_leader: true,
        ..Facts::default()
    }
}

fn frozen(change: fn(&mut RaftState)) -> Facts {
    let mut facts = facts("+--", "abc");
    facts.raft.iter_mut().for_each(change);
    facts
}

#[test]
fn each_situation_has_its_step() {
    let a = || "a".to_owned();
    let lead = Lead {
        server: a(),
        term: 2,
        commit_index: 20,
    };
    let snapshot = Saved {
        commit_index: 20,
        last_log_index: 21,
        is_restored: false,
        is_verified: false,
    };
    let with = |saved| Progress {
        lead: Some(lead.clone()),
        saved,
    };
    let new = Progress::default();
    let led = with(None);
    let saved = with(Some(snapshot.clone()));
    let restored = with(Some(Saved {
        is_restored: true,
        ..snapshot
    }));
    let verified = with(Some(Saved {
        is_restored: true,
        is_verified: true,
        ..snapshot
    }));
    let two = facts("+-+", "abc");
    let gone = facts("---", "");
    let leaderless = |facts| Facts {
        has_tribune_leader: false,
        ..facts
    };
    let table = [
        (
            leaderless(two.clone()),
            &led,
            Step::Wait(Wait::NoTribuneLeader),
        ),
        (
            leaderless(frozen(|_| {})),
            &restored,
            Step::Wait(Wait::NoTribuneLeader),
        ),
        (facts("+++", "abc"), &new, Step::StopSpare("b".into())),
        (facts("+++", "ab"), &new, Step::StopSpare("c".into())),
        (
            facts("++", "abc"),
            &new,
            Step::Halt(Halt::UnknownVoter("c".into())),
        ),
        (facts("+", "a"), &new, Step::Halt(Halt::SoleVoter(a()))),
        (
            facts("+?+", "abc"),
            &led,
            Step::Wait(Wait::Silent("b".into())),
        ),
        (
            Facts {
                lingering: names("b"),
                ..two.clone()
            },
            &new,
            Step::Announce(names("b")),
        ),
        (
            Facts {
                raft: None,
                ..two.clone()
            },
            &led,
            Step::Wait(Wait::NoAnswer),
        ),
        (two.clone(), &new, Step::RecordLead(lead.clone())),
        (two.clone(), &led, Step::StopFollowers(names("c"))),
        (
            facts("+--++", "abcde"),
            &led,
            Step::StopFollowers(names("de")),
        ),
        (facts("+--++", "ade"), &led, Step::StopSpare("d".into())),
        (
            facts("+---+", "abcde"),
            &led,
            Step::StopFollowers(names("e")),
        ),
        (facts("+---+", "abcde"), &new, Step::Wait(Wait::NoLeader)),
        (facts("+--", "a"), &led, Step::Halt(Halt::SoleVoter(a()))),
        (frozen(|_| {}), &new, Step::Halt(Halt::NotLastLeader(a()))),
        (
            frozen(|raft| raft.last_log_term = 3),
            &led,
            Step::Halt(Halt::NotLastLeader(a())),
        ),
        (
            frozen(|raft| raft.commit_index = 0),
            &led,
            Step::Halt(Halt::NotLastLeader(a())),
        ),
        (
            frozen(|raft| raft.is_applied = false),
            &led,
            Step::Wait(Wait::Applying),
        ),
        (
            frozen(|raft| (raft.is_leader, raft.term) = (false, 9)),
            &led,
            Step::Save(snapshot.clone()),
        ),
        (frozen(|_| {}), &saved, Step::Restore),
        (
            frozen(|raft| raft.commit_index = 21),
            &restored,
            Step::Discard,
        ),
        (
            Facts {
                restored_index: None,
                ..frozen(|_| {})
            },
            &restored,
            Step::Restore,
        ),
        (frozen(|_| {}), &restored, Step::StopLeader(a())),
        (two.clone(), &verified, Step::Discard),
        (facts("-+-", ""), &verified, Step::Discard),
        (facts("?--", ""), &verified, Step::Wait(Wait::Silent(a()))),
        (gone.clone(), &restored, Step::Halt(Halt::NoSnapshot)),
        (
            Facts {
                is_snapshot_trusted: false,
                ..gone.clone()
            },
            &verified,
            Step::Halt(Halt::UnwatchedSnapshot),
        ),
        (gone.clone(), &verified, Step::Serve),
        (
            Facts {
                is_serving: true,
                ..gone
            },
            &verified,
            Step::Done,
        ),
        (
            Facts {
                is_serving: true,
                ..two
            },
            &new,
            Step::Halt(Halt::BothRun(names("ac"))),
        ),
    ];
    for (row, (facts, progress, step)) in table.into_iter().enumerate() {
        assert_eq!(next(&facts, progress), step, "row {row}");
    }
}

#[test]
fn an_undo_needs_tribunes_leader_once_it_was_asked_to_serve() {
    let report = |mode, index, has_leader| {
        Some(ModeReport {
            mode,
            index,
            has_leader,
            ..Default::default()
        })
    };
    for (stage, report, expected) in [
        (Stage::UnderWay, None, Ok(())),
        (Stage::UnderWay, report(Mode::Serving, 0, false), Ok(())),
        (
            Stage::UnderWay,
            report(Mode::Serving, 9, false),
            Err(Halt::HasServed),
        ),
        (
            Stage::UnderWay,
            report(Mode::Withdrawn, 9, true),
            Err(Halt::HasServed),
        ),
        (Stage::Switching, None, Err(Halt::MayHaveServed)),
        (
            Stage::Switching,
            report(Mode::Withdrawn, 5, false),
            Err(Halt::MayHaveServed),
        ),
        (Stage::Switching, report(Mode::Withdrawn, 5, true), Ok(())),
        (
            Stage::Complete,
            report(Mode::Withdrawn, 5, true),
            Err(Halt::HasServed),
        ),
    ] {
        assert_eq!(
            check_undo(stage, 5, report.as_ref()),
            expected,
            "{stage:?} {report:?}"
        );
    }
}

#[derive(Clone, Copy, Debug)]
enum Event {
    Step,
    /// The step has its effect on the clusters, but the command is killed before its journal.
    KilledStep,
    /// The server that was asked first stops.
    Stop,
    /// It leaves the configuration, and then stops.
    Leave,
    Write,
    /// The leader receives a vote that was sent before the follower stopped.
    LateCommit,
    Apply,
    Elect(usize),
    Start(usize),
    /// Autopilot removes dead servers.
    CleanUp,
    /// The command is killed, and Consul is started, written to, and stopped again.
    RunUnwatched,
}

/// Data is the number of writes that it contains.
#[derive(Debug, Default)]
struct World {
    all: Vec<String>,
    running: Vec<String>,
    voters: Vec<String>,
    asked: Vec<String>,
    leader: String,
    term: u64,
    committed: u64,
    applied: u64,
    has_vote_in_flight: bool,
    /// The leader has restarted, and no longer knows what is committed.
    has_restarted: bool,
    /// The command has not been killed since it verified the snapshot.
    is_watching: bool,
    file: u64,
    tribune: Option<u64>,
    is_serving: bool,
    progress: Progress,
}

impl World {
    fn has_quorum(&self) -> bool {
        self.voters
            .iter()
            .filter(|name| self.running.contains(name))
            .count()
            > self.voters.len() / 2
    }

    fn accepts_writes(&self) -> bool {
        self.has_quorum() && self.running.contains(&self.leader) && !self.has_restarted
    }

    fn observe(&self) -> Facts {
        let liveness = |name| {
            if self.running.contains(name) {
                Liveness::Running
            } else {
                Liveness::Stopped
            }
        };
        let server = self.running.iter().find(|name| **name == self.leader);
        let knows_all = server.is_some() && !self.has_restarted;
        let raft = server.or(self.running.first()).map(|server| RaftState {
            server: server.clone(),
            is_leader: self.accepts_writes(),
            term: self.term,
            last_log_term: self.term,
            last_log_index: self.committed,
            commit_index: if knows_all { self.committed } else { 0 },
            is_applied: self.applied == self.committed,
            voters: self.voters.clone(),
        });
        Facts {
            is_serving: self.is_serving,
            restored_index: self.tribune,
            servers: self
                .all
                .iter()
                .map(|name| (name.clone(), liveness(name)))
                .collect(),
            lingering: Vec::new(),
            raft,
            is_snapshot_trusted: self.is_watching,
            has_tribune_leader: true,
        }
    }

    fn step(&mut self, is_killed: bool) {
        let mut progress = self.progress.clone();
        match next(&self.observe(), &progress) {
            Step::StopSpare(name) => self.asked = vec![name],
            Step::StopFollowers(names) => self.asked = names,
            Step::RecordLead(lead) => progress.lead = Some(lead),
            Step::Save(saved) => (self.file, progress.saved) = (self.applied, Some(saved)),
            Step::Discard => progress.saved = None,
            Step::Restore => {
                self.tribune = Some(self.file);
                progress.saved.as_mut().unwrap().is_restored = true;
            }
            // Here the journal comes first.
            Step::StopLeader(name) if !is_killed => {
                progress.saved.as_mut().unwrap().is_verified = true;
                self.asked = vec![name];
                self.is_watching = true;
                self.has_vote_in_flight = false;
            }
            Step::Serve => {
                assert!(self.running.is_empty(), "Consul still runs: {self:?}");
                assert_eq!(
                    self.tribune,
                    Some(self.committed),
                    "writes are lost: {self:?}"
                );
                self.is_serving = true;
            }
            _ => {}
        }
        if is_killed {
            self.is_watching = false;
        } else {
            self.progress = progress;
        }
    }

    fn apply(&mut self, event: Event) {
        match event {
            Event::Step => self.step(false),
            Event::KilledStep => self.step(true),
            Event::Stop | Event::Leave if !self.asked.is_empty() => {
                let name = self.asked.remove(0);
                if matches!(event, Event::Leave) && self.accepts_writes() && name != self.leader {
                    self.voters.retain(|voter| *voter != name);
                }
                self.has_vote_in_flight = self.accepts_writes() && name != self.leader;
                self.running.retain(|running| *running != name);
            }
            Event::Write if self.accepts_writes() => self.committed += 1,
            Event::LateCommit if self.has_vote_in_flight => {
                self.committed += 1;
                self.has_vote_in_flight = false;
            }
            Event::Apply => self.applied = self.committed,
            Event::Elect(number) if self.has_quorum() => {
                let mut candidates = self.voters.clone();
                candidates.retain(|name| self.running.contains(name));
                self.leader = candidates[number % candidates.len()].clone();
                (self.term, self.committed) = (self.term + 1, self.committed + 1);
                self.has_restarted = false;
            }
            Event::Start(number) if !self.is_serving => {
                let name = self.all[number % self.all.len()].clone();
                if !self.running.contains(&name) {
                    self.has_restarted |= name == self.leader;
                    self.running.push(name);
                }
            }
            Event::RunUnwatched if self.running.is_empty() && !self.is_serving => {
                self.is_watching = false;
                self.committed += 1;
            }
            Event::CleanUp if self.accepts_writes() => {
                self.voters.retain(|name| self.running.contains(name));
            }
            _ => {}
        }
        assert!(
            !(self.is_serving && self.accepts_writes()),
            "both accept writes: {self:?}"
        );
    }
}

fn event() -> impl Strategy<Value = Event> {
    prop_oneof![
        12 => Just(Event::Step),
        6 => Just(Event::KilledStep),
        6 => Just(Event::Stop),
        1 => Just(Event::Leave),
        4 => Just(Event::Write),
        2 => Just(Event::LateCommit),
        3 => Just(Event::Apply),
        1 => (0..5_usize).prop_map(Event::Elect),
        1 => (0..5_usize).prop_map(Event::Start),
        1 => Just(Event::CleanUp),
        2 => Just(Event::RunUnwatched),
    ]
}

proptest! {
    #[test]
    fn no_kill_loses_a_write_or_leaves_two_clusters_and_the_move_can_be_finished(
        count in 2..=5_usize,
        events in prop::collection::vec(event(), 0..80),
    ) {
        let all = names(&"abcde"[..count]);
        let mut world = World {
            running: all.clone(),
            voters: all.clone(),
            all: all.clone(),
            leader: "a".to_owned(),
            term: 1,
            committed: 1,
            ..World::default()
        };
        events.into_iter().for_each(|event| world.apply(event));
        // The operator follows the advice of every refusal: start the servers again.
        (0..count).for_each(|number| world.apply(Event::Start(number)));
        (world.voters, world.asked) = (all, Vec::new());
        world.apply(Event::Elect(0));
        for _ in 0..15 {
            for event in [Event::Write, Event::Apply, Event::Step, Event::Stop] {
                world.apply(event);
            }
        }
        prop_assert!(world.is_serving, "{world:?}");
    }
}
