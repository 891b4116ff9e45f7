//! How long a connection may be used, given the certificates of its two ends.
//!
//! Invariant: a connection ends when the first of the two certificates expires, or when the peer's
//! root is no longer trusted. It takes new HTTP requests only for the first half of that time, and
//! only until this proxy's certificate is renewed.

use std::future::pending;
use std::sync::Arc;
use std::sync::atomic::AtomicI64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use rustls::RootCertStore;
use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::sign::CertifiedKey;
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until, timeout_at};
use tribune_balancer::proxy::router::Lifetime;
use tribune_base::clock::now_s;
use tribune_client::tls::chain::{self, Role};
use tribune_pki::{CertificateInfo, OwnCertificate};

/// A connection stops taking new requests when this proxy's certificate is renewed, or when either
/// side's certificate nears its expiry. But a new connection takes requests for at least this long,
/// so that it can carry the request for which it was opened.
const USE_TIME_MIN: Duration = Duration::from_millis(500);
/// The shortest time between two warnings about closed connections. When a certificate expires or a
/// root is removed, many connections close at once, and would otherwise flood the log.
const WARNING_INTERVAL_S: i64 = 10;

/// The certificates that the TLS handshake of one connection has relied on.
pub(crate) struct Handshake<'a> {
    pub own: &'a OwnCertificate,
    pub peer_chain: &'a [CertificateDer<'static>],
    /// The trusted CA roots. Whenever they change, the peer's certificate is verified again, and
    /// the connection is closed if that fails. With `None`, the certificate is verified only during
    /// the handshake.
    pub trust: Option<PeerTrust>,
}

/// What is needed to verify the certificate at the other end of an open connection again whenever
/// the trusted CA roots change. If the verification fails, the connection is closed.
pub(crate) struct PeerTrust {
    pub roots: watch::Receiver<RootCertStore>,
    pub role: Role,
}

impl Handshake<'_> {
    /// Computes how long the connection may be used. It must not outlive the TLS certificate of
    /// either side, because those are what authenticated it.
    ///
    /// `wall_ms` is when the handshake ended, in milliseconds since 1970. From then on the
    /// monotonic clock counts, so setting the wall clock closes no connection.
    pub fn lifetime(self, wall_ms: u64) -> Lifetime {
        let mut own_certificate = self.own.0.subscribe();
        let own_key = own_certificate.borrow_and_update().clone();
        let own_leaf = own_key.as_ref().and_then(|key| key.cert.first());
        let peer_leaf = self.peer_chain.first();
        let leaves = peer_leaf.into_iter().chain(own_leaf);
        let first_expiry_ms = leaves.map(expiry_ms).min().unwrap_or_default();
        let time_left = Duration::from_millis(first_expiry_ms.saturating_sub(wall_ms));
        let began = Instant::now();

        let retirement = async move {
            sleep_until(began + USE_TIME_MIN).await;
            // The connection will be closed when either side's certificate expires. Stop taking new
            // HTTP requests halfway to that moment, so that open requests have time to finish. Stop
            // earlier if this proxy's certificate is renewed, so that new requests move to a
            // connection with the new certificate.
            let _ = timeout_at(began + time_left / 2, wait_for_renewal(own_certificate)).await;
        };
        let peer_chain = self.peer_chain.to_vec();
        let trust = self.trust;
        let end = async move {
            let expires_at = began + time_left;
            let why = match timeout_at(expires_at, wait_for_distrust(trust, &peer_chain)).await {
                Ok(()) => "its peer's root is no longer trusted",
                Err(_) => "a certificate of its handshake has expired",
            };
            warn_of_end(&peer_chain, why);
        };
        Lifetime {
            retirement: Box::pin(retirement),
            end: Box::pin(end),
        }
    }
}

/// Returns a lifetime that closes the connection at once. It is used if the proxy lacks its own
/// certificate or the trusted roots by the time a handshake ends.
pub(crate) fn already_over() -> Lifetime {
    Lifetime {
        retirement: Box::pin(pending()),
        end: Box::pin(async {}),
    }
}

/// Returns when a certificate expires, which is at the end of its last valid second. A certificate
/// that cannot be parsed counts as expired.
///
/// Source: RFC 5280, section 4.1.2.5.
fn expiry_ms(certificate: &CertificateDer<'_>) -> u64 {
    let Some(info) = CertificateInfo::parse(certificate) else {
        return 0;
    };
    u64::try_from(info.not_after_s).map_or(0, |last_second| (last_second + 1) * 1000)
}

/// Completes when this proxy's certificate is replaced, and never if it can no longer change.
async fn wait_for_renewal(mut own: watch::Receiver<Option<Arc<CertifiedKey>>>) {
    if own.changed().await.is_err() {
        pending::<()>().await;
    }
}

/// Completes when the trusted CA roots change so that the peer's certificate chain is not valid
/// anymore. An empty chain can never be valid, so the future then completes at once.
///
/// If `trust` is `None`, this connection does not follow changes of the roots, so the future never
/// completes.
async fn wait_for_distrust(trust: Option<PeerTrust>, peer_chain: &[CertificateDer<'static>]) {
    let Some(PeerTrust { mut roots, role }) = trust else {
        return pending().await;
    };
    let Some((leaf, intermediates)) = peer_chain.split_first() else {
        return;
    };
    while roots.changed().await.is_ok() {
        if chain::verify(leaf, intermediates, &roots.borrow(), role, UnixTime::now()).is_err() {
            return;
        }
    }
    pending::<()>().await;
}

/// Logs why a connection was closed, at most once per `WARNING_INTERVAL_S` in the whole process.
fn warn_of_end(peer_chain: &[CertificateDer<'_>], why: &str) {
    // Time is divided into numbered intervals. This is the one that had the last warning.
    static LAST_INTERVAL: AtomicI64 = AtomicI64::new(0);
    let interval = now_s() / WARNING_INTERVAL_S;
    let last_interval = LAST_INTERVAL.swap(interval, Relaxed);
    if last_interval == interval {
        return;
    }
    let info = peer_chain
        .first()
        .and_then(|leaf| CertificateInfo::parse(leaf));
    let peer = info.map(|info| info.uris.into_iter().next().unwrap_or(info.subject));
    tracing::warn!(
        peer,
        why,
        "closed a connection: its client has to connect again"
    );
}

#[cfg(test)]
mod tests {
    use tokio::time::timeout;

    use super::*;
    use crate::tls::Identity;
    use crate::tls::test_ca::{TestCa, chain_of};

    const HOUR: Duration = Duration::from_secs(3600);
    /// The time of the handshakes: a day in the year 2096.
    const START_S: u64 = 4_000_000_000;

    fn in_hours(hours: u64) -> u64 {
        START_S + hours * 3600 - 1
    }

    /// The lifetime of a connection from a caller, at a proxy with this identity.
    fn accepted(own: &Identity, peer_chain: &[CertificateDer<'static>]) -> Lifetime {
        own.handshake(peer_chain, Role::Client)
            .lifetime(START_S * 1000)
    }

    #[tokio::test(start_paused = true)]
    async fn a_connection_is_retired_halfway_to_the_first_expiry_and_ends_at_it() {
        let ca = TestCa::new();
        for (own_hours, peer_hours) in [(10, 20), (20, 10)] {
            let own = Identity::renew(None, &ca.sign("db", in_hours(own_hours)))
                .unwrap()
                .unwrap();
            let lifetime = accepted(&own, &chain_of(&ca.sign("web", in_hours(peer_hours))));
            let began = Instant::now();
            lifetime.retirement.await;
            assert_eq!(began.elapsed(), 5 * HOUR);
            lifetime.end.await;
            assert_eq!(began.elapsed(), 10 * HOUR);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_renewal_retires_a_connection_and_does_not_move_its_end() {
        let ca = TestCa::new();
        let first = ca.sign("db", in_hours(10));
        let own = Identity::renew(None, &first).unwrap().unwrap();
        let mut lifetime = accepted(&own, &chain_of(&ca.sign("web", in_hours(20))));
        let began = Instant::now();

        // An agent sends the same certificate again after each reconnection.
        Identity::renew(Some(&own), &first).unwrap();
        timeout(HOUR, &mut lifetime.retirement).await.unwrap_err();
        Identity::renew(Some(&own), &ca.sign("db", in_hours(30))).unwrap();
        lifetime.retirement.await;
        assert_eq!(began.elapsed(), HOUR);
        lifetime.end.await;
        assert_eq!(began.elapsed(), 10 * HOUR);
    }

    #[tokio::test(start_paused = true)]
    async fn a_connection_ends_when_the_root_of_its_peer_is_removed() {
        let old = TestCa::new();
        let new = TestCa::new();
        let own = Identity::renew(None, &old.sign("db", in_hours(10)))
            .unwrap()
            .unwrap();
        let mut lifetime = accepted(&own, &chain_of(&old.sign("web", in_hours(10))));
        let began = Instant::now();

        let mut renewed = new.sign("db", in_hours(10));
        renewed.roots = old.pem() + &new.pem();
        Identity::renew(Some(&own), &renewed).unwrap();
        timeout(HOUR, &mut lifetime.end).await.unwrap_err();
        renewed.roots = new.pem();
        Identity::renew(Some(&own), &renewed).unwrap();
        lifetime.end.await;
        assert_eq!(began.elapsed(), HOUR);
    }

    #[tokio::test(start_paused = true)]
    async fn a_new_trust_domain_ends_the_connections_of_the_old_one() {
        let ca = TestCa::new();
        let mut certificate = ca.sign("db", in_hours(10));
        let own = Identity::renew(None, &certificate).unwrap().unwrap();
        let lifetime = accepted(&own, &chain_of(&ca.sign("web", in_hours(10))));
        certificate.trust_domain = "other.consul".to_owned();
        Identity::renew(Some(&own), &certificate).unwrap();
        timeout(HOUR, lifetime.end).await.unwrap();
    }
}
