//! Keys and values. Locks and sessions have modules of their own.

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

/// See [`crate::Client::kv`]. A key is bytes; text is the usual case.
#[derive(Debug)]
pub struct Kv<'a>(pub(crate) &'a Transport);

impl Kv<'_> {
    /// One key, or none.
    ///
    /// ```no_run
    /// # use tribune_client::*; async fn run(client: Client) -> anyhow::Result<()> {
    /// let bytes = client.kv().get("web/port").await?.map(|pair| pair.value.0);
    /// # Ok(()) }
    /// ```
    pub fn get(&self, key: impl AsRef<[u8]>) -> Read<Option<KvPair>> {
        Read::new(self.0, Call::new("GET", ROUTE, key), first)
    }

    /// Every key that begins with `prefix`, in byte order.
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

    /// The names of those keys. A `separator` that is not empty ends each name behind its first
    /// occurrence after the prefix, so that `"/"` lists one level.
    ///
    /// ```no_run
    /// # use tribune_client::*; async fn run(client: Client) -> anyhow::Result<()> {
    /// let folders = client.kv().keys("", "/").await?;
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

    /// Sets a key only if its `modify_index` is still this one; 0 means only if it is absent.
    /// The answer is whether it was set.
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

    /// Sets a key and takes its lock for a session. False: another session holds it, or its
    /// lock-delay has not passed.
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

    /// Sets a key and gives up its lock. False: this session does not hold it.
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

    /// Deletes a key only if its `modify_index` is still this one. An absent key counts as deleted.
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

    /// Deletes every key that begins with `prefix`; the empty prefix is all of them.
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

    /// Writes and deletes keys of a prefix at one index. With the option `cas`, the index of an
    /// earlier [`Kv::list`], it fails if the prefix has changed since. Tribune's own route.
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

    /// Undoes the last change of a key, or of a prefix that ends with a slash. With the option
    /// `index`, it goes back to that index. Tribune's own route.
    ///
    /// ```no_run
    /// # use tribune_client::*; async fn run(client: Client) -> anyhow::Result<()> {
    /// client.kv().undo("web/").await?;
    /// # Ok(()) }
    /// ```
    pub fn undo(&self, key: &str) -> Write<Written> {
        Write::new(self.0, Call::new("PUT", "/v1/kv-undo/", key), json)
    }

    /// Which nodes have the values of a push or an undo. Tribune's own route.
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

fn set(key: impl AsRef<[u8]>, value: Value) -> Call {
    let call = Call::new("PUT", ROUTE, key).with_body(value.bytes);
    if value.flags == 0 {
        call
    } else {
        call.with("flags", value.flags)
    }
}
