//! The lists against a plain model, and the times of checks.

use std::collections::BTreeMap;

use proptest::prelude::*;
use tribune_api::listing::{Health, HealthCounts};
use tribune_state::catalog::{
    Catalog, CatalogBody, CatalogCommand, CatalogQuery, CheckRow, NodeRow, Register, ServiceRow,
};
use tribune_state::filter::{CHECK, Filter, INSTANCE};
use tribune_state::paged_lists::{List, ListQuery, Listed, PAGE_BYTES_MAX, StatusSelection};
use tribune_state::{Body, Command, Entry, LogIndex, Permissions, Query, Stamp, Store};

use crate::support::apply;
use crate::support::cluster::set;
use crate::support::strategies::strings_like;

const STATES: [(&str, Health); 3] = [
    ("critical", Health::Critical),
    ("warning", Health::Warning),
    ("passing", Health::Passing),
];

/// Registers a check of an instance, or of the node for the empty service.
fn register(store: &mut Store, wall_s: u64, [node, service, status]: [&str; 3]) {
    register_instance(store, wall_s, [node, service, service, status]);
}

fn register_instance(store: &mut Store, wall_s: u64, [node, id, service, status]: [&str; 4]) {
    let node = NodeRow {
        node: node.into(),
        address: "10.0.0.1".into(),
        ..NodeRow::default()
    };
    let row = ServiceRow {
        id: id.into(),
        service: service.into(),
        ..ServiceRow::default()
    };
    let (id, service_id) = (format!("of {id}").into(), id.into());
    let checks = vec![CheckRow {
        id,
        service_id,
        status: status.into(),
        ..CheckRow::default()
    }];
    let service = (!service.is_empty()).then_some(row);
    let register = Register {
        node,
        skip_node_update: false,
        service,
        checks,
    };
    let command = Command::Catalog(CatalogCommand::Register(register.into()));
    let stamp = Stamp {
        wall_ms: wall_s * 1000,
        ..Stamp::default()
    };
    store.apply(&Entry {
        at: LogIndex(store.at().0 + 1),
        stamp,
        command,
    });
}

fn ask(store: &Store, query: ListQuery) -> Listed {
    let Body::List(listed) = store
        .view()
        .body(&Query::List(query.into()), &Permissions::All)
    else {
        panic!("not a list")
    };
    listed
}

proptest! {
    #[test]
    fn pages_of_services_agree_with_a_model(
        checks in prop::collection::btree_map(
            (strings_like("[mN]"), strings_like("[aB]{0,2}")),
            0..3_usize,
            0..12,
        ),
        search in "[Ab]?",
        (offset, limit) in (0..4_usize, 0..6_usize),
    ) {
        let mut store = Store::default();
        let mut services: BTreeMap<String, (String, HealthCounts)> = BTreeMap::new();
        for ((node, service), state) in &checks {
            register(&mut store, 1, [node, service, STATES[*state].0]);
            let name = service.to_lowercase();
            if !name.is_empty() && name.contains(&search.to_lowercase()) {
                let of_node = checks.get(&(node.clone(), String::new())).unwrap_or(&2);
                let entry = services.entry(name).or_insert((service.clone(), Default::default()));
                entry.1.add(STATES[*state.min(of_node)].1);
            }
        }
        let mut expected: Vec<_> = services.into_values().collect();
        expected.sort_by_key(|(name, it)| (!name.eq_ignore_ascii_case(&search), it.overall()));
        let query = ListQuery { search, offset, limit, ..ListQuery::of(List::Services) };
        let Listed::Services(page) = ask(&store, query) else { panic!("no services") };
        prop_assert_eq!(page.total, expected.len());
        for row in &page.rows {
            prop_assert_eq!(row.problem.is_some(), row.status != Health::Passing);
        }
        let found: Vec<_> = page.rows.into_iter().map(|row| (row.name, row.instances)).collect();
        prop_assert_eq!(found, Vec::from_iter(expected.into_iter().skip(offset).take(limit)));
    }

    #[test]
    fn the_rows_of_a_node_or_a_state_are_those_of_the_whole_list(
        instances in prop::collection::btree_map(
            (strings_like("[mN]{1,2}"), strings_like("[xY]{1,2}")),
            (strings_like("[aAbB]"), strings_like("passing|Passing|warning|critical|odd")),
            0..24,
        ),
        node in "[mMnN]{1,2}",
    ) {
        let mut store = Store::default();
        for ((node, id), (service, status)) in &instances {
            register_instance(&mut store, 1, [node, id, service, status]);
        }
        let whole = |list| ListQuery { limit: 100, ..ListQuery::of(list) };
        let of_node = |list| ListQuery { node: Some(node.as_str().into()), ..whole(list) };
        let instances = |query| match ask(&store, query) {
            Listed::Instances(page) => page.rows,
            other => panic!("no instances: {other:?}"),
        };
        let mut expected = instances(whole(List::Instances));
        expected.retain(|row| row.node.eq_ignore_ascii_case(&node));
        prop_assert_eq!(instances(of_node(List::Instances)), expected);

        let nodes = |query| match ask(&store, query) {
            Listed::Nodes(page) => page.rows,
            other => panic!("no nodes: {other:?}"),
        };
        let mut expected = nodes(whole(List::Nodes));
        expected.retain(|row| row.name.eq_ignore_ascii_case(&node));
        prop_assert_eq!(nodes(of_node(List::Nodes)), expected);

        let view = store.view();
        let checks = |state: &str| {
            let query = Query::Catalog(Catalog::State(state.to_owned()).into());
            match view.body(&query, &Permissions::All) {
                Body::Catalog(CatalogBody::Checks(rows)) => rows,
                _ => panic!("no checks"),
            }
        };
        for state in ["passing", "PASSING", "warning", "Critical", "odd", "ANY"] {
            let mut expected = checks("any");
            expected.retain(|row| row.status.as_str().eq_ignore_ascii_case(state));
            prop_assert_eq!(checks(state), expected);
        }
    }

    #[test]
    fn shortcuts_find_what_a_walk_through_all_rows_finds(
        instances in prop::collection::btree_map(
            (strings_like("[aB]{1,2}"), strings_like("[xY]{1,2}")),
            (strings_like("[aAbB]"), strings_like("passing|warning|critical|odd")),
            0..12,
        ),
        text in "(@ == [aAbB] (or|or|and) ){0,2}(@ == [aB]|@ != a|not @ == a|# == x)",
    ) {
        let mut store = Store::default();
        for ((node, id), (service, status)) in &instances {
            register_instance(&mut store, 1, [node, id, service, status]);
        }
        let view = store.view();
        let answer = |query: Query| format!("{:?}", view.body(&query, &Permissions::All));
        // No row has this id, but the filter then names no values.
        let filters = |name, id, model| [text.clone(), format!("{text} or # == none")].map(|text| {
            Some(Filter::new(&text.replace('@', name).replace('#', id), model).unwrap())
        });
        for list in [List::Services, List::FoldedServices, List::Instances] {
            let [short, long] = filters("Service.Service", "Service.ID", &INSTANCE).map(|filter| {
                answer(Query::List(ListQuery { filter, ..ListQuery::of(list.clone()) }.into()))
            });
            prop_assert_eq!(short, long);
        }
        for state in ["any", "passing", "critical"] {
            let [short, long] = filters("Node", "ServiceID", &CHECK).map(|filter| {
                let query = Catalog::State(state.into()).into();
                answer(Query::Catalog(CatalogQuery { filter, ..query }))
            });
            prop_assert_eq!(short, long);
        }
        for status in [StatusSelection::Failing, StatusSelection::Only(Health::Warning)] {
            // Every check has "of" in its id.
            let [short, long] = ["", "of"].map(String::from).map(|search| {
                let query = ListQuery { status: Some(status), ..ListQuery::of(List::Checks) };
                answer(Query::List(ListQuery { search, ..query }.into()))
            });
            prop_assert_eq!(short, long);
        }
    }

    #[test]
    fn pages_of_keys_agree_with_a_model(
        values in prop::collection::btree_map(
            strings_like("p/[ab/]{0,4}"),
            strings_like("[aBc]{0,3}"),
            0..20,
        ),
        search in "[Ab]{0,2}",
        (offset, limit) in (0..4_usize, 0..6_usize),
    ) {
        let mut store = Store::default();
        for (key, value) in &values {
            apply(&mut store, Command::Kv(set(key, value)));
        }
        let mut folder: BTreeMap<String, usize> = BTreeMap::new();
        for key in values.keys() {
            let name = key.split_at(2).1.split_inclusive('/').next().unwrap_or_default();
            *folder.entry(format!("p/{name}")).or_default() += 1;
        }
        let has = |text: &String| text.to_lowercase().contains(&search.to_lowercase());
        let matching = values.iter().filter(|(key, value)| has(key) || has(value));
        let mut matching: Vec<_> = matching.map(|(key, _)| (key.clone(), 1)).collect();
        matching.sort_by_key(|(key, _)| !has(key));
        for (list, expected) in [
            (List::Folder("p/".into()), Vec::from_iter(folder)),
            (List::Keys("p/".into()), matching),
        ] {
            let query = ListQuery { search: search.clone(), offset, limit, ..ListQuery::of(list) };
            let Listed::Keys(page) = ask(&store, query) else { panic!("no keys") };
            prop_assert_eq!(page.total, expected.len());
            let found: Vec<_> = page.rows.into_iter().map(|row| (row.key, row.keys)).collect();
            prop_assert_eq!(found, Vec::from_iter(expected.into_iter().skip(offset).take(limit)));
        }
    }
}

#[test]
fn a_check_flaps_after_four_changes_in_ten_minutes() {
    let mut store = Store::default();
    let flapping_since = |store: &Store, now_s| {
        let status = Some(StatusSelection::Flapping);
        let query = ListQuery {
            status,
            now_s,
            ..ListQuery::of(List::Checks)
        };
        let Listed::Checks(page) = ask(store, query) else {
            panic!("no checks")
        };
        page.rows.first().map(|row| row.since)
    };
    for (at, status) in [
        (990, "critical"),
        (1000, "passing"),
        (1010, "critical"),
        (1020, "passing"),
    ] {
        register(&mut store, at, ["n", "web", status]);
        register(&mut store, at + 1, ["n", "web", status]);
    }
    assert_eq!(flapping_since(&store, 1030), None);
    register(&mut store, 1030, ["n", "web", "critical"]);
    assert_eq!(
        [1599, 1600].map(|now_s| flapping_since(&store, now_s)),
        [Some(1030), None]
    );
}

#[test]
fn a_page_of_long_names_ends_early() {
    let mut store = Store::default();
    for letter in ["a", "b", "c"] {
        register(
            &mut store,
            1,
            [&letter.repeat(PAGE_BYTES_MAX / 2), "", "passing"],
        );
    }
    let Listed::Nodes(page) = ask(&store, ListQuery::of(List::Nodes)) else {
        panic!("no nodes")
    };
    assert_eq!((page.total, page.rows.len()), (3, 2));
}

/// Registers `service` with one check. The empty service stands for the node.
fn register_check(store: &mut Store, node: &str, service: ServiceRow, check: CheckRow) {
    let register = Register {
        node: NodeRow {
            node: node.into(),
            address: "10.0.0.1".into(),
            ..NodeRow::default()
        },
        skip_node_update: false,
        checks: vec![CheckRow {
            service_id: service.id.clone(),
            ..check
        }],
        service: (!service.id.is_empty()).then_some(service),
    };
    store.apply(&Entry {
        at: LogIndex(store.at().0 + 1),
        stamp: Stamp {
            wall_ms: 1000,
            ..Stamp::default()
        },
        command: Command::Catalog(CatalogCommand::Register(register.into())),
    });
}

fn instance_of(service: &str) -> ServiceRow {
    ServiceRow {
        id: service.into(),
        service: service.into(),
        ..ServiceRow::default()
    }
}

fn critical_check(id: &str, kind: &str, output: &str) -> CheckRow {
    CheckRow {
        id: id.into(),
        kind: kind.into(),
        status: "critical".into(),
        output: output.into(),
        ..CheckRow::default()
    }
}

fn pending_names(store: &Store, list: List) -> Vec<String> {
    let query = ListQuery {
        status: Some(StatusSelection::Pending),
        ..ListQuery::of(list)
    };
    match ask(store, query) {
        Listed::Services(page) => page.rows.into_iter().map(|row| row.name).collect(),
        Listed::FoldedServices(page) => page.rows.into_iter().map(|(row, _)| row.name).collect(),
        Listed::Instances(page) => page.rows.into_iter().map(|row| row.id).collect(),
        Listed::Nodes(page) => page.rows.into_iter().map(|row| row.name).collect(),
        Listed::Checks(page) => page.rows.into_iter().map(|row| row.check_id).collect(),
        Listed::Keys(_) => panic!("keys have no health"),
    }
}

#[test]
fn a_row_is_pending_only_if_none_of_its_checks_has_really_failed() {
    let mut store = Store::default();
    for (node, service, check) in [
        ("n1", "fresh", critical_check("fresh", "http", "")),
        ("n2", "fresh", critical_check("fresh", "http", "")),
        ("n1", "mixed", critical_check("mixed", "http", "")),
        ("n2", "mixed", critical_check("mixed", "http", "refused")),
        ("n1", "external", critical_check("external", "", "")),
        (
            "n1",
            "out",
            critical_check("_service_maintenance:out", "maintenance", ""),
        ),
        ("n3", "", critical_check("disk", "ttl", "")),
        ("n4", "", critical_check("disk", "ttl", "")),
        ("n4", "", critical_check("ping", "ttl", "TTL expired")),
        ("n4", "stranded", critical_check("stranded", "http", "")),
    ] {
        register_check(&mut store, node, instance_of(service), check);
    }
    assert_eq!(pending_names(&store, List::Services), ["fresh"]);
    assert_eq!(pending_names(&store, List::Nodes), ["n3"]);
    assert_eq!(
        pending_names(&store, List::Instances),
        ["fresh", "fresh", "mixed"]
    );
    assert_eq!(
        pending_names(&store, List::Checks),
        ["fresh", "mixed", "fresh", "disk", "disk", "stranded"]
    );
}

#[test]
fn a_sidecar_that_only_mirrors_a_pending_check_has_not_failed() {
    let sidecar = || ServiceRow {
        kind: "connect-proxy".into(),
        proxy_destination: "web".into(),
        ..instance_of("web-proxy")
    };
    let mut store = Store::default();
    let own = critical_check("web", "ttl", "");
    register_check(&mut store, "n1", instance_of("web"), own);
    let alias = critical_check("alias", "alias", "the aliased check fails");
    register_check(&mut store, "n1", sidecar(), alias);
    assert_eq!(pending_names(&store, List::FoldedServices), ["web"]);

    let port = critical_check("port", "tcp", "refused");
    register_check(&mut store, "n1", sidecar(), port);
    assert!(pending_names(&store, List::FoldedServices).is_empty());
}
