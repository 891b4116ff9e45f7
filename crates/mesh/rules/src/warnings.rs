//! What an entry or a registration asks for that Tribune does not do.
//!
//! Invariant: none of it is ignored in silence. A test in `tribune-xds` tries every field.

use std::collections::BTreeSet;
use std::fmt;

use tribune_api::proxy::{ConnectProxy, Upstream};
use tribune_api::service::ServiceDefinition;
use tribune_mesh_model::codec::{DurationForm, Field as _, Keyword, Shape};
use tribune_mesh_model::entry::{
    BalancingPolicy, Entry, EnvoyExtension, GatewayMode, HeaderEdits, LinkedService, MutualTlsMode,
    ProxyDefaults, ProxyMode, RetryCondition, ServiceDefaults, ServiceIntentions,
    TerminatingGateway,
};
use tribune_mesh_model::settings::{
    Findings, ProxyConfig, ProxySettings, RawConfig, UpstreamConfig, is_limit,
};
use tribune_mesh_model::{ProxyKind, WILDCARD, kind};
use tribune_ordering::Order as _;

use crate::request::template::{self, Part};

/// The start of the warning for settings that only Envoy obeys.
pub const ONLY_ENVOY: &str = "Envoy obeys these settings, but Tribune's own proxy does not";
/// The start of the warning for settings that only the built-in proxy obeys.
pub const ONLY_OWN_PROXY: &str = "Tribune's own proxy obeys these settings, but Envoy does not";

/// All warnings about an entry: its unsupported parts, which [`of_entry`] finds, and the pitfalls
/// that it would have in Consul too.
pub fn for_writer(entry: &Entry) -> Vec<String> {
    let mut warnings = of_entry(entry);
    warnings.extend(ignored_by_envoy(entry));
    warnings.extend(ineffective_field(entry).map(str::to_owned));
    if let Entry::TerminatingGateway(entry) = entry {
        warnings.extend(of_missing_sni(&entry.services));
    }
    warnings
}

/// Only the parts of an entry that Tribune does not support.
pub fn of_entry(entry: &Entry) -> Vec<String> {
    if let Some(feature) = missing_feature(entry) {
        return vec![format!(
            "this entry is stored, but has no effect: Tribune has no {feature}"
        )];
    }
    let mut findings = Findings::default();
    findings.add_marked(entry.as_field(), "");
    add_by_value(entry, &mut findings);
    let mut unknown_variables = BTreeSet::new();
    for part in header_values(entry).flat_map(|(_, value)| template::parse(value)) {
        match part {
            Part::OfEnvoy(variable) => findings.only_for_envoy.push(variable),
            Part::Unknown(variable) => drop(unknown_variables.insert(variable)),
            Part::Text(_) | Part::Variable(..) => {}
        }
    }
    let mut warnings = sentences(&findings);
    warnings.extend(tiny_durations(entry));
    warnings.extend(unknown_variables.iter().map(|variable| {
        format!("{variable} is not a known variable, so the header gets this text as it is")
    }));
    if findings
        .without_effect
        .iter()
        .any(|path| path.ends_with("SDS"))
    {
        warnings.push("a listener that needs a certificate from SDS stays closed".to_owned());
    }
    if let Entry::ServiceIntentions(entry) = entry {
        warnings.extend(of_intentions(entry).map(str::to_owned));
    }
    warnings
}

/// What the writer of a service should know of its proxy, or of its sidecar's.
pub fn of_service(service: &ServiceDefinition) -> Vec<String> {
    let sidecar = service
        .connect
        .as_ref()
        .and_then(|connect| connect.sidecar_service.as_ref());
    let (kind, proxy) = match sidecar {
        Some(sidecar) => (Some(ProxyKind::Sidecar), &sidecar.proxy),
        None => (ProxyKind::of(&service.kind), &service.proxy),
    };
    let (Some(kind), Some(proxy)) = (kind, proxy) else {
        return Vec::new();
    };
    let raw = proxy.config.clone().unwrap_or_default();
    let mut findings = Findings::default();
    let settings = ProxySettings::read(&raw, &mut findings);
    findings
        .without_effect
        .extend(of_other_kinds(kind, &settings.config));
    for upstream in proxy.upstreams.iter().flatten() {
        UpstreamConfig::read(&upstream.config.clone().unwrap_or_default(), &mut findings);
    }
    let mut warnings = of_registration(proxy, findings);
    warnings.extend(only_for_own_proxy(&limit_paths(&raw)));
    warnings
}

fn ignored_by_envoy(entry: &Entry) -> Option<String> {
    let mut paths = match entry {
        Entry::ProxyDefaults(entry) => limit_paths(&entry.raw_config()),
        _ => Vec::new(),
    };
    let is_variable = |part: &Part| matches!(part, Part::Variable(..));
    let mut hosts = header_values(entry).filter(|(name, _)| name.eq_ignore_ascii_case("host"));
    if hosts.any(|(_, value)| template::parse(value).iter().any(is_variable)) {
        paths.push("variables in the header Host".to_owned());
    }
    only_for_own_proxy(&paths)
}

/// A field that no proxy obeys next to another one, or without it.
fn ineffective_field(entry: &Entry) -> Option<&'static str> {
    match entry {
        Entry::ServiceRouter(entry) => {
            let mut matches = entry.routes.iter().map(|route| route.http_match());
            matches
                .any(|http| http.case_insensitive && http.path_regex.is_set())
                .then_some(
                    "CaseInsensitive has no effect on a PathRegex: begin the expression with (?i)",
                )
        }
        Entry::ServiceIntentions(entry) => {
            let permissions = entry.sources.iter().flat_map(|source| &source.permissions);
            let matches = permissions.filter_map(|permission| permission.http.as_ref());
            let mut headers = matches.flat_map(|http| &http.headers);
            headers
                .any(|header| header.ignore_case && header.regex.is_set())
                .then_some("IgnoreCase has no effect on a Regex: begin the expression with (?i)")
        }
        Entry::TerminatingGateway(entry) => {
            let mut services = entry.services.iter();
            services
                .any(|service| service.sni.is_set() && !service.ca_file.is_set())
                .then_some("SNI has no effect without a CAFile: the gateway connects without TLS")
        }
        _ => None,
    }
}

fn limit_paths(config: &RawConfig) -> Vec<String> {
    config
        .keys()
        .filter(|key| is_limit(key))
        .map(|key| format!("Config.{key}"))
        .collect()
}

fn only_for_own_proxy(paths: &[String]) -> Option<String> {
    (!paths.is_empty()).then(|| format!("{ONLY_OWN_PROXY}: {}", paths.join(", ")))
}

/// Names the services of a terminating gateway for which it may accept any certificate from their
/// CA.
pub(crate) fn of_missing_sni(services: &[LinkedService]) -> Option<String> {
    let with_tls = services.iter().filter(|service| service.ca_file.is_set());
    let without_sni = with_tls.filter(|service| !service.sni.is_set());
    let names: Vec<String> = without_sni
        .map(|service| format!("{:?}", service.name))
        .collect();
    if names.is_empty() {
        return None;
    }
    Some(format!(
        "set SNI for {}: without it, an instance that is registered by its IP address passes with \
         any certificate from the CA",
        names.join(", ")
    ))
}

/// Returns the warning about a missing `SNI`, if it concerns this service of the gateway.
pub fn of_missing_sni_for(entry: &TerminatingGateway, service: &str) -> Option<String> {
    let named = |name: &str| {
        entry
            .services
            .iter()
            .find(|item| item.name.eq_ignore_ascii_case(name))
    };
    let item = named(service).or_else(|| named(WILDCARD))?;
    of_missing_sni(std::slice::from_ref(item))
}

/// The kind of the entries that [`of_hidden_protocols`] needs next to this one, if any.
pub fn related_kind(entry: &Entry) -> Option<&'static str> {
    match entry {
        Entry::ServiceDefaults(entry) if !entry.protocol.is_set() => Some(kind::PROXY_DEFAULTS),
        Entry::ProxyDefaults(entry) if entry.protocol().is_set() => Some(kind::DEFAULTS),
        _ => None,
    }
}

/// Names the `service-defaults` without a protocol, if that hides HTTP in `proxy-defaults`.
pub fn of_hidden_protocols(
    entry: &Entry,
    related: impl IntoIterator<Item = Entry>,
) -> Option<String> {
    let mut global = None;
    let mut names = Vec::new();
    for entry in related.into_iter().chain([entry.clone()]) {
        match entry {
            Entry::ProxyDefaults(entry) => global = entry.protocol().to_lowercase().known(),
            Entry::ServiceDefaults(entry) if !entry.protocol.is_set() => names.push(entry.name),
            _ => {}
        }
    }
    let protocol = global.filter(|known| known.is_http())?;
    let (first, others) = names.split_first()?;
    let more = if others.is_empty() {
        String::new()
    } else {
        format!(" and {} more", others.len())
    };
    Some(format!(
        "the service-defaults of {first:?}{more} have no Protocol, so routers, gateways and HTTP \
         intentions assume TCP, as in Consul: set Protocol = \"{protocol}\" there"
    ))
}

/// Nobody means these, but a number without a unit counts nanoseconds.
fn tiny_durations(entry: &Entry) -> Vec<String> {
    let mut warnings = Vec::new();
    entry.as_field().visit_fields("", &mut |path, _, field| {
        let is_tiny = || {
            field
                .encode(DurationForm::Nanos)
                .as_u64()
                .is_some_and(|nanos| nanos < 1_000_000)
        };
        if matches!(field.shape(), Shape::Duration) && is_tiny() {
            warnings.push(format!(
                "{path} is less than a millisecond: give it a unit, as in \"10s\""
            ));
        }
    });
    warnings
}

fn missing_feature(entry: &Entry) -> Option<&'static str> {
    match entry {
        Entry::ExportedServices(_) | Entry::ExportResource(_) => Some("cluster peering"),
        Entry::JwtProvider(_) => Some("JWT authorization in the mesh"),
        Entry::InferenceGateway(_) => Some("inference gateway"),
        Entry::ApiGateway(_)
        | Entry::BoundApiGateway(_)
        | Entry::HttpRoute(_)
        | Entry::TcpRoute(_)
        | Entry::InlineCertificate(_)
        | Entry::FileSystemCertificate(_) => Some("API gateway"),
        _ => None,
    }
}

/// Adds the fields that have an effect with some values, and none with others.
fn add_by_value(entry: &Entry, findings: &mut Findings) {
    match entry {
        Entry::ServiceDefaults(entry) => {
            add_modes(&entry.mode, &entry.mesh_gateway.mode, findings);
            add_tls_mode(&entry.mutual_tls_mode, findings);
            let defaults = entry
                .upstream_config
                .as_ref()
                .and_then(|all| all.defaults.as_ref());
            if defaults.is_some_and(|defaults| defaults.name.is_set()) {
                findings
                    .without_effect
                    .push("UpstreamConfig.Defaults.Name".to_owned());
            }
        }
        Entry::ProxyDefaults(entry) => {
            add_modes(&entry.mode, &entry.mesh_gateway.mode, findings);
            add_tls_mode(&entry.mutual_tls_mode, findings);
            ProxySettings::read(&entry.raw_config(), findings);
        }
        Entry::ServiceResolver(entry) => {
            let balancing = entry.load_balancer.as_ref();
            if balancing.is_some_and(|balancing| balancing.policy == BalancingPolicy::Random) {
                findings
                    .only_for_envoy
                    .push("LoadBalancer.Policy".to_owned());
            }
        }
        Entry::ServiceRouter(entry) => {
            let mut conditions = entry
                .destinations()
                .flat_map(|destination| &destination.retry_on);
            if conditions.any(|condition| *condition == RetryCondition::EnvoyRateLimited) {
                findings
                    .only_for_envoy
                    .push("RetryOn envoy-ratelimited".to_owned());
            }
        }
        _ => {}
    }
}

fn add_modes(proxy: &Keyword<ProxyMode>, gateway: &Keyword<GatewayMode>, findings: &mut Findings) {
    if proxy.is_set() && *proxy != ProxyMode::Direct {
        findings.without_effect.push("Mode".to_owned());
    }
    if needs_mesh_gateway(gateway) {
        findings.without_effect.push("MeshGateway.Mode".to_owned());
    }
}

fn add_tls_mode(mode: &Keyword<MutualTlsMode>, findings: &mut Findings) {
    if mode.is_set() && *mode != MutualTlsMode::Strict {
        findings.without_effect.push("MutualTLSMode".to_owned());
    }
}

pub(crate) fn needs_mesh_gateway(mode: &Keyword<GatewayMode>) -> bool {
    mode.is_set() && *mode != GatewayMode::None
}

/// The names of the headers that an entry sets or adds, with their values.
fn header_values(entry: &Entry) -> impl Iterator<Item = (&String, &String)> {
    let edits: Vec<[&Option<HeaderEdits>; 2]> = match entry {
        Entry::ServiceRouter(entry) => entry
            .destinations()
            .map(|to| [&to.request_headers, &to.response_headers])
            .collect(),
        Entry::ServiceSplitter(entry) => entry
            .splits
            .iter()
            .map(|to| [&to.request_headers, &to.response_headers])
            .collect(),
        Entry::IngressGateway(entry) => entry
            .services()
            .map(|to| [&to.request_headers, &to.response_headers])
            .collect(),
        _ => Vec::new(),
    };
    let edits = edits.into_iter().flatten().flatten();
    edits.flat_map(|edits| edits.set.iter().chain(&edits.add))
}

fn of_intentions(entry: &ServiceIntentions) -> impl Iterator<Item = &'static str> {
    let permissions = entry.sources.iter().flat_map(|source| &source.permissions);
    let has_query = permissions
        .filter_map(|permission| permission.http.as_ref())
        .any(|http| http.path_exact.contains('?') || http.path_prefix.contains('?'));
    let needs_jwt = entry.sources.iter().any(|source| entry.needs_jwt(source));
    let query = has_query.then_some("a path with `?` matches no request: paths have no query");
    let jwt = "Tribune cannot verify a JWT here, so intentions that need one deny all traffic";
    query.into_iter().chain(needs_jwt.then_some(jwt))
}

/// What the operator of a proxy should know of its registration, which has its defaults.
/// `findings` has what its `Config` and that of its upstreams have shown.
pub(crate) fn of_registration(proxy: &ConnectProxy, mut findings: Findings) -> Vec<String> {
    let gateway_mode = Keyword::parse(&proxy.mesh_gateway.mode);
    add_modes(&Keyword::parse(&proxy.mode), &gateway_mode, &mut findings);
    let others = [
        (
            "EnvoyExtensions",
            proxy.envoy_extensions.iter().flatten().next().is_some(),
        ),
        (
            "LocalServicePorts",
            proxy.local_service_ports.iter().flatten().next().is_some(),
        ),
        (
            "TransparentProxy",
            proxy.transparent_proxy != Default::default(),
        ),
    ];
    let others = others.into_iter().chain(
        proxy
            .upstreams
            .iter()
            .flatten()
            .flat_map(unsupported_fields),
    );
    let given = others.filter(|(_, is_set)| *is_set);
    findings
        .without_effect
        .extend(given.map(|(path, _)| path.to_owned()));
    // Nomad sets this for every job.
    findings
        .only_for_envoy
        .retain(|path| path != "Config.envoy_stats_tags");
    let Findings {
        without_effect,
        only_for_envoy,
        invalid,
        adjusted,
    } = &mut findings;
    for paths in [without_effect, only_for_envoy, invalid, adjusted] {
        paths.order();
        paths.dedup();
    }
    sentences(&findings)
}

/// The fields of an upstream that may have no effect, and whether each is set.
fn unsupported_fields(upstream: &Upstream) -> [(&'static str, bool); 5] {
    let is_foreign = |name: &str| !["", "default"].contains(&name);
    let gateway_mode = Keyword::parse(&upstream.mesh_gateway.mode);
    [
        (
            "Upstreams.DestinationNamespace",
            is_foreign(&upstream.destination_namespace),
        ),
        (
            "Upstreams.DestinationPartition",
            is_foreign(&upstream.destination_partition),
        ),
        (
            "Upstreams.LocalBindSocketPath",
            upstream.local_bind_socket_path.is_set(),
        ),
        (
            "Upstreams.LocalBindSocketMode",
            upstream.local_bind_socket_mode.is_set(),
        ),
        (
            "Upstreams.MeshGateway.Mode",
            needs_mesh_gateway(&gateway_mode),
        ),
    ]
}

/// The paths of the settings that only another kind of proxy has.
pub(crate) fn of_other_kinds(kind: ProxyKind, config: &ProxyConfig) -> Vec<String> {
    use ProxyKind::{IngressGateway, Sidecar, TerminatingGateway};
    let kinds_of = |key| match key {
        "protocol" | "local_connect_timeout_ms" | "local_request_timeout_ms" => {
            Some(&[Sidecar][..])
        }
        "bind_port" | "max_inbound_connections" | "local_idle_timeout_ms" => {
            Some(&[Sidecar, TerminatingGateway][..])
        }
        "connect_timeout_ms" | "envoy_gateway_bind_addresses" | "envoy_gateway_no_default_bind" => {
            Some(&[IngressGateway, TerminatingGateway][..])
        }
        "trusted_proxies" => Some(&[IngressGateway][..]),
        _ => None,
    };
    let mut paths = Vec::new();
    config.visit_fields("Config", &mut |path, key, _| {
        if kinds_of(key.name).is_some_and(|kinds| !kinds.contains(&kind)) {
            paths.push(path.to_owned());
        }
    });
    paths
}

fn sentences(findings: &Findings) -> Vec<String> {
    let lists = [
        (
            "these settings have no effect in this release",
            &findings.without_effect,
        ),
        (ONLY_ENVOY, &findings.only_for_envoy),
    ];
    let lists = lists.into_iter().filter(|(_, paths)| !paths.is_empty());
    let lists = lists.map(|(start, paths)| format!("{start}: {}", paths.join(", ")));
    let ignored = findings
        .invalid
        .iter()
        .map(|why| format!("a setting is ignored: {why}"));
    findings
        .adjusted
        .iter()
        .cloned()
        .chain(lists)
        .chain(ignored)
        .collect()
}

/// A setting that may restrict access, and that no proxy can obey.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Restriction {
    Extension(String),
    RateLimits,
    PublicListener,
}

impl fmt::Display for Restriction {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Restriction::Extension(name) => write!(f, "the Envoy extension {name:?}")?,
            Restriction::RateLimits => f.write_str("RateLimits")?,
            Restriction::PublicListener => f.write_str("Config.envoy_public_listener_json")?,
        }
        f.write_str(" may restrict access, and Tribune cannot enforce it")
    }
}

impl Restriction {
    pub fn of_entry(entry: &Entry) -> Option<Restriction> {
        match entry {
            Entry::ServiceDefaults(entry) => Restriction::of_service_defaults(entry),
            Entry::ProxyDefaults(entry) => Restriction::of_proxy_defaults(entry),
            _ => None,
        }
    }

    pub fn of_service_defaults(entry: &ServiceDefaults) -> Option<Restriction> {
        Restriction::of_extensions(&entry.envoy_extensions).or(entry
            .rate_limits
            .is_set()
            .then_some(Restriction::RateLimits))
    }

    pub fn of_proxy_defaults(entry: &ProxyDefaults) -> Option<Restriction> {
        let settings = ProxySettings::read(&entry.raw_config(), &mut Findings::default());
        Restriction::of_extensions(&entry.envoy_extensions)
            .or(Restriction::of_config(&settings.config))
    }

    pub fn of_registration(proxy: &ConnectProxy, config: &ProxyConfig) -> Option<Restriction> {
        let mut extensions = proxy.envoy_extensions.iter().flatten();
        extensions
            .find_map(|extension| Restriction::of_extension(&extension.name, extension.required))
            .or(Restriction::of_config(config))
    }

    fn of_config(config: &ProxyConfig) -> Option<Restriction> {
        config
            .public_listener_json
            .is_set()
            .then_some(Restriction::PublicListener)
    }

    fn of_extensions(extensions: &[EnvoyExtension]) -> Option<Restriction> {
        let mut all = extensions.iter();
        all.find_map(|extension| Restriction::of_extension(&extension.name, extension.required))
    }

    fn of_extension(name: &str, is_required: bool) -> Option<Restriction> {
        (is_required || name == "builtin/ext-authz")
            .then(|| Restriction::Extension(name.to_owned()))
    }
}
