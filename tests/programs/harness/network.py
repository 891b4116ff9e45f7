"""The tests' private network: its ports, and single HTTP requests."""

import fcntl
import functools
import http.client
import itertools
import json
import socket
import ssl
import struct
from collections.abc import Iterable, Mapping
from contextlib import closing
from dataclasses import dataclass
from typing import Any

from .waiting import DEADLINE_SECONDS

_SIOCGIFFLAGS = 0x8913
_IFF_UP = 1

# Below the ports that Tribune, Nomad and the kernel assign.
_ports = itertools.count(10000)


@functools.cache
def require_private_network() -> None:
    """Exits unless loopback is the only interface that is up when the suite starts."""
    interfaces = [name for _, name in socket.if_nameindex() if _is_up(name)]
    if interfaces != ["lo"]:
        raise SystemExit(
            f"this suite needs its own network namespace with only lo up, but found {interfaces}: "
            "run it with `cargo xtask programs --only NAME`"
        )


def _is_up(interface: str) -> bool:
    with socket.socket() as probe:
        reply = fcntl.ioctl(probe, _SIOCGIFFLAGS, struct.pack("40s", interface.encode()))
    return bool(struct.unpack_from("H", reply, 16)[0] & _IFF_UP)


def free_port() -> int:
    """Returns a port that no earlier call has returned."""
    return next(_ports)


def is_listening(port: int, host: str = "127.0.0.1") -> bool:
    with socket.socket() as probe:
        probe.settimeout(DEADLINE_SECONDS)
        return probe.connect_ex((host, port)) == 0


@dataclass(frozen=True)
class Response:
    status: int
    headers: http.client.HTTPMessage
    body: bytes

    @property
    def text(self) -> str:
        return self.body.decode(errors="replace")

    def json(self) -> Any:
        return json.loads(self.body)


def fetch(
    port: int,
    path: str = "/",
    *,
    host: str = "127.0.0.1",
    method: str = "GET",
    headers: Mapping[str, str] | Iterable[tuple[str, str]] = (),
    body: bytes | None = None,
    tls: ssl.SSLContext | None = None,
) -> Response:
    """Sends one request on a new connection, with the path and headers exactly as given."""
    fields = list(headers.items() if isinstance(headers, Mapping) else headers)
    if body is not None:
        fields.append(("Content-Length", str(len(body))))
    connection = (
        http.client.HTTPSConnection(host, port, timeout=DEADLINE_SECONDS, context=tls)
        if tls
        else http.client.HTTPConnection(host, port, timeout=DEADLINE_SECONDS)
    )
    with closing(connection):
        has_host = any(name.lower() == "host" for name, _ in fields)
        connection.putrequest(method, path, skip_host=has_host)
        for name, value in fields:
            connection.putheader(name, value)
        connection.endheaders(body)
        response = connection.getresponse()
        return Response(response.status, response.headers, response.read())
