//! Fabio's tags, such as `urlprefix-example.org/api strip=/api`. Each is one route.
//!
//! Source: Fabio 1.6, "Quickstart", "Config Language" and the pages of its features.

use tribune_api::suggestions::edit_distance;
use tribune_balancer_core::limits::parse_network;

use super::reader::{
    ROUTING_TAG_BYTES_MAX, Reader, invalid, is_host_name, is_of_host_name, shortened, too_long,
};
use crate::model::{
    Action, BackendKey, Condition, DeclaredRoute, Effect, Forward, HostHeader, InstanceProtocol,
    Origin, Part, Priority, Problem, ProxyProtocol, Redirect, RedirectStatus, RedirectTarget,
    Reference, Rewrite, Share, Split, Step, Subset, Target, TlsNeeds, Transport,
};
use crate::settings::TagSettings;

/// The first word of a tag without its prefix: a host, a port and a path, each of them optional.
struct Source<'a> {
    host: &'a str,
    port: Option<u16>,
    path: &'a str,
}

/// The other words of a tag.
#[derive(Default)]
struct RouteOptions {
    is_tcp: bool,
    backend: BackendKey,
    /// Lists of addresses, which come before `auth`.
    parts: Vec<Part>,
    auth: Vec<Part>,
    strip: Option<String>,
    prepend: Option<String>,
    weight_millionths: Option<u32>,
    redirect: Option<Result<Redirect, Problem>>,
    /// The names of the options that only an HTTP route can have.
    http_only: Vec<String>,
}

pub(super) fn without_prefix<'a>(tag: &'a str, settings: &TagSettings) -> Option<&'a str> {
    tag.trim().strip_prefix(&settings.fabio_prefix)
}

/// The routes of an instance. A list of addresses in a tag of its own may be meant for any of them.
pub(super) fn read(reader: &Reader<'_>, tags: &[String]) -> Vec<DeclaredRoute> {
    let mut routes: Vec<_> = tags
        .iter()
        .filter_map(|tag| read_tag(reader, tag))
        .collect();
    let stray = tags.iter().find_map(|tag| {
        let (name, value) = tag.trim().split_once('=')?;
        (matches!(name, "allow" | "deny") && value.starts_with("ip:")).then_some(name)
    });
    if let Some(name) = stray {
        let problem = invalid(
            name,
            "it is a tag of its own, so move it into the tag of its route",
        );
        routes
            .iter_mut()
            .for_each(|route| route.parts.insert(0, Part::Closed(problem.clone())));
    }
    routes
}

fn read_tag(reader: &Reader<'_>, tag: &str) -> Option<DeclaredRoute> {
    let mut words = without_prefix(tag, reader.settings)?.split_whitespace();
    let source = words.next().unwrap_or_default();
    let subject = shortened(&format!("{}{source}", reader.settings.fabio_prefix));
    if source.contains(&format!(",{}", reader.settings.fabio_prefix)) {
        let reason = "a comma does not start another route, so give each route its own tag";
        reader.warn(&subject, invalid(&subject, reason), Effect::Served);
    }
    let mut options = RouteOptions::default();
    if tag.len() > ROUTING_TAG_BYTES_MAX {
        options.parts.push(Part::Closed(too_long()));
    } else {
        for word in words {
            match options.add(word) {
                Ok(()) => {}
                Err(problem) if may_protect(word) => options.parts.push(Part::Closed(problem)),
                Err(problem) => reader.warn(&subject, problem, Effect::Served),
            }
        }
    }
    let route = route(reader, &subject, source, options);
    route
        .map_err(|problem| reader.warn(&subject, problem, Effect::Dropped))
        .ok()
}

fn route(
    reader: &Reader<'_>,
    subject: &str,
    source: &str,
    mut options: RouteOptions,
) -> Result<DeclaredRoute, Problem> {
    if source.len() > ROUTING_TAG_BYTES_MAX {
        return Err(too_long());
    }
    let text = match reader.settings.datacenter.as_str() {
        "" => source.to_owned(),
        datacenter => source
            .replace("${DC}", datacenter)
            .replace("$DC", datacenter),
    };
    let source = Source::parse(&text).map_err(|reason| invalid(subject, reason))?;
    let is_only_port = source.host.is_empty() && source.path.is_empty();
    let is_tcp = options.is_tcp || is_only_port;
    let on_port: Vec<_> = source
        .port
        .map(|port| format!(":{port}"))
        .into_iter()
        .collect();
    let (transport, listeners) = match source.port {
        _ if is_tcp => (
            source
                .tcp_transport()
                .map_err(|reason| invalid(subject, reason))?,
            on_port,
        ),
        // Clients leave these two out of their URLs, whichever ports the balancer has.
        Some(80) => (Transport::Http, Vec::new()),
        Some(443) => (Transport::Https, Vec::new()),
        _ => (Transport::HttpOrHttps, on_port),
    };
    for name in options.http_only.iter().filter(|_| is_tcp) {
        let problem = invalid(
            name,
            "a TCP route cannot have it, so remove it or proto=tcp",
        );
        match name.as_str() {
            "auth" | "redirect" => options.parts.insert(0, Part::Closed(problem)),
            _ => reader.warn(subject, problem, Effect::Served),
        }
    }
    if !is_tcp && options.backend.proxy_protocol.take().is_some() {
        reader.warn(
            subject,
            invalid("pxyproto", "it needs proto=tcp"),
            Effect::Served,
        );
    }
    let host = host_condition(reader, subject, source.host)?;
    let path = if source.path.is_empty() {
        "/"
    } else {
        source.path
    };
    let spelled_host = text.split('/').next().unwrap_or_default();
    let (parts, action) = options.finish(reader.service, &text, is_tcp)?;
    Ok(DeclaredRoute {
        origin: Origin::Fabio {
            service: reader.service.to_owned(),
            prefix: subject.to_owned(),
        },
        priority: Priority::fabio(spelled_host, path),
        listeners,
        transport,
        condition: Condition::all([host, Condition::path_prefix(path)]),
        tls: TlsNeeds {
            wants_acme: transport.terminates_tls(),
            ..TlsNeeds::default()
        },
        parts,
        target: Target::Action(action),
    })
}

impl<'a> Source<'a> {
    fn parse(text: &'a str) -> Result<Source<'a>, &'static str> {
        if text.is_empty() {
            return Err("add a host, a path or a port after the prefix");
        }
        if text.contains("${") {
            return Err("replace the variable in it with a value");
        }
        let (address, path) = text.split_at(text.find('/').unwrap_or(text.len()));
        let Some((host, port)) = address.rsplit_once(':') else {
            return Ok(Source {
                host: address,
                port: None,
                path,
            });
        };
        let port = port
            .parse()
            .map_err(|_| "write it as HOST/PATH or HOST:PORT/PATH")?;
        Ok(Source {
            host,
            port: Some(port),
            path,
        })
    }

    fn tcp_transport(&self) -> Result<Transport, &'static str> {
        match (self.host, self.port, self.path) {
            ("", Some(_), "" | "/") => Ok(Transport::Tcp),
            (host, _, _) if host.parse::<std::net::Ipv4Addr>().is_ok() => {
                Err("remove the address from it, and give the balancer a listener there")
            }
            (host, _, "" | "/") if !host.is_empty() => Ok(Transport::TlsPassthrough),
            _ => Err("a TCP route needs :PORT or HOST/, without a path"),
        }
    }
}

impl RouteOptions {
    fn add(&mut self, word: &str) -> Result<(), Problem> {
        let (name, value) = word.split_once('=').unwrap_or((word, ""));
        let expected = |what: &str| invalid(name, format!("set it to {what}"));
        let flag = || value.parse::<bool>().map_err(|_| expected("true or false"));
        let path = || {
            if value.starts_with('/') {
                Ok(value.to_owned())
            } else {
                Err(expected("a path that starts with a slash"))
            }
        };
        let networks = || {
            let each = |item: &str| parse_network(item.strip_prefix("ip:").unwrap_or(item)).ok();
            let all: Option<Vec<_>> = value.split(',').map(each).collect();
            all.ok_or_else(|| expected("a list without spaces, such as ip:10.0.0.0/8,ip:::1"))
        };
        match name {
            "allow" => self.parts.push(Part::Step(Step::Allow(networks()?))),
            "deny" => self.parts.push(Part::Step(Step::Deny(networks()?))),
            "auth" => self
                .auth
                .push(Part::Middleware(Reference::Operator(shortened(value)))),
            "strip" => self.strip = Some(path()?),
            "prepend" => self.prepend = Some(path()?),
            "redirect" => self.redirect = Some(redirect(value)),
            "tlsskipverify" => self.backend.skips_verify = flag()?,
            "pxyproto" => self.backend.proxy_protocol = flag()?.then_some(ProxyProtocol::V1),
            "weight" => {
                let weight = millionths(value).ok_or_else(|| expected("a share, such as 0.05"))?;
                self.weight_millionths = Some(weight).filter(|weight| *weight > 0);
                if weight > Share::WHOLE {
                    return Err(invalid(name, "1 is all requests, so write 0.1 for a tenth"));
                }
            }
            "host" if value == "dst" => self.backend.host = HostHeader::Instance,
            "host" if value.splitn(2, ':').all(is_host_name) => {
                self.backend.host = HostHeader::Fixed(value.to_owned());
            }
            "host" => return Err(expected("a host name, or dst")),
            "proto" => match value {
                "tcp" | "tcp+sni" => self.is_tcp = true,
                "http" => self.backend.protocol = InstanceProtocol::Http,
                "grpc" => self.backend.protocol = InstanceProtocol::H2c,
                "https" | "grpcs" => self.backend.protocol = InstanceProtocol::Https,
                _ => return Err(expected("http, https, grpc, grpcs or tcp")),
            },
            "register" | "grpcservername" => return Err(Problem::Unsupported(name.to_owned())),
            _ => return Err(Problem::UnknownOption(shortened(name))),
        }
        if matches!(name, "auth" | "host" | "prepend" | "redirect" | "strip") {
            self.http_only.push(name.to_owned());
        }
        Ok(())
    }

    fn finish(
        self,
        service: &str,
        source: &str,
        is_tcp: bool,
    ) -> Result<(Vec<Part>, Action), Problem> {
        let RouteOptions {
            mut parts,
            mut backend,
            weight_millionths,
            ..
        } = self;
        let mut rewrites = Vec::new();
        if is_tcp {
            backend.host = HostHeader::Client;
        } else {
            parts.extend(self.auth);
            rewrites.extend(self.strip.map(|prefix| Rewrite::StripPrefix(vec![prefix])));
            rewrites.extend(self.prepend.map(Rewrite::AddPrefix));
            if let Some(redirect) = self.redirect {
                parts.extend(rewrites.into_iter().map(Step::Rewrite).map(Part::Step));
                return Ok((parts, Action::Redirect(redirect?)));
            }
        }
        let mut name = vec![source.to_owned()];
        name.extend(weight_millionths.map(|weight| format!("weight {weight}")));
        name.extend(rewrites.iter().map(Rewrite::to_string));
        backend.service = service.to_owned();
        backend.subset = Subset::Declared(name.join(", "));
        let share = weight_millionths.map_or(Share::Even, Share::EachInstance);
        let splits = vec![Split {
            backend,
            share,
            rewrites,
        }];
        Ok((
            parts,
            Action::Forward(Forward {
                splits,
                sticky: None,
            }),
        ))
    }
}

/// True for an option that restricts access or chooses TLS, for a misspelling of one, and for any
/// word with addresses, such as the rest of a list after a space.
fn may_protect(word: &str) -> bool {
    let word = word.to_ascii_lowercase();
    let name = word.split('=').next().unwrap_or_default();
    let is_near =
        |known: &&str| edit_distance(name, known) <= 2 && !matches!(name, "path" | "port");
    ["allow", "auth", "deny", "proto"].iter().any(is_near)
        || word.contains("ip:")
        || word
            .split([',', '='])
            .any(|item| parse_network(item).is_ok())
}

fn host_condition(reader: &Reader<'_>, subject: &str, glob: &str) -> Result<Condition, Problem> {
    if glob.is_empty() || glob == "*" {
        return Ok(Condition::ALWAYS);
    }
    if is_host_name(&glob.replacen('*', "x", 1)) {
        return Ok(Condition::host(glob));
    }
    let translated = |letter: char| match letter {
        '*' => Some(".*".to_owned()),
        '?' => Some(".".to_owned()),
        '{' => Some("(?:".to_owned()),
        ',' if glob.contains('{') => Some("|".to_owned()),
        '}' => Some(")".to_owned()),
        '.' => Some(r"\.".to_owned()),
        _ => is_of_host_name(letter).then(|| letter.to_ascii_lowercase().to_string()),
    };
    let regex: Option<String> = glob.chars().map(translated).collect();
    let reason = "use only a host name with *, ? and {a,b} before the path";
    let regex = regex.ok_or_else(|| invalid(subject, reason))?;
    reader
        .pattern(subject, &format!("^(?:{regex})$"))
        .map(Condition::HostRegex)
}

fn redirect(value: &str) -> Result<Redirect, Problem> {
    let (status, url) = value.split_once(',').unwrap_or((value, ""));
    match status.parse() {
        Ok(status @ 300..=399) if !url.is_empty() => Ok(Redirect {
            target: RedirectTarget::Template(url.to_owned()),
            status: RedirectStatus::Fixed(status),
        }),
        _ => Err(invalid(
            "redirect",
            "set it to a status from 300 to 399, a comma and a URL",
        )),
    }
}

/// Zero for a weight that is not positive, which means no fixed share.
fn millionths(text: &str) -> Option<u32> {
    let weight = text
        .parse::<f64>()
        .ok()
        .filter(|weight| weight.is_finite())?;
    if weight <= 0.0 {
        return Some(0);
    }
    format!("{:.0}", (weight * f64::from(Share::WHOLE)).max(1.0))
        .parse()
        .ok()
}
