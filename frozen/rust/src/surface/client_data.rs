//! Keys, transactions, sessions, locks, events, the feed and snapshots.

use std::fmt::{Debug, Display};
use std::time::Duration;

use bytes::Bytes;
use tokio::io::AsyncRead;
use tribune_client as client;
use tribune_client::api;

use super::{Auto, Data};

implements! { ['a] client::event::Events<'a> => Send + Sync + Unpin + Debug }
fn event_events_fire(
    this: &client::event::Events<'_>,
    name: &str,
    payload: impl Into<Bytes>,
) -> client::Write<api::event::UserEvent> {
    this.fire(name, payload)
}
fn event_events_list(
    this: &client::event::Events<'_>,
    name: &str,
) -> client::Read<Vec<api::event::UserEvent>> {
    this.list(name)
}

some_variants! { client::feed::FeedEvent =>
    Reset(api::feed::Reset), Ready(api::feed::Bookmark), Bookmark(api::feed::Bookmark),
    Key(Box<api::feed::Change<api::kv::KvPair>>),
    Instance(Box<api::feed::Change<api::health::CheckServiceNode>>),
    Node(Box<api::feed::Change<api::catalog::Node>>),
    Check(Box<api::feed::Change<api::health::HealthCheck>>)
}
implements! { client::feed::FeedEvent => Auto + Clone + Debug }

implements! { client::feed::Feed => Send + Sync + Unpin + Debug }
fn feed_feed_new(
    client: &client::Client,
    topics: impl IntoIterator<Item = impl AsRef<str>>,
) -> client::feed::Feed {
    client::feed::Feed::new(client, topics)
}
fn feed_feed_option(
    this: client::feed::Feed,
    name: &'static str,
    value: impl Display,
) -> client::feed::Feed {
    this.option(name, value)
}
fn feed_feed_after(this: client::feed::Feed, id: impl Into<String>) -> client::feed::Feed {
    this.after(id)
}
fn feed_feed_last_id(this: &client::feed::Feed) -> &str {
    this.last_id()
}
fn feed_feed_next(
    this: &mut client::feed::Feed,
) -> impl Future<Output = Result<client::feed::FeedEvent, client::Error>> + Send {
    this.next()
}
fn feed_feed_next_json(
    this: &mut client::feed::Feed,
) -> impl Future<Output = Result<(String, String), client::Error>> + Send {
    this.next_json()
}

implements! { ['a] client::kv::Kv<'a> => Send + Sync + Unpin + Debug }
fn kv_kv_get(
    this: &client::kv::Kv<'_>,
    key: impl AsRef<[u8]>,
) -> client::Read<Option<api::kv::KvPair>> {
    this.get(key)
}
fn kv_kv_list(
    this: &client::kv::Kv<'_>,
    prefix: impl AsRef<[u8]>,
) -> client::Read<Vec<api::kv::KvPair>> {
    this.list(prefix)
}
fn kv_kv_keys(
    this: &client::kv::Kv<'_>,
    prefix: impl AsRef<[u8]>,
    separator: &str,
) -> client::Read<Vec<String>> {
    this.keys(prefix, separator)
}
fn kv_kv_put(
    this: &client::kv::Kv<'_>,
    key: impl AsRef<[u8]>,
    value: impl Into<client::kv::Value>,
) -> client::Write<()> {
    this.put(key, value)
}
fn kv_kv_cas(
    this: &client::kv::Kv<'_>,
    key: impl AsRef<[u8]>,
    value: impl Into<client::kv::Value>,
    modify_index: u64,
) -> client::Write<bool> {
    this.cas(key, value, modify_index)
}
fn kv_kv_acquire(
    this: &client::kv::Kv<'_>,
    key: impl AsRef<[u8]>,
    value: impl Into<client::kv::Value>,
    session: &str,
) -> client::Write<bool> {
    this.acquire(key, value, session)
}
fn kv_kv_release(
    this: &client::kv::Kv<'_>,
    key: impl AsRef<[u8]>,
    value: impl Into<client::kv::Value>,
    session: &str,
) -> client::Write<bool> {
    this.release(key, value, session)
}
fn kv_kv_delete(this: &client::kv::Kv<'_>, key: impl AsRef<[u8]>) -> client::Write<()> {
    this.delete(key)
}
fn kv_kv_delete_cas(
    this: &client::kv::Kv<'_>,
    key: impl AsRef<[u8]>,
    modify_index: u64,
) -> client::Write<bool> {
    this.delete_cas(key, modify_index)
}
fn kv_kv_delete_tree(this: &client::kv::Kv<'_>, prefix: impl AsRef<[u8]>) -> client::Write<()> {
    this.delete_tree(prefix)
}

implements! { client::kv::Value => Auto + Data + Default + Eq }
implements! { [T: AsRef<[u8]>] client::kv::Value => From<T> }
fn kv_value_flags(this: client::kv::Value, flags: u64) -> client::kv::Value {
    this.flags(flags)
}
const _: u64 = client::lock::LOCK_FLAGS;
const _: &str = client::lock::LOCK_SESSION_NAME;
const _: Duration = client::lock::LOCK_SESSION_TTL;

implements! { client::lock::Lock => Send + Sync + Unpin + Clone + Debug }
fn lock_lock_value(
    this: client::lock::Lock,
    value: impl Into<client::kv::Value>,
) -> client::lock::Lock {
    this.value(value)
}
fn lock_lock_session(
    this: client::lock::Lock,
    session: api::session::SessionCreate,
) -> client::lock::Lock {
    this.session(session)
}
fn lock_lock_ttl(this: client::lock::Lock, ttl: Duration) -> client::lock::Lock {
    this.ttl(ttl)
}
fn lock_lock_lock_delay(this: client::lock::Lock, delay: Duration) -> client::lock::Lock {
    this.lock_delay(delay)
}
fn lock_lock_acquire(
    this: client::lock::Lock,
) -> impl Future<Output = Result<client::lock::LockGuard, client::Error>> + Send {
    this.acquire()
}
fn lock_lock_try_acquire(
    this: client::lock::Lock,
    patience: Duration,
) -> impl Future<Output = Result<Option<client::lock::LockGuard>, client::Error>> + Send {
    this.try_acquire(patience)
}

implements! { client::lock::LockGuard => Send + Sync + Unpin + Debug }
fn lock_lock_guard_session_id(this: &client::lock::LockGuard) -> &str {
    this.session_id()
}
fn lock_lock_guard_is_lost(this: &client::lock::LockGuard) -> bool {
    this.is_lost()
}
fn lock_lock_guard_lost(this: &client::lock::LockGuard) -> impl Future<Output = ()> + Send + Sync {
    this.lost()
}
fn lock_lock_guard_release(
    this: client::lock::LockGuard,
) -> impl Future<Output = Result<(), client::Error>> + Send {
    this.release()
}

implements! { client::session::KeepAlive => Send + Sync + Unpin + Debug }
fn session_keep_alive_id(this: &client::session::KeepAlive) -> &str {
    this.id()
}
fn session_keep_alive_is_lost(this: &client::session::KeepAlive) -> bool {
    this.is_lost()
}
fn session_keep_alive_lost(
    this: &client::session::KeepAlive,
) -> impl Future<Output = ()> + Send + Sync {
    this.lost()
}
fn session_keep_alive_destroy(
    this: client::session::KeepAlive,
) -> impl Future<Output = Result<(), client::Error>> + Send {
    this.destroy()
}

implements! { ['a] client::session::Sessions<'a> => Send + Sync + Unpin + Debug }
fn session_sessions_create(
    this: &client::session::Sessions<'_>,
    session: &api::session::SessionCreate,
) -> client::Write<String> {
    this.create(session)
}
fn session_sessions_renew(
    this: &client::session::Sessions<'_>,
    id: &str,
) -> client::Write<Option<api::session::Session>> {
    this.renew(id)
}
fn session_sessions_destroy(this: &client::session::Sessions<'_>, id: &str) -> client::Write<()> {
    this.destroy(id)
}
fn session_sessions_info(
    this: &client::session::Sessions<'_>,
    id: &str,
) -> client::Read<Option<api::session::Session>> {
    this.info(id)
}
fn session_sessions_list(
    this: &client::session::Sessions<'_>,
) -> client::Read<Vec<api::session::Session>> {
    this.list()
}
fn session_sessions_node(
    this: &client::session::Sessions<'_>,
    node: &str,
) -> client::Read<Vec<api::session::Session>> {
    this.node(node)
}
fn session_sessions_keep_alive(
    this: &client::session::Sessions<'_>,
    id: &str,
    ttl: Duration,
) -> client::session::KeepAlive {
    this.keep_alive(id, ttl)
}

implements! { ['a] client::snapshot::Snapshots<'a> => Send + Sync + Unpin + Debug }
fn snapshot_snapshots_save(
    this: &client::snapshot::Snapshots<'_>,
) -> impl Future<Output = Result<client::Download, client::Error>> + Send {
    this.save()
}
fn snapshot_snapshots_restore(
    this: &client::snapshot::Snapshots<'_>,
    archive: impl AsyncRead + Unpin + Send + 'static,
) -> impl Future<Output = Result<api::operator::backup::RestoreReport, client::Error>> + Send {
    this.restore(archive)
}
fn snapshot_snapshots_restore_keys(
    this: &client::snapshot::Snapshots<'_>,
    prefix: &str,
    archive: impl AsyncRead + Unpin + Send + 'static,
) -> impl Future<Output = Result<api::operator::backup::RestoreReport, client::Error>> + Send {
    this.restore_keys(prefix, archive)
}
fn snapshot_snapshots_restore_acl(
    this: &client::snapshot::Snapshots<'_>,
    archive: impl AsyncRead + Unpin + Send + 'static,
) -> impl Future<Output = Result<api::operator::backup::RestoreReport, client::Error>> + Send {
    this.restore_acl(archive)
}
fn snapshot_snapshots_schedule(
    this: &client::snapshot::Snapshots<'_>,
) -> client::Read<Option<api::operator::backup::BackupStatus>> {
    this.schedule()
}

all_variants! { client::txn::TxnOutcome =>
    Applied(Vec<api::txn::TxnResult>), Refused(Vec<api::txn::TxnError>)
}
implements! { client::txn::TxnOutcome => Auto + Data }
fn txn_cas(
    key: impl Into<String>,
    value: impl Into<client::kv::Value>,
    modify_index: u64,
) -> api::txn::TxnOp {
    client::txn::cas(key, value, modify_index)
}
fn txn_check_index(key: impl Into<String>, modify_index: u64) -> api::txn::TxnOp {
    client::txn::check_index(key, modify_index)
}
fn txn_check_session(key: impl Into<String>, session: impl Into<String>) -> api::txn::TxnOp {
    client::txn::check_session(key, session)
}
fn txn_delete(key: impl Into<String>) -> api::txn::TxnOp {
    client::txn::delete(key)
}
fn txn_get(key: impl Into<String>) -> api::txn::TxnOp {
    client::txn::get(key)
}
fn txn_set(key: impl Into<String>, value: impl Into<client::kv::Value>) -> api::txn::TxnOp {
    client::txn::set(key, value)
}
