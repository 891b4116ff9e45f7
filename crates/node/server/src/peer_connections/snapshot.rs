//! Copies a snapshot file from another server, part by part, on a connection of its own.
//!
//! A copy resumes after a broken connection. A request contains the index and the term of the
//! snapshot, an offset, and the Raft id of the requesting server. The answer contains the length of
//! the file and the bytes from that offset, or is empty if the file no longer exists. Tribune's
//! first version omits the Raft id. It is recognised by `is_proven` being false, because only that
//! version does not prove in the handshake that it knows the gossip key.
//!
//! Invariants: only a member to which this server has offered a snapshot can fetch one. The disk is
//! used only on threads for blocking work, and by one of them at a time.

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

/// The handshake byte that opens a connection for downloading a snapshot. Other connections between
/// servers send the number of their `Channel` instead.
pub(super) const SNAPSHOTS: u8 = 3;
/// The maximum number of bytes of the snapshot file in one answer.
const PART_BYTES_MAX: usize = 1 << 20;
/// The time limit for receiving each part of a snapshot file that is downloaded from another
/// server.
const PART_TIME_MAX: Duration = Duration::from_secs(30);
/// The download of a snapshot fails after this many consecutive retries that bring no new data.
const ATTEMPTS_MAX: u32 = 20;
/// The length of a request, which consists of four 64-bit numbers.
const REQUEST_BYTES: usize = 32;
/// The length of a request in the first version of the protocol, which omits the requester's Raft
/// id.
const OLD_REQUEST_BYTES: usize = 24;

/// The directory that holds the snapshot files.
type SharedDisk = Arc<Mutex<Box<dyn Disk>>>;

/// Why a snapshot could not be copied.
#[derive(Debug, thiserror::Error)]
pub(crate) enum FetchError {
    /// The other server does not answer, or this server has no disk to store a snapshot on.
    #[error("cannot copy a snapshot from another server: {0}")]
    Connection(#[from] io::Error),
    /// The snapshot no longer exists, is damaged, or cannot be written.
    #[error(transparent)]
    Snapshot(#[from] SnapshotError),
}

/// Runs `work` with exclusive access to the disk, on a thread for blocking work.
async fn with_disk<T: Send + 'static>(
    disk: &SharedDisk,
    work: impl FnOnce(&mut dyn Disk) -> T + Send + 'static,
) -> io::Result<T> {
    let disk = disk.clone();
    // A poisoned lock is ignored, because the disk stays consistent even after a panic.
    let run = move || work(&mut **disk.lock().unwrap_or_else(PoisonError::into_inner));
    Ok(spawn_blocking(run).await?)
}

/// A snapshot of another server.
#[derive(Clone, Copy, Debug)]
pub(crate) struct RemoteSnapshot {
    /// The Raft id of the server that has the snapshot.
    pub from: u64,
    /// The index of the last entry that the snapshot includes.
    pub index: u64,
    /// The term of the last entry that the snapshot includes.
    pub term: u64,
}

/// A complete snapshot, with a reader at its first chunk.
pub(crate) type FetchedSnapshot = (SnapshotMeta, SnapshotReader);

/// The state of a download after a part has been written.
enum Progress {
    Incomplete(SnapshotDownload),
    Complete(FetchedSnapshot),
}

/// Copies snapshots to and from other servers.
pub(super) struct SnapshotTransfers {
    /// The Raft id of this server.
    raft_id: u64,
    /// Opens connections to other servers, and knows which of them may download a snapshot from
    /// this server.
    access: Arc<PortAccess>,
    /// The directory of the snapshots, or `None` if the server keeps everything in memory.
    disk: Option<SharedDisk>,
    /// Held while this server copies a snapshot.
    download_lock: tokio::sync::Mutex<()>,
}

impl SnapshotTransfers {
    pub fn new(id: u64, access: Arc<PortAccess>, disk: Option<Box<dyn Disk>>) -> SnapshotTransfers {
        let disk = disk.map(|disk| Arc::new(Mutex::new(disk)));
        SnapshotTransfers {
            raft_id: id,
            access,
            disk,
            download_lock: tokio::sync::Mutex::default(),
        }
    }

    /// Answers requests for parts of snapshot files until the connection closes.
    ///
    /// `is_proven` is true if the other server has proved in the handshake that it knows the gossip
    /// key. Servers of Tribune's first release cannot do that, and their requests lack the Raft id.
    pub async fn serve(
        &self,
        stream: &mut (impl AsyncRead + AsyncWrite + Unpin),
        is_proven: bool,
    ) -> io::Result<()> {
        let disk = self.disk.as_ref();
        let disk = disk.ok_or_else(|| io::Error::other("this server has no snapshot files"))?;
        while let Some(length) = read_length(stream).await? {
            if length != request_bytes(is_proven) {
                return Err(ErrorKind::InvalidData.into());
            }
            let request_frame = read_content(stream, length).await?;
            let mut request = request_frame.as_slice();
            let index = request.try_get_u64_le()?;
            let term = request.try_get_u64_le()?;
            let offset = request.try_get_u64_le()?;
            // Only a server to which we have offered a snapshot may copy one.
            let may_copy = if is_proven {
                let requester = request.try_get_u64_le()?;
                self.access.snapshot_readers().contains(&requester)
            } else {
                // Tribune's first version sends no Raft id, but must still be able to catch up. So
                // allow the request if a snapshot was offered to any server.
                !self.access.snapshot_readers().is_empty()
            };
            let read = move |disk: &mut dyn Disk| {
                if may_copy {
                    read_part(disk, index, term, offset, PART_BYTES_MAX)
                } else {
                    Err(SnapshotError::NotFound { index, term })
                }
            };
            let mut answer = Vec::new();
            match with_disk(disk, read).await? {
                Ok(part) => {
                    answer.put_u64_le(part.file_bytes);
                    answer.extend_from_slice(&part.bytes);
                }
                // An empty answer says that the file does not exist.
                Err(SnapshotError::NotFound { .. }) => {}
                Err(error) => return Err(io::Error::other(error)),
            }
            frame::write_frame(stream, &answer).await?;
        }
        Ok(())
    }

    /// Copies a snapshot from another server, verifies the file and gives it its final name.
    /// `address` returns the current address of that server, if it is known.
    pub async fn fetch(
        &self,
        snapshot: RemoteSnapshot,
        address: impl Fn() -> Option<String>,
    ) -> Result<FetchedSnapshot, FetchError> {
        let disk = self
            .disk
            .as_ref()
            .ok_or_else(|| io::Error::from(ErrorKind::Unsupported))?;
        // Download one snapshot at a time, because the storage layer supports only one unfinished
        // download.
        let _guard = self.download_lock.lock().await;
        // The partial file outlives a broken connection, so that a new one resumes at its offset.
        let mut download = None;
        let mut connection = None;
        // The failure count and the back-off both start again after each received part.
        let mut failures_in_a_row = 0;
        let mut retry = Retry::new(RETRY_DELAY_MAX);
        loop {
            let offset = download.as_ref().map_or(0, SnapshotDownload::offset);
            match self
                .request_part(&mut connection, address(), snapshot, offset)
                .await
            {
                Ok(part) => {
                    failures_in_a_row = 0;
                    retry = Retry::new(RETRY_DELAY_MAX);
                    let partial = download.take();
                    let write = move |disk: &mut dyn Disk| add_part(disk, snapshot, partial, &part);
                    let write_result = with_disk(disk, write).await?;
                    match write_result? {
                        Progress::Incomplete(partial) => download = Some(partial),
                        Progress::Complete(fetched) => return Ok(fetched),
                    }
                }
                Err(FetchError::Connection(error)) if failures_in_a_row < ATTEMPTS_MAX => {
                    failures_in_a_row += 1;
                    connection = None;
                    let may_warn = false;
                    sleep(retry.failed("the leader", &error, may_warn)).await;
                }
                Err(error) => {
                    if let Some(download) = download {
                        // If the partial file cannot be removed here, the next snapshot download
                        // removes it.
                        let _ = with_disk(disk, move |disk| download.cancel(disk)).await?;
                    }
                    return Err(error);
                }
            }
        }
    }

    /// Requests the part of the snapshot that starts at `offset`, and connects first if necessary.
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
        for number in [index, term, offset, self.raft_id] {
            request.put_u64_le(number);
        }
        // The request ends with our Raft id, which Tribune's first version does not expect, so cut
        // the id off for such a server. `is_proven` is false only for that version, because it
        // alone does not prove in the handshake that it knows the gossip key.
        request.truncate(request_bytes(*is_proven));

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
        // The answer begins with the length of the whole file.
        let file_bytes = bytes.as_slice().try_get_u64_le().map_err(io::Error::from)?;
        bytes.drain(..size_of::<u64>());
        Ok(SnapshotPart { file_bytes, bytes })
    }
}

/// Returns the length of a request for a part of a snapshot. `is_proven` says whether the peer has
/// proved that it knows the gossip key. Only Tribune's first version cannot do that, and it uses
/// shorter requests.
fn request_bytes(is_proven: bool) -> usize {
    if is_proven {
        REQUEST_BYTES
    } else {
        OLD_REQUEST_BYTES
    }
}

/// Writes the next part of a snapshot to disk, and completes the file after the last part.
fn add_part(
    disk: &mut dyn Disk,
    snapshot: RemoteSnapshot,
    partial: Option<SnapshotDownload>,
    part: &SnapshotPart,
) -> Result<Progress, SnapshotError> {
    let mut download = match partial {
        Some(partial) => partial,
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
