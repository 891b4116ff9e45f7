//! What counts as a failed request, and what does not.

use std::time::Instant;

use super::*;

fn traffic(world: &World) -> Option<Traffic> {
    let mut counted = world.proxy.observer().take_traffic();
    let (service, traffic) = counted.pop()?;
    assert_eq!((&*service, counted.len()), ("web", 0));
    Some(traffic)
}

/// Waits until the balancer has counted a request.
pub(super) fn next_traffic(world: &World) -> Traffic {
    let deadline = Instant::now() + Duration::from_secs(20);
    loop {
        if let Some(traffic) = traffic(world) {
            return traffic;
        }
        assert!(Instant::now() < deadline, "nothing was counted");
        std::thread::yield_now();
    }
}

fn fault_of_request(world: &World) -> Option<FaultKind> {
    world.get();
    let traffic = next_traffic(world);
    assert_eq!(traffic.served + traffic.failed, 1);
    traffic.last_fault.map(|fault| fault.kind)
}

fn answers_with<const STATUS: u16>(_: usize, stream: TcpStream) {
    let mut stream = BufReader::new(stream);
    while read_head(&mut stream).is_some() {
        let answer = format!("HTTP/1.1 {STATUS} X\r\nContent-Length: 0\r\n\r\n");
        stream.get_mut().write_all(answer.as_bytes()).unwrap();
    }
}

#[test]
fn a_request_fails_only_if_its_client_gets_a_server_error() {
    let cases: [(&[Behaviour], _); 8] = [
        (&[answers], None),
        (&[answers_with::<404>], None),
        (&[answers_with::<501>], None),
        (&[answers_with::<505>], None),
        (&[breaks_off, answers], None),
        (&[answers_with::<500>], Some(FaultKind::Status(500))),
        (&[breaks_off], Some(FaultKind::ConnectionLost)),
        (&[], Some(FaultKind::NoInstance)),
    ];
    for (behaviours, expected) in cases {
        let world = World::start(LoadBalancer::default(), behaviours);
        for _ in 0..2 {
            assert_eq!(fault_of_request(&world), expected);
        }
    }
}

#[test]
fn a_refused_connection_names_the_instance_to_the_operator_only() {
    let closed_port = "127.0.0.1:1";
    for protocol in [Protocol::Http, Protocol::Tcp] {
        let settings = LoadBalancer {
            protocol,
            ..LoadBalancer::default()
        };
        let world = World::of(settings, vec![closed_port.parse().unwrap()]);
        assert!(!world.get().contains(closed_port));
        let fault = next_traffic(&world).last_fault.unwrap();
        assert_eq!(fault.kind, FaultKind::ConnectionRefused);
        assert!(fault.text.contains(closed_port), "{}", fault.text);
    }
}

/// Sends a request, and disconnects if no response begins within `patience`.
fn give_up_after(world: &World, patience: Duration) {
    let mut stream = world.connect();
    stream.set_read_timeout(Some(patience)).unwrap();
    stream
        .write_all(b"GET / HTTP/1.1\r\nHost: web\r\n\r\n")
        .unwrap();
    let _ = stream.read(&mut [0]);
}

#[test]
fn a_route_fails_if_all_of_its_clients_give_up() {
    let world = World::start(LoadBalancer::default(), &[hangs]);
    std::thread::scope(|scope| {
        for _ in 0..3 {
            scope.spawn(|| give_up_after(&world, Duration::from_secs(2)));
        }
    });
    let fault = loop {
        if let Some(fault) = next_traffic(&world).last_fault {
            break fault;
        }
    };
    assert_eq!(fault.kind, FaultKind::TimedOut);
    let address = world.addresses[0].to_string();
    assert!(fault.text.contains(&address), "{}", fault.text);
}

#[test]
fn a_tcp_connection_without_a_reply_has_not_failed() {
    fn answers_once(_: usize, stream: TcpStream) {
        let mut stream = BufReader::new(stream);
        while let Some(head) = read_head(&mut stream) {
            if head.starts_with("PING") {
                stream.get_mut().write_all(b"PONG").unwrap();
            }
        }
    }
    let settings = LoadBalancer {
        protocol: Protocol::Tcp,
        ..LoadBalancer::default()
    };
    let world = World::start(settings, &[answers_once]);
    let call = |request: &[u8], patience| {
        let mut stream = world.connect();
        stream.write_all(request).unwrap();
        stream.set_read_timeout(Some(patience)).unwrap();
        let _ = stream.read(&mut [0; 4]);
        // The instance closes its side after the balancer has seen the client's departure.
        stream.shutdown(std::net::Shutdown::Write).unwrap();
        stream.set_read_timeout(None).unwrap();
        stream.read_to_end(&mut Vec::new()).unwrap();
        next_traffic(&world).last_fault.map(|fault| fault.kind)
    };
    assert_eq!(call(b"PING\r\n\r\n", Duration::from_secs(20)), None);
    assert_eq!(call(b"LOG\r\n\r\n", Duration::from_secs(3)), None);
}

#[test]
fn an_error_status_names_its_instance() {
    let world = World::start(LoadBalancer::default(), &[answers_with::<500>]);
    world.get();
    let text = next_traffic(&world).last_fault.unwrap().text;
    assert!(text.contains(&world.addresses[0].to_string()), "{text}");
}

#[test]
fn an_instance_without_tls_is_said_not_to_speak_it() {
    let error = rustls::Error::InvalidMessage(rustls::InvalidMessage::InvalidContentType);
    let text = crate::proxy::instance::errors::describe(&std::io::Error::other(error));
    assert!(text.starts_with("it does not speak TLS"), "{text}");
}

#[test]
fn a_tcp_connection_fails_if_its_instance_resets_it_unless_it_only_tests_the_port() {
    fn resets(_: usize, mut stream: TcpStream) {
        let _ = stream.read(&mut [0]);
        let socket = tokio::net::TcpSocket::from_std_stream(stream);
        socket.set_zero_linger().unwrap();
    }
    let settings = LoadBalancer {
        protocol: Protocol::Tcp,
        ..LoadBalancer::default()
    };
    let world = World::start(settings, &[resets]);
    let cases = [(&b""[..], None), (b"PING", Some(FaultKind::ConnectionLost))];
    for (request, expected) in cases {
        let mut stream = world.connect();
        if request.is_empty() {
            stream.shutdown(std::net::Shutdown::Write).unwrap();
        } else {
            stream.write_all(request).unwrap();
        }
        let _ = stream.read_to_end(&mut Vec::new());

        let traffic = next_traffic(&world);
        assert_eq!(traffic.served + traffic.failed, 1);
        assert_eq!(traffic.last_fault.map(|fault| fault.kind), expected);
    }
}

#[test]
fn a_cancelled_long_poll_has_not_failed() {
    fn answers_only_posts(_: usize, stream: TcpStream) {
        let mut stream = BufReader::new(stream);
        while let Some(head) = read_head(&mut stream) {
            if head.starts_with("POST") {
                let answer = b"HTTP/1.1 204 No Content\r\n\r\n";
                stream.get_mut().write_all(answer).unwrap();
            }
        }
    }
    let world = World::start(LoadBalancer::default(), &[answers_only_posts]);
    let mut client = world.connect();
    let request = b"POST / HTTP/1.1\r\nHost: web\r\nContent-Length: 0\r\n\r\n";
    client.write_all(request).unwrap();
    assert_eq!(next_traffic(&world).served, 1);

    give_up_after(&world, Duration::from_secs(3));
    assert_eq!(next_traffic(&world).failed, 0);
}

#[test]
fn an_upload_that_breaks_after_the_response_has_begun_has_not_failed() {
    fn responds_early(_: usize, stream: TcpStream) {
        let mut stream = BufReader::new(stream);
        read_head(&mut stream);
        let half = b"HTTP/1.1 200 OK\r\nContent-Length: 9\r\n\r\nhalf";
        stream.get_mut().write_all(half).unwrap();
        let _ = stream.read_to_end(&mut Vec::new());
    }
    let world = World::start(LoadBalancer::default(), &[responds_early]);
    let mut client = BufReader::new(world.connect());
    let start = b"POST / HTTP/1.1\r\nHost: web\r\nTransfer-Encoding: chunked\r\n\r\n1\r\na\r\n";
    client.get_mut().write_all(start).unwrap();
    assert!(read_head(&mut client).unwrap().contains("200"));
    client.get_mut().write_all(b"not a chunk\r\n").unwrap();
    let _ = client.read_to_end(&mut Vec::new());
    assert_eq!(next_traffic(&world).failed, 0);
}

#[test]
fn a_response_that_breaks_off_or_misses_its_deadline_is_one_failed_request() {
    fn sends_half(stream: &mut BufReader<TcpStream>) {
        read_head(stream);
        let half = b"HTTP/1.1 200 OK\r\nContent-Length: 9\r\n\r\nhalf";
        stream.get_mut().write_all(half).unwrap();
    }
    fn closes(_: usize, stream: TcpStream) {
        sends_half(&mut BufReader::new(stream));
    }
    fn stalls(_: usize, stream: TcpStream) {
        let mut stream = BufReader::new(stream);
        sends_half(&mut stream);
        read_head(&mut stream);
    }

    let cases: [(Behaviour, _); 2] = [
        (closes, FaultKind::ConnectionLost),
        (stalls, FaultKind::TimedOut),
    ];
    for (behaviour, expected) in cases {
        let settings = LoadBalancer {
            request_timeout: Duration::from_secs(2).into(),
            ..LoadBalancer::default()
        };
        let world = World::start(settings, &[behaviour]);
        assert_eq!(fault_of_request(&world), Some(expected));
    }
}

#[test]
fn a_half_close_does_not_excuse_a_broken_response_to_an_earlier_request() {
    use super::peers::{client_with, next_request, quick, send, status, with_listener};

    let (world, listener) = with_listener(quick());
    let mut client = client_with(&world, &"GET / HTTP/1.1\r\nHost: web\r\n\r\n".repeat(2));
    client
        .get_ref()
        .shutdown(std::net::Shutdown::Write)
        .unwrap();
    let (mut instance, _) = next_request(&listener);
    send(
        &mut instance,
        "HTTP/1.1 200 OK\r\nContent-Length: 9\r\n\r\nhalf",
    );
    assert_eq!(status(&mut client), "200");
    drop(instance);
    client.read_to_end(&mut Vec::new()).unwrap();
    assert_eq!(next_traffic(&world).failed, 1);
}
