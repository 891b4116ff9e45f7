"""An xDS client that asks port 8502 for the cluster `api`, and then only keeps its stream open.

Usage: xds_client.py BOOTSTRAP_FILE TOKEN. Each string that it sends is shorter than 127 bytes.
"""

import json
import socket
import sys


def counted(data: bytes) -> bytes:
    return bytes([len(data)]) + data


def field(number: int, data: bytes) -> bytes:
    return bytes([number << 3 | 2]) + counted(data)


def frame(kind: int, flags: int, stream: int, data: bytes) -> bytes:
    return len(data).to_bytes(3, "big") + bytes([kind, flags]) + stream.to_bytes(4, "big") + data


with open(sys.argv[1]) as bootstrap:
    node_id = json.load(bootstrap)["node"]["id"]
headers = {
    ":method": "POST",
    ":scheme": "http",
    ":authority": "127.0.0.1",
    ":path": "/envoy.service.discovery.v3.AggregatedDiscoveryService/StreamAggregatedResources",
    "content-type": "application/grpc",
    "te": "trailers",
    "x-consul-token": sys.argv[2],
}
block = b"".join(b"\0" + counted(k.encode()) + counted(v.encode()) for k, v in headers.items())
request = (
    field(2, field(1, node_id.encode()) + field(6, b"gRPC Go"))
    + field(3, b"api")
    + field(4, b"type.googleapis.com/envoy.config.cluster.v3.Cluster")
)
connection = socket.create_connection(("127.0.0.1", 8502))
connection.sendall(
    b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"
    + frame(4, 0, 0, b"")
    + frame(1, 4, 1, block)
    + frame(0, 0, 1, len(request).to_bytes(5, "big") + request)
)
while connection.recv(65536):
    pass
