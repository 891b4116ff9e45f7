//! Reads facts about a Linux machine from `/proc` and `/sys`: its uptime, number of processes,
//! hardware id, virtualization and file systems.

use std::path::Path;

use crate::machine::readings::read;

/// Reads the uptime from `/proc/uptime`. In a container, it may count from the container's start.
pub fn uptime_s() -> u64 {
    let text = read("/proc/uptime");
    text.split(['.', ' '])
        .next()
        .and_then(|seconds| seconds.parse().ok())
        .unwrap_or(0)
}

pub fn process_count() -> u64 {
    let Ok(entries) = std::fs::read_dir("/proc") else {
        return 0;
    };
    let count = entries.flatten().filter(is_process_directory).count();
    u64::try_from(count).unwrap_or(0)
}

/// Returns true for an entry of `/proc` whose name is a process id.
fn is_process_directory(entry: &std::fs::DirEntry) -> bool {
    entry
        .file_name()
        .to_string_lossy()
        .bytes()
        .all(|byte| byte.is_ascii_digit())
}

/// Returns the UUID of the hardware. Only root can read it, so other users get `None`.
pub fn hardware_id() -> Option<String> {
    let id = read("/sys/class/dmi/id/product_uuid").trim().to_lowercase();
    if id.is_empty() { None } else { Some(id) }
}

/// Returns the virtualization system and the machine's role in it, such as `kvm` and `guest`. Both
/// are empty if no file shows a sign of virtualization.
pub fn virtualization() -> (String, String) {
    let cgroup = read("/proc/self/cgroup");
    let product = read("/sys/class/dmi/id/product_name") + &read("/sys/class/dmi/id/sys_vendor");
    let is_docker = Path::new("/.dockerenv").exists();
    let signs = [
        (is_docker || cgroup.contains("docker"), "docker"),
        (cgroup.contains("lxc"), "lxc"),
        (cgroup.contains("kubepods"), "docker"),
        (product.contains("KVM") || product.contains("QEMU"), "kvm"),
        (product.contains("VMware"), "vmware"),
        (product.contains("VirtualBox"), "vbox"),
        (product.contains("Xen"), "xen"),
        (read("/proc/cpuinfo").contains(" hypervisor"), "kvm"),
    ];
    match signs.iter().find(|(is_found, _)| *is_found) {
        Some((_, name)) => ((*name).to_owned(), "guest".to_owned()),
        None => (String::new(), String::new()),
    }
}

/// Returns the type of the file system that contains `path`. Among `mounts`, that is the one with
/// the longest mount point that is an ancestor of the path.
pub(super) fn file_system(mounts: &str, path: &Path) -> String {
    // For equal mount points, `max_by_key` returns the last. That is right, because a later mount
    // hides an earlier one.
    let longest = mounts
        .lines()
        .filter_map(parse_mount)
        .filter(|(mount_point, _)| path.starts_with(mount_point))
        .max_by_key(|(mount_point, _)| mount_point.len());
    longest.map(|(_, kind)| kind.to_owned()).unwrap_or_default()
}

/// Parses a line of `/proc/mounts` into the mount point and the type of the file system.
fn parse_mount(line: &str) -> Option<(String, &str)> {
    let mut words = line.split(' ').skip(1);
    // The first word was the device. A space in the mount point is written as `\040`.
    let mount_point = words.next()?.replace("\\040", " ");
    let kind = words.next()?;
    Some((mount_point, kind))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn the_file_system_is_that_of_the_longest_mount_point() {
        let mounts = "a / ext4 rw 0 0\nb /var xfs rw 0 0\nc /var/lib/my\\040data zfs rw 0 0\n";
        for (path, expected) in [
            ("/etc", "ext4"),
            ("/var/lib", "xfs"),
            ("/var/lib/my data/x", "zfs"),
            ("/variable", "ext4"),
        ] {
            assert_eq!(file_system(mounts, Path::new(path)), expected, "{path}");
        }
    }

    proptest! {
        #[test]
        fn any_text_is_read(text: String) {
            file_system(&text, Path::new("/var/lib"));
        }
    }
}
