//! Earlier versions of keys, and undo. Consul has neither.

use serde::de::DeserializeOwned;
use tribune_api::history::{KeyDiff, KeyVersion};
use tribune_api::push::Written;

use super::Kv;
use super::exact::ROUTE;
use crate::call::{Call, Read, Reply, Transport, Write, json, list};
use crate::error::Error;

/// See [`crate::Client::history`]. A key that ends with a slash is a prefix.
///
/// ```no_run
/// # use tribune_client::*; async fn run(client: Client) -> anyhow::Result<()> {
/// let seen = client.history().versions("web/").answer().await?;
/// println!("{:?}", client.history().preview_undo("web/").await?);
/// client.history().undo("web/", seen.meta.index).option("reason", "wrong port").await?;
/// # Ok(()) }
/// ```
#[derive(Debug)]
pub struct History<'a>(pub(crate) &'a Transport);

impl History<'_> {
    /// The versions, newest first. Options: `limit` (100), and the indexes `before` and `after`.
    #[inline]
    pub fn versions(&self, key: &str) -> Read<Vec<KeyVersion>> {
        Read::new(
            self.0,
            Call::new("GET", ROUTE, key).with_bare("history"),
            |reply| rows(reply, |version| version.index > 0),
        )
    }

    /// The keys that differ from what they were at an index. The option `to` ends the range.
    #[inline]
    pub fn diff(&self, key: &str, since_index: u64) -> Read<Vec<KeyDiff>> {
        Read::new(
            self.0,
            Call::new("GET", ROUTE, key).with("diff", since_index),
            |reply| rows(reply, |diff| diff.before.is_some() || diff.after.is_some()),
        )
    }

    /// What [`History::undo`] would change with the same options. It writes nothing.
    #[inline]
    pub fn preview_undo(&self, key: &str) -> Write<Vec<KeyDiff>> {
        Write::new(self.0, Call::new("PUT", "/v1/dry-run/kv-undo/", key), json)
    }

    /// Undoes the last change, or with the option `index` all changes after that index. It fails
    /// with status 409 if a key has changed after `seen_index`, the index of an earlier read.
    pub fn undo(&self, key: &str, seen_index: u64) -> Write<Written> {
        Kv(self.0).undo(key).option("cas", seen_index)
    }
}

/// An agent without history ignores the parameter, and returns the current keys instead.
fn rows<T: DeserializeOwned>(reply: Reply, is_history: fn(&T) -> bool) -> Result<Vec<T>, Error> {
    let path = reply.path.clone();
    let rows = list(reply)?;
    if rows.iter().all(is_history) {
        return Ok(rows);
    }
    Err(Error::Decode {
        path,
        cause: "the agent does not keep a history of keys".into(),
    })
}

#[cfg(test)]
mod tests {
    use crate::ErrorKind;
    use crate::fake::{Fake, respond};

    #[tokio::test]
    async fn current_keys_are_not_mistaken_for_history() {
        let agent =
            Fake::script(vec![respond(200, 3, r#"[{"Key":"a","ModifyIndex":3}]"#); 2]).await;
        let client = agent.client();
        assert_eq!(
            client.history().versions("a").await.unwrap_err().kind(),
            ErrorKind::Unreadable
        );
        assert_eq!(
            client.history().diff("a", 1).await.unwrap_err().kind(),
            ErrorKind::Unreadable
        );
    }
}
