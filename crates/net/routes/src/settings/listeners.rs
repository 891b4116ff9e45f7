//! The addresses of a front door, and the names by which routes choose among them.

use std::net::SocketAddr;

use serde_json::Value;

use super::block::{Block, Setting, SettingsError};
use super::certificates::{NEEDS_CERTIFICATE, TlsSettings};
use crate::model::Transport;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Listener {
    pub name: String,
    pub address: SocketAddr,
    /// True if it has only TCP routes. Otherwise it speaks HTTP, unless a TCP route matches.
    pub is_tcp: bool,
    /// True if every client starts with TLS. Without it, the routes of a TCP listener decide.
    pub has_tls: bool,
}

impl Listener {
    /// The name of `listen`.
    pub const HTTP: &str = "http";
    /// The name of `listen_https`.
    pub const HTTPS: &str = "https";

    /// True if a route of this kind can get traffic here.
    pub fn carries(&self, transport: Transport) -> bool {
        match transport {
            Transport::Tcp => self.is_tcp,
            Transport::TlsTerminated | Transport::TlsPassthrough => self.is_tcp || self.has_tls,
            http => !self.is_tcp && http.accepts(self.has_tls),
        }
    }
}

impl Setting for SocketAddr {
    const EXPECTED: &'static str = "a port, such as \":8080\", or an address and a port";

    fn read(value: &Value) -> Option<SocketAddr> {
        match value.as_str()? {
            port if port.starts_with(':') => format!("[::]{port}").parse().ok(),
            address => address.parse().ok(),
        }
    }
}

pub(super) fn read(top: &mut Block<'_>, tls: &TlsSettings) -> Result<Vec<Listener>, SettingsError> {
    let is_tcp = top
        .choice("protocol", &[("http", false), ("tcp", true)])?
        .unwrap_or(false);
    let mut further = Vec::new();
    if top.has("listen_https") {
        if !tls.has_certificates() {
            return Err(top.error("listen_https", NEEDS_CERTIFICATE));
        }
        let address = top.required("listen_https")?;
        further.push(Listener {
            name: Listener::HTTPS.to_owned(),
            address,
            is_tcp,
            has_tls: true,
        });
    }
    for mut block in top.blocks("listeners")? {
        let kinds = [
            ("http", (false, false)),
            ("https", (false, true)),
            ("tcp", (true, false)),
        ];
        let (is_tcp, has_tls) = block.choice("protocol", &kinds)?.unwrap_or_default();
        if has_tls && !tls.has_certificates() {
            return Err(block.error("protocol", NEEDS_CERTIFICATE));
        }
        let name = block.required("name")?;
        let address = block.required("listen")?;
        further.push(Listener {
            name,
            address,
            is_tcp,
            has_tls,
        });
        block.finish()?;
    }
    let mut all = Vec::new();
    if top.has("listen") || further.is_empty() {
        let can_decrypt = |other: &Listener| other.has_tls || other.is_tcp;
        let has_tls = !top.has("listen_https")
            && (top.has("cert_file") || tls.has_files() && !further.iter().any(can_decrypt));
        let address = top.required("listen")?;
        all.push(Listener {
            name: Listener::HTTP.to_owned(),
            address,
            is_tcp,
            has_tls,
        });
    }
    for listener in further {
        let Listener { name, address, .. } = &listener;
        if all
            .iter()
            .any(|other| other.name.eq_ignore_ascii_case(name))
        {
            return Err(top.error("listeners", format!("has a second listener named {name:?}")));
        }
        if address.port() != 0 && all.iter().any(|other| other.address == *address) {
            return Err(top.error("listeners", format!("cannot share the address {address}")));
        }
        all.push(listener);
    }
    if tls.acme.is_some()
        && !all
            .iter()
            .any(|listener| listener.has_tls || listener.is_tcp)
    {
        return Err(top.error("acme", "needs listen_https"));
    }
    Ok(all)
}

/// The port to which requests without TLS are redirected. None if no listener speaks HTTPS.
pub(super) fn https_port(
    top: &mut Block<'_>,
    listeners: &[Listener],
) -> Result<Option<u16>, SettingsError> {
    let own = listeners
        .iter()
        .find(|listener| listener.carries(Transport::Https));
    Ok(top
        .optional("public_https_port")?
        .or(own.map(|listener| listener.address.port())))
}

pub(super) fn find<'a>(listeners: &'a [Listener], name: &str) -> Option<&'a Listener> {
    if let Some(port) = name.strip_prefix(':') {
        return listeners
            .iter()
            .find(|listener| port.parse() == Ok(listener.address.port()));
    }
    let named = |name: &str| {
        listeners
            .iter()
            .find(|other| other.name.eq_ignore_ascii_case(name))
    };
    named(name).or_else(|| match name.to_ascii_lowercase().as_str() {
        "web" => named(Listener::HTTP),
        "websecure" | "https" => {
            named(Listener::HTTPS).or(named(Listener::HTTP).filter(|listener| listener.has_tls))
        }
        _ => None,
    })
}
