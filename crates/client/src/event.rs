//! User events: small messages to every agent. Gossip delivers them, and no server stores them.

use bytes::Bytes;
use tribune_api::event::UserEvent;

use crate::call::{Call, Read, Transport, Write, json, list};

/// The API for user events, which [`crate::Client::event`] returns.
#[derive(Debug)]
pub struct Events<'a>(pub(crate) &'a Transport);

impl Events<'_> {
    /// Sends an event and returns it with its id. The options `node`, `service` and `tag` are
    /// regular expressions that select the receivers; `tag` needs `service`.
    ///
    /// ```no_run
    /// # use tribune_client::*; async fn run(client: Client) -> anyhow::Result<()> {
    /// client.event().fire("deploy", "v2").option("service", "web").await?;
    /// # Ok(()) }
    /// ```
    pub fn fire(&self, name: &str, payload: impl Into<Bytes>) -> Write<UserEvent> {
        Write::new(
            self.0,
            Call::new("PUT", "/v1/event/fire/", name).with_body(payload),
            json,
        )
    }

    /// Lists the recent events with this name that the agent has seen, oldest first. An empty
    /// `name` lists all recent events.
    ///
    /// ```no_run
    /// # use tribune_client::*; async fn run(client: Client) -> anyhow::Result<()> {
    /// let newest = client.event().list("deploy").await?.pop();
    /// # Ok(()) }
    /// ```
    pub fn list(&self, name: &str) -> Read<Vec<UserEvent>> {
        let mut call = Call::new("GET", "/v1/event/list", "");
        if !name.is_empty() {
            call = call.with("name", name);
        }
        Read::new(self.0, call, list)
    }
}
