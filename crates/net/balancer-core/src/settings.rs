//! The settings of a load balancer: a `load_balancer` block of the configuration, or the flags of
//! `tribune lb`.

use std::net::{IpAddr, SocketAddr};

use ipnet::IpNet;
use serde::de::Error as _;
use serde::{Deserialize, Deserializer};
use serde_json::{Map, Value};
use tribune_api::duration::GoDuration;

use crate::limits::{LimitError, Limits, parse_network};
use crate::route::{BY_HOST, Route};
use crate::selection::{Policy, Prefer, SelectionSettings, hash_of};
use crate::target::Instance;

/// A load balancer for one service at one address.
#[derive(Clone, Debug, PartialEq, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct LoadBalancer {
    /// Where clients connect, such as `:8080` or `127.0.0.1:8080`.
    pub listen: String,
    /// The name of the service. `*` for the one that the host of a request names.
    pub service: String,
    /// The datacenter of all its services; empty for the agent's own.
    pub datacenter: String,
    /// Other services, by host and path.
    pub routes: Vec<Route>,
    /// Only instances with all these tags. This and `filter` do not apply to `routes`.
    pub tags: Vec<String>,
    /// Only instances that match this expression.
    pub filter: String,
    pub protocol: Protocol,
    pub policy: Policy,
    /// What requests with the same instance have in common, for [`Policy::Hash`].
    pub hash_on: HashKey,
    pub prefer: Prefer,
    pub connect_timeout: GoDuration,
    /// From the end of the request to the head of the answer.
    pub response_timeout: GoDuration,
    /// From the end of the request to the end of the answer, with all retries; zero for no limit.
    pub request_timeout: GoDuration,
    /// In a block, these stand next to the other settings.
    #[serde(skip)]
    pub limits: Limits,
    /// How often a request is repeated at other instances, if that is safe.
    pub retries: u32,
    /// An instance with this many requests under way gets no more.
    pub max_requests: u32,
    /// A new instance gets its whole share only after this time.
    pub slow_start: GoDuration,
    /// At the end, requests under way get this time.
    pub drain_timeout: GoDuration,
    /// Clients whose `X-Forwarded-For` and `Forwarded` count: networks or addresses.
    #[serde(deserialize_with = "networks")]
    pub trusted_proxies: Vec<IpNet>,
    /// The certificate for clients and its key, as PEM files. Without them, there is no TLS.
    pub cert_file: String,
    pub key_file: String,
    /// Whether instances are reached by TLS.
    pub instance_tls: bool,
    /// The roots that sign the certificates of instances. Without it, the system's roots.
    pub instance_ca_file: String,
    /// The name in the certificates of instances. Without it, the host of their address.
    pub instance_server_name: String,
    /// Whether the certificates of instances are not verified.
    pub instance_skip_verify: bool,
    /// Whether a server may run it, although it takes time and memory that the cluster needs.
    pub allow_on_server: bool,
    /// True if the agent works without it, should its port be in use.
    #[serde(skip)]
    pub is_optional: bool,
}

/// What the balancer understands of the traffic.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Protocol {
    /// HTTP/1.1 and HTTP/2, with WebSocket and gRPC. Each request has its own instance.
    #[default]
    Http,
    /// Each connection has its own instance.
    Tcp,
}

/// What a request has in common with others that go to the same instance.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(try_from = "String")]
pub enum HashKey {
    /// The address of the client.
    #[default]
    Client,
    /// The value of a header.
    Header(String),
    /// The value of a cookie.
    Cookie(String),
}

/// Why settings cannot be used.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SettingsError {
    #[error("a load balancer needs the name of a service")]
    NoService,
    #[error("protocol = \"tcp\" needs one service: a connection has no host and no path")]
    TcpRoutes,
    #[error("listen = \"{0}\": give a port, such as \":8080\", or an address and a port")]
    Listen(String),
    #[error("hash_on = \"{0}\": must be client, header:NAME or cookie:NAME")]
    HashKey(String),
    #[error("hash_on has no effect without policy = \"hash\"")]
    UnusedHashKey,
    #[error("TLS for clients needs both cert_file and key_file")]
    HalfCertificate,
    #[error("{0} has no effect without instance_tls = true")]
    UnusedInstanceTls(&'static str),
    #[error("{0} must be greater than 0")]
    Zero(&'static str),
    #[error("{0} {1}")]
    Limit(&'static str, LimitError),
    #[error("{0}")]
    Block(String),
}

impl Default for LoadBalancer {
    fn default() -> LoadBalancer {
        LoadBalancer {
            listen: String::new(),
            service: String::new(),
            datacenter: String::new(),
            routes: Vec::new(),
            tags: Vec::new(),
            filter: String::new(),
            protocol: Protocol::default(),
            policy: Policy::default(),
            hash_on: HashKey::default(),
            prefer: Prefer::default(),
            connect_timeout: GoDuration::from_secs(1),
            response_timeout: GoDuration::from_secs(60),
            request_timeout: GoDuration::ZERO,
            limits: Limits::default(),
            retries: 2,
            max_requests: 1024,
            slow_start: GoDuration::ZERO,
            drain_timeout: GoDuration::from_secs(30),
            trusted_proxies: Vec::new(),
            cert_file: String::new(),
            key_file: String::new(),
            instance_tls: false,
            instance_ca_file: String::new(),
            instance_server_name: String::new(),
            instance_skip_verify: false,
            allow_on_server: false,
            is_optional: false,
        }
    }
}

impl LoadBalancer {
    /// The entrance of an agent: it balances the requests for all services whose metadata has
    /// `load-balanced`, by the name in the request.
    pub fn entrance(listen: SocketAddr) -> LoadBalancer {
        LoadBalancer {
            listen: listen.to_string(),
            service: BY_HOST.to_owned(),
            filter: "\"load-balanced\" in Service.Meta".to_owned(),
            is_optional: true,
            ..LoadBalancer::default()
        }
    }

    /// Reads a block of the configuration.
    ///
    /// # Errors
    /// The first setting that cannot be used.
    pub fn parse(block: &Value) -> Result<LoadBalancer, SettingsError> {
        let mut block = block.clone();
        let mut limits = Limits::default();
        let mut take = |name| {
            block
                .as_object_mut()?
                .shift_remove(name)
                .map(|value| (name, value))
        };
        for (name, value) in Limits::time_names().filter_map(&mut take) {
            let set = limits.set_time(name, with_unit(&value).map(GoDuration::to_std));
            set.map_err(|why| SettingsError::Limit(name, why))?;
        }
        for (name, value) in Limits::count_names().filter_map(&mut take) {
            limits
                .set_count(name, value.as_u64())
                .map_err(|why| SettingsError::Limit(name, why))?;
        }
        if block
            .get("request_timeout")
            .is_some_and(|time| with_unit(time).is_none())
        {
            return Err(SettingsError::Limit("request_timeout", LimitError::Time));
        }
        // These may be numbers of nanoseconds, but such a short one was meant as seconds.
        for name in ["connect_timeout", "response_timeout"] {
            let nanos = block.get(name).and_then(Value::as_u64);
            if nanos.is_some_and(|nanos| (1..1_000_000).contains(&nanos)) {
                return Err(SettingsError::Limit(name, LimitError::Time));
            }
        }
        let settings = LoadBalancer::deserialize(block).map_err(|error| {
            let names = Limits::time_names().chain(Limits::count_names());
            let names = String::from_iter(names.map(|name| format!("`{name}`, ")));
            SettingsError::Block(
                error
                    .to_string()
                    .replace("one of `listen`", &format!("one of {names}`listen`")),
            )
        })?;
        settings
            .check()
            .map(|_| LoadBalancer { limits, ..settings })
    }

    /// Checks the settings, and returns the address to listen on.
    ///
    /// # Errors
    /// The first setting that cannot be used.
    pub fn check(&self) -> Result<SocketAddr, SettingsError> {
        if self.service.is_empty() && self.routes.is_empty()
            || self.routes.iter().any(|route| route.service.is_empty())
        {
            return Err(SettingsError::NoService);
        }
        if self.protocol == Protocol::Tcp && (self.service == BY_HOST || !self.routes.is_empty()) {
            return Err(SettingsError::TcpRoutes);
        }
        if self.hash_on != HashKey::Client && self.policy != Policy::Hash {
            return Err(SettingsError::UnusedHashKey);
        }
        if self.cert_file.is_empty() != self.key_file.is_empty() {
            return Err(SettingsError::HalfCertificate);
        }
        for (name, is_set) in [
            ("instance_ca_file", !self.instance_ca_file.is_empty()),
            (
                "instance_server_name",
                !self.instance_server_name.is_empty(),
            ),
            ("instance_skip_verify", self.instance_skip_verify),
        ] {
            if is_set && !self.instance_tls {
                return Err(SettingsError::UnusedInstanceTls(name));
            }
        }
        for (name, is_zero) in [
            ("connect_timeout", self.connect_timeout <= GoDuration::ZERO),
            (
                "response_timeout",
                self.response_timeout <= GoDuration::ZERO,
            ),
            ("max_requests", self.max_requests == 0),
        ] {
            if is_zero {
                return Err(SettingsError::Zero(name));
            }
        }
        let every = self
            .listen
            .strip_prefix(':')
            .map(|port| format!("[::]:{port}"));
        let address = every.as_ref().unwrap_or(&self.listen);
        address
            .parse()
            .map_err(|_| SettingsError::Listen(self.listen.clone()))
    }

    /// The settings for selecting an instance. `own_place` says where this machine is.
    pub fn selection(&self, own_place: Instance) -> SelectionSettings {
        SelectionSettings {
            policy: self.policy,
            prefer: self.prefer,
            own: own_place,
            open_max: self.max_requests,
            slow_start: self.slow_start.to_std(),
        }
    }

    /// The tags and the filter for a service.
    pub fn selected(&self, service: &str) -> (&[String], &str) {
        let is_of_route = service != self.service && self.service != BY_HOST;
        if is_of_route {
            (&[], "")
        } else {
            (&self.tags, &self.filter)
        }
    }

    /// The watch that follows the instances of a service, as the keys of a block `watches`.
    #[deprecated(note = "build the query from `selected` and `datacenter`")]
    pub fn watch(&self, service: &str) -> Map<String, Value> {
        let (tags, filter) = self.selected(service);
        let mut keys = Map::new();
        keys.insert("type".to_owned(), "service".into());
        keys.insert("service".to_owned(), service.into());
        keys.insert("tag".to_owned(), tags.to_vec().into());
        keys.insert("filter".to_owned(), filter.into());
        keys.insert("datacenter".to_owned(), self.datacenter.as_str().into());
        keys
    }

    pub fn trusts(&self, client: IpAddr) -> bool {
        self.trusted_proxies
            .iter()
            .any(|trusted| trusted.contains(&client))
    }
}

/// A bare number would count as nanoseconds.
fn with_unit(time: &Value) -> Option<GoDuration> {
    let time = if *time == 0 {
        GoDuration::ZERO
    } else {
        time.as_str()?.parse().ok()?
    };
    (time >= GoDuration::ZERO).then_some(time)
}

fn networks<'de, D: Deserializer<'de>>(input: D) -> Result<Vec<IpNet>, D::Error> {
    let read = |text: String| {
        parse_network(&text).map_err(|why| D::Error::custom(format!("trusted_proxies: {why}")))
    };
    Vec::<String>::deserialize(input)?
        .into_iter()
        .map(read)
        .collect()
}

impl HashKey {
    /// The hash for a request from its client and its headers. Without the header or the cookie,
    /// the client decides.
    pub fn hash(&self, client: IpAddr, header: impl Fn(&str) -> Option<String>) -> u64 {
        let value = match self {
            HashKey::Client => None,
            HashKey::Header(name) => header(name),
            HashKey::Cookie(name) => header("cookie").and_then(|cookies| {
                let mut cookies = cookies
                    .split(';')
                    .filter_map(|cookie| cookie.split_once('='));
                let (_, value) = cookies.find(|(cookie, _)| cookie.trim() == name)?;
                Some(value.trim().to_owned())
            }),
        };
        hash_of(value.unwrap_or_else(|| client.to_string()).as_bytes(), 0)
    }
}

impl TryFrom<String> for HashKey {
    type Error = SettingsError;

    fn try_from(text: String) -> Result<HashKey, SettingsError> {
        match text.split_once(':') {
            None if text == "client" => Ok(HashKey::Client),
            Some(("header", name)) if !name.is_empty() => Ok(HashKey::Header(name.to_owned())),
            Some(("cookie", name)) if !name.is_empty() => Ok(HashKey::Cookie(name.to_owned())),
            _ => Err(SettingsError::HashKey(text)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(json: &str) -> Result<String, String> {
        let settings = LoadBalancer::parse(&json.parse().unwrap());
        let settings = settings.map_err(|error| error.to_string())?;
        settings
            .check()
            .map(|address| address.to_string())
            .map_err(|error| error.to_string())
    }

    #[test]
    fn settings_are_checked() {
        assert_eq!(
            check(r#"{"service": "web", "listen": ":80"}"#).unwrap(),
            "[::]:80"
        );
        assert_eq!(
            check(r#"{"service": "web", "listen": "1.2.3.4:80", "trusted_proxies": ["::1"]}"#)
                .unwrap(),
            "1.2.3.4:80"
        );
        for (json, expected) in [
            (r#"{"listen": ":80"}"#, "needs the name of a service"),
            (r#"{"service": "web"}"#, "listen = \"\": give a port"),
            (
                r#"{"service": "web", "hash_on": "x"}"#,
                "hash_on = \"x\": must be client",
            ),
            (
                r#"{"service": "web", "hash_on": "cookie:x"}"#,
                "has no effect",
            ),
            (
                r#"{"service": "web", "max_requests": 0}"#,
                "max_requests must be greater than 0",
            ),
            (
                r#"{"service": "web", "key_file": "k"}"#,
                "needs both cert_file and key_file",
            ),
            (
                r#"{"service": "web", "instance_skip_verify": true}"#,
                "no effect without instance",
            ),
            (
                r#"{"service": "web", "trusted_proxies": ["x"]}"#,
                "trusted_proxies: \"x\" is no",
            ),
            (
                r#"{"service": "web", "max_streams": 0}"#,
                "max_streams must be a number from 1 to",
            ),
            (
                r#"{"service": "web", "idle_timeout": "0s"}"#,
                "idle_timeout must be a duration",
            ),
            (
                r#"{"service": "web", "send_timeout": "x"}"#,
                "send_timeout must be a duration",
            ),
            (r#"{"service": "web", "idle_timeout": 600}"#, "with a unit"),
            (
                r#"{"service": "web", "request_timeout": 30}"#,
                "with a unit",
            ),
            (r#"{"service": "web", "connect_timeout": 5}"#, "with a unit"),
            (
                r#"{"sevice": "web"}"#,
                "unknown field `sevice`, expected one of `idle_timeout`",
            ),
        ] {
            let error = check(json).unwrap_err();
            assert!(error.contains(expected), "{json}: {error}");
        }
    }

    #[test]
    fn a_key_comes_from_the_request_or_else_from_the_client() {
        let client = IpAddr::from([10, 0, 0, 1]);
        let header = |name: &str| match name {
            "x-user" => Some("7".to_owned()),
            "cookie" => Some("a=1; user=7".to_owned()),
            _ => None,
        };
        let hash = |key: HashKey| key.hash(client, header);
        assert_eq!(
            hash(HashKey::Header("x-user".into())),
            hash(HashKey::Cookie("user".into()))
        );
        assert_eq!(hash(HashKey::Cookie("none".into())), hash(HashKey::Client));
        assert_ne!(hash(HashKey::Cookie("a".into())), hash(HashKey::Client));
    }
}
