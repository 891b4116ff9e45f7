//! Decides which instances the catalog should have for the Kubernetes services and their
//! EndpointSlices. Each address of a synced service becomes one instance.
//!
//! The sync fills a `DesiredCatalog` by calling `add` for each readable namespace, and
//! `keep_namespace` for the others. `owns` and `keeps` then say which registered instances it may
//! remove.
//!
//! Invariant: a mistake in an annotation never removes a ready endpoint from the catalog.

use std::collections::{BTreeSet, HashMap};

use tribune_api::catalog::{TextMap, Weights};
use tribune_api::metadata::META_PAIRS_MAX;
use tribune_ordering::CollectOrdered as _;
use tribune_sorted::{SortedMap, SortedSet};

use super::Options;
use super::annotations::ServiceAnnotations;
use super::instance::{CLUSTER_KEY, Instance, NAMESPACE_KEY};
use super::mirror::{ObjectName, Objects};
use super::problem::{Problem, Remark, ServiceError};
use super::targets::{InstanceAddress, TargetSource};
use crate::objects::{EndpointSlice, Node, Service};

/// The desired state of the catalog: the instances to register, and those to leave untouched.
pub(super) struct DesiredCatalog<'a> {
    options: &'a Options,
    /// The name of the Kubernetes cluster. It is stored in the metadata of each registered
    /// instance, so that the sync can recognise its own instances in the catalog.
    cluster: &'a str,
    /// The instances that should be registered, by id.
    pub instances: SortedMap<String, Instance>,
    /// The services that cannot be synced as their annotations ask.
    pub problems: Vec<Problem>,
    /// Warnings about individual services, for example that one of their annotations is ignored.
    pub remarks: SortedSet<(ObjectName, Remark)>,
    /// The `NodePort` services whose addresses are unknown, because the Kubernetes nodes have not
    /// been read. Their registered instances are left untouched.
    pub waiting_for_nodes: SortedSet<ObjectName>,
    /// The ids of the ready endpoints whose Kubernetes service is misconfigured. If the catalog
    /// already has an instance for one of these endpoints, the sync leaves it untouched.
    kept_endpoints: BTreeSet<String>,
    /// The namespaces that cannot be read. Their registered instances are left untouched.
    kept_namespaces: BTreeSet<String>,
}

impl<'a> DesiredCatalog<'a> {
    pub fn new(options: &'a Options, cluster: &'a str) -> DesiredCatalog<'a> {
        DesiredCatalog {
            options,
            cluster,
            instances: SortedMap::new(),
            problems: Vec::new(),
            remarks: SortedSet::new(),
            waiting_for_nodes: SortedSet::new(),
            kept_endpoints: BTreeSet::new(),
            kept_namespaces: BTreeSet::new(),
        }
    }

    /// Adds the instances of `services`. `nodes` is `None` if the Kubernetes nodes have not been
    /// read.
    pub fn add(
        &mut self,
        services: &Objects<Service>,
        slices: &Objects<EndpointSlice>,
        nodes: Option<&Objects<Node>>,
    ) {
        let mut slices_by_service: HashMap<(&str, &str), Vec<&EndpointSlice>> = HashMap::new();
        for slice in slices.values() {
            let name = (
                &*slice.metadata.namespace,
                &*slice.metadata.labels.service_name,
            );
            slices_by_service.entry(name).or_default().push(slice);
        }

        // Services are visited in the order of their names. If two instances get the same id, that
        // order decides which one is kept.
        for (name, service) in services {
            let service_slices = slices_by_service
                .remove(&(&*name.namespace, &*name.name))
                .unwrap_or_default();
            let mut remarks = Vec::new();
            self.add_service(name, service, &service_slices, nodes, &mut remarks);
            self.remarks
                .extend(remarks.into_iter().map(|remark| (name.clone(), remark)));
        }
    }

    /// Keeps the sync from deregistering any instance that belongs to the Kubernetes `namespace`.
    /// Call this while the namespace cannot be read, because it is then unknown which of its
    /// instances still exist.
    pub fn keep_namespace(&mut self, namespace: &str) {
        self.kept_namespaces.insert(namespace.to_owned());
    }

    /// Returns true if `instance` must stay in the catalog. That is the case if it still matches a
    /// Kubernetes endpoint. It is also the case if we cannot tell, because Kubernetes data could
    /// not be read or the service is misconfigured.
    pub fn keeps(&self, instance: &Instance) -> bool {
        self.instances.contains_key(&instance.id)
            || self.kept_namespaces.contains(instance.namespace())
            || instance
                .endpoint_id()
                .is_some_and(|id| self.kept_endpoints.contains(id))
            || instance
                .source()
                .is_some_and(|name| self.waiting_for_nodes.contains(&name))
    }

    /// True if the catalog instance was registered from this Kubernetes cluster, and from one of
    /// the namespaces that are configured to be synced.
    pub fn owns(&self, instance: &Instance) -> bool {
        let namespaces = &self.options.namespaces;
        let is_followed =
            namespaces.is_empty() || namespaces.iter().any(|name| name == instance.namespace());
        instance.cluster() == Some(self.cluster) && is_followed
    }

    fn add_service(
        &mut self,
        name: &ObjectName,
        service: &Service,
        slices: &[&EndpointSlice],
        nodes: Option<&Objects<Node>>,
        remarks: &mut Vec<Remark>,
    ) {
        let annotations = ServiceAnnotations(&service.metadata.annotations);
        // `service-sync` is `Ok(Some(_))` if set, `Ok(None)` if absent, and `Err` if invalid.
        let sync_annotation = annotations.sync();
        let is_opted_out = matches!(sync_annotation, Ok(Some(false)));
        if is_opted_out {
            return;
        }
        // Unknown annotations are reported even if the service is not synced by default, because
        // one of them may be a misspelt `service-sync`.
        remarks.extend(annotations.unknown());
        let uses_default = matches!(sync_annotation, Ok(None));
        if uses_default && !self.options.syncs_by_default {
            return;
        }

        let chosen_port = annotations.port();
        let addresses = self.options.addresses;
        let source = TargetSource {
            service,
            slices,
            chosen_port,
            addresses,
        };
        let Some(targets) = source.targets(nodes, remarks) else {
            // The service's addresses depend on the Kubernetes nodes, which have not been read yet.
            // Skipping the service also postpones the report of an invalid annotation on it.
            self.waiting_for_nodes.insert(name.clone());
            return;
        };

        // The template holds the fields that all instances of this service share. It cannot be
        // built if an annotation is invalid. The loop below then registers nothing, and only keeps
        // the service's existing instances from being deregistered.
        let template_or_error =
            sync_annotation.and_then(|_| self.template(name, &annotations, remarks));
        let mut lacks_port = false;
        for target in &targets {
            let endpoint_id = format!("{}.{}.{}", name.name, name.namespace, target.address);
            lacks_port |= target.port.is_none();
            let (Ok(template), Some(port)) = (&template_or_error, target.port) else {
                self.kept_endpoints.insert(endpoint_id);
                continue;
            };
            let instance = Instance {
                id: format!("{endpoint_id}-{port}"),
                address: target.address.to_owned(),
                port,
                meta: self.meta(name, target, &template.meta, remarks),
                ..template.clone()
            };
            self.instances.insert(instance.id.clone(), instance);
        }

        // If the loop above could not build an instance for some address, report the reason.
        let error = match template_or_error {
            Err(error) => error,
            Ok(_) if lacks_port => ServiceError::NoSuchPort,
            Ok(_) => return,
        };
        self.problems.push(Problem::InvalidService {
            service: name.clone(),
            why: error,
        });
    }

    /// Builds the part that all instances of a service share: name, tags, weights and metadata.
    fn template(
        &mut self,
        name: &ObjectName,
        annotations: &ServiceAnnotations<'_>,
        remarks: &mut Vec<Remark>,
    ) -> Result<Instance, ServiceError> {
        let service = annotations
            .name()
            .map_or_else(|| self.default_name(name), String::from);
        if service.eq_ignore_ascii_case("consul") {
            return Err(ServiceError::ReservedName);
        }
        let weight = annotations.weight();
        if !weight.is_valid {
            self.problems.push(Problem::InvalidWeight(name.clone()));
        }
        let mut tags = vec!["k8s".to_owned()];
        tags.extend(annotations.tags());
        let weights = Weights {
            passing: weight.value.into(),
            warning: 1,
        };
        Ok(Instance {
            service,
            tags,
            weights,
            meta: annotations.meta(remarks),
            ..Instance::default()
        })
    }

    fn default_name(&self, ObjectName { namespace, name }: &ObjectName) -> String {
        let prefix = &self.options.name_prefix;
        if self.options.adds_namespace {
            format!("{prefix}{name}-{namespace}")
        } else {
            format!("{prefix}{name}")
        }
    }

    /// Builds the metadata of an instance. The sync's own keys are inserted first, so that an
    /// annotation can neither replace them nor push them over the limit on the number of keys.
    fn meta(
        &self,
        name: &ObjectName,
        target: &InstanceAddress<'_>,
        annotated: &TextMap,
        remarks: &mut Vec<Remark>,
    ) -> TextMap {
        let sync_marks = [
            ("external-source", "kubernetes"),
            (CLUSTER_KEY, self.cluster),
            (NAMESPACE_KEY, &name.namespace),
        ];
        let built_in = sync_marks.iter().chain(&target.origin);
        let mut meta: TextMap = built_in
            .map(|&(key, value)| (key.into(), value.into()))
            .collect_map();

        let port_pairs = target
            .ports
            .iter()
            .filter(|(port_name, _)| !port_name.is_empty())
            .map(|(port_name, number)| (format!("port-{port_name}"), number.to_string()));
        for (key, value) in port_pairs.chain(annotated.clone()) {
            match meta.get(&key) {
                Some(existing) if *existing == value => {}
                Some(_) => remarks.push(Remark::OwnMeta { key }),
                None if meta.len() >= META_PAIRS_MAX => remarks.push(Remark::TooMuchMeta),
                None => {
                    meta.insert(key, value);
                }
            }
        }
        meta
    }
}
