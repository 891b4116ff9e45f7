//! `migrate back`: the command, its journal, the preparation of Consul's servers, and the undo.
//!
//! Agents use any Consul server in their pool, so the returning servers start empty and apart from
//! it, and join only once they have Tribune's data. They gossip on a port that no agent knows. A
//! temporary key also stops the joins that they make themselves as they start.

mod decision;
mod driver;
mod fresh;
mod marker;
mod reach;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::time::Instant;

use serde::{Deserialize, Serialize};
use tokio::time::sleep;
use tribune_api::operator::mode::{Mode, ModeReport};
use tribune_archive::ConsulVersion;
use tribune_base::clock::wall_ms;
use tribune_cli_base::console::runtime;
use tribune_cli_base::gossip_key::new_key;
use tribune_cli_base::output::indented;
use tribune_cli_base::{Command, Console, Failure, Flag, Parsed, Run, failed};
use tribune_client::Client;
use tribune_ordering::CollectOrdered as _;
use tribune_sorted::SortedSet;

use self::decision::{Contact, Halt, Progress};
use crate::consul::{self, AgentInfo};
use crate::directory::{self, Directory};
use crate::servers::{self, Liveness, POLL_INTERVAL, Requests, Servers};
use crate::target::{self, Tribune};
use crate::{TIMEOUT_FLAG, listed};

pub const COMMAND: Command = Command {
    name: "migrate back",
    synopsis: "Returns to Consul's servers, with all that was written meanwhile",
    help: "
Moves the datacenter back to Consul's servers. All client agents must be
Consul's. First, -prepare lists what Consul cannot store, and writes a file
with which Consul's servers start empty and apart from the gossip pool. Start
them with it. Then run the command without -prepare, and with one of those
servers as -http-addr. Writes fail during a short gap.

If it is interrupted, run it again to continue, or add -undo.

    $ {program} migrate back -prepare -tribune-addr=10.0.0.11:8500
    $ {program} migrate back -tribune-addr=10.0.0.11:8500 \\
        -http-addr=10.0.0.1:8500
",
    flags: &[
        Flag::text(
            "data-dir",
            "With -prepare: a new data directory for Consul's servers; by default one within \
             their old one.",
        ),
        directory::FLAG,
        Flag::bool(
            "force",
            "Begin the gap although this machine cannot reach the new gossip port. With -undo: go \
             on although Consul may have accepted writes, which are lost.",
        ),
        Flag::text(
            "gossip-port",
            "With -prepare: a new gossip port for Consul's servers, which no retry_join names, and \
             which they keep for good; by default the first from 8311 that no agent has or had.",
        ),
        Flag::bool("prepare", "Only write the file for Consul's servers."),
        servers::STOP_FLAG,
        servers::STOPPED_FLAG,
        TIMEOUT_FLAG,
        target::FLAG,
        Flag::bool(
            "undo",
            "Give up an unfinished way back: stop Consul's servers, and serve.",
        ),
    ],
    run: Run::Flags(run),
    ..Command::FOR_AGENT
};

/// Next to the ports of Consul, and unused by it.
const GOSSIP_PORT_MIN: u16 = 8311;
/// A port up to this one may come from an earlier way back.
const GOSSIP_PORT_USUAL_MAX: u16 = 8399;
const JOURNAL: &str = "back.journal";
/// Consul reads the files of a directory in the order of their names, and the last one wins.
const EXTRA_FILE: &str = "zz-back.json";

#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Journal {
    /// Tells this way back from any other that uses the same servers.
    id: String,
    /// None if the pool has no encryption.
    temporary_key: Option<String>,
    gossip_port: u16,
    /// All agents have known since then that the old servers have stopped.
    stopped_ms: u64,
    /// The first token of Consul's empty cluster, if this command has bootstrapped it.
    bootstrap_token: Option<String>,
    /// Consul's servers, once they were found empty, or by an undo.
    servers: Servers,
    /// Their Raft ids.
    server_ids: Vec<String>,
    /// True only while they have the marker of the copy.
    #[serde(default)]
    is_marked: bool,
    /// All checks have passed, and only the marker remains to be removed.
    #[serde(default)]
    is_verified: bool,
    paused_ms: u64,
    progress: Progress,
}

fn run(console: &mut Console, flags: &Parsed) -> Result<(), Failure> {
    flags.no_words()?;
    if flags.bool("prepare") && flags.bool("undo") {
        return Err(Failure::with_usage("Give only one of -prepare and -undo"));
    }
    let tribune = Tribune::open(console, flags)?;
    let consul = console.client(flags)?;
    let directory = Directory::open(flags)?;
    let journal = directory.load::<Journal>(JOURNAL)?;
    runtime()?.block_on(async {
        let progress = journal
            .as_ref()
            .map(|journal| journal.progress)
            .unwrap_or_default();
        let report = report(&tribune, progress).await?;
        let has_returned =
            report.mode == Mode::Withdrawn && !servers::alive_in_pool(&report).is_empty();
        match journal {
            _ if flags.bool("prepare") => {
                prepare(console, flags, &directory, journal, &tribune, &report).await
            }
            Some(journal) if flags.bool("undo") => {
                let tribune = tribune.with_retries(crate::timeout(flags, false)?);
                undo(console, flags, &directory, journal, &tribune, &consul).await
            }
            // Servers that were wiped since then are not in the pool.
            Some(journal) if journal.is_verified && has_returned => {
                driver::conclude(console, &directory, &journal, &consul).await
            }
            Some(journal) => driver::run(console, flags, directory, journal, tribune, consul).await,
            None if has_returned && !flags.bool("undo") => {
                consul::confirm_leader(&consul)
                    .await
                    .map_err(failed(NO_CONSUL_LEADER))?;
                console.line("Consul's servers serve the datacenter. There is nothing to do.");
                Ok(())
            }
            None if report.mode == Mode::Serving && flags.bool("undo") => {
                tribune
                    .believable_report(|report| report.has_leader)
                    .await?;
                tribune.await_offer().await?;
                console.line("Tribune's servers serve the datacenter. There is nothing to undo.");
                Ok(())
            }
            None if report.mode != Mode::Serving => Err(Failure::text(not_serving(&report))),
            None => Err(Failure::text(
                "No way back is under way in this directory. Begin one with -prepare",
            )),
        }
    })
}

const NO_CONSUL_LEADER: &str = "No way back is under way in this directory, and Consul's leader \
    does not answer. To give up an unfinished move, use `migrate run -undo`";

/// Servers that were rebuilt with `start_in_standby` are withdrawn, although no move is under way.
fn not_serving(report: &ModeReport) -> String {
    let halt = Halt::NotServing;
    if report.mode != Mode::Withdrawn || !servers::alive_in_pool(report).is_empty() {
        return halt.to_string();
    }
    format!(
        "{halt}. If Tribune's servers were rebuilt without data, restore a backup and run \
         `tribune operator mode -set=serving`"
    )
}

/// In the gap of a way back, Consul may have only the older data of the rehearsal.
pub(crate) fn refuse_if_under_way(directory: &Directory) -> Result<(), Failure> {
    match directory
        .load::<Journal>(JOURNAL)?
        .map(|journal| journal.progress)
    {
        None | Some(Progress::Prepared | Progress::Joined) => Ok(()),
        Some(Progress::Pausing | Progress::Copied | Progress::Undoing) => Err(Failure::text(
            "A way back is under way. Continue it with `migrate back`, or give it up with \
             `migrate back -undo`",
        )),
    }
}

/// A new move ends a way back that has only failed its last checks.
pub(crate) async fn forget_if_joined(
    directory: &Directory,
    consul: &Client,
) -> Result<(), Failure> {
    match directory.load::<Journal>(JOURNAL)? {
        Some(journal) if journal.progress == Progress::Joined => {
            marker::remove(consul, &journal.id).await?;
            directory.remove(JOURNAL)
        }
        _ => Ok(()),
    }
}

async fn report(tribune: &Tribune, progress: Progress) -> Result<ModeReport, Failure> {
    tribune
        .believable_report(|report| decision::can_believe(report, progress))
        .await
}

/// Tribune's client agents cannot use Consul's servers.
async fn refuse_tribune_clients(tribune: &Tribune, report: &ModeReport) -> Result<(), Failure> {
    let mut clients = SortedSet::from_iter(&report.tribune_agents);
    clients.retain(|name| report.servers.iter().all(|server| server.name != **name));
    if !clients.is_empty() {
        // The report leaves out servers that were replaced.
        for member in consul::members(&tribune.client).await? {
            if member.is_server() {
                clients.remove(&member.name);
            }
        }
    }
    if clients.is_empty() {
        return Ok(());
    }
    Err(Failure::text(format!(
        "These client agents run Tribune, and cannot use Consul's servers: {}. Start Consul on \
         them again first, or remove those that are gone with `tribune force-leave`",
        listed(clients)
    )))
}

fn show_losses(console: &mut Console, losses: &[String]) {
    if !losses.is_empty() {
        console.line("Consul cannot store all of Tribune's data:");
    }
    losses
        .iter()
        .for_each(|loss| console.line(&format!("  - {loss}")));
}

async fn prepare(
    console: &mut Console,
    flags: &Parsed,
    directory: &Directory,
    earlier: Option<Journal>,
    tribune: &Tribune,
    report: &ModeReport,
) -> Result<(), Failure> {
    if report.mode != Mode::Serving {
        return Err(Failure::text(match earlier {
            Some(_) => "A way back is under way. Continue it without -prepare, or add -undo".into(),
            None => not_serving(report),
        }));
    }
    refuse_tribune_clients(tribune, report).await?;
    tribune.refuse_other_clusters().await?;
    // Gossip needs some seconds to notice a stop.
    let mut alive = servers::probe(&servers::alive_in_pool(report), flags.list("stopped")).await;
    alive.retain(|_, liveness| *liveness != Liveness::Stopped);
    if !alive.is_empty() {
        let names = listed(alive.keys());
        return Err(Failure::text(format!(
            "Stop these Consul servers in the pool first: {names}"
        )));
    }
    let id = uuid::Uuid::new_v4().simple().to_string();
    let data_dir = match (
        flags.given("data-dir"),
        crate::run::old_data_dir(directory)?,
    ) {
        (Some(path), _) => path.to_owned(),
        (None, Some(old)) => format!("{}/back-{id:.8}", old.trim_end_matches('/')),
        (None, None) => return Err(Failure::with_usage("-data-dir is missing")),
    };
    let members = consul::members(&tribune.client).await?;
    let of_consul = members
        .iter()
        .filter(|member| !report.tribune_agents.contains(&member.name));
    let oldest = of_consul
        .filter_map(|member| member.version().parse().ok())
        .min();
    let archive = tribune.snapshot().await?;
    let version = oldest.unwrap_or(ConsulVersion::NEWEST);
    let losses = tribune_archive::losses_for_consul(&mut &archive[..], version);
    show_losses(
        console,
        &losses.map_err(failed("Cannot read Tribune's snapshot"))?,
    );

    let info: AgentInfo = consul::read(&tribune.client, "/v1/agent/self").await?;
    let temporary_key = info.stats.is_gossip_encrypted().then(new_key);
    let old_addresses = crate::run::old_gossip_addresses(directory)?;
    let old_ports = old_addresses.iter().map(SocketAddr::port);
    let used = old_ports
        .chain(members.iter().map(|member| member.port))
        .collect_set();
    let gossip_port = choose_port(flags.given("gossip-port"), &used)?;
    let settings = Settings {
        data_dir,
        ports: Ports {
            serf_lan: gossip_port,
        },
        retry_join: old_addresses
            .iter()
            .map(|old| SocketAddr::new(old.ip(), gossip_port))
            .collect(),
        disable_keyring_file: temporary_key.as_ref().map(|_| false),
        encrypt: temporary_key.clone(),
    };
    // Otherwise agents keep trying to reach them.
    let failed_servers = report
        .consul_servers
        .iter()
        .map(|server| server.name.clone());
    tribune.set(Mode::Serving, failed_servers.collect()).await?;
    let last_stop =
        crate::run::last_stop_ms(directory)?.filter(|_| report.consul_servers.is_empty());
    let stopped_ms = last_stop.unwrap_or_else(wall_ms);
    let journal = Journal {
        id,
        temporary_key,
        gossip_port,
        stopped_ms,
        ..Journal::default()
    };
    directory.store(JOURNAL, &journal)?;
    directory.write(EXTRA_FILE, indented(&settings, "  ")?.as_bytes())?;
    show_next_steps(console, directory, &settings, &info);
    Ok(())
}

/// The content of the file for Consul's servers.
#[derive(Serialize)]
struct Settings {
    data_dir: String,
    ports: Ports,
    retry_join: Vec<SocketAddr>,
    #[serde(skip_serializing_if = "Option::is_none")]
    encrypt: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    disable_keyring_file: Option<bool>,
}

#[derive(Serialize)]
struct Ports {
    serf_lan: u16,
}

/// Agents may try to join any port that a member has or had.
fn choose_port(given: Option<&str>, used: &BTreeSet<u16>) -> Result<u16, Failure> {
    let is_new = |port: &u16| *port > 0 && !used.contains(port);
    let port = match given {
        Some(text) => text.parse().ok().filter(is_new),
        None => {
            // `retry_join` may still name the ports of all earlier ways back.
            let last = used
                .range(GOSSIP_PORT_MIN..=GOSSIP_PORT_USUAL_MAX)
                .next_back();
            (*last.unwrap_or(&GOSSIP_PORT_MIN)..=u16::MAX).find(is_new)
        }
    };
    port.ok_or_else(|| {
        Failure::text(format!(
            "-gossip-port must be a port other than {}",
            listed(used)
        ))
    })
}

fn show_next_steps(
    console: &mut Console,
    directory: &Directory,
    settings: &Settings,
    tribune: &AgentInfo,
) {
    console.print(&format!(
        "Wrote {}.\n\
         1. Copy it to the configuration directory of each Consul server, and keep it there.\n\
         2. Let all agents reach port {} of those servers, by TCP and UDP.\n\
         3. Remove -data-dir, -encrypt and -serf-lan-port from their command lines, and start \
         them.\n\
         4. Run this command without -prepare, and with one of them as -http-addr.\n",
        directory.path(EXTRA_FILE).display(),
        settings.ports.serf_lan
    ));
    console.line("Before step 3, remove all but Consul's servers from their retry_join.");
    if tribune.debug_config.acls_enabled {
        console.line("Afterwards, repeat any `consul acl set-agent-token` on those servers.");
    }
}

const MAY_HAVE_WRITES: &str = "Consul's servers have joined the pool or do not answer, so they may \
    have accepted writes. Start them, and finish the way back without -undo. If they are lost, add \
    -force: Tribune then serves without those writes";

/// What Tribune's pool alone knows of Consul's new servers.
fn contact_in_pool(report: &ModeReport, new_servers: &Servers) -> Contact {
    let mut listed = report.consul_servers.iter();
    if listed.any(|server| server.alive || new_servers.contains_key(&server.name)) {
        Contact::Joined
    } else {
        Contact::Silent
    }
}

async fn undo(
    console: &mut Console,
    flags: &Parsed,
    directory: &Directory,
    mut journal: Journal,
    tribune: &Tribune,
    consul: &Client,
) -> Result<(), Failure> {
    // Without a leader, Tribune could not serve once Consul's servers have stopped.
    let must_lead = journal.progress != Progress::Prepared;
    let report = tribune
        .believable_report(|report| report.has_leader || !must_lead)
        .await?;
    if report.mode != Mode::Serving && journal.progress == Progress::Prepared {
        return Err(Failure::text(Halt::NotServing.to_string()));
    }
    // Until its withdrawal, this cluster keeps the agents, and a refusal would prolong the gap.
    if report.mode == Mode::Withdrawn {
        tribune.refuse_other_clusters().await?;
    }
    let check = |report: &ModeReport, contact, progress| {
        if flags.bool("force") || decision::can_undo(report.mode, contact, progress) {
            Ok(())
        } else {
            Err(Failure::text(MAY_HAVE_WRITES))
        }
    };
    let contact = match fresh::is_apart(consul, &report).await {
        Ok(true) => Contact::Apart,
        Ok(false) => Contact::Joined,
        Err(_) => contact_in_pool(&report, &journal.servers),
    };
    check(&report, contact, journal.progress)?;
    if contact != Contact::Apart || flags.bool("force") {
        crate::run::forget_last_stop(directory)?;
    }
    if journal.progress == Progress::Copied {
        journal.progress = Progress::Undoing;
    }
    if journal.server_ids.is_empty() {
        journal
            .servers
            .extend(fresh::find(consul, directory, &report, journal.gossip_port).await?);
    }
    // A server that had failed before they were found apart says nothing about them.
    let mut watched = journal.servers.clone();
    watched.retain(|name, _| {
        report
            .consul_servers
            .iter()
            .all(|known| known.name != *name)
    });
    journal.servers.extend(servers::alive_in_pool(&report));
    directory.store(JOURNAL, &journal)?;
    console.line(if journal.servers.is_empty() {
        "Found no running Consul server. If you have started any, stop them yourself."
    } else {
        "Stopping Consul's servers"
    });
    let mut stops = Requests::new(flags.given("stop-command"), "stop");
    let began = Instant::now();
    let time_max = crate::timeout(flags, stops.is_by_hand())?;
    let is_stopped = |_: &String, liveness| liveness == Liveness::Stopped;
    let stopping = async {
        loop {
            let running = stops
                .ask_for_rest(console, &journal.servers, flags.list("stopped"), is_stopped)
                .await?;
            // With the pool's key, any agent can draw them in until they have stopped.
            let report = self::report(tribune, journal.progress).await?;
            check(
                &report,
                contact_in_pool(&report, &watched),
                journal.progress,
            )?;
            let Some(names) = running else { return Ok(()) };
            if began.elapsed() > time_max {
                let why = format!("The undo is not complete: {names} may still run");
                return Err(Failure::text(why));
            }
            sleep(POLL_INTERVAL).await;
        }
    };
    let outcome = crate::interruptible(stopping).await;
    outcome.inspect_err(|_| stops.cancel())?;
    let stopped = journal.servers.keys().chain(flags.list("stopped"));
    tribune
        .set(Mode::Serving, stopped.cloned().collect())
        .await?;
    directory.remove(JOURNAL)?;
    directory.remove(EXTRA_FILE)?;
    stops.finish(console).await;
    crate::interruptible(tribune.await_offer()).await?;
    console.line("Tribune's servers serve the datacenter. Keep all of Consul's servers stopped.");
    Ok(())
}
