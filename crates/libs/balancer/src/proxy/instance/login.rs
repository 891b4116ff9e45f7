//! Reserves connections to instances for clients that use NTLM or Negotiate. These schemes
//! authenticate a whole connection rather than a single request.
//!
//! Invariant: a connection that has carried these credentials never serves another client.
//! Source: RFC 4559, section 6.

use std::cell::RefCell;
use std::sync::Arc;

use hyper::header::{AUTHORIZATION, HeaderMap, HeaderName, HeaderValue, PROXY_AUTHORIZATION};

use crate::proxy::head::headers::list_items;
use crate::proxy::http1::Http1;
use crate::proxy::services::{Service, now};
use crate::selection::Selection;
use crate::target::Target;

/// The upstream connections that one client has authenticated with NTLM or Negotiate, oldest first.
/// Only requests from the same client connection may reuse them.
#[derive(Default)]
pub struct Logins(RefCell<Vec<Login>>);

/// A connection to an instance of `service`, on which one client has logged in with NTLM or
/// Negotiate. These schemes authenticate the whole connection, so the client's later requests must
/// use it too.
struct Login {
    service: Arc<Service>,
    connection: Box<Http1>,
}

impl Logins {
    /// Stores a backend connection on which this client has logged in with NTLM or Negotiate, so
    /// that its next request can use the same login. If `LOGINS_MAX` connections are stored
    /// already, the oldest one is dropped.
    pub fn keep(&self, service: Arc<Service>, connection: Box<Http1>) {
        let mut logins = self.0.borrow_mut();
        if logins.len() == LOGINS_MAX {
            logins.remove(0);
        }
        logins.push(Login {
            service,
            connection,
        });
    }

    /// Removes and returns the connection to `service` on which this client has logged in with NTLM
    /// or Negotiate. Also returns the instance at the other end. Returns `None` if there is no such
    /// connection, or if the instance has been taken out of use.
    pub fn take<'a>(
        &self,
        service: &Service,
        selection: &'a Selection,
    ) -> Option<(&'a Target, Box<Http1>)> {
        let mut logins = self.0.borrow_mut();
        logins.retain(|login| !login.connection.is_retired());
        let (index, target) = logins.iter().enumerate().find_map(|(index, login)| {
            if login.service.name != service.name {
                return None;
            }
            let mut targets = selection.targets();
            let target =
                targets.find(|target| target.instance.address == login.connection.address)?;
            Some((index, target))
        })?;
        let connection = logins.remove(index).connection;
        // Do not reuse the connection if its last request was not written completely.
        //
        // When a service has no healthy instance, the balancer keeps using the last known ones for
        // a limited time. Once that time has expired, they must get no more requests, not even over
        // this connection.
        if !connection.can_send_next() || selection.has_expired(now()) {
            return None;
        }
        Some((target, connection))
    }
}

/// Returns true if a request carries credentials for a scheme such as NTLM or Negotiate. These
/// schemes authenticate the whole connection to the backend, so no other client may reuse that
/// connection.
pub fn has_credentials(headers: &HeaderMap) -> bool {
    let is_credential = |name: &&HeaderName| *name == AUTHORIZATION || *name == PROXY_AUTHORIZATION;
    // An earlier proxy may have joined several values with commas.
    let lists_scheme =
        |value: &HeaderValue| list_items(value.as_bytes()).any(has_connection_scheme);
    let mut names = headers.keys().filter(is_credential);
    names.any(|name| headers.get_all(name).iter().any(lists_scheme))
}

fn has_connection_scheme(credentials: &[u8]) -> bool {
    let Some(first_word) = credentials.split(u8::is_ascii_whitespace).next() else {
        return false;
    };
    CONNECTION_SCHEMES
        .iter()
        .any(|scheme| first_word.eq_ignore_ascii_case(scheme))
}

/// The authentication schemes that apply to a whole connection.
const CONNECTION_SCHEMES: [&[u8]; 4] = [b"ntlm", b"negotiate", b"kerberos", b"nego2"];
/// The maximum number of upstream connections that are kept for one client because it has
/// authenticated them with NTLM or Negotiate. A client needs more than one if it uses several
/// services behind the same balancer.
const LOGINS_MAX: usize = 8;
