//! The service that stands for a proxy.

use serde::{Deserialize, Serialize};
use tribune_api::proxy::{ConnectProxy, ExposePath};
use tribune_api::service::NodeService;

use crate::ProxyKind;

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Registration {
    pub id: String,
    pub kind: ProxyKind,
    /// The name in its certificate: that of a sidecar's service, or a gateway's own.
    pub service: String,
    pub address: String,
    /// 0 if it takes no calls.
    pub port: u16,
    pub proxy: ConnectProxy,
    /// The paths of its service's checks that go through it.
    pub exposed_checks: Vec<ExposePath>,
}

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
