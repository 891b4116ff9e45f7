//! Programs that find their targets by `consul_sd`: Prometheus, and vmagent with its own client.
//! Both list their targets in the same format.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result};
use serde_json::Value;
use tribune_testkit::{http, wait_until_equal};

use super::golang::{self, GoProgram};
use super::sample::Sample;
use super::stage::{Stage, seconds};
use super::{acl, page};

/// The newest version that the toolchain can build.
const VMAGENT: GoProgram = GoProgram {
    package: "github.com/VictoriaMetrics/VictoriaMetrics/app/vmagent",
    version: "v1.140.0",
    main: None,
    tags: "",
};

/// The program without the other kinds of discovery.
const PROMETHEUS: GoProgram = GoProgram {
    package: "github.com/prometheus/prometheus/cmd/prometheus",
    version: "v0.316.0",
    main: None,
    tags: "remove_all_sd,enable_consul_sd",
};

pub fn prepare_vmagent(folder: &Path) -> Result<()> {
    VMAGENT.prepare(folder)
}

pub fn prepare_prometheus(folder: &Path) -> Result<()> {
    PROMETHEUS.prepare(folder)
}

pub fn attempt_vmagent(stage: &Stage) -> Result<String> {
    attempt(stage, "vmagent", &VMAGENT, |command, config| {
        command.arg(format!("-promscrape.config={config}"));
        command.arg("-promscrape.consulSDCheckInterval=1s");
        command.arg("-httpListenAddr=127.0.0.1:9090");
        // Nothing receives the metrics, so errors of sending do not matter.
        command.arg("-remoteWrite.url=http://127.0.0.1:9999/");
    })
}

pub fn attempt_prometheus(stage: &Stage) -> Result<String> {
    attempt(stage, "prometheus", &PROMETHEUS, |command, config| {
        command.arg(format!("--config.file={config}"));
        command.args(["--web.listen-address=127.0.0.1:9090", "--storage.tsdb.path=tsdb"]);
    })
}

fn attempt(
    stage: &Stage,
    name: &'static str,
    program: &GoProgram,
    arguments: impl Fn(&mut Command, &str),
) -> Result<String> {
    let agent = acl::start(stage.agent_command().arg("-node-meta=rack:r1"))?;
    let token = acl::create_token(&agent, "prometheus")?;
    let web1 = Sample::start("web1", ([127, 0, 0, 1], 9001))?;
    let web2 = Sample::start("web2", ([127, 0, 0, 2], 9002))?;
    let other = Sample::start("other", ([127, 0, 0, 3], 9003))?;
    web1.register(&agent, "web", &["metrics", "v1"])?;
    other.register(&agent, "other", &[])?;
    let config = configuration(name)?.replace(SERVER, &format!("{SERVER}\n        token: {token}"));
    let config = stage.write("scrape.yml", &config)?;
    let mut command = Command::new(golang::program(&stage.folder));
    arguments(&mut command, &config.display().to_string());
    let mut running = stage.start(name, &mut command)?;
    let mut scraped = |what: &str, wanted: &[(&str, &[&str])]| {
        let wanted: Targets = wanted
            .iter()
            .map(|(job, ids)| ((*job).to_owned(), ids.iter().map(|id| (*id).to_owned()).collect()))
            .collect();
        wait_until_equal(what, &wanted, || {
            running.check_running()?;
            targets()
        })
    };

    let all = ["other", "web1", "web2"].as_slice();
    let one = [("services", ["web1"].as_slice()), ("rack", &["other", "web1"])];
    let two = [("services", ["web1", "web2"].as_slice()), ("rack", all)];
    scraped("an instance is found and scraped", &one)?;
    web2.register(&agent, "web", &["metrics"])?;
    let came = scraped("an instance comes", &two)?;
    web2.set_healthy(false);
    let failed = [("services", ["web1"].as_slice()), ("rack", all)];
    let failed = scraped("an instance whose check fails is dropped", &failed)?;
    web2.set_healthy(true);
    scraped("an instance that recovers is back", &two)?;
    web2.deregister(&agent)?;
    let went = scraped("an instance goes", &one)?;
    Ok(format!(
        "{name} {}: an instance came after {}, failed after {}, went after {}; by tag, node \
         metadata and health",
        program.version,
        seconds(came),
        seconds(failed),
        seconds(went)
    ))
}

/// The configuration of the users' page with one more job. vmagent knows no `refresh_interval`.
fn configuration(name: &str) -> Result<String> {
    let whole = page::block("prometheus.yml")? + MORE;
    let known = |line: &&str| name != "vmagent" || !line.contains("refresh_interval");
    Ok(whole.lines().filter(known).collect::<Vec<_>>().join("\n") + "\n")
}

/// Jobs, and the successfully scraped instances of each.
type Targets = BTreeMap<String, BTreeSet<String>>;

fn targets() -> Result<Targets> {
    let answer = http::request(PROGRAM.into(), "GET", "/api/v1/targets", &[], None)?;
    let body: Value = serde_json::from_str(&answer.good()?).context("targets")?;
    let active = body.pointer("/data/activeTargets").and_then(Value::as_array);
    let mut found = Targets::new();
    for target in active.context("no targets in the answer")? {
        let text = |path: &str| target.pointer(path).and_then(Value::as_str).unwrap_or_default();
        if text("/health") == "up" {
            let id = text("/discoveredLabels/__meta_consul_service_id").to_owned();
            found.entry(text("/scrapePool").to_owned()).or_default().insert(id);
        }
    }
    Ok(found)
}

const PROGRAM: ([u8; 4], u16) = ([127, 0, 0, 1], 9090);
/// The first line of each entry of `consul_sd_configs`.
const SERVER: &str = "- server: 127.0.0.1:8500";
/// A job that the users' page does not have: every service on nodes with certain metadata, healthy
/// or not.
const MORE: &str = "
  - job_name: rack
    scrape_interval: 1s
    consul_sd_configs:
      - server: 127.0.0.1:8500
        node_meta: {rack: r1}
        services: [web, other]
        refresh_interval: 1s
";
