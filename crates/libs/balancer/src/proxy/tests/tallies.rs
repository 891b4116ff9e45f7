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
fn next_traffic(world: &World) -> Traffic {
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

#[test]
fn a_client_that_gives_up_on_a_hanging_instance_is_a_failure() {
    let world = World::start(LoadBalancer::default(), &[hangs]);
    for patience in [Duration::from_millis(1), Duration::from_secs(2)] {
        let mut stream = world.connect();
        stream.set_read_timeout(Some(patience)).unwrap();
        stream
            .write_all(b"GET / HTTP/1.1\r\nHost: web\r\n\r\n")
            .unwrap();
        assert!(stream.read(&mut [0]).is_err());
        let failed = traffic(&world).map_or(0, |traffic| traffic.failed);
        assert_eq!(failed, 0, "a client that leaves at once is not a failure");
    }
    let fault = next_traffic(&world).last_fault.unwrap();
    assert_eq!(fault.kind, FaultKind::TimedOut);
}

#[test]
fn a_client_that_gives_up_while_others_are_served_is_not_a_failure() {
    let tally = std::sync::Arc::<Tally>::default();
    tally.count_served();
    let [overtaken, alone] = [(); 2].map(|()| crate::proxy::progress::Progress::begin());
    overtaken.count_in(&tally);
    tally.count_served();
    alone.count_in(&tally);
    tally.count_refused();
    assert_eq!(tally.take().unwrap().served, 3);

    let began = Instant::now();
    while began.elapsed() < PATIENCE_MIN {
        std::thread::park_timeout(PATIENCE_MIN);
    }
    overtaken.note_departure(None);
    assert_eq!(tally.take(), None);
    alone.note_departure(None);
    assert_eq!(tally.take().unwrap().failed, 1);
}
