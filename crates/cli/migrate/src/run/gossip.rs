//! Before a move: tests that every member of the pool reaches the gossip port of the new servers.
//!
//! Being alive in the pool does not show that. Consul's servers pass messages on between members
//! that cannot reach each other, until the move stops them.
//!
//! The test has each new server ask all members for their gossip keys, and counts the replies.

use tribune_cli_base::Failure;
use tribune_client::Client;

use crate::join::join_all;
use crate::plan::findings::Finding;
use crate::roll_call::{self, Replies};
use crate::servers::{ServerApis, Servers};
use crate::{consul, listed};

/// The result of testing whether all members of the gossip pool can reach one Tribune server by
/// UDP.
enum TestResult {
    AllAnswer,
    SomeAreSilent {
        silent: usize,
        alive: usize,
    },
    /// We could not test whether the pool's members reach this server. The test asks the server,
    /// through its HTTP API, to collect the gossip keys of all members. That is impossible if we
    /// cannot use the API, or if gossip is not encrypted.
    Untested,
}

/// Tests whether every member of the gossip pool can reach the gossip port of each Tribune server.
/// Reports the servers that some members cannot reach, and those that could not be tested.
pub(super) async fn check(
    consul_leader: &Client,
    new_servers: &Servers,
    apis: &ServerApis,
) -> Result<Vec<Finding>, Failure> {
    let tests = new_servers
        .keys()
        .map(|name| test_server(consul_leader, apis.get(name)));
    let results = join_all(tests).await;
    let mut findings = Vec::new();
    let mut untested = Vec::new();
    for (name, result) in new_servers.keys().zip(results) {
        match result? {
            TestResult::AllAnswer => {}
            TestResult::SomeAreSilent { silent, alive } => findings.push(Finding::change(format!(
                "{silent} of {alive} agents do not answer {name} by UDP. Open its gossip port to \
                 all agents and servers."
            ))),
            TestResult::Untested => untested.push(name),
        }
    }
    if !untested.is_empty() {
        findings.push(Finding::unchecked(format!(
            "Check that all agents reach the gossip port of {} by UDP. This command can test that \
             only if gossip is encrypted, and if it reaches the server's HTTP API.",
            listed(untested)
        )));
    }
    Ok(findings)
}

async fn test_server(consul_leader: &Client, api: Option<&Client>) -> Result<TestResult, Failure> {
    let Some(api) = api else {
        return Ok(TestResult::Untested);
    };
    let alive_before = count_alive(consul_leader).await?;
    let is_decided = |replies: Replies| match replies {
        Replies::WithKeys(count) => count >= alive_before,
        Replies::Failures(_) => true,
    };
    let Ok(Replies::WithKeys(answered)) = roll_call::repeat_until(api, is_decided).await else {
        return Ok(TestResult::Untested);
    };
    // An agent may have stopped shortly before we sent the keyring query. `alive_before` then
    // includes that agent, although it could not reply. Gossip may have noticed the failure by now,
    // so count the live members again to avoid a false alarm.
    let alive = count_alive(consul_leader).await?.min(alive_before);
    if answered >= alive {
        return Ok(TestResult::AllAnswer);
    }
    Ok(TestResult::SomeAreSilent {
        silent: alive - answered,
        alive,
    })
}

/// Counts the members of the gossip pool that are alive. We expect this many members to answer when
/// we test whether they can reach a Tribune server.
///
/// The count must come from Consul's leader. The Tribune server may already consider a member
/// failed if the two cannot reach each other. With the server's own count, the test would pass
/// despite that member.
async fn count_alive(consul_leader: &Client) -> Result<usize, Failure> {
    let members = consul::members(consul_leader).await?;
    Ok(members.iter().filter(|member| member.is_alive()).count())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::plan::findings::Severity;
    use crate::testing::{agent, client};

    #[tokio::test]
    async fn every_member_that_consul_takes_for_alive_must_answer_each_new_server() {
        let members = json!([{ "Status": 1 }, { "Status": 1 }, { "Status": 4 }]);
        let leader = client(agent(json!({ "/v1/agent/members": members })));
        let servers = Servers::from([("t1".to_owned(), ([127, 0, 0, 1], 8300).into())]);
        for (answer, expected) in [
            (json!([{ "NumNodes": 2 }]), None),
            (json!([{ "NumNodes": 1 }]), Some(Severity::Change)),
            (json!(403), Some(Severity::Unchecked)),
        ] {
            let api = client(agent(json!({ "/v1/operator/keyring": answer })));
            let apis = ServerApis::from_iter([("t1".to_owned(), api)]);
            let found = check(&leader, &servers, &apis).await.unwrap();
            assert_eq!(found.first().map(|finding| finding.severity), expected);
        }
        let found = check(&leader, &servers, &ServerApis::new()).await.unwrap();
        assert_eq!(found[0].severity, Severity::Unchecked);
    }
}
