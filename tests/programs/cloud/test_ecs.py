"""Agents find ECS tasks. Botocore checks each signature, and each message against its model."""

import json
import re

import botocore.session
import pytest
from agents import BOTH, FIRST, OTHER, SECOND
from aws_account import REGION, Key
from botocore.auth import SigV4Auth
from botocore.awsrequest import AWSRequest
from botocore.credentials import Credentials
from botocore.validate import validate_parameters
from mock_cloud import SECRET, json_response, paginate
from werkzeug import Request, Response

KEY = Key("AKIAECS", SECRET)
ARN = f"arn:aws:ecs:{REGION}:123456789012"
ANYWHERE = f"provider=aws service=ecs tag_key=role tag_value=server {KEY.settings}"
SERVERS = f"{ANYWHERE} region={REGION}"
MODEL = botocore.session.get_session().get_service_model("ecs")


def task(address: str, role: str, family: str, status: str = "RUNNING") -> dict:
    details = [{"name": "privateIPv4Address", "value": address}]
    return {
        "group": f"family:{family}",
        "desiredStatus": status,
        "tags": [{"key": "role", "value": role}],
        "attachments": [{"type": "ElasticNetworkInterface", "details": details}],
        "containers": [{"networkInterfaces": [{"privateIpv4Address": address}]}],
    }


CLUSTERS = {
    "empty": [],
    "large": [task(OTHER, "web", "web")] * 120 + [task(FIRST, "server", "old")],
    "small": [task(SECOND, "server", "new"), task(OTHER, "server", "new", "STOPPED")],
}


def list_clusters(query: dict) -> dict:
    names, token = paginate(list(CLUSTERS), query.get("nextToken"), 2)
    return {"clusterArns": [f"{ARN}:cluster/{name}" for name in names], "nextToken": token}


def list_tasks(query: dict) -> dict:
    arns = [
        f"{ARN}:task/{index}"
        for index, task in enumerate(CLUSTERS[query["cluster"].split("/")[-1]])
        if task["desiredStatus"] == query["desiredStatus"]
        if "family" not in query or task["group"] == f"family:{query['family']}"
    ]
    page, token = paginate(arns, query.get("nextToken"), 100)
    return {"taskArns": page, "nextToken": token}


def describe_tasks(query: dict) -> dict:
    assert 1 <= len(query["tasks"]) <= 100
    assert query["include"] == ["TAGS"]
    tasks = CLUSTERS[query["cluster"].split("/")[-1]]
    return {"tasks": [tasks[int(arn.split("/")[-1])] for arn in query["tasks"]]}


ACTIONS = {"ListClusters": list_clusters, "ListTasks": list_tasks, "DescribeTasks": describe_tasks}


def verify_signature(request: Request) -> None:
    fields = dict(re.findall(r"(\w+)=([^,]+)", request.headers["Authorization"]))
    headers = {name: request.headers[name] for name in fields["SignedHeaders"].split(";")}
    assert {"host", "x-amz-date", "x-amz-target"} <= headers.keys()
    signed = AWSRequest("POST", request.url, headers, request.get_data())
    signed.context["timestamp"] = headers["x-amz-date"]
    signer = SigV4Auth(Credentials(KEY.id, KEY.secret), "ecs", REGION)
    text = signer.string_to_sign(signed, signer.canonical_request(signed))
    assert fields["Credential"] == signer.scope(signed)
    assert fields["Signature"] == signer.signature(text, signed)


@pytest.fixture(autouse=True)
def denied(cloud) -> set[str]:
    """Serves ECS, and returns the set of actions to deny."""
    denied = set()

    def respond(request: Request) -> Response:
        verify_signature(request)
        assert request.content_type == "application/x-amz-json-1.1"
        prefix, action = request.headers["X-Amz-Target"].split(".")
        assert prefix == MODEL.metadata["targetPrefix"]
        if action in denied:
            return json_response({"__type": "AccessDeniedException", "Message": "No."}, 400)
        operation, query = MODEL.operation_model(action), json.loads(request.get_data())
        validate_parameters(query, operation.input_shape)
        result = {key: value for key, value in ACTIONS[action](query).items() if value is not None}
        validate_parameters(result, operation.output_shape)
        return json_response(result)

    cloud.routes["POST /"] = respond
    return denied


def test_running_tasks_are_found_in_all_clusters_and_pages(agents):
    assert agents.discover(SERVERS).addresses == BOTH


def test_a_named_cluster_needs_no_permission_to_list_clusters(agents, denied):
    denied.add("ListClusters")
    assert agents.discover(f"{SERVERS} ecs_cluster=large").addresses == {FIRST}


def test_a_family_narrows_the_search(agents):
    assert agents.discover(f"{SERVERS} ecs_family=new").addresses == {SECOND}


def test_task_metadata_supplies_the_region(agents, cloud):
    cloud.routes["GET /v4/id/task"] = lambda _: json_response({"TaskARN": f"{ARN}:task/small/0"})
    attempt = agents.discover(ANYWHERE, ECS_CONTAINER_METADATA_URI_V4=f"{cloud.url}/v4/id")
    assert attempt.addresses == BOTH


@pytest.mark.parametrize("action", ACTIONS)
def test_a_missing_permission_is_named(agents, denied, action):
    denied.add(action)
    agents.discover(SERVERS).assert_failed_with(f"ecs:{action}")


def test_a_throttled_request_is_repeated(agents, cloud):
    cloud.fail("POST /", json_response({"__type": "ThrottlingException"}, 400), times=2)
    assert agents.discover(SERVERS).addresses == BOTH
