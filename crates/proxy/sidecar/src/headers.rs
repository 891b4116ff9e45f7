//! The changes that routers, splitters and gateways make to headers.

use std::net::{IpAddr, SocketAddr};

use hyper::HeaderMap;
use hyper::header::{HOST, HeaderName, HeaderValue};
use hyper::http::request::Parts;
use tribune_api::time::GoTime;
use tribune_balancer::proxy::router::{Addresses, HeaderChange};
use tribune_base::clock::wall_ms;
use tribune_mesh_model::entry::HeaderEdits;
use tribune_mesh_rules::request::template::{self, AddressPart, Endpoint, Part, Variable};

/// A list of changes to headers, in the order in which they are applied.
#[derive(Clone)]
pub(crate) struct HeaderChanges(Vec<Change>);

#[derive(Clone)]
enum Change {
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
    pub fn new<'a>(layers: impl Iterator<Item = &'a HeaderEdits>) -> HeaderChanges {
        let mut all = Vec::new();
        for edits in layers {
            let removed = edits.remove.iter().chain(edits.set.keys());
            let removed = removed.filter_map(|name| name.parse().ok());
            all.extend(removed.map(HeaderChange::Remove).map(Change::Fixed));
            let added = edits.set.iter().chain(&edits.add);
            all.extend(added.filter_map(|(name, value)| Change::adding(name.parse().ok()?, value)));
        }
        HeaderChanges(all)
    }

    /// Returns the changes with their variables filled in, or `None` if they contain no variable.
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
            [Part::Text(text)] => Change::Fixed(HeaderChange::Append(name, text.parse().ok()?)),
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
            match part {
                AddressPart::Whole => address.to_string(),
                AddressPart::Ip => address.ip().to_string(),
                AddressPart::Port => address.port().to_string(),
            }
        }
        Variable::Protocol => format!("{:?}", head.version).replace("/2.0", "/2"),
        Variable::HostName => return tribune_os::machine::host_name().into_bytes(),
        Variable::StartTime(format) => time_text(format, wall_ms()),
        Variable::Header(names) => {
            return names
                .iter()
                .find_map(|name| header(head, name))
                .unwrap_or_default();
        }
    }
    .into()
}

impl Sender {
    /// Returns the address of the original client, of the connection's peer or of this proxy. If a
    /// trusted proxy has reported the original client, the port is 0, because proxies pass on only
    /// the IP address.
    fn address(self, endpoint: Endpoint) -> SocketAddr {
        let Addresses { client, local } = self.addresses;
        let address = match endpoint {
            Endpoint::Origin if self.origin != client.ip().to_canonical() => {
                (self.origin, 0).into()
            }
            Endpoint::Origin | Endpoint::Client => client,
            Endpoint::Proxy => local,
        };
        (address.ip().to_canonical(), address.port()).into()
    }
}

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
