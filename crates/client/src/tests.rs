//! The client against an agent made of closures: what is sent, what is made of the answers, and
//! how watches, sessions and locks behave when answers are bad or late.

use std::collections::BTreeMap;
use std::error::Error as _;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use futures_util::StreamExt;
use tokio::sync::watch;
use tokio::time::{Instant, timeout};
use tribune_api::duration::GoDuration;
use tribune_api::session::SessionCreate;
use tribune_api::txn::{KvOp, TxnOp};

use crate::fake::{Fake, FakeRequest, FakeResponse, respond};
use crate::lock::LOCK_FLAGS;
use crate::txn::{self, TxnOutcome};
use crate::{Client, Config, Error, ErrorKind, Timeouts, Token};

/// Nothing here takes a second; a test that waits longer hangs.
const DEADLINE: Duration = Duration::from_secs(20);

fn pair(value: &str, index: u64) -> String {
    let text = format!("[{{\"LockIndex\":0,\"Key\":\"a\",\"Flags\":0,\"Value\":{value},");
    format!("{text}\"CreateIndex\":1,\"ModifyIndex\":{index}}}]")
}

async fn soon<T>(future: impl Future<Output = T>) -> T {
    timeout(DEADLINE, future).await.expect("in time")
}

#[tokio::test]
async fn an_absent_key_is_none() {
    let fake = Fake::script(vec![
        respond(200, 7, pair("\"MQ==\"", 7)),
        respond(404, 8, ""),
    ])
    .await;
    let client = fake.client();
    let answer = client
        .kv()
        .get("a b/c")
        .stale()
        .datacenter("dc2")
        .answer()
        .await
        .unwrap();
    let found = answer.value.unwrap();
    assert_eq!(
        (found.value.0.as_ref(), found.modify_index),
        (b"1".as_slice(), 7)
    );
    assert_eq!(answer.meta.index, 7);
    assert!(client.kv().get("none").await.unwrap().is_none());
    assert_eq!(
        fake.lines(),
        ["GET /v1/kv/a%20b/c?stale&dc=dc2", "GET /v1/kv/none"]
    );
}

#[tokio::test]
async fn conditional_writes_send_their_conditions() {
    let yes = || respond(200, 0, "true");
    let fake = Fake::script(vec![
        yes(),
        respond(200, 0, "false"),
        yes(),
        yes(),
        yes(),
        yes(),
    ])
    .await;
    let client = fake.client();
    client.kv().put("a", "1").await.unwrap();
    assert!(
        !client
            .kv()
            .cas("a", crate::kv::Value::from("2").flags(3), 0)
            .await
            .unwrap()
    );
    assert!(client.kv().acquire("a", "3", "s").await.unwrap());
    assert!(client.kv().release("a", "", "s").await.unwrap());
    assert!(client.kv().delete_cas("a", 9).await.unwrap());
    client.kv().delete_tree("").await.unwrap();
    let expected = [
        "PUT /v1/kv/a",
        "PUT /v1/kv/a?flags=3&cas=0",
        "PUT /v1/kv/a?acquire=s",
        "PUT /v1/kv/a?release=s",
        "DELETE /v1/kv/a?cas=9",
        "DELETE /v1/kv/?recurse",
    ];
    assert_eq!(fake.lines(), expected);
    assert_eq!(fake.seen.lock().unwrap()[1].body.as_ref(), b"2");
}

/// Agents refuse a read that is both.
#[tokio::test]
async fn a_path_that_asks_for_a_consistent_read_does_not_become_stale() {
    let fake = Fake::script(vec![respond(200, 0, "[]"), respond(200, 0, "[]")]).await;
    let client = Client::new(Config {
        stale: true,
        ..Config::new(&fake.address)
    })
    .unwrap();
    client.get("/v1/kv/a?at=1&consistent").await.unwrap();
    client.get("/v1/kv/a?at=1").await.unwrap();
    assert_eq!(
        fake.lines(),
        ["GET /v1/kv/a?at=1&consistent", "GET /v1/kv/a?at=1&stale"]
    );
}

#[cfg(feature = "internals")]
#[tokio::test]
async fn a_clone_for_the_own_datacenter_names_no_datacenter() {
    let fake = Fake::script(vec![respond(200, 0, "[]"), respond(200, 0, "[]")]).await;
    let config = Config {
        datacenter: Some("dc2".into()),
        ..Config::new(&fake.address)
    };
    let remote = Client::new(config).unwrap();
    let local = crate::raw::in_own_datacenter(&remote);
    local.get("/v1/kv/a").await.unwrap();
    remote.get("/v1/kv/a").await.unwrap();
    assert_eq!(fake.lines(), ["GET /v1/kv/a", "GET /v1/kv/a?dc=dc2"]);
}

/// As `consul watch -datacenter` needs it.
#[tokio::test]
async fn options_are_appended_to_a_path_with_a_query() {
    let fake = Fake::script(vec![respond(200, 0, "[]")]).await;
    let config = Config {
        datacenter: Some("dc2".into()),
        ..Config::new(&fake.address)
    };
    Client::new(config)
        .unwrap()
        .get("/v1/catalog/nodes?stale")
        .await
        .unwrap();
    assert_eq!(fake.lines(), ["GET /v1/catalog/nodes?stale&dc=dc2"]);
}

#[tokio::test]
async fn a_refusal_carries_status_and_text() {
    let fake = Fake::script(vec![respond(500, 0, "No path to datacenter\n")]).await;
    let error = fake.client().kv().get("a").await.unwrap_err();
    assert_eq!(
        error.to_string(),
        "Unexpected response code: 500 (No path to datacenter)"
    );
}

#[tokio::test]
async fn an_agent_that_is_not_there_is_named() {
    let client = Client::new(Config::new("127.0.0.1:1")).unwrap();
    let error = client.agent().reload().await.unwrap_err();
    let expected = "Put \"http://127.0.0.1:1/v1/agent/reload\": \
                    dial tcp 127.0.0.1:1: connect: connection refused";
    assert_eq!(error.to_string(), expected);
    assert_eq!(
        (error.kind(), error.is_transient()),
        (ErrorKind::NoConnection, true)
    );
    assert!(error.source().unwrap().is::<std::io::Error>());
}

#[tokio::test]
async fn an_agent_that_hangs_is_given_up_in_the_time_that_the_program_sets() {
    let fake = Fake::script(Vec::new()).await;
    let short = Duration::from_millis(20);
    let client = fake.client();
    let quick = client.clone().with_timeouts(Timeouts {
        answer: short,
        ..Timeouts::default()
    });
    for late in [
        soon(quick.kv().put("a", "1").into_future())
            .await
            .unwrap_err(),
        soon(client.kv().put("a", "1").timeout(short).into_future())
            .await
            .unwrap_err(),
        soon(
            client
                .kv()
                .get("a")
                .after(1)
                .wait(short)
                .timeout(short)
                .answer(),
        )
        .await
        .unwrap_err(),
    ] {
        assert_eq!(
            (late.kind(), late.is_transient()),
            (ErrorKind::Timeout, true)
        );
        assert!(late.source().is_some() && late.to_string().ends_with("no answer in time"));
    }
}

#[tokio::test]
async fn an_agent_without_the_expected_tls_is_no_matter_of_time() {
    let fake = Fake::script(Vec::new()).await;
    let config = Config::new(format!("https://{}", fake.address));
    let client = Client::new(Config {
        tls_skip_verify: true,
        ..config
    })
    .unwrap();
    let error = soon(client.status().leader().into_future())
        .await
        .unwrap_err();
    assert_eq!(
        (error.kind(), error.is_transient()),
        (ErrorKind::Tls, false),
        "{error}"
    );
    assert!(error.source().is_some());
}

#[tokio::test]
async fn the_token_is_sent_and_a_call_may_have_its_own() {
    let fake = Fake::script(vec![respond(200, 0, "[]"), respond(200, 0, "[]")]).await;
    let config = Config {
        token: Some(Token::new("one")),
        ..Config::new(&fake.address)
    };
    let client = Client::new(config).unwrap();
    client.session().list().await.unwrap();
    client
        .session()
        .list()
        .token(Token::new("two"))
        .await
        .unwrap();
    let tokens: Vec<_> = fake
        .seen
        .lock()
        .unwrap()
        .iter()
        .map(|request| request.token.clone())
        .collect();
    assert_eq!(tokens, ["one", "two"]);
}

#[tokio::test]
async fn a_unix_socket_serves_as_well() {
    let path = std::env::temp_dir().join(format!("tribune-client-{}.sock", std::process::id()));
    let _ = std::fs::remove_file(&path);
    let fake = Fake::on_socket(&path, |_| async { respond(200, 0, "\"127.0.0.1:8300\"") }).await;
    let leader = soon(fake.client().status().leader().into_future())
        .await
        .unwrap();
    std::fs::remove_file(&path).unwrap();
    assert_eq!(leader, "127.0.0.1:8300");
}

#[tokio::test]
async fn a_redirect_is_an_error_and_the_token_goes_nowhere_else() {
    let elsewhere = Fake::script(vec![respond(200, 0, "[]")]).await;
    let mut redirect = respond(307, 0, "");
    let location = format!("http://{}/v1/catalog/datacenters", elsewhere.address);
    redirect.headers.push(("Location", location));
    let proxy = Fake::script(vec![redirect]).await;
    let error = soon(proxy.client().catalog().datacenters().into_future())
        .await
        .unwrap_err();
    assert!(error.to_string().contains("307"), "{error}");
    assert!(elsewhere.lines().is_empty());
}

/// The agent would clean the path, and another key would be written.
#[tokio::test]
async fn keys_that_do_not_fit_into_a_path_use_a_transaction() {
    let rest = r#""Flags":0,"Value":"MQ==","CreateIndex":5,"ModifyIndex":5"#;
    let pair = format!(r#"{{"KV":{{"LockIndex":0,"Key":"a//b",{rest}}}}}"#);
    let applied = |results: &str| {
        respond(
            200,
            0,
            format!(r#"{{"Results":[{results}],"Errors":null}}"#),
        )
    };
    let refused = |what: &str| {
        respond(
            409,
            0,
            format!(r#"{{"Results":null,"Errors":[{{"What":"{what}"}}]}}"#),
        )
    };
    let fake = Fake::script(vec![
        applied(&pair),
        applied(&pair),
        refused("key doesn't exist"),
        refused("failed to set key, index is stale"),
        refused("invalid session"),
        applied(""),
    ])
    .await;
    let client = fake.client();
    let kv = client.kv();
    kv.put("a//b", "1").await.unwrap();
    assert_eq!(
        kv.get("a//b").await.unwrap().unwrap().value.0.as_ref(),
        b"1"
    );
    assert_eq!(kv.get("a/../b").await.unwrap(), None);
    assert!(!kv.cas("a//b", "1", 4).await.unwrap());
    let error = kv.acquire("a//b", "1", "nope").await.unwrap_err();
    assert_eq!(
        error.to_string(),
        "Unexpected response code: 409 (invalid session)"
    );
    kv.delete_tree("a//").await.unwrap();
    assert_eq!(fake.lines(), ["PUT /v1/txn"; 6]);
    let sent: Vec<serde_json::Value> = (fake.seen.lock().unwrap().iter())
        .map(|request| serde_json::from_slice(&request.body).unwrap())
        .collect();
    let line_and_body =
        |ops: &serde_json::Value| format!("{} {}", ops[0]["KV"]["Verb"], ops[0]["KV"]["Key"]);
    let expected = [
        r#""set" "a//b""#,
        r#""get" "a//b""#,
        r#""get" "a/../b""#,
        r#""cas" "a//b""#,
        r#""lock" "a//b""#,
        r#""delete-tree" "a//""#,
    ];
    assert_eq!(sent.iter().map(line_and_body).collect::<Vec<_>>(), expected);
}

#[tokio::test]
async fn names_that_would_change_the_path_are_refused() {
    let fake = Fake::script(Vec::new()).await;
    let client = fake.client();
    let refused = |error: Error| assert!(matches!(error, Error::Invalid(_)), "{error}");
    refused(
        client
            .agent()
            .deregister_service("../../kv/a")
            .await
            .unwrap_err(),
    );
    refused(client.session().destroy("a//b").await.unwrap_err());
    refused(client.kv().get("a//b").after(5).await.unwrap_err());
    refused(client.lock("a//b").acquire().await.err().unwrap());
    assert!(fake.lines().is_empty());
}

#[tokio::test]
async fn null_lists_are_empty() {
    let fake = Fake::script(vec![respond(200, 0, "null"), respond(200, 0, "null")]).await;
    assert!(fake.client().catalog().nodes().await.unwrap().is_empty());
    assert!(
        fake.client()
            .health()
            .passing("web")
            .await
            .unwrap()
            .is_empty()
    );
    assert_eq!(fake.lines()[1], "GET /v1/health/service/web?passing");
}

#[tokio::test]
async fn a_ttl_update_sends_the_status() {
    let fake = Fake::script(vec![respond(200, 0, "")]).await;
    fake.client()
        .agent()
        .update_check("service:web", "critical", "down")
        .await
        .unwrap();
    assert_eq!(fake.lines(), ["PUT /v1/agent/check/update/service%3Aweb"]);
    let body = fake.seen.lock().unwrap()[0].body.clone();
    assert_eq!(body.as_ref(), br#"{"Status":"critical","Output":"down"}"#);
}

#[tokio::test]
async fn a_refused_transaction_names_the_operation() {
    let body = r#"{"Results":null,"Errors":[{"OpIndex":1,"What":"key \"x\" doesn't exist"}]}"#;
    let fake = Fake::script(vec![respond(409, 0, body)]).await;
    let outcome = fake
        .client()
        .txn(&[txn::get("a"), txn::get("x")])
        .await
        .unwrap();
    match outcome {
        TxnOutcome::Refused(errors) => assert_eq!(errors[0].op_index, 1),
        other => panic!("{other:?}"),
    }
}

#[test]
fn operations_have_the_verb_and_the_condition_of_their_name() {
    let ops = [
        txn::set("k", crate::kv::Value::from("1").flags(3)),
        txn::cas("k", "1", 7),
        txn::get("k"),
        txn::delete("k"),
        txn::check_index("k", 7),
        txn::check_session("k", "s"),
    ];
    let line = |op: TxnOp| {
        let KvOp {
            verb,
            key,
            value,
            flags,
            index,
            session,
            ..
        } = op.kv.unwrap();
        format!("{verb} {key} {:?} {flags} {index} {session}", value.0)
    };
    let expected = [
        "set k b\"1\" 3 0 ",
        "cas k b\"1\" 0 7 ",
        "get k b\"\" 0 0 ",
        "delete k b\"\" 0 0 ",
        "check-index k b\"\" 0 7 ",
        "check-session k b\"\" 0 0 s",
    ];
    assert_eq!(ops.map(line), expected);
}

#[tokio::test]
async fn a_connection_is_used_again_and_one_that_closed_is_replaced() {
    let fake = Fake::new(|_| async {
        let mut answer = respond(200, 0, "[]");
        answer.headers.push(("Connection", "close".to_string()));
        answer
    })
    .await;
    let client = fake.client();
    for _ in 0..20 {
        soon(client.session().list().into_future()).await.unwrap();
    }
    assert_eq!(fake.lines().len(), 20);
}

#[tokio::test]
async fn a_watch_returns_each_change_once_and_resets_a_falling_index() {
    let fake = Fake::script(vec![
        respond(200, 5, pair("\"MQ==\"", 5)),
        // The index rose and nothing changed.
        respond(200, 7, pair("\"MQ==\"", 5)),
        respond(200, 9, pair("\"Mg==\"", 9)),
        // A restored cluster.
        respond(200, 3, pair("\"Mg==\"", 9)),
        respond(404, 4, ""),
    ])
    .await;
    let mut watch = fake.client().kv().get("a").watch();
    let mut values = Vec::new();
    for _ in 0..3 {
        let change = soon(watch.next()).await.unwrap();
        values.push(change.value.map(|pair| pair.value.0));
    }
    let expected = [Some(Bytes::from("1")), Some(Bytes::from("2")), None];
    assert_eq!(values, expected);
    let lines = fake.lines();
    let request: Vec<_> = lines
        .iter()
        .map(|line| line.split('?').nth(1).unwrap_or(""))
        .collect();
    assert_eq!(request[..5], ["", "index=5", "index=7", "index=9", ""]);
}

#[tokio::test]
async fn a_watch_is_also_a_stream() {
    let first = respond(200, 5, pair("\"MQ==\"", 5));
    let fake = Fake::script(vec![first, respond(200, 6, pair("\"Mg==\"", 6))]).await;
    let changes = fake.client().kv().get("a").watch().into_stream().take(2);
    let indexes = changes.map(|change| change.unwrap().meta.index);
    assert_eq!(soon(indexes.collect::<Vec<_>>()).await, [5, 6]);
}

#[tokio::test]
async fn a_watch_returns_an_error_and_continues() {
    let fake = Fake::script(vec![
        respond(200, 5, pair("\"MQ==\"", 5)),
        respond(500, 0, "No cluster leader"),
        respond(200, 5, pair("\"MQ==\"", 5)),
        respond(200, 6, pair("\"Mg==\"", 6)),
    ])
    .await;
    let mut watch = fake.client().kv().get("a").watch();
    assert!(soon(watch.next()).await.unwrap().value.is_some());
    assert_eq!(soon(watch.next()).await.unwrap_err().status(), Some(500));
    let change = soon(watch.next()).await.unwrap();
    assert_eq!(
        change.meta.index, 6,
        "what was seen before the error is not given again"
    );
}

#[tokio::test]
async fn a_session_that_is_gone_is_reported_lost() {
    let fake = Fake::script(vec![respond(404, 0, "Session id 's' not found")]).await;
    let client = fake.client();
    let alive = client.session().keep_alive("s", Duration::from_secs(60));
    soon(alive.lost()).await;
    assert!(alive.is_lost());
    assert_eq!(fake.lines()[0], "PUT /v1/session/renew/s");
}

#[tokio::test]
async fn a_silent_agent_costs_the_session_after_its_ttl() {
    let fake = Fake::script(vec![]).await;
    let client = fake.client();
    let alive = client.session().keep_alive("s", Duration::from_millis(100));
    soon(alive.lost()).await;
}

#[tokio::test]
async fn a_session_request_has_only_the_fields_that_were_set() {
    let fake = Fake::script(vec![respond(200, 0, r#"{"ID":"s1"}"#)]).await;
    let session = SessionCreate {
        name: "n".into(),
        ttl: "15s".into(),
        node_checks: Some(Vec::new()),
        ..SessionCreate::default()
    };
    assert_eq!(
        fake.client().session().create(&session).await.unwrap(),
        "s1"
    );
    let body: serde_json::Value =
        serde_json::from_slice(&fake.seen.lock().unwrap()[0].body).unwrap();
    assert_eq!((&body["TTL"], &body["Name"]), (&"15s".into(), &"n".into()));
    assert_eq!(body["NodeChecks"], serde_json::json!([]));
}

/// One lockable key and the sessions that may hold it, as a server keeps them.
struct LockServer {
    key: Mutex<LockKey>,
    changed: watch::Sender<u64>,
    /// While this is true, nothing is answered.
    hangs: watch::Sender<bool>,
}

#[derive(Default)]
struct LockKey {
    holder: Option<String>,
    sessions: BTreeMap<String, SessionCreate>,
    sessions_begun: usize,
    exists: bool,
    flags: u64,
    /// The end of the lock-delay.
    free_at: Option<Instant>,
}

impl LockServer {
    fn new() -> Arc<Self> {
        let key = Mutex::new(LockKey {
            flags: LOCK_FLAGS,
            ..LockKey::default()
        });
        Arc::new(LockServer {
            key,
            changed: watch::channel(1).0,
            hangs: watch::channel(false).0,
        })
    }

    async fn fake(self: &Arc<Self>) -> Fake {
        let server = self.clone();
        Fake::new(move |request| {
            let server = server.clone();
            async move {
                server
                    .hangs
                    .subscribe()
                    .wait_for(|hangs| !hangs)
                    .await
                    .unwrap();
                let answer = server.answer(request).await;
                server
                    .hangs
                    .subscribe()
                    .wait_for(|hangs| !hangs)
                    .await
                    .unwrap();
                answer
            }
        })
        .await
    }

    fn change(&self) {
        self.changed.send_modify(|index| *index += 1);
    }

    fn set_holder(&self, holder: Option<String>) {
        self.key.lock().unwrap().holder = holder;
        self.change();
    }

    fn end_session(&self, id: &str) {
        let mut key = self.key.lock().unwrap();
        let ended = key.sessions.remove(id);
        if key.holder.as_deref() == Some(id) {
            key.holder = None;
            let delay = ended
                .and_then(|session| session.lock_delay)
                .unwrap_or_default();
            key.free_at = Some(Instant::now() + delay.0.to_std());
        }
        drop(key);
        self.change();
    }

    async fn wait_for(&self, is_true: impl Fn(&LockKey) -> bool) {
        let mut changes = self.changed.subscribe();
        soon(changes.wait_for(|_| is_true(&self.key.lock().unwrap())))
            .await
            .unwrap();
    }

    async fn answer(&self, request: FakeRequest) -> FakeResponse {
        let option = |name: &str| {
            let query = request.line.split('?').nth(1).unwrap_or("").to_string();
            let found = query
                .split('&')
                .find_map(|part| part.strip_prefix(&format!("{name}=")));
            found.map(str::to_string)
        };
        if request.line == "PUT /v1/session/create" {
            let mut key = self.key.lock().unwrap();
            key.sessions_begun += 1;
            let id = format!("s{}", key.sessions_begun);
            key.sessions
                .insert(id.clone(), serde_json::from_slice(&request.body).unwrap());
            drop(key);
            self.change();
            return respond(200, 0, format!("{{\"ID\":\"{id}\"}}"));
        }
        if let Some(id) = request.line.strip_prefix("PUT /v1/session/renew/") {
            let delay = self
                .key
                .lock()
                .unwrap()
                .sessions
                .get(id)
                .map(|session| session.lock_delay);
            let Some(delay) = delay else {
                return respond(404, 0, "");
            };
            let delay = delay.map_or(GoDuration::from_secs(15), |delay| delay.0).0;
            return respond(200, 0, format!(r#"[{{"ID":"{id}","LockDelay":{delay}}}]"#));
        }
        if let Some(id) = request.line.strip_prefix("PUT /v1/session/destroy/") {
            self.end_session(id);
            return respond(200, 0, "true");
        }
        if request.line.starts_with("GET") {
            let index: u64 = option("index").map_or(0, |text| text.parse().unwrap());
            let wait = option("wait").map_or(DEADLINE, |text| {
                Duration::from_millis(text.trim_end_matches("ms").parse().unwrap())
            });
            let _ = timeout(wait, self.changed.subscribe().wait_for(|now| *now > index)).await;
            return self.show();
        }
        let (granted, holder) = {
            let key = self.key.lock().unwrap();
            let is_free = key.free_at.is_none_or(|free_at| free_at <= Instant::now());
            match (option("acquire"), option("release")) {
                (Some(session), _) => (is_free && key.holder.is_none(), Some(session)),
                (_, Some(session)) => (key.holder == Some(session), None),
                _ => (false, key.holder.clone()),
            }
        };
        if granted {
            self.key.lock().unwrap().exists = true;
            self.set_holder(holder);
        }
        respond(200, 0, granted.to_string())
    }

    fn show(&self) -> FakeResponse {
        let index = *self.changed.borrow();
        let key = self.key.lock().unwrap();
        if !key.exists {
            return respond(404, index, "");
        }
        let holder = key.holder.clone().unwrap_or_default();
        let body = format!(
            r#"[{{"Key":"l","Flags":{},"Value":null,"Session":"{holder}","ModifyIndex":{index}}}]"#,
            key.flags
        );
        respond(200, index, body)
    }
}

#[tokio::test]
async fn a_lock_is_held_by_one_and_passes_on_when_released() {
    let server = LockServer::new();
    let fake = server.fake().await;
    let first = soon(fake.client().lock("l").value("one").acquire())
        .await
        .unwrap();
    let waiting = fake.client().lock("l");
    let second = tokio::spawn(async move { waiting.acquire().await });
    let early = fake
        .client()
        .lock("l")
        .try_acquire(Duration::from_millis(50));
    assert!(soon(early).await.unwrap().is_none());
    assert!(!second.is_finished() && !first.is_lost());
    soon(first.release()).await.unwrap();
    let second = soon(second).await.unwrap().unwrap();
    assert_eq!(
        server.key.lock().unwrap().holder.as_deref(),
        Some(second.session_id())
    );
}

#[tokio::test]
#[ignore = "waits for six seconds"]
async fn a_release_waits_for_a_slow_write() {
    let server = LockServer::new();
    let fake = server.fake().await;
    let held = soon(fake.client().lock("l").acquire()).await.unwrap();
    server.hangs.send_replace(true);
    let mut release = Box::pin(held.release());
    assert!(timeout(Duration::from_secs(6), &mut release).await.is_err());
    server.hangs.send_replace(false);
    soon(release).await.unwrap();
}

/// A server gives up on a write that is slower than `rpc_hold_timeout`, but the write goes on.
#[tokio::test]
async fn a_release_succeeds_if_the_key_becomes_free_although_its_writes_report_errors() {
    let server = LockServer::new();
    let fake = Fake::new(move |request| {
        let server = server.clone();
        async move {
            let is_slow = request.line.contains("release=") || request.line.contains("/destroy/");
            let answer = server.answer(request).await;
            if is_slow {
                respond(500, 0, "No cluster leader")
            } else {
                answer
            }
        }
    })
    .await;
    let held = soon(fake.client().lock("l").acquire()).await.unwrap();
    soon(held.release()).await.unwrap();
}

#[tokio::test]
async fn a_release_that_an_election_has_dropped_is_repeated() {
    let server = LockServer::new();
    let has_leader = Arc::new(AtomicBool::new(false));
    let fake = Fake::new(move |request| {
        let server = server.clone();
        let is_release = request.line.contains("release=");
        let is_dropped = is_release && !has_leader.swap(true, Ordering::Relaxed);
        async move {
            if is_dropped {
                return respond(500, 0, "No cluster leader");
            }
            server.answer(request).await
        }
    })
    .await;
    let held = soon(fake.client().lock("l").acquire()).await.unwrap();
    soon(held.release()).await.unwrap();
}

#[tokio::test]
async fn a_release_fails_if_the_token_is_deleted_after_a_dropped_write() {
    let server = LockServer::new();
    let is_token_deleted = Arc::new(AtomicBool::new(false));
    let fake = Fake::new(move |request| {
        let server = server.clone();
        let is_token_deleted = is_token_deleted.clone();
        async move {
            if is_token_deleted.load(Ordering::Relaxed) {
                return respond(403, 0, "ACL not found");
            }
            if request.line.contains("release=") {
                is_token_deleted.store(true, Ordering::Relaxed);
                return respond(500, 0, "No cluster leader");
            }
            server.answer(request).await
        }
    })
    .await;
    let held = soon(fake.client().lock("l").acquire()).await.unwrap();
    let error = soon(held.release()).await.unwrap_err();
    assert_eq!(error.status(), Some(403));
}

#[tokio::test]
async fn a_lost_lock_is_reported() {
    let server = LockServer::new();
    let fake = server.fake().await;
    let guard = soon(fake.client().lock("l").acquire()).await.unwrap();
    server.set_holder(Some("other".to_string()));
    soon(guard.lost()).await;
    assert!(guard.is_lost());
    assert!(matches!(
        soon(guard.release()).await,
        Err(Error::SessionLost(_))
    ));
}

/// `tribune lock` needs a second to stop its program. After a deletion of the key, the next holder
/// starts as soon as this session has ended.
#[tokio::test]
#[ignore = "waits for two seconds"]
async fn the_session_of_a_lost_lock_lasts_two_more_seconds() {
    let server = LockServer::new();
    let fake = server.fake().await;
    let held = soon(fake.client().lock("l").acquire()).await.unwrap();
    let lost_at = Instant::now();
    server.set_holder(None);
    soon(held.lost()).await;
    server.wait_for(|key| key.sessions.is_empty()).await;
    assert!(
        lost_at.elapsed() >= Duration::from_secs(2),
        "{:?}",
        lost_at.elapsed()
    );
}

/// A read would wait in vain: nothing changes at the end of a lock-delay.
#[tokio::test]
async fn a_free_lock_is_taken_as_soon_as_its_delay_is_over() {
    let server = LockServer::new();
    let fake = server.fake().await;
    let delay = Duration::from_secs(1);
    let held = soon(fake.client().lock("l").lock_delay(delay).acquire())
        .await
        .unwrap();
    let waiting = fake.client().lock("l").acquire();
    let next = tokio::spawn(waiting);
    server.wait_for(|key| key.sessions.len() == 2).await;
    server.end_session(held.session_id());
    let free_at = server.key.lock().unwrap().free_at.unwrap();
    let next = soon(next).await.unwrap().unwrap();
    assert!(free_at <= Instant::now(), "not before");
    assert!(
        free_at.elapsed() < Duration::from_secs(4),
        "{:?} too late",
        free_at.elapsed()
    );
    soon(held.lost()).await;
    assert!(!next.is_lost());
}

#[tokio::test]
async fn an_abandoned_wait_for_a_lock_leaves_no_session() {
    let server = LockServer::new();
    let fake = server.fake().await;
    let held = soon(fake.client().lock("l").acquire()).await.unwrap();
    let waiting = tokio::spawn(fake.client().lock("l").acquire());
    server.wait_for(|key| key.sessions.len() == 2).await;
    waiting.abort();
    server.wait_for(|key| key.sessions.len() == 1).await;
    // The program gives up while the session begins.
    server.hangs.send_replace(true);
    let early = timeout(Duration::from_millis(50), fake.client().lock("l").acquire()).await;
    assert!(early.is_err());
    server.hangs.send_replace(false);
    server
        .wait_for(|key| key.sessions_begun == 3 && key.sessions.len() == 1)
        .await;
    assert!(!held.is_lost());
}

#[tokio::test]
async fn a_dropped_lock_is_free_at_once() {
    let server = LockServer::new();
    let fake = server.fake().await;
    drop(soon(fake.client().lock("l").acquire()).await.unwrap());
    server.wait_for(|key| key.sessions.is_empty()).await;
    let key = server.key.lock().unwrap();
    assert_eq!((&key.holder, key.free_at), (&None, None));
}

/// The servers are away as well, so they do not end the session by themselves.
async fn check_lock_after_outage(is_dropped: bool) {
    let server = LockServer::new();
    let fake = server.fake().await;
    let lock = fake.client().lock("l").lock_delay(Duration::from_secs(1));
    let held = soon(lock.acquire()).await.unwrap();
    let cut = Instant::now();
    server.hangs.send_replace(true);
    soon(held.lost()).await;
    assert!(
        held.is_lost() && cut.elapsed() < Duration::from_secs(5),
        "{:?}",
        cut.elapsed()
    );
    // A program that has stopped drops the lock. Then the next one need not wait.
    let held = (!is_dropped).then_some(held);
    server.hangs.send_replace(false);
    server.wait_for(|key| key.sessions.is_empty()).await;
    let delay = server.key.lock().unwrap().free_at.take();
    assert_eq!(delay.is_some(), !is_dropped);
    drop(held);
}

#[tokio::test]
async fn after_an_outage_the_session_of_a_lost_lock_is_ended() {
    check_lock_after_outage(false).await;
}

#[tokio::test]
async fn after_an_outage_a_dropped_lock_leaves_no_delay() {
    check_lock_after_outage(true).await;
}

#[tokio::test]
async fn a_session_that_is_lost_during_the_wait_is_replaced() {
    let server = LockServer::new();
    let fake = server.fake().await;
    let held = soon(fake.client().lock("l").acquire()).await.unwrap();
    let next = fake.client().lock("l").lock_delay(Duration::from_secs(1));
    let next = tokio::spawn(next.acquire());
    server.wait_for(|key| key.sessions.len() == 2).await;
    server.key.lock().unwrap().sessions.remove("s2");
    server.wait_for(|key| key.sessions_begun == 3).await;
    soon(held.release()).await.unwrap();
    assert_eq!(soon(next).await.unwrap().unwrap().session_id(), "s3");
}

#[tokio::test]
async fn a_key_in_other_use_is_not_locked() {
    let server = LockServer::new();
    *server.key.lock().unwrap() = LockKey {
        exists: true,
        flags: 42,
        ..LockKey::default()
    };
    let fake = server.fake().await;
    let refused = soon(fake.client().lock("l").acquire()).await;
    assert!(matches!(refused, Err(Error::LockConflict(key)) if key == "l"));
}

proptest::proptest! {
    // Each case is a server of its own.
    #![proptest_config(proptest::prelude::ProptestConfig::with_cases(48))]

    #[test]
    fn any_answer_is_read_or_refused(
        bytes: Vec<u8>,
        text in r#"[\[\]{}:,"a-zKVN0-9.\\-]{0,60}"#,
        status in proptest::sample::select(vec![200_u16, 400, 404, 409, 500, 503]),
        is_text: bool,
    ) {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        runtime.block_on(async {
            let body = if is_text { text.into_bytes() } else { bytes };
            let answers = (0..8).map(|_| respond(status, 7, body.clone())).collect();
            let fake = Fake::script(answers).await;
            let client = fake.client();
            let _ = client.kv().get("a").await;
            let _ = client.kv().put("a", "1").await;
            let _ = client.catalog().nodes().await;
            let _ = client.coordinate().nodes().await;
            let _ = client.agent().itself().await;
            let refused = client.health().service("web").await.err();
            if let Some(error) = refused {
                proptest::prop_assert!(error.to_string().len() < 1024 + 8 * body.len());
            }
            Ok(())
        })?;
    }
}
