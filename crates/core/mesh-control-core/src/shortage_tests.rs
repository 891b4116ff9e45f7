//! What a proxy gets while its agent lacks memory.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde_json::{Value, json};
use tribune_api::service::NodeService;
use tribune_mesh_model::entry::Entry;
use tribune_mesh_model::plan::Plan;
use tribune_mesh_model::stream::Update;
use tribune_state::Permissions;
use tribune_state::config_entry::EntryQuery;

use super::*;

/// The sidecar of db, which calls api, at an agent with a budget of 1 MiB.
struct Proxy {
    updater: ProxyUpdater,
    memory: Reservation,
    is_running: bool,
    topics: BTreeMap<SubscriptionId, Topic>,
    plan: Plan,
}

impl Proxy {
    fn new(is_running: bool) -> Proxy {
        let upstreams = json!([{ "DestinationName": "api", "LocalBindPort": 1 }]);
        let proxy = json!({ "DestinationServiceName": "db", "Upstreams": upstreams });
        let json = json!({ "Kind": "connect-proxy", "Port": 21000, "Proxy": proxy });
        let service: NodeService = serde_json::from_slice(json.to_string().as_bytes()).unwrap();
        let subject = Subject::Proxy(Box::new(service.try_into().unwrap()));
        Proxy {
            updater: ProxyUpdater::new(subject, AgentFacts::default(), UpdaterStatus::default()),
            memory: Budget::new(1 << 20).reservation(Holder::Proxy),
            is_running,
            topics: BTreeMap::new(),
            plan: Plan::default(),
        }
    }

    /// Answers all reads, until the updater has no more.
    fn follow(&mut self, routes: usize, sources: &Value, now_s: u64) -> Result<(), OverBudget> {
        let entries = [
            json!({ "Kind": "proxy-defaults", "Name": "global", "Config": { "protocol": "http" } }),
            json!({ "Kind": "service-intentions", "Name": "db", "Sources": sources }),
            json!({ "Kind": "service-router", "Name": "api", "Routes": vec![json!({}); routes] }),
        ];
        let rows = entries.map(|entry| Arc::new(Entry::decode(&entry).unwrap().to_row()));
        let read = |(id, topic): (&SubscriptionId, &Topic)| {
            let reading = match topic {
                Topic::Permissions => Reading::Permissions(Permissions::All),
                Topic::DefaultPolicy => Reading::DefaultPolicy { allows: true },
                Topic::Entries(EntryQuery::Related { chains, .. }) => {
                    let count = if chains.contains(&"api".to_owned()) {
                        3
                    } else {
                        2
                    };
                    Reading::Entries(rows.iter().take(count).cloned().collect())
                }
                _ => return None,
            };
            Some(Input::Read(*id, Ok(reading)))
        };
        let mut inputs: Vec<_> = self
            .topics
            .iter()
            .filter_map(read)
            .chain([Input::Wake])
            .collect();
        while let Some(input) = inputs.pop() {
            let mut effects = self.updater.step(input, now_s);
            self.updater
                .fit(&mut effects, &mut self.memory, self.is_running, now_s)?;
            for effect in effects {
                match effect {
                    Effect::Subscribe(id, Subscription { topic, .. }) => {
                        inputs.extend(read((&id, &topic)));
                        self.topics.insert(id, topic);
                    }
                    Effect::Unsubscribe(id) => drop(self.topics.remove(&id)),
                    Effect::Send(Update::Plan(plan)) => self.plan = self.plan.followed_by(*plan),
                    Effect::Send(_) | Effect::End => {}
                }
            }
        }
        Ok(())
    }

    /// Whether web may call, and the number of routes to api.
    fn state(&self) -> (bool, usize) {
        let [inbound, upstream] = &*self.plan.listeners else {
            panic!("{:?}", self.plan)
        };
        let rules = &inbound.sites.first().unwrap().intentions;
        let rule = rules.iter().find(|rule| rule.is_for("web")).unwrap();
        (rule.allows, upstream.sites.first().unwrap().routes.len())
    }
}

fn web(action: &str) -> Value {
    json!([{ "Name": "web", "Action": action }])
}

#[test]
fn a_running_proxy_gets_intentions_and_certificates_until_its_routes_fit_again() {
    let mut proxy = Proxy::new(true);
    for (routes, action, now_s, expected) in [
        (1, "allow", 0, (true, 2)),
        (1000, "allow", 0, (true, 2)),
        (1000, "deny", 1, (false, 2)),
        (1000, "allow", 30, (true, 2)),
        (2, "deny", 31, (false, 2)),
        (2, "deny", 60, (false, 3)),
    ] {
        proxy.follow(routes, &web(action), now_s).unwrap();
        assert_eq!(proxy.state(), expected, "at {now_s}");
        assert_eq!(
            proxy.updater.status().problem.is_some(),
            expected.1 != routes + 1
        );
        assert!(
            proxy
                .topics
                .values()
                .any(|topic| matches!(topic, Topic::Certificate { .. }))
        );
    }
}

#[test]
fn intentions_that_do_not_fit_deny_all_callers() {
    let mut proxy = Proxy::new(true);
    proxy.follow(1, &web("allow"), 0).unwrap();
    let source = |number| json!({ "Name": format!("s{number}"), "Action": "deny" });
    proxy
        .follow(1, &(0..3000).map(source).collect(), 0)
        .unwrap();
    assert_eq!(proxy.state(), (false, 2));
    proxy.follow(1, &web("allow"), 0).unwrap();
    assert_eq!(proxy.state(), (true, 2));
}

#[test]
fn a_proxy_that_has_never_had_a_plan_is_refused() {
    assert!(Proxy::new(false).follow(1000, &web("allow"), 0).is_err());
}
