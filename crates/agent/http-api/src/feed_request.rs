//! Parses the parameters of `/v1/feed`, a stream of changes, and formats and parses its event ids.
//!
//! A request names its *topics* (the sets of data to stream), an optional filter, which values each
//! event contains, and where the stream starts. A client resumes a stream by sending an event id as
//! the start, so `start` reads what `id` writes.

use tribune_ordering::Order as _;
use tribune_state::feed::{EncodedPosition, EncodedScope, FeedTopic, Position};
use tribune_state::filter::{CHECK, Filter, INSTANCE, NODE};
use tribune_state::{Index, NodeName, ServiceName};

use crate::filter::filter;
use crate::options::parse_u64;
use crate::{Api, Call, HttpError, access};

/// The most topics in one stream. It is limited because each change is compared with every topic.
const TOPICS_MAX: usize = 64;

/// The valid forms of the `topic` parameter, for error messages.
const TOPIC_FORMS: &str = "service:NAME, services, nodes, kv:PREFIX, key:NAME, checks, \
    checks:node:NAME, checks:service:NAME, config, config:KIND, intentions or ca-roots";

/// Which values of a changed row an event contains: the new value, both the old and the new value,
/// or only a hash.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Values {
    New,
    Both,
    Hash,
}

/// Where a stream starts: with a snapshot of all rows, at the present, or after an earlier event.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Start {
    Snapshot,
    Now,
    After(Position),
}

/// The request's filter, compiled for each kind of row that can be filtered. Keys cannot be.
#[derive(Clone, Debug, Default)]
pub struct Filters {
    pub instances: Option<Filter>,
    pub nodes: Option<Filter>,
    pub checks: Option<Filter>,
}

#[derive(Debug)]
pub struct FeedRequest {
    pub topics: Vec<FeedTopic>,
    pub start: Start,
    pub values: Values,
    pub filters: Option<Box<Filters>>,
}

impl FeedRequest {
    /// Parses the parameters and headers of a request to `/v1/feed`.
    ///
    /// # Errors
    /// 400 for an invalid parameter; 403 if `block_endpoints` blocks a route with the same data.
    pub fn parse(api: &Api, call: &Call) -> Result<FeedRequest, HttpError> {
        let topics = requested_topics(call)?;
        let filters = check_access_and_compile_filters(api, call, &topics)?;
        let values = requested_values(call)?;
        let start = requested_start(call)?;
        Ok(FeedRequest {
            topics,
            start,
            values,
            filters,
        })
    }
}

/// Parses the `topic` parameters, and returns them sorted and without duplicates.
fn requested_topics(call: &Call) -> Result<Vec<FeedTopic>, HttpError> {
    let topics = call.params.all("topic").map(|text| {
        topic(text)
            .ok_or_else(|| HttpError::bad(format!("unknown topic {text:?}: use {TOPIC_FORMS}")))
    });
    let mut topics = topics.collect::<Result<Vec<_>, _>>()?;
    topics.order();
    topics.dedup();
    if !(1..=TOPICS_MAX).contains(&topics.len()) {
        return Err(HttpError::bad(format!(
            "give topic= 1 to {TOPICS_MAX} times: {TOPIC_FORMS}"
        )));
    }
    Ok(topics)
}

/// Refuses a topic whose data the `block_endpoints` setting blocks: for example, keys if `/v1/kv/`
/// is blocked. Compiles the `filter` parameter for each kind of row in `topics`, and returns `None`
/// if there is no filter.
fn check_access_and_compile_filters(
    api: &Api,
    call: &Call,
    topics: &[FeedTopic],
) -> Result<Option<Box<Filters>>, HttpError> {
    let mut filters = Filters::default();
    for topic in topics {
        // `equivalent_paths` are the ordinary endpoints that return the same data as this topic.
        // `filter_slot` has the place for the compiled filter and the fields that it may use,
        // unless the topic cannot be filtered.
        let (equivalent_paths, filter_slot): (&[&str], _) = match topic {
            FeedTopic::Key(_) | FeedTopic::Prefix(_) => (&["/v1/kv/"], None),
            FeedTopic::Service(_) | FeedTopic::Services => (
                &["/v1/health/service/", "/v1/catalog/service/"],
                Some((&mut filters.instances, &INSTANCE)),
            ),
            FeedTopic::Entries(_) => (&["/v1/config/", "/v1/connect/intentions"], None),
            FeedTopic::CaRoots => (&["/v1/connect/ca/roots"], None),
            FeedTopic::Nodes => (&["/v1/catalog/nodes"], Some((&mut filters.nodes, &NODE))),
            FeedTopic::Checks | FeedTopic::NodeChecks(_) | FeedTopic::ServiceChecks(_) => (
                &[
                    "/v1/health/state/",
                    "/v1/health/node/",
                    "/v1/health/checks/",
                ],
                Some((&mut filters.checks, &CHECK)),
            ),
        };
        for path in equivalent_paths {
            access::refuse_blocked(api, path)?;
        }
        if let Some((slot, model)) = filter_slot
            && slot.is_none()
        {
            *slot = filter(call, model).map_err(|error| HttpError::bad(error.text))?;
        }
    }
    let has_filter =
        filters.instances.is_some() || filters.nodes.is_some() || filters.checks.is_some();
    if !has_filter && !call.params.get("filter").is_empty() {
        return Err(HttpError::bad(if topics.iter().any(FeedTopic::has_keys) {
            "keys cannot be filtered: use a longer prefix"
        } else {
            "these topics cannot be filtered"
        }));
    }
    Ok(has_filter.then(|| Box::new(filters)))
}

fn requested_values(call: &Call) -> Result<Values, HttpError> {
    match call.params.get("values") {
        "" | "new" => Ok(Values::New),
        "both" => Ok(Values::Both),
        "hash" => Ok(Values::Hash),
        text => Err(HttpError::bad(format!(
            "unknown values {text:?}: use new, both or hash"
        ))),
    }
}

fn requested_start(call: &Call) -> Result<Start, HttpError> {
    // A browser that reconnects repeats its original `from` parameter and adds the header
    // `Last-Event-ID`, so the header takes precedence.
    let header = call
        .headers
        .get("last-event-id")
        .map(|value| String::from_utf8_lossy(value.as_bytes()));
    let from = header
        .filter(|id| !id.is_empty())
        .unwrap_or(call.params.get("from").into());
    start(&from).ok_or_else(|| {
        HttpError::bad(format!(
            "cannot start from {from:?}: use the id of an event, an index or now"
        ))
    })
}

/// Parses the name of a service. Returns `None` if it is empty.
fn service_name(name: &str) -> Option<ServiceName> {
    if name.is_empty() {
        return None;
    }
    Some(ServiceName::from(name).folded())
}

/// Parses one `topic` parameter.
fn topic(text: &str) -> Option<FeedTopic> {
    let (kind, name) = text.split_once(':').unwrap_or((text, ""));
    // Leading slashes are ignored, as they are for a key in the path of `/v1/kv/`.
    let key = name.trim_start_matches('/');
    Some(match (kind, name.split_once(':')) {
        ("service", _) => FeedTopic::Service(service_name(name)?),
        ("kv", _) => FeedTopic::Prefix(key.into()),
        ("key", _) if !key.is_empty() => FeedTopic::Key(key.into()),
        ("checks", Some(("service", service))) => FeedTopic::ServiceChecks(service_name(service)?),
        ("checks", Some(("node", node))) if !node.is_empty() => {
            FeedTopic::NodeChecks(NodeName::from(node).folded())
        }
        ("config", _)
            if name.is_empty() || tribune_mesh_model::entry::Entry::KINDS.contains(&name) =>
        {
            FeedTopic::Entries(name.to_owned())
        }
        // The remaining topics take no name.
        _ if !name.is_empty() => return None,
        ("intentions", _) => FeedTopic::Entries(tribune_mesh_model::kind::INTENTIONS.to_owned()),
        ("ca-roots", _) => FeedTopic::CaRoots,
        ("services", _) => FeedTopic::Services,
        ("nodes", _) => FeedTopic::Nodes,
        ("checks", _) => FeedTopic::Checks,
        _ => return None,
    })
}

/// Formats a position in the `/v1/feed` change stream as the id of a server-sent event. The form is
/// `INDEX[.PLACE]-ORIGIN[-PERMISSIONS]`.
///
/// - `PLACE` numbers the changes within one write.
/// - `ORIGIN` identifies the cluster, and changes with each election, restore or recovery.
/// - `PERMISSIONS` is a fingerprint of the client's ACL rules.
///
/// The last two are hexadecimal.
pub fn id(position: Position) -> String {
    let EncodedPosition {
        index,
        place,
        scope,
    } = position.into();
    let EncodedScope {
        origin,
        permissions,
    } = scope.unwrap_or_default();
    let place = place.map(|place| format!(".{place}")).unwrap_or_default();
    let permissions = if permissions == 0 {
        String::new()
    } else {
        format!("-{permissions:x}")
    };
    format!("{}{place}-{origin:x}{permissions}", index.0)
}

/// Parses where a stream starts: `now`, an index, or an event id. Empty and `0` mean a snapshot.
fn start(text: &str) -> Option<Start> {
    match text {
        "" | "0" => Some(Start::Snapshot),
        "now" => Some(Start::Now),
        _ => parse_position(text).map(Start::After),
    }
}

/// Parses an event id of the form `INDEX[.PLACE][-ORIGIN[-PERMISSIONS]]`. `PLACE` is the position
/// among the changes of the write at `INDEX`. `ORIGIN` identifies the cluster and the stretch of
/// its log, and `PERMISSIONS` is a hash of the reader's ACL rules.
fn parse_position(text: &str) -> Option<Position> {
    let mut parts = text.splitn(3, '-');
    let mut index_and_place = parts.next()?.splitn(2, '.');
    let index = Index(parse_u64(index_and_place.next()?)?);
    let place = match index_and_place.next() {
        Some(place) => Some(parse_u64(place)?.try_into().ok()?),
        None => None,
    };
    let scope = match parts.next() {
        Some(origin) => Some(EncodedScope {
            origin: u32::from_str_radix(origin, 16).ok()?,
            permissions: u64::from_str_radix(parts.next().unwrap_or("0"), 16).ok()?,
        }),
        None => None,
    };
    let position = EncodedPosition {
        index,
        place,
        scope,
    };
    Some(position.into())
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn topics_are_read_and_their_names_folded() {
        assert_eq!(topic("service:Web"), Some(FeedTopic::Service("web".into())));
        assert_eq!(topic("kv:/a:B/"), Some(FeedTopic::Prefix("a:B/".into())));
        assert_eq!(
            topic("checks:node:N:1"),
            Some(FeedTopic::NodeChecks("n:1".into()))
        );
        assert_eq!(
            (topic("kv"), topic("checks:")),
            (topic("kv:"), Some(FeedTopic::Checks))
        );
        for text in [
            "",
            "service",
            "service:",
            "key:/",
            "nodes:a",
            "checks:a",
            "checks:node:",
        ] {
            assert_eq!(topic(text), None, "{text}");
        }
    }

    proptest! {
        #[test]
        fn an_id_leads_to_its_position(
            index: u64,
            place: Option<u32>,
            origin: u32,
            permissions: u64,
        ) {
            for permissions in [0, permissions] {
                let scope = Some(EncodedScope { origin, permissions });
                let encoded = EncodedPosition { index: Index(index), place, scope };
                let position = Position::from(encoded);
                prop_assert_eq!(start(&id(position)), Some(Start::After(position)));
            }
        }

        #[test]
        fn any_text_is_refused_or_has_an_id(text in "[0-9a-g.+ -]{0,24}") {
            if let Some(Start::After(position @ Position { scope: Some(_), .. })) = start(&text) {
                prop_assert_eq!(start(&id(position)), Some(Start::After(position)));
            }
        }
    }
}
