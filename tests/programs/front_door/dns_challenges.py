"""What the tests of DNS-01 share: lego as the control, and checks of what an order leaves."""

import base64
import subprocess
from collections.abc import Mapping

from authority import Pebble
from balancers import keys
from name_servers import CHALLENGE, RESOLVER, Bind

from harness import Agent, Sandbox, eventually

WILDCARD = "*.example.test"


def run_lego(
    sandbox: Sandbox, pebble: Pebble, provider: str, env: Mapping[str, str], *arguments: str
) -> subprocess.CompletedProcess[str]:
    """Orders one certificate with lego, which stores it below `lego/certificates`."""
    return sandbox.run(
        *("lego", "--path=lego", "--accept-tos", "--email=ops@example.test"),
        *(f"--server={pebble.directory}", f"--dns={provider}", f"--dns.resolvers={RESOLVER}"),
        # Its own check would look up the name servers with the machine's resolver.
        *("--dns.disable-cp", *arguments, "run"),
        env={"LEGO_CA_CERTIFICATES": str(pebble.ca_file), **env},
    )


def wait_for_cleanup(
    agent: Agent, bind: Bind, name: str = CHALLENGE, others: frozenset[str] = frozenset()
) -> None:
    """Waits until only the values in `others` are left at `name`, and no balancer lists any."""
    eventually(lambda: bind.values(name) == others, f"the removal of the records at {name}")
    eventually(lambda: not keys(agent, "/dns-records/"), "the removal of the list of records")


def assert_kept_secret(agent: Agent, secret: str) -> None:
    """The secret must be in no log, no KV key and no report."""
    places = {process.name: process.log() for process in agent.sandbox.processes}
    places["status"] = agent.run("status", "-format=json", check=False).stdout
    for pair in agent.api.get("/v1/kv/?recurse"):
        places[pair["Key"]] = base64.b64decode(pair["Value"] or "").decode()
    assert [place for place, text in places.items() if secret in text] == []
