//! The datacenters and their servers, from the gossip pool of all servers.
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
    /// Without the datacenter.
    pub node: String,
    /// Its server port at its WAN address.
    pub address: SocketAddr,
    pub is_alive: bool,
    /// None until it has answered a probe.
    pub coordinate: Option<Coordinate>,
}

/// The last known coordinates of the members of a pool.
pub type PoolCoordinates = BTreeMap<NodeName, tribune_gossip::Coordinate>;

impl Datacenter {
    /// This server's datacenter first, and then the others by their distance from this server.
    /// Servers that take no requests from other datacenters are left out.
    pub fn all(members: &Members, coordinates: &PoolCoordinates, own: &str) -> Vec<Datacenter> {
        let coordinate = |name: &str| coordinates.get(name).map(stored_coordinate);
        let home = members
            .get(own)
            .and_then(|member| member.tags.get("dc"))
            .unwrap_or_default();
        let mut by_name: SortedMap<&str, Vec<WanServer>> = SortedMap::new();
        for member in members.values().filter(|member| takes_requests(member)) {
            let Some((name, address)) = member.tags.get("dc").zip(server_address(member)) else {
                continue;
            };
            let node = member
                .name
                .strip_suffix(name)
                .and_then(|rest| rest.strip_suffix('.'));
            by_name.entry(name).or_default().push(WanServer {
                node: node.unwrap_or(&member.name).to_owned(),
                address,
                is_alive: status(member) == PoolStatus::Alive,
                coordinate: coordinate(&member.name),
            });
        }
        let datacenter = |(name, servers): (&str, _)| Datacenter {
            name: name.into(),
            servers,
        };
        let mut all: Vec<_> = by_name.into_iter().map(datacenter).collect();
        let here = coordinate(own).unwrap_or_default();
        let distance = |it: &Datacenter| {
            if it.name == home {
                -1.0
            } else {
                it.distance_s(&here)
            }
        };
        all.order_by(|one, other| distance(one).total_cmp(&distance(other)));
        all
    }

    pub fn is_named(&self, name: &str) -> bool {
        is_same_datacenter(&self.name, name)
    }

    /// The servers to send requests to. If all have failed, one of them may be back already.
    pub fn addresses(&self) -> BTreeSet<SocketAddr> {
        let has_living = self.servers.iter().any(|server| server.is_alive);
        let usable = self
            .servers
            .iter()
            .filter(|server| server.is_alive || !has_living);
        usable.map(|server| server.address).collect_set()
    }

    /// The median round trip from a server of another datacenter; none until it is measured.
    pub fn round_trip_ms(&self, from: &Datacenter) -> Option<f64> {
        let here = from
            .servers
            .iter()
            .find_map(|server| server.coordinate.as_ref())?;
        Some(self.distance_s(here) * 1000.0).filter(|time| time.is_finite())
    }

    /// The median round trip to its servers, in seconds; infinite while none is measured.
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

/// A measured coordinate in the form of the catalog.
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

fn takes_requests(member: &Member) -> bool {
    let number = |version: &str| version.parse::<u32>().ok();
    member.tags.get(PORT_VERSION).and_then(number) >= number(PORT_VERSION_DATACENTERS)
        && status(member) != PoolStatus::Left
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
