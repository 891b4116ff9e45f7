//! Three datacenters from `setup` move their primary while they are in use.

use std::net::Ipv4Addr;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use tribune_testkit::{Process, free_port};

use super::*;
use crate::encryption::setup::{folder_of, start};
use crate::mesh::{application, proxy};

const NAMES: [&str; 3] = ["east", "west", "north"];
/// Each user does this many rounds before the first move, and after each.
const ROUNDS: usize = 10;

struct Fleet {
    folder: tempfile::TempDir,
    root: String,
    servers: Vec<Agent>,
}

impl Fleet {
    fn start() -> Fleet {
        let folder = temp_dir();
        let mut root = String::new();
        let mut servers = Vec::<Agent>::new();
        for (name, host) in NAMES.into_iter().zip(1..) {
            let place = folder.path().join(name);
            let ip = Ipv4Addr::new(127, 0, 58, host);
            let setup = format!("setup -datacenter={name} -servers={ip} -out=out");
            if let Some(primary) = servers.first() {
                let advice = run(&place, &format!("{setup} -primary=../east/out"));
                let secret = advice.split_once("-secret=").expect(&advice).1.trim();
                let template = json!([{ "TemplateName": "tribune/replication" }]);
                let token = json!({ "SecretID": secret, "TemplatedPolicies": template });
                eventually(
                    primary.http,
                    &root,
                    "PUT",
                    "/v1/acl/token",
                    &token.to_string(),
                );
            } else {
                let advice = run(&place, &setup);
                advice
                    .split_once("HTTP_TOKEN=")
                    .expect(&advice)
                    .1
                    .trim()
                    .clone_into(&mut root);
            }
            servers.push(start(&[], &folder_of(&place, ip), ip, &[]));
        }
        Fleet {
            folder,
            root,
            servers,
        }
    }

    /// Starts a service in each datacenter that calls the one in the next. Returns their upstreams.
    fn start_mesh(&self) -> (Vec<SocketAddr>, Vec<Process>) {
        let mut upstreams = Vec::new();
        let mut proxies = Vec::new();
        let callees = NAMES.into_iter().cycle().skip(1);
        for ((server, name), next) in self.servers.iter().zip(NAMES).zip(callees) {
            let port = free_port();
            let upstream =
                json!({ "DestinationName": next, "Datacenter": next, "LocalBindPort": port });
            let sidecar = json!({ "Port": free_port(), "Proxy": { "Upstreams": [upstream] } });
            let service = json!({
                "Name": name, "Port": application(name), "Connect": { "SidecarService": sidecar },
            });
            let write = |path: &str, body: Value| {
                eventually(server.http, &self.root, "PUT", path, &body.to_string())
            };
            write("/v1/agent/service/register", service);
            let intention =
                format!("/v1/connect/intentions/exact?source={name}&destination={next}");
            write(&intention, json!({ "Action": "allow" }));
            proxies.push(proxy(
                server.http,
                &self.root,
                &format!("-sidecar-for={name}"),
            ));
            upstreams.push(SocketAddr::from(([127, 0, 0, 1], port)));
        }
        upstreams
            .iter()
            .for_each(|upstream| await_text(*upstream, "", "/", "GET /"));
        (upstreams, proxies)
    }

    fn command(&self, name: &str, words: &str) -> Result<String, String> {
        let at = format!("-http-addr={} -token={}", self.servers[0].http, self.root);
        try_run(
            self.folder.path(),
            format!("{name} {at} {words}").trim_end(),
        )
    }
}

/// A new connection through the mesh, a new policy and a new entry. Nothing is repeated.
fn use_once(server: SocketAddr, upstream: SocketAddr, root: &str, id: &str) -> anyhow::Result<()> {
    send(upstream, "", "GET", "/", "")?.good()?;
    send(
        server,
        root,
        "PUT",
        "/v1/acl/policy",
        &json!({ "Name": id }).to_string(),
    )?
    .good()?;
    let entry = json!({ "Kind": "service-defaults", "Name": id });
    send(server, root, "PUT", "/v1/config", &entry.to_string())?
        .good()
        .map(drop)
}

#[test]
#[cfg_attr(
    tribune_portable,
    ignore = "needs loopback addresses besides 127.0.0.1"
)]
fn no_call_fails_and_no_write_is_lost() {
    let fleet = Fleet::start();
    let (upstreams, _proxies) = fleet.start_mesh();
    let is_over = AtomicBool::new(false);
    let rounds = NAMES.map(|_| AtomicUsize::new(0));
    let counts = || rounds.each_ref().map(|count| count.load(Ordering::Relaxed));
    let await_rounds = || {
        let wanted = counts().map(|count| count + ROUNDS);
        let has_them = || {
            Ok(counts()
                .iter()
                .zip(wanted)
                .all(|(count, wanted)| *count >= wanted))
        };
        wait_until_equal("the rounds of all users", &true, has_them).map_err(|why| why.to_string())
    };
    let (moves, failures) = std::thread::scope(|scope| {
        let users = [0, 1, 2].map(|site| {
            let server = fleet.servers[site].http;
            let upstream = upstreams[site];
            let count = &rounds[site];
            let root = &fleet.root;
            let is_over = &is_over;
            scope.spawn(move || {
                let ids = (0..).map(|round| format!("made-{site}-{round}"));
                let ids = ids.take_while(|_| !is_over.load(Ordering::Relaxed));
                let results = ids.map(|id| use_once(server, upstream, root, &id));
                let results = results.inspect(|_| _ = count.fetch_add(1, Ordering::Relaxed));
                results
                    .filter_map(|it| it.err().map(|why| format!("{why:#}")))
                    .collect::<Vec<_>>()
            })
        });
        let moves = ["west", "north"]
            .map(|name| await_rounds().and_then(|_| fleet.command("operator promote", name)));
        let end = await_rounds();
        is_over.store(true, Ordering::Relaxed);
        (
            end.map(|_| moves),
            users.map(|user| user.join().expect("a user")).concat(),
        )
    });
    assert_eq!(failures, [""; 0]);
    for (output, followers) in moves.unwrap().into_iter().zip(["north", "west"]) {
        let output = output.unwrap();
        assert!(
            output.contains(followers) && !output.contains("Not following"),
            "{output}"
        );
    }

    let made: usize = counts().iter().sum();
    for server in &fleet.servers {
        for list in ["/v1/acl/policies", "/v1/config/service-defaults"] {
            let read = || send(server.http, &fleet.root, "GET", list, "")?.good();
            wait_until_equal(list, &made, || {
                Ok(read()?.matches(r#""Name":"made-"#).count())
            })
            .unwrap();
        }
    }
    fleet.command("operator copies", "").unwrap();
}
