//! The zip and tar files, the Debian package and the RPM.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::Result;

use super::{Release, VERSION, put, set_modes, tool};
use crate::workspace;

pub(super) fn archives(release: &Release<'_>) -> Result<()> {
    let folder = &release.work.join("archive");
    release.put_program(&folder.join("tribune"))?;
    put(&folder.join("LICENSES.txt"), release.licenses)?;
    set_modes(folder)?;
    let [zip, tar] = ["zip", "tar.gz"].map(|kind| release.file(kind).display().to_string());
    tool(folder, "zip", &["-qX", &zip, "tribune", "LICENSES.txt"])?;
    tool(
        folder,
        "tar",
        &[
            "--owner=0",
            "--group=0",
            "-czf",
            &tar,
            "tribune",
            "LICENSES.txt",
        ],
    )?;
    Ok(())
}

pub(super) fn deb(release: &Release<'_>) -> Result<()> {
    let root = &release.work.join("deb");
    install(
        release,
        root,
        Places {
            units: "lib/systemd/system",
            zsh: "vendor-completions",
        },
    )?;
    let size = tool(root, "du", &["-sk", "--apparent-size", "."])?;
    let control = fs::read_to_string(source("deb/control"))?
        .replace("{version}", VERSION)
        .replace("{architecture}", release.architecture.name)
        .replace("{kib}", size.split_whitespace().next().unwrap_or_default());
    put(&root.join("DEBIAN/control"), control)?;
    for file in ["conffiles", "postinst", "prerm"] {
        fs::copy(source("deb").join(file), root.join("DEBIAN").join(file))?;
    }
    set_modes(root)?;
    let out = release.out.to_string_lossy();
    tool(
        root,
        "dpkg-deb",
        &["--root-owner-group", "-Zgzip", "-z6", "--build", ".", &out],
    )
    .map(drop)
}

pub(super) fn rpm(release: &Release<'_>) -> Result<()> {
    let root = &release.work.join("rpm");
    install(
        release,
        root,
        Places {
            units: "usr/lib/systemd/system",
            zsh: "site-functions",
        },
    )?;
    set_modes(root)?;
    let words = [
        "-bb",
        &format!("--target={}", release.architecture.machine),
        &format!("--define=tribune_version {VERSION}"),
        &format!("--define=tribune_files {}", root.display()),
        &format!(
            "--define=_topdir {}",
            release.work.join("rpmbuild").display()
        ),
        &format!("--define=_rpmdir {}", release.out.display()),
        "--define=_rpmfilename %%{NAME}-%%{VERSION}-%%{RELEASE}.%%{ARCH}.rpm",
        "tribune.spec",
    ];
    tool(&source(""), "rpmbuild", &words).map(drop)
}

/// The folders in which distributions differ.
struct Places {
    units: &'static str,
    zsh: &'static str,
}

/// Writes the files of a package below `root`.
fn install(release: &Release<'_>, root: &Path, places: Places) -> Result<()> {
    let share = &root.join("usr/share");
    release.put_program(&root.join("usr/bin/tribune"))?;
    put(
        &root.join(places.units).join("tribune.service"),
        fs::read(source("tribune.service"))?,
    )?;
    put(
        &root.join("etc/tribune.d/tribune.hcl"),
        fs::read(source("tribune.hcl"))?,
    )?;
    put(&share.join("doc/tribune/copyright"), release.licenses)?;
    for (shell, path) in [
        ("bash", "bash-completion/completions/tribune"),
        ("fish", "fish/vendor_completions.d/tribune.fish"),
        ("zsh", &format!("zsh/{}/_tribune", places.zsh)),
    ] {
        put(
            &share.join(path),
            tool(share, release.native_program, &["completion", shell])?,
        )?;
    }
    tool(share, release.native_program, &["manual", "man/man1"])?;
    tool(share, "gzip", &["-9nr", "man"]).map(drop)
}

fn source(name: &str) -> PathBuf {
    workspace::root().join("packaging").join(name)
}
