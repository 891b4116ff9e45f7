//! Defines the status that datacenters report to each other, and decides when to believe that
//! another datacenter has been promoted to primary. The promoted datacenter announces this in a
//! *claim*, which the others pass on. A claim contains *proofs*: hashes which show that its author
//! knows the secrets of some ACL tokens, without revealing them.
//!
//! Invariant: a member of the WAN pool cannot become the primary just by claiming so. The claim
//! must come from this datacenter's primary, or prove that its author knows the secret of a token
//! that may already read all secrets.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};
use tribune_ordering::{CollectOrdered, Order};
use tribune_state::Caller;
use tribune_state::acl::{AclKind, AclRow, Authorizer, Grant, Need, Resource};
use tribune_state::replication::{Claim, CopyScope, Lineage, RowId};

use crate::ServerContext;

/// The maximum number of hashes of token secrets in the announcement of a new primary. The limit
/// keeps the announcement small.
///
/// The hashes prove that the sender knows the secrets of privileged ACL tokens. A receiver needs to
/// recognize only one of the tokens, so it is safe to leave some out.
const PROOFS_MAX: usize = 256;
/// The maximum number of recently deleted tokens that a `FederationStatus` lists.
///
/// When the primary rejects a secondary's replication token, the secondary uses this list to tell
/// whether the token was revoked on purpose or was lost in a restore. In the first case, it deletes
/// its own copy of the token.
const REVOKED_MAX: usize = 64;

/// What a datacenter reports about itself to the others: which datacenter it regards as the
/// primary, and how much ACL and configuration data it has replicated. The fields must never
/// change, because servers of different versions exchange them.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FederationStatus {
    pub primary: String,
    /// The latest announcement of a new primary that the datacenter has accepted.
    pub claim: Option<Claim>,
    /// Version vectors that show which writes of tokens, policies and configuration entries the
    /// datacenter has made or replicated.
    pub lineage: Lineage,
    /// False for a secondary that has only some of the primary's tokens.
    pub has_all_tokens: bool,
    /// The kinds of replicated data that the datacenter uses. ACLs are included if they are
    /// enabled. Configuration entries are included if the mesh is enabled, or if the datacenter is
    /// the primary and stores any.
    pub scopes: Vec<CopyScope>,
    /// True if the datacenter has finished its first replication from the primary, and no row is
    /// recorded as differing from the primary's.
    pub is_in_step: bool,
    /// Digests of the accessors of the tokens that the datacenter has deleted most recently.
    pub revoked: Vec<[u8; 32]>,
}

/// Another datacenter, and its answer to a request for its `FederationStatus`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Peer {
    pub name: String,
    pub status: Result<FederationStatus, NoStatus>,
}

/// Why a peer has not reported its `FederationStatus`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NoStatus {
    Unanswered,
    /// The datacenter that we asked has servers with an older version of Tribune, which does not
    /// support `FederationStatus`.
    EarlierVersion,
}

impl FederationStatus {
    /// Returns the status of this datacenter. Returns `None` during an upgrade from an older
    /// version of Tribune, until all its servers support the version vectors that the status
    /// contains.
    pub fn of(context: ServerContext<'_>) -> Option<FederationStatus> {
        let copies = context.view.copies();
        if !copies.has_begun() {
            return None;
        }

        let mut scopes: Vec<_> = context.owned_scopes().collect();
        // `scopes` lists the kinds of data that this datacenter uses. Before another datacenter is
        // promoted to primary, it reads this list, and reports an obstacle if it has one of those
        // features turned off. `owned_scopes` omits configuration entries while the mesh is off,
        // but the primary can store entries even then, so add them here.
        if context.is_primary() && context.view.entries().count() > 0 {
            scopes.push(CopyScope::Entries);
        }
        scopes.order();
        scopes.dedup();

        let is_in_step = |scope: CopyScope| {
            copies.has_learned(&scope) && copies.conflicts(&scope).next().is_none()
        };
        Some(FederationStatus {
            primary: context.primary().to_owned(),
            claim: context.claim().cloned(),
            lineage: lineage(context),
            has_all_tokens: context.is_primary() || !context.has_only_some_tokens(),
            scopes,
            is_in_step: context.owned_scopes().all(is_in_step),
            revoked: copies.revoked().take(REVOKED_MAX).map(digest).collect(),
        })
    }

    pub(crate) fn has_revoked(&self, token: &RowId) -> bool {
        self.revoked.contains(&digest(token))
    }

    /// Returns true if the datacenter that sent this status belongs to the same federation as ours.
    /// That is the case if one of the two has replicated writes from the other, or both have from
    /// the same third cluster.
    pub fn is_related_to(&self, context: ServerContext<'_>) -> bool {
        self.lineage.is_related_to(&lineage(context))
    }
}

fn digest(token: &RowId) -> [u8; 32] {
    // This hashes the token's accessor id, not its secret. The id is wrapped in a `Caller`, which
    // normally holds a secret, only to reuse that type's hash function.
    Caller::from(token.to_string().as_str()).digest()
}

/// Returns this datacenter's version vectors for ACL objects and configuration entries. They show
/// which writes it has made or replicated.
fn lineage(context: ServerContext<'_>) -> Lineage {
    let mut lineage = context.view.copies().seen(&CopyScope::Access);
    lineage.merge(&context.view.copies().seen(&CopyScope::Entries));
    lineage
}

/// Returns the name and the status of each datacenter in `peers` that has reported its status.
pub(crate) fn answered(peers: &[Peer]) -> impl Iterator<Item = (&str, &FederationStatus)> {
    peers
        .iter()
        .filter_map(|peer| Some((peer.name.as_str(), peer.status.as_ref().ok()?)))
}

/// Returns the peers that have answered and belong to the same federation as `context`.
pub(crate) fn related_peers<'a>(
    context: ServerContext<'_>,
    peers: &'a [Peer],
) -> impl Iterator<Item = (&'a str, &'a FederationStatus)> {
    answered(peers).filter(move |(_, status)| status.is_related_to(context))
}

/// Returns the newest announcement of a new primary from `peers` that is neither outdated nor about
/// another federation, and that we can trust.
///
/// A claim could be forged, so it must either be reported by our current primary, or prove that its
/// author knows a privileged token's secret. A genuine author has replicated such tokens. The proof
/// is a hash of the secret together with the claim, so it cannot be copied into another claim.
pub fn newer_claim<'a>(context: ServerContext<'_>, peers: &'a [Peer]) -> Option<&'a Claim> {
    let claims = answered(peers).filter_map(|(name, status)| {
        let claim = status.claim.as_ref()?;
        // The peer has passed on an announcement (`claim`) that some datacenter was promoted to
        // primary. Ignore it if the peer itself regards a different datacenter as the primary. An
        // operator has then chosen another primary since that promotion, by editing
        // `primary_datacenter`.
        if claim.primary != status.primary || !supersedes(context, claim) {
            return None;
        }
        let is_credible = name == context.primary() || proves_a_secret(context, claim);
        is_credible.then_some(claim)
    });
    claims.max_by_key(|claim| rank(claim))
}

/// Returns true if we should accept `claim`, the announcement of a new primary datacenter. It must
/// be newer than the last announcement that we accepted.
///
/// It must also concern our own federation, since the WAN pool may contain unrelated clusters. Any
/// one of these shows that it does:
///
/// - The new primary is the datacenter that we already regard as the primary.
/// - The announcement lists our current primary among the former primaries.
/// - The new primary and our current primary were both promoted to replace the same datacenter.
pub(crate) fn supersedes(context: ServerContext<'_>, claim: &Claim) -> bool {
    let accepted = context.claim();
    if accepted.is_some_and(|accepted| rank(claim) <= rank(accepted)) {
        return false;
    }
    if claim.primary == context.primary() || claim.former.contains(context.primary()) {
        return true;
    }
    // Suppose that B and C were both promoted to replace A, unaware of each other. We have accepted
    // B, and the higher-ranking `claim` announces C, so it mentions A but not B. Accept it anyway,
    // so that all datacenters agree on one primary.
    accepted.is_some_and(|accepted| {
        let replaces_same_primary = !accepted.former.is_disjoint(&claim.former);
        let names_current_primary = accepted.primary == context.primary();
        names_current_primary && replaces_same_primary
    })
}

/// Returns the key that orders announcements of a new primary datacenter. `term` counts the changes
/// of primary, and is not a Raft term. The new primary's name breaks a tie, so that all datacenters
/// pick the same winner of two concurrent announcements.
pub(crate) fn rank(claim: &Claim) -> (u64, &str) {
    (claim.term, &claim.primary)
}

/// Returns true if `claim`, a datacenter's announcement that it is the new primary, proves that its
/// author knows the secret of a privileged ACL token. The proof is a hash of our replication token,
/// or of a stored token with `acl:write` other than the anonymous token. Also returns true if ACLs
/// are disabled.
fn proves_a_secret(context: ServerContext<'_>, claim: &Claim) -> bool {
    if !context.settings.has_acl || has_proof(claim, context.settings.replication_token.expose()) {
        return true;
    }
    context.view.acl().list(AclKind::Token).any(|row| {
        has_private_secret(row)
            && has_proof(claim, secret_of(row))
            && allows(context, row, Resource::Acl.write(""))
    })
}

fn has_proof(claim: &Claim, secret: &str) -> bool {
    !secret.is_empty() && claim.proofs.contains(&claim.proof(secret))
}

/// Builds the announcement that this datacenter is the new primary. Its sequence number (`term`) is
/// higher than that of any announcement known here or to the other datacenters, so it takes
/// precedence.
pub(crate) fn new_claim(context: ServerContext<'_>, peers: &[Peer]) -> Claim {
    let mut former = BTreeSet::new();
    let mut known_claims: Vec<&Claim> = context.claim().into_iter().collect();
    for (_, status) in related_peers(context, peers) {
        former.insert(status.primary.clone());
        if let Some(claim) = &status.claim {
            known_claims.push(claim);
        }
    }
    let mut last_term = 0;
    for claim in known_claims {
        former.extend(claim.former.iter().cloned());
        former.insert(claim.primary.clone());
        last_term = last_term.max(claim.term);
    }
    former.insert(context.primary().to_owned());
    former.remove(context.name());

    // Include the accessor id of our replication token. The old primary usually has no replication
    // token configured, but needs one to replicate from us. It stores all global tokens, so it can
    // look up the secret by that id.
    let replication_token = context.view.acl().token(&context.token().expose().into());
    let mut claim = Claim {
        term: last_term.saturating_add(1),
        primary: context.name().to_owned(),
        former,
        token: replication_token.map(|row| row.id.clone()),
        proofs: BTreeSet::new(),
    };
    add_proofs(context, &mut claim);
    claim
}

/// Adds hashes of ACL token secrets to `claim`, our announcement to the other datacenters that we
/// are the new primary. A receiver computes the same hashes from the secrets that it knows. A match
/// shows that we know a privileged secret, and so that the announcement is not forged.
///
/// A receiver accepts the hash of its own replication token, which may have only `acl:read`, or of
/// a token with `acl:write` (see `proves_a_secret`). We do not know the receivers' replication
/// tokens. So we hash our own, and then the global tokens with `acl:read`, up to `PROOFS_MAX` in
/// all.
fn add_proofs(context: ServerContext<'_>, claim: &mut Claim) {
    let tokens = context.view.acl().list(AclKind::Token).map(|row| &**row);
    let mut candidates: Vec<_> = tokens
        .filter(|row| {
            has_private_secret(row)
                && row.is_global()
                && allows(context, row, Resource::Acl.read(""))
        })
        .collect();
    // The announcement of a new primary holds at most `PROOFS_MAX` hashes of token secrets, and a
    // receiver verifies it by recognizing one of them. So put first the tokens that other
    // datacenters most likely replicate with: those with the templated policy
    // `tribune/replication`. The key is negated because `false` sorts first.
    candidates.order_by_key(|row| !row.grants().iter().any(Grant::is_for_replication));
    // This is the ACL token with which this datacenter replicates from other datacenters.
    let own_token = context.token();
    let candidate_secrets = candidates.into_iter().map(secret_of);
    let secrets = std::iter::once(own_token.expose())
        .chain(candidate_secrets)
        .take(PROOFS_MAX);
    claim.proofs = secrets.map(|secret| claim.proof(secret)).collect_set();
}

fn secret_of(row: &AclRow) -> &str {
    row.token().map_or("", |token| token.secret.expose())
}

/// Returns false for the anonymous token, whose secret everybody knows.
fn has_private_secret(row: &AclRow) -> bool {
    row.id != tribune_state::acl::ANONYMOUS_ID
}

pub(crate) fn allows(context: ServerContext<'_>, token: &AclRow, need: Need<'_>) -> bool {
    allows_in(context, context.name(), token, need)
}

/// Returns true if `token` has the permission `need` in `datacenter`. `need` must be `acl:read` or
/// `acl:write`.
///
/// Only policies with an `acl` rule are compiled. That saves time when a change of primary
/// datacenter runs this check for every token.
pub(crate) fn allows_in(
    context: ServerContext<'_>,
    datacenter: &str,
    token: &AclRow,
    need: Need<'_>,
) -> bool {
    let allows_by_default = false;
    let mut policies = context
        .view
        .acl()
        .rules_of(token, datacenter, allows_by_default)
        .policies;
    policies.retain(|policy| {
        policy
            .rules
            .iter()
            .any(|rule| rule.resource == Resource::Acl)
    });
    !policies.is_empty()
        && !token.has_expired(context.wall_ms)
        && Authorizer::new(&policies, allows_by_default).allows(need)
}
