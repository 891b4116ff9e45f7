//! Writes the CA's ledger, which records how long each root is still needed, and asks other
//! datacenters which roots they have and need. See ADR 8.

use std::time::Duration;

use tokio::time::timeout;
use tribune_agent_core::client_agent::DIAL_LONGEST;
use tribune_base::task::join_all;
use tribune_cluster::server_call::{MeshCall, MeshOutcome};
use tribune_cluster::{ClusterError, PendingResult, Read, Write};
use tribune_mesh_ca_core::datacenters::{self, PrimaryReport, Reports, RootReport};
use tribune_mesh_ca_core::{change_ledger, holds};
use tribune_ordering::CollectOrdered as _;
use tribune_state::connect::{LeafKind, LedgerChange};
use tribune_state::{Caller, Command, View, query};

use super::{MeshError, MeshHost, ask_datacenter, ca, promotion};

/// How long signing a certificate waits for the write that extends the hold on its root.
const HOLD_WAIT_MAX: Duration = Duration::from_secs(2);

/// Extends the hold on the signing root, so that the root outlives the certificate about to be
/// signed.
///
/// A failure is only logged, because a cluster that cannot write, as in standby or with full disks,
/// must still sign. Such a cluster cannot retire a root either, and its leader renews the hold once
/// it can write again.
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

/// Asks these datacenters for their reports, and records which of them have the active root.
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
    let commands = datacenters::writes_to_confirm(ca::context(server, &server.state()), &reports);
    write(server, commands).await?;
    Ok(reports)
}

/// Asks a datacenter which roots it has and needs. Returns `None` if it does not answer.
pub(super) async fn ask_for_report(server: &dyn MeshHost, name: &str) -> Option<RootReport> {
    match ask_datacenter(server, name, MeshCall::RootReport, Caller::Anonymous).await {
        Ok(MeshOutcome::RootReport(report)) => Some(*report),
        // An earlier version has no such report, so one is derived from the roots that it trusts.
        Err(MeshError::Cluster(ClusterError::UnknownRequest)) => {
            let read = async {
                server
                    .link(name)
                    .await?
                    .read(query::trust(), Read::of(&Caller::Anonymous))
                    .await
            };
            let trust = timeout(DIAL_LONGEST, read).await.ok()?.ok()?;
            Some(RootReport::of_trust(&trust))
        }
        _ => None,
    }
}

/// Stores what a secondary needs if it is promoted: the primary's settings, and its list of
/// datacenters. Returns the primary's report, if it has answered.
pub(super) async fn copy_from_primary(
    server: &dyn MeshHost,
    primary: &str,
    token: &Caller,
) -> Option<RootReport> {
    let (report, copied) = tokio::join!(
        ask_for_report(server, primary),
        promotion::fetch_and_store_settings(server, primary, token)
    );
    if let Err(error) = copied {
        tracing::debug!(%error, "cannot copy the settings of the primary's CA");
    }
    let report = report?;
    let secondary = &server.mesh().settings.datacenter;
    let received = PrimaryReport {
        primary,
        secondary,
        report: &report,
    };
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

/// Removes a datacenter from the ledger, here and in the primary, so that old roots are no longer
/// kept for it.
pub(crate) async fn forget(
    server: &dyn MeshHost,
    name: &str,
    caller: Caller,
) -> Result<(), ClusterError> {
    forget_here(server, name).await?;
    let current = server.context();
    if current.context().is_primary() || !server.mesh().settings.is_enabled {
        return Ok(());
    }
    let call = MeshCall::ForgetDatacenter(name.to_owned());
    match ask_datacenter(server, current.context().primary(), call, caller).await {
        Ok(_) | Err(MeshError::Cluster(ClusterError::UnknownRequest)) => {}
        Err(error) => tracing::warn!(
            datacenter = name,
            why = %error,
            "the primary still keeps old roots for a removed datacenter: remove it there too"
        ),
    }
    Ok(())
}

pub(super) async fn forget_here(server: &dyn MeshHost, name: &str) -> Result<(), ClusterError> {
    if !server
        .state()
        .connect()
        .ledger()
        .datacenters
        .contains_key(name)
    {
        return Ok(());
    }
    let change = LedgerChange::RemoveDatacenter(name.to_owned());
    write(server, vec![change_ledger(change)]).await
}

pub(super) fn write(server: &dyn MeshHost, commands: Vec<Command>) -> PendingResult<'_, ()> {
    Box::pin(async move {
        for command in commands {
            server.propose(command, Write::of_server()).await?;
        }
        Ok(())
    })
}
