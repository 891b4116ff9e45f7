"""Runs OpenTofu offline, with the provider that conda-forge installs next to it."""

import json
import shutil
import subprocess
from collections.abc import Mapping
from pathlib import Path
from typing import Any

from harness import Process, Sandbox


class Tofu:
    """An initialized working directory."""

    def __init__(self, sandbox: Sandbox, name: str, files: Mapping[str, str], token: str) -> None:
        self.directory = sandbox.directory / name
        self._sandbox = sandbox
        self._env = {
            "CONSUL_HTTP_TOKEN": token,
            "HOME": str(self.directory),
            "TF_CLI_ARGS": "-no-color",
            "TF_CLI_CONFIG_FILE": str(sandbox.write("tofurc", "")),
            "TF_INPUT": "0",
        }
        for file, text in files.items():
            # The package files the provider under Terraform's registry, not OpenTofu's.
            source = _provider().relative_to(_plugins())
            sandbox.write(f"{name}/{file}", text.replace('"hashicorp/consul"', f'"{source}"'))
        self.run("init", f"-plugin-dir={_plugins()}")

    def run(self, *arguments: str, check: bool = True) -> subprocess.CompletedProcess[str]:
        return self._sandbox.run(*self._command(arguments), env=self._env, check=check)

    def spawn(self, *arguments: str) -> Process:
        return self._sandbox.start("tofu", *self._command(arguments), env=self._env)

    def read(self, *arguments: str) -> Any:
        return json.loads(self.run(*arguments).stdout)

    def converge(self, *arguments: str) -> None:
        """Applies the configuration, and fails unless the next plan is empty."""
        self.run("apply", "-auto-approve", "-compact-warnings", *arguments)
        self.run("plan", "-detailed-exitcode", "-compact-warnings", "-concise", *arguments)

    def _command(self, arguments: tuple[str, ...]) -> list[str]:
        return ["tofu", f"-chdir={self.directory}", *arguments]


def _plugins() -> Path:
    program = shutil.which("tofu")
    assert program, "tofu is not on PATH"
    return Path(program).resolve().parents[1] / "plugins"


def _provider() -> Path:
    return min(_plugins().glob("*/hashicorp/consul"))
