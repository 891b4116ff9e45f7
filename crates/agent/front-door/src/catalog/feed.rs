//! Reads the instances and nodes of the whole catalog from one stream of the feed.
//! Invariant: an update has whole writes or a whole snapshot, and a new stream resumes after the
//! last update.

use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt as _;
use serde::de::{DeserializeOwned, IgnoredAny};
use tokio::time::{Instant, timeout};
use tribune_api::feed::{Bookmark, Change, Reset, StreamError};
use tribune_api::health::CheckServiceNode;
use tribune_client::raw::{EventParser, RawEvent};
use tribune_routes::settings::Settings;

use super::mirror::{ResetCause, Row, RowId, Update};
use super::{CatalogError, Reader};

/// An agent sends something every five seconds.
const SILENCE_MAX: Duration = Duration::from_secs(20);
/// A client agent hears from its server every five seconds.
const AGE_MS_MAX: u64 = 15_000;
/// Far more than one row needs.
const EVENT_BYTES_MAX: usize = 64 << 20;
/// A new cluster lists its servers within this time. If it still shows nothing, the token is why.
const EMPTY_TIME_MAX: Duration = Duration::from_secs(2);

/// Collects events until they are complete.
struct Collector {
    settings: Arc<Settings>,
    update: Update,
    /// The id of the last event, if that has completed a write or a snapshot.
    whole_until: Option<String>,
    has_seen_instance: bool,
    /// True if the last bookmark says that the agent's own data may be old.
    is_cut_off: bool,
}

/// Follows one stream until it fails. `position` is the id to resume after; empty for a snapshot.
pub(super) async fn follow(reader: &Reader, position: &mut String, is_stale: bool) -> CatalogError {
    match read(reader, position, is_stale).await {
        Ok(never) => match never {},
        Err(error) => error,
    }
}

async fn read(
    reader: &Reader,
    position: &mut String,
    is_stale: bool,
) -> Result<std::convert::Infallible, CatalogError> {
    let mut params = vec![("topic", "services".to_owned()), ("topic", "nodes".to_owned())];
    let optional = [("from", position.clone()), ("dc", reader.datacenter.clone())];
    params.extend(optional.into_iter().filter(|(_, value)| !value.is_empty()));
    params.extend(is_stale.then(|| ("stale", "true".to_owned())));
    let opened = timeout(SILENCE_MAX, reader.api.stream("/v1/feed", params)).await;
    let mut parts = opened.map_err(|_| CatalogError::Silent)??;
    let (mut parser, began) = (EventParser::default(), Instant::now());
    let mut collector = Collector::new(reader.settings.clone());
    // A stream that resumes does not repeat the instances.
    collector.has_seen_instance = !position.is_empty() && !reader.sees_nothing();
    loop {
        let part = timeout(SILENCE_MAX, parts.next()).await.map_err(|_| CatalogError::Silent)?;
        parser.push(&part.ok_or(CatalogError::Ended)??);
        while let Some(event) = parser.next_event() {
            collector.add(event)?;
            if let Some((update, id)) = collector.take() {
                // A server that has never had a leader has an empty catalog.
                if is_stale && position.is_empty() && !collector.has_seen_instance {
                    return Err(CatalogError::CutOff);
                }
                reader.send(update).await;
                *position = id;
            }
        }
        if parser.pending_bytes() > EVENT_BYTES_MAX {
            return Err(CatalogError::EventTooLong);
        }
        if collector.is_cut_off {
            reader.report(Some(CatalogError::CutOff));
        } else if collector.has_seen_instance {
            reader.report(None);
        } else if began.elapsed() >= EMPTY_TIME_MAX {
            reader.report(Some(CatalogError::SeesNothing));
        }
        // In an agent, the parts of a snapshot are ready at once.
        tokio::task::yield_now().await;
    }
}

impl Collector {
    fn new(settings: Arc<Settings>) -> Collector {
        Collector {
            settings,
            update: Update::default(),
            whole_until: None,
            has_seen_instance: false,
            is_cut_off: false,
        }
    }

    fn add(&mut self, event: RawEvent) -> Result<(), CatalogError> {
        let is_whole = match event.name.as_str() {
            "reset" => {
                let is_of_rights = decode::<Reset>(&event)?.reason == "rights";
                let cause = if is_of_rights { ResetCause::Rights } else { ResetCause::Other };
                self.update = Update { reset: Some(cause), ..Update::default() };
                self.has_seen_instance = false;
                false
            }
            "instance" => {
                let Change::<CheckServiceNode> { node, name, after, more, .. } = decode(&event)?;
                let row = after.and_then(|row| Row::of(row, &self.settings));
                // A snapshot need not name what it lacks.
                if row.is_some() || self.update.reset.is_none() {
                    self.update.rows.push((RowId { node, id: name }, row));
                }
                self.has_seen_instance = true;
                !more
            }
            "node" => {
                let Change::<IgnoredAny> { name, deleted, more, .. } = decode(&event)?;
                self.update.nodes.push((name, !deleted));
                !more
            }
            "ready" => true,
            "bookmark" => {
                let Bookmark { known_leader, last_contact, .. } = decode(&event)?;
                self.is_cut_off = !known_leader || last_contact > AGE_MS_MAX;
                self.update.is_empty()
            }
            "error" => {
                let StreamError { status, message } = decode(&event)?;
                return Err(CatalogError::Status { status, message });
            }
            // A later agent may have more.
            _ => false,
        };
        self.whole_until = event.id.filter(|_| is_whole);
        Ok(())
    }

    fn take(&mut self) -> Option<(Update, String)> {
        self.whole_until.take().map(|id| (std::mem::take(&mut self.update), id))
    }
}

fn decode<T: DeserializeOwned>(event: &RawEvent) -> Result<T, CatalogError> {
    Ok(serde_json::from_str(&event.data)?)
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use futures_util::future::BoxFuture;
    use futures_util::stream;
    use tokio::sync::{mpsc, watch};
    use tribune_client::Error;
    use tribune_client::raw::Fetched;
    use tribune_state::acl::AgentTokens;

    use super::*;
    use crate::agent_api::{AgentApi, Parts};

    /// Answers only a stale read of the feed. Its value is the events of the snapshot's rows.
    struct AgentWithoutLeader(&'static str);

    fn no_leader() -> Error {
        Error::refusal(500, b"No cluster leader")
    }

    impl AgentApi for AgentWithoutLeader {
        fn fetch(&self, _: String) -> BoxFuture<'_, Result<Fetched, Error>> {
            Box::pin(async { Err(no_leader()) })
        }

        fn stream(
            &self,
            _: &'static str,
            params: Vec<(&'static str, String)>,
        ) -> BoxFuture<'_, Result<Parts, Error>> {
            let reset = "event: reset\nid: 0\ndata: {}\n\n";
            let ready = "event: ready\nid: 1-a\ndata: {}\n\n";
            let part = Ok(Bytes::from([reset, self.0, ready].concat()));
            let parts: Parts = stream::iter([part]).chain(stream::pending()).boxed();
            let is_stale = params.iter().any(|(name, _)| *name == "stale");
            Box::pin(async move { if is_stale { Ok(parts) } else { Err(no_leader()) } })
        }

        fn tokens(&self) -> watch::Receiver<AgentTokens> {
            watch::channel(AgentTokens::default()).1
        }

        fn cluster(&self) -> crate::Cluster {
            crate::Cluster::new(|_| async { Err(no_leader()) })
        }
    }

    #[tokio::test(start_paused = true)]
    async fn without_a_leader_the_first_snapshot_comes_from_a_server_that_has_a_catalog() {
        let row = "event: instance\ndata: {\"Index\": 1, \"Name\": \"w\", \"More\": true}\n\n";
        for (rows, expected) in [(row, true), ("", false)] {
            let (news, mut received) = mpsc::channel(1);
            let (settings, datacenter, problem) = Default::default();
            let api = Arc::new(AgentWithoutLeader(rows));
            let reader = tokio::spawn(Reader { api, settings, datacenter, news, problem }.run());
            let update = timeout(SILENCE_MAX, received.recv()).await;
            assert_eq!(matches!(update, Ok(Some(_))), expected, "{rows}");
            reader.abort();
        }
    }

    /// For each event that completes an update: its id, and the counts of rows and nodes.
    fn updates(events: &[(&str, &str, &str)]) -> Vec<Option<(String, usize, usize)>> {
        let mut collector = Collector::new(Arc::default());
        let add = |(name, id, data): &(&str, &str, &str)| {
            let id = (!id.is_empty()).then(|| id.to_string());
            collector.add(RawEvent { name: name.to_string(), id, data: data.to_string() }).unwrap();
            collector.take().map(|(update, id)| (id, update.rows.len(), update.nodes.len()))
        };
        events.iter().map(add).collect()
    }

    #[test]
    fn a_bookmark_tells_whether_the_agent_is_cut_off() {
        let mut collector = Collector::new(Arc::default());
        for (data, expected) in [
            (r#"{"KnownLeader": false}"#, true),
            (r#"{"KnownLeader": true, "LastContact": 5000}"#, false),
            (r#"{"KnownLeader": true, "LastContact": 20000}"#, true),
        ] {
            collector
                .add(RawEvent { name: "bookmark".into(), id: None, data: data.into() })
                .unwrap();
            assert_eq!(collector.is_cut_off, expected, "{data}");
        }
    }

    #[test]
    fn only_whole_snapshots_and_writes_become_updates() {
        let instance = r#"{"Index": 1, "Node": "n", "Name": "w", "More": true,
            "After": {"Service": {"Service": "web", "Tags": ["urlprefix-/"]}}}"#;
        let node = r#"{"Index": 2, "Name": "n", "Deleted": true}"#;
        let found = updates(&[
            ("reset", "0", "{}"),
            ("instance", "", instance),
            ("reset", "0", "{}"),
            ("instance", "", instance),
            ("ready", "1-a", "{}"),
            ("instance", "2.0-a", instance),
            ("bookmark", "1-a", "{}"),
            ("node", "2-a", node),
            ("bookmark", "3-a", "{}"),
        ]);
        let at = |id: &str, rows, nodes| Some((id.to_owned(), rows, nodes));
        let expected =
            [None, None, None, None, at("1-a", 1, 0), None, None, at("2-a", 1, 1), at("3-a", 0, 0)];
        assert_eq!(found, expected);
    }
}
