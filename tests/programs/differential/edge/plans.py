"""A route and the requests for it, in plain data that both proxies and the clients read."""

from dataclasses import dataclass
from typing import Any, Literal

from script import Fields

Json = dict[str, Any]
Peer = Literal["traefik", "envoy"]

# The loopback addresses that clients connect from.
INSIDER, OUTSIDER = "127.0.1.2", "127.0.2.2"
TRUSTED_PROXY = "127.0.3.2"
# Its connections start with a header of the PROXY protocol.
TCP_PROXY = "127.0.4.2"

HTTP_PORT, HTTPS_PORT = 80, 8443
# Their TCP routes send this version of the PROXY protocol to the instance.
TCP_PORTS = {1: 7001, 2: 7002}

INSTANCE_PORTS = {"stable": 9001, "canary": 9002}
PROXIED_PORT, PASSTHROUGH_PORT, AUTH_PORT, COLLECTOR_PORT = 9003, 9004, 9005, 9006
INSTANCE_ADDRESS = "127.0.0.1"

PASSTHROUGH_HOST = "vault.door.test"
# The names in each certificate. The first certificate is the default.
CERTIFICATES = {
    "default": ("default.test",),
    "wildcard": ("*.door.test",),
    "exact": ("shop.door.test", "shop.test"),
    "deep": ("*.shop.door.test",),
}
STICKY_COOKIE = "seat"
BODY_BYTES_MAX = 1000


@dataclass(frozen=True)
class Step:
    """One middleware, as each proxy spells it."""

    kind: str
    ours: Json
    theirs: Json


@dataclass(frozen=True)
class Request:
    """Each has a connection of its own."""

    host: str
    target: str = "/"
    method: str = "GET"
    headers: Fields = ()
    is_http2: bool = False
    # None without TLS, and empty to name no server.
    server_name: str | None = None
    source: str = INSIDER
    # The version of the PROXY protocol, and the client that its header names, if any.
    preamble: tuple[int, str] | None = None
    # The version of the PROXY protocol that the instance gets, through a TCP route.
    tcp_route: int | None = None
    body_bytes: int | None = None
    is_chunked: bool = False
    trailers: Fields = ()


@dataclass(frozen=True)
class Plan:
    """`percents` splits the requests between `stable` and `canary`."""

    theme: str
    host: str
    requests: tuple[Request, ...]
    steps: tuple[Step, ...] = ()
    percents: tuple[int, int] | None = None
    is_sticky: bool = False
    peer: Peer = "traefik"

    def has(self, kind: str) -> bool:
        return any(step.kind == kind for step in self.steps)
