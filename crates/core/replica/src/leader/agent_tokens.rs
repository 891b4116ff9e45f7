//! The tokens that agents use, which a restore must keep. An agent reports them when they change,
//! to each new leader, and when a restore asks for them.
//!
//! Invariant: the last report of an agent counts until the next one, however old it is.

use tribune_ordering::CollectOrdered;
use tribune_sorted::SortedMap;
use tribune_state::NodeName;
use tribune_state::cache::Cache;
use tribune_state::codec::encoded_bytes;

use super::node_reconciliation::KnownAgent;
use crate::message::ANSWER_BYTES_MAX;
use crate::request_types::TokenReports;

/// The memory for the reports of all agents. An agent whose report is dropped is named as missing.
const TOKEN_REPORTS_BYTES_MAX: usize = 64 << 20;
/// The part of an answer for the names of agents. The rest is for fingerprints.
const NAMES_BYTES_MAX: usize = ANSWER_BYTES_MAX / 4;

#[derive(Debug, Default)]
pub(crate) struct ReportedTokens {
    /// How often this leader has asked. A new one need not: all its reports are new.
    round: u64,
    reports: Cache<NodeName, TokenReport, TOKEN_REPORTS_BYTES_MAX>,
}

#[derive(Debug)]
struct TokenReport {
    /// In lower case.
    node: NodeName,
    round: u64,
    fingerprints: Vec<u64>,
}

impl ReportedTokens {
    pub fn keep(&mut self, node: &NodeName, fingerprints: &[u64]) {
        let bytes = size_of::<(NodeName, TokenReport)>()
            + 2 * node.as_str().len()
            + size_of_val(fingerprints);
        let node = node.folded();
        let round = self.round;
        let fingerprints = fingerprints.to_vec();
        self.reports.insert(
            node.clone(),
            TokenReport {
                node,
                round,
                fingerprints,
            },
            bytes,
        );
    }

    /// Every agent is missing from now on, until its next report.
    pub fn ask(&mut self) {
        self.round += 1;
    }

    /// As many as fit in a message.
    pub fn fingerprints(&self) -> Vec<u64> {
        let all = self
            .reports
            .values()
            .flat_map(|report| &report.fingerprints)
            .copied();
        let count_max = (ANSWER_BYTES_MAX - NAMES_BYTES_MAX) / encoded_bytes(&u64::MAX);
        all.collect_set().into_iter().take(count_max).collect()
    }

    /// An agent that has left uses no new tokens, so any report of it will do.
    pub fn reports(&self, agents: Vec<KnownAgent>) -> TokenReports {
        let rounds = SortedMap::from_iter(
            self.reports
                .values()
                .map(|report| (&report.node, report.round)),
        );
        let missing =
            agents
                .into_iter()
                .filter_map(|agent| match rounds.get(&agent.name.folded()) {
                    Some(round) if *round == self.round || agent.has_left => None,
                    earlier => Some((agent.name, earlier.is_some())),
                });
        let mut bytes = 0;
        let missing = missing.take_while(|agent| {
            bytes += encoded_bytes(agent);
            bytes < NAMES_BYTES_MAX
        });
        TokenReports {
            missing: missing.collect(),
            tokens: self.fingerprints(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_agent_is_missing_until_it_answers_and_its_last_report_counts() {
        let reports = |leader: &ReportedTokens| {
            let agents = [("Db", false), ("gone", true), ("web", false)];
            let agents = agents.map(|(name, has_left)| KnownAgent {
                name: name.into(),
                has_left,
            });
            let TokenReports { tokens, missing } = leader.reports(agents.into());
            let missing = missing
                .iter()
                .map(|(node, has_report)| format!("{node}:{has_report}"));
            (tokens, Vec::from_iter(missing).join(" "))
        };
        let mut leader = ReportedTokens::default();
        assert_eq!(
            reports(&leader),
            (vec![], "Db:false gone:false web:false".into())
        );
        for (node, fingerprint) in [("DB", 1), ("gone", 2), ("web", 3)] {
            leader.keep(&node.into(), &[fingerprint]);
        }
        assert_eq!(reports(&leader), (vec![1, 2, 3], String::new()));
        leader.ask();
        leader.keep(&"web".into(), &[4]);
        assert_eq!(reports(&leader), (vec![1, 2, 4], "Db:true".into()));
    }
}
