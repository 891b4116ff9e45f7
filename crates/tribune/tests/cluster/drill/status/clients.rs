//! The independent clients. Each repeats one request, and remembers whether it works. None of them
//! knows about faults, or asks Tribune whether it should work.

use std::net::{Ipv4Addr, SocketAddr};
use std::ops::Range;
use std::sync::mpsc::{self, Receiver, RecvTimeoutError, SyncSender};
use std::sync::{Arc, Mutex};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use serde_json::{Value, json};
use tribune_testkit::http::request_within;
use tribune_testkit::recording::dig;

use super::cluster::{
    AGENT_DOOR, CLIENT_AGENTS, Cluster, DNS_PORT, DOOR_PORT, HTTP_PORT, Host, Program, Role,
    SERVERS, STANDALONE_DOOR, Token,
};
use super::services::{CALLED, CALLER_HOST, PUBLIC_SERVICES, UPSTREAM_PORT};

/// The pause between two requests of a client.
const PAUSE: Duration = Duration::from_millis(500);
const TIMEOUT: Duration = Duration::from_secs(3);
/// A client works again after this many successes in a row. So a client that loses every second or
/// third request keeps failing.
const SUCCESSES_TO_RECOVER: u32 = 4;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Request {
    Dns(&'static str),
    ApiRead(&'static str),
    ApiWrite,
    FrontDoor(&'static str),
    Mesh(&'static str),
}

/// A request, and the host that serves it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Client {
    pub request: Request,
    pub host: Host,
}

impl Client {
    fn all() -> Vec<Client> {
        let mut clients = Vec::new();
        let mut add = |request, host| clients.push(Client { request, host });
        let users_of_agents = CLIENT_AGENTS.into_iter().chain([SERVERS[0]]);
        for (host, service) in users_of_agents.zip(PUBLIC_SERVICES.into_iter().cycle()) {
            add(Request::Dns(service), host);
            add(Request::ApiRead(service), host);
            add(Request::ApiWrite, host);
        }
        for service in PUBLIC_SERVICES {
            add(Request::FrontDoor(service), AGENT_DOOR);
            add(Request::FrontDoor(service), STANDALONE_DOOR);
        }
        add(Request::Mesh(CALLED), CALLER_HOST);
        clients
    }

    pub fn service(self) -> Option<&'static str> {
        match self.request {
            Request::Dns(service)
            | Request::ApiRead(service)
            | Request::FrontDoor(service)
            | Request::Mesh(service) => Some(service),
            Request::ApiWrite => None,
        }
    }

    /// True if `program` is the agent or the balancer to which this client connects.
    pub fn is_served_by(self, program: &Program) -> bool {
        let role = match self.request {
            Request::Mesh(_) => return false,
            Request::FrontDoor(_) if self.host == STANDALONE_DOOR => Role::Balancer,
            _ => Role::Agent,
        };
        program.host == self.host && program.role == role
    }

    pub fn name(self) -> String {
        let request = match self.request {
            Request::Dns(service) => format!("dns({service})"),
            Request::ApiRead(service) => format!("read({service})"),
            Request::ApiWrite => "write".to_owned(),
            Request::FrontDoor(service) => format!("door({service})"),
            Request::Mesh(service) => format!("mesh({service})"),
        };
        format!("{request}@{}", self.host.node())
    }

    fn attempt(self, token: &str) -> Result<()> {
        let headers = [("X-Consul-Token".to_owned(), token.to_owned())];
        let api = self.host.port(HTTP_PORT);
        match self.request {
            Request::Dns(service) => {
                let question = format!("{service}.service.consul A");
                let answer = dig(self.host.port(DNS_PORT), &question)?;
                let has_address = answer.iter().any(|line| line.contains(" IN A "));
                ensure!(has_address, "{}", answer.join("; "));
            }
            Request::ApiRead(service) => {
                let path = format!("/v1/health/service/{service}?passing");
                let answer = request_within(TIMEOUT, api, "GET", &path, &headers, None)?;
                let instances: Vec<Value> = serde_json::from_str(&answer.good()?)?;
                ensure!(!instances.is_empty(), "no healthy instance");
            }
            Request::ApiWrite => {
                let path = format!("/v1/kv/clients/{}", self.host.node());
                let value = format!("{:?}", Instant::now());
                request_within(TIMEOUT, api, "PUT", &path, &headers, Some(&value))?.good()?;
            }
            Request::FrontDoor(service) => fetch_page(self.host.port(DOOR_PORT), service)?,
            Request::Mesh(service) => {
                fetch_page((Ipv4Addr::LOCALHOST, UPSTREAM_PORT).into(), service)?;
            }
        }
        Ok(())
    }
}

fn fetch_page(from: SocketAddr, service: &str) -> Result<()> {
    let path = format!("/{service}");
    let page = request_within(TIMEOUT, from, "GET", &path, &[], None)?.good()?;
    ensure!(page == service, "the wrong page: {page}");
    Ok(())
}

/// The failures of a client since it last worked.
#[derive(Clone, Debug)]
pub struct Failing {
    pub client: Client,
    /// When the first and the last request failed.
    pub first: Instant,
    pub last: Instant,
    /// When that last request was sent.
    pub last_began: Instant,
    pub count: u32,
    pub last_error: String,
}

impl Failing {
    pub fn duration(&self) -> Duration {
        self.last - self.first
    }
}

#[derive(Default)]
struct History {
    failing: Option<Failing>,
    successes_in_a_row: u32,
    last_failure: Option<Instant>,
}

impl History {
    fn add(&mut self, client: Client, time: Range<Instant>, outcome: Result<()>) {
        let Err(error) = outcome else {
            self.successes_in_a_row += 1;
            if self.successes_in_a_row >= SUCCESSES_TO_RECOVER {
                self.failing = None;
            }
            return;
        };
        self.successes_in_a_row = 0;
        self.last_failure = Some(time.end);
        let earlier = self.failing.take();
        self.failing = Some(Failing {
            client,
            first: earlier.as_ref().map_or(time.end, |failing| failing.first),
            last: time.end,
            last_began: time.start,
            count: earlier.map_or(0, |failing| failing.count) + 1,
            last_error: format!("{error:#}"),
        });
    }
}

/// What the thread of a client shares with the drill.
struct Shared {
    client: Client,
    history: Mutex<History>,
    /// Held during each attempt, so that a change waits for the request in flight.
    settings: Mutex<Settings>,
}

struct Settings {
    token: String,
    is_suspended: bool,
}

impl Shared {
    /// Repeats the request until the sender of `stop` is dropped.
    fn run(&self, stop: &Receiver<()>) {
        while stop.recv_timeout(PAUSE) == Err(RecvTimeoutError::Timeout) {
            let settings = self.settings.lock().expect("no panic");
            if !settings.is_suspended {
                let began = Instant::now();
                let outcome = self.client.attempt(&settings.token);
                let mut history = self.history.lock().expect("no panic");
                history.add(self.client, began..Instant::now(), outcome);
            }
        }
    }
}

/// All clients. They stop when this is dropped.
pub struct Clients {
    clients: Vec<Arc<Shared>>,
    stops: Vec<SyncSender<()>>,
    threads: Vec<JoinHandle<()>>,
}

impl Clients {
    pub fn start(token: &Token) -> Clients {
        let mut clients = Vec::new();
        let mut stops = Vec::new();
        let mut threads = Vec::new();
        for client in Client::all() {
            let shared = Arc::new(Shared {
                client,
                history: Mutex::default(),
                settings: Mutex::new(Settings {
                    token: token.secret.clone(),
                    is_suspended: false,
                }),
            });
            clients.push(Arc::clone(&shared));
            let (stop, stopped) = mpsc::sync_channel(0);
            stops.push(stop);
            threads.push(thread::spawn(move || shared.run(&stopped)));
        }
        Clients {
            clients,
            stops,
            threads,
        }
    }

    pub fn failing(&self) -> Vec<Failing> {
        let failing = |shared: &Arc<Shared>| {
            let history = shared.history.lock().expect("no panic");
            history.failing.clone()
        };
        self.clients.iter().filter_map(failing).collect()
    }

    pub fn has_any_failed_since(&self, start: Instant) -> bool {
        self.clients.iter().any(|shared| {
            let history = shared.history.lock().expect("no panic");
            history.last_failure.is_some_and(|at| at >= start)
        })
    }

    /// Pauses some clients, as an operator does before stopping the process that they use.
    pub fn suspend(&self, is_chosen: impl Fn(Client) -> bool) {
        for shared in self
            .clients
            .iter()
            .filter(|shared| is_chosen(shared.client))
        {
            shared.settings.lock().expect("no panic").is_suspended = true;
        }
    }

    pub fn resume(&self) {
        for shared in &self.clients {
            shared.settings.lock().expect("no panic").is_suspended = false;
        }
    }

    pub fn set_token(&self, token: &Token) {
        for shared in &self.clients {
            let mut settings = shared.settings.lock().expect("no panic");
            settings.token.clone_from(&token.secret);
        }
    }
}

impl Drop for Clients {
    fn drop(&mut self) {
        self.stops.clear();
        for thread in self.threads.drain(..) {
            let _ = thread.join();
        }
    }
}

pub fn create_policy(cluster: &Cluster) -> Result<()> {
    let rules = json!({
        "service_prefix": { "": { "policy": "read" } },
        "node_prefix": { "": { "policy": "read" } },
        "key_prefix": { "clients/": { "policy": "write" } },
    });
    cluster.create_policy("clients", &rules)
}

/// Creates a token for the clients of the API.
pub fn create_token(cluster: &Cluster) -> Result<Token> {
    cluster.create_token(
        "API clients",
        json!({ "Policies": [{ "Name": "clients" }] }),
    )
}

#[test]
fn a_client_that_loses_every_third_request_keeps_failing() {
    let client = Client::all()[0];
    let start = Instant::now();
    let mut history = History::default();
    for second in 0..=15 {
        let outcome = if second % 3 == 0 {
            Err(anyhow::anyhow!("refused"))
        } else {
            Ok(())
        };
        let now = start + Duration::from_secs(second);
        history.add(client, now..now, outcome);
    }
    let duration = history.failing.as_ref().map(Failing::duration);
    assert_eq!(duration, Some(Duration::from_secs(15)));

    for _ in 0..SUCCESSES_TO_RECOVER {
        history.add(client, start..start, Ok(()));
    }
    assert!(history.failing.is_none());
}
