"""Takes files and commands from the user guide, so that the suites test what it says."""

import re
import textwrap
from collections.abc import Mapping
from dataclasses import replace
from pathlib import Path

from harness import Agent, Sandbox, tribune_binary

_GUIDE = Path(__file__).resolve().parents[2] / "docs/user"


class Page:
    def __init__(self, path: str) -> None:
        self.text = (_GUIDE / path).read_text()

    def block(self, name: str) -> str:
        """Returns the code block whose opening fence ends with `name`."""
        pattern = rf"^ *```[^\n]* {re.escape(name)}\n(.*?)^ *```$"
        (text,) = re.findall(pattern, self.text, re.MULTILINE | re.DOTALL)
        return textwrap.dedent(text)

    def run(self, name: str, sandbox: Sandbox, env: Mapping[str, str]) -> str:
        """Runs a block of commands, after writing the files that it names as `@FILE`."""
        script = self.block(name)
        for file in re.findall(r"=@(\S+)", script):
            sandbox.write(file, self.block(file))
        script = 'tribune() { "$TRIBUNE" "$@"; }\n' + script
        return sandbox.run("sh", "-ec", script, env={**env, "TRIBUNE": tribune_binary()}).stdout

    def create_token(self, name: str, agent: Agent) -> str:
        """Runs a block that creates one token, and returns its secret."""
        (secret,) = re.findall(r"SecretID:\s+(\S+)", self.run(name, agent.sandbox, agent.env))
        return secret


OTHER_PROGRAMS = Page("other-programs.md")
POLICIES = Page("access/policies.md")


def program_token(program: str, agent: Agent) -> str:
    """Returns the secret of a new token that has only the guide's policy for this program."""
    anonymous = replace(agent.api, token="")
    assert anonymous.status("/v1/kv/any") == 403, "the agent must deny by default"
    return agent.api.create_token(rules=POLICIES.block(f"{program}.hcl"))["SecretID"]
