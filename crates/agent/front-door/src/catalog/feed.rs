//! Follows the instances and nodes of the whole catalog through the agent's *feed* (`/v1/feed`),
//! which is a stream of server-sent events.
//!
//! A snapshot begins with a `reset` event and ends with `ready`. Each `instance` or `node` event
//! describes one row, and has `more` set if its write or snapshot continues. A `bookmark` event
//! reports the agent's contact with the leader. An event's id is the position to resume from.
//!
//! Invariant: an update contains only complete writes or a complete snapshot, even if the stream
//! breaks in the middle of one.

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
use super::{CatalogError, CatalogEvent, Reader};
use crate::agent_api::{PAUSE_MAX, Parts};

/// The pause after the first failed request. It doubles with each further failure.
const PAUSE_MIN: Duration = Duration::from_millis(100);
/// If the agent has had no news from the leader for this long, the load balancer reports that its
/// routes may be out of date. The limit allows for a few missed messages: a client agent normally
/// gets such news through its server every five seconds.
const LAST_CONTACT_MS_MAX: u64 = 15_000;
/// If the catalog appears empty for this long, assume that the ACL token lacks permission to read
/// it. Even a new cluster registers its own servers in less time.
const EMPTY_TIME_MAX: Duration = Duration::from_secs(2);

/// The state that is carried from one request for `/v1/feed` to the next.
///
/// If the connection breaks or the agent returns an error, the next request resumes after the last
/// event received. The feed starts over with a full copy of the catalog after an ACL denial, or
/// after a problem with the events themselves, such as invalid JSON.
#[derive(Default)]
pub(super) struct CatalogFeed {
    events: EventReader<Response>,
    collector: Collector,
    /// True once a complete snapshot has arrived, so that a new stream can resume after it.
    has_snapshot: bool,
    /// True if the next stream allows a stale read, which a server without a leader can answer.
    is_stale: bool,
}

/// The body of a response from `/v1/feed`, as a stream of chunks.
struct Response(Parts);

/// Groups the events of the agent's change stream (`/v1/feed`) into updates. An update is released
/// only when all events of a catalog write, or of a snapshot, have arrived.
#[derive(Default)]
struct Collector {
    /// The catalog changes that have been received, but not yet returned by `Collector::add`. They
    /// are kept if the event stream breaks. The next stream either continues where the old one
    /// stopped, or begins with a `reset` event, which discards them.
    update: Update,
    /// The time at which the last snapshot started, as long as no service instance has arrived
    /// since. A catalog that stays empty for too long is reported as a problem.
    empty_since: Option<Instant>,
    /// True if the last update was a snapshot that the agent sent because the token's permissions
    /// have changed. An empty catalog is then reported at once.
    follows_new_permissions: bool,
    /// True if the agent has lost contact with the leader, according to the last `bookmark` event
    /// (a status message in the change stream).
    is_cut_off: bool,
}

impl CatalogFeed {
    /// Follows one stream until it fails. The next call resumes at the same position, if possible.
    pub async fn follow(&mut self, reader: &Reader) -> CatalogError {
        let Err(error) = self.read(reader).await;
        let can_resume = error.denial().is_none() && matches!(error, CatalogError::Request(_));
        if !can_resume {
            self.events.rewind();
            self.has_snapshot = false;
        }
        self.is_stale = self.should_try_stale(&error);
        self.collector.is_cut_off = false;
        error
    }

    /// Decides whether the next request for `/v1/feed` allows a stale read, after the previous one
    /// has failed with `error`.
    ///
    /// If the cluster seems to lack a leader and no full copy of the catalog has arrived yet, stale
    /// and normal reads alternate. An outdated catalog is better than none, but a leader may have
    /// been elected in the meantime.
    fn should_try_stale(&self, error: &CatalogError) -> bool {
        let may_lack_leader = error.status() == Some(500);
        if self.has_snapshot || !may_lack_leader {
            return false;
        }
        !self.is_stale
    }

    /// Returns true if the first snapshot is empty and came from a stale read. The server that
    /// answered may never have had contact with a leader, and so may lack the cluster's data.
    fn is_snapshot_doubtful(&self) -> bool {
        self.is_stale && !self.has_snapshot && self.collector.is_catalog_empty()
    }

    /// Closes the current stream, so that the next one is opened with the current token.
    pub fn close(&mut self) {
        self.events.close();
    }

    /// Passes updates on to `reader` until an error occurs.
    async fn read(&mut self, reader: &Reader) -> Result<Infallible, CatalogError> {
        let pause = |failures: u32| PAUSE_MAX.min(PAUSE_MIN * (1 << failures.min(8)));
        loop {
            // Reserve space in the channel first, so that dropping this future loses no update.
            let permit = reader.sender.reserve().await;
            let is_stale = self.is_stale;
            let open = |from| ready(Ok(Response::open(reader, from, is_stale)));
            let event = self.events.next(open, pause).await?;
            if let Some(update) = self.collector.add(&event, &reader.settings)? {
                if self.is_snapshot_doubtful() {
                    return Err(CatalogError::CutOff);
                }
                // The feed begins with a snapshot, so that is the first update to be completed.
                self.has_snapshot = true;
                // `permit` is an error only if the receiver is gone, so nobody needs the update.
                if let Ok(permit) = permit
                    && !update.is_empty()
                {
                    permit.send(CatalogEvent::Update(update));
                }
            }

            self.collector.report_problem(reader);
            // Let other tasks run now and then. If the load balancer runs in the agent's process,
            // the whole catalog is available at once, so this loop would otherwise never yield.
            tokio::task::coop::consume_budget().await;
        }
    }
}

impl Response {
    /// Prepares a request for the agent's stream of catalog changes, `/v1/feed`. The request is
    /// sent only at the first read, so the timeout for a silent stream covers the request too.
    fn open(reader: &Reader, from: String, is_stale: bool) -> Response {
        let mut params = vec![
            ("topic", "services".to_owned()),
            ("topic", "nodes".to_owned()),
        ];
        if !from.is_empty() {
            params.push(("from", from));
        }
        if !reader.datacenter.is_empty() {
            params.push(("dc", reader.datacenter.clone()));
        }
        if is_stale {
            params.push(("stale", "true".to_owned()));
        }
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
    /// Returns true if no service instance has arrived since the last snapshot began.
    fn is_catalog_empty(&self) -> bool {
        self.empty_since.is_some()
    }

    /// Adds an event to the pending update. Returns the update if this event finishes it.
    fn add(
        &mut self,
        event: &RawEvent,
        settings: &Settings,
    ) -> Result<Option<Update>, CatalogError> {
        let is_complete = self.apply(event, settings)?;
        // An update must end at an event with an id, because a broken stream resumes from the last
        // id.
        if !is_complete || event.id.is_none() {
            return Ok(None);
        }
        if !self.update.is_empty() {
            self.follows_new_permissions = self.update.reset == Some(ResetCause::Permissions);
        }
        Ok(Some(std::mem::take(&mut self.update)))
    }

    /// Applies one event of the feed. A catalog write or a snapshot can span several events.
    /// Returns true if this event shows that the events so far contain only whole writes and
    /// snapshots, so that the pending changes can be used.
    fn apply(&mut self, event: &RawEvent, settings: &Settings) -> Result<bool, CatalogError> {
        let is_complete = match event.name.as_str() {
            "reset" => {
                self.begin_snapshot(&decode::<Reset>(event)?);
                false
            }
            "instance" => {
                let change: Change<CheckServiceNode> = decode(event)?;
                let is_last = !change.more;
                self.add_instance(change, settings);
                is_last
            }
            "node" => {
                let Change::<IgnoredAny> {
                    name,
                    deleted,
                    more,
                    ..
                } = decode(event)?;
                let exists = !deleted;
                self.update.nodes.push((name, exists));
                !more
            }
            "ready" => true,
            "bookmark" => {
                let Bookmark {
                    known_leader,
                    last_contact,
                    ..
                } = decode(event)?;
                self.is_cut_off = !known_leader || last_contact > LAST_CONTACT_MS_MAX;
                // A `bookmark` event only reports the agent's contact with the leader, and can
                // arrive between two rows of one catalog write. If `self.update` has changes, they
                // may be only half of a write, so do not report them as complete.
                self.update.is_empty()
            }
            // Ignore other kinds of events, which a newer agent may send.
            _ => false,
        };
        Ok(is_complete)
    }

    /// Discards the pending update, because the agent is about to resend the whole catalog.
    fn begin_snapshot(&mut self, reset: &Reset) {
        // After a change of ACL permissions (the reason `rights`), a missing node may just be
        // hidden from the token, and must not count as having left. If the snapshot for such a
        // change is interrupted, the agent resends it with a different reason. So also check
        // whether the unfinished snapshot in `self.update` was due to permissions.
        let have_permissions_changed =
            reset.reason == "rights" || self.update.reset == Some(ResetCause::Permissions);
        let cause = if have_permissions_changed {
            ResetCause::Permissions
        } else {
            ResetCause::Other
        };
        self.update = Update {
            reset: Some(cause),
            ..Update::default()
        };
        self.empty_since = Some(Instant::now());
        self.follows_new_permissions = false;
    }

    fn add_instance(&mut self, change: Change<CheckServiceNode>, settings: &Settings) {
        let Change {
            node, name, after, ..
        } = change;
        let row = after.and_then(|row| Row::of(row, settings));
        // A row of `None` tells the receiver to remove the instance. A snapshot replaces all known
        // instances anyway, so it needs no `None` rows.
        let is_in_snapshot = self.update.reset.is_some();
        if row.is_some() || !is_in_snapshot {
            self.update.rows.push((RowId { node, id: name }, row));
        }
        self.empty_since = None;
    }

    /// Tells `reader` about any problem with the stream of catalog changes. One problem is that the
    /// agent has lost contact with the leader. The other is an empty catalog, which suggests that
    /// the ACL token may not read it.
    ///
    /// A new cluster's catalog is briefly empty too. So until it has been empty for
    /// `EMPTY_TIME_MAX`, this neither reports nor clears a problem.
    fn report_problem(&self, reader: &Reader) {
        if self.is_cut_off {
            reader.report(Some(CatalogError::CutOff));
        } else if let Some(since) = self.empty_since {
            if self.follows_new_permissions || since.elapsed() >= EMPTY_TIME_MAX {
                reader.report(Some(CatalogError::SeesNothing));
            }
        } else {
            reader.report(None);
        }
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

    /// The events of the first minute, and the problem at its end.
    async fn events_of(agent: FakeAgent) -> (Vec<CatalogEvent>, Option<Arc<CatalogError>>) {
        let (sender, mut received) = mpsc::channel(1);
        let (problem, last_problem) = watch::channel(None);
        let (settings, datacenter) = Default::default();
        let mut tasks = JoinSet::new();
        tasks.spawn(
            Reader {
                api: Arc::new(agent),
                settings,
                datacenter,
                sender,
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
            assert_eq!(events_of(agent).await.0.len(), expected, "{rows}");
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
        let (events, _) = events_of(agent).await;
        let [_, CatalogEvent::Update(write)] = &*events else {
            panic!("{events:?}")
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
            let (events, problem) = events_of(agent).await;
            assert!(
                matches!(events.first(), Some(CatalogEvent::Refused)),
                "{text}"
            );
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

    #[tokio::test(start_paused = true)]
    async fn a_catalog_that_new_permissions_have_emptied_is_reported_at_once() {
        for (reason, is_reported) in [("rights", true), ("start", false)] {
            let (problem, last_problem) = watch::channel(None);
            let reader = Reader {
                api: Arc::new(FakeAgent::streaming(|_| Ok(String::new()))),
                settings: Arc::default(),
                datacenter: String::new(),
                sender: mpsc::channel(1).0,
                problem,
            };
            let mut collector = Collector::default();
            for name in ["reset", "ready"] {
                assert!(last_problem.borrow().is_none());
                let event = RawEvent {
                    name: name.into(),
                    id: Some("1-a".into()),
                    data: format!(r#"{{"Reason": "{reason}"}}"#),
                };
                collector.add(&event, &reader.settings).unwrap();
                collector.report_problem(&reader);
            }
            assert_eq!(last_problem.borrow().is_some(), is_reported, "{reason}");
        }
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
