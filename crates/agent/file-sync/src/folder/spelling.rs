//! Keeps keys apart on a file system that ignores case or Unicode normalisation, as macOS does. A
//! spelling is one of several names that the file system treats as the same, such as `DB` and `db`.
//! A path is an alias if it finds a file that is stored under another spelling.
//!
//! The rules differ between file systems, so an update (`Spellings::resolve`) experiments: it
//! creates empty files in the staging directory, and checks under which other names they can be
//! found. It assumes the same rules for the whole tree. A preview (`check_case`) may not write, so
//! it finds only clashes of ASCII letters.
//!
//! Invariant: a key never changes or deletes a file that belongs to another spelling.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use tribune_sorted::SortedMap;

use super::tree::{Tree, parents, split};
use super::{Permissions, RESERVED};

/// On a disk such as exFAT, macOS keeps the attributes of `NAME` in `._NAME`.
const COMPANION_PREFIX: &str = "._";

/// The operations needed to test whether a file system ignores case or Unicode normalisation in
/// file names.
pub(super) trait Names {
    /// Returns the file names in a directory, spelled as the file system stores them.
    fn list(&self, directory: &str) -> io::Result<BTreeSet<String>>;
    fn exists(&self, name: &str) -> bool;
    /// Creates an empty file, along with any missing parent directories.
    fn touch(&self, name: &str) -> io::Result<()>;
}

impl Names for Tree {
    fn list(&self, directory: &str) -> io::Result<BTreeSet<String>> {
        Ok(self
            .entries(directory)?
            .iter()
            .map(|entry| last_segment(entry).to_owned())
            .collect())
    }

    fn exists(&self, name: &str) -> bool {
        matches!(self.type_of(name), Ok(Some(_)))
    }

    fn touch(&self, name: &str) -> io::Result<()> {
        self.create(name, Permissions::default()).map(drop)
    }
}

#[derive(Debug, thiserror::Error)]
pub(super) enum SpellingError {
    #[error("{key:?} cannot be a file: this file system cannot tell {path:?} from {other}")]
    Clash {
        key: String,
        path: String,
        other: Occupant,
    },
    #[error(transparent)]
    Io(#[from] io::Error),
}

/// The thing that already occupies a KV key's file name. For example, on a file system that ignores
/// case, the key `DB` occupies the name of the key `db`. The message tells the user how to resolve
/// the conflict.
#[derive(Debug, thiserror::Error)]
pub(super) enum Occupant {
    #[error("{path:?} of the key {key:?}. Rename or delete one of the keys")]
    Key { path: String, key: String },
    #[error("{0:?}, which already exists. Move that away, or rename the key")]
    File(String),
    #[error("a name that is reserved for Tribune. Rename the key")]
    Reserved,
}

/// The files and directories to remove in order to bring the synced directory up to date.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Removals {
    /// The files to delete. Each path has the case and Unicode normalisation that a directory
    /// listing shows.
    pub deleted: BTreeSet<String>,
    /// Maps a new path to an existing path that the file system treats as the same name, such as
    /// `DB` and `db`. The existing path must be deleted first.
    pub respelled: BTreeMap<String, String>,
}

/// What a path resolves to on the disk.
enum Found {
    /// The path does not lead to a file that was created under another name, as `db` may lead to
    /// `DB` on a file system that ignores case. Holds the path as it is stored on disk, or as it
    /// was requested if it does not exist.
    OwnOrAbsent(String),
    /// The path resolves to an entry whose name differs in case or Unicode normalisation. Holds the
    /// path of that entry.
    OtherSpelling(String),
}

/// Finds file names that differ only in case or Unicode normalisation, and that the file system
/// treats as equal. Directory listings are cached, so create a new value after the files have
/// changed.
pub(super) struct Spellings<'a, N> {
    disk: &'a N,
    /// The directory for the test files that reveal how the file system compares names. The caller
    /// removes it.
    scratch: &'a str,
    /// How many test directories have been created in `scratch`. The count also names each of them.
    experiments: usize,
    /// The cached listing of each directory, or `None` if the directory could not be listed.
    listings: HashMap<String, Option<BTreeSet<String>>>,
}

impl<'a, N: Names> Spellings<'a, N> {
    pub fn new(disk: &'a N, scratch: &'a str) -> Self {
        Spellings {
            disk,
            scratch,
            experiments: 0,
            listings: HashMap::new(),
        }
    }

    /// Returns true if test files have been created in the directory `scratch`, which the caller
    /// must then remove.
    pub fn has_written(&self) -> bool {
        self.experiments > 0
    }

    /// Returns true if `name`, or a directory above it, exists on disk with a different case or
    /// Unicode normalisation. This check does not write to the disk.
    pub fn has_alias(&mut self, name: &str) -> bool {
        paths(name).any(|path| self.is_alias(path))
    }

    /// Decides which files and directories an update must remove. `gone` names the files whose KV
    /// keys were deleted, and `wanted` those that should exist afterwards.
    ///
    /// The result also lists existing paths that must make way for a wanted one. For example, a
    /// file system that ignores case cannot create `db` while `DB` exists.
    pub fn resolve(
        &mut self,
        wanted: &[&str],
        gone: &BTreeSet<String>,
    ) -> Result<Removals, SpellingError> {
        self.check_keys(wanted)?;
        let mut deleted = BTreeSet::new();
        for name in gone {
            if let (_, Found::OwnOrAbsent(on_disk)) = self.find(name)? {
                deleted.insert(on_disk);
            }
        }

        // Find the wanted paths that clash with an existing path, as `db` clashes with `DB` on a
        // file system that ignores case.
        let mut occupied = Vec::new();
        for key in wanted {
            match self.find(key)? {
                // This KV key still exists, so the file that it is synced to must not be deleted.
                // That file can be in `deleted` if the file system normalises Unicode, because a
                // deleted key may then have had the same file name.
                (_, Found::OwnOrAbsent(on_disk)) => {
                    deleted.remove(&on_disk);
                }
                (path, Found::OtherSpelling(other)) => occupied.push((key, path, other)),
            }
        }

        let mut respelled = BTreeMap::<String, String>::new();
        for (key, path, other) in occupied {
            // The file system treats the wanted `path` and the existing path `other` as the same
            // name. That is an error, unless this update deletes `other` with all its contents. If
            // `path` is a directory, all keys in it give the same answer, so test only the first.
            let is_first_key = !respelled.contains_key(path);
            if is_first_key && !self.is_fully_deleted(&other, &deleted) {
                return Err(clash(key, path, Occupant::File(other)));
            }
            respelled.insert(path.to_owned(), other);
        }
        Ok(Removals { deleted, respelled })
    }

    /// Fails if two KV keys would clash on this file system, as `db` and `DB` may. `db/a` and
    /// `DB/b` then clash too, because their directory can have only one of the two names.
    fn check_keys(&mut self, wanted: &[&str]) -> Result<(), SpellingError> {
        // Group the paths of all keys and of their parent directories by the directory that
        // contains them. Each path maps to the first key in which it occurs, for use in error
        // messages.
        let mut directories = SortedMap::<&str, SortedMap<&str, &str>>::new();
        for key in wanted {
            for path in paths(key) {
                directories
                    .entry(directory_of(path))
                    .or_default()
                    .entry(path)
                    .or_insert(key);
            }
        }
        directories.retain(|_, keys| may_clash(keys.keys().map(|path| last_segment(path))));
        if directories.is_empty() || !self.ignores_spelling()? {
            return Ok(());
        }
        for keys in directories.values() {
            self.check_directory(keys)?;
        }
        Ok(())
    }

    /// Fails if two names in one directory would refer to the same file. `keys` maps each path in
    /// the directory to a KV key at or below that path, for the error message.
    ///
    /// The names are created one by one in a test directory. If a name already exists there, it
    /// clashes with an earlier one.
    fn check_directory(&mut self, keys: &SortedMap<&str, &str>) -> Result<(), SpellingError> {
        let with_all_names = self.new_experiment();
        for (path, key) in keys {
            let segment = last_segment(path);
            if looks_reserved(segment) {
                return Err(clash(key, path, Occupant::Reserved));
            }
            if !self.disk.exists(&join(&with_all_names, segment)) {
                self.disk.touch(&join(&with_all_names, segment))?;
                continue;
            }
            // The file system treats this name as equal to one that was created earlier in this
            // loop. The error must name both keys. To find the other key, create this name alone in
            // an empty directory, and look up each of the other names there.
            let test_directory = self.create_alone(segment)?;
            for (other_path, other_key) in keys {
                if other_path != path
                    && self
                        .disk
                        .exists(&join(&test_directory, last_segment(other_path)))
                {
                    let other = Occupant::Key {
                        path: (*other_path).into(),
                        key: (*other_key).into(),
                    };
                    return Err(clash(key, path, other));
                }
            }
        }
        Ok(())
    }

    /// Tests whether the file system ignores case or Unicode normalisation at all, using a single
    /// test file. Most file systems do not, and the caller can then skip creating a test file for
    /// each key.
    fn ignores_spelling(&mut self) -> io::Result<bool> {
        let test_directory = self.create_alone("a\u{e9}")?;
        let other_case = "A\u{e9}";
        let decomposed_accent = "ae\u{301}";
        Ok([other_case, decomposed_accent]
            .iter()
            .any(|other| self.disk.exists(&join(&test_directory, other))))
    }

    /// Looks up `name` on disk, one path segment at a time. Stops at the first segment whose name
    /// on disk differs in case or Unicode normalisation. Returns the part of `name` that was
    /// examined, and what was found there.
    fn find<'n>(&mut self, name: &'n str) -> io::Result<(&'n str, Found)> {
        let mut on_disk = String::new();
        for path in paths(name) {
            match self.find_last(&join(&on_disk, last_segment(path)))? {
                Found::OwnOrAbsent(longer) => on_disk = longer,
                other @ Found::OtherSpelling(_) => return Ok((path, other)),
            }
        }
        Ok((name, Found::OwnOrAbsent(on_disk)))
    }

    /// Looks up the last segment of `path`. All earlier segments must already match the names on
    /// disk exactly, including their case and Unicode normalisation.
    fn find_last(&mut self, path: &str) -> io::Result<Found> {
        let found = if self.is_alias(path) {
            self.entry_behind_alias(path)?
        } else {
            None
        };
        Ok(found.unwrap_or_else(|| Found::OwnOrAbsent(path.to_owned())))
    }

    /// Finds the directory entry that `path` opens, given that no entry is spelled exactly like
    /// `path`.
    ///
    /// The result is `OwnOrAbsent` if the entry is simply how the file system stores `path`, for
    /// example after Unicode normalisation. It is `OtherSpelling` if the entry was created under
    /// another name, such as `DB` for `db`.
    ///
    /// Returns `None` if the directory cannot be listed, or no listed entry matches. The file may
    /// have been created after the directory was listed.
    fn entry_behind_alias(&mut self, path: &str) -> io::Result<Option<Found>> {
        let disk = self.disk;
        let (directory, segment) = split(path);
        let test_directory = self.create_alone(segment)?;
        // Read back the name under which the file system has stored our test file. It may differ
        // from `segment`. For example, HFS+ stores an accented letter as two characters.
        let test_entries = disk.list(&test_directory)?;
        let Some(real_entries) = self.listing(directory) else {
            return Ok(None);
        };
        // A macOS companion file `._NAME` must not be taken for `NAME`, nor the other way round.
        let is_candidate = |entry: &&String| {
            entry.starts_with(COMPANION_PREFIX) == segment.starts_with(COMPANION_PREFIX)
        };
        // `test_entries` shows how the file system stores the name `segment`. If the real directory
        // has an entry with exactly that spelling, it is the file for `path`, and does not clash
        // with it.
        if let Some(entry) = test_entries.intersection(real_entries).find(is_candidate) {
            return Ok(Some(Found::OwnOrAbsent(join(directory, entry))));
        }
        // Find the directory entry that the file system treats as the same name as `segment`. It
        // most likely differs from `segment` only in case, so try those entries first.
        let likely = real_entries
            .iter()
            .filter(|entry| entry.eq_ignore_ascii_case(segment));
        let mut candidates = likely.chain(real_entries).filter(is_candidate);
        let other = candidates.find(|entry| disk.exists(&join(&test_directory, entry)));
        Ok(other.map(|other| Found::OtherSpelling(join(directory, other))))
    }

    /// Returns true if this file, or every file below this directory, is in `deleted`. A macOS
    /// companion file `._NAME` is ignored, since it disappears together with `NAME`.
    fn is_fully_deleted(&self, name: &str, deleted: &BTreeSet<String>) -> bool {
        let Ok(segments) = self.disk.list(name) else {
            // `name` cannot be listed, so assume that it is a file.
            return deleted.contains(name);
        };
        let is_companion = |segment: &str| {
            segment
                .strip_prefix(COMPANION_PREFIX)
                .is_some_and(|owner| segments.contains(owner))
        };
        segments.iter().all(|segment| {
            is_companion(segment) || self.is_fully_deleted(&join(name, segment), deleted)
        })
    }

    /// Returns true if `path` exists although the listing of its directory lacks that exact name.
    /// For example, `db` opens `DB` on a file system that ignores case.
    fn is_alias(&mut self, path: &str) -> bool {
        let (directory, segment) = split(path);
        // Listing a large directory is slow, so first try a few other spellings of the name. If
        // none exists, the path is no alias. This shortcut is only for ASCII names, because other
        // names have too many spellings in Unicode.
        let exists = |other: String| self.disk.exists(&join(directory, &other));
        let may_be_alias = !segment.is_ascii() || other_spellings(segment).any(exists);
        may_be_alias
            && self.disk.exists(path)
            && self
                .listing(directory)
                .is_some_and(|segments| !segments.contains(segment))
    }

    fn listing(&mut self, directory: &str) -> Option<&BTreeSet<String>> {
        let listing = self.listings.entry(directory.to_owned());
        listing
            .or_insert_with(|| self.disk.list(directory).ok())
            .as_ref()
    }

    /// Creates a test directory that contains only a file named `segment`, and returns its path. If
    /// looking up another name in that directory succeeds, the file system treats that name and
    /// `segment` as equal, as it may with `DB` and `db`.
    fn create_alone(&mut self, segment: &str) -> io::Result<String> {
        let directory = self.new_experiment();
        self.disk.touch(&join(&directory, segment))?;
        Ok(directory)
    }

    /// Returns an unused path for a directory of test files.
    fn new_experiment(&mut self) -> String {
        self.experiments += 1;
        format!("{}/{}", self.scratch, self.experiments)
    }
}

/// Refuses a key that differs only in the case of ASCII letters from another key, or from an
/// existing file in `kept`. Two names clash only if `is_case_blind` is true for the directory
/// that contains them.
pub(super) fn check_case<'n>(
    wanted: impl Iterator<Item = &'n str>,
    kept: impl Iterator<Item = &'n str>,
    is_case_blind: impl Fn(&str) -> bool,
) -> Result<(), SpellingError> {
    let lower_case = |path: &'n str| (directory_of(path), last_segment(path).to_ascii_lowercase());
    // Maps each path, with its last segment in lower case, to the first actual path seen for it and
    // the KV key that it came from. The key is `None` for an existing file from `kept`.
    let mut first_seen: HashMap<_, _> = kept
        .flat_map(paths)
        .map(|path| (lower_case(path), (path, None)))
        .collect();
    let mut tested_directories = BTreeSet::new();
    for key in wanted {
        for path in paths(key) {
            let (other, other_key) = *first_seen
                .entry(lower_case(path))
                .or_insert((path, Some(key)));
            let directory = directory_of(path);
            if other == path {
                continue;
            }
            // `path` and `other` differ only in case, so they would be the same file if their
            // directory ignores case. Test each directory only once: if an earlier test had found
            // that it ignores case, this function would already have returned.
            let is_untested = tested_directories.insert(directory);
            if is_untested && is_case_blind(directory) {
                let other = match other_key {
                    Some(key) => Occupant::Key {
                        path: other.into(),
                        key: key.into(),
                    },
                    None => Occupant::File(other.into()),
                };
                return Err(clash(key, path, other));
            }
        }
    }
    Ok(())
}

/// Tests, without writing, whether a directory ignores case. If the directory is empty or does not
/// exist yet, its ancestors on the same disk are tested instead.
pub(super) fn ignores_case(directory: &Path) -> bool {
    let absolute = std::path::absolute(directory).unwrap_or_default();
    let Some(nearest) = absolute
        .ancestors()
        .find_map(|path| path.canonicalize().ok())
    else {
        return false;
    };
    let device = |path: &Path| path.metadata().ok().map(|found| found.dev());
    let mut on_same_disk = nearest
        .ancestors()
        .take_while(|path| device(path) == device(&nearest));
    on_same_disk
        .find_map(|path| finds_other_case(&Tree::existing(path).ok()?))
        .unwrap_or(false)
}

/// Tests whether the file system ignores letter case, by looking up an existing name of the top
/// directory with its case swapped. Returns `None` if that directory has no ASCII name that
/// contains a letter.
fn finds_other_case(names: &impl Names) -> Option<bool> {
    let listed = names.list("").ok()?;
    let name = listed
        .iter()
        .find(|name| name.is_ascii() && name.contains(char::is_alphabetic))?;
    let other = other_spellings(name).next()?;
    Some(!listed.contains(&other) && names.exists(&other))
}

/// Returns true if a file system that ignores case or Unicode normalisation might confuse two of
/// these names, or confuse one with a name reserved for Tribune. Any non-ASCII name counts as a
/// possible clash.
fn may_clash<'n>(segments: impl Iterator<Item = &'n str>) -> bool {
    let mut seen = BTreeSet::new();
    for segment in segments {
        if !segment.is_ascii() || looks_reserved(segment) {
            return true;
        }
        let is_new = seen.insert(segment.to_ascii_lowercase());
        if !is_new {
            return true;
        }
    }
    false
}

/// Returns up to two other spellings of the ASCII file name `segment`: one with its letter case
/// swapped, and one with equivalent Unicode characters.
///
/// They serve to test whether a file system ignores case or Unicode normalisation. If it finds the
/// file under neither of these spellings, it will not find it under any other spelling either.
///
/// Source: `UnicodeData.txt`, in which three characters are canonically equivalent to ASCII.
fn other_spellings(segment: &str) -> impl Iterator<Item = String> {
    let swap_case = |letter: char| {
        if letter.is_ascii_lowercase() {
            letter.to_ascii_uppercase()
        } else {
            letter.to_ascii_lowercase()
        }
    };
    let equivalent = |character| match character {
        'K' => '\u{212a}',
        ';' => '\u{37e}',
        '`' => '\u{1fef}',
        other => other,
    };
    let spellings: [String; 2] = [
        segment.chars().map(swap_case).collect(),
        segment.chars().map(equivalent).collect(),
    ];
    spellings.into_iter().filter(move |other| other != segment)
}

fn looks_reserved(segment: &str) -> bool {
    segment
        .get(..RESERVED.len())
        .is_some_and(|start| start.eq_ignore_ascii_case(RESERVED))
}

fn clash(key: &str, path: &str, other: Occupant) -> SpellingError {
    SpellingError::Clash {
        key: key.to_owned(),
        path: path.to_owned(),
        other,
    }
}

/// Returns the directories above a name, outermost first, and then the name itself.
pub(super) fn paths(name: &str) -> impl Iterator<Item = &str> {
    parents(name).chain([name])
}

fn directory_of(path: &str) -> &str {
    let (directory, _) = split(path);
    directory
}

fn last_segment(path: &str) -> &str {
    let (_, segment) = split(path);
    segment
}

fn join(directory: &str, segment: &str) -> String {
    if directory.is_empty() {
        segment.to_owned()
    } else {
        format!("{directory}/{segment}")
    }
}

#[cfg(test)]
mod tests {
    use std::cell::{Cell, RefCell};

    use super::*;

    const COMPOSED: &str = "\u{e9}";
    const DECOMPOSED: &str = "e\u{301}";
    const KELVIN: &str = "\u{212a}";

    #[derive(Clone, Copy, Debug)]
    enum Format {
        Ext4,
        Apfs,
        /// It ignores only the form of accents.
        CaseSensitiveApfs,
        /// Like APFS, but it stores accents decomposed.
        Hfs,
        /// Like HFS+, but each file has a companion.
        MacExfat,
    }

    struct Volume {
        format: Format,
        files: RefCell<Vec<String>>,
        listings: Cell<usize>,
    }

    impl Volume {
        fn new(format: Format) -> Volume {
            Volume {
                format,
                files: RefCell::default(),
                listings: Cell::new(0),
            }
        }

        fn is_same(&self, one: &str, other: &str) -> bool {
            let decompose = |name: &str| name.replace(COMPOSED, DECOMPOSED).replace(KELVIN, "K");
            let fold = |name: &str| match self.format {
                Format::Ext4 => name.to_owned(),
                Format::CaseSensitiveApfs => decompose(name),
                Format::Apfs | Format::Hfs | Format::MacExfat => decompose(&name.to_lowercase()),
            };
            fold(one) == fold(other)
        }
    }

    impl Names for Volume {
        fn list(&self, directory: &str) -> io::Result<BTreeSet<String>> {
            self.listings.set(self.listings.get() + 1);
            let files = self.files.borrow();
            let all = files.iter().flat_map(|file| paths(file)).map(split);
            let inside = all.filter(|(parent, _)| self.is_same(parent, directory));
            let parts: BTreeSet<_> = inside.map(|(_, part)| part.to_owned()).collect();
            if parts.is_empty() {
                Err(io::ErrorKind::NotADirectory.into())
            } else {
                Ok(parts)
            }
        }

        fn exists(&self, name: &str) -> bool {
            self.files
                .borrow()
                .iter()
                .flat_map(|file| paths(file))
                .any(|at| self.is_same(at, name))
        }

        fn touch(&self, name: &str) -> io::Result<()> {
            let stored = match self.format {
                Format::Hfs | Format::MacExfat => name.replace(COMPOSED, DECOMPOSED),
                Format::Ext4 | Format::Apfs | Format::CaseSensitiveApfs => name.to_owned(),
            };
            if let Format::MacExfat = self.format {
                let (directory, part) = split(&stored);
                self.files
                    .borrow_mut()
                    .push(join(directory, &format!("._{part}")));
            }
            self.files.borrow_mut().push(stored);
            Ok(())
        }
    }

    /// The old keys and the user's files exist. Returns the removals, or the error.
    fn update(format: Format, old: &[&str], users: &[&str], new: &[&str]) -> String {
        let volume = Volume::new(format);
        for name in users.iter().chain(old).filter(|name| !volume.exists(name)) {
            volume.touch(name).unwrap();
        }
        let gone = old
            .iter()
            .filter(|name| !new.contains(name))
            .map(ToString::to_string)
            .collect();
        match Spellings::new(&volume, "scratch").resolve(new, &gone) {
            Ok(Removals { deleted, respelled }) => format!("{deleted:?} {respelled:?}"),
            Err(error) => error.to_string(),
        }
    }

    #[test]
    fn keys_that_would_share_a_name_are_refused_with_both_names() {
        let pairs = [
            ["a/Db", "a/db"],
            ["App/x", "app/y"],
            ["Db", "db/x"],
            [DECOMPOSED, COMPOSED],
        ];
        for keys in pairs {
            for old in [&keys[..0], &keys[..1], &keys[1..]] {
                assert_eq!(update(Format::Ext4, old, &[], &keys), "{} {}");
                for format in [Format::Apfs, Format::Hfs] {
                    let error = update(format, old, &[], &keys);
                    assert!(
                        keys.iter().all(|key| error.contains(&format!("{key:?}"))),
                        "{error}"
                    );
                }
            }
        }
        assert_eq!(
            update(Format::Apfs, &[], &[], &["a/x", "b/X", "e", COMPOSED]),
            "{} {}"
        );
    }

    #[test]
    fn a_directory_is_listed_only_if_a_name_may_have_another_spelling() {
        for (format, stored, name, is_alias, listings) in [
            (Format::Ext4, "app/Key.conf", "app/Key.conf", false, 0),
            (Format::Ext4, "1", "1", false, 0),
            (Format::Ext4, "DB", "db", false, 0),
            (Format::Ext4, "db", COMPOSED, false, 0),
            (Format::Ext4, COMPOSED, COMPOSED, false, 1),
            (Format::Apfs, "db", "new", false, 0),
            (Format::Apfs, "db", "db", false, 1),
            (Format::Apfs, "Db", "db", true, 1),
            (Format::Apfs, "App/1", "app/1", true, 1),
            (Format::CaseSensitiveApfs, "db", "db", false, 0),
            (Format::CaseSensitiveApfs, DECOMPOSED, COMPOSED, true, 1),
            (Format::CaseSensitiveApfs, KELVIN, "K", true, 1),
        ] {
            let volume = Volume::new(format);
            volume.touch(stored).unwrap();
            let found = Spellings::new(&volume, "scratch").has_alias(name);
            assert_eq!(
                (found, volume.listings.get()),
                (is_alias, listings),
                "{format:?} {name}"
            );
        }
    }

    #[test]
    fn a_key_cannot_reach_our_hidden_files() {
        assert!(update(Format::Apfs, &[], &[], &[".Tribune-files"]).contains("reserved"));
        assert_eq!(update(Format::Ext4, &[], &[], &[".Tribune-files"]), "{} {}");
    }

    #[test]
    fn the_old_spelling_of_a_renamed_key_makes_way() {
        assert_eq!(
            update(Format::Apfs, &["db"], &[], &["Db"]),
            r#"{"db"} {"Db": "db"}"#
        );
        assert_eq!(
            update(Format::Apfs, &["A/x"], &[], &["a/y"]),
            r#"{"A/x"} {"a": "A"}"#
        );
        assert_eq!(update(Format::Ext4, &["db"], &[], &["Db"]), r#"{"db"} {}"#);
    }

    #[test]
    fn a_file_with_another_spelling_is_neither_replaced_nor_deleted() {
        assert_eq!(
            update(Format::Apfs, &[], &["DB"], &["db"]),
            "\"db\" cannot be a file: this file system cannot tell \"db\" from \"DB\", which \
             already exists. Move that away, or rename the key"
        );
        assert!(update(Format::Apfs, &["A/x"], &["A/mine"], &["a/x"]).contains("already exists"));
        assert_eq!(update(Format::Apfs, &["db"], &["DB"], &[]), "{} {}");
    }

    #[test]
    fn a_companion_file_is_not_taken_for_its_file() {
        let update = |old: &[&str], new: &[&str]| update(Format::MacExfat, old, &[], new);
        assert_eq!(update(&[COMPOSED], &[]), format!("{{{DECOMPOSED:?}}} {{}}"));
        assert_eq!(update(&["A/x"], &["a/x"]), r#"{"A/x"} {"a": "A"}"#);
        assert_eq!(update(&["a\u{e9}"], &["A\u{e9}"]), {
            let old = format!("a{DECOMPOSED}");
            format!("{{{old:?}}} {{\"A\u{e9}\": {old:?}}}")
        });
    }

    #[test]
    fn a_preview_refuses_what_an_update_refuses_in_the_same_words() {
        let cases: [(&[&str], &[&str], Option<&str>); 4] = [
            (
                &["DB", "Db"],
                &[],
                Some(r#""Db" from "DB" of the key "DB". Rename or delete one"#),
            ),
            (
                &["a/App/x", "a/app/y"],
                &[],
                Some(r#""a/app" from "a/App" of the key "a/App/x""#),
            ),
            (
                &["db/x"],
                &["DB"],
                Some(r#""db" from "DB", which already exists. Move that"#),
            ),
            (&["a/db", "a/x", "b/DB"], &["a/db", "c"], None),
        ];
        for (keys, kept, expected) in cases {
            let preview =
                |ignores| check_case(keys.iter().copied(), kept.iter().copied(), |_| ignores);
            assert!(preview(false).is_ok());
            let error = preview(true).err().map(|error| error.to_string());
            assert_eq!(error.is_some(), expected.is_some(), "{keys:?}");
            if let Some((error, expected)) = error.zip(expected) {
                assert!(error.contains(expected), "{error}");
                assert_eq!(error, update(Format::Apfs, &[], kept, keys));
            }
        }
    }

    #[test]
    fn reading_tells_the_same_of_a_disk_as_writing() {
        let root = tempfile::tempdir().unwrap();
        let new = root.path().join("new/app");
        let while_empty = ignores_case(&new);
        assert_eq!(std::fs::read_dir(&root).unwrap().count(), 0);
        std::fs::write(root.path().join("db"), "").unwrap();
        let expected = root.path().join("DB").exists();
        assert_eq!([while_empty, ignores_case(&new)], [expected; 2]);
        std::fs::write(root.path().join("DB"), "").unwrap();
        assert_eq!(ignores_case(root.path()), expected);
    }

    #[test]
    fn a_name_that_is_stored_in_another_form_still_belongs_to_its_key() {
        assert_eq!(update(Format::Hfs, &[COMPOSED], &[], &[COMPOSED]), "{} {}");
        assert_eq!(
            update(Format::Hfs, &[COMPOSED], &[], &[DECOMPOSED]),
            "{} {}"
        );
        assert_eq!(
            update(Format::Hfs, &[DECOMPOSED], &[], &[COMPOSED]),
            "{} {}"
        );
        assert_eq!(
            update(Format::Hfs, &[COMPOSED], &[], &[]),
            format!("{{{DECOMPOSED:?}}} {{}}")
        );
    }
}
