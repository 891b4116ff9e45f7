//! The status API, which reports the leader and its peers, and the API for operating the servers.
//!
//! Each method only builds a request, which is sent when the caller awaits it. The last argument of
//! `Read::new` and `Write::new` (`json`, `list` or `nothing`) decodes the response.

use tribune_api::operator::feature::{FeatureGate, FeatureGateChange, FeatureGateChanged};
use tribune_api::operator::{
    AutopilotConfiguration, AutopilotState, RaftConfiguration, TransferLeader, Usage,
};

use crate::call::{Call, NO_NAME, Read, Transport, Write, json, list, nothing};

const PEER: &str = "/v1/operator/raft/peer";
const FEATURE: &str = "/v1/operator/feature/";
const AUTOPILOT: &str = "/v1/operator/autopilot/configuration";

/// The status API, which [`crate::Client::status`] returns.
#[derive(Debug)]
pub struct Status<'a>(pub(crate) &'a Transport);

impl Status<'_> {
    /// Reads the leader's address, which is empty while there is no leader.
    ///
    /// ```no_run
    /// # use tribune_client::*; async fn run(client: Client) -> anyhow::Result<()> {
    /// let has_leader = !client.status().leader().await?.is_empty();
    /// # Ok(()) }
    /// ```
    pub fn leader(&self) -> Read<String> {
        Read::new(self.0, Call::new("GET", "/v1/status/leader", NO_NAME), json)
    }

    /// The addresses of all voting servers.
    ///
    /// ```no_run
    /// # use tribune_client::*; async fn run(client: Client) -> anyhow::Result<()> {
    /// let voters = client.status().peers().await?.len();
    /// # Ok(()) }
    /// ```
    pub fn peers(&self) -> Read<Vec<String>> {
        Read::new(self.0, Call::new("GET", "/v1/status/peers", NO_NAME), list)
    }
}

/// The API for operating the servers, which [`crate::Client::operator`] returns.
#[derive(Debug)]
pub struct Operator<'a>(pub(crate) &'a Transport);

impl Operator<'_> {
    /// Lists the Raft servers, with whether each one votes and the last index of its log.
    ///
    /// ```no_run
    /// # use tribune_client::*; async fn run(client: Client) -> anyhow::Result<()> {
    /// let servers = client.operator().raft_configuration().await?.servers;
    /// # Ok(()) }
    /// ```
    pub fn raft_configuration(&self) -> Read<RaftConfiguration> {
        Read::new(
            self.0,
            Call::new("GET", "/v1/operator/raft/configuration", NO_NAME),
            json,
        )
    }

    /// Removes the server with this node id from the cluster.
    ///
    /// ```no_run
    /// # use tribune_client::*; async fn run(client: Client) -> anyhow::Result<()> {
    /// client.operator().remove_peer("8f2c1a52-7d3e-4b6a-9c01-5e4f3a2b1c0d").await?;
    /// # Ok(()) }
    /// ```
    pub fn remove_peer(&self, id: &str) -> Write<()> {
        Write::new(
            self.0,
            Call::new("DELETE", PEER, NO_NAME).with("id", id),
            nothing,
        )
    }

    /// Removes the server with this Raft address from the cluster.
    ///
    /// ```no_run
    /// # use tribune_client::*; async fn run(client: Client) -> anyhow::Result<()> {
    /// client.operator().remove_peer_at("10.0.0.3:8300").await?;
    /// # Ok(()) }
    /// ```
    pub fn remove_peer_at(&self, address: &str) -> Write<()> {
        Write::new(
            self.0,
            Call::new("DELETE", PEER, NO_NAME).with("address", address),
            nothing,
        )
    }

    /// Transfers leadership to the server with this node id, or to any other server if `id` is
    /// `None`.
    ///
    /// ```no_run
    /// # use tribune_client::*; async fn run(client: Client) -> anyhow::Result<()> {
    /// client.operator().transfer_leader(None).await?;
    /// # Ok(()) }
    /// ```
    pub fn transfer_leader(&self, id: Option<&str>) -> Write<TransferLeader> {
        let call = Call::new("POST", "/v1/operator/raft/transfer-leader", NO_NAME);
        let call = if let Some(id) = id {
            call.with("id", id)
        } else {
            call
        };
        Write::new(self.0, call, json)
    }

    /// The settings of autopilot.
    ///
    /// ```no_run
    /// # use tribune_client::*; async fn run(client: Client) -> anyhow::Result<()> {
    /// let min_quorum = client.operator().autopilot().await?.min_quorum;
    /// # Ok(()) }
    /// ```
    pub fn autopilot(&self) -> Read<AutopilotConfiguration> {
        Read::new(self.0, Call::new("GET", AUTOPILOT, NO_NAME), json)
    }

    /// Replaces the autopilot settings. Returns false and changes nothing if someone else has
    /// modified them since `settings` was read.
    ///
    /// ```no_run
    /// # use tribune_client::*; async fn run(client: Client) -> anyhow::Result<()> {
    /// let mut settings = client.operator().autopilot().await?;
    /// settings.min_quorum = 3;
    /// let is_set = client.operator().set_autopilot(&settings).await?;
    /// # Ok(()) }
    /// ```
    pub fn set_autopilot(&self, settings: &AutopilotConfiguration) -> Write<bool> {
        let call = Call::new("PUT", AUTOPILOT, NO_NAME).with("cas", settings.modify_index);
        Write::new(self.0, call.with_json(settings), json)
    }

    /// Lists the feature gates. The list is empty until all servers support feature gates.
    ///
    /// ```no_run
    /// # use tribune_client::*; async fn run(client: Client) -> anyhow::Result<()> {
    /// let gates = client.operator().features().await?;
    /// # Ok(()) }
    /// ```
    pub fn features(&self) -> Read<Vec<FeatureGate>> {
        Read::new(
            self.0,
            Call::new("GET", "/v1/operator/features", NO_NAME),
            list,
        )
    }

    /// Reads one feature gate by its name.
    ///
    /// ```no_run
    /// # use tribune_client::*; async fn run(client: Client) -> anyhow::Result<()> {
    /// let gate = client.operator().feature("localized-dns").await?;
    /// # Ok(()) }
    /// ```
    pub fn feature(&self, name: &str) -> Read<FeatureGate> {
        Read::new(self.0, Call::new("GET", FEATURE, name), json)
    }

    /// Enables or disables a feature gate. If `cas` is not 0, the change is applied only if `cas`
    /// is the index of the most recent change to any gate.
    ///
    /// ```no_run
    /// # use tribune_client::*; async fn run(client: Client) -> anyhow::Result<()> {
    /// client.operator().set_feature("localized-dns", true, 0).await?;
    /// # Ok(()) }
    /// ```
    pub fn set_feature(&self, name: &str, enabled: bool, cas: u64) -> Write<FeatureGateChanged> {
        let call = Call::new("PUT", FEATURE, name).with_json(&FeatureGateChange { enabled });
        let call = if cas > 0 { call.with("cas", cas) } else { call };
        Write::new(self.0, call, json)
    }

    /// The number of nodes, services and instances.
    ///
    /// ```no_run
    /// # use tribune_client::*; async fn run(client: Client) -> anyhow::Result<()> {
    /// let nodes = client.operator().usage().await?.usage["dc1"].nodes;
    /// # Ok(()) }
    /// ```
    pub fn usage(&self) -> Read<Usage> {
        Read::new(
            self.0,
            Call::new("GET", "/v1/operator/usage", NO_NAME),
            json,
        )
    }

    /// The health and the role of each server.
    ///
    /// ```no_run
    /// # use tribune_client::*; async fn run(client: Client) -> anyhow::Result<()> {
    /// let may_fail = client.operator().autopilot_state().await?.failure_tolerance;
    /// # Ok(()) }
    /// ```
    pub fn autopilot_state(&self) -> Read<AutopilotState> {
        Read::new(
            self.0,
            Call::new("GET", "/v1/operator/autopilot/state", NO_NAME),
            json,
        )
    }
}
