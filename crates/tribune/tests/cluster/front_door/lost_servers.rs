//! Front doors keep their routes while rebuilt servers wait for a backup.

use std::net::SocketAddr;
use std::path::Path;

use serde_json::{Value, json};
use tempfile::TempDir;
use tribune_testkit::{Agent, AgentCommand, Process, wait_until, wait_until_equal};

use super::{await_answer, get, instance, new_address, run, start_lb};
use crate::{program_path, server, stop, temp_dir};

const MANAGEMENT_TOKEN: &str = "3b1c4a52-52d8-4b0e-9d55-0d6a6f0f7c21";
const NEW_CLUSTER_WARNING: &str = "cannot find, because the servers have formed a new cluster";

/// A server with access control. Like a server from `tribune setup`, it knows the management token
/// again after the loss of its data.
struct Site {
    directory: TempDir,
    command: AgentCommand,
    server: Agent,
}

impl Site {
    /// Starts the server, with a service that has a tag and one that the front door's settings
    /// name.
    fn start() -> Site {
        let directory = temp_dir();
        let command = server(&directory.path().join("server")).config(&acl_block());
        let site = Site {
            server: command.start().expect("the server starts"),
            directory,
            command,
        };
        site.register("tagged", &["urlprefix-/tagged"]);
        site.register("named", &[]);
        site
    }

    fn lose_data(self, during_outage: impl FnOnce()) -> Site {
        self.server.process.kill();
        during_outage();
        std::fs::remove_dir_all(self.directory.path().join("server")).expect("the data");
        Site {
            server: self.command.start().expect("the server starts again"),
            ..self
        }
    }

    /// Registers a service that no agent would register again.
    fn register(&self, name: &'static str, tags: &[&str]) {
        let service = json!({ "Service": name, "Port": instance(name), "Tags": tags });
        let node = json!({ "Node": name, "Address": "127.0.0.1", "Service": service });
        let path = format!("/v1/catalog/register?token={MANAGEMENT_TOKEN}");
        let write = || self.server.put(&path, &node.to_string()).map(drop);
        wait_until("a registration", write).expect("a leader");
    }

    fn snapshot(&self, action: &str) {
        let (code, output) = run(&[
            "snapshot",
            action,
            &format!("-http-addr={}", self.server.http),
            &format!("-token={MANAGEMENT_TOKEN}"),
            &self.directory.path().join("backup").to_string_lossy(),
        ]);
        assert_eq!(code, Some(0), "{output}");
    }

    /// Creates a token that the server loses with its data.
    fn create_token(&self) -> &'static str {
        let secret = "8e0f6f0c-7d0b-4a53-b0c4-51f3d1f0a9b7";
        let token = json!({ "SecretID": secret, "Policies": [{ "Name": "global-management" }] });
        let path = format!("/v1/acl/token?token={MANAGEMENT_TOKEN}");
        self.server.put(&path, &token.to_string()).expect("a token");
        secret
    }

    fn start_lb(&self, address: SocketAddr, token: &str, data_dir: &Path) -> Process {
        let file = self.directory.path().join("front-door.hcl");
        std::fs::write(&file, front_door_block(address)).expect("the file");
        let flags = [
            format!("-config-file={}", file.display()),
            format!("-data-dir={}", data_dir.display()),
            format!("-token={token}"),
        ];
        start_lb(self.server.http, &flags.each_ref().map(String::as_str))
    }
}

fn acl_block() -> String {
    let tokens = ["initial_management", "agent", "dns"];
    let tokens = tokens.map(|name| format!("{name} = {MANAGEMENT_TOKEN:?}"));
    let tokens = tokens.join(", ");
    format!(r#"acl {{ enabled = true, default_policy = "deny", tokens {{ {tokens} }} }}"#)
}

fn front_door_block(address: SocketAddr) -> String {
    let routes = r#"routes = [{ path = "/named", service = "named" }]"#;
    format!(r#"load_balancer {{ listen = "{address}", routes_from_tags = true, {routes} }}"#)
}

#[track_caller]
fn await_route(address: SocketAddr, name: &str) {
    await_answer(address, &format!("/{name}"), &format!("{name} /{name}"));
}

#[track_caller]
fn assert_served(address: SocketAddr, names: &[&str]) {
    for name in names {
        let answer = get(address, &format!("/{name}")).expect("a response");
        assert_eq!(answer, format!("{name} /{name}"));
    }
}

/// Waits until a query has failed. A query that misses the outage blocks at an index of the old
/// cluster, and so does not see the new one for minutes.
fn await_outage(lb: &mut Process) {
    lb.wait_for_log("cannot read its instances")
        .expect("a warning");
}

/// Waits until the front door has read the new cluster, for its tags and for its own routes.
fn await_doubts(front_door: &mut Process) {
    front_door
        .wait_for_log(NEW_CLUSTER_WARNING)
        .expect("a warning");
    front_door
        .wait_for_log("error=\"the servers have formed a new cluster")
        .expect("a warning");
}

#[test]
fn a_front_door_in_an_agent_keeps_its_routes_until_the_backup_is_restored() {
    let site = Site::start();
    let address = new_address();
    let data_dir = temp_dir();
    let servers = [site.command.clone()];
    let client = AgentCommand::client(program_path(), "edge", data_dir.path(), &servers)
        .config(&acl_block())
        .config(&front_door_block(address));
    let mut client = client.start().expect("the client agent starts");
    site.snapshot("save");
    site.register("recent", &["urlprefix-/recent"]);
    await_route(address, "recent");
    assert_served(address, &["tagged", "named"]);

    let site = site.lose_data(|| {});
    await_doubts(&mut client.process);
    site.register("fresh", &["urlprefix-/fresh"]);
    await_route(address, "fresh");
    assert_served(address, &["tagged", "named", "recent"]);

    site.snapshot("restore");
    let log = "takes all its routes from the catalog again";
    client.process.wait_for_log(log).expect("the restore");
    assert_served(address, &["tagged", "named"]);
    let path = format!("/v1/agent/load-balancers/routes?token={MANAGEMENT_TOKEN}");
    // The route from the settings has a query of its own, which notices the restore separately.
    wait_until("no route reports the new cluster", || {
        let routes = client.get(&path)?;
        anyhow::ensure!(!routes.contains("new cluster"), "{routes}");
        Ok(())
    })
    .expect("the restore");
    stop(client);
}

#[test]
fn a_separate_front_door_keeps_its_routes_although_the_new_cluster_refuses_its_token() {
    let site = Site::start();
    let address = new_address();
    let data_dir = temp_dir();
    let token = site.create_token();
    site.snapshot("save");
    let mut lb = site.start_lb(address, token, data_dir.path());
    assert_served(address, &["tagged", "named"]);

    let site = site.lose_data(|| await_outage(&mut lb));
    await_doubts(&mut lb);
    assert_served(address, &["tagged", "named"]);
    lb.interrupt().expect("an orderly end");
    let mut lb = site.start_lb(address, token, data_dir.path());
    await_doubts(&mut lb);
    assert_served(address, &["tagged", "named"]);

    site.snapshot("restore");
    site.register("fresh", &["urlprefix-/fresh"]);
    await_route(address, "fresh");
    assert_served(address, &["tagged", "named"]);
}

#[test]
fn a_new_cluster_can_take_back_what_it_has_listed_while_older_services_are_kept() {
    let site = Site::start();
    let address = new_address();
    let data_dir = temp_dir();
    let token = site.create_token();
    let mut lb = site.start_lb(address, token, data_dir.path());
    assert_served(address, &["tagged", "named"]);
    let site = site.lose_data(|| await_outage(&mut lb));
    await_doubts(&mut lb);

    site.register("fresh", &["urlprefix-/fresh"]);
    site.create_token();
    await_route(address, "fresh");
    let own_token = site
        .server
        .get(&format!("/v1/acl/token/self?token={token}"));
    let own_token: Value = serde_json::from_str(&own_token.expect("the token")).expect("JSON");
    let (code, output) = run(&[
        "acl",
        "token",
        "delete",
        &format!("-accessor-id={}", own_token["AccessorID"].as_str().unwrap()),
        &format!("-http-addr={}", site.server.http),
        &format!("-token={MANAGEMENT_TOKEN}"),
    ]);
    assert_eq!(code, Some(0), "{output}");
    await_answer(address, "/fresh", "404");
    assert_served(address, &["tagged"]);
}

#[test]
#[ignore = "needs twenty seconds, until the front door has asked again and saved the answer"]
fn a_front_door_learns_its_cluster_once_the_agent_can_name_it() {
    let mut site = Site::start();
    let blocked = r#"http_config { block_endpoints = ["/v1/status/cluster"] }"#;
    let like_earlier_version = site.command.clone().config(blocked);
    stop(site.server);
    site.server = like_earlier_version.start().expect("the server starts");
    let address = new_address();
    let data_dir = temp_dir();
    let mut lb = site.start_lb(address, MANAGEMENT_TOKEN, data_dir.path());
    await_route(address, "tagged");

    stop(site.server);
    site.server = site.command.start().expect("the server starts again");
    let name = format!("front-door/{}-{}.json", address.ip(), address.port());
    let has_saved_origin = || {
        let saved: Value = serde_json::from_slice(&std::fs::read(data_dir.path().join(&name))?)?;
        Ok(saved["tagged"]["origin"].is_string())
    };
    wait_until_equal("the saved origin", &true, has_saved_origin).expect("another question");

    let _site = site.lose_data(|| {});
    lb.wait_for_log(NEW_CLUSTER_WARNING).expect("a warning");
    assert_served(address, &["tagged"]);
}

#[test]
fn deleting_the_saved_routes_accepts_the_new_cluster() {
    let site = Site::start();
    let address = new_address();
    let data_dir = temp_dir();
    let mut lb = site.start_lb(address, MANAGEMENT_TOKEN, data_dir.path());
    assert_served(address, &["tagged", "named"]);
    let site = site.lose_data(|| await_outage(&mut lb));
    await_doubts(&mut lb);
    lb.interrupt().expect("an orderly end");

    site.register("fresh", &["urlprefix-/fresh"]);
    let mut lb = site.start_lb(address, MANAGEMENT_TOKEN, data_dir.path());
    await_route(address, "fresh");
    assert_served(address, &["tagged", "named"]);
    lb.interrupt().expect("an orderly end");

    std::fs::remove_dir_all(data_dir.path().join("front-door")).expect("the saved routes");
    let _lb = site.start_lb(address, MANAGEMENT_TOKEN, data_dir.path());
    await_route(address, "fresh");
    assert_eq!(get(address, "/tagged").expect("a response"), "404");
    assert_eq!(get(address, "/named").expect("a response"), "503");
}
