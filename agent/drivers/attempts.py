"""Find and remove the attempts of supervised tasks without their handles, through supervisor records and cgroups."""

import asyncio
import os
from typing import NamedTuple

from nomadpy.agent.drivers.base import DriverError
from nomadpy.agent.drivers.isolation import cgroups
from nomadpy.agent.drivers.supervisor import process
from nomadpy.agent.drivers.supervisor.client import SupervisorClient, SupervisorGoneError
from nomadpy.runtime import logs

log = logs.get(__name__)

_CLEAR_TIMEOUT_S = 30.0
_EXIT_POLLS = 50
_EXIT_POLL_S = 0.1


class Attempt(NamedTuple):
    """One start of a task. Numbers count from 1."""

    alloc_id: str
    task: str
    number: int

    @classmethod
    def parse(cls, alloc_id: str, key: str) -> Attempt | None:
        """Return the attempt that a supervisor key names, or None for other text."""
        task, _, number = key.rpartition(".")
        return cls(alloc_id, task, int(number)) if task and number.isdecimal() else None

    @property
    def key(self) -> str:
        """Its name in the allocation's supervisor."""
        return f"{self.task}.{self.number}"


def recorded_attempts(alloc_id: str, client: SupervisorClient) -> dict[Attempt, bool]:
    """Map the attempts that have a record to whether it shows them as running. Blocks."""
    return {
        attempt: is_running
        for key, is_running in client.records()
        if (attempt := Attempt.parse(alloc_id, key))
    }


def attempt_cgroups(
    hierarchies: cgroups.Hierarchies, parent: str, prefix: str = ""
) -> dict[Attempt, list[str]]:
    """Return the cgroups of all agents' attempts whose names start with `prefix`. Blocks."""
    by_attempt: dict[Attempt, list[str]] = {}
    for path in cgroups.children(hierarchies, parent, prefix):
        alloc_id, _, key = os.path.basename(path).removesuffix(".scope").partition(".")
        if alloc_id and path.endswith(".scope") and (attempt := Attempt.parse(alloc_id, key)):
            by_attempt.setdefault(attempt, []).append(path)
    return by_attempt


async def clear(client: SupervisorClient, key: str) -> None:
    """Kill an attempt and remove its record, even if its supervisor is dead. Raises DriverError, OSError."""
    try:
        async with asyncio.timeout(_CLEAR_TIMEOUT_S):
            if not (await client.request("kill", key=key)).get("missing"):
                await client.request("wait", key=key)
                await client.request("forget", key=key)
    except SupervisorGoneError as error:
        log.debug("supervisor is unreachable", key=key, reason=str(error))
    except TimeoutError:
        log.warning("supervisor did not remove a task in time", key=key)
    if (record := client.record(key)) is not None:
        if record["exit"] is None:
            await asyncio.to_thread(client.kill_orphans, record)
        await asyncio.to_thread(client.forget, key)


async def destroy_cgroups(paths: list[str]) -> None:
    """Kill every process in these cgroups and remove them. Raises DriverError if any remains."""
    for _ in range(_EXIT_POLLS):
        if await asyncio.to_thread(_try_destroy, paths):
            return
        await asyncio.sleep(_EXIT_POLL_S)
    raise DriverError(
        f"cannot remove cgroup {paths[0]}: check whether its processes {process.cgroup_pids(paths)[:5]}"
        " are blocked on a disk or network file system",
        recoverable=True,
    )


def _try_destroy(paths: list[str]) -> bool:
    if paths:
        process.kill_family(process.Identity(0, 0), "", paths)
        process.remove_cgroups(paths)
    return not any(map(os.path.isdir, paths))
