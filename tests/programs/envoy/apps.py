"""The applications behind the proxies. Each runs in threads of the test, and returns its port."""

import json
import socket
import socketserver
import ssl
import threading
from collections import Counter
from contextlib import suppress
from http.server import BaseHTTPRequestHandler

from harness import DEADLINE_SECONDS, Sandbox, free_port

# All instances share this, because a retry may go to another one.
_attempts: Counter[str] = Counter()


def http_app(sandbox: Sandbox, instance: str, tls: ssl.SSLContext | None = None) -> int:
    """Describes each request in JSON. These request headers make it misbehave:

    - `x-fail: 503,reset` fails the first two attempts that have the same `x-call` header.
    - `x-hang` makes it wait until the proxy gives up.
    """

    class Handler(BaseHTTPRequestHandler):
        protocol_version = "HTTP/1.1"
        disable_nagle_algorithm = True

        def respond(self) -> None:
            body = self.rfile.read(int(self.headers.get("content-length", 0)))
            outcome = self.outcome()
            if "x-hang" in self.headers:
                self.rfile.read(1)
            if "x-hang" in self.headers or outcome == "reset":
                self.close_connection = True
                return
            description = {
                "instance": instance,
                # `self.path` would hide a leading double slash.
                "path": self.requestline.split()[1],
                "headers": {n.lower(): ",".join(self.headers.get_all(n)) for n in self.headers},
                "body": body.decode(),
            }
            content = json.dumps(description).encode()
            self.send_response_only(int(outcome))
            self.send_header("content-length", str(len(content)))
            for name in ("x-one", "x-two", "x-three"):
                self.send_header(name, "app")
            self.end_headers()
            self.wfile.write(content)

        def outcome(self) -> str:
            if "x-fail" not in self.headers:
                return "200"
            call = self.headers["x-call"]
            remaining = self.headers["x-fail"].split(",")[_attempts[call] :]
            _attempts[call] += 1
            return remaining[0] if remaining else "200"

        do_GET = do_POST = do_PUT = do_DELETE = respond

    return _serve(sandbox, Handler, tls)


def echo_app(sandbox: Sandbox) -> int:
    """Sends back the bytes that it receives."""

    class Handler(socketserver.BaseRequestHandler):
        def handle(self) -> None:
            while data := self.request.recv(65536):
                self.request.sendall(data)

    return _serve(sandbox, Handler)


def connect(port: int) -> socket.socket:
    return socket.create_connection(("127.0.0.1", port), DEADLINE_SECONDS)


def echoes(connection: socket.socket) -> bool:
    """Returns whether a connection reaches `echo_app`."""
    try:
        connection.sendall(b"?")
        return connection.recv(1) == b"?"
    except ConnectionError:
        return False


def port_echoes(port: int) -> bool:
    with connect(port) as connection:
        return echoes(connection)


def _serve(sandbox: Sandbox, handler: type, tls: ssl.SSLContext | None = None) -> int:
    class Server(socketserver.ThreadingTCPServer):
        daemon_threads = True
        request_queue_size = 128

        def finish_request(self, request, client_address) -> None:
            # Proxies may hang up at any time.
            with suppress(OSError):
                stream = tls.wrap_socket(request, server_side=True) if tls else request
                super().finish_request(stream, client_address)

    port = free_port()
    server = sandbox.enter_context(Server(("127.0.0.1", port), handler))
    threading.Thread(target=server.serve_forever, args=(0.1,), daemon=True).start()
    sandbox.callback(server.shutdown)
    return port
