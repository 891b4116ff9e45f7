//! Resolves host names for all health checks.
//!
//! The system's resolver blocks a thread, so each lookup runs in its own task and publishes its
//! result on a watch channel. All checks that need the same name wait on that channel, and a
//! successful result is reused for a moment.
//!
//! Invariant: at most [`THREADS_MAX`] threads wait for the system's resolver, and at most one for
//! each name, even if the checks that started them have ended.

use std::collections::HashMap;
use std::io;
use std::net::{IpAddr, SocketAddr, SocketAddrV6, ToSocketAddrs};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use futures_util::FutureExt as _;
use tokio::sync::{Semaphore, watch};
use tokio::task::JoinSet;
use tokio::time::Instant;
use tribune_os::net::interfaces::index_of;

/// The maximum number of threads that wait for the system's resolver, so that a dead name server
/// cannot block all of the runtime's threads.
const THREADS_MAX: usize = 64;
/// How long a successful lookup is cached. This is long enough for checks of one host that run
/// together to share it, and short enough for each check to see a change at its next run.
const CACHED_FOR: Duration = Duration::from_secs(1);
/// Once the cache has this many entries, the resolver deletes the expired ones.
const CACHE_CLEANUP_ENTRIES: usize = 1024;
/// The maximum number of pending lookups, which is about as many as a large agent has checks. Their
/// tasks need a few MiB in total.
const PENDING_MAX: usize = 16 * 1024;
/// The maximum number of addresses to use for one name. Further ones are ignored.
const ADDRESSES_MAX: usize = 8;

/// Resolves host names, and caches the results briefly. Clones share the cache.
#[derive(Clone)]
pub(super) struct Resolver {
    lookups: Arc<Mutex<Lookups>>,
    /// One permit for each thread that may wait for the system's resolver.
    threads: Arc<Semaphore>,
    system: Arc<SystemResolver>,
    /// True to refuse link-local addresses, where cloud providers serve a machine's credentials.
    pub refuses_link_local: bool,
}

/// Looks up the addresses of a host, and blocks the thread meanwhile.
type SystemResolver = dyn Fn(&str) -> io::Result<Vec<IpAddr>> + Send + Sync;

/// The pending lookups, and recent results.
#[derive(Default)]
struct Lookups {
    by_host: HashMap<String, Lookup>,
    /// The tasks of the pending lookups. A lookup outlives the health check that started it, so
    /// that the next check of a hanging host waits for it instead of blocking another thread.
    tasks: JoinSet<()>,
}

/// One lookup, which may still be pending.
struct Lookup {
    started: Instant,
    /// Holds `None` until the lookup has ended.
    result: watch::Receiver<Option<LookupResult>>,
}

/// The result of a lookup. The list of addresses may be empty.
type LookupResult = Result<Vec<IpAddr>, LookupError>;

/// Why `host:port` could not be resolved. The messages are worded as in Go, without the `dial`
/// prefix.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum ResolveError {
    #[error("address {0}: missing port in address")]
    MissingPort(String),
    #[error("address {0}: too many colons in address")]
    TooManyColons(String),
    #[error("address {0}: invalid port")]
    InvalidPort(String),
    #[error("address {0}: a hardened agent does not check link-local addresses")]
    LinkLocal(String),
    #[error("lookup {host}: {cause}")]
    Lookup { host: String, cause: LookupError },
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum LookupError {
    #[error("no such host")]
    UnknownHost,
    #[error("too many other names are being looked up")]
    Overloaded,
    /// A temporary failure, with the message of the system's resolver.
    #[error("{0}")]
    Temporary(String),
}

fn is_link_local(ip: IpAddr) -> bool {
    match ip.to_canonical() {
        IpAddr::V4(ip) => ip.is_link_local(),
        IpAddr::V6(ip) => ip.is_unicast_link_local(),
    }
}

/// Parses a scoped IPv6 address such as `fe80::1%eth0`. A URL escapes the `%` as `%25`.
/// Source: RFC 6874.
fn parse_scoped_ipv6(host: &str, port: u16) -> Option<SocketAddr> {
    let (address, interface) = host.split_once('%')?;
    let index = index_of(interface).or_else(|| index_of(interface.strip_prefix("25")?))?;
    let flow_info = 0;
    Some(SocketAddrV6::new(address.parse().ok()?, port, flow_info, index).into())
}

impl Default for Resolver {
    fn default() -> Resolver {
        Resolver::asking(|host| {
            let any_port = 0;
            Ok((host, any_port)
                .to_socket_addrs()?
                .map(|address| address.ip())
                .collect())
        })
    }
}

impl Resolver {
    /// The addresses of `host:port`, at least one.
    pub async fn find(&self, address: &str) -> Result<Vec<SocketAddr>, ResolveError> {
        let mut found = self.find_unfiltered(address).await?;
        if self.refuses_link_local {
            found.retain(|candidate| !is_link_local(candidate.ip()));
        }
        if found.is_empty() {
            return Err(ResolveError::LinkLocal(address.to_owned()));
        }
        Ok(found)
    }

    /// Resolves `host:port` to at least one address, including link-local ones.
    async fn find_unfiltered(&self, address: &str) -> Result<Vec<SocketAddr>, ResolveError> {
        if let Ok(literal) = address.parse() {
            return Ok(vec![literal]);
        }
        let missing = || ResolveError::MissingPort(address.to_owned());
        let (host, port) = address.rsplit_once(':').ok_or_else(missing)?;
        if host.contains(':') && !host.starts_with('[') {
            return Err(ResolveError::TooManyColons(address.to_owned()));
        }
        let port: u16 = port
            .parse()
            .map_err(|_| ResolveError::InvalidPort(address.to_owned()))?;
        let host = host.trim_start_matches('[').trim_end_matches(']');
        if let Some(scoped) = parse_scoped_ipv6(host, port) {
            return Ok(vec![scoped]);
        }
        let found = self.lookup(host).await?;
        Ok(found
            .into_iter()
            .map(|ip| SocketAddr::new(ip, port))
            .collect())
    }

    /// A resolver that calls the blocking function `system` for each lookup.
    pub fn asking(
        system: impl Fn(&str) -> io::Result<Vec<IpAddr>> + Send + Sync + 'static,
    ) -> Self {
        Resolver {
            lookups: Arc::default(),
            threads: Arc::new(Semaphore::new(THREADS_MAX)),
            system: Arc::new(system),
            refuses_link_local: false,
        }
    }

    async fn lookup(&self, host: &str) -> Result<Vec<IpAddr>, ResolveError> {
        let host = if host.is_empty() { "localhost" } else { host };
        let failed = |cause| ResolveError::Lookup {
            host: host.to_owned(),
            cause,
        };
        let mut receiver = self
            .join_or_start(host)
            .ok_or_else(|| failed(LookupError::Overloaded))?;
        // The sender is gone if the resolver was dropped or its thread panicked.
        let result = receiver
            .wait_for(Option::is_some)
            .await
            .map_err(|_| failed(LookupError::UnknownHost))?;
        match result.as_ref() {
            Some(Ok(addresses)) if !addresses.is_empty() => Ok(addresses.clone()),
            Some(Err(error)) => Err(failed(error.clone())),
            Some(Ok(_)) | None => Err(failed(LookupError::UnknownHost)),
        }
    }

    /// Joins a pending or recent lookup of a host, or starts a new one. Returns `None` if too many
    /// lookups are pending.
    fn join_or_start(&self, host: &str) -> Option<watch::Receiver<Option<LookupResult>>> {
        let now = Instant::now();
        let mut lookups = self.lookups.lock().unwrap_or_else(PoisonError::into_inner);
        let Lookups { by_host, tasks } = &mut *lookups;
        if let Some(lookup) = by_host.get(host).filter(|lookup| lookup.is_usable(now)) {
            return Some(lookup.result.clone());
        }

        // Remove the finished tasks, so that only pending ones count towards the limit.
        while tasks.try_join_next().is_some() {}
        if tasks.len() >= PENDING_MAX {
            return None;
        }
        if by_host.len() >= CACHE_CLEANUP_ENTRIES {
            by_host.retain(|_, lookup| lookup.is_usable(now));
        }

        let (sender, receiver) = watch::channel(None);
        by_host.insert(
            host.to_owned(),
            Lookup {
                started: now,
                result: receiver.clone(),
            },
        );
        let task = run_lookup(
            self.system.clone(),
            self.threads.clone(),
            host.to_owned(),
            sender,
        );
        tasks.spawn(task.boxed());
        Some(receiver)
    }
}

impl Lookup {
    /// True if another check may share this lookup, because it is still pending or has succeeded
    /// recently. A failure is never cached, and reaches only the checks that were already waiting.
    fn is_usable(&self, now: Instant) -> bool {
        match &*self.result.borrow() {
            // `has_changed` fails if the lookup's task has ended without sending a result.
            None => self.result.has_changed().is_ok(),
            Some(Ok(_)) => now.duration_since(self.started) < CACHED_FOR,
            Some(Err(_)) => false,
        }
    }
}

/// Waits for a free thread, asks the system's resolver for `host`, and publishes the result.
async fn run_lookup(
    system: Arc<SystemResolver>,
    threads: Arc<Semaphore>,
    host: String,
    sender: watch::Sender<Option<LookupResult>>,
) {
    let Ok(permit) = threads.acquire_owned().await else {
        return;
    };
    let work = tokio::task::spawn_blocking(move || {
        // Hold the thread's permit until the blocking lookup returns.
        let _permit = permit;
        let mut found = system(&host)?;
        found.truncate(ADDRESSES_MAX);
        Ok(found)
    });
    let found = work
        .await
        .unwrap_or_else(|error| Err(io::Error::other(error)));
    sender.send_replace(Some(found.map_err(|error| classify(&error))));
}

/// Decides whether a name does not exist or its lookup has failed temporarily. The standard library
/// reports that difference only in the text of the error.
fn classify(error: &io::Error) -> LookupError {
    let text = error.to_string();
    let reason = text.split_once(": ").map(|(_, rest)| rest.to_lowercase());
    match reason {
        Some(reason) if reason.contains("temporary") => LookupError::Temporary(reason),
        _ => LookupError::UnknownHost,
    }
}

/// A resolver whose lookups hang until the returned sender is dropped.
#[cfg(test)]
pub(super) fn hanging() -> (Resolver, std::sync::mpsc::Sender<()>) {
    let (release, held) = std::sync::mpsc::channel();
    let held = Mutex::new(held);
    let resolver = Resolver::asking(move |_| {
        let held = held.lock().unwrap_or_else(PoisonError::into_inner);
        let _ = held.recv();
        Err(io::Error::other("released"))
    });
    (resolver, release)
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};
    use std::sync::mpsc;

    use super::*;

    const HERE: [IpAddr; 1] = [IpAddr::V4(std::net::Ipv4Addr::LOCALHOST)];

    #[tokio::test]
    async fn the_answer_of_the_system_resolver_gets_the_port() {
        let found = Resolver::default().find("localhost:1").await.unwrap();
        assert!(
            found
                .iter()
                .all(|address| address.ip().is_loopback() && address.port() == 1)
        );
    }

    #[tokio::test(start_paused = true)]
    async fn concurrent_checks_share_one_lookup() {
        let lookups = Arc::new(AtomicUsize::new(0));
        let count = lookups.clone();
        let resolver = Resolver::asking(move |_| {
            count.fetch_add(1, Ordering::SeqCst);
            Ok(HERE.to_vec())
        });
        let (one, other) = tokio::join!(resolver.find("a:1"), resolver.find("a:2"));
        assert_eq!((one.unwrap()[0].port(), other.unwrap()[0].port()), (1, 2));
        assert_eq!(lookups.load(Ordering::SeqCst), 1);
        resolver.find("b:1").await.unwrap();
        assert_eq!(lookups.load(Ordering::SeqCst), 2);
        tokio::time::advance(CACHED_FOR).await;
        resolver.find("a:1").await.unwrap();
        assert_eq!(lookups.load(Ordering::SeqCst), 3);
    }

    #[tokio::test(start_paused = true)]
    async fn a_name_without_an_answer_blocks_only_one_thread() {
        let (release, held) = mpsc::channel::<()>();
        let held = Mutex::new(held);
        let lookups = Arc::new(AtomicUsize::new(0));
        let count = lookups.clone();
        let resolver = Resolver::asking(move |host| {
            if host == "dead" {
                count.fetch_add(1, Ordering::SeqCst);
                let _ = held.lock().unwrap().recv();
            }
            Ok(HERE.to_vec())
        });
        let limit = Duration::from_secs(1);
        for _ in 0..2 * THREADS_MAX {
            let asks = tokio::time::timeout(limit, resolver.find("dead:1"));
            let (found, ()) = tokio::join!(asks, tokio::time::advance(limit));
            assert!(found.is_err());
            // Lookups of other names go on.
            resolver.find("alive:1").await.unwrap();
        }
        assert_eq!(resolver.threads.available_permits(), THREADS_MAX - 1);
        // Waiting lookups get the answer.
        let released = async { drop(release) };
        let (found, ()) = tokio::join!(resolver.find("dead:1"), released);
        found.unwrap();
        assert_eq!(lookups.load(Ordering::SeqCst), 1);
    }

    #[tokio::test]
    async fn a_failed_lookup_is_not_reused_by_later_checks() {
        let lookups = Arc::new(AtomicUsize::new(0));
        let count = lookups.clone();
        let resolver = Resolver::asking(move |_| match count.fetch_add(1, Ordering::SeqCst) {
            0 => Err(io::Error::other("no such name")),
            _ => Ok(HERE.to_vec()),
        });
        let (one, other) = tokio::join!(resolver.find("a:1"), resolver.find("a:1"));
        let expected = "lookup a: no such host";
        assert_eq!(
            [one, other].map(|found| found.unwrap_err().to_string()),
            [expected; 2]
        );
        resolver.find("a:1").await.unwrap();
    }

    #[tokio::test]
    async fn literals_need_no_lookup_and_mistakes_are_named_as_go_names_them() {
        let resolver = Resolver::default();
        let loopback = &tribune_os::net::interfaces::read()[0].interface.name;
        for (address, expected) in [
            ("127.0.0.1:80", Ok("127.0.0.1:80")),
            ("[::1]:80", Ok("[::1]:80")),
            (&format!("[fe80::1%{loopback}]:80"), Ok("[fe80::1%1]:80")),
            (&format!("[fe80::1%25{loopback}]:80"), Ok("[fe80::1%1]:80")),
            ("nowhere", Err("address nowhere: missing port in address")),
            (
                "::1:80:",
                Err("address ::1:80:: too many colons in address"),
            ),
            (
                "localhost:99999",
                Err("address localhost:99999: invalid port"),
            ),
        ] {
            let found = resolver.find(address).await;
            let first = found
                .map(|all| all[0].to_string())
                .map_err(|why| why.to_string());
            let expected = expected.map(str::to_owned).map_err(str::to_owned);
            assert_eq!(first, expected, "{address}");
        }
    }

    /// No socket is opened.
    #[tokio::test]
    async fn link_local_addresses_can_be_refused_in_every_spelling() {
        let near = IpAddr::from([169, 254, 7, 7]);
        let far = IpAddr::from([192, 0, 2, 1]);
        let mut resolver = Resolver::asking(move |host| {
            Ok(if host == "both" {
                vec![near, far]
            } else {
                vec![near]
            })
        });
        assert_eq!(resolver.find("name:80").await, Ok(vec![(near, 80).into()]));
        resolver.refuses_link_local = true;
        assert_eq!(resolver.find("both:80").await, Ok(vec![(far, 80).into()]));
        for address in [
            "name:80",
            "169.254.7.7:80",
            "[::ffff:169.254.7.7]:80",
            "[fe80::7%1]:80",
        ] {
            let error = resolver.find(address).await.unwrap_err();
            assert!(error.to_string().contains("link-local"), "{address}");
        }
    }
}
