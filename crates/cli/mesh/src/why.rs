//! `why connection`: follows a call from one service to another, up to the first thing that fails.
//! Consul has no such command.

use std::sync::Arc;

use serde_json::{Value, json};
use tribune_cli_base::output::{FORMAT_FLAG, show, table, wants_json};
use tribune_cli_base::{Command, Console, Failure, Parsed, Run};
use tribune_mesh::{Fields, WILDCARD};
use tribune_sidecar::tls::Identity;

use super::intention::label;
use super::{Agent, Params, failed};

pub const COMMAND: Command = Command {
    name: "why connection",
    synopsis: "Explains why one service can or cannot call another",
    arguments: "[options] SOURCE DESTINATION",
    help: "
Follows a call through the mesh: the upstream, the discovery chain, the
healthy sidecars, their certificates and the intention. It stops at the first
thing that fails, and then exits with 2.

    $ {program} why connection web db
",
    flags: &[FORMAT_FLAG],
    run: Run::Flags(run),
    ..Command::FOR_SERVERS
};

/// So many proxies of each target are asked for their certificate.
const PROBES_MAX: usize = 3;

enum Stop {
    Broken(String),
    Unknown(Failure),
}

struct Walk<'a> {
    agent: Agent,
    source: &'a str,
    destination: &'a str,
    upstream: Value,
    chain: Value,
    /// The source's own sidecars that pass their checks.
    callers: Vec<Value>,
    /// Each target that gets traffic, with its healthy proxies.
    targets: Vec<(Value, Vec<Value>)>,
}

fn run(console: &mut Console, flags: &Parsed) -> Result<(), Failure> {
    let [source, destination] = &*flags.words else {
        return Err(Failure::with_usage("Name the source and the destination"));
    };
    let (as_json, (upstream, chain, callers, targets)) = (wants_json(flags)?, Default::default());
    let mut walk = Walk {
        agent: Agent::new(console, flags)?,
        source,
        destination,
        upstream,
        chain,
        callers,
        targets,
    };
    let names = ["upstream", "chain", "sidecars", "certificate", "intention"];
    let (mut steps, mut broken) = (Vec::new(), "");
    for (name, step) in names.into_iter().zip([
        Walk::upstream,
        Walk::chain,
        Walk::sidecars,
        Walk::certificate,
        Walk::intention,
    ]) {
        let detail;
        (broken, detail) = match step(&mut walk) {
            Ok(detail) => ("", detail),
            Err(Stop::Broken(why)) => (name, why),
            Err(Stop::Unknown(failure)) => return Err(failure),
        };
        steps.push(json!({ "Name": name, "OK": broken.is_empty(), "Detail": detail }));
        if !broken.is_empty() {
            break;
        }
    }
    let row = |it: &Value| {
        vec![
            format!("{}:", it.text("Name")),
            if it.has("OK") { "ok" } else { "FAILED" }.to_owned(),
            it.text("Detail").to_owned(),
        ]
    };
    let verdict = if broken.is_empty() {
        format!("{source} can call {destination}")
    } else {
        format!("Broken: {broken}")
    };
    let text = format!("{}\n{verdict}\n", table(&Vec::from_iter(steps.iter().map(row))));
    show(console, as_json, &json!({ "Steps": steps, "Broken": broken }), |_| text);
    if broken.is_empty() { Ok(()) } else { Err(Failure::code(2)) }
}

impl Walk<'_> {
    fn get(&self, route: &str, name: &str, params: Params<'_>) -> Result<Value, Stop> {
        self.agent
            .find(route, name, params)
            .map_err(failed(&format!("Error reading {route}{name}")))
            .map_err(Stop::Unknown)
    }

    fn upstream(&mut self) -> Result<String, Stop> {
        let Walk { source, destination, .. } = *self;
        let all = self.get("/v1/health/connect/", source, &[])?;
        if all.list("").iter().any(|it| it.has("Service.Connect.Native")) {
            return Ok(format!("{source} joins the mesh without a sidecar"));
        }
        if !all.has("") {
            return self.ingress();
        }
        for sidecar in all.list("") {
            let (id, node) = (sidecar.text("Service.ID"), sidecar.text("Node.Node"));
            let upstream = sidecar
                .list("Service.Proxy.Upstreams")
                .iter()
                .find(|it| it.text("DestinationName") == destination);
            self.upstream = upstream.cloned().ok_or_else(|| {
                Stop::Broken(format!(
                    "{id} on {node} has no upstream {destination}: add it to proxy.upstreams"
                ))
            })?;
        }
        if let Some(why) = self.rejection(all.list("")) {
            return Err(Stop::Broken(why));
        }
        // A failing application can still call others.
        let is_down = |it: &Value| {
            failing_check(it, false).is_some_and(|check| check.text("Type") != "alias")
        };
        self.callers = all.list("").iter().filter(|it| !is_down(it)).cloned().collect();
        if self.callers.is_empty() {
            return Err(Stop::Broken(format!(
                "no sidecar of {source} is running: {}",
                fault(&all[0])
            )));
        }
        if self.upstream.text("DestinationType") == "prepared_query" {
            return Err(Stop::Unknown(Failure::text(format!(
                "{destination} is a query: see /v1/query/{destination}/execute?connect=true"
            ))));
        }
        match self.upstream.number("LocalBindPort") {
            0 => Err(Stop::Broken("the upstream has no local_bind_port".to_owned())),
            _ if self.upstream.has("DestinationPeer") => {
                Err(Stop::Broken("Tribune has no cluster peering".to_owned()))
            }
            port => Ok(format!("{source} reaches {destination} at its local port {port}")),
        }
    }

    /// Asks the agents of these proxies whether an Envoy has rejected its configuration. One that
    /// cannot be asked, for example without `agent:read`, is skipped.
    fn rejection(&self, proxies: &[Value]) -> Option<String> {
        proxies.iter().take(PROBES_MAX).find_map(|proxy| {
            let (id, node) = (proxy.text("Service.ID"), proxy.text("Node.Node"));
            let params = [("service-id", id), ("datacenter", proxy.text("Node.Datacenter"))];
            let clients = self.agent.get("/v1/node/load-balancers/", node, &params).ok()?;
            Some(format!(
                "the Envoy {id} on {node} {}",
                clients.list("").iter().find_map(super::xds::fault)?
            ))
        })
    }

    fn ingress(&self) -> Result<String, Stop> {
        let Walk { source, destination, .. } = *self;
        let links = self.get("/v1/catalog/gateway-services/", source, &[])?;
        match links
            .list("")
            .iter()
            .find(|it| it.text("Service.Name") == destination && it.has("Port"))
        {
            Some(link) => Ok(format!(
                "the gateway {source} has {destination} at port {}",
                link.number("Port")
            )),
            None if links.has("") => {
                Err(Stop::Broken(format!("no listener of the gateway {source} has {destination}")))
            }
            None => Err(Stop::Broken(no_sidecar(source))),
        }
    }

    fn chain(&mut self) -> Result<String, Stop> {
        let overrides = json!({ "OverrideProtocol": self.upstream.text("Config.protocol") });
        let found = self.agent.send(
            "POST",
            ("/v1/discovery-chain/", self.destination),
            &[("compile-dc", self.upstream.text("Datacenter"))],
            &overrides,
        );
        self.chain = found
            .map_err(failed("Error reading the discovery chain"))
            .map_err(Stop::Unknown)?["Chain"]
            .take();
        let targets =
            Vec::from_iter(self.chain.pairs("Targets").into_iter().map(|(_, it)| target_name(it)));
        Ok(format!("{} to {}", self.chain.text("Protocol"), targets.join(", ")))
    }

    fn sidecars(&mut self) -> Result<String, Stop> {
        let (nodes, mut notes) = (self.chain.pairs("Nodes"), Vec::new());
        let links = nodes.iter().flat_map(|(_, it)| {
            it.list("Splits").iter().filter(|it| it.has("Weight")).chain(it.list("Routes"))
        });
        let used = Vec::from_iter(
            links.map(|it| it.text("NextNode")).chain([self.chain.text("StartNode")]),
        );
        'resolvers: for (_, node) in
            nodes.iter().filter(|(key, it)| it.has("Resolver") && used.contains(key))
        {
            let mut faults = Vec::new();
            for id in [vec![node.text("Resolver.Target")], node.texts("Resolver.Failover.Targets")]
                .concat()
            {
                let target = &self.chain["Targets"][id];
                match self.healthy(target) {
                    Ok(healthy) => {
                        let failover = if faults.is_empty() { "" } else { " by failover" };
                        notes.push(format!(
                            "{} healthy for {}{failover}",
                            healthy.len(),
                            target_name(target)
                        ));
                        self.targets.push((target.clone(), healthy));
                        continue 'resolvers;
                    }
                    Err(why) => faults.push(why),
                }
            }
            return Err(Stop::Broken(faults.join("; ")));
        }
        Ok(notes.join(", "))
    }

    fn healthy(&self, target: &Value) -> Result<Vec<Value>, String> {
        let (name, subset) = (target_name(target), target.text("Subset.Filter"));
        let filter = if subset.is_empty() {
            String::new()
        } else {
            format!("({subset}) or Service.Kind == \"terminating-gateway\"")
        };
        let all = self.agent.get(
            "/v1/health/connect/",
            target.text("Service"),
            &[("datacenter", target.text("Datacenter")), ("filter", &filter)],
        );
        let all = all.map_err(|why| format!("{name}: {why}"))?;
        let healthy = Vec::from_iter(
            all.list("")
                .iter()
                .filter(|it| failing_check(it, target.has("Subset.OnlyPassing")).is_none())
                .cloned(),
        );
        if let Some(why) = self.rejection(if healthy.is_empty() { all.list("") } else { &healthy })
        {
            return Err(why);
        }
        match all.list("").first() {
            _ if !healthy.is_empty() => Ok(healthy),
            Some(first) => Err(format!("{name} has no healthy sidecar: {}", fault(first))),
            None if subset.is_empty() => Err(no_sidecar(&name)),
            None => Err(format!("no sidecar of {name} matches {subset}")),
        }
    }

    fn certificate(&mut self) -> Result<String, Stop> {
        let roots = self.get("/v1/connect/ca/roots", "", &[])?;
        let pem: String = roots.list("Roots").iter().map(|it| it.text("RootCert")).collect();
        let (verifier, mut counts) =
            (Arc::new(Identity::trusting(roots.text("TrustDomain"), &pem)), [0, 0]);
        let own = (
            json!({ "Service": self.source, "Name": roots.text("TrustDomain") }),
            self.callers.clone(),
        );
        for (target, proxies) in [&own].into_iter().chain(&self.targets) {
            for proxy in proxies.iter().take(PROBES_MAX) {
                let host = proxy.text(if proxy.has("Service.Address") {
                    "Service.Address"
                } else {
                    "Node.Address"
                });
                let address = format!("{host}:{}", proxy.number("Service.Port"));
                let probe = verifier.clone().probe(
                    address.clone(),
                    target.text("Service").to_owned(),
                    target.text("Name").to_owned(),
                );
                match self.agent.runtime.block_on(probe) {
                    Some(Err(why)) => {
                        return Err(Stop::Broken(format!(
                            "{} at {address}: {why}",
                            proxy.text("Service.ID")
                        )));
                    }
                    found => counts[usize::from(found.is_none())] += 1,
                }
            }
        }
        Ok(match counts {
            [valid, 0] => format!("{valid} verified"),
            [valid, others] => {
                format!("{valid} verified; {others} not checked: this machine cannot reach them")
            }
        })
    }

    fn intention(&mut self) -> Result<String, Stop> {
        let (source, mut notes) = (self.source, Vec::new());
        for (target, _) in &self.targets {
            let (service, place) =
                (target.text("Service"), ("datacenter", target.text("Datacenter")));
            let all = self.get(
                "/v1/connect/intentions/match",
                "",
                &[place, ("by", "destination"), ("name", service)],
            )?;
            let is_allowed = self
                .get(
                    "/v1/connect/intentions/check",
                    "",
                    &[place, ("source", source), ("destination", service)],
                )?
                .has("Allowed");
            let found = all[service].list("").iter().find(|it| {
                [source, WILDCARD].contains(&it.text("SourceName")) && !it.has("SourcePeer")
            });
            let entry = self.get(
                "/v1/config/service-intentions/",
                found.map_or(service, |it| it.text("DestinationName")),
                &[place],
            )?;
            let note = found.map_or_else(
                || {
                    format!(
                        "none matches {source} => {service}, and the default policy {}",
                        if is_allowed { "allows" } else { "denies" }
                    )
                },
                label,
            );
            notes.push(match found {
                Some(it) if tribune_mesh::intention::needs_jwt(&entry, it) => {
                    return Err(Stop::Broken(format!(
                        "{note} needs a JWT, which Tribune cannot verify"
                    )));
                }
                Some(it) if it.has("Permissions") => format!(
                    "{note} decides on each request; see `tribune config read \
                     -kind=service-intentions -name={service}`"
                ),
                _ if is_allowed => note,
                _ => {
                    return Err(Stop::Broken(format!(
                        "{note}; to allow it: tribune intention create -replace {source} {service}"
                    )));
                }
            });
        }
        notes.dedup();
        Ok(notes.join(", "))
    }
}

fn target_name(target: &Value) -> String {
    let subset =
        target.at("ServiceSubset").as_str().map(|it| format!(" ({it})")).unwrap_or_default();
    format!("{}{subset} in {}", target.text("Service"), target.text("Datacenter"))
}

fn no_sidecar(service: &str) -> String {
    format!("{service} has no sidecar that your token may read: add connect.sidecar_service")
}

fn failing_check(instance: &Value, only_passing: bool) -> Option<&Value> {
    let fails = |it: &&Value| {
        it.text("Status") == "critical" || only_passing && it.text("Status") != "passing"
    };
    instance.list("Checks").iter().find(fails)
}

fn fault(instance: &Value) -> String {
    let check =
        failing_check(instance, false).or(failing_check(instance, true)).unwrap_or(&Value::Null);
    let output =
        check.text("Output").lines().next().map(|it| format!(": {it:.200}")).unwrap_or_default();
    format!(
        "the check {:?} on {} is {}{output}",
        check.text("Name"),
        instance.text("Node.Node"),
        check.text("Status")
    )
}
