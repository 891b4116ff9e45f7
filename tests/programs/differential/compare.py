"""Sends a script through two proxies, and reports what differs without an accepted reason."""

import asyncio
from collections import Counter
from dataclasses import dataclass, field, replace

from accepted import ACCEPTED, Case, Difference, Omission
from generate import generate
from observe import Observation, observe
from play import play
from promises import PROMISED_KEYS, broken_promises
from proxies import Program, Proxy
from script import Pair, Script

_EXCHANGES_SHOWN_MAX = 4


@dataclass
class Comparison:
    """`uses` counts the exchanges that have needed each accepted difference."""

    pair: Pair
    ours: Proxy
    theirs: Proxy
    uses: Counter[str] = field(default_factory=Counter)
    scripts: int = 0
    exchanges: int = 0

    def summary(self) -> str:
        uses = ", ".join(f"{name} ({count})" for name, count in self.uses.most_common())
        counts = f"{self.scripts} scripts, {self.exchanges} exchanges"
        return f"{self.pair}: {counts}; accepted differences: {uses or 'none'}"

    async def check(self, seed: int) -> str:
        """Returns a report, which is empty if all is well."""
        script, proxies = generate(self.pair, seed), (self.ours, self.theirs)
        our_run, their_run = await asyncio.gather(
            *(play(_adapt(script, proxy.program), proxy) for proxy in proxies)
        )
        self.scripts += 1
        self.exchanges += len(our_run.records)
        problems = []
        for name, client, exchange in script.exchanges():
            ours, theirs = observe(our_run.records[name]), observe(their_run.records[name])
            case = Case(client, exchange, ours, theirs)
            if lines := self._judge(case):
                problems.append("\n".join([f"exchange {name}:", *lines, *self._show(case)]))
        for proxy in proxies:
            while proxy.application.complaints:
                complaint = proxy.application.complaints.pop()
                problems.append(f"the application behind {proxy.program}: {complaint}")
        if not problems:
            return ""
        title = f"SEED={seed}, {self.pair}, problems: {len(problems)}"
        return "\n".join([title, str(script), *problems[:_EXCHANGES_SHOWN_MAX]])

    def _judge(self, case: Case) -> list[str]:
        keys = {
            key
            for key in case.ours.keys() | case.theirs.keys()
            if case.ours.get(key) != case.theirs.get(key) and key not in PROMISED_KEYS
        }
        lines = []
        if self.ours.program == "tribune":
            promises = broken_promises(case.client, case.exchange, case.ours)
            lines = [f"  broken promise: {promise}" for promise in promises]
            keys = self._unexplained(keys, case)
        for key in sorted(keys):
            ours, theirs = _brief(case.ours.get(key)), _brief(case.theirs.get(key))
            lines.append(f"  differs: {key}: {ours} against {theirs}")
        return lines

    def _unexplained(self, keys: set[str], case: Case) -> set[str]:
        for entry in ACCEPTED:
            if isinstance(entry, Difference) and self.theirs.program in entry.programs:
                covered = {key for key in keys if key.startswith(entry.keys)}
                if covered and entry.applies(case):
                    self.uses[entry.name] += 1
                    keys = keys - covered
        return keys

    def _show(self, case: Case) -> list[str]:
        return [
            f"  through {self.ours.program}: {_describe(case.ours)}",
            f"  through {self.theirs.program}: {_describe(case.theirs)}",
        ]


def _adapt(script: Script, program: Program) -> Script:
    for entry in ACCEPTED:
        if isinstance(entry, Omission) and program in entry.programs:
            script = replace(script, clients=tuple(map(entry.rewrite, script.clients)))
    return script


def _describe(seen: Observation) -> str:
    return "; ".join(f"{key}: {_brief(value)}" for key, value in seen.items())


def _brief(value: object) -> str:
    text = repr(value)
    return text if len(text) <= 80 else f"{text[:40]}... of {len(text)}"
