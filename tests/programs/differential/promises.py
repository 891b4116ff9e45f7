"""What Tribune must do even if the other proxy has the same fault."""

from collections.abc import Iterator

from observe import Observation
from script import Client, Exchange

# These are never compared, because a promise says what they must be.
PROMISED_KEYS = ("app login", "app forged")
REFUSED_ODDITIES = ("invalid host", "two hosts", "CONNECT")


def broken_promises(client: Client, exchange: Exchange, seen: Observation) -> Iterator[str]:
    is_served = seen.get("client origin") == "application" and seen.get("client status") == 200
    if seen.get("stuck") or seen.get("delayed by a pause"):
        yield "every exchange ends, and none waits for another one's pause"
    if seen.get("app login") == "a stranger's":
        yield "a connection with a login belongs to that client alone"
    if exchange.oddity == "logged in" and seen.get("app login") != "own":
        yield "a client keeps the connection on which it has logged in"
    if seen.get("app forged"):
        yield "a client cannot add to the identity headers"
    if exchange.oddity in REFUSED_ODDITIES and not is_refused(client, seen):
        yield "an invalid Host and CONNECT get 400"
    if exchange.reply.dies == "if reused" and not is_served:
        yield "a GET is sent again if the application has just closed the connection"
    if client.service == "mixed" and not is_served:
        yield "a retry goes to another instance"
    if seen.get("client is misled"):
        yield "a response that was cut does not look whole"


def is_refused(client: Client, seen: Observation) -> bool:
    """RFC 9113, section 8.1.1, also allows a reset for a malformed request."""
    is_reset = client.protocol == "http/2" and seen.get("client end") == "cut"
    return (seen.get("client status") == 400 or is_reset) and not seen.get("app attempts")
