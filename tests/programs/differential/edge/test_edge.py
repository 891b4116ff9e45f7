"""Generated routes and requests have the same result at a front door as at Traefik or Envoy.

A difference fails the test unless `reasons` has an entry for it. `SEED=7` replays one route, and
`DIFFERENTIAL_SECONDS=600` runs fresh seeds for that long.
"""

import asyncio
import itertools
import os
import random
import re
import ssl
import time
from collections import Counter
from collections.abc import Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass, field, replace

import pytest

from edge import doors, facts
from edge.ends import Ends, Trip
from edge.plans import CERTIFICATES, PASSTHROUGH_HOST, STICKY_COOKIE, TCP_PORTS, Plan, Request
from edge.reasons import ACCEPTED, Case
from edge.seeds import THEMES, generate
from harness import DEADLINE_SECONDS, Agent, Sandbox, dev_agent

# Each theme has four turns. The last seed adds an accepted difference.
FIXED_SEEDS = (*range(4 * len(THEMES)), 101)
REPORTS_SHOWN_MAX = 5


def test_both_ends_see_the_same(sandbox: Sandbox, capsys: pytest.CaptureFixture[str]) -> None:
    comparison = Comparison(dev_agent(sandbox))
    reports = asyncio.run(comparison.check(_batches()))
    with capsys.disabled():
        uses = ", ".join(f"{name} ({count})" for name, count in comparison.uses.most_common())
        print(f"\nfront door: {comparison.requests} requests; accepted differences: {uses}")
    if reports:
        pytest.fail("\n\n".join(reports[:REPORTS_SHOWN_MAX]), pytrace=False)
    if not {"SEED", "DIFFERENTIAL_SECONDS"} & os.environ.keys():
        assert set(comparison.uses) == {entry.name for entry in ACCEPTED}, "a reason is outdated"


def _batches() -> Iterator[Sequence[int]]:
    """The proxies start again for each batch of seeds."""
    seconds, seed = os.environ.get("DIFFERENTIAL_SECONDS"), os.environ.get("SEED")
    if not seconds:
        yield (int(seed),) if seed else FIXED_SEEDS
        return
    deadline = time.monotonic() + float(seconds)
    for first in itertools.count(int(seed or random.randrange(1000, 10**9)), len(FIXED_SEEDS)):
        if time.monotonic() >= deadline:
            return
        yield range(first, first + len(FIXED_SEEDS))


@dataclass
class Comparison:
    agent: Agent
    ends: Ends = field(default_factory=Ends)
    certificates: dict[bytes, str] = field(default_factory=dict)
    uses: Counter[str] = field(default_factory=Counter)
    requests: int = 0

    async def check(self, batches: Iterator[Sequence[int]]) -> list[str]:
        """Returns the reports of the first batch that has any."""
        sandbox = self.agent.sandbox
        doors.prepare(self.agent)
        for name in (*CERTIFICATES, "instance"):
            certificate, _ = doors.certificate_files(sandbox, name)
            self.certificates[ssl.PEM_cert_to_DER_cert(certificate.read_text())] = name
        await self.ends.listen(*doors.certificate_files(sandbox, "instance"))
        doors.start_envoy(sandbox)
        await self._wait_for("envoy", Request("ready.test"))
        for seeds in batches:
            plans = [generate(seed) for seed in seeds]
            served = [*plans, Plan("probe", "ready.test", (), percents=(50, 50))]
            proxies = doors.start_tribune(self.agent, served), doors.start_traefik(sandbox, served)
            await self._wait_until_ready()
            reports = [
                f"SEED={seed}, {plan.theme}, {plan.steps}\n{problems[0]}"
                for seed, plan in zip(seeds, plans, strict=True)
                if (problems := await self._problems(plan))
            ]
            if reports:
                return reports
            for proxy in proxies:
                proxy.kill()
        return []

    async def _wait_until_ready(self) -> None:
        """A proxy listens before it knows its routes and its instances."""
        for program in ("tribune", "traefik"):
            for server in ("stable", "canary"):
                await self._wait_for(program, Request("ready.test", server_name=""), server)
            passed = Request("ready.test", server_name=PASSTHROUGH_HOST)
            await self._wait_for(program, passed, "passthrough")
            for version in TCP_PORTS:
                await self._wait_for(program, Request("ready.test", tcp_route=version), "proxied")

    async def _wait_for(self, program: str, request: Request, server: str = "stable") -> None:
        deadline = time.monotonic() + DEADLINE_SECONDS
        while True:
            with suppress(OSError):
                trip = await self._send(request, program)
                if [arrival.server for arrival in trip.arrivals] == [server]:
                    return
            assert time.monotonic() < deadline, f"{program} does not reach {server}"
            await asyncio.sleep(0.05)

    async def _send(self, request: Request, program: str) -> Trip:
        sending = self.ends.send(request, doors.ADDRESSES[program])
        return await asyncio.wait_for(sending, DEADLINE_SECONDS)

    async def _play(self, plan: Plan, program: str) -> list[Trip]:
        """Like a browser, it returns the last sticky cookie that it got."""
        trips, cookie = [], ""
        for request in plan.requests:
            headers = (*request.headers, ("Cookie", cookie)) if cookie else request.headers
            trip = await self._send(replace(request, headers=headers), program)
            given = trip.response.value("set-cookie") if trip.response else ""
            cookie = given.split(";")[0] if given.startswith(f"{STICKY_COOKIE}=") else cookie
            trips.append(trip)
        return trips

    async def _problems(self, plan: Plan) -> list[str]:
        runs = await asyncio.gather(self._play(plan, "tribune"), self._play(plan, plan.peer))
        self.requests += len(plan.requests)
        problems = []
        for request, *trips in zip(plan.requests, *runs, strict=True):
            ours, theirs = (facts.of_trip(plan, request, trip, self.certificates) for trip in trips)
            if lines := self._judge(Case(plan, request, ours, theirs)):
                problems.append("\n".join([f"  {request}", *lines]))
        ours, theirs = (facts.of_plan(plan, trips) for trips in runs)
        return problems + ([f"  differs: {ours} against {theirs}"] if ours != theirs else [])

    def _judge(self, case: Case) -> list[str]:
        lines = []
        if forged := case.ours.get("app forged trailers"):
            lines.append(f"  broken promise: the instance got the trailers {forged}")
        for key in sorted(case.ours.keys() | case.theirs.keys()):
            ours, theirs = case.ours.get(key), case.theirs.get(key)
            if ours == theirs:
                continue
            for entry in ACCEPTED:
                if re.fullmatch(entry.keys, key) and entry.applies(case, key):
                    self.uses[entry.name] += 1
                    break
            else:
                lines.append(f"  differs: {key}: {ours!r} against {theirs!r}")
        return lines
