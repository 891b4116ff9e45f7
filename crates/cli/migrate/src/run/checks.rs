//! The checks before a *move*, the migration from Consul's (old) servers to Tribune's (new) ones.
//! They run while all of Consul's servers are still up.
//!
//! A check reports a problem in one of two ways. An error always ends the command. A `Finding` is
//! printed, and if its severity is `Change`, it ends the command unless `-force` is given.
//!
//! Tribune refuses writes in two modes. In `Mode::Standby`, Consul's agents can still see its
//! servers. In `Mode::Withdrawn`, in which a move begins, they cannot.
//!
//! Invariant: no server is stopped here, and neither cluster's data is replaced.

use bytes::Bytes;
use tribune_api::operator::mode::{Mode, ModeReport};
use tribune_cli_base::{Console, Failure, Parsed};

use super::decision::{Halt, Stage};
use super::fences::{self, Machines};
use super::journal::Journal;
use super::other_move::NO_JOURNAL;
use super::reach::{self, PortTests};
use super::{agents, gossip, reserve, tls};
use crate::consul::{self, Member};
use crate::directory::Directory;
use crate::plan::findings::{self, Finding, Severity};
use crate::plan::rehearsal::{self, RehearsalError};
use crate::plan::survey::{ReachedLeader, Survey};
use crate::plan::usage::Usage;
use crate::servers::{self, Liveness, Routes, Servers};
use crate::target::Tribune;
use crate::{listed, security};

pub(super) const NOT_IN_POOL: &str = "Tribune sees no running Consul server in its gossip \
    pool. Start its servers with the files from `migrate plan`, while Consul's servers run";

const IN_STANDBY: &str = "Tribune has the mode standby, as during a way back, so Consul may have \
    older data. Continue or undo `migrate back` in its own directory. To replace Tribune's data \
    anyway, first run `tribune operator mode -set=withdrawn`";

pub(super) struct Checks<'a> {
    pub flags: &'a Parsed,
    pub directory: &'a Directory,
    pub tribune: &'a Tribune,
    /// The ways to reach the HTTP APIs of Consul's servers.
    pub routes: &'a Routes,
}

impl Checks<'_> {
    /// Runs the checks that precede a migration from Consul. Returns the initial record of the
    /// migration's progress, and the snapshot with which the restore was rehearsed.
    pub async fn run(&self, console: &mut Console) -> Result<(Journal, Bytes), Failure> {
        let report = self.tribune.report().await?;
        let old_servers = self.running_consul_servers(&report).await?;
        let survey = Survey::read(self.routes).await?;
        let leader = survey
            .leader
            .as_ref()
            .map_err(|error| Failure::text(error.to_string()))?;
        check_old_servers(&old_servers, &survey).await?;
        check_failed_servers(&report, self.flags.list("stopped")).await?;

        let clients: Vec<Member> = survey
            .clients()
            .filter(|agent| agent.is_alive())
            .cloned()
            .collect();
        let new_servers = self.tribune.living_servers().await?;
        let mut found = self.compare_security(&survey, &new_servers).await;
        found.extend(
            self.check_connections(&survey, leader, &clients, &new_servers)
                .await?,
        );
        for server in report.servers.iter().filter(|server| !server.alive) {
            found.push(Finding::change(format!(
                "Tribune's server {} has failed. Start it.",
                server.name
            )));
        }

        let data_dir = &leader.info.debug_config.data_dir;
        let machines = Machines::new(self.flags, &old_servers);
        let (fences, fence_errors) = machines.find_dirs(&survey, data_dir).await;
        found.extend(fences::findings(&fence_errors));

        consul::allow_snapshot(&leader.client).await;
        let archive = consul::own_snapshot(&leader.client).await?;
        reserve::take(self.directory, &archive)?;
        found.extend(self.repeat_plan_checks(&survey, archive.clone()).await?);

        judge(console, self.flags, &found)?;
        let journal = Journal {
            mode_index: report.index,
            stage: Stage::UnderWay,
            servers: old_servers,
            agents: clients.iter().map(|agent| agent.name.clone()).collect(),
            data_dir: data_dir.clone(),
            gossip_addresses: survey
                .agents()
                .filter(|agent| agent.is_server())
                .filter_map(Member::gossip_address)
                .collect(),
            fences,
            ..Journal::default()
        };
        Ok((journal, archive))
    }

    /// Returns Consul's running servers. Fails if the Consul cluster or the Tribune cluster is not
    /// ready for the migration to begin.
    async fn running_consul_servers(&self, report: &ModeReport) -> Result<Servers, Failure> {
        // `Standby` means that Tribune has been serving the datacenter and its writes were paused,
        // as by `migrate back`. Tribune may then have newer data than Consul, and the migration
        // would overwrite it. A new cluster that waits for Consul's data passes this check, because
        // its mode is `Withdrawn` (read-only, and hidden from Consul's agents).
        if report.mode == Mode::Standby {
            return Err(Failure::text(IN_STANDBY));
        }
        self.tribune.refuse_other_clusters().await?;
        let confirmed = consul::confirm_leader(&self.routes.entry).await;
        // Consul answers 500 if it has no leader. Other errors are left to the checks that follow.
        if confirmed.is_err_and(|error| error.status() == Some(500)) {
            return Err(Failure::text(format!("Consul has no leader. {NO_JOURNAL}")));
        }
        let servers = servers::alive_in_pool(report);
        if servers.is_empty() {
            return Err(Failure::text(NOT_IN_POOL));
        }
        Ok(servers)
    }

    /// Returns the ways to reach the HTTP APIs of Tribune's servers.
    fn new_routes(&self) -> Routes {
        Routes::new(self.tribune.client.clone(), self.flags)
    }

    /// Compares the security settings of Consul's servers with those of Tribune's.
    async fn compare_security(&self, survey: &Survey, new_servers: &Servers) -> Vec<Finding> {
        let surveyed_servers = survey.servers();
        let new_routes = self.new_routes();
        let (old, new) = tokio::join!(
            security::read(self.routes, &surveyed_servers),
            security::read(&new_routes, new_servers),
        );
        security::compare(&old, &new, security::ADVICE_FOR_RUN)
    }

    /// Tests that the agents can reach the new servers: both ports by TCP, gossip by UDP, and TLS.
    async fn check_connections(
        &self,
        survey: &Survey,
        leader: &ReachedLeader,
        clients: &[Member],
        new_servers: &Servers,
    ) -> Result<Vec<Finding>, Failure> {
        let new_routes = self.new_routes();
        let (server_apis, agent_apis) = tokio::join!(
            new_routes.reach_all(new_servers),
            agents::find(&self.routes.entry, self.flags, clients),
        );
        let mut found = agents::unknown_names(self.flags, clients);

        let ports = reach::ports(new_servers, &survey.members);
        let has_acls = survey.token.is_some();
        let acl_leader = has_acls.then_some(&leader.client);
        let mut port_tests = PortTests::through_apis(&agent_apis, &ports, acl_leader).await?;
        port_tests.add_own_machine(clients, new_servers).await;
        let has_named_agents = !self.flags.list("agent-addr").is_empty();
        found.extend(port_tests.findings(clients, &ports, has_named_agents));

        found.extend(gossip::check(&leader.client, new_servers, &server_apis).await?);

        let leader_config = &leader.info.config;
        let leader_member = survey
            .agents()
            .find(|member| member.name == leader_config.node_name);
        if let Some(member) = leader_member {
            found.extend(
                tls::check(member, &leader_config.datacenter, new_servers, &server_apis).await,
            );
        }
        Ok(found)
    }

    /// Repeats the checks of the cluster and its snapshot that `migrate plan` makes. The operator
    /// has seen their findings, so only those that block the migration are returned.
    async fn repeat_plan_checks(
        &self,
        survey: &Survey,
        archive: Bytes,
    ) -> Result<Vec<Finding>, Failure> {
        let mut found = findings::of_cluster(survey);
        found.extend(self.check_snapshot(archive, survey).await?);
        found.retain(blocks_move);
        Ok(found)
    }

    async fn check_snapshot(
        &self,
        archive: Bytes,
        survey: &Survey,
    ) -> Result<Vec<Finding>, Failure> {
        let usage = Usage::read(&archive)?;
        let mut found = findings::of_data(&usage, survey);
        found.extend(findings::of_server_nodes(&usage, survey));
        // Test Consul's snapshot in two ways. A dry run of the restore on Tribune's servers reports
        // problems such as records that would be left out, but loads no data. A real restore into a
        // temporary server then shows that the data loads.
        found.extend(findings::of_restore(
            &self.tribune.try_restore(archive.clone()).await?,
        ));
        let datacenter = &survey.entry.config.datacenter;
        if let Err(error) = rehearsal::restore(archive, self.directory, datacenter).await {
            found.push(judge_failed_rehearsal(&error)?);
        }
        Ok(found)
    }
}

/// Prints `found`, and fails if one of them blocks the move, unless `-force` is given.
pub(super) fn judge(
    console: &mut Console,
    flags: &Parsed,
    found: &[Finding],
) -> Result<(), Failure> {
    console.eprint(&findings::text(found));
    if found.iter().any(blocks_move) && !flags.bool("force") {
        return Err(Failure::text(
            "Nothing was changed. Fix this first, or add -force",
        ));
    }
    Ok(())
}

/// Returns true if `finding` is something that the operator must change before the move.
fn blocks_move(finding: &Finding) -> bool {
    finding.severity == Severity::Change
}

/// Decides what a failed trial restore means for the migration. If the temporary server did not
/// start, this returns a `Finding`, which the operator can override with `-force`. If the restore
/// itself failed or was interrupted, this returns an error, which `-force` cannot override.
fn judge_failed_rehearsal(error: &RehearsalError) -> Result<Finding, Failure> {
    match error {
        RehearsalError::Setup(_) | RehearsalError::NoServer { .. } => {
            Ok(Finding::change(format!("{error}.")))
        }
        RehearsalError::Restore(_) | RehearsalError::Interrupted => Err(Failure::text(format!(
            "{error}. Consul's servers keep running"
        ))),
    }
}

/// Fails unless each server in Consul's Raft configuration is among `servers`, and each of
/// `servers` accepts connections on its Raft port.
async fn check_old_servers(servers: &Servers, survey: &Survey) -> Result<(), Failure> {
    let mut in_raft = survey.raft.servers.iter().map(|server| &server.node);
    if let Some(name) = in_raft.find(|name| !servers.contains_key(*name)) {
        return Err(Failure::text(Halt::UnknownVoter(name.clone()).to_string()));
    }
    // A refused connection to the Raft port will later count as proof that a server has stopped.
    // Rule out a firewall that refuses us, or Tribune could take over while Consul accepts writes.
    let mut unreachable = servers::probe(servers, &[]).await;
    unreachable.retain(|_, liveness| *liveness != Liveness::Running);
    if unreachable.is_empty() {
        return Ok(());
    }
    Err(Failure::text(format!(
        "Cannot connect to the Raft port of {}. This command needs it to see a server stop. \
         {NO_JOURNAL}",
        listed(unreachable.keys())
    )))
}

/// Fails if gossip lists a Consul server as failed, but that server may still be running. Tribune
/// would later refuse to take over because of that server. It is better to find that out before the
/// migration interrupts writes.
async fn check_failed_servers(report: &ModeReport, switched_off: &[String]) -> Result<(), Failure> {
    let failed = servers::failed_in_pool(report);
    let mut maybe_running = servers::probe_settled(&failed, switched_off, &[]).await;
    maybe_running.retain(|_, liveness| *liveness != Liveness::Stopped);
    let Some(first) = maybe_running.keys().next() else {
        return Ok(());
    };
    Err(Failure::text(format!(
        "Nothing was changed. These servers of Consul have failed in the gossip pool, but may \
         still run: {}. Stop them. If a machine is off, name it, as in -stopped={first}",
        listed(maybe_running.keys())
    )))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn force_can_skip_a_rehearsal_that_does_not_start_but_not_one_that_fails() {
        let no_server = RehearsalError::NoServer {
            last_line: "no space left".to_owned(),
        };
        assert_eq!(
            judge_failed_rehearsal(&no_server).unwrap().severity,
            Severity::Change
        );
        let refusal = tribune_client::Error::refusal(400, b"a check lacks its node");
        let failure = judge_failed_rehearsal(&refusal.into()).unwrap_err();
        assert!(failure.text.unwrap().contains("a check lacks its node"));
    }
}
