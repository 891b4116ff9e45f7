"""Sends and reads a body in the way that its script says, at either end."""

import asyncio
import random
import zlib
from collections.abc import Callable

from protocols.wire import Channel, Cut, Malformed
from record import Message, Record
from script import Body

_NOISE = random.Random(0).randbytes(1 << 18)
_SLOW_SECONDS = 0.002
_SLOW_READS = 20
_JOINED_PIECES = 500


async def send_body(
    channel: Channel, body: Body, record: Record, arrived: Callable[[], Message | None]
) -> bool:
    """Sends the pieces, but not the end. Returns whether it has sent all of them.

    `arrived` returns what the other end has seen of this message.
    """

    async def wait_for_arrival(pieces: int) -> None:
        def has_arrived() -> bool:
            message = arrived()
            if not message or not message.head:
                return record.is_client_done
            return message.size_bytes >= pieces * body.piece_bytes or message.end != "open"

        await record.signal.until(has_arrived)

    if body.delay_seconds:
        await asyncio.sleep(body.delay_seconds)
    count = body.pieces if body.stops_after is None else body.stops_after
    step = _JOINED_PIECES if record.client.joins_pieces and count > _JOINED_PIECES else 1
    for index in range(0, count, step):
        if body.sender == "slow":
            await asyncio.sleep(_SLOW_SECONDS)
        elif body.sender == "lockstep" and index:
            await wait_for_arrival(index)
        indexes = range(index, min(index + step, count))
        await channel.send_data(b"".join(_piece(record, body, each) for each in indexes))
        record.notify()
    if body.death:
        if not record.exchange.is_race:
            await wait_for_arrival(count)
        channel.die(body.death)
    elif body.ends_late:
        await wait_for_arrival(count)
    return body.stops_after is None


def _piece(record: Record, body: Body, index: int) -> bytes:
    """Each piece differs, so that the checksum shows data that went astray or changed order."""
    start = zlib.crc32(f"{record.name} {index}".encode()) % (len(_NOISE) - body.piece_bytes)
    data = _NOISE[start : start + body.piece_bytes]
    if record.client.protocol == "grpc":
        return (body.piece_bytes - 5).to_bytes(5) + data[5:]
    return data


async def read_body(
    channel: Channel, body: Body, record: Record, message: Message, pieces: int | None = None
) -> None:
    """Reads into `message` until the body ends, or until it has that many pieces."""
    if body.reader == "paused":
        await record.run.pauses_ended.wait()
    slow_reads = _SLOW_READS if body.reader == "slow" else 0
    try:
        while pieces is None or message.size_bytes < pieces * body.piece_bytes:
            if not (data := await channel.read_data()):
                message.trailers, message.end = channel.trailers, "whole"
                break
            message.size_bytes += len(data)
            message.checksum = zlib.crc32(data, message.checksum)
            record.notify()
            if slow_reads:
                slow_reads -= 1
                await asyncio.sleep(_SLOW_SECONDS)
    except Cut:
        message.end = "cut"
    except Malformed as error:
        message.end = f"malformed: {error}"
    record.notify()
