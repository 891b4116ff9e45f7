//! The targets of a plan as backends of the balancer. One that stays keeps its connections.

use std::path::PathBuf;
use std::sync::Arc;

use rustls::ClientConfig;
use rustls::pki_types::ServerName;
use tokio::sync::watch;
use tribune_api::duration::GoDuration;
use tribune_balancer::limits::Limits;
use tribune_balancer::proxy::router::Backend;
use tribune_balancer::settings::Protocol;
use tribune_balancer::{Instance, LoadBalancer, Policy};
use tribune_client::tls::{Credentials, TlsError, TlsFiles};
use tribune_mesh::Fields;
use tribune_mesh::plan::{Instances, Plan, Source, SourceKind, Target};

use crate::monitor::Monitor;
use crate::tls::{Expected, Identity};

const CONNECT_TIMEOUT: GoDuration = GoDuration::from_secs(5);
/// For a pause in an upload, and without a `RequestTimeout`. The application's own limit should be
/// the one that counts.
const RESPONSE_TIMEOUT: GoDuration = GoDuration::from_secs(3600);

#[derive(Default)]
pub(crate) struct Backends {
    pub all: Vec<Arc<Planned>>,
    /// The newest of each source, for a backend that a later plan adds.
    instances: Vec<Instances>,
}

pub(crate) struct Planned {
    pub target: Target,
    pub backend: Arc<Backend>,
    limits: Limits,
    identity: Option<Arc<Identity>>,
    expected: Arc<Expected>,
}

/// Why the proxy cannot call a target.
#[derive(Debug, thiserror::Error)]
enum BackendError {
    #[error("it has no certificate yet")]
    NoCertificate,
    #[error(transparent)]
    Files(#[from] TlsError),
    #[error(transparent)]
    Tls(#[from] rustls::Error),
    #[error(transparent)]
    Settings(#[from] std::io::Error),
}

impl Backends {
    /// Returns the backend of each target, unless it cannot be used.
    pub fn replace(
        &mut self,
        Plan { targets, limits, .. }: &Plan,
        own: Option<&Arc<Identity>>,
        monitor: &Monitor,
    ) -> Vec<Option<Arc<Planned>>> {
        self.instances.retain(|known| targets.iter().any(|it| it.source == known.source));
        let backend = |target: &Target| {
            let is_same = |it: &&Arc<Planned>| {
                (&it.target, &it.limits) == (target, limits)
                    && it.identity.as_ref().map(Arc::as_ptr) == own.map(Arc::as_ptr)
            };
            if let Some(known) = self.all.iter().find(is_same) {
                return Some(known.clone());
            }
            let failed = |why: &BackendError| {
                monitor.warn(
                    "the proxy cannot call a service",
                    &target.source.name,
                    &why.to_string(),
                )
            };
            let new = Planned::new(target, *limits, own).inspect_err(failed).ok()?;
            self.instances.iter().for_each(|known| new.follow(known));
            Some(Arc::new(new))
        };
        let all = Vec::from_iter(targets.iter().map(backend));
        self.all = all.iter().flatten().cloned().collect();
        all
    }

    pub fn follow(&mut self, instances: Instances) {
        self.all.iter().for_each(|planned| planned.follow(&instances));
        self.instances.retain(|known| known.source != instances.source);
        self.instances.push(instances);
    }

    /// A source that was never read counts as empty.
    pub fn give_up(&mut self, source: Source) {
        if self.instances.iter().all(|known| known.source != source) {
            self.follow(Instances {
                service: source.name.clone(),
                source,
                rows: "[]".to_owned(),
                left: Vec::new(),
            });
        }
    }
}

impl Planned {
    fn new(
        target: &Target,
        limits: Limits,
        own: Option<&Arc<Identity>>,
    ) -> Result<Planned, BackendError> {
        let Source { kind, name, datacenter, .. } = &target.source;
        // A prepared query may fail over to any datacenter.
        let datacenter =
            if *kind == SourceKind::Mesh { datacenter.to_lowercase() } else { String::new() };
        let expected = Arc::new(Expected { service: watch::Sender::new(name.clone()), datacenter });
        let (tls, server_name) = match kind {
            SourceKind::Address | SourceKind::Catalog => {
                (outside(target)?, target.server_name.clone())
            }
            SourceKind::Mesh | SourceKind::PreparedQuery => {
                let own = own.ok_or(BackendError::NoCertificate)?;
                let config = own.client(expected.clone(), target.needs_tls13)?;
                // Only a gateway needs the name, and not every service has a valid one.
                let name = Some(format!("{}{}", target.server_name, own.trust_domain));
                (
                    Some(config),
                    name.filter(|it| ServerName::try_from(&**it).is_ok()).unwrap_or_default(),
                )
            }
        };
        let settings =
            LoadBalancer { instance_server_name: server_name, limits, ..settings(target) };
        let mut backend = Backend::new(settings, tls.map(Arc::new))?;
        (backend.is_http2, backend.rewrites_host) = (target.is_http2, target.rewrites_host);
        if *kind == SourceKind::Address {
            backend.instances.set(vec![Instance {
                id: name.clone(),
                address: name.clone(),
                weight: 1,
                ..Instance::default()
            }]);
        }
        Ok(Planned {
            target: target.clone(),
            backend: backend.into(),
            limits,
            identity: own.cloned(),
            expected,
        })
    }

    fn follow(&self, Instances { source, service, rows, left }: &Instances) {
        if *source == self.target.source {
            self.expected.service.send_replace(service.clone());
            self.backend.instances.take_over(rows.as_bytes(), &left.iter().cloned().collect());
        }
    }
}

fn settings(target: &Target) -> LoadBalancer {
    let or = |time: GoDuration, default| if time.0 > 0 { time } else { default };
    LoadBalancer {
        service: if target.source.kind == SourceKind::Address {
            "the application".to_owned()
        } else {
            target.source.name.clone()
        },
        filter: target.source.filter.clone(),
        // This only decides whether the handshake names a protocol.
        protocol: if target.is_http2 { Protocol::Http } else { Protocol::Tcp },
        policy: match target.balancing.text("Policy") {
            "ring_hash" | "maglev" if target.balancing.has("HashPolicies") => Policy::Hash,
            "least_request" => Policy::LeastRequests,
            _ => Policy::RoundRobin,
        },
        connect_timeout: or(target.connect_timeout, CONNECT_TIMEOUT),
        response_timeout: target.response_timeout.max(RESPONSE_TIMEOUT),
        request_timeout: or(target.response_timeout, GoDuration::ZERO),
        max_requests: u32::try_from(target.requests_max)
            .ok()
            .filter(|max| *max > 0)
            .unwrap_or(u32::MAX),
        ..LoadBalancer::default()
    }
}

/// TLS with an instance outside the mesh, if it has a CA.
fn outside(target: &Target) -> Result<Option<ClientConfig>, TlsError> {
    let [ca_file, cert_file, key_file] =
        target.files.each_ref().map(|it| (!it.is_empty()).then(|| PathBuf::from(it)));
    if ca_file.is_none() {
        return Ok(None);
    }
    let credentials =
        Credentials::load(&TlsFiles { ca_file, cert_file, key_file, ..TlsFiles::default() });
    Ok(Some(credentials?.client_config(true).0))
}
