//! Only `crates/libs/os` knows which operating system it runs on (ADR 37).
//! These rules read lines of Rust and of manifests, tests included. Comments may name anything.

use std::sync::LazyLock;

use regex::Regex;

use super::complaint::Complaint;
use super::layers::{Manifest, crate_of};
use super::source::{Source, expression};

/// The folder of `tribune-os` below `crates/`.
const SEAM: &str = "libs/os";

pub fn judge(files: &[Source]) -> Vec<Complaint> {
    let outside = files.iter().filter(|file| {
        // The workspace's manifest has the versions of all libraries.
        !file.path.starts_with("crates/libs/os/") && file.path != "Cargo.toml"
    });
    let mut complaints: Vec<Complaint> = outside.flat_map(system_specific_lines).collect();
    complaints.extend(crates_that_skip_the_seam(files));
    complaints
}

fn system_specific_lines(file: &Source) -> Vec<Complaint> {
    let is_exempt = |line: &str| {
        EXEMPT
            .iter()
            .any(|(path, text)| file.path.starts_with(path) && line.contains(text))
    };
    let instead = "put it into crates/libs/os, with a portable form";
    SYSTEM_SPECIFIC
        .lines(file)
        .into_iter()
        .filter(|(_, line)| !is_exempt(line))
        .map(|(number, line)| Complaint::new(&file.path, number + 1, line, instead))
        .collect()
}

/// Cargo starts a crate only after its dependencies, so on Windows none of these prints an error.
fn crates_that_skip_the_seam(files: &[Source]) -> Vec<Complaint> {
    let manifests = Manifest::all(files);
    let mut complaints = Vec::new();
    for manifest in manifests
        .values()
        .filter(|manifest| manifest.folder != SEAM)
    {
        if Manifest::reach(&manifest.imports, &manifests).contains(SEAM) {
            continue;
        }
        let do_tests_wait = Manifest::reach(&manifest.test_imports, &manifests).contains(SEAM);
        let is_inside = |file: &&Source| {
            crate_of(&file.path).is_some_and(|(folder, _)| folder == manifest.folder)
        };
        let first_use = files.iter().filter(is_inside).find_map(|file| {
            let (number, _) = *UNIX_ONLY.lines(file).first()?;
            let is_test = number >= file.own().count();
            (!is_test || !do_tests_wait).then_some((&file.path, number + 1))
        });
        complaints.extend(first_use.map(|(path, line)| {
            let found = format!("`{}` uses Unix, but not `tribune-os`", manifest.folder);
            let instead = "depend on it, so that a build on Windows stops with its one message";
            Complaint::new(path, line, found, instead)
        }));
    }
    complaints
}

struct Pattern {
    /// Every match contains one of these. Expressions are slow in a debug build.
    clues: &'static [&'static str],
    text: Regex,
}

impl Pattern {
    /// The lines of code that match, with their numbers, counted from zero.
    fn lines<'a>(&self, file: &'a Source) -> Vec<(usize, &'a str)> {
        let clues: Vec<_> = self
            .clues
            .iter()
            .filter(|clue| file.text.contains(**clue))
            .collect();
        if clues.is_empty() {
            return Vec::new();
        }
        let lines = file.text.lines().map(str::trim).enumerate();
        lines
            .filter(|(_, line)| !line.starts_with("//") && !line.starts_with("# "))
            .filter(|(_, line)| clues.iter().any(|clue| line.contains(**clue)))
            .filter(|(_, line)| self.text.is_match(line))
            .collect()
    }
}

static SYSTEM_SPECIFIC: LazyLock<Pattern> = LazyLock::new(|| Pattern {
    clues: &[
        "/proc", "/sys", "libc", "nix", "rustix", "os::", "target_", "windows)",
    ],
    text: expression(
        r"(?x)
          (?:^|[^\w./}]) /(?:proc|sys)\b
        | \b(?:libc|nix|rustix):: | \buse\ (?:libc|nix|rustix)\b
        | ^(?:libc|nix|rustix)(?:\.workspace)?\ =\  | dependencies\.(?:libc|nix|rustix)\]
        | \bos::(?:linux|android|macos|darwin|windows)\b
        | \btarget_(?:os|vendor|env|family)\b
        | \bcfg(?:!|_attr)?\((?:\w+\()*(?:unix|windows)\b",
    ),
});

static UNIX_ONLY: LazyLock<Pattern> = LazyLock::new(|| Pattern {
    clues: &["::unix", "::fd", "Unix"],
    text: expression(r"\b(?:os::(?:unix|fd)|signal::unix|Unix(?:Stream|Listener|Datagram))\b"),
});

/// The start of a path, and a string that its lines may contain.
const EXEMPT: &[(&str, &str)] = &[
    // The rule names what it forbids.
    ("crates/tools/xtask/src/tidy/seam.rs", ""),
    // An option for cargo that selects every target.
    (
        "crates/tools/xtask/src/tiers.rs",
        "target.'cfg(unix)'.runner",
    ),
    // The script runs in a container, which is Linux on a Mac too.
    ("crates/agent/checks/src/docker.rs", "process in /proc/"),
    ("crates/agent/checks/src/docker.rs", "${process#/proc/}"),
    // The test shows that `lock` works without this directory.
    (
        "crates/tribune/tests/cluster/locks/semaphore.rs",
        "mount -t tmpfs none /proc",
    ),
];
