//! Refuses the calls that Tribune does not serve, and logs each kind once.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::{Mutex, PoisonError};

use hyper::StatusCode;
use tribune_http_api::HttpError;

/// After this many kinds of call, further ones are refused without a log line.
const KINDS_MAX: usize = 64;
const NAME_CHARS_MAX: usize = 100;

#[derive(Default)]
pub struct UnsupportedCalls {
    logged: Mutex<BTreeSet<String>>,
}

impl UnsupportedCalls {
    /// Returns the error for the call `name`, which must not contain a secret.
    pub fn refuse(&self, name: &str, client: SocketAddr) -> HttpError {
        let name: String = name.chars().take(NAME_CHARS_MAX).collect();
        let mut logged = self.logged.lock().unwrap_or_else(PoisonError::into_inner);
        if logged.len() < KINDS_MAX && logged.insert(name.clone()) {
            tracing::warn!(
                call = name,
                client = %client.ip().to_canonical(),
                "refused a call of a Nacos client that Tribune does not support"
            );
        }
        let message = format!("Tribune does not support {name}");
        HttpError::new(StatusCode::NOT_IMPLEMENTED, message)
    }
}
