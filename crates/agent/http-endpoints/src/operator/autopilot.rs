//! `/v1/operator/autopilot/`: the settings of autopilot, and the health of the servers.
//!
//! `configuration` and `configure` read and write the settings. `health` and `state` describe the
//! same servers in two formats. Both start from each server's Raft status (`MemberStatus`), and add
//! its version and the health of its disk from the gossip pool.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use hyper::StatusCode;
use jiff::Timestamp;
use tribune_api::decode::{Unknown, decode};
use tribune_api::duration::GoDuration;
use tribune_api::time::GoTime;
use tribune_api::version::CONSUL_VERSION;
use tribune_api::{messages, operator as wire};
use tribune_cluster::MemberStatus;
use tribune_config::runtime::AutopilotConfig;
use tribune_gossip::Member;
use tribune_http_api::options::{Options, parse_u64};
use tribune_http_api::{Api, Call, HttpError, lookup, options};
use tribune_http_server::Reply;
use tribune_http_server::body::too_large;
use tribune_ordering::{CollectOrdered as _, Order as _};
use tribune_replica::disk_health::DiskHealth;
use tribune_state::cluster_settings::{
    AutopilotRow, AutopilotSet, AutopilotSettings, SystemCommand,
};
use tribune_state::{Command, Index, Outcome, query};

use super::members;

/// The limit of a request body: the settings are a few numbers and two tags.
const BODY_BYTES_MAX: usize = 64 << 10;

/// Returns the autopilot settings. Until the cluster has stored any, this shows the values from the
/// agent's configuration.
///
/// Source: the recorded responses of Consul in the transcripts status/basic and status/paths.
pub async fn configuration(api: Arc<Api>, call: Call) -> Result<Reply, HttpError> {
    let options = Options::parse(&call, &api.config)?;
    let row = api.read(query::autopilot(), &options).await?;
    let row = row.clone().unwrap_or_else(|| AutopilotRow {
        settings: first_settings(&api.config.autopilot),
        create_index: Index(0),
        modify_index: Index(0),
    });
    Ok(Reply::json(&to_wire(row), api.layout(&call.params)))
}

/// Replaces the autopilot settings. With `cas`, does so only if their modify index matches. An
/// absent field gets its default value.
///
/// Source: Consul's behaviour, as recorded in transcripts status/basic, status/paths.
pub async fn configure(api: Arc<Api>, call: Call) -> Result<Reply, HttpError> {
    let write = options::write(&call, &api.config)?;
    let layout = api.layout(&call.params);
    let cas = parse_cas(&call)?;
    let body = call.body.read(BODY_BYTES_MAX, too_large).await?;
    let settings: wire::AutopilotConfiguration = decode(&body, Unknown::Refuse)
        .map_err(|error| HttpError::bad(format!("Error parsing autopilot config: {error}")))?;
    let set = AutopilotSet {
        settings: settings.into(),
        cas,
    };
    let command = Command::System(SystemCommand::Autopilot(Box::new(set)));
    match api.cluster.propose(command, write).await? {
        Outcome::Flag(is_done) => Ok(Reply::json(&is_done, layout)),
        Outcome::Refused(refusal) => Err(refusal.into()),
        other => Err(HttpError::internal(format!("unexpected outcome {other:?}"))),
    }
}

/// Parses the parameter `cas`, which is the modify index that the stored settings must have.
fn parse_cas(call: &Call) -> Result<Option<Index>, HttpError> {
    let Some(text) = call.params.find("cas") else {
        return Ok(None);
    };
    let Some(index) = parse_u64(text) else {
        let error = messages::not_a_u64(text);
        return Err(HttpError::bad(format!("Error parsing cas value: {error}")));
    };
    Ok(Some(Index(index)))
}

/// Converts the stored settings to their form in the HTTP API.
fn to_wire(row: AutopilotRow) -> wire::AutopilotConfiguration {
    let AutopilotRow {
        settings,
        create_index,
        modify_index,
    } = row;
    wire::AutopilotConfiguration {
        cleanup_dead_servers: settings.cleanup_dead_servers,
        last_contact_threshold: settings.last_contact_threshold.into(),
        max_trailing_logs: settings.max_trailing_logs,
        min_quorum: settings.min_quorum,
        server_stabilization_time: settings.server_stabilization_time.into(),
        redundancy_zone_tag: settings.redundancy_zone_tag,
        disable_upgrade_migration: settings.disable_upgrade_migration,
        upgrade_version_tag: settings.upgrade_version_tag,
        create_index: create_index.0,
        modify_index: modify_index.0,
    }
}

/// Returns the autopilot settings that a new cluster starts with, taken from the configuration.
pub fn first_settings(config: &AutopilotConfig) -> AutopilotSettings {
    AutopilotSettings {
        cleanup_dead_servers: config.cleanup_dead_servers,
        last_contact_threshold: config.last_contact_threshold,
        max_trailing_logs: config.max_trailing_logs.into(),
        min_quorum: config.min_quorum.into(),
        server_stabilization_time: config.server_stabilization_time,
        redundancy_zone_tag: config.redundancy_zone_tag.clone(),
        disable_upgrade_migration: config.disable_upgrade_migration,
        upgrade_version_tag: config.upgrade_version_tag.clone(),
    }
}

/// The health of the servers. The status is 429 if one of them is not healthy.
///
/// Source: Consul's behaviour, as recorded in transcripts/status/basic.txt; Consul 2.1
/// documentation, "Operator HTTP API".
pub async fn health(api: Arc<Api>, call: Call) -> Result<Reply, HttpError> {
    options::own_datacenter(&call.params, &api.config)?;
    let is_stale = false;
    let members = members(&api, &call, is_stale).await?;
    let failure_tolerance = failure_tolerance(&members);
    let diagnosis = Diagnosis::new(&api, &members);
    let term = api.cluster.status().term;
    let now = Timestamp::now();
    let server_health = |member: MemberStatus| wire::ServerHealth {
        id: member.server.node_id.to_string(),
        name: member.server.name.to_string(),
        serf_status: node_status(&member),
        version: version(&api, &member),
        leader: member.is_leader,
        last_contact: last_contact(&member),
        last_term: term,
        last_index: member.last,
        healthy: is_healthy(&member),
        voter: member.is_voter,
        stable_since: stable_since(&member, now),
        reason: diagnosis.reason(&member),
        address: member.server.address,
    };
    let servers: Vec<wire::ServerHealth> = members.into_iter().map(server_health).collect();
    let healthy = servers.iter().all(|server| server.healthy);
    let answer = wire::ClusterHealth {
        healthy,
        failure_tolerance,
        servers,
    };
    let mut reply = Reply::json(&answer, api.layout(&call.params));
    if !answer.healthy {
        reply.status = StatusCode::TOO_MANY_REQUESTS;
    }
    Ok(reply)
}

/// Reports the health and the Raft role of each server. Unlike `health`, this responds with status
/// 200 even if a server is unhealthy.
///
/// Source: Consul's behaviour, as recorded in transcripts/status/paths.txt.
pub async fn state(api: Arc<Api>, call: Call) -> Result<Reply, HttpError> {
    options::own_datacenter(&call.params, &api.config)?;
    let is_stale = false;
    let mut members = members(&api, &call, is_stale).await?;
    // Sort the leader first, so that it also comes first in the list of voters.
    members.order_by_key(|member| !member.is_leader);
    let id = |member: &MemberStatus| member.server.node_id.to_string();
    let voters = members
        .iter()
        .filter(|member| member.is_voter)
        .map(id)
        .collect();
    let leader = members
        .iter()
        .find(|member| member.is_leader)
        .map(id)
        .unwrap_or_default();
    let failure_tolerance = failure_tolerance(&members);
    let diagnosis = Diagnosis::new(&api, &members);
    let mut catalog_nodes = HashMap::new();
    for member in &members {
        let node = lookup::node(&api, &call.caller, member.server.name.clone()).await?;
        catalog_nodes.insert(id(member), node);
    }
    let term = api.cluster.status().term;
    let now = Timestamp::now();
    let server_state = |member: &MemberStatus| {
        let node = catalog_nodes.get(&id(member)).and_then(Option::as_ref);
        let meta = node
            .and_then(|(node, _services)| node.meta.as_ref())
            .map(Into::into);
        let disk_tag = diagnosis.disk(member).and_then(DiskHealth::tag);
        wire::ServerState {
            id: id(member),
            name: member.server.name.to_string(),
            address: member.server.address.clone(),
            node_status: node_status(member),
            version: version(&api, member),
            last_contact: last_contact(member),
            last_term: term,
            last_index: member.last,
            healthy: is_healthy(member),
            stable_since: stable_since(member, now),
            read_replica: false,
            status: raft_role(member).to_owned(),
            meta: meta.unwrap_or_default(),
            node_type: "voter".to_owned(),
            reason: diagnosis.reason(member),
            disk: disk_tag.unwrap_or_default().to_owned(),
        }
    };
    let servers = members
        .iter()
        .map(|member| (id(member), server_state(member)))
        .collect_map();
    let answer = wire::AutopilotState {
        healthy: servers.values().all(|server| server.healthy),
        failure_tolerance,
        optimistic_failure_tolerance: failure_tolerance,
        servers,
        leader,
        voters,
    };
    Ok(Reply::json(&answer, api.layout(&call.params)))
}

/// Returns the Consul version that a server announces in its gossip tags. If the gossip pool does
/// not know the server, this agent's own Consul version serves as a guess.
fn version(api: &Api, member: &MemberStatus) -> String {
    let pool = api.membership.agents();
    let found = pool
        .iter()
        .find(|agent| *agent.name == *member.server.name.as_str());
    // The tag `build` starts with the version, followed by a colon.
    let build = found.and_then(|agent| agent.tags.get("build"));
    build
        .and_then(|build| build.split(':').next())
        .unwrap_or(CONSUL_VERSION)
        .to_owned()
}

/// Returns how many more voters can fail without the cluster losing its quorum.
pub fn failure_tolerance(members: &[MemberStatus]) -> u64 {
    let voters = members.iter().filter(|member| member.is_voter);
    let healthy = voters.clone().filter(|member| is_healthy(member)).count();
    let quorum = voters.count() / 2 + 1;
    healthy.saturating_sub(quorum) as u64
}

/// The facts that are needed to explain why a server is unhealthy.
struct Diagnosis {
    /// The health of each agent's disk, by node id.
    disks: HashMap<String, DiskHealth>,
    /// The highest log index that any server has, which is the leader's last entry.
    last_index: u64,
}

impl Diagnosis {
    fn new(api: &Api, members: &[MemberStatus]) -> Diagnosis {
        let id = |agent: &Member| agent.tags.get("id").unwrap_or_default().to_owned();
        let pool = api.membership.agents();
        let disks = pool
            .iter()
            .map(|agent| (id(agent), DiskHealth::of(agent)))
            .collect();
        let last_index = members.iter().map(|member| member.last).max().unwrap_or(0);
        Diagnosis { disks, last_index }
    }

    fn disk(&self, member: &MemberStatus) -> Option<DiskHealth> {
        self.disks.get(&member.server.node_id.to_string()).copied()
    }

    /// Explains why a server is unhealthy. Returns an empty string for a healthy server.
    fn reason(&self, member: &MemberStatus) -> String {
        if is_healthy(member) {
            return String::new();
        }
        if !member.is_alive {
            return "it does not answer: check its machine and network".to_owned();
        }
        let missing = self.last_index.saturating_sub(member.last);
        match self.disk(member) {
            Some(DiskHealth::Full) => "its disk is full: free some space".to_owned(),
            Some(DiskHealth::Unwritable) => {
                "its data directory cannot be written: see its log".to_owned()
            }
            Some(DiskHealth::Stalled) => "its disk does not finish writes: check it".to_owned(),
            _ if missing > 0 => format!("it lacks the last {missing} entries of the log"),
            _ => "it answered late, or has just started".to_owned(),
        }
    }
}

/// Returns true if the server is healthy. `stable_ms` says how long it has been healthy, and is
/// `None` otherwise.
fn is_healthy(member: &MemberStatus) -> bool {
    member.stable_ms.is_some()
}

fn raft_role(member: &MemberStatus) -> &'static str {
    if member.is_leader {
        "leader"
    } else if member.is_voter {
        "voter"
    } else {
        "non-voter"
    }
}

fn node_status(member: &MemberStatus) -> String {
    if member.is_alive { "alive" } else { "failed" }.to_owned()
}

fn last_contact(member: &MemberStatus) -> GoDuration {
    Duration::from_millis(member.silence_ms).into()
}

fn stable_since(member: &MemberStatus, now: Timestamp) -> GoTime {
    GoTime(member.stable_ms.map(|ms| now - Duration::from_millis(ms)))
}
