//! Where metrics go: the addresses of collectors.

use std::path::PathBuf;

use crate::error::Findings;
use crate::runtime::{Host, TelemetryConfig};
use crate::settings::Settings;

/// The address of a collector of metrics.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CollectorAddress {
    Network {
        host: String,
        /// None if the text has none: then it is [`COLLECTOR_PORT`].
        port: Option<u16>,
    },
    /// A unix socket.
    Path(PathBuf),
}

/// The usual port of statsd, statsite and DogStatsD.
pub const COLLECTOR_PORT: u16 = 8125;

impl CollectorAddress {
    /// Reads `host:port`, `host`, or `unix://` and a path. None for any other text. Without a host,
    /// it is this machine.
    pub fn parse(text: &str) -> Option<CollectorAddress> {
        if let Some(path) = text.strip_prefix("unix://") {
            return Some(CollectorAddress::Path(path.into())).filter(|_| path.starts_with('/'));
        }
        let is_ip = |text: &str| text.parse::<std::net::Ipv6Addr>().is_ok();
        let (host, port) = match text.rsplit_once(':') {
            // A plain IPv6 address has colons too.
            Some((host, port)) if !is_ip(text) => {
                (host, Some(port.parse().ok().filter(|port| *port != 0)?))
            }
            _ => (text, None),
        };
        let inner = host
            .strip_prefix('[')
            .and_then(|rest| rest.strip_suffix(']'));
        let is_name = |host: &str| {
            host.chars()
                .all(|symbol| symbol.is_alphanumeric() || "-_.".contains(symbol))
        };
        let host = match inner {
            Some(inner) if is_ip(inner) => inner,
            None if host.is_empty() && port.is_some() => "localhost",
            None if !host.is_empty() && (is_name(host) || is_ip(host)) => host,
            _ => return None,
        };
        Some(CollectorAddress::Network {
            host: host.to_owned(),
            port,
        })
    }
}

/// Reports addresses to which no metrics can be sent. The agent starts nevertheless.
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
        let origin = settings.origin(key);
        match CollectorAddress::parse(address) {
            _ if address.is_empty() => {}
            None => {
                let reason = format!(
                    "{origin}: no metrics can be sent to {address:?}. Specify a host and a port, \
                     such as 127.0.0.1:{COLLECTOR_PORT}"
                );
                if host.is_local {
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
