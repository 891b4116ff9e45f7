//! Clients and instances that wait for each other, and the timeouts that end the wait.

use std::net::Shutdown;

use bytes::Bytes;
use hyper::Response;
use tribune_os::net::tcp::Observer;

use super::peers::*;
use super::*;

const GET: &str = "GET / HTTP/1.1\r\nHost: web\r\n\r\n";
const PUT: &str =
    "PUT / HTTP/1.1\r\nHost: web\r\nExpect: 100-Continue\r\nContent-Length: 2\r\n\r\n";
const SHORT: Duration = Duration::from_millis(100);
const LONG: Duration = Duration::from_secs(3600);

#[test]
fn the_instance_decides_whether_a_client_sends_its_body() {
    let (world, listener) = with_listener(with_limits(Limits {
        continue_timeout: LONG,
        ..Limits::default()
    }));
    let mut client = client_with(&world, PUT);
    let (mut instance, head) = next_request(&listener);
    assert_eq!(
        Vec::from_iter(head.lines().filter(|line| line.starts_with("expect"))),
        ["expect: 100-continue"]
    );
    send(
        &mut instance,
        "HTTP/1.1 401 No\r\nContent-Length: 0\r\n\r\n",
    );
    let head = read_head(&mut client).unwrap();
    assert!(
        head.starts_with("HTTP/1.1 401") && head.contains("connection: close"),
        "{head}"
    );

    let mut client = client_with(&world, PUT);
    let (mut instance, _) = next_request(&listener);
    send(&mut instance, "HTTP/1.1 100 Continue\r\n\r\n");
    assert_eq!(status(&mut client), "100");

    // This one does not wait.
    let _client = client_with(&world, &format!("{PUT}ab"));
    let mut body = [0; 2];
    next_request(&listener).0.read_exact(&mut body).unwrap();
    assert_eq!(&body, b"ab");
}

#[test]
fn the_balancer_asks_for_the_body_if_the_instance_does_not() {
    let world = World::start(
        with_limits(Limits {
            continue_timeout: SHORT,
            ..Limits::default()
        }),
        &[echoes],
    );
    let mut client = client_with(&world, PUT);
    assert_eq!(status(&mut client), "100");
    send(&mut client, "ab");
    assert_eq!(status(&mut client), "200");
}

#[test]
fn a_client_that_closes_its_side_gets_its_answer_and_the_instance_learns_of_it() {
    let (world, listener) = with_listener(LoadBalancer::default());
    for is_slow in [true, false] {
        let mut client = client_with(&world, GET);
        client.get_ref().shutdown(Shutdown::Write).unwrap();
        let (mut instance, _) = next_request(&listener);
        if is_slow {
            assert_eq!(instance.read(&mut [0]).unwrap(), 0);
        }
        send(
            &mut instance,
            "HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nok",
        );
        let mut answer = String::new();
        client.read_to_string(&mut answer).unwrap();
        assert!(answer.ends_with("\r\n\r\nok"), "{answer}");
    }
}

#[test]
fn connections_end_at_their_timeouts() {
    let limits = Limits {
        half_close_timeout: SHORT,
        idle_timeout: SHORT * 10,
        ..Limits::default()
    };
    let (world, listener) = with_listener(LoadBalancer {
        response_timeout: LONG.into(),
        ..with_limits(limits)
    });
    let mut idle = world.connect();
    let mut half_closed = client_with(&world, GET);
    let _instance = next_request(&listener);
    half_closed.get_ref().shutdown(Shutdown::Write).unwrap();
    assert_eq!(
        [
            half_closed.read(&mut [0]).unwrap(),
            idle.read(&mut [0]).unwrap()
        ],
        [0, 0]
    );
}

/// Writes until the connection breaks, or takes nothing for this time. Returns what it has taken.
fn fill(stream: &mut TcpStream, time: Duration) -> std::io::Result<u64> {
    stream.set_write_timeout(Some(time)).unwrap();
    let mut sent = 0;
    loop {
        match stream.write(&[0; 64 << 10]) {
            Ok(count) => sent += count as u64,
            Err(error) if error.kind() == std::io::ErrorKind::WouldBlock => return Ok(sent),
            Err(error) => return Err(error),
        }
    }
}

#[test]
fn a_reader_may_pause_for_longer_than_a_dead_peer_stays() {
    let limits = Limits {
        dead_peer_timeout: SHORT * 2,
        ..Limits::default()
    };
    let (world, listener) = with_listener(LoadBalancer {
        protocol: Protocol::Tcp,
        ..with_limits(limits)
    });
    let (mut client, (mut instance, _)) = (world.connect(), listener.accept().unwrap());
    let sent = fill(&mut client, SHORT * 10).unwrap();
    client.shutdown(Shutdown::Write).unwrap();
    assert_eq!(
        std::io::copy(&mut instance, &mut std::io::sink()).unwrap(),
        sent
    );
}

#[test]
fn a_client_that_reads_nothing_is_cut_off_only_by_a_timeout() {
    let by_send_timeout = with_limits(Limits {
        send_timeout: SHORT,
        ..Limits::default()
    });
    let by_deadline = LoadBalancer {
        request_timeout: (SHORT * 10).into(),
        ..LoadBalancer::default()
    };
    for settings in [by_send_timeout, by_deadline] {
        let (world, listener) = with_listener(settings);
        let _client = client_with(&world, GET);
        let (mut instance, _) = next_request(&listener);
        send(&mut instance, "HTTP/1.1 200 OK\r\n\r\n");
        fill(instance.get_mut(), WAIT_TIME_MAX).unwrap_err();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_timeout_ends_only_its_own_stream() {
    let (address, mut calls) = http2_instance(&roomy()).await;
    let limits = Limits {
        send_timeout: SHORT,
        ..Limits::default()
    };
    let request_timeout = (SHORT * 10).into();
    let drain_timeout = Duration::ZERO.into();
    let world = World::of(
        LoadBalancer {
            request_timeout,
            drain_timeout,
            ..with_limits(limits)
        },
        vec![address],
    );
    let channel = Channel::open(&world).await;
    let mut begin = async || {
        let (response, upload) = channel.begin("/held");
        let (request, mut respond) = in_time(calls.recv()).await.unwrap();
        let download = respond.send_response(Response::new(()), false).unwrap();
        (
            in_time(response).await.unwrap().into_body(),
            upload,
            download,
            request,
        )
    };
    let mut open = begin().await;
    let mut unread = begin().await;
    let mut overdue = begin().await;
    unread.2.send_data(vec![0; 1 << 20].into(), false).unwrap();
    in_time(std::future::poll_fn(|context| unread.2.poll_reset(context)))
        .await
        .unwrap();
    // The time of a call counts from the end of its request.
    overdue.1.send_data(Bytes::new(), true).unwrap();
    assert_eq!(
        in_time(read_all(overdue.0)).await.unwrap().1.unwrap()["grpc-status"],
        "4"
    );
    open.2.send_data("late".into(), true).unwrap();
    assert_eq!(in_time(read_all(open.0)).await.unwrap().0, 4);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_connection_is_not_idle_while_its_client_has_more_to_read() {
    let (world, listener) = with_listener(with_limits(Limits {
        idle_timeout: SHORT * 5,
        ..Limits::default()
    }));
    let mut old = client_with(&world, GET);
    let (mut instance, _) = next_request(&listener);
    send(
        &mut instance,
        "HTTP/1.1 200 OK\r\nContent-Length: 1000000\r\nConnection: close\r\n\r\n",
    );
    instance.get_mut().write_all(&vec![0; 1_000_000]).unwrap();

    let stream = tokio::net::TcpStream::connect(world.proxy.address())
        .await
        .unwrap();
    let mut builder = h2::client::Builder::new();
    builder
        .initial_window_size(1 << 20)
        .initial_connection_window_size(1 << 20);
    let (mut sender, mut connection) = builder.handshake::<_, Bytes>(stream).await.unwrap();
    let request = hyper::Request::get("http://web/").body(()).unwrap();
    let (response, _) = sender.send_request(request, true).unwrap();
    let served = tokio::task::spawn_blocking(move || next_request(&listener).0);
    let mut instance = tokio::select! {
        instance = served => instance.unwrap(),
        _ = &mut connection => panic!("it has ended"),
    };
    send(
        &mut instance,
        "HTTP/1.1 200 OK\r\nContent-Length: 1000000\r\n\r\n",
    );
    instance.get_mut().write_all(&vec![0; 1_000_000]).unwrap();

    // This one has nothing to read, and ends when the others would.
    let mut silent = client_with(&world, "PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n");
    silent.read_to_end(&mut Vec::new()).unwrap();
    spawn(connection);
    assert_eq!(
        read_all(in_time(response).await.unwrap().into_body())
            .await
            .unwrap()
            .0,
        1_000_000
    );
    read_head(&mut old).unwrap();
    assert_eq!(
        std::io::copy(&mut old, &mut std::io::sink()).unwrap(),
        1_000_000
    );
}

#[test]
fn a_tunnel_ends_if_a_client_dies_after_it_has_closed_its_side() {
    let limits = Limits {
        dead_peer_timeout: SHORT,
        max_connections: 1,
        ..Limits::default()
    };
    let (world, listener) = with_listener(LoadBalancer {
        protocol: Protocol::Tcp,
        ..with_limits(limits)
    });
    let (client, (mut instance, _)) = (world.connect(), listener.accept().unwrap());
    client.shutdown(Shutdown::Write).unwrap();
    assert_eq!(instance.read(&mut [0]).unwrap(), 0);
    Observer::new(&client, SHORT).reset_on_close();
    drop(client);
    // This one gets room only then.
    std::thread::spawn(move || listener.accept().unwrap().0.write_all(b"x"));
    assert_eq!(world.connect().read(&mut [0]).unwrap(), 1);
}

#[test]
fn an_upload_after_its_response_is_not_idle_and_does_not_trouble_the_end() {
    let settings = LoadBalancer {
        limits: Limits {
            idle_timeout: SHORT * 5,
            ..Limits::default()
        },
        ..quick()
    };
    let (mut world, listener) = with_listener(settings);
    let mut client = client_with(
        &world,
        "PUT / HTTP/1.1\r\nHost: web\r\nContent-Length: 999999999\r\n\r\n",
    );
    let (mut instance, _) = next_request(&listener);
    send(&mut instance, "HTTP/1.1 202 X\r\nContent-Length: 0\r\n\r\n");
    assert_eq!(status(&mut client), "202");
    let silent = world.connect();
    silent.set_read_timeout(Some(SHORT / 5)).unwrap();
    while (&silent).read(&mut [0]).is_err() {
        send(&mut client, "a");
    }
    client.get_ref().set_read_timeout(Some(SHORT / 5)).unwrap();
    fill(client.get_mut(), SHORT).unwrap();
    client.read(&mut [0]).unwrap_err();
    world.proxy.stop_accepting();
    world.proxy.threads.pop().unwrap().join().unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn an_idle_client_that_ignores_goaway_gives_way() {
    let world = World::start(
        LoadBalancer {
            limits: Limits {
                max_connections: 2,
                ..Limits::default()
            },
            ..quick()
        },
        &[answers],
    );
    let stream = tokio::net::TcpStream::connect(world.proxy.address())
        .await
        .unwrap();
    let (mut sender, mut connection) = h2::client::handshake(stream).await.unwrap();
    let request = hyper::Request::get("http://web/").body(()).unwrap();
    tokio::select! {
        response = sender.send_request(request, true).unwrap().0 => drop(response.unwrap()),
        _ = &mut connection => panic!("it has ended"),
    }
    let _busy = client_with(
        &world,
        "PUT / HTTP/1.1\r\nHost: web\r\nContent-Length: 9\r\n\r\n",
    );
    let mut next = client_with(&world, GET);
    next.get_ref()
        .set_read_timeout(Some(WAIT_TIME_MAX))
        .unwrap();
    assert_eq!(status(&mut next), "200");
}

#[test]
fn an_instance_learns_that_its_client_has_reset_a_websocket() {
    const UPGRADE: &str = "Connection: upgrade\r\nUpgrade: websocket\r\n\r\n";
    let (world, listener) = with_listener(quick());
    let mut client = client_with(&world, &format!("GET / HTTP/1.1\r\nHost: web\r\n{UPGRADE}"));
    let (mut instance, _) = next_request(&listener);
    send(&mut instance, &format!("HTTP/1.1 101 X\r\n{UPGRADE}x"));
    assert_eq!(status(&mut client), "101");
    client.read_exact(&mut [0]).unwrap();
    Observer::new(client.get_ref(), SHORT).reset_on_close();
    drop(client);
    assert_eq!(
        instance.read(&mut [0]).unwrap_err().kind(),
        std::io::ErrorKind::ConnectionReset
    );
}
