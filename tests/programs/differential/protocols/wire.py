"""A TCP connection that can pause, half-close and reset, and the interface of its protocols."""

import asyncio
import socket
import struct
from abc import ABC, abstractmethod
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from typing import cast

from script import Body, Death, Fields

# Small buffers make a pause reach the proxy soon.
BUFFER_BYTES = 128 * 1024


class Cut(Exception):
    """The connection or the stream ended before the message did."""


class Malformed(Exception):
    """The proxy broke the protocol."""


class Signal:
    """Wakes tasks that wait for a condition."""

    def __init__(self) -> None:
        self._event = asyncio.Event()

    def notify(self) -> None:
        self._event.set()
        self._event.clear()

    async def until(self, condition: Callable[[], object]) -> None:
        while not condition():
            await self._event.wait()


class Wire(asyncio.Protocol):
    """Unlike asyncio's streams, it keeps what arrived before a reset."""

    def __init__(self, on_connect: Callable[[Wire], None] | None = None) -> None:
        self.has_ended = False
        self._on_connect = on_connect
        self._is_lost = False
        self._is_reset = False
        self._is_full = False
        self._is_shut = False
        self._input = bytearray()
        self._output = bytearray()
        self._signal = Signal()

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast(asyncio.Transport, transport)
        self._socket = transport.get_extra_info("socket")
        for option in (socket.SO_RCVBUF, socket.SO_SNDBUF):
            self._socket.setsockopt(socket.SOL_SOCKET, option, BUFFER_BYTES)
        if self._on_connect:
            self._on_connect(self)

    def data_received(self, data: bytes) -> None:
        self._input += data
        if len(self._input) > BUFFER_BYTES:
            self._transport.pause_reading()
        self._signal.notify()

    def eof_received(self) -> bool:
        self.has_ended = True
        self._signal.notify()
        # asyncio cannot keep half of a TLS connection open.
        return self._transport.get_extra_info("ssl_object") is None

    def connection_lost(self, error: Exception | None) -> None:
        self._is_reset = not self.has_ended
        self.has_ended = self._is_lost = True
        self._signal.notify()

    def pause_writing(self) -> None:
        self._is_full = True

    def resume_writing(self) -> None:
        self._is_full = False
        self._signal.notify()

    async def read(self, bytes_max: int = BUFFER_BYTES) -> bytes:
        """Returns no bytes after a close, and raises `Cut` after a reset."""
        await self._fill(lambda: self._input)
        if not self._input and self._is_reset:
            raise Cut
        return self._take(bytes_max)

    async def peek(self, count: int) -> bytes:
        if len(self._input) < count:
            await self._fill(lambda: len(self._input) >= count)
        if len(self._input) < count:
            raise Cut
        return bytes(self._input[:count])

    async def read_exactly(self, count: int) -> bytes:
        await self.peek(count)
        return self._take(count)

    async def read_line(self) -> str:
        await self._fill(lambda: b"\r\n" in self._input)
        if (end := self._input.find(b"\r\n")) < 0:
            raise Cut
        return self._take(end + 2)[:-2].decode("latin-1")

    async def discard_rest(self) -> None:
        with suppress(Cut):
            while await self.read():
                pass

    def write(self, data: bytes) -> None:
        """What is written in one turn of the event loop is sent together."""
        if not self._output:
            asyncio.get_running_loop().call_soon(self._flush)
        self._output += data

    async def drain(self) -> None:
        if len(self._output) > BUFFER_BYTES:
            self._flush()
            await asyncio.sleep(0)
        await self._signal.until(lambda: not self._is_full or self._is_lost)
        if self._is_lost:
            raise Cut

    def half_close(self) -> None:
        self._flush()
        self._is_shut = True
        with suppress(OSError):
            self._transport.write_eof()

    def close(self) -> None:
        self._flush()
        self._transport.close()

    def reset(self) -> None:
        self._flush()
        with suppress(OSError):
            self._socket.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
        if not self._is_lost:
            self._transport.abort()

    def die(self, death: Death) -> None:
        if death == "reset":
            self.reset()
        else:
            self.close()

    async def _fill(self, is_enough: Callable[[], object]) -> None:
        if not is_enough() and not self.has_ended:
            self._transport.resume_reading()
            await self._signal.until(lambda: is_enough() or self.has_ended)

    def _take(self, count: int) -> bytes:
        data = bytes(self._input[:count])
        del self._input[:count]
        return data

    def _flush(self) -> None:
        if self._output and not self._is_shut and not self._transport.is_closing():
            self._transport.write(bytes(self._output))
        self._output.clear()


async def connect(port: int) -> Wire:
    _, wire = await asyncio.get_running_loop().create_connection(Wire, "127.0.0.1", port)
    return wire


@dataclass(frozen=True)
class Head:
    """The head of a request or of a response, in any version of HTTP."""

    fields: Fields = ()
    method: str = ""
    target: str = ""
    host: str = ""
    status: int = 0

    def value(self, name: str) -> str:
        return ", ".join(value for key, value in self.fields if key.lower() == name)


class Channel(ABC):
    """One end of one exchange. Each method that waits may raise `Cut`."""

    trailers: Fields = ()

    @abstractmethod
    async def send_head(self, head: Head, body: Body | None) -> None:
        """Announces the framing of `body`. Without one, no data and no end follow."""

    @abstractmethod
    def send_half_a_head(self) -> None: ...

    @abstractmethod
    async def send_data(self, data: bytes) -> None: ...

    @abstractmethod
    def send_end(self, trailers: Fields) -> None: ...

    @abstractmethod
    async def read_head(self) -> Head: ...

    @abstractmethod
    async def read_data(self) -> bytes:
        """Returns no bytes at the end of the body, and then `trailers` is set."""

    @abstractmethod
    async def wait_until_abandoned(self) -> None:
        """Waits until the proxy gives up the exchange."""

    @abstractmethod
    def die(self, death: Death) -> None: ...
