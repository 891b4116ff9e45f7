//! Two datacenters with TLS, a gossip key and access control, used through a client agent.

mod aliases;
mod differences;
mod foreign_backup;
mod gossip_keys;
mod latency;
mod logins;
mod mesh;
mod name_conflict;
mod operating;
mod plain;
mod planned_move;
mod promotion;
mod removal;
mod revocations;
mod rollbacks;
mod rows;

use std::net::SocketAddr;
use std::path::Path;
use std::time::Instant;

use serde_json::{Value, json};
use tribune_testkit::http::Answer;
use tribune_testkit::recording::dig;
use tribune_testkit::{Agent, AgentCommand, Signal, command, wait_until, wait_until_equal};

use self::rows::{INTENTION_CHECK, Token, intend};
use crate::support::calls::{CLOSED, await_text, eventually, run, send, try_run};
use crate::support::tls::{NEW_KEY, OLD_KEY, STRICT, make_ca, show, trust};
use crate::{program_path, temp_dir};

const SECONDARY: &str = r#"primary_datacenter = "dc1"
    acl { enable_token_replication = true tokens { replication = "root" } }"#;

fn is_current(copy: &Value) -> bool {
    copy["LagMs"] == 0 && copy["Error"] == ""
}

struct Sites {
    folder: tempfile::TempDir,
    home: Agent,
    client: Agent,
    dns: SocketAddr,
    far: Agent,
    far_command: AgentCommand,
    home_command: AgentCommand,
}

fn common_config(folder: &Path) -> String {
    format!("{}{STRICT}\n{CLOSED}\nencrypt = {OLD_KEY:?}", trust(folder))
}

/// A server that joins another datacenter. It shows the certificate of `certified`.
fn far_server(folder: &Path, data: &str, certified: &str, home: &AgentCommand) -> AgentCommand {
    AgentCommand::server(program_path(), &folder.join(data))
        .config(&common_config(folder))
        .arg(format!(
            "-retry-join-wan=127.0.0.1:{}",
            home.ports["serf_wan"]
        ))
        .config(&show(folder, "server-consul-0").replace("dc1-", &format!("{certified}-")))
}

impl Sites {
    /// The server of dc2 shows the certificate of this datacenter.
    fn start(certified: &str, far_config: &str) -> Sites {
        let folder = temp_dir();
        let path = folder.path();
        make_ca(path);
        run(path, "tls cert create -server -dc=dc2");
        let common = common_config(path);
        let home_command = AgentCommand::server(program_path(), &path.join("home"))
            .config(&common)
            .config(&show(path, "server-consul-0"));
        let far_command = far_server(path, "far", certified, &home_command)
            .arg("-datacenter=dc2")
            .config(far_config);
        let data = path.join("client");
        let client = AgentCommand::client(
            program_path(),
            "client",
            &data,
            std::slice::from_ref(&home_command),
        )
        .config(&common)
        .config(&show(path, "client-consul-0"))
        .config(r#"translate_wan_addrs = true acl { tokens { dns = "root" } }"#);
        let dns = client.dns();
        let start = |command: &AgentCommand| command.start().expect("an agent");
        let [home, far, client] = [&home_command, &far_command, &client].map(start);
        await_text(
            client.http,
            "",
            "/v1/catalog/datacenters",
            r#"["dc1","dc2"]"#,
        );
        await_text(far.http, "", "/v1/catalog/datacenters", r#"["dc2","dc1"]"#);
        Sites {
            folder,
            home,
            client,
            dns,
            far,
            far_command,
            home_command,
        }
    }

    /// Runs a command through the client agent.
    fn command(&self, name: &str, words: &str) -> Result<String, String> {
        let line = format!("{name} -http-addr={} -token=root {words}", self.client.http);
        try_run(self.folder.path(), line.trim_end())
    }

    /// Waits until the client agent has a connection to dc2. An answer from all datacenters leaves
    /// out one that needs over two seconds, and the first connection may take four.
    fn await_link(&self) {
        eventually(
            self.client.http,
            "root",
            "GET",
            "/v1/catalog/nodes?dc=dc2",
            "",
        );
    }

    /// Waits until dc2 says this of a copy. The empty prefix stands for tokens and policies.
    fn await_copy(&self, prefix: &str, is_wanted: impl Fn(&Value) -> bool) {
        let look = || {
            let all = send(self.far.http, "root", "GET", "/v1/operator/datacenters", "")?.good()?;
            let all: Value = serde_json::from_str(&all)?;
            let mut copies = all[0]["Report"]["Replication"]
                .as_array()
                .into_iter()
                .flatten();
            anyhow::ensure!(
                copies.any(|copy| copy["Prefix"] == prefix && is_wanted(copy)),
                "{all}"
            );
            Ok(())
        };
        wait_until("the state of a copy", look).expect("in time");
    }

    /// Registers a node with one instance of `db`.
    fn register(&self, datacenter: &str, host: u8, more: Value) {
        let mut node = json!({
            "Datacenter": datacenter, "Node": format!("n{host}"),
            "Address": format!("192.0.2.{host}"),
            "TaggedAddresses": { "wan": format!("198.51.100.{host}") },
            "Service": { "Service": "db", "Port": 80 },
        });
        node.as_object_mut()
            .expect("an object")
            .extend(more.as_object().cloned().unwrap_or_default());
        eventually(
            self.client.http,
            "root",
            "PUT",
            "/v1/catalog/register",
            &node.to_string(),
        );
    }

    fn lookup(&self, question: &str) -> String {
        dig(self.dns, question).expect("an answer").join("\n")
    }

    fn ask(&self, method: &str, path: &str, body: &str) -> Answer {
        send(self.client.http, "root", method, path, body).expect("an answer")
    }
}

#[test]
fn requests_reach_the_other_datacenter_and_obey_its_tokens() {
    let sites = Sites::start("dc2", "");
    let client = sites.client.http;
    let far = sites.far.http;
    for (agent, key) in [(client, "a"), (sites.home.http, "b")] {
        eventually(
            agent,
            "root",
            "PUT",
            &format!("/v1/kv/{key}?dc=dc2"),
            "there",
        );
        assert_eq!(
            send(far, "root", "GET", &format!("/v1/kv/{key}?raw"), "")
                .unwrap()
                .text(),
            "there"
        );
        assert_eq!(sites.ask("GET", &format!("/v1/kv/{key}"), "").status, 404);
    }
    let leader = sites.ask("GET", "/v1/status/leader?dc=dc2", "").text();
    assert_eq!(leader, format!("\"{}\"", sites.far_command.rpc()));

    // A token of dc1 means nothing in dc2, whatever the agent knows of it.
    let all = r#"{"Policies":[{"Name":"global-management"}]}"#;
    let token = eventually(client, "root", "PUT", "/v1/acl/token", all);
    for token in [token["SecretID"].as_str().unwrap(), ""] {
        for (method, path) in [("GET", "kv/a"), ("PUT", "kv/a"), ("PUT", "event/fire/e")] {
            let answer = send(client, token, method, &format!("/v1/{path}?dc=dc2"), "").unwrap();
            assert!(
                answer.text().contains("ACL not found") || answer.status == 403,
                "{path}"
            );
        }
    }

    let index = sites.ask("GET", "/v1/kv/a?dc=dc2", "").index();
    let path = format!("/v1/kv/a?dc=dc2&raw&token=root&index={index}");
    let waiting = sites.client.connect().unwrap().begin_get(&path).unwrap();
    eventually(far, "root", "PUT", "/v1/kv/a", "changed");
    assert_eq!(waiting().unwrap().text(), "changed");

    sites
        .ask("PUT", "/v1/event/fire/deploy?dc=dc2", "")
        .good()
        .unwrap();
    await_text(far, "root", "/v1/event/list", "deploy");
    for (method, key) in [("POST", NEW_KEY), ("PUT", NEW_KEY), ("DELETE", OLD_KEY)] {
        let body = json!({ "Key": key }).to_string();
        eventually(client, "root", method, "/v1/operator/keyring", &body);
    }
    let keys = eventually(
        far,
        "root",
        "GET",
        "/v1/operator/keyring?local-only=true",
        "",
    );
    assert_eq!(keys[0]["Keys"], json!({ NEW_KEY: 1 }));

    let at = format!("-http-addr={client} -token=root -datacenter=dc2 saved");
    run(sites.folder.path(), &format!("snapshot save {at}"));
    for (words, warns) in [
        ("-dry-run saved", true),
        ("-dry-run -datacenter=dc2 saved", false),
    ] {
        let output = sites.command("snapshot restore", words).unwrap();
        assert_eq!(
            output.contains(r#"another datacenter, "dc2""#),
            warns,
            "{output}"
        );
    }
    eventually(client, "root", "DELETE", "/v1/kv/a?dc=dc2", "");
    run(sites.folder.path(), &format!("snapshot restore {at}"));
    assert_eq!(
        send(far, "root", "GET", "/v1/kv/a?raw", "").unwrap().text(),
        "changed"
    );
    assert_eq!(sites.ask("GET", "/v1/kv/a", "").status, 404);
}

#[test]
fn a_silent_datacenter_fails_at_once_and_returns_by_itself() {
    let sites = Sites::start("dc2", "");
    sites.register("dc2", 1, json!({}));
    let lookup = |name: &str| sites.lookup(&format!("{name}.consul SRV"));
    let found = lookup("db.service.dc2");
    assert!(
        found.contains("c6336401.addr.dc2.consul") && found.contains("198.51.100.1"),
        "{found}"
    );
    assert!(lookup("db.service.dc3").contains("NXDOMAIN"));

    sites.far.process.pause().unwrap();
    let path = "/v1/health/service/db?dc=dc2";
    assert_eq!(sites.ask("GET", path, "").status, 500);
    // A request that waited for the servers would take this long.
    let began = Instant::now();
    let refused = sites.ask("GET", path, "");
    assert!(began.elapsed().as_secs() < 7 && refused.text().contains(r#"in datacenter "dc2""#));
    assert!(lookup("db.service.dc2").contains("SERVFAIL"));
    eventually(sites.client.http, "root", "PUT", "/v1/kv/home", "1");

    sites.far.process.signal(Signal::CONT).unwrap();
    await_text(
        sites.client.http,
        "root",
        path,
        r#""Address":"198.51.100.1""#,
    );
}

#[test]
fn a_server_needs_the_certificate_of_its_own_datacenter() {
    let sites = Sites::start("dc1", "");
    for agent in [&sites.home, &sites.client] {
        await_text(agent.http, "root", "/v1/kv/a?dc=dc2", "server.dc2.consul");
    }
    let far = sites.far_command.rpc();
    let cause = "the certificate of the server lacks the name server.dc2.consul, so it is not a \
                 server certificate; create one with `tribune tls cert create -server -dc=dc2 \
                 -domain=consul`";
    let expected = format!(
        "dc1 to dc2
  gossip:      ok
  port:        ok
  TLS name:    broken
    node1 to node1 at {far}: {cause}
  key:         not tested
  primary:     not tested
    dc2 does not answer requests
  token:       not tested
  replication: not used
dc2 to dc1
  gossip:      not tested
    cannot ask node1: {cause}
  port:        not tested
  TLS name:    not tested
  key:         not tested
  replication: not tested
Broken: TLS name from dc1 to dc2
"
    );
    assert_eq!(
        sites.command("why datacenter", "dc2").unwrap_err(),
        expected
    );
}

#[test]
fn a_secondary_copies_tokens_and_goes_on_without_the_primary() {
    let sites = Sites::start("dc2", SECONDARY);
    let home = sites.home.http;
    let far = sites.far.http;
    await_text(
        sites.client.http,
        "",
        "/v1/acl/replication?dc=dc2",
        r#""Running":true"#,
    );
    let policy = json!({ "Name": "kv", "Rules": r#"key_prefix "" { policy = "write" }"# });
    eventually(far, "root", "PUT", "/v1/acl/policy", &policy.to_string());
    sites
        .ask("GET", "/v1/acl/policy/name/kv", "")
        .good()
        .unwrap();
    let [global, deleted, local] = [(home, false), (far, false), (far, true)].map(|(at, local)| {
        let token = json!({ "Policies": [{ "Name": "kv" }], "Local": local });
        eventually(at, "root", "PUT", "/v1/acl/token", &token.to_string())
    });
    let write = |at, token: &Value| {
        send(
            at,
            token["SecretID"].as_str().unwrap(),
            "PUT",
            "/v1/kv/a",
            "",
        )
        .unwrap()
        .status
    };
    assert_eq!(
        [
            write(far, &deleted),
            write(home, &deleted),
            write(home, &local)
        ],
        [200, 200, 403]
    );
    let path = format!("/v1/acl/token/{}", deleted["AccessorID"].as_str().unwrap());
    eventually(home, "root", "DELETE", &path, "");
    await_text(far, "root", &path, "ACL not found");

    sites.home.process.pause().unwrap();
    assert_eq!(
        [&global, &local, &deleted].map(|token| write(far, token)),
        [200, 200, 403]
    );
    eventually(far, "root", "PUT", "/v1/acl/token", r#"{"Local":true}"#);
    let refused = send(far, "root", "PUT", "/v1/acl/policy", r#"{"Name":"late"}"#).unwrap();
    assert!(
        refused.text().contains(r#"primary datacenter "dc1""#),
        "{}",
        refused.text()
    );
}

#[test]
fn a_prepared_query_fails_over_with_its_hidden_token_and_survives_a_restore() {
    let sites = Sites::start("dc2", "");
    let client = sites.client.http;
    sites.register("dc2", 1, json!({}));
    let service = json!({ "Service": "db", "Failover": { "NearestN": 1 } });
    let [id, _] = [("open", "root"), ("closed", "")].map(|(name, token)| {
        let query = json!({ "Name": name, "Token": token, "Service": service });
        eventually(client, "root", "POST", "/v1/query", &query.to_string())["ID"].clone()
    });
    let path = format!("/v1/query/{}", id.as_str().unwrap());
    let reader = r#"{"Policies":[{"Name":"builtin/global-read-only"}]}"#;
    let reader = eventually(client, "root", "PUT", "/v1/acl/token", reader);
    let reader = reader["SecretID"].as_str().unwrap();
    assert_eq!(
        eventually(client, reader, "GET", &path, "")[0]["Token"],
        "<hidden>"
    );
    let renamed = json!({ "Template": { "Type": "name_prefix_match" }, "Service": service });
    for (token, method) in [("", "GET"), (reader, "PUT"), (reader, "DELETE")] {
        let answer = send(client, token, method, &path, &renamed.to_string()).unwrap();
        assert_eq!(answer.status, 403, "{method}");
    }

    let at = format!("-http-addr={client} -token=root saved");
    run(sites.folder.path(), &format!("snapshot save {at}"));
    sites.ask("DELETE", &path, "").good().unwrap();
    run(sites.folder.path(), &format!("snapshot restore {at}"));
    await_text(
        client,
        "",
        "/v1/query/open/execute",
        r#""Address":"198.51.100.1""#,
    );
    let closed = eventually(client, "", "GET", "/v1/query/closed/execute", "");
    assert_eq!(
        (&closed["Nodes"], &closed["Failovers"]),
        (&json!([]), &json!(1))
    );
    let found = sites.lookup("closed.query.consul SRV");
    assert!(found.contains("c6336401.addr.dc2.consul"), "{found}");

    sites.far.process.pause().unwrap();
    let silent = eventually(client, "", "GET", "/v1/query/open/execute", "");
    assert_eq!(
        (&silent["Nodes"], &silent["Datacenter"]),
        (&json!([]), &json!("dc1"))
    );
}
