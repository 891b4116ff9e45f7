//! Signature Version 4, for requests without a query. ring does the cryptography.
//!
//! Source: `SigV4Auth` in botocore 1.45, which verifies the signatures in the `cloud` suite.

use ring::{digest, hmac};

use crate::error::CloudError;
use crate::http::Call;

pub(super) struct Keys {
    pub id: String,
    pub secret: String,
    /// Empty for permanent keys.
    pub session_token: String,
}

impl Keys {
    /// None if the id or the secret is missing.
    pub fn of([id, secret, session_token]: [Option<String>; 3]) -> Option<Keys> {
        Some(Keys {
            id: id.filter(|it| !it.is_empty())?,
            secret: secret?,
            session_token: session_token.unwrap_or_default(),
        })
    }
}

pub(super) struct Signer<'a> {
    pub keys: Keys,
    pub region: &'a str,
    pub service: &'a str,
}

impl Signer<'_> {
    pub fn sign(&self, mut call: Call, now: jiff::Timestamp) -> Result<Call, CloudError> {
        let Keys { id, secret, session_token } = &self.keys;
        let url: hyper::Uri =
            call.url.parse().map_err(|_| call.failed("the region or the endpoint is invalid"))?;
        let time = format!("{now:.0}").replace(['-', ':'], "");
        call.headers.extend([
            ("host", url.authority().map(ToString::to_string).unwrap_or_default()),
            ("x-amz-date", time.clone()),
        ]);
        call.headers.extend(
            (!session_token.is_empty()).then(|| ("x-amz-security-token", session_token.clone())),
        );
        call.headers.sort();
        let names = Vec::from_iter(call.headers.iter().map(|(name, _)| *name)).join(";");
        let lines =
            String::from_iter(call.headers.iter().map(|(name, value)| format!("{name}:{value}\n")));
        let request =
            [call.method.as_str(), url.path(), "", &lines, &names, &sha256(&call.body)].join("\n");
        let scope = format!("{time:.8}/{}/{}/aws4_request", self.region, self.service);
        let signed = format!("AWS4-HMAC-SHA256\n{time}\n{scope}\n{}", sha256(&request));
        let signature = hex(&scope.split('/').chain([&*signed]).fold(
            format!("AWS4{secret}").into_bytes(),
            |key, part| {
                hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, &key), part.as_bytes())
                    .as_ref()
                    .to_vec()
            },
        ));
        let fields =
            format!("Credential={id}/{scope}, SignedHeaders={names}, Signature={signature}");
        call.headers.push(("authorization", format!("AWS4-HMAC-SHA256 {fields}")));
        call.secrets.extend([id, secret, session_token].map(String::clone));
        Ok(call)
    }
}

fn sha256(text: &str) -> String {
    hex(digest::digest(&digest::SHA256, text.as_bytes()).as_ref())
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}
