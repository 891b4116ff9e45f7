//! The TLS settings of listeners and clusters. They refer to their secrets only by name, so
//! renewing a certificate closes no connection.
//!
//! Within the mesh, each side presents the certificate of its service (the "leaf") and trusts the
//! mesh's root certificates. A terminating gateway calls services outside the mesh, and uses the
//! CA file, certificate and key that the operator has named for each of them.

use std::collections::BTreeSet;

use regex_syntax::escape;
use tribune_mesh_model::identity::escaped_service;
use tribune_mesh_model::plan::{Listener, Role, Site, SourceKind, Target};
use tribune_mesh_model::stream::Certificate;

use super::endpoints::is_ip;
use crate::messages::{
    Any, Cluster, CombinedValidation, CommonTls, LbEndpoint, SanMatcher, SanType, Secret,
    SocketMatch, StringMatcher, Struct, TlsProtocol, TransportSocket, ads, message, regex,
};
use crate::snapshot::{Resource, Snapshot};

/// The name of the secret that holds the root certificates of the mesh.
const ROOTS: &str = "roots";
/// The key of the labels by which Envoy chooses the TLS settings for an instance.
const SOCKET_MATCH: &str = "envoy.transport_socket_match";
/// The longest SNI name that Envoy accepts. If a name is longer, Envoy is configured to connect
/// without SNI. That usually works, because only gateways route by SNI.
const SNI_BYTES_MAX: usize = 255;

/// Returns two secrets: a service's certificate with its key, and the roots of the mesh.
pub(super) fn secrets(certificate: &Certificate) -> [Secret; 2] {
    let inline = |inline_string: &str| message!(DataSource { inline_string });
    let tls_certificate = message!(TlsCertificate {
        certificate_chain: inline(&certificate.chain),
        private_key: inline(certificate.key.expose()),
    });
    let validation_context = message!(Validation {
        trusted_ca: inline(&certificate.roots)
    });
    [
        message!(Secret {
            name: leaf_name(&certificate.service),
            tls_certificate
        }),
        message!(Secret {
            name: ROOTS,
            validation_context
        }),
    ]
}

/// Adds a terminating gateway's TLS files as secrets. Envoy watches the files of a secret for
/// changes, but reads files that a cluster lists directly only once.
///
/// Each secret is named after its service rather than its path, so a new path updates the existing
/// secret. If Envoy cannot read the new file, it keeps using the previous one.
pub(super) fn add_file_secrets(target: &Target, snapshot: &mut Snapshot) {
    let secrets = file_secrets(target, &str::to_owned);
    // A secret is sent again if Envoy has rejected it for an unreadable file. But if Envoy gets the
    // same bytes twice, it reports success without reading the files. So prepare a second form of
    // each secret for such retries, with `dir/./file` in place of `dir/file`.
    let respelled_secrets = file_secrets(target, &with_dot_segment);
    for (secret, respelled_secret) in secrets.zip(respelled_secrets) {
        let mut resource = Resource::from(secret.packed());
        // `respelled_secret` names the same files by different paths, so that Envoy reads them
        // again on a retry. Give it the version of `secret`, so that Envoy counts as up to date
        // with either one.
        let respelled = Resource {
            version: resource.version.clone(),
            ..Resource::from(respelled_secret.packed())
        };
        resource.respelled = Some(respelled.into());
        snapshot.add(&secret.name, resource);
    }
}

/// Returns another spelling of the same file path, with `./` inserted before the file name.
fn with_dot_segment(path: &str) -> String {
    match path.rsplit_once('/') {
        Some((directory, name)) => format!("{directory}/./{name}"),
        None => format!("./{path}"),
    }
}

/// Returns the secrets with which a terminating gateway connects to one service: first for the CA
/// file, and then for the client certificate. `spell_path` decides how their paths are written.
fn file_secrets(
    Target { files, source, .. }: &Target,
    spell_path: &dyn Fn(&str) -> String,
) -> impl Iterator<Item = Secret> + use<> {
    let file = |path: &String| {
        message!(DataSource {
            filename: spell_path(path)
        })
    };
    let roots = files.ca.as_ref().map(|ca| {
        let validation_context = message!(Validation {
            trusted_ca: file(ca)
        });
        message!(Secret {
            name: format!("ca-file:{}", source.name),
            validation_context
        })
    });
    let client_certificate = files
        .cert
        .as_ref()
        .zip(files.key.as_ref())
        .map(|(cert, key)| {
            let tls_certificate = message!(TlsCertificate {
                certificate_chain: file(cert),
                private_key: file(key)
            });
            message!(Secret {
                name: format!("cert-file:{}", source.name),
                tls_certificate
            })
        });
    roots.into_iter().chain(client_certificate)
}

/// Matches the SPIFFE ID of a service. `None` stands for any datacenter or service.
pub(super) fn identity(
    trust_domain: &str,
    datacenter: Option<&str>,
    service: Option<&str>,
) -> StringMatcher {
    let segment_pattern =
        |text: Option<String>| text.map_or("[^/]+".to_owned(), |text| escape(&text));
    let datacenter = segment_pattern(datacenter.map(str::to_lowercase));
    let service = segment_pattern(service.map(escaped_service));
    regex(format!(
        "spiffe://{}/ns/[^/]+/dc/{datacenter}/svc/{service}",
        escape(trust_domain)
    ))
}

/// Returns the TLS settings for one service (`site`) behind a listener, or `None` if the listener
/// does not use TLS.
pub(super) fn of_listener(
    listener: &Listener,
    site: &Site,
    trust_domain: &str,
) -> Option<TransportSocket> {
    let is_mutual = listener.role == Role::Inbound;
    if !is_mutual && listener.role != Role::TlsIngress {
        return None;
    }
    let mut context = context_with_leaf(&site.service, listener.needs_tls13);
    if is_mutual {
        let (any_datacenter, any_service) = (None, None);
        let any_caller = identity(trust_domain, any_datacenter, any_service);
        context.combined_validation_context = Some(mesh_validation(any_caller));
    }
    if site.offers_http2(listener.role) {
        context.alpn_protocols = vec!["h2".to_owned(), "http/1.1".to_owned()];
    }
    let tls = message!(DownstreamTls {
        common_tls_context: context,
        require_client_certificate: is_mutual,
        // A resumed session would let a caller in after its certificate has expired.
        disable_stateless_session_resumption: is_mutual,
        disable_stateful_session_resumption: is_mutual,
    });
    Some(socket(tls.packed()))
}

/// Returns the mutual TLS settings with which the service `caller` calls `service` in the mesh.
pub(super) fn to_mesh(
    target: &Target,
    caller: &str,
    service: &str,
    trust_domain: &str,
) -> TransportSocket {
    // Require a specific datacenter in the server's certificate only for an ordinary mesh service.
    // A prepared query may fail over to any datacenter.
    let datacenter = (target.source.kind == SourceKind::Mesh).then_some(&*target.source.datacenter);
    let mut context = context_with_leaf(caller, target.needs_tls13);
    let expected_server = identity(trust_domain, datacenter, Some(service));
    context.combined_validation_context = Some(mesh_validation(expected_server));
    // Build the SNI name by appending the trust domain. No separator is needed, because
    // `target.server_name` already ends in a dot for a service in the mesh.
    let server_name = format!("{}{trust_domain}", target.server_name).to_lowercase();
    let sni = if is_valid_sni(&server_name) {
        server_name.as_str()
    } else {
        ""
    };
    upstream_socket(context, sni)
}

fn is_valid_sni(name: &str) -> bool {
    name.len() <= SNI_BYTES_MAX
        && name
            .bytes()
            .all(|byte| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte))
}

/// Returns the TLS settings with which a terminating gateway connects to the instances of `target`,
/// or `None` if no CA file is configured for them.
///
/// If no server name is configured, these settings accept any certificate from the CA. The caller
/// must then call [`verify_host_names`], which adds a check of the name for each instance whose
/// address is a host name. An instance with an IP address is checked only against the CA.
pub(super) fn to_outside(target: &Target) -> Option<TransportSocket> {
    let expected_name = Some(target.server_name.as_str()).filter(|name| !name.is_empty());
    let has_ca = target.files.ca.is_some();
    has_ca.then(|| socket_with_files(target, expected_name))
}

/// Makes Envoy verify the certificate of each instance against the instance's own host name, if
/// `target` has a CA file but no SNI name. Each instance with a host name gets endpoint metadata,
/// by which Envoy selects the TLS settings for that name.
pub(super) fn verify_host_names(cluster: &mut Cluster, target: &Target) {
    if target.files.ca.is_none() || !target.server_name.is_empty() {
        return;
    }
    let mut host_names = BTreeSet::new();
    let groups = cluster
        .load_assignment
        .iter_mut()
        .flat_map(|assignment| &mut assignment.endpoints);
    for instance in groups.flat_map(|group| &mut group.lb_endpoints) {
        let Some(host_name) = host_name_of(instance) else {
            continue;
        };
        let label = message!(FilterMetadata {
            key: SOCKET_MATCH,
            value: host_label(&host_name)
        });
        instance.metadata = Some(message!(Metadata {
            filter_metadata: [label]
        }));
        host_names.insert(host_name);
    }
    for host_name in host_names {
        cluster.transport_socket_matches.push(SocketMatch {
            r#match: Some(host_label(&host_name)),
            transport_socket: Some(socket_with_files(target, Some(&host_name))),
            name: host_name,
        });
    }
}

/// Returns the host name of an instance, or `None` if it has an IP address.
fn host_name_of(instance: &LbEndpoint) -> Option<String> {
    let address = instance.endpoint.as_ref()?.address.as_ref()?;
    let host = &address.socket_address.as_ref()?.address;
    (!is_ip(host)).then(|| host.clone())
}

fn host_label(host_name: &str) -> Struct {
    let value = message!(StructValue {
        string_value: host_name
    });
    Struct {
        fields: vec![message!(StructField { key: "host", value })],
    }
}

/// Builds TLS settings that trust a target's CA file and present its client certificate. The target
/// must have a CA file, which both callers check.
fn socket_with_files(target: &Target, expected_name: Option<&str>) -> TransportSocket {
    let mut secrets = file_secrets(target, &str::to_owned).map(|secret| {
        message!(SdsConfig {
            name: secret.name,
            sds_config: ads()
        })
    });
    // The secret for the CA file comes first, and then the one for the client certificate, if any.
    let ca_secret = secrets.next();
    let client_certificate_secret = secrets.next();
    let matchers: Vec<_> = expected_name.into_iter().map(name_matcher).collect();
    let needs_tls13 = false;
    let mut context = base_context(needs_tls13);
    context.combined_validation_context = Some(message!(CombinedValidation {
        default_validation_context: message!(Validation {
            match_typed_subject_alt_names: matchers
        }),
        validation_context_sds_secret_config: ca_secret,
    }));
    context
        .tls_certificate_sds_secret_configs
        .extend(client_certificate_secret);
    let sni = expected_name.filter(|name| !is_ip(name));
    upstream_socket(context, sni.unwrap_or_default())
}

/// Matches a certificate that is issued for the host name or IP address `name`.
fn name_matcher(name: &str) -> SanMatcher {
    let san_type = if is_ip(name) {
        SanType::IpAddress
    } else {
        SanType::Dns
    };
    message!(SanMatcher {
        san_type,
        matcher: message!(StringMatcher { exact: name })
    })
}

/// Wraps the TLS settings of a cluster. Session resumption is off, so that each handshake verifies
/// a certificate.
fn upstream_socket(common_tls_context: CommonTls, sni: &str) -> TransportSocket {
    socket(
        message!(UpstreamTls {
            common_tls_context,
            sni,
            max_session_keys: 0
        })
        .packed(),
    )
}

fn socket(typed_config: Any) -> TransportSocket {
    message!(TransportSocket {
        name: "tls",
        typed_config
    })
}

/// Returns TLS settings that present the mesh certificate of `service`.
fn context_with_leaf(service: &str, needs_tls13: bool) -> CommonTls {
    let leaf = message!(SdsConfig {
        name: leaf_name(service),
        sds_config: ads()
    });
    CommonTls {
        tls_certificate_sds_secret_configs: vec![leaf],
        ..base_context(needs_tls13)
    }
}

/// Returns TLS settings that contain only the allowed protocol versions.
fn base_context(needs_tls13: bool) -> CommonTls {
    let oldest = if needs_tls13 {
        TlsProtocol::TlSv13
    } else {
        TlsProtocol::TlSv12
    };
    let tls_params = message!(TlsParameters {
        tls_minimum_protocol_version: oldest,
        tls_maximum_protocol_version: TlsProtocol::TlSv13,
    });
    message!(CommonTls { tls_params })
}

/// Accepts a peer whose certificate comes from the mesh's roots, and whose SPIFFE ID matches.
fn mesh_validation(matcher: StringMatcher) -> CombinedValidation {
    let peers = [message!(SanMatcher {
        san_type: SanType::Uri,
        matcher
    })];
    message!(CombinedValidation {
        default_validation_context: message!(Validation {
            match_typed_subject_alt_names: peers
        }),
        validation_context_sds_secret_config: message!(SdsConfig {
            name: ROOTS,
            sds_config: ads()
        }),
    })
}

fn leaf_name(service: &str) -> String {
    format!("leaf:{service}")
}
