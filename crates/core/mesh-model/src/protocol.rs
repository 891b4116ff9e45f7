//! The protocols of services, and the kinds of proxies.
//!
//! In `keywords!`, each variant is followed by the string that stands for it in the API.

use serde::{Deserialize, Serialize};

use crate::codec::{Keyword, keywords};

keywords! {
    #[derive(Default, Serialize, Deserialize)]
    #[serde(into = "&str", from = "String")]
    pub enum Protocol {
        #[default]
        Tcp = "tcp",
        Http = "http",
        Http2 = "http2",
        Grpc = "grpc",
    }

    /// The kinds of services for which Tribune has a proxy.
    #[derive(PartialOrd, Ord, Serialize, Deserialize)]
    pub enum ProxyKind {
        Sidecar = "connect-proxy",
        IngressGateway = "ingress-gateway",
        TerminatingGateway = "terminating-gateway",
    }
}

impl Protocol {
    /// Returns true if a proxy parses the traffic as HTTP requests instead of forwarding raw bytes.
    pub fn is_http(self) -> bool {
        self != Protocol::Tcp
    }

    pub fn is_http2(self) -> bool {
        matches!(self, Protocol::Http2 | Protocol::Grpc)
    }
}

/// Parses the name of a protocol. An unknown name is treated as TCP, because an agent that runs
/// Tribune 0.4 may send any string.
impl From<String> for Protocol {
    fn from(name: String) -> Protocol {
        Keyword::parse(&name).known().unwrap_or_default()
    }
}

impl ProxyKind {
    /// Parses the `Kind` of a service. Returns `None` unless Tribune has a proxy for that kind.
    pub fn of(kind: &str) -> Option<ProxyKind> {
        Keyword::parse(kind).known()
    }
}
