//! Helpers for tests and benchmarks: statistics of other processes, and simulated disk faults.
//!
//! Where a system cannot do something, the error is [`io::ErrorKind::Unsupported`].

use std::fs::{self, File};
use std::io;
use std::os::unix::net::UnixDatagram;
use std::path::PathBuf;
use std::time::Duration;

use crate::files::read_lossy;

/// A socket that receives a service's notifications, as systemd's does. Source: sd_notify(3).
#[derive(Debug)]
pub struct NoticeSocket {
    pub socket: UnixDatagram,
    /// The value for `NOTIFY_SOCKET`.
    pub address: String,
    /// The socket file to remove on drop, or `None` for an abstract address.
    file: Option<PathBuf>,
}

impl NoticeSocket {
    /// Listens at an abstract address, which leaves no file behind.
    ///
    /// # Errors
    /// Fails if the name is already in use.
    #[cfg(linux_forms)]
    pub fn bind(name: &str) -> io::Result<Self> {
        use std::os::linux::net::SocketAddrExt as _;
        let address = std::os::unix::net::SocketAddr::from_abstract_name(name)?;
        let socket = UnixDatagram::bind_addr(&address)?;
        Ok(Self {
            socket,
            address: format!("@{name}"),
            file: None,
        })
    }

    /// Listens on a socket file in the temporary directory.
    ///
    /// # Errors
    /// Fails if the name is already in use.
    #[cfg(not(linux_forms))]
    pub fn bind(name: &str) -> io::Result<Self> {
        let file = std::env::temp_dir().join(name);
        let socket = UnixDatagram::bind(&file)?;
        Ok(Self {
            socket,
            address: file.display().to_string(),
            file: Some(file),
        })
    }
}

impl Drop for NoticeSocket {
    fn drop(&mut self) {
        if let Some(file) = &self.file {
            let _ = fs::remove_file(file);
        }
    }
}

/// Returns a memory statistic of a process, such as `VmRSS`. Source: proc_pid_status(5).
///
/// # Errors
/// Fails if the process has exited, or if there is no statistic with this name.
pub fn memory_kib(pid: u32, figure: &str) -> io::Result<u64> {
    require_linux()?;
    status_figure(&read_lossy(format!("/proc/{pid}/status"))?, figure)
}

/// The processor time that a process has used, user and system. Source: proc_pid_stat(5).
///
/// # Errors
/// Fails if the process has exited.
pub fn cpu_time(pid: u32) -> io::Result<Duration> {
    require_linux()?;
    let stat = read_lossy(format!("/proc/{pid}/stat"))?;
    // The program's name is in parentheses and may contain spaces. The user time and the system
    // time are the 12th and 13th fields after it.
    let (_, after_name) = stat.rsplit_once(')').ok_or(io::ErrorKind::InvalidData)?;
    let user_and_system_ticks = after_name.split_whitespace().skip(11).take(2);
    let ticks: u64 = user_and_system_ticks
        .map(str::parse::<u64>)
        .sum::<Result<_, _>>()
        .map_err(io::Error::other)?;
    Ok(Duration::from_millis(ticks * TICK_MS))
}

/// Estimates how often the threads of a process have woken up, by adding up their voluntary context
/// switches. Threads that have exited are not counted.
///
/// # Errors
/// Fails if the process has exited.
pub fn wake_ups(pid: u32) -> io::Result<u64> {
    require_linux()?;
    let mut total = 0;
    for thread in fs::read_dir(format!("/proc/{pid}/task"))?.flatten() {
        // A thread may have exited since the directory was listed.
        let Ok(status) = read_lossy(thread.path().join("status")) else {
            continue;
        };
        total += status_figure(&status, "voluntary_ctxt_switches").unwrap_or(0);
    }
    Ok(total)
}

/// Returns the total size of the packets that the loopback interface has sent.
///
/// # Errors
/// Fails if the counter cannot be read.
pub fn loopback_sent_bytes() -> io::Result<u64> {
    require_linux()?;
    let bytes = fs::read_to_string("/sys/class/net/lo/statistics/tx_bytes")?;
    bytes.trim().parse().map_err(io::Error::other)
}

/// Shuts down the ext4 file system that contains `directory`, to simulate a power cut. The part of
/// the journal that has not been flushed is lost.
/// Source: the kernel's ext4 documentation, `EXT4_IOC_SHUTDOWN`.
///
/// # Errors
/// Fails if the caller is not root, or if the file system is not ext4.
#[expect(
    unsafe_code,
    reason = "an ioctl that only tests need; its argument is one number"
)]
pub fn shut_down_file_system(directory: &File) -> io::Result<()> {
    use rustix::ioctl::{Opcode, Setter, ioctl, opcode};
    const SHUTDOWN: Opcode = opcode::read::<u32>(b'X', 125);
    const WITHOUT_FLUSH: u32 = 2;
    require_linux()?;
    // SAFETY: the ioctl takes a pointer to one `u32`, which it only reads.
    Ok(unsafe { ioctl(directory, Setter::<SHUTDOWN, u32>::new(WITHOUT_FLUSH)) }?)
}

/// Allocates disk space for a range of a file, without writing to it.
///
/// # Errors
/// Fails if the disk is full.
pub fn allocate(file: &File, part: std::ops::Range<u64>) -> io::Result<()> {
    use rustix::fs::{FallocateFlags, fallocate};
    require_linux()?;
    let length = part.end - part.start;
    Ok(fallocate(
        file,
        FallocateFlags::empty(),
        part.start,
        length,
    )?)
}

fn require_linux() -> io::Result<()> {
    if cfg!(linux_forms) {
        Ok(())
    } else {
        Err(io::ErrorKind::Unsupported.into())
    }
}

/// Finds the line `<figure>: <number>` in the text of a `/proc` status file, and returns the
/// number.
fn status_figure(status: &str, figure: &str) -> io::Result<u64> {
    let line = status
        .lines()
        .find_map(|line| line.strip_prefix(figure)?.strip_prefix(':'));
    let number = line.and_then(|line| line.split_whitespace().next()?.parse().ok());
    number.ok_or_else(|| io::Error::other(format!("no {figure}")))
}

/// Linux counts the processor time of processes in hundredths of a second.
const TICK_MS: u64 = 10;
