//! `migrate plan`: says whether a Consul datacenter can move, and writes the configuration of the
//! new servers.
//!
//! The command reads the running cluster (the survey) and Consul's configuration files, and
//! restores a snapshot into a temporary server (the rehearsal). Each step adds findings, which are
//! printed at the end. The gap is the time during which writes will fail in the real move.
//!
//! Invariant: it changes nothing in Consul.

mod access;
mod certificates;
mod data_findings;
pub(crate) mod findings;
mod new_config;
mod old_config;
pub(crate) mod rehearsal;
pub(crate) mod report;
pub(crate) mod survey;
mod unsupported;
mod unwritable;
pub(crate) mod usage;
mod versions;

use std::collections::BTreeMap;
use std::net::IpAddr;

use tribune_cli_base::console::runtime;
use tribune_cli_base::{Command, Console, Failure, Flag, Parsed, Run};
use tribune_client::raw;

use self::findings::Finding;
use self::new_config::Layout;
use self::old_config::OldConfig;
use self::report::{blocks_move, conclude, show_datacenter, show_rehearsal};
use self::survey::Survey;
use crate::directory::{self, Directory};
use crate::servers::{self, Routes};
use crate::{in_place, listed, security, shell, trial};

pub const COMMAND: Command = Command {
    name: "migrate plan",
    synopsis: "Checks a Consul datacenter, and prepares the new servers",
    help: "
Reads a running Consul datacenter and the configuration files of one of its
servers, and says what to change before a move. It compares the security
settings in those files with the running servers. It restores Consul's
snapshot into a temporary server on this machine, and predicts how long writes
will fail. It changes nothing in Consul. The token must be a management token.

With -in-place, it also rehearses on each server. With -server, it writes a
configuration file for each new server instead. The command exits with 2 if
something must change before the move.

    $ {program} migrate plan -in-place
    $ {program} migrate plan -consul-config=/etc/consul.d \\
        -server=t1=10.0.0.11 -server=t2=10.0.0.12 -server=t3=10.0.0.13

With -rehearse-with, it tests your version of Consul instead, and ignores your
datacenter and all other flags. It starts a throwaway server and client agent
on this machine, moves the server to Tribune, and reports which requests still
work. It exits with 2 if any do not. This needs Linux.

    $ {program} migrate plan -rehearse-with=/usr/bin/consul
",
    flags: &[
        Flag::list(
            "consul-config",
            "A configuration file or directory of one of Consul's servers; may be repeated.",
        ),
        Flag::text(
            "data-dir",
            "Data directory of the new servers; /var/lib/tribune by default.",
        ),
        directory::FLAG,
        Flag::bool(
            "force",
            "Overwrite existing files, and write the files even if security settings differ.",
        ),
        in_place::FLAG,
        trial::FLAG,
        Flag::map(
            "server",
            "NAME=IP: the node name and address of a new server. Repeat it for each server.",
        ),
        servers::ADDRESS_FLAG,
        shell::FLAG,
        Flag::text(
            "start-command",
            "With -in-place: the value that `migrate run` will get.",
        ),
        Flag::text(
            "stop-command",
            "With -in-place: the value that `migrate run` will get.",
        ),
    ],
    run: Run::Flags(run),
    ..Command::FOR_AGENT
};

fn run(console: &mut Console, flags: &Parsed) -> Result<(), Failure> {
    flags.no_words()?;
    if let Some(program) = flags.text("rehearse-with") {
        return trial::run(console, program);
    }
    if flags.bool("in-place") {
        let directory = Directory::open(flags)?;
        return runtime()?.block_on(in_place::plan(console, flags, &directory));
    }
    let new_servers = new_servers(flags)?;
    let old = match flags.list("consul-config") {
        [] if new_servers.is_empty() => None,
        [] => return Err(Failure::with_usage("-server needs -consul-config")),
        paths => Some(OldConfig::read(paths)?),
    };
    let routes = Routes::new(console.client(flags)?, flags);
    let directory = Directory::open(flags)?;
    let runtime = runtime()?;
    // Collect the facts about the running Consul cluster, starting from the agent at `-http-addr`.
    // `routes.entry` is the client for that agent, and `survey.entry` is what it reports about
    // itself.
    let mut survey = runtime.block_on(Survey::read(&routes))?;
    runtime.block_on(survey.read_gossip_keys(&routes.entry))?;
    show_datacenter(console, &survey);

    let mut all_findings = findings::of_cluster(&survey);
    if let Some(finding) = findings::of_keyring(&survey) {
        all_findings.push(finding);
    }
    all_findings.extend(findings::of_files(old.as_ref()));
    let mut keeps_security = true;
    if let Some(old) = &old {
        all_findings.extend(certificates::of_clients(old));
        let security_findings = runtime.block_on(compare_security(&routes, &survey, old));
        keeps_security = !security_findings.iter().any(blocks_move);
        all_findings.extend(security_findings);
    }

    // Take the snapshot from the leader if it is known, or else from the agent at `-http-addr`.
    let snapshot_source = survey
        .leader
        .as_ref()
        .map_or(&routes.entry, |leader| &leader.client);
    let datacenter = &survey.entry.config.datacenter;
    let mut has_invalid_keys = false;
    match runtime.block_on(rehearsal::rehearse(snapshot_source, &directory, datacenter)) {
        Ok(rehearsal) => {
            show_rehearsal(console, &rehearsal);
            all_findings.extend(findings::of_restore(&rehearsal.report));
            all_findings.extend(findings::of_gap(&rehearsal.usage, rehearsal.gap()));
            all_findings.extend(findings::of_data(&rehearsal.usage, &survey));
            all_findings.extend(findings::of_server_nodes(&rehearsal.usage, &survey));
            has_invalid_keys = !rehearsal.usage.invalid_keys.is_empty();
        }
        Err(failure) => all_findings.push(Finding::change(failure.text.unwrap_or_default())),
    }

    if new_servers.is_empty() {
        return conclude(console, &all_findings);
    }
    // Unless `-force` is given, write no configuration files if their security settings would
    // differ from those of Consul's running servers. Someone might start a server with them by
    // accident.
    let may_write = keeps_security || flags.bool("force");
    if !may_write {
        console.line("No files were written, because security settings differ.");
        return conclude(console, &all_findings);
    }
    if let Some(old) = old {
        let layout = Layout {
            servers: &new_servers,
            data_dir: flags.given("data-dir").unwrap_or("/var/lib/tribune"),
            token: raw::config(&routes.entry)
                .token
                .as_ref()
                .map(|token| token.secret()),
            has_invalid_keys,
        };
        write_files(
            console,
            flags,
            &directory,
            &old,
            &survey,
            &layout,
            &mut all_findings,
        )?;
    }
    conclude(console, &all_findings)
}

/// Writes the configuration files of the new servers, and adds the findings about them to
/// `all_findings`. If writing fails, the findings so far are printed.
fn write_files(
    console: &mut Console,
    flags: &Parsed,
    directory: &Directory,
    old: &OldConfig,
    survey: &Survey,
    layout: &Layout<'_>,
    all_findings: &mut Vec<Finding>,
) -> Result<(), Failure> {
    let files = new_config::files(old, survey, layout)?;
    all_findings.extend(new_config::findings(old));
    let written = match new_config::write(directory, &files, flags.bool("force")) {
        Ok(paths) => paths,
        Err(failure) => {
            console.print(&findings::text(all_findings));
            return Err(failure);
        }
    };
    // All new servers have the same certificates, so checking one file is enough.
    if let Some(path) = written.iter().find(|path| path.ends_with(".json"))
        && let Some(finding) = certificates::of_server(path)
    {
        all_findings.push(finding);
    }
    console.line(&format!(
        "Wrote these files, which contain secrets: {}",
        listed(written)
    ));
    Ok(())
}

/// Compares the security settings of Consul's running servers with those planned for the new ones.
async fn compare_security(routes: &Routes, survey: &Survey, old: &OldConfig) -> Vec<Finding> {
    let running = security::read(routes, &survey.servers()).await;
    // All new servers get the same settings, so one label stands for them in the messages.
    let mut planned = security::ServerSettings::new();
    planned.insert(
        "the new servers".to_owned(),
        Ok(new_config::security(old, survey)),
    );
    security::compare(&running, &planned, security::ADVICE_FOR_PLAN)
}

/// Reads the name and the address of each new server from the `-server` flags.
fn new_servers(flags: &Parsed) -> Result<BTreeMap<String, IpAddr>, Failure> {
    let mut servers = BTreeMap::new();
    for (name, address) in flags.map("server") {
        let refuse = |reason: &str| Failure::text(format!("-server={name}={address}: {reason}"));
        let is_plain = |c: char| c.is_ascii_alphanumeric() || "-_.".contains(c);
        if name.is_empty() || name.starts_with('.') || !name.chars().all(is_plain) {
            return Err(refuse(
                "a name consists of letters, digits, dots and dashes",
            ));
        }
        let ip = address
            .parse()
            .map_err(|_| refuse("expected an IP address, without a port"))?;
        if servers.values().any(|known| *known == ip) || servers.contains_key(name) {
            return Err(refuse("another new server has this name or address"));
        }
        servers.insert(name.to_owned(), ip);
    }
    Ok(servers)
}
