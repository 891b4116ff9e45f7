//! Decides which certificates follow a leaf after a rotation or a move of the primary.
//!
//! Invariant: a new leaf leads to a root that every datacenter has, even one that is cut off.

use tribune_state::connect::{CaRoot, PublicCaRoot, Trust};

use crate::CaSite;
use crate::datacenters::{self, PrimaryReport, WanDatacenters};
use crate::site::made_at_s;

/// The start of the name in a secondary datacenter's certificate.
pub const INTERMEDIATE_NAME_START: &str = "sec-";
/// webpki follows six certificates above a leaf, and a secondary's intermediate is one of them.
pub const CROSS_SIGNATURES_MAX: usize = 5;

/// A rotation would leave these datacenters unable to verify new certificates.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "cannot replace the root: calls to and from these datacenters would fail, because they have \
     not learned the current root: {}. Wait until they answer, or remove a lost datacenter with \
     `tribune operator remove-datacenter`",
    .0.join(", ")
)]
pub struct LaggingDatacenters(pub Vec<String>);

/// Returns the certificates that will lead from a new root to the earlier ones, as one PEM text.
/// `cross_signature` is the new root, signed by the active one.
///
/// # Errors
/// If the chain would no longer lead to a root that some datacenter has.
pub fn plan_rotation(
    site: CaSite<'_>,
    wan: &WanDatacenters,
    cross_signature: String,
) -> Result<String, LaggingDatacenters> {
    let own = Trust::of_own_roots(site.view.connect());
    let mut chain = vec![cross_signature];
    chain.extend(own.chain.iter().cloned());
    // A signature by a retired root is of no use.
    while chain.len() > 1
        && chain
            .last()
            .is_some_and(|pem| issuer(site, pem, &own).is_none())
    {
        chain.pop();
    }
    // The chain of a promoted root begins with a former intermediate, which may not sign a CA.
    let is_promoted = own.active().is_some_and(|root| is_of_promotion(site, root));
    let length_max = if is_promoted { 1 } else { CROSS_SIGNATURES_MAX };
    let is_cut_short = chain.len() > length_max;
    chain.truncate(length_max);
    if is_cut_short && site.owns_mesh_roots() {
        let lagging = unreached_datacenters(site, wan, &chain, &own);
        if !lagging.is_empty() {
            return Err(LaggingDatacenters(lagging));
        }
    }
    Ok(chain.concat())
}

/// The datacenters that have confirmed none of the roots to which `chain` leads.
fn unreached_datacenters(
    site: CaSite<'_>,
    wan: &WanDatacenters,
    chain: &[String],
    trust: &Trust,
) -> Vec<String> {
    let issuers = chain.iter().filter_map(|pem| issuer(site, pem, trust));
    let reached: Vec<&String> = issuers.map(|root| &root.id).collect();
    let mut unreached = datacenters::known(site, wan);
    unreached.retain(|_, confirmed| confirmed.as_ref().is_none_or(|id| !reached.contains(&id)));
    unreached.into_keys().collect()
}

/// Checks that a secondary may replace its own root. Its new key needs a new intermediate, which
/// comes from the primary's active root.
///
/// # Errors
/// If that root may be from a promotion, and another datacenter lacks it.
pub fn check_new_key(
    site: CaSite<'_>,
    received: PrimaryReport<'_>,
) -> Result<(), LaggingDatacenters> {
    let our_trust = site.view.trust();
    let primary_root = our_trust
        .active()
        .filter(|root| received.report.active.as_ref() == Some(&root.id));
    let leads_to_earlier_roots = primary_root.is_some_and(|root| !is_of_promotion(site, root));
    let lagging = received.report.lagging_except(received.secondary);
    if leads_to_earlier_roots || lagging.is_empty() {
        return Ok(());
    }
    Err(LaggingDatacenters(lagging))
}

/// The chain with which a secondary may go on signing; none if it needs a new certificate.
/// `is_awaited` says whether another datacenter may still lack the primary's active root.
pub fn reusable_chain(
    site: CaSite<'_>,
    primary_trust: &Trust,
    is_awaited: bool,
) -> Option<Vec<String>> {
    let own_root = site.view.connect().active()?;
    let primary_root = primary_trust.active()?;
    let chain = signing_chain(site);
    let signer = chain.first().filter(|pem| can_sign(site, own_root, pem))?;
    let our_trust = site.view.trust();
    let has_primary_root = our_trust
        .active()
        .is_some_and(|root| root.id == primary_root.id);
    if has_primary_root && site.is_issued_by(signer, primary_root) {
        return Some(chain_for_intermediate(site, signer.clone(), primary_trust));
    }
    // A certificate below a promoted root leads to no earlier root, so every datacenter must have
    // the promoted root first.
    let age_s = site
        .now_s
        .saturating_sub(made_at_s(primary_root.not_before_s));
    let is_new = age_s < (site.service_life / 2).as_secs().cast_signed();
    let must_wait = is_of_promotion(site, primary_root) && (is_new || is_awaited);
    let is_trusted = chain
        .iter()
        .any(|pem| issuer(site, pem, primary_trust).is_some());
    (must_wait && is_trusted).then_some(chain)
}

/// True if the secondary's certificate from the primary's active root is not valid yet, as when the
/// primary's clock was ahead. The secondary keeps it only until it gets one that is valid.
pub fn has_early_signer(site: CaSite<'_>, primary_trust: &Trust) -> bool {
    let Some(primary_root) = primary_trust.active() else {
        return false;
    };
    let chain = signing_chain(site);
    chain
        .first()
        .is_some_and(|pem| site.is_issued_by(pem, primary_root) && site.is_early(pem))
}

/// The chain of a secondary whose certificate, `signer`, comes from the primary's active root.
pub fn chain_for_intermediate(
    site: CaSite<'_>,
    signer: String,
    primary_trust: &Trust,
) -> Vec<String> {
    let mut chain = vec![signer];
    if !primary_trust
        .active()
        .is_some_and(|root| is_of_promotion(site, root))
    {
        chain.extend(primary_trust.chain.iter().cloned());
    }
    chain
}

/// The id of the nearest trusted root to which a service's new certificate leads.
pub(crate) fn signing_root(site: CaSite<'_>) -> Option<String> {
    let trust = site.view.trust();
    let nearest = signing_chain(site)
        .iter()
        .find_map(|pem| issuer(site, pem, &trust));
    nearest.or(trust.active()).map(|root| root.id.clone())
}

/// The certificate with which this datacenter signs for services, and the ones above it.
fn signing_chain(site: CaSite<'_>) -> Vec<String> {
    let mut chain = site.view.trust().chain;
    if site.view.mesh_ca().primary.is_none()
        && let Some(own) = site.view.connect().active()
    {
        chain.insert(0, own.root_cert.clone());
    }
    chain
}

/// The trusted root that has signed a certificate. An operator's own roots may all have one name,
/// so the active root comes first.
fn issuer<'a>(site: CaSite<'_>, pem: &str, trust: &'a Trust) -> Option<&'a PublicCaRoot> {
    let mut roots = trust
        .active()
        .into_iter()
        .chain(trust.roots.iter().map(|root| &**root));
    roots.find(|root| site.is_issued_by(pem, root))
}

/// True for a root that a promotion has made from an intermediate. Its cross-signature is that
/// intermediate, which may sign only leaves.
fn is_of_promotion(site: CaSite<'_>, root: &PublicCaRoot) -> bool {
    let facts = site.reader.read(&root.root_cert);
    facts.is_some_and(|facts| facts.subject.starts_with(INTERMEDIATE_NAME_START))
}

/// True for a certificate of the root's key in the first half of its life.
fn can_sign(site: CaSite<'_>, own: &CaRoot, pem: &str) -> bool {
    let Some(facts) = site.reader.read(pem) else {
        return false;
    };
    site.reader.is_of_key(own, pem)
        && !site.is_past_half_life(facts.not_before_s, facts.not_after_s)
}
