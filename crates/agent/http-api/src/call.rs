//! One request, as handlers get it.

use std::net::Ipv4Addr;
use std::sync::Arc;

use bytes::Bytes;
use hyper::{HeaderMap, Method};
use serde::de::DeserializeOwned;
use tribune_api::decode::{Unknown, decode};
use tribune_http_server::body::{RequestBody, too_large};
use tribune_http_server::memory::Transfer;
use tribune_http_server::params::Params;
use tribune_send_sync::SendSync;

use crate::error::{HttpError, undecodable};

/// One request to a route.
#[derive(Debug, SendSync)]
pub struct Call {
    pub method: Method,
    /// The decoded path beyond the route's pattern: a key, an id, a name.
    pub rest: Vec<u8>,
    /// The raw query string.
    pub query: String,
    pub params: Params,
    pub headers: HeaderMap,
    /// The token of the request. For handlers, the default token stands in for a missing one.
    pub caller: tribune_state::Caller,
    pub body: RequestBody,
    pub notes: crate::audit_notes::AuditNotes,
    /// The client, and the progress of its transfer.
    pub transfer: Arc<Transfer>,
}

impl Call {
    /// An anonymous request from within this process.
    pub fn in_process(method: Method, query: &str, body: Bytes) -> Call {
        Call {
            notes: Default::default(),
            caller: Default::default(),
            method,
            rest: Vec::new(),
            query: query.to_owned(),
            params: Params::parse(query),
            headers: HeaderMap::new(),
            body: RequestBody::Whole(body),
            transfer: Arc::new(Transfer::new(Ipv4Addr::LOCALHOST.into())),
        }
    }

    /// The rest of the path as text. Bytes that are not UTF-8 become U+FFFD.
    pub fn rest_text(&self) -> String {
        String::from_utf8_lossy(&self.rest).into_owned()
    }

    /// The same, or the error `missing` if it is empty.
    ///
    /// # Errors
    /// 400 with that text.
    pub fn rest_or(&self, missing: &str) -> Result<String, HttpError> {
        if self.rest.is_empty() {
            return Err(HttpError::bad(missing.to_owned()));
        }
        Ok(self.rest_text())
    }

    /// The same, or else the parameter `name`: no path can hold `..` or a control character.
    ///
    /// # Errors
    /// 400 with the text `missing`.
    pub fn name_or(&self, missing: &str) -> Result<String, HttpError> {
        match self.params.get("name") {
            name if self.rest.is_empty() && !name.is_empty() => Ok(name.to_owned()),
            _ => self.rest_or(missing),
        }
    }
}

/// Reads a JSON body; an unknown field is refused.
///
/// # Errors
/// If [`RequestBody::read`] fails, and 400 if the body does not decode.
pub async fn json_body<T: DeserializeOwned + Default>(
    body: RequestBody,
    bytes_max: usize,
) -> Result<T, HttpError> {
    let bytes = body.read(bytes_max, too_large).await?;
    decode(&bytes, Unknown::Refuse).map_err(undecodable)
}
