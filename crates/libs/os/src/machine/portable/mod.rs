//! Information about the machine from POSIX calls, and from kernel-specific calls where POSIX has
//! none.
//!
//! Source: the manual pages sysconf(3), fcntl(2) and clock_gettime(3) of macOS.

#[cfg_attr(target_os = "macos", path = "darwin.rs")]
#[cfg_attr(not(target_os = "macos"), path = "linux.rs")]
mod kernel;

use std::collections::BTreeMap;
use std::ffi::c_int;
use std::io;

use tribune_api::agent::host::{HostCpu, HostMemory};

pub(super) use self::kernel::{file_system, hardware_id, process_count, product_version};
use super::process::{Process, descriptors_max};
use super::readings::{Ticks, count_as_f64, percent};
use crate::clock;

/// What the machine's memory is used for, in bytes.
struct MemoryUse {
    free: u64,
    active: u64,
    /// Memory that the kernel reclaims when programs need more.
    inactive: u64,
    /// Memory that the kernel can never page out.
    wired: u64,
}

/// The time that a processor has spent in each state.
struct ProcessorTicks {
    user: u32,
    /// The time in user programs that run at a low priority.
    nice: u32,
    system: u32,
    idle: u32,
}

/// What the kernel knows about this process.
struct Task {
    resident_bytes: u64,
    virtual_bytes: u64,
    start_unix_s: u64,
    /// Every open descriptor is below this number.
    descriptor_slots: u64,
}

pub(super) fn memory() -> io::Result<HostMemory> {
    let (Some(total), Some(usage)) = (memory_bytes(), kernel::memory_use()) else {
        return Err(io::Error::other("the system does not report it"));
    };
    Ok(memory_of(total, &usage))
}

fn memory_of(total: u64, usage: &MemoryUse) -> HostMemory {
    let MemoryUse {
        free,
        active,
        inactive,
        wired,
    } = *usage;
    let available = free.saturating_add(inactive).min(total);
    let used = total - available;
    HostMemory {
        total,
        available,
        used,
        used_percent: percent(used, total),
        free,
        active,
        inactive,
        wired,
        ..HostMemory::default()
    }
}

pub(super) fn memory_bytes() -> Option<u64> {
    sysconf(libc::_SC_PHYS_PAGES)?.checked_mul(sysconf(libc::_SC_PAGESIZE)?)
}

/// Always returns `None`, because only Linux has control groups.
pub(super) fn group_bytes_max() -> Option<u64> {
    None
}

pub(super) fn uptime_s() -> u64 {
    clock::since_boot().as_secs()
}

/// Returns empty strings, because no portable call identifies the virtualization system.
pub(super) fn virtualization() -> (String, String) {
    (String::new(), String::new())
}

pub(super) fn processors() -> Vec<HostCpu> {
    let count = sysconf(libc::_SC_NPROCESSORS_ONLN).and_then(|count| count.try_into().ok());
    let model_name = kernel::processor_model().unwrap_or_default();
    let model = HostCpu {
        cores: 1,
        model_name,
        ..HostCpu::default()
    };
    (0..count.unwrap_or(0))
        .map(|cpu| HostCpu {
            cpu,
            ..model.clone()
        })
        .collect()
}

/// Returns the time that each processor has spent in each state, by names such as `cpu0`.
pub(super) fn ticks() -> BTreeMap<String, Ticks> {
    ticks_of(&kernel::processor_ticks())
}

fn ticks_of(processors: &[ProcessorTicks]) -> BTreeMap<String, Ticks> {
    let mut by_name = BTreeMap::new();
    for (number, ticks) in processors.iter().enumerate() {
        let user = u64::from(ticks.user) + u64::from(ticks.nice);
        let system = u64::from(ticks.system);
        let idle = u64::from(ticks.idle);
        let all = user + system + idle;
        let totals = Ticks {
            user,
            system,
            idle,
            iowait: None,
            all,
        };
        by_name.insert(format!("cpu{number}"), totals);
    }
    by_name
}

pub(super) fn process() -> Option<Process> {
    let task = kernel::task();
    let task_value = |field: fn(&Task) -> u64| task.as_ref().map(field).map(count_as_f64);
    let descriptor_slots = task
        .as_ref()
        .map(|task| task.descriptor_slots)
        .or_else(descriptors_max);
    Some(Process {
        resident_bytes: task_value(|task| task.resident_bytes),
        virtual_bytes: task_value(|task| task.virtual_bytes),
        cpu_s: Some(clock::read(libc::CLOCK_PROCESS_CPUTIME_ID).as_secs_f64()),
        fds: count_descriptors(descriptor_slots.unwrap_or(u64::MAX), is_open).map(count_as_f64),
        fds_max: descriptors_max().map(count_as_f64),
        start_unix_s: task_value(|task| task.start_unix_s),
    })
}

/// Counts the open file descriptors below `slots`, and probes at most `DESCRIPTORS_TRIED_MAX`.
///
/// A new descriptor gets the lowest free number, so the open ones cluster at the start. If the last
/// probed descriptor is open and more slots follow, the count is unknown and the result is `None`.
fn count_descriptors(slots: u64, is_open: impl Fn(c_int) -> bool) -> Option<usize> {
    let slots = c_int::try_from(slots).unwrap_or(c_int::MAX);
    if slots > DESCRIPTORS_TRIED_MAX && is_open(DESCRIPTORS_TRIED_MAX - 1) {
        return None;
    }
    let probed = 0..slots.min(DESCRIPTORS_TRIED_MAX);
    Some(probed.filter(|number| is_open(*number)).count())
}

#[expect(
    unsafe_code,
    reason = "rustix takes only descriptors that are known to be open"
)]
fn is_open(descriptor: c_int) -> bool {
    // SAFETY: `F_GETFD` accepts any number as a descriptor, and changes nothing.
    unsafe { libc::fcntl(descriptor, libc::F_GETFD) != -1 }
}

/// Returns a system setting, or `None` if the system reports no positive value for it.
#[expect(unsafe_code, reason = "rustix has no sysconf")]
fn sysconf(name: c_int) -> Option<u64> {
    // SAFETY: the call takes and returns a number.
    u64::try_from(unsafe { libc::sysconf(name) })
        .ok()
        .filter(|value| *value > 0)
}

/// The most file descriptors to test when counting the open ones. Each test is one system call, so
/// this many take a few milliseconds.
const DESCRIPTORS_TRIED_MAX: c_int = 16_384;

#[cfg(test)]
mod tests {
    use std::os::fd::AsRawFd as _;

    use super::*;

    #[test]
    fn inactive_memory_is_available() {
        let found = memory_of(
            1000,
            &MemoryUse {
                free: 100,
                active: 400,
                inactive: 300,
                wired: 50,
            },
        );
        assert_eq!(
            (found.available, found.used, found.used_percent),
            (400, 600, 60.0)
        );
        let found = memory_of(
            1000,
            &MemoryUse {
                free: 900,
                active: 0,
                inactive: 300,
                wired: 0,
            },
        );
        assert_eq!((found.available, found.used), (1000, 0));
    }

    #[test]
    fn time_at_a_low_priority_is_the_time_of_users() {
        let found = ticks_of(&[ProcessorTicks {
            user: 1,
            nice: 2,
            system: 4,
            idle: 8,
        }]);
        assert_eq!(
            found["cpu0"],
            Ticks {
                user: 3,
                system: 4,
                idle: 8,
                iowait: None,
                all: 15
            }
        );
    }

    #[test]
    fn descriptors_are_counted_unless_they_are_too_many() {
        assert_eq!(
            count_descriptors(256, |number| number < 3 || number == 255),
            Some(4)
        );
        assert_eq!(
            count_descriptors(u64::MAX, |number| number < 300),
            Some(300)
        );
        assert_eq!(count_descriptors(u64::MAX, |number| number < 20_000), None);
        let file = tempfile::tempfile().unwrap();
        assert!(is_open(file.as_raw_fd()) && !is_open(c_int::MAX));
    }
}
