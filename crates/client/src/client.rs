//! `Client`, the entry point of this crate. It has one accessor for each part of the API.

use std::fmt;
use std::sync::Arc;

use crate::acl::Acl;
use crate::balanced::BalancedService;
use crate::call::{Call, NO_NAME, Read, Transport, Write, bytes};
use crate::config::{Config, Timeouts, TokenFile};
use crate::connection::proxy::Proxies;
use crate::download::Download;
use crate::error::Error;
use crate::lock::Lock;
use crate::{agent, catalog, coordinate, event, health, kv, session, snapshot, status, txn};

/// A client for one agent, which it reaches over HTTP, HTTPS or a Unix socket. Clones are cheap.
///
/// ```no_run
/// # async fn run() -> Result<(), tribune_client::Error> {
/// let client = tribune_client::Client::from_env()?;
/// client.kv().put("web/port", "8080").await?;
/// let pair = client.kv().get("web/port").await?;
/// # Ok(()) }
/// ```
#[derive(Clone)]
pub struct Client(pub(crate) Transport);

impl Client {
    /// Creates a client. No connection is opened until the first request.
    ///
    /// ```no_run
    /// # use tribune_client::*; async fn run(client: Client) -> anyhow::Result<()> {
    /// let client = Client::new(Config::new("10.0.0.1:8500"))?;
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// The address is invalid, or a TLS file cannot be used.
    pub fn new(config: Config) -> Result<Self, Error> {
        Client::with_proxies(config, &Proxies::default())
    }

    /// Creates a client that reaches the agent through HTTP proxies.
    ///
    /// ```no_run
    /// # use tribune_client::*; async fn run(client: Client) -> anyhow::Result<()> {
    /// let proxies = Proxies::from_lookup(|name| std::env::var(name).ok());
    /// let client = Client::with_proxies(Config::new("10.0.0.1:8500"), &proxies)?;
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// Fails like [`Client::new`], and also if the address of a proxy is invalid.
    pub fn with_proxies(config: Config, proxies: &Proxies) -> Result<Self, Error> {
        Transport::new(config, proxies).map(Client)
    }

    /// Changes the timeouts of this client. It still shares its connections with its clones.
    ///
    /// ```no_run
    /// # use {std::time::Duration, tribune_client::*};
    /// # async fn run(client: Client) -> anyhow::Result<()> {
    /// let answer = Duration::from_secs(2);
    /// let client = client.with_timeouts(Timeouts { answer, ..Timeouts::default() });
    /// # Ok(()) }
    /// ```
    #[must_use]
    pub fn with_timeouts(mut self, timeouts: Timeouts) -> Self {
        self.0.timeouts = timeouts;
        self
    }

    /// Makes the client read its token from a file for each request, so that the token can be
    /// rotated while the program runs.
    ///
    /// ```no_run
    /// # use tribune_client::*; fn run(client: Client) {
    /// let client = client.with_token_file("/run/secrets/token");
    /// # }
    /// ```
    #[must_use]
    pub fn with_token_file(mut self, path: &str) -> Self {
        self.0.token_file = Some(Arc::new(TokenFile::new(path)));
        self
    }

    /// Creates a client from the `TRIBUNE_*` or `CONSUL_*` environment variables, and the proxy
    /// variables. If they are not set, the client connects to the agent on this machine.
    ///
    /// ```no_run
    /// # use tribune_client::*; async fn run(client: Client) -> anyhow::Result<()> {
    /// let client = Client::from_env()?;
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// Fails for the same reasons as [`Config::from_env`] and [`Client::new`].
    pub fn from_env() -> Result<Self, Error> {
        let proxies = Proxies::from_lookup(crate::config::env_var_lossy);
        Client::with_proxies(Config::from_env()?, &proxies)
    }

    /// Returns the API of the key/value store.
    ///
    /// ```no_run
    /// # use tribune_client::*; async fn run(client: Client) -> anyhow::Result<()> {
    /// client.kv().put("web/port", "8080").await?;
    /// # Ok(()) }
    /// ```
    pub fn kv(&self) -> kv::Kv<'_> {
        kv::Kv(&self.0)
    }

    /// Returns the API for reading earlier versions of keys and for undoing changes.
    pub fn history(&self) -> kv::History<'_> {
        kv::History(&self.0)
    }

    /// Returns the API for pushes, which change all keys under a prefix, either at once or as a
    /// staged rollout.
    pub fn pushes(&self) -> kv::Pushes<'_> {
        kv::Pushes(&self.0)
    }

    /// Returns the API for ACL tokens and policies.
    pub fn acl(&self) -> Acl<'_> {
        Acl(&self.0)
    }

    /// Returns the API for sessions.
    ///
    /// ```no_run
    /// # use tribune_client::*; async fn run(client: Client) -> anyhow::Result<()> {
    /// let sessions = client.session().list().await?;
    /// # Ok(()) }
    /// ```
    pub fn session(&self) -> session::Sessions<'_> {
        session::Sessions(&self.0)
    }

    /// Returns the API of the connected agent, including its services and checks.
    ///
    /// ```no_run
    /// # use tribune_client::*; async fn run(client: Client) -> anyhow::Result<()> {
    /// let members = client.agent().members().await?;
    /// # Ok(()) }
    /// ```
    pub fn agent(&self) -> agent::Agent<'_> {
        agent::Agent(&self.0)
    }

    /// Returns the API of the catalog, which lists all nodes and services.
    ///
    /// ```no_run
    /// # use tribune_client::*; async fn run(client: Client) -> anyhow::Result<()> {
    /// let nodes = client.catalog().nodes().await?;
    /// # Ok(()) }
    /// ```
    pub fn catalog(&self) -> catalog::Catalog<'_> {
        catalog::Catalog(&self.0)
    }

    /// Returns the API for health checks and healthy service instances.
    ///
    /// ```no_run
    /// # use tribune_client::*; async fn run(client: Client) -> anyhow::Result<()> {
    /// let instances = client.health().passing("web").await?;
    /// # Ok(()) }
    /// ```
    pub fn health(&self) -> health::Health<'_> {
        health::Health(&self.0)
    }

    /// Returns the API for network coordinates.
    ///
    /// ```no_run
    /// # use tribune_client::*; async fn run(client: Client) -> anyhow::Result<()> {
    /// let nodes = client.coordinate().nodes().await?;
    /// # Ok(()) }
    /// ```
    pub fn coordinate(&self) -> coordinate::Coordinates<'_> {
        coordinate::Coordinates(&self.0)
    }

    /// Returns the API that reports the Raft leader and the voting servers.
    ///
    /// ```no_run
    /// # use tribune_client::*; async fn run(client: Client) -> anyhow::Result<()> {
    /// let leader = client.status().leader().await?;
    /// # Ok(()) }
    /// ```
    pub fn status(&self) -> status::Status<'_> {
        status::Status(&self.0)
    }

    /// Returns the API with which operators manage the servers.
    ///
    /// ```no_run
    /// # use tribune_client::*; async fn run(client: Client) -> anyhow::Result<()> {
    /// let state = client.operator().autopilot_state().await?;
    /// # Ok(()) }
    /// ```
    pub fn operator(&self) -> status::Operator<'_> {
        status::Operator(&self.0)
    }

    /// Returns the API for saving and restoring backups.
    ///
    /// ```no_run
    /// # use tribune_client::*; async fn run(client: Client) -> anyhow::Result<()> {
    /// let archive = client.snapshot().save().await?;
    /// # Ok(()) }
    /// ```
    pub fn snapshot(&self) -> snapshot::Snapshots<'_> {
        snapshot::Snapshots(&self.0)
    }

    /// Returns the API for user events, which are messages to all agents.
    ///
    /// ```no_run
    /// # use tribune_client::*; async fn run(client: Client) -> anyhow::Result<()> {
    /// client.event().fire("deploy", "v2").await?;
    /// # Ok(()) }
    /// ```
    pub fn event(&self) -> event::Events<'_> {
        event::Events(&self.0)
    }

    /// Runs a transaction, in which either all operations take effect or none does.
    ///
    /// ```no_run
    /// # async fn run(client: tribune_client::Client) -> Result<(), tribune_client::Error> {
    /// use tribune_client::txn;
    /// let moved = [txn::get("old"), txn::set("new", "8080"), txn::delete("old")];
    /// if let txn::TxnOutcome::Refused(errors) = client.txn(&moved).await? {
    ///     eprintln!("nothing was changed: {errors:?}");
    /// }
    /// # Ok(()) }
    /// ```
    pub fn txn(&self, ops: &[tribune_api::txn::TxnOp]) -> Write<txn::TxnOutcome> {
        Write::new(
            &self.0,
            Call::new("PUT", "/v1/txn", NO_NAME).with_json(&ops),
            txn::outcome,
        )
    }

    /// Creates a distributed lock on `key` that follows Consul's convention. See [`Lock`].
    ///
    /// ```no_run
    /// # use tribune_client::*; async fn run(client: Client) -> anyhow::Result<()> {
    /// let held = client.lock("leader").acquire().await?;
    /// # Ok(()) }
    /// ```
    pub fn lock(&self, key: impl Into<String>) -> Lock {
        Lock::new(self.0.clone(), key.into())
    }

    /// Creates a client-side load balancer, which spreads this program's requests over the healthy
    /// instances of a service. See [`BalancedService`].
    ///
    /// ```no_run
    /// # use tribune_client::*; async fn run(client: Client) -> anyhow::Result<()> {
    /// let instance = client.balanced("web").pick().await?;
    /// # Ok(()) }
    /// ```
    pub fn balanced(&self, service: impl Into<String>) -> BalancedService {
        BalancedService::new(&self.0, service.into())
    }

    /// Sends a `GET` request to any path. Use this for routes that have no method in this crate.
    ///
    /// ```no_run
    /// # use tribune_client::*; async fn run(client: Client) -> anyhow::Result<()> {
    /// let json = client.get("/v1/agent/host").await?;
    /// # Ok(()) }
    /// ```
    pub fn get(&self, path: &str) -> Read<bytes::Bytes> {
        Read::new(&self.0, Call::new("GET", path, NO_NAME), bytes)
    }

    /// Sends a `PUT` request to any path. Use this for routes that have no method in this crate.
    ///
    /// ```no_run
    /// # use tribune_client::*; async fn run(client: Client) -> anyhow::Result<()> {
    /// client.put("/v1/agent/check/pass/job", "").await?;
    /// # Ok(()) }
    /// ```
    pub fn put(&self, path: &str, body: impl Into<bytes::Bytes>) -> Write<bytes::Bytes> {
        Write::new(
            &self.0,
            Call::new("PUT", path, NO_NAME).with_body(body),
            bytes,
        )
    }

    /// Sends a `DELETE` request to any path. Use this for routes that have no method in this crate.
    ///
    /// ```no_run
    /// # use tribune_client::*; async fn run(client: Client) -> anyhow::Result<()> {
    /// client.delete("/v1/kv/web/port").await?;
    /// # Ok(()) }
    /// ```
    pub fn delete(&self, path: &str) -> Write<bytes::Bytes> {
        Write::new(&self.0, Call::new("DELETE", path, NO_NAME), bytes)
    }

    /// Sends a `GET` request and streams the response, for routes with a long or endless body.
    ///
    /// ```no_run
    /// # use tribune_client::*; async fn run(client: Client) -> anyhow::Result<()> {
    /// let metrics = client.download("/v1/agent/metrics/stream").await?;
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// The agent cannot be reached, or refuses the request.
    pub async fn download(&self, path: &str) -> Result<Download, Error> {
        Download::open(&self.0, &Call::new("GET", path, NO_NAME)).await
    }

    /// Returns the ACL rule that caused the most recent denial, if the agent reported the rule.
    ///
    /// ```no_run
    /// # fn run(client: tribune_client::Client) {
    /// let rule = client.last_denial().unwrap_or_default();
    /// # }
    /// ```
    pub fn last_denial(&self) -> Option<String> {
        self.0.last_denial()
    }
}

impl fmt::Debug for Client {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(&self.0, out)
    }
}
