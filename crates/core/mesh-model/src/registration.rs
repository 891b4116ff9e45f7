//! The service registration that describes a proxy: a sidecar or a gateway.

use serde::{Deserialize, Serialize};
use tribune_api::proxy::{ConnectProxy, ExposePath};
use tribune_api::service::NodeService;

use crate::ProxyKind;

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Registration {
    pub id: String,
    pub kind: ProxyKind,
    /// The service name in the proxy's certificate. A sidecar uses the name of the service that it
    /// represents, and a gateway uses its own name.
    pub service: String,
    pub address: String,
    /// The port for incoming calls, or 0 if the proxy accepts none.
    pub port: u16,
    pub proxy: ConnectProxy,
    /// The paths of the service's health checks that are exposed through the proxy.
    pub exposed_checks: Vec<ExposePath>,
}

/// The error for a service that is not a proxy. It holds the service's id.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0:?} is not a sidecar, an ingress gateway or a terminating gateway")]
pub struct NotAProxy(pub String);

impl TryFrom<NodeService> for Registration {
    type Error = NotAProxy;

    fn try_from(service: NodeService) -> Result<Registration, NotAProxy> {
        let Some(kind) = ProxyKind::of(&service.kind) else {
            return Err(NotAProxy(service.id));
        };
        Ok(Registration {
            id: service.id,
            kind,
            service: match kind {
                ProxyKind::Sidecar => service.proxy.destination_service_name.clone(),
                ProxyKind::IngressGateway | ProxyKind::TerminatingGateway => service.service,
            },
            address: service.address,
            port: service.port.try_into().unwrap_or_default(),
            proxy: service.proxy,
            exposed_checks: Vec::new(),
        })
    }
}
