//! Reads the KV keys whose values contain a private key, and keeps those values out of the history.
//!
//! The servers can keep the earlier values of a KV key as its *history*. A private key that was
//! replaced or deleted must not stay readable there.

use std::time::Duration;

use serde::de::DeserializeOwned;

use super::{Cluster, Consistency, denied_key, unexpected};
use crate::error::AcmeError;
use crate::records::Versioned;

/// Reads and decodes a secret. The error omits the decoder's message, which could quote the secret.
pub(crate) async fn read_secret<T: DeserializeOwned>(
    cluster: &Cluster,
    key: &str,
    consistency: Consistency,
) -> Result<Option<Versioned<T>>, AcmeError> {
    let Some(pair) = cluster.read(key, consistency).await? else {
        return Ok(None);
    };
    let value =
        serde_json::from_slice(&pair.value.0).map_err(|_| AcmeError::Damaged(key.to_owned()))?;
    Ok(Some(Versioned {
        value,
        index: pair.modify_index,
    }))
}

/// Makes sure that the KV history is off for `key`, and turns it off for `prefix` if necessary.
/// This must succeed before each write or deletion of a secret, since both would put the old value
/// into the history.
pub(crate) async fn require_no_history(
    cluster: &Cluster,
    prefix: &str,
    key: &str,
) -> Result<(), AcmeError> {
    if is_history_off(cluster, key).await? {
        return Ok(());
    }
    let turn_off = format!("/v1/kv-limits/{prefix}?history=0");
    let empty_body = Vec::new();
    let answer = cluster.put(turn_off, empty_body).await?;
    let reason = match answer.status {
        200 if is_history_off(cluster, key).await? => {
            tracing::info!(
                prefix,
                "turned off the history of the keys that hold private keys"
            );
            return Ok(());
        }
        200 => "a longer prefix has limits of its own, which must be removed".to_owned(),
        403 => "its token lacks operator write permission".to_owned(),
        404 => "its agent is Consul's or too old, and must be upgraded".to_owned(),
        500.. => return Err(unexpected(&answer)),
        _ => String::from_utf8_lossy(&answer.body).trim().to_owned(),
    };
    Err(AcmeError::History {
        prefix: prefix.to_owned(),
        reason,
    })
}

/// Finds out whether the servers keep no old values of `key`, by requesting an old version of it.
/// Reading the history settings directly would need operator permission. Matching the text of the
/// error is safe, since the servers never reword it.
async fn is_history_off(cluster: &Cluster, key: &str) -> Result<bool, AcmeError> {
    let old_version = format!("/v1/kv/{key}?at=1&consistent");
    let no_wait = Duration::ZERO;
    let answer = cluster.get(old_version, no_wait).await?;
    match answer.status {
        // If the servers keep no old values, they refuse to read one with this message: the history
        // of "KEY" is off
        400 => Ok(answer.body.trim_ascii().ends_with(b"\" is off")),
        200 | 404 => Ok(false),
        403 => Err(denied_key(key)),
        _ => Err(unexpected(&answer)),
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Mutex;

    use tribune_client::raw::Fetched;

    use super::*;

    const OFF: (u16, &str) = (400, "the history of \"p/key\" is off");

    /// Runs the check against a mock cluster that gives these responses in turn.
    async fn outcome(answers: &'static [(u16, &'static str)]) -> Result<(), String> {
        let answers = Mutex::new(answers.iter());
        let cluster = Cluster::new(move |_| {
            let &(status, body) = answers.lock().unwrap().next().unwrap();
            async move {
                Ok(Fetched {
                    status,
                    index: 1,
                    is_filtered: false,
                    body: body.into(),
                })
            }
        });
        require_no_history(&cluster, "p/", "p/key")
            .await
            .map_err(|error| error.to_string())
    }

    #[tokio::test]
    async fn only_the_word_of_the_servers_proves_that_the_history_is_off() {
        assert_eq!(outcome(&[OFF]).await, Ok(()));
        assert_eq!(outcome(&[(404, ""), (200, "true"), OFF]).await, Ok(()));
        let refusals: [(&'static [_], _); 4] = [
            (&[(404, ""), (403, "")], "operator write"),
            (&[(200, "secret"), (404, "")], "must be upgraded"),
            (
                &[(400, "too old"), (200, "true"), (400, "too old")],
                "a longer prefix",
            ),
            (&[(500, "No cluster leader")], "No cluster leader"),
        ];
        for (answers, expected) in refusals {
            let error = outcome(answers).await.unwrap_err();
            assert!(
                error.contains(expected) && !error.contains("secret"),
                "{error}"
            );
        }
    }
}
