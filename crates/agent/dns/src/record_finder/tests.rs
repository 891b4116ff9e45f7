//! Aliases between datacenters. The agent is in dc1; `west` answers, and `mute` does not.

use std::sync::Arc;

use hickory_proto::op::Message;
use tribune_fixtures::config;
use tribune_state::catalog::{CatalogBody, ServiceRead, ServiceRow};
use tribune_state::prepared_query::execute::Execution;
use tribune_state::{Body, Permissions, Store, View, query};

use crate::question::in_datacenter;
use crate::record_sets::RecordSets;
use crate::server_answers::{Fetched, Need, Scope};
use crate::tests::{node, put, request, show, source};
use crate::wire::Name;
use crate::{Response, Shuffler, respond};

const HOME: &[(&str, &str)] = &[
    ("db", "10.0.1.1"),
    ("to-west", "db.service.west.consul"),
    ("to-long", "DB.service.West.dc.alt"),
    ("to-node", "db.node.west.consul"),
    ("to-addr", "0a000209.addr.west.consul"),
    ("to-query", "db.query.consul"),
    ("to-west-query", "db.query.west.consul"),
    ("to-mute", "db.service.mute.consul"),
    ("to-mute-query", "mute.query.consul"),
    ("to-nowhere", "db.service.nowhere.consul"),
    ("to-all", "db.service.all.consul"),
    ("to-none-of-all", "none.service.all.consul"),
    ("either", "db.service.mute.consul"),
    ("either", "db.service.west.consul"),
    ("chain", "chain.service.west.consul"),
    ("circle", "circle.service.west.consul"),
];
const WEST: &[(&str, &str)] = &[
    ("db", "10.0.2.1"),
    ("db", "fd00::2"),
    ("near", "db.service.consul"),
    ("back", "db.service.dc1.consul"),
    ("chain", "near.service.consul"),
    ("circle", "circle.service.dc1.consul"),
];

/// Each service is on a node of its name. The rows name dc1, as after a restore of its backup.
fn catalog(services: &[(&str, &str)]) -> View {
    let mut store = Store::default();
    for (name, address) in services.iter().rev() {
        let id = format!("{name} {address}").into();
        let service = (*name).into();
        let row = ServiceRow {
            id,
            service,
            address: (*address).into(),
            ..ServiceRow::default()
        };
        put(&mut store, node(name, address, &[]), Some(row), Vec::new());
    }
    let row = ServiceRow {
        id: "plain".into(),
        service: "plain".into(),
        ..ServiceRow::default()
    };
    put(
        &mut store,
        node("host", services[0].1, &[]),
        Some(row),
        Vec::new(),
    );
    store.view()
}

/// Each prepared query fails over to the service of its name in `west`.
fn fetch(need: Need, fetched: &mut Fetched) {
    let west = catalog(WEST);
    match need {
        Need::Datacenter(label) => {
            let scope = match label.as_str() {
                "all" => Some(Scope::All),
                "west" | "mute" => Some(Scope::Remote(label.clone())),
                _ => None,
            };
            fetched.datacenters.insert(label, scope);
        }
        Need::Rows(scope, query) => {
            fetched
                .unanswered
                .extend((scope == Scope::All).then(|| "mute".to_owned()));
            let is_silent = scope == Scope::Remote("mute".into());
            let body = (!is_silent).then(|| west.body(&query, &Permissions::All));
            fetched.rows.push((scope, *query, body));
        }
        Need::Execution(scope, name) => {
            let read = ServiceRead {
                service: name.as_str().into(),
                ..ServiceRead::default()
            };
            let body = west.body(&query::instances(read).query.into(), &Permissions::All);
            let Body::Catalog(CatalogBody::Instances(instances)) = body else {
                panic!("no rows")
            };
            let found = Execution {
                instances,
                datacenter: "west".into(),
                ..Execution::default()
            };
            let found = (name != "mute").then(|| Arc::new(found));
            fetched.executions.insert((scope, name), found);
        }
    }
}

/// The code, the answers, and the additional records after a `+`, without `.consul`.
fn lookup(question: &str, seed: u64) -> String {
    let (bytes, transport) = request(question);
    let mut source = source(catalog(HOME), &config("alt_domain = \"alt\""));
    let mut sets = RecordSets::default();
    let message = loop {
        match respond(
            &bytes,
            transport,
            &source,
            &mut Shuffler::new(seed),
            Some(&mut sets),
        )
        .1
        {
            Response::Answer(bytes) => break Message::from_vec(&bytes).unwrap(),
            Response::Missing(missing) => {
                missing
                    .needs
                    .into_iter()
                    .for_each(|need| fetch(need, &mut source.fetched));
            }
            other => panic!("no answer: {other:?}"),
        }
    };
    source.fetched = Fetched::default();
    let again = respond(
        &bytes,
        transport,
        &source,
        &mut Shuffler::new(seed),
        Some(&mut sets),
    )
    .1;
    assert!(
        matches!(again, Response::Missing(_)),
        "{question} is answered from a cache"
    );
    let short = |record| {
        show(record)
            .trim()
            .replace(" 0 IN", "")
            .replace(".consul.", "")
    };
    let mut additional: Vec<_> = message.additionals.iter().map(short).collect();
    additional.sort();
    let code = format!("{:?}", message.metadata.response_code);
    let parts = [code].into_iter().chain(message.answers.iter().map(short));
    parts
        .chain(additional.iter().map(|line| format!("+{line}")))
        .collect::<Vec<_>>()
        .join(", ")
}

fn check(question: &str, expected: &str) {
    let (name, kind) = question.split_once(' ').unwrap();
    for seed in 0..4 {
        assert_eq!(
            lookup(&format!("{name}.consul {kind}"), seed),
            expected,
            "{question}"
        );
    }
}

#[test]
fn an_alias_into_another_datacenter_or_to_a_query_has_its_address() {
    for (service, target, address) in [
        ("to-west", "db.service.west", "10.0.2.1"),
        ("to-long", "DB.service.West.dc.alt.", "10.0.2.1"),
        ("to-node", "db.node.west", "10.0.2.1"),
        ("to-addr", "0a000209.addr.west", "10.0.2.9"),
        ("to-query", "db.query", "10.0.2.1"),
        ("to-west-query", "db.query.west", "10.0.2.1"),
    ] {
        for name in [format!("{service}.service"), format!("{service}.node")] {
            let expected = format!("NoError, {name} CNAME {target}, {target} A {address}");
            check(&format!("{name} A"), &expected);
        }
    }
    let alias = "NoError, to-west.service CNAME db.service.west";
    check(
        "to-west.service AAAA",
        &format!("{alias}, db.service.west AAAA fd00::2"),
    );
    assert_eq!(
        lookup("to-west.service.consul ANY", 0)
            .matches(", db.service.west A")
            .count(),
        2
    );
    check(
        "to-query.service SRV",
        "NoError, to-query.service SRV 1 1 0 db.query, +db.query A 10.0.2.1, \
         +db.query AAAA fd00::2",
    );
    check(
        "to-nowhere.service A",
        "NoError, to-nowhere.service CNAME db.service.nowhere",
    );
}

#[test]
fn a_local_name_never_gets_the_address_of_a_remote_instance() {
    for name in ["near.service.west", "near.node.west", "near.query"] {
        let expected = format!("NoError, {name} CNAME db.service.west, db.service.west A 10.0.2.1");
        check(&format!("{name} A"), &expected);
    }
    check(
        "near.query CNAME",
        "NoError, near.query CNAME db.service.west",
    );
    check(
        "near.query SRV",
        "NoError, near.query SRV 1 1 0 db.service.west, +db.service.west A 10.0.2.1, \
         +db.service.west AAAA fd00::2",
    );
    check(
        "back.service.west A",
        "NoError, back.service.west CNAME db.service.dc1, db.service.dc1 A 10.0.1.1",
    );
    for name in ["plain.service.west", "plain.query"] {
        let expected =
            format!("NoError, {name} SRV 1 1 0 host.node.west, +host.node.west A 10.0.2.1");
        check(&format!("{name} SRV"), &expected);
    }
}

#[test]
fn a_chain_keeps_its_address_in_a_short_answer_and_a_circle_ends() {
    check(
        "chain.service A",
        "NoError, chain.service CNAME chain.service.west, \
         chain.service.west CNAME near.service.west, near.service.west CNAME db.service.west, \
         db.service.west A 10.0.2.1",
    );
    check(
        "circle.service.dc1 A +tcp",
        "NoError, circle.service.dc1 CNAME circle.service.west, \
         circle.service.west CNAME circle.service.dc1",
    );
}

#[test]
fn a_silent_target_fails_only_an_answer_that_needs_its_address() {
    check("to-mute.service A", "ServFail");
    check("to-mute-query.service A", "ServFail");
    check(
        "to-mute.service SRV",
        "NoError, to-mute.service SRV 1 1 0 db.service.mute",
    );
    check(
        "either.service A",
        "NoError, either.service CNAME db.service.west, db.service.west A 10.0.2.1",
    );
    check(
        "to-none-of-all.service A",
        "ServFail, +to-none-of-all.service TXT \"unanswered=mute\"",
    );
    check(
        "to-all.service A",
        "NoError, to-all.service CNAME db.service.all, db.service.all A 10.0.2.1, \
         +to-all.service TXT \"unanswered=mute\"",
    );
}

#[test]
fn a_name_from_another_datacenter_keeps_its_meaning() {
    let config = config("alt_domain = \"alt\"");
    let long = format!(
        "{}{}.service.consul",
        "abcdefghi.".repeat(23),
        "x".repeat(7)
    );
    for (name, datacenter, expected) in [
        (
            "v1.Db.service.consul",
            "west",
            Some("v1.Db.service.west.consul"),
        ),
        ("db.query.alt", "west", Some("db.query.west.alt")),
        ("_db._tcp.consul", "west", Some("_db._tcp.west.consul")),
        (
            "db.service.consul",
            "node",
            Some("db.service.node.dc.consul"),
        ),
        (
            "_db._tcp.consul",
            "node",
            Some("_db._tcp.service.node.dc.consul"),
        ),
        (
            "db.service.dc1.dc.consul",
            "west",
            Some("db.service.dc1.dc.consul"),
        ),
        (
            "db.service.north.consul",
            "west",
            Some("db.service.north.consul"),
        ),
        ("0a000001.addr.consul", "west", Some("0a000001.addr.consul")),
        ("db.example.com", "west", Some("db.example.com")),
        (&long, "west", None),
    ] {
        let found = in_datacenter(Name::parse(name).unwrap(), datacenter, &config);
        assert_eq!(
            found,
            expected.and_then(Name::parse),
            "{name} of {datacenter}"
        );
    }
}
