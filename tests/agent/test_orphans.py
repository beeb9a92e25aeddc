"""The client removes its own orphans and nothing else, and never starts a second writer next to one."""

import asyncio
import contextlib
import shutil
import subprocess
import uuid
from pathlib import Path

import psutil
import pytest

from nomadpy.agent.alloc_dir import mounts
from nomadpy.agent.alloc_dir.task_dir import HostDirectories
from nomadpy.agent.drivers.registry import build
from nomadpy.agent.runner import task_runner
from nomadpy.agent.state.local_state import MemoryState
from nomadpy.models.jobs.job import VolumeRequest
from nomadpy.models.jobs.task_blocks import VolumeMount
from nomadpy.models.nodes.node import HostVolumeInfo
from nomadpy.runtime.clock import SystemClock
from tests.support.agent.agent_world import World, allocation, task
from tests.support.agent.exec_tasks import open_to_all
from tests.support.docker_daemon import IMAGE, docker_host, private_docker

__all__ = ["docker_host", "private_docker"]
pytestmark = pytest.mark.real_time


class DriverWorld(World):
    def __init__(self, root, endpoint, driver, **dangling):
        super().__init__()
        self.root, self.kind, self.allocs = root, driver, []
        self.directories = HostDirectories(root / "alloc")
        (open_to_all(root) / "volume").mkdir()
        gc = {"dangling_containers": {"creation_grace": "0s", **dangling}}
        self.plugins = {"raw_exec": {"enabled": True}, "docker": {"endpoint": endpoint, "gc": gc}}

    def running(self, **config):
        drivers = build(self.plugins, SystemClock(), alloc_dir=str(self.root / "alloc"))
        self.drivers = {self.kind: drivers[self.kind]}
        volume = HostVolumeInfo(name="data", path=str(self.root / "volume"))
        return super().running(host_volumes={"data": volume}, **config)

    def place(self, *, read_only=False):
        image = {"image": IMAGE} if self.kind == "docker" else {}
        definition = task(
            driver=self.kind,
            kill_signal="SIGKILL",
            config={"command": "/bin/sleep", "args": ["300"], **image},
            volume_mounts=[VolumeMount(volume="data", destination="data", read_only=read_only)],
        )
        group = {"volumes": {"data": VolumeRequest(name="data", type="host", source="data")}}
        self.allocs.append(allocation(definition, id=str(uuid.uuid4()), group=group))
        self.servers.want(self.allocs[-1])
        return self.allocs[-1].id

    async def start(self, status="running", **options):
        alloc_id = self.place(**options)
        await self.servers.until(lambda: self.servers.status(alloc_id) == status)
        return alloc_id

    async def leak(self):
        """Report a start as failed while its task keeps running, as earlier versions could."""
        driver = self.drivers[self.kind]
        start = driver.start

        async def start_and_fail(config):
            await start(config)
            raise OSError("Device or resource busy")

        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(driver, "start", start_and_fail)
            patch.setattr(task_runner, "abort_start", lambda *_: asyncio.sleep(0, ""))
            alloc_id = await self.start("failed")
        await self.servers.until(lambda: copies(alloc_id))
        return alloc_id

    def events(self, alloc_id):
        report = self.servers.reported.get(alloc_id)
        events = report.task_states["task"].events if report else []
        return " ".join(event.display_message for event in events)

    async def aclose(self):
        drivers = build(self.plugins, SystemClock())
        for alloc in self.allocs:
            await drivers[self.kind].end_strays(alloc.id, self.directories.root(alloc.id))
            await self.directories.remove(alloc.id)
        await drivers.close()


def copies(alloc_id):
    return [
        process
        for process in psutil.process_iter(["environ"])
        if (process.info["environ"] or {}).get("NOMAD_ALLOC_ID") == alloc_id
    ]


@pytest.fixture
def new_host(tmp_path, docker_host):
    def create(driver, **dangling):
        return contextlib.aclosing(
            DriverWorld(tmp_path / uuid.uuid4().hex[:8], docker_host, driver, **dangling)
        )

    return create


@pytest.mark.parametrize("wiped", [False, True], ids=["terminal", "data directory wiped"])
@pytest.mark.parametrize("driver", ["exec", "raw_exec", "docker"])
async def test_a_restarted_client_removes_only_its_own_orphans(new_host, driver, wiped):
    async with new_host(driver) as host, new_host(driver) as neighbor:
        async with neighbor.running():
            foreign = await neighbor.start()
        async with host.running():
            healthy, leaked = await host.start(), await host.leak()
        root = Path(host.directories.root(leaked))
        with subprocess.Popen(["cat"], cwd=root / "task", stdin=subprocess.PIPE) as users_own:
            if wiped:
                for alloc_id in (healthy, leaked):
                    mounts.unmount(host.directories.paths(alloc_id, "task").secrets)
                    host.servers.forget(alloc_id)
                shutil.rmtree(root.parent)
                host.state, host.directories = MemoryState(), HostDirectories(root.parent)
            async with host.running():
                await host.servers.until(lambda: len(host.servers.node_events) == 1 + wiped)
            assert users_own.poll() is None
        assert f"of allocation {leaked[:8]}" in " ".join(host.servers.node_events)
        assert not copies(leaked)
        assert len(copies(healthy)) == (0 if wiped else 1)
        assert len(copies(foreign)) == 1


@pytest.mark.parametrize("driver", ["exec", "raw_exec", "docker"])
async def test_an_orphan_is_gone_before_the_next_writer_starts(new_host, driver):
    async with new_host(driver) as host, host.running():
        sharing, leaked = await host.start(), await host.leak()
        await host.start()
        assert not copies(leaked)
        assert len(copies(sharing)) == 1


@pytest.mark.parametrize(
    "setting", [{"enabled": False}, {"dry_run": True}, {"creation_grace": "1h"}], ids=str
)
async def test_a_writer_waits_for_a_dangling_container_that_must_be_kept(new_host, setting):
    async with new_host("docker", **setting) as host, host.running():
        (orphan,) = copies(await host.leak())
        writer = host.place()
        await host.servers.until(lambda: f"process {orphan.pid} " in host.events(writer))
        await host.start(read_only=True)
        assert host.servers.status(writer) == "pending"
        orphan.kill()
        await host.servers.until(lambda: host.servers.status(writer) == "running")
