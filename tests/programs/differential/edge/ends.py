"""Both ends of a request: the client, and the instances and servers behind the proxies."""

import asyncio
import ipaddress
import itertools
import socket
import ssl
import struct
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path

from protocols.http1 import Http1Channel
from protocols.http2 import Http2Channel, Http2Connection
from protocols.wire import Channel, Cut, Head, Wire
from script import Body, Fields

from edge.plans import (
    AUTH_PORT,
    COLLECTOR_PORT,
    HTTP_PORT,
    HTTPS_PORT,
    INSTANCE_ADDRESS,
    INSTANCE_PORTS,
    PASSTHROUGH_PORT,
    PROXIED_PORT,
    TCP_PORTS,
    Request,
)

_V2_SIGNATURE = b"\r\n\r\n\0\r\nQUIT\n"


@dataclass(frozen=True)
class Arrival:
    """A whole request at a server."""

    server: str
    head: Head
    body_bytes: int
    trailers: Fields
    # The version of the PROXY protocol, and the client that its header names.
    preamble: tuple[int, str] | None


@dataclass
class Trip:
    """What became of one request. There is no response if the connection broke."""

    response: Head | None = None
    certificate: bytes | None = None
    arrivals: list[Arrival] = field(default_factory=list)


class Ends:
    """The authentication server responds with the status in `X-Test-Verdict`."""

    def __init__(self) -> None:
        self._trips: dict[str, Trip] = {}
        self._ids = itertools.count()
        self._tasks: set[asyncio.Task[None]] = set()
        self._tls = {is_http2: _client_tls(is_http2) for is_http2 in (False, True)}

    async def listen(self, certificate: Path, key: Path) -> None:
        tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        tls.load_cert_chain(certificate, key)
        others = {"proxied": PROXIED_PORT, "passthrough": PASSTHROUGH_PORT, "auth": AUTH_PORT}
        for server, port in {**INSTANCE_PORTS, **others, "collector": COLLECTOR_PORT}.items():
            await asyncio.get_running_loop().create_server(
                partial(Wire, partial(self._accept, server)),
                INSTANCE_ADDRESS,
                port,
                ssl=tls if server == "passthrough" else None,
            )

    async def send(self, request: Request, address: str) -> Trip:
        trip_id = str(next(self._ids))
        trip = self._trips[trip_id] = Trip()
        wire, trip.certificate = await self._connect(request, address)
        channel: Channel = Http1Channel(wire)
        if request.is_http2:
            connection = Http2Connection(wire)
            connection.scheme = "https"
            self._keep(asyncio.create_task(connection.run()))
            channel = Http2Channel(connection)
        fields = (*request.headers, ("X-Test-Id", trip_id))
        with suppress(Cut):
            await _send(
                channel, Head(fields, request.method, request.target, request.host), request
            )
        with suppress(Cut):
            response = await channel.read_head()
            await _read_body(channel)
            trip.response = response
        wire.close()
        return self._trips.pop(trip_id)

    async def _connect(self, request: Request, address: str) -> tuple[Wire, bytes | None]:
        has_tls, loop = request.server_name is not None, asyncio.get_running_loop()
        port = TCP_PORTS.get(request.tcp_route or 0, HTTPS_PORT if has_tls else HTTP_PORT)
        plain = socket.socket()
        plain.setblocking(False)
        plain.bind((request.source, 0))
        try:
            await loop.sock_connect(plain, (address, port))
        except OSError:
            plain.close()
            raise
        if request.preamble:
            await loop.sock_sendall(plain, _preamble(*request.preamble))
        tls = self._tls[request.is_http2] if has_tls else None
        transport, wire = await loop.create_connection(
            Wire, sock=plain, ssl=tls, server_hostname=request.server_name
        )
        return wire, transport.get_extra_info("ssl_object").getpeercert(True) if tls else None

    def _keep(self, task: asyncio.Task[None]) -> None:
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)

    def _accept(self, server: str, wire: Wire) -> None:
        self._keep(asyncio.create_task(self._serve(server, wire)))

    async def _serve(self, server: str, wire: Wire) -> None:
        with suppress(Cut):
            preamble = await _read_preamble(wire) if server == "proxied" else None
            while True:
                channel = Http1Channel(wire)
                head = await channel.read_head()
                arrival = Arrival(
                    server, head, await _read_body(channel), channel.trailers, preamble
                )
                if trip := self._trips.get(head.value("x-test-id")):
                    trip.arrivals.append(arrival)
                await channel.send_head(_response(server, head), Body())
        wire.close()


def _response(server: str, request: Head) -> Head:
    fields: Fields = (("X-Origin", server), ("X-Test-A", server), ("X-Test-B", server))
    if server != "auth":
        return Head(fields, status=200)
    fields += (("X-Test-Role", "reader"), ("Location", "https://login.test/"))
    return Head(fields, status=int(request.value("x-test-verdict")))


async def _send(channel: Channel, head: Head, request: Request) -> None:
    if request.body_bytes is None:
        return await channel.send_head(head, None)
    framing = Body(1, request.body_bytes, "stream" if request.is_chunked else "length")
    await channel.send_head(head, framing)
    if request.body_bytes:
        await channel.send_data(b"x" * request.body_bytes)
    channel.send_end(request.trailers)


async def _read_body(channel: Channel) -> int:
    size = 0
    while data := await channel.read_data():
        size += len(data)
    return size


def _client_tls(is_http2: bool) -> ssl.SSLContext:
    """It accepts any certificate, since the test compares which one it gets."""
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    tls.check_hostname, tls.verify_mode = False, ssl.CERT_NONE
    tls.set_alpn_protocols(["h2" if is_http2 else "http/1.1"])
    return tls


def _preamble(version: int, client: str) -> bytes:
    """Source: HAProxy's "The PROXY protocol, Versions 1 & 2", sections 2.1 and 2.2."""
    if not client:
        return b"PROXY UNKNOWN\r\n" if version == 1 else _V2_SIGNATURE + b"\x20\0\0\0"
    source = ipaddress.ip_address(client)
    destination = ipaddress.ip_address("192.0.2.1" if source.version == 4 else "2001:db8::1")
    if version == 1:
        return f"PROXY TCP{source.version} {source} {destination} 4711 443\r\n".encode()
    addresses = source.packed + destination.packed + struct.pack(">HH", 4711, 443)
    family = 0x11 if source.version == 4 else 0x21
    return _V2_SIGNATURE + struct.pack(">BBH", 0x21, family, len(addresses)) + addresses


async def _read_preamble(wire: Wire) -> tuple[int, str]:
    if await wire.peek(5) == b"PROXY":
        return 1, (await wire.read_line()).split()[2]
    _, family, length = struct.unpack(">13sBH", await wire.read_exactly(16))
    addresses = await wire.read_exactly(length)
    return 2, str(ipaddress.ip_address(addresses[: 4 if family == 0x11 else 16]))
