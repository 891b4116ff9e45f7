//! Writes the CA's ledger, which records how long each root is still needed, and asks other
//! datacenters which roots they have and need. See ADR 8.
//!
//! `hold_root` extends a root's time before a certificate is signed. `survey` collects the reports
//! of other datacenters, and records them if this one is the primary. `copy_from_primary` keeps a
//! secondary ready for promotion. `forget` drops a removed datacenter from the ledger.

use std::time::Duration;

use tokio::time::timeout;
use tribune_agent_core::server_failover::DIAL_LONGEST;
use tribune_base::task::join_all;
use tribune_cluster::server_call::{MeshCall, MeshOutcome};
use tribune_cluster::{ClusterError, PendingResult, Read, Write};
use tribune_mesh_ca_rotation::datacenters::{self, PrimaryReport, Reports, RootReport};
use tribune_mesh_ca_rotation::{change_ledger, holds};
use tribune_ordering::CollectOrdered as _;
use tribune_state::mesh_ca::{LeafKind, LedgerChange};
use tribune_state::{Caller, Command, View, query};

use super::{MeshError, MeshHost, ask_datacenter, ca, promotion};

/// A CA root must stay trusted until every certificate that it has signed has expired. So before a
/// server signs a certificate, it may have to extend the time for which the root stays trusted,
/// with a write to the Raft log. This is how long the server waits for that write.
const HOLD_WAIT_MAX: Duration = Duration::from_secs(2);

/// Records that the CA root must stay trusted until after the certificate that is about to be
/// signed has expired.
///
/// A failure is only logged, because signing must work even while the cluster cannot write, as
/// during a migration or with full disks. The root cannot be removed in the meantime, because that
/// takes a write too. Once writes work again, the leader itself extends the time for which the
/// signing root stays trusted.
pub(crate) async fn hold_root(server: &dyn MeshHost, view: &View, kind: LeafKind) {
    let Some(command) = holds::before_signing(ca::context(server, view), kind) else {
        return;
    };
    let reason = match timeout(HOLD_WAIT_MAX, write(server, vec![command])).await {
        Ok(Ok(())) => return,
        Ok(Err(error)) => error.to_string(),
        Err(elapsed) => elapsed.to_string(),
    };
    tracing::debug!(
        why = reason,
        "cannot record that a new certificate depends on its root"
    );
}

/// Asks each datacenter in `names` which CA roots it trusts, and which roots its certificates still
/// depend on. Returns the answers.
///
/// The primary datacenter also stores which datacenters have received its active root. A datacenter
/// without that root may be unable to verify the certificates that are signed under it.
pub(super) async fn survey(
    server: &dyn MeshHost,
    names: Vec<String>,
) -> Result<Reports, ClusterError> {
    let ask = |name: String| async move {
        let report = ask_for_report(server, &name).await?;
        Some((name, report))
    };
    let reports: Reports = join_all(names.into_iter().map(ask))
        .await
        .into_iter()
        .flatten()
        .collect_map();
    // If this datacenter owns the mesh's CA roots, as the primary does, record which other
    // datacenters have received the root with which it currently signs. Otherwise, `commands` is
    // empty.
    let commands = datacenters::writes_to_confirm(ca::context(server, &server.state()), &reports);
    write(server, commands).await?;
    Ok(reports)
}

/// Asks a datacenter which CA roots its proxies trust, and on which roots its certificates still
/// depend. Returns `None` if it does not answer.
pub(super) async fn ask_for_report(server: &dyn MeshHost, name: &str) -> Option<RootReport> {
    match ask_datacenter(server, name, MeshCall::RootReport, Caller::Anonymous).await {
        Ok(MeshOutcome::RootReport(report)) => Some(*report),
        // The datacenter runs an older version of Tribune, which cannot report which CA roots it
        // trusts and which it still needs. Read its list of trusted roots instead, and build a
        // `RootReport` from that.
        Err(MeshError::Cluster(ClusterError::UnknownRequest)) => {
            let read_trust = async {
                let link = server.link(name).await?;
                link.read(query::trust(), Read::of(&Caller::Anonymous))
                    .await
            };
            let Ok(Ok(trust)) = timeout(DIAL_LONGEST, read_trust).await else {
                return None;
            };
            Some(RootReport::of_trust(&trust))
        }
        _ => None,
    }
}

/// Stores the primary datacenter's CA settings and its list of datacenters, which this datacenter
/// needs if it ever becomes the primary. Returns the primary's report on the CA roots, or `None` if
/// the primary does not answer.
pub(super) async fn copy_from_primary(
    server: &dyn MeshHost,
    primary: &str,
    token: &Caller,
) -> Option<RootReport> {
    let (report, settings_copied) = tokio::join!(
        ask_for_report(server, primary),
        promotion::fetch_and_store_settings(server, primary, token)
    );
    if let Err(error) = settings_copied {
        tracing::debug!(%error, "cannot copy the settings of the primary's CA");
    }
    let report = report?;
    let secondary = &server.mesh().settings.datacenter;
    let received = PrimaryReport {
        primary,
        secondary,
        report: &report,
    };
    // Copy the primary's list of datacenters, which says which CA root each one has received. This
    // secondary needs that list to replace roots safely if it is ever promoted to primary.
    let commands = datacenters::writes_to_copy(
        ca::context(server, &server.state()),
        &server.wan_datacenters(),
        received,
    );
    if let Err(error) = write(server, commands).await {
        tracing::debug!(%error, "cannot copy the primary's list of datacenters");
    }
    Some(report)
}

/// Makes the CA forget a removed datacenter, both here and in the primary. Otherwise the CA would
/// keep trusting old roots, because that datacenter's certificates might still depend on them.
pub(crate) async fn forget(
    server: &dyn MeshHost,
    name: &str,
    caller: Caller,
) -> Result<(), ClusterError> {
    forget_here(server, name).await?;
    let snapshot = server.context();
    let federation = snapshot.context();
    if federation.is_primary() || !server.mesh().settings.is_enabled {
        return Ok(());
    }
    let call = MeshCall::ForgetDatacenter(name.to_owned());
    match ask_datacenter(server, federation.primary(), call, caller).await {
        // An operator has removed the datacenter `name`, so we have asked the primary to stop
        // keeping old CA roots for it. `UnknownRequest` means that the primary runs an older
        // version of Tribune. That version keeps no list of the datacenters that need old roots, so
        // it has nothing to remove.
        Ok(_) | Err(MeshError::Cluster(ClusterError::UnknownRequest)) => {}
        Err(error) => tracing::warn!(
            datacenter = name,
            why = %error,
            "the primary still keeps old roots for a removed datacenter: remove it there too"
        ),
    }
    Ok(())
}

/// The CA keeps a list of the other datacenters, so that it does not retire an old root that one of
/// them still needs. This function removes the datacenter `name` from the list in this datacenter.
/// It does not contact the primary datacenter.
pub(super) async fn forget_here(server: &dyn MeshHost, name: &str) -> Result<(), ClusterError> {
    let is_listed = server
        .state()
        .connect()
        .ledger()
        .datacenters
        .contains_key(name);
    if !is_listed {
        return Ok(());
    }
    let change = LedgerChange::RemoveDatacenter(name.to_owned());
    write(server, vec![change_ledger(change)]).await
}

/// Commits the commands one after another, and stops at the first error.
pub(super) fn write(server: &dyn MeshHost, commands: Vec<Command>) -> PendingResult<'_, ()> {
    Box::pin(async move {
        for command in commands {
            server.propose(command, Write::of_server()).await?;
        }
        Ok(())
    })
}
