//! HTTP/1 clients that send more than the request that is being answered.

use std::net::Shutdown;

use super::peers::*;
use super::*;

const GET: &str = "GET / HTTP/1.1\r\nHost: web\r\n\r\n";
/// A little longer than the proxy waits before it passes a half-close on.
const AFTER_HALF_CLOSE_DELAY: Duration = Duration::from_millis(1200);

#[test]
fn an_instance_learns_of_a_client_that_leaves_after_an_empty_line() {
    let (world, listener) = with_listener(with_limits(Limits {
        half_close_timeout: Duration::from_millis(100),
        ..Limits::default()
    }));
    let client = client_with(&world, &format!("{GET}\r\n"));
    let (mut instance, _) = next_request(&listener);
    drop(client);
    assert_eq!(instance.read(&mut [0]).unwrap(), 0);
}

#[test]
fn a_half_close_is_passed_on_only_after_the_last_request() {
    let (world, listener) = with_listener(quick());
    let mut client = client_with(&world, &GET.repeat(2));
    client.get_ref().shutdown(Shutdown::Write).unwrap();
    let (mut instance, _) = next_request(&listener);
    let set_wait = |instance: &BufReader<TcpStream>, wait| {
        instance.get_ref().set_read_timeout(Some(wait)).unwrap();
    };
    set_wait(&instance, AFTER_HALF_CLOSE_DELAY);
    instance.read(&mut [0]).unwrap_err();
    send(&mut instance, "HTTP/1.1 204 No Content\r\n\r\n");
    assert_eq!(status(&mut client), "204");

    set_wait(&instance, WAIT_TIME_MAX);
    read_head(&mut instance).unwrap();
    assert_eq!(instance.read(&mut [0]).unwrap(), 0);
}

#[test]
fn a_silent_response_ends_if_its_client_leaves_after_another_request() {
    let (world, listener) = with_listener(with_limits(Limits {
        half_close_timeout: Duration::from_millis(100),
        ..Limits::default()
    }));
    let mut client = client_with(&world, &GET.repeat(2));
    let (mut instance, _) = next_request(&listener);
    send(&mut instance, "HTTP/1.1 200 OK\r\n\r\n");
    assert_eq!(status(&mut client), "200");
    drop(client);
    assert_eq!(instance.read(&mut [0]).unwrap(), 0);
}

#[test]
fn a_client_that_reads_late_gets_all_its_responses_in_order() {
    // The responses are short enough for a batch, and together more than the sockets can hold.
    const REQUESTS: usize = 1500;
    let padding = "a".repeat(7000);
    let world = World::start(quick(), &[echoes]);
    let mut client = BufReader::new(world.connect());
    let mut sending = client.get_ref().try_clone().unwrap();
    let (report_blocked, blocked) = std::sync::mpsc::channel();
    std::thread::spawn(move || {
        let mut requests = Vec::new();
        for number in 0..REQUESTS {
            let request = format!("GET /{number} HTTP/1.1\r\nHost: web\r\nA: {padding}\r\n\r\n");
            requests.extend(request.into_bytes());
        }
        let mut unsent = &requests[..];
        let pause = Duration::from_millis(100);
        sending.set_write_timeout(Some(pause)).unwrap();
        while !unsent.is_empty() {
            match sending.write(unsent) {
                Ok(sent_bytes) => unsent = unsent.split_at(sent_bytes).1,
                Err(_) => _ = report_blocked.send(()),
            }
        }
    });

    // The client starts to read once the proxy has stopped reading, or has all requests.
    let _ = blocked.recv();
    for number in 0..REQUESTS {
        assert_eq!(status(&mut client), "200");
        let echoed = read_head(&mut client).unwrap();
        assert!(echoed.starts_with(&format!("GET /{number} ")), "{number}");
    }
}

#[test]
fn bytes_that_follow_an_upgrade_request_reach_the_instance_after_the_switch() {
    let (world, listener) = with_listener(quick());
    let upgrade = "Connection: upgrade\r\nUpgrade: chat\r\n\r\n";
    let request = format!("GET / HTTP/1.1\r\nHost: web\r\n{upgrade}\r\nearly");
    let mut client = client_with(&world, &request);
    let (mut instance, _) = next_request(&listener);
    send(&mut instance, &format!("HTTP/1.1 101 Go\r\n{upgrade}"));
    assert_eq!(status(&mut client), "101");
    let mut early = [0; 7];
    instance.read_exact(&mut early).unwrap();
    assert_eq!(&early, b"\r\nearly");
}

#[test]
fn an_upgrade_whose_client_leaves_before_the_switch_ends_at_the_instance_too() {
    let (world, listener) = with_listener(quick());
    let upgrade = "Connection: upgrade\r\nUpgrade: chat\r\n\r\n";
    let request = format!("GET / HTTP/1.1\r\nHost: web\r\nContent-Length: 9\r\n{upgrade}");
    let mut client = client_with(&world, &request);
    let (mut instance, _) = next_request(&listener);
    send(&mut instance, &format!("HTTP/1.1 101 Go\r\n{upgrade}"));
    assert_eq!(status(&mut client), "101");
    drop(client);
    // The proxy has only shut its sending side down while the tunnel still waits. Writes fail once
    // the tunnel has ended, and has closed the socket.
    let instance = instance.get_mut();
    instance.set_write_timeout(Some(WAIT_TIME_MAX)).unwrap();
    let error = std::io::copy(&mut std::io::repeat(0), instance).unwrap_err();
    assert_ne!(error.kind(), std::io::ErrorKind::WouldBlock);
}

#[test]
fn a_half_close_also_follows_a_request_that_is_sent_late() {
    let limits = Limits {
        half_close_timeout: Duration::from_secs(3600),
        dead_peer_timeout: Duration::from_secs(3600),
        ..Limits::default()
    };
    let settings = LoadBalancer {
        service: "web".to_owned(),
        limits,
        ..quick()
    };
    // The request waits for the service's first instances, until after the half-close is due.
    let (proxy, mut services) = start(settings, &TlsConfigs::default());
    let mut client = TcpStream::connect(proxy.address()).unwrap();
    client.write_all(GET.as_bytes()).unwrap();
    client.shutdown(Shutdown::Write).unwrap();
    client
        .set_read_timeout(Some(AFTER_HALF_CLOSE_DELAY))
        .unwrap();
    client.read(&mut [0]).unwrap_err();

    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let web = services.try_recv().unwrap();
    web.set(instances(&[listener.local_addr().unwrap()]));
    let (mut instance, _) = next_request(&listener);
    assert_eq!(instance.read(&mut [0]).unwrap(), 0);
}

#[test]
fn an_invalid_request_is_refused_with_its_reason_after_the_earlier_responses() {
    let world = World::start(quick(), &[answers]);
    let invalid = "PUT / HTTP/1.1\r\nContent-Length: two\r\n\r\n";
    let responses = world.request(&format!("{GET}{invalid}{GET}"));
    let (first, second) = responses.split_once("instance0").unwrap();
    assert!(first.starts_with("HTTP/1.1 200"), "{responses}");
    assert!(second.starts_with("HTTP/1.1 400"), "{responses}");
    assert!(second.trim_end().ends_with("an invalid Content-Length"));
}
