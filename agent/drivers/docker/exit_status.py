"""Determine how a container exited, even if Docker stopped, restarted or was unreachable at the time."""

import asyncio
from typing import Any, Protocol

import msgspec
import psutil

from nomadpy.agent.drivers import shutdown
from nomadpy.agent.drivers.base import ExitResult, TaskConfig
from nomadpy.agent.drivers.docker import host
from nomadpy.agent.drivers.docker.engine import (
    DockerEngine,
    EngineError,
    EngineUnreachableError,
    parse_timestamp,
)
from nomadpy.agent.drivers.docker.image.progress import size_text
from nomadpy.agent.drivers.supervised import notes_of
from nomadpy.agent.drivers.supervisor import process
from nomadpy.models.allocations import interruptions
from nomadpy.models.allocations.task_failure import RAISE_MEMORY
from nomadpy.runtime import logs
from nomadpy.runtime.backoff import Backoff
from nomadpy.runtime.clock import SystemClock

log = logs.get(__name__)

RETRY_FIRST_S = 0.2
RETRY_MOST_S = 5.0
STOP_SIGNALS = frozenset(("2", "3", "9", "15"))
_STOP_SIGNAL_NAMES = frozenset(("INT", "QUIT", "KILL", "TERM"))
INTERRUPTED_WITHIN_S = 60
_RECORDED_WITHIN_S = 5
_EXIT_KILLED = 137
# What Docker reports for a container that was running when the host crashed.
_EXIT_UNKNOWN = 255
INTERRUPTED = interruptions.STOPPED_BY_DOCKER


class Ending(Protocol):
    """A managed container. signalled: whether the driver told it to stop, so an exit is expected.

    seen_running: whether this agent process has seen it running. predates_boot: whether the host has booted since it
    was started.
    """

    container: str
    config: TaskConfig
    signalled: bool
    seen_running: bool
    predates_boot: bool
    earlier_oom: str
    """The kernel's record of an OOM kill before the container's latest start, or ""."""


def is_stop_signal(signal: str) -> bool:
    """Whether a signal, given as a name or number in the daemon's format, requests termination."""
    return signal in STOP_SIGNALS or signal.upper().removeprefix("SIG") in _STOP_SIGNAL_NAMES


def started_before_crash(state: dict[str, Any]) -> bool:
    """Whether a container's State is the one that Docker gives it on finding it dead after a crash of the host."""
    return not state.get("Running") and state.get("ExitCode") == _EXIT_UNKNOWN


async def end_of(engine: DockerEngine, task: Ending) -> ExitResult:
    """Wait for the container's final exit, however long the daemon is down."""
    backoff = Backoff(first_s=RETRY_FIRST_S, most_s=RETRY_MOST_S)
    was_unreachable = False
    while True:
        try:
            if was_unreachable and (await engine.inspect(task.container))["State"].get("Running"):
                # It survived the outage, so a later exit has another cause.
                was_unreachable = False
            code = await engine.wait(task.container)
            facts = await engine.inspect(task.container)
            state = facts["State"]
            if not state.get("Running") and not state.get("Restarting"):
                limit = int((facts.get("HostConfig") or {}).get("Memory") or 0)
                # The daemon can miss a kill that is followed by a quick exit. Any exit code can hide that of a child.
                needs_check = code == _EXIT_KILLED or task.config.has_result
                if needs_check and not state.get("OOMKilled") and not task.signalled:
                    # With cgroup v2, systemd can remove the cgroup before containerd reads its events.
                    record = await asyncio.to_thread(host.oom_record, task.container)
                    state["OOMKilled"] = record not in ("", task.earlier_oom)
                result = _exit_result(code, state, limit)
                return await _correct_result(
                    engine, task, result, state, was_unreachable=was_unreachable
                )
            backoff.reset()
            was_unreachable = False
        except EngineUnreachableError as error:
            # A slow daemon has not stopped, and a container that no agent watched may have finished long before.
            is_slow = isinstance(error.__cause__, TimeoutError)
            was_unreachable = was_unreachable or (task.seen_running and not is_slow)
            log.info("waiting for docker", task=task.config.id, reason=error.message)
        except EngineError as error:
            if error.answer_status == 404:
                # After a power cut, Docker drops a container whose files it had not synced.
                return ExitResult(
                    exit_code=1,
                    error="the container was removed externally",
                    interrupted=task.predates_boot,
                )
            log.warning("waiting for container", task=task.config.id, reason=error.message)
        await asyncio.sleep(backoff.next_s())


async def _correct_result(
    engine: DockerEngine,
    task: Ending,
    result: ExitResult,
    state: dict[str, Any],
    *,
    was_unreachable: bool,
) -> ExitResult:
    """The result, corrected if the container did not exit on its own. was_unreachable: the daemon had an outage."""
    if notes_of(task.config).was_interrupted():
        return msgspec.structs.replace(result, interrupted=True, error=shutdown.INTERRUPTED)
    if task.signalled or result.oom_killed:
        return result
    # A power cut can also undo Docker's record that the container was started.
    if task.predates_boot and (
        result.exit_code == _EXIT_UNKNOWN or state.get("Status") == "created"
    ):
        return msgspec.structs.replace(result, interrupted=True, error=shutdown.INTERRUPTED)
    try:
        ended_ns = parse_timestamp(str(state.get("FinishedAt")))
    except ValueError:
        return result
    if await _ended_with_daemon(engine, task, result, ended_ns, was_unreachable=was_unreachable):
        return msgspec.structs.replace(result, interrupted=True, error=INTERRUPTED)
    if not result.error and await _was_stopped(engine, task, ended_ns, state.get("StartedAt")):
        return msgspec.structs.replace(result, error=INTERRUPTED)
    return result


async def _ended_with_daemon(
    engine: DockerEngine, task: Ending, result: ExitResult, ended_ns: int, *, was_unreachable: bool
) -> bool:
    """Whether a shutdown of the daemon, or a crash of the host, stopped the container."""
    if result.exit_code == _EXIT_UNKNOWN and ended_ns >= psutil.boot_time() * 10**9:
        note = notes_of(task.config).read()
        if note is not None and note.boot_id != process.boot_id():
            return True
    if (
        was_unreachable
        or (task.seen_running and not await engine.is_listening())
        or (engine.is_local() and await host.daemon_was_stopping(ended_ns))
    ):
        return not (await engine.info()).get("LiveRestoreEnabled")
    return False


async def _was_stopped(
    engine: DockerEngine, task: Ending, ended_ns: int, started_at: str | None = None
) -> bool:
    """Whether the daemon remembers sending the container a stop signal since its start, as for `docker stop`."""
    # Docker records a signal after sending it, so a quick exit can come first. A time in the future would block.
    late_ns = min(max(SystemClock.now_ns() - ended_ns, 0), _RECORDED_WITHIN_S * 10**9)
    try:
        since_ns = ended_ns - INTERRUPTED_WITHIN_S * 10**9
        if started_at:
            since_ns = max(since_ns, parse_timestamp(started_at))
        sent = await engine.signals_sent(task.container, since_ns, ended_ns + late_ns)
    except (ValueError, EngineError) as error:
        log.debug(
            "cannot determine what stopped the container", task=task.config.id, reason=str(error)
        )
        return False
    return bool(sent & STOP_SIGNALS)


def _exit_result(code: int, state: dict[str, Any], memory_limit: int) -> ExitResult:
    """memory_limit: in bytes, 0 for none."""
    code = int(state.get("ExitCode", code))
    # The daemon does not report the signal, so rely on the shell's exit code convention.
    signal = code - 128 if 128 < code <= 128 + 64 else 0
    return ExitResult(
        exit_code=code,
        signal=signal,
        # The daemon also sets this when a child is killed, which the task itself may have survived.
        oom_killed=bool(state.get("OOMKilled")) and code != 0,
        child_oom_killed=bool(state.get("OOMKilled")) and code == 0,
        error=str(state.get("Error") or ""),
        limits_met=(
            f"A process in the container ran out of memory (limit: {size_text(memory_limit)}): {RAISE_MEMORY}."
        )
        if state.get("OOMKilled") and memory_limit
        else "",
    )
