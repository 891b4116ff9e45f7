//! Reads Fabio's tags, such as `urlprefix-example.org/api strip=/api`. Each tag declares one route.
//! After the prefix comes the *source* (the host, port and path to match), and then the options.
//! Warnings name a route by its `subject`, which is the tag without its options.
//!
//! - The route is *dropped* if its source, or the `redirect` of an HTTP route, is invalid.
//! - It is *closed*, and answers 503, if a bad option may have been meant to protect it
//!   (`may_protect`), or if it is a TCP route with `auth` or `redirect`.
//! - Otherwise it is served, with a warning.
//!
//! Source: Fabio 1.6, "Quickstart", "Config Language" and the pages of its features.

use std::str::SplitWhitespace;

use ipnet::IpNet;
use tribune_api::suggestions::edit_distance;
use tribune_balancer_core::limits::parse_network;

use super::reader::{
    ROUTING_TAG_BYTES_MAX, Reader, invalid, is_host_name, is_host_name_char, shortened, too_long,
};
use crate::model::{
    Action, AddressSource, BackendKey, Condition, DeclaredRoute, Effect, Forward, HostHeader,
    InstanceProtocol, Origin, Part, Priority, Problem, ProxyProtocol, Redirect, RedirectStatus,
    RedirectTarget, Reference, Rewrite, Share, Split, Step, Subset, Target, TlsNeeds, Transport,
};
use crate::settings::TagSettings;

/// The host, port and path that a Fabio tag matches, such as `example.org/api` in
/// `urlprefix-example.org/api strip=/api`. Each of the three is optional.
struct Source<'a> {
    host: &'a str,
    port: Option<u16>,
    path: &'a str,
}

/// The options of a Fabio tag, which are the words after the first one, such as `strip=/api`.
#[derive(Default)]
struct RouteOptions {
    /// True for `proto=tcp` or `proto=tcp+sni`.
    has_tcp_proto: bool,
    is_grpc: bool,
    backend: BackendKey,
    /// The checks that can turn a request away before the authentication in `auth`, namely the IP
    /// allow and deny lists. The list also has a `Part::Closed` for each bad option that makes the
    /// route unsafe to serve. The route then refuses all requests, and the first such option is
    /// reported as the reason.
    guards: Vec<Part>,
    auth: Vec<Part>,
    strip: Option<String>,
    prepend: Option<String>,
    weight_millionths: Option<u32>,
    /// The option `redirect`. A parse error is kept until the route is built, because its effect
    /// depends on the protocol. An HTTP route with an invalid redirect is left out. A TCP route
    /// with any redirect is kept, but refuses its connections.
    redirect: Option<Result<Redirect, Problem>>,
    /// The names of those options in the tag that only an HTTP route can have.
    http_only: Vec<String>,
}

pub(super) fn without_prefix<'a>(tag: &'a str, settings: &TagSettings) -> Option<&'a str> {
    tag.trim().strip_prefix(&settings.fabio_prefix)
}

/// Returns the routes that the Fabio tags of one instance declare.
pub(super) fn read(reader: &Reader<'_>, tags: &[String]) -> Vec<DeclaredRoute> {
    let mut routes: Vec<_> = tags
        .iter()
        .filter_map(|tag| read_tag(reader, tag))
        .collect();

    // An `allow=` or `deny=` option belongs inside a route's tag. If it is a tag of its own, we
    // cannot tell which route it should protect. To be safe, all routes of the instance then answer
    // 503.
    let stray_option = tags.iter().find_map(|tag| {
        let (name, value) = tag.trim().split_once('=')?;
        let is_address_list = matches!(name, "allow" | "deny") && value.starts_with("ip:");
        is_address_list.then_some(name)
    });
    if let Some(name) = stray_option {
        let problem = invalid(
            name,
            "it is a tag of its own, so move it into the tag of its route",
        );
        for route in &mut routes {
            route.parts.insert(0, Part::Closed(problem.clone()));
        }
    }
    routes
}

fn read_tag(reader: &Reader<'_>, tag: &str) -> Option<DeclaredRoute> {
    let mut words = without_prefix(tag, reader.settings)?.split_whitespace();
    let raw_source = words.next().unwrap_or_default();
    let subject = shortened(&format!("{}{raw_source}", reader.settings.fabio_prefix));
    if raw_source.contains(&format!(",{}", reader.settings.fabio_prefix)) {
        let reason = "a comma does not start another route, so give each route its own tag";
        reader.warn(&subject, invalid(&subject, reason), Effect::Served);
    }
    let options = read_options(reader, tag, &subject, words);
    match build_route(reader, &subject, raw_source, options) {
        Ok(route) => Some(route),
        Err(problem) => {
            reader.warn(&subject, problem, Effect::Dropped);
            None
        }
    }
}

/// Parses `words`, the options of `tag`. If an invalid option may have been meant to restrict
/// access, the route answers all requests with 503. Any other invalid option only causes a warning.
fn read_options(
    reader: &Reader<'_>,
    tag: &str,
    subject: &str,
    words: SplitWhitespace<'_>,
) -> RouteOptions {
    let mut options = RouteOptions::default();
    if tag.len() > ROUTING_TAG_BYTES_MAX {
        // The options of an overlong tag are not parsed, but one of them might restrict access. So
        // make the route refuse all requests, instead of serving them without that restriction.
        options.guards.push(Part::Closed(too_long()));
        return options;
    }
    for word in words {
        match options.add(word) {
            Ok(()) => {}
            Err(problem) if may_protect(word) => options.guards.push(Part::Closed(problem)),
            Err(problem) => reader.warn(subject, problem, Effect::Served),
        }
    }
    options
}

/// Builds the route of one tag. `raw_source` is its source as written, in which `$DC` has not been
/// replaced yet. An error drops the route.
fn build_route(
    reader: &Reader<'_>,
    subject: &str,
    raw_source: &str,
    mut options: RouteOptions,
) -> Result<DeclaredRoute, Problem> {
    if raw_source.len() > ROUTING_TAG_BYTES_MAX {
        // `raw_source` holds the host and path that the route matches. It is over the size limit
        // and is not parsed, so no route can be built, not even one that answers 503.
        return Err(too_long());
    }
    let source_text = with_datacenter(raw_source, &reader.settings.datacenter);
    let source = Source::parse(&source_text).map_err(|reason| invalid(subject, reason))?;
    let is_only_port = source.host.is_empty() && source.path.is_empty();
    let is_tcp = options.has_tcp_proto || is_only_port;
    let (transport, listeners) = source
        .transport_and_listeners(is_tcp)
        .map_err(|reason| invalid(subject, reason))?;
    options.check_against_transport(reader, subject, is_tcp);

    let host = host_condition(reader, subject, source.host)?;
    if options.is_grpc && !source.host.is_empty() {
        let difference = "the host is compared with a call's authority, and not with its metadata \
                          dsthost, so set the authority in the client";
        let problem = Problem::Differs {
            option: "proto".to_owned(),
            difference: difference.to_owned(),
        };
        reader.warn(subject, problem, Effect::Served);
    }
    let path = if source.path.is_empty() {
        "/"
    } else {
        source.path
    };
    let host_and_port = source_text.split('/').next().unwrap_or_default();
    let (parts, action) = options.into_parts_and_action(reader.service, &source_text, is_tcp)?;
    Ok(DeclaredRoute {
        origin: Origin::Fabio {
            service: reader.service.to_owned(),
            prefix: subject.to_owned(),
        },
        priority: Priority::fabio(host_and_port, path),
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

/// Replaces `$DC` and `${DC}` in a tag's source with `datacenter`, unless that is empty.
fn with_datacenter(raw_source: &str, datacenter: &str) -> String {
    if datacenter.is_empty() {
        return raw_source.to_owned();
    }
    raw_source
        .replace("${DC}", datacenter)
        .replace("$DC", datacenter)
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

    /// Returns the route's transport, and the listeners that it is limited to, if any.
    fn transport_and_listeners(
        &self,
        is_tcp: bool,
    ) -> Result<(Transport, Vec<String>), &'static str> {
        let port_listeners = match self.port {
            Some(port) => vec![format!(":{port}")],
            None => Vec::new(),
        };
        if is_tcp {
            return Ok((self.tcp_transport()?, port_listeners));
        }
        Ok(match self.port {
            // Clients omit the ports 80 and 443 from URLs, whichever ports the balancer listens on.
            // These two therefore select a scheme instead of a listener.
            Some(80) => (Transport::Http, Vec::new()),
            Some(443) => (Transport::Https, Vec::new()),
            _ => (Transport::HttpOrHttps, port_listeners),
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
    /// Parses one option, such as `strip=/api`, and records it.
    fn add(&mut self, word: &str) -> Result<(), Problem> {
        let (name, value) = word.split_once('=').unwrap_or((word, ""));
        match name {
            "allow" => self.guards.push(Part::Step(Step::Allow(
                parse_networks(name, value)?,
                AddressSource::Client,
            ))),
            "deny" => self
                .guards
                .push(Part::Step(Step::Deny(parse_networks(name, value)?))),
            "auth" => self
                .auth
                .push(Part::Middleware(Reference::Operator(shortened(value)))),
            "strip" => self.strip = Some(parse_path(name, value)?),
            "prepend" => self.prepend = Some(parse_path(name, value)?),
            "redirect" => self.redirect = Some(parse_redirect(value)),
            "tlsskipverify" => self.backend.skips_verify = parse_flag(name, value)?,
            "pxyproto" => {
                self.backend.proxy_protocol = parse_flag(name, value)?.then_some(ProxyProtocol::V1)
            }
            "weight" => {
                let weight = parse_weight(value)?;
                self.weight_millionths = if weight > 0 { Some(weight) } else { None };
                // A weight above 1 is suspicious, but still takes effect, so this check comes after
                // the assignment. The caller reports the error as a mere warning.
                check_weight_is_share(weight)?;
            }
            "host" if value == "dst" => self.backend.host = HostHeader::Instance,
            "host" if value.splitn(2, ':').all(is_host_name) => {
                self.backend.host = HostHeader::Fixed(value.to_owned());
            }
            "host" => return Err(expected(name, "a host name, or dst")),
            "proto" if matches!(value, "grpc" | "grpcs") => {
                self.is_grpc = true;
                self.backend.protocol = if value == "grpc" {
                    InstanceProtocol::H2c
                } else {
                    InstanceProtocol::Https
                };
            }
            "proto" => match value {
                "tcp" | "tcp+sni" => self.has_tcp_proto = true,
                "http" => self.backend.protocol = InstanceProtocol::Http,
                "https" => self.backend.protocol = InstanceProtocol::Https,
                _ => return Err(expected(name, "http, https, grpc, grpcs or tcp")),
            },
            "register" | "grpcservername" => return Err(Problem::Unsupported(name.to_owned())),
            _ => return Err(Problem::UnknownOption(shortened(name))),
        }
        if matches!(name, "auth" | "host" | "prepend" | "redirect" | "strip") {
            self.http_only.push(name.to_owned());
        }
        Ok(())
    }

    /// Warns about options that do not suit the route's protocol, such as `strip` on a TCP route.
    /// Ignoring `auth` or `redirect` on a TCP route would be unsafe, so these make the route refuse
    /// all traffic instead.
    fn check_against_transport(&mut self, reader: &Reader<'_>, subject: &str, is_tcp: bool) {
        if is_tcp {
            for name in &self.http_only {
                let problem = invalid(
                    name,
                    "a TCP route cannot have it, so remove it or proto=tcp",
                );
                match name.as_str() {
                    "auth" | "redirect" => self.guards.insert(0, Part::Closed(problem)),
                    _ => reader.warn(subject, problem, Effect::Served),
                }
            }
        } else if self.backend.proxy_protocol.is_some() {
            self.backend.proxy_protocol = None;
            let problem = invalid("pxyproto", "it needs proto=tcp");
            reader.warn(subject, problem, Effect::Served);
        }
    }

    /// Converts the options of a Fabio tag into the route's steps (`Part`s) and its action.
    ///
    /// A TCP route ignores the options that work only with HTTP, such as `strip`.
    /// `check_against_transport` has already reported them.
    fn into_parts_and_action(
        self,
        service: &str,
        source_text: &str,
        is_tcp: bool,
    ) -> Result<(Vec<Part>, Action), Problem> {
        let RouteOptions {
            guards: mut parts,
            mut backend,
            weight_millionths,
            ..
        } = self;
        let mut rewrites = Vec::new();
        if is_tcp {
            // Undo the option `host`, which works only with HTTP, by restoring the default.
            backend.host = HostHeader::Client;
        } else {
            parts.extend(self.auth);
            if let Some(prefix) = self.strip {
                rewrites.push(Rewrite::StripPrefix(vec![prefix]));
            }
            if let Some(prefix) = self.prepend {
                rewrites.push(Rewrite::AddPrefix(prefix));
            }
            if let Some(redirect) = self.redirect {
                // Path rewrites are normally stored with the backend that a route forwards to. A
                // redirect has no backend, so add the rewrites to the steps that the route runs
                // before it redirects.
                parts.extend(rewrites.into_iter().map(Step::Rewrite).map(Part::Step));
                return Ok((parts, Action::Redirect(redirect?)));
            }
        }

        backend.service = service.to_owned();
        backend.subset = Subset::Declared(backend_name(source_text, weight_millionths, &rewrites));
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

/// Returns the name of the backend that a Fabio tag declares. Instances with the same name are
/// grouped into one backend, which has a single weight and a single list of rewrites. So the name
/// includes both, to keep instances with different values apart.
fn backend_name(source_text: &str, weight_millionths: Option<u32>, rewrites: &[Rewrite]) -> String {
    let mut name = vec![source_text.to_owned()];
    if let Some(weight) = weight_millionths {
        name.push(format!("weight {weight}"));
    }
    name.extend(rewrites.iter().map(Rewrite::to_string));
    name.join(", ")
}

fn expected(option: &str, what: &str) -> Problem {
    invalid(option, format!("set it to {what}"))
}

fn parse_flag(option: &str, value: &str) -> Result<bool, Problem> {
    value.parse().map_err(|_| expected(option, "true or false"))
}

fn parse_path(option: &str, value: &str) -> Result<String, Problem> {
    if !value.starts_with('/') {
        return Err(expected(option, "a path that starts with a slash"));
    }
    Ok(value.to_owned())
}

/// Parses the value of the option `weight` into millionths of all requests.
fn parse_weight(value: &str) -> Result<u32, Problem> {
    millionths(value).ok_or_else(|| expected("weight", "a share, such as 0.05"))
}

/// Fails for a weight above 1, which is probably a mistake.
fn check_weight_is_share(weight_millionths: u32) -> Result<(), Problem> {
    if weight_millionths > Share::WHOLE {
        return Err(invalid(
            "weight",
            "1 is all requests, so write 0.1 for a tenth",
        ));
    }
    Ok(())
}

fn parse_networks(option: &str, value: &str) -> Result<Vec<IpNet>, Problem> {
    let mut networks = Vec::new();
    for item in value.split(',') {
        let Ok(network) = parse_network(item.strip_prefix("ip:").unwrap_or(item)) else {
            return Err(expected(
                option,
                "a list without spaces, such as ip:10.0.0.0/8,ip:::1",
            ));
        };
        networks.push(network);
    }
    Ok(networks)
}

/// True if a word in a Fabio tag looks like a security option, so that ignoring it could expose the
/// route. This covers `allow`, `deny`, `auth` and `proto`, even if misspelled. It also covers any
/// word with an IP address, which could belong to an allow list that contains a stray space.
fn may_protect(word: &str) -> bool {
    let word = word.to_ascii_lowercase();
    let name = word.split('=').next().unwrap_or_default();
    // Treat a name within two edits of a security option as a typo of it. `path` and `port` are
    // that close to `auth` and `proto`, but are unlikely to be typos.
    let resembles =
        |option: &&str| edit_distance(name, option) <= 2 && !matches!(name, "path" | "port");
    let is_protecting_option = ["allow", "auth", "deny", "proto"].iter().any(resembles);
    is_protecting_option || contains_address(&word)
}

fn contains_address(word: &str) -> bool {
    word.contains("ip:")
        || word
            .split([',', '='])
            .any(|item| parse_network(item).is_ok())
}

/// Converts the host of a Fabio tag, which may be a glob with `*`, `?` and `{a,b}`, to a condition.
fn host_condition(reader: &Reader<'_>, subject: &str, glob: &str) -> Result<Condition, Problem> {
    if glob.is_empty() || glob == "*" {
        return Ok(Condition::ALWAYS);
    }
    // A plain name, or one with a single `*`, needs no regular expression.
    if is_host_name(&glob.replacen('*', "x", 1)) {
        return Ok(Condition::host(glob));
    }

    let mut regex = String::new();
    for character in glob.chars() {
        match character {
            '*' => regex.push_str(".*"),
            '?' => regex.push('.'),
            '{' => regex.push_str("(?:"),
            ',' if glob.contains('{') => regex.push('|'),
            '}' => regex.push(')'),
            '.' => regex.push_str(r"\."),
            _ if is_host_name_char(character) => regex.push(character.to_ascii_lowercase()),
            _ => {
                let reason = "use only a host name with *, ? and {a,b} before the path";
                return Err(invalid(subject, reason));
            }
        }
    }
    reader
        .pattern(subject, &format!("^(?:{regex})$"))
        .map(Condition::HostRegex)
}

/// Parses the value of the option `redirect`, which has the form `STATUS,URL`.
fn parse_redirect(value: &str) -> Result<Redirect, Problem> {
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

/// Converts Fabio's `weight`, a fraction of all requests, to millionths. A weight that is not
/// positive yields zero, which means that the route has no fixed share.
fn millionths(text: &str) -> Option<u32> {
    let weight = text
        .parse::<f64>()
        .ok()
        .filter(|weight| weight.is_finite())?;
    if weight <= 0.0 {
        return Some(0);
    }
    let millionths = (weight * f64::from(Share::WHOLE)).max(1.0);
    // Formatting rounds the number, and parsing fails if it does not fit into a `u32`.
    format!("{millionths:.0}").parse().ok()
}
