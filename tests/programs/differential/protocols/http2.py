"""HTTP/2 for both ends. A stream gets its window back only as its data is read."""

import struct
from collections import deque
from collections.abc import Callable
from contextlib import suppress

import hpack
from script import WINDOW_BYTES, Body, Death, Fields

from protocols.wire import Channel, Cut, Head, Malformed, Signal, Wire

PREFACE = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"

_DATA, _HEADERS, _, _RST_STREAM, _SETTINGS, _, _PING, _GOAWAY, _WINDOW_UPDATE, _CONTINUATION = (
    range(10)
)
_END_STREAM = _ACK = 1
_END_HEADERS, _PADDED, _PRIORITY = 4, 8, 32
_MAX_CONCURRENT_STREAMS, _INITIAL_WINDOW_SIZE = 3, 4
_INTERNAL_ERROR, _REFUSED_STREAM, _CANCEL = 2, 7, 8
_FRAME_BYTES = 16384
# So large that paused streams never fill it, and that no script uses it up.
_CONNECTION_WINDOW_BYTES = 1 << 30


class Http2Connection:
    """With `on_stream`, it is a server whose caller has read the preface."""

    def __init__(
        self,
        wire: Wire,
        on_stream: Callable[[Http2Channel], None] | None = None,
        streams_max: int | None = None,
        own_window_bytes: int = WINDOW_BYTES,
    ) -> None:
        self.wire = wire
        self.is_server = on_stream is not None
        self.is_usable = True
        self.scheme = "http"
        self.signal = Signal()
        self.streams: dict[int, Http2Channel] = {}
        self.window_bytes = self.initial_window_bytes = WINDOW_BYTES
        self.own_window_bytes = own_window_bytes
        self._on_stream = on_stream
        self._last_stream_id = 0
        self._streams_max = streams_max
        self._is_limit_acknowledged = False
        self._peer_streams_max = 0
        self._encoder = hpack.Encoder()
        self._decoder = hpack.Decoder(max_header_list_size=1 << 20)
        if not self.is_server:
            wire.write(PREFACE)
        limit = struct.pack(">HI", _MAX_CONCURRENT_STREAMS, streams_max) if streams_max else b""
        self.send(
            _SETTINGS, 0, 0, limit + struct.pack(">HI", _INITIAL_WINDOW_SIZE, own_window_bytes)
        )
        self.send(_WINDOW_UPDATE, 0, 0, _CONNECTION_WINDOW_BYTES.to_bytes(4))

    def send(self, kind: int, flags: int, stream_id: int, payload: bytes = b"") -> None:
        self.wire.write(struct.pack(">IBI", len(payload) << 8 | kind, flags, stream_id) + payload)

    def send_fields(self, stream_id: int, fields: Fields, is_end: bool) -> None:
        pairs = [(name.lower().encode(), value.encode("latin-1")) for name, value in fields]
        block = self._encoder.encode(pairs, huffman=False)
        kind, flags = _HEADERS, _END_STREAM if is_end else 0
        while len(block) > _FRAME_BYTES:
            self.send(kind, flags, stream_id, block[:_FRAME_BYTES])
            kind, flags, block = _CONTINUATION, 0, block[_FRAME_BYTES:]
        self.send(kind, flags | _END_HEADERS, stream_id, block)

    async def open(self, stream: Http2Channel) -> None:
        """Gives the stream its id, as soon as the proxy's settings allow one more."""
        await self.signal.until(
            lambda: len(self.streams) < self._peer_streams_max or not self.is_usable
        )
        if not self.is_usable:
            raise Cut
        self._last_stream_id += 2 if self._last_stream_id else 1
        stream.id = self._last_stream_id
        self.streams[stream.id] = stream

    def go_away(self) -> None:
        self.send(_GOAWAY, 0, 0, struct.pack(">II", self._last_stream_id, 0))

    async def run(self) -> None:
        """Reads frames until the connection ends."""
        with suppress(Cut):
            while True:
                await self._handle(*await self._read_frame())
        self.is_usable = False
        for stream in list(self.streams.values()):
            stream.mark_reset()
        self.signal.notify()

    async def _read_frame(self) -> tuple[int, int, int, bytes]:
        length_and_kind, flags, stream_id = struct.unpack(">IBI", await self.wire.read_exactly(9))
        payload = await self.wire.read_exactly(length_and_kind >> 8)
        return length_and_kind & 0xFF, flags, stream_id, payload

    async def _handle(self, kind: int, flags: int, stream_id: int, payload: bytes) -> None:
        stream = self.streams.get(stream_id)
        if kind in (_DATA, _HEADERS) and flags & _PADDED:
            payload = payload[1 : len(payload) - payload[0]]
        if kind == _DATA and stream:
            stream.receive(payload, bool(flags & _END_STREAM))
        elif kind == _HEADERS:
            await self._handle_headers(flags, stream_id, payload)
        elif kind == _RST_STREAM and stream:
            stream.mark_reset()
        elif kind == _SETTINGS and flags & _ACK:
            self._is_limit_acknowledged = True
        elif kind == _SETTINGS:
            settings = dict(struct.iter_unpack(">HI", payload))
            unchanged = self._peer_streams_max or 1 << 31
            self._peer_streams_max = settings.get(_MAX_CONCURRENT_STREAMS, unchanged)
            self.initial_window_bytes = settings.get(
                _INITIAL_WINDOW_SIZE, self.initial_window_bytes
            )
            self.send(_SETTINGS, _ACK, 0)
            self.signal.notify()
        elif kind == _PING and not flags & _ACK:
            self.send(_PING, _ACK, 0, payload)
        elif kind == _GOAWAY:
            self.is_usable = False
            self.signal.notify()
        elif kind == _WINDOW_UPDATE:
            if stream:
                stream.credit_bytes += int.from_bytes(payload)
            elif not stream_id:
                self.window_bytes += int.from_bytes(payload)
            self.signal.notify()

    async def _handle_headers(self, flags: int, stream_id: int, block: bytes) -> None:
        is_end = bool(flags & _END_STREAM)
        if flags & _PRIORITY:
            block = block[5:]
        while not flags & _END_HEADERS:
            _, flags, _, rest = await self._read_frame()
            block += rest
        pairs = self._decoder.decode(block, raw=True)
        fields = tuple(
            (bytes(name).decode(), bytes(text).decode("latin-1")) for name, text in pairs
        )
        if self._on_stream and stream_id > self._last_stream_id:
            self._last_stream_id = stream_id
            is_full = self._streams_max and len(self.streams) >= self._streams_max
            if is_full and self._is_limit_acknowledged:
                self.send(_RST_STREAM, 0, stream_id, _REFUSED_STREAM.to_bytes(4))
                return
            self.streams[stream_id] = Http2Channel(self, stream_id)
            self._on_stream(self.streams[stream_id])
        if stream := self.streams.get(stream_id):
            stream.receive(fields, is_end)


class Http2Channel(Channel):
    def __init__(self, connection: Http2Connection, stream_id: int = 0) -> None:
        self.id = stream_id
        # What the peer has granted beyond the initial window, less what was sent.
        self.credit_bytes = 0
        self._connection = connection
        self._arrivals: deque[bytes | Fields] = deque()
        self._signal = Signal()
        self._read_bytes = 0
        self._window_bytes = connection.own_window_bytes
        self._has_sent_end = False
        self._has_received_end = False
        self._is_reset = False

    def receive(self, arrival: bytes | Fields, is_end: bool) -> None:
        if isinstance(arrival, bytes):
            self._window_bytes -= len(arrival)
        if arrival:
            self._arrivals.append(arrival)
        self._has_received_end |= is_end
        self._signal.notify()
        self._forget_if_closed()

    def mark_reset(self) -> None:
        self._is_reset = True
        self._signal.notify()
        self._forget_if_closed()

    def _forget_if_closed(self) -> None:
        if self._is_reset or (self._has_sent_end and self._has_received_end):
            self._connection.streams.pop(self.id, None)
            self._connection.signal.notify()

    async def send_head(self, head: Head, body: Body | None) -> None:
        fields: Fields
        if head.status:
            fields = ((":status", str(head.status)),)
        else:
            await self._connection.open(self)
            fields = ((":method", head.method), (":authority", head.host))
            if head.method != "CONNECT":
                fields += ((":scheme", self._connection.scheme), (":path", head.target))
        fields += tuple(field for field in head.fields if field[0].lower() != "connection")
        if body and body.framing == "length":
            fields += (("content-length", str(body.pieces * body.piece_bytes)),)
        if self._is_reset:
            raise Cut
        self._has_sent_end = not body and not 100 <= head.status < 200
        self._connection.send_fields(self.id, fields, self._has_sent_end)
        self._forget_if_closed()

    def send_half_a_head(self) -> None:
        """Sends nothing, since half a frame would break the other streams too."""

    async def send_data(self, data: bytes) -> None:
        connection = self._connection
        while data:
            await connection.signal.until(lambda: self._room_bytes() > 0 or self._is_reset)
            if self._is_reset:
                raise Cut
            count = min(len(data), self._room_bytes(), _FRAME_BYTES)
            connection.send(_DATA, 0, self.id, data[:count])
            connection.window_bytes -= count
            self.credit_bytes -= count
            data = data[count:]
            await connection.wire.drain()

    def _room_bytes(self) -> int:
        connection = self._connection
        return min(connection.window_bytes, connection.initial_window_bytes + self.credit_bytes)

    def send_end(self, trailers: Fields) -> None:
        if self._is_reset or self._has_sent_end:
            return
        if trailers:
            self._connection.send_fields(self.id, trailers, is_end=True)
        else:
            self._connection.send(_DATA, _END_STREAM, self.id)
        self._has_sent_end = True
        self._forget_if_closed()

    async def _next(self) -> bytes | Fields:
        await self._signal.until(lambda: self._arrivals or self._has_received_end or self._is_reset)
        if self._window_bytes < 0:
            raise Malformed("the data exceeds the stream's window")
        if self._arrivals:
            return self._arrivals.popleft()
        if self._has_received_end:
            return b""
        raise Cut

    async def read_head(self) -> Head:
        fields = await self._next()
        if isinstance(fields, bytes):
            raise Malformed("the stream has no head")
        pseudo = dict(fields)
        return Head(
            tuple(field for field in fields if not field[0].startswith(":")),
            pseudo.get(":method", ""),
            pseudo.get(":path", ""),
            pseudo.get(":authority", pseudo.get("host", "")),
            int(pseudo.get(":status", 0)),
        )

    async def read_data(self) -> bytes:
        data = await self._next()
        if not isinstance(data, bytes):
            self.trailers = data
            return b""
        self._read_bytes += len(data)
        if self._read_bytes >= _FRAME_BYTES and not self._has_received_end and not self._is_reset:
            self._connection.send(_WINDOW_UPDATE, 0, self.id, self._read_bytes.to_bytes(4))
            self._window_bytes += self._read_bytes
            self._read_bytes = 0
        return data

    async def wait_until_abandoned(self) -> None:
        await self._signal.until(lambda: self._is_reset)

    def die(self, death: Death) -> None:
        if death != "cancel":
            self._connection.is_usable = False
            self._connection.wire.die(death)
        elif self.id in self._connection.streams:
            code = _INTERNAL_ERROR if self._connection.is_server else _CANCEL
            self._connection.send(_RST_STREAM, 0, self.id, code.to_bytes(4))
        self.mark_reset()
