//! The link from a proxy to its agent's gRPC port: an address, an ACL token and TLS settings. This
//! file converts a link to the parts of Envoy's bootstrap file that describe it, and back.
//!
//! The address and the TLS settings go into a cluster, which is Envoy's term for a destination. The
//! token goes into the settings of ADS, the gRPC stream on which Envoy gets its configuration.

use std::net::IpAddr;

use tribune_api::address::host_and_port;
use tribune_ordering::CollectOrdered as _;

use super::envoy_file::*;
use crate::messages::{self, split_address};

/// The name of the Envoy cluster that leads to the agent.
const AGENT_CLUSTER: &str = "local_agent";

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AgentLink {
    /// A host and a port, or `unix://` and a path.
    pub address: String,
    /// The ACL token, or an empty string to use the agent's default token.
    pub token: String,
    pub tls: Option<LinkTls>,
}

/// The TLS settings of the connection to the agent. An empty string means that a field is not set.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LinkTls {
    /// Envoy gets the CA's certificates inline, since its container may lack the file.
    pub ca_pem: String,
    pub ca_file: String,
    pub cert_file: String,
    pub key_file: String,
    pub server_name: String,
}

/// The proxy id and the agent connection, as read back from a bootstrap file of `connect envoy`.
#[derive(Debug, PartialEq, Eq)]
pub struct BootstrappedProxy {
    pub id: String,
    pub link: AgentLink,
}

/// Why a text cannot be read as a bootstrap file of `connect envoy`.
#[derive(Debug, thiserror::Error)]
pub enum ForeignBootstrap {
    #[error(transparent)]
    NotJson(serde_json::Error),
    #[error("it is not the output of `connect envoy -bootstrap`")]
    OtherContent,
}

impl BootstrappedProxy {
    /// Parses the output of `connect envoy -bootstrap`.
    ///
    /// # Errors
    /// Fails if the text is not JSON, or is not such a bootstrap file.
    pub fn parse(text: &str) -> Result<BootstrappedProxy, ForeignBootstrap> {
        let file: LinkParts = serde_json::from_slice(text.as_bytes()).map_err(|error| {
            if error.is_data() {
                ForeignBootstrap::OtherContent
            } else {
                ForeignBootstrap::NotJson(error)
            }
        })?;
        let cluster = find_agent_cluster(file.static_resources.clusters)
            .ok_or(ForeignBootstrap::OtherContent)?;

        // Each of these arrays has exactly one element.
        let [group] = cluster.load_assignment.endpoints;
        let [agent] = group.lb_endpoints;
        let [service] = file.dynamic_resources.ads_config.grpc_services;

        let token_header = service.initial_metadata.into_iter().next();
        let link = AgentLink {
            address: address_text(agent.endpoint.address),
            token: token_header.map(|header| header.value).unwrap_or_default(),
            tls: cluster
                .transport_socket
                .map(|socket| socket.typed_config.settings.into()),
        };
        Ok(BootstrappedProxy {
            id: file.node.id,
            link,
        })
    }
}

fn find_agent_cluster(clusters: Vec<GeneratedOrCustom<Cluster>>) -> Option<Cluster> {
    clusters.into_iter().find_map(|cluster| match cluster {
        GeneratedOrCustom::Own(cluster) if cluster.name == AGENT_CLUSTER => Some(cluster),
        _ => None,
    })
}

impl AgentLink {
    /// Returns the settings of the gRPC stream on which Envoy gets its configuration.
    pub(super) fn envoy_ads(&self) -> AdsConfig {
        // By default, Envoy may wait 30 seconds before it notices that the agent is back.
        let retry_back_off = BackOff {
            base_interval: "0.250s",
            max_interval: "3s",
        };
        let token = Metadata {
            key: "x-consul-token".to_owned(),
            value: self.token.clone(),
        };
        let envoy_grpc = EnvoyGrpc {
            cluster_name: AGENT_CLUSTER,
            retry_policy: RetryPolicy { retry_back_off },
        };
        AdsConfig {
            api_type: "DELTA_GRPC",
            transport_api_version: "V3",
            set_node_on_first_message_only: true,
            grpc_services: [GrpcService {
                initial_metadata: vec![token],
                envoy_grpc,
            }],
        }
    }

    /// Returns the Envoy cluster that connects to the agent over HTTP/2.
    pub(super) fn envoy_cluster(&self) -> Cluster {
        let connection_keepalive = Keepalive {
            interval: "30s",
            timeout: "20s",
        };
        let http2_protocol_options = Http2Options {
            connection_keepalive,
        };
        let options = Typed {
            type_url: messages::UpstreamHttp::TYPE_URL.to_owned(),
            settings: HttpOptions {
                explicit_http_config: ExplicitHttp {
                    http2_protocol_options,
                },
            },
        };
        let socket =
            |tls: &LinkTls| Extension::new("tls", messages::UpstreamTls::TYPE_URL, tls.into());
        Cluster {
            typed_extension_protocol_options: [(messages::HTTP_OPTIONS, options)]
                .into_iter()
                .collect_map(),
            transport_socket: self.tls.as_ref().map(socket),
            ..cluster(AGENT_CLUSTER, &self.address)
        }
    }
}

impl From<&LinkTls> for UpstreamTls {
    fn from(tls: &LinkTls) -> UpstreamTls {
        let server_name_as = |san_type| SanMatcher {
            san_type,
            matcher: ExactText {
                exact: tls.server_name.clone(),
            },
        };
        let mut expected_names = Vec::new();
        if !tls.server_name.is_empty() {
            expected_names.push(server_name_as("DNS"));
            expected_names.push(server_name_as("IP_ADDRESS"));
        }
        let mut tls_certificates = Vec::new();
        if !tls.cert_file.is_empty() {
            tls_certificates.push(TlsCertificate {
                certificate_chain: FileName {
                    filename: tls.cert_file.clone(),
                },
                private_key: FileName {
                    filename: tls.key_file.clone(),
                },
            });
        }

        let common_tls_context = CommonTls {
            validation_context: Validation {
                trusted_ca: InlineText {
                    inline_string: tls.ca_pem.clone(),
                },
                match_typed_subject_alt_names: expected_names,
            },
            tls_params: TlsParameters {
                tls_maximum_protocol_version: "TLSv1_3",
            },
            tls_certificates,
        };
        UpstreamTls {
            sni: tls.server_name.clone(),
            common_tls_context,
        }
    }
}

impl From<UpstreamTls> for LinkTls {
    fn from(tls: UpstreamTls) -> LinkTls {
        let context = tls.common_tls_context;
        let certificate = context
            .tls_certificates
            .into_iter()
            .next()
            .unwrap_or_default();
        LinkTls {
            ca_pem: context.validation_context.trusted_ca.inline_string,
            ca_file: String::new(),
            cert_file: certificate.certificate_chain.filename,
            key_file: certificate.private_key.filename,
            server_name: tls.sni,
        }
    }
}

/// Returns an Envoy cluster whose only endpoint is `target`: a host and port, or a `unix://` path.
pub(super) fn cluster(name: &str, target: &str) -> Cluster {
    let (host, _port) = split_address(target);
    let needs_no_dns = target.starts_with("unix://") || host.parse::<IpAddr>().is_ok();
    let endpoint = LbEndpoint {
        endpoint: Addressed {
            address: address(target),
        },
    };
    Cluster {
        name: name.to_owned(),
        discovery: if needs_no_dns { "STATIC" } else { "STRICT_DNS" },
        dns_lookup_family: "V4_PREFERRED",
        load_assignment: Assignment {
            cluster_name: name.to_owned(),
            endpoints: [EndpointGroup {
                lb_endpoints: [endpoint],
            }],
        },
        typed_extension_protocol_options: Default::default(),
        transport_socket: None,
    }
}

/// Converts `host:port` or a `unix://` path to Envoy's form of an address.
pub(super) fn address(text: &str) -> Address {
    if let Some(path) = text.strip_prefix("unix://") {
        return Address::Pipe(Path {
            path: path.to_owned(),
        });
    }
    let (host, port_value) = split_address(text);
    Address::SocketAddress {
        address: host.to_owned(),
        port_value,
    }
}

/// Converts Envoy's form of an address to `host:port` or a `unix://` path.
fn address_text(address: Address) -> String {
    match address {
        Address::SocketAddress {
            address: host,
            port_value,
        } => host_and_port(&host, port_value),
        Address::Pipe(Path { path }) => format!("unix://{path}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::bootstrap::{DirectNode, for_edge};

    #[test]
    fn a_bootstrap_gives_its_link_back() {
        let tls = LinkTls {
            ca_pem: "pem".into(),
            cert_file: "cert".into(),
            key_file: "key".into(),
            server_name: "agent".into(),
            ..LinkTls::default()
        };
        for (address, tls) in [("[::1]:8503", Some(tls)), ("unix://grpc.sock", None)] {
            let link = AgentLink {
                address: address.into(),
                token: "t".into(),
                tls,
            };
            let file = for_edge(
                &link,
                DirectNode {
                    id: "web",
                    zone: "",
                },
                "19000",
                &[],
            )
            .unwrap();
            let read = BootstrappedProxy::parse(&serde_json::to_string(&file).unwrap());
            assert_eq!(
                read.unwrap(),
                BootstrappedProxy {
                    id: "web".into(),
                    link
                }
            );
        }
        assert!(matches!(
            BootstrappedProxy::parse("{}"),
            Err(ForeignBootstrap::OtherContent)
        ));
    }
}
