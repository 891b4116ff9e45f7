//! Copies a snapshot file from another server, part by part, on a connection of its own.
//!
//! The copy continues after a broken connection. A request is the index and the term of the
//! snapshot, an offset, and the Raft id of the server that asks. The answer is the length of the
//! file and the bytes from there, or nothing if the file no longer exists.
//! Invariants: only a member to which this server has offered a snapshot gets one. The disk is only
//! used on threads for blocking work, by one of them at a time.

use std::io::{self, ErrorKind};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use bytes::{Buf, BufMut};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::time::{sleep, timeout};
use tribune_base::task::spawn_blocking;
use tribune_rpc::dial::{RETRY_DELAY_MAX, Retry, connect};
use tribune_rpc::frame::{read_content, read_length};
use tribune_rpc::{OpenConnection, PortAccess, frame};
use tribune_storage::batch::SnapshotMeta;
use tribune_storage::snapshot_file::read_part;
use tribune_storage::{Disk, SnapshotDownload, SnapshotError, SnapshotPart, SnapshotReader};

/// The purpose of a connection that copies snapshots, where others have their channel.
pub(super) const SNAPSHOTS: u8 = 3;
/// The most bytes of a file in one answer.
const PART_BYTES_MAX: usize = 1 << 20;
/// The time in which a part must arrive.
const PART_TIME_MAX: Duration = Duration::from_secs(30);
/// The copy fails after so many attempts in a row without a new part.
const ATTEMPTS_MAX: u32 = 20;
/// The length of a request: four numbers.
const REQUEST_BYTES: usize = 32;
/// That of a server of the first version, which does not say who it is.
const OLD_REQUEST_BYTES: usize = 24;

/// The directory of the snapshots.
type SharedDisk = Arc<Mutex<Box<dyn Disk>>>;

/// Why a snapshot could not be copied.
#[derive(Debug, thiserror::Error)]
pub(crate) enum FetchError {
    /// The other server does not answer, or this one keeps nothing on a disk.
    #[error("cannot copy a snapshot from another server: {0}")]
    Connection(#[from] io::Error),
    /// The snapshot no longer exists, is damaged, or cannot be written.
    #[error(transparent)]
    Snapshot(#[from] SnapshotError),
}

/// Runs blocking work with the disk.
async fn with_disk<T: Send + 'static>(
    disk: &SharedDisk,
    work: impl FnOnce(&mut dyn Disk) -> T + Send + 'static,
) -> io::Result<T> {
    let disk = disk.clone();
    // A disk is consistent even after a panic.
    let run = move || work(&mut **disk.lock().unwrap_or_else(PoisonError::into_inner));
    Ok(spawn_blocking(run).await?)
}

/// A snapshot of another server.
#[derive(Clone, Copy, Debug)]
pub(crate) struct RemoteSnapshot {
    /// The Raft id of the server.
    pub from: u64,
    /// The index of its last entry.
    pub index: u64,
    /// The term of that entry.
    pub term: u64,
}

/// A complete snapshot, with a reader at its first chunk.
pub(crate) type FetchedSnapshot = (SnapshotMeta, SnapshotReader);

enum Progress {
    Incomplete(SnapshotDownload),
    Complete(FetchedSnapshot),
}

/// Copies snapshots to and from other servers.
pub(super) struct SnapshotCopies {
    /// The Raft id of this server.
    id: u64,
    access: Arc<PortAccess>,
    /// None if the server keeps everything in memory.
    disk: Option<SharedDisk>,
    /// Held while this server copies a snapshot.
    fetches: tokio::sync::Mutex<()>,
}

impl SnapshotCopies {
    pub fn new(id: u64, access: Arc<PortAccess>, disk: Option<Box<dyn Disk>>) -> SnapshotCopies {
        let disk = disk.map(|disk| Arc::new(Mutex::new(disk)));
        SnapshotCopies {
            id,
            access,
            disk,
            fetches: tokio::sync::Mutex::default(),
        }
    }

    /// Answers requests until the connection ends.
    pub async fn serve(
        &self,
        stream: &mut (impl AsyncRead + AsyncWrite + Unpin),
        is_proven: bool,
    ) -> io::Result<()> {
        let disk = self.disk.as_ref();
        let disk = disk.ok_or_else(|| io::Error::other("this server has no snapshot files"))?;
        while let Some(length) = read_length(stream).await? {
            if length
                != if is_proven {
                    REQUEST_BYTES
                } else {
                    OLD_REQUEST_BYTES
                }
            {
                return Err(ErrorKind::InvalidData.into());
            }
            let request = read_content(stream, length).await?;
            let mut request = request.as_slice();
            let index = request.try_get_u64_le()?;
            let term = request.try_get_u64_le()?;
            let offset = request.try_get_u64_le()?;
            let may_copy = match request.try_get_u64_le() {
                Ok(reader) => self.access.snapshot_readers().contains(&reader),
                Err(_) => !self.access.snapshot_readers().is_empty(),
            };
            let read = move |disk: &mut dyn Disk| {
                if may_copy {
                    read_part(disk, index, term, offset, PART_BYTES_MAX)
                } else {
                    Err(SnapshotError::NotFound { index, term })
                }
            };
            let mut content = Vec::new();
            match with_disk(disk, read).await? {
                Ok(part) => {
                    content.put_u64_le(part.file_bytes);
                    content.extend_from_slice(&part.bytes);
                }
                Err(SnapshotError::NotFound { .. }) => {}
                Err(error) => return Err(io::Error::other(error)),
            }
            frame::write_frame(stream, &content).await?;
        }
        Ok(())
    }

    /// Copies a file, verifies it and gives it its final name.
    pub async fn fetch(
        &self,
        snapshot: RemoteSnapshot,
        address: impl Fn() -> Option<String>,
    ) -> Result<FetchedSnapshot, FetchError> {
        let disk = self
            .disk
            .as_ref()
            .ok_or(ErrorKind::Unsupported)
            .map_err(io::Error::from)?;
        // The disk has room for one copy at a time.
        let _turn = self.fetches.lock().await;
        let mut download = None;
        let mut connection = None;
        let mut attempts = 0;
        let mut retry = Retry::new(RETRY_DELAY_MAX);
        loop {
            let offset = download.as_ref().map_or(0, SnapshotDownload::offset);
            match self
                .request_part(&mut connection, address(), snapshot, offset)
                .await
            {
                Ok(part) => {
                    attempts = 0;
                    retry = Retry::new(RETRY_DELAY_MAX);
                    let begun = download.take();
                    match with_disk(disk, move |disk| add_part(disk, snapshot, begun, &part))
                        .await??
                    {
                        Progress::Incomplete(begun) => download = Some(begun),
                        Progress::Complete(fetched) => return Ok(fetched),
                    }
                }
                Err(FetchError::Connection(error)) if attempts < ATTEMPTS_MAX => {
                    attempts += 1;
                    connection = None;
                    sleep(retry.failed("the leader", &error, false)).await;
                }
                Err(error) => {
                    if let Some(download) = download {
                        // The next copy removes the file if this call cannot.
                        let _ = with_disk(disk, move |disk| download.cancel(disk)).await?;
                    }
                    return Err(error);
                }
            }
        }
    }

    /// Asks for the part at an offset. Connects if there is no connection.
    async fn request_part(
        &self,
        connection: &mut Option<OpenConnection>,
        address: Option<String>,
        snapshot: RemoteSnapshot,
        offset: u64,
    ) -> Result<SnapshotPart, FetchError> {
        let RemoteSnapshot { index, term, .. } = snapshot;
        let OpenConnection {
            stream, is_proven, ..
        } = match connection {
            Some(connection) => connection,
            None => {
                let address = address.ok_or_else(|| io::Error::from(ErrorKind::NotConnected))?;
                connection.insert(connect(&self.access, &address, SNAPSHOTS).await?)
            }
        };
        let mut request = Vec::with_capacity(REQUEST_BYTES);
        for number in [index, term, offset, self.id] {
            request.put_u64_le(number);
        }
        // A server of the first version does not ask who this one is.
        request.truncate(if *is_proven {
            REQUEST_BYTES
        } else {
            OLD_REQUEST_BYTES
        });
        let exchange = async {
            frame::write_frame(stream, &request).await?;
            frame::read_frame(stream).await
        };
        let mut bytes = timeout(PART_TIME_MAX, exchange)
            .await
            .map_err(io::Error::from)??;
        if bytes.is_empty() {
            return Err(SnapshotError::NotFound { index, term }.into());
        }
        let file_bytes = bytes.as_slice().try_get_u64_le().map_err(io::Error::from)?;
        bytes.drain(..size_of::<u64>());
        Ok(SnapshotPart { file_bytes, bytes })
    }
}

/// Writes the next part.
fn add_part(
    disk: &mut dyn Disk,
    snapshot: RemoteSnapshot,
    begun: Option<SnapshotDownload>,
    part: &SnapshotPart,
) -> Result<Progress, SnapshotError> {
    let mut download = match begun {
        Some(begun) => begun,
        None => SnapshotDownload::new(snapshot.index, snapshot.term, part.file_bytes)?,
    };
    if let Err(error) = download.put(disk, download.offset(), &part.bytes) {
        let _ = download.cancel(disk);
        return Err(error);
    }
    if download.offset() < part.file_bytes {
        return Ok(Progress::Incomplete(download));
    }
    Ok(Progress::Complete(download.finish(disk)?))
}
