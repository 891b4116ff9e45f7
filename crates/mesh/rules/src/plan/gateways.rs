//! The plans of gateways. An ingress gateway calls services for clients outside the mesh. A
//! terminating one takes the calls for services outside it.

use serde_json::{Value, json};

use super::build::{Builder, changes_headers, needs_tls13, target};
use super::defaults::layered;
use super::{Listener, Role, Route, Site, Target};
use crate::chain::{self, ChainRequest};
use crate::fields::or;
use crate::gateway::{self, Link};
use crate::{Fields, kind};

pub(super) fn ingress(builder: &mut Builder<'_>) {
    let inputs = builder.inputs;
    let name = inputs.service.text("Service");
    let entry = &own_entry(builder, kind::INGRESS);
    builder.plan.identities.push(name.to_owned());
    if builder.unenforceable(name).is_some() {
        return;
    }
    // The check of the gateway connects to the port of its registration.
    let own_port = inputs.service.number("Port");
    if own_port > 0 && entry.list("Listeners").iter().all(|it| it.number("Port") != own_port) {
        let sites =
            vec![Site { service: name.to_owned(), protocol: "http".to_owned(), ..Site::default() }];
        builder.plan.listeners.push(Listener {
            address: builder.public_address(own_port),
            role: Role::Ingress,
            sites,
            ..Listener::default()
        });
    }
    let links = gateway::links(entry, inputs.wildcard);
    for listener in entry.list("Listeners") {
        let (port, protocol) = (listener.number("Port"), listener.text("Protocol").to_owned());
        if listener.list("Services").iter().chain([listener, entry]).any(|it| it.has("TLS.SDS")) {
            builder
                .plan
                .warnings
                .push(format!("port {port} is closed: it needs a certificate from SDS"));
            continue;
        }
        let mut routes = Vec::new();
        for link in links.iter().filter(|link| link.listener.number("Port") == port) {
            match ingress_routes(builder, entry, link) {
                Ok(mut more) => routes.append(&mut more),
                Err(why) => builder.plan.warnings.push(why.to_string()),
            }
        }
        // The most specific host wins.
        routes.sort_by_key(|route| {
            (route.host.ends_with('*'), route.host.starts_with('*'), usize::MAX - route.host.len())
        });
        let has_tls = entry.has("TLS.Enabled") || listener.has("TLS.Enabled");
        if has_tls {
            let (datacenter, domain) = (inputs.datacenter, inputs.domain.trim_matches('.'));
            builder.plan.host_names = gateway::host_names(entry);
            builder.plan.host_names.extend([
                format!("*.ingress.{domain}"),
                format!("*.ingress.{datacenter}.{domain}"),
            ]);
        }
        builder.plan.listeners.push(Listener {
            address: builder.public_address(port),
            role: if has_tls { Role::TlsIngress } else { Role::Ingress },
            needs_tls13: needs_tls13(entry.at("TLS")) || needs_tls13(listener.at("TLS")),
            connections_max: 0,
            sites: vec![Site { service: name.to_owned(), protocol, routes, ..Site::default() }],
        });
    }
}

fn ingress_routes(
    builder: &mut Builder<'_>,
    entry: &Value,
    link: &Link<'_>,
) -> Result<Vec<Route>, chain::ChainError> {
    let Link { service, fields, listener } = *link;
    let request = ChainRequest {
        service,
        datacenter: builder.inputs.datacenter,
        connect_timeout: builder.gateway_timeout(),
        ..ChainRequest::default()
    };
    if chain::compile(builder.inputs.entries, &request)?.protocol != listener.text("Protocol") {
        return Ok(Vec::new());
    }
    let layers = layered(&[entry.at("Defaults"), fields]);
    let config =
        json!({ "limits": layers, "passive_health_check": layers.at("PassiveHealthCheck") });
    let mut site = builder.site(&request, &config, false)?;
    for split in site.routes.iter_mut().flat_map(|route| &mut route.splits) {
        split.headers.extend(changes_headers(fields).then(|| fields.clone()));
    }
    let (default, mut routes) = (format!("{service}.ingress.*"), Vec::new());
    for host in if fields.has("Hosts") { fields.texts("Hosts") } else { vec![&*default] } {
        routes.extend(
            site.routes.iter().map(|route| Route { host: host.to_lowercase(), ..route.clone() }),
        );
    }
    Ok(routes)
}

pub(super) fn terminating(builder: &mut Builder<'_>) {
    let (inputs, entry, mut sites) =
        (builder.inputs, own_entry(builder, kind::TERMINATING), Vec::new());
    for Link { service, fields, .. } in gateway::links(&entry, inputs.wildcard) {
        if inputs.forbidden.iter().any(|name| name == service) {
            continue;
        }
        builder.plan.identities.push(service.to_owned());
        let (resolver, protocol) = (
            inputs.entries.fields(kind::RESOLVER, service),
            chain::protocol_of(inputs.entries, service),
        );
        let intentions = builder.intentions(service);
        for subset in
            [""].into_iter().chain(resolver.pairs("Subsets").into_iter().map(|(name, _)| name))
        {
            let mut found = chain::Target {
                service: service.to_owned(),
                subset: subset.to_owned(),
                datacenter: inputs.datacenter.to_owned(),
                connect_timeout: if resolver.has("ConnectTimeout") {
                    resolver.duration("ConnectTimeout")
                } else {
                    builder.gateway_timeout()
                },
                resolver: resolver.clone(),
                peer: String::new(),
            };
            let server_name = found.server_name().to_lowercase();
            found.subset = or(subset, resolver.text("DefaultSubset")).to_owned();
            let routes = vec![builder.route_to(Target {
                server_name: fields.text("SNI").to_owned(),
                files: ["CAFile", "CertFile", "KeyFile"].map(|name| fields.text(name).to_owned()),
                rewrites_host: !fields.has("DisableAutoHostRewrite"),
                ..target(&found, &protocol)
            })];
            let (protocol, intentions) = (protocol.clone(), intentions.clone());
            sites.push(Site {
                service: found.service,
                datacenter: found.datacenter,
                server_name,
                protocol,
                intentions,
                routes,
            });
        }
    }
    builder.inbound(sites);
}

fn own_entry(builder: &mut Builder<'_>, kind: &str) -> Value {
    let name = builder.inputs.service.text("Service");
    let entry = builder.inputs.entries.fields(kind, name);
    builder
        .plan
        .warnings
        .extend(entry.is_null().then(|| format!("there is no {kind} entry named {name:?} yet")));
    entry
}
