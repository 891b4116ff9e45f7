"""Instances of a service, for programs that discover them."""

import threading
from contextlib import suppress
from http.server import BaseHTTPRequestHandler
from socketserver import ThreadingTCPServer
from typing import Protocol

from .api import Api
from .network import free_port
from .process import Sandbox


class RunningAgent(Protocol):
    """An agent of Tribune or of Consul."""

    api: Api
    sandbox: Sandbox


class Instance:
    """A web server that responds with its id, and has `/health` and `/metrics`.

    While `is_healthy` is false, only `/health` fails, so that nothing but a check notices.
    """

    def __init__(self, agent: RunningAgent, instance_id: str, host: str = "127.0.0.1") -> None:
        self.id = instance_id
        self.host = host
        self.port = free_port()
        self.address = f"{host}:{self.port}"
        self.is_healthy = True
        self._api = agent.api
        server = agent.sandbox.enter_context(_Server(self))
        threading.Thread(target=server.serve_forever, args=(0.1,), daemon=True).start()
        agent.sandbox.callback(server.shutdown)

    def register(self, service: str, *tags: str) -> None:
        """Registers the instance with a check that passes at first, and runs every second."""
        url = f"http://{self.address}/health"
        check = {"HTTP": url, "Interval": "1s", "Timeout": "1s", "Status": "passing"}
        self._api.register(
            service, self.port, ID=self.id, Address=self.host, Tags=tags, Check=check
        )

    def deregister(self) -> None:
        self._api.deregister(self.id)


class _Server(ThreadingTCPServer):
    daemon_threads = True

    def __init__(self, instance: Instance) -> None:
        super().__init__((instance.host, instance.port), _Handler)
        self.instance = instance


class _Handler(BaseHTTPRequestHandler):
    server: _Server

    def handle(self) -> None:
        # Clients may hang up at any time.
        with suppress(ConnectionError):
            super().handle()

    def do_GET(self) -> None:
        instance = self.server.instance
        body = "sample_requests_total 1\n" if self.path == "/metrics" else instance.id
        self.send_response_only(503 if self.path == "/health" and not instance.is_healthy else 200)
        self.send_header("Content-Type", "text/plain")
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body.encode())
