"""A front door with the token from `tribune setup` gets a certificate, and keeps it on disk."""

import json
import re
import shlex

import balancers
from authority import Pebble
from balancers import FIRST, HOST

from harness import Agent, Api, Sandbox, dev_agent, tribune_binary


def test_setup_makes_the_token_for_a_running_cluster(sandbox: Sandbox) -> None:
    def setup(flag: str) -> str:
        return sandbox.run(tribune_binary(), "setup", "-out=cluster", flag).stdout

    (token,) = re.findall(r"CONSUL_HTTP_TOKEN=(\S+)", setup("-servers=127.0.0.2"))
    server = Agent(
        sandbox, "server", Api("127.0.0.2", token=token), "-config-dir=cluster/server-127-0-0-2"
    )
    client = Agent(sandbox, "edge", Api(token=token), "-config-dir=cluster/clients", "-node=edge")
    balancers.register(server, HOST)
    pebble = Pebble(sandbox)
    pebble.resolve_to(FIRST)

    for command in re.findall(r"^  tribune (.+)$", setup("-front-door=edge"), re.MULTILINE):
        server.run(*shlex.split(command))
    token_file = sandbox.directory / "cluster/front-door-edge/front-door-token.hcl"
    sandbox.write("cluster/clients/front-door-token.hcl", token_file.read_text())
    block = {"load_balancer": [balancers.settings(pebble, FIRST)]}
    sandbox.write("cluster/clients/front-door.json", json.dumps(block))
    client.run("reload")
    balancer = balancers.Balancer(FIRST, client.process, pebble)
    serial = balancer.wait_for_serial()

    server.process.stop()
    client.process.stop()
    client.process.start()
    assert balancer.wait_for_serial() == serial


def test_a_separate_balancer_restarts_without_its_agent(sandbox: Sandbox) -> None:
    agent = dev_agent(sandbox)
    balancers.register(agent, HOST)
    pebble = Pebble(sandbox)
    pebble.resolve_to(FIRST)
    balancer = balancers.start(agent, pebble, FIRST, "-data-dir=saved")
    serial = balancer.wait_for_serial()

    agent.process.kill()
    balancer.process.stop()
    balancer.process.start()
    assert balancer.wait_for_serial() == serial
