//! The decisions of the sync, from the objects of Kubernetes to the writes in the catalog.

use serde_json::{Value, json};
use tribune_api::catalog::{NodeService, Weights};
use tribune_sorted::SortedMap;

use super::changes::{Change, Changes};
use super::instance::{CLUSTER_KEY, Instance, NAMESPACE_KEY};
use super::mirror::{ObjectName, Objects};
use super::problem::Remark;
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
        addresses: Addresses::Unset,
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
    let decoded = all
        .iter()
        .map(|json| crate::json::decode(json.to_string().as_bytes()).unwrap());
    decoded
        .map(|object: T| (ObjectName::of(&object), object))
        .collect()
}

fn wanted<'a>(options: &'a Options, service: Value, slices: &[Value]) -> DesiredCatalog<'a> {
    let mut wanted = DesiredCatalog::new(options, "prod");
    wanted.add(&objects(&[service]), &objects(slices), None);
    wanted
}

/// With one endpoint, at 10.0.0.1.
fn annotated<'a>(options: &'a Options, annotations: &[(&str, &str)]) -> DesiredCatalog<'a> {
    wanted(
        options,
        service(annotations),
        &[slice("web-1", &["10.0.0.1"])],
    )
}

fn only_instance(wanted: &DesiredCatalog<'_>) -> Instance {
    assert_eq!(wanted.instances.len(), 1);
    wanted.instances.values().next().unwrap().clone()
}

/// The writes in their order, and then the problems.
fn changes(registered: &SortedMap<String, Instance>, wanted: &DesiredCatalog<'_>) -> Vec<String> {
    let changes = Changes::between(registered, wanted);
    let writes = changes
        .registrations
        .iter()
        .chain(&changes.removals)
        .map(|change| match change {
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
        weights: Weights {
            passing: 7,
            warning: 1,
        },
        meta: serde_json::from_value(meta).unwrap(),
    };
    assert_eq!(
        only_instance(&annotated(&options(), &annotations)),
        expected
    );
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
        let options = Options {
            syncs_by_default,
            ..options()
        };
        let wanted = annotated(&options, &[("sync", annotation)]);
        assert_eq!(!wanted.instances.is_empty(), is_synced, "{annotation:?}");
        assert!(wanted.problems.is_empty());
    }
}

#[test]
fn the_options_shape_only_names_without_an_annotation() {
    let options = Options {
        name_prefix: "eu-".to_owned(),
        adds_namespace: true,
        ..options()
    };
    assert_eq!(
        only_instance(&annotated(&options, &[])).service,
        "eu-web-shop"
    );
    assert_eq!(
        only_instance(&annotated(&options, &[("name", "store")])).service,
        "store"
    );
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
    let before = wanted(
        &options,
        service(&[]),
        &[slice("a", &["10.0.0.1", "10.0.0.2"])],
    );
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
    let before = wanted(
        &options,
        service(&[]),
        &[slice("a", &["10.0.0.1", "10.0.0.2"])],
    );
    for (mistake, why) in [
        (
            ("sync", "maybe"),
            "its annotation service-sync is neither true nor false",
        ),
        (
            ("port", "none"),
            "its endpoints lack the chosen port; check its annotation service-port",
        ),
        (
            ("name", "Consul"),
            "the name consul is reserved for the servers",
        ),
    ] {
        let problem = format!("the service shop/web gets no new instances: {why}");
        let after = annotated(&options, &[mistake]);
        assert_eq!(
            changes(&before.instances, &after),
            ["-web.shop.10.0.0.2-8080", &problem]
        );
    }
}

#[test]
fn only_its_own_instances_are_removed() {
    let options = options();
    let nothing = DesiredCatalog::new(&options, "prod");
    let with_meta = |key: &str, value: &str| {
        let mut instance = only_instance(&annotated(&options, &[]));
        instance.meta.insert(key.to_owned(), value.to_owned());
        changes(
            &SortedMap::from_iter([(instance.id.clone(), instance)]),
            &nothing,
        )
    };
    assert_eq!(with_meta("team", "sales"), ["-web.shop.10.0.0.1-8080"]);
    assert!(with_meta(CLUSTER_KEY, "").is_empty());
    for key in [CLUSTER_KEY, NAMESPACE_KEY] {
        let [problem] = &with_meta(key, "another")[..] else {
            panic!("expected one problem")
        };
        assert!(
            problem.starts_with("\"web\" has instances from another cluster"),
            "{problem}"
        );
    }
}

#[test]
fn a_namespace_that_cannot_be_read_keeps_its_instances() {
    let options = Options {
        namespaces: vec!["shop".to_owned(), "empty".to_owned()],
        ..options()
    };
    let registered = annotated(&options, &[]).instances;
    let changed = Notify::new();
    let namespaces = Namespace::all(&options, &changed);
    let make_readable = |namespace: &Namespace<'_>| {
        *namespace.services.objects() = Some(Objects::new());
        *namespace.slices.objects() = Some(Objects::new());
    };
    let decision = || {
        Some(changes(
            &registered,
            &decide(&namespaces, None, &options, "prod")?,
        ))
    };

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
    let stored = serde_json::to_vec(&NodeService::from(only_instance(&wanted))).unwrap();
    assert_eq!(
        serde_json::from_slice::<Value>(&stored)
            .unwrap()
            .get("Port"),
        None
    );
    let read = Instance::from(serde_json::from_slice::<NodeService>(&stored).unwrap());
    assert!(changes(&SortedMap::from_iter([(read.id.clone(), read)]), &wanted).is_empty());
}

fn remarks(wanted: &DesiredCatalog<'_>) -> Vec<Remark> {
    wanted
        .remarks
        .iter()
        .map(|(_, remark)| remark.clone())
        .collect()
}

#[test]
fn empty_annotations_change_nothing() {
    let options = options();
    let empty = ["sync", "name", "port", "tags", "weight"].map(|name| (name, ""));
    let wanted = annotated(&options, &empty);
    assert_eq!(wanted.instances, annotated(&options, &[]).instances);
    assert!(wanted.problems.is_empty() && wanted.remarks.is_empty());
    assert_eq!(
        only_instance(&annotated(&options, &[("meta-a", "")])).meta["a"],
        ""
    );
}

#[test]
fn unusable_metadata_is_left_out_with_a_remark() {
    let options = options();
    let long = "v".repeat(513);
    let invalid = |key: &str| Remark::InvalidMeta {
        key: key.to_owned(),
    };
    for (annotation, expected) in [
        (("meta-a.b", "c"), invalid("a.b")),
        (("meta-consul-a", "c"), invalid("consul-a")),
        (("meta-a", &long), invalid("a")),
        (
            ("meta-port-http", "1"),
            Remark::OwnMeta {
                key: "port-http".to_owned(),
            },
        ),
    ] {
        let wanted = annotated(&options, &[annotation]);
        assert_eq!(wanted.instances, annotated(&options, &[]).instances);
        assert_eq!(remarks(&wanted), [expected]);
    }
    let names: Vec<_> = (0..64).map(|number| format!("meta-a{number}")).collect();
    let wanted = annotated(
        &options,
        &names.iter().map(|name| (&**name, "")).collect::<Vec<_>>(),
    );
    let instance = only_instance(&wanted);
    assert_eq!(
        (instance.meta.len(), instance.cluster()),
        (64, Some("prod"))
    );
    assert_eq!(remarks(&wanted), [Remark::TooMuchMeta]);
}

#[test]
fn an_unknown_annotation_is_named_unless_the_service_opts_out() {
    let options = Options {
        syncs_by_default: false,
        ..options()
    };
    for (sync, is_named) in [("true", true), ("", true), ("false", false)] {
        let wanted = wanted(&options, service(&[("sync", sync), ("tag", "a")]), &[]);
        let remark = Remark::UnknownAnnotation {
            name: "service-tag".to_owned(),
        };
        assert_eq!(
            remarks(&wanted),
            Vec::from_iter(is_named.then_some(remark)),
            "{sync}"
        );
    }
}

const CONSUL: Addresses = Addresses::Consul(NodeAddressChoice::ExternalFirst);

/// A service with node ports and a load balancer, which count only for some types.
fn exposed(kind: &str, chosen_port: &str) -> Value {
    let mut service = service(&[("port", chosen_port)]);
    service["spec"]["type"] = json!(kind);
    service["spec"]["ports"][0]["nodePort"] = json!(30080);
    service["spec"]["ports"][1]["nodePort"] = json!(30081);
    let ingress = json!([{ "ip": "192.0.2.1", "hostname": "a.test" }, { "hostname": "lb.test" }]);
    service["status"] = json!({ "loadBalancer": { "ingress": ingress } });
    service
}

/// Each instance as `ADDRESS:PORT` and its key `port-admin`. Two pods run on the node `both`, one
/// on `inner`, and one that is not ready on `idle`.
fn registered(addresses: Addresses, service: Value) -> (Vec<String>, Vec<Remark>) {
    let mut slice = slice("a", &["10.0.0.1", "10.0.0.2", "10.0.0.3", "10.0.0.4"]);
    for (number, node) in ["both", "both", "inner", "idle"].into_iter().enumerate() {
        slice["endpoints"][number]["nodeName"] = json!(node);
        slice["endpoints"][number]["conditions"] = json!({ "ready": node != "idle" });
    }
    let node = |name: &str, addresses: &[(&str, &str)]| {
        let entries = addresses
            .iter()
            .map(|(kind, ip)| json!({ "type": kind, "address": ip }));
        let status = json!({ "addresses": Value::from_iter(entries) });
        json!({ "metadata": { "name": name }, "status": status })
    };
    let nodes = objects(&[
        node(
            "both",
            &[
                ("Hostname", "a"),
                ("InternalIP", "10.1.0.1"),
                ("ExternalIP", "192.0.2.9"),
            ],
        ),
        node(
            "inner",
            &[("InternalIP", "10.1.0.2"), ("InternalIP", "fd00::2")],
        ),
        node("idle", &[("InternalIP", "10.1.0.3")]),
    ]);
    let options = Options {
        addresses,
        ..options()
    };
    let mut wanted = DesiredCatalog::new(&options, "prod");
    wanted.add(&objects(&[service]), &objects(&[slice]), Some(&nodes));
    assert!(wanted.problems.is_empty());
    let shown =
        |Instance {
             address,
             port,
             meta,
             ..
         }: &Instance| { format!("{address}:{port} {}", meta["port-admin"]) };
    (
        wanted.instances.values().map(shown).collect(),
        remarks(&wanted),
    )
}

fn with_external_ip(mut service: Value) -> Value {
    service["spec"]["externalIPs"] = json!(["192.0.2.7"]);
    service
}

#[test]
fn pods_are_registered_by_default_with_a_remark_where_consul_differs() {
    let pods: Vec<_> = (1..4)
        .map(|host| format!("10.0.0.{host}:8080 9090"))
        .collect();
    for (service, differs) in [
        (exposed("ClusterIP", "http"), false),
        (exposed("ClusterIP", "8080"), false),
        (exposed("ClusterIP", "80"), true),
        (exposed("NodePort", ""), true),
        (exposed("LoadBalancer", ""), true),
        (with_external_ip(exposed("ClusterIP", "")), true),
    ] {
        let remarks = Vec::from_iter(differs.then_some(Remark::DiffersFromConsul));
        assert_eq!(
            registered(Addresses::Unset, service.clone()),
            (pods.clone(), remarks)
        );
        assert_eq!(
            registered(Addresses::Pods, service),
            (pods.clone(), Vec::new())
        );
    }
}

#[test]
fn the_addresses_of_consul_depend_on_the_type() {
    for (service, expected) in [
        (
            exposed("ClusterIP", "80"),
            "10.0.0.1:80 9090, 10.0.0.2:80 9090, 10.0.0.3:80 9090",
        ),
        (
            exposed("LoadBalancer", ""),
            "192.0.2.1:80 81, lb.test:80 81",
        ),
        (
            exposed("LoadBalancer", "admin"),
            "192.0.2.1:81 81, lb.test:81 81",
        ),
        (
            exposed("NodePort", ""),
            "10.1.0.2:30080 30081, 192.0.2.9:30080 30081",
        ),
        (
            exposed("NodePort", "admin"),
            "10.1.0.2:30081 30081, 192.0.2.9:30081 30081",
        ),
        (
            exposed("NodePort", "81"),
            "10.1.0.2:81 30081, 192.0.2.9:81 30081",
        ),
        (with_external_ip(exposed("NodePort", "")), "192.0.2.7:80 81"),
        (
            with_external_ip(exposed("LoadBalancer", "7000")),
            "192.0.2.7:7000 81",
        ),
    ] {
        let (instances, remarks) = registered(CONSUL, service);
        assert_eq!((&*instances.join(", "), remarks), (expected, Vec::new()));
    }
}

#[test]
fn a_node_without_the_chosen_address_is_named() {
    let with = |choice| registered(Addresses::Consul(choice), exposed("NodePort", ""));
    let (instances, remarks) = with(NodeAddressChoice::ExternalOnly);
    assert_eq!(instances, ["192.0.2.9:30080 30081"]);
    assert_eq!(
        remarks,
        [Remark::NoNodeAddress {
            node: "inner".to_owned()
        }]
    );
    let (instances, _) = with(NodeAddressChoice::InternalOnly);
    assert_eq!(instances, ["10.1.0.1:30080 30081", "10.1.0.2:30080 30081"]);
}

#[test]
fn a_node_port_gets_an_address_in_the_family_of_its_service() {
    let with = |families| {
        let mut service = exposed("NodePort", "");
        service["spec"]["ipFamilies"] = families;
        registered(CONSUL, service)
    };
    let (instances, remarks) = with(json!(["IPv6"]));
    assert_eq!(instances, ["fd00::2:30080 30081"]);
    assert!(remarks.contains(&Remark::NoNodeAddress {
        node: "both".to_owned()
    }));
    for families in [json!(["IPv4"]), json!(["IPv6", "IPv4"])] {
        assert_eq!(
            with(families).0,
            ["10.1.0.2:30080 30081", "192.0.2.9:30080 30081"]
        );
    }
}

#[test]
fn a_service_without_an_address_is_named() {
    for (addresses, kind, expected) in [
        (Addresses::Unset, "ExternalName", Remark::ExternalName),
        (CONSUL, "ExternalName", Remark::ExternalName),
        (CONSUL, "LoadBalancer", Remark::NoLoadBalancer),
    ] {
        let options = Options {
            addresses,
            ..options()
        };
        let mut service = service(&[]);
        service["spec"]["type"] = json!(kind);
        let wanted = wanted(&options, service, &[]);
        assert_eq!(
            (wanted.instances.len(), remarks(&wanted)),
            (0, vec![expected])
        );
    }
}

#[test]
fn only_a_service_with_node_ports_keeps_its_instances_while_the_nodes_are_unknown() {
    let options = Options {
        addresses: CONSUL,
        ..options()
    };
    let before = annotated(&options, &[]).instances;
    assert!(changes(&before, &wanted(&options, exposed("NodePort", ""), &[])).is_empty());
    let after = wanted(&options, exposed("ClusterIP", ""), &[]);
    assert_eq!(changes(&before, &after), ["-web.shop.10.0.0.1-8080"]);
    assert!(after.waiting_for_nodes.is_empty());
}
