//! What Linux reports without /proc. This file replaces `darwin.rs` when the portable
//! implementation is tested on Linux. The functions for facts that `sysinfo` lacks return nothing.
//!
//! Source: the manual page sysinfo(2).

use std::path::Path;

use rustix::system::sysinfo;

use super::{MemoryUse, ProcessorTicks, Task};

/// Counts the page cache as active memory, because `sysinfo` does not report it separately.
pub(super) fn memory_use() -> Option<MemoryUse> {
    let info = sysinfo();
    let to_bytes = |units| u64::try_from(u128::from(units) * u128::from(info.mem_unit)).ok();
    let free = to_bytes(info.freeram)?;
    let inactive = to_bytes(info.bufferram)?;
    let active = to_bytes(info.totalram)?
        .saturating_sub(free)
        .saturating_sub(inactive);
    Some(MemoryUse {
        free,
        active,
        inactive,
        wired: 0,
    })
}

/// Returns the number of processes. `sysinfo` counts each thread as a process.
pub fn process_count() -> u64 {
    sysinfo().procs.into()
}

pub(super) fn task() -> Option<Task> {
    None
}

pub(super) fn processor_ticks() -> Vec<ProcessorTicks> {
    Vec::new()
}

pub(super) fn processor_model() -> Option<String> {
    None
}

pub fn product_version() -> Option<String> {
    None
}

pub fn hardware_id() -> Option<String> {
    None
}

pub fn file_system(_: &Path) -> Option<String> {
    None
}
