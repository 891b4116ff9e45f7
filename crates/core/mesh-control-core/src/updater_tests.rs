//! What an updater sends when a datacenter stops answering, or its token stops working.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde_json::json;
use tribune_api::service::NodeService;
use tribune_mesh_model::entry::Entry;
use tribune_mesh_model::outcomes::{Cause, TokenUse};
use tribune_mesh_model::plan::{Plan, Role, Site};
use tribune_mesh_model::stream::{Certificate, Instances, Update};
use tribune_state::acl::Denial;
use tribune_state::{Permissions, Secret};

use super::*;

const CERTIFICATE_END_S: u64 = 100;

/// A client in east that calls api, which fails over to west and then to north.
struct Client {
    updater: ProxyUpdater,
    subscriptions: BTreeMap<SubscriptionId, Subscription>,
    plan: Plan,
    has_ended: bool,
    is_token_deleted: bool,
    /// The action of the intention from web to db.
    action: &'static str,
    now_s: u64,
}

impl Client {
    fn sidecar() -> Client {
        let upstreams = json!([{ "DestinationName": "api", "LocalBindPort": 1 }]);
        let proxy = json!({ "DestinationServiceName": "db", "Upstreams": upstreams });
        let json = json!({ "Kind": "connect-proxy", "Port": 21000, "Proxy": proxy });
        let service: NodeService = serde_json::from_slice(json.to_string().as_bytes()).unwrap();
        Client::start(Subject::Proxy(Box::new(service.try_into().unwrap())))
    }

    fn direct() -> Client {
        Client::start(Subject::Direct("api".to_owned()))
    }

    fn start(subject: Subject) -> Client {
        let facts = AgentFacts {
            datacenter: "east".to_owned(),
            ..AgentFacts::default()
        };
        let mut client = Client {
            updater: ProxyUpdater::new(subject, facts, UpdaterStatus::default()),
            subscriptions: BTreeMap::new(),
            plan: Plan::default(),
            has_ended: false,
            is_token_deleted: false,
            action: "allow",
            now_s: 0,
        };
        client.step(Input::Wake);
        client
    }

    /// Also answers each new subscription, except the ones for instances.
    fn step(&mut self, input: Input) {
        let mut inputs = vec![input];
        while let Some(input) = inputs.pop() {
            for effect in self.updater.step(input, self.now_s) {
                match effect {
                    Effect::Subscribe(id, subscription) => {
                        inputs.extend(self.read(id, &subscription));
                        self.subscriptions.insert(id, subscription);
                    }
                    Effect::Unsubscribe(id) => drop(self.subscriptions.remove(&id)),
                    Effect::Send(Update::Plan(plan)) => self.plan = self.plan.followed_by(*plan),
                    Effect::Send(_) => {}
                    Effect::End => self.has_ended = true,
                }
            }
        }
    }

    fn read(&self, id: SubscriptionId, subscription: &Subscription) -> Option<Input> {
        if self.is_token_deleted && subscription.reader == Reader::Proxy {
            let denial = ReadError::denied(&Denial::UnknownToken);
            return Some(Input::Read(id, Err(denial)));
        }
        let reading = match &subscription.topic {
            Topic::Permissions => Reading::Permissions(Permissions::All),
            Topic::DefaultPolicy => Reading::DefaultPolicy { allows: false },
            Topic::Entries(_) => {
                let failover = json!({ "*": { "Datacenters": ["west", "north"] } });
                let sources = json!([{ "Name": "web", "Action": self.action }]);
                let entries = [
                    json!({ "Kind": "service-resolver", "Name": "api", "Failover": failover }),
                    json!({ "Kind": "service-intentions", "Name": "db", "Sources": sources }),
                ];
                let rows = entries.map(|entry| Arc::new(Entry::decode(&entry).unwrap().to_row()));
                Reading::Entries(rows.into())
            }
            Topic::Certificate { service, .. } => {
                let certificate = Certificate {
                    service: service.clone(),
                    chain: String::new(),
                    key: Secret::new(String::new()),
                    trust_domain: String::new(),
                    roots: String::new(),
                };
                Reading::Certificate {
                    certificate,
                    end_s: CERTIFICATE_END_S,
                    renewal_error: None,
                }
            }
            _ => return None,
        };
        Some(Input::Read(id, Ok(reading)))
    }

    fn read_again(&mut self) {
        for (id, subscription) in self.subscriptions.clone() {
            if let Some(input) = self.read(id, &subscription) {
                self.step(input);
            }
        }
    }

    fn advance_to(&mut self, now_s: u64) {
        self.now_s = now_s;
        if self
            .updater
            .deadline_s()
            .is_some_and(|deadline_s| deadline_s <= now_s)
        {
            self.step(Input::Wake);
        }
    }

    fn instances_in(&self, datacenter: &str) -> (SubscriptionId, Instances) {
        for (id, subscription) in &self.subscriptions {
            if let Topic::Instances(source) = &subscription.topic
                && source.datacenter == datacenter
            {
                let instances = Instances {
                    source: source.clone(),
                    service: source.name.clone(),
                    rows: "[]".to_owned(),
                    left: Vec::new(),
                };
                return (*id, instances);
            }
        }
        panic!("the feed does not follow {datacenter}");
    }

    fn answer(&mut self, datacenter: &str, rank: FailoverRank, has_leader: bool) {
        let (id, instances) = self.instances_in(datacenter);
        let reading = Reading::Instances {
            instances,
            hidden_by: None,
            rank,
            has_leader,
        };
        self.step(Input::Read(id, Ok(reading)));
    }

    fn fail(&mut self, datacenter: &str) {
        let (id, _) = self.instances_in(datacenter);
        let error = ReadError {
            cause: Cause::Unknown,
            text: "No cluster leader".to_owned(),
        };
        self.step(Input::Read(id, Err(error)));
    }

    /// The datacenters of api, in the order in which the client tries them.
    fn order(&self) -> Vec<&str> {
        let positions = match &self.plan.direct {
            Some(direct) => &direct.own_targets,
            None => {
                let route = self.site(Role::Upstream).routes.first().unwrap();
                &route.splits.first().unwrap().targets
            }
        };
        let targets = positions
            .iter()
            .map(|position| self.plan.targets.get(*position).unwrap());
        targets
            .map(|target| target.source.datacenter.as_str())
            .collect()
    }

    fn allows_web(&self) -> bool {
        self.site(Role::Inbound)
            .intentions
            .iter()
            .find(|rule| rule.is_for("web"))
            .unwrap()
            .allows
    }

    fn site(&self, role: Role) -> &Site {
        let listener = self
            .plan
            .listeners
            .iter()
            .find(|listener| listener.role == role);
        listener.unwrap().sites.first().unwrap()
    }
}

#[test]
fn a_datacenter_that_does_not_answer_is_tried_last_until_it_answers() {
    for mut client in [Client::sidecar(), Client::direct()] {
        client.answer("west", FailoverRank::Normal, true);
        for now_s in 10..13 {
            client.advance_to(now_s);
            client.fail("west");
            assert_eq!(client.order(), ["east", "west", "north"]);
        }
        client.advance_to(13);
        assert_eq!(client.order(), ["east", "north", "west"]);
        assert_eq!(client.updater.deadline_s(), None);
        client.answer("west", FailoverRank::Normal, true);
        assert_eq!(client.order(), ["east", "west", "north"]);
    }
}

#[test]
fn a_datacenter_that_has_never_answered_is_tried_last_at_once() {
    let mut client = Client::sidecar();
    client.fail("west");
    assert_eq!(client.order(), ["east", "north", "west"]);
}

#[test]
fn a_datacenter_without_a_leader_is_tried_last_unless_it_elects_one_in_time() {
    let mut client = Client::sidecar();
    client.answer("west", FailoverRank::Normal, false);
    client.advance_to(2);
    client.answer("west", FailoverRank::Normal, true);
    client.advance_to(10);
    client.answer("west", FailoverRank::Normal, false);
    assert_eq!(client.order(), ["east", "west", "north"]);
    client.advance_to(13);
    assert_eq!(client.order(), ["east", "north", "west"]);
}

#[test]
fn the_loss_of_the_own_servers_moves_no_calls_away() {
    let mut client = Client::sidecar();
    client.answer("east", FailoverRank::Normal, false);
    client.fail("east");
    client.advance_to(60);
    assert_eq!(client.order(), ["east", "west", "north"]);
}

#[test]
fn a_drained_target_comes_before_a_gateway_whose_service_fails() {
    let mut client = Client::sidecar();
    client.answer("east", FailoverRank::Failing, true);
    client.answer("west", FailoverRank::Drained, true);
    assert_eq!(client.order(), ["north", "west", "east"]);
    client.answer("east", FailoverRank::Normal, true);
    assert_eq!(client.order(), ["east", "north", "west"]);
}

#[test]
fn a_proxy_gets_a_deny_long_after_its_token_and_its_certificate_have_ended() {
    let mut client = Client::sidecar();
    client.is_token_deleted = true;
    client.read_again();
    client.advance_to(100 * CERTIFICATE_END_S);
    assert!(client.updater.lacks_permission() && client.allows_web());
    client.action = "deny";
    client.read_again();
    assert!(!client.has_ended && !client.allows_web());
}

#[test]
fn a_client_that_never_had_a_certificate_ends_with_its_token() {
    let mut client = Client::direct();
    client.is_token_deleted = true;
    client.read_again();
    assert!(client.has_ended);
}

#[test]
fn instances_that_the_token_cannot_read_are_a_failure_until_it_can() {
    let mut client = Client::sidecar();
    let (id, instances) = client.instances_in("east");
    let reading = Reading::Instances {
        instances,
        hidden_by: Some(TokenObstacle::UnknownThere),
        rank: FailoverRank::Failing,
        has_leader: true,
    };
    let effects = client.updater.step(Input::Read(id, Ok(reading)), 0);
    let is_unreadable = |effect: &Effect| matches!(effect, Effect::Send(Update::Unreadable(_)));
    assert!(effects.iter().any(is_unreadable));
    let failure = client.updater.status().failure().unwrap();
    let token = TokenUse::Proxy;
    assert_eq!(failure.cause, Cause::TokenNotFound { token });

    client.answer("east", FailoverRank::Normal, true);
    assert_eq!(client.updater.status().failure(), None);
}

#[test]
fn a_certificate_that_cannot_be_renewed_is_a_failure() {
    let mut client = Client::sidecar();
    let mut subscriptions = client.subscriptions.iter();
    let (id, subscription) = subscriptions
        .find(|(_, subscription)| matches!(subscription.topic, Topic::Certificate { .. }))
        .unwrap();
    let mut input = client.read(*id, subscription).unwrap();
    let Input::Read(_, Ok(Reading::Certificate { renewal_error, .. })) = &mut input else {
        panic!("expected a certificate")
    };
    *renewal_error = Some(ReadError {
        cause: Cause::Unknown,
        text: "No cluster leader".to_owned(),
    });
    client.step(input);
    assert_eq!(
        client.updater.status().failure().unwrap().error,
        "the agent cannot renew the certificate of \"db\": No cluster leader"
    );
}
