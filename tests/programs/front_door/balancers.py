"""Balancers that order certificates, and clients that verify them."""

import http.client
import json
import socket
import ssl
from contextlib import closing
from dataclasses import dataclass
from typing import Any

from authority import Pebble

from harness import DEADLINE_SECONDS, Agent, Instance, Process, eventually, is_listening

HOST = "shop.example.test"
FIRST, SECOND = "127.0.0.11", "127.0.0.12"


@dataclass(frozen=True)
class Balancer:
    address: str
    process: Process
    pebble: Pebble

    def serial(self, host: str = HOST) -> str:
        """Sends a request on a new connection, and returns the certificate's serial number."""
        return request(self.address, host, self.pebble.clients)

    def wait_for_serial(self, host: str = HOST, *, after: str = "") -> str:
        def new_serial() -> str:
            serial = self.serial(host)
            return "" if serial == after else serial

        return eventually(new_serial, f"a new certificate for {host} at {self.address}")

    def orders(self) -> int:
        return self.process.log().count("ordering a certificate")


def request(address: str, host: str, tls: ssl.SSLContext, status: int = 200) -> str:
    with (
        socket.create_connection((address, 443), DEADLINE_SECONDS) as plain,
        tls.wrap_socket(plain, server_hostname=host) as secure,
        closing(http.client.HTTPConnection(host)) as connection,
    ):
        certificate: Any = secure.getpeercert()
        connection.sock = secure
        connection.request("GET", "/")
        response = connection.getresponse()
        body = response.read()
        assert (response.status, body == b"shop-1") == (status, status == 200)
        return certificate["serialNumber"]


def handshake(address: str, host: str, tls: ssl.SSLContext) -> str:
    """Returns the certificate's serial number, and sends no request."""
    with (
        socket.create_connection((address, 443), DEADLINE_SECONDS) as plain,
        tls.wrap_socket(plain, server_hostname=host) as secure,
    ):
        certificate: Any = secure.getpeercert()
        return certificate["serialNumber"]


def settings(pebble: Pebble, address: str, **acme: Any) -> dict[str, Any]:
    ca = {"directory": pebble.directory, "ca_file": str(pebble.ca_file), "accept_terms": True}
    return {
        "listen": f"{address}:80",
        "listen_https": f"{address}:443",
        "redirect_to_https": True,
        "routes_from_tags": True,
        "allowed_hosts": ["*.example.test"],
        "acme": {"email": "ops@example.test", **ca, **acme},
    }


def start(agent: Agent, pebble: Pebble, address: str, *flags: str, **acme: Any) -> Balancer:
    return Balancer(address, run(agent, address, settings(pebble, address, **acme), *flags), pebble)


def run(agent: Agent, address: str, block: dict[str, Any], *flags: str) -> Process:
    file = agent.sandbox.write(f"{address}.json", json.dumps({"load_balancer": [block]}))
    process = agent.spawn(f"lb-{address}", "lb", f"-config-file={file}", *flags)
    process.wait_until(lambda: is_listening(443, address), "the balancer to listen")
    return process


def register(agent: Agent, *hosts: str) -> None:
    Instance(agent, "shop-1").register("shop", *(f"urlprefix-{host}/" for host in hosts))


def keys(agent: Agent, part: str) -> list[str]:
    """The shared keys whose names contain `part`."""
    return [key for key in agent.api.get("/v1/kv/tribune/acme/?keys") if part in key]


def wait_for_balancers(agent: Agent, count: int) -> None:
    eventually(lambda: len(keys(agent, "/balancers/")) == count, f"{count} balancers")


def problems(agent: Agent) -> list[dict[str, Any]]:
    found = json.loads(agent.run("status", "-format=json", check=False).stdout)["Problems"]
    return [problem for problem in found if problem["Kind"] == "balancer-certificate"]


def wait_for_problem(agent: Agent, cause: str) -> dict[str, Any]:
    def matching() -> dict[str, Any]:
        (problem,) = problems(agent)
        assert cause in problem["Cause"], problem
        return problem

    return eventually(matching, f"a problem with {cause!r}")
