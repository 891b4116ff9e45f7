//! The limits of the mesh, of xDS and of prepared queries, and their products, against agents with
//! an address space of 1 GiB. Each request gets its answer or a refusal that names a limit.

use std::net::TcpStream;

use bytes::Bytes;
use tribune_testkit::http::Connection;

use super::*;

const XDS_URL: &str =
    "http://agent/envoy.service.discovery.v3.AggregatedDiscoveryService/StreamAggregatedResources";
pub(super) const LISTENERS: &str = "type.googleapis.com/envoy.config.listener.v3.Listener";
const SECRETS: &str = "type.googleapis.com/envoy.extensions.transport_sockets.tls.v3.Secret";

fn capped(command: AgentCommand) -> AgentCommand {
    command
        .ulimit("-v 1048576")
        .config("limits { http_max_conns_per_client = 1000 }")
}

fn start(folder: &Path) -> (AgentCommand, Agent) {
    let command = capped(crate::server(folder));
    let agent = crate::start(&command);
    let defaults = json!({ "Kind": "proxy-defaults", "Config": { "protocol": "http" } });
    agent
        .put("/v1/config", &defaults.to_string())
        .expect("an entry");
    (command, agent)
}

fn assert_alive(agent: &mut Agent) {
    agent
        .put("/v1/kv/alive", "1")
        .expect("the agent serves others");
    let peak_mib = agent.process.memory_kib("VmPeak").expect("a figure") >> 10;
    println!(
        "{}: {peak_mib} MiB",
        std::thread::current().name().unwrap_or_default()
    );
}

fn write(at: SocketAddr, method: &str, path: &str, body: &Value) -> Answer {
    let mut connection = Connection::open_for_long_work(at).expect("a connection");
    connection
        .send(method, path, body.to_string().as_bytes())
        .expect("an answer")
}

/// Writes until that is refused, and returns the number of writes before.
fn fill(
    at: SocketAddr,
    (method, path): (&str, &str),
    limit: &str,
    nth: impl Fn(usize) -> Value,
) -> usize {
    let mut answers = (0..2000).map(|number| (number, write(at, method, path, &nth(number))));
    let (count, refusal) = answers
        .find(|(_, answer)| answer.status != 200)
        .expect("a refusal");
    assert!(
        refusal.status == 400 && refusal.text().contains(limit),
        "{}",
        refusal.text()
    );
    count
}

/// The status of a response of any length.
fn status_of(at: SocketAddr, path: &str) -> u16 {
    let mut stream = TcpStream::connect(at).expect("a connection");
    write!(stream, "GET {path} HTTP/1.0\r\n\r\n").expect("a request");
    let mut response = BufReader::new(stream);
    let mut line = String::new();
    response.read_line(&mut line).expect("a response");
    std::io::copy(&mut response, &mut std::io::sink()).expect("a body");
    line.split(' ')
        .nth(1)
        .and_then(|status| status.parse().ok())
        .expect("a status")
}

fn at_once<T: Send>(count: usize, work: impl Fn() -> T + Sync) -> Vec<T> {
    std::thread::scope(|scope| {
        let threads: Vec<_> = (0..count).map(|_| scope.spawn(&work)).collect();
        threads
            .into_iter()
            .map(|thread| thread.join().expect("a result"))
            .collect()
    })
}

/// One reader gets it, and of many at once, each gets it or is asked to wait.
fn assert_readable(at: SocketAddr, path: &str) {
    assert_eq!(status_of(at, path), 200, "{path}");
    // Blocking queries with different indexes do not share an answer.
    let index = std::sync::atomic::AtomicU64::new(0);
    let next_index = || index.fetch_add(1, std::sync::atomic::Ordering::Relaxed);
    let statuses = at_once(12, || {
        status_of(at, &format!("{path}?index={}", next_index()))
    });
    assert!(
        statuses.iter().all(|status| [200, 429].contains(status)),
        "{path}: {statuses:?}"
    );
}

fn names(count: usize) -> impl Iterator<Item = String> {
    (0..count).map(|number| format!("n{number}"))
}

#[test]
#[cfg_attr(tribune_portable, ignore = "needs Linux to limit and measure memory")]
fn a_sidecar_whose_plan_does_not_fit_still_gets_a_deny() {
    let command = capped(AgentCommand::dev(program_path()));
    let agent = command
        .config("connect { run_sidecars = true }")
        .start()
        .unwrap();
    let at = agent.http;
    write_entry(at, "service-defaults", "db", r#"Protocol = "http""#);
    let upstream = register_web(at, "db");
    let port = application("db");
    let sidecar_port = free_port();
    let register_db = |ports: &[u16]| {
        let upstream =
            |port| json!({ "DestinationName": format!("s{port}"), "LocalBindPort": port });
        let proxy = json!({ "Upstreams": Value::from_iter(ports.iter().map(upstream)) });
        let sidecar = json!({ "SidecarService": { "Port": sidecar_port, "Proxy": proxy } });
        let service = json!({ "Name": "db", "Port": port, "Connect": sidecar });
        agent
            .put("/v1/agent/service/register", &service.to_string())
            .unwrap();
    };
    let await_status = |to, status| {
        wait_until_equal("the status", &status, || {
            Ok(send(to, "", "GET", "/", "")?.status)
        })
        .unwrap();
    };
    register_db(&[]);
    await_status(upstream, 200);
    // Each listener would need a thread, so none is opened.
    register_db(&Vec::from_iter(1..200));
    cli(at, "intention create", "-deny web db").unwrap();
    await_status(upstream, 403);
    assert!(agent.process.log().contains("it gets only intentions"));
    let own_upstream = free_port();
    register_db(&[own_upstream]);
    cli(at, "intention delete", "web db").unwrap();
    await_status(upstream, 200);
    wait_until("the upstream", || {
        Ok(TcpStream::connect(local(own_upstream)).map(drop)?)
    })
    .unwrap();
}

#[test]
#[ignore = "a load test: needs a minute in a debug build"]
fn a_long_match_is_answered_and_one_that_can_never_fit_names_its_limit() {
    let agent = capped(AgentCommand::dev(program_path())).start().unwrap();
    let query = String::from_iter(names(256).map(|name| format!("&name={name}")));
    let path = format!("/v1/connect/intentions/match?by=destination{query}");
    let write_sources = |description: &str| {
        let source = |name| json!({ "Name": name, "Action": "allow", "Description": description });
        let sources = Value::from_iter(names(500).map(source));
        let entry = json!({ "Kind": "service-intentions", "Name": "*", "Sources": sources });
        write(agent.http, "PUT", "/v1/config", &entry)
            .good()
            .unwrap();
    };
    // In a response, each of these characters takes six bytes.
    write_sources(&"<".repeat(300));
    let refusal = send(agent.http, "", "GET", &path, "").unwrap();
    assert!(
        refusal.status == 400 && refusal.text().contains("341 MiB"),
        "{refusal:?}"
    );
    write_sources("");
    assert_eq!(status_of(agent.http, &path), 200);
}

#[test]
#[ignore = "a load test: needs TRIBUNE_PROGRAM=target/release/tribune"]
fn full_tables_can_be_listed_saved_restored_and_shrunk() {
    let folder = temp_dir();
    let (server, mut agent) = start(&folder.path().join("server"));
    let at = agent.http;
    let data = folder.path().join("client");
    let client = AgentCommand::client(
        program_path(),
        "client",
        &data,
        std::slice::from_ref(&server),
    );
    let mut client = capped(client).start().unwrap();
    let sources =
        Value::from_iter(names(7000).map(|name| json!({ "Name": name, "Action": "deny" })));
    let entry = |number: usize| match number {
        0..5 => {
            let name = format!("s{number}");
            json!({ "Kind": "service-intentions", "Name": name, "Sources": sources })
        }
        _ => {
            let meta = json!({ "a": "a".repeat(490_000) });
            let name = format!("s{number}");
            json!({ "Kind": "service-defaults", "Name": name, "Protocol": "http", "Meta": meta })
        }
    };
    assert!(fill(at, ("PUT", "/v1/config"), "67108864 bytes", entry) > 130);
    let service = json!({ "Service": "web", "Tags": vec!["t".repeat(1000); 60] });
    let query = |number| json!({ "Name": format!("q{number}"), "Service": service });
    assert!(fill(at, ("POST", "/v1/query"), "50331648 bytes", query) > 800);
    for path in [
        "/v1/config/service-defaults",
        "/v1/connect/intentions",
        "/v1/query",
    ] {
        assert_readable(at, path);
        assert_readable(client.http, path);
    }
    let archive = folder.path().join("backup").display().to_string();
    cli(at, "snapshot save", &archive).unwrap();
    cli(at, "snapshot restore", &archive).unwrap();
    assert_alive(&mut agent);
    assert_alive(&mut client);
    agent.process.kill();
    let mut agent = crate::start(&server);
    cli(at, "config delete", "-kind=service-defaults -name=s9").unwrap();
    write(at, "PUT", "/v1/config", &entry(9)).good().unwrap();
    assert_alive(&mut agent);
}

#[test]
#[ignore = "a load test: needs TRIBUNE_PROGRAM=target/release/tribune"]
fn small_requests_that_decode_or_compile_to_much_are_refused() {
    let folder = temp_dir();
    let (_, mut agent) = start(folder.path());
    let at = agent.http;
    let router = |routes| json!({ "Kind": "service-router", "Name": "a", "Routes": routes });
    let with_regex = |regex| router(json!([{ "Match": { "HTTP": { "PathRegex": regex } } }]));
    let failover = json!({ "k".repeat(400_000): { "Datacenters": vec![json!({}); 20_000] } });
    let template = json!({ "Type": "name_prefix_match", "Regexp": "()".repeat(4000) });
    let resolver = json!({ "Kind": "service-resolver", "Name": "a", "Failover": failover });
    let query = json!({ "Name": "a", "Template": template, "Service": { "Service": "a" } });
    let entries = ("PUT", "/v1/config");
    let queries = ("POST", "/v1/query");
    // The refusal names a limit, or the field that has the wrong type.
    for ((method, path), body, cause) in [
        (entries, router(json!(vec![0; 500_000])), "50000 values"),
        (entries, router(json!(vec![0; 49_000])), "Routes[0]"),
        (
            entries,
            router(json!(vec![json!({}); 24_000])),
            "4096 steps",
        ),
        (
            entries,
            with_regex(r"\pL".repeat(100_000)),
            "8192 character classes",
        ),
        (entries, resolver, "Failover[k"),
        (queries, query, "262144 bytes"),
    ] {
        let names_cause = |answer: &Answer| answer.status == 400 && answer.text().contains(cause);
        let alone = write(at, method, path, &body);
        assert!(names_cause(&alone), "{cause}: {:.200}", alone.text());
        for answer in at_once(8, || write(at, method, path, &body)) {
            assert!(
                answer.status == 429 || names_cause(&answer),
                "{:.200}",
                answer.text()
            );
        }
    }
    let headers = json!({ "Set": { "a": "a".repeat(400_000) } });
    let splits = json!([{ "Weight": 100, "RequestHeaders": headers }]);
    let splitter = json!({ "Kind": "service-splitter", "Name": "a", "Splits": splits });
    write(at, "PUT", "/v1/config", &splitter).good().unwrap();
    let doubled = |power: usize| router(json!(vec![json!({}); 1_usize << power]));
    fill(at, ("PUT", "/v1/config"), "16777216 bytes", doubled);
    assert_readable(at, "/v1/discovery-chain/a");
    let deep = (0..90).fold(json!(vec![0; 49_000]), |inner, _| json!([inner]));
    let defaults = json!({ "Kind": "proxy-defaults", "Config": { "protocol": "http", "a": deep } });
    write(at, "PUT", "/v1/config", &defaults).good().unwrap();
    assert_readable(at, "/v1/config/proxy-defaults/global?pretty");
    assert_alive(&mut agent);
}

/// A field of a protobuf message, with a length.
fn field(number: u8, value: &[u8]) -> Vec<u8> {
    let mut bytes = vec![number << 3 | 2];
    let mut length = value.len();
    while length >= 0x80 {
        bytes.push(length.to_le_bytes()[0] | 0x80);
        length >>= 7;
    }
    [&bytes, &length.to_le_bytes()[..1], value].concat()
}

/// The first request of a client with this id.
pub(super) fn xds_request(id: &str, type_url: &str, names: impl Iterator<Item = String>) -> Bytes {
    let mut message = [
        field(2, &field(1, id.as_bytes())),
        field(4, type_url.as_bytes()),
    ]
    .concat();
    message.extend(names.flat_map(|name| field(3, name.as_bytes())));
    let length = u32::try_from(message.len())
        .expect("a length")
        .to_be_bytes();
    [&[0], &length[..], &message].concat().into()
}

/// Streams on a connection of their own, which stay open while this lives.
pub(super) struct XdsStreams {
    sender: h2::client::SendRequest<Bytes>,
    open: Vec<(h2::SendStream<Bytes>, h2::RecvStream)>,
}

impl XdsStreams {
    pub(super) async fn connect(server: &AgentCommand) -> Result<XdsStreams, h2::Error> {
        let socket = tokio::net::TcpStream::connect(local(server.ports["grpc"])).await;
        let socket = socket.expect("a connection");
        socket.set_nodelay(true).expect("an option");
        let mut settings = h2::client::Builder::new();
        settings.initial_connection_window_size(1 << 30);
        let (sender, connection) = settings.handshake(socket).await?;
        tokio::spawn(connection);
        Ok(XdsStreams {
            sender,
            open: Vec::new(),
        })
    }

    /// Waits for the start of the first response, or returns why the stream has ended.
    pub(super) async fn open(&mut self, request: &Bytes) -> anyhow::Result<()> {
        let (response, mut requests) = self
            .sender
            .send_request(hyper::Request::post(XDS_URL).body(())?, false)?;
        requests.send_data(request.clone(), false)?;
        let (head, mut responses) = response.await?.into_parts();
        if responses
            .data()
            .await
            .transpose()
            .ok()
            .flatten()
            .is_some_and(|data| !data.is_empty())
        {
            self.open.push((requests, responses));
            return Ok(());
        }
        let end = responses
            .trailers()
            .await
            .ok()
            .flatten()
            .unwrap_or(head.headers);
        anyhow::bail!("{:?}", end.get("grpc-message"))
    }

    /// Opens streams until the agent has no memory for another, and returns their number.
    async fn fill(&mut self, request: &Bytes) -> usize {
        for count in 0..1000 {
            if let Err(why) = self.open(request).await {
                assert!(why.to_string().contains("more than 341 MiB"), "{why}");
                return count;
            }
        }
        panic!("no stream was refused")
    }
}

fn register_gateway(agent: &Agent, name: &str, hosts: usize) {
    let services = json!([{ "Name": "web", "Hosts": Vec::from_iter(names(hosts)) }]);
    let listeners = json!([{ "Port": 1, "Protocol": "http", "Services": services }]);
    let entry = json!({ "Kind": "ingress-gateway", "Name": name, "Listeners": listeners });
    write(agent.http, "PUT", "/v1/config", &entry)
        .good()
        .expect("an entry");
    let service = json!({ "Kind": "ingress-gateway", "Name": name }).to_string();
    agent
        .put("/v1/agent/service/register", &service)
        .expect("a gateway");
}

#[tokio::test]
#[ignore = "a load test: needs TRIBUNE_PROGRAM=target/release/tribune"]
async fn many_streams_with_many_names_leave_room_for_a_proxy() {
    let folder = temp_dir();
    let (server, mut agent) = start(folder.path());
    register_gateway(&agent, "edge", 1);
    let mut streams = XdsStreams::connect(&server).await.unwrap();
    let refusal = streams
        .open(&xds_request("a", LISTENERS, names(8192)))
        .await
        .unwrap_err();
    assert!(
        refusal.to_string().contains("more than 2048 services"),
        "{refusal}"
    );
    assert!(streams.fill(&xds_request("a", LISTENERS, names(100))).await >= 45);
    streams
        .open(&xds_request("edge", LISTENERS, names(0)))
        .await
        .unwrap();
    assert_alive(&mut agent);
}

#[tokio::test]
#[ignore = "a load test: needs TRIBUNE_PROGRAM=target/release/tribune"]
async fn many_streams_for_a_large_gateway_are_refused() {
    let folder = temp_dir();
    let (server, mut agent) = start(folder.path());
    let router =
        json!({ "Kind": "service-router", "Name": "web", "Routes": vec![json!({}); 1000] });
    write(agent.http, "PUT", "/v1/config", &router)
        .good()
        .unwrap();
    register_gateway(&agent, "vast", 20_000);
    register_gateway(&agent, "large", 10);
    let mut streams = XdsStreams::connect(&server).await.unwrap();
    streams
        .open(&xds_request("vast", LISTENERS, names(0)))
        .await
        .unwrap();
    assert!(
        streams
            .fill(&xds_request("large", LISTENERS, names(0)))
            .await
            >= 2
    );
    assert_alive(&mut agent);
}

#[tokio::test]
async fn unfinished_first_requests_have_a_limit_of_their_own() {
    let server = AgentCommand::dev(program_path());
    let _agent = server.start().unwrap();
    let long = xds_request("a", SECRETS, names(1000).map(|name| format!("{name:1000}")));
    let mut unfinished = XdsStreams::connect(&server).await.unwrap();
    let mut responses = tokio::task::JoinSet::new();
    let mut requests = Vec::new();
    for _ in 0..150 {
        let head = hyper::Request::post(XDS_URL).body(()).unwrap();
        let (response, mut request) = unfinished.sender.send_request(head, false).unwrap();
        request
            .send_data(long.slice(..long.len() - 1), false)
            .unwrap();
        requests.push(request);
        responses.spawn(response);
    }
    let refusal = responses.join_next().await.unwrap().unwrap().unwrap();
    assert!(
        format!("{:?}", refusal.headers()).contains("more than 128 MiB"),
        "{refusal:?}"
    );
}

#[tokio::test]
#[ignore = "a load test: needs TRIBUNE_PROGRAM=target/release/tribune"]
async fn connections_count_too() {
    crate::overload::bad_requests::raise_open_files();
    let folder = temp_dir();
    let (server, mut agent) = start(folder.path());
    let small = xds_request("a", LISTENERS, names(0));
    let mut connections = Vec::new();
    for _ in 0..4096 {
        let Ok(mut streams) = XdsStreams::connect(&server).await else {
            continue;
        };
        if streams.open(&small).await.is_ok() {
            connections.push(streams);
        }
    }
    assert!(
        (3000..4096).contains(&connections.len()),
        "{}",
        connections.len()
    );
    assert_alive(&mut agent);
}
