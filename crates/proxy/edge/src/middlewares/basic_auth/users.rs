//! The users that may log in to a route, from its settings or from an `htpasswd` file.
//!
//! Invariant: while a file cannot be read, none of its users can log in.

use std::fs::{self, File};
use std::io::{self, Read as _};
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use arc_swap::ArcSwap;
use tokio::time::timeout;
use tribune_base::task::spawn_blocking;
use tribune_routes::model::User;
use tribune_sorted::SortedMap;

use super::hash::{HashError, PasswordHash};
use crate::lock;

/// The password hashes of users, by name.
#[derive(Default)]
pub(super) struct Users(SortedMap<String, Arc<PasswordHash>>);

/// The registry of all `htpasswd` files that routes use. Routes with the same path share one
/// `UsersFile`.
#[derive(Default)]
pub(crate) struct UserFiles(SortedMap<String, Weak<UsersFile>>);

/// An `htpasswd` file. The file is read again only when a request needs it, so it costs nothing
/// while its routes are idle.
#[derive(Default)]
pub(super) struct UsersFile {
    path: String,
    users: ArcSwap<Users>,
    /// When the file is due to be read again, or `None` while it is being read.
    due_at: Mutex<Option<Duration>>,
    /// The content of the file at the last read, or `None` if that read failed. A read with the
    /// same result changes and logs nothing. Before the first read, the file counts as empty.
    last_text: Mutex<Option<String>>,
}

#[derive(Debug, thiserror::Error)]
pub enum UsersError {
    #[error("cannot read {path:?}: {source}")]
    File { path: String, source: io::Error },
    #[error("the password hash of {user:?} {source}")]
    Hash { user: String, source: HashError },
}

impl Users {
    /// Parses the users' password hashes, and returns an error for each user that is left out. If
    /// two users have the same name, the first one counts.
    pub fn of(listed: &[User]) -> (Users, Vec<UsersError>) {
        let mut users = SortedMap::new();
        let mut problems = Vec::new();
        for User { name, hash } in listed {
            // In an `htpasswd` line, a colon and a comment may follow the hash.
            let hash = hash.expose().split(':').next().unwrap_or_default();
            match PasswordHash::parse(hash) {
                Ok(hash) => {
                    users.entry(name.clone()).or_insert(Arc::new(hash));
                }
                Err(source) => problems.push(UsersError::Hash {
                    user: name.clone(),
                    source,
                }),
            }
        }
        (Users(users), problems)
    }

    pub fn find(&self, name: &str) -> Option<&Arc<PasswordHash>> {
        self.0.get(name)
    }

    pub fn first(&self) -> Option<&Arc<PasswordHash>> {
        self.0.values().next()
    }
}

impl UserFiles {
    /// Returns the file at `path`, and reads it unless another route already uses it.
    pub(super) fn open(&mut self, path: &str) -> Arc<UsersFile> {
        if let Some(file) = self.0.get(path).and_then(Weak::upgrade) {
            return file;
        }
        let file = Arc::new(UsersFile {
            path: path.to_owned(),
            users: ArcSwap::default(),
            due_at: Mutex::new(Some(Duration::ZERO)),
            // A read error is logged only if the previous read succeeded. So pretend that an
            // earlier read found an empty file, or a failure of the first read would not be logged.
            last_text: Mutex::new(Some(String::new())),
        });
        self.0.insert(path.to_owned(), Arc::downgrade(&file));
        file.read_again();
        file
    }

    /// Reads every `htpasswd` file again, and forgets the files that no route uses anymore. This is
    /// called when the configuration is reloaded.
    pub fn read_again(&mut self) {
        self.0.retain(|_, file| {
            let Some(file) = file.upgrade() else {
                return false;
            };
            file.read_again();
            true
        });
    }
}

impl UsersFile {
    /// Returns the file's users. If the file is due to be read again, this request starts the read
    /// and waits briefly for it. Concurrent requests get the previous users without waiting.
    pub async fn users(self: &Arc<Self>, now: Duration) -> Arc<Users> {
        // Check whether it is time to read the `htpasswd` file again. If so, `due_at` is `None`
        // until the read has finished, which keeps concurrent requests from reading the file too.
        let is_due = lock(&self.due_at)
            .take_if(|due_at| *due_at <= now)
            .is_some();
        if is_due {
            let file = self.clone();
            let reading = spawn_blocking(move || {
                file.read_again();
                *lock(&file.due_at) = Some(now + READ_INTERVAL);
            });
            drop(timeout(READ_TIME_MAX, reading).await);
        }
        self.users.load_full()
    }

    /// Reads the file, and replaces the users if its content has changed.
    fn read_again(&self) {
        let path = &self.path;
        let mut last_text = lock(&self.last_text);
        let was_empty = last_text.as_deref() == Some("");
        let mut content = read(path);
        // `htpasswd` truncates the file before it writes, so a file that has just become empty is
        // read once more after a short pause.
        let has_become_empty = !was_empty && content.as_ref().is_ok_and(String::is_empty);
        if has_become_empty {
            std::thread::sleep(REWRITE_TIME);
            content = read(path);
        }
        let is_unchanged = match &content {
            Ok(text) => last_text.as_ref() == Some(text),
            // The error of a second failed read in a row is not logged again.
            Err(_) => last_text.is_none(),
        };
        if is_unchanged {
            return;
        }

        let listed = content.as_deref().map(parse).unwrap_or_default();
        let (users, hash_errors) = Users::of(&listed);
        let read_error = content.as_ref().err();
        for error in read_error.into_iter().chain(&hash_errors) {
            tracing::warn!(path, %error, "users of a password file cannot log in");
        }
        self.users.store(Arc::new(users));
        *last_text = content.ok();
    }
}

pub(super) fn read(path: &str) -> Result<String, UsersError> {
    read_regular_file(path).map_err(|source| UsersError::File {
        path: path.to_owned(),
        source,
    })
}

fn read_regular_file(path: &str) -> io::Result<String> {
    // Opening a named pipe would block.
    if !fs::metadata(path)?.is_file() {
        return Err(io::Error::other("it is not a regular file"));
    }
    let mut bytes = Vec::new();
    let mut file = File::open(path)?.take(USERS_FILE_BYTES_MAX + 1);
    file.read_to_end(&mut bytes)?;
    let is_too_long = file.limit() == 0;
    if is_too_long {
        return Err(io::Error::other(format!(
            "it is longer than {USERS_FILE_BYTES_MAX} bytes"
        )));
    }
    Ok(String::from_utf8_lossy(&bytes).into_owned())
}

fn parse(text: &str) -> Vec<User> {
    let lines = text.trim_start_matches(BYTE_ORDER_MARK).lines();
    lines
        .filter(|line| !line.trim_start().starts_with('#'))
        .filter_map(User::parse)
        .collect()
}

const BYTE_ORDER_MARK: char = '\u{feff}';
/// How long the content of a users file is used before a request reads the file again.
const READ_INTERVAL: Duration = Duration::from_secs(1);
/// How long a request waits for the users file to be read. If the disk is slower, the request is
/// checked against the users from the previous read.
const READ_TIME_MAX: Duration = Duration::from_secs(1);
/// How long `htpasswd` is given to write the file after it has truncated it.
const REWRITE_TIME: Duration = Duration::from_millis(20);
/// The size limit of an `htpasswd` file, which is enough for about 50,000 users.
const USERS_FILE_BYTES_MAX: u64 = 4 << 20;

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_file_is_read_again_when_it_is_due_and_lets_nobody_in_once_it_is_gone() {
        const HASH: &str = "{SHA}5en6G6MezRroT3XKqkdPOmY/BfQ=";
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("users");
        let first =
            format!("\u{feff}ann:{HASH}\r\n#bob:{HASH}\r\n\r\neve:plain\r\nzoe:{HASH}:note");
        fs::write(&path, first).unwrap();
        let file = UserFiles::default().open(path.to_str().unwrap());
        let names = async |seconds| {
            file.users(Duration::from_secs(seconds))
                .await
                .0
                .keys()
                .cloned()
                .collect::<Vec<_>>()
        };
        assert_eq!(names(0).await, ["ann", "zoe"]);
        fs::write(&path, format!("bob:{HASH}")).unwrap();
        assert_eq!(names(0).await, ["ann", "zoe"]);
        assert_eq!(names(1).await, ["bob"]);
        fs::remove_file(&path).unwrap();
        assert!(names(2).await.is_empty());
    }

    #[test]
    fn a_route_that_comes_and_goes_leaves_only_one_entry_for_its_file() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let mut files = UserFiles::default();
        for _ in 0..3 {
            drop(files.open(file.path().to_str().unwrap()));
        }
        assert_eq!(files.0.len(), 1);
    }
}
