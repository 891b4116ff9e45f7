"""Reads sets of tags, registers them, and sends their requests to a proxy.

README.md in the directory `SETS` describes the format.
"""

import http.client
import json
import re
import socket
import ssl
import threading
from contextlib import closing, suppress
from dataclasses import dataclass, field
from http.server import BaseHTTPRequestHandler
from pathlib import Path
from socketserver import ThreadingTCPServer
from urllib.parse import urlsplit

from harness import DEADLINE_SECONDS, Sandbox

SETS = Path(__file__).parents[3] / "crates/core/routes/testdata/tags"
SERVICE_PORT = 8000
OTHER_PORT = 8080
AUTH_PORT = 9091

# Each proxy has its own way with these. The user guide lists the differences.
IGNORED_IN_REQUESTS = {
    *("accept-encoding", "content-length", "user-agent", "via", "forwarded", "x-real-ip"),
    *("x-forwarded-for", "x-forwarded-host", "x-forwarded-port", "x-forwarded-server"),
    "x-traefik-router",
}
IGNORED_IN_RESPONSES = {"connection", "content-length", "content-type", "date", "via"}


@dataclass
class Request:
    line: str
    expected: str = ""
    # What Tribune does, if that is something else.
    ours: str | None = None


@dataclass
class Service:
    name: str
    tags: list[str] = field(default_factory=list)
    check: str | None = None


@dataclass
class TagSet:
    name: str
    syntax: str = "v3"
    # False if the entry point at port 443 has no `http.tls`.
    has_entry_point_tls: bool = True
    services: list[Service] = field(default_factory=list)
    requests: list[Request] = field(default_factory=list)
    warnings: list[str] = field(default_factory=list)

    def instance_at(self, address: str) -> str:
        """Returns `web` for the first instance of that service, and `web#2` for the second."""
        names = [service.name for service in self.services[: int(address.split(".")[3])]]
        count = names.count(names[-1])
        return names[-1] if count == 1 else f"{names[-1]}#{count}"

    def names_entry_point_http(self) -> bool:
        tags = (tag for service in self.services for tag in service.tags)
        return any(re.search(r"entrypoints=https?$", tag, re.IGNORECASE) for tag in tags)


def read_sets(*files: str) -> list[TagSet]:
    sets: list[TagSet] = []
    for line in (line for name in files for line in (SETS / name).read_text().splitlines()):
        word, _, rest = line.strip().partition(" ")
        if word == "set":
            sets.append(TagSet(rest))
        elif word == "syntax":
            sets[-1].syntax = rest
        elif word == "service":
            sets[-1].services.append(Service(rest))
        elif word == "check":
            sets[-1].services[-1].check = rest
        elif word == "without":
            sets[-1].has_entry_point_tls = False
        elif word == "warning":
            sets[-1].warnings.append(rest)
        elif word == "=>":
            sets[-1].requests[-1].expected = rest
        elif word == "tribune":
            sets[-1].requests[-1].ours = rest
        elif line.startswith("  "):
            sets[-1].services[-1].tags.append(line.strip())
        elif word.isupper():
            sets[-1].requests.append(Request(line))
    return sets


def send(tag_set: TagSet, request: Request, proxy: str) -> str:
    """Sends the request to the address `proxy`, and describes the result in one line."""
    start, *fields = request.line.split(" | ")
    method, location = start.split(" ")
    url = urlsplit(location)
    sent = {"host": url.netloc} | {
        name.lower(): value for name, value in (line.split(": ", 1) for line in fields)
    }
    port = url.port or (443 if url.scheme == "https" else 80)
    with closing(http.client.HTTPConnection(proxy, port, timeout=DEADLINE_SECONDS)) as connection:
        try:
            connection.connect()
            if url.scheme == "https":
                connection.sock = _TRUSTING.wrap_socket(
                    connection.sock, server_hostname=url.hostname
                )
            target = location.removeprefix(f"{url.scheme}://{url.netloc}")
            connection.request(method, target, b"body" if method == "POST" else None, sent)
            response = connection.getresponse()
            body = response.read()
        except ConnectionError, ssl.SSLError:
            return "no connection"
    if response.status in (500, 502) or (response.status == 503 and b"certificate" in body):
        return "bad instance"
    received = {name.lower(): value for name, value in response.getheaders()}
    if not body.startswith(b'{"address"'):
        if "www-authenticate" in received:
            # A nonce may follow the realm.
            received["www-authenticate"] = received["www-authenticate"].split(",")[0]
        kept = ("location", "www-authenticate", "access-control-allow-origin")
        shown = [f"< {name}: {received[name]}" for name in kept if name in received]
        return " | ".join([str(response.status), *shown])
    echo = json.loads(body)
    words = [str(response.status), tag_set.instance_at(echo["address"]), echo["target"]]
    words += [f":{echo['port']}"] * (echo["port"] != SERVICE_PORT) + ["tls"] * echo["is_tls"]
    if "x-forwarded-for" in echo["headers"]:
        sent["x-forwarded-proto"] = url.scheme
    else:
        words.append("tcp")
    if "set-cookie" in received:
        received["set-cookie"] = _without_value(received["set-cookie"])
    request_changes = _changes(">", sent, echo["headers"], IGNORED_IN_REQUESTS)
    response_changes = _changes("<", {"x-echo": "1"}, received, IGNORED_IN_RESPONSES)
    return " | ".join([" ".join(words), *request_changes, *response_changes])


def _changes(
    arrow: str, before: dict[str, str], after: dict[str, str], ignored: set[str]
) -> list[str]:
    names = sorted((before.keys() | after.keys()) - ignored)
    changed = (name for name in names if before.get(name) != after.get(name))
    return [f"{arrow} {name}: {after.get(name, '(removed)')}" for name in changed]


def _without_value(cookie: str) -> str:
    pair, *attributes = cookie.split("; ")
    return "; ".join([pair.split("=")[0], *sorted(attributes)])


def start_instances(sandbox: Sandbox, certificate: Path, key: Path) -> None:
    """Serves every loopback address, with or without TLS."""
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    tls.load_cert_chain(certificate, key)
    for port in (SERVICE_PORT, OTHER_PORT, AUTH_PORT):
        server = sandbox.enter_context(_Server(port, tls))
        threading.Thread(target=server.serve_forever, args=(0.1,), daemon=True).start()
        sandbox.callback(server.shutdown)


class _Server(ThreadingTCPServer):
    daemon_threads = True
    allow_reuse_address = True

    def __init__(self, port: int, tls: ssl.SSLContext) -> None:
        super().__init__(("", port), _Handler)
        self._tls = tls

    def finish_request(self, request, client_address) -> None:
        # Proxies may hang up at any time, or refuse the certificate.
        with suppress(OSError):
            if request.recv(1, socket.MSG_PEEK) == b"\x16":
                with self._tls.wrap_socket(request, server_side=True) as secure:
                    super().finish_request(secure, client_address)
            else:
                super().finish_request(request, client_address)


class _Handler(BaseHTTPRequestHandler):
    """Describes the request. At `AUTH_PORT`, it admits those with the right cookie instead."""

    def do_GET(self) -> None:
        self.rfile.read(int(self.headers.get("Content-Length", 0)))
        address, port = self.connection.getsockname()
        if port != AUTH_PORT:
            echo = {
                "address": address,
                "port": port,
                "is_tls": isinstance(self.connection, ssl.SSLSocket),
                "target": self.requestline.split(" ")[1],
                "headers": {name.lower(): value for name, value in self.headers.items()},
            }
            self._respond(200, "X-Echo", "1", json.dumps(echo).encode())
        elif self.headers.get("Cookie") == "session=good":
            self._respond(200, "X-Forwarded-User", "user")
        else:
            self._respond(302, "Location", "https://login.example.org/")

    do_POST = do_OPTIONS = do_GET

    def _respond(self, status: int, name: str, value: str, body: bytes = b"") -> None:
        self.send_response_only(status)
        self.send_header(name, value)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)


_TRUSTING = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
_TRUSTING.check_hostname = False
_TRUSTING.verify_mode = ssl.CERT_NONE
