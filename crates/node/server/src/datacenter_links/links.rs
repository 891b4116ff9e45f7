//! Implements `tribune why datacenter`: tests each link between two datacenters, from every server
//! to every server. A link is one thing that must work between them: gossip, the server port, TLS,
//! the gossip key, the choice of the primary, the caller's token, or replication.
//!
//! `test_all` has every server run `test_own`, which tests its connections to the other side. It
//! also runs `test_data` once, for the primary, the token and replication.
//!
//! Invariant: each test opens a new connection, and only to a member of this cluster or of the WAN
//! pool. Reusing a connection could hide a new firewall rule or an expired certificate.

use std::io::{self, ErrorKind};
use std::time::Duration;

use tokio::net::TcpStream;
use tokio::time::timeout;
use tribune_agent_core::server_failover::DIAL_LONGEST;
use tribune_api::operator::datacenter::{DatacenterReport, Link, LinkState, LinkTest};
use tribune_base::entropy::random_u64;
use tribune_base::task::join_all;
use tribune_client_agent::federation::{Datacenter, WanServer};
use tribune_cluster::server_call::{CallOutcome, ServerCall};
use tribune_cluster::{ClusterError, Consistency};
use tribune_replica::agents::has_acl;
use tribune_rpc::agent_message::{AgentWork, Greeting, Hop, Reply};
use tribune_rpc::{OpenConnection, OtherKey, PortAccess, agent_message, ask_once, greet};
use tribune_state::Caller;

use super::LocalServer;

/// The time limit for opening a test connection, including TLS and the check of the gossip key.
/// This is the longest that agents allow for a real connection, so a slow link that works in
/// practice passes.
const DIAL_TIME_MAX: Duration = DIAL_LONGEST;
/// The time limit for asking another server to test its links: `DIAL_TIME_MAX` to connect to that
/// server, the same for its own connection attempts, and one second for the request and the reply.
const ASK_TIME_MAX: Duration = DIAL_TIME_MAX
    .saturating_mul(2)
    .saturating_add(Duration::from_secs(1));
/// Replication between datacenters is reported as broken if it lags by more than this many seconds.
const LAG_S_MAX: u64 = 15;
/// The key prefix that makes `ServerCall::Report` cover all replicated KV keys.
const ALL_PREFIXES: &str = "";
/// The steps of opening a connection to a server, in order: reaching the port, the TLS handshake,
/// and proving the gossip key.
///
/// The variants of `Link` must be declared in this same order. `test_peer` compares them with `>`
/// to find the steps that come after a failed one.
const STAGES: [Link; 3] = [Link::Port, Link::Tls, Link::Key];

/// The direction in which a link between two datacenters is tested.
#[derive(Clone, Copy)]
struct Direction<'a> {
    from: &'a str,
    to: &'a str,
}

impl Direction<'_> {
    fn result(self, link: Link, state: LinkState, detail: impl Into<String>) -> LinkTest {
        LinkTest {
            from: self.from.to_owned(),
            to: self.to.to_owned(),
            link,
            state,
            detail: detail.into(),
        }
    }

    /// Returns an `Untested` result with this `reason` for each connectivity test: gossip, the
    /// server port, TLS and the gossip key.
    fn untested(self, reason: &str) -> Vec<LinkTest> {
        let links = [Link::Gossip].into_iter().chain(STAGES);
        links
            .map(|link| self.result(link, LinkState::Untested, reason))
            .collect()
    }
}

/// Tests whether this datacenter and `other` can work together. Every server on each side tests
/// gossip, the server port, TLS and the gossip key towards the other side. Returns all results.
pub async fn test_all(server: &LocalServer<'_>, other: &str, caller: &Caller) -> Vec<LinkTest> {
    let home = server.datacenter;
    let outbound = Direction {
        from: home,
        to: other,
    };
    let inbound = Direction {
        from: other,
        to: home,
    };
    let (remote_datacenter, access) = match find_datacenter(server, outbound).await {
        Ok(found) => found,
        Err(test) => return vec![test],
    };
    let view = &server.view;
    let local_peers = view
        .current_servers()
        .filter(|row| row.raft_id != server.raft_id);
    let local_peers = local_peers.map(|row| (outbound, row.name.to_string(), row.address.clone()));
    let remote_servers = remote_datacenter
        .servers
        .iter()
        .map(|remote| (inbound, remote.node.clone(), remote.address.to_string()));
    // Ask every other server in both datacenters to test its connections to the opposite
    // datacenter.
    let requests: Vec<_> = local_peers
        .chain(remote_servers)
        .map(|(direction, node, address)| async move {
            let answer = timeout(ASK_TIME_MAX, ask_server(access, direction, home, &address)).await;
            match answer.map_err(io::Error::from).flatten() {
                Ok(tests) => tests,
                Err(error) => direction.untested(&format!("cannot ask {node}: {error}")),
            }
        })
        .collect();

    let (own_tests, tests_of_others, data_tests) = tokio::join!(
        test_own(server, other),
        join_all(requests),
        test_data(server, outbound, caller)
    );
    [
        test_names(server, outbound),
        own_tests,
        test_names(server, inbound),
        tests_of_others.concat(),
        data_tests,
    ]
    .concat()
}

/// Checks that only one cluster in the WAN pool uses the datacenter name `direction.to`. Returns
/// one failed result for each conflict over that name, and nothing if there is none.
fn test_names(server: &LocalServer<'_>, direction: Direction<'_>) -> Vec<LinkTest> {
    let conflicts = server
        .wan
        .map(|(pool, _)| pool.name_conflicts())
        .unwrap_or_default();
    conflicts
        .iter()
        .filter(|conflict| conflict.is_about(direction.to))
        .map(|conflict| direction.result(Link::Gossip, LinkState::Broken, conflict.to_string()))
        .collect()
}

/// Tests whether this server can reach each server of the datacenter `other`, by gossip and on the
/// server port.
pub async fn test_own(server: &LocalServer<'_>, other: &str) -> Vec<LinkTest> {
    let direction = Direction {
        from: server.datacenter,
        to: other,
    };
    let Ok(_permit) = server.state.link_tests.try_acquire() else {
        return direction.untested("too many tests run at once");
    };
    match find_datacenter(server, direction).await {
        Ok((remote, access)) => {
            let tests = remote
                .servers
                .iter()
                .map(|peer| test_peer(server, access, direction, peer));
            join_all(tests).await.concat()
        }
        Err(test) => vec![test],
    }
}

/// Finds the datacenter `direction.to` in the WAN gossip pool. If it is not there, returns a failed
/// test result that explains why.
async fn find_datacenter<'a>(
    server: &LocalServer<'a>,
    direction: Direction<'_>,
) -> Result<(Datacenter, &'a PortAccess), LinkTest> {
    let broken = |problem| {
        direction.result(
            Link::Gossip,
            LinkState::Broken,
            format!("{} {problem}", own_node_name(server)),
        )
    };
    let Some((pool, access)) = server.wan else {
        return Err(broken(
            "is not in the WAN pool: check ports.serf_wan".to_owned(),
        ));
    };
    if let Some(found) = pool
        .datacenters()
        .await
        .into_iter()
        .find(|datacenter| datacenter.is_named(direction.to))
    {
        return Ok((found, access));
    }

    let join_failure = pool.join_failure();
    let cause = if !pool.members_in(direction.to).is_empty() {
        "Its servers have left, or run a version before 0.4".to_owned()
    } else if let Some((agent, error)) = join_failure {
        format!("The last join that failed was with {agent}: {error}")
    } else {
        "Check the name, and set retry_join_wan".to_owned()
    };
    Err(broken(format!(
        "knows no server of {}. {cause}",
        direction.to
    )))
}

/// Tests gossip to one remote server, and dials it once to test all stages of a connection. The
/// stages before a failed one count as passed, and those after it as untested.
async fn test_peer(
    server: &LocalServer<'_>,
    access: &PortAccess,
    direction: Direction<'_>,
    peer: &WanServer,
) -> Vec<LinkTest> {
    let endpoints = LinkTest::describe_endpoints(&own_node_name(server), &peer.node, peer.address);
    let dial = within_dial_time(access.dial_in(direction.to, peer.address));
    let (gossip, dialled) = tokio::join!(test_gossip(server, direction, peer), dial);

    let mut tests = vec![gossip];
    for link in STAGES {
        tests.push(match &dialled {
            Ok(open) if link == Link::Tls && open.stream.certificates().is_none() => {
                direction.result(link, LinkState::Unused, &endpoints)
            }
            Ok(_) if link == Link::Key && !access.has_key() => {
                direction.result(link, LinkState::Unused, &endpoints)
            }
            Err(error) if link == broken_stage(error) => {
                direction.result(link, LinkState::Broken, format!("{endpoints}: {error}"))
            }
            Err(error) if link > broken_stage(error) => {
                direction.result(link, LinkState::Untested, "")
            }
            // `link` is one stage of opening a connection, such as the TLS handshake. This stage
            // has succeeded: the connection either opened, or failed at a later stage.
            _ => direction.result(link, LinkState::Ok, &endpoints),
        });
    }
    tests
}

/// Connects to a peer's gossip port. Its status in the pool is not enough: other servers relay
/// gossip, so a member can be alive although this server cannot reach it.
async fn test_gossip(
    server: &LocalServer<'_>,
    direction: Direction<'_>,
    peer: &WanServer,
) -> LinkTest {
    let members = server
        .wan
        .map(|(pool, _)| pool.members_in(direction.to))
        .unwrap_or_default();
    let member = members
        .iter()
        .find(|member| *member.name == format!("{}.{}", peer.node, direction.to));
    let Some(address) = member.map(|member| member.address) else {
        return direction.result(
            Link::Gossip,
            LinkState::Untested,
            format!("{} has left", peer.node),
        );
    };
    let endpoints = format!("{} to {} at {address}", own_node_name(server), peer.node);
    let reason = match within_dial_time(TcpStream::connect(address)).await {
        Ok(_) if peer.is_alive => return direction.result(Link::Gossip, LinkState::Ok, endpoints),
        Ok(_) => {
            "it does not answer probes: check that it runs, and has the same gossip key".into()
        }
        Err(error) => error.to_string(),
    };
    direction.result(
        Link::Gossip,
        LinkState::Broken,
        format!("{endpoints}: {reason}"),
    )
}

async fn within_dial_time<T>(dial: impl Future<Output = io::Result<T>>) -> io::Result<T> {
    let dialled = timeout(DIAL_TIME_MAX, dial).await;
    dialled.unwrap_or_else(|_| Err(io::Error::other("it does not answer")))
}

/// Returns the step of opening a connection at which `error` occurred.
///
/// A wrong gossip key and a refused TLS setup both give `PermissionDenied`. They can be told apart
/// because the error for a wrong gossip key has `OtherKey` as its cause.
fn broken_stage(error: &io::Error) -> Link {
    if OtherKey::is_cause_of(error) {
        Link::Key
    } else if error.kind() == ErrorKind::PermissionDenied {
        Link::Tls
    } else {
        Link::Port
    }
}

/// The node name of this server, for messages.
fn own_node_name(server: &LocalServer<'_>) -> String {
    let view = &server.view;
    view.server(server.raft_id)
        .map_or("this server".to_owned(), |row| row.name.to_string())
}

/// Asks the server at `address`, which is in the datacenter `direction.from`, to test its
/// connections to the datacenter `direction.to`. Returns that server's results.
///
/// `home` is the name of our own datacenter, which may or may not be `direction.from`.
async fn ask_server(
    access: &PortAccess,
    direction: Direction<'_>,
    home: &str,
    address: &str,
) -> io::Result<Vec<LinkTest>> {
    let OpenConnection { mut stream, .. } = access.dial_in(direction.from, address).await?;
    let greeting = Greeting {
        process: random_u64(),
        node: format!("a server of {home}"),
        datacenter: direction.from.to_owned(),
    };
    // A server treats connections from other datacenters differently, for example in its connection
    // limits, so announce such a connection.
    let hop = (direction.from != home).then_some(Hop::FromServer);
    if let Some(refusal) = greet(&mut stream, &greeting, hop).await? {
        return Err(io::Error::other(refusal));
    }
    let work = AgentWork::Call(
        Caller::Anonymous,
        ServerCall::TestLinks(direction.to.to_owned()),
    );
    let (_, reply) = ask_once(&mut stream, &work, ASK_TIME_MAX).await?;
    match agent_message::decode(&reply) {
        Ok(Reply::Called(CallOutcome::Links(tests))) => Ok(tests),
        _ => Err(io::Error::other("it runs an earlier version")),
    }
}

/// Checks that the local and the remote datacenter agree on the primary, and that the remote one
/// accepts the caller's token. Also reports the state of replication in both directions.
async fn test_data(
    server: &LocalServer<'_>,
    outbound: Direction<'_>,
    caller: &Caller,
) -> Vec<LinkTest> {
    // Yields the remote datacenter's status report, and the error if it refuses the caller's ACL
    // token.
    let ask_remote = async {
        let federation = server.federation.as_ref().ok_or(ClusterError::Stopping)?;
        let remote = federation.cluster(outbound.to).await?;
        let permissions = remote.permissions(caller.clone(), Consistency::Stale);
        let report = remote.call(ServerCall::Report(ALL_PREFIXES.to_owned()), caller.clone());
        match tokio::join!(report, permissions) {
            (Ok(CallOutcome::Report(report)), permissions) => Ok((report, permissions.err())),
            (outcome, _) => Err(outcome.err().unwrap_or(ClusterError::UnknownRequest)),
        }
    };
    // The local status report need not be filtered for the caller, because
    // `ServerCall::WhyDatacenter` has already required `operator:read`.
    let local_report = match server
        .cluster
        .call(ServerCall::Report(ALL_PREFIXES.to_owned()), Caller::Server)
        .await
    {
        Ok(CallOutcome::Report(report)) => report,
        _ => DatacenterReport::default(),
    };
    let mut tests = replication_results(outbound, &local_report);
    let inbound = Direction {
        from: outbound.to,
        to: outbound.from,
    };
    let (remote_report, token_error) = match timeout(ASK_TIME_MAX, ask_remote).await {
        Ok(Ok(answer)) => answer,
        timeout_or_error => {
            let is_old = matches!(timeout_or_error, Ok(Err(ClusterError::UnknownRequest)));
            let reason = if is_old {
                "runs an earlier version"
            } else {
                "does not answer requests"
            };
            let reason = format!("{} {reason}", outbound.to);
            tests.push(outbound.result(Link::Primary, LinkState::Untested, &reason));
            tests.push(outbound.result(Link::Token, LinkState::Untested, &reason));
            tests.push(inbound.result(Link::Replication, LinkState::Untested, &reason));
            return tests;
        }
    };

    let members = server
        .wan
        .map(|(pool, _)| pool.members_in(outbound.to))
        .unwrap_or_default();
    // `server.primary` names the datacenter that owns the ACL data, so it is set exactly if ACLs
    // are enabled in this datacenter.
    let has_acl_here = server.primary.is_some();
    let has_acl_there = members.iter().any(has_acl);
    let (primary_here, primary_there) = primaries_to_compare(
        &local_report.primary,
        has_acl_here,
        &remote_report.primary,
        has_acl_there,
    );
    tests.push(compare_primaries(outbound, primary_here, primary_there));

    let token_test = if !has_acl_there {
        outbound.result(Link::Token, LinkState::Unused, "")
    } else if let Some(error) = token_error {
        let detail = format!("{} does not accept your token: {error}", outbound.to);
        outbound.result(Link::Token, LinkState::Broken, detail)
    } else {
        outbound.result(Link::Token, LinkState::Ok, "")
    };
    tests.push(token_test);
    tests.extend(replication_results(inbound, &remote_report));
    tests
}

/// Returns the names of the local and the remote primary, for the check that two datacenters agree
/// on their primary. Whether they must agree depends on which of them has ACLs enabled, so a name
/// may be replaced by an empty string, which means "no primary".
fn primaries_to_compare<'a>(
    primary_here: &'a str,
    has_acl_here: bool,
    primary_there: &'a str,
    has_acl_there: bool,
) -> (&'a str, &'a str) {
    const NO_PRIMARY: &str = "";
    let are_both_set = !primary_here.is_empty() && !primary_there.is_empty();
    match (has_acl_here, has_acl_there) {
        // With ACLs, both datacenters must get their ACL data from the same primary. So it is also
        // a mismatch if one datacenter names a primary and the other names none.
        (true, true) => (primary_here, primary_there),
        // ACLs on only one side are a misconfiguration, which must show up as a mismatch.
        (true, false) => (primary_here, NO_PRIMARY),
        (false, true) => (NO_PRIMARY, primary_there),
        // Without ACLs, a datacenter needs a primary only if it uses the service mesh. It may
        // therefore be right to name none, so compare the names only if both datacenters have one.
        (false, false) if are_both_set => (primary_here, primary_there),
        (false, false) => (NO_PRIMARY, NO_PRIMARY),
    }
}

/// Checks that two datacenters have the same primary. An empty name means that a datacenter has
/// none.
fn compare_primaries(outbound: Direction<'_>, local: &str, remote: &str) -> LinkTest {
    if local == remote {
        let state = if local.is_empty() {
            LinkState::Unused
        } else {
            LinkState::Ok
        };
        return outbound.result(Link::Primary, state, "");
    }

    let Direction { from, to } = outbound;
    let local = if local.is_empty() { "none" } else { local };
    let remote = if remote.is_empty() { "none" } else { remote };
    let advice = "set the same primary_datacenter and acl.enabled on all servers, or \
                  choose one with `tribune operator promote`";
    let detail =
        format!("the primary of {from} is {local}, and that of {to} is {remote}: {advice}");
    outbound.result(Link::Primary, LinkState::Broken, detail)
}

/// Converts the status `report` of the datacenter `direction.from` into test results: one for each
/// set of rows that it replicates from `direction.to`.
fn replication_results(direction: Direction<'_>, report: &DatacenterReport) -> Vec<LinkTest> {
    let result = |state, detail| direction.result(Link::Replication, state, detail);
    let mut tests = Vec::new();
    for copy in &report.replication {
        if copy.source != direction.to {
            continue;
        }
        let subject = copy.subject();
        let lag_s = copy.lag_ms.div_ceil(1000);
        tests.push(match copy.error.as_str() {
            "" if lag_s <= LAG_S_MAX => {
                result(LinkState::Ok, format!("{subject}, {lag_s} s behind"))
            }
            "" => result(LinkState::Broken, format!("{subject}, {lag_s} s behind")),
            error => result(
                LinkState::Broken,
                format!("{subject}, {lag_s} s behind: {error}"),
            ),
        });
    }

    if report.incomplete {
        let detail = "your token cannot read some prefixes".to_owned();
        tests.push(result(LinkState::Untested, detail));
    } else if tests.is_empty() {
        tests.push(result(LinkState::Unused, String::new()));
    }
    tests
}

#[cfg(test)]
mod tests {
    use std::future::pending;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_link_is_broken_only_if_it_is_too_slow_for_requests() {
        let margin = Duration::from_millis(10);
        for (time, works) in [
            (DIAL_LONGEST - margin, true),
            (DIAL_LONGEST + margin, false),
        ] {
            let dial = async {
                let _ = timeout(time, pending::<()>()).await;
                Ok(())
            };
            assert_eq!(within_dial_time(dial).await.is_ok(), works, "{time:?}");
        }
    }
}
