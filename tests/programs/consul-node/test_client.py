"""The npm package `consul` uses services, checks, watches, keys, sessions and events."""

from pathlib import Path

from harness import Sandbox, dev_agent, prepared


def test_every_step_of_the_script_passes(sandbox: Sandbox):
    dev_agent(sandbox)
    script = Path(__file__).with_name("client.js")
    result = sandbox.run("node", script, env={"NODE_PATH": str(prepared("node_modules"))})
    # Node also exits with 0 if a promise is never settled.
    assert result.stdout == "services, checks, watches, keys, transactions, sessions and events\n"
