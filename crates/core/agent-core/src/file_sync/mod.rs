//! Decides the steps by which a node turns keys into files: stage, check, rename, reload. This
//! module touches no file and runs no program. Its driver performs each step and reports the
//! result.
//!
//! Invariants: the status reports a version as applied only after its rename, and a failure before
//! the rename leaves the old files in place.

mod held;

use std::time::Duration;

use tribune_api::push::{KeysVersion, SyncStatus};

pub use self::held::{HeldKeys, LostKey};

/// The wait before a failed update is retried. Each further failure doubles it, up to the maximum.
const RETRY_AFTER: Duration = Duration::from_secs(1);
const RETRY_AFTER_MAX: Duration = Duration::from_secs(60);
/// Enough doublings to reach `RETRY_AFTER_MAX`, but too few to overflow.
const DOUBLINGS_MAX: u32 = 8;
/// The maximum length of an error in a status report. A longer error loses its middle, because the
/// end of a program's output usually says what is wrong.
pub const ERROR_BYTES_MAX: usize = 1024;

/// A step in updating the files that mirror KV keys. `Updater` chooses the steps, and its caller
/// performs them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    /// Write the new content of the synced files to temporary files, and make them durable. They
    /// are placed next to the files in use, so that a rename can later replace those atomically.
    Stage,
    /// Run the user's validation command on the new files, before they replace the old ones.
    Check,
    /// Rename the staged files over the old ones.
    Rename,
    /// Tell the program that uses the files to reload them.
    Reload,
}

/// Tracks the updates of one synced directory or file.
#[derive(Clone, Debug)]
pub struct Updater {
    status: SyncStatus,
    /// The update in progress: the version of the KV values that are being written to the synced
    /// directory or file, and the hash of the new content.
    update: (KeysVersion, String),
    /// True if new files were renamed into place, but the program that uses them has not
    /// successfully reloaded them yet.
    owes_reload: bool,
    /// The number of failures since the last successful update.
    failures: u32,
}

impl Updater {
    /// Pass true for `owes_reload` if a previous process may have replaced the files, but exited
    /// before it told the program that uses them to reload.
    pub fn new(name: String, prefix: String, owes_reload: bool) -> Updater {
        let status = SyncStatus {
            name,
            prefix,
            ..SyncStatus::default()
        };
        Updater {
            status,
            update: (KeysVersion::default(), String::new()),
            owes_reload,
            failures: 0,
        }
    }

    pub fn status(&self) -> &SyncStatus {
        &self.status
    }

    pub fn owes_reload(&self) -> bool {
        self.owes_reload
    }

    /// How long to wait before retrying a failed update, or `None` if the last update did not fail.
    pub fn retry_after(&self) -> Option<Duration> {
        let doublings = self.failures.checked_sub(1)?.min(DOUBLINGS_MAX);
        Some((RETRY_AFTER * 2_u32.pow(doublings)).min(RETRY_AFTER_MAX))
    }

    /// Begins an update, which writes new values from the KV store to the files. `version`
    /// identifies the state of the KV store that those values come from, and `hash` is the hash of
    /// the files' new content. Returns the first step to perform.
    pub fn begin(&mut self, version: KeysVersion, hash: String) -> Step {
        self.update = (version, hash);
        Step::Stage
    }

    /// Advances an update of the files. Takes the result of the step `done`, and returns the step
    /// to perform next, or `None` if the update has finished or failed.
    ///
    /// For [`Step::Stage`], `Ok(false)` means that the files are already up to date. The other
    /// steps ignore the `bool`.
    pub fn next(&mut self, done: Step, result: Result<bool, String>) -> Option<Step> {
        if done == Step::Rename {
            self.note_files_replaced();
        }
        match (done, result) {
            (_, Err(error)) => {
                let (version, _hash) = &self.update;
                self.fail(Some(version.clone()), &error);
            }
            (Step::Stage, Ok(have_files_changed)) => {
                if have_files_changed {
                    return Some(Step::Check);
                }
                // The files are up to date, but an earlier update may have changed them without a
                // successful reload.
                if self.owes_reload {
                    return Some(Step::Reload);
                }
                self.succeed();
            }
            (Step::Check, Ok(_)) => return Some(Step::Rename),
            (Step::Rename, Ok(_)) => return Some(Step::Reload),
            (Step::Reload, Ok(_)) => self.succeed(),
        }
        None
    }

    /// Records that the old files may be gone, and that the program which uses them needs a reload.
    /// This applies even after a failed `Step::Rename`, because that step moves the new files into
    /// place one by one.
    fn note_files_replaced(&mut self) {
        self.status.applied = None;
        self.owes_reload = true;
        self.status.hash.clear();
    }

    /// Records in the status that an update of the synced files is complete, so that the files hold
    /// the KV values in `self.update`. The program that uses the files has either reloaded them, or
    /// did not have to because their content is unchanged.
    fn succeed(&mut self) {
        let (version, hash) = self.update.clone();
        self.status.applied = Some(version);
        self.status.hash = hash;
        self.status.failed = None;
        self.owes_reload = false;
        self.failures = 0;
        self.status.error.clear();
    }

    /// Records that the files could not be updated. `version` identifies the KV values that could
    /// not be applied. It goes into the node's status, so that the author of the values can see
    /// that this node failed to apply them.
    ///
    /// Pass `None` instead if the error may be temporary, since nothing may be wrong with the
    /// values. See [`SyncStatus::failed`].
    pub fn fail(&mut self, version: Option<KeysVersion>, error: &str) {
        self.failures = self.failures.saturating_add(1);
        self.status.failed = version;
        self.status.error = shortened(error);
    }
}

/// Shortens an error that is longer than `ERROR_BYTES_MAX` to its start and its end.
pub fn shortened(error: &str) -> String {
    let error = error.trim();
    if error.len() <= ERROR_BYTES_MAX {
        return error.to_owned();
    }
    let (head, _) = error.split_at(error.floor_char_boundary(ERROR_BYTES_MAX / 4));
    let (_, tail) = error.split_at(error.ceil_char_boundary(error.len() - ERROR_BYTES_MAX / 2));
    format!("{head} ... {tail}")
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The steps of an update in which one step fails.
    fn update(updater: &mut Updater, index: u64, differs: bool, fails: Option<Step>) -> Vec<Step> {
        let first = updater.begin(
            KeysVersion {
                index,
                pushes: Vec::new(),
            },
            index.to_string(),
        );
        let next = |step: &Step| {
            updater.next(
                *step,
                if fails == Some(*step) {
                    Err("no".into())
                } else {
                    Ok(differs)
                },
            )
        };
        std::iter::successors(Some(first), next).collect()
    }

    fn applied(updater: &Updater) -> Option<u64> {
        updater
            .status()
            .applied
            .as_ref()
            .map(|version| version.index)
    }

    #[test]
    fn a_refused_version_leaves_the_old_one_and_is_tried_again() {
        let mut updater = Updater::new("f".into(), "p/".into(), false);
        assert_eq!(update(&mut updater, 1, false, None), [Step::Stage]);
        assert_eq!(
            update(&mut updater, 2, true, Some(Step::Check)),
            [Step::Stage, Step::Check]
        );
        assert_eq!(
            (applied(&updater), updater.retry_after()),
            (Some(1), Some(RETRY_AFTER))
        );
        assert_eq!(update(&mut updater, 3, true, None).len(), 4);
        assert_eq!((applied(&updater), updater.retry_after()), (Some(3), None));
        assert_eq!(updater.status().error, "");
    }

    #[test]
    fn a_failed_reload_is_repeated_although_the_files_are_right() {
        let mut updater = Updater::new("f".into(), "p/".into(), false);
        update(&mut updater, 1, true, Some(Step::Reload));
        assert_eq!(applied(&updater), None);
        assert_eq!(
            update(&mut updater, 1, false, None),
            [Step::Stage, Step::Reload]
        );
        assert_eq!(applied(&updater), Some(1));
    }

    #[test]
    fn a_long_error_keeps_both_ends() {
        let error = shortened(&format!("begin{}end", "é".repeat(ERROR_BYTES_MAX)));
        assert!(error.starts_with("begin") && error.ends_with("end"));
        assert!(error.len() <= ERROR_BYTES_MAX);
    }
}
