//! Decides which instances the catalog should have for the services and their EndpointSlices.
//!
//! Invariant: a mistake in an annotation takes no ready endpoint out of the catalog.
//! Source: Kubernetes 1.34 documentation, "EndpointSlices".

use std::collections::{BTreeMap, BTreeSet};

use tribune_api::catalog::{TextMap, Weights};

use super::Options;
use super::annotations::ServiceAnnotations;
use super::instance::{CLUSTER_KEY, Instance, NAMESPACE_KEY};
use super::mirror::{ObjectName, Objects};
use super::problem::{Problem, ServiceError};
use crate::objects::{Endpoint, EndpointSlice, Service};

pub(super) struct Wanted<'a> {
    options: &'a Options,
    /// The mark of this sync's instances.
    cluster: &'a str,
    /// By their ids.
    pub instances: BTreeMap<String, Instance>,
    pub problems: Vec<Problem>,
    /// The ids of the ready endpoints of services with a mistake.
    kept_endpoints: BTreeSet<String>,
    kept_namespaces: BTreeSet<String>,
}

impl<'a> Wanted<'a> {
    pub fn new(options: &'a Options, cluster: &'a str) -> Wanted<'a> {
        Wanted {
            options,
            cluster,
            instances: BTreeMap::new(),
            problems: Vec::new(),
            kept_endpoints: BTreeSet::new(),
            kept_namespaces: BTreeSet::new(),
        }
    }

    pub fn add(&mut self, services: &Objects<Service>, slices: &Objects<EndpointSlice>) {
        for slice in slices.values() {
            let name = ObjectName {
                namespace: slice.metadata.namespace.clone(),
                name: slice.metadata.labels.service_name.clone(),
            };
            let Some(service) = services.get(&name) else { continue };
            let mut ready = slice.endpoints.iter().filter_map(Endpoint::ready_address).peekable();
            if ready.peek().is_none() {
                continue;
            }
            if let Err(why) = self.add_slice(&name, service, slice) {
                self.kept_endpoints.extend(ready.map(|address| endpoint_id(&name, address)));
                self.problems.push(Problem::InvalidService { service: name, why });
            }
        }
    }

    /// Leaves the instances of a namespace as they are, because it cannot be read.
    pub fn keep_namespace(&mut self, namespace: &str) {
        self.kept_namespaces.insert(namespace.to_owned());
    }

    /// True if a registered instance must not be removed.
    pub fn keeps(&self, instance: &Instance) -> bool {
        self.instances.contains_key(&instance.id)
            || self.kept_namespaces.contains(instance.namespace())
            || instance.endpoint_id().is_some_and(|id| self.kept_endpoints.contains(id))
    }

    /// True if the instance is from this cluster, and from a namespace that this sync follows.
    pub fn owns(&self, instance: &Instance) -> bool {
        let namespaces = &self.options.namespaces;
        instance.cluster() == Some(self.cluster)
            && (namespaces.is_empty() || namespaces.iter().any(|name| name == instance.namespace()))
    }

    fn add_slice(
        &mut self,
        name: &ObjectName,
        service: &Service,
        slice: &EndpointSlice,
    ) -> Result<(), ServiceError> {
        let annotations = ServiceAnnotations(&service.metadata.annotations);
        if !annotations.sync()?.unwrap_or(self.options.syncs_by_default) {
            return Ok(());
        }
        let port = pod_port(service, slice, annotations.port()).ok_or(ServiceError::NoSuchPort)?;
        let catalog_name = annotations.name().map_or_else(|| self.default_name(name), String::from);
        if catalog_name.eq_ignore_ascii_case("consul") {
            return Err(ServiceError::ReservedName);
        }
        let weight = annotations.weight();
        if !weight.is_valid {
            self.problems.push(Problem::InvalidWeight(name.clone()));
        }
        let mut tags = vec!["k8s".to_owned()];
        tags.extend(annotations.tags());

        for endpoint in &slice.endpoints {
            let Some(address) = endpoint.ready_address() else { continue };
            // An annotation cannot replace the sync's own metadata.
            let mut meta = annotations.meta();
            meta.extend(self.own_meta(slice, endpoint));
            let instance = Instance {
                id: format!("{}-{port}", endpoint_id(name, address)),
                service: catalog_name.clone(),
                address: address.to_owned(),
                port,
                tags: tags.clone(),
                weights: Weights { passing: weight.value.into(), warning: 1 },
                meta,
            };
            self.instances.insert(instance.id.clone(), instance);
        }
        Ok(())
    }

    fn default_name(&self, ObjectName { namespace, name }: &ObjectName) -> String {
        let prefix = &self.options.name_prefix;
        if self.options.adds_namespace {
            format!("{prefix}{name}-{namespace}")
        } else {
            format!("{prefix}{name}")
        }
    }

    fn own_meta(&self, slice: &EndpointSlice, endpoint: &Endpoint) -> TextMap {
        let origin = [
            ("external-source", "kubernetes"),
            (CLUSTER_KEY, self.cluster),
            (NAMESPACE_KEY, &slice.metadata.namespace),
            ("external-k8s-ref-name", &endpoint.target_ref.name),
            ("external-k8s-topology-zone", &endpoint.zone),
        ];
        let mut meta = TextMap::from(origin.map(|(key, value)| (key.to_owned(), value.to_owned())));
        for port in slice.ports.iter().filter(|port| !port.name.is_empty()) {
            meta.insert(format!("port-{}", port.name), port.number.to_string());
        }
        meta
    }
}

fn endpoint_id(service: &ObjectName, address: &str) -> String {
    format!("{}.{}.{address}", service.name, service.namespace)
}

/// The pods' port behind the chosen port of the service, or else behind its first. A number that
/// the service does not list is used as it is, and a service without ports gets 0.
fn pod_port(service: &Service, slice: &EndpointSlice, chosen: Option<&str>) -> Option<i64> {
    let service_port = service.spec.ports.iter().find(|port| {
        chosen.is_none_or(|chosen| chosen == port.name || chosen == port.number.to_string())
    });
    match (service_port, chosen) {
        (Some(service_port), _) => {
            let pod_port = slice.ports.iter().find(|port| port.name == service_port.name)?;
            Some(pod_port.number)
        }
        (None, Some(number)) => number.parse::<u16>().ok().map(i64::from),
        (None, None) => Some(0),
    }
}
