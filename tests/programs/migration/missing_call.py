"""Keeps calling a method that Tribune lacks, as a newer Consul client agent might.

The argument is the configuration file of the server to call.
"""

import json
import socket
import struct
import sys
import time
from contextlib import suppress
from pathlib import Path

METHOD = "Future.Feature"
# The first byte of a connection that carries yamux streams.
YAMUX = b"\x04"


def string(text: str) -> bytes:
    """Encodes a short string in MessagePack."""
    return bytes([0xA0 + len(text)]) + text.encode()


def call(port: int) -> None:
    header = b"\x82" + string("ServiceMethod") + string(METHOD) + string("Seq") + b"\x01"
    request = header + b"\x80"
    # A data frame that opens stream 1.
    frame = struct.pack(">BBHII", 0, 0, 1, 1, len(request)) + request
    with socket.create_connection(("127.0.0.1", port)) as connection:
        connection.sendall(YAMUX + frame)
        time.sleep(0.3)


def main() -> None:
    port = json.loads(Path(sys.argv[1]).read_text())["ports"]["server"]
    while True:
        # The port is closed for a moment during the move.
        with suppress(OSError):
            call(port)
        time.sleep(0.1)


if __name__ == "__main__":
    main()
