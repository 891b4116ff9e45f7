"""HTTP/1 for both ends. It sends any head as it is given, and reads strictly."""

import re

from script import Body, Death, Fields

from protocols.wire import Channel, Cut, Head, Malformed, Wire


class Http1Channel(Channel):
    """After status 101, both bodies are the plain bytes of the tunnel."""

    def __init__(self, wire: Wire, version: str = "HTTP/1.1") -> None:
        self.wire = wire
        self.is_reusable = True
        self._version = version
        self._method = ""
        self._sent_framing = "length"
        self._read_framing = "length"
        self._unread_bytes = 0
        self._is_in_chunk = False

    async def send_head(self, head: Head, body: Body | None) -> None:
        fields = list(head.fields)
        if head.status:
            start = f"{self._version} {head.status} Scripted"
        else:
            start = f"{head.method} {head.target} {self._version}"
            fields.insert(0, ("Host", head.host))
            self._method = head.method
        if body and head.status != 101 and not head.value("upgrade"):
            self._sent_framing = body.framing
            if body.framing == "length":
                fields.append(("Content-Length", str(body.pieces * body.piece_bytes)))
            elif body.framing == "stream":
                fields.append(("Transfer-Encoding", "chunked"))
        if head.status == 101:
            self._sent_framing = self._read_framing = "close"
        if head.value("connection") == "close" or self._sent_framing == "close":
            self.is_reusable = False
        self.wire.write(f"{start}\r\n".encode("latin-1") + _encode(tuple(fields)))

    def send_half_a_head(self) -> None:
        self.wire.write(b"HTTP/1.1 200 Scripted\r\nContent-Le")

    async def send_data(self, data: bytes) -> None:
        is_chunked = self._sent_framing == "stream"
        self.wire.write(b"%x\r\n%b\r\n" % (len(data), data) if is_chunked else data)
        await self.wire.drain()

    def send_end(self, trailers: Fields) -> None:
        if self._sent_framing == "stream":
            self.wire.write(b"0\r\n" + _encode(trailers))
        elif self._sent_framing == "close":
            self.wire.half_close()

    async def read_head(self) -> Head:
        start = await self.wire.read_line()
        if match := re.fullmatch(r"HTTP/1\.(?P<minor>[01]) (?P<status>\d{3}) .*", start):
            head = Head(await self._read_fields(), status=int(match["status"]))
        elif match := re.fullmatch(r"(\S+) (\S+) HTTP/1\.(?P<minor>[01])", start):
            fields = await self._read_fields()
            head = Head(fields, match[1], match[2], Head(fields).value("host"))
        else:
            raise Malformed(f"the start line is {start[:60]!r}")
        self._choose_framing(head)
        options = head.value("connection").lower()
        is_old = match["minor"] == "0" or self._version == "HTTP/1.0"
        is_kept = "keep-alive" in options if is_old else "close" not in options
        if not is_kept or self._read_framing == "close":
            self.is_reusable = False
        return head

    def _choose_framing(self, head: Head) -> None:
        length, coding = head.value("content-length"), head.value("transfer-encoding")
        self._read_framing, self._unread_bytes = "length", 0
        if head.status == 101:
            self._read_framing = "close"
        elif head.status and (self._method == "HEAD" or head.status in (100, 102, 103, 204, 304)):
            return
        elif coding:
            if length or coding.lower() != "chunked" or self._version == "HTTP/1.0":
                raise Malformed(f"Transfer-Encoding {coding!r} with the length {length!r}")
            self._read_framing = "stream"
        elif length:
            if not length.isdigit():
                raise Malformed(f"Content-Length is {length!r}")
            self._unread_bytes = int(length)
        elif head.status:
            self._read_framing = "close"

    async def read_data(self) -> bytes:
        if self._read_framing == "close":
            return await self.wire.read()
        if self._read_framing == "stream" and not self._unread_bytes:
            await self._start_chunk()
        if not self._unread_bytes:
            return b""
        if not (data := await self.wire.read(self._unread_bytes)):
            raise Cut
        self._unread_bytes -= len(data)
        return data

    async def _start_chunk(self) -> None:
        if self._is_in_chunk and await self.wire.read_line():
            raise Malformed("a chunk is longer than its size")
        self._is_in_chunk = True
        size = await self.wire.read_line()
        if not re.fullmatch("[0-9a-fA-F]+", size):
            raise Malformed(f"the size of a chunk is {size[:60]!r}")
        self._unread_bytes = int(size, 16)
        if not self._unread_bytes:
            self.trailers = await self._read_fields()
            self._read_framing = "length"

    async def _read_fields(self) -> Fields:
        fields = []
        while line := await self.wire.read_line():
            if not (match := re.fullmatch(r"([^\s:]+):(.*)", line)):
                raise Malformed(f"a field is {line[:60]!r}")
            fields.append((match[1].lower(), match[2].strip(" \t")))
        return tuple(fields)

    async def wait_until_abandoned(self) -> None:
        self.is_reusable = False
        await self.wire.discard_rest()

    def die(self, death: Death) -> None:
        self.is_reusable = False
        self.wire.die(death)


def _encode(fields: Fields) -> bytes:
    return "".join([*(f"{name}: {value}\r\n" for name, value in fields), "\r\n"]).encode("latin-1")
