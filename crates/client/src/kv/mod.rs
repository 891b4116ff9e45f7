//! The API of the key/value store. Locks and sessions have their own modules.
//!
//! Each method only builds a request, which is sent when the caller awaits it. The last argument of
//! `Read::new` and `Write::new`, such as `json` or `first`, decodes the response.

pub(crate) mod exact;
mod history;
mod push;
mod value;

use tribune_api::kv::KvPair;
use tribune_api::push::{Applied, KeyEdit, Written};

use self::exact::ROUTE;
pub use self::history::History;
pub use self::push::Pushes;
pub use self::value::Value;
use crate::call::{Call, Read, Transport, Write, first, json, list_or_missing, nothing};

/// The API of the key/value store, which [`crate::Client::kv`] returns. A key can be any bytes,
/// although it is usually a string.
#[derive(Debug)]
pub struct Kv<'a>(pub(crate) &'a Transport);

impl Kv<'_> {
    /// Reads one key, or returns `None` if it does not exist.
    ///
    /// ```no_run
    /// # use tribune_client::*; async fn run(client: Client) -> anyhow::Result<()> {
    /// let bytes = client.kv().get("web/port").await?.map(|pair| pair.value.0);
    /// # Ok(()) }
    /// ```
    pub fn get(&self, key: impl AsRef<[u8]>) -> Read<Option<KvPair>> {
        Read::new(self.0, Call::new("GET", ROUTE, key), first)
    }

    /// Reads all keys that start with `prefix`, with their values, in byte order.
    ///
    /// ```no_run
    /// # use tribune_client::*; async fn run(client: Client) -> anyhow::Result<()> {
    /// for pair in client.kv().list("web/").await? {
    ///     println!("{}", pair.key);
    /// }
    /// # Ok(()) }
    /// ```
    pub fn list(&self, prefix: impl AsRef<[u8]>) -> Read<Vec<KvPair>> {
        Read::new(
            self.0,
            Call::new("GET", ROUTE, prefix).with_bare("recurse"),
            list_or_missing,
        )
    }

    /// Lists the names of the keys that start with `prefix`. If `separator` is not empty, each name
    /// is cut off after the first separator that follows the prefix, so `"/"` lists one level.
    ///
    /// ```no_run
    /// # use tribune_client::*; async fn run(client: Client) -> anyhow::Result<()> {
    /// let top_level = client.kv().keys("", "/").await?;
    /// # Ok(()) }
    /// ```
    pub fn keys(&self, prefix: impl AsRef<[u8]>, separator: &str) -> Read<Vec<String>> {
        let mut call = Call::new("GET", ROUTE, prefix).with_bare("keys");
        if !separator.is_empty() {
            call = call.with("separator", separator);
        }
        Read::new(self.0, call, list_or_missing)
    }

    /// Sets a key unconditionally.
    ///
    /// ```no_run
    /// # use tribune_client::*; async fn run(client: Client) -> anyhow::Result<()> {
    /// client.kv().put("web/port", "8080").await?;
    /// # Ok(()) }
    /// ```
    pub fn put(&self, key: impl AsRef<[u8]>, value: impl Into<Value>) -> Write<()> {
        Write::new(self.0, set(key, value.into()), nothing)
    }

    /// Sets a key only if it still has the given `modify_index`, and returns whether it was set. An
    /// index of 0 sets the key only if it does not exist.
    ///
    /// ```no_run
    /// # use tribune_client::*; async fn run(client: Client) -> anyhow::Result<()> {
    /// let is_new = client.kv().cas("web/port", "8080", 0).await?;
    /// # Ok(()) }
    /// ```
    pub fn cas(
        &self,
        key: impl AsRef<[u8]>,
        value: impl Into<Value>,
        modify_index: u64,
    ) -> Write<bool> {
        Write::new(
            self.0,
            set(key, value.into()).with("cas", modify_index),
            json,
        )
    }

    /// Sets a key and acquires its lock for a session. Returns false if another session holds the
    /// lock, or if the key's lock-delay has not passed yet.
    ///
    /// ```no_run
    /// # use tribune_client::*; async fn run(client: Client, id: String) -> anyhow::Result<()> {
    /// let is_held = client.kv().acquire("leader", "node1", &id).await?;
    /// # Ok(()) }
    /// ```
    pub fn acquire(
        &self,
        key: impl AsRef<[u8]>,
        value: impl Into<Value>,
        session: &str,
    ) -> Write<bool> {
        Write::new(
            self.0,
            set(key, value.into()).with("acquire", session),
            json,
        )
    }

    /// Sets a key and releases its lock. Returns false if `session` does not hold the lock.
    ///
    /// ```no_run
    /// # use tribune_client::*; async fn run(client: Client, id: String) -> anyhow::Result<()> {
    /// let was_held = client.kv().release("leader", "", &id).await?;
    /// # Ok(()) }
    /// ```
    pub fn release(
        &self,
        key: impl AsRef<[u8]>,
        value: impl Into<Value>,
        session: &str,
    ) -> Write<bool> {
        Write::new(
            self.0,
            set(key, value.into()).with("release", session),
            json,
        )
    }

    /// Deletes a key. An absent key is not an error.
    ///
    /// ```no_run
    /// # use tribune_client::*; async fn run(client: Client) -> anyhow::Result<()> {
    /// client.kv().delete("web/port").await?;
    /// # Ok(()) }
    /// ```
    pub fn delete(&self, key: impl AsRef<[u8]>) -> Write<()> {
        Write::new(self.0, Call::new("DELETE", ROUTE, key), nothing)
    }

    /// Deletes a key only if it still has the given `modify_index`, and returns whether it was
    /// deleted. A key that does not exist counts as deleted.
    ///
    /// ```no_run
    /// # use tribune_client::*; async fn run(client: Client) -> anyhow::Result<()> {
    /// if let Some(pair) = client.kv().get("job").await? {
    ///     client.kv().delete_cas("job", pair.modify_index).await?;
    /// }
    /// # Ok(()) }
    /// ```
    pub fn delete_cas(&self, key: impl AsRef<[u8]>, modify_index: u64) -> Write<bool> {
        Write::new(
            self.0,
            Call::new("DELETE", ROUTE, key).with("cas", modify_index),
            json,
        )
    }

    /// Deletes every key that starts with `prefix`. An empty prefix deletes all keys.
    ///
    /// ```no_run
    /// # use tribune_client::*; async fn run(client: Client) -> anyhow::Result<()> {
    /// client.kv().delete_tree("web/").await?;
    /// # Ok(()) }
    /// ```
    pub fn delete_tree(&self, prefix: impl AsRef<[u8]>) -> Write<()> {
        Write::new(
            self.0,
            Call::new("DELETE", ROUTE, prefix).with_bare("recurse"),
            nothing,
        )
    }

    /// Writes and deletes several keys under `prefix` atomically. If you set the option `cas` to
    /// the index of an earlier [`Kv::list`], the push fails if the prefix has changed since then.
    /// Only Tribune serves this route.
    ///
    /// ```no_run
    /// # use tribune_client::*; async fn run(client: Client) -> anyhow::Result<()> {
    /// let seen = client.kv().list("web/").answer().await?;
    /// let edit = api::push::KeyEdit { key: "web/old".into(), delete: true, ..Default::default() };
    /// client.kv().push("web/", &[edit]).option("cas", seen.meta.index).await?;
    /// # Ok(()) }
    /// ```
    pub fn push(&self, prefix: &str, edits: &[KeyEdit]) -> Write<Written> {
        Write::new(
            self.0,
            Call::new("PUT", "/v1/kv-push/", prefix).with_json(&edits),
            json,
        )
    }

    /// Undoes the last change of a key, or of a prefix if `key` ends with a slash. Set the option
    /// `index` to go back to that index instead. Only Tribune serves this route.
    ///
    /// ```no_run
    /// # use tribune_client::*; async fn run(client: Client) -> anyhow::Result<()> {
    /// client.kv().undo("web/").await?;
    /// # Ok(()) }
    /// ```
    pub fn undo(&self, key: &str) -> Write<Written> {
        Write::new(self.0, Call::new("PUT", "/v1/kv-undo/", key), json)
    }

    /// Reports which nodes have applied a write to their local files. It covers the nodes that
    /// mirror the keys under `prefix` into files. `written` is the value returned by a multi-key
    /// write or by an undo. Only Tribune serves this route.
    ///
    /// ```no_run
    /// # use tribune_client::*; async fn run(client: Client) -> anyhow::Result<()> {
    /// let written = client.kv().undo("web/").await?;
    /// let nodes = client.kv().applied("web/", written).await?.nodes;
    /// # Ok(()) }
    /// ```
    pub fn applied(&self, prefix: &str, written: Written) -> Read<Applied> {
        let call = Call::new("GET", ROUTE, prefix).with_bare("recurse");
        Read::new(
            self.0,
            call.with("applied", written.index)
                .with("written", written.keys),
            json,
        )
    }
}

/// Builds the request that writes `value` to `key`.
fn set(key: impl AsRef<[u8]>, value: Value) -> Call {
    let call = Call::new("PUT", ROUTE, key).with_body(value.bytes);
    if value.flags == 0 {
        call
    } else {
        call.with("flags", value.flags)
    }
}
