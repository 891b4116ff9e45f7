//! Stores the certificates that a load balancer or an ingress gateway presents to the public. The
//! store chooses one for each handshake, and reloads their files when they change.
//!
//! A thread polls the files. After a change it builds a new index of the certificates by host name,
//! and swaps it in atomically. Handshakes read only that index and the `Issuer`.
//!
//! Invariants: the choice of a certificate takes no lock and reads no file. A file that cannot be
//! used never replaces one that could.

#![deny(clippy::indexing_slicing, clippy::string_slice)]

mod certificate;
mod files;
mod index;
mod layout;
#[cfg(test)]
mod tests;

use std::fmt;
use std::ops::Range;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError, Weak};
use std::time::{Duration, Instant};

use arc_swap::ArcSwap;
use rustls::crypto::ring::Ticketer;
use rustls::server::{
    ClientHello, ProducesTickets, ResolvesServerCert, ServerSessionMemoryCache,
    StoresServerSessions,
};
use rustls::sign::CertifiedKey;
use rustls::{ServerConfig, SignatureScheme};
use tokio::sync::watch;
use tribune_base::clock::now_s;
use tribune_base::task::BoxFuture;

pub use self::certificate::dns_names;
pub use self::files::{FilePair, FileStatus, Files, LoadedFiles, StoreError};
use self::index::{Index, Requirements};

/// A long-lived certificate is overdue for replacement when at most 30 days are left. The
/// certificates of agents have the same threshold.
const NEAR_END_S_MAX: i64 = 30 * 24 * 3600;
/// A short-lived certificate is overdue for replacement when only a quarter of its lifetime is
/// left, because tools normally renew it when a third is left.
const NEAR_END_LIFE_PARTS: i64 = 4;
/// The shortest pause between two checks of the certificate files for changes. A changed file is
/// loaded only once two checks in a row have seen the same metadata, because it may still be being
/// written. Tests use a shorter pause to run quickly.
const CHECK_INTERVAL_MIN: Duration = Duration::from_millis(if cfg!(test) { 20 } else { 1000 });
const CHECK_INTERVAL_MAX: Duration = Duration::from_secs(30);
/// The pause after checking the files is this many times as long as the check took, so that even
/// thousands of files need only about 1% of a core.
const PAUSE_FACTOR: u32 = 100;
const TLS12_SESSIONS_MAX: usize = 1024;
/// A client gets several tickets, because each is used once and a browser opens several
/// connections.
const TICKETS_PER_HANDSHAKE: usize = 2;

/// Chooses the certificate for each handshake. The store starts empty, and survives configuration
/// reloads.
#[derive(Default)]
pub struct CertificateStore {
    index: ArcSwap<Index>,
    issuer: OnceLock<Arc<dyn Issuer>>,
    /// The certificate files being watched. This lock is held during disk reads, so handshakes
    /// never take it.
    files: Mutex<LoadedFiles>,
    /// The status of the certificate files, which can be read without the lock on `files`.
    statuses: ArcSwap<Vec<FileStatus>>,
    changes: watch::Sender<()>,
    /// Dropping this sender stops the thread that polls the files.
    watcher: Mutex<Option<mpsc::Sender<()>>>,
}

impl fmt::Debug for CertificateStore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("CertificateStore")
    }
}

/// Provides certificates that come from a CA instead of from files. Implementations must compare
/// server names case-insensitively.
pub trait Issuer: Send + Sync {
    fn certificate(&self, server_name: &str) -> Option<Arc<CertifiedKey>>;

    /// Waits for the certificate of `server_name` if it is about to become available, for example
    /// while certificates are being loaded at startup. Otherwise returns at once.
    fn wait_for<'a>(&'a self, _server_name: &'a str) -> BoxFuture<'a, ()> {
        Box::pin(std::future::ready(()))
    }

    /// The answer to a TLS-ALPN-01 challenge that is under way.
    fn challenge_certificate(&self, server_name: &str) -> Option<Arc<CertifiedKey>>;
}

/// Lets clients resume their TLS sessions, which saves the signature of a full handshake. All
/// server configurations that share one `Resumption` accept each other's sessions, without
/// verifying the client certificate again.
#[derive(Clone, Debug)]
pub struct Resumption {
    /// Encrypts session tickets with keys that stay in memory and rotate every six hours.
    tickets: Arc<dyn ProducesTickets>,
    /// The session cache for TLS 1.2 clients that do not support tickets.
    sessions: Arc<dyn StoresServerSessions>,
}

impl CertificateStore {
    /// Serves these files instead of the earlier ones, and checks them for changes from now on.
    pub fn use_files(self: &Arc<Self>, mut files: LoadedFiles) {
        let has_files = files.has_paths();
        let mut current = lock(&self.files);
        files.take_over(&current);
        *current = files;
        self.publish(&current);
        let mut watcher = lock(&self.watcher);
        if !has_files {
            *watcher = None;
        } else if watcher.is_none() {
            *watcher = self.start_watcher();
        }
    }

    /// Registers the ACME client, which TLS handshakes then ask for a certificate if no file has a
    /// valid one. A store has only one such client, so later calls are ignored.
    pub fn set_issuer(&self, issuer: Arc<dyn Issuer>) {
        self.issuer.get_or_init(|| issuer);
    }

    /// Returns the certificate for the server name that a client asks for. In order of preference,
    /// this is a valid certificate from a file, one from the `Issuer` (the ACME client), or an
    /// expired one from a file.
    pub fn named(&self, hello: &ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        self.find(hello.server_name()?, hello.signature_schemes())
    }

    /// Delays a TLS handshake for the host name `name` if it has no valid certificate yet, but one
    /// may be about to arrive. This happens just after startup, while the `Issuer` (the ACME
    /// client) is still loading its stored certificates.
    pub async fn wait_for_issuer(&self, name: &str) {
        let Some(issuer) = self.issuer.get() else {
            return;
        };
        if name.is_empty() || issuer.certificate(name).is_some() {
            return;
        }
        let has_valid_file = self
            .index
            .load()
            .covering(name)
            .any(|file| file.is_valid_at(now_s()));
        if !has_valid_file {
            issuer.wait_for(name).await;
        }
    }

    pub fn challenge_certificate(&self, server_name: &str) -> Option<Arc<CertifiedKey>> {
        self.issuer.get()?.challenge_certificate(server_name)
    }

    /// Returns true if there is any certificate for the name, even an expired one.
    pub fn covers(&self, name: &str) -> bool {
        let is_issued = self
            .issuer
            .get()
            .is_some_and(|issuer| issuer.certificate(name).is_some());
        is_issued || self.index.load().covering(name).next().is_some()
    }

    /// Returns true if a file contains a certificate for the name that is valid now, and does not
    /// expire soon.
    pub fn has_file_for(&self, name: &str) -> bool {
        let now_s = now_s();
        self.index.load().covering(name).any(|certificate| {
            let validity_s = certificate.info.not_before_s..certificate.info.not_after_s;
            certificate.is_valid_at(now_s) && !is_near_end(&validity_s, now_s)
        })
    }

    pub fn files(&self) -> Vec<FileStatus> {
        self.statuses.load().to_vec()
    }

    /// Returns a receiver that is notified when the result of [`CertificateStore::files`] changes.
    pub fn changes(&self) -> watch::Receiver<()> {
        self.changes.subscribe()
    }

    fn find(&self, name: &str, schemes: &[SignatureScheme]) -> Option<Arc<CertifiedKey>> {
        let index = self.index.load();
        let requirements = Requirements {
            schemes,
            now_s: now_s(),
        };
        if let Some(key) = index.valid(name, requirements) {
            return Some(key);
        }
        if let Some(issuer) = self.issuer.get()
            && let Some(key) = issuer.certificate(name)
        {
            return Some(key);
        }
        // As a last resort, use a file that covers the name but is expired or otherwise unsuitable.
        let unsuitable = index.covering(name).next()?;
        Some(unsuitable.key.clone())
    }

    fn check_files(&self) {
        let mut files = lock(&self.files);
        let has_changed = files.check();
        if has_changed {
            self.publish(&files);
        }
    }

    fn publish(&self, files: &LoadedFiles) {
        self.index.store(Index::new(files.certificates()).into());
        self.statuses.store(files.statuses().into());
        self.changes.send_replace(());
    }

    /// Starts the thread that polls the files. It runs until the returned sender is dropped.
    fn start_watcher(self: &Arc<Self>) -> Option<mpsc::Sender<()>> {
        let (keep_running, stop) = mpsc::channel();
        let store = Arc::downgrade(self);
        let thread = std::thread::Builder::new().name("certificates".to_owned());
        match thread.spawn(move || watch_files(&store, &stop)) {
            Ok(_) => Some(keep_running),
            Err(error) => {
                tracing::warn!(%error, "cannot watch the certificate files: reload after a change");
                None
            }
        }
    }
}

/// A client that sends no server name, or an unknown one, gets the default certificate.
impl ResolvesServerCert for CertificateStore {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        if let Some(key) = self.named(&hello) {
            return Some(key);
        }
        let requirements = Requirements {
            schemes: hello.signature_schemes(),
            now_s: now_s(),
        };
        self.index.load().fallback(requirements)
    }
}

impl Resumption {
    /// Creates new ticket keys and an empty session cache.
    ///
    /// # Errors
    /// Fails if the operating system cannot provide random bytes.
    pub fn new() -> Result<Resumption, rustls::Error> {
        let sessions = ServerSessionMemoryCache::new(TLS12_SESSIONS_MAX);
        Ok(Resumption {
            tickets: Ticketer::new()?,
            sessions,
        })
    }

    pub fn enable(&self, config: &mut ServerConfig) {
        config.ticketer = self.tickets.clone();
        config.session_storage = self.sessions.clone();
        config.send_tls13_tickets = TICKETS_PER_HANDSHAKE;
    }
}

/// Polls the files until the store is dropped or stops this thread. Polling also detects swapped
/// symbolic links and changes on network file systems, which notifications would miss.
fn watch_files(store: &Weak<CertificateStore>, stop: &mpsc::Receiver<()>) {
    let mut pause = CHECK_INTERVAL_MIN;
    // Nothing is ever sent on `stop`. The wait times out, unless the sender has been dropped.
    while stop.recv_timeout(pause) == Err(RecvTimeoutError::Timeout)
        && let Some(store) = store.upgrade()
    {
        let began = Instant::now();
        store.check_files();
        pause = (began.elapsed() * PAUSE_FACTOR).clamp(CHECK_INTERVAL_MIN, CHECK_INTERVAL_MAX);
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Returns true if a certificate is so close to its expiry that it should have been replaced.
pub fn is_near_end(validity_s: &Range<i64>, now_s: i64) -> bool {
    let Range { start, end } = *validity_s;
    let lifetime_s = end - start;
    let remaining_s = end - now_s;
    remaining_s <= NEAR_END_S_MAX.min(lifetime_s / NEAR_END_LIFE_PARTS)
}
