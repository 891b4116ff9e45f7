//! The hidden file in which a block remembers its keys, so that it never deletes another file, and
//! notices a cluster that has lost them.
//!
//! For a directory it has the prefix, the names, and a line of JSON that earlier versions skip. For
//! a template it is one comment, since a program may read all files next to its own.

use std::collections::BTreeMap;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use tribune_agent_core::sync::HeldKeys;
use tribune_ordering::CollectOrdered as _;

use super::permissions::FileAccess;
use super::{Changes, Folder, FolderError, RESERVED, check_names};

const PREFIX_BYTES_SHOWN: usize = 200;
/// As many as one push can delete.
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

    /// # Errors
    /// If it cannot be read, or the directory has the files of another prefix.
    pub fn read(folder: &mut Folder, prefix: &str) -> Result<Ledger, FolderError> {
        let name = Ledger::name(folder);
        let is_template = !folder.tag.is_empty();
        let text = folder.tree.text(&name)?.unwrap_or_default();
        let json = text
            .lines()
            .find_map(|line| line.strip_prefix(if is_template { '#' } else { '/' }));
        let found = json
            .and_then(|json| serde_json::from_slice::<Ledger>(json.as_bytes()).ok())
            .filter(|it| it.prefix == prefix);
        let mut ledger = Ledger {
            prefix: prefix.to_owned(),
            ..found.unwrap_or_default()
        };
        if let Some((first, names)) = text.split_once('\n').filter(|_| !is_template) {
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

    /// Adds its next version to the changes. A new index alone is not worth a write.
    pub fn update(mut self, folder: &Folder, keys: HeldKeys, changes: &mut Changes) {
        let is_same = keys.names == self.keys.names
            && (keys.names.is_empty() || keys.origin == self.keys.origin && changes.is_empty());
        if is_same {
            return;
        }
        let access = |name: &String| {
            Some((
                name.clone(),
                FileAccess::of(&folder.tree.file(name).ok()?).ok()?,
            ))
        };
        // Somebody may remove any of the files later.
        let kept = changes
            .written
            .keys()
            .chain(keys.names.iter().filter(|_| folder.tag.is_empty()));
        let kept = kept.filter(|_| folder.permissions.mode.is_none());
        let found = changes
            .deleted
            .iter()
            .chain(kept)
            .filter_map(access)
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
            let names = String::from_iter(
                std::mem::take(&mut self.keys.names)
                    .into_iter()
                    .map(|it| it + "\n"),
            );
            format!("{:?}\n{names}/", self.prefix)
        } else {
            "# ".to_owned()
        };
        let text = format!("{start}{}\n", serde_json::json!(self));
        changes.written.insert(Ledger::name(folder), text.into());
    }
}
