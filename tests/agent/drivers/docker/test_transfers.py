"""Layers that a power cut has emptied are never used. A real daemon, whose files the tests damage as a cut does."""

import asyncio
import hashlib
import io
import json
import tarfile

import pytest

from nomadpy.agent.drivers.docker.engine import DockerEngine
from nomadpy.agent.drivers.docker.image.transfers import Transfers
from nomadpy.agent.drivers.supervisor import process
from nomadpy.runtime.clock import SystemClock

pytestmark = pytest.mark.real_time


class PowerCutError(Exception):
    pass


def tar(files):
    buffer = io.BytesIO()
    with tarfile.open(fileobj=buffer, mode="w") as archive:
        for name, content in files.items():
            entry = tarfile.TarInfo(name)
            entry.size = len(content)
            archive.addfile(entry, io.BytesIO(content))
    return buffer.getvalue()


class Node:
    """Its images all have the same layer, with one file."""

    def __init__(self, docker, state_dir, monkeypatch):
        self.docker, self.state_dir, self.monkeypatch = docker, state_dir, monkeypatch
        self.engine = DockerEngine(docker.endpoint)
        self.first, self.second = (f"{state_dir.name.replace('_', '')}:{n}" for n in (1, 2))
        self.boot("first")

    def boot(self, boot_id):
        self.monkeypatch.setattr(process, "boot_id", lambda: boot_id)
        self.transfers = Transfers(self.engine, SystemClock(), str(self.state_dir))

    def files(self):
        return list(self.docker.root.rglob(self.state_dir.name))

    async def load(self, name, *, cut=False):
        layer = tar({self.state_dir.name: b"intact"})
        rootfs = {"type": "layers", "diff_ids": [f"sha256:{hashlib.sha256(layer).hexdigest()}"]}
        config = json.dumps({"os": "linux", "author": name, "rootfs": rootfs}).encode()
        manifest = json.dumps([{"Config": "c.json", "RepoTags": [name], "Layers": ["l"]}]).encode()

        async def fetch():
            files = {"c.json": config, "l": layer, "manifest.json": manifest}
            await self.engine.load_archive(io.BytesIO(tar(files)))
            if cut:
                raise PowerCutError

        await self.transfers.run(name, fetch)

    async def interrupt_load(self):
        with pytest.raises(PowerCutError):
            await self.load(self.first, cut=True)


@pytest.fixture
def node(private_docker, tmp_path, monkeypatch):
    return Node(private_docker, tmp_path, monkeypatch)


@pytest.mark.parametrize(
    ("was_synced", "boot_id", "is_kept"),
    [(False, "second", False), (True, "second", True), (False, "first", True)],
)
async def test_only_an_image_that_was_unsynced_at_a_reboot_is_removed(
    node, was_synced, boot_id, is_kept
):
    if was_synced:
        await node.load(node.first)
    await node.interrupt_load()
    node.boot(boot_id)
    await node.transfers.settle(node.first)
    assert bool(await node.engine.image(node.first)) == bool(node.files()) == is_kept
    await node.engine.close()


@pytest.mark.parametrize(("boot_id", "content"), [("second", b"intact"), ("first", b"")])
async def test_a_layer_without_an_image_is_reused_unless_the_host_rebooted(node, boot_id, content):
    await node.interrupt_load()
    image_id = (await node.engine.image(node.first))["Id"].removeprefix("sha256:")
    await asyncio.to_thread(node.docker.stop)
    [file], [record] = node.files(), node.docker.root.rglob(f"content/sha256/{image_id}")
    file.write_bytes(b"")
    record.unlink()
    await asyncio.to_thread(node.docker.start)
    node.boot(boot_id)
    await node.transfers.settle(node.second)
    await asyncio.gather(node.load(node.second), node.load(node.first))
    assert [file.read_bytes() for file in node.files()] == [content]
    assert not node.transfers.is_suspect(node.second)
    await node.engine.close()


async def test_a_load_that_fails_after_a_reboot_is_retried(node):
    await node.interrupt_load()
    node.boot("second")
    archives = [b"not an archive", tar({"manifest.json": b"[]"})]
    await node.transfers.run(
        node.first, lambda: node.engine.load_archive(io.BytesIO(archives.pop(0)))
    )
    assert not archives
    await node.engine.close()
