//! Reads the instances that a proxy calls, in this datacenter or another one. For sidecars and
//! gateways it also reads the service behind them, whose health decides who gets calls.
//!
//! `read` picks the datacenter (`Origin`), asks its catalog or runs a prepared query there, and
//! returns the result with a task that completes when the next read is due.
//!
//! A client agent that restarts normally leaves the cluster, which removes its node and instances
//! from the catalog, although the instances keep running. So when a service has no healthy instance
//! left, the result lists its *departed nodes*, whose instances the proxy keeps using for a while.

use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep};
use tribune_api::decode::shared;
use tribune_base::task::{Task, boxed};
use tribune_client_agent::federation::or_anonymous;
use tribune_cluster::server_call::{CallOutcome, ServerCall};
use tribune_cluster::shared_answer::{Rows, SharedAnswer};
use tribune_cluster::{ClusterError, Consistency, Read};
use tribune_mesh_control_core::endpoints::{Endpoints, ServiceBehindProxies, has_proxies};
use tribune_mesh_control_core::{Reading, TokenObstacle};
use tribune_mesh_model::plan::{Source, SourceKind};
use tribune_mesh_model::stream::Instances;
use tribune_state::acl::{Access, Resource};
use tribune_state::catalog::{CatalogBody, CatalogQuery, Instance, ServiceRead};
use tribune_state::codec::encode_query;
use tribune_state::filter::{Filter, FilterError, INSTANCE};
use tribune_state::ids::is_same_datacenter;
use tribune_state::prepared_query::execute::{Execute, Execution};
use tribune_state::{Body, Caller, NodeName, Permissions, Query, query};

use crate::absence_waits::WaitKey;
use crate::control::{REFUSAL_PAUSE, RETRY_PAUSE};
use crate::topics::Watched;
use crate::{ControlError, MeshControl};

/// A prepared query is run again after this time.
const QUERY_INTERVAL: Duration = Duration::from_secs(5);
/// After encoding a service's instances for a proxy, the agent waits this many times as long as the
/// encoding took before it reads them again. This limits the CPU time that a large, busy service
/// costs.
const PAUSE_FACTOR: u32 = 20;
/// The upper limit of the pause between an update and the next read.
const PAUSE_MAX: Duration = Duration::from_secs(1);
/// When a service loses its last healthy instance, the agent checks at most this many of the
/// service's former nodes. A node that has left the catalog may only be restarting its agent, so
/// the proxy keeps using the instances there for a while. A few such nodes are enough to keep the
/// service reachable.
const LOOKUPS_MAX: usize = 16;

/// The result of looking up a service or running a prepared query.
struct Found {
    service: String,
    /// The instances, sidecars or gateways that the proxy connects to.
    endpoints: Vec<Instance>,
    /// The instances of the service that the sidecars or gateways in `endpoints` forward to. `None`
    /// if no endpoint is a proxy.
    behind_proxies: Option<ServiceBehindProxies>,
    /// Set if `endpoints` is empty because the token may not read the instances.
    hidden_by: Option<TokenObstacle>,
    /// The nodes that recently ran an instance and are now missing from the catalog. Their
    /// instances may still be running, so the proxy can use them as a last resort. This is filled
    /// only if the service has no healthy instance left.
    departed_nodes: Vec<String>,
    /// Completes when the instances should be read again.
    change: Task,
}

/// An answer of the catalog, and a task that completes when the answer may have changed.
struct Listing {
    rows: Rows<Vec<Instance>>,
    change: Task,
}

/// Access to the servers of the datacenter from which a service's instances are read. This may be
/// the agent's own datacenter or a remote one.
struct Origin {
    /// A `MeshControl` whose requests go to the datacenter from which the instances are read.
    control: MeshControl,
    /// Empty for the agent's own datacenter.
    datacenter: String,
    /// The ACL token for reading the instances, which must be valid in their datacenter.
    caller: Caller,
    /// What `caller` may do in another datacenter. `None` in the agent's own datacenter.
    remote_access: Option<RemoteAccess>,
}

struct RemoteAccess {
    permissions: Permissions,
    /// True if the datacenter does not know the proxy's token, so that the anonymous one is used.
    is_token_unknown: bool,
}

/// Reads the instances of the service or prepared query that `source` names.
///
/// `earlier_nodes` remembers between calls which nodes ran the instances, so that a later call can
/// tell which of them have left the catalog.
pub(crate) async fn read(
    control: &MeshControl,
    caller: &Caller,
    source: &Source,
    earlier_nodes: &mut Vec<NodeName>,
) -> Result<Watched, ControlError> {
    let origin = Origin::of(control, caller, &source.datacenter).await?;
    let found = match source.kind {
        SourceKind::PreparedQuery => origin.run_prepared_query(source, control, caller).await?,
        _ => origin.find_in_catalog(source, earlier_nodes).await?,
    };
    let Found {
        service,
        endpoints,
        behind_proxies,
        hidden_by,
        departed_nodes,
        change,
    } = found;

    let began = Instant::now();
    let Endpoints { rows, rank } = Endpoints::new(&endpoints, behind_proxies, source.only_passing);
    let rows_json = shared::health_rows_to_json(&rows).map_err(ControlError::failed)?;
    let pause = (began.elapsed() * PAUSE_FACTOR).min(PAUSE_MAX);
    // Remember which nodes run the instances, so that the next call can tell the proxy which of
    // them have left the catalog. The old list is replaced, so each departure is reported only
    // once.
    *earlier_nodes = endpoints
        .iter()
        .take(LOOKUPS_MAX)
        .map(|instance| instance.node.node.clone())
        .collect();
    let instances = Instances {
        source: source.clone(),
        service,
        rows: rows_json,
        left: departed_nodes,
    };
    let has_leader = origin.has_leader();
    let next_read_due = boxed(async move {
        sleep(pause).await;
        tokio::select! {
            () = change => {}
            () = origin.leader_change(has_leader) => {}
            // If the ACL token may not read any of the instances, poll until it may. A blocking
            // query would not wake when the token's permissions change.
            () = sleep(REFUSAL_PAUSE), if hidden_by.is_some() => {}
        }
    });
    Ok(Watched::new(
        Reading::Instances {
            instances,
            hidden_by,
            rank,
            has_leader,
        },
        next_read_due,
    ))
}

impl Origin {
    /// Prepares reads from `datacenter`. An empty name stands for the agent's own datacenter.
    async fn of(
        control: &MeshControl,
        caller: &Caller,
        datacenter: &str,
    ) -> Result<Origin, ControlError> {
        if datacenter.is_empty()
            || is_same_datacenter(datacenter, &control.settings.facts.datacenter)
        {
            return Ok(Origin {
                control: control.clone(),
                datacenter: String::new(),
                caller: caller.clone(),
                remote_access: None,
            });
        }
        let federation = control
            .federation
            .as_ref()
            .ok_or(ClusterError::NoPathToDatacenter)?;
        let cluster = match federation.cluster(datacenter).await {
            Ok(cluster) => cluster,
            Err(error) => {
                let conflicts = federation.name_conflicts().await;
                let conflict = conflicts
                    .iter()
                    .find(|conflict| conflict.is_about(datacenter));
                return Err(conflict.map_or(error.into(), ControlError::failed));
            }
        };
        let remote = &MeshControl {
            cluster,
            ..control.clone()
        };
        // A token that is local to this datacenter is unknown in the other one, so fall back to the
        // anonymous token.
        let if_known = |caller: Caller| async move {
            let permissions = remote.permissions(&caller).await?;
            Ok((caller, permissions))
        };
        let (remote_caller, permissions) = or_anonymous(caller, if_known).await?;
        let access = RemoteAccess {
            permissions,
            is_token_unknown: remote_caller != *caller,
        };
        Ok(Origin {
            control: remote.clone(),
            datacenter: datacenter.to_owned(),
            caller: remote_caller,
            remote_access: Some(access),
        })
    }

    fn is_remote(&self) -> bool {
        self.remote_access.is_some()
    }

    /// Returns why the token is to blame for an empty list of the instances of `service`, or `None`
    /// if there really are none. `is_filtered` is true if the servers say that they left some out.
    fn token_obstacle(&self, service: &str, is_filtered: bool) -> Option<TokenObstacle> {
        let Some(access) = &self.remote_access else {
            return is_filtered.then_some(TokenObstacle::LacksPermission);
        };
        // The servers do not tell an anonymous caller that they have left rows out.
        let may_read = access.permissions.allows(Resource::Service.read(service))
            && access.permissions.allows_any(Resource::Node, Access::Read);
        if may_read && !is_filtered {
            None
        } else if access.is_token_unknown {
            Some(TokenObstacle::UnknownThere)
        } else {
            Some(TokenObstacle::LacksPermission)
        }
    }

    fn has_leader(&self) -> bool {
        self.control.cluster.contact().known_leader
    }

    /// Waits until a remote datacenter loses or regains its leader. For the agent's own datacenter,
    /// this never returns.
    async fn leader_change(&self, had_leader: bool) {
        if !self.is_remote() {
            return pending().await;
        }
        while self.has_leader() == had_leader {
            sleep(RETRY_PAUSE).await;
        }
    }

    /// Reads the instances of the service that `source` names from the catalog.
    async fn find_in_catalog(
        &self,
        source: &Source,
        earlier_nodes: &[NodeName],
    ) -> Result<Found, ControlError> {
        let is_mesh = source.kind == SourceKind::Mesh;
        let wanted = ServiceRead {
            service: source.name.as_str().into(),
            tags: Vec::new(),
            passing: source.only_passing,
            connect: is_mesh,
        };
        let filter = source
            .catalog_filter()
            .map(|text| Filter::new(&text, &INSTANCE));
        let filter = filter.transpose().map_err(ControlError::failed)?;
        let Listing { rows, mut change } = self.ask_catalog(wanted, filter.clone()).await?;
        let hidden_by = if rows.is_empty() {
            self.token_obstacle(&source.name, rows.shared().answer().is_filtered)
        } else {
            None
        };
        let mut departed_nodes = Vec::new();
        if hidden_by.is_none() && rows.iter().all(Instance::is_failing) {
            departed_nodes = self.departed_nodes(earlier_nodes).await;
        }
        let mut behind_proxies = None;
        if is_mesh && has_proxies(&rows) {
            let service = self.ask_for_service(&source.name).await?;
            let is_filtered = service.rows.shared().answer().is_filtered;
            behind_proxies = ServiceBehindProxies::new(&service.rows, is_filtered, filter.as_ref());
            change = first_of(change, service.change);
        }
        Ok(Found {
            service: source.name.clone(),
            endpoints: rows.to_vec(),
            behind_proxies,
            hidden_by,
            departed_nodes,
            change,
        })
    }

    /// Reads all instances of the service itself, as opposed to its proxies, whatever their health.
    async fn ask_for_service(&self, name: &str) -> Result<Listing, ControlError> {
        let wanted = ServiceRead {
            service: name.into(),
            ..ServiceRead::default()
        };
        let filter = None;
        self.ask_catalog(wanted, filter).await
    }

    async fn ask_catalog(
        &self,
        wanted: ServiceRead,
        filter: Option<Filter>,
    ) -> Result<Listing, ControlError> {
        let Origin {
            control, caller, ..
        } = self;
        let typed = query::instances(wanted);
        let query = Query::Catalog(CatalogQuery {
            filter,
            ..typed.query.into()
        });
        let mut answer = control
            .cluster
            .ask(query.clone(), Read::stale(caller))
            .await?;
        if matches!(answer.answer().body, Body::Catalog(CatalogBody::TooCostly)) {
            return Err(ControlError::failed(FilterError::TooCostly));
        }
        if self.is_remote() && control.settings.uses_wan_addresses {
            answer = answer.with_wan_addresses();
        }
        let rows = Rows::of(answer, typed.rows)?;
        let change = if rows.is_empty() {
            self.first_instance(query, rows.shared().clone())
        } else {
            control.change(caller, query, rows.shared())
        };
        Ok(Listing { rows, change })
    }

    /// Returns a task that completes when `query`, whose answer `known` is empty, may have found an
    /// instance.
    fn first_instance(&self, query: Query, known: Arc<SharedAnswer>) -> Task {
        let control = self.control.clone();
        let caller = self.caller.clone();
        let key = WaitKey {
            datacenter: self.datacenter.clone(),
            query: encode_query(&query, &caller).to_vec(),
            is_filtered: known.answer().is_filtered,
        };
        boxed(async move {
            let ask = |last: &Arc<SharedAnswer>| control.next_answer(&caller, query.clone(), last);
            control.memory.absence_waits.wait(key, known, ask).await;
        })
    }

    /// Returns the given nodes that the catalog no longer has.
    async fn departed_nodes(&self, nodes: &[NodeName]) -> Vec<String> {
        let mut departed = Vec::new();
        for node in nodes {
            let row = self
                .control
                .read(&self.caller, query::node(node.clone()))
                .await;
            if row.is_ok_and(|row| row.is_none()) {
                departed.push(node.to_string());
            }
        }
        departed
    }

    /// Runs the prepared query that `source` names, and returns the instances that it finds.
    ///
    /// The query may fail over to another datacenter. To read the service behind its sidecars or
    /// gateways there, this needs `home` and `home_caller`: the handle and the ACL token for the
    /// agent's own datacenter.
    async fn run_prepared_query(
        &self,
        source: &Source,
        home: &MeshControl,
        home_caller: &Caller,
    ) -> Result<Found, ControlError> {
        let settings = &self.control.settings;
        let request = Execute {
            name: source.name.clone(),
            near: String::new(),
            agent: settings.node.as_str().into(),
            agent_datacenter: settings.facts.datacenter.clone(),
            uses_wan_addresses: settings.uses_wan_addresses,
            client: None,
            limit: 0,
            connect: true,
        };
        let cluster = &self.control.cluster;
        let call = ServerCall::ExecuteForProxy(request.clone().into());
        let outcome = match cluster.call(call, self.caller.clone()).await {
            // Servers of older Tribune versions do not know `ExecuteForProxy`, so fall back to
            // `ExecuteForWatch`. That call decides on a failover by the health of the proxies only,
            // and ignores the health of the service behind them.
            Err(ClusterError::UnknownRequest) => {
                let call = ServerCall::ExecuteForWatch(request.into(), Consistency::Stale);
                cluster.call(call, self.caller.clone()).await?
            }
            outcome => outcome?,
        };
        let CallOutcome::ExecutedForWatch(result) = outcome else {
            return Err(ClusterError::UnknownRequest.into());
        };
        let (execution, _) = result.map_err(ControlError::failed)?;
        let behind_proxies = service_of_query(home, home_caller, &execution).await;
        Ok(Found {
            service: execution.service,
            endpoints: execution.instances,
            behind_proxies,
            hidden_by: None,
            departed_nodes: Vec::new(),
            change: boxed(sleep(QUERY_INTERVAL)),
        })
    }
}

/// If a prepared query has found sidecars or gateways, reads the instances of the service that they
/// forward to.
///
/// Returns `None` if the caller's token may not read all of those instances. This can happen
/// because a prepared query may have its own token, with more permissions. With a partial list,
/// some sidecars would wrongly appear to have no service behind them.
async fn service_of_query(
    control: &MeshControl,
    caller: &Caller,
    execution: &Execution,
) -> Option<ServiceBehindProxies> {
    if !has_proxies(&execution.instances) {
        return None;
    }
    let origin = Origin::of(control, caller, &execution.datacenter)
        .await
        .ok()?;
    let Listing { rows, .. } = origin.ask_for_service(&execution.service).await.ok()?;
    if rows.shared().answer().is_filtered {
        return None;
    }
    // The list is complete: neither ACLs nor a filter expression have removed instances.
    let is_filtered = false;
    let filter = None;
    ServiceBehindProxies::new(&rows, is_filtered, filter)
}

/// Returns a task that completes as soon as either task does.
fn first_of(one: Task, other: Task) -> Task {
    boxed(async {
        tokio::select! {
            () = one => {}
            () = other => {}
        }
    })
}
