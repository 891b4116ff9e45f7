"""Single requests in Eureka's protocol, for Tribune and for Eureka's own server alike."""

import base64
import json
import ssl
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any
from urllib.parse import quote
from xml.etree import ElementTree

from harness import Response, fetch

JSON = "application/json"
XML = "application/xml"
DATA_CENTER = {"@class": "com.netflix.appinfo.InstanceInfo$DefaultDataCenterInfo", "name": "MyOwn"}

Document = dict[str, Any]


@dataclass(frozen=True)
class Registry:
    """The address of a server. With a `ca_file`, requests use TLS."""

    host: str
    port: int = 8761
    password: str = ""
    ca_file: Path | None = None

    @property
    def url(self) -> str:
        scheme = "https" if self.ca_file else "http"
        credentials = f"user:{self.password}@" if self.password else ""
        return f"{scheme}://{credentials}{self.host}:{self.port}/eureka"

    def headers(self, media_type: str = JSON) -> dict[str, str]:
        headers = {"Accept": media_type}
        if self.password:
            credentials = base64.b64encode(f"user:{self.password}".encode()).decode()
            headers["Authorization"] = f"Basic {credentials}"
        return headers

    def send(
        self, method: str, path: str, instance: Document | None = None, media_type: str = JSON
    ) -> Response:
        """Sends a request to a path below `/eureka/`."""
        headers = self.headers(media_type)
        body = None
        if instance is not None:
            headers["Content-Type"] = media_type
            body = _encode(instance, media_type)
        return fetch(
            self.port,
            f"/eureka/{path}",
            host=self.host,
            method=method,
            headers=headers,
            body=body,
            tls=ssl.create_default_context(cafile=self.ca_file) if self.ca_file else None,
        )

    def read(self, path: str, media_type: str = JSON) -> Document:
        response = self.send("GET", path, media_type=media_type)
        assert response.status == 200, f"GET {path}: {response.status} {response.text}"
        return decode(response)

    def register(self, instance: Document) -> None:
        response = self.send("POST", f"apps/{instance['app']}", instance)
        assert response.status == 204, f"{response.status} {response.text}"

    def cancel(self, instance: Document) -> None:
        response = self.send("DELETE", instance_path(instance))
        assert response.status == 200, f"{response.status} {response.text}"

    def ids(self, service: str) -> list[str]:
        """Returns the ids of a service's instances in the full list."""
        found = instances(self.read("apps/"))
        return sorted(id_of(instance) for instance in found if instance["app"] == service.upper())


def new_instance(service: str, instance_id: str, **fields: Any) -> Document:
    """Returns a registration whose lease outlasts every test."""
    return {
        "instanceId": instance_id,
        "app": service.upper(),
        "hostName": "127.0.0.1",
        "ipAddr": "127.0.0.1",
        "port": {"$": 8080, "@enabled": "true"},
        "vipAddress": service,
        "status": "UP",
        "dataCenterInfo": DATA_CENTER,
        "leaseInfo": {"renewalIntervalInSecs": 30, "durationInSecs": 3600},
        **fields,
    }


def id_of(instance: Document) -> str:
    return instance.get("instanceId") or instance["hostName"]


def instance_path(instance: Document) -> str:
    return f"apps/{instance['app']}/{quote(id_of(instance))}"


def applications(document: Document) -> list[Document]:
    """Returns the applications in any response."""
    if "application" in document:
        return [document["application"]]
    return document.get("applications", {}).get("application", [])


def instances(document: Document) -> Iterator[Document]:
    """Yields the instances in any response."""
    if "instance" in document:
        yield document["instance"]
    for application in applications(document):
        yield from application["instance"]


def decode(response: Response) -> Document:
    """Decodes JSON, or XML to the same form: `@NAME` is an attribute, and `$` is text."""
    if response.headers.get_content_type() == JSON:
        return response.json()
    root = ElementTree.fromstring(response.body)
    return {root.tag: _from_element(root)}


def _from_element(element: ElementTree.Element) -> Any:
    fields: Document = {f"@{name}": value for name, value in element.attrib.items()}
    for child in element:
        if (element.tag, child.tag) in _REPEATED_ELEMENTS:
            fields.setdefault(child.tag, []).append(_from_element(child))
        else:
            fields[child.tag] = _from_element(child)
    if not fields:
        return element.text or ""
    if element.text and len(element) == 0:
        fields["$"] = element.text
    return fields


def _encode(instance: Document, media_type: str) -> bytes:
    if media_type == JSON:
        return json.dumps({"instance": instance}).encode()
    return ElementTree.tostring(_to_element("instance", instance), encoding="utf-8")


def _to_element(name: str, value: Any) -> ElementTree.Element:
    # Eureka's XML doubles each underscore in a name, and spells one field differently.
    tag = name.replace("_", "__").replace("overriddenStatus", "overriddenstatus")
    element = ElementTree.Element(tag)
    fields = value if isinstance(value, dict) else {"$": value}
    for key, field in fields.items():
        text = str(field).lower() if isinstance(field, bool) else str(field)
        if key == "$":
            element.text = text
        elif key.startswith("@"):
            element.set(key[1:], text)
        else:
            element.append(_to_element(key, field))
    return element


_REPEATED_ELEMENTS = {("applications", "application"), ("application", "instance")}
