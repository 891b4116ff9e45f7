//! Updates of real directories, also interrupted ones.

use std::fs;
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _, symlink};
use std::process::Command;

use super::*;

fn files(all: &[(&str, &str)]) -> Files {
    all.iter()
        .map(|(name, text)| (name.to_string(), text.to_string().into()))
        .collect()
}

fn update(path: &Path, old: &[&str], new: &[(&str, &str)]) -> Result<(), FolderError> {
    let permissions = Permissions {
        mode: Some(0o640),
        ..Permissions::default()
    };
    let mut folder = Folder::open(path, "", permissions)?;
    let new = files(new);
    folder.lock()?;
    let changes = folder.compare(&new, &old.iter().map(ToString::to_string).collect());
    let applied = changes.and_then(|changes| folder.apply(&changes));
    folder.finish();
    applied
}

#[test]
fn files_become_folders_and_back_and_other_files_stay() {
    let root = tempfile::tempdir().unwrap();
    let path = root.path();
    let read = |name| fs::read_to_string(root.path().join(name));
    fs::write(path.join("other"), "mine").unwrap();
    update(path, &[], &[("a", "1"), ("b/c/d", "2")]).unwrap();
    assert_eq!(path.join("a").metadata().unwrap().mode() & 0o777, 0o640);
    assert_eq!(path.join("b/c").metadata().unwrap().mode() & 0o777, 0o750);
    update(path, &["a", "b/c/d"], &[("a/x", "3"), ("b", "4")]).unwrap();
    assert_eq!(
        ["a/x", "b", "other"].map(|name| read(name).unwrap()),
        ["3", "4", "mine"]
    );
}

#[test]
fn a_folder_whose_only_file_is_renamed_keeps_its_mode() {
    let root = tempfile::tempdir().unwrap();
    update(root.path(), &[], &[("d/a", "1")]).unwrap();
    fs::set_permissions(root.path().join("d"), fs::Permissions::from_mode(0o700)).unwrap();
    update(root.path(), &["d/a"], &[("d-1", "1"), ("d/b", "1")]).unwrap();
    assert_eq!(
        root.path().join("d").metadata().unwrap().mode() & 0o777,
        0o700
    );
}

#[test]
fn a_foreign_file_in_the_way_is_found_before_anything_changes() {
    let root = tempfile::tempdir().unwrap();
    update(root.path(), &[], &[("a", "1"), ("m/x", "1")]).unwrap();
    fs::write(root.path().join("m/mine"), "").unwrap();
    assert!(update(root.path(), &["a", "m/x"], &[("a", "2"), ("m", "2")]).is_err());
    assert_eq!(fs::read(root.path().join("a")).unwrap(), b"1");
    assert!(root.path().join("m/x").exists());
}

#[test]
fn no_name_leaves_the_folder() {
    let root = tempfile::tempdir().unwrap();
    let inside = root.path().join("in");
    let outside = root.path().join("out");
    update(&inside, &[], &[("a", "1")]).unwrap();
    update(&outside, &[], &[("x", "old")]).unwrap();
    symlink(&outside, inside.join("folder")).unwrap();
    symlink(outside.join("x"), inside.join("file")).unwrap();
    for name in [
        "../out/x",
        "/x",
        "b//c",
        "./x",
        "folder/x",
        "file",
        "a/x",
        ".tribune-files",
        "a\nb",
    ] {
        let error = update(&inside, &[], &[("a", "2"), (name, "new")])
            .unwrap_err()
            .0;
        assert!(
            error.contains(&name.escape_debug().to_string()),
            "{name}: {error}"
        );
    }
    assert!(
        update(&inside, &["folder/x"], &[])
            .unwrap_err()
            .0
            .contains("link")
    );
    assert_eq!(fs::read(outside.join("x")).unwrap(), b"old");
    assert_eq!(fs::read(inside.join("a")).unwrap(), b"1");
}

/// All files with their contents, hidden ones too.
fn listing(root: &Path) -> Vec<String> {
    let mut all = Vec::new();
    for entry in fs::read_dir(root).unwrap().map(Result::unwrap) {
        let content = fs::read_to_string(entry.path())
            .unwrap_or_else(|_| format!("({})", listing(&entry.path()).join(" ")));
        all.push(format!("{}={content}", entry.file_name().display()));
    }
    all.sort();
    all
}

#[test]
fn a_damaged_intent_stops_updates_and_keeps_the_old_files_until_it_is_deleted() {
    for damaged in [r#"[["a","Repl"#, r#"[["../a","Replace"]]"#] {
        let root = tempfile::tempdir().unwrap();
        update(root.path(), &[], &[("a", "1"), ("b", "1")]).unwrap();
        let mut folder = Folder::open(root.path(), "", Permissions::default()).unwrap();
        let new = files(&[("a", "2"), ("b", "2")]);
        let changes = folder
            .compare(&new, &new.keys().cloned().collect())
            .unwrap();
        folder.lock().unwrap();
        let moves = Moves::plan(&folder, &changes).unwrap();
        moves.prepare(&changes).unwrap();
        moves.go(0, false).unwrap();
        drop(folder);
        let hidden = root.path().join(".tribune-0");
        fs::write(hidden.join("intent"), damaged).unwrap();

        let next_update = || update(root.path(), &["a", "b"], &[("a", "3"), ("b", "3")]);
        let FolderError(error) = next_update().unwrap_err();
        assert!(error.contains(".tribune-0/intent is damaged"), "{error}");
        assert_eq!(fs::read(hidden.join("0.old")).unwrap(), b"1");

        fs::remove_file(hidden.join("intent")).unwrap();
        next_update().unwrap();
        assert_eq!(listing(root.path()), ["a=3", "b=3"]);
    }
}

#[test]
fn an_update_and_its_rollback_may_be_interrupted_after_any_move() {
    let old = [
        ("a", "1"),
        ("b/x", "1"),
        ("c", "1"),
        ("d/gone", "1"),
        ("d/x", "1"),
    ];
    let new = files(&[
        ("a", "2"),
        ("b", "2"),
        ("c/y/z", "2"),
        ("d/new", "2"),
        ("d/x", "2"),
    ]);
    for (done, undone) in (0..=8).flat_map(|done| (0..=done).map(move |undone| (done, undone))) {
        let root = tempfile::tempdir().unwrap();
        update(root.path(), &[], &old).unwrap();
        let mut folder = Folder::open(root.path(), "", Permissions::default()).unwrap();
        let changes = folder
            .compare(&new, &files(&old).into_keys().collect())
            .unwrap();
        folder.lock().unwrap();
        let moves = Moves::plan(&folder, &changes).unwrap();
        assert_eq!(moves.all.len(), 8);
        moves.prepare(&changes).unwrap();
        (0..done).for_each(|number| moves.go(number, false).unwrap());
        (undone..done)
            .rev()
            .for_each(|number| moves.go(number, true).unwrap());
        drop(folder);
        Folder::open(root.path(), "", Permissions::default())
            .unwrap()
            .finish();
        assert_eq!(
            listing(root.path()),
            ["a=1", "b=(x=1)", "c=1", "d=(gone=1 x=1)"],
            "{done} {undone}"
        );
    }
}

#[test]
#[cfg_attr(
    tribune_portable,
    ignore = "needs directories that inherit the set-group-ID bit"
)]
fn new_directories_keep_the_bit_that_passes_their_group_on() {
    let root = tempfile::tempdir().unwrap();
    fs::set_permissions(root.path(), fs::Permissions::from_mode(0o2750)).unwrap();
    update(root.path(), &[], &[("a/b/c", "1")]).unwrap();
    assert_eq!(
        root.path().join("a/b").metadata().unwrap().mode() & 0o7777,
        0o2750
    );
    update(root.path(), &["a/b/c"], &[]).unwrap();
    assert!(listing(root.path()).is_empty());
}

#[test]
fn files_that_are_current_stay_so_in_each_comparison() {
    let root = tempfile::tempdir().unwrap();
    let keys = [("a", "1"), ("b/c", "1")];
    update(root.path(), &[], &keys).unwrap();
    let folder = Folder::open(root.path(), "", Permissions::default()).unwrap();
    for _ in 0..2 {
        assert!(
            folder
                .compare(&files(&keys), &BTreeSet::new())
                .unwrap()
                .is_empty()
        );
    }
}

#[test]
fn many_files_are_synced_together() {
    let root = tempfile::tempdir().unwrap();
    let names: Vec<String> = (0..65).map(|number| format!("a/{number}")).collect();
    let new: Vec<_> = names.iter().map(|name| (name.as_str(), "1")).collect();
    update(root.path(), &[], &new).unwrap();
    assert_eq!(listing(&root.path().join("a")).len(), 65);
}

/// The result is the same on every file system that keeps the spelling of names.
#[test]
fn keys_may_be_renamed_only_in_case() {
    let root = tempfile::tempdir().unwrap();
    update(
        root.path(),
        &[],
        &[("app/x", "1"), ("db", "1"), ("\u{e4}", "1")],
    )
    .unwrap();
    update(
        root.path(),
        &["app/x", "db", "\u{e4}"],
        &[("App/x", "1"), ("Db", "2")],
    )
    .unwrap();
    assert_eq!(listing(root.path()), ["App=(x=1)", "Db=2"]);
    update(
        root.path(),
        &["App/x", "Db"],
        &[("app", "3"), ("db/y", "3")],
    )
    .unwrap();
    assert_eq!(listing(root.path()), ["app=3", "db=(y=3)"]);
}

#[test]
fn an_old_spelling_goes_first_and_returns_after_an_interruption() {
    for done in 0..=4 {
        let root = tempfile::tempdir().unwrap();
        update(root.path(), &[], &[("app/x", "1"), ("db", "1")]).unwrap();
        let changes = Changes {
            written: files(&[("App/x", "2"), ("Db", "2")]),
            deleted: ["app/x", "db"].map(String::from).into(),
            respelled: [("App".into(), "app".into()), ("Db".into(), "db".into())].into(),
            needs_lock: false,
        };
        let mut folder = Folder::open(root.path(), "", Permissions::default()).unwrap();
        folder.lock().unwrap();
        let moves = Moves::plan(&folder, &changes).unwrap();
        let order: Vec<&str> = moves.all.iter().map(|(name, _)| name.as_str()).collect();
        assert_eq!(order, ["app", "db", "App", "Db"]);
        moves.prepare(&changes).unwrap();
        (0..done).for_each(|number| moves.go(number, false).unwrap());
        drop(folder);
        Folder::open(root.path(), "", Permissions::default())
            .unwrap()
            .finish();
        assert_eq!(listing(root.path()), ["app=(x=1)", "db=1"], "{done}");
    }
}

#[test]
fn two_spellings_get_two_files_or_an_error() {
    let root = tempfile::tempdir().unwrap();
    update(root.path(), &[], &[("Db", "1")]).unwrap();
    let ignores_case = root.path().join("db").exists();
    let before = listing(root.path());
    let result = update(root.path(), &["Db"], &[("Db", "1"), ("db", "2")]);
    if ignores_case {
        assert!(
            result
                .unwrap_err()
                .0
                .contains("cannot tell \"db\" from \"Db\"")
        );
        assert_eq!(listing(root.path()), before);
    } else {
        result.unwrap();
        assert_eq!(listing(root.path()), ["Db=1", "db=2"]);
    }
}

/// A mounted exFAT disk, which ignores case and keeps the spelling, as APFS does.
struct ExfatDisk(tempfile::TempDir);

impl ExfatDisk {
    fn mount() -> ExfatDisk {
        let disk = ExfatDisk(tempfile::tempdir().unwrap());
        File::create(disk.0.path().join("image"))
            .unwrap()
            .set_len(16 << 20)
            .unwrap();
        let script = "mkdir disk && mkfs.exfat image && mount -t exfat-fuse -o loop image disk";
        let output = Command::new("sh")
            .args(["-c", script])
            .current_dir(&disk.0)
            .output()
            .unwrap();
        assert!(output.status.success(), "{output:?}");
        disk
    }

    fn root(&self) -> PathBuf {
        self.0.path().join("disk")
    }
}

impl Drop for ExfatDisk {
    fn drop(&mut self) {
        // A busy disk needs `--lazy`, which fails where procfs is hidden.
        let script = r#"umount "$0" || umount --lazy "$0""#;
        let _ = Command::new("sh")
            .args(["-c", script])
            .arg(self.root())
            .status();
    }
}

#[test]
#[ignore = "needs root, exfat-fuse and exfatprogs"]
fn a_disk_that_ignores_case_loses_no_file() {
    let disk = ExfatDisk::mount();
    let root = disk.root();
    fs::write(root.join("MINE"), "0").unwrap();
    let both = files(&[("DB", "1"), ("db", "2")]);
    let error = check_spellings(&root.join("new"), &both, [].into_iter())
        .unwrap_err()
        .0;
    assert!(error.contains("cannot tell \"db\" from \"DB\""), "{error}");
    update(&root, &[], &[("app/x", "1"), ("db", "1")]).unwrap();
    for (added, other) in [
        ("Db", "db"),
        ("App/y", "app/x"),
        ("DB/x", "db"),
        ("mine", "MINE"),
    ] {
        let new = [("app/x", "2"), ("db", "2"), (added, "2")];
        let error = update(&root, &["app/x", "db"], &new).unwrap_err().0;
        assert!(
            [added, other]
                .iter()
                .all(|name| error.contains(&format!("{name:?}"))),
            "{error}"
        );
    }
    let error = update(&root, &[], &[("\u{c4}", "1"), ("\u{e4}", "2")])
        .unwrap_err()
        .0;
    assert!(error.contains("cannot tell"), "{error}");
    assert_eq!(listing(&root), ["MINE=0", "app=(x=1)", "db=1"]);

    // The contents are the same, so only the names show that there is something to do.
    let renamed = [("App/x", "1"), ("Db", "1")];
    let unlocked = Folder::open(&root, "", Permissions::default()).unwrap();
    assert!(
        !unlocked
            .compare(&files(&renamed), &BTreeSet::new())
            .unwrap()
            .is_empty()
    );
    update(&root, &["app/x", "db", "mine"], &renamed).unwrap();
    assert_eq!(listing(&root), ["App=(x=1)", "Db=1", "MINE=0"]);
    assert!(
        unlocked
            .compare(&files(&renamed), &BTreeSet::new())
            .unwrap()
            .is_empty()
    );
}
