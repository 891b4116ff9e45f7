"""Plays a script through one proxy, and decides when its pauses end."""

import asyncio
import os
from collections.abc import Callable, Iterable

from clients import Caller
from proxies import Proxy
from record import Record, Run
from script import Script

# A run is stuck when nothing has moved for this long. Only a fault makes a run wait so long.
PATIENCE_SECONDS = float(os.environ.get("DIFFERENTIAL_PATIENCE_SECONDS", "20"))

# Back pressure has built up when nothing has moved for this long. If a busy machine ends the wait
# too early, the script finds less, but its result is the same.
_QUIET_SECONDS = 0.1
_TICK_SECONDS = 0.005


async def play(script: Script, proxy: Proxy) -> Run:
    run, application = Run(script), proxy.application
    application.run = run
    if script.is_application_down:
        application.stop_listening()
    else:
        await application.listen()
    by_client: dict[str, list[Record]] = {}
    for record in run.records.values():
        by_client.setdefault(record.client_name, []).append(record)
    callers, tasks = [], []
    for client, records in zip(script.clients, by_client.values(), strict=True):
        leader = None if client.follows is None else by_client[str(client.follows)][-1]
        callers.append(Caller(proxy.ports[client.service], records))
        tasks.append(asyncio.create_task(callers[-1].play(leader)))
    await _direct(run)
    for task in tasks:
        if task.done():
            task.result()
        task.cancel()
    for caller in callers:
        caller.hang_up()
    await application.hang_up(PATIENCE_SECONDS)
    return run


async def _direct(run: Run) -> None:
    records = run.records.values()
    paused = [record for record in records if record.exchange.is_paused]
    others = [record for record in records if not record.exchange.is_paused]
    if paused:
        await _wait(run, lambda: all(record.attempts for record in paused), PATIENCE_SECONDS)
        await _wait(run, lambda: False, _QUIET_SECONDS)
    run.pressure_built.set()
    await _wait(run, lambda: _are_done(others), PATIENCE_SECONDS)
    if paused:
        for record in others:
            record.is_delayed = not record.is_done
        await asyncio.sleep(run.script.pause_seconds_min)
        run.pauses_ended.set()
        await _wait(run, lambda: _are_done(records), PATIENCE_SECONDS)
    for record in records:
        record.is_stuck = not record.is_done


def _are_done(records: Iterable[Record]) -> bool:
    return all(record.is_done for record in records)


async def _wait(run: Run, condition: Callable[[], bool], quiet_seconds: float) -> None:
    """Waits for a condition, or until nothing moves.

    It counts ticks instead of reading the clock, so time in which this process did not run is free.
    """
    quiet_ticks, progress = 0, run.progress
    while not condition() and quiet_ticks * _TICK_SECONDS < quiet_seconds:
        await asyncio.sleep(_TICK_SECONDS)
        quiet_ticks = quiet_ticks + 1 if run.progress == progress else 0
        progress = run.progress
