//! Decides which CA certificates (the *chain*) are sent along with a leaf certificate.
//!
//! The primary datacenter owns the roots. After a rotation, a *cross-signature* (the new root,
//! signed by the old one) lets those who trust only the old root verify new leaves. The primary's
//! chain is its cross-signatures. A secondary's chain starts with an intermediate from the primary.
//!
//! A *promotion* makes a secondary the primary. Its new root links to older ones only through its
//! former intermediate, which may not sign CAs. So only those who have that root accept its CAs.
//!
//! Invariant: a new leaf chains to a root that every datacenter trusts, even one that is cut off.

use tribune_state::mesh_ca::{CaRoot, PublicCaRoot, Trust};

use crate::CaContext;
use crate::context::made_at_s;
use crate::datacenters::{self, PrimaryReport, WanDatacenters};

/// The prefix of the subject name in a secondary datacenter's intermediate certificate.
pub const INTERMEDIATE_NAME_START: &str = "sec-";
/// The maximum number of cross-signed roots in a chain. The `webpki` library follows at most six
/// certificates above a leaf, and a secondary datacenter's intermediate takes one of those places.
pub const CROSS_SIGNATURES_MAX: usize = 5;
/// The maximum number of cross-signed roots in a certificate chain, if the root being replaced was
/// created when a secondary datacenter became the primary. That root links to older roots only
/// through the intermediate certificate that the datacenter had as a secondary. The intermediate
/// may not have further CAs below it, so a longer chain would fail verification.
const CROSS_SIGNATURES_AFTER_PROMOTION: usize = 1;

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
/// The length of this chain is limited. If it would be too long, the certificates that link to the
/// oldest roots are left out.
///
/// # Errors
/// Fails if the chain had to be shortened, and another datacenter may not have received any of the
/// roots that the chain still links to. That datacenter could not verify our new certificates.
pub fn plan_rotation(
    context: CaContext<'_>,
    wan: &WanDatacenters,
    cross_signature: String,
) -> Result<String, LaggingDatacenters> {
    // The chain lists the cross-signed certificate of each rotation, newest first.
    // `own` holds this datacenter's own roots, even in a secondary.
    let own = Trust::of_own_roots(context.view.connect());
    let mut chain = vec![cross_signature];
    chain.extend(own.chain.iter().cloned());
    // Drop the oldest cross-signatures, at the end of `chain`, if the roots that signed them are
    // not trusted anymore. Always keep the newest, because it was signed by the root that is being
    // replaced.
    let has_retired_issuer = |pem: &String| issuer(context, pem, &own).is_none();
    while chain.len() > 1 && chain.last().is_some_and(has_retired_issuer) {
        chain.pop();
    }

    let is_root_from_promotion = own
        .active()
        .is_some_and(|root| is_from_promotion(context, root));
    let length_max = if is_root_from_promotion {
        CROSS_SIGNATURES_AFTER_PROMOTION
    } else {
        CROSS_SIGNATURES_MAX
    };
    let is_cut_short = chain.len() > length_max;
    chain.truncate(length_max);
    // If the length limit has cut the links to the oldest roots from `chain`, a datacenter that
    // knows only those roots could not verify our new certificates. Refuse the rotation in that
    // case. Only the primary checks this, because no other datacenter verifies certificates against
    // a secondary's own roots.
    if is_cut_short && context.owns_mesh_roots() {
        let lagging = lagging_datacenters(context, wan, &chain, &own);
        if !lagging.is_empty() {
            return Err(LaggingDatacenters(lagging));
        }
    }
    Ok(chain.concat())
}

/// Returns the datacenters that may be unable to verify `chain`.
///
/// For each datacenter, we have recorded the newest root that it has received. The datacenter can
/// verify `chain` if that root has signed one of the certificates in the chain.
fn lagging_datacenters(
    context: CaContext<'_>,
    wan: &WanDatacenters,
    chain: &[String],
    trust: &Trust,
) -> Vec<String> {
    let issuers = chain.iter().filter_map(|pem| issuer(context, pem, trust));
    let issuer_ids: Vec<&String> = issuers.map(|root| &root.id).collect();
    let mut lagging = datacenters::known(context, wan);
    lagging.retain(|_, last_root_id| {
        last_root_id
            .as_ref()
            .is_none_or(|id| !issuer_ids.contains(&id))
    });
    lagging.into_keys().collect()
}

/// Checks that a secondary datacenter can safely rotate its CA key. The new key needs a new
/// intermediate certificate from the primary's active root, and all other datacenters must be able
/// to verify it.
///
/// A datacenter that lacks that root normally relies on a cross-signature from an older root. But a
/// root that was created when a secondary became the primary has no cross-signature that is valid
/// for intermediates.
///
/// # Errors
/// Fails if the primary's active root may have been created in that way, and another datacenter has
/// yet to confirm receiving it.
pub fn check_new_key(
    context: CaContext<'_>,
    received: PrimaryReport<'_>,
) -> Result<(), LaggingDatacenters> {
    let stored_trust = context.view.trust();
    // If the primary's active root was created when that datacenter was promoted from secondary,
    // only datacenters that have the root can verify our new intermediate certificate. We need the
    // root's certificate to tell, but the primary has reported only the id. So assume the worst if
    // we have not stored the certificate.
    let primary_root = stored_trust
        .active()
        .filter(|root| received.report.active.as_ref() == Some(&root.id));
    let is_known_ordinary_root = primary_root.is_some_and(|root| !is_from_promotion(context, root));
    // List the datacenters that have not confirmed receiving the primary's root. Leave out our own,
    // because the primary sends us the root along with the new intermediate certificate.
    let lagging = received.report.lagging_except(received.secondary);
    if is_known_ordinary_root || lagging.is_empty() {
        return Ok(());
    }
    Err(LaggingDatacenters(lagging))
}

/// Returns the certificate chain with which this secondary datacenter may continue to sign, or
/// `None` if it needs a new intermediate certificate from the primary.
///
/// A new primary root normally calls for a new intermediate at once. That is safe because the old
/// root cross-signs the new one. But a root that a datacenter created when it was promoted to
/// primary has no cross-signature that is valid for intermediates. So we keep our old chain, if it
/// is still trusted, to give that root time to reach every datacenter. We wait for half the
/// lifetime of a service certificate, and then for as long as `is_awaited` says that some
/// datacenter may lack the root.
pub fn reusable_chain(
    context: CaContext<'_>,
    primary_trust: &Trust,
    is_awaited: bool,
) -> Option<Vec<String>> {
    // A secondary's intermediate is usable only if it certifies our current CA key, which is stored
    // with our own active root.
    let own_root = context.view.connect().active()?;
    let primary_root = primary_trust.active()?;
    let chain = signing_chain(context);
    let signer = chain
        .first()
        .filter(|pem| can_sign(context, own_root, pem))?;
    if has_stored_active_root(context, primary_root) && context.is_issued_by(signer, primary_root) {
        return Some(chain_for_intermediate(
            context,
            signer.clone(),
            primary_trust,
        ));
    }

    let must_wait = must_wait_for_root(context, primary_root, is_awaited);
    let is_old_chain_trusted = chain
        .iter()
        .any(|pem| issuer(context, pem, primary_trust).is_some());
    (must_wait && is_old_chain_trusted).then_some(chain)
}

/// Returns true if our stored copy of the primary's roots already has `primary_root` as the active
/// one. That copy may be older than what the primary has just reported.
fn has_stored_active_root(context: CaContext<'_>, primary_root: &PublicCaRoot) -> bool {
    let stored_trust = context.view.trust();
    stored_trust
        .active()
        .is_some_and(|root| root.id == primary_root.id)
}

/// Returns true if a secondary datacenter created `root` when it was promoted to primary, and the
/// root needs more time to reach every datacenter. `is_awaited` is true if some datacenter may
/// still lack the root.
fn must_wait_for_root(context: CaContext<'_>, root: &PublicCaRoot, is_awaited: bool) -> bool {
    // `made_at_s` undoes the backdating with which the CA allows for clock skew.
    let age_s = context.now_s.saturating_sub(made_at_s(root.not_before_s));
    let half_leaf_life_s = (context.service_life / 2).as_secs().cast_signed();
    let is_new = age_s < half_leaf_life_s;
    is_from_promotion(context, root) && (is_new || is_awaited)
}

/// Returns true if this secondary datacenter's intermediate CA certificate was issued by the
/// primary's active root, but has a start date in the future. This happens if the primary's clock
/// was ahead when it signed. The caller then asks the primary for a new certificate.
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
    let is_root_from_promotion = primary_trust
        .active()
        .is_some_and(|root| is_from_promotion(context, root));
    // Append the certificates that link the primary datacenter's active root to older roots, unless
    // that root was created when the primary was promoted from secondary. In that case the link
    // runs through the primary's former intermediate certificate, whose path length constraint
    // forbids further CAs below it. `signer`, a secondary's intermediate, is such a CA, so that
    // path would not verify.
    if !is_root_from_promotion {
        chain.extend(primary_trust.chain.iter().cloned());
    }
    chain
}

/// Returns the id of the CA root that must stay trusted so that a service certificate signed now
/// can be verified. After a rotation, cross-signatures can link the certificate's chain to several
/// roots. This returns the trusted root that is nearest to the certificate.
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
    // A secondary signs with its intermediate, which is already first in `chain`. The primary signs
    // with its root, which is not in `chain`.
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

/// Returns true if `root` was created by a secondary datacenter when it was promoted to primary.
///
/// Such a root reuses the name and key of that datacenter's former intermediate certificate. A peer
/// that trusts only earlier roots verifies the new root's signatures through that former
/// intermediate. But the intermediate's path length limit forbids further CA certificates below it,
/// so the peer would reject any intermediate that the new root issues. The root should therefore
/// issue none until all peers have received the root itself.
fn is_from_promotion(context: CaContext<'_>, root: &PublicCaRoot) -> bool {
    let facts = context.reader.read(&root.root_cert);
    facts.is_some_and(|facts| facts.subject.starts_with(INTERMEDIATE_NAME_START))
}

/// Returns true if this datacenter may go on signing with the CA certificate `pem`. The certificate
/// must belong to our private key, which is stored in `own_root`. It must also be in the first half
/// of its lifetime, because it is renewed at the halfway point, well before it expires.
fn can_sign(context: CaContext<'_>, own_root: &CaRoot, pem: &str) -> bool {
    let Some(facts) = context.reader.read(pem) else {
        return false;
    };
    context.reader.is_of_key(own_root, pem)
        && !context.is_past_half_life(facts.not_before_s, facts.not_after_s)
}
