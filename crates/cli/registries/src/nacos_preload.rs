//! `nacos preload`: copies the instances of a running Nacos server to Tribune, through the HTTP API
//! of Nacos 1 on both sides.

use std::cell::RefCell;
use std::collections::{BTreeMap, HashMap, HashSet};

use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use hyper::{Method, StatusCode};
use serde::{Deserialize, Serialize};
use tribune_cli_base::{Command, Console, Failure, Flag, Parsed, Run};
use tribune_client::outside::query;
use tribune_nacos::CHECK_KEY;
use tribune_nacos::names::{DEFAULT_GROUP, DEFAULT_NAMESPACE};

use crate::preload::{
    self, CA_FLAG, COPY_KEY, Copier, Defaults, LEASE_MIN_S, ONCE_FLAG, REQUESTS_AT_ONCE_MAX,
    Servers, TOKEN_FLAG,
};
use crate::server::{Call, Server, ServerError};

pub const COMMAND: Command = Command {
    name: "nacos preload",
    synopsis: "Copies the instances of a Nacos server to Tribune",
    arguments: "[options]",
    help: "
Registers the instances of a running Nacos server with Tribune, and keeps the
copies up to date until you stop it. Applications that have moved to Tribune
then still find those that have not. Persistent instances stay afterwards.

    $ {program} nacos preload -from=http://nacos.example:8848
    $ {program} nacos preload -from=http://admin@nacos.example:8848 \\
        -namespace-id=dev -namespace-id=prod
",
    flags: &[
        Flag::text(
            "from",
            "URL of the Nacos server, with a user if it needs a login. The password can be in \
             NACOS_PASSWORD.",
        ),
        Flag::text(
            "to",
            "URLs of Tribune's agents, separated by commas. The default is http://127.0.0.1:8848.",
        ),
        Flag::list(
            "namespace-id",
            "ID of a namespace to copy. The default is public.",
        ),
        Flag::list("group", "Group to copy. The default is DEFAULT_GROUP."),
        TOKEN_FLAG,
        CA_FLAG,
        ONCE_FLAG,
    ],
    run: Run::Flags(run),
    ..Command::LOCAL
};

const DEFAULTS: Defaults = Defaults {
    path: "/nacos",
    tribune_address: "127.0.0.1:8848",
    password_variable: "NACOS_PASSWORD",
};
const FORM: &str = "application/x-www-form-urlencoded";
/// The key in the metadata that sets the lease of an ephemeral instance, in milliseconds.
const LEASE_KEY: &str = "preserved.heart.beat.timeout";
const PAGE_SIZE: usize = 500;
const PAGES_MAX: usize = 1000;

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Login {
    access_token: String,
}

#[derive(Deserialize)]
struct ServiceNames {
    doms: Vec<String>,
}

#[derive(Deserialize)]
struct ServiceInfo {
    hosts: Vec<Host>,
}

#[derive(Deserialize)]
struct ServiceDetails {
    #[serde(default)]
    clusters: Vec<Cluster>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Cluster {
    name: String,
    health_checker: HealthChecker,
}

#[derive(Deserialize)]
struct HealthChecker {
    #[serde(rename = "type")]
    kind: String,
}

/// An instance. Serialized, it is also the description in a heartbeat.
#[derive(Clone, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Host {
    ip: String,
    port: u16,
    weight: f64,
    healthy: bool,
    ephemeral: bool,
    cluster_name: String,
    #[serde(default)]
    metadata: BTreeMap<String, String>,
}

#[derive(Clone)]
struct Instance {
    /// The parameters that name the instance's service.
    service_query: String,
    host: Host,
}

struct NacosCopier {
    servers: Servers,
    namespaces: Vec<String>,
    groups: Vec<String>,
    /// Each instance as it was last copied, by its id.
    copied: RefCell<HashMap<String, Instance>>,
}

fn run(console: &mut Console, flags: &Parsed) -> Result<(), Failure> {
    let list_or = |flag: &str, default: &str| match flags.list(flag) {
        [] => vec![default.to_owned()],
        names => names.to_vec(),
    };
    let copier = NacosCopier {
        servers: Servers::of(console, flags, &DEFAULTS)?,
        namespaces: list_or("namespace-id", DEFAULT_NAMESPACE),
        groups: list_or("group", DEFAULT_GROUP),
        copied: RefCell::default(),
    };
    preload::run(console, flags, copier)
}

impl Copier for NacosCopier {
    type Instance = Instance;

    async fn list(&self) -> Result<Vec<Instance>, ServerError> {
        let token = self.log_in().await?;
        let services = self.services(&self.servers.old, &token).await?;
        stream::iter(services)
            .map(|service_query| self.instances(&token, service_query))
            .buffered(REQUESTS_AT_ONCE_MAX)
            .try_concat()
            .await
    }

    async fn adopt_earlier_copies(&self) -> Result<(), ServerError> {
        let tribune = &self.servers.tribune;
        for service_query in self.services(tribune, &tribune.password).await? {
            for host in hosts(tribune, &tribune.password, &service_query).await? {
                if !host.ephemeral && host.metadata.contains_key(COPY_KEY) {
                    let service_query = service_query.clone();
                    let copy = Instance {
                        service_query,
                        host,
                    };
                    self.copied.borrow_mut().entry(copy.id()).or_insert(copy);
                }
            }
        }
        Ok(())
    }

    async fn copy(&self, instance: &Instance) -> Result<(), ServerError> {
        let Instance {
            service_query,
            host,
        } = instance;
        let id = instance.id();
        let form = instance.registration_form();
        let must_register = match self.copied.borrow().get(&id) {
            Some(earlier) => earlier.registration_form() != form,
            None => !host.ephemeral,
        };
        if must_register && !self.has_moved(instance).await? {
            self.write(Method::POST, "v1/ns/instance", form).await?;
        } else if host.ephemeral {
            // A heartbeat registers an unknown instance, and changes no other.
            let beat = serde_json::to_string(host).unwrap_or_default();
            let beat_form = format!("{service_query}&{}", query(&[("beat", &beat)]));
            self.write(Method::PUT, "v1/ns/instance/beat", beat_form)
                .await?;
        }
        self.copied.borrow_mut().insert(id, instance.clone());
        Ok(())
    }

    fn vanished(&self, listed: &[Instance]) -> Vec<Instance> {
        let ids: HashSet<String> = listed.iter().map(Instance::id).collect();
        let copied = self.copied.borrow();
        let vanished = copied.iter().filter(|(id, _)| !ids.contains(*id));
        vanished.map(|(_, copy)| copy.clone()).collect()
    }

    async fn remove(&self, instance: &Instance) -> Result<(), ServerError> {
        if !self.has_moved(instance).await? {
            let form = instance.registration_form();
            self.write(Method::DELETE, "v1/ns/instance", form).await?;
        }
        self.copied.borrow_mut().remove(&instance.id());
        Ok(())
    }
}

impl Host {
    fn id(&self) -> String {
        format!("{} {}", self.ip, self.port)
    }

    fn mark_as_copy(&mut self) {
        self.metadata.insert(COPY_KEY.to_owned(), true.to_string());
        if self.ephemeral {
            let lease_ms = LEASE_MIN_S * 1000;
            self.metadata
                .insert(LEASE_KEY.to_owned(), lease_ms.to_string());
        }
    }
}

impl Instance {
    fn id(&self) -> String {
        format!("{} {}", self.service_query, self.host.id())
    }

    fn registration_form(&self) -> String {
        let Instance {
            service_query,
            host,
        } = self;
        let metadata = serde_json::to_string(&host.metadata).unwrap_or_default();
        let fields = query(&[
            ("ip", &host.ip),
            ("port", &host.port.to_string()),
            ("weight", &host.weight.to_string()),
            ("healthy", &host.healthy.to_string()),
            ("clusterName", &host.cluster_name),
            ("ephemeral", &host.ephemeral.to_string()),
            ("metadata", &metadata),
        ]);
        format!("{service_query}&{fields}")
    }
}

impl NacosCopier {
    /// Returns an access token for the old server, which is empty if it needs no login.
    async fn log_in(&self) -> Result<String, ServerError> {
        let old = &self.servers.old;
        if old.password.is_empty() {
            return Ok(String::new());
        }
        let call = Call {
            method: Method::POST,
            path: "v1/auth/login".to_owned(),
            content_type: FORM,
            body: query(&[("username", &old.user), ("password", &old.password)]),
            ..Call::default()
        };
        let login: Login = old.json(call).await?;
        Ok(login.access_token)
    }

    /// Returns the parameters that name each service of the chosen namespaces and groups.
    async fn services(&self, server: &Server, token: &str) -> Result<Vec<String>, ServerError> {
        let mut services = Vec::new();
        for namespace in &self.namespaces {
            for group in &self.groups {
                for name in service_names(server, token, namespace, group).await? {
                    services.push(query(&[
                        ("namespaceId", namespace),
                        ("serviceName", &format!("{group}@@{name}")),
                    ]));
                }
            }
        }
        Ok(services)
    }

    /// Returns the clusters of a service whose instances the old server does not check.
    async fn unchecked_clusters(
        &self,
        token: &str,
        service_query: &str,
    ) -> Result<Vec<String>, ServerError> {
        let call = call_with_token(token, format!("v1/ns/service?{service_query}"));
        let clusters = match self.servers.old.json(call).await {
            Ok(ServiceDetails { clusters }) => clusters,
            // A server without this route has only the default check.
            Err(ServerError::Refused {
                status: StatusCode::NOT_IMPLEMENTED,
                ..
            }) => Vec::new(),
            Err(error) => return Err(error),
        };
        let unchecked = clusters
            .into_iter()
            .filter(|cluster| cluster.health_checker.kind == "NONE");
        Ok(unchecked.map(|cluster| cluster.name).collect())
    }

    /// Lists the instances of a service, apart from ephemeral ones that have stopped working.
    async fn instances(
        &self,
        token: &str,
        service_query: String,
    ) -> Result<Vec<Instance>, ServerError> {
        let mut hosts = hosts(&self.servers.old, token, &service_query).await?;
        hosts.retain(|host| host.healthy || !host.ephemeral);
        let unchecked_clusters = if hosts.iter().all(|host| host.ephemeral) {
            Vec::new()
        } else {
            self.unchecked_clusters(token, &service_query).await?
        };
        let copy = |mut host: Host| {
            if !host.ephemeral && unchecked_clusters.contains(&host.cluster_name) {
                host.metadata
                    .insert(CHECK_KEY.to_owned(), "none".to_owned());
            }
            host.mark_as_copy();
            let service_query = service_query.clone();
            Instance {
                service_query,
                host,
            }
        };
        Ok(hosts.into_iter().map(copy).collect())
    }

    /// True if the application has registered this instance with Tribune itself.
    async fn has_moved(&self, instance: &Instance) -> Result<bool, ServerError> {
        let tribune = &self.servers.tribune;
        let hosts = hosts(tribune, &tribune.password, &instance.service_query).await?;
        let id = instance.host.id();
        Ok(hosts
            .iter()
            .any(|host| host.id() == id && !host.metadata.contains_key(COPY_KEY)))
    }

    async fn write(&self, method: Method, path: &str, form: String) -> Result<(), ServerError> {
        let tribune = &self.servers.tribune;
        let call = Call {
            method,
            content_type: FORM,
            body: form,
            ..call_with_token(&tribune.password, path.to_owned())
        };
        tribune.send(call).await.map(drop)
    }
}

async fn service_names(
    server: &Server,
    token: &str,
    namespace: &str,
    group: &str,
) -> Result<Vec<String>, ServerError> {
    let mut names = Vec::new();
    for page in 1..=PAGES_MAX {
        let params = query(&[
            ("namespaceId", namespace),
            ("groupName", group),
            ("pageNo", &page.to_string()),
            ("pageSize", &PAGE_SIZE.to_string()),
        ]);
        let call = call_with_token(token, format!("v1/ns/service/list?{params}"));
        let ServiceNames { doms } = server.json(call).await?;
        let is_last_page = doms.len() < PAGE_SIZE;
        names.extend(doms);
        if is_last_page {
            break;
        }
    }
    Ok(names)
}

async fn hosts(
    server: &Server,
    token: &str,
    service_query: &str,
) -> Result<Vec<Host>, ServerError> {
    let call = call_with_token(token, format!("v1/ns/instance/list?{service_query}"));
    let ServiceInfo { hosts } = server.json(call).await?;
    Ok(hosts)
}

fn call_with_token(token: &str, path: String) -> Call {
    let authorization = match token {
        "" => String::new(),
        token => format!("Bearer {token}"),
    };
    Call {
        path,
        authorization,
        ..Call::default()
    }
}
