//! A simulated environment for one agent: a clock that jumps to the next timer, the real catalog, a
//! file in memory, and a server that listens at given times.

mod anti_entropy;
mod checks;
mod declare;
mod denied_items;
mod downtime;
mod flap;
mod inherit;
mod journal;
mod probes;
mod quickstart;
mod refusals;
mod restart;
mod sidecars;

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use serde::de::DeserializeOwned;
use tribune_api::agent::{AgentService, CheckRegistration, ServiceDefinition};
use tribune_api::health::HealthCheck;
use tribune_api::why::WhyRuns;
use tribune_state::catalog::{
    CatalogCommand, CheckRow, CheckStatus, NodeRow, ServiceRow, agent_service,
};
use tribune_state::codec::encoded_bytes;
use tribune_state::ids::{Index, LogIndex, NodeName};
use tribune_state::{Command, Entry, Stamp, Store, View};

use crate::{
    AgentCore, CatalogSnapshot, Change, Declarations, DeclaredService, Effect, Follow,
    FollowResult, FollowedNode, Input, Note, ProbeRequest, ProbeResult, ReloadedSettings, Request,
    RequestError, RequestId, Save, SeenIndexes, Settings, TtlUpdate, WriteResult,
};

/// What the cluster does with a write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Cluster {
    Accepts,
    Refuses,
    /// It applies the write, and the answer is lost.
    LosesAnswers,
}

/// Other faults of the cluster.
#[derive(Default)]
struct Faults {
    /// The duration of a read of the catalog, which returns the rows from its start.
    reads_take: Duration,
    /// Such reads fail.
    reads_fail: bool,
    /// The cluster refuses every write with this service.
    refused_service: Option<String>,
    /// The cluster denies every write with this secret. That of the anonymous token is empty.
    denied_token: Option<&'static str>,
}

struct World {
    core: AgentCore,
    now: Duration,
    store: Store,
    agenda: BTreeMap<(Duration, u64), Input>,
    /// Counts requests, then events.
    counts: (u64, u64),
    cluster: Cluster,
    faults: Faults,
    target: ProbedHost,
    probes: Vec<(Duration, ProbeRequest)>,
    file: Vec<u8>,
    answers: BTreeMap<u64, Result<(), RequestError>>,
    services: BTreeMap<String, Arc<AgentService>>,
    checks: BTreeMap<String, Arc<HealthCheck>>,
    notes: Vec<(Duration, Note)>,
    proposals: usize,
}

/// The target of all probes.
struct ProbedHost {
    /// When it listens.
    listens: Vec<Range<Duration>>,
    /// The duration of a failed probe.
    fails_in: Duration,
}

const WRITE_DURATION: Duration = Duration::from_millis(2);
const PROBE_DURATION: Duration = Duration::from_millis(1);

fn secs(span: f64) -> Duration {
    Duration::from_secs_f64(span)
}

fn node() -> NodeRow {
    NodeRow {
        id: "a".into(),
        node: "node1".into(),
        address: "127.0.0.1".into(),
        datacenter: "dc1".into(),
        ..NodeRow::default()
    }
}

fn settings(seed: u8) -> Settings {
    Settings {
        persist: true,
        ..Settings::for_node(node(), [seed; 32])
    }
}

/// Uses `from_slice`, whose decoders the crates below have already compiled.
fn parse<T: DeserializeOwned>(json: &str) -> T {
    serde_json::from_slice(json.as_bytes()).unwrap()
}

fn declared_service(body: &str) -> DeclaredService {
    DeclaredService {
        definition: parse(body),
        source: String::new(),
    }
}

fn declared(services: &[&str], checks: &[&str]) -> Declarations {
    Declarations {
        services: services.iter().map(|body| declared_service(body)).collect(),
        checks: checks.iter().map(|body| parse(body)).collect(),
    }
}

/// The limit for an entry of the log.
const LOG_ENTRY_BYTES_MAX: usize = 1 << 20;

impl World {
    fn new() -> World {
        World::with(settings(7), Vec::new())
    }

    fn with(settings: Settings, file: Vec<u8>) -> World {
        let mut world = World {
            core: AgentCore::new(settings, &file).unwrap(),
            now: Duration::ZERO,
            store: Store::default(),
            agenda: BTreeMap::new(),
            counts: (0, 0),
            cluster: Cluster::Accepts,
            faults: Faults::default(),
            target: ProbedHost {
                listens: Vec::new(),
                fails_in: Duration::from_millis(1),
            },
            probes: Vec::new(),
            file,
            answers: BTreeMap::new(),
            services: BTreeMap::new(),
            checks: BTreeMap::new(),
            notes: Vec::new(),
            proposals: 0,
        };
        world.step(Input::Tick);
        world
    }

    /// Runs all events until this time.
    fn run_to(&mut self, until: Duration) {
        loop {
            let planned = self.agenda.first_key_value().map(|((at, _), _)| *at);
            let deadline = self.core.next_deadline().map(|at| at.max(self.now));
            let next = planned.into_iter().chain(deadline).min();
            let Some(next) = next.filter(|next| *next <= until) else {
                break;
            };
            self.now = next;
            let input = match planned {
                Some(at) if at == next => self.agenda.pop_first().unwrap().1,
                _ => Input::Tick,
            };
            self.step(input);
        }
        self.now = until;
    }

    fn run_for(&mut self, span: f64) {
        self.run_to(self.now + secs(span));
    }

    fn later(&mut self, span: Duration, input: Input) {
        self.counts.1 += 1;
        self.agenda.insert((self.now + span, self.counts.1), input);
    }

    fn step(&mut self, input: Input) {
        let effects = self.core.step(self.now, input);
        let mut read = false;
        for effect in effects {
            match effect {
                Effect::Publish(changes) => self.publish(changes),
                Effect::Probe(request) => self.probe(*request),
                Effect::Propose(_)
                    if self.faults.denied_token == Some(self.core.caller_of_write().expose()) =>
                {
                    self.later(WRITE_DURATION, Input::Proposed(WriteResult::Denied));
                }
                Effect::Propose(command) => {
                    self.proposals += 1;
                    let is_refused = self.cluster == Cluster::Refuses
                        || self.has_refused_service(&command)
                        || encoded_bytes(&command) > LOG_ENTRY_BYTES_MAX;
                    if !is_refused {
                        self.apply(*command);
                    }
                    let taken = match self.cluster {
                        Cluster::Accepts if !is_refused => WriteResult::Written,
                        _ => WriteResult::Failed,
                    };
                    self.later(WRITE_DURATION, Input::Proposed(taken));
                }
                Effect::ReadCatalog => read = true,
                Effect::Follow(follow) => self.follow(*follow),
                Effect::Persist(save) => {
                    match save {
                        Save::Append(bytes) => self.file.extend(bytes),
                        Save::Replace(bytes) => self.file = bytes,
                    }
                    self.later(WRITE_DURATION, Input::Persisted(Ok(())));
                }
                Effect::Reply(request, result) => {
                    assert!(
                        self.answers.insert(request.0, result).is_none(),
                        "answered twice"
                    );
                }
                Effect::Note(note) => self.notes.push((self.now, note)),
            }
        }
        if read {
            let snapshot = if self.faults.reads_fail {
                Input::CatalogUnavailable
            } else {
                Input::Catalog(Box::new(self.snapshot()))
            };
            if self.faults.reads_take.is_zero() {
                self.step(snapshot)
            } else {
                self.later(self.faults.reads_take, snapshot)
            }
        }
    }

    fn has_refused_service(&self, command: &Command) -> bool {
        let Command::Catalog(CatalogCommand::Batch(all)) = command else {
            return false;
        };
        all.iter().any(|command| match command {
            CatalogCommand::Register(register) => {
                let id = register.service.as_ref().map(|service| service.id.as_str());
                id.is_some_and(|id| self.faults.refused_service.as_deref() == Some(id))
            }
            _ => false,
        })
    }

    fn publish(&mut self, changes: Vec<Change>) {
        for change in changes {
            match change {
                Change::Service(id, Some(row)) => {
                    self.services
                        .insert(id.to_string(), agent_service(&row, "dc1").into());
                }
                Change::Service(id, None) => {
                    self.services.remove(id.as_str());
                }
                Change::Check(id, Some(row)) => {
                    self.checks
                        .insert(id.to_string(), Arc::new(row.as_ref().into()));
                }
                Change::Check(id, None) => {
                    self.checks.remove(id.as_str());
                }
            }
        }
    }

    fn probe(&mut self, request: ProbeRequest) {
        let up = self
            .target
            .listens
            .iter()
            .any(|when| when.contains(&self.now));
        let (status, output, takes) = if up {
            (CheckStatus::Passing, "Success", PROBE_DURATION)
        } else {
            (
                CheckStatus::Critical,
                "connection refused",
                self.target.fails_in,
            )
        };
        self.probes.push((self.now, request.clone()));
        let result = ProbeResult {
            check: request.check,
            generation: request.generation,
            status,
            output: output.into(),
            waited: Duration::ZERO,
            took: takes,
        };
        self.later(takes, Input::Probed(Box::new(result)));
    }

    /// Reads a node for an alias check. A second read ends a little later, as if the node had
    /// changed.
    fn follow(&mut self, follow: Follow) {
        let view = self.view();
        let catalog = view.catalog();
        let found = match self.cluster {
            Cluster::Refuses => Err("no leader".to_owned()),
            _ => Ok(FollowedNode {
                at: SeenIndexes {
                    node: Index(self.store.at().0),
                    checks: Index(1),
                },
                services: catalog
                    .services_on(&follow.node)
                    .map(|row| row.id.clone())
                    .collect(),
                checks: catalog.checks_on(&follow.node).cloned().collect(),
            }),
        };
        let check = follow.check;
        let generation = follow.generation;
        let wait = if follow.after == SeenIndexes::default() {
            0.001
        } else {
            1.0
        };
        self.later(
            secs(wait),
            Input::Followed(Box::new(FollowResult {
                check,
                generation,
                found,
            })),
        );
    }

    /// Writes to the catalog.
    fn apply(&mut self, command: Command) {
        let at = LogIndex(self.store.at().0 + 1);
        self.store.apply(&Entry {
            at,
            stamp: Stamp::default(),
            command,
        });
    }

    fn external_write(&mut self, command: CatalogCommand) {
        self.apply(Command::Catalog(command));
    }

    fn view(&self) -> View {
        self.store.view()
    }

    fn snapshot(&self) -> CatalogSnapshot {
        let view = self.view();
        let name = NodeName::from("node1");
        CatalogSnapshot {
            node: view.catalog().node(&name).cloned(),
            services: view.catalog().services_on(&name).cloned().collect(),
            checks: view.catalog().checks_on(&name).cloned().collect(),
        }
    }

    fn catalog_service(&self, id: &str) -> Option<Arc<ServiceRow>> {
        self.view()
            .catalog()
            .service(&"node1".into(), &id.into())
            .cloned()
    }

    fn catalog_check(&self, id: &str) -> Option<Arc<CheckRow>> {
        self.view()
            .catalog()
            .check(&"node1".into(), &id.into())
            .cloned()
    }

    fn catalog_status(&self, id: &str) -> String {
        self.catalog_check(id)
            .map_or("gone".into(), |row| row.status.as_str().to_owned())
    }

    /// Sends a request, and waits for the reply.
    fn request(&mut self, request: Request) -> Result<(), RequestError> {
        self.counts.0 += 1;
        let id = self.counts.0;
        self.step(Input::Request(RequestId(id), Box::new(request)));
        for _ in 0..1000 {
            if let Some(answer) = self.answers.get(&id) {
                return answer.clone();
            }
            let next = self.agenda.first_key_value().map(|((at, _), _)| *at);
            self.run_to(next.expect("an answer comes from something under way"));
        }
        panic!("no answer to request {id}");
    }

    fn register(&mut self, body: &str) -> Result<(), RequestError> {
        self.register_replacing(body, false)
    }

    fn register_replacing(&mut self, body: &str, replace: bool) -> Result<(), RequestError> {
        let definition: ServiceDefinition = parse(body);
        let definition = Box::new(definition);
        self.request(Request::RegisterService {
            definition,
            replace_existing_checks: replace,
        })
    }

    fn register_check(&mut self, body: &str) -> Result<(), RequestError> {
        let check: CheckRegistration = parse(body);
        self.request(Request::RegisterCheck(Box::new(check)))
    }

    /// Declares these, as a reload of the configuration files does.
    fn declare(&mut self, services: &[&str], checks: &[&str]) -> Result<(), RequestError> {
        self.request(Request::Declare(declared(services, checks)))
    }

    /// Restarts the agent with these declarations in its configuration files.
    fn restart(&mut self, services: &[&str], checks: &[&str]) {
        if let Some(Save::Replace(bytes)) = crate::restart_state::unsaved(&self.core.state) {
            self.file = bytes;
        }
        let settings = Settings {
            declared: declared(services, checks),
            ..settings(9)
        };
        self.core = AgentCore::new(settings, &self.file).unwrap();
        self.now = Duration::ZERO;
        self.agenda.clear();
        self.services.clear();
        self.checks.clear();
        self.step(Input::Tick);
    }

    fn runs(&self, id: &str) -> WhyRuns {
        let check = self.core.state.checks.by_id().get(id).unwrap();
        crate::diagnostics::runs(&self.core.state, self.now, check)
    }

    /// The longest delay of the last probes.
    fn latest(&self) -> Duration {
        let last = self
            .core
            .state
            .checks
            .by_id()
            .values()
            .filter_map(|check| check.history.last.as_ref());
        last.map(|last| last.late).max().unwrap_or_default()
    }

    fn deregister(&mut self, id: &str) -> Result<(), RequestError> {
        self.request(Request::DeregisterService(id.into()))
    }

    fn ttl(&mut self, id: &str, status: &str, output: &str) -> Result<(), RequestError> {
        let status = status.into();
        let output = output.to_owned();
        self.request(Request::UpdateTtl(TtlUpdate {
            check: id.into(),
            status,
            output,
        }))
    }

    fn maintain(&mut self, service: Option<&str>, enable: bool, reason: &str) {
        let service = service.map(Into::into);
        let reason = reason.to_owned();
        self.request(Request::Maintain {
            service,
            enable,
            reason,
            token: Default::default(),
        })
        .unwrap();
    }

    fn status(&self, id: &str) -> (String, String) {
        let check = &self.checks[id];
        (check.status.clone(), check.output.clone())
    }

    fn removed_at(&self) -> Option<Duration> {
        let is_removal = |note: &Note| matches!(note, Note::ServiceRemoved { .. });
        self.notes
            .iter()
            .find(|(_, note)| is_removal(note))
            .map(|(at, _)| *at)
    }
}
