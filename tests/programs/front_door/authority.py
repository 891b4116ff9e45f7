"""Pebble as a CA with its own name server, and a relay that can interfere with its responses."""

import json
import ssl
import threading
from collections.abc import Callable
from dataclasses import dataclass
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any

from harness import Sandbox, fetch, free_port


class Pebble:
    """It validates on ports 80 and 443. `clients` trusts the certificates that it issues.

    With `resolver`, it looks names up there instead of in its own name server.
    """

    def __init__(self, sandbox: Sandbox, *, resolver: str = "", **settings: Any) -> None:
        self.port, management, dns, self._dns_management = (free_port() for _ in range(4))
        self.directory = f"https://127.0.0.1:{self.port}/dir"
        self.ca_file = sandbox.directory / "pebble.pem"
        self.key_file = sandbox.directory / "pebble.key"
        self_signed(sandbox, "pebble", "IP:127.0.0.1", days=1)
        self.api_tls = ssl.create_default_context(cafile=self.ca_file)
        name_server = sandbox.start(
            "dns",
            "pebble-challtestsrv",
            *("-http01=", "-https01=", "-tlsalpn01=", "-defaultIPv6="),
            *(f"-dns01=127.0.0.1:{dns}", f"-management=127.0.0.1:{self._dns_management}"),
        )
        config = {
            "listenAddress": f"127.0.0.1:{self.port}",
            "managementListenAddress": f"127.0.0.1:{management}",
            "certificate": str(self.ca_file),
            "privateKey": str(self.key_file),
            "httpPort": 80,
            "tlsPort": 443,
            **settings,
        }
        self.process = sandbox.start(
            "pebble",
            "pebble",
            f"-config={sandbox.write('pebble.json', json.dumps({'pebble': config}))}",
            f"-dnsserver={resolver or f'127.0.0.1:{dns}'}",
            # Without these it sleeps, refuses and skips validations at random.
            env={"PEBBLE_VA_NOSLEEP": "1", "PEBBLE_WFE_NONCEREJECT": "0", "PEBBLE_AUTHZREUSE": "0"},
        )
        self._management = management
        name_server.wait_for_ports(self._dns_management)
        self.trust()

    def trust(self) -> None:
        """Pebble makes a new root at each start."""
        self.process.wait_for_ports(self.port, self._management)
        root = fetch(self._management, "/roots/0", tls=self.api_tls).text
        self.clients = ssl.create_default_context(cadata=root)

    def resolve_to(self, address: str) -> None:
        """Gives every name this address."""
        body = json.dumps({"ip": address}).encode()
        response = fetch(self._dns_management, "/set-default-ipv4", method="POST", body=body)
        assert response.status == 200

    def accounts(self) -> int:
        return self.process.log().count("accounts in memory")

    def orders(self) -> int:
        return self.process.log().count("Added order")

    def certificates(self) -> int:
        return self.process.log().count("Issued certificate serial")


def self_signed(sandbox: Sandbox, name: str, alternative_name: str, days: int) -> None:
    """Writes NAME.pem and NAME.key."""
    sandbox.run(
        *("openssl", "req", "-x509", "-nodes", "-subj", f"/CN={name}", "-days", str(days)),
        *("-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256"),
        *("-addext", f"subjectAltName={alternative_name}", "-addext", "basicConstraints=CA:FALSE"),
        *("-out", f"{name}.pem", "-keyout", f"{name}.key"),
    )


def expire(sandbox: Sandbox, name: str) -> None:
    """Replaces NAME.pem by a certificate with no days of validity, which has expired at once."""
    files = ("-in", f"{name}.pem", "-signkey", f"{name}.key", "-out", "expired")
    sandbox.run("openssl", "x509", "-days", "0", *files)
    (sandbox.directory / "expired").replace(sandbox.directory / f"{name}.pem")


@dataclass
class Reply:
    status: int
    headers: dict[str, str]
    body: bytes


# Gets the path of a request, and a function that asks Pebble.
Rule = Callable[[str, Callable[[], Reply]], Reply]


class Relay(ThreadingHTTPServer):
    """A CA whose responses come from `rule`. `paths` lists all requests."""

    def __init__(self, sandbox: Sandbox, pebble: Pebble, rule: Rule) -> None:
        super().__init__(("127.0.0.1", free_port()), _Handler)
        self.pebble, self.rule = pebble, rule
        self.paths: list[str] = []
        self.url = f"https://127.0.0.1:{self.server_port}"
        self.directory = f"{self.url}/dir"
        tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        tls.load_cert_chain(pebble.ca_file, pebble.key_file)
        self.socket = tls.wrap_socket(self.socket, server_side=True)
        threading.Thread(target=self.serve_forever, daemon=True).start()
        sandbox.callback(self.server_close)
        sandbox.callback(self.shutdown)


class _Handler(BaseHTTPRequestHandler):
    server: Relay

    def do_POST(self) -> None:
        length = self.headers["Content-Length"]
        body = self.rfile.read(int(length)) if length else None
        self.server.paths.append(self.path)
        reply = self.server.rule(self.path, lambda: self._ask_pebble(body))
        self.send_response_only(reply.status)
        for name, value in {**reply.headers, "Content-Length": str(len(reply.body))}.items():
            self.send_header(name, value)
        self.end_headers()
        self.wfile.write(reply.body)

    def do_GET(self) -> None:
        self.do_POST()

    def do_HEAD(self) -> None:
        self.do_POST()

    def _ask_pebble(self, body: bytes | None) -> Reply:
        """Pebble builds its URLs from the header Host, so they lead to the relay."""
        pebble = self.server.pebble
        headers = [field for field in self.headers.items() if field[0].lower() != "content-length"]
        response = fetch(
            pebble.port,
            self.path,
            method=self.command,
            headers=headers,
            body=body,
            tls=pebble.api_tls,
        )
        kept = {name: value for name, value in response.headers.items() if name in _KEPT_HEADERS}
        return Reply(response.status, kept, response.body)


_KEPT_HEADERS = ("Content-Type", "Location", "Replay-Nonce")
