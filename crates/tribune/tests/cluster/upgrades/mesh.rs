//! The part of a sample that holds the mesh and prepared queries. Each sample comes with the
//! answers of the program that wrote it, and later programs must give them too.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicUsize, Ordering};

use rustls::RootCertStore;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::server::WebPkiClientVerifier;
use serde_json::{Value, json};
use tribune_testkit::Agent;

use super::{CENTURY, ROOT, manage};

/// The body of each `GET` request, by its path.
pub type Answers = BTreeMap<String, Value>;

/// Writes an entry of each kind, intentions and queries, and changes and deletes some. Where the
/// kind allows it, their names start with `part`.
pub fn write(agent: &Agent, part: &str) {
    let ask = |method, path: &str, body: Value| -> Value {
        let answer = manage(agent, method, path, &body.to_string()).text();
        serde_json::from_str(&answer).unwrap_or_default()
    };
    let entries = include_str!("entries.json").replace("PART", part);
    for entry in serde_json::from_str::<Vec<Value>>(&entries).expect("entries") {
        assert_eq!(ask("PUT", "/v1/config", entry), true);
    }
    ask(
        "DELETE",
        &format!("/v1/config/service-defaults/{part}-deleted"),
        Value::Null,
    );
    ask(
        "PUT",
        &format!("{RESOURCES}{part}"),
        json!({ "data": { "services": [part] } }),
    );

    let exact = format!("/v1/connect/intentions/exact?source=web&destination={part}-db");
    ask("PUT", &exact, json!({ "Action": "allow" }));
    let with_id = json!({ "SourceName": "web", "DestinationName": format!("{part}-legacy"),
        "Action": "deny", "Meta": { "by": part } });
    ask("POST", "/v1/connect/intentions", with_id);

    let proxy = json!({ "Kind": "connect-proxy", "Service": format!("{part}-proxy"), "Port": 21000,
        "Proxy": { "DestinationServiceName": format!("{part}-shop"), "Config": { "a": [1.5] },
            "Upstreams": [{ "DestinationName": "golden", "LocalBindPort": 9191 }] } });
    let node = json!({ "Node": "golden", "Address": "127.0.0.1", "Service": proxy });
    ask("PUT", "/v1/catalog/register", node);
    let address = format!("127.0.1.{}", part.len());
    let addresses = json!({ "Service": format!("{part}-shop"), "ManualVIPs": [address] });
    assert_eq!(
        ask("PUT", "/v1/internal/service-virtual-ip", addresses)["Found"],
        true
    );

    let mut ca = ask("GET", CA, Value::Null);
    ca["Config"]["RootCertTTL"] = CENTURY.into();
    ca["Config"]["CSRMaxPerSecond"] = (100 + part.len()).into();
    ask("PUT", CA, ca);
    ask("PUT", "/v1/operator/certificates/rotate", Value::Null);

    let create = |query| {
        format!(
            "/v1/query/{}",
            ask("POST", "/v1/query", query)["ID"]
                .as_str()
                .expect("an id")
        )
    };
    let draft = json!({ "Name": "draft", "Service": { "Service": "draft" } });
    ask("DELETE", &create(draft.clone()), Value::Null);
    let session = &ask("GET", "/v1/session/list", Value::Null)[0]["ID"];
    let query = json!({ "Name": part, "Session": session, "Token": ROOT, "DNS": { "TTL": "5s" },
        "Service": { "Service": "absent", "Tags": ["!old"], "OnlyPassing": true, "Near": "_agent",
            "IgnoreCheckIDs": ["other"], "Failover": { "Targets": [{ "Service": "golden" }] } } });
    ask("PUT", &create(draft), query);
    create(
        json!({ "Name": format!("{part}-far"), "Service": { "Service": "db", "Connect": true,
        "NodeMeta": { "rack": "a" }, "ServiceMeta": { "v": "2" },
        "Failover": { "NearestN": 2, "Datacenters": ["dc2"] } } }),
    );
    create(json!({ "Name": format!("{part}-for-"),
        "Template": { "Type": "name_prefix_match", "Regexp": "-for-(.*)$",
            "RemoveEmptyTags": true },
        "Service": { "Service": "${match(1)}", "Tags": ["${match(2)}"] } }));
}

/// Reads all that [`write`] has written, and what follows from it.
pub fn answers(agent: &Agent, parts: [&str; 2]) -> Answers {
    let entries: Vec<Value> = serde_json::from_str(include_str!("entries.json")).expect("entries");
    let kinds = entries.iter().filter_map(|entry| entry["Kind"].as_str());
    let mut paths: Vec<String> = kinds.map(|kind| format!("/v1/config/{kind}")).collect();
    paths.extend([CA, ROOTS, "/v1/connect/intentions", "/v1/query"].map(str::to_owned));
    for part in parts {
        paths.extend([
            format!("{RESOURCES}{part}"),
            format!("/v1/discovery-chain/{part}-shop"),
            format!("/v1/catalog/connect/{part}-shop"),
            format!("/v1/catalog/gateway-services/{part}-out"),
            format!("/v1/connect/intentions/check?source=web&destination={part}-legacy"),
            format!("/v1/query/{part}/execute"),
            format!("/v1/query/{part}-for-golden/execute"),
        ]);
    }
    paths
        .iter()
        .map(|path| (path.clone(), read(agent, path)))
        .collect()
}

/// Compares an agent with the answers of an earlier version, and lets the CA sign a certificate.
pub fn check(agent: &Agent, recorded: &Answers) {
    for (path, old) in recorded {
        assert_contains(&read(agent, path), old, path);
    }
    // The agent would answer a second request for one service from its cache.
    static CHECKS: AtomicUsize = AtomicUsize::new(0);
    let service = format!("golden-{}", CHECKS.fetch_add(1, Ordering::Relaxed));
    let leaf = read(agent, &format!("/v1/agent/connect/ca/leaf/{service}"));
    let domain = recorded[ROOTS]["TrustDomain"]
        .as_str()
        .expect("a trust domain");
    assert_eq!(
        leaf["ServiceURI"],
        format!("spiffe://{domain}/ns/default/dc/dc1/svc/{service}")
    );
    assert_signed(&leaf["CertPEM"], &recorded[ROOTS]["Roots"][0]["RootCert"]);
}

fn assert_signed(leaf: &Value, root: &Value) {
    let parse = |pem: &Value| {
        CertificateDer::from_pem_slice(pem.as_str().expect("PEM").as_bytes())
            .expect("a certificate")
    };
    let mut roots = RootCertStore::empty();
    roots.add(parse(root)).expect("a root");
    let provider = tribune_client::tls::provider();
    let verifier = WebPkiClientVerifier::builder_with_provider(roots.into(), provider);
    let verifier = verifier.build().expect("a verifier");
    verifier
        .verify_client_cert(&parse(leaf), &[], UnixTime::now())
        .expect("the old root signed it");
}

fn read(agent: &Agent, path: &str) -> Value {
    let body = manage(agent, "GET", path, "").text();
    let mut answer: Value = serde_json::from_str(&body).expect(path);
    // The leader removes a replaced root some days later, so an old sample may lose it at any time.
    if path == ROOTS {
        answer["Roots"]
            .as_array_mut()
            .expect("roots")
            .retain(|root| root["Active"] == true);
    }
    answer
}

/// A later version may add fields, a restore changes some indexes, and `LastContact` depends on the
/// server. All else must be equal.
fn assert_contains(new: &Value, old: &Value, place: &str) {
    match (new, old) {
        (Value::Object(_), Value::Object(fields)) => {
            let is_data = |name: &str| !name.ends_with("Index") && name != "LastContact";
            for (name, old) in fields.iter().filter(|(name, _)| is_data(name)) {
                assert_contains(&new[name], old, &format!("{place} {name}"));
            }
        }
        (Value::Array(new), Value::Array(old)) if new.len() == old.len() => {
            for (number, (new, old)) in new.iter().zip(old).enumerate() {
                assert_contains(new, old, &format!("{place} {number}"));
            }
        }
        _ => assert_eq!(new, old, "{place}"),
    }
}

const CA: &str = "/v1/connect/ca/configuration";
const ROOTS: &str = "/v1/connect/ca/roots";
const RESOURCES: &str = "/api/multicluster/v2/exportedservices/";
