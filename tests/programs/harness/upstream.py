"""Judges a run of another project's own tests. All must pass, except the known failures."""

import warnings
from collections.abc import Mapping


def check_results(has_passed: Mapping[str, bool], known_failures: str) -> None:
    """Fails for a failure that is not listed, and warns of a line that lists no failure.

    Each line of `known_failures` has the name of a test or the start of it, and the reason.
    """
    assert has_passed, "no test has run"
    prefixes = tuple(_prefixes(known_failures))
    failed = [name for name, passed in has_passed.items() if not passed]
    unexpected = [name for name in failed if not name.startswith(prefixes)]
    assert not unexpected, f"these tests must pass: {unexpected}"
    for prefix in prefixes:
        if not any(name.startswith(prefix) for name in failed):
            warnings.warn(f"{prefix} no longer fails: take it off the list", stacklevel=2)


def _prefixes(known_failures: str) -> list[str]:
    lines = [line.strip() for line in known_failures.splitlines()]
    rows = [line.split(maxsplit=1) for line in lines if line and not line.startswith("#")]
    for row in rows:
        assert len(row) == 2, f"{row[0]} is listed without a reason"
    return [prefix for prefix, _ in rows]
