"""The only copy of a sticky ephemeral disk outlives its allocation by a day, and data in a container is not left behind."""

from pathlib import Path
from types import SimpleNamespace
from unittest.mock import AsyncMock

import pytest
from msgspec.structs import replace

from nomadpy.agent.alloc_dir.disk_migration import send_disk
from nomadpy.agent.volumes import copies
from nomadpy.agent.volumes.abandoned_disks import set_aside_if_abandoned
from nomadpy.models.allocations.allocation import TaskEvent, TaskState
from nomadpy.models.allocations.handover import NOT_NEEDED, stays_for_reboot
from nomadpy.models.jobs.stack_meta import UNSAVED_DATA_EVENT
from nomadpy.models.nodes.node import Node as NodeRecord
from nomadpy.models.nodes.volume_backup import copies_on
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
def test_a_container_with_data_outside_its_mounts_stays_for_a_reboot(event, stays):
    states = {"web": TaskState(events=[TaskEvent(type=event)])}
    assert stays_for_reboot(replace(allocation(task("web")), task_states=states)) == stays
