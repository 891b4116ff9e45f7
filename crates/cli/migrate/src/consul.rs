//! Requests to an agent's HTTP API, and the parts of its responses that the migration needs.
//! Tribune answers in the same format as Consul, so these functions work with both.
//!
//! Source: answers of Consul 1.8.7.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::ops::Deref;
use std::time::Duration;

use bytes::Bytes;
use serde::Deserialize;
use serde::de::{DeserializeOwned, IgnoredAny};
use serde_json::Value;
use tokio::time::{Instant, sleep, timeout};
use tribune_api::operator::keys::KeyringChange;
use tribune_cli_base::{Failure, failed};
use tribune_client::{Client, Config, Error, raw};
use tribune_ordering::Order as _;

/// The timeout for requests that an agent answers from memory.
pub(crate) const ANSWER_TIME_MAX: Duration = Duration::from_secs(10);
/// How long a snapshot download may deliver no data. The limit is generous, because Consul writes
/// the whole snapshot to its disk before it sends the first byte.
const SILENCE_MAX: Duration = Duration::from_secs(300);
/// How long to wait for a follower to apply a committed entry. It usually takes about 100 ms.
const APPLY_TIME_MAX: Duration = Duration::from_secs(2);
const APPLY_PAUSE: Duration = Duration::from_millis(20);
const KEYRING_ATTEMPTS_MAX: u32 = 5;
const LEGACY_MODE_WAIT_MAX: Duration = Duration::from_secs(30);
const LEGACY_MODE_PAUSE: Duration = Duration::from_millis(250);
const LEGACY_MODE_REFUSAL: &str = "currently in legacy mode";
const LEGACY_MODE_ADVICE: &str = "Try again in a minute. If that does not help, restart each \
                                  server that `consul members -detailed` shows with acls=2.";

// The values of a member's `Status` in the response of `/v1/agent/members`.
const ALIVE: i64 = 1;
const LEAVING: i64 = 2;
const LEFT: i64 = 3;

/// The parts of the response of `/v1/agent/self` that the migration uses.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub(crate) struct AgentInfo {
    pub config: Identity,
    pub debug_config: Settings,
    pub stats: Stats,
}

/// The `Config` object of `/v1/agent/self`, which says who the agent is.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub(crate) struct Identity {
    pub datacenter: String,
    pub node_name: String,
    pub server: bool,
    pub version: String,
}

/// The `DebugConfig` object of `/v1/agent/self`, which has the agent's effective configuration.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub(crate) struct Settings {
    #[serde(rename = "ACLsEnabled")]
    pub acls_enabled: bool,
    /// Consul 1.8 has this setting at the top level, and later versions in `acl_resolver`.
    #[serde(rename = "ACLDefaultPolicy")]
    acl_default_policy: Option<String>,
    #[serde(rename = "ACLResolverSettings")]
    acl_resolver: Option<Box<Settings>>,
    pub bind_addr: Option<String>,
    pub data_dir: String,
    #[serde(rename = "KVMaxValueSize")]
    pub kv_value_bytes_max: Option<usize>,
    pub leave_on_term: bool,
    #[serde(rename = "RetryJoinLAN")]
    pub retry_join: Option<Vec<String>>,
    pub skip_leave_on_int: bool,
    pub use_streaming_backend: Option<bool>,
}

impl Settings {
    /// True if the default ACL policy is `allow`.
    pub fn allows_by_default(&self) -> bool {
        let settings = self.acl_resolver.as_deref().unwrap_or(self);
        settings.acl_default_policy.as_deref() == Some("allow")
    }

    /// The address from which the agent connects to servers. `None` if it binds all addresses, in
    /// which case the operating system chooses one.
    pub fn bind_ip(&self) -> Option<IpAddr> {
        let ip: IpAddr = self.bind_addr.as_ref()?.parse().ok()?;
        (!ip.is_unspecified()).then_some(ip)
    }
}

/// The statistics of an agent. Consul reports every value as a string, even numbers and booleans.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct Stats {
    pub raft: BTreeMap<String, String>,
    pub consul: BTreeMap<String, String>,
    pub serf_lan: BTreeMap<String, String>,
}

impl Stats {
    pub fn is_gossip_encrypted(&self) -> bool {
        self.serf_lan
            .get("encrypted")
            .is_some_and(|text| text == "true")
    }
}

/// An agent in the gossip pool.
#[derive(Clone, Debug, Default, Deserialize)]
pub(crate) struct Member(tribune_api::agent::Member);

impl Deref for Member {
    type Target = tribune_api::agent::Member;

    fn deref(&self) -> &Self::Target {
        &self.0
    }
}

impl Member {
    pub fn is_alive(&self) -> bool {
        self.status == ALIVE
    }

    /// Whether the member's gossip status is "leaving". The status can be wrong: a healthy member
    /// may get it because an earlier member with the same name has left the pool.
    pub fn is_leaving(&self) -> bool {
        self.status == LEAVING
    }

    pub fn has_left(&self) -> bool {
        self.status == LEFT
    }

    /// Whether the member runs Tribune, which shows in a `build` tag that ends with `:tribune`. The
    /// member must come from the member list of a Consul agent, which reports the gossip tags
    /// unchanged.
    pub fn has_tribune_tag(&self) -> bool {
        self.tags
            .get("build")
            .is_some_and(|build| build.ends_with(":tribune"))
    }

    /// If this member is a Tribune server with `serve_consul_agents` enabled, returns the id of its
    /// cluster.
    ///
    /// The member must come from the member list of a Consul agent. A Tribune agent leaves
    /// Tribune's own gossip tags out of its list, so the result would always be `None`.
    pub fn cluster_for_consul_agents(&self) -> Option<&str> {
        if !self.tags.contains_key("tribune_serves") {
            return None;
        }
        // The tag's first word is the id of the cluster, or `none` if the server has no cluster.
        let tag = self.tags.get("cluster")?;
        tag.split(' ').next().filter(|id| *id != "none")
    }

    /// Whether agents treat this member as a server, which they decide by its `role` tag.
    pub fn is_server(&self) -> bool {
        self.tags.get("role").is_some_and(|role| role == "consul")
    }

    /// True if this is a server that agents call with TLS.
    pub fn offers_tls(&self) -> bool {
        self.tags.get("use_tls").is_some_and(|value| value == "1")
    }

    /// The Consul version that the member announces, such as `1.8.7` or `1.17.0+ent`.
    pub fn version(&self) -> &str {
        let build = self.tags.get("build").map_or("", String::as_str);
        build.split(':').next().unwrap_or_default()
    }

    pub fn gossip_address(&self) -> Option<SocketAddr> {
        Some(SocketAddr::new(self.addr.parse().ok()?, self.port))
    }

    pub fn raft_address(&self) -> Option<SocketAddr> {
        Some(SocketAddr::new(
            self.addr.parse().ok()?,
            self.tags.get("port")?.parse().ok()?,
        ))
    }
}

/// An operation on a gossip encryption key. `Use` makes it the key that agents encrypt with.
#[derive(Clone, Copy, Debug)]
pub(crate) enum KeyChange {
    Install,
    Use,
    Remove,
}

pub(crate) async fn get<T: DeserializeOwned>(client: &Client, path: &str) -> Result<T, Error> {
    decode(path, &body_of(client, path).await?)
}

async fn body_of(client: &Client, path: &str) -> Result<Bytes, Error> {
    despite_legacy_mode(|| client.get(path).timeout(ANSWER_TIME_MAX)).await
}

/// Repeats a request while Consul 1.8 refuses it because its access control is in "legacy mode", as
/// it is after a start or an election. That usually lasts a moment, but much longer on a server
/// that has missed a gossip message.
pub(crate) async fn despite_legacy_mode<T, R>(request: impl Fn() -> R) -> Result<T, Error>
where
    R: IntoFuture<Output = Result<T, Error>>,
{
    let began = Instant::now();
    loop {
        let refusal = match request().await {
            Err(Error::Status { status: 500, body }) if body.contains(LEGACY_MODE_REFUSAL) => body,
            result => return result,
        };
        if began.elapsed() >= LEGACY_MODE_WAIT_MAX {
            let body = format!("{refusal} {LEGACY_MODE_ADVICE}");
            return Err(Error::Status { status: 500, body });
        }
        sleep(LEGACY_MODE_PAUSE).await;
    }
}

pub(crate) fn decode<T: DeserializeOwned>(path: &str, body: &[u8]) -> Result<T, Error> {
    match serde_json::from_slice(body) {
        Ok(answer) => Ok(answer),
        Err(error) => Err(Error::Invalid(format!(
            "the answer of {path} has an unknown form: {error}"
        ))),
    }
}

/// Reads and decodes `path` like [`get`], but turns an error into a message for the operator.
pub(crate) async fn read<T: DeserializeOwned>(client: &Client, path: &str) -> Result<T, Failure> {
    get(client, path).await.map_err(failed(format!(
        "Cannot read {path} from {}",
        address(client)
    )))
}

/// Converts an error like [`failed`], and adds the required `permission` if the status is 403.
pub(crate) fn failed_without(what: &str, permission: &str) -> impl FnOnce(Error) -> Failure {
    move |error| match error.status() {
        Some(403) => Failure::text(format!("{what}: {error}. Your token needs {permission}")),
        _ => failed(what)(error),
    }
}

pub(crate) async fn members(client: &Client) -> Result<Vec<Member>, Failure> {
    let mut members: Vec<Member> = read(client, "/v1/agent/members").await?;
    members.order_by(|one, other| one.name.cmp(&other.name));
    Ok(members)
}

/// Checks by a consistent read that the cluster has a leader. Only a leader with a quorum answers
/// such a read, and only once it knows every committed entry.
pub(crate) async fn confirm_leader(client: &Client) -> Result<(), Error> {
    // Only the success of the read matters, not its result. Asking for a node named `-` keeps the
    // response small.
    client
        .get("/v1/catalog/node/-")
        .consistent()
        .await
        .map(drop)
}

/// Adds a harmless entry to Consul's Raft log: a check-and-set deletion that never matches, since
/// no key has the modify index 1.
pub(crate) async fn append_entry(client: &Client) -> Result<(), Failure> {
    let request = client.delete("/v1/kv/tribune-migrate").option("cas", 1);
    let answer = request.timeout(ANSWER_TIME_MAX).await;
    answer.map(drop).map_err(failed("Cannot write to Consul"))
}

/// Appends an entry, and waits until the server's applied index has advanced. Consul refuses to
/// take a snapshot while the last entry that it has applied is a change of its Raft membership.
///
/// An error is ignored, because the snapshot is usually possible anyway. If it is not, the caller's
/// request for it reports the reason.
pub(crate) async fn allow_snapshot(server: &Client) {
    let before = applied_index(server).await;
    if append_entry(server).await.is_err() || before.is_none() {
        return;
    }
    let progress = async {
        while applied_index(server).await == before {
            sleep(APPLY_PAUSE).await;
        }
    };
    let _ = timeout(APPLY_TIME_MAX, progress).await;
}

/// Returns the index of the last log entry that a server has applied, if the server tells it.
async fn applied_index(server: &Client) -> Option<u64> {
    let info: AgentInfo = get(server, "/v1/agent/self").await.ok()?;
    info.stats.raft.get("applied_index")?.parse().ok()
}

/// Returns the number of items in the JSON list at `path`.
pub(crate) async fn count(client: &Client, path: &str, is_stale: bool) -> Result<usize, Error> {
    let request = client.get(path).timeout(ANSWER_TIME_MAX);
    let body = if is_stale {
        request.option("stale", "").await
    } else {
        request.await
    };
    let list: Option<Vec<IgnoredAny>> = decode(path, &body?)?;
    Ok(list.map_or(0, |list| list.len()))
}

/// Returns the keys of the LAN gossip pool. The key that most agents encrypt with comes first.
pub(crate) async fn gossip_keys(client: &Client) -> Result<Vec<String>, Failure> {
    let answer = keyring(client, "GET", &Value::Null).await;
    let pools = answer.map_err(failed("Cannot list the gossip keys"))?;
    let pools = tribune_cli_base::decode::keyrings(&pools)
        .map_err(failed("The list of gossip keys is invalid"))?;
    let Some(pool) = pools.into_iter().find(|pool| !pool.wan) else {
        return Err(Failure::text("The list of gossip keys lacks the LAN pool"));
    };
    let mut keys: Vec<_> = pool.keys.into_keys().collect();
    keys.order_by_key(|key| std::cmp::Reverse(pool.primary_keys.get(key)));
    Ok(keys)
}

/// Works like [`gossip_keys`], but returns no keys if gossip is not encrypted.
pub(crate) async fn gossip_keys_if_encrypted(client: &Client) -> Result<Vec<String>, Failure> {
    let info: AgentInfo = read(client, "/v1/agent/self").await?;
    if info.stats.is_gossip_encrypted() {
        gossip_keys(client).await
    } else {
        Ok(Vec::new())
    }
}

pub(crate) async fn change_key(
    client: &Client,
    change: KeyChange,
    key: &str,
) -> Result<(), Failure> {
    let error_context = "Cannot change the gossip keys of Consul's servers";
    let method = match change {
        KeyChange::Install => "POST",
        KeyChange::Use => "PUT",
        KeyChange::Remove => "DELETE",
    };
    let body =
        serde_json::to_value(KeyringChange { key: key.into() }).map_err(failed(error_context))?;
    keyring(client, method, &body)
        .await
        .map(drop)
        .map_err(failed(error_context))
}

/// Sends a keyring request, and retries it after a 500. The agent asks all members by gossip, and
/// fails if one reply happens to get lost. Every keyring operation is safe to repeat.
async fn keyring(client: &Client, method: &'static str, body: &Value) -> Result<Value, Error> {
    // When listing the gossip keys, leave out the WAN pool. It may still list servers that the
    // migration has stopped as alive, and the request would fail because those servers do not
    // reply. Only the `GET` request accepts `local-only`.
    let mut params = Vec::new();
    if method == "GET" {
        params.push(("local-only", "true"));
    }
    let route = "/v1/operator/keyring";
    let name_suffix = "";
    let mut attempts = 1;
    loop {
        match raw::send_with(client, method, (route, name_suffix), &params, body).await {
            Err(error) if error.status() == Some(500) && attempts < KEYRING_ATTEMPTS_MAX => {
                attempts += 1;
            }
            answer => return answer,
        }
    }
}

/// Downloads a snapshot of a Consul server's own state. This also works without a leader.
///
/// Never ask Consul for its leader's state instead. A snapshot that one server passes on from
/// another is sometimes cut short, although the response has the status 200.
pub(crate) async fn own_snapshot(server: &Client) -> Result<Bytes, Failure> {
    download_snapshot(server, &[("stale", "")]).await
}

/// Downloads a snapshot with the query parameters `params`. For Consul, use [`own_snapshot`].
pub(crate) async fn download_snapshot(
    client: &Client,
    params: &[(&'static str, &str)],
) -> Result<Bytes, Failure> {
    let error_context = || format!("Cannot save a snapshot from {}", address(client));
    let mut download = raw::stream(client, "/v1/snapshot", params)
        .await
        .map_err(failed(error_context()))?;
    let mut archive = Vec::new();
    loop {
        let next = timeout(SILENCE_MAX, download.next())
            .await
            .map_err(failed(error_context()))?;
        let Some(part) = next.map_err(failed(error_context()))? else {
            return Ok(archive.into());
        };
        archive.extend_from_slice(&part);
        if archive.len() as u64 > tribune_state::backup::RESTORE_BYTES_MAX {
            return Err(Failure::text(format!(
                "{}: it is too large for a restore",
                error_context()
            )));
        }
    }
}

pub(crate) fn address(client: &Client) -> &str {
    match raw::config(client).address.as_str() {
        "" => tribune_client::ADDRESS_DEFAULT,
        address => address,
    }
}

/// Returns a new client whose configuration is a copy of that of `client`, modified by `change`.
pub(crate) fn changed(client: &Client, change: impl FnOnce(&mut Config)) -> Result<Client, Error> {
    let mut config = raw::config(client).clone();
    change(&mut config);
    Client::new(config)
}

#[cfg(test)]
mod tests {
    use std::io::{BufRead as _, BufReader, Write as _};
    use std::net::TcpListener;

    use serde_json::json;

    use super::*;
    use crate::testing::{agent, client};

    #[tokio::test]
    async fn the_gossip_keys_are_listed_without_asking_the_wan_pool() {
        let pool = json!({ "Keys": { "a": 3, "b": 3 }, "PrimaryKeys": { "b": 3 } });
        let consul = client(agent(
            json!({ "/v1/operator/keyring?local-only=true": [pool] }),
        ));
        assert_eq!(gossip_keys(&consul).await.ok().unwrap(), ["b", "a"]);
    }

    /// Starts an agent that sends these statuses and bodies in turn, whatever the requests are.
    fn answering_in_turn(answers: Vec<(u16, &'static str)>) -> Client {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let consul = client(listener.local_addr().unwrap());
        std::thread::spawn(move || {
            for (status, body) in answers {
                let (mut stream, _) = listener.accept().unwrap();
                let lines = BufReader::new(&stream).lines().map_while(Result::ok);
                lines.take_while(|line| !line.is_empty()).for_each(drop);
                let head = format!("HTTP/1.1 {status} -\r\nConnection: close");
                write!(stream, "{head}\r\n\r\n{body}").unwrap();
            }
        });
        consul
    }

    #[tokio::test]
    async fn a_snapshot_is_not_passed_on_from_the_leader() {
        let answers = json!({ "/v1/snapshot": "the leader's", "/v1/snapshot?stale=": "its own" });
        let archive = own_snapshot(&client(agent(answers))).await.ok().unwrap();
        assert_eq!(archive, r#""its own""#);
    }

    #[tokio::test]
    async fn a_snapshot_waits_until_a_follower_has_applied_the_appended_entry() {
        let behind = (200, r#"{"Stats": {"raft": {"applied_index": "7"}}}"#);
        let current = (200, r#"{"Stats": {"raft": {"applied_index": "8"}}}"#);
        let appended = (200, "false");
        let archive = (200, "archive");
        let follower = answering_in_turn(vec![behind, appended, behind, current, archive]);
        allow_snapshot(&follower).await;
        assert_eq!(own_snapshot(&follower).await.ok().unwrap(), "archive");
    }

    #[tokio::test]
    async fn a_request_waits_until_consul_has_left_its_legacy_mode() {
        let consul = answering_in_turn(vec![
            (500, "The ACL system is currently in legacy mode."),
            (200, "true"),
        ]);
        assert!(get::<bool>(&consul, "/v1/acl/token/self").await.unwrap());
    }

    /// Sends a request to a server that leaves its legacy mode after this many seconds.
    async fn request_with_legacy_mode_for(seconds: u64) -> Result<(), Error> {
        let end = Instant::now() + Duration::from_secs(seconds);
        let refusal = Error::refusal(500, b"The ACL system is currently in legacy mode.");
        let request = || async {
            if Instant::now() < end {
                return Err(refusal.clone());
            }
            Ok(())
        };
        despite_legacy_mode(request).await
    }

    #[tokio::test(start_paused = true)]
    async fn a_long_legacy_mode_is_reported_with_advice() {
        request_with_legacy_mode_for(25).await.unwrap();
        let error = request_with_legacy_mode_for(50).await.unwrap_err();
        assert!(
            error.to_string().contains("legacy mode. Try again"),
            "{error}"
        );
    }

    #[tokio::test]
    async fn a_list_without_the_lan_pool_does_not_mean_that_there_are_no_keys() {
        let consul = client(agent(json!({ "/v1/operator/keyring?local-only=true": [] })));
        assert!(gossip_keys(&consul).await.is_err());
    }
}
