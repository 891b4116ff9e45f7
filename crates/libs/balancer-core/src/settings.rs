//! The settings of a load balancer: a `load_balancer` block of the configuration, or the flags of
//! `tribune lb`.
//!
//! `LoadBalancer::parse` reads a block in steps. It takes out the keys that belong to `Limits`,
//! checks the units of the timeouts, lets serde read the rest, and then calls `check`.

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

const NANOS_PER_MILLISECOND: u64 = 1_000_000;

/// The settings of a load balancer that listens on one address.
#[derive(Clone, Debug, PartialEq, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct LoadBalancer {
    /// Where clients connect, such as `:8080` or `127.0.0.1:8080`.
    pub listen: String,
    /// The name of the service, or `*` to select the service by the host name in each request.
    pub service: String,
    /// The datacenter of all services of this balancer. Empty means the agent's own datacenter.
    pub datacenter: String,
    /// Rules that send requests to other services, by host and path.
    pub routes: Vec<Route>,
    /// Selects only instances that have all of these tags. `tags` and `filter` apply to `service`,
    /// and not to other services in `routes`. If `service` is `*`, they apply to all services.
    pub tags: Vec<String>,
    /// Selects only instances that match this filter expression.
    pub filter: String,
    pub protocol: Protocol,
    pub policy: Policy,
    /// The part of a request that [`Policy::Hash`] hashes to select an instance.
    pub hash_on: HashKey,
    pub prefer: Prefer,
    pub connect_timeout: GoDuration,
    /// Limits the time from the end of the request to the head of the response.
    pub response_timeout: GoDuration,
    /// Limits the time from the end of the request to the end of the response, including all
    /// retries. Zero means no limit.
    pub request_timeout: GoDuration,
    /// A configuration block lists the limits next to the other settings, so `parse` extracts them
    /// before serde reads the block.
    #[serde(skip)]
    pub limits: Limits,
    /// How many times a failed request is retried on other instances, if retrying is safe.
    pub retries: u32,
    /// An instance with this many requests in progress receives no more.
    pub max_requests: u32,
    /// A new instance receives its full share of requests only after this time.
    pub slow_start: GoDuration,
    /// How long requests in progress may take to finish when the balancer shuts down.
    pub drain_timeout: GoDuration,
    /// The networks or addresses of clients whose `X-Forwarded-For` and `Forwarded` are trusted.
    #[serde(deserialize_with = "networks")]
    pub trusted_proxies: Vec<IpNet>,
    /// The PEM files with the certificate that clients see and with its key. If they are not set,
    /// clients connect without TLS.
    pub cert_file: String,
    pub key_file: String,
    /// Whether the balancer connects to instances over TLS.
    pub instance_tls: bool,
    /// The root certificates for verifying instances. The default is the system's roots.
    pub instance_ca_file: String,
    /// The name expected in an instance's certificate. The default is the host of its address.
    pub instance_server_name: String,
    /// Whether to skip verifying the certificates of instances.
    pub instance_skip_verify: bool,
    /// Whether a server agent may run this balancer, even though the balancer takes CPU time and
    /// memory that the cluster needs.
    pub allow_on_server: bool,
    /// True if the agent should carry on without this balancer when its port is already in use.
    #[serde(skip)]
    pub is_optional: bool,
}

/// The protocol at which the balancer handles traffic.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Protocol {
    /// HTTP/1.1 and HTTP/2, including WebSocket and gRPC. Each request is balanced separately.
    #[default]
    Http,
    /// Plain TCP. The balancer selects one instance for each connection.
    Tcp,
}

/// The part of a request that is hashed, so that requests with equal values reach one instance.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(try_from = "String")]
pub enum HashKey {
    /// The address of the client.
    #[default]
    Client,
    /// Hashes the value of the request header with this name.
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
    /// Returns the settings of an agent's built-in balancer. It serves every service that has
    /// `load-balanced` in its metadata, and selects the service by the host name in the request.
    pub fn entrance(listen: SocketAddr) -> LoadBalancer {
        LoadBalancer {
            listen: listen.to_string(),
            service: BY_HOST.to_owned(),
            filter: "\"load-balanced\" in Service.Meta".to_owned(),
            is_optional: true,
            ..LoadBalancer::default()
        }
    }

    /// Parses and validates a `load_balancer` block of the configuration.
    ///
    /// # Errors
    /// Reports the first invalid setting.
    pub fn parse(block: &Value) -> Result<LoadBalancer, SettingsError> {
        LoadBalancer::parse_among(block, &[])
    }

    /// Like [`LoadBalancer::parse`], for a block from which the caller has taken `other_keys`. The
    /// error for an unknown key lists those as valid too.
    ///
    /// # Errors
    /// Reports the first invalid setting.
    pub fn parse_among(
        block: &Value,
        other_keys: &[&'static str],
    ) -> Result<LoadBalancer, SettingsError> {
        let mut block = block.clone();
        let limits = take_limits(&mut block)?;
        check_timeout_units(&block)?;
        let settings =
            LoadBalancer::deserialize(block).map_err(|error| block_error(&error, other_keys))?;
        settings.check()?;
        Ok(LoadBalancer { limits, ..settings })
    }

    /// Checks the settings, and returns the address to listen on.
    ///
    /// # Errors
    /// Reports the first invalid setting.
    pub fn check(&self) -> Result<SocketAddr, SettingsError> {
        let has_no_destination = self.service.is_empty() && self.routes.is_empty();
        if has_no_destination || self.routes.iter().any(|route| route.service.is_empty()) {
            return Err(SettingsError::NoService);
        }
        let routes_by_request = self.service == BY_HOST || !self.routes.is_empty();
        if self.protocol == Protocol::Tcp && routes_by_request {
            return Err(SettingsError::TcpRoutes);
        }
        if self.hash_on != HashKey::Client && self.policy != Policy::Hash {
            return Err(SettingsError::UnusedHashKey);
        }
        self.check_tls()?;
        self.check_not_zero()?;
        self.listen_address()
    }

    fn check_tls(&self) -> Result<(), SettingsError> {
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
        Ok(())
    }

    fn check_not_zero(&self) -> Result<(), SettingsError> {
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
        Ok(())
    }

    fn listen_address(&self) -> Result<SocketAddr, SettingsError> {
        // A port without an address means all addresses of this machine.
        let wildcard = self
            .listen
            .strip_prefix(':')
            .map(|port| format!("[::]:{port}"));
        let address = wildcard.as_ref().unwrap_or(&self.listen);
        address
            .parse()
            .map_err(|_| SettingsError::Listen(self.listen.clone()))
    }

    /// Returns the settings for selecting an instance. `own_place` gives the node, the zone and the
    /// region of this machine.
    pub fn selection(&self, own_place: Instance) -> SelectionSettings {
        SelectionSettings {
            policy: self.policy,
            prefer: self.prefer,
            own: own_place,
            open_max: self.max_requests,
            slow_start: self.slow_start.to_std(),
        }
    }

    /// Returns the tags and the filter that select the instances of a service. The configured ones
    /// apply only to the service in the `service` setting, or to all services if that is `*`. For
    /// any other service, such as the destination of a route, both are empty.
    pub fn selected(&self, service: &str) -> (&[String], &str) {
        let is_other_service = service != self.service && self.service != BY_HOST;
        if is_other_service {
            (&[], "")
        } else {
            (&self.tags, &self.filter)
        }
    }

    /// Returns the settings for a `watches` block of the agent's configuration that watches the
    /// instances of `service`.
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

/// Refuses the timeouts in a configuration block that lack a unit.
fn check_timeout_units(block: &Value) -> Result<(), SettingsError> {
    // `request_timeout` must be a duration with a unit, such as "30s", or 0.
    if let Some(time) = block.get("request_timeout")
        && parse_duration(time).is_none()
    {
        return Err(SettingsError::Limit("request_timeout", LimitError::Time));
    }
    // These two timeouts accept a bare number of nanoseconds, so that existing configurations keep
    // working. But refuse a number that amounts to less than a millisecond, because it was almost
    // certainly meant as seconds.
    for name in ["connect_timeout", "response_timeout"] {
        let nanos = block.get(name).and_then(Value::as_u64);
        if nanos.is_some_and(|nanos| (1..NANOS_PER_MILLISECOND).contains(&nanos)) {
            return Err(SettingsError::Limit(name, LimitError::Time));
        }
    }
    Ok(())
}

/// Removes the keys that belong to `Limits` from a configuration block, and parses them.
fn take_limits(block: &mut Value) -> Result<Limits, SettingsError> {
    let mut limits = Limits::default();
    let Some(keys) = block.as_object_mut() else {
        return Ok(limits);
    };
    for name in Limits::time_names() {
        if let Some(value) = keys.shift_remove(name) {
            let time = parse_duration(&value).map(GoDuration::to_std);
            limits
                .set_time(name, time)
                .map_err(|error| SettingsError::Limit(name, error))?;
        }
    }
    for name in Limits::count_names() {
        if let Some(value) = keys.shift_remove(name) {
            limits
                .set_count(name, value.as_u64())
                .map_err(|error| SettingsError::Limit(name, error))?;
        }
    }
    Ok(limits)
}

/// Converts serde's error for a configuration block. serde knows neither the keys of `Limits` nor
/// `other_keys`, so they are added to the list of valid keys that it prints for an unknown key.
fn block_error(error: &serde_json::Error, other_keys: &[&'static str]) -> SettingsError {
    let names: String = other_keys
        .iter()
        .copied()
        .chain(Limits::time_names())
        .chain(Limits::count_names())
        .map(|name| format!("`{name}`, "))
        .collect();
    // serde's message reads "unknown field `x`, expected one of `listen`, ...".
    let message = error
        .to_string()
        .replace("one of `listen`", &format!("one of {names}`listen`"));
    SettingsError::Block(message)
}

/// Parses a non-negative duration that has a unit, or the number 0. Other bare numbers are
/// rejected, because they would be read as nanoseconds.
fn parse_duration(time: &Value) -> Option<GoDuration> {
    if *time == 0 {
        return Some(GoDuration::ZERO);
    }
    let time: GoDuration = time.as_str()?.parse().ok()?;
    if time < GoDuration::ZERO {
        return None;
    }
    Some(time)
}

fn networks<'de, D: Deserializer<'de>>(input: D) -> Result<Vec<IpNet>, D::Error> {
    let read = |text: String| {
        parse_network(&text).map_err(|error| D::Error::custom(format!("trusted_proxies: {error}")))
    };
    Vec::<String>::deserialize(input)?
        .into_iter()
        .map(read)
        .collect()
}

impl HashKey {
    /// Hashes a request, whose headers `header` looks up by name. If the request lacks the
    /// configured header or cookie, the client's address is hashed instead.
    pub fn hash(&self, client: IpAddr, header: impl Fn(&str) -> Option<String>) -> u64 {
        let value = match self {
            HashKey::Client => None,
            HashKey::Header(name) => header(name),
            HashKey::Cookie(name) => header("cookie").and_then(|text| cookie_value(&text, name)),
        };
        let key = value.unwrap_or_else(|| client.to_string());
        let seed = 0;
        hash_of(key.as_bytes(), seed)
    }
}

/// Returns the value of the cookie `name` in the text of a `Cookie` header.
fn cookie_value(header: &str, name: &str) -> Option<String> {
    let mut cookies = header
        .split(';')
        .filter_map(|cookie| cookie.split_once('='));
    let (_, value) = cookies.find(|(cookie_name, _)| cookie_name.trim() == name)?;
    Some(value.trim().to_owned())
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
