//! `provider=k8s`: the running pods that match selectors.
//!
//! Source: Consul 1.21 documentation, "Automatically join clusters to a cloud provider".

use std::net::SocketAddr;

use serde_json::Value;
use tribune_config::CloudJoin;
use tribune_kubernetes::{Collection, Kubernetes};
use tribune_mesh::Fields;

use crate::{Addresses, CloudError};

/// The number or the name of a pod's gossip port.
const PORT_ANNOTATION: &str = "consul.hashicorp.com/auto-join-port";

pub(crate) async fn discover(join: &CloudJoin) -> Result<Addresses, CloudError> {
    let [labels, fields] =
        ["label_selector", "field_selector"].map(|it| join.value(it).unwrap_or(""));
    // Consul documents all namespaces, but that could merge clusters with the same labels.
    let namespace = join.value("namespace").unwrap_or("default");
    let pods = Collection { group: "api/v1", resource: "pods", namespace, labels, fields };
    let (uses_host, mut found) = (join.value("host_network") == Some("true"), Addresses::new());
    Kubernetes::new(join.value("kubeconfig"))?
        .list(pods, &mut |pod| found.extend(address(pod, uses_host)))
        .await?;
    Ok(found)
}

/// A pod need not be ready: servers become so only after they have found each other.
fn address(pod: &Value, uses_host: bool) -> Option<String> {
    let ip = pod.text(if uses_host { "status.hostIP" } else { "status.podIP" });
    let ip = Some(ip).filter(|_| pod.text("status.phase") == "Running")?;
    let Some(given) = pod.at("metadata.annotations").get(PORT_ANNOTATION) else {
        return Some(ip.to_owned());
    };
    let mut ports = pod.list("spec.containers").iter().flat_map(|it| it.list("ports"));
    let port = match ports.find(|it| it.at("name") == given) {
        Some(named) if uses_host && named.has("hostPort") => named.number("hostPort"),
        Some(named) => named.number("containerPort"),
        None => given.text("").parse().ok()?,
    };
    Some(SocketAddr::new(ip.parse().ok()?, port.try_into().ok()?).to_string())
}
