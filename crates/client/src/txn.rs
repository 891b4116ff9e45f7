//! Transactions: several operations that take effect together or not at all.

use tribune_api::json::Base64;
use tribune_api::txn::{KvOp, TxnAnswer, TxnError, TxnOp, TxnResult};

use crate::call::Reply;
use crate::error::Error;
use crate::kv::Value;

/// The result of a transaction.
///
/// ```no_run
/// # use tribune_client::*; async fn run(client: Client) -> anyhow::Result<()> {
/// if let txn::TxnOutcome::Refused(errors) = client.txn(&[txn::get("a")]).await? {
///     eprintln!("{errors:?}");
/// }
/// # Ok(()) }
/// ```
#[derive(Clone, Debug, PartialEq)]
pub enum TxnOutcome {
    /// The transaction was applied. The list contains the results of the operations that return
    /// one, in order.
    Applied(Vec<TxnResult>),
    /// Nothing was changed. The list contains the operations that failed, with their reasons.
    Refused(Vec<TxnError>),
}

pub(crate) fn outcome(reply: Reply) -> Result<TxnOutcome, Error> {
    // A refused transaction has status 409, and its body has the same form as that of a success.
    if reply.status == 409 {
        let answer: TxnAnswer = reply.json()?;
        return Ok(TxnOutcome::Refused(answer.errors.unwrap_or_default()));
    }
    let answer: TxnAnswer = reply.success()?.json()?;
    Ok(TxnOutcome::Applied(answer.results.unwrap_or_default()))
}

/// Sets a key.
///
/// ```no_run
/// # use tribune_client::*; async fn run(client: Client) -> anyhow::Result<()> {
/// client.txn(&[txn::set("db/host", "db2"), txn::set("db/port", "5433")]).await?;
/// # Ok(()) }
/// ```
pub fn set(key: impl Into<String>, value: impl Into<Value>) -> TxnOp {
    let unused_index = 0;
    with_value("set", key, value, unused_index)
}

/// Sets a key only if it still has the given `modify_index`. An index of 0 sets the key only if it
/// does not exist.
///
/// ```no_run
/// # use tribune_client::*; async fn run(client: Client) -> anyhow::Result<()> {
/// client.txn(&[txn::cas("owner", "me", 0), txn::set("since", "today")]).await?;
/// # Ok(()) }
/// ```
pub fn cas(key: impl Into<String>, value: impl Into<Value>, modify_index: u64) -> TxnOp {
    with_value("cas", key, value, modify_index)
}

/// Reads a key. If it is absent, the transaction is refused.
///
/// ```no_run
/// # use tribune_client::*; async fn run(client: Client) -> anyhow::Result<()> {
/// let both = client.txn(&[txn::get("db/host"), txn::get("db/port")]).await?;
/// # Ok(()) }
/// ```
pub fn get(key: impl Into<String>) -> TxnOp {
    kv_op("get", key, KvOp::default())
}

/// Deletes a key.
///
/// ```no_run
/// # use tribune_client::*; async fn run(client: Client) -> anyhow::Result<()> {
/// client.txn(&[txn::delete("old"), txn::set("new", "1")]).await?;
/// # Ok(()) }
/// ```
pub fn delete(key: impl Into<String>) -> TxnOp {
    kv_op("delete", key, KvOp::default())
}

/// Makes the transaction fail unless the key has the given `modify_index`.
///
/// ```no_run
/// # use tribune_client::*; async fn run(client: Client) -> anyhow::Result<()> {
/// client.txn(&[txn::check_index("schema", 42), txn::set("data", "1")]).await?;
/// # Ok(()) }
/// ```
pub fn check_index(key: impl Into<String>, modify_index: u64) -> TxnOp {
    kv_op(
        "check-index",
        key,
        KvOp {
            index: modify_index,
            ..KvOp::default()
        },
    )
}

/// Refuses the transaction unless this session holds the key.
///
/// ```no_run
/// # use tribune_client::*; async fn run(client: Client) -> anyhow::Result<()> {
/// let held = client.lock("leader").acquire().await?;
/// client.txn(&[txn::check_session("leader", held.session_id()), txn::set("a", "1")]).await?;
/// # Ok(()) }
/// ```
pub fn check_session(key: impl Into<String>, session: impl Into<String>) -> TxnOp {
    kv_op(
        "check-session",
        key,
        KvOp {
            session: session.into(),
            ..KvOp::default()
        },
    )
}

fn with_value(verb: &str, key: impl Into<String>, value: impl Into<Value>, index: u64) -> TxnOp {
    let Value { bytes, flags } = value.into();
    kv_op(
        verb,
        key,
        KvOp {
            value: Base64(bytes),
            flags,
            index,
            ..KvOp::default()
        },
    )
}

fn kv_op(verb: &str, key: impl Into<String>, other_fields: KvOp) -> TxnOp {
    let kv = KvOp {
        verb: verb.to_owned(),
        key: key.into(),
        ..other_fields
    };
    TxnOp {
        kv: Some(kv),
        ..TxnOp::default()
    }
}
