//! Reads and writes the files in which a client agent caches data from the servers, so that it has
//! that data after a restart. Each file is an encoded value, followed by its SHA-256 checksum.

use std::io;
use std::path::Path;

use ring::digest::{SHA256, SHA256_OUTPUT_LEN, digest};
use serde::Serialize;
use serde::de::DeserializeOwned;
use tribune_disk::private_file;
use tribune_rpc::agent_message;

/// Reads a value that [`write`] has saved. The file is only a cache, so a failure is logged as a
/// warning and treated like a missing file.
pub fn read<T: DeserializeOwned>(file: &Path, bytes_max: u64) -> Option<T> {
    match read_value(file, bytes_max) {
        Ok(value) => value,
        Err(error) => {
            tracing::warn!(
                file = %file.display(),
                %error,
                "cannot read a cache file: the agent asks a server instead"
            );
            None
        }
    }
}

fn read_value<T: DeserializeOwned>(file: &Path, bytes_max: u64) -> io::Result<Option<T>> {
    let Some(content) = private_file::read_up_to(file, bytes_max)? else {
        return Ok(None);
    };
    let bytes = match content.split_last_chunk::<SHA256_OUTPUT_LEN>() {
        Some((bytes, checksum)) if digest(&SHA256, bytes).as_ref() == checksum => bytes,
        _ => return Err(io::Error::other("it is damaged")),
    };
    agent_message::decode(bytes)
        .map(Some)
        .map_err(io::Error::other)
}

/// Writes a value with its checksum.
pub fn write(file: &Path, value: &impl Serialize) {
    let mut content = agent_message::encode(value);
    content.extend_from_slice(digest(&SHA256, &content).as_ref());
    if let Err(error) = private_file::write(file, &content) {
        tracing::warn!(
            file = %file.display(),
            %error,
            "cannot save a cache file, so this agent needs a server after a restart. Check the disk"
        );
    }
}
