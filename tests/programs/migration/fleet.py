"""A datacenter of Consul 1.8.7 agents, with Consul's servers or Tribune's."""

import base64
import itertools
import os
import time
import uuid
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from typing import Any

from node import Node, Program

from harness import DEADLINE_SECONDS, Sandbox, eventually
from harness.agent import MANAGEMENT_TOKEN

Settings = Mapping[str, Any]

DNS_RULES = """
node_prefix "" { policy = "read" }
service_prefix "" { policy = "read" }
query_prefix "" { policy = "read" }
"""

# Each fleet has the addresses 127.0.N.x, so that several can run side by side.
_networks = itertools.count(1)


class Fleet:
    """Starts agents that share a gossip pool.

    A secure fleet denies by default, verifies TLS in both directions, and encrypts gossip. Its
    agents have a token for their own node, and a default token that only reads for DNS.
    """

    def __init__(self, sandbox: Sandbox, *, is_secure: bool = True) -> None:
        self.sandbox = sandbox
        self.is_secure = is_secure
        self.token = MANAGEMENT_TOKEN if is_secure else ""
        self.dns_token = str(uuid.uuid4())
        self.gossip_key = new_gossip_key()
        self.servers: list[Node] = []
        self.clients: list[Node] = []
        self._network = f"127.0.{next(_networks)}"
        self._host_numbers = itertools.count(1)
        self._agent_tokens: dict[str, str] = {}
        if is_secure:
            sandbox.run("consul", "tls", "ca", "create")
            sandbox.run("consul", "tls", "cert", "create", "-server")
            sandbox.run("consul", "tls", "cert", "create", "-client")

    def new_node(self, program: Program, name: str) -> Node:
        """Returns a machine with a new address, and no configuration yet."""
        host = f"{self._network}.{next(self._host_numbers)}"
        return Node(self.sandbox, program, name, host, self.token)

    def start_servers(self, program: Program, count: int, settings: Settings | None = None) -> None:
        """Starts the fleet's first servers, and waits until they are ready for client agents."""
        self.servers = self.new_servers(program, "server", count, settings)
        for server in self.servers:
            server.start()
        api = self.servers[0].api
        eventually(lambda: len(api.get("/v1/status/peers")) == count, "all servers to vote")
        eventually(lambda: api.get("/v1/connect/ca/roots")["Roots"], "the CA")
        if self.is_secure:
            self._create_first_tokens()

    def new_servers(
        self, program: Program, prefix: str, count: int, settings: Settings | None = None
    ) -> list[Node]:
        """Configures servers that join each other and no other agent, without starting them."""
        servers = [self.new_node(program, f"{prefix}-{number + 1}") for number in range(count)]
        for server in servers:
            config = self._server_config(server, servers)
            server.configure("agent.json", {**config, **(settings or {})})
        return servers

    def start_clients(self, count: int, settings: Settings | None = None) -> list[Node]:
        """Starts Consul client agents, and waits until the catalog has them.

        In a secure fleet, every second one gets its certificate by `auto_encrypt`.
        """
        clients = []
        for _ in range(count):
            client = self.new_node(Program.CONSUL, f"client-{len(self.clients) + 1}")
            config = self._client_config(client, uses_auto_encrypt=len(self.clients) % 2 == 1)
            client.configure("agent.json", {**config, **(settings or {})})
            if self.is_secure:
                self.create_agent_token(client)
            client.start()
            self.clients.append(client)
            clients.append(client)
        for client in clients:
            wait_until_registered(client)
        return clients

    def create_agent_token(self, node: Node) -> None:
        identity = {"NodeName": node.name, "Datacenter": "dc1"}
        token = {"SecretID": self._agent_token(node), "NodeIdentities": [identity]}
        self._wait_for_token(leader(self.servers).api.put("/v1/acl/token", token)["AccessorID"])

    def create_token(self, *, service: str = "", rules: str = "") -> str:
        """Returns the secret of a new token."""
        token = leader(self.servers).api.create_token(service=service, rules=rules)
        self._wait_for_token(token["AccessorID"])
        return str(token["SecretID"])

    def _wait_for_token(self, accessor: str) -> None:
        # A client agent asks any server for a token, and remembers a refusal for half a minute.
        path = f"/v1/acl/token/{accessor}?stale"
        eventually(lambda: all(node.api.get(path) for node in self.servers), "the token to spread")

    def _create_first_tokens(self) -> None:
        _wait_for_end_of_legacy_mode(self.servers)
        api = leader(self.servers).api
        policy = {"Name": "dns", "Rules": DNS_RULES}
        eventually(lambda: api.put("/v1/acl/policy", policy), "access control to start")
        api.put("/v1/acl/token", {"SecretID": self.dns_token, "Policies": [{"Name": "dns"}]})
        for server in self.servers:
            self.create_agent_token(server)

    def _agent_token(self, node: Node) -> str:
        return self._agent_tokens.setdefault(node.name, str(uuid.uuid4()))

    def _common_config(self, node: Node, servers: Sequence[Node]) -> dict[str, Any]:
        config: dict[str, Any] = {
            "node_name": node.name,
            "bind_addr": node.host,
            "client_addr": node.host,
            "data_dir": str(node.data_dir),
            "retry_join": [server.host for server in servers],
            "retry_interval": "1s",
            "disable_update_check": True,
            "connect": {"enabled": True},
        }
        if self.is_secure:
            config |= {
                "encrypt": self.gossip_key,
                "ca_file": str(self.sandbox.directory / "consul-agent-ca.pem"),
                "verify_outgoing": True,
                "verify_server_hostname": True,
                "acl": {
                    "enabled": True,
                    "default_policy": "deny",
                    "enable_token_persistence": True,
                    "tokens": {"agent": self._agent_token(node), "default": self.dns_token},
                },
            }
        return config

    def _server_config(self, node: Node, servers: Sequence[Node]) -> dict[str, Any]:
        config = self._common_config(node, servers)
        config |= {"server": True, "bootstrap_expect": len(servers)}
        config["autopilot"] = {"server_stabilization_time": "1s"}
        if node.program is Program.TRIBUNE:
            config["serve_consul_agents"] = True
        else:
            config["performance"] = {"raft_multiplier": 1 if len(servers) == 1 else 2}
        if self.is_secure:
            config |= self._certificate("server")
            config |= {"verify_incoming": True, "auto_encrypt": {"allow_tls": True}}
            key = "initial_management" if node.program is Program.TRIBUNE else "master"
            config["acl"]["tokens"][key] = self.token
        return config

    def _client_config(self, node: Node, uses_auto_encrypt: bool) -> dict[str, Any]:
        config = self._common_config(node, self.servers)
        if self.is_secure and uses_auto_encrypt:
            config["auto_encrypt"] = {"tls": True}
        elif self.is_secure:
            config |= {**self._certificate("client"), "verify_incoming": True}
        return config

    def _certificate(self, role: str) -> dict[str, str]:
        stem = self.sandbox.directory / f"dc1-{role}-consul-0"
        return {"cert_file": f"{stem}.pem", "key_file": f"{stem}-key.pem"}


@contextmanager
def running_fleet(
    sandbox: Sandbox, program: Program, *, servers: int, clients: int, is_secure: bool = True
) -> Iterator[Fleet]:
    """Runs servers of `program` and Consul client agents, in a directory of their own."""
    directory = sandbox.directory / f"{program.value}-{uuid.uuid4().hex[:6]}"
    directory.mkdir()
    with Sandbox(directory) as own:
        fleet = Fleet(own, is_secure=is_secure)
        fleet.start_servers(program, servers)
        fleet.start_clients(clients)
        yield fleet


def leader(servers: Sequence[Node]) -> Node:
    """Waits until one of these servers says that it leads."""

    def find() -> list[Node]:
        running = [server for server in servers if server.is_running()]
        return [
            node for node in running if node.api.get("/v1/status/leader") == f"{node.host}:8300"
        ]

    return eventually(find, f"a leader among {servers}")[0]


def wait_for_write(node: Node) -> int:
    """Waits until the agent accepts a write, and returns the index of that write."""
    value = str(time.time()).encode()
    eventually(lambda: node.api.put("/v1/kv/healthy", value), f"a write through {node}")
    return int(node.api.get("/v1/kv/healthy")[0]["ModifyIndex"])


def wait_until_healthy(servers: Sequence[Node], index_min: int = 0) -> None:
    """Waits until autopilot reports full failure tolerance, with all servers at `index_min`."""
    full_tolerance = (len(servers) - 1) // 2

    def is_healthy() -> bool:
        health = leader(servers).api.get("/v1/operator/autopilot/health")
        is_current = all(server["LastIndex"] >= index_min for server in health["Servers"])
        return is_current and health["FailureTolerance"] == full_tolerance

    eventually(is_healthy, f"{servers} to be healthy")


def wait_until_ready_to_move(servers: Sequence[Node]) -> None:
    """Waits until these servers are in a state from which a migration can start."""
    # Autopilot's report may be seconds old. One that includes this write is current.
    index = wait_for_write(leader(servers))
    wait_until_healthy(servers, index_min=index)
    _wait_for_end_of_legacy_mode(servers)


def _wait_for_end_of_legacy_mode(servers: Sequence[Node]) -> None:
    """Waits until these servers answer requests about tokens.

    Consul 1.8 starts in its legacy ACL mode, in which such requests get 500. A server learns by
    gossip that it can leave the mode, and takes 50 to 80 s if that message is lost.
    """
    eventually(
        lambda: all(server.api.status("/v1/acl/token/self") != 500 for server in servers),
        f"{servers} to leave the legacy ACL mode",
        timeout=2 * DEADLINE_SECONDS,
    )


def wait_until_registered(node: Node) -> None:
    """Waits until the agent has synchronized its node, and the node's own check passes."""

    def is_registered() -> bool:
        entry = node.api.get(f"/v1/catalog/node/{node.name}")["Node"]
        checks = node.api.get(f"/v1/health/node/{node.name}")
        statuses = {check["CheckID"]: check["Status"] for check in checks}
        return bool(entry["TaggedAddresses"]) and statuses["serfHealth"] == "passing"

    node.process.wait_until(is_registered, f"{node} to register")


def new_gossip_key() -> str:
    return base64.b64encode(os.urandom(32)).decode()
