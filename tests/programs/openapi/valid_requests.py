"""Describes a request that should succeed, for each operation.

By default, a request has the example body from the document, and its required parameters get their
values from `PARAMETERS`. `special_requests` has the operations that need something else.
"""

from dataclasses import dataclass, field
from typing import Any

from sample_data import GOSSIP_KEY, SampleIds, auth_method

from harness import Api, fetch

PARAMETERS = {
    "access": "read",
    "by": "source",
    "datacenter": "dc1",
    "destination": "billing",
    "enable": "false",
    "file": "index.html",
    "gateway": "gateway",
    "id": "billing",
    "key": "app/mode",
    "kind": "service-defaults",
    "name": "billing",
    "node": "node1",
    "path": "query",
    "peer": "other",
    "prefix": "app/",
    "profile": "heap",
    "resource": "key",
    "service": "billing",
    "service-id": "billing",
    "source": "orders",
    "state": "any",
    "url": "http://127.0.0.1/",
}

NEW_GOSSIP_KEY = "ZmVkY2JhOTg3NjU0MzIxMGZlZGNiYTk4NzY1NDMyMTA="


@dataclass(frozen=True)
class Request:
    """`parameters` are for the path or the query. `status` is the expected one."""

    parameters: dict[str, str] = field(default_factory=dict)
    body: Any = None
    status: int = 200


def special_requests(api: Api, ids: SampleIds) -> dict[str, list[Request]]:
    return _data(api, ids) | _agent() | _access_control(api, ids) | _refused()


def _data(api: Api, ids: SampleIds) -> dict[str, list[Request]]:
    archive = fetch(api.port, "/v1/snapshot", headers={"X-Consul-Token": api.token}).body
    restore = [Request({"report": "true"}, archive)]
    push = [Request(body=[{"Key": "app/colour", "Value": "Ymx1ZQ=="}])]
    session = [Request({"id": ids.session})]
    query = [Request({"id": ids.query})]
    intention = [Request({"id": ids.intention})]
    forms = ["recurse", "keys", "raw", "history", "diff", "applied"]
    failing_transaction = [{"KV": {"Verb": "get", "Key": "nosuch"}}]
    return {
        "GET /v1/kv/{key}": [Request(), *(Request({form: ""}) for form in forms)],
        "PUT /v1/kv/{key}": [Request(body=b"new")],
        "PUT /v1/dry-run/kv/{key}": [Request(body=b"newer")],
        "PUT /v1/kv-limits/{prefix}": [Request({"history": "10"})],
        "PUT /v1/kv-push/{prefix}": push,
        "PUT /v1/dry-run/kv-push/{prefix}": push,
        "PUT /v1/txn": [Request(), Request(body=failing_transaction, status=409)],
        "GET /v1/session/info/{id}": session,
        "PUT /v1/session/renew/{id}": session,
        "PUT /v1/session/destroy/{id}": session,
        "GET /v1/query/{id}": query,
        "PUT /v1/query/{id}": query,
        "DELETE /v1/query/{id}": query,
        "GET /v1/connect/intentions/{id}": intention,
        "PUT /v1/connect/intentions/{id}": intention,
        "DELETE /v1/connect/intentions/{id}": intention,
        "GET /v1/connect/ca/roots": [Request(), Request({"pem": "true"})],
        "PUT /v1/dry-run/config": [Request(body={"Kind": "service-defaults", "Name": "spare"})],
        "GET /v1/internal/ui/service-topology/{service}": [Request({"kind": ""})],
        "PUT /v1/snapshot": restore,
        "PUT /v1/snapshot/acl": restore,
        "PUT /v1/snapshot/keys": restore,
        "PUT /v1/dry-run/snapshot": restore,
    }


def _agent() -> dict[str, list[Request]]:
    check = [Request({"id": "disk"})]
    return {
        "GET /v1/agent/metrics": [Request(), Request({"format": "prometheus"})],
        "GET /v1/agent/health/service/id/{id}": [
            Request(),
            Request({"id": "failing"}, status=503),
            Request({"id": "nosuch"}, status=404),
        ],
        "GET /v1/agent/why/service/{service}": [Request(), Request({"service": "failing"})],
        "PUT /v1/agent/check/pass/{id}": check,
        "PUT /v1/agent/check/warn/{id}": check,
        "PUT /v1/agent/check/fail/{id}": check,
        "PUT /v1/agent/check/update/{id}": check,
        "PUT /v1/agent/check/deregister/{id}": check,
        "PUT /v1/agent/token/{kind}": [Request({"kind": "dns"}, {"Token": ""})],
        "PUT /v1/agent/sync": [Request(body={"Name": "files", "Prefix": "app/"})],
        "PUT /v1/agent/load-balancers/report": [Request(body={"Reporter": {"ID": "lb1"}})],
        "PUT /v1/agent/load-balancers/answer/{id}": [Request(body={})],
        "PUT /v1/status/mute": [Request({"id": "service-failing/billing"})],
        "PUT /v1/agent/connect/report": [Request(body={"Listening": "billing-sidecar-proxy"})],
        "PUT /v1/node/deregister/{node}": [Request({"service-id": "spare"})],
        "GET /v1/operator/feature/{name}": [Request({"name": "consul-ai"})],
        "PUT /v1/operator/feature/{name}": [Request({"name": "consul-ai"})],
        "PUT /v1/operator/copies": [Request(body={"Keep": "source"})],
        "POST /v1/operator/keyring": [Request(body={"Key": NEW_GOSSIP_KEY})],
        "PUT /v1/operator/keyring": [Request(body={"Key": GOSSIP_KEY})],
        "DELETE /v1/operator/keyring": [Request(body={"Key": NEW_GOSSIP_KEY})],
        "PUT /v1/operator/mode": [Request(body={"Mode": "serving"})],
    }


def _access_control(api: Api, ids: SampleIds) -> dict[str, list[Request]]:
    template = [Request({"name": "builtin/service"})]
    requests = {
        "PUT /v1/acl/auth-method": [Request(body=auth_method(api, "deploy"))],
        "PUT /v1/acl/token/{id}/clone": [Request({"id": ids.token})],
        "GET /v1/acl/templated-policy/name/{name}": template,
        "POST /v1/acl/templated-policy/preview/{name}": template,
    }
    rule = {"AuthMethod": "ci", "BindType": "service", "BindName": "orders"}
    for path, parameters, update in [
        ("/v1/acl/token/{id}", {"id": ids.token}, {"Description": "changed"}),
        ("/v1/acl/policy/{id}", {"id": ids.policy}, {"Name": "changed"}),
        ("/v1/acl/role/{id}", {"id": ids.role}, {"Name": "changed"}),
        ("/v1/acl/binding-rule/{id}", {"id": ids.binding_rule}, rule),
        ("/v1/acl/auth-method/{name}", {"name": "ci"}, auth_method(api, "ci")),
    ]:
        requests[f"GET {path}"] = [Request(parameters)]
        requests[f"PUT {path}"] = [Request(parameters, update)]
        requests[f"DELETE {path}"] = [Request(parameters)]
    return requests


def _refused() -> dict[str, list[Request]]:
    """Returns the requests that this agent must refuse, so that only the refusal is checked."""
    unknown_method = {"AuthMethod": "nosuch"}
    return {
        # Tribune does not have these features.
        "POST /v1/peering/token": [Request(status=501)],
        "POST /v1/peering/establish": [Request(status=501)],
        "GET /v1/peering/{name}": [Request(status=501)],
        "DELETE /v1/peering/{name}": [Request(status=501)],
        "GET /v1/peerings": [Request(status=501)],
        "GET /v1/internal/federation-states": [Request(status=501)],
        "GET /v1/internal/federation-states/mesh-gateways": [Request(status=501)],
        "GET /v1/internal/federation-state/{datacenter}": [Request(status=501)],
        "GET /v1/internal/ui/metrics-proxy/{path}": [Request(status=404)],
        "GET /v1/operator/utilization": [Request(status=404)],
        # These need an identity provider, or a cluster without tokens.
        "PUT /v1/acl/bootstrap": [Request(status=403)],
        "POST /v1/acl/login": [Request(body=unknown_method, status=403)],
        "POST /v1/acl/logout": [Request(status=403)],
        "POST /v1/acl/oidc/auth-url": [Request(body=unknown_method, status=403)],
        "POST /v1/acl/oidc/callback": [Request(body=unknown_method, status=403)],
        # These need a second server, a second datacenter, or a rollout to several nodes.
        "POST /v1/operator/raft/transfer-leader": [Request(status=500)],
        "PUT /v1/operator/raft/transfer-leader": [Request(status=500)],
        "DELETE /v1/operator/raft/peer": [Request(status=400)],
        "DELETE /v1/operator/datacenter/{name}": [Request(status=400)],
        "PUT /v1/operator/promote/{name}": [Request(status=400)],
        "PUT /v1/dry-run/operator/promote/{name}": [Request(status=400)],
        "DELETE /v1/kv-push/{prefix}": [Request(status=400)],
    }
