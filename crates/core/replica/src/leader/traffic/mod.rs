//! Who calls whom in the mesh, and how those calls go. The proxy of a called service counts what
//! arrives, and repeats its callers each minute, so a new leader learns them again. The proxy of a
//! caller adds the calls that it got no response for, and stands in for a silent destination.

mod failures;
mod pairs;
mod series;
#[cfg(test)]
mod tests;

use std::sync::Arc;
use std::time::Duration;

use tribune_sorted::SortedMap;
use tribune_state::connect::{
    CallHistory, CallReport, Calls, FailureCause, Latencies, PairCalls, PairList, PairSelection,
    ReceivedCalls, SentCalls,
};

use self::failures::{Failures, Observation};
use self::pairs::{Pair, Pairs};
use self::series::{Counts, Series, Tally};

/// Enough for an hour of about 1,500 busy pairs. Beyond it, the oldest minutes are dropped.
const CALL_HISTORY_BYTES_MAX: usize = 32 << 20;
/// Beyond this, the last minute takes no more latencies. The number of pairs limits its counts.
const MINUTE_BYTES_MAX: usize = 16 << 20;
/// With more pairs, each point of a response covers several minutes.
const PAIRS_BY_MINUTE_MAX: u64 = 250;
/// Proxies report errors every two seconds, and older proxies every ten.
const ERRORS_REPEAT_WITHIN: Duration = Duration::from_secs(5);
const EARLIER_ERRORS_REPEAT_WITHIN: Duration = Duration::from_secs(12);
const CLEANUP_INTERVAL: Duration = Duration::from_secs(10);

#[derive(Debug, Default)]
pub(crate) struct Traffic {
    pairs: Pairs,
    failures: SortedMap<Arc<Pair>, Failures>,
    /// Every busy proxy reports within this time.
    recent: Series<1, 11>,
    minute: Series<10, 6>,
    /// Only this follows the wall clock, since people read its times.
    hour: Series<60, 60>,
    /// When this server began to lead.
    began: Duration,
    /// The wall time up to which minutes were dropped for lack of room.
    dropped_until_s: u64,
    next_cleanup: Duration,
}

/// The time by the replica's clock, and by the wall clock.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Moment {
    pub now: Duration,
    pub wall_ms: u64,
}

impl Traffic {
    pub fn new(now: Duration) -> Traffic {
        Traffic {
            began: now,
            ..Traffic::default()
        }
    }

    pub fn add(&mut self, at: Moment, report: &CallReport) {
        self.add_report(at, report, ERRORS_REPEAT_WITHIN);
    }

    /// Takes a report in the form of earlier versions.
    pub fn add_counts(&mut self, at: Moment, destination: &str, sources: &[(String, Calls)]) {
        let report = CallReport::of_counts(destination, sources);
        self.add_report(at, &report, EARLIER_ERRORS_REPEAT_WITHIN);
    }

    fn add_report(&mut self, at: Moment, report: &CallReport, repeats_within: Duration) {
        self.advance(at);
        let room = self.pairs.room_for(&report.service);
        for ReceivedCalls {
            source,
            calls,
            late_errors,
            latencies,
            cause,
        } in &report.received
        {
            let pair = Pair::local(&report.service, source);
            let pair = self.pairs.receive(at.now, pair, room, calls.was_allowed);
            let counts = Counts {
                received: calls.requests,
                error_responses: calls.errors,
                late_errors: *late_errors,
                denied: calls.denied,
                ..Counts::default()
            };
            let cause = cause.unwrap_or(FailureCause::ErrorResponses);
            self.count(
                at,
                pair,
                &Observation {
                    counts,
                    cause,
                    repeats_within,
                },
                Some(latencies),
            );
        }
        for sent in &report.sent {
            let SentCalls {
                calls,
                unreached,
                unanswered,
                cause,
                ..
            } = *sent;
            let pair = Pair {
                datacenter: sent.datacenter.clone(),
                ..Pair::local(&sent.destination, &report.service)
            };
            let pair = self.pairs.send(at.now, pair);
            let returned_errors = sent.error_responses;
            let counts = Counts {
                sent: calls,
                returned_errors,
                unreached,
                unanswered,
                ..Counts::default()
            };
            let cause = cause.unwrap_or(FailureCause::ErrorResponses);
            self.count(
                at,
                pair,
                &Observation {
                    counts,
                    cause,
                    repeats_within,
                },
                None,
            );
        }
        self.trim_history(CALL_HISTORY_BYTES_MAX);
    }

    fn trim_history(&mut self, bytes_max: usize) {
        while self.hour.bytes() > bytes_max
            && let Some(end_s) = self.hour.drop_oldest()
        {
            self.dropped_until_s = end_s;
        }
    }

    fn count(
        &mut self,
        at: Moment,
        pair: Arc<Pair>,
        seen: &Observation,
        timed: Option<&Latencies>,
    ) {
        if seen.counts == Counts::default() && timed.is_none_or(Latencies::is_empty) {
            return;
        }
        let has_room = self.minute.bytes() < MINUTE_BYTES_MAX;
        self.recent.add(at.now.as_secs(), &pair, seen.counts, None);
        self.minute.add(
            at.now.as_secs(),
            &pair,
            seen.counts,
            timed.filter(|_| has_room),
        );
        self.hour.add(at.wall_ms / 1000, &pair, seen.counts, timed);
        if seen.counts.errors() > 0 || self.failures.contains_key(&pair) {
            let recent = self.recent.total(&pair).counts;
            // The destination knows better why it returns errors, as long as it reports them.
            let is_echo = seen.counts.returned_errors == seen.counts.errors()
                && seen.counts.returned_errors > 0
                && recent.error_responses > 0;
            if !is_echo {
                self.failures
                    .entry(pair)
                    .or_default()
                    .observe(at, seen, recent);
            }
        }
    }

    fn advance(&mut self, at: Moment) {
        self.recent.advance(at.now.as_secs());
        self.minute.advance(at.now.as_secs());
        self.hour.advance(at.wall_ms / 1000);
        if at.now >= self.next_cleanup {
            self.next_cleanup = at.now + CLEANUP_INTERVAL;
            self.pairs.forget_silent(at.now);
            self.failures
                .retain(|_, failures| !failures.is_over(at.now));
        }
    }

    pub fn list(&mut self, at: Moment, selection: &PairSelection) -> PairList {
        self.advance(at);
        let failing = |pair: &Pair| self.failures.get(pair)?.current(at.now);
        let selected = self.pairs.select(|pair| match selection {
            PairSelection::All => true,
            PairSelection::Service(name) => pair.has(name),
            PairSelection::Failing => {
                failing(pair).is_some() || self.minute.total(pair).counts.denied > 0
            }
        });
        let step_s = 60 * (selected.len() as u64).div_ceil(PAIRS_BY_MINUTE_MAX).max(1);
        let has_history = matches!(selection, PairSelection::Service(_));
        let pairs = selected.into_iter().map(|(pair, sighting)| PairCalls {
            destination: pair.destination.clone(),
            datacenter: pair.datacenter.clone(),
            source: pair.source.clone(),
            is_received: sighting.is_reported(at.now),
            was_allowed: sighting.was_allowed,
            minute: self.minute.total(pair).summary(),
            failing: failing(pair),
            hour: has_history.then(|| self.history(pair, step_s).into()),
        });
        let now_s = at.wall_ms / 1000;
        let led_s = at.now.saturating_sub(self.began).as_secs();
        let kept_s = led_s.min(59 * 60 + now_s % 60);
        let since_s = now_s
            .saturating_sub(kept_s)
            .max(self.dropped_until_s.min(now_s));
        PairList {
            pairs: pairs.collect(),
            is_filtered: false,
            now_s,
            since_s,
            step_s,
        }
    }

    fn history(&self, pair: &Pair, step_s: u64) -> CallHistory {
        let mut points = SortedMap::<u64, Tally>::new();
        for (start_s, tally) in self.hour.steps(pair) {
            points
                .entry(start_s - start_s % step_s)
                .or_default()
                .add(tally);
        }
        let mut total = Tally::default();
        points.values().for_each(|tally| total.add(tally));
        let points = points
            .iter()
            .map(|(start_s, tally)| (*start_s, tally.summary()));
        CallHistory {
            total: total.summary(),
            points: points.collect(),
        }
    }

    /// Each destination and source with the calls of the last minute, for an earlier version.
    pub fn list_counts(&mut self, at: Moment) -> Vec<(String, String, Calls)> {
        let counts = |PairCalls {
                          destination,
                          source,
                          minute,
                          was_allowed,
                          ..
                      }| {
            let requests = minute.requests;
            let errors = minute.errors;
            let denied = minute.denied;
            (
                destination,
                source,
                Calls {
                    requests,
                    errors,
                    denied,
                    was_allowed,
                },
            )
        };
        let pairs = self.list(at, &PairSelection::All).pairs.into_iter();
        pairs
            .filter(|pair| pair.datacenter.is_empty())
            .map(counts)
            .collect()
    }
}
