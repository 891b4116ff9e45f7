"""A client for the agent's HTTP API. Keyword arguments in CamelCase are JSON fields."""

import json
import uuid
from dataclasses import dataclass
from typing import Any

from .network import fetch


class ApiError(Exception):
    """The agent responded with a status other than 200."""


@dataclass(frozen=True)
class Api:
    host: str = "127.0.0.1"
    port: int = 8500
    token: str = ""

    def request(self, method: str, path: str, body: Any = None) -> Any:
        """Sends `body` to a path such as `/v1/agent/self`, and decodes the response.

        Bytes are sent as they are, and any other value as JSON.
        """
        response = fetch(
            self.port,
            path,
            host=self.host,
            method=method,
            headers={"X-Consul-Token": self.token} if self.token else {},
            body=body if body is None or isinstance(body, bytes) else json.dumps(body).encode(),
        )
        if response.status != 200:
            raise ApiError(f"{method} {path}: {response.status} {response.text}")
        return response.json() if response.body else None

    def status(self, path: str) -> int:
        """Returns the status of a GET request."""
        return fetch(self.port, path, host=self.host, headers={"X-Consul-Token": self.token}).status

    def get(self, path: str) -> Any:
        return self.request("GET", path)

    def put(self, path: str, body: Any = None) -> Any:
        return self.request("PUT", path, body)

    def delete(self, path: str) -> Any:
        return self.request("DELETE", path)

    def register(self, name: str, port: int, **fields: Any) -> None:
        service = {"Name": name, "Address": "127.0.0.1", "Port": port, **fields}
        self.put("/v1/agent/service/register", service)

    def deregister(self, service_id: str) -> None:
        self.put(f"/v1/agent/service/deregister/{service_id}")

    def set_check(self, check_id: str, status: str) -> None:
        """Sets a TTL check to passing, warning or critical."""
        self.put(f"/v1/agent/check/update/{check_id}", {"Status": status})

    def write_entry(self, kind: str, name: str, **fields: Any) -> None:
        self.put("/v1/config", {"Kind": kind, "Name": name, **fields})

    def delete_entry(self, kind: str, name: str) -> None:
        self.delete(f"/v1/config/{kind}/{name}")

    def create_token(self, *, service: str = "", rules: str = "") -> Any:
        """Returns a new token, with its `SecretID` and `AccessorID`."""
        token = {}
        if service:
            token["ServiceIdentities"] = [{"ServiceName": service}]
        if rules:
            policy = self.put("/v1/acl/policy", {"Name": uuid.uuid4().hex, "Rules": rules})
            token["Policies"] = [{"ID": policy["ID"]}]
        return self.put("/v1/acl/token", token)

    def metric(self, name: str) -> float:
        """Returns a gauge or a counter such as `xds.server.streams`, summed over its labels."""
        path = "/v1/agent/metrics?format=prometheus"
        response = fetch(self.port, path, host=self.host, headers={"X-Consul-Token": self.token})
        if response.status != 200:
            raise ApiError(f"GET {path}: {response.status} {response.text}")
        series = "consul_" + name.replace(".", "_")
        lines = response.text.splitlines()
        samples = [line for line in lines if line.startswith((series + " ", series + "{"))]
        return sum(float(sample.split()[-1]) for sample in samples)
