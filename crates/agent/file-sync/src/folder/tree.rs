//! File operations that are confined to one directory and its subdirectories.
//!
//! Invariant: every path is opened one segment at a time, and no symbolic link is followed. So
//! neither a key nor another user of the directory can point at a file outside it.

use std::fs::File;
use std::io::{self, Read as _};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use tribune_client::io_text;
use tribune_os::files;
use tribune_os::posix::Errno;
use tribune_os::posix::fs::{self, AtFlags, Dir, FileType, Mode, OFlags};

use super::Permissions;

/// At most this many bytes are read from one of Tribune's own hidden files.
const TEXT_BYTES_MAX: u64 = 64 << 20;

/// An error in updating a directory. The text gives the file and the cause, but never a key's
/// value.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct FolderError(pub(crate) String);

/// An open directory, the root. Each `name` that its methods take is a path relative to the root,
/// and the empty name stands for the root itself.
#[derive(Debug)]
pub(super) struct Tree {
    pub path: PathBuf,
    root: File,
}

impl Tree {
    /// Opens a directory, and creates it and its ancestors if they are missing.
    pub fn open(path: &Path, permissions: Permissions) -> Result<Tree, FolderError> {
        Tree::create_and_open(path, permissions).map_err(|error| failure(path, &error))
    }

    fn create_and_open(path: &Path, permissions: Permissions) -> io::Result<Tree> {
        let missing: Vec<_> = path
            .ancestors()
            .take_while(|ancestor| !ancestor.as_os_str().is_empty() && !ancestor.exists())
            .collect();
        for directory in missing.into_iter().rev() {
            std::fs::create_dir_all(directory)?;
            let permissions = if directory == path {
                permissions
            } else {
                permissions.defaults()
            };
            permissions.set_on_directory(&Tree::existing(directory)?.root)?;
        }
        Tree::existing(path)
    }

    /// Opens a directory without creating it.
    pub fn existing(path: &Path) -> io::Result<Tree> {
        let root = fs::open(path, OFlags::DIRECTORY | OFlags::CLOEXEC, Mode::empty())?;
        Ok(Tree {
            path: path.to_owned(),
            root: root.into(),
        })
    }

    /// Opens an existing directory.
    pub fn directory(&self, name: &str) -> io::Result<File> {
        let create_with = None;
        self.descend(name, create_with)
    }

    /// Opens or creates a directory for temporary files, which only the current user can access.
    ///
    /// Files that are created in it inherit the same group and default ACL as files in its parent
    /// directory. So they have the right permissions when they are later moved to the parent.
    pub fn hidden_directory(&self, name: &str) -> io::Result<File> {
        let (parent, base_name) = self.parent(name)?;
        match fs::mkdirat(parent, base_name, Mode::RWXU) {
            Ok(()) | Err(Errno::EXIST) => self.directory(name),
            Err(error) => Err(error.into()),
        }
    }

    /// Returns true if the open handle `directory` still refers to the directory at the path
    /// `name`, and false if that directory has been removed or replaced.
    ///
    /// A removed directory normally has a link count of zero. Not every file system guarantees
    /// that, so this also compares inode numbers.
    pub fn is_in_place(&self, name: &str, directory: &File) -> io::Result<bool> {
        let opened = directory.metadata()?;
        match self.directory(name) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
            current => Ok(opened.nlink() > 0 && current?.metadata()?.ino() == opened.ino()),
        }
    }

    /// Opens a regular file.
    pub fn file(&self, name: &str) -> io::Result<File> {
        let (parent, base_name) = self.parent(name)?;
        let flags = OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC;
        let file = File::from(fs::openat(&parent, base_name, flags, Mode::empty())?);
        match file.metadata()?.file_type() {
            kind if kind.is_file() => Ok(file),
            kind if kind.is_dir() => Err(Errno::ISDIR.into()),
            _ => Err(io::Error::other("it is not a regular file")),
        }
    }

    /// Reads a text file, or returns `None` if it does not exist.
    pub fn text(&self, name: &str) -> Result<Option<String>, FolderError> {
        let text = self
            .file(name)
            .and_then(|file| io::read_to_string(file.take(TEXT_BYTES_MAX)));
        match text {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            text => text.map(Some).map_err(|error| self.failure(name, &error)),
        }
    }

    /// Creates a new file. Any missing parent directories are created with `permissions`.
    pub fn create(&self, name: &str, permissions: Permissions) -> io::Result<File> {
        let (directory, base_name) = split(name);
        let flags = OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL | OFlags::CLOEXEC;
        let parent = self.descend(directory, Some(permissions))?;
        Ok(fs::openat(parent, base_name, flags, files::mode(0o666))?.into())
    }

    /// Returns the type of the entry at `name`, or `None` if there is no such entry.
    pub fn type_of(&self, name: &str) -> io::Result<Option<FileType>> {
        let found = self.parent(name).and_then(|(parent, base_name)| {
            Ok(fs::statat(parent, base_name, AtFlags::SYMLINK_NOFOLLOW)?)
        });
        match found {
            Err(error) if error.kind() == io::ErrorKind::NotFound || is_other_type(&error) => {
                Ok(None)
            }
            Err(error) => Err(error),
            Ok(stat) => Ok(Some(FileType::from_raw_mode(stat.st_mode))),
        }
    }

    /// Returns the paths of all entries in a directory, each as `{name}/{entry}`. The root's
    /// name is empty, so its entries begin with a slash.
    pub fn entries(&self, name: &str) -> io::Result<Vec<String>> {
        // The root is opened again, as a duplicated handle would resume at the end of the last
        // listing.
        let directory = if name.is_empty() {
            Dir::read_from(&self.root)
        } else {
            Dir::new(self.directory(name)?)
        };
        let entries: Vec<_> = directory?.collect::<Result<_, _>>()?;
        let names = entries
            .iter()
            .map(|entry| entry.file_name().to_string_lossy());
        Ok(names
            .filter(|entry| entry != "." && entry != "..")
            .map(|entry| format!("{name}/{entry}"))
            .collect())
    }

    pub fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        let (from_parent, from) = self.parent(from)?;
        let (to_parent, to) = self.parent(to)?;
        Ok(fs::renameat(from_parent, from, to_parent, to)?)
    }

    /// Creates a hard link at `to` for the file at `from`.
    pub fn link(&self, from: &str, to: &str) -> io::Result<()> {
        let (from_parent, from) = self.parent(from)?;
        let (to_parent, to) = self.parent(to)?;
        Ok(fs::linkat(
            from_parent,
            from,
            to_parent,
            to,
            AtFlags::empty(),
        )?)
    }

    pub fn remove_empty(&self, name: &str) -> io::Result<()> {
        let (parent, base_name) = self.parent(name)?;
        Ok(fs::unlinkat(parent, base_name, AtFlags::REMOVEDIR)?)
    }

    /// Removes a file, or a directory with everything in it. A missing entry is not an error.
    pub fn remove_all(&self, name: &str) -> io::Result<()> {
        match self.type_of(name)? {
            None => Ok(()),
            Some(FileType::Directory) => {
                for entry in self.entries(name)? {
                    self.remove_all(&entry)?;
                }
                self.remove_empty(name)
            }
            Some(_) => {
                let (parent, base_name) = self.parent(name)?;
                Ok(fs::unlinkat(parent, base_name, AtFlags::empty())?)
            }
        }
    }

    /// Returns true if the directory `name` has the same permissions that a newly created directory
    /// would get in its place. Removing it and creating it again then loses nothing.
    pub fn has_new_permissions(&self, name: &str, permissions: Permissions) -> bool {
        let metadata = |path: &str| self.directory(path)?.metadata();
        let (parent_name, _) = split(name);
        match (metadata(name), metadata(parent_name)) {
            (Ok(directory), Ok(parent)) => permissions.fit_directory(&directory, &parent),
            _ => false,
        }
    }

    /// Describes an error in writing the entry at `name`.
    pub fn failure(&self, name: &str, error: &io::Error) -> FolderError {
        if name.is_empty() {
            failure(&self.path, error)
        } else {
            failure(&self.path.join(name), error)
        }
    }

    /// Opens the directory that contains `name`, and returns it with the last segment of `name`.
    fn parent<'a>(&self, name: &'a str) -> io::Result<(File, &'a str)> {
        let (directory, base_name) = split(name);
        Ok((self.directory(directory)?, base_name))
    }

    /// Opens the directory `name`, one path component at a time. If `create_with` is `Some`,
    /// missing directories on the way are created with those permissions. `name` must not contain
    /// `..`, which `check_names` and `parse_list` refuse.
    fn descend(&self, name: &str, create_with: Option<Permissions>) -> io::Result<File> {
        let mut current = self.root.try_clone()?;
        for segment in name.split('/').filter(|segment| !segment.is_empty()) {
            let is_new = match create_with {
                Some(permissions) => create_if_missing(&current, segment, permissions)?,
                None => false,
            };
            current = open_subdirectory(&current, segment)?;
            if is_new && let Some(permissions) = create_with {
                permissions.set_on_directory(&current)?;
            }
        }
        Ok(current)
    }
}

/// Creates a directory in `parent`. Returns false if the name is already taken.
fn create_if_missing(parent: &File, name: &str, permissions: Permissions) -> io::Result<bool> {
    let mode = permissions.directory_mode().unwrap_or(0o777);
    match fs::mkdirat(parent, name, files::mode(mode)) {
        Ok(()) => Ok(true),
        Err(Errno::EXIST) => Ok(false),
        Err(error) => Err(error.into()),
    }
}

/// Opens a directory in `parent`. A symbolic link always fails with `Errno::LOOP`, whichever error
/// the system reports for it.
fn open_subdirectory(parent: &File, name: &str) -> io::Result<File> {
    let flags = OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    match fs::openat(parent, name, flags, Mode::empty()) {
        Ok(directory) => Ok(directory.into()),
        Err(_) if is_symlink(parent, name) => Err(Errno::LOOP.into()),
        Err(error) => Err(error.into()),
    }
}

fn is_symlink(parent: &File, name: &str) -> bool {
    let status = fs::statat(parent, name, AtFlags::SYMLINK_NOFOLLOW);
    status.is_ok_and(|status| FileType::from_raw_mode(status.st_mode) == FileType::Symlink)
}

/// Splits a path into its directory and its last segment.
pub(super) fn split(name: &str) -> (&str, &str) {
    name.rsplit_once('/').unwrap_or(("", name))
}

/// Returns the directories above a path, outermost first.
pub(super) fn parents(name: &str) -> impl DoubleEndedIterator<Item = &str> {
    name.match_indices('/').filter_map(|(at, _)| name.get(..at))
}

/// True if the error says that a directory was found in place of a file, or the other way round.
pub(super) fn is_other_type(error: &io::Error) -> bool {
    matches!(
        error.kind(),
        io::ErrorKind::IsADirectory | io::ErrorKind::NotADirectory
    )
}

fn failure(path: &Path, error: &io::Error) -> FolderError {
    let reason = match Errno::from_io_error(error) {
        Some(Errno::LOOP) => "it is a link, or is below one".to_owned(),
        Some(Errno::XDEV | Errno::BUSY) => {
            "it is a mount point: mount its directory instead".to_owned()
        }
        _ => io_text(error),
    };
    FolderError(format!("cannot write {}: {reason}", path.display()))
}
