"""Generated traffic has the same result through Tribune as through HAProxy and Envoy.

`generate` turns a seed into a script, `play` sends it through a proxy, and `observe` says what
both ends saw. A difference fails the test unless `accepted` has a reason for it. `promises` has
what Tribune must do whatever the other proxy does.

Environment variables:

- `SEED=7` replays one script for each pair.
- `DIFFERENTIAL_SECONDS=600` runs fresh seeds for that long, from `SEED` on if that is set too.
- `DIFFERENTIAL_CONTROL=1` compares HAProxy and Envoy with themselves, to check this suite.
- `DIFFERENTIAL_DEFAULT_TIMEOUTS=1` leaves out Tribune's settings for timeouts.
- `DIFFERENTIAL_PATIENCE_SECONDS=3` reports a stuck exchange sooner, on an idle machine.
"""

import asyncio
import itertools
import os
import random
import time
from collections.abc import Iterable

import pytest
from compare import Comparison
from generate import generate, themes
from pairs import start_pairs
from script import Pair

from harness import Sandbox

# Each single seed has found a fault or adds a theme. Choose again when the generator changes.
FIXED_SEEDS: dict[Pair, tuple[int, ...]] = {
    "lb": (*range(120), 126, 127, 174, 204),
    "mesh": (*range(66), 77, 119, 129, 161, 178, 194),
}
FAILURES_MAX = 3


def test_both_ends_see_the_same(sandbox: Sandbox, capsys: pytest.CaptureFixture[str]) -> None:
    seconds, seed = os.environ.get("DIFFERENTIAL_SECONDS"), os.environ.get("SEED")
    first_seed = int(seed) if seed else random.randrange(1000, 10**9)

    def seeds(pair: Pair) -> Iterable[int]:
        if not seconds:
            return (first_seed,) if seed else FIXED_SEEDS[pair]
        deadline = time.monotonic() + float(seconds)
        return itertools.takewhile(
            lambda _: time.monotonic() < deadline, itertools.count(first_seed)
        )

    async def check_pairs() -> list[list[str]]:
        pairs = await start_pairs(sandbox)
        reports = await asyncio.gather(*(_check(pairs[pair], seeds(pair)) for pair in pairs))
        with capsys.disabled():
            print("", *(comparison.summary() for comparison in pairs.values()), sep="\n")
        return reports

    if seconds:
        with capsys.disabled():
            print(f"\nthe first seed is {first_seed}")
    if reports := list(itertools.chain(*asyncio.run(check_pairs()))):
        pytest.fail("\n\n".join(reports), pytrace=False)


async def _check(comparison: Comparison, seeds: Iterable[int]) -> list[str]:
    reports = []
    for seed in seeds:
        if report := await comparison.check(seed):
            reports.append(report)
        if len(reports) == FAILURES_MAX:
            break
    return reports


@pytest.mark.parametrize("pair", FIXED_SEEDS)
def test_the_fixed_seeds_cover_every_theme(pair: Pair) -> None:
    assert {generate(pair, seed).theme for seed in FIXED_SEEDS[pair]} == themes(pair)
