"""Sends the same requests through a Consul agent to Consul's server and to Tribune's."""

import base64
import json
import re
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import pytest
from fleet import Fleet
from node import Node

from harness import Response, eventually, fetch

# A request, and perhaps a body. `SESSION` and `QUERY` stand for the id that was created last.
Step = str | tuple[str, Any]

UNKNOWN_ID = "11111111-2222-3333-4444-555555555555"
UUID = re.compile(r"[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}")


def register(node: str, address: str, status: str, **service: Any) -> Step:
    check = {"CheckID": "check", "Name": "check", "Status": status, "ServiceID": service["Service"]}
    check["Definition"] = {"HTTP": "http://web", "Interval": "10s", "Header": {"A": ["b"]}}
    meta = {"origin": "test", "rack": node}
    body = {"Node": node, "Address": address, "NodeMeta": meta, "Service": service, "Check": check}
    return "PUT /v1/catalog/register", body


def kv(verb: str, key: str, **fields: Any) -> Any:
    return {"KV": {"Verb": verb, "Key": key, **fields}}


def coordinate(node: str, position: float) -> Step:
    point = {"Vec": [position] + [0] * 7, "Error": 1, "Adjustment": 0, "Height": 0.001}
    return "PUT /v1/coordinate/update", {"Node": node, "Coord": point}


PROXY = {
    "DestinationServiceName": "web",
    "Config": {"protocol": "http", "limit": 5, "nested": {"ratio": 0.5}},
    "Upstreams": [{"DestinationName": "db", "LocalBindPort": 9}],
}
REGISTRATIONS = [
    register("a", "127.0.200.1", "passing", Service="web", Port=80, Tags=["v1", "blue"]),
    register("b", "127.0.200.2", "warning", Service="web", Port=81, Meta={"version": "2"}),
    register("c", "127.0.200.3", "critical", Service="web", Port=82, Address="127.0.200.9"),
    register("d", "127.0.200.4", "passing", Service="p", Port=1, Kind="connect-proxy", Proxy=PROXY),
]
VALUE = base64.b64encode(b"\xff\x00").decode()

SCENARIOS: dict[str, list[Step]] = {
    "catalog": [
        "GET /v1/catalog/datacenters",
        "GET /v1/catalog/nodes?node-meta=origin:test",
        "GET /v1/catalog/nodes?filter=Meta.rack==b",
        "GET /v1/catalog/nodes?filter=Nothing==b",
        "GET /v1/catalog/nodes?dc=other",
        "GET /v1/catalog/services?node-meta=rack:b",
        "GET /v1/catalog/service/web",
        "GET /v1/catalog/service/web?tag=v1&tag=blue&stale",
        "GET /v1/catalog/service/web?filter=ServicePort==81&cached",
        "GET /v1/catalog/service/none",
        "GET /v1/catalog/connect/web",
        "GET /v1/catalog/node/a",
        "GET /v1/catalog/node/none",
        "GET /v1/catalog/node-services/d",
        "GET /v1/catalog/node-services/a?filter=Port==1",
        "GET /v1/catalog/node-services/none",
        register("e", "127.0.200.5", "passing", Service="db"),
        ("PUT /v1/catalog/deregister", {"Node": "e", "CheckID": "check"}),
        "GET /v1/health/service/db",
        ("PUT /v1/catalog/deregister", {"Node": "e", "ServiceID": "db"}),
        "GET /v1/catalog/node/e",
        ("PUT /v1/catalog/deregister", {"Node": "e"}),
        "GET /v1/catalog/node/e",
        ("PUT /v1/catalog/register", {"Node": "e"}),
    ],
    "health": [
        "GET /v1/health/service/web",
        "GET /v1/health/service/web?passing&consistent",
        "GET /v1/health/service/web?tag=v1&cached",
        "GET /v1/health/service/web?node-meta=rack:c",
        "GET /v1/health/service/web?filter=Service.Meta.version==2",
        "GET /v1/health/service/none",
        "GET /v1/health/connect/web",
        "GET /v1/health/ingress/web",
        "GET /v1/health/node/a",
        "GET /v1/health/node/none",
        "GET /v1/health/checks/web?filter=Status!=passing",
        "GET /v1/health/state/warning",
        "GET /v1/health/state/any?node-meta=origin:test",
    ],
    "keys": [
        ("PUT /v1/kv/k/a?flags=18446744073709551615", b"\xff\x00"),
        ("PUT /v1/kv/k/%ff", b"not text"),
        "PUT /v1/kv/k/dir/empty?cas=0",
        "PUT /v1/kv/k/dir/empty?cas=0",
        "GET /v1/kv/k/a",
        "GET /v1/kv/k/%ff?raw",
        "GET /v1/kv/k/?recurse",
        "GET /v1/kv/k/?keys&separator=/",
        "GET /v1/kv/none",
        "GET /v1/kv/none?keys",
        "GET /v1/kv/none?recurse",
        "DELETE /v1/kv/k/a?cas=1",
        "DELETE /v1/kv/k/a",
        "DELETE /v1/kv/k/dir?recurse",
        "GET /v1/kv/k/?keys",
    ],
    "sessions": [
        ("PUT /v1/session/create", {"Node": "c", "Checks": ["check"], "NodeChecks": ["check"]}),
        ("PUT /v1/session/create", {"TTL": "1s"}),
        ("PUT /v1/session/create", {"Node": "a", "Checks": [], "LockDelay": "0s"}),
        "GET /v1/session/node/a",
        "PUT /v1/session/destroy/SESSION",
        ("PUT /v1/session/create", {"Name": "s", "TTL": "30s", "Behavior": "delete"}),
        "GET /v1/session/info/SESSION",
        "GET /v1/session/list",
        "PUT /v1/session/renew/SESSION",
        "PUT /v1/kv/lock?acquire=SESSION",
        f"PUT /v1/kv/lock?acquire={UNKNOWN_ID}",
        "PUT /v1/kv/lock?acquire=",
        "PUT /v1/kv/free?acquire=",
        "PUT /v1/kv/lock?release=SESSION",
        "PUT /v1/kv/lock?release=SESSION",
        "PUT /v1/kv/lock?acquire=SESSION",
        "GET /v1/kv/lock",
        "PUT /v1/session/destroy/SESSION",
        "GET /v1/kv/lock",
        "GET /v1/session/info/SESSION",
        "PUT /v1/session/renew/SESSION",
    ],
    "transactions": [
        ("PUT /v1/txn", [kv("set", "t/a", Value=VALUE, Flags=7), kv("get", "t/a")]),
        ("PUT /v1/txn", [kv("get-tree", "t/"), kv("check-not-exists", "t/b")]),
        ("PUT /v1/txn", [kv("set", "t/b"), kv("cas", "t/a", Index=1)]),
        ("PUT /v1/txn", [kv("get", "t/b")]),
        ("PUT /v1/txn", [kv("delete-tree", "t/")]),
        (
            "PUT /v1/txn",
            [
                {"Node": {"Verb": "set", "Node": {"Node": "t", "Address": "127.0.200.6"}}},
                {"Service": {"Verb": "set", "Node": "t", "Service": {"ID": "t", "Service": "t"}}},
                {"Check": {"Verb": "set", "Check": {"Node": "t", "CheckID": "t", "Name": "t"}}},
                {"Node": {"Verb": "delete", "Node": {"Node": "t"}}},
            ],
        ),
    ],
    "queries": [
        ("POST /v1/query", {"Name": "q", "Service": {"Service": "web", "OnlyPassing": True}}),
        "GET /v1/query/q/execute",
        "GET /v1/query/q/execute?connect=true&limit=1&near=_ip",
        ("PUT /v1/query/QUERY", {"Name": "q", "Service": {"Service": "web", "Tags": ["none"]}}),
        "GET /v1/query/QUERY",
        "GET /v1/query",
        "GET /v1/query/q/explain",
        "GET /v1/query/q/execute",
        "DELETE /v1/query/QUERY",
        "GET /v1/query/QUERY",
        "GET /v1/query/q/execute",
    ],
    "others": [
        "GET /v1/status/leader",
        "GET /v1/status/peers",
        "GET /v1/coordinate/node/none",
        ("PUT /v1/event/fire/deploy", b"1"),
    ],
}

# The default token of the agents cannot write, and cannot read keys or sessions.
WITHOUT_PERMISSION: list[Step] = [
    register("a", "127.0.200.1", "passing", Service="web"),
    ("PUT /v1/catalog/deregister", {"Node": "a"}),
    "PUT /v1/kv/a",
    "GET /v1/kv/a",
    "GET /v1/kv/?keys",
    ("PUT /v1/txn", [kv("set", "a")]),
    "PUT /v1/session/create",
    ("POST /v1/query", {"Name": "denied", "Service": {"Service": "web"}}),
    "PUT /v1/event/fire/deploy",
    coordinate("a", 1),
]


@pytest.fixture(scope="module")
def fleets(consul_fleet: Fleet, tribune_fleet: Fleet) -> tuple[Fleet, Fleet]:
    for fleet in (consul_fleet, tribune_fleet):
        assert {status for _, status, _ in run(fleet, REGISTRATIONS, fleet.token)} == {200}
    return consul_fleet, tribune_fleet


def send(agent: Node, request: str, token: str, body: Any = None) -> Response:
    method, path = request.split()
    data = body if body is None or isinstance(body, bytes) else json.dumps(body).encode()
    headers = {"X-Consul-Token": token}
    return fetch(8500, path, host=agent.host, method=method, headers=headers, body=data)


def run(fleet: Fleet, steps: list[Step], token: str) -> list[tuple[str, int, Any]]:
    """Returns each request with its status and its body. The texts of errors may differ."""
    ids: dict[str, str] = {}
    results = []
    for step in steps:
        request, body = (step, None) if isinstance(step, str) else step
        with_ids = re.sub("SESSION|QUERY", lambda name: ids[name[0]], request)
        response = send(fleet.clients[0], with_ids, token, body)
        text = UUID.sub("UUID", response.text).replace(fleet.servers[0].host, "SERVER")
        is_json = response.headers.get_content_type() == "application/json" and text
        if request in ("PUT /v1/session/create", "POST /v1/query") and is_json:
            ids["QUERY" if "query" in request else "SESSION"] = response.json()["ID"]
        shown = json.loads(text, object_hook=comparable) if is_json else text
        results.append((request, response.status, shown if response.status < 400 else None))
    return results


def dig(fleet: Fleet, question: str) -> list[str]:
    server = (f"@{fleet.clients[0].host}", "-p", "8600")
    answer = fleet.sandbox.run("dig", "+short", *server, *question.split())
    return sorted(answer.stdout.splitlines())


def comparable(fields: dict[str, Any]) -> dict[str, Any]:
    """Leaves out indexes, and the virtual addresses that Consul has had since 1.11."""
    kept: dict[str, Any] = {}
    for name, value in fields.items():
        is_empty_address_map = name.endswith("TaggedAddresses") and not value
        if name not in ("CreateIndex", "ModifyIndex", "Index", "consul-virtual"):
            kept |= {} if is_empty_address_map else {name: value}
    return kept


@pytest.mark.parametrize("scenario", SCENARIOS)
def test_responses_are_those_of_consul(fleets: tuple[Fleet, Fleet], scenario: str) -> None:
    expected, found = (run(fleet, SCENARIOS[scenario], fleet.token) for fleet in fleets)
    pairs = zip(expected, found, strict=True)
    differences = [f"Consul:  {old}\nTribune: {new}" for old, new in pairs if old != new]
    assert not differences, "\n".join(differences)


@pytest.mark.parametrize("token", ["", UNKNOWN_ID])
def test_requests_are_denied_as_by_consul(fleets: tuple[Fleet, Fleet], token: str) -> None:
    expected, found = (run(fleet, WITHOUT_PERMISSION, token) for fleet in fleets)
    assert found == expected


@pytest.mark.parametrize(
    "question",
    [
        "web.service.consul A",
        "v1.web.service.consul SRV",
        "_web._blue.service.consul SRV",
        "web.connect.consul SRV",
        "none.service.consul A",
        "a.node.consul A",
        "a.node.consul TXT",
        "2.200.0.127.in-addr.arpa PTR",
        "9.200.0.127.in-addr.arpa PTR",
        "consul NS",
    ],
)
def test_dns_answers_are_those_of_consul(fleets: tuple[Fleet, Fleet], question: str) -> None:
    expected, found = (dig(fleet, question) for fleet in fleets)
    assert found == expected
    assert bool(found) != question.startswith("none")


def test_dns_runs_a_prepared_query(fleets: tuple[Fleet, Fleet]) -> None:
    for fleet in fleets:
        agent = fleet.clients[0]
        query = {"Name": "dns", "Service": {"Service": "web", "OnlyPassing": True}}
        created = agent.api.request("POST", "/v1/query", query)
        assert dig(fleet, "dns.query.consul A") == ["127.0.200.1"]
        agent.api.delete(f"/v1/query/{created['ID']}")


def test_instances_are_sorted_by_distance(fleets: tuple[Fleet, Fleet]) -> None:
    _, fleet = fleets
    run(fleet, [coordinate("a", 0.1), coordinate("b", 0.2), coordinate("c", 0.3)], fleet.token)
    api = fleet.clients[0].api
    eventually(lambda: len(api.get("/v1/coordinate/nodes")) >= 3, "the coordinates")
    eventually(lambda: api.get("/v1/coordinate/node/c"), "the last coordinate")
    nearest_first = api.get("/v1/catalog/service/web?near=c")
    assert [instance["Node"] for instance in nearest_first] == ["c", "b", "a"]
    assert api.get("/v1/coordinate/datacenters")[0]["Datacenter"] == "dc1"


def test_a_watch_waits_for_the_next_change(tribune_fleet: Fleet) -> None:
    agent, token = tribune_fleet.clients[0], tribune_fleet.token
    agent.api.put("/v1/kv/watched", b"1")
    index = send(agent, "GET /v1/kv/watched", token).headers["X-Consul-Index"]
    unchanged = send(agent, f"GET /v1/kv/watched?index={index}&wait=50ms", token)
    assert unchanged.headers["X-Consul-Index"] == index
    with ThreadPoolExecutor() as threads:
        watch = threads.submit(send, agent, f"GET /v1/kv/watched?raw&index={index}", token)
        agent.api.put("/v1/kv/watched", b"2")
        assert watch.result().text == "2"
        assert int(watch.result().headers["X-Consul-Index"]) > int(index)


AGENT_SERVICES = [
    {"Name": "bare"},
    {"Name": "empty", "Tags": [], "Meta": {}, "TaggedAddresses": {}},
    {"Name": "native", "Port": 1, "Connect": {"Native": True}, "Weights": {"Passing": 3}},
    {"Name": "gateway", "Kind": "ingress-gateway", "Proxy": {"Config": {}, "Upstreams": []}},
    {
        "Name": "full",
        "Port": 2,
        "Address": "127.0.200.7",
        "Tags": ["v1"],
        "Meta": {"version": "1"},
        "Check": {"TTL": "1h", "Status": "passing", "Notes": "note"},
        "Connect": {"SidecarService": {"Proxy": {**PROXY, "DestinationServiceName": "full"}}},
    },
]


def test_a_full_sync_registers_only_what_is_missing(tribune_fleet: Fleet) -> None:
    agent = tribune_fleet.clients[1]
    for service in [*AGENT_SERVICES, {"Name": "missing"}]:
        agent.api.put("/v1/agent/service/register", service)

    def registered() -> set[str]:
        return set(agent.api.get(f"/v1/catalog/node/{agent.name}")["Services"])

    eventually(lambda: registered() == set(agent.api.get("/v1/agent/services")), "the services")
    start = len(agent.process.log())
    # A new token starts a full sync.
    agent.api.put("/v1/catalog/deregister", {"Node": agent.name, "ServiceID": "missing"})
    agent.api.put("/v1/agent/token/agent", {"Token": tribune_fleet.token})
    eventually(lambda: "missing" in registered(), "a full sync")
    # This waits until that sync has ended.
    agent.api.put("/v1/agent/service/register", {"Name": "last"})
    eventually(lambda: "service=last" in agent.process.log(), "the last service")
    synced = re.findall(
        r"Synced (?:service: service=|check: check=)(\S+)", agent.process.log()[start:]
    )
    assert set(synced) == {"missing", "last"}
    assert "Synced node info" not in agent.process.log()[start:]
