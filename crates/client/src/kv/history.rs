//! The API for reading earlier versions of keys and for undoing changes. Consul supports neither.

use serde::de::DeserializeOwned;
use tribune_api::history::{KeyDiff, KeyVersion};
use tribune_api::push::Written;

use super::Kv;
use super::exact::ROUTE;
use crate::call::{Call, Read, Reply, Transport, Write, json, list};
use crate::error::Error;

/// The API for reading and undoing past changes to keys. Get it from [`crate::Client::history`]. In
/// all its methods, a `key` that ends with a slash means a prefix.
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
    /// Lists the versions of a key, newest first. The option `limit` sets their maximum number (100
    /// by default), and the options `before` and `after` restrict their indexes.
    #[inline]
    pub fn versions(&self, key: &str) -> Read<Vec<KeyVersion>> {
        Read::new(
            self.0,
            Call::new("GET", ROUTE, key).with_bare("history"),
            // An agent without history support ignores `?history`, and returns ordinary KV entries.
            // Those have no `Index` field, so an index of 0 reveals that case.
            |reply| history_rows(reply, |version| version.index > 0),
        )
    }

    /// Lists the keys that have changed since `since_index`. Set the option `to` to compare with
    /// that index instead of the current state.
    #[inline]
    pub fn diff(&self, key: &str, since_index: u64) -> Read<Vec<KeyDiff>> {
        Read::new(
            self.0,
            Call::new("GET", ROUTE, key).with("diff", since_index),
            |reply| history_rows(reply, |diff| diff.before.is_some() || diff.after.is_some()),
        )
    }

    /// Lists what [`History::undo`] would change with the same options, without changing anything.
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

/// Decodes a list of history rows, and fails unless each one passes `is_history`. An agent that
/// keeps no history ignores the query parameter, and returns the current keys instead.
fn history_rows<T: DeserializeOwned>(
    reply: Reply,
    is_history: fn(&T) -> bool,
) -> Result<Vec<T>, Error> {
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
