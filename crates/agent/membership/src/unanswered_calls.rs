//! The methods that Consul's agents have recently called on this server, and that Tribune lacks.
//! An operator reads them to learn what a newer version of Consul needs.
//!
//! Invariant: the list is bounded. When it is full, the entry with the oldest call makes room, so
//! an agent that keeps calling always shows up again.

use std::net::IpAddr;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::time::Instant;
use tribune_api::operator::consul_agents::{CallProtocol, CallingAgent, UnansweredMethod};
use tribune_gossip::Members;
use tribune_replica::consul_members::is_consul;
use tribune_sorted::SortedMap;

/// The maximum number of listed methods. Consul has far fewer that Tribune lacks.
const METHODS_MAX: usize = 64;
/// The maximum number of agents that are listed for one method. They serve as examples.
const AGENTS_MAX: usize = 32;
/// Longer names of methods are cut off, because the caller chooses the name.
const METHOD_BYTES_MAX: usize = 128;
/// An agent is listed for this long after its last call of a method.
const LISTED_FOR: Duration = Duration::from_secs(3600);

/// When each address last called one method.
type Callers = SortedMap<IpAddr, Instant>;

#[derive(Debug, Default)]
pub struct UnansweredCalls(Mutex<SortedMap<(String, CallProtocol), Callers>>);

impl UnansweredCalls {
    /// Records that the agent at `address` has called a method that Tribune lacks.
    pub fn note(&self, protocol: CallProtocol, method: &str, address: IpAddr) {
        let mut methods = self.methods();
        let callers = methods
            .entry((shortened(method).to_owned(), protocol))
            .or_default();
        callers.insert(address, Instant::now());
        if callers.len() > AGENTS_MAX {
            remove_oldest(callers, |called_at| Some(*called_at));
        }
        if methods.len() > METHODS_MAX {
            remove_oldest(&mut methods, |callers| callers.values().max().copied());
        }
    }

    /// Lists the methods, sorted by name. `members` provides the names of the agents.
    pub fn list(&self, members: &Members) -> Vec<UnansweredMethod> {
        let mut names = SortedMap::new();
        for member in members.values().filter(|member| is_consul(member)) {
            names.insert(member.address.ip().to_canonical(), &member.name);
        }

        let mut listed = Vec::new();
        for ((method, protocol), callers) in self.methods().iter() {
            let agents: Vec<_> = callers
                .iter()
                .filter(|(_, called_at)| called_at.elapsed() < LISTED_FOR)
                .map(|(address, _)| CallingAgent {
                    address: *address,
                    node: names
                        .get(address)
                        .map_or_else(String::new, ToString::to_string),
                })
                .collect();
            if !agents.is_empty() {
                listed.push(UnansweredMethod {
                    method: method.clone(),
                    protocol: *protocol,
                    agents,
                });
            }
        }
        listed
    }

    fn methods(&self) -> MutexGuard<'_, SortedMap<(String, CallProtocol), Callers>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Cuts off the name of a method after `METHOD_BYTES_MAX` bytes.
pub fn shortened(method: &str) -> &str {
    let (start, _) = method.split_at(method.floor_char_boundary(METHOD_BYTES_MAX));
    start
}

fn remove_oldest<K: Ord + Clone, V>(
    entries: &mut SortedMap<K, V>,
    last_call: impl Fn(&V) -> Option<Instant>,
) {
    let oldest = entries.iter().min_by_key(|(_, value)| last_call(value));
    if let Some(key) = oldest.map(|(key, _)| key.clone()) {
        entries.remove(&key);
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;

    async fn call(calls: &UnansweredCalls, method: &str, host: u8) {
        calls.note(CallProtocol::Rpc, method, [10, 0, 0, host].into());
        advance(Duration::from_secs(1)).await;
    }

    #[tokio::test(start_paused = true)]
    async fn a_full_list_keeps_the_latest_calls() {
        let calls = UnansweredCalls::default();
        for number in 0..100 {
            call(&calls, &format!("Once.{number}"), 1).await;
            call(&calls, "Always.Called", number).await;
        }
        let listed = calls.list(&Members::default());
        assert_eq!(listed.len(), METHODS_MAX);
        assert!(listed.iter().all(|row| row.method != "Once.0"));
        assert_eq!(listed[0].method, "Always.Called");
        assert_eq!(listed[0].agents.len(), AGENTS_MAX);
        let latest = listed[0].agents.last().unwrap();
        assert_eq!(latest.address, IpAddr::from([10, 0, 0, 99]));
    }

    #[tokio::test(start_paused = true)]
    async fn a_long_name_is_cut_off_and_an_old_call_is_forgotten() {
        let calls = UnansweredCalls::default();
        call(&calls, &"€".repeat(1000), 1).await;
        assert_eq!(calls.list(&Members::default())[0].method, "€".repeat(42));
        advance(LISTED_FOR).await;
        assert_eq!(calls.list(&Members::default()), []);
    }
}
