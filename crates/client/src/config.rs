//! The settings for reaching an agent: its address, the token and TLS, and the environment
//! variables that supply them. This module does not open connections.
//!
//! `Config` and `Timeouts` hold what a program sets. `Endpoint` is the parsed form of the address,
//! and `TokenFile` reads a token that may be rotated.

use std::fmt;
use std::io::Read as _;
use std::path::PathBuf;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use tribune_api::flags::parse_bool;
use tribune_api::messages::TOKEN_FILE_FAILED;

use crate::error::{Error, io_text};
use crate::tls::TlsFiles;
use crate::variables::variable_in_effect;

/// The address of the agent if none is configured.
pub const ADDRESS_DEFAULT: &str = "127.0.0.1:8500";
const HOST_DEFAULT: &str = "127.0.0.1";
/// Limits the read of a token file, which may be a pipe of unknown length: `<(vault read ...)`.
const FILE_BYTES_MAX: u64 = 1 << 20;

/// A secret, such as an ACL token. Neither its `Debug` output nor any error reveals it.
///
/// ```no_run
/// # use tribune_client::*; async fn run(client: Client) -> anyhow::Result<()> {
/// let config = Config { token: Some(Token::new("secret")), ..Config::from_env()? };
/// # Ok(()) }
/// ```
#[derive(Clone, PartialEq, Eq)]
pub struct Token(String);

impl Token {
    /// Wraps a secret.
    ///
    /// ```no_run
    /// # use tribune_client::*; async fn run(client: Client) -> anyhow::Result<()> {
    /// let token = Token::new(std::env::var("MY_TOKEN")?);
    /// # Ok(()) }
    /// ```
    pub fn new(secret: impl Into<String>) -> Self {
        Token(secret.into())
    }

    /// Returns the secret in plain text.
    ///
    /// ```no_run
    /// # use tribune_client::*; async fn run(client: Client) -> anyhow::Result<()> {
    /// assert_eq!(Token::new("abc").secret(), "abc");
    /// # Ok(()) }
    /// ```
    pub fn secret(&self) -> &str {
        &self.0
    }

    /// Returns the secret as the value of an HTTP header.
    pub(crate) fn header(&self) -> Result<hyper::header::HeaderValue, Error> {
        let reason = "the token contains a line break or another control character";
        hyper::header::HeaderValue::from_bytes(self.0.as_bytes())
            .map_err(|_| Error::Invalid(reason.to_owned()))
    }
}

impl fmt::Debug for Token {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str("Token(hidden)")
    }
}

/// How to reach an agent. [`Config::from_env`] reads the environment. For proxies, see
/// [`Client::with_proxies`](crate::Client::with_proxies).
///
/// ```no_run
/// # use tribune_client::*; async fn run(client: Client) -> anyhow::Result<()> {
/// let client = Client::new(Config { stale: true, ..Config::from_env()? })?;
/// # Ok(()) }
/// ```
#[derive(Clone, Debug, Default)]
pub struct Config {
    /// The agent's address: `host:port`, `http://host:port/prefix`, `https://...` or
    /// `unix:///path`. The port defaults to 80, or to 443 with TLS. An empty address means
    /// [`ADDRESS_DEFAULT`].
    pub address: String,
    pub token: Option<Token>,
    /// The `user:password` for HTTP basic authentication, for a proxy in front of the agent.
    pub basic_auth: Option<Token>,
    pub datacenter: Option<String>,
    pub namespace: Option<String>,
    pub partition: Option<String>,
    /// Lets any server answer reads, not only the leader. See [`Read::stale`](crate::Read::stale).
    pub stale: bool,
    /// Uses TLS if `address` has no scheme.
    pub tls: bool,
    /// The files with the trusted root certificates and with the client's certificate.
    pub tls_files: TlsFiles,
    /// Accepts the agent's TLS certificate without verifying it.
    pub tls_skip_verify: bool,
}

impl Config {
    /// Creates the default settings for the agent at `address`.
    ///
    /// ```no_run
    /// # use tribune_client::*; async fn run(client: Client) -> anyhow::Result<()> {
    /// let config = Config::new("unix:///run/tribune.sock");
    /// # Ok(()) }
    /// ```
    pub fn new(address: impl Into<String>) -> Self {
        Config {
            address: address.into(),
            ..Config::default()
        }
    }

    /// Reads the settings from the environment. Each variable has two names, such as
    /// `TRIBUNE_HTTP_ADDR` and `CONSUL_HTTP_ADDR`. If both are set, the `CONSUL_*` name wins.
    ///
    /// ```no_run
    /// # use tribune_client::*; async fn run(client: Client) -> anyhow::Result<()> {
    /// let client = Client::new(Config::from_env()?)?;
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// The token file cannot be read, or `CONSUL_HTTP_SSL` or `CONSUL_HTTP_SSL_VERIFY` is not
    /// a boolean.
    ///
    /// Source: Consul 2.1 documentation, "Consul command-line environment variables".
    pub fn from_env() -> Result<Self, Error> {
        Config::from_lookup(env_var_lossy)
    }

    /// Reads the settings like [`Config::from_env`], but gets each variable from `lookup`. An empty
    /// variable counts as unset.
    ///
    /// ```no_run
    /// # use tribune_client::*; async fn run(client: Client) -> anyhow::Result<()> {
    /// let config = Config::from_lookup(|name| std::env::var(format!("EAST_{name}")).ok())?;
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// Fails for the same reasons as [`Config::from_env`].
    pub fn from_lookup(lookup: impl Fn(&str) -> Option<String>) -> Result<Self, Error> {
        let non_empty = |name: &str| lookup(name).filter(|value| !value.is_empty());
        let in_effect = |name: &str| variable_in_effect(name, &|name| non_empty(name).is_some());
        let read = |name: &str| non_empty(&in_effect(name));
        let switch = |name: &str| parse_switch(&in_effect(name), read(name));
        let mut config = Config::new(read("CONSUL_HTTP_ADDR").unwrap_or_default());
        config.token = read("CONSUL_HTTP_TOKEN").map(Token::new);
        if let Some(path) = read("CONSUL_HTTP_TOKEN_FILE") {
            config.token = Some(token_file(&path)?);
        }
        config.basic_auth = read("CONSUL_HTTP_AUTH").map(basic_auth);
        config.namespace = read("CONSUL_NAMESPACE");
        config.partition = read("CONSUL_PARTITION");
        config.tls = switch("CONSUL_HTTP_SSL")?.unwrap_or(false);
        let verify = switch("CONSUL_HTTP_SSL_VERIFY")?;
        config.tls_skip_verify = !verify.unwrap_or(true);
        let path = |name: &str| read(name).map(PathBuf::from);
        config.tls_files = TlsFiles {
            ca_file: path("CONSUL_CACERT"),
            ca_path: path("CONSUL_CAPATH"),
            cert_file: path("CONSUL_CLIENT_CERT"),
            key_file: path("CONSUL_CLIENT_KEY"),
            server_name: read("CONSUL_TLS_SERVER_NAME"),
        };
        Ok(config)
    }
}

/// Converts `user` or `user:password` to credentials. A missing password counts as empty.
fn basic_auth(credentials: String) -> Token {
    if credentials.contains(':') {
        Token::new(credentials)
    } else {
        Token::new(format!("{credentials}:"))
    }
}

/// Parses the value of the boolean variable `name`, if it is set.
fn parse_switch(name: &str, value: Option<String>) -> Result<Option<bool>, Error> {
    let Some(value) = value else {
        return Ok(None);
    };
    match parse_bool(&value) {
        Some(is_on) => Ok(Some(is_on)),
        None => Err(Error::Invalid(format!(
            "{name} must be true or false, not {value:?}"
        ))),
    }
}

/// Reads an environment variable. Bytes that are not UTF-8 are replaced, so that such a value fails
/// where it is used, instead of silently selecting the default.
pub(crate) fn env_var_lossy(name: &str) -> Option<String> {
    std::env::var_os(name).map(|value| value.to_string_lossy().into_owned())
}

/// The timeouts of a client, and its backoff after errors. See [`Client::with_timeouts`].
///
/// ```
/// use std::time::Duration;
/// use tribune_client::{Client, Config, Timeouts};
///
/// # fn main() -> Result<(), tribune_client::Error> {
/// let timeouts = Timeouts { answer: Duration::from_secs(5), ..Timeouts::default() };
/// let client = Client::new(Config::default())?.with_timeouts(timeouts);
/// # Ok(()) }
/// ```
///
/// [`Client::with_timeouts`]: crate::Client::with_timeouts
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Timeouts {
    /// The time allowed for connecting, and again for the TLS handshake. The default is 10 seconds.
    pub connect: Duration,
    /// The time allowed for a response, on top of the wait of a blocking query. The default is one
    /// minute. [`Read::timeout`](crate::Read::timeout) overrides it for one request.
    pub answer: Duration,
    /// The pause of a [`Watch`](crate::Watch) after an error: 100 ms by default. Each further error
    /// doubles it.
    pub pause_min: Duration,
    /// The longest pause of a watch after repeated errors. It bounds how long a watch takes to
    /// notice that the agent is back. The default is 30 seconds.
    pub pause_max: Duration,
}

impl Default for Timeouts {
    fn default() -> Self {
        Timeouts {
            connect: Duration::from_secs(10),
            // A healthy agent responds well within a minute, even if it first waits seven seconds
            // for a leader.
            answer: Duration::from_secs(60),
            pause_min: Duration::from_millis(100),
            pause_max: Duration::from_secs(30),
        }
    }
}

/// Reads a token from a file, and removes the white space around it.
///
/// ```no_run
/// # use tribune_client::*; async fn run(client: Client) -> anyhow::Result<()> {
/// let token = token_file("secrets/token")?;
/// # Ok(()) }
/// ```
///
/// # Errors
/// The file cannot be read or is empty.
pub fn token_file(path: &str) -> Result<Token, Error> {
    let failed = |reason: String| Error::Invalid(format!("{TOKEN_FILE_FAILED}{reason}"));
    let mut bytes = Vec::new();
    let read = std::fs::File::open(path)
        .and_then(|file| file.take(FILE_BYTES_MAX).read_to_end(&mut bytes));
    read.map_err(|error| failed(format!("open {path}: {}", io_text(&error))))?;
    let text = tribune_api::text::read(&bytes).map_err(|error| failed(error.to_string()))?;
    match text.trim() {
        "" => Err(Error::Invalid(format!("token file {path:?} is empty"))),
        lines if lines.contains(['\n', '\r']) => {
            Err(failed(format!("{path} has more than one line")))
        }
        secret => Ok(Token::new(secret)),
    }
}

/// The parsed address of an agent.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Endpoint {
    /// A TCP address. `host` has no IPv6 brackets. `prefix` is a path that is put before each
    /// route, and is either empty or has a leading slash and no trailing slash.
    Tcp {
        host: String,
        /// The explicit port, or `None` for the default port of the scheme.
        port: Option<u16>,
        prefix: String,
        tls: bool,
    },
    Unix(PathBuf),
}

impl Endpoint {
    /// Parses an agent's address. `uses_tls_by_default` applies only if it has no scheme.
    pub(crate) fn parse(address: &str, uses_tls_by_default: bool) -> Result<Self, Error> {
        let address = if address.is_empty() {
            ADDRESS_DEFAULT
        } else {
            address
        };
        if let Some(path) = address.strip_prefix("unix://") {
            return Ok(Endpoint::Unix(PathBuf::from(path)));
        }
        let (tls, rest) = match address.split_once("://") {
            None => (uses_tls_by_default, address),
            Some((scheme, rest)) => (is_tls_scheme(scheme)?, rest),
        };
        let (authority, path) = rest.split_once('/').unwrap_or((rest, ""));
        let (host, port) = parse_authority(authority, address)?;
        let path = path.trim_matches('/');
        let prefix = if path.is_empty() {
            String::new()
        } else {
            format!("/{path}")
        };
        Ok(Endpoint::Tcp {
            host: host.to_string(),
            port,
            prefix,
            tls,
        })
    }

    pub(crate) fn is_tls(&self) -> bool {
        matches!(self, Endpoint::Tcp { tls: true, .. })
    }

    /// The port to connect to.
    pub(crate) fn port(&self) -> u16 {
        match self {
            Endpoint::Tcp {
                port: Some(port), ..
            } => *port,
            Endpoint::Tcp { tls: true, .. } => 443,
            Endpoint::Tcp { .. } | Endpoint::Unix(_) => 80,
        }
    }

    /// Returns `host` or `host:port`, for error messages and the `Host` header.
    pub(crate) fn authority(&self) -> String {
        match self {
            Endpoint::Tcp { host, port, .. } => {
                let host = if host.contains(':') {
                    &format!("[{host}]")
                } else {
                    host
                };
                port.map_or_else(|| host.clone(), |port| format!("{host}:{port}"))
            }
            // HTTP requires a `Host` header, which cannot contain the path of a socket.
            Endpoint::Unix(_) => "127.0.0.1".to_string(),
        }
    }

    pub(crate) fn prefix(&self) -> &str {
        match self {
            Endpoint::Tcp { prefix, .. } => prefix,
            Endpoint::Unix(_) => "",
        }
    }
}

fn is_tls_scheme(scheme: &str) -> Result<bool, Error> {
    match scheme {
        "http" | "tcp" => Ok(false),
        "https" => Ok(true),
        other => Err(Error::Invalid(format!("Unknown protocol scheme: {other}"))),
    }
}

/// Parses the `host:port` part of `address`. The whole address is only needed for error messages.
fn parse_authority<'a>(authority: &'a str, address: &str) -> Result<(&'a str, Option<u16>), Error> {
    if authority.is_empty() || authority.contains('@') || has_bad_brackets(authority) {
        return Err(bad_address(address));
    }
    if let Some(bracketed) = suggest_brackets(authority) {
        let advice = format!("write an IPv6 address with a port as {bracketed}");
        return Err(Error::Invalid(format!(
            "{}: {advice}",
            bad_address(address)
        )));
    }
    let (host, port) = split_authority(authority);
    let port = match port {
        Some(text) => Some(text.parse::<u16>().map_err(|_| bad_address(address))?),
        None => None,
    };
    // An address with only a port, such as `:8500`, refers to this machine.
    let host = if host.is_empty() { HOST_DEFAULT } else { host };
    Ok((host, port))
}

/// Returns true if `authority` starts with a bracket, but is neither `[host]` nor `[host]:port`.
fn has_bad_brackets(authority: &str) -> bool {
    if !authority.starts_with('[') {
        return false;
    }
    let Some((_, after_host)) = authority.split_once(']') else {
        return true;
    };
    !after_host.is_empty() && !after_host.starts_with(':')
}

/// Splits `host:port` into the host, without IPv6 brackets, and the port if there is one.
pub(crate) fn split_authority(authority: &str) -> (&str, Option<&str>) {
    if let Some(rest) = authority.strip_prefix('[') {
        let (host, after) = rest.split_once(']').unwrap_or((rest, ""));
        return (host, after.strip_prefix(':'));
    }
    match authority.rsplit_once(':') {
        // More than one colon without brackets is a bare IPv6 address.
        Some((host, _)) if host.contains(':') => (authority, None),
        Some((host, port)) => (host, Some(port)),
        None => (authority, None),
    }
}

/// Detects an IPv6 address that is followed by an agent's usual port without brackets, as
/// `$HOST_IP:8500` produces. Returns the correct spelling, such as `[::1]:8500`.
fn suggest_brackets(authority: &str) -> Option<String> {
    let (host, port) = authority.rsplit_once(':')?;
    let host: std::net::Ipv6Addr = host.parse().ok()?;
    matches!(port, "8500" | "8501").then(|| format!("[{host}]:{port}"))
}

fn bad_address(address: &str) -> Error {
    if address.contains('@') {
        // The error leaves out this address, to keep the password out of logs.
        let reason = "the address must not contain a user name or password: \
                      set CONSUL_HTTP_AUTH=USER:PASSWORD instead";
        return Error::Invalid(reason.to_owned());
    }
    Error::Invalid(format!("{address:?} is not the address of an agent"))
}

/// A token file that is read for each request, because another program may rotate the token.
pub(crate) struct TokenFile {
    path: String,
    /// The last token that was read. It is used while the file is briefly missing or empty.
    last: Mutex<Option<Token>>,
}

impl TokenFile {
    pub fn new(path: &str) -> TokenFile {
        TokenFile {
            path: path.to_owned(),
            last: Mutex::default(),
        }
    }

    pub fn token(&self) -> Option<Token> {
        // Only a regular file is read again, because a pipe can be read only once.
        let is_file = std::fs::metadata(&self.path).is_ok_and(|found| found.is_file());
        let current = if is_file {
            token_file(&self.path).ok()
        } else {
            None
        };

        let mut last = self.last.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(token) = current
            && !token.secret().is_empty()
        {
            *last = Some(token);
        }
        last.clone()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_ipv6_address_before_a_port_needs_brackets() {
        let error = Endpoint::parse("https://fd00::1:8501", false)
            .unwrap_err()
            .to_string();
        assert!(error.ends_with("with a port as [fd00::1]:8501"), "{error}");
        assert!(Endpoint::parse("[fd00::1]:8501", false).is_ok());
    }

    #[test]
    fn a_password_in_the_address_is_refused_and_not_repeated() {
        for address in ["http://me:secret@localhost:8500", "me:secret/1@localhost"] {
            let error = Endpoint::parse(address, false).unwrap_err().to_string();
            assert!(
                error.contains("CONSUL_HTTP_AUTH") && !error.contains("secret"),
                "{error}"
            );
        }
        assert!(Endpoint::parse("http://localhost:8500/team@east", false).is_ok());
    }

    fn tcp(host: &str, port: impl Into<Option<u16>>, prefix: &str) -> Endpoint {
        let host = host.into();
        let port = port.into();
        let prefix = prefix.into();
        Endpoint::Tcp {
            host,
            port,
            prefix,
            tls: false,
        }
    }

    #[test]
    fn addresses_are_read_in_every_form() {
        let check = |text: &str, expected: Endpoint| {
            assert_eq!(Endpoint::parse(text, false).unwrap(), expected, "{text}");
        };
        check("", tcp("127.0.0.1", 8500, ""));
        check("example:80", tcp("example", 80, ""));
        check("example", tcp("example", None, ""));
        check(":80", tcp("127.0.0.1", 80, ""));
        check("http://example:80", tcp("example", 80, ""));
        check("http://example:80/consul/", tcp("example", 80, "/consul"));
        check("[::1]:9", tcp("::1", 9, ""));
        check("::1", tcp("::1", None, ""));
        check("http://[::1]/v", tcp("::1", None, "/v"));
        check(
            "unix:///run/agent.sock",
            Endpoint::Unix("/run/agent.sock".into()),
        );
    }

    #[test]
    fn unusable_addresses_are_refused() {
        for text in ["ftp://a", "a:port", "http://", "http:///v1", ":", "a:70000"] {
            assert!(Endpoint::parse(text, false).is_err(), "{text}");
        }
    }

    #[test]
    fn a_mistyped_ipv6_address_does_not_get_the_default_port() {
        for text in ["[::1]8500", "http://[::1]8500/v", "[::1:8500", "[::1]x:9"] {
            assert!(Endpoint::parse(text, false).is_err(), "{text}");
        }
    }

    #[test]
    fn an_address_without_a_port_has_that_of_its_scheme() {
        for (text, tls, port) in [
            ("example", false, 80),
            ("example", true, 443),
            ("http://example", true, 80),
            ("https://[::1]/prefix", false, 443),
            ("", false, 8500),
        ] {
            let endpoint = Endpoint::parse(text, tls).unwrap();
            assert_eq!(endpoint.port(), port, "{text}");
            assert_eq!(
                endpoint.authority().ends_with("8500"),
                port == 8500,
                "{text}"
            );
        }
    }

    #[test]
    fn a_scheme_wins_over_the_switch() {
        let is_tls = |text: &str, switch| Endpoint::parse(text, switch).unwrap().is_tls();
        assert!(is_tls("https://a:1", false) && is_tls("a:1", true));
        assert!(!is_tls("http://a:1", true) && !is_tls("a:1", false));
    }

    #[test]
    fn tls_is_read_from_the_environment() {
        let config = Config::from_lookup(|name| match name {
            "CONSUL_HTTP_SSL" => Some("1".into()),
            "CONSUL_HTTP_SSL_VERIFY" => Some("false".into()),
            "CONSUL_CACERT" => Some("ca.pem".into()),
            "CONSUL_TLS_SERVER_NAME" => Some("agent".into()),
            _ => None,
        });
        let config = config.unwrap();
        assert!(config.tls && config.tls_skip_verify);
        let files = config.tls_files;
        assert_eq!(
            (files.ca_file, files.cert_file),
            (Some("ca.pem".into()), None)
        );
        assert_eq!(files.server_name.as_deref(), Some("agent"));
    }

    #[test]
    fn ipv6_gets_its_brackets_back() {
        assert_eq!(tcp("::1", 9, "").authority(), "[::1]:9");
    }

    #[test]
    fn a_token_file_wins_over_the_token() {
        let path = std::env::temp_dir().join(format!("tribune-token-{}", std::process::id()));
        std::fs::write(&path, " secret \n").unwrap();
        let config = Config::from_lookup(|name| match name {
            "CONSUL_HTTP_TOKEN" => Some("other".into()),
            "CONSUL_HTTP_TOKEN_FILE" => Some(path.display().to_string()),
            "CONSUL_HTTP_AUTH" => Some("me".into()),
            _ => None,
        });
        std::fs::remove_file(&path).unwrap();
        let config = config.unwrap();
        assert_eq!(config.token.as_ref().unwrap().secret(), "secret");
        assert_eq!(config.basic_auth.as_ref().unwrap().secret(), "me:");
        assert!(!format!("{config:?}").contains("secret"));
    }

    #[test]
    fn tribune_variables_apply_unless_consuls_are_set() {
        let config = Config::from_lookup(|name| match name {
            "TRIBUNE_HTTP_ADDR" => Some("tribune:1".into()),
            "CONSUL_HTTP_ADDR" => Some("consul:1".into()),
            "CONSUL_HTTP_TOKEN" => Some("secret".into()),
            "TRIBUNE_HTTP_TOKEN_FILE" => Some("/no/such/file".into()),
            "CONSUL_CACERT" => Some(String::new()),
            "TRIBUNE_CACERT" => Some("ca.pem".into()),
            _ => None,
        });
        let config = config.unwrap();
        assert_eq!(config.address, "consul:1");
        assert_eq!(config.token, Some(Token::new("secret")));
        assert_eq!(config.tls_files.ca_file, Some("ca.pem".into()));
    }

    #[test]
    fn an_error_names_the_variable_that_was_read() {
        let lookup = |name: &str| (name == "TRIBUNE_HTTP_SSL").then(|| "maybe".to_string());
        let error = Config::from_lookup(lookup).unwrap_err().to_string();
        assert!(error.starts_with("TRIBUNE_HTTP_SSL must be"), "{error}");
    }

    #[test]
    fn a_bad_boolean_is_an_error() {
        let lookup = |name: &str| (name == "CONSUL_HTTP_SSL").then(|| "maybe".to_string());
        assert!(Config::from_lookup(lookup).is_err());
    }

    proptest::proptest! {
        #[test]
        fn any_address_is_parsed_or_refused(text in "\\PC{0,40}") {
            let _ = Endpoint::parse(&text, false);
        }

        #[test]
        fn host_and_port_survive(host in "[a-z][a-z0-9.]{0,20}", port in 1u16..) {
            let parsed = Endpoint::parse(&format!("{host}:{port}"), false).unwrap();
            proptest::prop_assert_eq!(parsed.authority(), format!("{host}:{port}"));
        }
    }
}
