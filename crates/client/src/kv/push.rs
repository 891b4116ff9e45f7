//! The API for pushes, which change the keys under a prefix either at once or as a staged rollout.
//! Consul supports neither.

use tribune_api::push::{KeyEdit, Rollout, Written};

use super::Kv;
use crate::call::{Call, Read, Transport, Write, json, list, nothing};

/// The API for pushes. A push is an atomic write of many keys under one prefix. Get this API from
/// [`crate::Client::pushes`], and use [`Kv::applied`] to see which nodes have picked up the new
/// values.
///
/// ```no_run
/// # use tribune_client::*; async fn run(client: Client) -> anyhow::Result<()> {
/// let seen = client.kv().list("web/").answer().await?;
/// let edits = [api::push::KeyEdit { key: "web/old".into(), delete: true, ..Default::default() }];
/// println!("{:?}", client.pushes().preview("web/", &edits).await?);
/// client.pushes().apply("web/", &edits, seen.meta.index).option("percent", "10,100").await?;
/// # Ok(()) }
/// ```
#[derive(Debug)]
pub struct Pushes<'a>(pub(crate) &'a Transport);

impl Pushes<'_> {
    /// Lists the keys that [`Pushes::apply`] would change with the same options, without changing
    /// anything.
    pub fn preview(&self, prefix: &str, edits: &[KeyEdit]) -> Write<Vec<String>> {
        Write::new(
            self.0,
            Call::new("PUT", "/v1/dry-run/kv-push/", prefix).with_json(&edits),
            json,
        )
    }

    /// Applies all edits atomically. This fails with status 409 if the prefix has changed after
    /// `seen_index`, the index of an earlier [`Kv::list`].
    ///
    /// The options match those of `tribune kv push`: `reason`, `percent`, `to`, `hold` and
    /// `timeout`. The last four configure a staged rollout, in which the edits reach the nodes in
    /// steps. The servers continue the rollout after this call returns.
    pub fn apply(&self, prefix: &str, edits: &[KeyEdit], seen_index: u64) -> Write<Written> {
        Kv(self.0).push(prefix, edits).option("cas", seen_index)
    }

    /// Lists the staged rollouts (changes to keys that reach the nodes in steps) of a prefix,
    /// newest first. Use [`Read::watch`] to follow their progress.
    #[inline]
    pub fn rollouts(&self, prefix: &str) -> Read<Vec<Rollout>> {
        Read::new(self.0, Call::new("GET", "/v1/kv-push/", prefix), list)
    }

    /// Stops the change to the keys under `prefix` that is being rolled out to the nodes in steps,
    /// and reverts that change.
    pub fn stop(&self, prefix: &str) -> Write<()> {
        Write::new(self.0, Call::new("DELETE", "/v1/kv-push/", prefix), nothing)
    }
}
