"""Learn how a container ended, also when Docker itself stops, restarts or is away meanwhile."""

from __future__ import annotations

import asyncio
from typing import Any, Protocol

import msgspec

from nomadpy import logs
from nomadpy.agent.drivers.base import ExitResult, TaskConfig
from nomadpy.agent.drivers.docker.engine import (
    DockerEngine,
    EngineError,
    EngineUnreachableError,
    parse_timestamp,
)
from nomadpy.agent.drivers.docker.progress import size_text

log = logs.get(__name__)

RETRY_FIRST_S = 0.2
RETRY_MOST_S = 5.0
STOP_SIGNALS = frozenset(("2", "3", "9", "15"))
_STOP_SIGNAL_NAMES = frozenset(("INT", "QUIT", "KILL", "TERM"))
INTERRUPTED_WITHIN_S = 60
INTERRUPTED = "Docker or one of its users stopped the container, so its work may not be done"


class Ending(Protocol):
    """A container of ours. signalled: whether we asked it to stop; then an end is no surprise."""

    container: str
    config: TaskConfig
    signalled: bool


def is_stop_signal(signal: str) -> bool:
    """Whether a signal, by number or name as the daemon takes it, asks a program to end."""
    return signal in STOP_SIGNALS or signal.upper().removeprefix("SIG") in _STOP_SIGNAL_NAMES


async def end_of(engine: DockerEngine, task: Ending) -> ExitResult:
    """Return when the container has ended for good, however long the daemon is away meanwhile."""
    delay_s = RETRY_FIRST_S
    away = False
    while True:
        try:
            code = await engine.wait(task.container)
            facts = await engine.inspect(task.container)
            state = facts["State"]
            if not state.get("Running") and not state.get("Restarting"):
                limit = int((facts.get("HostConfig") or {}).get("Memory") or 0)
                result = _exit_result(code, state, limit)
                if result.successful and await _was_interrupted(engine, task, state, away=away):
                    return msgspec.structs.replace(result, error=INTERRUPTED)
                return result
            delay_s = RETRY_FIRST_S
            away = False
        except EngineUnreachableError as error:
            away = True
            log.info("waiting for docker", task=task.config.id, reason=error.message)
        except EngineError as error:
            if error.answer_status == 404:
                return ExitResult(exit_code=1, error="the container was removed by another")
            log.warning("waiting for a container", task=task.config.id, reason=error.message)
        await asyncio.sleep(delay_s)
        delay_s = min(delay_s * 2, RETRY_MOST_S)


async def _was_interrupted(
    engine: DockerEngine, task: Ending, state: dict[str, Any], *, away: bool
) -> bool:
    """Whether somebody else stopped a container that ended well, above all a daemon that stopped itself.

    away: the daemon did not answer for a while. Without live-restore no container does its work to the end then."""
    if task.signalled:
        return False
    if away:
        return not (await engine.info()).get("LiveRestoreEnabled")
    try:
        ended_ns = parse_timestamp(str(state.get("FinishedAt")))
        sent = await engine.signals_sent(
            task.container, ended_ns - INTERRUPTED_WITHIN_S * 10**9, ended_ns
        )
    except (ValueError, EngineError) as error:
        log.debug("nobody knows who ended a container", task=task.config.id, reason=str(error))
        return False
    return bool(sent & STOP_SIGNALS)


def _exit_result(code: int, state: dict[str, Any], memory_limit: int) -> ExitResult:
    """memory_limit: in bytes, 0 for none."""
    code = int(state.get("ExitCode", code))
    # The daemon has no field for it; a shell's convention is all there is.
    signal = code - 128 if 128 < code <= 128 + 64 else 0
    return ExitResult(
        exit_code=code,
        signal=signal,
        # The daemon says so of a child's end too, which the task itself may have survived.
        oom_killed=bool(state.get("OOMKilled")) and code != 0,
        error=str(state.get("Error") or ""),
        limits_met=f"A process of the container had no memory left within the limit of {size_text(memory_limit)}:"
        " raise memory or memory_max in the task's resources."
        if state.get("OOMKilled") and memory_limit
        else "",
    )
