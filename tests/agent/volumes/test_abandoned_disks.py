"""The only copy of a sticky ephemeral disk outlives its allocation by a day, and data in a container is not left behind."""

import io
import tarfile
from pathlib import Path
from types import SimpleNamespace
from unittest.mock import AsyncMock

import pytest
from msgspec.structs import replace

from nomadpy.agent.alloc_dir.disk_migration import send_disk
from nomadpy.agent.drivers.base import DriverError
from nomadpy.agent.runner.events import MAX_EVENTS, appended
from nomadpy.agent.volumes import container_data, copies
from nomadpy.agent.volumes.abandoned_disks import set_aside_if_abandoned
from nomadpy.feature_state.node_pool_scaling import node_needs
from nomadpy.models.allocations.allocation import TaskEvent, TaskState
from nomadpy.models.allocations.handover import NOT_NEEDED, UPDATING, stays_for_reboot
from nomadpy.models.jobs.stack_meta import UNSAVED_DATA_EVENT
from nomadpy.models.nodes.node import Node as NodeRecord
from nomadpy.models.nodes.volume_backup import copies_on
from nomadpy.scheduler.reconcile import abandoned
from nomadpy.server.storage.volume_replicas.alert_checks import abandoned_disks
from tests.agent.volumes.test_host_volumes import Node
from tests.support.agent.agent_world import allocation, task

pytestmark = pytest.mark.real_time


@pytest.fixture
def root(tmp_path):
    for name in ("alloc/data/orders", "web/local/state", "web/secrets/token"):
        (path := tmp_path / "allocation" / name).parent.mkdir(parents=True)
        path.write_text(name)
    return tmp_path / "allocation"


async def test_an_abandoned_disk_is_kept_and_reported_until_it_expires(tmp_path, root, monkeypatch):
    async with Node(tmp_path).agent() as volumes:
        await set_aside_if_abandoned(volumes, allocation(task("web")), root)
        node = NodeRecord(name="h2", attributes=volumes.attributes())
        (copy,) = copies_on(node)
        kept = Path(copy.host_path)
        files = {path.read_text() for path in kept.rglob("*") if path.is_file()}
        assert files == {"alloc/data/orders", "web/local/state"}
        (problem,) = abandoned_disks(SimpleNamespace(state=SimpleNamespace(nodes=lambda: [node])))
        assert copy.host_path in problem.alert.next_step
        await volumes._expire_copies()
        assert kept.exists()
        monkeypatch.setattr(copies, "KEEP_DELETED_S", 0)
        monkeypatch.setattr(copies, "_KEEP_ON_FULL_DISK_S", 0)
        await volumes._expire_copies()
        assert not kept.exists()


@pytest.mark.parametrize("was_migrated", [False, True])
async def test_a_disk_that_was_migrated_or_given_up_is_not_kept(tmp_path, root, was_migrated):
    alloc = allocation(task("web"))
    if was_migrated:
        await send_disk(AsyncMock(), str(root), ["web"])
    else:
        alloc = replace(alloc, desired_status="stop", desired_description=NOT_NEEDED)
    async with Node(tmp_path).agent() as volumes:
        await set_aside_if_abandoned(volumes, alloc, root)
        assert not copies_on(NodeRecord(attributes=volumes.attributes()))


@pytest.mark.parametrize(("event", "stays"), [(UNSAVED_DATA_EVENT, True), ("Started", False)])
def test_a_container_with_data_outside_its_mounts_stays_on_its_node(event, stays):
    events = [TaskEvent(type=event)]
    for time in range(2 * MAX_EVENTS):  # As in a crash loop.
        events = appended(events, TaskEvent(type="Restarting", time=time))
    assert (len(events), events[-1].time) == (MAX_EVENTS, 2 * MAX_EVENTS - 1)
    alloc = replace(allocation(task("web")), task_states={"web": TaskState(events=events)})
    assert stays_for_reboot(alloc) == stays
    assert node_needs._can_move(alloc) != stays
    assert abandoned._may_run_twice(alloc) != stays


class Container:
    """Its data is from before it was recreated, so that Docker lists only the later change."""

    def __init__(self, *, fails=False):
        self._fails = fails

    async def changed_paths(self, _):
        return ["/etc/app.conf"]

    async def export_files(self, _):
        exported = io.BytesIO()
        with tarfile.open(fileobj=exported, mode="w") as archive:
            for name in ("app/main.db", "app/sub/blob", "bin/sh", "etc/app.conf"):
                member = tarfile.TarInfo(name)
                member.size = 1 << 20
                archive.addfile(member, io.BytesIO(bytes(member.size)))
        yield exported.getvalue()[: 1 << 19]
        if self._fails:
            raise DriverError("Docker stopped")
        yield exported.getvalue()[1 << 19 :]


async def test_the_data_in_a_displaced_container_is_kept_and_reported(tmp_path):
    async with Node(tmp_path).agent() as volumes:
        alloc = allocation(task("web"))
        await container_data.set_aside_if_displaced(volumes, Container(), alloc, "web", ["/app"])
        node = NodeRecord(name="h2", attributes=volumes.attributes())
    (copy,) = copies_on(node)
    with tarfile.open(Path(copy.host_path, container_data.ARCHIVE)) as archive:
        assert archive.getnames() == ["app/main.db", "app/sub/blob", "etc/app.conf"]
    (problem,) = abandoned_disks(SimpleNamespace(state=SimpleNamespace(nodes=lambda: [node])))
    assert "the data in the container" in problem.alert.cause


@pytest.mark.parametrize("case", [NOT_NEEDED, UPDATING, "export fails", "disk is full"])
async def test_container_data_that_was_given_up_or_cannot_be_copied_leaves_nothing(
    tmp_path, monkeypatch, case
):
    if case == "disk is full":
        monkeypatch.setattr(container_data, "_RESERVE_BYTES", 1 << 60)
    alloc = replace(allocation(task("web")), desired_status="stop", desired_description=case)
    container = Container(fails=case == "export fails")
    async with Node(tmp_path).agent() as volumes:
        await container_data.set_aside_if_displaced(volumes, container, alloc, "web", ["/app"])
        assert not copies_on(NodeRecord(attributes=volumes.attributes()))
    assert not list(tmp_path.rglob(container_data.ARCHIVE))
