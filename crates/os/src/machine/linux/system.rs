//! The machine's processes, its id, its virtual machine and its mounts.

use std::path::Path;

use crate::machine::readings::read;

/// In a container, this file may count from the start of the container.
pub fn uptime_s() -> u64 {
    let text = read("/proc/uptime");
    text.split(['.', ' '])
        .next()
        .and_then(|seconds| seconds.parse().ok())
        .unwrap_or(0)
}

pub fn process_count() -> u64 {
    let is_process = |entry: &std::fs::DirEntry| {
        entry
            .file_name()
            .to_string_lossy()
            .bytes()
            .all(|byte| byte.is_ascii_digit())
    };
    let count = std::fs::read_dir("/proc")
        .map_or(0, |entries| entries.flatten().filter(is_process).count());
    u64::try_from(count).unwrap_or(0)
}

/// The id of the hardware. Only root can read it.
pub fn hardware_id() -> Option<String> {
    Some(read("/sys/class/dmi/id/product_uuid").trim().to_lowercase()).filter(|id| !id.is_empty())
}

/// The virtualization system and the machine's role in it, as far as files show them.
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
        None => Default::default(),
    }
}

/// The kind of file system that a path is on: that of the longest mount point above it.
pub(super) fn file_system(mounts: &str, path: &Path) -> String {
    let mount = |line: &str| {
        let mut words = line.split(' ').skip(1);
        let point = words.next()?.replace("\\040", " ");
        let kind = words.next()?.to_owned();
        path.starts_with(&point).then_some((point.len(), kind))
    };
    // Of two mounts at one point, the later hides the earlier.
    let longest = mounts
        .lines()
        .filter_map(mount)
        .max_by_key(|(length, _)| *length);
    longest.map(|(_, kind)| kind).unwrap_or_default()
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
