//! The other side of a login: an issuer that signs JWTs, and a provider on a loopback port.

use std::collections::BTreeMap;
use std::io::{self, BufRead as _, BufReader, Read as _, Write as _};
use std::net::{TcpListener, TcpStream};
use std::sync::{Arc, Mutex};
use std::{mem, thread};

use base64::prelude::{BASE64_STANDARD, BASE64_URL_SAFE_NO_PAD, Engine as _};
use ring::signature::{Ed25519KeyPair, KeyPair as _};
use serde_json::{Value, json};

pub(super) const DISCOVERY_PATH: &str = "/.well-known/openid-configuration";
/// The start of the year 2100.
const FAR_FUTURE_S: u64 = 4_102_444_800;

pub(super) fn base64url(bytes: &[u8]) -> String {
    BASE64_URL_SAFE_NO_PAD.encode(bytes)
}

pub(super) struct Issuer(Ed25519KeyPair);

impl Issuer {
    pub fn trusted() -> Issuer {
        Issuer(Ed25519KeyPair::from_seed_unchecked(&[1; 32]).unwrap())
    }

    pub fn other() -> Issuer {
        Issuer(Ed25519KeyPair::from_seed_unchecked(&[2; 32]).unwrap())
    }

    /// Every Ed25519 public key has the same first twelve bytes. Source: RFC 8410, section 10.1.
    pub fn pem(&self) -> String {
        let key = BASE64_STANDARD.encode(self.0.public_key().as_ref());
        format!("-----BEGIN PUBLIC KEY-----\nMCowBQYDK2VwAyEA{key}\n-----END PUBLIC KEY-----\n")
    }

    pub fn jwk(&self) -> Value {
        json!({ "kty": "OKP", "crv": "Ed25519", "x": base64url(self.0.public_key().as_ref()) })
    }

    /// A JWT with these claims. Unless they have `exp`, it is valid for decades.
    pub fn sign(&self, claims: &Value) -> String {
        let mut claims = claims.clone();
        claims
            .as_object_mut()
            .unwrap()
            .entry("exp")
            .or_insert(json!(FAR_FUTURE_S));
        self.sign_parts(r#"{"alg":"EdDSA"}"#, &claims.to_string())
    }

    pub fn sign_parts(&self, header: &str, payload: &str) -> String {
        let message = format!(
            "{}.{}",
            base64url(header.as_bytes()),
            base64url(payload.as_bytes())
        );
        format!(
            "{message}.{}",
            base64url(self.0.sign(message.as_bytes()).as_ref())
        )
    }
}

/// An HTTP server that answers with the pages it is given, and remembers the requests.
pub(super) struct Provider {
    pub url: String,
    /// The status and the body for each path.
    pages: Mutex<BTreeMap<String, (u16, String)>>,
    requests: Mutex<Vec<String>>,
}

impl Provider {
    pub fn start() -> Arc<Provider> {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let provider = Arc::new(Provider {
            url: format!("http://{}", listener.local_addr().unwrap()),
            pages: Mutex::default(),
            requests: Mutex::default(),
        });
        let serving = provider.clone();
        thread::spawn(move || {
            for stream in listener.incoming() {
                serving.answer(stream.unwrap()).unwrap();
            }
        });
        provider
    }

    pub fn serve(&self, path: &str, status: u16, body: &Value) {
        self.pages
            .lock()
            .unwrap()
            .insert(path.to_owned(), (status, body.to_string()));
    }

    /// The requests since the last call, each with its head and its body.
    pub fn take_requests(&self) -> Vec<String> {
        mem::take(&mut *self.requests.lock().unwrap())
    }

    /// A document for OIDC discovery that names this provider's own pages.
    pub fn discovery(&self) -> Value {
        let url = &self.url;
        json!({
            "issuer": url,
            "jwks_uri": format!("{url}/keys"),
            "authorization_endpoint": format!("{url}/login"),
            "token_endpoint": format!("{url}/token"),
            "userinfo_endpoint": format!("{url}/userinfo"),
        })
    }

    fn answer(&self, stream: TcpStream) -> io::Result<()> {
        let mut stream = BufReader::new(stream);
        let mut request = String::new();
        while stream.read_line(&mut request)? > "\r\n".len() {}
        let length = request
            .lines()
            .find_map(|line| line.strip_prefix("content-length: "));
        let length: u64 = length.map_or(0, |digits| digits.parse().unwrap());
        stream.by_ref().take(length).read_to_string(&mut request)?;

        let path = request.split(' ').nth(1).unwrap_or_default();
        let page = self.pages.lock().unwrap().get(path).cloned();
        let (status, body) = page.unwrap_or((404, String::new()));
        self.requests.lock().unwrap().push(request);
        let length = body.len();
        let response = format!("HTTP/1.1 {status} -\r\ncontent-length: {length}\r\n\r\n{body}");
        stream.get_mut().write_all(response.as_bytes())
    }
}
