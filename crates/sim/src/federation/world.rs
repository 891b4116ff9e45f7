//! The events of a world of datacenters. At the end all faults stop, and the copies must be equal.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::{Buf as _, Bytes};
use tribune_agent_core::client_agent::{
    ConnectionId, Failure, RequestKind, SentRequest, ServerEffect,
};
use tribune_state::acl::{AclCommand, AclKind, AclRow, Details, TokenDetails};
use tribune_state::kv::KvCommand;
use tribune_state::stamp::Origin;
use tribune_state::{Command, Key, View};

use super::link::{Link, Packet, SERVER_WAIT};
use super::site::{Answer, COPIED, Site};
use crate::push::model::kv_set;
use crate::queue::Queue;
use crate::rng::{Rng, Stream};
use crate::simulated::Simulated;
use crate::stats::Stats;
use crate::trace::Trace;
use crate::violation::{RuleResult, Violation, hold};
use crate::workload::Scale;

const PRIMARY: usize = 0;
/// From one datacenter to another. The first two lead to the primary.
const LINKS: [(usize, usize); 6] = [(1, 0), (2, 0), (0, 1), (2, 1), (0, 2), (1, 2)];
const FAULT_TIME_MAX: Duration = Duration::from_secs(20);
/// So long after its last fault, a link is fast again and the copies behind it are current.
const RECOVERY_TIME: Duration = Duration::from_secs(15);
const TOKENS_MAX: usize = 6;

#[derive(Debug)]
enum Event {
    Operation,
    Fault,
    /// The primary gets its data back.
    Restore,
    /// A round of copying begins on this link.
    Copy(usize),
    Tick(usize),
    Arrive(usize, ConnectionId, Packet),
}

enum Work {
    Write,
    /// With the state of the secondary before the request.
    Copy(View),
    LookUp(String),
}

pub struct World {
    scale: Scale,
    rng: Rng,
    queue: Queue<Event>,
    sites: [Site; 3],
    /// The data of the primary while it runs without them, and when it last had none.
    lost: (Option<Site>, Duration),
    links: Vec<Link>,
    /// The requests without an end, with their start.
    open: BTreeMap<usize, (Work, Duration)>,
    next_number: usize,
    /// The forwarded writes that were applied, and those that must never be.
    applied: BTreeSet<usize>,
    unsent: BTreeSet<usize>,
    tokens: Vec<String>,
    deleted: Vec<(String, Duration)>,
    stats: Stats,
    trace: Trace,
}

impl World {
    pub fn new(seed: u64, scale: Scale) -> World {
        let mut rng = Rng::new(seed, Stream::Clients);
        World {
            scale,
            queue: Queue::default(),
            sites: [1, 2, 3].map(Site::new),
            lost: (None, Duration::ZERO),
            links: LINKS.map(|(from, to)| Link::new(from, to, &mut rng)).into(),
            open: BTreeMap::new(),
            next_number: 0,
            applied: BTreeSet::new(),
            unsent: BTreeSet::new(),
            tokens: Vec::new(),
            deleted: Vec::new(),
            stats: Stats::default(),
            trace: Trace::default(),
            rng,
        }
    }

    fn again(&mut self, mean: Duration, event: Event) {
        self.queue.after(self.rng.around(mean), event);
    }

    fn handle(&mut self, event: Event) -> RuleResult {
        let now = self.queue.now();
        match event {
            Event::Operation | Event::Fault if now > self.scale.duration => Ok(()),
            Event::Operation => {
                let operations = u32::try_from(self.scale.operations.max(1)).unwrap_or(u32::MAX);
                self.again(self.scale.duration / operations, event);
                self.operate()
            }
            Event::Fault => {
                self.again(Duration::from_secs(8), event);
                self.fault()
            }
            Event::Restore => {
                if let (Some(site), _) = std::mem::replace(&mut self.lost, (None, now)) {
                    self.sites[PRIMARY] = site;
                }
                Ok(())
            }
            Event::Copy(link) => {
                self.begin(link, RequestKind::Read, Work::Copy(self.sites[LINKS[link].0].view()))
            }
            Event::Tick(link) if self.links[link].wakes_at == Some(now) => {
                self.links[link].wakes_at = None;
                self.links[link].requests.tick(now);
                self.carry_out(link)
            }
            Event::Tick(_) => Ok(()),
            Event::Arrive(link, connection, packet) => self.arrive(link, connection, packet),
        }
    }

    fn operate(&mut self) -> RuleResult {
        let (link, number) = (self.rng.place(LINKS.len()), self.rng.any());
        let key = Key::from(format!("{COPIED}{}", number % 5).as_str());
        let (name, command) = match self.rng.below(10) {
            0..4 => return self.begin(link, RequestKind::Write, Work::Write),
            4..7 => return self.use_token(link % 2),
            _ if self.lost.0.is_some() => return Ok(()),
            7 if self.tokens.len() >= TOKENS_MAX => {
                // The first token stays, so that there is always one to lose.
                let id = self.tokens.swap_remove(1 + self.rng.place(TOKENS_MAX - 1));
                self.deleted.push((id.clone(), self.queue.now()));
                ("token deleted", Command::Acl(AclCommand::Delete(AclKind::Token, id)))
            }
            7 => ("token created", self.new_token()),
            8 => ("key deleted", Command::Kv(KvCommand::Delete(key))),
            _ => ("key written", Command::Kv(KvCommand::Set(kv_set(key, number % 1000)))),
        };
        self.sites[PRIMARY].commit(command, None);
        self.stats.done(name);
        Ok(())
    }

    fn new_token(&mut self) -> Command {
        let [id, secret] =
            [(); 2].map(|()| uuid::Uuid::from_u64_pair(1, self.rng.any()).to_string());
        let details = TokenDetails { secret: secret.as_str().into(), ..TokenDetails::default() };
        self.tokens.push(id.clone());
        Command::Acl(AclCommand::Create(AclRow::new(&id, Details::Token(details)).into()))
    }

    /// Shows a living or a deleted token to a secondary.
    fn use_token(&mut self, link: usize) -> RuleResult {
        let (site, now) = (&self.sites[LINKS[link].0], self.queue.now());
        let has = |id: &str| site.view().acl().get(AclKind::Token, id).is_some();
        let recent = &self.deleted[self.deleted.len().saturating_sub(200)..];
        if let Some((id, at)) = self.rng.pick(recent).filter(|_| self.lost.0.is_none()) {
            let since = self.links[link].good_since().max(self.lost.1).max(*at);
            hold("a deleted token is rejected", now < since + RECOVERY_TIME || !has(id), || {
                format!("{id} was deleted at {at:?}, and works in datacenter {}", LINKS[link].0)
            })?;
        }
        match self.rng.pick(&self.tokens).cloned() {
            Some(id) if has(&id) => self.stats.done("token accepted"),
            Some(id) if site.is_following => {
                self.begin(link, RequestKind::Read, Work::LookUp(id))?
            }
            _ => self.stats.count("tokens refused", 1),
        }
        Ok(())
    }

    fn fault(&mut self) -> RuleResult {
        let (now, link) = (self.queue.now(), self.rng.place(LINKS.len()));
        let until = now + self.rng.between(Duration::from_millis(200), FAULT_TIME_MAX);
        let (paths, direction) = (&mut self.links[link].paths, self.rng.place(2));
        let has_copies = self.sites[1..].iter().all(|site| site.is_following);
        let name = match self.rng.below(9) {
            0 | 1 => {
                paths.iter_mut().for_each(|path| path.cut_until = until.max(path.cut_until));
                "link lost"
            }
            2..5 => {
                paths[direction].cut_until = until.max(paths[direction].cut_until);
                "one-way link"
            }
            5 | 6 => {
                paths[direction].slow_until = until.max(paths[direction].slow_until);
                "slow link"
            }
            7 if self.lost.0.is_none() && has_copies => {
                let empty = Site::new(self.rng.below(1 << 40) + 10);
                self.lost.0 = Some(std::mem::replace(&mut self.sites[PRIMARY], empty));
                self.queue.at(until, Event::Restore);
                "primary without data"
            }
            _ => {
                paths[direction].slow_until = now.max(paths[direction].slow_until);
                for connection in std::mem::take(&mut self.links[link].open) {
                    self.links[link].requests.closed(now, connection);
                }
                "connection reset"
            }
        };
        self.stats
            .count_fault(name, self.open.values().any(|(work, _)| matches!(work, Work::Write)));
        self.carry_out(link)
    }

    fn begin(&mut self, link: usize, kind: RequestKind, work: Work) -> RuleResult {
        let (now, number) = (self.queue.now(), self.next_number);
        self.next_number += 1;
        self.open.insert(number, (work, now));
        let mut body = Vec::from((number as u64).to_be_bytes());
        body.push(u8::from(kind == RequestKind::Write));
        self.links[link].requests.begin(now, kind, Bytes::from(body), number);
        self.carry_out(link)
    }

    fn send(&mut self, link: usize, connection: ConnectionId, packet: Packet) {
        let at = self.links[link].arrival(self.queue.now(), (connection, &packet), &mut self.rng);
        self.queue.at(at, Event::Arrive(link, connection, packet));
    }

    fn carry_out(&mut self, link: usize) -> RuleResult {
        for effect in self.links[link].requests.take_effects() {
            match effect {
                ServerEffect::Connect(connection, _) => {
                    self.links[link].open.insert(connection);
                    self.send(link, connection, Packet::Dial);
                }
                ServerEffect::Close(connection) => _ = self.links[link].open.remove(&connection),
                ServerEffect::Send(id, request) => self.send(link, id, Packet::Request(request)),
                ServerEffect::AskStatus(id, number) => {
                    self.send(link, id, Packet::AskStatus(number))
                }
                ServerEffect::Cancel(..) => {}
                ServerEffect::Fail(number, failure) => self.end(link, number, Err(failure))?,
            }
        }
        let Link { requests, wakes_at, .. } = &mut self.links[link];
        if let Some(next) = requests.next_deadline().map(|next| next.max(self.queue.now()))
            && wakes_at.is_none_or(|at| next < at)
        {
            *wakes_at = Some(next);
            self.queue.at(next, Event::Tick(link));
        }
        Ok(())
    }

    fn arrive(&mut self, link: usize, connection: ConnectionId, packet: Packet) -> RuleResult {
        let (now, Link { requests, open, .. }) = (self.queue.now(), &mut self.links[link]);
        match packet {
            Packet::Dial => self.send(link, connection, Packet::Accept),
            Packet::AskStatus(number) => self.send(link, connection, Packet::Status(number)),
            Packet::Request(request) => {
                let answer = self.serve(link, &request)?;
                self.send(link, connection, Packet::Answer(request.number, answer));
            }
            _ if !open.contains(&connection) => {}
            Packet::Accept => requests.connected(now, connection),
            Packet::Status(number) => {
                requests.received(now, connection);
                requests.answered_status(now, number, true);
            }
            Packet::Answer(number, answer) => {
                requests.received(now, connection);
                for number in
                    requests.answered(connection, number).into_iter().flat_map(|it| it.callers)
                {
                    self.end(link, number, Ok(answer.clone()))?;
                }
            }
        }
        self.carry_out(link)
    }

    fn serve(&mut self, link: usize, request: &SentRequest) -> Result<Answer, Violation> {
        let (mut body, to) = (request.body.clone(), self.links[link].to);
        let (number, is_write) = (body.get_u64(), body.get_u8() == 1);
        if !is_write {
            return Ok(Answer::Rows(self.sites[to].view(), self.sites[to].began_ms));
        }
        // Writes to the empty primary are not of interest: its restore would drop them.
        let site = self.lost.0.as_mut().filter(|_| to == PRIMARY).unwrap_or(&mut self.sites[to]);
        let origin =
            Origin { process: link as u64, sequence: request.number, answered: request.answered };
        let write = Command::Kv(KvCommand::Set(kv_set("forwarded".into(), number)));
        if site.commit(write, Some(origin)) {
            let number = usize::try_from(number).unwrap_or_default();
            let is_first = self.applied.insert(number) && !self.unsent.contains(&number);
            hold("a write is applied once", is_first, || format!("write {number} on link {link}"))?;
        } else {
            self.stats.count("repeated writes recognised", 1);
        }
        Ok(Answer::Written)
    }

    fn end(&mut self, link: usize, number: usize, result: Result<Answer, Failure>) -> RuleResult {
        let Some((work, began)) = self.open.remove(&number) else { return Ok(()) };
        let (took, good_since) = (self.queue.now() - began, self.links[link].good_since());
        let is_healthy = began > good_since + RECOVERY_TIME;
        let limit = if is_healthy { Duration::from_millis(100) } else { 2 * SERVER_WAIT };
        hold(
            "only a broken link is slow",
            took <= limit && (result.is_ok() || !is_healthy),
            || {
                format!(
                    "{result:?} after {took:?} on link {link}, which is good since {good_since:?}"
                )
            },
        )?;
        if matches!(work, Work::Copy(_)) {
            self.queue.after(Duration::from_secs(1), Event::Copy(link));
        }
        let real_cluster = self.lost.0.as_ref().unwrap_or(&self.sites[PRIMARY]).began_ms;
        let site = &mut self.sites[self.links[link].from];
        match (work, result) {
            (Work::Write, Ok(_)) => {
                self.stats.done("write forwarded");
                return hold("no write is lost", self.applied.contains(&number), || {
                    format!("{number}")
                });
            }
            (Work::Write, Err(Failure::Unreachable)) => _ = self.unsent.insert(number),
            (Work::Copy(before), Ok(Answer::Rows(primary, cluster))) => {
                let held = (cluster != real_cluster).then(|| site.names());
                site.copy(&before, &primary, cluster);
                self.stats.done("round of copying");
                let is_whole = held.is_none_or(|held| held.is_subset(&site.names()));
                return hold("an empty primary deletes nothing", is_whole, || {
                    format!("link {link}")
                });
            }
            (Work::Copy(_), _) => site.is_following = false,
            (Work::LookUp(id), Ok(Answer::Rows(primary, _))) => {
                site.copy_token(&primary, &id);
                self.stats.done("token looked up");
            }
            _ => self.stats.count("requests with an unknown outcome", 1),
        }
        Ok(())
    }
}

impl Simulated for World {
    fn run(&mut self) -> RuleResult {
        let token = self.new_token();
        self.sites[PRIMARY].commit(token, None);
        (0..LINKS.len()).try_for_each(|link| self.carry_out(link))?;
        for event in [Event::Copy(0), Event::Copy(1), Event::Operation, Event::Fault] {
            self.queue.after(Duration::ZERO, event);
        }
        while self.queue.now() < self.scale.duration + FAULT_TIME_MAX + RECOVERY_TIME
            && let Some(event) = self.queue.pop()
        {
            self.trace.note(
                self.queue.now(),
                "event",
                self.next_number as u64,
                format_args!("{event:?}"),
            );
            self.handle(event)?;
        }
        self.sites[1..].iter().try_for_each(|site| site.check_equal(&self.sites[PRIMARY]))
    }

    fn now(&self) -> Duration {
        self.queue.now()
    }

    fn stats(&mut self) -> &mut Stats {
        &mut self.stats
    }

    fn trace(&mut self) -> &mut Trace {
        &mut self.trace
    }

    fn files(&self) -> Vec<(String, u64)> {
        Vec::new()
    }
}
