//! Tracks which mesh proxies report their traffic statistics to their agent. An idle proxy looks
//! the same as a *silent* one, which never reports, so each agent lists its silent proxies in a
//! gossip tag.
//!
//! `announce_silent_proxies` keeps this agent's tag up to date. `Announcements` reads the tags of
//! all agents, and tells whether given proxies report.
//!
//! Invariant: a proxy counts as reporting only if its agent has said so.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use ring::digest::{Context, SHA256};
use tokio::time::sleep;
use tribune_gossip::Member;
use tribune_local_services::Local;
use tribune_mesh_model::traffic::Reporting;
use tribune_replica::agents::{INSPECTS_PROXIES, SILENT_PROXIES};
use tribune_sorted::SortedSet;
use tribune_state::catalog::{CheckRow, CheckStatus, Instance, SERF_HEALTH};

use crate::Api;

/// The shortest time between two updates of the gossip tag that lists the mesh proxies that report
/// no traffic statistics. A burst of changes then causes only one message.
const ANNOUNCE_INTERVAL: Duration = Duration::from_secs(2);
/// An agent uses a gossip tag to list its mesh proxies that report no traffic statistics. The list
/// is limited to this many, because all tags of an agent share 512 bytes. If there are more, the
/// tag says that none of the agent's proxies report.
const LISTED_PROXIES_MAX: usize = 12;

/// The running mesh proxies of one agent from which that agent gets no traffic statistics. Only
/// Tribune's own proxy sends these statistics, so this includes every Envoy. It also includes
/// proxies that are not connected to the agent, or lack a valid token.
#[derive(Debug, PartialEq, Eq)]
enum SilentProxies {
    All,
    /// The proxies in this set send no traffic statistics, and the agent's other proxies do. Each
    /// proxy is given as a 16-bit digest of its id, so that the set fits into a gossip tag.
    Listed(SortedSet<u16>),
}

impl SilentProxies {
    /// Finds this agent's running mesh proxies that do not report their traffic. Returns `None` if
    /// the agent has no proxies at all.
    fn of_agent(api: &Api, local: &Local, node_id: &NodeId) -> Option<SilentProxies> {
        let proxies = local.services_where(|row| !row.kind.is_empty());
        if proxies.is_empty() {
            return None;
        }

        // A connected proxy with a valid token reports its traffic, unless it is an Envoy.
        let mut reporting = api.caches.mesh.roster.authorized();
        for xds_client in api.monitoring.xds.status() {
            if xds_client.is_proxy {
                reporting.remove(&xds_client.id);
            }
        }

        let checks = local.checks();
        let failed_checks = checks.values().filter(|check| shows_proxy_down(check));
        let down: SortedSet<&str> = failed_checks
            .map(|check| check.service_id.as_str())
            .collect();
        let is_silent = |id: &&str| !reporting.contains(*id) && !down.contains(id);
        Some(SilentProxies::new(
            node_id,
            proxies.iter().map(|row| row.id.as_str()).filter(is_silent),
        ))
    }

    fn new<'a>(node_id: &NodeId, ids: impl Iterator<Item = &'a str>) -> SilentProxies {
        let digests: SortedSet<u16> = ids.map(|id| node_id.digest_of(id)).collect();
        if digests.len() > LISTED_PROXIES_MAX {
            SilentProxies::All
        } else {
            SilentProxies::Listed(digests)
        }
    }

    fn to_tag(&self) -> String {
        match self {
            SilentProxies::All => "all".to_owned(),
            SilentProxies::Listed(digests) if digests.is_empty() => "none".to_owned(),
            SilentProxies::Listed(digests) => digests
                .iter()
                .map(|digest| format!("{digest:x}"))
                .collect::<Vec<_>>()
                .join(","),
        }
    }

    /// Parses the gossip tag in which an agent lists its proxies that send no traffic statistics.
    /// The tag is `none` or a list of digests of proxy ids. Any other value, such as `all`, means
    /// that no proxy of that agent sends statistics.
    fn of_tag(tag: &str) -> SilentProxies {
        let listed = tag.split(',').filter(|word| *word != "none");
        let digests: Result<_, _> = listed.map(|word| u16::from_str_radix(word, 16)).collect();
        digests.map_or(SilentProxies::All, SilentProxies::Listed)
    }

    fn contains(&self, node_id: &NodeId, id: &str) -> bool {
        match self {
            SilentProxies::All => true,
            SilentProxies::Listed(digests) => {
                !digests.is_empty() && digests.contains(&node_id.digest_of(id))
            }
        }
    }
}

/// The id of a node, used as a salt for the digests of its proxies' ids. Two ids can have the same
/// short digest, and the salt keeps that collision from repeating on every node that runs both
/// proxies.
struct NodeId(String);

impl NodeId {
    fn of(member: &Member) -> NodeId {
        NodeId(member.tags.get("id").unwrap_or_default().to_owned())
    }

    /// Returns this agent's node id, which is empty if the agent is not in the gossip pool.
    fn own(api: &Api) -> NodeId {
        let members = api.membership.lan.watch();
        let is_own = |member: &&Member| member.name.eq_ignore_ascii_case(&api.config.node.name);
        members
            .borrow()
            .values()
            .find(is_own)
            .map_or(NodeId(String::new()), NodeId::of)
    }

    fn digest_of(&self, proxy_id: &str) -> u16 {
        let mut digest = Context::new(&SHA256);
        digest.update(self.0.as_bytes());
        digest.update(proxy_id.as_bytes());
        let hash = digest.finish();
        let first_two_bytes = hash.as_ref().first_chunk::<2>().copied();
        first_two_bytes.map_or(0, u16::from_be_bytes)
    }
}

/// Keeps a gossip tag up to date that tells other agents which of this agent's mesh proxies do not
/// report their traffic. A second tag tells them that they can ask this agent about its proxies.
pub async fn announce_silent_proxies(api: Arc<Api>, local: Local) {
    let mut changes = local.changed();
    loop {
        let silent = SilentProxies::of_agent(&api, &local, &NodeId::own(&api));
        let tag = silent.map(|silent| silent.to_tag());
        let has_proxies = tag.is_some();
        let tags = [
            (SILENT_PROXIES, tag.as_deref()),
            (INSPECTS_PROXIES, has_proxies.then_some("1")),
        ];
        let is_in_pool = api.membership.lan.set_tags(tags).await.is_ok();
        if !is_in_pool {
            return;
        }
        // An agent without proxies has nothing to poll, so wait until its services change.
        if !has_proxies && changes.changed().await.is_err() {
            return;
        }
        sleep(ANNOUNCE_INTERVAL).await;
    }
}

/// For each agent of one datacenter, the mesh proxies that report no traffic statistics, as the
/// agent has announced by gossip. The key is the agent's node name in lower case.
pub struct Announcements(HashMap<String, (NodeId, SilentProxies)>);

impl Announcements {
    /// Reads from each agent's gossip tag which of its proxies report no traffic statistics. The
    /// result is empty for a request to another datacenter, whose agents are not in this agent's
    /// gossip pool.
    pub fn read(api: &Api) -> Announcements {
        let mut by_node = HashMap::new();
        for member in api.membership.agents() {
            if let Some(tag) = member.tags.get(SILENT_PROXIES) {
                let announcement = (NodeId::of(&member), SilentProxies::of_tag(tag));
                by_node.insert(member.name.to_lowercase(), announcement);
            }
        }

        // Examine this agent's own proxies directly instead of relying on the gossip tag about
        // them. The tag may be seconds old, and it does not exist if gossip is off.
        let node_id = NodeId::own(api);
        if !api.membership.is_remote
            && let Some(local) = &api.local
            && let Some(silent) = SilentProxies::of_agent(api, local, &node_id)
        {
            by_node.insert(api.config.node.name.to_lowercase(), (node_id, silent));
        }
        Announcements(by_node)
    }

    /// Returns whether all, some or none of the running `proxies` report their traffic. Returns
    /// `None` if none of their agents has published that information through gossip.
    ///
    /// `hides_others` is true if ACLs may hide further proxies from the caller. The result is then
    /// never "all", because a hidden proxy might not report.
    pub fn reporting(&self, proxies: &[&Instance], hides_others: bool) -> Option<Reporting> {
        let reporting = proxies
            .iter()
            .filter(|proxy| !proxy.checks.iter().any(|check| shows_proxy_down(check)))
            .map(|proxy| self.reporting_of(proxy))
            .reduce(together);
        // The outer `Option` is `None` if no proxy is running.
        match reporting? {
            Some(Reporting::Complete) if hides_others => Some(Reporting::Partial),
            reporting => reporting,
        }
    }

    /// Returns whether a mesh proxy sends traffic statistics to its agent, or `None` if that agent
    /// has not published this information through gossip.
    fn reporting_of(&self, proxy: &Instance) -> Option<Reporting> {
        let (node_id, silent) = self.0.get(&proxy.node.node.as_str().to_lowercase())?;
        if silent.contains(node_id, proxy.service.id.as_str()) {
            Some(Reporting::Silent)
        } else {
            Some(Reporting::Complete)
        }
    }
}

/// Combines how two groups of proxies report their traffic, where `None` means unknown. Groups that
/// differ give `Reporting::Partial`, even if one is unknown, because neither "all" nor "none" can
/// then be claimed.
fn together(one: Option<Reporting>, other: Option<Reporting>) -> Option<Reporting> {
    if one == other {
        one
    } else {
        Some(Reporting::Partial)
    }
}

/// Returns true if a check shows that a proxy's port is closed, or that its agent is dead. If any
/// other check fails, the proxy may still be running, and is still expected to send traffic
/// statistics.
fn shows_proxy_down(check: &CheckRow) -> bool {
    if check.status != CheckStatus::Critical {
        return false;
    }
    let is_port_check = check.kind == "tcp" && !check.service_id.is_empty();
    is_port_check || check.id.as_str() == SERF_HEALTH
}

#[cfg(test)]
mod tests {
    use tribune_state::catalog::{NodeRow, ServiceRow};

    use super::*;

    #[test]
    fn one_proxy_id_has_different_digests_on_different_nodes() {
        let tag = |id: &str| SilentProxies::new(&NodeId(id.into()), ["web"].into_iter()).to_tag();
        assert_ne!(tag("one"), tag("other"));
    }

    #[test]
    fn the_reports_are_never_complete_while_proxies_are_hidden() {
        let none_silent = (NodeId("id".to_owned()), SilentProxies::of_tag("none"));
        let announcements = Announcements([("n1".to_owned(), none_silent)].into());
        let proxy = Instance {
            node: Arc::new(NodeRow {
                node: "n1".into(),
                ..NodeRow::default()
            }),
            service: Arc::new(ServiceRow::default()),
            checks: Default::default(),
        };
        assert_eq!(
            announcements.reporting(&[&proxy], false),
            Some(Reporting::Complete)
        );
        assert_eq!(
            announcements.reporting(&[&proxy], true),
            Some(Reporting::Partial)
        );
    }

    #[test]
    fn a_tag_names_the_silent_proxies_until_they_are_too_many() {
        let ids: Vec<_> = (0..=LISTED_PROXIES_MAX)
            .map(|number| format!("web-{number}"))
            .collect();
        let node = &NodeId("id".to_owned());
        for count in [0, 1, LISTED_PROXIES_MAX, LISTED_PROXIES_MAX + 1] {
            let tag = SilentProxies::new(node, ids[..count].iter().map(String::as_str)).to_tag();
            let silent = SilentProxies::of_tag(&tag);
            assert!(
                tag.len() < 64 && ids[..count].iter().all(|id| silent.contains(node, id)),
                "{tag}"
            );
            assert_eq!(
                silent.contains(node, "db"),
                count > LISTED_PROXIES_MAX,
                "{tag}"
            );
        }
    }

    #[test]
    fn a_proxy_of_which_nothing_is_known_makes_the_reports_partial() {
        let complete = Some(Reporting::Complete);
        let silent = Some(Reporting::Silent);
        for (one, other) in [(complete, silent), (complete, None), (None, silent)] {
            assert_eq!(together(one, other), Some(Reporting::Partial));
            assert_eq!(together(one, one), one);
        }
    }
}
