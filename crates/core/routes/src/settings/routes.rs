//! Reads a load balancer's setting `routes`, and builds the catch-all ("fallback") route for its
//! setting `service`.
//!
//! A route has a condition that requests must meet, steps that process them (middlewares), and an
//! action: forward, redirect or respond. A backend names the instances to forward to, and a subset
//! narrows them by `tags` and `filter`.

use std::sync::Arc;

use serde_json::Value;
use tribune_balancer_core::matcher::host;
use tribune_ordering::Order as _;

use super::block::{Block, SettingsError, WHOLE_BLOCK};
use super::certificates::NEEDS_CERTIFICATE;
use super::{Listener, Settings, named_options, steps};
use crate::model::{
    Action, BackendKey, CallOptions, Condition, Forward, HostHeader, InstanceProtocol, Origin,
    PathMatch, Priority, ProxyProtocol, Redirect, RedirectStatus, RedirectTarget, Route, SameSite,
    Share, Split, Step, StickyCookie, Subset, TlsNeeds, Transport, ValueMatch, is_token,
};

const TRANSPORTS: [(&str, Transport); 5] = [
    ("http", Transport::Http),
    ("https", Transport::Https),
    ("tcp", Transport::Tcp),
    ("tls", Transport::TlsTerminated),
    ("passthrough", Transport::TlsPassthrough),
];

const INSTANCE_PROTOCOLS: [(&str, InstanceProtocol); 3] = [
    ("http", InstanceProtocol::Http),
    ("h2c", InstanceProtocol::H2c),
    ("https", InstanceProtocol::Https),
];

/// The keys of a route that apply only to HTTP, and are refused in a TCP route. Middleware keys,
/// such as `rate_limit`, are not listed here: `Step::fits_tcp` checks those.
const HTTP_KEYS: [&str; 12] = [
    "exact_path",
    "headers",
    "host_header",
    "methods",
    "path",
    "path_regex",
    "query",
    "redirect",
    "request_timeout",
    "respond",
    "response_timeout",
    "sticky_cookie",
];

/// The keys of a route that have an effect only if the route forwards to a service.
const FORWARD_KEYS: [&str; 13] = [
    "connect_timeout",
    "filter",
    "host_header",
    "instance_protocol",
    "instance_skip_verify",
    "mesh",
    "port",
    "proxy_protocol",
    "request_timeout",
    "response_timeout",
    "sticky_cookie",
    "tags",
    "transport",
];

/// Reads routes, using the other settings that a route can refer to.
struct RouteReader<'a> {
    settings: &'a Settings,
    https_port: Option<u16>,
    /// The backend from the top-level `service`, `tags` and `filter` of the `load_balancer` block.
    /// Its service name is empty if the block has no `service`.
    fallback: BackendKey,
}

/// Reads the routes of the `load_balancer` configuration block `top`. The result starts with the
/// entries of its setting `routes`. If the block has the setting `service`, routes that send all
/// remaining requests to that service follow.
pub(super) fn read(
    top: &mut Block<'_>,
    settings: &Settings,
    https_port: Option<u16>,
) -> Result<Vec<Route>, SettingsError> {
    let service = top.text("service")?.unwrap_or_default();
    let fallback = BackendKey {
        service,
        subset: subset(top)?,
        ..BackendKey::default()
    };
    // The top-level `tags` and `filter` select among the instances of `service`. Without that
    // setting they have no effect, which is probably a mistake.
    let has_unused_subset = fallback.service.is_empty() && fallback.subset != Subset::All;
    if has_unused_subset && settings.routes_from_tags {
        let reason = "and filter do not select the services with routing tags; use allowed_hosts";
        return Err(top.error("tags", reason));
    }
    if has_unused_subset && !top.has("routes") {
        return Err(top.error("tags", "and filter have no effect without service"));
    }
    let reader = RouteReader {
        settings,
        https_port,
        fallback,
    };

    let mut routes = Vec::new();
    for (position, block) in top.blocks("routes")?.into_iter().enumerate() {
        routes.push(reader.route(block, position)?);
    }
    routes.extend(reader.fallback_routes());
    Ok(routes)
}

impl RouteReader<'_> {
    /// Returns the routes that send all otherwise unmatched traffic to the service in the load
    /// balancer's setting `service`.
    ///
    /// For HTTP, one route covers all listeners. With `protocol = "tcp"`, each of `listen` and
    /// `listen_https` gets its own route, because a TCP route either decrypts TLS or does not, and
    /// the two listeners differ in that.
    fn fallback_routes(&self) -> Vec<Route> {
        let action = match self.fallback.service.as_str() {
            "" => return Vec::new(),
            "*" => Action::ForwardByHost(self.fallback.clone()),
            _ => Action::Forward(Forward::to(self.fallback.clone())),
        };
        let route = |transport, listeners| Route {
            origin: Origin::Fallback,
            priority: Priority::Fallback,
            listeners,
            transport,
            condition: Condition::ALWAYS,
            tls: TlsNeeds::default(),
            steps: Vec::new(),
            action: action.clone(),
        };
        let mut routes = Vec::new();
        for listener in &self.settings.listeners {
            let is_main_listener =
                listener.name == Listener::HTTP || listener.name == Listener::HTTPS;
            if listener.is_tcp && is_main_listener {
                let transport = if listener.has_tls {
                    Transport::TlsTerminated
                } else {
                    Transport::Tcp
                };
                routes.push(route(transport, vec![listener.name.clone()]));
            }
        }
        if routes.is_empty() {
            vec![route(Transport::HttpOrHttps, Vec::new())]
        } else {
            routes
        }
    }

    /// Reads the entry of the setting `routes` at `position`.
    fn route(&self, mut block: Block<'_>, position: usize) -> Result<Route, SettingsError> {
        let transport = block.choice("protocol", &TRANSPORTS)?.unwrap_or_default();
        refuse_unsuitable_keys(&block, transport)?;

        let path = block.text("path")?;
        let steps = self.steps(&mut block, path.as_deref(), transport)?;
        let listeners = self.listeners(&mut block, transport)?;
        let condition = condition(&mut block, path.as_deref())?;
        let tls = self.tls(&mut block, transport)?;
        let action = self.action(&mut block)?;
        // An unknown key is reported before a missing action. `finish` consumes the block, so the
        // error about the action has to be built in advance.
        let no_action = block.error(WHOLE_BLOCK, "needs service, split, redirect or respond");
        block.finish()?;
        Ok(Route {
            origin: Origin::Settings { position },
            priority: Priority::Settings { position },
            listeners,
            transport,
            condition,
            tls,
            steps,
            action: action.ok_or(no_action)?,
        })
    }

    /// Reads the steps of a route: first those of the middlewares that it names, then its own.
    fn steps(
        &self,
        block: &mut Block<'_>,
        path: Option<&str>,
        transport: Transport,
    ) -> Result<Vec<Step>, SettingsError> {
        let mut steps = steps::read_references(block, &self.settings.middlewares)?;
        steps.extend(steps::read(block, path, self.https_port)?);
        if transport.is_tcp()
            && let Some(step) = steps.iter().find(|step| !step.fits_tcp())
        {
            return Err(block.error(
                WHOLE_BLOCK,
                format!("is a TCP route, which cannot do this: {step}"),
            ));
        }
        Ok(steps)
    }

    /// Reads the names of the listeners to which a route is limited, in sorted order.
    fn listeners(
        &self,
        block: &mut Block<'_>,
        transport: Transport,
    ) -> Result<Vec<String>, SettingsError> {
        let mut names = Vec::new();
        for name in block.list::<String>("listeners")? {
            match self.settings.listener(&name) {
                Some(listener) if listener.carries(transport) => names.push(listener.name.clone()),
                _ => {
                    let reason = format!("has {name:?}, which is not a listener for {transport}");
                    return Err(block.error("listeners", reason));
                }
            }
        }
        let has_suitable_listener = self
            .settings
            .listeners
            .iter()
            .any(|listener| listener.carries(transport));
        if !has_suitable_listener {
            return Err(block.error(WHOLE_BLOCK, format!("needs a listener for {transport}")));
        }
        names.order();
        names.dedup();
        Ok(names)
    }

    fn tls(&self, block: &mut Block<'_>, transport: Transport) -> Result<TlsNeeds, SettingsError> {
        let needs_certificate = matches!(transport, Transport::Https | Transport::TlsTerminated);
        if needs_certificate && !self.settings.tls.has_certificates() {
            return Err(block.error("protocol", NEEDS_CERTIFICATE));
        }
        let needs_client_certificate = block.flag("client_certificate")?;
        let can_verify = self.settings.tls.client_ca_file.is_some() && transport.terminates_tls();
        if needs_client_certificate && !can_verify {
            let reason = "needs client_ca_file, and a route whose TLS ends at the balancer";
            return Err(block.error("client_certificate", reason));
        }
        let wants_acme = block.optional("acme")?.unwrap_or(true);
        Ok(TlsNeeds {
            needs_client_certificate,
            needs_tls13: named_options::needs_tls13(block, "tls_min_version")?,
            wants_acme,
            ..TlsNeeds::default()
        })
    }

    /// Reads the backends to which a route forwards, with their shares of the requests. The list is
    /// empty if the route has neither `split` nor `service`.
    fn splits(&self, block: &mut Block<'_>) -> Result<Vec<Split>, SettingsError> {
        let route_backend = self.backend(block, &BackendKey::default())?;
        let mut splits = Vec::new();
        let mut percent_sum = 0_u64;
        for mut split_block in block.blocks("split")? {
            let backend = self.backend(&mut split_block, &route_backend)?;
            let percent: u32 = split_block.required("percent")?;
            if backend.service.is_empty() {
                return Err(split_block.error("service", "is missing"));
            }
            split_block.finish()?;
            percent_sum += u64::from(percent);
            splits.push(Split {
                backend,
                share: Share::Weight(percent),
                rewrites: Vec::new(),
            });
        }
        if !splits.is_empty() && percent_sum != 100 {
            return Err(block.error("split", format!("must add up to 100, not {percent_sum}")));
        }
        if splits.is_empty() && !route_backend.service.is_empty() {
            splits = Forward::to(route_backend).splits;
        }
        Ok(splits)
    }

    /// Reads the transport that a route or a split names, and the timeouts that it sets itself.
    fn call_options(
        &self,
        block: &mut Block<'_>,
        inherited: &BackendKey,
    ) -> Result<Option<Arc<CallOptions>>, SettingsError> {
        let mut options = inherited
            .call_options
            .as_deref()
            .cloned()
            .unwrap_or_default();
        if let Some(name) = block.text("transport")? {
            let Some(named) = self.settings.transports.get(&name) else {
                return Err(block.error("transport", format!("is {name:?}, which is unknown")));
            };
            options = CallOptions::clone(named);
        }
        let options = named_options::with_timeouts(block, options)?;
        Ok((options != CallOptions::default()).then(|| Arc::new(options)))
    }

    /// Reads what a route does with a request, or returns `None` if the block does not say.
    fn action(&self, block: &mut Block<'_>) -> Result<Option<Action>, SettingsError> {
        let splits = self.splits(block)?;
        let sticky = sticky_cookie(block)?;
        let mut actions = Vec::new();
        let forwards = !splits.is_empty();
        if forwards {
            actions.push(Action::Forward(Forward { splits, sticky }));
        }
        if let Some(action) = redirect(block)? {
            actions.push(action);
        }
        if let Some(action) = respond(block)? {
            actions.push(action);
        }
        if actions.len() > 1 {
            return Err(block.error(WHOLE_BLOCK, "can only forward, or redirect, or respond"));
        }

        let Some(action) = actions.pop() else {
            return Ok(None);
        };
        if !forwards && let Some(key) = FORWARD_KEYS.iter().find(|key| block.has(key)) {
            return Err(block.error(key, "has no effect without service or split"));
        }
        Ok(Some(action))
    }

    /// Reads the backend of a route, or of one of its `split` blocks. Whatever the block does not
    /// set is taken from `inherited`, which for a split is the backend of its route.
    fn backend(
        &self,
        block: &mut Block<'_>,
        inherited: &BackendKey,
    ) -> Result<BackendKey, SettingsError> {
        let service = block
            .text("service")?
            .unwrap_or_else(|| inherited.service.clone());
        let subset = self.backend_subset(subset(block)?, &service, inherited);
        let host = match block.text("host_header")? {
            None => inherited.host.clone(),
            Some(name) if name == "instance" => HostHeader::Instance,
            Some(name) if host::is_valid(name.as_bytes()) => HostHeader::Fixed(name),
            Some(_) => return Err(block.error("host_header", "must be a host, or \"instance\"")),
        };
        let versions = [("v1", ProxyProtocol::V1), ("v2", ProxyProtocol::V2)];
        let backend = BackendKey {
            service,
            subset,
            port: block.optional("port")?.or(inherited.port),
            protocol: block
                .choice("instance_protocol", &INSTANCE_PROTOCOLS)?
                .unwrap_or(inherited.protocol),
            skips_verify: block
                .optional("instance_skip_verify")?
                .unwrap_or(inherited.skips_verify),
            host,
            proxy_protocol: block
                .choice("proxy_protocol", &versions)?
                .or(inherited.proxy_protocol),
            is_mesh: block.optional("mesh")?.unwrap_or(inherited.is_mesh),
            call_options: self.call_options(block, inherited)?,
            ..BackendKey::default()
        };
        if backend.is_mesh && self.settings.mesh_service.is_none() {
            return Err(block.error(
                "mesh",
                "needs mesh_service, the balancer's name in the mesh",
            ));
        }
        Ok(backend)
    }

    /// Decides which instances of `service` a backend uses. If the backend sets `tags` or `filter`
    /// itself (`own`), these apply. Otherwise it inherits them from its route, or failing that,
    /// from the load balancer's top-level settings.
    fn backend_subset(&self, own: Subset, service: &str, inherited: &BackendKey) -> Subset {
        if own != Subset::All {
            return own;
        }
        // A `split` block inherits the `tags` and `filter` of its route, unless the route names a
        // different service.
        let route_has_no_service = inherited.service.is_empty();
        let may_inherit = service == inherited.service || route_has_no_service;
        if may_inherit && inherited.subset != Subset::All {
            return inherited.subset.clone();
        }
        // Fall back to the load balancer's top-level `tags` and `filter`, if its top-level setting
        // `service` names this backend's service or is `*`. Skip this if the argument `service` is
        // empty. The route then names its services only in `split` blocks, and each block gets its
        // own call of this function.
        let is_for_all_services = self.fallback.service == "*";
        let matches_fallback = self.fallback.service == service || is_for_all_services;
        if !service.is_empty() && matches_fallback {
            return self.fallback.subset.clone();
        }
        Subset::All
    }
}

/// Refuses the keys of a route that cannot work with its `protocol`.
fn refuse_unsuitable_keys(block: &Block<'_>, transport: Transport) -> Result<(), SettingsError> {
    if transport.is_tcp()
        && let Some(key) = HTTP_KEYS.iter().find(|key| block.has(key))
    {
        return Err(block.error(
            key,
            format!("does not work with protocol = \"{transport}\""),
        ));
    }
    if transport == Transport::Tcp && block.has("host") {
        return Err(block.error("host", "needs protocol = \"tls\" or \"passthrough\""));
    }
    Ok(())
}

/// Reads the keys `tags` and `filter`, which select some of a service's instances.
fn subset(block: &mut Block<'_>) -> Result<Subset, SettingsError> {
    let tags = block.list("tags")?;
    let filter = block.text("filter")?;
    if tags.is_empty() && filter.is_none() {
        return Ok(Subset::All);
    }
    Ok(Subset::Selected {
        tags,
        filter: filter.unwrap_or_default(),
    })
}

/// Reads the keys that say which requests a route takes. A request must satisfy all of them.
fn condition(block: &mut Block<'_>, path: Option<&str>) -> Result<Condition, SettingsError> {
    let mut parts = Vec::new();
    let mut hosts: Vec<String> = block.list("host")?;
    hosts.retain(|pattern| !pattern.is_empty());
    if !hosts.is_empty() {
        parts.push(Condition::any(
            hosts.iter().map(|pattern| Condition::host(pattern)),
        ));
    }
    if let Some(pattern) = block.optional("host_regex")? {
        parts.push(Condition::HostRegex(pattern));
    }

    if let Some(path) = path {
        parts.push(Condition::path_below(path));
    }
    if let Some(path) = block.text("exact_path")? {
        parts.push(Condition::path_exact(&path));
    }
    if let Some(pattern) = block.optional("path_regex")? {
        parts.push(Condition::Path(PathMatch::Regex(pattern)));
    }

    let methods: Vec<String> = block.list("methods")?;
    if !methods.is_empty() {
        let method = |name: &String| Condition::Method(name.to_ascii_uppercase());
        parts.push(Condition::any(methods.iter().map(method)));
    }
    for (name, value) in block.pairs("headers")? {
        if !is_token(name) {
            return Err(block.error("headers", format!("has {name:?}, which is not a header")));
        }
        parts.push(Condition::Header {
            name: name.to_ascii_lowercase(),
            value: value_match(value),
        });
    }
    for (name, value) in block.pairs("query")? {
        parts.push(Condition::Query {
            name: name.to_owned(),
            value: value_match(value),
        });
    }
    if block.value("clients").is_some() {
        parts.push(Condition::Client(block.list("clients")?));
    }
    Ok(Condition::all(parts))
}

/// Converts the value of an entry in `headers` or `query`, where `*` accepts any value.
fn value_match(value: String) -> ValueMatch {
    if value == "*" {
        ValueMatch::Present
    } else {
        ValueMatch::Exact(value)
    }
}

/// Reads the key `redirect` of a route, which is either a URL or a block.
fn redirect(route: &mut Block<'_>) -> Result<Option<Action>, SettingsError> {
    if let Some(Value::String(url)) = route.value("redirect") {
        if url.is_empty() {
            return Ok(None);
        }
        let target = RedirectTarget::Template(url.clone());
        let redirect = Redirect {
            target,
            status: RedirectStatus::Temporary,
        };
        return Ok(Some(Action::Redirect(redirect)));
    }
    let Some(mut block) = route.block("redirect")? else {
        return Ok(None);
    };
    let replacement = block.required("to")?;
    let target = match block.optional("regex")? {
        Some(pattern) => RedirectTarget::Regex {
            pattern,
            replacement,
        },
        None => RedirectTarget::Template(replacement),
    };
    let status = match block.optional("status")? {
        None => RedirectStatus::Temporary,
        Some(status @ (301..=303 | 307 | 308)) => RedirectStatus::Fixed(status),
        Some(_) => return Err(block.error("status", "must be 301, 302, 303, 307 or 308")),
    };
    block.finish()?;
    Ok(Some(Action::Redirect(Redirect { target, status })))
}

fn respond(route: &mut Block<'_>) -> Result<Option<Action>, SettingsError> {
    let Some(mut block) = route.block("respond")? else {
        return Ok(None);
    };
    let status = block.optional("status")?.unwrap_or(200);
    if !(200..600).contains(&status) {
        return Err(block.error("status", "must be from 200 to 599"));
    }
    let body = block.text("body")?.unwrap_or_default();
    block.finish()?;
    Ok(Some(Action::Respond { status, body }))
}

/// Reads the key `sticky_cookie` of a route, which is either the cookie's name or a block.
fn sticky_cookie(route: &mut Block<'_>) -> Result<Option<StickyCookie>, SettingsError> {
    let cookie = if let Some(Value::String(name)) = route.value("sticky_cookie") {
        StickyCookie {
            name: name.clone(),
            is_http_only: true,
            ..StickyCookie::default()
        }
    } else if let Some(mut block) = route.block("sticky_cookie")? {
        let sites = [
            ("none", SameSite::None),
            ("lax", SameSite::Lax),
            ("strict", SameSite::Strict),
        ];
        let cookie = StickyCookie {
            name: block.required("name")?,
            is_secure: block.flag("secure")?,
            is_http_only: block.optional("http_only")?.unwrap_or(true),
            same_site: block.choice("same_site", &sites)?,
            max_age: block.optional("max_age")?,
            path: block.text("path")?,
            domain: block.text("domain")?,
        };
        block.finish()?;
        cookie
    } else {
        return Ok(None);
    };
    if !is_valid_cookie(&cookie) {
        return Err(route.error("sticky_cookie", "has a character that a cookie cannot have"));
    }
    Ok(Some(cookie))
}

/// True if the cookie's name, path and domain can be written in a `Set-Cookie` header.
fn is_valid_cookie(cookie: &StickyCookie) -> bool {
    let mut attribute_bytes = cookie
        .path
        .iter()
        .chain(&cookie.domain)
        .flat_map(|text| text.bytes());
    is_token(&cookie.name) && attribute_bytes.all(|byte| byte.is_ascii_graphic() && byte != b';')
}
