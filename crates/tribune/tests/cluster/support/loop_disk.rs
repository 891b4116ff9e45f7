//! A real ext4 file system on a loop device that can lose power, freeze or become full. Needs root.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};

use anyhow::Context as _;
use tribune_os::inspect::{allocate, shut_down_file_system};
use tribune_testkit::wait_until;

/// The steps in which a disk is filled, so that less than the last one is left.
const FILL_BYTES: [u64; 3] = [16 << 20, 1 << 20, 4 << 10];

pub struct LoopDisk {
    image: PathBuf,
    pub mount: PathBuf,
    is_frozen: AtomicBool,
}

impl LoopDisk {
    /// A new disk with its files in a directory. None if this system has no loop devices, or no
    /// `mkfs.ext4`.
    pub fn make(base: &Path, mib: u64) -> Option<LoopDisk> {
        let image = base.join("disk.img");
        let mount = base.join("mount");
        let disk = LoopDisk {
            image,
            mount,
            is_frozen: AtomicBool::new(false),
        };
        std::fs::create_dir_all(base).ok()?;
        File::create(&disk.image).ok()?.set_len(mib << 20).ok()?;
        run("mkfs.ext4", &["-q", "-F", &disk.image.to_string_lossy()])?;
        disk.mount()?;
        Some(disk)
    }

    pub fn mount(&self) -> Option<()> {
        std::fs::create_dir_all(&self.mount).ok()?;
        run(
            "mount",
            &[
                "-o",
                "loop",
                &self.image.to_string_lossy(),
                &self.mount.to_string_lossy(),
            ],
        )
    }

    pub fn unmount(&self) -> Option<()> {
        // The child of another test holds the files that were open at its fork, until its exec.
        let unmount = || run("umount", &[&self.mount.to_string_lossy()]).context("it is busy");
        wait_until("the disk is unmounted", unmount).ok()?;
        // A mount namespace of another test may hold a copy, and the next mount would then get the
        // same dead file system. Removing the directory detaches all copies: mount_namespaces(7).
        std::fs::remove_dir(&self.mount).ok()
    }

    /// Cuts the power. The disk must be unmounted and mounted again.
    pub fn cut(&self) {
        let directory = File::open(&self.mount).expect("the mount");
        shut_down_file_system(&directory).expect("the file system ends");
    }

    /// Lets all writes and syncs wait until [`LoopDisk::thaw`].
    pub fn freeze(&self) {
        run("fsfreeze", &["--freeze", &self.mount.to_string_lossy()]).expect("the disk freezes");
        self.is_frozen.store(true, Ordering::Relaxed);
    }

    /// Ends [`LoopDisk::freeze`], if the disk is frozen.
    pub fn thaw(&self) {
        if self.is_frozen.swap(false, Ordering::Relaxed) {
            run("fsfreeze", &["--unfreeze", &self.mount.to_string_lossy()]);
        }
    }

    /// Uses all space, until [`LoopDisk::free`].
    pub fn fill(&self) {
        let file = File::create(self.mount.join(FILLER)).expect("a file");
        let mut bytes = 0;
        for step in FILL_BYTES {
            while allocate(&file, bytes..bytes + step).is_ok() {
                bytes += step;
            }
        }
    }

    pub fn free(&self) {
        std::fs::remove_file(self.mount.join(FILLER)).expect("removed");
    }
}

impl Drop for LoopDisk {
    fn drop(&mut self) {
        let _ = run("umount", &["--lazy", &self.mount.to_string_lossy()]);
        let _ = std::fs::remove_dir(&self.mount);
    }
}

/// Runs a program of the system. None if it fails or is missing.
pub fn run(program: &str, args: &[&str]) -> Option<()> {
    let status = Command::new(program).args(args).status().ok()?;
    status.success().then_some(())
}

/// The file that fills a disk.
const FILLER: &str = "filler";
