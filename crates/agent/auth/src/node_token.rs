//! The node's own ACL token, whose secret a client agent makes up if `auto_encrypt.token` is set.
//!
//! A token is good for one node name, so the agent keeps one secret for each name that it has had.
//! Under a new name, it asks for a token like any new machine, and so can take only a free name.
//! Invariant: a secret is on disk before any server learns it, and is never replaced.

use std::io;
use std::path::Path;

use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use tribune_config::RuntimeConfig;
use tribune_disk::private_file;
use tribune_state::Caller;

use crate::agent_tokens::{has_auto_encrypt, new_id, read_text};

/// The file in the data directory with the secret for the agent's first name. The file for a later
/// name has that name as its extension.
pub const NODE_TOKEN_FILE: &str = "node-token";
/// The file in the data directory that holds the agent's first name, in lower case.
const FIRST_NAME_FILE: &str = "node-token-name";

#[derive(Debug, Default)]
pub(crate) struct NodeToken {
    /// Anonymous if the agent has no token of this kind.
    pub caller: Caller,
    pub is_for_first_name: bool,
}

impl NodeToken {
    /// Reads the token for the node's name, and generates it if there is none yet.
    pub fn open(config: &RuntimeConfig) -> io::Result<NodeToken> {
        let setup_token = config.settings.get::<String>("auto_encrypt.token");
        match &config.role.data_dir {
            Some(data_dir) if !setup_token.is_empty() && has_auto_encrypt(config) => {
                NodeToken::of_name(data_dir, &config.node.name)
            }
            _ => Ok(NodeToken::default()),
        }
    }

    fn of_name(data_dir: &Path, node: &str) -> io::Result<NodeToken> {
        let node = node.to_lowercase();
        let first_name = read_or_create(&data_dir.join(FIRST_NAME_FILE), || node.clone())?;
        let is_for_first_name = first_name == node.trim();
        let mut file = data_dir.join(NODE_TOKEN_FILE);
        if !is_for_first_name {
            file.set_extension(utf8_percent_encode(&node, NON_ALPHANUMERIC).to_string());
        }
        Ok(NodeToken {
            caller: read_or_create(&file, new_id)?.as_str().into(),
            is_for_first_name,
        })
    }
}

fn read_or_create(file: &Path, create: impl FnOnce() -> String) -> io::Result<String> {
    let saved = read_text(file)
        .map_err(|error| io::Error::other(format!("cannot read {file:?}: {error}")))?;
    let content = match saved {
        Some(content) => content,
        None => {
            let content = create();
            private_file::write(file, content.as_bytes())?;
            content
        }
    };
    Ok(content.trim().to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_name_has_its_own_secret_and_gets_it_back() {
        let dir = tempfile::tempdir().unwrap();
        let secret_of = |node| NodeToken::of_name(dir.path(), node).unwrap().caller;
        let first = secret_of("web1");
        let second = secret_of("../shop.example");
        assert_ne!(first, second);
        assert_eq!(secret_of("WEB1"), first);
        assert_eq!(secret_of("../shop.example"), second);
    }

    #[test]
    fn the_secret_of_an_earlier_version_belongs_to_the_current_name() {
        let dir = tempfile::tempdir().unwrap();
        std::fs::write(dir.path().join(NODE_TOKEN_FILE), "secret\n").unwrap();
        let token = NodeToken::of_name(dir.path(), "web1").unwrap();
        assert_eq!(token.caller, Caller::from("secret"));
    }
}
