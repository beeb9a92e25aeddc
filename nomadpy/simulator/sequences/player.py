"""Play sequences side by side on one cluster, each with its own job.

A signaled task keeps running until nothing else happens to its job. That gives a replacement that does not wait every
chance to overlap it, however slow the cluster is.
"""

import asyncio
import contextlib
from collections import defaultdict

from nomadpy.runtime.units import SECOND
from nomadpy.simulator.sequences.experience import Event, History, Recorder
from nomadpy.simulator.sequences.jobs import GROUP, JobFile
from nomadpy.simulator.sequences.progress import JobState
from nomadpy.simulator.sequences.steps import CLUSTER_ACTIONS, Sequence, Step
from nomadpy.simulator.sequences.target import RejectedError, Row, Target, TaskRun

POLL_S = 0.5
QUIET_POLLS = 4
"""Time is counted in polls, which take longer on a busy machine."""
STUCK_POLLS = 40
MAX_POLLS_PER_STEP = 400
NODE_WAIT_S = 180.0


async def play(target: Target, sequences: list[Sequence]) -> list[History]:
    """Start the clients and return each sequence's history. All must have the same cluster steps."""
    (cluster_steps,) = {sequence.cluster_steps for sequence in sequences}
    cluster = _Cluster(target, len(sequences))
    nodes = (1, 2) if Step("join") in cluster_steps else (1, 2, 3)
    async with asyncio.TaskGroup() as group:
        for node in nodes:
            group.create_task(cluster.start_node(node))
    async with asyncio.TaskGroup() as group:
        polling = group.create_task(cluster.poll())
        players = [
            group.create_task(_Player(cluster, f"job-{number}", sequence).play())
            for number, sequence in enumerate(sequences)
        ]
        await asyncio.wait(players)
        polling.cancel()
    return [player.result() for player in players]


class _Cluster:
    """What the players share: one poll of the API, and the steps that affect all jobs."""

    def __init__(self, target: Target, players: int) -> None:
        self.target = target
        self.jobs: dict[str, JobState] = defaultdict(JobState)
        self.polled = asyncio.Event()
        self._barrier = asyncio.Barrier(players)

    async def poll(self) -> None:
        while True:
            jobs: dict[str, JobState] = defaultdict(JobState)
            for table in ("evaluations", "deployments", "allocations"):
                for row in await self.target.request("GET", f"/v1/{table}?task_states=false"):
                    getattr(jobs[row["JobID"].partition("/")[0]], table).append(row)
            for run in self.target.runs():
                jobs[run.job_id.partition("/")[0]].runs.append(run)
            self.jobs = jobs
            self.polled.set()
            self.polled.clear()
            await asyncio.sleep(POLL_S)

    async def perform_once(self, action: str, node: int) -> None:
        """Perform a step when every player has reached it."""
        if await self._barrier.wait() == 0:
            await self._perform(action, node)
            # Drains, garbage collection and restarted agents act with a delay that the API does not show.
            for _ in range(QUIET_POLLS):
                await self.polled.wait()
        await self._barrier.wait()

    async def start_node(self, node: int) -> None:
        await self.target.start_agent(node)
        await self._wait_for_node(node, "ready")

    async def _perform(self, action: str, node: int) -> None:
        match action:
            case "join" | "power-on":
                await self.start_node(node)
            case "restart-agent":
                await self.target.stop_agent(node, power_off=False)
                await self.start_node(node)
            case "power-off":
                await self.target.stop_agent(node, power_off=True)
                await self._wait_for_node(node, "down")
            case "gc":
                await self.target.request("PUT", "/v1/system/gc", {})
            case "drain":
                # Otherwise, the other jobs on the node would decide when a system job stops.
                await self._drain(node, {"Deadline": 3600 * SECOND, "IgnoreSystemJobs": True})
            case "force-drain":
                await self._drain(node, {"Deadline": -1})
            case "undrain":
                await self._drain(node, None)

    async def _drain(self, node: int, spec: Row | None) -> None:
        path = f"/v1/node/{await self._wait_for_node(node, 'ready')}/drain"
        await self.target.request("PUT", path, {"DrainSpec": spec, "MarkEligible": spec is None})

    async def _wait_for_node(self, node: int, status: str) -> str:
        async with asyncio.timeout(NODE_WAIT_S):
            while True:
                for row in await self.target.request("GET", "/v1/nodes"):
                    if (row["Name"], row["Status"]) == (f"c{node}", status):
                        return str(row["ID"])
                await asyncio.sleep(POLL_S)


class _Player:
    """Plays one sequence."""

    def __init__(self, cluster: _Cluster, job_id: str, sequence: Sequence) -> None:
        self._cluster = cluster
        self._request = cluster.target.request
        self._sequence = sequence
        self._job = JobFile(job_id, sequence, cluster.target.task)
        self._recorder = Recorder(sequence)
        self._stuck_on = ""

    @property
    def _state(self) -> JobState:
        return self._cluster.jobs[self._job.id]

    async def play(self) -> History:
        history: History = []
        if "depends" in self._sequence.options:
            await self._complete_dependency()
        for step in self._sequence.played_steps:
            notes = []
            # Nomad responds to a restart only after the task has exited.
            async with asyncio.TaskGroup() as background:
                try:
                    await self._perform(step, background)
                except RejectedError:
                    if step.action in CLUSTER_ACTIONS or not history:
                        raise
                    notes.append(Event("rejected"))
                await self._settle(release=not step.overlaps)
            if self._stuck_on:
                notes.append(Event(f"stuck waiting for {self._stuck_on}"))
            history.append(self._recorder.new_events(self._state.runs) + notes)
        return history

    async def _perform(self, step: Step, background: asyncio.TaskGroup) -> None:
        if step.action in CLUSTER_ACTIONS:
            await self._cluster.perform_once(step.action, step.number or 3)
            if step.action == "drain":
                await self._settle(release=True)
                await self._cluster.perform_once("force-drain", step.number or 3)
        elif step.action in ("crash", "finish", "finish-all", "restart", "reschedule"):
            for run in self._choose(step):
                if step.action == "restart":
                    background.create_task(self._restart(run))
                elif step.action == "reschedule":
                    await self._request("PUT", f"/v1/allocation/{run.alloc_id}/stop", {})
                else:
                    self._cluster.target.end(run, int(step.action == "crash"))
            if step.action == "crash" and self._sequence.job_type == "system":
                # Nomad would wait for an unrelated evaluation, and nomadpy for a growing delay.
                await self._settle(release=False)
                body = {"JobID": self._job.id, "EvalOptions": {"ForceReschedule": True}}
                await self._request("PUT", f"/v1/job/{self._job.id}/evaluate", body)
        elif step.action == "block":
            await self._request("DELETE", f"/v1/job/{self._job.dependency_id}?purge=true")
        elif step.action == "unblock":
            await self._complete_dependency()
        else:
            await self._change_job(step)

    async def _complete_dependency(self) -> None:
        """Run the job that this one depends on, unless it has already completed."""
        await self._request("PUT", "/v1/jobs", {"Job": self._job.render_dependency()})
        quiet = 0
        for _ in range(MAX_POLLS_PER_STEP):
            await self._cluster.polled.wait()
            state = self._cluster.jobs[self._job.dependency_id]
            quiet = 0 if state.live or state.outstanding() else quiet + 1
            if quiet == QUIET_POLLS:
                return
            for run in state.live:
                self._cluster.target.end(run, 0)
        self._stuck_on = "the dependency"

    def _choose(self, step: Step) -> list[TaskRun]:
        runs = sorted((r for r in self._state.live if not r.signals), key=self._recorder.instance)
        if step.action == "finish-all" or not runs:
            return runs
        return [runs[(step.number or 0) % len(runs)]]

    async def _restart(self, run: TaskRun) -> None:
        # The task's events show whether it worked.
        with contextlib.suppress(RejectedError):
            await self._request("PUT", f"/v1/client/allocation/{run.alloc_id}/restart", {})

    async def _change_job(self, step: Step) -> None:
        job, request, path = self._job, self._request, f"/v1/job/{self._job.id}"
        match step.action:
            case "run" | "update" | "break" | "move" | "tweak":
                job.edit(step.action)
                await request("PUT", "/v1/jobs", {"Job": job.render()})
            case "scale":
                body = {"Target": {"Group": GROUP}, "Count": step.number or 0}
                await request("PUT", f"{path}/scale", body)
                job.count = step.number or job.count
            case "stop" | "purge":
                await request("DELETE", path + ("?purge=true" if step.action == "purge" else ""))
            case "revert":
                if version := (await request("GET", path))["Version"]:
                    body = {"JobID": job.id, "JobVersion": version - 1}
                    await request("PUT", f"{path}/revert", body)
            case "evaluate":
                await request("PUT", f"{path}/evaluate", {"JobID": job.id})
            case "launch":
                route = "periodic/force" if "periodic" in self._sequence.options else "dispatch"
                await request("PUT", f"{path}/{route}", {"JobID": job.id})
            case "promote" | "fail" if deployment := self._state.deployment:
                body = {"DeploymentID": deployment["ID"], "All": True}
                await request("PUT", f"/v1/deployment/{step.action}/{deployment['ID']}", body)

    async def _settle(self, *, release: bool) -> None:
        """Wait until nothing more happens. release: let signaled tasks exit, one round at a time."""
        fingerprint, quiet = None, 0
        for _ in range(MAX_POLLS_PER_STEP):
            await self._cluster.polled.wait()
            state = self._state
            previous, fingerprint = fingerprint, state.fingerprint()
            quiet = quiet + 1 if fingerprint == previous else 0
            due = state.outstanding()
            # A job that is known to be stuck does not delay the others again.
            if quiet < (QUIET_POLLS if due in ("", self._stuck_on) else STUCK_POLLS):
                continue
            self._stuck_on = due
            if not (release and state.signaled):
                return
            for run in state.signaled:
                self._cluster.target.end(run, 0)
            quiet = 0
        self._stuck_on = "the changes to end"
