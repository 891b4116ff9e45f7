//! The services of AWS, their endpoints, and signed requests to them.
//!
//! Source: the partitions of botocore 1.45.

use hyper::Method;
use tribune_client::outside::variable;

use super::signature::Signer;
use crate::call::{Call, LIST_ACTION};
use crate::error::CloudError;
use crate::settings::{base_url, is_variable_true};

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Service {
    Ec2,
    Ecs,
    Sts,
}

impl Service {
    /// As host names and signatures spell it.
    pub fn name(self) -> &'static str {
        match self {
            Service::Ec2 => "ec2",
            Service::Ecs => "ecs",
            Service::Sts => "sts",
        }
    }

    /// The URL that the environment names, or else the public one. It ends with a slash.
    pub fn endpoint(self, region: &str) -> String {
        let given = variable(&format!("AWS_ENDPOINT_URL_{}", self.name().to_uppercase()))
            .or_else(|| variable("AWS_ENDPOINT_URL"));
        let is_dual_stack = is_variable_true("AWS_USE_DUALSTACK_ENDPOINT");
        base_url(&given.unwrap_or_else(|| self.host(region, is_dual_stack))) + "/"
    }

    fn host(self, region: &str, is_dual_stack: bool) -> String {
        let domain = match (region.split('-').next(), is_dual_stack) {
            (Some("cn"), false) => "amazonaws.com.cn",
            (Some("cn"), true) => "api.amazonwebservices.com.cn",
            (Some("eusc"), false) => "amazonaws.eu",
            (Some("eusc"), true) => "api.amazonwebservices.eu",
            (_, false) => "amazonaws.com",
            (_, true) => "api.aws",
        };
        format!("{}.{region}.{domain}", self.name())
    }
}

/// The endpoint of EC2 or ECS, with the keys for it.
pub(super) struct Api {
    pub url: String,
    pub signer: Signer,
}

impl Api {
    /// Turns a call with a permission, headers and a body into a signed POST to the endpoint.
    pub fn post(&self, call: Call) -> Result<Call, CloudError> {
        let call =
            Call { action: LIST_ACTION, method: Method::POST, url: self.url.clone(), ..call };
        self.signer.sign(call, jiff::Timestamp::now())
    }

    #[cfg(test)]
    pub fn of_mock(cloud: &crate::mock::MockCloud, service: Service) -> Api {
        let keys = super::keys::Keys { id: "id".into(), secret: "s".into(), session_token: None };
        let signer = Signer { keys, region: "eu-west-1".into(), service };
        Api { url: format!("{}/", cloud.url), signer }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_partition_has_its_domain() {
        for (region, is_dual_stack, expected) in [
            ("us-gov-west-1", false, "ec2.us-gov-west-1.amazonaws.com"),
            ("eu-west-1", true, "ec2.eu-west-1.api.aws"),
            ("cn-north-1", false, "ec2.cn-north-1.amazonaws.com.cn"),
            ("eusc-de-east-1", false, "ec2.eusc-de-east-1.amazonaws.eu"),
        ] {
            assert_eq!(Service::Ec2.host(region, is_dual_stack), expected);
        }
    }
}
