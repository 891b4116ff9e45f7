//! Every method of every route, with every kind of token. The route table says what to expect.

use std::io::{BufRead, BufReader, Write};
use std::net::TcpStream;

use tribune_http_api::route::Permission;
use tribune_http_endpoints::ROUTES;

use super::*;

const UNKNOWN_ID: &str = "11111111-2222-3333-4444-555555555555";
/// The responses of these routes may quote the refusals of other requests, so only their status
/// tells whether they were refused.
const QUOTING_REFUSALS: [&str; 2] = ["/v1/status/problems", "/v1/status/activity"];
/// In every row that `seed` writes.
const MARK: &str = "confidential";

/// The method, the pattern and the permission of each entry.
pub fn entries() -> impl Iterator<Item = (&'static str, &'static str, Permission)> {
    let actions = ROUTES
        .iter()
        .flat_map(|route| route.actions.iter().map(|action| (route.pattern, action)));
    actions.flat_map(|(pattern, action)| {
        action
            .methods
            .iter()
            .map(move |method| (method.as_str(), pattern, action.permission))
    })
}

/// Writes rows of each kind, and returns the id of the session.
pub fn seed(root: &User) -> String {
    let check = json!({ "CheckID": "web", "TTL": "1h", "Notes": MARK });
    root.write(
        "/v1/agent/service/register",
        &json!({ "Name": "web", "Tags": [MARK], "Check": check }),
    );
    root.write("/v1/kv/web", &json!(MARK));
    text(&root.write("/v1/session/create", &json!({ "Name": MARK }))["ID"]).to_owned()
}

/// A request that is valid enough for a decision.
pub fn example(method: &str, pattern: &str, session: &str) -> (String, Value) {
    let has = |part: &str| pattern.contains(part);
    let rest = match pattern {
        _ if !pattern.ends_with('/') || has("pprof") || has("/join/") || pattern == "/ui/" => "",
        "/v1/health/state/" => "any",
        "/v1/config/" => "service-defaults/web",
        _ if has("/node") => "node1",
        _ if has("/session/") => session,
        _ if has("/acl/") || has("/query/") || has("/connect/intentions/") => UNKNOWN_ID,
        _ => "web",
    };
    let body = match pattern {
        _ if method == "GET" => Value::Null,
        "/v1/txn" => json!([{ "KV": { "Verb": "check-index", "Key": "web", "Index": 1 } }]),
        "/v1/catalog/register" => {
            json!({ "Node": "node1", "SkipNodeUpdate": true, "Service": { "Service": "db" } })
        }
        "/v1/catalog/deregister" => json!({ "Node": "other" }),
        "/v1/coordinate/update" => {
            json!({ "Node": "node1", "Coord": { "Vec": [0, 0, 0, 0, 0, 0, 0, 0] } })
        }
        "/v1/agent/check/register" => json!({ "Name": "c", "TTL": "1h", "ServiceID": "web" }),
        "/v1/internal/acl/authorize" | "/v1/kv-push/" | "/v1/dry-run/kv-push/" => json!([]),
        "/v1/agent/sync" => json!({ "Name": "folder", "Prefix": "web" }),
        "/v1/agent/service/register" | "/v1/query" | "/v1/query/" => json!({ "Name": "web" }),
        "/v1/config" | "/v1/dry-run/config" => json!({ "Kind": "service-defaults", "Name": "web" }),
        "/v1/agent/connect/report" => json!({ "Calls": ["web", []] }),
        "/v1/agent/connect/authorize" => {
            let caller = format!("spiffe://{UNKNOWN_ID}.consul/ns/default/dc/dc1/svc/a");
            json!({ "Target": "web", "ClientCertURI": caller })
        }
        _ if has("/connect/intentions") => {
            json!({ "SourceName": "a", "DestinationName": "db", "Action": "allow" })
        }
        _ => json!({}),
    };
    let of_operators = ["/rotate", "/datacenter/", "/operator/copies", "/promote/"];
    if ["/v1/kv", "/v1/dry-run/", "/v1/snapshot"]
        .into_iter()
        .chain(of_operators)
        .any(has)
    {
        // These refuse parameters that they do not know.
        return (format!("{pattern}{rest}?pretty"), body);
    }
    if pattern == "/v1/status/mute" {
        return (format!("{pattern}?id=node-lost"), body);
    }
    if pattern == "/v1/node/connection/" {
        return (
            format!("{pattern}{rest}?service-id=web&destination=db"),
            body,
        );
    }
    if pattern.starts_with("/v1/node/") {
        return (format!("{pattern}{rest}?enable=false"), body);
    }
    let more = match pattern {
        "/v1/feed" => "&topic=service:web",
        "/v1/load-balancers/why-url" => "&url=http://web/",
        _ if has("exported") => "&peer=a",
        "/v1/agent/connect/updates" => "&id=web",
        _ if has("/connect/intentions/") => "&source=b&destination=db&by=source&name=db",
        _ => "",
    };
    (
        format!("{pattern}{rest}?enable=false&resource=key&access=read{more}"),
        body,
    )
}

/// The text of the answer; of a stream, its status line.
pub fn answer(user: &User, method: &str, (path, body): &(String, Value)) -> String {
    if ![
        "/v1/agent/monitor",
        "/v1/agent/metrics/stream",
        "/v1/feed",
        "/v1/agent/connect/updates",
    ]
    .iter()
    .any(|stream| path.starts_with(stream))
    {
        return user.send(method, path, &body.to_string()).text();
    }
    status_line(user, &format!("GET {path}"), 0)
}

/// Announces a body, and does not send it.
pub fn status_line(user: &User, request: &str, bytes: usize) -> String {
    let mut stream = TcpStream::connect(user.http).expect("a connection");
    let head = format!(
        "Host: a\r\nX-Consul-Token: {}\r\nContent-Length: {bytes}",
        user.secret
    );
    stream
        .write_all(format!("{request} HTTP/1.1\r\n{head}\r\n\r\n").as_bytes())
        .expect("sent");
    BufReader::new(stream)
        .lines()
        .next()
        .expect("an answer")
        .expect("a line")
}

pub fn is_refusal(text: &str) -> bool {
    text.contains("lacks permission")
        || [
            "Permission denied",
            "ACL not found",
            "HTTP/1.1 403 Forbidden",
        ]
        .contains(&text.trim())
}

pub fn has_rows(text: &str) -> bool {
    [MARK, "\"web\"", ">web<", "\"node1\""]
        .iter()
        .any(|mark| text.contains(mark))
}

/// What each kind of token may do, written without the authorizer.
fn has(kind: &str, right: &str) -> bool {
    match kind {
        "write" => true,
        "read" => right.ends_with(":read"),
        "agent" => ["node:read", "node:write", "service:read", "intention:read"].contains(&right),
        "recovery" => ["agent:read", "agent:write", "node:read"].contains(&right),
        _ => false,
    }
}

fn is_allowed(kind: &str, (method, pattern, permission): (&str, &str, Permission)) -> bool {
    let is_local = [
        "/v1/agent/",
        "/v1/event/",
        "/v1/internal/acl/",
        "/v1/load-balancers/",
        "/v1/status/activity",
    ]
    .iter()
    .any(|path| pattern.starts_with(path));
    let is_empty_list = ["/v1/query", "/intentions", "/intentions/exact"]
        .iter()
        .any(|end| pattern.trim_end_matches('/').ends_with(end));
    match permission {
        Permission::Open => true,
        _ if kind == "expired" || kind == "deleted" || (kind == "recovery" && !is_local) => false,
        Permission::Token => {
            kind != "none" || ["/v1/internal/acl/authorize", "/v1/acl/logout"].contains(&pattern)
        }
        Permission::Rows(_) => true,
        _ if method == "GET" && is_empty_list => true,
        // No query and no intention has the id of the example.
        _ if (method, pattern) == ("DELETE", "/v1/query/")
            || pattern == "/v1/connect/intentions/" =>
        {
            true
        }
        Permission::Needs(resource, access) | Permission::OfPath(resource, access) => {
            has(kind, &format!("{resource}:{access}"))
        }
        Permission::Named(resources, access) => has(kind, &format!("{}:{access}", resources[0])),
    }
}

#[test]
#[ignore = "a long wait: needs a minute until a token expires"]
fn every_route_answers_every_kind_of_token_as_its_table_says() {
    let (_agent, root) = closed("");
    let all = json!([{ "Name": "global-management" }]);
    let expiring = root.token(&json!({ "Policies": all, "ExpirationTTL": "1m" }));
    let deleted = root.token(&json!({ "Policies": all }));
    assert_eq!(
        root.send(
            "DELETE",
            &format!("/v1/acl/token/{}", deleted.accessor()),
            ""
        )
        .status,
        200
    );
    let users = [
        ("none", root.with("")),
        ("anonymous", root.with("anonymous")),
        (
            "read",
            root.token(&json!({ "Policies": [{ "Name": "builtin/global-read-only" }] })),
        ),
        ("write", root.clone()),
        ("deleted", deleted),
        (
            "agent",
            root.token(
                &json!({ "NodeIdentities": [{ "NodeName": "node1", "Datacenter": "dc1" }] }),
            ),
        ),
        ("recovery", root.with(RECOVERY)),
        ("expired", expiring),
    ];
    let mut cells = 0;
    let mut wrong = Vec::new();
    let mut session = seed(&root);
    for (kind, user) in &users {
        if *kind == "expired" {
            assert!((0..20).any(|_| user.get("/v1/kv/web?index=99999&wait=5s").status == 403));
        }
        for entry @ (method, pattern, _) in entries() {
            let is_allowed = is_allowed(kind, entry);
            let other = (pattern == "/v1/agent/leave" && is_allowed).then(|| closed(""));
            let user = other
                .as_ref()
                .map_or(user.clone(), |(_, root)| root.with(&user.secret));
            let request = example(method, pattern, &session);
            let text = if QUOTING_REFUSALS.contains(&pattern) {
                status_line(&user, &format!("{method} {}", request.0), 0)
            } else {
                answer(&user, method, &request)
            };
            let is_unknown = pattern == "/v1/acl/token/self" && text.contains("ACL not found");
            if (is_refusal(&text) || is_unknown) == is_allowed {
                wrong.push(format!("{kind}: {method} {pattern}: {text:.100}"));
            }
            if method != "GET" && is_allowed {
                session = seed(&root);
            }
            cells += 1;
        }
    }
    println!("{cells} cells");
    assert!(wrong.is_empty(), "{wrong:#?}");
}
