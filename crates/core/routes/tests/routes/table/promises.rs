//! Random deployments of several services on one host: the table agrees with the naive model, and
//! keeps the promises that the manual makes about conflicts.

use std::collections::BTreeSet;

use proptest::collection::vec;
use proptest::prelude::*;
use proptest::sample::{select, subsequence};
use serde_json::json;
use tribune_routes::model::{Request, Step};
use tribune_routes::table::{Registration, Table};

use super::naive::{self, Instance, Outcome, Router};
use super::{health, request, table};

const SERVICES: [&str; 3] = ["blue", "green", "site"];
const PATHS: [&str; 3] = ["/", "/admin", "/admin/hook"];
const PROTECTIONS: [&str; 3] = ["lan", "login1", "login2"];

fn router(
    name: &'static str,
    has_tls: impl Strategy<Value = bool>,
) -> impl Strategy<Value = Router> {
    let protections = match name {
        "bad" => vec![vec!["unknown"]],
        _ => vec![
            vec![],
            vec![],
            vec![],
            vec!["lan"],
            vec!["login1"],
            vec!["login2"],
            vec!["lan", "login1"],
        ],
    };
    (0..PATHS.len(), 1..3_usize, select(protections), has_tls).prop_map(
        move |(path, level, protections, has_tls)| Router {
            name,
            prefix: PATHS[path],
            priority: 10 * level + path,
            protections,
            has_tls,
        },
    )
}

fn instance(may_have_tls: bool) -> impl Strategy<Value = Instance> {
    let has_tls = || any::<bool>().prop_map(move |has_tls| has_tls && may_have_tls);
    let good = [
        router("p", has_tls()),
        router("q", has_tls()),
        router("r", has_tls()),
    ];
    let good = good.prop_flat_map(|routers| subsequence(routers.to_vec(), 1..=3));
    let bad = proptest::option::weighted(0.15, router("bad", has_tls()));
    let is_healthy = proptest::bool::weighted(0.7);
    (select(&SERVICES), is_healthy, bad, good).prop_map(|(service, is_healthy, bad, good)| {
        Instance {
            service,
            is_healthy,
            routers: bad.into_iter().chain(good).collect(),
        }
    })
}

/// Makes routers with different prefixes tie, so that their names decide.
fn give_equal_priorities(all: &mut [Instance]) {
    for router in all.iter_mut().flat_map(|instance| &mut instance.routers) {
        router.priority = 10;
    }
}

fn tags_of(instance: &Instance) -> Vec<String> {
    let mut tags = vec![
        "traefik.enable=true".to_owned(),
        "traefik.http.services.s.loadbalancer.server.port=80".to_owned(),
    ];
    for router in &instance.routers {
        let middlewares: Vec<_> = router
            .protections
            .iter()
            .map(|name| format!("{name}@file"))
            .collect();
        let options = [
            format!("rule=Host(`a`) && PathPrefix(`{}`)", router.prefix),
            format!("priority={}", router.priority),
            format!("middlewares={}", middlewares.join(",")),
            format!("tls={}", router.has_tls),
        ];
        tags.extend(options.map(|option| format!("traefik.http.routers.{}.{option}", router.name)));
    }
    tags
}

fn table_of(all: &[Instance]) -> Table {
    let mut table = table(json!({"middlewares": {
        "lan": {"allow": ["10.0.0.0/8"]},
        "login1": {"basic_auth": {"users": ["ann:{SHA}x"]}},
        "login2": {"basic_auth": {"users": ["bob:{SHA}x"]}},
    }}));
    let tags: Vec<_> = all.iter().map(tags_of).collect();
    for service in SERVICES {
        let own = all.iter().zip(&tags).zip(1..);
        let own: Vec<_> = own
            .filter(|((instance, _), _)| instance.service == service)
            .map(|((instance, tags), index)| Registration {
                tags,
                index,
                health: health(instance.is_healthy),
            })
            .collect();
        table.set_service(service, &own);
    }
    table
}

/// The instances include unhealthy ones, which a panic threshold would send requests to.
fn outcome(table: &Table, all: &[Instance], request: &Request<'_>) -> Outcome {
    let Ok(found) = table.lookup(request) else {
        return Outcome::NoRoute;
    };
    let route = &found.entry.route;
    if route.is_closed() {
        return Outcome::Disabled;
    }
    let name_of = |step: &Step| {
        let is_step = |name: &&str| table.settings().middlewares.get(*name).unwrap()[0] == *step;
        PROTECTIONS.into_iter().find(is_step).unwrap()
    };
    let is_reached = |id: &usize| {
        let own = table.declared_backends(all[*id].service, &tags_of(&all[*id]));
        route.action.backends().any(|key| own.contains(key))
    };
    Outcome::Forward {
        protections: route.steps.iter().map(name_of).collect(),
        instances: (0..all.len()).filter(is_reached).collect(),
    }
}

fn requests() -> impl Iterator<Item = Request<'static>> {
    PATHS.into_iter().flat_map(|path| {
        let plain = request("a", path);
        let secure = Request {
            listener: "https",
            is_tls: true,
            ..plain
        };
        [plain, secure]
    })
}

/// The instances that get a request and are healthy.
fn serving(outcome: &Outcome, all: &[Instance]) -> BTreeSet<usize> {
    match outcome {
        Outcome::Forward { instances, .. } => instances
            .iter()
            .copied()
            .filter(|id| all[*id].is_healthy)
            .collect(),
        _ => BTreeSet::new(),
    }
}

#[test]
fn a_router_whose_login_is_left_out_leads_to_no_older_instance() {
    let router = |name, priority, protections| Router {
        name,
        prefix: "/",
        priority,
        protections,
        has_tls: false,
    };
    let old = vec![router("q", 10, vec!["lan"])];
    let new = vec![
        router("p", 20, vec!["login2"]),
        router("q", 20, vec!["lan", "login1"]),
    ];
    let all = [old, new].map(|routers| Instance {
        service: "site",
        is_healthy: true,
        routers,
    });
    let found = outcome(&table_of(&all), &all, &request("a", "/"));
    assert_eq!(serving(&found, &all), BTreeSet::from([1]));
    assert_eq!(found, naive::route(&all, "/"));
}

#[test]
fn a_router_without_tls_must_be_stricter_than_all_merged_routers_with_tls() {
    let router = |name, priority, protections, has_tls| Router {
        name,
        prefix: "/",
        priority,
        protections,
        has_tls,
    };
    let all = [Instance {
        service: "site",
        is_healthy: true,
        routers: vec![
            router("p", 20, vec!["lan"], false),
            router("q", 10, vec![], true),
            router("r", 10, vec!["login1"], true),
        ],
    }];
    let secure = requests().find(|request| request.is_tls).unwrap();
    let expected = Outcome::Forward {
        protections: vec!["login1"],
        instances: BTreeSet::from([0]),
    };
    assert_eq!(outcome(&table_of(&all), &all, &secure), expected);
}

proptest! {
    #![proptest_config(ProptestConfig { max_shrink_iters: 500, ..ProptestConfig::default() })]

    #[test]
    fn the_table_agrees_with_the_naive_model(all in vec(instance(false), 1..6)) {
        let table = table_of(&all);
        for path in PATHS {
            let mut real = outcome(&table, &all, &request("a", path));
            if let Outcome::Forward { instances, .. } = &mut real {
                instances.retain(|id| naive::counts(&all, *id));
            }
            prop_assert_eq!(real, naive::route(&all, path), "{}", path);
        }
    }

    #[test]
    fn an_instance_keeps_the_protections_that_it_has_alone(
        mut all in vec(instance(true), 1..6),
        has_ties: bool,
    ) {
        if has_ties {
            give_equal_priorities(&mut all);
        }
        let table = table_of(&all);
        for request in requests() {
            let Outcome::Forward { protections, instances } = outcome(&table, &all, &request) else {
                continue;
            };
            for id in instances {
                let alone = &all[id..=id];
                let is_protected = match outcome(&table_of(alone), alone, &request) {
                    Outcome::NoRoute => true,
                    Outcome::Disabled => false,
                    Outcome::Forward { protections: own, .. } => {
                        own.iter().all(|name| protections.contains(name))
                    }
                };
                prop_assert!(is_protected, "{id} at {} {}", request.listener, request.path);
            }
        }
    }

    #[test]
    fn a_bad_or_failing_instance_changes_nothing_for_its_healthy_service(
        mut all in vec(instance(true), 1..5),
        mut new in instance(true),
    ) {
        all[0].is_healthy = true;
        all[0].routers.retain(|router| !naive::is_bad(router));
        new.service = all[0].service;
        new.is_healthy = new.routers.iter().any(naive::is_bad);
        let before = table_of(&all);
        all.push(new);
        let after = table_of(&all);
        for request in requests() {
            let old = serving(&outcome(&before, &all, &request), &all);
            prop_assert_eq!(serving(&outcome(&after, &all, &request), &all), old);
        }
    }

    #[test]
    fn a_failing_copy_of_a_healthy_service_takes_no_request_from_it(
        mut blue in instance(true),
        mut extra in router("z", Just(false)),
        raise in 0..3_usize,
    ) {
        blue.is_healthy = true;
        blue.service = "blue";
        blue.routers.retain(|router| !naive::is_bad(router));
        let mut green = Instance { service: "green", is_healthy: false, ..blue.clone() };
        extra.protections.clear();
        green.routers.push(extra);
        for router in &mut green.routers {
            router.priority += 10 * raise;
        }
        let all = [blue, green];
        let (before, after) = (table_of(&all[..1]), table_of(&all));
        for request in requests() {
            let old = serving(&outcome(&before, &all, &request), &all);
            prop_assert_eq!(serving(&outcome(&after, &all, &request), &all), old);
        }
    }
}
