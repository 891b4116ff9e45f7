//! Decides the next step of the way back. It is pure.
//!
//! Tribune has the true data until Consul's servers join the pool, and Consul from then on. So a
//! copy may be repeated while they are apart, and never afterwards.

use serde::{Deserialize, Serialize};
use tribune_api::operator::mode::Mode;

#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Facts {
    pub mode: Mode,
    /// False once either cluster has seen the other in its gossip pool.
    pub is_apart: bool,
    /// This process has restored into Consul once, while Tribune served.
    pub is_rehearsed: bool,
    /// This process has copied the final data, and Consul still has all of it. While its servers
    /// are apart, Consul sooner or later removes the nodes that it misses, and their sessions.
    pub is_copy_intact: bool,
    /// This process has given Consul's servers the gossip key of the pool.
    pub has_pool_key: bool,
}

/// The part that neither cluster remembers.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Progress {
    #[default]
    Prepared,
    /// Tribune was serving, and is then asked to stand by.
    Pausing,
    /// Consul has had Tribune's final data.
    Copied,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Step {
    Rehearse,
    /// Records `Pausing`, and then begins the gap.
    Pause,
    /// Records `Copied` afterwards.
    Copy,
    /// Also changes the gossip key of Consul's servers.
    Withdraw,
    Join,
    Halt(Halt),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum Halt {
    #[error(
        "Consul's servers are in the gossip pool without Tribune's data, and agents may use them. \
         Stop them at once, with -undo"
    )]
    JoinedEarly,
    #[error("Tribune is in standby for another reason, so its data may be out of date")]
    NotServing,
}

pub(super) fn next(facts: Facts, progress: Progress) -> Step {
    let is_serving = facts.mode == Mode::Serving;
    if !facts.is_apart && (is_serving || progress != Progress::Copied) {
        return Step::Halt(Halt::JoinedEarly);
    }
    if is_serving {
        return if facts.is_rehearsed { Step::Pause } else { Step::Rehearse };
    }
    if progress == Progress::Prepared {
        return Step::Halt(Halt::NotServing);
    }
    if facts.is_apart && !(facts.is_copy_intact && progress == Progress::Copied) {
        return Step::Copy;
    }
    if facts.mode == Mode::Withdrawn && facts.has_pool_key { Step::Join } else { Step::Withdraw }
}

/// Whether Tribune may serve again. `is_apart` is false if Consul does not answer.
pub(super) fn can_undo(is_apart: bool, progress: Progress) -> bool {
    is_apart || progress != Progress::Copied
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn each_situation_has_its_step() {
        use Mode::{Serving, Standby, Withdrawn};
        use Progress::{Copied, Pausing, Prepared};
        // The letters stand for apart, rehearsed, intact and key.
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
            (Withdrawn, "ak", Copied, Step::Copy),
            (Withdrawn, "aik", Copied, Step::Join),
            (Withdrawn, "", Copied, Step::Withdraw),
            (Withdrawn, "k", Copied, Step::Join),
        ] {
            let [is_apart, is_rehearsed, is_copy_intact, has_pool_key] =
                ['a', 'r', 'i', 'k'].map(|letter| letters.contains(letter));
            let facts = Facts { mode, is_apart, is_rehearsed, is_copy_intact, has_pool_key };
            assert_eq!(next(facts, progress), step, "{facts:?} {progress:?}");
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
                    (self.consul, facts.is_copy_intact) = (self.tribune, true);
                    self.progress = Progress::Copied;
                }
                Step::Withdraw => (facts.mode, facts.has_pool_key) = (Mode::Withdrawn, true),
                Step::Join => facts.is_apart = false,
                Step::Halt(halt) => unreachable!("{halt}: {self:?}"),
            }
            if is_killed {
                *facts = Facts { mode: facts.mode, is_apart: facts.is_apart, ..Facts::default() };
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
                match event {
                    0 if can_undo(world.facts.is_apart, world.progress) => {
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
