//! Which instance gets a request, as instances come, fail and go.

use tribune_api::health::HealthCheck;

use super::*;
use crate::target::RequestResult;

const NOW: Duration = Duration::from_secs(100);

fn instance(id: usize, weight: u32, zone: &str) -> Instance {
    let region = "r".to_owned();
    let zone = zone.to_owned();
    Instance {
        id: id.to_string(),
        node: format!("n{id}"),
        weight,
        region,
        zone,
        ..Instance::default()
    }
}

fn selection(policy: Policy, prefer: Prefer, instances: &[(u32, &str)]) -> Selection {
    let own_place = instance(0, 1, "a");
    let settings = SelectionSettings {
        policy,
        prefer,
        own: own_place,
        open_max: 100,
        slow_start: Duration::ZERO,
    };
    let instances = instances.iter().enumerate();
    let instances = instances
        .map(|(id, (weight, zone))| instance(id, *weight, zone))
        .collect();
    Selection::new(settings).update(instances, Duration::ZERO)
}

/// How many of 1000 requests each instance gets. `key` is that of each request.
fn shares(selection: &Selection, tried: &[String]) -> Vec<usize> {
    let count = selection.targets().count();
    let mut shares = vec![0; count];
    let mut random = 7;
    for _ in 0..1000 {
        let key = next(&mut random);
        let request = Request {
            now: NOW,
            random: next(&mut random),
            key,
            tried,
        };
        let target = selection.select(&request).unwrap();
        shares[target.instance.id.parse::<usize>().unwrap()] += 1;
    }
    shares
}

#[test]
fn every_policy_respects_the_weights() {
    let equal = selection(
        Policy::RoundRobin,
        Prefer::Any,
        &[(1, ""), (1, ""), (1, ""), (1, "")],
    );
    assert_eq!(shares(&equal, &[]), [250; 4]);
    for policy in [Policy::RoundRobin, Policy::Hash, Policy::LeastRequests] {
        let selection = selection(policy, Prefer::Any, &[(1, ""), (2, ""), (5, ""), (2, "")]);
        let shares = shares(&selection, &[]);
        for (share, weight) in shares.iter().zip([1, 2, 5, 2]) {
            assert!(share.abs_diff(100 * weight) < 60, "{policy:?}: {shares:?}");
        }
    }
}

fn row(node: &str, checks: &[(&str, &str)]) -> CheckServiceNode {
    let check = |(id, output): &(&str, &str)| {
        let id = id.to_string();
        let output = output.to_string();
        HealthCheck {
            check_id: id,
            status: "critical".into(),
            output,
            ..HealthCheck::default()
        }
    };
    let mut row = CheckServiceNode::default();
    row.node.node = node.into();
    row.service.id = "web".into();
    row.checks = checks.iter().map(check).collect();
    if row
        .checks
        .iter()
        .all(|check| check.check_id != "serfHealth")
    {
        row.checks.push(HealthCheck {
            status: "passing".into(),
            ..check(&("serfHealth", ""))
        });
    }
    row
}

#[test]
fn an_instance_that_was_deregistered_on_purpose_does_not_stay() {
    let left = BTreeSet::from(["a".to_owned()]);
    let none = BTreeSet::new();
    let healthy = Selection::default().follow(&[row("a", &[])], &none, NOW);

    let external = CheckServiceNode {
        checks: Vec::new(),
        ..row("a", &[])
    };
    let without_agent = Selection::default().follow(&[external], &none, NOW);
    assert_eq!(without_agent.missing_nodes(&[]), none);
    assert_eq!(without_agent.follow(&[], &left, NOW).targets().count(), 0);

    let agent_failed = healthy.follow(&[row("a", &[("serfHealth", "no answer")])], &none, NOW);
    assert!(agent_failed.is_away());
    assert_eq!(agent_failed.follow(&[], &none, NOW).targets().count(), 0);
    assert_eq!(agent_failed.follow(&[], &left, NOW).targets().count(), 0);

    let agent_left = healthy.follow(&[], &left, NOW);
    let agent_back = agent_left.follow(&[row("a", &[("service:web", "")])], &none, NOW);
    assert!(agent_back.is_away());
    assert_eq!(agent_back.follow(&[], &none, NOW).targets().count(), 0);
    // Its agent may also restart a second time.
    assert_eq!(agent_back.missing_nodes(&[]), left);
    assert_eq!(agent_back.follow(&[], &left, NOW).targets().count(), 1);
}

#[test]
fn below_the_panic_threshold_only_maintenance_takes_an_instance_out() {
    let failed = &[("http", "refused")][..];
    let stopped = &[("_node_maintenance", "")][..];
    for (checks, expected) in [
        ([&[][..], &[], failed, stopped], 2),
        ([&[], failed, failed, stopped], 3),
    ] {
        let mut rows: Vec<_> = ["a", "b", "c", "d"]
            .iter()
            .zip(checks)
            .map(|(node, checks)| row(node, checks))
            .collect();
        rows[0].service.meta = Some([(PANIC_THRESHOLD.to_owned(), "50".to_owned())].into());
        let selection = Selection::default().follow(&rows, &BTreeSet::new(), NOW);
        assert_eq!(
            (selection.targets().count(), selection.out_count()),
            (expected, 4 - expected)
        );
    }
}

#[test]
fn the_last_instances_stay_while_their_agents_are_away() {
    let [left, none] = [BTreeSet::from(["a".to_owned()]), BTreeSet::new()];
    let first = Selection::default().follow(&[row("a", &[])], &none, NOW);
    let count = |selection: &Selection, now| {
        let request = Request {
            now,
            ..Request::default()
        };
        usize::from(
            selection
                .select(&Request {
                    random: 1,
                    ..request
                })
                .is_some(),
        )
    };
    let first = Selection {
        settings: SelectionSettings {
            open_max: 9,
            ..SelectionSettings::default()
        },
        ..first
    };
    for (rows, left, expected) in [
        // Its node has left, or only the service is gone.
        (vec![], &left, 1),
        (vec![], &none, 0),
        // The agent has failed, has just started, or says that the instance does not work.
        (vec![row("a", &[("serfHealth", "no answer")])], &none, 1),
        (vec![row("a", &[("service:web", "")])], &none, 1),
        (vec![row("a", &[("service:web", "refused")])], &none, 0),
        (
            vec![row("a", &[("_service_maintenance:web", "")])],
            &none,
            0,
        ),
        // Another instance is enough.
        (vec![row("b", &[])], &left, 1),
    ] {
        let next = first.follow(&rows, left, NOW);
        assert_eq!(count(&next, NOW), expected, "{rows:?} {left:?}");
    }
    assert_eq!(first.missing_nodes(&[]), left);
    assert_eq!(first.missing_nodes(&[row("b", &[])]), none);
    let away = first.follow(&[], &left, NOW);
    assert_eq!(away.missing_nodes(&[]), none);
    // The node is back, and its services are not yet.
    let back = away.follow(&[], &none, NOW + Duration::from_secs(1));
    assert_eq!(
        (count(&back, NOW), count(&back, NOW + AWAY_TIME_MAX)),
        (1, 0)
    );
    assert_eq!(
        back.follow(&[], &left, NOW + AWAY_TIME_MAX)
            .targets()
            .count(),
        0
    );
    assert!(
        back.follow(&[row("a", &[])], &none, NOW)
            .away_until
            .is_none()
    );
}

#[test]
fn the_closest_instances_come_first_and_others_when_those_fail() {
    let places = [(1, "b"), (1, "a"), (1, "b"), (1, "a")];
    let selection = selection(Policy::RoundRobin, Prefer::Zone, &places);
    assert_eq!(shares(&selection, &[]), [0, 500, 0, 500]);
    assert_eq!(shares(&selection, &["1".to_owned()]), [0, 0, 0, 1000]);
    for target in selection
        .targets()
        .filter(|target| target.instance.zone == "a")
    {
        target.learn(RequestResult::Unreachable, NOW);
    }
    assert_eq!(shares(&selection, &[]), [500, 0, 500, 0]);
    let out: Vec<_> = selection
        .status(NOW)
        .into_iter()
        .map(|status| status.out)
        .collect();
    assert!(
        out[0].starts_with("it failed") && out[2].is_empty(),
        "{out:?}"
    );
    let out = selection.status(2 * NOW).pop().unwrap().out;
    assert_eq!(out, "closer instances get the requests");
}

#[test]
fn an_ejected_instance_gets_requests_only_if_all_are() {
    let selection = selection(Policy::LeastRequests, Prefer::Any, &[(1, ""), (1, "")]);
    let targets: Vec<_> = selection.targets().collect();
    targets[0].learn(RequestResult::Unreachable, NOW);
    assert_eq!(shares(&selection, &[]), [0, 1000]);
    targets[1].learn(RequestResult::Unreachable, NOW);
    assert!(shares(&selection, &[]).iter().all(|share| *share > 400));
    let all = ["0".to_owned(), "1".to_owned()];
    assert!(
        selection
            .select(&Request {
                now: NOW,
                tried: &all,
                ..Request::default()
            })
            .is_none()
    );
}

#[test]
fn an_instance_without_weight_gets_requests_only_if_all_are_so() {
    for policy in [Policy::RoundRobin, Policy::LeastRequests, Policy::Hash] {
        let one = selection(policy, Prefer::Any, &[(0, ""), (2, "")]);
        assert_eq!(shares(&one, &[]), [0, 1000], "{policy:?}");
        let none = selection(policy, Prefer::Any, &[(0, ""), (0, "")]);
        assert_eq!(shares(&none, &[]).iter().sum::<usize>(), 1000);
    }
}

#[test]
fn after_a_failure_one_request_at_a_time_shows_whether_an_instance_works() {
    let selection = selection(Policy::RoundRobin, Prefer::Any, &[(1, ""), (1, "")]);
    let first = selection.targets().next().unwrap();
    first.learn(RequestResult::Unreachable, Duration::ZERO);
    let open = first.begin();
    assert_eq!(shares(&selection, &[]), [0, 1000]);
    first.learn(RequestResult::Good, NOW);
    assert_eq!(shares(&selection, &[]), [500, 500]);
    drop(open);
}

#[test]
fn a_full_instance_gets_no_more() {
    let selection = selection(Policy::RoundRobin, Prefer::Any, &[(1, ""), (1, "")]);
    let first = selection.targets().next().unwrap();
    let open: Vec<_> = (0..100).map(|_| first.begin()).collect();
    assert_eq!(shares(&selection, &[]), [0, 1000]);
    drop(open);
    assert_eq!(shares(&selection, &[]), [500, 500]);
}

#[test]
fn only_the_keys_of_a_missing_instance_move() {
    let selection = selection(Policy::Hash, Prefer::Any, &[(1, ""), (1, ""), (1, "")]);
    let select = |key, tried: &[String]| {
        let request = Request {
            now: NOW,
            key,
            tried,
            ..Request::default()
        };
        selection.select(&request).unwrap().instance.id.clone()
    };
    for key in 0..1000 {
        let whole = select(key, &[]);
        let part = select(key, &["1".to_owned()]);
        assert!(whole == part || whole == "1", "{key}");
    }
}

#[test]
fn a_change_of_the_instances_keeps_what_is_known_of_the_others() {
    let selection = selection(Policy::RoundRobin, Prefer::Any, &[(1, ""), (1, "")]);
    let open = selection.targets().next().unwrap().begin();
    let changed = selection.update(vec![instance(2, 1, ""), instance(0, 3, "")], NOW);
    let open_requests: Vec<_> = changed
        .targets()
        .map(|target| (target.instance.id.clone(), target.open()))
        .collect();
    assert_eq!(open_requests, [("2".to_owned(), 0), ("0".to_owned(), 1)]);
    drop(open);
    assert!(changed.targets().all(|target| target.open() == 0));
    let out = vec![(instance(0, 3, ""), "critical".to_owned())];
    let out = changed.update_all(Vec::new(), out, NOW);
    for selection in [&out, &out.update(vec![instance(0, 3, "")], NOW)] {
        assert_eq!(selection.status(NOW)[0].requests, 1);
    }
}

#[test]
fn a_selection_with_other_settings_goes_on_with_what_is_known() {
    let earlier = selection(Policy::RoundRobin, Prefer::Any, &[(1, "b"), (1, "a")]);
    earlier
        .targets()
        .next()
        .unwrap()
        .learn(RequestResult::Unreachable, NOW);
    let by_zone = selection(Policy::LeastRequests, Prefer::Zone, &[]);
    let next = by_zone.take_over(&earlier, NOW);
    let zones: Vec<_> = next
        .targets()
        .map(|target| &*target.instance.zone)
        .collect();
    assert_eq!(zones, ["a", "b"]);
    assert!(next.is_known && next.targets().last().unwrap().is_ejected(NOW));
}

#[test]
fn a_drained_instance_is_the_last_resort_even_if_it_is_the_closest() {
    let drained = Instance {
        is_drained: true,
        ..instance(0, 1, "a")
    };
    let before = selection(Policy::RoundRobin, Prefer::Node, &[(1, "a"), (1, "b")]);
    let after = before.update_all(vec![drained.clone(), instance(1, 1, "b")], Vec::new(), NOW);
    let outs = |selection: &Selection| -> Vec<_> {
        selection
            .status(2 * NOW)
            .into_iter()
            .map(|it| (it.out, it.out_for.to_std()))
            .collect()
    };
    let works = (String::new(), Duration::ZERO);
    assert_eq!(
        outs(&after),
        [works.clone(), ("it is drained".to_owned(), NOW)]
    );
    assert_eq!(
        outs(&after.update_all(vec![drained], Vec::new(), NOW)),
        [works]
    );
}
