//! The certificates that a front door or an ingress gateway shows to the public. It chooses one for
//! each handshake, and reads their files again when they change.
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

pub use self::files::{FilePair, FileStatus, Files, LoadedFiles, StoreError};
use self::index::{Index, Wanted};

/// It starts without certificates, and lasts across reloads.
#[derive(Default)]
pub struct CertificateStore {
    index: ArcSwap<Index>,
    issuer: OnceLock<Arc<dyn Issuer>>,
    /// Held while the disk is read.
    files: Mutex<LoadedFiles>,
    statuses: ArcSwap<Vec<FileStatus>>,
    changes: watch::Sender<()>,
    /// The thread that checks the files ends when this is dropped.
    watcher: Mutex<Option<mpsc::Sender<()>>>,
}

impl fmt::Debug for CertificateStore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("CertificateStore")
    }
}

/// Has certificates that come from a CA instead of from files. Names may be in any case.
pub trait Issuer: Send + Sync {
    fn certificate(&self, server_name: &str) -> Option<Arc<CertifiedKey>>;

    /// Returns when it has the certificate, or is not about to get it.
    fn wait_for<'a>(&'a self, _server_name: &'a str) -> BoxFuture<'a, ()> {
        Box::pin(std::future::ready(()))
    }

    /// The answer to a TLS-ALPN-01 challenge that is under way.
    fn challenge_certificate(&self, server_name: &str) -> Option<Arc<CertifiedKey>>;
}

/// Lets clients resume their sessions, which saves the signature of a handshake. A session can be
/// resumed with each configuration that shares this, without another look at a client certificate.
#[derive(Clone, Debug)]
pub struct Resumption {
    /// Its keys stay in memory, and change every six hours.
    tickets: Arc<dyn ProducesTickets>,
    /// For clients with TLS 1.2 that take no tickets.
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
        *watcher = has_files
            .then(|| watcher.take().or_else(|| self.start_watcher()))
            .flatten();
    }

    /// Only the first one counts.
    pub fn set_issuer(&self, issuer: Arc<dyn Issuer>) {
        self.issuer.get_or_init(|| issuer);
    }

    /// The certificate for the name that a client asks for. A valid file comes first, then the
    /// issuer, and then a file that has expired.
    pub fn named(&self, hello: &ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        self.find(hello.server_name()?, hello.signature_schemes())
    }

    /// Holds up a handshake while an issuer that has just started may still load its certificate.
    pub async fn wait_for_issuer(&self, name: &str) {
        let has_file = || {
            self.index
                .load()
                .covering(name)
                .any(|file| file.is_valid_at(now_s()))
        };
        if let Some(issuer) = self.issuer.get()
            && !name.is_empty()
            && issuer.certificate(name).is_none()
            && !has_file()
        {
            issuer.wait_for(name).await;
        }
    }

    pub fn challenge_certificate(&self, server_name: &str) -> Option<Arc<CertifiedKey>> {
        self.issuer.get()?.challenge_certificate(server_name)
    }

    /// True if a file has a certificate for the name that is valid now, and not near its end.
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

    /// Tells when [`CertificateStore::files`] has changed.
    pub fn changes(&self) -> watch::Receiver<()> {
        self.changes.subscribe()
    }

    fn find(&self, name: &str, schemes: &[SignatureScheme]) -> Option<Arc<CertifiedKey>> {
        let index = self.index.load();
        let wanted = Wanted {
            schemes,
            now_s: now_s(),
        };
        let issued = || self.issuer.get()?.certificate(name);
        let invalid = || {
            index
                .covering(name)
                .next()
                .map(|certificate| certificate.key.clone())
        };
        index.valid(name, wanted).or_else(issued).or_else(invalid)
    }

    fn check_files(&self) {
        let mut files = lock(&self.files);
        if files.check() {
            self.publish(&files);
        }
    }

    fn publish(&self, files: &LoadedFiles) {
        self.index.store(Index::new(files.certificates()).into());
        self.statuses.store(files.statuses().into());
        self.changes.send_replace(());
    }

    fn start_watcher(self: &Arc<Self>) -> Option<mpsc::Sender<()>> {
        let (running, ended) = mpsc::channel();
        let store = Arc::downgrade(self);
        let thread = std::thread::Builder::new().name("certificates".to_owned());
        match thread.spawn(move || watch_files(&store, &ended)) {
            Ok(_) => Some(running),
            Err(error) => {
                tracing::warn!(%error, "cannot watch the certificate files: reload after a change");
                None
            }
        }
    }
}

/// A client that names no server, or an unknown one, gets the default certificate.
impl ResolvesServerCert for CertificateStore {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        let wanted = || Wanted {
            schemes: hello.signature_schemes(),
            now_s: now_s(),
        };
        self.named(&hello)
            .or_else(|| self.index.load().fallback(wanted()))
    }
}

impl Resumption {
    /// # Errors
    /// If the system gives no random bytes.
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

/// Polling also sees swapped links and network file systems, which notifications would miss.
fn watch_files(store: &Weak<CertificateStore>, ended: &mpsc::Receiver<()>) {
    let mut pause = CHECK_INTERVAL_MIN;
    while ended.recv_timeout(pause) == Err(RecvTimeoutError::Timeout)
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

/// True if a certificate should have been replaced by now.
pub fn is_near_end(validity_s: &Range<i64>, now_s: i64) -> bool {
    let Range { start, end } = *validity_s;
    end - now_s <= NEAR_END_S_MAX.min((end - start) / NEAR_END_LIFE_PARTS)
}

/// As for the certificates of agents. Other programs renew a short certificate with a third of its
/// life left, so that one is near its end with a quarter.
const NEAR_END_S_MAX: i64 = 30 * 24 * 3600;
const NEAR_END_LIFE_PARTS: i64 = 4;
/// The shortest pause between checks. It is shorter in tests, since a new file takes two checks.
const CHECK_INTERVAL_MIN: Duration = Duration::from_millis(if cfg!(test) { 20 } else { 1000 });
const CHECK_INTERVAL_MAX: Duration = Duration::from_secs(30);
/// With thousands of files, the checks take at most about 1 % of a core.
const PAUSE_FACTOR: u32 = 100;
const TLS12_SESSIONS_MAX: usize = 1024;
/// A ticket is used once, and a browser opens several connections.
const TICKETS_PER_HANDSHAKE: usize = 2;
