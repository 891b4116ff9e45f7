//! `AutoEncrypt.Sign`: issues an agent's first certificate, and lists the CAs that it should trust.
//!
//! The agent later renews the certificate with `ConnectCA.Sign`. It verifies servers against the
//! configured CA.
//! Source: the replies of a Consul 1.8.7 server.

use serde::Serialize;
use tribune_api::connect::CaRoots;
use tribune_consul_wire::{QueryMeta, Reply, RpcError};

use super::connect_ca::current_roots;
use super::connect_ca::sign::{IssuedCertificate, SignArguments, agent_certificate};
use crate::Context;
use crate::table::{Method, method};

pub(super) static METHODS: &[Method] = &[method!(Write, "AutoEncrypt.Sign", sign)];

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct SignedReply {
    issued_cert: IssuedCertificate,
    /// The roots of the mesh's own CA.
    #[serde(rename = "ConnectCARoots")]
    built_in_cas: IndexedRoots,
    /// The CA certificates from this server's TLS configuration.
    #[serde(rename = "ManualCARoots")]
    configured_cas: Vec<String>,
    verify_server_hostname: bool,
}

/// The CA roots together with their index, from which the agent starts to watch them for changes.
#[derive(Serialize)]
struct IndexedRoots {
    #[serde(flatten)]
    meta: QueryMeta,
    #[serde(flatten)]
    roots: CaRoots,
}

async fn sign(context: Context, arguments: SignArguments) -> Result<Reply, RpcError> {
    let issued_cert = agent_certificate(&context, &arguments.signing_request).await?;
    let (meta, roots) = current_roots(&context).await?;
    let tls = context.home.security.tls.clone();
    let configured_cas = context
        .home
        .long_work
        .run(async move { tls.configured_cas() })
        .await?;
    Reply::of(&SignedReply {
        issued_cert,
        built_in_cas: IndexedRoots { meta, roots },
        configured_cas,
        verify_server_hostname: context.home.config.rpc_tls.verify_server_hostname,
    })
}
