//! Finds the certificates in a directory, and the key of each, by the names of the files.
//!
//! Source: Fabio 1.6, "Certificate Stores"; Certbot 4 user guide, "Where are my certificates?".

use std::collections::{BTreeSet, HashMap};
use std::ffi::{OsStr, OsString};
use std::os::unix::ffi::{OsStrExt as _, OsStringExt as _};
use std::path::{Path, PathBuf};
use std::{fs, io};

/// The certificates in a directory and in its immediate subdirectories.
#[derive(Default)]
pub(crate) struct Listing {
    /// The key file of each certificate file.
    pub pairs: HashMap<PathBuf, PathBuf>,
    /// The subdirectories that cannot be read, each with its error.
    pub unreadable: Vec<(PathBuf, io::Error)>,
}

/// Finds the certificates in a directory and in its immediate subdirectories.
///
/// # Errors
/// Fails if the directory itself cannot be read, or if there are too many files.
pub(crate) fn list(directory: &Path) -> io::Result<Listing> {
    let mut listing = Listing::default();
    let mut entries_left = ENTRIES_MAX;
    let subdirectories = add_pairs(directory, &mut listing.pairs, &mut entries_left)?;
    for subdirectory in subdirectories {
        match add_pairs(&subdirectory, &mut listing.pairs, &mut entries_left) {
            Ok(_) => {}
            // The directory has more than `ENTRIES_MAX` entries in total, so no further file can be
            // listed. Fail the whole listing in that case. Any other error only marks this one
            // subdirectory as unreadable.
            Err(error) if entries_left == 0 => return Err(error),
            Err(error) => listing.unreadable.push((subdirectory, error)),
        }
    }
    Ok(listing)
}

/// Adds the certificate and key files of one directory to `pairs`, and returns its subdirectories.
fn add_pairs(
    directory: &Path,
    pairs: &mut HashMap<PathBuf, PathBuf>,
    entries_left: &mut usize,
) -> io::Result<Vec<PathBuf>> {
    let mut files = BTreeSet::new();
    let mut directories = Vec::new();
    for entry in fs::read_dir(directory)? {
        let too_many = || io::Error::other(format!("it has more than {ENTRIES_MAX} files"));
        *entries_left = entries_left.checked_sub(1).ok_or_else(too_many)?;
        let entry = entry?;
        let name = to_latin1(&entry.file_name());
        // Editors and Kubernetes keep their own files under hidden names. `lost+found` exists at
        // the top of many file systems, and only root may read it.
        if name.starts_with('.') || name == "lost+found" {
            continue;
        }
        if entry.path().is_dir() {
            directories.push(entry.path());
        } else {
            files.insert(name);
        }
    }
    for name in &files {
        if let Some(key) = key_of(name, &files) {
            pairs.insert(
                directory.join(from_latin1(name)),
                directory.join(from_latin1(&key)),
            );
        }
    }
    Ok(directories)
}

/// Turns each byte of a file name into one character, so that certificate and key files can be
/// matched by name even if the names are not valid UTF-8.
fn to_latin1(name: &OsStr) -> String {
    name.as_bytes().iter().copied().map(char::from).collect()
}

/// Restores a file name that [`to_latin1`] has turned into text, by turning each character back
/// into one byte.
fn from_latin1(characters: &str) -> OsString {
    let bytes = characters
        .chars()
        .filter_map(|character| u8::try_from(character).ok());
    OsString::from_vec(bytes.collect())
}

/// Returns the name of the key file that belongs to the file `name`, although that key file may not
/// exist. Returns `None` if `name` does not look like a server certificate. `neighbours` holds the
/// names of all files in the same directory.
fn key_of(name: &str, neighbours: &BTreeSet<String>) -> Option<String> {
    let (stem, extension) = name.rsplit_once('.')?;
    let is_ca = ["ca", "chain"].contains(&stem) || stem.ends_with(".issuer");
    let is_key = ["key", "privkey"].contains(&stem) || stem.ends_with("-key");
    if is_ca || is_key {
        return None;
    }
    match (stem, extension) {
        ("fullchain", "pem") => Some("privkey.pem".to_owned()),
        // Certbot's `cert.pem` lacks the intermediate certificates, so `fullchain.pem` is used.
        ("cert", "pem") if neighbours.contains("privkey.pem") => None,
        ("cert", "pem") if neighbours.contains("key.pem") => Some("key.pem".to_owned()),
        (_, "crt") => Some(format!("{stem}.key")),
        // For a `.pem` file that no arm above matches, look for a key file with a similar name. For
        // example, the key of `a-cert.pem` is in `a-key.pem` or `a-cert.key`.
        (_, "pem") => {
            let base = stem.strip_suffix("-cert").unwrap_or(stem);
            let candidates = [format!("{base}-key.pem"), format!("{stem}.key")];
            let key_file = candidates.into_iter().find(|key| neighbours.contains(key));
            // Without a separate key file, the key must be in the certificate's own file.
            Some(key_file.unwrap_or_else(|| name.to_owned()))
        }
        _ => None,
    }
}

/// Limits the directory entries that one listing reads. This is enough for a Certbot directory with
/// 10,000 certificates.
const ENTRIES_MAX: usize = 65_536;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_usual_layouts_are_paired() {
        let directory = tempfile::tempdir().unwrap();
        let expected = [
            ("a-cert.pem", "a-key.pem"),
            ("b.pem", "b.pem"),
            ("c.crt", "c.key"),
            ("certbot/fullchain.pem", "certbot/privkey.pem"),
            ("d.pem", "d-key.pem"),
            ("plain/cert.pem", "plain/key.pem"),
            ("secret/tls.crt", "secret/tls.key"),
        ];
        let others = [
            "certbot/cert.pem",
            "certbot/chain.pem",
            "certbot/README",
            "secret/ca.crt",
        ];
        let hidden = ["..data/tls.crt", ".a.pem", "too/deep/e.pem"];
        let path = |name: &str| directory.path().join(name);
        for name in expected
            .iter()
            .flat_map(|pair| [pair.0, pair.1])
            .chain(others)
            .chain(hidden)
        {
            fs::create_dir_all(path(name).parent().unwrap()).unwrap();
            fs::write(path(name), "").unwrap();
        }
        let expected = expected.map(|(certificate, key)| (path(certificate), path(key)));
        assert_eq!(list(directory.path()).unwrap().pairs, expected.into());
    }

    #[test]
    #[cfg_attr(tribune_portable, ignore = "needs file names that are not UTF-8")]
    fn names_in_any_encoding_are_paired() {
        let directory = tempfile::tempdir().unwrap();
        let path = |name: &[u8]| directory.path().join(OsStr::from_bytes(name));
        let expected = HashMap::from([
            (path(b"caf\xe9.crt"), path(b"caf\xe9.key")),
            (path("café.crt".as_bytes()), path("café.key".as_bytes())),
        ]);
        for file in expected.keys().chain(expected.values()) {
            fs::write(file, "").unwrap();
        }
        let mut pairs = HashMap::new();
        add_pairs(directory.path(), &mut pairs, &mut 10).unwrap();
        assert_eq!(pairs, expected);
    }
}
