"""Users who exercise the whole `update` block: canaries, promotion, rollback and manual health.

Some versions fail immediately, some never become healthy, and some are left unattended. `attend` promotes, sets health, pauses,
resumes or fails a deployment.
"""

import asyncio
from typing import Any

import msgspec

from nomadpy.models.allocations.terminal_status import terminal
from nomadpy.models.calls import DeploymentHealthWrite, DeploymentPromoteWrite, Write
from nomadpy.models.jobs.job import find_group
from nomadpy.models.scheduling.deployment import Deployment
from nomadpy.models.statuses import DEPLOYMENT_ACTIVE
from nomadpy.rpc.method import Method
from nomadpy.rpc.methods import deployments
from nomadpy.runtime.entropy import SeededEntropy
from nomadpy.runtime.errors import NomadError
from nomadpy.runtime.units import SECOND
from nomadpy.simulator.cluster import SimCluster
from nomadpy.simulator.workloads.jobs import CALL_TIMEOUT_S, User
from nomadpy.state.engine.snapshot import Snapshot

DEADLINE_S = 20
ENDS_S = 300.0
"""A deployment has a step for each allocation, and each may take DEADLINE_S."""


class UpdateUser(User):
    """Owns one service job. The last user owns a system job instead."""

    may_scale = False

    def __init__(self, cluster: SimCluster, number: int, entropy: SeededEntropy) -> None:
        super().__init__(cluster, number, entropy)
        self.promise.kind = "system" if number == 4 else "service"
        self.promise.may_revert = True
        self._settling = False

    async def run(self, stop: asyncio.Event) -> None:
        """Keep changing the job and managing its deployments."""
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(super().run(stop), name="changes")
            tasks.create_task(self._operate(stop), name="operates")

    async def _operate(self, stop: asyncio.Event) -> None:
        while not stop.is_set():
            await asyncio.sleep(self._entropy.uniform(0.5, 4.0))
            roll = self._entropy.uniform(0, 1)
            active = self._active()
            if active is None:
                continue
            if roll < 0.1:
                await self._try_call(deployments.FAIL, Write(id=active[1].id))
            elif roll < 0.2:
                await self._try_call(
                    deployments.PAUSE, Write(id=active[1].id, flags={"pause": "true"})
                )
            else:
                await self.attend()

    async def finish(self) -> None:
        """After healing, make one more random change and drive its deployments to completion.

        Raises AssertionError if one does not finish.
        """
        await self._change_job()
        loop = asyncio.get_running_loop()
        deadline = loop.time() + ENDS_S
        quiet = 0
        while quiet < 5:
            active = self._active()
            quiet = quiet + 1 if active is None else 0
            if loop.time() > deadline:
                assert active is not None
                raise AssertionError(
                    f"{self.promise.job_id}: a deployment did not end within {ENDS_S:g} s: {active[1]}"
                )
            await self.attend()
            await asyncio.sleep(1.0)

    async def settle(self) -> None:
        """See User. The last version is healthy and needs no manual action."""
        self._settling = True
        await super().settle()

    async def attend(self) -> None:
        """Take the action that the active deployment is waiting for."""
        active = self._active()
        if active is None:
            return
        snapshot, deployment = active
        if deployment.status == "paused":
            request = Write(id=deployment.id, flags={"pause": "false"})
            await self._try_call(deployments.PAUSE, request)
            return
        undecided = [
            alloc.id
            for alloc in snapshot.allocs_by_deployment(deployment.id)
            if alloc.client_status == "running"
            and not terminal(alloc)
            and (alloc.deployment_status is None or alloc.deployment_status.healthy is None)
            and (group := find_group(alloc.job, alloc.task_group)) is not None
            and group.update is not None
            and group.update.health_check == "manual"
        ]
        if undecided:
            bad = self._entropy.uniform(0, 1) < 0.1
            health = DeploymentHealthWrite(
                deployment_id=deployment.id,
                healthy=[] if bad else undecided,
                unhealthy=undecided if bad else [],
            )
            await self._try_call(deployments.SET_ALLOC_HEALTH, health)
        waiting = [
            name
            for name, state in (deployment.task_groups or {}).items()
            if state.desired_canaries and not state.promoted
        ]
        if waiting:
            groups = [self._entropy.choice(waiting)] if self._entropy.uniform(0, 1) < 0.5 else None
            promotion = DeploymentPromoteWrite(deployment_id=deployment.id, groups=groups)
            await self._try_call(deployments.PROMOTE, promotion)

    def _active(self) -> tuple[Snapshot, Deployment] | None:
        leader = self._cluster.leader()
        if leader is None or leader.process is None:
            return None
        snapshot = leader.process.store.snapshot()
        latest = snapshot.latest_deployment(self.promise.namespace, self.promise.job_id)
        if latest is None or latest.status not in DEPLOYMENT_ACTIVE:
            return None
        return snapshot, latest

    async def _try_call[Q: msgspec.Struct, R: msgspec.Struct](
        self, method: Method[Q, R], request: Q
    ) -> None:
        try:
            await self._cluster.request(self._entropy, method, request, within_s=CALL_TIMEOUT_S)
        except NomadError, TimeoutError:
            # Usually too early or too late. Nothing depends on it.
            return

    def _job(self, generation: int) -> dict[str, Any]:
        job = super()._job(generation)
        uniform = self._entropy.uniform
        (group,) = job["TaskGroups"]
        # A static port would block canaries.
        group.pop("Networks", None)
        system = self.promise.kind == "system"
        if system:
            group["Count"] = 1
            group.pop("ReschedulePolicy", None)
        elif uniform(0, 1) < 0.5:
            group["ReschedulePolicy"] = {"Attempts": 0, "Unlimited": False}
        settling = self._settling
        canary = 0 if settling else int(uniform(0, 2.99))
        manual = not settling and uniform(0, 1) < 0.25
        job["Update"] = {
            "MaxParallel": int(uniform(1, 2.99)),
            "MinHealthyTime": SECOND // 2,
            "HealthCheck": "manual" if manual else "task_states",
            "HealthyDeadline": 15 * SECOND,
            "ProgressDeadline": DEADLINE_S * SECOND,
            "Canary": canary * 30 if system else canary,
            "AutoPromote": canary > 0 and uniform(0, 1) < 0.6,
            "AutoRevert": uniform(0, 1) < 0.7,
        }
        if not settling and uniform(0, 1) < 0.35:
            group["Tasks"][0]["Config"] = {"run_for": 0.2, "exit_code": 1}
            group["Tasks"][0]["Env"]["STYLE"] = f"bad-{generation}"
        if not system and uniform(0, 1) < 0.3:
            job["TaskGroups"] = [
                group,
                {
                    **group,
                    "Name": "other",
                    "Count": 1,
                    "Update": {"Canary": 0, "AutoPromote": False},
                },
            ]
        return job
