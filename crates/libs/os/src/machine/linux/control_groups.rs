//! The memory limit that control groups set for this process.
//!
//! Source: Linux documentation, "Control Group v2".

use std::path::Path;

use crate::machine::readings::read;

/// Returns the lowest memory limit of this process's control groups, or `None` if none has a limit.
pub fn group_bytes_max() -> Option<u64> {
    lowest_limit(Path::new("/sys/fs/cgroup"), &read("/proc/self/cgroup"))
}

/// Returns the lowest memory limit of the groups in `membership`. That is the content of
/// `/proc/self/cgroup`, which has one line for each hierarchy.
fn lowest_limit(root: &Path, membership: &str) -> Option<u64> {
    membership
        .lines()
        .filter_map(|line| hierarchy_limit(root, line))
        .min()
}

/// Returns the lowest memory limit of the group in one line of `/proc/self/cgroup`, and of all its
/// ancestors, because their limits apply too.
fn hierarchy_limit(root: &Path, line: &str) -> Option<u64> {
    let (_hierarchy_id, rest) = line.split_once(':')?;
    let (controllers, group) = rest.split_once(":/")?;
    // Version 2 of control groups lists no controllers. Version 1 has a hierarchy for memory.
    let (mount_point, file) = match controllers {
        "" => (root.to_owned(), "memory.max"),
        "memory" => (root.join("memory"), "memory.limit_in_bytes"),
        _ => return None,
    };
    Path::new(group)
        .ancestors()
        .filter_map(|group| read_limit(&mount_point.join(group).join(file)))
        .min()
}

/// Returns `None` if the file is missing or contains no number, as with `max` for "no limit".
fn read_limit(path: &Path) -> Option<u64> {
    std::fs::read_to_string(path).ok()?.trim().parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_lowest_limit_of_the_own_group_and_those_above_counts() {
        let root = tempfile::tempdir().unwrap();
        for (file, limit) in [
            ("a/memory.max", "500\n"),
            ("a/b/memory.max", "max\n"),
            ("memory/memory.limit_in_bytes", "700\n"),
        ] {
            let path = root.path().join(file);
            std::fs::create_dir_all(path.parent().unwrap()).unwrap();
            std::fs::write(path, limit).unwrap();
        }
        for (membership, expected) in [
            ("0::/a/b\n", Some(500)),
            ("3:cpu:/a\n2:memory:/c\n", Some(700)),
            ("0::/\n", None),
        ] {
            assert_eq!(
                lowest_limit(root.path(), membership),
                expected,
                "{membership}"
            );
        }
    }
}
