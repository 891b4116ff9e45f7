//! Decides the next step of `migrate back`, which moves a datacenter from Tribune back to Consul.
//! This module does no I/O.
//!
//! The steps are: rehearse the copy, pause Tribune's writes (`Mode::Standby`), copy the data to
//! Consul, hide Tribune's servers (`Mode::Withdrawn`), and join Consul's servers to the gossip
//! pool.
//!
//! Tribune's data is authoritative until Consul's servers join the gossip pool, and Consul's data
//! from then on. So the copy from Tribune to Consul may be repeated while those servers are *apart*
//! from the pool, and never afterwards.

use serde::{Deserialize, Serialize};
use tribune_api::operator::mode::{Mode, ModeReport};

/// The current state of a migration from Tribune back to Consul, from which `next` decides what to
/// do. It is observed afresh before each step.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Facts {
    /// Whether Tribune's cluster accepts writes, and whether its servers are hidden from Consul's
    /// agents.
    pub mode: Mode,
    /// True while Consul's servers have not joined Tribune's gossip pool, so that neither side has
    /// the other in its member list.
    pub is_apart: bool,
    /// True once this process has made a trial restore of a Tribune snapshot into Consul. `migrate
    /// back` does that while Tribune still accepts writes, to find out before the outage begins
    /// whether Consul accepts the data.
    pub is_rehearsed: bool,
    /// True if this process has restored Tribune's final snapshot into Consul, and Consul still has
    /// all the nodes and sessions from that snapshot.
    ///
    /// Consul can lose them while its servers are outside the agents' gossip pool. The servers then
    /// take the agents to be gone, and after a while they delete the agents' nodes and sessions.
    pub is_copy_intact: bool,
}

/// How far `migrate back` has come. The command saves this in a file, because it cannot find it out
/// from Consul or Tribune after a restart.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Progress {
    /// `migrate back` has not begun to pause Tribune's writes.
    #[default]
    Prepared,
    /// `migrate back` is about to make Tribune refuse writes, or has already done so. This is saved
    /// to disk before the request is sent.
    Pausing,
    /// The snapshot taken after Tribune stopped accepting writes has been restored into Consul at
    /// least once.
    Copied,
    /// The operator has run `migrate back -undo`, to cancel the return to Consul and stay with
    /// Tribune. That command has begun to stop Consul's servers.
    ///
    /// At that point, Tribune's data had already been restored into those servers, but they had not
    /// joined the agents' gossip pool.
    Undoing,
    /// Consul's servers have received Tribune's data and joined the gossip pool. This state stays
    /// even if they later lose contact with the pool.
    Joined,
}

impl Progress {
    /// True if Consul's servers may already be in the gossip pool. `migrate back` joins them to the
    /// pool only after copying Tribune's data to them.
    pub fn may_be_in_pool(self) -> bool {
        matches!(self, Progress::Copied | Progress::Joined)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Step {
    /// Tests that Consul accepts Tribune's data, by restoring a snapshot into Consul while Tribune
    /// still accepts writes. Also gives Consul's servers the agents' gossip encryption keys.
    Rehearse,
    /// Makes Tribune refuse writes, so that the snapshot for Consul will not miss any.
    /// `Progress::Pausing` is saved to disk first. If the command is killed, its next run then
    /// knows why Tribune refuses writes.
    Pause,
    /// Restores Tribune's final snapshot into Consul, and then records `Progress::Copied`.
    Copy,
    /// Makes Tribune's servers advertise themselves in gossip as clients. Consul's agents then stop
    /// sending them requests, and will use Consul's servers once those have joined.
    Withdraw,
    /// Joins Consul's servers to the gossip pool, and then records `Progress::Joined`.
    Join,
    /// Stops with an error, because it is not safe to continue.
    Halt(Halt),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum Halt {
    #[error(
        "Consul's servers are in the gossip pool without Tribune's data, and agents may use them. \
         Stop them at once, with -undo"
    )]
    JoinedEarly,
    #[error(
        "Tribune is in standby, and not for a way back from this directory. To begin or continue a \
         move, use `migrate run`. To give up an unfinished one, use `migrate run -undo`"
    )]
    NotServing,
}

/// Returns the step to take, given the observed `facts` and the recorded `progress`.
pub(super) fn next(facts: Facts, progress: Progress) -> Step {
    let is_serving = facts.mode == Mode::Serving;
    if has_joined_early(facts, progress) {
        return Step::Halt(Halt::JoinedEarly);
    }
    if is_serving {
        return if facts.is_rehearsed {
            Step::Pause
        } else {
            Step::Rehearse
        };
    }
    if progress == Progress::Prepared {
        return Step::Halt(Halt::NotServing);
    }
    let consul_has_data = match progress {
        Progress::Joined => true,
        Progress::Copied => facts.is_copy_intact,
        Progress::Prepared | Progress::Pausing | Progress::Undoing => false,
    };
    if facts.is_apart && !consul_has_data {
        return Step::Copy;
    }
    if facts.mode == Mode::Withdrawn {
        Step::Join
    } else {
        Step::Withdraw
    }
}

/// Returns true if Consul's servers are in the gossip pool too early: while Tribune still accepts
/// writes, or before they have received Tribune's data.
fn has_joined_early(facts: Facts, progress: Progress) -> bool {
    let is_join_expected = facts.mode != Mode::Serving && progress.may_be_in_pool();
    !facts.is_apart && !is_join_expected
}

/// Returns true if Consul's servers have not yet joined the agents' gossip pool, which is the step
/// by which they take over from Tribune's servers.
pub(super) fn is_before_join(facts: Facts, progress: Progress) -> bool {
    facts.is_apart && progress != Progress::Joined
}

/// Returns true if `migrate back` can rely on `report.mode`, in which one Tribune server says
/// whether its cluster accepts writes.
///
/// A server without a leader may report an outdated mode. That is dangerous once Tribune's data has
/// been copied to Consul, because Consul may already have taken over and accepted new writes. The
/// outdated mode would suggest that Tribune is still in charge, and acting on it could lose those
/// writes.
pub(super) fn can_believe(report: &ModeReport, progress: Progress) -> bool {
    let is_before_copy = matches!(progress, Progress::Prepared | Progress::Pausing);
    is_before_copy || report.has_leader || report.mode == Mode::Withdrawn
}

/// Whether the Consul servers that were started for `migrate back` have made contact with Tribune's
/// gossip pool. `migrate back -undo` needs to know, because after such a contact Consul may have
/// accepted writes, which the undo would lose.
///
/// This value is never saved. It is determined again each time, by asking the clusters.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Contact {
    /// Consul's servers are running, but have not joined Tribune's gossip pool. Neither side lists
    /// any member of the other.
    Apart,
    /// Consul's servers have joined Tribune's gossip pool, so agents may have sent them writes. We
    /// see this when one side has the other in its member list. A member that has failed since
    /// counts too, because the writes may have happened before it failed.
    Joined,
    /// Consul's servers do not answer, and Tribune's pool does not list them.
    Silent,
}

/// Whether `migrate back -undo` can hand the datacenter back to Tribune without losing a write that
/// Consul has accepted.
pub(super) fn can_undo(mode: Mode, contact: Contact, progress: Progress) -> bool {
    // `migrate back -undo` loses Consul's writes when it makes Tribune serve the datacenter in
    // place of Consul. If Tribune is already serving, there is no such switch, so the undo is
    // allowed even if Consul's servers have joined the gossip pool.
    let is_serving = mode == Mode::Serving;
    match progress {
        Progress::Prepared | Progress::Pausing => true,
        Progress::Joined => is_serving,
        Progress::Copied => match contact {
            Contact::Apart => true,
            Contact::Joined => is_serving,
            // Consul's servers are unreachable, so we cannot ask them whether they have joined the
            // gossip pool and accepted writes. But `migrate back` lets them join only after it has
            // put Tribune into `Mode::Withdrawn`. In any other mode, we assume that they have not.
            Contact::Silent => mode != Mode::Withdrawn,
        },
        Progress::Undoing => match contact {
            Contact::Apart | Contact::Silent => true,
            Contact::Joined => is_serving,
        },
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn each_situation_has_its_step() {
        use Mode::{Serving, Standby, Withdrawn};
        use Progress::{Copied, Joined, Pausing, Prepared};
        // The letters stand for apart, rehearsed and intact.
        for (mode, letters, progress, step) in [
            (Serving, "a", Prepared, Step::Rehearse),
            (Serving, "ar", Prepared, Step::Pause),
            (Serving, "ari", Copied, Step::Pause),
            (Serving, "r", Prepared, Step::Halt(Halt::JoinedEarly)),
            (Serving, "", Copied, Step::Halt(Halt::JoinedEarly)),
            (Withdrawn, "a", Prepared, Step::Halt(Halt::NotServing)),
            (Standby, "a", Pausing, Step::Copy),
            (Standby, "ai", Pausing, Step::Copy),
            (Standby, "", Pausing, Step::Halt(Halt::JoinedEarly)),
            (Standby, "ai", Copied, Step::Withdraw),
            (Withdrawn, "a", Copied, Step::Copy),
            (Withdrawn, "ai", Copied, Step::Join),
            (Standby, "", Copied, Step::Withdraw),
            (Withdrawn, "", Copied, Step::Join),
            (Withdrawn, "a", Joined, Step::Join),
        ] {
            let [is_apart, is_rehearsed, is_copy_intact] =
                ['a', 'r', 'i'].map(|letter| letters.contains(letter));
            let facts = Facts {
                mode,
                is_apart,
                is_rehearsed,
                is_copy_intact,
            };
            assert_eq!(next(facts, progress), step, "{facts:?} {progress:?}");
        }
    }

    #[test]
    fn only_the_first_join_ends_the_gap() {
        for (is_apart, progress, expected) in [
            (true, Progress::Copied, true),
            (false, Progress::Copied, false),
            (true, Progress::Joined, false),
        ] {
            let facts = Facts {
                is_apart,
                ..Facts::default()
            };
            assert_eq!(
                is_before_join(facts, progress),
                expected,
                "{facts:?} {progress:?}"
            );
        }
    }

    #[test]
    fn an_undo_is_refused_if_consul_may_have_accepted_writes() {
        for (mode, contact, progress, expected) in [
            (Mode::Standby, Contact::Joined, Progress::Pausing, true),
            (Mode::Standby, Contact::Silent, Progress::Copied, true),
            (Mode::Standby, Contact::Joined, Progress::Copied, false),
            (Mode::Withdrawn, Contact::Apart, Progress::Copied, true),
            (Mode::Withdrawn, Contact::Silent, Progress::Copied, false),
            (Mode::Withdrawn, Contact::Silent, Progress::Undoing, true),
            (Mode::Withdrawn, Contact::Joined, Progress::Undoing, false),
            (Mode::Withdrawn, Contact::Apart, Progress::Joined, false),
        ] {
            assert_eq!(
                can_undo(mode, contact, progress),
                expected,
                "{contact:?} {progress:?}"
            );
        }
    }

    #[test]
    fn after_the_copy_only_a_withdrawal_is_believed_without_a_leader() {
        for (mode, has_leader, progress, expected) in [
            (Mode::Serving, false, Progress::Pausing, true),
            (Mode::Serving, false, Progress::Copied, false),
            (Mode::Standby, false, Progress::Copied, false),
            (Mode::Serving, false, Progress::Undoing, false),
            (Mode::Withdrawn, false, Progress::Copied, true),
            (Mode::Serving, true, Progress::Copied, true),
        ] {
            let report = ModeReport {
                mode,
                has_leader,
                ..ModeReport::default()
            };
            assert_eq!(
                can_believe(&report, progress),
                expected,
                "{report:?} {progress:?}"
            );
        }
    }

    /// Data is the number of writes that it contains.
    #[derive(Debug, Default)]
    struct World {
        facts: Facts,
        progress: Progress,
        acknowledged: u64,
        tribune: u64,
        consul: u64,
    }

    impl World {
        /// A kill comes between the step's effect on a cluster and its journal entry.
        fn step(&mut self, is_killed: bool) {
            let facts = &mut self.facts;
            match next(*facts, self.progress) {
                Step::Rehearse => (self.consul, facts.is_rehearsed) = (self.tribune, true),
                Step::Pause if is_killed => self.progress = Progress::Pausing,
                Step::Pause => (self.progress, facts.mode) = (Progress::Pausing, Mode::Standby),
                Step::Copy if is_killed => self.consul = self.tribune,
                Step::Copy => {
                    self.consul = self.tribune;
                    facts.is_copy_intact = true;
                    self.progress = Progress::Copied;
                }
                Step::Withdraw => facts.mode = Mode::Withdrawn,
                Step::Join if is_killed => facts.is_apart = false,
                Step::Join => (self.progress, facts.is_apart) = (Progress::Joined, false),
                Step::Halt(halt) => unreachable!("{halt}: {self:?}"),
            }
            if is_killed {
                *facts = Facts {
                    mode: facts.mode,
                    is_apart: facts.is_apart,
                    ..Facts::default()
                };
            }
        }

        fn write(&mut self) {
            let data = match (self.facts.mode == Mode::Serving, self.facts.is_apart) {
                (true, true) => &mut self.tribune,
                (false, false) => &mut self.consul,
                (false, true) => return,
                (true, false) => unreachable!("both accept writes: {self:?}"),
            };
            assert_eq!(*data, self.acknowledged, "writes are lost");
            (*data, self.acknowledged) = (*data + 1, *data + 1);
        }
    }

    proptest! {
        #[test]
        fn no_kill_or_undo_loses_a_write(events in prop::collection::vec(0..8, 0..40)) {
            let start = Facts { is_apart: true, ..Facts::default() };
            let mut world = World { facts: start, ..World::default() };
            for event in events.into_iter().chain([7; 5]) {
                let contact = if world.facts.is_apart { Contact::Apart } else { Contact::Joined };
                match event {
                    0 if can_undo(world.facts.mode, contact, world.progress) => {
                        (world.facts, world.progress) = (start, Progress::Prepared);
                        world.consul = 0;
                    }
                    _ => world.step(event < 3),
                }
                world.write();
            }
            prop_assert!(!world.facts.is_apart);
        }
    }
}
