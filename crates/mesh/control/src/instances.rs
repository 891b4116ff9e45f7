//! Reads the instances that a proxy calls, in this datacenter or another one.

use std::time::Duration;

use tokio::time::{Instant, sleep};
use tribune_api::health::CheckServiceNode;
use tribune_base::task::{Task, boxed};
use tribune_client_agent::federation::or_anonymous;
use tribune_cluster::server_call::{CallOutcome, ServerCall};
use tribune_cluster::shared_answer::Rows;
use tribune_cluster::{ClusterError, Consistency, Read};
use tribune_mesh_control_core::Reading;
use tribune_mesh_model::plan::{Source, SourceKind};
use tribune_mesh_model::stream::Instances;
use tribune_state::catalog::{CatalogBody, CatalogQuery, Instance, ServiceRead};
use tribune_state::filter::{Filter, FilterError, INSTANCE};
use tribune_state::ids::is_same_datacenter;
use tribune_state::prepared_query::execute::Execute;
use tribune_state::{Body, Caller, NodeName, Query, query};

use crate::topics::Watched;
use crate::{ControlError, MeshControl};

/// A prepared query is run again after this time.
const QUERY_INTERVAL: Duration = Duration::from_secs(5);
/// After an update, the next waits this many times as long as it took, but at most for a second.
const PAUSE_FACTOR: u32 = 20;
/// One node that has left is enough to keep a service alive.
const LOOKUPS_MAX: usize = 16;

struct Found {
    service: String,
    instances: Vec<Instance>,
    is_hidden: bool,
    left: Vec<String>,
    change: Task,
}

/// The servers of the datacenter that has the instances.
struct Origin {
    control: MeshControl,
    caller: Caller,
    is_remote: bool,
}

/// `earlier_nodes` has some nodes of the last reading, and gets the ones of this.
pub(crate) async fn read(
    control: &MeshControl,
    caller: &Caller,
    source: &Source,
    earlier_nodes: &mut Vec<NodeName>,
) -> Result<Watched, ControlError> {
    let origin = Origin::of(control, caller, &source.datacenter).await?;
    let Found { service, instances, is_hidden, left, change } = match source.kind {
        SourceKind::PreparedQuery => origin.execute(source).await?,
        _ => origin.list(source, earlier_nodes).await?,
    };
    let began = Instant::now();
    let rows = Vec::from_iter(instances.iter().map(health_row));
    let rows = serde_json::to_string(&rows).map_err(ControlError::failed)?;
    let pause = (began.elapsed() * PAUSE_FACTOR).min(Duration::from_secs(1));
    *earlier_nodes =
        instances.iter().take(LOOKUPS_MAX).map(|instance| instance.node.node.clone()).collect();
    let instances = Instances { source: source.clone(), service, rows, left };
    let change = boxed(async move {
        sleep(pause).await;
        change.await;
    });
    Ok(Watched::new(Reading::Instances { instances, is_hidden }, change))
}

fn health_row(instance: &Instance) -> CheckServiceNode {
    CheckServiceNode {
        node: (&*instance.node).into(),
        service: (&*instance.service).into(),
        checks: instance.checks.iter().map(|check| (&**check).into()).collect(),
    }
}

impl Origin {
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
                caller: caller.clone(),
                is_remote: false,
            });
        }
        let federation = control.federation.as_ref().ok_or(ClusterError::NoPathToDatacenter)?;
        let cluster = match federation.cluster(datacenter).await {
            Ok(cluster) => cluster,
            Err(error) => {
                let conflicts = federation.name_conflicts().await;
                let conflict = conflicts.iter().find(|conflict| conflict.is_about(datacenter));
                return Err(conflict.map_or(error.into(), ControlError::failed));
            }
        };
        let remote = &MeshControl { cluster, ..control.clone() };
        // A local token means nothing there.
        let if_known = |caller: Caller| async move { remote.rights(&caller).await.map(|_| caller) };
        let caller = or_anonymous(caller, if_known).await?;
        Ok(Origin { control: remote.clone(), caller, is_remote: true })
    }

    async fn list(
        &self,
        source: &Source,
        earlier_nodes: &[NodeName],
    ) -> Result<Found, ControlError> {
        let Origin { control, caller, is_remote } = self;
        let typed = query::instances(ServiceRead {
            service: source.name.as_str().into(),
            tags: Vec::new(),
            passing: source.only_passing,
            connect: source.kind == SourceKind::Mesh,
        });
        let filter = source.catalog_filter().map(|text| Filter::new(&text, &INSTANCE));
        let filter = filter.transpose().map_err(ControlError::failed)?;
        let query = Query::Catalog(CatalogQuery { filter, ..typed.query.into() });
        let mut answer = control.cluster.ask(query.clone(), Read::stale(caller)).await?;
        if matches!(answer.answer().body, Body::Catalog(CatalogBody::TooCostly)) {
            return Err(ControlError::failed(FilterError::TooCostly));
        }
        if *is_remote && control.settings.uses_wan_addresses {
            answer = answer.with_wan_addresses();
        }
        let rows = Rows::of(answer, typed.rows)?;
        let is_hidden = rows.is_empty() && rows.shared().answer().is_filtered;
        let mut left = Vec::new();
        if !is_hidden && rows.iter().all(Instance::is_failing) {
            for node in earlier_nodes {
                if control
                    .read(caller, query::node(node.clone()))
                    .await
                    .is_ok_and(|row| row.is_none())
                {
                    left.push(node.to_string());
                }
            }
        }
        let change = control.change(caller, query, rows.shared());
        Ok(Found {
            service: source.name.clone(),
            instances: rows.to_vec(),
            is_hidden,
            left,
            change,
        })
    }

    async fn execute(&self, source: &Source) -> Result<Found, ControlError> {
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
        let call = ServerCall::ExecuteForWatch(request.into(), Consistency::Stale);
        let outcome = self.control.cluster.call(call, self.caller.clone()).await?;
        let CallOutcome::ExecutedForWatch(found) = outcome else {
            return Err(ClusterError::UnknownRequest.into());
        };
        let (found, _) = found.map_err(ControlError::failed)?;
        Ok(Found {
            service: found.service,
            instances: found.instances,
            is_hidden: false,
            left: Vec::new(),
            change: boxed(sleep(QUERY_INTERVAL)),
        })
    }
}
