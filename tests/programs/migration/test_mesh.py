"""The service mesh with Consul's agents and Tribune's servers, and its way there and back."""

import itertools
import json
import re
import ssl
from collections.abc import Iterator
from contextlib import suppress
from dataclasses import replace
from typing import Any

import pytest
from fleet import Fleet, wait_until_registered
from node import Node, Program

from harness import ApiError, Instance, Sandbox, eventually, fetch, free_port

CENTRAL_DEFAULTS = {"enable_central_service_config": True}
SUBSETS = {"v1": {"Filter": "Service.Meta.v == 1"}, "v2": {"OnlyPassing": True}}
ENTRIES: list[tuple[str, str, dict[str, Any]]] = [
    ("proxy-defaults", "global", {"Config": {"n": [5, 0.5]}, "MeshGateway": {"Mode": "local"}}),
    ("service-defaults", "shop", {"Protocol": "http", "Meta": {"team": "a"}}),
    ("service-resolver", "shop", {"ConnectTimeout": "3s", "Subsets": SUBSETS}),
    (
        "service-splitter",
        "shop",
        {"Splits": [{"Weight": 33.33, "ServiceSubset": "v1"}, {"Weight": 66.67}]},
    ),
    (
        "service-router",
        "shop",
        {
            "Routes": [
                {
                    "Match": {"HTTP": {"PathPrefix": "/a"}},
                    "Destination": {"ServiceSubset": "v2", "RequestTimeout": "2s"},
                }
            ]
        },
    ),
    (
        "ingress-gateway",
        "in",
        {
            "TLS": {"Enabled": True},
            "Listeners": [
                {
                    "Port": 99,
                    "Protocol": "http",
                    "Services": [{"Name": "shop", "Hosts": ["shop.example:99"]}],
                }
            ],
        },
    ),
    ("terminating-gateway", "out", {"Services": [{"Name": "bank", "CAFile": "/a", "SNI": "b"}]}),
]
BY_PATH = [{"Action": "allow", "HTTP": {"PathExact": "/public"}}]


@pytest.fixture(scope="module")
def mesh(sandbox: Sandbox) -> Iterator[Fleet]:
    """A Tribune server and two Consul agents. The second has its certificate by `auto_encrypt`."""
    fleet = Fleet(sandbox)
    fleet.start_servers(Program.TRIBUNE, 1)
    fleet.start_clients(2, CENTRAL_DEFAULTS)
    yield fleet


@pytest.fixture(scope="module")
def control(sandbox: Sandbox) -> Node:
    """A Consul server with the same entries."""
    server = lone_server(sandbox, Program.CONSUL)
    write_entries(server)
    return server


def test_an_agent_shows_what_it_shows_with_consuls_servers(mesh: Fleet, control: Node) -> None:
    agent = mesh.clients[0]
    write_entries(agent)
    upstreams = [{"DestinationName": "shop", "LocalBindPort": 9}]
    for node in (agent, control):
        node.api.register(
            "till", 1, Connect={"SidecarService": {"Proxy": {"Upstreams": upstreams}}}
        )
        for kind, name in (("ingress", "in"), ("terminating", "out"), ("mesh", "between")):
            node.api.register(name, 7, Kind=f"{kind}-gateway")
        intention = {"SourceName": "till", "DestinationName": "shop", "Meta": {"a": "b"}}
        node.api.request("POST", "/v1/connect/intentions", {**intention, "Action": "allow"})
    paths = [f"config/{kind}/{name}" for kind, name, _ in ENTRIES]
    paths += [f"config/{kind}" for kind, _, _ in ENTRIES]
    paths += [
        "discovery-chain/shop",
        "catalog/gateway-services/in",
        "catalog/gateway-services/out",
        "catalog/gateway-services/between",
        "internal/ui/gateway-services-nodes/in",
        "connect/intentions?filter=SourceName==till",
        "connect/intentions/match?by=destination&name=shop&name=other",
        "connect/intentions/match?by=source&name=till",
        "connect/intentions/check?source=till&destination=shop",
    ]
    for path in paths:
        assert comparable(agent, path) == comparable(control, path), path
    proxy = "/v1/agent/service/till-sidecar-proxy"
    assert agent.api.get(proxy)["Proxy"] == control.api.get(proxy)["Proxy"]
    assert "rpc error" not in agent.process.log().split("Synced node info", 1)[1]
    agent.api.delete_entry("service-router", "shop")
    assert agent.api.status("/v1/config/service-router/shop") == 404


def test_sidecars_follow_intentions_and_a_new_root(mesh: Fleet) -> None:
    first, second = mesh.clients
    start_sidecar(second, "db")
    port = start_sidecar(first, "web", upstream="db")
    assert not is_served(port, "db")
    first.run("intention", "create", "web", "db")
    eventually(lambda: is_served(port, "db"), "the intention to allow calls")
    first.run("intention", "create", "-replace", "-deny", "web", "db")
    eventually(lambda: not is_served(port, "db"), "the intention to deny calls")
    first.run("intention", "delete", "web", "db")
    first.run("intention", "create", "*", "db")
    eventually(lambda: is_served(port, "db"), "the wildcard to allow calls")

    old_root = first.api.get("/v1/connect/ca/roots")["ActiveRootID"]
    first.api.put("/v1/connect/ca/configuration", new_key_settings(mesh.sandbox))
    roots = "/v1/agent/connect/ca/roots"
    eventually(lambda: first.api.get(roots)["ActiveRootID"] != old_root, "the new root")
    # The agents renew their leaves at random moments, so this one is likely newer than that of db.
    new_port = start_sidecar(first, "jobs", upstream="db")
    eventually(lambda: is_served(new_port, "db"), "calls with a leaf of the new root")
    assert is_served(port, "db")


def test_an_old_agent_denies_what_it_cannot_check(mesh: Fleet) -> None:
    server, agent = mesh.servers[0], mesh.clients[0]
    server.api.write_entry("service-defaults", "admin", Protocol="http")
    sources: list[dict[str, Any]] = [
        {"Name": "by-path", "Permissions": BY_PATH},
        {"Name": "of-peer", "Action": "allow", "Peer": "east"},
        {"Name": "plain", "Action": "allow"},
    ]
    server.api.write_entry("service-intentions", "admin", Sources=sources)
    names = [str(source["Name"]) for source in sources]
    assert [is_authorized(agent, name, "admin") for name in names] == [False, False, True]
    listed = agent.api.get("/v1/connect/intentions?filter=DestinationName==admin")
    assert [intention["SourceName"] for intention in listed] == names
    everyone = {"Name": "*", "Action": "allow"}
    server.api.write_entry("service-intentions", "admin", Sources=[*sources, everyone])
    eventually(lambda: is_authorized(agent, "other", "admin"), "the wildcard to allow calls")
    assert not is_authorized(agent, "by-path", "admin")
    with pytest.raises(ApiError, match="invalid config entry kind"):
        agent.api.get("/v1/config/service-intentions")
    assert agent.api.get("/v1/config/service-defaults/admin")["Protocol"] == "http"


def test_sidecars_of_both_programs_call_each_other(mesh: Fleet) -> None:
    old, new = mesh.clients[0], mesh.new_node(Program.TRIBUNE, "replaced")
    config = json.loads((old.config_dir / "agent.json").read_text())
    config |= {"node_name": new.name, "bind_addr": new.host, "client_addr": new.host}
    config |= {"data_dir": str(new.data_dir), "gossip_label": ""}
    config["acl"]["tokens"]["agent"] = mesh.token
    new.configure("agent.json", config)
    new.start()
    wait_until_registered(new)
    for source, destination in (("of-consul", "of-tribune"), ("of-tribune", "of-consul")):
        old.run("intention", "create", source, destination)
    to_tribune = start_sidecar(old, "of-consul", upstream="of-tribune")
    to_consul = start_sidecar(new, "of-tribune", upstream="of-consul")
    eventually(lambda: is_served(to_tribune, "of-tribune"), "a call to Tribune's sidecar")
    eventually(lambda: is_served(to_consul, "of-consul"), "a call to Consul's sidecar")


def test_the_mesh_survives_the_way_there_and_back(sandbox: Sandbox, control: Node) -> None:
    tribune = lone_server(sandbox, Program.TRIBUNE)
    leaves = [leaf(control, "before")]
    control.run("snapshot", "save", "there.snap")
    tribune.run("snapshot", "restore", "there.snap")
    assert trust(tribune) == trust(control)
    leaves.append(leaf(tribune, "moved"))
    # After two rotations, a leaf needs two cross-signed certificates to reach the first root.
    for service in ("rotated", "rotated-again"):
        tribune.run("operator", "certificates", "-rotate")
        leaves.append(leaf(tribune, service))
    sources = [{"Name": "a", "Action": "allow"}, {"Name": "b", "Permissions": BY_PATH}]
    tribune.api.write_entry("service-defaults", "new", Protocol="http", MaxInboundConnections=9)
    tribune.api.write_entry("service-intentions", "new", Sources=sources)
    tribune.api.put("/v1/config", {"Kind": "mesh", "Meta": {"since": "1.10"}})

    saved = tribune.run("snapshot", "save", "-format=consul", "-consul-version=1.8.7", "back.snap")
    for loss in ('"mesh" is left out', "loses MaxInboundConnections", "b => new denies all calls"):
        assert loss in saved.stderr
    consul = lone_server(sandbox, Program.CONSUL)
    consul.run("snapshot", "restore", "back.snap")
    eventually(lambda: trust(consul) == trust(tribune), "Consul to have the same roots")
    for kind, name, _ in ENTRIES:
        path = f"config/{kind}/{name}"
        assert comparable(consul, path) == comparable(control, path)
    assert consul.api.get("/v1/catalog/gateway-services/out")[0]["Service"]["Name"] == "bank"
    assert [is_authorized(consul, name, "new") for name in "ab"] == [True, False]
    consul.run("intention", "delete", "a", "new")
    leaves.append(leaf(consul, "back"))
    assert trust(consul) == trust(tribune)
    serials = [int(issued["SerialNumber"].replace(":", ""), 16) for issued in leaves]
    assert serials[-1] > serials[0]
    assert len(set(serials)) == len(leaves)
    # A proxy may know all roots, or only the first.
    for node, (caller, callee) in itertools.product(
        (consul, control), itertools.permutations(leaves, 2)
    ):
        roots = "".join(root["RootCert"] for root in node.api.get("/v1/connect/ca/roots")["Roots"])
        shake_hands(sandbox, roots, caller, callee)

    # After a second move, Tribune still manages the root.
    consul.run("snapshot", "save", "again.snap")
    tribune.run("snapshot", "restore", "again.snap")
    assert trust(tribune) == trust(consul)
    assert "PrivateKey" not in tribune.api.get("/v1/connect/ca/configuration")["Config"]
    tribune.run("operator", "certificates", "-rotate")


def lone_server(sandbox: Sandbox, program: Program) -> Node:
    fleet = Fleet(sandbox, is_secure=False)
    fleet.start_servers(program, 1, CENTRAL_DEFAULTS)
    return fleet.servers[0]


def write_entries(node: Node) -> None:
    for kind, name, fields in ENTRIES:
        node.api.write_entry(kind, name, **fields)


def comparable(node: Node, path: str) -> Any:
    """Returns a response without indexes, times, ids and the partition in the names of targets."""
    text = json.dumps(node.api.get(f"/v1/{path}"))
    text = re.sub(r"[0-9a-f-]{36}", "ID", text).replace(".default.default", ".default")
    varying = {"CreateIndex", "ModifyIndex", "CreatedAt", "UpdatedAt", "Hash"}
    return json.loads(
        text, object_hook=lambda fields: {k: v for k, v in fields.items() if k not in varying}
    )


def start_sidecar(node: Node, service: str, upstream: str = "") -> int:
    """Starts a service with the proxy of the node's program. Returns the upstream's local port."""
    token = node.api.create_token(service=service)["SecretID"]
    port, local_port = free_port(), free_port()
    upstreams = [{"DestinationName": upstream, "LocalBindPort": local_port}] if upstream else []
    check = {"TTL": "1h", "Status": "passing"}
    sidecar = {"Port": port, "Check": check, "Proxy": {"Upstreams": upstreams}}
    api = replace(node.api, token=token)
    api.register(service, Instance(node, service).port, Connect={"SidecarService": sidecar})
    command = (node.program.path, "connect", "proxy", f"-sidecar-for={service}")
    env = {**node.env, "CONSUL_HTTP_TOKEN": token}
    proxy = node.sandbox.start(f"{service}-sidecar", *command, env=env)
    proxy.wait_for_ports(port, *([local_port] if upstream else []))
    eventually(lambda: node.api.get(f"/v1/health/connect/{service}?passing"), "the registration")
    return local_port


def is_served(port: int, service: str) -> bool:
    try:
        return fetch(port).text == service
    except OSError:
        return False


def is_authorized(node: Node, source: str, destination: str) -> bool:
    uri = f"spiffe://{trust(node)[0]}/ns/default/dc/dc1/svc/{source}"
    request = {"Target": destination, "ClientCertURI": uri}
    return bool(node.api.request("POST", "/v1/agent/connect/authorize", request)["Authorized"])


def new_key_settings(sandbox: Sandbox) -> dict[str, Any]:
    sandbox.run("consul", "tls", "ca", "create", "-domain=rotation")
    key = (sandbox.directory / "rotation-agent-ca-key.pem").read_text()
    return {"Provider": "consul", "Config": {"PrivateKey": key}}


def trust(node: Node) -> tuple[str, str, set[str]]:
    roots = node.api.get("/v1/connect/ca/roots")
    certificates = {root["RootCert"].strip() for root in roots["Roots"]}
    return roots["TrustDomain"], roots["ActiveRootID"], certificates


def leaf(node: Node, service: str) -> Any:
    return node.api.get(f"/v1/agent/connect/ca/leaf/{service}")


def shake_hands(sandbox: Sandbox, roots: str, caller: Any, callee: Any) -> None:
    """Completes mutual TLS between two leaves in memory, or raises the reason why not."""
    pipes = [ssl.MemoryBIO(), ssl.MemoryBIO()]
    ends = []
    for issued, is_server in ((caller, False), (callee, True)):
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER if is_server else ssl.PROTOCOL_TLS_CLIENT)
        context.check_hostname = False
        context.verify_mode = ssl.CERT_REQUIRED
        context.load_verify_locations(cadata=roots)
        context.load_cert_chain(
            sandbox.write("leaf.pem", issued["CertPEM"] + issued["PrivateKeyPEM"])
        )
        ends.append(context.wrap_bio(pipes[is_server], pipes[not is_server], is_server))
    for end in ends * 2:
        with suppress(ssl.SSLWantReadError):
            end.do_handshake()
    assert all(end.getpeercert() for end in ends)
