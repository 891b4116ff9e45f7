//! Runs each new area of the client against an agent. It waits for events and asserts no timings.

use std::time::{Duration, Instant};

use tribune_client::api::acl::{Link, Policy, Token};
use tribune_client::api::json::Base64;
use tribune_client::api::operator::datacenter::ALL_DATACENTERS;
use tribune_client::api::push::{KeyEdit, NodeState, RolloutState, Written};
use tribune_client::{Client, Read, Timeouts};

pub type Outcome<T = ()> = Result<T, Box<dyn std::error::Error>>;

pub async fn run() -> Outcome {
    let root = client_with_token("root.token", "root")?;
    until(|| root.acl().own_token(), |_| true).await;
    let nothing = Written::default();
    until(|| root.kv().applied("app/", nothing), |applied| applied.nodes.len() == 1).await;
    access(&root).await?;
    history(&root).await?;
    pushes(&root).await?;
    let all = || root.catalog().nodes().datacenter(ALL_DATACENTERS);
    until(all, |nodes| nodes.len() == 1).await;
    let answer = all().answer().await?;
    assert!(answer.meta.unanswered_datacenters.is_empty());
    println!("ok access, history, pushes, datacenters");
    Ok(())
}

async fn access(root: &Client) -> Outcome {
    let acl = root.acl();
    let rules = r#"key_prefix "web/" { policy = "read" }"#.into();
    let mut policy =
        acl.create_policy(&Policy { name: "web".into(), rules, ..Default::default() }).await?;
    policy.description = "reads web/".into();
    let policy = acl.update_policy(&policy).await?;
    assert_eq!(policy.description, "reads web/");
    assert_eq!(acl.policy(&policy.id).await?.as_ref(), Some(&policy));
    assert_eq!(acl.policy_by_name("web").await?.as_ref(), Some(&policy));
    assert!(acl.policies().await?.iter().any(|listed| listed.id == policy.id));

    let policies = vec![Link { name: "web".into(), ..Default::default() }];
    let mut token = acl.create_token(&Token { policies, ..Default::default() }).await?;
    token.description = "of web".into();
    acl.update_token(&token).await?;
    assert_eq!(acl.token(&token.accessor_id).await?.description, "of web");
    let linked = acl.tokens().option("policy", &policy.id).await?;
    assert!(linked.len() == 1 && linked[0].accessor_id == token.accessor_id);

    let reader = client_with_token("reader.token", "root")?;
    reader.kv().put("web/port", "80").await?;
    std::fs::write("reader.token", token.secret_id.expose())?;
    until(|| reader.acl().own_token(), |own| own.accessor_id == token.accessor_id).await;
    assert!(reader.kv().get("web/port").await?.is_some());
    assert_eq!(reader.kv().put("web/port", "81").await.unwrap_err().status(), Some(403));

    acl.delete_token(&token.accessor_id).await?;
    assert!(acl.token(&token.accessor_id).await.is_err());
    acl.delete_policy(&policy.id).await?;
    assert_eq!(acl.policy_by_name("web").await?, None);
    Ok(())
}

async fn history(root: &Client) -> Outcome {
    let (kv, history) = (root.kv(), root.history());
    kv.put("old/a", "one").await?;
    kv.put("old/a", "two").option("reason", "second").await?;
    let seen = history.versions("old/").answer().await?;
    let [second, first] = &seen.value[..] else { return Err("expected two versions".into()) };
    assert!(second.value.0 == "two" && second.reason == "second" && first.value.0 == "one");

    let changes = history.diff("old/a", first.index).await?;
    assert!(changes[0].before.as_ref().is_some_and(|pair| pair.value.0 == "one"));
    let preview = history.preview_undo("old/a").await?;
    assert!(preview[0].after.as_ref().is_some_and(|pair| pair.value.0 == "one"));
    assert_eq!(history.undo("old/a", first.index).await.unwrap_err().status(), Some(409));
    assert_eq!(history.undo("old/a", seen.meta.index).await?.keys, 1);
    assert!(kv.get("old/a").await?.is_some_and(|pair| pair.value.0 == "one"));
    assert_eq!(kv.undo("old/a").option("index", second.index).await?.keys, 1);
    assert!(kv.get("old/a").await?.is_some_and(|pair| pair.value.0 == "two"));
    Ok(())
}

async fn pushes(root: &Client) -> Outcome {
    let (kv, pushes) = (root.kv(), root.pushes());
    let edits = |value: &'static str| {
        [KeyEdit { key: "app/a".into(), value: Base64(value.into()), ..Default::default() }]
    };
    let first = kv.push("app/", &edits("one")).await?;
    assert_eq!(pushes.preview("app/", &edits("two")).await?, ["app/a"]);
    let outdated = pushes.apply("app/", &edits("two"), first.index - 1).await;
    assert_eq!(outdated.unwrap_err().status(), Some(409));
    let second = pushes.apply("app/", &edits("two"), first.index).await?;
    assert_eq!(second.keys, 1);
    until(
        || kv.applied("app/", second),
        |applied| applied.nodes.iter().any(|node| node.state == NodeState::Current),
    )
    .await;

    let staged = pushes.apply("app/", &edits("three"), second.index);
    staged.option("percent", "50,100").option("hold", "10m").option("timeout", "10m").await?;
    assert_eq!(pushes.rollouts("app/").await?[0].state, RolloutState::Running);
    pushes.stop("app/").await?;
    until(|| pushes.rollouts("app/"), |rollouts| rollouts[0].state == RolloutState::Undone).await;
    assert!(kv.get("app/a").await?.is_some_and(|pair| pair.value.0 == "two"));
    Ok(())
}

fn client_with_token(file: &str, secret: &str) -> Outcome<Client> {
    std::fs::write(file, secret)?;
    let timeouts = Timeouts { connect: TIMEOUT, answer: TIMEOUT, ..Default::default() };
    Ok(Client::from_env()?.with_timeouts(timeouts).with_token_file(file))
}

/// Repeats a read, since not all of them can block.
async fn until<T: Send + 'static>(read: impl Fn() -> Read<T>, is_done: impl Fn(&T) -> bool) {
    let mut turns = tokio::time::interval(Duration::from_millis(20));
    let began = Instant::now();
    loop {
        let result = read().await;
        if result.as_ref().is_ok_and(&is_done) {
            return;
        }
        assert!(began.elapsed() < WAIT_MAX, "the answer never came: {:?}", result.err());
        turns.tick().await;
    }
}

/// Far longer than any of the events takes on a busy machine.
const WAIT_MAX: Duration = Duration::from_secs(180);
/// Longer than the whole run may take, so that no request expires.
const TIMEOUT: Duration = Duration::from_secs(600);
