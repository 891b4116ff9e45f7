//! Finds the records that answer a question, with queries that the agent's memory answers.
//! Answers leave out instances that have a critical check or are on a node with one. A name in the
//! agent's domain without a record of the type gets an empty answer with the SOA record.
//! Source: recordings dns/basic, dns/service.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;

use tribune_state::catalog::{
    Catalog, CheckStatus, Consumer, Instance, InstanceStatus, NodeRow, SERVER_SERVICE, ServiceRead,
    is_in_maintenance, panic_threshold, wan_address,
};
use tribune_state::ids::is_same_datacenter;
use tribune_state::query::{self, TypedQuery};
use tribune_state::{Index, NodeName, Query, ServiceName};

use super::question::{Lookup, address_label, local_name};
use super::record_sets::Basis;
use super::request::Request;
use super::wire::{
    CLASS_ANY, CLASS_IN, Code, Data, Name, Record, Reply, TYPE_A, TYPE_AAAA, TYPE_ANY, TYPE_AXFR,
    TYPE_CNAME, TYPE_IXFR, TYPE_NS, TYPE_SOA, TYPE_SRV, TYPE_TXT,
};
use super::{Scope, Shuffler, Source, all_datacenters, limit, metadata, zones};
use crate::addresses::{address_data, address_of, has_address};
use crate::source::seconds;

/// The number of name servers in an answer.
const NAME_SERVERS_MAX: usize = 3;
/// The length of a chain of aliases within the domain, so that a circle ends.
const ALIAS_DEPTH_MAX: u8 = 3;
/// The number of followed aliases within the domain for one answer, since each may lead to several.
const ALIASES_MAX: u8 = 16;

/// Who answers a request.
pub enum Found {
    /// The agent.
    Reply(Reply),
    /// The agent, with one answer for each instance of a service and nothing else.
    Instances(Reply, Basis),
    /// A recursor; for the agent's own answer, if that ends in an alias for this name outside the
    /// domain.
    Forward(Option<(Reply, Name)>),
    /// Nobody yet: the agent must first ask the cluster this query.
    Missing(Query),
    /// The datacenter with this name.
    Elsewhere(String),
    /// Nobody yet: a server must first run the prepared query with this name.
    Execute(String),
}

/// Looks a request up.
pub fn find(request: &Request, source: &Source, shuffler: &mut Shuffler) -> Found {
    let local = local_name(&request.name, &source.config);
    let is_transfer = [TYPE_AXFR, TYPE_IXFR].contains(&request.qtype);
    let has_recursors = !source.config.network.recursors.is_empty();
    if ![CLASS_IN, CLASS_ANY].contains(&request.class) {
        return Found::Reply(refused());
    }
    let Some(local) = local else {
        let is_forwarded = has_recursors && !is_transfer;
        return if is_forwarded { Found::Forward(None) } else { Found::Reply(refused()) };
    };
    if is_transfer {
        return Found::Reply(Reply::empty(Code::NotImp));
    }
    if let (Lookup::Elsewhere(datacenter), Scope::All) = (&local.lookup, source.scope)
        && ![TYPE_SOA, TYPE_NS].contains(&request.qtype)
    {
        return Found::Elsewhere(datacenter.clone());
    }
    if source.is_too_old {
        return Found::Reply(failure());
    }
    match (&local.lookup, &source.executed) {
        (Lookup::Prepared(name), None) => return Found::Execute(name.clone()),
        (Lookup::Prepared(_), Some(Err(_))) => return Found::Reply(failure()),
        _ => {}
    }
    let mut finder = Finder {
        source,
        domain: &local.domain,
        shuffler,
        aliases_left: ALIASES_MAX,
        outside: None,
        unanswered: None,
        service_read: None,
        instances: Vec::new(),
    };
    let reply = match request.qtype {
        TYPE_SOA if !local.is_reverse => finder.soa_reply(),
        TYPE_NS if !local.is_reverse => {
            Reply { answers: finder.name_servers(), ..Reply::empty(Code::NoError) }
        }
        _ => finder.reply(request, &local.lookup),
    };
    if let Some(query) = finder.unanswered {
        // The cluster may have no answer either.
        let was_asked = source.asked.iter().any(|(asked, _)| *asked == query);
        return if was_asked { Found::Reply(failure()) } else { Found::Missing(query) };
    }
    if !source.unanswered.is_empty() {
        // A missing datacenter may have the name that is not found.
        let mut reply = if reply.answers.is_empty() { failure() } else { reply };
        reply.additional.push(all_datacenters::unanswered(&request.name, source));
        return Found::Reply(reply);
    }
    let instances = finder.instances;
    let is_whole = instances.iter().max().is_some_and(|last| last + 1 == reply.answers.len());
    if let Some((query, index)) = finder.service_read
        && is_whole
        && finder.aliases_left == ALIASES_MAX
    {
        return Found::Instances(reply, Basis { query, index, instances });
    }
    match finder.outside.filter(|_| has_recursors) {
        Some(name) => Found::Forward(Some((reply, name))),
        None if local.is_reverse && has_recursors && reply.code == Code::NxDomain => {
            Found::Forward(None)
        }
        None => Found::Reply(reply),
    }
}

fn failure() -> Reply {
    Reply { is_authoritative: false, ..Reply::empty(Code::ServFail) }
}

fn refused() -> Reply {
    Reply { is_authoritative: false, ..Reply::empty(Code::Refused) }
}

struct Finder<'a> {
    source: &'a Source,
    /// The domain as the question spells it, for SRV records and as the owner of NS records.
    domain: &'a str,
    shuffler: &'a mut Shuffler,
    aliases_left: u8,
    /// The name outside the domain to which the answer's alias leads.
    outside: Option<Name>,
    /// The first query without an answer. The reply is of no use then.
    unanswered: Option<Query>,
    /// The last read of a service with its index, and the number of each instance's answer.
    service_read: Option<(Query, Index)>,
    instances: Vec<usize>,
}

impl Finder<'_> {
    fn reply(&mut self, request: &Request, lookup: &Lookup) -> Reply {
        let (owner, qtype) = (&request.name, request.qtype);
        let ttl_s = self.source.node_ttl_s();
        match lookup {
            Lookup::Service { service, tag, connect } => {
                let mut live = self.live(service, tag.as_deref(), *connect);
                if let Err(query) = zones::keep_nearest(&mut live, request, self.source) {
                    self.unanswered.get_or_insert(*query);
                }
                let ttl_s = self.source.service_ttl_s(service.as_str());
                let is_for_subnet = self.source.config.dns.prefers_zone;
                Reply { is_for_subnet, ..self.instances_reply(request, &live, ttl_s) }
            }
            Lookup::Prepared(_) => {
                let found = self.source.executed.clone().and_then(Result::ok).unwrap_or_default();
                let live = Vec::from_iter(found.instances.iter().map(Instance::status));
                let ttl_s = match found.ttl() {
                    Some(ttl) => seconds(ttl),
                    None => self.source.service_ttl_s(&found.service.to_lowercase()),
                };
                let is_for_subnet = !live.is_empty();
                Reply { is_for_subnet, ..self.instances_reply(request, &live, ttl_s) }
            }
            Lookup::Node(name) => match self.node(name) {
                Some(node) => self.node_reply(owner, &node, qtype),
                None if [TYPE_A, TYPE_AAAA, TYPE_ANY, TYPE_TXT].contains(&qtype) => {
                    self.nothing(Code::NxDomain)
                }
                // Nodes have no other records, so it does not matter whether the node exists.
                // Source: recordings random/dns6, random/dns8.
                None => Reply::empty(Code::NoError),
            },
            Lookup::Address(ip) => {
                let record = Record::new(owner, ttl_s, Data::Ip(*ip));
                match qtype != TYPE_TXT && has_address(qtype, *ip) {
                    true => Reply::of([record]),
                    false => Reply { additional: vec![record], ..Reply::empty(Code::NoError) },
                }
            }
            Lookup::Ingress(service) => self.ingress_reply(request, service),
            Lookup::Virtual(service) => {
                let ip = self.ask(query::virtual_address(service.clone()));
                let ip = ip.filter(|ip| has_address(qtype, *ip));
                Reply::of(ip.map(|ip| Record::new(owner, ttl_s, Data::Ip(ip))))
            }
            Lookup::Reverse(address) => match self.pointer(*address) {
                Some(target) => Reply::of([Record::new(owner, 0, Data::Ptr(target))]),
                None => self.nothing(Code::NxDomain),
            },
            Lookup::Unknown | Lookup::Elsewhere(_) => self.nothing(Code::NxDomain),
        }
    }

    fn instances_reply(&mut self, request: &Request, live: &[InstanceStatus], ttl_s: u32) -> Reply {
        if live.is_empty() {
            return self.nothing(Code::NxDomain);
        }
        let (owner, addresses) = (&request.name, live.iter().map(address_of));
        let reply = match request.qtype {
            TYPE_SRV => self.srv_reply(owner, live, ttl_s),
            qtype => Reply::of(self.addresses(owner, addresses, qtype, ttl_s, 0)),
        };
        if reply.answers.is_empty() { self.nothing(Code::NoError) } else { reply }
    }

    /// The domain in lower case, for SOA records and the names of name servers.
    fn zone(&self) -> String {
        self.domain.to_lowercase()
    }

    /// The rows of an answer; none if the cluster must be asked first.
    fn ask<T: Clone + Default>(&mut self, typed: TypedQuery<T, Catalog>) -> T {
        let query = typed.query.into();
        self.source.answer(&query).as_ref().and_then(typed.rows).cloned().unwrap_or_else(|| {
            self.unanswered.get_or_insert(query);
            T::default()
        })
    }

    fn node(&mut self, name: &NodeName) -> Option<Arc<NodeRow>> {
        self.ask(query::node(name.clone())).map(|(node, _)| node)
    }

    /// No records, and the SOA record, which says how long resolvers may cache that.
    fn nothing(&self, code: Code) -> Reply {
        Reply { authority: self.soa().into_iter().collect(), ..Reply::empty(code) }
    }

    fn soa(&self) -> Option<Record> {
        let dns = &self.source.config.dns;
        let zone = &self.zone();
        Some(Record {
            owner: Name::parse(zone)?,
            ttl_s: dns.soa_min_ttl_s,
            data: Data::Soa {
                server: Name::parse(&format!("ns.{zone}"))?,
                mailbox: Name::parse(&format!("hostmaster.{zone}"))?,
                numbers: [
                    self.source.unix_s,
                    dns.soa_refresh_s,
                    dns.soa_retry_s,
                    dns.soa_expire_s,
                    dns.soa_min_ttl_s,
                ],
            },
        })
    }

    fn soa_reply(&mut self) -> Reply {
        let (authority, glue): (_, Vec<_>) = self.name_servers().into_iter().unzip();
        let additional = glue.into_iter().flatten().collect();
        Reply { authority, additional, ..Reply::of(self.soa()) }
    }

    /// Some of the servers, each with its address.
    fn name_servers(&mut self) -> Vec<(Record, Vec<Record>)> {
        let ttl_s = self.source.node_ttl_s();
        let live = self.live(&ServiceName::from(SERVER_SERVICE), None, false);
        let zone = self.zone();
        let named = live.iter().filter_map(|live| {
            let name = self.node_name(&live.node, &zone)?;
            let glue = address_data(&live.node.address);
            let glue = glue.map(|data| Record::new(&name, ttl_s, data)).into_iter().collect();
            Some((Record::new(&Name::parse(self.domain)?, ttl_s, Data::Ns(name)), glue))
        });
        named.take(NAME_SERVERS_MAX).collect()
    }

    fn ingress_reply(&mut self, request: &Request, service: &ServiceName) -> Reply {
        let consumer = Consumer::Dns { only_passing: self.source.config.dns.only_passing };
        let all = self.ask(query::ingress(ServiceRead {
            service: service.clone(),
            ..ServiceRead::default()
        }));
        let live = all.iter().map(Instance::status).filter(|it| !consumer.excludes(&it.status));
        self.instances_reply(
            request,
            &Vec::from_iter(live),
            self.source.service_ttl_s(service.as_str()),
        )
    }

    /// The healthy instances in random order.
    fn live(
        &mut self,
        service: &ServiceName,
        tag: Option<&str>,
        connect: bool,
    ) -> Vec<InstanceStatus> {
        let tags = tag.into_iter().map(str::to_owned).collect();
        let read = ServiceRead { service: service.clone(), tags, passing: false, connect };
        let typed = query::statuses(read.clone());
        let query = typed.query.clone().into();
        // The index comes first: the rows may be newer than it, but not older.
        self.service_read = self.source.memory.index(&query).map(|at| (query, at));
        let mut live = self.ask(typed);
        let consumer = Consumer::Dns { only_passing: self.source.config.dns.only_passing };
        let is_failing = |instance: &InstanceStatus| consumer.excludes(&instance.status);
        let may_panic = live.iter().any(is_failing)
            && live.iter().any(|instance| panic_threshold(&instance.service).is_some());
        // Only the checks tell maintenance from a failure.
        let all = if may_panic { self.ask(query::instances(read)) } else { Vec::new() };
        if consumer.mass_failure(all.iter()).is_some() {
            live = all.iter().filter(|it| !is_in_maintenance(it)).map(Instance::status).collect();
        } else {
            live.retain(|instance| !is_failing(instance));
        }
        self.shuffler.shuffle(&mut live);
        live
    }

    /// The records of these addresses; if there are none, the first alias with its target's.
    fn addresses<'h>(
        &mut self,
        owner: &Name,
        addresses: impl IntoIterator<Item = &'h str>,
        qtype: u16,
        ttl_s: u32,
        depth: u8,
    ) -> Vec<Record> {
        let mut found: Vec<Record> = Vec::new();
        let mut seen = BTreeMap::new();
        let mut alias = None;
        for data in addresses.into_iter().filter_map(address_data) {
            match data {
                Data::Ip(ip) if has_address(qtype, ip) => {
                    self.instances.push(*seen.entry(ip).or_insert_with(|| {
                        found.push(Record::new(owner, ttl_s, data));
                        found.len() - 1
                    }));
                }
                Data::Cname(name) => alias = alias.or(Some(name)),
                _ => {}
            }
        }
        let limit = limit(self.source.config.dns.a_records_max);
        if limit > 0 && [TYPE_A, TYPE_AAAA, TYPE_ANY].contains(&qtype) {
            found.truncate(limit);
        }
        match alias {
            Some(alias) if found.is_empty() => self.alias(owner, alias, qtype, ttl_s, depth),
            _ => found,
        }
    }

    fn alias(
        &mut self,
        owner: &Name,
        target: Name,
        qtype: u16,
        ttl_s: u32,
        depth: u8,
    ) -> Vec<Record> {
        if ![TYPE_A, TYPE_AAAA, TYPE_ANY, TYPE_TXT, TYPE_CNAME].contains(&qtype) {
            return Vec::new();
        }
        let followed = match qtype {
            TYPE_CNAME => Vec::new(),
            _ if local_name(&target, &self.source.config).is_none() => {
                self.outside = Some(target.clone());
                Vec::new()
            }
            _ => self.follow(&target, qtype, depth + 1),
        };
        let mut records = vec![Record::new(owner, ttl_s, Data::Cname(target))];
        // A circle of aliases leads back to this very record.
        records.extend(followed.into_iter().filter(|record| record.owner != *owner));
        records
    }

    /// The addresses of a name in the domain; none for other names, which the requester resolves.
    fn follow(&mut self, name: &Name, qtype: u16, depth: u8) -> Vec<Record> {
        if depth > ALIAS_DEPTH_MAX || self.aliases_left == 0 {
            return Vec::new();
        }
        self.aliases_left -= 1;
        let ttl_s = self.source.node_ttl_s();
        match local_name(name, &self.source.config).map(|local| local.lookup) {
            Some(Lookup::Service { service, tag, connect }) => {
                let live = self.live(&service, tag.as_deref(), connect);
                let ttl_s = self.source.service_ttl_s(service.as_str());
                self.addresses(name, live.iter().map(address_of), qtype, ttl_s, depth)
            }
            Some(Lookup::Node(node)) => {
                let node = self.node(&node);
                let address = node.iter().map(|node| node.address.as_str());
                self.addresses(name, address, qtype, ttl_s, depth)
            }
            Some(Lookup::Address(ip)) if has_address(qtype, ip) => {
                vec![Record::new(name, ttl_s, Data::Ip(ip))]
            }
            _ => Vec::new(),
        }
    }

    fn srv_reply(&mut self, owner: &Name, live: &[InstanceStatus], ttl_s: u32) -> Reply {
        let mut seen = BTreeMap::new();
        let mut answers = Vec::new();
        for one in live {
            let Some((target, additional)) = self.target(one, ttl_s) else { continue };
            let weights = one.service.weights;
            let is_passing = one.status == CheckStatus::Passing;
            let weight = if is_passing { weights.passing } else { weights.warning };
            let data = Data::Srv {
                weight: u16::try_from(weight.max(0)).unwrap_or(u16::MAX),
                port: u16::try_from(one.service.port).unwrap_or(0),
                target,
            };
            let record = Record::new(owner, ttl_s, data);
            self.instances.push(*seen.entry(record.clone()).or_insert_with(|| {
                answers.push((record, additional));
                answers.len() - 1
            }));
        }
        Reply { answers, ..Reply::empty(Code::NoError) }
    }

    /// The name of an instance's host, and the records that resolve it.
    fn target(&mut self, one: &InstanceStatus, ttl_s: u32) -> Option<(Name, Vec<Record>)> {
        let data = address_data(address_of(one))?;
        // The name of a node stands for another address in its own datacenter.
        let is_home = self.source.scope != Scope::Remote
            && is_same_datacenter(self.datacenter(&one.node), &self.source.config.node.datacenter);
        let is_translated = !is_home
            && self.source.config.node.uses_wan_addresses
            && wan_address(&one.node).is_some();
        let (name, texts) = match data {
            Data::Cname(name) => {
                let followed = self.follow(&name, TYPE_ANY, 1);
                return Some((name, followed));
            }
            Data::Ip(ip) if !one.service.address.is_empty() || is_translated => {
                let (label, datacenter) = (address_label(ip), self.datacenter(&one.node));
                let name = format!("{label}.addr.{datacenter}.{}", self.domain);
                (Name::parse(&name)?, Vec::new())
            }
            _ => {
                let name = self.node_name(&one.node, self.domain)?;
                let texts = metadata::records(&self.source.config, &name, &one.node, ttl_s);
                (name, texts)
            }
        };
        let mut records = vec![Record::new(&name, ttl_s, data)];
        records.extend(texts);
        Some((name, records))
    }

    fn node_name(&self, node: &NodeRow, domain: &str) -> Option<Name> {
        let datacenter = self.datacenter(node);
        Name::parse(&format!("{}.node.{datacenter}.{domain}", node.node))
    }

    fn node_reply(&mut self, owner: &Name, node: &NodeRow, qtype: u16) -> Reply {
        let ttl_s = self.source.node_ttl_s();
        let mut texts = metadata::records(&self.source.config, owner, node, ttl_s);
        let mut records = match qtype {
            TYPE_TXT => Vec::new(),
            _ => self.addresses(owner, [node.address.as_str()], qtype, ttl_s, 0),
        };
        if [TYPE_ANY, TYPE_TXT].contains(&qtype) {
            records.append(&mut texts);
        }
        let has_texts = [TYPE_A, TYPE_AAAA, TYPE_CNAME].contains(&qtype);
        let additional = if has_texts { texts } else { Vec::new() };
        Reply { additional, ..Reply::of(records) }
    }

    /// The name of the node that has an address, else of the service.
    fn pointer(&mut self, address: IpAddr) -> Option<Name> {
        let (node, services) = self.ask(query::node_at(address))?;
        let Some(service) = services.first() else { return self.node_name(&node, &self.zone()) };
        let datacenter = self.datacenter(&node);
        Name::parse(&format!("{}.service.{datacenter}.{}", service.service, self.zone()))
    }

    /// A node's datacenter; the agent's own for a node that names none.
    fn datacenter<'n>(&'n self, node: &'n NodeRow) -> &'n str {
        let own = &self.source.config.node.datacenter;
        if node.datacenter.is_empty() { own } else { &node.datacenter }
    }
}
