//! The index agrees with a linear search, and a table after many changes with one built at once.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use proptest::collection::vec;
use proptest::prelude::*;
use proptest::sample::select;
use serde_json::json;
use tribune_balancer_core::matcher::path;
use tribune_routes::explain::{LeftOutInstances, listing};
use tribune_routes::model::{
    Action, Condition, Origin, PathMatch, Pattern, Priority, Request, Route, TlsNeeds, Transport,
};
use tribune_routes::settings::Settings;
use tribune_routes::table::{LookupError, Table};

use super::{register_with_health, request, settings, table};

fn condition() -> impl Strategy<Value = Condition> {
    let hosts = [
        "a.b", "A.b:80", "c.a.b", "*.b", "*.a.b", "c*.b", "*a.b", "a.*", "*", "a.b.",
    ];
    let paths = ["/", "/a", "/a/", "/ab", "/a/b", "/%61", "/a%2fb", "/."];
    let mut leaves: Vec<_> = hosts.map(Condition::host).into_iter().collect();
    for make in [
        Condition::path_exact,
        Condition::path_prefix,
        Condition::path_below,
    ] {
        leaves.extend(paths.map(make));
    }
    leaves.push(Condition::Path(PathMatch::Regex(
        Pattern::new("b$").unwrap(),
    )));
    leaves.push(Condition::HostRegex(Pattern::new("^c").unwrap()));
    select(leaves).prop_recursive(3, 8, 3, |inner| {
        prop_oneof![
            3 => vec(inner.clone(), 0..4).prop_map(Condition::All),
            2 => vec(inner.clone(), 0..3).prop_map(Condition::Any),
            1 => inner.prop_map(|inner| Condition::Not(Box::new(inner))),
        ]
    })
}

fn with_routes(conditions: &[Condition]) -> Arc<Settings> {
    let route = |(position, condition): (usize, &Condition)| Route {
        origin: Origin::Settings { position },
        priority: Priority::Settings { position },
        listeners: Vec::new(),
        transport: Transport::HttpOrHttps,
        condition: condition.clone(),
        tls: TlsNeeds::default(),
        steps: Vec::new(),
        action: Action::Respond {
            status: 200,
            body: position.to_string(),
        },
    };
    let routes = conditions.iter().enumerate().map(route).collect();
    Arc::new(Settings {
        routes,
        ..Settings::default()
    })
}

fn linear(conditions: &[Condition], sent: &Request<'_>) -> Result<Origin, LookupError> {
    let first = |path: &str| {
        conditions
            .iter()
            .position(|test| test.matches(&Request { path, ..*sent }))
    };
    let agreed = path::in_all_readings(&path::normalized(sent.path), first);
    let position = agreed
        .ok_or(LookupError::Ambiguous)?
        .ok_or(LookupError::NoRoute)?;
    Ok(Origin::Settings { position })
}

const TAGS: [&str; 13] = [
    "urlprefix-a.org/",
    "urlprefix-a.org/ weight=0.2",
    "urlprefix-a.org/ allow=ip:10.0.0.0/8",
    "urlprefix-a.org/ redirect=301,https://b.org/",
    "urlprefix-/x",
    "urlprefix-b.net/",
    "traefik.http.routers.r.rule=Host(`a.org`)",
    "traefik.http.routers.r.middlewares=m",
    "traefik.http.routers.r.service=s",
    "traefik.http.routers.q.rule=Host(`a.org`)",
    "traefik.http.middlewares.m.addprefix.prefix=/1",
    "traefik.http.middlewares.m.addprefix.prefix=/2",
    "traefik.http.services.s.loadbalancer.server.port=1",
];

proptest! {
    #![proptest_config(ProptestConfig::with_cases(128))]

    #[test]
    fn a_lookup_agrees_with_a_linear_search(
        before in vec(condition(), 0..4),
        conditions in vec(condition(), 0..8),
        paths in vec(r"/(/|a|b|\.|%2f|%61|;){0,4}", 6),
    ) {
        let (mut table, _) = Table::new(with_routes(&before));
        table.set_settings(with_routes(&conditions));
        for host in ["a.b", "A.B.:80", "a.b:80", "c.a.b", "ca.b", "b", ""] {
            for path in &paths {
                let request = request(host, path);
                let found = table.lookup(&request).map(|found| found.entry.route.origin.clone());
                prop_assert_eq!(found, linear(&conditions, &request), "{}{}", host, path);
            }
        }
        table.set_settings(with_routes(&[]));
        prop_assert!(table.is_empty());
    }

    #[test]
    fn the_order_of_changes_does_not_matter(
        changes in vec(
            (select(&["a", "b", "c"]), vec((vec(select(&TAGS), 0..5), any::<bool>()), 0..3)),
            1..8,
        ),
        sharing in vec(select(&["a", "b", "*"]), 0..3),
    ) {
        let hosts = json!({"*": ["*.org"], "b": ["b.net"]});
        let block = json!({"allowed_hosts": hosts, "traefik_shared_from": sharing});
        let set = |table: &mut Table, service: &str, instances: &[(Vec<&str>, bool)]| {
            let tags = Vec::from_iter(instances.iter().map(|(tags, _)| {
                [tags.as_slice(), &["traefik.enable=true"]].concat()
            }));
            let health = instances.iter().map(|(_, is_healthy)| *is_healthy);
            let instances = Vec::from_iter(tags.iter().map(Vec::as_slice).zip(health));
            register_with_health(table, service, &instances)
        };
        let mut stepwise = table(block.clone());
        let (mut backends, mut hosts) = (BTreeSet::new(), BTreeSet::new());
        for (service, instances) in &changes {
            // An outdated summary would show in the listing.
            stepwise.summary();
            let report = set(&mut stepwise, service, instances);
            prop_assert!(report.backends_removed.iter().all(|key| backends.remove(key)));
            let added = report.routes_added.iter().flat_map(|entry| entry.route.action.backends());
            backends.extend(added.cloned());
            prop_assert!(report.tls_hosts_removed.iter().all(|name| hosts.remove(name)));
            hosts.extend(report.tls_hosts_set.into_iter().map(|host| host.name));
        }
        let mut at_once = table(block.clone());
        for (service, instances) in BTreeMap::from_iter(changes).iter().rev() {
            set(&mut at_once, service, instances);
        }
        let left_out = LeftOutInstances::default();
        prop_assert_eq!(listing(&stepwise, &left_out), listing(&at_once, &left_out));
        prop_assert!(at_once.backends().eq(&backends));
        prop_assert!(at_once.tls_hosts().map(|host| host.name).eq(hosts));
        prop_assert!(stepwise.set_settings(settings(block)).is_empty());
    }
}
