//! Reports of both ends against the counts, the history and the failing pairs.

use proptest::prelude::*;
use tribune_state::config_entry::WILDCARD;
use tribune_state::mesh_traffic::{CallSummary, Failing, ReceivedCalls, SentCalls};

use super::pairs::{CALLERS_MAX, DESTINATIONS_MAX, NAME_BYTES_MAX};
use super::*;

/// The start of an hour.
const EPOCH_S: u64 = 1_800_000_000;

fn at(second: u64) -> ClockReading {
    ClockReading {
        now: Duration::from_secs(second),
        wall_ms: (EPOCH_S + second) * 1000,
    }
}

/// The proxy of db reports calls of web, which took this long.
fn received(requests: u64, errors: u64, times_ms: &[u64]) -> CallReport {
    let calls = Calls {
        requests,
        errors,
        denied: 0,
        was_allowed: true,
    };
    let mut report = CallReport::of_counts("db", &[("web".into(), calls)]);
    for ms in times_ms {
        report.received[0]
            .latencies
            .add(Latencies::bucket_of(Duration::from_millis(*ms)), 1);
    }
    report
}

/// The proxy of web reports calls to db.
fn sent(calls: u64, unreached: u64, unanswered: u64) -> CallReport {
    let cause = Some(FailureCause::NoInstance);
    let destination = "db".to_owned();
    let sent = vec![SentCalls {
        destination,
        calls,
        unreached,
        unanswered,
        cause,
        ..SentCalls::default()
    }];
    CallReport {
        service: "web".into(),
        received: Vec::new(),
        sent,
    }
}

fn only_pair(traffic: &mut Traffic, second: u64) -> PairCalls {
    let mut pairs = traffic
        .list(at(second), &PairSelection::Service("DB".into()))
        .pairs;
    assert_eq!(pairs.len(), 1);
    pairs.remove(0)
}

/// The seconds of two minutes in which the pair is failing.
fn failing_seconds(reports_at: impl Fn(u64) -> Vec<CallReport>) -> Vec<u64> {
    let mut traffic = Traffic::default();
    let is_failing = |second: &u64| {
        reports_at(*second)
            .iter()
            .for_each(|report| traffic.add(at(*second), report));
        !traffic
            .list(at(*second), &PairSelection::Failing)
            .pairs
            .is_empty()
    };
    (0..120).filter(is_failing).collect()
}

#[test]
fn counts_last_a_minute_and_pairs_a_week() {
    let mut traffic = Traffic::default();
    for (second, was_allowed) in [(0, true), (5, false), (30, false)] {
        let calls = Calls {
            requests: 2,
            was_allowed,
            ..Calls::default()
        };
        traffic.add_counts(at(second), "db", &[("web".into(), calls)]);
    }
    let mut seen = |second| {
        traffic
            .list_counts(at(second))
            .pop()
            .map(|(.., calls)| (calls.requests, calls.was_allowed))
    };
    assert_eq!(
        [59, 60, 90, 700_000].map(&mut seen),
        [Some((6, true)), Some((2, true)), Some((0, true)), None]
    );
}

#[test]
fn calls_beyond_the_limits_are_counted_under_a_wildcard() {
    let mut traffic = Traffic::default();
    let calls = Calls {
        requests: 1,
        ..Calls::default()
    };
    let sources: Vec<_> = (0..CALLERS_MAX + 2)
        .map(|n| (n.to_string(), calls))
        .collect();
    traffic.add_counts(at(0), "db", &sources);
    traffic.add_counts(at(0), &"a".repeat(NAME_BYTES_MAX + 1), &sources[..1]);
    let others = traffic
        .list_counts(at(0))
        .into_iter()
        .filter(|pair| pair.1 == WILDCARD);
    let counts: Vec<_> = others.map(|(to, _, calls)| (to, calls.requests)).collect();
    assert_eq!(counts, [("*".to_owned(), 1), ("db".to_owned(), 2)]);
}

proptest! {
    #[test]
    fn each_call_counts_once(
        [good, error_responses, unreached, lost, late] in [0..5_u64, 0..5, 0..5, 0..5, 0..5],
    ) {
        let mut traffic = Traffic::default();
        let unanswered = lost + late;
        let arrived = good + error_responses + unanswered;
        let mut report = sent(arrived + unreached, unreached, unanswered);
        report.sent[0].error_responses = error_responses;
        traffic.add(at(1), &report);
        let mut report = received(arrived, error_responses + late, &[]);
        report.received[0].late_errors = late;
        traffic.add(at(2), &report);
        let CallSummary { requests, errors, .. } = only_pair(&mut traffic, 3).minute;
        prop_assert_eq!((requests, errors), (arrived + unreached, arrived + unreached - good));
    }
}

#[test]
fn calls_that_fail_at_both_ends_are_no_more_errors_than_calls() {
    let mut traffic = Traffic::default();
    traffic.add(at(1), &sent(4, 0, 4));
    traffic.add(at(2), &received(4, 4, &[]));
    let minute = only_pair(&mut traffic, 3).minute;
    assert_eq!((minute.requests, minute.errors), (4, 4));
}

#[test]
fn a_caller_counts_for_a_silent_destination_but_cannot_say_that_it_was_allowed() {
    let mut traffic = Traffic::default();
    traffic.add(at(1), &sent(100, 1, 1));
    let pair = only_pair(&mut traffic, 2);
    assert_eq!((pair.minute.requests, pair.minute.errors), (100, 2));
    assert!(!pair.was_allowed && !pair.is_received && pair.failing.is_none());
    assert!(traffic.list(at(3700), &PairSelection::All).pairs.is_empty());
}

#[test]
fn a_caller_reports_the_error_responses_of_a_destination_that_has_fallen_silent() {
    let returned = |errors| {
        let mut report = sent(errors, 0, 0);
        report.sent[0].error_responses = errors;
        report.sent[0].cause = None;
        report
    };
    let mut traffic = Traffic::default();
    traffic.add(at(1), &received(79, 0, &[]));
    traffic.add(at(5), &returned(9));
    let pair = only_pair(&mut traffic, 6);
    assert_eq!(pair.minute.errors, 9);
    assert_eq!(pair.failing.unwrap().cause, FailureCause::ErrorResponses);
    let two_at_both_ends = |second| match second {
        5 => vec![returned(2), received(2, 2, &[])],
        _ => Vec::new(),
    };
    assert_eq!(failing_seconds(two_at_both_ends), [0; 0]);
}

#[test]
fn a_caller_with_many_destinations_displaces_no_other_pair() {
    let mut traffic = Traffic::default();
    let mut flood = sent(1, 1, 0);
    let first = flood.sent.remove(0);
    for number in 0..DESTINATIONS_MAX + 5 {
        flood.sent.push(SentCalls {
            destination: number.to_string(),
            ..first.clone()
        });
    }
    traffic.add(at(0), &flood);
    traffic.add(at(0), &received(1, 0, &[]));
    traffic.add(at(0), &sent(1, 1, 0));
    let pairs = traffic.list(at(0), &PairSelection::All).pairs;
    assert_eq!(pairs.len(), DESTINATIONS_MAX + 2);
    assert_eq!(
        (&*pairs[0].destination, pairs[0].minute.errors),
        (WILDCARD, 5)
    );
    assert_eq!(only_pair(&mut traffic, 0).minute.errors, 1);
}

#[test]
fn a_destination_in_another_datacenter_is_another_service() {
    let mut traffic = Traffic::default();
    let mut remote = sent(5, 5, 0);
    remote.sent[0].datacenter = "dc2".into();
    traffic.add(at(1), &received(2, 0, &[]));
    traffic.add(at(1), &remote);
    assert_eq!(only_pair(&mut traffic, 2).minute.errors, 0);
    assert_eq!(
        traffic.list(at(2), &PairSelection::Failing).pairs[0].datacenter,
        "dc2"
    );
    assert_eq!(traffic.list_counts(at(2)).len(), 1);
}

#[test]
fn the_history_has_the_minutes_of_an_hour() {
    let mut traffic = Traffic::new(at(30).now);
    traffic.add(at(30), &received(2, 1, &[10, 10]));
    traffic.add(at(59), &received(1, 0, &[10]));
    traffic.add(at(130), &received(0, 0, &[]));
    traffic.add(at(200), &received(1, 0, &[1000]));
    let hour = only_pair(&mut traffic, 3599).hour.unwrap();
    let requests = hour
        .points
        .iter()
        .map(|(start_s, point)| (start_s - EPOCH_S, point.requests));
    assert_eq!(Vec::from_iter(requests), [(0, 3), (180, 1)]);
    let p50_us = Some(9216);
    let p99_us = Some(983_040);
    assert_eq!(
        hour.total,
        CallSummary {
            requests: 4,
            errors: 1,
            denied: 0,
            p50_us,
            p99_us
        }
    );
    assert_eq!(
        traffic.list(at(3599), &PairSelection::All).since_s,
        EPOCH_S + 30
    );
    assert_eq!(
        only_pair(&mut traffic, 3600).hour.unwrap().total.requests,
        1
    );
    assert_eq!(
        traffic.list(at(3600), &PairSelection::All).since_s,
        EPOCH_S + 60
    );
}

#[test]
fn a_clock_that_is_set_back_leaves_no_points_in_the_future() {
    let mut traffic = Traffic::default();
    traffic.add(at(600), &received(1, 0, &[]));
    let set_back = ClockReading {
        wall_ms: at(70).wall_ms,
        ..at(601)
    };
    traffic.add(set_back, &received(2, 0, &[]));
    let pair = traffic
        .list(set_back, &PairSelection::Service("db".into()))
        .pairs
        .remove(0);
    let starts: Vec<_> = pair
        .hour
        .unwrap()
        .points
        .iter()
        .map(|point| point.0)
        .collect();
    assert_eq!((starts, pair.minute.requests), (vec![EPOCH_S + 60], 3));
}

#[test]
fn a_full_history_drops_its_oldest_minutes_and_many_pairs_get_longer_steps() {
    let mut traffic = Traffic::default();
    let mut report = received(1, 0, &[1]);
    let first = report.received.remove(0);
    report.received.extend((0..300).map(|n| ReceivedCalls {
        source: n.to_string(),
        ..first.clone()
    }));
    (0..4).for_each(|minute| traffic.add(at(minute * 60), &report));
    let minute_bytes = traffic.hour.bytes() / 4;
    traffic.trim_history(3 * minute_bytes);
    let list = traffic.list(at(200), &PairSelection::Service("db".into()));
    let points = &list.pairs[0].hour.as_ref().unwrap().points;
    let requests = points
        .iter()
        .map(|(start_s, point)| (start_s - EPOCH_S, point.requests));
    assert_eq!((list.since_s - EPOCH_S, list.step_s), (60, 120));
    assert_eq!(Vec::from_iter(requests), [(0, 1), (120, 2)]);
}

#[test]
fn an_outage_is_failing_from_its_first_report_until_soon_after_its_last() {
    let seconds = failing_seconds(|second| match second {
        10 | 20 | 50 | 60 => vec![received(100, 0, &[])],
        22..=40 if second % 2 == 0 => vec![sent(20, 20, 0)],
        _ => Vec::new(),
    });
    assert_eq!(seconds, Vec::from_iter(22..45));
}

#[test]
fn a_failing_pair_keeps_its_start_and_has_its_latest_cause() {
    let mut traffic = Traffic::default();
    traffic.add(at(10), &received(3, 3, &[]));
    traffic.add(at(12), &sent(3, 3, 0));
    let failing = Failing {
        since_ms: at(10).wall_ms,
        cause: FailureCause::NoInstance,
    };
    assert_eq!(only_pair(&mut traffic, 13).failing, Some(failing));
}

#[test]
fn few_errors_or_a_small_share_are_no_trouble() {
    let two_errors = |second| Vec::from_iter((second == 5).then(|| sent(2, 2, 0)));
    assert_eq!(failing_seconds(two_errors), [0; 0]);
    // One instance of many fails all its calls.
    let one_instance = |second: u64| {
        let others = second.is_multiple_of(10).then(|| received(1000, 0, &[]));
        let broken = second.is_multiple_of(2).then(|| received(4, 4, &[]));
        others.into_iter().chain(broken).collect()
    };
    assert_eq!(failing_seconds(one_instance), [0; 0]);
}

#[test]
fn a_rare_caller_is_failing_between_its_calls_until_one_succeeds() {
    let seconds = failing_seconds(|second| match second {
        0 | 20 | 40 | 60 => vec![sent(1, 1, 0)],
        80 => vec![received(1, 0, &[])],
        _ => Vec::new(),
    });
    assert_eq!(seconds, Vec::from_iter(40..80));
}

#[test]
fn the_errors_of_an_earlier_proxy_last_until_its_next_report() {
    let mut traffic = Traffic::default();
    traffic.add_counts(at(10), "db", &received(9, 9, &[]).counts());
    let is_failing = [21, 22].map(|second| only_pair(&mut traffic, second).failing.is_some());
    assert_eq!(is_failing, [true, false]);
}

#[test]
fn a_destination_that_stops_reporting_no_longer_counts_its_calls() {
    let mut traffic = Traffic::default();
    traffic.add(at(0), &received(1, 0, &[]));
    traffic.add(at(60), &received(0, 0, &[]));
    traffic.add(at(170), &sent(1, 1, 0));
    let is_received = [180, 190].map(|second| only_pair(&mut traffic, second).is_received);
    assert_eq!(is_received, [true, false]);
}

#[test]
fn a_rare_caller_fails_from_its_third_call_until_a_minute_after_its_last() {
    let mut returned = sent(1, 0, 0);
    returned.sent[0].error_responses = 1;
    let failures = [
        vec![sent(1, 1, 0)],
        vec![returned, received(1, 1, &[])],
        vec![sent(1, 0, 1), received(1, 0, &[])],
        vec![received(1, 0, &[]), sent(1, 0, 1)],
    ];
    for reports in failures {
        let mut traffic = Traffic::default();
        let is_failing = |second: &u64| {
            if [100, 131, 162, 193].contains(second) {
                reports
                    .iter()
                    .for_each(|report| traffic.add(at(*second), report));
            }
            !traffic
                .list(at(*second), &PairSelection::Failing)
                .pairs
                .is_empty()
        };
        let seconds: Vec<_> = (0..400).filter(is_failing).collect();
        assert_eq!(seconds, Vec::from_iter(162..253), "{reports:?}");
    }
}
