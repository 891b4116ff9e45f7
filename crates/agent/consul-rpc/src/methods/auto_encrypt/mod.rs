//! `AutoEncrypt.Sign`: the first certificate of an agent, and the CAs that it is to trust.
//!
//! The agent renews it with `ConnectCA.Sign`. It checks servers against the configured CA.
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
    #[serde(rename = "ConnectCARoots")]
    built_in_cas: IndexedRoots,
    #[serde(rename = "ManualCARoots")]
    configured_cas: Vec<String>,
    verify_server_hostname: bool,
}

/// The agent's watch of the roots begins at this index.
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
    Reply::of(&SignedReply {
        issued_cert,
        built_in_cas: IndexedRoots { meta, roots },
        configured_cas: context
            .home
            .long_work
            .run(async move { tls.configured_cas() })
            .await?,
        verify_server_hostname: context.home.config.rpc_tls.verify_server_hostname,
    })
}
