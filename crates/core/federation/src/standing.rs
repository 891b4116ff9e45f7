//! What datacenters tell each other about the primary, and when one believes a promotion.
//!
//! Invariant: a member of the WAN pool cannot take over by its word alone. It must be this
//! datacenter's primary, or know the secret of a token that may already read all secrets.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};
use tribune_ordering::{CollectOrdered, Order};
use tribune_state::Caller;
use tribune_state::acl::{AclKind, AclRow, Authorizer, Grant, Need, Resource};
use tribune_state::copies::{Claim, CopyScope, Lineage, RowId};

use crate::Site;

/// A claim has vouchers for this many tokens.
const VOUCHERS_MAX: usize = 256;
/// A standing tells of this many deleted tokens. For earlier ones, a copy relies on the lineage.
const REVOKED_MAX: usize = 64;

/// Its fields never change: servers exchange it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Standing {
    pub primary: String,
    pub claim: Option<Claim>,
    /// The writes of tokens, policies and entries that it has seen.
    pub lineage: Lineage,
    pub has_all_tokens: bool,
    /// What its settings let a primary own, and what it owns all the same.
    pub scopes: Vec<CopyScope>,
    /// True if it has copied from its primary, and has no row that differs.
    pub is_in_step: bool,
    /// Digests of the accessors of the last tokens that it has deleted.
    pub revoked: Vec<[u8; 32]>,
}

/// Another datacenter, as it has answered.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Peer {
    pub name: String,
    pub standing: Result<Standing, Silence>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Silence {
    Unanswered,
    /// Some of its servers record no lineage.
    EarlierVersion,
}

impl Standing {
    /// None until all servers record lineage.
    pub fn of(site: Site<'_>) -> Option<Standing> {
        let copies = site.view.copies();
        let is_in_step = |scope: CopyScope| {
            copies.has_learned(&scope) && copies.conflicts(&scope).next().is_none()
        };
        // Entries can be written while the mesh is off, and are not copied then.
        let has_entries = site.is_primary() && site.view.entries().count() > 0;
        let scopes = site
            .owned_scopes()
            .chain(has_entries.then_some(CopyScope::Entries));
        let mut scopes: Vec<_> = scopes.collect();
        scopes.order();
        scopes.dedup();
        copies.has_begun().then(|| Standing {
            primary: site.primary().to_owned(),
            claim: site.claim().cloned(),
            lineage: lineage(site),
            has_all_tokens: site.is_primary() || !site.has_only_some_tokens(),
            scopes,
            is_in_step: site.owned_scopes().all(is_in_step),
            revoked: copies.revoked().take(REVOKED_MAX).map(digest).collect(),
        })
    }

    pub(crate) fn has_revoked(&self, token: &RowId) -> bool {
        self.revoked.contains(&digest(token))
    }

    /// True if it belongs to the federation of a site.
    pub fn is_related_to(&self, site: Site<'_>) -> bool {
        self.lineage.is_related_to(&lineage(site))
    }
}

fn digest(token: &RowId) -> [u8; 32] {
    Caller::from(token.to_string().as_str()).digest()
}

fn lineage(site: Site<'_>) -> Lineage {
    let mut lineage = site.view.copies().seen(&CopyScope::Access);
    lineage.merge(&site.view.copies().seen(&CopyScope::Entries));
    lineage
}

/// The peers that have answered.
pub(crate) fn answered(peers: &[Peer]) -> impl Iterator<Item = (&str, &Standing)> {
    peers
        .iter()
        .filter_map(|peer| Some((peer.name.as_str(), peer.standing.as_ref().ok()?)))
}

/// The newest promotion that concerns this datacenter, if it has not heard of it.
pub fn newer_claim<'a>(site: Site<'_>, peers: &'a [Peer]) -> Option<&'a Claim> {
    let claims = answered(peers).filter_map(|(name, standing)| {
        // A configuration that was changed since then has overridden the promotion.
        let claim = standing
            .claim
            .as_ref()
            .filter(|claim| claim.primary == standing.primary)?;
        let is_believed = || name == site.primary() || is_vouched_for(site, claim);
        (supersedes(site, claim) && is_believed()).then_some(claim)
    });
    claims.max_by_key(|claim| rank(claim))
}

pub(crate) fn supersedes(site: Site<'_>, claim: &Claim) -> bool {
    // Two promotions that knew nothing of each other have replaced the same primary.
    let is_rival =
        |known: &Claim| known.primary == site.primary() && !known.former.is_disjoint(&claim.former);
    site.claim().is_none_or(|known| rank(claim) > rank(known))
        && (claim.primary == site.primary()
            || claim.former.contains(site.primary())
            || site.claim().is_some_and(is_rival))
}

/// Of two promotions at the same time, all datacenters choose the same.
pub(crate) fn rank(claim: &Claim) -> (u64, &str) {
    (claim.term, &claim.primary)
}

fn is_vouched_for(site: Site<'_>, claim: &Claim) -> bool {
    let vouches =
        |secret: &str| !secret.is_empty() && claim.vouchers.contains(&claim.voucher(secret));
    let manages = |row: &&AclRow| allows(site, row, Resource::Acl.write(""));
    let tokens = site.view.acl().list(AclKind::Token).map(|row| &**row);
    let mut tokens = tokens.filter(|row| is_secret(row) && vouches(secret_of(row)));
    !site.settings.has_acl
        || vouches(site.settings.replication_token.expose())
        || tokens.any(|row| manages(&row))
}

/// The promotion of a site. It supersedes all that the site and its peers know.
pub(crate) fn new_claim(site: Site<'_>, peers: &[Peer]) -> Claim {
    let related = || answered(peers).filter(|(_, standing)| standing.is_related_to(site));
    let claims = || {
        site.claim()
            .into_iter()
            .chain(related().flat_map(|(_, it)| &it.claim))
    };
    let primaries = related().map(|(_, it)| &it.primary);
    let named = claims().flat_map(|claim| claim.former.iter().chain([&claim.primary]));
    let mut former = primaries.chain(named).cloned().collect_set();
    former.insert(site.primary().to_owned());
    former.remove(site.name());
    let own_token = site.view.acl().token(&site.token().expose().into());
    let mut claim = Claim {
        term: claims()
            .map(|claim| claim.term)
            .max()
            .unwrap_or_default()
            .saturating_add(1),
        primary: site.name().to_owned(),
        former,
        token: own_token.map(|row| row.id.clone()),
        vouchers: BTreeSet::new(),
    };
    // A datacenter without token replication knows no other secret than that of its own token.
    let tokens = site.view.acl().list(AclKind::Token).map(|row| &**row);
    let mut readers: Vec<_> = tokens
        .filter(|row| {
            is_secret(row) && row.is_global() && allows(site, row, Resource::Acl.read(""))
        })
        .collect();
    readers.order_by_key(|row| !row.grants().iter().any(Grant::is_for_replication));
    let token = site.token();
    let secrets = readers.into_iter().map(secret_of);
    let secrets = [token.expose()]
        .into_iter()
        .chain(secrets)
        .take(VOUCHERS_MAX);
    claim.vouchers = secrets.map(|secret| claim.voucher(secret)).collect_set();
    claim
}

fn secret_of(row: &AclRow) -> &str {
    row.token().map_or("", |token| token.secret.expose())
}

/// Everybody knows the secret of the anonymous token.
fn is_secret(row: &AclRow) -> bool {
    row.id != tribune_state::acl::ANONYMOUS_ID
}

pub(crate) fn allows(site: Site<'_>, token: &AclRow, need: Need<'_>) -> bool {
    allows_in(site, site.name(), token, need)
}

/// Only the rules about access control are compiled, since a promotion visits every token.
pub(crate) fn allows_in(site: Site<'_>, datacenter: &str, token: &AclRow, need: Need<'_>) -> bool {
    let mut policies = site.view.acl().rules_of(token, datacenter, false).policies;
    policies.retain(|policy| {
        policy
            .rules
            .iter()
            .any(|rule| rule.resource == Resource::Acl)
    });
    !policies.is_empty()
        && !token.has_expired(site.wall_ms)
        && Authorizer::new(&policies, false).allows(need)
}
