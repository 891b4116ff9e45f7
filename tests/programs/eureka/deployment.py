"""Three servers and a client agent with access control, which all serve Eureka's protocol."""

import re
from collections.abc import Sequence

from protocol import Registry

from harness import Agent, Api, Sandbox, eventually, tribune_binary

CLIENT = "127.0.0.1"
SERVERS = ("127.0.0.2", "127.0.0.3", "127.0.0.4")
AGENTS = (*SERVERS, CLIENT)
NODE_RULE = 'node_prefix "" { policy = "read" }\n'
DISCOVERY_RULES = NODE_RULE + 'service_prefix "" { policy = "read" }\n'


class Deployment:
    """With `tls`, the servers serve the protocol with TLS."""

    def __init__(self, sandbox: Sandbox, *, tls: bool = False) -> None:
        self.sandbox = sandbox
        servers = "-servers=" + ",".join(SERVERS)
        setup = sandbox.run(tribune_binary(), "setup", servers, "-out=cluster")
        (self.token,) = re.findall(r"CONSUL_HTTP_TOKEN=(\S+)", setup.stdout)
        self._ca_file = sandbox.directory / "cluster/ca/ca.pem" if tls else None
        flag = "-hcl=eureka { enabled = true, tls = true }" if tls else "-eureka"
        self.processes = {
            host: sandbox.start(host, tribune_binary(), "agent", _config_flag(host), flag)
            for host in SERVERS
        }
        flags = ("-config-dir=cluster/clients", "-node=client", "-eureka")
        self.client = Agent(sandbox, "client", self.api(CLIENT), *flags)
        self.processes[CLIENT] = self.client.process
        self.wait_until_healthy()

    def api(self, host: str) -> Api:
        return Api(host, token=self.token)

    def registry(self, host: str, token: str | None = None) -> Registry:
        """Returns an agent's address, by default with the management token."""
        password = self.token if token is None else token
        return Registry(host, password=password, ca_file=self._ca_file if host in SERVERS else None)

    def registries(self, service: str, hosts: Sequence[str] = SERVERS) -> list[Registry]:
        """Returns addresses with a token that may only register one service, and discover all."""
        token = self.create_token(DISCOVERY_RULES + f'service "{service}" {{ policy = "write" }}')
        return [self.registry(host, token) for host in hosts]

    def create_token(self, rules: str) -> str:
        return self.client.api.create_token(rules=rules)["SecretID"]

    def catalog(self, service: str) -> list[dict]:
        """Returns the instances of a service, as Consul's clients see them."""
        return self.client.api.get(f"/v1/health/service/{service}")

    def leader(self) -> str:
        return self.client.api.get("/v1/status/leader").partition(":")[0]

    def wait_until_healthy(self) -> None:
        def is_healthy() -> bool:
            health = self.client.api.get("/v1/operator/autopilot/health")
            return health["FailureTolerance"] == 1 and all(
                self.registry(host).read("apps/") for host in AGENTS
            )

        eventually(is_healthy, "three healthy voters, and a list from each agent")


def _config_flag(server: str) -> str:
    return "-config-dir=cluster/server-" + server.replace(".", "-")
