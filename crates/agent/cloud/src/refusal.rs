//! Reads the error responses of all clouds: what kind of error it is, and what to tell the user.
//!
//! Source: Amazon EC2 Developer Guide on request throttling; "Compute Engine rate quotas";
//! RFC 6749, section 5.2.

use serde::Deserialize;
use serde::de::IgnoredAny;

use crate::call::decode_json;
use crate::xml;

/// Secrets shorter than this are not hidden in messages. Such a short string cannot be a real
/// credential, and replacing it everywhere would garble the message.
const SECRET_BYTES_MIN: usize = 6;
/// Substrings of the error codes that mean throttling. The last two match Google's codes
/// `rateLimitExceeded` and `userRateLimitExceeded`.
const THROTTLING_CODES: [&str; 5] = [
    "PriorRequestNotComplete",
    "RequestLimitExceeded",
    "Throttling",
    "rateLimitExceeded",
    "RateLimitExceeded",
];
const DENIAL_CODES: [&str; 2] = ["AccessDenied", "Unauthorized"];

/// A response with an error status.
#[derive(Debug, thiserror::Error)]
#[error("status {status} {reason:.400}")]
pub struct Refusal {
    pub(crate) kind: RefusalKind,
    pub(crate) status: u16,
    /// The cloud's error code and the first line of its message, with secrets hidden.
    reason: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RefusalKind {
    Throttled,
    Denied,
    Other,
}

impl Refusal {
    pub(crate) fn new(status: u16, body: &str, secrets: &[String]) -> Refusal {
        // The HTTP status alone does not identify throttling: AWS uses 400 for it, and Google 403.
        let mentions = |codes: &[&str]| codes.iter().any(|code| body.contains(code));
        let kind = if matches!(status, 429 | 503) || mentions(&THROTTLING_CODES) {
            RefusalKind::Throttled
        } else if matches!(status, 401 | 403) || mentions(&DENIAL_CODES) {
            RefusalKind::Denied
        } else {
            RefusalKind::Other
        };
        let mut reason = read_reason(body);
        for secret in secrets
            .iter()
            .filter(|secret| secret.len() >= SECRET_BYTES_MIN)
        {
            reason = reason.replace(secret, "hidden");
        }
        Refusal {
            kind,
            status,
            reason,
        }
    }
}

/// Extracts the error code and the first line of the message from an XML or JSON body.
fn read_reason(body: &str) -> String {
    let parts = match xml::parse(body) {
        Ok(document) => {
            vec![
                xml::first_text(&document, "Code"),
                xml::first_text(&document, "Message"),
            ]
        }
        Err(_) => decode_json::<JsonError>(body)
            .unwrap_or_default()
            .into_parts(),
    };
    let first_lines: Vec<&str> = parts
        .iter()
        .filter_map(|part| part.as_ref()?.lines().next())
        .collect();
    first_lines.join(": ")
}

/// The union of the fields in the JSON error responses of the clouds and of OAuth 2.0.
#[derive(Default, Deserialize)]
#[serde(default)]
struct JsonError {
    error: Option<ErrorField>,
    /// The message of an OAuth 2.0 error.
    error_description: Option<String>,
    #[serde(rename = "__type")]
    aws_code: Option<String>,
    /// The message of an AWS error. AWS also spells this key `Message`, which is accepted too.
    message: Option<String>,
    /// Cloudflare returns a list of errors.
    errors: Vec<ListedError>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct ListedError {
    message: Option<String>,
}

#[derive(Deserialize)]
#[serde(untagged)]
enum ErrorField {
    OAuthCode(String),
    /// The error object that the APIs of Azure and Google return.
    Details {
        code: Option<Code>,
        message: Option<String>,
    },
}

#[derive(Deserialize)]
#[serde(untagged)]
enum Code {
    Name(String),
    /// Google's `code` is a number that only repeats the HTTP status, so it is ignored.
    Status(IgnoredAny),
}

impl JsonError {
    /// Returns the parts of the error in the order in which they are shown: codes, then messages.
    fn into_parts(self) -> Vec<Option<String>> {
        let (code, nested_message) = match self.error {
            Some(ErrorField::OAuthCode(code)) => (Some(code), None),
            Some(ErrorField::Details {
                code: Some(Code::Name(code)),
                message,
            }) => (Some(code), message),
            Some(ErrorField::Details { message, .. }) => (None, message),
            None => (None, None),
        };
        let first_listed = self.errors.into_iter().next();
        vec![
            code,
            self.aws_code,
            nested_message,
            self.error_description,
            self.message,
            first_listed.and_then(|error| error.message),
        ]
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::RefusalKind::{Denied, Other, Throttled};
    use super::*;

    #[test]
    fn the_error_format_of_each_cloud_is_read() {
        let ec2 = "\n<?xml version=\"1.0\"?><Response><Errors><Error>\
            <Code>RequestLimitExceeded</Code><Message>Slow.</Message></Error></Errors></Response>";
        let gce = r#"{"error": {"code": 403, "message": "Slow.",
            "errors": [{"reason": "rateLimitExceeded"}]}}"#;
        let azure = r#"{"error": {"code": "AuthorizationFailed", "message": "No."}}"#;
        let oauth = r#"{"error": "invalid_grant", "error_description": "Old.\r\nTrace ID: 1"}"#;
        let ecs = r#"{"__type": "AccessDeniedException", "Message": "No."}"#;
        for (status, body, kind, reason) in [
            (400, ec2, Throttled, "RequestLimitExceeded: Slow."),
            (403, gce, Throttled, "Slow."),
            (403, azure, Denied, "AuthorizationFailed: No."),
            (400, oauth, Other, "invalid_grant: Old."),
            (400, ecs, Denied, "AccessDeniedException: No."),
            (400, r#"{"error": null, "message": "Odd."}"#, Other, "Odd."),
            (503, "not a known format", Throttled, ""),
            (404, "", Other, ""),
        ] {
            let refusal = Refusal::new(status, body, &[]);
            assert_eq!(refusal.kind, kind, "{body}");
            assert_eq!(refusal.to_string(), format!("status {status} {reason}"));
        }
    }

    proptest! {
        #[test]
        fn no_part_of_a_secret_is_shown_even_where_the_message_is_cut(
            secret in "[A-Z]{6,40}",
            before in "[a-zé ]{0,8}",
            padding in 350_usize..410,
        ) {
            let message = format!("{before}{secret}{}{secret}", ".".repeat(padding));
            let json = format!("{{\"message\": \"{message}\"}}");
            for body in [json, format!("<Message>{message}</Message>")] {
                let shown = Refusal::new(400, &body, std::slice::from_ref(&secret)).to_string();
                prop_assert!(shown.contains("hidden"));
                prop_assert!(!shown.contains(char::is_uppercase), "{}", shown);
            }
        }
    }
}
