//! Converts the plan of a sidecar or a gateway into Envoy's resources: secrets, listeners, clusters
//! and endpoints. Clusters have Consul's names, which dashboards rely on.
//!
//! In a plan, a *split* is one branch of a route's traffic. It has one *target* (a set of
//! instances), or several to fail over between. Each target becomes a cluster.
//!
//! A *site* is one service behind a listener. A *pool* holds the current instances of a target. It
//! is *doubtful* while their list has not arrived, or has no usable instance and their agents may
//! just be restarting.

use tribune_mesh_model::plan::{Listener, Plan, Role, SourceKind, Split, Target};

use super::endpoints::Endpoints;
use super::lifetime::Lifetimes;
use super::listener::{self, Listeners};
use super::{access_log, cluster, tls};
use crate::inputs::{Inputs, Pool};
use crate::messages::{Cluster, TransportSocket, split_address};
use crate::snapshot::{Resource, ResourceType, Snapshot};

/// Builds all xDS resources for a sidecar or gateway. The result is empty and marked as loading
/// until the agent has supplied the proxy's configuration and the mesh's trust domain.
pub fn of_proxy(inputs: &Inputs) -> Snapshot {
    let (Some(plan), Some(trust_domain)) = (inputs.plan.as_deref(), inputs.trust_domain()) else {
        return while_loading(inputs);
    };
    let mut snapshot = Snapshot::default();
    // If the agent has computed only a part of the proxy's plan, Envoy keeps the other resources
    // that it has. But it must still close the listeners that are known to be obsolete, such as an
    // inbound listener on an old port.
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
    for listener in &plan.listeners {
        // The metrics listener is in the bootstrap file, so that it works without the agent.
        if listener.role == Role::Metrics {
            continue;
        }
        listeners.add(listener, &mut snapshot, &|site, split, snapshot| {
            clusters.add_split(split, listener, &site.server_name, snapshot)
        });
    }
    snapshot
}

/// Returns the snapshot for a proxy whose configuration has not arrived yet. An Envoy that has
/// reconnected keeps what it has, except that a deregistered one stops accepting incoming calls.
fn while_loading(inputs: &Inputs) -> Snapshot {
    let mut snapshot = Snapshot::loading();
    if inputs.is_draining
        && let Some(kind) = inputs.proxy_kind
    {
        snapshot.is_partial = true;
        snapshot.listener_prefixes = listener::for_incoming_calls(kind);
    }
    snapshot
}

/// Builds the Envoy clusters for one proxy.
struct Clusters<'a> {
    inputs: &'a Inputs,
    plan: &'a Plan,
    trust_domain: &'a str,
    lifetimes: Lifetimes,
}

/// Returns true if the traffic to `target` leaves the service mesh.
fn is_outside_mesh(target: &Target) -> bool {
    matches!(
        target.source.kind,
        SourceKind::Address | SourceKind::Catalog
    )
}

impl Clusters<'_> {
    /// Adds a cluster for each target of a split, and an aggregate cluster if there are several.
    /// Returns the name of the cluster that gets the split's traffic.
    fn add_split(
        &self,
        split: &Split,
        listener: &Listener,
        site_server_name: &str,
        snapshot: &mut Snapshot,
    ) -> Option<String> {
        let mut members = Vec::new();
        for target in self.plan.targets_of(split) {
            let name = self.cluster_name(target, listener, site_server_name);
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

    /// Returns the name that Consul gives to the Envoy cluster for `target`.
    ///
    /// For a service, that is an SNI name followed by the trust domain. A service behind a
    /// terminating gateway uses `site_server_name`, the SNI name that the gateway's callers send.
    fn cluster_name(&self, target: &Target, listener: &Listener, site_server_name: &str) -> String {
        let domain = self.trust_domain;
        let source = &target.source;
        match source.kind {
            SourceKind::Address if listener.role == Role::Inbound => "local_app".to_owned(),
            SourceKind::Address => {
                let (_host, port) = split_address(&source.name);
                format!("exposed_cluster_{port}")
            }
            SourceKind::Mesh => format!("{}{domain}", target.server_name),
            SourceKind::PreparedQuery => {
                format!(
                    "{}.default.{}.query.{domain}",
                    source.name, source.datacenter
                )
            }
            SourceKind::Catalog => format!("{site_server_name}{domain}"),
        }
    }

    /// Adds the cluster and the endpoints of a target, and returns the cluster's final name.
    fn add_target(&self, target: &Target, wanted_name: &str, snapshot: &mut Snapshot) -> String {
        let pool = self.inputs.pool(&target.source);
        let has_fixed_address = target.source.kind == SourceKind::Address;
        let mut endpoints = if has_fixed_address {
            Endpoints::fixed(&target.source.name)
        } else {
            Endpoints::of_proxy(pool)
        };
        let transport_socket = self.tls_settings(target, pool);
        // While the target's instances are unknown, its cluster and endpoints are placeholders. A
        // newly started Envoy gets them, so that it can finish starting. An Envoy that has
        // reconnected keeps the working versions that it already has.
        let is_placeholder = !has_fixed_address && pool.is_none_or(Pool::is_doubtful);
        // A TLS connection must not outlive the certificate with which it was opened.
        let reuse_time = transport_socket
            .is_some()
            .then(|| self.lifetimes.for_new_requests());

        let build_cluster = |candidate_name: &str| {
            let transport_socket = transport_socket.clone();
            let plain = cluster::for_envoy(candidate_name, target, &endpoints, reuse_time);
            let mut cluster = Cluster {
                transport_socket,
                ..plain
            };
            tls::verify_host_names(&mut cluster, target);
            // When a sidecar forwards to its own application, or a terminating gateway to an
            // external service, the traffic has entered through the same proxy's inbound listener.
            // That listener enforces `MaxInboundConnections`, and Envoy's default circuit breakers
            // would add a second limit.
            if is_outside_mesh(target) {
                cluster.circuit_breakers = Some(cluster::without_limits());
            }
            Resource {
                is_placeholder,
                ..cluster.into()
            }
        };
        let name = add_cluster(snapshot, wanted_name, &build_cluster);

        // Add an endpoints resource even if the cluster lists host names inline. Envoy may have
        // requested one for an earlier version of the cluster, and accepts no further cluster
        // updates until that request is answered.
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

    /// Returns the TLS settings for connections to `target`, or `None` for plain connections.
    ///
    /// A target in the mesh gets mutual TLS if the proxy has a service identity, and the proxy then
    /// presents the certificate of its first one. Otherwise, TLS needs a CA file for the target.
    fn tls_settings(&self, target: &Target, pool: Option<&Pool>) -> Option<TransportSocket> {
        match (target.source.kind, self.plan.identities.first()) {
            (SourceKind::Mesh | SourceKind::PreparedQuery, Some(caller)) => {
                let service = pool.map_or(&target.source.name, |pool| &pool.service);
                Some(tls::to_mesh(target, caller, service, self.trust_domain))
            }
            _ => tls::to_outside(target),
        }
    }
}

/// Returns the name of a failover's aggregate cluster. Envoy drains the connections of a TCP
/// listener whose cluster name changes. So the name depends neither on the order of the members,
/// which changes with their health, nor on any other listener.
fn failover_name(listener: &Listener, members: &[String]) -> Option<String> {
    // Envoy puts the cluster's name into the names of metrics, whose parts are separated by dots.
    // So the listener's address must not contain any.
    let address = listener
        .address
        .replace(|character: char| !character.is_ascii_alphanumeric(), "_");
    let member = members.iter().min()?;
    Some(format!("failover~{address}~{member}"))
}

/// Adds the cluster that `build` makes for a name, and returns that name. It gets a numeric prefix
/// if a cluster with different settings already has it.
fn add_cluster(snapshot: &mut Snapshot, name: &str, build: &dyn Fn(&str) -> Resource) -> String {
    let mut unique = name.to_owned();
    let mut count = 0;
    loop {
        let new = build(&unique);
        let existing = snapshot.of(ResourceType::Clusters).get(&unique);
        if existing.is_none_or(|existing| existing.version == new.version) {
            snapshot.add(&unique, new);
            return unique;
        }
        count += 1;
        unique = format!("{count}~{name}");
    }
}
