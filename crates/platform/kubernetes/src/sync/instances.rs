//! Decides which instances the catalog should have for the services and their EndpointSlices.
//!
//! Source: Kubernetes 1.34 documentation, "EndpointSlices"; Consul 2.1 documentation, "Service sync
//! for Consul on Kubernetes", for the annotations.

use std::collections::{BTreeMap, BTreeSet};
use std::num::NonZeroU16;

use serde_json::{Value, json};
use tribune_mesh::Fields;

use super::mirror::Objects;

/// The keys in an instance's metadata that say which cluster and namespace it is from.
pub(super) const OWNER_KEY: &str = "tribune-k8s-cluster";
pub(super) const NAMESPACE_KEY: &str = "external-k8s-ns";

pub struct Options {
    /// Empty for all.
    pub namespaces: Vec<String>,
    pub selector: String,
    /// True if a service needs no annotation.
    pub syncs_by_default: bool,
    /// The node of the catalog that gets the instances.
    pub node: String,
    /// The mark of its instances, instead of a hash of the cluster's CA.
    pub cluster: Option<String>,
    pub name_prefix: String,
    pub adds_namespace: bool,
}

/// The registrations by their ids. A mistake in an annotation takes no ready endpoint away:
/// `spared` gets their ids, without the port.
pub(super) fn wanted(
    [services, slices]: [&Objects; 2],
    options: &Options,
    owner: &str,
    [problems, spared]: [&mut BTreeSet<String>; 2],
) -> BTreeMap<String, Value> {
    let mut all = BTreeMap::new();
    for ((namespace, _), slice) in slices.iter().filter(|(_, it)| it.has("ready")) {
        let name = slice.text("service");
        let Some(service) = services.get(&(namespace.clone(), name.to_owned())) else { continue };
        let id_of = |address: &Value| format!("{name}.{namespace}.{}", address.text(""));
        let mut complain = |why| {
            spared.extend(slice.list("ready").iter().filter_map(|it| it.get(0)).map(id_of));
            problems.insert(format!("the service {namespace}/{name} gets no new instances: {why}"));
        };
        match &*service.text("annotations.sync").trim().to_lowercase() {
            "" if options.syncs_by_default => {}
            "true" | "t" | "1" => {}
            "" | "false" | "f" | "0" => continue,
            _ => {
                complain("its annotation service-sync is neither true nor false");
                continue;
            }
        }
        let mut instance = template([namespace, name], service.at("annotations"), options);
        let Some(port) = port(service, slice) else {
            complain("its endpoints lack the chosen port; check its annotation service-port");
            continue;
        };
        if instance.text("Service").eq_ignore_ascii_case("consul") {
            complain("the name consul is reserved for the servers");
            continue;
        }
        let weight = service.text("annotations.weight");
        if !weight.is_empty() && weight.parse::<NonZeroU16>().is_err() {
            problems.insert(format!(
                "the service-weight of {namespace}/{name} is not a number from 1 to 65535"
            ));
        }
        instance.set("Port", port.into());
        let mut meta = metadata(service, slice);
        meta.set(NAMESPACE_KEY, namespace.as_str().into());
        meta.set(OWNER_KEY, owner.into());
        for endpoint in slice.list("ready") {
            let [address, pod, zone] = endpoint.list("") else { continue };
            let id = format!("{}-{port}", id_of(address));
            meta.set("external-k8s-ref-name", pod.text("").into());
            meta.set("external-k8s-topology-zone", zone.text("").into());
            instance.set("ID", id.as_str().into());
            instance.set("Address", address.clone());
            instance.set("Meta", meta.clone());
            all.insert(id, instance.clone());
        }
    }
    all
}

/// What all instances of a service have in common.
fn template([namespace, name]: [&str; 2], annotations: &Value, options: &Options) -> Value {
    let name = match annotations.text("name").trim() {
        "" if options.adds_namespace => format!("{}{name}-{namespace}", options.name_prefix),
        "" => format!("{}{name}", options.name_prefix),
        given => given.to_owned(),
    };
    let tags = annotations.text("tags").replace("\\,", "\0");
    let tags = tags.split(',').map(|it| it.trim().replace('\0', ",")).filter(|it| !it.is_empty());
    let tags = Value::from_iter(["k8s".to_owned()].into_iter().chain(tags));
    let weights =
        json!({ "Passing": annotations.number("weight").clamp(1, u16::MAX.into()), "Warning": 1 });
    json!({ "Service": name, "Tags": tags, "Weights": weights })
}

fn metadata(service: &Value, slice: &Value) -> Value {
    let given = service.pairs("annotations").into_iter();
    let mut meta = Value::from_iter(
        given.filter_map(|(key, it)| Some((key.strip_prefix("meta-")?, it.clone()))),
    );
    for port in slice.list("ports").iter().filter(|it| it.has("name")) {
        meta.set(&format!("port-{}", port.text("name")), port.number("port").to_string().into());
    }
    meta.set("external-source", "kubernetes".into());
    meta
}

/// The pods' port for the service's first port, or for the one that its annotation names.
fn port(service: &Value, slice: &Value) -> Option<u64> {
    let given = service.text("annotations.port").trim();
    let is_chosen =
        |it: &&Value| ["", it.text("name"), &it.number("port").to_string()].contains(&given);
    match service.list("ports").iter().find(is_chosen) {
        Some(own) => Some(
            slice
                .list("ports")
                .iter()
                .find(|it| it.text("name") == own.text("name"))?
                .number("port"),
        ),
        None if given.is_empty() => Some(0),
        None => given.parse::<u16>().ok().map(u64::from),
    }
}
