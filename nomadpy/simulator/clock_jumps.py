"""Run one seed in which servers' clocks jump by hours or years, and check that nothing lasts once they are right."""

import asyncio
from collections.abc import Iterator

import msgspec

from nomadpy.models.calls import JobWrite
from nomadpy.models.calls.variables import VariableApply
from nomadpy.models.envelope import DEFAULT_NAMESPACE
from nomadpy.models.gotime import from_ns
from nomadpy.models.jobs.preview import EXPIRES, preview_name
from nomadpy.models.stacks.variables import MARKER_PREFIX
from nomadpy.rpc.method import Method
from nomadpy.rpc.methods import jobs, variables
from nomadpy.runtime.entropy import SeededEntropy
from nomadpy.runtime.event_loop.clock_jumps import is_future, steady_s
from nomadpy.runtime.units import SECOND
from nomadpy.simulator import loop as virtual
from nomadpy.simulator.cluster import SimCluster
from nomadpy.simulator.invariants import ViolationError, Watch, unsettled, until
from nomadpy.simulator.scenario import FORM_S, SETTLE_S, Verdict
from nomadpy.simulator.workloads.jobs import CALL_TIMEOUT_S, User
from nomadpy.state.engine.snapshot import Snapshot

_HOUR = 3600 * SECOND
_JUMPS_H = (3, 30 * 24, 365 * 24, 6 * 365 * 24, -3, -30 * 365 * 24)
_PREVIEW = MARKER_PREFIX + preview_name("shop", "login")
_TASK = {
    "Name": "t",
    "Driver": "mock_driver",
    "Config": {"run_for": 1},
    "Resources": {"CPU": 10, "MemoryMB": 10},
}
_SCHEDULE = {
    "ID": "schedule",
    "Type": "batch",
    "Periodic": {"Spec": "* * * * *"},
    "TaskGroups": [{"Name": "g", "Tasks": [_TASK]}],
}


def run_clock_seed(
    seed: int, *, servers: int = 3, clients: int | None = None, trouble_s: float | None = None
) -> Verdict:
    """Run one seed. The same arguments always give the same result."""

    async def main() -> Verdict:
        return await _Run(SimCluster(seed, servers=servers, clients=clients or 3)).verdict(
            trouble_s or 60.0
        )

    return virtual.run(main)


class _Run:
    """Users change their jobs throughout, next to a schedule and a preview that has two hours to live."""

    def __init__(self, cluster: SimCluster) -> None:
        loop = asyncio.get_running_loop()
        self._cluster = cluster
        self._entropy = SeededEntropy(f"{cluster.seed}-clocks")
        self._true_clock = virtual.SimClock(loop)
        self._users = [
            User(cluster, n, SeededEntropy(f"{cluster.seed}-user-{n}")) for n in range(2)
        ]
        self._verdict = Verdict(seed=cluster.seed)
        for server in cluster.servers:
            # It outlives the process, as the daemon's saved reading does.
            clock = cluster.clocks[server.name] = virtual.SimClock(loop)
            steady_s(clock)

    async def verdict(self, trouble_s: float) -> Verdict:
        cluster = self._cluster
        verdict = self._verdict
        loop = asyncio.get_running_loop()
        watch = Watch(cluster)
        cluster.wire = watch.attach
        try:
            await self._set_up()
            await self._jump_around(trouble_s)
            corrected_s = loop.time()
            await self._check_recovery()
            verdict.settled_s = loop.time() - corrected_s
        except (ViolationError, AssertionError) as error:
            verdict.violation = str(error) or type(error).__name__
        finally:
            verdict.seconds = loop.time()
            await cluster.close()
        verdict.violation = next(iter([*watch.violations, *cluster.broken]), verdict.violation)
        verdict.entries = watch.entries
        verdict.acknowledged = sum(user.promise.acknowledged for user in self._users)
        return verdict

    async def _set_up(self) -> None:
        await self._cluster.start()
        await until(
            lambda: "" if self._state().active_root_key() else "no key",
            FORM_S,
            "the cluster to form",
        )
        await self._call(jobs.REGISTER, JobWrite(job=_SCHEDULE))
        expiry = from_ns(self._true_clock.now_ns() // SECOND * SECOND + 2 * _HOUR)
        await self._call(
            variables.APPLY, VariableApply(path=_PREVIEW, op="set", items={EXPIRES: expiry})
        )

    async def _jump_around(self, trouble_s: float) -> None:
        cluster = self._cluster
        entropy = self._entropy
        loop = asyncio.get_running_loop()
        end_s = loop.time() + trouble_s
        stop = asyncio.Event()
        async with asyncio.TaskGroup() as group:
            for user in self._users:
                group.create_task(user.run(stop), name=user.promise.job_id)
            while loop.time() < end_s:
                await self._jump(entropy.choice(_JUMPS_H), everywhere=entropy.choice([True, False]))
                await asyncio.sleep(entropy.uniform(5.0, 50.0))
            await self._jump(0, everywhere=True)
            stop.set()
        await until(lambda: "" if cluster.leader() else "no leader", FORM_S, "a leader")

    async def _jump(self, hours: int, *, everywhere: bool) -> None:
        cluster = self._cluster
        reboots = self._entropy.choice([True, False])
        self._verdict.faults.append(
            f"{'boot' if reboots else 'step'}-{'all' if everywhere else 'leader'}{hours:+}h"
        )
        servers = cluster.servers if everywhere else [cluster.leader() or cluster.servers[0]]
        for server in servers:
            if reboots:
                await server.crash(power=True)
            cluster.clocks[server.name].skew_ns = hours * _HOUR
            if reboots:
                await server.start()

    async def _check_recovery(self) -> None:
        for user in self._users:
            await user.settle()
        index = self._state().index
        await until(
            lambda: next(self._lasting_effects(index), ""), SETTLE_S, "the cluster to recover"
        )
        if self._state().variable(DEFAULT_NAMESPACE, _PREVIEW) is None:
            raise ViolationError("a preview was deleted before its time")

    def _lasting_effects(self, corrected_index: int) -> Iterator[str]:
        state = self._state()
        now_ns = self._true_clock.now_ns()
        if not any(job.parent_id and job.create_index > corrected_index for job in state.jobs()):
            yield "the schedule has stopped"
        if any(is_future(key.create_time, now_ns) for key in state.root_keys()):
            yield "key rotation is postponed"
        if any(is_future(evaluation.modify_time, now_ns) for evaluation in state.evals()):
            yield "garbage collection is postponed"
        yield unsettled(self._cluster, [user.promise for user in self._users])

    def _state(self) -> Snapshot:
        process = (self._cluster.leader() or self._cluster.servers[0]).process
        assert process is not None
        return process.store.snapshot()

    async def _call[Q: msgspec.Struct, R: msgspec.Struct](
        self, method: Method[Q, R], request: Q
    ) -> R:
        return await self._cluster.request(self._entropy, method, request, within_s=CALL_TIMEOUT_S)
