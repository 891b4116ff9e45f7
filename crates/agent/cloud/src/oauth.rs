//! Fetches OAuth access tokens from the login and metadata services of Google and Azure.
//!
//! Source: RFC 6749, section 5.1.

use serde::Deserialize;

use crate::call::Call;
use crate::error::{CallError, CloudError};

#[derive(Default, Deserialize)]
#[serde(default)]
struct TokenResponse {
    access_token: Option<String>,
}

pub(crate) async fn access_token(call: &Call) -> Result<String, CloudError> {
    let response: TokenResponse = call.json().await?;
    response
        .access_token
        .ok_or_else(|| call.failed(CallError::NoAccessToken))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::mock::MockCloud;

    #[tokio::test]
    async fn a_response_needs_only_its_token() {
        let cloud = MockCloud::start().await;
        let call = Call::login(cloud.url.clone(), &[]);
        for (body, expected) in [
            (r#"{"access_token": "t", "expires_in": 3599}"#, Ok("t")),
            (
                r#"{"access_token": "t", "expires_in": "3599", "refresh_token": ""}"#,
                Ok("t"),
            ),
            (
                "{}",
                Err("cannot log in: the response contains no access token"),
            ),
        ] {
            let (token, _) = tokio::join!(access_token(&call), cloud.respond(200, body));
            let token = token.map_err(|error| error.to_string());
            assert_eq!(token.as_deref().map_err(String::as_str), expected);
        }
    }
}
