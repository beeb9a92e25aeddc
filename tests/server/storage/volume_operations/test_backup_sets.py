"""The order of a stack's captures, on simulated servers."""

import asyncio
import random

import pytest

from nomadpy.models import calls
from nomadpy.models.calls.volume_backups import VolumeTaskReply
from nomadpy.models.nodes.host_volume import HostVolume
from nomadpy.rpc.methods import host_volumes
from nomadpy.runtime.units import SECOND
from tests.support.server.backup_policy import SimulatedBucket, enable
from tests.support.server.server_world import job
from tests.support.server.volume_storage import WRITER, StorageNode, storage

UPLOAD_S = 30


class Backups:
    """Stands in for the nodes' backups. An agent that restarts forgets its task, and captures the volume again."""

    def __init__(self, monkeypatch, seed=0, restarts=0.0):
        self.rng, self.restarts = random.Random(seed), restarts
        self.running, self.stored, self.names, self.stuck = {}, {}, {}, set()
        monkeypatch.setattr(StorageNode, "run", lambda _, request: self.run(request))

    def run(self, request):
        now_s = asyncio.get_running_loop().time()
        if request.id not in self.running or self.rng.random() < self.restarts:
            self.running[request.id] = request, now_s + self.rng.uniform(0, 8)
        first, captured_s = self.running[request.id]
        if (name := self.names[request.volume_id]) in self.stuck:
            return VolumeTaskReply()
        if now_s < captured_s + UPLOAD_S:
            return VolumeTaskReply(captured=bool(request.set_id) and now_s > captured_s)
        self.stored.setdefault(first.set_id, {})[name] = captured_s
        return VolumeTaskReply(done=True, backup_id="1")

    def gaps_s(self):
        sets = (times for name, times in self.stored.items() if name and len(times) == 2)
        return [times["web"] - times["db"] for times in sets]

    async def deploy(self, store, *, nodes=(0, 1), db_path="/files"):
        for name, index in zip(("db", "web"), nodes, strict=True):
            volume = HostVolume(
                name=name,
                plugin_id="mkdir",
                requested_capabilities=[WRITER],
                node_id=store.nodes[index].node.node.id,
            )
            await store.world.call(host_volumes.CREATE, calls.HostVolumeWrite(volume=volume))
            group = {"Count": 0, "Volumes": {"v": {"Name": "v", "Type": "host", "Source": name}}}
            spec = job(name, group=group) | {"Meta": {"nomadpy_stack": "shop"}}
            mount = {"Volume": "v", "Destination": db_path if name == "db" else "/uploads"}
            spec["TaskGroups"][0]["Tasks"][0]["VolumeMounts"] = [mount]
            if (name, db_path) == ("web", "/files"):
                spec["TaskGroups"][0]["DependsOn"] = [{"Job": "db", "Condition": "running"}]
            await store.world.register(spec)
        self.names = {volume.id: volume.name for volume in store.world.state.host_volumes()}

    async def start(self, store):
        ids = ",".join(self.names)
        await store.world.call(host_volumes.BACK_UP, calls.Write(id=ids[:36], flags={"with": ids}))


@pytest.mark.parametrize("db_path", ["/files", "/var/lib/mysql"])
async def test_the_policy_captures_a_dependency_first_without_waiting_for_its_upload(
    monkeypatch, db_path
):
    backups, bucket = Backups(monkeypatch), SimulatedBucket(monkeypatch)
    async with storage() as store:
        await bucket.connect(store)
        await backups.deploy(store, db_path=db_path)
        await enable(store.world, interval=60 * SECOND)
        for count in range(5):
            await store.until(lambda count=count: len(backups.gaps_s()) > count)
    assert "" not in backups.stored
    assert all(0 < gap_s < UPLOAD_S for gap_s in backups.gaps_s())


@pytest.mark.parametrize("seed", range(3))
async def test_no_set_is_out_of_order_after_restarts_and_a_new_leader(monkeypatch, seed):
    backups = Backups(monkeypatch, seed, restarts=0.04)
    async with storage(seed, servers=3) as store:
        await backups.deploy(store)
        for crash_at in (20 + 20 * seed, *[-1] * 6):
            await backups.start(store)
            await store.until(
                lambda: not any(v.is_busy for v in store.world.state.host_volumes()), crash_at
            )
    assert min(backups.gaps_s()) > 0


async def test_small_volumes_on_one_node_share_a_capture(monkeypatch):
    backups = Backups(monkeypatch)
    async with storage() as store:
        await backups.deploy(store, nodes=(0, 0))
        await backups.start(store)
        await store.until(backups.gaps_s)
    (first, _), (second, _) = backups.running.values()
    assert (first.companions, first.capture_id) == ([second.volume_id], second.capture_id)


async def test_a_stuck_dependency_does_not_leave_the_others_without_a_backup(monkeypatch):
    monkeypatch.setattr(
        "nomadpy.server.storage.volume_operations.backup_sets._ORDER_WAIT_NS", 60 * SECOND
    )
    backups = Backups(monkeypatch)
    backups.stuck.add("db")
    async with storage() as store:
        await backups.deploy(store)
        await backups.start(store)
        await store.until(lambda: backups.stored)
    assert list(backups.stored[""]) == ["web"]
