//! The hypothetical request that `tribune why url` asks about, and the listener that would get it.

use std::net::{IpAddr, Ipv4Addr};

use serde::{Deserialize, Serialize};
use tribune_balancer_core::matcher::url::Url;

use crate::model::{Request, Route, Transport};
use crate::settings::{Listener, Settings};

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct Question {
    /// The URL to explain. Its scheme is `http` or `https` for a request, and `tcp` or `tls` for a
    /// whole connection. Without a scheme, `https` is assumed if the balancer serves HTTPS.
    pub url: String,
    /// The HTTP method. An empty string means GET.
    pub method: String,
    /// The request's headers. The routing table does not know which proxies are trusted, so the
    /// caller must remove `X-Forwarded-Proto` unless the client is a trusted proxy.
    pub headers: Vec<(String, String)>,
    pub client: Option<IpAddr>,
    /// The name of the listener that receives the request. The default is the listener on the
    /// URL's port, or else the first listener that serves the URL's scheme.
    pub listener: Option<String>,
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum QuestionError {
    #[error("the URL must start with http://, https://, tcp:// or tls://")]
    Scheme,
    #[error("the URL must have a valid host, without a user name")]
    Host,
    /// No listener can receive the request. The string says what was looked for. It is either a
    /// scheme, as in "no listener for https", or a phrase with the name that the user asked for, as
    /// in `no listener for this URL that is named "web"`.
    #[error("the balancer has no listener for {0}")]
    NoListener(String),
}

impl Question {
    pub fn split_url(&self) -> Url<'_> {
        Url::split(self.url.trim())
    }

    /// Returns true if `route` would match the request on a balancer with these settings.
    pub fn matches(&self, route: &Route, settings: &Settings) -> bool {
        self.request(settings)
            .is_ok_and(|(request, _)| route.matches(&request))
    }

    /// Builds the hypothetical request that the user asks about, and chooses the load balancer's
    /// listener that would receive it.
    pub(super) fn request<'a>(
        &'a self,
        settings: &'a Settings,
    ) -> Result<(Request<'a>, &'a Listener), QuestionError> {
        let url = self.split_url();
        if url.login.is_some() || !url.has_valid_host() {
            return Err(QuestionError::Host);
        }
        let (listener, transport) = self.choose_listener(settings, url.scheme, url.host)?;

        // A scheme such as `tls://` implies TLS even on a TCP listener that accepts both kinds of
        // connection.
        let without_tls = false;
        let scheme_implies_tls = !transport.accepts(without_tls);
        let request = Request {
            listener: &listener.name,
            is_tls: listener.has_tls || scheme_implies_tls,
            method: if self.method.is_empty() {
                "GET"
            } else {
                &self.method
            },
            host: url.host,
            path: if url.path.is_empty() { "/" } else { url.path },
            query: url.query,
            headers: &self.headers,
            client: self.client.unwrap_or(Ipv4Addr::UNSPECIFIED.into()),
        };
        Ok((request, listener))
    }

    /// Returns the listener for a URL with this scheme and host, and the transport over which it
    /// would receive the request. `host` may end with a port.
    fn choose_listener<'a>(
        &self,
        settings: &'a Settings,
        scheme: &str,
        host: &str,
    ) -> Result<(&'a Listener, Transport), QuestionError> {
        let transports: &[Transport] = match scheme.to_ascii_lowercase().as_str() {
            "" => &[Transport::Https, Transport::Http, Transport::Tcp],
            "http" => &[Transport::Http],
            "https" => &[Transport::Https, Transport::TlsPassthrough],
            "tcp" => &[Transport::Tcp],
            "tls" => &[Transport::TlsPassthrough],
            _ => return Err(QuestionError::Scheme),
        };
        let mut candidates = transports.iter().flat_map(|transport| {
            let listeners = settings.listeners.iter();
            let carrying = listeners.filter(move |listener| listener.carries(*transport));
            carrying.map(move |listener| (listener, *transport))
        });
        let port = host
            .rsplit_once(':')
            .and_then(|(_, port)| port.parse::<u16>().ok());
        let found = match &self.listener {
            Some(name) => {
                candidates.find(|(listener, _)| settings.listener(name) == Some(listener))
            }
            // `false` sorts first, so a listener on the URL's port wins over the other listeners.
            None => candidates.min_by_key(|(listener, _)| Some(listener.address.port()) != port),
        };
        found.ok_or_else(|| {
            QuestionError::NoListener(match &self.listener {
                Some(name) => format!("this URL that is named {name:?}"),
                None => scheme.to_owned(),
            })
        })
    }
}
