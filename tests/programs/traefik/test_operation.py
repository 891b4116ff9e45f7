"""An operator switches from Traefik, restarts the front door and rotates its token, under load.

The cluster comes from `tribune setup`, so it has access control. The front door runs in the client
agent `edge`, or as `tribune lb` next to it. The service is registered with the server.
"""

import os
import re
import shutil
import signal
import socket
import sys
import time
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import pytest

from harness import (
    DEADLINE_SECONDS,
    Agent,
    Api,
    Instance,
    Load,
    Process,
    Sandbox,
    eventually,
    fetch,
    is_listening,
    tribune_binary,
)

HTTP, TCP, HEALTH, STATUS = 8080, 8081, 8082, 9090
READ_CATALOG = 'service_prefix "" { policy = "read" } node_prefix "" { policy = "read" }'
TAGS = (
    "traefik.enable=true",
    "traefik.http.routers.web.rule=PathPrefix(`/web`)",
    "urlprefix-/$DC",
    f"urlprefix-:{TCP} proto=tcp",
)
# One path for each source of routes and instances.
PATHS = ("/web", "/dc1", "/configured")
FRONT_DOOR = f"""load_balancer {{
  listen           = "127.0.0.1:{HTTP}"
  listeners        = [{{ name = "raw", listen = "127.0.0.1:{TCP}", protocol = "tcp" }}]
  health_listen    = "127.0.0.1:{HEALTH}"
  routes_from_tags = true
  routes           = [{{ path = "/configured", service = "web" }}]
  drain_timeout    = "5m"
}}"""
SERVER_DIRECTORY = "cluster/server-127-0-0-2"
CLIENT_FLAGS = ("-config-dir=cluster/clients", "-config-dir=cluster/front-door-edge", "-node=edge")


@dataclass(frozen=True)
class Site:
    sandbox: Sandbox
    server: Agent

    def start_client(self, *flags: str) -> Agent:
        return Agent(self.sandbox, "edge", Api(token=self.server.api.token), *CLIENT_FLAGS, *flags)

    def new_token(self, rules: str = READ_CATALOG) -> Any:
        """Creates a token, and puts it into the token file of `tribune lb`."""
        token = self.server.api.create_token(rules=rules)
        self.sandbox.write("lb.token", token["SecretID"])
        return token

    def revoke(self, token: Any) -> None:
        self.server.api.delete(f"/v1/acl/token/{token['AccessorID']}")

    def rebuild_server(self) -> None:
        """Replaces the server with an empty one, from the files that `setup` wrote."""
        self.server.process.kill()
        directory = self.sandbox.directory
        shutil.rmtree(directory / SERVER_DIRECTORY)
        shutil.copytree(directory / "unused-server", directory / SERVER_DIRECTORY)
        self.server.process.start()
        self.server.wait_until_ready()

    def start_lb(self, *flags: str) -> Process:
        common = ("-config-file=door.hcl", "-token-file=lb.token", "-data-dir=lb-data")
        status = f"-status-listen=127.0.0.1:{STATUS}"
        return self.sandbox.start("lb", tribune_binary(), "lb", *common, status, *flags)

    def lb_routes(self) -> str:
        status = f"-status-addr=127.0.0.1:{STATUS}"
        return self.sandbox.run(tribune_binary(), "lb", "routes", status).stdout


@pytest.fixture
def site(tmp_path: Path) -> Iterator[Site]:
    with Sandbox(tmp_path) as sandbox:
        setup = ("setup", "-servers=127.0.0.2", "-front-door=edge", "-out=cluster")
        output = sandbox.run(tribune_binary(), *setup).stdout
        (token,) = re.findall(r"CONSUL_HTTP_TOKEN=(\S+)", output)
        # A server deletes `first-tokens.json` once it has created those tokens.
        shutil.copytree(sandbox.directory / SERVER_DIRECTORY, sandbox.directory / "unused-server")
        api = Api("127.0.0.2", token=token)
        server = Agent(sandbox, "server", api, f"-config-dir={SERVER_DIRECTORY}")
        api.register("web", Instance(server, "web-1").port, Tags=TAGS)
        sandbox.write("door.hcl", FRONT_DOOR)
        yield Site(sandbox, server)


def test_a_switch_from_traefik_only_interrupts_connections_while_the_port_moves(site):
    site.start_client()
    traefik = site.sandbox.start(
        "traefik",
        "traefik",
        "--global.checkNewVersion=false",
        f"--entryPoints.web.address=127.0.0.1:{HTTP}",
        "--providers.consulCatalog.endpoint.address=127.0.0.1:8500",
        f"--providers.consulCatalog.endpoint.token={site.new_token()['SecretID']}",
        "--providers.consulCatalog.exposedByDefault=false",
    )
    traefik.wait_for("web-1", lambda: served("/web"), "Traefik's route")

    with Load(lambda: served("/web")) as load:
        trial = site.start_lb("-listen=127.0.0.1:8000")
        trial.wait_for("web-1", lambda: served("/web", 8000), "the same route on a trial port")
        assert trial.stop() == 0
        load.wait_for_calls()
        assert load.failures == []

        balancer = site.start_lb()
        wait_for_log(balancer, "the address is in use")
        traefik.stop()
        wait_until_healthy(balancer)
        load.wait_for_calls()
        failures_of_switch = len(load.failures)
        load.wait_for_calls(100)
    assert len(load.failures) == failures_of_switch
    assert [error for error in load.failures if not isinstance(error, ConnectionError)] == []


def test_a_new_process_takes_over_the_ports_while_an_old_connection_stays_open(site):
    site.start_client()
    site.new_token()
    old = site.start_lb()
    wait_until_healthy(old)

    with Load(serve_all) as load, open_tunnel() as tunnel:
        load.wait_for_calls()
        new = site.start_lb()
        wait_for_log(new, "the address is in use")
        os.kill(old.pid, signal.SIGTERM)
        wait_for_log(new, " is at ")
        load.wait_for_calls(100)
        assert old.is_running()
        assert finish(tunnel) == "web-1"
        eventually(lambda: not old.is_running(), "the old process to exit")
        load.wait_for_calls()
    assert load.failures == []
    assert ping() == 200
    assert "forward to web" in site.lb_routes()


def test_a_process_that_is_started_by_mistake_gets_no_port(site):
    site.new_token()
    running = site.start_lb()
    wait_for_log(running, " is at ")
    mistake = site.start_lb()
    eventually(lambda: not mistake.is_running(), "the second process to give up")
    assert f"cannot listen on 127.0.0.1:{HTTP}" in mistake.log()
    assert running.is_running()


def test_an_agent_with_a_socket_unit_restarts_without_a_failed_request(site):
    manager = site.sandbox.start(
        "manager",
        sys.executable,
        Path(__file__).with_name("service_manager.py"),
        f"{HTTP},{TCP},{HEALTH}",
        *(tribune_binary(), "agent", *CLIENT_FLAGS, "-bind=127.0.0.1"),
        *("-config-file=door.hcl", "-pid-file=agent.pid"),
    )
    wait_until_healthy(manager)
    pid_file = site.sandbox.directory / "agent.pid"
    old_pid = pid_file.read_text()
    # The agent takes its own services out of the catalog when it stops.
    local = Instance(site.server, "local")
    Api(token=site.server.api.token).register("local", local.port, Tags=["urlprefix-/local"])
    manager.wait_for("local", lambda: served("/local"), "the route of the agent's own service")

    with Load(lambda: (served("/local"), serve_all())) as load, open_tunnel() as tunnel:
        load.wait_for_calls()
        os.kill(int(old_pid), signal.SIGTERM)
        manager.wait_for(503, ping, "the health endpoint to fail")
        # The open connection holds up the restart, but not the other clients.
        load.wait_for_calls(200)
        # Long enough for the agent to have left its cluster completely.
        time.sleep(10)
        assert pid_file.read_text() == old_pid
        assert finish(tunnel) == "web-1"
        wait_until_healthy(manager)
        assert pid_file.read_text() != old_pid
        load.wait_for_calls()
    assert load.failures == []


def test_a_cloud_balancer_has_time_to_move_away(site):
    site.new_token()
    balancer = site.start_lb("-shutdown-delay=5m")
    balancer.wait_for(503, ping, "the health endpoint to fail while the routes are unknown")
    site.start_client()
    wait_until_healthy(balancer)

    with Load(serve_all) as load:
        os.kill(balancer.pid, signal.SIGTERM)
        balancer.wait_for(503, ping, "the health endpoint to fail")
        load.wait_for_calls(100)
    assert load.failures == []
    assert balancer.stop() == 1, "a second signal ends the delay"


def test_the_token_file_is_rotated_without_a_failed_request(site):
    site.start_client()
    token = site.new_token()
    balancer = site.start_lb()
    wait_until_healthy(balancer)

    with Load(serve_all) as load:
        site.sandbox.write("lb.token", "a-typo")
        wait_for_log(balancer, "does not know the new token")
        load.wait_for_calls()
        for number in range(3):
            old_token, token = token, site.new_token()
            site.revoke(old_token)
            wait_for_new_route(site, balancer, f"new{number}")
            load.wait_for_calls()
    assert load.failures == []


def test_a_token_with_fewer_permissions_is_used_only_once_the_old_one_is_revoked(site):
    site.start_client()
    old_token = site.new_token()
    balancer = site.start_lb()
    wait_until_healthy(balancer)

    with Load(serve_all) as load:
        site.new_token('service_prefix "" { policy = "read" }')
        wait_for_log(balancer, "lacks node:read")
        load.wait_for_calls(100)
        site.new_token('service "web" { policy = "read" } node_prefix "" { policy = "read" }')
        wait_for_log(balancer, "lacks service:read")
        assert "now uses the new token" not in balancer.log()
        site.revoke(old_token)
        wait_for_log(balancer, "now uses the new token")
        load.wait_for_calls(100)
    assert load.failures == []


def test_the_token_of_an_agent_is_rotated_without_a_failed_request(site):
    client = site.start_client("-config-file=door.hcl")
    token = site.new_token()
    client.run("acl", "set-agent-token", "dns", token["SecretID"])
    wait_until_healthy(client.process)

    with Load(serve_all) as load:
        for number in range(3):
            old_token, token = token, site.new_token()
            client.run("acl", "set-agent-token", "dns", token["SecretID"])
            site.revoke(old_token)
            wait_for_new_route(site, client.process, f"new{number}")
            load.wait_for_calls()
    assert load.failures == []


def test_an_agent_that_restarts_without_servers_serves_its_saved_routes(site):
    client = site.start_client("-config-file=door.hcl")
    wait_until_healthy(client.process)
    site.server.process.stop()
    for _ in range(2):
        client.process.stop()
        client.process.log_path.write_text("")
        client.process.start()
        client.process.wait_until(lambda: is_listening(HTTP), "the port")
        serve_all()
        assert ping() == 200
        wait_for_log(client.process, "cannot read the catalog")
        serve_all()

    site.server.process.start()
    site.server.wait_until_ready()
    wait_for_new_route(site, client.process, "new")
    assert "outdated" not in client.run("lb", "routes").stdout


def test_saved_routes_replace_a_missing_agent_but_not_a_revoked_token(site):
    client = site.start_client()
    token = site.new_token()
    balancer = site.start_lb()
    wait_until_healthy(balancer)
    balancer.stop()
    client.process.stop()
    site.revoke(token)

    balancer.start()
    balancer.wait_until(lambda: is_listening(STATUS), "the status port")
    serve_all()
    assert "may be outdated" in site.lb_routes()

    client.process.start()
    balancer.wait_for([503] * len(PATHS), statuses, "the refusal to take effect")
    saved = site.sandbox.directory / "lb-data/front-door"
    eventually(lambda: not any(saved.iterdir()), "the saved routes to be deleted")
    client.process.stop()
    balancer.kill()
    balancer.start()
    balancer.wait_until(lambda: is_listening(STATUS), "the status port")
    assert statuses() == [503] * len(PATHS)


@pytest.mark.parametrize("is_in_agent", [True, False])
def test_servers_are_rebuilt_and_restored_without_a_failed_request(site, is_in_agent):
    # A service of the server itself would be lost with the server's data, even after the restore.
    site.server.api.put("/v1/agent/service/deregister/web", None)
    service = {"Service": "web", "Port": Instance(site.server, "web-1").port, "Tags": TAGS}
    node = {"Node": "external", "Address": "127.0.0.1", "Service": service}
    site.server.api.put("/v1/catalog/register", node)
    if is_in_agent:
        balancer = site.start_client("-config-file=door.hcl").process
    else:
        site.start_client()
        site.new_token()
        balancer = site.start_lb()
    wait_until_healthy(balancer)
    site.server.run("snapshot", "save", "backup.snap")

    with Load(serve_all) as load:
        site.rebuild_server()
        wait_for_log(balancer, "because the servers have formed a new cluster")
        load.wait_for_calls(100)
        site.server.run("snapshot", "restore", "backup.snap")
        wait_for_log(balancer, "takes all its routes from the catalog again")
        load.wait_for_calls(100)
    assert load.failures == []
    wait_for_new_route(site, balancer, "new")


def served(path: str, port: int = HTTP) -> str:
    response = fetch(port, path)
    assert response.status == 200, f"{path}: {response.status} {response.text}"
    return response.text


def serve_all() -> None:
    assert [served(path) for path in PATHS] == ["web-1"] * len(PATHS)


def statuses() -> list[int]:
    return [fetch(HTTP, path).status for path in PATHS]


def ping() -> int:
    return fetch(HEALTH, "/ping").status


def wait_until_healthy(process: Process) -> None:
    process.wait_for(200, ping, "the health endpoint")
    process.wait_for([200] * len(PATHS), statuses, "all routes")


def wait_for_log(process: Process, text: str) -> None:
    process.wait_until(lambda: text in process.log(), f"{process.name} to log {text!r}")


def wait_for_new_route(site: Site, balancer: Process, name: str) -> None:
    """Shows that the balancer follows the catalog."""
    site.server.api.register(name, Instance(site.server, name).port, Tags=[f"urlprefix-/{name}"])
    balancer.wait_for(name, lambda: served(f"/{name}"), "a new route")


def open_tunnel() -> socket.socket:
    """Opens a connection to the instance that stays open, like a WebSocket, until `finish`."""
    tunnel = socket.create_connection(("127.0.0.1", TCP), DEADLINE_SECONDS)
    tunnel.sendall(b"GET / HTTP/1.0\r\n")
    return tunnel


def finish(tunnel: socket.socket) -> str:
    """Completes the request in `tunnel`, closes it, and returns the body of the response."""
    tunnel.sendall(b"\r\n")
    with tunnel, tunnel.makefile("rb") as response:
        return response.read().partition(b"\r\n\r\n")[2].decode()
