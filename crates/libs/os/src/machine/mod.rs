//! The machine that the agent runs on: its memory, processors, system, disk and name.
//! What the system does not report stays empty, or is `None`.
//!
//! The readings have two implementations, called forms: `linux`, and `portable` for other systems.
//! The module `form` re-exports the one that this build uses.
//!
//! Source: transcripts/agent/node.txt for the names.

pub mod allowance;
mod cpu;
mod form;
#[cfg(linux_forms)]
mod linux;
#[cfg(any(test, not(linux_forms)))]
#[cfg_attr(
    linux_forms,
    expect(dead_code, unused_imports, reason = "tests compare some of it")
)]
mod portable;
pub mod process;
mod readings;
mod system;

use std::ffi::CString;
use std::io;
use std::path::Path;

use tribune_api::agent::host::{HostDisk, HostInfo, HostMemory};

pub use self::cpu::{CpuShares, CpuTimes};
pub use self::readings::count_as_f64;
use self::readings::percent;
use crate::clock::unix_time;

/// Collects all information about the machine. `errors` lists the parts that could not be read.
pub fn collect(data_path: &Path) -> HostInfo {
    let mut errors = Vec::new();
    let memory = match memory() {
        Ok(memory) => memory,
        Err(error) => {
            errors.push(format!("memory: {error}"));
            HostMemory::default()
        }
    };
    let disk = match disk(data_path) {
        Ok(disk) => disk,
        Err(error) => {
            errors.push(format!("disk: {error}"));
            HostDisk::default()
        }
    };

    HostInfo {
        memory,
        cpu: form::processors(),
        host: system::system(),
        disk,
        collection_time: u64::try_from(unix_time().as_nanos()).unwrap_or(u64::MAX),
        errors: if errors.is_empty() {
            None
        } else {
            Some(errors)
        },
    }
}

/// Returns the machine's host name. On a Mac, it may change when the Mac joins another network.
pub fn host_name() -> CString {
    rustix::system::uname().nodename().to_owned()
}

/// Returns the size and the usage of the machine's memory.
///
/// # Errors
/// If the system does not report it.
pub fn memory() -> io::Result<HostMemory> {
    form::memory()
}

/// Returns the resources that this process currently uses.
pub fn process() -> process::Process {
    form::process().unwrap_or_default()
}

/// Seconds since the machine was started.
pub fn uptime_s() -> u64 {
    form::uptime_s()
}

/// Returns the size and the usage of the file system that contains `path`.
///
/// # Errors
/// If there is nothing at the path.
pub fn disk(path: &Path) -> io::Result<HostDisk> {
    let stats = rustix::fs::statvfs(path)?;
    let bytes = |blocks: u64| blocks.saturating_mul(stats.f_frsize);
    let total = bytes(stats.f_blocks);
    // Blocks that are reserved for root count as neither free nor used.
    let free = bytes(stats.f_bavail);
    let used = bytes(stats.f_blocks.saturating_sub(stats.f_bfree));
    let inodes_used = stats.f_files.saturating_sub(stats.f_ffree);
    Ok(HostDisk {
        path: path.display().to_string(),
        fstype: form::file_system(path).unwrap_or_default(),
        total,
        free,
        used,
        used_percent: percent(used, used.saturating_add(free)),
        inodes_total: stats.f_files,
        inodes_used,
        inodes_free: stats.f_ffree,
        inodes_used_percent: percent(inodes_used, stats.f_files),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn host_information_is_complete_on_this_machine() {
        let found = collect(Path::new("/"));
        assert_eq!(found.errors, None);
        assert!(found.memory.total > 0 && found.memory.used_percent <= 100.0);
        assert!(!found.cpu.is_empty() && found.disk.total > 0);
        assert!(!found.host.hostname.is_empty() && found.host.procs > 0);
        assert!(found.host.uptime > 0 && found.host.boot_time > 1_000_000_000);
        if cfg!(any(linux_forms, target_os = "macos")) {
            assert!(!found.disk.fstype.is_empty() && !form::ticks().is_empty());
        }
    }

    #[test]
    #[cfg(linux_forms)]
    fn both_forms_describe_the_same_process() {
        let of_portable = portable::process().unwrap();
        let of_linux = linux::process().unwrap();
        assert_eq!(of_portable.fds_max, of_linux.fds_max);
        // Linux rounds each of two times down to a hundredth of a second.
        assert!(of_portable.cpu_s.unwrap() <= of_linux.cpu_s.unwrap() + 0.1);
        // A container may show only its own share in /proc.
        assert!(portable::memory_bytes() >= linux::memory_bytes());
        assert!(portable::uptime_s() + 1 >= linux::uptime_s());
    }

    #[test]
    fn this_process_uses_something() {
        let process = process();
        assert!(
            process.cpu_s.is_some() && process.fds > Some(2.0),
            "{process:?}"
        );
        assert!(
            process.fds_max.is_none() || process.fds_max >= process.fds,
            "{process:?}"
        );
        if cfg!(any(linux_forms, target_os = "macos")) {
            assert!(process.resident_bytes > Some(0.0) && process.start_unix_s > Some(1e9));
        }
    }

    #[test]
    fn a_missing_path_is_reported_and_the_rest_is_collected() {
        let found = collect(Path::new("/no/such/folder"));
        assert_eq!(found.errors.map(|errors| errors.len()), Some(1));
        assert!(found.memory.total > 0);
    }
}
