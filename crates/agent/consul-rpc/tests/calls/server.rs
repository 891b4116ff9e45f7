//! A real server that keeps its data in memory, and calls to it without a connection.

use std::net::TcpListener;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt as _;
use serde::{Serialize, Serializer};
use serde_json::Value;
use tokio::runtime::Handle;
use tokio::sync::{mpsc, watch};
use tribune_auth::agent_tokens::AgentAccess;
use tribune_auth::login::Logins;
use tribune_cluster::{Cluster as _, Consistency};
use tribune_config::RuntimeConfig;
use tribune_consul_rpc::{Peer, Request};
use tribune_consul_wire::msgpack::CodecError;
use tribune_consul_wire::msgpack::scan::{Head, read_head};
use tribune_consul_wire::{Reply, RpcError, msgpack};
use tribune_http_api::api::lifecycle::{Lifecycle, LongWork};
use tribune_http_api::api::parts::{AgentParts, Membership, Monitoring, Security};
use tribune_http_api::{Api, Call};
use tribune_http_endpoints::ROUTES;
use tribune_log::Log;
use tribune_membership::{LanPool, self_registration};
use tribune_metrics::Registry;
use tribune_pki::Purpose;
use tribune_pki::built_in::{self, Lifetimes};
use tribune_server::mesh::{MeshSettings, MeshState};
use tribune_server::{
    CallSettings, Identity, NewCluster, RpcConfig, Server, ServerConfig, ServerControl,
};
use tribune_state::Caller;
use tribune_state::level::LEVEL_MAX;
use tribune_telemetry::Telemetry;

/// The management token of [`TestServer::with_acl`].
pub const ROOT_TOKEN: &str = "5c1d9e1e-6f0a-4b58-9c53-2f6f1b0e7a11";

/// The only server of `dc1`, with the node name `node1`. It stops when it is dropped.
pub struct TestServer {
    pub api: Arc<Api>,
    pub server: Server,
    control: Option<ServerControl>,
}

impl TestServer {
    /// `hcl` is added to the configuration of `-dev`.
    pub async fn start(hcl: &str) -> TestServer {
        // One log for all: it has a thread of its own.
        static LOG: OnceLock<Log> = OnceLock::new();
        let config = tribune_fixtures::config(&format!("ports {{ serf_lan = -1 }}\n{hcl}"));
        let identity = Identity::fresh(None);
        let registry = Registry::new();
        let access = Arc::new(AgentAccess::open(&config).unwrap());
        let pool = Arc::new(LanPool::start(&config, &identity, None).unwrap());
        let log = LOG.get_or_init(|| Log::open(&config.log).unwrap()).clone();
        let telemetry = Telemetry::new(registry.clone(), &config.telemetry, "machine");
        let parts = AgentParts {
            membership: Membership::new(identity.node_id.to_string(), pool, Arc::default()),
            security: Security {
                access: access.clone(),
                ..Security::default()
            },
            monitoring: Monitoring::new(log, telemetry),
            lifecycle: Lifecycle::new(mpsc::channel(1).0),
            long_work: LongWork(Handle::current()),
        };
        let settings = server_config(&config, identity, &access, registry);
        let (server, control) = tribune_server::start(settings, None).unwrap();
        server.set_authenticator(Logins::new(&config.node.datacenter));
        server.await_writable().await.unwrap();
        while server.view().system().level < LEVEL_MAX {
            tokio::task::yield_now().await;
        }
        let api = Arc::new(Api::new(
            ROUTES,
            config,
            Arc::new(server.clone()),
            None,
            parts,
        ));
        TestServer {
            api,
            server,
            control: Some(control),
        }
    }

    /// With access control that denies by default. The server's own default token is
    /// [`ROOT_TOKEN`], so a test notices if a call without a token gets it.
    pub async fn with_acl() -> TestServer {
        let tokens = format!(r#"initial_management = "{ROOT_TOKEN}" default = "{ROOT_TOKEN}""#);
        let hcl =
            format!(r#"acl {{ enabled = true default_policy = "deny" tokens {{ {tokens} }} }}"#);
        let test = TestServer::start(&hcl).await;
        while test
            .server
            .permissions(Caller::from(ROOT_TOKEN), Consistency::Default)
            .await
            .is_err()
        {
            tokio::task::yield_now().await;
        }
        test
    }

    /// Calls a method. The arguments are usually `&json!({..})`.
    pub async fn call(&self, method: &str, arguments: &impl Serialize) -> Result<Value, RpcError> {
        self.call_encoded(method, arguments)
            .await
            .map(|reply| to_json(&mut &reply[..]))
    }

    /// The same with the bytes of the reply, for `msgpack::decode`.
    pub async fn call_encoded(
        &self,
        method: &str,
        arguments: &impl Serialize,
    ) -> Result<Vec<u8>, RpcError> {
        self.reply(method, arguments)
            .await
            .map(|reply| [&reply.start[..], &reply.rest].concat())
    }

    /// The same with the reply as the port gets it.
    pub async fn reply(&self, method: &str, arguments: &impl Serialize) -> Result<Reply, RpcError> {
        let address = ([127, 0, 0, 4], 40_000).into();
        let peer = Arc::new(Peer {
            address,
            purpose: Purpose::Requests,
        });
        let arguments = msgpack::encode(arguments).unwrap();
        let request = Request::new(method, arguments, &peer)?;
        request.answer(self.api.clone(), &peer).await
    }

    /// Sends a request such as `PUT /v1/kv/a` with the server's default token. It must succeed.
    /// Returns the JSON of the response, or null.
    pub async fn http(&self, request: &str, body: &str) -> Value {
        let (method, target) = request.split_once(' ').unwrap();
        let (path, query) = target.split_once('?').unwrap_or((target, ""));
        let call = Call::in_process(method.parse().unwrap(), query, Bytes::from(body.to_owned()));
        let reply = tribune_http_api::answer(&self.api, path, call).await;
        assert!(
            reply.status.is_success(),
            "{request}: {}",
            String::from_utf8_lossy(&reply.body)
        );
        serde_json::from_slice(&reply.body).unwrap_or_default()
    }
}

impl Drop for TestServer {
    fn drop(&mut self) {
        // The first poll tells the threads to end.
        drop(
            self.control
                .take()
                .map(|control| control.stop().now_or_never()),
        );
    }
}

fn server_config(
    config: &RuntimeConfig,
    identity: Identity,
    access: &AgentAccess,
    metrics: Registry,
) -> ServerConfig {
    let lifetimes = Lifetimes {
        root: config.ca.root_ttl,
        leaf: config.ca.leaf_ttl,
    };
    let mesh = MeshState::new(MeshSettings {
        is_enabled: config.security.connect_enabled,
        denies_by_default: config.security.acl_enabled
            && config.security.acl_default_policy == "deny",
        datacenter: config.node.datacenter.clone(),
        domain: config.dns.domain.clone(),
        lifetimes,
    });
    let cluster_id = identity.node_id;
    let root = built_in::new_root(cluster_id, config.ca.root_ttl).unwrap();
    ServerConfig {
        calls: CallSettings {
            mesh: mesh.into(),
            lifetimes,
            ..CallSettings::default()
        },
        own: self_registration::own_registration(config, &identity),
        identity,
        rpc_address: "127.0.0.1:8300".into(),
        rpc: RpcConfig {
            listener: TcpListener::bind("127.0.0.1:0").unwrap(),
            members: watch::channel(Default::default()).1,
            knows_pool: watch::channel(false).1,
            datacenter: config.node.datacenter.clone(),
            access: tribune_fixtures::pool::access_with_old(&[]),
        },
        bootstrap_expect: 1,
        joins: false,
        remembered_cluster: None,
        raft_multiplier: 1,
        acl: access.resolver.clone(),
        new_cluster: NewCluster {
            first: Some((cluster_id, root)),
            ..NewCluster::default()
        },
        snapshot_entries: u64::MAX,
        leader_wait: Duration::from_secs(7),
        metrics,
        runtime: Handle::current(),
    }
}

/// Values one after the other, wrapped in a string. Configuration entries travel like this: first
/// their kind, and then the struct.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Packed(Vec<u8>);

impl Packed {
    pub fn push<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<(), CodecError> {
        msgpack::append(&mut self.0, value)
    }
}

impl Serialize for Packed {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_bytes(&self.0)
    }
}

/// Reads one value as it is on the wire. Bytes that are not UTF-8 become U+FFFD.
pub fn to_json(input: &mut &[u8]) -> Value {
    match read_head(input).unwrap() {
        Head::Nil => Value::Null,
        Head::Bool(flag) => flag.into(),
        Head::Unsigned(number) => number.into(),
        Head::Signed(number) => number.into(),
        Head::Float(number) => number.into(),
        Head::Bytes(length) => String::from_utf8_lossy(input.split_off(..length).unwrap()).into(),
        Head::Array(items) => (0..items).map(|_| to_json(input)).collect(),
        Head::Map(pairs) => {
            let pair = |_| (to_json(input).as_str().unwrap().to_owned(), to_json(input));
            Value::Object((0..pairs).map(pair).collect())
        }
    }
}
