//! Decodes the KV keys in `state/`, through which load balancers coordinate their certificate
//! orders.
//!
//! The keys in `orders/` and `balancers/` count only while a session holds them, so the keys of a
//! balancer that has stopped are ignored.

use tribune_api::kv::KvPair;
use tribune_sorted::SortedMap;

use crate::records::{OpenChallenge, Presence, Versioned};
use crate::renewal_schedule::{Ledger, NameRecord, PublishedRecords};

/// The ACME state that all load balancers share, decoded from the KV keys under `state/` as they
/// were at one index.
#[derive(Debug, Default)]
pub(crate) struct Snapshot {
    /// The state of each host name's certificate.
    pub names: SortedMap<String, Versioned<NameRecord>>,
    /// The orders that are in progress, by host name.
    pub orders: SortedMap<String, OrderLock>,
    /// The TXT records that are still to be removed, by host name.
    pub dns_records: SortedMap<String, Versioned<PublishedRecords>>,
    /// What each running balancer has published about itself.
    pub balancers: Vec<Presence>,
    /// How much of the CA's rate limits all balancers together have used.
    pub ledger: Ledger,
}

impl Snapshot {
    /// Decodes the KV pairs under the prefix `folder`. A damaged value counts as an empty one, and
    /// the next write replaces it.
    pub fn parse(folder: &str, pairs: Vec<KvPair>) -> Snapshot {
        let mut snapshot = Snapshot::default();
        for pair in pairs {
            let path = pair.key.strip_prefix(folder).unwrap_or_default();
            let is_held = !pair.session.is_empty();
            match path.split_once('/').unwrap_or((path, "")) {
                ("names", name) => {
                    snapshot
                        .names
                        .insert(name.to_owned(), Versioned::or_default(Some(&pair)));
                }
                ("orders", name) if is_held => {
                    let Versioned {
                        value: challenge,
                        index,
                    } = Versioned::or_default(Some(&pair));
                    let lock = OrderLock {
                        session: pair.session.clone(),
                        index,
                        challenge,
                    };
                    snapshot.orders.insert(name.to_owned(), lock);
                }
                ("dns-records", name) => {
                    let published = Versioned::or_default(Some(&pair));
                    snapshot.dns_records.insert(name.to_owned(), published);
                }
                ("balancers", _) if is_held => {
                    snapshot
                        .balancers
                        .push(Versioned::or_default(Some(&pair)).value);
                }
                ("ledger", "") => snapshot.ledger = Versioned::or_default(Some(&pair)).value,
                _ => {}
            }
        }
        snapshot
    }

    /// Returns true if the challenge with this token is open, and every running balancer has
    /// confirmed that it answers it.
    pub fn is_answered_by_all(&self, token: &str) -> bool {
        let mut open_challenges = self.orders.values().flat_map(|lock| &lock.challenge);
        let is_open = open_challenges.any(|challenge| challenge.token == token);
        let answers_it = |balancer: &Presence| balancer.tokens.contains(token);
        is_open && self.balancers.iter().all(answers_it)
    }
}

/// The lock that a balancer holds while it orders the certificate of one host name.
#[derive(Debug)]
pub(crate) struct OrderLock {
    pub session: String,
    /// The index at which the lock's key was last modified.
    pub index: u64,
    /// The CA's challenge that the balancers must answer, if the order has one open.
    pub challenge: Option<OpenChallenge>,
}

#[cfg(test)]
mod tests {
    use tribune_api::json::Base64;

    use super::*;

    fn snapshot(rows: &[(&str, &str, &str)]) -> Snapshot {
        let pair = |(key, session, value): &(&str, &str, &str)| KvPair {
            key: format!("s/{key}"),
            session: (*session).to_owned(),
            value: Base64(value.as_bytes().to_vec().into()),
            modify_index: 7,
            ..KvPair::default()
        };
        Snapshot::parse("s/", rows.iter().map(pair).collect())
    }

    #[test]
    fn a_challenge_waits_for_every_running_balancer() {
        let order = (
            "orders/a.test",
            "1",
            r#"{"Kind": "http-01", "Token": "t", "Answer": "t.k"}"#,
        );
        let ready = ("balancers/1", "1", r#"{"Tokens": ["t"]}"#);
        assert!(snapshot(&[order, ready]).is_answered_by_all("t"));
        assert!(!snapshot(&[order, ready, ("balancers/2", "2", "{}")]).is_answered_by_all("t"));
        assert!(snapshot(&[order, ready, ("balancers/2", "", "{}")]).is_answered_by_all("t"));
        assert!(!snapshot(&[]).is_answered_by_all("t"));
    }

    #[test]
    fn a_damaged_record_keeps_its_index_and_a_key_without_a_session_is_no_lock() {
        let snapshot = snapshot(&[("names/a.test", "", "{"), ("orders/a.test", "", "null")]);
        let record = snapshot.names.get("a.test").unwrap();
        assert_eq!((&record.value, record.index), (&NameRecord::default(), 7));
        assert!(snapshot.orders.is_empty());
    }
}
