//! The decisions of the sync, from the objects of Kubernetes to the writes in the catalog.

use std::collections::BTreeMap;

use serde_json::{Value, json};
use tribune_api::catalog::{NodeService, Weights};

use super::changes::{Change, Changes};
use super::instance::{CLUSTER_KEY, Instance, NAMESPACE_KEY};
use super::mirror::{ObjectName, Objects};
use super::*;
use crate::objects::Object;

fn options() -> Options {
    Options {
        namespaces: vec!["shop".to_owned()],
        selector: String::new(),
        syncs_by_default: true,
        node: "k8s-sync".to_owned(),
        cluster: None,
        name_prefix: String::new(),
        adds_namespace: false,
    }
}

/// The service `shop/web`. The names of the annotations are given without their common start.
fn service(annotations: &[(&str, &str)]) -> Value {
    let full = |(name, value): &(&str, &str)| {
        (format!("consul.hashicorp.com/service-{name}"), json!(value))
    };
    let annotations = Value::from_iter(annotations.iter().map(full));
    json!({
        "metadata": { "namespace": "shop", "name": "web", "annotations": annotations },
        "spec": { "ports": [{ "name": "http", "port": 80 }, { "name": "admin", "port": 81 }] },
    })
}

fn slice(name: &str, addresses: &[&str]) -> Value {
    let endpoint =
        |address| json!({ "addresses": [address], "targetRef": { "name": "web-0" }, "zone": "a" });
    let labels = json!({ "kubernetes.io/service-name": "web" });
    json!({
        "metadata": { "namespace": "shop", "name": name, "labels": labels },
        "ports": [{ "name": "admin", "port": 9090 }, { "name": "http", "port": 8080 }],
        "endpoints": Value::from_iter(addresses.iter().map(endpoint)),
    })
}

fn objects<T: Object>(all: &[Value]) -> Objects<T> {
    let decoded = all.iter().map(|json| crate::json::decode(json.to_string().as_bytes()).unwrap());
    decoded.map(|object: T| (ObjectName::of(&object), object)).collect()
}

fn wanted<'a>(options: &'a Options, service: Value, slices: &[Value]) -> Wanted<'a> {
    let mut wanted = Wanted::new(options, "prod");
    wanted.add(&objects(&[service]), &objects(slices));
    wanted
}

/// With one endpoint, at 10.0.0.1.
fn annotated<'a>(options: &'a Options, annotations: &[(&str, &str)]) -> Wanted<'a> {
    wanted(options, service(annotations), &[slice("web-1", &["10.0.0.1"])])
}

fn only_instance(wanted: &Wanted<'_>) -> Instance {
    assert_eq!(wanted.instances.len(), 1);
    wanted.instances.values().next().unwrap().clone()
}

/// The writes in their order, and then the problems.
fn changes(registered: &BTreeMap<String, Instance>, wanted: &Wanted<'_>) -> Vec<String> {
    let changes = Changes::between(registered, wanted);
    let writes = changes.registrations.iter().chain(&changes.removals).map(|change| match change {
        Change::Register(instance) => format!("+{}", instance.id),
        Change::Remove(instance) => format!("-{}", instance.id),
    });
    let problems = wanted.problems.iter().chain(&changes.problems);
    writes.chain(problems.map(ToString::to_string)).collect()
}

#[test]
fn annotations_describe_the_instance_but_cannot_change_its_mark() {
    let annotations = [
        ("name", " store "),
        ("port", "admin"),
        ("tags", "blue, a\\,b"),
        ("weight", "7"),
        ("meta-team", "sales"),
        ("meta-tribune-k8s-cluster", "another"),
    ];
    let meta = json!({
        "team": "sales", "port-http": "8080", "port-admin": "9090",
        "external-source": "kubernetes", "external-k8s-ns": "shop", "tribune-k8s-cluster": "prod",
        "external-k8s-ref-name": "web-0", "external-k8s-topology-zone": "a",
    });
    let expected = Instance {
        id: "web.shop.10.0.0.1-9090".to_owned(),
        service: "store".to_owned(),
        address: "10.0.0.1".to_owned(),
        port: 9090,
        tags: ["k8s", "blue", "a,b"].map(String::from).to_vec(),
        weights: Weights { passing: 7, warning: 1 },
        meta: serde_json::from_value(meta).unwrap(),
    };
    assert_eq!(only_instance(&annotated(&options(), &annotations)), expected);
}

#[test]
fn the_annotation_decides_before_the_default() {
    for (annotation, syncs_by_default, is_synced) in [
        ("", true, true),
        ("", false, false),
        (" True", false, true),
        ("1", false, true),
        ("f", true, false),
    ] {
        let options = Options { syncs_by_default, ..options() };
        let wanted = annotated(&options, &[("sync", annotation)]);
        assert_eq!(!wanted.instances.is_empty(), is_synced, "{annotation:?}");
        assert!(wanted.problems.is_empty());
    }
}

#[test]
fn the_options_shape_only_names_without_an_annotation() {
    let options = Options { name_prefix: "eu-".to_owned(), adds_namespace: true, ..options() };
    assert_eq!(only_instance(&annotated(&options, &[])).service, "eu-web-shop");
    assert_eq!(only_instance(&annotated(&options, &[("name", "store")])).service, "store");
}

#[test]
fn a_port_of_the_service_becomes_the_port_of_its_pods() {
    for (chosen, expected) in [("", 8080), ("admin", 9090), ("81", 9090), ("7000", 7000)] {
        let instance = only_instance(&annotated(&options(), &[("port", chosen)]));
        assert_eq!(instance.port, expected, "{chosen}");
    }
}

#[test]
fn an_invalid_weight_is_reported_and_replaced() {
    for (weight, expected) in [("0", 1), ("x", 1), ("70000", 65535)] {
        let options = options();
        let wanted = annotated(&options, &[("weight", weight)]);
        assert_eq!(only_instance(&wanted).weights.passing, expected);
        let problem = "the service-weight of shop/web is not a number from 1 to 65535";
        assert_eq!(changes(&wanted.instances, &wanted), [problem]);
    }
}

#[test]
fn slices_are_merged_and_only_the_difference_is_written() {
    let options = options();
    let before = wanted(&options, service(&[]), &[slice("a", &["10.0.0.1", "10.0.0.2"])]);
    let mut first = slice("a", &["10.0.0.1", "10.0.0.2"]);
    first["endpoints"][1]["conditions"] = json!({ "ready": false });
    let mut elsewhere = slice("c", &["10.0.0.9"]);
    elsewhere["metadata"]["namespace"] = json!("other");
    let slices = [first, slice("b", &["10.0.0.1", "fd00::3"]), elsewhere];
    let after = wanted(&options, service(&[]), &slices);
    let expected = ["+web.shop.fd00::3-8080", "-web.shop.10.0.0.2-8080"];
    assert_eq!(changes(&before.instances, &after), expected);
}

#[test]
fn a_changed_instance_is_registered_again() {
    let options = options();
    let before = annotated(&options, &[]).instances;
    let after = annotated(&options, &[("tags", "new")]);
    assert_eq!(changes(&before, &after), ["+web.shop.10.0.0.1-8080"]);
}

#[test]
fn a_mistake_keeps_the_ready_endpoints_but_not_the_others() {
    let options = options();
    let before = wanted(&options, service(&[]), &[slice("a", &["10.0.0.1", "10.0.0.2"])]);
    for (mistake, why) in [
        (("sync", "maybe"), "its annotation service-sync is neither true nor false"),
        (("port", "none"), "its endpoints lack the chosen port; check its annotation service-port"),
        (("name", "Consul"), "the name consul is reserved for the servers"),
    ] {
        let problem = format!("the service shop/web gets no new instances: {why}");
        let after = annotated(&options, &[mistake]);
        assert_eq!(changes(&before.instances, &after), ["-web.shop.10.0.0.2-8080", &problem]);
    }
}

#[test]
fn only_its_own_instances_are_removed() {
    let options = options();
    let nothing = Wanted::new(&options, "prod");
    let with_meta = |key: &str, value: &str| {
        let mut instance = only_instance(&annotated(&options, &[]));
        instance.meta.insert(key.to_owned(), value.to_owned());
        changes(&BTreeMap::from([(instance.id.clone(), instance)]), &nothing)
    };
    assert_eq!(with_meta("team", "sales"), ["-web.shop.10.0.0.1-8080"]);
    assert!(with_meta(CLUSTER_KEY, "").is_empty());
    for key in [CLUSTER_KEY, NAMESPACE_KEY] {
        let [problem] = &with_meta(key, "another")[..] else { panic!("expected one problem") };
        assert!(problem.starts_with("\"web\" has instances from another cluster"), "{problem}");
    }
}

#[test]
fn a_namespace_that_cannot_be_read_keeps_its_instances() {
    let options = Options { namespaces: vec!["shop".to_owned(), "empty".to_owned()], ..options() };
    let registered = annotated(&options, &[]).instances;
    let changed = Notify::new();
    let namespaces = Namespace::all(&options, &changed);
    let make_readable = |namespace: &Namespace<'_>| {
        *namespace.services.objects() = Some(Objects::new());
        *namespace.slices.objects() = Some(Objects::new());
    };
    let decision = || Some(changes(&registered, &decide(&namespaces, &options, "prod")?));

    assert_eq!(decision(), None);
    make_readable(&namespaces[1]);
    assert_eq!(decision(), Some(Vec::new()));
    *namespaces[0].services.objects() = Some(Objects::new());
    assert_eq!(decision(), Some(Vec::new()));
    make_readable(&namespaces[0]);
    assert_eq!(decision().unwrap(), ["-web.shop.10.0.0.1-8080"]);
}

#[test]
fn an_instance_without_a_port_is_written_only_once() {
    let options = options();
    let mut headless = service(&[]);
    headless["spec"] = json!({ "clusterIP": "None" });
    let wanted = wanted(&options, headless, &[slice("a", &["10.0.0.1"])]);
    // The catalog omits a port of 0.
    let stored = serde_json::to_value(NodeService::from(only_instance(&wanted))).unwrap();
    assert_eq!(stored.get("Port"), None);
    let read = Instance::from(serde_json::from_value::<NodeService>(stored).unwrap());
    assert!(changes(&BTreeMap::from([(read.id.clone(), read)]), &wanted).is_empty());
}
