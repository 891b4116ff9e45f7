//! Writes everything that users download. The files in `packaging/` describe the packages, and the
//! usual tool of each format packs them.

mod image;
mod licenses;
mod packages;
mod program;

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};
use clap::Args;

use crate::checksums::sha256;
use crate::workspace;

const VERSION: &str = env!("CARGO_PKG_VERSION");

#[derive(Args)]
pub struct Options {
    /// Only for the processor of this machine; implies --train
    #[arg(long)]
    native: bool,
    /// Optimise the program for this processor with a profile of the benchmarks, in a second build
    #[arg(long, conflicts_with = "program")]
    train: bool,
    /// Pack this program of this machine, instead of building one
    #[arg(long)]
    program: Option<PathBuf>,
}

/// A processor, by its names.
#[derive(Clone, Copy)]
struct Architecture {
    /// In Debian and in containers.
    name: &'static str,
    /// In Linux, RPM and Rust.
    machine: &'static str,
}

const ARCHITECTURES: [Architecture; 2] = [
    Architecture {
        name: "amd64",
        machine: "x86_64",
    },
    Architecture {
        name: "arm64",
        machine: "aarch64",
    },
];

impl Architecture {
    fn is_native(self) -> bool {
        self.machine == std::env::consts::ARCH
    }

    fn target(self) -> String {
        format!("{}-unknown-linux-gnu", self.machine)
    }

    fn compiler(self) -> String {
        if self.is_native() {
            "cc".to_owned()
        } else {
            format!("{}-linux-gnu-gcc", self.machine)
        }
    }
}

/// What the packages of one architecture are made of.
struct Release<'a> {
    architecture: Architecture,
    program: &'a Path,
    /// One that runs on this machine. It writes the manual and the completions.
    native_program: &'a Path,
    licenses: &'a str,
    /// An empty folder.
    work: PathBuf,
    out: &'a Path,
}

impl Release<'_> {
    fn file(&self, extension: &str) -> PathBuf {
        self.out.join(format!(
            "tribune_{VERSION}_linux_{}.{extension}",
            self.architecture.name
        ))
    }

    fn put_program(&self, path: &Path) -> Result<()> {
        put(path, fs::read(self.program)?)?;
        Ok(fs::set_permissions(
            path,
            fs::Permissions::from_mode(0o755),
        )?)
    }
}

pub fn run(options: &Options) -> Result<()> {
    let mut architectures = ARCHITECTURES.to_vec();
    architectures.sort_by_key(|architecture| !architecture.is_native());
    if options.native || options.program.is_some() {
        architectures.truncate(1);
    }
    let trains = (options.train || options.native) && options.program.is_none();
    check_tools(&architectures, trains)?;
    let programs = match &options.program {
        Some(program) => {
            // The completions are for the name of the file.
            ensure!(
                program.ends_with("tribune"),
                "the program must have the name tribune"
            );
            vec![std::path::absolute(program)?]
        }
        None => program::build_all(&architectures, trains)?,
    };
    let out = &workspace::root().join("dist");
    workspace::empty_folder(out)?;
    let parts = licenses::Parts::find(&architectures)?;
    fs::write(
        out.join(format!("tribune_{VERSION}.cdx.json")),
        format!("{:#}\n", parts.sbom()),
    )?;
    let licenses = &parts.texts()?;
    let native_program = &programs[0];
    for (architecture, program) in architectures.into_iter().zip(&programs) {
        let work = std::path::absolute(workspace::target().join("packaging"))?;
        workspace::empty_folder(&work)?;
        let release = Release {
            architecture,
            program,
            native_program,
            licenses,
            work,
            out,
        };
        packages::archives(&release)?;
        packages::deb(&release)?;
        packages::rpm(&release)?;
        image::write(&release)?;
    }
    let mut sums = String::new();
    for file in files(out)? {
        sums += &format!(
            "{}  {}\n",
            sha256(&fs::read(&file)?),
            file.strip_prefix(out)?.display()
        );
    }
    print!("{sums}");
    Ok(fs::write(out.join("SHA256SUMS"), sums)?)
}

/// Names all that this machine lacks, before the long build.
fn check_tools(architectures: &[Architecture], trains: bool) -> Result<()> {
    let lacks = |tool: &str| Command::new(tool).arg("--version").output().is_err();
    let tools = [("zip", "zip"), ("dpkg-deb", "dpkg"), ("rpmbuild", "rpm")];
    let tools = tools.into_iter().filter(|(tool, _)| lacks(tool));
    let mut missing: Vec<_> = tools
        .map(|(_, package)| format!("apt install {package}"))
        .collect();
    if trains && !program::merge_tool()?.exists() {
        missing.push("rustup component add llvm-tools".to_owned());
    }
    for architecture in architectures {
        let target = architecture.target();
        let library = tool(
            &workspace::root(),
            "rustc",
            &["--print=target-libdir", "--target", &target],
        )?;
        if !Path::new(library.trim()).exists() {
            missing.push(format!("rustup target add {target}"));
        }
        if lacks(&architecture.compiler()) {
            missing.push(format!(
                "apt install crossbuild-essential-{}",
                architecture.name
            ));
        }
    }
    ensure!(
        missing.is_empty(),
        "tools are missing; on Debian, run:\n  {}",
        missing.join("\n  ")
    );
    Ok(())
}

/// Runs a tool in a folder, and returns its output.
fn tool(folder: &Path, program: impl AsRef<Path>, words: &[&str]) -> Result<String> {
    workspace::output(
        Command::new(program.as_ref())
            .args(words)
            .current_dir(folder),
    )
}

/// Gives the files of a folder their usual modes, whatever the umask is.
fn set_modes(folder: &Path) -> Result<()> {
    tool(folder, "chmod", &["-R", "u=rwX,go=rX,g-s", "."]).map(drop)
}

/// Writes a file, and its folders.
fn put(path: &Path, content: impl AsRef<[u8]>) -> Result<()> {
    fs::create_dir_all(path.parent().context("no folder")?)?;
    fs::write(path, content).with_context(|| path.display().to_string())
}

/// The paths in a folder, in order.
fn files(folder: &Path) -> Result<Vec<PathBuf>> {
    let entries = fs::read_dir(folder).with_context(|| folder.display().to_string())?;
    let mut paths = entries
        .map(|entry| Ok(entry?.path()))
        .collect::<Result<Vec<_>>>()?;
    paths.sort();
    Ok(paths)
}
