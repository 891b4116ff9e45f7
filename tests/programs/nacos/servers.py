"""Three servers from `tribune setup`, with access control, that serve Nacos' clients."""

import base64
import re
import subprocess
from collections.abc import Iterable

from harness import Api, Process, Sandbox, eventually, is_listening, tribune_binary

SERVERS = ("127.0.0.2", "127.0.0.3", "127.0.0.4")
CLIENT_AGENT = "127.0.0.1"
HTTP_PORT = 8848
GRPC_PORT = 9848

APPLICATION_RULES = """
service_prefix "" { policy = "write" }
node_prefix "" { policy = "read" }
key_prefix "nacos/" { policy = "write" }
"""


class Servers:
    """`agents` has each agent's process by its address. `password` suits any application."""

    def __init__(self, sandbox: Sandbox, config: str = "nacos { enabled = true }") -> None:
        self.sandbox = sandbox
        self._config = config
        setup = sandbox.run(
            tribune_binary(), "setup", "-servers=" + ",".join(SERVERS), "-out=cluster"
        )
        (self._token,) = re.findall(r"CONSUL_HTTP_TOKEN=(\S+)", setup.stdout)
        self.agents = {host: self._start(host, server_directory(host)) for host in SERVERS}
        self.wait_until_healthy()
        self.password = self.create_password(APPLICATION_RULES)

    def add_client_agent(self) -> None:
        if CLIENT_AGENT in self.agents:
            return
        flags = ("-node=client", f"-bind={CLIENT_AGENT}", f"-client={CLIENT_AGENT}")
        self.agents[CLIENT_AGENT] = self._start(CLIENT_AGENT, "cluster/clients", *flags)
        self.wait_until_healthy()

    def api(self, host: str = "") -> Api:
        """Returns the API of `host` or of a running server, with the management token."""
        running = (server for server in SERVERS if self.agents[server].is_running())
        return Api(host or next(running), token=self._token)

    def create_password(self, rules: str) -> str:
        return self.api().create_token(rules=rules)["SecretID"]

    def leader(self) -> str:
        return eventually(lambda: self.api().get("/v1/status/leader"), "a leader").split(":")[0]

    def wait_for_leader(self) -> None:
        """Waits for a read that a leader confirms. `leader` may still name one that has died."""
        eventually(lambda: self.api().get("/v1/catalog/nodes?consistent"), "a leader")

    def wait_until_healthy(self) -> None:
        for host in self.agents:
            self._wait_for_agent(host)

    def start_stopped_agents(self) -> None:
        for process in self.agents.values():
            if not process.is_running():
                process.start()
        self.wait_until_healthy()

    def run(self, *arguments: str, check: bool = True) -> subprocess.CompletedProcess[str]:
        """Runs a `tribune` command with the management token."""
        return self.sandbox.run(tribune_binary(), *arguments, env=self.env(), check=check)

    def env(self) -> dict[str, str]:
        return {"CONSUL_HTTP_ADDR": f"{self.api().host}:8500", "CONSUL_HTTP_TOKEN": self._token}

    def put(self, key: str, value: str) -> None:
        self.api().put(f"/v1/kv/{key}", value.encode())

    def value(self, key: str) -> str | None:
        if self.api().status(f"/v1/kv/{key}") == 404:
            return None
        (entry,) = self.api().get(f"/v1/kv/{key}")
        return base64.b64decode(entry["Value"]).decode()

    def catalog_addresses(self, service: str) -> list[str]:
        """Returns the addresses of the passing instances, as Consul's clients see them."""
        entries = self.api().get(f"/v1/health/service/{service}?passing")
        return sorted(entry["Service"]["Address"] for entry in entries)

    def dns_addresses(self, service: str) -> list[str]:
        query = (f"@{self.api().host}", "-p", "8600", "+short", f"{service}.service.consul")
        return sorted(self.sandbox.run("dig", *query).stdout.split())

    def grpc_connections(self) -> set[str]:
        """Returns the client's address of each open connection to any agent."""
        query = ("--no-header", "--tcp", "--numeric", "state", "established", f"sport {GRPC_PORT}")
        return {line.split()[-1] for line in self.sandbox.run("ss", *query).stdout.splitlines()}

    def _start(self, host: str, directory: str, *flags: str) -> Process:
        self.sandbox.write(f"{directory}/protocols.hcl", self._config)
        return self.sandbox.start(
            host, tribune_binary(), "agent", f"-config-dir={directory}", *flags
        )

    def _wait_for_agent(self, host: str) -> None:
        def is_ready() -> bool:
            health = self.api(host).get("/v1/operator/autopilot/health")
            return health["FailureTolerance"] == 1 and is_listening(GRPC_PORT, host)

        self.agents[host].wait_until(is_ready, f"{host} to see three healthy servers")


def server_directory(host: str) -> str:
    return "cluster/server-" + host.replace(".", "-")


def nacos_addresses(hosts: Iterable[str] = SERVERS) -> list[str]:
    return [f"{host}:{HTTP_PORT}" for host in hosts]
