//! Downloads a snapshot of the running cluster through the `Read` trait, and shows the progress on
//! a terminal.

use std::io::{self, Cursor, Read};
use std::time::Duration;

use tokio::time::timeout;
use tribune_cli_base::console::{Runtime, runtime};
use tribune_cli_base::signals::Signals;
use tribune_cli_base::{Console, Failure, Parsed};
use tribune_client::Download;

use super::size;

/// The download fails if the agent sends nothing for this long.
const SILENCE_MAX: Duration = Duration::from_secs(60);

/// A snapshot that is being downloaded. Reading blocks until the agent sends more bytes.
pub(super) struct LiveArchive<'a> {
    console: &'a mut Console,
    download: Download,
    /// A signal makes the read fail instead of ending the process, so that the caller can delete
    /// its incomplete file.
    signals: Signals,
    runtime: Runtime,
    /// The chunk of the response that is being read.
    chunk: Cursor<Vec<u8>>,
    received_bytes: u64,
}

impl<'a> LiveArchive<'a> {
    pub fn open(console: &'a mut Console, flags: &Parsed) -> Result<Self, Failure> {
        let client = console.client(flags)?;
        let runtime = runtime()?;
        let download = runtime.block_on(client.snapshot().save());
        let download =
            download.map_err(|error| Failure::text(format!("Error saving snapshot: {error}")))?;
        // Listening for signals must start inside the runtime.
        let signals = runtime.block_on(async { Signals::listen() })?;
        Ok(LiveArchive {
            console,
            download,
            signals,
            runtime,
            chunk: Cursor::default(),
            received_bytes: 0,
        })
    }

    fn is_chunk_used_up(&self) -> bool {
        self.chunk.position() == self.chunk.get_ref().len() as u64
    }
}

impl Read for LiveArchive<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.is_chunk_used_up() {
            let received = self.runtime.block_on(async {
                tokio::select! {
                    in_time = timeout(SILENCE_MAX, self.download.next()) => {
                        let downloaded = in_time?;
                        downloaded.map_err(io::Error::other)
                    }
                    _ = self.signals.next() => Err(io::Error::other("interrupted")),
                }
            });
            let Some(chunk) = received? else {
                // The download is complete, so the read below returns 0.
                break;
            };
            self.received_bytes += chunk.len() as u64;
            self.chunk = Cursor::new(chunk.into());
            self.console
                .progress(&format!("Received {}", size(self.received_bytes)));
        }
        self.chunk.read(buffer)
    }
}

impl Drop for LiveArchive<'_> {
    fn drop(&mut self) {
        // An empty text clears the progress line.
        self.console.progress("");
    }
}
