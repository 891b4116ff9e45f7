//! Runs a real thread step by step in virtual time.
//!
//! The thread waits before each call of the disk until the world allows it. The world then waits
//! until the thread asks for the next call. So only one of the two runs at any time, and the run
//! stays deterministic.

use std::sync::mpsc::{Receiver, Sender, channel};

use tribune_storage::crash_disk::CrashDisk;
use tribune_storage::{Disk, DiskError};

/// A message from the thread to the world.
#[derive(Debug)]
pub enum ThreadEvent<T> {
    /// The thread waits to make a call that reads or writes so many bytes.
    Call { bytes: usize },
    /// The thread has ended with this result.
    Done(T),
}

/// The world's handle of the thread.
#[derive(Debug)]
pub struct SteppedThread<T> {
    events: Receiver<ThreadEvent<T>>,
    granted: Sender<()>,
}

/// The thread's handle of the disk. Each call waits for the world.
#[derive(Debug)]
pub struct SteppedDisk<T> {
    disk: CrashDisk,
    event: Sender<ThreadEvent<T>>,
    grants: Receiver<()>,
}

impl<T: Send + 'static> SteppedDisk<T> {
    /// Starts a thread, which runs up to its first call.
    ///
    /// # Errors
    /// If the thread cannot be started.
    pub fn start(
        disk: CrashDisk,
        work: impl FnOnce(&mut SteppedDisk<T>) -> T + Send + 'static,
    ) -> std::io::Result<SteppedThread<T>> {
        let (event, events) = channel();
        let (granted, grants) = channel();
        let mut stepped = SteppedDisk {
            disk,
            event,
            grants,
        };
        std::thread::Builder::new().spawn(move || {
            let result = work(&mut stepped);
            // The world may have dropped its handle.
            let _ = stepped.event.send(ThreadEvent::Done(result));
        })?;
        Ok(SteppedThread { events, granted })
    }
}

impl<T> SteppedThread<T> {
    /// Waits for the next message; none if the thread panicked.
    pub fn next(&self) -> Option<ThreadEvent<T>> {
        self.events.recv().ok()
    }

    /// Allows the call that the thread waits for.
    pub fn grant(&self) {
        let _ = self.granted.send(());
    }
}

impl<T> SteppedDisk<T> {
    /// Waits until the world allows the call. Fails if the world has dropped its handle, because
    /// the process has died.
    fn await_grant(&self, bytes: usize) -> Result<(), DiskError> {
        let gone = || DiskError::Io {
            call: "any call",
            name: String::new(),
            text: "the process is gone".to_owned(),
        };
        self.event
            .send(ThreadEvent::Call { bytes })
            .map_err(|_| gone())?;
        self.grants.recv().map_err(|_| gone())
    }
}

impl<T: Send> Disk for SteppedDisk<T> {
    fn list(&self) -> Result<Vec<String>, DiskError> {
        self.await_grant(0)?;
        self.disk.list()
    }

    fn len(&self, name: &str) -> Result<u64, DiskError> {
        self.await_grant(0)?;
        self.disk.len(name)
    }

    fn read(&self, name: &str, offset: u64, len: usize) -> Result<Vec<u8>, DiskError> {
        self.await_grant(len)?;
        self.disk.read(name, offset, len)
    }

    fn create(&mut self, name: &str, len_reserved: u64) -> Result<(), DiskError> {
        self.await_grant(0)?;
        self.disk.create(name, len_reserved)
    }

    fn write(&mut self, name: &str, offset: u64, bytes: &[u8]) -> Result<(), DiskError> {
        self.await_grant(bytes.len())?;
        self.disk.write(name, offset, bytes)
    }

    fn sync(&mut self, name: &str) -> Result<(), DiskError> {
        self.await_grant(0)?;
        self.disk.sync(name)
    }

    fn sync_dir(&mut self) -> Result<(), DiskError> {
        self.await_grant(0)?;
        self.disk.sync_dir()
    }

    fn rename(&mut self, from: &str, to: &str) -> Result<(), DiskError> {
        self.await_grant(0)?;
        self.disk.rename(from, to)
    }

    fn remove(&mut self, name: &str) -> Result<(), DiskError> {
        self.await_grant(0)?;
        self.disk.remove(name)
    }

    fn truncate(&mut self, name: &str, len: u64) -> Result<(), DiskError> {
        self.await_grant(0)?;
        self.disk.truncate(name, len)
    }
}
