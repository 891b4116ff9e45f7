//! `provider=aws`: the running EC2 instances or ECS tasks with a tag.
//!
//! Source: AWS's API models in botocore 1.45: EC2 2016-11-15, "DescribeInstances"; ECS 2014-11-13,
//! "ListClusters", "ListTasks" and "DescribeTasks".

mod credentials;
mod profile;
mod signature;

use hyper::Method;
use roxmltree::{Document, Node};
use serde_json::{Value, json};
use tribune_client::outside::query;
use tribune_config::CloudJoin;
use tribune_mesh::Fields;

use self::profile::Profile;
use self::signature::Signer;
use crate::http::{Call, FORM, PAGES_MAX, base_url, too_many_pages};
use crate::{Addresses, CloudError};

/// The most that EC2 allows.
const PAGE_INSTANCES: &str = "1000";
/// The most that one call of DescribeTasks takes.
const DESCRIBED_TASKS_MAX: usize = 100;

pub(crate) async fn discover(join: &CloudJoin) -> Result<Addresses, CloudError> {
    let (profile, service) = (Profile::current()?, join.value("service").unwrap_or("ec2"));
    let region = &credentials::region(join, &profile).await?;
    let signer = Signer { keys: credentials::find(join, &profile, region).await?, region, service };
    let url = join
        .value("endpoint")
        .map_or_else(|| credentials::endpoint(service, region), |it| base_url(it) + "/");
    let api = Api { join, signer, url };
    if service == "ecs" { api.tasks().await } else { api.instances().await }
}

struct Api<'a> {
    join: &'a CloudJoin,
    signer: Signer<'a>,
    url: String,
}

impl Api<'_> {
    async fn instances(&self) -> Result<Addresses, CloudError> {
        let [key, value] = self.tag();
        let path = match self.join.value("addr_type") {
            Some("public_v4") => "ipAddress",
            Some("public_v6") => "networkInterfaceSet/item/ipv6AddressesSet/item/ipv6Address",
            _ => "privateIpAddress",
        };
        let (mut next, mut found) = (String::new(), Addresses::new());
        for _ in 0..PAGES_MAX {
            let body = query(&[
                ("Action", "DescribeInstances"),
                ("Version", "2016-11-15"),
                ("Filter.1.Name", &format!("tag:{key}")),
                ("Filter.1.Value.1", value),
                ("Filter.2.Name", "instance-state-name"),
                ("Filter.2.Value.1", "running"),
                ("MaxResults", self.join.value("page_size").unwrap_or(PAGE_INSTANCES)),
                ("NextToken", &next),
            ]);
            // As botocore encodes it: moto encodes the form again before it checks the signature.
            let body = body.replace("%20", "+");
            let call =
                self.call("ec2:DescribeInstances", vec![("content-type", FORM.to_owned())], body)?;
            let text = call.text().await?;
            let page = Document::parse(text.trim_start())
                .map_err(|_| call.failed("the response is not XML"))?;
            found.extend(texts(
                page.root_element(),
                &format!("reservationSet/item/instancesSet/item/{path}"),
            ));
            next = texts(page.root_element(), "nextToken").concat();
            if next.is_empty() {
                return Ok(found);
            }
        }
        Err(too_many_pages())
    }

    async fn tasks(&self) -> Result<Addresses, CloudError> {
        let clusters = match self.join.value("ecs_cluster") {
            Some(name) => vec![name.into()],
            None => self.ecs_list("ecs:ListClusters", json!({}), "clusterArns").await?,
        };
        let mut found = Addresses::new();
        for cluster in clusters {
            let mut filter = json!({ "cluster": cluster, "desiredStatus": "RUNNING" });
            self.join
                .value("ecs_family")
                .into_iter()
                .for_each(|it| filter.set("family", it.into()));
            for tasks in self
                .ecs_list("ecs:ListTasks", filter, "taskArns")
                .await?
                .chunks(DESCRIBED_TASKS_MAX)
            {
                let request = json!({ "cluster": cluster, "tasks": tasks, "include": ["TAGS"] });
                let described = self.ecs_call("ecs:DescribeTasks", &request)?.json().await?;
                let has_tag = |task: &&Value| {
                    task.list("tags")
                        .iter()
                        .any(|it| [it.text("key"), it.text("value")] == self.tag())
                };
                let attachments = described
                    .list("tasks")
                    .iter()
                    .filter(has_tag)
                    .flat_map(|it| it.list("attachments"));
                let addresses = attachments
                    .flat_map(|it| it.list("details"))
                    .filter(|it| it.text("name") == "privateIPv4Address");
                found.extend(addresses.map(|it| it.text("value").to_owned()));
            }
        }
        Ok(found)
    }

    async fn ecs_list(
        &self,
        permission: &'static str,
        mut request: Value,
        field: &str,
    ) -> Result<Vec<Value>, CloudError> {
        let mut all = Vec::new();
        for _ in 0..PAGES_MAX {
            let page = self.ecs_call(permission, &request)?.json().await?;
            all.extend_from_slice(page.list(field));
            if !page.has("nextToken") {
                return Ok(all);
            }
            request.set("nextToken", page.at("nextToken").clone());
        }
        Err(too_many_pages())
    }

    fn ecs_call(&self, permission: &'static str, request: &Value) -> Result<Call, CloudError> {
        let target = permission.replace("ecs:", "AmazonEC2ContainerServiceV20141113.");
        self.call(
            permission,
            vec![
                ("content-type", "application/x-amz-json-1.1".to_owned()),
                ("x-amz-target", target),
            ],
            request.to_string(),
        )
    }

    fn call(
        &self,
        permission: &'static str,
        headers: Vec<(&'static str, String)>,
        body: String,
    ) -> Result<Call, CloudError> {
        let call = Call {
            action: "list the machines",
            permission,
            method: Method::POST,
            url: self.url.clone(),
            headers,
            body,
            ..Call::default()
        };
        self.signer.sign(call, jiff::Timestamp::now())
    }

    fn tag(&self) -> [&str; 2] {
        ["tag_key", "tag_value"].map(|it| self.join.value(it).unwrap_or(""))
    }
}

/// The texts of all elements at a path.
fn texts(root: Node<'_, '_>, path: &str) -> Vec<String> {
    let nodes = path.split('/').fold(vec![root], |nodes, name| {
        nodes.iter().flat_map(Node::children).filter(|it| it.has_tag_name(name)).collect()
    });
    nodes.iter().filter_map(|it| Some(it.text()?.trim().to_owned())).collect()
}
