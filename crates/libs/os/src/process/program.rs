//! Finds the executable file of this program, so that the program can start itself again.

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};
use std::sync::LazyLock;
use std::{env, io};

use rustix::fs::{Access, access};

/// Where this program's file was when it was first looked up.
static AT_START: LazyLock<Option<Location>> = LazyLock::new(|| {
    let path = env::current_exe().ok().or_else(find_by_name)?;
    Location::of(&path)
});

/// Records where this program's file is. Call this first in `main`, before a symbolic link or the
/// working directory can change.
pub fn remember() {
    // On Linux, the kernel can report the path of our executable at any time, so the lookup can
    // wait until the path is needed. On other systems, the result depends on symbolic links and the
    // working directory, so look the path up before those can change.
    if cfg!(not(linux_forms)) {
        LazyLock::force(&AT_START);
    }
}

/// Returns the path of this program. After an upgrade, the file there may be another version.
///
/// # Errors
/// If the file cannot be found.
pub fn path() -> io::Result<PathBuf> {
    let path = AT_START
        .as_ref()
        .and_then(Location::existing)
        .map(Path::to_owned);
    path.ok_or_else(|| io::Error::other("the file of this program cannot be found"))
}

/// A path that starts the running version, even after an upgrade has replaced its file. Only
/// Linux has such a path. Elsewhere, this returns the same as [`path`].
///
/// # Errors
/// Fails if the program's file cannot be found.
pub fn running_version() -> io::Result<PathBuf> {
    let link = Path::new("/proc/self/exe");
    // A chroot or a container may have no `/proc`.
    if cfg!(linux_forms) && link.is_symlink() {
        Ok(link.to_owned())
    } else {
        path()
    }
}

struct Location {
    /// The path of the program, with all symbolic links resolved.
    file: PathBuf,
    /// The path by which the program was started, which may be a symbolic link. During an upgrade,
    /// a package manager points that link to the new version, and later deletes the old file.
    called: PathBuf,
}

impl Location {
    fn of(path: &Path) -> Option<Location> {
        Some(Location {
            file: path.canonicalize().ok()?,
            called: std::path::absolute(path).ok()?,
        })
    }

    fn existing(&self) -> Option<&Path> {
        [self.file.as_path(), self.called.as_path()]
            .into_iter()
            .find(|path| path.exists())
    }
}

/// Finds this program by the name that it was started with.
fn find_by_name() -> Option<PathBuf> {
    let name = env::args_os().next()?;
    let search_path = env::var_os("PATH").unwrap_or_default();
    find(&name, &search_path)
}

/// Finds the file that a shell would run for `name`. Source: the manual page execvp(3).
fn find(name: &OsStr, search_path: &OsStr) -> Option<PathBuf> {
    if name.as_bytes().contains(&b'/') {
        return Some(PathBuf::from(name));
    }
    let mut candidates = env::split_paths(search_path).map(|directory| directory.join(name));
    candidates.find(|path| path.is_file() && access(path, Access::EXEC_OK).is_ok())
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::{PermissionsExt as _, symlink};

    use super::*;

    #[test]
    fn a_name_is_the_first_executable_file_in_the_search_path() {
        let root = tempfile::tempdir().unwrap();
        let directories =
            ["directory", "text", "first", "second"].map(|name| root.path().join(name));
        fs::create_dir_all(directories[0].join("consul")).unwrap();
        for (directory, mode) in directories[1..].iter().zip([0o644, 0o755, 0o755]) {
            fs::create_dir(directory).unwrap();
            fs::write(directory.join("consul"), "").unwrap();
            fs::set_permissions(directory.join("consul"), fs::Permissions::from_mode(mode))
                .unwrap();
        }
        let search_path = env::join_paths(&directories).unwrap();
        let found = |name: &str| find(name.as_ref(), &search_path);
        assert_eq!(found("consul"), Some(directories[2].join("consul")));
        assert_eq!(found("./consul"), Some("./consul".into()));
        assert_eq!((found("tribune"), found("")), (None, None));
    }

    #[test]
    fn after_an_upgrade_the_old_file_is_used_until_it_is_deleted() {
        let directory = tempfile::tempdir().unwrap();
        let root = directory.path().canonicalize().unwrap();
        let [old, new, link] = ["old", "new", "consul"].map(|name| root.join(name));
        fs::write(&old, "").unwrap();
        fs::write(&new, "").unwrap();
        symlink(&old, &link).unwrap();
        let location = Location::of(&link).unwrap();
        fs::remove_file(&link).unwrap();
        symlink(&new, &link).unwrap();
        assert_eq!(location.existing(), Some(old.as_path()));
        fs::remove_file(&old).unwrap();
        assert_eq!(location.existing(), Some(link.as_path()));
        fs::remove_file(&new).unwrap();
        assert_eq!(location.existing(), None);
    }
}
