//! Which address of an agent is joined, and the errors if none is reachable.

use std::net::SocketAddr;

use tribune_api::messages;
use tribune_operations::join::{first_reachable, reach};

#[tokio::test]
async fn a_failed_join_returns_the_reason() {
    let why = async |name| reach(name, 8301).await.unwrap_err().to_string();
    assert_eq!(why("").await, "Failed to resolve : lookup : no such host");
    let refused = "dial tcp 127.0.0.1:1: connect: connection refused";
    let refused = messages::join_failed("127.0.0.1:1", refused);
    assert_eq!(why("127.0.0.1:1").await, refused);
}

#[tokio::test]
async fn a_join_tries_each_address_of_a_name() {
    let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let open = listener.local_addr().unwrap();
    let closed = SocketAddr::new(std::net::Ipv6Addr::LOCALHOST.into(), open.port());
    assert_eq!(first_reachable(vec![closed, open]).await.unwrap(), open);
}
