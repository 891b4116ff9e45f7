//! Keeps the mesh's roots the same in all datacenters. A secondary copies them, and has the primary
//! sign its own key. One that becomes the primary makes a root for the same trust domain.
//!
//! Invariant: a move of the primary changes nothing that a proxy must learn at once. The new root
//! has the name and the key of the certificate that the datacenter has signed with until then, and
//! the others keep signing as before until all have long had the new root.

use std::time::Duration;

use tokio::time::{Instant, sleep};
use tribune_state::connect::{CaRoot, MeshCa, PublicCaRoot, Trust};
use tribune_state::copies::CopyScope;
use tribune_state::level::LEVEL_MESH;
use tribune_state::{Caller, Query, View, query};

use super::{MeshError, MeshHost, ask_primary, ca};
use crate::clock::wall_ms;
use crate::cluster::{ClusterError, Read, Wait};
use crate::server::Server;
use crate::server::copies::{self, SiteNow};
use crate::server_call::{MeshCall, MeshOutcome};
use crate::task::{Task, boxed};
use crate::tls::{CertificateInfo, built_in, mesh};

/// The pause after an error, and how soon the task notices a change of this server.
const INTERVAL: Duration = Duration::from_millis(250);
/// Without a change, the roots are compared this often.
const QUIET_TIME_MAX: Duration = Duration::from_secs(60);
/// Datacenters that start together need a moment to find each other.
const WARN_AFTER: Duration = Duration::from_secs(15);

/// Runs until it is dropped.
pub fn run(server: Server) -> Task {
    boxed(async move {
        let (mesh, mut logged) = (&server.profile.calls.mesh, String::new());
        let mut moves = copies::state(&server).announcement();
        loop {
            moves.mark_unchanged();
            let is_primary = copies::is_primary(&server);
            let why = match round(&server, is_primary).await {
                Ok(()) => None,
                Err(MeshError::Cluster(error)) => Some(copies::source_error(error).to_string()),
                Err(error) => Some(error.to_string()),
            };
            let Some(since) = mesh.set_root_error(why.clone()) else {
                logged.clear();
                if is_primary {
                    let _ = tokio::time::timeout(QUIET_TIME_MAX, moves.changed()).await;
                }
                continue;
            };
            if let Some(why) = why.filter(|why| since.elapsed() > WARN_AFTER && *why != logged) {
                tracing::warn!(why, "cannot update the mesh's roots: the server will retry");
                logged = why;
            }
            sleep(INTERVAL).await;
        }
    })
}

/// Stores what differs. In a secondary, it then waits for the next change in either datacenter.
async fn round(server: &Server, is_primary: bool) -> Result<(), MeshError> {
    if is_primary {
        let is_due = server.view().mesh_ca().primary.is_some();
        return if is_due { ca::signing_view(server).await.map(drop) } else { Ok(()) };
    }
    let now = SiteNow::of(server);
    let (site, began) = (now.site(), Instant::now());
    if site.view.system().level < LEVEL_MESH {
        return Err("the service mesh needs this version on all servers".into());
    }
    let (source, token) = (site.primary().to_owned(), site.token());
    let primary = server.link(&source).await?;
    let trust = primary.read(query::trust(), Read::of(&token)).await?;
    if let Some(wanted) = wanted(server, &source, &token, &trust).await? {
        let view = server.view();
        ca::store(server, &view, MeshCa { primary: Some(wanted), ..view.mesh_ca().clone() }, None)
            .await?;
    }
    server.mesh().set_root_error(None);
    let basis = || {
        let now = SiteNow::of(server);
        (now.site().view.connect().index, now.site().primary().to_owned(), now.site().is_leader)
    };
    let known = (server.view().connect().index, source.clone(), site.is_leader);
    drop(now);
    let own_change = async {
        while basis() == known {
            sleep(INTERVAL).await;
        }
    };
    sleep(began.elapsed().min(INTERVAL)).await;
    let wait = Some(Wait { index: trust.shared().answer().index, max: QUIET_TIME_MAX });
    tokio::select! {
        changed = primary.ask(Query::Trust, Read { wait, ..Read::of(&token) }) => drop(changed?),
        () = own_change => {}
    }
    Ok(())
}

/// What this datacenter must trust and sign with; none if it has that.
async fn wanted(
    server: &Server,
    source: &str,
    token: &Caller,
    theirs: &Trust,
) -> Result<Option<Trust>, MeshError> {
    let now = SiteNow::of(server);
    let view = now.site().view;
    check_origin(server, view, theirs).await?;
    let leaf_life = ca::settings(server, view).lifetimes.leaf;
    let kept = kept_chain(view, theirs, leaf_life)?;
    let kept = kept.map(|chain| Trust { roots: theirs.roots.clone(), chain });
    if kept.is_some() && kept == view.mesh_ca().primary {
        return Ok(None);
    }
    if !now.site().is_leader {
        return Err(
            "this datacenter's leader has not stored the primary's roots: see its log".into()
        );
    }
    if kept.is_some() {
        return Ok(kept);
    }
    let request = mesh::signing_request(ca::active(view)?);
    let call =
        MeshCall::SignIntermediate(request.ok_or("this datacenter's root has no usable key")?);
    let is_new_primary = view.copies().ownership().is_some_and(|it| it.is_taking_over)
        && view.mesh_ca().primary.is_none()
        && !now.site().was_primary();
    match ask_primary(server, source, call, token.clone()).await {
        Ok(MeshOutcome::Signed { pem, trust, .. }) => {
            Ok(Some(Trust { chain: chain_below(pem, &trust), roots: trust.roots }))
        }
        Ok(_) => Err(ClusterError::UnknownRequest.into()),
        // A promoted datacenter has lost its data. Nobody can sign, but the trust domain stays.
        Err(MeshError::NotPrimary(_)) if is_new_primary => {
            Ok(Some(Trust { chain: Vec::new(), roots: theirs.roots.clone() }))
        }
        Err(why) => Err(why),
    }
}

/// Intentions come first, since proxies serve once they have certificates. Another trust domain
/// ends all calls between datacenters, so it waits until the copies show that it is meant.
async fn check_origin(server: &Server, view: &View, theirs: &Trust) -> Result<(), MeshError> {
    let domain = |trust: &Trust| trust.active().map(|root| mesh::trust_domain(&root.root_cert));
    let has_roots = view.mesh_ca().primary.is_some();
    if has_roots && domain(&view.trust()) == domain(theirs) {
        return Ok(());
    }
    if !copies::is_current(server).await? {
        return Err("the primary's configuration entries are not copied yet".into());
    }
    let differs = |scope| server.view().copies().conflicts(&scope).next().is_some();
    if has_roots && (differs(CopyScope::Entries) || differs(CopyScope::Access)) {
        return Err(
            "the primary has another trust domain, so this datacenter keeps its roots".into()
        );
    }
    Ok(())
}

/// The chain with which this datacenter may go on signing; none if it needs a new certificate.
fn kept_chain(
    view: &View,
    theirs: &Trust,
    leaf_life: Duration,
) -> Result<Option<Vec<String>>, MeshError> {
    let (own, held) = (ca::active(view)?, view.trust());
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
fn chain_below(signer: String, theirs: &Trust) -> Vec<String> {
    let is_useful = !theirs.active().is_some_and(is_of_promotion);
    [signer].into_iter().chain(theirs.chain.iter().filter(|_| is_useful).cloned()).collect()
}

fn is_of_promotion(root: &PublicCaRoot) -> bool {
    info(&root.root_cert).is_some_and(|root| root.subject.starts_with(ca::INTERMEDIATE_NAME_START))
}

/// True for a certificate of the root's key in the first half of its life.
fn can_sign(own: &CaRoot, pem: &str) -> bool {
    let is_young =
        |it: CertificateInfo| now_s() < built_in::renew_at_s(it.not_before_s, it.not_after_s);
    mesh::authority(own, pem).is_ok() && info(pem).is_some_and(is_young)
}

/// The root with which a datacenter that has become the primary signs, and the certificates that
/// lead from it to the earlier roots. None if its own root is still one of the mesh's.
pub(super) fn successor(
    own: &CaRoot,
    held: &Trust,
    life: Duration,
) -> Result<Option<(CaRoot, String)>, String> {
    let Some(active) = held.active().filter(|_| held.roots.iter().all(|it| it.id != own.id)) else {
        return Ok(None);
    };
    let signer = held.chain.first().filter(|pem| mesh::authority(own, pem).is_ok());
    let name = signer.and_then(|pem| info(pem)).map(|signer| signer.subject);
    let root = mesh::promoted_root(own, name, &active.root_cert, life)?;
    Ok(Some((root, signer.map(|_| held.chain.concat()).unwrap_or_default())))
}

fn info(pem: &str) -> Option<CertificateInfo> {
    CertificateInfo::parse_pem(pem.as_bytes()).into_iter().next()
}

fn now_s() -> i64 {
    (wall_ms() / 1000).cast_signed()
}
