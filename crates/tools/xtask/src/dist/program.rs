//! Builds the programs of the packages. With training, the one for this machine is built twice:
//! first with counters, which the benchmarks fill, and then optimised for the counts (ADR 19).

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context, Result, ensure};

use super::{Architecture, tool};
use crate::{parallel, workspace};

/// The first glibc that resolves names without loading a module.
const GLIBC_MIN: (u32, u32) = (2, 34);

/// The runs of the benchmarks that fill the counters. Code that they do not reach is made small
/// instead of fast. Cases with long loops are small, or their counts would hide the others.
const TRAINING: [&[&str]; 2] = [
    &[
        "--rounds=1",
        "--seconds=3",
        "--only=kv-put,kv-get,kv-list,health,register,dns,acl,tls,watch,balancer-alone",
    ],
    &[
        "--smoke",
        "--only=startup,memory,feed-readers,checks,backup,views,mixed",
    ],
];

/// The programs in the order of the architectures. They are built side by side, and the others
/// give way to the one that is trained.
pub fn build_all(architectures: &[Architecture], trains: bool) -> Result<Vec<PathBuf>> {
    ensure!(
        glibc_version()? >= GLIBC_MIN,
        "the build needs glibc 2.34 or later, as in Debian 12"
    );
    let build = |architecture: &Architecture| {
        let folder = workspace::target().join(format!("dist-{}", architecture.name));
        match (trains, architecture.is_native()) {
            (false, _) => compile(*architecture, &folder, &[]),
            (true, true) => with_profile(*architecture, &folder),
            (true, false) => parallel::in_background(|| compile(*architecture, &folder, &[])),
        }
    };
    parallel::map(architectures, architectures.len(), build)
        .into_iter()
        .collect()
}

fn with_profile(architecture: Architecture, folder: &Path) -> Result<PathBuf> {
    // The counters are added before the link-time optimisation, so this build does without it.
    // Another profile would not do: it gives the functions other names.
    let counting = ["profile-generate", "lto=off", "linker-plugin-lto=no"];
    let profile = train(
        &compile(architecture, folder, &counting)?,
        &folder.join("counts"),
    )?;
    compile(
        architecture,
        folder,
        &[&format!("profile-use={}", profile.display())],
    )
}

/// The tool that merges the counts. It must have the version of the compiler's LLVM.
pub fn merge_tool() -> Result<PathBuf> {
    if let Some(path) = std::env::var_os("LLVM_PROFDATA") {
        return Ok(path.into());
    }
    let library = tool(&workspace::root(), "rustc", &["--print=target-libdir"])?;
    Ok(Path::new(library.trim())
        .with_file_name("bin")
        .join("llvm-profdata"))
}

pub fn glibc_version() -> Result<(u32, u32)> {
    let text = tool(&workspace::root(), "getconf", &["GNU_LIBC_VERSION"])?;
    let mut numbers = text
        .split([' ', '.', '\n'])
        .filter_map(|word| word.parse().ok());
    numbers
        .next()
        .zip(numbers.next())
        .context("cannot read the version of glibc")
}

fn compile(architecture: Architecture, folder: &Path, options: &[&str]) -> Result<PathBuf> {
    let target = architecture.target();
    let mut build = workspace::cargo();
    build.args([
        "build",
        "--quiet",
        "--locked",
        "--release",
        "--target",
        &target,
    ]);
    build
        .args(["--package=tribune", "--target-dir"])
        .arg(folder);
    // This form of the flags allows a space in a path.
    let options = ["target-feature=+crt-static"].iter().chain(options);
    let flags: Vec<&str> = options.flat_map(|option| ["-C", option]).collect();
    build.env("CARGO_ENCODED_RUSTFLAGS", flags.join("\x1f"));
    if !architecture.is_native() {
        build.arg(format!(
            "--config=target.{target}.linker='{}'",
            architecture.compiler()
        ));
    }
    workspace::step(&format!("build for {}", architecture.name), &mut build)?;
    Ok(folder.join(target).join("release/tribune"))
}

/// Runs the benchmarks against a program with counters, and returns the file with the counts.
fn train(program: &Path, folder: &Path) -> Result<PathBuf> {
    let bench = workspace::program("tribune-bench")?;
    let raw = folder.join("raw");
    workspace::empty_folder(&raw)?;
    for arguments in TRAINING {
        let mut run = Command::new(&bench);
        run.arg("run")
            .args(arguments)
            .arg("--program")
            .arg(program)
            .stdout(Stdio::null());
        // With %m, all processes add their counts to one file.
        workspace::step(
            "train",
            run.env("LLVM_PROFILE_FILE", raw.join("%m.profraw")),
        )?;
    }
    let profile = folder.join("all.profdata");
    workspace::output(
        Command::new(merge_tool()?)
            .args(["merge", "-o"])
            .args([&profile, &raw]),
    )?;
    Ok(profile)
}
