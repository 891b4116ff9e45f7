//! Compares answers with the recorded ones, without sockets, and sends arbitrary packets. An
//! independent library encodes the requests and decodes the answers.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::{Arc, LazyLock};

use hickory_proto::op::{Edns, Message, MessageType, OpCode, Query, ResponseCode};
use hickory_proto::rr::rdata::opt::{ClientSubnet, EdnsCode, EdnsOption};
use hickory_proto::rr::{Name, RData, Record, RecordType};
use proptest::prelude::*;
use serde_json::Value;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio_util::sync::CancellationToken;
use tribune_cluster::NoMemory;
use tribune_fixtures::{MemoryCluster, config};
use tribune_metrics::Registry;
use tribune_reporting::Outcomes;
use tribune_state::catalog::{
    CatalogCommand, CheckRow, NodeRow, Register, ServiceRow, Weights as DnsWeights,
};
use tribune_state::{Command, Entry, Index, LogIndex, NodeName, Permissions, Stamp, Store, View};

use super::responder::Responder;
use super::serve::bind;
use super::source::Outdated;
use super::*;
use crate::outcomes::LookupOutcomes;
use crate::server_answers::Scope;

const BASIC: &str = include_str!("../../../tribune/tests/compat/transcripts/dns/basic.txt");
const SERVICE: &str = include_str!("../../../tribune/tests/compat/transcripts/dns/service.txt");
const LIMITS: &str = include_str!("../../../tribune/tests/compat/transcripts/dns/limits.txt");
const ANSWERS: &str =
    include_str!("../../../tribune/tests/compat/transcripts/dns/limits_answers.txt");
const TRUNCATE: &str =
    include_str!("../../../tribune/tests/compat/transcripts/dns/limits_truncate.txt");

/// The time that stands for `<serial>`, and the port for `<port-server>`.
const SERIAL: u32 = 1_700_000_000;
const SERVER_PORT: i64 = 8300;

pub fn node(name: &str, address: &str, meta: &[(&str, &str)]) -> NodeRow {
    let pair = |(key, value): &(&str, &str)| ((*key).to_owned(), (*value).to_owned());
    NodeRow {
        id: String::new(),
        node: name.into(),
        address: address.to_owned(),
        datacenter: "dc1".to_owned(),
        tagged_addresses: None,
        meta: Some(meta.iter().map(pair).collect::<BTreeMap<_, _>>().into()),
        locality: None,
        create_index: Index(0),
        modify_index: Index(0),
    }
}

pub fn put(store: &mut Store, node: NodeRow, service: Option<ServiceRow>, checks: Vec<CheckRow>) {
    let register = Register {
        node,
        skip_node_update: false,
        service,
        checks,
    };
    let command = Command::Catalog(CatalogCommand::Register(Box::new(register)));
    let at = LogIndex(store.at().0 + 1);
    store.apply(&Entry {
        at,
        stamp: Stamp::default(),
        command,
    });
}

/// The initial state of a recording.
fn recorded_agent(meta: &[(&str, &str)]) -> Store {
    let mut store = Store::default();
    let service = ServiceRow {
        id: "consul".into(),
        service: "consul".into(),
        port: SERVER_PORT,
        ..ServiceRow::default()
    };
    put(
        &mut store,
        node("node1", "127.0.0.1", meta),
        Some(service),
        Vec::new(),
    );
    store
}

fn text<'a>(value: &'a Value, key: &str) -> &'a str {
    value.get(key).and_then(Value::as_str).unwrap_or_default()
}

fn service_row(value: &Value) -> ServiceRow {
    let weight = |key| value.pointer(key).and_then(Value::as_i64).unwrap_or(1);
    let tags = value.get("Tags").and_then(Value::as_array);
    ServiceRow {
        id: text(value, "ID").into(),
        service: text(value, "Service").into(),
        address: text(value, "Address").into(),
        port: value.get("Port").and_then(Value::as_i64).unwrap_or(0),
        tags: tags.map(|tags| {
            tags.iter()
                .filter_map(Value::as_str)
                .map(str::to_owned)
                .collect()
        }),
        weights: DnsWeights {
            passing: weight("/Weights/Passing"),
            warning: weight("/Weights/Warning"),
        },
        ..ServiceRow::default()
    }
}

fn check_row(value: &Value) -> CheckRow {
    CheckRow {
        node: NodeName::default(),
        id: text(value, "CheckID").into(),
        name: text(value, "Name").into(),
        status: text(value, "Status").into(),
        service_id: text(value, "ServiceID").into(),
        ..CheckRow::default()
    }
}

fn node_row(value: &Value) -> NodeRow {
    let meta = value.get("NodeMeta").and_then(Value::as_object);
    let meta: Vec<(&str, &str)> = meta
        .iter()
        .flat_map(|meta| meta.iter())
        .filter_map(|(key, value)| Some((key.as_str(), value.as_str()?)))
        .collect();
    node(text(value, "Node"), text(value, "Address"), &meta)
}

/// Applies a recorded request, as far as it matters for DNS.
fn play(store: &mut Store, path: &str, body: &Value) {
    match path {
        "/v1/catalog/register" => {
            let checks = body.get("Check").map(check_row).into_iter().collect();
            put(
                store,
                node_row(body),
                body.get("Service").map(service_row),
                checks,
            );
        }
        "/v1/txn" => {
            for op in body.as_array().into_iter().flatten() {
                if let Some(row) = op.pointer("/Node/Node") {
                    put(store, node_row(row), None, Vec::new());
                }
                if let Some(row) = op.pointer("/Service/Service") {
                    let name = op.pointer("/Service/Node").and_then(Value::as_str).unwrap();
                    let view = store.view();
                    let node = view.catalog().node(&name.into()).unwrap().as_ref().clone();
                    put(store, node, Some(service_row(row)), Vec::new());
                }
            }
        }
        other => assert_eq!(other, "/v1/query", "a request that no recording has"),
    }
}

/// A `DIG` line as a request.
pub fn request(line: &str) -> (Vec<u8>, Transport) {
    let words: Vec<&str> = line.split_whitespace().collect();
    let (name, kind) = match words.as_slice() {
        ["-x", address, ..] => (
            Name::from(address.parse::<std::net::IpAddr>().unwrap()).to_ascii(),
            "PTR",
        ),
        [name, kind, ..] => ((*name).to_owned(), *kind),
        _ => panic!("no question: {line}"),
    };
    let mut name = Name::from_labels(name.split('.').filter(|l| !l.is_empty()).map(str::as_bytes))
        .expect("a name");
    name.set_fqdn(true);
    let mut query = Query::query(name, kind.parse().expect("a kind"));
    if words.contains(&"CH") {
        query.set_query_class(hickory_proto::rr::DNSClass::CH);
    }
    let mut message = Message::new(7, MessageType::Query, OpCode::Query);
    message.add_query(query);
    message.metadata.recursion_desired = !words.contains(&"+norecurse") && kind != "AXFR";
    let mut edns: Option<Edns> = None;
    for word in &words {
        match word.split_once('=') {
            Some(("+bufsize", bytes)) => {
                edns.get_or_insert_with(Edns::new)
                    .set_max_payload(bytes.parse().unwrap());
            }
            Some(("+edns", version)) => {
                edns.get_or_insert_with(Edns::new)
                    .set_version(version.parse().unwrap());
            }
            Some(("+subnet", subnet)) => {
                let (address, prefix) = subnet.split_once('/').unwrap();
                let address = address.parse().unwrap();
                let prefix = prefix.parse().unwrap();
                let subnet = EdnsOption::Subnet(ClientSubnet::new(address, prefix, 0));
                let edns = edns.get_or_insert_with(Edns::new);
                edns.set_max_payload(1232).options_mut().insert(subnet);
            }
            _ => {}
        }
    }
    message.edns.clone_from(&edns);
    let transport = if words.contains(&"+tcp") {
        Transport::Tcp
    } else {
        Transport::Udp
    };
    (message.to_vec().expect("a request"), transport)
}

/// An answer as recordings have it.
fn lines(message: &Message) -> Vec<String> {
    let status = match message.metadata.response_code {
        ResponseCode::NoError => "NOERROR",
        ResponseCode::NXDomain => "NXDOMAIN",
        ResponseCode::Refused => "REFUSED",
        ResponseCode::NotImp => "NOTIMP",
        other => panic!("an outcome that no recording has: {other}"),
    };
    let flags = [
        ("qr", message.metadata.message_type == MessageType::Response),
        ("aa", message.metadata.authoritative),
        ("tc", message.metadata.truncation),
        ("rd", message.metadata.recursion_desired),
        ("ra", message.metadata.recursion_available),
    ];
    let flags: Vec<&str> = flags
        .iter()
        .filter(|(_, set)| *set)
        .map(|(name, _)| *name)
        .collect();
    let mut lines = vec![
        format!("status {status}"),
        format!("flags {}", flags.join(" ")),
    ];
    if let Some(edns) = &message.edns {
        lines.push(format!("edns udp {}", edns.max_payload()));
        if let Some(EdnsOption::Subnet(subnet)) = edns.option(EdnsCode::Subnet) {
            let source = subnet.source_prefix();
            let scope = subnet.scope_prefix();
            lines.push(format!("subnet {}/{source}/{scope}", subnet.addr()));
        }
    }
    lines.push("question".to_owned());
    let question = &message.queries[0];
    let class = question.query_class();
    let kind = question.query_type();
    lines.push(format!("  {} {class} {kind}", question.name().to_ascii()));
    for (name, records) in [
        ("answer", &message.answers),
        ("authority", &message.authorities),
        ("additional", &message.additionals),
    ] {
        lines.push(format!("{name} {}", records.len()));
        let mut written: Vec<String> = records.iter().map(show).collect();
        written.sort();
        lines.extend(written);
    }
    lines
}

pub fn show(record: &Record) -> String {
    let data = match &record.data {
        RData::TXT(txt) => {
            let strings = txt.txt_data.iter();
            strings
                .map(|text| format!("\"{}\"", String::from_utf8_lossy(text)))
                .collect()
        }
        RData::CNAME(name) => name.to_ascii(),
        RData::NS(name) => name.to_ascii(),
        RData::PTR(name) => name.to_ascii(),
        RData::SRV(srv) => {
            let weight = srv.weight;
            let port = srv.port;
            format!("{} {weight} {port} {}", srv.priority, srv.target.to_ascii())
        }
        other => other.to_string(),
    };
    let class = record.dns_class;
    let kind = record.record_type();
    format!(
        "  {} {} {class} {kind} {data}",
        record.name.to_ascii(),
        record.ttl
    )
}

pub fn source(view: View, config: &Arc<RuntimeConfig>) -> Source {
    let memory = Arc::new(view);
    let config = config.clone();
    Source {
        memory: Arc::new((memory, Permissions::All)),
        caller: Default::default(),
        fetched: Default::default(),
        client: None,
        zones: Arc::default(),
        is_stale: false,
        outdated: None,
        config,
        unix_s: SERIAL,
        outcomes: LookupOutcomes::new(&Outcomes::default(), Arc::new(MemoryCluster::new())).0,
    }
}

#[test]
fn outdated_data_answers_nothing() {
    let (bytes, transport) = request("node1.node.consul A");
    let config = config("");
    for (outdated, expected) in [
        (None, ResponseCode::NoError),
        (Some(Outdated::TooOld), ResponseCode::ServFail),
        (Some(Outdated::Superseded), ResponseCode::ServFail),
    ] {
        let source = Source {
            outdated,
            ..source(recorded_agent(&[]).view(), &config)
        };
        let answer = answer(&bytes, transport, &source, &mut Shuffler::new(1)).unwrap();
        assert_eq!(
            Message::from_vec(&answer).unwrap().metadata.response_code,
            expected
        );
    }
}

/// The answer of an agent that has nothing in memory.
fn answer_by_asking(
    request: &[u8],
    transport: Transport,
    view: &View,
    config: &Arc<RuntimeConfig>,
) -> Vec<u8> {
    let source = Source {
        memory: Arc::new(NoMemory),
        ..source(view.clone(), config)
    };
    answer_alone(request, transport, source, &Shuffler::new(1), Some(view)).expect("an answer")
}

/// The answer of an agent without recursors.
fn answer(
    request: &[u8],
    transport: Transport,
    source: &Source,
    shuffler: &mut Shuffler,
) -> Option<Vec<u8>> {
    answer_alone(
        request,
        transport,
        source.clone(),
        &Shuffler::new(shuffler.next()),
        None,
    )
}

/// The answer in a cluster without prepared queries and other datacenters.
fn answer_alone(
    request: &[u8],
    transport: Transport,
    mut source: Source,
    shuffler: &Shuffler,
    servers: Option<&View>,
) -> Option<Vec<u8>> {
    loop {
        let needs = match respond(request, transport, &source, &mut shuffler.clone(), None).1 {
            Response::Silence => return None,
            Response::Answer(bytes) => return Some(bytes),
            Response::Missing(missing) => Vec::from_iter(missing.needs),
            other => panic!("nobody to ask: {other:?}"),
        };
        let fetched = &mut source.fetched;
        for need in needs {
            match need {
                Need::Datacenter(label) => _ = fetched.datacenters.insert(label, None),
                Need::Execution(scope, name) => {
                    fetched
                        .executions
                        .insert((scope, name), Some(Arc::default()));
                }
                Need::Rows(scope, query) => {
                    assert!(fetched.rows(&scope, &query).is_none(), "asked again");
                    let body = servers
                        .expect("the memory has all rows")
                        .body(&query, &Permissions::All);
                    fetched.rows.push((scope, *query, Some(body)));
                }
            }
        }
    }
}

/// Plays a recording and compares every answer; returns how many were compared.
fn replay(recording: &str, hcl: &str, meta: &[(&str, &str)]) -> usize {
    let config = config(hcl);
    let mut store = recorded_agent(meta);
    let mut shuffler = Shuffler::new(1);
    let mut compared = 0;
    for block in recording.split("\n\n") {
        let of_mode = |mode: &str| block.lines().any(|line| line == mode);
        let mut asked = block.lines().filter_map(|line| line.strip_prefix("> "));
        let Some(first) = asked.next() else { continue };
        let expected: Vec<String> = block
            .lines()
            .filter_map(|line| line.strip_prefix("< "))
            .map(|line| line.replace("<serial>", &SERIAL.to_string()))
            .map(|line| line.replace("<port-server>", &SERVER_PORT.to_string()))
            .collect();
        if let Some(line) = first.strip_prefix("DIG ") {
            // A server runs prepared queries, so only the whole program replays these.
            if line.to_lowercase().contains("query.") && !line.contains("none.") {
                continue;
            }
            let (bytes, transport) = request(line);
            let view = store.view();
            let source = source(view, &config);
            let at_once = answer(&bytes, transport, &source, &mut shuffler).expect(line);
            let by_asking = answer_by_asking(&bytes, transport, &store.view(), &config);
            for answer in [at_once, by_asking] {
                let mut actual = lines(&Message::from_vec(&answer).expect(line));
                if of_mode("! shape") {
                    // The question has three words, a record has more.
                    let is_record = |line: &str| line.split_whitespace().count() > 3;
                    actual.retain(|line| !(line.starts_with("  ") && is_record(line)));
                }
                assert_eq!(actual, expected, "{line}");
            }
            compared += 1;
        } else {
            let path = first.split(' ').nth(1).unwrap();
            let body = serde_json::from_str(asked.next().unwrap()).unwrap();
            play(&mut store, path, &body);
        }
    }
    compared
}

#[test]
fn answers_are_those_of_the_recordings() {
    let meta = [
        ("rfc1035-free", "as it is"),
        ("consul-network-segment", ""),
        ("consul-version", "1.23.0"),
    ];
    assert_eq!(replay(BASIC, "", &meta), 49);
    assert_eq!(replay(SERVICE, "", &[]), 61);
    assert_eq!(replay(LIMITS, "", &[]), 13);
    let few = "udp_answer_limit = 2 a_record_limit = 5 enable_additional_node_meta_txt = false";
    assert_eq!(replay(ANSWERS, &format!("dns_config {{ {few} }}"), &[]), 8);
    assert_eq!(
        replay(TRUNCATE, "dns_config { enable_truncate = true }", &[]),
        8
    );
}

/// Source: Consul's documentation of the setting. No recording asks for TXT or ANY with it off.
#[test]
fn turning_off_additional_node_metadata_affects_only_the_additional_section() {
    let config = config("dns_config { enable_additional_node_meta_txt = false }");
    let source = source(recorded_agent(&[("rack", "r1")]).view(), &config);
    for (line, expected) in [
        ("node1.node.consul. TXT", "answers [TXT], additional []"),
        ("node1.node.consul. ANY", "answers [A, TXT], additional []"),
        ("node1.node.consul. A", "answers [A], additional []"),
        (
            "consul.service.consul. SRV",
            "answers [SRV], additional [A]",
        ),
    ] {
        let (bytes, transport) = request(line);
        let answer = answer(&bytes, transport, &source, &mut Shuffler::new(1)).unwrap();
        let message = Message::from_vec(&answer).unwrap();
        let answers = record_types(&message.answers);
        let additional = record_types(&message.additionals);
        let found = format!("answers {answers:?}, additional {additional:?}");
        assert_eq!(found, expected, "{line}");
    }
}

fn record_types(section: &[Record]) -> Vec<RecordType> {
    section.iter().map(Record::record_type).collect()
}

/// A state with every type of record.
fn small_world() -> Store {
    let mut store = recorded_agent(&[("a`b", "c=d"), ("e=f", &"long".repeat(100))]);
    for (n, address) in [
        "",
        "127.0.0.9",
        "2001:db8::1",
        "host.example.com",
        "x.service.consul",
    ]
    .into_iter()
    .enumerate()
    {
        let service = ServiceRow {
            id: format!("x{n}").into(),
            service: "x".into(),
            address: address.into(),
            port: -1,
            ..ServiceRow::default()
        };
        put(
            &mut store,
            node(&format!("n.{n}"), "127.0.0.3", &[]),
            Some(service),
            Vec::new(),
        );
    }
    let circle = ServiceRow {
        id: "circle".into(),
        service: "circle".into(),
        address: "circle.service.consul".into(),
        ..ServiceRow::default()
    };
    put(
        &mut store,
        node("n.0", "127.0.0.3", &[]),
        Some(circle),
        Vec::new(),
    );
    let outside = ServiceRow {
        id: "outside".into(),
        service: "outside".into(),
        address: "host.example.com".into(),
        ..ServiceRow::default()
    };
    put(
        &mut store,
        node("n.0", "127.0.0.3", &[]),
        Some(outside),
        Vec::new(),
    );
    let mesh = ServiceRow {
        id: "mesh".into(),
        service: "mesh".into(),
        connect_native: true,
        ..ServiceRow::default()
    };
    put(
        &mut store,
        node("n.0", "127.0.0.3", &[]),
        Some(mesh),
        Vec::new(),
    );
    put(
        &mut store,
        node(&"long".repeat(60), "bad..name", &[]),
        None,
        Vec::new(),
    );
    store
}

fn ask(bytes: &[u8], transport: Transport, seed: u64) -> Option<Vec<u8>> {
    static VIEW: LazyLock<View> = LazyLock::new(|| small_world().view());
    static CONFIG: LazyLock<Arc<RuntimeConfig>> = LazyLock::new(|| config("alt_domain = \"alt\""));
    let source = source(VIEW.clone(), &CONFIG);
    answer(bytes, transport, &source, &mut Shuffler::new(seed))
}

/// Source: recordings dns/limits_answers for answers of this size.
#[test]
fn an_answer_by_udp_is_short_whatever_its_requester_offers() {
    let meta: Vec<(String, String)> = (0..64)
        .map(|n| (format!("key{n}"), "x".repeat(512)))
        .collect();
    let meta: Vec<(&str, &str)> = meta.iter().map(|(k, v)| (k.as_str(), v.as_str())).collect();
    let store = recorded_agent(&meta);
    let view = store.view();
    let config = config("");
    let source = source(view, &config);
    for (line, bytes_max, is_cut) in [
        (
            "node1.node.consul. A +bufsize=65535",
            UDP_BYTES_WITH_TEXTS_MAX,
            false,
        ),
        (
            "consul.service.consul. SRV +bufsize=65535",
            UDP_BYTES_WITH_TEXTS_MAX,
            false,
        ),
        ("node1.node.consul. TXT +bufsize=65535", UDP_BYTES_MAX, true),
        ("node1.node.consul. A", UDP_BYTES, false),
    ] {
        let (bytes, transport) = request(line);
        let answer = answer(&bytes, transport, &source, &mut Shuffler::new(1)).unwrap();
        let message = Message::from_vec(&answer).unwrap();
        assert!(answer.len() <= bytes_max, "{line}: {} bytes", answer.len());
        assert!(!message.answers.is_empty(), "{line}");
        assert_eq!(message.metadata.truncation, is_cut, "{line}");
    }
}

/// HAProxy fills its servers from one answer, and offers 8192 bytes for it.
#[test]
fn a_hundred_instances_fit_into_one_answer_by_udp() {
    let mut store = recorded_agent(&[]);
    for n in 0..100 {
        let row = ServiceRow {
            id: format!("many{n}").as_str().into(),
            service: "many".into(),
            port: 8000 + n,
            ..ServiceRow::default()
        };
        put(
            &mut store,
            node("node1", "127.0.0.1", &[]),
            Some(row),
            Vec::new(),
        );
    }
    let view = store.view();
    let config = config("");
    let source = source(view, &config);
    for payload in [8_192, 65_535] {
        let (bytes, transport) = request(&format!("many.service.consul. SRV +bufsize={payload}"));
        let answer = answer(&bytes, transport, &source, &mut Shuffler::new(1)).unwrap();
        assert_eq!(
            Message::from_vec(&answer).unwrap().answers.len(),
            100,
            "{payload}"
        );
    }
}

#[test]
fn a_circle_of_aliases_ends() {
    for (kind, count) in [("A", 1), ("CNAME", 1), ("SRV", 1), ("MX", 0)] {
        let (bytes, transport) = request(&format!("circle.service.consul. {kind}"));
        let message = Message::from_vec(&ask(&bytes, transport, 1).unwrap()).unwrap();
        assert_eq!(message.answers.len(), count, "{kind}");
    }
}

#[test]
fn the_second_domain_is_answered_in_its_own_name() {
    let (bytes, transport) = request("n.0.node.alt. AAAA");
    let message = Message::from_vec(&ask(&bytes, transport, 1).unwrap()).unwrap();
    assert_eq!(message.metadata.response_code, ResponseCode::NoError);
    let (bytes, transport) = request("none.node.alt. A");
    let message = Message::from_vec(&ask(&bytes, transport, 1).unwrap()).unwrap();
    assert_eq!(message.authorities[0].name.to_ascii(), "alt.");
}

/// Source: Consul 2.1 documentation, "DNS"; transcripts/dns/service.txt for a service without one.
#[test]
fn a_service_in_the_mesh_has_a_virtual_address() {
    for (line, expected) in [
        ("mesh.virtual.consul. A", Some("240.0.0.1")),
        ("mesh.virtual.dc1.consul. ANY", Some("240.0.0.1")),
        ("MESH.virtual.consul. AAAA", None),
        ("x.virtual.consul. A", None),
    ] {
        let (bytes, transport) = request(line);
        let message = Message::from_vec(&ask(&bytes, transport, 1).unwrap()).unwrap();
        let found = message.answers.first().map(show).unwrap_or_default();
        assert_eq!(
            message.metadata.response_code,
            ResponseCode::NoError,
            "{line}"
        );
        assert!(&message.authorities.is_empty(), "{line}");
        assert!(
            expected.map_or(found.is_empty(), |text| found.contains(text)),
            "{line}: {found}"
        );
    }
}

/// Source: Consul's behaviour, as recorded in transcripts/random/dns2, dns3, dns6, dns8, dns10.
#[test]
fn odd_questions_have_the_recorded_sections() {
    let mut store = recorded_agent(&[]);
    let serves = |name: &str| ServiceRow {
        service: name.into(),
        ..ServiceRow::default()
    };
    put(
        &mut store,
        node("node2", "host", &[]),
        Some(serves("consul")),
        Vec::new(),
    );
    let view = store.view();
    let config = config("");
    let source = source(view, &config);
    let soa = "consul. 0 IN SOA ns.consul. hostmaster.consul. 1700000000 3600 600 86400 0";
    for (line, expected) in [
        (
            "NONE.SERVICE.CONSUL. SOA",
            vec![
                soa,
                "CONSUL. 0 IN NS node1.node.dc1.consul.",
                "CONSUL. 0 IN NS node2.node.dc1.consul.",
                "node1.node.dc1.consul. 0 IN A 127.0.0.1",
                "node2.node.dc1.consul. 0 IN CNAME host.",
            ],
        ),
        ("NONE.SERVICE.CONSUL. A", vec![soa]),
        ("none.node.consul. TXT", vec![soa]),
        ("none.node.consul. SRV", vec![]),
        ("none.node.consul. CNAME", vec![]),
        (
            "7f000002.addr.consul. TXT",
            vec!["7f000002.addr.consul. 0 IN A 127.0.0.2"],
        ),
    ] {
        let (bytes, transport) = request(line);
        let answer = answer(&bytes, transport, &source, &mut Shuffler::new(1)).unwrap();
        let shown = lines(&Message::from_vec(&answer).unwrap());
        let records = shown.iter().filter_map(|line| line.strip_prefix("  "));
        let records: Vec<&str> = records.filter(|record| record.contains(" 0 IN ")).collect();
        assert_eq!(records, expected, "{line}");
    }
}

#[test]
fn instances_are_shuffled() {
    let (bytes, transport) = request("x.service.consul. SRV +tcp");
    let first = |seed| {
        let message = Message::from_vec(&ask(&bytes, transport, seed).unwrap()).unwrap();
        show(&message.answers[0])
    };
    let seen: std::collections::BTreeSet<String> = (0..64).map(first).collect();
    assert_eq!(seen.len(), 5);
}

#[test]
fn a_ttl_is_that_of_the_name_else_of_the_longest_beginning() {
    let ttls = r#"web = "7s" "we*" = "2s" "w*" = "9s" "*" = "1s""#;
    let config = config(&format!("dns_config {{ service_ttl {{ {ttls} }} }}"));
    let view = Store::default().view();
    let source = source(view, &config);
    for (service, ttl_s) in [("web", 7), ("web2", 2), ("wx", 9), ("db", 1)] {
        assert_eq!(source.service_ttl_s(service), ttl_s, "{service}");
    }
}

#[test]
fn invalid_messages_are_refused_or_ignored() {
    let (good, _) = request("x.service.consul. A");
    let code = |bytes: &[u8]| {
        let answer = ask(bytes, Transport::Udp, 1)?;
        Some(Message::from_vec(&answer).unwrap().metadata.response_code)
    };
    let with = |at: usize, byte: u8| {
        let mut bytes = good.clone();
        bytes[at] = byte;
        bytes
    };
    assert_eq!(code(&good[..11]), None, "no header");
    assert_eq!(code(&with(2, 0x81)), None, "an answer");
    assert_eq!(
        code(&with(2, 0x29)),
        Some(ResponseCode::NotImp),
        "another operation"
    );
    assert_eq!(
        code(&with(5, 2)),
        Some(ResponseCode::FormErr),
        "two questions"
    );
    assert_eq!(
        code(&with(12, 0xc0)),
        Some(ResponseCode::FormErr),
        "a pointer as a question"
    );
    assert_eq!(code(&good[..20]), Some(ResponseCode::FormErr), "cut short");
}

#[test]
fn an_unknown_version_of_extensions_is_refused() {
    for line in [
        "x.service.consul. A +edns=1 +bufsize=4096",
        "example.com. A +edns=7 +tcp",
    ] {
        let (bytes, transport) = request(line);
        let answer = Message::from_vec(&ask(&bytes, transport, 1).unwrap()).unwrap();
        // BADVERS. The answer says which version is known.
        assert_eq!(u16::from(answer.metadata.response_code), 16, "{line}");
        assert_eq!(answer.edns.as_ref().map(Edns::version), Some(0), "{line}");
        assert_eq!(
            (answer.queries.len(), answer.answers.len()),
            (1, 0),
            "{line}"
        );
    }
    let (bytes, transport) = request("x.service.consul. A +edns=0");
    let extensions = bytes.len() - 11;
    let mut twice = [&bytes, &bytes[extensions..]].concat();
    twice[11] = 2;
    let answer = Message::from_vec(&ask(&twice, transport, 1).unwrap()).unwrap();
    assert_eq!(answer.metadata.response_code, ResponseCode::FormErr);
}

fn any_question() -> impl Strategy<Value = String> {
    let label = prop_oneof![
        8 => proptest::sample::select(vec![
            "x", "circle", "n", "0", "4", "_x", "_tcp", "service", "node", "addr", "connect", "dc",
            "dc1", "7f000001", "consul", "peer", "virtual", "mesh", "in-addr", "ip6", "arpa", "ns",
        ])
        .prop_map(str::to_owned),
        1 => "[a-z_-]{1,63}",
    ];
    let kind = proptest::sample::select(vec![
        "A", "AAAA", "SRV", "ANY", "TXT", "MX", "NS", "SOA", "PTR", "CNAME", "AXFR",
    ]);
    let domain = proptest::sample::select(vec!["consul.", "CONSUL.", "alt.", "arpa.", "com."]);
    let options = proptest::sample::select(vec![
        "",
        "+tcp",
        "+bufsize=513",
        "+bufsize=1232",
        "+bufsize=1232 +subnet=10.0.0.0/8",
        "+bufsize=65535",
        "+bufsize=0",
    ]);
    (
        proptest::collection::vec(label, 0..4),
        domain,
        kind,
        options,
    )
        .prop_map(|(labels, domain, kind, options)| {
            let name: String = labels.iter().map(|label| format!("{label}.")).collect();
            format!("{name}{domain} {kind} {options}")
        })
}

proptest! {
    #[test]
    fn every_answer_fits_and_is_read_by_another_decoder(line in any_question(), seed: u64) {
        let (bytes, transport) = request(&line);
        let asked = Message::from_vec(&bytes).unwrap();
        let answer = ask(&bytes, transport, seed).expect("a question is answered");
        let message = Message::from_vec(&answer).unwrap();
        prop_assert_eq!(message.metadata.id, asked.metadata.id);
        prop_assert_eq!(message.queries, asked.queries);
        let offered = asked.edns.as_ref().map_or(0, Edns::max_payload);
        if transport == Transport::Udp {
            prop_assert!(answer.len() <= usize::from(offered.max(512)), "{}", line);
            prop_assert!(offered > 512 || message.answers.len() <= 3);
        }
    }

    #[test]
    fn any_bytes_cost_only_themselves(
        noise in proptest::collection::vec(any::<u8>(), 0..200),
        line in any_question(),
        at in any::<prop::sample::Index>(),
        byte: u8,
    ) {
        let _ = ask(&noise, Transport::Udp, 1);
        let (mut bytes, transport) = request(&line);
        let at = at.index(bytes.len());
        bytes[at] = byte;
        if let Some(answer) = ask(&bytes, transport, 1) {
            prop_assert!(answer.len() >= 12);
        }
        bytes.truncate(at);
        let _ = ask(&bytes, transport, 1);
    }
}

/// Serves the small world on a free port.
pub async fn served(
    registry: &Registry,
    has_leader: bool,
    hcl: &str,
) -> (SocketAddr, CancellationToken, tokio::task::JoinHandle<()>) {
    serve_with(responder(registry, has_leader, hcl)).await
}

fn responder(registry: &Registry, has_leader: bool, hcl: &str) -> Responder {
    let mut cluster = MemoryCluster::of(small_world());
    cluster.has_leader = has_leader;
    let config = tokio::sync::watch::channel(config(hcl)).1;
    Responder::new(
        Arc::new(cluster),
        Arc::default(),
        config,
        registry,
        &Outcomes::default(),
    )
    .0
}

async fn serve_with(
    responder: Responder,
) -> (SocketAddr, CancellationToken, tokio::task::JoinHandle<()>) {
    let listeners = loop {
        // Another test may use the port for the other transport.
        if let Ok(listeners) = bind("127.0.0.1:0".parse().unwrap()).await {
            break listeners;
        }
    };
    let address = listeners.1.local_addr().unwrap();
    let shutdown = CancellationToken::new();
    let task = tokio::spawn(super::serve::serve(
        responder,
        listeners,
        1,
        shutdown.clone(),
    ));
    (address, shutdown, task)
}

#[tokio::test]
async fn both_sockets_answer_and_bad_packets_cost_only_themselves() {
    let (address, shutdown, task) = served(&Registry::new(), true, "").await;
    let (bytes, _) = request("n.0.node.consul. A");

    let udp = tokio::net::UdpSocket::bind("127.0.0.1:0").await.unwrap();
    udp.send_to(b"\x00", address).await.unwrap();
    udp.send_to(&bytes, address).await.unwrap();
    let mut buffer = [0_u8; 512];
    let length = udp.recv(&mut buffer).await.unwrap();
    let by_udp = Message::from_vec(&buffer[..length]).unwrap();
    assert_eq!(
        show(&by_udp.answers[0]),
        "  n.0.node.consul. 0 IN A 127.0.0.3"
    );

    let mut bad = tokio::net::TcpStream::connect(address).await.unwrap();
    bad.write_all(&[0xff, 0xff]).await.unwrap();
    assert_eq!(
        bad.read(&mut buffer).await.unwrap(),
        0,
        "too long a request ends the connection"
    );

    let mut tcp = tokio::net::TcpStream::connect(address).await.unwrap();
    for _ in 0..2 {
        tcp.write_u16(u16::try_from(bytes.len()).unwrap())
            .await
            .unwrap();
        tcp.write_all(&bytes).await.unwrap();
        let length = usize::from(tcp.read_u16().await.unwrap());
        let mut answer = vec![0_u8; length];
        tcp.read_exact(&mut answer).await.unwrap();
        assert_eq!(Message::from_vec(&answer).unwrap().answers, by_udp.answers);
    }
    shutdown.cancel();
    task.await.unwrap();
    bind(address).await.expect("the port is free again");
}

/// An alias within the domain needs a second answer of the cluster.
#[tokio::test]
async fn an_agent_without_the_data_asks_the_cluster() {
    let mut cluster = MemoryCluster::of(small_world());
    cluster.has_memory = false;
    let config = tokio::sync::watch::channel(config("")).1;
    let (responder, _) = Responder::new(
        Arc::new(cluster),
        Arc::default(),
        config,
        &Registry::new(),
        &Outcomes::default(),
    );
    let (address, shutdown, task) = serve_with(responder).await;
    let udp = tokio::net::UdpSocket::bind("127.0.0.1:0").await.unwrap();
    let mut tcp = tokio::net::TcpStream::connect(address).await.unwrap();
    for (line, answers) in [
        ("n.0.node.consul. A", 1),
        ("circle.service.consul. A", 1),
        ("x.service.consul. SRV +bufsize=4096", 5),
        ("-x 127.0.0.3", 1),
        ("none.service.consul. A", 0),
    ] {
        let (bytes, _) = request(line);
        udp.send_to(&bytes, address).await.unwrap();
        let mut buffer = [0_u8; 4096];
        let length = udp.recv(&mut buffer).await.unwrap();
        let by_udp = Message::from_vec(&buffer[..length]).unwrap();
        tcp.write_u16(u16::try_from(bytes.len()).unwrap())
            .await
            .unwrap();
        tcp.write_all(&bytes).await.unwrap();
        let mut answer = vec![0_u8; usize::from(tcp.read_u16().await.unwrap())];
        tcp.read_exact(&mut answer).await.unwrap();
        let by_tcp = Message::from_vec(&answer).unwrap();
        assert_eq!(
            (by_udp.answers.len(), by_tcp.answers.len()),
            (answers, answers),
            "{line}"
        );
    }
    shutdown.cancel();
    task.await.unwrap();
}

#[test]
fn a_question_that_the_cluster_cannot_answer_fails() {
    let (bytes, transport) = request("x.service.consul. A");
    let mut source = source(View::clone(&small_world().view()), &config(""));
    source.memory = Arc::new(NoMemory);
    let Response::Missing(mut missing) =
        respond(&bytes, transport, &source, &mut Shuffler::new(1), None).1
    else {
        panic!("the memory has an answer");
    };
    let Some(Need::Rows(Scope::Home, query)) = missing.needs.pop_first() else {
        panic!("no rows")
    };
    source.fetched.rows.push((Scope::Home, *query, None));
    let answer = answer(&bytes, transport, &source, &mut Shuffler::new(1)).unwrap();
    assert_eq!(
        Message::from_vec(&answer).unwrap().metadata.response_code,
        ResponseCode::ServFail
    );
}

#[tokio::test]
async fn a_client_with_too_many_connections_loses_its_oldest() {
    let connections = tribune_base::client_slots::ClientSlots::new(2, std::time::Duration::ZERO);
    let mut responder = responder(&Registry::new(), true, "");
    responder.connections = connections;
    let (address, shutdown, task) = serve_with(responder).await;
    let (bytes, _) = request("n.0.node.consul. A");
    let ask = async |stream: &mut tokio::net::TcpStream| {
        stream
            .write_u16(u16::try_from(bytes.len()).unwrap())
            .await?;
        stream.write_all(&bytes).await?;
        let mut answer = vec![0_u8; usize::from(stream.read_u16().await?)];
        stream.read_exact(&mut answer).await
    };
    let mut streams = Vec::new();
    for _ in 0..3 {
        let mut stream = tokio::net::TcpStream::connect(address).await.unwrap();
        ask(&mut stream).await.expect("a new connection is served");
        streams.push(stream);
    }
    assert!(ask(&mut streams[0]).await.is_err(), "the oldest is closed");
    assert!(ask(&mut streams[1]).await.is_ok());
    shutdown.cancel();
    task.await.unwrap();
}

#[tokio::test]
async fn answers_without_a_leader_are_counted() {
    for (has_leader, expected) in [(false, 2.0), (true, 0.0)] {
        let registry = Registry::new();
        let (address, shutdown, task) = served(&registry, has_leader, "").await;
        let (bytes, _) = request("n.0.node.consul. A");
        let udp = tokio::net::UdpSocket::bind("127.0.0.1:0").await.unwrap();
        // What is no question is not answered, and not counted.
        udp.send_to(b"\x00", address).await.unwrap();
        for _ in 0..2 {
            udp.send_to(&bytes, address).await.unwrap();
            udp.recv(&mut [0; 512]).await.unwrap();
        }
        let snapshot = registry.snapshot();
        let counted = snapshot
            .counters
            .iter()
            .find(|counter| counter.name == "dns.stale_queries");
        assert_eq!(counted.unwrap().total_sum, expected);
        shutdown.cancel();
        task.await.unwrap();
    }
}

/// A service with so many instances, two on each node. Every third has an address of its own.
fn service_of(count: u16) -> Store {
    let mut store = recorded_agent(&[]);
    for n in 0..count {
        let host = node(
            &format!("n{:03}", n / 2),
            &format!("10.0.0.{}", n / 2),
            &[("rack", "r1")],
        );
        let address = if n % 3 == 2 {
            format!("10.0.1.{n}").into()
        } else {
            "".into()
        };
        let id = n.to_string().as_str().into();
        let port = i64::from(n) + 1;
        let service = ServiceRow {
            id,
            service: "web".into(),
            address,
            port,
            ..Default::default()
        };
        put(&mut store, host, Some(service), Vec::new());
    }
    store
}

#[test]
fn an_answer_from_a_record_set_has_the_bytes_of_one_that_is_encoded_anew() {
    let config = config("dns_config { enable_truncate = true }");
    let mut shuffler = Shuffler::new(1);
    for (count, qtype) in [1, 2, 7, 30, 200]
        .into_iter()
        .flat_map(|n| [(n, "A"), (n, "SRV")])
    {
        let source = source(service_of(count).view(), &config);
        let mut asked =
            request::parse(&request(&format!("web.service.consul. {qtype}")).0).unwrap();
        let LookupResult::Instances(mut reply, basis) =
            lookup::find(&asked, &source, &mut shuffler)
        else {
            panic!("no instances");
        };
        let mut sets = RecordSets::default();
        let mut instances = basis.instances.clone();
        sets.insert(&asked, &reply, basis, &source);
        let all = reply.answers.clone();
        for payload_bytes in (600..9000).step_by(211).chain([512]) {
            let subnet = (payload_bytes % 2 == 0).then(|| vec![0, 1, 8, 0, 10]);
            asked.edns = Some(request::Edns {
                is_known: true,
                payload_bytes,
                dnssec_ok: false,
                subnet,
            });
            let limits = limits(&asked, Transport::Udp, &config);
            // The same random order.
            let mut same = shuffler.clone();
            let mut rest = &mut instances[..];
            let mut order = Vec::new();
            while order.len() < all.len() {
                let number = *same.draw(&mut rest).unwrap();
                order.extend(Some(number).filter(|number| !order.contains(number)));
            }
            reply.answers = order
                .into_iter()
                .map(|number| all[number].clone())
                .collect();
            let kept = sets.answer(&asked, limits, &source, &mut shuffler).unwrap();
            assert_eq!(
                kept,
                wire::encode(&asked, &reply, limits),
                "{count} {qtype} {payload_bytes}"
            );
        }
    }
}

#[test]
fn a_record_set_keeps_only_the_first_of_equal_additional_records() {
    let config = config("");
    let source = source(service_of(1).view(), &config);
    let asked = request::parse(&request("web.service.consul. SRV +bufsize=4096").0).unwrap();
    let limits = limits(&asked, Transport::Udp, &config);
    let mut shuffler = Shuffler::new(1);
    let LookupResult::Instances(mut reply, basis) = lookup::find(&asked, &source, &mut shuffler)
    else {
        panic!("no instances");
    };
    let expected = wire::encode(&asked, &reply, limits);

    let additional = &mut reply.answers[0].1;
    assert!(!additional.is_empty());
    let repeated = additional.clone();
    additional.extend(repeated.into_iter().rev());
    let mut sets = RecordSets::default();
    sets.insert(&asked, &reply, basis, &source);
    assert_eq!(
        sets.answer(&asked, limits, &source, &mut shuffler),
        Some(expected)
    );
}

#[test]
fn a_record_set_ends_with_a_change_of_the_service_or_the_configuration() {
    let (bytes, transport) = request("web.service.consul. SRV");
    let mut sets = RecordSets::default();
    let usual = config("");
    let mut ttls = |source: Source| -> Vec<u32> {
        let response = respond(
            &bytes,
            transport,
            &source,
            &mut Shuffler::new(1),
            Some(&mut sets),
        );
        let Response::Answer(answer) = response.1 else {
            panic!("no answer")
        };
        Message::from_vec(&answer)
            .unwrap()
            .answers
            .iter()
            .map(|record| record.ttl)
            .collect()
    };
    assert_eq!(ttls(source(service_of(1).view(), &usual)), [0]);
    assert_eq!(ttls(source(service_of(2).view(), &usual)), [0, 0]);
    let longer = source(
        service_of(2).view(),
        &config(r#"dns_config { service_ttl { web = "5s" } }"#),
    );
    assert_eq!(ttls(longer.clone()), [5, 5]);
    assert!(
        ttls(Source {
            outdated: Some(Outdated::TooOld),
            ..longer
        })
        .is_empty()
    );
}
