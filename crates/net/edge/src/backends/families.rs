//! Builds backends. Backends that reach their instances in the same way share one family, with its
//! settings and its connections.

use std::collections::HashMap;
use std::io;
use std::sync::{Arc, Weak};

use rustls::ClientConfig;
use rustls::client::Resumption;
use rustls::pki_types::ServerName;
use tokio::sync::mpsc;
use tribune_api::duration::GoDuration;
use tribune_balancer::matcher::host;
use tribune_balancer::proxy::Instances;
use tribune_balancer::proxy::router::{Backend, Family, LifetimeSource, ServerNameSource, now};
use tribune_balancer::route::BY_HOST;
use tribune_balancer::settings::Protocol;
use tribune_balancer::{Instance, LoadBalancer};
use tribune_client::tls::{Credentials, TlsError, TlsFiles};
use tribune_routes::model::{BackendKey, HostHeader, InstanceProtocol, ProxyProtocol, Subset};

use crate::config::Config;
use crate::tls::{lifetime_until_expiry, proxy_protocol};

pub(super) struct Families {
    config: Arc<Config>,
    known: HashMap<Way, (Weak<Family>, Option<ServerNameSource>)>,
    /// The TLS configurations for instances outside the mesh: one that verifies them (true), and
    /// one that does not. Families share these, because each has a copy of all trusted roots.
    instance_tls: HashMap<bool, Arc<ClientConfig>>,
}

/// How a backend reaches its instances.
#[derive(Clone, Default, PartialEq, Eq, Hash)]
struct Way {
    is_tcp: bool,
    is_http2: bool,
    security: Security,
    /// For the handshake and the certificate, if the balancer has no `instance_server_name`.
    server_name: Option<String>,
    proxy_protocol: Option<ProxyProtocol>,
    /// True for a server outside the catalog, to which the settings for instances do not apply.
    is_external: bool,
    /// A family's settings name these when it has no instance.
    selected: Option<Selected>,
}

#[derive(Clone, Default, PartialEq, Eq, Hash)]
enum Security {
    #[default]
    Plain,
    Tls {
        verifies: bool,
    },
    Mesh {
        service: String,
    },
}

#[derive(Clone, Default, PartialEq, Eq, Hash)]
struct Selected {
    service: String,
    tags: Vec<String>,
    filter: String,
}

struct InstanceTrust {
    config: Arc<ClientConfig>,
    server_name: Option<ServerNameSource>,
}

#[derive(Debug, thiserror::Error)]
enum BackendError {
    #[error(transparent)]
    Roots(#[from] TlsError),
    #[error(transparent)]
    Settings(#[from] io::Error),
    #[error(transparent)]
    Mesh(#[from] rustls::Error),
    #[error("the balancer has no identity in the mesh")]
    NoIdentity,
}

impl Families {
    pub fn new(config: Arc<Config>) -> Families {
        Families {
            config,
            known: HashMap::new(),
            instance_tls: HashMap::new(),
        }
    }

    pub fn config(&self) -> &Config {
        &self.config
    }

    /// Returns the earlier configuration.
    pub fn set_config(&mut self, config: Arc<Config>) -> Arc<Config> {
        if !config.reaches_instances_like(&self.config) {
            self.known.clear();
            self.instance_tls.clear();
        }
        std::mem::replace(&mut self.config, config)
    }

    /// A backend without instances.
    pub fn backend(&mut self, key: &BackendKey, is_tcp: bool) -> Option<Arc<Backend>> {
        let way = Way {
            is_tcp,
            ..Way::of(key, &self.config.balancer)
        };
        let mut backend = logged(&key.service, self.member(&way, &key.service))?;
        backend.sends_address_as_host = key.host == HostHeader::Instance;
        Some(Arc::new(backend))
    }

    pub fn server(&mut self, address: &str, has_tls: bool, verifies: bool) -> Option<Arc<Backend>> {
        let security = if has_tls {
            Security::Tls { verifies }
        } else {
            Security::Plain
        };
        let way = Way {
            security,
            is_external: true,
            ..Way::default()
        };
        let backend = logged(address, self.member(&way, address))?;
        let id = address.to_owned();
        let address = address.to_owned();
        let server = Instance {
            id,
            address,
            weight: 1,
            ..Instance::default()
        };
        backend.replace(backend.selection().update(vec![server], now()));
        Some(Arc::new(backend))
    }

    /// None without `service = "*"`. The receiver gets each service that a request names.
    pub fn by_host(&self) -> Option<(Arc<Backend>, mpsc::Receiver<Instances>)> {
        let Config {
            balancer,
            own_place,
            ..
        } = &*self.config;
        let create = || {
            let way = Way::of(&BackendKey::of(BY_HOST), balancer);
            let trust = tls_of(&self.config, &way)?;
            let tls = trust.map(|trust| trust.config);
            let (family, named) = Family::new(balancer.clone(), tls, own_place.clone())?;
            let mut backend = Backend::member(&family, BY_HOST);
            backend.lifetimes = self.lifetimes(&way);
            Ok((Arc::new(backend), named))
        };
        (balancer.service == BY_HOST)
            .then(|| logged(BY_HOST, create()))
            .flatten()
    }

    fn member(&mut self, way: &Way, service: &str) -> Result<Backend, BackendError> {
        let known = self.known.get(way);
        let (family, server_name) =
            match known.and_then(|(family, name)| Some((family.upgrade()?, name.clone()))) {
                Some(known) => known,
                None => self.create(way)?,
            };
        let mut backend = Backend::member(&family, service);
        backend.is_http2 = way.is_http2;
        backend.server_name = server_name;
        backend.lifetimes = self.lifetimes(way);
        backend.preamble = way.proxy_protocol.map(proxy_protocol::writer);
        Ok(backend)
    }

    /// None if no certificate authenticates the instances.
    fn lifetimes(&self, way: &Way) -> Option<LifetimeSource> {
        match way.security {
            Security::Plain | Security::Tls { verifies: false } => None,
            Security::Tls { verifies: true } => Some(Arc::new(lifetime_until_expiry)),
            Security::Mesh { .. } => self.config.mesh_lifetimes.clone(),
        }
    }

    fn create(
        &mut self,
        way: &Way,
    ) -> Result<(Arc<Family>, Option<ServerNameSource>), BackendError> {
        let trust = self.trust(way)?;
        let (tls, server_name) = trust.map(|trust| (trust.config, trust.server_name)).unzip();
        let settings = way.settings(&self.config.balancer);
        let (family, _) = Family::new(settings, tls, self.config.own_place.clone())?;
        let server_name = server_name.flatten();
        // Only now and then, since each service of the mesh has a family.
        if self.known.len().is_power_of_two() {
            self.known
                .retain(|_, (family, _)| family.strong_count() > 0);
        }
        self.known
            .insert(way.clone(), (Arc::downgrade(&family), server_name.clone()));
        Ok((family, server_name))
    }

    /// None without TLS.
    fn trust(&mut self, way: &Way) -> Result<Option<InstanceTrust>, BackendError> {
        let verifies = match way.security {
            Security::Tls { verifies } if !way.is_external => verifies,
            _ => return tls_of(&self.config, way),
        };
        if let Some(config) = self.instance_tls.get(&verifies) {
            return Ok(Some(InstanceTrust {
                config: config.clone(),
                server_name: None,
            }));
        }
        let trust = tls_of(&self.config, way)?;
        if let Some(trust) = &trust {
            self.instance_tls.insert(verifies, trust.config.clone());
        }
        Ok(trust)
    }
}

impl Way {
    fn of(key: &BackendKey, balancer: &LoadBalancer) -> Way {
        let has_tls = match key.protocol {
            InstanceProtocol::Default => balancer.instance_tls,
            InstanceProtocol::Http | InstanceProtocol::H2c => false,
            InstanceProtocol::Https => true,
        };
        let service = key.service.clone();
        Way {
            security: match (key.is_mesh, has_tls) {
                (true, _) => Security::Mesh {
                    service: service.clone(),
                },
                (false, true) => Security::Tls {
                    verifies: !key.skips_verify && !balancer.instance_skip_verify,
                },
                (false, false) => Security::Plain,
            },
            server_name: tagged_name(key)
                .filter(|_| has_tls && !key.is_mesh && balancer.instance_server_name.is_empty()),
            is_http2: key.protocol == InstanceProtocol::H2c,
            proxy_protocol: key.proxy_protocol,
            selected: match &key.subset {
                Subset::Selected { tags, filter } if service != BY_HOST => Some(Selected {
                    service,
                    tags: tags.clone(),
                    filter: filter.clone(),
                }),
                _ => None,
            },
            ..Way::default()
        }
    }

    fn settings(&self, balancer: &LoadBalancer) -> LoadBalancer {
        if self.is_external {
            return LoadBalancer {
                connect_timeout: EXTERNAL_CONNECT_TIME_MAX,
                ..Default::default()
            };
        }
        let Selected {
            service,
            tags,
            filter,
        } = self.selected.clone().unwrap_or_default();
        let protocol = if self.is_tcp {
            Protocol::Tcp
        } else {
            Protocol::Http
        };
        let name = self
            .server_name
            .as_ref()
            .unwrap_or(&balancer.instance_server_name);
        let instance_server_name = name.clone();
        LoadBalancer {
            service,
            tags,
            filter,
            protocol,
            instance_server_name,
            ..balancer.clone()
        }
    }
}

/// Fabio's `host=NAME` is also the name of the instance in TLS.
fn tagged_name(key: &BackendKey) -> Option<String> {
    let (Subset::Declared(_), HostHeader::Fixed(fixed)) = (&key.subset, &key.host) else {
        return None;
    };
    let name = host::name(fixed);
    ServerName::try_from(name).is_ok().then(|| name.to_owned())
}

/// None without TLS.
fn tls_of(config: &Config, way: &Way) -> Result<Option<InstanceTrust>, BackendError> {
    let (mut tls, unread) = match way.security {
        Security::Plain => return Ok(None),
        Security::Mesh { ref service } => {
            let mesh = config.mesh.as_ref().ok_or(BackendError::NoIdentity)?;
            let (config, server_name) = mesh(service, &config.balancer.datacenter)?;
            return Ok(Some(InstanceTrust {
                config,
                server_name: Some(server_name),
            }));
        }
        Security::Tls { verifies } if way.is_external => {
            Credentials::load(&TlsFiles::default())?.client_config(verifies)
        }
        Security::Tls { verifies } => config.instance_roots.client_config(verifies),
    };
    if way.security == (Security::Tls { verifies: true }) {
        // A resumed session would rely on an earlier certificate, which may have expired.
        tls.resumption = Resumption::disabled();
    }
    match unread {
        Some(error) => Err(error.into()),
        None => Ok(Some(InstanceTrust {
            config: Arc::new(tls),
            server_name: None,
        })),
    }
}

fn logged<T>(service: &str, built: Result<T, BackendError>) -> Option<T> {
    let log = |error: &BackendError| {
        tracing::error!(service, %error, "a load balancer cannot call a service; its routes fail");
    };
    built.inspect_err(log).ok()
}

/// It includes a DNS lookup and a handshake, perhaps with another continent.
const EXTERNAL_CONNECT_TIME_MAX: GoDuration = GoDuration::from_secs(5);
