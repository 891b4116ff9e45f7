//! Chooses the next request of a client. Most requests concern a few services that all clients
//! register and remove.

use std::time::Duration;

use tribune_state::catalog::CheckStatus;

use super::state::Clients;
use crate::agent::desired::{Desired, DesiredCheck, DesiredService, Kind, PORTS, Probe};
use crate::agent::model::{Model, maintenance_id};
use crate::rng::Rng;

/// The number of services, and of checks with their own ids.
const SERVICES: u64 = 12;
const CHECKS: u64 = 8;

/// The names of services.
const NAMES: [&str; 4] = ["web", "api", "db", "cache"];

/// The relative frequency of each kind of request.
const WEIGHTS: [(RequestKind, u64); 9] = [
    (RequestKind::Register, 300),
    (RequestKind::RegisterAgain, 120),
    (RequestKind::Deregister, 180),
    (RequestKind::RegisterCheck, 90),
    (RequestKind::DeregisterCheck, 50),
    (RequestKind::Ttl, 200),
    (RequestKind::MaintainService, 35),
    (RequestKind::MaintainNode, 10),
    (RequestKind::SyncNow, 15),
];

#[derive(Clone, Copy, Debug)]
enum RequestKind {
    Register,
    /// Repeats the last registration without a change.
    RegisterAgain,
    Deregister,
    RegisterCheck,
    DeregisterCheck,
    Ttl,
    MaintainService,
    MaintainNode,
    SyncNow,
}

/// The durations that clients use in checks, in milliseconds.
const TTLS_MS: [u64; 4] = [2_000, 5_000, 15_000, 40_000];
const EVERY_MS: [u64; 4] = [1_000, 2_000, 5_000, 10_000];
const TIMEOUTS_MS: [u64; 3] = [500, 1_500, 4_000];
const REMOVE_AFTER_MS: [u64; 4] = [1_000, 4_000, 10_000, 30_000];

/// Chooses the next request.
pub fn desired(clients: &mut Clients, model: &Model, rng: &mut Rng) -> Desired {
    let mut roll = rng.below(WEIGHTS.iter().map(|(_, weight)| weight).sum());
    for (what, weight) in WEIGHTS {
        match roll.checked_sub(weight) {
            Some(left) => roll = left,
            None => return of_kind(what, clients, model, rng),
        }
    }
    Desired::SyncNow
}

fn of_kind(what: RequestKind, clients: &mut Clients, model: &Model, rng: &mut Rng) -> Desired {
    match what {
        RequestKind::Register => register(clients, rng),
        RequestKind::RegisterAgain => {
            let last = clients.services.get(&service_id(rng)).cloned();
            match last {
                Some(service) => Desired::Register {
                    service,
                    replace: rng.chance(500),
                },
                None => register(clients, rng),
            }
        }
        RequestKind::Deregister => Desired::Deregister(service_id(rng)),
        RequestKind::RegisterCheck => {
            let again = clients.checks.get(&check_id(rng)).cloned();
            if let Some(check) = again.filter(|_| rng.chance(300)) {
                return Desired::RegisterCheck(check);
            }
            let service = if rng.chance(250) {
                String::new()
            } else {
                service_id(rng)
            };
            let check = check(clients, check_id(rng), service, rng);
            clients.checks.insert(check.id.clone(), check.clone());
            Desired::RegisterCheck(check)
        }
        RequestKind::DeregisterCheck => Desired::DeregisterCheck(check_id(rng)),
        RequestKind::Ttl => ttl(clients, model, rng),
        RequestKind::MaintainService => maintain(Some(service_id(rng)), model, rng),
        RequestKind::MaintainNode => maintain(None, model, rng),
        RequestKind::SyncNow => Desired::SyncNow,
    }
}

fn register(clients: &mut Clients, rng: &mut Rng) -> Desired {
    clients.versions += 1;
    let version = clients.versions;
    let id = service_id(rng);
    let count = [0, 1, 1, 1, 2].get(rng.place(5)).copied().unwrap_or(1);
    let checks = (0..count).map(|n| {
        let id_of_check = if n == 0 {
            format!("service:{id}")
        } else {
            check_id(rng)
        };
        check(clients, id_of_check, id.clone(), rng)
    });
    let checks: Vec<DesiredCheck> = checks.collect();
    let service = DesiredService {
        name: rng.pick(&NAMES).copied().unwrap_or("web").to_owned(),
        port: port(rng),
        tags: (0..rng.below(3))
            .map(|n| format!("t{n}-{version}"))
            .collect(),
        tag_override: rng.chance(150),
        version,
        checks,
        id: id.clone(),
    };
    clients.services.insert(id, service.clone());
    Desired::Register {
        service,
        replace: rng.chance(500),
    }
}

fn check(clients: &mut Clients, id: String, service: String, rng: &mut Rng) -> DesiredCheck {
    clients.versions += 1;
    let initial = match rng.below(5) {
        0 => Some(CheckStatus::Passing),
        1 => Some(CheckStatus::Warning),
        _ => None,
    };
    let remove_after = rng.chance(350).then(|| pick_ms(&REMOVE_AFTER_MS, rng));
    let mut check = DesiredCheck {
        id,
        version: clients.versions,
        kind: kind(&service, rng),
        remove_after,
        initial,
        service,
    };
    if matches!(check.kind, Kind::Alias(_)) {
        check.remove_after = None;
    }
    check
}

fn kind(service: &str, rng: &mut Rng) -> Kind {
    match rng.below(20) {
        0..8 => Kind::Ttl(pick_ms(&TTLS_MS, rng)),
        8..12 => Kind::Http(probe(rng)),
        12..15 => Kind::Tcp(probe(rng)),
        // A service with an odd number follows one with an even number, so that there are no
        // cycles.
        15..17 if number_of(service) % 2 == 1 => {
            Kind::Alias(format!("s{}", rng.below(SERVICES / 2) * 2))
        }
        15..19 if !service.is_empty() => Kind::ServiceAddress(probe(rng)),
        _ => Kind::Tcp(probe(rng)),
    }
}

fn probe(rng: &mut Rng) -> Probe {
    let thresholds = match rng.below(4) {
        0 => [2, 0, 2],
        1 => [0, 1, 3],
        _ => [0, 0, 0],
    };
    Probe {
        port: port(rng),
        every: pick_ms(&EVERY_MS, rng),
        timeout: pick_ms(&TIMEOUTS_MS, rng),
        thresholds,
    }
}

fn ttl(clients: &mut Clients, model: &Model, rng: &mut Rng) -> Desired {
    let known = spoken_for(model);
    let known = rng.pick(&known).cloned().filter(|_| rng.chance(950));
    let check = known.unwrap_or_else(|| check_id(rng));
    let status = match rng.below(10) {
        0..6 => CheckStatus::Passing,
        6..8 => CheckStatus::Warning,
        _ => CheckStatus::Critical,
    };
    clients.versions += 1;
    let output = match rng.below(3) {
        0 => String::new(),
        1 => "as ever".to_owned(),
        _ => format!("said {}", clients.versions),
    };
    Desired::Ttl {
        check,
        status,
        output,
    }
}

fn maintain(service: Option<String>, model: &Model, rng: &mut Rng) -> Desired {
    let held = model
        .checks
        .contains_key(&maintenance_id(service.as_deref()));
    let enable = if held {
        rng.chance(200)
    } else {
        rng.chance(900)
    };
    Desired::Maintain {
        service,
        enable,
        reason: "work".to_owned(),
    }
}

/// The services in the configuration files: two, with one check each.
pub fn declared(rng: &mut Rng) -> Vec<DesiredService> {
    let service = |number: u64| {
        let id = format!("d{number}");
        let ttl = pick_ms(&TTLS_MS, rng);
        let check = DesiredCheck {
            id: format!("service:{id}"),
            service: id.clone(),
            version: 0,
            kind: Kind::Ttl(ttl),
            remove_after: None,
            initial: None,
        };
        DesiredService {
            name: "declared".to_owned(),
            port: PORTS.start,
            tags: Vec::new(),
            tag_override: false,
            version: 0,
            checks: vec![check],
            id,
        }
    };
    (0..2).map(service).collect()
}

fn service_id(rng: &mut Rng) -> String {
    format!("s{}", rng.below(SERVICES))
}

fn check_id(rng: &mut Rng) -> String {
    format!("c{}", rng.below(CHECKS))
}

fn number_of(service: &str) -> u64 {
    service.trim_start_matches('s').parse().unwrap_or(0)
}

fn port(rng: &mut Rng) -> u16 {
    let span = u64::from(PORTS.end - PORTS.start);
    PORTS.start + u16::try_from(rng.below(span)).unwrap_or(0)
}

fn pick_ms(from: &[u64], rng: &mut Rng) -> Duration {
    Duration::from_millis(rng.pick(from).copied().unwrap_or(1_000))
}

/// The TTL checks in the model.
fn spoken_for(model: &Model) -> Vec<String> {
    let is_ttl = |kind: &Kind| matches!(kind, Kind::Ttl(_));
    let ids = model
        .checks
        .iter()
        .filter(|(_, check)| is_ttl(&check.desired.kind));
    ids.map(|(id, _)| id.clone()).collect()
}
