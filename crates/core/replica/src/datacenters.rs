//! The datacenters and their servers, from the WAN pool, which is the gossip pool of all servers.
//! The distance between two servers is the round-trip time that their network coordinates predict.
//!
//! Invariant: a datacenter is listed until all its servers have left; one that has failed stays.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;

use serde::Serialize;
use tribune_gossip::{Member, Members, NodeName};
use tribune_ordering::{CollectOrdered, Order};
use tribune_positional::DeserializePositional;
use tribune_sorted::SortedMap;
use tribune_state::coordinate::Coordinate;
use tribune_state::ids::is_same_datacenter;

use crate::agents::{PORT_VERSION, PORT_VERSION_DATACENTERS, server_address, status};
use crate::leader::node_reconciliation::PoolStatus;

#[derive(Clone, Debug, PartialEq, Serialize, DeserializePositional)]
pub struct Datacenter {
    pub name: String,
    pub servers: Vec<WanServer>,
}

#[derive(Clone, Debug, PartialEq, Serialize, DeserializePositional)]
pub struct WanServer {
    /// The server's node name, without the `.datacenter` suffix that it has in the WAN pool.
    pub node: String,
    /// The server's IP address on the WAN, combined with the port on which it accepts RPCs (not its
    /// gossip port).
    pub address: SocketAddr,
    pub is_alive: bool,
    /// The server's network coordinate, or `None` until it has answered a probe.
    pub coordinate: Option<Coordinate>,
}

/// The last known coordinates of the members of a pool.
pub type PoolCoordinates = BTreeMap<NodeName, tribune_gossip::Coordinate>;

impl Datacenter {
    /// Returns all datacenters: first that of the server named `own_name`, then the others by their
    /// distance from it. Servers that do not accept requests from other datacenters are left out.
    pub fn all(
        members: &Members,
        coordinates: &PoolCoordinates,
        own_name: &str,
    ) -> Vec<Datacenter> {
        let coordinate_of = |name: &str| coordinates.get(name).map(stored_coordinate);
        let own_datacenter = members
            .get(own_name)
            .and_then(|member| member.tags.get("dc"))
            .unwrap_or_default();

        let mut servers_by_datacenter: SortedMap<&str, Vec<WanServer>> = SortedMap::new();
        for member in members.values().filter(|member| takes_requests(member)) {
            let Some((datacenter, address)) = member.tags.get("dc").zip(server_address(member))
            else {
                continue;
            };
            let node = member
                .name
                .strip_suffix(datacenter)
                .and_then(|rest| rest.strip_suffix('.'));
            servers_by_datacenter
                .entry(datacenter)
                .or_default()
                .push(WanServer {
                    node: node.unwrap_or(&member.name).to_owned(),
                    address,
                    is_alive: status(member) == PoolStatus::Alive,
                    coordinate: coordinate_of(&member.name),
                });
        }

        let mut datacenters: Vec<Datacenter> = servers_by_datacenter
            .into_iter()
            .map(|(name, servers)| Datacenter {
                name: name.into(),
                servers,
            })
            .collect();
        let own_coordinate = coordinate_of(own_name).unwrap_or_default();
        // The negative distance sorts this server's datacenter before all others.
        let distance = |datacenter: &Datacenter| {
            if datacenter.name == own_datacenter {
                -1.0
            } else {
                datacenter.distance_s(&own_coordinate)
            }
        };
        datacenters.order_by(|one, other| distance(one).total_cmp(&distance(other)));
        datacenters
    }

    pub fn is_named(&self, name: &str) -> bool {
        is_same_datacenter(&self.name, name)
    }

    /// Returns the addresses of the live servers. If every server has failed, returns all
    /// addresses, because one of the servers may already be back.
    pub fn addresses(&self) -> BTreeSet<SocketAddr> {
        let has_living = self.servers.iter().any(|server| server.is_alive);
        let usable = self
            .servers
            .iter()
            .filter(|server| server.is_alive || !has_living);
        usable.map(|server| server.address).collect_set()
    }

    /// Estimates the round-trip time between the datacenter `from` and this one. The result is the
    /// median of the times from one server in `from` to each server here. Returns `None` until both
    /// sides have network coordinates.
    pub fn round_trip_ms(&self, from: &Datacenter) -> Option<f64> {
        let here = from
            .servers
            .iter()
            .find_map(|server| server.coordinate.as_ref())?;
        Some(self.distance_s(here) * 1000.0).filter(|time| time.is_finite())
    }

    /// Returns the median round-trip time to this datacenter's servers, in seconds. The result is
    /// infinite while none of them has a coordinate.
    fn distance_s(&self, from: &Coordinate) -> f64 {
        let measured = self
            .servers
            .iter()
            .filter_map(|server| server.coordinate.as_ref());
        let mut distances: Vec<_> = measured.map(|there| from.distance_s(there)).collect();
        distances.order_by(f64::total_cmp);
        distances
            .get(distances.len() / 2)
            .copied()
            .unwrap_or(f64::INFINITY)
    }
}

/// Converts a coordinate that gossip has measured to the type that the catalog stores.
pub fn stored_coordinate(measured: &tribune_gossip::Coordinate) -> Coordinate {
    let tribune_gossip::Coordinate {
        vec,
        error,
        adjustment,
        height,
    } = *measured;
    Coordinate {
        vec,
        error,
        adjustment,
        height,
    }
}

/// True for a member that has not left, and whose version accepts requests from other datacenters.
fn takes_requests(member: &Member) -> bool {
    let parse = |version: &str| version.parse::<u32>().ok();
    let version = member.tags.get(PORT_VERSION).and_then(parse);
    // A missing version is `None`, which is less than any `Some`.
    let is_new_enough = version >= parse(PORT_VERSION_DATACENTERS);
    is_new_enough && status(member) != PoolStatus::Left
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use tribune_gossip::MemberStatus::{Alive, Failed, Left};
    use tribune_gossip::{NodeDescription, Tags};

    use super::*;

    #[test]
    fn datacenters_are_listed_by_distance_until_they_leave() {
        let mut members = Members::default();
        let mut coordinates = PoolCoordinates::new();
        let servers = [
            ("a.home", Alive, "3", Some(0.0)),
            ("a.far", Alive, "3", Some(0.08)),
            ("b.far", Failed, "3", None),
            ("a.near", Failed, "3", Some(0.01)),
            ("a.added", Alive, "3", None),
            ("a.gone", Left, "3", None),
            ("a.old", Alive, "2", None),
        ];
        for (port, (name, status, version, place)) in (1..).zip(servers) {
            let dc = name.split_at(2).1;
            let port = format!("{port}");
            let tags = [
                ("role", "consul"),
                ("dc", dc),
                ("port", &port),
                (PORT_VERSION, version),
            ];
            let tags = tags.map(|(key, value)| (key.to_owned(), value.to_owned()));
            let address = ([10, 0, 0, 1], 8302).into();
            let tags = Tags::new(&tags.into()).unwrap();
            let node = NodeDescription {
                name: name.into(),
                address,
                tags,
                versions: [0; 6],
            };
            members.insert(
                name.into(),
                Member {
                    description: Arc::new(node),
                    status,
                },
            );
            let at = |place| tribune_gossip::Coordinate {
                vec: [place; 8],
                ..Default::default()
            };
            coordinates.extend(place.map(|place| (name.into(), at(place))));
        }
        let show = |it: Datacenter| {
            format!(
                "{}{:?}",
                it.name,
                Vec::from_iter(it.addresses().iter().map(SocketAddr::port))
            )
        };
        let found = Datacenter::all(&members, &coordinates, "a.home")
            .into_iter()
            .map(show);
        assert_eq!(
            Vec::from_iter(found),
            ["home[1]", "near[4]", "far[2]", "added[5]"]
        );
    }
}
