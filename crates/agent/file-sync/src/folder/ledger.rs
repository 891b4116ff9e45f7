//! The hidden file in which a `sync` block records its keys, so that it never deletes a file that
//! it did not write, and notices when a cluster has lost the keys.
//!
//! A block writes either one file per key to a directory, or one file from a template:
//! - For a directory, the ledger has the quoted prefix on its first line, and then one file name
//!   per line. The last line is `/` followed by JSON. Earlier versions skip it, as it is no valid
//!   name.
//! - For a template, the ledger is a single line: `#` followed by the JSON. It looks like a
//!   comment, since a program may read every file next to its own.

use std::collections::BTreeMap;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use tribune_agent_core::file_sync::HeldKeys;
use tribune_ordering::CollectOrdered as _;

use super::permissions::FileAccess;
use super::{Changes, Folder, FolderError, RESERVED, check_names};

/// If a directory was already synced from a different KV prefix, the error message shows at most
/// this many bytes of that prefix.
const PREFIX_BYTES_SHOWN: usize = 200;
/// When a synced file is deleted, its mode and owner are remembered, so that it gets them back if
/// it is created again. This limits the number of remembered files. It equals the maximum number of
/// keys in one push (an atomic write of many KV keys).
const PRIVATE_MAX: usize = tribune_api::push::PUSH_KEYS_MAX;

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Ledger {
    prefix: String,
    pub keys: HeldKeys,
    /// The mode and owner of the files that are not readable by everyone, by file name.
    private: BTreeMap<String, FileAccess>,
}

impl Ledger {
    pub fn name(folder: &Folder) -> String {
        format!("{RESERVED}files{}", folder.tag)
    }

    /// Reads the ledger, the hidden file that records which KV keys were synced to this directory.
    /// A missing file yields an empty ledger.
    ///
    /// The ledger also records the mode and owner of synced files that are not readable by
    /// everyone. This function copies them to `folder`, so that a deleted file can be recreated
    /// with the same permissions.
    ///
    /// # Errors
    /// If the file cannot be read, or if it shows that the directory is synced from a KV prefix
    /// other than `prefix`.
    pub fn read(folder: &mut Folder, prefix: &str) -> Result<Ledger, FolderError> {
        let name = Ledger::name(folder);
        let is_template = is_for_template(folder);
        let text = folder.tree.text(&name)?.unwrap_or_default();
        let json_marker = if is_template { '#' } else { '/' };
        let json = text.lines().find_map(|line| line.strip_prefix(json_marker));
        // What was recorded for another KV prefix does not apply, so ignore it.
        let stored = json
            .and_then(|json| serde_json::from_slice::<Ledger>(json.as_bytes()).ok())
            .filter(|ledger| ledger.prefix == prefix);
        let mut ledger = Ledger {
            prefix: prefix.to_owned(),
            ..stored.unwrap_or_default()
        };
        // `text` is the hidden file that records which keys were synced. If the keys are synced to
        // one file each, rather than through a template, it has the quoted KV prefix on its first
        // line. The key names follow, one per line.
        if !is_template && let Some((quoted_prefix, names)) = text.split_once('\n') {
            if quoted_prefix != format!("{prefix:?}") {
                return Err(other_prefix_error(folder, &name, quoted_prefix));
            }
            // The last line of the file is not a key name, but `/` followed by JSON. Because of the
            // slash it is no valid file name, so this filter drops it.
            let valid_names = names.lines().filter(|name| is_valid_file_name(name));
            ledger.keys.names = valid_names.map(str::to_owned).collect();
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

        self.remember_private_files(folder, &keys, changes);
        self.keys = keys;
        let text = self.into_text(folder);
        changes.written.insert(Ledger::name(folder), text.into());
    }

    /// Records the mode and owner of files that are not readable by everyone, so that a file gets
    /// them back if it is deleted and created again.
    ///
    /// At most `PRIVATE_MAX` files are recorded. If there are more, the files just found on disk
    /// are kept in preference to those recorded earlier.
    fn remember_private_files(&mut self, folder: &Folder, keys: &HeldKeys, changes: &Changes) {
        let on_disk = files_to_remember(folder, keys, changes)
            .into_iter()
            .filter_map(|name| Some((name.clone(), file_access(folder, name)?)))
            .collect_map();
        let private_on_disk = on_disk
            .iter()
            .filter(|(_, access)| access.is_private())
            .map(|(name, access)| (name.clone(), *access));
        let only_remembered = std::mem::take(&mut self.private)
            .into_iter()
            .filter(|(name, _)| !on_disk.contains_key(name));
        self.private = private_on_disk
            .chain(only_remembered)
            .take(PRIVATE_MAX)
            .collect_map();
    }

    /// Returns the text of the hidden file that records which KV keys were synced to `folder`.
    fn into_text(mut self, folder: &Folder) -> String {
        let before_json = if is_for_template(folder) {
            "# ".to_owned()
        } else {
            // For a synced directory, the ledger file has the KV prefix on its first line, then one
            // key name per line, and finally `self` as JSON. Take the key names out of `self`, so
            // that the JSON does not repeat them.
            let names: String = std::mem::take(&mut self.keys.names)
                .into_iter()
                .map(|name| name + "\n")
                .collect();
            format!("{:?}\n{names}/", self.prefix)
        };
        format!("{before_json}{}\n", serde_json::json!(self))
    }

    fn is_up_to_date(&self, keys: &HeldKeys, changes: &Changes) -> bool {
        if keys.names != self.keys.names {
            return false;
        }
        // The ledger file records which cluster the keys came from (`origin`), in order to notice
        // when a rebuilt cluster has lost keys. If there are no keys, none can be lost, so the
        // ledger file need not be rewritten.
        if keys.names.is_empty() {
            return true;
        }
        keys.origin == self.keys.origin && changes.is_empty()
    }
}

/// Builds the error for a directory whose ledger, the file `name`, is for another KV prefix. The
/// files of two prefixes would get mixed there. A template needs no such error, because its single
/// file is simply overwritten.
fn other_prefix_error(folder: &Folder, name: &str, quoted_prefix: &str) -> FolderError {
    let path = folder.tree.path.display();
    let other_prefix = quoted_prefix
        .get(..PREFIX_BYTES_SHOWN)
        .unwrap_or(quoted_prefix);
    FolderError(format!(
        "{path} holds the files of the prefix {other_prefix}: use another directory, \
         or delete {name}"
    ))
}

/// Returns the names of the files whose mode and owner should be recorded. These are the files that
/// `changes` deletes, or that another program might delete. If a later update creates such a file
/// again, the record lets it restore the file's permissions.
fn files_to_remember<'a>(
    folder: &Folder,
    keys: &'a HeldKeys,
    changes: &'a Changes,
) -> Vec<&'a String> {
    let mut names: Vec<&String> = changes.deleted.iter().collect();
    // If another program deletes a synced file, a later update creates it again. Without a
    // configured file mode, a private file could then become readable by everyone. So return all
    // synced files, for the caller to save their permissions.
    if folder.permissions.mode.is_none() {
        names.extend(changes.written.keys());
        // The keys that a template reads have no files of their own.
        if !is_for_template(folder) {
            names.extend(&keys.names);
        }
    }
    names
}

/// Returns true if `folder` receives a single file rendered from a template, and false if it
/// receives one file per KV key. Only in the first case does `folder` have a `tag`, which is a
/// suffix that keeps the bookkeeping files of different templates apart.
fn is_for_template(folder: &Folder) -> bool {
    !folder.tag.is_empty()
}

/// True if `name` is a plain relative path inside a directory.
fn is_valid_file_name(name: &str) -> bool {
    // `check_names` takes whole files, so give the name some content.
    let one_empty_file = [(name.to_owned(), Bytes::new())];
    check_names(&one_empty_file.into()).is_ok()
}

fn file_access(folder: &Folder, name: &str) -> Option<FileAccess> {
    let file = folder.tree.file(name).ok()?;
    FileAccess::of(&file).ok()
}
