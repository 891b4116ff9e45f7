//! Finds the workspace and starts its programs. It has no code for single tasks.

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Instant;

use anyhow::{Context, Result, bail};

/// The folder that holds the workspace's Cargo.toml. Cargo passes this package's folder at run
/// time, which is right even if two checkouts share one target folder.
pub fn root() -> PathBuf {
    let package = std::env::var_os("CARGO_MANIFEST_DIR")
        .map_or_else(|| PathBuf::from(env!("CARGO_MANIFEST_DIR")), PathBuf::from);
    package
        .ancestors()
        .nth(3)
        .map_or_else(|| package.clone(), Path::to_path_buf)
}

/// The folder of cargo's output.
pub fn target() -> PathBuf {
    let given = std::env::var_os("CARGO_TARGET_DIR").map(std::path::absolute);
    given
        .and_then(Result::ok)
        .unwrap_or_else(|| root().join("target"))
}

/// The workspace or a copy of it, and the folder of its builds.
pub struct Tree {
    pub root: PathBuf,
    pub target: PathBuf,
}

impl Tree {
    pub fn own() -> Self {
        Self {
            root: root(),
            target: target(),
        }
    }

    pub fn cargo(&self) -> Command {
        let mut cargo = cargo();
        cargo
            .current_dir(&self.root)
            .env("CARGO_TARGET_DIR", &self.target);
        cargo
    }
}

/// The files that git knows or would add, relative to the root.
pub fn files() -> Result<Vec<String>> {
    let listed = git(&[
        "ls-files",
        "-z",
        "--cached",
        "--others",
        "--exclude-standard",
    ])?;
    // git still lists a deleted file until the commit.
    let files = listed
        .split_terminator('\0')
        .filter(|path| root().join(path).is_file());
    Ok(files.map(str::to_owned).collect())
}

/// What git prints in the workspace.
pub fn git(arguments: &[&str]) -> Result<String> {
    output(Command::new("git").current_dir(root()).args(arguments))
}

/// Builds a program of the workspace and returns its path.
///
/// It names no package: a package alone needs fewer features of the libraries, so that cargo would
/// build them again.
pub fn program(name: &str) -> Result<PathBuf> {
    step(
        &format!("build {name}"),
        cargo().args(["build", "--quiet", "--bin", name]),
    )?;
    Ok(target().join("debug").join(name))
}

/// The program to test: the given one, or that of the workspace.
pub fn program_or(path: Option<&Path>) -> Result<PathBuf> {
    path.map_or_else(|| program("tribune"), |path| Ok(std::path::absolute(path)?))
}

/// The cargo that runs this program.
pub fn cargo() -> Command {
    let program = std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into());
    let mut command = Command::new(program);
    command.current_dir(root());
    // Cargo's variables for this package must not reach other builds.
    for (name, _) in std::env::vars() {
        if name.starts_with("CARGO_PKG_") || name.starts_with("CARGO_MANIFEST_") {
            command.env_remove(name);
        }
    }
    command
}

/// Runs a step with its output visible, and prints how long it took.
pub fn step(name: &str, command: &mut Command) -> Result<()> {
    println!("== {name}");
    let started = Instant::now();
    let status = command
        .status()
        .with_context(|| format!("{name}: cannot start"))?;
    println!("== {name}: {:.1} s", started.elapsed().as_secs_f64());
    if !status.success() {
        bail!("{name} failed ({status})");
    }
    Ok(())
}

/// Runs a command and returns its output, or an error with its error output.
pub fn output(command: &mut Command) -> Result<String> {
    let program = command.get_program().display().to_string();
    let done = command
        .stdin(Stdio::null())
        .output()
        .with_context(|| format!("start {program}"))?;
    if !done.status.success() {
        bail!(
            "{program}: {}: {}",
            done.status,
            String::from_utf8_lossy(&done.stderr).trim()
        );
    }
    String::from_utf8(done.stdout).context("output is not text")
}

/// Makes something, unless a file records that it exists already.
pub fn once(stamp: &Path, wanted: &str, make: impl FnOnce() -> Result<()>) -> Result<()> {
    if !std::fs::read_to_string(stamp).is_ok_and(|made| made == wanted) {
        make()?;
        std::fs::write(stamp, wanted)?;
    }
    Ok(())
}

/// Makes an empty folder.
pub fn empty_folder(folder: &Path) -> Result<()> {
    if folder.exists() {
        std::fs::remove_dir_all(folder).with_context(|| folder.display().to_string())?;
    }
    Ok(std::fs::create_dir_all(folder)?)
}

/// Copies a folder without permissions: files of packages are often read-only, and the copy must be
/// removable.
pub fn copy_folder(from: &Path, to: &Path) -> Result<()> {
    std::fs::create_dir_all(to)?;
    for entry in std::fs::read_dir(from).with_context(|| from.display().to_string())? {
        let entry = entry?;
        let target = to.join(entry.file_name());
        if entry.file_type()?.is_dir() {
            copy_folder(&entry.path(), &target)?;
        } else {
            std::fs::write(&target, std::fs::read(entry.path())?)?;
        }
    }
    Ok(())
}
