//! Sends every field of every definition with values of wrong types, sizes and ranges. Each is
//! refused with the field's name, or can be read afterwards, and the next request is served.
//! The fields come from the types, so that new ones are included without a change here.

#[path = "../../../../libs/api/tests/json_types/schema/parts.rs"]
mod parts;

use std::sync::LazyLock;

use serde_json::{Value, json};
use tribune_api::agent::{CheckRegistration, CheckUpdate, ServiceDefinition};
use tribune_api::catalog::{CatalogDeregistration, CatalogRegistration};
use tribune_api::coordinate::CoordinateEntry;
use tribune_api::json::{Layout, to_json};
use tribune_api::messages;
use tribune_api::schema::Type;
use tribune_api::txn::TxnOp;
use tribune_http_api::route::{Cost, Route};

use self::parts::{Part, Way, put};
use super::memory::{self, Agent, ask};

/// A request whose body is modified, and the routes that return its contents.
struct Endpoint {
    request: &'static str,
    /// A valid body.
    body: Value,
    parts: Vec<Part>,
    /// The path of the definition in the body.
    below: Vec<Way>,
    reads: &'static [&'static str],
    /// Fields that no route returns, as in Consul.
    hidden: &'static [&'static str],
    /// False if the request only deletes or reads, so that its values cannot be read afterwards.
    keeps: bool,
}

fn field(name: &'static str) -> Way {
    Way::Field(name, Vec::new())
}

/// The fields that define how a check runs. The agent does not return them.
const HIDDEN_IN_CHECKS: [&str; 26] = [
    "ScriptArgs",
    "Args",
    "HTTP",
    "Header",
    "Method",
    "Body",
    "DisableRedirects",
    "TCP",
    "TCPUseTLS",
    "UDP",
    "GRPC",
    "GRPCUseTLS",
    "H2PING",
    "H2PingUseTLS",
    "OSService",
    "DockerContainerID",
    "Shell",
    "AliasNode",
    "AliasService",
    "TLSServerName",
    "TLSSkipVerify",
    "SuccessBeforePassing",
    "FailuresBeforeWarning",
    "FailuresBeforeCritical",
    "OutputMaxSize",
    "Token",
];

fn services() -> Vec<Endpoint> {
    let endpoint = |body: Value, below: Vec<Way>| Endpoint {
        request: "PUT /v1/agent/service/register",
        body,
        parts: parts::parts::<ServiceDefinition>(),
        below,
        reads: &[
            "/v1/agent/services",
            "/v1/agent/checks",
            "/v1/catalog/node-services/node1",
        ],
        hidden: &HIDDEN_IN_CHECKS,
        keeps: true,
    };
    let proxy = json!({"Name": "s", "Kind": "connect-proxy", "Port": 1,
        "Proxy": {"DestinationServiceName": "w",
            "Upstreams": [{"DestinationName": "u", "LocalBindPort": 2}]},
        "Check": {"TTL": "10s"}, "Checks": [{"TTL": "10s"}]});
    let of_sidecar = vec![field("Connect"), field("SidecarService")];
    vec![
        endpoint(proxy, Vec::new()),
        endpoint(
            json!({"Name": "s", "Port": 1, "Connect": {"Native": true}}),
            Vec::new(),
        ),
        endpoint(
            json!({"Name": "s", "Port": 1, "Connect": {"SidecarService": {}}}),
            of_sidecar,
        ),
    ]
}

fn checks() -> Vec<Endpoint> {
    let endpoint = |request, body: Value, parts| Endpoint {
        request,
        body,
        parts,
        below: Vec::new(),
        reads: &["/v1/agent/checks"],
        hidden: &HIDDEN_IN_CHECKS,
        keeps: true,
    };
    vec![
        endpoint(
            "PUT /v1/agent/check/register",
            json!({"Name": "c", "TTL": "10s"}),
            parts::parts::<CheckRegistration>(),
        ),
        endpoint(
            "PUT /v1/agent/check/register",
            json!({"Name": "c", "TCP": "127.0.0.1:1", "Interval": "10s",
                "FailuresBeforeCritical": 5}),
            parts::parts::<CheckRegistration>(),
        ),
        endpoint(
            "PUT /v1/agent/check/update/t",
            json!({"Status": "passing"}),
            parts::parts::<CheckUpdate>(),
        ),
    ]
}

const CATALOG: &[&str] = &[
    "/v1/catalog/nodes",
    "/v1/catalog/node/n",
    "/v1/catalog/node-services/n",
    "/v1/health/node/n",
];

/// Options of the write, fields that the servers set, fields that they copy from the service, and
/// weights, which are replaced if DNS cannot represent them.
const HIDDEN_IN_CATALOG: [&str; 9] = [
    "Passing",
    "Warning",
    "Datacenter",
    "SkipNodeUpdate",
    "Token",
    "CreateIndex",
    "ModifyIndex",
    "ServiceName",
    "ServiceTags",
];

/// Fields of other verbs.
const HIDDEN_IN_KEYS: [&str; 2] = ["Index", "Session"];

fn catalog() -> Vec<Endpoint> {
    let endpoint = |request, body: Value, parts| Endpoint {
        request,
        body,
        parts,
        below: Vec::new(),
        reads: CATALOG,
        hidden: &HIDDEN_IN_CATALOG,
        keeps: request == "PUT /v1/catalog/register",
    };
    let whole = json!({"Node": "n", "Address": "127.0.0.1", "Service": {"Service": "s"},
        "Check": {"Name": "c"}, "Checks": [{"Name": "d"}]});
    vec![
        endpoint(
            "PUT /v1/catalog/register",
            whole,
            parts::parts::<CatalogRegistration>(),
        ),
        endpoint(
            "PUT /v1/catalog/deregister",
            json!({"Node": "none"}),
            parts::parts::<CatalogDeregistration>(),
        ),
    ]
}

/// The coordinate of a node in the catalog.
fn coordinate() -> Value {
    json!({"Node": "node1", "Coord": {
        "Vec": [0, 0, 0, 0, 0, 0, 0, 0], "Error": 1.5, "Adjustment": 0, "Height": 0.00001}})
}

fn coordinates() -> Vec<Endpoint> {
    vec![Endpoint {
        request: UPDATE,
        body: coordinate(),
        parts: parts::parts::<CoordinateEntry>(),
        below: Vec::new(),
        reads: &["/v1/coordinate/nodes"],
        // The coordinate of an unknown node is dropped, as in Consul.
        hidden: &["Node"],
        keeps: true,
    }]
}

const UPDATE: &str = "PUT /v1/coordinate/update";

fn transactions() -> Vec<Endpoint> {
    let node = json!({"Node": "n", "Address": "127.0.0.1"});
    let first = json!({"Node": {"Verb": "set", "Node": node.clone()}});
    let all_parts = parts::parts::<Vec<TxnOp>>();
    let mut endpoints = Vec::new();
    for verb in ["set", "cas", "delete", "delete-cas", "get"] {
        let nouns = [
            ("KV", json!({"Verb": verb, "Key": "a", "Value": "MQ=="})),
            ("Node", json!({"Verb": verb, "Node": node.clone()})),
            (
                "Service",
                json!({"Verb": verb, "Node": "n", "Service": {"ID": "s", "Service": "s"}}),
            ),
            (
                "Check",
                json!({"Verb": verb, "Check": {"Node": "n", "Name": "c"}}),
            ),
        ];
        for (noun, op) in nouns {
            let is_of_noun = |part: &&Part| match part.way.as_slice() {
                [Way::Item, Way::Field(name, _), ..] => *name == noun,
                _ => false,
            };
            endpoints.push(Endpoint {
                request: "PUT /v1/txn",
                body: json!([{noun: op}, first.clone()]),
                parts: all_parts.iter().filter(is_of_noun).cloned().collect(),
                below: Vec::new(),
                reads: CATALOG,
                hidden: if noun == "KV" {
                    &HIDDEN_IN_KEYS
                } else {
                    &HIDDEN_IN_CATALOG
                },
                // A conditional check of an unknown node is lost. Source: recording random/txn9.
                keeps: verb == "set" || (verb == "cas" && noun != "Check"),
            });
        }
    }
    endpoints
}

/// Untyped settings, which are stored unchanged.
const FREE: [&str; 3] = ["Config", "EnvoyExtensions", "PeerMeta"];

fn beyond(limit: i128) -> Value {
    serde_json::from_str(&limit.to_string()).unwrap()
}

/// Values of a wrong type.
fn wrong(kind: &Type) -> Vec<Value> {
    let no_scalar = [json!([]), json!({})];
    let of_type: Vec<Value> = match kind {
        Type::Bool => vec![json!("true"), json!(1)],
        Type::Whole(min, max) => {
            let below = beyond(min - 1);
            let above = beyond(max + 1);
            vec![
                json!("80"),
                json!(true),
                json!(1.5),
                json!(1e300),
                below,
                above,
            ]
        }
        Type::Float => vec![json!("1"), json!(true)],
        Type::Text => vec![json!(1), json!(true)],
        Type::List(_) => return vec![json!("x"), json!(1), json!(true), json!({})],
        Type::Map(_) | Type::Object(_) => {
            return vec![json!("x"), json!(1), json!(true), json!([])];
        }
        Type::Custom => vec![json!(true), json!("no such thing!"), json!(1e300)],
    };
    of_type.into_iter().chain(no_scalar).collect()
}

/// Odd values of the right type, each with its text in the answer.
fn odd(kind: &Type) -> Vec<(Value, String)> {
    static TEXTS: LazyLock<Vec<(Value, String)>> = LazyLock::new(|| {
        let text = |value: &str| {
            let shown = String::from_utf8(to_json(value, Layout::Compact)).unwrap();
            (json!(value), shown)
        };
        vec![
            text("o\u{202e}\u{0}\u{fffd}d😀 <&>\"\\\u{1b}[31m é"),
            text("../%2f?x=1#"),
            text(&"long".repeat(20_000)),
        ]
    });
    match kind {
        Type::Whole(..) => [424_242, -424_242]
            .into_iter()
            .map(|number: i64| (json!(number), number.to_string()))
            .collect(),
        Type::Text => TEXTS.clone(),
        _ => Vec::new(),
    }
}

fn name(part: &Part) -> &'static str {
    let names = part.way.iter().rev().filter_map(|step| match step {
        Way::Field(name, _) => Some(*name),
        _ => None,
    });
    names.into_iter().next().unwrap_or("")
}

impl Endpoint {
    fn modified(&self, part: &Part, value: &Value) -> String {
        let mut body = self.body.clone();
        let way: Vec<Way> = self.below.iter().chain(&part.way).cloned().collect();
        put(&mut body, &way, value.clone(), 0);
        body.to_string()
    }

    fn is_free(&self, part: &Part) -> bool {
        let is_of = |step: &Way| matches!(step, Way::Field(name, _) if FREE.contains(name));
        part.kind == Type::Custom && part.way.iter().any(is_of)
    }

    fn is_hidden(&self, part: &Part, value: &Value) -> bool {
        // A port below 1 means the next free one, or that of the service itself.
        let is_port = matches!(name(part), "Port" | "LocalServicePort");
        let picks_port = !self.below.is_empty() && is_port && value.as_i64() < Some(1);
        // Only agents create sidecars: the catalog drops their definition.
        let is_of_sidecar = |step: &Way| matches!(step, Way::Field("SidecarService", _));
        let is_dropped = self.request.contains("/catalog/") && part.way.iter().any(is_of_sidecar);
        picks_port || is_dropped || self.hidden.contains(&name(part))
    }

    async fn is_served(&self, agent: &Agent, after: &str) {
        let (status, text) = ask(&agent.api, self.request, &self.body.to_string()).await;
        let is_conflict = status == 409 && self.request == "PUT /v1/txn";
        assert!(
            status == 200 || is_conflict,
            "{status} {text} after {after}"
        );
    }
}

/// Errors with another status in Consul, by the transcripts of agent, catalog and txn.
fn is_recorded(status: u16, text: &str) -> bool {
    match status {
        404 => text.starts_with("ServiceID "),
        409 => text.contains("\"What\":"),
        413 => text.contains("too large"),
        500 => [
            "Must provide ",
            "Bad node ID",
            "Unknown service ID",
            "failed inserting ",
            "Node '",
            "1 error occurred",
            "Scripts are disabled",
            "not implemented",
            "No path to datacenter",
            messages::INCOMPATIBLE_COORDINATE,
        ]
        .iter()
        .any(|start| text.starts_with(start)),
        _ => false,
    }
}

async fn wrong_types_are_refused(endpoints: Vec<Endpoint>) {
    for endpoint in endpoints {
        let agent = Agent::start().await;
        for part in &endpoint.parts {
            for value in wrong(&part.kind) {
                if endpoint.is_free(part) || (part.way.is_empty() && endpoint.below.is_empty()) {
                    continue;
                }
                let body = endpoint.modified(part, &value);
                let (status, text) = ask(&agent.api, endpoint.request, &body).await;
                let about = format!("{} {body}: {status} {text}", endpoint.request);
                assert_eq!(status, 400, "{about}");
                // Consul's errors for an invalid duration or base64 text do not name the field.
                let quotes = part.kind == Type::Custom && value.is_string();
                assert!(quotes || text.contains(name(part)), "{about}");
                assert!(text.len() < 8 * 1024, "{about}");
                endpoint.is_served(&agent, &body).await;
            }
        }
        agent.stop().await;
    }
}

/// Each value gets a new agent, whose start would spend most of its time on the other routes.
async fn small_agent(endpoint: &Endpoint) -> Agent {
    const USED: [&str; 6] = [
        "agent/service",
        "agent/check",
        "catalog/",
        "coordinate/",
        "health/node",
        "txn",
    ];
    static ROUTES: LazyLock<Vec<Route>> = LazyLock::new(|| {
        let is_used = |route: &&Route| USED.iter().any(|part| route.pattern.contains(part));
        let used = tribune_http_endpoints::ROUTES.iter().filter(is_used);
        used.map(|route| Route {
            cost: Cost::Quick,
            ..*route
        })
        .collect()
    });
    // These requests are about other nodes, and never reach the agent's own services and checks.
    let is_catalog_request = endpoint.reads == CATALOG;
    if is_catalog_request {
        return Agent::without_registrations(&ROUTES);
    }
    Agent::serving(&ROUTES, memory::parts()).await
}

async fn odd_values_are_refused_or_kept(endpoints: Vec<Endpoint>) {
    let mut lost = Vec::new();
    for endpoint in endpoints {
        for part in &endpoint.parts {
            for (value, shown) in odd(&part.kind) {
                let agent = small_agent(&endpoint).await;
                let body = endpoint.modified(part, &value);
                let (status, text) = ask(&agent.api, endpoint.request, &body).await;
                let about = format!("{} {:.300}: {status} {text:.300}", endpoint.request, body);
                assert!(
                    status == 200 || status == 400 || is_recorded(status, &text),
                    "{about}"
                );
                let is_kept = endpoint.keeps && !endpoint.is_hidden(part, &value);
                if status == 200 && is_kept {
                    let mut read = text;
                    for path in endpoint.reads {
                        read += &ask(&agent.api, &format!("GET {path}"), "").await.1;
                    }
                    // A long output is truncated, with a note.
                    if !read.contains(&shown) && !read.contains(" ... (captured ") {
                        lost.push(about.clone());
                    }
                }
                endpoint.is_served(&agent, &about).await;
                agent.stop().await;
            }
        }
    }
    assert!(lost.is_empty(), "{}", lost.join("\n"));
}

async fn null_equals_an_absent_field(endpoints: Vec<Endpoint>) {
    for endpoint in endpoints {
        for part in &endpoint.parts {
            let agent = small_agent(&endpoint).await;
            let body = endpoint.modified(part, &Value::Null);
            let (status, text) = ask(&agent.api, endpoint.request, &body).await;
            let about = format!("{} {body}: {status} {text}", endpoint.request);
            let is_missing = text.starts_with("Missing ")
                || text.starts_with("Invalid check status")
                || text.starts_with("failed inserting check")
                || text.contains("must be")
                || text.contains("cannot be empty")
                || text == messages::INCOMPATIBLE_COORDINATE
                || text.contains("Must provide");
            assert!(matches!(status, 200 | 409) || is_missing, "{about}");
            endpoint.is_served(&agent, &about).await;
            agent.stop().await;
        }
    }
}

macro_rules! walks {
    ($($module:ident $endpoints:ident)*) => {$(
        mod $module {
            #[tokio::test]
            async fn wrong_types_are_refused() {
                super::wrong_types_are_refused(super::$endpoints()).await;
            }

            #[tokio::test]
            #[ignore = "a long walk: needs ten seconds in a debug build"]
            async fn odd_values_are_refused_or_kept() {
                super::odd_values_are_refused_or_kept(super::$endpoints()).await;
            }

            #[tokio::test]
            #[ignore = "a long walk: needs ten seconds in a debug build"]
            async fn null_equals_an_absent_field() {
                super::null_equals_an_absent_field(super::$endpoints()).await;
            }
        }
    )*};
}

walks! {
    of_services services
    of_checks checks
    of_the_catalog catalog
    of_transactions transactions
    of_coordinates coordinates
}

#[tokio::test]
async fn an_invalid_coordinate_is_refused() {
    let agent = Agent::start().await;
    let with = |field: &str, text: &str| {
        let body = coordinate().to_string();
        let original = coordinate()["Coord"][field].to_string();
        let (before, after) = body.split_once(&format!("\"{field}\":{original}")).unwrap();
        format!("{before}\"{field}\":{text}{after}")
    };
    let mut cases = Vec::new();
    for length in (0..DIMENSIONS).chain([DIMENSIONS + 1, 1000]) {
        let numbers = json!(vec![0.0; length]).to_string();
        cases.push((
            with("Vec", &numbers),
            500,
            messages::INCOMPATIBLE_COORDINATE,
        ));
    }
    for number in ["1e309", "-1e400", "1e999999999999"] {
        for field in ["Error", "Adjustment", "Height"] {
            cases.push((with(field, number), 400, number));
        }
        let numbers = format!("[0,0,0,0,0,0,0,{number}]");
        cases.push((with("Vec", &numbers), 400, number));
    }
    for number in ["NaN", "Infinity", "+1", "0x1", "1e", ".5"] {
        cases.push((with("Error", number), 400, "invalid character"));
    }
    cases.push((
        json!({"Node": "node1"}).to_string(),
        400,
        messages::MISSING_COORDINATE,
    ));
    let entry = json!({"Node": "node1", "Coord": []}).to_string();
    cases.push((entry, 400, "Coord"));
    for (body, expected, why) in cases {
        let (status, text) = ask(&agent.api, UPDATE, &body).await;
        assert!(
            status == expected && text.contains(why),
            "{body:.200}: {status} {text}"
        );
        assert!(text.len() < 1024, "{body:.200}: {text}");
        let read = ask(&agent.api, "GET /v1/coordinate/nodes", "").await;
        assert_eq!(read, (200, "[]".to_owned()), "{body:.200}");
    }
    assert_eq!(
        ask(&agent.api, UPDATE, &coordinate().to_string()).await.0,
        200
    );
    let (_, text) = ask(&agent.api, "GET /v1/coordinate/nodes", "").await;
    assert!(text.contains("node1"), "{text}");
    agent.stop().await;
}

/// The dimensions of a coordinate.
const DIMENSIONS: usize = 8;
