//! The services of AWS, their endpoints, and signed requests to them.
//!
//! Source: the partitions of botocore 1.45.

use std::sync::Arc;

use hyper::Method;
use tribune_client::tls::Credentials;

use super::settings::AwsSettings;
use super::signature::Signer;
use crate::call::{Call, LIST_ACTION};
use crate::error::CloudError;
use crate::settings::base_url;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Service {
    Ec2,
    Ecs,
    Route53,
    Sts,
}

impl Service {
    /// Returns the service's name as it appears in host names and signatures.
    pub fn name(self) -> &'static str {
        match self {
            Service::Ec2 => "ec2",
            Service::Ecs => "ecs",
            Service::Route53 => "route53",
            Service::Sts => "sts",
        }
    }

    /// Returns the service's URL from the settings, or else its public URL in the region. The URL
    /// always ends with a slash.
    pub fn endpoint(self, settings: &AwsSettings<'_>, region: &str) -> String {
        match settings.endpoint_url(self.name()) {
            Some(url) => base_url(url) + "/",
            None => format!("https://{}/", self.host(settings, region)),
        }
    }

    fn host(self, settings: &AwsSettings<'_>, region: &str) -> String {
        let is_dual_stack = settings.is_true("use_dualstack_endpoint");
        // In GovCloud, the ordinary endpoints of EC2 and STS already comply with FIPS, so their
        // host names get no `-fips` suffix.
        let is_always_fips =
            region.starts_with("us-gov-") && self != Service::Ecs && !is_dual_stack;
        let needs_suffix = settings.is_true("use_fips_endpoint") && !is_always_fips;
        let suffix = if needs_suffix { "-fips" } else { "" };
        let partition = PARTITIONS
            .iter()
            .find(|partition| region.starts_with(partition.prefix))
            .unwrap_or(&COMMERCIAL);
        let domain = if is_dual_stack {
            partition.dual_stack_domain
        } else {
            partition.domain
        };
        format!("{}{suffix}.{region}.{domain}", self.name())
    }
}

/// A group of AWS regions that has its own domain names, such as the regions in China.
struct Partition {
    /// The prefix that the names of the partition's regions share.
    prefix: &'static str,
    domain: &'static str,
    /// The domain of the endpoints that accept both IPv4 and IPv6.
    dual_stack_domain: &'static str,
}

/// The partition of every region that matches none of `PARTITIONS`.
const COMMERCIAL: Partition = Partition {
    prefix: "",
    domain: "amazonaws.com",
    dual_stack_domain: "api.aws",
};
const PARTITIONS: [Partition; 6] = [
    Partition {
        prefix: "cn-",
        domain: "amazonaws.com.cn",
        dual_stack_domain: "api.amazonwebservices.com.cn",
    },
    Partition {
        prefix: "eusc-",
        domain: "amazonaws.eu",
        dual_stack_domain: "api.amazonwebservices.eu",
    },
    Partition {
        prefix: "us-iso-",
        domain: "c2s.ic.gov",
        dual_stack_domain: "api.aws.ic.gov",
    },
    Partition {
        prefix: "us-isob-",
        domain: "sc2s.sgov.gov",
        dual_stack_domain: "api.aws.scloud",
    },
    Partition {
        prefix: "eu-isoe-",
        domain: "cloud.adc-e.uk",
        dual_stack_domain: "api.cloud-aws.adc-e.uk",
    },
    Partition {
        prefix: "us-isof-",
        domain: "csp.hci.ic.gov",
        dual_stack_domain: "api.aws.hci.ic.gov",
    },
];

/// The endpoint of EC2 or ECS, and the credentials for calling it.
pub(super) struct Api {
    pub url: String,
    pub signer: Signer,
    /// The root certificates that the endpoint's certificate is verified against.
    pub trusted: Arc<Credentials>,
}

impl Api {
    /// Turns `call` into a signed POST request to this API's endpoint. The caller fills in only the
    /// headers, the body, and the name of the IAM permission that the request needs.
    pub fn post(&self, call: Call) -> Result<Call, CloudError> {
        let call = Call {
            action: LIST_ACTION,
            method: Method::POST,
            url: self.url.clone(),
            trusted: self.trusted.clone(),
            ..call
        };
        self.signer.sign(call, jiff::Timestamp::now())
    }

    #[cfg(test)]
    pub fn of_mock(cloud: &crate::mock::MockCloud, service: Service) -> Api {
        let keys = super::keys::Keys {
            id: "id".into(),
            secret: "s".into(),
            session_token: None,
        };
        let signer = Signer {
            keys,
            region: "eu-west-1".into(),
            service,
        };
        Api {
            url: format!("{}/", cloud.url),
            signer,
            trusted: Arc::default(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::mock_machine::Machine;

    #[tokio::test]
    async fn the_partition_and_the_profile_choose_the_endpoint() {
        const DUAL_STACK: &str = "use_dualstack_endpoint = true";
        const FIPS: &str = "use_fips_endpoint = True";
        const OWN: &str = "services = own\n[services own]\nec2 =\n  endpoint_url = ec2.test\n\
            sts =\n  endpoint_url = sts.test";
        let mut machine = Machine::start("provider=k8s").await;
        machine.environment.set("AWS_ENDPOINT_URL", "");
        let ignored = format!("ignore_configured_endpoint_urls = true\n{OWN}");
        for (region, profile, expected) in [
            ("us-gov-west-1", "", "ec2.us-gov-west-1.amazonaws.com"),
            ("us-gov-west-1", FIPS, "ec2.us-gov-west-1.amazonaws.com"),
            ("us-east-1", FIPS, "ec2-fips.us-east-1.amazonaws.com"),
            ("eu-west-1", DUAL_STACK, "ec2.eu-west-1.api.aws"),
            ("cn-north-1", "", "ec2.cn-north-1.amazonaws.com.cn"),
            ("eusc-de-east-1", "", "ec2.eusc-de-east-1.amazonaws.eu"),
            ("us-isob-east-1", "", "ec2.us-isob-east-1.sc2s.sgov.gov"),
            ("eu-west-1", OWN, "ec2.test"),
            ("eu-west-1", &ignored, "ec2.eu-west-1.amazonaws.com"),
            (
                "eu-west-1",
                "endpoint_url = s3.test",
                "ec2.eu-west-1.amazonaws.com",
            ),
        ] {
            machine.write(".aws/config", &format!("[default]\n{profile}"));
            let settings = AwsSettings::read(&machine.environment, &mut machine.log());
            assert_eq!(
                Service::Ec2.endpoint(&settings, region),
                format!("https://{expected}/")
            );
        }
    }
}
