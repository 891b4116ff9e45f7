//! HTTP basic authentication, as a step of a route.
//!
//! Slow password hashes run on other threads, a few at a time. To share those threads fairly, a
//! request acquires up to three permits in order: its route's turn, the turn of the service whose
//! tags declare the route (if any), and a thread. An accepted password is not hashed again, so
//! logged-in users never wait behind somebody who is guessing passwords.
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
use tribune_routes::model;

use self::hash::PasswordHash;
pub(crate) use self::users::UserFiles;
pub use self::users::UsersError;
use self::users::{Users, UsersFile};
use super::headers::{remove_spellings, set};
use super::owner::StepOwner;
use crate::lock;

/// How many requests per route may wait for a password hash. Further ones get status 503.
const WAITING_LOGINS_MAX: usize = 256;
const LOGIN_TIME_MAX: Duration = Duration::from_secs(10);
/// The number of CPU cores divided by this is how many password hashes may run at once. That leaves
/// most of the machine to other requests.
const CORES_PER_HASHER: usize = 4;
/// The maximum length of the Base64-encoded credentials. A limit is needed because the time for an
/// MD5 hash grows with the length of the password.
const CREDENTIALS_BYTES_MAX: usize = 2048;

pub(crate) struct BasicAuth {
    /// The users that the route itself lists. `file` may have more.
    users: Users,
    file: Option<Arc<UsersFile>>,
    /// The value of the `WWW-Authenticate` header in a 401 response.
    challenge: HeaderValue,
    /// True to remove the `Authorization` header from an accepted request.
    removes_header: bool,
    /// The header in which the instance gets the name of the accepted user.
    pub user_header: Option<HeaderName>,
    /// Limits how many of this route's requests may wait for their password to be hashed.
    waiting_places: Semaphore,
    /// Lets only one of this route's requests at a time wait for or use a password hashing thread,
    /// so that one busy route cannot starve the others.
    route_turn: Arc<Semaphore>,
    /// The service whose tags declare the route, or `None` for a route from the settings.
    service: Option<String>,
}

/// Limits how many slow password hashes run at once, across all routes of the load balancer.
pub(crate) struct Hashers {
    threads: Arc<Semaphore>,
    /// Lets all routes of one service together compute only one password hash at a time, so that a
    /// service with many routes cannot occupy all hashing threads. An entry expires when no request
    /// holds or awaits it.
    service_turns: Mutex<HashMap<String, Weak<Semaphore>>>,
}

struct Credentials {
    user: String,
    password: Vec<u8>,
}

impl BasicAuth {
    pub fn new(auth: &model::BasicAuth, owner: StepOwner<'_>, files: &mut UserFiles) -> BasicAuth {
        let (users, problems) = Users::of(&auth.users);
        for error in problems {
            tracing::warn!(origin = %owner, %error, "a user of a route cannot log in");
        }
        let challenge = challenge_header(&auth.realm);
        BasicAuth {
            users,
            file: auth.users_file.as_deref().map(|path| files.open(path)),
            challenge,
            removes_header: auth.removes_header,
            user_header: auth.user_header.as_ref().and_then(|name| name.parse().ok()),
            waiting_places: Semaphore::new(WAITING_LOGINS_MAX),
            route_turn: Arc::new(Semaphore::new(1)),
            service: owner.service().map(String::from),
        }
    }

    /// Checks the user name and the password of a request.
    ///
    /// # Errors
    /// Fails with status 401 without a valid password. Fails with 503 if too many requests are
    /// already waiting for their passwords to be hashed.
    pub async fn pass(&self, headers: &mut HeaderMap, hashers: &Hashers) -> Result<(), Refusal> {
        let unauthorized = || {
            let refusal = Refusal::new(StatusCode::UNAUTHORIZED, "a valid password is required");
            refusal.with_header(WWW_AUTHENTICATE, self.challenge.clone())
        };
        let Credentials { user, password } = Credentials::of(headers).ok_or_else(unauthorized)?;
        let file_users = match &self.file {
            Some(file) => Some(file.users(now()).await),
            None => None,
        };
        let user_lists = || [&self.users].into_iter().chain(file_users.as_deref());
        let user_hash = user_lists().find_map(|users| users.find(&user));
        let is_known_user = user_hash.is_some();
        let hash = match user_hash {
            Some(hash) => hash.clone(),
            // An unknown user's password is hashed too, so that the response time does not reveal
            // whether the user exists.
            None => {
                let any_hash = user_lists()
                    .find_map(Users::first)
                    .ok_or_else(unauthorized)?;
                Arc::new(any_hash.decoy())
            }
        };
        let too_many_logins = || Refusal::new(StatusCode::SERVICE_UNAVAILABLE, "too many logins");
        let is_valid = match hash.verify_quickly(&password) {
            Some(is_valid) => is_valid,
            None => timeout(LOGIN_TIME_MAX, self.verify_slowly(hash, password, hashers))
                .await
                .map_err(|_elapsed| too_many_logins())?
                .ok_or_else(too_many_logins)?,
        };
        if !is_valid || !is_known_user {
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

    /// Verifies a password on a hashing thread. Returns `None` if too many requests are waiting, or
    /// if the hashing task has not finished, as when the runtime shuts down.
    async fn verify_slowly(
        &self,
        hash: Arc<PasswordHash>,
        password: Vec<u8>,
        hashers: &Hashers,
    ) -> Option<bool> {
        let _place = self.waiting_places.try_acquire().ok()?;
        let route_turn = self.route_turn.clone().acquire_owned().await.ok()?;
        // While this request waited for the semaphore, another one may have verified and cached the
        // same password. That is common, because a browser sends many requests at once.
        if let Some(is_valid) = hash.verify_quickly(&password) {
            return Some(is_valid);
        }
        let service_turn = match &self.service {
            Some(service) => Some(hashers.turn_of(service).acquire_owned().await.ok()?),
            None => None,
        };
        let thread = hashers.threads.clone().acquire_owned().await.ok()?;
        // Move the semaphore permits into the closure, so that they are held until the hashing
        // ends, even if the client disconnects first.
        let verify = move || {
            let _permits = (route_turn, service_turn, thread);
            hash.verify(&password)
        };
        spawn_blocking(verify).await.ok()
    }
}

/// Builds the value of `WWW-Authenticate`, with `realm` as a quoted string.
fn challenge_header(realm: &str) -> HeaderValue {
    let escaped = realm
        .replace(char::is_control, "")
        .replace('\\', "\\\\")
        .replace('"', "\\\"");
    let header = HeaderValue::try_from(format!("Basic realm=\"{escaped}\"").into_bytes());
    header.unwrap_or(HeaderValue::from_static("Basic"))
}

impl Hashers {
    /// Returns the semaphore that lets all routes of `service` together run only one password hash
    /// at a time. Creates the semaphore if necessary.
    fn turn_of(&self, service: &str) -> Arc<Semaphore> {
        let mut turns = lock(&self.service_turns);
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
            service_turns: Mutex::default(),
        }
    }
}

impl Credentials {
    /// Parses the `Authorization` header. Returns `None` if it is missing, malformed or repeated.
    /// With a repeated header, the instance might read another value than the one that was checked.
    fn of(headers: &HeaderMap) -> Option<Credentials> {
        let mut values = headers.get_all(AUTHORIZATION).iter();
        let value = values.next()?;
        if values.next().is_some() {
            return None;
        }
        let (scheme, encoded) = value.to_str().ok()?.split_once(' ')?;
        if !scheme.eq_ignore_ascii_case("basic") || encoded.len() > CREDENTIALS_BYTES_MAX {
            return None;
        }
        let decoded = STANDARD.decode(encoded.trim()).ok()?;
        let mut parts = decoded.splitn(2, |byte| *byte == b':');
        let user = str::from_utf8(parts.next()?).ok()?.to_owned();
        Some(Credentials {
            user,
            password: parts.next()?.to_vec(),
        })
    }
}

/// Validates the settings of a `basic_auth` step.
///
/// # Errors
/// Fails if the users file cannot be read, or if a user in the settings has an unusable hash.
pub(crate) fn check(auth: &model::BasicAuth) -> Result<(), UsersError> {
    if let Some(path) = &auth.users_file {
        users::read(path)?;
    }
    let (_, problems) = Users::of(&auth.users);
    match problems.into_iter().next() {
        Some(error) => Err(error),
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;
    use std::task::{Context, Waker};

    use tribune_routes::settings::Settings;

    use super::*;

    #[tokio::test]
    async fn the_routes_of_one_service_share_one_turn() {
        let hashers = Hashers {
            threads: Arc::new(Semaphore::new(1)),
            service_turns: Mutex::default(),
        };
        let route = |service: &str| {
            let block =
                serde_json::json!({ "listen": ":80", "request_id": true, "service": "web" });
            let settings = Settings::split(&block).unwrap().front_door.unwrap();
            let owner = StepOwner::Route(&settings.routes[0]);
            let auth = BasicAuth::new(&Default::default(), owner, &mut UserFiles::default());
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
