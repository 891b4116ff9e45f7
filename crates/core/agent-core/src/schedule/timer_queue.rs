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
    /// Nothing is due. The delay of this timer shows whether the machine was suspended.
    SuspendCheck,
    /// A check's new output is due for the catalog.
    Output(CheckId),
    /// An alias check reads its node.
    Follow(CheckId),
    /// A check that is held for flapping may be released.
    Reuse(CheckId),
    /// The comparison of the registrations with the catalog is due.
    FullSync,
    /// The items that the servers deny are written again.
    RetryDenied,
    /// Changes are saved to disk.
    Persist,
    /// Writes no longer wait for the first results of checks with an unknown status.
    FirstResults,
}

pub(crate) type TimerQueue = Deadlines<Timer>;

/// The TTL and removal timers, which must not advance while the machine is suspended. This relies
/// on the two variants being adjacent in `Timer`.
pub(crate) fn pausing(timers: &TimerQueue) -> impl Iterator<Item = (&Timer, &Duration)> {
    let from_first = timers.keys_from(Timer::Ttl(CheckId::default()));
    from_first.take_while(|(timer, _)| matches!(timer, Timer::Ttl(_) | Timer::Remove(_)))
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
