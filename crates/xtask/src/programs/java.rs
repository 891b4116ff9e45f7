//! Short test programs in Java that use libraries from Maven Central.

use std::fs;
use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result};

use super::stage::Absent;
use crate::workspace;

/// What to fetch and compile.
pub struct JavaProgram {
    /// The Maven project with the libraries and their versions.
    pub project: &'static str,
    pub class: &'static str,
    pub source: &'static str,
}

impl JavaProgram {
    /// Fetches and compiles everything, unless that is done already.
    pub fn prepare(&self, folder: &Path) -> Result<()> {
        workspace::output(Command::new("javac").arg("-version")).context(Absent)?;
        workspace::once(&folder.join("fetched.xml"), self.project, || {
            workspace::empty_folder(&folder.join("jars"))?;
            fs::write(folder.join("pom.xml"), self.project)?;
            let mut maven = Command::new("mvn");
            maven.current_dir(folder).args(["-q", "-B", "dependency:copy-dependencies"]);
            workspace::output(maven.arg("-DoutputDirectory=jars")).context(Absent).map(drop)
        })?;
        let source = format!("{}.java", self.class);
        fs::write(folder.join(&source), self.source)?;
        let mut javac = Command::new("javac");
        javac.current_dir(folder).args(["-proc:none", "-cp", "jars/*", "-d", "classes", &source]);
        workspace::output(&mut javac).map(drop)
    }

    /// The command that starts it.
    pub fn command(&self, folder: &Path) -> Command {
        let mut java = Command::new("java");
        // It runs for seconds only: without the optimising compiler it starts in half the time.
        java.current_dir(folder).arg("-XX:TieredStopAtLevel=1");
        java.args(["-cp", "classes:jars/*", self.class]);
        java
    }
}
