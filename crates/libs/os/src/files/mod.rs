//! Files: durable writes, space on the disk, permissions and owners, and special paths.

#[cfg(feature = "agent")]
mod accounts;
#[cfg(feature = "agent")]
mod durable;
#[cfg(feature = "agent")]
mod permissions;
#[cfg(feature = "agent")]
mod space;
#[cfg(feature = "agent")]
mod status;

use std::path::Path;

#[cfg(feature = "agent")]
pub use self::{
    accounts::Account,
    durable::{NEEDS_WRITE_OUT, sync_all, sync_data, sync_file_system, write_out},
    permissions::{Inheritance, can_read, copy_access_list, mode},
    space::{preallocate, reserve_after},
    status::{FileStatus, statuses},
};

/// Returns true if a path refers to an open file descriptor of this process, such as the pipe that
/// a shell passes for `<(...)`.
///
/// Source: the manual pages fd(4) of macOS and proc(5) of Linux.
pub fn is_descriptor_path(path: &Path) -> bool {
    ["/dev/fd", "/dev/stdin", "/proc/self/fd"]
        .iter()
        .any(|prefix| path.starts_with(prefix))
}

/// Reads a system file as text, and replaces invalid UTF-8. Such files contain names in any
/// encoding, and one invalid name must not make the rest unreadable.
#[cfg(feature = "agent")]
pub(crate) fn read_lossy(path: impl AsRef<Path>) -> std::io::Result<String> {
    let bytes = std::fs::read(path)?;
    Ok(String::from_utf8_lossy(&bytes).into_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_paths_of_open_files_name_descriptors() {
        for path in ["/dev/fd/63", "/dev/stdin", "/proc/self/fd/11"] {
            assert!(is_descriptor_path(Path::new(path)), "{path}");
        }
        for path in ["/dev/fd0", "/dev/zero", "dev/fd/1"] {
            assert!(!is_descriptor_path(Path::new(path)), "{path}");
        }
    }
}
