//! The parts of the program with their licences: as a list for tools, and as texts for people.
//!
//! Source: the specification CycloneDX 1.5.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::PathBuf;

use anyhow::Result;
use serde::Deserialize;
use serde_json::{Value, json};

use super::program::glibc_version;
use super::{Architecture, VERSION, files, tool};
use crate::workspace;

const UI_PACKAGES: &str = "ui/package-lock.json";

/// A crate, as `cargo metadata` describes it, or a library of the UI or the system.
#[derive(Deserialize)]
struct Part {
    name: String,
    version: String,
    /// None if the crate only names a file.
    license: Option<String>,
    manifest_path: Option<PathBuf>,
}

impl Part {
    fn license(&self) -> &str {
        self.license.as_deref().unwrap_or("LicenseRef-see-its-text")
    }
}

pub(super) struct Parts(Vec<Part>);

impl Parts {
    pub fn find(architectures: &[Architecture]) -> Result<Parts> {
        let mut tree = workspace::cargo();
        let mut metadata = workspace::cargo();
        tree.args([
            "tree",
            "--package=tribune",
            "--edges=normal",
            "--prefix=none",
        ]);
        metadata.args(["metadata", "--format-version=1"]);
        for target in architectures
            .iter()
            .map(|architecture| architecture.target())
        {
            tree.args(["--target", &target]);
            metadata.args(["--filter-platform", &target]);
        }
        let tree = workspace::output(&mut tree)?;
        let linked: BTreeSet<_> = tree
            .lines()
            .filter_map(|line| line.split(" (").next())
            .collect();
        let mut metadata: Value = serde_json::from_str(&workspace::output(&mut metadata)?)?;
        let mut parts: Vec<Part> = serde_json::from_value(metadata["packages"].take())?;
        parts.retain(|part| linked.contains(format!("{} v{}", part.name, part.version).as_str()));
        let (major, minor) = glibc_version()?;
        let gcc = tool(&workspace::root(), "cc", &["-dumpfullversion"])?;
        let roots = tool(
            &workspace::root(),
            "dpkg-query",
            &["-Wf", "${Version}", "ca-certificates"],
        )?;
        for (name, version, license) in [
            (
                "rust-std",
                env!("CARGO_PKG_RUST_VERSION"),
                "MIT OR Apache-2.0",
            ),
            ("glibc", &format!("{major}.{minor}"), "LGPL-2.1-or-later"),
            (
                "libgcc",
                gcc.trim(),
                "GPL-3.0-or-later WITH GCC-exception-3.1",
            ),
            // Only the container image has them.
            ("ca-certificates", roots.trim(), "MPL-2.0"),
        ] {
            let [name, version, license] = [name, version, license].map(str::to_owned);
            parts.push(Part {
                name,
                version,
                license: Some(license),
                manifest_path: None,
            });
        }
        parts.extend(of_ui()?);
        Ok(Parts(parts))
    }

    pub fn sbom(&self) -> Value {
        let component = |part @ Part {
                             name,
                             version,
                             manifest_path,
                             ..
                         }: &Part| {
            let source = match manifest_path {
                Some(path) if path.ends_with(UI_PACKAGES) => "npm",
                Some(_) => "cargo",
                None => "generic",
            };
            // Old crates write a slash between their licences.
            let choices: Vec<_> = part.license().split('/').map(str::trim).collect();
            json!({
                "type": "library",
                "name": name,
                "version": version,
                "purl": format!("pkg:{source}/{}@{version}", name.replace('@', "%40")),
                "licenses": [{ "expression": choices.join(" OR ") }],
            })
        };
        let program = json!({ "type": "application", "name": "tribune", "version": VERSION });
        json!({
            "bomFormat": "CycloneDX",
            "specVersion": "1.5",
            "version": 1,
            "metadata": { "component": program },
            "components": self.0.iter().map(component).collect::<Value>(),
        })
    }

    /// Our notice, the list of parts, and each different text with the parts that have it.
    pub fn texts(&self) -> Result<String> {
        let mut all = fs::read_to_string(workspace::root().join("NOTICE"))? + "\n";
        let lgpl = fs::read_to_string("/usr/share/common-licenses/LGPL-2.1")?;
        let mut texts = BTreeMap::from([(lgpl, vec!["glibc"])]);
        for part in &self.0 {
            all += &format!("{} {}: {}\n", part.name, part.version, part.license());
            let folder = match &part.manifest_path {
                _ if part.name == "tribune" => workspace::root(),
                Some(path) if path.ends_with(UI_PACKAGES) => path.with_file_name("vendor"),
                Some(manifest) => manifest.with_file_name(""),
                None => continue,
            };
            for path in files(&folder)?.iter().filter(|path| path.is_file()) {
                let name = path.strip_prefix(&folder)?.to_string_lossy().to_uppercase();
                if ["LICEN", "COPY", "NOTICE"]
                    .iter()
                    .any(|start| name.starts_with(start))
                {
                    texts
                        .entry(fs::read_to_string(path)?)
                        .or_default()
                        .push(&part.name);
                }
            }
        }
        all.extend(
            texts
                .iter()
                .map(|(text, names)| format!("\n===== {}\n\n{text}", names.join(", "))),
        );
        Ok(all)
    }
}

/// The libraries in ui/vendor.
fn of_ui() -> Result<Vec<Part>> {
    let path = workspace::root().join(UI_PACKAGES);
    let lock: Value = serde_json::from_str(&fs::read_to_string(&path)?)?;
    let packages = lock["packages"].as_object().into_iter().flatten();
    let shipped = packages.filter(|(_, package)| package["dev"] != true);
    let part = |(folder, package): (&String, &Value)| {
        Some(Part {
            name: folder.strip_prefix("node_modules/")?.to_owned(),
            version: package["version"].as_str()?.to_owned(),
            license: Some(package["license"].as_str()?.to_owned()),
            manifest_path: Some(path.clone()),
        })
    };
    Ok(shipped.filter_map(part).collect())
}
