//! Keeps one proxy up to date: its plan, its certificates, and the instances that it calls. Each of
//! these is read by itself, so a silent datacenter delays no intention.
//!
//! Invariant: a proxy that has had a certificate gets each new intention for as long as it stays
//! connected. If its token has lost its permission, it gets nothing else. If its agent lacks
//! memory, it gets only intentions and certificates.

use tribune_mesh_model::plan::{Plan, Source, SourceKind};
use tribune_mesh_model::stream::Update;
use tribune_mesh_model::{ProxyKind, Registration, size};
use tribune_state::Rights;
use tribune_state::acl::Resource;
use tribune_state::ids::is_same_datacenter;

use crate::budget::{OverBudget, Reservation};
use crate::failover::FailoverOrder;
use crate::planner::{AgentFacts, Planned, Planner};
use crate::subscriptions::{
    ReadError, Reader, Reading, Subscription, SubscriptionId, Subscriptions, Topic,
};

/// The memory of a feed that has read nothing: its task and its queues.
const FEED_BYTES: usize = 8 << 10;
/// The feed keeps two copies of a plan, a few more wait for a slow client, and that has one too.
const COPIES: usize = 8;
/// What the smallest feed takes once it has its plan. It is reserved before the feed starts.
pub const FEED_BYTES_MIN: usize = 40 << 10;
/// A feed that has lacked memory tries its whole plan again after this time.
const SHORTAGE_S: u64 = 30;

pub struct Feed {
    subject: Subject,
    subject_bytes: usize,
    plan_bytes: usize,
    facts: AgentFacts,
    subscriptions: Subscriptions,
    failover: FailoverOrder,
    /// The newest plan, before a deregistration closes its ports and its targets are sorted.
    plan: Option<Plan>,
    /// Without its version.
    sent_plan: Option<Plan>,
    is_token_withdrawn: bool,
    has_announced_revocation: bool,
    has_announced_deregistration: bool,
    status: FeedStatus,
    shortage: Option<Shortage>,
}

/// The whole plan, with all that it needs, has not fitted into the agent's memory.
struct Shortage {
    why: OverBudget,
    /// None while it is tried again.
    retry_s: Option<u64>,
}

/// Whom a feed serves.
#[derive(Clone, Debug)]
pub enum Subject {
    Proxy(Box<Registration>),
    /// A client without a sidecar, with the name of the service that it calls.
    Direct(String),
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct FeedStatus {
    /// That of the last plan that was sent. Each plan has the next one.
    pub version: u64,
    pub is_deregistered: bool,
    /// True while the proxy's token lacks the permission to run it.
    pub is_revoked: bool,
    /// Why the agent cannot compute a current plan.
    pub problem: Option<String>,
    /// When the last of the proxy's certificates expires; 0 if it has none.
    pub certificate_end_s: u64,
    /// The services that it has acted for while its token had the permission.
    pub services: Vec<String>,
    /// The services of its plan that its token may not use.
    pub forbidden: Vec<String>,
}

#[derive(Debug)]
pub enum Input {
    /// None if the proxy has been deregistered.
    Registration(Option<Box<Registration>>),
    Read(SubscriptionId, Result<Reading, ReadError>),
    /// True while the token is no longer meant for this proxy, whatever it may do.
    TokenWithdrawn(bool),
    /// The feed begins, or the time of [`Feed::deadline_s`] has come.
    Wake,
}

#[derive(Debug)]
pub enum Effect {
    /// Read this, and again whenever it may have changed. Repeat a read that fails.
    Subscribe(SubscriptionId, Subscription),
    Unsubscribe(SubscriptionId),
    Send(Update),
    /// The token cannot be used, and the client is owed nothing more.
    End,
}

enum Standing {
    Unknown,
    Permitted(Rights),
    Revoked,
}

impl Subject {
    fn bytes(&self) -> usize {
        match self {
            Subject::Proxy(registration) => size::of_registration(registration),
            Subject::Direct(name) => COPIES * name.len(),
        }
    }
}

impl Feed {
    pub fn new(subject: Subject, facts: AgentFacts, status: FeedStatus) -> Feed {
        Feed {
            subject_bytes: subject.bytes(),
            plan_bytes: 0,
            subject,
            facts,
            subscriptions: Subscriptions::default(),
            failover: FailoverOrder::default(),
            plan: None,
            sent_plan: None,
            is_token_withdrawn: false,
            has_announced_revocation: false,
            has_announced_deregistration: false,
            status,
            shortage: None,
        }
    }

    pub fn status(&self) -> &FeedStatus {
        &self.status
    }

    pub fn registration(&self) -> Option<&Registration> {
        match &self.subject {
            Subject::Proxy(registration) => Some(registration),
            Subject::Direct(_) => None,
        }
    }

    /// About as much memory as it takes to serve its client.
    fn bytes(&self) -> usize {
        let own = FEED_BYTES + self.subject_bytes + COPIES * self.plan_bytes;
        (own + self.subscriptions.bytes()).max(FEED_BYTES_MIN)
    }

    pub fn deadline_s(&self) -> Option<u64> {
        self.failover
            .deadline_s()
            .into_iter()
            .chain(self.retry_s())
            .min()
    }

    /// True while its token is refused something. The agent must not rely on cached permissions
    /// then, so that it notices a repair soon.
    pub fn lacks_permission(&self) -> bool {
        self.status.is_revoked || !self.status.forbidden.is_empty()
    }

    /// True if the token lost its permission before the first certificate. A proxy that has had a
    /// certificate may have open connections, even after that has expired.
    fn has_ended(&self) -> bool {
        let has_had_certificate = self.status.certificate_end_s > 0;
        self.status.is_revoked && !has_had_certificate
    }

    /// None unless it does with a partial plan for lack of memory.
    fn retry_s(&self) -> Option<u64> {
        self.shortage.as_ref()?.retry_s
    }

    /// Reserves the memory for the effects of the last step, or replaces them with smaller ones.
    /// `is_running` is true if the client has had a plan, from this feed or an earlier one.
    ///
    /// # Errors
    /// If there is no room, and no intention is owed to the client. The feed must then end.
    pub fn fit(
        &mut self,
        effects: &mut Vec<Effect>,
        memory: &mut Reservation,
        is_running: bool,
        now_s: u64,
    ) -> Result<(), OverBudget> {
        if self.retry_s().is_none() {
            let Err(why) = memory.resize(self.bytes()) else {
                return Ok(());
            };
            let has_callers = |proxy: &Registration| proxy.kind != ProxyKind::IngressGateway;
            if !(is_running && self.registration().is_some_and(has_callers)) {
                return Err(why);
            }
            effects.retain(|effect| {
                !matches!(effect, Effect::Send(Update::Plan(_) | Update::Instances(_)))
            });
            self.shortage = Some(Shortage {
                why,
                retry_s: Some(now_s + SHORTAGE_S),
            });
            self.plan = None;
            self.sent_plan = None;
            self.plan_bytes = 0;
            effects.append(&mut self.step(Input::Wake, now_s));
        }
        let has_room = memory.overdraw(self.bytes());
        for effect in effects.iter_mut().filter(|_| !has_room) {
            if let Effect::Send(Update::Plan(plan)) = effect {
                plan.deny_for_lack_of_memory();
                self.plan = Some((**plan).clone());
                self.sent_plan = None;
                self.plan_bytes = size::of_plan(plan);
                _ = memory.overdraw(self.bytes());
            }
        }
        Ok(())
    }

    pub fn step(&mut self, input: Input, now_s: u64) -> Vec<Effect> {
        let mut updates = Vec::new();
        let affects_plan = match input {
            Input::Registration(registration) => {
                self.status.is_deregistered = registration.is_none();
                if let Some(registration) = registration {
                    self.subject = Subject::Proxy(registration);
                    self.subject_bytes = self.subject.bytes();
                }
                true
            }
            Input::Read(id, result) => {
                let affects_order = self.note_for_failover(id, &result, now_s);
                let affects_content = match result {
                    Ok(reading) => self.take_reading(id, reading, &mut updates),
                    Err(error) => self.take_error(id, error, &mut updates),
                };
                affects_order || affects_content
            }
            Input::TokenWithdrawn(is_withdrawn) => {
                let has_changed = self.is_token_withdrawn != is_withdrawn;
                self.is_token_withdrawn = is_withdrawn;
                has_changed
            }
            Input::Wake => {
                if let Some(Shortage { retry_s, .. }) = &mut self.shortage {
                    retry_s.take_if(|retry_s| *retry_s <= now_s);
                }
                self.failover.advance_clock(now_s);
                true
            }
        };
        let mut effects = Vec::new();
        if affects_plan {
            self.plan_again(&mut updates);
            effects = self.subscriptions.sweep();
        }
        if self.has_ended() {
            return vec![Effect::End];
        }
        effects.extend(updates.into_iter().map(Effect::Send));
        effects
    }

    /// Returns true if the order of a failover may differ. The agent's own datacenter never counts
    /// as unconfirmed: the loss of its servers must not send all calls elsewhere.
    fn note_for_failover(
        &mut self,
        id: SubscriptionId,
        result: &Result<Reading, ReadError>,
        now_s: u64,
    ) -> bool {
        let Some((Topic::Instances(source), _)) = self.subscriptions.find(id) else {
            return false;
        };
        let is_local = is_local(source, &self.facts);
        match result {
            Ok(Reading::Instances {
                rank, has_leader, ..
            }) => self
                .failover
                .note_reading(source, *rank, is_local || *has_leader, now_s),
            Err(error) if !is_local && !error.is_denial => {
                self.failover.note_failure(source, now_s)
            }
            _ => false,
        }
    }

    /// True if the plan may differ.
    fn take_reading(
        &mut self,
        id: SubscriptionId,
        reading: Reading,
        updates: &mut Vec<Update>,
    ) -> bool {
        let Some((topic, slot)) = self.subscriptions.find(id) else {
            return false;
        };
        let had_error = slot.error.take().is_some();
        if slot.reading.as_ref() == Some(&reading) {
            return had_error && !topic.is_part();
        }
        slot.store(reading.clone());
        match reading {
            Reading::Certificate { certificate, end_s } => {
                self.status.certificate_end_s = self.status.certificate_end_s.max(end_s);
                updates.push(Update::Certificate(certificate));
            }
            Reading::Instances {
                instances,
                is_hidden,
                ..
            } => {
                if is_hidden {
                    let name = &instances.source.name;
                    let why =
                        format!("the token may not read {name:?}, its sidecars, or their nodes");
                    updates.push(Update::Problem(why));
                }
                updates.push(Update::Instances(instances));
            }
            _ => return true,
        }
        false
    }

    /// True if the plan may differ.
    fn take_error(
        &mut self,
        id: SubscriptionId,
        error: ReadError,
        updates: &mut Vec<Update>,
    ) -> bool {
        let Some((topic, slot)) = self.subscriptions.find(id) else {
            return false;
        };
        if slot.error.as_ref() == Some(&error) {
            return false;
        }
        if topic.is_part() {
            updates.push(Update::Problem(format!(
                "cannot get {}: {}",
                topic.description(),
                error.text
            )));
        }
        // Callers fail over at once, and do not wait for the first list.
        if let (Topic::Instances(source), None, None) = (topic, &slot.reading, &slot.error) {
            updates.push(Update::Unavailable(source.clone()));
        }
        if error.is_denial && *topic == Topic::Rights {
            slot.reading = None;
        }
        slot.error = Some(error);
        !topic.is_part()
    }

    fn plan_again(&mut self, updates: &mut Vec<Update>) {
        match self.standing() {
            Standing::Unknown => {}
            Standing::Permitted(rights) => {
                self.status.is_revoked = false;
                self.has_announced_revocation = false;
                self.plan_as_proxy(&rights);
            }
            Standing::Revoked => self.status.is_revoked = true,
        }
        let unreadable = if self.status.is_revoked {
            self.plan_as_agent(updates)
        } else {
            None
        };
        self.send_plan(updates);
        if !self.status.is_revoked {
            self.want_parts();
        }
        let lack = unreadable
            .iter()
            .flatten()
            .next()
            .map(|name| format!("it lacks service:read on {name:?}"));
        let shortage = (self.shortage.as_ref())
            .map(|Shortage { why, .. }| format!("it gets only intentions, because {why}"));
        let error = self
            .subscriptions
            .plan_error()
            .map(|error| error.text.clone());
        let problem = error.or(lack).or(shortage);
        if let Some(why) = problem.as_ref().filter(|_| problem != self.status.problem) {
            updates.push(Update::Problem(format!(
                "cannot get the configuration: {why}"
            )));
        }
        self.status.problem = problem;
    }

    fn standing(&mut self) -> Standing {
        if self.is_token_withdrawn {
            return Standing::Revoked;
        }
        let slot = self.subscriptions.want(Reader::Proxy, Topic::Rights);
        let may_run = |rights: &Rights| match &self.subject {
            Subject::Proxy(proxy) => rights.allows(Resource::Service.write(&proxy.service)),
            Subject::Direct(_) => true,
        };
        match (&slot.reading, &slot.error) {
            (Some(Reading::Rights(rights)), _) if may_run(rights) => {
                Standing::Permitted(rights.clone())
            }
            (Some(_), _)
            | (
                None,
                Some(ReadError {
                    is_denial: true, ..
                }),
            ) => Standing::Revoked,
            (None, _) => Standing::Unknown,
        }
    }

    fn plan_as_proxy(&mut self, rights: &Rights) {
        let lacks_memory = self.retry_s().is_some();
        let mut planner = Planner {
            subscriptions: &mut self.subscriptions,
            facts: &self.facts,
            reader: Reader::Proxy,
        };
        let plan = match &self.subject {
            Subject::Proxy(proxy) => {
                let plan = if lacks_memory {
                    Planner::without_upstreams
                } else {
                    Planner::of_proxy
                };
                plan(&mut planner, proxy, rights).map(|planned| {
                    self.status.forbidden = planned.forbidden;
                    planned.plan
                })
            }
            Subject::Direct(name) => planner.of_service(name, rights),
        };
        if let Some(plan) = plan {
            self.status.services.clone_from(&plan.identities);
            self.plan = Some(plan);
            self.shortage.take_if(|_| !lacks_memory);
        }
    }

    /// Reads with the agent's own token, and takes only the intentions. Returns the services whose
    /// intentions that token may not read.
    fn plan_as_agent(&mut self, updates: &mut Vec<Update>) -> Option<Vec<String>> {
        let Subject::Proxy(proxy) = &self.subject else {
            return None;
        };
        let mut planner = Planner {
            subscriptions: &mut self.subscriptions,
            facts: &self.facts,
            reader: Reader::Agent,
        };
        if let Some(Reading::TrustDomain(trust_domain)) = planner.read(Topic::TrustDomain)
            && !self.has_announced_revocation
        {
            self.has_announced_revocation = true;
            updates.push(Update::Revoked { trust_domain });
        }
        if self.plan.as_ref().is_some_and(|plan| !plan.has_callers()) {
            return None;
        }
        let Reading::Rights(rights) = planner.read(Topic::Rights)? else {
            return None;
        };
        let Planned {
            plan: new,
            forbidden,
        } = planner.of_callers(proxy, &self.status.services, &rights)?;
        match &mut self.plan {
            Some(plan) if !plan.is_partial || !forbidden.is_empty() => {
                plan.take_intentions(&new, &forbidden)
            }
            // The proxy would deny all callers of a service that the plan lacks.
            None if !forbidden.is_empty() => {}
            _ => self.plan = Some(new),
        }
        Some(forbidden)
    }

    fn send_plan(&mut self, updates: &mut Vec<Update>) {
        let Some(mut plan) = self.plan.clone() else {
            // The proxy may have the plan of an earlier stream.
            if self.status.is_deregistered && !self.has_announced_deregistration {
                self.has_announced_deregistration = true;
                updates.push(Update::Unregistered);
            }
            return;
        };
        plan.set_draining(self.status.is_deregistered);
        self.failover.arrange(&mut plan);
        if self.sent_plan.as_ref() != Some(&plan) {
            self.plan_bytes = size::of_plan(&plan);
            self.sent_plan = Some(plan.clone());
            self.status.version += 1;
            updates.push(Update::Plan(
                Plan {
                    version: self.status.version,
                    ..plan
                }
                .into(),
            ));
        }
    }

    fn want_parts(&mut self) {
        let needs_certificates = |plan: &&Plan| !plan.is_partial || self.shortage.is_some();
        let Some(plan) = self.plan.as_ref().filter(needs_certificates) else {
            return;
        };
        for service in &plan.identities {
            let host_names = plan.host_names.clone();
            self.subscriptions.want(
                Reader::Proxy,
                Topic::Certificate {
                    service: service.clone(),
                    host_names,
                },
            );
        }
        let targets = plan.targets.iter().filter(|_| !plan.is_partial);
        for target in targets.filter(|target| target.source.kind != SourceKind::Address) {
            self.subscriptions
                .want(Reader::Proxy, Topic::Instances(target.source.clone()));
        }
    }
}

fn is_local(source: &Source, facts: &AgentFacts) -> bool {
    source.datacenter.is_empty() || is_same_datacenter(&source.datacenter, &facts.datacenter)
}
