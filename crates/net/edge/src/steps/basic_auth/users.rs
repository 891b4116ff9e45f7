//! The users of a route, and the files in the format of `htpasswd` that have more of them.
//! Invariant: nobody logs in by a file that cannot be read.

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

#[derive(Default)]
pub(super) struct Users(SortedMap<String, Arc<PasswordHash>>);

/// The files that routes use, by path.
#[derive(Default)]
pub(crate) struct UserFiles(SortedMap<String, Weak<UsersFile>>);

/// It is read again when a request needs it, so it costs nothing in between.
#[derive(Default)]
pub(super) struct UsersFile {
    path: String,
    users: ArcSwap<Users>,
    /// When it is due to be read again; none while that is under way.
    due_at: Mutex<Option<Duration>>,
    /// As it was read last; none if that failed.
    text: Mutex<Option<String>>,
}

#[derive(Debug, thiserror::Error)]
pub enum UsersError {
    #[error("cannot read {path:?}: {source}")]
    File { path: String, source: io::Error },
    #[error("the password hash of {user:?} {source}")]
    Hash { user: String, source: HashError },
}

impl Users {
    /// With the users that are left out. Of two with one name, the first counts.
    pub fn of(listed: &[User]) -> (Users, Vec<UsersError>) {
        let mut users = SortedMap::new();
        let mut problems = Vec::new();
        for User { name, hash } in listed {
            // A comment may follow the hash.
            match PasswordHash::parse(hash.expose().split(':').next().unwrap_or_default()) {
                Ok(hash) => drop(users.entry(name.clone()).or_insert(Arc::new(hash))),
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
    pub(super) fn open(&mut self, path: &str) -> Arc<UsersFile> {
        if let Some(file) = self.0.get(path).and_then(Weak::upgrade) {
            return file;
        }
        let due_at = Some(Duration::ZERO).into();
        let text = Some(String::new()).into();
        let file = Arc::new(UsersFile {
            path: path.to_owned(),
            due_at,
            text,
            ..Default::default()
        });
        self.0.insert(path.to_owned(), Arc::downgrade(&file));
        file.read_again();
        file
    }

    pub fn read_again(&mut self) {
        self.0
            .retain(|_, file| file.upgrade().inspect(|file| file.read_again()).is_some());
    }
}

impl UsersFile {
    /// The request that finds it due waits a moment for the disk. The others do not.
    pub async fn users(self: &Arc<Self>, now: Duration) -> Arc<Users> {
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

    fn read_again(&self) {
        let path = &self.path;
        let mut last = lock(&self.text);
        let text = match read(path) {
            // `htpasswd` empties a file before it writes it.
            Ok(text) if text.is_empty() && last.as_ref() != Some(&text) => {
                std::thread::sleep(REWRITE_TIME);
                read(path)
            }
            other => other,
        };
        if text.as_ref().ok() == last.as_ref() {
            return;
        }
        let (users, problems) = Users::of(&text.as_deref().map(parse).unwrap_or_default());
        for error in text.as_ref().err().into_iter().chain(&problems) {
            tracing::warn!(path, %error, "users of a password file cannot log in");
        }
        self.users.store(Arc::new(users));
        *last = text.ok();
    }
}

pub(super) fn read(path: &str) -> Result<String, UsersError> {
    let read = || {
        // A pipe would block.
        if !fs::metadata(path)?.is_file() {
            return Err(io::Error::other("it is not a regular file"));
        }
        let mut bytes = Vec::new();
        if File::open(path)?
            .take(USERS_FILE_BYTES_MAX + 1)
            .read_to_end(&mut bytes)? as u64
            > USERS_FILE_BYTES_MAX
        {
            return Err(io::Error::other(format!(
                "it is longer than {USERS_FILE_BYTES_MAX} bytes"
            )));
        }
        Ok(String::from_utf8_lossy(&bytes).into_owned())
    };
    read().map_err(|source| UsersError::File {
        path: path.to_owned(),
        source,
    })
}

fn parse(text: &str) -> Vec<User> {
    let lines = text.trim_start_matches('\u{feff}').lines();
    lines
        .filter(|line| !line.trim_start().starts_with('#'))
        .filter_map(User::parse)
        .collect()
}

const READ_INTERVAL: Duration = Duration::from_secs(1);
/// With a slower disk, the request uses the users that are known.
const READ_TIME_MAX: Duration = Duration::from_secs(1);
const REWRITE_TIME: Duration = Duration::from_millis(20);
/// About 50,000 users.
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
