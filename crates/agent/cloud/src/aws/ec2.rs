//! Finds the addresses of the running EC2 instances that have a given tag.
//!
//! Source: the model of EC2 2016-11-15 in botocore 1.45, "DescribeInstances".

use roxmltree::Node;
use tribune_client::outside::query;
use tribune_config::CloudJoin;

use super::api::Api;
use crate::call::{Call, FORM, PAGES_MAX};
use crate::{Addresses, CallError, CloudError, SettingsError, xml};

/// The default number of instances per page, which is the most that EC2 allows.
const PAGE_INSTANCES: &str = "1000";

pub(super) async fn discover(api: &Api, join: &CloudJoin) -> Result<Addresses, CloudError> {
    let address_type = match join.value("addr_type") {
        Some("public_v4") => AddressType::PublicV4,
        Some("public_v6") => AddressType::PublicV6,
        _ => AddressType::PrivateV4,
    };
    let mut found = Addresses::new();
    let mut next_token = String::new();
    for _ in 0..PAGES_MAX {
        let call = api.post(describe_instances(join, &next_token))?;
        let page = Page::decode(&call.text().await?).map_err(|cause| call.failed(cause))?;
        for instance in page.instances {
            found.extend(instance.into_addresses(address_type));
        }
        next_token = page.next_token;
        if next_token.is_empty() {
            return Ok(found);
        }
    }
    Err(SettingsError::TooManyPages.into())
}

/// Builds the request for one page of instances. `next_token` is empty for the first page.
fn describe_instances(join: &CloudJoin, next_token: &str) -> Call {
    let tag_key = join.value("tag_key").unwrap_or_default();
    let tag_value = join.value("tag_value").unwrap_or_default();
    let page_size = join.value("page_size").unwrap_or(PAGE_INSTANCES);
    let mut form = query(&[
        ("Action", "DescribeInstances"),
        ("Version", "2016-11-15"),
        ("Filter.1.Name", &format!("tag:{tag_key}")),
        ("Filter.1.Value.1", tag_value),
        ("Filter.2.Name", "instance-state-name"),
        ("Filter.2.Value.1", "running"),
        ("MaxResults", page_size),
        ("NextToken", next_token),
    ]);
    // `query` leaves out empty fields, but a tag may have an empty value.
    if tag_value.is_empty() {
        form += "&Filter.1.Value.1=";
    }
    // Encode spaces as `+`, as AWS's own Python library, botocore, does. Both `+` and `%20` are
    // valid in a form. But moto, a mock of AWS that is used for testing, converts spaces to `+`
    // before it checks the request's signature, and so rejects a body with `%20`.
    let body = form.replace("%20", "+");
    Call {
        permission: Some("ec2:DescribeInstances"),
        body,
        ..Call::default()
    }
    .with_header("content-type", FORM)
}

#[derive(Clone, Copy)]
enum AddressType {
    PrivateV4,
    PublicV4,
    PublicV6,
}

struct Page {
    instances: Vec<Instance>,
    /// The token with which to request the next page. Empty on the last page.
    next_token: String,
}

impl Page {
    fn decode(response: &str) -> Result<Page, CallError> {
        let document = xml::parse(response)?;
        let root = document.root_element();
        let instances = xml::elements(root, &["reservationSet", "item", "instancesSet", "item"]);
        Ok(Page {
            instances: instances.into_iter().map(Instance::decode).collect(),
            next_token: xml::texts(root, &["nextToken"]).concat(),
        })
    }
}

struct Instance {
    private_v4: Option<String>,
    public_v4: Option<String>,
    /// The IPv6 addresses of all network interfaces of the instance.
    public_v6: Vec<String>,
}

impl Instance {
    fn decode(item: Node<'_, '_>) -> Instance {
        let v6_path = [
            "networkInterfaceSet",
            "item",
            "ipv6AddressesSet",
            "item",
            "ipv6Address",
        ];
        Instance {
            private_v4: xml::texts(item, &["privateIpAddress"]).pop(),
            public_v4: xml::texts(item, &["ipAddress"]).pop(),
            public_v6: xml::texts(item, &v6_path),
        }
    }

    fn into_addresses(self, address_type: AddressType) -> Vec<String> {
        match address_type {
            AddressType::PrivateV4 => self.private_v4.into_iter().collect(),
            AddressType::PublicV4 => self.public_v4.into_iter().collect(),
            AddressType::PublicV6 => self.public_v6,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::aws::api::Service;
    use crate::mock::MockCloud;

    const PAGES: [&str; 2] = [
        r#"<?xml version="1.0" encoding="UTF-8"?>
        <DescribeInstancesResponse xmlns="http://ec2.amazonaws.com/doc/2016-11-15/">
          <reservationSet><item><instancesSet><item>
            <privateIpAddress>10.0.0.1</privateIpAddress>
            <ipAddress>192.0.2.1</ipAddress>
            <networkInterfaceSet><item>
              <privateIpAddress>10.9.9.9</privateIpAddress>
              <ipv6AddressesSet>
                <item><ipv6Address>2001:db8::1</ipv6Address></item>
              </ipv6AddressesSet>
            </item></networkInterfaceSet>
          </item></instancesSet></item></reservationSet>
          <nextToken>a+b</nextToken>
        </DescribeInstancesResponse>"#,
        "<DescribeInstancesResponse><reservationSet><item><instancesSet><item>
          <privateIpAddress> 10.0.0.2 </privateIpAddress><ipAddress/>
        </item></instancesSet></item></reservationSet><nextToken/></DescribeInstancesResponse>",
    ];

    #[tokio::test]
    async fn each_type_of_address_is_read_from_all_pages() {
        let cloud = MockCloud::start().await;
        let api = Api::of_mock(&cloud, Service::Ec2);
        for (setting, expected) in [
            ("", &["10.0.0.1", "10.0.0.2"][..]),
            ("addr_type=public_v4", &["192.0.2.1"]),
            ("addr_type=public_v6", &["2001:db8::1"]),
        ] {
            let entry = format!("provider=aws tag_key=role tag_value=\"a b\" {setting}");
            let join = CloudJoin::parse(&entry).unwrap();
            let (found, requests) = tokio::join!(discover(&api, &join), cloud.serve(&PAGES));
            assert_eq!(Vec::from_iter(found.unwrap()), expected);
            let form = "Action=DescribeInstances&Version=2016-11-15&Filter.1.Name=tag%3Arole\
                &Filter.1.Value.1=a+b&Filter.2.Name=instance-state-name&Filter.2.Value.1=running\
                &MaxResults=1000&NextToken=a%2Bb";
            assert_eq!(requests[1].body, form);
        }
    }

    #[test]
    fn a_truncated_page_is_an_error() {
        let (start, _) = PAGES[0].split_once("<nextToken>").unwrap();
        assert!(matches!(Page::decode(start), Err(CallError::NotXml)));
    }
}
