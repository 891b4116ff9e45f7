//! Probes whether the other datacenters answer requests. Gossip between datacenters takes most of a
//! minute to notice an outage, and says nothing about a datacenter's leader or its server port.

use std::collections::BTreeSet;
use std::time::Duration;

use tokio::time::{Instant, sleep_until, timeout};
use tribune_base::clock::wall_ms;
use tribune_base::task::join_all;
use tribune_cluster::server_call::{CallOutcome, ServerCall};
use tribune_cluster::{Cluster as _, ClusterError};
use tribune_diagnosis::facts::{Probe, ProbeOutcome};
use tribune_ordering::CollectOrdered as _;
use tribune_state::Caller;

use super::state::lock;
use crate::{Server, federation_driver};

/// How often this server checks that each other datacenter answers requests, and also the timeout
/// of one check. If a server in that datacenter hangs, this leaves enough time to switch to another
/// one.
const PROBE_INTERVAL: Duration = Duration::from_secs(3);

/// Probes the other datacenters until the future is dropped. Sleeps while there are none.
pub(super) async fn run(server: &Server) {
    let Some((pool, _)) = &server.profile.calls.wan else {
        return;
    };
    let mut members = pool.watch();
    loop {
        // Mark the list as seen before reading it, so that `changed` below misses nothing.
        members.mark_unchanged();
        let names = other_datacenters(server);
        let next_round_at = Instant::now() + PROBE_INTERVAL;
        lock(&server.profile.calls.diagnosis.probes).retain(|name, _| names.contains(name));
        if names.is_empty() {
            match members.changed().await {
                Ok(()) => continue,
                Err(_) => return,
            }
        }
        join_all(names.into_iter().map(|name| probe(server, name))).await;
        sleep_until(next_round_at).await;
    }
}

/// The names of the other datacenters that have at least one server that has not left the WAN pool.
pub(super) fn other_datacenters(server: &Server) -> BTreeSet<String> {
    let Some((pool, _)) = &server.profile.calls.wan else {
        return BTreeSet::new();
    };
    let members = pool.members_outside(&server.profile.datacenter);
    members
        .iter()
        .filter_map(|member| member.tags.get("dc").map(str::to_owned))
        .collect_set()
}

/// Asks one datacenter for its status, and records how it has answered.
async fn probe(server: &Server, name: String) {
    let asked_at_ms = wall_ms();
    let report = async {
        let link = federation_driver::link(server, &name).await?;
        let key_prefix = String::new();
        link.call(ServerCall::Report(key_prefix), Caller::Anonymous)
            .await
    };
    let outcome = match timeout(PROBE_INTERVAL, Box::pin(report)).await {
        Ok(Ok(CallOutcome::Report(report))) if !report.has_leader => ProbeOutcome::NoLeader,
        // A refusal also proves that the datacenter is reachable.
        Ok(Ok(_) | Err(ClusterError::UnknownRequest | ClusterError::Denied(_))) => {
            ProbeOutcome::Answered
        }
        Ok(Err(_)) | Err(_) => ProbeOutcome::Silent,
    };
    lock(&server.profile.calls.diagnosis.probes).insert(
        name,
        Probe {
            asked_at_ms,
            outcome,
        },
    );
}
