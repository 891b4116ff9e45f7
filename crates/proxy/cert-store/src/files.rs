//! Reads certificate files, and reads them again when they change.
//!
//! Certificates are configured one by one, or found by scanning a directory. A periodic check
//! detects changes by comparing each file's *stamp*, which is a summary of its metadata.
//!
//! Invariant: a change counts once two checks in a row have seen the same files. A program can
//! therefore replace a certificate and its key one after the other.

use std::collections::{HashMap, HashSet};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use tribune_base::file_stamp::FileStamp;
use tribune_client::tls::TlsError;
use tribune_pki::CertificateInfo;
use tribune_sorted::SortedMap;

use crate::certificate::Certificate;
use crate::layout::{self, Listing};

/// The configured locations of certificates. The first certificate is the default one.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Files {
    pub pairs: Vec<FilePair>,
    pub directory: Option<PathBuf>,
}

/// The paths of a certificate and of its private key, which may be the same file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FilePair {
    pub cert_file: PathBuf,
    pub key_file: PathBuf,
}

#[derive(Debug, thiserror::Error)]
pub enum StoreError {
    #[error(transparent)]
    File(#[from] TlsError),
    #[error("{0:?} contains a malformed certificate")]
    Malformed(PathBuf),
    #[error("cannot read the certificates in {0:?}: {1}")]
    Directory(PathBuf, io::Error),
}

/// The result of loading one certificate file, or the error of a directory that cannot be read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FileStatus {
    pub path: PathBuf,
    /// The host names of the certificate in use from this file. Empty if none is in use.
    pub names: Vec<String>,
    pub info: Option<CertificateInfo>,
    /// The reason why the file's current content is not in use.
    pub error: Option<String>,
}

/// The certificates that have been read from the locations in [`Files`].
#[derive(Default)]
pub struct LoadedFiles {
    /// The certificate and key pairs that the configuration lists one by one.
    configured: Vec<WatchedPair>,
    directory: Option<PathBuf>,
    /// Why the directory, or one of its subdirectories, cannot be read.
    directory_error: Option<String>,
    /// The subdirectories that cannot be read. Certificates loaded from them earlier stay in use.
    unreadable: HashSet<PathBuf>,
    /// The certificate and key pairs found in `directory`, by the path of the certificate file.
    found: SortedMap<PathBuf, WatchedPair>,
}

/// A certificate file and its key file, with the result of loading them.
#[derive(Clone)]
struct WatchedPair {
    pair: FilePair,
    /// The last certificate that was loaded successfully. It stays in use after an error.
    certificate: Option<Arc<Certificate>>,
    error: Option<String>,
    /// The metadata of the certificate file and the key file when they were last checked for
    /// changes.
    at_last_check: Stamps,
    /// The metadata of the certificate file and the key file just before they were last read, or
    /// `None` if they never were.
    at_last_read: Option<Stamps>,
}

/// The stamps by which changes to a certificate file and its key file are detected. A stamp is
/// `None` if the file is missing or is a pipe.
#[derive(Clone, Copy, PartialEq, Eq)]
struct Stamps {
    certificate: Option<FileStamp>,
    key: Option<FileStamp>,
}

impl Files {
    /// Reads all certificates.
    ///
    /// # Errors
    /// Fails if one of `pairs` cannot be used, or if the directory cannot be read. A bad file or
    /// subdirectory inside the directory is not an error. It is logged as a warning later, when the
    /// result is passed to `CertificateStore::use_files`.
    pub fn load(&self) -> Result<LoadedFiles, StoreError> {
        let mut loaded = LoadedFiles {
            directory: self.directory.clone(),
            ..Default::default()
        };
        for pair in &self.pairs {
            let mut watched = WatchedPair::new(pair.clone());
            watched.read()?;
            loaded.configured.push(watched);
        }
        for (cert_file, key_file) in loaded.scan_directory()? {
            let mut watched = WatchedPair::new(FilePair {
                cert_file: cert_file.clone(),
                key_file,
            });
            watched.error = watched.read().err().map(|error| error.to_string());
            loaded.found.insert(cert_file, watched);
        }
        Ok(loaded)
    }
}

impl LoadedFiles {
    pub(crate) fn has_paths(&self) -> bool {
        !self.configured.is_empty() || self.directory.is_some()
    }

    /// Carries state over from `earlier`, the files that were loaded before a reload. If a file in
    /// the directory has become unreadable or invalid, its previous certificate stays in use. Only
    /// errors that `earlier` did not have are logged.
    pub(crate) fn take_over(&mut self, earlier: &LoadedFiles) {
        for (path, watched) in self.found.iter_mut().filter(|(_, new)| new.error.is_some()) {
            let before = earlier.found.get(path);
            watched.certificate = before.and_then(|before| before.certificate.clone());
            if before.is_none_or(|before| before.error != watched.error) {
                watched.warn();
            }
        }
        for (path, watched) in &earlier.found {
            if is_in_any(path, &self.unreadable) {
                self.found.insert(path.clone(), watched.clone());
            }
        }
        self.warn_of_new_directory_error(earlier.directory_error.as_deref());
    }

    /// Reloads the files that have changed. Returns true if any certificate or error has changed.
    pub(crate) fn check(&mut self) -> bool {
        let mut has_changed = self.check_directory();
        for watched in self.configured.iter_mut().chain(self.found.values_mut()) {
            has_changed |= watched.check();
        }
        has_changed
    }

    pub(crate) fn certificates(&self) -> Vec<Arc<Certificate>> {
        self.all_pairs()
            .filter_map(|watched| watched.certificate.clone())
            .collect()
    }

    pub(crate) fn statuses(&self) -> Vec<FileStatus> {
        let mut statuses: Vec<_> = self.all_pairs().filter_map(WatchedPair::status).collect();
        if let Some(directory) = &self.directory
            && let Some(error) = &self.directory_error
        {
            statuses.push(FileStatus {
                path: directory.clone(),
                names: Vec::new(),
                info: None,
                error: Some(error.clone()),
            });
        }
        statuses
    }

    fn all_pairs(&self) -> impl Iterator<Item = &WatchedPair> {
        self.configured.iter().chain(self.found.values())
    }

    /// Maps each certificate file in the directory to its key file, and records which
    /// subdirectories cannot be read.
    fn scan_directory(&mut self) -> Result<HashMap<PathBuf, PathBuf>, StoreError> {
        let Some(directory) = &self.directory else {
            return Ok(HashMap::new());
        };
        let Listing { pairs, unreadable } = layout::list(directory)
            .map_err(|error| StoreError::Directory(directory.clone(), error))?;
        self.unreadable = unreadable.iter().map(|(path, _)| path.clone()).collect();
        // If several subdirectories are unreadable, report only the one whose path sorts first, so
        // that the error message is the same after every scan.
        let first_unreadable = unreadable
            .into_iter()
            .min_by(|(one, _), (other, _)| one.cmp(other));
        self.directory_error =
            first_unreadable.map(|(path, error)| StoreError::Directory(path, error).to_string());
        Ok(pairs)
    }

    fn warn_of_new_directory_error(&self, earlier_error: Option<&str>) {
        if let Some(error) = self.directory_error.as_deref()
            && Some(error) != earlier_error
        {
            tracing::warn!(
                error,
                "the certificates that were found earlier stay in use"
            );
        }
    }

    /// Scans the directory for added and removed files. Returns true if a file was removed, or the
    /// directory's error has changed.
    fn check_directory(&mut self) -> bool {
        let earlier_error = self.directory_error.take();
        let listed = self.scan_directory();
        // `scan_directory` stores only the errors of subdirectories. It returns an error of the
        // whole directory, because `Files::load` must fail on that.
        if let Err(error) = &listed {
            self.directory_error = Some(error.to_string());
        }
        self.warn_of_new_directory_error(earlier_error.as_deref());
        let mut has_changed = self.directory_error != earlier_error;
        if let Ok(listed) = listed {
            has_changed |= self.forget_removed_files(&listed);
            self.watch_listed_files(listed);
        }
        has_changed
    }

    /// Forgets the certificate files that are gone from the directory. `listed` maps the remaining
    /// ones to their key files. Returns true if any file was forgotten.
    fn forget_removed_files(&mut self, listed: &HashMap<PathBuf, PathBuf>) -> bool {
        let mut has_changed = false;
        self.found.retain(|path, watched| {
            if listed.contains_key(path) || is_in_any(path, &self.unreadable) {
                return true;
            }
            // A missing file may be in the middle of being replaced, so drop it only if it was
            // missing at the previous check too. An existing file was skipped on purpose, as
            // `cert.pem` is in favour of Certbot's `fullchain.pem`, so drop it at once.
            let was_missing = watched.at_last_check.certificate.is_none();
            let is_skipped = || path.is_file();
            let should_forget = was_missing || is_skipped();
            if should_forget && watched.certificate.is_some() {
                tracing::info!(file = %path.display(), "a certificate was removed");
            }
            has_changed |= should_forget;
            !should_forget
        });
        has_changed
    }

    /// Starts watching the new certificate files in `listed`, and updates the key files of the
    /// others.
    fn watch_listed_files(&mut self, listed: HashMap<PathBuf, PathBuf>) {
        for (cert_file, key_file) in listed {
            let pair = FilePair {
                cert_file: cert_file.clone(),
                key_file,
            };
            // A new file may still be being written. Treat it as just changed, so that it is read
            // only once two checks in a row have seen the same metadata.
            let new_watch = || WatchedPair {
                at_last_check: Stamps::MISSING,
                ..WatchedPair::new(pair.clone())
            };
            let watched = self.found.entry(cert_file).or_insert_with(new_watch);
            watched.pair = pair;
        }
    }
}

impl WatchedPair {
    fn new(pair: FilePair) -> WatchedPair {
        WatchedPair {
            at_last_check: Stamps::of(&pair),
            pair,
            certificate: None,
            error: None,
            at_last_read: None,
        }
    }

    fn read(&mut self) -> Result<(), StoreError> {
        self.at_last_read = Some(self.at_last_check);
        self.certificate = Some(Certificate::read(&self.pair)?.into());
        Ok(())
    }

    /// Reloads the certificate and its key once their files have stopped changing. Returns true if
    /// `self.certificate` or `self.error` has changed.
    fn check(&mut self) -> bool {
        let previous_stamps = self.at_last_check;
        self.at_last_check = Stamps::of(&self.pair);
        if self.at_last_check != previous_stamps {
            return false;
        }
        // After an error, even unchanged files are read again, because the cause of the error may
        // lie outside the files.
        let is_already_read = self.at_last_read == Some(self.at_last_check);
        if is_already_read && self.error.is_none() {
            return false;
        }

        let error = self.read().err().map(|error| error.to_string());
        let is_repeated = error.is_some() && error == self.error;
        self.error = error;
        let file = self.pair.cert_file.display();
        match &self.error {
            Some(_) if is_repeated => return false,
            Some(_) => self.warn(),
            None => tracing::info!(%file, "loaded a certificate"),
        }
        true
    }

    fn warn(&self) {
        let error = self.error.as_deref();
        match self.certificate {
            Some(_) => tracing::warn!(error, "cannot load a certificate: the old one stays in use"),
            None => tracing::warn!(error, "cannot load a certificate: fix or remove its file"),
        }
    }

    /// Returns the status of the certificate file, or `None` if it has not been read yet.
    fn status(&self) -> Option<FileStatus> {
        let was_never_read = self.at_last_read.is_none();
        if was_never_read {
            return None;
        }
        let in_use = self.certificate.as_deref();
        Some(FileStatus {
            path: self.pair.cert_file.clone(),
            names: in_use
                .map(|certificate| certificate.names.clone())
                .unwrap_or_default(),
            info: in_use.map(|certificate| certificate.info.clone()),
            error: self.error.clone(),
        })
    }
}

impl Stamps {
    const MISSING: Stamps = Stamps {
        certificate: None,
        key: None,
    };

    fn of(pair: &FilePair) -> Stamps {
        Stamps {
            certificate: FileStamp::of(&pair.cert_file),
            key: FileStamp::of(&pair.key_file),
        }
    }
}

/// Returns true if `file` is directly inside one of `directories`.
fn is_in_any(file: &Path, directories: &HashSet<PathBuf>) -> bool {
    file.parent()
        .is_some_and(|parent| directories.contains(parent))
}
