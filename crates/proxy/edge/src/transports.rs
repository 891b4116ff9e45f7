//! Loads the certificates that the entries of the setting `transports` name.

use std::path::PathBuf;

use rustls::pki_types::ServerName;
use tribune_balancer::LoadBalancer;
use tribune_base::file_stamp::FileStamp;
use tribune_client::tls::{Credentials, TlsError, TlsFiles};
use tribune_routes::model::CallOptions;
use tribune_routes::settings::Settings;

/// The credentials of each transport that has files of its own.
pub(crate) struct Transports(Vec<LoadedFiles>);

struct LoadedFiles {
    /// The files of the CA, the certificate and the key, as the transport names them.
    names: FileNames,
    /// The metadata of these files from just before they were read, with which a reload detects a
    /// change.
    stamps: Vec<Option<FileStamp>>,
    credentials: Credentials,
}

#[derive(PartialEq, Eq)]
struct FileNames {
    ca_file: Option<String>,
    cert_file: Option<String>,
    key_file: Option<String>,
}

#[derive(Debug, thiserror::Error)]
pub enum TransportError {
    #[error("transports.{0}: {1}")]
    Files(String, TlsError),
    #[error("transports.{0}.server_name is not a valid name for a certificate")]
    ServerName(String),
    #[error("transports.{0}.ca_file contains no certificate")]
    NoCa(String),
}

impl Transports {
    pub fn load(
        settings: &Settings,
        balancer: &LoadBalancer,
    ) -> Result<Transports, TransportError> {
        let mut loaded = Vec::new();
        for (name, options) in &settings.transports {
            let server_name = options.server_name.as_deref();
            if server_name.is_some_and(|text| ServerName::try_from(text).is_err()) {
                return Err(TransportError::ServerName(name.clone()));
            }
            if !options.has_files() {
                continue;
            }
            let files = LoadedFiles::load(FileNames::of(options), balancer)
                .map_err(|error| TransportError::Files(name.clone(), error))?;
            if options.ca_file.is_some() && files.credentials.trusts_no_server() {
                return Err(TransportError::NoCa(name.clone()));
            }
            loaded.push(files);
        }
        Ok(Transports(loaded))
    }

    /// Returns `None` if `options` name no file, so that the balancer's own credentials apply.
    pub fn credentials(&self, options: &CallOptions) -> Option<&Credentials> {
        let names = FileNames::of(options);
        let found = self.0.iter().find(|loaded| loaded.names == names)?;
        Some(&found.credentials)
    }

    pub fn has_same_files(&self, other: &Transports) -> bool {
        self.versions().eq(other.versions())
    }

    fn versions(&self) -> impl Iterator<Item = (&FileNames, &[Option<FileStamp>])> {
        self.0
            .iter()
            .map(|loaded| (&loaded.names, loaded.stamps.as_slice()))
    }
}

impl LoadedFiles {
    fn load(names: FileNames, balancer: &LoadBalancer) -> Result<LoadedFiles, TlsError> {
        let default_ca_file = Some(&balancer.instance_ca_file).filter(|file| !file.is_empty());
        let files = TlsFiles {
            ca_file: names
                .ca_file
                .as_ref()
                .or(default_ca_file)
                .map(PathBuf::from),
            cert_file: names.cert_file.as_ref().map(PathBuf::from),
            key_file: names.key_file.as_ref().map(PathBuf::from),
            ..TlsFiles::default()
        };
        let paths = [&files.ca_file, &files.cert_file, &files.key_file];
        Ok(LoadedFiles {
            stamps: paths.into_iter().flatten().map(FileStamp::of).collect(),
            credentials: Credentials::load(&files)?,
            names,
        })
    }
}

impl FileNames {
    fn of(options: &CallOptions) -> FileNames {
        FileNames {
            ca_file: options.ca_file.clone(),
            cert_file: options.cert_file.clone(),
            key_file: options.key_file.clone(),
        }
    }
}
