//! A balancer between raw connections: what instances get, and what clients see.

mod deprecated;
mod grpc;
mod guards;
mod lifetimes;
mod neighbours;
mod pauses;
mod peers;
mod pipelines;
mod retries;
mod tallies;
mod uploads;

use std::io::{BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};

use tokio::sync::mpsc;

use super::*;
use crate::limits::Limits;
use crate::settings::{HashKey, LoadBalancer};
use crate::target::Instance;

/// How an instance treats a connection.
pub(super) type Behaviour = fn(number: usize, TcpStream);

/// A balancer with instances that run on threads of their own.
pub(super) struct World {
    pub(super) proxy: Proxy,
    web: Instances,
    _services: mpsc::Receiver<Instances>,
    addresses: Vec<SocketAddr>,
}

impl World {
    pub(super) fn start(settings: LoadBalancer, behaviours: &[Behaviour]) -> World {
        let addresses = behaviours.iter().enumerate().map(|(number, behaviour)| {
            let listener = TcpListener::bind("127.0.0.1:0").unwrap();
            let address = listener.local_addr().unwrap();
            let behaviour = *behaviour;
            std::thread::spawn(move || {
                for stream in listener.incoming() {
                    std::thread::spawn(move || behaviour(number, stream.unwrap()));
                }
            });
            address
        });
        World::of(settings, addresses.collect())
    }

    pub(super) fn of(settings: LoadBalancer, addresses: Vec<SocketAddr>) -> World {
        World::with_tls(settings, &TlsConfigs::default(), addresses)
    }

    pub(super) fn with_tls(
        settings: LoadBalancer,
        tls: &TlsConfigs,
        addresses: Vec<SocketAddr>,
    ) -> World {
        let settings = LoadBalancer {
            service: "web".to_owned(),
            ..settings
        };
        let (proxy, mut services) = start(settings, tls);
        let web = services.try_recv().unwrap();
        web.set(instances(&addresses));
        World {
            proxy,
            web,
            _services: services,
            addresses,
        }
    }

    pub(super) fn connect(&self) -> TcpStream {
        let stream = TcpStream::connect(self.proxy.address()).unwrap();
        stream
            .set_read_timeout(Some(Duration::from_secs(20)))
            .unwrap();
        stream
    }

    /// Sends a request on a new connection. Returns everything until the balancer closes it.
    pub(super) fn request(&self, request: &str) -> String {
        let mut stream = self.connect();
        stream.write_all(request.as_bytes()).unwrap();
        let mut answer = String::new();
        // A refused request may end with a reset.
        let _ = stream.read_to_string(&mut answer);
        answer
    }

    pub(super) fn get(&self) -> String {
        self.request("GET / HTTP/1.1\r\nHost: web\r\nConnection: close\r\n\r\n")
    }
}

fn start(settings: LoadBalancer, tls: &TlsConfigs) -> (Proxy, mpsc::Receiver<Instances>) {
    // A shell on macOS allows only 256, and the tests run side by side.
    tribune_os::process::limits::raise_open_files(8192).unwrap();
    let (rules, services) = Rules::new(settings, tls, Instance::default()).unwrap();
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    (Proxy::start(rules, &listener, 1).unwrap(), services)
}

const CONNECTIONS_MAX: u32 = 100;

fn small() -> LoadBalancer {
    with_limits(Limits {
        max_connections: CONNECTIONS_MAX,
        ..Limits::default()
    })
}

fn with_limits(limits: Limits) -> LoadBalancer {
    LoadBalancer {
        limits,
        ..LoadBalancer::default()
    }
}

fn instances(addresses: &[SocketAddr]) -> Vec<Instance> {
    let instance = |address: &SocketAddr| Instance {
        id: address.to_string(),
        address: address.to_string(),
        weight: 1,
        ..Instance::default()
    };
    addresses.iter().map(instance).collect()
}

/// The head of the next request; none at the end of the connection.
pub(super) fn read_head(stream: &mut BufReader<TcpStream>) -> Option<String> {
    let mut head = String::new();
    while !head.ends_with("\r\n\r\n") {
        stream.read_line(&mut head).ok().filter(|read| *read > 0)?;
    }
    Some(head)
}

/// Answers each request with the number of the instance.
pub(super) fn answers(number: usize, stream: TcpStream) {
    let mut stream = BufReader::new(stream);
    while read_head(&mut stream).is_some() {
        let answer = format!("HTTP/1.1 200 OK\r\nContent-Length: 9\r\n\r\ninstance{number}");
        stream.get_mut().write_all(answer.as_bytes()).unwrap();
    }
}

/// Reads a request, and closes the connection.
fn breaks_off(_: usize, stream: TcpStream) {
    let _ = read_head(&mut BufReader::new(stream));
}

/// Reads a request, and never answers.
fn hangs(_: usize, stream: TcpStream) {
    let mut stream = BufReader::new(stream);
    while read_head(&mut stream).is_some() {}
}

/// Sends a head without an end.
fn sends_endless_headers(_: usize, stream: TcpStream) {
    let mut stream = BufReader::new(stream);
    let _ = read_head(&mut stream);
    let _ = stream.get_mut().write_all(b"HTTP/1.1 200 OK\r\n");
    while stream
        .get_mut()
        .write_all(b"x-endless: 0123456789\r\n")
        .is_ok()
    {}
}

fn sends_garbage(_: usize, stream: TcpStream) {
    let mut stream = BufReader::new(stream);
    let _ = read_head(&mut stream);
    let _ = stream.get_mut().write_all(b"\x16\x03\x01 garbage\r\n\r\n");
}

/// Answers with all that it got, in the body.
fn echoes(_: usize, stream: TcpStream) {
    let mut stream = BufReader::new(stream);
    while let Some(head) = read_head(&mut stream) {
        let length = head
            .lines()
            .find_map(|line| line.strip_prefix("content-length: "));
        let mut body = vec![0; length.map_or(0, |length| length.parse().unwrap())];
        stream.read_exact(&mut body).unwrap();
        if head.contains("transfer-encoding: chunked") {
            // The last chunk ends like a head.
            let _ = read_head(&mut stream);
        }
        let is_last = head.contains("Connection: close");
        let text = head + &String::from_utf8(body).unwrap();
        let answer = format!(
            "HTTP/1.1 200 OK\r\nContent-Length: {}\r\n\r\n{text}",
            text.len()
        );
        stream.get_mut().write_all(answer.as_bytes()).unwrap();
        if is_last {
            return;
        }
    }
}

#[test]
fn requests_go_to_all_instances_in_turn() {
    let world = World::start(LoadBalancer::default(), &[answers, answers, answers]);
    let bodies: Vec<_> = (0..6)
        .map(|_| world.get().split("\r\n\r\n").nth(1).unwrap().to_owned())
        .collect();
    let expected = ["instance0", "instance1", "instance2"];
    assert_eq!(bodies, [expected, expected].concat());
}

#[test]
fn the_last_hop_of_a_request_with_an_unread_body_ends_the_connection() {
    let world = World::start(LoadBalancer::default(), &[answers]);
    let options =
        "OPTIONS / HTTP/1.1\r\nHost: web\r\nMax-Forwards: 0\r\nContent-Length: 1\r\n\r\nx";
    let get = "GET / HTTP/1.1\r\nHost: web\r\nConnection: close\r\n\r\n";
    let responses = world.request(&format!("{options}{get}"));
    assert_eq!(responses.matches("HTTP/1.1 200").count(), 1, "{responses}");
}

#[test]
fn the_last_hop_of_a_request_with_a_withheld_body_announces_the_close() {
    let world = World::start(LoadBalancer::default(), &[answers]);
    let headers = "Host: web\r\nMax-Forwards: 0\r\nExpect: 100-continue\r\nContent-Length: 1\r\n";
    let mut client = peers::client_with(&world, &format!("OPTIONS / HTTP/1.1\r\n{headers}\r\n"));
    let response = read_head(&mut client).unwrap();
    assert!(response.starts_with("HTTP/1.1 200"), "{response}");
    let response = response.to_lowercase();
    assert!(response.contains("connection: close\r\n"), "{response}");
}

#[test]
fn a_request_that_may_be_repeated_survives_every_bad_instance() {
    let bad: [Behaviour; 3] = [breaks_off, sends_endless_headers, sends_garbage];
    for behaviour in bad {
        let world = World::start(LoadBalancer::default(), &[behaviour, answers]);
        for _ in 0..8 {
            let answer = world.get();
            assert!(answer.contains("instance1"), "{answer}");
        }
    }
}

#[test]
fn a_request_that_may_have_been_carried_out_is_not_repeated() {
    let world = World::start(LoadBalancer::default(), &[breaks_off, answers]);
    let post = "POST / HTTP/1.1\r\nHost: web\r\nContent-Length: 1\r\nConnection: close\r\n\r\nx";
    let answer = world.request(post);
    assert!(answer.starts_with("HTTP/1.1 502"), "{answer}");
}

#[test]
fn a_short_body_is_sent_again_if_the_request_may_be_repeated() {
    let world = World::start(LoadBalancer::default(), &[breaks_off, echoes]);
    let put = "PUT / HTTP/1.1\r\nHost: web\r\nContent-Length: 4\r\nConnection: close\r\n\r\nbody";
    for _ in 0..4 {
        let answer = world.request(put);
        assert!(
            answer.starts_with("HTTP/1.1 200") && answer.ends_with("body"),
            "{answer}"
        );
    }
}

/// A slow instance may be at work, and others would do the same work again.
#[test]
fn a_slow_request_is_not_carried_out_twice() {
    let response_timeout = Duration::from_millis(300).into();
    let settings = LoadBalancer {
        response_timeout,
        ..LoadBalancer::default()
    };
    let world = World::start(settings, &[hangs, answers]);
    let statuses: Vec<_> = (0..4)
        .map(|_| world.get().get(9..12).unwrap().to_owned())
        .collect();
    assert_eq!(statuses, ["504", "200", "504", "200"]);
}

/// Settings for the same service, with its instance.
pub(super) fn change(world: &World, settings: LoadBalancer) -> mpsc::Receiver<Instances> {
    let settings = LoadBalancer {
        service: "web".to_owned(),
        ..settings
    };
    let (rules, followed) =
        Rules::new(settings, &TlsConfigs::default(), Instance::default()).unwrap();
    world.proxy.change(rules);
    followed
}

#[test]
fn a_change_of_the_rules_keeps_connections_and_instances() {
    let world = World::start(LoadBalancer::default(), &[echoes]);
    let mut client = BufReader::new(world.connect());
    let mut other = world.connect();
    let request = "GET / HTTP/1.1\r\nHost: web\r\n\r\n";
    let mut ask = |expected: &str| {
        client.get_mut().write_all(request.as_bytes()).unwrap();
        let head = read_head(&mut client).unwrap();
        assert!(
            head.starts_with(expected) && !head.contains("connection: close"),
            "{head}"
        );
        let length = head
            .lines()
            .find_map(|line| line.strip_prefix("content-length: "));
        client
            .read_exact(&mut vec![0; length.unwrap().parse().unwrap()])
            .unwrap();
    };
    ask("HTTP/1.1 200");
    // This request begins before the change, and ends after it.
    other
        .write_all(b"POST / HTTP/1.1\r\nHost: web\r\nContent-Length: 4\r\n\r\nbo")
        .unwrap();
    let mut followed = change(
        &world,
        LoadBalancer {
            retries: 0,
            ..LoadBalancer::default()
        },
    );
    ask("HTTP/1.1 200");
    let web = followed.try_recv().unwrap();
    web.set(Vec::new());
    ask("HTTP/1.1 503");
    other.write_all(b"dy").unwrap();
    let head = read_head(&mut BufReader::new(other)).unwrap();
    assert!(head.starts_with("HTTP/1.1 200"), "{head}");
    // Other instances are selected, so the earlier ones are no help.
    let tags = vec!["v2".to_owned()];
    let mut followed = change(
        &world,
        LoadBalancer {
            tags,
            ..LoadBalancer::default()
        },
    );
    followed
        .try_recv()
        .unwrap()
        .set(instances(&world.addresses));
    ask("HTTP/1.1 200");
}

#[test]
fn a_service_that_the_new_rules_do_not_have_is_left() {
    let world = World::start(LoadBalancer::default(), &[answers]);
    let settings = LoadBalancer {
        service: "api".to_owned(),
        ..LoadBalancer::default()
    };
    let (rules, _followed) =
        Rules::new(settings, &TlsConfigs::default(), Instance::default()).unwrap();
    world.proxy.change(rules);
    let services = world
        .proxy
        .observer()
        .status()
        .into_iter()
        .map(|known| known.service);
    assert_eq!(services.collect::<Vec<_>>(), ["api"]);
}

/// Each change would leave one more service that is followed until the last client ends.
#[tokio::test]
async fn an_open_connection_does_not_keep_the_rules_of_its_beginning() {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    let listen = async || tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let clients = listen().await;
    let instance = listen().await;
    let service = "web".to_owned();
    let protocol = Protocol::Tcp;
    let settings = LoadBalancer {
        service,
        protocol,
        ..LoadBalancer::default()
    };
    let (rules, mut followed) =
        Rules::new(settings, &TlsConfigs::default(), Instance::default()).unwrap();
    let web = followed.try_recv().unwrap();
    assert!(web.set(instances(&[instance.local_addr().unwrap()])));
    let mut client = tokio::net::TcpStream::connect(clients.local_addr().unwrap())
        .await
        .unwrap();
    let (stream, address) = clients.accept().await.unwrap();
    let stream = Socket::new(stream, Limits::default().dead_peer_timeout, None);
    let uses = async {
        client.write_all(b"x").await.unwrap();
        let (mut stream, _) = instance.accept().await.unwrap();
        stream.read_exact(&mut [0]).await.unwrap();
        assert!(!web.set(Vec::new()), "the service is still in use");
    };
    let serving = tcp::serve_by_settings(Arc::new(rules), Either::Left(stream), address.ip());
    tokio::select! {
        () = serving => panic!("it ended"),
        () = uses => {}
    }
}

/// Even if a client waits for room.
#[tokio::test]
async fn the_end_of_a_full_balancer_takes_no_longer_than_it_may() {
    let protocol = Protocol::Tcp;
    let drain_timeout = Duration::from_millis(100).into();
    let settings = LoadBalancer {
        protocol,
        drain_timeout,
        ..small()
    };
    let greets: Behaviour = |_, mut stream| {
        let _ = stream.write_all(b"x");
        let _ = stream.read(&mut [0]);
    };
    let world = World::start(settings, &[greets]);
    let connect = |_| {
        let mut client = world.connect();
        client.read_exact(&mut [0]).unwrap();
        client
    };
    let _clients: Vec<_> = (0..CONNECTIONS_MAX).map(connect).collect();
    let _last = world.connect();
    world.proxy.shared.limiter.wanted().await;
    let (ended, end) = std::sync::mpsc::channel();
    std::thread::spawn(move || {
        drop(world);
        ended.send(())
    });
    end.recv_timeout(Duration::from_secs(20)).unwrap();
}

#[test]
fn the_end_of_a_balancer_loses_no_request() {
    let world = World::start(LoadBalancer::default(), &[answers]);
    let mut clients = [world.connect(), world.connect()].map(BufReader::new);
    let request = b"GET / HTTP/1.1\r\nHost: web\r\n\r\n";
    clients[0].get_mut().write_all(request).unwrap();
    assert!(
        read_head(&mut clients[0])
            .unwrap()
            .starts_with("HTTP/1.1 200")
    );
    clients[0].read_exact(&mut [0; 9]).unwrap();
    let World {
        proxy,
        web,
        _services,
        ..
    } = world;
    let address = proxy.address();
    let ending = std::thread::spawn(move || drop(proxy));
    while TcpStream::connect(address).is_ok() {
        std::thread::yield_now();
    }
    for client in &mut clients {
        client.get_mut().write_all(request).unwrap();
        let head = read_head(client).unwrap();
        assert!(
            head.starts_with("HTTP/1.1 200") && head.contains("connection: close"),
            "{head}"
        );
    }
    ending.join().unwrap();
    drop((web, _services));
}

/// Whatever the instance does with the rest of the request.
#[test]
fn a_client_whose_upload_is_refused_gets_the_answer() {
    fn refuses(stream: &mut BufReader<TcpStream>) {
        read_head(stream).unwrap();
        let body = "no".repeat(10_000);
        let head = format!(
            "HTTP/1.1 401 Unauthorized\r\nContent-Length: {}\r\n",
            body.len()
        );
        stream
            .get_mut()
            .write_all((head + "\r\n" + &body).as_bytes())
            .unwrap();
    }
    let reads_on: Behaviour = |_, stream| {
        let mut stream = BufReader::new(stream);
        refuses(&mut stream);
        let _ = std::io::copy(&mut stream, &mut std::io::sink());
    };
    let closes: Behaviour = |_, stream| refuses(&mut BufReader::new(stream));
    let reads_no_more: Behaviour = |_, stream| {
        refuses(&mut BufReader::new(stream.try_clone().unwrap()));
        std::thread::park_timeout(Duration::from_secs(60));
        drop(stream);
    };
    let upload = |world: &World| {
        let mut stream = world.connect();
        let body = vec![b'x'; 8 << 20];
        write!(
            stream,
            "POST / HTTP/1.1\r\nHost: web\r\nContent-Length: {}\r\n\r\n",
            body.len()
        )
        .unwrap();
        stream.write_all(&body).unwrap();
        let mut stream = BufReader::new(stream);
        let head = read_head(&mut stream).unwrap();
        let length = head
            .lines()
            .find_map(|line| line.strip_prefix("content-length: "));
        stream
            .read_exact(&mut vec![0; length.unwrap().parse().unwrap()])
            .unwrap();
        head.get(9..12).unwrap().to_owned()
    };
    for behaviour in [reads_on, closes, reads_no_more] {
        let world = World::start(LoadBalancer::default(), &[behaviour]);
        assert_eq!(upload(&world), "401");
    }
    let world = World::start(LoadBalancer::default(), &[]);
    assert_eq!(upload(&world), "503");
}

/// These heads never reach the balancer: hyper answers them.
#[test]
fn a_client_whose_head_is_refused_gets_the_answer_after_its_upload() {
    let world = World::start(LoadBalancer::default(), &[]);
    let body = vec![b'x'; 8 << 20];
    for (name, status, headers) in [
        ("too long", "431", format!("X: {}\r\n", "x".repeat(70_000))),
        ("too many", "431", "X: y\r\n".repeat(120)),
        ("invalid", "400", "X y\r\n".to_owned()),
        ("no clear length", "400", "Content-Length: x\r\n".to_owned()),
    ] {
        let mut stream = world.connect();
        let length = body.len();
        let head = format!("POST / HTTP/1.1\r\nHost: web\r\n{headers}Content-Length: {length}");
        stream.write_all((head + "\r\n\r\n").as_bytes()).unwrap();
        stream
            .write_all(&body)
            .unwrap_or_else(|error| panic!("{name}: {error}"));
        let head = read_head(&mut BufReader::new(stream)).unwrap();
        assert_eq!(head.get(9..12).unwrap(), status, "{name}");
    }
}

#[test]
fn idle_connections_give_way_to_new_ones() {
    let world = World::start(small(), &[answers]);
    let mut idle: Vec<_> = (0..CONNECTIONS_MAX)
        .map(|_| BufReader::new(world.connect()))
        .collect();
    for client in &mut idle {
        client
            .get_mut()
            .write_all(b"GET / HTTP/1.1\r\nHost: web\r\n\r\n")
            .unwrap();
        assert!(read_head(client).is_some());
    }
    assert!(world.get().contains("instance0"));
}

/// An answer that comes before the last one, which needs the rest of the request.
#[test]
fn early_hints_reach_the_client_at_once() {
    fn hints(_: usize, stream: TcpStream) {
        let mut stream = BufReader::new(stream);
        read_head(&mut stream).unwrap();
        let hints = "HTTP/1.1 103 Early Hints\r\nLink: </a>\r\nConnection: x\r\nX: 1\r\n\r\n";
        stream.get_mut().write_all(hints.as_bytes()).unwrap();
        stream.read_exact(&mut [0]).unwrap();
        let answer = "HTTP/1.1 102 Processing\r\n\r\nHTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n";
        stream.get_mut().write_all(answer.as_bytes()).unwrap();
    }
    let world = World::start(LoadBalancer::default(), &[hints]);
    let mut client = BufReader::new(world.connect());
    let head = "POST / HTTP/1.1\r\nHost: web\r\nContent-Length: 1\r\n\r\n";
    client.get_mut().write_all(head.as_bytes()).unwrap();
    assert_eq!(
        read_head(&mut client).unwrap(),
        "HTTP/1.1 103 Early Hints\r\nlink: </a>\r\n\r\n"
    );
    client.get_mut().write_all(b"x").unwrap();
    assert_eq!(
        read_head(&mut client).unwrap(),
        "HTTP/1.1 102 Processing\r\n\r\n"
    );
    assert!(
        read_head(&mut client)
            .unwrap()
            .starts_with("HTTP/1.1 200 OK\r\n")
    );
}

#[test]
fn a_request_that_comes_round_again_is_refused() {
    let world = World::start(LoadBalancer::default(), &[]);
    world.web.set(instances(&[world.proxy.address()]));
    let answer = world.get();
    assert!(
        answer.starts_with("HTTP/1.1 508") && answer.contains("request loop detected"),
        "{answer}"
    );
}

#[test]
fn old_and_sloppy_clients_and_servers_understand_each_other() {
    fn is_old(_: usize, stream: TcpStream) {
        let mut stream = BufReader::new(stream);
        let head = read_head(&mut stream).unwrap();
        let length = head.len();
        let answer = format!(
            "HTTP/1.0 200 OK\r\nTransfer-Encoding: chunked\r\nÄ: x\r\n\r\n\
             {length:x}\r\n{head}\r\n0\r\n\r\n"
        );
        stream.get_mut().write_all(answer.as_bytes()).unwrap();
    }
    let world = World::start(LoadBalancer::default(), &[is_old]);
    let answer = world.request("GET /?q={\"a\":<b>} HTTP/1.0\r\n\r\n");
    let (_, seen) = answer.split_once("\r\n\r\n").unwrap();
    assert!(answer.starts_with("HTTP/1.0 200"), "{answer}");
    assert!(
        seen.starts_with("GET /?q={%22a%22:%3Cb%3E} HTTP/1.1\r\n"),
        "{answer}"
    );
    assert!(
        seen.contains("\r\nhost: web\r\n") && seen.ends_with("\r\n\r\n"),
        "{answer}"
    );
}

/// Such as Python's `http.server`.
#[test]
fn a_client_keeps_its_connection_if_an_instance_is_old() {
    fn is_old(number: usize, stream: TcpStream) {
        let mut stream = BufReader::new(stream);
        read_head(&mut stream).unwrap();
        let length = ["Content-Length: 2\r\n", ""][number];
        let answer = format!("HTTP/1.0 200 OK\r\n{length}\r\nok");
        stream.get_mut().write_all(answer.as_bytes()).unwrap();
    }
    let world = World::start(LoadBalancer::default(), &[is_old, is_old]);
    let mut client = BufReader::new(world.connect());
    for body in ["ok", "2\r\nok\r\n0\r\n\r\n"].repeat(2) {
        client
            .get_mut()
            .write_all(b"GET / HTTP/1.1\r\nHost: web\r\n\r\n")
            .unwrap();
        let head = read_head(&mut client).unwrap();
        assert!(
            head.starts_with("HTTP/1.1 200") && !head.contains("connection:"),
            "{head}"
        );
        let mut read = vec![0; body.len()];
        client.read_exact(&mut read).unwrap();
        assert_eq!(String::from_utf8(read).unwrap(), body);
    }
}

#[test]
fn an_instance_that_is_gone_costs_no_request_of_any_kind() {
    // A connection holds the port, so that no other test gets it. A socket that is only bound
    // would not do: macOS ignores its clients instead of refusing them.
    let other_end = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let socket = std::net::TcpStream::connect(other_end.local_addr().unwrap()).unwrap();
    let gone = socket.local_addr().unwrap();
    let world = World::start(LoadBalancer::default(), &[answers]);
    let all = [gone, world.addresses[0]];
    world.web.set(instances(&all));
    for _ in 0..10 {
        let answer = world.request(
            "POST / HTTP/1.1\r\nHost: web\r\nContent-Length: 0\r\nConnection: close\r\n\r\n",
        );
        assert!(answer.contains("instance0"), "{answer}");
    }
}

#[test]
fn without_an_instance_the_answer_says_why() {
    let world = World::start(LoadBalancer::default(), &[]);
    let answer = world.get();
    assert!(answer.starts_with("HTTP/1.1 503"), "{answer}");
    assert!(
        answer.contains("the catalog has no instance of web"),
        "{answer}"
    );
}

#[test]
fn an_instance_sees_one_clear_request() {
    let world = World::start(LoadBalancer::default(), &[echoes]);
    let answer = world.request(
        "POST /a?b HTTP/1.1\r\nHost: web\r\nConnection: close, X-Hop\r\nX-Hop: 1\r\n\
         X-Forwarded-For: 1.2.3.4\r\nContent-Length: 3\r\n\r\nabc",
    );
    let (_, seen) = answer.split_once("\r\n\r\n").unwrap();
    assert!(
        seen.starts_with("POST /a?b HTTP/1.1\r\n") && seen.ends_with("\r\n\r\nabc"),
        "{seen}"
    );
    assert!(seen.contains("x-forwarded-for: 127.0.0.1\r\n"), "{seen}");
    assert!(
        !seen.contains("x-hop") && !seen.contains("1.2.3.4"),
        "{seen}"
    );
}

/// Requests that another server could read in two ways. None of them makes an instance see the
/// hidden request.
#[test]
fn ambiguous_requests_are_refused_or_made_clear() {
    let world = World::start(LoadBalancer::default(), &[echoes]);
    let hidden = "GET /hidden HTTP/1.1\r\nHost: web\r\n\r\n";
    let length = hidden.len();
    let chunked = "Transfer-Encoding: chunked\r\n";
    for (name, status, headers, body) in [
        (
            "two lengths",
            400,
            format!("Content-Length: 0\r\nContent-Length: {length}\r\n"),
            "",
        ),
        (
            "a list of lengths",
            400,
            format!("Content-Length: 0, {length}\r\n"),
            "",
        ),
        (
            "a length with a sign",
            400,
            format!("Content-Length: +{length}\r\n"),
            "",
        ),
        (
            "a length and chunks",
            200,
            format!("Content-Length: {length}\r\n{chunked}"),
            "0\r\n\r\n",
        ),
        (
            "another encoding",
            400,
            "Transfer-Encoding: x\r\n".to_owned(),
            "",
        ),
        (
            "chunks inside of something",
            400,
            "Transfer-Encoding: chunked, x\r\n".to_owned(),
            "0\r\n\r\n",
        ),
        (
            "a space before the colon",
            400,
            format!("Content-Length : {length}\r\n"),
            "",
        ),
        (
            "a folded line",
            400,
            format!("X-A: b\r\n Content-Length: {length}\r\n"),
            "",
        ),
        (
            "a bare line feed",
            200,
            format!("X-A: b\nContent-Length: {length}\r\n"),
            "",
        ),
        (
            "an odd size of a chunk",
            400,
            chunked.to_owned(),
            "0x0\r\n\r\n",
        ),
        (
            "a chunk that is too long",
            400,
            chunked.to_owned(),
            "1\r\nab0\r\n\r\n",
        ),
    ] {
        let mut stream = BufReader::new(world.connect());
        let request = format!("POST / HTTP/1.1\r\nHost: web\r\n{headers}\r\n{body}{hidden}");
        stream.get_mut().write_all(request.as_bytes()).unwrap();
        let head = read_head(&mut stream).unwrap();
        assert!(
            head.starts_with(&format!("HTTP/1.1 {status}")),
            "{name}: {head}"
        );
        if status == 200 {
            let mut body = vec![0; 8];
            let read = stream.read_exact(&mut body);
            assert!(
                read.is_ok() && body == *b"POST / H",
                "{name}: {read:?}, {head}"
            );
        }
    }
}

#[test]
fn a_connection_whose_request_is_not_over_serves_no_other_client() {
    fn refuses_at_once(_: usize, stream: TcpStream) {
        let mut stream = BufReader::new(stream);
        while read_head(&mut stream).is_some() {
            let answer = "HTTP/1.1 200 OK\r\nContent-Length: 5\r\n\r\nearly";
            stream.get_mut().write_all(answer.as_bytes()).unwrap();
        }
    }
    let world = World::start(LoadBalancer::default(), &[refuses_at_once]);
    let mut slow = BufReader::new(world.connect());
    let head = "POST / HTTP/1.1\r\nHost: web\r\nContent-Length: 100\r\n\r\n";
    slow.get_mut().write_all(head.as_bytes()).unwrap();
    assert!(read_head(&mut slow).unwrap().starts_with("HTTP/1.1 200"));
    for _ in 0..3 {
        assert!(world.get().contains("early"));
    }
}

/// Old servers read no body without a length.
#[test]
fn a_short_body_has_a_length_whatever_the_method() {
    let world = World::start(LoadBalancer::default(), &[echoes]);
    let answer = world.request(
        "GET / HTTP/1.1\r\nHost: web\r\nTransfer-Encoding: chunked\r\nConnection: close\r\n\r\n\
         4\r\nbody\r\n0\r\n\r\n",
    );
    assert!(
        answer.contains("content-length: 4\r\n") && answer.ends_with("body"),
        "{answer}"
    );
}

#[test]
fn a_long_body_without_a_length_arrives_in_chunks() {
    fn counts(_: usize, stream: TcpStream) {
        let mut stream = BufReader::new(stream);
        let head = read_head(&mut stream).unwrap();
        assert!(head.contains("transfer-encoding: chunked"), "{head}");
        let mut count = 0;
        let mut line = String::new();
        while !line.starts_with("0") {
            line.clear();
            stream.read_line(&mut line).unwrap();
            let size = usize::from_str_radix(line.trim(), 16).unwrap();
            stream.read_exact(&mut vec![0; size + 2]).unwrap();
            count += size;
        }
        let text = count.to_string();
        let answer = format!(
            "HTTP/1.1 200 OK\r\nContent-Length: {}\r\n\r\n{text}",
            text.len()
        );
        stream.get_mut().write_all(answer.as_bytes()).unwrap();
    }
    let world = World::start(LoadBalancer::default(), &[counts]);
    let head =
        "GET / HTTP/1.1\r\nHost: web\r\nTransfer-Encoding: chunked\r\nConnection: close\r\n\r\n";
    let chunk = format!("2000\r\n{}\r\n", "x".repeat(0x2000));
    let answer = world.request(&(head.to_owned() + &chunk.repeat(5) + "0\r\n\r\n"));
    assert!(answer.ends_with("40960"), "{answer}");
}

#[test]
fn another_protocol_stays_open_when_instances_change() {
    fn upgrades(_: usize, stream: TcpStream) {
        let mut stream = BufReader::new(stream);
        let head = read_head(&mut stream).unwrap();
        assert!(head.contains("upgrade: websocket"), "{head}");
        let answer =
            "HTTP/1.1 101 Switching Protocols\r\nConnection: upgrade\r\nUpgrade: websocket\r\n\r\n";
        stream.get_mut().write_all(answer.as_bytes()).unwrap();
        let mut line = String::new();
        while stream.read_line(&mut line).is_ok_and(|read| read > 0) {
            stream
                .get_mut()
                .write_all(std::mem::take(&mut line).as_bytes())
                .unwrap();
        }
    }
    let world = World::start(LoadBalancer::default(), &[upgrades]);
    let mut stream = BufReader::new(world.connect());
    let request =
        "GET / HTTP/1.1\r\nHost: web\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\r\n";
    stream.get_mut().write_all(request.as_bytes()).unwrap();
    let head = read_head(&mut stream).unwrap();
    assert!(head.starts_with("HTTP/1.1 101"), "{head}");
    for text in ["before\n", "after\n"] {
        stream.get_mut().write_all(text.as_bytes()).unwrap();
        let mut echo = String::new();
        stream.read_line(&mut echo).unwrap();
        assert_eq!(echo, text);
        world.web.set(Vec::new());
    }
}

#[test]
fn a_connection_is_passed_on_as_it_is() {
    let settings = LoadBalancer {
        protocol: Protocol::Tcp,
        hash_on: HashKey::Client,
        ..LoadBalancer::default()
    };
    let world = World::start(
        settings,
        &[|number, mut stream| {
            let _ = write!(stream, "hello from {number}");
        }],
    );
    assert_eq!(world.request(""), "hello from 0");
}

/// Returns ring's crypto provider. The client has the same function, but is in a later layer.
#[expect(deprecated, reason = "Tribune uses ring, as ADR 2 explains")]
fn ring_provider() -> Arc<rustls::crypto::CryptoProvider> {
    Arc::new(rustls::crypto::ring::default_provider())
}

/// A certificate for `web.test`, and clients that trust no other one.
pub(super) fn tls() -> (TlsConfigs, TlsConfigs) {
    let self_signed = rcgen::generate_simple_self_signed(["web.test".to_owned()]).unwrap();
    let provider = ring_provider();
    let server = rustls::ServerConfig::builder_with_provider(provider.clone());
    let server = server
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_no_client_auth();
    let key = self_signed.signing_key.serialize_der().try_into().unwrap();
    let server = server
        .with_single_cert(vec![self_signed.cert.der().clone()], key)
        .unwrap();
    let mut roots = rustls::RootCertStore::empty();
    roots.add(self_signed.cert.der().clone()).unwrap();
    let client = rustls::ClientConfig::builder_with_provider(provider);
    let client = client.with_safe_default_protocol_versions().unwrap();
    let client = client.with_root_certificates(roots).with_no_client_auth();
    let of_clients = TlsConfigs {
        of_clients: Some(server.into()),
        of_instances: None,
    };
    (
        of_clients,
        TlsConfigs {
            of_clients: None,
            of_instances: Some(client.into()),
        },
    )
}

/// Two balancers, with TLS between them.
#[test]
fn clients_and_instances_can_have_tls() {
    let (of_clients, of_instances) = tls();
    for protocol in [Protocol::Http, Protocol::Tcp] {
        let inner = World::start(LoadBalancer::default(), &[echoes]);
        let settings = LoadBalancer {
            protocol,
            ..LoadBalancer::default()
        };
        let addresses = inner.addresses.clone();
        let inner = World::with_tls(settings.clone(), &of_clients, addresses);
        let outer = |server_name: &str| {
            let instance_server_name = server_name.to_owned();
            let settings = LoadBalancer {
                instance_server_name,
                ..settings.clone()
            };
            World::with_tls(settings, &of_instances, vec![inner.proxy.address()])
        };
        let answer = outer("web.test").get();
        assert!(answer.contains("GET / HTTP/1.1\r\n"), "{answer}");
        assert_eq!(
            answer.contains("proto=https"),
            protocol == Protocol::Http,
            "{answer}"
        );
        let answer = outer("").get();
        match protocol {
            Protocol::Http => assert!(answer.contains("invalid peer certificate"), "{answer}"),
            Protocol::Tcp => assert_eq!(answer, ""),
        }
        // A client without TLS.
        assert!(!inner.get().contains("HTTP/1.1 200"));
    }
}

#[test]
fn a_request_names_its_service() {
    let settings = LoadBalancer {
        service: "*".to_owned(),
        ..LoadBalancer::default()
    };
    let (proxy, mut services) = start(settings, &TlsConfigs::default());
    let ask = |host: &str| {
        let mut stream = TcpStream::connect(proxy.address()).unwrap();
        write!(
            stream,
            "GET / HTTP/1.1\r\nHost: {host}\r\nConnection: close\r\n\r\n"
        )
        .unwrap();
        let mut answer = String::new();
        let _ = stream.read_to_string(&mut answer);
        answer
    };
    assert!(ask("web.example.org").starts_with("HTTP/1.1 404"));
    std::thread::scope(|scope| {
        let asked = scope.spawn(|| ask("web.service.consul"));
        let web = services.blocking_recv().unwrap();
        assert_eq!(web.service(), "web");
        assert!(
            web.take_over(b"[]", &Default::default()).is_none(),
            "it is not followed further"
        );
        drop(web);
        let answer = asked.join().unwrap();
        assert!(
            answer.contains("the catalog has no instance of web"),
            "{answer}"
        );
    });
}

#[test]
fn an_upload_goes_on_after_an_early_success() {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let world = World::of(
        LoadBalancer::default(),
        vec![listener.local_addr().unwrap()],
    );
    let mut client = BufReader::new(world.connect());
    write!(
        client.get_mut(),
        "POST / HTTP/1.1\r\nHost: web\r\nContent-Length: 4\r\n\r\nab"
    )
    .unwrap();
    let mut instance = BufReader::new(listener.accept().unwrap().0);
    instance
        .get_ref()
        .set_read_timeout(Some(Duration::from_secs(20)))
        .unwrap();
    read_head(&mut instance).unwrap();
    write!(
        instance.get_mut(),
        "HTTP/1.1 202 Accepted\r\nContent-Length: 0\r\n\r\n"
    )
    .unwrap();
    assert!(read_head(&mut client).unwrap().starts_with("HTTP/1.1 202"));
    client.get_mut().write_all(b"cd").unwrap();
    let mut body = [0; 4];
    instance.read_exact(&mut body).unwrap();
    assert_eq!(&body, b"abcd");
}

#[test]
fn an_answer_with_another_transfer_coding_is_refused() {
    let packs: Behaviour = |_, stream| {
        let mut stream = BufReader::new(stream);
        read_head(&mut stream).unwrap();
        let answer = b"HTTP/1.1 200 OK\r\nTransfer-Encoding: gzip, chunked\r\n\r\n0\r\n\r\n";
        stream.get_mut().write_all(answer).unwrap();
    };
    assert!(
        World::start(LoadBalancer::default(), &[packs])
            .get()
            .starts_with("HTTP/1.1 502")
    );
}
