"""BIND with the zones of the tests, and a secondary name server that can lag behind it."""

import shutil
import socketserver
import threading
from collections.abc import Iterable
from pathlib import Path
from typing import Any

import dns.flags
import dns.message
import dns.query
import dns.rcode
import dns.rdatatype
import dns.tsig
import dns.update
from balancers import FIRST

from harness import DEADLINE_SECONDS, Sandbox

PRIMARY, SECONDARY = "127.0.0.1", "127.0.0.2"
RESOLVER = f"{PRIMARY}:53"
CHALLENGE = "_acme-challenge.example.test"
ALGORITHMS = ("hmac-sha1", "hmac-sha256", "hmac-sha384", "hmac-sha512")
# The tests and the mocks of clouds may change any record with this key.
_ADMIN_SECRET = "YWRtaW4tb2YtdGhlLXRlc3Rz"

_ZONES = {
    "example.test": "",
    "other.test": "",
    "plain.test": f"* A {FIRST}",
    # With a root zone of its own, BIND never asks another server.
    ".": "example.test. NS ns.test.\nother.test. NS ns.test.\nplain.test. NS ns.test.\n"
    f"ns.test. A {PRIMARY}\nsecondary.test. A {SECONDARY}",
}


class Bind:
    """The primary server of all zones, and the resolver for balancers and Pebble.

    For each of `ALGORITHMS`, a key of that name may change TXT records.
    """

    def __init__(self, sandbox: Sandbox) -> None:
        self._sandbox = sandbox
        # Debian's packages are only extracted, so the programs must be told where they are.
        root = Path(str(shutil.which("pebble"))).parents[1]
        env = {"LD_LIBRARY_PATH": ":".join(map(str, root.glob("lib/*-linux-gnu")))}
        config = [
            f'options {{ directory "{sandbox.directory}"; pid-file none; session-keyfile none;',
            f"  listen-on {{ {PRIMARY}; }}; listen-on-v6 {{ none; }};",
            "  dnssec-validation no; notify no; };",
            "controls { };",
            f'key admin {{ algorithm hmac-sha256; secret "{_ADMIN_SECRET}"; }};',
        ]
        for algorithm in ALGORITHMS:
            key = sandbox.run(root / "sbin/tsig-keygen", "-a", algorithm, algorithm, env=env)
            config.append(f'include "{sandbox.write(f"{algorithm}.key", key.stdout)}";')
        grants = " ".join(f"grant {algorithm} zonesub TXT;" for algorithm in ALGORITHMS)
        for zone, records in _ZONES.items():
            text = f"$TTL 1\n@ SOA ns.test. ops.test. 1 60 60 600 1\n@ NS ns.test.\n{records}\n"
            file = sandbox.write(f"zone-{zone}.db", text)
            policy = f"update-policy {{ grant admin zonesub ANY; {grants} }};"
            config.append(f'zone "{zone}" {{ type primary; file "{file}"; {policy} }};')
        file = sandbox.write("named.conf", "\n".join(config))
        named = root / "sbin/named"
        self.process = sandbox.start("bind", named, "-g", "-4", "-n1", "-c", file, env=env)
        self.process.wait_until(lambda: " running\n" in self.process.log(), "BIND to load")

    def key_file(self, algorithm: str = "hmac-sha256") -> Path:
        return self._sandbox.directory / f"{algorithm}.key"

    def secret(self, algorithm: str = "hmac-sha256") -> str:
        return self.key_file(algorithm).read_text().split('"')[3]

    def block(self, **settings: Any) -> dict[str, Any]:
        """A `dns` block that updates this server."""
        key = {"server": PRIMARY, "tsig_key_file": str(self.key_file())}
        return dns_block("rfc2136", **{**key, **settings})

    def replace(self, name: str, record_type: str, values: Iterable[str]) -> None:
        """Sets all records of a name and a type. The values are written as in a zone file."""
        name = name.rstrip(".")
        zone = ".".join(name.split(".")[-2:])
        update = dns.update.UpdateMessage(zone, keyring=dns.tsig.Key("admin", _ADMIN_SECRET))
        update.delete(f"{name}.", record_type)
        for value in values:
            update.add(f"{name}.", 1, record_type, value)
        assert dns.query.tcp(update, PRIMARY, DEADLINE_SECONDS).rcode() == dns.rcode.NOERROR

    def values(self, name: str = CHALLENGE) -> set[str]:
        """The values of the TXT records of a name."""
        response = dns.query.tcp(dns.message.make_query(name, "TXT"), PRIMARY, DEADLINE_SECONDS)
        sets = [records for records in response.answer if records.rdtype == dns.rdatatype.TXT]
        return {b"".join(record.strings).decode() for records in sets for record in records}

    def additions(self, name: str = CHALLENGE) -> int:
        """How many TXT values have been added to a name."""
        return self.process.log().count(f"adding an RR at '{name}' TXT")


def dns_block(provider: str, **settings: Any) -> dict[str, Any]:
    return {"domains": ["example.test"], "provider": provider, "resolvers": [PRIMARY], **settings}


class Secondary(socketserver.UDPServer):
    """A second name server of example.test. While `is_behind` is set, it has no TXT records.

    `denials` counts the queries for TXT records that it has answered meanwhile.
    """

    def __init__(self, sandbox: Sandbox, bind: Bind, *, is_behind: bool) -> None:
        super().__init__((SECONDARY, 53), _SecondaryHandler)
        self.is_behind = is_behind
        self.denials = 0
        bind.replace("example.test", "NS", ["ns.test.", "secondary.test."])
        threading.Thread(target=self.serve_forever, daemon=True).start()
        sandbox.callback(self.server_close)
        sandbox.callback(self.shutdown)


class _SecondaryHandler(socketserver.BaseRequestHandler):
    server: Secondary

    def handle(self) -> None:
        packet, connection = self.request
        query = dns.message.from_wire(packet)
        if self.server.is_behind:
            response = dns.message.make_response(query)
            response.flags |= dns.flags.AA
            response.set_rcode(dns.rcode.NXDOMAIN)
            # A lookup of a CNAME or an SOA record reaches whichever server BIND lists first.
            if query.question[0].rdtype == dns.rdatatype.TXT:
                self.server.denials += 1
        else:
            response = dns.query.udp(query, PRIMARY, DEADLINE_SECONDS)
        connection.sendto(response.to_wire(), self.client_address)
