//! Warnings about the settings in a configuration entry or a proxy's registration that Tribune does
//! not support. `for_writer` checks an entry, and `of_service` a registration. A `Restriction` is
//! an unsupported setting that would be unsafe to ignore.
//!
//! Most checks add the path of a field, such as `MeshGateway.Mode`, to one of the lists in
//! `Findings`. `to_warnings` turns the paths into sentences. The lists `invalid` and `adjusted`
//! hold sentences already.
//!
//! Invariant: no setting is ignored silently. A test in `tribune-xds` tries every field.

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

use crate::http_matching::template::{self, Part};

/// The start of the warning for settings that only Envoy applies.
pub const ONLY_ENVOY: &str = "Envoy obeys these settings, but Tribune's own proxy does not";
/// The start of the warning for settings that only the built-in proxy applies.
pub const ONLY_OWN_PROXY: &str = "Tribune's own proxy obeys these settings, but Envoy does not";

/// A warning about unsupported settings. The variant says whether every user needs the warning, or
/// only users of Tribune's built-in proxy.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Warning {
    General(String),
    /// A warning about settings that only Envoy applies, from `Findings::only_for_envoy`. Users of
    /// the built-in proxy need it, and users of Envoy do not.
    UnlessEnvoy(String),
}

impl Warning {
    pub fn into_text(self) -> String {
        match self {
            Warning::General(text) | Warning::UnlessEnvoy(text) => text,
        }
    }
}

/// Returns all warnings to show to a user who writes the configuration entry `entry`. They cover:
///
/// - Settings that Tribune or its built-in proxy does not support (see [`of_entry`]).
/// - Settings that the built-in proxy applies, but Envoy ignores.
/// - Fields that have no effect because of the entry's other fields.
/// - Services of a terminating gateway that have a `CAFile` but no `SNI`.
pub fn for_writer(entry: &Entry) -> Vec<String> {
    let mut warnings = of_entry(entry);
    warnings.extend(of_own_proxy_settings(entry));
    warnings.extend(ineffective_field(entry).map(str::to_owned));
    if let Entry::TerminatingGateway(entry) = entry {
        warnings.extend(of_missing_sni(&entry.services));
    }
    warnings
}

/// Returns warnings about the parts of an entry that Tribune does not support.
pub fn of_entry(entry: &Entry) -> Vec<String> {
    let warnings = unsupported_parts(entry).into_iter();
    warnings.map(Warning::into_text).collect()
}

/// Returns the warnings of [`of_entry`] that also apply if every proxy is Envoy.
pub fn of_entry_for_envoy(entry: &Entry) -> Vec<String> {
    let warnings = unsupported_parts(entry).into_iter();
    warnings
        .filter(|warning| matches!(warning, Warning::General(_)))
        .map(Warning::into_text)
        .collect()
}

fn unsupported_parts(entry: &Entry) -> Vec<Warning> {
    if let Some(feature) = missing_feature(entry) {
        return vec![Warning::General(format!(
            "this entry is stored, but has no effect: Tribune has no {feature}"
        ))];
    }

    let mut findings = Findings::default();
    let path_prefix = "";
    // Collect the fields that the user has set, but that no proxy applies or that only Envoy
    // applies. Also collect the fields whose values are out of range.
    findings.add_marked(entry.as_field(), path_prefix);
    add_unsupported_values(entry, &mut findings);
    let unknown_variables = check_header_variables(entry, &mut findings);

    let mut general = Vec::new();
    general.extend(of_tiny_durations(entry));
    general.extend(unknown_variables.iter().map(|variable| {
        format!("{variable} is not a known variable, so the header gets this text as it is")
    }));
    let uses_sds = findings
        .without_effect
        .iter()
        .any(|path| path.ends_with("SDS"));
    if uses_sds {
        general.push("a listener that needs a certificate from SDS stays closed".to_owned());
    }
    if let Entry::ServiceIntentions(entry) = entry {
        general.extend(of_intentions(entry));
    }

    let mut warnings = to_warnings(&findings);
    warnings.extend(general.into_iter().map(Warning::General));
    warnings
}

/// Checks the variables in the header values of an entry. Adds those that only Envoy knows to
/// `findings`, and returns the unknown ones.
fn check_header_variables(entry: &Entry, findings: &mut Findings) -> BTreeSet<String> {
    let mut unknown_variables = BTreeSet::new();
    for part in header_values(entry).flat_map(|(_, value)| template::parse(value)) {
        match part {
            Part::OfEnvoy(variable) => findings.only_for_envoy.push(variable),
            Part::Unknown(variable) => {
                unknown_variables.insert(variable);
            }
            Part::Text(_) | Part::Variable(..) => {}
        }
    }
    unknown_variables
}

/// Returns warnings about the proxy settings in a service definition, or about those of its sidecar
/// if it defines one.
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

    let raw_config = proxy.config.clone().unwrap_or_default();
    let mut findings = Findings::default();
    let settings = ProxySettings::read(&raw_config, &mut findings);
    findings
        .without_effect
        .extend(of_other_kinds(kind, &settings.config));
    for upstream in proxy.upstreams.iter().flatten() {
        UpstreamConfig::read(&upstream.config.clone().unwrap_or_default(), &mut findings);
    }
    let mut warnings: Vec<String> = of_registration(proxy, findings)
        .into_iter()
        .map(Warning::into_text)
        .collect();
    warnings.extend(only_for_own_proxy(&limit_paths(&raw_config)));
    warnings
}

/// Returns a warning if the entry has settings that only the built-in proxy applies.
fn of_own_proxy_settings(entry: &Entry) -> Option<String> {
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

/// Returns a warning if the entry sets a field that has no effect in combination with its other
/// fields. An example is `SNI` without `CAFile`.
fn ineffective_field(entry: &Entry) -> Option<&'static str> {
    match entry {
        Entry::ServiceRouter(entry) => {
            let mut matches = entry.routes.iter().map(|route| route.http_match());
            if matches.any(|http| http.case_insensitive && http.path_regex.is_set()) {
                return Some(
                    "CaseInsensitive has no effect on a PathRegex: begin the expression with (?i)",
                );
            }
        }
        Entry::ServiceIntentions(entry) => {
            let permissions = entry.sources.iter().flat_map(|source| &source.permissions);
            let matches = permissions.filter_map(|permission| permission.http.as_ref());
            let mut headers = matches.flat_map(|http| &http.headers);
            if headers.any(|header| header.ignore_case && header.regex.is_set()) {
                return Some("IgnoreCase has no effect on a Regex: begin the expression with (?i)");
            }
        }
        Entry::TerminatingGateway(entry) => {
            let mut services = entry.services.iter();
            if services.any(|service| service.sni.is_set() && !service.ca_file.is_set()) {
                return Some(
                    "SNI has no effect without a CAFile: the gateway connects without TLS",
                );
            }
        }
        _ => {}
    }
    None
}

/// Returns the paths of the keys in `config` that set a timeout or limit of the built-in proxy.
fn limit_paths(config: &RawConfig) -> Vec<String> {
    config
        .keys()
        .filter(|key| is_limit(key))
        .map(|key| format!("Config.{key}"))
        .collect()
}

fn only_for_own_proxy(paths: &[String]) -> Option<String> {
    if paths.is_empty() {
        return None;
    }
    Some(format!("{ONLY_OWN_PROXY}: {}", paths.join(", ")))
}

/// Returns a warning that lists the services of a terminating gateway that have a `CAFile` but no
/// `SNI`. For such a service, the gateway may accept any certificate that the CA has issued.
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

/// Returns a warning if the terminating gateway's settings for `service` have a `CAFile` but no
/// `SNI`.
pub fn of_missing_sni_for(entry: &TerminatingGateway, service: &str) -> Option<String> {
    let find_named = |name: &str| {
        entry
            .services
            .iter()
            .find(|item| item.name.eq_ignore_ascii_case(name))
    };
    let linked = find_named(service).or_else(|| find_named(WILDCARD))?;
    of_missing_sni(std::slice::from_ref(linked))
}

/// Returns the kind of the other entries that [`of_hidden_protocols`] needs in order to check
/// `entry`, or `None` if `entry` cannot cause that warning. The check compares `service-defaults`
/// with `proxy-defaults`.
pub fn related_kind(entry: &Entry) -> Option<&'static str> {
    match entry {
        Entry::ServiceDefaults(entry) if !entry.protocol.is_set() => Some(kind::PROXY_DEFAULTS),
        Entry::ProxyDefaults(entry) if entry.protocol().is_set() => Some(kind::DEFAULTS),
        _ => None,
    }
}

/// Returns a warning if `proxy-defaults` sets an HTTP protocol, but some `service-defaults` entries
/// have no protocol. Such an entry hides the global protocol, so its service is treated as TCP.
pub fn of_hidden_protocols(
    entry: &Entry,
    related: impl IntoIterator<Item = Entry>,
) -> Option<String> {
    let mut global_protocol = None;
    let mut services_without_protocol = Vec::new();
    for candidate in related.into_iter().chain([entry.clone()]) {
        match candidate {
            Entry::ProxyDefaults(defaults) => {
                global_protocol = defaults.protocol().to_lowercase().known();
            }
            Entry::ServiceDefaults(defaults) if !defaults.protocol.is_set() => {
                services_without_protocol.push(defaults.name);
            }
            _ => {}
        }
    }
    let protocol = global_protocol.filter(|protocol| protocol.is_http())?;
    let (first, others) = services_without_protocol.split_first()?;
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

/// Returns a warning for each duration below one millisecond. Such a value is almost certainly a
/// mistake: a number without a unit is read as nanoseconds.
fn of_tiny_durations(entry: &Entry) -> Vec<String> {
    let mut warnings = Vec::new();
    entry.as_field().visit_fields("", &mut |path, _, field| {
        if !matches!(field.shape(), Shape::Duration) {
            return;
        }
        let nanos = field.encode(DurationForm::Nanos).as_u64();
        if nanos.is_some_and(|nanos| nanos < 1_000_000) {
            warnings.push(format!(
                "{path} is less than a millisecond: give it a unit, as in \"10s\""
            ));
        }
    });
    warnings
}

/// If Tribune lacks the whole feature that this kind of entry configures, returns its name.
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

/// Records in `findings` the fields of `entry` that Tribune supports, but not with the given value.
/// The proxy mode is an example.
fn add_unsupported_values(entry: &Entry, findings: &mut Findings) {
    match entry {
        Entry::ServiceDefaults(entry) => {
            add_unsupported_modes(&entry.mode, &entry.mesh_gateway.mode, findings);
            add_unsupported_tls_mode(&entry.mutual_tls_mode, findings);
            let defaults = entry
                .upstream_config
                .as_ref()
                .and_then(|upstreams| upstreams.defaults.as_ref());
            if defaults.is_some_and(|defaults| defaults.name.is_set()) {
                findings
                    .without_effect
                    .push("UpstreamConfig.Defaults.Name".to_owned());
            }
        }
        Entry::ProxyDefaults(entry) => {
            add_unsupported_modes(&entry.mode, &entry.mesh_gateway.mode, findings);
            add_unsupported_tls_mode(&entry.mutual_tls_mode, findings);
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

fn add_unsupported_modes(
    proxy: &Keyword<ProxyMode>,
    gateway: &Keyword<GatewayMode>,
    findings: &mut Findings,
) {
    if proxy.is_set() && *proxy != ProxyMode::Direct {
        findings.without_effect.push("Mode".to_owned());
    }
    if needs_mesh_gateway(gateway) {
        findings.without_effect.push("MeshGateway.Mode".to_owned());
    }
}

fn add_unsupported_tls_mode(mode: &Keyword<MutualTlsMode>, findings: &mut Findings) {
    if mode.is_set() && *mode != MutualTlsMode::Strict {
        findings.without_effect.push("MutualTLSMode".to_owned());
    }
}

pub(crate) fn needs_mesh_gateway(mode: &Keyword<GatewayMode>) -> bool {
    mode.is_set() && *mode != GatewayMode::None
}

/// Returns the names and values of the headers that an entry sets or adds.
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
    let optional_edits = edits.into_iter().flatten();
    let present_edits = optional_edits.flatten();
    present_edits.flat_map(|edits| edits.set.iter().chain(&edits.add))
}

fn of_intentions(entry: &ServiceIntentions) -> Vec<String> {
    let permissions = entry.sources.iter().flat_map(|source| &source.permissions);
    let has_query = permissions
        .filter_map(|permission| permission.http.as_ref())
        .any(|http| http.path_exact.contains('?') || http.path_prefix.contains('?'));
    let needs_jwt = entry.sources.iter().any(|source| entry.needs_jwt(source));

    let mut warnings = Vec::new();
    if has_query {
        warnings.push("a path with `?` matches no request: paths have no query".to_owned());
    }
    if needs_jwt {
        let jwt = "Tribune cannot verify a JWT here, so intentions that need one deny all traffic";
        warnings.push(jwt.to_owned());
    }
    warnings
}

/// Returns the warnings about a proxy's registration. `findings` holds the problems that were found
/// in the `Config` of the proxy and of its upstreams.
pub(crate) fn of_registration(proxy: &ConnectProxy, mut findings: Findings) -> Vec<Warning> {
    let gateway_mode = Keyword::parse(&proxy.mesh_gateway.mode);
    add_unsupported_modes(&Keyword::parse(&proxy.mode), &gateway_mode, &mut findings);

    let without_effect = &mut findings.without_effect;
    let has_extensions = proxy.envoy_extensions.iter().flatten().next().is_some();
    if has_extensions {
        without_effect.push("EnvoyExtensions".to_owned());
    }
    let has_local_ports = proxy.local_service_ports.iter().flatten().next().is_some();
    if has_local_ports {
        without_effect.push("LocalServicePorts".to_owned());
    }
    let has_transparent_settings = proxy.transparent_proxy != Default::default();
    if has_transparent_settings {
        without_effect.push("TransparentProxy".to_owned());
    }
    for upstream in proxy.upstreams.iter().flatten() {
        add_unsupported_fields(upstream, without_effect);
    }

    // Nomad sets `envoy_stats_tags` for every job, so a warning about it would only be noise.
    findings
        .only_for_envoy
        .retain(|path| path != "Config.envoy_stats_tags");

    sort_and_deduplicate(&mut findings);
    to_warnings(&findings)
}

fn sort_and_deduplicate(findings: &mut Findings) {
    let Findings {
        without_effect,
        only_for_envoy,
        invalid,
        adjusted,
    } = findings;
    for paths in [without_effect, only_for_envoy, invalid, adjusted] {
        paths.order();
        paths.dedup();
    }
}

/// Adds the paths of the upstream's fields that are set, but have no effect.
fn add_unsupported_fields(upstream: &Upstream, paths: &mut Vec<String>) {
    let is_default = |name: &str| name.is_empty() || name == "default";
    if !is_default(&upstream.destination_namespace) {
        paths.push("Upstreams.DestinationNamespace".to_owned());
    }
    if !is_default(&upstream.destination_partition) {
        paths.push("Upstreams.DestinationPartition".to_owned());
    }
    if upstream.local_bind_socket_path.is_set() {
        paths.push("Upstreams.LocalBindSocketPath".to_owned());
    }
    if upstream.local_bind_socket_mode.is_set() {
        paths.push("Upstreams.LocalBindSocketMode".to_owned());
    }
    if needs_mesh_gateway(&Keyword::parse(&upstream.mesh_gateway.mode)) {
        paths.push("Upstreams.MeshGateway.Mode".to_owned());
    }
}

/// Returns the paths of the settings in `config` that apply only to other kinds of proxy.
pub(crate) fn of_other_kinds(kind: ProxyKind, config: &ProxyConfig) -> Vec<String> {
    let mut paths = Vec::new();
    config.visit_fields("Config", &mut |path, key, _| {
        if !applies_to_kind(key.name, kind) {
            paths.push(path.to_owned());
        }
    });
    paths
}

/// Returns true if a proxy of this kind uses the `Config` key `key`.
fn applies_to_kind(key: &str, kind: ProxyKind) -> bool {
    use ProxyKind::{IngressGateway, Sidecar, TerminatingGateway};
    match key {
        "protocol" | "local_connect_timeout_ms" | "local_request_timeout_ms" => kind == Sidecar,
        "bind_port" | "max_inbound_connections" | "local_idle_timeout_ms" => {
            matches!(kind, Sidecar | TerminatingGateway)
        }
        "connect_timeout_ms" | "envoy_gateway_bind_addresses" | "envoy_gateway_no_default_bind" => {
            matches!(kind, IngressGateway | TerminatingGateway)
        }
        "trusted_proxies" => kind == IngressGateway,
        _ => true,
    }
}

/// Formats the warnings for the user. `findings` lists the settings of an entry or a proxy that
/// were found to be invalid, unsupported or out of range.
fn to_warnings(findings: &Findings) -> Vec<Warning> {
    let adjusted = findings.adjusted.iter().cloned();
    let mut warnings: Vec<Warning> = adjusted.map(Warning::General).collect();
    if !findings.without_effect.is_empty() {
        let paths = findings.without_effect.join(", ");
        warnings.push(Warning::General(format!(
            "these settings have no effect in this release: {paths}"
        )));
    }
    if !findings.only_for_envoy.is_empty() {
        let paths = findings.only_for_envoy.join(", ");
        warnings.push(Warning::UnlessEnvoy(format!("{ONLY_ENVOY}: {paths}")));
    }
    for problem in &findings.invalid {
        warnings.push(Warning::General(format!("a setting is ignored: {problem}")));
    }
    warnings
}

/// A setting that may restrict access, but that Tribune cannot enforce. Ignoring it would be
/// unsafe, so an entry with such a setting is refused, and a proxy that has one denies all callers.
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
        if let Some(restriction) = Restriction::of_extensions(&entry.envoy_extensions) {
            return Some(restriction);
        }
        entry
            .rate_limits
            .is_set()
            .then_some(Restriction::RateLimits)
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
        extensions
            .iter()
            .find_map(|extension| Restriction::of_extension(&extension.name, extension.required))
    }

    /// Returns `Some` if it would be unsafe to ignore this Envoy extension, because it is marked as
    /// required or it authorizes requests.
    fn of_extension(name: &str, is_required: bool) -> Option<Restriction> {
        if is_required || name == "builtin/ext-authz" {
            Some(Restriction::Extension(name.to_owned()))
        } else {
            None
        }
    }
}
