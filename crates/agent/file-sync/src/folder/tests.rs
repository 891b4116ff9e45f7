//! Updates of real directories, also interrupted ones.

use std::os::unix::fs::symlink;

use rustix::fs::{self, Mode};

use super::*;

fn files(all: &[(&str, &str)]) -> Files {
    all.iter().map(|(name, text)| (name.to_string(), text.to_string().into())).collect()
}

fn update(path: &Path, old: &[&str], new: &[(&str, &str)]) -> Result<(), FolderError> {
    let permissions = Permissions { mode: Some(0o640), ..Permissions::default() };
    let (mut folder, new) = (Folder::open(path, "", permissions)?, files(new));
    let changes = folder.compare(&new, &old.iter().map(ToString::to_string).collect())?;
    folder.lock()?;
    folder.apply(&changes).inspect(|()| folder.finish())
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
    for name in
        ["../out/x", "/x", "b//c", "./x", "folder/x", "file", "a/x", ".tribune-files", "a\nb"]
    {
        let error = update(&inside, &[], &[("a", "2"), (name, "new")]).unwrap_err().0;
        assert!(error.contains(&name.escape_debug().to_string()), "{name}: {error}");
    }
    assert!(update(&inside, &["folder/x"], &[]).unwrap_err().0.contains("link"));
    assert_eq!(std::fs::read(outside.join("x")).unwrap(), b"old");
    assert_eq!(std::fs::read(inside.join("a")).unwrap(), b"1");
}

/// All files with their contents, hidden ones too.
fn listing(root: &Path) -> Vec<String> {
    let mut all = Vec::new();
    for entry in std::fs::read_dir(root).unwrap().map(Result::unwrap) {
        let content = std::fs::read_to_string(entry.path())
            .unwrap_or_else(|_| format!("({})", listing(&entry.path()).join(" ")));
        all.push(format!("{}={content}", entry.file_name().display()));
    }
    all.sort();
    all
}

#[test]
fn an_update_and_its_rollback_may_be_interrupted_after_any_move() {
    let old = [("a", "1"), ("b/x", "1"), ("c", "1"), ("d/gone", "1"), ("d/x", "1")];
    let new = files(&[("a", "2"), ("b", "2"), ("c/y/z", "2"), ("d/new", "2"), ("d/x", "2")]);
    for (done, undone) in (0..=8).flat_map(|done| (0..=done).map(move |undone| (done, undone))) {
        let root = tempfile::tempdir().unwrap();
        update(root.path(), &[], &old).unwrap();
        let mut folder = Folder::open(root.path(), "", Permissions::default()).unwrap();
        let changes = folder.compare(&new, &files(&old).into_keys().collect()).unwrap();
        folder.lock().unwrap();
        let moves = Moves::plan(&folder, &changes).unwrap();
        assert_eq!(moves.all.len(), 8);
        moves.prepare(&changes).unwrap();
        (0..done).for_each(|number| moves.go(number, false).unwrap());
        (undone..done).rev().for_each(|number| moves.go(number, true).unwrap());
        drop(folder);
        Folder::open(root.path(), "", Permissions::default()).unwrap().finish();
        assert_eq!(
            listing(root.path()),
            ["a=1", "b=(x=1)", "c=1", "d=(gone=1 x=1)"],
            "{done} {undone}"
        );
    }
}

#[test]
fn new_directories_keep_the_bit_that_passes_their_group_on() {
    let root = tempfile::tempdir().unwrap();
    fs::chmod(root.path(), Mode::from_raw_mode(0o2750)).unwrap();
    update(root.path(), &[], &[("a/b/c", "1")]).unwrap();
    assert_eq!(root.path().join("a/b").metadata().unwrap().mode() & 0o7777, 0o2750);
    update(root.path(), &["a/b/c"], &[]).unwrap();
    assert!(listing(root.path()).is_empty());
}
