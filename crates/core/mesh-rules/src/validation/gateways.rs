//! Validates the configuration entries of ingress and terminating gateways. `require!` returns an
//! error with its message unless its condition holds.

use std::collections::BTreeSet;

use tribune_mesh_model::WILDCARD;
use tribune_mesh_model::codec::Field as _;
use tribune_mesh_model::entry::{
    IngressGateway, IngressListener, IngressService, LinkedService, TerminatingGateway,
};
use tribune_sorted::SortedSet;

use super::defaults::tls_versions;
use super::error::{InvalidEntry, is_port, require};
use super::http::header_edits;

pub(super) fn ingress(entry: &IngressGateway) -> Result<(), InvalidEntry> {
    tls_versions(&entry.tls.min_version, &entry.tls.max_version)?;
    let mut ports = SortedSet::new();
    for IngressListener {
        port,
        protocol,
        tls,
        services,
    } in entry.listeners.iter()
    {
        require!(ports.insert(port), "port {port} declared on two listeners");
        require!(is_port(*port), "Invalid Port number {port}");
        let Some(protocol) = protocol.known() else {
            return Err(InvalidEntry(format!(
                "protocol must be 'tcp', 'http', 'http2', or 'grpc'. '{protocol}' is an \
                 unsupported protocol"
            )));
        };
        require!(
            !services.is_empty(),
            "No service declared for listener with port {port}"
        );
        if let Some(tls) = tls {
            tls_versions(&tls.min_version, &tls.max_version)?;
        }
        ingress_services(services, protocol.is_http())
            .map_err(|error| InvalidEntry(format!("{error} (listener on port {port})")))?;
    }
    Ok(())
}

fn ingress_services(services: &[IngressService], is_http: bool) -> Result<(), InvalidEntry> {
    require!(
        is_http || services.len() == 1,
        "Multiple services per listener are only supported for L7 protocols, 'http', 'grpc' and \
         'http2'"
    );
    let mut seen_hosts = BTreeSet::new();
    for IngressService {
        name,
        hosts,
        request_headers,
        response_headers,
        ..
    } in services
    {
        require!(!name.is_empty(), "Service name cannot be blank");
        let is_wildcard = name == WILDCARD;
        let changes_headers = request_headers.is_set() || response_headers.is_set();
        let needs_http = is_wildcard || !hosts.is_empty() || changes_headers;
        require!(
            is_http || !needs_http,
            "a wildcard, Hosts and headers need an HTTP protocol"
        );
        require!(
            !is_wildcard || hosts.is_empty(),
            "a wildcard service cannot have Hosts"
        );
        for host in hosts.iter() {
            require!(is_host_pattern(host), "Host {host:?} is not a host name");
            require!(
                seen_hosts.insert(host.to_lowercase()),
                "Host {host:?} is listed more than once"
            );
        }
        header_edits(request_headers)?;
        header_edits(response_headers)?;
    }
    Ok(())
}

/// True for `*`, and for a host name that may begin with `*.` and may have a port.
fn is_host_pattern(host: &str) -> bool {
    if host == WILDCARD {
        return true;
    }
    let name = host.strip_prefix("*.").unwrap_or(host);
    let is_host_byte = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.:".contains(&byte);
    !name.is_empty() && name.bytes().all(is_host_byte)
}

pub(super) fn terminating(entry: &TerminatingGateway) -> Result<(), InvalidEntry> {
    let mut seen_names = BTreeSet::new();
    for LinkedService {
        name,
        ca_file,
        cert_file,
        key_file,
        ..
    } in entry.services.iter()
    {
        require!(!name.is_empty(), "Service name cannot be blank");
        require!(
            seen_names.insert(name.as_str()),
            "Service {name:?} was specified more than once within a namespace"
        );
        let has_client_certificate = cert_file.is_set() || key_file.is_set();
        let has_all_files = ca_file.is_set() && cert_file.is_set() && key_file.is_set();
        require!(
            !has_client_certificate || has_all_files,
            "Service {name:?} must have a CertFile, CAFile, and KeyFile specified for TLS \
             origination"
        );
    }
    Ok(())
}
