//! Runs each area of the client against an agent. It waits for events and asserts no timings.

use std::io::Cursor;
use std::time::Duration;

use serde_json::from_str;
use tribune_client::api::agent::ServiceDefinition;
use tribune_client::api::session::SessionCreate;
use tribune_client::balanced::RequestResult;
use tribune_client::feed::{Feed, FeedEvent};
use tribune_client::kv::Value;
use tribune_client::txn::{self, TxnOutcome};
use tribune_client::{Client, Download, Error, ErrorKind, Failure, Read, Timeouts};

pub type Outcome<T = ()> = Result<T, Box<dyn std::error::Error>>;

pub async fn run() -> Outcome {
    let timeouts = Timeouts { connect: PATIENCE, answer: PATIENCE, ..Default::default() };
    let client = Client::from_env()?.with_timeouts(timeouts);
    wait_until(client.health().node("node1"), |checks| !checks.is_empty()).await?;
    macro_rules! run {
        ($($area:ident),*) => {$(
            $area(&client).await?;
            println!("ok {}", stringify!($area));
        )*};
    }
    run!(cluster, operator, keys, watches, transactions, sessions, locks, services, catalog);
    run!(balancing, events, feed, monitor, routes, errors, snapshots);
    Ok(())
}

async fn cluster(client: &Client) -> Outcome {
    assert_eq!(client.agent().itself().await?.member.name, "node1");
    assert_eq!(client.agent().members().await?.len(), 1);
    client.agent().version().await?;
    assert_eq!(client.status().peers().await?, [client.status().leader().await?]);
    assert_eq!(client.coordinate().datacenters().await?[0].datacenter, "dc1");
    assert!(client.coordinate().nodes().await?.iter().all(|entry| entry.node == "node1"));
    Ok(())
}

async fn operator(client: &Client) -> Outcome {
    let operator = client.operator();
    assert!(operator.raft_configuration().await?.servers[0].leader);
    let mut settings = operator.autopilot().await?;
    settings.max_trailing_logs = 321;
    assert!(operator.set_autopilot(&settings).await?);
    assert_eq!(operator.autopilot().await?.max_trailing_logs, 321);
    operator.usage().await?;
    Ok(())
}

async fn keys(client: &Client) -> Outcome {
    let kv = client.kv();
    kv.put("rust/kv/a", Value::from("one").flags(7)).await?;
    let answer = kv.get("rust/kv/a").consistent().answer().await?;
    let pair = answer.value.ok_or("the key is missing")?;
    assert!(answer.meta.known_leader && answer.meta.index >= pair.modify_index);
    assert_eq!((&pair.value.0[..], pair.flags), (&b"one"[..], 7));
    assert!(kv.cas("rust/kv/a", "two", pair.modify_index).await?);
    assert!(!kv.delete_cas("rust/kv/a", pair.modify_index).await?);
    kv.put("rust/kv/b/c", vec![0, 255]).await?;
    assert_eq!(kv.keys("rust/kv/", "/").await?, ["rust/kv/a", "rust/kv/b/"]);
    assert_eq!(kv.list("rust/kv/").await?[1].value.0[..], [0, 255]);
    kv.delete_tree("rust/kv/").await?;
    assert_eq!(kv.get("rust/kv/a").await?, None);
    Ok(())
}

async fn watches(client: &Client) -> Outcome {
    let mut watch = client.kv().get("rust/watch").watch();
    assert_eq!(watch.next().await?.value, None);
    let change = tokio::spawn(async move { watch.next().await });
    client.kv().put("rust/watch", "new").await?;
    assert!(change.await??.value.is_some_and(|pair| pair.value.0 == "new"));
    Ok(())
}

async fn transactions(client: &Client) -> Outcome {
    let ops = [txn::set("rust/txn/a", "one"), txn::cas("rust/txn/b", "two", 0)];
    assert!(matches!(client.txn(&ops).await?, TxnOutcome::Applied(results) if results.len() == 2));
    let outcome = client.txn(&ops).await?;
    assert!(matches!(outcome, TxnOutcome::Refused(errors) if errors[0].op_index == 1));
    Ok(())
}

async fn sessions(client: &Client) -> Outcome {
    let sessions = client.session();
    let id = sessions.create(&SessionCreate { ttl: "600s".into(), ..Default::default() }).await?;
    assert!(sessions.renew(&id).await?.is_some_and(|session| session.node == "node1"));
    assert!(sessions.node("node1").await?.iter().any(|session| session.id == id));
    let keep_alive = sessions.keep_alive(&id, PATIENCE);
    assert!(client.kv().acquire("rust/session", "", &id).await?);
    assert!(client.kv().release("rust/session", "", &id).await?);
    assert!(!keep_alive.is_lost());
    keep_alive.destroy().await?;
    assert_eq!(sessions.info(&id).await?, None);
    Ok(())
}

async fn locks(client: &Client) -> Outcome {
    let lock = || client.lock("rust/lock").ttl(PATIENCE).lock_delay(Duration::ZERO);
    let guard = lock().value("first").acquire().await?;
    let pair = client.kv().get("rust/lock").await?.ok_or("the lock has no key")?;
    assert_eq!(pair.session, guard.session_id());
    let rival = loop {
        match lock().try_acquire(Duration::ZERO).await {
            // Locks have a short timeout of their own.
            Err(error) if error.is_transient() => {}
            result => break result?,
        }
    };
    assert!(rival.is_none());
    guard.release().await?;
    let guard = lock().try_acquire(PATIENCE).await?.ok_or("the lock is still held")?;
    client.session().destroy(guard.session_id()).await?;
    guard.lost().await;
    assert!(guard.is_lost());
    Ok(())
}

async fn services(client: &Client) -> Outcome {
    let (agent, health) = (client.agent(), client.health());
    agent.register_service(&ServiceDefinition::new("rust-web", 8080)).await?;
    assert_eq!(agent.services().await?["rust-web"].port, 8080);
    let check = from_str(r#"{"Name": "rust-ttl", "ServiceID": "rust-web", "TTL": "10m"}"#)?;
    agent.register_check(&check).await?;
    assert_eq!(agent.checks().await?["rust-ttl"].status, "critical");
    agent.update_check("rust-ttl", "passing", "fine").await?;
    let instances = wait_until(health.passing("rust-web"), |all| all.len() == 1).await?;
    assert!(instances[0].address().ends_with(":8080"));
    assert!(agent.why("rust-web").await?.known);
    agent.service_maintenance("rust-web", Some("upgrade")).await?;
    wait_until(health.passing("rust-web"), Vec::is_empty).await?;
    agent.deregister_service("rust-web").await?;
    assert_eq!(agent.service("rust-web").await?, None);
    Ok(())
}

async fn catalog(client: &Client) -> Outcome {
    let catalog = client.catalog();
    let node = r#"{"Node": "rust", "Address": "127.0.0.2", "Service": {"Service": "rust-db"}}"#;
    catalog.register(&from_str(node)?).await?;
    assert_eq!(catalog.datacenters().await?, ["dc1"]);
    assert_eq!(catalog.nodes().filter(r#"Node == "rust""#).await?.len(), 1);
    assert_eq!(catalog.service("rust-db").await?[0].address, "127.0.0.2");
    catalog.deregister(&from_str(r#"{"Node": "rust"}"#)?).await?;
    assert!(!catalog.services().await?.contains_key("rust-db"));
    Ok(())
}

async fn balancing(client: &Client) -> Outcome {
    for port in [8081, 8082] {
        let id = format!("rust-pool-{port}");
        let instance = ServiceDefinition { id, ..ServiceDefinition::new("rust-pool", port) };
        client.agent().register_service(&instance).await?;
    }
    wait_until(client.health().passing("rust-pool"), |all| all.len() == 2).await?;
    let service = client.balanced("rust-pool").attempt_timeout(PATIENCE);
    let instance = service.key("user").pick().await?;
    instance.report(RequestResult::Good);
    assert_eq!(service.key("user").pick().await?.address(), instance.address());
    for _ in 0..4 {
        let request = service.request(|address| async move {
            if address.ends_with(":8081") { Err(Failure::unreachable("down")) } else { Ok(address) }
        });
        assert!(request.await?.ends_with(":8082"));
    }
    Ok(())
}

async fn events(client: &Client) -> Outcome {
    let event = client.event().fire("rust-deploy", "v2").await?;
    let events = wait_until(client.event().list("rust-deploy"), |all| !all.is_empty()).await?;
    assert_eq!(events[0].id, event.id);
    assert_eq!(events[0].payload.0, "v2");
    Ok(())
}

async fn feed(client: &Client) -> Outcome {
    let mut feed = Feed::new(client, ["kv:rust/feed/"]);
    assert!(matches!(feed.next().await?, FeedEvent::Reset(_)));
    while !matches!(feed.next().await?, FeedEvent::Ready(_)) {}
    client.kv().put("rust/feed/a", "one").await?;
    let mut resumed = Feed::new(client, ["kv:rust/feed/"]).after(feed.last_id());
    loop {
        if let FeedEvent::Key(change) = resumed.next().await? {
            assert_eq!(change.name, "rust/feed/a");
            assert!(change.after.is_some_and(|pair| pair.value.0 == "one"));
            return Ok(());
        }
    }
}

async fn monitor(client: &Client) -> Outcome {
    let mut log = client.agent().monitor("debug", false).await?;
    client.agent().register_service(&ServiceDefinition::new("rust-logged", 8083)).await?;
    assert!(log.next().await?.is_some());
    Ok(())
}

async fn routes(client: &Client) -> Outcome {
    client.put("/v1/kv/rust/raw", "one").await?;
    assert_eq!(client.get("/v1/kv/rust/raw").option("raw", true).await?, "one");
    assert!(read_all(client.download("/v1/kv/rust/raw").await?).await?.starts_with(b"["));
    client.delete("/v1/kv/rust/raw").await?;
    assert_eq!(client.kv().get("rust/raw").await?, None);
    Ok(())
}

async fn errors(client: &Client) -> Outcome {
    let error = client.put("/v1/txn", "{").await.err().ok_or("invalid JSON is accepted")?;
    assert!(matches!(error, Error::Status { status: 400, .. }));
    assert_eq!((error.kind(), error.status()), (ErrorKind::Refused, Some(400)));
    assert!(!error.is_transient());
    let error = client.balanced("rust-none").pick().await.err().ok_or("an instance exists")?;
    assert_eq!(error.kind(), ErrorKind::NoInstance);
    Ok(())
}

async fn snapshots(client: &Client) -> Outcome {
    client.kv().put("rust/saved/a", "old").await?;
    let archive = read_all(client.snapshot().save().await?).await?;
    client.kv().put("rust/saved/a", "new").await?;
    let report = client.snapshot().restore_keys("rust/saved/", Cursor::new(archive)).await?;
    assert!(!report.is_from_consul);
    assert!(client.kv().get("rust/saved/a").await?.is_some_and(|pair| pair.value.0 == "old"));
    assert!(client.snapshot().schedule().await?.is_none());
    Ok(())
}

async fn wait_until<T>(read: Read<T>, is_done: fn(&T) -> bool) -> Outcome<T> {
    let mut watch = read.watch();
    loop {
        match watch.next().await {
            Ok(answer) if is_done(&answer.value) => return Ok(answer.value),
            Err(error) if !error.is_transient() => return Err(error.into()),
            _ => {}
        }
    }
}

async fn read_all(mut download: Download) -> Outcome<Vec<u8>> {
    let mut bytes = Vec::new();
    while let Some(chunk) = download.next().await? {
        bytes.extend_from_slice(&chunk);
    }
    Ok(bytes)
}

/// Longer than the whole run may take, so that no request or session expires.
const PATIENCE: Duration = Duration::from_secs(600);
