//! One client's interest in one configuration, for both protocols.

use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, timeout_at};
use tribune_http_api::HttpError;
use tribune_registry::{Client, Effect, Gate, reads};

use crate::applications::{Applications, Listing};
use crate::configs::{self, Config};
use crate::names::{ConfigKey, NameError};
use crate::watches::{Watch, Watches};

/// How long a request waits for the current versions, before it reports only the known changes.
const FIRST_READ_TIME_MAX: Duration = Duration::from_secs(1);
/// The most configurations that one request may listen to. Java's clients send at most 3,000.
pub const LISTENS_MAX: usize = 10_000;

/// The names of a configuration, as a client has spelled them. A client ignores a notification that
/// spells the default namespace differently.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, serde::Serialize)]
#[serde(rename_all = "camelCase")]
pub struct SpelledKey {
    pub tenant: String,
    pub group: String,
    pub data_id: String,
}

impl SpelledKey {
    pub fn key(&self) -> Result<ConfigKey, NameError> {
        ConfigKey::new(&self.tenant, &self.group, &self.data_id)
    }
}

/// A configuration that a client wants to follow, with the hash of the version that it has.
pub type Listen = (SpelledKey, String);

pub struct Listener {
    pub spelled: SpelledKey,
    /// The hash of the version that the client has, or that it was last told about.
    known_md5: String,
    /// True if the client was told about that version, and has not fetched it yet.
    pub is_outdated: bool,
    watch: Watch<Option<Config>>,
    /// `None` if the current version could not be read when the client began to listen.
    listing: Option<Listing>,
}

impl Listener {
    /// Waits until the client is outdated. From then on, it counts as knowing the current version.
    pub async fn next_change(&mut self) {
        let known_md5 = &self.known_md5;
        let changed = self
            .watch
            .wait_for(|value| current_md5(value).is_some_and(|md5| md5 != known_md5));
        let md5 = changed
            .await
            .map(|value| current_md5(&value).unwrap_or_default().to_owned());
        match md5 {
            Ok(md5) => self.known_md5 = md5,
            // The agent is stopping.
            Err(_) => pending().await,
        }
        self.set_outdated(true);
    }

    /// Notes that the client has fetched the version with this hash.
    pub fn note_fetched(&mut self, md5: &str) {
        if md5 == self.known_md5 {
            self.set_outdated(false);
        }
    }

    fn set_outdated(&mut self, is_outdated: bool) {
        self.is_outdated = is_outdated;
        if let Some(listing) = &mut self.listing {
            listing.set_current(!is_outdated);
        }
    }
}

/// What all listeners of an agent share.
#[derive(Default)]
pub struct Listeners {
    watches: Watches<ConfigKey, Option<Config>>,
    pub applications: Applications,
}

impl Listeners {
    /// Starts to follow configurations for the client of `application`. Returns the listeners, and
    /// the configurations of which the client has another version already.
    ///
    /// A token that may not read one of the configurations is not refused, because that would keep
    /// the client from following the others.
    pub async fn start(
        &self,
        gate: &Gate,
        client: &Client,
        application: &str,
        listens: Vec<Listen>,
    ) -> Result<(Vec<Listener>, Vec<SpelledKey>), HttpError> {
        if listens.len() > LISTENS_MAX {
            return Err(too_many());
        }
        let operation = configs::operation("Nacos.Listen", Effect::Read, None);
        let check = Box::pin(reads::check_token(client));
        gate.run(client, &operation, check).await?;

        let mut listeners = Vec::new();
        for (spelled, known_md5) in listens {
            listeners.push(Listener {
                watch: self.watches.watch(client, &spelled.key()?),
                spelled,
                known_md5,
                is_outdated: false,
                listing: None,
            });
        }
        let deadline = Instant::now() + FIRST_READ_TIME_MAX;
        let mut changed = Vec::new();
        for listener in &mut listeners {
            let _ = timeout_at(deadline, listener.watch.wait_for(Option::is_some)).await;
            let value = listener.watch.borrow().clone();
            let Some(md5) = current_md5(&value) else {
                continue;
            };
            let is_current = md5 == listener.known_md5;
            if !is_current {
                changed.push(listener.spelled.clone());
                md5.clone_into(&mut listener.known_md5);
                listener.is_outdated = true;
            }
            let key = listener.spelled.key()?.kv_name();
            let address = client.machine_address();
            listener.listing = Some(self.applications.add(key, application, address, is_current));
        }
        Ok((listeners, changed))
    }
}

/// Returns the hash of a watched configuration, which is empty if the configuration is absent.
/// Returns `None` if it has not been read yet.
fn current_md5(value: &Option<Arc<Option<Config>>>) -> Option<&str> {
    let config = value.as_deref()?;
    Some(config.as_ref().map_or("", |config| &config.md5))
}

pub fn too_many() -> HttpError {
    HttpError::bad(format!(
        "a client may listen to at most {LISTENS_MAX} configurations"
    ))
}
