//! The troubles of load balancers: certificates that expire soon or cannot be ordered or read, and
//! routes that do not work.
//!
//! A balancer need not be an agent, so it reports them in a key. Its session holds that key, and
//! so the report ends with the balancer.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use tribune_api::time::GoTime;
use tribune_sorted::SortedMap;

use crate::access::Viewer;
use crate::facts::Facts;
use crate::finding::{Dependency, Finding};
use crate::report::ProblemKind::{BalancerCertificate, BalancerFailing, BalancerTags};
use crate::report::{Reason, Severity};
use crate::rules::{day_of, expiring};

/// Each key below it has JSON: a list of [`CertificateTrouble`], or a [`RoutingReport`]. Earlier
/// servers skip whatever is not a list.
pub const REPORT_PREFIX: &str = "tribune/certificate-reports/";
/// A report has the certificates that expire first, or the first services by name.
pub const TROUBLES_MAX: usize = 50;
/// Every round of the diagnosis reads the reports, so they must be few and small.
const REPORTS_MAX: usize = 200;
const REPORT_BYTES_MAX: usize = 128 << 10;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct CertificateTrouble {
    /// The host, or the file.
    pub name: String,
    /// None if there is no certificate.
    pub expires: Option<GoTime>,
    pub cause: String,
}

/// What keeps a front door from serving its routes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct RoutingReport {
    /// The address of its first listener.
    pub balancer: String,
    /// Why requests fail.
    pub failures: Vec<String>,
    /// Why its routes, instances or certificate for the mesh may be out of date.
    pub delays: Vec<String>,
    /// Maps each service to the reason why one of its routes is closed, or why a route or an
    /// instance is left out.
    pub refused_tags: BTreeMap<String, String>,
}

/// Balancers that share a certificate, or refuse the tags of one service, have one problem.
pub(crate) fn find(facts: &Facts, viewer: Viewer<'_>) -> Vec<Finding> {
    if !viewer.is_operator() {
        return Vec::new();
    }
    let mut by_name = SortedMap::<String, Vec<(String, CertificateTrouble)>>::new();
    let mut by_service = SortedMap::<String, Finding>::new();
    let mut failing = SortedMap::<String, Finding>::new();
    for row in facts
        .view
        .kv()
        .under(&REPORT_PREFIX.into())
        .take(REPORTS_MAX)
    {
        let session = row.session().and_then(|id| facts.view.sessions().get(id));
        let Some(session) = session.filter(|_| row.value().len() <= REPORT_BYTES_MAX) else {
            continue;
        };
        let node = session.node.as_str();
        if row.value().starts_with(b"{") {
            let report: RoutingReport = serde_json::from_slice(row.value()).unwrap_or_default();
            failing.extend(failure(&report, node).map(|finding| (finding.key.clone(), finding)));
            for (service, cause) in report.refused_tags.into_iter().take(TROUBLES_MAX) {
                let finding = by_service.entry(service);
                let finding = finding.or_insert_with_key(|service| refusal(service, node, &cause));
                finding.nodes.insert(node.to_owned());
            }
            continue;
        }
        let troubles: Vec<CertificateTrouble> =
            serde_json::from_slice(row.value()).unwrap_or_default();
        for trouble in troubles.into_iter().take(TROUBLES_MAX) {
            by_name
                .entry(trouble.name.clone())
                .or_default()
                .push((node.to_owned(), trouble));
        }
    }
    let of_certificates = by_name
        .values()
        .filter_map(|reports| finding(reports, facts.now_ms));
    of_certificates
        .chain(failing.into_values())
        .chain(by_service.into_values())
        .collect()
}

fn failure(report: &RoutingReport, node: &str) -> Option<Finding> {
    let RoutingReport {
        balancer,
        failures,
        delays,
        ..
    } = report;
    let causes: Vec<_> = failures.iter().chain(delays).map(String::as_str).collect();
    if causes.is_empty() {
        return None;
    }
    let mut finding = Finding::warning(BalancerFailing, &format!("{node}/{balancer}"));
    finding.severity = Severity::critical_if(!failures.is_empty());
    node.clone_into(&mut finding.subject.node);
    finding.nodes.insert(node.to_owned());
    finding.breaks.push(Dependency::balancers_on(node));
    let error = format!("{balancer}: {}", causes.join("; "));
    Some(finding.because(Reason::BalancerError).with_error(&error))
}

/// Any service can have a wrong tag, which must not page anybody.
fn refusal(service: &str, node: &str, cause: &str) -> Finding {
    let mut finding = Finding::warning(BalancerTags, service);
    service.clone_into(&mut finding.subject.service);
    node.clone_into(&mut finding.subject.node);
    finding.because(Reason::TagsRefused).with_error(cause)
}

fn finding(reports: &[(String, CertificateTrouble)], now_ms: u64) -> Option<Finding> {
    let urgency = |trouble: &CertificateTrouble| (trouble.expires.is_none(), trouble.expires);
    let (node, worst) = reports.iter().min_by_key(|(_, trouble)| urgency(trouble))?;
    let mut finding = match worst.expires {
        Some(expires) => expiring(BalancerCertificate, &day_of(expires), now_ms),
        // Any service can name a host that does not exist, which must not page anybody.
        None => Finding::warning(BalancerCertificate, ""),
    };
    finding.key.clone_from(&worst.name);
    finding.subject.certificate.clone_from(&worst.name);
    finding.subject.node.clone_from(node);
    finding.nodes = reports.iter().map(|(node, _)| node.clone()).collect();
    finding
        .breaks
        .push(Dependency::Certificate(worst.name.clone()));
    Some(
        finding
            .because(Reason::CertificateError)
            .with_error(&worst.cause),
    )
}
