//! Follows the keys of prefixes and the instances of services, by blocking queries to one agent.
//! It asks only while its user waits, so a slow user misses values between, but never the last.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::{AbortHandle, BoxFuture};
use futures_util::stream::{self, BoxStream, SelectAll};
use futures_util::{FutureExt as _, StreamExt as _};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use serde_json::Value;
use tribune_agent_core::sync::HeldKeys;
use tribune_api::push::{KeysOrigin, KeysVersion, NodeKeys, NodeKeysWithOrigin};
use tribune_client::Error;
use tribune_ordering::CollectOrdered as _;
use tribune_sorted::SortedMap;
use tribune_watch::Fetched;

/// Reads a path with its query from the agent.
pub type Fetch = Arc<dyn Fn(String) -> BoxFuture<'static, Result<Fetched, Error>> + Send + Sync>;

/// The pause after a failed read.
const RETRY_AFTER: Duration = Duration::from_secs(1);
const PATH: &AsciiSet = &NON_ALPHANUMERIC.remove(b'/');

/// The newest data. A source that has not answered yet is missing.
pub struct Inputs {
    fetch: Fetch,
    streams: SelectAll<BoxStream<'static, (Source, Result<Data, ReadError>)>>,
    followed: HashMap<Source, AbortHandle>,
    errors: SortedMap<Source, ReadError>,
    /// By prefix.
    pub keys: BTreeMap<String, Keys>,
    /// The answers of the health API, by service.
    pub(crate) services: HashMap<String, Value>,
}

/// The keys of a prefix.
#[derive(Clone, Debug, Default)]
pub struct Keys {
    pub version: KeysVersion,
    /// By their names after the prefix. Names that end with a slash are folders, and left out.
    pub values: BTreeMap<String, Bytes>,
    origin: Option<KeysOrigin>,
    has_restored_key: bool,
}

impl Keys {
    pub fn held(&self) -> HeldKeys {
        let names = self.values.keys().cloned().collect();
        let origin = self.origin.clone();
        HeldKeys {
            names,
            index: self.version.index,
            origin,
            has_restored_key: self.has_restored_key,
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReadError {
    pub text: String,
    /// True if the agent has refused the read. Other errors pass.
    pub is_refusal: bool,
}

impl ReadError {
    /// For [`tribune_api::push::SyncStatus::failed`].
    pub fn version(&self) -> Option<KeysVersion> {
        self.is_refusal.then(KeysVersion::default)
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
enum Source {
    Keys(String),
    Service(String),
}

enum Data {
    Keys(Keys),
    Service(Value),
}

impl Inputs {
    pub fn new(fetch: Fetch, prefixes: impl IntoIterator<Item = String>) -> Inputs {
        let mut inputs = Inputs {
            fetch,
            streams: SelectAll::new(),
            followed: HashMap::new(),
            errors: SortedMap::new(),
            keys: BTreeMap::new(),
            services: HashMap::new(),
        };
        prefixes
            .into_iter()
            .for_each(|prefix| inputs.follow(Source::Keys(prefix)));
        inputs
    }

    /// Follows these services from now on, and no others.
    pub(crate) fn follow_services(&mut self, names: &BTreeSet<String>) {
        let stays = |source: &Source| !matches!(source, Source::Service(it) if !names.contains(it));
        self.followed
            .extract_if(|source, _| !stays(source))
            .for_each(|(_, it)| it.abort());
        self.errors.retain(|source, _| stays(source));
        self.services.retain(|name, _| names.contains(name));
        names
            .iter()
            .for_each(|name| self.follow(Source::Service(name.clone())));
    }

    fn follow(&mut self, source: Source) {
        if self.followed.contains_key(&source) {
            return;
        }
        let reader = Reader {
            fetch: self.fetch.clone(),
            source: source.clone(),
            last: None,
        };
        let (changes, handle) = stream::abortable(stream::unfold(reader, |mut reader| async {
            let change = reader.next().await;
            Some(((reader.source.clone(), change), reader))
        }));
        self.followed.insert(source, handle);
        self.streams.push(changes.boxed());
    }

    /// True if every source has answered, or has failed.
    pub fn is_complete(&self) -> bool {
        self.followed.keys().all(|source| {
            self.errors.contains_key(source)
                || match source {
                    Source::Keys(prefix) => self.keys.contains_key(prefix),
                    Source::Service(name) => self.services.contains_key(name),
                }
        })
    }

    /// The error of a prefix, or of one of these services, whose last read has failed.
    pub fn error(&self, services: &BTreeSet<String>) -> Option<&ReadError> {
        let counts =
            |source: &Source| !matches!(source, Source::Service(it) if !services.contains(it));
        let errors = self.errors.iter().filter(|(source, _)| counts(source));
        errors
            .map(|(_, error)| error)
            .max_by_key(|error| error.is_refusal)
    }

    /// The services that it follows.
    pub(crate) fn followed_services(&self) -> BTreeSet<String> {
        let name = |source: &Source| {
            if let Source::Service(it) = source {
                Some(it.clone())
            } else {
                None
            }
        };
        self.followed.keys().filter_map(name).collect()
    }

    /// Waits until a source has new data or an error. It may be cancelled.
    pub fn changed(&mut self) -> BoxFuture<'_, ()> {
        Box::pin(self.take_changes())
    }

    async fn take_changes(&mut self) {
        let Some(first) = self.streams.next().await else {
            return std::future::pending().await;
        };
        let others = std::iter::from_fn(|| self.streams.next().now_or_never().flatten());
        let all: Vec<_> = [first]
            .into_iter()
            .chain(others.take(self.followed.len()))
            .collect();
        for (source, result) in all {
            self.errors.remove(&source);
            match (source, result) {
                (source, Err(error)) => drop(self.errors.insert(source, error)),
                (Source::Keys(prefix), Ok(Data::Keys(keys))) => {
                    drop(self.keys.insert(prefix, keys))
                }
                (Source::Service(name), Ok(Data::Service(all))) => {
                    self.services.insert(name, all);
                }
                _ => {}
            }
        }
    }
}

struct Reader {
    fetch: Fetch,
    source: Source,
    /// The parameters that wait for a change of the last answer, or the last error.
    last: Option<Result<String, ReadError>>,
}

impl Reader {
    async fn next(&mut self) -> Result<Data, ReadError> {
        loop {
            if matches!(self.last, Some(Err(_))) {
                tokio::time::sleep(RETRY_AFTER).await;
            }
            let (last, result) = match self.read().await {
                Ok((last, data)) => (Ok(last), Ok(data)),
                Err(error) => (Err(error.clone()), Err(error)),
            };
            if self.last.replace(last.clone()) != Some(last) {
                return result;
            }
        }
    }

    async fn read(&self) -> Result<(String, Data), ReadError> {
        let (what, path, name) = match &self.source {
            Source::Keys(prefix) => ("the keys of", "/v1/agent/kv/", prefix),
            Source::Service(name) => ("the service", "/v1/health/service/", name),
        };
        let failed = |why: &dyn std::fmt::Display, is_refusal| ReadError {
            text: format!("cannot read {what} {name:?}: {why}"),
            is_refusal,
        };
        let after = self
            .last
            .as_ref()
            .and_then(|last| last.as_deref().ok())
            .unwrap_or_default();
        let target = format!(
            "{path}{}?stale&passing{after}",
            utf8_percent_encode(name, PATH)
        );
        let answer = (self.fetch)(target)
            .await
            .map_err(|error| failed(&error, false))?;
        let text = || String::from_utf8_lossy(&answer.body);
        match answer.status {
            200 => {}
            404 => return Err(failed(&"the agent runs an older version", true)),
            status => return Err(failed(&text().trim(), matches!(status, 400 | 403))),
        }
        let Source::Keys(prefix) = &self.source else {
            let all = serde_json::from_slice(&answer.body).map_err(|error| failed(&error, true))?;
            let all: Vec<Value> = all;
            // The file would lose its instances.
            if all.is_empty() && answer.is_filtered {
                return Err(failed(
                    &"the token may not read its instances or their nodes",
                    true,
                ));
            }
            return Ok((
                format!("&index={}", answer.index),
                Data::Service(all.into()),
            ));
        };
        let found = serde_json::from_slice(&answer.body).map_err(|error| failed(&error, true))?;
        let NodeKeysWithOrigin {
            keys:
                NodeKeys {
                    version,
                    steps_index,
                    keys,
                },
            origin,
        } = found;
        let restored = 1..origin.as_ref().map_or(0, |it| it.start_index);
        let has_restored_key = keys
            .iter()
            .any(|pair| restored.contains(&pair.create_index));
        let values = keys
            .into_iter()
            .filter(|pair| !pair.key.ends_with('/'))
            .filter_map(|pair| Some((pair.key.strip_prefix(prefix)?.to_owned(), pair.value.0)));
        // Another origin is news too, and an unknown one is asked for again soon.
        let of_origin = match origin.as_ref().map(|it| it.cluster.as_str()) {
            None => String::new(),
            Some("") => "&wait=1s".to_owned(),
            Some(cluster) => format!("&cluster={}", utf8_percent_encode(cluster, PATH)),
        };
        let after = format!("&index={}&steps={steps_index}{of_origin}", version.index);
        Ok((
            after,
            Data::Keys(Keys {
                version,
                values: values.collect_map(),
                origin,
                has_restored_key,
            }),
        ))
    }
}
