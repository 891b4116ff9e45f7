//! Consul 1.8.7 of Debian 11: data moves there and back, by snapshots.

use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};
use tribune_testkit::{Agent, AgentCommand, command, http, wait_until};

use super::acl;
use super::stage::{Absent, Stage};
use crate::workspace;

const PACKAGE: &str = "pool/main/c/consul/consul_1.8.7+dfsg1-2+b3_amd64.deb";
const NODE: &str = r#"{"Node": "printer", "Address": "10.0.0.9", "NodeMeta": {"floor": "2"},
    "Service": {"Service": "print", "Port": 631, "Tags": ["colour"], "Meta": {"paper": "a4"}},
    "Check": {"Name": "ink", "Status": "warning", "ServiceID": "print",
        "Definition": {"TCP": "10.0.0.9:631", "Interval": "10s"}}}"#;
const QUERY: &str = r#"{"Name": "any-", "DNS": {"TTL": "10s"},
    "Template": {"Type": "name_prefix_match", "Regexp": "-(.*)"},
    "Service": {"Service": "${match(1)}", "Tags": ["colour"], "Failover": {"NearestN": 2}}}"#;

/// Takes the package from the mirror that this machine uses.
pub fn prepare(folder: &Path) -> Result<()> {
    let run = |words: &[&str]| {
        workspace::output(Command::new(words[0]).args(&words[1..]).current_dir(folder))
    };
    workspace::once(&folder.join("unpacked"), PACKAGE, || {
        let other = run(&["apt-get", "download", "--print-uris", "hostname"]).context(Absent)?;
        let (mirror, _) = other.trim_start_matches('\'').split_once("pool/").context(Absent)?;
        let url = format!("{mirror}{PACKAGE}");
        run(&["curl", "-sSfL", "--max-time", "120", "-o", "consul.deb", &url]).context(Absent)?;
        run(&["dpkg", "-x", "consul.deb", "."]).map(drop)
    })
}

pub fn attempt(stage: &Stage) -> Result<String> {
    let (ours, theirs) = (&stage.tribune, &stage.folder.join("usr/bin/consul"));
    let snapshot = |program: &Path, agent: &Agent, words: &str| {
        let mut command = command(program);
        command.arg("snapshot").args(words.split(' ')).current_dir(&stage.folder);
        command.env("CONSUL_HTTP_TOKEN", acl::MANAGEMENT);
        workspace::output(command.env("CONSUL_HTTP_ADDR", agent.http.to_string()))
    };
    workspace::empty_folder(&stage.folder.join("data"))?;
    let mut start = command(theirs);
    start.args(["agent", "-server", "-bootstrap", "-bind=127.0.0.1", "-data-dir=data"]);
    start.arg("-hcl=disable_update_check = true performance { raft_multiplier = 1 }");
    start.arg("-hcl=connect { enabled = true }");
    // This version knows the management token by an older name.
    start.arg(format!("-hcl={}", acl::config().replace("initial_management", "master")));
    start.current_dir(&stage.folder);
    let consul =
        Agent::spawn("consul", &mut start, "127.0.0.1:8500".parse()?, Some(&stage.folder))?;
    wait_until("Consul", || acl::put(&consul, "/v1/kv/replaced", "1").map(drop))?;

    let tribune = || acl::start(AgentCommand::dev(ours));
    let (first, second, third) = (tribune()?, tribune()?, tribune()?);
    let token = acl::create_token(&first, "consul-template")?;
    acl::put(&first, "/v1/catalog/register", NODE)?;
    let management = [acl::header(acl::MANAGEMENT)];
    http::request(first.http, "POST", "/v1/query", &management, Some(QUERY))?.good()?;
    let intention = Some(r#"{"SourceName": "web", "DestinationName": "print", "Action": "deny"}"#);
    http::request(first.http, "POST", "/v1/connect/intentions", &management, intention)?.good()?;
    acl::put(
        &first,
        "/v1/config",
        r#"{"Kind": "service-defaults", "Name": "print", "Protocol": "http"}"#,
    )?;
    let session = acl::put(&first, "/v1/session/create", r#"{"Node": "printer", "Checks": []}"#)?;
    let session: Value = serde_json::from_str(&session)?;
    acl::put(
        &first,
        &format!("/v1/kv/lock?acquire={}", session["ID"].as_str().context("no id")?),
        "1",
    )?;
    for length in [0, 31, 32, 255, 256, 70_000] {
        acl::put(&first, &format!("/v1/kv/long/{length}?flags={}", u64::MAX), &"x".repeat(length))?;
    }
    snapshot(theirs, &first, "save ours.snap")?;
    ensure!(snapshot(theirs, &consul, "restore ours.snap").is_err(), "Consul takes our format");
    snapshot(ours, &first, "save -format=consul there.snap")?;
    snapshot(theirs, &consul, "restore there.snap")?;
    snapshot(theirs, &consul, "save back.snap")?;
    snapshot(ours, &second, "restore back.snap")?;
    let (wanted, found) = (content(&first)?, [content(&consul)?, content(&second)?]);
    for found in found {
        ensure!(
            found == wanted,
            "{:.2000} instead of {:.2000}",
            found.to_string(),
            wanted.to_string()
        );
    }

    acl::put(&third, "/v1/kv/kept", "1")?;
    snapshot(ours, &third, "restore -only=acl back.snap")?;
    ensure!(acl::get(&third, "/v1/kv/?keys")? == json!(["kept"]), "-only=acl changed the keys");
    let wanted = rights(&first, &token)?;
    for (name, agent) in [("Consul", &consul), ("restore", &second), ("-only=acl", &third)] {
        let found = rights(agent, &token).context(name)?;
        ensure!(found == wanted, "{name}: {found} instead of {wanted}");
    }
    Ok("keys, locks, the catalog, queries, the mesh and ACLs are equal there and back".to_owned())
}

/// A token and its policy. The token must read only what the policy allows.
fn rights(agent: &Agent, secret: &str) -> Result<Value> {
    let get = |path| http::request(agent.http, "GET", path, &[acl::header(secret)], None);
    let token: Value = serde_json::from_str(&get("/v1/acl/token/self")?.good()?)?;
    let statuses = [get("/v1/kv/web/missing")?.status, get("/v1/kv/lock")?.status];
    ensure!(statuses == [404, 403], "an allowed and a denied read get {statuses:?}");
    let policy = acl::get(agent, "/v1/acl/policy/name/consul-template")?;
    Ok(json!([token["AccessorID"], token["Policies"], policy["ID"], policy["Rules"]]))
}

/// The fields that both versions show.
fn content(agent: &Agent) -> Result<Value> {
    let get = |path| acl::get(agent, path);
    let (health, sessions) = (get("/v1/health/service/print")?, get("/v1/session/list")?);
    let (queries, executed) = (get("/v1/query")?, get("/v1/query/any-print/execute")?);
    let pick = |row: &Value, names: &str| names.split(' ').map(|name| row[name].clone()).collect();
    let rows: [Value; 10] = [
        pick(&get("/v1/connect/intentions")?[0], "ID SourceName DestinationName Action"),
        pick(&get("/v1/config/service-defaults/print")?, "Protocol"),
        pick(&get("/v1/connect/ca/roots")?, "TrustDomain"),
        pick(&health[0]["Node"], "Node Address Datacenter Meta"),
        pick(&health[0]["Service"], "ID Service Port Tags Meta Weights"),
        pick(&health[0]["Checks"][0], "CheckID Status ServiceID Definition"),
        pick(&sessions[0], "ID Node LockDelay Behavior"),
        pick(&queries[0], "ID Name Template DNS"),
        pick(&queries[0]["Service"]["Failover"], "NearestN"),
        pick(&executed["Nodes"][0]["Service"], "ID"),
    ];
    Ok(json!([rows, get("/v1/kv/?recurse")?]))
}
