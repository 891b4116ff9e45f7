//! Installs what the suites declare, below the target directory, and never into the system.
//! Suites with the same list of packages share one installation. The `from_` functions return the
//! directory with its programs.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result};

use crate::checksums::sha256;
use crate::workspace::{self, output};

/// The directory of all installations and logs.
pub fn root() -> PathBuf {
    workspace::target().join("programs")
}

/// Creates a virtual environment. It uses the system's pip, since its own would take seconds.
pub fn from_pypi(lists: &[PathBuf]) -> Result<PathBuf> {
    let wanted = lists
        .iter()
        .map(fs::read_to_string)
        .collect::<Result<String, _>>()?;
    let directory = shared("pypi", &wanted, |directory| {
        output(
            Command::new("python3")
                .args(["-m", "venv", "--without-pip"])
                .arg(directory),
        )?;
        let mut pip = Command::new("python3");
        pip.args(["-m", "pip", "--python"])
            .arg(directory.join("bin/python"));
        pip.args([
            "install",
            "--quiet",
            "--disable-pip-version-check",
            "--no-compile",
        ]);
        for list in lists {
            pip.arg("--requirement").arg(list);
        }
        output(&mut pip).map(drop)
    })?;
    Ok(directory.join("bin"))
}

pub fn from_conda(list: &Path) -> Result<PathBuf> {
    let directory = shared("conda", &fs::read_to_string(list)?, |directory| {
        let mut create = Command::new("micromamba");
        create
            .args([
                "create",
                "--yes",
                "--quiet",
                "--channel=conda-forge",
                "--file",
            ])
            .arg(list);
        output(create.arg("--prefix").arg(directory.join("env"))).map(drop)
    })?;
    Ok(directory.join("env/bin"))
}

/// Extracts packages without their dependencies. Installing them would start services.
pub fn from_debian(list: &Path) -> Result<PathBuf> {
    let wanted = fs::read_to_string(list)?;
    let directory = shared("debian", &wanted, |directory| {
        for line in wanted
            .lines()
            .filter(|line| !line.is_empty() && !line.starts_with('#'))
        {
            let (package, release) = line.split_once('/').context("expected PACKAGE/RELEASE")?;
            output(apt(release)?.args(["update", "--error-on=any"]))?;
            // Without the release, apt would ask for the version that this machine has installed.
            output(
                apt(release)?
                    .args(["download", line])
                    .current_dir(directory),
            )?;
            let extract = format!("dpkg --extract {package}_*.deb .");
            output(
                Command::new("sh")
                    .args(["-c", &extract])
                    .current_dir(directory),
            )?;
        }
        Ok(())
    })?;
    Ok(directory.join("usr/bin"))
}

/// `apt-get` for one release on this machine's mirror, with its own lists.
fn apt(release: &str) -> Result<Command> {
    let query = ["indextargets", "--no-release-info", "--format=$(REPO_URI)"];
    let sources = output(Command::new("apt-get").args(query))?;
    let mirror = sources.lines().find(|uri| uri.ends_with("/debian/"));
    let mirror = mirror.context("apt has no Debian mirror among its sources")?;
    let state = root().join("apt").join(release);
    fs::create_dir_all(state.join("lists/partial"))?;
    fs::write(
        state.join("sources.list"),
        format!("deb {mirror} {release} main\n"),
    )?;
    let mut apt = Command::new("apt-get");
    for (option, path) in [
        ("Dir::Etc::SourceList", state.join("sources.list")),
        ("Dir::Etc::SourceParts", PathBuf::from("/dev/null")),
        ("Dir::State::Lists", state.join("lists")),
        ("Dir::Cache", state),
    ] {
        apt.arg(format!("--option={option}={}", path.display()));
    }
    Ok(apt)
}

/// Runs a script in an empty directory, unless the same script has run there.
pub fn by_script(script: &Path, directory: &Path) -> Result<()> {
    fill(directory, &fs::read_to_string(script)?, || {
        output(Command::new(script).current_dir(directory)).map(drop)
    })
}

/// Copies the libraries of a Maven project to `jars`, and compiles its files to `classes`.
pub fn java(source: &Path, directory: &Path) -> Result<()> {
    let project = fs::read_to_string(source.join("pom.xml"))?;
    fill(directory, &project, || {
        fs::write(directory.join("pom.xml"), &project)?;
        let copy = [
            "-q",
            "-B",
            "dependency:copy-dependencies",
            "-DoutputDirectory=jars",
        ];
        output(Command::new("mvn").args(copy).current_dir(directory)).map(drop)
    })?;
    let compile = r#"javac -proc:none -cp 'jars/*' -d classes "$0"/*.java"#;
    output(
        Command::new("sh")
            .args(["-c", compile])
            .arg(source)
            .current_dir(directory),
    )
    .map(drop)
}

/// The directory that has the `wanted` packages of a registry.
fn shared(registry: &str, wanted: &str, make: impl FnOnce(&Path) -> Result<()>) -> Result<PathBuf> {
    let directory = root().join(format!("{registry}/{:.12}", sha256(wanted.as_bytes())));
    fill(&directory, wanted, || make(&directory))?;
    Ok(directory)
}

/// Empties and fills a directory, unless it has what is `wanted`.
fn fill(directory: &Path, wanted: &str, make: impl FnOnce() -> Result<()>) -> Result<()> {
    workspace::once(&directory.join("installed.txt"), wanted, || {
        workspace::empty_folder(directory)?;
        make()
    })
}
