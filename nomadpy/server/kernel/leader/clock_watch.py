"""The leader duty that repairs the times which were stored while a leader's clock was ahead."""

from collections.abc import Callable, Iterable
from typing import Any

from nomadpy.fsm.commands import ClockRewind
from nomadpy.runtime import logs
from nomadpy.runtime.errors import NomadError
from nomadpy.runtime.event_loop.clock_jumps import is_future, sleep_unless_jump, wall_offset_ns
from nomadpy.runtime.event_loop.task_pacing import in_steps
from nomadpy.runtime.units import CLOCK_TOLERANCE
from nomadpy.server.kernel.core import Core
from nomadpy.server.kernel.leader.duty import Duty
from nomadpy.server.kernel.leader.duty_activity import counted
from nomadpy.state import schema
from nomadpy.state.engine.table import TableSpec, values

log = logs.get(__name__)

POLL_S = 2.0
SCAN_S = 600.0
TOKEN_WAIT_S = 3600.0
"""This clock may be the wrong one, and a token that it moves back would expire as soon as it is corrected."""
_TOKEN_TABLES = (schema.ACL_TOKENS, schema.JOIN_TOKENS)


async def tables_ahead(
    core: Core, specs: Iterable[TableSpec[Any, Any]], tolerance_ns: int
) -> list[str]:
    """Return the names of the tables that have a time in the future."""
    snapshot = core.snapshot()
    limit_ns = core.clock.now_ns() + tolerance_ns
    names = []
    for spec in specs:
        async for row in in_steps(values(snapshot.rows(spec))):
            if snapshot.schema.time_rules[spec](row, limit_ns) is not row:
                names.append(spec.name)
                break
    return names


class ClockWatch(Duty):
    """Duties turn times into timers and queues, so they all restart after a step back or a repair, as after an election."""

    name = "clock-watch"

    def __init__(self, core: Core, restart_duties: Callable[[], None]) -> None:
        self._core = core
        self._restart_duties = restart_duties

    async def run(self) -> None:
        """See Duty."""
        clock = self._core.clock
        tokens_due_s = clock.monotonic() + TOKEN_WAIT_S
        wait_s = POLL_S
        is_checked = False
        while True:
            offset_ns = wall_offset_ns(clock)
            has_jumped = await sleep_unless_jump(clock, wait_s, POLL_S)
            # After a step forward, timers are late only if they were set from times in the future.
            if has_jumped and (wall_offset_ns(clock) < offset_ns or not is_checked):
                break
            is_checked = self._can_repair()
            try:
                if is_checked and await self._repair(with_tokens=clock.monotonic() >= tokens_due_s):
                    break
            except NomadError as error:
                log.warning("failed to repair times that are in the future", error=error.message)
                break  # The repair may have taken effect.
            wait_s = SCAN_S if is_checked else POLL_S
        self._restart_duties()

    def _can_repair(self) -> bool:
        """A clock that is earlier than the cluster's creation is the wrong one."""
        core = self._core
        cluster = core.snapshot().cluster_metadata()
        return cluster is not None and not is_future(cluster.create_time, core.clock.now_ns())

    @counted
    async def _repair(self, *, with_tokens: bool) -> bool:
        core = self._core
        rules = core.store.schema.time_rules
        specs = [spec for spec in rules if with_tokens or spec not in _TOKEN_TABLES]
        if tables := await tables_ahead(core, specs, CLOCK_TOLERANCE):
            log.warning("moving stored times back to the present", tables=",".join(tables))
            await core.propose(ClockRewind(tables=tables))
        for repair in core.extensions.clock_repairs:
            await repair(tables)
        return bool(tables)
