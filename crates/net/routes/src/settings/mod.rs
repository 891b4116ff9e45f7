//! The settings of a `load_balancer` block that make it a front door. They are split off, and the
//! balancer reads the rest.
//! Invariant: a block that uses none of them reaches the balancer as it was written.

mod allowed_hosts;
mod block;
mod certificates;
pub(crate) mod doubts;
mod listeners;
mod observation;
mod routes;
mod steps;

use ipnet::IpNet;
use serde_json::{Map, Value};
use tribune_api::suggestions::edit_distance;
use tribune_sorted::SortedMap;

pub use self::allowed_hosts::{AllowedHosts, Claim};
use self::block::Block;
pub use self::block::SettingsError;
pub use self::certificates::{
    AcmeSettings, CertificateFiles, Challenge, ExternalAccount, TlsSettings,
};
pub use self::listeners::Listener;
pub use self::observation::{AccessLogSettings, LogFormat, TracingSettings};
use crate::model::{Redirect, RedirectStatus, RedirectTarget, Route, Step};

#[derive(Clone, Debug, Default, PartialEq)]
pub struct Settings {
    /// All of them: `listen`, `listen_https`, and then `listeners`.
    pub listeners: Vec<Listener>,
    /// The list `routes`, and last the route for `service`.
    pub routes: Vec<Route>,
    pub middlewares: SortedMap<String, Vec<Step>>,
    pub routes_from_tags: bool,
    pub tags: TagSettings,
    pub tls: TlsSettings,
    /// The port at which clients reach HTTPS, if `redirect_to_https` is set.
    pub https_redirect_port: Option<u16>,
    /// The peers whose connections start with a header of the PROXY protocol.
    pub proxy_protocol_from: Vec<IpNet>,
    pub access_log: Option<AccessLogSettings>,
    pub tracing: Option<TracingSettings>,
    pub request_id: bool,
    /// The balancer's own identity for calls into the mesh.
    pub mesh_service: Option<String>,
}

/// How tags are read, and what they may ask for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TagSettings {
    pub fabio_prefix: String,
    /// Without the dot.
    pub traefik_prefix: String,
    /// The rule of a router that has none.
    pub traefik_default_rule: String,
    /// True if any of Traefik's tags gives a service routes, also without `traefik.enable=true`.
    pub traefik_enable_by_default: bool,
    /// The services whose middlewares and Traefik services others may use; `*` stands for all.
    pub traefik_shared_from: Vec<String>,
    /// What `$DC` stands for in Fabio's tags. It is not a key: the agent fills it in.
    pub datacenter: String,
    /// None lets any service claim any host.
    pub allowed_hosts: Option<AllowedHosts>,
    pub allowed_user_files: Vec<String>,
    /// Servers for forward authentication, each with everything below its path.
    pub allowed_auth_urls: Vec<String>,
}

/// A `load_balancer` block in its two parts.
#[derive(Clone, Debug, PartialEq)]
pub struct SplitBlock {
    /// None if the block uses nothing of a front door.
    pub front_door: Option<Settings>,
    /// For `LoadBalancer::parse`. For a front door it has no `routes`, but it always has the two
    /// keys that the balancer requires: `listen`, and `service`, which may be [`NO_SERVICE`].
    pub rest: Value,
}

/// Stands in for the `service` of a front door that has none. No route leads to it.
pub const NO_SERVICE: &str = "front-door";

impl Settings {
    /// True if a block uses anything that only a front door has. An empty value does not count.
    pub fn is_used_by(block: &Value) -> bool {
        let is_new = |route: &Value| {
            let is_old = |key: &String| matches!(key.as_str(), "host" | "path" | "service");
            route
                .as_object()
                .is_some_and(|route| !route.keys().all(is_old))
        };
        let has_new_routes = match block.get("routes") {
            Some(Value::Array(routes)) => routes.iter().any(is_new),
            other => other.is_some_and(Value::is_object),
        };
        has_new_routes
            || KEYS
                .iter()
                .filter_map(|key| block.get(key))
                .any(block::is_set)
    }

    /// Reads a block, in which a repeated key has the list of its values.
    ///
    /// # Errors
    /// The first setting of a front door that cannot be used.
    pub fn split(block: &Value) -> Result<SplitBlock, SettingsError> {
        let Some(all) = block.as_object() else {
            return Ok(SplitBlock {
                front_door: None,
                rest: block.clone(),
            });
        };
        refuse_typos(all)?;
        let is_used = Settings::is_used_by(block);
        let is_ours = |key: &str| KEYS.contains(&key) || is_used && key == "routes";
        let others = all.iter().filter(|(key, _)| !is_ours(key));
        let mut rest = Map::from_iter(others.map(|(key, value)| (key.clone(), value.clone())));
        if !is_used {
            return Ok(SplitBlock {
                front_door: None,
                rest: rest.into(),
            });
        }
        let settings = Settings::read(&mut Block::top(all))?;
        let address = settings
            .listeners
            .first()
            .map(|listener| listener.address.to_string());
        for (key, value) in [
            ("listen", address.as_deref()),
            ("service", Some(NO_SERVICE)),
        ] {
            if !rest.get(key).is_some_and(block::is_set) {
                rest.insert(key.to_owned(), value.into());
            }
        }
        Ok(SplitBlock {
            front_door: Some(settings),
            rest: rest.into(),
        })
    }

    /// Finds a listener by its name, by Traefik's usual name for it, or by a port such as `:3306`.
    pub fn listener(&self, name: &str) -> Option<&Listener> {
        listeners::find(&self.listeners, name)
    }

    /// The redirect that comes before all routes on a listener. Only `listen` has one.
    pub fn https_redirect(&self, listener: &str) -> Option<Redirect> {
        let port = self
            .https_redirect_port
            .filter(|_| listener == Listener::HTTP)?;
        Some(Redirect {
            target: RedirectTarget::Https { port },
            status: RedirectStatus::Permanent,
        })
    }

    fn read(block: &mut Block<'_>) -> Result<Settings, SettingsError> {
        let tls = TlsSettings::read(block)?;
        let listeners = listeners::read(block, &tls)?;
        let https_port = listeners::https_port(block, &listeners)?;
        let redirects = block.flag("redirect_to_https")?;
        let is_plain = |listener: &Listener| listener.name == Listener::HTTP && !listener.has_tls;
        if redirects && (https_port.is_none() || !listeners.iter().any(is_plain)) {
            return Err(block.error("redirect_to_https", "needs both listen and listen_https"));
        }
        let routes_from_tags = block.flag("routes_from_tags")?;
        let mut settings = Settings {
            listeners,
            routes: Vec::new(),
            middlewares: steps::read_named(block, https_port)?,
            routes_from_tags,
            tags: TagSettings::read(block, routes_from_tags)?,
            tls,
            https_redirect_port: https_port.filter(|_| redirects),
            proxy_protocol_from: block.list("proxy_protocol_from")?,
            access_log: AccessLogSettings::read(block)?,
            tracing: TracingSettings::read(block)?,
            request_id: block.flag("request_id")?,
            mesh_service: block.text("mesh_service")?,
        };
        settings.routes = routes::read(block, &settings, https_port)?;
        if settings.routes.is_empty() && !routes_from_tags {
            return Err(block.error("service", "is missing: set it, routes or routes_from_tags"));
        }
        if settings.tls.acme.is_some() && routes_from_tags && settings.tags.allowed_hosts.is_none()
        {
            let reason = "needs allowed_hosts, or any service could order any certificate";
            return Err(block.error("acme", reason));
        }
        Ok(settings)
    }
}

impl TagSettings {
    /// True if tags may send the headers of requests to this URL.
    pub fn allows_auth_url(&self, url: &str) -> bool {
        self.allowed_auth_urls.iter().any(|allowed| {
            url.strip_prefix(allowed.trim_end_matches('/'))
                .is_some_and(|rest| {
                    let path = rest.split('?').next().unwrap_or_default();
                    let may_climb = path.contains("..") || path.contains(['%', '\\']);
                    (path.is_empty() || path.starts_with('/')) && !may_climb
                })
        })
    }

    /// True if the routers of other services may use the Traefik services that this one defines.
    pub fn shares_services(&self, service: &str) -> bool {
        let mut listed = self.traefik_shared_from.iter();
        listed.any(|name| name == "*" || name.eq_ignore_ascii_case(service))
    }

    /// The same for its middlewares. Without a list, all services share these, as in Traefik.
    pub fn shares_middlewares(&self, service: &str) -> bool {
        self.traefik_shared_from.is_empty() || self.shares_services(service)
    }

    fn read(block: &mut Block<'_>, is_on: bool) -> Result<TagSettings, SettingsError> {
        if let Some(key) = TAG_KEYS.iter().find(|key| !is_on && block.has(key)) {
            return Err(block.error(key, "has no effect without routes_from_tags = true"));
        }
        let usual = TagSettings::default();
        let allowed_auth_urls: Vec<String> = block.list("allowed_auth_urls")?;
        for url in &allowed_auth_urls {
            block.check_url("allowed_auth_urls", url)?;
        }
        Ok(TagSettings {
            fabio_prefix: block.text("fabio_prefix")?.unwrap_or(usual.fabio_prefix),
            traefik_prefix: block
                .text("traefik_prefix")?
                .unwrap_or(usual.traefik_prefix),
            traefik_default_rule: block
                .text("traefik_default_rule")?
                .unwrap_or(usual.traefik_default_rule),
            traefik_enable_by_default: block.flag("traefik_enable_by_default")?,
            traefik_shared_from: block.list("traefik_shared_from")?,
            datacenter: usual.datacenter,
            allowed_hosts: AllowedHosts::read(block)?,
            allowed_user_files: block.list("allowed_user_files")?,
            allowed_auth_urls,
        })
    }
}

impl Default for TagSettings {
    fn default() -> TagSettings {
        TagSettings {
            fabio_prefix: "urlprefix-".to_owned(),
            traefik_prefix: "traefik".to_owned(),
            traefik_default_rule: "Host(`{{ normalize .Name }}`)".to_owned(),
            traefik_enable_by_default: false,
            traefik_shared_from: Vec::new(),
            datacenter: String::new(),
            allowed_hosts: None,
            allowed_user_files: Vec::new(),
            allowed_auth_urls: Vec::new(),
        }
    }
}

/// The balancer would refuse these too, but it knows only its own keys.
fn refuse_typos(all: &Map<String, Value>) -> Result<(), SettingsError> {
    for key in all.keys().filter(|key| !KEYS.contains(&key.as_str())) {
        let is_near = |known: &&&str| edit_distance(key, known) <= (known.len() / 4).min(2);
        if let Some(known) = KEYS.iter().find(is_near) {
            return Err(Block::top(all).error(key, format!("is unknown; did you mean {known}?")));
        }
    }
    Ok(())
}

/// The keys of a block that only a front door has.
pub const KEYS: &[&str] = &[
    "access_log",
    "acme",
    "allowed_auth_urls",
    "allowed_hosts",
    "allowed_user_files",
    "certificate_dir",
    "certificates",
    "client_ca_file",
    "client_certificates",
    "fabio_prefix",
    "listen_https",
    "listeners",
    "mesh_service",
    "middlewares",
    "proxy_protocol_from",
    "public_https_port",
    "redirect_to_https",
    "request_id",
    "routes_from_tags",
    "tracing",
    "traefik_default_rule",
    "traefik_enable_by_default",
    "traefik_prefix",
    "traefik_shared_from",
];

const TAG_KEYS: [&str; 8] = [
    "allowed_auth_urls",
    "allowed_hosts",
    "allowed_user_files",
    "fabio_prefix",
    "traefik_default_rule",
    "traefik_enable_by_default",
    "traefik_prefix",
    "traefik_shared_from",
];
