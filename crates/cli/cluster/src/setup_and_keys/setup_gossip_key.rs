//! `setup -encrypt`: replaces the gossip key in the files that `setup` has written.

use std::path::PathBuf;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde::Deserialize;
use tribune_cli_base::{Failure, Parsed};

use super::setup::{CLIENTS, Folder};
use super::setup_files::{CONFIG, ClusterPlan, server_folder};
use super::setup_secrets::{self, Replacement};

/// The result of a change of the gossip key.
pub(super) struct KeyChange {
    /// The configuration files in which no key was found. They are unchanged.
    files_without_key: Vec<PathBuf>,
}

impl KeyChange {
    /// Tells the operator which files have the new key.
    pub(super) fn advice(&self) -> String {
        if self.files_without_key.is_empty() {
            return "All directories have the new gossip key.\n".to_owned();
        }
        let mut text = "Saved the new gossip key, but found no `encrypt` setting in these files.\n\
                        Replace the key by hand wherever these agents read it:\n"
            .to_owned();
        for file in &self.files_without_key {
            text += &format!("  {}\n", file.display());
        }
        text
    }
}

/// Writes the key from the `-encrypt` flag into `plan` and into the existing configuration files.
/// Returns `None` if there is no new key.
pub(super) fn replace(
    out: &Folder,
    plan: &mut ClusterPlan,
    flags: &Parsed,
) -> Result<Option<KeyChange>, Failure> {
    let Some(key) = flags.text("encrypt").filter(|key| *key != plan.gossip_key) else {
        return Ok(None);
    };
    let is_valid = STANDARD
        .decode(key)
        .is_ok_and(|bytes| [16, 32].contains(&bytes.len()));
    if !is_valid {
        return Err(Failure::text(
            "-encrypt needs 16 or 32 bytes in base64, as keygen prints",
        ));
    }

    let mut files_without_key = Vec::new();
    let server_folders = plan.servers.iter().map(|server| server_folder(server));
    for name in server_folders.chain([CLIENTS.to_owned()]) {
        let folder = out.subfolder(&name);
        if setup_secrets::replace(&folder, CONFIG, key, key_in_config)? == Replacement::NoSecret {
            files_without_key.push(folder.0.join(CONFIG));
        }
    }
    key.clone_into(&mut plan.gossip_key);
    Ok(Some(KeyChange { files_without_key }))
}

/// Returns `encrypt` from an agent's configuration.
fn key_in_config(text: &str) -> Option<String> {
    #[derive(Deserialize)]
    struct AgentConfig {
        encrypt: String,
    }

    setup_secrets::decode_config(text).map(|config: AgentConfig| config.encrypt)
}
