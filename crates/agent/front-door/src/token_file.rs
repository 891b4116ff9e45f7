//! Switches a balancer in a process of its own to the new token in its token file.
//!
//! Invariant: the balancer keeps its token until the agent has recognized the new one, so that a
//! typo or a half-written file takes no routes away.

use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::timeout;
use tribune_client::raw::{self, is_unknown_token};
use tribune_client::{Client, Token};
use tribune_state::acl::AgentTokens;

/// How long the agent may take to say whether it knows a token.
const CHECK_TIME_MAX: Duration = Duration::from_secs(3);
/// A cheap read that needs no permission, and that only an unknown token makes the agent refuse.
const CHECK_PATH: &str = "/v1/health/service/consul";
const TOO_MANY_REQUESTS: u16 = 429;

/// The token with which a balancer reads the catalog.
pub(crate) struct CurrentToken {
    /// This client reads the token file, if there is one, for each request.
    client: Client,
    /// `None` if there is no token file.
    in_use: watch::Sender<Option<Token>>,
    /// Signals each new token. Its value is not used.
    changes: watch::Sender<AgentTokens>,
    /// True once the unknown token in the file has been logged.
    has_warned: AtomicBool,
}

impl CurrentToken {
    pub fn new(client: Client) -> CurrentToken {
        CurrentToken {
            in_use: watch::Sender::new(raw::token_in_file(&client)),
            client,
            changes: watch::Sender::default(),
            has_warned: AtomicBool::new(false),
        }
    }

    pub fn has_file(&self) -> bool {
        self.in_use.borrow().is_some()
    }

    /// Returns a client that sends the token in use.
    pub fn client(&self) -> Client {
        match self.in_use.borrow().clone() {
            Some(token) => raw::with_fixed_token(&self.client, token),
            None => self.client.clone(),
        }
    }

    pub fn changes(&self) -> watch::Receiver<AgentTokens> {
        self.changes.subscribe()
    }

    /// Reads the token file, and switches to its token if that is new and the agent knows it.
    pub async fn refresh(&self) {
        let Some(token) = raw::token_in_file(&self.client) else {
            return;
        };
        if self.in_use.borrow().as_ref() == Some(&token) {
            self.has_warned.store(false, Relaxed);
            return;
        }
        if !self.is_known(&token).await {
            return;
        }
        // Another task may have switched to the same token meanwhile.
        let earlier = self.in_use.send_replace(Some(token.clone()));
        if earlier != Some(token) {
            tracing::info!("the load balancer now uses the new token from its token file");
            self.changes.send_modify(|_| {});
        }
    }

    async fn is_known(&self, token: &Token) -> bool {
        let client = raw::with_fixed_token(&raw::in_own_datacenter(&self.client), token.clone());
        let asking = raw::fetch(&client, CHECK_PATH.to_owned());
        let Ok(Ok(answer)) = timeout(CHECK_TIME_MAX, asking).await else {
            return false;
        };
        if is_unknown_token(answer.status, &answer.body) {
            if !self.has_warned.swap(true, Relaxed) {
                tracing::warn!(
                    "the agent does not know the new token in the load balancer's token file, so \
                     the balancer keeps reading the catalog with the old one: correct the file"
                );
            }
            return false;
        }
        // While the servers are down or overloaded, the agent cannot tell whether the token exists.
        answer.status < 500 && answer.status != TOO_MANY_REQUESTS
    }
}
