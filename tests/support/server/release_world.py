"""A stack on a simulated server, with a node whose tasks and URLs a test scripts."""

import contextlib
import json

from nomadpy.feature_state.releases.releases import newest
from nomadpy.feature_state.releases.schema import STACKS
from nomadpy.models.allocations.allocation import TaskState
from nomadpy.models.allocations.handover import is_unreplaced
from nomadpy.models.calls import JobWrite
from nomadpy.models.jobs.shared_mounts import SHARED_KEY
from nomadpy.models.nodes.node import HostVolumeInfo
from nomadpy.models.stacks.calls import ReleaseSubmit
from nomadpy.rpc.methods import releases, variables
from tests.support.server.server_world import SECOND, job, running

OVERLAPS = {"Canary": 1, "AutoPromote": True, "AutoRevert": True}


def service(
    name,
    version,
    *,
    fails=False,
    volume="",
    shared=False,
    needs="",
    on_failure="fail",
    image="",
    **update,
):
    """Return a job as the Compose importer writes it."""
    group = {"Update": {"MaxParallel": 1, "MinHealthyTime": SECOND, "ProgressDeadline": 0} | update}
    if name in ("web", "db"):
        group["Networks"] = [{"DynamicPorts": [{"Label": "main"}]}]
    if needs:
        group["DependsOn"] = [{"Job": needs, "Condition": "complete", "OnFailure": on_failure}]
    config = {"version": version, "fails": fails, "image": image or name}
    spec = job(name, Meta={"nomadpy_stack": "app"}, Update=None, group=group, config=config)
    if shared:
        spec["TaskGroups"][0]["Tasks"][0]["Meta"] = {SHARED_KEY: "/data"}
    if volume:
        spec["TaskGroups"][0]["Volumes"] = {"v": {"Name": "v", "Type": "host", "Source": volume}}
        spec["TaskGroups"][0]["Tasks"][0]["VolumeMounts"] = [
            {"Volume": "v", "Destination": "/data"}
        ]
    return spec


def web(version, **options):
    return service("web", version, **OVERLAPS | options)


def migration(version, **options):
    spec = service("migrate", version, **options) | {"Type": "batch"}
    spec["TaskGroups"][0] |= {
        "Update": None,
        "ReschedulePolicy": {"Attempts": 0, "Unlimited": False},
    }
    return spec


def submission(*specs, **fields):
    return ReleaseSubmit(stack="app", jobs=tuple(JobWrite(job=spec) for spec in specs), **fields)


class App:
    """`started` lists every task that the node has started, as its job and version."""

    def __init__(self, world, node):
        self.world = world
        self.node = node
        self.started = []
        self.failing_jobs = set()

    @property
    def release(self):
        return newest(self.world.state, "default", "app").release

    def running(self):
        live = (alloc for alloc in self.node.allocs() if alloc.client_status == "running")
        return sorted((alloc.job_id, _config(alloc)["version"]) for alloc in live)

    async def obey(self):
        for alloc in self.node.wanted():
            if alloc.client_status == "pending" or is_unreplaced(alloc):
                config = _config(alloc)
                self.started.append((alloc.job_id, config["version"]))
                fails = config["fails"] or alloc.job_id in self.failing_jobs
                ran = {
                    "task": TaskState(state="dead", failed=fails, started_at="2020-01-01T00:00:00Z")
                }
                if fails:
                    await self.node.report(alloc, status="failed", healthy=False, tasks=ran)
                elif alloc.job.type == "batch":
                    await self.node.report(alloc, status="complete", tasks=ran)
                else:
                    await self.node.report(alloc, healthy=True)
            elif alloc.client_status == "running" and not (
                alloc.deployment_status and alloc.deployment_status.healthy
            ):
                await self.node.report(alloc, healthy=True)
        for alloc in self.node.allocs():
            if alloc.desired_status != "run" and alloc.client_status in ("pending", "running"):
                await self.node.report(alloc, status="complete")

    async def submit(self, *specs, **fields):
        await self.world.call(releases.SUBMIT, submission(*specs, **fields))

    async def result(self):
        await self.world.sync_until([self], lambda: self.release.has_result, "the release's result")
        await self.obey()
        return self.release

    async def up(self, *specs, **fields):
        await self.submit(*specs, **fields)
        return await self.result()

    async def history(self, field="status"):
        """Return a field of each of the stack's releases, wherever the log format keeps them."""
        if stored := self.world.state.rows(STACKS).get(("default", "app")):
            return [getattr(entry, field) for entry in stored.history().releases]
        variable = await self.world.get(variables.GET, "nomad/jobs/~stack-app")
        return [entry[field] for entry in json.loads(variable["Items"]["record"])["releases"]]


def _config(alloc):
    return alloc.job.task_groups[0].tasks[0].config


async def app_in(world):
    volumes = {name: HostVolumeInfo(name=name, path=f"/{name}") for name in ("a", "b", "c")}
    return App(world, await world.node(host_volumes=volumes))


@contextlib.asynccontextmanager
async def stack(servers=1, **settings):
    async with running(servers, **settings) as world:
        yield await app_in(world)
