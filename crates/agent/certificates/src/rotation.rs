//! The leader replaces the root of the built-in CA at half of its life. The old root stays trusted
//! until all certificates that it has signed have ended.

use std::time::Duration;

use tokio::time::sleep;
use tribune_base::clock::now_s;
use tribune_cluster::server_call::{CallOutcome, ServerCall};
use tribune_cluster::{Cluster, ClusterError, ClusterStatus as _, Write};
use tribune_config::runtime::CaConfig;
use tribune_pki::built_in::{made_at_s, renew_at_s};
use tribune_server::Server;
use tribune_state::connect::ConnectCommand;
use tribune_state::{Caller, Command};

const INTERVAL_MAX: Duration = Duration::from_secs(3600);

/// Never returns.
pub async fn run(server: Server, ca: CaConfig) {
    loop {
        sleep(INTERVAL_MAX.min(ca.leaf_ttl / 10)).await;
        if server.status().is_leader
            && let Err(error) = step(&server, ca.leaf_ttl).await
        {
            tracing::debug!(%error, "cannot change the roots of the built-in CA");
        }
    }
}

async fn step(server: &Server, overlap: Duration) -> Result<(), ClusterError> {
    let (roots, now_s) = (server.view().connect().roots().to_vec(), now_s());
    if let [oldest, successor, ..] = &roots[..]
        && now_s > made_at_s(successor.not_before_s).saturating_add_unsigned(overlap.as_secs())
        && now_s > server.view().mesh_ca().earlier_leaves_end_s.min(oldest.not_after_s)
    {
        let retire = Command::Connect(ConnectCommand::Retire(oldest.id.clone()));
        server.propose(retire, Write::of_server()).await?;
    }
    if roots
        .iter()
        .any(|root| root.active && now_s >= renew_at_s(root.not_before_s, root.not_after_s))
        && let CallOutcome::Failed(why) =
            server.call(ServerCall::RotateRoot, Caller::Server).await?
    {
        tracing::warn!("cannot replace the root of the built-in CA: {why}");
    }
    Ok(())
}
