//! The memory that this process may use: all of the machine's memory, unless a limit is lower.
//!
//! Source: the manual pages getrlimit(2) and mallopt(3).

use std::sync::LazyLock;

use rustix::process::{Resource, getrlimit};

use super::form;

/// glibc's allocator creates an arena (a separate heap) for each thread, and reserves 64 MiB of
/// address space for each arena. If the address space is limited, one arena is allowed per this
/// many bytes of the limit.
const BYTES_PER_ARENA: u64 = 1 << 30;
const ARENAS_MAX: u64 = 1024;

/// An estimate of the memory that one thread really uses.
const THREAD_USED_BYTES: usize = 256 << 10;
/// An estimate of the address space that one thread takes, including its whole stack of 2 MiB.
const THREAD_RESERVED_BYTES: usize = THREAD_USED_BYTES + (2 << 20);

/// Returns the lowest of the machine's memory, the process's resource limits, and the limits of its
/// control groups. The value is read once and then cached.
pub fn bytes() -> usize {
    static BYTES: LazyLock<usize> = LazyLock::new(read_bytes);
    *BYTES
}

fn read_bytes() -> usize {
    let machine_bytes = form::memory_bytes();
    let control_group_bytes = form::group_bytes_max();
    let limits = [machine_bytes, control_group_bytes, process_limit_bytes()];
    let lowest = limits.into_iter().flatten().min();
    lowest
        .and_then(|bytes| bytes.try_into().ok())
        .unwrap_or(usize::MAX)
}

/// Estimates how many bytes one thread counts towards this process's memory limit. The estimate is
/// higher if `RLIMIT_AS` or `RLIMIT_DATA` is set, because those limits also count the unused part
/// of a thread's stack.
pub fn thread_bytes() -> usize {
    if process_limit_bytes().is_some() {
        THREAD_RESERVED_BYTES
    } else {
        THREAD_USED_BYTES
    }
}

/// Returns the lower of the process's limits on its address space and on its data, if it has any.
fn process_limit_bytes() -> Option<u64> {
    [Resource::As, Resource::Data]
        .into_iter()
        .filter_map(|kind| getrlimit(kind).current)
        .min()
}

/// Keeps the allocator from using up a limited address space with reservations that it does not
/// need yet. Call this before any thread starts.
pub fn limit_arenas() {
    if let Some(limit) = getrlimit(Resource::As).current {
        let arenas = (limit / BYTES_PER_ARENA).clamp(1, ARENAS_MAX);
        set_arenas_max(arenas.try_into().unwrap_or(1));
    }
}

#[cfg(target_env = "gnu")]
#[expect(unsafe_code, reason = "rustix has no functions of the allocator")]
fn set_arenas_max(count: std::ffi::c_int) {
    const M_ARENA_MAX: std::ffi::c_int = -8;
    // SAFETY: this is the declaration in malloc.h, and the function accepts any numbers.
    unsafe extern "C" {
        safe fn mallopt(parameter: std::ffi::c_int, value: std::ffi::c_int) -> std::ffi::c_int;
    }
    mallopt(M_ARENA_MAX, count);
}

#[cfg(not(target_env = "gnu"))]
fn set_arenas_max(_: std::ffi::c_int) {}

#[cfg(test)]
mod tests {
    use super::*;

    /// Without a limit, every budget would be endless.
    #[test]
    fn the_allowance_is_at_most_the_memory_of_the_machine() {
        let of_machine = usize::try_from(form::memory_bytes().unwrap()).unwrap();
        assert!((1 << 20..=of_machine).contains(&bytes()), "{}", bytes());
    }
}
