//! A program's requests to a service, whose instances a fake agent names.

use std::future::pending;
use std::io;

use tribune_api::json::{Layout, to_json};
use tribune_os::posix::Errno;

use super::*;
use crate::fake::{Fake, FakeRequest, FakeResponse, respond};
use crate::{Client, Config};

/// Nothing here takes a second; a test that waits longer hangs.
const DEADLINE: Duration = Duration::from_secs(20);

async fn soon<T>(future: impl Future<Output = T>) -> T {
    timeout(DEADLINE, future).await.expect("in time")
}

/// The instances of one service, as an agent answers for them.
struct Catalog(watch::Sender<(u64, Vec<CheckServiceNode>)>);

impl Catalog {
    fn new(instances: &[&str]) -> Arc<Catalog> {
        let catalog = Catalog(watch::Sender::new((1, Vec::new())));
        catalog.set(instances);
        Arc::new(catalog)
    }

    /// Each instance is `NODE`, or `NODE STATUS`. The port 80 of its node is its address.
    fn set(&self, instances: &[&str]) {
        let rows = instances.iter().map(|instance| {
            let (node, status) = instance.split_once(' ').unwrap_or((instance, "passing"));
            let mut row = CheckServiceNode::default();
            row.node.node = node.to_owned();
            row.node.address = node.to_owned();
            row.service.id = "web".to_owned();
            row.service.port = 80;
            row.node.locality = Some(Locality {
                region: "r".into(),
                zone: node.split_at(1).0.into(),
            });
            row.checks.push(tribune_api::health::HealthCheck {
                status: status.to_owned(),
                ..Default::default()
            });
            row
        });
        let rows = rows.collect();
        self.0.send_modify(|answer| *answer = (answer.0 + 1, rows));
    }

    async fn fake(self: &Arc<Self>) -> Fake {
        let catalog = self.clone();
        Fake::new(move |request| {
            let catalog = catalog.clone();
            async move { catalog.answer(&request).await }
        })
        .await
    }

    async fn answer(&self, request: &FakeRequest) -> FakeResponse {
        if request.line.contains("/agent/self") {
            return respond(200, 0, r#"{"Config":{"NodeName":"b0"}}"#);
        }
        if request.line.contains("/node-services/b0") {
            return respond(200, 5, r#"{"Node":{"Locality":{"Region":"r","Zone":"b"}}}"#);
        }
        let last = request
            .line
            .split_once("index=")
            .map_or(0, |(_, index)| index.parse().unwrap());
        let mut changes = self.0.subscribe();
        let (index, rows) = changes
            .wait_for(|(index, _)| *index > last)
            .await
            .unwrap()
            .clone();
        respond(200, index, to_json(&rows, Layout::Compact))
    }
}

/// Waits until a service knows as many instances.
async fn follows(web: &BalancedService, count: usize) {
    web.shared.follow();
    let mut known = web.shared.known.subscribe();
    let has_count = |known: &KnownInstances| known.selection.targets().count() == count;
    soon(known.wait_for(has_count)).await.unwrap();
}

/// The addresses for the next requests, each of which ends before the next.
async fn next_addresses(web: &BalancedService, count: usize) -> Vec<String> {
    let mut addresses = Vec::new();
    for _ in 0..count {
        addresses.push(soon(web.pick()).await.unwrap().address().to_owned());
    }
    addresses.sort();
    addresses
}

#[tokio::test]
async fn instances_get_requests_in_turn_while_they_come_and_go() {
    let catalog = Catalog::new(&["a", "b", "c critical"]);
    let fake = catalog.fake().await;
    let web = fake
        .client()
        .balanced("web")
        .tag("v1")
        .tag("v2")
        .filter("Service.Port == 80");
    assert_eq!(
        next_addresses(&web, 4).await,
        ["a:80", "a:80", "b:80", "b:80"]
    );
    let query = "tag=v1&tag=v2&filter=Service.Port%20%3D%3D%2080";
    assert_eq!(
        fake.lines()[0],
        format!("GET /v1/health/service/web?{query}")
    );
    catalog.set(&["a", "b", "c"]);
    follows(&web, 3).await;
    assert_eq!(next_addresses(&web, 3).await, ["a:80", "b:80", "c:80"]);
    catalog.set(&["c"]);
    follows(&web, 1).await;
    assert_eq!(next_addresses(&web, 2).await, ["c:80", "c:80"]);
}

#[tokio::test]
async fn an_unreachable_instance_is_avoided_until_its_time_is_over() {
    let fake = Catalog::new(&["a", "b"]).fake().await;
    let web = fake.client().balanced("web");
    let first = soon(web.pick()).await.unwrap();
    tokio::time::pause();
    first.report(RequestResult::Unreachable);
    let others = next_addresses(&web.clone(), 4).await;
    assert!(
        others.iter().all(|other| *other != first.address()),
        "{others:?}"
    );
    // It gets one request at a time until it works.
    drop(first);
    tokio::time::advance(Duration::from_secs(1)).await;
    assert_eq!(
        next_addresses(&web, 4).await,
        ["a:80", "a:80", "b:80", "b:80"]
    );
}

#[tokio::test]
async fn an_instance_with_fewer_requests_under_way_gets_the_next() {
    let fake = Catalog::new(&["a", "b"]).fake().await;
    let web = fake.client().balanced("web").least_requests();
    let mut open = Vec::new();
    for _ in 0..1000 {
        open.push(soon(web.pick()).await.unwrap());
    }
    let of_a = open
        .iter()
        .filter(|instance| instance.address() == "a:80")
        .count();
    assert!((450..550).contains(&of_a), "{of_a}");
}

#[tokio::test]
async fn a_key_stays_at_its_instance() {
    let fake = Catalog::new(&["a", "b", "c"]).fake().await;
    let web = fake.client().balanced("web");
    let mut all = Vec::new();
    for user in 0..100 {
        let mut addresses = next_addresses(&web.key(format!("user {user}")), 3).await;
        addresses.dedup();
        assert_eq!(addresses.len(), 1, "{addresses:?}");
        all.append(&mut addresses);
    }
    all.sort();
    all.dedup();
    assert_eq!(all, ["a:80", "b:80", "c:80"]);
    let queries = fake
        .lines()
        .iter()
        .filter(|line| !line.contains("index="))
        .count();
    assert_eq!(queries, 1, "all keys share one query");
}

#[tokio::test]
async fn instances_in_the_zone_of_the_agent_come_first() {
    let fake = Catalog::new(&["a1", "b1", "b2"]).fake().await;
    let web = fake.client().balanced("web").prefer(Prefer::Zone);
    assert_eq!(
        next_addresses(&web, 4).await,
        ["b1:80", "b1:80", "b2:80", "b2:80"]
    );
}

/// Sends a request whose first attempts have these results, and returns where it was sent.
async fn attempts(web: &BalancedService, results: Vec<Failure>) -> (Result<(), String>, usize) {
    let mut results = results.into_iter();
    let mut count = 0;
    let sent = web.request(|_| {
        count += 1;
        let result = results.next().map_or(Ok(()), Err);
        async { result }
    });
    let sent = soon(sent).await.map_err(|error| error.to_string());
    (sent, count)
}

#[tokio::test]
async fn a_request_is_repeated_at_other_instances_if_that_is_safe() {
    let fake = Catalog::new(&["a", "b", "c", "d"]).fake().await;
    let web = fake.client().balanced("web");
    let refused = || Failure::unreachable(io::Error::from(Errno::CONNREFUSED));
    assert_eq!(
        attempts(&web, vec![Failure::repeatable("503"), refused()]).await,
        (Ok(()), 3)
    );
    let (sent, count) = attempts(&web, vec![Failure::from(io::Error::other("it broke off"))]).await;
    assert_eq!(count, 1);
    let error = sent.unwrap_err();
    assert!(
        error.starts_with("\"web\" at ") && error.ends_with(":80: it broke off"),
        "{error}"
    );
    let (sent, count) = attempts(&web, (0..9).map(|_| refused()).collect()).await;
    assert_eq!(count, INSTANCES_MAX);
    assert!(sent.unwrap_err().contains("Connection refused"));
}

/// A program that spawns tasks, and uses `?` in a closure.
#[tokio::test]
async fn requests_can_be_sent_from_tasks() {
    let fake = Catalog::new(&["a"]).fake().await;
    let web = fake.client().balanced("web");
    let sending = tokio::spawn(async move {
        let parse = |address: String| async move {
            let (_, port) = address
                .split_once(':')
                .ok_or_else(|| Failure::repeatable("no port"))?;
            Ok(port.parse::<u16>()?)
        };
        web.request(parse).await
    });
    assert_eq!(soon(sending).await.unwrap().unwrap(), 80);
}

#[tokio::test]
async fn if_all_instances_fail_each_is_tried_once() {
    let fake = Catalog::new(&["a", "b"]).fake().await;
    let web = fake.client().balanced("web");
    for _ in 0..3 {
        let (sent, count) = attempts(
            &web,
            vec![Failure::unreachable("1"), Failure::repeatable("2")],
        )
        .await;
        assert_eq!(count, 2);
        assert!(sent.unwrap_err().ends_with(":80: 2"));
    }
}

#[tokio::test]
async fn an_instance_that_never_answers_does_not_hold_a_request() {
    let fake = Catalog::new(&["a"]).fake().await;
    let web = fake
        .client()
        .balanced("web")
        .attempt_timeout(Duration::from_secs(2));
    follows(&web, 1).await;
    tokio::time::pause();
    let error = web
        .request(|_| pending::<Result<(), Failure>>())
        .await
        .unwrap_err();
    assert_eq!(error.to_string(), "\"web\" at a:80: no answer within 2s");
}

#[tokio::test]
async fn an_instance_that_hangs_is_avoided_if_the_request_may_be_repeated() {
    let fake = Catalog::new(&["a", "b"]).fake().await;
    let web = fake
        .client()
        .balanced("web")
        .attempt_timeout(Duration::from_secs(2))
        .repeatable();
    follows(&web, 2).await;
    tokio::time::pause();
    let mut first = None;
    let answer = web.request(|address| {
        let is_hanging = *first.get_or_insert_with(|| address.clone()) == address;
        async move {
            if is_hanging {
                pending().await
            } else {
                Ok(address)
            }
        }
    });
    let answer = answer.await.unwrap();
    assert_ne!(Some(answer), first);
}

#[tokio::test]
async fn the_error_of_an_instance_can_be_matched() {
    let fake = Catalog::new(&["a"]).fake().await;
    let web = fake.client().balanced("web");
    let failing = || Err::<(), _>(anyhow::anyhow!("disk full").context("no page"));
    let error = web.request(|_| async { Ok(failing()?) }).await.unwrap_err();
    assert_eq!(error.to_string(), "\"web\" at a:80: no page: disk full");
    let refused = || io::Error::from(Errno::CONNREFUSED);
    let error = web.request(|_| async { Err::<(), _>(Failure::unreachable(refused())) });
    let error = error.await.unwrap_err();
    assert_eq!(error.kind(), crate::ErrorKind::NoConnection);
    assert!(std::error::Error::source(&error).unwrap().is::<io::Error>());
}

#[tokio::test]
async fn a_service_without_an_instance_for_the_request_is_named() {
    let catalog = Catalog::new(&["a critical"]);
    let fake = catalog.fake().await;
    let web = fake.client().balanced("web");
    let error = soon(web.pick()).await.unwrap_err();
    assert_eq!(
        error.to_string(),
        "no instance of \"web\": none passes its checks"
    );
    assert!(matches!(error, Error::NoInstance { service, .. } if service == "web"));
    catalog.set(&["a warning"]);
    follows(&web, 1).await;
    let mut open = Vec::new();
    for _ in 0..OPEN_MAX {
        open.push(web.pick().await.unwrap());
    }
    let error = web.pick().await.unwrap_err();
    assert_eq!(
        error.to_string(),
        "no instance of \"web\": all have 1024 requests in flight"
    );
    open.pop();
    assert_eq!(web.pick().await.unwrap().address(), "a:80");
}

#[tokio::test]
async fn the_last_known_instances_stay_while_the_agent_is_unreachable() {
    let fake = Catalog::new(&["a", "b"]).fake().await;
    let web = fake.client().balanced("web");
    follows(&web, 2).await;
    drop(fake);
    let mut known = web.shared.known.subscribe();
    soon(known.wait_for(|known| known.error.is_some()))
        .await
        .unwrap();
    assert_eq!(next_addresses(&web, 2).await, ["a:80", "b:80"]);
}

#[tokio::test]
async fn the_last_known_instances_do_not_count_while_the_token_is_refused() {
    let catalog = Catalog::new(&["a"]);
    let (refuses, refusal) = watch::channel(false);
    let served = catalog.clone();
    let fake = Fake::new(move |request| {
        let catalog = served.clone();
        let mut refusal = refusal.clone();
        async move {
            tokio::select! {
                biased;
                _ = refusal.wait_for(|refuses| *refuses) => respond(403, 0, "ACL not found"),
                answer = catalog.answer(&request) => answer,
            }
        }
    })
    .await;
    let web = fake.client().balanced("web");
    follows(&web, 1).await;
    let mut known = web.shared.known.subscribe();

    refuses.send_replace(true);
    soon(known.wait_for(|known| known.error.is_some()))
        .await
        .unwrap();
    assert_eq!(soon(web.pick()).await.unwrap_err().status(), Some(403));

    refuses.send_replace(false);
    soon(known.wait_for(|known| known.error.is_none()))
        .await
        .unwrap();
    assert_eq!(next_addresses(&web, 1).await, ["a:80"]);
}

#[tokio::test]
async fn a_request_waits_a_limited_time_for_the_first_instances() {
    let fake = Fake::script(vec![respond(500, 0, "No cluster leader")]).await;
    tokio::time::pause();
    let error = fake.client().balanced("web").pick().await.unwrap_err();
    assert!(error.is_transient(), "{error}");
    let client = Client::new(Config::new("127.0.0.1:1")).unwrap();
    assert!(
        client
            .balanced("web")
            .pick()
            .await
            .unwrap_err()
            .is_transient()
    );
}

#[tokio::test]
async fn a_refusal_by_the_agent_is_returned_at_once() {
    let fake = Fake::script(vec![respond(400, 0, "Failed to create boolean expression")]).await;
    let error = soon(fake.client().balanced("web").filter("(").pick())
        .await
        .unwrap_err();
    assert_eq!(error.status(), Some(400));
}

#[tokio::test]
async fn the_task_ends_with_the_last_handle() {
    let fake = Catalog::new(&["a"]).fake().await;
    let web = fake.client().balanced("web");
    let open = soon(web.pick()).await.unwrap();
    let mut known = web.shared.known.subscribe();
    let clone = web.key("any");
    drop(web);
    assert!(known.has_changed().is_ok(), "a clone needs the task");
    drop(clone);
    // The task has the last sender.
    soon(async { while known.changed().await.is_ok() {} }).await;
    assert_eq!(open.address(), "a:80");
}

#[test]
fn a_new_task_follows_the_instances_if_the_first_ended_with_its_runtime() {
    let agent = tokio::runtime::Runtime::new().unwrap();
    let runtime = || {
        tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()
            .unwrap()
    };
    let catalog = Catalog::new(&["a"]);
    let fake = agent.block_on(catalog.fake());
    let web = fake.client().balanced("web");
    assert_eq!(runtime().block_on(next_addresses(&web, 1)), ["a:80"]);
    catalog.set(&["b", "c"]);
    runtime().block_on(follows(&web, 2));
}
