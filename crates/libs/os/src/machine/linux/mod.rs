//! Facts from the kernel's files in /proc and /sys.
//! Invariant: any text in these files is read without an error.
//!
//! Source: the manual page proc(5).

mod control_groups;
mod cpu;
mod memory;
mod process;
mod system;

use std::collections::BTreeMap;
use std::io;
use std::path::Path;

use tribune_api::agent::host::{HostCpu, HostMemory};

pub(super) use self::control_groups::group_bytes_max;
pub(super) use self::process::process;
pub(super) use self::system::{hardware_id, process_count, uptime_s, virtualization};
use super::readings::{Ticks, read};

pub(super) fn memory() -> io::Result<HostMemory> {
    Ok(memory::parse(&std::fs::read_to_string("/proc/meminfo")?))
}

pub(super) fn memory_bytes() -> Option<u64> {
    memory()
        .ok()
        .map(|memory| memory.total)
        .filter(|total| *total > 0)
}

pub(super) fn processors() -> Vec<HostCpu> {
    cpu::processors(&read("/proc/cpuinfo"))
}

/// Returns the time that each processor has spent in each state, by the name of the processor.
pub(super) fn ticks() -> BTreeMap<String, Ticks> {
    cpu::ticks(&read("/proc/stat"))
}

/// Returns the type of the file system that contains `path`, such as `ext4`.
pub(super) fn file_system(path: &Path) -> Option<String> {
    let resolved = path.canonicalize().unwrap_or_else(|_| path.to_owned());
    Some(system::file_system(&read("/proc/mounts"), &resolved))
}

/// Always returns `None`, because the Linux kernel does not know the distribution's version.
pub(super) fn product_version() -> Option<String> {
    None
}
