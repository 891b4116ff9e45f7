//! Routes HTTP and gRPC checks through their service's proxy, as `proxy.expose.checks` requests.
//! Only the proxy can reach such a service. So the proxy *exposes* each check on a listener of its
//! own, and the agent probes that listener instead of the service.
//!
//! Source: Consul 2.1 documentation, "Health checks", `expose` of a proxy.

use std::sync::Arc;

use tribune_api::address::host_and_port;
use tribune_api::catalog::rules::KIND_CONNECT_PROXY;
use tribune_api::proxy::ExposePath;
use tribune_sorted::SortedMap;
use tribune_state::ids::{CheckId, ServiceId};

use crate::check::probe::{GrpcProbe, HttpProbe, ProbeSpec};
use crate::service::Service;
use crate::settings::Settings;

/// The proxies that expose checks, and the ports of these checks.
#[derive(Debug, Default)]
pub(crate) struct Exposes {
    /// Maps each proxy's id to the service whose checks it exposes, and to the proxy's host.
    pub proxies: SortedMap<ServiceId, (ServiceId, String)>,
    /// The port of each exposed check.
    pub ports: SortedMap<CheckId, u16>,
    /// A service that only its mesh proxy can reach is health-checked through that proxy, on one
    /// port for each check. This is true if those ports must be assigned again, because a proxy or
    /// a check was added, changed or removed.
    pub is_due: bool,
}

/// The address at which a mesh proxy forwards one health check to its service. The agent probes
/// this address, because it cannot reach the service directly.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Listener {
    pub host: String,
    pub port: u16,
}

impl Exposes {
    /// Updates the list of proxies after a service was registered, changed or deregistered.
    pub fn service_changed(
        &mut self,
        id: &ServiceId,
        service: Option<&Service>,
        settings: &Settings,
    ) {
        let exposed = service.and_then(|service| exposed_service(service, settings));
        if self.proxies.get(id) != exposed.as_ref() {
            self.is_due = true;
            match exposed {
                Some(exposed) => self.proxies.insert(id.clone(), exposed),
                None => self.proxies.remove(id),
            };
        }
    }

    /// Call this when a health check of `service` was added or removed.
    ///
    /// A service behind a mesh proxy can be health-checked through that proxy, which opens one port
    /// for each check. If that applies to `service`, this sets `is_due`, so that a new check gets a
    /// port and a removed check frees its port.
    pub fn check_moved(&mut self, service: &ServiceId) {
        if !self.is_due {
            self.is_due = self
                .proxies
                .values()
                .any(|(destination, _)| destination == service);
        }
    }
}

/// If `service` is a proxy with `expose.checks` set, returns the id of the service behind the
/// proxy, and the host on which the proxy listens for that service's checks.
fn exposed_service(service: &Service, settings: &Settings) -> Option<(ServiceId, String)> {
    let proxy = service
        .persisted
        .definition
        .proxy
        .as_ref()
        .filter(|proxy| proxy.expose.checks)?;
    let destination = proxy.destination_service_id.as_str();
    if service.row.kind != KIND_CONNECT_PROXY || destination.is_empty() {
        return None;
    }
    Some((destination.into(), service.host(settings).to_owned()))
}

/// Redirects an HTTP or gRPC probe to `listener`, the address at which a proxy exposes the check.
/// Without a listener, the probe is returned unchanged.
pub(crate) fn via_listener(spec: &Arc<ProbeSpec>, listener: Option<&Listener>) -> Arc<ProbeSpec> {
    let Some(Listener { host, port }) = listener else {
        return spec.clone();
    };
    let target = host_and_port(host, *port);
    match spec.as_ref() {
        ProbeSpec::Http(http) => Arc::new(ProbeSpec::Http(HttpProbe {
            url: replace_host(&http.url, &target),
            ..http.clone()
        })),
        ProbeSpec::Grpc(grpc) => Arc::new(ProbeSpec::Grpc(GrpcProbe {
            address: target,
            ..grpc.clone()
        })),
        _ => spec.clone(),
    }
}

/// The path and ports that the proxy must expose for a check, or `None` if the check is not
/// exposed.
pub(crate) fn path_of(check: &super::Check) -> Option<ExposePath> {
    let listener = check.listener.as_ref()?;
    let super::plan::Run::Probe(probe) = &check.plan.run else {
        return None;
    };
    let (protocol, path) = match &*probe.spec {
        ProbeSpec::Http(http) => ("http", url_path(&http.url)?),
        // The only other kind of check that can be exposed is gRPC.
        _ => ("http2", "/grpc.health.v1.Health/Check"),
    };
    Some(ExposePath {
        listener_port: listener.port.into(),
        path: path.to_owned(),
        local_path_port: probe.spec.port()?.into(),
        protocol: protocol.to_owned(),
        parsed_from_check: true,
    })
}

/// Returns the path of a URL, without its query or fragment. Returns `None` if it has no scheme.
fn url_path(url: &str) -> Option<&str> {
    let (_, after_scheme) = url.split_once("://")?;
    let host_and_path = after_scheme.split(['?', '#']).next()?;
    let path = host_and_path
        .find('/')
        .and_then(|start| host_and_path.get(start..));
    Some(path.unwrap_or("/"))
}

/// Replaces the host and port of a URL with `target`.
fn replace_host(url: &str, target: &str) -> String {
    let Some((scheme, rest)) = url.split_once("://") else {
        return url.to_owned();
    };
    let path = rest
        .find(['/', '?', '#'])
        .and_then(|from| rest.get(from..))
        .unwrap_or_default();
    format!("{scheme}://{target}{path}")
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::replace_host;

    #[test]
    fn only_the_host_of_a_url_is_replaced() {
        for (url, expected) in [
            ("http://127.0.0.1:8080/health?a=b", "http://h:1/health?a=b"),
            ("https://[::1]:8080", "https://h:1"),
            ("http://x?y=http://z/", "http://h:1?y=http://z/"),
            ("nonsense", "nonsense"),
        ] {
            assert_eq!(replace_host(url, "h:1"), expected);
        }
    }

    proptest! {
        #[test]
        fn no_url_makes_it_panic(url in "\\PC*") {
            let _ = replace_host(&url, "h:1");
        }
    }
}
