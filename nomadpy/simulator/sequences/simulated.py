"""Play sequences in the simulator, on real servers and clients with scripted tasks."""

import asyncio
from typing import Any

import msgspec

from nomadpy.agent.alloc_dir.disk_migration import DiskGoneError, DiskMigration
from nomadpy.agent.drivers.base import ExitResult, TaskConfig
from nomadpy.agent.garbage_collector import GarbageLimits
from nomadpy.models import calls
from nomadpy.models.allocations.allocation import Allocation
from nomadpy.models.envelope import Answer
from nomadpy.models.nodes.node import DrainSpec, NodeCpuResources, NodeMemoryResources
from nomadpy.rpc.method import Method
from nomadpy.rpc.methods import allocs, client, deployments, evals, jobs, nodes, operator
from nomadpy.runtime.errors import NomadError, UnreachableError
from nomadpy.simulator import loop as virtual
from nomadpy.simulator.cluster import SimCluster
from nomadpy.simulator.invariants import until
from nomadpy.simulator.real_agents.host import RealClient
from nomadpy.simulator.real_agents.scripted_tasks import Process, Script
from nomadpy.simulator.scenario import FORM_S, Verdict
from nomadpy.simulator.sequences.experience import History, violations
from nomadpy.simulator.sequences.jobs import KILL_SIGNAL
from nomadpy.simulator.sequences.player import play
from nomadpy.simulator.sequences.steps import Sequence, generate, generate_with_dependency
from nomadpy.simulator.sequences.target import KILL_TIMEOUT_S, KILLED, RejectedError, Row, TaskRun

_DISK = "task/local/disk"
_LISTS = {
    "allocations": allocs.LIST,
    "deployments": deployments.LIST,
    "evaluations": evals.LIST,
    "nodes": nodes.LIST,
}


def simulate(sequences: list[Sequence]) -> list[History]:
    """Play sequences with the same cluster steps on one simulated cluster."""
    return virtual.run(lambda: _SimulatedCluster().run(sequences))


def run_sequence_seed(seed: int) -> Verdict:
    """Play a seed's sequences, with and without a dependency, and check what their tasks experienced."""

    async def main() -> Verdict:
        sequences = [generate(seed), generate_with_dependency(seed)]
        histories = await _SimulatedCluster().run(sequences)
        broken = [
            f'step {at} of "{sequence}": {text}'
            for sequence, history in zip(sequences, histories, strict=True)
            for at, text in violations(sequence, history)
        ]
        return Verdict(
            seed=seed,
            violation=broken[0] if broken else "",
            faults=[f'"{sequence}"' for sequence in sequences],
            seconds=asyncio.get_running_loop().time(),
        )

    return virtual.run(main)


class _Host(RealClient):
    """A client without random failures, so large that other jobs do not affect its score."""

    def __init__(self, cluster: SimCluster, number: int) -> None:
        super().__init__(cluster, number)
        self.calm = True
        replace = msgspec.structs.replace
        self.config = replace(
            self.config,
            datacenter=f"dc{number}",
            max_kill_timeout_s=KILL_TIMEOUT_S,
            garbage=GarbageLimits(max_allocs=10_000),
        )
        assert self.node.node_resources is not None
        resources = replace(
            self.node.node_resources,
            cpu=NodeCpuResources(cpu_shares=1_000_000, total_cpu_cores=2),
            memory=NodeMemoryResources(memory_mb=1_000_000),
            devices=None,
        )
        self.node = replace(
            self.node,
            datacenter=f"dc{number}",
            node_resources=resources,
            attributes={**(self.node.attributes or {}), "os.signals": KILL_SIGNAL},
        )

    def _script(self, task: TaskConfig) -> Script:  # noqa: ARG002
        return Script(start_s=0.1, stop_s=None)


def _migration_between(hosts: list[_Host]) -> type[DiskMigration]:
    class InMemoryMigration(DiskMigration):
        """The real migration, except for the transfer of the archive."""

        async def _transfer(self, alloc_id: str, source: Allocation) -> int:
            host = next(host for host in hosts if host.node_id == source.node_id)
            if not host.alive:
                raise UnreachableError(f"{host.name} is not connected")
            if (data := host.directories.files(source.id).get(_DISK)) is None:
                raise DiskGoneError("its directory was removed")
            task, _, name = _DISK.partition("/")
            await self._directories.write(alloc_id, task, name, data, mode=0o644, user="")
            return len(data)

    return InMemoryMigration


class _SimulatedCluster:
    """See Target."""

    def __init__(self) -> None:
        self.task: Row = {"Driver": "mock_driver", "Config": {}}
        self._cluster = SimCluster(0, servers=1, clients=0, snapshot_entries=100_000)
        self._hosts = {f"c{number}": _Host(self._cluster, number) for number in (1, 2, 3)}
        self._runs: dict[str, tuple[TaskRun, Process]] = {}
        for host in self._hosts.values():
            host.driver.on_start = self._started
            host.disk_migration = _migration_between(list(self._hosts.values()))

    async def run(self, sequences: list[Sequence]) -> list[History]:
        cluster = self._cluster
        try:
            await cluster.start()
            await until(lambda: "" if cluster.leader() else "no leader", FORM_S, "a leader")
            histories = await play(self, sequences)
            assert not cluster.broken, cluster.broken
            return histories
        finally:
            await cluster.close()

    async def request(self, method: str, path: str, body: Row | None = None) -> Any:
        call, request = _route(method, path, body or {})
        try:
            reply = await self._cluster.request(
                self._cluster.entropy, call, request, within_s=FORM_S
            )
        except NomadError as error:
            raise RejectedError(f"{method} {path}: {error}") from error
        return msgspec.json.decode(reply.body or b"null") if isinstance(reply, Answer) else None

    def runs(self) -> list[TaskRun]:
        for run, process in self._runs.values():
            if run.exit_code is None and process.ended.done():
                run.exit_code = KILLED
        return [run for run, _ in self._runs.values()]

    def end(self, run: TaskRun, exit_code: int) -> None:
        self._append(run, ".")
        run.exit_code = exit_code
        self._runs[run.id][1].end(ExitResult(exit_code=exit_code))

    async def start_agent(self, node: int) -> None:
        self._hosts[f"c{node}"].start()

    async def stop_agent(self, node: int, *, power_off: bool) -> None:
        await self._hosts[f"c{node}"].crash(power=power_off)

    def _started(self, process: Process) -> None:
        env, alloc_id = process.config.env, process.config.alloc_id
        node = env["NOMAD_DC"].removeprefix("d")
        run = TaskRun(
            id=str(len(self._runs)),
            job_id=env["NOMAD_JOB_ID"],
            alloc_id=alloc_id,
            index=int(env["NOMAD_ALLOC_INDEX"]),
            node=node,
            version=env["VERSION"],
            disk=self._hosts[node].directories.files(alloc_id).get(_DISK, b"").decode(),
            alongside=frozenset(run.id for run in self.runs() if run.exit_code is None),
            signals=process.signals,
        )
        self._runs[run.id] = run, process
        self._append(run, run.version)
        if "BROKEN" in env:
            self.end(run, 1)

    def _append(self, run: TaskRun, text: str) -> None:
        files = self._hosts[run.node].directories.files(run.alloc_id)
        files[_DISK] = files.get(_DISK, b"") + text.encode()


def _route(method: str, path: str, body: Row) -> tuple[Method[Any, Any], msgspec.Struct]:
    """Return the RPC behind an HTTP request, because the simulator has no HTTP server."""
    path, _, query = path.partition("?")
    match [method, *path.split("/")[2:]]:
        case ["GET", table]:
            return _LISTS[table], calls.Read(flags={"task_states": "false"})
        case ["GET", "job", job_id]:
            return jobs.GET, calls.Read(id=job_id)
        case ["DELETE", "job", job_id]:
            return jobs.DEREGISTER, calls.JobDeregister(job_id=job_id, purge=bool(query))
        case ["PUT", "jobs"]:
            return jobs.REGISTER, calls.JobWrite(job=body["Job"])
        case ["PUT", "job", job_id, "scale"]:
            group = body["Target"]["Group"]
            return jobs.SCALE, calls.JobScale(job_id=job_id, group=group, count=body["Count"])
        case ["PUT", "job", job_id, "revert"]:
            return jobs.REVERT, calls.JobRevert(job_id=job_id, version=body["JobVersion"])
        case ["PUT", "job", job_id, "evaluate"]:
            return jobs.EVALUATE, calls.JobEvaluate(
                job_id=job_id, force_reschedule="EvalOptions" in body
            )
        case ["PUT", "job", job_id, "dispatch"]:
            return jobs.DISPATCH, calls.JobDispatch(job_id=job_id)
        case ["PUT", "job", job_id, "periodic", "force"]:
            return jobs.PERIODIC_FORCE, calls.Write(id=job_id)
        case ["PUT", "deployment", "promote", deployment_id]:
            return deployments.PROMOTE, calls.DeploymentPromoteWrite(deployment_id=deployment_id)
        case ["PUT", "deployment", "fail", deployment_id]:
            return deployments.FAIL, calls.Write(id=deployment_id)
        case ["PUT", "allocation", alloc_id, "stop"]:
            return allocs.STOP, calls.Write(id=alloc_id)
        case ["PUT", "client", "allocation", alloc_id, "restart"]:
            return client.ALLOC_RESTART, calls.AllocRestart(alloc_id=alloc_id)
        case ["PUT", "node", node_id, "drain"]:
            spec = msgspec.convert(body["DrainSpec"], DrainSpec) if body["DrainSpec"] else None
            return nodes.DRAIN, calls.NodeDrainWrite(
                node_id=node_id, spec=spec, mark_eligible=body["MarkEligible"]
            )
        case ["PUT", "system", "gc"]:
            return operator.GARBAGE_COLLECT, calls.Write()
    raise ValueError(f"the simulator has no route for {method} {path}")
