"""Tribune's agent takes over the data directory of a Consul client agent, and gives it back."""

import subprocess
from dataclasses import replace
from pathlib import Path
from typing import Any

from fleet import Fleet, new_gossip_key, wait_until_registered
from node import Node, Program

from harness import eventually


def test_a_node_changes_hands_without_a_failing_check(tribune_fleet: Fleet) -> None:
    server, node = tribune_fleet.servers[0], tribune_fleet.clients[1]
    # An agent token that cannot read services does not see their checks in the catalog.
    for subject in ("readable", "hidden"):
        _register_every_kind(node, server, subject)
    rules = f'node "{node.name}" {{ policy = "write" }} service "readable" {{ policy = "read" }}'
    node.api.put("/v1/agent/token/agent", {"Token": node.api.create_token(rules=rules)["SecretID"]})
    key = new_gossip_key()
    server.api.request("POST", "/v1/operator/keyring", {"Key": key})
    server.api.put("/v1/operator/keyring", {"Key": key})
    server.api.request("DELETE", "/v1/operator/keyring", {"Key": tribune_fleet.gossip_key})
    node.api.put("/v1/event/fire/deploy")
    eventually(lambda: _statuses(server, node) == {"passing"}, "all checks to pass")
    # The first of these checks to turn critical, or to be deregistered, ends the session.
    check_ids = list(_checks(server, node))
    session = node.api.put("/v1/session/create", {"Checks": check_ids})["ID"]
    before = server.api.get(f"/v1/catalog/node/{node.name}")
    consul = node.process

    node.program = Program.TRIBUNE
    assert "valid" in node.run("validate", str(node.config_dir)).stdout
    node.start()
    node.process.wait_until(lambda: "still runs" in node.process.log(), "Tribune to wait")
    consul.kill()
    files = _consul_files(node)
    _wait_for_sync(node, server)
    assert {check["Status"] for check in node.api.get("/v1/agent/checks").values()} == {"passing"}
    assert server.api.get(f"/v1/session/info/{session}")
    after = server.api.get(f"/v1/catalog/node/{node.name}")
    assert after["Node"]["ID"] == before["Node"]["ID"]
    assert {name: after["Services"][name] for name in before["Services"]} == before["Services"]
    assert node.api.get("/v1/event/list") == []
    assert _consul_files(node) == files


def test_a_new_agent_learns_which_label_to_set(pair: Fleet) -> None:
    node = pair.new_node(Program.TRIBUNE, "new")
    addresses = {"bind_addr": node.host, "client_addr": node.host}
    node.configure("agent.json", {"data_dir": str(node.data_dir), **addresses})
    node.start()
    node.wait_for_http()
    for other in (pair.servers[0], pair.clients[0]):
        assert 'gossip_label = ""' in node.run("join", other.host, check=False).stderr


def test_the_two_programs_take_turns(pair: Fleet) -> None:
    server, node = pair.servers[0], pair.clients[0]
    for name in ("kept", "gone-under-tribune", "gone-under-consul"):
        node.api.register(name, 80)
    session = node.api.put("/v1/session/create")["ID"]
    # From now on, an agent finds the others only by its data directory.
    config = node.config_dir / "agent.json"
    config.write_text(config.read_text().replace(f'"{server.host}"', ""))

    _replace(node, Program.TRIBUNE, server)
    node.api.deregister("gone-under-tribune")
    node.api.register("new-under-tribune", 80)
    node.api.put("/v1/agent/reload")
    _replace(node, Program.TRIBUNE, server)
    assert _services(node) == {"kept", "gone-under-consul", "new-under-tribune"}

    _replace(node, Program.CONSUL, server)
    assert _services(node) == {"kept", "gone-under-tribune", "gone-under-consul"}
    node.api.deregister("gone-under-consul")
    node.api.register("new-under-consul", 80)
    _replace(node, Program.TRIBUNE, server)
    assert _services(node) == {"kept", "new-under-tribune", "new-under-consul"}
    assert server.api.get(f"/v1/session/info/{session}")


def test_a_kill_during_the_import_loses_nothing(pair: Fleet) -> None:
    server, (node,) = pair.servers[0], pair.start_clients(1)
    names = {f"service-{number}" for number in range(20)}
    for name in names:
        node.api.register(name, 80)
    node.kill()
    node.program = Program.TRIBUNE
    node.start()
    # The import takes milliseconds, so this looks without a pause. The last file ends the import.
    signs = ("import.incomplete", "import.committed", "taken-over.json")
    while node.is_running() and not any((node.data_dir / "tribune" / s).exists() for s in signs):
        pass
    _replace(node, Program.TRIBUNE, server)
    assert _services(node) == names


def test_it_refuses_while_the_servers_are_consuls(consul_fleet: Fleet) -> None:
    server = consul_fleet.servers[0]
    for node in consul_fleet.clients:
        session = node.api.put("/v1/session/create")["ID"]
        node.kill()
        assert "the servers of this datacenter are Consul's" in _run_tribune(node).stderr
        node.start()
        # Consul's agent opens its API before it knows a server, and refuses every token until then.
        wait_until_registered(node)
        _wait_for_sync(node, server)
        assert server.api.get(f"/v1/session/info/{session}")
    server.kill()
    assert "`tribune migrate run -in-place`" in _run_tribune(server).stderr
    assert not (server.data_dir / "tribune").exists()


def _register_every_kind(node: Node, server: Node, name: str) -> None:
    token = node.api.create_token(service=name)["SecretID"]
    checks = [
        {"CheckID": f"{name}-ttl", "TTL": "1h"},
        {"HTTP": f"http://{node.host}:8500/v1/status/peers", "Interval": "2s"},
        {"TCP": f"{server.host}:8500", "Interval": "2s"},
        {"AliasNode": server.name},
    ]
    sidecar = {"Checks": [{"Name": "alias", "AliasService": name}]}
    api = replace(node.api, token=token)
    api.register(name, 80, Tags=["a"], Checks=checks, Connect={"SidecarService": sidecar})
    api.set_check(f"{name}-ttl", "passing")


def _replace(node: Node, program: Program, server: Node) -> None:
    node.kill()
    node.program = program
    node.start()
    _wait_for_sync(node, server)


def _wait_for_sync(node: Node, server: Node) -> None:
    """Waits until the agent that now runs has written to the catalog."""
    node.wait_for_http()
    name = f"marker-{node.process.pid}"
    node.api.register(name, 1)
    path = f"/v1/catalog/service/{name}"
    node.process.wait_until(lambda: server.api.get(path), f"{node} to reach the catalog")
    node.api.deregister(name)


def _run_tribune(node: Node) -> subprocess.CompletedProcess[str]:
    command = (Program.TRIBUNE.path, "agent", f"-config-dir={node.config_dir}")
    return node.sandbox.run(*command, check=False)


def _services(node: Node) -> set[str]:
    return set(node.api.get("/v1/agent/services"))


def _checks(server: Node, node: Node) -> dict[str, Any]:
    return {check["CheckID"]: check for check in server.api.get(f"/v1/health/node/{node.name}")}


def _statuses(server: Node, node: Node) -> set[str]:
    return {check["Status"] for check in _checks(server, node).values()}


def _consul_files(node: Node) -> dict[Path, bytes]:
    own = node.data_dir / "tribune"
    files = (path for path in node.data_dir.rglob("*") if path.is_file())
    return {path: path.read_bytes() for path in files if not path.is_relative_to(own)}
