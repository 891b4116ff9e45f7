//! The calls of the Rust client for access control, history and pushes, against a real agent.

use anyhow::{Result, ensure};
use tribune_api::acl::{self, Link, Policy};
use tribune_api::json::Base64;
use tribune_api::push::{KeyEdit, RolloutState};
use tribune_client::{Client, Config, Error, Token};
use tribune_testkit::{Agent, AgentCommand, wait_until};

use crate::{program_path, temp_dir};

fn start(config: &str) -> Result<(Agent, Client)> {
    let agent = AgentCommand::dev(program_path()).config(config).start()?;
    let config = Config {
        token: Some(Token::new("the-secret")),
        ..Config::new(agent.http.to_string())
    };
    Ok((agent, Client::new(config)?))
}

fn status<T>(result: Result<T, Error>) -> Option<u16> {
    result.err()?.status()
}

fn set_port(value: &'static str) -> [KeyEdit; 1] {
    [KeyEdit {
        key: "web/port".into(),
        value: Base64(value.into()),
        ..KeyEdit::default()
    }]
}

async fn port(client: &Client) -> Result<Vec<u8>> {
    Ok(client
        .kv()
        .get("web/port")
        .await?
        .unwrap_or_default()
        .value
        .0
        .into())
}

#[tokio::test]
async fn a_token_has_the_permissions_of_its_policy_until_it_is_deleted() -> Result<()> {
    let (_agent, client) = start(
        r#"acl { enabled = true default_policy = "deny"
            tokens { initial_management = "the-secret" } }"#,
    )?;
    let acl = client.acl();
    let policy = acl
        .create_policy(&Policy {
            name: "web".into(),
            ..Policy::default()
        })
        .await?;
    assert_eq!(acl.policy_by_name("web").await?.as_ref(), Some(&policy));
    assert!(
        acl.policies()
            .await?
            .iter()
            .any(|listed| listed.id == policy.id)
    );
    let policies = vec![Link {
        name: "web".into(),
        ..Link::default()
    }];
    let token = acl
        .create_token(&acl::Token {
            policies,
            ..Default::default()
        })
        .await?;
    let secret = Token::new(token.secret_id.expose());
    assert_eq!(acl.own_token().token(secret.clone()).await?, token);
    assert_eq!(acl.tokens().option("policy", &policy.id).await?.len(), 1);

    let write = || client.kv().put("web/port", "80").token(secret.clone());
    assert_eq!(status(write().await), Some(403));
    let rules = r#"key_prefix "web/" { policy = "write" }"#.into();
    let policy = acl.update_policy(&Policy { rules, ..policy }).await?;
    let token = acl
        .update_token(&acl::Token {
            description: "web".into(),
            ..token
        })
        .await?;
    assert_eq!(acl.token(&token.accessor_id).await?.description, "web");
    write().await?;

    acl.delete_token(&token.accessor_id).await?;
    assert_eq!(status(write().await), Some(403));
    assert!(acl.token(&token.accessor_id).await.is_err());
    acl.delete_policy(&policy.id).await?;
    assert_eq!(
        (
            acl.policy(&policy.id).await?,
            acl.policy_by_name("web").await?
        ),
        (None, None)
    );
    Ok(())
}

#[tokio::test]
async fn a_push_and_an_undo_never_overwrite_an_unseen_change() -> Result<()> {
    let (_agent, client) = start("")?;
    let history = client.history();
    let pushes = client.pushes();
    assert_eq!(history.versions("web/").await?, []);
    client.kv().put("web/port", "80").await?;
    let old = client.kv().list("web/").answer().await?.meta.index;
    assert_eq!(pushes.preview("web/", &set_port("81")).await?, ["web/port"]);
    pushes
        .apply("web/", &set_port("81"), old)
        .option("reason", "a & b")
        .await?;
    assert_eq!(
        status(pushes.apply("web/", &set_port("82"), old).await),
        Some(409)
    );
    assert_eq!(status(history.undo("web/", old).await), Some(409));

    let seen = history.versions("web/").answer().await?;
    assert_eq!(
        Vec::from_iter(seen.value.iter().map(|it| &it.reason)),
        ["a & b", ""]
    );
    assert_eq!(history.diff("web/", old).await?[0].key, "web/port");
    let after = history.preview_undo("web/").await?.remove(0).after;
    assert_eq!(after.unwrap_or_default().value.0, "80");
    assert!(
        history.undo("", seen.meta.index).await.is_err(),
        "an empty key is not all keys"
    );
    assert_eq!(port(&client).await?, b"81");
    history.undo("web/", seen.meta.index).await?;
    assert_eq!(port(&client).await?, b"80");
    Ok(())
}

#[tokio::test]
async fn a_stopped_rollout_leaves_the_keys_unchanged() -> Result<()> {
    let data = temp_dir();
    let folder = data.path().join("web");
    let (agent, client) = start(&format!(
        r#"sync {{ prefix = "web/" folder = {folder:?} }}"#
    ))?;
    let index = client.kv().push("web/", &set_port("80")).await?.index;
    wait_until("the report of the node", || {
        ensure!(
            agent
                .get(&format!("/v1/kv/web/?recurse&applied={index}"))?
                .contains("current")
        );
        Ok(())
    })?;
    let pushes = client.pushes();
    let push = pushes.apply("web/", &set_port("81"), index);
    let id = push
        .option("percent", "50,100")
        .option("hold", "5m")
        .await?
        .index;
    let rollout = pushes.rollouts("web/").await?.remove(0);
    assert_eq!((rollout.id, rollout.state), (id, RolloutState::Running));
    pushes.stop("web/").await?;
    assert_eq!(
        pushes.rollouts("web/").await?[0].state,
        RolloutState::Undone
    );
    assert_eq!(port(&client).await?, b"80");
    Ok(())
}
