//! Reads the instances and nodes of the whole catalog from one stream of the feed.
//! Invariant: an update has whole writes or a whole snapshot, even if a stream breaks among them.

use std::convert::Infallible;
use std::future::ready;
use std::time::Duration;

use bytes::Bytes;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use serde::de::{DeserializeOwned, IgnoredAny};
use tokio::time::Instant;
use tribune_api::feed::{Bookmark, Change, Reset};
use tribune_api::health::CheckServiceNode;
use tribune_client::Error;
use tribune_client::raw::{EventReader, EventStream, RawEvent};
use tribune_routes::settings::Settings;

use super::mirror::{ResetCause, Row, RowId, Update};
use super::{CatalogError, News, Reader};
use crate::agent_api::{PAUSE_MAX, Parts};

/// The pause after a first failure. It doubles with each further one.
const PAUSE_MIN: Duration = Duration::from_millis(100);
/// A client agent hears from its server every five seconds.
const AGE_MS_MAX: u64 = 15_000;
/// A new cluster lists its servers within this time. If it still shows nothing, the token is why.
const EMPTY_TIME_MAX: Duration = Duration::from_secs(2);

#[derive(Default)]
pub(super) struct CatalogFeed {
    events: EventReader<Response>,
    collector: Collector,
    has_snapshot: bool,
    /// True if a server without a leader may answer.
    is_stale: bool,
}

struct Response(Parts);

/// Collects events until they are complete.
#[derive(Default)]
struct Collector {
    update: Update,
    /// The start of the last snapshot, until an instance is seen.
    empty_since: Option<Instant>,
    /// True if the last bookmark says that the agent's own data may be old.
    is_cut_off: bool,
}

impl CatalogFeed {
    /// Follows one stream until it fails. The next call resumes, if that is possible.
    pub async fn follow(&mut self, reader: &Reader) -> CatalogError {
        let Err(error) = self.read(reader).await;
        if error.denial().is_some() || !matches!(error, CatalogError::Request(_)) {
            self.events.rewind();
            self.has_snapshot = false;
        }
        // Without a leader, the catalog of any server is better than none.
        self.is_stale = !self.is_stale && !self.has_snapshot && error.status() == Some(500);
        self.collector.is_cut_off = false;
        error
    }

    /// The next stream uses the current token.
    pub fn close(&mut self) {
        self.events.close();
    }

    async fn read(&mut self, reader: &Reader) -> Result<Infallible, CatalogError> {
        let pause = |failures: u32| PAUSE_MAX.min(PAUSE_MIN * (1 << failures.min(8)));
        loop {
            // With room for the update first, dropping this future loses nothing.
            let room = reader.news.reserve().await;
            let is_stale = self.is_stale;
            let open = |from| ready(Ok(Response::open(reader, from, is_stale)));
            let event = self.events.next(open, pause).await?;
            if let Some(update) = self.collector.add(&event, &reader.settings)? {
                // A server that has never had a leader has an empty catalog.
                if is_stale && !self.has_snapshot && self.collector.empty_since.is_some() {
                    return Err(CatalogError::CutOff);
                }
                self.has_snapshot = true;
                if let Some(room) = room.ok().filter(|_| !update.is_empty()) {
                    room.send(News::Update(update));
                }
            }
            match self.collector.empty_since {
                _ if self.collector.is_cut_off => reader.report(Some(CatalogError::CutOff)),
                None => reader.report(None),
                Some(since) if since.elapsed() >= EMPTY_TIME_MAX => {
                    reader.report(Some(CatalogError::SeesNothing));
                }
                Some(_) => {}
            }
            // In an agent, the events of a snapshot are ready at once.
            tokio::task::coop::consume_budget().await;
        }
    }
}

impl Response {
    /// The request is sent with the first read, so the limit on silence covers it too.
    fn open(reader: &Reader, from: String, is_stale: bool) -> Response {
        let mut params = vec![
            ("topic", "services".to_owned()),
            ("topic", "nodes".to_owned()),
        ];
        let optional = [("from", from), ("dc", reader.datacenter.clone())];
        params.extend(optional.into_iter().filter(|(_, value)| !value.is_empty()));
        params.extend(is_stale.then(|| ("stale", "true".to_owned())));
        let api = reader.api.clone();
        let opened = stream::once(async move { api.stream("/v1/feed", params).await });
        Response(opened.try_flatten().boxed())
    }
}

impl EventStream for Response {
    fn next_part(&mut self) -> impl Future<Output = Result<Option<Bytes>, Error>> + Send {
        self.0.try_next()
    }
}

impl Collector {
    /// Returns the update, if this event completes a write or a snapshot.
    fn add(
        &mut self,
        event: &RawEvent,
        settings: &Settings,
    ) -> Result<Option<Update>, CatalogError> {
        let is_whole = match event.name.as_str() {
            "reset" => {
                // A snapshot that breaks off starts again with another reason.
                let is_of_rights = decode::<Reset>(event)?.reason == "rights"
                    || self.update.reset == Some(ResetCause::Rights);
                let cause = if is_of_rights {
                    ResetCause::Rights
                } else {
                    ResetCause::Other
                };
                self.update = Update {
                    reset: Some(cause),
                    ..Update::default()
                };
                self.empty_since = Some(Instant::now());
                false
            }
            "instance" => {
                let Change::<CheckServiceNode> {
                    node,
                    name,
                    after,
                    more,
                    ..
                } = decode(event)?;
                let row = after.and_then(|row| Row::of(row, settings));
                // A snapshot need not name what it lacks.
                if row.is_some() || self.update.reset.is_none() {
                    self.update.rows.push((RowId { node, id: name }, row));
                }
                self.empty_since = None;
                !more
            }
            "node" => {
                let Change::<IgnoredAny> {
                    name,
                    deleted,
                    more,
                    ..
                } = decode(event)?;
                self.update.nodes.push((name, !deleted));
                !more
            }
            "ready" => true,
            "bookmark" => {
                let Bookmark {
                    known_leader,
                    last_contact,
                    ..
                } = decode(event)?;
                self.is_cut_off = !known_leader || last_contact > AGE_MS_MAX;
                self.update.is_empty()
            }
            // A later agent may have more.
            _ => false,
        };
        Ok((is_whole && event.id.is_some()).then(|| std::mem::take(&mut self.update)))
    }
}

fn decode<T: DeserializeOwned>(event: &RawEvent) -> Result<T, CatalogError> {
    Ok(serde_json::from_slice(event.data.as_bytes())?)
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use tokio::sync::{mpsc, watch};
    use tokio::task::JoinSet;
    use tokio::time::timeout;

    use super::*;
    use crate::agent_api::Denial;
    use crate::fake_agent::FakeAgent;

    const RESET: &str = "event: reset\nid: 0\ndata: {}\n\n";
    const READY: &str = "event: ready\nid: 1-a\ndata: {}\n\n";

    /// The news of the first minute, and the problem at its end.
    async fn news_of(agent: FakeAgent) -> (Vec<News>, Option<Arc<CatalogError>>) {
        let (news, mut received) = mpsc::channel(1);
        let (problem, last_problem) = watch::channel(None);
        let (settings, datacenter) = Default::default();
        let mut tasks = JoinSet::new();
        tasks.spawn(
            Reader {
                api: Arc::new(agent),
                settings,
                datacenter,
                news,
                problem,
            }
            .run(),
        );
        let mut all = Vec::new();
        let collect = async { while received.recv_many(&mut all, 1).await > 0 {} };
        assert!(timeout(Duration::from_secs(60), collect).await.is_err());
        (all, last_problem.borrow().clone())
    }

    #[tokio::test(start_paused = true)]
    async fn without_a_leader_the_first_snapshot_comes_from_a_server_that_has_a_catalog() {
        let row = "event: instance\ndata: {\"Index\": 1, \"Name\": \"w\", \"More\": true}\n\n";
        for (rows, expected) in [(row, 1), ("", 0)] {
            let agent = FakeAgent::streaming(move |params| {
                if params.iter().any(|(name, _)| *name == "stale") {
                    Ok([RESET, rows, READY].concat())
                } else {
                    Err(Error::refusal(500, b"No cluster leader"))
                }
            });
            assert_eq!(news_of(agent).await.0.len(), expected, "{rows}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_write_that_two_streams_deliver_is_one_update() {
        let agent = FakeAgent::streaming(|params| {
            let node = |id: &str, more: bool| {
                let data = serde_json::json!({ "Index": 2, "Name": id, "More": more });
                format!("event: node\nid: {id}\ndata: {data}\n\n")
            };
            Ok(
                match params
                    .iter()
                    .find(|(name, _)| *name == "from")
                    .map(|(_, id)| id.as_str())
                {
                    None => [RESET, READY, &node("2.0-a", true)].concat(),
                    Some("2.0-a") => node("2-a", false),
                    Some(_) => String::new(),
                },
            )
        });
        let (news, _) = news_of(agent).await;
        let [_, News::Update(write)] = &*news else {
            panic!("{news:?}")
        };
        assert_eq!(
            write.nodes,
            [("2.0-a".to_owned(), true), ("2-a".to_owned(), true)]
        );
    }

    #[tokio::test(start_paused = true)]
    async fn a_blocked_route_is_not_blamed_on_the_token() {
        for (text, expected) in [
            ("ACL not found", Denial::Token),
            (
                tribune_api::messages::ENDPOINT_BLOCKED,
                Denial::BlockedEndpoint,
            ),
            (
                "http_config.block_endpoints contains \"/v1/catalog\"",
                Denial::BlockedEndpoint,
            ),
        ] {
            let agent = FakeAgent::streaming(move |_| Err(Error::refusal(403, text.as_bytes())));
            let (news, problem) = news_of(agent).await;
            assert!(matches!(news.first(), Some(News::Refused)), "{text}");
            let denial = problem.unwrap().denial().unwrap();
            assert_eq!(denial, expected);
            assert_eq!(
                denial.to_string().contains("token"),
                expected == Denial::Token
            );
        }
    }

    /// For each event that completes an update: its id, and the counts of rows and nodes.
    fn updates(events: &[(&str, &str, &str)]) -> Vec<Option<(String, usize, usize)>> {
        let mut collector = Collector::default();
        let add = |(name, id, data): &(&str, &str, &str)| {
            let id = (!id.is_empty()).then(|| id.to_string());
            let event = RawEvent {
                name: name.to_string(),
                id,
                data: data.to_string(),
            };
            let update = collector.add(&event, &Settings::default()).unwrap()?;
            Some((event.id.unwrap(), update.rows.len(), update.nodes.len()))
        };
        events.iter().map(add).collect()
    }

    #[test]
    fn a_bookmark_tells_whether_the_agent_is_cut_off() {
        let mut collector = Collector::default();
        for (data, expected) in [
            (r#"{"KnownLeader": false}"#, true),
            (r#"{"KnownLeader": true, "LastContact": 5000}"#, false),
            (r#"{"KnownLeader": true, "LastContact": 20000}"#, true),
        ] {
            let event = RawEvent {
                name: "bookmark".into(),
                id: None,
                data: data.into(),
            };
            collector.add(&event, &Settings::default()).unwrap();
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
        let expected = [
            None,
            None,
            None,
            None,
            at("1-a", 1, 0),
            None,
            None,
            at("2-a", 1, 1),
            at("3-a", 0, 0),
        ];
        assert_eq!(found, expected);
    }
}
