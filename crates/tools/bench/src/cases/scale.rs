//! One cluster of the size of the largest users, and one with a tenth of its data. A single
//! operation should take about as long in both. A whole list, a restart and a new server should
//! take about ten times as long.
//!
//! The two take turns, so that a change of the machine's speed affects both.

use std::fs;
use std::process::Stdio;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use tempfile::TempDir;
use tribune_bench::report::Report;
use tribune_state::filter::FilterError;
use tribune_testkit::{Agent, AgentCommand, Signal, command, wait_until};

use super::acl::{ACL, create_token};
use super::backup::{await_idle, value};
use super::growth::{change_instance, change_token, median, request, time};
use super::run::{mib, millis};
use crate::Options;
use crate::load::{self, Request, Until};
use crate::server::data_directory;
use crate::wire::Connection;

pub async fn compare(options: &Options, report: &mut Report) -> Result<()> {
    // Even a tenth takes minutes to fill with the build of the tests.
    let (divisor, repeats) = if options.smoke {
        (100, 1)
    } else {
        (1, REPEATS)
    };
    let mut small = Cluster::fill(FULL_SIZE.divided_by(10 * divisor), options).await?;
    let mut large = Cluster::fill(FULL_SIZE.divided_by(divisor), options).await?;
    let mut note = |what: &str, unit, small: f64, large: f64| {
        report.note(format!("scale: {what}"), unit, large);
        report.note(
            format!("scale: {what}, against a tenth"),
            "x",
            large / small,
        );
    };
    note(
        "memory",
        "MiB",
        mib(&small.server, "RssAnon")?,
        mib(&large.server, "RssAnon")?,
    );

    // A restart puts the rows in order in memory, which speeds up scans. So reads come first.
    for turn in 0..repeats {
        for (what, operation) in READS.into_iter().chain(WRITES) {
            let small_us = small.single(operation, turn).await?;
            note(what, "µs", small_us, large.single(operation, turn).await?);
        }
        for path in LISTS {
            note(path, "ms", small.list(path).await?, large.list(path).await?);
        }
        let ((small_ms, _), (large_ms, is_refused)) =
            (small.unchecked().await?, large.unchecked().await?);
        let refused = if is_refused { " (refused)" } else { "" };
        note(
            &format!("services without checks{refused}"),
            "ms",
            small_ms,
            large_ms,
        );
    }
    note(
        "peak memory",
        "MiB",
        mib(&small.server, "VmHWM")?,
        mib(&large.server, "VmHWM")?,
    );
    for _ in 0..repeats {
        let what = "slowest write during a backup";
        note(
            what,
            "ms",
            small.backup(options).await?,
            large.backup(options).await?,
        );
        // This also empties both logs, whose lengths would otherwise decide the restarts.
        let what = "slowest write during a snapshot";
        note(what, "ms", small.snapshot().await?, large.snapshot().await?);
        note(
            "restart",
            "s",
            small.restart().await?,
            large.restart().await?,
        );
    }
    for name in ["node2", "node3"] {
        let what = "a new server catches up";
        note(
            what,
            "s",
            small.add(name, options).await?,
            large.add(name, options).await?,
        );
    }
    await_idle(&large.server).await?;
    for turn in repeats..2 * repeats {
        for (what, operation) in WRITES {
            let what = format!("{what}, three servers");
            let small_us = small.single(operation, turn).await?;
            note(&what, "µs", small_us, large.single(operation, turn).await?);
        }
    }
    Ok(())
}

#[derive(Clone, Copy)]
struct Size {
    keys: usize,
    instances: usize,
    tokens: usize,
}

impl Size {
    fn divided_by(self, divisor: usize) -> Size {
        let Size {
            keys,
            instances,
            tokens,
        } = self;
        Size {
            keys: keys / divisor,
            instances: instances / divisor,
            tokens: tokens / divisor,
        }
    }

    fn nodes(self) -> usize {
        self.instances / INSTANCES_PER_NODE
    }

    fn services(self) -> usize {
        self.instances / INSTANCES_PER_SERVICE
    }
}

/// A server with data, and those that have joined it.
struct Cluster {
    size: Size,
    command: AgentCommand,
    server: Agent,
    others: Vec<Agent>,
    /// Counts requests, so that each write is a change.
    sent: usize,
    folder: TempDir,
}

impl Cluster {
    /// Keys come last, so that the snapshots on the way are small.
    async fn fill(size: Size, options: &Options) -> Result<Cluster> {
        let folder = data_directory()?;
        let command =
            AgentCommand::server(&options.program, &folder.path().join("node1")).config(ACL);
        let server = command.start()?;
        create_token(&server)?;
        load::run(server.http, 64, Until::Sent(size.tokens), token).await?;
        load::run(
            server.http,
            8,
            Until::Sent(size.nodes()),
            node_with_instances,
        )
        .await?;
        load::run(
            server.http,
            8,
            Until::Sent(size.keys / KEYS_PER_BATCH),
            batch_of_keys,
        )
        .await?;
        await_idle(&server).await?;
        Ok(Cluster {
            size,
            command,
            server,
            others: Vec::new(),
            sent: 0,
            folder,
        })
    }

    /// The median time in microseconds. Each turn has other rows, so that no cache answers.
    async fn single(&self, operation: Operation, turn: usize) -> Result<f64> {
        let mut connection = Connection::open(self.server.http).await?;
        let mut times = Vec::new();
        for number in (1 + turn * SINGLE_SAMPLES..).take(SINGLE_SAMPLES) {
            times.push(time(&mut connection, operation(number * STRIDE, self.size)).await?);
        }
        Ok(median(times).as_secs_f64() * 1e6)
    }

    /// The time in milliseconds, after changes that keep the cache from answering.
    async fn list(&mut self, path: &str) -> Result<f64> {
        let mut connection = Connection::open(self.server.http).await?;
        self.change_all(&mut connection).await?;
        Ok(millis(time(&mut connection, get(path)).await?))
    }

    /// The same for the UI's question which of a page of services have no check, and whether the
    /// server refused its filter as too costly. The UI then shows the page without the answer.
    async fn unchecked(&mut self) -> Result<(f64, bool)> {
        let names = (0..PAGE_ROWS).map(|number| format!(r#"Service.Service == "s{number}""#));
        let filter = format!(
            "{WITHOUT_OWN_CHECK} and ({})",
            Vec::from_iter(names).join(" or ")
        );
        let filter = filter.replace(' ', "%20").replace('"', "%22");
        let path = get(&format!(
            "list/services?fold&limit=1000&stale&filter={filter}"
        ))
        .path;
        let mut connection = Connection::open(self.server.http).await?;
        self.change_all(&mut connection).await?;
        let began = Instant::now();
        let answer = connection.ask("GET", &path, b"").await?;
        let took = millis(began.elapsed());
        let is_refused = answer.body == FilterError::TooCostly.to_string().as_bytes();
        if !is_refused {
            answer.good()?;
        }
        Ok((took, is_refused))
    }

    async fn change_all(&mut self, connection: &mut Connection) -> Result<()> {
        for change in [
            self.small_write(),
            change_instance(7, self.sent),
            change_token(self.sent),
        ] {
            time(connection, change).await?;
        }
        Ok(())
    }

    fn small_write(&mut self) -> Request {
        self.sent += 1;
        request("PUT", "kv/writer", self.sent.to_string())
    }

    /// The slowest write during `snapshot save`, in milliseconds.
    async fn backup(&mut self, options: &Options) -> Result<f64> {
        await_idle(&self.server).await?;
        let mut writer = Connection::open(self.server.http).await?;
        let mut slowest = Duration::ZERO;
        let address = format!("-http-addr={}", self.server.http);
        let mut save = command(&options.program)
            .args(["snapshot", "save", &address, "-token=root", "backup.snap"])
            .current_dir(&self.folder)
            .stdout(Stdio::null())
            .spawn()?;
        while save.try_wait()?.is_none() {
            slowest = slowest.max(time(&mut writer, self.small_write()).await?);
            tokio::time::sleep(WRITE_INTERVAL).await;
        }
        ensure!(save.wait()?.success(), "the save failed");
        fs::remove_file(self.folder.path().join("backup.snap"))?;
        Ok(millis(slowest))
    }

    /// The same during a snapshot of the server's own. Large writes fill the log until one is due.
    async fn snapshot(&mut self) -> Result<f64> {
        await_idle(&self.server).await?;
        let mut writer = Connection::open(self.server.http).await?;
        let mut slowest = Duration::ZERO;
        let unfinished = self.folder.path().join("node1/log/tmp-snap");
        let before = self.newest_snapshot()?;
        let began = Instant::now();
        loop {
            ensure!(
                began.elapsed() < SNAPSHOT_WAIT_MAX,
                "the server has written no snapshot"
            );
            if unfinished.exists() {
                tokio::time::sleep(WRITE_INTERVAL).await;
            } else {
                let filler = self
                    .sent
                    .to_le_bytes()
                    .repeat(FILLER_BYTES / size_of::<usize>());
                time(&mut writer, request("PUT", "kv/filler", filler)).await?;
            }
            let took = time(&mut writer, self.small_write()).await?;
            if unfinished.exists() {
                slowest = slowest.max(took);
            } else if self.newest_snapshot()? != before {
                return Ok(millis(slowest.max(took)));
            }
        }
    }

    fn newest_snapshot(&self) -> Result<Option<String>> {
        let mut names = Vec::new();
        for file in fs::read_dir(self.folder.path().join("node1/log"))? {
            names.push(file?.file_name().to_string_lossy().into_owned());
        }
        Ok(names
            .into_iter()
            .filter(|name| name.starts_with("snap-"))
            .max())
    }

    /// The seconds from a start after `kill -9` to the first write.
    async fn restart(&mut self) -> Result<f64> {
        await_idle(&self.server).await?;
        self.server.process.signal(Signal::KILL)?;
        self.server.process.wait()?;
        let began = Instant::now();
        self.server = self.command.spawn()?;
        wait_until("the first write", || {
            self.server.process.check_running()?;
            self.server
                .put("/v1/kv/writer?token=root", "first")
                .map(drop)
        })?;
        Ok(began.elapsed().as_secs_f64())
    }

    /// The seconds until a new server has all data. A read would not show that: a server that is
    /// far behind passes it to the leader.
    async fn add(&mut self, name: &str, options: &Options) -> Result<f64> {
        await_idle(&self.server).await?;
        let data = self.folder.path().join(name);
        let first = std::slice::from_ref(&self.command);
        let command = AgentCommand::client(&options.program, name, &data, first);
        let wanted = applied_index(&self.server)?;
        let began = Instant::now();
        let mut new = command.arg("-server").config(ACL).spawn()?;
        wait_until("the new server has all data", || {
            new.process.check_running()?;
            ensure!(applied_index(&new)? >= wanted, "it is behind");
            Ok(())
        })?;
        self.others.push(new);
        Ok(began.elapsed().as_secs_f64())
    }
}

fn applied_index(server: &Agent) -> Result<u64> {
    let text = server.get("/v1/agent/self?token=root")?;
    let (_, rest) = text
        .split_once(r#""applied_index":""#)
        .context("no applied index")?;
    Ok(rest.split('"').next().unwrap_or_default().parse()?)
}

fn key(number: usize) -> String {
    format!("{}/{number}", number % 100)
}

fn secret(number: usize) -> String {
    format!("5ca1e000-0000-4000-8000-{number:012x}")
}

/// Each has a policy that all share, and an identity of its own.
fn token(number: usize) -> Request {
    let grants = format!(
        r#""Policies":[{{"Name":"p"}}],"ServiceIdentities":[{{"ServiceName":"s{number}"}}]"#
    );
    request(
        "PUT",
        "acl/token",
        format!(r#"{{"SecretID":"{}",{grants}}}"#, secret(number)),
    )
}

/// A node and a service have the same number of instances at any size.
fn node_with_instances(node: usize) -> Request {
    let mut operations = vec![format!(
        r#"{{"Node":{{"Verb":"set","Node":{{"Node":"m{node}","Address":"127.0.0.9"}}}}}}"#
    )];
    for id in 0..INSTANCES_PER_NODE {
        let service = node / INSTANCES_PER_SERVICE * INSTANCES_PER_NODE + id;
        let proxy = proxy_fields(service);
        operations.push(format!(
            r#"{{"Service":{{"Verb":"set","Node":"m{node}",
                "Service":{{"ID":"i{id}","Service":"s{service}","Port":80{proxy}}}}}}},
            {{"Check":{{"Verb":"set","Check":{{"Node":"m{node}","CheckID":"c{id}","Name":"c",
                "ServiceID":"i{id}","Status":"passing"}}}}}}"#
        ));
    }
    transaction(&operations)
}

/// Every fourth instance is the sidecar of the one before it, and calls the one before that.
fn proxy_fields(service: usize) -> String {
    let id = service % INSTANCES_PER_NODE;
    if id % 4 != 3 {
        return String::new();
    }
    let instance = id - 1;
    let destination = service - 1;
    let upstream = service - 2;
    format!(
        r#","Kind":"connect-proxy","Proxy":{{"DestinationServiceID":"i{instance}",
            "DestinationServiceName":"s{destination}",
            "Upstreams":[{{"DestinationName":"s{upstream}","LocalBindPort":81}}]}}"#
    )
}

fn batch_of_keys(batch: usize) -> Request {
    let set = |number| {
        let key = key(number);
        let value = STANDARD.encode(value(number));
        format!(r#"{{"KV":{{"Verb":"set","Key":"{key}","Value":"{value}"}}}}"#)
    };
    transaction(
        &(batch * KEYS_PER_BATCH..)
            .take(KEYS_PER_BATCH)
            .map(set)
            .collect::<Vec<_>>(),
    )
}

fn transaction(operations: &[String]) -> Request {
    request("PUT", "txn", format!("[{}]", operations.join(",")))
}

/// Changes the port of the first instance on a node.
fn register(number: usize, size: Size) -> Request {
    let node = number % size.nodes();
    let port = 1024 + number % 60_001;
    let service = node / INSTANCES_PER_SERVICE * INSTANCES_PER_NODE;
    let body = format!(
        r#"{{"Node":"m{node}","Address":"127.0.0.9",
            "Service":{{"ID":"i0","Service":"s{service}","Port":{port}}}}}"#
    );
    request("PUT", "catalog/register", body)
}

fn get(path: &str) -> Request {
    request("GET", path, "")
}

/// Makes a request from a number that never repeats.
type Operation = fn(usize, Size) -> Request;

const READS: [(&str, Operation); 7] = [
    ("read a key", |number, size| {
        get(&format!("kv/{}", key(number % size.keys)))
    }),
    ("health of a service", |number, size| {
        get(&format!("health/service/s{}", number % size.services()))
    }),
    ("read one's own token", |number, size| Request {
        method: "GET",
        path: format!("/v1/acl/token/self?token={}", secret(number % size.tokens)),
        body: Vec::new(),
    }),
    ("instances of a node", |number, size| {
        get(&format!("list/instances?node=m{}", number % size.nodes()))
    }),
    ("checks of a service", |number, size| {
        get(&format!(
            "list/checks?service=s{}",
            number % size.services()
        ))
    }),
    ("calls of a service", |number, size| {
        get(&format!(
            "connect/traffic?service=s{}",
            number % size.services()
        ))
    }),
    ("topology of a service", |number, size| {
        get(&format!(
            "internal/ui/service-topology/s{}?kind=",
            number % size.services()
        ))
    }),
];

const WRITES: [(&str, Operation); 3] = [
    ("write a key", |number, size| {
        request(
            "PUT",
            &format!("kv/{}", key(number % size.keys)),
            value(number),
        )
    }),
    ("update an instance", register),
    ("create a token", |number, size| token(size.tokens + number)),
];

/// What the command line and the UI ask for. The first two have the same rows at any size.
const LISTS: [&str; 13] = [
    "kv/?keys&separator=/",
    "health/state/critical",
    "acl/tokens",
    "acl/who-can?resource=service&name=s7&access=write",
    "catalog/services",
    "status/problems",
    "list/folder",
    "list/services?fold",
    "list/nodes",
    "list/checks?status=failing",
    "list/services?search=777",
    "list/instances?search=777",
    "list/keys?search=777",
];

/// As in ui/src/parts/checked.js.
const WITHOUT_OWN_CHECK: &str =
    r#"(Checks is empty or (Service.ID != "consul" and not Checks.ServiceID matches "."))"#;
const PAGE_ROWS: usize = 50;

const FULL_SIZE: Size = Size {
    keys: 1_000_000,
    instances: 200_000,
    tokens: 100_000,
};
const INSTANCES_PER_NODE: usize = 20;
const INSTANCES_PER_SERVICE: usize = 10;
const KEYS_PER_BATCH: usize = 100;
const REPEATS: usize = 5;
const SINGLE_SAMPLES: usize = 200;
/// A prime, so that its multiples reach every row before they reach one again.
const STRIDE: usize = 7919;
const WRITE_INTERVAL: Duration = Duration::from_millis(1);
const FILLER_BYTES: usize = 256 << 10;
const SNAPSHOT_WAIT_MAX: Duration = Duration::from_secs(300);
