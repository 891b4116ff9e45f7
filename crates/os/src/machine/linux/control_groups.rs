//! The limit of memory that control groups set.
//!
//! Source: Linux documentation, "Control Group v2".

use std::path::Path;

use crate::machine::readings::read;

/// Returns `None` if no group of this process has a limit.
pub fn group_bytes_max() -> Option<u64> {
    of_control_groups(Path::new("/sys/fs/cgroup"), &read("/proc/self/cgroup"))
}

/// `membership` has a line for each hierarchy. The limit of any group above counts too.
fn of_control_groups(root: &Path, membership: &str) -> Option<u64> {
    let of_line = |line: &str| {
        let (controllers, group) = line.split_once(':')?.1.split_once(":/")?;
        let (top, file) = match controllers {
            "" => (root.to_owned(), "memory.max"),
            "memory" => (root.join("memory"), "memory.limit_in_bytes"),
            _ => return None,
        };
        let limit = |group: &Path| {
            std::fs::read_to_string(top.join(group).join(file))
                .ok()?
                .trim()
                .parse::<u64>()
                .ok()
        };
        Path::new(group).ancestors().filter_map(limit).min()
    };
    membership.lines().filter_map(of_line).min()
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
                of_control_groups(root.path(), membership),
                expected,
                "{membership}"
            );
        }
    }
}
