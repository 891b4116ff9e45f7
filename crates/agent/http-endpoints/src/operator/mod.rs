//! `/v1/operator/`: the servers of the cluster, for its operators.

pub mod autopilot;
pub mod certificates;
pub mod copies;
pub mod datacenter;
pub mod feature;
pub mod keyring;
pub mod mode;
pub mod snapshot;
pub mod trends;
pub mod usage;

use std::sync::Arc;
use std::time::Duration;

use tribune_api::time::GoTime;
use tribune_api::{messages, operator as wire};
use tribune_cluster::{ClusterError, ElectionCause, HandOver, MemberStatus, Signal, SignalOutcome};
use tribune_http_api::{Api, Call, HttpError, lookup, options};
use tribune_http_server::Reply;
use tribune_ordering::Order as _;
use tribune_state::cluster_settings::{LeaveReason, SystemCommand};
use tribune_state::{Command, Outcome};

/// The Raft protocol version that Consul reports, and that clients check.
const RAFT_PROTOCOL: &str = "3";

/// Lists the members of the Raft cluster as the leader knows them or, with `stale`, as the server
/// that answers knows them.
///
/// Source: Consul's behaviour, as recorded in transcripts/status/basic.txt.
pub async fn raft_configuration(api: Arc<Api>, call: Call) -> Result<Reply, HttpError> {
    options::own_datacenter(&call.params, &api.config)?;
    let is_stale = call.params.has("stale");
    let members = members(&api, &call, is_stale).await?;
    let servers = members.into_iter().map(raft_server).collect();
    let answer = wire::RaftConfiguration { servers, index: 0 };
    Ok(Reply::json(&answer, api.layout(&call.params)))
}

fn raft_server(member: MemberStatus) -> wire::RaftServer {
    wire::RaftServer {
        id: member.server.node_id.to_string(),
        node: member.server.name.to_string(),
        address: member.server.address,
        leader: member.is_leader,
        protocol_version: RAFT_PROTOCOL.to_owned(),
        voter: member.is_voter,
        last_index: member.last,
    }
}

/// Transfers Raft leadership to another server. The optional `id` parameter is that server's node
/// id.
///
/// Source: Consul's behaviour, as recorded in transcripts/status/paths.txt, cli/operator.txt.
pub async fn transfer_leader(api: Arc<Api>, call: Call) -> Result<Reply, HttpError> {
    let successor = match call.params.get("id") {
        "" => None,
        id => {
            let system = lookup::system(&api).await?;
            let server = system
                .servers
                .iter()
                .find(|row| row.node_id.to_string() == id);
            let raft_id = server.map(|row| row.raft_id);
            Some(raft_id.ok_or_else(|| HttpError::rejected(messages::no_address_of_server(id)))?)
        }
    };
    let term = api.cluster.status().term;
    let transfer = Signal::TransferLeadership {
        term,
        to: successor,
    };
    match api.cluster.signal(transfer, call.caller.clone()).await {
        Ok(SignalOutcome::NotFound) => Err(HttpError::rejected(messages::NO_PEER)),
        // The transfer request waited for the next leader, and none took over in time.
        Err(ClusterError::LeadershipLost) => Err(HttpError::internal(
            "the other server did not take over in time: check its health, or choose another one",
        )),
        Err(error) => Err(error.into()),
        Ok(_) => Ok(Reply::json(
            &wire::TransferLeader { success: true },
            api.layout(&call.params),
        )),
    }
}

/// Removes the server with this node id or address from the cluster.
///
/// Source: Consul's behaviour, as recorded in transcripts status/basic, status/paths.
pub async fn remove_peer(api: Arc<Api>, call: Call) -> Result<Reply, HttpError> {
    let id = call.params.get("id");
    let address = call.params.get("address");
    let (parameter, wanted) = match (id, address) {
        ("", "") => return Err(HttpError::bad(messages::PEER_MISSING)),
        (id, "") => ("id", id),
        ("", address) => ("address", address),
        _ => return Err(HttpError::bad(messages::PEER_AMBIGUOUS)),
    };
    let system = lookup::system(&api).await?;
    let server = system.current_servers().find(|row| match parameter {
        "id" => row.node_id.to_string() == wanted,
        _ => row.address == wanted,
    });
    let raft_id = server.map(|row| row.raft_id);
    let raft_id =
        raft_id.ok_or_else(|| HttpError::rejected(messages::no_peer(parameter, wanted)))?;
    let_leave(&api, &call, raft_id, LeaveReason::Removed).await?;
    Ok(Reply::done())
}

/// Proposes that a server leaves the Raft cluster.
///
/// # Errors
/// Fails if the cluster cannot do without the server, or if the write fails.
pub async fn let_leave(
    api: &Api,
    call: &Call,
    raft_id: u64,
    reason: LeaveReason,
) -> Result<Outcome, HttpError> {
    let write = options::write(call, &api.config)?;
    let command = Command::System(SystemCommand::Leave { raft_id, reason });
    match api.cluster.propose(command, write).await? {
        Outcome::Refused(refusal) => Err(refusal.into()),
        outcome => Ok(outcome),
    }
}

/// Reports when and why the current leader was elected. Consul has no such route.
pub async fn election(api: Arc<Api>, call: Call) -> Result<Reply, HttpError> {
    options::own_datacenter(&call.params, &api.config)?;
    let SignalOutcome::Election(election) =
        api.cluster.signal(Signal::Election, call.caller).await?
    else {
        return Err(ClusterError::UnknownRequest.into());
    };
    let cause = match election.cause {
        ElectionCause::Start => "start",
        ElectionCause::Silence => "silence",
        ElectionCause::HandOver(None) => "handed-over",
        ElectionCause::HandOver(Some(HandOver::Requested)) => "requested",
        ElectionCause::HandOver(Some(HandOver::Leaves)) => "leaves",
        ElectionCause::HandOver(Some(HandOver::StalledDisk)) => "stalled-disk",
        ElectionCause::HandOver(Some(HandOver::FullDisk)) => "full-disk",
        ElectionCause::HandOver(Some(HandOver::UnwritableDisk)) => "unwritable-disk",
    };
    let since = jiff::Timestamp::now().checked_sub(Duration::from_millis(election.age_ms));
    let answer = wire::Election {
        leader: election.leader.to_string(),
        previous: election.previous.to_string(),
        since: GoTime(since.ok()),
        cause: cause.to_owned(),
    };
    Ok(Reply::json(&answer, api.layout(&call.params)))
}

/// Returns the members of the Raft cluster, sorted by name.
async fn members(api: &Api, call: &Call, is_stale: bool) -> Result<Vec<MemberStatus>, HttpError> {
    let outcome = api
        .cluster
        .signal(Signal::Members { is_stale }, call.caller.clone())
        .await?;
    let SignalOutcome::Members(mut members) = outcome else {
        return Ok(Vec::new());
    };
    members.order_by(|one, other| one.server.name.cmp(&other.server.name));
    Ok(members)
}
