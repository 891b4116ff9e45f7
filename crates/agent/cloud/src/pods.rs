//! `provider=k8s`: finds the running Kubernetes pods that match label and field selectors.
//!
//! Source: Consul 1.21 documentation, "Automatically join clusters to a cloud provider".

use std::net::SocketAddr;

use tribune_config::CloudJoin;
use tribune_kubernetes::objects::{Pod, PodPhase};
use tribune_kubernetes::{Kubernetes, Selection};

use crate::{Addresses, CloudError, SearchLog};

/// The pod annotation that gives the agent's gossip port, as a number or as the name of a port.
const PORT_ANNOTATION: &str = "auto-join-port";

/// Whether an agent in a pod is reached at the pod's address or at the address of its host.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Network {
    Pod,
    Host,
}

/// Returns the gossip addresses of the pods that the `retry_join` entry `join` selects.
pub(crate) async fn discover(
    join: &CloudJoin,
    log: &mut SearchLog,
) -> Result<Addresses, CloudError> {
    let field_selector = running_pods(join.value("field_selector"));
    let selection = Selection {
        // If `namespace` is not set, search only `default`, although Consul's documentation says
        // that all namespaces are searched. Two separate Tribune clusters may run in different
        // namespaces with the same pod labels, and their agents must not join each other.
        namespace: join.value("namespace").unwrap_or("default"),
        label_selector: join.value("label_selector").unwrap_or_default(),
        field_selector: &field_selector,
    };
    log.set_location(format!("the namespace {}", selection.namespace));
    let network = if join.is_true("host_network") {
        Network::Host
    } else {
        Network::Pod
    };
    let kubernetes = Kubernetes::with_log(join.value("kubeconfig"), log.kubeconfig.clone())?;
    if join.value("namespace").is_none() {
        kubernetes.warn_about_context_namespace();
    }
    let mut found = Addresses::new();
    kubernetes
        .list(selection, |pod: Pod| {
            if let Some(address) = gossip_address(&pod, network, log) {
                found.insert(address);
            }
        })
        .await?;
    Ok(found)
}

/// Extends a field selector so that only running pods are listed, since a namespace may contain
/// thousands of finished pods.
fn running_pods(field_selector: Option<&str>) -> String {
    match field_selector {
        Some(selector) => format!("{selector},status.phase=Running"),
        None => "status.phase=Running".to_owned(),
    }
}

/// Returns the gossip address of a running pod. The pod does not have to be ready, because servers
/// become ready only after they have found each other.
fn gossip_address(pod: &Pod, network: Network, log: &mut SearchLog) -> Option<String> {
    if pod.status.phase != PodPhase::Running {
        return None;
    }
    let ip = match network {
        Network::Pod => &pod.status.pod_ip,
        Network::Host => &pod.status.host_ip,
    };
    let annotation = pod.metadata.annotations.get(PORT_ANNOTATION).map(str::trim);
    let Some(name_or_number) = annotation.filter(|value| !value.is_empty()) else {
        return Some(ip.clone());
    };
    let Some(port) = resolve_port(pod, name_or_number, network) else {
        let reason = format!("its annotation {PORT_ANNOTATION} is not a port: {name_or_number:?}");
        log.ignore(format!("the pod {:?}", pod.metadata.name), reason);
        return None;
    };
    Some(SocketAddr::new(ip.parse().ok()?, port).to_string())
}

/// Returns the number of the pod's port with this name. If there is no such port, `name_or_number`
/// is parsed as a number.
fn resolve_port(pod: &Pod, name_or_number: &str, network: Network) -> Option<u16> {
    let mut ports = pod
        .spec
        .containers
        .iter()
        .flat_map(|container| &container.ports);
    let Some(named) = ports.find(|port| port.name.as_deref() == Some(name_or_number)) else {
        return name_or_number.parse().ok();
    };
    // A `host_port` of 0 means that the port is not exposed on the host.
    let uses_host_port = network == Network::Host && named.host_port != 0;
    let number = if uses_host_port {
        named.host_port
    } else {
        named.container_port
    };
    u16::try_from(number).ok()
}

#[cfg(test)]
mod tests {
    use serde_json::json;
    use tribune_fixtures::log::TestLog;

    use super::*;
    use crate::call::decode_json;
    use crate::mock::MockCloud;

    fn pod(phase: &str, port: Option<&str>) -> Pod {
        let annotations = port.map(|port| json!({ "consul.hashicorp.com/auto-join-port": port }));
        let ports = json!([
            { "containerPort": 1 },
            { "name": "gossip", "containerPort": 8301, "hostPort": 9301 },
            { "name": "inner", "containerPort": 8302 },
        ]);
        let pod = json!({
            "metadata": { "annotations": annotations },
            "spec": { "containers": [{ "name": "without-ports" }, { "ports": ports }] },
            "status": { "phase": phase, "podIP": "fd00::1", "hostIP": "10.0.0.1" },
        });
        decode_json(&pod.to_string()).unwrap()
    }

    fn log() -> SearchLog {
        SearchLog::new(&CloudJoin::parse("provider=k8s").unwrap())
    }

    #[test]
    fn the_network_and_the_annotation_choose_the_address() {
        for (port, network, expected) in [
            (None, Network::Pod, Some("fd00::1")),
            (None, Network::Host, Some("10.0.0.1")),
            (Some("7000"), Network::Pod, Some("[fd00::1]:7000")),
            (Some("gossip"), Network::Pod, Some("[fd00::1]:8301")),
            (Some("gossip"), Network::Host, Some("10.0.0.1:9301")),
            (Some("inner"), Network::Host, Some("10.0.0.1:8302")),
            (Some("unknown"), Network::Pod, None),
            (Some("70000"), Network::Pod, None),
            (Some(""), Network::Pod, Some("fd00::1")),
        ] {
            let mut log = log();
            let found = gossip_address(&pod("Running", port), network, &mut log);
            assert_eq!(found.as_deref(), expected, "{port:?}");
            assert_eq!(
                log.warnings.len(),
                usize::from(expected.is_none()),
                "{port:?}"
            );
        }
    }

    #[test]
    fn a_finished_pod_is_not_joined() {
        assert_eq!(
            gossip_address(&pod("Succeeded", None), Network::Pod, &mut log()),
            None
        );
        assert_eq!(running_pods(Some("a=b")), "a=b,status.phase=Running");
    }

    #[tokio::test]
    async fn the_searches_for_an_entry_warn_once_about_its_kubeconfig() {
        let cloud = MockCloud::start().await;
        let file = tempfile::NamedTempFile::new().unwrap();
        let kubeconfig = json!({
            "contexts": [{ "context": { "cluster": "c", "namespace": "team" } }],
            "clusters": [{ "name": "c", "cluster": { "server": cloud.url, "misspelt": "a" } }],
        });
        std::fs::write(&file, kubeconfig.to_string()).unwrap();
        for (keys, namespace_warnings) in [("namespace=default", 0), ("", 1)] {
            let (lines, _guard) = TestLog::start();
            let entry = format!("provider=k8s kubeconfig={} {keys}", file.path().display());
            let join = CloudJoin::parse(&entry).unwrap();
            let mut log = log();
            for _ in 0..2 {
                let serving = cloud.respond(200, r#"{"kind": "PodList"}"#);
                tokio::join!(discover(&join, &mut log), serving).0.unwrap();
            }
            assert_eq!(lines.with("misspelt").len(), 1);
            assert_eq!(lines.with("-k8s-namespace").len(), namespace_warnings);
        }
    }
}
