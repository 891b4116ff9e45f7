//! Starts the proxy of a listener, for balancers with and without a table of routes.

use std::io;
use std::net::TcpListener;

use tribune_balancer::proxy::{Proxy, Rules};

/// Starts serving `socket` with one thread for each core.
///
/// # Errors
/// If the socket cannot be set up, or a thread cannot be started.
pub fn start_proxy(rules: Rules, socket: &TcpListener) -> io::Result<Proxy> {
    let threads = std::thread::available_parallelism().map_or(1, usize::from);
    Proxy::start(rules, socket, threads)
}
