//! Files with secrets in the data directory. Only their owner can read them.

use std::fs::{self, File};
use std::io::{self, Write as _};
use std::path::Path;

use ring::digest::{SHA256, SHA256_OUTPUT_LEN, digest};
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::rpc::agent_message;

/// A longer file is none of these.
const PRIVATE_BYTES_MAX: u64 = 1 << 20;

/// The content of a file; none if it does not exist.
///
/// # Errors
/// If it cannot be read, is too long, or is a link or another special file.
pub fn read(file: &Path) -> io::Result<Option<Vec<u8>>> {
    read_up_to(file, PRIVATE_BYTES_MAX)
}

/// What [`write_cached`] has written. It is only a cache, so an error is a warning.
pub(crate) fn read_cached<T: DeserializeOwned>(file: &Path, bytes_max: u64) -> Option<T> {
    let warn = |error: &io::Error| {
        let file = file.display();
        tracing::warn!(%file, %error, "cannot read a cache file: the agent asks a server instead");
    };
    read_value(file, bytes_max).inspect_err(warn).ok()?
}

fn read_value<T: DeserializeOwned>(file: &Path, bytes_max: u64) -> io::Result<Option<T>> {
    let Some(content) = read_up_to(file, bytes_max)? else { return Ok(None) };
    let checked = content.split_last_chunk::<SHA256_OUTPUT_LEN>();
    let checked = checked.filter(|(bytes, hash)| digest(&SHA256, bytes).as_ref() == *hash);
    let (bytes, _) = checked.ok_or_else(|| io::Error::other("it is damaged"))?;
    agent_message::decode(bytes).map(Some).map_err(io::Error::other)
}

/// Writes a value with its checksum.
pub(crate) fn write_cached(file: &Path, value: &impl Serialize) {
    let mut content = agent_message::encode(value);
    content.extend_from_slice(digest(&SHA256, &content).as_ref());
    if let Err(error) = write(file, &content) {
        tracing::warn!(
            file = %file.display(),
            %error,
            "cannot save a cache file, so this agent needs a server after a restart. Check the disk"
        );
    }
}

fn read_up_to(file: &Path, bytes_max: u64) -> io::Result<Option<Vec<u8>>> {
    match fs::symlink_metadata(file) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Ok(found) if !found.is_file() => Err(io::Error::other("it is not a regular file")),
        Ok(found) if found.len() > bytes_max => Err(io::Error::other("it is too long")),
        _ => fs::read(file).map(Some),
    }
}

/// Replaces a file. After a crash it has the old content or the new one.
///
/// # Errors
/// If it cannot be written. The text names the file.
pub fn write(file: &Path, content: &[u8]) -> io::Result<()> {
    let replace = || {
        let folder = file.parent().unwrap_or(file);
        let mut new = tempfile::NamedTempFile::new_in(folder)?;
        new.write_all(content)?;
        new.as_file().sync_all()?;
        new.persist(file)?;
        File::open(folder)?.sync_all()
    };
    replace().map_err(|why| io::Error::other(format!("cannot save {file:?}: {why}")))
}
