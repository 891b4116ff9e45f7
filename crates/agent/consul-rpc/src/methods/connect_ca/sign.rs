//! Signs the requests that Consul's agents make for their services and for themselves. The URI in a
//! request selects `sign_for_service` or `sign_for_agent`, and both end in `finish_issuing`.
//!
//! Invariant: a signing request only states which identity is wanted. The server checks that
//! identity as it does for Tribune's agents, and writes the names itself. Only the public key is
//! copied from the request into the certificate.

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
use tribune_state::cluster_settings::SystemCommand;
use tribune_state::ids::is_same_datacenter;
use tribune_state::{Caller, Command, Index};

use super::current_roots;
use crate::Context;

/// This name is ignored when a Consul agent lists it in a certificate signing request, because the
/// server decides by itself whether to include it. The server adds it to every agent's certificate,
/// and never to a gateway's.
const LOCALHOST: &str = "localhost";

#[derive(Default, Deserialize)]
#[serde(default)]
pub(in crate::methods) struct SignArguments {
    #[serde(rename = "CSR")]
    pub signing_request: String,
}

/// A signed certificate, in the form that Consul's agents expect.
///
/// Source: the recordings in `testdata/`.
#[derive(Default, Serialize)]
#[serde(rename_all = "PascalCase")]
pub(in crate::methods) struct IssuedCertificate {
    serial_number: String,
    /// The certificate in PEM, followed by the intermediate certificates that lead to a root.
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

/// Signs the certificate of a service, or renews the certificate of the calling agent.
pub(super) async fn sign(context: Context, arguments: SignArguments) -> Result<Reply, RpcError> {
    let (uri, names) = parse_request(&context, &arguments.signing_request)?;
    // `ServiceIdentity::parse` accepts and ignores any namespace, so that is checked separately.
    let is_in_default_namespace = uri.contains("/ns/default/dc/");
    let issued = match ServiceIdentity::parse(&uri) {
        Some(identity) if is_in_default_namespace => {
            sign_for_service(&context, identity, names).await?
        }
        _ => sign_for_agent(&context, &uri, names).await?,
    };
    Reply::of(&issued)
}

/// Signs a certificate for an agent. A request for any other identity is refused.
pub(in crate::methods) async fn agent_certificate(
    context: &Context,
    signing_request: &str,
) -> Result<IssuedCertificate, RpcError> {
    let (uri, names) = parse_request(context, signing_request)?;
    sign_for_agent(context, &uri, names).await
}

/// Parses a signing request, and returns its single URI and its other requested names.
fn parse_request(context: &Context, pem: &str) -> Result<(String, RequestedNames), RpcError> {
    if context.api.membership.is_remote {
        return Err(RpcError::failed(
            "a server signs only for its own datacenter",
        ));
    }
    let mut names =
        RequestedNames::parse_pem(pem).map_err(|error| RpcError::failed(error.to_string()))?;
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
    let local_domain = roots.trust_domain;
    let local_datacenter = &context.api.config.node.datacenter;
    if trust_domain != local_domain || !is_same_datacenter(&datacenter, local_datacenter) {
        return Err(RpcError::failed(format!(
            "the signing request is for {trust_domain:.64} in {datacenter:.64}, but this CA signs \
             for {local_domain} in {local_datacenter}"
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
    let chain = pem + &trust.chain.concat();
    let (issued, service_uri) = finish_issuing(context, chain, index).await?;
    Ok(IssuedCertificate {
        service,
        service_uri,
        ..issued
    })
}

/// Normalizes the requested DNS names. An ingress gateway requests its hosts as they are written in
/// its configuration, which may include ports and trailing dots.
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

/// Returns the datacenter and the percent-encoded node name in an agent's identity, which has the
/// form `spiffe://TRUST_DOMAIN/agent/client/dc/DATACENTER/id/NODE`.
fn parse_agent_uri(uri: &str) -> Option<(&str, &str)> {
    let (_trust_domain, path) = uri.strip_prefix("spiffe://")?.split_once('/')?;
    let segments: Vec<&str> = path.split('/').collect();
    match *segments {
        ["agent", "client", "dc", datacenter, "id", node] => Some((datacenter, node)),
        _ => None,
    }
}

/// Signs the certificate of an agent. The trust domain in `uri` is ignored, because a new agent
/// cannot know it yet.
async fn sign_for_agent(
    context: &Context,
    uri: &str,
    mut names: RequestedNames,
) -> Result<IssuedCertificate, RpcError> {
    let Some((datacenter, node)) = parse_agent_uri(uri) else {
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

    remove_loopback_names(&mut names);
    // Consul's servers sign any DNS name, so an agent may ask for names that Tribune does not allow
    // in a client's certificate. Leave those names out but still sign, because a refusal would cut
    // the agent off when its current certificate expires.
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
            CallOutcome::Failed(reason) => Err(ControlError::Failed(reason)),
            _ => Err(ClusterError::UnknownRequest.into()),
        }
    });
    let Signature { pem, index, .. } = signed.await.map_err(|error| match error {
        ControlError::Failed(reason) => RpcError::Uncertified(reason),
        error => HttpError::from(error).into(),
    })?;
    let (issued, agent_uri) = finish_issuing(context, pem, index).await?;

    context
        .home
        .membership
        .lan
        .refused
        .note_signed(context.peer.address.ip());
    if !left_out.is_empty() {
        warn_of_left_out_names(&node, &left_out);
    }
    Ok(IssuedCertificate {
        agent: node,
        agent_uri,
        ..issued
    })
}

/// Removes `localhost` and the loopback addresses from an agent's requested names, because the
/// server adds them to the certificate anyway.
fn remove_loopback_names(names: &mut RequestedNames) {
    names.dns_names.retain(|name| name != LOCALHOST);
    names
        .addresses
        .retain(|address| !matches!(address.to_string().as_str(), "127.0.0.1" | "::1"));
}

fn warn_of_left_out_names(node: &str, left_out: &[String]) {
    let names = format!("{left_out:?}");
    tracing::warn!(
        node,
        left_out = format!("{names:.512}"),
        "signed the certificate of a Consul agent without some of its names, because they could \
         pass for a server or are not plain DNS names. HTTPS clients cannot reach the agent by \
         them: remove them from auto_encrypt.dns_san, or give HTTPS a cert_file"
    );
}

/// Builds the reply for a certificate that was signed at the Raft index `signed_at`. Also returns
/// the certificate's URI.
async fn finish_issuing(
    context: &Context,
    chain: String,
    signed_at: Index,
) -> Result<(IssuedCertificate, String), RpcError> {
    // A Consul agent passes a renewed certificate to its proxies only if its `modify_index` is
    // higher than that of the old one. Signing is not a write in Tribune, so advance the Raft index
    // with an empty write.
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
    // A Consul agent uses a renewed certificate only if its `modify_index` is higher than that of
    // the old one. The `Barrier` write above has advanced the Raft index to at least `issued_at`,
    // so the next certificate will get a higher `modify_index` than this one.
    let issued_at = signed_at.0 + 1;
    let issued = IssuedCertificate {
        serial_number: leaf.serial,
        chain,
        valid_after: GoTime::from_unix_secs(leaf.not_before_s),
        valid_before: GoTime::from_unix_secs(leaf.not_after_s),
        create_index: issued_at,
        modify_index: issued_at,
        ..IssuedCertificate::default()
    };
    Ok((issued, leaf.uris.concat()))
}
