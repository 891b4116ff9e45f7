//! Builds backends. A backend is the set of instances to which a route sends its requests.
//!
//! Backends that reach their instances in the same way share one *family*, which holds their
//! settings and their connection pools. `Families` finds a family by its `FamilyKey`. It holds only
//! weak references, so a family is dropped with its last backend.
//!
//! `FamilyKey::of` chooses the `Security`, and `build_tls` turns it into TLS settings. The
//! handshake's server name is the first that exists of: the mesh's name for the service,
//! the transport's name, `instance_server_name`, a name from a service tag, and the instance's own
//! host.

use std::collections::HashMap;
use std::io;
use std::sync::{Arc, Weak};
use std::time::Duration;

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
use tribune_routes::model::{
    BackendKey, CallOptions, HostHeader, InstanceProtocol, ProxyProtocol, Subset,
};

use crate::accept::proxy_protocol;
use crate::config::Config;
use crate::tls::lifetime_until_expiry;

/// The connect timeout for a server outside the catalog. The timeout covers a DNS lookup and a
/// handshake, possibly with another continent.
const EXTERNAL_CONNECT_TIME_MAX: GoDuration = GoDuration::from_secs(5);

/// Creates the load balancer's backends. Backends that connect to their instances in the same way
/// share their settings and connection pools. This type keeps track of that shared state, which is
/// called a `Family`.
pub(super) struct Families {
    config: Arc<Config>,
    by_key: HashMap<FamilyKey, CachedFamily>,
    /// The TLS configurations for instances outside the mesh, by whether they verify certificates.
    /// They are cached and shared, because each one holds a copy of all trusted roots.
    instance_tls: HashMap<bool, Arc<ClientConfig>>,
}

struct CachedFamily {
    family: Weak<Family>,
    /// Supplies the server name for TLS handshakes, or is `None` for a service outside the mesh.
    mesh_server_name: Option<ServerNameSource>,
}

/// Describes how a backend connects to its instances. Backends with equal keys share one `Family`.
#[derive(Clone, Default, PartialEq, Eq, Hash)]
struct FamilyKey {
    is_tcp: bool,
    is_http2: bool,
    security: Security,
    /// The TLS server name that a service tag sets with `host=NAME`. It applies only to TLS outside
    /// the mesh, and only if the setting `instance_server_name` is empty.
    tagged_server_name: Option<String>,
    proxy_protocol: Option<ProxyProtocol>,
    call_options: CallOptions,
    /// True for a server outside the catalog, such as an authentication server. The load balancer's
    /// timeouts and TLS settings for service instances do not apply to it.
    is_external: bool,
    /// The service, tags and filter that select the instances. They appear in the error message
    /// when no instance is available. Backends with an equal `FamilyKey` share that message, so
    /// this field keeps apart the backends that select different instances.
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

/// The TLS settings for connections to instances.
struct FamilyTls {
    client_config: Arc<ClientConfig>,
    /// Supplies the server name for TLS handshakes, or is `None` for a service outside the mesh.
    mesh_server_name: Option<ServerNameSource>,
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
            by_key: HashMap::new(),
            instance_tls: HashMap::new(),
        }
    }

    pub fn config(&self) -> &Config {
        &self.config
    }

    /// Replaces the configuration, and returns the previous one.
    pub fn set_config(&mut self, config: Arc<Config>) -> Arc<Config> {
        if !config.reaches_instances_like(&self.config) {
            self.by_key.clear();
            self.instance_tls.clear();
        }
        std::mem::replace(&mut self.config, config)
    }

    /// Creates a backend that has no instances yet. Logs the error and returns `None` on failure.
    pub fn backend(&mut self, key: &BackendKey, is_tcp: bool) -> Option<Arc<Backend>> {
        let family_key = FamilyKey::of(key, is_tcp, &self.config.balancer);
        let mut backend = ok_or_log(
            &key.service,
            self.backend_in_family(&family_key, &key.service),
        )?;
        backend.sends_address_as_host = key.host == HostHeader::Instance;
        Some(Arc::new(backend))
    }

    /// Creates a backend for one server outside the catalog, such as an authentication server.
    /// `verifies` says whether its certificate is checked. Logs the error on failure.
    pub fn server(&mut self, address: &str, has_tls: bool, verifies: bool) -> Option<Arc<Backend>> {
        let family_key = FamilyKey::external(has_tls, verifies);
        let backend = ok_or_log(address, self.backend_in_family(&family_key, address))?;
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

    /// Creates the backend for the setting `service = "*"`, with which each request's host name
    /// selects the service. Returns `None` without that setting. The receiver yields the services
    /// that requests select, so that the caller can look up their instances.
    pub fn by_host(&self) -> Option<(Arc<Backend>, mpsc::Receiver<Instances>)> {
        if self.config.balancer.service != BY_HOST {
            return None;
        }
        ok_or_log(BY_HOST, self.create_by_host())
    }

    /// Creates the backend for `service = "*"`, with the balancer's settings unchanged. Also
    /// returns a channel that yields each new service that a request selects by its host name.
    ///
    /// The backend gets a new `Family` (settings and connection pools) instead of a cached one,
    /// because only `Family::new` returns that channel.
    fn create_by_host(&self) -> Result<(Arc<Backend>, mpsc::Receiver<Instances>), BackendError> {
        let Config {
            balancer,
            own_place,
            ..
        } = &*self.config;
        let is_tcp = false;
        let family_key = FamilyKey::of(&BackendKey::of(BY_HOST), is_tcp, balancer);
        // `build_tls` can also return the TLS server name of one mesh service. Discard that name,
        // because this backend serves many services.
        let tls = build_tls(&self.config, &family_key)?.map(|tls| tls.client_config);
        let (family, selected_services) = Family::new(balancer.clone(), tls, own_place.clone())?;
        let mut backend = Backend::member(&family, BY_HOST);
        backend.lifetimes = self.lifetimes(&family_key);
        Ok((Arc::new(backend), selected_services))
    }

    /// Creates a backend for `service`. Backends with the same `family_key` share one `Family`,
    /// which holds their settings and connection pools. The first of them creates it.
    fn backend_in_family(
        &mut self,
        family_key: &FamilyKey,
        service: &str,
    ) -> Result<Backend, BackendError> {
        let (family, mesh_server_name) = match self.find_live(family_key) {
            Some(existing) => existing,
            None => self.create_family(family_key)?,
        };
        let mut backend = Backend::member(&family, service);
        backend.is_http2 = family_key.is_http2;
        backend.server_name = mesh_server_name;
        backend.lifetimes = self.lifetimes(family_key);
        backend.preamble = family_key.proxy_protocol.map(proxy_protocol::writer);
        Ok(backend)
    }

    /// Returns the `Family` (settings and connection pools) that the backends with `family_key`
    /// share, or `None` if there is no such backend at the moment.
    fn find_live(&self, family_key: &FamilyKey) -> Option<(Arc<Family>, Option<ServerNameSource>)> {
        let cached = self.by_key.get(family_key)?;
        Some((cached.family.upgrade()?, cached.mesh_server_name.clone()))
    }

    /// Returns the function that decides how long each connection to an instance may be used, based
    /// on when its certificates expire. Returns `None` if the instances are not verified by
    /// certificate.
    fn lifetimes(&self, family_key: &FamilyKey) -> Option<LifetimeSource> {
        match family_key.security {
            Security::Plain | Security::Tls { verifies: false } => None,
            Security::Tls { verifies: true } => Some(Arc::new(lifetime_until_expiry)),
            Security::Mesh { .. } => self.config.mesh_lifetimes.clone(),
        }
    }

    fn create_family(
        &mut self,
        family_key: &FamilyKey,
    ) -> Result<(Arc<Family>, Option<ServerNameSource>), BackendError> {
        let (tls, mesh_server_name) = match self.cached_tls(family_key)? {
            Some(tls) => (Some(tls.client_config), tls.mesh_server_name),
            None => (None, None),
        };
        let settings = family_key.settings(&self.config.balancer);
        let (family, _) = Family::new(settings, tls, self.config.own_place.clone())?;
        self.prune_dropped_families();
        let cached = CachedFamily {
            family: Arc::downgrade(&family),
            mesh_server_name: mesh_server_name.clone(),
        };
        self.by_key.insert(family_key.clone(), cached);
        Ok((family, mesh_server_name))
    }

    /// Forgets the families that have been dropped. The map has an entry for each mesh service that
    /// is called, so a scan at every insertion would be slow. Scanning only at sizes that are
    /// powers of two makes the scans rarer as the map grows.
    fn prune_dropped_families(&mut self) {
        let is_scan_due = self.by_key.len().is_power_of_two();
        if is_scan_due {
            self.by_key
                .retain(|_, cached| cached.family.strong_count() > 0);
        }
    }

    /// Returns the TLS settings with which the backends with `family_key` connect to their
    /// instances, from the cache if possible. Returns `None` if they use no TLS.
    fn cached_tls(&mut self, family_key: &FamilyKey) -> Result<Option<FamilyTls>, BackendError> {
        // Cache only the TLS settings for catalog instances outside the mesh. They differ in
        // nothing but whether certificates are verified, so that flag is the key of the cache. It
        // would not suffice for the mesh, where the settings depend on the service, or for servers
        // outside the catalog and transports with files, which have their own trusted roots.
        let verifies = match family_key.security {
            Security::Tls { verifies } if !family_key.has_own_credentials() => verifies,
            _ => return build_tls(&self.config, family_key),
        };
        if let Some(tls) = self.instance_tls.get(&verifies) {
            return Ok(Some(FamilyTls {
                client_config: tls.clone(),
                mesh_server_name: None,
            }));
        }
        let built = build_tls(&self.config, family_key)?;
        if let Some(tls) = &built {
            self.instance_tls
                .insert(verifies, tls.client_config.clone());
        }
        Ok(built)
    }
}

impl FamilyKey {
    fn has_own_credentials(&self) -> bool {
        self.is_external || self.call_options.has_files()
    }

    /// Describes how a backend connects to a server outside the catalog. Backends with equal
    /// results share their settings and connection pools.
    fn external(has_tls: bool, verifies: bool) -> FamilyKey {
        let security = if has_tls {
            Security::Tls { verifies }
        } else {
            Security::Plain
        };
        FamilyKey {
            security,
            is_external: true,
            ..FamilyKey::default()
        }
    }

    /// Works out how the backend `key` connects to the instances of its service in the catalog.
    /// Backends with equal results share their settings and connection pools.
    fn of(key: &BackendKey, is_tcp: bool, balancer: &LoadBalancer) -> FamilyKey {
        let has_tls = match key.protocol {
            InstanceProtocol::Default => balancer.instance_tls,
            InstanceProtocol::Http | InstanceProtocol::H2c => false,
            InstanceProtocol::Https => true,
        };
        let service = key.service.clone();
        let call_options = key.call_options.as_deref().cloned().unwrap_or_default();
        let skips_verify = key.skips_verify || call_options.skips_verify;
        let security = if key.is_mesh {
            Security::Mesh {
                service: service.clone(),
            }
        } else if has_tls {
            Security::Tls {
                verifies: !skips_verify && !balancer.instance_skip_verify,
            }
        } else {
            Security::Plain
        };
        let uses_tagged_name = has_tls && !key.is_mesh && balancer.instance_server_name.is_empty();
        FamilyKey {
            is_tcp,
            security,
            tagged_server_name: if uses_tagged_name {
                tagged_name(key)
            } else {
                None
            },
            is_http2: key.protocol == InstanceProtocol::H2c,
            proxy_protocol: key.proxy_protocol,
            call_options,
            selected: match &key.subset {
                Subset::Selected { tags, filter } if service != BY_HOST => Some(Selected {
                    service,
                    tags: tags.clone(),
                    filter: filter.clone(),
                }),
                _ => None,
            },
            is_external: false,
        }
    }

    /// Returns the settings for the backends that share this `FamilyKey`: those of the whole
    /// `balancer`, adjusted by the connection options in `self`.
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
        let options = &self.call_options;
        let name = options
            .server_name
            .as_ref()
            .or(self.tagged_server_name.as_ref());
        let instance_server_name = name.unwrap_or(&balancer.instance_server_name).clone();
        let or_default = |own: Option<Duration>, default| own.map_or(default, GoDuration::from);
        LoadBalancer {
            connect_timeout: or_default(options.connect_timeout, balancer.connect_timeout),
            response_timeout: or_default(options.response_timeout, balancer.response_timeout),
            request_timeout: or_default(options.request_timeout, balancer.request_timeout),
            service,
            tags,
            filter,
            protocol,
            instance_server_name,
            ..balancer.clone()
        }
    }
}

/// Returns the TLS server name from Fabio's tag option `host=NAME`, which sets both the `Host`
/// header and the name that the instance must have in TLS.
fn tagged_name(key: &BackendKey) -> Option<String> {
    // In the load balancer Fabio, a tag's `host=` option sets the TLS server name as well as the
    // `Host` header. Routes from service tags (`Subset::Declared`) do the same, so that tags
    // written for Fabio keep working. In a route from the configuration file, a fixed `Host` header
    // has no effect on TLS.
    let (Subset::Declared(_), HostHeader::Fixed(fixed)) = (&key.subset, &key.host) else {
        return None;
    };
    let name = host::name(fixed);
    ServerName::try_from(name).ok()?;
    Some(name.to_owned())
}

/// Builds the TLS settings for connections to instances. Returns `None` if they do not use TLS.
fn build_tls(config: &Config, family_key: &FamilyKey) -> Result<Option<FamilyTls>, BackendError> {
    let (mut tls, roots_error) = match family_key.security {
        Security::Plain => return Ok(None),
        Security::Mesh { ref service } => {
            let mesh = config.mesh.as_ref().ok_or(BackendError::NoIdentity)?;
            let (tls, mesh_server_name) = mesh(service, &config.balancer.datacenter)?;
            return Ok(Some(FamilyTls {
                client_config: tls,
                mesh_server_name: Some(mesh_server_name),
            }));
        }
        Security::Tls { verifies } if family_key.is_external => {
            Credentials::load(&TlsFiles::default())?.client_config(verifies)
        }
        Security::Tls { verifies } => {
            let own = config.transports.credentials(&family_key.call_options);
            own.unwrap_or(&config.instance_roots)
                .client_config(verifies)
        }
    };
    if family_key.security == (Security::Tls { verifies: true }) {
        // A resumed session would rely on an earlier certificate, which may have expired.
        tls.resumption = Resumption::disabled();
    }
    // If the operating system's CA certificates cannot be read, `client_config` returns an error
    // together with TLS settings that trust no server. Every connection to an instance would fail
    // with those settings, so return the error instead.
    match roots_error {
        Some(error) => Err(error.into()),
        None => Ok(Some(FamilyTls {
            client_config: Arc::new(tls),
            mesh_server_name: None,
        })),
    }
}

fn ok_or_log<T>(service: &str, built: Result<T, BackendError>) -> Option<T> {
    if let Err(error) = &built {
        tracing::error!(service, %error, "a load balancer cannot call a service; its routes fail");
    }
    built.ok()
}
