//! Keeps the mesh's CA roots the same in all datacenters. A secondary datacenter copies the
//! primary's roots, and has the primary sign its key, which gives it an intermediate certificate.
//! It stores both in the field `primary` of `MeshCa`. A secondary that becomes the primary creates
//! a root for the same trust domain.
//!
//! Invariant: moving the primary changes nothing that a proxy must learn at once. The new root has
//! the name and the key of the intermediate certificate with which the promoted datacenter signed
//! before. The other datacenters keep their chains until every datacenter has had the new root for
//! some time.

use std::time::Duration;

use tokio::time::{Instant, sleep};
use tribune_base::task::{Task, boxed};
use tribune_cluster::server_call::{MeshCall, MeshOutcome};
use tribune_cluster::{ClusterError, Read, Wait};
use tribune_mesh_ca::{rotation, signing};
use tribune_mesh_ca_rotation::chains;
use tribune_state::level::LEVEL_MESH;
use tribune_state::mesh_ca::{MeshCa, Trust};
use tribune_state::replication::CopyScope;
use tribune_state::{Caller, Index, Query, View, query};

use super::{MeshError, MeshHost, ask_primary, ca, ledger};
use crate::federation_driver::CurrentContext;
use crate::{Server, federation_driver};

/// While the task that updates the CA roots is waiting, it checks this often whether the local CA
/// or this server's role has changed. It also pauses this long after an error.
const INTERVAL: Duration = Duration::from_millis(250);
/// A secondary datacenter compares its CA roots with the primary's at least this often, even if it
/// has noticed no change.
const QUIET_TIME_MAX: Duration = Duration::from_secs(60);
/// A secondary datacenter compares its CA roots with the primary's at least this many times during
/// the lifetime of a leaf certificate.
const COMPARISONS_PER_LIFE: u32 = 4;
/// The pause between two requests to the primary while this datacenter's intermediate certificate
/// is not valid yet, as when the primary's clock was ahead.
const NOT_VALID_YET_PAUSE: Duration = Duration::from_secs(5);
/// An error is logged only after it has lasted this long, because datacenters that start together
/// need a moment to find each other.
const WARN_AFTER: Duration = Duration::from_secs(15);

/// Returns the task that keeps this datacenter's roots up to date. The task runs until it is
/// dropped.
pub fn run(server: Server) -> Task {
    boxed(async move {
        let mesh = &server.profile.calls.mesh;
        let mut last_logged = String::new();
        // Wakes this task when another datacenter becomes the primary. The channel also fires for
        // some unrelated changes, which only cause a harmless extra pass through the loop.
        let mut primary_changes = federation_driver::state(&server).announcement();
        loop {
            primary_changes.mark_unchanged();
            let is_primary = federation_driver::is_primary(&server);
            let Err(error) = update_roots_and_wait(&server, is_primary).await else {
                mesh.set_root_error(None);
                last_logged.clear();
                // In a secondary datacenter, `update_roots_and_wait` has already waited for the CA
                // to change. In the primary it returns at once, so wait here to avoid a busy loop.
                if is_primary {
                    let _ = tokio::time::timeout(QUIET_TIME_MAX, primary_changes.changed()).await;
                }
                continue;
            };

            let reason = explain(error);
            let failing_since = mesh.set_root_error(Some(reason.clone()));
            let has_lasted = failing_since.is_some_and(|since| since.elapsed() > WARN_AFTER);
            if has_lasted && reason != last_logged {
                tracing::warn!(
                    why = reason,
                    "cannot update the mesh's roots: the server will retry"
                );
                last_logged = reason;
            }
            sleep(INTERVAL).await;
        }
    })
}

/// Tells the operator why the CA roots could not be updated.
fn explain(error: MeshError) -> String {
    match error {
        MeshError::Cluster(error) => federation_driver::source_error(error).to_string(),
        error => error.to_string(),
    }
}

/// True if this datacenter stores CA roots that it has received from a primary datacenter.
fn has_roots_from_primary(view: &View) -> bool {
    view.mesh_ca().primary.is_some()
}

/// In a secondary datacenter, copies the primary's CA roots, and then waits a limited time for the
/// CA to change in either datacenter.
///
/// In the primary datacenter, there is nothing to copy or to wait for. The function only makes sure
/// that a newly promoted primary has a root of its own.
async fn update_roots_and_wait(server: &Server, is_primary: bool) -> Result<(), MeshError> {
    if is_primary {
        // If this datacenter is the primary but still stores another primary's roots, it has only
        // just been promoted. It needs a CA root of its own, which `signing_view` creates.
        let was_promoted = has_roots_from_primary(&server.view());
        if was_promoted {
            ca::signing_view(server).await?;
        }
        return Ok(());
    }

    let current = CurrentContext::of(server);
    let context = current.context();
    let began = Instant::now();
    if context.view.system().level < LEVEL_MESH {
        return Err("the service mesh needs this version on all servers".into());
    }
    let primary_name = context.primary().to_owned();
    let token = context.token();
    let link = server.link(&primary_name).await?;
    let primary_trust = link.read(query::trust(), Read::of(&token)).await?;
    // Ask the primary which datacenters have its active CA root, because the others could not
    // verify certificates under it. Only the leader switches roots, so followers need not ask.
    let report = if context.is_leader {
        ledger::copy_from_primary(server, &primary_name, &token).await
    } else {
        None
    };
    // `report` is the primary's answer about which datacenters lack its active CA root. If we have
    // no answer, be cautious and assume that some datacenter lacks that root.
    let others_may_lack_root = report.is_none_or(|report| {
        !report
            .lagging_except(&server.mesh().settings.datacenter)
            .is_empty()
    });
    if let Some(wanted) = wanted_trust(
        server,
        &primary_name,
        &token,
        &primary_trust,
        others_may_lack_root,
    )
    .await?
    {
        let view = server.view();
        let ca = MeshCa {
            primary: Some(wanted),
            ..view.mesh_ca().clone()
        };
        let new_own_root = None;
        ca::store(server, &view, ca, new_own_root).await?;
    }
    // Clear an earlier error now. The caller clears it only after the wait below, so operators
    // would see an outdated error for up to a minute.
    server.mesh().set_root_error(None);

    // Wait until the local state or the primary's roots change.
    let inputs = UpdateInputs {
        ca_index: server.view().connect().index,
        primary: primary_name.clone(),
        is_leader: context.is_leader,
    };
    // Do not keep the old snapshot of the state in memory during the wait.
    drop(current);
    let local_change = async {
        while UpdateInputs::of(server) == inputs {
            sleep(INTERVAL).await;
        }
    };
    // Pause for as long as the update took, up to `INTERVAL`, so that frequent changes do not keep
    // this task busy.
    sleep(began.elapsed().min(INTERVAL)).await;
    let max = comparison_interval(server, &primary_trust);
    let wait = Some(Wait {
        index: primary_trust.shared().answer().index,
        max,
    });
    tokio::select! {
        changed = link.ask(Query::Trust, Read { wait, ..Read::of(&token) }) => drop(changed?),
        () = local_change => {}
    }
    Ok(())
}

/// Returns the longest time that a secondary datacenter may wait before it checks the primary's CA
/// roots for changes again.
fn comparison_interval(server: &Server, primary_trust: &Trust) -> Duration {
    let leaf_lifetime = ca::settings(server, &server.view()).lifetimes.leaf;
    let is_intermediate_not_valid_yet =
        chains::has_early_signer(ca::context(server, &server.view()), primary_trust);
    let quiet_time = if is_intermediate_not_valid_yet {
        NOT_VALID_YET_PAUSE
    } else {
        QUIET_TIME_MAX
    };
    quiet_time.min(leaf_lifetime / COMPARISONS_PER_LIFE)
}

/// The local state on which an update of the CA roots depends. When it changes,
/// `update_roots_and_wait` stops waiting, so that the roots are updated again.
#[derive(PartialEq)]
struct UpdateInputs {
    ca_index: Index,
    primary: String,
    is_leader: bool,
}

impl UpdateInputs {
    fn of(server: &Server) -> UpdateInputs {
        let current = CurrentContext::of(server);
        let context = current.context();
        UpdateInputs {
            ca_index: context.view.connect().index,
            primary: context.primary().to_owned(),
            is_leader: context.is_leader,
        }
    }
}

/// Returns the CA roots that this secondary datacenter must trust and the certificate chain that it
/// must sign with, or `None` if both are already stored. If they are not, a follower returns an
/// error. The leader reuses the current chain if it can, and otherwise asks the primary to sign a
/// new intermediate certificate.
///
/// When the role of primary moves to another datacenter, the new primary creates a new root.
/// `others_may_lack_root` says that some datacenter may not have received that root yet, and so
/// could not verify certificates under it. We then keep our old chain.
async fn wanted_trust(
    server: &Server,
    primary_name: &str,
    token: &Caller,
    primary_trust: &Trust,
    others_may_lack_root: bool,
) -> Result<Option<Trust>, MeshError> {
    let current = CurrentContext::of(server);
    let view = current.context().view;
    check_may_adopt_roots(server, view, primary_trust).await?;
    if primary_trust.active().is_none() {
        return Err("the primary datacenter has no root yet".into());
    }

    // Our existing certificate chain can be reused if it still leads to one of the primary's CA
    // roots. Otherwise a new intermediate certificate is needed.
    let reusable_chain = chains::reusable_chain(
        ca::context(server, view),
        primary_trust,
        others_may_lack_root,
    );
    let reusable = reusable_chain.map(|chain| Trust {
        roots: primary_trust.roots.clone(),
        chain,
    });
    let is_stored = reusable.is_some() && reusable == view.mesh_ca().primary;

    // Only the leader changes the stored roots. If they do not match the primary's, a follower
    // returns an error, so that the operator sees the problem on this server too.
    if !current.context().is_leader {
        if is_stored {
            return Ok(None);
        }
        return Err(
            "this datacenter's leader has not stored the primary's roots: see its log".into(),
        );
    }
    // If the primary's clock was ahead, this datacenter's intermediate certificate may not be valid
    // yet. A new one is then needed, even if the roots are unchanged.
    let is_not_valid_yet = chains::has_early_signer(ca::context(server, view), primary_trust);
    match reusable {
        Some(changed) if !is_stored => return Ok(Some(changed)),
        Some(_) if !is_not_valid_yet => return Ok(None),
        Some(_) | None => {}
    }

    // Ask the primary for a new intermediate certificate: ours is missing, does not fit the
    // primary's current roots, or is not valid yet.
    let request = signing::signing_request(rotation::active_root(view)?);
    let call =
        MeshCall::SignIntermediate(request.ok_or("this datacenter's root has no usable key")?);
    match ask_primary(server, primary_name, call, token.clone()).await {
        // Like the stored intermediate certificate, the new one is not valid yet. It is no better,
        // so keep the stored one.
        Ok(MeshOutcome::Signed { pem, .. })
            if is_stored && ca::context(server, view).is_early(&pem) =>
        {
            Ok(None)
        }
        Ok(MeshOutcome::Signed { pem, trust, .. }) => {
            let chain = chains::chain_for_intermediate(ca::context(server, view), pem, &trust);
            Ok(Some(Trust {
                chain,
                roots: trust.roots,
            }))
        }
        Ok(_) => Err(ClusterError::UnknownRequest.into()),
        // This datacenter is becoming the primary, and the old primary has stepped down, so it
        // refuses to sign our intermediate certificate. Store its roots anyway, without an
        // intermediate. Otherwise this datacenter would start a new trust domain once it is the
        // primary.
        Err(MeshError::NotPrimary(_)) if is_promoted_without_roots(&current) => Ok(Some(Trust {
            chain: Vec::new(),
            roots: primary_trust.roots.clone(),
        })),
        Err(error) => Err(error),
    }
}

/// True if this datacenter is taking over as the primary, but has never had the mesh's roots, for
/// example because it has lost its data. It still counts as a secondary until the takeover ends.
/// A former primary does not qualify, because it has the mesh's roots from that time.
fn is_promoted_without_roots(current: &CurrentContext) -> bool {
    let view = current.context().view;
    let is_taking_over = view
        .copies()
        .ownership()
        .is_some_and(|owner| owner.is_taking_over);
    is_taking_over && !has_roots_from_primary(view) && !current.context().was_primary()
}

/// Checks that this secondary datacenter may start to trust the primary's CA roots.
///
/// The primary's configuration entries, which include the intentions, must be replicated first.
/// Proxies start serving as soon as they have certificates, and would otherwise do so without the
/// right intentions.
///
/// If the primary's trust domain has changed, its cluster may have been replaced with an unrelated
/// one by mistake. ACL data or configuration entries that conflict with ours are a further sign of
/// that. The check then fails, because changing the trust domain breaks all calls between
/// datacenters.
async fn check_may_adopt_roots(
    server: &Server,
    view: &View,
    primary_trust: &Trust,
) -> Result<(), MeshError> {
    let has_roots = has_roots_from_primary(view);
    if has_roots && trust_domain(&view.trust()) == trust_domain(primary_trust) {
        return Ok(());
    }
    let has_replicated_all_changes = federation_driver::is_current(server).await?;
    if !has_replicated_all_changes {
        return Err("the primary's configuration entries are not copied yet".into());
    }
    if !has_roots {
        return Ok(());
    }
    let has_conflicts = |scope| server.view().copies().conflicts(&scope).next().is_some();
    if has_conflicts(CopyScope::Entries) || has_conflicts(CopyScope::Access) {
        return Err(
            "the primary has another trust domain, so this datacenter keeps its roots".into(),
        );
    }
    Ok(())
}

fn trust_domain(trust: &Trust) -> Option<String> {
    let root = trust.active()?;
    Some(signing::trust_domain(&root.root_cert))
}
