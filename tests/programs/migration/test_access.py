"""Consul's agents with a Tribune server: tokens, certificates, and the operator's commands."""

import itertools
import json
import socket
import ssl
import time
import uuid
from collections.abc import Iterator
from contextlib import suppress
from dataclasses import replace
from typing import Any

import pytest
from fleet import Fleet, running_fleet, wait_until_registered
from node import Node, Program

from harness import ApiError, Sandbox, eventually, tribune_binary

# Consul 1.8 would read none of this as the servers do: it has a byte-order mark, for example.
ODD_RULES = """\ufeffKEY_PREFIX "a" { Policy = "WRITE" }\r
key "a/\\"${b}é" { policy = "deny" }\r
mesh = "read"\r
service "web" { policy = "read" intentions = "write" }"""
NAMES = ["", "a", "a/", 'a/"${b}é', "web", "web2", "web-sidecar-proxy", "n1", "n12"]
KINDS = ["acl", "agent", "event", "intention", "key", "keyring", "node", "operator", "service"]
SHORT_CACHES = {"acl": dict.fromkeys(("token_ttl", "policy_ttl", "role_ttl"), "100ms")}
WEAK = "RSA below 2048 bits"
CONSUL_CA = "consul-agent-ca"


def verdicts(node: Node, secret: str) -> list[tuple[str, str, str]]:
    """Returns what a token may do. An agent answers this by itself."""
    allowed = []
    for kind in KINDS:
        questions = [
            {"Resource": kind, "Segment": name, "Access": access}
            for name, access in itertools.product(NAMES, ("read", "write"))
        ]
        api = replace(node.api, token=secret)
        answers = api.request("POST", "/v1/internal/acl/authorize", questions)
        allowed += [
            (kind, row.get("Segment", ""), row["Access"]) for row in answers if row["Allow"]
        ]
    return allowed


def restart(node: Node, settings: dict[str, Any]) -> None:
    node.kill()
    node.configure("test.json", settings)
    node.start()
    node.wait_for_http()


@pytest.fixture(scope="module")
def secrets(tribune_fleet: Fleet) -> list[str]:
    """Tokens with each source of rules."""
    api = tribune_fleet.servers[0].api
    api.put("/v1/acl/policy", {"Name": "odd", "Rules": ODD_RULES})
    deny = 'key_prefix "a/" { policy = "deny" }'
    api.put("/v1/acl/policy", {"Name": "here", "Rules": deny, "Datacenters": ["DC1"]})
    api.put("/v1/acl/policy", {"Name": "there", "Rules": deny, "Datacenters": ["dc2"]})
    node = {"TemplateName": "builtin/node", "TemplateVariables": {"Name": "n1"}}
    grants: list[dict[str, Any]] = [
        # This comes first: if the agent merged the two, the node's identity would write services.
        {"TemplatedPolicies": [node, {"TemplateName": "builtin/nomad-client"}]},
        {"Policies": [{"Name": "odd"}, {"Name": "here"}]},
        {"Policies": [{"Name": "odd"}, {"Name": "there"}]},
        {"Policies": [{"Name": "builtin/global-read-only"}]},
        {"ServiceIdentities": [{"ServiceName": "web"}]},
        {"ServiceIdentities": [{"ServiceName": "web", "Datacenters": ["DC1"]}]},
        {"ServiceIdentities": [{"ServiceName": "web", "Datacenters": ["dc2"]}]},
        {"NodeIdentities": [{"NodeName": "n1", "Datacenter": "dc1"}]},
        {"NodeIdentities": [{"NodeName": "n1", "Datacenter": "dc2"}]},
    ]
    roles = [api.put("/v1/acl/role", {"Name": uuid.uuid4().hex, **grant}) for grant in grants]
    tokens = grants + [{"Roles": [{"ID": role["ID"]}], "Local": True} for role in roles]
    made = [api.put("/v1/acl/token", token)["SecretID"] for token in tokens]
    return [*made, tribune_fleet.token, "anonymous"]


def test_an_agent_reaches_the_verdicts_of_the_server(
    tribune_fleet: Fleet, secrets: list[str]
) -> None:
    server, agent = tribune_fleet.servers[0], tribune_fleet.clients[0]
    eventually(lambda: agent.live_members()[agent.name]["acls"] == "1", "the agent's ACL mode")
    for secret in secrets:
        assert verdicts(agent, secret) == verdicts(server, secret)


def test_so_does_an_agent_that_has_just_found_its_servers(
    tribune_fleet: Fleet, secrets: list[str]
) -> None:
    server, agent = tribune_fleet.servers[0], tribune_fleet.clients[0]
    expected = [verdicts(server, secret) for secret in secrets]
    config = agent.config_dir / "agent.json"
    joining = config.read_text()
    config.write_text(joining.replace(f'"{server.host}"', ""))
    restart(agent, {"acl": {"tokens": {"agent_master": "recovery"}}})
    config.write_text(joining)
    # It asks for tokens in the old form until it looks at the servers' tags, at growing intervals.
    time.sleep(3.3)
    replace(agent.api, token="recovery").put(f"/v1/agent/join/{server.host}")
    eventually(lambda: agent.api.get("/v1/status/leader"), "the agent to use the server")
    for secret, allowed in zip(secrets, expected, strict=True):
        found = set(verdicts(agent, secret))
        assert found <= set(allowed)
        # That form cannot give `acl:read` without `acl:write`.
        assert {(kind, access) for kind, _, access in set(allowed) - found} <= {("acl", "read")}


def test_an_agent_follows_changes_of_policies_and_tokens(tribune_fleet: Fleet) -> None:
    server, agent = tribune_fleet.servers[0], tribune_fleet.clients[0]
    restart(agent, SHORT_CACHES)
    wait_until_registered(agent)
    policy = agent.api.put("/v1/acl/policy", {"Name": "p", "Rules": 'keyring = "write"'})
    token = agent.api.put("/v1/acl/token", {"Policies": [{"Name": "p"}], "ExpirationTTL": "1h"})
    secret = token["SecretID"]

    def wait_for_the_same() -> None:
        agent.process.wait_for(verdicts(server, secret), lambda: verdicts(agent, secret), "rules")

    assert ("keyring", "", "write") in verdicts(agent, secret)
    shown = replace(agent.api, token=secret).get("/v1/acl/token/self")
    assert shown["ExpirationTime"] == token["ExpirationTime"]
    agent.api.put(f"/v1/acl/policy/{policy['ID']}", {**policy, "Rules": 'operator = "read"'})
    wait_for_the_same()
    agent.api.delete(f"/v1/acl/policy/{policy['ID']}")
    wait_for_the_same()
    agent.api.delete(f"/v1/acl/token/{token['AccessorID']}")

    def is_unknown() -> bool:
        try:
            verdicts(agent, secret)
        except ApiError as error:
            return "403 ACL not found" in str(error)
        return False

    eventually(is_unknown, "the agent to forget the token")


def test_the_commands_of_operators_work(tribune_fleet: Fleet) -> None:
    server, agent = tribune_fleet.servers[0], tribune_fleet.clients[1]
    peers = agent.run("operator", "raft", "list-peers").stdout.splitlines()[1].split()
    assert [peers[0], *peers[2:]] == [server.name, f"{server.host}:8300", "leader", "true", "3"]
    agent.run("operator", "autopilot", "set-config", "-last-contact-threshold=350ms")
    assert "Threshold = 350ms" in agent.run("operator", "autopilot", "get-config").stdout
    (health,) = agent.api.get("/v1/operator/autopilot/health")["Servers"]
    assert (health["Name"], health["SerfStatus"], health["Leader"]) == (server.name, "alive", True)
    with pytest.raises(ApiError, match="403 .*Permission denied"):
        replace(agent.api, token="anonymous").get("/v1/operator/raft/configuration")


def test_an_agent_needs_no_ca_file_for_auto_encrypt(tribune_fleet: Fleet) -> None:
    agent = tribune_fleet.clients[1]
    restart(
        agent,
        {
            "ca_file": "",
            "verify_outgoing": False,
            "verify_server_hostname": False,
            "ports": {"https": 8501},
        },
    )
    eventually(lambda: agent.api.put("/v1/kv/encrypted", b"1"), "a write through the agent")
    roots = agent.api.get("/v1/connect/ca/roots")["Roots"]
    context = ssl.create_default_context(cadata="".join(root["RootCert"] for root in roots))
    with (
        socket.create_connection((agent.host, 8501)) as plain,
        context.wrap_socket(plain, server_hostname="localhost") as connection,
    ):
        names = dict((connection.getpeercert() or {})["subjectAltName"])  # type: ignore[arg-type]
    assert names["URI"].endswith(f"/agent/client/dc/dc1/id/{agent.name}")


def certificate(
    sandbox: Sandbox,
    *,
    bits: int = 2048,
    digest: str = "sha256",
    name: str = "server.dc1.consul",
    ca_bits: int | None = None,
) -> dict[str, str]:
    """Makes one and returns its settings. With `ca_bits`, a new CA signs instead of the fleet's."""
    ca = "own-ca" if ca_bits else CONSUL_CA
    commands = [
        f"req -new -newkey rsa:{bits} -nodes -keyout own-key.pem -subj /CN=own -out own.csr",
        f"x509 -req -in own.csr -{digest} -CA {ca}.pem -CAkey {ca}-key.pem -set_serial 7 "
        "-extfile own.ext -out own.pem",
    ]
    if ca_bits:
        new_ca = f"req -x509 -newkey rsa:{ca_bits} -nodes -keyout {ca}-key.pem -subj /CN=ca"
        commands.insert(0, f"{new_ca} -out {ca}.pem")
    sandbox.write("own.ext", f"extendedKeyUsage=serverAuth,clientAuth\nsubjectAltName=DNS:{name}\n")
    for command in commands:
        sandbox.run("openssl", *command.split())
    files = {"ca_file": f"{ca}.pem", "cert_file": "own.pem", "key_file": "own-key.pem"}
    return {key: str(sandbox.directory / file) for key, file in files.items()}


def plan(fleet: Fleet, settings: dict[str, str], section: str) -> str:
    """Returns one section of the plan for servers with these settings, as one line."""
    server = fleet.servers[0]
    added = fleet.sandbox.write("added.json", json.dumps(settings))
    flags = [f"-consul-config={path}" for path in (server.config_dir, added)]
    flags += [f"-server=t{number}=127.0.250.{number}" for number in (1, 2, 3)]
    command = (tribune_binary(), "migrate", "plan", "-force", *flags)
    output = fleet.sandbox.run(*command, env=server.env, check=False).stdout
    assert f"{section}:" in output, output
    return " ".join(output.partition(f"{section}:")[2].partition("\n\n")[0].split())


@pytest.mark.parametrize(
    ("kind", "cause"),
    [
        ({"name": "consul1.example.com"}, "lacks the name server.dc1.consul"),
        ({"bits": 1024}, "RSA key of 2048"),
        ({"digest": "sha1"}, "SHA-1"),
        ({"ca_bits": 1024}, WEAK),
    ],
)
def test_plan_refuses_what_validate_refuses(
    consul_fleet: Fleet, kind: dict[str, Any], cause: str
) -> None:
    assert cause in plan(consul_fleet, certificate(consul_fleet.sandbox, **kind), "Change first")


def test_plan_names_the_certificates_that_it_cannot_see(consul_fleet: Fleet) -> None:
    assert "certificate" not in plan(consul_fleet, {}, "Change first")
    unchecked = plan(consul_fleet, {"cert_file": "/elsewhere/server.pem"}, "Not checked")
    for subject in ("/elsewhere/server.pem", "SHA-1", "dns_san"):
        assert subject in unchecked


@pytest.fixture
def fleet(sandbox: Sandbox) -> Iterator[Fleet]:
    """A server names only one agent at a time, so each test has its own."""
    with running_fleet(sandbox, Program.TRIBUNE, servers=1, clients=1) as fleet:
        yield fleet


def restart_refused(agent: Node, settings: dict[str, Any]) -> None:
    """Does not wait for the agent, which may never reach its server."""
    agent.kill()
    agent.configure("later.json", settings)
    agent.start()


def wait_until_reported(server: Node, agent: Node, cause: str) -> None:
    problem = f"Consul's agent on {agent.name} needs a certificate"
    eventually(lambda: problem in server.run("status", check=False).stdout, problem)
    lines = server.process.log().splitlines()
    assert any(cause in line and f"node={agent.name}" in line for line in lines), lines


def repair(server: Node, agent: Node) -> None:
    """The problem must end well before the two minutes after which a refusal expires."""
    restart_refused(agent, {})
    eventually(
        lambda: "needs a certificate" not in str(server.api.get("/v1/status/problems")),
        "the problem to end",
        timeout=90,
    )


@pytest.mark.parametrize("kind", [{"bits": 1024}, {"digest": "sha1"}])
def test_status_names_an_agent_with_a_weak_certificate(fleet: Fleet, kind: dict[str, Any]) -> None:
    (server,), (agent,) = fleet.servers, fleet.clients
    restart_refused(agent, certificate(fleet.sandbox, name="client.dc1.consul", **kind))
    wait_until_reported(server, agent, WEAK)
    assert "unknown CA" not in server.process.log()


def test_status_names_an_agent_that_gets_no_new_certificate(fleet: Fleet) -> None:
    (agent,) = fleet.start_clients(1)
    restart_refused(agent, {"acl": {"tokens": {"agent": fleet.dns_token}}})
    wait_until_reported(fleet.servers[0], agent, "refused to sign")
    repair(fleet.servers[0], agent)


def test_all_servers_drop_an_agent_that_has_connected_to_one(sandbox: Sandbox) -> None:
    with running_fleet(sandbox, Program.TRIBUNE, servers=3, clients=1) as fleet:
        (agent,) = fleet.clients
        restart_refused(agent, certificate(fleet.sandbox, name="client.dc1.consul", bits=1024))

        def is_refused_by_all() -> bool:
            agent.run("catalog", "nodes", check=False)
            return all(WEAK in server.process.log() for server in fleet.servers)

        eventually(is_refused_by_all, "the agent to try each server")
        wait_until_reported(fleet.servers[0], agent, WEAK)
        repair(fleet.servers[0], agent)


def test_names_that_could_pass_for_a_server_are_left_out(fleet: Fleet) -> None:
    left_out = ["*.dc1.consul", "server.dc1.consul", "db1.SERVER.example.com", "10.0.0.1", ""]
    auto_encrypt = {"tls": True, "dns_san": ["web.example", *left_out]}
    (agent,) = fleet.start_clients(1, {"auto_encrypt": auto_encrypt, "ports": {"https": 8501}})
    file = fleet.sandbox.write("shown.pem", ssl.get_server_certificate((agent.host, 8501)))
    shown = fleet.sandbox.run("openssl", "x509", "-in", str(file), "-noout", "-text").stdout
    names = [word.rstrip(",") for word in shown.split() if word.startswith("DNS:")]
    assert names == ["DNS:localhost", "DNS:web.example"]
    log = fleet.servers[0].process.log()
    (warning,) = [line for line in log.splitlines() if "dns_san" in line]
    assert agent.name in warning
    assert all(name in warning for name in left_out)


def test_the_audit_log_has_the_writes_of_clients_but_no_anti_entropy(sandbox: Sandbox) -> None:
    log = sandbox.directory / "audit.json"
    sink = {"path": str(log), "delivery_guarantee": "enforced"}
    fleet = Fleet(sandbox)
    fleet.start_servers(Program.TRIBUNE, 1, {"audit": {"enabled": True, "sink": {"main": sink}}})
    (agent,) = fleet.start_clients(1)
    api, reader = agent.api, replace(agent.api, token=fleet.dns_token)
    api.register("synced", 1)
    eventually(lambda: api.get("/v1/catalog/service/synced"), "the registration")
    api.deregister("synced")
    eventually(lambda: not api.get("/v1/catalog/service/synced"), "the deregistration")

    session = api.put("/v1/session/create", {})["ID"]
    api.put(f"/v1/session/renew/{session}")
    api.put("/v1/kv/a", "the value")
    api.put("/v1/kv/a?cas=0", "the value")
    api.delete("/v1/kv/?recurse")
    transaction = [{"KV": {"Verb": "set", "Key": "b"}}]
    api.put("/v1/txn", transaction)
    query = api.request("POST", "/v1/query", {"Name": "q", "Service": {"Service": "web"}})["ID"]
    api.delete(f"/v1/query/{query}")
    api.put("/v1/event/fire/deploy")
    api.put("/v1/catalog/register", {"Node": "other", "Address": "127.0.0.9"})
    # These name the agent's own node, but anti-entropy would not send them.
    with_other_id = {"Node": agent.name, "Address": agent.host, "ID": session}
    for path, body in (
        ("kv/a", "the value"),
        ("txn", transaction),
        ("catalog/register", with_other_id),
        ("catalog/deregister", {"Node": agent.name}),
    ):
        with suppress(ApiError):
            reader.put(f"/v1/{path}", body)

    lines = [json.loads(line) for line in log.read_text().splitlines()]
    lines = [line for line in lines if not line["route"].startswith("/v1/")]
    assert [(line["route"], line["names"], line["verdict"]) for line in lines] == [
        ("Session.Apply", [f"session {session}"], "allowed"),
        ("KVS.Apply", ["set key a"], "allowed"),
        ("KVS.Apply", ["cas key a"], "failed"),
        ("KVS.Apply", ["delete-tree key /"], "allowed"),
        ("Txn.Apply", ["set key b"], "allowed"),
        ("PreparedQuery.Apply", ["query q"], "allowed"),
        ("PreparedQuery.Apply", [f"delete query {query}"], "allowed"),
        ("Internal.EventFire", ["event deploy"], "allowed"),
        ("Catalog.Register", ["node other"], "allowed"),
        ("KVS.Apply", ["set key a"], "denied"),
        ("Txn.Apply", ["set key b"], "denied"),
        ("Catalog.Register", [f"node {agent.name}"], "denied"),
        ("Catalog.Deregister", [f"node {agent.name}"], "denied"),
    ]
    for client, line in ((api, lines[0]), (reader, lines[-1])):
        assert line["accessor"] == client.get("/v1/acl/token/self")["AccessorID"]
        assert line["from"].startswith(f"{agent.host}:")
    assert "the value" not in log.read_text() and fleet.token not in log.read_text()
