//! The changes that routers, splitters and gateways make to headers.
//!
//! A header's value may contain variables in Envoy's syntax, such as `%PROTOCOL%`. Values are
//! parsed once. For each request, `HeaderChanges::filled` replaces the variables, and
//! `HeaderChanges::apply` then edits the headers.

use std::net::{IpAddr, SocketAddr};

use hyper::HeaderMap;
use hyper::header::{HOST, HeaderName, HeaderValue};
use hyper::http::request::Parts;
use tribune_api::time::GoTime;
use tribune_balancer::proxy::router::{Addresses, HeaderChange};
use tribune_base::clock::wall_ms;
use tribune_mesh_model::entry::HeaderEdits;
use tribune_mesh_rules::http_matching::template::{self, AddressPart, Endpoint, Part, Variable};

/// A list of changes to headers, in the order in which they are applied.
#[derive(Clone)]
pub(crate) struct HeaderChanges(Vec<Change>);

#[derive(Clone)]
enum Change {
    /// A header edit that contains no variables such as `%PROTOCOL%`, and so can be applied as it
    /// is.
    Fixed(HeaderChange),
    /// Adds a header whose value contains variables, which are filled in for each request.
    Fill(HeaderName, Vec<Part>),
}

/// Where a request comes from.
#[derive(Clone, Copy)]
pub(crate) struct Sender {
    pub addresses: Addresses,
    /// The IP address of the client, or of the original client that a trusted proxy reports.
    pub origin: IpAddr,
}

impl HeaderChanges {
    /// Combines several sets of edits, in order. Edits with an invalid name or value are skipped.
    pub fn new<'a>(layers: impl Iterator<Item = &'a HeaderEdits>) -> HeaderChanges {
        let mut changes = Vec::new();
        for edits in layers {
            // To set a header is to remove it, and then to add it.
            for name in edits.remove.iter().chain(edits.set.keys()) {
                if let Ok(name) = name.parse() {
                    changes.push(Change::Fixed(HeaderChange::Remove(name)));
                }
            }
            for (name, value) in edits.set.iter().chain(&edits.add) {
                if let Ok(name) = name.parse() {
                    changes.extend(Change::adding(name, value));
                }
            }
        }
        HeaderChanges(changes)
    }

    /// Returns a copy of these header edits in which variables such as `%PROTOCOL%` are replaced by
    /// their values for this request. Returns `None` if there are no variables.
    pub fn filled(&self, head: &Parts, sender: Sender) -> Option<HeaderChanges> {
        let has_variables = self
            .0
            .iter()
            .any(|change| matches!(change, Change::Fill(..)));
        if !has_variables {
            return None;
        }
        let filled = self
            .0
            .iter()
            .filter_map(|change| change.filled(head, sender));
        Some(HeaderChanges(filled.collect()))
    }

    /// Applies the changes to `headers`. A change whose value contains a variable, such as
    /// `%PROTOCOL%`, is skipped. Call `HeaderChanges::filled` first to replace the variables with
    /// their values.
    pub fn apply(&self, headers: &mut HeaderMap) {
        for change in &self.0 {
            if let Change::Fixed(change) = change {
                change.apply(headers);
            }
        }
    }
}

impl Change {
    fn adding(name: HeaderName, value: &str) -> Option<Change> {
        Some(match &*template::parse(value) {
            [Part::Text(text)] => {
                Change::Fixed(HeaderChange::Append(name, text.as_bytes().try_into().ok()?))
            }
            parts => Change::Fill(name, parts.to_vec()),
        })
    }

    /// Fills in the variables. Returns `None` if the result is not a valid header value.
    fn filled(&self, head: &Parts, sender: Sender) -> Option<Change> {
        let Change::Fill(name, parts) = self else {
            return Some(self.clone());
        };
        let bytes: Vec<u8> = parts
            .iter()
            .flat_map(|part| match part {
                Part::Variable(variable, _) => value_of(variable, head, sender),
                Part::Text(text) | Part::OfEnvoy(text) | Part::Unknown(text) => text.clone().into(),
            })
            .collect();
        let value = bytes.try_into().ok()?;
        Some(Change::Fixed(HeaderChange::Append(name.clone(), value)))
    }
}

fn value_of(variable: &Variable, head: &Parts, sender: Sender) -> Vec<u8> {
    match variable {
        Variable::Address(endpoint, part) => {
            let address = sender.address(*endpoint);
            let text = match part {
                AddressPart::Whole => address.to_string(),
                AddressPart::Ip => address.ip().to_string(),
                AddressPart::Port => address.port().to_string(),
            };
            text.into_bytes()
        }
        Variable::Protocol => {
            // hyper writes `HTTP/2.0`, but Envoy writes `HTTP/2`.
            let version = format!("{:?}", head.version);
            version.replace("/2.0", "/2").into_bytes()
        }
        Variable::HostName => tribune_os::machine::host_name().into_bytes(),
        Variable::StartTime(format) => time_text(format, wall_ms()).into_bytes(),
        Variable::Header(names) => names
            .iter()
            .find_map(|name| header(head, name))
            .unwrap_or_default(),
    }
}

impl Sender {
    /// Returns the address of the original client, of the connection's peer or of this proxy. If a
    /// trusted proxy has reported the original client, the port is 0, because proxies pass on only
    /// the IP address.
    fn address(self, endpoint: Endpoint) -> SocketAddr {
        let Addresses { client, local } = self.addresses;
        let is_behind_proxy = self.origin != client.ip().to_canonical();
        let address = match endpoint {
            Endpoint::Origin if is_behind_proxy => SocketAddr::new(self.origin, 0),
            Endpoint::Origin | Endpoint::Client => client,
            Endpoint::Proxy => local,
        };
        SocketAddr::new(address.ip().to_canonical(), address.port())
    }
}

/// Returns the values of a header, joined by commas. `name` may be a pseudo-header of HTTP/2.
fn header(head: &Parts, name: &str) -> Option<Vec<u8>> {
    let name = match name {
        ":method" => return Some(head.method.as_str().into()),
        ":path" => return Some(head.uri.path_and_query()?.as_str().into()),
        ":authority" => HOST.as_str(),
        name => name,
    };
    let values: Vec<_> = head
        .headers
        .get_all(name)
        .iter()
        .map(HeaderValue::as_bytes)
        .collect();
    if values.is_empty() {
        return None;
    }
    Some(values.join(&b','))
}

/// Formats a time. In `format`, `%s` stands for the seconds since 1970, and `%3f` for the
/// milliseconds. An empty format means RFC 3339, always with three digits of milliseconds.
fn time_text(format: &str, wall_ms: u64) -> String {
    let seconds = wall_ms / 1000;
    let fraction = format!("{:03}", wall_ms % 1000);
    match format {
        "" => GoTime::from_unix_ms(seconds * 1000)
            .to_string()
            .replace('Z', &format!(".{fraction}Z")),
        format => format
            .replace("%s", &seconds.to_string())
            .replace("%3f", &fraction),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn variables_are_filled_in_from_the_request_as_it_came() {
        let addresses = Addresses {
            client: "[::ffff:10.0.0.1]:4000".parse().unwrap(),
            local: "10.0.0.2:80".parse().unwrap(),
        };
        let sender = Sender {
            addresses,
            origin: "203.0.113.9".parse().unwrap(),
        };
        for (value, expected) in [
            ("%DOWNSTREAM_REMOTE_ADDRESS_WITHOUT_PORT%", "203.0.113.9"),
            (
                "%DOWNSTREAM_DIRECT_REMOTE_ADDRESS% to %DOWNSTREAM_LOCAL_PORT%",
                "10.0.0.1:4000 to 80",
            ),
            (
                "%PROTOCOL% %REQ(:PATH)% %REQ(none?X-A)%",
                "HTTP/1.1 /p?q sent",
            ),
            ("%OTHER% 5%% a%20b", "%OTHER% 5% a%20b"),
            ("", ""),
        ] {
            let (mut head, ()) = hyper::Request::get("/p?q")
                .header("x-a", "sent")
                .body(())
                .unwrap()
                .into_parts();
            let edits = HeaderEdits {
                set: [("x-a".into(), value.into())].into(),
                ..HeaderEdits::default()
            };
            let changes = HeaderChanges::new([&edits].into_iter());
            changes
                .filled(&head, sender)
                .unwrap_or(changes)
                .apply(&mut head.headers);
            assert_eq!(head.headers["x-a"], expected);
        }
        assert_eq!(time_text("", 86_400_050), "1970-01-02T00:00:00.050Z");
        assert_eq!(time_text("t=%s.%3f", 86_400_050), "t=86400.050");
    }
}
