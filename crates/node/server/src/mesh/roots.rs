//! Keeps the mesh's roots the same in all datacenters. A secondary copies them, and has the primary
//! sign its own key. One that becomes the primary makes a root for the same trust domain.
//!
//! Invariant: a move of the primary changes nothing that a proxy must learn at once. The new root
//! has the name and the key of the certificate that the datacenter has signed with until then, and
//! the others keep signing as before until every datacenter has long had the new root.

use std::time::Duration;

use tokio::time::{Instant, sleep};
use tribune_base::task::{Task, boxed};
use tribune_cluster::server_call::{MeshCall, MeshOutcome};
use tribune_cluster::{ClusterError, Read, Wait};
use tribune_mesh_ca::{rotation, signing};
use tribune_mesh_ca_core::chains;
use tribune_state::connect::{MeshCa, Trust};
use tribune_state::copies::CopyScope;
use tribune_state::level::LEVEL_MESH;
use tribune_state::{Caller, Query, View, query};

use super::{MeshError, MeshHost, ask_primary, ca, ledger};
use crate::copies::SiteNow;
use crate::{Server, copies};

/// The pause after an error, and how soon the task notices a change of this server.
const INTERVAL: Duration = Duration::from_millis(250);
/// Without a change, the roots are compared at least this often.
const QUIET_TIME_MAX: Duration = Duration::from_secs(60);
/// The roots are also compared at least this many times in the life of a certificate.
const COMPARISONS_PER_LIFE: u32 = 4;
/// The pause between two requests while this datacenter's certificate is not valid yet.
const EARLY_SIGNER_PAUSE: Duration = Duration::from_secs(5);
/// Datacenters that start together need a moment to find each other.
const WARN_AFTER: Duration = Duration::from_secs(15);

/// Runs until it is dropped.
pub fn run(server: Server) -> Task {
    boxed(async move {
        let mesh = &server.profile.calls.mesh;
        let mut logged = String::new();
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
        return if is_due {
            ca::signing_view(server).await.map(drop)
        } else {
            Ok(())
        };
    }
    let now = SiteNow::of(server);
    let site = now.site();
    let began = Instant::now();
    if site.view.system().level < LEVEL_MESH {
        return Err("the service mesh needs this version on all servers".into());
    }
    let source = site.primary().to_owned();
    let token = site.token();
    let primary = server.link(&source).await?;
    let trust = primary.read(query::trust(), Read::of(&token)).await?;
    // Only the leader changes the chain, so the other servers need no report.
    let report = if site.is_leader {
        ledger::copy_from_primary(server, &source, &token).await
    } else {
        None
    };
    // Without a report, any datacenter may lack the primary's active root.
    let is_awaited = report.is_none_or(|report| {
        !report
            .lagging_except(&server.mesh().settings.datacenter)
            .is_empty()
    });
    if let Some(wanted) = wanted(server, &source, &token, &trust, is_awaited).await? {
        let view = server.view();
        ca::store(
            server,
            &view,
            MeshCa {
                primary: Some(wanted),
                ..view.mesh_ca().clone()
            },
            None,
        )
        .await?;
    }
    server.mesh().set_root_error(None);
    let basis = || {
        let now = SiteNow::of(server);
        (
            now.site().view.connect().index,
            now.site().primary().to_owned(),
            now.site().is_leader,
        )
    };
    let known = (
        server.view().connect().index,
        source.clone(),
        site.is_leader,
    );
    drop(now);
    let own_change = async {
        while basis() == known {
            sleep(INTERVAL).await;
        }
    };
    sleep(began.elapsed().min(INTERVAL)).await;
    let leaf_life = ca::settings(server, &server.view()).lifetimes.leaf;
    let is_early = chains::has_early_signer(ca::site(server, &server.view()), &trust);
    let quiet_time = if is_early {
        EARLY_SIGNER_PAUSE
    } else {
        QUIET_TIME_MAX
    };
    let max = quiet_time.min(leaf_life / COMPARISONS_PER_LIFE);
    let wait = Some(Wait {
        index: trust.shared().answer().index,
        max,
    });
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
    is_awaited: bool,
) -> Result<Option<Trust>, MeshError> {
    let now = SiteNow::of(server);
    let view = now.site().view;
    check_origin(server, view, theirs).await?;
    theirs
        .active()
        .ok_or("the primary datacenter has no root yet")?;
    let kept = chains::reusable_chain(ca::site(server, view), theirs, is_awaited);
    let kept = kept.map(|chain| Trust {
        roots: theirs.roots.clone(),
        chain,
    });
    let is_stored = kept.is_some() && kept == view.mesh_ca().primary;
    let wants_earlier_signer =
        now.site().is_leader && chains::has_early_signer(ca::site(server, view), theirs);
    if is_stored && !wants_earlier_signer {
        return Ok(None);
    }
    if !now.site().is_leader {
        return Err(
            "this datacenter's leader has not stored the primary's roots: see its log".into(),
        );
    }
    if kept.is_some() && !is_stored {
        return Ok(kept);
    }
    let request = signing::signing_request(rotation::active_root(view)?);
    let call =
        MeshCall::SignIntermediate(request.ok_or("this datacenter's root has no usable key")?);
    let is_new_primary = view
        .copies()
        .ownership()
        .is_some_and(|owner| owner.is_taking_over)
        && view.mesh_ca().primary.is_none()
        && !now.site().was_primary();
    match ask_primary(server, source, call, token.clone()).await {
        Ok(MeshOutcome::Signed { pem, .. })
            if is_stored && ca::site(server, view).is_early(&pem) =>
        {
            Ok(None)
        }
        Ok(MeshOutcome::Signed { pem, trust, .. }) => {
            let chain = chains::chain_for_intermediate(ca::site(server, view), pem, &trust);
            Ok(Some(Trust {
                chain,
                roots: trust.roots,
            }))
        }
        Ok(_) => Err(ClusterError::UnknownRequest.into()),
        // A promoted datacenter has lost its data. Nobody can sign, but the trust domain stays.
        Err(MeshError::NotPrimary(_)) if is_new_primary => Ok(Some(Trust {
            chain: Vec::new(),
            roots: theirs.roots.clone(),
        })),
        Err(why) => Err(why),
    }
}

/// Intentions come first, since proxies serve once they have certificates. Another trust domain
/// ends all calls between datacenters, so it waits until the copies show that it is meant.
async fn check_origin(server: &Server, view: &View, theirs: &Trust) -> Result<(), MeshError> {
    let domain = |trust: &Trust| {
        trust
            .active()
            .map(|root| signing::trust_domain(&root.root_cert))
    };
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
            "the primary has another trust domain, so this datacenter keeps its roots".into(),
        );
    }
    Ok(())
}
