"""Reads files and commands from the user guide's page about Nomad."""

import re
from pathlib import Path

_PAGE = Path(__file__).resolve().parents[3] / "docs/user/nomad.md"


def block(name: str) -> str:
    """Returns the code block whose opening fence ends with `name`."""
    pattern = rf"^```[^\n]* {re.escape(name)}\n(.*?)^```$"
    (text,) = re.findall(pattern, _PAGE.read_text(), re.MULTILINE | re.DOTALL)
    return text


def edit(text: str, replacements: dict[str, str]) -> str:
    """Replaces strings, and fails if one of them is missing."""
    for old, new in replacements.items():
        assert old in text, f"{old!r} is not in:\n{text}"
        text = text.replace(old, new)
    return text


def with_proxy(job: str, proxy: str) -> str:
    """Makes a job run `envoy` or `tribune` as its proxy, without Docker."""
    return edit(job, {"connect {\n": "connect {\n" + block(f"{proxy}-task.hcl")})
