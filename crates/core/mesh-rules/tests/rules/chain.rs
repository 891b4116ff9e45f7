//! The compiled chain against a direct walk of the entries.

use std::collections::BTreeMap;

use proptest::collection::vec;
use proptest::option;
use proptest::prelude::*;
use serde_json::{Value, json};
use tribune_mesh_model::Protocol;
use tribune_mesh_rules::discovery_chain::{
    Chain, ChainError, ChainRequest, ChainRoute, ChainTarget, compile,
};

use crate::entries::{intentions, with_http, write};

fn request(service: &str) -> ChainRequest<'_> {
    ChainRequest {
        service,
        datacenter: "dc1",
        ..ChainRequest::default()
    }
}

fn splitter(name: &str, other: &str) -> Value {
    let splits = json!([{ "Weight": 50 }, { "Weight": 50, "Service": other }]);
    json!({ "Kind": "service-splitter", "Name": name, "Splits": splits })
}

#[test]
fn splitters_multiply_and_cannot_form_a_circle() {
    let mut entries = with_http(&[splitter("a", "b"), splitter("b", "c")]);
    let chain = compile(&entries, &request("a")).unwrap();
    let shares: Vec<_> = chain.routes[0]
        .splits
        .iter()
        .map(|split| split.percent)
        .collect();
    assert_eq!(shares, [50.0, 25.0, 25.0]);
    let refusal = write(&mut entries, &splitter("c", "a")).unwrap_err();
    assert!(refusal.to_string().contains("c -> a -> b -> c"));
}

#[test]
fn a_caller_with_tcp_passes_the_splitter_by() {
    let mut request = request("a");
    request.overrides.protocol = Protocol::Tcp.into();
    let chain = compile(&with_http(&[splitter("a", "b")]), &request).unwrap();
    assert_eq!(
        Vec::from_iter(chain.targets.keys()),
        ["a.default.default.dc1"]
    );
}

#[test]
fn all_services_of_a_chain_have_one_protocol() {
    let defaults = json!({ "Kind": "service-defaults", "Name": "b", "Protocol": "grpc" });
    let refusal = write(&mut with_http(&[splitter("a", "b")]), &defaults).unwrap_err();
    assert!(
        refusal
            .to_string()
            .ends_with(r#"service "b" has "grpc" which is not "http""#)
    );
}

#[test]
fn a_deep_chain_is_not_called_circular() {
    let redirect = |name: &str, other: &str| {
        let redirect = json!({ "Service": other });
        json!({ "Kind": "service-resolver", "Name": name, "Redirect": redirect })
    };
    for (link, count) in [(splitter as fn(&str, &str) -> Value, 32), (redirect, 31)] {
        let nth = |n: usize| link(&format!("s{n}"), &format!("s{}", n + 1));
        let mut entries = with_http(&(1..=count).rev().map(nth).collect::<Vec<_>>());
        let refusal = write(&mut entries, &nth(0)).unwrap_err();
        assert_eq!(refusal, ChainError::TooDeep("s0".into()).into());
    }
}

#[test]
fn a_chain_that_multiplies_its_headers_is_refused_unless_it_was_too_large_already() {
    let router =
        |count| json!({ "Kind": "service-router", "Name": "a", "Routes": vec![json!({}); count] });
    let mut heavy = splitter("a", "b");
    heavy["Splits"][0]["RequestHeaders"] = json!({ "Set": { "x": "x".repeat(100_000) } });
    let mut entries = with_http(&[heavy, router(100)]);
    let refusal = write(&mut entries, &router(300)).unwrap_err();
    assert_eq!(refusal, ChainError::TooLarge("a".into()).into());

    entries.put(
        tribune_mesh_model::entry::Entry::decode(&router(300))
            .unwrap()
            .to_row(),
    );
    write(&mut entries, &router(200)).unwrap();
    write(
        &mut entries,
        &intentions("a", json!([{ "Name": "b", "Action": "deny" }])),
    )
    .unwrap();
    write(&mut entries, &router(100)).unwrap();
    compile(&entries, &request("a")).unwrap();
}

const NAMES: [&str; 4] = ["a", "b", "c", "d"];

/// A service, and whether its subset `v` is meant.
type Place = (usize, bool);

/// The entries of one service. Each has the subset `v`.
#[derive(Clone, Debug)]
struct Service {
    /// The route at position N is for the path `/N`.
    routes: Vec<Place>,
    /// A quarter goes to the first, and the rest to the second.
    splits: Option<[Place; 2]>,
    redirect: Option<Place>,
    failover: Vec<Place>,
    prefers_subset: bool,
}

fn service() -> impl Strategy<Value = Service> {
    let place = || (0..NAMES.len(), proptest::bool::weighted(0.3));
    let splits = option::weighted(0.4, [place(), place()]);
    (
        vec(place(), 0..3),
        splits,
        option::weighted(0.2, place()),
        vec(place(), 0..3),
        any::<bool>(),
    )
        .prop_map(
            |(routes, splits, redirect, failover, prefers_subset)| Service {
                routes,
                splits,
                failover: if redirect.is_some() {
                    Vec::new()
                } else {
                    failover
                },
                redirect,
                prefers_subset,
            },
        )
}

fn entries_of(name: &str, service: &Service) -> Vec<Value> {
    let to = |(at, has_subset): &Place| {
        let subset = has_subset.then_some("v");
        json!({ "Service": NAMES[*at], "ServiceSubset": subset })
    };
    let route = |(at, place)| {
        let condition = json!({ "HTTP": { "PathExact": format!("/{at}") } });
        json!({ "Match": condition, "Destination": to(place) })
    };
    let routes = Value::from_iter(service.routes.iter().enumerate().map(route));
    let targets = Value::from_iter(service.failover.iter().map(to));
    let mut all = vec![
        json!({ "Kind": "service-router", "Name": name, "Routes": routes }),
        json!({
            "Kind": "service-resolver", "Name": name, "Subsets": { "v": {} },
            "DefaultSubset": service.prefers_subset.then_some("v"),
            "Redirect": service.redirect.as_ref().map(to),
            "Failover": service.failover.first().map(|_| json!({ "*": { "Targets": targets } })),
        }),
    ];
    if let Some(places) = &service.splits {
        let mut splits = Value::from_iter(places.iter().map(to));
        splits[0]["Weight"] = 25.into();
        splits[1]["Weight"] = 75.into();
        all.push(json!({ "Kind": "service-splitter", "Name": name, "Splits": splits }));
    }
    all
}

/// Where traffic goes, with the places of its failover, and the percentage of each.
type Shares = BTreeMap<Vec<Place>, f64>;

/// Takes one step at a time, as a request would. None if it never arrives.
struct Walk<'a>(&'a [Service]);

impl Walk<'_> {
    fn step(from: Place, to: Place) -> Place {
        (to.0, to.1 || to.0 == from.0 && from.1)
    }

    fn resolve(&self, mut place: Place) -> Option<Place> {
        for _ in 0..10 {
            match self.0[place.0].redirect.map(|to| Walk::step(place, to)) {
                Some(next) if next != place => place = next,
                _ => return Some((place.0, place.1 || self.0[place.0].prefers_subset)),
            }
        }
        None
    }

    fn send(&self, place: Place, percent: f64, seen: &[usize], shares: &mut Shares) -> Option<()> {
        match self.0[place.0]
            .splits
            .filter(|_| !place.1 && seen.last() != Some(&place.0))
        {
            Some(_) if seen.contains(&place.0) => None,
            Some([first, second]) => {
                let seen = &[seen, &[place.0]].concat();
                self.send(first, percent / 4.0, seen, shares)?;
                self.send(second, percent * 0.75, seen, shares)
            }
            None => {
                let mut places = vec![self.resolve(place)?];
                for other in &self.0[places[0].0].failover {
                    let other = self.resolve(Walk::step(places[0], *other))?;
                    places.extend((!places.contains(&other)).then_some(other));
                }
                *shares.entry(places).or_default() += percent;
                Some(())
            }
        }
    }

    fn routes(&self) -> Option<Vec<Shares>> {
        let shares = |place: &Place| {
            let mut shares = Shares::new();
            self.send(*place, 100.0, &[], &mut shares).map(|()| shares)
        };
        self.0[0]
            .routes
            .iter()
            .chain(&[(0, false)])
            .map(shares)
            .collect()
    }
}

fn compiled_routes(chain: &Chain) -> Vec<Shares> {
    let place = |target: &ChainTarget| {
        (
            NAMES
                .iter()
                .position(|name| *name == target.service)
                .unwrap(),
            target.subset == "v",
        )
    };
    let shares = |route: &ChainRoute| {
        let mut shares = Shares::new();
        for split in &route.splits {
            *shares
                .entry(chain.targets_of(split).map(place).collect())
                .or_default() += split.percent;
        }
        shares
    };
    chain.routes.iter().map(shares).collect()
}

proptest! {
    #[test]
    fn the_chain_leads_where_a_walk_of_the_entries_does(services in vec(service(), NAMES.len())) {
        let mut entries = with_http(&[]);
        for sent in NAMES.iter().zip(&services).flat_map(|(name, own)| entries_of(name, own)) {
            entries.put(tribune_mesh_model::entry::Entry::decode(&sent).unwrap().to_row());
        }
        let compiled = compile(&entries, &request("a")).ok();
        prop_assert_eq!(compiled.as_ref().map(compiled_routes), Walk(&services).routes());
    }
}
