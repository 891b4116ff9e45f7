//! The handle: settings, connection pool, and one accessor per noun. Cheap to clone.

use std::fmt;
use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use http_body_util::Full;
use hyper::body::Incoming;
use hyper::header::{AUTHORIZATION, HOST, HeaderMap, PROXY_AUTHORIZATION, USER_AGENT};
use hyper::{Request, Response};
use tokio::time::error::Elapsed;
use tokio::time::timeout;

use crate::balanced::BalancedService;
use crate::call::{Call, Meta, Read, Reply, Write, bytes};
use crate::config::{Config, Endpoint, Timeouts, Token, TokenFile};
use crate::connection::proxy::{Proxies, Proxy};
use crate::connection::{Connection, Pool, RequestBody};
use crate::download::Download;
use crate::error::{Cause, Error};
use crate::lock::Lock;
use crate::tls::config_of_api;
use crate::{agent, catalog, coordinate, event, health, kv, session, snapshot, status, txn};

/// An agent, over HTTP or a unix socket.
///
/// ```no_run
/// # async fn run() -> Result<(), tribune_client::Error> {
/// let client = tribune_client::Client::from_env()?;
/// client.kv().put("web/port", "8080").await?;
/// let pair = client.kv().get("web/port").await?;
/// # Ok(()) }
/// ```
#[derive(Clone)]
pub struct Client {
    token_file: Option<Arc<TokenFile>>,
    shared: Arc<Shared>,
    timeouts: Timeouts,
}

struct Shared {
    pool: Pool,
    config: Config,
    last_denial: std::sync::Mutex<Option<String>>,
}

impl Client {
    /// Connects on the first request.
    ///
    /// ```no_run
    /// # use tribune_client::*; async fn run(client: Client) -> anyhow::Result<()> {
    /// let client = Client::new(Config::new("10.0.0.1:8500"))?;
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// The address is not usable, or a file for TLS.
    pub fn new(config: Config) -> Result<Self, Error> {
        Client::with_proxies(config, &Proxies::default())
    }

    /// The same with proxies on the way to the agent.
    ///
    /// ```no_run
    /// # use tribune_client::*; async fn run(client: Client) -> anyhow::Result<()> {
    /// let proxies = Proxies::from_lookup(|name| std::env::var(name).ok());
    /// let client = Client::with_proxies(Config::new("10.0.0.1:8500"), &proxies)?;
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// As [`Client::new`], or the address of a proxy is not usable.
    pub fn with_proxies(config: Config, proxies: &Proxies) -> Result<Self, Error> {
        let endpoint = Endpoint::parse(&config.address, config.tls)?;
        let tls = match endpoint.is_tls() {
            true => Some(config_of_api(&config.tls_files, !config.tls_skip_verify)),
            false => None,
        };
        let tls = tls.transpose().map_err(Error::Invalid)?;
        let server_name = config.tls_files.server_name.clone().unwrap_or_default();
        let proxy = match &endpoint {
            Endpoint::Tcp { host, .. } => proxies.find(endpoint.is_tls(), host, endpoint.port())?,
            Endpoint::Unix(_) => None,
        };
        let pool = Pool::new(endpoint, tls.map(Arc::new), server_name, proxy);
        Ok(Client {
            shared: Arc::new(Shared { pool, config, last_denial: None.into() }),
            token_file: None,
            timeouts: Timeouts::default(),
        })
    }

    /// The same client, which shares its connections, with other times.
    ///
    /// ```no_run
    /// # use {std::time::Duration, tribune_client::*};
    /// # async fn run(client: Client) -> anyhow::Result<()> {
    /// let answer = Duration::from_secs(2);
    /// let client = client.with_timeouts(Timeouts { answer, ..Timeouts::default() });
    /// # Ok(()) }
    /// ```
    #[must_use]
    pub fn with_timeouts(self, timeouts: Timeouts) -> Self {
        Client { timeouts, ..self }
    }

    /// Reads the token from a file for each request, so that it can be replaced.
    ///
    /// ```no_run
    /// # use tribune_client::*; fn run(client: Client) {
    /// let client = client.with_token_file("/run/secrets/token");
    /// # }
    /// ```
    #[must_use]
    pub fn with_token_file(self, path: &str) -> Self {
        Client { token_file: Some(Arc::new(TokenFile::new(path))), ..self }
    }

    pub(crate) fn timeouts(&self) -> &Timeouts {
        &self.timeouts
    }

    /// The agent that the `CONSUL_*` variables name; without them that of this machine. It uses the
    /// proxies of the environment.
    ///
    /// ```no_run
    /// # use tribune_client::*; async fn run(client: Client) -> anyhow::Result<()> {
    /// let client = Client::from_env()?;
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// As [`Config::from_env`] and [`Client::new`].
    pub fn from_env() -> Result<Self, Error> {
        let proxies = Proxies::from_lookup(|name| std::env::var(name).ok());
        Client::with_proxies(Config::from_env()?, &proxies)
    }

    /// Keys and values.
    ///
    /// ```no_run
    /// # use tribune_client::*; async fn run(client: Client) -> anyhow::Result<()> {
    /// client.kv().put("web/port", "8080").await?;
    /// # Ok(()) }
    /// ```
    pub fn kv(&self) -> kv::Kv<'_> {
        kv::Kv(self)
    }

    /// Sessions.
    ///
    /// ```no_run
    /// # use tribune_client::*; async fn run(client: Client) -> anyhow::Result<()> {
    /// let sessions = client.session().list().await?;
    /// # Ok(()) }
    /// ```
    pub fn session(&self) -> session::Sessions<'_> {
        session::Sessions(self)
    }

    /// The agent itself, with its services and checks.
    ///
    /// ```no_run
    /// # use tribune_client::*; async fn run(client: Client) -> anyhow::Result<()> {
    /// let members = client.agent().members().await?;
    /// # Ok(()) }
    /// ```
    pub fn agent(&self) -> agent::Agent<'_> {
        agent::Agent(self)
    }

    /// All nodes and services.
    ///
    /// ```no_run
    /// # use tribune_client::*; async fn run(client: Client) -> anyhow::Result<()> {
    /// let nodes = client.catalog().nodes().await?;
    /// # Ok(()) }
    /// ```
    pub fn catalog(&self) -> catalog::Catalog<'_> {
        catalog::Catalog(self)
    }

    /// Checks, and the instances that pass them.
    ///
    /// ```no_run
    /// # use tribune_client::*; async fn run(client: Client) -> anyhow::Result<()> {
    /// let instances = client.health().passing("web").await?;
    /// # Ok(()) }
    /// ```
    pub fn health(&self) -> health::Health<'_> {
        health::Health(self)
    }

    /// Network coordinates.
    ///
    /// ```no_run
    /// # use tribune_client::*; async fn run(client: Client) -> anyhow::Result<()> {
    /// let nodes = client.coordinate().nodes().await?;
    /// # Ok(()) }
    /// ```
    pub fn coordinate(&self) -> coordinate::Coordinates<'_> {
        coordinate::Coordinates(self)
    }

    /// The leader and the voters.
    ///
    /// ```no_run
    /// # use tribune_client::*; async fn run(client: Client) -> anyhow::Result<()> {
    /// let leader = client.status().leader().await?;
    /// # Ok(()) }
    /// ```
    pub fn status(&self) -> status::Status<'_> {
        status::Status(self)
    }

    /// The servers, for operators.
    ///
    /// ```no_run
    /// # use tribune_client::*; async fn run(client: Client) -> anyhow::Result<()> {
    /// let state = client.operator().autopilot_state().await?;
    /// # Ok(()) }
    /// ```
    pub fn operator(&self) -> status::Operator<'_> {
        status::Operator(self)
    }

    /// Backups and restores.
    ///
    /// ```no_run
    /// # use tribune_client::*; async fn run(client: Client) -> anyhow::Result<()> {
    /// let archive = client.snapshot().save().await?;
    /// # Ok(()) }
    /// ```
    pub fn snapshot(&self) -> snapshot::Snapshots<'_> {
        snapshot::Snapshots(self)
    }

    /// Messages to all agents.
    ///
    /// ```no_run
    /// # use tribune_client::*; async fn run(client: Client) -> anyhow::Result<()> {
    /// client.event().fire("deploy", "v2").await?;
    /// # Ok(()) }
    /// ```
    pub fn event(&self) -> event::Events<'_> {
        event::Events(self)
    }

    /// All operations take effect, or none does.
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
        Write::new(self, Call::new("PUT", "/v1/txn", "").with_json(&ops), txn::outcome)
    }

    /// A lock on a key by Consul's convention; see [`Lock`].
    ///
    /// ```no_run
    /// # use tribune_client::*; async fn run(client: Client) -> anyhow::Result<()> {
    /// let held = client.lock("leader").acquire().await?;
    /// # Ok(()) }
    /// ```
    pub fn lock(&self, key: impl Into<String>) -> Lock {
        Lock::new(self.clone(), key.into())
    }

    /// A service whose healthy instances share the requests of this program; see
    /// [`BalancedService`].
    ///
    /// ```no_run
    /// # use tribune_client::*; async fn run(client: Client) -> anyhow::Result<()> {
    /// let instance = client.balanced("web").pick().await?;
    /// # Ok(()) }
    /// ```
    pub fn balanced(&self, service: impl Into<String>) -> BalancedService {
        BalancedService::new(self, service.into())
    }

    /// Any route that has no method here.
    ///
    /// ```no_run
    /// # use tribune_client::*; async fn run(client: Client) -> anyhow::Result<()> {
    /// let json = client.get("/v1/agent/host").await?;
    /// # Ok(()) }
    /// ```
    pub fn get(&self, path: &str) -> Read<bytes::Bytes> {
        Read::new(self, Call::new("GET", path, ""), bytes)
    }

    /// Any route that has no method here.
    ///
    /// ```no_run
    /// # use tribune_client::*; async fn run(client: Client) -> anyhow::Result<()> {
    /// client.put("/v1/agent/check/pass/job", "").await?;
    /// # Ok(()) }
    /// ```
    pub fn put(&self, path: &str, body: impl Into<bytes::Bytes>) -> Write<bytes::Bytes> {
        Write::new(self, Call::new("PUT", path, "").with_body(body), bytes)
    }

    /// Any route that has no method here.
    ///
    /// ```no_run
    /// # use tribune_client::*; async fn run(client: Client) -> anyhow::Result<()> {
    /// client.delete("/v1/kv/web/port").await?;
    /// # Ok(()) }
    /// ```
    pub fn delete(&self, path: &str) -> Write<bytes::Bytes> {
        Write::new(self, Call::new("DELETE", path, ""), bytes)
    }

    /// Any route whose answer is long, or has no end.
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
        Download::open(self, &Call::new("GET", path, "")).await
    }

    /// Sends a call with a body of any length.
    pub(crate) async fn upload(&self, call: &Call, body: impl RequestBody) -> Result<Reply, Error> {
        let (target, request) = self.request(&self.with_defaults(call))?;
        let sending = self.shared.pool.upload(request.map(|_| body), self.timeouts.connect);
        self.reply(call, &target, sending).await
    }

    pub(crate) async fn send(&self, call: &Call) -> Result<Reply, Error> {
        let call = &self.with_defaults(call);
        if kv::exact::is_clean(&call.path) {
            return self.send_once(call).await;
        }
        let reply = self.send_once(&kv::exact::transaction(call)?).await?;
        kv::exact::answer(call, reply)
    }

    /// Sends a call whose answer never ends by itself.
    pub(crate) async fn open(
        &self,
        call: &Call,
    ) -> Result<(Connection, Response<Incoming>), Error> {
        let (target, request) = self.request(&self.with_defaults(call))?;
        let opening = self.shared.pool.open(request, self.timeouts.connect);
        let opened = timeout(self.timeouts.answer, opening).await;
        self.answered(call, &target, opened).inspect(|(_, answer)| self.note_denial(answer))
    }

    fn note_denial<T>(&self, answer: &Response<T>) {
        if answer.status() == 403
            && let Ok(mut last) = self.shared.last_denial.lock()
        {
            let reason = answer.headers().get(tribune_api::acl::REASON_HEADER);
            *last = reason.and_then(|text| text.to_str().ok()).map(str::to_owned);
        }
    }

    fn answered<T>(
        &self,
        call: &Call,
        target: &str,
        answer: Result<Result<T, Cause>, Elapsed>,
    ) -> Result<T, Error> {
        let answer = answer.unwrap_or_else(|elapsed| {
            self.shared.pool.close_idle();
            Err(Cause::late("no answer in time", elapsed))
        });
        answer.map_err(|cause| {
            let method = match call.method {
                "GET" => "Get",
                "DELETE" => "Delete",
                _ => "Put",
            };
            let endpoint = &self.shared.pool.endpoint;
            let scheme = if endpoint.is_tls() { "https" } else { "http" };
            let url = format!("{scheme}://{}{target}", endpoint.authority());
            Error::Transport { method, url, cause }
        })
    }

    /// The call with the options of the client that it does not set itself.
    fn with_defaults(&self, call: &Call) -> Call {
        let config = &self.shared.config;
        let mut call = call.clone();
        let is_set = |call: &Call, name| call.query.iter().any(|(known, _)| *known == name);
        let shared = [
            ("dc", &config.datacenter),
            ("ns", &config.namespace),
            ("partition", &config.partition),
        ];
        for (name, value) in shared {
            if value.is_some() && !is_set(&call, name) {
                call.query.push((name, value.clone()));
            }
        }
        let is_read = call.method == "GET" && !is_set(&call, "consistent");
        if config.stale && is_read && !is_set(&call, "stale") {
            call = call.with_bare("stale");
        }
        call
    }

    /// The rule behind the last refusal by access control, if the agent named it.
    ///
    /// ```no_run
    /// # fn run(client: tribune_client::Client) {
    /// let why = client.last_denial().unwrap_or_default();
    /// # }
    /// ```
    pub fn last_denial(&self) -> Option<String> {
        self.shared.last_denial.lock().ok()?.clone()
    }

    async fn send_once(&self, call: &Call) -> Result<Reply, Error> {
        let (target, request) = self.request(call)?;
        self.reply(call, &target, self.shared.pool.send(request, self.timeouts.connect)).await
    }

    async fn reply(
        &self,
        call: &Call,
        target: &str,
        sending: impl Future<Output = Result<Response<bytes::Bytes>, Cause>>,
    ) -> Result<Reply, Error> {
        // The agent adds up to a sixteenth to the wait; the rest is for a slow network.
        let wait = call.wait.unwrap_or_default();
        let limit = call.time_max.unwrap_or(self.timeouts.answer) + wait + wait / 16;
        let sent = timeout(limit, sending).await;
        let answer = self.answered(call, target, sent)?;
        self.note_denial(&answer);
        let (status, meta) = (answer.status().as_u16(), meta(answer.headers()));
        Ok(Reply { status, path: call.path.clone(), body: answer.into_body(), meta })
    }

    fn request(&self, call: &Call) -> Result<(String, Request<Full<bytes::Bytes>>), Error> {
        let (pool, endpoint) = (&self.shared.pool, &self.shared.pool.endpoint);
        let target = format!("{}{}", endpoint.prefix(), call.path_and_query());
        let proxy = pool.forwarding_proxy();
        let uri = match proxy {
            Some(_) => format!("http://{}{target}", endpoint.authority()),
            None => target.clone(),
        };
        let mut request = Request::builder()
            .method(call.method)
            .uri(uri)
            .header(HOST, endpoint.authority())
            .header(USER_AGENT, concat!("tribune-client/", env!("CARGO_PKG_VERSION")));
        if let Some(authorization) = proxy.and_then(Proxy::authorization) {
            request = request.header(PROXY_AUTHORIZATION, authorization);
        }
        let of_file = self.token_file.as_ref().and_then(|file| file.token());
        if let Some(token) =
            call.token.as_ref().or(of_file.as_ref()).or(self.shared.config.token.as_ref())
        {
            request = request.header("X-Consul-Token", token.header()?);
        }
        if let Some(auth) = self.shared.config.basic_auth.as_ref().map(Token::secret) {
            request = request.header(AUTHORIZATION, format!("Basic {}", STANDARD.encode(auth)));
        }
        // The error leaves out the cause, which could quote the token.
        match request.body(Full::new(call.body.clone())) {
            Ok(request) => Ok((target, request)),
            Err(_) => Err(Error::Invalid(format!("{:?} makes no valid request", call.path))),
        }
    }
}

impl fmt::Debug for Client {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        // The rest is long, and the program has set it.
        out.debug_struct("Client")
            .field("address", &self.shared.config.address)
            .finish_non_exhaustive()
    }
}

fn meta(headers: &HeaderMap) -> Meta {
    let text = |name: &str| headers.get(name).and_then(|value| value.to_str().ok());
    let number = |name: &str| text(name).and_then(|value| value.parse().ok()).unwrap_or(0);
    Meta {
        index: number("X-Consul-Index"),
        known_leader: text("X-Consul-KnownLeader") == Some("true"),
        last_contact_ms: number("X-Consul-LastContact"),
        filtered_by_acl: text("X-Consul-Results-Filtered-By-ACLs") == Some("true"),
    }
}
