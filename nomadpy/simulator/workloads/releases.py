"""A workload that checks that a release's status matches what really runs.

A user deploys good and bad versions of a stack, rolls back and scales, and never follows a release. The observer ignores
jobs and deployments, and looks at the tasks on the simulated hosts.
"""

import asyncio
import contextlib
from typing import Any

import msgspec

from nomadpy.feature_state.releases import releases
from nomadpy.feature_state.releases.schema import RELEASES
from nomadpy.models.allocations.allocation import Allocation
from nomadpy.models.calls import JobScale, JobWrite
from nomadpy.models.envelope import DEFAULT_NAMESPACE, Answer
from nomadpy.models.jobs.stack_meta import STACK_KEY
from nomadpy.models.stacks.calls import ReleaseSubmit
from nomadpy.models.stacks.history import DEPLOYED, FAILED
from nomadpy.models.stacks.release import ReleaseOrigin, StackRelease
from nomadpy.rpc.method import Method
from nomadpy.rpc.methods import jobs
from nomadpy.rpc.methods import releases as methods
from nomadpy.runtime.entropy import SeededEntropy
from nomadpy.runtime.errors import NomadError
from nomadpy.runtime.units import SECOND
from nomadpy.simulator.agents import task_config
from nomadpy.simulator.cluster import SimClient, SimCluster, SimServer
from nomadpy.simulator.invariants import ViolationError
from nomadpy.state.engine.changes import ChangeSet
from nomadpy.state.engine.snapshot import Snapshot
from nomadpy.state.schema import ALLOCS

STACK = "app"
MIGRATION = "app-migrate"
MEMBERS = ("app-m1", "app-m2", "app-m3")
SERVICES = ("app-web", "app-worker", *MEMBERS)
_CALL_TIMEOUT_S = 20.0
_RESULT_TIMEOUT_S = 300


class ReleaseWorkload:
    """The user and the observer. A release's commit is the version that its tasks report."""

    def __init__(self, cluster: SimCluster, seed: int, violations: list[str]) -> None:
        self._cluster = cluster
        self._entropy = SeededEntropy(f"{seed}-releases")
        self._violations = violations
        self._broken: list[str] = []
        """By version, the job that fails."""
        self._unmigrated: set[int] = set()
        self._checked: set[tuple[str, int]] = set()

    def attach(self, server: SimServer) -> None:
        """Check each result when the first server applies it."""
        assert server.process is not None
        store = server.process.store

        def check(changes: ChangeSet) -> None:
            for change in changes.changes:
                alloc = change.after if change.table == ALLOCS.name and not change.before else None
                if (
                    alloc
                    and alloc.job_id in SERVICES[:2]
                    and task_config(alloc)["version"] in self._unmigrated
                ):
                    self._violations.append(
                        f"{alloc.job_id} was placed although its migration failed"
                    )
                key = (change.key, changes.index)
                if change.table == RELEASES.name and change.after and key not in self._checked:
                    self._checked.add(key)
                    before = change.before.release if change.before else None
                    if problem := self._problem(store.snapshot(), before, change.after.release):
                        self._violations.append(f"release {change.after.release.number} {problem}")

        store.subscribe(check, (RELEASES.name, ALLOCS.name))

    async def run(self, stop: asyncio.Event) -> None:
        """Send requests until `stop` is set."""
        entropy = self._entropy
        while not stop.is_set():
            action = entropy.choice(("good", "good", "bad", "bad", "rollback", "scale"))
            if action == "scale":
                scale = JobScale(job_id="app-web", group="group", count=entropy.choice((1, 2, 3)))
                await self._call(jobs.SCALE, scale)
            elif action == "rollback":
                await self._submit(broken=MIGRATION, rollback_to=1)
            else:
                await self._submit(
                    entropy.choice((MIGRATION, *SERVICES)) if action == "bad" else ""
                )
            await asyncio.sleep(entropy.choice((0.5, 3.0, 9.0, 9.0)))

    async def settle(self) -> None:
        """After healing, each kind of release must have exactly its intended result."""
        await self._result()
        await self._expect(DEPLOYED)
        good = len(self._broken) - 1
        for broken in (
            MIGRATION,
            self._entropy.choice(SERVICES[:2]),
            self._entropy.choice(MEMBERS),
        ):
            await self._expect(FAILED, broken, runs=good)
        await self._expect(DEPLOYED, MIGRATION, rollback_to=1)

    async def _expect(
        self, status: str, broken: str = "", *, runs: int | None = None, rollback_to: int = 0
    ) -> None:
        for _ in range(_RESULT_TIMEOUT_S):
            if await self._submit(broken, rollback_to):
                break
            await asyncio.sleep(1)
        release = await self._result(keeps_quorum=runs is not None)
        if release is None or release.status != status:
            raise ViolationError(f"a release should be {status} after healing, but is {release}")
        await asyncio.sleep(2)
        version = len(self._broken) - 1 if runs is None else runs
        seen = {(alloc.job_id, task_config(alloc)["version"]) for alloc in self._tasks()}
        if seen != {(job_id, version) for job_id in SERVICES}:
            raise ViolationError(
                f"version {version} should run after {release.details}, but these do: {sorted(seen)}"
            )

    async def _result(self, *, keeps_quorum: bool = False) -> StackRelease | None:
        row = None
        for _ in range(_RESULT_TIMEOUT_S * 10):
            await asyncio.sleep(0.1)
            if (
                keeps_quorum
                and len({alloc.job_id for alloc in self._tasks()}.intersection(MEMBERS)) < 2
            ):
                raise ViolationError("two members were down at the same time")
            if (leader := self._cluster.leader()) and leader.process:
                row = releases.newest(leader.process.store.snapshot(), DEFAULT_NAMESPACE, STACK)
                if row is None or row.release.phase == "done":
                    return row.release if row else None
        raise ViolationError(f"a release never finished: {row and row.release}")

    def _problem(self, state: Snapshot, before: StackRelease | None, release: StackRelease) -> str:
        if before and before.phase == "done" and before.status != release.status:
            return "changed its result"
        if before and before.reverts and before.reverts_to != release.reverts_to:
            return "went back twice"
        if release.status != DEPLOYED or (before and before.status == DEPLOYED):
            return ""
        version = int(release.origin.commit)
        if self._broken[version] and not release.rollback_to:
            return f"is deployed, although {self._broken[version]} cannot work"
        for alloc in self._tasks():
            # A host that is cut off keeps its tasks until it learns that they were replaced.
            stored = state.alloc(alloc.id)
            is_wanted = (
                stored is not None and stored.desired_status == "run" and not stored.next_allocation
            )
            if is_wanted and task_config(alloc)["version"] != version:
                return f"is deployed, but {alloc.job_id} runs another version"
        return ""

    def _tasks(self) -> list[Allocation]:
        agents = (client.agent for client in self._cluster.clients if isinstance(client, SimClient))
        return [
            alloc
            for agent in agents
            if agent
            for alloc in agent.running()
            if alloc.job_id in SERVICES
        ]

    async def _submit(self, broken: str, rollback_to: int = 0) -> bool:
        version = len(self._broken)
        self._broken.append(broken)
        if broken == MIGRATION and not rollback_to:
            self._unmigrated.add(version)
        request = ReleaseSubmit(
            stack=STACK,
            jobs=tuple(
                JobWrite(job=_job(job_id, version, is_broken=job_id == broken))
                for job_id in (MIGRATION, *SERVICES)
            ),
            update_groups=(MEMBERS,),
            rollback_to=rollback_to,
            origin=ReleaseOrigin(commit=str(version)),
        )
        return await self._call(methods.SUBMIT, request)

    async def _call[Q: msgspec.Struct](self, method: Method[Q, Answer], request: Q) -> bool:
        with contextlib.suppress(TimeoutError, NomadError):
            await self._cluster.request(self._entropy, method, request, within_s=_CALL_TIMEOUT_S)
            return True
        return False


def _job(job_id: str, version: int, *, is_broken: bool) -> dict[str, Any]:
    """Return a job as the Compose importer would write it."""
    config: dict[str, Any] = {"version": version}
    if is_broken or job_id == MIGRATION:
        config |= {"run_for": 0.3, "exit_code": int(is_broken)}
    task = {
        "Name": "task",
        "Driver": "mock_driver",
        "Config": config,
        "Resources": {"CPU": 20, "MemoryMB": 20},
    }
    group: dict[str, Any] = {"Name": "group", "Tasks": [task]}
    job = {"ID": job_id, "Type": "service", "Meta": {STACK_KEY: STACK}, "TaskGroups": [group]}
    if job_id == MIGRATION:
        group["ReschedulePolicy"] = {"Attempts": 0, "Unlimited": False}
        return job | {"Type": "batch"}
    group["Update"] = {"MaxParallel": 1, "MinHealthyTime": SECOND, "ProgressDeadline": 0}
    if job_id == "app-web":
        group["Update"] |= {"Canary": 1, "AutoPromote": True, "AutoRevert": True}
    if job_id not in MEMBERS:
        group["DependsOn"] = [{"Job": MIGRATION, "Condition": "complete", "OnFailure": "wait"}]
    return job
