//! The roots that the system trusts. Each distribution keeps them in another place.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use rustls::RootCertStore;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;

use super::TlsError;

/// Names a bundle of roots to use instead of the system's, as OpenSSL and Go do.
const BUNDLE_VARIABLE: &str = "SSL_CERT_FILE";
/// The same for folders of certificates, with colons between.
const FOLDERS_VARIABLE: &str = "SSL_CERT_DIR";

/// Where distributions keep their bundle.
const BUNDLES: [&str; 7] = [
    // Debian, Ubuntu, Arch, Gentoo, Alpine, NixOS.
    "/etc/ssl/certs/ca-certificates.crt",
    // Fedora and Red Hat; newer ones only have the second.
    "/etc/pki/tls/certs/ca-bundle.crt",
    "/etc/pki/ca-trust/extracted/pem/tls-ca-bundle.pem",
    // openSUSE and SUSE; the first is a link to the second.
    "/etc/ssl/ca-bundle.pem",
    "/var/lib/ca-certificates/ca-bundle.pem",
    // Alpine without its package of certificates, and BSD.
    "/etc/ssl/cert.pem",
    "/usr/local/share/certs/ca-root-nss.crt",
];
/// Where they keep single certificates. A system may have only these.
const FOLDERS: [&str; 2] = ["/etc/ssl/certs", "/etc/pki/tls/certs"];

/// The roots of the system; none if it has no bundle and no folder.
pub(super) fn load() -> Result<RootCertStore, TlsError> {
    let named = |variable| std::env::var_os(variable).filter(|named| !named.is_empty());
    let folders = named(FOLDERS_VARIABLE).map(|all| std::env::split_paths(&all).collect());
    load_from(Path::new("/"), named(BUNDLE_VARIABLE).map(PathBuf::from), folders)
}

/// The roots of a system whose files are below `root`.
fn load_from(
    root: &Path,
    bundle: Option<PathBuf>,
    folders: Option<Vec<PathBuf>>,
) -> Result<RootCertStore, TlsError> {
    let below = |path: &str| root.join(path.trim_start_matches('/'));
    let bundle = bundle.into_iter().chain(BUNDLES.map(below)).find(|path| path.is_file());
    let folders = folders.unwrap_or_else(|| match &bundle {
        Some(_) => Vec::new(),
        None => FOLDERS.map(below).to_vec(),
    });
    let mut found = BTreeSet::new();
    for folder in &folders {
        // Links lead to most certificates a second time.
        for entry in fs::read_dir(folder).into_iter().flatten().flatten() {
            found.extend(certificates(&entry.path()).unwrap_or_default());
        }
    }
    let mut unread = None;
    if let Some(bundle) = &bundle {
        match certificates(bundle) {
            Ok(all) => found.extend(all),
            Err(error) => unread = Some(TlsError::new(bundle, error)),
        }
    }
    let mut roots = RootCertStore::empty();
    // A root that cannot be read is not trusted.
    let (count, _) = roots.add_parsable_certificates(found.into_iter().map(CertificateDer::from));
    match (bundle, unread) {
        (Some(bundle), unread) if count == 0 => {
            Err(unread.unwrap_or_else(|| TlsError::new(&bundle, "it contains no root certificate")))
        }
        _ => Ok(roots),
    }
}

fn certificates(path: &Path) -> Result<Vec<Vec<u8>>, rustls::pki_types::pem::Error> {
    let all = CertificateDer::pem_file_iter(path)?;
    Ok(all.filter_map(Result::ok).map(|certificate| certificate.to_vec()).collect())
}

#[cfg(test)]
mod tests {
    use rcgen::{BasicConstraints, CertificateParams, IsCa, KeyPair};

    use super::*;

    fn certificate() -> String {
        let mut params = CertificateParams::default();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.self_signed(&KeyPair::generate().unwrap()).unwrap().pem()
    }

    /// An empty system.
    fn system(name: &str) -> PathBuf {
        let root = std::env::temp_dir().join(format!("roots-{name}-{}", std::process::id()));
        let _ = fs::remove_dir_all(&root);
        fs::create_dir_all(&root).unwrap();
        root
    }

    fn put(root: &Path, path: &str, text: &str) -> PathBuf {
        let path = root.join(path.trim_start_matches('/'));
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(&path, text).unwrap();
        path
    }

    #[test]
    fn the_roots_of_each_distribution_are_found() {
        let certificate = certificate();
        let single = FOLDERS.map(|folder| format!("{folder}/one.pem"));
        for path in BUNDLES.iter().copied().chain(single.iter().map(String::as_str)) {
            let root = system("places");
            put(&root, path, &certificate);
            assert_eq!(load_from(&root, None, None).unwrap().len(), 1, "{path}");
            fs::remove_dir_all(root).unwrap();
        }
    }

    #[test]
    fn named_files_and_folders_replace_those_of_the_system() {
        let (root, certificate) = (system("named"), certificate());
        put(&root, BUNDLES[0], &certificate);
        assert_eq!(load_from(&root, None, None).unwrap().len(), 1);
        let bundle = put(&root, "own.pem", "no certificate");
        let why = load_from(&root, Some(bundle.clone()), None).map(|_| ()).unwrap_err().to_string();
        assert_eq!(why, format!("{bundle:?}, for TLS: it contains no root certificate"));
        put(&root, "folder/a.pem", &certificate);
        put(&root, "folder/b.pem", &certificate);
        let folders = Some(vec![root.join("nosuch"), root.join("folder")]);
        assert_eq!(load_from(&root, Some(bundle), folders).unwrap().len(), 1);
        fs::remove_dir_all(root).unwrap();
    }

    #[test]
    fn a_system_without_roots_trusts_nobody() {
        let root = system("empty");
        assert!(load_from(&root, None, None).unwrap().is_empty());
        fs::remove_dir_all(root).unwrap();
    }
}
