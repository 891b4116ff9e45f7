//! The items at the root of the client, except for errors.

use std::fmt::{Debug, Display};
use std::panic::{RefUnwindSafe, UnwindSafe};
use std::time::Duration;

use bytes::Bytes;
use futures_util::Stream;
use tribune_client as client;
use tribune_client::api;

use super::{Auto, Data};

const _: &str = client::ADDRESS_DEFAULT;
const _: Duration = client::WAIT_DEFAULT;
fn token_file(path: &str) -> Result<client::Token, client::Error> {
    client::token_file(path)
}

some_fields! { client::Answer<T> => value: T, meta: client::Meta }
implements! { [T: Send] client::Answer<T> => Send }
implements! { [T: Sync] client::Answer<T> => Sync }
implements! { [T: Unpin] client::Answer<T> => Unpin }
implements! { [T: UnwindSafe] client::Answer<T> => UnwindSafe }
implements! { [T: RefUnwindSafe] client::Answer<T> => RefUnwindSafe }
implements! { [T: Clone] client::Answer<T> => Clone }
implements! { [T: Debug] client::Answer<T> => Debug }

implements! { client::Client => Send + Sync + Unpin + Clone + Debug }
fn client_new(config: client::Config) -> Result<client::Client, client::Error> {
    client::Client::new(config)
}
fn client_with_proxies(
    config: client::Config,
    proxies: &client::Proxies,
) -> Result<client::Client, client::Error> {
    client::Client::with_proxies(config, proxies)
}
fn client_with_timeouts(this: client::Client, timeouts: client::Timeouts) -> client::Client {
    this.with_timeouts(timeouts)
}
fn client_from_env() -> Result<client::Client, client::Error> {
    client::Client::from_env()
}
fn client_kv(this: &client::Client) -> client::kv::Kv<'_> {
    this.kv()
}
fn client_session(this: &client::Client) -> client::session::Sessions<'_> {
    this.session()
}
fn client_agent(this: &client::Client) -> client::agent::Agent<'_> {
    this.agent()
}
fn client_catalog(this: &client::Client) -> client::catalog::Catalog<'_> {
    this.catalog()
}
fn client_health(this: &client::Client) -> client::health::Health<'_> {
    this.health()
}
fn client_coordinate(this: &client::Client) -> client::coordinate::Coordinates<'_> {
    this.coordinate()
}
fn client_status(this: &client::Client) -> client::status::Status<'_> {
    this.status()
}
fn client_operator(this: &client::Client) -> client::status::Operator<'_> {
    this.operator()
}
fn client_snapshot(this: &client::Client) -> client::snapshot::Snapshots<'_> {
    this.snapshot()
}
fn client_event(this: &client::Client) -> client::event::Events<'_> {
    this.event()
}
fn client_txn(
    this: &client::Client,
    ops: &[api::txn::TxnOp],
) -> client::Write<client::txn::TxnOutcome> {
    this.txn(ops)
}
fn client_lock(this: &client::Client, key: impl Into<String>) -> client::lock::Lock {
    this.lock(key)
}
fn client_balanced(
    this: &client::Client,
    service: impl Into<String>,
) -> client::balanced::BalancedService {
    this.balanced(service)
}
fn client_get(this: &client::Client, path: &str) -> client::Read<Bytes> {
    this.get(path)
}
fn client_put(this: &client::Client, path: &str, body: impl Into<Bytes>) -> client::Write<Bytes> {
    this.put(path, body)
}
fn client_delete(this: &client::Client, path: &str) -> client::Write<Bytes> {
    this.delete(path)
}
fn client_download(
    this: &client::Client,
    path: &str,
) -> impl Future<Output = Result<client::Download, client::Error>> + Send {
    this.download(path)
}
fn client_last_denial(this: &client::Client) -> Option<String> {
    this.last_denial()
}

all_fields! { client::Config =>
    address: String, token: Option<client::Token>, basic_auth: Option<client::Token>,
    datacenter: Option<String>, namespace: Option<String>, partition: Option<String>, stale: bool,
    tls: bool, tls_files: client::TlsFiles, tls_skip_verify: bool
}
implements! { client::Config => Auto + Clone + Debug + Default }
fn config_new(address: impl Into<String>) -> client::Config {
    client::Config::new(address)
}
fn config_from_env() -> Result<client::Config, client::Error> {
    client::Config::from_env()
}
fn config_from_lookup(
    lookup: impl Fn(&str) -> Option<String>,
) -> Result<client::Config, client::Error> {
    client::Config::from_lookup(lookup)
}

implements! { client::Download => Send + Sync + Unpin + Debug }
fn download_next(
    this: &mut client::Download,
) -> impl Future<Output = Result<Option<Bytes>, client::Error>> + Send + Sync {
    this.next()
}

implements! { client::Failure => Send + Sync + Unpin + Debug }
implements! { [E: Into<Box<dyn std::error::Error + Send + Sync>>] client::Failure => From<E> }
fn failure_unreachable(
    cause: impl Into<Box<dyn std::error::Error + Send + Sync>>,
) -> client::Failure {
    client::Failure::unreachable(cause)
}
fn failure_repeatable(
    cause: impl Into<Box<dyn std::error::Error + Send + Sync>>,
) -> client::Failure {
    client::Failure::repeatable(cause)
}

some_fields! { client::Meta =>
    index: u64, known_leader: bool, last_contact_ms: u64, filtered_by_acl: bool
}
implements! { client::Meta => Auto + Data + Default + Eq }

implements! { client::Proxies => Auto + Clone + Default + Debug }
fn proxies_from_lookup(lookup: impl Fn(&str) -> Option<String>) -> client::Proxies {
    client::Proxies::from_lookup(lookup)
}

implements! { [T] client::Read<T> => Send + Sync + Unpin }
implements! { [T: Clone] client::Read<T> => Clone }
implements! { [T: Debug] client::Read<T> => Debug }
implements! { [T: 'static] client::Read<T> =>
    IntoFuture<Output = Result<T, client::Error>,
        IntoFuture = std::pin::Pin<Box<dyn Future<Output = Result<T, client::Error>> + Send>>>
}
fn read_option<T>(
    this: client::Read<T>,
    name: &'static str,
    value: impl Display,
) -> client::Read<T> {
    this.option(name, value)
}
fn read_stale<T>(this: client::Read<T>) -> client::Read<T> {
    this.stale()
}
fn read_consistent<T>(this: client::Read<T>) -> client::Read<T> {
    this.consistent()
}
fn read_datacenter<T>(this: client::Read<T>, name: impl Into<String>) -> client::Read<T> {
    this.datacenter(name)
}
fn read_near<T>(this: client::Read<T>, node: impl Into<String>) -> client::Read<T> {
    this.near(node)
}
fn read_filter<T>(this: client::Read<T>, expression: impl Into<String>) -> client::Read<T> {
    this.filter(expression)
}
fn read_node_meta<T>(
    this: client::Read<T>,
    key: impl Display,
    value: impl Display,
) -> client::Read<T> {
    this.node_meta(key, value)
}
fn read_token<T>(this: client::Read<T>, token: client::Token) -> client::Read<T> {
    this.token(token)
}
fn read_after<T>(this: client::Read<T>, index: u64) -> client::Read<T> {
    this.after(index)
}
fn read_wait<T>(this: client::Read<T>, wait: Duration) -> client::Read<T> {
    this.wait(wait)
}
fn read_timeout<T>(this: client::Read<T>, time_max: Duration) -> client::Read<T> {
    this.timeout(time_max)
}
fn read_answer<T>(
    this: client::Read<T>,
) -> impl Future<Output = Result<client::Answer<T>, client::Error>> {
    this.answer()
}
fn read_answer_is_send<T: Send>(
    this: client::Read<T>,
) -> impl Future<Output = Result<client::Answer<T>, client::Error>> + Send {
    this.answer()
}
fn read_watch<T>(this: client::Read<T>) -> client::Watch<T> {
    this.watch()
}

all_fields! { client::Timeouts =>
    connect: Duration, answer: Duration, pause_min: Duration, pause_max: Duration
}
implements! { client::Timeouts => Auto + Data + Copy + Eq + Default }

all_fields! { client::TlsFiles =>
    ca_file: Option<std::path::PathBuf>, ca_path: Option<std::path::PathBuf>,
    cert_file: Option<std::path::PathBuf>, key_file: Option<std::path::PathBuf>,
    server_name: Option<String>
}
implements! { client::TlsFiles => Auto + Data + Default + Eq }

implements! { client::Token => Auto + Data + Eq }
fn token_new(secret: impl Into<String>) -> client::Token {
    client::Token::new(secret)
}
fn token_secret(this: &client::Token) -> &str {
    this.secret()
}

implements! { [T] client::Watch<T> => Send + Sync + Unpin }
implements! { [T: Debug] client::Watch<T> => Debug }
fn watch_next<T>(
    this: &mut client::Watch<T>,
) -> impl Future<Output = Result<client::Answer<T>, client::Error>> {
    this.next()
}
fn watch_next_is_send<T: Send>(
    this: &mut client::Watch<T>,
) -> impl Future<Output = Result<client::Answer<T>, client::Error>> + Send {
    this.next()
}
fn watch_into_stream<T>(
    this: client::Watch<T>,
) -> impl Stream<Item = Result<client::Answer<T>, client::Error>> {
    this.into_stream()
}
fn watch_into_stream_is_send<T: Send>(
    this: client::Watch<T>,
) -> impl Stream<Item = Result<client::Answer<T>, client::Error>> + Send {
    this.into_stream()
}

implements! { [T] client::Write<T> => Send + Sync + Unpin }
implements! { [T: Debug] client::Write<T> => Debug }
implements! { [T: 'static] client::Write<T> =>
    IntoFuture<Output = Result<T, client::Error>,
        IntoFuture = <client::Read<T> as IntoFuture>::IntoFuture>
}
fn write_option<T>(
    this: client::Write<T>,
    name: &'static str,
    value: impl Display,
) -> client::Write<T> {
    this.option(name, value)
}
fn write_token<T>(this: client::Write<T>, token: client::Token) -> client::Write<T> {
    this.token(token)
}
fn write_timeout<T>(this: client::Write<T>, time_max: Duration) -> client::Write<T> {
    this.timeout(time_max)
}
