//! The resources of a sidecar or a gateway. Clusters have Consul's names, which dashboards rely on.

use tribune_mesh_model::plan::{Listener, Plan, Role, SourceKind, Split, Target};

use super::endpoints::Endpoints;
use super::lifetime::Lifetimes;
use super::listener::{self, Listeners};
use super::{access_log, cluster, tls};
use crate::inputs::{Inputs, Pool};
use crate::messages::{Cluster, split_address};
use crate::snapshot::{Resource, ResourceType, Snapshot};

pub fn of_proxy(inputs: &Inputs) -> Snapshot {
    let (Some(plan), Some(trust_domain)) = (inputs.plan.as_deref(), inputs.trust_domain()) else {
        return Snapshot::loading();
    };
    let mut snapshot = Snapshot::default();
    if plan.is_partial {
        snapshot.is_partial = true;
        snapshot.listener_prefixes = listener::replaced_by(plan);
    }
    for secret in inputs.certificates.iter().flat_map(tls::secrets) {
        snapshot.add(&secret.name, secret.packed().into());
    }
    for target in &plan.targets {
        tls::add_file_secrets(target, &mut snapshot);
    }
    let lifetimes = Lifetimes::new(inputs.certificate_life);
    let clusters = Clusters {
        inputs,
        plan,
        trust_domain,
        lifetimes,
    };
    let listeners = Listeners {
        plan,
        trust_domain,
        lifetimes,
        access_log: &access_log::of(plan),
    };
    // The metrics listener is skipped. It is in the bootstrap file, so that it works without the
    // agent.
    for listener in plan
        .listeners
        .iter()
        .filter(|listener| listener.role != Role::Metrics)
    {
        listeners.add(listener, &mut snapshot, &|site, split, snapshot| {
            clusters.add_split(split, listener, &site.server_name, snapshot)
        });
    }
    snapshot
}

struct Clusters<'a> {
    inputs: &'a Inputs,
    plan: &'a Plan,
    trust_domain: &'a str,
    lifetimes: Lifetimes,
}

impl Clusters<'_> {
    /// Returns the name of the cluster that gets the traffic of a split.
    fn add_split(
        &self,
        split: &Split,
        listener: &Listener,
        server_name: &str,
        snapshot: &mut Snapshot,
    ) -> Option<String> {
        let domain = self.trust_domain;
        let mut members = Vec::new();
        for target in self.plan.targets_of(split) {
            let source = &target.source;
            let name = match source.kind {
                SourceKind::Address if listener.role == Role::Inbound => "local_app".to_owned(),
                SourceKind::Address => format!("exposed_cluster_{}", split_address(&source.name).1),
                SourceKind::Mesh => format!("{}{domain}", target.server_name),
                SourceKind::PreparedQuery => {
                    format!(
                        "{}.default.{}.query.{domain}",
                        source.name, source.datacenter
                    )
                }
                SourceKind::Catalog => format!("{server_name}{domain}"),
            };
            members.push(self.add_target(target, &name, snapshot));
        }
        if members.len() < 2 {
            return members.pop();
        }
        let name = failover_name(listener, &members)?;
        Some(add_cluster(snapshot, &name, &|name| Resource {
            clusters: members.clone(),
            ..cluster::failover(name, members.clone()).packed().into()
        }))
    }

    fn add_target(&self, target: &Target, name: &str, snapshot: &mut Snapshot) -> String {
        let pool = self.inputs.pool(&target.source);
        let is_local = target.source.kind == SourceKind::Address;
        let mut endpoints = if is_local {
            Endpoints::fixed(&target.source.name)
        } else {
            Endpoints::of_proxy(pool)
        };
        let transport_socket = match (target.source.kind, self.plan.identities.first()) {
            (SourceKind::Mesh | SourceKind::PreparedQuery, Some(caller)) => {
                let service = pool.map_or(&target.source.name, |pool| &pool.service);
                Some(tls::to_mesh(target, caller, service, self.trust_domain))
            }
            _ => tls::to_outside(target),
        };
        let is_placeholder = !is_local && pool.is_none_or(Pool::is_doubtful);
        let reuse_time = transport_socket
            .is_some()
            .then(|| self.lifetimes.for_new_requests());
        let name = add_cluster(snapshot, name, &|name| {
            let transport_socket = transport_socket.clone();
            let plain = cluster::for_envoy(name, target, &endpoints, reuse_time);
            let mut cluster = Cluster {
                transport_socket,
                ..plain
            };
            tls::verify_host_names(&mut cluster, target);
            if matches!(
                target.source.kind,
                SourceKind::Address | SourceKind::Catalog
            ) {
                cluster.circuit_breakers = Some(cluster::without_limits());
            }
            Resource {
                is_placeholder,
                ..cluster.into()
            }
        });
        // The endpoints resource is added even for a cluster that lists its host names inline,
        // because Envoy may still be waiting for the endpoints of an earlier version of that
        // cluster.
        if pool.is_some() {
            endpoints.drop_host_names();
            snapshot.add(
                &name,
                Resource {
                    is_placeholder,
                    ..endpoints.assignment(&name).packed().into()
                },
            );
        }
        name
    }
}

/// Returns the name of a failover's aggregate cluster. Envoy drains the connections of a TCP
/// listener whose cluster name changes. So the name depends neither on the order of the members,
/// which changes with their health, nor on any other listener.
fn failover_name(listener: &Listener, members: &[String]) -> Option<String> {
    // The address must lose its dots, because they separate the parts of a name in Envoy's metrics.
    let address = listener
        .address
        .replace(|character: char| !character.is_ascii_alphanumeric(), "_");
    let member = members.iter().min()?;
    Some(format!("failover~{address}~{member}"))
}

/// Adds the cluster that `named` builds, and returns its name. The name gets a numeric prefix if a
/// cluster with different settings already has it.
fn add_cluster(snapshot: &mut Snapshot, name: &str, named: &dyn Fn(&str) -> Resource) -> String {
    let mut unique = name.to_owned();
    let mut count = 0;
    loop {
        let new = named(&unique);
        let known = snapshot.of(ResourceType::Clusters).get(&unique);
        if known.is_none_or(|known| known.version == new.version) {
            snapshot.add(&unique, new);
            return unique;
        }
        count += 1;
        unique = format!("{count}~{name}");
    }
}
