//! Which keepers hold a service. Each agent works that out alone, from the names of the living
//! keepers: every pair of keeper and service has a score, and the best ones win (rendezvous
//! hashing). A keeper that comes or goes moves only its own share of the services.

use tribune_ordering::Order;
use tribune_state::ServiceName;

/// The number of keepers that cache each service's list of instances. A keeper is a client agent
/// that answers other agents' service lookups while no server is reachable.
pub const HOLDERS: usize = 2;

/// Chooses which of `keepers` store a copy of `service`, in the order in which to ask them. A
/// keeper is a client agent that stores services for other agents to use while no server is
/// reachable.
pub fn holders<'a>(service: &ServiceName, keepers: impl Iterator<Item = &'a str>) -> Vec<&'a str> {
    let service = service.folded();
    let mut scored: Vec<_> = keepers
        .map(|keeper| (score(&service, keeper), keeper))
        .collect();
    scored.order();
    scored
        .into_iter()
        .take(HOLDERS)
        .map(|(_, keeper)| keeper)
        .collect()
}

/// The rendezvous hash of a service's name and an agent's name. It is FNV-1a followed by the
/// finalizer of SplitMix64, so that similar names get unrelated scores. The result must be the same
/// in every release, so that all agents agree.
fn score(service: &ServiceName, keeper: &str) -> u64 {
    let bytes = service.as_str().bytes().chain([0xff]).chain(keeper.bytes());
    let fold = |hash: u64, byte| (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3);
    let hash = bytes.fold(0xcbf2_9ce4_8422_2325, fold);
    let hash = (hash ^ hash >> 30).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let hash = (hash ^ hash >> 27).wrapping_mul(0x94d0_49bb_1331_11eb);
    hash ^ hash >> 31
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keepers_get_equal_shares_and_a_lost_one_moves_only_its_own() {
        let keepers = ["k1", "k2", "k3", "k4", "k5"];
        let mut held_by_first = 0;
        for number in 0..1000 {
            let service = format!("web{number}").into();
            let all = holders(&service, keepers.into_iter());
            let rest = holders(&service, keepers.into_iter().skip(1));
            assert_eq!((all.len(), rest.len()), (HOLDERS, HOLDERS));
            assert!(
                all.iter()
                    .all(|keeper| *keeper == "k1" || rest.contains(keeper))
            );
            assert_eq!(
                all,
                holders(&format!("WEB{number}").into(), keepers.into_iter().rev())
            );
            held_by_first += usize::from(all.contains(&"k1"));
        }
        assert!((350..450).contains(&held_by_first), "{held_by_first}");
    }
}
