//! Checks the `telemetry` block: the addresses of collectors, and the rules that select metrics.

use std::num::NonZeroU16;
use std::path::PathBuf;

use crate::error::Findings;
use crate::runtime::{Host, TelemetryConfig};
use crate::settings::Settings;

/// The address of a collector of metrics.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CollectorAddress {
    Network {
        host: String,
        /// `None` if the address has no port, in which case [`COLLECTOR_PORT`] is used.
        port: Option<u16>,
    },
    /// A unix socket.
    Path(PathBuf),
}

/// The usual port of statsd, statsite and DogStatsD.
pub const COLLECTOR_PORT: u16 = 8125;

impl CollectorAddress {
    /// Parses `host:port`, `host`, `:port` (on localhost), or `unix://` followed by an absolute
    /// path. Returns `None` for anything else.
    pub fn parse(text: &str) -> Option<CollectorAddress> {
        if let Some(path) = text.strip_prefix("unix://") {
            if !path.starts_with('/') {
                return None;
            }
            return Some(CollectorAddress::Path(path.into()));
        }

        let (host, port) = match text.rsplit_once(':') {
            // In an IPv6 address without brackets, the last colon does not introduce a port.
            Some((host, port_text)) if !is_ipv6(text) => {
                let port = port_text.parse::<NonZeroU16>().ok()?;
                (host, Some(port.get()))
            }
            _ => (text, None),
        };
        let in_brackets = host
            .strip_prefix('[')
            .and_then(|rest| rest.strip_suffix(']'));
        let host = match in_brackets {
            Some(address) if is_ipv6(address) => address,
            None if host.is_empty() && port.is_some() => "localhost",
            None if is_host_name(host) || is_ipv6(host) => host,
            _ => return None,
        };
        Some(CollectorAddress::Network {
            host: host.to_owned(),
            port,
        })
    }
}

fn is_ipv6(text: &str) -> bool {
    text.parse::<std::net::Ipv6Addr>().is_ok()
}

/// Whether the string looks like a host name or an IPv4 address.
fn is_host_name(text: &str) -> bool {
    !text.is_empty()
        && text
            .chars()
            .all(|symbol| symbol.is_alphanumeric() || "-_.".contains(symbol))
}

/// Reports collector addresses to which no metrics can be sent. An agent only warns and starts
/// anyway, while `validate` fails.
pub fn collectors(
    config: &TelemetryConfig,
    settings: &Settings,
    host: Host,
    findings: &mut Findings,
) {
    for (key, address) in [
        ("telemetry.statsd_address", &config.statsd_address),
        ("telemetry.statsite_address", &config.statsite_address),
        ("telemetry.dogstatsd_addr", &config.dogstatsd_addr),
    ] {
        if address.is_empty() {
            continue;
        }
        let origin = settings.origin(key);
        match CollectorAddress::parse(address) {
            None => {
                let reason = format!(
                    "{origin}: no metrics can be sent to {address:?}. Specify a host and a port, \
                     such as 127.0.0.1:{COLLECTOR_PORT}"
                );
                let is_loaded_by_agent = host.is_local;
                if is_loaded_by_agent {
                    findings.warn(reason)
                } else {
                    findings.rule(reason)
                }
            }
            Some(CollectorAddress::Network { port: None, .. }) => findings.warn(format!(
                "{origin}: {address:?} has no port, so metrics go to port {COLLECTOR_PORT} there"
            )),
            Some(_) => {}
        }
    }
}

/// Warns about each rule of `prefix_filter` that has no effect because it lacks a sign.
pub fn prefix_filter(config: &TelemetryConfig, findings: &mut Findings) {
    for rule in &config.prefix_filter {
        if !rule.starts_with(['+', '-']) {
            findings.warn(format!(
                "telemetry.prefix_filter: the rule {rule:?} is ignored. Start it with + to show \
                 the metrics, or with - to hide them"
            ));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_have_a_host_and_may_lack_a_port() {
        for (text, host, port) in [
            ("statsd.example:9125", "statsd.example", Some(9125)),
            ("statsd_1", "statsd_1", None),
            (":9125", "localhost", Some(9125)),
            ("[::1]:9125", "::1", Some(9125)),
            ("::1", "::1", None),
            ("10.0.0.1", "10.0.0.1", None),
        ] {
            let expected = CollectorAddress::Network {
                host: host.to_owned(),
                port,
            };
            assert_eq!(CollectorAddress::parse(text), Some(expected), "{text}");
        }
        let path = CollectorAddress::Path("/run/dsd".into());
        assert_eq!(CollectorAddress::parse("unix:///run/dsd"), Some(path));
        for text in [
            "",
            ":",
            "http://statsd:8125",
            "udp://10.0.0.1:8125",
            "statsd:port",
            "statsd:0",
            "statsd:81250",
            "10.0.0.1:8125/",
            "a b:8125",
            "a,b",
            "[10.0.0.1]:8125",
            "unix://",
            "/run/dsd",
        ] {
            assert_eq!(CollectorAddress::parse(text), None, "{text}");
        }
    }
}
