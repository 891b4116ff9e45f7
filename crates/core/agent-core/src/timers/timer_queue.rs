//! The timers of the agent's core, ordered by time.
//! Invariant: each [`Timer`] has at most one time. Setting it again replaces the old time.

use std::time::Duration;

use tribune_state::deadlines::Deadlines;
use tribune_state::ids::CheckId;

/// The purpose of a timer.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Timer {
    /// A check is due.
    Run(CheckId),
    /// A TTL check expires.
    Ttl(CheckId),
    /// A check has been critical for too long: its service is removed.
    Remove(CheckId),
    /// A frequent timer that triggers no work. If it fires much too late, the agent concludes that
    /// the machine was suspended.
    SuspendCheck,
    /// It is time to write a check's changed output to the catalog. If only the output has changed
    /// and not the status, that write is delayed by `check_update_interval`, so that not every run
    /// causes a Raft write.
    Output(CheckId),
    /// It is time for an alias check to read the health of the other node that it mirrors.
    Follow(CheckId),
    /// A flapping check may have been stable for long enough that its real status can be reported
    /// again.
    Reuse(CheckId),
    /// It is time for anti-entropy: a full comparison of the agent's services and checks with the
    /// catalog.
    FullSync,
    /// It is time to retry the catalog writes that the servers have denied for lack of ACL
    /// permissions.
    RetryDenied,
    /// It is time to save pending changes of services and checks to disk.
    Persist,
    /// After replacing a Consul agent, this agent pauses its writes to the catalog until the checks
    /// with an unknown status have run. This timer ends the pause if they take too long.
    FirstResults,
}

pub(crate) type TimerQueue = Deadlines<Timer>;

/// Returns the timers that must not advance while the machine is suspended: those for TTL checks,
/// and those that deregister critical services. This relies on `Timer::Ttl` and `Timer::Remove`
/// being adjacent variants.
pub(crate) fn pausing(timers: &TimerQueue) -> impl Iterator<Item = (&Timer, &Duration)> {
    // Timers sort by variant and then by id, and the default id is empty, so it sorts first.
    let lowest_ttl_timer = Timer::Ttl(CheckId::default());
    timers
        .keys_from(lowest_ttl_timer)
        .take_while(|(timer, _)| matches!(timer, Timer::Ttl(_) | Timer::Remove(_)))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn run(name: u8) -> Timer {
        Timer::Run(CheckId::from(name.to_string()))
    }

    proptest! {
        #[test]
        fn the_queue_agrees_with_a_sorted_list(
            steps in prop::collection::vec((0u8..6, 0u64..50, 0u8..4), 1..200),
        ) {
            let mut timers = TimerQueue::default();
            let mut plain: Vec<(Duration, Timer)> = Vec::new();
            for (name, at, verb) in steps {
                let (at, timer) = (Duration::from_secs(at), run(name));
                match verb {
                    0 | 1 => {
                        timers.set(timer.clone(), at);
                        plain.retain(|(_, other)| *other != timer);
                        plain.push((at, timer));
                    }
                    2 => {
                        timers.remove(&timer);
                        plain.retain(|(_, other)| *other != timer);
                    }
                    _ => {
                        plain.sort();
                        let due = plain.first().is_some_and(|(first, _)| *first <= at);
                        let expected = if due { Some(plain.remove(0)) } else { None };
                        prop_assert_eq!(timers.pop_expired(at), expected);
                    }
                }
                prop_assert_eq!(timers.earliest(), plain.iter().map(|(at, _)| *at).min());
            }
        }
    }
}
