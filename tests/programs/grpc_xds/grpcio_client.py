"""`grpcio_client.py TARGET PORT` calls a target with grpcio, on one channel.

A POST to the port describes a batch of calls as JSON, and the response lists their outcomes.
This is a separate program because gRPC reads its bootstrap file once per process. Calls don't
retry or wait for the channel to be ready, so a gap in the configuration shows up as an error.
"""

import json
import sys
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any

import grpc

CONCURRENT_CALLS = 4
CALL_TIMEOUT_SECONDS = 30


def main(target: str, port: str) -> None:
    channel = grpc.insecure_channel(target)
    pool = ThreadPoolExecutor(CONCURRENT_CALLS)

    class Handler(BaseHTTPRequestHandler):
        def do_POST(self) -> None:
            batch = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
            outcomes = list(pool.map(partial(call_once, channel), [batch] * batch["count"]))
            self.send_response_only(200)
            self.end_headers()
            self.wfile.write(json.dumps(outcomes).encode())

    ThreadingHTTPServer(("127.0.0.1", int(port)), Handler).serve_forever()


def call_once(channel: grpc.Channel, batch: dict[str, Any]) -> dict[str, str]:
    try:
        response = channel.unary_unary(batch["method"])(
            batch["body"].encode(),
            metadata=list(batch["headers"].items()),
            timeout=CALL_TIMEOUT_SECONDS,
        )
    except grpc.RpcError as error:
        return {"error": f"{error.code().name}: {error.details()}"}
    return {"instance": response.decode()}


if __name__ == "__main__":
    main(*sys.argv[1:])
