//! One UDP check: an empty datagram. Silence and any answer pass; a refusal is critical.
//! Source: Consul 2.1 documentation, "Define health checks"; transcripts/agent/runs.txt.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::time::Duration;

use tokio::net::UdpSocket;
use tokio::time::timeout;
use tribune_agent_core::ProbeOutcome;
use tribune_client::io_text;
use tribune_os::net::udp::targets;

use super::dial::host;
use super::passing;
use super::resolve::{ResolveError, Resolver};

/// Why a UDP check fails. The messages are worded as in Go.
#[derive(Debug, thiserror::Error)]
pub(super) enum UdpError {
    #[error("dial udp: {0}")]
    Resolve(#[from] ResolveError),
    #[error("dial udp: lookup {host}: i/o timeout")]
    LookupTimedOut { host: String },
    #[error("dial udp: address {0}: no such host")]
    NoAddress(String),
    #[error("dial udp {to}: {}", io_text(.error))]
    Dial { to: SocketAddr, error: io::Error },
    /// Sending or receiving has failed. `verb` is `write` or `read`.
    #[error("{verb} udp {from}->{to}: {verb}: {}", io_text(.error))]
    Exchange {
        verb: &'static str,
        from: SocketAddr,
        to: SocketAddr,
        error: io::Error,
    },
}

/// Sends a datagram, and waits for a reply or a refusal. If the address resolves to several IP
/// addresses and all of them fail, this returns the error of the first.
///
/// The caller treats a timeout as a passing check, because a UDP service need not reply. A DNS
/// lookup that hangs must not pass in that way, so it fails after `lookup_time_max`.
pub(super) async fn probe(
    address: &str,
    resolver: &Resolver,
    lookup_time_max: Duration,
) -> Result<ProbeOutcome, UdpError> {
    let lookup_timed_out = |_| UdpError::LookupTimedOut {
        host: host(address).to_owned(),
    };
    let resolved = timeout(lookup_time_max, resolver.find(address))
        .await
        .map_err(lookup_timed_out)??;
    let mut first_failure = None;
    for target in targets(&resolved) {
        match exchange(target).await {
            Ok(()) => return Ok(success(address)),
            Err(error) => first_failure = first_failure.or(Some(error)),
        }
    }
    Err(first_failure.unwrap_or_else(|| UdpError::NoAddress(address.to_owned())))
}

pub(super) fn success(address: &str) -> ProbeOutcome {
    passing(format!("UDP connect {address}: Success"))
}

/// Sends an empty datagram, and waits without a time limit for a reply or a refusal.
async fn exchange(to: SocketAddr) -> Result<(), UdpError> {
    let any_local_ip = if to.is_ipv4() {
        IpAddr::from(Ipv4Addr::UNSPECIFIED)
    } else {
        Ipv6Addr::UNSPECIFIED.into()
    };
    let any_port = 0;
    let dial_failed = |error| UdpError::Dial { to, error };
    let socket = UdpSocket::bind((any_local_ip, any_port))
        .await
        .map_err(dial_failed)?;
    socket.connect(to).await.map_err(dial_failed)?;
    let from = socket.local_addr().map_err(dial_failed)?;
    let failed = |verb, error| UdpError::Exchange {
        verb,
        from,
        to,
        error,
    };
    socket
        .send(&[])
        .await
        .map_err(|error| failed("write", error))?;
    socket
        .recv(&mut [0; 1])
        .await
        .map_err(|error| failed("read", error))?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::super::resolve::hanging;
    use super::*;

    const LIMIT: Duration = Duration::from_secs(10);

    #[tokio::test(start_paused = true)]
    async fn a_lookup_without_an_answer_fails_a_udp_check() {
        let (resolver, _held) = hanging();
        let probe = probe("dead.example:53", &resolver, LIMIT);
        let (found, ()) = tokio::join!(probe, tokio::time::advance(LIMIT));
        assert_eq!(
            found.unwrap_err().to_string(),
            "dial udp: lookup dead.example: i/o timeout"
        );
    }

    #[tokio::test]
    async fn a_name_with_both_families_reaches_a_target_in_either() {
        let both = [Ipv6Addr::LOCALHOST.into(), IpAddr::from([127, 0, 0, 1])];
        let resolver = Resolver::asking(move |_| Ok(both.to_vec()));
        // A machine may lack IPv6.
        for target in both
            .into_iter()
            .filter_map(|ip| std::net::UdpSocket::bind((ip, 0)).ok())
        {
            let address = format!("both:{}", target.local_addr().unwrap().port());
            target.set_read_timeout(Some(LIMIT)).unwrap();
            let echo = std::thread::spawn(move || {
                let (_, from) = target.recv_from(&mut [0; 1]).unwrap();
                target.send_to(b"!", from).unwrap();
            });
            probe(&address, &resolver, LIMIT).await.unwrap();
            echo.join().unwrap();
        }
    }

    #[tokio::test]
    async fn if_both_families_fail_the_error_names_the_first_address() {
        let both = [Ipv6Addr::LOCALHOST.into(), IpAddr::from([127, 0, 0, 1])];
        let resolver = Resolver::asking(move |_| Ok(both.to_vec()));
        // A socket that is connected to itself keeps its port, and refuses all other senders.
        let refusing = std::net::UdpSocket::bind("127.0.0.1:0").unwrap();
        refusing.connect(refusing.local_addr().unwrap()).unwrap();
        let port = refusing.local_addr().unwrap().port();
        let error = probe(&format!("both:{port}"), &resolver, LIMIT)
            .await
            .unwrap_err();
        assert!(
            error.to_string().contains(&format!("[::1]:{port}: ")),
            "{error}"
        );
    }
}
