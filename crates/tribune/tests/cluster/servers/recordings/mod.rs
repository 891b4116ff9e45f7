//! Plays recordings of real Consul clusters: agents are killed, come back and leave, and the others
//! must answer as recorded. Each agent has a loopback address of its own, with the default ports.
//!
//! A recording is a transcript with an agent before each request. `L` leads, `F` and `G` are other
//! servers; `@roles` says which ones. Where Tribune differs, `-` has Consul's lines, `+` has
//! Tribune's lines, and `#` the reason; [`expected`] has what differs everywhere.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;

use anyhow::{Context, ensure};
use regex::{Captures, Regex};
use tempfile::TempDir;
use tribune_testkit::recording::{Bindings, Client, Request, Transcript, compare};
use tribune_testkit::{Agent, AgentCommand, wait_until, wait_until_equal};

use crate::program_path;

/// These settings suit a recording with many requests that find no leader. Each request waits for
/// a leader only briefly, which suffices for the fastest elections.
const SHORT_TIMEOUTS: &str = r#"performance { raft_multiplier = 1 rpc_hold_timeout = "1500ms" }"#;

/// These settings suit a recording that always has a quorum. Its writes are sent once, so they must
/// outlast an election on a busy machine. A transfer of leadership fails after three election
/// timeouts.
const LONG_TIMEOUTS: &str = r#"performance { raft_multiplier = 3 rpc_hold_timeout = "20s" }"#;

/// What Tribune answers instead of a recorded text, given as an expression.
const DIFFERENCES: &[(&str, &str)] = &[
    // Consul puts it before the error of another server. Clients cope without it, since a single
    // server answers so.
    ("rpc error making call: ", ""),
    // A request waits for the next leader, and the error says that there is none, and why.
    (
        "rpc error getting client: .*: connection refused",
        "No cluster leader<value>",
    ),
    // The tag `build` also has the commit and the name of the program.
    (r"1\.23\.0:", "1.23.0<value>tribune"),
];

#[test]
#[ignore = "a long wait: needs most of a minute, and loopback addresses besides 127.0.0.1"]
fn client_agents_and_leaders_fail_as_recorded() {
    Player::start(0, 3, 2, SHORT_TIMEOUTS).play(include_str!("basic.txt"));
}

#[test]
#[ignore = "a long wait: needs fifteen seconds, and loopback addresses besides 127.0.0.1"]
fn servers_leave_as_recorded() {
    Player::start(1, 5, 0, LONG_TIMEOUTS).play(include_str!("leave.txt"));
}

/// A cluster that plays a recording.
struct Player {
    /// By the names of their nodes.
    commands: BTreeMap<String, AgentCommand>,
    running: BTreeMap<String, Agent>,
    /// The nodes with the roles `L`, `F` and `G`.
    roles: BTreeMap<String, String>,
    /// The first three bytes of all addresses, which are `127.0.0.` in the recordings.
    subnet: String,
    bindings: Bindings,
    data: TempDir,
}

impl Player {
    /// Starts servers `s1`, `s2` and so on, and client agents `c1`, `c2` and so on. The last byte
    /// of the address counts all of them. Each cluster of this process has another `number`.
    fn start(number: u32, servers: usize, clients: usize, config: &str) -> Player {
        let data = tempfile::tempdir().expect("a directory");
        // Other processes may play at the same time.
        let [.., high, low] = (std::process::id() * 2 + number).to_be_bytes();
        let subnet = format!("127.{}.{low}.", high | 128);
        let place = |command: AgentCommand, at: usize| {
            let address: Ipv4Addr = format!("{subnet}{at}").parse().expect("an address");
            command.on_address(address).config(config)
        };
        let path = |name: &str| data.path().join(name);
        let server = |at: usize| {
            let name = format!("s{at}");
            place(
                AgentCommand::server(program_path(), &path(&name)).arg(format!("-node={name}")),
                at,
            )
        };
        let server_commands = AgentCommand::form_cluster((1..=servers).map(server).collect());
        let client = |at: usize| {
            let name = format!("c{at}");
            let client =
                AgentCommand::client(program_path(), &name, &path(&name), &server_commands);
            (name, place(client, servers + at))
        };
        let client_commands = (1..=clients).map(client);
        let named = (1..)
            .map(|at| format!("s{at}"))
            .zip(server_commands.iter().cloned());
        let commands: BTreeMap<String, AgentCommand> = named.chain(client_commands).collect();
        let spawned = commands
            .iter()
            .map(|(name, command)| (name.clone(), command.spawn()));
        let spawned = spawned.map(|(name, agent)| (name, agent.expect("the agent starts")));
        let mut running: BTreeMap<String, Agent> = spawned.collect();
        for agent in running.values_mut() {
            agent.wait_until_ready().expect("ready");
            let all_alive = wait_until_equal("the living members", &commands.len(), || {
                Ok(agent
                    .get("/v1/agent/members")?
                    .matches("\"Status\":1")
                    .count())
            });
            all_alive.expect("in time");
        }
        let all_vote = wait_until_equal("the voters", &servers, || {
            let members = running["s1"].get("/v1/operator/raft/configuration")?;
            Ok(members.matches("\"Voter\":true").count())
        });
        all_vote.expect("in time");
        // With this name, the commands print what Consul prints.
        std::os::unix::fs::symlink(program_path(), data.path().join("consul")).expect("a link");
        let roles = BTreeMap::new();
        let bindings = Bindings::default();
        Player {
            commands,
            running,
            roles,
            subnet,
            bindings,
            data,
        }
    }

    fn play(&mut self, recording: &str) {
        let step = Regex::new(r"(?m)^> (\S+) (.+)$").expect("an expression");
        for block in recording.split("\n\n") {
            if let Some(roles) = block.strip_prefix("@roles ") {
                self.assign(roles);
            }
            let Some(found) = step.captures(block) else {
                continue;
            };
            let named = |text: &str| self.with_own_names(text);
            match (&found[1], named(&found[2])) {
                ("kill", agent) => self.running.remove(&agent).expect("it runs").process.kill(),
                ("start", agent) => {
                    let started = self.commands[&agent].start().expect("it starts");
                    self.running.insert(agent, started);
                }
                // Instead, each read is repeated until the change is there.
                ("wait", _) => {}
                (agent, _) => {
                    let request = format!("> {}", &found[2]);
                    let agent = named(agent);
                    let block = block.replacen(&found[0], &request, 1);
                    self.exchange(&agent, &expected(&named(&block)));
                }
            }
        }
    }

    /// Sends the request of a transcript to an agent and compares the answer.
    fn exchange(&mut self, agent: &str, transcript: &str) {
        let command = &self.commands[agent];
        let http = command.http();
        let dns = command.dns();
        let folder = self.data.path().to_owned();
        let client = Client {
            http,
            dns,
            program: self.data.path().join("consul"),
            folder,
        };
        let transcript = Transcript::parse(agent, transcript).expect("a transcript");
        let [exchange] = &transcript.exchanges[..] else {
            panic!("one exchange")
        };
        let title = format!("{agent} {}", exchange.request.title());
        let (request, _) = exchange.request.filled(&self.bindings);
        let mut look = || {
            let differences = compare(exchange, &client.send(&request), &mut self.bindings);
            if !differences.is_empty() {
                // A busy machine may have caused an election. This fails if `L` is gone.
                let _ = self.transfer_leadership();
            }
            ensure!(differences.is_empty(), "{}", differences.join("\n"));
            Ok(())
        };
        let is_write = matches!(&request, Request::Http { method, .. } if method != "GET");
        let result = if is_write {
            look()
        } else {
            wait_until(&title, look).map(drop)
        };
        result.expect(&title);
    }

    /// A recorded text with the names and addresses of this cluster.
    fn with_own_names(&self, text: &str) -> String {
        let text = text.replace("127.0.0.", &self.subnet);
        let role = Regex::new(r"<([LFG])>|\b([LFG])\b").expect("an expression");
        let actual_address = |found: &Captures<'_>| match found.get(1) {
            Some(role) => self.commands[&self.roles[role.as_str()]]
                .http()
                .ip()
                .to_string(),
            None => self.roles[&found[2]].clone(),
        };
        role.replace_all(&text, actual_address).into_owned()
    }

    /// Gives servers their roles: `L=s2 F=s1`. Waits until `L` leads.
    fn assign(&mut self, roles: &str) {
        let role = |role: &str| {
            role.split_once('=')
                .map(|(a, b)| (a.to_owned(), b.to_owned()))
        };
        self.roles = roles.split_whitespace().filter_map(role).collect();
        wait_until("L leads", || self.transfer_leadership()).expect(roles);
    }

    /// Makes `L` the leader, unless it leads already.
    fn transfer_leadership(&self) -> anyhow::Result<()> {
        let next = &self.roles["L"];
        let agent = self.running.get(next).context("it was killed")?;
        let address = format!("\"{}\"", self.commands[next].rpc());
        if agent.get("/v1/status/leader")? != address {
            let itself = agent.get("/v1/agent/self")?;
            let id = itself
                .split("\"NodeID\":\"")
                .nth(1)
                .and_then(|rest| rest.split('"').next());
            let id = id.context("the agent has no id")?;
            agent.put(&format!("/v1/operator/raft/transfer-leader?id={id}"), "")?;
        }
        ensure!(agent.get("/v1/status/leader")? == address);
        Ok(())
    }
}

/// A recorded exchange with the answer of Tribune.
fn expected(recorded: &str) -> String {
    let mut text = String::from("! sorted\n");
    for line in recorded.lines().filter(|line| !line.starts_with('-')) {
        let line = line
            .strip_prefix('+')
            .map_or(line.to_owned(), |rest| format!("<{rest}"));
        text.push_str(&line);
        text.push('\n');
    }
    for (recorded, ours) in DIFFERENCES {
        text = Regex::new(recorded)
            .expect("an expression")
            .replace_all(&text, *ours)
            .into_owned();
    }
    text
}
