//! A pool without a label, which Consul's agents can join. There, every server starts with the role
//! of a client agent, and the core decides when it offers itself.
//!
//! Invariant: a server offers itself only after it has the whole state of another member. Gossip
//! names members one by one, so Consul's clients may be known before their servers.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};
use tribune_cluster::{Cluster, Read, Wait};
use tribune_config::RuntimeConfig;
use tribune_gossip::{MemberStatus, Members};
use tribune_gossip_driver::{Gossip, Stopped};
use tribune_replica::agents::{
    self, ASKS_FOR_STANDBY, MET_SERVERS, ROLE, ROLE_CLIENT, SERVES_CONSUL, TRIBUNE_ROLE,
};
use tribune_replica::clusters::{ClusterTag, Conduct, OtherServers};
use tribune_replica::consul_members::{Candidate, Census, Duty, Rivals, is_consul};
use tribune_server::{NEW_LEADER_EVENT, Server};
use tribune_state::system::Mode;
use tribune_state::{Caller, Index, Source, query};

use crate::joining::join_one;
use crate::pool_marks::{self, MET_CONSUL};
use crate::stepping_back::{self, SteppingBack};
use crate::{LanPool, refused_agents};

/// After this time, another member is asked for its state.
const EXCHANGE_TIME_MAX: Duration = Duration::from_secs(1);
const RETRY_PAUSE: Duration = Duration::from_millis(100);
/// In a large pool that changes all the time, this task rests so many times as long as it works.
const REST_FACTOR: u32 = 9;
const MODE_WAIT_MAX: Duration = Duration::from_secs(600);
/// A client agent may find Tribune's servers a moment after Consul's.
const WARNING_DELAY: Duration = Duration::from_secs(5);
/// Within this time, the whole pool has heard that a server is back.
const SPREAD_TIME: Duration = Duration::from_secs(1);
/// How often a server that is back is confirmed: an agent may have heard of it late.
const CONFIRMATIONS: usize = 3;
/// The agents in `retry_join` answer within this time, if they run.
const FIRST_JOIN_TIME: Duration = Duration::from_secs(1);
/// A leader has put its cluster in standby within this time, if it ever does.
const DECISION_TIME: Duration = Duration::from_secs(2);

/// Changes the tags with which an agent starts in such a pool.
pub(crate) fn hide(tags: &mut BTreeMap<String, String>, config: &RuntimeConfig) {
    let role = if config.role.server {
        agents::TRIBUNE_ROLE_SERVER
    } else {
        agents::TRIBUNE_ROLE_CLIENT
    };
    tags.insert(TRIBUNE_ROLE.to_owned(), role.to_owned());
    tags.insert(ROLE.to_owned(), ROLE_CLIENT.to_owned());
    if config.role.server && config.join.serves_consul_agents {
        let claim = stepping_back::recall(config.role.data_dir.as_deref().filter(|_| !config.dev));
        tags.insert(SERVES_CONSUL.to_owned(), claim.to_string());
    }
    if config.role.server && config.join.starts_in_standby {
        tags.insert(ASKS_FOR_STANDBY.to_owned(), "1".to_owned());
    }
    if config
        .role
        .data_dir
        .as_ref()
        .is_some_and(|dir| dir.join(MET_CONSUL).exists())
    {
        tags.insert(MET_SERVERS.to_owned(), "1".to_owned());
    }
}

/// Keeps the role and the duty of a server current, until it has left the pool.
pub async fn run_on_server(pool: Arc<LanPool>, server: Server, config: RuntimeConfig) {
    let Some(gossip) = pool
        .gossip
        .as_ref()
        .filter(|_| config.join.label.is_empty())
    else {
        return;
    };
    let candidate = watch::Sender::new(Candidate {
        mode: server.view().mode(),
        is_current: false,
        serves_consul_agents: config.join.serves_consul_agents,
    });
    let confirm = async {
        tribune_server::await_current(&server).await;
        candidate
            .send_modify(|known| (known.mode, known.is_current) = (server.view().mode(), true));
        stop_asking_for_standby(&pool, &server).await
    };
    let others = async {
        let returns = confirm_returns(gossip, &server, &config.node.datacenter);
        tokio::join!(
            confirm,
            follow_mode(&server, &candidate),
            refused_agents::publish(&pool),
            returns
        )
    };
    let datacenter = &config.node.datacenter;
    tokio::select! {
        _ = follow_pool(&pool, gossip, &server, candidate.subscribe(), datacenter) => {}
        _ = others => {}
    }
}

async fn follow_mode(server: &Server, candidate: &watch::Sender<Candidate>) {
    let mut index = Index(0);
    loop {
        let wait = Some(Wait {
            index,
            max: MODE_WAIT_MAX,
        });
        let read = Read {
            wait,
            source: Source::Agent,
            ..Read::stale(&Caller::Server)
        };
        match <dyn Cluster>::read(server, query::system(), read).await {
            Ok(info) => index = info.shared().answer().index,
            Err(_) => sleep(RETRY_PAUSE).await,
        }
        candidate.send_modify(|known| known.mode = server.view().mode());
    }
}

async fn follow_pool(
    pool: &LanPool,
    gossip: &Gossip,
    server: &Server,
    mut candidates: watch::Receiver<Candidate>,
    datacenter: &str,
) -> Result<(), Stopped> {
    let mut members = gossip.watch();
    let mut knows_pool = gossip.knows_pool();
    let mut is_offered = false;
    let mut has_exchanged = false;
    let mut attempts = 0;
    let mut last_duty = Duty::default();
    let mut stepping_back = has_tag(pool, SERVES_CONSUL).then(|| SteppingBack::new(pool));
    loop {
        let began = Instant::now();
        // The members are complete before this is true.
        let is_complete = *knows_pool.borrow_and_update();
        let mut candidate = *candidates.borrow_and_update();
        let (census, others) = {
            let members = members.borrow_and_update();
            (
                Census::of(&members, datacenter),
                OtherServers::of(&members, datacenter, &pool.name),
            )
        };
        let asks_for_standby = candidate.mode.is_none() && has_tag(pool, ASKS_FOR_STANDBY);
        candidate.serves_consul_agents &= !asks_for_standby;
        let rest = began.elapsed() * REST_FACTOR;
        let duty = Duty {
            mode: candidate.mode,
            rivals: census.rivals,
        };
        if duty != last_duty {
            log_duty(duty, &census);
            last_duty = duty;
        }
        server.set_rivals(duty.rivals);
        // Agents may know this address from an earlier server, and must not read an empty state.
        let is_undecided = others.is_undecided(candidate.mode);
        let answers = duty.answers_consul_agents() && !asks_for_standby && !is_undecided;
        publish(&pool.answers_consul_agents, answers);
        let is_settled = duty.has_replaced_consul() && sees_all_peers(pool, server, datacenter);
        publish(&pool.is_settled, is_settled);
        // Until its tags name its cluster, it cannot tell its own servers from others.
        let awaits_tag = candidate.is_current && !is_offered && !names_cluster(pool);
        let is_free = others.winner.is_none() && !is_undecided && !awaits_tag;
        let offers = is_free && candidate.offers_itself(&census);
        // A cluster with a mode has met Consul's servers. Any other may be joining them just now.
        let is_sure = has_exchanged || (candidate.mode.is_some() && is_complete);
        if offers != is_offered && (is_sure || !offers) {
            change_role(pool, gossip, offers).await?;
            is_offered = offers;
        } else if offers != is_offered
            && let Some(address) = member_to_ask(&census, attempts)
        {
            attempts += 1;
            let exchange = timeout(EXCHANGE_TIME_MAX, join_one(gossip, address)).await;
            has_exchanged = matches!(exchange, Ok(Ok(Some(_))));
            if !has_exchanged {
                sleep(RETRY_PAUSE).await;
            }
            continue;
        }
        has_exchanged = false;
        if let Some(stepping_back) = &mut stepping_back {
            let has_consul_clients = !census.consul_clients.is_empty();
            let conduct = Conduct {
                duty,
                is_offered,
                has_consul_clients,
            };
            stepping_back
                .update(&others, candidate.is_current.then_some(conduct))
                .await?;
        }
        note_other_servers(pool, server, &others, candidate.mode).await?;
        sleep(rest).await;
        tokio::select! {
            changed = members.changed() => changed.map_err(|_| Stopped)?,
            Ok(()) = knows_pool.changed() => {}
            Ok(()) = candidates.changed() => {}
        }
    }
}

/// Wakes the receivers only if the value changes.
fn publish(sender: &watch::Sender<bool>, value: bool) {
    sender.send_if_modified(|known| std::mem::replace(known, value) != value);
}

/// Tells the first leader of a new cluster that other servers are at work in the pool. It may start
/// after those have stopped, and after this server has restarted.
async fn note_other_servers(
    pool: &LanPool,
    server: &Server,
    others: &OtherServers,
    mode: Option<Mode>,
) -> Result<(), Stopped> {
    let is_new = !matches!(*server.watch_cluster().borrow(), ClusterTag::Of(_));
    let has_met = match mode {
        Some(_) => false,
        None if is_new && (others.lists_consul_server || !others.preferred.is_empty()) => true,
        None => return Ok(()),
    };
    if has_tag(pool, MET_SERVERS) == has_met {
        return Ok(());
    }
    // A server that meets another Tribune cluster may join it, and must not put that in standby.
    pool_marks::note(
        pool.data_dir.as_deref(),
        MET_CONSUL,
        has_met && others.lists_consul_server,
    )
    .await;
    pool.set_tags([(MET_SERVERS, has_met.then_some("1"))]).await
}

/// A cluster that is in use gets no mode, and the tags would keep its servers from offering
/// themselves forever. The state of this server must be current.
async fn stop_asking_for_standby(pool: &LanPool, server: &Server) -> Result<(), Stopped> {
    let mut cluster = server.watch_cluster();
    cluster
        .wait_for(|tag| matches!(tag, ClusterTag::Of(_)))
        .await
        .map_err(|_| Stopped)?;
    sleep(DECISION_TIME).await;
    if !has_tag(pool, MET_SERVERS) && !has_tag(pool, ASKS_FOR_STANDBY) {
        return Ok(());
    }
    pool_marks::note(pool.data_dir.as_deref(), MET_CONSUL, false).await;
    pool.set_tags([(MET_SERVERS, None), (ASKS_FOR_STANDBY, None)])
        .await
}

fn has_tag(pool: &LanPool, name: &str) -> bool {
    pool.members
        .borrow()
        .get(&*pool.name)
        .is_some_and(|own| own.tags.get(name).is_some())
}

fn names_cluster(pool: &LanPool) -> bool {
    pool.members
        .borrow()
        .get(&*pool.name)
        .is_some_and(|own| ClusterTag::of(own).cluster().is_some())
}

/// True if this server has peers, and all are alive in its pool. With only some of them, it may be
/// in one part of a split pool.
fn sees_all_peers(pool: &LanPool, server: &Server, datacenter: &str) -> bool {
    let view = server.view();
    let members = pool.members.borrow();
    agents::has_server(&members, datacenter, &pool.name)
        && view.servers().all(|row| {
            members
                .get(row.name.as_str())
                .is_some_and(|peer| peer.status == MemberStatus::Alive)
        })
}

/// Runs `joins` only while this server needs them. After a move, `retry_join` may still name the
/// old machines. For the way back, Consul's servers start there without data, and must stay apart.
pub(crate) async fn join_until_settled<F: Future>(pool: &LanPool, joins: impl Fn() -> F) {
    let mut settled = pool.is_settled.subscribe();
    // The sender lives as long as the pool.
    while settled.wait_for(|is_settled| !is_settled).await.is_ok() {
        tokio::select! {
            _ = joins() => return,
            _ = settled.wait_for(|is_settled| *is_settled) => {}
        }
        pool.has_answer.send_replace(true);
    }
}

/// Each attempt goes to another one of the members that need this server.
fn member_to_ask(census: &Census, attempt: usize) -> Option<SocketAddr> {
    let all = [&census.consul_clients[..], &census.earlier_agents[..]].concat();
    all.get(attempt.checked_rem(all.len())?).copied()
}

async fn change_role(pool: &LanPool, gossip: &Gossip, offers: bool) -> Result<(), Stopped> {
    let role = if offers {
        agents::ROLE_SERVER
    } else {
        ROLE_CLIENT
    };
    let mut own_tags = pool.tags.lock().await;
    let update = own_tags.change(&[(ROLE, Some(role))]);
    update.shortage.iter().for_each(|shortage| shortage.warn());
    let Some(tags) = update.tags else {
        return Ok(());
    };
    let has_consul_agents = gossip.watch().borrow().values().any(is_consul);
    match (offers, has_consul_agents) {
        (false, false) => gossip.set_tags(tags).await,
        (true, false) => gossip.announce_tags(tags).await,
        (true, true) => {
            tracing::info!("this server now offers itself to Consul's agents");
            gossip.announce_tags(tags).await?;
            // A change of tags gives them a server, but does not make them register at once.
            let name = pool.name.clone().into_bytes();
            gossip
                .send_event(NEW_LEADER_EVENT.to_owned(), name)
                .await
                .map(drop)
        }
        (false, true) => {
            tracing::info!("this server no longer offers itself to Consul's agents");
            gossip.reappear(tags).await
        }
    }
}

fn log_duty(duty: Duty, census: &Census) {
    let consul_servers = Vec::from_iter(census.living_servers()).join(", ");
    match (duty.mode, duty.rivals) {
        (Some(Mode::Standby | Mode::Withdrawn), Rivals::None) => tracing::warn!(
            "this cluster is in standby, and accepts no writes: `tribune migrate` or `tribune \
             operator mode` ends that"
        ),
        (Some(Mode::Standby | Mode::Withdrawn), _) => tracing::info!(
            consul_servers,
            "Consul's servers are in the gossip pool, so this cluster is in standby: it accepts no \
             writes until `tribune migrate run` has moved the data"
        ),
        (None | Some(Mode::Serving), Rivals::None) => tracing::info!("this cluster serves"),
        (None, Rivals::WithoutQuorum | Rivals::Electable) => tracing::warn!(
            consul_servers,
            accepts_writes = duty.accepts_writes(),
            "Consul's servers are in the gossip pool, so this server does not offer itself to \
             agents: move their data with `tribune migrate`, or stop them"
        ),
        (Some(Mode::Serving), Rivals::WithoutQuorum) => tracing::error!(
            consul_servers,
            "one of Consul's servers is back in the gossip pool, and the agents that use it fail: \
             stop it, and keep it from starting again"
        ),
        (Some(Mode::Serving), Rivals::Electable) => tracing::error!(
            consul_servers,
            "Consul's servers are back in the gossip pool and could elect a leader, so this \
             cluster accepts no writes: stop them, and keep them from starting again"
        ),
    }
}

/// A move lists Consul's servers as left. If they come back under the same names, they would take
/// each other for leaving, and so for unhealthy.
async fn confirm_returns(gossip: &Gossip, server: &Server, datacenter: &str) {
    let mut members = gossip.watch();
    let mut known = BTreeSet::new();
    while members.changed().await.is_ok() {
        sleep(SPREAD_TIME).await;
        let census = Census::of(&members.borrow_and_update(), datacenter);
        let living: BTreeSet<_> = census.living_servers().map(str::to_owned).collect();
        if !living.is_subset(&known) && server.view().mode().is_some() {
            for _ in 0..CONFIRMATIONS {
                for name in living.difference(&known) {
                    gossip.handle.report_returned(name).await;
                }
                sleep(SPREAD_TIME).await;
            }
        }
        known = living;
    }
}

/// Waits until this datacenter has no living server of Consul. Until then, Consul's other
/// datacenters would take a server that joins their pool for one of those.
pub(crate) async fn await_no_consul_server(pool: &LanPool, datacenter: &str) {
    sleep(FIRST_JOIN_TIME).await;
    let is_free = |members: &Members| Census::of(members, datacenter).rivals == Rivals::None;
    let mut members = pool.watch();
    if !is_free(&members.borrow()) {
        tracing::warn!(
            "this server does not join retry_join_wan while Consul's servers are in its gossip \
             pool. Tribune's servers cannot work with Consul's other datacenters: remove those \
             from retry_join_wan"
        );
        // It fails only after the end of the pool.
        drop(members.wait_for(is_free).await);
    }
}

/// Why an agent finds no server, if Consul's are the only other ones.
pub(crate) fn why_only_consul(members: &Members, own_name: &str) -> Option<String> {
    let own_tags = &members.get(own_name)?.tags;
    let datacenter = own_tags.get(TRIBUNE_ROLE).and(own_tags.get("dc"))?;
    if agents::has_server(members, datacenter, own_name) {
        return None;
    }
    let census = Census::of(members, datacenter);
    let names = Vec::from_iter(census.living_servers()).join(", ");
    (!names.is_empty()).then(|| {
        format!(
            "the gossip pool has only Consul's servers ({names}), which Tribune's agents cannot \
             use: move the servers first, with `tribune migrate`"
        )
    })
}

/// Tells the operator of a client agent each time that only Consul's servers are left.
pub async fn warn_on_client(pool: Arc<LanPool>) {
    let mut members = pool.watch();
    let mut was_reported = false;
    while members.changed().await.is_ok() {
        sleep(WARNING_DELAY).await;
        members.mark_unchanged();
        let why = pool.why_only_consul();
        if let Some(why) = why.as_ref().filter(|_| !was_reported) {
            tracing::error!("{why}");
        }
        was_reported = why.is_some();
    }
}
