//! The archive of the running cluster, to be read like a file. A terminal shows the progress.

use std::io::{self, Cursor, Read};
use std::time::Duration;

use tokio::time::timeout;
use tribune_cli_base::console::{Runtime, runtime};
use tribune_cli_base::signals::Signals;
use tribune_cli_base::{Console, Failure, Parsed};
use tribune_client::Download;

use super::size;

/// The longest time without any bytes from the agent.
const SILENCE_MAX: Duration = Duration::from_secs(60);

pub(super) struct LiveArchive<'a> {
    console: &'a mut Console,
    download: Download,
    /// A signal is an error of the read, so that the caller deletes what is incomplete.
    signals: Signals,
    runtime: Runtime,
    part: Cursor<Vec<u8>>,
    bytes: u64,
}

impl<'a> LiveArchive<'a> {
    pub fn open(console: &'a mut Console, flags: &Parsed) -> Result<Self, Failure> {
        let client = console.client(flags)?;
        let runtime = runtime()?;
        let download = runtime.block_on(client.snapshot().save());
        let download =
            download.map_err(|error| Failure::text(format!("Error saving snapshot: {error}")))?;
        let signals = runtime.block_on(async { Signals::listen() })?;
        Ok(LiveArchive {
            console,
            download,
            signals,
            runtime,
            part: Cursor::default(),
            bytes: 0,
        })
    }
}

impl Read for LiveArchive<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.part.position() == self.part.get_ref().len() as u64 {
            let next = self.runtime.block_on(async {
                tokio::select! {
                    next = timeout(SILENCE_MAX, self.download.next()) => {
                        next?.map_err(io::Error::other)
                    }
                    _ = self.signals.next() => Err(io::Error::other("interrupted")),
                }
            });
            let Some(part) = next? else { break };
            self.bytes += part.len() as u64;
            self.part = Cursor::new(part.into());
            self.console
                .progress(&format!("Received {}", size(self.bytes)));
        }
        self.part.read(buffer)
    }
}

impl Drop for LiveArchive<'_> {
    fn drop(&mut self) {
        self.console.progress("");
    }
}
