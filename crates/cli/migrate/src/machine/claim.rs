//! Reserves a server for one rollback. The claim is a symbolic link whose target is the rollback's
//! id, because a link is created in one step, and only if it does not exist.

use std::os::unix::fs::symlink;
use std::path::Path;
use std::{fs, io};

use super::file_errors::about;

const CLAIM_LINK: &str = "raft/rollback";

pub(super) fn holder(dir: &Path) -> Option<String> {
    let target = fs::read_link(dir.join(CLAIM_LINK)).ok()?;
    Some(target.to_string_lossy().into_owned())
}

pub(super) fn take(dir: &Path, id: &str) -> io::Result<()> {
    let link = dir.join(CLAIM_LINK);
    let created = symlink(id, &link);
    match holder(dir) {
        Some(holder) if holder == id => Ok(()),
        Some(_) => Err(io::Error::other(format!(
            "another rollback has begun. Continue or undo it in its own directory. If that is \
             lost, and Tribune serves, delete {} on each server",
            link.display()
        ))),
        None => created.map_err(about(&link)),
    }
}

pub(super) fn release(dir: &Path, id: &str) -> io::Result<()> {
    if holder(dir).is_some_and(|holder| holder == id) {
        fs::remove_file(dir.join(CLAIM_LINK))?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_one_rollback_at_a_time_has_the_server() {
        let temp_dir = tempfile::tempdir().unwrap();
        let dir = temp_dir.path();
        fs::create_dir(dir.join("raft")).unwrap();
        take(dir, "first").unwrap();
        take(dir, "first").unwrap();
        release(dir, "second").unwrap();
        assert!(take(dir, "second").is_err());
        release(dir, "first").unwrap();
        take(dir, "second").unwrap();
    }
}
