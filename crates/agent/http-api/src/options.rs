//! The parameters and headers for the way of a read or write: datacenter, consistency, wait. Each
//! handler parses the others itself.
//! Invariant: mistakes are reported in Consul's order, with its texts.

use std::time::Duration;

use hyper::header::{CACHE_CONTROL, HeaderMap, HeaderName};
use tribune_api::duration::GoDuration;
use tribune_api::history::REASON_BYTES_MAX;
use tribune_api::messages;
use tribune_cluster::{Consistency, Read, Wait, Write, WriteNote};
use tribune_config::RuntimeConfig;
use tribune_config::runtime::LimitsConfig;
use tribune_http_server::params::Params;
use tribune_state::ids::is_same_datacenter;
use tribune_state::{Index, Source};

use crate::{Call, HttpError};

/// Source: Consul 2.1 documentation, "Consistency Modes", "Blocking Queries", "Filtering".
#[derive(Clone, Debug, Default)]
pub struct Options {
    pub read: Read,
    /// The longest age of a stale answer. The leader answers if the local data is older.
    pub stale_max: Option<Duration>,
    /// The request has `cached`, and the agent may answer from its own view.
    pub cached: bool,
}

impl Options {
    /// The options of a read.
    ///
    /// # Errors
    /// 400 with the text of the first mistake.
    pub fn parse(call: &Call, config: &RuntimeConfig) -> Result<Options, HttpError> {
        let params = &call.params;
        let stale_max = stale_max(params)?;
        // Only the presence counts: `?stale=false` is stale.
        let is_stale = params.has("stale") || stale_max.is_some();
        let consistency = match (is_stale, params.has("consistent")) {
            (true, true) => return Err(HttpError::bad(messages::STALE_AND_CONSISTENT)),
            (true, false) => Consistency::Stale,
            (false, true) => Consistency::Consistent,
            (false, false) => Consistency::Default,
        };
        let cached = config.http.use_cache && params.has("cached");
        if cached && consistency == Consistency::Consistent {
            return Err(HttpError::bad(messages::CACHED_AND_CONSISTENT));
        }
        let age_max = cached_age_max(&call.headers)?;
        let is_cached = cached && age_max != Some(Duration::ZERO);
        let stale_max = stale_max.or(age_max.filter(|_| is_cached));
        let wait = wait(params, config)?;
        refuse_tenancy(call)?;
        let datacenter = datacenter(params, config);
        let caller = call.caller.clone();
        let source = Source::Http;
        let client = Some(call.transfer.client);
        let read = Read {
            datacenter,
            caller,
            consistency,
            is_cached,
            wait,
            source,
            client,
        };
        Ok(Options {
            read,
            stale_max,
            cached,
        })
    }
}

/// The options of a write.
///
/// # Errors
/// 400 for a parameter of the Enterprise edition.
pub fn write(call: &Call, config: &RuntimeConfig) -> Result<Write, HttpError> {
    refuse_tenancy(call)?;
    Ok(Write {
        datacenter: datacenter(&call.params, config),
        source: Source::Http,
        caller: call.caller.clone(),
        client: Some(call.transfer.client),
        note: None,
    })
}

/// The options of a write that the history of keys records. A client on the agent's own machine
/// has the agent's address there.
///
/// # Errors
/// As [`write()`], and for a long `reason`.
pub fn write_of_keys(call: &Call, config: &RuntimeConfig) -> Result<Write, HttpError> {
    let client = call.transfer.client.to_canonical();
    let reason = call.params.public("reason");
    if reason.len() > REASON_BYTES_MAX {
        return Err(HttpError::bad(format!(
            "the reason is longer than {REASON_BYTES_MAX} bytes"
        )));
    }
    let address = Some(if client.is_loopback() {
        config.network.advertise
    } else {
        client
    });
    let note = Some(Box::new(WriteNote {
        address,
        reason: reason.to_owned(),
    }));
    Ok(Write {
        note,
        ..write(call, config)?
    })
}

/// The datacenter of the parameters, if it is another one.
pub fn datacenter(params: &Params, config: &RuntimeConfig) -> Option<String> {
    let name = params
        .find("datacenter")
        .or_else(|| params.find("dc"))
        .unwrap_or_default();
    other_datacenter(name, config)
}

/// The datacenter `name`, if it is another one.
pub fn other_datacenter(name: &str, config: &RuntimeConfig) -> Option<String> {
    let is_own = name.is_empty() || is_same_datacenter(name, &config.node.datacenter);
    (!is_own).then(|| name.to_owned())
}

/// Refuses another datacenter, for routes that the agent answers itself.
///
/// # Errors
/// 500 with Consul's text.
pub fn own_datacenter(params: &Params, config: &RuntimeConfig) -> Result<(), HttpError> {
    match datacenter(params, config) {
        None => Ok(()),
        Some(_) => Err(HttpError::internal(messages::NO_PATH_TO_DATACENTER)),
    }
}

pub const NAMESPACE: HeaderName = HeaderName::from_static("x-consul-namespace");
pub const PARTITION: HeaderName = HeaderName::from_static("x-consul-partition");

/// Refuses namespaces and partitions, which belong to the Enterprise edition.
///
/// # Errors
/// 400 if the request names one.
///
/// Source: transcripts/kv/errors.txt.
pub fn refuse_tenancy(call: &Call) -> Result<(), HttpError> {
    let named = |param, header: HeaderName| {
        let in_header = call
            .headers
            .get(header)
            .is_some_and(|value| !value.is_empty());
        in_header || !call.params.get(param).is_empty()
    };
    if named("ns", NAMESPACE) {
        return Err(HttpError::bad(messages::NAMESPACES_ENTERPRISE));
    }
    if named("partition", PARTITION) {
        return Err(HttpError::bad(messages::PARTITIONS_ENTERPRISE));
    }
    Ok(())
}

/// The longest age of a cached answer by Cache-Control; zero if it forbids one.
///
/// # Errors
/// 400 if a number in it is invalid.
///
/// Source: Consul 2.1 documentation, "Agent Caching".
pub fn cached_age_max(headers: &HeaderMap) -> Result<Option<Duration>, HttpError> {
    let mut revalidate = false;
    let mut max_age = None;
    let mut if_error = 0;
    for value in headers.get_all(CACHE_CONTROL) {
        let text = String::from_utf8_lossy(value.as_bytes());
        for directive in text.split(',').map(str::trim) {
            let (name, number) = directive.split_once('=').unwrap_or((directive, ""));
            let seconds = || {
                let number = number.trim();
                parse_u64(number)
                    .filter(|seconds| i64::try_from(*seconds).is_ok())
                    .ok_or_else(|| HttpError::bad(messages::invalid_cache_control(name, number)))
            };
            match name.trim().to_ascii_lowercase().as_str() {
                "must-revalidate" => revalidate = true,
                "max-age" => max_age = Some(seconds()?),
                "stale-if-error" => if_error = seconds()?,
                _ => {}
            }
        }
    }
    // A view is old only while servers fail, so the longer of both times counts.
    let seconds = max_age.map(|age| if age == 0 { 0 } else { age.max(if_error) });
    Ok(if revalidate { Some(0) } else { seconds }.map(Duration::from_secs))
}

fn stale_max(params: &Params) -> Result<Option<Duration>, HttpError> {
    let text = params.get("max_stale");
    let parsed = (!text.is_empty())
        .then(|| text.parse::<GoDuration>())
        .transpose();
    let invalid = |_| HttpError::bad(format!("Invalid max_stale value {text:?}"));
    Ok(parsed.map_err(invalid)?.map(GoDuration::to_std))
}

/// True if the request names the index or the hash of an answer that the client already has.
pub(crate) fn may_block(params: &Params) -> bool {
    ["index", "hash"]
        .iter()
        .any(|name| !matches!(params.get(name), "" | "0"))
}

fn wait(params: &Params, config: &RuntimeConfig) -> Result<Option<Wait>, HttpError> {
    let max = wait_time(params, &config.limits, config.limits.query_time_default)?;
    let index = match params.get("index") {
        "" => 0,
        text => parse_u64(text).ok_or(HttpError::bad(messages::INVALID_INDEX))?,
    };
    Ok((index > 0).then_some(Wait {
        index: Index(index),
        max,
    }))
}

/// How long a request may wait: its `wait`, or `default` if that is absent or zero.
///
/// # Errors
/// 400 if `wait` is not a duration.
pub fn wait_time(
    params: &Params,
    limits: &LimitsConfig,
    default: Duration,
) -> Result<Duration, HttpError> {
    let wait: GoDuration = match params.get("wait") {
        "" => return Ok(default),
        text => text
            .parse()
            .map_err(|_| HttpError::bad(messages::INVALID_WAIT))?,
    };
    Ok(match wait.to_std() {
        Duration::ZERO => default,
        wait => wait.min(limits.query_time_max),
    })
}

/// Parses an unsigned integer as Go does: only digits, no sign.
pub fn parse_u64(text: &str) -> Option<u64> {
    text.bytes()
        .all(|byte| byte.is_ascii_digit())
        .then(|| text.parse().ok())
        .flatten()
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use hyper::Method;
    use tribune_fixtures::config;

    use super::*;

    fn parsed(query: &str) -> Result<Options, HttpError> {
        let call = Call::in_process(Method::GET, query, Bytes::new());
        Options::parse(&call, &config(""))
    }

    #[test]
    fn errors_have_the_texts_of_consul() {
        for (query, text) in [
            ("index=abc", messages::INVALID_INDEX),
            ("index=-1", messages::INVALID_INDEX),
            ("index=18446744073709551616", messages::INVALID_INDEX),
            ("wait=abc", messages::INVALID_WAIT),
            ("wait=10", messages::INVALID_WAIT),
            ("stale&consistent", messages::STALE_AND_CONSISTENT),
            ("cached&consistent", messages::CACHED_AND_CONSISTENT),
            ("ns=default", messages::NAMESPACES_ENTERPRISE),
            ("partition=default", messages::PARTITIONS_ENTERPRISE),
        ] {
            assert_eq!(parsed(query).unwrap_err(), HttpError::bad(text), "{query}");
        }
    }

    #[test]
    fn a_wait_has_a_limit_and_a_default() {
        for (query, expected) in [
            ("", None),
            ("index=0&wait=10s", None),
            ("index=5", Some((5, 300))),
            ("index=5&wait=0s", Some((5, 300))),
            ("index=5&wait=-1s", Some((5, 300))),
            ("index=5&wait=10s", Some((5, 10))),
            ("index=5&wait=1h", Some((5, 600))),
        ] {
            let wait = parsed(query).unwrap().read.wait;
            assert_eq!(
                wait.map(|wait| (wait.index.0, wait.max.as_secs())),
                expected,
                "{query}"
            );
        }
    }

    #[test]
    fn the_presence_of_a_parameter_selects_the_consistency() {
        for (query, expected) in [
            ("", Consistency::Default),
            ("stale=false", Consistency::Stale),
            ("max_stale=10s", Consistency::Stale),
            ("consistent", Consistency::Consistent),
        ] {
            assert_eq!(parsed(query).unwrap().read.consistency, expected, "{query}");
        }
    }

    #[test]
    fn the_own_datacenter_is_not_returned() {
        for (query, expected) in [
            ("", None),
            ("dc=dc1", None),
            ("dc=DC1", None),
            ("dc=x", Some("x")),
            ("dc=x&datacenter=y", Some("y")),
        ] {
            assert_eq!(
                parsed(query).unwrap().read.datacenter.as_deref(),
                expected,
                "{query}"
            );
        }
    }
}
