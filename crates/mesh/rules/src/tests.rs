//! Properties of paths, entries and intentions. The recordings test the API's messages.

use proptest::collection::{btree_map, vec};
use proptest::prelude::*;
use proptest::sample::select;
use proptest::test_runner::RngSeed;
use serde_json::{Value, json};
use tribune_balancer::matcher::path;
use tribune_state::Rights;

use crate::identity::ServiceIdentity;
use crate::intention::{Policy, rules};
use crate::request::Request;
use crate::write::{EntryWrite, WriteError, plan};
use crate::{EntryTables, Fields, entry};

fn write(entries: &mut EntryTables, sent: &Value) -> Result<(), WriteError> {
    let write = EntryWrite::Put { json: entry::decode(sent)?.json, cas: None };
    plan(entries, &Rights::All, "dc1", &write)?
        .unwrap()
        .put
        .into_iter()
        .for_each(|it| entries.put(it));
    Ok(())
}

fn with_http() -> EntryTables {
    let mut entries = EntryTables::default();
    write(&mut entries, &json!({ "Kind": "proxy-defaults", "Config": { "protocol": "http" } }))
        .unwrap();
    entries
}

fn intentions(destination: &str, sources: Value) -> Value {
    json!({ "Kind": "service-intentions", "Name": destination, "Sources": sources })
}

/// What the proxy of db decides on a request from web.
fn allows(entries: &EntryTables, default: bool, method: &str, path: &str, role: &[&str]) -> bool {
    let header = &|_: &str| role.iter().map(|it| (*it).to_owned()).collect();
    let request = Request { method, path: &path::normalized(path), query: "", header };
    Policy::new(&rules(entries, "db", default)).of("web").allows_request(&request)
}

fn action(allows: bool) -> &'static str {
    if allows { "allow" } else { "deny" }
}

#[test]
fn a_variable_that_a_proxy_does_not_fill_in_gets_a_warning() {
    let values = json!({ "a": "%HOSTNAME% 5%", "b": "%UPSTREAM_HOST%", "c": "to %CLIENT_IP%" });
    let routes = json!([{ "Destination": { "ResponseHeaders": { "Add": values } } }]);
    let sent = json!({ "Kind": "service-router", "Name": "db", "Routes": routes });
    let warnings = entry::support::warnings(&entry::decode(&sent).unwrap());
    let [of_envoy, unknown] = &*warnings else { panic!("{warnings:?}") };
    assert!(of_envoy.ends_with("does not: %UPSTREAM_HOST%") && unknown.starts_with("%CLIENT_IP% "));
}

#[test]
fn the_path_of_a_rule_may_have_any_spelling() {
    for (rule, denied) in [
        ("/café", "/caf%c3%a9"),
        ("/caf%c3%a9", "/café"),
        ("/a b", "/a%20b"),
        ("/%7Eu", "/~u"),
        ("/x//y", "/x/y/z"),
        ("/.", "/.git"),
    ] {
        let (mut entries, deny) =
            (with_http(), json!([{ "Action": "deny", "HTTP": { "PathPrefix": rule } }]));
        write(&mut entries, &intentions("db", json!([{ "Name": "web", "Permissions": deny }])))
            .unwrap();
        assert!(!allows(&entries, true, "GET", denied, &[]), "{rule}");
        assert!(allows(&entries, true, "GET", "/other", &[]), "{rule}");
    }
}

#[test]
fn no_spelling_of_a_path_or_a_header_passes_a_deny() {
    let mut entries = with_http();
    let permissions = json!([
        { "Action": "deny", "HTTP": { "PathPrefix": "/admin" } },
        { "Action": "deny", "HTTP": { "Header": [{ "Name": "Role", "Exact": "root" }] } },
        { "Action": "deny", "HTTP": { "PathRegex": "/[a-z]+/secret" } },
    ]);
    write(&mut entries, &intentions("db", json!([{ "Name": "web", "Permissions": permissions }])))
        .unwrap();
    let denied = "/admin //admin /./admin /a/../admin /%61dmin /a/%2e%2E/admin /a/..%2fadmin \
                  /a\\..\\admin /a/..;x/admin /;x/admin /%2Fadmin /../admin /a//secret";
    for path in denied.split(' ') {
        assert!(!allows(&entries, true, "GET", path, &[]), "{path}");
    }
    for path in ["/", "/a/admin", "/a%2Fb", "/%2561dmin", "/%%361dmin", "/a/secrets"] {
        assert!(allows(&entries, true, "GET", path, &["guest"]), "{path}");
    }
    assert!(!allows(&entries, true, "GET", "/", &["guest", "root"]));
}

#[test]
fn a_rule_that_cannot_be_enforced_is_refused_or_denies() {
    let (mut entries, mut sent) =
        (with_http(), intentions("db", json!([{ "Name": "web", "Action": "allow" }])));
    sent.set("JWT", json!({ "Providers": [{ "Name": "okta" }] }));
    write(&mut entries, &sent).unwrap();
    assert!(!allows(&entries, true, "GET", "/", &[]));
    assert!(entry::support::warnings(&entry::decode(&sent).unwrap())[0].contains("deny all"));
    let mut sent = json!({ "Kind": "service-defaults", "Name": "db", "Mode": "transparent" });
    assert!(entry::support::warnings(&entry::decode(&sent).unwrap())[0].ends_with(": Mode"));
    sent.set("EnvoyExtensions", json!([{ "Name": "builtin/ext-authz" }]));
    assert!(write(&mut entries, &sent).unwrap_err().to_string().contains("cannot enforce"));
}

#[test]
fn splitters_multiply_and_cannot_form_a_circle() {
    let split = |name: &str, other: &str| {
        let splits = json!([{ "Weight": 50 }, { "Weight": 50, "Service": other }]);
        json!({ "Kind": "service-splitter", "Name": name, "Splits": splits })
    };
    let mut entries = with_http();
    write(&mut entries, &split("a", "b")).and(write(&mut entries, &split("b", "c"))).unwrap();
    let request = crate::chain::ChainRequest { service: "a", ..Default::default() };
    let chain = crate::chain::compile(&entries, &request).unwrap();
    assert_eq!(
        Vec::from_iter(chain.routes[0].1.splits.iter().map(|it| it.percent)),
        [50.0, 25.0, 25.0]
    );
    assert!(
        write(&mut entries, &split("c", "a")).unwrap_err().to_string().contains("c -> a -> b -> c")
    );
}

/// Whether it allows, a prefix, a method, and the value of a header.
type Permission = (bool, &'static str, &'static str, Option<&'static str>);
type Model = std::collections::BTreeMap<[&'static str; 2], (bool, Vec<Permission>)>;

fn permission() -> impl Strategy<Value = Permission> {
    (
        any::<bool>(),
        select(&["/", "/a", "/a/b", "/c"][..]),
        select(&["GET", "PUT"][..]),
        select(&[None, Some("x"), Some("y")][..]),
    )
}

fn model() -> impl Strategy<Value = Model> {
    let pair = [select(&["web", "api", "*"][..]), select(&["db", "api", "*"][..])];
    btree_map(pair, (any::<bool>(), vec(permission(), 0..3)), 0..7)
}

fn compare(mut model: Model, (default, path, method, role): Permission) {
    let mut entries = with_http();
    for ([source, destination], (is_allowed, permissions)) in &mut model {
        permissions.retain(|_| *destination != "*");
        let all = Vec::from_iter(permissions.iter().map(|(is_allowed, prefix, method, role)| {
            let header = role.map(|it| json!({ "Name": "role", "Exact": it }));
            let http = json!({ "PathPrefix": prefix, "Methods": method, "Header": header });
            json!({ "Action": action(*is_allowed), "HTTP": http })
        }));
        let (mut sources, action) = (
            entries.fields("service-intentions", destination).list("Sources").to_vec(),
            all.is_empty().then(|| action(*is_allowed)),
        );
        sources.push(json!({ "Name": source, "Action": action, "Permissions": all }));
        write(&mut entries, &intentions(destination, sources.into())).unwrap();
    }
    let deciding =
        [["web", "db"], ["*", "db"], ["web", "*"], ["*", "*"]].iter().find_map(|it| model.get(it));
    let fits = |it: &&Permission| {
        path.starts_with(it.1) && it.2 == method && (it.3.is_none() || it.3 == role)
    };
    let (request, connection) = match deciding {
        None => (default, default),
        Some((is_allowed, all)) if all.is_empty() => (*is_allowed, *is_allowed),
        Some((_, all)) => (all.iter().find(fits).map_or(default, |it| it.0), false),
    };
    assert_eq!(
        allows(&entries, default, method, &format!("//z/..{path}"), role.as_slice()),
        request
    );
    assert_eq!(
        Policy::new(&rules(&entries, "db", default)).of("web").allows_connection(false),
        connection
    );
}

fn any_entry() -> impl Strategy<Value = Value> {
    let names = "Sources Routes Splits Subsets Failover Redirect Listeners Services Match HTTP \
                 Name service Action Weight Port connect_timeout Meta";
    let plain = vec![
        json!(null),
        json!(""),
        json!("*"),
        json!("allow"),
        json!("5s"),
        json!(-1),
        json!(100),
    ];
    select(plain).prop_recursive(4, 12, 2, move |inner| {
        let object = vec((select(Vec::from_iter(names.split(' '))), inner.clone()), 0..3);
        prop_oneof![object.prop_map(Value::from_iter), vec(inner, 0..3).prop_map(Value::from)]
    })
}

proptest! {
    #![proptest_config(ProptestConfig {
        rng_seed: RngSeed::Fixed(44),
        failure_persistence: None,
        ..ProptestConfig::default()
    })]

    #[test]
    fn the_proxy_decides_as_a_naive_model_does(model in model(), request in permission()) {
        compare(model, request);
    }

    #[test]
    fn an_identity_keeps_any_name(service in ".{1,12}") {
        let identity = ServiceIdentity { service, ..ServiceIdentity::default() };
        prop_assert_eq!(ServiceIdentity::parse(&identity.to_string()), Some(identity));
    }

    #[test]
    fn an_entry_is_refused_or_reads_back_the_same(mut sent in any_entry()) {
        sent.set("Name", "a".into());
        for kind in tribune_api::connect::ENTRY_KINDS {
            let Ok((row, _)) = entry::decode_as(kind, &sent) else { continue };
            let _ = write(&mut EntryTables::default(), &row.fields());
            prop_assert_eq!(&entry::decode(&entry::shown(&row)).unwrap(), &row);
            prop_assert_eq!(&entry::decode(&entry::archived(&row)).unwrap(), &row);
        }
    }
}
