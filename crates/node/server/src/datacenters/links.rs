//! `why datacenter`: tests each link between two datacenters, from every server to every server.
//!
//! Invariant: each test uses a new connection, and only to a member of this cluster or of the WAN
//! pool. An open connection could hide a new firewall rule or an expired certificate.

use std::io::{self, ErrorKind};
use std::time::Duration;

use tokio::net::TcpStream;
use tokio::time::timeout;
use tribune_agent_core::client_agent::DIAL_LONGEST;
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

use super::Home;

/// The time for a connection with TLS and proofs. With less than requests allow, a slow link that
/// works would be called broken.
const DIAL_TIME_MAX: Duration = DIAL_LONGEST;
/// The time for a connection to a server, for its own tests, and for the messages in between.
const ASK_TIME_MAX: Duration = DIAL_TIME_MAX
    .saturating_mul(2)
    .saturating_add(Duration::from_secs(1));
/// A copy that lags longer counts as broken.
const LAG_S_MAX: u64 = 15;
/// The links that a connection passes, in order.
const STAGES: [Link; 3] = [Link::Port, Link::Tls, Link::Key];

/// From one datacenter to another.
#[derive(Clone, Copy)]
struct Direction<'a> {
    from: &'a str,
    to: &'a str,
}

impl Direction<'_> {
    fn result(self, link: Link, state: LinkState, detail: impl Into<String>) -> LinkTest {
        let from = self.from.to_owned();
        let to = self.to.to_owned();
        LinkTest {
            from,
            to,
            link,
            state,
            detail: detail.into(),
        }
    }

    fn untested(self, why: &str) -> Vec<LinkTest> {
        let links = [Link::Gossip].into_iter().chain(STAGES);
        links
            .map(|link| self.result(link, LinkState::Untested, why))
            .collect()
    }
}

/// The tests of all servers of both datacenters.
pub async fn test_all(server: &Home<'_>, other: &str, caller: &Caller) -> Vec<LinkTest> {
    let home = server.datacenter;
    let out = Direction {
        from: home,
        to: other,
    };
    let back = Direction {
        from: other,
        to: home,
    };
    let (there, access) = match find(server, out).await {
        Ok(found) => found,
        Err(test) => return vec![test],
    };
    let view = &server.view;
    let peers = view
        .current_servers()
        .filter(|row| row.raft_id != server.raft_id);
    let peers = peers.map(|row| (out, row.name.to_string(), row.address.clone()));
    let remote = there
        .servers
        .iter()
        .map(|it| (back, it.node.clone(), it.address.to_string()));
    let asked: Vec<_> = peers
        .chain(remote)
        .map(|(way, node, address)| async move {
            let asked = timeout(ASK_TIME_MAX, ask_server(access, way, home, &address)).await;
            match asked.map_err(io::Error::from).flatten() {
                Ok(tests) => tests,
                Err(error) => way.untested(&format!("cannot ask {node}: {error}")),
            }
        })
        .collect();
    let (own, others, data) = tokio::join!(
        test_own(server, other),
        join_all(asked),
        test_data(server, out, caller)
    );
    [
        test_names(server, out),
        own,
        test_names(server, back),
        others.concat(),
        data,
    ]
    .concat()
}

/// A broken link, if several clusters use the name of the datacenter at its end.
fn test_names(server: &Home<'_>, way: Direction<'_>) -> Vec<LinkTest> {
    let conflicts = server
        .wan
        .map(|(pool, _)| pool.name_conflicts())
        .unwrap_or_default();
    let shared = conflicts
        .iter()
        .filter(|conflict| conflict.is_about(way.to));
    shared
        .map(|why| way.result(Link::Gossip, LinkState::Broken, why.to_string()))
        .collect()
}

/// The tests of this server's links to each server of another datacenter.
pub async fn test_own(server: &Home<'_>, other: &str) -> Vec<LinkTest> {
    let way = Direction {
        from: server.datacenter,
        to: other,
    };
    let Ok(_turn) = server.state.link_tests.try_acquire() else {
        return way.untested("too many tests run at once");
    };
    match find(server, way).await {
        Ok((there, access)) => {
            let tests = there
                .servers
                .iter()
                .map(|peer| test_peer(server, access, way, peer));
            join_all(tests).await.concat()
        }
        Err(test) => vec![test],
    }
}

/// The other datacenter, or why gossip does not know it.
async fn find<'a>(
    server: &Home<'a>,
    way: Direction<'_>,
) -> Result<(Datacenter, &'a PortAccess), LinkTest> {
    let broken = |why| {
        way.result(
            Link::Gossip,
            LinkState::Broken,
            format!("{} {why}", node(server)),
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
        .find(|it| it.is_named(way.to))
    {
        return Ok((found, access));
    }
    let cause = match pool.join_failure() {
        _ if !pool.members_in(way.to).is_empty() => {
            "Its servers have left, or run a version before 0.4".to_owned()
        }
        Some((agent, why)) => format!("The last join that failed was with {agent}: {why}"),
        None => "Check the name, and set retry_join_wan".to_owned(),
    };
    Err(broken(format!("knows no server of {}. {cause}", way.to)))
}

async fn test_peer(
    server: &Home<'_>,
    access: &PortAccess,
    way: Direction<'_>,
    peer: &WanServer,
) -> Vec<LinkTest> {
    let ends = format!("{} to {} at {}", node(server), peer.node, peer.address);
    let dial = in_time(access.dial_in(way.to, peer.address));
    let (gossip, dialled) = tokio::join!(test_gossip(server, way, peer), dial);
    let stage = |link: Link| match &dialled {
        Ok(open) if link == Link::Tls && open.stream.certificates().is_none() => {
            way.result(link, LinkState::Unused, &ends)
        }
        Ok(_) if link == Link::Key && !access.has_key() => {
            way.result(link, LinkState::Unused, &ends)
        }
        Err(error) if link == broken_stage(error) => {
            way.result(link, LinkState::Broken, format!("{ends}: {error}"))
        }
        Err(error) if link > broken_stage(error) => way.result(link, LinkState::Untested, ""),
        _ => way.result(link, LinkState::Ok, &ends),
    };
    [gossip].into_iter().chain(STAGES.map(stage)).collect()
}

/// Other servers pass gossip on, so a member can be alive although this one cannot reach it.
async fn test_gossip(server: &Home<'_>, way: Direction<'_>, peer: &WanServer) -> LinkTest {
    let members = server
        .wan
        .map(|(pool, _)| pool.members_in(way.to))
        .unwrap_or_default();
    let member = members
        .iter()
        .find(|it| *it.name == format!("{}.{}", peer.node, way.to));
    let Some(address) = member.map(|it| it.address) else {
        return way.result(
            Link::Gossip,
            LinkState::Untested,
            format!("{} has left", peer.node),
        );
    };
    let ends = format!("{} to {} at {address}", node(server), peer.node);
    let why = match in_time(TcpStream::connect(address)).await {
        Ok(_) if peer.is_alive => return way.result(Link::Gossip, LinkState::Ok, ends),
        Ok(_) => {
            "it does not answer probes: check that it runs, and has the same gossip key".into()
        }
        Err(error) => error.to_string(),
    };
    way.result(Link::Gossip, LinkState::Broken, format!("{ends}: {why}"))
}

async fn in_time<T>(dial: impl Future<Output = io::Result<T>>) -> io::Result<T> {
    let dialled = timeout(DIAL_TIME_MAX, dial).await;
    dialled.unwrap_or_else(|_| Err(io::Error::other("it does not answer")))
}

fn broken_stage(error: &io::Error) -> Link {
    match error.kind() {
        _ if OtherKey::is_cause_of(error) => Link::Key,
        ErrorKind::PermissionDenied => Link::Tls,
        _ => Link::Port,
    }
}

fn node(server: &Home<'_>) -> String {
    let view = &server.view;
    view.server(server.raft_id)
        .map_or("this server".to_owned(), |row| row.name.to_string())
}

/// Lets the server at an address run its own tests.
async fn ask_server(
    access: &PortAccess,
    way: Direction<'_>,
    home: &str,
    address: &str,
) -> io::Result<Vec<LinkTest>> {
    let OpenConnection { mut stream, .. } = access.dial_in(way.from, address).await?;
    let process = random_u64();
    let datacenter = way.from.to_owned();
    let greeting = Greeting {
        process,
        node: format!("a server of {home}"),
        datacenter,
    };
    let hop = (way.from != home).then_some(Hop::FromServer);
    if let Some(refusal) = greet(&mut stream, &greeting, hop).await? {
        return Err(io::Error::other(refusal));
    }
    let work = AgentWork::Call(Caller::Anonymous, ServerCall::TestLinks(way.to.to_owned()));
    match agent_message::decode(&ask_once(&mut stream, &work, ASK_TIME_MAX).await?.1) {
        Ok(Reply::Called(CallOutcome::Links(tests))) => Ok(tests),
        _ => Err(io::Error::other("it runs an earlier version")),
    }
}

/// Compares the primary datacenters, tries the caller's token, and reads the state of the copies.
async fn test_data(server: &Home<'_>, out: Direction<'_>, caller: &Caller) -> Vec<LinkTest> {
    let ask = async {
        let federation = server.federation.as_ref().ok_or(ClusterError::Stopping)?;
        let there = federation.cluster(out.to).await?;
        let rights = there.rights(caller.clone(), Consistency::Stale);
        match tokio::join!(
            there.call(ServerCall::Report(String::new()), caller.clone()),
            rights
        ) {
            (Ok(CallOutcome::Report(report)), rights) => Ok((report, rights.err())),
            (outcome, _) => Err(outcome.err().unwrap_or(ClusterError::UnknownRequest)),
        }
    };
    // The caller may read all of it: it has operator:read here.
    let own = match server
        .cluster
        .call(ServerCall::Report(String::new()), Caller::Server)
        .await
    {
        Ok(CallOutcome::Report(report)) => report,
        _ => DatacenterReport::default(),
    };
    let mut tests = copy_results(out, &own);
    let back = Direction {
        from: out.to,
        to: out.from,
    };
    let (report, refusal) = match timeout(ASK_TIME_MAX, ask).await {
        Ok(Ok(answer)) => answer,
        result => {
            let is_old = matches!(result, Ok(Err(ClusterError::UnknownRequest)));
            let why = if is_old {
                "runs an earlier version"
            } else {
                "does not answer requests"
            };
            let why = format!("{} {why}", out.to);
            let links = [
                (out, Link::Primary),
                (out, Link::Token),
                (back, Link::Replication),
            ];
            tests.extend(links.map(|(way, link)| way.result(link, LinkState::Untested, &why)));
            return tests;
        }
    };
    let named = |name: &str| if name.is_empty() { "none" } else { name }.to_owned();
    let members = server
        .wan
        .map(|(pool, _)| pool.members_in(out.to))
        .unwrap_or_default();
    let has_acl_here = server.primary.is_some();
    let has_acl_there = members.iter().any(has_acl);
    // Without access control, a primary counts only if both name one.
    let are_named = !own.primary.is_empty() && !report.primary.is_empty();
    let are_compared = are_named && !has_acl_here && !has_acl_there;
    let [here, there] = [(&own, has_acl_here), (&report, has_acl_there)].map(|(it, has_acl)| {
        if has_acl || are_compared {
            it.primary.as_str()
        } else {
            ""
        }
    });
    tests.push(match (here.is_empty(), here == there) {
        (true, true) => out.result(Link::Primary, LinkState::Unused, ""),
        (false, true) => out.result(Link::Primary, LinkState::Ok, ""),
        (_, false) => {
            let Direction { from, to } = out;
            let here = named(here);
            let there = named(there);
            let advice = "set the same primary_datacenter and acl.enabled on all servers, or \
                          choose one with `tribune operator promote`";
            let why =
                format!("the primary of {from} is {here}, and that of {to} is {there}: {advice}");
            out.result(Link::Primary, LinkState::Broken, why)
        }
    });
    tests.push(match refusal {
        _ if !has_acl_there => out.result(Link::Token, LinkState::Unused, ""),
        None => out.result(Link::Token, LinkState::Ok, ""),
        Some(why) => {
            let why = format!("{} does not accept your token: {why}", out.to);
            out.result(Link::Token, LinkState::Broken, why)
        }
    });
    [tests, copy_results(back, &report)].concat()
}

/// The results for what a datacenter copies from the other one.
fn copy_results(way: Direction<'_>, report: &DatacenterReport) -> Vec<LinkTest> {
    let result = |state, detail| way.result(Link::Replication, state, detail);
    let copies = report
        .replication
        .iter()
        .filter(|copy| copy.source == way.to)
        .map(|copy| {
            let subject = copy.subject();
            let lag_s = copy.lag_ms.div_ceil(1000);
            match copy.error.as_str() {
                "" if lag_s <= LAG_S_MAX => {
                    result(LinkState::Ok, format!("{subject}, {lag_s} s behind"))
                }
                "" => result(LinkState::Broken, format!("{subject}, {lag_s} s behind")),
                error => result(
                    LinkState::Broken,
                    format!("{subject}, {lag_s} s behind: {error}"),
                ),
            }
        });
    let rest = if report.incomplete {
        result(
            LinkState::Untested,
            "your token cannot read some prefixes".to_owned(),
        )
    } else {
        result(LinkState::Unused, String::new())
    };
    let tests = Vec::from_iter(copies);
    let is_needed = tests.is_empty() || report.incomplete;
    tests.into_iter().chain(is_needed.then_some(rest)).collect()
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
            assert_eq!(in_time(dial).await.is_ok(), works, "{time:?}");
        }
    }
}
