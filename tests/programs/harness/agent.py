"""Agents for tests. Each has a loopback address of its own, and the default ports."""

import re
import subprocess
from dataclasses import dataclass
from pathlib import Path

from .api import Api
from .process import Process, Sandbox, tribune_binary
from .waiting import eventually

MANAGEMENT_TOKEN = "11111111-2222-4333-8444-555555555555"
ACL_CONFIG = f"""acl {{
  enabled = true
  default_policy = "deny"
  tokens {{ initial_management = "{MANAGEMENT_TOKEN}", agent = "{MANAGEMENT_TOKEN}" }}
}}"""


class Agent:
    """A running agent. `env` points commands at it."""

    def __init__(self, sandbox: Sandbox, name: str, api: Api, *flags: str) -> None:
        self.sandbox = sandbox
        self.api = api
        self.env = {"CONSUL_HTTP_ADDR": f"{api.host}:{api.port}"}
        if api.token:
            self.env["CONSUL_HTTP_TOKEN"] = api.token
        common = [
            f"-bind={api.host}",
            f"-client={api.host}",
            '-hcl=telemetry { prometheus_retention_time = "1h", disable_hostname = true }',
        ]
        self.process = sandbox.start(name, tribune_binary(), "agent", *common, *flags)
        self.wait_until_ready()

    def wait_until_ready(self) -> None:
        self.process.wait_until(
            lambda: self.api.get("/v1/catalog/nodes") and self.roots()["Roots"],
            f"{self.process.name} to have a leader and a CA",
        )

    def roots(self) -> dict:
        return self.api.get("/v1/connect/ca/roots")

    def run(self, *arguments: str, check: bool = True) -> subprocess.CompletedProcess[str]:
        """Runs a `tribune` command against this agent."""
        return self.sandbox.run(tribune_binary(), *arguments, env=self.env, check=check)

    def spawn(self, name: str, *arguments: str) -> Process:
        """Starts a `tribune` command against this agent, in the background."""
        return self.sandbox.start(name, tribune_binary(), *arguments, env=self.env)


def dev_agent(sandbox: Sandbox, *flags: str, host: str = "127.0.0.1") -> Agent:
    """Starts a development agent, which serves xDS on port 8502."""
    return Agent(sandbox, "agent", Api(host), "-dev", "-node=dev", "-log-level=info", *flags)


def acl_agent(sandbox: Sandbox, *flags: str, host: str = "127.0.0.1") -> Agent:
    """Starts a development agent that denies by default. Its `api` has the management token.

    Its name is `node1`, as in the policies of the user guide.
    """
    flags = ("-dev", "-node=node1", "-log-level=info", f"-hcl={ACL_CONFIG}", *flags)
    return Agent(sandbox, "agent", Api(host, token=MANAGEMENT_TOKEN), *flags)


@dataclass(frozen=True)
class Cluster:
    """Both agents use the management token. `ca_file` verifies the client's gRPC port."""

    server: Agent
    client: Agent
    ca_file: Path


def secure_cluster(sandbox: Sandbox, *client_flags: str) -> Cluster:
    """Starts a cluster from `tribune setup`, with access control and TLS.

    The server is at 127.0.0.2. The client agent is at 127.0.0.1, and serves xDS with TLS on
    port 8503.
    """
    output = sandbox.run(tribune_binary(), "setup", "-servers=127.0.0.2", "-out=cluster").stdout
    (token,) = re.findall(r"CONSUL_HTTP_TOKEN=(\S+)", output)
    server = Agent(
        sandbox, "server", Api("127.0.0.2", token=token), "-config-dir=cluster/server-127-0-0-2"
    )
    client = Agent(
        sandbox,
        "client",
        Api(token=token),
        "-config-dir=cluster/clients",
        "-node=client",
        "-grpc-tls-port=8503",
        "-hcl=tls { grpc { use_auto_cert = true } }",
        *client_flags,
    )
    eventually(lambda: client.api.get("/v1/catalog/node/client"), "the client agent to register")
    # The cluster's built-in CA signs the certificates of client agents.
    roots = "".join(root["RootCert"] for root in client.roots()["Roots"])
    return Cluster(server, client, sandbox.write("grpc-ca.pem", roots))
