//! The feed and the views of client agents, while servers fail.

use std::collections::BTreeSet;
use std::net::{Ipv4Addr, SocketAddr};
use std::os::unix::fs::PermissionsExt as _;

use serde_json::{Value, json};
use tokio::runtime::{Builder, Runtime};
use tribune_client::feed::Feed;
use tribune_client::{Client, Config, Token};
use tribune_testkit::http::{Answer, request};
use tribune_testkit::{Agent, AgentCommand, Signal, WAIT_MAX, wait_until, wait_until_equal};

use super::{Clients, resolve};
use crate::upgrades::copy_tree;
use crate::{program_path, stop, temp_dir};

/// Reads the feed with the Rust client.
pub struct Reader(Runtime, Feed);

impl Reader {
    pub fn new(http: SocketAddr, token: &str, topics: &[&str]) -> Reader {
        let config = Config {
            address: http.to_string(),
            token: Some(Token::new(token)),
            ..Config::default()
        };
        let feed = Feed::new(&Client::new(config).expect("a client"), topics);
        Reader(
            Builder::new_current_thread()
                .enable_all()
                .build()
                .expect("a runtime"),
            feed,
        )
    }

    pub fn with(self, change: impl FnOnce(Feed) -> Feed) -> Reader {
        Reader(self.0, change(self.1))
    }

    /// The next event but bookmarks, or the next error.
    pub fn event(&mut self) -> (String, Value) {
        let next = async {
            loop {
                match self.1.next_json().await {
                    Ok((name, _)) if name == "bookmark" => {}
                    Ok((name, data)) => return (name, serde_json::from_str(&data).expect("JSON")),
                    Err(error) => return ("error".to_owned(), json!({ "Name": error.status() })),
                }
            }
        };
        self.0
            .block_on(async { tokio::time::timeout(WAIT_MAX, next).await })
            .expect("an event")
    }

    /// So many events in few words.
    pub fn next(&mut self, count: usize) -> String {
        let words = |(name, data): (String, Value)| {
            let sign = if data["Deleted"] == true { "-" } else { "" };
            let detail = [&data["Name"], &data["Reason"]]
                .into_iter()
                .find(|it| !it.is_null());
            let detail = detail.map(|it| format!(" {sign}{}", it.to_string().trim_matches('"')));
            name + &detail.unwrap_or_default()
        };
        (0..count)
            .map(|_| words(self.event()))
            .collect::<Vec<_>>()
            .join(", ")
    }
}

pub fn instance(service: &str, last: u8) -> Value {
    let id = format!("{service}{last}");
    let service =
        json!({ "ID": id, "Service": service, "Address": format!("10.0.0.{last}"), "Port": last });
    json!({ "Node": "outside", "Address": "10.0.1.1", "Service": service })
}

fn register(agent: &Agent, service: &str, last: u8) {
    let body = instance(service, last).to_string();
    wait_until("a write", || {
        agent.put("/v1/catalog/register", &body).map(drop)
    })
    .expect("in time");
}

fn get(agent: &Agent, path: &str) -> Answer {
    request(agent.http, "GET", path, &[], None).expect(path)
}

#[test]
fn a_reader_gets_each_change_once_while_servers_are_killed() {
    let mut clients = Clients::start(1);
    let mut reader = Reader::new(clients.agents[0].http, "", &["service:WEB", "kv:a/"]);
    assert_eq!(reader.next(2), "reset start, ready");
    for round in 0..3 {
        register(&clients.agents[0], "other", round);
        clients.cluster.restart(round.into());
        register(&clients.agents[0], "web", round);
        let (name, data) = reader.event();
        // A server that has just started has no journal.
        if name == "reset" {
            assert_eq!(data["Reason"], "too-old");
            assert!(
                reader
                    .next(usize::from(round) + 2)
                    .ends_with(&format!("web{round}, ready"))
            );
        } else {
            assert_eq!(
                data["After"]["Service"]["ID"],
                format!("web{round}"),
                "{name}"
            );
        }
        clients.cluster.wait_for_all();
    }
    let set = |key| json!({ "KV": { "Verb": "set", "Key": key, "Value": "MQ==" } });
    clients.agents[0]
        .put(
            "/v1/txn",
            &json!([set("a/1"), set("b"), set("a/2")]).to_string(),
        )
        .expect("done");
    assert_eq!(reader.event().1["More"], true);
    for server in &clients.cluster.agents {
        let other = Reader::new(server.http, "", &["kv:a/"]);
        assert_eq!(
            other.with(|feed| feed.after(reader.1.last_id())).next(1),
            "key a/2"
        );
    }
    assert_eq!(reader.next(1), "key a/2");

    let filtered = Reader::new(clients.agents[0].http, "", &["services"]);
    let mut filtered = filtered.with(|it| {
        it.option("filter", "Service.Port == 2")
            .option("values", "both")
    });
    assert_eq!(
        filtered.next(4),
        "reset start, instance other2, instance web2, ready"
    );
    let mut moved = instance("web", 2);
    moved["Service"]["Port"] = 3.into();
    clients.agents[0]
        .put("/v1/catalog/register", &moved.to_string())
        .expect("done");
    let (_, change) = filtered.event();
    assert_eq!(
        (&change["Deleted"], &change["Before"]["Service"]["Port"]),
        (&json!(true), &json!(2))
    );
}

#[test]
fn a_reader_that_does_not_read_is_reset() {
    let agent = AgentCommand::dev(program_path()).start().expect("an agent");
    let mut reader = Reader::new(agent.http, "", &["kv:"]);
    assert_eq!(reader.next(2), "reset start, ready");
    for round in 0..120 {
        agent
            .put("/v1/kv/large", &format!("{round}{}", "v".repeat(500_000)))
            .expect("written");
    }
    let before_reset = (0..120)
        .take_while(|_| reader.next(1) != "reset too-old")
        .count();
    assert!(before_reset < 120);
    assert_eq!(reader.next(2), "key large, ready");
}

#[test]
fn a_reader_with_a_later_position_keeps_no_change_from_others() {
    let agent = AgentCommand::dev(program_path()).start().expect("an agent");
    let mut other = Reader::new(agent.http, "", &["nodes"]);
    while other.event().0 != "ready" {}
    let id = format!("999999{}", other.1.last_id());
    let mut ahead = Reader::new(agent.http, "", &["kv:"]).with(|feed| feed.after(id));
    assert_eq!(
        ahead.0.block_on(ahead.1.next_json()).expect("an event").0,
        "bookmark"
    );
    let mut reader = Reader::new(agent.http, "", &["kv:"]);
    assert_eq!(reader.next(2), "reset start, ready");
    agent.put("/v1/kv/a", "1").expect("written");
    assert_eq!(reader.next(1), "key a");
}

#[test]
fn a_view_shows_own_writes_and_outlasts_servers_and_a_restart() {
    let mut clients = Clients::start(1);
    let agent = &clients.agents[0];
    let path = "/v1/health/service/web?stale";
    for round in 1..=30 {
        register(agent, "web", round);
        agent
            .put("/v1/kv/key", &round.to_string())
            .expect("written");
        let own = get(agent, path);
        let of_leader = get(agent, "/v1/health/service/web");
        assert_eq!(
            (own.text(), own.index()),
            (of_leader.text(), of_leader.index())
        );
        assert_eq!(
            agent.get("/v1/kv/key?stale&raw").expect("read"),
            round.to_string()
        );
    }
    let waiting =
        crate::agent::shutdown::ask(agent, &format!("{path}&index={}", get(agent, path).index()));
    register(&clients.cluster.agents[0], "web", 31);
    assert!(
        waiting
            .join()
            .expect("it ends")
            .expect("an answer")
            .text()
            .contains("web31")
    );

    // Only the view has this instance: nobody has read it.
    register(agent, "web", 32);
    let has_it = || Ok(agent.get("/v1/catalog/service/web?stale&tag=none")? == "[]");
    wait_until_equal("the view is current", &true, has_it).expect("in time");
    clients.cluster.agents.clear();
    assert_eq!(agent.get("/v1/kv/key?cached&raw").expect("read"), "30");
    stop(clients.agents.remove(0));
    let file = clients.data_of(0).join("views.bin");
    assert_eq!(
        file.metadata().expect("saved").permissions().mode() & 0o777,
        0o600
    );
    // No server returns, so two of the requests below wait for this whole time.
    let impatient = clients.commands[0]
        .clone()
        .config(r#"performance { rpc_hold_timeout = "1s" }"#);
    let mut again = impatient.spawn().expect("it starts");
    wait_until("its API", || {
        again
            .process
            .check_running()
            .and(again.get("/v1/agent/self"))
            .map(drop)
    })
    .expect("in time");
    let old = get(
        &again,
        "/v1/health/service/web?cached&filter=Service.Port==32",
    );
    assert!(old.text().contains("web32") && old.header("X-Consul-LastContact") != Some("0"));
    assert!(
        !resolve(clients.commands[0].dns(), "web.service.consul")
            .expect("found")
            .is_empty()
    );
    assert_eq!(
        get(&again, "/v1/kv/key?stale").status,
        500,
        "keys stay in memory"
    );
    let unknown = get(&again, "/v1/health/service/db?stale").text();
    assert!(
        unknown.contains("No cluster leader") && unknown.contains("keeper = true"),
        "{unknown}"
    );
}

#[test]
fn a_view_has_all_changes_after_its_agent_stood_still() {
    let clients = Clients::start(1);
    let agent = &clients.agents[0];
    let server = &clients.cluster.agents[0];
    let write = |number| server.put(&format!("/v1/kv/a/{number}"), &"v".repeat(40_000));
    let keys = || Ok(agent.get("/v1/kv/a/?keys&stale")?.matches("a/").count());
    write(0).expect("written");
    wait_until_equal("the view", &1, keys).expect("in time");
    agent.process.pause().expect("stopped");
    // More than the buffers of the connection take.
    (1..200).for_each(|number| drop(write(number).expect("written")));
    agent.process.signal(Signal::CONT).expect("continued");
    wait_until_equal("the view is current", &200, keys).expect("in time");
}

#[test]
fn without_servers_an_agent_gets_a_service_that_it_never_asked_for_from_keepers() {
    let mut clients = Clients::prepare(6);
    for command in &mut clients.commands[..3] {
        *command = command.clone().config("keeper = true");
    }
    clients.restart();
    let services = ["web", "db", "cache", "mail"];
    (1..)
        .zip(services)
        .for_each(|(last, service)| register(&clients.agents[0], service, last));
    for agent in &clients.agents {
        let members = || Ok(agent.get("/v1/agent/members")?.matches("\"Addr\"").count());
        wait_until_equal("the pool", &9, members).expect("in time");
    }
    // Five services with that of the servers, and two keepers for each.
    let held = |agent: &Agent| crate::agent::shutdown::gauge(agent, "", "keeper.services");
    let all_held = || Ok(clients.agents[..3].iter().map(held).sum::<usize>());
    wait_until_equal("the keepers hold their shares", &10, all_held).expect("in time");
    let has_notes =
        || Ok((3..6).all(|agent| clients.data_of(agent).join("keeper-note.bin").exists()));
    wait_until_equal("the notes", &true, has_notes).expect("in time");
    let saved = || {
        let file = std::fs::read(clients.data_of(3).join("keepers.bin"))?;
        Ok(String::from_utf8_lossy(&file).matches("client").count())
    };
    wait_until_equal("the saved keepers", &3, saved).expect("in time");
    clients.cluster.agents.clear();
    clients.agents.remove(0).process.kill();
    for (last, service) in (1..).zip(services) {
        let found = resolve(
            clients.commands[4].dns(),
            &format!("{service}.service.consul"),
        );
        assert_eq!(found.expect(service), [Ipv4Addr::new(10, 0, 0, last)]);
        let answer = get(
            &clients.agents[4],
            &format!("/v1/health/service/{service}?stale"),
        );
        assert!(
            answer.text().contains(&format!("{service}{last}")),
            "{}",
            answer.text()
        );
        assert_eq!(answer.header("X-Consul-KnownLeader"), Some("false"));
        assert_ne!(answer.header("X-Consul-LastContact"), Some("0"));
    }
    assert_eq!(
        get(&clients.agents[4], "/v1/health/service/none?stale").status,
        500
    );

    // It leaves the pool, and then knows only the addresses of the servers.
    stop(clients.agents.remove(2));
    let again = clients.commands[3].spawn().expect("it starts");
    let found = || {
        Ok(again
            .get("/v1/health/service/mail?cached")?
            .contains("mail4"))
    };
    wait_until_equal("after a restart", &true, found).expect("in time");
}

#[test]
#[ignore = "restarts the only server four times, and waits for a client agent each time"]
fn views_and_readers_follow_a_server_that_starts_from_an_older_disk() {
    // With many new writes, the server has reused the lost indexes before the agent returns.
    for new_writes in [0, 100] {
        let folder = temp_dir();
        let data = folder.path().join("server");
        let image = folder.path().join("image");
        let command = AgentCommand::server(program_path(), &data);
        let server = command.start().expect("a server");
        let servers = std::slice::from_ref(&command);
        let client =
            AgentCommand::client(program_path(), "client", &folder.path().join("c"), servers);
        let dns = client.dns();
        let client = client.start().expect("a client agent");
        register(&server, "web", 1);
        stop(server);
        copy_tree(&data, &image);

        let server = command.start().expect("a server");
        (0..40).for_each(|number| register(&server, "other", number));
        register(&server, "web", 2);
        let last_bytes = || {
            let addresses = resolve(dns, "web.service.consul")?;
            Ok(addresses
                .iter()
                .map(|address| address.octets()[3])
                .collect::<BTreeSet<u8>>())
        };
        wait_until_equal("the view", &BTreeSet::from([1, 2]), last_bytes).expect("in time");
        let mut reader = Reader::new(client.http, "", &["service:web"]);
        assert_eq!(
            reader.next(4),
            "reset start, instance web1, instance web2, ready"
        );

        client.process.pause().expect("stopped");
        stop(server);
        std::fs::remove_dir_all(&data).expect("removed");
        std::fs::rename(&image, &data).expect("renamed");
        let server = command.start().expect("a server");
        register(&server, "web", 3);
        (0..new_writes).for_each(|number| register(&server, "other", number));
        client.process.signal(Signal::CONT).expect("continued");

        assert_eq!(reader.event().0, "reset");
        assert_eq!(reader.next(3), "instance web1, instance web3, ready");
        wait_until_equal("the view", &BTreeSet::from([1, 3]), last_bytes).expect("in time");
        register(&server, "web", 4);
        assert_eq!(reader.next(1), "instance web4");
        wait_until_equal("the view", &BTreeSet::from([1, 3, 4]), last_bytes).expect("in time");
    }
}
