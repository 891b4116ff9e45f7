"""Plain TCP as an exchange: the client's first line names it, and each half close ends a body."""

from script import Body, Death, Fields

from protocols.wire import Channel, Head, Malformed, Wire

GREETING = b"the application speaks first\r\n"


class TcpChannel(Channel):
    def __init__(self, wire: Wire) -> None:
        self.wire = wire

    async def send_head(self, head: Head, body: Body | None) -> None:
        name = "x-origin" if head.status else "x-exchange"
        self.wire.write(f"{name} {head.value(name)}\r\n".encode())

    def send_half_a_head(self) -> None:
        self.wire.write(b"x-ori")

    async def send_data(self, data: bytes) -> None:
        self.wire.write(data)
        await self.wire.drain()

    def send_end(self, trailers: Fields) -> None:
        self.wire.half_close()

    async def read_head(self) -> Head:
        name, _, value = (await self.wire.read_line()).partition(" ")
        if name not in ("x-origin", "x-exchange"):
            raise Malformed(f"the first line starts with {name[:60]!r}")
        return Head(((name, value),), status=200 if name == "x-origin" else 0)

    async def read_data(self) -> bytes:
        return await self.wire.read()

    async def wait_until_abandoned(self) -> None:
        await self.wire.discard_rest()

    def die(self, death: Death) -> None:
        self.wire.die(death)
