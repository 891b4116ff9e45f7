//! The timing of checks: jitter, intervals, TTLs, thresholds, outputs, aliases, maintenance.

use super::*;
use crate::CheckDelays;

#[test]
fn a_first_run_waits_for_the_configured_delay_or_for_a_shorter_interval() {
    for (interval, first_run) in [("10s", 10.0), ("1h", 60.0)] {
        let check_delays = CheckDelays {
            first_run: secs(60.0),
            ..CheckDelays::default()
        };
        let mut world = World::with(
            Settings {
                check_delays,
                ..settings(7)
            },
            Vec::new(),
        );
        let body = format!(r#"{{"Name":"n","TCP":"127.0.0.1:1","Interval":"{interval}"}}"#);
        world.register_check(&body).unwrap();
        world.run_to(secs(first_run - 0.5));
        assert!(world.probes.is_empty(), "{interval}");
        world.run_to(secs(first_run + 0.5));
        assert!(!world.probes.is_empty(), "{interval}");
    }
}

#[test]
fn first_runs_start_within_seconds_and_second_runs_spread_over_the_interval() {
    let mut world = World::new();
    for at in 0..200 {
        let body = format!(r#"{{"ID":"c{at}","Name":"n","TCP":"127.0.0.1:1","Interval":"10h"}}"#);
        let check = Box::new(parse(&body));
        world.step(Input::Request(
            RequestId(1000 + at),
            Box::new(Request::RegisterCheck(check)),
        ));
    }
    // The numbers of next runs in equal parts of the time.
    let spread = |world: &World, part_secs: u64| {
        let mut next = BTreeMap::new();
        for (at, probe) in &world.probes {
            next.entry(probe.check.clone())
                .or_insert(at.as_secs() / part_secs);
        }
        assert_eq!(next.len(), 200);
        let mut counts = BTreeMap::new();
        next.values()
            .for_each(|part| *counts.entry(*part).or_insert(0) += 1);
        counts.into_values().collect::<Vec<usize>>()
    };
    world.run_to(secs(4.99));
    assert!(world.probes.is_empty(), "a new service may not listen yet");
    world.run_to(secs(8.01));
    let seconds = spread(&world, 1);
    assert!(
        seconds.len() == 3 && seconds.iter().all(|count| *count >= 40),
        "{seconds:?}"
    );
    world.probes.clear();
    let hour = 3600.0;
    world.run_to(secs(10.01 * hour));
    let hours = spread(&world, 3600);
    assert!(
        hours.iter().take(10).all(|count| (5..=40).contains(count)),
        "{hours:?}"
    );
    // After that, each check runs at its interval.
    let first = world.probes[0].clone();
    world.run_to(secs(20.02 * hour));
    let next = world
        .probes
        .iter()
        .filter(|(_, probe)| probe.check == first.1.check)
        .nth(1)
        .unwrap();
    assert_eq!(next.0 - first.0, secs(10.0 * hour));
    // Another agent uses different times.
    let mut other = World::with(settings(8), Vec::new());
    other
        .register_check(r#"{"ID":"c0","Name":"n","TCP":"127.0.0.1:1","Interval":"10h"}"#)
        .unwrap();
    other.run_for(10.0 * hour);
    let of_first = world
        .probes
        .iter()
        .find(|(_, probe)| probe.check.as_str() == "c0")
        .unwrap()
        .0;
    assert_ne!(other.probes[1].0, of_first);
}

#[test]
fn the_first_failure_of_a_check_reaches_the_catalog_with_its_output_at_once() {
    let mut world = World::new();
    world
        .register(r#"{"Name":"s","Check":{"TCP":"127.0.0.1:1","Interval":"1s","CheckID":"p"}}"#)
        .unwrap();
    world
        .register_check(r#"{"ID":"t","Name":"n","TTL":"1h"}"#)
        .unwrap();
    world.ttl("t", "critical", "no disk").unwrap();
    world.run_for(1.1);
    assert_eq!(
        world.catalog_check("p").unwrap().output,
        "connection refused"
    );
    assert_eq!(world.catalog_check("t").unwrap().output, "no disk");
    // Later changes of the output alone wait.
    world.ttl("t", "critical", "still no disk").unwrap();
    world.run_for(1.1);
    assert_eq!(world.catalog_check("t").unwrap().output, "no disk");
}

#[test]
fn the_interval_counts_from_start_to_start() {
    for (takes, gap) in [
        (0.001, 5.0),
        (2.0, 5.0),
        (4.999, 5.0),
        (5.0, 10.0),
        (6.0, 10.0),
    ] {
        let mut world = World::new();
        world.target.fails_in = secs(takes);
        world
            .register_check(r#"{"Name":"n","TCP":"127.0.0.1:1","Interval":"5s"}"#)
            .unwrap();
        world.run_for(120.0);
        let mut gaps = world.probes.windows(2).map(|pair| pair[1].0 - pair[0].0);
        assert!(world.probes.len() > 6);
        assert!(gaps.all(|found| found == secs(gap)), "{takes}");
        assert_eq!(world.probes[0].1.timeout, secs(10.0));
    }
}

#[test]
fn a_limit_of_a_check_that_the_agent_replaces_is_noted() {
    let check_delays = CheckDelays {
        removal: secs(60.0),
        ..CheckDelays::default()
    };
    let settings = Settings {
        check_delays,
        ..settings(7)
    };
    let mut world = World::with(settings, Vec::new());
    let body =
        r#"{"Name":"n","TTL":"9s","OutputMaxSize":5000,"DeregisterCriticalServiceAfter":"1s"}"#;
    world.register_check(body).unwrap();
    for expected in [
        Note::OutputLimitLowered {
            check: "n".into(),
            configured_bytes: 5000,
            used_bytes: 4096,
        },
        Note::RemovalDelayed {
            check: "n".into(),
            configured: secs(1.0),
            used: secs(60.0),
        },
    ] {
        assert!(
            world.notes.iter().any(|(_, note)| *note == expected),
            "{:?}",
            world.notes
        );
    }
}

#[test]
fn an_interval_below_a_second_is_raised() {
    let mut world = World::new();
    let body = r#"{"Name":"n","TCP":"127.0.0.1:1","Interval":"1ms"}"#;
    world.register_check(body).unwrap();
    world.run_for(10.0);
    assert!(
        (9..=11).contains(&world.probes.len()),
        "{}",
        world.probes.len()
    );
    // The note appears once, and not for a check with an interval of a second.
    world.register_check(body).unwrap();
    world
        .register_check(r#"{"Name":"o","TCP":"127.0.0.1:1","Interval":"1s"}"#)
        .unwrap();
    let raised = world
        .notes
        .iter()
        .filter(|(_, note)| matches!(note, Note::IntervalRaised { .. }));
    let raised: Vec<_> = raised.map(|(_, note)| note.clone()).collect();
    let configured = Duration::from_millis(1);
    assert_eq!(
        raised,
        [Note::IntervalRaised {
            check: "n".into(),
            configured,
            every: secs(1.0)
        }]
    );
}

#[test]
fn registering_a_check_again_does_not_delay_its_next_run() {
    let mut world = World::new();
    let body = r#"{"Name":"s","Check":{"TCP":"127.0.0.1:1","Interval":"10s"}}"#;
    for _ in 0..20 {
        world.register(body).unwrap();
        world.run_for(3.0);
    }
    assert!(world.probes.len() >= 5, "{}", world.probes.len());
}

#[test]
fn a_ttl_check_expires_without_updates() {
    let mut world = World::new();
    world
        .register(r#"{"Name":"s","Check":{"TTL":"10s","Status":"passing"}}"#)
        .unwrap();
    let id = "service:s";
    for _ in 0..5 {
        world.run_for(8.0);
        world.ttl(id, "passing", "alive").unwrap();
        assert_eq!(world.catalog_status(id), "passing");
    }
    world.run_for(9.9);
    assert_eq!(world.status(id), ("passing".into(), "alive".into()));
    world.run_for(0.2);
    let expired = "TTL expired (last output before timeout follows): alive";
    assert_eq!(world.status(id), ("critical".into(), expired.into()));
    assert_eq!(world.catalog_status(id), "critical");
    world.ttl(id, "warning", "").unwrap();
    assert_eq!(
        (world.status(id).1, world.catalog_status(id)),
        (String::new(), "warning".into())
    );
    // Without any earlier output, the text is shorter.
    world
        .register_check(r#"{"ID":"t","Name":"n","TTL":"1s","Status":"passing"}"#)
        .unwrap();
    world.run_for(1.1);
    assert_eq!(world.status("t"), ("critical".into(), "TTL expired".into()));
}

#[test]
fn the_output_of_a_ttl_check_is_truncated_to_its_limit() {
    let mut world = World::new();
    world
        .register_check(r#"{"ID":"t","Name":"n","TTL":"600s","OutputMaxSize":10}"#)
        .unwrap();
    world.ttl("t", "passing", "more than ten letters").unwrap();
    let cut = "more than  ... (captured 10 of 21 bytes)";
    assert_eq!(world.status("t"), ("passing".into(), cut.into()));
    world.ttl("t", "passing", "short").unwrap();
    assert_eq!(world.status("t").1, "short");
    // A check can lower the agent's limit, but not raise it.
    world
        .register_check(r#"{"ID":"u","Name":"n","TTL":"600s","OutputMaxSize":100000}"#)
        .unwrap();
    world.ttl("u", "passing", &"é".repeat(4000)).unwrap();
    assert!(
        world
            .status("u")
            .1
            .ends_with("é ... (captured 4096 of 8000 bytes)")
    );
}

#[test]
fn a_critical_service_is_removed_after_deregister_critical_service_after() {
    let mut world = World::new();
    let body = r#"{"Name":"s","Check":{"TTL":"10s","DeregisterCriticalServiceAfter":"5s"}}"#;
    world.register(body).unwrap();
    // The initial critical status counts.
    let begun = world.now;
    world.run_for(4.9);
    assert!(world.catalog_service("s").is_some());
    world.run_for(1.0);
    let span = world.removed_at().unwrap().abs_diff(begun);
    assert!(span.abs_diff(secs(5.0)) < secs(0.01), "{span:?}");
    assert!(world.catalog_service("s").is_none());
    // An update in between restarts the TTL and the removal.
    world.register(body).unwrap();
    world.run_for(4.0);
    world.ttl("service:s", "passing", "").unwrap();
    world.run_for(14.8);
    assert!(world.catalog_service("s").is_some());
    world.run_for(1.0);
    assert!(world.catalog_service("s").is_none());
}

#[test]
fn a_critical_check_of_the_node_removes_no_service() {
    let mut world = World::new();
    world.register(r#"{"Name":"s"}"#).unwrap();
    let body = r#"{"Name":"n","TTL":"1s","DeregisterCriticalServiceAfter":"1s"}"#;
    world.register_check(body).unwrap();
    world.run_for(120.0);
    assert_eq!(
        (world.removed_at(), world.services.len(), world.checks.len()),
        (None, 1, 1)
    );
}

#[test]
fn thresholds_delay_a_change_of_status() {
    let mut world = World::new();
    world.target.listens = vec![secs(0.0)..secs(30.0), secs(90.0)..secs(1000.0)];
    world
        .register_check(
            r#"{"ID":"c","Name":"n","TCP":"127.0.0.1:1","Interval":"1s","SuccessBeforePassing":5,
            "FailuresBeforeWarning":3,"FailuresBeforeCritical":6}"#,
        )
        .unwrap();
    let mut history = Vec::new();
    while world.now < secs(120.0) {
        let status = world.catalog_status("c");
        if history.last().is_none_or(|(_, last)| *last != status) {
            history.push((world.now.as_secs(), status));
        }
        world.run_for(0.25);
    }
    let states: Vec<&str> = history.iter().map(|(_, status)| status.as_str()).collect();
    assert_eq!(
        states,
        ["critical", "passing", "warning", "critical", "passing"]
    );
    let spans: Vec<u64> = history.iter().map(|(at, _)| *at).collect();
    assert!(
        (32..=34).contains(&spans[2]) && (35..=37).contains(&spans[3]),
        "{history:?}"
    );
    assert!((94..=96).contains(&spans[4]), "{history:?}");
}

#[test]
fn a_changed_output_reaches_the_catalog_later() {
    let mut world = World::new();
    world
        .register_check(r#"{"ID":"t","Name":"n","TTL":"1h","Status":"passing"}"#)
        .unwrap();
    world.ttl("t", "passing", "new").unwrap();
    let in_catalog = |world: &World| world.catalog_check("t").unwrap().output.clone();
    assert_eq!(
        (world.status("t").1, in_catalog(&world)),
        ("new".into(), String::new())
    );
    // Comparisons with the catalog do not write it earlier.
    world.run_for(149.0);
    assert_eq!(in_catalog(&world), "");
    world.run_for(302.0);
    assert_eq!(in_catalog(&world), "new");
    // A change of status writes the output too.
    world.ttl("t", "passing", "newer").unwrap();
    world.ttl("t", "warning", "newest").unwrap();
    assert_eq!(in_catalog(&world), "newest");
}

#[test]
fn an_alias_check_has_the_worst_status_of_its_service() {
    let mut world = World::new();
    world
        .register(r#"{"Name":"al","Checks":[{"Name":"state","CheckID":"w","TTL":"600s"}]}"#)
        .unwrap();
    world.ttl("w", "warning", "").unwrap();
    world.register(r#"{"Name":"other"}"#).unwrap();
    world
        .register_check(r#"{"ID":"f","Name":"follow","AliasService":"al","ServiceID":"other"}"#)
        .unwrap();
    let expect = |world: &World, status: &str, output: &str| {
        assert_eq!(world.status("f"), (status.into(), output.into()));
        assert_eq!(world.catalog_status("f"), status);
    };
    expect(&world, "warning", "Aliased check \"state\" failing: ");
    world.ttl("w", "critical", "down").unwrap();
    expect(&world, "critical", "Aliased check \"state\" failing: down");
    world.ttl("w", "passing", "").unwrap();
    expect(&world, "passing", "All checks passing.");
    world.deregister("al").unwrap();
    expect(&world, "critical", "Service al could not be found on node ");
    // An alias check of its own service does not grow its output forever.
    world
        .register_check(r#"{"ID":"me","Name":"me","AliasService":"other"}"#)
        .unwrap();
    world.run_for(5.0);
    assert!(world.status("me").1.len() < 200);
}

/// Gives `service` an alias check of `target`. The check has the same id as its service.
fn register_alias(world: &mut World, service: &str, target: &str) {
    let check = format!(r#"{{"CheckID":"{service}","AliasService":"{target}"}}"#);
    let definition = format!(r#"{{"Name":"{service}","Check":{check}}}"#);
    world.register(&definition).unwrap();
}

#[test]
fn a_change_reaches_the_end_of_a_chain_of_alias_checks() {
    let mut world = World::new();
    world
        .register(r#"{"Name":"db","Check":{"CheckID":"ttl","TTL":"600s"}}"#)
        .unwrap();
    // The order of the chain differs from the order of the ids.
    let chain = [("c", "db"), ("a", "c"), ("d", "a"), ("b", "d")];
    for (service, target) in chain {
        register_alias(&mut world, service, target);
    }
    for status in ["passing", "critical", "warning", "passing"] {
        world.ttl("ttl", status, "").unwrap();
        for (id, _) in chain {
            assert_eq!(world.status(id).0, status, "check {id}");
            assert_eq!(world.catalog_status(id), status, "check {id}");
        }
    }
}

#[test]
fn a_cycle_of_alias_checks_comes_to_rest() {
    let mut world = World::new();
    let cycle = [("a", "b"), ("b", "c"), ("c", "a")];
    for (service, target) in cycle {
        register_alias(&mut world, service, target);
    }
    world.run_for(5.0);
    let settled = cycle.map(|(id, _)| world.status(id));
    world.register(r#"{"Name":"unrelated"}"#).unwrap();
    world.run_for(60.0);
    assert_eq!(cycle.map(|(id, _)| world.status(id)), settled);
}

#[test]
fn alias_checks_of_the_node_ignore_each_other() {
    let mut world = World::new();
    world
        .register(r#"{"Name":"db","Check":{"CheckID":"w","TTL":"600s"}}"#)
        .unwrap();
    for id in ["a", "b"] {
        let check = format!(r#"{{"ID":"{id}","Name":"{id}","AliasService":"db"}}"#);
        world.register_check(&check).unwrap();
    }
    for status in ["critical", "passing", "critical", "passing"] {
        world.ttl("w", status, "").unwrap();
        assert_eq!(
            (world.status("a").0, world.status("b").0),
            (status.into(), status.into())
        );
    }
    // Other checks of the node count.
    world
        .register_check(r#"{"ID":"disk","Name":"disk","TTL":"600s"}"#)
        .unwrap();
    assert_eq!(world.status("a").0, "critical");
}

#[test]
fn an_alias_check_can_follow_another_node() {
    let mut world = World::new();
    let check = r#"{"ID":"f","Name":"f","AliasNode":"node2","AliasService":"db"}"#;
    world.register_check(check).unwrap();
    world.run_for(1.0);
    let unknown = "Service db could not be found on node node2";
    assert_eq!(world.status("f"), ("critical".into(), unknown.into()));
    world.external_write(super::anti_entropy::foreign("node2", "db", "c"));
    world.run_for(5.0);
    assert_eq!(
        world.status("f"),
        ("passing".into(), "All checks passing.".into())
    );
    assert_eq!(world.catalog_status("f"), "passing");
    // Without a service, only the node's own checks count. If the catalog is unreachable, the check
    // is critical.
    world
        .register_check(r#"{"ID":"n","Name":"n","AliasNode":"nosuch"}"#)
        .unwrap();
    world.run_for(1.0);
    assert_eq!(
        world.status("n"),
        ("passing".into(), "No checks found.".into())
    );
    world.cluster = Cluster::Refuses;
    world.run_for(5.0);
    let unread = "Node node2 could not be read from the catalog: no leader";
    assert_eq!(world.status("f"), ("critical".into(), unread.into()));
    world.cluster = Cluster::Accepts;
    world.run_for(40.0);
    assert_eq!(world.catalog_status("f"), "passing");
    world.request(Request::DeregisterCheck("f".into())).unwrap();
    world.run_for(40.0);
    assert!(world.catalog_check("f").is_none());
}

#[test]
fn maintenance_mode_is_a_critical_check_with_a_reason() {
    let mut world = World::new();
    world
        .register(r#"{"ID":"web1","Name":"web","Tags":["a"]}"#)
        .unwrap();
    world.maintain(Some("web1"), true, "");
    let check = world.checks["_service_maintenance:web1"].clone();
    assert_eq!(
        (check.name.as_str(), check.kind.as_str()),
        ("Service Maintenance Mode", "maintenance")
    );
    assert_eq!(
        (check.status.as_str(), check.interval.as_str()),
        ("critical", "")
    );
    assert!(
        check
            .notes
            .ends_with("this service, but no reason was provided. This is a default message.")
    );
    assert_eq!(check.service_tags, Some(vec!["a".to_owned()]));
    world.register(r#"{"ID":"web1","Name":"web"}"#).unwrap();
    assert!(world.checks.contains_key("_service_maintenance:web1"));
    // Replacing all checks ends maintenance mode. Source: Consul's behaviour, as recorded in
    // transcripts/random/agent2.
    world
        .register_replacing(r#"{"ID":"web1","Name":"web"}"#, true)
        .unwrap();
    assert!(!world.checks.contains_key("_service_maintenance:web1"));
    world.maintain(None, true, "first");
    world.maintain(None, true, "second");
    assert_eq!(world.checks["_node_maintenance"].notes, "first");
    assert_eq!(world.catalog_status("_node_maintenance"), "critical");
    world.maintain(None, false, "");
    world.maintain(None, false, "");
    assert!(world.checks.is_empty());
}

/// Source: Consul's behaviour, as recorded in transcripts/random/agent2, random/agent4.
#[test]
fn a_check_keeps_the_name_and_tags_that_its_service_had_when_it_was_registered() {
    let mut world = World::new();
    let check = r#""Check":{"TTL":"1h"}"#;
    world
        .register(&format!(
            r#"{{"ID":"a","Name":"old","Tags":["x"],{check}}}"#
        ))
        .unwrap();
    let published = |world: &World| {
        let check = &world.checks["service:a"];
        let in_catalog = world.catalog_check("service:a").unwrap();
        assert_eq!(in_catalog.service_name.as_str(), check.service_name);
        assert_eq!(
            in_catalog.service_tags.as_deref(),
            check.service_tags.as_deref()
        );
        format!(
            "{} {:?}",
            check.service_name,
            check.service_tags.as_deref().unwrap_or_default()
        )
    };
    world.register(r#"{"ID":"a","Name":"new"}"#).unwrap();
    assert_eq!(published(&world), r#"old ["x"]"#);
    world
        .register(&format!(r#"{{"ID":"a","Name":"new",{check}}}"#))
        .unwrap();
    assert_eq!(published(&world), "new []");
}

/// Source: recordings agent/runs, random/agent1, random/agent8.
#[test]
fn the_output_of_an_alias_check_of_an_unknown_service_reaches_the_catalog_later() {
    let mut world = World::new();
    world
        .register(r#"{"Name":"s","Check":{"AliasService":"none"}}"#)
        .unwrap();
    let why = "Service none could not be found on node ";
    assert_eq!(world.status("service:s"), ("critical".into(), why.into()));
    assert_eq!(world.catalog_check("service:s").unwrap().output, "");
    world.run_for(600.0);
    assert_eq!(world.catalog_check("service:s").unwrap().output, why);
}
