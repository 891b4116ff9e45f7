//! Lists the processes of this machine, with their parents, groups and sessions. Zombies are
//! omitted. The data comes from libproc on macOS, and from `/proc` elsewhere.
//!
//! Source: the manual page proc(5) of Linux; libproc.h, sys/proc_info.h and getsid(2) of macOS.

#[cfg(linux_forms)]
use std::collections::BTreeSet;
use std::collections::HashMap;
#[cfg(not(target_os = "macos"))]
use std::fs;

#[cfg(linux_forms)]
use rustix::process::Pid;
#[cfg(not(target_os = "macos"))]
use rustix::process::getpid;

#[cfg(not(target_os = "macos"))]
use crate::files::read_lossy;

/// The processes of the machine, keyed by process id.
pub(super) type Table = HashMap<i32, Entry>;

#[derive(Clone, Copy)]
pub(super) struct Entry {
    pub parent: i32,
    pub group: i32,
    pub session: i32,
}

/// Reads the process table. It is empty if the system does not list its processes.
pub(super) fn all() -> Table {
    ids()
        .into_iter()
        .filter_map(|id| Some((id, entry(id)?)))
        .collect()
}

/// The parent of a process, its parent, and so on.
pub(super) fn ancestors(table: &Table, entry: Entry) -> impl Iterator<Item = i32> {
    // The table is not read atomically, so a reused process id can create a cycle. `take` keeps
    // the iterator finite.
    std::iter::successors(Some(entry.parent), |id| Some(table.get(id)?.parent)).take(table.len())
}

/// All processes below this one, in the order of their ids.
#[cfg(linux_forms)]
pub(super) fn descendants() -> Vec<Pid> {
    let table = all();
    let own_id = getpid().as_raw_pid();
    let descendants = table
        .iter()
        .filter(|(_, entry)| ancestors(&table, **entry).any(|id| id == own_id));
    let ids: BTreeSet<i32> = descendants.map(|(id, _)| *id).collect();
    ids.into_iter().filter_map(Pid::from_raw).collect()
}

/// Returns true if `/proc` is mounted, and shows the process ids of this process's namespace.
#[cfg(not(target_os = "macos"))]
pub(super) fn is_readable() -> bool {
    let own_id = getpid().as_raw_pid().to_string();
    fs::read_link("/proc/self").is_ok_and(|id| id.as_os_str() == own_id.as_str())
}

#[cfg(not(target_os = "macos"))]
pub(super) fn ids() -> Vec<i32> {
    if !is_readable() {
        return Vec::new();
    }
    let Ok(files) = fs::read_dir("/proc") else {
        return Vec::new();
    };
    files
        .filter_map(Result::ok)
        .filter_map(|file| file.file_name().to_str()?.parse().ok())
        .collect()
}

/// Reads the entry of one process. Returns `None` if the process has exited.
#[cfg(not(target_os = "macos"))]
pub(super) fn entry(id: i32) -> Option<Entry> {
    parse_stat(&read_lossy(format!("/proc/{id}/stat")).ok()?)
}

/// Parses the file `/proc/ID/stat`. Returns `None` for a zombie.
#[cfg(not(target_os = "macos"))]
fn parse_stat(stat: &str) -> Option<Entry> {
    // The positions of the fields, numbered as in proc(5).
    const STATE: usize = 3;
    const PARENT: usize = 4;
    const GROUP: usize = 5;
    const SESSION: usize = 6;
    const THREAD_COUNT: usize = 20;

    // The program's name is in parentheses and may contain any bytes, so only the last `)` ends it.
    let (_, after_name) = stat.rsplit_once(") ")?;
    let fields_from_state: Vec<&str> = after_name.split(' ').collect();
    let field = |position: usize| fields_from_state.get(position - STATE).copied();
    let number = |position: usize| field(position)?.parse::<i32>().ok();
    // A process whose first thread has exited looks like a zombie while its other threads run.
    let thread_count = number(THREAD_COUNT)?;
    let looks_like_zombie = matches!(field(STATE)?, "Z" | "X");
    if looks_like_zombie && thread_count <= 1 {
        return None;
    }
    Some(Entry {
        parent: number(PARENT)?,
        group: number(GROUP)?,
        session: number(SESSION)?,
    })
}

#[cfg(target_os = "macos")]
#[expect(unsafe_code, reason = "no safe wrapper exists")]
pub(super) fn ids() -> Vec<i32> {
    // SAFETY: without a buffer, the call only returns a slight overestimate of the process count.
    let capacity = unsafe { libc::proc_listallpids(std::ptr::null_mut(), 0) };
    let mut ids = vec![0; usize::try_from(capacity).unwrap_or(0)];
    let bytes = i32::try_from(size_of_val(ids.as_slice())).unwrap_or(0);
    // SAFETY: `bytes` is the size of the buffer `ids`.
    let count = unsafe { libc::proc_listallpids(ids.as_mut_ptr().cast(), bytes) };
    ids.truncate(count.try_into().unwrap_or(0));
    // Omit the kernel, whose id is 0. For that id, `getsid` would report the caller's session.
    ids.retain(|id| *id > 0);
    ids
}

/// Reads the entry of one process. Returns `None` if the process has exited.
/// `PROC_PIDT_SHORTBSDINFO` is used because it also works for the processes of other users.
#[cfg(target_os = "macos")]
#[expect(unsafe_code, reason = "no safe wrapper exists")]
fn entry(id: i32) -> Option<Entry> {
    let bytes = i32::try_from(size_of::<libc::proc_bsdshortinfo>()).ok()?;
    // SAFETY: all zeros are a valid `proc_bsdshortinfo`, and `bytes` is the size of that struct.
    // `getsid` takes only a number.
    let (written, info, session) = unsafe {
        let mut info: libc::proc_bsdshortinfo = std::mem::zeroed();
        let place = (&raw mut info).cast();
        let written = libc::proc_pidinfo(id, libc::PROC_PIDT_SHORTBSDINFO, 0, place, bytes);
        (written, info, libc::getsid(id))
    };
    if written != bytes || info.pbsi_status == libc::SZOMB || session < 0 {
        return None;
    }
    Some(Entry {
        parent: info.pbsi_ppid.cast_signed(),
        group: info.pbsi_pgid.cast_signed(),
        session,
    })
}

#[cfg(all(test, linux_forms))]
mod tests {
    use std::ffi::OsStr;
    use std::os::unix::ffi::OsStrExt as _;
    use std::process::Command;

    use super::*;

    #[test]
    fn a_process_is_found_whatever_its_name() {
        let directory = tempfile::tempdir().unwrap();
        for name in ["резервная-копия".as_bytes(), b"caf\xe9", b"a) Z 1\n(b"] {
            let link = directory.path().join(OsStr::from_bytes(name));
            std::os::unix::fs::symlink("/bin/sh", &link).unwrap();
            let mut command = Command::new(link);
            command
                .args(["-c", "read line"])
                .stdin(std::process::Stdio::piped());
            let mut child = command.spawn().unwrap();
            let parent = all()
                .get(&child.id().cast_signed())
                .map(|entry| entry.parent);
            // This closes the input, which ends the shell.
            child.wait().unwrap();
            assert_eq!(parent, Some(getpid().as_raw_pid()), "{name:?}");
        }
    }

    #[test]
    fn a_zombie_counts_only_while_it_has_other_threads() {
        let stat = |threads| format!("7 (a) Z 1 7 5 0 -1 0 0 0 0 0 0 0 0 0 20 0 {threads} 0 555");
        assert!(parse_stat(&stat(1)).is_none());
        assert!(parse_stat(&stat(2)).is_some());
    }
}
