//! The hidden file in which a `sync` block records its keys, so that it never deletes a file that
//! it did not write, and notices when a cluster has lost the keys.
//!
//! For a directory, the file contains the prefix, the names, and a line of JSON that earlier
//! versions skip. For a template it is a single comment line, since a program may read every file
//! next to its own.

use std::collections::BTreeMap;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use tribune_agent_core::file_sync::HeldKeys;
use tribune_ordering::CollectOrdered as _;

use super::permissions::FileAccess;
use super::{Changes, Folder, FolderError, RESERVED, check_names};

const PREFIX_BYTES_SHOWN: usize = 200;
/// The maximum number of files whose mode and owner are remembered, so that a deleted file gets
/// them back if it is created again. This equals the number of keys that one bulk KV write (a push)
/// can delete.
const PRIVATE_MAX: usize = tribune_api::push::PUSH_KEYS_MAX;

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Ledger {
    prefix: String,
    pub keys: HeldKeys,
    private: BTreeMap<String, FileAccess>,
}

impl Ledger {
    pub fn name(folder: &Folder) -> String {
        format!("{RESERVED}files{}", folder.tag)
    }

    /// Reads the ledger, the hidden file that records which KV keys were synced to this directory.
    /// A missing file yields an empty ledger.
    ///
    /// # Errors
    /// If the file cannot be read, or if it shows that the directory is synced from a KV prefix
    /// other than `prefix`.
    pub fn read(folder: &mut Folder, prefix: &str) -> Result<Ledger, FolderError> {
        let name = Ledger::name(folder);
        let is_template = !folder.tag.is_empty();
        let text = folder.tree.text(&name)?.unwrap_or_default();
        let json_marker = if is_template { '#' } else { '/' };
        let json = text.lines().find_map(|line| line.strip_prefix(json_marker));
        let found = json
            .and_then(|json| serde_json::from_slice::<Ledger>(json.as_bytes()).ok())
            .filter(|ledger| ledger.prefix == prefix);
        let mut ledger = Ledger {
            prefix: prefix.to_owned(),
            ..found.unwrap_or_default()
        };
        if !is_template && let Some((first, names)) = text.split_once('\n') {
            if first != format!("{prefix:?}") {
                let path = folder.tree.path.display();
                let first = first.get(..PREFIX_BYTES_SHOWN).unwrap_or(first);
                return Err(FolderError(format!(
                    "{path} holds the files of the prefix {first}: use another directory, or \
                     delete {name}"
                )));
            }
            let is_plain =
                |name: &String| check_names(&[(name.clone(), Bytes::new())].into()).is_ok();
            ledger.keys.names = names.lines().map(str::to_owned).filter(is_plain).collect();
        }
        folder.private.clone_from(&ledger.private);
        Ok(ledger)
    }

    /// Adds an updated ledger (the hidden file that records the synced keys) to the files that
    /// `changes` will write. The ledger is not rewritten if nothing but the KV index has changed.
    pub fn update(mut self, folder: &Folder, keys: HeldKeys, changes: &mut Changes) {
        if self.is_up_to_date(&keys, changes) {
            return;
        }

        let mut names: Vec<&String> = changes.deleted.iter().collect();
        // The ledger remembers the permissions of the files in `names`, to restore them if a file
        // is deleted and created again. If no mode is configured, include the files that this
        // update keeps, since somebody else may delete them later.
        if folder.permissions.mode.is_none() {
            names.extend(changes.written.keys());
            if folder.tag.is_empty() {
                names.extend(&keys.names);
            }
        }
        let found = names
            .into_iter()
            .filter_map(|name| Some((name.clone(), file_access(folder, name)?)))
            .collect_map();
        let earlier = self
            .private
            .into_iter()
            .filter(|(name, _)| !found.contains_key(name));
        let private = found.iter().filter(|(_, access)| access.is_private());
        let private = private.map(|(name, access)| (name.clone(), *access));
        self.private = private.chain(earlier).take(PRIVATE_MAX).collect_map();
        self.keys = keys;

        let start = if folder.tag.is_empty() {
            // The names are written one per line, and are therefore left out of the JSON.
            let names: String = std::mem::take(&mut self.keys.names)
                .into_iter()
                .map(|name| name + "\n")
                .collect();
            format!("{:?}\n{names}/", self.prefix)
        } else {
            "# ".to_owned()
        };
        let text = format!("{start}{}\n", serde_json::json!(self));
        changes.written.insert(Ledger::name(folder), text.into());
    }

    fn is_up_to_date(&self, keys: &HeldKeys, changes: &Changes) -> bool {
        if keys.names != self.keys.names {
            return false;
        }
        if keys.names.is_empty() {
            return true;
        }
        keys.origin == self.keys.origin && changes.is_empty()
    }
}

fn file_access(folder: &Folder, name: &str) -> Option<FileAccess> {
    let file = folder.tree.file(name).ok()?;
    FileAccess::of(&file).ok()
}
