//! The file of this program, for starting it again.

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};
use std::sync::LazyLock;
use std::{env, io};

use rustix::fs::{Access, access};

static AT_START: LazyLock<Option<Location>> = LazyLock::new(|| {
    let by_name = || {
        find(
            &env::args_os().next()?,
            &env::var_os("PATH").unwrap_or_default(),
        )
    };
    Location::of(&env::current_exe().ok().or_else(by_name)?)
});

/// Call it first in `main`, before a link or the working directory can change.
pub fn remember() {
    if cfg!(not(linux_forms)) {
        LazyLock::force(&AT_START);
    }
}

/// The path of this program. After an upgrade, it may hold another version.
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

/// A path that starts the running version, even after an upgrade has replaced its file. The
/// portable form is [`path`].
///
/// # Errors
/// As [`path`].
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
    /// Without links.
    file: PathBuf,
    /// As it was called. A package manager points this link to a new version, and later deletes
    /// the old one.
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

/// The file that a shell runs for a name. Source: the manual page execvp(3).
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
