//! Tests that no setting is silently ignored. It sets each field of each configuration entry, and
//! of a proxy's registration, in a small mesh. The field must either change what Tribune's proxy
//! and Envoy are sent, or cause a warning. `testdata/idle-fields.txt` lists the exceptions.
//!
//! Each test collects one `Case` per field, and passes them to `check`. For each case,
//! `who_ignores` sets the field in several variations of the mesh, and compares the `Outcome`
//! before and after.

use std::time::Duration;

use serde::Deserialize;
use serde_json::{Map, Value, json};
use tribune_api::proxy::ConnectProxy;
use tribune_api::schema::{Schema, Type};
use tribune_api::service::NodeService;
use tribune_balancer_core::limits::Limits;
use tribune_mesh_model::codec::{Field as _, Shape};
use tribune_mesh_model::entry::Entry;
use tribune_mesh_model::settings::{Findings, ProxyConfig, UpstreamConfig};
use tribune_mesh_model::stream::Update;
use tribune_mesh_model::{EntryTables, Registration};
use tribune_mesh_rules::proxy_plan::{self, PlanInputs};
use tribune_mesh_rules::{validation, warnings};

use crate::bootstrap::{self, AgentLink, ProxyOptions};
use crate::{Inputs, ResourceType, of_proxy};

#[derive(Deserialize)]
struct Fixture {
    mesh: Value,
    /// Variations of the test configuration in `mesh`. Each one maps JSON pointers to the values to
    /// set there.
    changes: Vec<Map<String, Value>>,
}

/// One setting to test: its JSON pointer into `Fixture::mesh`, and the values to try for it.
type Case = (String, Vec<Value>);

/// Returns the values to try for a configuration field of the given type. At least one of them
/// should pass the field's validation, and differ from the value in the test configuration. That is
/// why they vary: for example, "v2" is valid as the name of a service subset, 503 as an HTTP
/// status, and 100 as a percentage.
fn values_of(shape: &Shape) -> Vec<Value> {
    let values = match shape {
        Shape::Keyword(words) => json!(words),
        Shape::Bool => json!([true, false]),
        Shape::Number => json!([7, 503, 100]),
        Shape::Duration => json!(["7s", "8s"]),
        Shape::Opaque => json!([{ "x": 1 }]),
        _ => json!([
            "v2",
            "/x",
            "127.0.0.9:9",
            "GET",
            "PUT",
            "{}",
            "::1",
            "Service.ID == a",
            "default"
        ]),
    };
    values.as_array().unwrap().clone()
}

/// Adds a case for each field within the setting at `pointer`, whose type is `shape`.
fn add_cases(shape: &Shape, pointer: String, cases: &mut Vec<Case>) {
    match shape {
        Shape::List(item) => add_cases(item, pointer + "/0", cases),
        // Use "v1" as the key for every map. The keys of some maps must be names of service
        // subsets, and the test configuration defines a service subset called "v1".
        Shape::Map(item) => add_cases(item, pointer + "/v1", cases),
        Shape::Object(fields) => {
            for (key, shape) in fields.iter().filter(|(key, _)| key.name != "Kind") {
                add_cases(shape, format!("{pointer}/{}", key.name), cases);
            }
        }
        _ => cases.push((pointer, values_of(shape))),
    }
}

/// Like `add_cases`, but for a type of the HTTP API, which `schema` describes.
fn add_api_cases(schema: &Schema, holds: &Type, pointer: String, cases: &mut Vec<Case>) {
    // The test needs a valid value for each field, but the API's schema does not say which strings
    // a field accepts. So every string field is tried with all of these values, in the hope that it
    // accepts one.
    let texts = json!([
        "v2",
        "/x",
        "transparent",
        "local",
        "http2",
        "prepared_query",
        "stderr"
    ]);
    match holds {
        Type::List(item) => add_api_cases(schema, item, pointer + "/0", cases),
        Type::Object(name) => {
            for field in schema.fields(name) {
                add_api_cases(
                    schema,
                    &field.holds,
                    format!("{pointer}/{}", field.names[0]),
                    cases,
                );
            }
        }
        Type::Text => cases.push((pointer, texts.as_array().unwrap().clone())),
        Type::Bool => add_cases(&Shape::Bool, pointer, cases),
        Type::Whole(..) | Type::Float => add_cases(&Shape::Number, pointer, cases),
        Type::Map(_) | Type::Custom => add_cases(&Shape::Opaque, pointer, cases),
    }
}

/// Writes `value` at the JSON pointer `pointer`, and creates missing objects and lists on the way.
fn set(at: &mut Value, pointer: &str, value: &Value) {
    let place = pointer.split('/').skip(1).fold(at, |at, step| {
        if step == "0" {
            if at.is_null() {
                *at = json!([null]);
            }
            &mut at[0]
        } else {
            &mut at[step]
        }
    });
    *place = value.clone();
}

/// The output for one test configuration: the warnings for the operator, and the configurations
/// that Tribune's built-in proxy and Envoy would receive.
#[derive(Default)]
struct Outcome {
    warnings: Vec<String>,
    for_own_proxy: String,
    for_envoy: String,
}

/// Computes the warnings and the proxy configurations for `mesh`, a JSON document of configuration
/// entries and proxy registrations. Returns `None` if one of the entries is invalid.
fn outcome(mesh: &Value) -> Option<Outcome> {
    let mut outcome = Outcome::default();
    let mut entries = EntryTables::default();
    for (kind, fields) in mesh["entries"].as_object().unwrap() {
        let (entry, unknown_keys) = Entry::decode_as(kind, fields).ok()?;
        let row = entry.to_row();
        validation::validate(&entry, &row).ok()?;
        if !unknown_keys.is_empty() {
            return None;
        }
        outcome.warnings.extend(warnings::for_writer(&entry));
        entries.put(row);
    }
    for service in mesh["proxies"].as_object().unwrap().values() {
        let service: NodeService = serde_json::from_slice(service.to_string().as_bytes()).unwrap();
        add_proxy(service.try_into().unwrap(), &entries, &mut outcome);
    }
    Some(outcome)
}

/// Adds the configurations and the warnings of one proxy to `outcome`.
fn add_proxy(proxy: Registration, entries: &EntryTables, outcome: &mut Outcome) {
    let datacenter = "dc1";
    let domain = "consul.";
    let plan_inputs = PlanInputs {
        entries,
        datacenter,
        domain,
        allows_by_default: true,
        wildcard: &[],
        forbidden: &[],
        agent_memory_bytes: 0,
    };
    let update = Update::Plan(proxy_plan::build(&proxy, plan_inputs).into());
    outcome.for_own_proxy += &update.to_line();
    add_envoy_resources(update, outcome);
    outcome.for_envoy += &envoy_bootstrap(proxy, entries, datacenter);
}

/// Adds the versions of the xDS resources that Envoy gets for a plan, and the plan's warnings.
fn add_envoy_resources(update: Update, outcome: &mut Outcome) {
    let is_grpc = false;
    let mut inputs = Inputs::new(is_grpc);
    // No Envoy resources are built until the mesh's trust domain is known. `Update::Revoked`
    // supplies the domain, and saves creating the certificate that normally does.
    inputs.take(
        Update::Revoked {
            trust_domain: "test.consul".into(),
        },
        Duration::ZERO,
    );
    inputs.take(update, Duration::ZERO);
    outcome
        .warnings
        .extend(inputs.plan.iter().flat_map(|plan| plan.warnings.clone()));
    let snapshot = of_proxy(&inputs);
    let resources = ResourceType::ALL
        .into_iter()
        .flat_map(|kind| snapshot.of(kind).values());
    outcome
        .for_envoy
        .extend(resources.map(|resource| resource.version.as_str()));
}

/// Returns Envoy's bootstrap file for a proxy, or the error that prevents building it.
fn envoy_bootstrap(mut proxy: Registration, entries: &EntryTables, datacenter: &str) -> String {
    proxy.proxy = proxy_plan::with_defaults(&proxy.proxy, entries);
    let link = AgentLink {
        address: "127.0.0.1:8502".into(),
        token: String::new(),
        tls: None,
    };
    let options = ProxyOptions {
        datacenter,
        admin: "19000",
        admin_log: "",
        ready_address: "",
        metrics_backend_port: "",
        metrics_path: "/metrics",
        has_deprecated_tags: false,
        variable: &|_| None,
    };
    let file = bootstrap::for_proxy(&link, &proxy, &options, &mut Findings::default());
    match file {
        Ok(file) => serde_json::to_string(&file).unwrap(),
        Err(error) => error.to_string(),
    }
}

/// Returns the mesh configurations in which to test the field at `pointer`. One is not enough,
/// because some fields work only together with others, and some exclude each other.
///
/// The first configuration is the fixture's `mesh`. Each of the others differs from it in one way:
///
/// - One of `changes` is applied. Only changes to the field's own config entry or proxy are used.
/// - One field is removed from the JSON object that contains the tested field.
fn mesh_variations(Fixture { mesh, changes }: &Fixture, pointer: &str) -> Vec<Value> {
    // The JSON pointer of a field starts with its config entry or proxy, as in `/proxies/sidecar/`.
    let owner: String = pointer.split_inclusive('/').take(3).collect();
    let changed = changes
        .iter()
        .filter(|change| change.keys().any(|key| key.starts_with(&owner)));
    let changed = changed.map(|change| {
        let mut mesh = mesh.clone();
        for (changed_pointer, value) in change {
            set(&mut mesh, changed_pointer, value);
        }
        mesh
    });
    // Find the JSON object that contains the tested field. A trailing `/0` selects the first item
    // of a list, and is not a field's name.
    let parent = pointer.trim_end_matches("/0").rsplit_once('/').unwrap().0;
    let neighbours = mesh
        .pointer(parent)
        .and_then(Value::as_object)
        .into_iter()
        .flatten();
    let with_one_removed = neighbours.map(|(key, _)| {
        let mut mesh = mesh.clone();
        mesh.pointer_mut(parent)
            .unwrap()
            .as_object_mut()
            .unwrap()
            .remove(key);
        mesh
    });
    [mesh.clone()]
        .into_iter()
        .chain(changed)
        .chain(with_one_removed)
        .collect()
}

/// Tests whether setting a field has an effect on Tribune's built-in proxy and on Envoy, and
/// returns `None` if it affects both. Otherwise returns who silently ignores the field
/// ("own-proxy", "envoy" or "both"), or "refused" if no value was valid.
fn who_ignores(
    fixture: &Fixture,
    plain: &Outcome,
    (pointer, values): &Case,
) -> Option<&'static str> {
    let mut is_accepted = false;
    let mut affects_own_proxy = false;
    let mut affects_envoy = false;
    for (position, mut mesh) in mesh_variations(fixture, pointer).into_iter().enumerate() {
        let is_plain_mesh = position == 0;
        // The first variation is the unmodified test mesh. The caller has already computed its
        // proxy configurations (`plain`), so do not compute them again.
        let before = if is_plain_mesh { None } else { outcome(&mesh) };
        // To see whether the field at `pointer` has an effect, compare the proxy configurations for
        // `mesh` before and after setting it. If `mesh` is invalid until the field is set, compare
        // with `plain`, the configurations for the unmodified test mesh.
        let old = before.as_ref().unwrap_or(plain);
        for value in values {
            set(&mut mesh, pointer, value);
            let Some(new) = outcome(&mesh) else { continue };
            is_accepted = true;
            let new_warnings = || {
                new.warnings
                    .iter()
                    .filter(|warning| !old.warnings.contains(warning))
            };
            // A proxy passes the test if setting the field changes its configuration, or causes a
            // new warning that tells the user that the field is ignored. A warning that starts with
            // `ONLY_ENVOY` claims that Envoy honours the field, so it counts only for Tribune's own
            // proxy.
            affects_own_proxy |=
                new.for_own_proxy != old.for_own_proxy || new_warnings().count() > 0;
            affects_envoy |= new.for_envoy != old.for_envoy
                || new_warnings().any(|warning| !warning.starts_with(warnings::ONLY_ENVOY));
            if affects_own_proxy && affects_envoy {
                return None;
            }
        }
    }
    if !is_accepted {
        return Some("refused");
    }
    let own_proxy_ignores = !affects_own_proxy;
    let envoy_ignores = !affects_envoy;
    Some(match (own_proxy_ignores, envoy_ignores) {
        (true, true) => "both",
        (true, false) => "own-proxy",
        (false, _) => "envoy",
    })
}

fn fixture() -> Fixture {
    serde_json::from_slice(include_bytes!("../testdata/mesh.json")).unwrap()
}

/// Tries each mesh setting in `cases`, and asserts that a proxy silently ignores it only as
/// `idle-fields.txt` says. Each line of that file has a word, a space, and the setting's JSON
/// pointer. The word says which proxy ignores the setting (`envoy`, `own-proxy` or `both`), or is
/// `refused` if no tested value was accepted.
fn check(cases: &[Case]) {
    let fixture = fixture();
    let plain = outcome(&fixture.mesh).unwrap();
    assert_eq!(plain.warnings, [""; 0]);
    let listed: Vec<_> = include_str!("../testdata/idle-fields.txt")
        .lines()
        .collect();
    let mut differences = Vec::new();
    // Skip `Meta` maps, which hold free-form labels that are not meant to have any effect.
    for case in cases
        .iter()
        .filter(|(pointer, _)| !pointer.contains("Meta/"))
    {
        let expected = listed
            .iter()
            .find_map(|line| line.strip_suffix(&format!(" {}", case.0)));
        let found = who_ignores(&fixture, &plain, case);
        if found != expected {
            differences.push(format!("{} {}", found.unwrap_or("has an effect:"), case.0));
        }
    }
    assert!(differences.is_empty(), "{differences:#?}");
}

#[test]
#[ignore = "a long walk: needs ten seconds in a debug build"]
fn no_field_of_an_entry_is_ignored_in_silence() {
    let mut cases = Vec::new();
    for kind in Entry::KINDS {
        let empty = Entry::empty(kind).unwrap();
        if fixture().mesh["entries"].get(kind).is_some() {
            add_cases(
                &empty.as_field().shape(),
                format!("/entries/{kind}"),
                &mut cases,
            );
        } else {
            let is_refused = ["sameness-group", "rate-limit"].contains(kind);
            assert!(
                is_refused || warnings::of_entry(&empty)[0].contains("no effect"),
                "{kind}"
            );
        }
    }
    check(&cases);
}

#[test]
#[ignore = "a long walk: needs ten seconds in a debug build"]
fn no_setting_of_a_proxy_is_ignored_in_silence() {
    let mut cases = Vec::new();
    let proxy = "/proxies/sidecar/Proxy";
    let schema = Schema::of::<ConnectProxy>();
    add_api_cases(&schema, &schema.root, proxy.to_owned(), &mut cases);
    add_cases(
        &UpstreamConfig::default().shape(),
        format!("{proxy}/Upstreams/0/Config"),
        &mut cases,
    );
    for name in ["sidecar", "ingress", "terminating"] {
        let config = format!("/proxies/{name}/Proxy/Config");
        add_cases(&ProxyConfig::default().shape(), config, &mut cases);
    }
    let times = Limits::time_names().map(|name| format!("{name}_ms"));
    for limit in times.chain(Limits::count_names().map(str::to_owned)) {
        add_cases(
            &Shape::Number,
            format!("{proxy}/Config/{limit}"),
            &mut cases,
        );
    }
    check(&cases);
}
