//! The decisions, over weeks of simulated time.

use std::time::Duration;

use tribune_routes::settings::{DnsProvider, ProgramSettings, Propagation};

use super::ledger::{
    CLIENT_RETRY_ORDERS_MAX, FIRST_ORDERS_MAX, NAMES_WINDOW_MS, ORDERS_MAX, ORDERS_WINDOW_MS,
    RETRY_ORDERS_MAX,
};
use super::units::{HOUR_MS, MINUTE_MS, SECOND_MS};
use super::*;
use crate::error::AcmeError;
use crate::records::{ChallengeKind, Versioned};
use crate::snapshot::OrderLock;

const START_MS: u64 = 20_000 * DAY_MS;

fn issued(life_ms: u64) -> IssuedCertificate {
    IssuedCertificate::new(
        "01".to_owned(),
        START_MS..START_MS + life_ms,
        None,
        START_MS,
    )
}

fn invalid(challenge: ChallengeKind) -> AcmeError {
    AcmeError::Validation {
        challenge,
        reason: "no such host".to_owned(),
    }
}

fn with_certificate(snapshot: &mut Snapshot, name: &str, issued: IssuedCertificate) {
    let value = NameRecord {
        certificate: Some(issued),
        ..NameRecord::default()
    };
    snapshot
        .names
        .insert(name.to_owned(), Versioned { value, index: 1 });
}

fn failure(retry_after_ms: u64) -> AttemptContext<'static> {
    const NO_PORTS: &BTreeSet<u16> = &BTreeSet::new();
    AttemptContext {
        ports: NO_PORTS,
        was_early: false,
        retry_after_ms,
    }
}

fn dns_block(domain: &str) -> DnsSettings {
    DnsSettings {
        domains: vec![domain.to_owned()],
        provider: DnsProvider::Program(ProgramSettings {
            program: "hook".to_owned(),
            arguments: Vec::new(),
        }),
        resolvers: Vec::new(),
        follows_cnames: false,
        propagation: Propagation {
            is_checked: false,
            timeout: Duration::ZERO,
            delay: Duration::ZERO,
        },
    }
}

/// The balancer has been running since the start, and its clock is right.
fn steps(snapshot: &Snapshot, wanted: &[&str], now_ms: u64) -> Vec<String> {
    steps_after(snapshot, wanted, now_ms - START_MS, now_ms)
}

/// The balancer has seen the snapshot for `age_ms`, and its wall clock shows `now_ms`.
fn steps_after(snapshot: &Snapshot, wanted: &[&str], age_ms: u64, now_ms: u64) -> Vec<String> {
    let wanted = &wanted.iter().map(|name| (*name).to_owned()).collect();
    let mut observations = Observations::default();
    observations.ages.observe(snapshot, 0);
    observations.ages.observe(snapshot, age_ms);
    let observations = &observations;
    let input = PlanInput {
        wanted,
        snapshot,
        session: "own",
        new_names_max: 50,
        dns: &[dns_block("dns.test")],
        observations,
    };
    let plan = plan(&input, now_ms);
    plan.steps
        .iter()
        .map(|(step, name)| format!("{step:?} {name}"))
        .collect()
}

/// The most of these sorted times that lie in one window.
fn busiest(times_ms: &[u64], window_ms: u64) -> usize {
    let within = |(place, start): (usize, &u64)| {
        times_ms.partition_point(|time_ms| *time_ms < start + window_ms) - place
    };
    times_ms.iter().enumerate().map(within).max().unwrap()
}

#[test]
fn a_certificate_is_renewed_with_a_third_of_its_life_left() {
    for life_ms in [30 * SECOND_MS, 6 * DAY_MS, 90 * DAY_MS] {
        let mut snapshot = Snapshot::default();
        with_certificate(&mut snapshot, "a", issued(life_ms));
        let due_ms = START_MS + life_ms / 3 * 2;
        assert_eq!(steps(&snapshot, &["a"], due_ms - 1), [""; 0]);
        assert_eq!(steps(&snapshot, &["a"], due_ms), ["Renew a"]);
    }
}

#[test]
fn neither_backdating_nor_a_wrong_clock_delays_or_repeats_a_renewal() {
    let new =
        |validity_ms| IssuedCertificate::new(String::new(), validity_ms, None, START_MS).renew_ms;
    assert_eq!(
        new(START_MS - HOUR_MS..START_MS + 3 * MINUTE_MS),
        START_MS + 2 * MINUTE_MS
    );
    assert_eq!(
        new(START_MS - 100 * DAY_MS..START_MS - 10 * DAY_MS),
        START_MS + 30 * DAY_MS
    );
}

#[test]
fn renewals_come_before_new_names_and_a_lock_keeps_others_out() {
    let mut snapshot = Snapshot::default();
    with_certificate(&mut snapshot, "z", issued(3));
    for (name, session) in [("b", "other"), ("c", "own")] {
        let lock = OrderLock {
            session: session.to_owned(),
            index: 1,
            challenge: None,
        };
        snapshot.orders.insert(name.to_owned(), lock);
    }
    let steps = steps(&snapshot, &["a", "b", "c", "z"], START_MS + 2);
    assert_eq!(steps, ["Unlock c", "Renew z", "Order a"]);
}

#[test]
fn a_name_that_nobody_wants_is_not_renewed_and_is_forgotten_long_after_its_end() {
    let mut snapshot = Snapshot::default();
    with_certificate(&mut snapshot, "a.test", issued(90 * DAY_MS));
    let later = IssuedCertificate {
        not_before_ms: START_MS + 91 * DAY_MS,
        ..issued(181 * DAY_MS)
    };
    with_certificate(&mut snapshot, "b.test", later);
    assert_eq!(steps(&snapshot, &[], START_MS + 119 * DAY_MS), [""; 0]);
    assert_eq!(
        steps(&snapshot, &[], START_MS + 120 * DAY_MS),
        ["Forget a.test"]
    );
}

#[test]
fn a_name_that_never_validates_stays_within_the_limits_and_tries_both_challenges() {
    let allowed = [ChallengeKind::Http01, ChallengeKind::TlsAlpn01];
    let mut record = NameRecord::default();
    let mut times_ms = Vec::new();
    let mut used = Vec::new();
    for _ in 0..40 {
        let now_ms = record.retry_ms.max(START_MS);
        let challenge = record.order_challenges(&allowed)[0];
        record.begin(now_ms);
        record.fail(&invalid(challenge), failure(0), now_ms);
        assert_eq!(record.error.is_empty(), times_ms.is_empty());
        times_ms.push(now_ms);
        used.push(challenge);
    }
    assert_eq!(busiest(&times_ms, HOUR_MS), 5);
    assert_eq!(busiest(&times_ms[12..], DAY_MS), 1);
    assert_eq!(used, allowed.repeat(20));
    record.succeed(issued(DAY_MS));
    assert_eq!(
        (record.refusals, record.retry_ms, &*record.error),
        (0, 0, "")
    );
}

#[test]
fn balancers_that_crash_in_every_attempt_back_off_too() {
    let mut record = NameRecord::default();
    let mut attempts = 0;
    while record.retry_ms < START_MS + HOUR_MS {
        record.begin(record.retry_ms.max(START_MS));
        attempts += 1;
    }
    assert_eq!(attempts, 11);
}

#[test]
fn retry_after_lengthens_a_pause_but_never_shortens_it() {
    let pause_ms = |refusals, retry_after_ms| {
        let mut record = NameRecord {
            refusals,
            ..NameRecord::default()
        };
        record.fail(
            &AcmeError::Refusal(String::new()),
            failure(retry_after_ms),
            START_MS,
        );
        record.due_ms(0, START_MS) - START_MS
    };
    assert_eq!(pause_ms(0, 34 * HOUR_MS), 34 * HOUR_MS);
    assert_eq!(pause_ms(4, SECOND_MS), HOUR_MS);
    assert_eq!(pause_ms(0, u64::MAX), 7 * DAY_MS);
}

#[test]
fn any_number_of_names_stays_within_the_shared_limits() {
    let mut ledger = Ledger::default();
    let mut orders_ms = Vec::new();
    let mut names_ms = Vec::new();
    for now_ms in (START_MS..START_MS + 8 * HOUR_MS).step_by(20_000) {
        orders_ms.extend(
            ledger
                .add_order(OrderKind::Renewal, now_ms)
                .is_ok()
                .then_some(now_ms),
        );
    }
    for now_ms in (START_MS..START_MS + 20 * DAY_MS).step_by(3_600_000) {
        names_ms.extend(
            ledger
                .add_name(&now_ms.to_string(), 50, now_ms)
                .is_ok()
                .then_some(now_ms),
        );
    }
    assert_eq!(
        (busiest(&orders_ms, ORDERS_WINDOW_MS), orders_ms.len()),
        (ORDERS_MAX, 750)
    );
    assert_eq!(
        (busiest(&names_ms, NAMES_WINDOW_MS), names_ms.len()),
        (50, 150)
    );
    assert_eq!(
        (ledger.orders_ms.len(), ledger.new_names_ms.len()),
        (ORDERS_MAX, 50)
    );
}

#[test]
fn the_limit_on_new_names_holds_no_renewal_and_a_pause_holds_all() {
    let mut snapshot = Snapshot::default();
    with_certificate(&mut snapshot, "old", issued(3));
    (0..50).for_each(|name| {
        snapshot
            .ledger
            .add_name(&name.to_string(), 50, START_MS)
            .unwrap()
    });
    let wanted = ["7", "new", "old"];
    assert_eq!(
        steps(&snapshot, &wanted, START_MS + 2),
        ["Renew old", "Order 7"]
    );
    assert_eq!(
        steps(&snapshot, &wanted, START_MS + NAMES_WINDOW_MS).len(),
        3
    );
    snapshot.ledger.pause(MINUTE_MS, START_MS);
    assert_eq!(steps(&snapshot, &wanted, START_MS + MINUTE_MS - 1), [""; 0]);
}

#[test]
fn refused_names_leave_room_for_new_names_and_both_for_renewals() {
    let mut snapshot = Snapshot::default();
    with_certificate(&mut snapshot, "old", issued(3));
    let value = NameRecord {
        refusals: 1,
        ..NameRecord::default()
    };
    snapshot
        .names
        .insert("bad".to_owned(), Versioned { value, index: 1 });
    let mut steps_with = |orders: usize| {
        snapshot.ledger.orders_ms = vec![START_MS; orders];
        steps(&snapshot, &["bad", "new", "old"], START_MS + 2)
    };
    assert_eq!(
        steps_with(RETRY_ORDERS_MAX - 1),
        ["Renew old", "Order bad", "Order new"]
    );
    assert_eq!(steps_with(RETRY_ORDERS_MAX), ["Renew old", "Order new"]);
    assert_eq!(steps_with(FIRST_ORDERS_MAX), ["Renew old"]);
}

#[test]
fn a_refused_name_needs_room_among_the_new_names_and_is_forgotten_soon() {
    let mut snapshot = Snapshot::default();
    for (name, has_lost_key) in [("bad.test", false), ("lost.test", true)] {
        let value = NameRecord {
            refusals: 1,
            retry_ms: START_MS,
            has_lost_key,
            ..NameRecord::default()
        };
        snapshot
            .names
            .insert(name.to_owned(), Versioned { value, index: 1 });
    }
    (0..50).for_each(|name| {
        snapshot
            .ledger
            .add_name(&name.to_string(), 50, START_MS)
            .unwrap()
    });
    assert_eq!(
        steps(&snapshot, &["bad.test", "lost.test"], START_MS),
        ["Order lost.test"]
    );
    assert_eq!(steps(&snapshot, &[], START_MS + DAY_MS - 1), [""; 0]);
    assert_eq!(
        steps(&snapshot, &[], START_MS + DAY_MS),
        ["Forget bad.test"]
    );
}

#[test]
fn the_window_of_the_ca_moves_a_renewal_within_bounds() {
    let renew_ms = |window_ms| {
        let mut issued = issued(90 * DAY_MS);
        issued.follow_window(window_ms);
        issued.renew_ms
    };
    let day = |number: u64| START_MS + number * DAY_MS;
    assert!((day(10)..day(12)).contains(&renew_ms(day(10)..day(12))));
    assert_eq!(renew_ms(0..1), START_MS + HOUR_MS);
    assert_eq!(renew_ms(day(100)..day(101)), day(81));
    assert_eq!(renew_ms(day(12)..day(10)), day(60));
}

/// A name that the CA cannot reach, and one balancer that keeps trying it.
#[derive(Default)]
struct Unreachable {
    snapshot: Snapshot,
    observations: Observations,
    failures_ms: Vec<u64>,
}

impl Unreachable {
    fn next_ms(&self) -> u64 {
        let now_ms = self.failures_ms.last().copied().unwrap_or(START_MS);
        next_order("a", &self.snapshot, &self.observations, 50, now_ms)
            .at_ms
            .max(now_ms)
    }

    /// Fails the next attempt, and returns the challenge that it has used.
    fn fail(&mut self) -> ChallengeKind {
        let now_ms = self.next_ms();
        let record = &mut self.snapshot.names.entry("a".to_owned()).or_default().value;
        let early = self.observations.early_retry("a", record);
        let challenge = early.and_then(|early| early.challenge).or(record.challenge);
        let challenge = challenge.unwrap_or(ChallengeKind::Http01);
        let ports = &self.observations.ports;
        record.begin(now_ms);
        let failure = AttemptContext {
            ports,
            was_early: early.is_some(),
            retry_after_ms: 0,
        };
        record.fail(&invalid(challenge), failure, now_ms);
        self.failures_ms.push(now_ms);
        challenge
    }

    fn after_failures(count: usize) -> Unreachable {
        let mut name = Unreachable::default();
        for _ in 0..count {
            name.fail();
        }
        name
    }

    fn pause_ms(&self) -> u64 {
        self.next_ms() - self.failures_ms.last().unwrap()
    }
}

#[test]
fn a_balancer_that_gets_port_80_or_443_retries_at_once_but_only_once() {
    for failures in [2, 5, 20] {
        let mut name = Unreachable::after_failures(failures);
        name.observations.ports = [8081, 8444].into();
        assert!(name.pause_ms() >= 2 * MINUTE_MS);
        name.observations.ports = [443].into();
        assert_eq!(name.pause_ms(), 0, "{failures}");
        assert_eq!(name.fail(), ChallengeKind::TlsAlpn01);
        assert!(name.pause_ms() >= 10 * MINUTE_MS);
    }
}

#[test]
fn a_client_that_asks_for_the_certificate_ends_the_pause_and_both_challenges_get_a_turn() {
    let mut name = Unreachable::after_failures(20);
    assert_eq!(name.pause_ms(), DAY_MS);
    name.observations.visited.insert("a".to_owned());
    for challenge in [ChallengeKind::TlsAlpn01, ChallengeKind::Http01] {
        assert_eq!(name.pause_ms(), 3 * SECOND_MS);
        assert_eq!(name.fail(), challenge);
    }
}

#[test]
fn clients_before_a_move_of_the_ports_leave_a_validation_for_it() {
    for failures in 1..150 {
        let mut name = Unreachable::default();
        name.observations.ports = [8080, 8443].into();
        name.observations.visited.insert("a".to_owned());
        for _ in 0..failures {
            name.fail();
        }
        name.observations.ports = [80, 443].into();
        assert_eq!(name.pause_ms(), 0, "{failures}");
    }
}

#[test]
fn clients_before_a_move_of_the_ports_leave_orders_for_it() {
    let mut name = Unreachable::after_failures(2);
    name.observations.visited.insert("a".to_owned());
    name.snapshot.ledger.orders_ms = vec![START_MS; CLIENT_RETRY_ORDERS_MAX];
    let now_ms = START_MS + MINUTE_MS;
    let is_held = |name: &Unreachable| {
        next_order("a", &name.snapshot, &name.observations, 50, now_ms)
            .delay
            .is_some()
    };
    assert!(is_held(&name));
    name.observations.ports = [443].into();
    assert!(!is_held(&name));
    assert_eq!(name.pause_ms(), 0);
}

#[test]
fn endless_clients_and_restarts_stay_within_both_limits_on_failed_validations() {
    let mut name = Unreachable::default();
    name.observations.visited.insert("a".to_owned());
    // The CA counts in two buckets, each with the time at which it is empty again.
    let mut buckets = [(5, 12 * MINUTE_MS, 0), (1152, DAY_MS, 0)];
    for ports in [[8080], [80], [443]].into_iter().cycle().take(3000) {
        name.observations.ports = ports.into();
        name.fail();
        let now_ms = *name.failures_ms.last().unwrap();
        for (capacity, refill_ms, empty_ms) in &mut buckets {
            *empty_ms = now_ms.max(*empty_ms) + *refill_ms;
            assert!(
                *empty_ms - now_ms <= *capacity * *refill_ms,
                "{}",
                name.failures_ms.len()
            );
        }
    }
}

#[test]
fn only_a_failed_validation_is_retried_early_and_never_before_retry_after() {
    let observations = Observations {
        ports: [80].into(),
        ..Observations::default()
    };
    let early_ms = |error: AcmeError| {
        let mut record = NameRecord::default();
        record.fail(&error, failure(HOUR_MS), START_MS);
        observations
            .early_retry("a", &record)
            .map(|early| early.at_ms)
    };
    assert_eq!(
        early_ms(invalid(ChallengeKind::Http01)),
        Some(START_MS + HOUR_MS)
    );
    assert_eq!(early_ms(AcmeError::Refusal(String::new())), None);
}

#[test]
fn an_early_retry_does_not_wait_behind_the_orders_that_have_failed() {
    let mut name = Unreachable::after_failures(2);
    name.snapshot.ledger.orders_ms = vec![START_MS; RETRY_ORDERS_MAX];
    name.observations.ports = [80].into();
    assert_eq!(name.pause_ms(), 0);
}

#[test]
fn a_clock_that_is_far_ahead_deletes_nothing() {
    let mut snapshot = Snapshot::default();
    with_certificate(&mut snapshot, "valid.test", issued(90 * DAY_MS));
    let value = NameRecord {
        refusals: 1,
        retry_ms: START_MS,
        ..NameRecord::default()
    };
    snapshot
        .names
        .insert("failing.test".to_owned(), Versioned { value, index: 1 });
    let wrong_ms = START_MS + 1000 * DAY_MS;
    assert_eq!(steps_after(&snapshot, &[], DAY_MS - 1, wrong_ms), [""; 0]);
    assert_eq!(
        steps_after(&snapshot, &[], DAY_MS, wrong_ms),
        ["Forget failing.test"]
    );
}

#[test]
fn times_from_a_clock_that_was_far_ahead_delay_no_order() {
    let wrong_ms = START_MS + 1000 * DAY_MS;
    let mut snapshot = Snapshot::default();
    let validity_ms = START_MS..START_MS + 90 * DAY_MS;
    with_certificate(
        &mut snapshot,
        "old",
        IssuedCertificate::new(String::new(), validity_ms, None, wrong_ms),
    );
    let mut value = NameRecord {
        refusals: 1,
        ..NameRecord::default()
    };
    value.begin(wrong_ms);
    value.fail(&invalid(ChallengeKind::Http01), failure(0), wrong_ms);
    snapshot
        .names
        .insert("new".to_owned(), Versioned { value, index: 1 });
    snapshot.ledger.orders_ms = vec![wrong_ms; ORDERS_MAX];
    snapshot.ledger.pause(HOUR_MS, wrong_ms);
    let wanted = ["new", "old"];
    assert_eq!(steps(&snapshot, &wanted, START_MS + MINUTE_MS), [""; 0]);
    assert_eq!(
        steps(&snapshot, &wanted, START_MS + 2 * MINUTE_MS),
        ["Order new"]
    );
    assert_eq!(
        steps(&snapshot, &wanted, START_MS + 60 * DAY_MS),
        ["Renew old", "Order new"]
    );
}

#[test]
fn txt_records_are_removed_once_no_order_needs_them_by_a_balancer_with_their_provider() {
    let mut snapshot = Snapshot::default();
    for name in [
        "*.dns.test",
        "busy.dns.test",
        "failed.dns.test",
        "other.test",
    ] {
        let published = Versioned::default();
        snapshot.dns_records.insert(name.to_owned(), published);
    }
    let lock = OrderLock {
        session: "another".to_owned(),
        index: 1,
        challenge: None,
    };
    snapshot.orders.insert("busy.dns.test".to_owned(), lock);
    let failed = snapshot.dns_records.get_mut("failed.dns.test").unwrap();
    failed.value.postpone(START_MS);

    assert_eq!(steps(&snapshot, &[], START_MS), ["CleanUp *.dns.test"]);
    // An order that is due comes first, because it may continue with the same record.
    assert_eq!(
        steps(&snapshot, &["*.dns.test"], START_MS + MINUTE_MS),
        [
            "Order *.dns.test",
            "CleanUp *.dns.test",
            "CleanUp failed.dns.test"
        ]
    );
}

#[test]
fn failed_dns_validations_stay_within_the_limit_and_are_never_retried_early() {
    let error = AcmeError::DnsValidation("no TXT record".to_owned());
    let observations = Observations {
        ports: [80, 443].into(),
        visited: ["a.test".to_owned()].into(),
        ..Observations::default()
    };
    let mut record = NameRecord::default();
    let mut now_ms = START_MS;
    while now_ms < START_MS + HOUR_MS {
        record.begin(now_ms);
        record.fail(&error, failure(0), now_ms);
        assert_eq!(observations.early_retry("a.test", &record), None);
        now_ms = record.retry_ms;
    }
    assert_eq!((record.refusals, record.challenge), (5, None));
}
