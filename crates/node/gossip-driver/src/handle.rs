//! A cloneable handle to a gossip pool, for the parts of an agent that do not own the pool.
//!
//! One task runs the pool. The handle reads the member list that this task publishes, and sends it
//! requests for everything else. Some methods are only for the WAN pool, whose members are the
//! servers of all datacenters.

use std::collections::BTreeSet;

use tokio::sync::{broadcast, mpsc, oneshot, watch};
use tribune_base::task::ask;
use tribune_gossip::{
    ConsulEvent, ContactError, Input, Member, MemberStatus, Members, NodeName, Tags, UserEvent,
};
use tribune_ordering::CollectOrdered as _;
use tribune_replica::consul_members::is_consul;
use tribune_replica::datacenters::{Datacenter, stored_coordinate};
use tribune_replica::name_conflicts::NameConflict;
use tribune_state::coordinate::Coordinate;

use super::driver::Request;
use super::known_agents::KnownServer;

/// A handle to a gossip pool. Requests through it work for as long as this agent is in the pool.
#[derive(Clone, Debug)]
pub struct PoolHandle {
    /// The name of this agent in the pool.
    pub(super) name: NodeName,
    pub(super) requests: mpsc::Sender<Request>,
    pub(super) members: watch::Receiver<Members>,
    pub(super) events: broadcast::Sender<UserEvent>,
    /// The agent that most recently could not be joined, and the reason.
    pub(super) join_failure: watch::Sender<Option<(String, ContactError)>>,
}

impl PoolHandle {
    /// The name of this agent in the pool.
    pub fn name(&self) -> &NodeName {
        &self.name
    }

    /// Returns the network coordinate of this agent, or `None` if gossip has stopped.
    pub async fn coordinate(&self) -> Option<Coordinate> {
        let includes_members = false;
        let coordinates = self
            .send(|answer| Request::Coordinates(includes_members, answer))
            .await?;
        coordinates.get(&self.name).map(stored_coordinate)
    }

    /// Returns the datacenters in the WAN pool: this agent's first, and then the others by
    /// distance.
    pub async fn datacenters(&self) -> Vec<Datacenter> {
        let includes_members = true;
        let coordinates = self
            .send(|answer| Request::Coordinates(includes_members, answer))
            .await;
        Datacenter::all(
            &self.members.borrow(),
            &coordinates.unwrap_or_default(),
            &self.name,
        )
    }

    /// Returns the servers of one datacenter in the WAN pool, including those that have left.
    pub fn members_in(&self, datacenter: &str) -> Vec<Member> {
        self.members
            .borrow()
            .values()
            .filter(|member| member.tags.get("dc") == Some(datacenter))
            .cloned()
            .collect()
    }

    /// Returns the names of all datacenters in the WAN pool, even if all their servers have left.
    pub fn known_datacenters(&self) -> BTreeSet<String> {
        let members = self.members.borrow();
        members
            .values()
            .filter_map(|member| member.tags.get("dc"))
            .map(str::to_owned)
            .collect_set()
    }

    /// Returns the datacenter names that more than one cluster uses in the WAN pool.
    pub fn name_conflicts(&self) -> Vec<NameConflict> {
        NameConflict::all(&self.members.borrow())
    }

    /// Returns the agent that most recently could not be joined, and the reason.
    pub fn join_failure(&self) -> Option<(String, ContactError)> {
        self.join_failure.borrow().clone()
    }

    /// Returns the servers in the WAN pool that belong to other datacenters and have not left.
    pub fn members_outside(&self, datacenter: &str) -> Vec<Member> {
        let is_other = |member: &&Member| {
            member.tags.get("dc").is_some_and(|name| name != datacenter)
                && member.status != MemberStatus::Left
        };
        self.members
            .borrow()
            .values()
            .filter(is_other)
            .cloned()
            .collect()
    }

    /// Subscribes to the member list.
    pub fn watch(&self) -> watch::Receiver<Members> {
        self.members.clone()
    }

    /// After a restart, puts a previously known server back on the member list. The server has the
    /// status "failed" until it answers.
    pub async fn recall(&self, server: &KnownServer) {
        if let Ok(tags) = Tags::new(&server.tags) {
            let input = Input::Recall(server.name.as_str().into(), server.address, tags);
            self.send(|answer| Request::Step(input, answer)).await;
        }
    }

    /// Removes a server that is on the member list only because `recall` restored it from disk when
    /// this agent started. This is used when the server's datacenter has been removed. Does nothing
    /// if the server has answered gossip since it was restored.
    pub async fn forget(&self, name: NodeName) {
        self.send(|answer| Request::Step(Input::Forget(name), answer))
            .await;
    }

    /// Marks a member as left. With `prune`, it is also removed from the member list. Returns
    /// `None` if gossip has stopped.
    pub async fn force_leave(&self, name: &str, prune: bool) -> Option<()> {
        let input = Input::ForceLeave {
            name: name.to_owned(),
            prune,
        };
        self.send(|answer| Request::Step(input, answer)).await
    }

    /// Tells every member directly that the member `name` has stopped permanently.
    pub async fn report_stopped(&self, name: &str) {
        self.send(|answer| Request::Step(Input::Stopped(name.into()), answer))
            .await;
    }

    /// Tells every member that the member `name`, which once left the pool, has rejoined it.
    /// Otherwise, outdated gossip about its departure could make Consul's agents mark it as
    /// leaving.
    pub async fn report_returned(&self, name: &str) {
        self.send(|answer| Request::Step(Input::Returned(name.into()), answer))
            .await;
    }

    /// Sends a user event to all agents, including this one. Returns `None` if gossip has stopped.
    pub async fn send_event(&self, name: String, payload: Vec<u8>) -> Option<()> {
        let input = Input::SendEvent {
            name: name.clone(),
            payload: payload.clone(),
        };
        let time = self
            .send(|answer| Request::SendEvent(input, answer))
            .await?;
        // Sending fails only if nobody on this agent has subscribed to events, which is fine.
        let _ = self.events.send(UserEvent {
            time,
            name,
            payload,
        });
        Some(())
    }

    /// Sends a user event again in Consul's format, if the pool contains any Consul agents. `json`
    /// is the payload that Tribune's agents received.
    pub async fn copy_event_for_consul(&self, name: &str, json: &[u8]) {
        if !self.members.borrow().values().any(is_consul) {
            return;
        }
        let Ok(event) = serde_json::from_slice::<tribune_api::event::UserEvent>(json) else {
            return;
        };
        let copy = ConsulEvent {
            id: &event.id,
            name,
            payload: &event.payload.0,
            node_filter: &event.node_filter,
            service_filter: &event.service_filter,
            tag_filter: &event.tag_filter,
            is_copy: true,
        };
        let (consul_name, payload) = copy.encode();
        let input = Input::SendEvent {
            name: consul_name,
            payload,
        };
        self.send(|answer| Request::SendEvent(input, answer)).await;
    }

    /// Sends a request to the pool's task, and waits for the answer. Returns `None` if gossip has
    /// stopped.
    pub(super) async fn send<T>(
        &self,
        request: impl FnOnce(oneshot::Sender<T>) -> Request,
    ) -> Option<T> {
        ask(&self.requests, request).await
    }
}
