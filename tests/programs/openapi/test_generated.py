"""Schemathesis sends valid and invalid requests, and checks each response against the document."""

from pathlib import Path

import pytest
from exclusions import NEVER_CALLED, NOT_GENERATED

from harness import Agent, Sandbox

CONFIG = Path(__file__).with_name("schemathesis.toml")
RUN_SECONDS_MAX = 900


@pytest.mark.usefixtures("ids")
def test_responses_to_generated_requests_match_the_document(
    sandbox: Sandbox, agent: Agent, document: Path
) -> None:
    result = sandbox.run(
        "schemathesis",
        f"--config-file={CONFIG}",
        "--no-color",
        "run",
        document,
        f"--url=http://{agent.api.host}:{agent.api.port}",
        f"--header=X-Consul-Token: {agent.api.token}",
        *(f"--exclude-name={name}" for name in NEVER_CALLED | NOT_GENERATED),
        check=False,
        timeout=RUN_SECONDS_MAX,
    )
    assert result.returncode == 0, result.stdout + result.stderr

    assert "panicked" not in agent.process.log()
    # If a request had revoked the token, the later ones would have tested only refusals.
    assert agent.api.get("/v1/acl/tokens")
