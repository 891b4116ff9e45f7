//! Puts each set of tags in `testdata/tags` into a table, and follows its requests through their
//! routes. The suite `traefik` sends the same requests to the real programs.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde_json::json;
use tribune_routes::model::{
    Action, Connection, Forward, HeaderAction, HeaderEdit, HostHeader, InstanceProtocol, Redirect,
    Request, Rewrite, Route, Step, Transport,
};
use tribune_routes::table::{Health, Registration, Table};

#[derive(Default)]
struct TagSet<'a> {
    name: &'a str,
    instances: Vec<(&'a str, Vec<String>)>,
    /// The positions of the instances that are not healthy.
    critical: Vec<usize>,
    /// Each request with its result, and with ours if that is different.
    requests: Vec<(&'a str, &'a str, Option<&'a str>)>,
    warnings: Vec<&'a str>,
}

/// A request on its way to an instance.
struct Exchange<'a> {
    request: Request<'a>,
    path: String,
    sent: BTreeMap<String, String>,
    /// The new values of headers. The flag is true for response headers.
    changes: BTreeMap<(bool, String), String>,
}

#[test]
fn each_set_is_routed_as_recorded_or_gets_a_warning() {
    let public = [
        include_str!("../../../testdata/tags/traefik.txt"),
        include_str!("../../../testdata/tags/fabio.txt"),
    ];
    let written = [
        include_str!("../../../testdata/tags/traefik-options.txt"),
        include_str!("../../../testdata/tags/fabio-options.txt"),
    ];
    assert!(public.into_iter().flat_map(parse).count() >= 70);
    let sets = public.into_iter().chain(written).flat_map(parse);
    let faults: Vec<_> = sets
        .flat_map(|set| {
            set.faults()
                .into_iter()
                .map(move |fault| format!("{}: {fault}", set.name))
        })
        .collect();
    assert!(faults.is_empty(), "{}", faults.join("\n"));
}

fn parse(text: &str) -> Vec<TagSet<'_>> {
    let mut sets: Vec<TagSet<'_>> = Vec::new();
    for line in text.lines() {
        let (word, rest) = line.trim().split_once(' ').unwrap_or_default();
        sets.extend((word == "set").then(|| TagSet {
            name: rest,
            ..TagSet::default()
        }));
        let Some(set) = sets.last_mut() else { continue };
        match word {
            "service" => set.instances.push((rest, Vec::new())),
            "check" => set.critical.push(set.instances.len() - 1),
            "warning" => set.warnings.push(rest),
            "GET" | "POST" | "OPTIONS" => set.requests.push((line, "", None)),
            "=>" => set.requests.last_mut().unwrap().1 = rest,
            "tribune" => set.requests.last_mut().unwrap().2 = Some(rest),
            _ if line.starts_with("  ") => {
                set.instances
                    .last_mut()
                    .unwrap()
                    .1
                    .push(line.trim().to_owned());
            }
            _ => {}
        }
    }
    sets
}

impl TagSet<'_> {
    fn faults(&self) -> Vec<String> {
        let table = self.table();
        let mut faults = Vec::new();
        for (request, recorded, ours) in &self.requests {
            let result = self.send(&table, request);
            // Only the proxy makes cookies.
            let expected = ours
                .unwrap_or(recorded)
                .split(" | < set-cookie")
                .next()
                .unwrap();
            if result != expected || ours.is_some() && self.warnings.is_empty() {
                faults.push(format!("{request} => {result}, but expected {expected}"));
            }
        }
        let warnings: Vec<_> = table.warnings().iter().map(ToString::to_string).collect();
        let is_expected = |text: &&String| self.warnings.iter().any(|part| text.contains(part));
        let is_there = |part: &&&str| warnings.iter().any(|text| text.contains(**part));
        let unexpected = warnings.iter().filter(|text| !is_expected(text));
        faults.extend(unexpected.map(|text| format!("unexpected warning: {text}")));
        let missing = self.warnings.iter().filter(|part| !is_there(part));
        faults.extend(missing.map(|part| format!("missing warning: {part}")));
        faults
    }

    fn table(&self) -> Table {
        let mut settings = super::settings_with(json!({
            "listen_https": ":443",
            "certificate_dir": "certificates",
            "listeners": [
                {"name": "db", "listen": ":3306", "protocol": "tcp"},
                {"name": "fabio", "listen": ":9999", "protocol": "http"},
            ],
            "allowed_auth_urls": ["http://127.0.1.1:9091", "http://127.0.1.2:9091"],
        }));
        settings.tags.datacenter = "dc1".to_owned();
        let mut table = Table::new(Arc::new(settings)).0;
        for (service, _) in &self.instances {
            table.set_service(service, &Vec::from_iter(self.registrations(service)));
        }
        table
    }

    fn registrations(&self, service: &str) -> impl Iterator<Item = Registration<'_>> {
        let all = self.instances.iter().enumerate().zip(1..);
        all.filter(move |((_, (name, _)), _)| *name == service).map(
            |((position, (_, tags)), index)| Registration {
                tags,
                index,
                health: crate::table::health(!self.critical.contains(&position)),
            },
        )
    }

    fn send(&self, table: &Table, line: &str) -> String {
        let mut fields = line.split(" | ");
        let (method, url) = fields.next().unwrap().split_once(' ').unwrap();
        let pair = |(name, value): (&str, &str)| (name.to_ascii_lowercase(), value.to_owned());
        let headers: Vec<_> = fields
            .map(|field| pair(field.split_once(": ").unwrap()))
            .collect();
        let (scheme, rest) = url.split_once("://").unwrap();
        let (host, target) = rest.split_at(rest.find('/').unwrap());
        let (path, query) = target.split_once('?').unwrap_or((target, ""));
        let (name, port) = host.split_once(':').unwrap_or((host, "80"));
        let listener = match port {
            "80" => scheme,
            _ => &table.settings().listener(&format!(":{port}")).unwrap().name,
        };
        let is_tls = scheme == "https";
        let client = [127, 0, 0, 1].into();
        let request = Request {
            listener,
            is_tls,
            method,
            host,
            path,
            query,
            headers: &headers,
            client,
        };
        let sent: BTreeMap<_, _> = headers.iter().cloned().collect();
        let exchange = Exchange {
            request,
            path: path.to_owned(),
            sent,
            changes: BTreeMap::new(),
        };
        let connection = Connection {
            listener,
            server_name: is_tls.then_some(name),
            client,
        };
        let result = match (table.lookup_tcp(connection), table.lookup(&request)) {
            (Some(entry), _) => self
                .follow(table, &entry.route, exchange)
                .map_err(|_| "no connection".to_owned()),
            (None, _) if listener == "db" => Err("no connection".to_owned()),
            (None, Ok(found)) => self.follow(table, &found.entry.route, exchange),
            (None, Err(_)) => Err("404".to_owned()),
        };
        result.unwrap_or_else(|response| response)
    }

    /// The error is a response of the balancer itself.
    fn follow(
        &self,
        table: &Table,
        route: &Route,
        mut exchange: Exchange<'_>,
    ) -> Result<String, String> {
        route
            .steps
            .iter()
            .try_for_each(|step| exchange.pass(step))?;
        match &route.action {
            Action::Forward(forward) => self.forward(table, route.transport, forward, exchange),
            Action::Redirect(redirect) => exchange.redirect(redirect).and(Err("404".to_owned())),
            Action::Respond { status, .. } => Err(status.to_string()),
            Action::Closed(_) | Action::ForwardByHost(_) => Err("503".to_owned()),
        }
    }

    fn forward(
        &self,
        table: &Table,
        transport: Transport,
        forward: &Forward,
        mut exchange: Exchange<'_>,
    ) -> Result<String, String> {
        let mut weights = forward.splits.iter().zip(forward.weights(|_| 1));
        let split = weights.find(|(_, weight)| *weight > 0).unwrap().0;
        assert!(
            weights.all(|(_, weight)| weight == 0),
            "{}: several backends",
            self.name
        );
        split
            .rewrites
            .iter()
            .for_each(|rewrite| exchange.rewrite(rewrite));
        let key = &split.backend;
        let own = self.registrations(&key.service).zip(1..);
        let declares = |tags: &[String]| table.declared_backends(&key.service, tags).contains(key);
        let chosen = own
            .filter(|(own, _)| own.health == Health::Passing && declares(own.tags))
            .map(|(_, count)| count);
        let number = match Vec::from_iter(chosen).as_slice() {
            [1] => String::new(),
            [count] => format!("#{count}"),
            others => format!("{others:?}"),
        };
        let is_https = key.protocol == InstanceProtocol::Https;
        if is_https && !key.skips_verify {
            return Err("bad instance".to_owned());
        }
        match &key.host {
            HostHeader::Client => {}
            HostHeader::Instance => exchange.set(false, "host", "127.0.1.1:8000"),
            HostHeader::Fixed(host) => exchange.set(false, "host", host),
        }
        let mut line = format!("200 {}{number} {}", key.service, exchange.path);
        let query = exchange.request.query;
        line.extend((!query.is_empty()).then(|| format!("?{query}")));
        line.extend(
            key.port
                .filter(|port| *port != 8000)
                .map(|port| format!(" :{port}")),
        );
        line.extend((is_https || transport == Transport::TlsPassthrough).then_some(" tls"));
        line.extend(transport.is_tcp().then_some(" tcp"));
        for ((is_response, name), value) in exchange.changes {
            line += &format!(" | {} {name}: {value}", if is_response { '<' } else { '>' });
        }
        Ok(line)
    }
}

impl Exchange<'_> {
    fn pass(&mut self, step: &Step) -> Result<(), String> {
        let has = |name, value| self.sent.get(name).is_some_and(|sent| sent == value);
        match step {
            _ if step.refuses_client(self.request.client) => return Err("403".to_owned()),
            Step::Cors(cors) => {
                let origin = self.sent.get("origin").cloned().unwrap_or_default();
                let allowed = cors.allowed_origin(&origin).unwrap();
                if self.request.method == "OPTIONS" {
                    return Err(format!("200 | < access-control-allow-origin: {allowed}"));
                }
                self.set(true, "access-control-allow-origin", allowed);
            }
            Step::Redirect(redirect) => self.redirect(redirect)?,
            Step::Rewrite(rewrite) => self.rewrite(rewrite),
            Step::RequestHeaders(edits) => edits.iter().for_each(|edit| self.edit(false, edit)),
            Step::ResponseHeaders(edits) => edits.iter().for_each(|edit| self.edit(true, edit)),
            Step::BodyLimit { bytes_max: ..4 } if self.request.method == "POST" => {
                return Err("413".to_owned());
            }
            Step::BasicAuth(auth) => {
                let user = auth.users.iter().find(|user| user.name == "user");
                let has_hash = user.is_some_and(|user| !user.hash.expose().starts_with("$$"));
                if !has_hash || !has("authorization", "Basic dXNlcjpwYXNzd29yZA==") {
                    return Err(format!(
                        "401 | < www-authenticate: Basic realm={:?}",
                        auth.realm
                    ));
                }
                auth.user_header
                    .iter()
                    .for_each(|name| self.set(false, name, "user"));
                if auth.removes_header {
                    self.set(false, "authorization", "(removed)");
                }
            }
            Step::ForwardAuth(auth) if has("cookie", "session=good") => {
                auth.response_headers
                    .iter()
                    .for_each(|name| self.set(false, name, "user"));
            }
            Step::ForwardAuth(_) => {
                return Err("302 | < location: https://login.example.org/".into());
            }
            _ => {}
        }
        Ok(())
    }

    fn redirect(&self, redirect: &Redirect) -> Result<(), String> {
        let found = redirect.apply(&Request {
            path: &self.path,
            ..self.request
        });
        found.map_or(Ok(()), |to| {
            Err(format!("{} | < location: {}", to.status, to.location))
        })
    }

    fn rewrite(&mut self, rewrite: &Rewrite) {
        if let Some(rewritten) = rewrite.apply(&self.path).unwrap() {
            self.path = rewritten.path;
            rewritten
                .header
                .iter()
                .for_each(|(name, value)| self.set(false, name, value));
        }
    }

    fn edit(
        &mut self,
        is_response: bool,
        HeaderEdit {
            name,
            action,
            value,
        }: &HeaderEdit,
    ) {
        match action {
            HeaderAction::SetOverTls if !self.request.is_tls => {}
            HeaderAction::Remove if !is_response && !self.sent.contains_key(name) => {}
            HeaderAction::Remove => self.set(is_response, name, "(removed)"),
            _ => self.set(is_response, name, value.expose()),
        }
    }

    fn set(&mut self, is_response: bool, name: &str, value: &str) {
        self.changes
            .insert((is_response, name.to_owned()), value.to_owned());
    }
}
