//! Network addresses as text.

use std::fmt::Display;

/// Joins a host and a port. An IPv6 address is put in brackets, unless it already has them.
pub fn host_and_port(host: &str, port: impl Display) -> String {
    if host.contains(':') && !host.starts_with('[') {
        format!("[{host}]:{port}")
    } else {
        format!("{host}:{port}")
    }
}
