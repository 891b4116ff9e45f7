//! Decides which CA certificates are sent along with a leaf certificate after the root has been
//! rotated, or after another datacenter has become the primary.
//!
//! The primary datacenter owns the roots. A secondary datacenter signs with an intermediate
//! certificate from the primary. After a rotation, a *cross-signature* (the new root, signed by the
//! old one) lets those who trust only the old root verify new leaves. A *promotion* makes a
//! secondary the primary. Its new root has no such link for CA certificates.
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
    // Each earlier rotation has produced a cross-signed certificate, in which the old root signed
    // the new one. `own.chain` lists those certificates, newest first. Put the certificate for this
    // rotation in front of them.
    let own = Trust::of_own_roots(context.view.connect());
    let mut chain = vec![cross_signature];
    chain.extend(own.chain.iter().cloned());
    // `chain` lists cross-signed certificates, newest first. Each one is useful only while the root
    // that signed it is still trusted. So remove certificates from the old end for as long as their
    // signers are not trusted. The first certificate is always needed, because it was signed by the
    // root that has been active until now.
    let has_retired_issuer = |pem: &String| issuer(context, pem, &own).is_none();
    while chain.len() > 1 && chain.last().is_some_and(has_retired_issuer) {
        chain.pop();
    }

    // We are replacing the active CA root, and `chain` links the replacement to older roots through
    // cross-signed certificates.
    //
    // The active root may have been created when this datacenter was promoted from secondary to
    // primary. Its only link to older roots is then the datacenter's former intermediate
    // certificate, which may sign leaf certificates but not other CAs. A chain from the replacement
    // through that intermediate would fail verification. So in this case, keep only the first
    // certificate, in which the active root signs its replacement.
    let is_promoted = own
        .active()
        .is_some_and(|root| is_from_promotion(context, root));
    let length_max = if is_promoted { 1 } else { CROSS_SIGNATURES_MAX };
    let is_cut_short = chain.len() > length_max;
    chain.truncate(length_max);
    // `chain` links the new CA root to older roots, and we may just have shortened it to fit its
    // length limit. A datacenter that knows only one of the oldest roots could then not verify our
    // new certificates. Refuse the rotation if there may be such a datacenter.
    //
    // This matters only in the primary, whose roots are used by the whole mesh. A secondary's roots
    // are used only for the certificates of its own agents, which no other datacenter verifies.
    if is_cut_short && context.owns_mesh_roots() {
        let lagging = unreached_datacenters(context, wan, &chain, &own);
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

/// Checks that a secondary datacenter can safely rotate its CA key. The new key needs a new
/// intermediate certificate, which the primary signs with its active root. All other datacenters
/// must be able to verify that intermediate.
///
/// A datacenter that lacks the active root can normally do so, because an older root has
/// cross-signed the active one. That does not work if the primary used to be a secondary, and
/// created the root when it was promoted. The only link to older roots is then its former
/// intermediate, whose path length limit forbids further intermediates below it.
///
/// # Errors
/// Fails if another datacenter has not confirmed receiving the primary's active root, unless we
/// know that the root was not created in a promotion.
pub fn check_new_key(
    context: CaContext<'_>,
    received: PrimaryReport<'_>,
) -> Result<(), LaggingDatacenters> {
    let stored_trust = context.view.trust();
    // Some datacenters may not have the primary's active root yet. After an ordinary rotation, they
    // can still verify an intermediate under that root, because the previous root has cross-signed
    // it. A root that was created when a secondary was promoted to primary has no cross-signature
    // that permits intermediates.
    //
    // The root's certificate shows which kind it is. The primary's report gives only the root's id,
    // so look for the certificate among our stored roots. If we do not have it, assume the worst.
    let primary_root = stored_trust
        .active()
        .filter(|root| received.report.active.as_ref() == Some(&root.id));
    let leads_to_earlier_roots = primary_root.is_some_and(|root| !is_from_promotion(context, root));
    // We are a secondary datacenter, and want a new intermediate certificate signed by the
    // primary's active root. List the datacenters that may not have that root yet, since they might
    // reject the certificates that we would sign. Leave out our own (`received.secondary`), because
    // the primary sends us the root along with the intermediate.
    let lagging = received.report.lagging_except(received.secondary);
    if leads_to_earlier_roots || lagging.is_empty() {
        return Ok(());
    }
    Err(LaggingDatacenters(lagging))
}

/// Returns the certificate chain with which this secondary datacenter may continue to sign, or
/// `None` if it needs a new intermediate certificate from the primary.
///
/// A new primary root normally calls for a new intermediate at once. Datacenters that lack the new
/// root can verify that intermediate through a cross-signature by the old root. But a root that was
/// created when a secondary was promoted to primary has no cross-signature that permits
/// intermediates.
///
/// In that case we keep our old chain, if it is still trusted, so that the new root has time to
/// spread. We wait for a fixed time (half the lifetime of a service certificate), and then for as
/// long as `is_awaited` is true. Pass true if some datacenter may not have received the root yet.
pub fn reusable_chain(
    context: CaContext<'_>,
    primary_trust: &Trust,
    is_awaited: bool,
) -> Option<Vec<String>> {
    // This datacenter's current CA private key is stored with its own active root (`own_root`). A
    // secondary's intermediate is a second certificate for that same key, signed by the primary. So
    // we can sign with the stored intermediate only if it belongs to our current key.
    let own_root = context.view.connect().active()?;
    let primary_root = primary_trust.active()?;
    let chain = signing_chain(context);
    let signer = chain
        .first()
        .filter(|pem| can_sign(context, own_root, pem))?;
    // `primary_trust` holds the primary datacenter's current root certificates. `stored_trust`
    // holds the ones that we have saved in our Raft state, which may be outdated.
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

    // When a datacenter is promoted to primary, it creates a new root. Certificates from an
    // intermediate under that root can be verified only by datacenters that already have the root.
    // So this secondary does not ask for a new intermediate yet. It keeps signing with its current
    // one until every datacenter has had time to receive the new root.
    let root_issued_at_s = made_at_s(primary_root.not_before_s);
    let age_s = context.now_s.saturating_sub(root_issued_at_s);
    let half_leaf_life_s = (context.service_life / 2).as_secs().cast_signed();
    let is_new = age_s < half_leaf_life_s;
    let must_wait = is_from_promotion(context, primary_root) && (is_new || is_awaited);
    // The primary has a new root, and this secondary would like to keep signing with the
    // intermediate certificate that it already has. That works only if `chain`, the intermediate's
    // chain, still leads to a trusted root. So check that one of the primary's current roots has
    // signed a certificate in `chain`.
    let is_old_chain_trusted = chain
        .iter()
        .any(|pem| issuer(context, pem, primary_trust).is_some());
    if must_wait && is_old_chain_trusted {
        Some(chain)
    } else {
        None
    }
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
    let is_promoted = primary_trust
        .active()
        .is_some_and(|root| is_from_promotion(context, root));
    if !is_promoted {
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
    // The result must begin with the CA certificate that signs service certificates. In a secondary
    // datacenter, that is the intermediate, which is already first in `chain`. The primary signs
    // with its root, which is not in `chain`, so insert the root at the front.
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
