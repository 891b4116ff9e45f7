"""com.ecwid.consul:consul-api uses services, checks, a blocking query, keys and sessions."""

from harness import Sandbox, dev_agent
from harness.java import java_command


def test_every_step_of_the_program_passes(sandbox: Sandbox):
    dev_agent(sandbox)
    assert sandbox.run(*java_command("Client")).stdout == "services, checks, keys and sessions\n"
