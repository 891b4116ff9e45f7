//! Replaces files in a folder, each of them whole. All new files are first written to a hidden
//! folder inside it, and made durable. Only then are they renamed.
//!
//! Invariant: every name is opened part by part, and no link is followed. So neither a key nor
//! another user of the folder can point at a file outside it.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::{self, Read as _, Write as _};
use std::os::fd::OwnedFd;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use rustix::fs::{self, AtFlags, FileType, Mode, OFlags};
use rustix::io::Errno;
use tribune_client::io_text;

pub use crate::owner::Owner;

/// The content of files by their names, which may have slashes.
pub type Files = BTreeMap<String, Bytes>;

/// Names that begin with this are not for keys.
const RESERVED: &str = ".tribune-";
/// The list of the files that were written, so that no other file is ever deleted.
const LIST: &str = ".tribune-files";
const PREFIX_BYTES_SHOWN: usize = 200;
/// Above so many files, one wait for the whole disk is shorter than one for each.
const SINGLE_SYNCS_MAX: usize = 64;
const LIST_BYTES_MAX: u64 = 64 << 20;
/// The limits of Linux for one part of a name, and ours for the number of parts.
const PART_BYTES_MAX: usize = 255;
const PARTS_MAX: usize = 64;

/// Refuses names that are no plain paths inside a folder.
///
/// # Errors
/// The first such name.
pub fn check_names(files: &Files) -> Result<(), String> {
    for name in files.keys() {
        let parents = name.match_indices('/').filter_map(|(at, _)| name.get(..at));
        let why = match () {
            () if name.split('/').any(|part| matches!(part, "" | "." | "..")) => {
                "it has an empty part, \".\" or \"..\""
            }
            () if name.split('/').any(|part| part.len() > PART_BYTES_MAX) => "a part is too long",
            () if name.split('/').count() > PARTS_MAX => "it has too many parts",
            () if name.contains(char::is_control) => "it has a control character",
            () if name.starts_with(RESERVED) => "Tribune needs that name itself",
            () if parents.clone().any(|parent| files.contains_key(parent)) => {
                "one of its folders is a key too"
            }
            () => continue,
        };
        return Err(format!("{name:?} cannot be a file: {why}"));
    }
    Ok(())
}

/// How files are made.
#[derive(Clone, Copy, Debug, Default)]
pub struct Permissions {
    /// None keeps the mode and the owner of an old file.
    pub mode: Option<u32>,
    pub owner: Owner,
}

/// An open folder.
#[derive(Debug)]
pub struct Folder {
    path: PathBuf,
    root: OwnedFd,
    /// The name of the hidden folder for new files.
    staging: String,
    permissions: Permissions,
}

/// What a rename will do.
#[derive(Debug, Default)]
pub struct Changes {
    pub written: Vec<String>,
    pub deleted: Vec<String>,
}

impl Changes {
    pub fn is_empty(&self) -> bool {
        self.written.is_empty() && self.deleted.is_empty()
    }

    fn writes_below(&self, folder: &str) -> bool {
        let begin = format!("{folder}/");
        let first = self.written.partition_point(|name| *name < begin);
        self.written.get(first).is_some_and(|name| name.starts_with(&begin))
    }
}

impl Folder {
    /// Opens a folder, and makes it if necessary. Writers of one folder need different `tag`s.
    ///
    /// # Errors
    /// If that is not possible.
    pub fn open(path: &Path, tag: &str, permissions: Permissions) -> Result<Folder, String> {
        let open = || {
            std::fs::create_dir_all(path)?;
            Ok(fs::open(path, OFlags::DIRECTORY | OFlags::CLOEXEC, Mode::empty())?)
        };
        let root = open().map_err(|error| failure(path, &error))?;
        Ok(Folder { path: path.to_owned(), root, staging: staging_name(tag), permissions })
    }

    /// The folder with the new files.
    pub fn staging_path(&self) -> PathBuf {
        self.path.join(&self.staging)
    }

    /// The files that differ, and those of `old` that are gone.
    ///
    /// # Errors
    /// If a name is refused, or a file cannot be read.
    pub fn compare(&self, files: &Files, old: &BTreeSet<String>) -> Result<Changes, String> {
        check_names(files)?;
        let deleted = old.iter().filter(|name| !files.contains_key(*name)).cloned().collect();
        let mut changes = Changes { written: Vec::new(), deleted };
        for (name, content) in files {
            let is_replaced = || {
                changes.deleted.iter().any(|other| is_below(name, other))
                    || self.goes(name, &changes.deleted)
            };
            match self.is_current(name, content) {
                Ok(true) => continue,
                Ok(false) => {}
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                // A file becomes a folder, or a folder a file.
                Err(error) if is_other_type(&error) && is_replaced() => {}
                Err(error) => return Err(self.failure(name, &error)),
            }
            changes.written.push(name.clone());
        }
        Ok(changes)
    }

    /// True if this file, or all of this folder, is among the deleted files.
    fn goes(&self, name: &str, deleted: &[String]) -> bool {
        let is_deleted = deleted.iter().any(|other| other == name);
        let all_go = |mut entries: std::fs::ReadDir| {
            entries.all(|it| {
                it.is_ok_and(|it| {
                    self.goes(&format!("{name}/{}", it.file_name().display()), deleted)
                })
            })
        };
        is_deleted
            || deleted.iter().any(|other| is_below(other, name))
                && std::fs::read_dir(self.path.join(name)).is_ok_and(all_go)
    }

    fn is_current(&self, name: &str, content: &[u8]) -> io::Result<bool> {
        let mut file = self.open_file(name)?;
        let (found, Permissions { mode, owner }) = (file.metadata()?, self.permissions);
        let is_alike = found.len() == content.len() as u64
            && mode.is_none_or(|mode| mode == found.mode() & 0o7777)
            && owner.user.is_none_or(|user| user.as_raw() == found.uid())
            && owner.group.is_none_or(|group| group.as_raw() == found.gid());
        let mut bytes = vec![0; if is_alike { content.len() } else { 0 }];
        file.read_exact(&mut bytes)?;
        Ok(is_alike && bytes == content)
    }

    /// Writes files to the hidden folder: those that must be durable, and those that a check needs.
    ///
    /// # Errors
    /// Those of the disk. Nothing else has changed then.
    pub fn stage(&self, files: &Files, changes: &Changes, is_whole: bool) -> Result<(), String> {
        self.clean_up();
        fs::mkdirat(&self.root, &self.staging, Mode::RWXU)
            .map_err(|error| failure(&self.path, &error.into()))?;
        let is_changed = |name: &String| changes.written.binary_search(name).is_ok();
        for (name, content) in files.iter().filter(|(name, _)| is_whole || is_changed(name)) {
            self.write_new(name, content).map_err(|error| self.failure(name, &error))?;
        }
        if changes.written.len() > SINGLE_SYNCS_MAX {
            return fs::syncfs(&self.root).map_err(|error| failure(&self.path, &error.into()));
        }
        for name in &changes.written {
            let file = self.open_file(&format!("{}/{name}", self.staging));
            file.and_then(|file| file.sync_all()).map_err(|error| self.failure(name, &error))?;
        }
        Ok(())
    }

    fn write_new(&self, name: &str, content: &[u8]) -> io::Result<()> {
        let staged = format!("{}/{name}", self.staging);
        let (parent, last) = self.parent(&staged, true)?;
        let old = self.permissions.mode.is_none().then(|| self.open_file(name)?.metadata());
        let old = old.and_then(Result::ok);
        let mode = self.permissions.mode.or(old.as_ref().map(|old| old.mode() & 0o777));
        let mode = mode.map(Mode::from_raw_mode);
        let flags = OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL | OFlags::CLOEXEC;
        let file = fs::openat(&parent, last, flags, mode.unwrap_or(Mode::from_raw_mode(0o666)))?;
        // Only root may give a file away.
        let _ = old.map(|old| std::os::unix::fs::fchown(&file, Some(old.uid()), Some(old.gid())));
        self.give_away(&file, mode)?;
        File::from(file).write_all(content)
    }

    fn give_away(&self, file: &OwnedFd, mode: Option<Mode>) -> io::Result<()> {
        let Owner { user, group } = self.permissions.owner;
        if user.is_some() || group.is_some() {
            fs::fchown(file, user, group)?;
        }
        Ok(mode.map_or(Ok(()), |mode| fs::fchmod(file, mode))?)
    }

    /// Finds what would make a rename fail half way: a folder that cannot be written.
    ///
    /// # Errors
    /// The first such file.
    pub fn check_access(&self, changes: &Changes) -> Result<(), String> {
        for name in changes.written.iter().chain(&changes.deleted) {
            let mut folder = name.as_str();
            let nearest = loop {
                match (self.parent(folder, false), folder.rsplit_once('/')) {
                    (Err(_), Some((above, _))) => folder = above,
                    (found, _) => break found,
                }
            };
            let may_write = nearest.and_then(|(parent, _)| {
                Ok(fs::accessat(&parent, ".", fs::Access::WRITE_OK, AtFlags::empty())?)
            });
            may_write.map_err(|error| self.failure(name, &error))?;
        }
        Ok(())
    }

    /// Puts the staged files in place, and deletes old ones.
    ///
    /// # Errors
    /// Those of the disk. Each file is then the old or the new one.
    pub fn rename(&self, changes: &Changes) -> Result<(), String> {
        for name in &changes.deleted {
            self.delete(name, changes).map_err(|error| self.failure(name, &error))?;
        }
        for name in &changes.written {
            self.rename_one(name).map_err(|error| self.failure(name, &error))?;
        }
        let names = changes.written.iter().chain(&changes.deleted);
        let parents = names.flat_map(|name| name.match_indices('/').map(|it| name.get(..=it.0)));
        for parent in parents.flatten().chain([""]).collect::<BTreeSet<_>>() {
            if let Ok((folder, _)) = self.parent(parent, false) {
                fs::fsync(folder).map_err(|error| self.failure(parent, &error.into()))?;
            }
        }
        Ok(())
    }

    fn rename_one(&self, name: &str) -> io::Result<()> {
        let (from, _) = self.parent(&format!("{}/{name}", self.staging), false)?;
        let (to, last) = self.parent(name, true)?;
        Ok(fs::renameat(from, last, to, last)?)
    }

    /// Deletes a file, and the folders that stay empty. Others keep their mode and their owner.
    fn delete(&self, mut name: &str, changes: &Changes) -> io::Result<()> {
        let unlink = |name, flags| {
            let (parent, last) = self.parent(name, false)?;
            Ok::<_, io::Error>(fs::unlinkat(parent, last, flags)?)
        };
        match unlink(name, AtFlags::empty()) {
            Err(error) if error.kind() == io::ErrorKind::NotFound || is_other_type(&error) => {}
            deleted => deleted?,
        }
        while let Some((above, _)) = name.rsplit_once('/')
            && !changes.writes_below(above)
            && unlink(above, AtFlags::REMOVEDIR).is_ok()
        {
            name = above;
        }
        Ok(())
    }

    /// Removes the hidden folder.
    pub fn clean_up(&self) {
        let _ = std::fs::remove_dir_all(self.staging_path());
    }

    /// The names that [`Folder::write_list`] has stored.
    ///
    /// # Errors
    /// If the list cannot be read, or is that of another prefix.
    pub fn read_list(&self, prefix: &str) -> Result<BTreeSet<String>, String> {
        let mut text = String::new();
        let read =
            self.open_file(LIST).and_then(|it| it.take(LIST_BYTES_MAX).read_to_string(&mut text));
        match read {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(BTreeSet::new()),
            read => read.map_err(|error| self.failure(LIST, &error))?,
        };
        let (first, names) = text.split_once('\n').unwrap_or_default();
        if first != format!("{prefix:?}") {
            let (folder, first) =
                (self.path.display(), first.get(..PREFIX_BYTES_SHOWN).unwrap_or(first));
            return Err(format!(
                "{folder} has the files of the prefix {first}: use another folder, or delete {LIST}"
            ));
        }
        let is_plain = |name: &String| check_names(&[(name.clone(), Bytes::new())].into()).is_ok();
        Ok(names.lines().map(str::to_owned).filter(is_plain).collect())
    }

    /// Stores the names of the files that belong to keys. The hidden folder must exist.
    ///
    /// # Errors
    /// Those of the disk.
    pub fn write_list(&self, prefix: &str, names: &BTreeSet<String>) -> Result<(), String> {
        let text: String = names.iter().flat_map(|name| [name.as_str(), "\n"]).collect();
        let write = || {
            self.write_new(LIST, format!("{prefix:?}\n{text}").as_bytes())?;
            self.open_file(&format!("{}/{LIST}", self.staging))?.sync_all()?;
            self.rename_one(LIST)
        };
        write().map_err(|error| self.failure(LIST, &error))
    }

    /// Opens a regular file.
    fn open_file(&self, name: &str) -> io::Result<File> {
        let (parent, last) = self.parent(name, false)?;
        let flags = OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC;
        let file = File::from(fs::openat(&parent, last, flags, Mode::empty())?);
        match file.metadata()?.file_type() {
            kind if kind.is_file() => Ok(file),
            kind if kind.is_dir() => Err(Errno::ISDIR.into()),
            _ => Err(io::Error::other("it is no regular file")),
        }
    }

    /// The folder of a name, and the last part of the name.
    fn parent<'a>(&self, name: &'a str, creates: bool) -> io::Result<(OwnedFd, &'a str)> {
        let (folders, last) = name.rsplit_once('/').unwrap_or(("", name));
        let flags = OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        // Whoever may read the files may enter their folders.
        let mode = self.permissions.mode.map(|bits| 0o700 | bits | (bits & 0o44) >> 2);
        let mut parent = self.root.try_clone()?;
        for part in folders.split('/').filter(|part| !part.is_empty()) {
            let is_new = creates
                && match fs::mkdirat(&parent, part, Mode::from_raw_mode(0o777)) {
                    Err(Errno::EXIST) => false,
                    made => made.map(|()| true)?,
                };
            let is_link = || {
                let found = fs::statat(&parent, part, AtFlags::SYMLINK_NOFOLLOW);
                found.is_ok_and(|it| FileType::from_raw_mode(it.st_mode) == FileType::Symlink)
            };
            let opened = fs::openat(&parent, part, flags, Mode::empty());
            parent = opened.map_err(|error| if is_link() { Errno::LOOP } else { error })?;
            if is_new {
                self.give_away(&parent, mode.map(Mode::from_raw_mode))?;
            }
        }
        Ok((parent, last))
    }

    fn failure(&self, name: &str, error: &io::Error) -> String {
        failure(&self.path.join(name), error)
    }
}

/// True if an earlier process has left new files in a folder.
pub(crate) fn has_staging(folder: &Path, tag: &str) -> bool {
    folder.join(staging_name(tag)).exists()
}

fn staging_name(tag: &str) -> String {
    format!("{RESERVED}new{tag}")
}

fn is_below(name: &str, folder: &str) -> bool {
    name.strip_prefix(folder).is_some_and(|rest| rest.starts_with('/'))
}

fn is_other_type(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::IsADirectory | io::ErrorKind::NotADirectory)
}

fn failure(path: &Path, error: &io::Error) -> String {
    let why = match Errno::from_io_error(error) {
        Some(Errno::LOOP) => "it is a link, or is below one".to_owned(),
        _ => io_text(error),
    };
    format!("cannot write {}: {why}", path.display())
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;

    fn files(all: &[(&str, &str)]) -> Files {
        all.iter().map(|(name, text)| (name.to_string(), text.to_string().into())).collect()
    }

    fn update(path: &Path, old: &[&str], new: &[(&str, &str)]) -> Result<(), String> {
        let permissions = Permissions { mode: Some(0o640), ..Permissions::default() };
        let (folder, new) = (Folder::open(path, "", permissions)?, files(new));
        let changes = folder.compare(&new, &old.iter().map(ToString::to_string).collect())?;
        folder.stage(&new, &changes, false)?;
        folder.rename(&changes)
    }

    #[test]
    fn files_become_folders_and_back_and_other_files_stay() {
        let root = tempfile::tempdir().unwrap();
        let (path, read) = (root.path(), |name| std::fs::read_to_string(root.path().join(name)));
        std::fs::write(path.join("other"), "mine").unwrap();
        update(path, &[], &[("a", "1"), ("b/c/d", "2")]).unwrap();
        assert_eq!(path.join("a").metadata().unwrap().mode() & 0o777, 0o640);
        assert_eq!(path.join("b/c").metadata().unwrap().mode() & 0o777, 0o750);
        update(path, &["a", "b/c/d"], &[("a/x", "3"), ("b", "4")]).unwrap();
        assert_eq!(["a/x", "b", "other"].map(|name| read(name).unwrap()), ["3", "4", "mine"]);
    }

    #[test]
    fn a_folder_whose_only_file_is_renamed_keeps_its_mode() {
        let root = tempfile::tempdir().unwrap();
        update(root.path(), &[], &[("d/a", "1")]).unwrap();
        fs::chmod(root.path().join("d"), Mode::RWXU).unwrap();
        update(root.path(), &["d/a"], &[("d-1", "1"), ("d/b", "1")]).unwrap();
        assert_eq!(root.path().join("d").metadata().unwrap().mode() & 0o777, 0o700);
    }

    #[test]
    fn a_foreign_file_in_the_way_is_found_before_anything_changes() {
        let root = tempfile::tempdir().unwrap();
        update(root.path(), &[], &[("a", "1"), ("m/x", "1")]).unwrap();
        std::fs::write(root.path().join("m/mine"), "").unwrap();
        assert!(update(root.path(), &["a", "m/x"], &[("a", "2"), ("m", "2")]).is_err());
        assert_eq!(std::fs::read(root.path().join("a")).unwrap(), b"1");
        assert!(root.path().join("m/x").exists());
    }

    #[test]
    fn no_name_leaves_the_folder() {
        let root = tempfile::tempdir().unwrap();
        let (inside, outside) = (root.path().join("in"), root.path().join("out"));
        update(&inside, &[], &[("a", "1")]).unwrap();
        update(&outside, &[], &[("x", "old")]).unwrap();
        symlink(&outside, inside.join("folder")).unwrap();
        symlink(outside.join("x"), inside.join("file")).unwrap();
        for name in ["../out/x", "/x", "b//c", "./x", "folder/x", "file", "a/x", LIST, "a\nb"] {
            let error = update(&inside, &[], &[("a", "2"), (name, "new")]).unwrap_err();
            assert!(error.contains(&name.escape_debug().to_string()), "{name}: {error}");
        }
        assert!(update(&inside, &["folder/x"], &[]).unwrap_err().contains("link"));
        assert_eq!(std::fs::read(outside.join("x")).unwrap(), b"old");
        assert_eq!(std::fs::read(inside.join("a")).unwrap(), b"1");
    }
}
