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

pub async fn list(api: Arc<Api>, call: Call) -> Result<Reply, HttpError> {
    let mut used = api.security.tls.certificates();
    let mut signing_root = None;
    if api.config.role.server && api.config.security.signs_certificates {
        let roots = lookup::ask(&api, &Caller::Anonymous, query::ca_roots()).await?;
        let active = roots.iter().find(|root| root.active);
        let active =
            active.and_then(|root| CertificateInfo::parse_pem(root.root_cert.as_bytes()).pop());
        signing_root = active.map(|root| root.serial);
        let roots = roots
            .iter()
            .flat_map(|root| CertificateInfo::parse_pem(root.root_cert.as_bytes()));
        used.extend(roots.map(|info| UsedCertificate {
            usage: "auto_encrypt",
            is_ca: true,
            file: String::new(),
            info,
        }));
    }
    let mut others = api.membership.lan.members();
    others.retain(|member| {
        member.status != MemberStatus::Left && *member.name != *api.config.node.name
    });
    let expiring = others.iter().filter_map(|member| {
        Some((
            member.name.to_string(),
            member.tags.get(CERTIFICATE_END)?.to_owned(),
        ))
    });
    let certificates = used.into_iter().map(shown).collect();
    let list = Certificates {
        certificates,
        expiring_nodes: expiring.collect_map(),
    };
    let answer = CertificateListing::new(list, signing_root);
    Ok(Reply::json(&answer, api.layout(&call.params)))
}

fn shown(used: UsedCertificate) -> Certificate {
    let status = match used.warning_days(now_s()) {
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

pub async fn rotate(api: Arc<Api>, call: Call) -> Result<Reply, HttpError> {
    options::own_datacenter(&call.params, &api.config)?;
    match api
        .cluster
        .call(ServerCall::RotateRoot, call.caller)
        .await?
    {
        CallOutcome::Failed(message) => Err(HttpError::internal(message)),
        _ => Ok(Reply::done()),
    }
}
