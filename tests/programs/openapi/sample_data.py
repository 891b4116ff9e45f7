"""Starts an agent with access control, the mesh, and one object of each kind."""

from dataclasses import dataclass
from typing import Any

from harness import Agent, Api, Sandbox, acl_agent, eventually

GOSSIP_KEY = "MDEyMzQ1Njc4OWFiY2RlZjAxMjM0NTY3ODlhYmNkZWY="


@dataclass(frozen=True)
class SampleIds:
    """The ids that the agent has chosen."""

    session: str
    query: str
    intention: str
    token: str
    policy: str
    role: str
    binding_rule: str


def start_agent(sandbox: Sandbox) -> Agent:
    # Many generated paths have unprintable characters. The filter would refuse them with an empty
    # response, before any endpoint sees them.
    no_filter = "-hcl=disable_http_unprintable_char_filter = true"
    return acl_agent(sandbox, f"-encrypt={GOSSIP_KEY}", no_filter)


def auth_method(api: Api, name: str) -> dict[str, Any]:
    """Returns an auth method with a fixed key, which the agent need not fetch from anywhere."""
    certificate = api.get("/v1/connect/ca/roots")["Roots"][0]["RootCert"]
    return {"Name": name, "Type": "jwt", "Config": {"JWTValidationPubKeys": [certificate]}}


def populate(api: Api) -> SampleIds:
    _add_services(api)
    api.put("/v1/kv/app/mode", b"off")
    api.put("/v1/kv/app/mode", b"on")
    api.put("/v1/kv/app/empty", b"")
    api.put("/v1/kv-limits/app/?history=5")
    api.put("/v1/agent/sync", {"Name": "files", "Prefix": "app/"})
    api.put("/v1/event/fire/deploy", b"v2")
    api.put("/v1/acl/auth-method", auth_method(api, "ci"))
    resource = {"data": {"services": ["billing"], "consumers": [{"peer": "other"}]}}
    api.put("/api/multicluster/v2/exportedservices/billing", resource)

    session = api.put("/v1/session/create", {"TTL": "1h"})
    api.put(f"/v1/kv/app/lock?acquire={session['ID']}", b"held")
    query = {"Name": "billing", "Service": {"Service": "billing"}}
    intention = {"SourceName": "orders", "DestinationName": "postgres", "Action": "allow"}
    rule = {"AuthMethod": "ci", "BindType": "service", "BindName": "billing"}
    policy = api.put("/v1/acl/policy", {"Name": "billing", "Rules": 'operator = "read"'})
    role = api.put("/v1/acl/role", {"Name": "billing", "Policies": [{"ID": policy["ID"]}]})
    return SampleIds(
        session=session["ID"],
        query=api.request("POST", "/v1/query", query)["ID"],
        intention=api.request("POST", "/v1/connect/intentions", intention)["ID"],
        token=api.create_token(service="billing")["AccessorID"],
        policy=policy["ID"],
        role=role["ID"],
        binding_rule=api.put("/v1/acl/binding-rule", rule)["ID"],
    )


def _add_services(api: Api) -> None:
    """Registers services. All checks have a TTL, so the agent connects to nothing."""
    passing = {"TTL": "1h", "Status": "passing"}
    upstream = {"DestinationName": "postgres", "LocalBindPort": 9191}
    sidecar = {"Check": passing, "Proxy": {"Upstreams": [upstream]}}
    api.register(
        "billing",
        8080,
        Tags=["primary"],
        Meta={"version": "2"},
        Check=passing,
        Connect={"SidecarService": sidecar},
    )
    api.register("failing", 8081, Check={"TTL": "1h"})
    api.register("spare", 8082)
    api.register("gateway", 8443, Kind="terminating-gateway")
    api.put("/v1/agent/check/register", {"Name": "disk", **passing})

    database = {"Service": "postgres", "Port": 5432}
    api.put("/v1/catalog/register", {"Node": "db1", "Address": "127.0.0.9", "Service": database})
    coordinate = {"Vec": [0] * 8, "Error": 1.5, "Height": 0.001}
    api.put("/v1/coordinate/update", {"Node": "node1", "Coord": coordinate})
    api.write_entry("service-defaults", "billing", Protocol="http")
    api.write_entry("terminating-gateway", "gateway", Services=[{"Name": "postgres"}])
    api.put("/v1/connect/intentions/exact?source=orders&destination=billing", {"Action": "allow"})
    eventually(lambda: api.get("/v1/health/connect/billing"), "the sidecar to be in the catalog")
    eventually(lambda: api.get("/v1/coordinate/nodes"), "the coordinate to be stored")
