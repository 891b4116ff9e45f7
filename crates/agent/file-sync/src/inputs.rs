//! Follows key prefixes and the instances of services, using blocking queries to one agent.
//! Queries run only while the caller waits, so a slow caller may miss intermediate values, but
//! never the latest one.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::{AbortHandle, BoxFuture};
use futures_util::stream::{self, BoxStream, SelectAll};
use futures_util::{FutureExt as _, StreamExt as _};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use serde_json::Value;
use tribune_agent_core::file_sync::HeldKeys;
use tribune_api::push::{KeysOrigin, KeysVersion, NodeKeys, NodeKeysWithOrigin};
use tribune_client::Error;
use tribune_ordering::CollectOrdered as _;
use tribune_sorted::SortedMap;
use tribune_watch::Fetched;

/// A function that sends a GET request for a path and query string to the agent.
pub type Fetch = Arc<dyn Fn(String) -> BoxFuture<'static, Result<Fetched, Error>> + Send + Sync>;

/// The pause after a failed read.
const RETRY_AFTER: Duration = Duration::from_secs(1);
const PATH: &AsciiSet = &NON_ALPHANUMERIC.remove(b'/');

/// Watches KV prefixes and services with blocking queries, and holds the newest data of each. A
/// prefix or service has no entry until it has been read.
pub struct Inputs {
    fetch: Fetch,
    streams: SelectAll<BoxStream<'static, (Source, Result<Data, ReadError>)>>,
    followed: HashMap<Source, AbortHandle>,
    errors: SortedMap<Source, ReadError>,
    /// The keys under each watched KV prefix.
    pub keys: BTreeMap<String, Keys>,
    /// The response of the health API for each followed service.
    pub(crate) services: HashMap<String, Value>,
}

/// The keys of a prefix.
#[derive(Clone, Debug, Default)]
pub struct Keys {
    pub version: KeysVersion,
    /// The values, by key name without the prefix. Keys that end with a slash stand for
    /// directories, and are left out.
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
    /// True if the agent refused the read. Any other error is assumed to be temporary.
    pub is_refusal: bool,
}

impl ReadError {
    /// Returns the value for [`tribune_api::push::SyncStatus::failed`], which says for which
    /// version of the KV keys the sync failed. If the agent refused the read, this is the version
    /// with index 0, which stands for every version. It is `None` for a temporary error.
    pub fn version(&self) -> Option<KeysVersion> {
        self.is_refusal.then(KeysVersion::default)
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
enum Source {
    Keys(String),
    Service(String),
}

impl Source {
    /// Returns true if this source is needed to compute the files. A KV prefix always is, and a
    /// service is if `services` contains it.
    fn is_needed(&self, services: &BTreeSet<String>) -> bool {
        match self {
            Source::Keys(_) => true,
            Source::Service(name) => services.contains(name),
        }
    }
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
        for prefix in prefixes {
            inputs.follow(Source::Keys(prefix));
        }
        inputs
    }

    /// Follows these services from now on, and no others.
    pub(crate) fn follow_services(&mut self, names: &BTreeSet<String>) {
        for (_, handle) in self
            .followed
            .extract_if(|source, _| !source.is_needed(names))
        {
            handle.abort();
        }
        self.errors.retain(|source, _| source.is_needed(names));
        self.services.retain(|name, _| names.contains(name));
        for name in names {
            self.follow(Source::Service(name.clone()));
        }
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

    /// Returns true once the first read of every watched KV prefix and service has finished, with
    /// data or with an error.
    pub fn is_complete(&self) -> bool {
        self.followed.keys().all(|source| {
            self.errors.contains_key(source)
                || match source {
                    Source::Keys(prefix) => self.keys.contains_key(prefix),
                    Source::Service(name) => self.services.contains_key(name),
                }
        })
    }

    /// Returns an error if the last read of any watched KV prefix, or of a service in `services`,
    /// has failed. If there are several errors, a read that the agent refused takes priority over a
    /// temporary failure.
    pub fn error(&self, services: &BTreeSet<String>) -> Option<&ReadError> {
        let errors = self
            .errors
            .iter()
            .filter(|(source, _)| source.is_needed(services));
        errors
            .map(|(_, error)| error)
            .max_by_key(|error| error.is_refusal)
    }

    pub(crate) fn followed_services(&self) -> BTreeSet<String> {
        self.followed
            .keys()
            .filter_map(|source| match source {
                Source::Service(name) => Some(name.clone()),
                Source::Keys(_) => None,
            })
            .collect()
    }

    /// Waits until a prefix or service has new data or an error. This future is safe to cancel.
    pub fn changed(&mut self) -> BoxFuture<'_, ()> {
        Box::pin(self.take_changes())
    }

    async fn take_changes(&mut self) {
        let Some(first) = self.streams.next().await else {
            return std::future::pending().await;
        };
        let others = std::iter::from_fn(|| self.streams.next().now_or_never().flatten());
        let changes: Vec<_> = [first]
            .into_iter()
            .chain(others.take(self.followed.len()))
            .collect();
        for (source, result) in changes {
            self.errors.remove(&source);
            match (source, result) {
                (source, Err(error)) => {
                    self.errors.insert(source, error);
                }
                (Source::Keys(prefix), Ok(Data::Keys(keys))) => {
                    self.keys.insert(prefix, keys);
                }
                (Source::Service(name), Ok(Data::Service(instances))) => {
                    self.services.insert(name, instances);
                }
                _ => {}
            }
        }
    }
}

struct Reader {
    fetch: Fetch,
    source: Source,
    /// The result of the last read: either the query parameters that make the next read wait for a
    /// change, or the error.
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
            if self.last.as_ref() != Some(&last) {
                self.last = Some(last);
                return result;
            }
        }
    }

    /// Reads the KV prefix or the service once. Returns the URL parameters that make the next read
    /// a blocking query, and the data.
    async fn read(&self) -> Result<(String, Data), ReadError> {
        let (what, path, name) = match &self.source {
            Source::Keys(prefix) => ("the keys of", "/v1/agent/kv/", prefix),
            Source::Service(name) => ("the service", "/v1/health/service/", name),
        };
        let failed = |reason: &dyn std::fmt::Display, is_refusal| ReadError {
            text: format!("cannot read {what} {name:?}: {reason}"),
            is_refusal,
        };
        let wait_params = self
            .last
            .as_ref()
            .and_then(|last| last.as_deref().ok())
            .unwrap_or_default();
        let target = format!(
            "{path}{}?stale&passing{wait_params}",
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
            let instances: Vec<Value> =
                serde_json::from_slice(&answer.body).map_err(|error| failed(&error, true))?;
            // If ACLs hide every instance, fail instead of rendering a file without instances.
            if instances.is_empty() && answer.is_filtered {
                return Err(failed(
                    &"the token may not read its instances or their nodes",
                    true,
                ));
            }
            return Ok((
                format!("&index={}", answer.index),
                Data::Service(instances.into()),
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
        let restored = 1..origin.as_ref().map_or(0, |origin| origin.start_index);
        let has_restored_key = keys
            .iter()
            .any(|pair| restored.contains(&pair.create_index));
        let values = keys
            .into_iter()
            .filter(|pair| !pair.key.ends_with('/'))
            .filter_map(|pair| Some((pair.key.strip_prefix(prefix)?.to_owned(), pair.value.0)));
        // Pass the id of the cluster that supplied these keys, so that the next blocking query also
        // ends if the agent is moved to a different cluster. If the id is not known yet, block for
        // only a second, in order to learn it soon.
        let origin_params = match origin.as_ref().map(|origin| origin.cluster.as_str()) {
            None => String::new(),
            Some("") => "&wait=1s".to_owned(),
            Some(cluster) => format!("&cluster={}", utf8_percent_encode(cluster, PATH)),
        };
        let wait_params = format!(
            "&index={}&steps={steps_index}{origin_params}",
            version.index
        );
        Ok((
            wait_params,
            Data::Keys(Keys {
                version,
                values: values.collect_map(),
                origin,
                has_restored_key,
            }),
        ))
    }
}
