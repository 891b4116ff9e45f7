//! Checks the newly started Consul servers into which `migrate back` restores Tribune's data. They
//! must stay *apart* from the agents' gossip pool until then, or agents would use them while empty.
//!
//! `await_ready` waits until they are healthy and accept the operator's token. `adopt` then checks
//! them, and records them in `journal`, the command's saved progress. `report` is Tribune's view of
//! the migration. Before the copy, a key (the *claim*) reserves the empty servers. After it, a
//! prepared query (the *marker*) shows that they have the data.
//!
//! Invariant: no token is written to their configuration files. The bootstrap token of their empty
//! cluster is used once, to add the operator's token, and the restore then removes it.

use std::net::{IpAddr, SocketAddr};
use std::time::{Duration, Instant};

use serde::Deserialize;
use tokio::time::sleep;
use tribune_api::operator::RaftConfiguration;
use tribune_api::operator::mode::ModeReport;
use tribune_archive::ConsulVersion;
use tribune_cli_base::{Failure, failed};
use tribune_client::{Client, Token, raw};
use tribune_ordering::CollectOrdered as _;

use super::decision::{self, Contact, Progress};
use super::{JOURNAL, Journal, WayBackError, marker};
use crate::consul::{self, AgentInfo, Member};
use crate::directory::Directory;
use crate::listed;
use crate::plan::survey::NewToken;
use crate::servers::{self, Liveness, POLL_INTERVAL, Servers};

/// A KV key that reserves the newly started Consul servers for one migration. Only the `migrate
/// back` that creates the key may restore a snapshot into them. The restore removes the key.
const CLAIM_PATH: &str = "/v1/kv/tribune-migrate-back";
/// An empty list for the `switched_off` parameter of `servers::probe`, which names servers that
/// count as stopped if they do not answer. This module only looks for servers that do answer, so it
/// has no use for that list.
const NONE_SWITCHED_OFF: &[String] = &[];

const STATUS_FORBIDDEN: u16 = 403;
const STATUS_NOT_FOUND: u16 = 404;
/// The HTTP status with which Consul's autopilot reports an unhealthy cluster.
const STATUS_UNHEALTHY: u16 = 429;

/// Returns true if Consul's servers and Tribune's gossip pool do not see each other.
pub(super) async fn is_apart(consul: &Client, report: &ModeReport) -> Result<bool, Failure> {
    Ok(!sees_pool(consul).await? && servers::alive_in_pool(report).is_empty())
}

/// Returns true if the server behind `consul` has had contact with the agents' gossip pool, so that
/// its member list contains a client agent or a Tribune node.
async fn sees_pool(consul: &Client) -> Result<bool, Failure> {
    let is_foreign = |member: &Member| !member.is_server() || member.has_tribune_tag();
    Ok(consul::members(consul).await?.iter().any(is_foreign))
}

/// Finds the running Consul servers, so that `migrate back -undo` can stop them. This is needed if
/// the command has not saved a list of them yet.
///
/// We ask Consul for its members, but a new, empty Consul cluster may not know the operator's ACL
/// token. So this also probes the addresses that Consul's servers had before the migration to
/// Tribune.
///
/// `migrate back` gives the new servers a gossip port that no agent uses, `new_gossip_port`. That
/// tells them apart from the other members.
pub(super) async fn find(
    consul: &Client,
    directory: &Directory,
    report: &ModeReport,
    new_gossip_port: u16,
) -> Result<Servers, Failure> {
    let old_servers = crate::run::last_move::old_servers(directory)?;
    // An error is expected if the servers are stopped or refuse the token.
    let members = consul::members(consul).await.unwrap_or_default();
    let new_servers: Servers = members
        .iter()
        .filter(|member| member.is_server() && member.port == new_gossip_port)
        .filter_map(|member| Some((member.name.clone(), member.raft_address()?)))
        .collect_map();
    // `old_servers` lists the addresses of Consul's servers before the migration to Tribune. The
    // probe below takes anything that answers there for a Consul server. So do not probe the
    // addresses that Tribune's servers use, or those that `new_servers` already has.
    let is_unaccounted_for = |address: SocketAddr| {
        !servers::is_tribune(report, address)
            && !new_servers.values().any(|other| *other == address)
    };
    let mut candidates = old_servers
        .into_iter()
        .filter(|(_, address)| is_unaccounted_for(*address))
        .collect_map();
    candidates.extend(new_servers);
    let probed = servers::probe(&candidates, NONE_SWITCHED_OFF).await;
    let is_running = |name: &String| probed.get(name) == Some(&Liveness::Running);
    Ok(candidates
        .into_iter()
        .filter(|(name, _)| is_running(name))
        .collect_map())
}

/// Returns a warning if one of the new Consul servers is not running. While Tribune's writes are
/// paused, waiting for such a server prolongs the outage.
pub(super) async fn warning_of_absent(new_servers: &Servers) -> Option<String> {
    let mut absent = servers::probe(new_servers, NONE_SWITCHED_OFF).await;
    absent.retain(|_, liveness| *liveness != Liveness::Running);
    if absent.is_empty() {
        return None;
    }
    Some(format!(
        "Warning: these Consul servers do not run: {}. Writes may fail until they do. Start \
         them, or stop this command and run it with -undo",
        listed(absent.keys())
    ))
}

/// Waits until Consul's cluster is healthy and accepts the operator's token.
///
/// If Consul's servers have already joined the gossip pool, it is enough that Consul's autopilot
/// answers, even with "unhealthy". Consul may have added Tribune's servers to its Raft
/// configuration, and then stays unhealthy until `migrate back` removes them in its last step.
pub(super) async fn await_ready(
    consul: &Client,
    directory: &Directory,
    journal: &mut Journal,
    time_max: Duration,
) -> Result<(), Failure> {
    let began = Instant::now();
    loop {
        let why_not_ready = match poll_readiness(consul, directory, journal).await? {
            Readiness::Ready => return Ok(()),
            Readiness::NotYet(reason) => reason,
        };
        if began.elapsed() > time_max {
            let address = consul::address(consul);
            return Err(Failure::text(format!(
                "Consul at {address} is not ready: {why_not_ready}"
            )));
        }
        sleep(10 * POLL_INTERVAL).await;
    }
}

enum Readiness {
    Ready,
    /// Has the reason why Consul is not ready, to show if time runs out.
    NotYet(String),
}

/// Asks Consul once whether it is ready. If it refuses the operator's token, tries to add the
/// token. Only a later call can then find Consul ready.
async fn poll_readiness(
    consul: &Client,
    directory: &Directory,
    journal: &mut Journal,
) -> Result<Readiness, Failure> {
    match consul.get("/v1/operator/autopilot/health").await {
        Ok(_) if !needs_token(consul).await => Ok(Readiness::Ready),
        Ok(_) => add_token(consul, directory, journal).await,
        Err(error) if error.status() == Some(STATUS_FORBIDDEN) => {
            add_token(consul, directory, journal).await
        }
        Err(error) if error.status() == Some(STATUS_UNHEALTHY) => {
            if journal.progress.may_be_in_pool() && sees_pool(consul).await? {
                return Ok(Readiness::Ready);
            }
            Ok(Readiness::NotYet("a server is unhealthy".to_owned()))
        }
        Err(error) => Ok(Readiness::NotYet(error.to_string())),
    }
}

/// Returns true if Consul refuses the operator's ACL token, as an empty cluster usually does.
async fn needs_token(consul: &Client) -> bool {
    consul
        .get("/v1/acl/policies")
        .await
        .is_err_and(|error| error.status() == Some(STATUS_FORBIDDEN))
}

/// Bootstraps Consul's ACL system, and tries to add the operator's token to it. Even a success is
/// `NotYet`, because the caller has to poll again to see that Consul accepts the token.
async fn add_token(
    consul: &Client,
    directory: &Directory,
    journal: &mut Journal,
) -> Result<Readiness, Failure> {
    #[derive(Deserialize)]
    struct BootstrapToken {
        #[serde(rename = "SecretID")]
        secret: String,
    }
    const PATH: &str = "/v1/acl/bootstrap";
    let Some(operator_token) = raw::config(consul).token.clone() else {
        return Err(Failure::text(
            "Consul has access control: give a management token",
        ));
    };
    let anonymous = consul::changed(consul, |config| config.token = None)
        .map_err(failed("Cannot connect to Consul"))?;
    let bootstrapped = anonymous
        .put(PATH, "")
        .await
        .and_then(|body| consul::decode::<BootstrapToken>(PATH, &body));
    let bootstrap_secret = match bootstrapped {
        Ok(token) => {
            journal.bootstrap_token = Some(token.secret.clone());
            directory.store(JOURNAL, journal)?;
            token.secret
        }
        // The ACL system has been bootstrapped already.
        Err(error) if error.status() == Some(STATUS_FORBIDDEN) => {
            // Consul has refused the operator's token earlier, so test it again. If it is the
            // configured initial management token, a newly elected leader may have created it
            // meanwhile. Then there is nothing to add, and the caller only has to poll again.
            if !needs_token(consul).await {
                return Ok(Readiness::NotYet(error.to_string()));
            }
            // If an earlier attempt of ours did the bootstrap, it has saved the token.
            let Some(secret) = &journal.bootstrap_token else {
                return Err(Failure::text(format!(
                    "Consul's servers already have a management token, and it is not yours: \
                     {error}. Give the one in their configuration. If they have none, write that \
                     reset index to the file acl-bootstrap-reset in their data directories, and \
                     run this again"
                )));
            };
            secret.clone()
        }
        // The bootstrap may succeed later, for example once Consul has a leader.
        Err(error) => {
            return Ok(Readiness::NotYet(error.to_string()));
        }
    };

    let cannot = "Cannot add your token to Consul";
    let accessor = uuid::Uuid::new_v4().to_string();
    let body = serde_json::to_vec(&NewToken::management(&accessor, operator_token.secret()));
    let bootstrap_token = Token::new(bootstrap_secret);
    let added = consul
        .put("/v1/acl/token", body.map_err(failed(cannot))?)
        .token(bootstrap_token)
        .await;
    added.map_err(failed(cannot))?;
    // The restore will invalidate the bootstrap token, so a later run must not try to use it.
    journal.bootstrap_token = None;
    directory.store(JOURNAL, journal)?;
    Ok(Readiness::NotYet(
        "it does not accept your token yet".to_owned(),
    ))
}

/// Checks the new Consul servers, and records them in `journal`. Returns the oldest Consul version
/// among them.
///
/// Servers that are not in `journal` yet must be empty, or this fails.
pub(super) async fn adopt(
    consul: &Client,
    tribune: &AgentInfo,
    report: &ModeReport,
    journal: &mut Journal,
) -> Result<ConsulVersion, WayBackError> {
    let raft: RaftConfiguration = consul::read(consul, "/v1/operator/raft/configuration").await?;
    // An earlier run of `migrate back` has saved the Raft ids of the Consul servers that it
    // accepted for this migration. Ids are unique, so one match shows that this is the same
    // cluster.
    let is_known_cluster = raft
        .servers
        .iter()
        .any(|server| journal.server_ids.contains(&server.id));
    // Once Consul's servers may have joined the gossip pool, the migration may continue only with
    // the very servers that received Tribune's data.
    if journal.progress.may_be_in_pool() {
        let are_right_servers =
            is_known_cluster && can_continue_with(consul, report, journal).await?;
        if !are_right_servers {
            // The error advises `migrate back -undo`, and adds `-force` if that could lose writes
            // that agents have sent to Consul's servers. If it is unknown whether those servers
            // have joined the agents' gossip pool, assume that they have.
            let is_apart = is_apart(consul, report).await.unwrap_or(false);
            return Err(wrong_servers(report, journal, is_apart));
        }
    }
    if !is_known_cluster {
        check_settings(consul, tribune, journal).await?;
        check_empty(consul, &raft).await?;
        claim(consul, &journal.id).await?;
    }

    journal.server_ids = raft
        .servers
        .iter()
        .map(|server| server.id.clone())
        .collect();
    let addresses_by_name = raft
        .servers
        .iter()
        .filter_map(|server| Some((server.node.clone(), server.address.parse().ok()?)));
    journal.servers.extend(addresses_by_name);

    let members = consul::members(consul).await?;
    let oldest = members
        .iter()
        .filter(|member| member.is_server())
        .filter_map(|member| member.version().parse().ok())
        .min();
    oldest.ok_or_else(|| Failure::text("Consul's servers must run version 1.8 or later").into())
}

/// Builds the error for an `-http-addr` that leads to the wrong Consul servers. This command has
/// restored Tribune's data into Consul, but these servers do not have that data, for example
/// because they have been wiped.
fn wrong_servers(report: &ModeReport, journal: &Journal, is_apart: bool) -> WayBackError {
    let contact = if is_apart {
        Contact::Apart
    } else {
        Contact::Joined
    };
    let needs_force = !decision::can_undo(report.mode, contact, journal.progress);
    let undo = if needs_force { "-undo -force" } else { "-undo" };
    WayBackError::WithAdvice(format!(
        "These are not the Consul servers that got Tribune's data: those have the prepared \
         query {}. Name one of them with -http-addr. If they are lost, return to Tribune with \
         {undo}, and begin again with -prepare",
        marker::name(&journal.id)
    ))
}

/// Checks that Consul's servers have Tribune's datacenter name, have ACLs enabled if Tribune does,
/// and use the configuration file from `migrate back -prepare`.
async fn check_settings(
    consul: &Client,
    tribune: &AgentInfo,
    journal: &Journal,
) -> Result<(), Failure> {
    let info: AgentInfo = consul::read(consul, "/v1/agent/self").await?;
    let actual = &info.config.datacenter;
    let expected = &tribune.config.datacenter;
    if actual != expected {
        return Err(Failure::text(format!(
            "Consul's datacenter is {actual}, not {expected}"
        )));
    }
    if tribune.debug_config.acls_enabled && !info.debug_config.acls_enabled {
        return Err(Failure::text(
            "Tribune has access control, but Consul's servers do not",
        ));
    }

    let port = journal.gossip_port;
    let members = consul::members(consul).await?;
    if members.iter().any(|member| member.port != port) {
        return Err(Failure::text(format!(
            "Consul's servers do not gossip on port {port}, so agents may find them. Stop \
             them at once, and start them with the file from -prepare last"
        )));
    }
    check_retry_join(&info, &members, port)?;

    let keys = if info.stats.is_gossip_encrypted() {
        consul::gossip_keys(consul).await?
    } else {
        Vec::new()
    };
    // Consul's gossip keyring must have only the temporary key from `-prepare`, or be empty if
    // there is no such key.
    let expected_keys = journal.temporary_key.as_slice();
    if keys.as_slice() != expected_keys {
        return Err(Failure::text(
            "Consul's servers do not have the gossip key from -prepare. Stop them, and start \
             them with its file last, and with an empty data directory",
        ));
    }
    Ok(())
}

/// Returns true if these Consul servers have the data that this command has copied from Tribune.
/// Also returns true if a repeat of that copy was interrupted and the servers are still outside the
/// agents' gossip pool, because the data can then be copied once more.
async fn can_continue_with(
    consul: &Client,
    report: &ModeReport,
    journal: &Journal,
) -> Result<bool, Failure> {
    // This command normally recognizes the servers with Tribune's data by a prepared query that it
    // creates after each restore (the marker). A second restore deletes the marker, and the command
    // may be killed before it creates a new one. The migration can still continue if the servers
    // have not joined the gossip pool: no agent has used them, and the data is restored once more
    // before they join.
    let was_repeat_interrupted = !journal.is_marked && journal.progress == Progress::Copied;
    if was_repeat_interrupted && is_apart(consul, report).await? {
        return Ok(true);
    }
    marker::exists(consul, &journal.id).await
}

/// Fails if the `retry_join` setting of a new Consul server could bring it into the agents' gossip
/// pool too early.
///
/// Only the server at `-http-addr` is checked, because the HTTP APIs of the others may not be
/// reachable.
fn check_retry_join(server: &AgentInfo, members: &[Member], port: u16) -> Result<(), Failure> {
    let hosts: Vec<_> = members.iter().map(|member| member.addr.as_str()).collect();
    let entries = server
        .debug_config
        .retry_join
        .as_deref()
        .unwrap_or_default()
        .iter();
    let risky_entries: Vec<_> = entries
        .filter(|entry| may_reach_pool(entry, &hosts, port))
        .collect();
    if risky_entries.is_empty() {
        return Ok(());
    }
    Err(Failure::text(format!(
        "The retry_join of {} names {}, so it may join the pool too early. Remove that from the \
         configuration of all of Consul's servers, and restart them",
        server.config.node_name,
        listed(risky_entries)
    )))
}

/// Returns true if `entry`, an address from a new Consul server's `retry_join`, might lead to an
/// agent and so make the server join the agents' gossip pool too early.
///
/// Returns false for an address without a port. Consul adds the server's own gossip port to it
/// (observed with 1.8.7), and `migrate back` has given the server a port that no agent uses. Also
/// returns false for the new servers' own hosts, on the assumption that no other agent runs there.
fn may_reach_pool(entry: &str, own_hosts: &[&str], own_port: u16) -> bool {
    let Some((host, port)) = entry.rsplit_once(':') else {
        return false;
    };
    let has_other_port = port.parse::<u16>().is_ok_and(|port| port != own_port);
    let is_bare_address = entry.parse::<IpAddr>().is_ok();
    has_other_port && !is_bare_address && !own_hosts.contains(&host.trim_matches(['[', ']']))
}

/// Fails if Consul's cluster has nodes besides its own servers, or KV keys besides the one with
/// which `migrate back` reserves the cluster.
async fn check_empty(consul: &Client, raft: &RaftConfiguration) -> Result<(), Failure> {
    #[derive(Deserialize)]
    #[serde(rename_all = "PascalCase")]
    struct Node {
        node: String,
    }
    let nodes: Vec<Node> = consul::read(consul, "/v1/catalog/nodes").await?;
    let mut existing_data: Vec<_> = nodes
        .into_iter()
        .map(|node| node.node)
        .filter(|name| raft.servers.iter().all(|server| server.node != *name))
        .collect();
    let listing = consul
        .get("/v1/kv/")
        .option("keys", "")
        .option("separator", "/")
        .await;
    match listing {
        Err(error) if error.status() == Some(STATUS_NOT_FOUND) => {}
        answer => {
            let keys = answer.and_then(|body| consul::decode::<Vec<String>>("/v1/kv/", &body));
            let keys = keys.map_err(failed("Cannot list Consul's keys"))?;
            existing_data.extend(
                keys.into_iter()
                    .filter(|key| format!("/v1/kv/{key}") != CLAIM_PATH),
            );
        }
    }
    if !existing_data.is_empty() {
        return Err(Failure::text(format!(
            "Consul's servers are not empty: they have {}. Stop them, and start them with the \
             file from -prepare",
            listed(existing_data)
        )));
    }
    Ok(())
}

/// Reserves Consul's cluster for the migration `id`, or fails if another migration was first.
async fn claim(consul: &Client, id: &str) -> Result<(), Failure> {
    // Two runs of `migrate back` may try to reserve the same Consul cluster. With `cas=0`, Consul
    // writes the key only if it does not exist yet, so reading the key back shows which run was
    // first.
    let cannot = "Cannot write to Consul";
    consul
        .put(CLAIM_PATH, id.to_owned())
        .option("cas", 0)
        .await
        .map_err(failed(cannot))?;
    let owner = consul
        .get(CLAIM_PATH)
        .option("raw", "")
        .await
        .map_err(failed(cannot))?;
    if owner != id.as_bytes() {
        return Err(Failure::text(
            "Another `migrate back` is using these servers of Consul",
        ));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_another_host_with_another_port_may_be_in_the_pool() {
        let may_reach = |entry| may_reach_pool(entry, &["10.0.0.1", "fd00::1"], 8311);
        for entry in ["10.0.0.9:8301", "[fd00::9]:8301", "consul.example:8301"] {
            assert!(may_reach(entry), "{entry}");
        }
        for entry in [
            "10.0.0.9",
            "fd00::9",
            "10.0.0.9:8311",
            "10.0.0.1:8301",
            "[fd00::1]:8301",
        ] {
            assert!(!may_reach(entry), "{entry}");
        }
    }
}
