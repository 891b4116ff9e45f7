//! The certificates of load balancers that expire soon, or cannot be ordered or read.
//!
//! A balancer need not be an agent, so it reports them in a key. Its session holds that key, and
//! so the report ends with the balancer.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use tribune_api::time::GoTime;

use crate::facts::Facts;
use crate::finding::Finding;
use crate::report::ProblemKind::BalancerCertificate;
use crate::upkeep::{day_of, expiring};
use crate::viewer::Viewer;

/// Each key below it has a list of [`CertificateTrouble`] as JSON.
pub const REPORT_PREFIX: &str = "tribune/certificate-reports/";
/// A report has the certificates that expire first.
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

/// Balancers that share a certificate have one problem.
pub(crate) fn find(facts: &Facts, viewer: Viewer<'_>) -> Vec<Finding> {
    if !viewer.is_operator() {
        return Vec::new();
    }
    let mut by_name = BTreeMap::<String, Vec<(String, CertificateTrouble)>>::new();
    for row in facts.view.kv().under(&REPORT_PREFIX.into()).take(REPORTS_MAX) {
        let session = row.session().and_then(|id| facts.view.sessions().get(id));
        let Some(session) = session.filter(|_| row.value().len() <= REPORT_BYTES_MAX) else {
            continue;
        };
        let troubles: Vec<CertificateTrouble> =
            serde_json::from_slice(row.value()).unwrap_or_default();
        for trouble in troubles.into_iter().take(TROUBLES_MAX) {
            let node = session.node.as_str().to_owned();
            by_name.entry(trouble.name.clone()).or_default().push((node, trouble));
        }
    }
    by_name.values().filter_map(|reports| finding(reports, facts.now_ms)).collect()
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
    Some(finding.because(&worst.cause))
}
