//! Validates the configuration entries of the kinds `service-defaults`, `proxy-defaults` and
//! `mesh`. `require!` returns its message as an error if its condition is false.

use tribune_mesh_model::codec::{Field as _, Keyword, Word};
use tribune_mesh_model::entry::{LogSinkType, Mesh, ProxyDefaults, ServiceDefaults, TlsVersion};
use tribune_mesh_model::{Protocol, WILDCARD, kind};

use super::error::{InvalidEntry, is_port, require};

pub(super) fn service_defaults(entry: &ServiceDefaults) -> Result<(), InvalidEntry> {
    require!(
        entry.name != WILDCARD,
        "service-defaults name must be the name of a service, and not a wildcard"
    );
    let upstreams = entry.upstream_config.clone().unwrap_or_default();
    let override_protocols = upstreams
        .overrides
        .iter()
        .map(|upstream| &upstream.protocol);
    let default_protocol = upstreams.defaults.iter().map(|upstream| &upstream.protocol);
    let mut errors = Vec::new();
    let protocols = override_protocols
        .chain([&entry.protocol])
        .chain(default_protocol);
    for name in protocols {
        if let Err(InvalidEntry(error)) = check_protocol(name) {
            errors.push(error);
        }
    }
    let has_unnamed_override = upstreams
        .overrides
        .iter()
        .any(|upstream| upstream.name.is_empty() || upstream.name == WILDCARD);
    if has_unnamed_override {
        errors.push("each of UpstreamConfig.Overrides needs the Name of one service".to_owned());
    }
    if let Keyword::Unknown(balance) = &entry.balance_inbound {
        errors.push(format!(
            "invalid value for balance_inbound_connections: {balance}"
        ));
    }
    if let Some(destination) = &entry.destination
        && destination.is_set()
        && !is_port(destination.port)
    {
        errors.push(format!("Invalid Port number {}", destination.port));
    }
    InvalidEntry::unless_empty(&errors)
}

fn check_protocol(name: &Keyword<Protocol>) -> Result<(), InvalidEntry> {
    require!(
        !name.to_lowercase().is_unknown(),
        "invalid value for protocol: {name}"
    );
    Ok(())
}

pub(super) fn proxy_defaults(entry: &ProxyDefaults) -> Result<(), InvalidEntry> {
    let ProxyDefaults {
        name, access_logs, ..
    } = entry;
    require!(
        name == kind::GLOBAL,
        "invalid name ({name:?}), only \"global\" is supported"
    );
    require!(
        !access_logs.sink.is_unknown(),
        "invalid access log type: {}",
        access_logs.sink
    );
    let logs_to_file = access_logs.sink == LogSinkType::File;
    require!(
        logs_to_file == access_logs.path.is_set(),
        "AccessLogs needs a Path if its Type is \"file\", and only then"
    );
    check_protocol(&entry.protocol())
}

pub(super) fn mesh(entry: &Mesh) -> Result<(), InvalidEntry> {
    let tls = entry.tls.clone().unwrap_or_default();
    for (settings, direction) in [(tls.incoming, "incoming"), (tls.outgoing, "outgoing")] {
        let settings = settings.unwrap_or_default();
        tls_versions(&settings.min_version, &settings.max_version).map_err(|error| {
            error.with_prefix(&format!("error in {direction} TLS configuration: "))
        })?;
    }
    let normalization = entry.http.clone().unwrap_or_default().normalization();
    check_keyword("HeadersWithUnderscoresAction", &normalization.underscores)?;
    check_keyword(
        "PathWithEscapedSlashesAction",
        &normalization.escaped_slashes,
    )
}

fn check_keyword<T: Word>(name: &str, given: &Keyword<T>) -> Result<(), InvalidEntry> {
    require!(!given.is_unknown(), "{name} must be one of {}", T::listed());
    Ok(())
}

pub(super) fn tls_versions(
    min: &Keyword<TlsVersion>,
    max: &Keyword<TlsVersion>,
) -> Result<(), InvalidEntry> {
    for version in [min, max] {
        require!(
            !version.is_unknown(),
            "no matching TLS version found for {version}, please specify one of [{}]",
            TlsVersion::listed()
        );
    }
    Ok(())
}
