//! Builds the bootstrap file that tells a gRPC program how to reach its agent, the xDS server.
//!
//! Source: gRPC proposals A27 and A65.

use serde::Serialize;

use super::envoy_file::{Node, NodeMetadata};
use super::{AgentLink, DirectNode};

#[derive(Serialize)]
pub struct GrpcBootstrap {
    xds_servers: [Server; 1],
    node: Node,
}

#[derive(Serialize)]
struct Server {
    server_uri: String,
    channel_creds: [Credentials; 1],
    server_features: [&'static str; 1],
}

#[derive(Serialize)]
#[serde(tag = "type", content = "config", rename_all = "snake_case")]
enum Credentials {
    Insecure,
    Tls {
        #[serde(skip_serializing_if = "String::is_empty")]
        ca_certificate_file: String,
        #[serde(skip_serializing_if = "String::is_empty")]
        certificate_file: String,
        #[serde(skip_serializing_if = "String::is_empty")]
        private_key_file: String,
    },
}

pub fn for_grpc(link: &AgentLink, node: DirectNode<'_>) -> GrpcBootstrap {
    let credentials = match link.tls.clone() {
        Some(tls) => Credentials::Tls {
            ca_certificate_file: tls.ca_file,
            certificate_file: tls.cert_file,
            private_key_file: tls.key_file,
        },
        None => Credentials::Insecure,
    };
    let server = Server {
        server_uri: link.address.replacen("unix://", "unix:", 1),
        channel_creds: [credentials],
        server_features: ["xds_v3"],
    };
    let metadata = if link.token.is_empty() {
        None
    } else {
        Some(NodeMetadata::Grpc {
            token: link.token.clone(),
        })
    };
    GrpcBootstrap {
        xds_servers: [server],
        node: node.with_metadata(metadata),
    }
}
