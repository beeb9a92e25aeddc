"""Run in the guest: host volumes get project quotas on XFS and ext4. Prints each file system that passes."""

import asyncio
import contextlib
import errno
import os
import subprocess
import tempfile
from pathlib import Path

from nomadpy.agent.state.local_state import MemoryState
from nomadpy.agent.volumes.host_volumes import HostVolumes
from nomadpy.agent.volumes.replicas.actions import Job, perform
from nomadpy.agent.volumes.replicas.index import Generation, Index, Volume
from nomadpy.models import calls

MIB = 1 << 20
NOBODY = 65534


@contextlib.asynccontextmanager
async def client(state, home, *, enforce):
    volumes = HostVolumes(
        state,
        volumes_dir=home,
        plugin_dir="/nonexistent",
        node_pool="default",
        node_id=str,
        static={},
        changed=lambda: None,
        users=lambda _: [],
        enforce_sizes=enforce,
    )
    await volumes.load()
    async with asyncio.TaskGroup() as group:
        tasks = [group.create_task(part.run()) for part in (volumes, volumes.meter)]
        await volumes.restored.wait()
        yield volumes
        for task in tasks:
            task.cancel()


async def create(volumes, name, size_mb):
    request = calls.ClientHostVolumeCreateRequest(
        id=name,
        name=name,
        node_id="",
        plugin_id="mkdir",
        requested_capacity_max_bytes=size_mb * MIB,
        parameters={"uid": str(NOBODY)},
    )
    await volumes.create(None, request)


def probe(volumes, name):
    """Return the reported enforcement, and how many of 8 MiB a task can write."""
    path = Path(volumes.available(name).path, "sub/file")
    os.seteuid(NOBODY)
    try:
        path.parent.mkdir(exist_ok=True)
        with path.open("wb", buffering=0) as file:
            for _ in range(128):
                file.write(bytes(MIB // 16))
    except OSError as error:
        if error.errno not in (errno.EDQUOT, errno.ENOSPC):
            raise
    finally:
        os.seteuid(0)
    enforcement = volumes.attributes().get(f"unique.host_volume.{name}.enforcement")
    return enforcement, round(path.stat().st_size / MIB)


async def check(home):
    state = MemoryState()
    async with client(state, home, enforce=False) as volumes:
        await create(volumes, "old", 2)
    async with client(state, home, enforce=True) as volumes:
        for name, size_mb in (("old", 2), ("new", 2), ("other", 3), ("unsized", 0)):
            await create(volumes, name, size_mb)
        assert probe(volumes, "old") == ("pressure", 8)
        assert probe(volumes, "new") == ("project-quota", 2)
        assert probe(volumes, "other") == ("project-quota", 3)
        assert probe(volumes, "unsized") == (None, 8)
        await volumes.meter.refresh()
        # A full volume is not a full disk.
        assert [usage.disk.free > 100 * MIB for usage in volumes.meter.usages()] == [True] * 4
        async with volumes.without_size_limit(volumes.available("new")):
            assert probe(volumes, "new")[1] == 8
        assert probe(volumes, "new") == ("project-quota", 2)
        await create(volumes, "new", 5)
        assert probe(volumes, "new") == ("project-quota", 5)
    async with client(state, home, enforce=False) as volumes:
        assert probe(volumes, "new") == (None, 8)
    async with client(state, home, enforce=True) as volumes:
        assert probe(volumes, "new") == ("project-quota", 5)
        request = calls.ClientHostVolumeDeleteRequest(
            id="new", name="new", node_id="", plugin_id="mkdir"
        )
        await volumes.delete(None, request)
        await create(volumes, "new", 4)
        assert probe(volumes, "new") == ("project-quota", 4)
        await check_promotion(volumes, home)


async def check_promotion(volumes, home):
    """A file goes from one project through a replica into another without a copy, and counts against its quota."""
    await create(volumes, "promoted", 6)
    Path(home, "new/sub/file").rename(f"{home}/new/kept")
    inode, volume = Path(home, "new/kept").stat().st_ino, Volume("id")
    (index := Index(Path(home, ".replicas"))).fence([volume])
    job = {"store": str(index.directory), "volume": volume, "generation": Generation("g", 0, 0)}
    perform(Job(action="demote", path=f"{home}/new", may_link=True, **job))
    Path(home, "new/kept").unlink()
    perform(Job(action="promote", path=f"{home}/promoted", may_link=True, **job))
    assert Path(home, "promoted/kept").stat().st_ino == inode
    assert probe(volumes, "promoted") == ("project-quota", 2)


if __name__ == "__main__":
    for kind, options in (("xfs", []), ("ext4", ["-I", "256", "-O", "quota,project"])):
        with tempfile.NamedTemporaryFile() as image, tempfile.TemporaryDirectory() as home:
            image.truncate(320 * MIB)
            subprocess.run([f"mkfs.{kind}", "-q", *options, image.name], check=True)
            subprocess.run(
                ["mount", "-t", kind, "-o", "loop,prjquota", image.name, home], check=True
            )
            try:
                asyncio.run(check(home))
            finally:
                subprocess.run(["umount", home], check=True)
        print(kind, flush=True)
