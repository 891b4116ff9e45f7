"""A proxy for the API server that ends each watch after a second, and can delay the next one."""

import re
import ssl
import threading
from contextlib import suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

from harness import Sandbox, eventually, fetch, free_port
from harness.kubernetes import Kubernetes


class Relay(ThreadingHTTPServer):
    def __init__(self, sandbox: Sandbox, kubernetes: Kubernetes) -> None:
        super().__init__(("127.0.0.1", free_port()), _Handler)
        self.kubernetes = kubernetes
        self.url = f"http://127.0.0.1:{self.server_port}"
        self.responses: list[str] = []
        # A request with this text in its path or headers gets a 401. Others have all permissions.
        self.refused = ""
        self.is_holding = False
        self.released = threading.Event()
        self.released.set()
        threading.Thread(target=self.serve_forever, daemon=True).start()
        sandbox.callback(self.server_close)
        sandbox.callback(self.shutdown)

    def hold_watch(self) -> None:
        """Waits for the next watch of EndpointSlices, and holds it until `released` is set."""
        self.released.clear()
        eventually(lambda: self.is_holding, "another watch")


class _Handler(BaseHTTPRequestHandler):
    server: Relay

    def do_GET(self) -> None:
        relay, kubernetes = self.server, self.server.kubernetes
        if re.search("endpointslices.*watch=", self.path) and not relay.released.is_set():
            relay.is_holding = True
            relay.released.wait()
        is_refused = relay.refused and relay.refused in f"{self.path} {self.headers}"
        token = "invalid" if is_refused else kubernetes.token
        response = fetch(
            kubernetes.port,
            re.sub(r"timeoutSeconds=\d+", "timeoutSeconds=1", self.path),
            headers={"Authorization": f"Bearer {token}"},
            tls=ssl.create_default_context(cafile=kubernetes.ca.certificate),
        )
        relay.responses.append(response.text)
        with suppress(ConnectionError):
            self.send_response_only(response.status)
            self.end_headers()
            self.wfile.write(response.body)
