//! Assumes an IAM role through AWS's Security Token Service (STS), which yields temporary keys.
//!
//! Source: the model of STS 2011-06-15 in botocore 1.45.

use super::api::Service;
use super::keys::{Keys, PartialKeys};
use super::settings::AwsSettings;
use super::signature::Signer;
use crate::call::Call;
use crate::error::{CallError, CloudError};
use crate::xml;

pub(super) struct Role<'a> {
    pub arn: &'a str,
    pub session_name: &'a str,
    /// The external id that the role's trust policy requires. Empty if it requires none.
    pub external_id: &'a str,
    pub region: &'a str,
    pub settings: &'a AwsSettings<'a>,
}

impl Role<'_> {
    /// Assumes the role with an identity token, such as that of a pod's service account. The
    /// request is not signed, so it needs no access keys.
    pub async fn assume_with_web_identity(&self, token: &str) -> Result<Keys, CloudError> {
        let fields = [
            ("Action", "AssumeRoleWithWebIdentity"),
            ("WebIdentityToken", token),
        ];
        let call = self
            .build_call("sts:AssumeRoleWithWebIdentity", &fields)
            .with_secret(token);
        send(&call).await
    }

    /// Assumes the role with a request that is signed with `keys`.
    pub async fn assume(&self, keys: Keys) -> Result<Keys, CloudError> {
        let fields = [("Action", "AssumeRole"), ("ExternalId", self.external_id)];
        let call = self
            .build_call("sts:AssumeRole", &fields)
            .with_secret(self.external_id);
        let signer = Signer {
            keys,
            region: self.region.to_owned(),
            service: Service::Sts,
        };
        let signed_call = signer.sign(call, jiff::Timestamp::now())?;
        send(&signed_call).await
    }

    /// Builds an unsigned request to STS. `permission` is the IAM permission that it needs.
    fn build_call(&self, permission: &'static str, action_fields: &[(&str, &str)]) -> Call {
        let common_fields = [
            ("Version", "2011-06-15"),
            ("RoleArn", self.arn),
            ("RoleSessionName", self.session_name),
        ];
        let fields = [action_fields, &common_fields].concat();
        let call = Call::login(Service::Sts.endpoint(self.settings, self.region), &fields);
        Call {
            permission: Some(permission),
            trusted: self.settings.trusted.clone(),
            ..call
        }
    }
}

async fn send(call: &Call) -> Result<Keys, CloudError> {
    decode_keys(&call.text().await?).ok_or_else(|| call.failed(CallError::NoKeys))
}

fn decode_keys(response: &str) -> Option<Keys> {
    let document = xml::parse(response).ok()?;
    let keys = PartialKeys {
        id: xml::first_text(&document, "AccessKeyId"),
        secret: xml::first_text(&document, "SecretAccessKey"),
        session_token: xml::first_text(&document, "SessionToken"),
    };
    keys.complete()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_keys_are_read_in_any_order() {
        let response = r#"<AssumeRoleResponse xmlns="https://sts.amazonaws.com/doc/2011-06-15/">
            <AssumeRoleResult><Credentials>
              <SessionToken>a&amp;b</SessionToken>
              <SecretAccessKey>secret</SecretAccessKey>
              <AccessKeyId>id</AccessKeyId>
            </Credentials></AssumeRoleResult></AssumeRoleResponse>"#;
        let keys = decode_keys(response).unwrap();
        assert_eq!([keys.id, keys.secret], ["id", "secret"]);
        assert_eq!(keys.session_token.as_deref(), Some("a&b"));
        assert!(decode_keys("<AssumeRoleResponse/>").is_none());
    }
}
