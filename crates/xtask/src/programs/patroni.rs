//! Two members of Patroni, each with a real PostgreSQL: one leads, and the other takes over.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};
use tribune_testkit::{Agent, Process, command, wait_until_equal};

use super::stage::{Absent, Stage, seconds};
use super::{acl, python};
use crate::workspace;

/// PostgreSQL must be installed as a package of the system.
pub fn prepare(folder: &Path) -> Result<()> {
    postgres_folder().context(Absent)?;
    workspace::output(unprivileged().arg("true")).context(Absent)?;
    python::environment(folder, &[&format!("patroni[consul,psycopg2-binary]=={VERSION}")])
}

pub fn attempt(stage: &Stage) -> Result<String> {
    let agent = acl::start(stage.agent_command())?;
    let token = acl::create_token(&agent, "patroni")?;
    workspace::empty_folder(&stage.folder.join("data"))?;
    let mut first = Member::start(stage, 1, &token)?;
    first.wait_for_role(&agent, "primary")?;
    let mut second = Member::start(stage, 2, &token)?;
    second.wait_for_role(&agent, "replica")?;
    first.query("create table numbers as select 1 as number")?;
    wait_until_equal("the replica has the row", &"1".to_owned(), || {
        second.query("select number from numbers")
    })?;

    first.process.interrupt()?;
    let promoted = second.wait_for_role(&agent, "primary")?;
    second.query("insert into numbers values (2)")?;
    second.process.interrupt()?;
    for member in [first, second] {
        let is_refused = member.process.log().contains("Permission denied");
        ensure!(!is_refused, "the agent refused a request of the member {}", member.address);
    }
    Ok(format!(
        "Patroni {VERSION}: the replica is registered as primary {} after the leader stopped",
        seconds(promoted)
    ))
}

/// One Patroni with its PostgreSQL, on an address of its own.
struct Member {
    address: String,
    process: Process,
}

impl Member {
    fn start(stage: &Stage, number: u8, token: &str) -> Result<Self> {
        let (name, address) = (format!("member{number}"), format!("127.0.0.{number}"));
        let (api, postgres) = (format!("{address}:8008"), format!("{address}:5432"));
        let data = stage.folder.join("data").join(&name);
        let config = json!({
            "scope": "db",
            "name": name,
            "consul": {
                "host": "127.0.0.1:8500", "register_service": true, "service_check_interval": "1s",
            },
            "restapi": {"listen": api, "connect_address": api},
            "bootstrap": {"dcs": {"loop_wait": 1}, "initdb": ["no-sync"]},
            "watchdog": {"mode": "off"},
            "postgresql": {
                "listen": postgres,
                "connect_address": postgres,
                "bin_dir": postgres_folder()?,
                "data_dir": data,
                "pgpass": data.with_extension("pgpass"),
                "authentication": {
                    "superuser": {"username": "postgres"},
                    "replication": {"username": "replicator"},
                },
                "basebackup": ["no-sync", {"checkpoint": "fast"}],
                "parameters": {"unix_socket_directories": "", "fsync": "off"},
            },
        });
        let config = stage.write(&format!("{name}.yml"), &config.to_string())?;
        let mut patroni = unprivileged();
        patroni.arg(stage.folder.join("venv/bin/patroni")).arg(config);
        let process = stage.start(&name, patroni.env("PATRONI_CONSUL_TOKEN", token))?;
        Ok(Self { address, process })
    }

    /// Waits until this member is the only healthy instance with the role as its tag.
    fn wait_for_role(&mut self, agent: &Agent, role: &str) -> Result<Duration> {
        let wanted = BTreeSet::from([self.address.clone()]);
        wait_until_equal(&format!("the {role} is registered"), &wanted, || {
            self.process.check_running()?;
            let rows = acl::get(agent, &format!("/v1/health/service/db?passing&tag={role}"))?;
            let address = |row: &Value| row["Service"]["Address"].as_str().map(str::to_owned);
            Ok(rows.as_array().context("no list")?.iter().filter_map(address).collect())
        })
    }

    fn query(&self, sql: &str) -> Result<String> {
        let mut psql = Command::new(postgres_folder()?.join("psql"));
        psql.args(["--host", &self.address, "--port=5432", "--username=postgres"]);
        psql.args(["--no-psqlrc", "--tuples-only", "--command", sql]);
        Ok(workspace::output(&mut psql)?.trim().to_owned())
    }
}

/// The folder of PostgreSQL's programs.
fn postgres_folder() -> Result<PathBuf> {
    let folder = workspace::output(Command::new("pg_config").arg("--bindir"))?;
    let folder = PathBuf::from(folder.trim());
    ensure!(folder.join("postgres").exists(), "the server of PostgreSQL is not installed");
    Ok(folder)
}

/// PostgreSQL does not run as root. In a user namespace the caller has another id, and can still
/// read its own files.
fn unprivileged() -> Command {
    let mut unshare = command("unshare");
    unshare.args(["--user", "--map-user=nobody"]);
    unshare
}

const VERSION: &str = "4.1.5";
