//! Builds this simulator again, from a copy of the workspace that has the planted bugs.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::SystemTime;

use anyhow::{Context, Result, ensure};
use tribune_sim::planted::{BUGS, edited_files};

/// Returns the path of the program.
///
/// # Errors
/// If an edit does not fit the sources, or the copy does not compile.
pub fn build() -> Result<PathBuf> {
    build_with("sim", BUGS, "planted-bugs.txt")
}

/// The program of a crate with the edits of a list. As an example, it replaces no usual program.
pub fn build_with(name: &str, list: &'static str, file: &str) -> Result<PathBuf> {
    let example = format!("planted-{name}");
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
    let program = std::env::current_exe()?;
    let target = program.ancestors().nth(2).context("this program is not in cargo's folder")?;
    let copy = target.join(&example);
    if copy.exists() {
        fs::remove_dir_all(&copy)?;
    }
    fs::create_dir(&copy)?;
    for name in ["Cargo.toml", "Cargo.lock", "crates", "examples"] {
        copy_with_times(&root.join(name), &copy.join(name))?;
    }
    let listed_at = modified(&root.join("crates/sim").join(file))?;
    let rewrite = |file: &str, edit: &dyn Fn(String) -> String| {
        let path = copy.join(file);
        let text = edit(fs::read_to_string(&path)?);
        write(&path, text.as_bytes(), listed_at.max(modified(&path)?))
    };
    for (file, text) in edited_files(&root.join("crates"), list)? {
        rewrite(&format!("crates/{file}"), &|_| text.clone())?;
    }
    let section = format!("\n[[example]]\nname = \"{example}\"\npath = \"src/main.rs\"\n");
    rewrite(&format!("crates/{name}/Cargo.toml"), &|text| text + &section)?;
    // With another version, the copy's crates do not replace the real ones in the target folder.
    let version = concat!("\nversion = \"", env!("CARGO_PKG_VERSION"));
    rewrite("Cargo.toml", &|text| text.replacen(version, &format!("{version}+{example}"), 1))?;
    let mut cargo = cargo();
    cargo.args(["build", "--quiet", "--workspace", "--example", &example, "--target-dir"]);
    let status = cargo.arg(target).current_dir(&copy).status()?;
    ensure!(status.success(), "the sources do not compile with the edits of {file}");
    Ok(target.join("debug/examples").join(example))
}

/// Copies a file or a folder. Cargo builds again only what has a later time.
fn copy_with_times(from: &Path, to: &Path) -> Result<()> {
    if !from.is_dir() {
        return write(to, &fs::read(from)?, modified(from)?);
    }
    fs::create_dir(to)?;
    for entry in fs::read_dir(from)? {
        let name = entry?.file_name();
        copy_with_times(&from.join(&name), &to.join(&name))?;
    }
    Ok(())
}

fn write(path: &Path, bytes: &[u8], modified: SystemTime) -> Result<()> {
    fs::write(path, bytes)?;
    Ok(File::open(path)?.set_modified(modified)?)
}

fn modified(path: &Path) -> Result<SystemTime> {
    Ok(path.metadata()?.modified()?)
}

pub fn cargo() -> Command {
    let mut cargo = Command::new(env!("CARGO"));
    // Cargo's variables for this package must not reach the build.
    for (name, _) in std::env::vars() {
        if name.starts_with("CARGO_PKG_") || name.starts_with("CARGO_MANIFEST_") {
            cargo.env_remove(name);
        }
    }
    cargo
}
