//! Tracks on the leader which ACL tokens the agents use, because a restore must keep those tokens.
//! An agent reports their fingerprints (hashes) when they change, to each new leader, and when a
//! restore asks for them.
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

/// Each agent reports to the leader which ACL tokens it uses. This is the memory limit for storing
/// those reports. If a report is evicted to make room, the leader treats its agent as if it had
/// never reported.
const TOKEN_REPORTS_BYTES_MAX: usize = 64 << 20;
/// The space for agents' names in a `TokenReports` response. The rest of the response is for the
/// hashes of the tokens that agents use.
const NAMES_BYTES_MAX: usize = ANSWER_BYTES_MAX / 4;

/// The fingerprints of the tokens that each agent has last reported to this leader.
#[derive(Debug, Default)]
pub(crate) struct ReportedTokens {
    /// How many times this leader has asked all agents to report again which ACL tokens they use.
    /// Agents report to each new leader without being asked, so those first reports belong to round
    /// 0.
    round: u64,
    /// The hashes of the ACL tokens that each agent last said it uses, by lower-case node name.
    latest: Cache<NodeName, TokenReport, TOKEN_REPORTS_BYTES_MAX>,
}

#[derive(Debug)]
struct TokenReport {
    /// The name of the agent's node, in lower case.
    node: NodeName,
    /// The value of `ReportedTokens::round` when this report arrived. That counter rises whenever a
    /// restore of a backup asks all agents to report their ACL tokens again. A report with a lower
    /// value is outdated, unless its agent has left the gossip pool and so cannot have changed its
    /// tokens.
    round: u64,
    fingerprints: Vec<u64>,
}

impl ReportedTokens {
    /// Stores the hashes of the ACL tokens that the agent of `node` says it uses. They replace the
    /// hashes that this agent reported before.
    pub fn keep(&mut self, node: &NodeName, fingerprints: &[u64]) {
        // The name counts twice, because it is both the key and a field of the report.
        let bytes = size_of::<(NodeName, TokenReport)>()
            + 2 * node.as_str().len()
            + size_of_val(fingerprints);
        let node = node.folded();
        let report = TokenReport {
            node: node.clone(),
            round: self.round,
            fingerprints: fingerprints.to_vec(),
        };
        self.latest.insert(node, report, bytes);
    }

    /// Agents tell the leader which ACL tokens they use, so that restoring a backup can keep those
    /// tokens. This function marks all such reports as outdated. The server that runs the restore
    /// then asks the agents to report again, and can see which of them have not done so yet.
    pub fn ask(&mut self) {
        self.round += 1;
    }

    /// Returns the distinct hashes of the ACL tokens that agents say they use, as many as fit in
    /// one message.
    pub fn fingerprints(&self) -> Vec<u64> {
        let reported = self
            .latest
            .values()
            .flat_map(|report| &report.fingerprints)
            .copied();
        let count_max = (ANSWER_BYTES_MAX - NAMES_BYTES_MAX) / encoded_bytes(&u64::MAX);
        reported.collect_set().into_iter().take(count_max).collect()
    }

    /// Returns the hashes of the ACL tokens that agents use, so that restoring a backup can keep
    /// those tokens.
    ///
    /// A restore can first ask all agents to report their tokens again. The result also names each
    /// of `agents` that has not answered yet, and whose tokens may therefore be missing. This list
    /// of names is cut off at `NAMES_BYTES_MAX`.
    pub fn reports(&self, agents: Vec<KnownAgent>) -> TokenReports {
        let round_by_node: SortedMap<_, _> = self
            .latest
            .values()
            .map(|report| (&report.node, report.round))
            .collect();

        let mut missing = Vec::new();
        let mut missing_bytes = 0;
        for agent in agents {
            let last_round = round_by_node.get(&agent.name.folded());
            // An agent's list of ACL tokens is up to date if it arrived after the leader last asked
            // all agents for their lists, that is, in `self.round`. For an agent that has left the
            // gossip pool, a list of any age will do, because its tokens cannot have changed since.
            let is_up_to_date =
                last_round.is_some_and(|round| *round == self.round || agent.has_left);
            if is_up_to_date {
                continue;
            }
            let has_reported_before = last_round.is_some();
            let missing_agent = (agent.name, has_reported_before);
            missing_bytes += encoded_bytes(&missing_agent);
            if missing_bytes >= NAMES_BYTES_MAX {
                break;
            }
            missing.push(missing_agent);
        }
        TokenReports {
            missing,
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
