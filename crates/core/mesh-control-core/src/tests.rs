//! Who may connect, and what the roster says of a proxy. The simulator's world `mesh` tests
//! updaters.

use serde_json::json;
use tribune_api::service::NodeService;
use tribune_mesh_model::Registration;
use tribune_mesh_model::outcomes::{Cause, Failure, TokenUse};
use tribune_mesh_model::stream::{Update, fails_calls};
use tribune_state::Permissions;
use tribune_state::acl::Denial;

use super::*;
use crate::roster::index::ConnectionIndex;

const END_S: u64 = 5000;

fn sidecar_of(service: &str) -> Registration {
    let proxy = json!({ "DestinationServiceName": service });
    let json = json!({ "ID": "proxy", "Kind": "connect-proxy", "Port": 21000, "Proxy": proxy });
    let service: NodeService = serde_json::from_slice(json.to_string().as_bytes()).unwrap();
    service.try_into().unwrap()
}

fn applicant() -> ConnectingProxy {
    ConnectingProxy {
        id: "proxy".into(),
        registration: Some(sidecar_of("db")),
        permissions: Ok(Permissions::All),
        token: [1; 32],
        is_running: true,
        confirms_plans: true,
    }
}

/// The proxy has been sent one plan and a certificate at the time 0.
fn with_proxy() -> (Roster, ConnectionId, UpdaterStatus) {
    let mut roster = Roster::default();
    let Admission {
        connection,
        registration,
        status,
    } = roster.admit(applicant(), 0, 14).unwrap();
    let status = UpdaterStatus {
        version: status.version + 1,
        certificate_end_s: END_S,
        ..status
    };
    roster.update(connection, &registration, &status, 0);
    (roster, connection, status)
}

#[test]
fn a_deleted_token_gets_only_back_what_it_had() {
    let saved = serde_json::to_vec(&with_proxy().0.records()).unwrap();
    let deleted = || ConnectingProxy {
        permissions: Err(Denial::UnknownToken),
        ..applicant()
    };
    let admit = |applicant, now_s| {
        let mut roster = Roster::restore(serde_json::from_slice(&saved).unwrap(), now_s);
        roster
            .admit(applicant, now_s, 0)
            .map(|admission| admission.status.is_revoked)
    };
    assert_eq!(admit(deleted(), END_S - 1), Ok(true));
    for (applicant, now_s) in [
        (
            ConnectingProxy {
                token: [2; 32],
                ..deleted()
            },
            0,
        ),
        (
            ConnectingProxy {
                is_running: false,
                ..deleted()
            },
            0,
        ),
        (
            ConnectingProxy {
                registration: Some(sidecar_of("bank")),
                ..deleted()
            },
            0,
        ),
    ] {
        assert_eq!(
            admit(applicant, now_s),
            Err(Refusal::Denied(Denial::UnknownToken))
        );
    }
}

#[test]
fn a_deleted_token_ends_once_its_certificate_has_expired_and_its_proxy_has_stayed_away() {
    let deleted = || ConnectingProxy {
        permissions: Err(Denial::UnknownToken),
        ..applicant()
    };
    for (absence_s, is_admitted) in [(599, true), (600, false)] {
        let (mut roster, connection, _) = with_proxy();
        let left_s = 2 * END_S;
        roster.prune(&|_| true, left_s);
        let mut restarted = Roster::restore(roster.records(), left_s);
        roster.disconnect("proxy", connection, left_s);
        // A successor with another token does not keep the deleted one alive.
        roster
            .admit(
                ConnectingProxy {
                    token: [2; 32],
                    ..applicant()
                },
                left_s,
                0,
            )
            .unwrap();
        for roster in [&mut roster, &mut restarted] {
            assert_eq!(
                roster.admit(deleted(), left_s + absence_s, 0).is_ok(),
                is_admitted
            );
        }
    }
}

#[test]
fn a_clock_that_is_set_does_not_shorten_the_time_in_which_a_proxy_may_return() {
    const YEAR_S: i64 = 365 * 86_400;
    let deleted = || ConnectingProxy {
        permissions: Err(Denial::UnknownToken),
        ..applicant()
    };
    for (absence_s, is_admitted) in [(599, true), (600, false)] {
        let (mut roster, connection, _) = with_proxy();
        roster.disconnect("proxy", connection, 0);
        roster.set_calendar(Calendar { offset_s: YEAR_S });
        roster.prune(&|_| true, absence_s);
        assert_eq!(roster.admit(deleted(), absence_s, 0).is_ok(), is_admitted);
    }
}

#[test]
fn only_a_running_proxy_connects_without_its_registration() {
    let mut roster = with_proxy().0;
    let gone = || ConnectingProxy {
        registration: None,
        ..applicant()
    };
    assert!(roster.admit(gone(), 1, 0).unwrap().status.is_deregistered);
    let new = roster.admit(
        ConnectingProxy {
            is_running: false,
            ..gone()
        },
        1,
        0,
    );
    assert_eq!(new.unwrap_err(), Refusal::Unknown("proxy".into()));
}

#[test]
fn a_port_is_held_until_its_proxy_has_stayed_away() {
    let (mut roster, connection, _) = with_proxy();
    assert_eq!(
        (roster.port("proxy"), roster.port("other")),
        (Some(21000), None)
    );
    roster.disconnect("proxy", connection, 100);
    assert_eq!(roster.held_ports(109), [(21000, "proxy".to_owned())]);
    assert_eq!(
        (roster.is_settled(109), roster.is_settled(110)),
        (false, true)
    );
    assert_eq!(roster.held_ports(110), []);
    for (is_registered, now_s, count) in [(false, 699, 1), (true, 700, 1), (false, 700, 0)] {
        roster.prune(&|_| is_registered, now_s);
        assert_eq!(roster.records().len(), count);
    }
}

#[test]
fn a_proxy_that_is_silent_or_away_has_an_old_configuration() {
    let (mut roster, connection, status) = with_proxy();
    let why = |roster: &Roster, now_s| roster.faults(now_s).remove("proxy")?.outdated;
    assert_eq!(why(&roster, 4), None);
    roster.confirm(status.version - 1, None, 4);
    assert_eq!(
        why(&roster, 5).unwrap(),
        "it has not accepted the one of 1970-01-01T00:00:00Z"
    );
    roster.confirm(status.version, Some("db:\n no file"), 5);
    assert!(
        why(&roster, 5)
            .unwrap()
            .ends_with("of the current one: db: no file")
    );
    roster.confirm(status.version, None, 5);
    assert_eq!(why(&roster, 5), None);
    roster.disconnect("proxy", connection, 60);
    assert!(
        why(&roster, 70)
            .unwrap()
            .ends_with("to its agent since 1970-01-01T00:01:00Z")
    );
}

#[test]
fn a_proxy_whose_token_is_refused_is_named_unless_it_is_connected() {
    let refused = || ConnectingProxy {
        permissions: Err(Denial::UnknownToken),
        token: [2; 32],
        ..applicant()
    };
    let (mut connected, ..) = with_proxy();
    let mut forgetful = Roster::default();
    for (roster, count) in [(&mut connected, 0), (&mut forgetful, 1)] {
        roster.admit(refused(), 1, 0).unwrap_err();
        assert_eq!(roster.faults(1).len(), count);
    }
    forgetful.prune(&|_| true, 61);
    assert!(forgetful.faults(61).is_empty() && forgetful.is_settled(61));
}

#[test]
fn a_proxy_that_leaves_with_an_old_configuration_stays_named() {
    let (mut roster, connection, _) = with_proxy();
    roster.disconnect("proxy", connection, 60);
    assert!(roster.faults(60)["proxy"].outdated.is_some());
}

#[test]
fn only_a_proxy_that_has_given_a_sign_of_life_can_hang() {
    let (mut roster, _, status) = with_proxy();
    roster.confirm(status.version, None, 0);
    assert!(roster.faults(100).is_empty() && roster.next_silence_s(100).is_none());
    assert!(roster.note_alive(status.version, 100) && !roster.note_alive(status.version, 103));
    assert!(!roster.note_alive(status.version - 1, 110));
    assert_eq!(roster.next_silence_s(110), Some(113));
    assert!(roster.faults(112).is_empty() && roster.authorized(112).contains("proxy"));
    assert!(
        roster.faults(113)["proxy"]
            .to_string()
            .starts_with("fails calls: it seems to hang")
    );
    assert!(roster.authorized(113).is_empty() && roster.next_silence_s(113).is_none());
    assert!(roster.note_alive(status.version, 200) && roster.faults(200).is_empty());
}

#[test]
fn a_proxy_does_not_hang_while_its_heartbeats_cannot_arrive() {
    let (mut roster, _, status) = with_proxy();
    roster.confirm(status.version, None, 0);
    roster.note_alive(status.version, 100);
    assert!(!roster.has_silent_proxy(106) && roster.has_silent_proxy(107));
    roster.excuse_silence(110);
    assert!(roster.faults(119).is_empty() && roster.failures(119).is_empty());
    assert_eq!(cause_of_failure(&roster, 120), Some(Cause::ProcessHangs));
}

#[test]
fn a_silent_connection_is_not_a_fault_once_the_proxy_has_opened_a_new_one() {
    let (mut roster, _, old) = with_proxy();
    roster.confirm(old.version, None, 0);
    roster.note_alive(old.version, 100);
    assert!(!roster.faults(120).is_empty());

    roster.admit(applicant(), 120, 1 << 40).unwrap();
    assert!(roster.faults(121).is_empty() && roster.failures(121).is_empty());
    assert!(roster.authorized(121).contains("proxy"));
}

#[test]
fn a_proxy_that_hangs_still_does_after_a_new_plan() {
    for changed_s in [101, 120] {
        let (mut roster, connection, mut status) = with_proxy();
        let confirmed = status.version;
        roster.confirm(confirmed, None, 0);
        roster.note_alive(confirmed, 100);
        status.version += 1;
        roster.update(connection, &sidecar_of("web"), &status, changed_s);
        assert!(
            roster.faults(130)["proxy"]
                .to_string()
                .contains("no sign of life")
        );
        // One that runs on with the old plan is only out of date.
        roster.note_alive(confirmed, 130);
        assert!(
            roster.faults(131)["proxy"]
                .to_string()
                .contains("has not accepted")
        );
    }
}

#[test]
fn a_plan_that_is_confirmed_in_time_changes_no_facts() {
    let (mut roster, connection, mut status) = with_proxy();
    let proxy = sidecar_of("db");
    assert!(!roster.confirm(status.version, None, 4));
    assert_eq!(
        roster.update(connection, &proxy, &status, 9),
        RosterChange::Nothing
    );
    for now_s in [10, 12] {
        status.version += 1;
        assert_eq!(
            roster.update(connection, &proxy, &status, now_s),
            RosterChange::Plan
        );
    }
    assert_eq!(
        (roster.next_overdue_s(14), roster.next_overdue_s(15)),
        (Some(15), None)
    );
    assert!(roster.faults(14).is_empty() && roster.faults(15).len() == 1);
    assert!(
        roster.confirm(status.version, None, 15),
        "a late confirmation ends a fault"
    );
    assert_eq!(roster.next_overdue_s(0), None);
    for (fault, is_news) in [
        (Some("no file"), true),
        (Some("no file"), false),
        (None, true),
    ] {
        assert_eq!(roster.confirm(status.version, fault, 16), is_news);
    }
}

#[test]
fn a_plan_that_comes_with_anything_else_changes_the_facts() {
    let plan = UpdaterStatus {
        version: 99,
        ..with_proxy().2
    };
    for (proxy, status) in [
        (
            Registration {
                port: 21001,
                ..sidecar_of("db")
            },
            plan.clone(),
        ),
        (
            sidecar_of("db"),
            UpdaterStatus {
                is_revoked: true,
                ..plan.clone()
            },
        ),
        (
            sidecar_of("db"),
            UpdaterStatus {
                forbidden: vec!["bank".into()],
                ..plan.clone()
            },
        ),
        (
            sidecar_of("db"),
            UpdaterStatus {
                certificate_end_s: END_S + 1,
                ..plan.clone()
            },
        ),
    ] {
        let (mut roster, connection, _) = with_proxy();
        assert_eq!(
            roster.update(connection, &proxy, &status, 1),
            RosterChange::Facts
        );
    }
}

#[test]
fn connections_with_equal_versions_are_found_until_each_has_ended() {
    let (mut roster, first, mut status) = with_proxy();
    let second = roster.admit(applicant(), 0, 14).unwrap().connection;
    for now_s in [10, 20, 30] {
        status.version += 1;
        for connection in [first, second] {
            roster.update(connection, &sidecar_of("db"), &status, now_s);
        }
        roster.confirm(status.version, None, now_s);
        assert!(roster.faults(now_s + 9).is_empty());
    }
    assert!(!roster.note_alive(status.version - 1, 40));
    roster.disconnect("proxy", first, 40);
    assert!(roster.note_alive(status.version, 40));
    status.version += 1;
    roster.update(second, &sidecar_of("db"), &status, 40);
    roster.disconnect("proxy", second, 41);
    assert_eq!(roster.index, ConnectionIndex::default());
}

#[test]
fn a_proxy_without_a_plan_is_told_of_each_deregistration_once() {
    let subject = Subject::Proxy(sidecar_of("db").into());
    let mut updater = ProxyUpdater::new(subject, AgentFacts::default(), UpdaterStatus::default());
    for (is_registered, expected) in [(false, true), (false, false), (true, false), (false, true)] {
        let registration = is_registered.then(|| sidecar_of("db").into());
        let effects = updater.step(Input::Registration(registration), 0);
        let is_told = effects
            .iter()
            .any(|effect| matches!(effect, Effect::Send(Update::Unregistered)));
        assert_eq!(is_told, expected);
    }
}

fn cause_of_failure(roster: &Roster, now_s: u64) -> Option<Cause> {
    Some(roster.failures(now_s).remove("proxy")?.failure.cause)
}

#[test]
fn a_hang_is_not_hidden_by_a_problem_of_the_agent() {
    let (mut roster, connection, status) = with_proxy();
    roster.confirm(status.version, None, 0);
    roster.note_alive(status.version, 0);
    let status = UpdaterStatus {
        problem: Some(Failure::new(Cause::Overloaded, &"too many requests")),
        ..status
    };
    roster.update(connection, &sidecar_of("db"), &status, 1);
    assert_eq!(cause_of_failure(&roster, 1), Some(Cause::Overloaded));

    assert_eq!(cause_of_failure(&roster, 60), Some(Cause::ProcessHangs));
    let note = roster.faults(60).remove("proxy").unwrap().to_string();
    assert!(fails_calls(&note), "{note}");
}

#[test]
fn a_new_process_that_waits_for_the_port_of_the_old_one_is_no_failure() {
    let (mut roster, old, status) = with_proxy();
    roster.confirm(status.version, None, 0);
    let new = roster.admit(applicant(), 1, 1000).unwrap();
    let fault = Failure::new(Cause::PortInUse, &"cannot listen");
    assert!(roster.note_fault(new.status.version, Some(fault)));
    assert_eq!(cause_of_failure(&roster, 30), None);

    roster.disconnect("proxy", old, 30);
    assert_eq!(cause_of_failure(&roster, 30), Some(Cause::PortInUse));
    assert!(roster.note_fault(new.status.version, None));
    assert_eq!(cause_of_failure(&roster, 31), None);
}

#[test]
fn a_deleted_token_is_named_whether_the_proxy_is_running_or_starting() {
    let token = TokenUse::Proxy;
    for is_running in [true, false] {
        let (mut roster, connection, _) = with_proxy();
        roster.disconnect("proxy", connection, 0);
        let deleted = ConnectingProxy {
            permissions: Err(Denial::UnknownToken),
            is_running,
            ..applicant()
        };
        assert_eq!(roster.admit(deleted, 1, 0).is_ok(), is_running);
        let expected = Cause::TokenNotFound { token };
        assert_eq!(cause_of_failure(&roster, 1), Some(expected));
    }
}

#[test]
fn only_the_version_of_a_connected_proxy_may_report_for_its_services() {
    let (mut roster, connection, status) = with_proxy();
    let status = UpdaterStatus {
        services: vec!["db".to_owned()],
        ..status
    };
    roster.update(connection, &sidecar_of("db"), &status, 0);
    assert_eq!(roster.services_of(status.version), ["db"]);
    assert!(roster.services_of(status.version + 1).is_empty());
    assert!(!roster.note_fault(status.version + 1, Some(Failure::default())));
}
