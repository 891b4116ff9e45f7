//! A server that speaks the HTTP protocol of Eureka or Nacos.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use hyper::{Method, Request, StatusCode, Uri};
use percent_encoding::percent_decode_str;
use serde::de::DeserializeOwned;
use tribune_client::outside::{self, Limits};
use tribune_client::tls::Credentials;

const LIMITS: Limits = Limits {
    time: Duration::from_secs(30),
    bytes: 256 << 20,
};
/// The most characters of a response that an error quotes.
const QUOTE_CHARS_MAX: usize = 200;

/// It contains a password, so it does not implement `Debug`.
pub struct Server {
    /// The URL without credentials, and without a slash at its end.
    pub url: String,
    pub user: String,
    pub password: String,
    trusted: Arc<Credentials>,
}

#[derive(Debug, thiserror::Error)]
pub enum ServerError {
    #[error("the address must be a URL such as http://HOST:PORT")]
    InvalidUrl,
    #[error("cannot reach {url}: {cause}")]
    Unreachable { url: String, cause: String },
    #[error("{url} answers with status {status}: {text}")]
    Refused {
        url: String,
        status: StatusCode,
        text: String,
    },
    #[error("the answer of {url} is not what this command expects: {cause}")]
    Unreadable {
        url: String,
        cause: serde_json::Error,
    },
}

impl ServerError {
    pub fn is_not_found(&self) -> bool {
        matches!(self, ServerError::Refused { status, .. } if *status == StatusCode::NOT_FOUND)
    }
}

/// One request. Secrets belong into `authorization` or `body`, because errors quote the path.
#[derive(Default)]
pub struct Call {
    pub method: Method,
    /// The path below the server's URL, with its query.
    pub path: String,
    pub authorization: String,
    pub content_type: &'static str,
    pub body: String,
}

impl Server {
    /// Parses an address as applications have it in their settings. The scheme and the path may be
    /// missing, and there may be credentials. Of a list of URLs, the first counts.
    pub fn new(
        address: &str,
        default_path: &str,
        trusted: Arc<Credentials>,
    ) -> Result<Server, ServerError> {
        let address = first_url(address).trim();
        let (scheme, rest) = address.split_once("://").unwrap_or(("http", address));
        let (credentials, location) = rest.rsplit_once('@').unwrap_or(("", rest));
        let (user, password) = credentials.split_once(':').unwrap_or((credentials, ""));
        let location = location.trim_end_matches('/');
        let url = if location.contains('/') {
            format!("{scheme}://{location}")
        } else {
            format!("{scheme}://{location}{default_path}")
        };
        let is_valid = url.parse::<Uri>().is_ok_and(|uri| uri.host().is_some());
        if !is_valid || !["http", "https"].contains(&scheme) {
            return Err(ServerError::InvalidUrl);
        }
        let decoded = |text| percent_decode_str(text).decode_utf8_lossy().into_owned();
        Ok(Server {
            url,
            user: decoded(user),
            password: decoded(password),
            trusted,
        })
    }

    /// Returns the body of a successful response.
    pub async fn send(&self, call: Call) -> Result<Bytes, ServerError> {
        let url = format!("{}/{}", self.url, call.path);
        let mut request = Request::builder()
            .method(call.method)
            .uri(&url)
            .header("accept", "application/json");
        let optional_headers = [
            ("authorization", call.authorization.as_str()),
            ("content-type", call.content_type),
        ];
        for (name, value) in optional_headers {
            if !value.is_empty() {
                request = request.header(name, value.as_bytes());
            }
        }
        let unreachable = |cause: String| ServerError::Unreachable {
            url: self.url.clone(),
            cause,
        };
        let request = request
            .body(Bytes::from(call.body))
            .map_err(|error| unreachable(error.to_string()))?;
        let response = outside::send(request, &self.trusted, LIMITS)
            .await
            .map_err(|error| unreachable(error.to_string()))?;
        if response.status().is_success() {
            return Ok(response.into_body());
        }
        let text = String::from_utf8_lossy(response.body());
        Err(ServerError::Refused {
            url,
            status: response.status(),
            text: text.trim().chars().take(QUOTE_CHARS_MAX).collect(),
        })
    }

    pub async fn json<T: DeserializeOwned>(&self, call: Call) -> Result<T, ServerError> {
        let body = self.send(call).await?;
        serde_json::from_slice(&body).map_err(|cause| ServerError::Unreadable {
            url: self.url.clone(),
            cause,
        })
    }
}

/// A password may contain a comma too, so a URL ends only at a comma that precedes a scheme.
fn first_url(list: &str) -> &str {
    let mut splits = list.match_indices(',').map(|(at, _)| list.split_at(at));
    let found = splits.find(|(_, rest)| {
        let next = rest.trim_start_matches([',', ' ']);
        next.starts_with("http://") || next.starts_with("https://")
    });
    found.map_or(list, |(first, _)| first)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_is_understood_as_applications_write_it() {
        let parse = |address| Server::new(address, "/eureka", Arc::default());
        for address in ["host:1", "http://host:1/", "http://u:p@host:1/eureka/"] {
            assert_eq!(parse(address).unwrap().url, "http://host:1/eureka");
        }
        let server = parse("https://admin:p%40ss@host/registry").unwrap();
        assert_eq!(server.url, "https://host/registry");
        assert_eq!((&*server.user, &*server.password), ("admin", "p@ss"));
        let server = parse("http://u:p,q@a:1/eureka, http://u:p@b:1/eureka").unwrap();
        assert_eq!(
            (&*server.url, &*server.password),
            ("http://a:1/eureka", "p,q")
        );
        assert!(parse("ftp://host").is_err() && parse("a b").is_err());
    }
}
