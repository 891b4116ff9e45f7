//! Finds out whether the program that the operator has named is Consul, and which version it is.

use std::io;
use std::path::{self, PathBuf};
use std::time::Duration;

use tokio::time::timeout;
use tribune_archive::ConsulVersion;
use tribune_cli_base::{Failure, failed};

use super::workspace::Workspace;

const VERSION_TIME_MAX: Duration = Duration::from_secs(20);
const LOG: &str = "version";

pub(super) struct ConsulProgram {
    /// An absolute path, or a name to look up in `PATH`.
    pub path: PathBuf,
    /// The full version, such as `1.8.7`.
    pub version: String,
    pub release: ConsulVersion,
}

impl ConsulProgram {
    pub async fn identify(name: &str, workspace: &Workspace) -> Result<ConsulProgram, Failure> {
        let cannot_run = failed(format!("Cannot run `{name} version`"));
        // The program runs in another directory, where a relative path would not work.
        let path = if name.contains('/') {
            path::absolute(name).map_err(&cannot_run)?
        } else {
            PathBuf::from(name)
        };
        let asked = async {
            let mut command = workspace.command(&path, LOG)?;
            timeout(VERSION_TIME_MAX, command.arg("version").status())
                .await
                .map_err(|_| io::Error::other("it does not exit"))?
        };
        asked.await.map_err(&cannot_run)?;

        let output = workspace.log(LOG);
        let version = output
            .lines()
            .find_map(|line| line.strip_prefix("Consul v"))
            .unwrap_or_default()
            .trim();
        let Some(release) = ConsulVersion::of(version) else {
            return Err(Failure::multiline(format!(
                "{name:?} is not Consul. Its `version` command prints:\n{}",
                workspace.quote_log(LOG)
            )));
        };
        if version.contains("+ent") {
            return Err(Failure::text("Consul Enterprise cannot move"));
        }
        if release < ConsulVersion::OLDEST {
            return Err(Failure::text(format!(
                "Consul {version} cannot move. Upgrade it to 1.8 or later"
            )));
        }
        Ok(ConsulProgram {
            path,
            version: version.to_owned(),
            release,
        })
    }
}
