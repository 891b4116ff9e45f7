//! Finds the addresses of the running ECS tasks that have a given tag.
//!
//! Source: the model of ECS 2014-11-13 in botocore 1.45: "ListClusters", "ListTasks" and
//! "DescribeTasks".

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tribune_config::CloudJoin;

use super::api::Api;
use crate::call::{Call, PAGES_MAX};
use crate::{Addresses, CloudError, SettingsError};

/// The most tasks that ECS accepts in one `DescribeTasks` request.
const DESCRIBED_TASKS_MAX: usize = 100;

pub(super) async fn discover(api: &Api, join: &CloudJoin) -> Result<Addresses, CloudError> {
    let tag = Tag {
        key: join.value("tag_key").unwrap_or_default().to_owned(),
        value: join.value("tag_value").unwrap_or_default().to_owned(),
    };
    let clusters = match join.value("ecs_cluster") {
        Some(name) => vec![name.to_owned()],
        None => list_clusters(api).await?,
    };
    let mut found = Addresses::new();
    for cluster in &clusters {
        let task_arns = list_tasks(api, cluster, join.value("ecs_family")).await?;
        for tasks in task_arns.chunks(DESCRIBED_TASKS_MAX) {
            let request = DescribeTasks {
                cluster,
                tasks,
                include: &["TAGS"],
            };
            let described: DescribedTasks = send(api, "ecs:DescribeTasks", &request).await?;
            for task in described.tasks {
                if task.tags.contains(&tag) {
                    found.extend(task.into_addresses());
                }
            }
        }
    }
    Ok(found)
}

/// Returns the ARNs (Amazon Resource Names) of all ECS clusters.
async fn list_clusters(api: &Api) -> Result<Vec<String>, CloudError> {
    let mut request = ListClusters {
        next_token: String::new(),
    };
    let mut arns = Vec::new();
    for _ in 0..PAGES_MAX {
        let page: ClusterPage = send(api, "ecs:ListClusters", &request).await?;
        arns.extend(page.cluster_arns);
        if page.next_token.is_empty() {
            return Ok(arns);
        }
        request.next_token = page.next_token;
    }
    Err(SettingsError::TooManyPages.into())
}

/// Returns the ARNs of a cluster's running tasks, or only of those in the task family `family`.
async fn list_tasks(
    api: &Api,
    cluster: &str,
    family: Option<&str>,
) -> Result<Vec<String>, CloudError> {
    let mut request = ListTasks {
        cluster,
        desired_status: "RUNNING",
        family,
        next_token: String::new(),
    };
    let mut arns = Vec::new();
    for _ in 0..PAGES_MAX {
        let page: TaskPage = send(api, "ecs:ListTasks", &request).await?;
        arns.extend(page.task_arns);
        if page.next_token.is_empty() {
            return Ok(arns);
        }
        request.next_token = page.next_token;
    }
    Err(SettingsError::TooManyPages.into())
}

/// Calls an ECS operation. The operation's name is derived from the IAM permission that it needs,
/// so `ecs:ListTasks` calls `ListTasks`.
async fn send<T: DeserializeOwned + Default>(
    api: &Api,
    permission: &'static str,
    request: &(impl Serialize + Sync),
) -> Result<T, CloudError> {
    let target = permission.replace("ecs:", "AmazonEC2ContainerServiceV20141113.");
    #[expect(clippy::expect_used, reason = "the requests are structs of strings")]
    let body = serde_json::to_string(request).expect("a request is JSON");
    let call = Call {
        permission: Some(permission),
        body,
        ..Call::default()
    }
    .with_header("content-type", "application/x-amz-json-1.1")
    .with_header("x-amz-target", &target);
    api.post(call)?.json().await
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct ListClusters {
    #[serde(skip_serializing_if = "String::is_empty")]
    next_token: String,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct ClusterPage {
    cluster_arns: Vec<String>,
    next_token: String,
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct ListTasks<'a> {
    cluster: &'a str,
    desired_status: &'static str,
    #[serde(skip_serializing_if = "Option::is_none")]
    family: Option<&'a str>,
    #[serde(skip_serializing_if = "String::is_empty")]
    next_token: String,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct TaskPage {
    task_arns: Vec<String>,
    next_token: String,
}

#[derive(Serialize)]
struct DescribeTasks<'a> {
    cluster: &'a str,
    tasks: &'a [String],
    include: &'static [&'static str],
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct DescribedTasks {
    tasks: Vec<Task>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Task {
    tags: Vec<Tag>,
    attachments: Vec<Attachment>,
}

impl Task {
    /// Only a task in the network mode `awsvpc` has an address of its own.
    fn into_addresses(self) -> impl Iterator<Item = String> {
        let details = self
            .attachments
            .into_iter()
            .flat_map(|attachment| attachment.details);
        details
            .filter(|detail| detail.name == "privateIPv4Address")
            .map(|detail| detail.value)
    }
}

#[derive(Default, PartialEq, Eq, Deserialize)]
#[serde(default)]
struct Tag {
    key: String,
    value: String,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Attachment {
    details: Vec<Detail>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Detail {
    name: String,
    value: String,
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::aws::api::Service;
    use crate::mock::MockCloud;

    async fn search(settings: &str, responses: &[&str]) -> (Vec<String>, Vec<Value>) {
        let cloud = MockCloud::start().await;
        let api = Api::of_mock(&cloud, Service::Ecs);
        let entry = format!("provider=aws service=ecs tag_key=role tag_value=server {settings}");
        let join = CloudJoin::parse(&entry).unwrap();
        let (found, requests) = tokio::join!(discover(&api, &join), cloud.serve(responses));
        let bodies = requests.iter().map(|request| request.body.parse().unwrap());
        (Vec::from_iter(found.unwrap()), bodies.collect())
    }

    #[tokio::test]
    async fn tagged_tasks_are_found_on_all_pages() {
        let described = r#"{"failures": [], "tasks": [
            {"tags": [{"key": "empty"}, {"key": "role", "value": "server"}],
             "attachments": [{"type": "ElasticNetworkInterface", "details": [
                {"name": "subnetId", "value": "subnet-1"},
                {"name": "privateIPv4Address", "value": "10.0.0.1"}]}]},
            {"tags": [{"key": "role", "value": "web"}],
             "attachments": [{"details": [{"name": "privateIPv4Address", "value": "10.0.0.9"}]}]},
            {"tags": [{"key": "role", "value": "server"}]}]}"#;
        let responses = [
            r#"{"clusterArns": [], "nextToken": "n1"}"#,
            r#"{"clusterArns": ["c"], "nextToken": null}"#,
            r#"{"taskArns": ["t1"], "nextToken": "n2"}"#,
            r#"{"taskArns": ["t2", "t3"]}"#,
            described,
        ];
        let (found, requests) = search("", &responses).await;
        assert_eq!(found, ["10.0.0.1"]);
        let expected = [
            json!({}),
            json!({ "nextToken": "n1" }),
            json!({ "cluster": "c", "desiredStatus": "RUNNING" }),
            json!({ "cluster": "c", "desiredStatus": "RUNNING", "nextToken": "n2" }),
            json!({ "cluster": "c", "tasks": ["t1", "t2", "t3"], "include": ["TAGS"] }),
        ];
        assert_eq!(requests, expected);
    }

    #[tokio::test]
    async fn the_tasks_of_a_named_cluster_and_family_are_described_in_batches() {
        let arns = json!({ "taskArns": vec!["t"; DESCRIBED_TASKS_MAX + 1] }).to_string();
        let (_, requests) = search("ecs_cluster=c ecs_family=f", &[&arns, "{}", "{}"]).await;
        let filter = json!({ "cluster": "c", "desiredStatus": "RUNNING", "family": "f" });
        assert_eq!(requests[0], filter);
        assert_eq!(requests[2]["tasks"], json!(["t"]));
    }
}
