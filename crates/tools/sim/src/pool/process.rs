//! The process of a machine: a replica with its log and its connections, or a client agent. It runs
//! the production code, and carries out its effects.

use std::time::Duration;

use tribune_replica::blocking_reads::local::LEADER_WAIT;
use tribune_replica::cluster_identity::Replacement;
use tribune_replica::{
    Effect, Fatal, Hello, Input, Proposal, Replica, ReplicaConfig, RequestId, Role, ServerMessage,
    boot,
};
use tribune_sorted::SortedMap;
use tribune_state::catalog::{NodeRow, Register};
use tribune_state::cluster_settings::ServerRow;
use tribune_state::kv::{KvCommand, KvSet};
use tribune_state::level::LEVEL_MAX;
use tribune_state::{Command, Key, Source};
use tribune_storage::crash_disk::CrashDisk;
use tribune_storage::snapshot_file::read_part;
use tribune_storage::{LogEvent, SnapshotDownload, Wal, WalOptions};
use uuid::Uuid;

use crate::gossip_node::{DATACENTER, Node};
use crate::pool::machine::Machine;
use crate::pool::setup::Part;
use crate::pool::world::{Event, ProcessEvent, World};
use crate::pool::{gossip, rules};
use crate::violation::{RuleResult, Violation};

/// A running process.
#[derive(Debug)]
pub struct Process {
    pub started: Duration,
    pub node: Node,
    pub server: Option<Server>,
}

/// The part of a server.
pub struct Server {
    pub replica: Replica,
    pub role: Role,
    /// Why there is no leader.
    pub no_leader: String,
    wal: Wal<CrashDisk>,
    inbox: Vec<Input>,
    introduction: Option<ServerMessage>,
    /// The addresses that the core lists, by Raft id.
    listed: SortedMap<u64, String>,
    /// The servers that answered at an address of the pool, by Raft id.
    found: SortedMap<u64, String>,
    /// The processes that this one has a connection to, by their addresses.
    open: SortedMap<String, u64>,
}

impl std::fmt::Debug for Server {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        out.debug_struct("Server")
            .field("role", &self.role)
            .finish_non_exhaustive()
    }
}

/// The delay of a message, and of a sync.
const MESSAGE: Duration = Duration::from_millis(1);
const SYNC: Duration = Duration::from_millis(2);
/// The time between two attempts to connect.
const DIAL: Duration = Duration::from_millis(100);
/// The time before a process joins the others. Sometimes it hears packets of some before. A server
/// of another cluster has data by then.
const JOIN: Duration = Duration::from_millis(20);
const JOIN_SLOW: Duration = Duration::from_secs(4);
const JOIN_LATE: Duration = Duration::from_secs(15);

/// Starts the process of a machine.
///
/// # Errors
/// If it cannot start from its data.
pub fn start(world: &mut World, machine: usize) -> RuleResult {
    if world.machines[machine].process.is_some() {
        return Ok(());
    }
    let host = &mut world.machines[machine];
    host.epoch += 1;
    let is_new = host.boot_count == 0;
    host.boot_count += 1;
    host.replacement = Replacement::default();
    let server = if world.machines[machine].is_server() {
        Some(start_server(world, machine).map_err(|what| Violation {
            rule: "it starts",
            what,
        })?)
    } else {
        None
    };
    let part = world.machines[machine].part;
    world.note("start", machine, format_args!("{part:?}"));
    let Some(node) = gossip::start(world, machine) else {
        return Ok(());
    };
    let started = world.queue.now();
    world.machines[machine].process = Some(Box::new(Process {
        started,
        node,
        server,
    }));
    if is_new && world.machines[machine].part == Part::Foreign {
        // With data of users, its cluster goes on beside the others.
        let set = Input::Propose(put(RequestId(0), "foreign"));
        world.after(machine, JOIN_LATE / 2, ProcessEvent::Replica(Box::new(set)));
        world.after(machine, JOIN_LATE, ProcessEvent::Join);
    } else if !world.machines[machine].is_lost {
        let is_slow = world.rng.chance(200);
        let delay = if is_slow {
            world.rng.between(JOIN, JOIN_SLOW)
        } else {
            JOIN
        };
        world.after(machine, delay, ProcessEvent::Join);
    }
    world.after(machine, Duration::ZERO, ProcessEvent::GossipTick);
    world.after(machine, Duration::ZERO, ProcessEvent::Step);
    world.after(machine, DIAL, ProcessEvent::Dial);
    world.after(machine, JOIN, ProcessEvent::Update);
    Ok(())
}

fn start_server(world: &mut World, machine: usize) -> Result<Server, String> {
    let options = WalOptions {
        salt: world.rng.any(),
        ..WalOptions::default()
    };
    let disk = world.machines[machine].disk.clone();
    let (wal, recovered) = Wal::open(disk.clone(), options).map_err(|error| error.to_string())?;
    let seed = world.rng.any();
    let config = config(&world.machines[machine], seed);
    let replica = boot::boot(&disk, recovered, config, Duration::ZERO);
    Ok(Server {
        replica: replica.map_err(|error| error.to_string())?,
        role: Role::default(),
        no_leader: String::new(),
        wal,
        inbox: Vec::new(),
        introduction: None,
        listed: SortedMap::new(),
        found: SortedMap::new(),
        open: SortedMap::new(),
    })
}

fn config(machine: &Machine, seed: u64) -> ReplicaConfig {
    let name = machine.name();
    let raft_id = machine.raft_id;
    let server = ServerRow {
        raft_id,
        node_id: Uuid::from_u128(machine.number as u128 + 1),
        name: name.as_str().into(),
        address: machine.rpc_address(),
        version: "1".to_owned(),
        level: LEVEL_MAX,
        boot_count: machine.boot_count,
    };
    let bootstrap_expect = match machine.part {
        Part::Server { expected } | Part::Newcomer { expected } => expected,
        Part::Foreign | Part::Client => 1,
    };
    let node = NodeRow {
        node: name.into(),
        address: "127.0.0.1".into(),
        datacenter: DATACENTER.into(),
        ..NodeRow::default()
    };
    // An operator starts it by mistake, or gave it no addresses: it knows nobody at first.
    let joins = machine.part != Part::Foreign && !machine.is_lost;
    ReplicaConfig {
        id: raft_id,
        joins,
        remembered_cluster: machine
            .cluster
            .cluster()
            .map(|cluster| cluster.id)
            .or(machine.successor),
        voters: if joins { Vec::new() } else { vec![raft_id] },
        hello: Some(Hello {
            server,
            datacenter: DATACENTER.to_owned(),
            bootstrap_expect,
            ..Hello::default()
        }),
        own: Some(Register {
            node,
            skip_node_update: false,
            service: None,
            checks: Vec::new(),
        }),
        first: Some((
            Uuid::from_u128(u128::from(raft_id)),
            crate::server::process::config::first_root(),
        )),
        snapshot_entries: 1_000,
        snapshot_bytes: u64::MAX,
        leader_wait: LEADER_WAIT,
        wall_ms: 1,
        seed,
        ..ReplicaConfig::default()
    }
}

/// Ends the process of a machine.
pub fn end(world: &mut World, machine: usize, why: &str) {
    world.note("end", machine, format_args!("{why}"));
    world.machines[machine].epoch += 1;
    world.machines[machine].process = None;
}

/// Handles an event of a running process.
///
/// # Errors
/// The first broken rule.
pub fn happen(world: &mut World, machine: usize, event: ProcessEvent) -> RuleResult {
    match event {
        ProcessEvent::Replica(input) => {
            if let Some(server) = server(world, machine) {
                server.inbox.push(*input);
            }
            step(world, machine)
        }
        ProcessEvent::Step => {
            step(world, machine)?;
            let started = started(world, machine);
            let now = world.queue.now() - started;
            let Some(server) = server(world, machine) else {
                return Ok(());
            };
            let wait = server.replica.wait_max(now).max(MESSAGE);
            world.after(machine, wait, ProcessEvent::Step);
            Ok(())
        }
        ProcessEvent::Dial => {
            dial(world, machine);
            world.after(machine, DIAL, ProcessEvent::Dial);
            Ok(())
        }
        ProcessEvent::Gossip(input) => gossip::step(world, machine, input),
        ProcessEvent::GossipTick => gossip::tick(world, machine),
        ProcessEvent::Join => gossip::join(world, machine),
        ProcessEvent::Update => gossip::update(world, machine),
    }
}

fn started(world: &World, machine: usize) -> Duration {
    world.machines[machine]
        .process
        .as_ref()
        .map_or(Duration::ZERO, |process| process.started)
}

/// The server that runs on a machine.
pub fn server(world: &mut World, machine: usize) -> Option<&mut Server> {
    world.machines[machine].process.as_mut()?.server.as_mut()
}

fn running(world: &World, machine: usize) -> Option<&Server> {
    world.machines[machine].process.as_ref()?.server.as_ref()
}

/// True if it leads.
pub fn leads(world: &World, machine: usize) -> bool {
    running(world, machine).is_some_and(|process| process.role.is_leader)
}

/// True if it knows a leader, and is a member of its cluster.
pub fn has_leader(world: &World, machine: usize) -> bool {
    running(world, machine)
        .is_some_and(|process| process.role.leader != 0 && process.role.is_member)
}

/// The number of voters of the cluster.
pub fn voters(world: &World) -> usize {
    let own_servers = (0..world.machines.len()).filter(|at| world.machines[*at].is_own_server());
    let servers = own_servers
        .filter(|at| leads(world, *at))
        .filter_map(|at| running(world, at));
    servers
        .map(|process| process.replica.members().voters.len())
        .max()
        .unwrap_or(0)
}

fn step(world: &mut World, machine: usize) -> RuleResult {
    let now = world.queue.now() - started(world, machine);
    let Some(server) = server(world, machine) else {
        return Ok(());
    };
    let inputs = std::mem::take(&mut server.inbox);
    let effects = server.replica.step(now, 1, inputs);
    for effect in effects {
        carry_out(world, machine, effect)?;
    }
    rules::check(world, machine)
}

fn carry_out(world: &mut World, machine: usize, effect: Effect) -> RuleResult {
    let Some(server) = server(world, machine) else {
        return Ok(());
    };
    match effect {
        Effect::Append(batch) => {
            let refused = |error: tribune_storage::AppendError| error.to_string();
            server
                .wal
                .append(&batch)
                .map_err(refused)
                .map_err(|what| Violation {
                    rule: "the log takes every batch",
                    what,
                })?;
            input_after(
                world,
                machine,
                SYNC,
                Input::Log(LogEvent::Appended {
                    is_space_low: false,
                }),
            );
        }
        Effect::Compact { through } => drop(server.wal.compact(through)),
        Effect::Send(messages) => messages
            .into_iter()
            .for_each(|message| send(world, machine, message)),
        // As in production, only new connections carry it.
        Effect::Introduce(message) => server.introduction = Some(message),
        Effect::Connect(servers) => {
            server.listed = servers.into_iter().collect();
        }
        Effect::Cluster(cluster) => {
            world.machines[machine].cluster = cluster;
            world.note("cluster", machine, format_args!("{cluster:?}"));
            gossip::describe(world, machine)?;
        }
        Effect::NoLeader(cause) => {
            server.no_leader = cause.as_ref().map(ToString::to_string).unwrap_or_default();
            world.note("no leader", machine, format_args!("{cause:?}"));
        }
        Effect::Notice(notice) => world.note("notice", machine, format_args!("{notice:?}")),
        Effect::Members(names) => world.note("members", machine, format_args!("{names:?}")),
        Effect::Role(role) => server.role = role,
        // The replica itself writes with the number 0.
        Effect::Reply { request, result } if request.0 > 0 && result.is_ok() => {
            world
                .rules
                .acknowledged
                .insert(request.0, world.queue.now());
            world.stats.done("kv:set");
        }
        Effect::Snapshot(order) => {
            let mut disk = world.machines[machine].disk.clone();
            if let Ok((input, _)) = boot::write_snapshot(&mut disk, &order) {
                input_after(world, machine, SYNC, input);
            }
        }
        Effect::FetchSnapshot { from, index, term } => {
            let restored = fetch(world, machine, from, index, term).map(Box::new);
            input_after(world, machine, SYNC, Input::SnapshotFetched(restored));
        }
        Effect::Stop(Fatal::GivesWay { cluster, .. }) => {
            end(world, machine, "its cluster ends");
            let World {
                machines,
                rng,
                queue,
                ..
            } = world;
            machines[machine].wipe(rng);
            machines[machine].successor = Some(cluster.id);
            if machines[machine].part == Part::Foreign {
                // Nobody had written to it. It remembers the others, and joins them.
                machines[machine].part = Part::Newcomer { expected: 1 };
            }
            queue.after(JOIN, Event::Start(machine));
        }
        Effect::Stop(fatal) => {
            return Err(Violation {
                rule: "no replica stops by itself",
                what: fatal.to_string(),
            });
        }
        _ => {}
    }
    Ok(())
}

fn input_after(world: &mut World, machine: usize, delay: Duration, input: Input) {
    world.after(machine, delay, ProcessEvent::Replica(Box::new(input)));
}

/// Copies a snapshot of another server.
fn fetch(
    world: &World,
    machine: usize,
    from: u64,
    index: u64,
    term: u64,
) -> Option<tribune_replica::RestoredState> {
    let from = world
        .machines
        .iter()
        .find(|host| host.raft_id == from && host.process.is_some())?;
    let part = read_part(&from.disk, index, term, 0, usize::MAX).ok()?;
    let mut disk = world.machines[machine].disk.clone();
    let mut copy = SnapshotDownload::new(index, term, part.file_bytes).ok()?;
    copy.put(&mut disk, 0, &part.bytes).ok()?;
    let (meta, reader) = copy.finish(&mut disk).ok()?;
    boot::load_snapshot(&disk, &meta, reader).ok()
}

/// Sends a message on the connection to a server, if there is one. An address that the core lists
/// replaces that where the server was found.
fn send(world: &mut World, from: usize, message: ServerMessage) {
    let Some(server) = server(world, from) else {
        return;
    };
    let address = server
        .listed
        .get(&message.to)
        .or_else(|| server.found.get(&message.to));
    let Some(address) = address.cloned() else {
        return;
    };
    let Some(epoch) = server.open.get(&address).copied() else {
        return;
    };
    let to = at(world, &address).filter(|to| {
        world.machines[*to].epoch == epoch && world.machines[*to].raft_id == message.to
    });
    if let Some(to) = to {
        input_after(world, to, MESSAGE, Input::Message(message));
    }
}

/// The machine with a running server at this address.
fn at(world: &World, address: &str) -> Option<usize> {
    let number = Machine::number_in(address)?;
    let is_there = |host: &Machine| host.process.is_some() && host.address == number;
    world.machines.iter().position(is_there)
}

/// Connects to the servers that the core lists and to those in the pool. A new connection
/// introduces both.
fn dial(world: &mut World, machine: usize) {
    let pool = gossip::servers(world, machine);
    let own_address = world.machines[machine].rpc_address();
    let Some(server) = server(world, machine) else {
        return;
    };
    if server.introduction.is_none() {
        return;
    }
    server.found.retain(|_, address| pool.contains(address));
    let listed: Vec<String> = server.listed.values().cloned().collect();
    let in_pool = pool.iter().filter(|address| **address != own_address);
    for address in listed.iter().chain(in_pool) {
        let Some(to) = at(world, address).filter(|to| *to != machine) else {
            continue;
        };
        let epoch = world.machines[to].epoch;
        let raft_id = world.machines[to].raft_id;
        if running(world, to).is_none_or(|other| other.introduction.is_none()) {
            continue;
        }
        let Some(server) = self::server(world, machine) else {
            return;
        };
        if server.found.get(&raft_id) != Some(address) && pool.contains(address) {
            server.found.insert(raft_id, address.clone());
        }
        if server.open.get(address) != Some(&epoch) {
            server.open.insert(address.clone(), epoch);
            introduce(world, to, machine);
            introduce(world, machine, to);
        }
    }
}

/// Sends the introduction of a server on a new connection.
fn introduce(world: &mut World, from: usize, to: usize) {
    if let Some(message) = running(world, from).and_then(|server| server.introduction.clone()) {
        input_after(world, to, MESSAGE, Input::Message(message));
    }
}

/// A client writes a new key through an agent, which sends it to one of its servers.
pub fn write(world: &mut World, agent: usize) {
    if world.machines[agent].process.is_none() {
        return;
    }
    let servers: Vec<_> = world.machines[agent]
        .own_cluster
        .servers
        .iter()
        .copied()
        .collect();
    let Some(address) = world.rng.pick(&servers).map(ToString::to_string) else {
        return;
    };
    let Some(to) = at(world, &address) else {
        return;
    };
    // A connection begins with the question for the cluster.
    let cluster = running(world, to).map(|process| process.replica.view().system().cluster_id);
    if !cluster.is_some_and(|cluster| world.machines[agent].own_cluster.may_use(cluster)) {
        return;
    }
    world.next_write += 1;
    let number = world.next_write;
    let write = put(RequestId(number), &number.to_string());
    input_after(world, to, MESSAGE, Input::Propose(write));
}

fn put(request: RequestId, key: &str) -> Proposal {
    let set = KvSet {
        key: Key::from(key),
        value: b"v".to_vec().into(),
        flags: 0,
    };
    let command = Command::Kv(KvCommand::Set(set));
    Proposal {
        request,
        command,
        write: Source::Http.into(),
        origin: None,
    }
}
