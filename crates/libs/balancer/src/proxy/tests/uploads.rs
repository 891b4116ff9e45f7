//! Uploads and reused connections, through a running balancer.

use std::io::{BufReader, Read as _, Write as _};
use std::net::{Shutdown, TcpStream};

use crate::proxy::tests::{World, read_head};
use crate::settings::LoadBalancer;

const CHUNKED: &str =
    "POST / HTTP/1.1\r\nHost: web\r\nConnection: close\r\nTransfer-Encoding: chunked\r\n";

#[test]
fn only_announced_and_harmless_trailers_reach_an_instance() {
    fn returns_chunks(_: usize, stream: TcpStream) {
        let mut stream = BufReader::new(stream);
        let chunks = read_head(&mut stream).and(read_head(&mut stream)).unwrap();
        let head = format!(
            "HTTP/1.1 200 OK\r\nContent-Length: {}\r\n\r\n",
            chunks.len()
        );
        stream
            .get_mut()
            .write_all((head + &chunks).as_bytes())
            .unwrap();
    }
    let world = World::start(LoadBalancer::default(), &[returns_chunks]);
    let body = "1\r\na\r\n0\r\nSum: 1\r\nHost: b\r\nOther: 2\r\n\r\n";
    let answer = world.request(&format!("{CHUNKED}Trailer: Sum, Host\r\n\r\n{body}"));
    assert!(
        answer.ends_with("\r\n\r\n1\r\na\r\n0\r\nsum: 1\r\n\r\n"),
        "{answer}"
    );
}

#[test]
fn a_response_does_not_look_complete_if_its_upload_breaks() {
    fn ends_with_the_upload(_: usize, stream: TcpStream) {
        let mut stream = BufReader::new(stream);
        read_head(&mut stream).unwrap();
        stream
            .get_mut()
            .write_all(b"HTTP/1.1 200 OK\r\n\r\n")
            .unwrap();
        let _ = stream.read_to_end(&mut Vec::new());
    }
    let world = World::start(LoadBalancer::default(), &[ends_with_the_upload]);
    let mut client = BufReader::new(world.connect());
    write!(client.get_mut(), "{CHUNKED}\r\n1\r\na\r\n").unwrap();
    assert!(read_head(&mut client).unwrap().contains("chunked"));
    client.get_mut().write_all(b"no chunk\r\n").unwrap();
    assert_eq!(read_head(&mut client), None);
}

#[test]
fn a_client_that_gives_up_its_upload_still_gets_the_refusal() {
    let world = World::start(LoadBalancer::default(), &[]);
    let mut client = world.connect();
    client
        .write_all(b"POST / HTTP/1.1\r\nHost: web\r\nContent-Length: 9\r\n\r\nhalf")
        .unwrap();
    client.shutdown(Shutdown::Write).unwrap();
    let head = read_head(&mut BufReader::new(client)).unwrap();
    assert!(head.starts_with("HTTP/1.1 503"), "{head}");
}

#[test]
fn the_only_instance_gets_a_safe_request_again_if_it_closes_an_idle_connection() {
    fn answers_once(_: usize, stream: TcpStream) {
        let mut stream = BufReader::new(stream);
        read_head(&mut stream).unwrap();
        stream
            .get_mut()
            .write_all(b"HTTP/1.1 204 No Content\r\n\r\n")
            .unwrap();
        read_head(&mut stream);
    }
    let world = World::start(LoadBalancer::default(), &[answers_once]);
    for answer in [world.get(), world.get()] {
        assert!(answer.starts_with("HTTP/1.1 204"), "{answer}");
    }
}
