//! Many probes at once: limits, delays and diagnostics.

use tribune_api::duration::GoDuration;
use tribune_state::ids::CheckId;

use super::*;
use crate::ProbesMax;

fn with_probes(settings: Settings, count: u32, fails_in: f64) -> World {
    let mut world = World::with(settings, Vec::new());
    world.target.fails_in = secs(fails_in);
    for at in 0..count {
        let body = format!(r#"{{"ID":"c{at}","Name":"n","TCP":"127.0.0.1:1","Interval":"10s"}}"#);
        let check = Box::new(parse(&body));
        let request = RequestId(1000 + u64::from(at));
        world.step(Input::Request(
            request,
            Box::new(Request::RegisterCheck(check)),
        ));
    }
    world
}

fn most_at_once(world: &World, takes: f64) -> usize {
    let starts: Vec<Duration> = world.probes.iter().map(|(at, _)| *at).collect();
    let running = |at: Duration| {
        starts
            .iter()
            .filter(|from| (**from..**from + secs(takes)).contains(&at))
            .count()
    };
    starts.iter().map(|at| running(*at)).max().unwrap()
}

#[test]
fn the_number_of_running_probes_is_limited_and_each_one_runs() {
    let probes_max = ProbesMax {
        quick: 3,
        slow: 2,
        programs: 1,
    };
    let mut world = with_probes(
        Settings {
            probes_max,
            ..settings(7)
        },
        40,
        0.5,
    );
    world.run_for(60.0);
    assert_eq!(most_at_once(&world, 0.5), 3);
    for at in 0..40 {
        let id = format!("c{at}");
        let runs = world
            .probes
            .iter()
            .filter(|(_, probe)| probe.check.as_str() == id)
            .count();
        assert!((5..=7).contains(&runs), "{id} ran {runs} times");
    }
    assert!(world.latest() > secs(0.1), "waiting probes start late");
}

/// Source: Consul 2.1 documentation, "Health checks", `expose`.
#[test]
fn exposed_checks_use_a_listener_of_the_proxy() {
    let mut world = World::new();
    world
        .register(
            r#"{"ID":"web1","Name":"web","Port":80,"Checks":[
            {"CheckID":"h","HTTP":"http://127.0.0.1:80/up?x","Interval":"10s"},
            {"CheckID":"g","GRPC":"127.0.0.1:80/svc","Interval":"10s"},
            {"CheckID":"t","TCP":"127.0.0.1:80","Interval":"10s"}]}"#,
        )
        .unwrap();
    let ports = |world: &World| {
        let in_catalog = |id| {
            world
                .catalog_check(id)
                .map_or(-1, |row| HealthCheck::from(&*row).exposed_port)
        };
        ["h", "g", "t", "late"].map(in_catalog)
    };
    let last = |world: &World, id: &str| {
        let of = world
            .probes
            .iter()
            .rev()
            .find(|(_, probe)| probe.check.as_str() == id);
        match of.unwrap().1.spec.as_ref() {
            crate::ProbeSpec::Http(http) => http.url.clone(),
            crate::ProbeSpec::Grpc(grpc) => format!("{} {}", grpc.address, grpc.service),
            other => panic!("{other:?}"),
        }
    };
    world.run_for(15.0);
    assert_eq!(ports(&world), [0, 0, 0, -1]);
    let proxy = r#"{"Name":"px","Kind":"connect-proxy","Port":9,"Address":"127.0.0.7","Proxy":
        {"DestinationServiceName":"web","DestinationServiceID":"web1","Expose":{"Checks":true}}}"#;
    world.register(proxy).unwrap();
    world.run_for(15.0);
    assert_eq!(ports(&world), [21_501, 21_500, 0, -1]);
    assert_eq!(last(&world, "h"), "http://127.0.0.7:21501/up?x");
    assert_eq!(last(&world, "g"), "127.0.0.7:21500 svc");
    // A new check gets the next port. The port of a removed check is free again.
    let late =
        r#"{"ID":"late","Name":"late","ServiceID":"web1","HTTP":"http://x","Interval":"10s"}"#;
    world.register_check(late).unwrap();
    world.request(Request::DeregisterCheck("g".into())).unwrap();
    world.run_for(15.0);
    assert_eq!(ports(&world), [21_501, -1, 0, 21_502]);
    world.deregister("px").unwrap();
    world.run_for(15.0);
    assert_eq!(ports(&world), [0, -1, 0, 0]);
    assert_eq!(last(&world, "h"), "http://127.0.0.1:80/up?x");
}

#[test]
fn below_the_limits_probes_start_on_time_and_do_not_drift() {
    let mut world = with_probes(settings(7), 40, 0.5);
    world.run_for(3600.0);
    assert_eq!(world.latest(), Duration::ZERO);
    let of_one: Vec<Duration> = world
        .probes
        .iter()
        .filter(|(_, probe)| probe.check.as_str() == "c7")
        .map(|(at, _)| *at)
        .collect();
    // From the second run on: its time is random within an interval after the first.
    let last = u32::try_from(of_one.len()).unwrap() - 2;
    assert_eq!(of_one[of_one.len() - 1], of_one[1] + secs(10.0) * last);
}

#[test]
fn hanging_probes_delay_only_slow_probes() {
    let probes_max = ProbesMax {
        quick: 4,
        slow: 1,
        programs: 1,
    };
    let mut world = with_probes(
        Settings {
            probes_max,
            ..settings(7)
        },
        8,
        9.0,
    );
    world.run_for(200.0);
    // All of them hang, one at a time, and do not count towards the limit of quick probes.
    world
        .register_check(r#"{"ID":"quick","Name":"n","TTL":"1h"}"#)
        .unwrap();
    world.target.fails_in = secs(0.001);
    world
        .register_check(r#"{"ID":"q","Name":"n","TCP":"127.0.0.1:2","Interval":"10s"}"#)
        .unwrap();
    let from = world.probes.len();
    world.target.listens = vec![secs(0.0)..secs(10_000.0)];
    world.run_for(100.0);
    let of_quick: Vec<_> = world.probes[from..]
        .iter()
        .filter(|(_, probe)| probe.check.as_str() == "q")
        .collect();
    assert!((10..=11).contains(&of_quick.len()), "{}", of_quick.len());
    assert_eq!(world.runs("q").last.unwrap().late, GoDuration::ZERO);
}

#[test]
fn a_probe_of_a_removed_check_counts_until_it_ends() {
    let probes_max = ProbesMax {
        quick: 1,
        slow: 1,
        programs: 1,
    };
    let mut world = with_probes(
        Settings {
            probes_max,
            ..settings(7)
        },
        2,
        0.5,
    );
    while world.probes.is_empty() {
        world.run_for(0.01);
    }
    let first = world.probes[0].1.check.clone();
    world
        .request(Request::DeregisterCheck(first.clone()))
        .unwrap();
    world.run_for(30.0);
    assert_eq!(most_at_once(&world, 0.5), 1);
    assert!(
        world
            .probes
            .iter()
            .skip(1)
            .all(|(_, probe)| probe.check != first)
    );
}

#[test]
fn diagnostics_report_runs_timers_and_counters() {
    let mut world = World::new();
    world.target.listens = vec![secs(0.0)..secs(1000.0)];
    let body = r#"{"Name":"s","Check":{"TCP":"127.0.0.1:1","Interval":"10s","Timeout":"3s",
        "FailuresBeforeCritical":3,"DeregisterCriticalServiceAfter":"1h"}}"#;
    world.register(body).unwrap();
    world
        .register_check(r#"{"ID":"other","Name":"n","TTL":"60s"}"#)
        .unwrap();
    let fresh = world.runs("service:s");
    assert_eq!((fresh.results, fresh.last, fresh.transitions), (0, None, 0));
    assert!((GoDuration(1)..GoDuration::from_secs(10)).contains(&fresh.next_due_in));
    assert_eq!(
        world.runs("other").expires_in.to_std(),
        secs(60.0) - WRITE_DURATION
    );
    while world.probes.is_empty() {
        world.run_for(0.1);
    }
    // Passes at its first three runs, then fails.
    let first = world.probes[0].0;
    world.target.listens = vec![secs(0.0)..first + secs(25.0)];
    world.run_to(first + secs(45.0));
    let runs = world.runs("service:s");
    let last = runs.last.unwrap();
    assert_eq!(
        (last.found.as_str(), last.took.to_std()),
        ("critical", Duration::from_millis(1))
    );
    assert_eq!(
        world.status("service:s").0,
        "passing",
        "two failures of three"
    );
    assert_eq!((runs.failures_in_a_row, runs.successes_in_a_row), (2, 0));
    assert_eq!(runs.removal_in, GoDuration::ZERO);
    assert_eq!(last.ago.to_std() + runs.next_due_in.to_std(), secs(10.0));
    world.run_to(first + secs(55.0));
    let runs = world.runs("service:s");
    assert_eq!(
        (world.status("service:s").0.as_str(), runs.transitions),
        ("critical", 1)
    );
    assert!(runs.removal_in.to_std() > secs(3590.0) && !runs.untold);
    // The diagnostics of a service include the checks of the node.
    world
        .register(r#"{"Name":"t","Check":{"TTL":"1h"}}"#)
        .unwrap();
    let of_s = world.core.runs(world.now, &"s".into());
    assert_eq!(
        of_s.keys().map(CheckId::as_str).collect::<Vec<_>>(),
        ["other", "service:s"]
    );
}
