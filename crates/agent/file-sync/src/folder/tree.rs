//! The files below one directory.
//!
//! Invariant: every name is opened part by part, and no link is followed. So neither a key nor
//! another user of the directory can point at a file outside it.

use std::fs::File;
use std::io::{self, Read as _};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use tribune_client::io_text;
use tribune_os::files;
use tribune_os::posix::Errno;
use tribune_os::posix::fs::{self, AtFlags, Dir, FileType, Mode, OFlags};

use super::Permissions;

/// The longest of our own hidden files.
const TEXT_BYTES_MAX: u64 = 64 << 20;

/// It names a file and the cause, and never contains a value.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct FolderError(pub(crate) String);

#[derive(Debug)]
pub(super) struct Tree {
    pub path: PathBuf,
    root: File,
}

impl Tree {
    /// Creates the directory if it is missing.
    pub fn open(path: &Path, permissions: Permissions) -> Result<Tree, FolderError> {
        let create = || {
            let missing = path
                .ancestors()
                .take_while(|it| !it.as_os_str().is_empty() && !it.exists());
            for directory in Vec::from_iter(missing).into_iter().rev() {
                std::fs::create_dir_all(directory)?;
                let permissions = if directory == path {
                    permissions
                } else {
                    permissions.defaults()
                };
                permissions.set_on_directory(&Tree::existing(directory)?.root)?;
            }
            Tree::existing(path)
        };
        create().map_err(|error| failure(path, &error))
    }

    /// Opens a directory without creating it.
    pub fn existing(path: &Path) -> io::Result<Tree> {
        let root = fs::open(path, OFlags::DIRECTORY | OFlags::CLOEXEC, Mode::empty())?;
        Ok(Tree {
            path: path.to_owned(),
            root: root.into(),
        })
    }

    pub fn directory(&self, name: &str) -> io::Result<File> {
        self.descend(name, None)
    }

    /// Opens or creates a directory for this user alone. Its files inherit the same group and
    /// default ACL as the files next to it.
    pub fn hidden_directory(&self, name: &str) -> io::Result<File> {
        let (parent, last) = self.parent(name)?;
        match fs::mkdirat(parent, last, Mode::RWXU) {
            Ok(()) | Err(Errno::EXIST) => self.directory(name),
            Err(error) => Err(error.into()),
        }
    }

    /// False if an open directory was removed. Not every file system shows that by its links.
    pub fn is_in_place(&self, name: &str, directory: &File) -> io::Result<bool> {
        let opened = directory.metadata()?;
        match self.directory(name) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
            there => Ok(opened.nlink() > 0 && there?.metadata()?.ino() == opened.ino()),
        }
    }

    /// Opens a regular file.
    pub fn file(&self, name: &str) -> io::Result<File> {
        let (parent, last) = self.parent(name)?;
        let flags = OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC;
        let file = File::from(fs::openat(&parent, last, flags, Mode::empty())?);
        match file.metadata()?.file_type() {
            kind if kind.is_file() => Ok(file),
            kind if kind.is_dir() => Err(Errno::ISDIR.into()),
            _ => Err(io::Error::other("it is not a regular file")),
        }
    }

    /// None if the file does not exist.
    pub fn text(&self, name: &str) -> Result<Option<String>, FolderError> {
        let text = self
            .file(name)
            .and_then(|file| io::read_to_string(file.take(TEXT_BYTES_MAX)));
        match text {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            text => text.map(Some).map_err(|error| self.failure(name, &error)),
        }
    }

    /// Creates a file, and its missing directories with these permissions.
    pub fn create(&self, name: &str, permissions: Permissions) -> io::Result<File> {
        let (directory, last) = split(name);
        let flags = OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL | OFlags::CLOEXEC;
        let parent = self.descend(directory, Some(permissions))?;
        Ok(fs::openat(parent, last, flags, files::mode(0o666))?.into())
    }

    /// None if nothing has this name.
    pub fn type_of(&self, name: &str) -> io::Result<Option<FileType>> {
        let found = self
            .parent(name)
            .and_then(|(parent, last)| Ok(fs::statat(parent, last, AtFlags::SYMLINK_NOFOLLOW)?));
        match found {
            Err(error) if error.kind() == io::ErrorKind::NotFound || is_other_type(&error) => {
                Ok(None)
            }
            found => Ok(Some(FileType::from_raw_mode(found?.st_mode))),
        }
    }

    /// The full names of all that is in a directory.
    pub fn entries(&self, name: &str) -> io::Result<Vec<String>> {
        // A copy of the root's handle would continue where the last listing ended.
        let directory = if name.is_empty() {
            Dir::read_from(&self.root)
        } else {
            Dir::new(self.directory(name)?)
        };
        let all: Vec<_> = directory?.collect::<Result<_, _>>()?;
        let names = all.iter().map(|entry| entry.file_name().to_string_lossy());
        Ok(names
            .filter(|it| it != "." && it != "..")
            .map(|it| format!("{name}/{it}"))
            .collect())
    }

    pub fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        let (from_parent, from) = self.parent(from)?;
        let (to_parent, to) = self.parent(to)?;
        Ok(fs::renameat(from_parent, from, to_parent, to)?)
    }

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
        let (parent, last) = self.parent(name)?;
        Ok(fs::unlinkat(parent, last, AtFlags::REMOVEDIR)?)
    }

    pub fn remove_all(&self, name: &str) -> io::Result<()> {
        match self.type_of(name)? {
            None => Ok(()),
            Some(FileType::Directory) => {
                self.entries(name)?
                    .iter()
                    .try_for_each(|entry| self.remove_all(entry))?;
                self.remove_empty(name)
            }
            Some(_) => self
                .parent(name)
                .and_then(|(parent, last)| Ok(fs::unlinkat(parent, last, AtFlags::empty())?)),
        }
    }

    /// True if a directory would get its present permissions if it were created again.
    pub fn has_new_permissions(&self, name: &str, permissions: Permissions) -> bool {
        let [own, parent] = [name, split(name).0].map(|it| self.directory(it)?.metadata());
        own.is_ok_and(|own| parent.is_ok_and(|parent| permissions.fit_directory(&own, &parent)))
    }

    pub fn failure(&self, name: &str, error: &io::Error) -> FolderError {
        failure(
            &if name.is_empty() {
                self.path.clone()
            } else {
                self.path.join(name)
            },
            error,
        )
    }

    fn parent<'a>(&self, name: &'a str) -> io::Result<(File, &'a str)> {
        let (directory, last) = split(name);
        Ok((self.directory(directory)?, last))
    }

    /// With permissions, it creates the parts that are missing.
    fn descend(&self, name: &str, permissions: Option<Permissions>) -> io::Result<File> {
        let flags = OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        let mut parent = self.root.try_clone()?;
        let mode = permissions
            .and_then(Permissions::directory_mode)
            .unwrap_or(0o777);
        for part in name.split('/').filter(|part| !part.is_empty()) {
            let is_new = permissions.is_some()
                && match fs::mkdirat(&parent, part, files::mode(mode)) {
                    Err(Errno::EXIST) => false,
                    made => made.map(|()| true)?,
                };
            let is_link = || {
                let found = fs::statat(&parent, part, AtFlags::SYMLINK_NOFOLLOW);
                found.is_ok_and(|it| FileType::from_raw_mode(it.st_mode) == FileType::Symlink)
            };
            let opened = fs::openat(&parent, part, flags, Mode::empty());
            parent = opened
                .map_err(|error| if is_link() { Errno::LOOP } else { error })?
                .into();
            if let Some(permissions) = permissions.filter(|_| is_new) {
                permissions.set_on_directory(&parent)?;
            }
        }
        Ok(parent)
    }
}

/// The directory of a name, and its last part.
pub(super) fn split(name: &str) -> (&str, &str) {
    name.rsplit_once('/').unwrap_or(("", name))
}

/// The directories above a name, the outermost first.
pub(super) fn parents(name: &str) -> impl DoubleEndedIterator<Item = &str> {
    name.match_indices('/').filter_map(|(at, _)| name.get(..at))
}

pub(super) fn is_other_type(error: &io::Error) -> bool {
    matches!(
        error.kind(),
        io::ErrorKind::IsADirectory | io::ErrorKind::NotADirectory
    )
}

fn failure(path: &Path, error: &io::Error) -> FolderError {
    let why = match Errno::from_io_error(error) {
        Some(Errno::LOOP) => "it is a link, or is below one".to_owned(),
        Some(Errno::XDEV | Errno::BUSY) => {
            "it is a mount point: mount its directory instead".to_owned()
        }
        _ => io_text(error),
    };
    FolderError(format!("cannot write {}: {why}", path.display()))
}
