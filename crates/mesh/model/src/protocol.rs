//! The protocols of services, and the kinds of proxies.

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
    /// True if a proxy sees requests, and not only bytes.
    pub fn is_http(self) -> bool {
        self != Protocol::Tcp
    }

    pub fn is_http2(self) -> bool {
        matches!(self, Protocol::Http2 | Protocol::Grpc)
    }
}

/// An agent of version 0.4 may send any word, and a proxy passes such traffic on as bytes.
impl From<String> for Protocol {
    fn from(name: String) -> Protocol {
        Keyword::parse(&name).known().unwrap_or_default()
    }
}

impl ProxyKind {
    /// None for any other kind of service.
    pub fn of(kind: &str) -> Option<ProxyKind> {
        Keyword::parse(kind).known()
    }
}
