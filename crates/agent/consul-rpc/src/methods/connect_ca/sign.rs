//! Signs the requests that Consul's agents make for their services and for themselves.
//!
//! Invariant: a request only says which identity is wanted. The server checks it as for Tribune's
//! agents and writes the names itself, so that nothing but the key enters the certificate.

use percent_encoding::percent_decode_str;
use serde::{Deserialize, Serialize};
use tribune_api::time::GoTime;
use tribune_cluster::server_call::{CallOutcome, LeafRequest, ServerCall};
use tribune_cluster::{ClusterError, Write};
use tribune_consul_wire::{Reply, RpcError};
use tribune_http_api::HttpError;
use tribune_mesh_control::ControlError;
use tribune_mesh_control::leaves::{self, Signature};
use tribune_mesh_model::WILDCARD;
use tribune_mesh_model::identity::ServiceIdentity;
use tribune_pki::built_in::{CertificateRequest, may_be_of_client};
use tribune_pki::{CertificateInfo, RequestedNames};
use tribune_state::ids::is_same_datacenter;
use tribune_state::system::SystemCommand;
use tribune_state::{Caller, Command, Index};

use super::current_roots;
use crate::Context;

/// Every agent's certificate has this name, and no gateway's does.
const LOCALHOST: &str = "localhost";

#[derive(Default, Deserialize)]
#[serde(default)]
pub(in crate::methods) struct SignArguments {
    #[serde(rename = "CSR")]
    pub signing_request: String,
}

/// Source: the recordings in `testdata/`.
#[derive(Default, Serialize)]
#[serde(rename_all = "PascalCase")]
pub(in crate::methods) struct IssuedCertificate {
    serial_number: String,
    /// The certificate, and those that lead to a root.
    #[serde(rename = "CertPEM")]
    chain: String,
    service: String,
    #[serde(rename = "ServiceURI")]
    service_uri: String,
    agent: String,
    #[serde(rename = "AgentURI")]
    agent_uri: String,
    valid_after: GoTime,
    valid_before: GoTime,
    create_index: u64,
    modify_index: u64,
}

/// An agent renews its own certificate with this method too.
pub(super) async fn sign(context: Context, arguments: SignArguments) -> Result<Reply, RpcError> {
    let (uri, names) = requested(&context, &arguments.signing_request)?;
    let issued = match ServiceIdentity::parse(&uri) {
        Some(identity) if uri.contains("/ns/default/dc/") => {
            sign_for_service(&context, identity, names).await?
        }
        _ => sign_for_agent(&context, &uri, names).await?,
    };
    Reply::of(&issued)
}

/// The same for a request that must be for an agent.
pub(in crate::methods) async fn agent_certificate(
    context: &Context,
    signing_request: &str,
) -> Result<IssuedCertificate, RpcError> {
    let (uri, names) = requested(context, signing_request)?;
    sign_for_agent(context, &uri, names).await
}

/// The only URI of a request, and its other names.
fn requested(context: &Context, pem: &str) -> Result<(String, RequestedNames), RpcError> {
    if context.api.membership.is_remote {
        return Err(RpcError::failed(
            "a server signs only for its own datacenter",
        ));
    }
    let mut names =
        RequestedNames::parse_pem(pem).map_err(|why| RpcError::failed(why.to_string()))?;
    match names.uris.pop() {
        Some(uri) if names.uris.is_empty() => Ok((uri, names)),
        _ => Err(RpcError::failed(
            "the signing request must have exactly one URI",
        )),
    }
}

async fn sign_for_service(
    context: &Context,
    identity: ServiceIdentity,
    names: RequestedNames,
) -> Result<IssuedCertificate, RpcError> {
    let ServiceIdentity {
        trust_domain,
        datacenter,
        service,
    } = identity;
    let (_, roots) = current_roots(context).await?;
    let own_domain = roots.trust_domain;
    let own_datacenter = &context.api.config.node.datacenter;
    if trust_domain != own_domain || !is_same_datacenter(&datacenter, own_datacenter) {
        return Err(RpcError::failed(format!(
            "the signing request is for {trust_domain:.64} in {datacenter:.64}, but this CA signs \
             for {own_domain} in {own_datacenter}"
        )));
    }
    if !names.addresses.is_empty() {
        return Err(RpcError::failed(
            "the certificate of a service cannot have an IP address",
        ));
    }
    let request = LeafRequest {
        service: service.clone(),
        host_names: host_names(&names.dns_names),
        signing_request: names.der,
    };
    let control = context.api.mesh();
    let signed = leaves::sign_request(&control, &context.caller, &request).await;
    let Signature { pem, trust, index } = signed.map_err(HttpError::from)?;
    let (issued, service_uri) = issued(context, pem + &trust.chain.concat(), index).await?;
    Ok(IssuedCertificate {
        service,
        service_uri,
        ..issued
    })
}

/// An ingress gateway asks for its hosts as they are written, with ports and final dots.
fn host_names(requested: &[String]) -> Vec<String> {
    let hosts = requested.iter().filter_map(|name| name.split(':').next());
    let mut hosts: Vec<_> = hosts
        .map(|host| host.trim_end_matches('.').to_lowercase())
        .collect();
    hosts.retain(|host| ![LOCALHOST, WILDCARD].contains(&host.as_str()));
    hosts.sort();
    hosts.dedup();
    hosts
}

/// A new agent cannot know the trust domain yet, so that of the URI does not count.
async fn sign_for_agent(
    context: &Context,
    uri: &str,
    mut names: RequestedNames,
) -> Result<IssuedCertificate, RpcError> {
    let parts: Vec<_> = uri.split('/').collect();
    let [
        "spiffe:",
        "",
        _,
        "agent",
        "client",
        "dc",
        datacenter,
        "id",
        node,
    ] = *parts
    else {
        return Err(RpcError::failed(format!(
            "this CA cannot sign for the identity \"{uri:.256}\" here"
        )));
    };
    if !context.api.config.security.signs_certificates {
        return Err(RpcError::Uncertified(
            "this server signs no certificates for agents: set auto_encrypt.allow_tls = true"
                .into(),
        ));
    }
    let node = percent_decode_str(node).decode_utf8_lossy().into_owned();
    // The server adds these itself.
    names.dns_names.retain(|name| name != LOCALHOST);
    names
        .addresses
        .retain(|address| !["127.0.0.1", "::1"].contains(&&*address.to_string()));
    // Consul's servers sign any name. A refusal would cut the agent off when its certificate ends.
    let (dns_names, left_out): (Vec<_>, Vec<_>) = names
        .dns_names
        .into_iter()
        .partition(|name| may_be_of_client(name));
    let request = CertificateRequest {
        node: node.clone(),
        datacenter: datacenter.to_owned(),
        caller: context.caller.clone(),
        new_node: None,
        signing_request: names.der,
        dns_names,
        addresses: names.addresses,
    };
    let signed = leaves::await_signature(|| async {
        let call = ServerCall::SignAgent(request.clone().into());
        match context.api.cluster.call(call, Caller::Server).await? {
            CallOutcome::Mesh(outcome) => Ok(outcome),
            CallOutcome::Failed(why) => Err(ControlError::Failed(why)),
            _ => Err(ClusterError::UnknownRequest.into()),
        }
    });
    let Signature { pem, index, .. } = signed.await.map_err(|error| match error {
        ControlError::Failed(why) => RpcError::Uncertified(why),
        error => HttpError::from(error).into(),
    })?;
    let (issued, agent_uri) = issued(context, pem, index).await?;
    context
        .home
        .membership
        .lan
        .refused
        .note_signed(context.peer.address.ip());
    if !left_out.is_empty() {
        tracing::warn!(
            node,
            left_out = format!("{:.512}", format!("{left_out:?}")),
            "signed the certificate of a Consul agent without some of its names, because they \
             could pass for a server or are not plain DNS names. HTTPS clients cannot reach the \
             agent by them: remove them from auto_encrypt.dns_san, or give HTTPS a cert_file"
        );
    }
    Ok(IssuedCertificate {
        agent: node,
        agent_uri,
        ..issued
    })
}

/// The reply for a certificate that was signed at this index, and its URI.
///
/// An agent passes a renewed certificate to its proxies only if the index has risen. A signature is
/// not a write here, so an empty one follows it.
async fn issued(
    context: &Context,
    chain: String,
    signed_at: Index,
) -> Result<(IssuedCertificate, String), RpcError> {
    let barrier = Command::System(SystemCommand::Barrier);
    context
        .api
        .cluster
        .propose(barrier, Write::of_server())
        .await?;
    let leaf = CertificateInfo::parse_pem(chain.as_bytes())
        .into_iter()
        .next();
    let leaf = leaf.ok_or(ClusterError::UnknownRequest)?;
    let issued = IssuedCertificate {
        serial_number: leaf.serial,
        chain,
        valid_after: GoTime::from_unix_secs(leaf.not_before_s),
        valid_before: GoTime::from_unix_secs(leaf.not_after_s),
        create_index: signed_at.0 + 1,
        modify_index: signed_at.0 + 1,
        ..IssuedCertificate::default()
    };
    Ok((issued, leaf.uris.concat()))
}
