//! Probes for sessions and locks.

use serde::Deserialize;
use serde_json::json;
use tribune_client::{Client, Error};

use super::outcome::{ProbeResult, require};
use super::requests::send;
use super::round::Round;
use crate::consul::{self, ANSWER_TIME_MAX};

const HELD_KEY: &str = "locks/held";

#[derive(Deserialize)]
struct Session {
    #[serde(rename = "ID")]
    id: String,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct LockEntry {
    session: Option<String>,
}

/// Takes the lock that must survive the move, and returns its session.
pub(super) async fn prepare(api: &Client) -> Result<String, Error> {
    let session = create_session(api).await?;
    if !change_lock(api, HELD_KEY, "acquire", &session).await? {
        return Err(Error::Invalid("a free lock cannot be taken".to_owned()));
    }
    Ok(session)
}

pub(super) async fn check_held(api: &Client, holder: &str) -> ProbeResult {
    api.put(&format!("/v1/session/renew/{holder}"), "").await?;
    let entries: Vec<LockEntry> = consul::get(api, &format!("/v1/kv/{HELD_KEY}")).await?;
    let is_held = entries
        .iter()
        .any(|entry| entry.session.as_deref() == Some(holder));
    require(is_held, "the session has lost its lock")?;
    let rival = create_session(api).await?;
    let is_taken = change_lock(api, HELD_KEY, "acquire", &rival).await?;
    require(!is_taken, "a second session has taken the lock")
}

pub(super) async fn take_new(api: &Client, round: Round) -> ProbeResult {
    let key = format!("locks/{round}");
    let session = create_session(api).await?;
    let is_taken = change_lock(api, &key, "acquire", &session).await?;
    require(is_taken, "a free lock cannot be taken")?;
    let is_released = change_lock(api, &key, "release", &session).await?;
    require(is_released, "the lock cannot be released")
}

async fn create_session(api: &Client) -> Result<String, Error> {
    let settings = json!({ "TTL": "10m" });
    let session: Session = send(api, "PUT", "/v1/session/create", &settings).await?;
    Ok(session.id)
}

/// Acquires or releases a lock, and returns whether that has succeeded.
async fn change_lock(
    api: &Client,
    key: &str,
    action: &'static str,
    session: &str,
) -> Result<bool, Error> {
    let path = format!("/v1/kv/{key}");
    let request = api.put(&path, "").option(action, session);
    consul::decode(&path, &request.timeout(ANSWER_TIME_MAX).await?)
}
