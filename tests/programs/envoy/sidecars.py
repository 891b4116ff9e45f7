"""Registers services in the mesh, and runs either proxy as their sidecar."""

from collections.abc import Iterable
from typing import Any

from harness import Agent, Envoy, connect_envoy, eventually, fetch, free_port

PROXIES = ("envoy", "tribune")


class Sidecar:
    """A registered instance and its sidecar. `upstreams` maps names to local ports.

    An upstream named `query:NAME` is a prepared query.
    """

    envoy: Envoy

    def __init__(
        self,
        agent: Agent,
        service: str,
        app_port: int = 0,
        upstreams: Iterable[str] = (),
        proxy: dict[str, Any] | None = None,
        **fields: Any,
    ) -> None:
        self.agent = agent
        self.service = service
        self.id = fields.get("ID", service)
        self.app_port = app_port or free_port()
        self.port = free_port()
        self.upstreams = {name: free_port() for name in upstreams}
        self._proxy = proxy or {}
        self._fields = fields
        self.register()

    def register(self) -> None:
        upstreams = [
            {
                "DestinationType": "prepared_query" if name.startswith("query:") else "service",
                "DestinationName": name.removeprefix("query:"),
                "LocalBindPort": port,
            }
            for name, port in self.upstreams.items()
        ]
        sidecar = {
            "Port": self.port,
            "Proxy": {"Upstreams": upstreams, **self._proxy},
            "Check": {"CheckID": f"health-{self.port}", "TTL": "1h", "Status": "passing"},
        }
        self.agent.api.register(
            self.service, self.app_port, Connect={"SidecarService": sidecar}, **self._fields
        )

    def start(self, proxy: str = "envoy", *flags: str) -> Sidecar:
        name, flags = f"{proxy}-for-{self.id}", (f"-sidecar-for={self.id}", *flags)
        if proxy == "envoy":
            self.envoy = connect_envoy(self.agent, name, *flags)
            self.envoy.wait_until_ready()
            self.process = self.envoy.process
        else:
            self.process = self.agent.spawn(name, "connect", "proxy", *flags)
        ports = [self.port, *self.upstreams.values()]
        self.process.wait_for_ports(*ports)
        return self

    def set_health(self, status: str) -> None:
        self.agent.api.set_check(f"health-{self.port}", status)

    def call(self, upstream: str, path: str = "/") -> str:
        """Returns the instance that served a request, which must succeed."""
        return served_by(self.upstreams[upstream], path)

    def wait_for(self, upstream: str, *instances: str) -> None:
        for instance in instances:
            eventually(lambda i=instance: self.call(upstream) == i, f"a response from {instance}")

    def wait_for_status(self, upstream: str, status: int) -> None:
        eventually(lambda: fetch(self.upstreams[upstream]).status == status, f"status {status}")


def served_by(port: int, path: str = "/", **options: Any) -> str:
    response = fetch(port, path, **options)
    assert response.status == 200, f"{response.status} {response.text}"
    return response.json()["instance"]


def set_protocol(agent: Agent, protocol: str, *services: str) -> None:
    for service in services:
        agent.api.write_entry("service-defaults", service, Protocol=protocol)


def set_intention(agent: Agent, source: str, destination: str, action: str) -> None:
    path = f"/v1/connect/intentions/exact?source={source}&destination={destination}"
    agent.api.put(path, {"Action": action})


def subsets(*versions: str) -> dict[str, Any]:
    return {version: {"Filter": f"Service.Meta.version == {version}"} for version in versions}


def failed_updates(envoy: Envoy) -> list[str]:
    """Returns the log lines about resources that Envoy has rejected, or has waited for in vain."""
    lines = envoy.process.log().splitlines()
    return [line for line in lines if "rejected" in line or "initial fetch timed out" in line]
