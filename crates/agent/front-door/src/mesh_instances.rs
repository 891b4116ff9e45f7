//! Keeps the load balancer's list of targets up to date for a service in the mesh. The balancer
//! connects to sidecars, but the health of the service's own instances decides which of them get
//! requests. So two queries run at once, each with its own sink, and `Backend` joins their answers.
//!
//! Invariant: requests never wait for the service's instances. Until those can be read, sidecars
//! are selected by their own health checks alone.

use std::collections::BTreeSet;
use std::sync::{Mutex, PoisonError};

use tribune_api::health::CheckServiceNode;
use tribune_mesh_control_core::service_health::join_instances;

use crate::agent_api::AgentApi;
use crate::instances::{self, InstanceSink, Source};
use crate::update_failures::UpdateFailures;

/// Watches a backend that is reached through the service mesh, and passes its list of sidecars to
/// `balancer` whenever the list changes. Returns when `balancer` needs no more updates.
pub(crate) async fn follow(
    source: &Source,
    api: &dyn AgentApi,
    balancer: &dyn InstanceSink,
    failures: &UpdateFailures,
) {
    // The load balancer connects to a service's sidecar proxies, but must avoid a sidecar if the
    // instance behind it is unhealthy. So two queries run: `source` reads the sidecars, and
    // `service_source` reads the service's own instances.
    //
    // Any tags and filter in `source` choose among the sidecars. Leave them out of
    // `service_source`, because the instance behind a chosen sidecar might not match them.
    let service_source = Source {
        service: source.service.clone(),
        datacenter: source.datacenter.clone(),
        ..Source::default()
    };
    let backend = Backend {
        balancer,
        answers: Mutex::default(),
    };
    let endpoint_sink = EndpointSink { backend: &backend };
    let service_sink = ServiceSink { backend: &backend };
    tokio::select! {
        () = instances::follow(source, api, &endpoint_sink, failures) => {}
        () = instances::follow(&service_source, api, &service_sink, failures) => {}
    }
}

/// Combines a service's sidecar proxies with the health of the instances behind them, and passes
/// the result to the load balancer.
struct Backend<'a> {
    balancer: &'a dyn InstanceSink,
    answers: Mutex<LatestAnswers>,
}

/// The latest results of two queries about a mesh service. One lists its sidecar proxies, and the
/// other lists the service instances behind those proxies.
#[derive(Default)]
struct LatestAnswers {
    /// The sidecars and gateways. `None` until they are read, and while ACLs hide them.
    endpoints: Option<Vec<CheckServiceNode>>,
    /// The nodes that have left the cluster.
    left_nodes: BTreeSet<String>,
    /// The service's own instances. Empty until they are read, and while ACLs hide them.
    instances: Vec<CheckServiceNode>,
}

/// Receives the answers of the `health/connect` endpoint, which lists sidecars and gateways.
struct EndpointSink<'a> {
    backend: &'a Backend<'a>,
}

/// Receives the answers of the `health/service` endpoint, which lists the service's own instances.
struct ServiceSink<'a> {
    backend: &'a Backend<'a>,
}

impl Backend<'_> {
    /// Applies `change` to the stored sidecars and instances. Then passes the sidecars, combined
    /// with the health of their instances, to the load balancer. Returns false if the load balancer
    /// needs no more updates.
    fn update(&self, change: impl FnOnce(&mut LatestAnswers)) -> bool {
        let mut answers = self.answers.lock().unwrap_or_else(PoisonError::into_inner);
        change(&mut answers);
        let Some(mut endpoints) = answers.endpoints.clone() else {
            return true;
        };
        // The load balancer connects to sidecars, but must respect the health of the service
        // instances behind them. `join_instances` copies each instance's health to its sidecar. It
        // also marks a sidecar whose `DestinationServiceID` is missing from `answers.instances`, so
        // that the balancer uses it only as a last resort.
        //
        // Skip this if `answers.instances` is empty. The instances may not have been read yet, and
        // healthy sidecars would get that mark.
        if !answers.instances.is_empty() {
            join_instances(&mut endpoints, &answers.instances);
        }
        self.balancer.set_rows(endpoints, &answers.left_nodes)
    }
}

impl InstanceSink for EndpointSink<'_> {
    /// Returns the nodes whose sidecars were in use, but are missing from `rows`, the new query
    /// result. The caller passes those that have left the cluster to `set_rows`. Their agents may
    /// only be restarting, so the load balancer may keep using their sidecars for a while.
    fn missing_nodes(&self, rows: &[CheckServiceNode]) -> BTreeSet<String> {
        self.backend.balancer.missing_nodes(rows)
    }

    fn set_rows(&self, endpoints: Vec<CheckServiceNode>, left_nodes: &BTreeSet<String>) -> bool {
        self.backend.update(|answers| {
            answers.endpoints = Some(endpoints);
            answers.left_nodes.clone_from(left_nodes);
        })
    }

    fn hide(&self) -> bool {
        // The ACL token may not read this service's sidecar proxies, so the load balancer must stop
        // using them. Clear our copy first, or the next update would send them to the load balancer
        // again.
        //
        // This method must return whether the load balancer still wants updates. `update` cannot
        // tell us, because it does not call the load balancer when no sidecars are stored.
        // `balancer.hide` does tell us.
        self.backend.update(|answers| answers.endpoints = None);
        self.backend.balancer.hide()
    }
}

impl InstanceSink for ServiceSink<'_> {
    /// Returns an empty set, so that the caller does not check whether any node has left the
    /// cluster. The load balancer needs to know that only for the sidecars that it connects to, and
    /// `EndpointSink` takes care of those.
    fn missing_nodes(&self, _: &[CheckServiceNode]) -> BTreeSet<String> {
        BTreeSet::new()
    }

    fn set_rows(&self, instances: Vec<CheckServiceNode>, _: &BTreeSet<String>) -> bool {
        self.backend.update(|answers| answers.instances = instances)
    }

    fn hide(&self) -> bool {
        self.backend.update(|answers| answers.instances.clear())
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use serde_json::json;
    use tokio::sync::watch;
    use tokio::time::timeout;
    use tribune_balancer::Instance;

    use super::*;
    use crate::fake_agent::{FakeAgent, found};

    /// Has the ids of the drained instances.
    struct Drained(watch::Sender<Vec<String>>);

    impl InstanceSink for Drained {
        fn missing_nodes(&self, _: &[CheckServiceNode]) -> BTreeSet<String> {
            BTreeSet::new()
        }

        fn set_rows(&self, rows: Vec<CheckServiceNode>, _: &BTreeSet<String>) -> bool {
            let drained = rows
                .iter()
                .filter_map(Instance::of)
                .filter(|found| found.is_drained);
            self.0
                .send(drained.map(|instance| instance.id).collect())
                .is_ok()
        }

        fn hide(&self) -> bool {
            true
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_balancer_avoids_the_sidecar_of_a_drained_instance() {
        let api = FakeAgent::reading(|target| async move {
            let proxy = json!({ "DestinationServiceID": "db" });
            let drain =
                json!({ "CheckID": "_service_drain:db", "ServiceID": "db", "Status": "warning" });
            let row = if target.starts_with("/v1/health/connect/") {
                json!({ "Service": { "ID": "sidecar", "Kind": "connect-proxy", "Proxy": proxy } })
            } else {
                json!({ "Service": { "ID": "db" }, "Checks": [drain] })
            };
            if target.contains("index=1") {
                std::future::pending::<()>().await;
            }
            Ok(found(1, &json!([row])))
        });
        let source = Source {
            service: "db".to_owned(),
            is_mesh: true,
            ..Source::default()
        };
        let (sender, drained) = watch::channel(Vec::new());
        let sink = Drained(sender);
        timeout(
            Duration::from_secs(5),
            follow(&source, &api, &sink, &UpdateFailures::default()),
        )
        .await
        .unwrap_err();
        assert_eq!(*drained.borrow(), ["/sidecar"]);
    }
}
