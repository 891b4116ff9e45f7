//! The flags of `lb`. They are converted to the keys of a `load_balancer` block, so that flags and
//! configuration files follow the same rules.

use serde_json::{Map, Value, json};
use tribune_cli_base::flags::Kind;
use tribune_cli_base::{Failure, Flag, Parsed};
use tribune_config::runtime::{BalancerConfig, BalancerError};
use tribune_config::{AgentArgs, Machine};
use tribune_sorted::SortedMap;

pub const FLAGS: &[Flag] = &[
    Flag::text(
        "access-log",
        "A file for the access log; - for the standard output.",
    ),
    Flag::text("access-log-format", "text (the default) or json."),
    Flag::bool(
        "acme-accept-terms",
        "Order certificates, and accept the terms of the CA.",
    ),
    Flag::text(
        "acme-ca-file",
        "The CA certificates for -acme-directory; by default the system's.",
    ),
    Flag::text(
        "acme-challenge",
        "http-01 or tls-alpn-01; by default either.",
    ),
    Flag::text(
        "acme-directory",
        "The URL of the CA; Let's Encrypt by default.",
    ),
    Flag::text(
        "acme-email",
        "The contact address of the account at the CA.",
    ),
    Flag::list(
        "allowed-auth-url",
        "A server that tags may use for forward authentication.",
    ),
    Flag::list(
        "allowed-host",
        "A host that tags may claim, such as *.example.org or SERVICE=HOST.",
    ),
    Flag::list(
        "allowed-user-file",
        "A file of users that tags may use for basic authentication.",
    ),
    Flag::text(
        "cert-file",
        "A certificate (PEM): clients connect by TLS, with -key-file.",
    ),
    Flag::text(
        "certificate-dir",
        "A directory of certificates, which are chosen by name.",
    ),
    Flag::text(
        "client-ca-file",
        "The CA certificates for the certificates of clients.",
    ),
    Flag::text(
        "client-certificates",
        "optional or required; by default only some routes ask.",
    ),
    Flag::list(
        "config-file",
        "A file or directory with load_balancer blocks; flags override it.",
    ),
    Flag::text(
        "connect-timeout",
        "How long an instance may take to connect; 1s by default.",
    ),
    Flag::text(
        "continue-timeout",
        "How long an instance may ignore Expect; 5s by default.",
    ),
    Flag::text(
        "dead-peer-timeout",
        "When a silent machine counts as dead; 60s by default.",
    ),
    Flag::text(
        "discard-timeout",
        "How long to keep reading an answered upload; 30s by default.",
    ),
    Flag::text(
        "drain-timeout",
        "How long requests may take to finish at shutdown; 30s by default.",
    ),
    Flag::text(
        "fabio-prefix",
        "The prefix of Fabio's tags; urlprefix- by default.",
    ),
    Flag::text(
        "filter",
        "Only instances for which this filter expression is true.",
    ),
    Flag::text(
        "half-close-timeout",
        "How long a half-closed client waits; 30s by default.",
    ),
    Flag::text(
        "handshake-timeout",
        "The time to begin TLS or HTTP/2; 10s by default.",
    ),
    Flag::text(
        "hash-on",
        "client, header:NAME or cookie:NAME, for -policy=hash.",
    ),
    Flag::text(
        "idle-timeout",
        "How long an idle client stays connected; 125s by default.",
    ),
    Flag::text(
        "instance-ca-file",
        "The CA certificates for -instance-tls; by default the system's.",
    ),
    Flag::text(
        "instance-idle-timeout",
        "How long an idle connection is reused; 4s by default.",
    ),
    Flag::text(
        "instance-server-name",
        "The name in the certificates of instances.",
    ),
    Flag::bool(
        "instance-skip-verify",
        "Accept any certificate of an instance.",
    ),
    Flag::bool("instance-tls", "Connect to the instances over TLS."),
    Flag::text("key-file", "The key of -cert-file (PEM)."),
    Flag::text(
        "listen",
        "The address for clients, such as :8080 or 127.0.0.1:8080.",
    ),
    Flag::text("listen-https", "The address for HTTPS, such as :443."),
    Flag::uint(
        "max-connections",
        "Maximum connections and HTTP/2 requests; 10000 by default.",
    ),
    Flag::uint(
        "max-header-bytes",
        "Maximum size of a message's head; 65536 by default.",
    ),
    Flag::uint(
        "max-headers",
        "Maximum headers in a message of HTTP/1.1; 100 by default.",
    ),
    Flag::uint(
        "max-requests",
        "Maximum concurrent requests per instance; 1024 by default.",
    ),
    Flag::uint(
        "max-retry-bytes",
        "Maximum size of a body that is retried; 65536 by default.",
    ),
    Flag::uint(
        "max-streams",
        "Maximum requests on one HTTP/2 connection; 1024 by default.",
    ),
    Flag::text(
        "mesh-service",
        "The balancer's own name for calls into the mesh.",
    ),
    Flag::text(
        "otlp-endpoint",
        "The URL of a collector for traces, by OTLP over HTTP.",
    ),
    Flag::text(
        "policy",
        "round_robin (the default), least_requests or hash.",
    ),
    Flag::text(
        "prefer",
        "any (the default), or the same region, zone or node.",
    ),
    Flag::text("protocol", "http (the default) or tcp."),
    Flag::list(
        "proxy-protocol-from",
        "A network whose connections use the PROXY protocol.",
    ),
    Flag::uint(
        "public-https-port",
        "The port for redirects to HTTPS, if clients see another one.",
    ),
    Flag::bool(
        "redirect-to-https",
        "Redirect the requests at -listen to HTTPS.",
    ),
    Flag::bool("request-id", "Give each request an X-Request-Id."),
    Flag::text(
        "request-timeout",
        "The time for a response with its retries; none by default.",
    ),
    Flag::text(
        "response-timeout",
        "How long to wait for a response to start; 60s by default.",
    ),
    Flag::uint(
        "retries",
        "How many times to retry a request, if that is safe; 2 by default.",
    ),
    Flag::bool(
        "routes-from-tags",
        "Take routes from the Fabio and Traefik tags of all services.",
    ),
    Flag::text(
        "send-timeout",
        "How long a client may read nothing; no limit by default.",
    ),
    Flag::text(
        "service",
        "The name of the service; * for the one that the host names.",
    ),
    Flag::text(
        "slow-start",
        "How long a new instance takes to reach its full share.",
    ),
    Flag::text(
        "status-listen",
        "Where to show the status, such as 127.0.0.1:8081.",
    ),
    Flag::uint(
        "stream-window-bytes",
        "The window of an HTTP/2 stream; 262144 by default.",
    ),
    Flag::list("tag", "A tag that instances must have; may be repeated."),
    Flag::text(
        "trace-sample",
        "The fraction of requests that is traced; 1 by default.",
    ),
    Flag::text(
        "traefik-default-rule",
        "The rule of a Traefik router that has none.",
    ),
    Flag::bool(
        "traefik-enable-by-default",
        "Read Traefik's tags without traefik.enable=true.",
    ),
    Flag::text(
        "traefik-prefix",
        "The prefix of Traefik's tags; traefik by default.",
    ),
    Flag::list(
        "traefik-shared-from",
        "A service whose Traefik definitions others may use.",
    ),
    Flag::list(
        "trusted-proxy",
        "A network whose X-Forwarded-For is trusted, such as 10.0.0.0/8.",
    ),
];

/// Returns one balancer for each `load_balancer` block in `-config-file`, with the flags applied to
/// it. Without that flag, the flags alone describe a single balancer.
pub fn read(flags: &Parsed) -> Result<Vec<BalancerConfig>, Failure> {
    let config_paths = flags.list("config-file").to_vec();
    if config_paths.is_empty() {
        return match parse(json!({}), flags) {
            Ok(config) => Ok(vec![config]),
            // This mistake is inside the filter expression, not in the use of the flags.
            Err(error @ BalancerError::Filter(_)) => Err(Failure::text(error.to_string())),
            Err(error) => Err(Failure::with_usage(error.to_string())),
        };
    }
    let args = AgentArgs {
        config_paths,
        ..AgentArgs::default()
    };
    let blocks = tribune_config::load_balancer_blocks(&args, &Machine);
    let blocks = blocks.map_err(|errors| Failure::multiline(errors.to_string()))?;
    if blocks.is_empty() {
        return Err(Failure::text(
            "the files of -config-file have no load_balancer block",
        ));
    }
    let mut configs = Vec::new();
    for (index, block) in blocks.into_iter().enumerate() {
        let config = parse(block, flags)
            .map_err(|error| Failure::text(format!("load_balancer[{index}]: {error}")))?;
        configs.push(config);
    }
    Ok(configs)
}

/// Returns true if the balancers have their own `datacenter` setting, separate from the HTTP
/// client's. `-datacenter` then goes into their `load_balancer` blocks, where it selects only the
/// services to balance, and the client stays in the local datacenter.
///
/// A `FrontDoor` (a load balancer that routes to many services) needs this, because its
/// certificates must come from the local datacenter. So does `-config-file`, which may define one.
pub fn has_own_datacenter(flags: &Parsed, balancers: &[BalancerConfig]) -> bool {
    flags.text("config-file").is_some() || matches!(balancers, [BalancerConfig::FrontDoor(_)])
}

/// Parses a `load_balancer` block after overriding its keys with the flags.
fn parse(mut block: Value, flags: &Parsed) -> Result<BalancerConfig, BalancerError> {
    if let Some(keys) = block.as_object_mut() {
        for flag in FLAGS {
            let is_for_command = matches!(flag.name, "config-file" | "status-listen");
            if !is_for_command && let Some(value) = value_of(flag, flags) {
                set(keys, flag.name, value);
            }
        }
    }
    let config = BalancerConfig::parse(&block)?;
    // Copy `-datacenter` into the `load_balancer` block if the block comes from `-config-file`, or
    // describes a `FrontDoor` (a balancer that routes to many services). The kind of balancer is
    // known only after parsing, so the block is parsed a second time.
    if let Some(datacenter) = flags.given("datacenter")
        && has_own_datacenter(flags, std::slice::from_ref(&config))
    {
        block["datacenter"] = datacenter.into();
        return BalancerConfig::parse(&block);
    }
    Ok(config)
}

/// Returns a flag's value as a configuration file would have it, or `None` if the flag is not
/// given.
fn value_of(flag: &Flag, flags: &Parsed) -> Option<Value> {
    let text = flags.text(flag.name)?;
    Some(match (flag.kind, flag.name) {
        (_, "allowed-host") => hosts_by_service(flags.list(flag.name)),
        // Keep a `-trace-sample` that is not a number as a string, so that parsing the block
        // reports the error.
        (_, "trace-sample") => text
            .parse::<f64>()
            .map_or_else(|_| text.into(), Value::from),
        (Kind::List, _) => flags.list(flag.name).into(),
        (Kind::Uint, _) => flags.uint(flag.name)?.into(),
        (Kind::Bool, _) => flags.bool(flag.name).into(),
        _ => text.into(),
    })
}

/// Groups entries of the form `SERVICE=HOST` by service. A bare `HOST` applies to all services.
fn hosts_by_service(entries: &[String]) -> Value {
    let mut by_service = SortedMap::<&str, Vec<&str>>::new();
    for entry in entries {
        let (service, host) = entry.split_once('=').unwrap_or(("*", entry));
        by_service.entry(service).or_default().push(host);
    }
    by_service.into_iter().collect()
}

/// Returns where a flag's value belongs in a `load_balancer` block: the nested block, if any, and
/// the key. `name` is the flag's name with underscores in place of hyphens.
fn place_of(name: &str) -> (Option<&'static str>, &str) {
    if let Some(key) = name.strip_prefix("acme_") {
        return (Some("acme"), key);
    }
    match name {
        "access_log" => (Some("access_log"), "path"),
        "access_log_format" => (Some("access_log"), "format"),
        "otlp_endpoint" => (Some("tracing"), "otlp_endpoint"),
        "trace_sample" => (Some("tracing"), "sample"),
        "trusted_proxy" => (None, "trusted_proxies"),
        "tag" => (None, "tags"),
        "allowed_auth_url" => (None, "allowed_auth_urls"),
        "allowed_host" => (None, "allowed_hosts"),
        "allowed_user_file" => (None, "allowed_user_files"),
        key => (None, key),
    }
}

/// Sets the key that corresponds to `flag`, which may be in a nested block such as `acme`.
fn set(block: &mut Map<String, Value>, flag: &str, value: Value) {
    let name = flag.replace('-', "_");
    let (nested_block, key) = place_of(&name);
    let Some(nested_block) = nested_block else {
        block.insert(key.to_owned(), value);
        return;
    };
    // A file may split a nested block into several parts, but a key may appear in only one of them.
    let mut parts = match block.remove(nested_block) {
        Some(Value::Array(parts)) => parts,
        Some(part) => vec![part],
        None => Vec::new(),
    };
    for part in parts.iter_mut().filter_map(Value::as_object_mut) {
        part.remove(key);
    }
    parts.push(json!({ key: value }));
    block.insert(nested_block.to_owned(), parts.into());
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parsed(block: Value, line: &str) -> BalancerConfig {
        let words: Vec<_> = line.split_whitespace().map(str::to_owned).collect();
        let flags = tribune_cli_base::flags::parse(&super::super::COMMAND.all_flags(), &words);
        parse(block, &flags.unwrap()).unwrap()
    }

    #[test]
    fn flags_mean_the_same_as_the_keys_of_a_block() {
        let line = "-routes-from-tags -listen-https=:443 -allowed-host=*.a.org -datacenter=west \
            -allowed-host=shop=b.org -acme-accept-terms -acme-email=a@a.org -access-log=a.log \
            -access-log-format=json -otlp-endpoint=http://c -trace-sample=0.5 \
            -allowed-auth-url=http://d -allowed-user-file=users -proxy-protocol-from=10.0.0.0/8 \
            -traefik-shared-from=sso";
        let block = json!({
            "routes_from_tags": true, "listen_https": ":443", "datacenter": "west",
            "allowed_hosts": { "*": ["*.a.org"], "shop": ["b.org"] },
            "acme": { "accept_terms": true, "email": "a@a.org" },
            "access_log": { "path": "a.log", "format": "json" },
            "tracing": { "otlp_endpoint": "http://c", "sample": 0.5 },
            "allowed_auth_urls": ["http://d"], "allowed_user_files": ["users"],
            "proxy_protocol_from": ["10.0.0.0/8"], "traefik_shared_from": ["sso"],
        });
        assert_eq!(parsed(json!({}), line), parsed(block, ""));
    }

    #[test]
    fn a_flag_overrides_only_its_own_key() {
        let block = |format| {
            json!({ "listen": ":80", "service": "web", "instance_tls": true, "tags": ["a"],
                    "access_log": { "path": "a.log", "format": format } })
        };
        assert_eq!(
            parsed(block("text"), "-access-log-format=json"),
            parsed(block("json"), "")
        );
    }

    #[test]
    fn the_flags_of_a_plain_balancer_make_no_front_door() {
        let config = parsed(
            json!({}),
            "-service=web -listen=:80 -tag=a -datacenter=west",
        );
        let block = json!({ "service": "web", "listen": ":80", "tags": ["a"] });
        assert_eq!(
            config,
            BalancerConfig::Plain(tribune_balancer::LoadBalancer::parse(&block).unwrap())
        );
    }
}
