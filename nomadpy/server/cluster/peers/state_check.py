"""Verify that all servers have the same state by comparing checksums at the same log index.

The leader writes a Checkpoint every `state_check_interval_s`. Each server checksums its state
at that entry, a few rows at a time, and sends the result with its hellos. A mismatch is
reported in the log, a metric, /v1/agent/self and autopilot health. Nothing is repaired
automatically; an operator must examine the diverged server. That server keeps running, because
it may be the correct one.

The majority's checksum is treated as correct, or the leader's if there is no majority. Servers
whose versions store different row fields are not compared.

Updating checksums in every transaction would slow down writes and miss rows that change outside
a transaction, such as through memory corruption.
"""

import asyncio
import collections
from collections.abc import Callable, Generator
from functools import partial

import msgspec

from nomadpy.fsm.commands import Checkpoint
from nomadpy.models.calls import StateSums
from nomadpy.runtime import logs
from nomadpy.runtime.errors import NomadError
from nomadpy.runtime.event_loop.ticks import next_tick
from nomadpy.server.kernel.core import Core
from nomadpy.server.kernel.long_work import RunBlocking
from nomadpy.server.kernel.members import Members
from nomadpy.state.persistence.checksum import Sums, shape

log = logs.get(__name__)

LOOK_S = 1.0
PAUSE_S = 0.005
"""The pause between checksum steps, each of which takes a few tenths of a millisecond."""
REMEMBERED = 4

Walk = Generator[None, None, Sums]


class Verdict(msgspec.Struct, frozen=True):
    """The result at the latest comparable index. `odd` maps each diverged server's ID to the tables
    that differ.
    """

    index: int = 0
    compared: int = 0
    odd: dict[str, list[str]] = {}


class StateCheck:
    """Runs the state check for the lifetime of one server."""

    def __init__(self, core: Core, members: Members, run_blocking: RunBlocking) -> None:
        self._run_blocking = run_blocking
        self._core = core
        self._members = members
        self._local_sums: dict[int, StateSums] = {}
        self._due: tuple[int, Walk] | None = None
        self._wake = asyncio.Event()
        self._checkpoint_at = core.clock.monotonic()
        self.verdict = Verdict()
        self.on_difference: Callable[[Verdict], None] = lambda _verdict: None

    def checkpoint(self, index: int, walk: Walk) -> None:
        """Queue a checkpoint, replacing any older one that is still pending."""
        self._due = (index, walk)
        self._checkpoint_at = self._core.clock.monotonic()
        self._wake.set()

    @property
    def newest(self) -> StateSums | None:
        """This server's latest checksums."""
        return next(reversed(self._local_sums.values()), None)

    def stats(self) -> dict[str, str]:
        """What /v1/agent/self shows."""
        newest, verdict = self.newest, self.verdict
        return {
            "interval": f"{self._core.settings.state_check_interval_s:g}s",
            "summed_index": str(newest.index if newest is not None else 0),
            "compared_index": str(verdict.index),
            "compared_servers": str(verdict.compared),
            "differing_servers": ",".join(
                f"{self._name(i)}:{'/'.join(tables)}" for i, tables in sorted(verdict.odd.items())
            ),
        }

    async def run(self) -> None:
        """Compute and compare checksums until canceled."""
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(self._compute_checksums(), name="state-sums")
            tasks.create_task(self._check_periodically(), name="state-check")

    # -- checksums --

    async def _compute_checksums(self) -> None:
        while True:
            await self._wake.wait()
            self._wake.clear()
            if self._due is None:
                continue
            (index, walk), self._due = self._due, None
            started_s = self._core.metrics.monotonic()
            sums = await _walked(walk)
            self._core.metrics.observe_since("nomad.nomad.state_check.walk", started_s)
            # The first call inspects every type of row, which takes a tenth of a second.
            own_shape = await self._run_blocking(partial(shape, self._core.store.schema))
            self._local_sums[index] = StateSums(index=index, shape=own_shape, sums=sums)
            for old in list(self._local_sums)[:-REMEMBERED]:
                del self._local_sums[old]
            self._members.checked = self.newest
            self.compare()

    async def _check_periodically(self) -> None:
        core = self._core
        interval_s = core.settings.state_check_interval_s
        while True:
            await next_tick(LOOK_S)
            self.compare()
            due = interval_s and core.clock.monotonic() - self._checkpoint_at >= interval_s
            if due and core.raft.is_leader:
                self._checkpoint_at = core.clock.monotonic()
                try:
                    await core.propose(Checkpoint())
                except NomadError as error:
                    log.debug("no checkpoint", error=error.message)

    # -- comparing --------------------------------------------------------------------------------------

    def compare(self) -> None:
        """Compare other servers' checksums with this server's at the same index."""
        details = {
            m.hello.id: m.hello.checked
            for m in self._members.all()
            if m.status == "alive" and m.hello.checked is not None
        }
        for index in sorted(self._local_sums, reverse=True):
            local = self._local_sums[index]
            comparable = (index, local.shape)
            group = {
                i: sums for i, sums in details.items() if (sums.index, sums.shape) == comparable
            }
            group[self._core.settings.id] = local
            if len(group) > 1:
                self._compare_checksums(index, group)
                return

    def _compare_checksums(self, index: int, group: dict[str, StateSums]) -> None:
        if (index, len(group)) < (self.verdict.index, self.verdict.compared):
            return
        right = self._majority(group)
        diverged = {
            server_id: sorted(
                name
                for name in {*sums.sums, *right.sums}
                if sums.sums.get(name) != right.sums.get(name)
            )
            for server_id, sums in sorted(group.items())
            if sums.sums != right.sums
        }
        before, self.verdict = self.verdict, Verdict(index, len(group), diverged)
        if diverged and (before.index, before.odd) != (index, diverged):
            self.on_difference(self.verdict)
            for server_id, tables in diverged.items():
                log.error(
                    "a server's state has diverged from the others: stop it, rename its raft "
                    "directory to keep a copy, and restart it; until then, do not trust its "
                    "responses",
                    server=self._name(server_id),
                    tables=",".join(tables),
                    index=index,
                    sums=",".join(group[server_id].sums.get(name, "none") for name in tables),
                    others=",".join(right.sums.get(name, "none") for name in tables),
                )
        elif before.odd and not diverged:
            log.info("server states are consistent again", index=index, servers=len(group))

    def _majority(self, group: dict[str, StateSums]) -> StateSums:
        """Return the majority's checksums. Ties go to the leader's, or else this server's."""
        counts = collections.Counter(_joined(sums) for sums in group.values())
        top_count = max(counts.values())
        leader = self._core.raft.leader
        first = [leader.id] if leader is not None else []
        for server_id in (*first, self._core.settings.id, *sorted(group)):
            sums = group.get(server_id)
            if sums is not None and counts[_joined(sums)] == top_count:
                return sums
        raise AssertionError("the largest group of servers cannot be empty")

    def _name(self, server_id: str) -> str:
        member = self._members.by_id(server_id)
        return server_id if member is None else member.hello.name


async def _walked(walk: Walk) -> Sums:
    while True:
        try:
            next(walk)
        except StopIteration as end:
            sums: Sums = end.value
            return sums
        await asyncio.sleep(PAUSE_S)


def _joined(sums: StateSums) -> tuple[tuple[str, str], ...]:
    return tuple(sorted(sums.sums.items()))
