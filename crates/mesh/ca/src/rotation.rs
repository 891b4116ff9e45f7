//! Decides with which certificate a datacenter signs after a new root or a move of the primary.

use std::sync::Arc;
use std::time::Duration;

use tribune_base::clock::now_s;
use tribune_pki::{CertificateInfo, built_in};
use tribune_state::View;
use tribune_state::connect::{CaRoot, PublicCaRoot, Trust};

use crate::signing;

/// The start of the name in a secondary datacenter's certificate.
pub const INTERMEDIATE_NAME_START: &str = "sec-";

/// The root that signs now.
pub fn active_root(view: &View) -> Result<&Arc<CaRoot>, &'static str> {
    view.connect().active().ok_or("the built-in CA has no root yet")
}

/// The chain with which this datacenter may go on signing; none if it needs a new certificate.
pub fn kept_chain(
    view: &View,
    theirs: &Trust,
    leaf_life: Duration,
) -> Result<Option<Vec<String>>, &'static str> {
    let (own, held) = (active_root(view)?, view.trust());
    let active = theirs.active().ok_or("the primary datacenter has no root yet")?;
    let mut chain = held.chain.clone();
    if view.mesh_ca().primary.is_none() {
        chain.insert(0, own.root_cert.clone());
    }
    let Some(signer) = chain.first().filter(|pem| can_sign(own, pem)).cloned() else {
        return Ok(None);
    };
    let is_issued_by = |pem: &str, root: &PublicCaRoot| {
        let names = info(pem).zip(info(&root.root_cert));
        names.is_some_and(|(certificate, root)| certificate.issuer == root.subject)
    };
    if held.active().is_some_and(|held| held.id == active.id) && is_issued_by(&signer, active) {
        return Ok(Some(chain_below(signer, theirs)));
    }
    // Leaves that are signed until then expire before the earlier roots are retired.
    let age_s = now_s().saturating_sub(built_in::made_at_s(active.not_before_s));
    let is_new = is_of_promotion(active) && age_s < (leaf_life / 2).as_secs().cast_signed();
    let is_trusted = |pem: &String| theirs.roots.iter().any(|root| is_issued_by(pem, root));
    Ok((is_new && chain.iter().any(is_trusted)).then_some(chain))
}

/// The certificate of a promoted datacenter signs only leaves, so it is no way to the earlier roots
/// for another datacenter's.
pub fn chain_below(signer: String, theirs: &Trust) -> Vec<String> {
    let is_useful = !theirs.active().is_some_and(is_of_promotion);
    [signer].into_iter().chain(theirs.chain.iter().filter(|_| is_useful).cloned()).collect()
}

fn is_of_promotion(root: &PublicCaRoot) -> bool {
    info(&root.root_cert).is_some_and(|root| root.subject.starts_with(INTERMEDIATE_NAME_START))
}

/// True for a certificate of the root's key in the first half of its life.
pub fn can_sign(own: &CaRoot, pem: &str) -> bool {
    let is_young =
        |own: CertificateInfo| now_s() < built_in::renew_at_s(own.not_before_s, own.not_after_s);
    signing::authority(own, pem).is_ok() && info(pem).is_some_and(is_young)
}

/// The root with which a datacenter that has become the primary signs, and the certificates that
/// lead from it to the earlier roots. None if its own root is still one of the mesh's.
pub fn successor(
    own: &CaRoot,
    held: &Trust,
    life: Duration,
) -> Result<Option<(CaRoot, String)>, crate::CaError> {
    let Some(active) = held.active().filter(|_| held.roots.iter().all(|root| root.id != own.id))
    else {
        return Ok(None);
    };
    let signer = held.chain.first().filter(|pem| signing::authority(own, pem).is_ok());
    let name = signer.and_then(|pem| info(pem)).map(|signer| signer.subject);
    let root = signing::promoted_root(own, name, &active.root_cert, life)?;
    Ok(Some((root, signer.map(|_| held.chain.concat()).unwrap_or_default())))
}

fn info(pem: &str) -> Option<CertificateInfo> {
    CertificateInfo::parse_pem(pem.as_bytes()).into_iter().next()
}
