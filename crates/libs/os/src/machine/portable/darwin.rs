//! Information about the machine that needs macOS-specific calls. This file only fetches the
//! values, and the parent module interprets them.
//!
//! Source: the headers libproc.h, sys/proc_info.h, mach/mach_host.h, mach/vm_statistics.h,
//! mach/processor_info.h, mach/machine.h and gethostuuid.h; XNU's `libproc.c` and `proc_info.c`;
//! the manual pages sysctl(3) and statfs(2).
#![expect(unsafe_code, reason = "these calls have no safe interface")]

use std::ffi::{CStr, c_int};
use std::path::Path;
use std::sync::LazyLock;
use std::{mem, ptr, slice};

use super::{MemoryUse, ProcessorTicks, Task, sysconf};

pub(super) fn memory_use() -> Option<MemoryUse> {
    let mut size_in_words = libc::HOST_VM_INFO64_COUNT;
    // SAFETY: all zeros are a valid `vm_statistics64`, and `size_in_words` is the size of that
    // struct.
    let (result, pages) = unsafe {
        let mut pages: libc::vm_statistics64 = mem::zeroed();
        let buffer = (&raw mut pages).cast();
        (
            libc::host_statistics64(*HOST, libc::HOST_VM_INFO64, buffer, &raw mut size_in_words),
            pages,
        )
    };
    let page_bytes = sysconf(libc::_SC_PAGESIZE)?;
    let bytes = |page_count: u32| u64::from(page_count) * page_bytes;
    (result == libc::KERN_SUCCESS).then(|| MemoryUse {
        free: bytes(pages.free_count),
        active: bytes(pages.active_count),
        inactive: bytes(pages.inactive_count),
        wired: bytes(pages.wire_count),
    })
}

pub fn process_count() -> u64 {
    // SAFETY: without a buffer, the call only returns a slight overestimate of the process count.
    let capacity = unsafe { libc::proc_listallpids(ptr::null_mut(), 0) };
    let mut ids: Vec<libc::pid_t> = vec![0; usize::try_from(capacity).unwrap_or(0)];
    let bytes = c_int::try_from(size_of_val(ids.as_slice())).unwrap_or(0);
    // SAFETY: `bytes` is the size of the buffer `ids`.
    let count = unsafe { libc::proc_listallpids(ids.as_mut_ptr().cast(), bytes) };
    count.try_into().unwrap_or(0)
}

/// Returns what the kernel knows about this process, which Mach calls a task.
pub(super) fn task() -> Option<Task> {
    let bytes = c_int::try_from(size_of::<libc::proc_taskallinfo>()).ok()?;
    // SAFETY: all zeros are a valid `proc_taskallinfo`, and `bytes` is the size of that struct.
    let (written, info) = unsafe {
        let mut info: libc::proc_taskallinfo = mem::zeroed();
        let buffer = (&raw mut info).cast();
        (
            libc::proc_pidinfo(libc::getpid(), libc::PROC_PIDTASKALLINFO, 0, buffer, bytes),
            info,
        )
    };
    (written == bytes).then_some(Task {
        resident_bytes: info.ptinfo.pti_resident_size,
        virtual_bytes: info.ptinfo.pti_virtual_size,
        start_unix_s: info.pbsd.pbi_start_tvsec,
        descriptor_slots: info.pbsd.pbi_nfiles.into(),
    })
}

/// Returns how many clock ticks each processor has spent in each state.
pub(super) fn processor_ticks() -> Vec<ProcessorTicks> {
    // The kernel allocates `list`, and reports its size both in processors and in 32-bit words.
    let mut processor_count = 0;
    let mut list = ptr::null_mut();
    let mut word_count = 0;
    let flavor = libc::PROCESSOR_CPU_LOAD_INFO;
    // SAFETY: the call writes one value through each of the three pointers, which are valid.
    let result = unsafe {
        libc::host_processor_info(
            *HOST,
            flavor,
            &raw mut processor_count,
            &raw mut list,
            &raw mut word_count,
        )
    };
    if result != libc::KERN_SUCCESS || list.is_null() {
        return Vec::new();
    }
    // SAFETY: the kernel has mapped four counters for each processor.
    let loads = unsafe { slice::from_raw_parts(list.cast::<[u32; 4]>(), processor_count as usize) };
    let ticks = loads
        .iter()
        .map(|&[user, system, idle, nice]| ProcessorTicks {
            user,
            nice,
            system,
            idle,
        })
        .collect();
    // SAFETY: the mapping belongs to the caller, and nothing refers to it any more.
    unsafe {
        libc::vm_deallocate(
            mach_task_self_,
            list.addr(),
            word_count as usize * size_of::<u32>(),
        )
    };
    ticks
}

pub(super) fn processor_model() -> Option<String> {
    sysctl_text(c"machdep.cpu.brand_string")
}

/// The version of macOS, such as 15.1.
pub fn product_version() -> Option<String> {
    sysctl_text(c"kern.osproductversion")
}

pub fn hardware_id() -> Option<String> {
    let mut id = [0; 16];
    let timeout = libc::timespec {
        tv_sec: 1,
        tv_nsec: 0,
    };
    // SAFETY: the call writes 16 bytes, which is the size of `id`.
    let result = unsafe { libc::gethostuuid(id.as_mut_ptr(), &raw const timeout) };
    if result != 0 {
        return None;
    }
    Some(uuid::Uuid::from_bytes(id).to_string())
}

/// Returns the type of the file system that contains `path`, such as `apfs`.
pub fn file_system(path: &Path) -> Option<String> {
    let status = rustix::fs::statfs(path).ok()?;
    string_until_nul(&status.f_fstypename.map(i8::cast_unsigned))
}

fn sysctl_text(name: &CStr) -> Option<String> {
    let mut value = [0_u8; 256];
    let buffer = value.as_mut_ptr().cast();
    let mut bytes = value.len();
    // SAFETY: the call writes at most `bytes` bytes to `value`. It changes no setting, because the
    // pointer to a new value is null.
    let result =
        unsafe { libc::sysctlbyname(name.as_ptr(), buffer, &raw mut bytes, ptr::null_mut(), 0) };
    if result != 0 {
        return None;
    }
    string_until_nul(&value)
}

fn string_until_nul(bytes: &[u8]) -> Option<String> {
    let string = CStr::from_bytes_until_nul(bytes).ok()?;
    Some(string.to_string_lossy().into_owned())
}

/// The Mach port of the host. It is cached, because each call of `mach_host_self` adds a reference
/// to the port.
static HOST: LazyLock<libc::mach_port_t> = LazyLock::new(|| mach_host_self());

// SAFETY: these are the declarations in mach/mach_init.h, which the crate libc has deprecated.
unsafe extern "C" {
    safe fn mach_host_self() -> libc::mach_port_t;
    static mach_task_self_: libc::mach_port_t;
}
