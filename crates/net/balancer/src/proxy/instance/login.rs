//! NTLM and Negotiate log in a connection, not a request.
//!
//! Invariant: a connection that has carried such credentials never serves another client.
//! Source: RFC 4559, section 6.

use std::cell::RefCell;
use std::sync::Arc;

use hyper::header::{AUTHORIZATION, HeaderMap, PROXY_AUTHORIZATION};

use crate::proxy::http1::Http1;
use crate::proxy::services::{Service, now};
use crate::selection::Selection;
use crate::target::Target;

/// The connections to instances that belong to one connection of a client, the newest last.
#[derive(Default)]
pub struct Logins(RefCell<Vec<(Arc<Service>, Box<Http1>)>>);

impl Logins {
    pub fn keep(&self, service: Arc<Service>, connection: Box<Http1>) {
        let mut all = self.0.borrow_mut();
        if all.len() == LOGINS_MAX {
            all.remove(0);
        }
        all.push((service, connection));
    }

    /// The client's connection to a service, if its instance still gets requests.
    pub fn take<'a>(
        &self,
        service: &Service,
        selection: &'a Selection,
    ) -> Option<(&'a Target, Box<Http1>)> {
        let mut all = self.0.borrow_mut();
        all.retain(|(_, connection)| !connection.is_retired());
        let (at, target) = all
            .iter()
            .enumerate()
            .find_map(|(at, (known, connection))| {
                let mut targets = selection.targets().filter(|_| known.name == service.name);
                Some((
                    at,
                    targets.find(|target| target.instance.address == connection.address)?,
                ))
            })?;
        let (_, connection) = all.remove(at);
        let is_usable = connection.has_sent() && !selection.has_expired(now());
        is_usable.then_some((target, connection))
    }
}

/// True if a request may log its connection in.
pub fn has_credentials(headers: &HeaderMap) -> bool {
    let is_credential = |name| name == AUTHORIZATION || name == PROXY_AUTHORIZATION;
    let is_scheme = |word: &[u8]| {
        SCHEMES
            .iter()
            .any(|scheme| word.eq_ignore_ascii_case(scheme))
    };
    let values = headers.iter().filter(|(name, _)| is_credential(*name));
    // An earlier proxy may have joined several values with commas.
    let mut items =
        values.flat_map(|(_, value)| crate::proxy::head::headers::list_items(value.as_bytes()));
    items.any(|item| {
        item.split(u8::is_ascii_whitespace)
            .next()
            .is_some_and(is_scheme)
    })
}

const SCHEMES: [&[u8]; 4] = [b"ntlm", b"negotiate", b"kerberos", b"nego2"];
/// A client may be logged in to several services behind one balancer.
const LOGINS_MAX: usize = 8;
