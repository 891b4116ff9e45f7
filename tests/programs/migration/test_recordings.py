"""A Consul agent responds alike to the recorded requests, with a server of Consul or Tribune."""

import re
from collections import Counter
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path

import pytest
from fleet import Fleet, wait_until_registered
from node import Program
from recordings.differences import CONSEQUENCE, EQUAL, explain
from recordings.replay import TRANSCRIPTS, Exchange, Outcome, Player, read_exchanges

from harness import Api, Sandbox, eventually
from harness.agent import MANAGEMENT_TOKEN

ANONYMOUS = "00000000-0000-0000-0000-000000000002"
POLICIES = ["off", "allow", "deny"]
# This reason is broad, so it must stay rare.
CONSEQUENCES_MAX = 0.01

# These concern only the agent's own process, or would end it or change its tokens.
NOT_SENT = re.compile(
    r"CLI |\w+ /(debug|ui)|\w+ /v1/agent/(host|join|leave|metrics|monitor|reload|self|token)"
)


def transcripts(policy: str) -> list[Path]:
    """Returns the transcripts recorded with this default policy, or with access control off."""

    def policy_of(path: Path) -> str:
        found = re.search(r'^@config acl .*default_policy = "(\w+)"', path.read_text(), re.M)
        return found[1] if found else "off"

    paths = sorted(TRANSCRIPTS.glob("*/*.txt"))
    with_requests = [path for path in paths if path.parent.name not in ("cli", "config")]
    return [path for path in with_requests if policy_of(path) == policy]


@contextmanager
def player(sandbox: Sandbox, program: Program, policy: str) -> Iterator[Player]:
    """Runs a server of `program`, and a Consul agent with the node name of the recordings."""
    directory = sandbox.directory / f"{program.value}-{policy}"
    directory.mkdir()
    with Sandbox(directory) as own:
        fleet = Fleet(own, is_secure=False)
        fleet.token = "" if policy == "off" else MANAGEMENT_TOKEN
        tokens = {"agent": fleet.token, "master": fleet.token}
        # Without caches, the agent cannot use a token of the transcript before.
        no_caches = dict.fromkeys(("token_ttl", "policy_ttl", "role_ttl"), "1ns")
        acl = {"enabled": True, "default_policy": policy, "tokens": tokens, **no_caches}
        settings = {"disable_coordinates": True, **({"acl": acl} if fleet.token else {})}
        fleet.start_servers(program, 1, settings)
        server = fleet.servers[0]
        if fleet.token:
            eventually(lambda: server.api.get(f"/v1/acl/token/{ANONYMOUS}"), "access control")
        agent = fleet.new_node(Program.CONSUL, "node1")
        config = {
            "node_name": agent.name,
            "bind_addr": agent.host,
            "client_addr": agent.host,
            "data_dir": str(agent.data_dir),
            "retry_join": [server.host],
            "disable_update_check": True,
            "connect": {"enabled": True},
        }
        agent.configure("agent.json", {**config, **settings})
        agent.start()
        fleet.clients.append(agent)
        for node in (server, agent):
            wait_until_registered(node)
        # Just after its start, an agent of a Consul server does not find the anonymous token.
        eventually(lambda: Api(agent.host).get("/v1/agent/services") == {}, "the anonymous token")
        yield Player(fleet)


def play(player: Player, path: Path, exchanges: list[Exchange]) -> list[Outcome]:
    player.begin(path)
    return [player.play(exchange) for exchange in exchanges]


def is_sent(exchange: Exchange) -> bool:
    # Consul 1.8.7 crashes if an alias check names an unknown node.
    body = (exchange.request_body or "").lower().replace("_", "")
    is_remote_alias = "aliasnode" in body
    return not is_remote_alias and not NOT_SENT.match(exchange.request)


@pytest.mark.parametrize("policy", POLICIES)
def test_a_consul_agent_responds_alike_with_either_server(sandbox: Sandbox, policy: str) -> None:
    counts: Counter[str | None] = Counter()
    unexplained = []
    with (
        player(sandbox, Program.CONSUL, policy) as of_consul,
        player(sandbox, Program.TRIBUNE, policy) as of_tribune,
        ThreadPoolExecutor() as pool,
    ):
        for path in transcripts(policy):
            exchanges = list(filter(is_sent, read_exchanges(path)))
            plays = [pool.submit(play, one, path, exchanges) for one in (of_consul, of_tribune)]
            results = zip(exchanges, plays[0].result(), plays[1].result(), strict=True)
            for reason, exchange, consul, tribune in explain(results):
                counts[reason] += 1
                if reason is None:
                    unexplained.append(f"{exchange.place} {exchange.request}\n{consul}\n{tribune}")
    print("", *(f"{count:5} {reason}" for reason, count in counts.most_common()), sep="\n")
    assert not unexplained, "\n\n".join(unexplained)
    assert counts[CONSEQUENCE] < counts[EQUAL] * CONSEQUENCES_MAX
