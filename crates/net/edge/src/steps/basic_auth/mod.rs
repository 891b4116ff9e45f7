//! Asks for a user name and a password.
//!
//! Slow hashes run on other threads, a few at a time, and the routes take turns; all routes from
//! the tags of one service count as one. An accepted password is not hashed again, so logged-in
//! users never wait behind somebody who guesses.
//! Source: RFC 7617.

mod hash;
mod users;

use std::collections::HashMap;
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use hyper::header::{AUTHORIZATION, HeaderName, HeaderValue, WWW_AUTHENTICATE};
use hyper::{HeaderMap, StatusCode};
use tokio::sync::Semaphore;
use tokio::time::timeout;
use tribune_balancer::proxy::Refusal;
use tribune_balancer::proxy::router::now;
use tribune_base::task::spawn_blocking;
use tribune_routes::model::{self, Origin};

use self::hash::PasswordHash;
pub(crate) use self::users::UserFiles;
pub use self::users::UsersError;
use self::users::{Users, UsersFile};
use super::headers::{remove_spellings, set};
use crate::lock;

pub(crate) struct BasicAuth {
    users: Users,
    file: Option<Arc<UsersFile>>,
    challenge: HeaderValue,
    removes_header: bool,
    pub user_header: Option<HeaderName>,
    /// Room for the requests that wait for a hash.
    waiting: Semaphore,
    /// Only one of them competes with other routes.
    turn: Arc<Semaphore>,
    /// The one whose tags have the route.
    service: Option<String>,
}

/// Room for the slow hashes of a whole front door.
pub(crate) struct Hashers {
    threads: Arc<Semaphore>,
    /// By service, while one of its routes waits or hashes.
    turns: Mutex<HashMap<String, Weak<Semaphore>>>,
}

struct Credentials {
    user: String,
    password: Vec<u8>,
}

impl BasicAuth {
    pub fn new(auth: &model::BasicAuth, origin: &Origin, files: &mut UserFiles) -> BasicAuth {
        let (users, problems) = Users::of(&auth.users);
        for error in problems {
            tracing::warn!(%origin, %error, "a user of a route cannot log in");
        }
        let realm = auth
            .realm
            .replace(char::is_control, "")
            .replace('\\', "\\\\")
            .replace('"', "\\\"");
        let challenge = HeaderValue::try_from(format!("Basic realm=\"{realm}\"").into_bytes());
        BasicAuth {
            users,
            file: auth.users_file.as_deref().map(|path| files.open(path)),
            challenge: challenge.unwrap_or(HeaderValue::from_static("Basic")),
            removes_header: auth.removes_header,
            user_header: auth.user_header.as_ref().and_then(|name| name.parse().ok()),
            waiting: Semaphore::new(WAITING_LOGINS_MAX),
            turn: Arc::new(Semaphore::new(1)),
            service: origin.service().map(String::from),
        }
    }

    /// # Errors
    /// 401 without a valid password, or 503 if too many wait to be checked.
    pub async fn pass(&self, headers: &mut HeaderMap, hashers: &Hashers) -> Result<(), Refusal> {
        let unauthorized = || {
            let refusal = Refusal::new(StatusCode::UNAUTHORIZED, "a valid password is required");
            refusal.with_header(WWW_AUTHENTICATE, self.challenge.clone())
        };
        let Credentials { user, password } = Credentials::of(headers).ok_or_else(unauthorized)?;
        let of_file = match &self.file {
            Some(file) => Some(file.users(now()).await),
            None => None,
        };
        let lists = || [&self.users].into_iter().chain(of_file.as_deref());
        let own = lists().find_map(|users| users.find(&user));
        // The time of the response must not tell whether the user exists.
        let decoy = || {
            lists()
                .find_map(Users::first)
                .map(|hash| Arc::new(hash.decoy()))
        };
        let hash = own.cloned().or_else(decoy).ok_or_else(unauthorized)?;
        let is_valid = match hash.verify_quickly(&password) {
            Some(is_valid) => is_valid,
            None => timeout(LOGIN_TIME_MAX, self.verify_slowly(hash, password, hashers))
                .await
                .unwrap_or_default()
                .ok_or_else(|| Refusal::new(StatusCode::SERVICE_UNAVAILABLE, "too many logins"))?,
        };
        if !is_valid || own.is_none() {
            return Err(unauthorized());
        }
        if self.removes_header {
            headers.remove(AUTHORIZATION);
        }
        if let Some(name) = &self.user_header {
            remove_spellings(headers, name.as_str());
            set(
                headers,
                name.clone(),
                user.into_bytes().try_into().map_err(|_| unauthorized())?,
            );
        }
        Ok(())
    }

    /// None if there is no room to wait.
    async fn verify_slowly(
        &self,
        hash: Arc<PasswordHash>,
        password: Vec<u8>,
        hashers: &Hashers,
    ) -> Option<bool> {
        let _waiting = self.waiting.try_acquire().ok()?;
        let turn = self.turn.clone().acquire_owned().await.ok()?;
        // A browser sends many requests at once, and the one before this may have had the password.
        if let Some(is_valid) = hash.verify_quickly(&password) {
            return Some(is_valid);
        }
        let service_turn = match &self.service {
            Some(service) => Some(hashers.turn_of(service).acquire_owned().await.ok()?),
            None => None,
        };
        let hasher = hashers.threads.clone().acquire_owned().await.ok()?;
        // The work goes on if the client leaves, so it keeps the permits.
        let verify = move || {
            let _permits = (turn, service_turn, hasher);
            hash.verify(&password)
        };
        spawn_blocking(verify).await.ok()
    }
}

impl Hashers {
    fn turn_of(&self, service: &str) -> Arc<Semaphore> {
        let mut turns = lock(&self.turns);
        if let Some(turn) = turns.get(service).and_then(Weak::upgrade) {
            return turn;
        }
        turns.retain(|_, turn| turn.strong_count() > 0);
        let turn = Arc::new(Semaphore::new(1));
        turns.insert(service.to_owned(), Arc::downgrade(&turn));
        turn
    }
}

impl Default for Hashers {
    fn default() -> Hashers {
        let cores = std::thread::available_parallelism().map_or(1, usize::from);
        let threads = Arc::new(Semaphore::new(cores.div_ceil(CORES_PER_HASHER)));
        Hashers {
            threads,
            turns: Mutex::default(),
        }
    }
}

impl Credentials {
    /// None also for several headers: the instance might read another one than was checked.
    fn of(headers: &HeaderMap) -> Option<Credentials> {
        let mut values = headers.get_all(AUTHORIZATION).iter();
        let value = values.next().filter(|_| values.next().is_none())?;
        let (scheme, encoded) = value.to_str().ok()?.split_once(' ')?;
        (scheme.eq_ignore_ascii_case("basic") && encoded.len() <= CREDENTIALS_BYTES_MAX)
            .then_some(())?;
        let decoded = STANDARD.decode(encoded.trim()).ok()?;
        let mut parts = decoded.splitn(2, |byte| *byte == b':');
        let user = str::from_utf8(parts.next()?).ok()?.to_owned();
        Some(Credentials {
            user,
            password: parts.next()?.to_vec(),
        })
    }
}

/// # Errors
/// If the file cannot be read, or a user has a hash that cannot be used.
pub(crate) fn check(auth: &model::BasicAuth) -> Result<(), UsersError> {
    auth.users_file.as_deref().map(users::read).transpose()?;
    Users::of(&auth.users)
        .1
        .into_iter()
        .next()
        .map_or(Ok(()), Err)
}

/// For each route. More requests with a password that is not known yet get 503.
const WAITING_LOGINS_MAX: usize = 256;
const LOGIN_TIME_MAX: Duration = Duration::from_secs(10);
/// Most of the machine is left to other requests.
const CORES_PER_HASHER: usize = 4;
/// In base64. The time for an MD5 hash grows with the password.
const CREDENTIALS_BYTES_MAX: usize = 2048;

#[cfg(test)]
mod tests {
    use std::pin::pin;
    use std::task::{Context, Waker};

    use super::*;

    #[tokio::test]
    async fn the_routes_of_one_service_share_one_turn() {
        let hashers = Hashers {
            threads: Arc::new(Semaphore::new(1)),
            turns: Mutex::default(),
        };
        let route = |service: &str| {
            let origin = Origin::Settings { position: 0 };
            let auth = BasicAuth::new(&Default::default(), &origin, &mut UserFiles::default());
            BasicAuth {
                service: Some(service.to_owned()),
                ..auth
            }
        };
        let hash =
            || Arc::new(PasswordHash::parse("$apr1$Zx3.k9/q$9v0zz2TJUix7DJfR3yC/R.").unwrap());
        let busy = route("busy");
        let other = route("other");
        let turn = hashers.turn_of("busy").acquire_owned().await.unwrap();
        let mut waiting = pin!(busy.verify_slowly(hash(), b"wrong".to_vec(), &hashers));
        assert!(
            waiting
                .as_mut()
                .poll(&mut Context::from_waker(Waker::noop()))
                .is_pending()
        );
        assert_eq!(Arc::strong_count(turn.semaphore()), 2);
        assert_eq!(
            other
                .verify_slowly(hash(), b"secret".to_vec(), &hashers)
                .await,
            Some(true)
        );
        drop(turn);
        assert_eq!(waiting.await, Some(false));
    }
}
