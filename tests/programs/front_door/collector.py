"""A collector for OTLP over HTTP that decodes with OpenTelemetry's own definitions."""

import ssl
import threading
from dataclasses import dataclass
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any

from opentelemetry.proto.collector.trace.v1.trace_service_pb2 import ExportTraceServiceRequest

from harness import Sandbox, eventually


@dataclass(frozen=True)
class Received:
    span: Any
    attributes: dict[str, Any]
    resource: dict[str, Any]
    authorization: str | None


class Collector(ThreadingHTTPServer):
    def __init__(self, sandbox: Sandbox, *, has_tls: bool = False) -> None:
        super().__init__(("127.0.0.1", 0), _Handler)
        self.url = f"{'https' if has_tls else 'http'}://127.0.0.1:{self.server_port}"
        self.received: list[Received] = []
        self.ca_file = sandbox.directory / "collector.pem"
        if has_tls:
            sandbox.run(
                *("openssl", "req", "-x509", "-newkey", "ed25519", "-nodes", "-subj", "/CN=otlp"),
                *("-addext", "subjectAltName=IP:127.0.0.1"),
                *("-addext", "basicConstraints=critical,CA:FALSE"),
                *("-keyout", "collector.key", "-out", self.ca_file),
            )
            tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
            tls.load_cert_chain(self.ca_file, sandbox.directory / "collector.key")
            self.socket = tls.wrap_socket(self.socket, server_side=True)
        serve(sandbox, self)

    def wait_for_trace(self, trace_id: str, count: int) -> list[Received]:
        """Returns the spans in the order of their start."""

        def complete() -> list[Received]:
            found = [each for each in self.received if each.span.trace_id.hex() == trace_id]
            assert len(found) == count, found
            return sorted(found, key=lambda each: each.span.start_time_unix_nano)

        return eventually(complete, f"{count} spans")


def serve(sandbox: Sandbox, server: ThreadingHTTPServer) -> None:
    sandbox.enter_context(server)
    threading.Thread(target=server.serve_forever, args=(0.1,), daemon=True).start()
    sandbox.callback(server.shutdown)


class _Handler(BaseHTTPRequestHandler):
    server: Collector

    def do_POST(self) -> None:
        assert (self.path, self.headers["Content-Type"]) == ("/v1/traces", "application/x-protobuf")
        body = self.rfile.read(int(self.headers["Content-Length"]))
        request = ExportTraceServiceRequest.FromString(body)
        # A field with a wrong number or type would be unknown.
        size = request.ByteSize()
        request.DiscardUnknownFields()
        assert request.ByteSize() == size
        self.server.received += [
            Received(span, _values(span), _values(group.resource), self.headers["Authorization"])
            for group in request.resource_spans
            for scope in group.scope_spans
            for span in scope.spans
        ]
        self.send_response_only(200)
        self.send_header("Content-Length", "0")
        self.end_headers()


def _values(owner: Any) -> dict[str, Any]:
    return {
        each.key: getattr(each.value, each.value.WhichOneof("value")) for each in owner.attributes
    }
