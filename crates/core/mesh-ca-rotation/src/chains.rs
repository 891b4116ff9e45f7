//! Decides which CA certificates are sent along with a leaf certificate after the root has been
//! rotated, or after another datacenter has become the primary.
//!
//! The primary datacenter owns the roots. A secondary datacenter signs with an intermediate
//! certificate from the primary. After a rotation, a *cross-signature* (the new root, signed by the
//! old one) lets those who trust only the old root verify new leaves. A *promotion* makes a
//! secondary the primary. Its new root has no such link for CA certificates.
//!
//! Invariant: a new leaf chains to a root that every datacenter trusts, even one that is cut off.

use tribune_state::connect::{CaRoot, PublicCaRoot, Trust};

use crate::CaContext;
use crate::context::made_at_s;
use crate::datacenters::{self, PrimaryReport, WanDatacenters};

/// The prefix of the subject name in a secondary datacenter's intermediate certificate.
pub const INTERMEDIATE_NAME_START: &str = "sec-";
/// The maximum number of cross-signed roots in a chain. The `webpki` library follows at most six
/// certificates above a leaf, and a secondary datacenter's intermediate takes one of those places.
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

/// Returns the certificates that link a new root to the earlier roots, as one PEM string.
/// `cross_signature` is the new root, signed by the currently active root.
///
/// # Errors
/// If the chain grows too long, its links to the oldest roots are dropped. Fails if another
/// datacenter may know only those oldest roots, because it could then not verify the chain.
pub fn plan_rotation(
    context: CaContext<'_>,
    wan: &WanDatacenters,
    cross_signature: String,
) -> Result<String, LaggingDatacenters> {
    // `own` holds the roots of this datacenter's own CA. Its chain lists the earlier
    // cross-signatures, newest first.
    let own = Trust::of_own_roots(context.view.connect());
    let mut chain = vec![cross_signature];
    chain.extend(own.chain.iter().cloned());
    // Drop the oldest cross-signatures if nobody trusts their issuers any more. The first element
    // is the new cross-signature, which always stays.
    let has_retired_issuer = |pem: &String| issuer(context, pem, &own).is_none();
    while chain.len() > 1 && chain.last().is_some_and(has_retired_issuer) {
        chain.pop();
    }

    // If the active root was created when this datacenter became the primary, it is linked to
    // earlier roots only by the datacenter's former intermediate certificate. That intermediate may
    // not have CA certificates below it. So keep only the new cross-signature, and drop the rest of
    // the chain.
    let is_promoted = own
        .active()
        .is_some_and(|root| is_from_promotion(context, root));
    let length_max = if is_promoted { 1 } else { CROSS_SIGNATURES_MAX };
    let is_cut_short = chain.len() > length_max;
    chain.truncate(length_max);
    // A secondary datacenter rotates its own roots too, but they sign only the certificates of its
    // agents. No other datacenter depends on them.
    if is_cut_short && context.owns_mesh_roots() {
        let lagging = unreached_datacenters(context, wan, &chain, &own);
        if !lagging.is_empty() {
            return Err(LaggingDatacenters(lagging));
        }
    }
    Ok(chain.concat())
}

/// Returns the datacenters that may be unable to verify `chain`. A datacenter can verify it if the
/// last root that it is known to have received signed one of the chain's certificates.
fn unreached_datacenters(
    context: CaContext<'_>,
    wan: &WanDatacenters,
    chain: &[String],
    trust: &Trust,
) -> Vec<String> {
    let issuers = chain.iter().filter_map(|pem| issuer(context, pem, trust));
    let issuer_ids: Vec<&String> = issuers.map(|root| &root.id).collect();
    let mut unreached = datacenters::known(context, wan);
    unreached.retain(|_, last_root_id| {
        last_root_id
            .as_ref()
            .is_none_or(|id| !issuer_ids.contains(&id))
    });
    unreached.into_keys().collect()
}

/// Checks that a secondary datacenter may rotate its CA key. The new key needs a new intermediate
/// certificate, which the primary signs with its active root.
///
/// # Errors
/// Fails if another datacenter might be unable to verify the new intermediate, because both of
/// these hold:
///
/// - That datacenter may not have received the primary's active root yet.
/// - The active root may have been created when the primary took over from another datacenter.
///   Intermediates under such a root cannot be verified with any earlier root.
pub fn check_new_key(
    context: CaContext<'_>,
    received: PrimaryReport<'_>,
) -> Result<(), LaggingDatacenters> {
    let stored_trust = context.view.trust();
    // `stored_trust` is this datacenter's copy of the primary's roots. If the primary reports
    // another active root, that root is unknown here, and may come from a promotion.
    let primary_root = stored_trust
        .active()
        .filter(|root| received.report.active.as_ref() == Some(&root.id));
    let leads_to_earlier_roots = primary_root.is_some_and(|root| !is_from_promotion(context, root));
    // `received.secondary` is this datacenter, which gets the root along with its intermediate.
    let lagging = received.report.lagging_except(received.secondary);
    if leads_to_earlier_roots || lagging.is_empty() {
        return Ok(());
    }
    Err(LaggingDatacenters(lagging))
}

/// Returns the certificate chain with which a secondary datacenter may continue to sign, or `None`
/// if it needs a new intermediate certificate.
///
/// `is_awaited` is true if some other datacenter may not have received the primary's active root
/// yet. If that root is the result of a change of primary, the secondary puts off getting a new
/// intermediate, which the other datacenter could not verify.
pub fn reusable_chain(
    context: CaContext<'_>,
    primary_trust: &Trust,
    is_awaited: bool,
) -> Option<Vec<String>> {
    // This datacenter's own root has the key that its intermediate must match.
    let own_root = context.view.connect().active()?;
    let primary_root = primary_trust.active()?;
    let chain = signing_chain(context);
    let signer = chain
        .first()
        .filter(|pem| can_sign(context, own_root, pem))?;
    // `stored_trust` is this datacenter's copy of `primary_trust`, and may be older.
    let stored_trust = context.view.trust();
    let has_primary_root = stored_trust
        .active()
        .is_some_and(|root| root.id == primary_root.id);
    if has_primary_root && context.is_issued_by(signer, primary_root) {
        return Some(chain_for_intermediate(
            context,
            signer.clone(),
            primary_trust,
        ));
    }

    // A newly promoted primary creates a new root, and an intermediate issued by it cannot be
    // verified with any earlier root. So the local datacenter, a secondary, keeps signing with its
    // current intermediate until every datacenter has had time to receive the new root.
    let root_issued_at_s = made_at_s(primary_root.not_before_s);
    let age_s = context.now_s.saturating_sub(root_issued_at_s);
    let half_leaf_life_s = (context.service_life / 2).as_secs().cast_signed();
    let is_new = age_s < half_leaf_life_s;
    let must_wait = is_from_promotion(context, primary_root) && (is_new || is_awaited);
    // Waiting is possible only while a root that the primary still trusts has signed a certificate
    // of the current chain.
    let is_old_chain_trusted = chain
        .iter()
        .any(|pem| issuer(context, pem, primary_trust).is_some());
    if must_wait && is_old_chain_trusted {
        Some(chain)
    } else {
        None
    }
}

/// Returns true if the secondary's intermediate comes from the primary's active root, but is not
/// valid yet. This happens if the primary's clock was ahead when it signed. The secondary keeps
/// such an intermediate only until it gets a valid one.
pub fn has_early_signer(context: CaContext<'_>, primary_trust: &Trust) -> bool {
    let Some(primary_root) = primary_trust.active() else {
        return false;
    };
    let chain = signing_chain(context);
    let is_not_valid_yet = |pem: &str| context.is_early(pem);
    chain
        .first()
        .is_some_and(|pem| context.is_issued_by(pem, primary_root) && is_not_valid_yet(pem))
}

/// Returns the full chain of a secondary datacenter whose intermediate, `signer`, was issued by the
/// primary's active root.
pub fn chain_for_intermediate(
    context: CaContext<'_>,
    signer: String,
    primary_trust: &Trust,
) -> Vec<String> {
    let mut chain = vec![signer];
    let is_promoted = primary_trust
        .active()
        .is_some_and(|root| is_from_promotion(context, root));
    if !is_promoted {
        chain.extend(primary_trust.chain.iter().cloned());
    }
    chain
}

/// Returns the id of the root on which a newly signed service certificate depends. This is the
/// first trusted root that is found by walking up the certificate's chain.
pub(crate) fn signing_root(context: CaContext<'_>) -> Option<String> {
    let trust = context.view.trust();
    let nearest = signing_chain(context)
        .iter()
        .find_map(|pem| issuer(context, pem, &trust));
    nearest.or(trust.active()).map(|root| root.id.clone())
}

/// Returns the CA certificate with which this datacenter signs service certificates, followed by
/// the certificates above it.
fn signing_chain(context: CaContext<'_>) -> Vec<String> {
    let mut chain = context.view.trust().chain;
    // In a secondary datacenter, `chain` starts with the intermediate that signs. In the primary,
    // it has only cross-signatures, and the root itself signs.
    let signs_with_own_root = context.view.mesh_ca().primary.is_none();
    if signs_with_own_root && let Some(own_root) = context.view.connect().active() {
        chain.insert(0, own_root.root_cert.clone());
    }
    chain
}

/// Returns the trusted root that issued a certificate. Issuers are matched by name, and the roots
/// that an operator supplies may all have the same name, so the active root is tried first.
fn issuer<'a>(context: CaContext<'_>, pem: &str, trust: &'a Trust) -> Option<&'a PublicCaRoot> {
    let mut roots = trust
        .active()
        .into_iter()
        .chain(trust.roots.iter().map(|root| &**root));
    roots.find(|root| context.is_issued_by(pem, root))
}

/// Returns true if a secondary datacenter created `root` from its intermediate certificate when it
/// became the primary.
///
/// The former intermediate links `root` to the earlier roots, but it is valid only for signing leaf
/// certificates. A peer that trusts only earlier roots can therefore verify leaves issued by
/// `root`, but not CA certificates.
fn is_from_promotion(context: CaContext<'_>, root: &PublicCaRoot) -> bool {
    let facts = context.reader.read(&root.root_cert);
    facts.is_some_and(|facts| facts.subject.starts_with(INTERMEDIATE_NAME_START))
}

/// Returns true if the certificate `pem` belongs to the key of `own_root`, and is still in the
/// first half of its lifetime.
fn can_sign(context: CaContext<'_>, own_root: &CaRoot, pem: &str) -> bool {
    let Some(facts) = context.reader.read(pem) else {
        return false;
    };
    context.reader.is_of_key(own_root, pem)
        && !context.is_past_half_life(facts.not_before_s, facts.not_after_s)
}
