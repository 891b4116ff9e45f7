//! `/v1/operator/certificates`: when this agent's certificates expire, and the rotation of the
//! built-in CA. Consul has no such routes.

use std::sync::Arc;

use tribune_api::operator::keys::{Certificate, CertificateListing, Certificates};
use tribune_api::time::GoTime;
use tribune_base::clock::now_s;
use tribune_certificates::expiry::UsedCertificate;
use tribune_cluster::server_call::{CallOutcome, ServerCall};
use tribune_gossip::MemberStatus;
use tribune_http_api::{Api, Call, HttpError, lookup, options};
use tribune_http_server::Reply;
use tribune_ordering::CollectOrdered as _;
use tribune_pki::CertificateInfo;
use tribune_replica::agents::CERTIFICATE_END;
use tribune_state::{Caller, query};

/// Lists this agent's certificates, and the other nodes that have one which expires soon. A server
/// that signs the certificates of agents also lists the roots of the built-in CA.
pub async fn list(api: Arc<Api>, call: Call) -> Result<Reply, HttpError> {
    let mut in_use = api.security.tls.certificates();
    let mut signing_root_serial = None;
    if api.config.role.server && api.config.security.signs_certificates {
        let roots = lookup::ask(&api, &Caller::Anonymous, query::ca_roots()).await?;
        if let Some(active_root) = roots.iter().find(|root| root.active) {
            let certificate = CertificateInfo::parse_pem(active_root.root_cert.as_bytes()).pop();
            signing_root_serial = certificate.map(|info| info.serial);
        }
        let root_certificates = roots
            .iter()
            .flat_map(|root| CertificateInfo::parse_pem(root.root_cert.as_bytes()));
        in_use.extend(root_certificates.map(|info| UsedCertificate {
            usage: "auto_encrypt",
            is_ca: true,
            file: String::new(),
            info,
        }));
    }

    let mut other_members = api.membership.lan.members();
    other_members.retain(|member| {
        member.status != MemberStatus::Left && *member.name != *api.config.node.name
    });
    // A member has the gossip tag `CERTIFICATE_END` only while a certificate is about to expire.
    let expiring_nodes = other_members.iter().filter_map(|member| {
        let expiry_date = member.tags.get(CERTIFICATE_END)?;
        Some((member.name.to_string(), expiry_date.to_owned()))
    });

    let list = Certificates {
        certificates: in_use.into_iter().map(to_api_certificate).collect(),
        expiring_nodes: expiring_nodes.collect_map(),
    };
    let answer = CertificateListing::new(list, signing_root_serial);
    Ok(Reply::json(&answer, api.layout(&call.params)))
}

fn to_api_certificate(used: UsedCertificate) -> Certificate {
    // The days until expiry, or `None` if it is too early for a warning.
    let days_left = used.warning_days(now_s());
    let status = match days_left {
        None => "ok",
        Some(0) => "expired",
        Some(_) => "expires soon",
    };
    Certificate {
        usage: used.usage.to_owned(),
        is_ca: used.is_ca,
        subject: used.info.subject,
        issuer: used.info.issuer,
        serial_number: used.info.serial,
        file: used.file,
        not_after: GoTime::from_unix_secs(used.info.not_after_s),
        status: status.to_owned(),
    }
}

/// Replaces the root of the built-in CA.
pub async fn rotate(api: Arc<Api>, call: Call) -> Result<Reply, HttpError> {
    options::own_datacenter(&call.params, &api.config)?;
    match api
        .cluster
        .call(ServerCall::RotateRoot, call.caller)
        .await?
    {
        CallOutcome::Failed(message) => Err(HttpError::rejected(message)),
        _ => Ok(Reply::done()),
    }
}
