//! The limits of connections for each client and in total.

use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;

use tokio::sync::Semaphore;
use tribune_http_server::clients::{Clients, TOO_MANY_CONNECTIONS, TOO_MANY_IN_ALL};

#[test]
fn slots_are_counted_per_client_and_in_total_and_released() {
    let clients = Arc::new(Clients::default());
    let all = Arc::new(Semaphore::new(3));
    let address = |last| IpAddr::from(Ipv4Addr::new(127, 0, 0, last));
    let take = |last| clients.take(address(last), 2, &all);
    let first = take(1).unwrap();
    let _second = take(1).unwrap();
    assert_eq!(take(1).unwrap_err().response(), TOO_MANY_CONNECTIONS);
    let _third = take(2).unwrap();
    assert_eq!(take(2).unwrap_err().response(), TOO_MANY_IN_ALL);
    drop(first);
    assert!(take(1).is_ok());
}
