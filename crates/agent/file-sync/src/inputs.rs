//! Follows key prefixes and the instances of services, using blocking queries to one agent.
//! Queries run only while the caller waits, so a slow caller may miss intermediate values, but
//! never the latest one.
//!
//! Each prefix or service is a `Source`, with its own `Reader` that runs as a stream of changes.
//! `Inputs` merges these streams, and keeps the latest data or error of each source.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::fmt::Display;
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
/// The characters that are percent-encoded in a URL.
const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'/');

/// Follows KV prefixes and services with blocking queries, and holds the newest data of each. A
/// prefix or service has no entry until it has been read.
pub struct Inputs {
    fetch: Fetch,
    streams: SelectAll<BoxStream<'static, (Source, Result<Data, ReadError>)>>,
    /// The handle that cancels the stream of each followed KV prefix or service.
    followed: HashMap<Source, AbortHandle>,
    /// The error of each source whose last read has failed.
    errors: SortedMap<Source, ReadError>,
    /// The keys under each followed KV prefix.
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
    /// Identifies the cluster that the keys were read from. If keys go missing later, this helps to
    /// tell a deliberate deletion from a cluster that was rebuilt without them. It is `None` if the
    /// agent or the servers are too old to report it.
    origin: Option<KeysOrigin>,
    /// True if at least one key under the prefix was created before the cluster's last full restore
    /// or recovery.
    has_restored_key: bool,
}

impl Keys {
    /// Returns the names of these KV keys, and the cluster and index at which they were read. The
    /// node saves this record, so that a later update knows which files it may delete.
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
    /// True if a retry is unlikely to help: the agent refused the read, is too old to have the HTTP
    /// endpoint, or sent an unusable answer. Any other error is assumed to be temporary.
    pub is_refusal: bool,
}

impl ReadError {
    /// Returns the value for [`tribune_api::push::SyncStatus::failed`], the field in which a node
    /// reports which version of the KV keys it could not apply.
    ///
    /// A temporary error yields `None`, because a retry may still succeed. A refused read yields
    /// the special version with index 0, which means that the node cannot apply any version.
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

    /// The error for a read of this source that may succeed later.
    fn temporary_error(&self, reason: &dyn Display) -> ReadError {
        ReadError {
            text: self.error_text(reason),
            is_refusal: false,
        }
    }

    /// The error for a read of this source that the agent refused, or whose answer is unusable.
    fn refusal(&self, reason: &dyn Display) -> ReadError {
        ReadError {
            text: self.error_text(reason),
            is_refusal: true,
        }
    }

    fn error_text(&self, reason: &dyn Display) -> String {
        let (what, name) = match self {
            Source::Keys(prefix) => ("the keys of", prefix),
            Source::Service(name) => ("the service", name),
        };
        format!("cannot read {what} {name:?}: {reason}")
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

    /// Returns true once the first read of every followed KV prefix and service has finished, with
    /// data or with an error.
    pub fn is_complete(&self) -> bool {
        self.followed.keys().all(|source| {
            let has_data = match source {
                Source::Keys(prefix) => self.keys.contains_key(prefix),
                Source::Service(name) => self.services.contains_key(name),
            };
            has_data || self.errors.contains_key(source)
        })
    }

    /// Returns an error if the last read of any followed KV prefix, or of a service in `services`,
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
        // Collect any further changes that are already waiting. Limit their number, so that a
        // constant flow of changes cannot keep this loop running.
        let already_ready = std::iter::from_fn(|| self.streams.next().now_or_never().flatten());
        let changes: Vec<_> = [first]
            .into_iter()
            .chain(already_ready.take(self.followed.len()))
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
                // Unreachable: a KV prefix always yields keys, and a service always yields
                // instances.
                _ => {}
            }
        }
    }
}

/// The URL parameters, such as `&index=42`, that make the next read block until the data changes.
/// They contain the data's index, so comparing them also shows whether the data has changed.
type WaitParams = String;

/// Reads one KV prefix or service again and again, with blocking queries.
struct Reader {
    fetch: Fetch,
    source: Source,
    /// The outcome of the last read, without its data, or `None` before the first read.
    last: Option<Result<WaitParams, ReadError>>,
}

impl Reader {
    /// Reads until the result differs from the previous one, and returns it.
    async fn next(&mut self) -> Result<Data, ReadError> {
        loop {
            if matches!(self.last, Some(Err(_))) {
                tokio::time::sleep(RETRY_AFTER).await;
            }
            let (latest, result) = match self.read().await {
                Ok((wait_params, data)) => (Ok(wait_params), Ok(data)),
                Err(error) => (Err(error.clone()), Err(error)),
            };
            // `latest` holds either an error or the URL parameters for the next blocking query,
            // such as `&index=42`. They contain the data's index, so they differ if the data has
            // changed.
            let has_changed = self.last.as_ref() != Some(&latest);
            if has_changed {
                self.last = Some(latest);
                return result;
            }
        }
    }

    /// Reads the KV prefix or the service once. Returns the URL parameters that make the next read
    /// a blocking query, and the data.
    async fn read(&self) -> Result<(WaitParams, Data), ReadError> {
        let source = &self.source;
        let (path, name) = match source {
            Source::Keys(prefix) => ("/v1/agent/kv/", prefix),
            Source::Service(name) => ("/v1/health/service/", name),
        };
        let wait_params = match &self.last {
            Some(Ok(wait_params)) => wait_params.as_str(),
            Some(Err(_)) | None => "",
        };
        // A service and a KV prefix are read with the same parameters. `passing` selects the
        // healthy instances of a service, and the KV endpoint ignores it.
        let target = format!(
            "{path}{}?stale&passing{wait_params}",
            utf8_percent_encode(name, ESCAPED)
        );
        let answer = (self.fetch)(target)
            .await
            .map_err(|error| source.temporary_error(&error))?;
        let text = || String::from_utf8_lossy(&answer.body);
        match answer.status {
            200 => {}
            404 => return Err(source.refusal(&"the agent runs an older version")),
            400 | 403 => return Err(source.refusal(&text().trim())),
            _ => return Err(source.temporary_error(&text().trim())),
        }

        match source {
            Source::Keys(prefix) => self.decode_keys(prefix, &answer),
            Source::Service(_) => self.decode_instances(&answer),
        }
    }

    /// Returns the URL parameters for the next blocking query, and the instances in `answer`.
    fn decode_instances(&self, answer: &Fetched) -> Result<(WaitParams, Data), ReadError> {
        let instances: Vec<Value> =
            serde_json::from_slice(&answer.body).map_err(|error| self.source.refusal(&error))?;
        // If ACLs hide every instance, fail instead of rendering a file without instances.
        if instances.is_empty() && answer.is_filtered {
            let reason = "the token may not read its instances or their nodes";
            return Err(self.source.refusal(&reason));
        }
        let wait_params = format!("&index={}", answer.index);
        Ok((wait_params, Data::Service(instances.into())))
    }

    /// Returns the URL parameters for the next blocking query, and the keys in `answer`.
    fn decode_keys(&self, prefix: &str, answer: &Fetched) -> Result<(WaitParams, Data), ReadError> {
        let NodeKeysWithOrigin {
            keys: node_keys,
            origin,
        } = serde_json::from_slice(&answer.body).map_err(|error| self.source.refusal(&error))?;
        let NodeKeys {
            version,
            steps_index,
            keys: pairs,
        } = node_keys;

        // Find out whether any of these keys came from a restored backup. If so, the backup covered
        // this KV prefix. File sync needs to know that in order to tell a deleted key, whose file
        // it removes, from a key that was lost in the restore, whose file it keeps.
        //
        // `start_index` is the index of the cluster's last full restore or recovery. If there was
        // none, it is 1, which makes the range empty. An agent that is too old to report it sends
        // no `origin`.
        let has_restored_key = origin.as_ref().is_some_and(|origin| {
            let indexes_before_restore = 1..origin.start_index;
            pairs
                .iter()
                .any(|pair| indexes_before_restore.contains(&pair.create_index))
        });
        let values = pairs
            .into_iter()
            .filter(|pair| !pair.key.ends_with('/'))
            .filter_map(|pair| Some((pair.key.strip_prefix(prefix)?.to_owned(), pair.value.0)));

        let origin_params = origin_params(origin.as_ref());
        // `index` ends the next blocking query when the keys change in the KV store. A staged
        // rollout gives nodes new values before it writes them there, so `steps` also ends the
        // query when this node's turn comes.
        let wait_params = format!(
            "&index={}&steps={steps_index}{origin_params}",
            version.index
        );
        let keys = Keys {
            version,
            values: values.collect_map(),
            origin,
            has_restored_key,
        };
        Ok((wait_params, Data::Keys(keys)))
    }
}

/// Returns the URL parameters that tell the agent which cluster the last read of the KV keys came
/// from. If the agent has switched to another cluster, it then ends the blocking query, because the
/// index of the last read means nothing there.
fn origin_params(origin: Option<&KeysOrigin>) -> String {
    match origin.map(|origin| origin.cluster.as_str()) {
        None => String::new(),
        // The cluster's id is not known yet. Block for only a second, in order to learn it soon.
        Some("") => "&wait=1s".to_owned(),
        Some(cluster) => format!("&cluster={}", utf8_percent_encode(cluster, ESCAPED)),
    }
}
